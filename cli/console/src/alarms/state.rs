//! The alarm state that the running console owns: active alarms, queued notifications and the event history. Does no
//! I/O.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::channel::ChannelKind;
use super::engine::{AlarmEngine, AlarmEvent, EngineOutput};
use super::message::MessageOrigin;
use super::outbox::ChannelOutbox;
use super::settings::AlarmSettings;

pub const HISTORY_MAX: usize = 500;

/// The alarm service's runtime state. It is stored in a single file, so that an alarm and its notifications are saved
/// atomically.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlarmState {
    pub origin: MessageOrigin,
    pub engine: AlarmEngine,
    /// The outbox of each channel, by channel ID.
    pub outboxes: BTreeMap<u64, ChannelOutbox>,
    /// Recent events, newest first.
    pub history: VecDeque<AlarmEvent>,
}

impl AlarmState {
    /// Adds the events of an evaluation to the history. Queues its notifications for their channels, or makes
    /// a post to Alertmanager due. Also drops expired messages and the outboxes of deleted channels, and returns true
    /// if it dropped any.
    pub fn record(&mut self, settings: &AlarmSettings, output: &EngineOutput, now_ms: i64) -> bool {
        let mut is_dropped = false;
        self.outboxes.retain(|id, outbox| {
            let exists = settings.channels.iter().any(|channel| channel.id == *id);
            is_dropped |= outbox.expire(now_ms) || !exists;
            exists
        });

        for (id, event) in &output.notifications {
            let is_alertmanager =
                settings.channels.iter().any(|it| it.id == *id && it.kind == ChannelKind::Alertmanager);
            let outbox = self.outboxes.entry(*id).or_default();
            if is_alertmanager { outbox.hurry() } else { outbox.push(event.clone()) }
        }
        output.events.iter().for_each(|event| self.history.push_front(event.clone()));
        self.history.truncate(HISTORY_MAX);
        is_dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::AlarmChannel;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::readings::{RuleReadings, SubjectReading};
    use crate::alarms::rule::{AlarmLevel, AlarmRule};

    #[test]
    fn events_reach_the_channels_of_their_rule_and_level_and_a_bounded_history() {
        let mail = draft(ChannelKind::Mail).check("", "").unwrap();
        let channel = |id, name: &str, level| AlarmChannel { id, name: name.to_owned(), level, ..mail.clone() };
        let channels = vec![
            channel(1, "a", AlarmLevel::Warning),
            channel(2, "b", AlarmLevel::Critical),
            channel(3, "c", AlarmLevel::Info),
        ];
        let lag = AlarmSettings::default().rule("lag").unwrap().clone();
        let rules = vec![AlarmRule { threshold: 0.0, duration_ms: 0, channels: vec!["a".into(), "b".into()], ..lag }];
        let settings = AlarmSettings { rules, channels, ..Default::default() };
        let mut state = AlarmState::default();
        for now_ms in 1..=600 {
            let subject = SubjectReading {
                identity: "g".into(),
                name: "g".into(),
                value: Some((now_ms % 2) as f64),
                causes: Vec::new(),
            };
            let read = |_: &AlarmRule| RuleReadings { subjects: vec![subject.clone()], unlisted: Vec::new() };
            let output = state.engine.evaluate(&settings, read, now_ms);
            state.record(&settings, &output, now_ms);
        }
        assert_eq!(state.outboxes.keys().collect::<Vec<_>>(), [&1]);
        assert_eq!((state.history.len(), state.history[0].at_ms), (HISTORY_MAX, 600));
    }
}
