//! `consume --group`: gives the readers the partitions that the group assigns, and commits records after they were printed.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::kafka::group::GroupClient;
use odradek_client::kafka::member::GroupMember;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_terminal::output;

use super::reader::TopicReader;

/// The time between heartbeats, and between commits.
const INTERVAL: Duration = Duration::from_secs(1);

pub struct GroupMembership {
    member: GroupMember,
    world: World,
    /// By topic and partition. No topic's map is empty.
    uncommitted: BTreeMap<String, BTreeMap<i32, i64>>,
    heartbeat_at: Instant,
}

impl GroupMembership {
    /// There is at least one reader.
    pub fn new(readers: &[TopicReader], group: &str) -> Self {
        let cluster = &readers[0].consumer.cluster;
        let topics = readers.iter().map(|reader| reader.topic().into()).collect();
        let member = GroupMember::new(GroupClient::new(cluster, group), topics);
        let world = cluster.brokers.world.clone();
        Self { member, uncommitted: BTreeMap::new(), heartbeat_at: world.instant(), world }
    }

    /// Takes part in a rebalance, and moves the readers to the group's offsets.
    pub async fn join(&mut self, readers: &mut [TopicReader]) -> Result<(), ClientError> {
        readers[0].progress.show("waiting for the group to assign partitions");
        let assignment = self.member.join().await?;
        readers[0].progress.clear();
        if assignment.is_empty() {
            output::note("the group's other members hold all partitions; --peek reads without joining");
        }
        for reader in readers {
            let partitions = assignment.get(reader.topic()).map_or(&[][..], Vec::as_slice);
            let committed = self.member.client.committed(reader.topic(), partitions).await?;
            reader.is_group_member = true;
            // A first position is committed, too. Otherwise the next run would start at a later `latest`.
            let starts = reader.resume(partitions, &committed).into_iter();
            self.note(reader.topic(), starts.filter(|(partition, _)| !committed.contains_key(partition)));
        }
        self.heartbeat_at = self.world.instant() + INTERVAL;
        Ok(())
    }

    /// Commits and sends a heartbeat when they are due. False if the member must join again.
    pub async fn is_current(&mut self) -> Result<bool, ClientError> {
        if self.world.instant() < self.heartbeat_at {
            return Ok(true);
        }
        let is_current = self.commit().await? && self.member.is_current().await?;
        self.heartbeat_at = self.world.instant() + INTERVAL;
        Ok(is_current)
    }

    pub fn note_printed(&mut self, topic: &str, found: &[FetchedRecords]) {
        self.note(topic, found.iter().map(|fetched| (fetched.partition, fetched.offsets.end)));
    }

    fn note(&mut self, topic: &str, offsets: impl Iterator<Item = (i32, i64)>) {
        for (partition, offset) in offsets {
            self.uncommitted.entry(topic.to_owned()).or_default().insert(partition, offset);
        }
    }

    pub async fn leave(mut self) -> Result<(), ClientError> {
        self.commit().await?;
        self.member.leave().await;
        Ok(())
    }

    /// False if the group has refused the commit, because it rebalances.
    async fn commit(&mut self) -> Result<bool, ClientError> {
        let is_accepted = self.uncommitted.is_empty() || self.member.commit(&self.uncommitted).await?;
        if !is_accepted {
            output::note("the group rebalanced before the last records were committed; it will read them again");
        }
        self.uncommitted.clear();
        Ok(is_accepted)
    }
}

/// Moves the readers to a group's offsets.
pub async fn peek(readers: &mut [TopicReader], group: &str) -> Result<(), ClientError> {
    for reader in readers {
        let cluster = &reader.consumer.cluster;
        let partitions = cluster.select_partitions(&[])?;
        let committed = GroupClient::new(cluster, group).committed(&cluster.topic, &partitions).await?;
        if committed.is_empty() {
            let message =
                format!("group {group} has no offsets in {}; `odradek group list` shows all groups", cluster.topic);
            return Err(ClientError::new(ErrorKind::NotFound, message));
        }
        reader.resume(&reader.partitions(), &committed);
    }
    Ok(())
}
