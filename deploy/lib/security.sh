# shellcheck shell=bash
# Writes the certificates, passwords and settings of a secure cluster in `dir`. Part of deploy/cluster.
#
# Secrets pass only through variables, builtins and pipes, so no process has one among its arguments.

declare dir bin port host secure
declare -a broker_nodes controller_nodes
declare -A address_of hosts_of

# The brokers' ports for each other lie between the controllers' ports and the first port for metrics.
internal_port_offset=110
# shellcheck disable=SC2034 # deploy/cluster reads it.
secure_brokers_max=90

random_secret() {
    od -An -vN20 -tx1 /dev/urandom | tr -d ' \n'
}

write_private() { # FILE LINE...
    rm -f "$1.new"
    (umask 077 && printf '%s\n' "${@:2}" >"$1.new")
    replace_file "$1"
}

# Prints the flag with admin's settings, if the cluster needs it.
settings_flag() {
    ((!secure)) || printf '%s' "--command-config=$dir/client.properties"
}

# Prints the lines that must be equal on all nodes. The first controller gets new secrets, and the other nodes copy its lines.
shared_security_lines() { # NODE
    if [[ $1 != controller-1 ]]; then
        plain_text "$dir/controller-1/server.properties" |
            grep -E '^(super\.users|delegation\.token\.secret\.key|odradek\.metrics\.(ssl\.enable|password))[ =:]' || true
        return
    fi
    local password
    password=$(random_secret)
    printf '%s\n' super.users=User:admin "delegation.token.secret.key=$(random_secret)" \
        odradek.metrics.ssl.enable=true "odradek.metrics.password=$password"
    write_private "$dir/metrics.curlrc" "user = \"metrics:$password\"" "cacert = \"$dir/certs/ca.pem\""
}

keystore_line() { # NODE
    printf 'ssl.keystore.location=%s\n' "$dir/certs/${1%-*}-$(node_id "$1").pem"
}

audit_line() { # NODE
    printf 'odradek.audit.file=%s\n' "$dir/$1/audit"
}

secure_listeners_line() { # BROKER
    printf 'listeners=CLIENTS://%s,INTERNAL://%s:%s\n' "${address_of[$1]}" "$host" \
        $((port + internal_port_offset - 1 + ${1#broker-}))
}

security_lines() { # NODE
    local role=${1%-*} mechanism
    if [[ $role == broker ]]; then
        printf '%s\n' listener.name.internal.ssl.client.auth=required sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256
        for mechanism in scram-sha-512 scram-sha-256; do
            printf 'listener.name.clients.%s.sasl.jaas.config=%s required;\n' "$mechanism" \
                org.apache.kafka.common.security.scram.ScramLoginModule
        done
    else
        printf '%s\n' '# Nodes present a certificate, and operators log in with a password.' \
            listener.name.controller.ssl.client.auth=requested
    fi
    printf '%s\n' listener.security.protocol.map=CONTROLLER:SSL,INTERNAL:SSL,CLIENTS:SASL_SSL \
        inter.broker.listener.name=INTERNAL \
        ssl.keystore.type=PEM "$(keystore_line "$1")" \
        ssl.truststore.type=PEM "ssl.truststore.location=$dir/certs/ca.pem" \
        odradek.node.certificates=true \
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
        allow.everyone.if.no.acl.found=false "$(audit_line "$1")"
    shared_security_lines "$1"
}

# Issues a certificate to each node that has none, or an expired one, or one without a host of its listeners.
issue_certificates() { # NODE...
    local node holders=() hosts=localhost,$host
    [[ -f $dir/certs/ca.pem ]] || "$bin/odradek" cert init --dir "$dir/certs" >/dev/null || fail "no authority was created"
    for node in "$@"; do
        holders+=("${node%-*}:$(node_id "$node")")
        hosts+=${hosts_of[$node]}
    done
    ((${#holders[@]} == 0)) ||
        "$bin/odradek" cert issue "${holders[@]}" --host "$hosts" --dir "$dir/certs" --if-needed >/dev/null ||
        fail "the certificates were not issued"
}

is_unformatted() {
    local node
    for node in "${controller_nodes[@]}"; do
        [[ ! -f $dir/$node/data/meta.properties ]] || return 1
    done
}

# Generates admin's password, writes its client settings, and prints its credentials for `odradek storage format`.
create_admin() {
    local password bootstrap trusted
    password=$(random_secret) bootstrap=$(addresses "${broker_nodes[@]}") trusted=$(<"$dir/certs/ca.pem")
    local common=("bootstrap.servers=$bootstrap" security.protocol=SASL_SSL sasl.mechanism=SCRAM-SHA-512)
    write_private "$dir/librdkafka.properties" "# The user admin, for kcat -F and other programs with librdkafka." \
        "${common[@]}" sasl.username=admin "sasl.password=$password" "ssl.ca.location=$dir/certs/ca.pem"
    write_private "$dir/client.properties" "# The user admin, for the --command-config of odradek and of Kafka's tools." \
        "${common[@]}" \
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=\"admin\" password=\"$password\";" \
        ssl.truststore.type=PEM "ssl.truststore.certificates=${trusted//$'\n'/$'\\n\\\n  '}"
    printf 'SCRAM-SHA-%s=[name=admin,password=%s]\n' 256 "$password" 512 "$password"
}

write_registry_login() {
    [[ -f $dir/librdkafka.properties ]] || return 0
    write_private "$dir/registry.curlrc" "user = \"admin:$(property "$dir/librdkafka.properties" sasl.password)\"" \
        "cacert = \"$dir/certs/ca.pem\""
}

check_admin_settings() {
    ((!secure)) || [[ -f $dir/client.properties ]] ||
        fail "$dir/client.properties is missing; docs/guide/securing.md shows how to replace a lost password of admin"
}

remove_security_files() {
    ((secure)) || return 0
    rm -rf "${dir:?}/certs"
    rm -f "$dir"/{client.properties,librdkafka.properties,{metrics,registry}.curlrc}{,.new}
}
