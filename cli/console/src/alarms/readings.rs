//! Extracts from a cluster snapshot the values that alarm rules evaluate.
//!
//! When a part of the cluster's state cannot be read, the snapshot keeps its previous values. These count as unknown,
//! except for unacknowledged data losses. Brokers and partitions count as normal only if `insight::evidence` confirms
//! that they are healthy.

use odradek_operations::insight::evidence::{BrokerState, HealthVerdict};
use odradek_operations::insight::integrity;

use super::rule::{AlarmRule, RuleKind, SubjectFilter, SubjectKind};
use super::{groups, node_troubles};
use crate::watch::{ClusterKind, ClusterPart, ClusterSnapshot, DiskSummary, QuorumSummary, TopicSummary};

const FORECAST_PARTS: [ClusterPart; 2] = [ClusterPart::Offsets, ClusterPart::Configs];
/// The special value of the `broker-down` rule for a broker that runs but is disconnected from the controllers, and of
/// the `quorum` rule for controllers whose metadata logs have diverged. Starting a node fixes neither. Any other fault
/// has the value 1.
pub const ESTRANGED: f64 = 2.0;
/// The value of the `unreachable` rule if the brokers respond, but refuse the console's login.
pub const REFUSED: f64 = 2.0;
/// The value of the `disk-failing` rule for a disk whose corruption recurs. A disk with a stuck repair has the value 1.
pub const KEEPS_FAILING: f64 = 2.0;

/// The value that a rule measures for one subject, such as a topic, a broker or a disk.
#[derive(Clone, Debug, Default)]
pub struct SubjectReading {
    /// The key of the subject's alarm. For a topic it includes the ID, so that a recreated topic is a new subject.
    pub identity: String,
    pub name: String,
    /// The measured value, or `None` if it is unknown.
    pub value: Option<f64>,
    /// Keys that distinguish the problems covered by one alarm. A new key fires the alarm again, up to a limit.
    pub causes: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct RuleReadings {
    pub subjects: Vec<SubjectReading>,
    /// Identity prefixes of the subjects that could not be listed, and whose state is therefore unknown. Any other
    /// missing subject no longer exists, does not match the rule, or is a mirror without problems.
    pub unlisted: Vec<String>,
}

impl RuleReadings {
    /// Returns the readings of all subjects that match the rule's pattern.
    pub fn of(snapshot: &ClusterSnapshot, rule: &AlarmRule) -> Self {
        if !Self::is_readable(snapshot, rule.kind) {
            return Self::unknown();
        }
        let mut subjects = of_kind(snapshot, rule);
        let filter = SubjectFilter::new(&rule.pattern);
        subjects.retain(|reading| filter.matches(&reading.name));
        let unlisted = match rule.kind.subject() {
            SubjectKind::Disk => {
                let silent = snapshot.brokers.iter().filter(|broker| !broker.is_alive || broker.disks.is_empty());
                silent.map(|broker| format!("{}:", broker.id)).collect()
            }
            SubjectKind::Group if !snapshot.is_fresh(ClusterPart::Groups) => Self::unknown().unlisted,
            SubjectKind::Broker | SubjectKind::Topic if snapshot.nodes.doubt.is_some() => Self::unknown().unlisted,
            _ => Vec::new(),
        };
        Self { subjects, unlisted }
    }

    pub fn unknown() -> Self {
        Self { subjects: Vec::new(), unlisted: vec![String::new()] }
    }

    /// Returns true if rules of this kind currently lack the data to confirm that all is well, so that the absence of
    /// an alarm proves nothing.
    pub fn is_blind(snapshot: &ClusterSnapshot, kind: RuleKind) -> bool {
        let needs_confirmation = matches!(
            kind,
            RuleKind::BrokerDown | RuleKind::Offline | RuleKind::BelowMinIsr | RuleKind::UnderReplicated
        );
        !Self::is_readable(snapshot, kind) || needs_confirmation && snapshot.nodes.doubt.is_some()
    }

    /// Returns true if the snapshot has current data for rules of this kind. Open data losses count even if stale.
    pub fn is_readable(snapshot: &ClusterSnapshot, kind: RuleKind) -> bool {
        let is_reachable = snapshot.is_fresh(ClusterPart::Metadata);
        match kind {
            RuleKind::Unreachable => snapshot.outage().is_some() || is_reachable,
            // Unresponsive controllers are what this rule detects, so they count as a reading, except on Apache Kafka,
            // which reports none.
            RuleKind::Quorum => {
                let is_silent =
                    snapshot.gap(ClusterPart::Quorum).is_some() && snapshot.kind == Some(ClusterKind::Odradek);
                is_reachable && !snapshot.is_refused(ClusterPart::Quorum) && (snapshot.quorum.is_some() || is_silent)
            }
            // Without an active controller, the brokers report no voters.
            RuleKind::ControllerDown | RuleKind::Security | RuleKind::Store | RuleKind::Queue => {
                snapshot.is_fresh(ClusterPart::Quorum) && snapshot.quorum.iter().any(|quorum| quorum.health.voters > 0)
            }
            // Only the active controller watches mirrors, and runs the balancer.
            RuleKind::Mirror | RuleKind::Balance => {
                snapshot.is_fresh(ClusterPart::Quorum) && snapshot.quorum.iter().any(|one| one.health.active.is_some())
            }
            RuleKind::DiskOffline | RuleKind::DiskUsed | RuleKind::DiskFull | RuleKind::TopicSize => {
                snapshot.is_fresh(ClusterPart::Disks)
            }
            RuleKind::DiskCorrupt | RuleKind::DiskFailing => snapshot.is_fresh(ClusterPart::Disks),
            // If one coordinator does not respond, the groups of the other coordinators can still be evaluated.
            RuleKind::Lag | RuleKind::Lost | RuleKind::Letters => {
                snapshot.is_fresh(ClusterPart::Groups)
                    || is_reachable && snapshot.groups.iter().any(|group| group.is_fresh)
                    || kind == RuleKind::Lost && snapshot.open_losses().is_some()
            }
            _ => is_reachable,
        }
    }
}

fn of_kind(snapshot: &ClusterSnapshot, rule: &AlarmRule) -> Vec<SubjectReading> {
    let mut causes = node_troubles::causes(snapshot, rule.kind);
    let mut troubled =
        |name: String, value| SubjectReading { causes: causes.remove(&name).unwrap_or_default(), ..named(name, value) };
    match rule.kind {
        RuleKind::Unreachable if snapshot.is_refused(ClusterPart::Metadata) => {
            vec![graded(named(String::new(), Some(REFUSED)))]
        }
        RuleKind::Unreachable => vec![graded(fault(String::new(), snapshot.outage().is_some()))],
        RuleKind::BrokerDown => snapshot.nodes.brokers.keys().map(|id| broker(snapshot, *id)).collect(),
        RuleKind::Quorum => match &snapshot.nodes.quorum {
            Some(quorum) if !quorum.diverged.is_empty() => vec![graded(named(String::new(), Some(ESTRANGED)))],
            quorum => vec![graded(fault(String::new(), quorum.as_ref().is_none_or(|quorum| quorum.active.is_none())))],
        },
        RuleKind::ControllerDown => snapshot.quorum.iter().flat_map(controllers).collect(),
        // The snapshot counts a partition only under its most severe state, and an alarm must not resolve because its
        // partitions got worse.
        RuleKind::Offline => topics(snapshot, |topic| partitions(snapshot, topic, topic.offline, true)),
        RuleKind::BelowMinIsr => topics(snapshot, |topic| {
            partitions(snapshot, topic, topic.below_min_isr, topic.offline == 0 && topic.min_isr.is_some())
        }),
        RuleKind::UnderReplicated => topics(snapshot, |topic| {
            partitions(snapshot, topic, topic.below_min_isr + topic.under_replicated, topic.offline == 0)
        }),
        RuleKind::DiskOffline => disks(snapshot, |disk| Some(f64::from(disk.is_offline))),
        RuleKind::DiskCorrupt => disks(snapshot, |disk| {
            disk.integrity.as_ref().map(|it| f64::from(it.marked_count.saturating_add(it.repaired_last_day)))
        }),
        RuleKind::DiskFailing => disks(snapshot, |disk| {
            let reported = disk.integrity.as_ref()?;
            Some(if reported.is_failing {
                KEEPS_FAILING
            } else {
                f64::from(integrity::first_stuck(reported).is_some())
            })
        }),
        RuleKind::DiskUsed => disks(snapshot, |disk| Some(disk.used_share()? * 100.0)),
        RuleKind::DiskFull => disks(snapshot, |disk| {
            // Without fresh offsets and configs, disk growth cannot be forecast.
            let is_known = disk.free_bytes.is_some() && FORECAST_PARTS.iter().all(|part| snapshot.is_fresh(*part));
            disk.full_at_ms.map(|at_ms| (at_ms - snapshot.taken_ms).max(0) as f64).or(is_known.then_some(f64::MAX))
        }),
        RuleKind::Lag | RuleKind::Lost => {
            let groups = snapshot.groups.iter().map(|group| named(group.name.clone(), groups::value(rule, group)));
            groups.chain((rule.kind == RuleKind::Lost).then(|| ledger(snapshot))).collect()
        }
        RuleKind::Letters => {
            let queues = snapshot.groups.iter().filter(|group| group.lag.is_share);
            queues.map(|group| named(group.name.clone(), groups::value(rule, group))).collect()
        }
        RuleKind::RateAbove | RuleKind::RateBelow => topics(snapshot, |topic| topic.rates.records_in),
        RuleKind::Security | RuleKind::Store | RuleKind::Queue => {
            let values = node_troubles::values(snapshot, rule.kind);
            values.into_iter().map(|(node, value)| troubled(node.to_string(), value)).collect()
        }
        RuleKind::Mirror => {
            snapshot.mirror_troubles().into_iter().map(|(name, count)| troubled(name, Some(count as f64))).collect()
        }
        RuleKind::Balance => vec![balancer(snapshot)],
        RuleKind::TopicSize => topics(snapshot, |topic| topic.bytes.map(|bytes| bytes as f64)),
    }
}

fn broker(snapshot: &ClusterSnapshot, id: i32) -> SubjectReading {
    let value = match snapshot.nodes.verdict_of_broker(id) {
        HealthVerdict::Good => Some(0.0),
        HealthVerdict::Unknown => None,
        HealthVerdict::Bad if snapshot.nodes.broker(id) == BrokerState::CutOff => Some(ESTRANGED),
        HealthVerdict::Bad => Some(1.0),
    };
    graded(named(id.to_string(), value))
}

/// Uses the reading's value as its cause, so that a change to another kind of fault is notified again.
fn graded(reading: SubjectReading) -> SubjectReading {
    SubjectReading { causes: reading.value.iter().map(f64::to_string).collect(), ..reading }
}

/// Returns the number of unacknowledged entries in the data loss ledger. Zero is reported only if there is an active
/// controller to confirm it, or the cluster is Apache Kafka.
fn ledger(snapshot: &ClusterSnapshot) -> SubjectReading {
    let is_known = RuleReadings::is_readable(snapshot, RuleKind::Mirror) || snapshot.is_kafka();
    let value = snapshot.open_losses().map(|open| f64::from(open.count)).or(is_known.then_some(0.0));
    let newest = snapshot.open_losses().and_then(|open| open.newest.first());
    let causes = newest.iter().map(|loss| format!("{} {}", loss.cause, loss.topic)).collect();
    SubjectReading { identity: "/ledger".to_owned(), name: String::new(), value, causes }
}

/// Returns the number of the balancer's problems. It is zero on Apache Kafka, which has no balancer.
fn balancer(snapshot: &ClusterSnapshot) -> SubjectReading {
    let problems = snapshot.balance_problems().or_else(|| snapshot.is_kafka().then(Vec::new));
    let value = problems.as_ref().map(|problems| problems.len() as f64);
    let causes = problems.into_iter().flatten().map(|problem| problem.kind).collect();
    SubjectReading { causes, ..named(String::new(), value) }
}

fn controllers(quorum: &QuorumSummary) -> impl Iterator<Item = SubjectReading> {
    let ids = quorum.status.controllers.iter().filter(|one| one.voter).map(|one| one.controller_id);
    ids.map(|id| fault(id.to_string(), quorum.health.silent.contains(&id)))
}

/// Returns a count of unhealthy partitions as a rule's value. A count of zero becomes `None` (unknown) unless
/// `may_be_zero` is set and the state of the topic's partitions is confirmed.
fn partitions(snapshot: &ClusterSnapshot, topic: &TopicSummary, count: usize, may_be_zero: bool) -> Option<f64> {
    (count > 0 || may_be_zero && topic.unconfirmed == 0 && snapshot.nodes.doubt.is_none()).then_some(count as f64)
}

fn topics(snapshot: &ClusterSnapshot, value: impl Fn(&TopicSummary) -> Option<f64>) -> Vec<SubjectReading> {
    let reading = |topic: &TopicSummary| SubjectReading {
        identity: format!("{}/{}", topic.id, topic.name),
        name: topic.name.clone(),
        value: value(topic),
        causes: Vec::new(),
    };
    snapshot.topics.iter().map(reading).collect()
}

/// Returns a reading, named `BROKER:PATH`, for each disk of each live broker.
fn disks(snapshot: &ClusterSnapshot, value: impl Fn(&DiskSummary) -> Option<f64>) -> Vec<SubjectReading> {
    let alive = snapshot.brokers.iter().filter(|broker| broker.is_alive);
    let disks = alive.flat_map(|broker| broker.disks.iter().map(|disk| (broker.id, disk)));
    disks.map(|(broker, disk)| named(format!("{broker}:{}", disk.path), value(disk))).collect()
}

fn named(name: String, value: Option<f64>) -> SubjectReading {
    SubjectReading { identity: name.clone(), name, value, causes: Vec::new() }
}

fn fault(name: String, is_faulty: bool) -> SubjectReading {
    named(name, Some(f64::from(is_faulty)))
}

#[cfg(test)]
mod tests {
    use odradek_operations::insight::evidence::{MetadataDoubt, NodeStates};
    use odradek_operations::insight::quorum::QuorumHealth;
    use odradek_proto::admin::{ControllerStatus, NodeCondition, QuorumStatusResponse};

    use super::*;
    use crate::watch::{BrokerSummary, GroupSummary, ReadingGap};

    /// Broker 2 and controller 102 are down, the disk of broker 1 fills, and `billing` is late.
    fn troubled() -> ClusterSnapshot {
        use ClusterPart::*;
        let free_bytes = Some(10);
        let total_bytes = Some(100);
        let disk =
            DiskSummary { path: "/d".into(), free_bytes, total_bytes, full_at_ms: Some(5000), ..Default::default() };
        let broker = |id| BrokerSummary { id, is_alive: id == 1, disks: vec![disk.clone()], ..Default::default() };
        let mut orders =
            TopicSummary { name: "orders".into(), below_min_isr: 2, under_replicated: 1, ..Default::default() };
        (orders.bytes, orders.rates.records_in) = (Some(700), Some(4.0));
        let clicks = TopicSummary { name: "clicks".into(), offline: 1, ..Default::default() };
        let mut billing = GroupSummary::named("billing");
        billing.lag.age.min_ms = 9000;
        let health = QuorumHealth { voters: 3, silent: vec![102], active: Some(101), ..Default::default() };
        let voter = |controller_id| ControllerStatus { controller_id, voter: true, ..Default::default() };
        let node_conditions = [("controller:101", "tls.store_unusable"), ("broker:1", "remote.unavailable")]
            .map(|(node, event)| NodeCondition { node: node.into(), event: event.into(), ..Default::default() })
            .into();
        let status =
            QuorumStatusResponse { controllers: vec![voter(101), voter(102)], node_conditions, ..Default::default() };
        let brokers = [(1, BrokerState::Responding), (2, BrokerState::Down)].into();
        ClusterSnapshot {
            nodes: NodeStates { brokers, quorum: Some(health.clone()), doubt: None },
            taken_ms: 1000,
            kind: Some(ClusterKind::Odradek),
            brokers: vec![broker(1), broker(2)],
            quorum: Some(QuorumSummary { health, status }),
            topics: vec![clicks, orders],
            groups: vec![GroupSummary { is_fresh: false, name: "old".into(), ..billing.clone() }, billing],
            read_parts: [Metadata, Quorum, Disks, Offsets, Groups, Configs].into(),
            ..Default::default()
        }
    }

    /// `NAME=VALUE` for each subject, and `PREFIX?` for those that are not listed.
    fn read(snapshot: &ClusterSnapshot, kind: RuleKind, pattern: &str) -> String {
        let rule = AlarmRule { kind, pattern: pattern.to_owned(), ..AlarmRule::defaults().remove(0) };
        let RuleReadings { subjects, unlisted } = RuleReadings::of(snapshot, &rule);
        let value = |value: Option<f64>| value.map_or("?".to_owned(), |value| format!("{value:.0}"));
        let words = subjects.iter().map(|subject| format!("{}={}", subject.name, value(subject.value)));
        words.chain(unlisted.iter().map(|prefix| format!("{prefix}?"))).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_kind_reads_its_measure() {
        for (kind, pattern, expected) in [
            (RuleKind::Unreachable, "*", "=0"),
            (RuleKind::BrokerDown, "*", "1=0 2=1"),
            (RuleKind::Quorum, "*", "=0"),
            (RuleKind::ControllerDown, "*", "101=0 102=1"),
            (RuleKind::Offline, "*", "clicks=1 orders=0"),
            (RuleKind::BelowMinIsr, "*", "clicks=? orders=2"),
            (RuleKind::UnderReplicated, "*", "clicks=? orders=3"),
            (RuleKind::DiskOffline, "*", "1:/d=0 2:?"),
            (RuleKind::DiskUsed, "1:*", "1:/d=90 2:?"),
            (RuleKind::DiskFull, "*", "1:/d=4000 2:?"),
            (RuleKind::Lag, "*", "old=? billing=9000"),
            (RuleKind::RateBelow, "*", "clicks=? orders=4"),
            (RuleKind::TopicSize, "orders", "orders=700"),
            (RuleKind::Security, "*", "broker:1=0 broker:2=? controller:101=1 controller:102=?"),
            (RuleKind::Store, "*", "broker:1=1 broker:2=?"),
            (RuleKind::Queue, "*", "broker:1=0 broker:2=?"),
        ] {
            assert_eq!(read(&troubled(), kind, pattern), expected, "{kind:?}");
        }
    }

    #[test]
    fn unconfirmed_metadata_fires_and_never_resolves() {
        let mut snapshot = troubled();
        snapshot.nodes.doubt = Some(MetadataDoubt::OtherHistory);
        snapshot.nodes.brokers.extend([(3, BrokerState::Silent), (4, BrokerState::CutOff)]);
        snapshot.nodes.quorum = Some(QuorumHealth { active: Some(101), diverged: vec![1], ..Default::default() });
        for (kind, expected) in [
            (RuleKind::BrokerDown, "1=? 2=1 3=1 4=2 ?"),
            (RuleKind::Offline, "clicks=1 orders=? ?"),
            (RuleKind::Quorum, "=2"),
        ] {
            assert_eq!(read(&snapshot, kind, "*"), expected, "{kind:?}");
        }
    }

    #[test]
    fn old_values_are_unknown_and_silence_is_an_alarm() {
        for (part, kind, expected) in [
            (ClusterPart::Metadata, RuleKind::Unreachable, "=1"),
            (ClusterPart::Metadata, RuleKind::BrokerDown, "?"),
            (ClusterPart::Metadata, RuleKind::Quorum, "?"),
            (ClusterPart::Metadata, RuleKind::Lag, "?"),
            (ClusterPart::Quorum, RuleKind::Quorum, "=1"),
            (ClusterPart::Quorum, RuleKind::ControllerDown, "?"),
            (ClusterPart::Disks, RuleKind::DiskUsed, "?"),
            (ClusterPart::Groups, RuleKind::Lag, "old=? billing=9000 ?"),
        ] {
            let gaps = vec![ReadingGap { part, ..Default::default() }];
            assert_eq!(
                read(&ClusterSnapshot { gaps, nodes: NodeStates::default(), ..troubled() }, kind, "*"),
                expected,
                "{part:?} {kind:?}"
            );
        }
        for (part, kind, expected) in
            [(ClusterPart::Metadata, RuleKind::Unreachable, "=2"), (ClusterPart::Quorum, RuleKind::Quorum, "?")]
        {
            let gaps = vec![ReadingGap { part, is_refusal: true, ..Default::default() }];
            assert_eq!(read(&ClusterSnapshot { gaps, ..troubled() }, kind, "*"), expected, "a refused login: {kind:?}");
        }
        assert_eq!(read(&ClusterSnapshot::default(), RuleKind::Unreachable, "*"), "?");
    }
}
