//! Compares `odradek acl check` with the responses that a client gets, on generated ACLs.
//!
//! Each trial has a user of its own, and one name for its topic, its group and its transactional id.

use std::collections::BTreeSet;

use odradek_common::rng::{Rng, SplitMix64};
use odradek_common::security::Operation::*;
use odradek_common::security::ResourceKind::{self, Cluster, Group, Topic, TransactionalId};
use odradek_tests::Spec;
use odradek_tests::secure::Security;
use odradek_wire::*;
use serde_json::Value;

use super::requests::{Target, with};
use super::{AclCreation, AclPermission, Context, Operation, PatternKind, Resource, UserConnection, acl, ensure};

const TRIALS: usize = 80;

/// The permissions to compare, with their resources as the command prints them. Deletions come last.
const RIGHTS: [(&str, ResourceKind, &[Operation]); 4] = [
    ("cluster", Cluster, &[Describe, IdempotentWrite]),
    ("transactional-id", TransactionalId, &[Describe, Write, TwoPhaseCommit]),
    ("group", Group, &[Describe, Read, DescribeConfigs, AlterConfigs, Delete]),
    ("topic", Topic, &[Describe, Read, Write, Create, Alter, DescribeConfigs, AlterConfigs, Delete]),
];

#[test]
fn a_check_agrees_with_real_requests() {
    compare(false);
}

#[test]
fn a_check_agrees_with_real_requests_where_resources_without_acls_are_open() {
    compare(true);
}

fn compare(is_open: bool) {
    let users = Vec::from_iter((0..TRIALS).map(|trial| format!("u{trial}")));
    let spec = Spec::new(1, 1)
        .small_internal_topics()
        .set("allow.everyone.if.no.acl.found", is_open)
        .set("transaction.two.phase.commit.enable", true);
    spec.secured(Security::beside_plaintext().plain_users(&users)).run(|cluster| {
        let mut admin = UserConnection::of(cluster.secured(), "admin")?;
        let mut rng = SplitMix64::new(is_open.into());
        let mut differences = Vec::new();
        let mut outcomes = BTreeSet::new();
        for user in &users {
            let target = Target::named(&format!("{user}-orders"));
            admin.succeed(7, &target.create(1))?;
            // One ACL on the cluster would close it for all later trials, so the first half of them have none.
            let has_cluster_acls = !is_open || users[TRIALS / 2..].contains(user);
            let acls = generate(&mut rng, user, &target.name, has_cluster_acls);
            if !acls.is_empty() {
                admin.create_acls(acls.clone())?;
            }
            let mut client = UserConnection::of(cluster.secured(), user)?;

            let name = &target.name;
            let resources = format!("--cluster --topic {name} --group {name} --transactional-id {name}");
            let line = format!("acl check {user} --operation all {resources} --host 127.0.0.1 --output json");
            let report: Value = serde_json::from_str(&cluster.cli().run(&line)?.out)?;
            let decisions = report["decisions"].as_array().context("decisions")?;
            for (noun, kind, operations) in RIGHTS {
                let resource = if kind == Cluster { noun.to_owned() } else { format!("{noun} {name}") };
                for operation in operations {
                    let is_asked = |one: &&Value| one["resource"] == resource && one["operation"] == operation.name();
                    let decision = decisions.iter().find(is_asked).context("a decision")?;
                    let is_served = is_served(&mut client, &target, kind, *operation)?;
                    outcomes.insert((noun, *operation, is_served));
                    if decision["allowed"] != is_served {
                        differences.push(format!("{decision} with {acls:?}"));
                    }
                }
            }
        }

        ensure!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
        let rights: usize = RIGHTS.iter().map(|(_, _, operations)| operations.len()).sum();
        // Where topics without ACLs are open, IDEMPOTENT_WRITE is never denied.
        ensure!(
            outcomes.len() == 2 * rights - usize::from(is_open),
            "a permission was never allowed, or never denied: {outcomes:?}"
        );
        Ok(())
    });
}

/// Returns up to three ACLs for each kind of resource. Only those that concern no other trial may be for `User:*`.
fn generate(rng: &mut SplitMix64, user: &str, name: &str, has_cluster_acls: bool) -> Vec<AclCreation> {
    let prefix = format!("{user}-");
    let mut acls = Vec::new();
    for (_, kind, _) in RIGHTS.into_iter().filter(|(_, kind, _)| has_cluster_acls || *kind != Cluster) {
        for _ in 0..rng.below(4) {
            let operation = pick(rng, &[kind.operations(), &[All, All]].concat());
            // A denied DESCRIBE takes most other permissions with it, so it is the most interesting denial.
            let (permission, operation) = match rng.below(6) {
                0 => (AclPermission::Deny, operation),
                1 => (AclPermission::Deny, Describe),
                _ => (AclPermission::Allow, operation),
            };
            // A topic that everybody may write to would make the users of all later trials idempotent producers.
            let may_share = kind != Topic || permission == AclPermission::Deny;
            let (resource_name, pattern, principal) = match rng.below(3) {
                _ if kind == Cluster => (Resource::CLUSTER_NAME, PatternKind::Literal, user),
                0 => (prefix.as_str(), PatternKind::Prefixed, user),
                1 if may_share => (name, PatternKind::Literal, "*"),
                _ => (name, PatternKind::Literal, user),
            };
            acls.push(AclCreation {
                resource_type: kind.code(),
                resource_name: resource_name.into(),
                resource_pattern_type: pattern.code(),
                host: pick(rng, &["*", "*", "127.0.0.1", "192.0.2.1"]).into(),
                ..acl(permission, principal, operation, Resource::Cluster)
            });
        }
    }
    acls
}

fn pick<T: Copy>(rng: &mut SplitMix64, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

/// Sends the requests with which a client performs the operation, and returns true if none is refused.
fn is_served(
    client: &mut UserConnection,
    t: &Target,
    kind: ResourceKind,
    operation: Operation,
) -> anyhow::Result<bool> {
    // Clients send these requests to a leader or a coordinator, which they look up first.
    let mut errors = match (kind, operation) {
        (Topic, Describe | Read | Write) => client.errors(12, &t.metadata())?,
        (Group, Describe | Read | Delete) => client.errors(4, &t.find_coordinator(0))?,
        (TransactionalId, _) => client.errors(4, &t.find_coordinator(1))?,
        _ => Vec::new(),
    };

    let resource_type: i8 = if kind == Topic { 2 } else { 32 };
    errors.extend(match (kind, operation) {
        (Cluster, Describe) => client.errors(4, &DescribeLogDirsRequest::default())?,
        (Cluster, _) => client.errors(5, &with!(InitProducerIdRequest { transactional_id: None }))?,
        (_, Describe) => Vec::new(),
        (_, DescribeConfigs) => {
            let resource =
                with!(describe_configs_request::DescribeConfigsResource { resource_type, resource_name: t.name() });
            client.errors(4, &with!(DescribeConfigsRequest { resources: vec![resource] }))?
        }
        (_, AlterConfigs) => {
            let resource = with!(incremental_alter_configs_request::AlterConfigsResource {
                resource_type,
                resource_name: t.name()
            });
            client
                .errors(1, &with!(IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: true }))?
        }
        (TransactionalId, _) => client
            .errors(6, &InitProducerIdRequest { enable2_pc: operation == TwoPhaseCommit, ..t.init_transactions() })?,
        (Group, Read) => {
            client.errors(4, &with!(HeartbeatRequest { group_id: t.name(), member_id: "member".into() }))?
        }
        (Group, _) => client.errors(2, &with!(DeleteGroupsRequest { groups_names: vec![t.name()] }))?,
        (_, Read) => client.errors(12, &t.fetch())?,
        (_, Write) => client.errors(12, &t.produce())?,
        (_, Create) => client.errors(7, &CreateTopicsRequest { validate_only: true, ..t.create(1) })?,
        (_, Alter) => {
            let topic =
                with!(create_partitions_request::CreatePartitionsTopic { name: t.name(), count: 2, assignments: None });
            client.errors(3, &with!(CreatePartitionsRequest { topics: vec![topic], validate_only: true }))?
        }
        _ => client.errors(5, &with!(DeleteTopicsRequest { topic_names: vec![t.name()], timeout_ms: 30_000 }))?,
    });
    Ok(!errors.iter().any(|error| error.name().ends_with("AUTHORIZATION_FAILED")))
}
