//! The kinds of problems that nodes report, each with its event name and its area.
//!
//! The event name stands for the kind in the log and in `NodeCondition` messages, so it must never change.

/// The part of the cluster that a node's own problem affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TroubleArea {
    Security,
    Store,
    Queue,
    Mirror,
    Registry,
    /// Replicas on a broker are offline, reject writes or are waiting for a disk or for memory, or an internal topic
    /// cannot be created.
    Writes,
    /// A second process is trying to register with a running broker's ID.
    Twin,
    /// The brokers differ in a config that belongs to the whole cluster, or a node has a wrong clock or peer address.
    Config,
    /// The nodes are running, but the quorum or a transaction makes no progress.
    Stalled,
}

impl TroubleArea {
    /// Returns the `kind` of the corresponding health finding and console alarm.
    pub fn name(self) -> &'static str {
        match self {
            Self::Security => "security",
            Self::Store => "store",
            Self::Queue => "queue",
            Self::Mirror => "mirror",
            Self::Registry => "registry",
            Self::Writes => "writes",
            Self::Twin => "twin",
            Self::Config => "config",
            Self::Stalled => "stalled",
        }
    }
}

macro_rules! problem_kinds {
    ($($area:expr => { $($kind:ident: event = $event:literal,)+ })+) => {
        /// A kind of problem. `docs/guide/troubleshooting.md` explains each under its event name.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum ProblemKind {
            $($($kind,)+)+
        }

        impl ProblemKind {
            /// Returns `None` for the event of a newer release.
            pub fn of_event(event: &str) -> Option<Self> {
                match event {
                    $($($event => Some(Self::$kind),)+)+
                    _ => None,
                }
            }

            pub const fn event(self) -> &'static str {
                match self {
                    $($(Self::$kind => $event,)+)+
                }
            }

            /// Returns `None` for a failure of the node's peers.
            pub fn area(self) -> Option<TroubleArea> {
                match self {
                    $($(Self::$kind)|+ => $area,)+
                }
            }
        }
    };
}

problem_kinds! {
    Some(TroubleArea::Security) => {
        AuditUnwritable: event = "audit.unwritable",
        SaslJwksFailed: event = "sasl.jwks_failed",
        SaslJwksMissing: event = "sasl.jwks_missing",
        SaslKerberosDialFailed: event = "sasl.kerberos_dial_failed",
        SaslKerberosKeytabUnusable: event = "sasl.kerberos_keytab_unusable",
        SaslKerberosNoTicket: event = "sasl.kerberos_no_ticket",
        SaslOwnPasswordOutdated: event = "sasl.own_password_outdated",
        SaslTokenRefreshFailed: event = "sasl.token_refresh_failed",
        SecurityConfigDiffers: event = "security.config_differs",
        SecurityGroupsClaimDiffers: event = "security.groups_claim_differs",
        SecurityNotApplied: event = "security.not_applied",
        SecuritySecretUnreadable: event = "security.secret_unreadable",
        TlsCertificateExpiring: event = "tls.certificate_expiring",
        TlsRevocationList: event = "tls.revocation_list",
        TlsStoreUnusable: event = "tls.store_unusable",
    }
    Some(TroubleArea::Store) => {
        RemoteLocalFailure: event = "remote.local_failure",
        RemoteNewerBackup: event = "remote.newer_backup",
        RemoteNoBackup: event = "remote.no_backup",
        RemoteObjectArchived: event = "remote.object_archived",
        RemoteObjectLost: event = "remote.object_lost",
        RemoteOnlyCopy: event = "remote.only_copy",
        RemoteStillNeeded: event = "remote.still_needed",
        RemoteUnavailable: event = "remote.unavailable",
        RemoteUploadsStalled: event = "remote.uploads_stalled",
        RemoteWrongStore: event = "remote.wrong_store",
    }
    Some(TroubleArea::Queue) => {
        QueueBeyondLogEnd: event = "queue.beyond_log_end",
        QueueDelayExceedsRetention: event = "queue.delay_exceeds_retention",
        QueueDelayMalformed: event = "queue.delay_malformed",
        QueueDeletedBeforeDue: event = "queue.deleted_before_due",
        QueueRecordsDropped: event = "queue.records_dropped",
        QueueRecordsHeld: event = "queue.records_held",
        QueueRecordsLost: event = "queue.records_lost",
        QueueRecordsUnreachable: event = "queue.records_unreachable",
        QueueTooManyDelayed: event = "queue.too_many_delayed",
    }
    Some(TroubleArea::Mirror) => {
        MirrorLagging: event = "mirror.lagging",
        MirrorOvertaken: event = "mirror.overtaken",
        MirrorSourceWritten: event = "mirror.source_written",
        MirrorStalled: event = "mirror.stalled",
        MirrorStopped: event = "mirror.stopped",
    }
    Some(TroubleArea::Registry) => {
        RegistryFewIds: event = "registry.few_ids",
        RegistryForeignWriter: event = "registry.foreign_writer",
        RegistryTopicNotCompacted: event = "registry.topic_not_compacted",
        RegistryUnavailable: event = "registry.unavailable",
        RegistryUnreadableRecords: event = "registry.unreadable_records",
    }
    Some(TroubleArea::Writes) => {
        DiskFull: event = "disk.full",
        DiskStalled: event = "disk.stalled",
        MemoryFull: event = "memory.full",
        ReplicaOffline: event = "replica.offline",
        TopicTooFewBrokers: event = "topic.too_few_brokers",
    }
    Some(TroubleArea::Twin) => {
        BrokerTwin: event = "broker.twin",
    }
    Some(TroubleArea::Config) => {
        ClockDiffers: event = "clock.differs",
        ConfigDiffers: event = "config.differs",
        ConfigUnknown: event = "config.unknown",
        QuorumNotJoined: event = "quorum.not_joined",
        QuorumWrongAddress: event = "quorum.wrong_address",
    }
    Some(TroubleArea::Stalled) => {
        ControllerStalled: event = "controller.stalled",
        QuorumNotCommitting: event = "quorum.not_committing",
        QuorumVoterBehind: event = "quorum.voter_behind",
        TransactionStalled: event = "transaction.stalled",
    }
    None => {
        ProduceTimestampRefused: event = "produce.timestamp_refused",
        RequestRackUnused: event = "request.rack_unused",
        RequestVersionRefused: event = "request.version_refused",
        SaslLoginFailed: event = "sasl.login_failed",
        SaslPasswordRefused: event = "sasl.password_refused",
        SaslSessionExpired: event = "sasl.session_expired",
        TlsHandshakeFailed: event = "tls.handshake_failed",
    }
}

impl ProblemKind {
    /// Returns true if peers cause the problem, some without authenticating. It says nothing about the node's health.
    pub fn is_of_peers(self) -> bool {
        self.area().is_none()
    }
}
