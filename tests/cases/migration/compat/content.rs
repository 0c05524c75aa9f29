//! Everything that a cluster serves of its stored state, as lines of text. Leaders, their epochs and the ISR are left out, because
//! they change with each start.

use std::collections::BTreeSet;

use anyhow::Context;
use odradek_records::{BatchHeader, HEADER_BYTES};
use odradek_tests::wire::batches;
use odradek_tests::{Cluster, client};
use odradek_wire::describe_configs_request::DescribeConfigsResource;
use odradek_wire::describe_producers_request::TopicRequest;
use odradek_wire::describe_producers_response::ProducerState;
use odradek_wire::describe_transactions_response::TransactionState;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};
use odradek_wire::fetch_response::PartitionData;
use odradek_wire::{
    ApiVersionsRequest, ConsumerGroupDescribeRequest, DescribeConfigsRequest, DescribeGroupsRequest,
    DescribeLogDirsRequest, DescribeProducersRequest, DescribeTransactionsRequest, FetchRequest, ListGroupsRequest,
    ListTransactionsRequest, MetadataRequest, OffsetFetchRequest,
};

use super::RECORDED_AT_MS;
use super::requests::{BROKER, CLIENT_METRICS, GROUP, TOPIC, ask, ask_broker};

/// The sources of configs that come from the metadata: of a topic, a broker, all brokers, client metrics, and a group.
const DYNAMIC_SOURCES: [i8; 5] = [1, 2, 3, 7, 8];

pub fn content(cluster: &Cluster) -> anyhow::Result<String> {
    let mut lines = Vec::new();
    let software = ("odradek-tests".into(), "1".into());
    let request = ApiVersionsRequest {
        client_software_name: software.0,
        client_software_version: software.1,
        ..Default::default()
    };
    let features = ask(cluster, 3, &request, |response| response.error_code)?.finalized_features;
    lines.extend(sorted(features.iter().map(|one| format!("feature {} {}", one.name, one.max_version_level))));
    for resource in
        [(BROKER, ""), (BROKER, "1"), (BROKER, "2"), (GROUP, "of-consumers"), (CLIENT_METRICS, "all-clients")]
    {
        lines.extend(configs(cluster, resource)?);
    }
    topics(cluster, &mut lines)?;
    groups(cluster, &mut lines)?;
    transactions(cluster, &mut lines)?;
    for broker in cluster.brokers() {
        let dirs = ask_broker(broker, 4, &DescribeLogDirsRequest { topics: None, ..Default::default() })?.results;
        for dir in dirs {
            let replicas = dir.topics.iter().flat_map(|topic| {
                let name =
                    |(index, is_future)| format!("{}-{index}{}", topic.name, if is_future { "(copy)" } else { "" });
                topic.partitions.iter().map(|one| (one.partition_index, one.is_future_key)).map(name)
            });
            let name = dir.log_dir.rsplit('/').next().unwrap_or_default();
            lines.push(format!("directory {}/{name}: {}", broker.name, sorted(replicas).join(" ")));
        }
    }
    Ok(lines.join("\n") + "\n")
}

fn sorted(lines: impl Iterator<Item = String>) -> Vec<String> {
    lines.collect::<BTreeSet<_>>().into_iter().collect()
}

fn configs(cluster: &Cluster, (kind, name): (i8, &str)) -> anyhow::Result<Vec<String>> {
    let resource = DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.into(),
        configuration_keys: None,
        ..Default::default()
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let response = ask(cluster, 4, &request, |response| response.results[0].error_code)?;
    let set = response.results[0].configs.iter().filter(|config| DYNAMIC_SOURCES.contains(&config.config_source));
    Ok(sorted(set.map(|one| {
        let value = one.value.as_deref().unwrap_or("hidden");
        format!("config of {kind}/{name} from source {}: {}={value}", one.config_source, one.name)
    })))
}

fn topics(cluster: &Cluster, lines: &mut Vec<String>) -> anyhow::Result<()> {
    let mut metadata = ask(cluster, 12, &MetadataRequest { topics: None, ..Default::default() }, |_| 0)?;
    lines.push(format!("cluster {}", metadata.cluster_id.as_deref().unwrap_or_default()));
    metadata.topics.sort_by_key(|topic| topic.name.as_deref().map(str::to_owned));
    for topic in &mut metadata.topics {
        let name = topic.name.as_deref().context("a name")?;
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        let replicas: Vec<_> = topic.partitions.iter().map(|partition| &partition.replica_nodes).collect();
        lines.push(format!("topic {name} {} on {replicas:?}", topic.topic_id));
        lines.extend(configs(cluster, (TOPIC, name))?);
        // Coordinators may append to the internal topics, and serve their content.
        for partition in topic.partitions.iter().filter(|_| !topic.is_internal) {
            let index = partition.partition_index;
            lines.extend(log(cluster, name, index)?.into_iter().map(|line| format!("{name}-{index} {line}")));
        }
    }
    Ok(())
}

pub fn fetch(
    cluster: &Cluster,
    (topic, partition): (&str, i32),
    from: i64,
    isolation: i8,
) -> anyhow::Result<PartitionData> {
    let partition =
        FetchPartition { partition, fetch_offset: from, partition_max_bytes: 1 << 20, ..Default::default() };
    let topics = vec![FetchTopic { topic: topic.into(), partitions: vec![partition], ..Default::default() }];
    let request = FetchRequest { topics, isolation_level: isolation, ..Default::default() };
    let mut response = ask(cluster, 12, &request, |response| response.responses[0].partitions[0].error_code)?;
    Ok(response.responses.remove(0).partitions.remove(0))
}

fn log(cluster: &Cluster, topic: &str, index: i32) -> anyhow::Result<Vec<String>> {
    let mut leader = client::Connection::open(&cluster.client().leader(topic, index)?.1)?;
    let start = leader.list_offset(topic, index, -2)?.2;
    let committed = fetch(cluster, (topic, index), start, 1)?;
    let end = committed.high_watermark;
    let mut lines = vec![format!("offsets {start} to {end}, stable to {}", committed.last_stable_offset)];
    let aborted = committed.aborted_transactions.iter().flatten();
    lines.extend(aborted.map(|one| format!("aborted: producer {} from {}", one.producer_id, one.first_offset)));
    let mut next = start;
    let mut epochs = BTreeSet::new();
    while next < end {
        let data = fetch(cluster, (topic, index), next, 0)?.records.and_then(|records| records.into_bytes());
        let data = data.filter(|data| !data.is_empty()).with_context(|| format!("{topic}-{index} at {next}"))?;
        for batch in batches(&data)? {
            let first = batch.base_offset;
            let last = batch.last_offset;
            let epoch = batch.leader_epoch;
            let crc = crc32c::crc32c(batch.bytes);
            next = last + 1;
            // A broker may skip the batches that compaction has emptied.
            if batch.bytes.len() == HEADER_BYTES {
                continue;
            }
            let attributes = BatchHeader::parse(batch.bytes)?.attributes.0;
            lines.push(format!("batch {first} to {last}, epoch {epoch}, attributes {attributes:#x}, crc {crc:08x}"));
            epochs.insert(epoch);
        }
    }
    for epoch in epochs {
        let (error, _, end) = leader.epoch_end(topic, index, epoch)?;
        lines.push(format!("epoch {epoch} ends at {end}, error {error}"));
    }
    for after_ms in [2, 105, 177] {
        let (error, _, offset, _) = leader.list_offset(topic, index, RECORDED_AT_MS + after_ms)?;
        lines.push(format!("time +{after_ms} ms is at {offset}, error {error}"));
    }
    lines.extend(sorted(producers(cluster, (topic, index))?.iter().map(|one| {
        let ProducerState { producer_id, producer_epoch, last_sequence, current_txn_start_offset: open, .. } = one;
        format!("producer {producer_id}, epoch {producer_epoch}, sequence {last_sequence}, open from {open}")
    })));
    Ok(lines)
}

pub fn producers(cluster: &Cluster, (topic, index): (&str, i32)) -> anyhow::Result<Vec<ProducerState>> {
    let topics = vec![TopicRequest { name: topic.into(), partition_indexes: vec![index], ..Default::default() }];
    let request = DescribeProducersRequest { topics, ..Default::default() };
    let mut response = ask(cluster, 0, &request, |response| response.topics[0].partitions[0].error_code)?;
    Ok(response.topics.remove(0).partitions.remove(0).active_producers)
}

fn groups(cluster: &Cluster, lines: &mut Vec<String>) -> anyhow::Result<()> {
    let mut listed = BTreeSet::new();
    for broker in cluster.brokers() {
        let groups = ask_broker(broker, 5, &ListGroupsRequest::default())?.groups;
        listed.extend(
            groups.iter().map(|one| [&one.group_id, &one.group_type, &one.group_state].map(|text| text.to_string())),
        );
    }
    for [group, kind, state] in listed {
        lines.push(format!("group {group}: {kind}, {state}"));
        let members =
            if kind == "consumer" { consumer_members(cluster, &group)? } else { classic_members(cluster, &group)? };
        lines.extend(members.into_iter().chain(offsets(cluster, &group)?).map(|line| format!("group {group} {line}")));
    }
    Ok(())
}

pub fn offsets(cluster: &Cluster, group: &str) -> anyhow::Result<Vec<String>> {
    let request = OffsetFetchRequest { group_id: group.into(), topics: None, ..Default::default() };
    let topics = ask(cluster, 7, &request, |response| response.error_code)?.topics;
    Ok(sorted(topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|one| {
            let offset = one.committed_offset;
            let epoch = one.committed_leader_epoch;
            let note = one.metadata.as_deref();
            format!("offset of {}-{}: {offset}, epoch {epoch}, {note:?}", topic.name, one.partition_index)
        })
    })))
}

fn classic_members(cluster: &Cluster, group: &str) -> anyhow::Result<Vec<String>> {
    let request = DescribeGroupsRequest { groups: vec![group.into()], ..Default::default() };
    let group = ask(cluster, 5, &request, |response| response.groups[0].error_code)?.groups.remove(0);
    Ok(sorted(group.members.iter().map(|one| {
        let id = &one.member_id;
        let instance = one.group_instance_id.as_deref();
        let protocol = &group.protocol_data;
        let subscription = one.member_metadata.escape_ascii();
        let assignment = one.member_assignment.escape_ascii();
        format!("member {id} {instance:?} of {}, {protocol}: {subscription} gets {assignment}", one.client_id)
    })))
}

fn consumer_members(cluster: &Cluster, group: &str) -> anyhow::Result<Vec<String>> {
    let request = ConsumerGroupDescribeRequest { group_ids: vec![group.into()], ..Default::default() };
    let group = ask(cluster, 0, &request, |response| response.groups[0].error_code)?.groups.remove(0);
    Ok(sorted(group.members.iter().map(|one| {
        let topics = sorted(one.subscribed_topic_names.iter().map(|name| name.to_string()));
        let assigned = one.assignment.topic_partitions.iter();
        let assigned = sorted(assigned.map(|topic| format!("{}{:?}", topic.topic_name, topic.partitions)));
        let id = &one.member_id;
        let epoch = one.member_epoch;
        let pattern = one.subscribed_topic_regex.as_deref();
        format!("member {id} in epoch {epoch}: {topics:?} and {pattern:?} gets {}", assigned.join(" "))
    })))
}

pub fn transaction(cluster: &Cluster, id: &str) -> anyhow::Result<TransactionState> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()], ..Default::default() };
    let mut response = ask(cluster, 0, &request, |response| response.transaction_states[0].error_code)?;
    Ok(response.transaction_states.remove(0))
}

fn transactions(cluster: &Cluster, lines: &mut Vec<String>) -> anyhow::Result<()> {
    let mut ids = BTreeSet::new();
    for broker in cluster.brokers() {
        let listed = ask_broker(broker, 0, &ListTransactionsRequest::default())?.transaction_states;
        ids.extend(listed.iter().map(|one| one.transactional_id.to_string()));
    }
    for id in ids {
        let found = transaction(cluster, &id)?;
        let topics = sorted(found.topics.iter().map(|topic| format!("{}{:?}", topic.topic, topic.partitions)));
        let TransactionState { transaction_state: state, producer_id, producer_epoch, .. } = &found;
        let start = found.transaction_start_time_ms;
        let timeout = found.transaction_timeout_ms;
        lines.push(format!(
            "transaction {id}: {state}, producer {producer_id}, epoch {producer_epoch}, from {start} for {timeout} ms, {topics:?}"
        ));
    }
    Ok(())
}
