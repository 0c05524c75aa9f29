//! Combines the latest reading of each part of the cluster's state into a snapshot, and has `insight::health` evaluate
//! it. Does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use odradek_common::config::HostPort;
use odradek_common::{BrokerId, TopicId};
use odradek_operations::cluster::{Image, evidence, facts};
use odradek_operations::insight::ReaderClock;
use odradek_operations::insight::disks::{DirectoryFacts, ReplicaFacts};
use odradek_operations::insight::evidence::{
    BrokerState, ControllerReport, NodeEvidence, NodeStates, ReadingTime, RollCall,
};
use odradek_operations::insight::health::{ClusterFacts, HealthFinding, TopicFacts, needs_person};
use odradek_operations::insight::lag::GroupLag;
use odradek_proto::admin::TransactionDescription;

use super::configs::ConfigReading;
use super::logs::{DirectoryReading, OffsetReading, PartitionOffsets, ReplicaReading};
use super::metadata::MetadataReading;
use super::snapshot::*;
use super::traffic::TrafficReading;

const FORECAST_DAYS: u64 = 365;

/// The latest polled data for each part of one cluster's state, from which snapshots are built.
#[derive(Default)]
pub(super) struct ClusterReadings {
    pub metadata: Option<MetadataReading>,
    pub quorum: Option<QuorumSummary>,
    pub controllers: ControllerReport,
    pub roll_call: RollCall,
    pub traffic: Option<TrafficReading>,
    /// The log directories of each broker, by broker ID.
    pub disks: BTreeMap<i32, Vec<DirectoryReading>>,
    pub offsets: OffsetReading,
    pub groups: BTreeMap<String, GroupSummary>,
    pub transactions: Vec<TransactionDescription>,
    pub configs: ConfigReading,
    pub gaps: BTreeMap<ClusterPart, ReadingGap>,
    /// An outage that has ended, and the parts about nodes that have not been read since. Snapshots show the outage until
    /// they have, because their older readings would look like failed nodes.
    pub ending_outage: Option<(ReadingGap, BTreeSet<ClusterPart>)>,
    pub read_parts: BTreeSet<ClusterPart>,
    pub times: BTreeMap<ClusterPart, ReadingTime>,
}

/// Maps a topic ID to the topic's index in `ClusterSnapshot::topics`.
type TopicPositions = HashMap<TopicId, usize>;

impl ClusterReadings {
    pub fn snapshot(&self, now_ms: i64, late_ms: i64, is_limited: bool) -> ClusterSnapshot {
        let clock = ReaderClock { now_ms, format: |time_ms, _| odradek_client::text::time::format(time_ms) };
        let group = |known: &GroupSummary| GroupSummary {
            is_late: needs_person(&known.lag, late_ms, clock),
            trouble: known.lag.trouble(late_ms, now_ms),
            ..known.clone()
        };
        let mut snapshot = ClusterSnapshot {
            taken_ms: now_ms,
            quorum: self.quorum.clone(),
            groups: self.groups.values().map(group).collect(),
            transactions: self.transactions.clone(),
            gaps: self.gaps_at(now_ms),
            times: self.times.clone(),
            is_limited,
            read_parts: self.read_parts.clone(),
            late_ms,
            ..Default::default()
        };

        let facts = self.metadata.as_ref().map(|metadata| self.add_metadata(&mut snapshot, metadata));
        if let Some(mut facts) = facts.filter(|_| snapshot.outage().is_none()) {
            facts.groups = snapshot.groups.iter().filter(|it| it.trouble.is_some()).map(|it| it.lag.clone()).collect();
            GroupLag::sort(&mut facts.groups);
            if snapshot.is_fresh(ClusterPart::Quorum) {
                facts.node_troubles = snapshot.node_troubles();
                facts.balance = snapshot.balance_problems().unwrap_or_default();
            }
            facts.open_losses = snapshot.open_losses().cloned();
            let gaps: BTreeSet<_> =
                HEALTH_PARTS.iter().filter_map(|part| Some(&snapshot.gap(*part)?.message)).collect();
            facts.gaps = gaps.into_iter().cloned().collect();
            (snapshot.safety, snapshot.findings) = (facts.safety(), facts.findings(late_ms, clock));
        } else if let Some(outage) = snapshot.outage() {
            snapshot.findings = vec![HealthFinding::of_gap(&outage.message)];
        }
        snapshot
    }

    fn gaps_at(&self, now_ms: i64) -> Vec<ReadingGap> {
        let expired =
            self.times.iter().filter(|(part, time)| time.is_expired(now_ms) && !self.gaps.contains_key(*part));
        let expired = expired.map(|(part, time)| ReadingGap::of_expiry(*part, time.at_ms));
        let ending = self.ending_outage.iter().filter(|(_, unread)| !unread.is_empty()).map(|(gap, _)| gap);
        self.gaps.values().chain(ending).cloned().chain(expired).collect()
    }

    fn judge_nodes(&self, snapshot: &ClusterSnapshot, metadata: &MetadataReading) -> NodeStates {
        let time = |part| self.times.get(&part).copied().filter(|_| snapshot.is_fresh(part));
        let has_controllers = metadata.kind == Some(ClusterKind::Odradek) || self.quorum.is_some();
        let evidence = NodeEvidence {
            stored: snapshot.outage().is_none().then(|| evidence::stored_brokers(&metadata.image)),
            controllers: time(ClusterPart::Quorum).map(|time| (&self.controllers, time)),
            expects_controllers: has_controllers && !snapshot.is_limited,
            roll_call: time(ClusterPart::Brokers).map(|time| (&self.roll_call, time)),
        };
        evidence.judge(snapshot.taken_ms)
    }

    /// Adds the brokers and topics to `snapshot`, and returns the facts about them that the health check needs.
    fn add_metadata(&self, snapshot: &mut ClusterSnapshot, metadata: &MetadataReading) -> ClusterFacts {
        let image = &metadata.image;
        (snapshot.cluster_id, snapshot.kind) = (metadata.cluster_id.clone(), metadata.kind);
        let nodes = self.judge_nodes(snapshot, metadata);
        snapshot.nodes = nodes.clone();

        let topic_facts =
            facts::of_topics(image, &nodes, &metadata.moves, |topic| self.configs.get(&topic.id)?.min_isr);
        snapshot.topics = self.topics(image, &topic_facts);
        let mut facts = ClusterFacts { nodes, topics: Some(topic_facts), ..Default::default() };

        let positions: TopicPositions = snapshot.topics.iter().enumerate().map(|(at, topic)| (topic.id, at)).collect();
        for group in &snapshot.groups {
            for at in group.topics.iter().filter_map(|name| positions.get(&image.topic_id(name)?)) {
                snapshot.topics[*at].groups.push(group.name.clone());
            }
        }

        let mut brokers = brokers(metadata, &facts.nodes);
        for broker in brokers.values_mut() {
            for reading in self.disks.get(&broker.id).into_iter().flatten() {
                let directory = self.add_sizes(reading, &mut snapshot.topics, &positions);
                let disk = disk(&directory, broker.is_alive, snapshot.taken_ms);
                *broker.bytes.get_or_insert(0) += disk.bytes;
                broker.disks.push(disk);
                facts.directories.extend(broker.is_alive.then_some(directory));
            }
        }

        if snapshot.outage().is_none() {
            match &self.traffic {
                Some(traffic) if traffic.is_counted => add_counted_rates(traffic, &mut snapshot.topics, &mut brokers),
                Some(_) => self.add_estimated_rates(&mut snapshot.topics, &mut brokers),
                None => {}
            }
            snapshot.rates = TrafficRates::ZERO;
            brokers.values().filter(|broker| broker.is_alive).for_each(|broker| snapshot.rates.add(broker.rates));
        }
        snapshot.brokers = brokers.into_values().collect();
        facts
    }

    fn offsets_of(&self, topic: TopicId, index: usize) -> PartitionOffsets {
        self.offsets.get(&topic).and_then(|partitions| partitions.get(index)).copied().unwrap_or_default()
    }

    fn topics(&self, image: &Image, facts: &[TopicFacts]) -> Vec<TopicSummary> {
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
        let topics = image.topics_by_name().zip(facts).map(|(topic, facts)| {
            let offsets = |index| self.offsets_of(topic.id, index);
            let partitions = topic.partitions().enumerate().map(|(index, (_, partition))| PartitionSummary {
                leader: partition.has_leader().then_some(partition.leader.0),
                replicas: ids(&partition.replicas),
                isr: ids(&partition.isr),
                start_offset: offsets(index).start,
                end_offset: offsets(index).end,
                records_per_second: offsets(index).records_per_second,
                bytes: None,
            });

            let configs = self.configs.get(&topic.id);
            let producers = self.traffic.as_ref().and_then(|traffic| traffic.producers.get(&facts.name));
            TopicSummary {
                name: facts.name.clone(),
                id: topic.id,
                is_internal: facts.is_internal,
                records: (0..partitions.len()).map(|index| offsets(index).records()).sum(),
                partitions: partitions.collect(),
                producers: producers.cloned().unwrap_or_default(),
                retention: configs.and_then(|configs| configs.retention),
                min_isr: configs.and_then(|configs| configs.min_isr),
                own_configs: configs.map(|configs| configs.own.clone()).unwrap_or_default(),
                offline: facts.offline,
                below_min_isr: facts.below_min_isr,
                under_replicated: facts.under_replicated,
                unconfirmed: facts.unconfirmed,
                ..Default::default()
            }
        });
        topics.collect()
    }

    /// Adds the sizes of a log directory's replicas to their topics. Returns the directory's facts, listing only its
    /// non-empty replicas.
    fn add_sizes(
        &self,
        reading: &DirectoryReading,
        topics: &mut [TopicSummary],
        positions: &TopicPositions,
    ) -> DirectoryFacts {
        let mut directory = reading.facts.clone();
        let mut owners = Vec::new();
        for &ReplicaReading { topic: id, partition: index, bytes, bytes_per_second, copy } in &reading.replicas {
            let Some(topic) = positions.get(&id).map(|at| &mut topics[*at]) else { continue };
            let Some(partition) = topic.partitions.get_mut(index as usize) else { continue };
            partition.bytes = partition.bytes.max(Some(bytes));
            *topic.bytes.get_or_insert(0) += bytes;

            // Do not forecast growth until the topic's retention is known.
            let offsets = self.offsets_of(id, index as usize);
            let shares = offsets.recent_shares().filter(|_| topic.retention.is_some());
            let [last_day_bytes, last_hour_bytes] =
                shares.unwrap_or_default().map(|share| (bytes as f64 * share) as u64);
            let replica = ReplicaFacts {
                topic: String::new(),
                partition: index,
                bytes,
                last_day_bytes,
                last_hour_bytes,
                projected_day_bytes: shares.map_or(0, |_| (bytes as f64 * offsets.projected_day_share) as u64),
                bytes_per_second: topic.retention.map_or(0, |_| bytes_per_second),
                copy,
                retention: topic.retention.unwrap_or_default(),
            };

            if shares.is_some() {
                topic.growth_per_day.get_or_insert(0);
            }
            if bytes > 0 {
                directory.replicas.push(ReplicaFacts { topic: topic.name.clone(), ..replica });
                owners.push(positions[&id]);
            }
        }

        for (owner, (_, bytes)) in owners.into_iter().zip(directory.growth_per_day()) {
            if let Some(growth) = &mut topics[owner].growth_per_day {
                *growth += bytes;
            }
        }
        directory
    }

    /// Estimates write rates for a cluster without traffic counters, such as Apache Kafka. The record rate comes from
    /// the log end offsets, and the byte rate from each partition's average record size.
    fn add_estimated_rates(&self, topics: &mut [TopicSummary], brokers: &mut BTreeMap<i32, BrokerSummary>) {
        let idle = TrafficRates { bytes_out: None, ..TrafficRates::ZERO };
        let of_brokers = if self.read_parts.contains(&ClusterPart::Offsets) { idle } else { TrafficRates::default() };
        brokers.values_mut().for_each(|broker| broker.rates = of_brokers);
        for topic in topics {
            topic.rates = idle;
            for (index, partition) in topic.partitions.iter().enumerate() {
                let Some(leader) = partition.leader.and_then(|id| brokers.get_mut(&id)) else { continue };
                let offsets = self.offsets_of(topic.id, index);
                let size =
                    partition.bytes.zip(offsets.records()).map(|(bytes, records)| bytes as f64 / records.max(1) as f64);
                let records_in = offsets.records_per_second;
                let bytes_in = records_in.zip(size).map(|(records, size)| records * size);
                let rates = TrafficRates { bytes_in, bytes_out: None, records_in };
                topic.rates.add(rates);

                // Internal topics do not count as producer traffic. Skip a new partition that has no rate yet, or it
                // would make its broker's rate unknown.
                if !topic.is_internal && (bytes_in.is_some() || self.gaps.contains_key(&ClusterPart::Offsets)) {
                    leader.rates.add(rates);
                }
            }
        }
    }
}

fn brokers(metadata: &MetadataReading, nodes: &NodeStates) -> BTreeMap<i32, BrokerSummary> {
    let down = metadata.down_since_ms.iter();
    let down =
        down.map(|(id, since)| (*id, BrokerSummary { id: *id, down_since_ms: Some(*since), ..Default::default() }));
    let mut brokers: BTreeMap<_, _> = down.collect();

    for registered in metadata.image.brokers() {
        let broker = brokers.entry(registered.id.0).or_default();
        let address =
            registered.endpoints.first().map(|one| HostPort { host: one.host.clone(), port: one.port }.to_string());
        (broker.id, broker.is_alive) =
            (registered.id.0, !registered.fenced && nodes.broker(registered.id.0) != BrokerState::Silent);
        (broker.address, broker.rack) = (address.unwrap_or_default(), registered.rack.clone());
    }

    for (_, _, partition) in metadata.image.partitions() {
        for id in &partition.replicas {
            brokers.entry(id.0).and_modify(|broker| {
                broker.replicas += 1;
                broker.leaders += usize::from(partition.leader == *id);
            });
        }
    }
    brokers
}

fn disk(directory: &DirectoryFacts, is_alive: bool, now_ms: i64) -> DiskSummary {
    let forecast = directory.forecast_within(FORECAST_DAYS).filter(|_| is_alive);
    DiskSummary {
        path: directory.path.clone(),
        is_offline: directory.is_offline,
        bytes: directory.replicas.iter().map(|replica| replica.bytes).sum(),
        kept_bytes: directory.kept_bytes,
        stray_bytes: directory.stray_bytes,
        free_bytes: directory.free_bytes,
        total_bytes: directory.total_bytes,
        integrity: directory.integrity.clone(),
        full_at_ms: forecast.as_ref().map(|forecast| now_ms + forecast.full_in_ms),
        growing_topic: forecast.map(|forecast| (forecast.topic, forecast.bytes_per_day)),
    }
}

/// Sets the rates of brokers and topics from the brokers' traffic counters. A topic's rates are known only if all its
/// leaders have reported.
fn add_counted_rates(
    traffic: &TrafficReading,
    topics: &mut [TopicSummary],
    brokers: &mut BTreeMap<i32, BrokerSummary>,
) {
    for broker in brokers.values_mut().filter(|broker| broker.is_alive) {
        broker.rates = traffic.brokers.get(&broker.id).copied().unwrap_or_default();
    }
    let idle = if traffic.has_unnamed_topics { TrafficRates::default() } else { TrafficRates::ZERO };
    for topic in topics {
        if topic.partitions.iter().filter_map(|partition| partition.leader).all(|id| traffic.brokers.contains_key(&id))
        {
            topic.rates = traffic.topics.get(&topic.name).copied().unwrap_or(idle);
        }
    }
}
