//! Exports the overview's health checks in Prometheus' text format. The nodes cannot export them, because they need a
//! view of the cluster from outside.

use std::fmt::Write;

use odradek_operations::insight::evidence::HealthVerdict;
use odradek_operations::insight::health::FindingSubject;
use odradek_operations::insight::health::FindingSubject::{
    Directory, DivergedBrokers, Group, MissingVoter, MoreGroups, Node, Quorum,
};
use odradek_operations::insight::node_troubles::TroubleArea::{Mirror, Queue, Security, Store, Twin, Writes};

use crate::prelude::*;
use crate::watch::{ClusterPart, ClusterSnapshot, NODE_PARTS};

const VERDICTS: [(HealthVerdict, &str); 3] =
    [(HealthVerdict::Good, "good"), (HealthVerdict::Unknown, "unknown"), (HealthVerdict::Bad, "bad")];

pub async fn show(v: &Visit) -> PageResult<Reply> {
    let snapshot = v.console.watcher.ready().await;
    let mut text = String::from(
        "# HELP odradek_health 1 for the present verdict of a check, and 0 for the two others.\n# TYPE odradek_health gauge\n",
    );
    for (check, verdict) in verdicts(&snapshot) {
        for (possible, word) in VERDICTS {
            let _ = writeln!(
                text,
                "odradek_health{{check=\"{check}\",verdict=\"{word}\"}} {}",
                u8::from(possible == verdict)
            );
        }
    }
    if let Some(read_ms) = snapshot.oldest_reading(&NODE_PARTS) {
        let name = "odradek_health_age_seconds";
        let age = (v.console.now_ms() - read_ms).max(0) as f64 / 1000.0;
        let _ =
            writeln!(text, "# HELP {name} The age of the oldest reading of nodes.\n# TYPE {name} gauge\n{name} {age}");
    }
    Ok(Reply::bytes("text/plain; version=0.0.4; charset=utf-8", text))
}

fn verdicts(snapshot: &ClusterSnapshot) -> [(&'static str, HealthVerdict); 9] {
    let nodes = &snapshot.nodes;
    let of_part = |part, concerns: fn(&FindingSubject) -> bool| {
        let of_reading = if snapshot.is_fresh(part) { HealthVerdict::Good } else { HealthVerdict::Unknown };
        let findings = snapshot.findings.iter().filter(|finding| concerns(&finding.subject));
        findings.map(|finding| finding.verdict).fold(of_reading, Ord::max)
    };
    let brokers = nodes.brokers.keys().map(|id| nodes.verdict_of_broker(*id));
    let twins = snapshot.findings.iter().filter(|one| matches!(&one.subject, Node(one) if one.area() == Twin));
    [
        ("data", snapshot.safety.verdict()),
        ("brokers", brokers.chain(twins.map(|one| one.verdict)).max().unwrap_or(HealthVerdict::Unknown)),
        (
            "controllers",
            of_part(ClusterPart::Quorum, |subject| matches!(subject, Quorum(_) | MissingVoter(_) | DivergedBrokers(_))),
        ),
        ("security", of_part(ClusterPart::Quorum, |subject| matches!(subject, Node(one) if one.area() == Security))),
        ("store", of_part(ClusterPart::Quorum, |subject| matches!(subject, Node(one) if one.area() == Store))),
        ("queues", of_part(ClusterPart::Quorum, |subject| matches!(subject, Node(one) if one.area() == Queue))),
        ("mirrors", of_part(ClusterPart::Quorum, |subject| matches!(subject, Node(one) if one.area() == Mirror))),
        (
            "disks",
            of_part(ClusterPart::Disks, |subject| {
                matches!(subject, Directory { .. }) || matches!(subject, Node(one) if one.area() == Writes)
            }),
        ),
        ("groups", of_part(ClusterPart::Groups, |subject| matches!(subject, Group(..) | MoreGroups(..)))),
    ]
}

#[cfg(test)]
mod tests {
    use odradek_operations::insight::group_findings::GroupTrouble;
    use odradek_operations::insight::health::HealthFinding;

    use super::*;

    #[test]
    fn a_check_has_the_verdict_of_its_findings_whatever_their_kind_is_called() {
        for (verdict, _) in VERDICTS {
            let subject = Group("billing".to_owned(), GroupTrouble::Late);
            let snapshot = ClusterSnapshot {
                findings: vec![HealthFinding { kind: "disk", verdict, subject, ..HealthFinding::of_gap("") }],
                read_parts: [ClusterPart::Metadata, ClusterPart::Disks, ClusterPart::Groups].into(),
                ..Default::default()
            };
            let expected = [
                ("controllers", HealthVerdict::Unknown),
                ("security", HealthVerdict::Unknown),
                ("store", HealthVerdict::Unknown),
                ("queues", HealthVerdict::Unknown),
                ("mirrors", HealthVerdict::Unknown),
                ("disks", HealthVerdict::Good),
                ("groups", verdict),
            ];
            assert_eq!(verdicts(&snapshot)[2..], expected);
        }
    }
}
