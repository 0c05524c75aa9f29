//! The list of topics. It uses only the cluster watcher's snapshot, and renders one page of rows at a time.

use odradek_client::text::names::NamePattern;
use odradek_operations::undo::readable_value;

use super::configs::change::ChangeTopicConfig;
use super::create::CreateTopic;
use super::delete::DeleteTopics;
use crate::pages::overview;
use crate::prelude::*;
use crate::watch::{ClusterSnapshot, TopicSummary};

/// How many producers and groups a row of the list names. The topic's own page lists all.
const NAMES_SHOWN: usize = 2;

pub async fn list(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let search = v.param("q").trim();
    let show = v.param("show");
    let pattern = NamePattern::parse(search).map_err(|error| PageError::invalid(error.message))?;
    let lower = search.to_ascii_lowercase();
    let is_found = |topic: &TopicSummary| match &pattern {
        Some(pattern) => pattern.matches(&topic.name),
        None => lower.is_empty() || topic.name.to_ascii_lowercase().contains(&lower),
    };
    let rows: Vec<_> = snapshot.topics.iter().filter(|topic| is_shown(topic, show) && is_found(topic)).collect();
    let whole_pattern = (pattern.is_some() && show.is_empty() && !rows.is_empty()).then_some(search);
    let body = html! {
        (filters(v))
        @if v.console.is_read_only || rows.is_empty() {
            (table(v, &rows))
        } @else {
            form method="get" action=(Url::new(DeleteTopics::PATH)) { (table(v, &rows)) (bulk(v, whole_pattern)) }
        }
    };
    let page = Page::new(v.t("Topics", "主题"), headline(v, &snapshot)).style(super::STYLE);
    Ok(page.lead(totals(v, &snapshot)).body(body))
}

fn is_shown(topic: &TopicSummary, show: &str) -> bool {
    match show {
        "troubled" => topic.troubled() > 0,
        "internal" => topic.is_internal,
        "unused" => is_unused(topic),
        "own" => !topic.is_internal && !topic.own_configs.is_empty(),
        _ => !topic.is_internal,
    }
}

/// Returns true if a topic has no traffic, groups or producers. Internal topics, `_schemas`, compacted topics and those
/// with unknown configs never count as unused, because they may hold state that is read without a group.
fn is_unused(topic: &TopicSummary) -> bool {
    let TopicSummary { rates, groups, producers, .. } = topic;
    let is_idle = rates.records_in == Some(0.0) && rates.bytes_out.unwrap_or(0.0) == 0.0;
    let may_be_compacted = topic.retention.is_none_or(|retention| retention.is_compacted);
    let keeps_state = topic.is_internal || topic.name == "_schemas" || may_be_compacted;
    !keeps_state && is_idle && groups.is_empty() && producers.is_empty()
}

fn headline(v: &Reader, snapshot: &ClusterSnapshot) -> Html {
    let count = |is_counted: fn(&&TopicSummary) -> bool| snapshot.topics.iter().filter(is_counted).count();
    let all = count(|topic| !topic.is_internal);
    let offline = count(|topic| topic.offline > 0);
    let topics = |count: usize, english| v.counted(count, english, "个主题");
    let text = match (offline, count(|topic| topic.troubled() > 0)) {
        _ if snapshot.taken_ms == 0 || snapshot.outage().is_some() => v
            .t("The state of the topics is unknown: the cluster cannot be read", "无法读取集群，主题状态未知")
            .to_owned(),
        (0, 0) if all == 0 => v.t("There are no topics yet", "还没有主题").to_owned(),
        (0, 0) if count(|topic| topic.unconfirmed > 0) > 0 => {
            topics(all, "topic") + v.t("; whether their replicas are in sync is unknown", "，副本是否同步未知")
        }
        (0, 0) => topics(all, "topic") + v.t(", all replicas in sync", "，所有副本均已同步"),
        (0, troubled) => topics(troubled, "topic has|topics have") + v.t(" replicas out of sync", "有副本未同步"),
        _ => topics(offline, "topic has|topics have") + v.t(" partitions without a leader", "有分区没有 Leader"),
    };
    html! { (text) }
}

fn totals(v: &Reader, snapshot: &ClusterSnapshot) -> Html {
    let topics = || snapshot.topics.iter().filter(|topic| !topic.is_internal);
    let partitions = v.counted(topics().map(|topic| topic.partitions.len()).sum::<usize>(), "partition", "个分区");
    let size = v.bytes(topics().filter_map(|topic| topic.bytes).sum::<u64>());
    let at_least = if topics().any(|topic| topic.bytes.is_none()) { v.t("at least ", "至少 ") } else { "" };
    let unused = topics().filter(|topic| is_unused(topic)).count();
    html! {
        @if topics().next().is_some() && snapshot.is_limited {
            (tr!(v, "{partitions}.", "{partitions}。"))
        } @else if topics().next().is_some() {
            (tr!(v, "{partitions}, {at_least}{size} with all replicas.", "{partitions}，所有副本共 {at_least}{size}。"))
        }
        (overview::internal_partitions(v, snapshot)) " "
        @if snapshot.topics.iter().any(|topic| topic.troubled() > 0) {
            a href=(links::topics().with("show", "troubled")) { (v.t("Show the affected topics", "查看受影响的主题")) }
        } @else if unused > 0 {
            (v.counted(unused, "topic has|topics have", "个主题"))
            (v.t(" neither groups nor traffic. ", "既没有消费组，也没有流量。"))
            a href=(links::topics().with("show", "unused")) { (v.t("Show", "查看")) }
        }
    }
}

fn filters(v: &Visit) -> Html {
    let kinds = [
        ("", v.t("all but internal", "全部（不含内部）")),
        ("troubled", v.t("out of sync or offline", "未同步或离线")),
        ("unused", v.t("unused", "未使用")),
        ("own", v.t("with own configs", "有自定义配置")),
        ("internal", v.t("internal", "内部")),
    ];
    ui::filters(
        &v.url().without("q").without("show").without("page"),
        html! {
            (Field::text(v, "q", v.t("Name contains", "名称包含"))
                .placeholder(v.t("orders, or svc.*", "orders 或 svc.*"))
                .grow())
            (Field::select(v, "show", v.t("Show", "显示"), kinds))
            button { (v.t("Search", "搜索")) }
            (ui::action(v, &Url::new(CreateTopic::PATH), v.t("New topic…", "新建主题…")))
            @if !v.console.watcher.snapshot().is_kafka() {
                (ui::button(&Url::new(super::deleted::PATH), v.t("Restorable topics", "可恢复的主题")))
            }
        },
    )
}

/// Renders the bulk action buttons for the selected rows, and for all topics that match `pattern`.
fn bulk(v: &Visit, pattern: Option<&str>) -> Html {
    html! {
        p.buttons {
            span.soft { (v.t("Selected topics:", "所选主题：")) }
            button formaction=(Url::new(ChangeTopicConfig::PATH)) { (v.t("Change a config…", "修改配置…")) }
            button { (v.t("Delete…", "删除…")) }
        }
        @if let Some(pattern) = pattern {
            p.buttons {
                @let (shown, url) = (ui::name(pattern), |path| Url::new(path).with("name", pattern));
                span.soft { (say!(v, { "All that match " (shown) ":" }, { "所有匹配 " (shown) " 的主题：" })) }
                (ui::action(v, &url(ChangeTopicConfig::PATH), v.t("Configure all…", "全部配置…")))
                (ui::action(v, &url(DeleteTopics::PATH), v.t("Delete all…", "全部删除…")))
            }
        }
    }
}

fn table(v: &Visit, rows: &[&TopicSummary]) -> Html {
    let largest = rows.iter().filter_map(|topic| topic.bytes).max().unwrap_or(0).max(1);
    let size = |topic: &TopicSummary| match topic.bytes {
        Some(0) => html! { span.soft { (v.t("empty", "空")) } },
        Some(bytes) => html! { (v.bytes(bytes)) " " (ui::bar(bytes as f64 / largest as f64, Tone::Plain)) },
        None => html! { span.soft { (v.t("unknown", "未知")) } },
    };
    let rate = |rate: Option<f64>| rate.filter(|rate| *rate > 0.0).map(|rate| v.byte_rate(rate)).unwrap_or_default();
    let growth = |bytes: Option<u64>| bytes.filter(|bytes| *bytes > 0).map(|bytes| v.bytes(bytes)).unwrap_or_default();

    let table = Table::new(v, v.t("Topics", "主题"), rows.iter().copied())
        .text(v.t("Topic", "主题"), |topic| name_cell(v, topic))
        .sort("name", |topic| &topic.name)
        .number(v.t("Partitions", "分区"), |topic| v.number(topic.partitions.len()))
        .sort("partitions", |topic| topic.partitions.len())
        .number(v.t("Replicas", "副本"), |topic| v.number(topic.replication_factor()))
        .sort("replicas", |topic| topic.replication_factor())
        .number(v.t("Size", "大小"), size)
        .sort("size", |topic| topic.bytes)
        .number(v.t("Growth per day", "每日增长"), |topic| growth(topic.growth_per_day))
        .sort("growth", |topic| topic.growth_per_day)
        .number(v.t("Written", "写入"), |topic| rate(topic.rates.bytes_in))
        .sort("written", |topic| topic.rates.bytes_in)
        .number(v.t("Read", "读取"), |topic| rate(topic.rates.bytes_out))
        .sort("read", |topic| topic.rates.bytes_out)
        .prose(v.t("Producers", "生产者"), |topic| producers_cell(v, topic))
        .prose(v.t("Groups", "消费组"), |topic| {
            ui::first_of(v, NAMES_SHOWN, topic.groups.iter().map(|group| ui::group(group)))
        })
        .sorted("name")
        .empty(v.t("No topic matches.", "没有匹配的主题。"))
        .render();
    html! { div.topics { (table) } }
}

fn name_cell(v: &Visit, topic: &TopicSummary) -> Html {
    let trouble = [
        (topic.offline, Tone::Bad, v.t("offline", "离线")),
        (topic.below_min_isr, Tone::Bad, v.t("below min ISR", "低于最小 ISR")),
        (topic.under_replicated, Tone::Warn, v.t("out of sync", "未同步")),
    ];
    html! {
        @if !v.console.is_read_only {
            input.pick type="checkbox" name="name" value=(topic.name) aria-label=(topic.name);
        }
        b { (ui::topic(&topic.name)) }
        @if let Some((count, tone, text)) = trouble.into_iter().find(|(count, ..)| *count > 0) {
            " " (ui::tag(tone, format!("{} {text}", v.number(count))))
        }
        @if !topic.own_configs.is_empty() { " " (own_configs(topic)) }
    }
}

fn producers_cell(v: &Reader, topic: &TopicSummary) -> Html {
    let clients =
        std::collections::BTreeSet::from_iter(topic.producers.iter().filter_map(|one| one.client_id.as_ref()));
    ui::first_of(v, NAMES_SHOWN, clients.into_iter().map(|client| ui::text_up_to(client, 40)))
}

/// Renders the topic's config overrides below its name.
fn own_configs(topic: &TopicSummary) -> Html {
    let config =
        |(name, value): &(String, String)| format!("{name} {}", ui::plain_up_to(readable_value(name, value), 24));
    let text = Vec::from_iter(topic.own_configs.iter().map(config)).join(", ");
    html! { div.own.soft { span { (text) } } }
}

#[cfg(test)]
mod tests {
    use odradek_operations::insight::disks::TopicRetention;

    use super::*;

    #[test]
    fn a_topic_that_keeps_state_is_not_unused() {
        for (name, is_compacted, expected) in [
            ("a", Some(false), true),
            ("_schemas", Some(false), false),
            ("connect-configs", Some(true), false),
            ("with-unknown-configs", None, false),
        ] {
            let retention = is_compacted.map(|is_compacted| TopicRetention { is_compacted, ..Default::default() });
            let mut topic = TopicSummary { name: name.to_owned(), retention, ..Default::default() };
            topic.rates.records_in = Some(0.0);
            assert_eq!(is_unused(&topic), expected, "{name}");
        }
    }
}
