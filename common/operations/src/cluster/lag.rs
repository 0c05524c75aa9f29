//! Collects the facts from which `insight::lag` explains consumer lag.
//!
//! Groups are described in batches, per coordinator. Getting the timestamp of an unread record costs a log read, so a
//! survey reuses the timestamps of the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::Isolation;
use odradek_client::kafka::relaying::refusal;
use odradek_client::relay::groups::survey::LogStart;
use odradek_client::relay::groups::{self, CONSUMERS, SHARE, STREAMS, survey};
use odradek_client::relay::{Relay, transactions};
use odradek_common::time::Instant;
use odradek_common::unread::ReadPosition;
use odradek_common::{ErrorCode, TopicId, TopicPartition};
use odradek_metadata::Image;
use odradek_proto::admin::{self as proto, DescribeGroupResponse, GroupListing, GroupOffset};
use odradek_wire::own;

use super::BrokerClient;
use crate::insight::group_watch::{GroupWatch, LogFacts};
use crate::insight::lag::{GroupFacts, GroupLag, OpenTransaction, OpenTransactions, earliest_position};

const FETCHES_AT_ONCE: usize = 4;
/// A cached record timestamp is read again after this time, because compaction may remove the record without moving the
/// log start offset.
const TIMESTAMP_AGE_MAX: Duration = Duration::from_secs(600);
/// The cost to the brokers of looking up one record's timestamp, in units of [`LagSurvey::effort`]. `FETCH_EFFORT`
/// applies if the leader does not report it, as on Apache Kafka, so that a whole batch must be fetched.
const LOOKUP_EFFORT: usize = 5;
const FETCH_EFFORT: usize = 30;

/// Identifies a record by topic ID, partition index and offset.
type RecordPosition = (TopicId, i32, i64);

#[derive(Default)]
pub struct LagSurvey {
    /// The lag of each group, worst first.
    pub groups: Vec<GroupLag>,
    /// All groups of any protocol, sorted by name. Empty if the survey was limited to named groups.
    pub listed: Vec<GroupListing>,
    /// True if a broker has not listed its groups, so that one which is missing from `listed` may still exist.
    pub is_list_partial: bool,
    /// The listed groups that the caller's filter excluded from this survey.
    pub skipped: BTreeSet<String>,
    /// The errors that left groups out of this survey.
    pub gaps: Vec<ClientError>,
    /// An estimate of the brokers' work for this survey. Each group and each of its offsets counts as 1.
    pub effort: usize,
    /// Each group's progress tracker, by group name. The next survey continues from these.
    pub watches: BTreeMap<String, Arc<GroupWatch>>,
    described: BTreeMap<String, DescribeGroupResponse>,
    described_at: Instant,
    /// The timestamps of the oldest unread records, with the time at which each was read.
    timestamps: BTreeMap<RecordPosition, (i64, Instant)>,
}

impl LagSurvey {
    /// Creates a stand-in for an earlier survey that holds only one group's progress tracker.
    pub fn of_watch(group: &str, watch: Arc<GroupWatch>) -> Self {
        Self { watches: [(group.to_owned(), watch)].into(), ..Self::default() }
    }

    /// Surveys the `named` groups, or all consuming groups if it is empty. With an `earlier` survey, the result also
    /// has rates and how long records have been waiting.
    pub async fn read(
        brokers: &mut BrokerClient,
        named: &[String],
        earlier: Option<&Self>,
    ) -> Result<Self, ClientError> {
        Self::read_chosen(brokers, named, earlier, &mut |_| true).await
    }

    /// Like [`Self::read`], but surveys only the listed groups that `is_chosen` accepts. It is called in the order of
    /// the group names.
    pub async fn read_chosen(
        brokers: &mut BrokerClient,
        named: &[String],
        earlier: Option<&Self>,
        is_chosen: &mut (dyn FnMut(&GroupListing) -> bool + Send),
    ) -> Result<Self, ClientError> {
        let mut survey = Self::default();
        let world = brokers.world.clone();
        let mut observed_ms = 0;

        let collect = async |relay: &Relay| {
            survey.describe(relay, named, is_chosen).await?;
            survey.described_at = world.instant();
            let mut dated = Vec::from_iter(survey.described.values_mut());
            dated.retain(|group| !named.is_empty() || group.offsets.iter().any(is_unread));
            survey::add_histories(relay, dated).await;
            observed_ms = survey.add_ages(relay, earlier).await;
            Ok::<_, ClientError>(open_transactions(relay, &survey.described).await)
        };
        let transactions = &brokers.relayed(collect).await??;

        for (name, group) in &survey.described {
            let earlier = earlier.and_then(|earlier| {
                let elapsed = survey.described_at.saturating_since(earlier.described_at);
                Some((earlier.described.get(name)?, elapsed.as_millis() as i64))
            });
            let watch = &survey.watches[name];
            survey.groups.push(GroupFacts { group, earlier, transactions, watch }.explain_at(observed_ms));
        }
        GroupLag::sort(&mut survey.groups);
        Ok(survey)
    }

    /// Returns a group's description. It includes the rebalance history only if the group was named or has unread
    /// records.
    pub fn description(&self, group: &str) -> Option<&DescribeGroupResponse> {
        self.described.get(group)
    }

    /// Returns true if an offset is unknown because a leader has changed or a topic was created since the client read
    /// the metadata.
    pub fn needs_newer_metadata(&self) -> bool {
        let errors = [ErrorCode::NotLeaderOrFollower, ErrorCode::UnknownTopicOrPartition].map(|code| code.name());
        self.described.values().flat_map(|group| &group.offsets).any(|offset| errors.contains(&offset.error.as_str()))
    }

    async fn describe(
        &mut self,
        relay: &Relay,
        named: &[String],
        is_chosen: &mut (dyn FnMut(&GroupListing) -> bool + Send),
    ) -> Result<(), ClientError> {
        let mut wanted: Vec<GroupListing> = BTreeSet::from_iter(named).into_iter().map(|it| unlisted(it)).collect();
        if named.is_empty() {
            let listed =
                groups::list_groups(relay, Default::default()).await.map_err(|error| refusal("groups", &error))?;
            self.is_list_partial = !listed.failures.is_empty();
            self.gaps.extend(listed.failures.into_iter().map(|failure| ClientError::failed(failure.message)));
            self.listed = listed.groups;
            self.listed.sort_by(|one, other| one.group.cmp(&other.group));
            // Groups of other protocols, such as Kafka Connect's, commit no offsets.
            let readers = ["", CONSUMERS, SHARE, STREAMS];
            for group in self.listed.iter().filter(|group| readers.contains(&group.protocol_type.as_str())) {
                if is_chosen(group) {
                    wanted.push(group.clone());
                } else {
                    self.skipped.insert(group.group.clone());
                }
            }
        }

        for (name, result) in survey::describe_all(relay, wanted).await {
            match result.map_err(|error| refusal("group", &error)) {
                Ok(group) => {
                    self.effort += 1 + group.offsets.len();
                    self.described.insert(name, group);
                }
                // The group was deleted since it was listed.
                Err(error) if error.kind == ErrorKind::NotFound && named.is_empty() => {}
                Err(error) => self.gaps.push(error.about_group(&name)),
            }
        }
        Ok(())
    }

    /// Reads the timestamps of the oldest unread records, and updates each group's progress tracker with them. Returns
    /// the time of that observation, in milliseconds.
    async fn add_ages(&mut self, relay: &Relay, earlier: Option<&Self>) -> i64 {
        let starts = survey::log_starts(relay, self.open_offsets().map(partition).collect()).await;
        self.confirm_losses(relay, &starts, earlier).await;

        // Reuse the earlier survey's timestamps while they are fresh, and read the others.
        let image = relay.image();
        let mut missing = BTreeMap::new();
        let mut timestamps = BTreeMap::new();
        for one in self.open_offsets().filter(|one| one.delayed.is_none()) {
            let Some(position) = first_unread(one, &starts, &image) else { continue };
            let known = earlier.and_then(|earlier| earlier.timestamps.get(&position));
            match known.filter(|(_, read_at)| self.described_at < *read_at + TIMESTAMP_AGE_MAX) {
                Some(known) => drop(timestamps.insert(position, *known)),
                None => drop(missing.insert(position, GroupOffset { committed: Some(position.2), ..one.clone() })),
            }
        }
        self.timestamps = timestamps;
        self.read_timestamps(relay, missing).await;

        let now_ms = relay.now_ms();
        let facts = |one: &GroupOffset| {
            let timestamp = first_unread(one, &starts, &image).and_then(|at| self.timestamps.get(&at));
            // A share group's lag was read before the log end offset, which may have advanced since. Trust a lag of 0.
            let absent = if one.lag == Some(0) { own::ALL_READ } else { own::NOT_KNOWN };
            let start = if is_open(one) { *starts.get(&partition(one))? } else { LogStart::default() };
            Some(LogFacts {
                topic_id: image.topic_id(&one.topic)?,
                log_start: start.offset,
                harmless: start.harmless,
                timestamp: timestamp.map_or(absent, |(timestamp, _)| *timestamp),
            })
        };

        // If any group could not be read, keep all trackers, because a missing group's coordinator may only be
        // unresponsive.
        self.watches = earlier.map(|earlier| earlier.watches.clone()).unwrap_or_default();
        self.watches.retain(|name, _| {
            !self.gaps.is_empty() || self.described.contains_key(name) || self.skipped.contains(name)
        });
        for (name, group) in &mut self.described {
            Arc::make_mut(self.watches.entry(name.clone()).or_default()).observe(group, facts, now_ms);
        }

        // Do not cache `ALL_READ`, because a record may still arrive at that offset.
        self.timestamps.retain(|_, (timestamp, _)| *timestamp != own::ALL_READ);
        now_ms
    }

    fn open_offsets(&self) -> impl Iterator<Item = &GroupOffset> {
        self.described.values().flat_map(|group| &group.offsets).filter(|one| is_open(one))
    }

    /// Reads again the committed offsets that have newly fallen below their log start offset, to avoid reporting a
    /// false loss. They were read before the log start offsets, and Kafka Streams deletes records as soon as it has
    /// committed them.
    async fn confirm_losses(
        &mut self,
        relay: &Relay,
        starts: &BTreeMap<TopicPartition, LogStart>,
        earlier: Option<&Self>,
    ) {
        let is_behind = |one: &GroupOffset| {
            is_unread(one) && starts.get(&partition(one)).is_some_and(|start| one.committed < Some(start.offset))
        };
        let is_new = |name: &str, one: &GroupOffset| {
            earlier.and_then(|earlier| earlier.watches.get(name)).is_none_or(|watch| !watch.was_passed(one))
        };
        let suspects = self.described.values();
        let suspects = suspects.filter(|it| it.offsets.iter().any(|one| is_behind(one) && is_new(&it.group, one)));
        let suspects: Vec<_> = suspects.map(|group| unlisted(&group.group)).collect();
        if suspects.is_empty() {
            return;
        }

        for (name, again) in survey::describe_all(relay, suspects).await {
            let (Some(group), Ok(again)) = (self.described.get_mut(&name), again) else { continue };
            self.effort += 1 + again.offsets.len();
            let mut again: BTreeMap<_, _> = again.offsets.into_iter().map(|one| (partition(&one), one)).collect();
            for one in group.offsets.iter_mut().filter(|one| is_behind(one)) {
                if let Some(newer) = again.remove(&partition(one)).filter(|newer| newer.lag.is_some()) {
                    *one = newer;
                }
            }
        }
    }

    async fn read_timestamps(&mut self, relay: &Relay, missing: BTreeMap<RecordPosition, GroupOffset>) {
        let (found, effort) = next_timestamps(relay, missing.values().collect(), Isolation::ReadUncommitted).await;
        self.effort += effort;
        for (position, one) in missing {
            let timestamp = found.get(&(partition(&one), position.2));
            self.timestamps.extend(timestamp.map(|timestamp| (position, (*timestamp, self.described_at))));
        }
    }
}

/// Returns the timestamp of the next record after each committed offset, and the effort that this took. If the leader
/// does not report it, the record is fetched.
async fn next_timestamps(
    relay: &Relay,
    mut offsets: Vec<&GroupOffset>,
    isolation: Isolation,
) -> (BTreeMap<(TopicPartition, i64), i64>, usize) {
    let position = |one: &GroupOffset| (partition(one), one.committed());
    let asked = offsets.iter().map(|one| position(one)).collect();
    let mut found = survey::oldest_unread(relay, asked, isolation).await;
    offsets.retain(|one| !found.contains_key(&position(one)));
    let effort = LOOKUP_EFFORT * found.len() + FETCH_EFFORT * offsets.len();
    for some in offsets.chunks(FETCHES_AT_ONCE) {
        let fetches: Vec<_> = some.iter().map(|one| super::groups::oldest_unread(relay, one)).collect();
        for (timestamp, one) in join_all(fetches).await.into_iter().zip(some) {
            found.extend(timestamp.map(|timestamp| (position(one), timestamp)));
        }
    }
    (found, effort)
}

fn is_unread(offset: &GroupOffset) -> bool {
    offset.lag > Some(0)
}

/// Returns true if the partition may have records that the group has not read.
fn is_open(offset: &GroupOffset) -> bool {
    offset.lag.or(offset.log_end) > Some(0) || offset.delayed > Some(0)
}

/// Returns a listing with an unknown coordinator, which `describe_all` then looks up.
fn unlisted(group: &str) -> GroupListing {
    GroupListing { group: group.to_owned(), coordinator: -1, ..Default::default() }
}

fn partition(offset: &GroupOffset) -> TopicPartition {
    TopicPartition::new(&offset.topic, offset.partition)
}

/// Returns the position of the first unread record that retention has not deleted.
fn first_unread(
    one: &GroupOffset,
    starts: &BTreeMap<TopicPartition, LogStart>,
    image: &Image,
) -> Option<RecordPosition> {
    if !is_open(one) {
        return None;
    }
    let log_start = starts.get(&partition(one))?.offset;
    let position = ReadPosition { committed: one.committed, log_start, log_end: one.log_end? };
    Some((image.topic_id(&one.topic)?, one.partition, position.first_retained()))
}

/// Returns the oldest open transaction of each partition with unread records. Errors are ignored, because they only
/// make the explanation of the lag less complete.
async fn open_transactions(relay: &Relay, groups: &BTreeMap<String, DescribeGroupResponse>) -> OpenTransactions {
    let unread =
        groups.values().flat_map(|group| &group.offsets).filter(|one| is_unread(one) || one.uncommitted > Some(0));
    let unread: BTreeSet<_> = unread.map(|one| (&one.topic, one.partition)).collect();
    let topics = unread
        .into_iter()
        .map(|(topic, index)| proto::TopicPartitions { topic: topic.clone(), partitions: vec![index] });
    let request = proto::DescribeProducersRequest { topics: topics.collect(), ..Default::default() };
    let partitions = transactions::describe_producers(relay, request).await.unwrap_or_default().partitions;

    let oldest = partitions.into_iter().filter_map(|at| {
        let (first_offset, producer_id) =
            at.producers.iter().filter_map(|one| Some((one.transaction_start_offset?, one.producer_id))).min()?;
        let open = OpenTransaction { producer_id, first_offset, reached_from: first_offset, ..Default::default() };
        Some(((at.topic, at.partition), open))
    });
    let mut open: OpenTransactions = oldest.collect();
    if !open.is_empty() {
        name_owners(relay, &mut open).await;
        find_reached(relay, &mut open, groups).await;
    }
    open
}

/// Finds the committed offsets that only markers and aborted records separate from an open transaction. A consumer
/// never sees those, so one that commits each record stays before them.
async fn find_reached(relay: &Relay, open: &mut OpenTransactions, groups: &BTreeMap<String, DescribeGroupResponse>) {
    let before = groups.values().flat_map(|group| &group.offsets).filter_map(|one| {
        let end = open.get(&(one.topic.clone(), one.partition))?.first_offset;
        let committed = earliest_position(one).filter(|position| *position < end)?;
        let stretch = GroupOffset { committed: Some(committed), log_end: Some(end), ..one.clone() };
        Some(((partition(one), committed), stretch))
    });
    let before = BTreeMap::from_iter(before);
    let (found, _) = next_timestamps(relay, before.values().collect(), Isolation::ReadCommitted).await;
    for ((at, committed), timestamp) in found {
        if let (own::ALL_READ, Some(open)) = (timestamp, open.get_mut(&(at.topic, at.partition.0))) {
            open.reached_from = open.reached_from.min(committed);
        }
    }
}

async fn name_owners(relay: &Relay, open: &mut OpenTransactions) {
    let request = proto::ListTransactionsRequest {
        producer_ids: open.values().map(|one| one.producer_id).collect(),
        ..Default::default()
    };
    let listed = transactions::list_transactions(relay, request).await.unwrap_or_default().transactions;
    let request = proto::DescribeTransactionsRequest {
        transactional_ids: listed.into_iter().map(|one| one.transactional_id).collect(),
        ..Default::default()
    };
    for owner in transactions::describe_transactions(relay, request).await.unwrap_or_default().transactions {
        for at in
            owner.topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.clone(), *index)))
        {
            if let Some(one) = open.get_mut(&at).filter(|one| one.producer_id == owner.producer_id) {
                (one.transactional_id, one.started_ms) = (Some(owner.transactional_id.clone()), owner.started_at_ms);
            }
        }
    }
}
