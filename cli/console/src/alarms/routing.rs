//! Decides which channels are notified of which alarms. Does no I/O.
//!
//! Each alarm records the channels that were told that it fires. Exactly those are told of its end, whatever has
//! happened to the rule or the channels in between. A channel that begins to receive a rule is told of the alarms that
//! already fire, and for one that stops receiving it, they are withdrawn. `withdrawal` serves a destination that is
//! replaced or deleted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::channel::AlarmChannel;
use super::engine::{AlarmChange, AlarmEvent, AlarmPhase, RuleAlarms, SilenceFilter, SubjectChange, events};

/// The IDs of the channels that were told that an alarm fires, each with the channel's revision at that time. The
/// revision is `None` if the alarm has gained a cause or changed its level since.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlarmAudience(BTreeMap<u64, Option<u32>>);

impl AlarmAudience {
    pub fn contains(&self, channel: u64) -> bool {
        self.0.contains_key(&channel)
    }

    pub fn outdate(&mut self) {
        self.0.values_mut().for_each(|revision| *revision = None);
    }
}

/// Gives each alarm that was stored without an audience the channels that receive its rule.
pub fn assume_audiences(state: &mut RuleAlarms, channels: &[AlarmChannel]) {
    for alarm in state.alarms.values_mut().filter(|alarm| alarm.audience.is_none()) {
        let told = channels.iter().filter(|it| alarm.phase == AlarmPhase::Notified && it.receives(&state.rule));
        alarm.audience = Some(AlarmAudience(told.map(|channel| (channel.id, Some(channel.revision))).collect()));
    }
}

/// Returns the events to send for one rule, each with its channel's ID, and updates the audiences. `changes` are those
/// of the present evaluation, and hold the alarms that have ended.
pub fn route(
    state: &mut RuleAlarms,
    changes: &[SubjectChange],
    channels: &[AlarmChannel],
    silences: &SilenceFilter<'_>,
    now_ms: i64,
) -> Vec<(u64, AlarmEvent)> {
    let rule = &state.rule;
    let mut told = BTreeMap::<u64, Vec<SubjectChange>>::new();
    for (change, _, alarm) in changes.iter().filter(|(change, ..)| *change != AlarmChange::Firing) {
        for channel in channels.iter().filter(|channel| alarm.has_notified(channel.id)) {
            told.entry(channel.id).or_default().push((*change, false, alarm.clone()));
        }
    }

    for alarm in state.alarms.values_mut().filter(|alarm| alarm.phase == AlarmPhase::Notified) {
        let is_open = alarm.is_open(rule, silences);
        for channel in channels {
            let AlarmAudience(audience) = alarm.audience.get_or_insert_default();
            let revision = Some(channel.revision);
            let change = if channel.receives(rule) {
                (is_open && audience.insert(channel.id, revision) != Some(revision)).then_some(AlarmChange::Firing)
            } else {
                audience.remove(&channel.id).map(|_| AlarmChange::Withdrawn)
            };
            if let Some(change) = change {
                told.entry(channel.id).or_default().push((change, false, alarm.clone()));
            }
        }
    }

    let mut notifications = Vec::new();
    for (id, changes) in told {
        notifications.extend(events(rule, changes.into_iter(), now_ms).into_iter().map(|event| (id, event)));
    }
    notifications
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::ChannelKind;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::engine::AlarmEngine;
    use crate::alarms::readings::{RuleReadings, SubjectReading};
    use crate::alarms::rule::{AlarmLevel, AlarmRule};
    use crate::alarms::settings::{AlarmSettings, SettingsChange, SilencePlan};

    fn pager(level: AlarmLevel, url: &str) -> SettingsChange {
        SettingsChange::PutChannel(AlarmChannel { level, ..draft(ChannelKind::Json).check(url, "").unwrap() })
    }

    /// One step a second, with a restart before each. The rule, a warning at first, is breached at each step but `.`.
    /// Input: `p` adds a pager for all levels, `P` one for critical alarms, and `m` moves it to another URL. `C` makes the
    /// rule critical, `w` a warning, and `d` deletes it. `x` gives it to another channel alone. `s` is a silence of
    /// two steps, and `o` drops the audiences.
    /// Output: the first letter of the change that the pager receives.
    fn run(script: &str) -> String {
        let lag = AlarmRule { duration_ms: 0, ..AlarmSettings::default().rule("lag").unwrap().clone() };
        let mail = draft(ChannelKind::Mail).check("", "").unwrap();
        let other = AlarmChannel { id: 0, name: "other".into(), ..mail };
        let mut settings = AlarmSettings { rules: vec![lag.clone()], channels: vec![other], ..Default::default() };
        let mut saved = serde_json::to_string(&AlarmEngine::default()).unwrap();
        let mut received = String::new();
        for (second, input) in (0..).zip(script.chars()) {
            let now_ms = second * 1000;
            let silence = SilencePlan { rule: None, pattern: "*".into(), duration_ms: 2000, reason: "r".into() };
            let change = match input {
                'p' => Some(pager(AlarmLevel::Info, "https://a.example")),
                'P' => Some(pager(AlarmLevel::Critical, "https://a.example")),
                'm' => Some(pager(AlarmLevel::Info, "https://b.example")),
                'C' => Some(SettingsChange::PutRule(AlarmRule { level: AlarmLevel::Critical, ..lag.clone() })),
                'x' => Some(SettingsChange::PutRule(AlarmRule { channels: vec!["other".into()], ..lag.clone() })),
                'w' => Some(SettingsChange::PutRule(lag.clone())),
                'd' => Some(SettingsChange::DeleteRule("lag".into())),
                's' => Some(SettingsChange::Silence(silence)),
                'o' => {
                    saved = saved.replace("audience", "unknown");
                    None
                }
                _ => None,
            };
            if let Some(change) = change {
                settings = settings.with(&change, now_ms).unwrap();
            }

            let value = Some(if input == '.' { 0.0 } else { 1e9 });
            let subjects = vec![SubjectReading { identity: "g".into(), name: "g".into(), value, causes: Vec::new() }];
            let read = |_: &AlarmRule| RuleReadings { subjects: subjects.clone(), unlisted: Vec::new() };
            let mut engine: AlarmEngine = serde_json::from_str(&saved).unwrap();
            let output = engine.evaluate(&settings, read, now_ms);
            if output.is_changed {
                saved = serde_json::to_string(&engine).unwrap();
            }
            received.push(match &Vec::from_iter(output.notifications.iter().filter(|(id, _)| *id != 0))[..] {
                [] => '_',
                [(_, event)] => format!("{:?}", event.change).remove(0),
                several => panic!("{several:?}"),
            });
        }
        received
    }

    #[test]
    fn a_channel_gets_both_the_start_and_the_end_of_an_alarm_or_neither() {
        for (script, expected) in [
            ("p#p.", "F__R"),
            ("##p#.", "__F_R"),
            ("P#C#.", "__F_R"),
            ("PCw#.", "_FW__"),
            ("pC#.", "FF_R"),
            ("pP.", "FW_"),
            ("px#.", "FW__"),
            ("pm#.", "FF_R"),
            ("#pd", "_FW"),
            ("#sp.", "____"),
            ("#sp#.", "___FR"),
            ("psC#.", "F__FR"),
            ("po.", "F_R"),
        ] {
            assert_eq!(run(script), expected, "{script}");
        }
    }
}
