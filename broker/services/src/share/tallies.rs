//! Counts what happened to the records of each share group on this broker, for metrics, monitoring tools and
//! `odradek status`.
//!
//! An idle share partition is unloaded seconds after its last member leaves, so its events are kept here. A broker logs
//! one ongoing problem of each kind, however many groups are affected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::share::{RecentEvents, ShareEvents};
use odradek_broker_core::share_state::ShareKey;
use odradek_client::text::{counted, quote};
use odradek_common::TopicIdPartition;
use odradek_common::dead_letters::GROUP_TOPIC_CONFIG;
use odradek_common::time::Instant;
use odradek_node::metrics::Metric;
use odradek_node::problems::ProblemKind;
use odradek_node::report_problem;
use parking_lot::Mutex;

use super::ShareParts;

const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct ShareTallies(Mutex<TallyTable>);

#[derive(Default)]
struct TallyTable {
    /// The tallies by group. A group without an event in the last hour is removed at the next pruning.
    groups: BTreeMap<Arc<str>, GroupTally>,
    prune_at: Instant,
}

#[derive(Default)]
struct GroupTally {
    total: ShareEvents,
    partitions: BTreeMap<TopicIdPartition, RecentEvents>,
}

/// The recent events of a share partition whose topic exists.
struct TroubledPartition {
    key: ShareKey,
    topic: Arc<str>,
    events: ShareEvents,
}

impl ShareTallies {
    pub fn add(&self, key: &ShareKey, events: &ShareEvents, now: Instant) {
        let mut table = self.0.lock();
        if table.prune_at <= now {
            table.prune_at = now + PRUNE_INTERVAL;
            table.groups.retain(|_, group| {
                group.partitions.retain(|_, recent| !recent.is_over(now));
                !group.partitions.is_empty()
            });
        }
        let group = table.groups.entry(key.group.clone()).or_default();
        group.total += events;
        group.partitions.entry(key.partition).or_default().add(events, now);
    }

    pub fn within(&self, key: &ShareKey, window: Duration, now: Instant) -> ShareEvents {
        let table = self.0.lock();
        let recent = table.groups.get(&key.group).and_then(|group| group.partitions.get(&key.partition));
        recent.map(|recent| recent.within(window, now)).unwrap_or_default()
    }

    /// Returns the event counters by group. The `loaded` groups get zero-valued series, so that their first event shows
    /// as an increase.
    pub fn metric<'a>(&self, loaded: impl Iterator<Item = &'a Arc<str>>) -> Metric {
        let mut totals: BTreeMap<_, _> = loaded.map(|group| (group.clone(), ShareEvents::default())).collect();
        totals.extend(self.0.lock().groups.iter().map(|(name, group)| (name.clone(), group.total.clone())));
        let mut metric = Metric::counter("odradek_share_group_events_total", "What became of a share group's records.");
        for (group, ShareEvents { retried, locks_expired, letters, dropped, lost, .. }) in totals {
            let counts = [
                ("retried", retried),
                ("expired", locks_expired),
                ("letter", letters),
                ("dropped", dropped),
                ("lost", lost),
            ];
            for (event, count) in counts {
                metric.push(vec![("group", group.to_string()), ("event", event.to_owned())], count as f64);
            }
        }
        metric
    }

    pub fn report(&self, parts: &ShareParts) {
        self.report_dropped(parts);
        self.report_malformed(parts);
    }

    fn report_dropped(&self, parts: &ShareParts) {
        let mut all = self.troubled(parts, RecentEvents::LONG, |events| events.exhausted > 0);
        all.retain(|one| !parts.dead_letters.is_enabled(&one.key.group));
        let worst = all.iter().max_by_key(|one| one.events.exhausted);
        let Some((worst, among)) = worst.and_then(|worst| Some((worst, worst.events.exhausted_among.as_ref()?))) else {
            return parts.world.problems.end(
                ProblemKind::QueueRecordsDropped,
                "",
                "no group without dead letters has dropped records lately",
            );
        };

        let TroubledPartition { key, topic, events } = worst;
        let index = key.partition.partition;
        let group = quote(&key.group);
        report_problem!(
            parts.world, ERROR, ProblemKind::QueueRecordsDropped, ongoing = "",
            because reason = format!("between the offsets {} and {}", among.start(), among.end()),
            remedy = format!(
                "odradek config set group/{group} {GROUP_TOPIC_CONFIG}=TOPIC odradek.share.retry.backoff.ms=1000 keeps the next ones; \
                 odradek group reset-offsets {group} --topic {topic}:{index} --to-offset {} delivers all from there again",
                among.start()
            ),
            "group {} has dropped {} of {topic}-{index}{} at the delivery limit, without dead letters",
            key.group, counted(events.exhausted as usize, "record"), others(&all)
        );
    }

    fn report_malformed(&self, parts: &ShareParts) {
        let all = self.troubled(parts, RecentEvents::SHORT, |events| events.malformed_delays > 0);
        let Some((first, offset)) = all.first().and_then(|first| Some((first, first.events.last_malformed?))) else {
            return parts.world.problems.end(
                ProblemKind::QueueDelayMalformed,
                "",
                "no record has had a malformed delay header lately",
            );
        };

        let TroubledPartition { key, topic, events } = first;
        report_problem!(
            parts.world, WARN, ProblemKind::QueueDelayMalformed, ongoing = "",
            because reason = format!("the last one is at offset {offset}"),
            remedy = "make the producer write the header as text: milliseconds, or a time such as 2026-01-31T12:00:00Z",
            "group {} receives {} of {topic}-{}{} at once, because of a malformed delay header",
            key.group, counted(events.malformed_delays as usize, "record"), key.partition.partition, others(&all)
        );
    }

    fn troubled(
        &self,
        parts: &ShareParts,
        window: Duration,
        is_troubled: fn(&ShareEvents) -> bool,
    ) -> Vec<TroubledPartition> {
        let image = parts.cache.image();
        let now = parts.world.instant();
        let mut troubled = Vec::new();
        for (group, tally) in &self.0.lock().groups {
            for (partition, recent) in &tally.partitions {
                let events = recent.within(window, now);
                if is_troubled(&events)
                    && let Some(topic) = image.topic(partition.topic_id)
                {
                    let key = ShareKey { group: group.clone(), partition: *partition };
                    troubled.push(TroubledPartition { key, topic: topic.name.clone(), events });
                }
            }
        }
        troubled
    }
}

fn others(all: &[TroubledPartition]) -> String {
    match all.len() {
        0 | 1 => String::new(),
        count => format!(", as in {},", counted(count - 1, "more share partition")),
    }
}
