//! The values of an image: topics, partitions, brokers, controllers and configurable resources. They are plain data.
//!
//! Lists of up to four replicas and three directories are stored inline, because every partition has such lists, and
//! few have longer ones.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use odradek_common::config::SecurityProtocol;
use odradek_common::remote::RemoteHead;
use odradek_common::{
    BrokerEpoch, BrokerId, ControllerId, LeaderEpoch, Offset, PartitionEpoch, PartitionIndex, TopicId, Uuid,
};
use odradek_proto::metadata as proto;
use smallvec::SmallVec;

use crate::balance::Goal;
use crate::mirrors::MirroredTopic;

/// Ordered replicas. The first one is the preferred leader.
pub type Replicas = SmallVec<BrokerId, 4>;

/// The id of one log directory of one broker (KIP-858).
pub type DirectoryId = Uuid;

/// Reserved directory ids (Kafka's `DirectoryId`).
pub mod directory {
    use super::{DirectoryId, Uuid};

    /// The broker has not yet chosen and reported the replica's directory.
    pub const UNASSIGNED: DirectoryId = Uuid::ZERO;
    /// A broker reports this directory to take a replica offline, because its log has failed or its disk is full.
    pub const LOST: DirectoryId = Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

    /// The first hundred ids are reserved. No real directory has one of them.
    pub fn is_reserved(id: DirectoryId) -> bool {
        id.0[..15].iter().all(|byte| *byte == 0) && id.0[15] < 100
    }
}

/// Whether an uncleanly elected leader has confirmed its state (KIP-704).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LeaderRecoveryState {
    #[default]
    Recovered,
    Recovering,
}

impl LeaderRecoveryState {
    /// Returns Kafka's code for this state, which is the same in protobuf and in Kafka's protocol.
    pub fn code(self) -> i8 {
        match self {
            Self::Recovered => 0,
            Self::Recovering => 1,
        }
    }

    /// Decodes Kafka's code, or returns `None` if it is unknown.
    pub fn from_code(code: i32) -> Option<Self> {
        match code {
            0 => Some(Self::Recovered),
            1 => Some(Self::Recovering),
            _ => None,
        }
    }
}

/// The start of a partition's log, as its leader in `leader_epoch` has committed it.
///
/// Starts are ordered by epoch first. After an unclean election, a later leader may start at a lower offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CommittedStart {
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
}

impl CommittedStart {
    /// The start of a new partition.
    pub const FIRST: Self = Self { leader_epoch: LeaderEpoch(0), offset: Offset::ZERO };
}

impl From<proto::LogStart> for CommittedStart {
    fn from(start: proto::LogStart) -> Self {
        Self { leader_epoch: LeaderEpoch(start.leader_epoch), offset: Offset(start.offset) }
    }
}

impl From<CommittedStart> for proto::LogStart {
    fn from(start: CommittedStart) -> Self {
        Self { offset: start.offset.0, leader_epoch: start.leader_epoch.0 }
    }
}

/// The state of one partition in the metadata (Kafka's `PartitionRegistration`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionRegistration {
    /// Invariant: not empty, and no broker appears twice.
    pub replicas: Replicas,
    /// The log directory of each replica. Invariant: it has the same length and order as `replicas`.
    pub directories: SmallVec<DirectoryId, 3>,
    /// Invariant: a subset of `replicas`; holds `leader` if there is one.
    pub isr: Replicas,
    /// Eligible leader replicas (KIP-966). Invariant: disjoint from `isr`.
    pub elr: Replicas,
    /// While the partition is offline, its last known leader or the replica chosen to succeed it. Despite its name,
    /// which is Kafka's, the controller writes at most one element.
    pub last_known_elr: Replicas,
    pub removing: Replicas,
    pub adding: Replicas,
    /// The replicas before the running reassignment, which has reordered `replicas`. Invariant: `None` without one.
    pub former_replicas: Option<Box<Replicas>>,
    /// The balancer's goal, if the balancer started the running reassignment. Invariant: `None` without a reassignment.
    pub balance_goal: Option<Goal>,
    /// Whether the replication factor follows the number of brokers. [`crate::Image::wanted_factor`] also decides this
    /// for `None`.
    pub is_factor_default: Option<bool>,
    /// The leader, or [`BrokerId::NONE`] if there is none.
    pub leader: BrokerId,
    pub leader_recovery_state: LeaderRecoveryState,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// `None` until a leader commits a start, for a partition that this cluster's controllers did not create empty.
    pub log_start: Option<CommittedStart>,
    /// The partition's offsets and manifest in the object store, or `None` if it has never had any. Changing it does
    /// not bump any epoch.
    pub remote: Option<Box<RemoteHead>>,
}

impl PartitionRegistration {
    /// Returns the replicas that the partition will have once any running reassignment completes.
    pub fn target_replicas(&self) -> Replicas {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id)).collect()
    }

    /// Returns the number of replicas before any running reassignment. This caps `min.insync.replicas`, so that the
    /// added replicas do not raise the minimum.
    pub fn replication_factor(&self) -> usize {
        self.replicas.len().saturating_sub(self.adding.len()).max(1)
    }

    pub fn is_under_replicated(&self) -> bool {
        is_under_replicated(self.isr.len(), &self.replicas, &self.adding)
    }

    pub fn has_leader(&self) -> bool {
        self.leader != BrokerId::NONE
    }

    /// Returns true if the partition has no leader and an empty ISR and ELR, so that no replica is known to have all
    /// committed records.
    pub fn is_contested(&self) -> bool {
        !self.has_leader() && self.isr.is_empty() && self.elr.is_empty()
    }

    pub fn preferred_replica(&self) -> BrokerId {
        self.replicas.first().copied().unwrap_or(BrokerId::NONE)
    }

    pub fn has_preferred_leader(&self) -> bool {
        self.leader == self.preferred_replica()
    }

    pub fn is_reassigning(&self) -> bool {
        !self.removing.is_empty() || !self.adding.is_empty()
    }

    /// The directory of this partition on broker `replica`. `None` if the broker is not a replica.
    pub fn directory(&self, replica: BrokerId) -> Option<DirectoryId> {
        let position = self.replicas.iter().position(|id| *id == replica)?;
        self.directories.get(position).copied()
    }
}

/// Returns true if a partition is under-replicated by Kafka's rule, which all tools and metrics share: replicas that a
/// reassignment is adding do not count as missing. `adding` and `replicas` may have been read at different times.
pub fn is_under_replicated<Id: PartialEq>(in_sync: usize, replicas: &[Id], adding: &[Id]) -> bool {
    in_sync < replicas.iter().filter(|id| !adding.contains(id)).count()
}

/// One topic. Partitions are numbered from 0 without gaps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    pub name: Arc<str>,
    pub id: TopicId,
    /// Set if the topic was undeleted, or restored from stray logs or an object store. Every batch with a lower leader
    /// epoch was written before that.
    pub restored_epoch: Option<LeaderEpoch>,
    /// Set if a mirror writes the topic, or has written it until its promotion.
    pub mirror: Option<Arc<MirroredTopic>>,
    pub(crate) partitions: imbl::Vector<Arc<PartitionRegistration>>,
}

impl Topic {
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<PartitionRegistration>> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }

    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX)
    }

    /// Returns the partitions in index order.
    pub fn partitions(&self) -> impl ExactSizeIterator<Item = (PartitionIndex, &Arc<PartitionRegistration>)> {
        self.partitions.iter().enumerate().map(|(index, partition)| (PartitionIndex(index as i32), partition))
    }

    /// Whether this is one of the cluster's own topics (Kafka's `Topic.isInternal`).
    pub fn is_internal(&self) -> bool {
        Self::is_internal_name(&self.name)
    }

    pub fn is_internal_name(name: &str) -> bool {
        matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
    }

    /// Returns true if the name is that of a built-in topic that needs compaction. A leading underscore is not enough,
    /// because users' topics may have one too.
    pub fn is_compacted_name(name: &str) -> bool {
        Self::is_internal_name(name) || name == crate::schema_registry::SCHEMAS_TOPIC
    }
}

/// The address of a listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// The listener's name, as `PLAINTEXT`.
    pub listener: String,
    pub host: String,
    pub port: u16,
    pub security_protocol: SecurityProtocol,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "{}://[{}]:{}", self.listener, self.host, self.port)
        } else {
            write!(f, "{}://{}:{}", self.listener, self.host, self.port)
        }
    }
}

/// The levels of a feature that a broker supports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeatureRange {
    pub name: String,
    pub min_level: i16,
    pub max_level: i16,
}

/// The registration of one broker (Kafka's `BrokerRegistration`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokerRegistration {
    pub id: BrokerId,
    /// The metadata offset of the registration.
    pub epoch: BrokerEpoch,
    /// Identifies the broker process. It changes at every start.
    pub incarnation: Uuid,
    pub endpoints: Vec<Endpoint>,
    pub rack: Option<String>,
    pub features: Vec<FeatureRange>,
    pub fenced: bool,
    pub in_controlled_shutdown: bool,
    /// True if the broker's replicas are being moved away, and the controller does not choose it for new ones. The flag
    /// survives restarts.
    pub decommissioning: bool,
    /// True if an operator has fenced the broker. The flag survives restarts. Invariant: implies `fenced`.
    pub fenced_by_operator: bool,
    /// The online directories, ascending.
    pub log_dirs: Vec<DirectoryId>,
    /// True if the broker runs with `remote.log.storage.system.enable`.
    pub has_remote_storage: bool,
    pub past: BrokerPast,
}

/// What the controller remembers about a broker's directories, to distinguish them from copies and to judge how stale
/// they may be.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BrokerPast {
    /// A hash that identifies the files of the broker's log directories during one boot of its machine, or 0 if
    /// unknown.
    pub files_id: u64,
    /// The `files_id` of copies of the directories that have tried to register while this broker was running. The list
    /// is limited in length, and survives restarts.
    pub twins: Vec<u64>,
    /// After an unclean shutdown or a first registration, the metadata offset that was stored in the broker's
    /// directories. They may be a copy made at that time. While one of its partitions is contested, further restarts
    /// keep the oldest offset.
    pub stored_offset: Option<i64>,
    /// The metadata offset at which the broker was last fenced, or 0 if it has not been fenced since it registered.
    pub fenced_offset: i64,
    /// The metadata offset at which a flush policy last changed, or 0 if no change is known. Directories with older
    /// metadata may have been written under the previous policy.
    pub flush_changed_offset: i64,
    /// Those changes by topic. The zero ID stands for the broker's dynamic defaults.
    pub flush_changes: BTreeMap<TopicId, FlushChange>,
}

/// The metadata offsets of the last changes towards durability in one set of configs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlushChange {
    pub changed_offset: i64,
    /// The last change that has overridden a dynamic `odradek.write.caching=true`, or 0.
    pub uncached_offset: i64,
}

impl BrokerRegistration {
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.listener == listener)
    }

    /// Whether it may join an ISR or lead: neither fenced nor in controlled shutdown (Kafka's `isActive`).
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    /// Whether the directory is online. Reserved ids other than `LOST` count as online, and so does any real directory
    /// if `log_dirs` is empty.
    pub fn has_online_directory(&self, directory_id: DirectoryId) -> bool {
        match directory_id {
            directory::LOST => false,
            id if directory::is_reserved(id) => true,
            id => self.log_dirs.is_empty() || self.log_dirs.contains(&id),
        }
    }
}

/// The gRPC address of a controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControllerRegistration {
    pub id: ControllerId,
    pub host: String,
    pub port: u16,
    /// True if the controller's address has changed, so that config files may still list the old one.
    pub has_moved: bool,
}

/// The type of a configurable resource, with Kafka's numbers (`ConfigResource.Type`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ResourceType {
    Topic = 2,
    Broker = 4,
    ClientMetrics = 16,
    Group = 32,
}

impl ResourceType {
    pub fn from_code(code: i32) -> Option<Self> {
        Some(match code {
            2 => Self::Topic,
            4 => Self::Broker,
            16 => Self::ClientMetrics,
            32 => Self::Group,
            _ => return None,
        })
    }

    pub fn code(self) -> i8 {
        self as i8
    }
}

/// A configurable resource. The type `Broker` with an empty name stands for the default of all brokers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ConfigResource {
    pub kind: ResourceType,
    pub name: Arc<str>,
}

impl ConfigResource {
    pub fn topic(name: impl Into<Arc<str>>) -> Self {
        Self { kind: ResourceType::Topic, name: name.into() }
    }

    pub fn broker(id: BrokerId) -> Self {
        Self { kind: ResourceType::Broker, name: id.to_string().into() }
    }

    pub fn group(id: impl Into<Arc<str>>) -> Self {
        Self { kind: ResourceType::Group, name: id.into() }
    }

    /// The default of all brokers.
    pub fn cluster() -> Self {
        Self { kind: ResourceType::Broker, name: "".into() }
    }
}

impl From<LeaderRecoveryState> for proto::LeaderRecoveryState {
    fn from(state: LeaderRecoveryState) -> Self {
        match state {
            LeaderRecoveryState::Recovered => Self::Recovered,
            LeaderRecoveryState::Recovering => Self::Recovering,
        }
    }
}
