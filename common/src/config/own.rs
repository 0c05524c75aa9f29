//! The definitions of the configs that Kafka does not have. `docs/COMPATIBILITY.md` and DescribeConfigs show their
//! descriptions.
//!
//! To add a config, add a row here and a field to the `settings!` struct of the code that reads it.

use super::definition::{ConfigDefinition, ConfigType};

/// Odradek's own broker and controller configs, sorted by name.
pub(super) const CONFIGS: &[ConfigDefinition] = &[
    own(
        "odradek.audit.file",
        ConfigType::String,
        "",
        "",
        "The node's audit log file, which records authentications, authorization denials and changes as JSON lines. \
         The node rotates it, and reopens it on SIGHUP. If empty, there is no audit log.",
    ),
    own(
        "odradek.audit.file.bytes.max",
        ConfigType::Long,
        "52428800",
        "[131072,...]",
        "The size at which odradek.audit.file is renamed to FILE.1 and a new file begins.",
    ),
    own(
        "odradek.audit.files.max",
        ConfigType::Int,
        "10",
        "[2,...,1000]",
        "The number of audit log files to keep, including the current one. The oldest is deleted first.",
    ),
    own(
        "odradek.authorizer.required",
        ConfigType::Boolean,
        "true",
        "",
        "If true, a node without authorizer.class.name is refused by a cluster that enforces ACLs. Set it to false to \
         switch ACLs off on purpose.",
    ),
    own(
        "odradek.balance.absence.ms",
        ConfigType::Long,
        "1800000",
        "[1000,...]",
        "How long a broker must be unreachable, or a replica out of sync without progress, before the balancer replaces the \
         replica. Moves of the balancer and of a decommission wait this long for an unreachable target broker.",
    ),
    own(
        "odradek.balance.bytes.per.second",
        ConfigType::Long,
        "52428800",
        "[1024,...]",
        "The per-broker replication throttle for the balancer's moves, in addition to the partitions' incoming \
         traffic. It is read by the brokers.",
    ),
    own(
        "odradek.balance.disk.percent",
        ConfigType::Int,
        "80",
        "[1,...,100]",
        "The disk usage percentage above which reassignment plans and the balancer move replicas off a disk and add none to it.",
    ),
    own(
        "odradek.balance.floor.bytes",
        ConfigType::Long,
        "1073741824",
        "[0,...]",
        "Brokers whose total replica sizes differ by less than this are considered balanced.",
    ),
    own(
        "odradek.balance.mode",
        ConfigType::String,
        "advise",
        "[off, advise, repair, full]",
        "The balancer's mode: advise only recommends moves, repair fixes lost replicas, rack placement and full disks, \
         and full also balances data across brokers. The controllers read it from their file, or from the dynamic \
         configs of all brokers.",
    ),
    own(
        "odradek.balance.settle.ms",
        ConfigType::Long,
        "600000",
        "[0,...]",
        "How long all brokers must have been up before the balancer moves replicas for rack awareness or for balance.",
    ),
    own(
        "odradek.clock.doubt.ms",
        ConfigType::Long,
        "86400000",
        "[0,...]",
        "How long retention and expiry ignore a forward jump of the broker's clock: more than a minute while it is \
         running, or more than 30 days since it last ran. With 0, the clock is trusted immediately.",
    ),
    own(
        "odradek.controlled.shutdown.linger.ms",
        ConfigType::Long,
        "2000",
        "[0,...]",
        "How long a stopping broker keeps responding after other brokers have taken over its partitions, so that clients find \
         their new leaders and coordinators. It does not wait if it has no clients, or if no other broker serves.",
    ),
    own(
        "odradek.controlled.shutdown.timeout.ms",
        ConfigType::Long,
        "30000",
        "[0,...]",
        "How long a graceful shutdown may take to move partition leadership to other brokers. The broker then stops regardless.",
    ),
    own(
        "odradek.controller.plaintext.enable",
        ConfigType::Boolean,
        "false",
        "",
        "Whether controllers may serve callers without credentials although brokers authenticate their clients. Set it \
         on all nodes. A controller's secured listener then also accepts plaintext, for a rolling change of the protocol.",
    ),
    own(
        "odradek.disk.free.hard.bytes",
        ConfigType::Long,
        "268435456",
        "[0,...]",
        "With less free space than this, a log directory accepts no records at all, and the followers in it leave the ISR. \
         The percentage applies if it is smaller. 0 disables the limit.",
    ),
    own(
        "odradek.disk.free.hard.percent",
        ConfigType::Int,
        "1",
        "[0,...,100]",
        "odradek.disk.free.hard.bytes as a percentage of the file system's size.",
    ),
    own(
        "odradek.disk.free.kept.percent",
        ConfigType::Int,
        "25",
        "[0,...,100]",
        "With less than this percentage of its bytes or inodes free, a log directory removes the logs of deleted \
         topics early, until they take less than 1% of it. Below twice the soft limit, or 10% of the inodes, it \
         removes all of them.",
    ),
    own(
        "odradek.disk.free.soft.bytes",
        ConfigType::Long,
        "1073741824",
        "[0,...]",
        "With less free space than this, a log directory refuses clients' records with KAFKA_STORAGE_ERROR, which \
         clients retry. Replication, group offsets, deletion and retention continue. The percentage applies if it is \
         smaller. 0 disables the limit.",
    ),
    own(
        "odradek.disk.free.soft.percent",
        ConfigType::Int,
        "5",
        "[0,...,100]",
        "odradek.disk.free.soft.bytes as a percentage of the file system's size.",
    ),
    own(
        "odradek.fence.disconnected.ms",
        ConfigType::Long,
        "500",
        "[0,...]",
        "A broker whose connection to the active controller has ended is fenced after this time, unless the same \
         process reconnects.",
    ),
    own(
        "odradek.fence.silent.min.ms",
        ConfigType::Long,
        "3000",
        "[100,...]",
        "The minimum time without a heartbeat on an open connection before a broker may be fenced without confirmation \
         from another broker. broker.session.timeout.ms is the maximum.",
    ),
    own(
        "odradek.fence.witnessed.ms",
        ConfigType::Long,
        "500",
        "[300,...]",
        "A broker whose heartbeat is this late is fenced if another broker also reports that replication with it has \
         stalled. If only odradek.fence.silent.min.ms is set, a longer value there applies here.",
    ),
    own(
        "odradek.group.journal.bytes.max",
        ConfigType::Int,
        "16384",
        "[1024,...]",
        "The memory limit for each group's rebalance history. The oldest rebalances are dropped first.",
    ),
    own(
        "odradek.group.journal.entries.max",
        ConfigType::Int,
        "32",
        "[0,...]",
        "How many rebalances are remembered for each group. 0 disables the history.",
    ),
    own(
        "odradek.group.lag.interval.ms",
        ConfigType::Long,
        "30000",
        "[0,...]",
        "How often a broker measures the consumer lag of the groups that it coordinates, for its metrics and for the \
         data loss ledger. 0 disables the measurement.",
    ),
    own(
        "odradek.group.lag.metrics.max",
        ConfigType::Int,
        "1000",
        "[0,...]",
        "The maximum number of group partitions with their own lag metrics, largest lag first. The others are reported \
         as a sum.",
    ),
    own(
        "odradek.log.open.files.max",
        ConfigType::Int,
        "0",
        "[0,...]",
        "The maximum number of files that a broker's logs keep open. 0 means half of the process's open file limit; \
         the broker raises its soft limit to the hard limit.",
    ),
    own(
        "odradek.log.producer.ids.max",
        ConfigType::Int,
        "100000",
        "[100,...]",
        "The maximum number of producer ids that a partition tracks for deduplication. Above it, the longest-idle \
         eighth is evicted, except producers with an open transaction. This keeps clients that use a new id for each \
         record from exhausting memory.",
    ),
    own(
        "odradek.logging.file",
        ConfigType::String,
        "",
        "",
        "The file for the node's log output. The node rotates it, and reopens it on SIGHUP. If empty, the node logs to \
         standard error.",
    ),
    own(
        "odradek.logging.file.bytes.max",
        ConfigType::Long,
        "10485760",
        "[131072,...]",
        "The size at which odradek.logging.file is renamed to FILE.1 and a new file begins.",
    ),
    own(
        "odradek.logging.files.max",
        ConfigType::Int,
        "5",
        "[2,...,1000]",
        "The number of log output files to keep, including the current one. The oldest is deleted first.",
    ),
    own(
        "odradek.logging.format",
        ConfigType::String,
        "text",
        "[text, json]",
        "The format of the node's log output: text, or one JSON object on each line.",
    ),
    own(
        "odradek.memory.request.bytes",
        ConfigType::Long,
        "0",
        "[0,...]",
        "The total memory for request bodies; at least 1 MiB. Responses that clients do not read may take as much \
         again, and the schema registry a further quarter to parse schemas. 0 means a sixteenth of the machine's or \
         container's memory, from 16 MiB to 1 GiB, and less if that memory is too small for the defaults of all \
         budgets.",
    ),
    own(
        "odradek.metrics.anonymous.enable",
        ConfigType::Boolean,
        "false",
        "",
        "Whether a node with authentication or ACLs serves /metrics to the network although no password or client \
         certificate is required. Metrics contain the names of topics, groups and users.",
    ),
    own(
        "odradek.metrics.client.series.max",
        ConfigType::Int,
        "10000",
        "[0,...]",
        "The maximum number of series that a broker exports from client metrics (KIP-714). Further series are dropped. \
         0 disables client telemetry, and so does a broker that neither serves nor pushes metrics.",
    ),
    own(
        "odradek.metrics.listener",
        ConfigType::String,
        "",
        "",
        "HOST:PORT at which /metrics and the probes /live and /ready are served over HTTP. If empty, the listener is disabled.",
    ),
    own(
        "odradek.metrics.otlp.compression",
        ConfigType::String,
        "gzip",
        "[gzip, none]",
        "The compression of the requests to the OTLP collector.",
    ),
    own(
        "odradek.metrics.otlp.endpoint",
        ConfigType::String,
        "",
        "",
        "The URL to which metrics are pushed by OTLP over HTTP, as http://HOST:4318. A URL without a path gets \
         /v1/metrics. If empty, no metrics are pushed.",
    ),
    own(
        "odradek.metrics.otlp.headers",
        ConfigType::Password,
        "",
        "",
        "Headers of the requests to the OTLP collector, as NAME=VALUE,NAME=VALUE. Values are percent-decoded. No \
         log, report or response shows them.",
    ),
    own(
        "odradek.metrics.otlp.interval.ms",
        ConfigType::Long,
        "60000",
        "[100,...]",
        "The time between two pushes to the OTLP collector.",
    ),
    own(
        "odradek.metrics.otlp.resource.attributes",
        ConfigType::String,
        "",
        "",
        "Attributes of this node at the OTLP collector, as NAME=VALUE,NAME=VALUE. They are added to the node's own, \
         or replace them.",
    ),
    own(
        "odradek.metrics.otlp.timeout.ms",
        ConfigType::Long,
        "10000",
        "[100,...]",
        "The timeout of each request to the OTLP collector.",
    ),
    own(
        "odradek.metrics.partitions.max",
        ConfigType::Int,
        "200",
        "[0,...]",
        "The maximum number of replicas with their own metrics: unhealthy ones first, then the largest. The others are \
         reported as a sum.",
    ),
    own(
        "odradek.metrics.password",
        ConfigType::Password,
        "",
        "",
        "The password that /metrics requires with HTTP Basic authentication. The probes /live and /ready need none.",
    ),
    own(
        "odradek.metrics.ssl.enable",
        ConfigType::Boolean,
        "false",
        "",
        "Whether the metrics listener uses TLS. It has the node's ssl.* configs, unless they are set with the prefix \
         odradek.metrics. as well. Only odradek.metrics.ssl.client.auth=required makes it require a certificate.",
    ),
    own(
        "odradek.metrics.topics.max",
        ConfigType::Int,
        "100",
        "[0,...]",
        "The maximum number of topics with their own metrics, the busiest first. The others are reported as a sum.",
    ),
    own("odradek.metrics.user", ConfigType::String, "metrics", "", "The user name for odradek.metrics.password."),
    own(
        "odradek.network.threads",
        ConfigType::Int,
        "0",
        "[0,...,256]",
        "The number of broker threads that serve connections and handle requests. With 0, it is derived from the \
         available CPU cores and num.network.threads.",
    ),
    own(
        "odradek.node.certificates",
        ConfigType::Boolean,
        "false",
        "",
        "Whether nodes prove their role and id by a name such as urn:odradek:broker:1 in their certificates. A node \
         then cannot impersonate another. Otherwise any principal with CLUSTER_ACTION may act as any node, as in Kafka.",
    ),
    own(
        "odradek.quorum.heartbeat.interval.ms",
        ConfigType::Long,
        "200",
        "[10,...]",
        "The interval of the active controller's heartbeats to the other controllers.",
    ),
    own(
        "odradek.quorum.log.cache.bytes",
        ConfigType::Long,
        "4194304",
        "[1048576,...]",
        "The cache size of the storage engine for the controllers' Raft log.",
    ),
    own(
        "odradek.quorum.log.store",
        ConfigType::String,
        "sled",
        "[sled, segments]",
        "The storage engine for the controllers' Raft log: sled, or segments, which are files of Odradek's own format. \
         It applies only to a new log: an existing log stays in its format.",
    ),
    own(
        "odradek.registry.generation",
        ConfigType::Long,
        "0",
        "[0,...]",
        "After a change of this dynamic config of all brokers, the schema registry skips far ahead with its ids. The \
         controllers raise it when _schemas is deleted, or resumes after a crash of its last replica. Raise it if that \
         topic has lost records in a way that they cannot detect.",
    ),
    own(
        "odradek.registry.listener",
        ConfigType::String,
        "",
        "",
        "HOST:PORT at which a broker serves the schema registry. It uses the TLS and authentication settings of the \
         most secure client listener; NAME://HOST:PORT chooses the listener. If empty, the registry is disabled.",
    ),
    own("odradek.remote.access.key.id", ConfigType::Password, "", "", "The access key id for an s3:// store."),
    own(
        "odradek.remote.addressing.style",
        ConfigType::String,
        "auto",
        "[auto, path, virtual]",
        "Whether requests to an s3:// store use path-style or virtual-hosted-style addressing. auto means path with \
         odradek.remote.endpoint or if the bucket name is not a valid DNS label, and virtual otherwise.",
    ),
    own(
        "odradek.remote.authority.file",
        ConfigType::String,
        "",
        "",
        "A PEM file with the CA certificates that are trusted for the object store. If empty, the system's CA \
         certificates are used.",
    ),
    own("odradek.remote.azure.account", ConfigType::String, "", "", "The storage account of an az:// store."),
    own(
        "odradek.remote.cache.bytes",
        ConfigType::Long,
        "1073741824",
        "[67108864,...]",
        "The disk space for a broker's cache of records downloaded from the object store.",
    ),
    own(
        "odradek.remote.credentials",
        ConfigType::String,
        "",
        "",
        "The only source of the object store's credentials: keys, environment, web-identity or instance-role. No other \
         is tried. It may be empty for a file:// store, and where odradek.remote.secret.key is set.",
    ),
    own(
        "odradek.remote.credentials.endpoint",
        ConfigType::String,
        "",
        "",
        "The URL that replaces the cloud's token service for web-identity, or its metadata service for instance-role.",
    ),
    own(
        "odradek.remote.delete.delay.ms",
        ConfigType::Long,
        "5000",
        "[0,...]",
        "How long replaced or expired objects stay in the object store, so that reads in progress can finish.",
    ),
    own(
        "odradek.remote.encryption",
        ConfigType::String,
        "bucket-default",
        "[bucket-default, sse-s3, sse-kms]",
        "The server-side encryption that uploads to an s3:// store request. bucket-default requests none, so the setting \
         of the bucket applies.",
    ),
    own(
        "odradek.remote.encryption.kms.key.id",
        ConfigType::String,
        "",
        "",
        "The key for sse-kms. If empty, the account's default key is used.",
    ),
    own(
        "odradek.remote.endpoint",
        ConfigType::String,
        "",
        "",
        "The object store's endpoint, as https://HOST:PORT. If empty, the cloud provider's default endpoint is used.",
    ),
    own(
        "odradek.remote.max.loss.ms",
        ConfigType::Long,
        "3600000",
        "[-1,...]",
        "The recovery point objective (RPO): a restore from the object store has every record of tiered and compacted \
         topics that is older than this. Segments are closed and the cluster's backup is written four times in this \
         time. -1 disables backups.",
    ),
    own("odradek.remote.region", ConfigType::String, "", "", "The region of an s3:// store."),
    own(
        "odradek.remote.request.timeout.ms",
        ConfigType::Long,
        "30000",
        "[1,...]",
        "How long a request to the object store may go without progress before it times out.",
    ),
    own(
        "odradek.remote.secret.key",
        ConfigType::Password,
        "",
        "",
        "The secret of the access key (s3://), the service account's key as JSON (gs://), or the storage account's key \
         (az://). No log, report or response shows it.",
    ),
    own(
        "odradek.remote.session.token",
        ConfigType::Password,
        "",
        "",
        "The token of a temporary access key for an s3:// store.",
    ),
    own(
        "odradek.remote.upload.buffer.bytes",
        ConfigType::Long,
        "33554432",
        "[8388608,...]",
        "The total memory for a broker's uploads to the object store.",
    ),
    own(
        "odradek.remote.url",
        ConfigType::String,
        "",
        "",
        "The object store of tiered storage: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or \
         file:///DIRECTORY. All brokers need the same store, and remote.log.storage.system.enable.",
    ),
    own(
        "odradek.repair.partitions.per.day",
        ConfigType::Int,
        "10",
        "[0,...]",
        "The number of partitions per log directory that a broker repairs from other replicas within a day. Further corrupt \
         replicas are only marked, and the disk is reported as failing. 0 disables repairs.",
    ),
    own(
        "odradek.scrub.bytes.per.second",
        ConfigType::Long,
        "8388608",
        "[1024,...]",
        "The rate at which the scrub reads each log directory.",
    ),
    own(
        "odradek.scrub.interval.ms",
        ConfigType::Long,
        "604800000",
        "[0,...]",
        "How often a broker starts to read all files of a log directory to find corruption. 0 disables the scrub.",
    ),
    own(
        "odradek.topic.undelete.ms",
        ConfigType::Long,
        "86400000",
        "[0,...]",
        "How long a deleted topic can be restored. A broker removes its records earlier if the disk needs the space. 0 \
         removes them with the topic. The controllers read it from their file, or from the dynamic configs of all brokers.",
    ),
    own(
        "odradek.write.caching",
        ConfigType::Boolean,
        "false",
        "",
        "The default of the topic config with this name. If true, records are acknowledged before they are on disk, as \
         in Kafka.",
    ),
    own(
        "sasl.oauthbearer.groups.claim.name",
        ConfigType::String,
        "",
        "",
        "The claim of an OAuth token that lists the user's groups, which ACLs name as Group:NAME. A leading / makes it a \
         JSON pointer, as in /realm_access/roles. If empty, users have no groups.",
    ),
    of_dialing(
        "ssl.client.key.password",
        ConfigType::Password,
        "The password of the private key for outgoing connections to other nodes.",
    ),
    of_dialing(
        "ssl.client.keystore.certificate.chain",
        ConfigType::Password,
        "The certificate chain for outgoing connections to other nodes, as PEM.",
    ),
    of_dialing(
        "ssl.client.keystore.key",
        ConfigType::Password,
        "The private key for outgoing connections to other nodes, as PEM.",
    ),
    of_dialing(
        "ssl.client.keystore.location",
        ConfigType::String,
        "The key store for this node's outgoing connections to other nodes (KIP-1354). Without it or \
         ssl.client.keystore.key, the node uses its listener's key store.",
    ),
    of_dialing(
        "ssl.client.keystore.password",
        ConfigType::Password,
        "The password of the key store for outgoing connections.",
    ),
    ConfigDefinition {
        default: Some("JKS"),
        ..of_dialing(
            "ssl.client.keystore.type",
            ConfigType::String,
            "The format of the key store for outgoing connections: JKS, PKCS12 or PEM.",
        )
    },
    // This config uses librdkafka's name, so that it can take the same prefixes as the other `ssl.*` configs.
    own(
        "ssl.crl.location",
        ConfigType::List,
        "",
        "",
        "The certificate revocation list (CRL) files, in PEM or DER. With them, a peer's certificate needs a current \
         list of each of its issuers. Changed files apply within seconds, and close connections that use revoked \
         certificates.",
    ),
];

/// The topic configs that Kafka does not have, sorted by name.
pub(super) const TOPIC_CONFIGS: &[ConfigDefinition] = &[
    own(
        "confluent.key.schema.validation",
        ConfigType::Boolean,
        "false",
        "",
        "Whether brokers reject records whose key does not carry the id of a schema registered under its subject. Null \
         keys are accepted.",
    ),
    own(
        "confluent.key.subject.name.strategy",
        ConfigType::String,
        TOPIC_NAME_STRATEGY,
        SUBJECT_STRATEGIES,
        "The subject name strategy for key validation: TOPIC-key, the name of its record type, or TOPIC- with that name.",
    ),
    own(
        "confluent.value.schema.validation",
        ConfigType::Boolean,
        "false",
        "",
        "Whether brokers reject records whose value does not carry the id of a schema registered under its subject. \
         Null values are accepted.",
    ),
    own(
        "confluent.value.subject.name.strategy",
        ConfigType::String,
        TOPIC_NAME_STRATEGY,
        SUBJECT_STRATEGIES,
        "The subject name strategy for value validation: TOPIC-value, the name of its record type, or TOPIC- with that name.",
    ),
    own(
        "odradek.balance.enable",
        ConfigType::Boolean,
        "true",
        "",
        "Whether the balancer may move the replicas of a topic. With false, it only replaces lost ones.",
    ),
    own(
        "odradek.write.caching",
        ConfigType::Boolean,
        "false",
        "",
        "Whether records count as replicated before they are on disk, as in Kafka. If true, a power failure of all \
         replicas loses acknowledged records, unless flush.messages is 1.",
    ),
];

const TOPIC_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
const SUBJECT_STRATEGIES: &str = "[io.confluent.kafka.serializers.subject.TopicNameStrategy, \
                                  io.confluent.kafka.serializers.subject.RecordNameStrategy, \
                                  io.confluent.kafka.serializers.subject.TopicRecordNameStrategy]";

/// The group configs that Kafka does not have, sorted by name.
pub(super) const GROUP_CONFIGS: &[ConfigDefinition] = &[
    own(
        "odradek.share.delay.enable",
        ConfigType::Boolean,
        "false",
        "",
        "Whether a share group delays the delivery of records with the header odradek.deliver.at or odradek.deliver.after.ms.",
    ),
    own(
        "odradek.share.retry.backoff.max.ms",
        ConfigType::Int,
        "300000",
        "[0,...]",
        "The maximum retry backoff of a share group.",
    ),
    own(
        "odradek.share.retry.backoff.ms",
        ConfigType::Int,
        "0",
        "[0,...]",
        "How long a share group waits before it redelivers a record that was released after its first delivery. 0 \
         disables the backoff.",
    ),
    own(
        "odradek.share.retry.backoff.multiplier",
        ConfigType::Double,
        "2.0",
        "[1,...,100]",
        "The factor by which a share group's backoff grows with each further delivery of a record.",
    ),
];

const fn of_dialing(name: &'static str, kind: ConfigType, about: &'static str) -> ConfigDefinition {
    ConfigDefinition { name, kind, default: None, valid: None, about: Some(about) }
}

const fn own(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    valid: &'static str,
    about: &'static str,
) -> ConfigDefinition {
    ConfigDefinition { name, kind, default: Some(default), valid: Some(valid), about: Some(about) }
}
