//! What the coordinators acknowledge right before a power cut: an offset commit, an acknowledgement of a queue, and a schema.
//!
//! These clients are idle from the cut until their check, because a later request would hide the loss of an earlier one.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_tests::client::NewTopic;
use odradek_tests::registry::RegistryClient;
use odradek_tests::share::{ACCEPT, ShareMember, configure_group};
use odradek_tests::{Cluster, ensure_eq, wait_for};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::json;

use super::load::client_config;
use super::patient_client;
use crate::protocol::transactions::LIMIT;
use crate::values;

/// The topic of the queue and of the offset commits.
const TOPIC: &str = "jobs";
const SHARE_GROUP: &str = "workers";
/// A request may be addressed to a coordinator that never returns, so it is repeated after this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Promises<'a> {
    cluster: &'a Cluster,
    /// The number of calls of [`Self::obtain`], which is also the last committed offset.
    round: i64,
    worker: ShareMember,
    accepted_offsets: BTreeSet<i64>,
    /// The ID of the last schema.
    schema_id: u32,
}

impl<'a> Promises<'a> {
    pub fn new(cluster: &'a Cluster, replication: i16) -> anyhow::Result<Self> {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, replication))?;
        configure_group(cluster.bootstrap(), SHARE_GROUP, &[("share.auto.offset.reset", "earliest")])?;
        let worker = ShareMember::join(cluster.bootstrap(), SHARE_GROUP, "worker", TOPIC)?;
        Ok(Self { cluster, round: 0, worker, accepted_offsets: BTreeSet::new(), schema_id: 0 })
    }

    /// Obtains one acknowledgement of each kind. The kinds take turns at being the last.
    pub fn obtain(&mut self) -> anyhow::Result<()> {
        self.round += 1;
        let mut steps = [Self::commit_offset, Self::work_off_queue, Self::register_schema];
        steps.rotate_left(self.round as usize % 3);
        steps.iter().try_for_each(|step| step(self))
    }

    /// Checks that the acknowledgements of the last [`Self::obtain`] still hold.
    pub fn check(&mut self) -> anyhow::Result<()> {
        let committed = wait_for("the committed offset is read", LIMIT, || {
            let list = self.consumer()?.committed_offsets(self.offsets()?, ATTEMPT_TIMEOUT)?;
            let partition = list.find_partition(TOPIC, 0).context("the partition is answered")?;
            partition.error()?;
            Ok(Some(partition.offset()))
        })?;
        ensure_eq!(committed, Offset::Offset(self.round), "the committed offset");

        let path = format!("/subjects/{}/versions/1", self.subject());
        let schema = wait_for("the last schema is served", LIMIT, || self.registry()?.get(&path).map(Some))?;
        ensure_eq!(schema["id"], json!(self.schema_id), "the last schema");
        self.work_off_queue()
    }

    /// A new consumer, because one that has known a coordinator which never returns may not find its successor.
    fn consumer(&self) -> anyhow::Result<BaseConsumer> {
        let mut config = client_config(self.cluster.bootstrap());
        Ok(config.set("group.id", "readers").set("enable.auto.commit", "false").create()?)
    }

    fn offsets(&self) -> anyhow::Result<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(TOPIC, 0, Offset::Offset(self.round))?;
        Ok(list)
    }

    fn commit_offset(&mut self) -> anyhow::Result<()> {
        let offsets = self.offsets()?;
        wait_for("the offset is committed", LIMIT, || Ok(Some(self.consumer()?.commit(&offsets, CommitMode::Sync)?)))
    }

    fn registry(&self) -> anyhow::Result<RegistryClient> {
        let broker = self.cluster.brokers().find(|broker| broker.is_running()).context("a running broker")?;
        Ok(self.cluster.registry(broker.id))
    }

    fn subject(&self) -> String {
        format!("subject-{}", self.round)
    }

    fn register_schema(&mut self) -> anyhow::Result<()> {
        let schema = json!({"type": "fixed", "name": "Round", "size": self.round}).to_string();
        let id = wait_for("the schema is registered", LIMIT, || {
            self.registry()?.register(&self.subject(), &schema).map(Some)
        })?;
        ensure!(id > self.schema_id, "the new schema has the ID {id}, and the one before it has {}", self.schema_id);
        self.schema_id = id;
        Ok(())
    }

    /// Adds a job, and accepts all jobs up to that one. Fails if an accepted job is delivered again.
    fn work_off_queue(&mut self) -> anyhow::Result<()> {
        let mut redelivered = Vec::new();
        wait_for("a new job is accepted", LIMIT, || {
            // Each attempt needs a new job, because an acknowledgement that has failed may still have taken effect.
            let job = patient_client(self.cluster.bootstrap()).produce(TOPIC, 0, &values("job", 1, 10))?;
            let offsets = Vec::from_iter(self.worker.fetch(500)?.iter().map(|delivered| delivered.offset));
            redelivered.extend(offsets.iter().copied().filter(|offset| self.accepted_offsets.contains(offset)));
            ensure!(!offsets.is_empty(), "no job is delivered");

            let ranges = Vec::from_iter(offsets.iter().map(|offset| (*offset, *offset, &[ACCEPT][..])));
            ensure_eq!(self.worker.try_acknowledge(&ranges)?, ErrorCode::None);
            self.accepted_offsets.extend(&offsets);
            Ok(offsets.contains(&job).then_some(()))
        })?;
        ensure!(redelivered.is_empty(), "the accepted jobs {redelivered:?} were delivered again");
        Ok(())
    }
}
