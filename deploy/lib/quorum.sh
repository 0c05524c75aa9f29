# shellcheck shell=bash
# Makes the controllers of the cluster in `dir` the voters of its quorum. Part of deploy/cluster.
#
# DIR/cluster states the wanted controllers, and every `up` compares them with the quorum. An interrupted `up`, a removed data
# directory and `odradek quorum recover` therefore need no record of their own.

declare dir bin secure
declare -a controller_nodes
declare -A address_of

vote_seconds_max=60

ask_controllers() { # ARGUMENT...
    local options=(--admin "$(addresses "${controller_nodes[@]}")")
    ((!secure)) || options+=("$(settings_flag)")
    "$bin/odradek" "${options[@]}" "$@" 9<&-
}

# Adds the missing controllers to the lists in a node's file. A controller with an empty directory asks all listed ones before it
# forms a quorum, so a short list could start a second one.
list_controllers() { # NODE
    local file=$dir/$1/server.properties name listed longer other key entry
    for name in controller.quorum.{voters,bootstrap.servers}; do
        listed=$(property "$file" "$name")
        listed=${listed//[[:blank:]]/} longer=$listed
        [[ -n $listed ]] || continue
        for other in "${controller_nodes[@]}"; do
            entry=${address_of[$other]} key=$entry,
            [[ $name != *.voters ]] || key=$(node_id "$other")@ entry=$key$entry
            [[ ,$listed, == *",$key"* ]] || longer=${longer%,},$entry
        done
        [[ $longer == "$listed" ]] || set_property "$file" "$name=$longer"
    done
}

check_quorum_can_grow() {
    local features pattern='"kraft\.version","finalized_level":[1-9]'
    features=$(ask_controllers quorum features --output json | tr -d ' \n') || fail "the controllers do not state their features"
    [[ $features =~ $pattern ]] ||
        fail "the cluster in $dir serves, but takes no further controller while its kraft.version is 0, as in release 0.1.0; \
bring all nodes to this release (deploy/cluster restart), run \`odradek quorum features upgrade\`, and repeat this command"
}

# Whether the controller votes with its present directory. A quorum at kraft.version 0 knows no directories.
votes() { # NODE STATUS_AS_JSON
    local directory pattern
    directory=$(property "$dir/$1/data/meta.properties" directory.id)
    pattern="\"controller_id\":$(node_id "$1"),[^}]*\"voter\":true"
    [[ $2 =~ $pattern ]] || return 1
    [[ ${BASH_REMATCH[0]} != *'"directory_id":"'* || ${BASH_REMATCH[0]} == *"\"$directory\""* ]]
}

# Waits until all controllers vote, and adds those that the quorum lacks, one at a time.
complete_quorum() {
    local node status='' said='' deadline
    for node in "${controller_nodes[@]}"; do
        deadline=$((SECONDS + vote_seconds_max))
        until votes "$node" "$status"; do
            still_running "$node" || {
                report_end "$node"
                fail "$node has not joined the quorum"
            }
            ((SECONDS < deadline)) ||
                fail "$node does not vote after $vote_seconds_max s; see $(log_file "$node"), and repeat this command${said:+$'\n'$said}"
            if [[ -n $status ]]; then
                # A new disk takes the place of a lost one by itself, and the command then changes nothing.
                said=$(ask_controllers --timeout 5 quorum add "$(node_id "$node")" 2>&1 >/dev/null) || true
                sleep 0.05
            fi
            status=$(ask_controllers --timeout 5 quorum status --output json 2>/dev/null | tr -d ' \n') || status=failed
        done
    done
}
