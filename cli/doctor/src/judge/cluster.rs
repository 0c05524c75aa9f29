//! Findings about how a broker fits into its cluster: its controller addresses, its replication factors compared with
//! the number of brokers, and its topic defaults.

use odradek_common::config::{BrokerConfig, HostPort};

use crate::diagnosis::{Diagnosis, Severity};
use crate::facts::Facts;
use crate::node::Node;

pub fn judge(facts: &Facts, node: &Node, out: &mut Diagnosis) {
    let Some(config) = node.broker() else { return };
    for address in &config.controllers {
        judge_address(facts, node, address, out);
    }
    judge_factors(facts, node, config, out);
    judge_defaults(facts, config, out);
}

/// Warns if a broker's topic defaults differ from those of the first broker of its cluster among the given files.
fn judge_defaults(facts: &Facts, config: &BrokerConfig, out: &mut Diagnosis) {
    let mut brokers = facts.nodes.iter().filter_map(|other| other.node.broker());
    let first = brokers.find(|other| other.controllers.iter().any(|address| config.controllers.contains(address)));
    let Some(first) = first else { return };
    for name in config.topics.differences(&first.topics) {
        let [own, other] = [config, first].map(|broker| match broker.topics.get(name) {
            Some((value, Some(synonym))) => format!("{value} (by {synonym})"),
            Some((value, None)) => format!("{value} (the default)"),
            None => "unset".to_owned(),
        });
        out.warning(
            "config.differs",
            &format!("topics get {name}={own} here, and {other} on broker {}", first.node_id),
            "a partition's behaviour depends on which broker leads it, except that the longest retention applies on all brokers",
            "give all brokers the same value",
        );
    }
}

fn judge_address(facts: &Facts, node: &Node, address: &HostPort, out: &mut Diagnosis) {
    let given = || facts.nodes.iter().map(|other| &other.node);
    let is_here = facts.is_here(&address.host);
    let serves = |other: &Node| {
        other.controller().is_some_and(|config| {
            let ports = [config.listener.address.port, config.advertised.port];
            config.advertised == *address || is_here && ports.contains(&address.port)
        })
    };
    // The address matches a controller in the given files. That controller may not have started yet, so a failed
    // connection is no fault.
    if given().any(serves) {
        return;
    }

    let (severity, effect) = if node.controllers().len() == 1 {
        (Severity::Error, "the broker cannot reach any controller, and never becomes ready")
    } else {
        (Severity::Warning, "the broker depends on the other addresses of controllers")
    };
    let remedy = "correct the port in controller.quorum.voters or controller.quorum.bootstrap.servers";
    let fault = facts.controller_faults.get(address);
    let owner = given().find(|other| other.bound().iter().any(|(_, bound)| bound.port == address.port));
    let id = node.voters().iter().find(|voter| voter.address == *address).map(|voter| voter.id);
    let meant = given().filter_map(Node::controller).find(|config| Some(config.node_id.0) == id);

    if is_here && let Some(owner) = owner {
        let problem = format!("{address} is not a controller listener, but another port of {}", owner.name());
        out.add(severity, "config.controller_port", &problem, effect, remedy);
    } else if is_here
        && fault.is_some()
        && let Some(meant) = meant
    {
        let port = meant.listener.address.port;
        let problem = format!("the broker connects to {address}, and controller {} has the port {port}", meant.node_id);
        out.add(severity, "config.controller_port", &problem, effect, remedy);
    } else if let Some(fault) = fault {
        out.warning(
            "config.no_controller",
            &format!("no controller accepts a connection at {address} ({fault})"),
            "the broker cannot use this address",
            &format!("start that controller, or {remedy}; give the file of one on this machine with --config"),
        );
    }
}

/// Warns about configured replication factors that exceed the number of brokers. The given files reveal that number
/// only if all controllers of the cluster are on this machine.
fn judge_factors(facts: &Facts, node: &Node, config: &BrokerConfig, out: &mut Diagnosis) {
    if !config.controllers.iter().all(|address| facts.is_here(&address.host)) {
        return;
    }

    let is_named = |address: &HostPort| {
        facts.is_here(&address.host) && config.controllers.iter().any(|own| own.port == address.port)
    };
    let brokers = facts.nodes.iter().filter_map(|other| other.node.broker());
    let brokers = brokers.filter(|other| other.controllers.iter().any(is_named)).count();

    let share = "share.coordinator.state.topic.replication.factor";
    let factors = [
        ("offsets.topic.replication.factor", config.offsets.topic_replication_factor, "consumer groups"),
        ("transaction.state.log.replication.factor", config.transactions.topic_replication_factor, "transactions"),
        (share, config.share.topic_replication_factor, "share groups"),
        (
            "default.replication.factor",
            config.topic_creation.replication_factor_default,
            "topics without their own replication factor",
        ),
    ];

    let mut settings = Vec::new();
    let mut users = Vec::new();
    for (name, factor, user) in factors {
        if node.sets(name) && usize::try_from(factor).is_ok_and(|factor| factor > brokers) {
            settings.push(format!("{name} is {factor}"));
            users.push(user);
        }
    }

    if !settings.is_empty() {
        out.warning(
            "config.too_few_brokers",
            &format!("{}, and the files describe {brokers} broker(s)", settings.join(", ")),
            &format!("these fail until further brokers join: {}", users.join(", ")),
            "remove these configs, so that the topics follow the number of brokers; or start more, and give the files of all",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{BROKER, CONTROLLER, SECOND_BROKER, check_all, check_configs};
    use super::*;

    #[test]
    fn voters_lead_to_a_controller() {
        let refuse = |facts: &mut Facts| {
            let dialed = facts.nodes[0].node.controllers().into_iter().cloned();
            facts.controller_faults = dialed.map(|address| (address, "refused".to_owned())).collect();
        };
        for (voters, beside_controller, alone) in [
            ("101@here:9093", "", "warning config.no_controller"),
            ("101@here:9039", "error config.controller_port", "warning config.no_controller"),
            ("101@here:9092", "error config.controller_port", "error config.controller_port"),
            ("101@10.0.0.2:9039", "warning config.no_controller", "warning config.no_controller"),
        ] {
            let broker = format!("{BROKER}controller.quorum.voters={voters}");
            check_all(&[&broker, CONTROLLER], refuse, beside_controller);
            check_all(&[&broker], refuse, alone);
        }
        // The controller of a second cluster on this machine responds there.
        check_configs(&[&format!("{BROKER}controller.quorum.voters=101@here:9039"), CONTROLLER], "");
    }

    #[test]
    fn brokers_of_one_cluster_have_the_same_defaults() {
        for (first, second, expected) in [
            (
                "log.retention.hours=168",
                "log.retention.ms=168000",
                "warning config.differs, note config.retention_time",
            ),
            ("log.retention.hours=168", "log.retention.minutes=10080", ""),
            ("log.retention.hours=168", "", ""),
        ] {
            check_configs(&[&format!("{BROKER}{first}"), &format!("{SECOND_BROKER}{second}")], expected);
        }
    }

    #[test]
    fn a_cluster_of_one_machine_has_enough_brokers_for_its_factors() {
        for name in ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic", "default"] {
            let broker = format!("{BROKER}{name}.replication.factor=3");
            check_configs(&[CONTROLLER, &broker], "warning config.too_few_brokers");
            check_configs(&[&broker], "warning config.too_few_brokers");
            check_configs(&[&broker.replace("101@10.0.0.1", "101@10.0.0.2")], "");
        }
        let [first, second] = [BROKER, SECOND_BROKER].map(|text| format!("{text}offsets.topic.replication.factor=2"));
        check_configs(&[&first, &second.replace("101@10.0.0.1", "101@here")], "");
    }
}
