//! One rebalance in the journal: its causes, its duration and outcome, and the partitions that moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_wire::leave_group_request::MemberIdentity;
use odradek_wire::{RawTaggedField, own};

use super::{MOVES_MAX, OVERHEAD_BYTES, PARTITIONS_MAX, TEXT_MAX};

/// The kind of event that makes a group rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CauseKind {
    Joined,
    Left,
    /// An operator removed the member.
    Removed,
    /// A static member has left temporarily, and keeps its partitions until its session expires.
    Away,
    SessionTimeout,
    /// The member did not rejoin, send its SyncGroup, or revoke its partitions in time.
    RebalanceTimeout,
    /// The member changed its subscription, its supported protocols or its requested assignor.
    Subscription,
    /// The metadata of a member of a streams group has changed, such as its process ID, rack or client tags.
    MemberChanged,
    /// The configs that the assignment of a streams group depends on have changed.
    Settings,
    /// The leader of a classic group rejoined in order to compute a new assignment.
    LeaderRejoined,
    /// Subscribed topics were created, changed or deleted, were matched by a regex, or became ready to be assigned.
    Topics,
    /// A static member has rejoined, usually under a new member ID.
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
    /// Tells a member that leaves from one that an operator removes, by the tagged `fields` of the request.
    pub fn of_departure(fields: &[RawTaggedField]) -> Self {
        if own::field(fields, own::MEMBER_REMOVAL).is_some() { Self::Removed } else { Self::Left }
    }

    /// Like [`Self::of_departure`], but also recognises Kafka's admin client, which omits the member ID or gives its
    /// default reason.
    pub fn of_leave(member: &MemberIdentity) -> Self {
        let is_admin =
            member.member_id.is_empty() || member.reason.as_deref() == Some("member was removed by an admin");
        if is_admin { Self::Removed } else { Self::of_departure(&member.unknown_tagged_fields) }
    }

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
    /// The member that caused the rebalance, or `None` if the cause concerns the whole group.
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
    /// The previous owner, or `None` if the partitions were unassigned.
    pub from: Option<Arc<str>>,
    /// The new owner, or `None` if the partitions are now unassigned.
    pub to: Option<Arc<str>>,
    pub partitions: Vec<i32>,
}

/// How a rebalance ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalanceOutcome {
    /// The rebalance is still running.
    Open,
    Stable,
    /// The group has no members left.
    Empty,
    /// The group did not stabilise within the time limit of one entry, and the next entry continues the rebalance.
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

/// One rebalance in a group's history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RebalanceEntry {
    /// The time of the first cause, milliseconds since 1970 UTC.
    pub at_ms: i64,
    /// The generation (of a classic group) or the group epoch at the start of the rebalance. `to_epoch` is that at its
    /// end.
    pub from_epoch: i32,
    pub to_epoch: i32,
    pub outcome: RebalanceOutcome,
    /// How long the rebalance took, or has taken so far if it is still running.
    pub took_ms: i64,
    pub causes: Vec<Cause>,
    /// The number of further causes that did not fit into `causes`.
    pub causes_left_out: usize,
    pub moves: Vec<PartitionMove>,
    /// The total number of partitions that moved, including those that did not fit into `moves`.
    pub moved: usize,
}

/// `(topic, previous owner, new owner)`, by which moved partitions are grouped.
type Route = (Arc<str>, Option<Arc<str>>, Option<Arc<str>>);

/// `((topic, partition), previous owner, new owner)`.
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

    /// Estimates the entry's memory use.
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
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RebalanceHistory {
    /// The start of the history, in milliseconds since 1970 UTC. Unless the journal is disabled, every rebalance since
    /// then is in `entries` or counted in `dropped`.
    pub since_ms: i64,
    /// The number of older entries that were evicted by the size limits.
    pub dropped: u64,
    /// The rebalances, oldest first.
    pub entries: Vec<RebalanceEntry>,
    /// The latest commit time among the group's stored offsets.
    pub committed_ms: Option<i64>,
    /// When the last member went, if the group has had members and has none now.
    pub emptied_ms: Option<i64>,
    pub first_due: Vec<crate::group::records::FirstDue>,
}

/// Truncates `text` to [`TEXT_MAX`] characters.
fn short(text: &str) -> Arc<str> {
    match text.char_indices().nth(TEXT_MAX) {
        None => text.into(),
        Some((end, _)) => text.get(..end).unwrap_or_default().into(),
    }
}

fn short_of(text: &Arc<str>) -> Arc<str> {
    if text.len() <= TEXT_MAX { text.clone() } else { short(text) }
}
