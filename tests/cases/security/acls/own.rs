//! Permissions on the paths that Kafka does not have: shared responses, fetch sessions that are not read in full, the fields
//! of Odradek's tools, and controllers without an authorizer.

use anyhow::ensure;
use odradek_common::ErrorCode::{
    ClusterAuthorizationFailed, ThrottlingQuotaExceeded, TopicAuthorizationFailed, UnknownTopicOrPartition,
};
use odradek_common::config::STANDARD_AUTHORIZER;
use odradek_common::security::AclPermission::{Allow, Deny};
use odradek_common::security::{Operation, PatternKind, Resource};
use odradek_node::diagnostics::NodeQuery;
use odradek_node::traffic::TrafficReport;
use odradek_node::unserved::StrayRemoval;
use odradek_proto::admin::GroupHistory;
use odradek_tests::secure::{Login, Security};
use odradek_tests::{Cluster, Spec, wait_for};
use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::create_topics_request::CreatableReplicaAssignment;
use odradek_wire::streams_group_heartbeat_request::{Subtopology, TopicInfo, Topology};
use odradek_wire::{
    AlterClientQuotasRequest, AlterReplicaLogDirsRequest, ConsumerGroupHeartbeatRequest, DescribeClusterRequest,
    DescribeGroupsRequest, DescribeTopicPartitionsRequest, EndTxnRequest, FetchRequest, FetchResponse, MetadataRequest,
    RawTaggedField, StreamsGroupHeartbeatRequest, own,
};
use prost::Message as _;

use super::requests::{Target, with};
use super::{LIMIT, UserConnection, acl, errors_of};
use crate::monitoring::metrics::wait_value;

/// With this many partitions, the responses that list all topics are shared.
const MANY_PARTITIONS: i32 = 501;

struct Users {
    admin: UserConnection,
    alice: UserConnection,
    bob: UserConnection,
}

fn with_small_topics(spec: Spec) -> Spec {
    ["offsets.topic", "transaction.state.log"]
        .iter()
        .fold(spec.set("transaction.state.log.min.isr", 1), |spec, topic| {
            spec.set(&format!("{topic}.replication.factor"), 1).set(&format!("{topic}.num.partitions"), 1)
        })
}

fn field(tag: u32) -> Vec<RawTaggedField> {
    vec![RawTaggedField { tag, data: Default::default() }]
}

#[test]
fn a_broker_keeps_its_secrets_also_before_a_controller_without_an_authorizer() {
    let spec = with_small_topics(Spec::new(1, 1))
        .set("auto.create.topics.enable", true)
        .set("group.consumer.assignment.interval.ms", 0)
        .set_broker(1, "odradek.metrics.listener", "127.0.0.1:0")
        .set("odradek.authorizer.required", false)
        .set_broker(1, "authorizer.class.name", STANDARD_AUTHORIZER)
        .set_broker(1, "super.users", "User:admin;User:ANONYMOUS");
    spec.secured(Security::beside_plaintext().without_authorizer()).run(|cluster| {
        let connect = |user| UserConnection::of(cluster.secured(), user);
        let users = &mut Users { admin: connect("admin")?, alice: connect("alice")?, bob: connect("bob")? };
        topics_are_created_with_the_rights_of_their_client(cluster, users)?;
        a_fetch_session_follows_the_acls(users)?;
        an_expression_matches_only_visible_topics(users)?;
        own_fields_show_only_visible_topics(users)?;
        shared_responses_are_not_shared_between_users(users)?;
        internal_topics_are_created_with_the_rights_of_the_member(users)?;
        mutations_are_throttled(users)?;
        a_flood_of_denials_is_counted(cluster, users)
    });
}

/// Leaves the topics `alice-1`, `alice-2` and `secret`. Alice may create, read and write hers, and read the group `alice`.
fn topics_are_created_with_the_rights_of_their_client(cluster: &Cluster, users: &mut Users) -> anyhow::Result<()> {
    let Users { admin, alice, .. } = users;
    let first = Target::named("alice-1");
    let second = Target::named("alice-2");
    let secret = Target::named("secret");
    assert_eq!(alice.errors(7, &first.create(1))?, [TopicAuthorizationFailed], "without any ACL");
    let own_topics = |operation| AclCreation {
        resource_pattern_type: PatternKind::Prefixed.code(),
        host: "127.0.0.0/8".into(),
        ..acl(Allow, "alice", operation, Resource::Topic("alice-"))
    };
    let mut acls = [Operation::Create, Operation::Read, Operation::Write].map(own_topics).to_vec();
    acls.push(acl(Allow, "alice", Operation::Read, Resource::Group("alice")));
    admin.create_acls(acls)?;
    assert_eq!(alice.errors(4, &secret.create(1))?, [TopicAuthorizationFailed]);
    alice.succeed(4, &first.create(1))?;
    let creating = MetadataRequest { allow_auto_topic_creation: true, ..second.metadata() };
    assert_eq!(alice.errors(12, &creating)?, [UnknownTopicOrPartition]);
    alice.succeed(12, &creating)?;
    // She may not create the coordinators' topic; the broker does.
    alice.succeed(4, &Target::named("alice").find_coordinator(0))?;
    admin.succeed(7, &secret.create(1))?;

    for (node, topic) in [(cluster.broker(1), "alice-1"), (cluster.active_controller()?, "secret")] {
        let resource = format!("TOPIC:{topic}");
        let facts = ["acl.denied", "User:alice", "127.0.0.1", "CreateTopics", "CREATE", &resource, "no ACL allows it"];
        wait_for(&format!("the audit line of {}", node.name), LIMIT, || {
            Ok(node.log_text().lines().any(|line| facts.iter().all(|fact| line.contains(fact))).then_some(()))
        })?;
    }
    Ok(())
}

fn a_fetch_session_follows_the_acls(Users { admin, alice, bob }: &mut Users) -> anyhow::Result<()> {
    let has_records = |response: &FetchResponse| {
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| partition.records.as_ref().is_some_and(|records| !records.is_empty()))
    };
    let topic = Target::named("alice-2");
    let next = |session_id| with!(FetchRequest { session_id, session_epoch: 1 });
    let opening = FetchRequest { session_epoch: 0, ..topic.fetch() };
    let [first, second, third] = [(); 3].map(|()| alice.succeed(12, &opening).map(|response| response.session_id));
    admin.succeed(12, &topic.produce())?;
    assert!(has_records(&alice.call(12, &next(first?))?));
    assert!(!has_records(&bob.call(12, &next(second?))?), "in the session of another user");
    admin.create_acls(vec![acl(Deny, "alice", Operation::Read, Resource::Topic("alice-2"))])?;
    let response = alice.call(12, &next(third?))?;
    assert_eq!((has_records(&response), errors_of(&response, 12)), (false, vec![TopicAuthorizationFailed]));
    Ok(())
}

/// Leaves alice in her group, with the partitions of her two topics.
fn an_expression_matches_only_visible_topics(Users { alice, .. }: &mut Users) -> anyhow::Result<()> {
    let subscribed_topic_names = None;
    let subscribed_topic_regex = Some(".*".into());
    let join = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names,
        subscribed_topic_regex,
        ..Target::named("alice").join()
    };
    let member_epoch = alice.succeed(1, &join)?.member_epoch;
    let mut beat =
        with!(ConsumerGroupHeartbeatRequest { group_id: join.group_id, member_id: join.member_id, member_epoch });
    let assigned = wait_for("an assignment", LIMIT, || {
        let response = alice.succeed(1, &beat)?;
        beat.member_epoch = response.member_epoch;
        Ok(response.assignment.map(|assignment| assignment.topic_partitions.len()).filter(|topics| *topics > 0))
    })?;
    assert_eq!(assigned, 2);
    Ok(())
}

fn internal_topics_are_created_with_the_rights_of_the_member(users: &mut Users) -> anyhow::Result<()> {
    let Users { admin, alice, .. } = users;
    let changelog = Target::named("app-changelog");
    let state_changelog_topics = vec![with!(TopicInfo { name: changelog.name() })];
    let subtopologies = vec![with!(Subtopology { source_topics: vec!["alice-1".into()], state_changelog_topics })];
    let join = with!(StreamsGroupHeartbeatRequest {
        group_id: "app".into(),
        member_id: "member".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(with!(Topology { subtopologies })),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
    });
    let grant = |operation, resource| vec![acl(Allow, "alice", operation, resource)];
    admin.create_acls(grant(Operation::Read, Resource::Group("app")))?;
    assert_eq!(alice.errors(1, &join)?, [TopicAuthorizationFailed]);
    admin.create_acls(grant(Operation::Describe, Resource::Topic("app-changelog")))?;
    let status = alice.succeed(1, &join)?.status.unwrap_or_default().pop().unwrap_or_default();
    assert!(status.status_detail.ends_with("; Unauthorized to CREATE on topics app-changelog."), "{status:?}");
    assert_eq!(admin.errors(12, &changelog.metadata())?, [UnknownTopicOrPartition]);
    admin.create_acls(grant(Operation::Create, Resource::Topic("app-changelog")))?;
    alice.succeed(1, &join)?;
    admin.succeed(12, &changelog.metadata()).map(drop)
}

fn own_fields_show_only_visible_topics(Users { admin, bob, .. }: &mut Users) -> anyhow::Result<()> {
    admin.succeed(12, &Target::named("alice-1").produce())?;
    let traffic = with!(DescribeClusterRequest { unknown_tagged_fields: field(own::TRAFFIC) });
    assert!(bob.succeed(2, &traffic)?.unknown_tagged_fields.is_empty());
    let visible = [Resource::Cluster, Resource::Group("alice"), Resource::Topic("alice-1")];
    admin.create_acls(visible.map(|resource| acl(Allow, "bob", Operation::Describe, resource)).to_vec())?;

    let history =
        with!(DescribeGroupsRequest { groups: vec!["alice".into()], unknown_tagged_fields: field(own::HISTORY) });
    for (user, expected) in [(&mut *admin, &["alice-1", "alice-2"][..]), (&mut *bob, &["alice-1"])] {
        let distinct = |mut topics: Vec<String>| {
            topics.sort();
            topics.dedup();
            topics
        };
        let report: TrafficReport = serde_json::from_slice(&user.succeed(2, &traffic)?.unknown_tagged_fields[0].data)?;
        assert_eq!(distinct(report.flows.into_iter().filter_map(|flow| flow.topic).collect()), expected);
        let journal = GroupHistory::decode(user.call(5, &history)?.groups[0].unknown_tagged_fields[0].data.clone())?;
        let moves = journal.rebalances.into_iter().flat_map(|rebalance| rebalance.moves);
        assert_eq!(distinct(moves.map(|moved| moved.topic).collect()), expected);
    }

    let removal = RawTaggedField { tag: own::REMOVE_STRAYS, data: r#"["/no-stray"]"#.into() };
    let removal = with!(AlterReplicaLogDirsRequest { unknown_tagged_fields: vec![removal] });
    for (user, is_denied) in [(&mut *admin, false), (&mut *bob, true)] {
        let outcome: StrayRemoval = serde_json::from_slice(&user.call(2, &removal)?.unknown_tagged_fields[0].data)?;
        assert_eq!((outcome.is_denied, outcome.failures.len()), (is_denied, usize::from(!is_denied)));
    }

    let diagnostics = with!(DescribeClusterRequest { unknown_tagged_fields: vec![NodeQuery::Identity.field()] });
    assert_eq!(bob.errors(2, &diagnostics)?, [ClusterAuthorizationFailed]);
    admin.succeed(2, &diagnostics).map(drop)
}

fn shared_responses_are_not_shared_between_users(Users { admin, alice, bob }: &mut Users) -> anyhow::Result<()> {
    admin.succeed(7, &Target::named("large").create(MANY_PARTITIONS))?;
    let count = |user: &mut UserConnection| {
        let listed = user.call(12, &with!(MetadataRequest { topics: None }))?.topics.len();
        let described = user.call(0, &DescribeTopicPartitionsRequest::default())?.topics.len();
        ensure!(listed == described, "{listed} and {described} topics");
        Ok(listed)
    };
    assert_eq!([count(admin)?, count(alice)?, count(bob)?, count(admin)?], [5, 2, 1, 5]);
    admin.create_acls(vec![acl(Deny, "bob", Operation::All, Resource::Topic("*"))])?;
    assert_eq!(count(bob)?, 0);
    Ok(())
}

fn mutations_are_throttled(Users { admin, alice, .. }: &mut Users) -> anyhow::Result<()> {
    let entity = vec![with!(EntityData { entity_type: "user".into(), entity_name: Some("alice".into()) })];
    let ops = vec![with!(OpData { key: "controller_mutation_rate".into(), value: 0.001 })];
    admin.succeed(1, &with!(AlterClientQuotasRequest { entries: vec![with!(EntryData { entity, ops })] }))?;
    assert_eq!(alice.errors(4, &Target::named("alice-1").create(1))?.len(), 1, "a failure costs nothing");
    assert_eq!(alice.call(7, &Target::named("alice-3").create(1))?.topics[0].error_code, 0);
    let response = alice.call(7, &Target::named("alice-4").create(1))?;
    assert_eq!(errors_of(&response, 7), [ThrottlingQuotaExceeded]);
    assert!(response.throttle_time_ms > 0);
    Ok(())
}

/// Stops the broker, which then writes its open counts.
fn a_flood_of_denials_is_counted(cluster: &Cluster, Users { bob, .. }: &mut Users) -> anyhow::Result<()> {
    const DENIALS: usize = 3_000;
    let groups = (0..DENIALS).map(|number| format!("flood-{number}").into()).collect();
    assert_eq!(bob.errors(5, &with!(DescribeGroupsRequest { groups }))?.len(), DENIALS);
    let broker = cluster.broker(1);
    wait_value(broker, r#"odradek_authorizer_denials_total{resource_type="group"}"#, DENIALS as f64)?;
    broker.stop()?;
    let log = broker.log_text();
    let times = |line: &str| line.split(' ').find_map(|field| field.strip_prefix("times=")?.parse().ok()).unwrap_or(1);
    let counts: Vec<usize> = log.lines().filter(|line| line.contains("GROUP:flood-")).map(times).collect();
    assert!((500..2_000).contains(&counts.len()), "{} lines", counts.len());
    assert_eq!(counts.iter().sum::<usize>(), DENIALS);
    Ok(())
}

#[test]
fn brokers_with_node_certificates_complete_a_transaction_without_acls_of_their_own() {
    with_small_topics(Spec::new(1, 2)).secured(Security::closed()).run(|cluster| {
        let connect = |broker, user| UserConnection::open(cluster.secured(), broker, &Login::scram(user));
        let target = Target::named("payments");
        let mut admin = connect(1, "admin")?;
        let topic = Resource::Topic("payments");
        let id = Resource::TransactionalId("payments");
        let grants = [(Operation::Write, topic), (Operation::Read, topic), (Operation::Write, id)];
        admin.create_acls(grants.map(|(operation, resource)| acl(Allow, "alice", operation, resource)).to_vec())?;
        let coordinator = connect(1, "alice")?.succeed(4, &target.find_coordinator(1))?.coordinators[0].node_id;

        // The other broker leads, so that the verification, the marker and the replication cross between them.
        let leader = 3 - coordinator;
        let mut create = target.create(-1);
        create.topics[0].replication_factor = -1;
        create.topics[0].assignments =
            vec![with!(CreatableReplicaAssignment { broker_ids: vec![leader, coordinator] })];
        admin.succeed(7, &create)?;
        let mut at_coordinator = connect(coordinator, "alice")?;
        let mut at_leader = connect(leader, "alice")?;
        let producer = at_coordinator.succeed(5, &target.init_transactions())?;
        let producer_id = producer.producer_id;
        let producer_epoch = producer.producer_epoch;
        at_leader.succeed(12, &target.produce_in_transaction(producer_id, producer_epoch))?;
        let end =
            with!(EndTxnRequest { transactional_id: target.name(), producer_id, producer_epoch, committed: true });
        at_coordinator.succeed(5, &end)?;
        wait_for("the commit", LIMIT, || {
            let response = at_leader.succeed(12, &FetchRequest { isolation_level: 1, ..target.fetch() })?;
            Ok((response.responses[0].partitions[0].last_stable_offset == 2).then_some(()))
        })?;
        for broker in cluster.brokers() {
            ensure!(!broker.log_text().contains("User:broker-"), "{} has denied a broker", broker.name);
        }
        Ok(())
    });
}
