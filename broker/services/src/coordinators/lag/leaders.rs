//! Queries partition leaders for the bounds of their logs, and for the timestamps of the first unread records.
//!
//! Other leaders receive ListOffsets requests, and this broker's own partitions are read directly. The exception is
//! queries for a share group, which only the API layer can answer, so this broker sends ListOffsets to itself for
//! those.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_broker_core::partition::{Isolation, Reader};
use odradek_common::{BrokerId, LeaderEpoch, Offset, TopicIdPartition};
use odradek_metadata::Image;
use odradek_node::World;
use odradek_wire::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use odradek_wire::{ListOffsetsRequest, RawTaggedField, Str, own};

use crate::coordinators::Peers;
use odradek_broker_replica::ReplicaManager;

const LIST_OFFSETS: i16 = 7;
/// The timestamp that stands for the log end in ListOffsets.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
/// The most partitions in one request.
const PARTITIONS_MAX: usize = 1_000;

pub struct LeaderOffsets<'a> {
    pub world: &'a World,
    pub local: BrokerId,
    pub replicas: &'a Arc<ReplicaManager>,
    pub peers: &'a Peers,
    pub image: &'a Image,
    /// The longest wait for one response.
    pub timeout: Duration,
}

/// A partition that a group reads.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct LaggingPartition {
    pub topic: Arc<str>,
    pub index: i32,
    pub id: TopicIdPartition,
}

/// A per-offset query to a partition leader. With [`LATEST`], it requests the timestamp of the first record at or after
/// `offset`. With [`EARLIEST`], it requests the first offset from there on that a client tried to fetch after its
/// deletion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UnreadQuery {
    pub offset: i64,
    /// The share group that the query is for, if any. With [`LATEST`], the leader returns the due time of its first
    /// record that is not deliberately delayed. With [`EARLIEST`], the leader checks whether records of the group were
    /// deleted.
    pub delayed_group: Option<Arc<str>>,
}

/// The per-offset queries for each partition. Either all of them name a `delayed_group`, or none does.
pub(super) type LagQuery = BTreeMap<LaggingPartition, Vec<UnreadQuery>>;

/// For each partition, its log start or end offset and one result per query, or `None` if the leader did not respond or
/// returned an error. For [`EARLIEST`] without queries, the results are the numbers of [`own::HARMLESS_DELETIONS`].
pub(super) type LagReply = BTreeMap<LaggingPartition, Option<(i64, Vec<i64>)>>;

impl LeaderOffsets<'_> {
    /// Returns the high watermarks of the partitions whose leaders respond.
    pub async fn log_ends(&self, partitions: &[TopicIdPartition]) -> BTreeMap<TopicIdPartition, Offset> {
        let query = LagQuery::from_iter(partitions.iter().filter_map(|id| {
            let topic = self.image.topic(id.topic_id)?.name.clone();
            Some((LaggingPartition { topic, index: id.partition.0, id: *id }, Vec::new()))
        }));
        let replies = self.ask(LATEST, query).await;
        replies.into_iter().filter_map(|(at, reply)| Some((at.id, Offset(reply?.0)))).collect()
    }

    /// Sends the queries to their leaders, and returns each query's key with its result. Unanswered queries are
    /// omitted, and duplicates are sent once.
    pub(super) async fn ask_each<K>(
        &self,
        wanted: i64,
        queries: Vec<(K, LaggingPartition, UnreadQuery)>,
    ) -> Vec<(K, i64)> {
        let mut query = LagQuery::new();
        for (_, at, unread) in &queries {
            let asked = query.entry(at.clone()).or_default();
            if asked.len() < own::OLDEST_UNREAD_OFFSETS_MAX && !asked.contains(unread) {
                asked.push(unread.clone());
            }
        }
        let replies = self.ask(wanted, query.clone()).await;
        let numbers = queries.into_iter().filter_map(|(key, at, unread)| {
            let index = query.get(&at)?.iter().position(|asked| *asked == unread)?;
            Some((key, *replies.get(&at)?.as_ref()?.1.get(index)?))
        });
        numbers.collect()
    }

    /// Queries the partitions' leaders concurrently, splitting large requests. `wanted` is [`EARLIEST`] for log start
    /// offsets or [`LATEST`] for high watermarks.
    pub(super) async fn ask(&self, wanted: i64, query: LagQuery) -> LagReply {
        let has_delays = query.values().flatten().any(|unread| unread.delayed_group.is_some());
        // The requests for each leader, each with the number of offsets that it queries.
        let mut by_leader: BTreeMap<BrokerId, Vec<(LagQuery, usize)>> = BTreeMap::new();
        for (at, offsets) in query {
            let leader =
                self.image.partition(at.id.topic_id, at.id.partition).map_or(BrokerId::NONE, |known| known.leader);
            let requests = by_leader.entry(leader).or_default();
            let count = offsets.len();
            let has_room = |request: &&mut (LagQuery, usize)| {
                request.0.len() < PARTITIONS_MAX && request.1 + count <= own::OLDEST_UNREAD_OFFSETS_MAX
            };
            match requests.last_mut().filter(has_room) {
                Some((request, named)) => {
                    request.insert(at, offsets);
                    *named += count;
                }
                None => requests.push((LagQuery::from([(at, offsets)]), count)),
            }
        }

        let leaders = by_leader.into_iter().map(|(leader, requests)| async move {
            let mut replies = LagReply::new();
            for (request, _) in requests {
                replies.extend(if leader == self.local && !has_delays {
                    self.ask_here(wanted, request).await
                } else {
                    self.ask_peer(leader, wanted, request).await
                });
            }
            replies
        });
        join_all(leaders).await.into_iter().flatten().collect()
    }

    async fn ask_here(&self, wanted: i64, query: LagQuery) -> LagReply {
        let replicas = self.replicas.clone();
        let answer = move || {
            let found = query.into_iter().map(|(at, offsets)| {
                let reader = Reader::Client(Isolation::ReadUncommitted);
                let end = replicas.list_offset(at.id, reader, LeaderEpoch::NONE, wanted).ok();
                if wanted == EARLIEST && offsets.is_empty() {
                    let harmless = replicas.harmless_deletions(at.id);
                    return (at, end.map(|end| (end.offset.0, harmless.to_vec())));
                }
                let numbers = offsets.into_iter().map(|unread| match wanted {
                    EARLIEST => replicas.first_refused_read(at.id, unread.offset),
                    _ => replicas.encoded_oldest_unread(
                        at.id,
                        LeaderEpoch::NONE,
                        unread.offset,
                        Isolation::ReadUncommitted,
                    ),
                });
                let answer = end.map(|end| (end.offset.0, numbers.collect()));
                (at, answer)
            });
            found.collect()
        };
        self.world.spawn_blocking(answer).await
    }

    async fn ask_peer(&self, leader: BrokerId, wanted: i64, query: LagQuery) -> LagReply {
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for (at, offsets) in &query {
            if topics.last().is_none_or(|topic| topic.name != *at.topic) {
                topics.push(ListOffsetsTopic { name: Str::from(&*at.topic), ..ListOffsetsTopic::default() });
            }
            if let Some(topic) = topics.last_mut() {
                topic.partitions.push(ListOffsetsPartition {
                    partition_index: at.index,
                    timestamp: wanted,
                    unknown_tagged_fields: Vec::from_iter(field_of(wanted, offsets)),
                    ..ListOffsetsPartition::default()
                });
            }
        }

        let request = ListOffsetsRequest { replica_id: -1, topics, ..ListOffsetsRequest::default() };
        let response = match self.peers.call(leader, LIST_OFFSETS, &request, self.timeout).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(%leader, %error, "the lag of groups is unknown: a leader did not respond");
                return query.into_keys().map(|at| (at, None)).collect();
            }
        };

        let mut found: BTreeMap<(String, i32), (i64, Vec<i64>)> = BTreeMap::new();
        for topic in &response.topics {
            for partition in topic.partitions.iter().filter(|partition| partition.error_code == 0) {
                let numbers =
                    |tag| own::field(&partition.unknown_tagged_fields, tag).into_iter().flat_map(own::numbers);
                let due_times = numbers(own::SHARE_DELAYS).skip(1).step_by(2);
                let oldest = numbers(tag_of(wanted)).chain(due_times).chain(numbers(own::HARMLESS_DELETIONS)).collect();
                found.insert((topic.name.to_string(), partition.partition_index), (partition.offset, oldest));
            }
        }

        query
            .into_keys()
            .map(|at| {
                let answer = found.remove(&(at.topic.to_string(), at.index));
                (at, answer)
            })
            .collect()
    }
}

fn tag_of(wanted: i64) -> u32 {
    if wanted == EARLIEST { own::REFUSED_READS } else { own::OLDEST_UNREAD }
}

fn field_of(wanted: i64, queries: &[UnreadQuery]) -> Option<RawTaggedField> {
    if wanted == EARLIEST && queries.is_empty() {
        return Some(own::numbers_field(own::HARMLESS_DELETIONS, []));
    }
    let delayed = queries.iter().filter_map(|query| Some((query.delayed_group.as_deref()?, query.offset)));
    Some(match queries.first()?.delayed_group {
        Some(_) => own::share_delays_field(delayed),
        None => own::numbers_field(tag_of(wanted), queries.iter().map(|query| query.offset)),
    })
}
