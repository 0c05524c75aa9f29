//! The lasting conditions in this process that its node reports for `odradek status`: of security, disks, twins, the object store, queues
//! and mirrors.
//!
//! Such a condition is an event at WARN or ERROR with `ongoing` or `recurring`, whose name begins with one of [`AREAS`]. It counts whatever the
//! levels of the loggers are. Its `reason`, `cause` or `error` is shown to all who may describe the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_proto::admin::NodeCondition;
use parking_lot::Mutex;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::SERVER_LOG;
use super::clock::LogTime;
use super::conditions::QUIET;
use super::line::LogLine;

const AREAS: &[&str] = &[
    "audit.",
    "broker.twin",
    "disk.full",
    "disk.stalled",
    "memory.full",
    "mirror.",
    "queue.",
    "remote.",
    "replica.offline",
    "sasl.",
    "security.",
    "tls.",
];
/// The conditions that a node reports. Each heartbeat of a broker carries them.
pub const NODE_CONDITIONS_MAX: usize = 16;

static OPEN: Mutex<OpenNodeConditions> = Mutex::new(OpenNodeConditions(BTreeMap::new()));

/// The conditions that last at present, without their node. Empty in tests and simulations.
pub fn node_conditions() -> Vec<NodeCondition> {
    SERVER_LOG.get().map_or_else(Vec::new, |_| OPEN.lock().list(LogTime::now()))
}

pub(super) fn end(event: &str, subject: &str) {
    if is_reported(event) {
        OPEN.lock().0.remove(&(event.to_owned(), subject.to_owned()));
    }
}

pub(super) fn may_be_condition(metadata: &Metadata<'_>) -> bool {
    *metadata.level() <= Level::WARN
        && ["ongoing", "recurring"].iter().any(|name| metadata.fields().field(name).is_some())
}

fn is_reported(event: &str) -> bool {
    AREAS.iter().any(|area| event.starts_with(area))
}

pub(super) struct NodeConditionLayer;

impl<S: Subscriber> Layer<S> for NodeConditionLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if SERVER_LOG.get().is_some() {
            let line = LogLine::of(event);
            OPEN.lock().report(&line, LogTime::now());
        }
    }
}

/// By event and subject.
struct OpenNodeConditions(BTreeMap<(String, String), OpenNodeCondition>);

struct OpenNodeCondition {
    since: LogTime,
    grace: Duration,
    /// The last report of a recurring condition.
    recurred: Option<Instant>,
    message: String,
    remedy: String,
}

impl OpenNodeCondition {
    fn has_ended(&self, now: LogTime) -> bool {
        self.recurred.is_some_and(|at| now.instant >= at + QUIET)
    }

    fn is_due(&self, now: LogTime) -> bool {
        !self.has_ended(now) && self.recurred.unwrap_or(now.instant) >= self.since.instant + self.grace
    }
}

impl OpenNodeConditions {
    fn report(&mut self, line: &LogLine, now: LogTime) {
        let Some(report) = line.condition.as_ref().filter(|_| is_reported(&line.event)) else { return };
        let key = (line.event.clone(), report.subject.clone());
        let since = self.0.get(&key).filter(|open| !open.has_ended(now)).map_or(now, |open| open.since);
        let recurred = report.is_recurring.then_some(now.instant);
        let message = match ["reason", "cause", "error"].into_iter().find_map(|name| line.field(name)) {
            Some(cause) => format!("{} ({cause})", line.message),
            None => line.message.clone(),
        };
        let remedy = line.field("remedy").unwrap_or_default().to_owned();
        self.0.insert(key, OpenNodeCondition { since, grace: report.grace, recurred, message, remedy });
    }

    fn list(&self, now: LogTime) -> Vec<NodeCondition> {
        let due = self.0.iter().filter(|(_, open)| open.is_due(now));
        let conditions = due.map(|((event, subject), open)| NodeCondition {
            node: String::new(),
            event: event.clone(),
            subject: subject.clone(),
            message: open.message.clone(),
            remedy: open.remedy.clone(),
            since_ms: open.since.wall.as_millisecond(),
        });
        conditions.take(NODE_CONDITIONS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::conditions::ConditionReport;

    fn at(seconds: u64) -> LogTime {
        LogTime { instant: LogTime::default().instant + Duration::from_secs(seconds), ..Default::default() }
    }

    #[test]
    fn a_recurring_condition_is_listed_while_it_recurs_beyond_its_grace() {
        let mut open = OpenNodeConditions(BTreeMap::new());
        let mut line = LogLine::new(Level::ERROR, "remote.object_lost", "it is missing");
        line.condition =
            Some(ConditionReport { subject: "".into(), is_recurring: true, grace: Duration::from_secs(3) });
        let counts = [(0, 5), (6, 7), (7, 17), (30, 35)].map(|(reported, listed)| {
            open.report(&line, at(reported));
            open.list(at(listed)).len()
        });
        assert_eq!(counts, [0, 1, 0, 0]);
    }

    #[test]
    fn only_conditions_of_some_areas_are_listed_and_only_after_their_grace() {
        let mut open = OpenNodeConditions(BTreeMap::new());
        for (event, grace_s) in [("broker.down", 0), ("tls.store_unusable", 0), ("sasl.jwks_failed", 5)] {
            let mut line = LogLine::new(Level::WARN, event, "it fails");
            line.add_text("reason", "no file");
            let grace = Duration::from_secs(grace_s);
            line.condition = Some(ConditionReport { subject: "A".into(), is_recurring: false, grace });
            open.report(&line, at(0));
            open.report(&line, at(4));
        }
        let listed =
            |seconds| Vec::from_iter(open.list(at(seconds)).into_iter().map(|it| it.event + ": " + &it.message));
        assert_eq!(listed(4), ["tls.store_unusable: it fails (no file)"]);
        assert_eq!(listed(5).len(), 2);
    }
}
