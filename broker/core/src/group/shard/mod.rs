//! The groups and offsets of one partition of `__consumer_offsets` (Kafka's `GroupCoordinatorShard`).
//!
//! [`GroupShard`] finds a request's group, calls the code for that group's protocol, and writes the resulting records.
//! `classic` serves the requests of the classic protocol and `consumer` those of the consumer protocol, and either may
//! encounter a group of the other type. `share` and `streams` serve those group types, and `offsets` and `admin` the
//! remaining requests. `refusal` has the checks that need no group, `mirrored` validates offsets copied by mirrors, and
//! `replay` applies records.

mod admin;
mod classic;
mod consumer;
mod mirrored;
mod offsets;
mod refusal;
mod replay;
mod share;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::config::BrokerConfig;
use odradek_common::time::Now;
use odradek_common::{ErrorCode, Offset, ProducerId};
use odradek_metadata::Image;
use odradek_wire::{ApiKey, EncodeError};

use self::offsets::RemovedTopics;
use super::classic::{ClassicGroup, ClassicState};
use super::commit_api::CommitApi;
use super::config::GroupConfig;
use super::consumer::{ConsumerContext, ConsumerGroup, ConsumerState, start_sessions};
use super::journal::{Cause, CauseKind, GroupStanding, Journals, RebalanceHistory, RebalanceOutcome};
use super::messages::{
    GroupKind, GroupQuery, GroupRefusal, GroupRequest, GroupResponse, ShareStateDue, TopicFilter, is_final,
};
use super::offsets::{OffsetView, Offsets};
use super::records::{self, CommittedOffset, GroupRecord, OffsetKey};
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use super::topics::GroupTopics;
use super::turn::{GroupPending, GroupTimer, GroupTurn};
use crate::coordinator::{
    AppendOutcome, EncodedRecord, InTransaction, Origin, RetryKey, RetryKind, Shard, SkipReason, Ticket, response_error,
};

/// The groups and offsets of one partition of `__consumer_offsets`.
///
/// **Invariant:** offsets change only when a record is replayed. A classic group changes in memory before its record is
/// written, so it is restored from that record only during the load. Other groups never run ahead of their records.
#[derive(Clone, Debug)]
pub struct GroupShard {
    config: Arc<GroupConfig>,
    groups: BTreeMap<Arc<str>, ClassicGroup>,
    /// The consumer groups. A group ID is in at most one of `groups`, `consumers`, `shares` and `streams`, except while
    /// a JoinGroup replaces an empty group whose tombstones have not been replayed yet.
    consumers: BTreeMap<Arc<str>, ConsumerGroup>,
    shares: BTreeMap<Arc<str>, ShareGroup>,
    streams: BTreeMap<Arc<str>, StreamsGroup>,
    /// The streams groups that are in their initial rebalance delay, waiting for more members. Not persisted.
    gathering: BTreeSet<Arc<str>>,
    effects: Vec<ShareStateDue>,
    /// The classic groups that a JoinGroup has created and whose first record is still being written. Not persisted.
    uncommitted: BTreeSet<Arc<str>>,
    /// The classic group that replaces a downgraded consumer group as soon as the pending records are replayed.
    downgraded: Option<ClassicGroup>,
    /// For each group with a pending regex resolution, the topics that the triggering client may describe. Not
    /// persisted.
    regex_filters: BTreeMap<Arc<str>, TopicFilter>,
    topics: GroupTopics,
    offsets: Offsets,
    /// The deleted topics that the last expiry run found to still have offsets. Not persisted.
    removed_topics: RemovedTopics,
    journals: Journals,
    /// True once the log has been loaded. From then on, replaying a record does not overwrite an existing classic
    /// group.
    is_loaded: bool,
    now_ms: i64,
    is_clock_doubted: bool,
    /// The current `offsets.retention.minutes`, which may be longer than that in `config`.
    retention_ms: i64,
}

/// Bundles the configs and topic metadata that decisions about consumer groups depend on.
fn context<'a>(config: &'a GroupConfig, topics: &'a GroupTopics) -> ConsumerContext<'a> {
    ConsumerContext { broker_id: config.broker_id, config: &config.consumer, limits: &config.limits, topics }
}

impl GroupShard {
    /// Creates an empty shard. `now_ms` is the wall-clock time of the load, which serves as the state timestamp of
    /// groups that have offsets but no group record.
    pub fn new(config: Arc<GroupConfig>, now_ms: i64, image: Arc<Image>) -> Self {
        Self {
            journals: Journals::new(
                config.journal_entries_max,
                config.journal_bytes_max,
                config.journal_shard_bytes_max,
            ),
            retention_ms: config.retention_ms,
            config,
            groups: BTreeMap::new(),
            consumers: BTreeMap::new(),
            shares: BTreeMap::new(),
            streams: BTreeMap::new(),
            gathering: BTreeSet::new(),
            effects: Vec::new(),
            uncommitted: BTreeSet::new(),
            downgraded: None,
            regex_filters: BTreeMap::new(),
            topics: GroupTopics::new(image),
            offsets: Offsets::default(),
            removed_topics: RemovedTopics { version: -1, ids: BTreeSet::new() },
            is_loaded: false,
            now_ms,
            is_clock_doubted: false,
        }
    }

    pub fn consumer_group(&self, id: &str) -> Option<&ConsumerGroup> {
        self.consumers.get(id)
    }

    pub fn share_groups(&self) -> &BTreeMap<Arc<str>, ShareGroup> {
        &self.shares
    }

    pub fn streams_groups(&self) -> &BTreeMap<Arc<str>, StreamsGroup> {
        &self.streams
    }

    pub fn group(&self, id: &str) -> Option<&ClassicGroup> {
        self.groups.get(id)
    }

    pub fn group_count(&self) -> usize {
        self.groups.len() + self.consumers.len() + self.shares.len() + self.streams.len()
    }

    pub fn classic_states(&self) -> impl Iterator<Item = ClassicState> {
        self.groups.values().map(ClassicGroup::state)
    }

    pub fn consumer_states(&self) -> impl Iterator<Item = ConsumerState> {
        self.consumers.values().map(ConsumerGroup::state)
    }

    pub fn offset_count(&self) -> usize {
        self.offsets.len()
    }

    pub fn committed_offset(&self, group: &str, topic: &str, partition: i32) -> Option<CommittedOffset> {
        let key = OffsetKey { group: group.into(), topic: topic.into(), partition };
        self.offsets.get(&key)
    }

    /// Returns the number of groups that have a rebalance history.
    pub fn journal_count(&self) -> usize {
        self.journals.len()
    }

    fn kind_of(&self, id: &str) -> Option<GroupKind> {
        (self.groups.get(id).map(|_| GroupKind::Classic))
            .or_else(|| self.consumers.get(id).map(|_| GroupKind::Consumer))
            .or_else(|| self.shares.get(id).map(|_| GroupKind::Share))
            .or_else(|| self.streams.get(id).map(|_| GroupKind::Streams))
    }

    /// Returns the GROUP_ID_NOT_FOUND error for a group that does not exist or is not of the `wanted` type.
    fn not_found(&self, id: &str, wanted: GroupKind) -> GroupRefusal {
        match self.kind_of(id) {
            Some(kind) if kind != wanted => wanted.mismatch(id),
            _ => GroupRefusal::new(ErrorCode::GroupIdNotFound, format!("Group {id} not found.")),
        }
    }

    /// Returns a classic group together with the config that its methods need.
    fn open(&mut self, id: &str) -> Option<(&mut ClassicGroup, &GroupConfig)> {
        Some((self.groups.get_mut(id)?, &self.config))
    }

    // ---- journal ----

    /// Updates the rebalance histories before the next request or timer is handled. The previous one's records have
    /// been replayed by now, so finished rebalances can be closed.
    fn begin(&mut self, now: Now) {
        for id in self.journals.take_touched() {
            let Some(standing) = self.standing(&id) else { continue };
            let holders = |topic, partition| {
                if let Some(group) = self.streams.get(&id) {
                    let tasks = group.tasks_reading(&self.topics.topic(topic)?.name)?;
                    return Some(group.members.holders(tasks, partition).cloned().collect());
                }
                let group = self.consumers.get(&id).or_else(|| Some(&self.shares.get(&id)?.members))?;
                Some(group.holders(topic, partition).cloned().collect())
            };
            self.journals.settle(&id, standing, holders, &self.topics);
        }

        let Self { journals, groups, consumers, streams, .. } = self;
        // Share groups are omitted, because they never replace a group of another type.
        journals.begin(now, |id| groups.contains_key(id) || consumers.contains_key(id) || streams.contains_key(id));
    }

    /// Returns a group's epoch and rebalance status, or `None` if the group does not exist.
    fn standing(&self, id: &str) -> Option<GroupStanding> {
        let Some(group) = self.groups.get(id) else {
            return (self.consumers.get(id).map(ConsumerGroup::standing))
                .or_else(|| self.shares.get(id).map(|group| group.standing(&self.topics)))
                .or_else(|| self.streams.get(id).map(StreamsGroup::standing));
        };
        let outcome = match group.state() {
            ClassicState::Stable => Some(RebalanceOutcome::Stable),
            ClassicState::Empty | ClassicState::Dead => Some(RebalanceOutcome::Empty),
            ClassicState::PreparingRebalance | ClassicState::CompletingRebalance => None,
        };
        Some(GroupStanding { epoch: group.generation, outcome })
    }

    /// Moves a classic group's new events to its rebalance history. `is_new` is true if the current request created the
    /// group.
    fn journal_events(&mut self, id: &str, is_new: bool) {
        if let Some(group) = self.groups.get_mut(id)
            && !group.events.is_empty()
        {
            let events = std::mem::take(&mut group.events);
            self.journals.on_events(&group.id, events, is_new);
        }
    }

    fn history(&self, id: &str) -> Option<Box<RebalanceHistory>> {
        let committed_ms = self.offsets.of_group(&id.into()).map(|(_, offset)| offset.commit_timestamp).max();
        let group = id.into();
        let first_due = self.offsets.of_group(&group).filter_map(|(key, offset)| {
            let first_due = offset.first_due?;
            let name = self.topics.image().topic(offset.topic_id).map_or(&key.topic, |topic| &topic.name);
            let of = key.under(name.clone());
            Some(records::FirstDue { of, topic_id: offset.topic_id, committed: offset.offset, first_due })
        });
        let first_due = first_due.collect();
        let standing = self.standing(id)?;
        let emptied_ms = if standing.outcome == Some(RebalanceOutcome::Empty) { self.changed_ms(id) } else { None };
        Some(Box::new(RebalanceHistory { committed_ms, emptied_ms, first_due, ..self.journals.history(id, standing) }))
    }

    /// Returns the stored time of the last change of a group's members, or `None` if it has never had any.
    fn changed_ms(&self, id: &str) -> Option<i64> {
        let classic = self.groups.get(id).filter(|group| group.protocol_type.is_some());
        let changed_ms = (classic.map(|group| group.state_timestamp))
            .or_else(|| Some(self.consumers.get(id)?.raised_ms))
            .or_else(|| Some(self.shares.get(id)?.members.raised_ms))
            .or_else(|| Some(self.streams.get(id)?.members.raised_ms));
        changed_ms.filter(|time| *time >= 0)
    }
}

impl Shard for GroupShard {
    type Record = GroupRecord;
    type Request = GroupRequest;
    type Query = GroupQuery;
    type Response = GroupResponse;
    type Timer = GroupTimer;
    type Pending = GroupPending;
    type Effect = ShareStateDue;

    fn encode(record: &GroupRecord) -> Result<EncodedRecord, EncodeError> {
        records::encode(record)
    }

    fn decode(key: Option<Bytes>, value: Option<Bytes>) -> Result<GroupRecord, SkipReason> {
        records::decode(key, value)
    }

    fn is_final(response: &Result<GroupResponse, ErrorCode>) -> bool {
        is_final(response)
    }

    fn append_error(response: &Result<GroupResponse, ErrorCode>, append: ErrorCode) -> ErrorCode {
        let is_too_large = matches!(append, ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge);
        if is_too_large && matches!(response, Ok(GroupResponse::Commit(_))) {
            ErrorCode::InvalidCommitOffsetSize
        } else {
            response_error(append)
        }
    }

    /// OffsetCommit has no key. A late one only makes records be read again, and some clients seek by committing a lower
    /// offset, so refusing one could skip records.
    fn retry_key(request: &GroupRequest) -> Option<RetryKey> {
        match request {
            GroupRequest::CommitInTransaction { transaction, request, .. } => {
                let InTransaction { producer, epoch, .. } = transaction;
                let fields = (ApiKey::TxnOffsetCommit, request.group_id.as_str(), producer, epoch);
                Some(RetryKey::new(RetryKind::WithinTransaction, fields))
            }
            _ => None,
        }
    }

    fn is_harmful_if_late(&self, request: &GroupRequest) -> bool {
        match request {
            GroupRequest::CommitInTransaction { transaction, api_version, .. } => {
                // With transaction protocol 2, the producer epoch fences requests of earlier transactions. A
                // verification guard means that the current transaction has no offsets in this log that could be
                // overwritten.
                *api_version < CommitApi::TXN_OFFSET_COMMIT_BUMPS_EPOCH || transaction.guard.is_none()
            }
            _ => false,
        }
    }

    /// Returns a tombstone for an offset of the empty topic name. No such topic exists, so it removes nothing.
    fn blank(&self) -> GroupRecord {
        GroupRecord::Offset(OffsetKey { group: "".into(), topic: "".into(), partition: -1 }, None)
    }

    fn handle(&mut self, ticket: Ticket, request: GroupRequest, turn: &mut GroupTurn<'_>) {
        self.begin(turn.now);
        if let Some(refusal) = request.refusal(&self.config) {
            return turn.reply_now(ticket, refusal);
        }

        match request {
            GroupRequest::Join(client, request) => self.join(ticket, &client, &request, turn),
            GroupRequest::Sync(request) => self.sync(ticket, &request, turn),
            GroupRequest::Heartbeat(request) => self.heartbeat(ticket, &request, turn),
            GroupRequest::Leave(request) => self.leave(ticket, &request, turn),
            GroupRequest::Commit(client, request) => self.commit(ticket, &client, &request, turn),
            GroupRequest::CommitMirrored(mirror, image, request) => {
                self.topics.see(image);
                self.commit_mirrored(ticket, mirror, &request, turn);
            }
            GroupRequest::CommitInTransaction { transaction, request, api_version } => {
                self.commit_in_transaction(ticket, transaction, &request, api_version, turn);
            }
            GroupRequest::FetchStable(request) => {
                let response = self.fetch_offsets(&request, OffsetView::Latest);
                turn.reply(ticket, GroupResponse::Fetch(response));
            }
            GroupRequest::DeleteOffsets(image, request) => self.delete_offsets(ticket, &image, &request, turn),
            GroupRequest::Delete(groups) => self.delete_groups(ticket, groups, turn),
            GroupRequest::TopicsDeleted(topics) => self.topics_deleted(ticket, &topics, turn),
            GroupRequest::TopicsKept(image) => {
                self.topics.see(image);
                self.hide_offsets_of_kept_topics(turn);
                turn.reply(ticket, GroupResponse::Done);
            }
            GroupRequest::ConsumerHeartbeat(client, image, request) => {
                self.topics.see(image);
                self.consumer_heartbeat(ticket, &client, &request, turn);
            }
            GroupRequest::ConsumerDescribe(groups) => {
                let described = groups.iter().map(|id| self.describe_consumer_group(id)).collect();
                turn.reply(ticket, GroupResponse::ConsumerDescribe(described));
            }
            GroupRequest::Share(id, image, request) => {
                self.topics.see(image);
                let response = self.share_request(&id, request, turn);
                turn.reply(ticket, response.unwrap_or_else(GroupResponse::Refused));
            }
            GroupRequest::Streams(id, image, request) => {
                self.topics.see(image);
                let response = self.streams_request(&id, request, turn);
                turn.reply(ticket, response.unwrap_or_else(GroupResponse::Refused));
            }
            GroupRequest::NoteFirstDue(due) => self.note_first_due(ticket, due, turn),
            GroupRequest::History(group) => {
                turn.reply_now(ticket, GroupResponse::History(self.history(&group)));
            }
            GroupRequest::TopicsChanged { image, names, has_new } => {
                self.topics.see(image);
                if has_new {
                    self.topics.on_created();
                }
                self.consumers.values_mut().for_each(|group| group.on_topics_changed(&names));
                turn.reply_now(ticket, GroupResponse::Done);
            }
        }
    }

    fn query(&self, query: GroupQuery, _: Now) -> GroupResponse {
        match query {
            GroupQuery::Committed { image, after } => {
                let is_standalone = |id: &str| self.groups.get(id).is_some_and(ClassicGroup::is_simple);
                GroupResponse::Committed(self.offsets.page(&image, after.as_ref(), is_standalone))
            }
            GroupQuery::CommittedTopics(image) => {
                GroupResponse::CommittedTopics(self.offsets.committed_topics(&image).map(|topic| topic.id).collect())
            }
            GroupQuery::Assigned => GroupResponse::Assigned(self.assigned()),
            GroupQuery::Fetch(request) => GroupResponse::Fetch(self.fetch_offsets(&request, OffsetView::Committed)),
            GroupQuery::List { states, types } => GroupResponse::List(self.list(&states, &types)),
            GroupQuery::Describe { groups, api_version } => {
                GroupResponse::Describe(groups.iter().map(|id| self.describe(id, api_version)).collect())
            }
        }
    }

    fn replay(&mut self, origin: Origin, record: GroupRecord) {
        match record {
            GroupRecord::Offset(key, value) => self.replay_offset(origin, key, value),
            GroupRecord::Group(id, metadata) => self.replay_classic(id, metadata),
            GroupRecord::Consumer(id, record) => self.replay_consumer(origin, id, record),
            GroupRecord::Share(id, record) => self.replay_share(origin, id, record),
            GroupRecord::Streams(id, record) => self.replay_streams(origin, id, record),
        }
    }

    fn replay_marker(&mut self, offset: Offset, producer: ProducerId, is_commit: bool) {
        self.offsets.end_transaction(offset, producer, is_commit);
    }

    fn on_loaded(&mut self, turn: &mut GroupTurn<'_>) {
        self.is_loaded = true;
        self.journals.on_loaded(turn.now);
        self.offsets.on_loaded();
        turn.schedule(GroupTimer::Expiry, self.config.retention_check_interval);

        for group in self.groups.values_mut() {
            group.start_sessions(turn);
            if group.owes_rebalance() {
                group.trace(Cause::of_group(CauseKind::ToClassic, ""));
                group.prepare_rebalance("it has changed its protocol", turn, &self.config);
            } else if group.member_count() > self.config.size_max {
                let reason = "it was loaded with more members than group.max.size";
                group.trace(Cause::of_group(CauseKind::TooLarge, reason));
                group.prepare_rebalance(reason, turn, &self.config);
            }
        }
        let with_events: Vec<Arc<str>> =
            self.groups.values().filter(|group| !group.events.is_empty()).map(|group| group.id.clone()).collect();
        with_events.iter().for_each(|id| self.journal_events(id, false));

        let context = context(&self.config, &self.topics);
        self.consumers
            .iter()
            .for_each(|(id, group)| start_sessions(group, context.settings(id).session_timeout_ms, turn));
        for (id, group) in &self.shares {
            start_sessions(&group.members, self.config.share(id, &self.topics).session_timeout_ms, turn);
            turn.schedule(GroupTimer::ShareState(id.clone()), Duration::ZERO);
        }
        for (id, group) in &mut self.streams {
            start_sessions(&group.members, self.config.streams(id, &self.topics).session_timeout_ms, turn);
            group.on_loaded(turn.rng);
        }
    }

    fn set_clock_doubted(&mut self, is_doubted: bool) {
        self.is_clock_doubted = is_doubted;
    }

    fn set_expiry(&mut self, config: &BrokerConfig) {
        self.retention_ms = i64::try_from(config.offsets.retention.as_millis()).unwrap_or(i64::MAX);
    }

    fn on_timer(&mut self, timer: GroupTimer, turn: &mut GroupTurn<'_>) {
        self.begin(turn.now);
        self.now_ms = turn.wall().0;
        match timer {
            GroupTimer::Expiry => {
                if !self.is_clock_doubted {
                    self.expire(turn);
                }
                turn.schedule(GroupTimer::Expiry, self.config.retention_check_interval);
            }
            GroupTimer::Session { group, member } => {
                self.on_consumer_session_timeout(&group, &member, turn);
                self.in_classic(&group, |group, config| group.on_session_timeout(&member, turn, config));
            }
            GroupTimer::Join(group) => self.in_classic(&group, |group, config| group.on_join_timeout(turn, config)),
            GroupTimer::Sync(group) => self.in_classic(&group, |group, config| group.on_sync_timeout(turn, config)),
            GroupTimer::Revocation { group, member } => self.on_revocation_timeout(&group, &member, turn),
            GroupTimer::MemberJoin { group, member } => {
                self.on_classic_member_timeout(&group, &member, "did not join again in time", turn);
            }
            GroupTimer::MemberSync { group, member } => {
                self.on_classic_member_timeout(&group, &member, "did not ask for its assignment in time", turn);
            }
            GroupTimer::Regexes(group) => self.resolve_regexes(&group, turn),
            GroupTimer::ShareState(group) => self.on_share_state_due(group, turn),
            GroupTimer::FirstAssignment(group) => self.on_first_assignment_due(&group, turn),
        }
    }

    fn on_appended(&mut self, pending: GroupPending, outcome: AppendOutcome, turn: &mut GroupTurn<'_>) {
        self.begin(turn.now);
        let result = outcome.result();
        match pending {
            GroupPending::Created { group, join } => self.on_created(&group, join, outcome, turn),
            GroupPending::Assigned { group, generation, assignment } => {
                let on_stored = |group: &mut ClassicGroup, config: &GroupConfig| {
                    group.on_assignment_stored(generation, assignment, result, turn, config);
                };
                self.in_classic(&group, on_stored);
            }
            // If the upgrade could not be appended, the group is still classic. Its waiting members were instructed to
            // rejoin, so give them time to do so.
            GroupPending::Upgraded(group) => self.in_classic(&group, |group, config| {
                if result.is_err() {
                    group.resume_rebalance(turn, config);
                }
            }),
            // If the downgrade reached the log, committed or not, the group is now classic and must rebalance.
            GroupPending::Downgraded(group) => self.in_classic(&group, |group, config| {
                if group.owes_rebalance() {
                    group.trace(Cause::of_group(CauseKind::ToClassic, ""));
                    group.prepare_rebalance("it has changed its protocol", turn, config);
                }
            }),
            GroupPending::Replaced(replacement) => {
                let id = replacement.group.clone();
                self.in_classic(&id, |group, _| group.on_replacement_stored(*replacement, outcome, turn));
            }
        }
    }

    fn on_committed(&mut self, offset: Offset) {
        self.offsets.on_committed(offset);
    }

    fn take_effects(&mut self) -> Vec<ShareStateDue> {
        std::mem::take(&mut self.effects)
    }
}
