//! Files as people write them, plans against a given state, and the round trip of an export.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::security::{AclPermission, Identity, Operation, PatternKind, QuotaName, ResourceKind};
use odradek_metadata::acls::AclPolicy;
use odradek_proto::admin::{ConfigSource, ConfigSynonym, EffectiveConfig};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::files::DeclarationReader;
use super::lockout::OwnAccess;
use super::state::{PresentTopic, needed_rights};
use super::*;
use crate::cluster::backup::diff::name_of_acl;
use crate::cluster::configs::inherited::BrokerConfigs;
use crate::cluster::configs::risks::{ReplicaCounts, TopicConfigs};

/// The files have the names `a`, `b` and so on.
fn read(files: &[&str]) -> Result<Declarations, ApplyError> {
    let mut reader = DeclarationReader::default();
    for (name, text) in ('a'..='z').zip(files) {
        reader.add_text(&name.to_string(), text);
    }
    reader.finish()
}

fn mistakes(files: &[&str]) -> Vec<String> {
    match read(files) {
        Err(ApplyError::Mistakes(mistakes)) => mistakes.into_iter().map(|mistake| mistake.message).collect(),
        other => panic!("{files:?} gives {other:?}"),
    }
}

fn topics(text: &str) -> String {
    let declared = read(&[text]).unwrap_or_else(|error| panic!("{text}: {error:?}"));
    let line = |(name, topic): (&String, &DeclaredTopic)| {
        let configs = String::from_iter(topic.configs.iter().map(|(name, value)| format!(" {name}={value}")));
        format!("{name} {}x{}{configs}", topic.partitions.unwrap_or(0), topic.replication_factor.unwrap_or(0))
    };
    Vec::from_iter(declared.topics.iter().map(line)).join("; ")
}

fn pairs(text: &str) -> ConfigValues {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn options(prune: &[PrunedPart]) -> ApplyOptions {
    ApplyOptions { mode: ApplyMode::Change, prune: prune.to_vec(), reduce_replicas: false }
}

/// A cluster whose topic `t` has two partitions with two replicas, of which one lags, and these configs of its own.
fn cluster_with(own: &str) -> PresentState {
    let inherited = "cleanup.policy=delete retention.ms=604800000 retention.bytes=-1 delete.retention.ms=86400000 \
                     min.insync.replicas=1 max.message.bytes=1048588";
    let inherited =
        pairs(inherited).into_iter().map(|(name, value)| (name, (value, ConfigSource::DefaultConfig as i8)));
    let configs = TopicConfigs { own: pairs(own), inherited: inherited.collect() };
    let partitions = [(0, 2), (1, 1)].map(|(index, in_sync)| (index, ReplicaCounts { replicas: 2, in_sync }));
    let topic = PresentTopic { partitions: partitions.into(), configs, ..Default::default() };
    let defaults = vec![Some(BrokerConfigs(Vec::new()))];
    PresentState { brokers: 3, topics: [("t".to_owned(), topic)].into(), defaults, ..Default::default() }
}

/// Each changed field or item, with `!` after one that has a risk.
fn changes(plan: &ApplyPlan) -> String {
    let word = |PlannedChange { difference, risk }: &PlannedChange| {
        format!("{}{}", difference.field.as_ref().unwrap_or(&difference.name), if risk.is_some() { "!" } else { "" })
    };
    Vec::from_iter(plan.changes.iter().map(word)).join(", ")
}

#[test]
fn names_keep_their_spelling() {
    for name in ["no", "On", "007", "1e3", "1.10", "0x1F", "1_000", "true", ".inf", "2024-01-31", "-0", &"9".repeat(50)]
    {
        let text = format!("# größe\r\nx-name: &n {name} # ü\r\ntopics:\r\n- {{name: *n, partitions: 1}}\r\n");
        assert_eq!(topics(&text), format!("{name} 1x0"));
    }
}

#[test]
fn values_are_read_as_people_write_them() {
    for (configs, expected) in [
        ("retention.ms: 7d", "retention.ms=604800000"),
        ("retention.ms: 6.048e+08", "retention.ms=604800000"),
        ("retention.ms: 604_800_000", "retention.ms=604800000"),
        ("retention.ms: '-1'", "retention.ms=-1"),
        ("retention.bytes: 9223372036854775807", "retention.bytes=9223372036854775807"),
        ("preallocate: yes", "preallocate=true"),
        ("min.cleanable.dirty.ratio: 0.10", "min.cleanable.dirty.ratio=0.10"),
        ("cleanup.policy: [compact, delete]", "cleanup.policy=compact,delete"),
        ("cleanup.policy: 'compact,delete'", "cleanup.policy=compact,delete"),
    ] {
        let text = format!("topics: [{{name: t, partitions: '2', configs: {{{configs}}}}}]");
        assert_eq!(topics(&text), format!("t 2x0 {expected}"));
    }
}

#[test]
fn documents_anchors_json_and_strimzi_declare_the_same_topics() {
    let strimzi = "kind: KafkaTopic\nmetadata: {name: a}\nspec: {partitions: 2, replicas: 3, config: {flush.ms: 5}}\n";
    let renamed =
        "{kind: KafkaTopic, metadata: {name: x}, spec: {topicName: B, partitions: 4, replicas: 3}, status: {}}";
    let unmanaged = "{kind: KafkaTopic, metadata: {name: c, annotations: {strimzi.io/managed: 'false'}}}";
    for text in [
        "x-usual: &usual {partitions: 2, replication-factor: 3}\ntopics:\n- <<: *usual\n  name: a\n  configs:\n    \
         flush.ms: 5\n- {partitions: 4, <<: *usual, name: B, configs: }\nacls:\n"
            .to_owned(),
        "{\n\t\"topics\": [\n\t\t{\"name\":\"a\",\"partitions\":2,\"replication-factor\":3,\"configs\":{\"flush.ms\":5}},\n\
         \t\t{\"name\":\"B\",\"partitions\":4,\"replication-factor\":3}\n\t]\n}"
            .to_owned(),
        format!("---\n{strimzi}---\n# nothing\n---\nkind: Kafka\n---\nkind: List\nitems: [{renamed}, {unmanaged}]\n...\n"),
    ] {
        assert_eq!(topics(&text), "B 4x3; a 2x3 flush.ms=5");
    }
}

#[test]
fn each_mistake_is_named_with_its_file_and_line() {
    let topic = |more: &str| format!("topics:\n- name: t\n  partitions: 1\n  {more}\n");
    let acl = |more: &str| format!("acls:\n- principal: alice\n  topics: t\n  {more}\n");
    for (text, expected) in [
        ("topic: []".to_owned(), "a:1: unknown key topic; did you mean topics?"),
        ("topics:\n  t: {partitions: 1}".to_owned(), "a:1: topics: expected a list"),
        ("topics:\n- name: t\n".to_owned(), "a:2: the key partitions is missing"),
        ("topics:\n- {name: t, partitions: 1.000}".to_owned(), "a:2: partitions: expected a whole number"),
        ("topics:\n- {name: a b, partitions: 1}".to_owned(), "a:2: 'a b' is not a valid topic name"),
        ("topics:\n- {name: __consumer_offsets, partitions: 1}".to_owned(), "a:2: __consumer_offsets is an internal"),
        ("kind: KafkaTopics".to_owned(), "a:1: unknown kind KafkaTopics"),
        ("# nothing".to_owned(), "the files have no topics"),
        (topic("partitions: 2"), "a:4: invalid YAML"),
        (topic("replicationFactor: 2"), "a:4: unknown key replicationFactor; did you mean replication-factor?"),
        (topic("configs: {retenton.ms: 1}"), "a:4: unknown topic config retenton.ms; did you mean retention.ms?"),
        (topic("configs: {retention.ms: 6M}"), "a:4: retention.ms: M may be minutes or months"),
        (topic("configs:\n    retention.ms:"), "a:5: retention.ms has no value"),
        (topic("configs: {cleanup.policy: shred}"), "a:4: Invalid value"),
        (acl("roles: [produser]"), "a:4: unknown role produser; did you mean producer?"),
        (acl("roles: consumer"), "a:2: the role consumer needs topics and groups"),
        (acl("roles: producer\n  hosts: []"), "a:5: hosts is empty"),
        (acl("roles: producer\n  permission:"), "a:5: permission has no value"),
        ("quotas:\n- {user: a, ip: '::1', request_percentage: 1}".to_owned(), "a:2: a quota needs a user"),
        ("quotas:\n- {user: a, producer_byte_rate: 0}".to_owned(), "a:2: producer_byte_rate: "),
    ] {
        let found = mistakes(&[&text]);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{text}: {found:?}");
    }
}

#[test]
fn a_bare_star_is_explained() {
    let found = mistakes(&["acls:\n- principal: *\n"]);
    assert!(found[0].starts_with("a:2: ") && found[0].ends_with("needs quotes"), "{found:?}");
}

#[test]
fn files_may_not_declare_one_thing_twice() {
    let first = "topics:\n- {name: a.b, partitions: 1}\nquotas:\n- {user: u, request_percentage: 5}";
    let second = "quotas: [{user: 'User:u', request_percentage: 5}]\n---\nkind: KafkaTopic\nmetadata: {name: a.b}";
    let expected = ["b:1: this request_percentage is also declared at a:4", "b:4: topic a.b is also declared at a:2"];
    assert_eq!(mistakes(&[first, second]), expected);

    // A cluster can have both names, and then exports them.
    let declared = read(&[first, "topics: [{name: a_b, partitions: 1}]"]).expect("valid");
    let present = PresentState { absent: declared.topics.keys().cloned().collect(), ..Default::default() };
    let refusal = ApplyPlan::new(&declared, &present, &options(&[])).mistakes.remove(0).message;
    assert!(refusal.starts_with("b:1: topic a_b collides with a.b at a:2"), "{refusal}");
}

#[test]
fn aliases_are_limited_but_many_topics_may_share_one() {
    let level = |n: usize| format!("x-{n}: &l{n} [{}]\n", vec![format!("*l{}", n - 1); 10].join(","));
    let nested = format!("x-0: &l0 a\n{}", String::from_iter((1..10).map(level)));
    let long = format!("x-0: &l0 {}\nx-1: [{}]", "a".repeat(100_000), vec!["*l0"; 5_000].join(","));
    for text in [nested, long, "[".repeat(10_000)] {
        assert!(mistakes(&[&text])[0].starts_with("a:"));
    }
    let entries = String::from_iter((0..300).map(|n| format!("- {{<<: *usual, name: t{n}}}\n")));
    let shared = read(&[&format!("x-usual: &usual {{partitions: 1}}\ntopics:\n{entries}")]).expect("valid");
    assert_eq!(shared.topics.len(), 300);
}

#[test]
fn only_a_config_that_differs_is_a_change_and_each_has_its_own_risk() {
    for (own, configs, expected) in [
        ("retention.ms=604800000", "retention.ms: 7d", ""),
        ("cleanup.policy=delete,compact", "cleanup.policy: [compact, delete]", ""),
        ("min.cleanable.dirty.ratio=1.0 preallocate=true", "min.cleanable.dirty.ratio: 1, preallocate: 'TRUE'", ""),
        ("leader.replication.throttled.replicas=0:1", "", ""),
        ("", "retention.ms: 7d", "retention.ms"),
        ("", "retention.ms: 8d, retention.bytes: 1TiB, flush.ms: 1", "flush.ms, retention.bytes!, retention.ms"),
        ("retention.ms=-1", "", "retention.ms!"),
    ] {
        assert_eq!(changes(&configured(configs, &cluster_with(own))), expected, "from {own} to {configs}");
    }
    let declared = read(&["topics: [{name: t, partitions: 2}]"]).expect("valid");
    let hidden = PresentState { defaults: Vec::new(), ..cluster_with("retention.ms=1000") };
    assert_eq!(changes(&ApplyPlan::new(&declared, &hidden, &options(&[PrunedPart::Configs]))), "retention.ms!");
    assert_eq!(changes(&ApplyPlan::new(&declared, &hidden, &options(&[]))), "");
}

#[test]
fn partitions_only_grow_and_a_missing_broker_costs_no_replica() {
    for (numbers, brokers, expected, mistakes) in [
        ("partitions: 3", 3, "partitions!", 0),
        ("partitions: 1", 3, "partitions!", 1),
        ("partitions: 2, replication-factor: 3", 3, "replication factor", 0),
        ("partitions: 2, replication-factor: 1", 3, "replication factor!", 0),
        ("partitions: 2, replication-factor: 2", 1, "", 0),
    ] {
        let declared = read(&[&format!("topics: [{{name: t, {numbers}}}]")]).expect(numbers);
        let present = PresentState { brokers, ..cluster_with("") };
        let plan = ApplyPlan::new(&declared, &present, &ApplyOptions { reduce_replicas: true, ..options(&[]) });
        assert_eq!((changes(&plan).as_str(), plan.mistakes.len()), (expected, mistakes), "{numbers}");
    }
}

#[test]
fn replicas_that_an_unlisted_reassignment_may_explain_are_no_drift() {
    let mut present = cluster_with("");
    let topic = present.topics.get_mut("t").expect("declared");
    topic.may_move = true;
    topic.partitions = [(0, ReplicaCounts { replicas: 2, in_sync: 1 })].into();
    let declared = read(&["topics: [{name: t, partitions: 1, replication-factor: 1}]"]).expect("valid");
    let plan = ApplyPlan::new(&declared, &present, &options(&[]));
    assert_eq!((changes(&plan).as_str(), plan.warnings.len()), ("", 1));
    let mut file = ExportedFile::default();
    file.add_topics(&present.topics);
    assert_eq!((topics(&file.yaml().expect("serializable")).as_str(), file.notes.len()), ("t 1x0", 1));
}

#[test]
fn acls_are_pruned_only_with_all_files() {
    let grant = |user: &str, topic: &str| format!("acls: [{{principal: {user}, roles: producer, topics: {topic}}}]");
    let own = grant("alice", "a");
    let own = own.as_str();
    let all = read(&[own, &grant("alice", "b*"), &grant("bob", "a")]).expect("valid");
    let present = PresentState { acls: Some(all.acls.into_keys().collect()), ..Default::default() };
    let plan = |files: &[&str]| ApplyPlan::new(&read(files).expect("valid"), &present, &options(&[PrunedPart::Acls]));
    let pruned = plan(&[own]);
    assert_eq!(
        BTreeSet::from_iter(changes(&pruned).split(", ")),
        BTreeSet::from(["ALLOW User:alice WRITE on TOPIC PREFIXED b", "ALLOW User:bob WRITE on TOPIC LITERAL a"])
    );
    assert_eq!(pruned.mistakes.len(), 0);
    for files in [&["topics: []"][..], &[own, ""], &[own, "kind: KafkaUser"]] {
        assert_eq!(plan(files).mistakes.len(), 1, "{files:?}");
    }
    for empty in ["{}", "x-a: {b: c}", "acls:", "acls: []", "topics: [{name: t, partitions: 1}]\nacls:"] {
        assert_eq!(plan(&[own, empty]).mistakes.len(), 1, "{empty}");
    }
}

/// The plan for these configs of topic `t`, with all others pruned.
fn configured(configs: &str, present: &PresentState) -> ApplyPlan {
    let declared = read(&[&format!("topics: [{{name: t, partitions: 2, configs: {{{configs}}}}}]")]).expect(configs);
    ApplyPlan::new(&declared, present, &options(&[PrunedPart::Configs]))
}

#[test]
fn only_the_loss_by_retention_is_counted() {
    for (own, configs, is_uncounted) in [
        ("", "retention.ms: 1d", false),
        ("", "retention.ms: 1d, cleanup.policy: [compact, delete]", true),
        ("remote.storage.enable=true", "retention.ms: 1d", true),
        ("remote.storage.enable=true", "remote.storage.enable: true, retention.bytes: 1GiB", true),
    ] {
        let plan = configured(configs, &cluster_with(own));
        assert_eq!((plan.shortened.len(), plan.uncounted.contains("t")), (1, is_uncounted), "from {own} to {configs}");
    }
}

#[test]
fn the_strictest_default_of_all_brokers_decides() {
    let broker = |retention_ms: &str| {
        let name = "log.retention.ms".to_owned();
        let source = ConfigSource::StaticBrokerConfig.into();
        let synonyms = vec![ConfigSynonym { name: name.clone(), value: Some(retention_ms.to_owned()), source }];
        BrokerConfigs(vec![EffectiveConfig { name, synonyms, ..Default::default() }])
    };
    for (own, defaults, expected, kept_ms) in [
        ("retention.ms=5000", ["-1", "9000", "5000"], "retention.ms", None),
        ("retention.ms=5000", ["-1", "1000", "2000"], "retention.ms!", Some(1000)),
        ("cleanup.policy=compact", ["-1", "-1", "1000"], "cleanup.policy!", Some(1000)),
    ] {
        let plan =
            configured("", &PresentState { defaults: defaults.map(broker).map(Some).into(), ..cluster_with(own) });
        let found = plan.shortened.get("t").and_then(|kept| kept.ms);
        assert_eq!((changes(&plan).as_str(), found), (expected, kept_ms), "{own} with {defaults:?}");
    }
}

#[test]
fn pruning_the_quota_of_an_unnamed_entity_has_a_risk() {
    let own = "quotas: [{user: alice, request_percentage: 5}]";
    let all = read(&[own, "quotas: [{user: alice, producer_byte_rate: 5}, {user: bob, consumer_byte_rate: 5}]"]);
    let quotas = Some(all.expect("valid").quotas.into_iter().map(|(key, (limit, _))| (key, limit)).collect());
    let present = PresentState { quotas, ..Default::default() };
    let plan = ApplyPlan::new(&read(&[own]).expect("valid"), &present, &options(&[PrunedPart::Quotas]));
    assert_eq!(changes(&plan), "producer_byte_rate, consumer_byte_rate!");
}

#[test]
fn the_caller_keeps_what_it_needs_to_apply_the_files_again() {
    let alter = "{principal: ci, operations: alter, cluster: true}";
    let topics = "{principal: ci, operations: [read, describe-configs], topics: 't*'}";
    let denial = "principal: '*', permission: deny, operations: describe, cluster: true";
    let file = |acls: &str| {
        read(&[&format!("topics: [{{name: t, partitions: 2, configs: {{flush.ms: 1}}}}]\nacls: [{acls}]")]).expect(acls)
    };
    let acls = BTreeSet::from_iter(file(&format!("{alter}, {topics}")).acls.into_keys());
    let present = PresentState { acls: Some(acls.clone()), ..Default::default() };
    let losses = |declared: &str, super_user: &str| {
        let declared = file(declared);
        let plan = ApplyPlan::new(&declared, &present, &options(&[PrunedPart::Acls]));
        let policy = AclPolicy { super_users: [super_user.to_owned()].into(), is_open_without_acls: false };
        let own = OwnAccess { identity: Identity::of_user("ci"), policy, ignores_groups: false, is_assumed: false };
        own.losses(&acls, &plan, &needed_rights(&declared, &[]))
    };
    for (declared, expected) in [
        (format!("{alter}, {{principal: '*', operations: all, topics: t}}"), vec![]),
        (
            format!("{alter}, {topics}, {{{denial}}}"),
            vec![("DESCRIBE on the cluster", "narrow the one for User:*", true)],
        ),
        (
            format!("{alter}, {topics}, {{{denial}, hosts: 10.0.0.0/8}}"),
            vec![("DESCRIBE on the cluster", "narrow the one for User:*", false)],
        ),
        (
            alter.to_owned(),
            vec![
                ("DESCRIBE on topic t", "`operations: [describe]` and `topics: [t]`", true),
                ("DESCRIBE_CONFIGS on topic t", "`operations: [describe-configs]`", true),
            ],
        ),
    ] {
        let found = losses(&declared, "User:admin");
        assert_eq!(found.len(), expected.len(), "{declared}");
        for (lost, (right, remedy, is_certain)) in found.iter().zip(expected) {
            let message = lost.error().message;
            assert!(message.contains(right) && message.contains(remedy), "{message}");
            assert_eq!(lost.is_certain, is_certain, "{message}");
        }
        assert_eq!(losses(&declared, "User:ci").len(), 0, "{declared}");
    }
}

fn awkward_name() -> impl Strategy<Value = String> {
    let words =
        vec!["no", "null", "~", "007", "1e3", "*", "a*", "a,b", "<<", "- a", "a: b", "#", " a ", "User:a", "a\nb"];
    prop_oneof![prop::sample::select(words).prop_map(str::to_owned), "[ -~äß\t\n]{1,12}", "[a-z ]{70,130}"]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_export_is_read_back_unchanged(
        topic in "no|null|true|0[0-7]{2}|1e3|[a-z0-9_-]{1,8}",
        retention in prop_oneof![Just(-1), Just(i64::MAX), (1..1000i64).prop_map(|hours| hours * 3_600_000)],
        names in prop::collection::vec((awkward_name(), any::<bool>(), any::<bool>()), 1..5),
    ) {
        let own = pairs(&format!("retention.ms={retention} cleanup.policy=compact,delete min.cleanable.dirty.ratio=0.25"));
        let mut present = cluster_with("").topics.remove("t").expect("the topic");
        present.configs.own = own.clone();
        let acls = BTreeSet::from_iter(names.iter().map(|(name, is_prefix, is_denied)| AclBinding {
            resource_kind: ResourceKind::Group,
            resource_name: name.as_str().into(),
            pattern: if *is_prefix { PatternKind::Prefixed } else { PatternKind::Literal },
            principal: format!("User:{}", names[0].0).into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: if *is_denied { AclPermission::Deny } else { AclPermission::Allow },
        }));
        let user = QuotaEntity::UserAndClientId(QuotaName::Named(names[0].0.as_str().into()), QuotaName::Default);
        let quotas = BTreeMap::from([
            ((user.clone(), QuotaKey::RequestPercentage), 12.5),
            ((user, QuotaKey::ProducerByteRate), 1_000_001.0),
        ]);
        let mut file = ExportedFile::default();
        file.add_topics(&[(topic.clone(), present)].into());
        file.add_acls(&acls);
        file.add_quotas(&quotas);
        let text = file.yaml().expect("serializable");
        let declared = read(&[&text]).unwrap_or_else(|error| panic!("{text}: {error:?}"));
        prop_assert_eq!(&declared.topics[&topic].configs, &own);
        prop_assert_eq!(Vec::from_iter(declared.acls.keys().map(name_of_acl)), Vec::from_iter(acls.iter().map(name_of_acl)));
        prop_assert_eq!(BTreeMap::from_iter(declared.quotas.into_iter().map(|(key, (limit, _))| (key, limit))), quotas);
    }

    #[test]
    fn a_damaged_file_is_read_or_refused_with_a_line(at in 0..150usize, cut in 0..20usize, noise in "[ -~\n\t]{0,4}") {
        let text = "x-a: &a {partitions: 1}\ntopics:\n- <<: *a\n  name: 007\n  configs: {cleanup.policy: [compact]}\nacls:\n\
                    - {principal: u, roles: observer, cluster: yes}\nquotas:\n- {default-ip: on, connection_creation_rate: 5}\n";
        if let Err(ApplyError::Mistakes(mistakes)) = read(&[&format!("{}{noise}{}", &text[..at], &text[at + cut..])]) {
            for mistake in mistakes {
                prop_assert!(mistake.message.starts_with("a:") || mistake.message.starts_with("the files"), "{}", mistake);
            }
        }
    }
}
