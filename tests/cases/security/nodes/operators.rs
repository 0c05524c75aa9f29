//! The admin API under ACLs: each method with its smallest grant, and with each part of that grant missing.

use std::collections::BTreeSet;
use std::fmt::Debug;

use odradek_common::security::Operation::{
    Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use odradek_proto::admin::admin_service_client::AdminServiceClient;
use odradek_tests::cluster::repository;
use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::{AlterClientQuotasRequest, FindCoordinatorRequest, InitProducerIdRequest, Str};
use tonic_types::StatusExt;

use super::*;

const CLUSTER: Resource<'static> = Resource::Cluster;
const ORDERS: Resource<'static> = Resource::Topic("orders");
const AUDIT: Resource<'static> = Resource::Group("audit");
const PAYMENTS: Resource<'static> = Resource::TransactionalId("payments");
const DENIED: &str = "_AUTHORIZATION_FAILED";

type Grants = &'static [(Operation, Resource<'static>)];

struct MethodCheck {
    method: &'static str,
    grants: Grants,
    /// A part of the outcome with all grants.
    expected: &'static str,
    /// A list omits its hidden items. Every other method reports a denial.
    is_list: bool,
    call: Box<dyn Fn(&TestCaller) -> String>,
}

/// The outcome as text, without the parts that change by themselves.
fn outcome<R: AdminCall<Response: Debug>>(caller: &TestCaller, request: R) -> String {
    match caller.ask(request) {
        Ok(mut response) => {
            *R::offset_mut(&mut response) = 0;
            format!("Ok({response:?})")
        }
        Err(status) => {
            let reason = status.get_details_error_info().map(|info| info.reason).unwrap_or_default();
            assert_eq!(reason.ends_with(DENIED), status.code() == Code::PermissionDenied, "{status:?}");
            format!("{:?} {reason}: {}", status.code(), status.message())
        }
    }
}

fn check<R: AdminCall<Response: Debug>>(grants: Grants, expected: &'static str, request: R) -> MethodCheck {
    let call = Box::new(move |caller: &TestCaller| outcome(caller, request.clone()));
    MethodCheck { method: R::METHOD, grants, expected, is_list: false, call }
}

fn list<R: AdminCall<Response: Debug> + Default>(grants: Grants, expected: &'static str) -> MethodCheck {
    MethodCheck { is_list: true, ..check(grants, expected, R::default()) }
}

/// The changes of topics from the start of the log.
fn watched(caller: &TestCaller) -> String {
    caller.on_channel(async |channel| {
        let request = message!(WatchRequest { after_offset: 0i64, topics: true });
        let mut stream = AdminServiceClient::new(channel).watch(request).await.expect("a stream").into_inner();
        format!("{:?} {:?}", stream.message().await, stream.message().await)
    })
}

fn whole(topic: &str) -> Vec<TopicPartitions> {
    vec![message!(TopicPartitions { topic })]
}

fn configs_of(topic: &str) -> ConfigResource {
    message!(ConfigResource { r#type: ConfigResourceType::Topic, name: topic.to_owned() })
}

fn set_retention(topic: &str, value: &str) -> AlterConfigsRequest {
    let change = message!(ConfigChange { name: "retention.ms", value: value.to_owned() });
    message!(AlterConfigsRequest { resource: configs_of(topic), changes: vec![change] })
}

fn delete_records(topic: &str) -> DeleteRecordsRequest {
    let deletion = message!(RecordDeletion { topic, partition: 0, before_offset: -1i64 });
    message!(DeleteRecordsRequest { partitions: vec![deletion] })
}

fn reset(group: &str, topic: &str) -> ResetOffsetsRequest {
    let reset = message!(OffsetReset { topic: topic.to_owned(), kind: ResetKind::Latest });
    message!(ResetOffsetsRequest { group: group.to_owned(), resets: vec![reset] })
}

/// In an order in which each change finds its object.
#[rustfmt::skip]
fn checks(log_dir: &str) -> Vec<MethodCheck> {
    const OK: &str = "Ok(";
    const NO_ERROR: &str = "error: \"\"";
    let audit = || "audit".to_owned();
    let payments = || vec!["payments".to_owned()];
    let first = || vec![message!(PartitionName { topic: "orders", partition: 0 })];
    let staying = message!(Reassignment { topic: "orders", partition: 0, replicas: vec![1] });
    let level = message!(ConfigChange { name: "root", value: "INFO".to_owned() });
    let restored = message!(ExportedTopic { name: "restored", topic_id: "Zx9mT4qKRb2w8fHn5sLd1A", partitions: 1, replication_factor: 1 });
    let credential = message!(ExportedCredential { user: "alice", mechanism: "SCRAM-SHA-256", iterations: 4096u32, stored_key: vec![1; 32], server_key: vec![2; 32] });
    let misnamed = message!(CreateMirrorRequest { name: "-", source_addresses: vec!["localhost:1".to_owned()], topics: vec![audit()] });
    vec![
        check(&[(Create, Resource::Topic("one"))], OK, message!(CreateTopicRequest { name: "one" })),
        check(&[(Create, CLUSTER)], NO_ERROR, message!(BatchCreateTopicsRequest { topics: vec![message!(CreateTopicRequest { name: "two" })] })),
        list::<ListTopicsRequest>(&[(Describe, ORDERS)], "orders"),
        check(&[(Describe, ORDERS)], "configs: {}, configs_hidden: true", message!(DescribeTopicRequest { name: "orders" })),
        list::<DescribeTopicsRequest>(&[(Describe, ORDERS), (DescribeConfigs, ORDERS)], "retention.ms"),
        check(&[(Alter, Resource::Topic("one"))], OK, message!(CreatePartitionsRequest { name: "one", partitions: 2 })),
        check(&[(Alter, Resource::Topic("two"))], NO_ERROR, message!(BatchCreatePartitionsRequest { topics: vec![message!(CreatePartitionsRequest { name: "two", partitions: 2 })] })),
        check(&[(Delete, Resource::Topic("one"))], OK, message!(DeleteTopicRequest { name: "one" })),
        check(&[(Delete, Resource::Topic("two"))], NO_ERROR, message!(BatchDeleteTopicsRequest { topics: vec![message!(DeleteTopicRequest { name: "two" })] })),
        list::<ListDeletedTopicsRequest>(&[(Describe, Resource::Topic("one"))], "one"),
        check(&[(Delete, Resource::Topic("one")), (Read, Resource::Topic("one")), (Create, Resource::Topic("three"))], OK, message!(UndeleteTopicRequest { name: "one", new_name: "three" })),
        check(&[(Describe, ORDERS)], "offset: Some(0)", message!(ListOffsetsRequest { topics: whole("orders"), position: OffsetPosition::LogEnd })),
        check(&[(Delete, ORDERS)], NO_ERROR, delete_records("orders")),
        check(&[], "leaders: 0, replicas: 0", ListBrokersRequest::default()),
        check(&[(Alter, CLUSTER)], OK, message!(FenceBrokerRequest { broker_id: 1, force: true, validate_only: true })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(UnfenceBrokerRequest { broker_id: 9 })),
        check(&[(Alter, CLUSTER)], "is serving", message!(UnregisterBrokerRequest { broker_id: 1 })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(DecommissionBrokerRequest { broker_id: 9 })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(RecommissionBrokerRequest { broker_id: 9 })),
        check(&[(Describe, CLUSTER)], OK, message!(DescribeDecommissionRequest { broker_id: 1 })),
        check(&[(Describe, CLUSTER)], "is not being decommissioned", message!(WatchDecommissionRequest { broker_id: 1 })),
        check(&[(Describe, CLUSTER)], "orders", DescribeLogDirsRequest::default()),
        check(&[(Alter, CLUSTER)], NO_ERROR, message!(AlterReplicaLogDirsRequest { broker_id: 1, path: log_dir, partitions: first() })),
        check(&[(Alter, CLUSTER)], "ELECTION_NOT_NEEDED", message!(ElectLeadersRequest { election_type: 0, partitions: first() })),
        check(&[(Describe, CLUSTER)], OK, PlanReassignmentRequest::default()),
        check(&[(Alter, CLUSTER)], NO_ERROR, message!(AlterReassignmentsRequest { reassignments: vec![staying] })),
        check(&[(Describe, CLUSTER)], OK, ListReassignmentsRequest::default()),
        check(&[(Describe, CLUSTER)], "advise", DescribeBalanceRequest::default()),
        check(&[(Alter, CLUSTER)], OK, message!(PauseBalanceRequest { validate_only: true })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(SetMaintenanceRequest { broker_id: 9, duration_ms: 1_000i64 })),
        check(&[(Describe, CLUSTER)], OK, ListLossesRequest::default()),
        check(&[(Alter, CLUSTER)], "RESOURCE_NOT_FOUND", message!(AcknowledgeLossesRequest { ids: [1] })),
        check(&[(Describe, CLUSTER)], OK, WatchReassignmentsRequest::default()),
        list::<ListConfigsRequest>(&[(DescribeConfigs, ORDERS)], "orders"),
        check(&[(DescribeConfigs, ORDERS)], "retention.ms", message!(DescribeConfigsRequest { resources: vec![configs_of("orders")] })),
        check(&[(AlterConfigs, ORDERS)], OK, set_retention("orders", "2000000")),
        check(&[(AlterConfigs, ORDERS)], NO_ERROR, message!(BatchAlterConfigsRequest { resources: vec![set_retention("orders", "3000000")] })),
        check(&[(AlterConfigs, CLUSTER)], OK, message!(SetLogLevelsRequest { broker_id: 1, changes: vec![level] })),
        check(&[(Describe, CLUSTER)], "leader_id: 101", QuorumStatusRequest::default()),
        check(&[(Alter, CLUSTER)], "changed: false", message!(AddControllerRequest { controller_id: 101 })),
        check(&[(Alter, CLUSTER)], "is the only voter", message!(RemoveControllerRequest { controller_id: 101 })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(MoveControllerRequest { controller_id: 9, address: "localhost:1" })),
        check(&[], "metadata.version", DescribeFeaturesRequest::default()),
        check(&[(Alter, CLUSTER)], "InvalidArgument", message!(UpdateFeatureRequest { name: "unknown", level: 1 })),
        check(&[(Read, AUDIT), (Read, ORDERS)], NO_ERROR, reset("audit", "orders")),
        list::<ListGroupsRequest>(&[(Describe, AUDIT)], "audit"),
        check(&[(Describe, AUDIT)], "members: [], offsets: []", message!(DescribeGroupRequest { group: audit() })),
        list::<DescribeGroupsRequest>(&[(Describe, AUDIT), (Describe, ORDERS)], "committed: Some(0)"),
        check(&[(Read, AUDIT)], OK, message!(RemoveGroupMembersRequest { group: audit(), all: true })),
        check(&[(Delete, AUDIT), (Read, ORDERS)], NO_ERROR, message!(DeleteOffsetsRequest { group: audit(), topics: whole("orders") })),
        check(&[(Delete, Resource::Group("former"))], NO_ERROR, message!(DeleteGroupsRequest { groups: vec!["former".to_owned()] })),
        check(&[(Read, ORDERS)], NO_ERROR, message!(DescribeProducersRequest { topics: whole("orders") })),
        list::<ListTransactionsRequest>(&[(Describe, PAYMENTS)], "payments"),
        check(&[(Describe, PAYMENTS)], NO_ERROR, message!(DescribeTransactionsRequest { transactional_ids: payments() })),
        check(&[(Write, PAYMENTS)], NO_ERROR, message!(FenceProducersRequest { transactional_ids: payments() })),
        check(&[(Alter, CLUSTER), (Read, ORDERS)], "no open transaction", message!(AbortTransactionRequest { topic: "orders", partition: 0, start_offset: 0i64 })),
        check(&[(Alter, CLUSTER)], OK, message!(SetUserPasswordRequest { user: "dave", password: "unseen", create: true })),
        check(&[(Describe, CLUSTER)], "dave", ListUsersRequest::default()),
        check(&[(Alter, CLUSTER)], OK, message!(DeleteUserRequest { user: "dave" })),
        check(&[(Alter, CLUSTER)], "User:dave", message!(AlterAclsRequest { add: vec![access::acl("ALLOW dave READ TOPIC orders")] })),
        check(&[(Describe, CLUSTER)], "User:dave", ListAclsRequest::default()),
        check(&[(Describe, CLUSTER)], "allowed: true", access::question("User:dave", "READ", "orders")),
        check(&[(AlterConfigs, CLUSTER)], OK, message!(AlterQuotasRequest { changes: vec![access::quota(Some("dave"), Some(5.0))] })),
        check(&[(DescribeConfigs, CLUSTER)], "dave", ListQuotasRequest::default()),
        list::<ListChangesRequest>(&[(Describe, ORDERS)], "orders"),
        list::<ListReversibleChangesRequest>(&[(DescribeConfigs, ORDERS)], "3000000"),
        MethodCheck { call: Box::new(watched), ..list::<WatchRequest>(&[(Describe, ORDERS)], "orders") },
        check(&[(Describe, CLUSTER), (DescribeConfigs, CLUSTER), (DescribeConfigs, Resource::Topic("*")), (Describe, Resource::Topic("*"))], OK, ExportMetadataRequest::default()),
        check(&[(Alter, CLUSTER), (Create, CLUSTER)], OK, message!(RestoreTopicsRequest { topics: vec![restored], validate_only: true })),
        check(&[(Alter, CLUSTER)], OK, message!(RestoreCredentialsRequest { credentials: vec![credential], validate_only: true })),
        check(&[(Alter, CLUSTER)], "A mirror's name", misnamed.clone()),
        check(&[(Alter, CLUSTER)], "A mirror's name", message!(ReverseMirrorRequest { mirror: misnamed })),
        check(&[(Describe, CLUSTER)], OK, ListMirrorsRequest::default()),
        check(&[(Describe, CLUSTER)], "NotFound", message!(DescribeMirrorRequest { name: "absent" })),
        check(&[(Describe, CLUSTER)], "NotFound", message!(VerifyMirrorRequest { name: "absent" })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(AlterMirrorRequest { name: "absent" })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(PromoteMirrorRequest { name: "absent" })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(TruncateMirrorRequest { name: "absent" })),
        check(&[(Alter, CLUSTER)], "NotFound", message!(DeleteMirrorRequest { name: "absent" })),
    ]
}

#[test]
fn operators_have_the_rights_of_their_acls() {
    Spec::new(1, 1).secured(Security::closed()).small_internal_topics().run(|cluster| {
        let controller = cluster.active_controller()?;
        let user = |name: &str| TestCaller::certified(cluster, controller, name);
        prepare(cluster, &user("admin"))?;
        each_method_needs_its_whole_grant(cluster, &user)?;
        hidden_topics_look_like_missing_ones(cluster, &user)?;
        changes_and_outcomes_belong_to_their_caller(cluster, &user)?;
        access::all(cluster, &user)?;
        mutations_have_a_quota(cluster, &user("admin"))?;
        wait_logged(controller, &["acl.denied", "User:FenceBroker-0", "api=FenceBroker", "ALTER"])
    });
}

#[test]
fn an_abort_needs_force_if_the_transactional_id_may_be_hidden() {
    Spec::new(1, 1).secured(Security::closed()).small_internal_topics().run(|cluster| {
        prepare(cluster, &TestCaller::certified(cluster, cluster.active_controller()?, "admin"))?;
        let admin = cluster.secured().cli(&Login::certificate("admin"))?;
        let operator = cluster.secured().cli(&Login::certificate("operator"))?;
        let abort =
            |producer: &str| format!("txn abort orders 0 --producer-id {producer} --producer-epoch 0 --dry-run");
        let known = abort(&admin.json("txn describe payments")?["producer_id"].to_string());
        let unknown = abort("888888");
        let allowed_by = |grant: &str, command: &str| {
            admin.ok(&format!("acl grant operator {grant}"))?;
            wait_for("the grant applies", LIMIT, || operator.ok(command).map(Some))
        };

        allowed_by("--operation alter,read --cluster --topic orders", &format!("{known} --force"))?;
        operator.says(&known, 1, "--force aborts it in orders-0 alone")?;
        allowed_by("--operation describe --transactional-id pay*", &known)?;
        operator.says(&unknown, 1, "may be hidden")?;
        allowed_by("--operation describe --transactional-id *", &unknown).map(drop)
    });
}

fn prepare(cluster: &Cluster, admin: &TestCaller) -> anyhow::Result<()> {
    admin.ask(message!(CreateTopicRequest { name: "orders" }))?;
    admin.ask(set_retention("orders", "1000000"))?;
    admin.ask(reset("former", "orders"))?;
    let login = Login::certificate("admin");
    wait_for("a transactional id", LIMIT, || {
        cluster.secured().call(1, &login, 3, &message!(FindCoordinatorRequest { key: "payments", key_type: 1i8 }))?;
        let request =
            message!(InitProducerIdRequest { transactional_id: Str::from("payments"), transaction_timeout_ms: 1_000 });
        Ok((cluster.secured().call(1, &login, 4, &request)?.error_code == 0).then_some(()))
    })
}

fn each_method_needs_its_whole_grant(cluster: &Cluster, user: &dyn Fn(&str) -> TestCaller) -> anyhow::Result<()> {
    let checks = checks(&cluster.broker(1).data().to_string_lossy());
    let contract = std::fs::read_to_string(repository().join("proto/odradek/admin.proto"))?;
    let methods = contract.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    assert_eq!(BTreeSet::from_iter(checks.iter().map(|check| check.method)), methods.collect());

    // The user METHOD-N lacks grant N. The one with the highest number lacks none.
    let users = checks.iter().flat_map(|check| (0..=check.grants.len()).map(move |lacks| (check, lacks)));
    let users = Vec::from_iter(users.map(|(check, lacks)| (format!("{}-{lacks}", check.method), check, lacks)));
    let grants = users.iter().flat_map(|(name, check, lacks)| {
        let held = check.grants.iter().enumerate().filter(move |(index, _)| index != lacks);
        held.map(move |(_, (operation, resource))| (name.as_str(), *operation, *resource))
    });
    allow(cluster, grants)?;
    let mut problems = Vec::new();
    for (name, check, lacks) in &users {
        let text = (check.call)(&user(name));
        let is_right = if *lacks == check.grants.len() {
            text.contains(check.expected) && !text.contains(DENIED)
        } else if check.is_list {
            text.starts_with("Ok(") && !text.contains(check.expected)
        } else {
            text.contains(DENIED)
        };
        problems.extend((!is_right).then(|| format!("{name}: {text}")));
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

fn hidden_topics_look_like_missing_ones(cluster: &Cluster, user: &dyn Fn(&str) -> TestCaller) -> anyhow::Result<()> {
    user("admin").ask(reset("audit", "orders"))?;
    allow(cluster, [("carol", Operation::All, AUDIT)])?;
    let carol = user("carol");
    let outcomes = |topic: &str| {
        let other_id = "AAAAAAAAAAAAAAAAAAAAAg";
        [
            outcome(&carol, message!(CreateTopicRequest { name: topic })),
            outcome(&carol, message!(DescribeTopicRequest { name: topic })),
            outcome(&carol, message!(DescribeTopicsRequest { names: vec![topic.to_owned()] })),
            outcome(&carol, message!(DeleteTopicRequest { name: topic, topic_id: other_id })),
            outcome(&carol, message!(CreatePartitionsRequest { name: topic, partitions: 1 })),
            outcome(&carol, message!(ListOffsetsRequest { topics: whole(topic), position: OffsetPosition::LogEnd })),
            outcome(&carol, delete_records(topic)),
            outcome(&carol, message!(DescribeConfigsRequest { resources: vec![configs_of(topic)] })),
            outcome(&carol, set_retention(topic, "no number")),
            outcome(&carol, reset("audit", topic)),
            outcome(&carol, message!(DeleteOffsetsRequest { group: "audit".to_owned(), topics: whole(topic) })),
            outcome(&carol, message!(DescribeProducersRequest { topics: whole(topic) })),
        ]
        .map(|text| text.replace(topic, "TOPIC"))
    };
    assert_eq!(outcomes("orders"), outcomes("absent"));
    Ok(())
}

fn changes_and_outcomes_belong_to_their_caller(
    cluster: &Cluster,
    user: &dyn Fn(&str) -> TestCaller,
) -> anyhow::Result<()> {
    let alice = user("alice");
    let bob = user("bob");
    let admin = user("admin");
    let request = message!(CreateTopicRequest { name: "own", request_id: "same" });
    let batch = message!(BatchCreateTopicsRequest {
        topics: vec![message!(CreateTopicRequest { name: "own" })],
        request_id: "batch"
    });
    let offset = || admin.ask(DescribeFeaturesRequest::default()).map(|response| response.metadata_offset);
    let before = offset()?;
    assert_eq!(code_of(alice.ask(request.clone())), Code::PermissionDenied);
    ensure!(outcome(&alice, batch).contains(DENIED));
    ensure!(
        outcome(&alice, DeleteRecordsRequest { request_id: "relayed".into(), ..delete_records("orders") })
            .contains(DENIED)
    );
    assert_eq!(offset()?, before, "denied calls write nothing");

    allow(cluster, [("alice", Create, Resource::Topic("own")), ("bob", Describe, Resource::Topic("own"))])?;
    let created = alice.ask(request.clone())?;
    assert_eq!(alice.ask(request.clone())?, created);
    assert_eq!(code_of(bob.ask(request)), Code::PermissionDenied);
    for (reader, expected) in [(&admin, "User:alice"), (&bob, "[hidden]")] {
        let mut changes = reader.ask(ListChangesRequest::default())?.changes.into_iter();
        let change = changes.find(|change| change.resource == "topic/own").context("the change")?;
        assert_eq!(change.author.context("an author")?.user, expected);
    }
    Ok(())
}

fn mutations_have_a_quota(cluster: &Cluster, admin: &TestCaller) -> anyhow::Result<()> {
    let entity = message!(EntityData { entity_type: "user", entity_name: Str::from("admin") });
    let rate = message!(OpData { key: "controller_mutation_rate", value: 0.001 });
    let request = message!(AlterClientQuotasRequest {
        entries: vec![message!(EntryData { entity: vec![entity], ops: vec![rate] })]
    });
    assert_eq!(cluster.secured().call(1, &Login::certificate("admin"), 1, &request)?.entries[0].error_code, 0);
    admin.ask(message!(CreateTopicRequest { name: "within" }))?;
    let throttled = admin.ask(message!(CreateTopicRequest { name: "beyond" })).expect_err("above the quota");
    assert_eq!(throttled.code(), Code::ResourceExhausted);
    let delay = throttled.get_details_retry_info().and_then(|info| info.retry_delay);
    ensure!(delay.is_some_and(|delay| delay > LIMIT), "{throttled:?}");
    Ok(())
}
