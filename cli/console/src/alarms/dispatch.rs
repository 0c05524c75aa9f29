//! Chooses a notification channel's next message: queued events first, then mail retries and reminders or a post to
//! Alertmanager, then heartbeats. Does no I/O.
//!
//! Only events are queued in the outbox. All other messages are built from the current alarms when they are due, so
//! they are never stale.

use super::alertmanager::{self, AlertBatch};
use super::channel::{AlarmChannel, ChannelKind};
use super::engine::{AlarmChange, AlarmEngine, AlarmEvent, AlarmPhase, SilenceFilter, SubjectAlarm, events};
use super::outbox::ChannelOutbox;

#[derive(Clone, Debug)]
pub enum Dispatch {
    Event(AlarmEvent),
    /// A retry of an event, for the mail recipients that the server rejected with a temporary error.
    Deferred(AlarmEvent, Vec<String>),
    Reminder(AlarmEvent),
    Heartbeat {
        firing: usize,
    },
    Alerts(AlertBatch),
}

/// The current alarm state from which each channel's next message is chosen.
pub struct DispatchFacts<'a> {
    pub engine: &'a AlarmEngine,
    pub silences: &'a SilenceFilter<'a>,
    pub firing_count: usize,
    /// True if the rules were evaluated against a recent snapshot. Otherwise heartbeats stop, so that a console with a
    /// hung cluster watcher appears dead.
    pub is_evaluating: bool,
    pub now_ms: i64,
}

impl DispatchFacts<'_> {
    pub fn next(&self, channel: &AlarmChannel, outbox: &mut ChannelOutbox) -> Option<Dispatch> {
        let is_alertmanager = channel.kind == ChannelKind::Alertmanager;
        if is_alertmanager {
            // Alertmanager receives states, not events. Drop any events that were queued while the channel had another
            // kind.
            outbox.waiting.clear();
        }

        if let Some(event) = outbox.due(self.now_ms) {
            return Some(Dispatch::Event(event.clone()));
        }
        if !outbox.is_ready(self.now_ms) {
            return None;
        }

        let news = if is_alertmanager {
            self.alerts(channel, outbox)
        } else {
            outbox.due_deferred(self.now_ms).or_else(|| self.reminder(channel, outbox))
        };
        let beats =
            channel.heartbeat_ms > 0 && self.is_evaluating && self.is_over(outbox.beat_ms, channel.heartbeat_ms);
        news.or(beats.then_some(Dispatch::Heartbeat { firing: self.firing_count }))
    }

    /// Returns true if `interval_ms` has elapsed since `since_ms`, or if `since_ms` is `None`. A time in the future
    /// counts as elapsed, because it means that the clock was set back.
    fn is_over(&self, since_ms: Option<i64>, interval_ms: i64) -> bool {
        since_ms.is_none_or(|since_ms| !(0..interval_ms).contains(&(self.now_ms - since_ms)))
    }

    fn alerts(&self, channel: &AlarmChannel, outbox: &mut ChannelOutbox) -> Option<Dispatch> {
        if !self.is_over(outbox.posted_ms, alertmanager::REPOST_INTERVAL_MS) {
            return None;
        }
        outbox.posted_ms = Some(self.now_ms);
        let notified =
            self.engine.alarms().filter(|(rule, it)| it.phase == AlarmPhase::Notified && channel.receives(rule));
        AlertBatch::of(notified, &mut outbox.posted).map(Dispatch::Alerts)
    }

    fn reminder(&self, channel: &AlarmChannel, outbox: &mut ChannelOutbox) -> Option<Dispatch> {
        let rules = &self.engine.rules;
        outbox.told_ms.retain(|id, _| rules.get(id).is_some_and(|it| it.alarms.values().any(SubjectAlarm::is_firing)));
        let received = rules.values().filter(|state| channel.remind_ms > 0 && channel.receives(&state.rule));
        let mut due = received.filter(|it| self.is_over(outbox.told_ms.get(&it.rule.id).copied(), channel.remind_ms));
        due.find_map(|state| {
            let rule = &state.rule;
            let alarms =
                state.alarms.values().filter(|it| it.has_notified(channel.id) && it.is_open(rule, self.silences));
            let fired_ms = alarms.clone().map(|alarm| alarm.since_ms + rule.duration_ms).min()?;
            let changes = alarms.map(|alarm| (AlarmChange::Firing, false, alarm.clone()));
            let is_due = self.now_ms - fired_ms >= channel.remind_ms;
            is_due.then(|| events(rule, changes, self.now_ms))?.pop().map(Dispatch::Reminder)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::readings::{RuleReadings, SubjectReading};
    use crate::alarms::rule::AlarmRule;
    use crate::alarms::settings::{AlarmSettings, AlarmSilence};
    use crate::alarms::state::AlarmState;

    /// One step a minute. Input: `#` a breach, `s` a silenced one, `.` a normal value, `z` a watcher that hangs.
    /// Output: `E` an event, `R` a reminder, `H` a heartbeat, `A` alerts.
    fn run(channel: AlarmChannel, script: &str) -> String {
        let rule = AlarmRule { duration_ms: 0, ..AlarmSettings::default().rule("lag").unwrap().clone() };
        let mut settings = AlarmSettings { rules: vec![rule], channels: vec![channel.clone()], ..Default::default() };
        let mut state = AlarmState::default();
        let step = |(minute, input): (i64, char)| {
            let now_ms = minute * 60_000;
            let silence =
                AlarmSilence { id: 1, rule: None, pattern: "*".into(), until_ms: i64::MAX, reason: "r".into() };
            settings.silences = Vec::from_iter((input == 's').then_some(silence));
            let value = Some(if "#s".contains(input) { 1e9 } else { 0.0 });
            let subjects = vec![SubjectReading { identity: "g".into(), name: "g".into(), value, causes: Vec::new() }];
            let read = |_: &AlarmRule| RuleReadings { subjects: subjects.clone(), unlisted: Vec::new() };
            let output = state.engine.evaluate(&settings, read, now_ms);
            state.record(&settings, &output, now_ms);
            let silences = &SilenceFilter::new(&settings.silences, now_ms);
            let is_evaluating = input != 'z';
            let facts = DispatchFacts { engine: &state.engine, silences, firing_count: 0, is_evaluating, now_ms };
            let outbox = state.outboxes.entry(channel.id).or_default();
            let Some(dispatch) = facts.next(&channel, outbox) else { return '_' };
            outbox.settle(&dispatch, &Ok(Vec::new()), now_ms);
            format!("{dispatch:?}").remove(0)
        };
        (0..).zip(script.chars()).map(step).collect()
    }

    #[test]
    fn reminders_follow_an_alarm_until_it_ends_or_is_silenced() {
        let mail = draft(ChannelKind::Mail).check("", "").unwrap();
        assert_eq!(run(mail.clone(), "#######"), "E______");
        let reminding = AlarmChannel { remind_ms: 120_000, ..mail };
        assert_eq!(run(reminding, "#####sss#...##"), "E_R_R___RE__E_");
    }

    #[test]
    fn heartbeats_stop_with_the_evaluation() {
        let channel = AlarmChannel { heartbeat_ms: 120_000, ..draft(ChannelKind::Mail).check("", "").unwrap() };
        assert_eq!(run(channel, "...zzz.."), "H_H___H_");
    }

    #[test]
    fn alertmanager_receives_an_alarm_until_its_end_and_then_nothing() {
        let channel = draft(ChannelKind::Alertmanager).check("http://am.example", "").unwrap();
        assert_eq!(run(channel, ".##s..."), "_AAAA__");
    }
}
