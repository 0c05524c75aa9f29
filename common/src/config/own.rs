//! The configs that Kafka does not have. `docs/COMPATIBILITY.md` and DescribeConfigs print the texts of this table.
//!
//! A new config is a row here, and a field of the `settings!` group (`broker`, `controller`) whose code reads it.

use super::definition::{ConfigDefinition, ConfigType};

/// By name.
pub(super) const CONFIGS: &[ConfigDefinition] = &[
    own(
        "odradek.audit.file",
        ConfigType::String,
        "",
        "",
        "The file for the node's audit trail: logins, denials and changes as JSON lines. The node rotates it, and reopens \
         it on SIGHUP. Empty stands for no trail.",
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
        "How many files of the audit trail are kept, the current one included. The oldest is deleted first.",
    ),
    own(
        "odradek.balance.absence.ms",
        ConfigType::Long,
        "1800000",
        "[1000,...]",
        "The silence of a broker after which the balancer replaces its replicas.",
    ),
    own(
        "odradek.balance.bytes.per.second",
        ConfigType::Long,
        "52428800",
        "[1024,...]",
        "The rate at which each broker sends and fetches for the balancer's moves, on top of what their partitions receive. \
         The brokers read it.",
    ),
    own(
        "odradek.balance.disk.percent",
        ConfigType::Int,
        "80",
        "[1,...,100]",
        "The used share of a disk above which plans and the balancer move replicas away, and add none.",
    ),
    own(
        "odradek.balance.floor.bytes",
        ConfigType::Long,
        "1073741824",
        "[0,...]",
        "Brokers whose replicas differ by fewer bytes count as equally full.",
    ),
    own(
        "odradek.balance.mode",
        ConfigType::String,
        "advise",
        "[off, advise, repair, full]",
        "What the balancer does: advise only shows moves, repair acts on lost replicas, racks and full disks, and full also \
         evens the brokers out. The controllers read it from their file, or from the dynamic configs of all brokers.",
    ),
    own(
        "odradek.balance.settle.ms",
        ConfigType::Long,
        "600000",
        "[0,...]",
        "How long all brokers must have served before the balancer moves replicas for racks or for evenness.",
    ),
    own(
        "odradek.clock.doubt.ms",
        ConfigType::Long,
        "86400000",
        "[0,...]",
        "How long a broker's retention and expiry ignore a jump of its clock: by more than a day ahead while it runs, or by \
         more than 30 days since its last run. 0 follows the clock at once.",
    ),
    own(
        "odradek.controlled.shutdown.timeout.ms",
        ConfigType::Long,
        "30000",
        "[0,...]",
        "How long a broker that stops may take to hand its leaderships to others. It then stops in any case.",
    ),
    own(
        "odradek.controller.plaintext.enable",
        ConfigType::Boolean,
        "false",
        "",
        "Whether a controller's secured listener still accepts plaintext, while the nodes of a running cluster change \
         their protocol one by one.",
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
        "odradek.disk.free.hard.bytes as a share of the file system.",
    ),
    own(
        "odradek.disk.free.kept.percent",
        ConfigType::Int,
        "25",
        "[0,...,100]",
        "With a smaller share of its bytes or inodes free, a log directory removes the logs of deleted topics early, until they \
         take less than 1% of it. Below twice the soft limit, or 10% of the inodes, it removes all of them.",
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
        "odradek.disk.free.soft.bytes as a share of the file system.",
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
        "The shortest silence on an open connection after which a broker may be fenced without a witness. \
         broker.session.timeout.ms is the longest.",
    ),
    own(
        "odradek.fence.witnessed.ms",
        ConfigType::Long,
        "500",
        "[300,...]",
        "A broker whose heartbeat is this late is fenced if another broker waits in vain for its replication, too. If \
         only odradek.fence.silent.min.ms is set, a longer value there applies here.",
    ),
    own(
        "odradek.group.journal.bytes.max",
        ConfigType::Int,
        "16384",
        "[1024,...]",
        "The memory that one group's history of rebalances may take. The oldest rebalances are dropped first.",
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
        "How often a broker measures the lag of the groups that it coordinates, for its metrics and for the \
         ledger of losses. 0: never.",
    ),
    own(
        "odradek.group.lag.metrics.max",
        ConfigType::Int,
        "1000",
        "[0,...]",
        "How many partitions of groups have metrics of their own, those with the greatest lag first. The others are \
         reported as a sum.",
    ),
    own(
        "odradek.log.open.files.max",
        ConfigType::Int,
        "0",
        "[0,...]",
        "How many files all logs of a broker may keep open. 0 stands for half of what the process may open; it \
         raises its soft limit to the hard one.",
    ),
    own(
        "odradek.log.producer.ids.max",
        ConfigType::Int,
        "100000",
        "[100,...]",
        "How many producers a log remembers to detect duplicates. Above that, the eighth that has been silent for \
         longest is forgotten, but no producer with an open transaction. Clients that take a new id for each record \
         cannot fill the memory.",
    ),
    own(
        "odradek.logging.file",
        ConfigType::String,
        "",
        "",
        "The file for the node's log output. The node rotates it, and reopens it on SIGHUP. Empty stands for standard \
         error.",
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
        "How many files of log output are kept, the current one included. The oldest is deleted first.",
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
        "The memory that the bodies of all requests may take together; at least 1 MiB. Responses that clients do not read \
         may take as much again. 0 stands for a sixteenth of the machine's or container's memory, from 16 MiB to 1 GiB.",
    ),
    own(
        "odradek.metrics.client.series.max",
        ConfigType::Int,
        "10000",
        "[0,...]",
        "How many series a broker exports of the metrics that clients push (KIP-714). Further ones are dropped. 0 \
         disables clients' telemetry, and so does a broker that neither serves nor pushes metrics.",
    ),
    own(
        "odradek.metrics.listener",
        ConfigType::String,
        "",
        "",
        "HOST:PORT at which /metrics and the probes /live and /ready are served over HTTP. Empty serves none.",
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
         /v1/metrics. Empty pushes none.",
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
        "The time limit of one request to the OTLP collector.",
    ),
    own(
        "odradek.metrics.partitions.max",
        ConfigType::Int,
        "200",
        "[0,...]",
        "How many replicas have metrics of their own: those in trouble first, then the largest. The others are \
         reported as a sum.",
    ),
    own(
        "odradek.metrics.password",
        ConfigType::Password,
        "",
        "",
        "The password that /metrics requires by HTTP's Basic authentication. The probes /live and /ready need none.",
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
        "How many topics have metrics of their own, the busiest first. The others are reported as a sum.",
    ),
    own("odradek.metrics.user", ConfigType::String, "metrics", "", "The user of odradek.metrics.password."),
    own(
        "odradek.network.threads",
        ConfigType::Int,
        "0",
        "[0,...,256]",
        "The threads of a broker that serve connections and handle their requests. 0 follows the cores that the process may \
         use, and num.network.threads.",
    ),
    own(
        "odradek.node.certificates",
        ConfigType::Boolean,
        "false",
        "",
        "Whether nodes prove their role and id by a name such as urn:odradek:broker:1 in their certificates. A node can \
         then speak only for itself. Otherwise any principal with CLUSTER_ACTION may act as any node, as in Kafka.",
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
        "The memory that the store of the controllers' Raft log may use as a cache.",
    ),
    own(
        "odradek.quorum.log.store",
        ConfigType::String,
        "sled",
        "[sled, segments]",
        "The store of the controllers' Raft log: sled, or segments, which are files of Odradek's own format. It \
         cannot change while a log exists.",
    ),
    own(
        "odradek.registry.generation",
        ConfigType::Long,
        "0",
        "[0,...]",
        "After a change of this dynamic config of all brokers, the schema registry skips far ahead with its ids. The \
         controllers raise it when _schemas is deleted, or goes on after a crash of its last replica. Raise it if that topic has \
         lost records in a way that they cannot see.",
    ),
    own(
        "odradek.registry.listener",
        ConfigType::String,
        "",
        "",
        "HOST:PORT at which a broker serves the schema registry. It has the TLS and the logins of the most protected listener \
         for clients; NAME://HOST:PORT chooses the listener. Empty serves none.",
    ),
    own("odradek.remote.access.key.id", ConfigType::Password, "", "", "The id of the access key for an s3:// store."),
    own(
        "odradek.remote.addressing.style",
        ConfigType::String,
        "auto",
        "[auto, path, virtual]",
        "Where requests to an s3:// store name the bucket: in the path, or in the host's name (virtual). auto is path \
         with odradek.remote.endpoint or for a bucket whose name is no label of a host, and virtual otherwise.",
    ),
    own(
        "odradek.remote.authority.file",
        ConfigType::String,
        "",
        "",
        "A PEM file with the authorities that may sign the store's certificate. Empty stands for those of the system.",
    ),
    own("odradek.remote.azure.account", ConfigType::String, "", "", "The storage account of an az:// store."),
    own(
        "odradek.remote.cache.bytes",
        ConfigType::Long,
        "1073741824",
        "[67108864,...]",
        "The disk space that a broker may fill with records that it has downloaded from the store.",
    ),
    own(
        "odradek.remote.credentials",
        ConfigType::String,
        "",
        "",
        "The one source of the store's credentials: keys, environment, web-identity or instance-role. No other is tried. \
         It may be empty for a file:// store, and where odradek.remote.secret.key is set.",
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
        "How long objects that were replaced or have expired stay in the store, for reads that have begun.",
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
        "The key for sse-kms. Empty stands for the account's default key.",
    ),
    own(
        "odradek.remote.endpoint",
        ConfigType::String,
        "",
        "",
        "The URL of the store's server, as https://HOST:PORT. Empty stands for the cloud's own.",
    ),
    own(
        "odradek.remote.max.loss.ms",
        ConfigType::Long,
        "3600000",
        "[-1,...]",
        "The age from which a restore from the store has every record of tiered and compacted topics. Segments are closed and \
         the cluster's backup is written four times in this time. -1 stands for no backups.",
    ),
    own("odradek.remote.region", ConfigType::String, "", "", "The region of an s3:// store."),
    own(
        "odradek.remote.request.timeout.ms",
        ConfigType::Long,
        "30000",
        "[1,...]",
        "The longest time without progress in a request to the store.",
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
        "The memory that all of a broker's uploads to the store may take together.",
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
        "odradek.topic.undelete.ms",
        ConfigType::Long,
        "86400000",
        "[0,...]",
        "How long a deleted topic can be restored. A broker removes its records earlier if the disk needs the space. 0 \
         removes them with the topic. The controllers read it from their file, or from the dynamic configs of all brokers.",
    ),
    of_dialing(
        "ssl.client.key.password",
        ConfigType::Password,
        "The password of the private key for dialing other nodes.",
    ),
    of_dialing(
        "ssl.client.keystore.certificate.chain",
        ConfigType::Password,
        "The certificate for dialing other nodes and its intermediates, as PEM.",
    ),
    of_dialing("ssl.client.keystore.key", ConfigType::Password, "The private key for dialing other nodes, as PEM."),
    of_dialing(
        "ssl.client.keystore.location",
        ConfigType::String,
        "The file with the key and the certificates with which this node dials other nodes (KIP-1354). Without it or \
         ssl.client.keystore.key, the node dials with the key store of its listener.",
    ),
    of_dialing("ssl.client.keystore.password", ConfigType::Password, "The password of the key store for dialing."),
    ConfigDefinition {
        default: Some("JKS"),
        ..of_dialing(
            "ssl.client.keystore.type",
            ConfigType::String,
            "The format of the key store for dialing: JKS, PKCS12 or PEM.",
        )
    },
    // librdkafka's name, which takes the prefixes of the other configs of TLS.
    own(
        "ssl.crl.location",
        ConfigType::List,
        "",
        "",
        "The files with revocation lists, in PEM or DER. With them, a peer's certificate needs a current list of each of its \
         issuers. Changed files apply within seconds, and end the connections of revoked certificates.",
    ),
];

/// The configs of topics, by name.
pub(super) const TOPIC_CONFIGS: &[ConfigDefinition] = &[
    own(
        "confluent.key.schema.validation",
        ConfigType::Boolean,
        "false",
        "",
        "Whether brokers refuse records whose key names no schema of its subject in the registry. A null key passes.",
    ),
    own(
        "confluent.key.subject.name.strategy",
        ConfigType::String,
        TOPIC_NAME_STRATEGY,
        SUBJECT_STRATEGIES,
        "The subject of a validated key: TOPIC-key, the name of its record type, or TOPIC- with that name.",
    ),
    own(
        "confluent.value.schema.validation",
        ConfigType::Boolean,
        "false",
        "",
        "Whether brokers refuse records whose value names no schema of its subject in the registry. A null value passes.",
    ),
    own(
        "confluent.value.subject.name.strategy",
        ConfigType::String,
        TOPIC_NAME_STRATEGY,
        SUBJECT_STRATEGIES,
        "The subject of a validated value: TOPIC-value, the name of its record type, or TOPIC- with that name.",
    ),
    own(
        "odradek.balance.enable",
        ConfigType::Boolean,
        "true",
        "",
        "Whether the balancer may move the replicas of a topic. With false, it only replaces lost ones.",
    ),
];

const TOPIC_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
const SUBJECT_STRATEGIES: &str = "[io.confluent.kafka.serializers.subject.TopicNameStrategy, \
                                  io.confluent.kafka.serializers.subject.RecordNameStrategy, \
                                  io.confluent.kafka.serializers.subject.TopicRecordNameStrategy]";

/// The configs of groups, by name.
pub(super) const GROUP_CONFIGS: &[ConfigDefinition] = &[
    own(
        "odradek.share.delay.enable",
        ConfigType::Boolean,
        "false",
        "",
        "Whether a share group holds a record back as its header odradek.deliver.at or odradek.deliver.after.ms asks.",
    ),
    own(
        "odradek.share.retry.backoff.max.ms",
        ConfigType::Int,
        "300000",
        "[0,...]",
        "The pause at which a share group's backoff stops growing.",
    ),
    own(
        "odradek.share.retry.backoff.ms",
        ConfigType::Int,
        "0",
        "[0,...]",
        "How long a share group holds a record back that was released after its first delivery. 0 turns the backoff off.",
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
