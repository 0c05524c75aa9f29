//! Dynamic configs.

use odradek_common::{BrokerId, ErrorCode};
use odradek_controller_core::ApiError;
use odradek_controller_core::configs::{ConfigChange, ConfigOperation, ConfigReplacement};
use odradek_controller_core::effective::TopicSettings;
use odradek_controller_core::topics::NewTopic;
use odradek_metadata::proto::{ConfigRecord, Record, record::Kind};
use odradek_metadata::schema_registry::SCHEMA_REGISTRY_GENERATION;
use odradek_metadata::{ConfigResource, ResourceType};

use crate::cluster::{Cluster, settings};

pub fn alter(
    cluster: &mut Cluster,
    resource: &ConfigResource,
    operations: &[(&str, ConfigOperation)],
) -> Result<(), ApiError> {
    let operations = operations.iter().map(|(name, operation)| ((*name).to_owned(), operation.clone())).collect();
    let changes = [ConfigChange { resource: resource.clone(), operations }];
    cluster.run(|decider, context| decider.incremental_alter_configs(context, &changes, false)).remove(0).result
}

fn named(kind: ResourceType, name: &str) -> ConfigResource {
    ConfigResource { kind, name: name.into() }
}

pub fn set(value: &str) -> ConfigOperation {
    ConfigOperation::Set(value.to_owned())
}

#[test]
fn configs_change_one_by_one() {
    let (mut cluster, _) = Cluster::with_brokers(1);
    cluster.create_on("t", &[1]);
    let topic = ConfigResource::topic("t");
    let append = |items: &str| ConfigOperation::Append(items.to_owned());
    let subtract = |items: &str| ConfigOperation::Subtract(items.to_owned());
    for (name, operation, expected) in [
        ("retention.ms", set("5"), Some("5")),
        ("retention.ms", ConfigOperation::Delete, None),
        // The list starts from the default.
        ("cleanup.policy", append("compact"), Some("delete,compact")),
        ("cleanup.policy", subtract("delete"), Some("compact")),
    ] {
        alter(&mut cluster, &topic, &[(name, operation)]).expect("valid");
        assert_eq!(cluster.image.topic_config("t", name), expected);
        assert_eq!(cluster.record_kinds(), ["config"]);
    }
    alter(&mut cluster, &topic, &[("cleanup.policy", set("compact"))]).expect("valid");
    assert!(cluster.records.is_empty(), "the same value again");
    let broker = ConfigResource::broker(BrokerId(1));
    for _ in 0..2 {
        alter(&mut cluster, &broker, &[("log.cleaner.threads", set("2"))]).expect("valid");
        assert_eq!(cluster.record_kinds(), ["config"], "a broker reloads");
    }
    alter(&mut cluster, &ConfigResource::cluster(), &[("log.cleaner.threads", set("3"))]).expect("valid");
    assert_eq!(cluster.image.broker_config(BrokerId(1), "log.cleaner.threads"), Some("2"));
    assert_eq!(cluster.image.broker_config(BrokerId(2), "log.cleaner.threads"), Some("3"));
}

#[test]
fn wrong_configs_change_nothing() {
    let (mut cluster, _) = Cluster::with_brokers(1);
    cluster.create_on("t", &[1]);
    let topic = ConfigResource::topic("t");
    for (resource, operations, expected) in [
        (&topic, vec![("retention.ms", set("5")), ("no.such", set("1"))], ErrorCode::InvalidConfig),
        (&topic, vec![("retention.ms", set("x"))], ErrorCode::InvalidConfig),
        (&topic, vec![("retention.ms", ConfigOperation::Append("5".to_owned()))], ErrorCode::InvalidConfig),
        (&topic, vec![("retention.ms", set("5")), ("retention.ms", set("6"))], ErrorCode::InvalidRequest),
        (&ConfigResource::topic("u"), vec![("retention.ms", set("5"))], ErrorCode::UnknownTopicOrPartition),
        (&ConfigResource::topic("u"), vec![("no.such", set("1"))], ErrorCode::InvalidConfig),
        (&ConfigResource::topic(""), vec![("retention.ms", set("5"))], ErrorCode::InvalidRequest),
        (&ConfigResource::topic("a b"), vec![("retention.ms", set("5"))], ErrorCode::InvalidTopicException),
        (&ConfigResource::broker(BrokerId(9)), vec![], ErrorCode::BrokerIdNotRegistered),
        (&ConfigResource::broker(BrokerId(-1)), vec![], ErrorCode::InvalidRequest),
        (&named(ResourceType::Broker, "one"), vec![], ErrorCode::InvalidRequest),
        (&ConfigResource::cluster(), vec![("num.io.threads", set("x"))], ErrorCode::InvalidRequest),
        (&ConfigResource::cluster(), vec![("log.dirs", set("/x"))], ErrorCode::InvalidRequest),
        (&ConfigResource::cluster(), vec![("sasl.enabled.mechanisms", set("X"))], ErrorCode::InvalidRequest),
        (
            &ConfigResource::cluster(),
            vec![("log.retention.ms", ConfigOperation::Append("5".to_owned()))],
            ErrorCode::InvalidConfig,
        ),
        (&ConfigResource::broker(BrokerId(1)), vec![("min.insync.replicas", set("2"))], ErrorCode::InvalidConfig),
        (&named(ResourceType::Group, ""), vec![], ErrorCode::InvalidRequest),
        (&named(ResourceType::Group, "g"), vec![("consumer.session.timeout.ms", set("1"))], ErrorCode::InvalidConfig),
        (&named(ResourceType::Group, "g"), vec![("no.such", set("1"))], ErrorCode::InvalidConfig),
        (&named(ResourceType::ClientMetrics, ""), vec![], ErrorCode::InvalidRequest),
        (&named(ResourceType::ClientMetrics, "m"), vec![("no.such", set("1"))], ErrorCode::InvalidRequest),
        (&named(ResourceType::ClientMetrics, "m"), vec![("interval.ms", set("1"))], ErrorCode::InvalidRequest),
        (&named(ResourceType::ClientMetrics, "m"), vec![("interval.ms", set("x"))], ErrorCode::InvalidConfig),
        (&named(ResourceType::ClientMetrics, "m"), vec![("match", set("foo=bar"))], ErrorCode::InvalidConfig),
        (&named(ResourceType::ClientMetrics, "m"), vec![("match", set("client_id=a("))], ErrorCode::InvalidConfig),
    ] {
        let error = alter(&mut cluster, resource, &operations).expect_err("wrong");
        assert_eq!(error.code, expected, "{error}");
        assert!(cluster.records.is_empty());
    }
}

#[test]
fn a_value_that_no_response_has_room_for_is_refused() {
    const LIST: &str = "leader.replication.throttled.replicas";
    let items: Vec<String> = (10_000..14_096).map(|partition| format!("{partition}:1")).collect();
    let longest = items.join(",");
    assert_eq!(longest.len(), 32_767);
    let topic = ConfigResource::topic("t");
    let metrics = named(ResourceType::ClientMetrics, "m");
    let longer = format!("{longest},20000:1");
    // One of them was set by a version that allowed it.
    let mut cluster = cluster_with(&[(&topic, "follower.replication.throttled.replicas", &longer)]);
    alter(&mut cluster, &topic, &[(LIST, set(&longest))]).expect("it fits");
    for (resource, name, operation) in [
        (&topic, LIST, set(&longer)),
        (&topic, LIST, ConfigOperation::Append("20000:1".to_owned())),
        (&metrics, "metrics", set(&longer)),
        (&ConfigResource::cluster(), "max.connections.per.ip.overrides", set(&longer)),
    ] {
        let error = alter(&mut cluster, resource, &[(name, operation)]).expect_err("too long");
        assert_eq!(error.code, ErrorCode::InvalidConfig, "{name}");
        assert!(error.message.ends_with("exceeds the maximum value size of 32767 bytes."), "{error}");
    }
    let configs = vec![(LIST.to_owned(), Some(longer))];
    let created = cluster.create(NewTopic { name: "u".to_owned(), partitions: 1, configs, ..Default::default() });
    assert_eq!(created.expect_err("too long").code, ErrorCode::InvalidConfig);
}

#[test]
fn a_replacement_takes_the_others_back() {
    let (mut cluster, _) = Cluster::with_brokers(1);
    cluster.create_on("t", &[1]);
    let topic = ConfigResource::topic("t");
    alter(&mut cluster, &topic, &[("retention.ms", set("5")), ("segment.ms", set("6"))]).expect("valid");
    let configs = vec![("retention.ms".to_owned(), Some("5".to_owned()))];
    let wanted = [ConfigReplacement { resource: topic.clone(), configs }];
    cluster.run(|decider, context| decider.replace_configs(context, &wanted, false)).remove(0).result.expect("valid");
    assert_eq!(cluster.record_kinds(), ["config"]);
    let left = cluster.image.resource_configs(&topic).expect("one is left");
    assert_eq!(left.keys().map(|name| &**name).collect::<Vec<_>>(), ["retention.ms"]);
}

#[test]
fn allowing_unclean_elections_takes_effect_at_once() {
    let (mut cluster, brokers) = Cluster::with_brokers(2);
    cluster.create_on("t", &[1, 2]);
    let [one, mut two]: [_; 2] = brokers.try_into().expect("two");
    crate::alter_partition::set_isr(&mut cluster, &one, "t", &[1]).expect("valid");
    // 2 restarts uncleanly and is eligible no more; then the leader goes.
    cluster.kill(&two);
    two = cluster.start(2);
    cluster.kill(&one);
    cluster.pass(std::time::Duration::from_secs(1), &mut [&mut two]);
    assert_eq!(cluster.state("t"), "leader -1 isr [] elr [1] last 1");
    alter(&mut cluster, &ConfigResource::topic("t"), &[("unclean.leader.election.enable", set("true"))])
        .expect("valid");
    assert_eq!(cluster.state("t"), "leader 2 isr [2] recovering");
}

#[test]
fn groups_and_subscriptions_keep_what_was_set() {
    let (mut cluster, _) = Cluster::with_brokers(1);
    let group = named(ResourceType::Group, "g");
    alter(&mut cluster, &group, &[("consumer.session.timeout.ms", set("50000"))]).expect("valid");
    assert_eq!(cluster.image.config(&group, "consumer.session.timeout.ms"), Some("50000"));
    let metrics = named(ResourceType::ClientMetrics, "m");
    alter(&mut cluster, &metrics, &[("interval.ms", set("1000")), ("match", set("client_id=x.*"))]).expect("valid");
    alter(&mut cluster, &metrics, &[("interval.ms", ConfigOperation::Delete), ("match", ConfigOperation::Delete)])
        .expect("valid");
    assert_eq!(cluster.image.resource_configs(&metrics), None);
}

#[test]
fn a_lower_min_insync_replicas_takes_the_eligibility_of_those_that_left() {
    let (mut cluster, brokers) = Cluster::with_brokers(2);
    cluster.create_on("t", &[1, 2]);
    let topic = ConfigResource::topic("t");
    alter(&mut cluster, &topic, &[("min.insync.replicas", set("2"))]).expect("valid");
    crate::alter_partition::set_isr(&mut cluster, &brokers[0], "t", &[1]).expect("valid");
    assert_eq!(cluster.state("t"), "leader 1 isr [1] elr [2]");
    // From here on the leader alone may acknowledge, and 2 does not have it.
    alter(&mut cluster, &topic, &[("min.insync.replicas", set("1"))]).expect("valid");
    assert_eq!(cluster.state("t"), "leader 1 isr [1]");
    assert_eq!(cluster.record_kinds(), ["config", "partition change"]);
}

/// A cluster that was something else before, with configs that nobody here would accept.
fn cluster_with(configs: &[(&ConfigResource, &str, &str)]) -> Cluster {
    let (mut former, _) = Cluster::with_brokers(2);
    former.create_on("t", &[1, 2]);
    let mut image = former.image.clone();
    let record = |(resource, name, value): &(&ConfigResource, &str, &str)| Record {
        kind: Some(Kind::Config(ConfigRecord {
            resource_type: i32::from(resource.kind.code()),
            resource_name: resource.name.to_string(),
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        })),
    };
    let records: Vec<Record> = configs.iter().map(record).collect();
    image.apply_records(&records, image.offset() + 1).expect("records that fit");
    Cluster::born_of(settings(&["min.insync.replicas=2"]), Some(&image))
}

#[test]
fn configs_of_another_version_stand_in_nobodys_way() {
    let topic = ConfigResource::topic("t");
    let group = named(ResourceType::Group, "g");
    let metrics = named(ResourceType::ClientMetrics, "m");
    let mut cluster = cluster_with(&[
        (&topic, "segment.bytes", "500000"),
        (&topic, "message.downconversion.enable", "false"),
        (&group, "no.such", "1"),
        (&metrics, "no.such", "1"),
    ]);
    for (resource, name, value) in [
        (&topic, "retention.ms", "-1"),
        (&group, "consumer.session.timeout.ms", "50000"),
        (&metrics, "interval.ms", "1000"),
    ] {
        alter(&mut cluster, resource, &[(name, set(value))]).expect("valid");
        assert_eq!(cluster.image.config(resource, name), Some(value));
    }
    assert_eq!(
        alter(&mut cluster, &topic, &[("segment.bytes", set("500001"))]).unwrap_err().code,
        ErrorCode::InvalidConfig
    );
    for (resource, name) in [(&topic, "segment.bytes"), (&topic, "message.downconversion.enable"), (&group, "no.such")]
    {
        alter(&mut cluster, resource, &[(name, ConfigOperation::Delete)]).expect("removed");
        assert_eq!(cluster.image.config(resource, name), None);
    }
}

#[test]
fn elections_pass_over_values_that_cannot_be_read() {
    let topic = ConfigResource::topic("t");
    let brokers = ConfigResource::cluster();
    for (of_topic, of_brokers, expected) in [("two", "2", 2), ("0", "1", 1), ("1", "none", 1), ("two", "none", 2)] {
        let cluster = cluster_with(&[
            (&topic, "min.insync.replicas", of_topic),
            (&topic, "unclean.leader.election.enable", "perhaps"),
            (&brokers, "min.insync.replicas", of_brokers),
        ]);
        let found = cluster.image.topic_by_name("t").expect("there");
        let settings = TopicSettings::of(found, &cluster.image, &settings(&["min.insync.replicas=2"]));
        assert_eq!(settings.min_insync_replicas.of(3), expected, "{of_topic} {of_brokers}");
        assert!(!settings.unclean_leader_election);
    }
}

#[test]
fn the_generation_of_the_registry_only_rises() {
    let (mut cluster, _) = Cluster::with_brokers(1);
    let all = ConfigResource::cluster();
    for (operation, expected) in [
        (set("5"), "5"),
        (set("4"), "5"),
        (set(" +4 "), "5"),
        (ConfigOperation::Delete, "5"),
        (set("9223372036854775807"), "5"),
        (set("5"), "5"),
        (set("10"), "10"),
    ] {
        let is_taken = matches!(&operation, ConfigOperation::Set(value) if value == expected);
        assert_eq!(alter(&mut cluster, &all, &[(SCHEMA_REGISTRY_GENERATION, operation)]).is_ok(), is_taken);
        assert_eq!(cluster.image.config(&all, SCHEMA_REGISTRY_GENERATION), Some(expected));
    }
    let one = ConfigResource { kind: ResourceType::Broker, name: "1".into() };
    assert!(alter(&mut cluster, &one, &[(SCHEMA_REGISTRY_GENERATION, set("20"))]).is_err());
}

#[test]
fn a_request_with_long_lists_stops_early_even_if_it_changes_nothing() {
    let (mut cluster, _) = Cluster::with_brokers(1);
    let replicas = ["1000000000:1000000000"; 1_400].join(",");
    let mut changes = Vec::new();
    for number in 0..200 {
        let name = format!("t{number}");
        cluster.create_on(&name, &[1]);
        let operations = vec![("leader.replication.throttled.replicas".to_owned(), set(&replicas))];
        changes.push(ConfigChange { resource: ConfigResource::topic(&*name), operations });
    }

    // What no longer fits is not even validated.
    let mut with_invalid = changes.clone();
    with_invalid[199].operations[0].1 = set("no list");
    let outcomes = cluster.run(|decider, context| decider.incremental_alter_configs(context, &with_invalid, false));
    let changed = outcomes.iter().take_while(|outcome| outcome.result.is_ok()).count();
    assert_eq!((changed * replicas.len()).div_ceil(1 << 20), 5, "{changed} topics");
    assert_eq!(cluster.records.len(), changed);
    for outcome in &outcomes[changed..] {
        assert_eq!(outcome.result.as_ref().map_err(|error| error.code), Err(ErrorCode::PolicyViolation));
    }
    let rest = cluster.run(|decider, context| decider.incremental_alter_configs(context, &changes[changed..], false));
    assert!(rest.iter().all(|outcome| outcome.result.is_ok()));

    for (operation, expected) in
        [(ConfigOperation::Subtract("1:1".to_owned()), changed), (ConfigOperation::Delete, 200)]
    {
        changes.iter_mut().for_each(|change| change.operations[0].1 = operation.clone());
        let outcomes = cluster.run(|decider, context| decider.incremental_alter_configs(context, &changes, true));
        assert_eq!(outcomes.iter().filter(|outcome| outcome.result.is_ok()).count(), expected);
    }
}
