//! Logs conditions, which are ongoing problems. Code reports a problem every time that it sees it, and only three kinds
//! of lines are logged: `state=began`, `state=lasts` at growing intervals or when the severity rises, and
//! `state=ended`. The first two carry the fields of the latest report.
//!
//! A flapping condition stays open for longer after repeated ends, so that it cannot fill the log with pairs of lines.
//! This damping does not delay a `began` line.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use odradek_common::time::Instant;
use tracing::Level;

use super::clock::LogTime;
use super::line::LogLine;
use super::tally::{LineTally, ReminderSchedule};

const FIRST_REMINDER_AFTER: Duration = Duration::from_secs(30);

/// A recurring condition counts as ended after this long without a report.
pub(crate) const QUIET: Duration = Duration::from_secs(10);

/// How long the `ended` line is delayed, in seconds, indexed by how often the condition has already ended. This damps
/// flapping.
const END_DELAYS_S: [u64; 5] = [0, 0, 20, 80, 320];

/// A condition's count of earlier ends is reset after this long without the condition.
const ENDS_KEPT: Duration = Duration::from_secs(600);

/// The special fields of a log event that reports an ongoing problem (a condition).
#[derive(Clone, Debug)]
pub(super) struct ConditionReport {
    pub subject: String,
    pub is_recurring: bool,
    pub grace: Duration,
}

/// The open and recently ended conditions, keyed by event name and subject.
#[derive(Debug, Default)]
pub(super) struct Conditions(BTreeMap<(String, String), ConditionHistory>);

#[derive(Debug, Default)]
struct ConditionHistory {
    open: Option<OpenCondition>,
    ends: usize,
    kept_until: Instant,
}

#[derive(Debug)]
struct OpenCondition {
    latest: LogLine,
    since: LogTime,
    grace: Duration,
    tally: LineTally,
    /// The most severe level logged so far, and the reminder schedule. `None` during the grace period, when nothing is
    /// logged yet.
    written: Option<(Level, ReminderSchedule)>,
    /// The pending end of the condition. Another report cancels or postpones it.
    end: Option<ConditionEnd>,
}

#[derive(Debug)]
struct ConditionEnd {
    at: Instant,
    /// The text of the `ended` line. `None` for a recurring condition, where `at` is the time of the latest report.
    message: Option<String>,
}

impl Conditions {
    pub fn report(&mut self, report: ConditionReport, line: LogLine, now: LogTime) -> Option<LogLine> {
        let ConditionReport { subject, is_recurring, grace } = report;
        let history = self.0.entry((line.event.clone(), subject)).or_default();
        let open = history.open.get_or_insert_with(|| {
            let latest = line.clone();
            let tally = LineTally::default();
            OpenCondition { latest, since: now, grace, tally, written: None, end: None }
        });
        if is_recurring {
            open.tally.count(&line);
        }
        (open.latest, open.grace) = (line, grace);
        open.end = is_recurring.then_some(ConditionEnd { at: now.instant, message: None });
        open.due_line(now.instant)
    }

    pub fn end(&mut self, event: &str, subject: &str, message: &dyn Display, now: LogTime) -> Option<LogLine> {
        let history = self.0.get_mut(&(event.to_owned(), subject.to_owned()))?;
        let end = || ConditionEnd { at: now.instant, message: Some(message.to_string()) };
        history.open.as_mut()?.end.get_or_insert_with(end);
        history.due_line(now.instant)
    }

    pub fn on_tick(&mut self, now: LogTime) -> Vec<LogLine> {
        self.0.retain(|_, history| history.open.is_some() || now.instant < history.kept_until);
        self.0.values_mut().filter_map(|history| history.due_line(now.instant)).collect()
    }
}

impl ConditionHistory {
    fn due_line(&mut self, now: Instant) -> Option<LogLine> {
        let open = self.open.as_mut()?;
        let Some(end) = &open.end else { return open.due_line(now) };

        let quiet = if end.message.is_none() { QUIET } else { Duration::ZERO };
        let delay_s = if open.written.is_some() { END_DELAYS_S[self.ends.min(END_DELAYS_S.len() - 1)] } else { 0 };
        if now < end.at + quiet + Duration::from_secs(delay_s) {
            return None;
        }

        let line = self.open.take()?.last_line()?;
        (self.ends, self.kept_until) = (self.ends + 1, now + ENDS_KEPT);
        Some(line)
    }
}

impl OpenCondition {
    /// Returns the line that is due now, if any: the first line, a reminder, or a line because the severity has risen.
    fn due_line(&mut self, now: Instant) -> Option<LogLine> {
        let state = match &mut self.written {
            None if now < self.since.instant + self.grace => return None,
            None => {
                self.written = Some((self.latest.level, ReminderSchedule::new(now, FIRST_REMINDER_AFTER)));
                "began"
            }
            Some((level, reminders)) => {
                if !reminders.take_due(now) && self.latest.level >= *level {
                    return None;
                }
                *level = self.latest.level.min(*level);
                "lasts"
            }
        };
        Some(self.with_state(self.latest.clone(), state, now))
    }

    /// Returns the `ended` line, or `None` if the condition ended within its grace period and was never logged.
    fn last_line(mut self) -> Option<LogLine> {
        self.written.as_ref()?;
        let end = self.end.take()?;
        let message = end.message.unwrap_or_else(|| format!("not seen again: {}", self.latest.message));
        let line = LogLine { logger: self.latest.logger, ..LogLine::new(Level::INFO, &self.latest.event, &message) };
        Some(self.with_state(line, "ended", end.at))
    }

    fn with_state(&self, mut line: LogLine, state: &str, until: Instant) -> LogLine {
        line.add_text("state", state);
        line.add_text("since", format_args!("{:.0}", self.since.wall));
        line.add_number("lasted_s", until.saturating_since(self.since.instant).as_secs());
        self.tally.add_to(&mut line);
        line
    }
}
