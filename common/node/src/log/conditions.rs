//! Problems that last. Their owners report them as often as they see them, and the log receives three kinds of lines:
//! `state=began`, `state=lasts` at a growing interval, and `state=ended`. Each has the facts of the latest report.
//!
//! A condition that keeps returning stays open for longer after each end, so that it cannot fill the log with pairs of lines.
//! Its beginning is never delayed for that reason.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use odradek_common::time::Instant;
use tracing::Level;

use super::clock::LogTime;
use super::line::LogLine;
use super::tally::{LineTally, ReminderSchedule};

const FIRST_REMINDER_AFTER: Duration = Duration::from_secs(30);

/// A recurring condition has ended after this time without a report.
pub(super) const QUIET: Duration = Duration::from_secs(10);

/// The delay of the last line, by the number of earlier ends.
const END_DELAYS_S: [u64; 5] = [0, 0, 20, 80, 320];

/// Earlier ends are forgotten after this time without the condition.
const ENDS_KEPT: Duration = Duration::from_secs(600);

/// The fields that make an event the report of a condition.
#[derive(Clone, Debug)]
pub(super) struct ConditionReport {
    pub subject: String,
    pub is_recurring: bool,
    pub grace: Duration,
}

/// By event and subject.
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
    /// The most severe level that was written, and the reminders. `None` within the grace time.
    written: Option<(Level, ReminderSchedule)>,
    /// The end, unless another report arrives.
    end: Option<ConditionEnd>,
}

#[derive(Debug)]
struct ConditionEnd {
    at: Instant,
    /// `None`: `at` is the latest report of a recurring condition.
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
    /// The first line, a reminder, or the line of a condition that has become more severe.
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

    /// `None` if the condition was too short to be written.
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
