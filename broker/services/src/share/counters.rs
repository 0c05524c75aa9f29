//! The metrics of share sessions and share partitions, as sums over the broker and by group.

use std::collections::BTreeMap;
use std::sync::Arc;

use odradek_broker_core::share::{AcknowledgeType, ShareCounts, ShareEvents};
use odradek_node::metrics::{Counter, Metric};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};

use super::tallies::ShareTallies;

#[derive(Default)]
pub struct ShareCounters {
    pub sessions_dropped: Counter,
    pub tallies: ShareTallies,
    malformed_delays: Counter,
    acknowledged: [Counter; AcknowledgeType::ALL.len()],
    locks_expired: Counter,
    limit_reached: Counter,
    deleted_before_due: Counter,
}

impl ShareCounters {
    pub fn count_acknowledged(&self, counts: [u64; AcknowledgeType::ALL.len()]) {
        for (counter, count) in self.acknowledged.iter().zip(counts).filter(|(_, count)| *count > 0) {
            counter.add(count);
        }
    }

    /// Adds a share partition's events to the counters. `partition` supplies its name for log messages.
    pub fn count_events(&self, world: &World, events: &ShareEvents, partition: impl Fn() -> String) {
        self.malformed_delays.add(events.malformed_delays);
        self.locks_expired.add(events.locks_expired);
        self.limit_reached.add(events.limit_reached);
        self.deleted_before_due.add(events.deleted_before_due);
        if events.deleted_before_due > 0 {
            report_problem!(
                world, ERROR, ProblemKind::QueueDeletedBeforeDue, recurring = "",
                because reason = format_args!("{} has lost {} of them", partition(), events.deleted_before_due),
                remedy = "raise the topic's retention.ms and retention.bytes, and produce the records again",
                "delayed records were deleted before they were due"
            );
        }
    }

    /// Builds the metrics. `session_sizes` has each session's partition count, and `partitions` the group and counts of
    /// each loaded share partition.
    pub fn metrics(&self, session_sizes: &[usize], partitions: &[(Arc<str>, ShareCounts)]) -> Vec<Metric> {
        let sum = |of: fn(&ShareCounts) -> i64| partitions.iter().fold(0.0, |sum, (_, counts)| sum + of(counts) as f64);
        let label = |name, value: &str| vec![(name, value.to_owned())];
        let mut acknowledged = Metric::counter(
            "kafka_server_sharegroupmetrics_recordacknowledgements_total",
            "Records that members of share groups have acknowledged.",
        );
        for (kind, counter) in AcknowledgeType::ALL.iter().zip(&self.acknowledged).skip(1) {
            acknowledged.push(label("acktype", &format!("{kind:?}")), counter.get() as f64);
        }
        vec![
            acknowledged,
            records_by_group(partitions),
            self.tallies.metric(partitions.iter().map(|(group, _)| group)),
            Metric::gauge("kafka_server_sharesessioncache_sharesessionscount", "Open share sessions.")
                .of(session_sizes.len() as f64),
            Metric::gauge("kafka_server_sharesessioncache_sharepartitionscount", "Partitions in share sessions.")
                .of(session_sizes.iter().sum::<usize>() as f64),
            Metric::counter(
                "kafka_server_sharesessioncache_sharesessionevictions_total",
                "Share sessions that ended with their connection.",
            )
            .of(self.sessions_dropped.get() as f64),
            Metric::gauge(
                "kafka_server_sharepartitionmetrics_inflightmessagecount",
                "Offsets from the start offsets of share partitions to their last read ones.",
            )
            .of(sum(|counts| counts.in_flight)),
            Metric::counter(
                "kafka_server_sharepartitionmetrics_acquisitionlocktimeout_total",
                "Records whose lock expired.",
            )
            .of(self.locks_expired.get() as f64),
            Metric::gauge("odradek_share_partitions", "Share partitions in memory.").of(partitions.len() as f64),
            Metric::gauge("odradek_share_records", "Records of share partitions that members cannot acquire now.")
                .with(label("state", "locked"), sum(|counts| counts.locked))
                .with(label("state", "waiting"), sum(|counts| counts.waiting))
                .with(label("state", "archiving"), sum(|counts| counts.archiving)),
            Metric::counter("odradek_share_records_given_up_total", "Records that no member has accepted or rejected.")
                .with(label("cause", "delivery_limit"), self.limit_reached.get() as f64)
                .with(label("cause", "deleted_before_due"), self.deleted_before_due.get() as f64),
            Metric::counter("odradek_share_malformed_delays_total", "Records with a malformed delay header.")
                .of(self.malformed_delays.get() as f64),
        ]
    }
}

fn records_by_group(partitions: &[(Arc<str>, ShareCounts)]) -> Metric {
    let mut sums = BTreeMap::<_, i64>::new();
    for (group, ShareCounts { locked, waiting, archiving, .. }) in partitions {
        for (state, count) in [("locked", locked), ("waiting", waiting), ("archiving", archiving)] {
            *sums.entry((group, state)).or_default() += count;
        }
    }
    let mut metric =
        Metric::gauge("odradek_share_group_records", "Records of a share group that members cannot acquire now.");
    for ((group, state), sum) in sums {
        metric.push(vec![("group", group.to_string()), ("state", state.to_owned())], sum as f64);
    }
    metric
}
