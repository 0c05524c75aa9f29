//! The alarm settings (rules, channels and silences), and the changes that pages and the command line make to them.

use clap::Args;
use serde::{Deserialize, Serialize};

use super::channel::{AlarmChannel, interval_text};
use super::refusal::AlarmRefusal;
use super::rule::{AlarmRule, DAY_MS, checked_name, checked_pattern, duration_ms, duration_text, word};

const RULES_MAX: usize = 100;
const CHANNELS_MAX: usize = 20;
const SILENCES_MAX: usize = 100;
const REASON_CHARS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmSettings {
    /// Invariant: greater than the id of every rule, channel and silence.
    pub next_id: u64,
    pub rules: Vec<AlarmRule>,
    pub channels: Vec<AlarmChannel>,
    /// The silences. Expired ones stay in the list until the next change of the settings.
    pub silences: Vec<AlarmSilence>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmSilence {
    pub id: u64,
    /// The name of the silenced rule, or `None` for all rules.
    pub rule: Option<String>,
    pub pattern: String,
    pub until_ms: i64,
    pub reason: String,
}

/// A silence as typed into a form or a command line.
#[derive(Clone, Debug, Args)]
pub struct SilenceDraft {
    /// Silences only this rule. Default: all.
    #[arg(long, value_name = "NAME")]
    pub rule: Option<String>,
    /// Silences only these topics, groups, nodes or disks. `*` matches any text, `?` one character.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*", allow_hyphen_values = true)]
    pub pattern: String,
    /// The time until the silence ends, such as 2h.
    #[arg(long = "for", value_name = "DURATION")]
    pub duration: String,
    /// The reason, for the people who find the silence.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub reason: String,
}

/// A validated request for a silence. Its duration counts from the moment that it is added to the settings.
#[derive(Clone, Debug, PartialEq)]
pub struct SilencePlan {
    pub rule: Option<String>,
    pub pattern: String,
    pub duration_ms: i64,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SettingsChange {
    PutRule(AlarmRule),
    DeleteRule(String),
    PutChannel(AlarmChannel),
    DeleteChannel(String),
    Silence(SilencePlan),
    Unsilence(u64),
}

impl AlarmSilence {
    /// Returns true if `later` only extends this silence. Any other new silence is kept beside it.
    fn is_renewed_by(&self, later: &Self) -> bool {
        (&self.rule, &self.pattern, &self.reason) == (&later.rule, &later.pattern, &later.reason)
            && self.until_ms <= later.until_ms
    }
}

impl Default for AlarmSettings {
    fn default() -> Self {
        let rules = AlarmRule::defaults();
        Self { next_id: rules.len() as u64, rules, channels: Vec::new(), silences: Vec::new() }
    }
}

impl AlarmSettings {
    pub fn rule(&self, name: &str) -> Result<&AlarmRule, AlarmRefusal> {
        let name = checked_name(name)?;
        self.rules.iter().find(|rule| rule.name == name).ok_or(AlarmRefusal::NoRule(name))
    }

    pub fn channel(&self, name: &str) -> Result<&AlarmChannel, AlarmRefusal> {
        let name = checked_name(name)?;
        self.channels.iter().find(|channel| channel.name == name).ok_or(AlarmRefusal::NoChannel(name))
    }

    pub fn active_silences(&self, now_ms: i64) -> impl Iterator<Item = &AlarmSilence> {
        self.silences.iter().filter(move |silence| silence.until_ms > now_ms)
    }

    /// Returns a copy of the settings with `change` applied and expired silences removed.
    pub fn with(&self, change: &SettingsChange, now_ms: i64) -> Result<Self, AlarmRefusal> {
        let silences = self.active_silences(now_ms).cloned().collect();
        let mut next = Self { next_id: self.next_id + 1, silences, ..self.clone() };

        match change.clone() {
            SettingsChange::PutRule(rule) => {
                rule.channels.iter().try_for_each(|name| self.channel(name).map(drop))?;
                let earlier = self.rule(&rule.name).ok().filter(|earlier| earlier.kind == rule.kind);
                let rule = AlarmRule { id: earlier.map_or(self.next_id, |earlier| earlier.id), ..rule };
                put(&mut next.rules, rule, |a, b| a.name == b.name, RULES_MAX)?;
            }
            SettingsChange::DeleteRule(name) => {
                let id = self.rule(&name)?.id;
                next.rules.retain(|rule| rule.id != id);
            }
            SettingsChange::PutChannel(channel) => {
                let earlier = self.channel(&channel.name).ok();
                let id = earlier.map_or(self.next_id, |earlier| earlier.id);
                let revision = earlier.map_or(0, |it| it.revision + u32::from(!it.has_same_destination(&channel)));
                put(
                    &mut next.channels,
                    AlarmChannel { id, revision, ..channel },
                    |a, b| a.name == b.name,
                    CHANNELS_MAX,
                )?;
            }
            SettingsChange::DeleteChannel(name) => {
                let deleted = self.channel(&name)?;
                if let Some(rule) = self.rules.iter().find(|rule| rule.channels.contains(&deleted.name)) {
                    return Err(AlarmRefusal::ChannelInUse { rule: rule.name.clone() });
                }
                next.channels.retain(|channel| channel.id != deleted.id);
            }
            SettingsChange::Silence(SilencePlan { rule, pattern, duration_ms, reason }) => {
                rule.iter().try_for_each(|name| self.rule(name).map(drop))?;
                let silence = AlarmSilence { id: self.next_id, rule, pattern, until_ms: now_ms + duration_ms, reason };
                put(&mut next.silences, silence, AlarmSilence::is_renewed_by, SILENCES_MAX)?;
            }
            SettingsChange::Unsilence(id) => {
                let position = next.silences.iter().position(|silence| silence.id == id);
                next.silences.remove(position.ok_or(AlarmRefusal::NoSilence(id))?);
            }
        }
        Ok(next)
    }
}

/// Replaces the element for which `is_same` holds, or appends `item` if there is none. Fails if the list would exceed
/// `limit`.
fn put<T>(items: &mut Vec<T>, item: T, is_same: fn(&T, &T) -> bool, limit: usize) -> Result<(), AlarmRefusal> {
    match items.iter().position(|known| is_same(known, &item)) {
        Some(position) => items[position] = item,
        None if items.len() >= limit => return Err(AlarmRefusal::TooMany { limit }),
        None => items.push(item),
    }
    Ok(())
}

impl SilenceDraft {
    pub fn check(&self) -> Result<SilencePlan, AlarmRefusal> {
        let reason = self.reason.trim();
        if !(1..=REASON_CHARS_MAX).contains(&reason.chars().count()) {
            return Err(AlarmRefusal::SilenceReason);
        }
        let duration_ms = duration_ms(&self.duration, 90 * DAY_MS).filter(|ms| *ms >= 1000);
        Ok(SilencePlan {
            rule: self.rule.as_deref().map(checked_name).transpose()?,
            pattern: checked_pattern(&self.pattern)?,
            duration_ms: duration_ms.ok_or(AlarmRefusal::SilenceDuration)?,
            reason: reason.to_owned(),
        })
    }
}

impl SettingsChange {
    /// Returns the arguments of `odradek console alarm` that make this change. They contain no secrets.
    pub fn words(&self) -> Vec<String> {
        let but_all = |pattern: &String| if pattern == "*" { String::new() } else { pattern.clone() };
        let (head, mut flags) = match self {
            Self::PutRule(rule) => {
                let flags = vec![
                    ("--kind", word(&rule.kind)),
                    ("--threshold", rule.threshold_text()),
                    ("--match", but_all(&rule.pattern)),
                    ("--for", duration_text(rule.duration_ms)),
                    ("--level", word(&rule.level)),
                    ("--channel", rule.channels.join(",")),
                ];
                (vec!["add".to_owned(), rule.name.clone()], flags)
            }
            Self::PutChannel(channel) => (vec!["add-channel".to_owned(), channel.name.clone()], channel_flags(channel)),
            Self::Silence(SilencePlan { rule, pattern, duration_ms, reason }) => {
                let flags = vec![
                    ("--rule", rule.clone().unwrap_or_default()),
                    ("--match", but_all(pattern)),
                    ("--for", duration_text(*duration_ms)),
                    ("--reason", reason.clone()),
                ];
                (vec!["silence".to_owned()], flags)
            }
            Self::DeleteRule(name) => (vec!["delete".to_owned(), name.clone()], Vec::new()),
            Self::DeleteChannel(name) => (vec!["delete-channel".to_owned(), name.clone()], Vec::new()),
            Self::Unsilence(id) => (vec!["unsilence".to_owned(), id.to_string()], Vec::new()),
        };

        flags.retain(|(_, value)| !value.is_empty());
        // Write `--flag=value` if the value starts with a hyphen, or `odradek` would take a value such as `--help` for
        // its own flag.
        let words = |(flag, value): (&str, String)| {
            if value.starts_with('-') { vec![format!("{flag}={value}")] } else { vec![flag.to_owned(), value] }
        };
        head.into_iter().chain(flags.into_iter().flat_map(words)).collect()
    }
}

fn channel_flags(channel: &AlarmChannel) -> Vec<(&'static str, String)> {
    let mut flags = vec![
        ("--kind", word(&channel.kind)),
        ("--language", word(&channel.language)),
        ("--level", word(&channel.level)),
        ("--remind", interval_text(channel.remind_ms)),
        ("--heartbeat", interval_text(channel.heartbeat_ms)),
    ];
    if let Some(mail) = &channel.mail {
        flags.extend([
            ("--server", mail.server.clone()),
            ("--security", word(&mail.security)),
            ("--from", mail.from.clone()),
            ("--to", mail.to.join(",")),
            ("--user", mail.user.clone()),
        ]);
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::ChannelKind;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::rule::RuleKind;

    #[test]
    fn a_rule_keeps_its_identity_only_with_its_kind() {
        let settings = AlarmSettings::default();
        let lag = settings.rule("lag").unwrap().clone();
        let id_after = |rule| settings.with(&SettingsChange::PutRule(rule), 0).unwrap().rule("lag").unwrap().id;
        assert_eq!(id_after(AlarmRule { id: 0, threshold: 1.0, ..lag.clone() }), lag.id);
        assert_eq!(id_after(AlarmRule { kind: RuleKind::TopicSize, ..lag }), settings.next_id);
    }

    #[test]
    fn rules_name_only_channels_that_exist() {
        let routed =
            SettingsChange::PutRule(AlarmRule { channels: vec!["ops".into()], ..AlarmRule::defaults().remove(0) });
        let channel = SettingsChange::PutChannel(draft(ChannelKind::Mail).check("", "").unwrap());
        assert_eq!(AlarmSettings::default().with(&routed, 0), Err(AlarmRefusal::NoChannel("ops".into())));
        let settings = AlarmSettings::default().with(&channel, 0).unwrap().with(&routed, 0).unwrap();
        let refusal = AlarmRefusal::ChannelInUse { rule: "unreachable".into() };
        assert_eq!(settings.with(&SettingsChange::DeleteChannel("ops".into()), 0), Err(refusal));
    }

    #[test]
    fn a_silence_never_shortens_another() {
        let ends = |silences: [(i64, &str); 2]| {
            let mut settings = AlarmSettings::default();
            for (duration_ms, reason) in silences {
                let plan = SilencePlan { rule: None, pattern: "*".into(), duration_ms, reason: reason.into() };
                settings = settings.with(&SettingsChange::Silence(plan), 0).unwrap();
            }
            Vec::from_iter(settings.silences.iter().map(|silence| silence.until_ms))
        };
        assert_eq!(ends([(7 * DAY_MS, "move"), (60_000, "move")]), [7 * DAY_MS, 60_000]);
        assert_eq!(ends([(60_000, "test"), (7 * DAY_MS, "move")]), [60_000, 7 * DAY_MS]);
        assert_eq!(ends([(60_000, "move"), (7 * DAY_MS, "move")]), [7 * DAY_MS]);
    }

    #[test]
    fn silences_are_limited_and_ended_ones_make_room() {
        let silence = |n: usize| {
            SilenceDraft { rule: None, pattern: n.to_string(), duration: "1s".into(), reason: "r".into() }
                .check()
                .map(SettingsChange::Silence)
                .unwrap()
        };
        let full = (0..SILENCES_MAX).fold(AlarmSettings::default(), |all, n| all.with(&silence(n), 0).unwrap());
        assert_eq!(full.with(&silence(500), 999), Err(AlarmRefusal::TooMany { limit: SILENCES_MAX }));
        assert_eq!(full.with(&silence(500), 1000).unwrap().silences.len(), 1);
    }
}
