# shellcheck shell=sh
# The part of deploy/hosts that runs on a machine, in any POSIX shell on Linux.
#
# Each ssh session receives these functions, sets `dir`, and then calls them. A copy in DIR starts the nodes: `sh machine.sh run ROLE`
# becomes a node, and `sh machine.sh boot` starts all nodes that should run.
#
#   DIR/machine, DIR/cluster.json   the machine's random token, and the cluster's record
#   DIR/versions/, DIR/current      the programs, and a link to those for the next start
#   DIR/locks/                      one file for each session that holds or requests the lock
#   DIR/ROLE/config                 server.properties, or the console's flags; config.next is the successor
#   DIR/ROLE/started.*              the process, version and config of the last start
#   DIR/ROLE/enabled                exists while the node should run; names its systemd unit, if it has one
#   DIR/ROLE/log                    its log; log.1, log.2, ... are the older parts

umask 077

fail() { # MESSAGE
    printf '%s\n' "$1" >&2
    exit 1
}

has() { # PROGRAM
    command -v "$1" >/dev/null 2>&1
}

pause() {
    sleep 0.05 2>/dev/null || sleep 1
}

seconds() {
    read -r uptime _ </proc/uptime
    now=${uptime%.*}
}

# ---- files ----

# The text is an argument of a function and of a builtin only, so no list of processes shows it.
put() { # PATH TEXT
    if [ -f "$1" ] && [ "$(cat "$1" && echo .)" = "$2." ]; then return; fi
    mkdir -p "${1%/*}" && printf '%s' "$2" >"$1.new" || exit
    flush "$1.new"
    mv -f "$1.new" "$1" || exit
    flush "${1%/*}"
}

# An older `sync` ignores its arguments, and flushes everything.
flush() { # PATH...
    ! has sync || sync "$@" 2>/dev/null || sync
}

get() { # PATH
    [ ! -e "$1" ] || cat "$1"
}

# The list in the home directory reveals a cluster to an inventory whose `dir` was changed.
put_record() { # TEXT
    put "$dir/cluster.json" "$1"
    grep -qsxF -e "$dir" "$HOME/.odradek-hosts" || { printf '%s\n' "$dir" >>"$HOME/.odradek-hosts"; } 2>/dev/null || true
}

# ---- processes ----

# Sets `incarnation` to PID.START.BOOT. Fails if the process has ended.
identify() { # PID
    { read -r stat <"/proc/$1/stat" && read -r boot </proc/sys/kernel/random/boot_id; } 2>/dev/null || return 1
    # shellcheck disable=SC2086 # The fields after the program's name are numbers and a letter.
    set -- "$1" ${stat##*) }
    # The first thread of an ending process is a zombie while the others still hold its files.
    [ "$2" != Z ] || [ "${19}" -gt 1 ] || return 1
    incarnation=$1.${21}.$boot
}

alive() { # INCARNATION
    identify "${1%%.*}" && [ "$incarnation" = "$1" ]
}

running() { # ROLE; sets `process`
    { read -r process <"$dir/$1/started.process"; } 2>/dev/null && alive "$process"
}

# A node renames its signal thread when it begins to stop.
is_stopping() {
    grep -qsx stopping "/proc/${process%%.*}"/task/*/comm
}

await_end() { # ROLE SECONDS
    seconds
    deadline=$((now + $2))
    while running "$1"; do
        seconds
        [ "$now" -le "$deadline" ] || return 1
        pause
    done
}

current_version() {
    version=$(cd -P "$dir/current" 2>/dev/null && pwd) && version=${version##*/}
}

run() { # ROLE
    at=$dir/$1
    ! running "$1" || fail "the $1 already runs"
    exec </dev/null >/dev/null 2>>"$at/log"
    current_version || fail "no programs are installed in $dir"
    identify $$ && cd "$at" && cp config started.config && printf '%s\n' "$version" >started.version &&
        printf '%s\n' "$incarnation" >started.process || exit
    program=$dir/versions/$version/bin/odradek-$1
    [ "$1" = console ] || exec "$program" --config "$at/config"
    set --
    while IFS= read -r flag; do set -- "$@" "$flag"; done <config
    exec "$program" "$@"
}

detach() { # ROLE
    if has setsid; then launcher=setsid; else launcher='nohup'; fi
    "$launcher" sh "$dir/machine.sh" run "$1" </dev/null >/dev/null 2>&1 &
}

boot() {
    for role in controller broker console; do
        if [ -f "$dir/$role/enabled" ] && [ ! -s "$dir/$role/enabled" ] && ! running $role; then detach $role; fi
    done
}

locate_units() { # SCOPE
    units=/etc/systemd/system
    [ "$1" = user ] || return 0
    units=$HOME/.config/systemd/user
    export XDG_RUNTIME_DIR="${XDG_RUNTIME_DIR:-/run/user/$(id -u)}"
}

start() { # ROLE STOP-SECONDS [SCOPE UNIT TEXT]
    at=$dir/$1
    if running "$1"; then
        is_stopping || return 0
        await_end "$1" "$2" || fail "it is still stopping after $2 s"
    fi
    # A unit may be waiting to restart the node.
    stop "$1" "$2"
    [ ! -f "$at/config.next" ] || mv -f "$at/config.next" "$at/config" || exit
    rm -f "$at/started.process"
    if [ $# -gt 2 ]; then
        locate_units "$3"
        put "$at/enabled" "$3 $4
"
        (umask 022 && put "$units/$4" "$5") && systemctl "--$3" daemon-reload &&
            systemctl "--$3" --quiet enable --now "$4" || exit
    else
        : >"$at/enabled" || exit
        detach "$1"
    fi
    seconds
    deadline=$((now + 30))
    until [ -s "$at/started.process" ]; do
        seconds
        [ "$now" -le "$deadline" ] || fail "it did not start within 30 s; see $at/log"
        pause
    done
}

stop() { # ROLE SECONDS
    if { read -r scope unit <"$dir/$1/enabled"; } 2>/dev/null; then
        locate_units "$scope"
        if [ -f "$units/$unit" ]; then
            systemctl "--$scope" --quiet disable --now "$unit" && rm -f "$units/$unit" || exit
        fi
    fi
    rm -f "$dir/$1/enabled"
    running "$1" || return 0
    # A suspended node handles the signal only when it continues.
    kill -s TERM "${process%%.*}" 2>/dev/null && kill -s CONT "${process%%.*}" 2>/dev/null
    await_end "$1" "$2" && return
    echo "it did not stop within $2 s and is killed"
    kill -s KILL "${process%%.*}" 2>/dev/null
    await_end "$1" 10 || fail "it still runs 10 s after SIGKILL; its disk may hang"
}

# One call, so that the node starts again even if the operator's connection ends meanwhile.
restart() { # as `start`
    remark=$(stop "$1" "$2") || exit
    start "$@" >/dev/null
    printf '%s' "$remark"
}

# Prints the end of the log, and fails, if the node has ended.
check_running() { # ROLE
    running "$1" || fail "it has ended; the end of $dir/$1/log:
$(tail -n 8 "$dir/$1/log" | sed 's/^/    /')"
}

# Whether the node has a listening socket. A test connection would need a further program.
listens() { # ROLE
    running "$1" || return 1
    # shellcheck disable=SC2012 # The names are numbers.
    for inode in $(ls -l "/proc/${process%%.*}/fd" 2>/dev/null | sed -n 's/.*socket:\[\([0-9]*\)\]$/\1/p'); do
        grep -qs ":0000 0A .* $inode " /proc/net/tcp /proc/net/tcp6 && return
    done
    return 1
}

odradek() {
    unset BOOTSTRAP ADMIN ODRADEK_BOOTSTRAP ODRADEK_ADMIN ODRADEK_PROFILE ODRADEK_COMMAND_CONFIG
    "$dir/current/bin/odradek" "$@"
}

odradek_with_input() { # TEXT ARGUMENT...
    input=$1
    shift
    printf '%s' "$input" | odradek "$@"
}

# Only the operator reaches all machines. So the roll's command waits for a line on the input, while deploy/hosts restarts the node.
roll() { # ARGUMENT...
    trap 'rm -rf "$dir/.roll.$$"' EXIT
    # The doctor has checked the staged configs, which the running nodes do not show yet.
    export ODRADEK_CONFIGS_UPDATED=true
    odradek cluster roll --output=json --start-over --state-dir="$dir/.roll.$$" --command='read -r _ <&3' "$@" 3<&0
}

# ---- logs ----

has_log() { # ROLE
    [ -f "$dir/$1/log" ] || fail "it has not run yet"
}

print_log() { # ROLE
    log=$dir/$1/log part=1
    set -- "$log"
    while [ -f "$log.$part" ]; do
        set -- "$log.$part" "$@"
        part=$((part + 1))
    done
    cat "$@"
}

# Without a terminal, only the end of the input shows that the reader has left.
follow_log() { # ROLE
    tail -n 100 -F "$dir/$1/log" &
    read -r _
    kill $!
}

# ---- the lock ----

# Each session announces itself and then looks for others, so two never both succeed. The lock ends with the session's shell.
# Prints the other holder, if there is one.
lock() { # TOKEN HOLDER SCRIPT
    check_dir
    if [ ! -f "$dir/machine" ]; then
        for name in versions current broker controller console authority machine.sh; do
            [ ! -e "$dir/$name" ] || fail "$dir/$name exists, and is not from deploy/hosts; choose another dir"
        done
    fi
    mkdir -p "$dir/locks" 2>/dev/null ||
        fail "$dir cannot be written; run there: sudo install -d -o $(id -un) DIR, or choose another dir"
    identify $$ || fail "/proc is missing; the machine must run Linux"
    own=$dir/locks/$incarnation
    # An empty file is possible on a full disk too.
    : >"$own" || exit
    printf '%s\n' "$2" >"$own" 2>/dev/null
    for other in "$dir"/locks/*; do
        [ "$other" != "$own" ] || continue
        if alive "${other##*/}"; then
            rm -f "$own"
            printf '%s, pid %s\n' "$(cat "$other" 2>/dev/null)" "${incarnation%%.*}"
            return
        fi
        rm -f "$other"
    done
    [ -s "$dir/machine" ] || put "$dir/machine" "$1"
    put "$dir/machine.sh" "$3"
}

unlock() {
    identify $$ && rm -f "$dir/locks/$incarnation"
}

# ---- the survey ----

# Whether /etc/fstab lists a file system for the path that is not mounted.
is_unmounted() { # PATH
    [ -r /etc/fstab ] || return 1
    while read -r device point _; do
        case $device in '' | \#*) continue ;; esac
        point=${point%/}
        case $point in *\\*) decoded=$(printf '%b' "$point") ;; /?*) decoded=$point ;; *) continue ;; esac
        case $1/ in "$decoded"/*) [ -L "$decoded" ] || grep -qF -e " $point " /proc/mounts || return 0 ;; esac
    done </etc/fstab
    return 1
}

check_dir() {
    ! is_unmounted "$dir" || fail "/etc/fstab lists the file system of $dir, but it is not mounted; mount it"
    # shellcheck disable=SC3067 # dash, bash and BusyBox have -O.
    if [ -e "$dir" ] && { [ ! -r "$dir" ] || [ ! -x "$dir" ] || { [ -e "$dir/machine" ] && [ ! -O "$dir/machine" ]; }; }; then
        fail "$dir belongs to another user than $(id -un); set user in the inventory"
    fi
}

show() { # KEY FILE
    [ -e "$2" ] || return 0
    while IFS= read -r line || [ -n "$line" ]; do printf '%s %s\n' "$1" "$line"; done <"$2" || exit
}

directory_state() { # DIRECTORY DISK; sets `state`
    if is_unmounted "$2"; then
        state=unmounted
    elif [ ! -d "$2" ] && [ "$2" != "$dir" ]; then
        state=diskless
    elif [ -r "$1/meta.properties" ]; then
        state=formatted
    elif [ -e "$2" ] && [ ! -x "$2" ]; then
        state=unreadable
    elif [ ! -e "$1" ] && [ ! -L "$1" ]; then
        state=empty
    elif ! names=$(ls -A "$1/" 2>/dev/null); then
        state=unreadable
    # An interrupted format leaves its temporary files and the first users.
    elif printf '%s' "$names" | grep -qvxE 'lost\+found|meta\.properties\.tmp|bootstrap\..*'; then
        state=foreign
    else
        state=empty
    fi
}

survey() { # [DIRECTORY DISK]...
    check_dir
    user=$(id -un)
    printf 'user %s\narchitecture %s\n' "$user" "$(uname -m)"
    for tool in gzip sha256sum; do ! has $tool || echo "tool $tool"; done
    if [ -d /run/systemd/system ] && has systemctl; then
        if [ "$(id -u)" = 0 ]; then
            echo 'systemd system'
        elif [ -e "/var/lib/systemd/linger/$user" ]; then
            echo 'systemd user'
        fi
    fi
    show token "$dir/machine"
    show record "$dir/cluster.json"
    ! current_version || printf 'version %s\n' "$version"
    for path in "$dir"/versions/*; do [ ! -d "$path" ] || printf 'installed %s\n' "${path##*/}"; done
    if [ -r "$HOME/.odradek-hosts" ]; then
        while IFS= read -r path; do
            [ "$path" = "$dir" ] || [ ! -f "$path/cluster.json" ] || printf 'other %s\n' "$path"
        done <"$HOME/.odradek-hosts"
    fi
    for role in controller broker console; do
        running $role || continue
        echo "$role $process"
        ! is_stopping || echo "$role.stopping yes"
        show $role.version "$dir/$role/started.version"
        show $role.config "$dir/$role/started.config"
    done
    index=0
    while [ $# -gt 0 ]; do
        directory_state "$1" "$2"
        echo "directory$index $state"
        [ $state != formatted ] || show meta$index "$1/meta.properties"
        index=$((index + 1))
        shift 2
    done
}

# ---- programs ----

# The archive has arrived as UPLOAD. A version appears under its name only when it is complete and runs.
unpack() { # UPLOAD TOP VERSION CHECKSUM-PROGRAM CHECKSUM TAR-FLAGS
    staging=$dir/versions/.unpacked
    upload=$1
    trap 'rm -rf "$staging" "$upload"' EXIT
    sum=$("$4" <"$1") || exit
    [ "${sum%% *}" = "$5" ] || fail "the archive arrived damaged; repeat the command"
    rm -rf "$staging" && mkdir -p "$staging" && (cd "$staging" && tar "$6" - <"$1") || exit
    said=$("$staging/$2/bin/odradek" --version 2>&1) || fail "the programs do not run on this machine ($(uname -m)): $said"
    flush "$staging/$2"/bin/*
    mv "$staging/$2" "$dir/versions/$3"
}

# `mv` into a directory replaces the link of that name in one step.
switch_version() { # VERSION
    rm -rf "$dir/.link" && mkdir "$dir/.link" && ln -s "versions/$1" "$dir/.link/current" &&
        mv -f "$dir/.link/current" "$dir/" && rmdir "$dir/.link" && flush "$dir"
}

# ---- removal ----

# Deletes only directories that are formatted for the node. meta.properties is last, so that a repetition still recognises them.
wipe() { # ROLE CLUSTER-ID NODE-ID DIRECTORY...
    role=$1 cluster=$2 node=$3
    shift 3
    for path in "$@"; do
        meta=$path/meta.properties
        if grep -qsxF -e "cluster.id=$cluster" "$meta" && grep -qxF -e "node.id=$node" "$meta"; then
            ! running "$role" || fail "the $role still runs"
            find "$path/." ! -name . -prune ! -name meta.properties ! -name lost+found -exec rm -rf {} + && rm "$meta" || exit
            rmdir "$path" 2>/dev/null
            printf '%s\n' "$path"
        fi
    done
}

# A former controller's machine keeps no key with which it could act as a node or issue certificates.
forget_secrets() {
    rm -rf "$dir/authority" "$dir/controller/node.pem" "$dir/controller/operator.properties"
}

# Deletes all but the programs and the data of brokers and controllers. The record is last.
forget() {
    for role in controller broker; do
        rm -f "$dir/$role"/config* "$dir/$role"/started.* "$dir/$role"/log "$dir/$role"/log.* "$dir/$role"/*.pem \
            "$dir/$role/operator.properties"
        rmdir "$dir/$role" 2>/dev/null
    done
    rm -rf "$dir/console" "$dir/authority" "$dir/client.properties" "$dir/ca.pem" && rm -f "$dir/cluster.json"
}

# Called as a script.
if [ $# -gt 0 ]; then
    dir=$(cd "$(dirname "$0")" && pwd) || exit
    case $1 in
    run | boot | roll | print_log | follow_log) "$@" ;;
    *) fail "usage: sh machine.sh boot" ;;
    esac
fi
