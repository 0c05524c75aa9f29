# shellcheck shell=bash
# Reads the shape of the cluster in `dir`, and writes its env and its nodes' configs. Part of deploy/cluster.

declare dir console_url
declare -A address_of metrics_of

node_id() { # NODE
    case $1 in
    controller-*) printf '%s' $((100 + ${1#controller-})) ;;
    *) printf '%s' "${1#broker-}" ;;
    esac
}

load() { # reads DIR/cluster
    [[ -f $dir/cluster ]] || fail "there is no cluster in $dir; deploy/cluster up makes one"
    cluster_id='' controllers=0 brokers=0 port=0 secure=0 registry=0
    local name value
    while IFS='=' read -r name value; do
        case $name in
        cluster.id) cluster_id=$value ;;
        controllers) controllers=$value ;;
        brokers) brokers=$value ;;
        port) port=$value ;;
        secure) [[ $value == false ]] || secure=1 ;;
        registry) [[ $value == false ]] || registry=1 ;;
        esac
    done <"$dir/cluster"
    [[ -n $cluster_id && $controllers =~ ^[1-9][0-9]*$ && $brokers =~ ^[1-9][0-9]*$ && $port =~ ^[1-9][0-9]*$ ]] ||
        fail "$dir/cluster is damaged: it takes cluster.id, controllers, brokers and port"
    name_nodes
}

name_nodes() {
    controller_nodes=() broker_nodes=()
    local n
    for ((n = 1; n <= controllers; n++)); do controller_nodes+=("controller-$n"); done
    for ((n = 1; n <= brokers; n++)); do broker_nodes+=("broker-$n"); done
    nodes=("${controller_nodes[@]}" "${broker_nodes[@]}")
}

# Finds the address that each node has now, or gets at its next start.
locate_nodes() {
    local node
    for node in "${nodes[@]}"; do
        read_addresses "$node"
        if [[ -f $dir/$node/address ]] && running "$node"; then use_started_address "$node"; fi
    done
    locate_console
}

write_env() {
    local urls
    urls=$(registry_urls)
    printf 'BOOTSTRAP=%s\nADMIN=%s\n' "$(addresses "${broker_nodes[@]}")" "$(addresses "${controller_nodes[@]}")" \
        >"$dir/env.new"
    [[ -z $urls ]] || printf 'SCHEMA_REGISTRY=%s\n' "$urls" >>"$dir/env.new"
    if ((secure)); then
        local file=$dir/client.properties
        [[ $file =~ ^[[:alnum:]/._-]+$ ]] || file=${file@Q}
        printf 'COMMAND_CONFIG=%s\n' "$file" >>"$dir/env.new"
    fi
    [[ -z $console_url ]] || printf 'CONSOLE=%q\n' "$console_url" >>"$dir/env.new"
    replace_file "$dir/env"
}

voters() {
    local node all=() IFS=,
    for node in "${controller_nodes[@]}"; do all+=("$(node_id "$node")@${address_of[$node]}"); done
    printf '%s' "${all[*]}"
}

save_shape() {
    printf 'cluster.id=%s\ncontrollers=%s\nbrokers=%s\nport=%s\n' "$cluster_id" "$controllers" "$brokers" "$port" \
        >"$dir/cluster.new"
    ((!secure)) || printf 'secure=true\n' >>"$dir/cluster.new"
    ((!registry)) || printf 'registry=true\n' >>"$dir/cluster.new"
    # A full disk must not leave the file empty.
    replace_file "$dir/cluster"
}

# Any controller may become the active one, and any broker a leader, so a further node takes the settings and secrets of this file.
model_file() { # ROLE
    local node
    for node in "${nodes[@]}"; do
        [[ $node == "$1"-* && -f $dir/$node/server.properties ]] || continue
        printf '%s' "$dir/$node/server.properties"
        return
    done
}

write_properties() { # NODE
    local at=$dir/$1 role=${1%-*} model=''
    local own='#|process\.roles|node\.id|controller\.(quorum\.voters|listener\.names)|(advertised\.)?listeners'
    own+='|metadata\.log\.dir|log\.dirs?|odradek\.(metrics\.listener|(logging|audit)\.file)|ssl\.keystore\.location'
    own+='|broker\.id|cordoned\.log\.dirs|odradek\.registry\.listener'
    model=$(model_file "$role")
    (
        ((!secure)) || umask 077
        exec >"$at/server.properties.new"
        printf '# %s of the cluster in %s. Edit, then: deploy/cluster stop %s, deploy/cluster start %s\n' \
            "$1" "$dir" "$1" "$1"
        printf 'process.roles=%s\nnode.id=%s\n' "$role" "$(node_id "$1")"
        printf 'controller.quorum.voters=%s\ncontroller.listener.names=CONTROLLER\n' "$(voters)"
        if [[ $role == controller ]]; then
            printf 'listeners=CONTROLLER://%s\nmetadata.log.dir=%s/data\n' "${address_of[$1]}" "$at"
        else
            if ((secure)); then secure_listeners_line "$1"; else printf 'listeners=PLAINTEXT://%s\n' "${address_of[$1]}"; fi
            printf 'log.dirs=%s/data\n' "$at"
        fi
        printf 'odradek.metrics.listener=%s\n' "${metrics_of[$1]}"
        if [[ -n $model ]]; then
            ((!secure)) || keystore_line "$1"
            if grep -q '^[[:space:]]*odradek\.audit\.file[ =:]' < <(plain_text "$model"); then audit_line "$1"; fi
            without_properties "$model" "$own"
            exit
        fi
        ((!secure)) || security_lines "$1"
    )
    # A file without its last lines would start a node without an authorizer.
    replace_file "$at/server.properties"
}
