//! The meaning of each config in one sentence.
//!
//! The English sentences are those that brokers return in `DescribeConfigs`. This file adds descriptions that the
//! brokers lack, and Chinese ones for topic configs, which are also used for the corresponding broker defaults.

use odradek_common::config::{ConfigOwner, broker_synonym, documentation, topic_definitions};

use super::ConfigScope;
use crate::prelude::*;

/// Describes a config in the user's language. On Odradek, the description also states if the config has no effect.
pub fn meaning(v: &Reader, scope: &ConfigScope, name: &str, is_kafka: bool) -> String {
    let is_topic = matches!(scope, ConfigScope::Topics(_));
    let Some(definition) = scope.definition(name) else {
        return v.t("The console does not know this config.", "控制台不认识此配置。").to_owned();
    };
    let name = definition.name;
    let values = format!("Takes {}.", definition.allowed());
    let documented = documentation(if is_topic { ConfigOwner::Topic } else { ConfigOwner::Broker }, name);
    let (purpose, support) = documented.split_once(&values).unwrap_or((&documented, ""));

    let find = |table: &'static [(&str, &str)], name: &str| table.iter().find(|row| row.0 == name).map(|row| row.1);
    let chinese = || {
        if is_topic {
            find(TOPICS_IN_CHINESE, name).map(str::to_owned)
        } else {
            let mut topics = topic_definitions().iter().map(|topic| topic.name);
            let topic = topics.find(|topic| broker_synonym(topic).any(|synonym| synonym == name))?;
            Some(format!("用于未设置 {topic} 的主题。{}", find(TOPICS_IN_CHINESE, topic)?))
        }
    };
    let purpose = match (v.is_chinese().then(chinese).flatten(), purpose.trim()) {
        (Some(chinese), _) => chinese,
        (None, "") => find(BROKERS, name).map_or(values, str::to_owned),
        (None, purpose) if is_kafka => find(BROKERS, name).unwrap_or(purpose).to_owned(),
        (None, purpose) => purpose.to_owned(),
    };

    match support.trim() {
        _ if is_kafka => purpose,
        "" => purpose,
        _ if v.is_chinese() => format!("{purpose} 在 Odradek 中不起作用。"),
        support => format!("{purpose} {support}"),
    }
}

#[rustfmt::skip]
const TOPICS_IN_CHINESE: &[(&str, &str)] = &[
    ("cleanup.policy", "旧记录的清理方式：按时间和大小删除，或只保留每个键的最后一条记录。"),
    ("compression.gzip.level", "compression.type 为 gzip 时的压缩级别。"),
    ("compression.lz4.level", "compression.type 为 lz4 时的压缩级别。"),
    ("compression.type", "存储批次所用的压缩算法；producer 表示沿用各批次原有的算法。"),
    ("compression.zstd.level", "compression.type 为 zstd 时的压缩级别。"),
    ("confluent.key.schema.validation", "Broker 是否拒绝未引用其 Subject 中 Schema 的键。"),
    ("confluent.key.subject.name.strategy", "校验键时确定 Subject 的方式：按主题、按记录类型，或两者结合。"),
    ("confluent.value.schema.validation", "Broker 是否拒绝未引用其 Subject 中 Schema 的值。"),
    ("confluent.value.subject.name.strategy", "校验值时确定 Subject 的方式：按主题、按记录类型，或两者结合。"),
    ("delete.retention.ms", "压缩日志保留墓碑记录的时长。"),
    ("odradek.balance.enable", "是否允许自动均衡迁移此主题的副本。设为 false 时只替换丢失的副本。"),
    ("odradek.write.caching", "是否在记录落盘之前就确认写入。设为 true 时，所有副本同时断电会丢失已确认的记录。"),
    ("errors.deadletterqueue.group.enable", "是否允许共享组把被拒绝的记录写入此主题。"),
    ("file.delete.delay.ms", "日志段被删除后，到其文件被移除的间隔。"),
    ("flush.messages", "每写入多少条记录就刷盘一次。"),
    ("flush.ms", "写入的记录最迟多久刷盘。"),
    ("follower.replication.throttled.replicas", "作为 Follower 时受限速的副本，格式为 分区:Broker。"),
    ("index.interval.bytes", "位移索引中相邻两项之间的日志字节数。"),
    ("internal.segment.bytes", "同 segment.bytes，但没有下限；仅用于测试。"),
    ("leader.replication.throttled.replicas", "作为 Leader 时受限速的副本，格式为 分区:Broker。"),
    ("local.retention.bytes", "日志已存入远程存储时，本地磁盘保留的大小；-2 表示同 retention.bytes。"),
    ("local.retention.ms", "日志段已存入远程存储时，本地磁盘保留的时长；-2 表示同 retention.ms。"),
    ("max.compaction.lag.ms", "记录最迟多久会被压缩。"),
    ("max.decompressed.message.bytes", "压缩批次中单条记录解压后的最大大小。"),
    ("max.message.bytes", "可接受的最大批次，按压缩后的大小计算。"),
    ("message.timestamp.after.max.ms", "记录的时间戳最多可以超前多久。"),
    ("message.timestamp.before.max.ms", "记录的时间戳最多可以落后多久。"),
    ("message.timestamp.type", "时间戳的来源：生产者，或追加记录时的 Broker。"),
    ("min.cleanable.dirty.ratio", "未压缩部分达到日志的多大比例才开始压缩。"),
    ("min.compaction.lag.ms", "记录写入后多久之内不会被压缩。"),
    ("min.insync.replicas", "acks=all 的写入至少需要多少个同步副本。"),
    ("preallocate", "新日志段是否预先占用全部磁盘空间。"),
    ("remote.copy.lag.bytes", "已关闭的日志段之后写满这么多字节，或达到 remote.copy.lag.ms 时复制；-1 表示同本地保留大小。"),
    ("remote.copy.lag.ms", "已关闭的日志段达到此时长，或达到 remote.copy.lag.bytes 时复制；-1 表示同本地保留时长。"),
    ("remote.log.copy.disable", "停止向远程存储复制，其中的记录仍可读取。"),
    ("remote.log.delete.on.disable", "停用远程存储时删除其中的日志段。"),
    ("remote.storage.enable", "是否把已关闭的日志段复制到远程存储。"),
    ("retention.bytes", "分区超过此大小后删除最旧的日志段；-1 表示不限。"),
    ("retention.ms", "日志段保留多久后被删除；-1 表示不限。"),
    ("segment.bytes", "日志段达到此大小后新建一段。"),
    ("segment.index.bytes", "位移索引达到此大小后新建日志段。"),
    ("segment.jitter.ms", "segment.ms 最多随机缩短多少，以免各日志段同时结束。"),
    ("segment.ms", "日志段达到此时长后新建一段。"),
    ("unclean.leader.election.enable", "没有同步副本可用时，是否允许未同步的副本成为 Leader；可能丢失记录。"),
];

/// Descriptions of broker configs, used if the brokers' own documentation states no purpose, or if the cluster is
/// Apache Kafka.
#[rustfmt::skip]
const BROKERS: &[(&str, &str)] = &[
    ("add.partitions.to.txn.retry.backoff.max.ms", "How long a write waits for the end of the previous transaction."),
    ("background.threads", "The number of threads for periodic work."),
    ("broker.id", "The older name of node.id."),
    ("controller.listener.names", "The listeners by which controllers are reached."),
    ("controller.quorum.bootstrap.servers", "The addresses at which this node looks for the controllers."),
    ("controller.quorum.election.timeout.ms", "The time without a leader after which controllers vote again."),
    ("errors.deadletterqueue.auto.create.topics.enable", "Whether a broker creates a missing dead-letter topic."),
    ("errors.deadletterqueue.topic.name.prefix", "The prefix that the name of a dead-letter topic must have."),
    ("group.consumer.assignment.interval.ms", "The minimum time between two assignments of a consumer group."),
    ("group.consumer.assignors", "The assignors that consumer groups may choose; the first is the default."),
    ("group.consumer.heartbeat.interval.ms", "The time between two heartbeats of a consumer."),
    ("group.consumer.max.assignment.interval.ms", "The longest assignment interval that a group may set."),
    ("group.consumer.max.heartbeat.interval.ms", "The longest heartbeat interval that a group may set."),
    ("group.consumer.max.session.timeout.ms", "The longest session timeout that a group may set."),
    ("group.consumer.max.size", "The largest number of members of a consumer group."),
    ("group.consumer.migration.policy", "The directions in which a running group may change its protocol."),
    ("group.consumer.min.assignment.interval.ms", "The shortest assignment interval that a group may set."),
    ("group.consumer.min.heartbeat.interval.ms", "The shortest heartbeat interval that a group may set."),
    ("group.consumer.min.session.timeout.ms", "The shortest session timeout that a group may set."),
    ("group.consumer.session.timeout.ms", "The time without a heartbeat after which a consumer is removed."),
    ("group.coordinator.rebalance.protocols", "The group protocols that the coordinators serve."),
    ("group.initial.rebalance.delay.ms", "How long a new classic group waits for further members."),
    ("group.max.session.timeout.ms", "The longest session timeout of a classic group's member."),
    ("group.max.size", "The largest number of members of a classic group."),
    ("group.min.session.timeout.ms", "The shortest session timeout of a classic group's member."),
    ("group.share.assignment.interval.ms", "The minimum time between two assignments of a share group."),
    ("group.share.delivery.count.limit", "The number of deliveries after which a record is rejected."),
    ("group.share.heartbeat.interval.ms", "The time between two heartbeats of a share group's member."),
    ("group.share.max.assignment.interval.ms", "The longest assignment interval that a group may set."),
    ("group.share.max.delivery.count.limit", "The highest limit of deliveries that a group may set."),
    ("group.share.max.heartbeat.interval.ms", "The longest heartbeat interval that a group may set."),
    ("group.share.max.partition.max.record.locks", "The highest limit of locks that a group may set."),
    ("group.share.max.record.lock.duration.ms", "The longest record lock duration that a group may set."),
    ("group.share.max.session.timeout.ms", "The longest session timeout that a group may set."),
    ("group.share.max.share.sessions", "The number of share sessions that the broker keeps."),
    ("group.share.max.size", "The largest number of members of a share group."),
    ("group.share.min.assignment.interval.ms", "The shortest assignment interval that a group may set."),
    ("group.share.min.delivery.count.limit", "The lowest limit of deliveries that a group may set."),
    ("group.share.min.heartbeat.interval.ms", "The shortest heartbeat interval that a group may set."),
    ("group.share.min.partition.max.record.locks", "The lowest limit of locks that a group may set."),
    ("group.share.min.record.lock.duration.ms", "The shortest record lock duration that a group may set."),
    ("group.share.min.session.timeout.ms", "The shortest session timeout that a group may set."),
    ("group.share.partition.max.record.locks", "The maximum number of in-flight records per partition."),
    ("group.share.record.lock.duration.ms", "How long a delivered record is locked for its consumer."),
    ("group.share.session.timeout.ms", "The time without a heartbeat after which a member is removed."),
    ("group.streams.assignment.interval.ms", "The minimum time between two assignments of a streams group."),
    ("group.streams.heartbeat.interval.ms", "The time between two heartbeats of a streams group's member."),
    ("group.streams.initial.rebalance.delay.ms", "How long a new streams group waits for further members."),
    ("group.streams.max.assignment.interval.ms", "The longest assignment interval that a group may set."),
    ("group.streams.max.heartbeat.interval.ms", "The longest heartbeat interval that a group may set."),
    ("group.streams.max.session.timeout.ms", "The longest session timeout that a group may set."),
    ("group.streams.max.size", "The largest number of members of a streams group."),
    ("group.streams.max.standby.replicas", "The most standby replicas that a group may set."),
    ("group.streams.min.assignment.interval.ms", "The shortest assignment interval that a group may set."),
    ("group.streams.min.heartbeat.interval.ms", "The shortest heartbeat interval that a group may set."),
    ("group.streams.min.session.timeout.ms", "The shortest session timeout that a group may set."),
    ("group.streams.num.standby.replicas", "The number of standby replicas of each task."),
    ("group.streams.rack.aware.assignment.tags", "The client tags by which standby replicas are distributed."),
    ("group.streams.session.timeout.ms", "The time without a heartbeat after which a member is removed."),
    ("initial.broker.registration.timeout.ms", "How long a starting broker tries to register before it exits."),
    ("inter.broker.listener.name", "The listener by which brokers connect to each other."),
    ("leader.imbalance.check.interval.seconds", "How often leadership is moved back to preferred replicas."),
    ("listener.security.protocol.map", "The security protocol of each listener."),
    ("log.cleaner.backoff.ms", "The cleaner's backoff when no log needs compaction."),
    ("log.cleaner.dedupe.buffer.size", "The memory for deduplication across all running compactions."),
    ("log.cleaner.enable", "Whether logs are compacted."),
    ("log.cleaner.io.buffer.load.factor", "The load factor of the deduplication buffer."),
    ("log.cleaner.io.buffer.size", "The memory for reads and writes of all running compactions."),
    ("log.cleaner.io.max.bytes.per.second", "The I/O limit for compaction, in bytes per second."),
    ("log.cleaner.threads", "The number of compactions that run at once."),
    ("log.dir", "The directory of the logs if log.dirs is not set."),
    ("log.flush.offset.checkpoint.interval.ms", "The time between two checkpoints of the flushed offsets."),
    ("log.flush.start.offset.checkpoint.interval.ms", "The time between two checkpoints of the first offsets."),
    ("max.connection.creation.rate", "The maximum number of new connections per second."),
    ("max.connections.per.ip.overrides", "Other limits of connections for single addresses, as HOST:COUNT."),
    ("max.incremental.fetch.session.cache.slots", "The number of fetch sessions that the broker keeps."),
    ("max.request.partition.size.limit", "The number of partitions in one page of a topic's description."),
    ("metadata.log.dir", "The directory of the metadata; by default the first log directory."),
    ("metadata.log.max.record.bytes.between.snapshots", "The bytes of metadata after which a snapshot is made."),
    ("metadata.log.max.snapshot.interval.ms", "The longest time until changed metadata is in a snapshot."),
    ("num.io.threads", "The number of threads that handle requests."),
    ("num.network.threads", "The number of threads that serve the sockets of each listener."),
    ("offset.metadata.max.bytes", "The maximum size of the metadata that a consumer may commit with an offset."),
    ("offsets.commit.timeout.ms", "How long a commit of offsets waits for its replicas."),
    ("offsets.load.buffer.size", "The bytes that a coordinator reads at once when it loads groups."),
    ("offsets.retention.check.interval.ms", "The time between two checks for expired offsets."),
    ("offsets.retention.minutes", "How long the offsets of a group without members are kept."),
    ("offsets.topic.compression.codec", "The codec of __consumer_offsets, by its number."),
    ("offsets.topic.num.partitions", "The number of partitions with which __consumer_offsets is created."),
    ("offsets.topic.replication.factor", "The number of replicas with which __consumer_offsets is created."),
    ("offsets.topic.segment.bytes", "The size of the segments of __consumer_offsets."),
    ("queued.max.request.bytes", "The bytes of queued requests above which no further requests are read."),
    ("replica.fetch.backoff.ms", "The backoff of a follower after a failed fetch."),
    ("replica.fetch.min.bytes", "The minimum bytes for which a follower's fetch waits."),
    ("replica.fetch.response.max.bytes", "The bytes that a follower requests of all partitions in one fetch."),
    ("replica.high.watermark.checkpoint.interval.ms", "The time between two checkpoints of the high watermarks."),
    ("replica.socket.timeout.ms", "How long a follower waits for its leader's response."),
    ("security.inter.broker.protocol", "The security protocol between brokers, if no listener is named for them."),
    ("share.coordinator.load.buffer.size", "The bytes that a share coordinator reads at once when it loads."),
    ("share.coordinator.snapshot.update.records.per.snapshot", "The updates of a state between two snapshots."),
    ("share.coordinator.state.topic.compression.codec", "The codec of __share_group_state, by its number."),
    ("share.coordinator.state.topic.min.isr", "The min.insync.replicas of __share_group_state."),
    ("share.coordinator.state.topic.num.partitions", "The partitions with which __share_group_state is created."),
    ("share.coordinator.state.topic.replication.factor", "The replicas with which __share_group_state is created."),
    ("share.coordinator.state.topic.segment.bytes", "The size of the segments of __share_group_state."),
    ("share.coordinator.write.timeout.ms", "How long a write of a share group's state waits for its replicas."),
    ("socket.listen.backlog.size", "The number of connections that may wait to be accepted."),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "The time between two checks for timeouts."),
    ("transaction.max.timeout.ms", "The longest timeout that a producer may request for its transactions."),
    ("transaction.partition.verification.enable", "Whether a leader checks that a write belongs to a transaction."),
    ("transaction.remove.expired.transaction.cleanup.interval.ms", "The time between two checks for expired ids."),
    ("transaction.state.log.load.buffer.size", "The bytes that a coordinator reads at once when it loads."),
    ("transaction.state.log.min.isr", "The min.insync.replicas of __transaction_state."),
    ("transaction.state.log.num.partitions", "The number of partitions with which __transaction_state is created."),
    ("transaction.state.log.replication.factor", "The number of replicas with which __transaction_state is created."),
    ("transaction.state.log.segment.bytes", "The size of the segments of __transaction_state."),
    ("transaction.two.phase.commit.enable", "Whether an external coordinator may decide transactions."),
    ("transactional.id.expiration.ms", "The time without a transaction after which a transactional id expires."),
];

#[cfg(test)]
mod tests {
    use odradek_common::config::{Support, broker_definitions, broker_support};

    use super::*;

    fn text(language: Language, scope: &ConfigScope, name: &str, is_kafka: bool) -> String {
        meaning(&Reader::fixed(language, 0), scope, name, is_kafka)
    }

    #[test]
    fn each_config_of_topics_has_a_meaning_in_both_languages() {
        for name in topic_definitions().iter().map(|known| known.name) {
            let meaning = |language| text(language, &ConfigScope::Topics(Vec::new()), name, false);
            assert!(!meaning(Language::English).contains("Takes "), "{name}");
            assert!(meaning(Language::Chinese).contains('。'), "{name}");
        }
    }

    #[test]
    fn each_config_of_brokers_with_an_effect_has_a_meaning() {
        for known in broker_definitions().iter().filter(|known| broker_support(known.name) == Support::Honoured) {
            let meaning = text(Language::English, &ConfigScope::AllBrokers, known.name, false);
            assert!(!meaning.starts_with("Takes "), "{}", known.name);
        }
    }

    #[test]
    fn only_odradek_calls_a_config_without_effect() {
        let meaning = |name, is_kafka| text(Language::English, &ConfigScope::Broker(1), name, is_kafka);
        assert_eq!(meaning("num.io.threads", true), "The number of threads that handle requests.");
        assert!(!meaning("background.threads", true).contains("without effect"));
        assert!(meaning("background.threads", false).contains("without effect"));
    }
}
