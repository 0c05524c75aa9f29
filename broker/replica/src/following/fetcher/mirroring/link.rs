//! The state of a fetcher's connection to a broker of a mirror's source: the negotiated API versions, and how that
//! broker identifies topics.
//!
//! The fetcher builds a follower's requests, with this cluster's topic IDs. The link turns them into a consumer's
//! requests, and translates the topics in the responses back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::fetch_session::{ClientRequest, HIGH_WATERMARK_UNWANTED};
use odradek_broker_core::mirror_source::response_bytes_max;
use odradek_client::kafka::BrokerConnection;
use odradek_common::time::Instant;
use odradek_common::{ErrorCode, PartitionIndex, TopicId, TopicIdPartition};
use odradek_metadata::Topic;
use odradek_node::{Connection, World};
use odradek_wire::fetch_request::{FetchRequest, ReplicaState};
use odradek_wire::fetch_response::FetchResponse;
use odradek_wire::{ApiKey, Str, own};

use crate::following::fetcher::requests::{PollError, fetch_request};
use crate::following::fetcher::{FetcherContext, FetcherId, Fetchers};
use crate::following::source::{LastResponse, MirrorSource, SOURCE_TIMEOUT, SessionPulse};

/// The first versions of Fetch that carry the last fetched epoch and topic IDs, respectively.
const FETCH_WITH_LAST_EPOCH: i16 = 12;
pub(super) const FETCH_WITH_IDS: i16 = 13;
/// The longest poll at a source. A consumer cannot end its poll early, so a newly added partition waits for up to this
/// time.
const POLL_WAIT_MAX: Duration = Duration::from_millis(500);
/// The longest time for which a quota of the source cluster pauses a fetcher (KIP-219).
const MUTED_MAX: Duration = Duration::from_secs(300);

pub struct SourceLink {
    pub(super) world: World,
    pub fetch_version: i16,
    pub(super) metadata_version: i16,
    pub(super) offsets_version: i16,
    pub(super) epochs_version: i16,
    pub(super) configs_version: i16,
    /// The `delete.retention.ms` of the topics that the source compacts, by name.
    pub(super) delete_retentions_ms: BTreeMap<String, i64>,
    /// The partitions whose last records have no leader epoch at the source, which would reject a fetch that carries
    /// one.
    pub(super) without_epochs: BTreeSet<TopicIdPartition>,
    /// A time no later than when the last fetch was sent.
    pub(super) sent_at: Instant,
    /// How the source identifies each local topic. Entries stay until the connection closes, because removing a topic
    /// from the fetch session names it once more.
    source_topics: BTreeMap<TopicId, WireTopic>,
    local_topics: BTreeMap<WireTopic, TopicId>,
    pub pulse: SessionPulse,
    pub muted_until: Instant,
    /// A counter of this broker's source connections, each of which holds a clone.
    links: Arc<()>,
}

/// A topic as a Fetch identifies it: by ID or by name, depending on the version. The other part is empty.
type WireTopic = (TopicId, Str);

impl SourceLink {
    pub(super) async fn open(
        fetcher: FetcherId,
        source: &MirrorSource,
        fetchers: &Fetchers,
    ) -> Result<(Connection, Self), PollError> {
        let world = &fetchers.context.world;
        let dialing = source.dialing(world).await?;
        let address = source.address_of(fetcher.leader);
        let address = address.ok_or_else(|| PollError::Source(ErrorCode::LeaderNotAvailable.into()))?;

        // The client ID is the same on all brokers, so that a single quota in the source cluster can match it.
        let client_id = format!("odradek-mirror-{}", source.mirror.name);
        let connection = Connection::open(dialing, &address.host, address.port, &client_id, SOURCE_TIMEOUT).await?;
        let negotiated = world.timeout(SOURCE_TIMEOUT, BrokerConnection::negotiate(connection)).await;
        let broker = negotiated.map_err(io::Error::from)??;

        let has_ids = fetcher.source.is_some_and(|key| key.has_topic_ids);
        let link = Self {
            world: world.clone(),
            // Version 10 is the first with zstd.
            fetch_version: broker.version(ApiKey::Fetch, 10, if has_ids { 17 } else { FETCH_WITH_IDS - 1 })?,
            metadata_version: broker.version(ApiKey::Metadata, 7, 12)?,
            offsets_version: broker.version(ApiKey::ListOffsets, 4, 7)?,
            epochs_version: broker.version(ApiKey::OffsetForLeaderEpoch, 2, 4)?,
            configs_version: broker.version(ApiKey::DescribeConfigs, 1, 4)?,
            delete_retentions_ms: BTreeMap::new(),
            without_epochs: BTreeSet::new(),
            sent_at: Instant::default(),
            source_topics: BTreeMap::new(),
            local_topics: BTreeMap::new(),
            pulse: SessionPulse::default(),
            muted_until: Instant::default(),
            links: fetchers.source_links.clone(),
        };
        Ok((broker.into_connection(), link))
    }

    /// Records how the source identifies these topics. Returns true if one has replaced a deleted local topic. The
    /// fetch session must then start over, because one request would both add and remove the same partitions.
    pub(super) fn register_topics<'a>(&mut self, topics: impl Iterator<Item = &'a Arc<Topic>>) -> bool {
        let mut has_replaced = false;
        for topic in topics {
            let wire = match topic.mirror.as_ref().and_then(|mirrored| mirrored.source_topic_id) {
                Some(id) if self.fetch_version >= FETCH_WITH_IDS => (id, Str::default()),
                _ => (TopicId::ZERO, Str::from(&*topic.name)),
            };
            self.source_topics.insert(topic.id, wire.clone());
            has_replaced |= self.local_topics.insert(wire, topic.id).is_some_and(|former| former != topic.id);
        }
        has_replaced
    }

    pub(in crate::following) fn fetch_request(
        &self,
        context: &FetcherContext,
        session: ClientRequest,
        wait_max: Duration,
        bytes_per_second: Option<u64>,
        window_bytes: u32,
    ) -> FetchRequest {
        let bytes_max = response_bytes_max(Arc::strong_count(&self.links) - 1, bytes_per_second);
        let mut request =
            fetch_request(context, session, wait_max.min(POLL_WAIT_MAX), bytes_max.max(window_bytes), Vec::new());
        request.replica_state = ReplicaState::default();
        request.min_bytes = 1;
        request.unknown_tagged_fields = own::empty_batches_fields(self.fetch_version);

        let wire = |local| self.source_topics.get(&local).cloned().unwrap_or_default();
        for topic in &mut request.forgotten_topics_data {
            (topic.topic_id, topic.topic) = wire(topic.topic_id);
        }
        for topic in &mut request.topics {
            let topic_id = topic.topic_id;
            (topic.topic_id, topic.topic) = wire(topic_id);
            for partition in &mut topic.partitions {
                partition.log_start_offset = -1;
                partition.high_watermark = HIGH_WATERMARK_UNWANTED.0;
                let id = TopicIdPartition { topic_id, partition: PartitionIndex(partition.partition) };
                if self.fetch_version < FETCH_WITH_LAST_EPOCH || self.without_epochs.contains(&id) {
                    partition.last_fetched_epoch = -1;
                }
            }
        }
        request
    }

    /// Translates the response's topics to their local IDs, and records its throttle time. Fails on a top-level error
    /// that a new fetch session would not fix.
    pub(in crate::following::fetcher) fn receive(&mut self, response: &mut FetchResponse) -> Result<(), PollError> {
        let muted = Duration::from_millis(u64::try_from(response.throttle_time_ms).unwrap_or(0));
        self.muted_until = self.world.instant() + muted.min(MUTED_MAX);
        for topic in &mut response.responses {
            let wire = (topic.topic_id, std::mem::take(&mut topic.topic));
            topic.topic_id = self.local_topics.get(&wire).copied().unwrap_or_default();
        }
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None | ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch => Ok(()),
            code => Err(PollError::Source(code.into())),
        }
    }

    /// Divides a mirror's throttle by the number of this broker's source connections, including those of other mirrors.
    pub fn share_of(&self, bytes_per_second: u64) -> u64 {
        bytes_per_second / (Arc::strong_count(&self.links) as u64 - 1).max(1)
    }

    /// Records that a response was applied. A throttled response is ignored, because its being empty does not mean that
    /// the mirror has caught up.
    pub fn on_applied(&self, bytes: usize, now: Instant) {
        if self.muted_until <= now {
            *self.pulse.lock() = LastResponse { at: now, sent_at: self.sent_at, is_empty: bytes == 0 };
        }
    }
}
