//! One rebalance in the journal: its causes, its duration and outcome, and the partitions that moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{MOVES_MAX, OVERHEAD_BYTES, PARTITIONS_MAX, TEXT_MAX};

/// The kind of event that makes a group rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CauseKind {
    Joined,
    /// The member left by its own request.
    Left,
    /// An operator removed a static member by its instance id.
    Removed,
    /// A static member has left and is expected back.
    Away,
    SessionTimeout,
    /// The member did not join, ask for its assignment, or give up its partitions in time.
    RebalanceTimeout,
    /// The member reads other topics, offers other protocols, or asks for another assignor.
    Subscription,
    /// A member of a streams group reports another process, rack, endpoint or other tags.
    MemberChanged,
    /// The configs that the assignment of a streams group depends on have changed.
    Settings,
    /// The classic leader requested a new assignment.
    LeaderRejoined,
    /// Topics that the group reads were created, changed or deleted.
    Topics,
    /// A static member has come back under a new id.
    Replaced,
    /// The group has more members than allowed.
    TooLarge,
    /// An assignment or a change of protocol could not be written.
    NotStored,
    ToConsumer,
    ToClassic,
    ToStreams,
    /// A new coordinator has loaded the group from the log.
    Loaded,
}

impl CauseKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Joined => "join",
            Self::Left => "leave",
            Self::Removed => "removal",
            Self::Away => "away",
            Self::SessionTimeout => "session-timeout",
            Self::RebalanceTimeout => "rebalance-timeout",
            Self::Subscription => "subscription",
            Self::MemberChanged => "member-change",
            Self::Settings => "settings",
            Self::LeaderRejoined => "leader-rejoin",
            Self::Topics => "topics",
            Self::Replaced => "static-replacement",
            Self::TooLarge => "group-max-size",
            Self::NotStored => "not-stored",
            Self::ToConsumer => "to-consumer-protocol",
            Self::ToClassic => "to-classic-protocol",
            Self::ToStreams => "to-streams-protocol",
            Self::Loaded => "coordinator-load",
        }
    }
}

/// One cause of a rebalance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cause {
    pub kind: CauseKind,
    /// Absent: the cause concerns the whole group.
    pub member: Option<Arc<str>>,
    pub instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    /// Additional text from the client or the coordinator; may be empty.
    pub detail: Arc<str>,
}

impl Cause {
    pub fn of_group(kind: CauseKind, detail: &str) -> Self {
        Self { kind, member: None, instance_id: None, client_id: "".into(), detail: short(detail) }
    }

    pub fn of_member(kind: CauseKind, member: &Arc<str>, detail: &str) -> Self {
        Self { member: Some(short_of(member)), ..Self::of_group(kind, detail) }
    }

    pub fn with(self, instance_id: Option<&Arc<str>>, client_id: &str) -> Self {
        Self { instance_id: instance_id.map(short_of), client_id: short(client_id), ..self }
    }
}

/// Partitions of one topic that moved from one member to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionMove {
    pub topic: Arc<str>,
    /// Absent: no member gave them up.
    pub from: Option<Arc<str>>,
    /// Absent: no member received them.
    pub to: Option<Arc<str>>,
    pub partitions: Vec<i32>,
}

/// The end of a rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalanceOutcome {
    /// The rebalance is still running.
    Open,
    Stable,
    /// The group has no members left.
    Empty,
    /// The next rebalance began before this one ended.
    Overtaken,
    /// Not a rebalance: a coordinator has loaded the group.
    Loaded,
}

impl RebalanceOutcome {
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Stable => "stable",
            Self::Empty => "empty",
            Self::Overtaken => "overtaken",
            Self::Loaded => "loaded",
        }
    }
}

/// One rebalance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RebalanceEntry {
    /// The time of the first cause, milliseconds since 1970 UTC.
    pub at_ms: i64,
    /// Generations of a classic group, epochs of a consumer group.
    pub from_epoch: i32,
    pub to_epoch: i32,
    pub outcome: RebalanceOutcome,
    /// The duration until the outcome, or until now.
    pub took_ms: i64,
    pub causes: Vec<Cause>,
    /// The number of causes beyond those listed.
    pub causes_left_out: usize,
    pub moves: Vec<PartitionMove>,
    /// The number of all partitions that moved, unlisted moves included.
    pub moved: usize,
}

/// A topic with the former and the present owner of some of its partitions.
type Route = (Arc<str>, Option<Arc<str>>, Option<Arc<str>>);

/// A partition with its former and its present owner.
pub(super) type MovedPartition = ((Arc<str>, i32), Option<Arc<str>>, Option<Arc<str>>);

impl RebalanceEntry {
    pub(super) fn new(at_ms: i64, epoch: i32) -> Self {
        Self {
            at_ms,
            from_epoch: epoch,
            to_epoch: epoch,
            outcome: RebalanceOutcome::Open,
            took_ms: 0,
            causes: Vec::new(),
            causes_left_out: 0,
            moves: Vec::new(),
            moved: 0,
        }
    }

    pub(super) fn set_moves(&mut self, moved: Vec<MovedPartition>) {
        self.moved = moved.len();
        let mut by_route: BTreeMap<Route, Vec<i32>> = BTreeMap::new();
        for ((topic, partition), from, to) in moved {
            by_route.entry((topic, from, to)).or_default().push(partition);
        }
        let mut left = PARTITIONS_MAX;
        for ((topic, from, to), mut partitions) in by_route.into_iter().take(MOVES_MAX) {
            partitions.truncate(left);
            left -= partitions.len();
            if !partitions.is_empty() {
                let from = from.as_ref().map(short_of);
                let to = to.as_ref().map(short_of);
                self.moves.push(PartitionMove { topic, from, to, partitions });
            }
        }
    }

    /// The memory that the entry takes.
    pub(super) fn bytes(&self) -> usize {
        let text = |text: &Option<Arc<str>>| text.as_ref().map_or(0, |text| text.len());
        let causes = self.causes.iter().map(|cause| {
            let texts = text(&cause.member) + text(&cause.instance_id);
            OVERHEAD_BYTES + texts + cause.client_id.len() + cause.detail.len()
        });
        let moves = self
            .moves
            .iter()
            .map(|one| OVERHEAD_BYTES + one.topic.len() + text(&one.from) + text(&one.to) + 4 * one.partitions.len());
        OVERHEAD_BYTES + causes.sum::<usize>() + moves.sum::<usize>()
    }
}

/// The known rebalances of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RebalanceHistory {
    /// Every rebalance since then is in `entries` or counted in `dropped`; milliseconds since 1970 UTC.
    pub since_ms: i64,
    /// The number of older entries that were removed for lack of room.
    pub dropped: u64,
    /// The oldest first.
    pub entries: Vec<RebalanceEntry>,
    /// The time of the group's last commit.
    pub committed_ms: Option<i64>,
    pub first_due: Vec<crate::group::records::FirstDue>,
}

/// The text, cut to the length that the journal keeps.
fn short(text: &str) -> Arc<str> {
    match text.char_indices().nth(TEXT_MAX) {
        None => text.into(),
        Some((end, _)) => text.get(..end).unwrap_or_default().into(),
    }
}

fn short_of(text: &Arc<str>) -> Arc<str> {
    if text.len() <= TEXT_MAX { text.clone() } else { short(text) }
}
