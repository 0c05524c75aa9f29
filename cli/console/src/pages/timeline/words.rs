//! Describes a metadata change as a sentence in the user's language: with links for a page, or as plain text for a
//! chart.

use odradek_operations::changes::author_name;
use odradek_operations::undo::readable_value;
use odradek_proto::admin::{BrokerEvent, Change, ChangeAuthor, ChangeKind, PartitionEffects};

use crate::incidents::IncidentKind;
use crate::prelude::*;

/// The maximum number of characters of a `SentencePart::Code`, such as a config value, when it is rendered as HTML.
const VALUE_CHARS_MAX: usize = 60;

enum SentencePart {
    Words(String),
    /// A name or value that a user chose.
    Code(String),
    Link(Url, String),
}

pub struct ChangeSentence(Vec<SentencePart>);

impl ChangeSentence {
    /// Replaces `{0}` to `{9}` in the template by the parts, each at most once.
    fn fill(template: &str, parts: impl IntoIterator<Item = SentencePart>) -> Self {
        let mut parts: Vec<_> = parts.into_iter().map(Some).collect();
        let pieces = template.split(['{', '}']).enumerate().filter_map(|(position, piece)| match position % 2 {
            0 => Some(SentencePart::Words(piece.to_owned())),
            _ => parts.get_mut(piece.parse::<usize>().ok()?)?.take(),
        });
        Self(pieces.collect())
    }

    pub fn plain(&self) -> String {
        let text = |part: &SentencePart| match part {
            SentencePart::Words(words) => words.clone(),
            SentencePart::Code(name) | SentencePart::Link(_, name) => ui::plain(name),
        };
        self.0.iter().map(text).collect()
    }
}

impl ToHtml for ChangeSentence {
    fn append_html_to(&self, output: &mut maud::Output) {
        output.push(html! {
            @for part in &self.0 {
                @match part {
                    SentencePart::Words(words) => (words),
                    SentencePart::Code(text) => code { (ui::text_up_to(text, VALUE_CHARS_MAX)) },
                    SentencePart::Link(url, name) => a href=(url) { (ui::text(name)) },
                }
            }
        });
    }
}

pub fn of(v: &Reader, change: &Change) -> ChangeSentence {
    use SentencePart::{Code, Words};
    let name = change.resource.split_once('/').map_or("", |(_, name)| name);
    let subject = resource(&change.resource).1;
    let partitions = Words(v.counted(change.partitions, "partition", "个分区"));
    // A topic or partition change without a partition count, such as the restore of a topic, falls back to the English
    // summary.
    let has_numbers = change.partitions > 0;

    let (template, parts) = match change.kind() {
        ChangeKind::TopicCreated if has_numbers => {
            (v.t("Topic {0} was created with {1}", "创建了主题 {0}，共 {1}"), vec![subject, partitions])
        }
        ChangeKind::TopicDeleted if has_numbers => {
            (v.t("Topic {0} was deleted with {1}", "删除了主题 {0} 及其 {1}"), vec![Code(name.to_owned()), partitions])
        }
        ChangeKind::PartitionsAdded if has_numbers => (
            v.t("Topic {0} grew from {2} to {1}", "主题 {0} 从 {2} 个分区增加到 {1}"),
            vec![subject, partitions, Words(v.number(change.partitions - change.added_partitions))],
        ),
        ChangeKind::PartitionsChanged if has_numbers && change.resource.is_empty() => (
            v.t("{0} of {1}: {2}", "{1} 的 {0}：{2}"),
            vec![partitions, topics(v, &change.topics), Words(effects(v, change.effects.unwrap_or_default()))],
        ),
        ChangeKind::OffsetsReset => (
            v.t("The offsets of group {0} were reset in {1} of {2}", "重置了消费组 {0} 在 {2} 的 {1}上的位移"),
            vec![subject, partitions, topics(v, &change.topics)],
        ),
        ChangeKind::ConfigChanged => {
            let [old, new] = [&change.old_value, &change.new_value].map(Option::as_deref);
            return config(v, &change.resource, &change.config, old, new, false);
        }
        ChangeKind::BrokerRegistered => {
            (v.t("Broker {0} started and registered", "Broker {0} 已启动并注册"), vec![subject])
        }
        ChangeKind::BrokerUnregistered => {
            (v.t("Broker {0} was unregistered", "Broker {0} 已注销"), vec![Words(name.to_owned())])
        }
        ChangeKind::BrokerChanged if !change.broker_events.is_empty() => {
            let events: Vec<_> = change.broker_events().map(|event| broker_event(v, event)).collect();
            ("Broker {0} {1}", vec![subject, Words(events.join(v.t(", ", "，")))])
        }
        ChangeKind::FeatureChanged if change.new_value.is_some() => (
            v.t("Feature {0} went from level {1} to {2}", "特性 {0} 从级别 {1} 变为 {2}"),
            vec![subject, Words(change.old_value().to_owned()), Words(change.new_value().to_owned())],
        ),
        _ => ("{0}", vec![Words(odradek_client::text::escape(&change.summary).into_owned())]),
    };
    ChangeSentence::fill(template, parts)
}

pub fn of_incident(v: &Reader, kind: IncidentKind) -> String {
    match kind {
        IncidentKind::Failover { from, to } => {
            tr!(v, "Controller {to} took over from {from}", "控制器 {to} 接替了 {from}")
        }
        IncidentKind::QuorumLost => v.t("No controller was active", "没有活跃的控制器").to_owned(),
        IncidentKind::QuorumReturned(id) => tr!(v, "Controller {id} became active again", "控制器 {id} 恢复活跃"),
        IncidentKind::BrokerLost(id) => tr!(v, "Broker {id} went down", "Broker {id} 已离线"),
        IncidentKind::NoResponse => v.t("No broker responded", "所有 Broker 均不再响应").to_owned(),
    }
}

/// Describes a past or planned change of one config. A value of `None` stands for the default.
pub fn config(
    v: &Reader,
    owner: &str,
    name: &str,
    from: Option<&str>,
    to: Option<&str>,
    is_planned: bool,
) -> ChangeSentence {
    let value = |value: Option<&str>| match value {
        None => SentencePart::Words(v.t("the default", "默认值").to_owned()),
        Some("") => SentencePart::Words(v.t("an empty value", "空值").to_owned()),
        Some(value) => SentencePart::Code(readable_value(name, value)),
    };

    let (kind, subject) = resource(owner);
    let kind = match kind {
        "topic" => v.t("topic ", "主题 "),
        "group" => v.t("group ", "消费组 "),
        "broker" => "broker ",
        "brokers" => v.t("all brokers", "所有 broker"),
        _ => v.t("the metrics subscription ", "指标订阅 "),
    };

    let template = if is_planned {
        v.t("{0} of {1}{2} returns from {3} to {4}", "{1}{2} 的 {0} 将从 {3} 恢复为 {4}")
    } else if from.is_none() {
        v.t("{0} of {1}{2} was set to {4}", "{1}{2} 的 {0} 设为 {4}")
    } else {
        v.t("{0} of {1}{2} changed from {3} to {4}", "{1}{2} 的 {0} 从 {3} 改为 {4}")
    };
    let name = SentencePart::Code(name.to_owned());
    let kind = SentencePart::Words(kind.to_owned());
    ChangeSentence::fill(template, [name, kind, subject, value(from), value(to)])
}

/// Splits a resource such as `topic/orders` into its kind and its name. The name is a link if the resource has a page.
fn resource(resource: &str) -> (&str, SentencePart) {
    let (kind, name) = resource.split_once('/').unwrap_or((resource, ""));
    let part = match (kind, name.parse()) {
        ("topic", _) => SentencePart::Link(links::topic(name), name.to_owned()),
        ("group", _) => SentencePart::Link(links::group(name), name.to_owned()),
        ("broker", Ok(id)) => SentencePart::Link(links::broker(id), name.to_owned()),
        ("brokers", _) => SentencePart::Words(String::new()),
        _ => SentencePart::Code(name.to_owned()),
    };
    (kind, part)
}

fn topics(v: &Reader, topics: &[String]) -> SentencePart {
    match topics {
        [only] => SentencePart::Link(links::topic(only), only.clone()),
        _ if topics.len() <= 3 => SentencePart::Words(v.list(topics.iter().map(String::as_str))),
        _ => SentencePart::Words(v.counted(topics.len(), "topic", "个主题")),
    }
}

fn effects(v: &Reader, effects: PartitionEffects) -> String {
    let counts = [
        (effects.lost_leader, v.t("lost the leader", "个失去了 leader")),
        (effects.changed_leader, v.t("changed the leader", "个更换了 leader")),
        (effects.shrank_isr, v.t("shrank the ISR", "个的 ISR 缩小")),
        (effects.grew_isr, v.t("grew the ISR", "个的 ISR 扩大")),
        (effects.changed_replicas, v.t("changed replicas", "个更换了副本")),
        (effects.changed_directory, v.t("changed a directory", "个更换了目录")),
    ];
    let happened = counts.into_iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = happened.map(|(count, words)| format!("{} {words}", v.number(count))).collect();
    if parts.is_empty() { v.t("new epoch", "进入新纪元").to_owned() } else { parts.join(v.t(", ", "，")) }
}

fn broker_event(v: &Reader, event: BrokerEvent) -> &'static str {
    match event {
        BrokerEvent::TakenOutOfService => v.t("was taken out of service", "被停止服务"),
        BrokerEvent::ReturnedToService => v.t("may serve again", "获准恢复服务"),
        BrokerEvent::Fenced => v.t("was fenced, and stopped serving", "被隔离，不再提供服务"),
        BrokerEvent::Unfenced => v.t("began to serve", "开始提供服务"),
        BrokerEvent::ShutdownBegan => v.t("began to shut down", "开始关闭"),
        BrokerEvent::ShutdownEnded => v.t("ended its shutdown", "结束了关闭过程"),
        BrokerEvent::DecommissionBegan => v.t("began its decommission", "开始下线"),
        BrokerEvent::Recommissioned => v.t("was recommissioned", "取消了下线"),
        BrokerEvent::LogDirsChanged => v.t("changed its online log directories", "的在线日志目录发生变化"),
        BrokerEvent::Unspecified => v.t("changed", "发生变化"),
    }
}

/// Renders the author of a change. The long form adds the client's address and tool.
pub fn author(v: &Reader, author: Option<&ChangeAuthor>, is_long: bool) -> Html {
    let Some(by) = author else { return html! { (v.t("the cluster", "集群自身")) } };
    let facts = [author_name(&by.user, &by.client_id), &by.address, &by.tool];
    let facts = facts.into_iter().filter(|fact| !fact.is_empty()).take(if is_long { 3 } else { 1 });
    html! { @for (position, fact) in facts.enumerate() { @if position > 0 { " · " } (ui::text_up_to(fact, 40)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_put_into_both_languages() {
        let change = |kind: ChangeKind, resource: &str| Change {
            kind: kind.into(),
            resource: resource.to_owned(),
            summary: "as the controller said".to_owned(),
            ..Default::default()
        };
        let retention = Change {
            config: "retention.ms".to_owned(),
            new_value: Some("3600000".to_owned()),
            ..change(ChangeKind::ConfigChanged, "topic/orders")
        };
        let leaders = Change {
            partitions: 3,
            topics: vec!["orders".to_owned()],
            effects: Some(PartitionEffects { lost_leader: 2, ..Default::default() }),
            ..change(ChangeKind::PartitionsChanged, "")
        };
        for (change, english, chinese) in [
            (retention, "retention.ms of topic orders was set to 1h", "主题 orders 的 retention.ms 设为 1h"),
            (leaders, "3 partitions of orders: 2 lost the leader", "orders 的 3 个分区：2 个失去了 leader"),
            (change(ChangeKind::TopicCreated, "topic/old"), "as the controller said", "as the controller said"),
        ] {
            let said =
                [Language::English, Language::Chinese].map(|language| of(&Reader::fixed(language, 0), &change).plain());
            assert_eq!(said, [english, chinese]);
        }
    }

    #[test]
    fn a_name_is_neither_a_template_nor_markup() {
        let sentence = config(&Reader::fixed(Language::English, 0), "brokers", "{4}<b>", None, Some("{0}"), false);
        assert_eq!(sentence.plain(), "{4}<b> of all brokers was set to {0}");
        assert!(sentence.to_html().into_string().contains("{4}&lt;b&gt;"));
    }
}
