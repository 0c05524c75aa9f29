//! Findings about config files: the config loader's errors and warnings, and contradictions between the files of one
//! cluster.

use std::collections::BTreeSet;

use odradek_common::config::{Voter, broker_definition};

use super::cannot_start;
use crate::diagnosis::Diagnosis;
use crate::facts::NodeFacts;
use crate::node::{LoadedFile, Node};

/// Configs that must be equal on all brokers, each with the consequence of a difference. Topic defaults are compared in
/// the `cluster` module.
const OF_ALL_BROKERS: [(&str, &str); 6] = [
    ("offsets.topic.num.partitions", "the broker that happens to create __consumer_offsets decides"),
    ("offsets.topic.replication.factor", "the highest value applies"),
    ("share.coordinator.state.topic.num.partitions", "the broker that happens to create __share_group_state decides"),
    ("share.coordinator.state.topic.replication.factor", "the highest value applies"),
    ("transaction.state.log.num.partitions", "the broker that happens to create __transaction_state decides"),
    ("transaction.state.log.replication.factor", "the highest value applies"),
];

pub fn judge_loading(file: &LoadedFile, out: &mut Diagnosis) {
    if let Some(reason) = &file.unreadable {
        let remedy = "correct the file or its path, or run this check as the node's user";
        out.error("config.unreadable", reason, "no node starts with this file, and its checks are skipped", remedy);
    }

    for error in &file.errors {
        let effect = "the node cannot start, and further faults of this file may be hidden";
        out.error("config.invalid", &error.to_string(), effect, "correct this setting, and run the check again");
    }
    for error in &file.unfilled {
        let effect = "the node starts only if its own environment provides the value; its certificates are not checked";
        out.warning("config.unfilled", &error.to_string(), effect, "run this check with the node's user and variables");
    }

    for warning in &file.warnings {
        let problem = warning.to_string();
        let effect = "the node runs without this setting";
        if warning.is_unsafe {
            out.warning("config.unsafe", &problem, "the setting weakens security", "change or remove it");
        } else if broker_definition(&warning.name).is_some() {
            // Files carried over from Kafka contain many known settings that have no effect here, so this is only a
            // note.
            out.note("config.without_effect", &problem, effect, "remove the line");
        } else {
            out.warning("config.ignored", &problem, effect, "correct the name, or remove the line");
        }
    }
}

pub fn judge_node(facts: &NodeFacts, earlier: &[NodeFacts], out: &mut Diagnosis) {
    let twin = earlier.iter().find(|other| other.node.shares_process(&facts.node));
    for file in facts.exposed_files.iter().filter(|file| twin.is_none_or(|twin| !twin.exposed_files.contains(file))) {
        out.warning(
            "config.exposed",
            &format!("{} contains a password or a private key, and every user can read it", file.display()),
            "any user of this machine can impersonate this node",
            &format!("run `chmod o-rwx {}`, and keep the file readable for the node's user", out.path(file)),
        );
    }
    if let Some(fault) = &facts.log_file_fault {
        let problem = format!("odradek.logging.file cannot be written: {fault}");
        let remedy = "create its directory for the node's user, or choose another file";
        out.error("config.log_file", &problem, &cannot_start(&facts.node), remedy);
    }
    for other in earlier.iter().filter(|other| is_one_cluster(&facts.node, &other.node)) {
        judge_quorum(&facts.node, &other.node, needs_equal_voters(facts) && needs_equal_voters(other), out);
        judge_pair(&facts.node, &other.node, out);
    }
}

/// Returns true if the two nodes have a controller address in common. Otherwise they belong to different clusters, and
/// their configs need not agree.
pub fn is_one_cluster(node: &Node, other: &Node) -> bool {
    node.controllers().iter().any(|address| other.controllers().contains(address))
}

/// Returns true if this controller forms its quorum from `controller.quorum.voters`. In a dynamic quorum that list only
/// serves to discover the other controllers, so it may differ.
fn needs_equal_voters(facts: &NodeFacts) -> bool {
    facts.node.is_founder() && !facts.usable_dirs().any(|(_, dir)| dir.ignores_voters)
}

fn judge_quorum(node: &Node, other: &Node, are_founders: bool, out: &mut Diagnosis) {
    let file = other.path.display();
    let remedy = "write the same controller.quorum.voters into all files";
    let voters = |node: &Node| -> BTreeSet<String> {
        node.voters().iter().map(|Voter { id, address }| format!("{id}@{address}")).collect()
    };
    if !node.voters().is_empty() && !other.voters().is_empty() && voters(node) != voters(other) {
        let problem = format!("controller.quorum.voters differs from that in {file}");
        if are_founders {
            out.error("config.voters_differ", &problem, "these controllers cannot form a quorum", remedy)
        } else {
            out.warning("config.voters_differ", &problem, "a node may miss the active controller", remedy)
        }
    }

    for (broker, controller) in [(node, other), (other, node)] {
        let Some((own, quorum)) = broker.broker().zip(controller.controller()) else { continue };
        let dialed = own.security.to_controllers.protocol();
        let served = quorum.listener.protocol;
        // A controller's listener may accept more than its configured protocol while the cluster migrates between
        // protocols.
        let lacks =
            served.has_tls() && !dialed.has_tls() || served.has_sasl() && !dialed.has_sasl() && !dialed.has_tls();
        let is_unoffered = quorum
            .security
            .listeners
            .iter()
            .any(|offer| dialed.has_tls() && offer.tls.is_none() || dialed.has_sasl() && offer.sasl.is_none());
        if is_unoffered || lacks && !quorum.security.accepts_controller_plaintext {
            out.error(
                "config.protocols_differ",
                &format!(
                    "{} connects with {}, and {} listens with {}",
                    broker.name(),
                    dialed.name(),
                    controller.name(),
                    served.name()
                ),
                "the broker cannot register, and exits",
                &format!("give {} the same protocol in each listener.security.protocol.map", quorum.listener.name),
            );
        }

        let [of_broker, of_cluster] = [broker, controller].map(|node| node.topic_defaults().min_insync_replicas);
        if broker.sets("min.insync.replicas") && controller.sets("min.insync.replicas") && of_broker != of_cluster {
            out.warning(
                "config.differs",
                &format!("min.insync.replicas is {of_broker} for {}, and {of_cluster} for {}", broker.name(), controller.name()),
                "a new cluster takes the controllers' value, and the broker's has no effect",
                &format!("write the value into both files; for a running cluster, use `odradek config set brokers min.insync.replicas={of_broker}`"),
            );
        }
    }
}

fn judge_pair(node: &Node, other: &Node, out: &mut Diagnosis) {
    let file = other.path.display();
    if node.identity().id == other.identity().id && !node.shares_process(other) {
        let problem = format!("{} and {file} have the same node.id", node.path.display());
        return out.error("config.same_id", &problem, "only one of the two can join", "give each node a unique id");
    }

    let Some((own, peer)) = node.broker().zip(other.broker()) else { return };
    let is_shared = |address| other.advertised().iter().any(|(_, theirs)| *theirs == address);
    if let Some((_, address)) =
        node.advertised().into_iter().find(|(_, address)| address.port != 0 && is_shared(*address))
    {
        out.error(
            "config.same_address",
            &format!("{} advertises {address} too", other.name()),
            "clients reach one broker in place of the other, and fail with NOT_LEADER_OR_FOLLOWER",
            "give each broker an address of its own in advertised.listeners",
        );
    }

    for (dialer, dialed) in [(own, peer), (peer, own)] {
        let name = &dialer.inter_broker_listener;
        if !dialed.advertised_listeners.iter().any(|listener| listener.name == *name) {
            out.error(
                "config.listeners_differ",
                &format!(
                    "broker {} replicates over the listener {name}, which broker {} lacks",
                    dialer.node_id, dialed.node_id
                ),
                "its followers cannot fetch from that broker, and leave the ISR",
                "give all brokers the same inter.broker.listener.name",
            );
        }
    }

    for (name, effect) in OF_ALL_BROKERS {
        let value = |node: &Node| {
            let written = node.properties.get(name).map(|entry| entry.value.trim().to_owned());
            written.or_else(|| Some(broker_definition(name)?.default?.to_owned())).unwrap_or_default()
        };
        if value(node) != value(other) {
            let problem = format!("{name} is {}, and {} in {file}", value(node), value(other));
            out.warning("config.differs", &problem, effect, "write the same value into the files of all brokers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{BROKER, CONTROLLER, SECOND_BROKER, check, check_all, check_configs};

    #[test]
    fn the_loader_speaks_for_itself() {
        let with = |line: &str| format!("{BROKER}{line}");
        check_configs(&[&with("num.partitions=many")], "error config.invalid");
        check_configs(&[&with("num.partitons=1")], "warning config.ignored");
        check_configs(&[&with("background.threads=16")], "note config.without_effect");
        check(BROKER, |facts| facts.files[0].unreadable = Some("denied".into()), "error config.unreadable");
        check(BROKER, |facts| facts.nodes[0].exposed_files.push("/key".into()), "warning config.exposed");
        check(BROKER, |facts| facts.nodes[0].log_file_fault = Some("denied".into()), "error config.log_file");
        let secured = "listeners=SSL://10.0.0.1:9092\ninter.broker.listener.name=SSL\nssl.keystore.location=/k\n";
        check_configs(&[&with(&format!("{secured}ssl.keystore.password=x"))], "warning config.unsafe");
        let provider = "listener.security.protocol.map=SSL:SSL,CONTROLLER:PLAINTEXT\nconfig.providers=env\n\
            config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
            ssl.keystore.password=${env:ABSENT}";
        check_configs(&[&with(&format!("{secured}{provider}"))], "warning config.unfilled");
    }

    #[test]
    fn files_of_one_cluster_agree() {
        for (line, expected) in [
            ("", ""),
            ("node.id=1", "error config.same_id"),
            ("node.id=1\ncontroller.quorum.voters=102@10.0.0.1:9193", ""),
            (
                "advertised.listeners=PLAINTEXT://10.0.0.1:9092",
                "error config.same_address, warning name.advertised_port",
            ),
            ("message.max.bytes=2000000", "warning config.differs"),
            ("controller.quorum.voters=102@10.0.0.1:9093", "warning config.voters_differ"),
            (
                "listeners=IN://10.0.0.1:9094\ninter.broker.listener.name=IN\nlistener.security.protocol.map=IN:PLAINTEXT",
                "error config.listeners_differ, error config.listeners_differ",
            ),
        ] {
            check_configs(&[BROKER, &format!("{SECOND_BROKER}{line}")], expected);
        }
        for (line, expected) in [
            ("", ""),
            ("min.insync.replicas=2", ""),
            ("listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL", "error config.protocols_differ"),
        ] {
            let broker = format!("{BROKER}offsets.topic.replication.factor=1\n{line}");
            check_configs(&[CONTROLLER, &broker], expected);
        }
        let minimums = [format!("{CONTROLLER}min.insync.replicas=1"), format!("{BROKER}min.insync.replicas=2")];
        check_configs(&[&minimums[0], &minimums[1]], "warning config.differs");
        let second = "node.id=102\nmetadata.log.dir=/other\n\
            controller.quorum.voters=101@10.0.0.1:9093,102@10.0.0.1:9095,103@10.0.0.1:9096";
        check_configs(&[CONTROLLER, &format!("{CONTROLLER}{second}")], "error config.voters_differ");
        let grown = [CONTROLLER, &format!("{CONTROLLER}{second}")];
        check_all(&grown, |facts| facts.dir().ignores_voters = true, "warning config.voters_differ");
    }
}
