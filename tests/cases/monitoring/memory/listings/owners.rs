//! A group, a transactional ID, an ACL and a quota for each topic, and the requests that list those.

use std::time::Duration;

use anyhow::ensure;
use odradek_tests::client::Connection;
use odradek_tests::share::call;
use odradek_tests::{ensure_eq, wait_for};
use odradek_wire::alter_client_quotas_request::{EntityData, EntryData, OpData};
use odradek_wire::create_acls_request::AclCreation;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::{
    AlterClientQuotasRequest, ConsumerGroupDescribeRequest, CreateAclsRequest, DescribeAclsRequest,
    DescribeClientQuotasRequest, DescribeGroupsRequest, DescribeTransactionsRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListGroupsRequest, ListTransactionsRequest, OffsetCommitRequest, Str,
};

/// The code that matches everything in a filter of ACLs.
const ANY: i8 = 1;

/// Creates an ACL and a quota for each name.
pub(super) fn fill_rights(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    for names in names.chunks(500) {
        let request = CreateAclsRequest { creations: names.iter().map(right_to_read).collect(), ..Default::default() };
        let created = call(connection, 3, &request)?.results;
        ensure!(created.iter().all(|one| one.error_code == 0), "{created:?}");

        let request = AlterClientQuotasRequest { entries: names.iter().map(quota).collect(), ..Default::default() };
        let altered = call(connection, 1, &request)?.entries;
        ensure!(altered.iter().all(|one| one.error_code == 0), "{altered:?}");
    }
    Ok(())
}

/// Creates a group and a transactional ID with each name.
pub(super) fn fill(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    call(connection, 3, &FindCoordinatorRequest { key: "all".into(), key_type: 1, ..Default::default() })?;
    for name in names {
        let partitions = vec![OffsetCommitRequestPartition::default()];
        let topics = vec![OffsetCommitRequestTopic { name: name.clone(), partitions, ..Default::default() }];
        let commit = OffsetCommitRequest { group_id: name.clone(), topics, ..Default::default() };
        let init = InitProducerIdRequest {
            transactional_id: Some(name.clone()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        wait_for("the coordinators accept the name", Duration::from_secs(60), || {
            ensure_eq!(call(connection, 8, &commit)?.topics[0].partitions[0].error_code, 0);
            ensure_eq!(call(connection, 4, &init)?.error_code, 0);
            Ok(Some(()))
        })?;
    }
    Ok(())
}

fn right_to_read(name: &Str) -> AclCreation {
    AclCreation {
        resource_type: 2,
        resource_name: name.clone(),
        resource_pattern_type: 3,
        principal: format!("User:{name}").into(),
        host: "*".into(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    }
}

fn quota(name: &Str) -> EntryData {
    EntryData {
        entity: vec![EntityData { entity_type: "user".into(), entity_name: Some(name.clone()), ..Default::default() }],
        ops: vec![OpData { key: "producer_byte_rate".into(), value: 1_000_000.0, ..Default::default() }],
        ..Default::default()
    }
}

pub(super) fn list(connection: &mut Connection, names: &[Str]) -> anyhow::Result<()> {
    let count = names.len();
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    ensure_eq!(call(connection, 3, &request)?.resources.len(), count);
    let quotas = call(connection, 1, &DescribeClientQuotasRequest::default())?.entries;
    ensure_eq!(quotas.map(|entries| entries.len()), Some(count));

    // These include the group `all`.
    ensure_eq!(call(connection, 5, &ListGroupsRequest::default())?.groups.len(), count + 1);
    let request = DescribeGroupsRequest { groups: names.to_vec(), ..Default::default() };
    ensure_eq!(call(connection, 5, &request)?.groups.len(), count);
    let request = ConsumerGroupDescribeRequest { group_ids: names.to_vec(), ..Default::default() };
    ensure_eq!(call(connection, 0, &request)?.groups.len(), count);

    ensure_eq!(call(connection, 0, &ListTransactionsRequest::default())?.transaction_states.len(), count);
    let request = DescribeTransactionsRequest { transactional_ids: names.to_vec(), ..Default::default() };
    ensure_eq!(call(connection, 0, &request)?.transaction_states.len(), count);
    Ok(())
}
