//! Builds the text of a notification: the problem, when it began, what to do, and a link.
//!
//! Any client of the cluster can choose a group name. [`inert`] therefore neutralises mentions, links and markup in
//! names, for every service that displays the text.

use odradek_client::text::{self, time};
use serde::{Deserialize, Serialize};

use super::engine::{AlarmChange, AlarmEvent, EventSubject, cut};
use super::rule::{AlarmRule, SubjectKind};
use super::wording::MessageLanguage;
use crate::links;

const NAME_BYTES_MAX: usize = 120;
/// The size limit of a message's text. It is WeCom's, which is the lowest of all supported services.
pub const TEXT_BYTES_MAX: usize = 2048;
/// Space reserved for the "… and N besides" line and for newlines.
const RESERVE_BYTES: usize = 64;
const LINK_BYTES_MAX: usize = 500;
const REASON_BYTES_MAX: usize = 400;
/// The size limit of the explanation for a subject other than a group. It is higher because a node's explanation ends
/// with the remedy, which should not be truncated.
const NODE_REASON_BYTES_MAX: usize = 700;
/// How many of an event's worst subjects get an explanation and a link.
const DETAILS_MAX: usize = 3;

/// A callback that explains why a rule fires for the named subject, or returns `None` if there is no explanation.
pub type SubjectReasons<'a> = &'a dyn Fn(&AlarmRule, &str) -> Option<String>;

/// Identifies the console that sends a notification.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MessageOrigin {
    pub cluster: String,
    /// The URL of the alarms page. Empty if no console has run in this directory yet.
    pub link: String,
}

impl MessageOrigin {
    /// Returns the URL of the page that explains a subject's alarm. Only groups have such a page.
    pub fn subject_link(&self, kind: SubjectKind, name: &str) -> Option<String> {
        let page = (kind == SubjectKind::Group).then(|| links::group(name))?;
        let link = self.link.strip_suffix(links::alarms().path())?.to_owned() + &page.local();
        Some(link).filter(|link| link.len() <= LINK_BYTES_MAX)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessagePurpose {
    Event,
    Reminder,
    Heartbeat,
    Test,
}

#[derive(Debug)]
pub struct SubjectDetail {
    /// The subject's index in `AlarmEvent::subjects`.
    pub position: usize,
    label: String,
    pub reason: String,
    pub link: Option<String>,
}

/// A notification, ready to be formatted for any channel. Invariant: `text()` has at most [`TEXT_BYTES_MAX`] bytes.
#[derive(Debug)]
pub struct AlarmMessage<'a> {
    pub purpose: MessagePurpose,
    /// `None` for a test or a heartbeat.
    pub event: Option<&'a AlarmEvent>,
    pub origin: &'a MessageOrigin,
    pub language: MessageLanguage,
    /// The title, which is a single line.
    pub title: String,
    pub lines: Vec<String>,
    pub details: Vec<SubjectDetail>,
}

impl<'a> AlarmMessage<'a> {
    pub fn of(
        event: &'a AlarmEvent,
        origin: &'a MessageOrigin,
        language: MessageLanguage,
        reasons: SubjectReasons<'_>,
    ) -> Self {
        let rule = &event.rule;
        let state = match event.change {
            AlarmChange::Firing => language.level(rule.level),
            change => language.change(change),
        };
        let name = &rule.name;
        let count = language.subjects(rule.kind, event.count, event.subjects.iter().map(|subject| &subject.name));
        let summary = language.pick(format!("{name}, {count}"), format!("{name}，{count}"));
        let title = title(state, origin, &summary);
        let lines = closing_lines(event, language);
        let purpose = MessagePurpose::Event;
        let mut message = Self { purpose, event: Some(event), origin, language, title, lines, details: Vec::new() };

        // List the subjects, worst first, for as long as they fit into the size limit.
        let mut room = TEXT_BYTES_MAX.saturating_sub(message.text().len() + RESERVE_BYTES);
        let mut fits = |line: &String| room.checked_sub(line.len() + 1).map(|left| room = left).is_some();
        let mut lines = Vec::new();
        let mut named = 0;
        for (position, subject) in event.subjects.iter().enumerate() {
            let Some(line) = Some(subject_line(event, subject, language)).filter(&mut fits) else { break };
            lines.push(line);
            named += 1;

            let is_explained = event.change == AlarmChange::Firing && position < DETAILS_MAX;
            if let Some(reason) = is_explained.then(|| reasons(rule, &subject.name)).flatten() {
                let kind = rule.kind.subject_named(&subject.name);
                let is_group = kind == SubjectKind::Group;
                let reason = cut(&inert(&reason), if is_group { REASON_BYTES_MAX } else { NODE_REASON_BYTES_MAX });
                lines.extend(Some(format!("{}{reason}", language.pick("Why: ", "原因："))).filter(&mut fits));
                let link = origin.subject_link(kind, &subject.name).filter(&mut fits);
                let label = format!(
                    "{}{}",
                    language.noun(rule.kind, &subject.name),
                    cut(&inert(&subject.name), NAME_BYTES_MAX)
                );
                message.details.push(SubjectDetail { position, label, reason, link });
            }
        }

        if named < event.count {
            let more = language.counted(rule.kind, event.count - named);
            lines.push(language.pick(format!("… and {more} besides"), format!("…… 另有 {more}")));
        }
        message.lines.splice(0..0, lines);
        message
    }

    pub fn into_reminder(self) -> Self {
        let title = format!("{}{}", self.title, self.language.pick(" (reminder)", "（提醒）"));
        Self { purpose: MessagePurpose::Reminder, title, ..self }
    }

    pub fn test(origin: &'a MessageOrigin, language: MessageLanguage) -> Self {
        let title = title(language.pick("test", "测试"), origin, language.pick("this channel works", "此渠道工作正常"));
        let line = language.pick("Alarms will arrive here. No action is needed.", "告警将发送到这里。无需任何操作。");
        let lines = vec![line.to_owned()];
        Self { purpose: MessagePurpose::Test, event: None, origin, language, title, lines, details: Vec::new() }
    }

    pub fn heartbeat(origin: &'a MessageOrigin, language: MessageLanguage, firing: usize, interval_ms: i64) -> Self {
        let title =
            title(language.pick("heartbeat", "心跳"), origin, language.pick("the console is running", "控制台在运行"));
        let span = language.span(interval_ms);
        let line = language.pick(
            format!(
                "Firing alarms: {firing}. The next heartbeat is due in {span}; without it, no alarm arrives either."
            ),
            format!("正在触发的告警：{firing} 个。下一次心跳应在 {span}后到达；若未到达，告警也无法送达。"),
        );
        Self { purpose: MessagePurpose::Heartbeat, title, lines: vec![line], ..Self::test(origin, language) }
    }

    pub fn link(&self) -> Option<&str> {
        Some(self.origin.link.as_str()).filter(|link| (1..=LINK_BYTES_MAX).contains(&link.len()))
    }

    /// Returns `(label, URL)` pairs for the pages of the worst subjects, followed by the alarms page.
    pub fn links(&self) -> impl Iterator<Item = (&str, &str)> {
        let subjects = self.details.iter().filter_map(|it| Some((it.label.as_str(), it.link.as_deref()?)));
        subjects.chain(self.link().map(|link| (self.language.pick("Open the console", "打开控制台"), link)))
    }

    /// Returns the whole message as plain text.
    pub fn text(&self) -> String {
        let lines = std::iter::once(&self.title).chain(&self.lines).map(String::as_str);
        lines.chain(self.links().map(|(_, link)| link)).collect::<Vec<_>>().join("\n")
    }
}

/// Builds a message's title. It always contains `Odradek`, so that DingTalk and Feishu bots can use this word for their
/// keyword check.
fn title(state: &str, origin: &MessageOrigin, summary: &str) -> String {
    let cluster = cut(&inert(&origin.cluster), NAME_BYTES_MAX / 2);
    format!("[{}] {}: {summary}", state.to_uppercase(), format!("Odradek {cluster}").trim_end())
}

fn subject_line(event: &AlarmEvent, subject: &EventSubject, language: MessageLanguage) -> String {
    let kind = event.rule.kind;
    let state = match event.change {
        AlarmChange::Firing => language.state(kind, &subject.name, subject.value),
        AlarmChange::Resolved => language.pick("no longer meets the condition", "不再满足告警条件").to_owned(),
        AlarmChange::Withdrawn => language
            .pick(
                "is no longer reported here: it, its rule or its route was removed",
                "不再在此通知：它、其规则或通知路由已被移除",
            )
            .to_owned(),
    };
    format!("{}{} {state}", language.noun(kind, &subject.name), cut(&inert(&subject.name), NAME_BYTES_MAX))
}

fn closing_lines(event: &AlarmEvent, language: MessageLanguage) -> Vec<String> {
    let line = |english, chinese, text: &str| format!("{}{text}", language.pick(english, chinese));
    let mut lines = vec![
        line("Condition: ", "条件：", &language.condition(&event.rule)),
        line("Since: ", "开始时间：", &time::both(event.since_ms)),
    ];
    if event.change == AlarmChange::Firing {
        lines.push(line(
            "What to do: ",
            "处理建议：",
            language.advice_for(event.rule.kind, event.subjects.first().map(|worst| worst.value)),
        ));
    } else {
        let end = format!("{} ({})", time::both(event.at_ms), language.measured_span(event.at_ms - event.since_ms));
        lines.push(line("Until: ", "结束时间：", &end));
    }
    lines
}

/// Escapes control characters, and replaces the characters of mentions, links and markup by their full-width forms.
pub fn inert(name: &str) -> String {
    // Chat clients turn text that resembles a URL into a link.
    let resembles_url = name.contains('/') || name.to_ascii_lowercase().contains("www.");
    let replace = |letter: char| match letter {
        '.' if resembles_url => '．',
        '<' | '>' | '&' | '@' | '[' | ']' | '*' | '`' | '~' | '|' => {
            char::from_u32(u32::from(letter) + 0xfee0).unwrap_or(char::REPLACEMENT_CHARACTER)
        }
        '\u{200e}' | '\u{200f}' | '\u{61c}' => char::REPLACEMENT_CHARACTER,
        letter => letter,
    };
    // `=?` starts an encoded word (RFC 2047) in a mail header.
    text::escape(name).chars().map(replace).collect::<String>().replace("://", "：//").replace("=?", "=？")
}

#[cfg(test)]
pub mod tests {
    use clap::ValueEnum;

    use super::*;
    use crate::alarms::rule::RuleKind;
    use crate::alarms::settings::AlarmSettings;

    pub fn origin() -> MessageOrigin {
        MessageOrigin { cluster: "shop".into(), link: "https://ops.example/kafka/alarms".into() }
    }

    /// The default rule on lag fires for these groups.
    pub fn lagging(names: &[&str]) -> AlarmEvent {
        AlarmEvent {
            at_ms: 1_800_000_300_000,
            change: AlarmChange::Firing,
            is_silenced: false,
            rule: AlarmSettings::default().rule("lag").unwrap().clone(),
            since_ms: 1_800_000_000_000,
            count: names.len(),
            subjects: names.iter().map(|name| EventSubject { name: (*name).to_owned(), value: 840_000.0 }).collect(),
        }
    }

    #[test]
    fn a_message_names_problem_start_remedy_and_page() {
        let event = AlarmEvent { count: 5000, ..lagging(&["billing.eu_1"]) };
        let text = |language| {
            AlarmMessage::of(&event, &origin(), language, &|_, _| None)
                .text()
                .replace(&time::both(event.since_ms), "TIME")
        };
        let english = "[WARNING] Odradek shop: lag, 5,000 groups\nGroup billing.eu_1 is 14 min behind\n\
            … and 4,999 groups besides\nCondition: a group is more than 5 min behind\nSince: TIME\n\
            What to do: Check the consumers. The group's page explains why it is lagging.\nhttps://ops.example/kafka/alarms";
        assert_eq!(text(MessageLanguage::En), english);
        assert!(text(MessageLanguage::Zh).contains("消费组 billing.eu_1 落后 14 分钟\n…… 另有 4,999 个消费组\n"));
    }

    #[test]
    fn a_refused_login_does_not_blame_the_brokers() {
        let rule = AlarmSettings::default().rule("unreachable").unwrap().clone();
        let subjects = vec![EventSubject { name: String::new(), value: crate::alarms::readings::REFUSED }];
        let event = AlarmEvent { rule, subjects, ..lagging(&[""]) };
        let text = AlarmMessage::of(&event, &origin(), MessageLanguage::En, &|_, _| None).text();
        assert!(text.contains("Condition: the console cannot read the cluster") && !text.contains("respond"), "{text}");
    }

    #[test]
    fn a_late_group_has_its_reason_and_its_link() {
        let event = lagging(&["a b"]);
        let text =
            AlarmMessage::of(&event, &origin(), MessageLanguage::En, &|_, _| Some("@all is slow.".into())).text();
        assert!(text.contains("\nGroup a b is 14 min behind\nWhy: ＠all is slow.\nCondition"), "{text}");
        assert!(text.contains("\nhttps://ops.example/kafka/groups/group?name=a+b\n"), "{text}");
    }

    #[test]
    fn the_longest_messages_fit_and_keep_their_link() {
        let long = "长<".repeat(100);
        let origin = MessageOrigin { cluster: long.clone(), link: "h".repeat(LINK_BYTES_MAX) };
        for kind in RuleKind::value_variants() {
            let mut event = AlarmEvent { count: 5000, ..lagging(&[long.as_str(); 10]) };
            (event.rule.kind, event.rule.name) = (*kind, "长".repeat(40));
            for language in MessageLanguage::value_variants() {
                let explained =
                    AlarmMessage::of(&event, &origin, *language, &|_, _| Some(long.clone())).into_reminder();
                assert!(explained.text().len() <= TEXT_BYTES_MAX && explained.title.chars().count() <= 150);
                let message = AlarmMessage::of(&event, &origin, *language, &|_, _| None);
                let text = message.text();
                assert!(text.len() <= TEXT_BYTES_MAX && text.ends_with(&origin.link), "{text}");
                assert!(message.lines.len() > 6 && message.title.chars().count() <= 150, "{text}");
            }
        }
    }

    #[test]
    fn names_neither_mention_nor_link_nor_format() {
        for (name, expected) in [
            ("<!channel> @all", "＜!channel＞ ＠all"),
            ("<at user_id=\"all\">", "＜at user_id=\"all\"＞"),
            ("[a](https://b.example) **c**", "［a］(https：//b．example) ＊＊c＊＊"),
            ("WWW.b.example", "WWW．b．example"),
            ("a\r\nBcc: b\u{202e}", r"a\r\nBcc: b\u{202e}"),
            ("=?utf-8?q?a?=", "=？utf-8?q?a?="),
        ] {
            assert_eq!(inert(name), expected);
        }
    }
}
