//! Findings about settings that are valid on their own but contradict each other.
//!
//! Fetch sizes below `message.max.bytes` are not a fault, because a fetch always returns at least its first batch.

use std::time::Duration;

use odradek_common::config::{BrokerConfig, ControllerConfig};
use odradek_node::connection::RESPONSE_BYTES_MAX;

use crate::diagnosis::Diagnosis;
use crate::node::{Node, NodeConfig};

/// The longest heartbeat interval that the check assumes. `broker/services/src/lifecycle/pace.rs` sets the actual ones.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_millis(400);
/// The default session and transaction timeouts of the Java client and of librdkafka.
const CLIENT_SESSION_TIMEOUT: Duration = Duration::from_secs(45);
const CLIENT_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

pub fn judge(node: &Node, out: &mut Diagnosis) {
    match &node.config {
        NodeConfig::Broker(config) => {
            judge_replication(node, config, out);
            judge_sizes(node, config, out);
            judge_retention(node, out);
            judge_timeouts(config, out);
        }
        NodeConfig::Controller(config) => judge_controller(node, config, out),
    }
    out.pass("config", node.path.display().to_string());
}

fn judge_controller(node: &Node, config: &ControllerConfig, out: &mut Diagnosis) {
    let factor = ("default.replication.factor", config.topic_creation.replication_factor_default);
    judge_minimum(node, ("min.insync.replicas", node.topic_defaults().min_insync_replicas), factor, out);

    let voters = config.voters.len();
    if voters > 0 && voters.is_multiple_of(2) {
        out.warning(
            "config.even_quorum",
            &format!("controller.quorum.voters names {voters} controllers"),
            &format!(
                "the quorum needs {} of them, and so tolerates no more failures than one of {}",
                voters / 2 + 1,
                voters - 1
            ),
            "use one, three or five controllers; `odradek quorum add` and `remove` change those of a running cluster",
        );
    }

    let session = config.brokers.session_timeout;
    if session < 2 * config.brokers.heartbeat_interval.min(HEARTBEAT_INTERVAL_MAX) {
        out.warning(
            "config.session_timeout",
            &format!("broker.session.timeout.ms is {}, less than two heartbeats", session.as_millis()),
            "one late heartbeat fences a healthy broker, and its partitions change leaders",
            "remove the setting: a dead process is detected by its connections, without this timeout",
        );
    }
}

/// Checks a minimum ISR size against its replication factor, if the node sets both. The default of either suits the
/// cluster. A minimum above the factor does not block writes, because it is capped at the number of replicas.
fn judge_minimum(node: &Node, (name, minimum): (&str, i32), (factor_name, factor): (&str, i16), out: &mut Diagnosis) {
    if !node.sets(name) || !node.sets(factor_name) {
        return;
    }
    let problem = format!("{name} is {minimum}, and {factor_name} is {factor}");
    if minimum > factor.into() {
        let effect =
            format!("acks=all is acknowledged with {factor} instead of {minimum} copies, and needs every replica");
        out.warning("config.min_insync", &problem, &effect, &format!("raise {factor_name}, or lower {name}"));
    } else if minimum == i32::from(factor) && factor > 1 {
        let effect = "writes with acks=all fail whenever one replica is down, also in a rolling restart";
        out.warning("config.min_insync", &problem, effect, &format!("keep {name} one below {factor_name}"));
    }
}

fn judge_replication(node: &Node, config: &BrokerConfig, out: &mut Diagnosis) {
    let factor = ("default.replication.factor", config.topic_creation.replication_factor_default);
    judge_minimum(node, ("min.insync.replicas", node.topic_defaults().min_insync_replicas), factor, out);
    let BrokerConfig { transactions, share, .. } = config;
    for (topic, in_sync, replicas) in [
        ("transaction.state.log", transactions.topic_insync_replicas_min, transactions.topic_replication_factor),
        ("share.coordinator.state.topic", share.topic_insync_replicas_min, share.topic_replication_factor),
    ] {
        let minimum = format!("{topic}.min.isr");
        judge_minimum(node, (&minimum, in_sync), (&format!("{topic}.replication.factor"), replicas), out);
    }
}

fn judge_sizes(node: &Node, config: &BrokerConfig, out: &mut Diagnosis) {
    let topics = node.topic_defaults();
    let replication = &config.replication;
    let batch = u64::try_from(topics.max_message_bytes).unwrap_or(0);
    let segment = u64::try_from(topics.segment_bytes()).unwrap_or(0);

    let exceeded = [
        ("socket.request.max.bytes", config.network.request_bytes_max as u64, "closes its producer's connection"),
        // Checked only if `message.max.bytes` is set, because its default exceeds the smallest segment size by 12
        // bytes.
        (
            "log.segment.bytes",
            if node.sets("message.max.bytes") { segment } else { u64::MAX },
            "is refused with RECORD_LIST_TOO_LARGE",
        ),
    ];
    for (name, limit, effect) in exceeded.into_iter().filter(|(_, limit, _)| batch > *limit) {
        out.warning(
            "config.message_size",
            &format!("message.max.bytes is {batch}, and {name} is only {limit}"),
            &format!("a batch between the two sizes {effect}"),
            &format!("raise {name} above message.max.bytes"),
        );
    }

    let fetched = u64::from(replication.fetch_response_bytes_max.min(config.network.fetch_bytes_max));
    let (name, response) =
        if batch > fetched { ("message.max.bytes", batch) } else { ("replica.fetch.response.max.bytes", fetched) };
    if response >= RESPONSE_BYTES_MAX as u64 {
        out.warning(
            "config.response_size",
            &format!("{name} allows responses of {}", out.bytes(response)),
            &format!("followers refuse responses above {}, and stop replicating", out.bytes(RESPONSE_BYTES_MAX as u64)),
            &format!("lower {name}"),
        );
    }

    if u64::from(replication.fetch_bytes_min) > fetched {
        out.warning(
            "config.fetch_size",
            &format!(
                "replica.fetch.min.bytes is {}, and a response has at most {fetched}",
                replication.fetch_bytes_min
            ),
            "followers wait for replica.fetch.wait.max.ms in most fetches, and acks=all waits with them",
            "remove replica.fetch.min.bytes",
        );
    }
}

/// Checks the retention limits against the segment size and roll time, because retention deletes only whole segments
/// (`broker/storage/src/log/retention.rs`).
fn judge_retention(node: &Node, out: &mut Diagnosis) {
    let topics = node.topic_defaults();
    if !topics.cleanup_policy.delete {
        return;
    }

    let segment = i64::from(topics.segment_bytes());
    if (0..segment).contains(&topics.retention_bytes) {
        out.warning(
            "config.retention_size",
            &format!("log.retention.bytes is {}, and log.segment.bytes is {segment}", topics.retention_bytes),
            &format!(
                "only whole segments are deleted, so each partition grows to more than {}",
                out.bytes(segment.unsigned_abs())
            ),
            "lower log.segment.bytes to a fraction of log.retention.bytes",
        );
    }

    if (0..topics.segment_ms).contains(&topics.retention_ms) {
        let [kept, rolled] =
            [topics.retention_ms, topics.segment_ms].map(|ms| Duration::from_millis(ms.unsigned_abs()));
        out.note(
            "config.retention_time",
            &format!("retention is {}, and a segment stays open for up to {}", out.span(kept), out.span(rolled)),
            &format!("a partition with few writes keeps records for up to {}", out.span(kept.saturating_add(rolled))),
            "if records must be deleted on time, lower log.roll.ms",
        );
    }
}

fn judge_timeouts(config: &BrokerConfig, out: &mut Diagnosis) {
    let groups = &config.groups;
    if !(groups.session_timeout_min..=groups.session_timeout_max).contains(&CLIENT_SESSION_TIMEOUT) {
        out.warning(
            "config.group_timeout",
            "group.min.session.timeout.ms and group.max.session.timeout.ms exclude 45 s, the default of consumers",
            "consumers with the default session.timeout.ms cannot join a classic group (INVALID_SESSION_TIMEOUT)",
            "widen the range, or set session.timeout.ms in each consumer",
        );
    }
    if config.transactions.timeout_max < CLIENT_TRANSACTION_TIMEOUT {
        out.warning(
            "config.transaction_timeout",
            "transaction.max.timeout.ms is below 60 s, the default of producers",
            "producers with the default transaction.timeout.ms are refused (INVALID_TRANSACTION_TIMEOUT)",
            "raise it, or set transaction.timeout.ms in each producer",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{BROKER, CONTROLLER, check_configs};

    #[test]
    fn contradictions_of_a_broker() {
        for (lines, expected) in [
            ("min.insync.replicas=2", ""),
            ("min.insync.replicas=2\ndefault.replication.factor=3", ""),
            ("min.insync.replicas=2\ndefault.replication.factor=1", "warning config.min_insync"),
            ("min.insync.replicas=3\ndefault.replication.factor=3", "warning config.min_insync"),
            ("transaction.state.log.replication.factor=1", ""),
            ("transaction.state.log.replication.factor=2", ""),
            (
                "transaction.state.log.replication.factor=2\ntransaction.state.log.min.isr=2",
                "warning config.min_insync",
            ),
            ("message.max.bytes=20000000", ""),
            ("message.max.bytes=20000000\nsocket.request.max.bytes=10000000", "warning config.message_size"),
            ("message.max.bytes=20000000\nlog.segment.bytes=10000000", "warning config.message_size"),
            ("log.segment.bytes=1048576", ""),
            ("message.max.bytes=300000000\nsocket.request.max.bytes=400000000", "warning config.response_size"),
            ("replica.fetch.response.max.bytes=300000000", ""),
            ("replica.fetch.response.max.bytes=300000000\nfetch.max.bytes=300000000", "warning config.response_size"),
            ("replica.fetch.min.bytes=20000000", "warning config.fetch_size"),
            ("log.retention.bytes=1000000", "warning config.retention_size"),
            ("log.retention.bytes=1000000\nlog.cleanup.policy=compact", ""),
            ("log.retention.hours=1", "note config.retention_time"),
            ("log.retention.ms=-1", ""),
            ("group.max.session.timeout.ms=30000", "warning config.group_timeout"),
            ("transaction.max.timeout.ms=30000", "warning config.transaction_timeout"),
        ] {
            // With a controller elsewhere, the number of brokers is unknown.
            check_configs(&[&format!("{BROKER}controller.quorum.voters=101@10.0.0.2:9093\n{lines}")], expected);
        }
    }

    #[test]
    fn contradictions_of_a_controller() {
        for (lines, expected) in [
            ("min.insync.replicas=2", ""),
            ("min.insync.replicas=2\ndefault.replication.factor=1", "warning config.min_insync"),
            ("controller.quorum.voters=101@10.0.0.1:9093,102@10.0.0.2:9093", "warning config.even_quorum"),
            ("broker.session.timeout.ms=500", "warning config.session_timeout"),
            ("broker.session.timeout.ms=1000", ""),
        ] {
            check_configs(&[&format!("{CONTROLLER}{lines}")], expected);
        }
    }
}
