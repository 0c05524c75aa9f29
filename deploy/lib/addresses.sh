# shellcheck shell=bash
# Reads the nodes' addresses from their server.properties, and checks their ports. Part of deploy/cluster.

declare dir port pid secure registry internal_port_offset
declare -a broker_nodes

host=127.0.0.1
# The ports of the schema registry follow those of the controllers' metrics.
registry_port_offset=320
# shellcheck disable=SC2034 # deploy/cluster reads it.
registry_brokers_max=79

# By node: HOST:PORT of the first listener, HOST:PORT of the metrics, and odradek.logging.file. The last two may be empty.
# The address of a secure cluster's broker is that of its listener CLIENTS.
declare -A address_of metrics_of log_file_of
# By node: HOST:PORT of the listener CLIENTS, of all listeners with blanks, and the hosts for its certificate, each after a comma.
declare -A clients_of listeners_of hosts_of
# By node: HOST:PORT of its schema registry, or nothing.
declare -A registry_of

default_port() { # NODE
    case $1 in
    controller-*) printf '%s' $((port + 99 + ${1#controller-})) ;;
    *) printf '%s' $((port - 1 + ${1#broker-})) ;;
    esac
}

# Prints a text file in UTF-8 with LF, however an editor has saved it.
plain_text() { # FILE
    local start LC_ALL=C
    IFS= read -r -n 2 start <"$1" || true
    case $start in
    $'\xff\xfe' | $'\xfe\xff') iconv -f UTF-16 -t UTF-8 "$1" ;;
    *) cat "$1" ;;
    esac | LC_ALL=C sed '1s/^\xef\xbb\xbf//; s/\r$//'
}

# Prints a .properties file without the settings whose names match a pattern, and without their continuation lines.
without_properties() { # FILE PATTERN
    local text line pattern="^[[:blank:]]*($2)[[:blank:]=:]" continuation='(^|[^\\])(\\\\)*\\$' continues=0 drops=0
    text=$(plain_text "$1")
    while IFS= read -r line; do
        if ((!continues)); then
            if [[ $line =~ $pattern ]]; then drops=1; else drops=0; fi
        fi
        ((drops)) || printf '%s\n' "$line"
        if [[ $line =~ $continuation && ! $line =~ ^[[:blank:]]*[\#!] ]]; then continues=1; else continues=0; fi
    done <<<"$text"
}

set_property() { # FILE NAME=VALUE: replaces the file's lines for NAME
    local file name=${2%%=*}
    file=$(realpath -- "$1")
    # The copy has the file's permissions. A full disk or an interrupt leaves the file as it was.
    cp -p -- "$file" "$file.new"
    without_properties "$file" "${name//./\\.}" >"$file.new"
    printf '%s\n' "$2" >>"$file.new"
    replace_file "$file"
}

property() { # FILE NAME: prints the last value
    local line value=''
    # shellcheck disable=SC2162 # As in a .properties file, a backslash escapes a character or continues the line.
    while read line || [[ -n $line ]]; do
        if [[ $line =~ ^"$2"([[:blank:]]*[=:]|[[:blank:]])[[:blank:]]*(.*)$ ]]; then value=${BASH_REMATCH[2]}; fi
    done < <(plain_text "$1")
    printf '%s' "$value"
}

# Fills the tables for a node. A node without a file gets the defaults.
read_addresses() { # NODE
    local file=$dir/$1/server.properties line value default listeners='' advertised='' items item
    default=$(default_port "$1")
    address_of[$1]=$host:$default metrics_of[$1]=$host:$((default + 200)) log_file_of[$1]=
    clients_of[$1]='' listeners_of[$1]='' hosts_of[$1]='' registry_of[$1]=''
    [[ $registry != 1 || $1 != broker-* ]] || registry_of[$1]=$host:$((default + registry_port_offset))
    if [[ ! -r $file ]]; then
        [[ $secure != 1 || $1 != broker-* ]] || listeners_of[$1]=$host:$((default + internal_port_offset))
        return 0
    fi
    metrics_of[$1]=
    # shellcheck disable=SC2162 # As in a .properties file, a backslash escapes a character or continues the line.
    while read line || [[ -n $line ]]; do
        [[ $line =~ ^([a-z.]+)[[:blank:]]*[=:]?[[:blank:]]*(.*)$ ]] || continue
        value=${BASH_REMATCH[2]}
        case ${BASH_REMATCH[1]} in
        listeners) listeners=$value address_of[$1]=$(reachable "${value#*://}") ;;
        advertised.listeners) advertised=$value ;;
        odradek.metrics.listener) metrics_of[$1]=$(reachable "$value") ;;
        odradek.registry.listener) [[ $1 != broker-* ]] || registry_of[$1]=$(reachable "${value#*://}") ;;
        odradek.logging.file) log_file_of[$1]=$value ;;
        esac
    done < <(plain_text "$file")
    if [[ $listeners == *,* ]]; then
        IFS=', ' read -r -a items <<<"$listeners"
        for item in "${items[@]}"; do
            value=$(reachable "${item#*://}")
            listeners_of[$1]+=" $value"
            [[ ${item^^} != CLIENTS://* ]] || clients_of[$1]=$value
        done
    fi
    ((secure)) || return 0
    address_of[$1]=${clients_of[$1]:-${address_of[$1]}}
    IFS=', ' read -r -a items <<<"$listeners${advertised:+,$advertised}"
    for item in "${items[@]#*://}"; do
        case ${item%:*} in
        '' | 0.0.0.0 | '[::]') hosts_of[$1]+=,$HOSTNAME ;;
        *) hosts_of[$1]+=,${item%:*} ;;
        esac
    done
}

# Prints the first address of a list, with the loopback address in place of "all interfaces".
reachable() { # HOST:PORT,...
    local address=${1%%[,[:blank:]]*}
    case $address in
    :* | 0.0.0.0:* | '[::]:'*) address=$host:${address##*:} ;;
    esac
    printf '%s' "$address"
}

# The process `pid` keeps the address of its start, even if its file has changed since.
use_started_address() { # NODE
    local started address clients
    { read -r started address clients <"$dir/$1/address"; } 2>/dev/null || return 0
    ((!secure)) || address=${clients:-$address}
    if [[ $started == "$pid" ]]; then address_of[$1]=$address; fi
}

addresses() { # NODE...
    local node all=() IFS=,
    for node in "$@"; do all+=("${address_of[$node]}"); done
    printf '%s' "${all[*]}"
}

registry_urls() {
    local node scheme=http all=() IFS=,
    ((!secure)) || scheme=https
    for node in "${broker_nodes[@]}"; do
        [[ -z ${registry_of[$node]} ]] || all+=("$scheme://${registry_of[$node]}")
    done
    printf '%s' "${all[*]}"
}

# A listener that the file has already stays, also an empty one.
add_registry_listener() { # NODE
    local file=$dir/$1/server.properties
    [[ -z ${registry_of[$1]} || -n $(property "$file" odradek.registry.listener) ]] ||
        set_property "$file" "odradek.registry.listener=${registry_of[$1]}"
}

log_file() { # NODE
    printf '%s' "${log_file_of[$1]:-$dir/$1/log}"
}

# Prints the kernel's lines for listening sockets. A test connection could connect to itself and occupy the port.
listening_sockets() {
    grep -hs ':0000 0A ' /proc/net/tcp /proc/net/tcp6 || true
}

listens() { # HOST:PORT SOCKETS
    local hosts='[0-9A-F]+' pattern a b c d
    [[ $1 =~ :[1-9][0-9]{0,4}$ ]] || return 1
    if [[ $1 =~ ^([0-9]+\.){3}[0-9]+: ]]; then
        IFS=. read -r a b c d <<<"${1%:*}"
        # All interfaces, or this address, which may be mapped to IPv6.
        printf -v hosts '0+|(0+FFFF0000)?%02X%02X%02X%02X' "$d" "$c" "$b" "$a"
    fi
    printf -v pattern ': (%s):%04X ' "$hosts" "${1##*:}"
    [[ $2 =~ $pattern ]]
}

check_ports() { # NODE...
    local node busy='' sockets other
    sockets=$(listening_sockets)
    for node in "$@"; do
        if listens "${address_of[$node]}" "$sockets"; then busy+=", ${address_of[$node]##*:} (for $node)"; fi
        for other in ${listeners_of[$node]}; do
            if [[ $other != "${address_of[$node]}" ]] && listens "$other" "$sockets"; then busy+=", ${other##*:} (for $node)"; fi
        done
        if listens "${metrics_of[$node]}" "$sockets"; then busy+=", ${metrics_of[$node]##*:} (for the metrics of $node)"; fi
        if listens "${registry_of[$node]}" "$sockets"; then busy+=", ${registry_of[$node]##*:} (for the registry of $node)"; fi
    done
    [[ -z $busy ]] || fail "another program listens on port ${busy#, }; end it, or choose another port \
(--port for a new cluster, server.properties for a node)"
}

warn_of_ephemeral_ports() { # NODE...
    local low high reserved=() node number range exposed=()
    # These files return their content only to a single read.
    read -r low high < <(cat /proc/sys/net/ipv4/ip_local_port_range 2>/dev/null) || return 0
    IFS=, read -r -a reserved < <(cat /proc/sys/net/ipv4/ip_local_reserved_ports 2>/dev/null) || true
    for node in "$@"; do
        for number in "${address_of[$node]##*:}" "${metrics_of[$node]##*:}" "${registry_of[$node]##*:}"; do
            [[ $number =~ ^[1-9][0-9]*$ && $number -ge $low && $number -le $high ]] || continue
            for range in "${reserved[@]}"; do
                ((number < ${range%-*} || number > ${range#*-})) || continue 2
            done
            exposed+=("$number")
        done
    done
    ((${#exposed[@]} == 0)) || warn "warning: the ephemeral range ($low-$high) contains port ${exposed[*]}. Another \
program's connection can take such a port while its node is down; choose ports below $low"
}
