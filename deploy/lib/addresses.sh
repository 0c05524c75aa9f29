# shellcheck shell=bash
# Reads the nodes' addresses from their server.properties, and checks their ports. Part of deploy/cluster.

declare dir port pid

host=127.0.0.1

# By node: HOST:PORT of the first listener, HOST:PORT of the metrics, and odradek.logging.file. The last two may be empty.
declare -A address_of metrics_of log_file_of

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

set_property() { # FILE NAME=VALUE: replaces the file's lines for NAME
    local file=$1 name=${2%%=*} text line kept=()
    text=$(plain_text "$file")
    while IFS= read -r line; do
        [[ $line =~ ^[[:blank:]]*"$name"[[:blank:]=:] ]] || kept+=("$line")
    done <<<"$text"
    printf '%s\n' "${kept[@]}" "$2" >"$file"
}

# Fills the three tables for a node. A node without a file gets the defaults.
read_addresses() { # NODE
    local file=$dir/$1/server.properties line value default
    default=$(default_port "$1")
    address_of[$1]=$host:$default metrics_of[$1]=$host:$((default + 200)) log_file_of[$1]=
    [[ -r $file ]] || return 0
    metrics_of[$1]=
    # shellcheck disable=SC2162 # As in a .properties file, a backslash escapes a character or continues the line.
    while read line || [[ -n $line ]]; do
        [[ $line =~ ^([a-z.]+)[[:blank:]]*[=:]?[[:blank:]]*(.*)$ ]] || continue
        value=${BASH_REMATCH[2]}
        case ${BASH_REMATCH[1]} in
        listeners) address_of[$1]=$(reachable "${value#*://}") ;;
        odradek.metrics.listener) metrics_of[$1]=$(reachable "$value") ;;
        odradek.logging.file) log_file_of[$1]=$value ;;
        esac
    done < <(plain_text "$file")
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
    local started address
    { read -r started address <"$dir/$1/address"; } 2>/dev/null || return 0
    if [[ $started == "$pid" ]]; then address_of[$1]=$address; fi
}

addresses() { # NODE...
    local node all=() IFS=,
    for node in "$@"; do all+=("${address_of[$node]}"); done
    printf '%s' "${all[*]}"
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
    local node busy='' sockets
    sockets=$(listening_sockets)
    for node in "$@"; do
        if listens "${address_of[$node]}" "$sockets"; then busy+=", ${address_of[$node]##*:} (for $node)"; fi
        if listens "${metrics_of[$node]}" "$sockets"; then busy+=", ${metrics_of[$node]##*:} (for the metrics of $node)"; fi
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
        for number in "${address_of[$node]##*:}" "${metrics_of[$node]##*:}"; do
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
