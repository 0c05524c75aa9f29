# shellcheck shell=bash
# Runs the web console of the cluster in `dir`. Part of deploy/cluster.
#
# The console is found, stopped and locked like a node. It is only a client, so `up` and `status` succeed without it.

declare dir bin port host secure
declare -a broker_nodes controller_nodes
declare -A address_of metrics_of log_file_of

# Fills `console_flags`, `console_url` and the tables of addresses from DIR/console/flags.
# shellcheck disable=SC2034 # deploy/cluster reads them.
locate_console() {
    local name value listener=$host:$((port + 99)) path=''
    console_flags=()
    while read -r name value || [[ -n $name ]]; do
        if [[ $name == *=* ]]; then value=${name#*=}${value:+ $value} name=${name%%=*}; fi
        case $name in
        '' | \#*) ;;
        --listen) listener=$value ;;
        *) console_flags+=("$name${value:+=$value}") ;;
        esac
        if [[ $name == --base-path ]]; then path=/${value#/}; fi
    done < <([[ ! -r $dir/console/flags ]] || plain_text "$dir/console/flags")
    console_flags+=("--listen=$listener" "--bootstrap=$(addresses "${broker_nodes[@]}")"
        "--admin=$(addresses "${controller_nodes[@]}")")
    ((!secure)) || console_flags+=("$(settings_flag)")
    address_of[console]=$(reachable "$listener") metrics_of[console]='' log_file_of[console]=''
    console_url=''
    if running console; then
        use_started_address console
        console_url=http://${address_of[console]}${path%/}
    fi
}

# Starts the console, or restarts one that runs with other flags or addresses. Warns and fails if it does not serve.
start_console() {
    local at=$dir/console
    [[ -x $bin/odradek-console ]] || {
        warn "the console is not started: $bin/odradek-console is missing"
        return 1
    }
    mkdir -p "$at"
    # Its history has the names of all topics and groups.
    ((!secure)) || chmod 700 "$at"
    [[ -f $at/flags ]] || printf '%s\n' \
        '# Flags of the console, one on each line (odradek console --help). Edit, then: deploy/cluster start console' \
        "--listen $host:$((port + 99))" >"$at/flags"
    locate_console
    if keeps_running console; then
        [[ $(cat "$at/started" 2>/dev/null) != "${console_flags[*]}" ]] || return 0
        check_signals_allowed console
        stop_nodes console
        locate_console
    fi
    if [[ ! ${address_of[console]} =~ :[1-9][0-9]*$ ]]; then
        warn "the console is not started: --listen in $at/flags takes HOST:PORT with a fixed port"
        return 1
    elif listens "${address_of[console]}" "$(listening_sockets)"; then
        warn "the console is not started: another program listens on ${address_of[console]}; change --listen in $at/flags"
        return 1
    fi
    launch console --dir "$at/data" --log-file "$at/log" "${console_flags[@]}"
    # A flag may contain a password.
    (umask 077 && printf '%s\n' "${console_flags[*]}" >"$at/started")
    await_port console || return
    locate_console
}
