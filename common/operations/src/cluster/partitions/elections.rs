//! Requests leader elections, one page of partitions at a time, and previews unclean elections.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use odradek_client::admin::PAGE;
use odradek_client::error::ClientError;
use odradek_client::kafka::address_of;
use odradek_client::kafka::offsets::{ReplicaEnd, ReplicaEndQuery};
use odradek_client::kafka::traffic::WITHIN;
use odradek_common::TopicPartition;
use odradek_proto::admin::{
    DescribeTopicRequest, ElectLeadersRequest, ElectionType, PartitionDescription, PartitionName, PartitionOutcome,
};
use serde::Serialize;

use super::moves::with_progress;
use crate::cluster::topics::descriptions::add_eligible_leaders;
use crate::cluster::{BrokerClient, ClusterAdmin, selection};

/// The error for a partition that already has the requested leader. It does not count as a failure.
pub const NOT_NEEDED: &str = "ELECTION_NOT_NEEDED";

/// Elects leaders for `partitions`, and returns the outcome of each. `None` selects all partitions that need an
/// election. Set `confirms_loss` if the user has confirmed a preview of these unclean elections.
pub async fn elect(
    admin: &mut ClusterAdmin,
    election: ElectionType,
    partitions: Option<&[PartitionName]>,
    confirms_loss: bool,
) -> Result<Vec<PartitionOutcome>, ClientError> {
    let request = ElectLeadersRequest { election_type: Some(election.into()), confirms_loss, ..Default::default() };
    let Some(partitions) = partitions else {
        return Ok(admin.call("elections", ElectLeadersRequest { all: true, ..request }).await?.partitions);
    };
    let mut outcomes = Vec::new();
    for page in partitions.chunks(PAGE) {
        let response =
            admin.call("elections", ElectLeadersRequest { partitions: page.to_vec(), ..request.clone() }).await;
        outcomes.extend(response.map_err(|error| with_progress(error, outcomes.len(), partitions.len()))?.partitions);
    }
    Ok(outcomes)
}

/// Returns the offline partitions that are waiting for this broker, their last leader, although they have an ELR, as
/// `topic:partition`. They may lose records written with `acks=1` if another replica is elected instead.
pub async fn awaiting(admin: &mut ClusterAdmin, broker: i32) -> Result<Vec<String>, ClientError> {
    let mut names = Vec::new();
    for topic in selection::all_topics(admin, true).await?.into_iter().filter(|topic| topic.offline > 0) {
        let ask = DescribeTopicRequest { name: topic.name.clone(), ..Default::default() };
        let partitions = admin.call(&topic.name, ask).await?.partitions;
        let waiting = partitions.iter().filter(|one| one.leader < 0 && one.isr == [broker] && !one.elr.is_empty());
        names.extend(waiting.map(|one| format!("{}:{}", topic.name, one.partition)));
    }
    Ok(names)
}

/// What unclean elections would do.
#[derive(Debug, Default, Serialize)]
pub struct UncleanPreview {
    pub candidates: Vec<UncleanCandidate>,
    /// The number of partitions that stay offline, because all their replicas are down.
    pub stranded: usize,
}

/// A partition without a leader, and the replica that would become its leader.
#[derive(Debug, Serialize)]
pub struct UncleanCandidate {
    pub topic: String,
    pub partition: i32,
    pub broker: i32,
    /// The log end offset on that broker, if known. The partition loses any records from this offset on.
    pub end: Option<i64>,
    /// The replicas on brokers that are down.
    pub absent: Vec<i32>,
}

/// The ends of logs, by broker, topic and partition.
type ReplicaEnds = BTreeMap<(i32, String, i32), ReplicaEnd>;

impl UncleanPreview {
    /// Previews unclean elections for the leaderless partitions that `is_chosen` selects by topic and index.
    pub async fn read(brokers: &mut BrokerClient, is_chosen: impl Fn(&str, i32) -> bool) -> Result<Self, ClientError> {
        let metadata = brokers.metadata(None).await?;
        brokers.addresses = metadata.brokers.iter().filter_map(address_of).collect();
        let serving = BTreeSet::from_iter(brokers.broker_ids());

        let mut leaderless = Vec::new();
        // The partitions that may be waiting for their last leader, by topic and index. Their ELRs are read below.
        let mut waiting = BTreeMap::<String, BTreeMap<i32, PartitionDescription>>::new();
        for topic in &metadata.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            for one in topic.partitions.iter().filter(|one| one.leader_id < 0 && is_chosen(name, one.partition_index)) {
                leaderless.push((name, one.partition_index, &one.replica_nodes));
                if !one.isr_nodes.is_empty() {
                    waiting
                        .entry(name.to_owned())
                        .or_default()
                        .insert(one.partition_index, PartitionDescription::default());
                }
            }
        }

        add_eligible_leaders(brokers, &mut waiting).await?;
        let calls = Vec::from_iter(serving.iter().map(|id| ends_at(brokers, *id, &leaderless)));
        let ends = ReplicaEnds::from_iter(join_all(calls).await.into_iter().flatten());

        leaderless.sort();
        let candidates = leaderless.iter().filter_map(|(topic, index, replicas)| {
            let described = waiting.get(*topic).and_then(|partitions| partitions.get(index));
            let elr = described.map(|one| one.elr.as_slice()).unwrap_or_default();
            UncleanCandidate::of(topic, *index, replicas, elr, &serving, &ends)
        });
        let candidates = Vec::from_iter(candidates);
        Ok(Self { stranded: leaderless.len() - candidates.len(), candidates })
    }

    pub fn partitions(&self) -> Vec<PartitionName> {
        let candidates = self.candidates.iter();
        candidates.map(|one| PartitionName { topic: one.topic.clone(), partition: Some(one.partition) }).collect()
    }

    /// Returns the brokers that are down and whose return could avoid the data loss.
    pub fn absent(&self) -> Vec<i32> {
        let absent = self.candidates.iter().flat_map(|one| one.absent.iter().copied());
        BTreeSet::from_iter(absent).into_iter().collect()
    }
}

impl UncleanCandidate {
    /// Predicts the new leader by the controller's main rule, ignoring full disks and corruption: the first live
    /// replica that is in the ELR, or else the live replica with the highest last leader epoch and then the highest log
    /// end offset, and the first one on a tie. Only offsets are compared if a replica does not report its epoch.
    /// Returns `None` if all replicas are down.
    fn of(
        topic: &str,
        partition: i32,
        replicas: &[i32],
        elr: &[i32],
        serving: &BTreeSet<i32>,
        ends: &ReplicaEnds,
    ) -> Option<Self> {
        let (up, absent): (Vec<i32>, _) = replicas.iter().partition(|id| serving.contains(id));
        let eligible = up.iter().copied().find(|id| elr.contains(id));
        let up = eligible.map_or(up, |id| vec![id]);
        let logs = Vec::from_iter(up.into_iter().map(|id| (id, ends.get(&(id, topic.to_owned(), partition)))));
        let has_epochs = logs.iter().filter_map(|(_, end)| *end).all(|end| end.last_epoch.is_some());
        let rank = |end: &ReplicaEnd| (if has_epochs { end.last_epoch } else { None }, end.offset);
        let (broker, end) = logs.into_iter().rev().max_by_key(|(_, end)| end.map(rank))?;
        Some(Self { topic: topic.to_owned(), partition, broker, end: end.map(|end| end.offset), absent })
    }
}

/// Returns the ends of the logs on broker `id` for those of `partitions` (topic, index and replicas) that it hosts.
async fn ends_at(brokers: &BrokerClient, id: i32, partitions: &[(&str, i32, &Vec<i32>)]) -> ReplicaEnds {
    let Ok(peer) = brokers.peer(id) else { return ReplicaEnds::new() };
    let held = partitions.iter().filter(|(_, _, replicas)| replicas.contains(&id));
    let asked =
        held.map(|(topic, index, _)| (peer.clone(), TopicPartition::new(*topic, *index), ReplicaEndQuery)).collect();
    let answers = brokers.call_leaders(WITHIN, asked).await.partitions.into_iter();
    let ends = answers.filter_map(|(at, found)| Some(((id, at.topic, at.partition.0), found.ok()?)));
    ends.filter(|(_, end)| end.offset >= 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_serving_log_with_the_latest_epoch_and_then_the_highest_offset_is_the_candidate() {
        let candidate = |serving: &[i32], ends: &[(i32, Option<i32>, i64)]| {
            let ends = ends
                .iter()
                .map(|&(id, last_epoch, offset)| ((id, "t".to_owned(), 0), ReplicaEnd { last_epoch, offset }));
            let found =
                UncleanCandidate::of("t", 0, &[3, 2, 1], &[], &serving.iter().copied().collect(), &ends.collect())?;
            Some((found.broker, found.end, found.absent))
        };
        assert_eq!(candidate(&[4], &[]), None);
        assert_eq!(candidate(&[1, 2], &[]), Some((2, None, vec![3])));
        for (ends, broker, end) in [
            ([(1, Some(0), 20), (2, Some(0), 20)], 2, 20),
            ([(1, Some(0), 30), (2, Some(0), 20)], 1, 30),
            ([(1, Some(0), 30), (2, Some(1), 20)], 2, 20),
            ([(1, None, 30), (2, Some(1), 20)], 1, 30),
        ] {
            assert_eq!(candidate(&[1, 2], &ends), Some((broker, Some(end), vec![3])), "{ends:?}");
        }
        let eligible = UncleanCandidate::of("t", 0, &[3, 2, 1], &[1], &BTreeSet::from([1, 2]), &ReplicaEnds::new());
        assert_eq!(eligible.map(|found| found.broker), Some(1));
    }
}
