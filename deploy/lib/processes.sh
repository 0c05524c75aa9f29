# shellcheck shell=bash
# Finds, starts and stops the processes of the cluster in `dir`. Part of deploy/cluster.
#
# A node is the process that holds the lock on its directory. It inherits the lock on DIR/<node> as descriptor 8, from before its
# start until its end. A node that was started by hand or by an earlier release holds only the lock on its data, and is also
# recognised by its config file. Files are compared by inode, never by path, and the pid file is only a hint.

declare dir bin
declare -A address_of clients_of

stop_seconds_max=45

# Whether a process exists, whoever owns it. A zombie does not count.
alive() { # PID
    local stat
    { read -r stat <"/proc/$1/stat"; } 2>/dev/null || return 1
    # "PID (program) STATE ...": the program's name may hold anything.
    [[ ${stat##*) } != Z* ]]
}

is_locked() { # PATH
    [[ -r $1 ]] && ! flock --nonblock --shared 7 7<"$1"
}

is_process_of() { # NODE PID
    local at=$dir/$1 process=/proc/$2 program words=() word file
    [[ $2 =~ ^[0-9]+$ ]] && alive "$2" || return 1
    [[ $process/fd/8 -ef $at ]] && grep -qs '^lock:' "$process/fdinfo/8" && return
    { read -r program <"$process/comm" && mapfile -d '' -t words <"$process/cmdline"; } 2>/dev/null || return 1
    [[ $program == odradek-* ]] || return 1
    for word in "${words[@]#--config=}"; do
        if [[ $word == /* ]]; then file=$word; else file=$process/cwd/$word; fi
        # A process in a container has another root, which only its owner can inspect.
        [[ $word == /* && -d $process/root ]] && file=$process/root$word
        [[ $file -ef $at/server.properties ]] && return
    done
    # Another node of this script needs no search of its thousands of descriptors.
    [[ -f $process/fd/8/server.properties ]] && return 1
    for file in "$process"/fd/*; do
        [[ $file -ef $at/data/.lock ]] && return
    done
    return 1
}

# Whether a node runs. Sets `pid`, which is empty if the holder of its lock is hidden from this user.
running() { # NODE
    local at=$dir/$1
    pid=
    { read -r pid <"$at/pid"; } 2>/dev/null || true
    [[ -d $at ]] || return 1
    is_process_of "$1" "$pid" && return
    while IFS=/ read -r _ _ pid _; do
        is_process_of "$1" "$pid" && return
    done < <(grep -ls '^odradek-' /proc/[0-9]*/comm)
    pid=
    is_locked "$at" || is_locked "$at/data/.lock"
}

# Whether a process has been asked to end. A node then renames its signal thread to "stopping".
is_stopping() { # PID
    local pending int_kill_term=0x4102
    pending=$(sed -n 's/^ShdPnd:\s*//p' "/proc/$1/status" 2>/dev/null) || return 0
    ((0x${pending:-0} & int_kill_term)) || grep -qsx stopping "/proc/$1"/task/*/comm || ! alive "$1"
}

await_end() { # SECONDS NODE...: fails if one of them still runs
    local deadline=$((SECONDS + $1)) node
    for node in "${@:2}"; do
        while running "$node"; do
            ((SECONDS < deadline)) || return 1
            sleep 0.02
        done
    done
}

# As `running`, but waits for a process in its last moment, which holds its locks and shows nothing else.
still_running() { # NODE
    running "$1" && { [[ -n $pid ]] || ! await_end 3 "$1"; }
}

# As `running`, but waits for a node that is stopping.
keeps_running() { # NODE
    still_running "$1" || return 1
    [[ -n $pid ]] && is_stopping "$pid" || return 0
    await_end 1 "$1" || warn "$1 is still stopping; waiting for its end"
    await_end "$stop_seconds_max" "$1" || fail "$1 did not stop within $stop_seconds_max s; deploy/cluster kill $1 ends it"
    return 1
}

check_signals_allowed() { # NODE...
    local node
    for node in "$@"; do
        still_running "$node" || continue
        [[ -n $pid ]] ||
            fail "the directory of $node is locked by another user, program or container; stop that process first"
        kill -0 "$pid" 2>/dev/null || ! alive "$pid" ||
            fail "$node (pid $pid) belongs to the user $(stat -c %U "/proc/$pid"); run this command as that user"
    done
}

# A node would create files that the owner of its data cannot write.
check_owner() { # NODE...
    local node file
    for node in "$@"; do
        file=$dir/$node/data/meta.properties
        [[ ! -e $file || -O $file ]] ||
            fail "the data of $node belongs to the user $(stat -c %U "$file"); run this command as that user"
    done
}

signal_nodes() { # SIGNAL NODE...
    local node
    for node in "${@:2}"; do
        if running "$node" && [[ -n $pid ]]; then kill "-$1" "$pid" 2>/dev/null || true; fi
    done
}

kill_node() { # NODE
    signal_nodes KILL "$1"
    await_end 10 "$1" || fail "$1 still runs 10 s after SIGKILL; its disk may hang"
    rm -f "$dir/$1/pid" "$dir/$1/address"
}

stop_nodes() { # NODE...: all at once, and waits for them
    local node
    signal_nodes TERM "$@"
    # A suspended node handles the signal only when it continues.
    signal_nodes CONT "$@"
    await_end "$stop_seconds_max" "$@" || true
    for node in "$@"; do
        if running "$node"; then
            warn "$node did not stop within $stop_seconds_max s and is killed"
            kill_node "$node"
        fi
        rm -f "$dir/$node/pid" "$dir/$node/address"
    done
}

launch() { # NODE [ARGUMENT...]; sets `pid`
    local at=$dir/$1
    {
        flock --wait 5 8 || fail "another process holds the lock on $at"
        # setsid keeps an interrupt of this terminal away from the node; without job control it replaces itself, so that $!
        # is the node's own pid.
        setsid "$bin/odradek-${1%-*}" "${@:2}" </dev/null >/dev/null 2>>"$at/log" 9<&- &
    } 8<"$at"
    pid=$!
    # Bash would report a node that is killed while this script builds the console.
    disown "$pid" 2>/dev/null || true
    printf '%s\n' "$pid" >"$at/pid"
    printf '%s %s%s\n' "$pid" "${address_of[$1]}" "${clients_of[$1]:+ ${clients_of[$1]}}" >"$at/address"
}

# Takes the lock on the cluster's directory as descriptor 9. Fails if the directory is missing, or was deleted meanwhile.
lock_cluster() {
    while [[ -d $dir ]]; do
        open_cluster
        flock --nonblock 9 || {
            warn "waiting for another deploy/cluster that works on $dir"
            flock --wait 300 9 || fail "another deploy/cluster works on $dir, and has not ended within 300 s"
        }
        [[ /dev/fd/9 -ef $dir ]] && return
    done
    return 1
}

# A command that changes nothing must answer while another command waits for a node.
lock_cluster_for_reading() {
    [[ -d $dir ]] || return 0
    open_cluster
    flock --shared --wait 2 9 || warn "another deploy/cluster works on $dir, so this output may be out of date"
}

open_cluster() {
    [[ -r $dir && -x $dir ]] || fail "$dir belongs to the user $(stat -c %U "$dir"); run this command as that user"
    exec 9<"$dir"
}
