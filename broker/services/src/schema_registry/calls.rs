//! The calls between the schema registries of different brokers. They travel in a tagged field of DescribeCluster, on
//! the inter-broker listener.
//!
//! ```text
//! a `PeerCall` or its result as JSON | line feed | batches or an HTTP body
//! ```
//!
//! A connection responds in order, and the calls depend on each other: a change waits for announcements, announcements
//! wait for reads, and reads wait for leadership checks. Each kind of call therefore has its own connections, to avoid
//! deadlock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition, Uuid};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_registry::{LogProgress, Problem, RegistryError, RegistryRequest};
use odradek_wire::describe_cluster_request::DescribeClusterRequest;
use odradek_wire::{RawTaggedField, own};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    REQUEST_TIMEOUT, SchemaRegistry, SchemaRegistryCall, SchemaRegistryLeader, SchemaRegistryParts, outcome_unknown,
    unavailable,
};
use crate::coordinators::Peers;

/// How long to wait for another replica to confirm this broker's leadership. After that, the controllers are asked
/// instead.
const LEADERSHIP_CHECK_TIMEOUT: Duration = Duration::from_millis(250);
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for forwarding a change to the leader, which has its own deadline and may have other changes queued
/// first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct SchemaRegistryPeers {
    changes: Peers,
    announcements: Peers,
    reads: Peers,
    leadership_checks: Peers,
}

/// A call to another broker's schema registry. Brokers of different releases exchange it, so fields may only be added,
/// and must be optional.
#[derive(Serialize, Deserialize)]
pub(super) enum PeerCall {
    /// Asks which leadership of `_schemas` the other broker's metadata shows.
    Witness,
    /// Announces new records in `_schemas`. If `is_awaited`, a receiver that follows the topic replays them before it
    /// replies.
    Announce {
        is_awaited: bool,
    },
    Read {
        leadership: Leadership,
        next: Offset,
        last_epoch: LeaderEpoch,
        confirms: bool,
    },
    Change {
        leadership: Leadership,
        method: String,
        target: String,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum PeerReply {
    Done,
    Witness(Option<Leadership>),
    Read(LogExtent),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Leadership {
    pub topic_id: [u8; 16],
    pub epoch: LeaderEpoch,
}

/// The result of reading `_schemas` from its leader.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum LogExtent {
    /// The leader's log lacks records that the reader has already replayed.
    Diverged,
    /// The returned batches cover the log up to `next`, and the log is committed up to `committed`.
    Records { next: Offset, committed: Offset },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("broker {0} does not answer: {1}")]
    Network(BrokerId, io::Error),
    #[error("broker {0} refuses: {1}")]
    Refused(BrokerId, String),
    #[error("{SCHEMAS_TOPIC} has no leader")]
    NoLeader,
    #[error("{SCHEMAS_TOPIC} got another leader")]
    LeaderChanged,
    #[error(transparent)]
    Decided(RegistryError),
}

impl From<SchemaRegistryLeader> for Leadership {
    fn from(leader: SchemaRegistryLeader) -> Self {
        Self { topic_id: leader.partition.topic_id.0, epoch: leader.epoch }
    }
}

impl From<CallError> for RegistryError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Decided(error) => error,
            other => unavailable(other),
        }
    }
}

impl SchemaRegistryPeers {
    pub fn new(parts: &SchemaRegistryParts) -> Self {
        let config = parts.live.file();
        let listener = &config.inter_broker_listener;
        let peers = || Peers::new(parts.world.clone(), parts.cache.clone(), listener.clone(), config.node_id);
        Self { changes: peers(), announcements: peers(), reads: peers(), leadership_checks: peers() }
    }
}

impl SchemaRegistry {
    /// Handles another broker's call in the tagged field [`own::REGISTRY_CALL`], and returns the content of that field
    /// for the response.
    pub async fn serve_peer(self: &Arc<Self>, field: Bytes) -> Bytes {
        match self.reply_to(field).await {
            Ok((reply, payload)) => encode(&Ok::<_, RegistryError>(reply), &payload),
            Err(error) => encode(&Err::<PeerReply, _>(error), &[]),
        }
    }

    async fn reply_to(self: &Arc<Self>, field: Bytes) -> Result<(PeerReply, Bytes), RegistryError> {
        let (call, payload) = decode(field).ok_or_else(|| unavailable("a broker does not know the call of another"))?;
        let as_own = |Leadership { topic_id, epoch }| {
            let partition = TopicIdPartition { topic_id: Uuid(topic_id), partition: PartitionIndex(0) };
            let named = SchemaRegistryLeader { partition, broker: self.local, epoch };
            let is_current = SchemaRegistryLeader::of(&self.parts.cache.image()) == Some(named);
            if is_current { Ok(named) } else { Err(RegistryError::from(CallError::LeaderChanged)) }
        };
        match call {
            PeerCall::Witness => {
                let known = SchemaRegistryLeader::of(&self.parts.cache.image());
                Ok((PeerReply::Witness(known.map(Leadership::from)), Bytes::new()))
            }
            PeerCall::Announce { is_awaited } => {
                self.on_announcement(is_awaited).await?;
                Ok((PeerReply::Done, Bytes::new()))
            }
            PeerCall::Read { leadership, next, last_epoch, confirms } => {
                let progress = LogProgress { next, last_epoch };
                let (extent, batches) = self.read_as_leader(as_own(leadership)?, progress, confirms).await?;
                Ok((PeerReply::Read(extent), batches))
            }
            PeerCall::Change { leadership, method, target } => {
                let request = RegistryRequest::parse(&method, &target, payload)?;
                let response = self.lead_change(as_own(leadership)?, request, self.deadline()).await?;
                Ok((PeerReply::Done, response.into()))
            }
        }
    }

    /// Reads the next committed batches after `progress` from the leader. If `confirms`, the leader first confirms its
    /// leadership, so that the returned `committed` offset covers every acknowledged change.
    pub(super) async fn read(
        &self,
        leader: SchemaRegistryLeader,
        progress: LogProgress,
        confirms: bool,
    ) -> Result<(LogExtent, Bytes), RegistryError> {
        if leader.broker == self.local {
            return self.read_as_leader(leader, progress, confirms).await;
        }
        let LogProgress { next, last_epoch } = progress;
        let call = PeerCall::Read { leadership: leader.into(), next, last_epoch, confirms };
        match self.call_leader(&self.peers.reads, leader, encode(&call, &[]), REQUEST_TIMEOUT).await? {
            (PeerReply::Read(extent), batches) => Ok((extent, batches)),
            _ => Err(unavailable("the leader has sent the reply to another call")),
        }
    }

    pub(super) async fn forward(
        &self,
        leader: SchemaRegistryLeader,
        call: &SchemaRegistryCall<'_>,
        is_repeatable: bool,
    ) -> Result<String, RegistryError> {
        let peers = &self.peers.changes;
        if !is_repeatable {
            // Test the connection first. If it had broken unnoticed, the outcome of the change would be unknown.
            self.call_leader(peers, leader, encode(&PeerCall::Witness, &[]), REQUEST_TIMEOUT).await?;
        }
        let change =
            PeerCall::Change { leadership: leader.into(), method: call.method.into(), target: call.target.into() };
        let was_not_sent =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused);
        match self.call_leader(peers, leader, encode(&change, &call.body), CHANGE_TIMEOUT).await {
            Ok((_, response)) => Ok(String::from_utf8_lossy(&response).into_owned()),
            Err(CallError::Network(broker, error)) if !was_not_sent(&error) => {
                Err(outcome_unknown(CallError::Network(broker, error)))
            }
            Err(error @ CallError::LeaderChanged) => Err(outcome_unknown(error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns true if `replica` confirms that its metadata shows no later leadership than `leader`'s.
    pub(super) async fn confirms_leadership(&self, replica: BrokerId, leader: SchemaRegistryLeader) -> bool {
        match ask(&self.peers.leadership_checks, replica, encode(&PeerCall::Witness, &[]), LEADERSHIP_CHECK_TIMEOUT)
            .await
        {
            Ok((PeerReply::Witness(known), _)) => {
                known.is_none_or(|known| known.topic_id == leader.partition.topic_id.0 && known.epoch <= leader.epoch)
            }
            _ => false,
        }
    }

    /// Announces new records to the other live brokers that have `feature`. A broker that misses this polls the leader
    /// a little later.
    pub(super) async fn announce(&self, feature: &str, is_awaited: bool) {
        let image = self.parts.cache.image();
        let others = image.alive_brokers().filter(|broker| broker.id != self.local && broker.has_feature(feature));
        let others = Vec::from_iter(others.map(|broker| broker.id));
        let field = encode(&PeerCall::Announce { is_awaited }, &[]);
        let calls =
            others.into_iter().map(|id| ask(&self.peers.announcements, id, field.clone(), ANNOUNCEMENT_TIMEOUT));
        futures::future::join_all(calls).await;
    }

    /// Calls the leader of `_schemas`. Fails early if the leader changes, so that a hung leader does not block the call
    /// until its timeout.
    async fn call_leader(
        &self,
        peers: &Peers,
        leader: SchemaRegistryLeader,
        field: Bytes,
        timeout: Duration,
    ) -> Result<(PeerReply, Bytes), CallError> {
        if leader.broker == BrokerId::NONE {
            return Err(CallError::NoLeader);
        }
        let mut images = self.parts.cache.subscribe();
        let replaced = async {
            let _ = images.wait_for(|image| SchemaRegistryLeader::of(image) != Some(leader)).await;
            // In an orderly leader change, wait briefly for the old leader's reply, which says whether it has applied
            // the call.
            if self.parts.cache.image().is_alive(leader.broker) {
                self.parts.world.sleep(LEADERSHIP_CHECK_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            reply = ask(peers, leader.broker, field, timeout) => reply,
            () = replaced => Err(CallError::LeaderChanged),
        }
    }
}

async fn ask(peers: &Peers, broker: BrokerId, data: Bytes, timeout: Duration) -> Result<(PeerReply, Bytes), CallError> {
    let unknown_tagged_fields = vec![RawTaggedField { tag: own::REGISTRY_CALL, data }];
    let request = DescribeClusterRequest { unknown_tagged_fields, ..DescribeClusterRequest::default() };
    let response = peers.call(broker, 0, &request, timeout).await.map_err(|error| CallError::Network(broker, error))?;
    if response.error_code != 0 {
        return Err(CallError::Refused(broker, response.error_message.as_deref().unwrap_or_default().to_owned()));
    }
    let unreadable =
        || CallError::Decided(Problem::StoreFailed.because(format!("Broker {broker} has sent no valid reply.")));
    let field = own::field(&response.unknown_tagged_fields, own::REGISTRY_CALL).ok_or_else(unreadable)?;
    let (reply, payload): (Result<PeerReply, RegistryError>, _) = decode(field.clone()).ok_or_else(unreadable)?;
    Ok((reply.map_err(CallError::Decided)?, payload))
}

fn encode(head: &impl Serialize, payload: &[u8]) -> Bytes {
    // Compact JSON contains no line feed, and serializing these types cannot fail.
    let head = serde_json::to_vec(head).unwrap_or_default();
    [&head[..], b"\n", payload].concat().into()
}

fn decode<T: DeserializeOwned>(field: Bytes) -> Option<(T, Bytes)> {
    let end = field.iter().position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&field[..end]).ok()?, field.slice(end + 1..)))
}

#[cfg(test)]
mod golden_tests;
