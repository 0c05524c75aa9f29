//! CreateTopics, CreatePartitions and DeleteTopics.

use odradek_tests::differential::Pair;
use odradek_wire::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use odradek_wire::create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig};
use odradek_wire::delete_topics_request::DeleteTopicState;
use odradek_wire::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    Uuid,
};

use super::{create, level_min_insync_replicas, prepare, topic, with_configs};

pub fn compare(pair: &mut Pair) -> anyhow::Result<()> {
    create_topics(pair)?;
    create_partitions(pair)?;
    delete_topics(pair)
}

fn named(what: &str, version: i16) -> String {
    format!("{what}-{version}")
}

/// Ids differ. The configs are in the order of a hash table.
pub(super) fn level_created(answer: &mut CreateTopicsResponse) {
    for topic in &mut answer.topics {
        topic.topic_id = Default::default();
        // Apache Kafka speaks of cordons even where there is none. It prints a list in brackets where a value stands otherwise.
        if let Some(message) = &mut topic.error_message {
            let told = message.replace(" or some brokers have all their log directories cordoned", "");
            *message = told.replace("[nonsense]", "nonsense").as_str().into();
        }
        if let Some(configs) = &mut topic.configs {
            // Apache Kafka has no balancer and no journal, and validates no schemas.
            configs.retain(|config| !config.name.starts_with("confluent."));
            configs
                .retain(|config| !["odradek.balance.enable", "odradek.write.caching"].contains(&config.name.as_str()));
            configs.sort_by(|a, b| a.name.cmp(&b.name));
            level_min_insync_replicas(
                configs.iter_mut().map(|config| (config.name.as_str(), &mut config.config_source)),
            );
        }
    }
    answer.topics.sort_by(|a, b| a.name.cmp(&b.name));
}

fn create_topics(pair: &mut Pair) -> anyhow::Result<()> {
    pair.same("a new topic", |v| create(vec![topic(&named("new", v), 3, 1)], false), level_created)?;
    pair.same("it exists", |v| create(vec![topic(&named("new", v), 3, 1)], false), level_created)?;
    pair.same("only validated", |v| create(vec![topic(&named("validated", v), 3, 1)], true), level_created)?;
    pair.same("no partitions", |v| create(vec![topic(&named("none", v), 0, 1)], false), level_created)?;
    pair.same("too few brokers", |v| create(vec![topic(&named("wide", v), 1, 2)], false), level_created)?;
    pair.same("a wrong name", |v| create(vec![topic(&named("wrong/name", v), 1, 1)], false), level_created)?;
    pair.same("an empty name", |_| create(vec![topic("", 1, 1)], false), level_created)?;
    pair.same("no topics", |_| create(Vec::new(), false), level_created)?;
    let twice = |v| create(vec![topic(&named("twice", v), 1, 1), topic(&named("twice", v), 1, 1)], false);
    pair.same("a name twice", twice, level_created)?;
    let with_config = |name: &'static str, value: &'static str| {
        move |v: i16| {
            let config = CreatableTopicConfig { name: name.into(), value: Some(value.into()), ..Default::default() };
            create(vec![CreatableTopic { configs: vec![config], ..topic(&format!("{name}-{value}-{v}"), 1, 1) }], false)
        }
    };
    pair.same("a config", with_config("retention.ms", "1000"), level_created)?;
    pair.same("an unknown config", with_config("no.such.config", "1"), level_created)?;
    pair.same("a wrong config", with_config("retention.ms", "soon"), level_created)?;
    pair.same("a config out of range", with_config("segment.bytes", "3"), level_created)?;
    let assigned = |brokers: &'static [i32], partition| {
        move |v: i16| {
            let assignment = CreatableReplicaAssignment {
                partition_index: partition,
                broker_ids: brokers.to_vec(),
                ..Default::default()
            };
            let name = format!("assigned-{partition}-{}-{v}", brokers.len());
            create(vec![CreatableTopic { assignments: vec![assignment], ..topic(&name, -1, -1) }], false)
        }
    };
    pair.same("assigned", assigned(&[1], 0), level_created)?;
    pair.same("assigned to a broker twice", assigned(&[1, 1], 0), level_created)?;
    pair.same("assigned to an unknown broker", assigned(&[1, 2, 3], 0), level_created)?;
    pair.same("assigned to nobody", assigned(&[], 0), level_created)?;
    pair.same("assigned with a gap", assigned(&[1], 1), level_created)?;
    let assigned_and = |partitions: i32, replication: i16| {
        move |v: i16| {
            let assignment =
                CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1], ..Default::default() };
            let name = format!("assigned-and-{partitions}-{replication}-{v}");
            create(
                vec![CreatableTopic { assignments: vec![assignment], ..topic(&name, partitions, replication) }],
                false,
            )
        }
    };
    pair.same("assigned and counted", assigned_and(1, -1), level_created)?;
    pair.same("assigned and replicated", assigned_and(-1, 1), level_created)?;
    let uneven = |v: i16| {
        let assignment = |partition_index| CreatableReplicaAssignment {
            partition_index,
            broker_ids: vec![1; usize::from(partition_index == 0)],
            ..Default::default()
        };
        let assignments = vec![assignment(0), assignment(1)];
        create(vec![CreatableTopic { assignments, ..topic(&named("uneven", v), -1, -1) }], false)
    };
    pair.same("an uneven assignment", uneven, level_created)?;
    let repeated = |v: i16| {
        let assignment = CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1], ..Default::default() };
        let assignments = vec![assignment.clone(), assignment];
        create(vec![CreatableTopic { assignments, ..topic(&named("repeated", v), -1, -1) }], false)
    };
    pair.same("a partition assigned twice", repeated, level_created)?;
    pair.same("by default", |v| create(vec![topic(&named("default", v), -1, -1)], false), level_created)?;
    pair.same("minus two partitions", |v| create(vec![topic(&named("minus", v), -2, 1)], false), level_created)?;
    pair.same("no replicas", |v| create(vec![topic(&named("zero", v), 1, 0)], false), level_created)?;
    pair.same("minus two replicas", |v| create(vec![topic(&named("minus", v), 1, -2)], false), level_created)?;
    pair.same("too many partitions", |v| create(vec![topic(&named("many", v), 10_001, 1)], true), level_created)?;
    let many = |v| create(vec![topic(&named("many", v), 6_000, 1), topic(&named("many-more", v), 6_000, 1)], true);
    pair.same("too many partitions in all", many, level_created)?;
    let long = "n".repeat(250);
    pair.same("a long name", |_| create(vec![topic(&long, 1, 1)], false), level_created)?;
    pair.same("a dot", |_| create(vec![topic(".", 1, 1)], false), level_created)?;
    pair.same("two dots", |_| create(vec![topic("..", 1, 1)], false), level_created)?;
    pair.same("the metadata log", |_| create(vec![topic("__cluster_metadata", 1, 1)], true), level_created)?;
    prepare(pair, vec![topic("collides.here", 1, 1)])?;
    pair.same("a collision", |_| create(vec![topic("collides_here", 1, 1)], false), level_created)?;
    let colliding = |v| create(vec![topic(&named("new.one", v), 1, 1), topic(&named("new_one", v), 1, 1)], false);
    pair.same("new topics that collide with each other", colliding, level_created)?;
    let several = |v| {
        let topics = [topic(&named("several-a", v), 2, 1), topic(&named("several/b", v), 2, 1)];
        create([topics.to_vec(), vec![topic(&named("several-c", v), 1, 7)]].concat(), false)
    };
    pair.same("some of several", several, level_created)?;
    let without_value = |v| {
        let config = CreatableTopicConfig { name: "retention.ms".into(), value: None, ..Default::default() };
        create(vec![CreatableTopic { configs: vec![config], ..topic(&named("null", v), 1, 1) }], false)
    };
    pair.same("a config without value", without_value, level_created)?;
    for (at, configs) in WRONG_CONFIGS.iter().enumerate() {
        let request = |v| create(vec![with_configs(topic(&format!("wrong-{at}-{v}"), 1, 1), configs)], false);
        pair.same(&format!("{configs:?}"), request, level_created)?;
    }
    for (at, configs) in RIGHT_CONFIGS.iter().enumerate() {
        let request = |v| create(vec![with_configs(topic(&format!("right-{at}-{v}"), 1, 1), configs)], true);
        pair.same(&format!("{configs:?}"), request, level_created)?;
    }
    Ok(())
}

/// Each refused for a reason of its own.
const WRONG_CONFIGS: &[&[(&str, &str)]] = &[
    &[("cleanup.policy", "forget")],
    &[("cleanup.policy", "")],
    &[("compression.type", "brotli")],
    &[("min.insync.replicas", "0")],
    &[("min.cleanable.dirty.ratio", "1.5")],
    &[("min.cleanable.dirty.ratio", "half")],
    &[("preallocate", "perhaps")],
    &[("message.timestamp.type", "Never")],
    &[("min.compaction.lag.ms", "20"), ("max.compaction.lag.ms", "10")],
    &[("max.message.bytes", "-1")],
    &[("max.message.bytes", "2147483648")],
    &[("segment.ms", "0")],
    &[("retention.ms", "-2")],
    &[("local.retention.ms", "10"), ("retention.ms", "5")],
    &[("local.retention.bytes", "10"), ("retention.bytes", "5")],
    &[("compression.gzip.level", "10")],
    &[("compression.zstd.level", "100")],
    &[("leader.replication.throttled.replicas", "nonsense")],
    &[("remote.storage.enable", "true")],
    &[("unclean.leader.election.enable", "yes")],
    &[("index.interval.bytes", "-1")],
    &[("flush.messages", "0")],
];

const RIGHT_CONFIGS: &[&[(&str, &str)]] = &[
    &[("cleanup.policy", "compact,delete"), ("compression.type", "zstd"), ("compression.zstd.level", "5")],
    &[("cleanup.policy", "compact , delete")],
    &[("preallocate", "TRUE")],
    &[("max.message.bytes", " 1000 ")],
    &[("min.cleanable.dirty.ratio", "0.25"), ("segment.bytes", "1048576")],
    &[("leader.replication.throttled.replicas", "0:1,1:1"), ("follower.replication.throttled.replicas", "*")],
    &[("message.timestamp.type", "LogAppendTime"), ("unclean.leader.election.enable", "true")],
    &[("min.insync.replicas", "3")],
];

fn level_partitions(answer: &mut CreatePartitionsResponse) {
    answer.results.sort_by(|a, b| a.name.cmp(&b.name));
}

fn create_partitions(pair: &mut Pair) -> anyhow::Result<()> {
    let versions = pair.asked_versions::<CreatePartitionsRequest>()?;
    prepare(pair, versions.flat_map(|v| [topic(&named("grows", v), 2, 1), topic(&named("stays", v), 2, 1)]).collect())?;
    let grow = |name: &'static str, count: i32, assignments: Option<&'static [&'static [i32]]>, validate_only: bool| {
        move |v: i16| {
            let assignments = assignments.map(|assignments| {
                let each = assignments
                    .iter()
                    .map(|brokers| CreatePartitionsAssignment { broker_ids: brokers.to_vec(), ..Default::default() });
                each.collect()
            });
            let topic = CreatePartitionsTopic {
                name: named(name, v).as_str().into(),
                count,
                assignments,
                ..Default::default()
            };
            CreatePartitionsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only, ..Default::default() }
        }
    };
    pair.same("only validated", grow("grows", 3, None, true), level_partitions)?;
    pair.same("one more", grow("grows", 3, None, false), level_partitions)?;
    pair.same("as many as there are", grow("grows", 3, None, false), level_partitions)?;
    pair.same("fewer", grow("grows", 1, None, false), level_partitions)?;
    pair.same("none", grow("grows", 0, None, false), level_partitions)?;
    pair.same("minus one", grow("grows", -1, None, false), level_partitions)?;
    pair.same("more, assigned", grow("grows", 4, Some(&[&[1]]), false), level_partitions)?;
    pair.same("an unknown topic", grow("missing", 3, None, false), level_partitions)?;
    pair.same("too few assignments", grow("stays", 4, Some(&[&[1]]), false), level_partitions)?;
    pair.same("too many assignments", grow("stays", 3, Some(&[&[1], &[1]]), false), level_partitions)?;
    pair.same("no assignments", grow("stays", 3, Some(&[]), false), level_partitions)?;
    pair.same("an empty assignment", grow("stays", 3, Some(&[&[]]), false), level_partitions)?;
    pair.same("an unknown broker", grow("stays", 3, Some(&[&[7]]), false), level_partitions)?;
    pair.same("a broker twice", grow("stays", 3, Some(&[&[1, 1]]), false), level_partitions)?;
    pair.same("another replication factor", grow("stays", 4, Some(&[&[1], &[1, 2]]), false), level_partitions)?;
    pair.same("too many more", grow("stays", 10_003, None, true), level_partitions)?;
    let twice = |v: i16| {
        let mut request = grow("stays", 3, None, false)(v);
        request.topics.push(request.topics[0].clone());
        request
    };
    pair.same("a topic twice", twice, level_partitions)?;
    pair.same("no topics", |_| CreatePartitionsRequest { timeout_ms: 1000, ..Default::default() }, level_partitions)
}

fn level_deleted(answer: &mut DeleteTopicsResponse) {
    // Kafka shuffles its answers on purpose.
    answer.responses.sort_by_key(|topic| (topic.name.clone(), topic.topic_id.0));
}

fn delete_topics(pair: &mut Pair) -> anyhow::Result<()> {
    let versions = pair.asked_versions::<DeleteTopicsRequest>()?;
    let made = |v| [topic(&named("gone", v), 1, 1), topic(&named("gone-twice", v), 1, 1)];
    prepare(pair, versions.clone().flat_map(made).collect())?;
    for name in versions.flat_map(|v| [named("gone", v), named("gone-twice", v)]) {
        pair.topic_ids(&name)?;
    }
    let delete = |names: &'static [&'static str]| {
        move |v: i16| {
            let names = names.iter().map(|name| named(name, v).as_str().into());
            let mut request = DeleteTopicsRequest { timeout_ms: 10_000, ..Default::default() };
            if v < 6 {
                request.topic_names = names.collect();
            } else {
                let named = |name| DeleteTopicState { name: Some(name), ..Default::default() };
                request.topics = names.map(named).collect();
            }
            request
        }
    };
    pair.same("a topic", delete(&["gone"]), level_deleted)?;
    pair.same("a topic that is gone", delete(&["gone"]), level_deleted)?;
    pair.same("a topic twice", delete(&["gone-twice", "gone-twice"]), level_deleted)?;
    pair.same("an unknown topic", delete(&["never-was"]), level_deleted)?;
    pair.same("an unknown topic twice", delete(&["never-was", "never-was"]), level_deleted)?;
    pair.same("one of two", delete(&["gone-twice", "never-was"]), level_deleted)?;
    pair.same("a wrong name", delete(&["no/name"]), level_deleted)?;
    pair.same("no topics", delete(&[]), level_deleted)?;
    prepare(pair, vec![topic("gone-by-id", 1, 1), topic("gone-by-both", 1, 1)])?;
    let by = |name: Option<&str>, topic_id| DeleteTopicsRequest {
        topics: vec![DeleteTopicState { name: name.map(Into::into), topic_id, ..Default::default() }],
        timeout_ms: 10_000,
        ..Default::default()
    };
    let (kafka, ours) = pair.topic_ids("gone-by-both")?;
    let name = Some("gone-by-both");
    pair.same_at("by name and id", 6, &by(name, kafka), &by(name, ours), level_deleted)?;
    let both = |id| {
        let mut request = by(None, id);
        request.topics.push(by(name, Uuid::ZERO).topics[0].clone());
        request
    };
    pair.same_at("one topic by name and by id", 6, &both(kafka), &both(ours), level_deleted)?;
    let twice = |id| {
        let mut request = by(None, id);
        request.topics.push(request.topics[0].clone());
        request
    };
    pair.same_at("an id twice", 6, &twice(kafka), &twice(ours), level_deleted)?;
    let (kafka, ours) = pair.topic_ids("gone-by-id")?;
    pair.same_at("by id", 6, &by(None, kafka), &by(None, ours), level_deleted)?;
    pair.same_at("an id that is gone", 6, &by(None, kafka), &by(None, ours), level_deleted)?;
    let unknown = by(None, Uuid([7; 16]));
    pair.same_at("an unknown id", 6, &unknown, &unknown, level_deleted)?;
    let neither = by(None, Uuid::ZERO);
    pair.same_at("neither name nor id", 6, &neither, &neither, level_deleted)
}
