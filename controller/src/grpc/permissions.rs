//! The permission that each gRPC method requires. Access control rejects any method that is missing from this table.

use odradek_common::security::Operation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};
use odradek_proto::call::ADMIN_SERVICE;

use self::Permission::{Anybody, Broker, Controller, Login, Node, OnCluster, PerItem};
use super::admin::v1;

/// The condition that a caller has to meet before the handler runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// No authentication is required.
    Anybody,
    /// Any caller that the listener has authenticated.
    Login,
    /// As `Login`. The handler checks each topic, group or other item, or has the brokers check it.
    PerItem,
    OnCluster(Operation),
    /// Requires a controller's certificate. If node certificates are not in use, this, `Broker` and `Node` require
    /// CLUSTER_ACTION on the cluster instead.
    Controller,
    /// Requires a broker's certificate. The handler compares its ID with the broker ID in each message.
    Broker,
    /// Requires the certificate of a controller or a broker.
    Node,
}

type MethodTable = &'static [(&'static str, Permission)];

const RAFT: MethodTable = &[
    ("AppendEntries", Controller),
    ("Vote", Controller),
    ("PreVote", Controller),
    ("InstallSnapshot", Controller),
    ("ResumeSnapshot", Controller),
    ("TransferLeader", Controller),
    ("Greet", Controller),
    ("DescribeFormation", Controller),
    ("DescribeRecordLevel", Controller),
];

/// The methods of the membership service. The handler also compares the certificate's node ID with the announced one.
const MEMBERSHIP: MethodTable = &[("Announce", Controller)];

const BROKERS: MethodTable = &[
    ("RegisterBroker", Broker),
    ("Liveness", Broker),
    ("AlterPartition", Broker),
    ("AssignDirectories", Broker),
    ("ReportLogs", Broker),
    ("ReportLosses", Broker),
    ("ReportUsage", Broker),
    ("CommitRemote", Broker),
    ("AllocateProducerIds", Broker),
    // Restricted to nodes, because the metadata contains the users' credentials.
    ("Metadata", Node),
    // Controllers may call this too: a standby uses it to query the active controller's offset.
    ("Forward", Node),
];

/// The methods of the admin API. A method with a counterpart in Kafka's protocol requires the same permission
/// as that request, except that `QuorumStatus` also accepts CLUSTER_ACTION and tells any caller the cluster ID.
const ADMIN: MethodTable = &[
    ("CreateTopic", PerItem),
    ("BatchCreateTopics", PerItem),
    ("ListTopics", PerItem),
    ("DescribeTopic", PerItem),
    ("DescribeTopics", PerItem),
    ("DeleteTopic", PerItem),
    ("BatchDeleteTopics", PerItem),
    ("ListDeletedTopics", PerItem),
    ("UndeleteTopic", PerItem),
    ("CreatePartitions", PerItem),
    ("BatchCreatePartitions", PerItem),
    ("ListOffsets", PerItem),
    ("DeleteRecords", PerItem),
    ("ListBrokers", Login),
    ("FenceBroker", OnCluster(Alter)),
    ("UnfenceBroker", OnCluster(Alter)),
    ("UnregisterBroker", OnCluster(Alter)),
    ("DecommissionBroker", OnCluster(Alter)),
    ("RecommissionBroker", OnCluster(Alter)),
    ("DescribeDecommission", OnCluster(Describe)),
    ("WatchDecommission", OnCluster(Describe)),
    ("DescribeLogDirs", OnCluster(Describe)),
    ("AlterReplicaLogDirs", OnCluster(Alter)),
    ("ElectLeaders", OnCluster(Alter)),
    ("PlanReassignment", OnCluster(Describe)),
    ("AlterReassignments", OnCluster(Alter)),
    ("ListReassignments", OnCluster(Describe)),
    ("WatchReassignments", OnCluster(Describe)),
    ("DescribeBalance", OnCluster(Describe)),
    ("PauseBalance", OnCluster(Alter)),
    ("SetMaintenance", OnCluster(Alter)),
    ("ListLosses", OnCluster(Describe)),
    ("AcknowledgeLosses", OnCluster(Alter)),
    ("ListConfigs", PerItem),
    ("DescribeConfigs", PerItem),
    ("AlterConfigs", PerItem),
    ("BatchAlterConfigs", PerItem),
    ("SetLogLevels", OnCluster(AlterConfigs)),
    ("QuorumStatus", PerItem),
    ("AddController", OnCluster(Alter)),
    ("RemoveController", OnCluster(Alter)),
    ("MoveController", OnCluster(Alter)),
    ("DescribeFeatures", Login),
    ("UpdateFeature", OnCluster(Alter)),
    ("ListGroups", PerItem),
    ("DescribeGroup", PerItem),
    ("DescribeGroups", PerItem),
    ("DeleteGroups", PerItem),
    ("RemoveGroupMembers", PerItem),
    ("ResetOffsets", PerItem),
    ("DeleteOffsets", PerItem),
    ("DescribeProducers", PerItem),
    ("ListTransactions", PerItem),
    ("DescribeTransactions", PerItem),
    ("FenceProducers", PerItem),
    ("AbortTransaction", PerItem),
    ("ListUsers", OnCluster(Describe)),
    ("SetUserPassword", OnCluster(Alter)),
    ("DeleteUser", OnCluster(Alter)),
    ("ListAcls", OnCluster(Describe)),
    ("AlterAcls", OnCluster(Alter)),
    // Any caller may check its own access.
    ("DescribeAccess", PerItem),
    ("ListQuotas", OnCluster(DescribeConfigs)),
    ("AlterQuotas", OnCluster(AlterConfigs)),
    ("ListChanges", PerItem),
    ("ListReversibleChanges", PerItem),
    ("Watch", PerItem),
    // The handler also checks each item, and ALTER for secrets.
    ("ExportMetadata", OnCluster(Describe)),
    // Choosing a topic's ID is reserved for operators. The decision also checks CREATE.
    ("RestoreTopics", OnCluster(Alter)),
    ("RestoreCredentials", OnCluster(Alter)),
    ("CreateMirror", OnCluster(Alter)),
    ("AlterMirror", OnCluster(Alter)),
    ("DeleteMirror", OnCluster(Alter)),
    ("PromoteMirror", OnCluster(Alter)),
    ("ReverseMirror", OnCluster(Alter)),
    ("TruncateMirror", OnCluster(Alter)),
    // The handlers omit the topics and groups that the caller may not describe.
    ("ListMirrors", OnCluster(Describe)),
    ("DescribeMirror", OnCluster(Describe)),
    ("VerifyMirror", OnCluster(Describe)),
];

/// Health checks need no authentication, because clients use them to select a controller before sending a password.
const HEALTH: MethodTable = &[("Check", Anybody), ("Watch", Anybody)];

const REFLECTION: MethodTable = &[("ServerReflectionInfo", OnCluster(Describe))];

const SERVICES: &[(&str, MethodTable)] = &[
    ("odradek.raft.v1.RaftService", RAFT),
    ("odradek.raft.v1.MembershipService", MEMBERSHIP),
    ("odradek.broker.v1.BrokerService", BROKERS),
    (ADMIN_SERVICE, ADMIN),
    (v1::SERVICE, &[("QuorumStatus", PerItem)]),
    ("grpc.health.v1.Health", HEALTH),
    ("grpc.reflection.v1.ServerReflection", REFLECTION),
    ("grpc.reflection.v1alpha.ServerReflection", REFLECTION),
];

/// Returns the name and permission of the method at the path `/SERVICE/METHOD`, or `None` if it is unknown.
pub fn of_path(path: &str) -> Option<(&'static str, Permission)> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let (_, methods) = SERVICES.iter().find(|(name, _)| *name == service)?;
    methods.iter().find(|(name, _)| *name == method).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;

    use super::*;

    /// The parts of `google.protobuf.FileDescriptorSet` that name methods.
    #[derive(Message)]
    struct Files {
        #[prost(message, repeated, tag = "1")]
        files: Vec<File>,
    }

    #[derive(Message)]
    struct File {
        #[prost(string, tag = "2")]
        package: String,
        #[prost(message, repeated, tag = "6")]
        services: Vec<Service>,
    }

    #[derive(Message)]
    struct Service {
        #[prost(string, tag = "1")]
        name: String,
        #[prost(message, repeated, tag = "2")]
        methods: Vec<Method>,
    }

    #[derive(Message)]
    struct Method {
        #[prost(string, tag = "1")]
        name: String,
    }

    fn described_paths() -> BTreeSet<String> {
        let sets = [
            odradek_proto::DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let mut paths = BTreeSet::new();
        for File { package, services } in sets.iter().flat_map(|set| Files::decode(*set).expect("descriptors").files) {
            for Service { name, methods } in services {
                paths.extend(methods.iter().map(|method| format!("/{package}.{name}/{}", method.name)));
            }
        }
        paths
    }

    #[test]
    fn every_method_has_a_permission_and_every_permission_a_method() {
        let described = described_paths();
        let missing: Vec<_> = described.iter().filter(|path| of_path(path).is_none()).collect();
        assert!(missing.is_empty(), "add these methods to the table of permissions: {missing:?}");
        for (service, methods) in SERVICES.iter().filter(|(service, _)| *service != v1::SERVICE) {
            for (method, _) in *methods {
                assert!(described.contains(&format!("/{service}/{method}")), "{service} has no method {method}");
            }
        }
    }

    #[test]
    fn only_an_exact_path_has_a_permission() {
        assert_eq!(of_path("/grpc.health.v1.Health/Check"), Some(("Check", Anybody)));
        for path in ["", "/", "grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Check/", "/a.Service/Check"] {
            assert_eq!(of_path(path), None, "{path}");
        }
    }
}
