//! The requests of the cases about quotas, for Odradek and for Apache Kafka alike.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, ensure};
use odradek_common::config::SecurityProtocol;
use odradek_node::{Connection, World};
use odradek_tests::POLL;
use odradek_tests::secure::{Login, Secured};
use odradek_tests::wire::Batch;
use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::produce_request::{PartitionProduceData, TopicProduceData};
use odradek_wire::{AlterClientQuotasRequest, ApiVersionsRequest, FetchRequest, ProduceRequest, Records};

use super::LIMIT;

pub const TOPIC: &str = "measured";
pub const PRODUCE_VERSION: i16 = 8;
pub const FETCH_VERSION: i16 = 12;

/// The parts of a quota's entity: a type with a name, or with `None` for the default.
#[derive(Clone)]
pub struct Entity(Vec<(&'static str, Option<String>)>);

impl Entity {
    pub fn user(name: Option<&str>) -> Self {
        Self(vec![("user", name.map(str::to_owned))])
    }

    pub fn client(id: Option<&str>) -> Self {
        Self(vec![("client-id", id.map(str::to_owned))])
    }

    pub fn both(user: Option<&str>, client: Option<&str>) -> Self {
        Self([Self::user(user).0, Self::client(client).0].concat())
    }

    pub fn address(address: &str) -> Self {
        Self(vec![("ip", Some(address.to_owned()))])
    }
}

/// A value of `None` removes the quota.
pub type QuotaChange = (Entity, &'static str, Option<f64>);

async fn open(world: &World, address: &str, client_id: &str) -> anyhow::Result<Connection> {
    let (host, port) = address.split_once(':').context("HOST:PORT")?;
    Ok(Connection::open(world, host, port.parse()?, client_id, LIMIT).await?)
}

/// Odradek's broker at `address` has the changes when this returns.
pub async fn alter(address: &str, changes: &[QuotaChange]) -> anyhow::Result<()> {
    let mut admin = open(&World::real(), address, "admin").await?;
    // A request may name an entity only once.
    for (entity, key, value) in changes {
        let entity = entity.0.iter().map(|(kind, name)| EntityData {
            entity_type: (*kind).into(),
            entity_name: name.as_deref().map(Into::into),
            ..Default::default()
        });
        let op =
            OpData { key: (*key).into(), value: value.unwrap_or(0.0), remove: value.is_none(), ..Default::default() };
        let entries = vec![EntryData { entity: entity.collect(), ops: vec![op], ..Default::default() }];
        let response = admin.call(1, &AlterClientQuotasRequest { entries, ..Default::default() }).await?;
        ensure!(response.entries.iter().all(|entry| entry.error_code == 0), "{response:?}");
    }
    Ok(())
}

/// One broker with users.
pub struct QuotaTarget<'a> {
    pub plaintext: &'a str,
    pub secured: &'a Secured,
}

impl QuotaTarget<'_> {
    pub async fn connect(&self, user: &str, client_id: &str) -> anyhow::Result<Connection> {
        let world = self.secured.world(&Login::plain(user)).await?;
        open(&world, &self.secured.address(1, SecurityProtocol::SaslPlaintext), client_id).await
    }

    /// Changes quotas, and waits until they apply. Apache Kafka responds before that, but applies changes in order: it has
    /// finished those before a mark when it shows the mark after it.
    pub async fn set(&self, changes: &[QuotaChange]) -> anyhow::Result<()> {
        static MARKS: AtomicU32 = AtomicU32::new(0);
        alter(self.plaintext, changes).await?;
        for _ in 0..2 {
            let mark = format!("mark-{}", MARKS.fetch_add(1, Ordering::Relaxed));
            alter(self.plaintext, &[(Entity::client(Some(&mark)), "request_percentage", Some(1e-12))]).await?;
            let mut marked = open(&World::real(), self.plaintext, &mark).await?;
            let shown = async {
                while marked.call(2, &ApiVersionsRequest::default()).await?.throttle_time_ms == 0 {
                    tokio::time::sleep(POLL).await;
                }
                anyhow::Ok(())
            };
            tokio::time::timeout(LIMIT, shown).await.context("the quotas apply")??;
        }
        Ok(())
    }
}

/// A request with one record of this size.
pub fn produce_request(value_bytes: usize, acks: i16) -> ProduceRequest {
    let records = Some(Records::Bytes(Batch::of(&[vec![7; value_bytes]]).encode().into()));
    let partition_data = vec![PartitionProduceData { index: 0, records, ..Default::default() }];
    let topic_data = vec![TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() }];
    ProduceRequest { acks, timeout_ms: 30_000, topic_data, ..Default::default() }
}

/// Returns the throttle time of an accepted record.
pub async fn produce(connection: &mut Connection, value_bytes: usize) -> anyhow::Result<i32> {
    let response = connection.call(PRODUCE_VERSION, &produce_request(value_bytes, 1)).await?;
    ensure!(response.responses[0].partition_responses[0].error_code == 0, "{response:?}");
    Ok(response.throttle_time_ms)
}

/// Writes a record without a quota, and returns once fetches see it and all before it, which needs them on disk.
pub async fn produce_visible(target: &QuotaTarget<'_>, value_bytes: usize) -> anyhow::Result<()> {
    let response =
        target.connect("alice", "free").await?.call(PRODUCE_VERSION, &produce_request(value_bytes, -1)).await?;
    ensure!(response.responses[0].partition_responses[0].error_code == 0, "{response:?}");
    Ok(())
}

/// A fetch that does not wait. Without an offset it names no partition.
pub fn fetch_request((session_id, session_epoch): (i32, i32), offset: Option<i64>) -> FetchRequest {
    let topics = offset.map(|fetch_offset| FetchTopic {
        topic: TOPIC.into(),
        partitions: vec![FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }],
        ..Default::default()
    });
    FetchRequest { session_id, session_epoch, topics: topics.into_iter().collect(), ..Default::default() }
}

pub fn end_offset(target: &QuotaTarget<'_>) -> anyhow::Result<i64> {
    odradek_tests::Client::new(target.plaintext).end_offset(TOPIC, 0)
}
