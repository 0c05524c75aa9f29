//! The rules for the fields of each message, grouped by subject. A request without a row does not compile.

use std::collections::BTreeSet;
use std::net::IpAddr;

use odradek_client::access::{messages, rights};
use odradek_common::security::{AclPermission, Operation, PatternKind, QuotaKey, ResourceKind, ScramMechanism};
use odradek_operations::cluster::acls::CHANGED_MAX;
use odradek_proto::admin::*;
use odradek_sasl::scram::{ITERATIONS_MAX, ITERATIONS_MIN};

use super::{CheckedFields, FieldChecker};

const HOLDS_MS: std::ops::RangeInclusive<i64> = 0..=366 * 86_400_000;

/// Implements `CheckedFields` for each listed message type. In a rule, `m` is the message and `f` is its
/// `FieldChecker`.
macro_rules! rules {
    (|$m:ident, $f:ident| $($($message:ty),+ => $rule:expr;)*) => {
        $($(impl CheckedFields for $message {
            #[allow(unused_variables)]
            fn check(&self, $f: &mut FieldChecker) {
                let $m = self;
                $rule;
            }
        })+)*
    };
}

rules! { |m, f|
    String => f.short("", m);
    ListBrokersRequest, QuorumStatusRequest, DescribeFeaturesRequest => {};
    AddControllerRequest, RemoveControllerRequest => f.number("controller_id", m.controller_id);
    MoveControllerRequest => f.number("controller_id", m.controller_id).name("address", &m.address);

    CreateTopicRequest => {
        f.name("name", &m.name).each("assignments", &m.assignments).not_in_batch(m.validate_only, &m.request_id);
        for (field, count) in [("partitions", m.partitions), ("replication_factor", m.replication_factor)] {
            let count = count.filter(|count| *count != -1);
            f.at_least(field, count, 1);
            f.ensure(field, count.is_none() || m.assignments.is_empty(), "must be absent with assignments");
        }
        f.ensure("replication_factor", m.replication_factor() <= i16::MAX.into(), "is above 32,767")
    };
    ReplicaAssignment => f.number("partition", m.partition).required("brokers", !m.brokers.is_empty());
    BatchCreateTopicsRequest, BatchDeleteTopicsRequest, BatchCreatePartitionsRequest => f.limited("topics", &m.topics);
    ListTopicsRequest, ListReassignmentsRequest => f.number("limit", Some(m.limit));
    DescribeTopicRequest => f.name("name", &m.name);
    DescribeTopicsRequest => f.each("names", &m.names);
    DeleteTopicRequest => {
        let is_id = m.topic_id.is_empty() || m.topic_id.parse::<odradek_common::Uuid>().is_ok();
        f.name("name", &m.name).not_in_batch(m.validate_only, &m.request_id);
        f.ensure("with_loss", m.validate_only || !m.with_loss, "needs validate_only");
        f.ensure("topic_id", is_id, "is not an id as DescribeTopic returns it")
    };
    ListDeletedTopicsRequest => f.short("name", &m.name);
    UndeleteTopicRequest => {
        let is_id = m.topic_id.is_empty() || m.topic_id.parse::<odradek_common::Uuid>().is_ok();
        f.name("name", &m.name).short("new_name", &m.new_name);
        f.ensure("topic_id", is_id, "is not an id as ListDeletedTopics returns it")
    };
    CreatePartitionsRequest => {
        f.name("name", &m.name).at_least("partitions", Some(m.partitions), 1);
        f.each("assignments", &m.assignments).not_in_batch(m.validate_only, &m.request_id)
    };

    TopicPartitions => f.name("topic", &m.topic);
    ListOffsetsRequest => {
        f.list("topics", &m.topics).required("position", m.position != 0).known::<OffsetPosition>("position", m.position);
        match m.position() {
            OffsetPosition::AtTime => f.number("timestamp_ms", m.timestamp_ms),
            _ => f.ensure("timestamp_ms", m.timestamp_ms.is_none(), "needs the position AT_TIME"),
        }
    };
    DeleteRecordsRequest => f.list("partitions", &m.partitions);
    RecordDeletion => {
        f.name("topic", &m.topic).number("partition", m.partition);
        f.required("before_offset", m.before_offset.is_some()).at_least("before_offset", m.before_offset, -1)
    };

    FenceBrokerRequest, UnfenceBrokerRequest, UnregisterBrokerRequest, DecommissionBrokerRequest,
    RecommissionBrokerRequest, DescribeDecommissionRequest, WatchDecommissionRequest => f.number("broker_id", m.broker_id);
    DescribeLogDirsRequest, WatchReassignmentsRequest => f.each("topics", &m.topics);
    AlterReplicaLogDirsRequest => f.number("broker_id", m.broker_id).name("path", &m.path).list("partitions", &m.partitions);

    DescribeBalanceRequest => {};
    PauseBalanceRequest => f.ensure("duration_ms", HOLDS_MS.contains(&m.duration_ms()), "must be from 0 to a year");
    SetMaintenanceRequest => {
        f.number("broker_id", m.broker_id).required("duration_ms", m.duration_ms.is_some());
        f.ensure("duration_ms", HOLDS_MS.contains(&m.duration_ms()), "must be from 0 to a year")
    };

    ListLossesRequest => f.number("limit", Some(m.limit));
    AcknowledgeLossesRequest => f.required("ids", !m.ids.is_empty()).ensure("ids", m.ids.len() <= 10_000, "has more than 10,000 items");

    PartitionName => f.name("topic", &m.topic).number("partition", m.partition);
    ElectLeadersRequest => {
        f.required("election_type", m.election_type.is_some());
        f.known::<ElectionType>("election_type", m.election_type.unwrap_or_default());
        if m.all {
            f.ensure("partitions", m.partitions.is_empty(), "must be empty with all");
        } else {
            f.list("partitions", &m.partitions);
        }
    };
    PlanReassignmentRequest => f.each("topics", &m.topics).number("replication_factor", Some(m.replication_factor));
    AlterReassignmentsRequest => f.list("reassignments", &m.reassignments);
    Reassignment => {
        f.name("topic", &m.topic).number("partition", m.partition);
        f.ensure("replicas", m.replicas.is_empty() == m.cancel, "is required, and must be empty with cancel")
    };

    ListConfigsRequest => f.known::<ConfigResourceType>("type", m.r#type).number("limit", Some(m.limit));
    ConfigResource => f.required("type", m.r#type != 0).known::<ConfigResourceType>("type", m.r#type).text("name", &m.name);
    DescribeConfigsRequest => f.limited("resources", &m.resources).each("names", &m.names);
    AlterConfigsRequest => {
        if let Some(resource) = &m.resource {
            f.within("resource", |f| resource.check(f));
            f.ensure("resource.type", resource.r#type() != ConfigResourceType::BrokerLogger, "belongs to SetLogLevels");
        }
        f.ensure("with_loss", m.validate_only || !m.with_loss, "needs validate_only");
        f.required("resource", m.resource.is_some()).list("changes", &m.changes).not_in_batch(m.validate_only, &m.request_id)
    };
    ConfigChange => {
        f.name("name", &m.name).known::<ConfigOperation>("operation", m.operation.unwrap_or_default());
        f.required("value", m.value.is_some() || m.operation() == ConfigOperation::Delete)
    };
    BatchAlterConfigsRequest => f.limited("resources", &m.resources);
    SetLogLevelsRequest => {
        f.number("broker_id", m.broker_id).limited("changes", &m.changes);
        f.ensure("changes", m.changes.iter().all(|change| change.value().len() <= 16), "has a value that is not a level")
    };
    UpdateFeatureRequest => f.name("name", &m.name).number("level", m.level).known::<UpgradeType>("upgrade_type", m.upgrade_type);

    ListGroupsRequest => f.each("states", &m.states).each("types", &m.types);
    DescribeGroupRequest => f.text("group", &m.group);
    DescribeGroupsRequest => f.each("groups", &m.groups);
    DeleteGroupsRequest => f.limited("groups", &m.groups);
    RemoveGroupMembersRequest => {
        f.text("group", &m.group).short("reason", &m.reason);
        let has_list = !m.member_ids.is_empty() || !m.instance_ids.is_empty();
        f.ensure("all", m.all != has_list, "or a list of members is required, and not both")
    };
    ResetOffsetsRequest => f.text("group", &m.group).list("resets", &m.resets);
    OffsetReset => {
        f.short("metadata", &m.metadata);
        f.text("topic", &m.topic).required("kind", m.kind != 0).known::<ResetKind>("kind", m.kind);
        f.ensure("partitions", m.partitions.is_empty() || m.topic.as_deref() != Some(""), "needs a topic");
        match m.kind() {
            // ListOffsets would read a negative time as the log's start or end.
            ResetKind::Timestamp => f.number("value", m.value),
            ResetKind::Offset | ResetKind::Shift => f.required("value", m.value.is_some()),
            // Accept Kafka's sentinel values for these positions, as they mean the same as the kind.
            kind => f.ensure(
                "value",
                matches!((kind, m.value()), (ResetKind::Unspecified, _) | (_, 0) | (ResetKind::Earliest, -2) | (ResetKind::Latest | ResetKind::Uncommitted, -1)),
                "has no meaning with this kind; SHIFT moves by a number of records",
            ),
        }
    };
    DeleteOffsetsRequest => f.text("group", &m.group).list("topics", &m.topics);

    DescribeProducersRequest => f.list("topics", &m.topics);
    ListTransactionsRequest => f.each("states", &m.states).short("pattern", &m.pattern).at_least("longer_than_ms", m.longer_than_ms, 0);
    DescribeTransactionsRequest, FenceProducersRequest => f.limited("transactional_ids", &m.transactional_ids);
    AbortTransactionRequest => f.name("topic", &m.topic).number("partition", m.partition).number("start_offset", m.start_offset);

    ListUsersRequest => f.number("limit", Some(m.limit));
    SetUserPasswordRequest => {
        let are_known = m.mechanisms.iter().all(|name| ScramMechanism::from_name(name).is_some());
        let is_in_range = m.iterations.is_none_or(|count| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(&count));
        f.name("user", &m.user).required("password", !m.password.is_empty());
        f.ensure("mechanisms", are_known, "takes SCRAM-SHA-256 and SCRAM-SHA-512");
        f.ensure("iterations", is_in_range, "must be from 4,096 to 16,384")
    };
    DeleteUserRequest => f.name("user", &m.user);
    ExportedAcl => {
        f.one_of("resource_type", &m.resource_type, ResourceKind::ALL).name("resource_name", &m.resource_name);
        f.one_of("pattern", &m.pattern, PatternKind::ALL).name("principal", &m.principal).name("host", &m.host);
        f.one_of("operation", &m.operation, Operation::ALL).one_of("permission", &m.permission, AclPermission::ALL)
    };
    ListAclsRequest => {
        f.number("limit", Some(m.limit)).number("skip", Some(m.skip)).short("search", &m.search);
        f.ensure("principal", m.principal.is_empty() || m.principal.contains(':'), "needs its type, as in User:alice");
        if !m.resource_type.is_empty() || !m.resource_name.is_empty() {
            f.one_of("resource_type", &m.resource_type, ResourceKind::ALL);
        }
        if let Some(after) = &m.after {
            f.within("after", |f| after.check(f));
        }
    };
    AlterAclsRequest => match m.add.len() + m.remove.len() {
        1..=CHANGED_MAX => {
            f.each("add", &m.add).each("remove", &m.remove);
            // An ACL with an invalid host or operation would match nothing, which is dangerous for a DENY rule.
            for (index, acl) in m.add.iter().enumerate().filter_map(|(index, one)| Some((index, messages::acl(one)?))) {
                f.within(&format!("add[{index}]"), |f| {
                    f.ensure("host", rights::host(&acl.host).is_ok(), "must be an address, a range such as 10.0.0.0/8, or *");
                    f.ensure("operation", rights::has_operation(acl.resource_kind, acl.operation), "does not exist for this resource_type");
                });
            }
        }
        _ => _ = f.ensure("add", false, "and remove together must have 1 to 10,000 items"),
    };
    DescribeAccessRequest => {
        f.short("principal", &m.principal).limited("checks", &m.checks);
        f.ensure("principal", m.principal.is_empty() || m.principal.contains(':'), "needs its type, as in User:alice");
        f.ensure("host", m.host.is_empty() || m.host.parse::<IpAddr>().is_ok(), "is not an IP address");
        f.ensure("member_of", m.member_of.len() <= odradek_common::security::GROUPS_MAX, "has more than 1,000 items");
        f.ensure("member_of", m.member_of.is_empty() || !m.principal.is_empty(), "needs a principal");
        f.ensure("host", m.host.is_empty() || !m.principal.is_empty(), "needs a principal")
    };
    AccessCheck => {
        f.one_of("resource_type", &m.resource_type, ResourceKind::ALL).one_of("operation", &m.operation, Operation::ALL);
        let is_single = m.resource_type == ResourceKind::Cluster.name() || !["", "*"].contains(&m.resource_name.as_str());
        f.short("resource_name", &m.resource_name).ensure("resource_name", is_single, "must be one name")
    };
    ListQuotasRequest => {
        let is_quota = |one: &ExportedQuota| messages::entity(&one.entity).and(QuotaKey::from_name(&one.key)).is_some();
        f.number("limit", Some(m.limit)).ensure("after", m.after.as_ref().is_none_or(is_quota), "is not a quota");
        if let Some(QuotaClient { user, ip, .. }) = &m.client {
            f.name("client.user", user).ensure("client.ip", ip.is_empty() || ip.parse::<IpAddr>().is_ok(), "is not an IP address");
        }
    };
    AlterQuotasRequest => {
        let mut quotas = BTreeSet::new();
        let is_once = |one: &QuotaChange| messages::entity(&one.entity).is_none_or(|entity| quotas.insert((entity, one.key.clone())));
        f.limited("changes", &m.changes).ensure("changes", m.changes.iter().all(is_once), "names a quota twice")
    };
    QuotaChange => {
        f.ensure("entity", messages::entity(&m.entity).is_some(), "must have the type user, client-id, both, or ip");
        f.one_of("key", &m.key, &QuotaKey::ALL.map(QuotaKey::name));
        f.ensure("value", m.value.is_some() != m.remove, "is required, and must be absent with remove")
    };

    ListChangesRequest, ListReversibleChangesRequest => f.number("after_offset", Some(m.after_offset));
    WatchRequest => f.at_least("after_offset", m.after_offset, 0);

    ExportMetadataRequest => {};
    RestoreTopicsRequest => {
        let are_epochs = m.stray_epochs.values().all(|epoch| (-1..2_000_000_000).contains(epoch));
        f.limited("topics", &m.topics).ensure("stray_epochs", are_epochs, "must be from -1 to 1,999,999,999");
        let source = &m.source_incarnation;
        let has_heads = m.topics.iter().any(|topic| !topic.remote.is_empty());
        let is_source = odradek_common::remote::keys::uuid(source).is_some() || (source.is_empty() && !has_heads);
        f.ensure("source_incarnation", is_source, "must be 32 hexadecimal digits for topics with remote records")
    };
    ExportedTopic => {
        f.ensure("last_leader_epoch", (0..2_000_000_000).contains(&m.last_leader_epoch), "must be from 0 to 1,999,999,999");
        let are_heads = odradek_client::backup::export::heads_of(m).is_some();
        f.ensure("remote", are_heads, "is not what DescribeTopic returns for the partitions of this topic");
        f.name("name", &m.name).at_least("partitions", Some(m.partitions), 1).each("assignments", &m.assignments);
        f.ensure("topic_id", m.topic_id.parse::<odradek_common::Uuid>().is_ok(), "is not an id as ExportMetadata returns it");
        let has_factor = (1..=i16::MAX.into()).contains(&m.replication_factor);
        f.ensure("replication_factor", has_factor || !m.assignments.is_empty(), "must be from 1 to 32,767 without assignments")
    };
    RestoreCredentialsRequest => f.limited("credentials", &m.credentials);
    ExportedCredential => {
        let is_known = ScramMechanism::from_name(&m.mechanism).is_some();
        f.name("user", &m.user).ensure("mechanism", is_known, "is neither SCRAM-SHA-256 nor SCRAM-SHA-512")
    };

    CreateMirrorRequest => {
        f.name("name", &m.name).required("topics", !m.topics.is_empty()).not_in_batch(m.validate_only, &m.request_id);
        f.required("source_addresses", !m.source_addresses.is_empty()).addresses("source_addresses", &m.source_addresses)
    };
    ListMirrorsRequest => {};
    DescribeMirrorRequest, PromoteMirrorRequest, VerifyMirrorRequest, TruncateMirrorRequest => {
        let patterns = m.topics.iter().filter(|text| odradek_metadata::mirrors::is_pattern(text)).count();
        f.name("name", &m.name).ensure("topics", patterns <= 100, "has more than 100 patterns");
        f.ensure("topics", m.topics.iter().all(|text| (1..=255).contains(&text.len())), "takes texts of 1 to 255 bytes")
    };
    AlterMirrorRequest => f.name("name", &m.name).addresses("source_addresses", &m.source_addresses);
    DeleteMirrorRequest => f.name("name", &m.name);
    ReverseMirrorRequest => {
        f.required("mirror", m.mirror.is_some()).within("mirror", |f| m.mirror.iter().for_each(|mirror| mirror.check(f)))
    };
}
