//! Configs that brokers read from their own files, but that belong to the whole cluster.

use std::time::Duration;

use odradek_common::config::{BrokerConfig, CleanupPolicy, Overrides, STANDARD_AUTHORIZER};
use odradek_common::{BrokerId, ErrorCode, Uuid};
use odradek_controller_core::{ApiError, Settings};
use odradek_metadata::shared_configs::shared_features;
use odradek_metadata::{ConfigResource, Delta, FeatureRange};

use crate::cluster::{Cluster, settings};
use crate::configs::{alter, set};
use crate::security::{acl, create, user};

const WEEK_MS: i64 = 604_800_000;
const WAIVER: &str = "odradek.authorizer.required=false";

fn file(lines: &str) -> BrokerConfig {
    let text = format!("node.id=1\ncontroller.quorum.voters=101@localhost:9093\nlog.dirs=d\n{lines}\n");
    BrokerConfig::load(&text, "test.properties", &[]).expect("a valid file").0
}

/// Registers a broker with these lines in its file, or with none as release 0.6.0 does. It stays fenced.
fn register(cluster: &mut Cluster, id: u8, lines: Option<&str>) -> Result<(), ApiError> {
    let mut request = cluster.registration(id.into());
    request.incarnation = Uuid([id; 16]);
    if let Some(file) = lines.map(file) {
        request.features.extend(shared_features(&file).map(|name| FeatureRange { name, min_level: 0, max_level: 1 }));
    }
    cluster.register(&request).map(drop)
}

fn cluster_of(files: &[Option<&str>]) -> Cluster {
    let mut cluster = Cluster::new(settings(&[]));
    for (id, lines) in (1..).zip(files) {
        register(&mut cluster, id, *lines).expect("registered");
    }
    cluster
}

/// Returns the configs that a broker with these lines and without dynamic configs uses.
fn in_force(cluster: &Cluster, lines: &str) -> BrokerConfig {
    let mut config = file(lines);
    config.apply_shared(&cluster.image.safest_configs());
    config
}

fn retention_ms(cluster: &Cluster, lines: &str) -> i64 {
    in_force(cluster, lines).topics.config().retention_ms
}

fn differing(cluster: &Cluster) -> Vec<&'static str> {
    cluster.image.config_disagreements().iter().map(|one| one.config.name).collect()
}

#[test]
fn a_broker_without_the_lines_keeps_what_the_others_keep() {
    let lines = "log.retention.hours=-1\nlog.cleaner.delete.retention.ms=999999999\nlog.cleaner.min.compaction.lag.ms=5\n\
                 offsets.retention.minutes=20000\nproducer.id.expiration.ms=99999999\n\
                 transactional.id.expiration.ms=999999999\nlog.cleanup.policy=compact\nmessage.max.bytes=2000000\n\
                 group.share.delivery.count.limit=9";
    let odd = "log.retention.bytes=1000\nlog.cleaner.max.compaction.lag.ms=4";
    let cluster = cluster_of(&[Some(lines), Some(odd)]);

    let config = in_force(&cluster, odd);
    let topics = config.topics.config();
    assert_eq!((topics.retention_ms, topics.retention_bytes, topics.delete_retention_ms), (-1, -1, 999_999_999));
    assert_eq!((topics.min_compaction_lag_ms, topics.max_compaction_lag_ms), (5, i64::MAX));
    assert_eq!(topics.cleanup_policy, CleanupPolicy { delete: false, compact: false });
    assert_eq!(topics.max_message_bytes, 2_000_000);
    assert_eq!(config.offsets.retention, Duration::from_mins(20_000));
    assert_eq!(config.log.producer_id_expiration, Duration::from_millis(99_999_999));
    assert_eq!(config.transactions.id_expiration, Duration::from_millis(999_999_999));
    assert_eq!(config.group_limits.share(|_| None).delivery_count_max, 9);
    assert_eq!(differing(&cluster).len(), 10);
    // A topic's own limit still applies.
    assert_eq!(config.topics.effective_config([("retention.ms", "5")]).config.retention_ms, 5);
}

#[test]
fn equivalent_values_are_no_disagreement() {
    let first = "log.retention.hours=1\nlog.cleanup.policy=compact,delete\nlog.retention.bytes=-2";
    let second = "log.retention.ms=3600000\nlog.cleanup.policy=delete, compact";
    let cluster = cluster_of(&[Some(first), Some(second)]);
    assert_eq!(differing(&cluster), [""; 0]);
    assert_eq!(in_force(&cluster, first), file(first));
}

#[test]
fn a_longer_retention_applies_with_the_first_broker_and_a_shorter_one_with_the_last() {
    let short = "log.retention.ms=1000";
    let mut cluster = cluster_of(&[Some(""), Some(""), Some("")]);
    for (id, lines, expected) in [(1, short, WEEK_MS), (2, short, WEEK_MS), (3, short, 1_000), (1, "", WEEK_MS)] {
        let before = cluster.image.clone();
        register(&mut cluster, id, Some(lines)).expect("registered");
        assert!(Delta::between(&before, &cluster.image).touches_shared_configs());
        assert_eq!(retention_ms(&cluster, short), expected, "broker {id} with {lines:?}");
    }

    cluster.run(|decider, context| decider.force_unregistration(context, BrokerId(1))).expect("unregistered");
    assert_eq!(retention_ms(&cluster, short), 1_000);
}

#[test]
fn a_broker_is_not_removed_if_the_others_would_delete_more() {
    for (own, others, change) in [
        ("log.retention.ms=-1", "log.retention.hours=168", r#"log.retention.ms would change from "-1" to "604800000""#),
        ("", "log.retention.bytes=5", r#"log.retention.bytes would change from "-1" to "5""#),
        ("log.cleanup.policy=compact", "log.cleanup.policy=delete", r#"policy would change from "" to "delete""#),
    ] {
        let mut cluster = cluster_of(&[Some(own), Some(others), Some(others)]);
        let unregistered = cluster.run(|decider, context| decider.unregister_broker(context, BrokerId(1)));
        let decommissioned = cluster.run(|decider, context| decider.decommission_broker(context, BrokerId(1), false));
        for refusal in [unregistered, decommissioned.map(drop)] {
            let message = refusal.expect_err(change).message;
            assert!(message.contains(change), "{message}");
        }

        register(&mut cluster, 2, Some(own)).expect("registered");
        cluster.run(|decider, context| decider.unregister_broker(context, BrokerId(1))).expect("unregistered");
    }
}

#[test]
fn a_lost_line_shortens_nothing_until_all_brokers_have_a_value() {
    let lines = "log.retention.hours=-1\nlog.cleanup.policy=compact\noffsets.retention.minutes=1";
    let mut cluster = cluster_of(&[Some(lines)]);
    register(&mut cluster, 1, Some("")).expect("registered");
    let config = in_force(&cluster, "");
    assert_eq!((config.topics.config().retention_ms, config.topics.config().cleanup_policy.delete), (-1, false));
    assert_eq!(cluster.image.safest_configs()["offsets.retention.minutes"], "10080");

    cluster.change_leader(settings(&[]));
    let short = "log.retention.ms=1000";
    for (id, lines, expected) in [(1, "", -1), (2, "", -1), (1, short, -1), (2, short, 1_000), (3, "", WEEK_MS)] {
        register(&mut cluster, id, Some(lines)).expect("registered");
        assert_eq!(retention_ms(&cluster, short), expected, "broker {id} with {lines:?}");
    }
}

#[test]
fn a_line_that_a_lost_one_has_hidden_shortens_nothing() {
    let stock = "log.retention.hours=168";
    let both = "log.retention.hours=168\nlog.retention.ms=-1";
    let confirmed = "log.retention.hours=168\nlog.retention.ms=604800000";
    let mut cluster = cluster_of(&[Some(both)]);
    for (lines, expected) in
        [(stock, -1), (stock, -1), (confirmed, WEEK_MS), (both, -1), ("log.retention.hours=1", 3_600_000)]
    {
        register(&mut cluster, 1, Some(lines)).expect("registered");
        assert_eq!(retention_ms(&cluster, lines), expected, "{lines:?}");
    }
}

#[test]
fn a_restarted_broker_keeps_the_line_that_its_last_process_had() {
    let mut cluster = cluster_of(&[Some("log.retention.ms=-1")]);
    cluster.pass(Duration::from_secs(60), &mut []);
    let mut request = cluster.registration(1);
    request.incarnation = Uuid([9; 16]);
    request.features.extend(shared_features(&file("")).map(|name| FeatureRange { name, min_level: 0, max_level: 1 }));
    cluster.register(&request).expect("registered");
    assert_eq!(retention_ms(&cluster, ""), -1);
}

#[test]
fn the_retention_of_a_removed_broker_stays_with_those_that_lack_the_line() {
    let short = "log.retention.ms=1000";
    for is_dynamic in [false, true] {
        let first = if is_dynamic { "" } else { "log.retention.ms=-1" };
        let mut cluster = cluster_of(&[Some(first), Some(""), Some(""), Some(short)]);
        if is_dynamic {
            alter(&mut cluster, &ConfigResource::broker(BrokerId(1)), &[("log.retention.ms", set("-1"))]).expect("set");
        }
        let epoch = |cluster: &Cluster| cluster.image.broker(BrokerId(3)).map(|broker| broker.epoch);
        let before = epoch(&cluster);

        for (id, expected) in [(1, -1), (2, -1), (3, 1_000)] {
            assert_eq!(epoch(&cluster), before);
            cluster.run(|decider, context| decider.force_unregistration(context, BrokerId(id))).expect("unregistered");
            assert_eq!(retention_ms(&cluster, short), expected, "without broker {id}");
        }
    }
}

#[test]
fn an_unknown_value_deletes_nothing_unless_a_dynamic_default_overrides_it() {
    let mut cluster = cluster_of(&[None, Some("")]);
    let config = in_force(&cluster, "");
    let topics = config.topics.config();
    assert_eq!((topics.retention_ms, topics.min_compaction_lag_ms), (-1, i64::MAX));
    assert_eq!((topics.cleanup_policy.delete, topics.max_message_bytes), (true, 1_048_588));
    assert!(config.topics.effective_config([("max.compaction.lag.ms", "5000")]).ignored_configs.is_empty());
    assert!(config.offsets.retention > Duration::from_hours(24 * 365_000));
    assert_eq!(Vec::from_iter(cluster.image.brokers_with_unknown_configs()), [BrokerId(1)]);

    alter(&mut cluster, &ConfigResource::cluster(), &[("log.retention.ms", set("5000"))]).expect("set");
    assert_eq!(cluster.image.safest_configs()["log.retention.ms"], "5000");
}

#[test]
fn a_dynamic_config_of_one_broker_shortens_no_retention() {
    let mut cluster = cluster_of(&[Some(""), Some("")]);
    let own = [("log.retention.ms", "5000"), ("message.max.bytes", "1000")];
    alter(&mut cluster, &ConfigResource::broker(BrokerId(1)), &own.map(|(name, value)| (name, set(value))))
        .expect("set");
    assert_eq!(differing(&cluster), ["log.retention.ms"]);

    let own = Overrides::from(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let (mut config, _) = file("").with_dynamic(&Overrides::new(), &own);
    config.apply_shared(&cluster.image.safest_configs());
    assert_eq!((config.topics.config().retention_ms, config.topics.config().max_message_bytes), (WEEK_MS, 1_000));
}

fn assert_refused(result: Result<(), ApiError>, reason: &str) {
    let ApiError { code, message, .. } = result.expect_err(reason);
    assert_eq!(code, ErrorCode::InvalidRegistration);
    for words in [reason, STANDARD_AUTHORIZER, WAIVER] {
        assert!(message.contains(words), "{message}");
    }
}

#[test]
fn a_broker_without_an_authorizer_cannot_join_a_cluster_that_enforces_acls() {
    let strict = format!("authorizer.class.name={STANDARD_AUTHORIZER}");
    let mut cluster = Cluster::new(settings(&[&strict]));
    register(&mut cluster, 1, Some(&strict)).expect("registered");
    for lines in ["", "authorizer.class.name=", &format!("authorizer.class={STANDARD_AUTHORIZER}")] {
        assert_refused(register(&mut cluster, 2, Some(lines)), "broker 1 last ran with an authorizer");
    }
    assert_refused(register(&mut cluster, 1, Some("")), "broker 1 last ran with an authorizer");

    // The first broker of a new cluster meets only the controller.
    let mut cluster = Cluster::new(settings(&[&strict]));
    assert_refused(register(&mut cluster, 1, Some("")), "controller 1 last ran with an authorizer");
}

#[test]
fn the_first_broker_with_an_authorizer_cannot_join_a_controller_without_one() {
    let strict = format!("authorizer.class.name={STANDARD_AUTHORIZER}");
    let refusal = register(&mut cluster_of(&[]), 1, Some(&strict)).expect_err("refused");
    assert!(refusal.message.contains("controller 1 has none"), "{refusal:?}");
    register(&mut Cluster::new(settings(&[WAIVER])), 1, Some(&strict)).expect("waived");
}

#[test]
fn a_stray_broker_with_an_authorizer_keeps_no_broker_out_of_an_open_cluster() {
    let strict = format!("authorizer.class.name={STANDARD_AUTHORIZER}");
    let mut cluster = cluster_of(&[Some(""), Some("")]);
    register(&mut cluster, 3, Some(&strict)).expect_err("the newcomer is refused");
    register(&mut cluster, 2, Some(&strict)).expect("converted, and down");
    assert_eq!(differing(&cluster), ["authorizer.class.name"]);
    (1..=2).for_each(|id| register(&mut cluster, id, Some("")).expect("registered"));
}

#[test]
fn a_registration_without_an_authorizer_does_not_open_a_secured_cluster() {
    let strict = format!("authorizer.class.name={STANDARD_AUTHORIZER}");
    let mut cluster = cluster_of(&[Some("")]);
    cluster.change_leader(settings(&[&strict]));
    for id in 1..=2 {
        assert_refused(register(&mut cluster, id, Some("")), "controller 1 last ran with an authorizer");
    }
    let refusal = register(&mut cluster, 2, Some(&strict)).expect_err("refused");
    assert!(refusal.message.contains("broker 1 has none"), "{refusal:?}");
}

#[test]
fn a_cluster_moves_to_acls_and_back_one_broker_at_a_time() {
    let permissive = format!("authorizer.class.name={STANDARD_AUTHORIZER}\nallow.everyone.if.no.acl.found=true");
    let mut cluster = cluster_of(&[Some(&permissive), Some(""), None]);
    assert_eq!(differing(&cluster), ["authorizer.class.name"]);

    assert_eq!(create(&mut cluster, user("admin"), vec![acl("payments")])[0].0, ErrorCode::None);
    assert_refused(register(&mut cluster, 2, Some("")), "broker 1 last ran with an authorizer");
    register(&mut cluster, 2, Some(&format!("{permissive}\nsuper.users=User:eve"))).expect("converted");
    assert_eq!(differing(&cluster), ["super.users"]);

    (1..=2).for_each(|id| register(&mut cluster, id, Some(WAIVER)).expect("waived"));
    assert_refused(register(&mut cluster, 1, Some("")), "which broker 3 may enforce");
    register(&mut cluster, 3, Some(WAIVER)).expect("waived");
    register(&mut cluster, 1, Some("")).expect("nobody enforces the remaining ACLs");
}

#[test]
fn a_missing_client_auth_is_refused_whichever_broker_registers_first() {
    let join = |cluster: &mut Cluster, id: u8, admission: &str| {
        let mut request = cluster.registration(id.into());
        let name = format!("odradek.shared:admission.{admission}=SSL");
        request.features.push(FeatureRange { name, min_level: 0, max_level: 1 });
        cluster.register(&request).map(drop)
    };
    for (first, second, words) in
        [("mutual", "unguarded", "broker 1 last required a certificate"), ("unguarded", "mutual", "broker 1 lacks")]
    {
        let mut cluster = cluster_of(&[]);
        join(&mut cluster, 1, first).expect("registered");
        let refusal = join(&mut cluster, 2, second).expect_err("refused");
        assert!(refusal.to_string().contains(words), "{refusal}");
    }

    let mut cluster = Cluster::new(Settings { requires_certificates: true, ..settings(&[]) });
    let refusal = join(&mut cluster, 1, "unguarded").expect_err("refused");
    assert!(refusal.message.contains("The controllers require certificates"), "{refusal}");
    join(&mut cluster, 1, "mutual").expect("registered");
}
