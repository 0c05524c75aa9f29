//! Findings about missing lines whose effect depends on more than the node's own file: on its data, on its running
//! process, or on the other nodes. They name the nodes that an upgrade would stop or cut off.

use super::cannot_start;
use super::files::is_one_cluster;
use crate::diagnosis::{Diagnosis, Severity};
use crate::facts::{Facts, MetadataFacts, NodeFacts, SourceFacts};
use crate::node::Node;

const REMEDY: &str = "add that line before the node's next start";

pub fn judge(facts: &Facts, own: &NodeFacts, out: &mut Diagnosis) {
    let node = &own.node;
    if let Some(omission) = &node.omissions.default_dir {
        if own.usable_dirs().any(|(_, dir)| dir.meta.is_some()) {
            out.warning(
                "config.default_dir",
                "no data directory is set, so the data is below /tmp",
                "the system deletes files there, at a reboot or after some days",
                &format!("stop the node, move the directory, and set {}", omission.name),
            );
        } else {
            out.error("config.default_dir", &omission.to_string(), &cannot_start(node), REMEDY);
        }
    }

    if let Some(omission) = &node.omissions.loopback {
        let severity = if own.serves_network || facts.spans_machines(node) { Severity::Error } else { Severity::Note };
        let effect = "from its next start on, other machines cannot reach this broker";
        out.add(
            severity,
            "config.loopback",
            &omission.to_string(),
            effect,
            "add that line, unless all clients are local",
        );
    }
    if let Some(omission) = &node.omissions.closed_metrics {
        out.warning("config.closed_metrics", &omission.to_string(), "nobody can scrape this node's metrics", REMEDY);
    }

    let cluster = facts.nodes.iter().filter(|other| is_one_cluster(node, &other.node));
    judge_beside(node, &Vec::from_iter(cluster), out);
    match node.controller().and(facts.metadata.get(&node.path)) {
        None => {}
        Some(MetadataFacts::Mirrors(mirrors)) => {
            mirrors.iter().for_each(|(name, source)| judge_mirror(name, source, out))
        }
        Some(MetadataFacts::Unknown(reason)) => out.note(
            "config.unchecked",
            &format!("the controller's metadata cannot be read: {reason}"),
            "a missing authorizer, and mirrors that would stop, may not be reported",
            "run `odradek cluster roll --dry-run`",
        ),
    }
}

fn judge_mirror(name: &str, source: &SourceFacts, out: &mut Diagnosis) {
    let problem = match source {
        SourceFacts::Open => return,
        SourceFacts::Protected => format!("mirror {name} will stop, because its source has an authorizer"),
        SourceFacts::Unknown(reason) => {
            format!("mirror {name} will stop if its source has an authorizer, which is unknown ({reason})")
        }
    };
    let remedy = format!(
        "give all nodes authorizer.class.name without allow.everyone.if.no.acl.found=true, or run `odradek mirror alter \
         {name} --allow-unprotected` and `odradek mirror resume {name}` once the controllers run this version"
    );
    let effect = "this version copies no protected records into a cluster that does not deny access by default";
    out.warning("config.unprotected_mirror", &problem, effect, &remedy);
}

/// Applies the checks that controllers make with the registered brokers to what this machine has of the `cluster`.
fn judge_beside(node: &Node, cluster: &[&NodeFacts], out: &mut Diagnosis) {
    let dirs = || cluster.iter().flat_map(|other| other.usable_dirs()).map(|(_, dir)| dir);
    let files = cluster.iter().map(|other| &other.node).filter(|other| node.broker().or(other.broker()).is_some());
    let files = files.map(|other| (other.identity(), Some(other.omissions.authorization)));
    let registered = dirs().flat_map(|dir| dir.authorizations.iter().copied());
    if let Err(missing) = node.omissions.authorization.check(files.chain(registered), dirs().any(|dir| dir.has_acls)) {
        out.error("config.no_authorizer", &missing.to_string(), &cannot_start(node), REMEDY);
    }

    let files = cluster.iter().map(|other| (other.node.identity().id, &other.node.omissions.admission));
    let mut admissions = files.chain(dirs().flat_map(|dir| &dir.admissions).map(|(id, admission)| (*id, admission)));
    if let Err(refusal) = admissions.try_for_each(|(id, admission)| node.omissions.check_beside(id, admission)) {
        let check = if node.broker().is_some() { "config.open_listener" } else { "config.open_controller" };
        out.error(check, &refusal.to_string(), &cannot_start(node), REMEDY);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{BROKER, CONTROLLER, check, check_configs};
    use super::Facts;

    #[test]
    fn the_default_directory_is_an_error_only_before_the_first_start() {
        let broker = BROKER.replace("log.dirs", "#");
        check(&broker, |_| (), "warning config.default_dir");
        check(&broker, |facts| facts.dir().meta = None, "error config.default_dir, note storage.unformatted");
    }

    #[test]
    fn a_broker_that_would_leave_the_network_is_an_error() {
        let broker = BROKER.replace("listeners", "#");
        check(&broker, |_| (), "note config.loopback");
        check(&broker, |facts| facts.nodes[0].serves_network = true, "error config.loopback");
        check(&CONTROLLER.replace("advertised.listeners", "#"), |_| (), "error config.invalid");
    }

    #[test]
    fn a_broker_without_an_authorizer_is_judged_by_its_copy_of_the_metadata() {
        for (has_acls, expected) in [(false, ""), (true, "error config.no_authorizer")] {
            let spoil = |facts: &mut Facts| {
                facts.dir().authorizations = vec![(facts.nodes[0].node.identity(), None)];
                facts.dir().has_acls = has_acls;
            };
            check(BROKER, spoil, expected);
        }
    }

    #[test]
    fn both_sides_of_an_open_controller_are_named() {
        let broker = format!(
            "{BROKER}listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
             sasl.mechanism.inter.broker.protocol=PLAIN\nlistener.name.plaintext.plain.sasl.jaas.config=\
             org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=b user_a=b;\n"
        );
        check_configs(&[CONTROLLER, &broker], "error config.invalid, error config.open_controller");
        let waived = [CONTROLLER, &broker].map(|text| format!("{text}odradek.controller.plaintext.enable=true"));
        check_configs(&[&waived[0], &waived[1]], "");
    }
}
