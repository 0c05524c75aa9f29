//! Rate-limits the log lines of every call site, including those in libraries. Reports of conditions bypass this
//! module.
//!
//! Most lines must fit into two budgets: that of their call site, and one that they share with identical lines or with
//! the lines about the same consumer group. The second budget keeps one client in a retry loop from hiding all others.
//! Lines that do not fit are suppressed and counted. The latest of them is logged with the counts, at growing intervals
//! and after the repetitions have stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::time::Instant;
use tracing::Level;

use super::clock::LogTime;
use super::line::LogLine;
use super::tally::{LineTally, ReminderSchedule, hash};

/// The delay from the first suppressed line to the first summary line with a count.
const FIRST_COUNT_AFTER: Duration = Duration::from_secs(5);

/// Repetitions count as stopped after this long without a suppressed line.
const QUIET: Duration = Duration::from_secs(60);

/// A line costs one token of its budgets, plus one for each multiple of this size in its message and field values.
const LINE_BYTES: usize = 512;

/// A token bucket: `burst` lines at once, then one for each `interval`.
#[derive(Clone, Copy, Debug)]
struct LineBudget {
    burst: u32,
    interval: Duration,
}

impl LineBudget {
    const fn new(burst: u32, interval_ms: u64) -> Self {
        Self { burst, interval: Duration::from_millis(interval_ms) }
    }

    fn of_site(line: &LogLine) -> Self {
        match line.event.as_str() {
            // An operator has enabled these lines, or they are about the process itself.
            _ if line.is_verbose || line.is_about_node() => Self::new(10_000, 10),
            "metadata.changed" | "admin.relayed" | "admin.destructive" | "admin.offsets_set" => {
                Self::new(10_000, 1_000)
            }
            "acl.denied" => Self::new(1_000, 1_000),
            "group.changed" => Self::new(50, 20_000),
            _ if line.level == Level::ERROR => Self::new(20, 60_000),
            _ => Self::new(10, 60_000),
        }
    }

    /// Returns the budget that `line` shares with identical lines, or with lines about the same consumer group, and the
    /// hash that identifies that budget. Returns `None` for exempt lines.
    fn of_similar(line: &LogLine) -> Option<(u64, Self)> {
        if line.is_verbose || line.is_about_node() {
            return None;
        }
        Some(match line.field("group") {
            // A job's many connections must not use up the lines that record a reset of its group.
            Some(group) if line.event == "admin.offsets_set" => (hash(group), Self::new(2_000, 10_000)),
            Some(group) => (hash(group), Self::new(20, 60_000)),
            None => (hash((&line.message, &line.fields)), Self::new(5, 300_000)),
        })
    }
}

/// Identifies a budget by its call site and, for a budget of similar lines, by their hash.
type BudgetKey = (&'static str, Option<u64>);

/// The rate limiter for log lines. It stores only budgets that are in use. Only a written line adds an entry, which
/// bounds their number.
#[derive(Debug, Default)]
pub(super) struct Repetitions(BTreeMap<BudgetKey, BudgetState>);

#[derive(Debug, Default)]
struct BudgetState {
    full_at: Instant,
    last_counted_at: Instant,
    schedule: Option<ReminderSchedule>,
    counted: Option<Box<CountedLines>>,
}

/// The lines suppressed since the last summary line.
#[derive(Debug)]
struct CountedLines {
    last: LogLine,
    since: jiff::Timestamp,
    tally: LineTally,
}

impl Repetitions {
    /// Returns the line if it is to be written, and counts it otherwise.
    pub fn admit(&mut self, line: LogLine, now: LogTime) -> Option<LogLine> {
        let similar = LineBudget::of_similar(&line).map(|(hash, budget)| ((line.site, Some(hash)), budget));
        let budgets = similar.into_iter().chain([((line.site, None), LineBudget::of_site(&line))]);
        for (key, budget) in budgets.clone() {
            if let Some(state) = self.0.get_mut(&key)
                && state.full_at > now.instant + budget.interval * (budget.burst - 1)
            {
                state.count(line, now);
                return None;
            }
        }
        let cost = 1 + (line.bytes() / LINE_BYTES) as u32;
        for (key, budget) in budgets {
            let state = self.0.entry(key).or_default();
            state.full_at = state.full_at.max(now.instant) + budget.interval * cost;
        }
        Some(line)
    }

    /// Returns the summary lines for suppressed repetitions that are due.
    pub fn on_tick(&mut self, now: LogTime) -> Vec<LogLine> {
        let mut lines = Vec::new();
        self.0.retain(|_, state| {
            state.schedule.take_if(|_| now.instant >= state.last_counted_at + QUIET);
            if state.schedule.as_mut().is_none_or(|schedule| schedule.take_due(now.instant)) {
                lines.extend(state.take_count());
            }
            state.schedule.is_some() || state.full_at > now.instant
        });
        lines
    }

    /// Returns the summary lines for all suppressed repetitions, whether or not they are due.
    pub fn flush(&mut self) -> Vec<LogLine> {
        self.0.values_mut().filter_map(BudgetState::take_count).collect()
    }
}

impl BudgetState {
    fn count(&mut self, line: LogLine, now: LogTime) {
        self.last_counted_at = now.instant;
        self.schedule.get_or_insert_with(|| ReminderSchedule::new(now.instant, FIRST_COUNT_AFTER));
        let first = || Box::new(CountedLines { last: line.clone(), since: now.wall, tally: LineTally::default() });
        let counted = self.counted.get_or_insert_with(first);
        counted.tally.count(&line);
        counted.last = line;
    }

    fn take_count(&mut self) -> Option<LogLine> {
        let CountedLines { mut last, since, tally } = *self.counted.take()?;
        last.add_text("state", "repeated");
        last.add_text("since", format_args!("{since:.0}"));
        tally.add_to(&mut last);
        Some(last)
    }
}
