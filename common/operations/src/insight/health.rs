//! Assesses the health of a cluster: whether its data is safe, and which problems need an operator.
//!
//! `odradek status` and the console's pages, alarms and metrics all show this assessment.

use std::collections::BTreeSet;

use odradek_client::text::{bytes, counted, some_of};
use odradek_metadata::replication::DEFAULT_FACTOR_MAX;
use odradek_node::problems::ProblemKind;
use odradek_proto::admin::{BalanceFinding, LogDirIntegrity, Loss, OpenLosses};
use serde::Serialize;

use super::disks::{DirectoryFacts, DiskForecast};
use super::evidence::{BrokerState, HealthVerdict, NodeStates};
use super::group_findings::GroupTrouble;
use super::lag::{GroupLag, command};
use super::node_troubles::NodeTrouble;
use super::quorum::{QuorumHealth, RECOVER_COMMAND, add_command};
use super::{ReaderClock, group_findings, integrity, span};
use crate::cluster::balance;

/// The most rejected connections of each kind to show. One client with a wrong password is rejected by every broker.
const REFUSALS_SHOWN: usize = 3;

#[derive(Default)]
pub struct ClusterFacts {
    pub nodes: NodeStates,
    /// `None` if the topics could not be read.
    pub topics: Option<Vec<TopicFacts>>,
    pub directories: Vec<DirectoryFacts>,
    /// The lag of each group, worst first.
    pub groups: Vec<GroupLag>,
    pub node_troubles: Vec<NodeTrouble>,
    pub refused_peers: Vec<NodeTrouble>,
    pub open_losses: Option<OpenLosses>,
    /// Hanging transactions. They are searched for only after the transaction coordinators have lost records.
    pub hanging_transactions: Vec<HangingTransaction>,
    pub balance: Vec<BalanceFinding>,
    /// The errors of the health checks that could not be run.
    pub gaps: Vec<String>,
}

/// A transaction that is open in a partition and unknown to its coordinator.
pub struct HangingTransaction {
    pub topic: String,
    pub partition: i32,
    pub start_offset: i64,
}

/// The numbers of a topic's unhealthy partitions. Each partition is counted only in the first field that applies.
#[derive(Default)]
pub struct TopicFacts {
    pub name: String,
    pub is_internal: bool,
    pub offline: usize,
    pub below_min_isr: usize,
    pub under_replicated: usize,
    pub unconfirmed: usize,
    /// The brokers that offline partitions are waiting for, because they were the last leaders.
    pub awaited_leaders: BTreeSet<i32>,
    /// The number of partitions with one replica, whatever their state. Replicas that are being added do not count.
    pub single_copies: usize,
    pub factor_owner: FactorOwner,
}

/// Who chose a topic's replication factor, which decides whether a single replica is an alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FactorOwner {
    /// The user accepts the risk for this topic's records.
    #[default]
    User,
    /// The offsets, transactions or schemas of all applications depend on the topic.
    UserOfInternalTopic,
    /// The controller adds replicas.
    Nobody,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DataSafety {
    /// Every partition has a leader, all its replicas are in sync and responding, and the active controller confirms
    /// that.
    Safe,
    /// One disk holds the only copy of the quorum, of an internal topic or of a topic whose replication factor nobody
    /// chose, although other nodes could hold more.
    SingleCopy,
    AtRisk,
    Unavailable,
    /// Records have been or may have been lost, and the loss has not been acknowledged.
    Lost,
    #[default]
    Unknown,
}

impl DataSafety {
    pub fn verdict(self) -> HealthVerdict {
        match self {
            Self::Safe => HealthVerdict::Good,
            Self::SingleCopy | Self::AtRisk | Self::Unavailable | Self::Lost => HealthVerdict::Bad,
            Self::Unknown => HealthVerdict::Unknown,
        }
    }

    pub fn text(self) -> &'static str {
        match self {
            Self::Safe => "all data is safe",
            Self::SingleCopy => "some data has only one copy",
            Self::AtRisk => "some data is under-replicated",
            Self::Unavailable => "some data cannot be read",
            Self::Lost => "records are lost, or may be",
            Self::Unknown => "the state of the data is unknown",
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct HealthFinding {
    /// The category of the problem, such as `quorum`, `broker`, `offline`, `writes`, `copies`, `single`, `disk`,
    /// `corrupt`, `lost`, `late` or `unknown`. The others are `history`, `security`, `store`, `queue`, `mirror`, `registry`,
    /// `twin`, `config`, `stalled`, `balance` and `hanging`.
    pub kind: &'static str,
    /// Either `Bad` or `Unknown`, never `Good`.
    pub verdict: HealthVerdict,
    pub problem: String,
    pub next_command: String,
    /// Advice that does not fit into `next_command`, such as the remedy supplied by the node that reports the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    #[serde(skip)]
    pub subject: FindingSubject,
}

/// The structured data of a finding, so that a front end can translate it or link to its subject.
#[derive(Clone, Debug, PartialEq)]
pub enum FindingSubject {
    Quorum(QuorumHealth),
    /// A controller that does not vote, although the quorum needs it to tolerate a failure.
    MissingVoter(i32),
    /// The brokers whose metadata has diverged from the controllers' log.
    DivergedBrokers(Vec<i32>),
    NoBroker,
    /// The brokers that are fenced, or do not respond.
    AbsentBrokers(Vec<i32>),
    /// The brokers that are running, but have not learned that the controllers have fenced them.
    CutOffBrokers(Vec<i32>),
    /// Partitions with the problem that the finding's `kind` names. Internal topics are usually listed last.
    Partitions {
        count: usize,
        topics: Vec<String>,
    },
    Directory {
        broker: i32,
        path: String,
        trouble: DirectoryTrouble,
    },
    /// A log directory that has corrupt replicas, or keeps failing.
    Corruption {
        broker: i32,
        path: String,
        integrity: LogDirIntegrity,
    },
    Node(NodeTrouble),
    Balance(BalanceFinding),
    Loss(Box<Loss>),
    MoreLosses(usize),
    Group(String, GroupTrouble),
    MoreGroups(usize, GroupTrouble),
    /// A health check could not be run.
    Gap,
}

#[derive(Clone, Debug, PartialEq)]
pub enum DirectoryTrouble {
    Offline,
    NearlyFull { free_bytes: u64 },
    Filling(DiskForecast),
}

/// Information that may interest an operator, but requires no action.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct HealthNote {
    /// The category: `balance`, `missed`, `strays`, `repaired`, `scrub`, `refused`, `rack` or `quorum`.
    pub kind: &'static str,
    pub text: String,
    pub next_command: String,
}

impl HealthFinding {
    /// Returns the finding for a health check that could not be run.
    pub fn of_gap(error: &str) -> Self {
        finding("unknown", FindingSubject::Gap, error.to_owned(), "odradek broker list")
    }
}

fn finding(kind: &'static str, subject: FindingSubject, problem: String, next: impl Into<String>) -> HealthFinding {
    let verdict = if subject == FindingSubject::Gap { HealthVerdict::Unknown } else { HealthVerdict::Bad };
    HealthFinding { kind, verdict, problem, next_command: next.into(), remedy: None, subject }
}

fn of_refusal(refusal: &NodeTrouble) -> HealthNote {
    let NodeTrouble { node, kind, message, remedy, .. } = refusal;
    let text = format!("{} {}: {message}", node.kind, node.id);
    let text = if is_refused_request(*kind) { format!("{text}; {remedy}") } else { text };
    HealthNote { kind: "refused", text, next_command: "odradek doctor client".to_owned() }
}

fn is_refused_request(kind: Option<ProblemKind>) -> bool {
    matches!(kind, Some(ProblemKind::RequestVersionRefused | ProblemKind::ProduceTimestampRefused))
}

impl ClusterFacts {
    pub fn safety(&self) -> DataSafety {
        let has_loss = self.open_losses.is_some() || self.groups.iter().any(GroupLag::has_lost);
        let Some(topics) = &self.topics else { return if has_loss { DataSafety::Lost } else { DataSafety::Unknown } };
        let nodes = &self.nodes;
        let is_confirmed = nodes.quorum.is_some()
            && nodes.brokers.keys().any(|id| nodes.verdict_of_broker(*id) == HealthVerdict::Good)
            && topics.iter().all(|topic| topic.unconfirmed == 0);
        let has_corruption = self.directories.iter().flat_map(|one| &one.integrity).any(|one| one.marked_count > 0);
        let has_outsider = self.node_troubles.iter().any(|trouble| trouble.kind == Some(ProblemKind::QuorumNotJoined));
        let has_lone_voter = nodes.quorum.as_ref().is_some_and(|quorum| quorum.lacks_copies(has_outsider));

        if topics.iter().any(|topic| topic.offline > 0) {
            DataSafety::Unavailable
        } else if has_loss {
            DataSafety::Lost
        } else if topics.iter().any(|topic| topic.below_min_isr + topic.under_replicated > 0) || has_corruption {
            DataSafety::AtRisk
        } else if has_lone_voter || !self.of_single_copies().is_empty() {
            DataSafety::SingleCopy
        } else if is_confirmed && self.gaps.is_empty() {
            DataSafety::Safe
        } else {
            DataSafety::Unknown
        }
    }

    /// Returns the cluster's problems, which are none if it is healthy. A group counts as lagging once its oldest
    /// unread record is `late_ms` old.
    pub fn findings(&self, late_ms: i64, clock: ReaderClock) -> Vec<HealthFinding> {
        let mut findings = Vec::from_iter([self.of_history(), self.of_quorum()].into_iter().flatten());
        findings.extend(self.nodes.quorum.iter().flat_map(QuorumHealth::missing_voters).map(of_missing_voter));
        // Node problems come before broker findings, because a broker that rejects logins also appears unresponsive.
        findings.extend(self.node_troubles.iter().map(of_node));

        let of_brokers_and_topics = [
            self.of_cut_off_brokers(),
            self.of_absent_brokers(),
            self.of_unchecked_brokers(),
            self.of_offline_partitions(),
            self.of_refused_writes(),
            self.of_partitions("copies", "replicas are out of sync in", |topic| topic.under_replicated),
        ];
        findings.extend(of_brokers_and_topics.into_iter().flatten());
        findings.extend(self.of_single_copies());

        findings.extend(self.directories.iter().filter_map(|directory| integrity::finding(directory, clock)));
        findings.extend(self.directories.iter().filter_map(|directory| of_directory(directory, clock)));
        findings.extend(
            self.balance.iter().filter(|one| one.level == balance::PROBLEM).map(|one| {
                finding("balance", FindingSubject::Balance(one.clone()), one.text.clone(), &one.next_command)
            }),
        );

        findings.extend(self.open_losses.iter().flat_map(of_losses));
        findings.extend(self.of_hanging_transactions());
        findings.extend(group_findings::findings(&self.groups, late_ms, clock));
        findings.extend(self.gaps.iter().map(|gap| HealthFinding::of_gap(gap)));
        findings
    }

    pub fn notes(&self, clock: ReaderClock) -> Vec<HealthNote> {
        let of_balancer = self.balance.iter().filter(|one| one.level == balance::NOTE).map(|one| HealthNote {
            kind: "balance",
            text: balance::text_with_end(one, |time_ms| clock.at(time_ms)),
            next_command: one.next_command.clone(),
        });

        let stopped =
            self.groups.iter().filter(|group| group.loss.is_some() && group.members == 0 && !group.has_lost());
        let stopped: Vec<&String> = stopped.map(|group| &group.group).collect();
        let missed = stopped.first().map(|first| HealthNote {
            kind: "missed",
            text: format!("retention has passed {}: {}", counted(stopped.len(), "stopped group"), some_of(&stopped)),
            next_command: command("group why", first),
        });

        let strays: u64 = self.directories.iter().filter_map(|directory| directory.stray_bytes).sum();
        let strays = (strays > 0).then(|| HealthNote {
            kind: "strays",
            text: format!("stray logs use {}", bytes(strays)),
            next_command: "odradek broker strays".to_owned(),
        });

        // Limit each kind separately, so that failed logins do not crowd out clients whose requests are rejected.
        let (mut racks, others): (Vec<_>, Vec<_>) =
            self.refused_peers.iter().partition(|refusal| refusal.kind == Some(ProblemKind::RequestRackUnused));
        let (requests, logins): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|refusal| is_refused_request(refusal.kind));
        let refused =
            [requests, logins].into_iter().flat_map(|all| all.into_iter().take(REFUSALS_SHOWN)).map(of_refusal);

        // Each broker that such a consumer reads from reports the same cause.
        racks.sort_by_key(|trouble| &trouble.causes);
        racks.dedup_by_key(|trouble| &trouble.causes);
        let racks = racks.into_iter().map(|NodeTrouble { message, remedy, .. }| HealthNote {
            kind: "rack",
            text: format!("{message}; {remedy}"),
            next_command: "odradek broker list".to_owned(),
        });

        of_balancer
            .chain(missed)
            .chain(strays)
            .chain(integrity::notes(&self.directories, clock))
            .chain(refused)
            .chain(racks)
            .chain(self.nodes.quorum.iter().flat_map(of_spare_observers))
            .collect()
    }

    fn has_active_controller(&self) -> bool {
        self.nodes.quorum.as_ref().is_some_and(|quorum| quorum.active.is_some())
    }

    fn of_history(&self) -> Option<HealthFinding> {
        let quorum = self.nodes.quorum.as_ref()?;
        let subject = FindingSubject::DivergedBrokers(quorum.diverged.clone());
        Some(finding("history", subject, quorum.divergence()?, RECOVER_COMMAND))
    }

    fn of_quorum(&self) -> Option<HealthFinding> {
        let quorum = self.nodes.quorum.as_ref()?;
        let problem = quorum.outage().or_else(|| nodes("controller", &quorum.silent, "respond"))?;
        Some(finding("quorum", FindingSubject::Quorum(quorum.clone()), problem, "odradek quorum status"))
    }

    fn of_cut_off_brokers(&self) -> Option<HealthFinding> {
        let ids = self.nodes.brokers_in(BrokerState::CutOff);
        let brokers = nodes("broker", &ids, "reach the controllers")?;
        let problem = format!("{brokers}, which have fenced {}", if ids.len() == 1 { "it" } else { "them" });
        Some(finding("broker", FindingSubject::CutOffBrokers(ids), problem, "odradek report"))
    }

    fn of_absent_brokers(&self) -> Option<HealthFinding> {
        let [down, silent] = [BrokerState::Down, BrokerState::Silent].map(|state| self.nodes.brokers_in(state));
        if down.len() == self.nodes.brokers.len() && (self.topics.is_some() || self.has_active_controller()) {
            return Some(finding(
                "broker",
                FindingSubject::NoBroker,
                "no broker is serving".into(),
                "odradek broker list",
            ));
        }
        let problems = [nodes("broker", &down, "serve"), nodes("broker", &silent, "respond")];
        let problem = problems.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))?;
        // An unresponsive broker may also be a network problem between this client and the broker.
        let next = if silent.is_empty() { "odradek broker list" } else { "odradek doctor client" };
        let mut ids = [down, silent].concat();
        ids.sort_unstable();
        Some(finding("broker", FindingSubject::AbsentBrokers(ids), problem, next))
    }

    fn of_unchecked_brokers(&self) -> Option<HealthFinding> {
        let ids = self.nodes.brokers_in(BrokerState::Unchecked);
        let problem = format!("the state of {} is unknown", counted(ids.len(), "broker"));
        // If a check has failed, its own finding already names the cause.
        (!ids.is_empty() && self.gaps.is_empty()).then(|| HealthFinding::of_gap(&problem))
    }

    fn of_offline_partitions(&self) -> Option<HealthFinding> {
        let offline = self.of_partitions("offline", "no leader for", |topic| topic.offline)?;
        let waiting = Vec::from_iter(self.topics.iter().flatten().filter(|topic| !topic.awaited_leaders.is_empty()));
        let election = match waiting.as_slice() {
            [] => return Some(offline),
            [topic] => command("elect unclean", &topic.name),
            _ => "odradek elect unclean --all".to_owned(),
        };

        let ids = BTreeSet::from_iter(waiting.iter().flat_map(|topic| topic.awaited_leaders.iter().copied()));
        let brokers = format!("{} {}", if ids.len() == 1 { "broker" } else { "brokers" }, some_of(&ids));
        let problem = format!(
            "{}; partitions of {} wait for their last leader ({brokers}), which may have records that no other replica has",
            offline.problem,
            some_of(waiting.iter().map(|topic| &topic.name))
        );
        let remedy = format!("start {brokers}; if that is impossible, give up those records with `{election}`");
        Some(HealthFinding { problem, remedy: Some(remedy), ..offline })
    }

    fn of_refused_writes(&self) -> Option<HealthFinding> {
        let found = self.of_partitions("writes", "too few replicas for acks=all in", |topic| topic.below_min_isr)?;
        let remedy = (!self.nodes.brokers_in(BrokerState::Down).is_empty()).then(|| {
            "start or replace the brokers that are down; to do without them for good, run \
             `odradek broker decommission ID --no-wait` for each"
                .to_owned()
        });
        Some(HealthFinding { remedy, ..found })
    }

    fn of_hanging_transactions(&self) -> Option<HealthFinding> {
        let hanging = &self.hanging_transactions;
        let first = hanging.first()?;
        let places =
            hanging.iter().map(|one| format!("{}:{} at offset {}", one.topic, one.partition, one.start_offset));
        let problem = format!(
            "read_committed consumers wait for {} that the coordinator has lost: {}",
            counted(hanging.len(), "hanging transaction"),
            some_of(places)
        );
        let next =
            format!("odradek txn abort {} {} --start-offset {}", first.topic, first.partition, first.start_offset);
        let remedy = format!("abort each, as in `{next}`; `odradek txn find-hanging --longer-than 0s` lists all");

        let topics = BTreeSet::from_iter(hanging.iter().map(|one| one.topic.clone()));
        let subject = FindingSubject::Partitions { count: hanging.len(), topics: Vec::from_iter(topics) };
        Some(HealthFinding { remedy: Some(remedy), ..finding("hanging", subject, problem, next) })
    }

    /// Returns the number of topics that the user gave partitions with one replica. They are no alarm.
    pub fn unreplicated_topics(&self) -> usize {
        self.single_copies_of(FactorOwner::User).count()
    }

    fn single_copies_of(&self, owner: FactorOwner) -> impl Iterator<Item = &TopicFacts> {
        self.topics.iter().flatten().filter(move |topic| topic.single_copies > 0 && topic.factor_owner == owner)
    }

    /// Returns the findings about partitions with one replica that the cluster could, and should, give more.
    fn of_single_copies(&self) -> Vec<HealthFinding> {
        let brokers = self.nodes.brokers.len();
        if brokers < 2 {
            return Vec::new();
        }
        let of_topics = |topics: &[&TopicFacts], outlook: &str, next: &str| {
            let count = topics.iter().map(|topic| topic.single_copies).sum();
            let topics = Vec::from_iter(topics.iter().map(|topic| topic.name.clone()));
            let problem = format!("one replica holds {} of {}{outlook}", counted(count, "partition"), some_of(&topics));
            finding("single", FindingSubject::Partitions { count, topics }, problem, next)
        };

        let factor = brokers.min(DEFAULT_FACTOR_MAX);
        let mut findings = Vec::from_iter(self.single_copies_of(FactorOwner::UserOfInternalTopic).map(|topic| {
            of_topics(&[topic], "", &format!("odradek topic alter {} --replication-factor {factor}", topic.name))
        }));
        let growing = Vec::from_iter(self.single_copies_of(FactorOwner::Nobody));
        if !growing.is_empty() {
            let outlook = "; the controller adds more if a broker is open to them and has the space";
            findings.push(of_topics(&growing, outlook, "odradek reassign list"));
        }
        findings
    }

    fn of_partitions(&self, kind: &'static str, words: &str, count: fn(&TopicFacts) -> usize) -> Option<HealthFinding> {
        let mut topics: Vec<&TopicFacts> = self.topics.iter().flatten().filter(|topic| count(topic) > 0).collect();
        topics.sort_by_key(|topic| (topic.is_internal, &topic.name));
        let next = command("topic describe", &topics.first()?.name);
        let count = topics.iter().copied().map(count).sum();
        let topics: Vec<String> = topics.into_iter().map(|topic| topic.name.clone()).collect();
        let problem = format!("{words} {} of {}", counted(count, "partition"), some_of(&topics));
        Some(finding(kind, FindingSubject::Partitions { count, topics }, problem, next))
    }
}

/// Returns true if a group is lagging and not abandoned. Abandoned groups and topics would otherwise keep a cluster
/// unhealthy for days.
pub fn needs_person(group: &GroupLag, late_ms: i64, clock: ReaderClock) -> bool {
    group.is_meant_to_run(late_ms, clock.now_ms) && group.lateness(late_ms) == HealthVerdict::Bad
}

fn nodes(noun: &str, ids: &[i32], verb: &str) -> Option<String> {
    match ids {
        [] => None,
        [id] => Some(format!("{noun} {id} does not {verb}")),
        ids => Some(format!("{noun}s {} do not {verb}", some_of(ids))),
    }
}

fn of_missing_voter(id: i32) -> HealthFinding {
    let problem = format!("controller {id} does not vote, so the quorum tolerates no failure");
    finding("quorum", FindingSubject::MissingVoter(id), problem, add_command(id))
}

/// Returns a note for each controller that does not vote, and has no finding for that.
fn of_spare_observers(quorum: &QuorumHealth) -> Vec<HealthNote> {
    let missing = quorum.missing_voters();
    let spare = quorum.observers.iter().filter(|id| quorum.active.is_some() && !missing.contains(id));
    let notes = spare.map(|id| HealthNote {
        kind: "quorum",
        text: format!("controller {id} does not vote; stop it, or run `{}`", add_command(*id)),
        next_command: "odradek quorum status".to_owned(),
    });
    notes.collect()
}

fn of_node(trouble: &NodeTrouble) -> HealthFinding {
    let (owner, next) = match &trouble.mirror {
        Some(name) => (format!("mirror {name}"), command("mirror status", name)),
        None => (format!("{} {}", trouble.node.kind, trouble.node.id), "odradek report".to_owned()),
    };
    let problem = format!("{owner}: {}", trouble.text());
    let remedy = Some(trouble.remedy.clone()).filter(|remedy| !remedy.is_empty());
    let kind = trouble.area().name();
    HealthFinding { remedy, ..finding(kind, FindingSubject::Node(trouble.clone()), problem, next) }
}

fn of_losses(open: &OpenLosses) -> Vec<HealthFinding> {
    let named = open.newest.iter().map(|loss| {
        let subject = FindingSubject::Loss(Box::new(loss.clone()));
        finding("lost", subject, loss.summary.clone(), format!("odradek loss show {}", loss.id))
    });
    let more = usize::try_from(open.count).unwrap_or(0).saturating_sub(open.newest.len());
    let problem = format!("{more} more {}", if more == 1 { "loss" } else { "losses" });
    let more = (more > 0).then(|| finding("lost", FindingSubject::MoreLosses(more), problem, "odradek loss list"));
    named.chain(more).collect()
}

const DISK_REMEDY: &str = "shorten retention or enlarge the disk";

fn of_directory(directory: &DirectoryFacts, clock: ReaderClock) -> Option<HealthFinding> {
    let DirectoryFacts { broker, path, .. } = directory;
    let (trouble, problem, next) = if directory.is_offline {
        (
            DirectoryTrouble::Offline,
            format!("{path} of broker {broker} is offline"),
            format!("broker log-dirs {broker}"),
        )
    } else if directory.is_nearly_full() {
        let free_bytes = directory.free_bytes?;
        let problem = format!("broker {broker} has {} of disk space left in {path}", bytes(free_bytes));
        let trouble = DirectoryTrouble::NearlyFull { free_bytes };
        match directory.stray_bytes.filter(|strays| *strays > free_bytes) {
            Some(strays) => (trouble, format!("{problem}; stray logs take {}", bytes(strays)), "broker strays".into()),
            None => (trouble, format!("{problem}; {DISK_REMEDY}"), "topic list --sort size".into()),
        }
    } else {
        let forecast = directory.forecast()?;
        let topic = &forecast.topic;
        let problem = if forecast.is_imminent() {
            let growth = bytes(forecast.bytes_per_second());
            format!("broker {broker} will be full in {}: {topic} grows by {growth}/s", span(forecast.full_in_ms))
        } else {
            let time = clock.at(clock.now_ms + forecast.full_in_ms);
            format!("broker {broker} will be full by {time}: {topic} grows by {} a day", bytes(forecast.bytes_per_day))
        };
        (DirectoryTrouble::Filling(forecast), format!("{problem}; {DISK_REMEDY}"), "topic list --sort growth".into())
    };

    let subject = FindingSubject::Directory { broker: *broker, path: path.clone(), trouble };
    Some(finding("disk", subject, problem, format!("odradek {next}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::insight::CLOCK;
    use crate::insight::disks::ReplicaFacts;
    use crate::insight::evidence::MetadataDoubt;

    fn healthy() -> ClusterFacts {
        with_brokers([BrokerState::Responding; 3], None)
    }

    fn with_brokers(states: [BrokerState; 3], doubt: Option<MetadataDoubt>) -> ClusterFacts {
        let quorum = Some(QuorumHealth { voters: 3, active: Some(100), ..Default::default() });
        let nodes = NodeStates { brokers: (1..).zip(states).collect(), quorum, doubt };
        ClusterFacts { nodes, topics: Some(Vec::new()), ..Default::default() }
    }

    fn lines(facts: &ClusterFacts) -> Vec<String> {
        facts.findings(300_000, CLOCK).iter().map(|one| format!("{} | {}", one.problem, one.next_command)).collect()
    }

    #[test]
    fn causes_precede_their_effects() {
        assert_eq!((healthy().safety(), lines(&healthy())), (DataSafety::Safe, Vec::new()));
        let nodes = NodeStates { quorum: None, ..healthy().nodes };
        assert_eq!(ClusterFacts { nodes, ..healthy() }.safety(), DataSafety::Unknown);
        let orders = TopicFacts { name: "orders".into(), offline: 1, under_replicated: 2, ..Default::default() };
        let clicks = ReplicaFacts { topic: "clicks".into(), last_day_bytes: 41 << 30, ..Default::default() };
        let disk = |broker, free| DirectoryFacts {
            kept_bytes: None,
            stray_bytes: None,
            integrity: None,
            broker,
            path: "/d".into(),
            is_offline: false,
            free_bytes: Some(free),
            total_bytes: Some(1 << 40),
            replicas: vec![clicks.clone()],
        };
        let directories = vec![disk(1, 1 << 30), disk(2, 82 << 30), disk(4, 900 << 30)];
        let mut facts = ClusterFacts { topics: Some(vec![orders]), directories, ..healthy() };
        facts.nodes.brokers.insert(3, BrokerState::Down);
        assert_eq!(facts.safety(), DataSafety::Unavailable);
        assert_eq!(
            lines(&facts),
            [
                "broker 3 does not serve | odradek broker list",
                "no leader for 1 partition of orders | odradek topic describe orders",
                "replicas are out of sync in 2 partitions of orders | odradek topic describe orders",
                "broker 1 has 1.0 GiB of disk space left in /d; shorten retention or enlarge the disk | odradek topic list --sort size",
                "broker 2 will be full by +172800s: clicks grows by 41.0 GiB a day; shorten retention or enlarge the disk | odradek topic list --sort growth",
            ]
        );
    }

    #[test]
    fn data_is_not_safe_while_one_voter_has_observers() {
        let with_quorum = |voters, observers: &[i32]| {
            let mut facts = healthy();
            facts.nodes.quorum =
                Some(QuorumHealth { voters, observers: observers.to_vec(), active: Some(1), ..Default::default() });
            let notes: Vec<String> = facts.notes(CLOCK).into_iter().map(|note| note.text).collect();
            (facts.safety(), lines(&facts), notes)
        };
        let [second, third] = [2, 3].map(|id| {
            format!("controller {id} does not vote, so the quorum tolerates no failure | odradek quorum add {id}")
        });
        let spare = "controller 4 does not vote; stop it, or run `odradek quorum add 4`".to_owned();
        assert_eq!(with_quorum(1, &[]), (DataSafety::Safe, vec![], vec![]));
        assert_eq!(with_quorum(1, &[2, 3]), (DataSafety::SingleCopy, vec![second, third.clone()], vec![]));
        assert_eq!(with_quorum(2, &[3]), (DataSafety::Safe, vec![third], vec![]));
        assert_eq!(with_quorum(3, &[4]), (DataSafety::Safe, vec![], vec![spare]));

        let outsider = odradek_proto::admin::NodeCondition {
            node: "controller:2".into(),
            event: "quorum.not_joined".into(),
            ..Default::default()
        };
        let mut facts = ClusterFacts { node_troubles: NodeTrouble::all_of(&[outsider]), ..healthy() };
        facts.nodes.quorum = Some(QuorumHealth { voters: 1, active: Some(1), ..Default::default() });
        assert_eq!(facts.safety(), DataSafety::SingleCopy);
    }

    #[test]
    fn a_single_copy_is_an_alarm_unless_the_user_chose_it_for_their_own_topic() {
        let with_topic = |name: &str, factor_owner| {
            let topic = TopicFacts { name: name.to_owned(), single_copies: 2, factor_owner, ..Default::default() };
            ClusterFacts { topics: Some(vec![topic]), ..healthy() }
        };
        let own = with_topic("orders", FactorOwner::User);
        assert_eq!((own.safety(), lines(&own).len(), own.unreplicated_topics()), (DataSafety::Safe, 0, 1));

        for (name, owner, next) in [
            ("_schemas", FactorOwner::UserOfInternalTopic, "| odradek topic alter _schemas --replication-factor 3"),
            ("orders", FactorOwner::Nobody, "| odradek reassign list"),
        ] {
            let mut facts = with_topic(name, owner);
            assert_eq!((facts.safety(), facts.unreplicated_topics()), (DataSafety::SingleCopy, 0));
            assert!(matches!(lines(&facts).as_slice(), [line] if line.ends_with(next)), "{:?}", lines(&facts));
            // No other node could hold a copy.
            facts.nodes.brokers.retain(|id, _| *id == 1);
            assert_eq!((facts.safety(), lines(&facts).len()), (DataSafety::Safe, 0));
        }
    }

    #[test]
    fn data_is_not_safe_beside_a_loss_and_a_stopped_group_is_a_note() {
        let newest = vec![Loss { id: 7, summary: "orders:0 lost offsets 100 to 199".into(), ..Default::default() }];
        let facts = ClusterFacts { open_losses: Some(OpenLosses { count: 3, newest }), ..healthy() };
        assert_eq!(facts.safety(), DataSafety::Lost);
        assert_eq!(
            lines(&facts),
            ["orders:0 lost offsets 100 to 199 | odradek loss show 7", "2 more losses | odradek loss list"]
        );
        for (is_loss_open, expected) in [(true, (DataSafety::Lost, 1, 0)), (false, (DataSafety::Safe, 0, 1))] {
            let loss = Some(crate::insight::lag::RecordLoss { records: 5, topic: None });
            let facts =
                ClusterFacts { groups: vec![GroupLag { loss, is_loss_open, ..Default::default() }], ..healthy() };
            assert_eq!((facts.safety(), lines(&facts).len(), facts.notes(CLOCK).len()), expected);
        }
    }

    #[test]
    fn data_is_not_safe_without_a_confirmed_broker() {
        use BrokerState::*;
        for (states, doubt, expected) in [
            (
                [CutOff; 3],
                Some(MetadataDoubt::Outdated),
                "brokers 1, 2, 3 do not reach the controllers, which have fenced them | odradek report",
            ),
            ([Down; 3], None, "no broker is serving | odradek broker list"),
            (
                [Responding, Down, Silent],
                Some(MetadataDoubt::Frozen),
                "broker 2 does not serve; broker 3 does not respond | odradek doctor client",
            ),
            ([Unchecked; 3], None, "the state of 3 brokers is unknown | odradek broker list"),
        ] {
            let facts = with_brokers(states, doubt);
            assert_eq!((facts.safety(), lines(&facts)), (DataSafety::Unknown, vec![expected.to_owned()]));
        }
    }

    #[test]
    fn each_mirror_with_a_problem_is_named_once() {
        let conditions = [("controller:100", "a"), ("broker:1", "a"), ("controller:100", "b")];
        let conditions = conditions.map(|(node, name)| odradek_proto::admin::NodeCondition {
            node: node.into(),
            event: "mirror.stopped".into(),
            subject: name.into(),
            message: "it has stopped".into(),
            ..Default::default()
        });
        assert_eq!(
            lines(&ClusterFacts { node_troubles: NodeTrouble::all_of(&conditions), ..healthy() }),
            ["a", "b"].map(|name| format!("mirror {name}: it has stopped | odradek mirror status {name}"))
        );
    }

    #[test]
    fn only_a_problem_of_the_balancer_is_a_finding() {
        let one = |level: &str| BalanceFinding {
            level: level.into(),
            text: format!("a {level}"),
            next_command: "odradek balance".into(),
            until_timestamp_ms: Some(CLOCK.now_ms + 60_000),
            ..Default::default()
        };
        let facts =
            ClusterFacts { balance: [balance::PROBLEM, balance::NOTE, balance::DETAIL].map(one).into(), ..healthy() };
        assert_eq!(lines(&facts), ["a problem | odradek balance"]);
        assert_eq!(Vec::from_iter(facts.notes(CLOCK).into_iter().map(|note| note.text)), ["a note (until +60s)"]);
    }

    #[test]
    fn a_disk_that_fills_today_has_its_minutes() {
        let clicks = ReplicaFacts { topic: "clicks".into(), bytes_per_second: 10 << 20, ..Default::default() };
        let disk = DirectoryFacts { free_bytes: Some(3_600 << 20), replicas: vec![clicks], ..Default::default() };
        assert_eq!(
            lines(&ClusterFacts { directories: vec![disk], ..healthy() }),
            [
                "broker 0 will be full in 6 min: clicks grows by 10.0 MiB/s; shorten retention or enlarge the disk | odradek topic list --sort growth"
            ]
        );
    }

    #[test]
    fn data_is_not_safe_while_a_broker_has_another_history() {
        let mut facts = with_brokers([BrokerState::Responding; 3], Some(MetadataDoubt::OtherHistory));
        facts.nodes.quorum = facts.nodes.quorum.map(|quorum| QuorumHealth { diverged: vec![2], ..quorum });
        assert_eq!(facts.findings(0, CLOCK)[0].verdict, HealthVerdict::Bad);
        assert_eq!(facts.safety(), DataSafety::Unknown);
        assert_eq!(
            lines(&facts),
            [
                "broker 2 has metadata that the controllers lack; stop all controllers first | odradek quorum recover --config FILE"
            ]
        );
    }

    #[test]
    fn a_crashed_group_is_late_and_an_abandoned_one_is_not() {
        let group = |name: &str, since_ms| GroupLag {
            group: name.to_owned(),
            members: 0,
            lag: Some(5),
            lag_ms: Some(840_000),
            topic: Some("orders".to_owned()),
            reason: crate::insight::lag::LagReason::NoMembers { since_ms },
            idle_since_ms: since_ms,
            age: odradek_common::unread::UnreadAge::exactly(840_000),
            ..Default::default()
        };
        assert!(needs_person(&group("undated", None), 300_000, CLOCK));
        let groups = vec![group("old", Some(0)), group("-a b", Some(CLOCK.now_ms - 900_000))];
        assert_eq!(
            lines(&ClusterFacts { groups, ..healthy() }),
            ["-a b is 14 min behind on orders: no members since -900s | odradek group why -- '-a b'"]
        );
    }
}
