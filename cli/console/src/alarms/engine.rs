//! Decides when alarms fire and resolve. The engine reads no clock, socket or file.
//!
//! An alarm belongs to one rule and one subject, such as a topic or a broker. It is *pending* from the first value that
//! breaches the rule, *fires* when the breach has lasted for [`AlarmRule::duration_for`], and *resolves* when the
//! values have been normal for the settling time: the rule's duration, but at most a minute. An unknown value changes
//! nothing. An alarm whose subject, other than a mirror, has been missing for the settling time is *withdrawn* rather
//! than resolved, because no recovery was observed. A new cause fires an alarm again. All alarms of a rule that change
//! in the same way at the same time form one event. `routing` decides which channels are notified.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::readings::{RuleReadings, SubjectReading};
use super::routing::{self, AlarmAudience};
use super::rule::{AlarmRule, RuleKind, SubjectFilter};
use super::settings::{AlarmSettings, AlarmSilence};

/// The maximum number of subjects, such as topics or brokers, that an event lists by name. The rest are only counted.
const EVENT_SUBJECTS_MAX: usize = 10;
const EVENT_NAME_BYTES_MAX: usize = 255;
/// The maximum number of causes tracked per alarm. Further causes trigger no notification.
const CAUSES_MAX: usize = 32;
const SETTLING_MS_MAX: i64 = 60_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlarmEngine {
    /// The alarms of each rule, by rule ID.
    pub rules: BTreeMap<u64, RuleAlarms>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RuleAlarms {
    /// The rule as last evaluated, kept so that its alarms can be withdrawn after the rule is deleted.
    pub rule: AlarmRule,
    /// The rule's alarms, keyed by `SubjectReading::identity`.
    pub alarms: BTreeMap<String, SubjectAlarm>,
    last_event_ms: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SubjectAlarm {
    pub name: String,
    pub phase: AlarmPhase,
    /// When the rule was first breached.
    pub since_ms: i64,
    /// The last value that breached the rule.
    pub value: f64,
    normal_since_ms: Option<i64>,
    /// The alarm's distinct causes, each mapped to whether it has been announced. An announced cause is kept after it
    /// ends, so that it is announced only once.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    causes: BTreeMap<String, bool>,
    /// `None` in a state file of release 0.6.0 or older, until the first evaluation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<AlarmAudience>,
    /// When the set of causes last changed. `None` after a restart, until the next breaching value.
    #[serde(skip)]
    causes_since_ms: Option<i64>,
    /// False if the subject's value was unknown at the last evaluation.
    #[serde(skip)]
    pub is_current: bool,
    /// True if, as far as is known, the subject no longer exists or no longer matches the rule. False for a mirror.
    #[serde(skip)]
    pub is_gone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmPhase {
    Pending,
    /// The alarm is firing, but a silence has suppressed its notification so far.
    Withheld,
    Notified,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmEvent {
    pub at_ms: i64,
    pub change: AlarmChange,
    /// True if a silence has kept the event's alarms from all channels.
    pub is_silenced: bool,
    pub rule: AlarmRule,
    /// The start of the oldest breach among the event's alarms.
    pub since_ms: i64,
    pub count: usize,
    /// The affected subjects, worst first. At most `EVENT_SUBJECTS_MAX` of all `count` are listed.
    pub subjects: Vec<EventSubject>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmChange {
    Firing,
    Resolved,
    /// While the alarm fired, the rule was deleted or changed its kind, or the subject disappeared or stopped matching.
    /// A channel that no longer receives the rule also gets this change.
    Withdrawn,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventSubject {
    pub name: String,
    pub value: f64,
}

/// A change of one alarm: its kind, whether it is silenced, and the alarm.
pub type SubjectChange = (AlarmChange, bool, SubjectAlarm);

/// The result of evaluating all rules once.
#[derive(Debug, Default)]
pub struct EngineOutput {
    /// The events for the history.
    pub events: Vec<AlarmEvent>,
    /// The events to send, each with the ID of its channel.
    pub notifications: Vec<(u64, AlarmEvent)>,
    /// True if the state must be saved. A change of measured values alone does not count.
    pub is_changed: bool,
}

/// The silences that are in force.
#[derive(Default)]
pub struct SilenceFilter<'a>(Vec<(&'a AlarmSilence, SubjectFilter<'a>)>);

impl<'a> SilenceFilter<'a> {
    pub fn new(silences: &'a [AlarmSilence], now_ms: i64) -> Self {
        let active = silences.iter().filter(|silence| silence.until_ms > now_ms);
        Self(active.map(|silence| (silence, SubjectFilter::new(&silence.pattern))).collect())
    }

    pub fn covers(&self, rule: &AlarmRule, subject: &str) -> bool {
        let of_rule = |silence: &AlarmSilence| silence.rule.as_ref().is_none_or(|name| *name == rule.name);
        self.0.iter().any(|(silence, filter)| of_rule(silence) && filter.matches(subject))
    }
}

impl AlarmEngine {
    pub fn evaluate(
        &mut self,
        settings: &AlarmSettings,
        read: impl Fn(&AlarmRule) -> RuleReadings,
        now_ms: i64,
    ) -> EngineOutput {
        let mut output = EngineOutput::default();
        let silences = SilenceFilter::new(&settings.silences, now_ms);
        let mut earlier = std::mem::take(&mut self.rules);
        earlier.values_mut().for_each(|known| routing::assume_audiences(known, &settings.channels));

        for rule in &settings.rules {
            let is_same = earlier.get(&rule.id).is_some_and(|known| known.rule.kind == rule.kind);
            let known = if is_same { earlier.remove(&rule.id) } else { None };
            let has_new_level = known.as_ref().is_some_and(|known| known.rule.level != rule.level);
            let (alarms, last_event_ms) = known.map(|known| (known.alarms, known.last_event_ms)).unwrap_or_default();
            let mut state = RuleAlarms { rule: rule.clone(), alarms, last_event_ms };
            if has_new_level {
                state.alarms.values_mut().for_each(SubjectAlarm::notify_again);
                output.is_changed = true;
            }
            output.is_changed |= state.observe(read(rule), now_ms);
            let changes = state.advance(&silences, now_ms);
            output.notifications.extend(routing::route(&mut state, &changes, &settings.channels, &silences, now_ms));
            output.events.extend(events(rule, changes.into_iter(), now_ms));
            self.rules.insert(rule.id, state);
        }

        // The remaining rules were deleted or have changed their kind, so their alarms are withdrawn.
        for mut deleted in earlier.into_values() {
            output.is_changed = true;
            let firing = std::mem::take(&mut deleted.alarms).into_values().filter(SubjectAlarm::is_firing);
            let changes = firing.map(|alarm| (AlarmChange::Withdrawn, alarm.phase == AlarmPhase::Withheld, alarm));
            let changes = Vec::from_iter(changes);
            output.notifications.extend(routing::route(&mut deleted, &changes, &settings.channels, &silences, now_ms));
            output.events.extend(events(&deleted.rule, changes.into_iter(), now_ms));
        }

        output.is_changed |= !output.events.is_empty() || !output.notifications.is_empty();
        output
    }

    pub fn alarms(&self) -> impl Iterator<Item = (&AlarmRule, &SubjectAlarm)> {
        self.rules.values().flat_map(|state| state.alarms.values().map(|alarm| (&state.rule, alarm)))
    }
}

impl RuleAlarms {
    /// Updates the alarms from the latest readings. Returns true if a breach began or ended, or if its causes changed.
    fn observe(&mut self, readings: RuleReadings, now_ms: i64) -> bool {
        let mut earlier = std::mem::take(&mut self.alarms);
        let mut is_changed = false;

        for SubjectReading { identity, name, value, causes: present } in readings.subjects {
            let known = earlier.remove(&identity);
            let alarm = match value {
                None => known.map(SubjectAlarm::unknown),
                Some(value) if self.rule.is_breached_by(value) => {
                    is_changed |= known.as_ref().is_none_or(|known| known.normal_since_ms.is_some());
                    let causes_since_ms = known.as_ref().and_then(|known| known.causes_since_ms);
                    let (phase, since_ms, mut causes, audience) = match known {
                        Some(known) => (known.phase, known.since_ms, known.causes, known.audience),
                        None => (AlarmPhase::Pending, now_ms, BTreeMap::new(), Some(AlarmAudience::default())),
                    };

                    // An alarm notified by an older release has no recorded causes, so its current ones count as
                    // announced.
                    let is_announced = causes.is_empty() && phase == AlarmPhase::Notified;
                    let known_causes = causes.clone();
                    causes.retain(|cause, is_announced| *is_announced || present.contains(cause));
                    for cause in present {
                        if causes.len() < CAUSES_MAX {
                            causes.entry(cause).or_insert(is_announced);
                        }
                    }
                    is_changed |= causes != known_causes;

                    Some(SubjectAlarm {
                        name,
                        phase,
                        since_ms,
                        value,
                        normal_since_ms: None,
                        causes_since_ms: causes_since_ms.filter(|_| causes == known_causes).or(Some(now_ms)),
                        causes,
                        audience,
                        is_current: true,
                        is_gone: false,
                    })
                }
                Some(_) => known.and_then(|known| known.ending(false, now_ms, &mut is_changed)),
            };
            self.alarms.extend(alarm.map(|alarm| (identity, alarm)));
        }

        // The remaining alarms have no reading: their subject either could not be listed or no longer exists.
        for (identity, missing) in earlier {
            let alarm = if readings.unlisted.iter().any(|prefix| identity.starts_with(prefix)) {
                Some(missing.unknown())
            } else {
                // Only mirrors with a problem have a reading, so a missing mirror has recovered rather than
                // disappeared.
                missing.ending(self.rule.kind != RuleKind::Mirror, now_ms, &mut is_changed)
            };
            self.alarms.extend(alarm.map(|alarm| (identity, alarm)));
        }
        is_changed
    }

    /// Fires the alarms that have been breached for long enough, ends those that have settled, and returns the changes.
    fn advance(&mut self, silences: &SilenceFilter<'_>, now_ms: i64) -> Vec<SubjectChange> {
        let rule = &self.rule;
        let settling_ms = rule.duration_ms.min(SETTLING_MS_MAX);
        // Emit no events for one settling time after the last, so that changes in quick succession share an event.
        if self.last_event_ms.is_some_and(|last_ms| (0..settling_ms).contains(&(now_ms - last_ms))) {
            return Vec::new();
        }

        let mut changes = Vec::new();
        self.alarms.retain(|_, alarm| {
            if !alarm.is_current {
                return true;
            }

            // If the clock was set back, the waits start again instead of lasting until it has caught up.
            let starts = [Some(&mut alarm.since_ms), alarm.normal_since_ms.as_mut(), alarm.causes_since_ms.as_mut()];
            for start_ms in starts.into_iter().flatten() {
                *start_ms = now_ms.min(*start_ms);
            }

            if let Some(normal_since_ms) = alarm.normal_since_ms {
                let is_resolved = now_ms - normal_since_ms >= settling_ms;
                if is_resolved {
                    // A channel that was notified of the alarm is also notified of its end, even during a silence.
                    let change = if alarm.is_gone { AlarmChange::Withdrawn } else { AlarmChange::Resolved };
                    changes.push((change, alarm.phase == AlarmPhase::Withheld, alarm.clone()));
                }
                return !is_resolved;
            }

            if alarm.phase != AlarmPhase::Notified && now_ms - alarm.since_ms >= rule.duration_for(alarm.value) {
                let is_silenced = silences.covers(rule, &alarm.name);
                let phase = if is_silenced { AlarmPhase::Withheld } else { AlarmPhase::Notified };
                if std::mem::replace(&mut alarm.phase, phase) != phase {
                    alarm.announce_causes();
                    changes.push((AlarmChange::Firing, is_silenced, alarm.clone()));
                }
            } else if alarm.phase == AlarmPhase::Notified
                && !silences.covers(rule, &alarm.name)
                && alarm.causes_since_ms.is_some_and(|since_ms| now_ms - since_ms >= rule.cause_duration_ms())
                && alarm.announce_causes()
            {
                alarm.notify_again();
                changes.push((AlarmChange::Firing, false, alarm.clone()));
            }
            true
        });

        if !changes.is_empty() {
            self.last_event_ms = Some(now_ms);
        }
        changes
    }
}

impl SubjectAlarm {
    pub fn is_firing(&self) -> bool {
        self.phase != AlarmPhase::Pending
    }

    /// Returns true if the values are normal again, but not yet for long enough to resolve the alarm.
    pub fn is_settling(&self) -> bool {
        self.normal_since_ms.is_some() && !self.is_gone
    }

    /// Returns true if a channel may be told that the alarm fires: it has not begun to end, and is not silenced.
    pub fn is_open(&self, rule: &AlarmRule, silences: &SilenceFilter<'_>) -> bool {
        self.phase == AlarmPhase::Notified && self.normal_since_ms.is_none() && !silences.covers(rule, &self.name)
    }

    /// Returns true if the channel with this ID has been told that the alarm fires, and not that it has ended.
    pub fn has_notified(&self, channel: u64) -> bool {
        self.audience.as_ref().is_some_and(|audience| audience.contains(channel))
    }

    fn notify_again(&mut self) {
        self.audience.iter_mut().for_each(AlarmAudience::outdate);
    }

    /// Marks all causes as announced. Returns true if any had not been announced before.
    fn announce_causes(&mut self) -> bool {
        let has_new = self.causes.values().any(|is_announced| !is_announced);
        self.causes.values_mut().for_each(|is_announced| *is_announced = true);
        has_new
    }

    fn unknown(self) -> Self {
        Self { is_current: false, ..self }
    }

    /// Records that the breach has ended. A firing alarm starts its settling time. A pending alarm is dropped, by
    /// returning `None`.
    fn ending(self, is_gone: bool, now_ms: i64, is_changed: &mut bool) -> Option<Self> {
        *is_changed |= self.normal_since_ms.is_none();
        let normal_since_ms = self.normal_since_ms.or(Some(now_ms));
        self.is_firing().then_some(Self { normal_since_ms, is_current: true, is_gone, ..self })
    }
}

/// Groups alarm changes into events: one for each combination of the kind of change and whether it is silenced.
pub fn events(rule: &AlarmRule, changes: impl Iterator<Item = SubjectChange>, at_ms: i64) -> Vec<AlarmEvent> {
    let mut grouped = BTreeMap::<(AlarmChange, bool), Vec<SubjectAlarm>>::new();
    for (change, is_silenced, alarm) in changes {
        grouped.entry((change, is_silenced)).or_default().push(alarm);
    }

    let subject =
        |alarm: &SubjectAlarm| EventSubject { name: cut(&alarm.name, EVENT_NAME_BYTES_MAX), value: alarm.value };
    let event = |((change, is_silenced), mut alarms): (_, Vec<SubjectAlarm>)| {
        alarms.sort_by(|a, b| rule.kind.badness(b.value).total_cmp(&rule.kind.badness(a.value)));
        AlarmEvent {
            at_ms,
            change,
            is_silenced,
            rule: rule.clone(),
            since_ms: alarms.iter().map(|alarm| alarm.since_ms).min().unwrap_or(at_ms),
            count: alarms.len(),
            subjects: alarms.iter().take(EVENT_SUBJECTS_MAX).map(subject).collect(),
        }
    };
    grouped.into_iter().map(event).collect()
}

/// Truncates `text` to at most `bytes_max` bytes, including the ellipsis that marks the truncation.
pub fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        text.to_owned()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(bytes_max - '…'.len_utf8())])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One rule with the threshold 10, evaluated every second.
    fn settings(duration_s: i64) -> AlarmSettings {
        let lag = AlarmRule::defaults().into_iter().find(|rule| rule.kind == RuleKind::Lag).unwrap();
        let rules = vec![AlarmRule { threshold: 10.0, duration_ms: duration_s * 1000, ..lag }];
        AlarmSettings { rules, ..Default::default() }
    }

    fn reading(name: &str, value: Option<f64>) -> SubjectReading {
        SubjectReading { identity: name.to_owned(), name: name.to_owned(), value, causes: Vec::new() }
    }

    fn listed(subjects: Vec<SubjectReading>) -> RuleReadings {
        RuleReadings { subjects, unlisted: Vec::new() }
    }

    /// Input: `#` a breach, `.` a normal value, `?` an unknown value, `x` an unknown list, `-` no such subject.
    /// Output: `F` firing, `R` resolved, `W` withdrawn, in lower case if silenced. The engine restarts from its last
    /// saved state at every step.
    fn run(settings: &AlarmSettings, script: &str) -> String {
        let mut saved = serde_json::to_string(&AlarmEngine::default()).unwrap();
        let step = |(second, input): (i64, char)| {
            let mut engine: AlarmEngine = serde_json::from_str(&saved).unwrap();
            let read = |_: &AlarmRule| match input {
                'x' => RuleReadings::unknown(),
                '-' => listed(Vec::new()),
                '?' => listed(vec![reading("g", None)]),
                'a' | 'b' => listed(vec![SubjectReading { causes: vec![input.into()], ..reading("g", Some(11.0)) }]),
                _ => listed(vec![reading("g", Some(if input == '#' { 11.0 } else { 10.0 }))]),
            };
            let output = engine.evaluate(settings, read, second * 1000);
            if output.is_changed {
                saved = serde_json::to_string(&engine).unwrap();
            }
            match &output.events[..] {
                [] => '_',
                [event] => {
                    let letter = match event.change {
                        AlarmChange::Firing => 'F',
                        AlarmChange::Resolved => 'R',
                        AlarmChange::Withdrawn => 'W',
                    };
                    if event.is_silenced { letter.to_ascii_lowercase() } else { letter }
                }
                events => panic!("{events:?}"),
            }
        };
        (0..).zip(script.chars()).map(step).collect()
    }

    #[test]
    fn alarms_follow_known_values_across_restarts() {
        for (duration_s, script, expected) in [
            (0, ".##..#", "_F_R_F"),
            (2, "##.##.", "______"),
            (2, "#####....", "__F____R_"),
            (2, "###.#.#.#...", "__F________R"),
            (2, "#???xx#", "______F"),
            (2, "###??xx??#", "__F_______"),
            (2, "###.??x.", "__F____R"),
            (2, "###---", "__F__W"),
            (0, "aabab.a", "F_F__RF"),
            (2, "abbbbba", "__F___F"),
            (0, "#ab", "F_F"),
            (2, "###--#...", "__F_____R"),
        ] {
            assert_eq!(run(&settings(duration_s), script), expected, "{script}");
        }
    }

    #[test]
    fn a_breach_that_began_under_a_clock_that_was_ahead_fires() {
        let settings = settings(2);
        let mut engine = AlarmEngine::default();
        let read = |_: &AlarmRule| listed(vec![reading("g", Some(11.0))]);
        let events = [7_200, 1, 2, 3].map(|second| engine.evaluate(&settings, read, second * 1000).events.len());
        assert_eq!(events, [0, 0, 0, 1]);
    }

    #[test]
    fn a_returning_broker_sends_no_second_alarm() {
        let rule = AlarmRule::defaults().into_iter().find(|rule| rule.kind == RuleKind::BrokerDown).unwrap();
        let settings = AlarmSettings { rules: vec![AlarmRule { duration_ms: 0, ..rule }], ..Default::default() };
        let firing_seconds = |fenced_until: i64| {
            let mut engine = AlarmEngine::default();
            Vec::from_iter((0..100).filter(|second| {
                let cause = if *second < 40 { "down" } else { "fenced" };
                let value = Some(f64::from(*second < fenced_until));
                let read =
                    |_: &AlarmRule| listed(vec![SubjectReading { causes: vec![cause.into()], ..reading("1", value) }]);
                let events = engine.evaluate(&settings, read, second * 1000).events;
                events.iter().any(|event| event.change == AlarmChange::Firing)
            }))
        };
        assert_eq!(firing_seconds(50), [0]);
        assert_eq!(firing_seconds(100), [0, 70]);
    }

    #[test]
    fn a_disk_alarm_does_not_wait_until_the_disk_is_full() {
        let rule = AlarmRule::defaults().into_iter().find(|rule| rule.kind == RuleKind::DiskFull).unwrap();
        let settings = AlarmSettings { rules: vec![rule], ..Default::default() };
        let fires_after = |minutes_left: i64| {
            let mut engine = AlarmEngine::default();
            (0..60).find(|minute| {
                let read = |_: &AlarmRule| listed(vec![reading("1:/d", Some((minutes_left - minute) as f64 * 60e3))]);
                !engine.evaluate(&settings, read, minute * 60_000).events.is_empty()
            })
        };
        assert_eq!([6, 70, 2_000].map(fires_after), [Some(1), Some(10), Some(30)]);
    }

    #[test]
    fn a_silence_withholds_an_alarm_until_its_end() {
        for (rule, pattern, script, expected) in [
            (None, "*", "#####.", "f__F_R"),
            (Some("lag"), "g", "#.", "fr"),
            (Some("lag"), "h*", "#.", "FR"),
            (Some("other"), "*", "#.", "FR"),
        ] {
            let rule = rule.map(str::to_owned);
            let pattern = pattern.to_owned();
            let silences = vec![AlarmSilence { id: 1, rule, pattern, until_ms: 3000, reason: "work".into() }];
            assert_eq!(run(&AlarmSettings { silences, ..settings(0) }, script), expected, "{script}");
        }
    }

    #[test]
    fn many_subjects_share_few_bounded_events() {
        let mut engine = AlarmEngine::default();
        let settings = settings(10);
        let mut events = Vec::new();
        for second in 0..30 {
            let value = |n: i32| Some(if n < 1000 * (second + 1) { 11.0 + f64::from(n) } else { 0.0 });
            let read = |_: &AlarmRule| listed((0..5000).map(|n| reading(&format!("g{n}"), value(n))).collect());
            events.extend(engine.evaluate(&settings, read, i64::from(second) * 1000).events);
        }
        let summary = |event: &AlarmEvent| (event.count, event.subjects.len(), event.subjects[0].name.clone());
        let expected = [(1000, 10, "g999".to_owned()), (4000, 10, "g4999".to_owned())];
        assert_eq!(events.iter().map(summary).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_deleted_rule_withdraws_its_alarms_and_a_changed_one_keeps_them() {
        let mut engine = AlarmEngine::default();
        let mut settings = settings(0);
        let mut step = |settings: &AlarmSettings| {
            let events = engine.evaluate(settings, |_| listed(vec![reading("g", Some(50.0))]), 0).events;
            events.iter().map(|event| event.change).collect::<Vec<_>>()
        };
        assert_eq!(step(&settings), [AlarmChange::Firing]);
        settings.rules[0].threshold = 20.0;
        assert_eq!(step(&settings), []);
        settings.rules.clear();
        assert_eq!(step(&settings), [AlarmChange::Withdrawn]);
        assert_eq!(step(&settings), []);
    }
}
