//! The producers of a topic: the clients that are writing now, and the producer IDs for which its leaders keep state.

use odradek_client::error::ErrorKind;
use odradek_operations::cluster::transactions::{self, ProducerSurvey};
use odradek_proto::admin::TopicPartitions;

use super::*;
use crate::watch::ProducerSummary;

pub const PATH: &str = "/transactions/producers";

/// The state of one producer ID, aggregated over all partitions of a topic.
#[derive(Default)]
struct TopicProducer {
    id: i64,
    epoch: i32,
    partitions: usize,
    /// The number of partitions in which the producer has an open transaction.
    open: usize,
    last_write_ms: i64,
}

/// Returns the request's `topic` parameter, or `None` if it is empty.
pub fn topic(v: &Visit) -> PageResult<Option<&str>> {
    match v.param("topic").trim() {
        "" => Ok(None),
        topic if topic.len() <= odradek_common::topic_name::LENGTH_MAX => Ok(Some(topic)),
        _ => {
            Err(PageError::invalid(v.t("The name of a topic has at most 249 characters.", "主题名称最长 249 个字符。")))
        }
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let title = v.t("Producers", "生产者");
    let fields = html! { (Field::text(v, "topic", v.t("Topic", "主题")).required()) (ui::submit(v.t("Show", "查看"))) };
    let head = html! { (tabs(v, PATH)) (ui::filters(&Url::new(PATH), fields)) };
    let Some(topic) = topic(v)? else {
        return Ok(Page::new(title, v.t("Name a topic to see its producers", "输入主题以查看其生产者")).body(head));
    };

    let name = ui::name(topic);
    let mut brokers = v.cluster().await?.brokers().await?;
    let selection = vec![TopicPartitions { topic: topic.to_owned(), partitions: Vec::new() }];
    let survey = ProducerSurvey::read(&mut brokers, selection).await?;
    if survey.gaps.iter().any(|gap| gap.kind == ErrorKind::NotFound) {
        return Ok(Page::new(title, say!(v, { "There is no topic " (name) }, { "主题 " (name) " 不存在" }))
            .body(head)
            .status(404));
    }

    let producers = by_id(&survey);
    let owners = transactions::owners(&mut brokers, producers.iter().map(|one| one.id).collect()).await;
    let snapshot = v.console.watcher.ready().await;
    let clients = snapshot.topic(topic).map_or(&[][..], |topic| &topic.producers);

    let count = v.counted(producers.len(), "producer id", "个生产者 ID");
    let headline = match producers.iter().map(|one| one.last_write_ms).max().map(|at_ms| v.ago(at_ms)) {
        Some(ago) => {
            say!(
                v,
                { (name) " has " (count) "; the last write was " (ago) },
                { (name) " 有 " (count) "，最近写入于 " (ago) }
            )
        }
        None if clients.is_empty() => say!(v, { (name) " has no known producer" }, { (name) " 没有已知的生产者" }),
        None => say!(v, { "The producers of " (name) " are not idempotent" }, { (name) " 的生产者未启用幂等" }),
    };
    let lead = v.t(
        "Leaders remember idempotent and transactional producers, by default for a day after their last write.",
        "Leader 会记住幂等和事务生产者，默认保留到其最近一次写入后一天。",
    );
    Ok(Page::new(title, headline).lead(lead).body(html! {
        (head)
        (gaps_notice(v, &survey.gaps))
        @if let Err(error) = &owners { (ui::notice(Tone::Warn, ui::message(&error.message))) }
        (ui::section(v.t("Producer ids", "生产者 ID"), "", id_table(v, &producers, &owners.unwrap_or_default())))
        (ui::section(v.t("Clients that write", "正在写入的客户端"), "", client_table(v, clients, snapshot.is_kafka())))
        (ui::same(v, &v.console.command_on(&["topic", "producers"], &[topic], &[])))
    }))
}

fn by_id(survey: &ProducerSurvey) -> Vec<TopicProducer> {
    let mut producers = BTreeMap::<i64, TopicProducer>::new();
    for found in survey.producers.iter().map(|one| &one.producer) {
        let sum = producers.entry(found.producer_id).or_default();
        (sum.id, sum.epoch) = (found.producer_id, sum.epoch.max(found.producer_epoch));
        sum.partitions += 1;
        sum.open += usize::from(found.transaction_start_offset.is_some());
        sum.last_write_ms = sum.last_write_ms.max(found.last_timestamp_ms);
    }
    producers.into_values().collect()
}

fn id_table(v: &Visit, producers: &[TopicProducer], owners: &BTreeMap<i64, String>) -> Html {
    let open = |one: &TopicProducer| match v.counted(one.open, "partition", "个分区") {
        _ if one.open == 0 => String::new(),
        count => tr!(v, "open in {count}", "在 {count}中未结束"),
    };
    Table::new(v, v.t("Producer ids", "生产者 ID"), producers)
        .number(v.t("Producer", "生产者"), |one| one.id)
        .sort("id", |one| one.id)
        .number(v.t("Epoch", "纪元"), |one| one.epoch)
        .text(v.t("Transactional id", "事务 ID"), |one| owners.get(&one.id).map(|id| owner(id)).unwrap_or_default())
        .text(v.t("Transaction", "事务"), open)
        .number(v.t("Partitions", "分区"), |one| v.number(one.partitions))
        .number(v.t("Last write", "最近写入"), |one| v.time(one.last_write_ms))
        .sort("written", |one| one.last_write_ms)
        .sorted("written")
        .empty(v.t("No idempotent or transactional producer has written lately.", "最近没有幂等或事务生产者写入。"))
        .render()
}

fn client_table(v: &Visit, clients: &[ProducerSummary], is_kafka: bool) -> Html {
    let empty = if is_kafka {
        v.t("Apache Kafka does not report the clients of a topic.", "Apache Kafka 不提供主题的客户端信息。")
    } else {
        v.t("No client has written lately.", "最近没有客户端写入。")
    };
    Table::new(v, v.t("Clients that write", "正在写入的客户端"), clients)
        .text(v.t("Client", "客户端"), |one| ui::name(one.client_id.as_deref().unwrap_or("?")))
        .text(v.t("Host", "主机"), |one| ui::text(one.host.as_deref().unwrap_or("?")))
        .number(v.t("Records", "记录"), |one| v.rate(one.records_per_second))
        .number(v.t("Bytes", "字节"), |one| v.byte_rate(one.bytes_per_second))
        .number(v.t("Idle for", "空闲"), |one| v.span(one.idle_ms as i64))
        .prefix("clients")
        .empty(empty)
        .render()
}
