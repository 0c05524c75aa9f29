//! The search for hanging transactions, which no coordinator will ever end, and the action that aborts one in a
//! partition.

use odradek_client::error::ErrorKind;
use odradek_client::text::units;
use odradek_operations::cluster::ClusterCall;
use odradek_operations::cluster::transactions::{PartitionProducer, ProducerSurvey};
use odradek_proto::admin::{AbortTransactionRequest, TopicPartitions};

use super::*;

pub const PATH: &str = "/transactions/hanging";
/// How long a producer must have been idle, by default, before its transaction is suspected of hanging. As in
/// `odradek txn find-hanging`, it is Kafka's default `transaction.max.timeout.ms`.
const SILENCE: &str = "15m";

pub async fn show(v: &Visit) -> PageResult {
    match search(v).await {
        Err(error) if error.concerns_input() => {
            let title = v.t("Hanging transactions", "悬挂的事务");
            Ok(Page::new(title, title).body(head(v)).with_error(&error))
        }
        result => result,
    }
}

fn head(v: &Visit) -> Html {
    let filters = html! {
        (Field::text(v, "topic", v.t("Topic", "主题")).placeholder(v.t("all", "全部")))
        (Field::text(v, "silent", v.t("No write for", "未写入时长")).value(SILENCE))
        (ui::submit(v.t("Search", "查找")))
    };
    html! { (tabs(v, PATH)) (ui::filters(&Url::new(PATH), filters)) }
}

async fn search(v: &Visit) -> PageResult {
    let silent = Some(v.param("silent")).filter(|text| !text.is_empty()).unwrap_or(SILENCE);
    let silent_ms = units::duration(silent).map(|duration| duration.as_millis() as i64);
    let silent_ms =
        silent_ms.map_err(|_| PageError::invalid(v.t("Enter a duration such as 15m.", "请输入时长，例如 15m。")))?;
    let topic = producers::topic(v)?;
    let selection = topic.map(|topic| TopicPartitions { topic: topic.to_owned(), partitions: Vec::new() });

    let mut brokers = v.cluster().await?.brokers().await?;
    let survey = ProducerSurvey::hanging(&mut brokers, selection, v.now_ms.saturating_sub(silent_ms)).await?;
    if let Some(gap) = survey.gaps.iter().find(|gap| topic.is_some() && gap.kind == ErrorKind::NotFound) {
        return Err(PageError::not_found(gap.message.clone()));
    }

    let headline = match (survey.producers.len(), survey.gaps.is_empty()) {
        (0, true) => v.t("No hanging transactions", "没有悬挂的事务").to_owned(),
        (0, false) => v.t("The search for hanging transactions is incomplete", "悬挂事务的查找未能完成").to_owned(),
        (count, _) => v.counted(count, "transaction hangs|transactions hang", "个事务处于悬挂状态"),
    };
    let lead = v.t(
        "A hanging transaction is open in a partition and unknown to its coordinator. It stops consumers with \
         read_committed, and compaction, until it is aborted.",
        "悬挂的事务在分区中未结束，而协调者并不知道它。在被中止之前，它会一直阻塞 read_committed 消费者和日志压缩。",
    );

    let same = ["txn", "find-hanging", "--longer-than", silent].map(str::to_owned).into_iter();
    let same: Vec<String> = same.chain(topic.map(|topic| format!("--topic={topic}"))).collect();
    Ok(Page::new(v.t("Hanging transactions", "悬挂的事务"), headline).lead(lead).body(html! {
        (head(v))
        (gaps_notice(v, &survey.gaps))
        @if !survey.producers.is_empty() { (table(v, &survey.producers)) }
        (ui::same(v, &v.console.command(same.iter().map(String::as_str))))
    }))
}

fn table(v: &Visit, hanging: &[PartitionProducer]) -> Html {
    let snapshot = v.console.watcher.snapshot();
    let held = |one: &PartitionProducer| {
        let readers = snapshot.topic(&one.topic).into_iter().flat_map(|topic| &topic.groups);
        let waits = |lag: &&GroupLag| blocker(lag).is_some_and(|open| open.producer_id == one.producer.producer_id);
        let held: Vec<_> = readers.filter_map(|name| Some(&snapshot.group(name)?.lag)).filter(waits).collect();
        group_links(v, held.into_iter())
    };
    let start = |one: &PartitionProducer| one.producer.transaction_start_offset.unwrap_or_default();
    let abort = |one: &PartitionProducer| {
        let url = Url::new(AbortHanging::PATH).with("topic", &one.topic).with("partition", one.partition);
        ui::action(v, &url.with("offset", start(one)), v.t("Abort…", "中止…"))
    };
    Table::new(v, v.t("Hanging transactions", "悬挂的事务"), hanging)
        .text(v.t("Topic", "主题"), |one| ui::topic(&one.topic))
        .number(v.t("Partition", "分区"), |one| one.partition)
        .number(v.t("Producer", "生产者"), |one| one.producer.producer_id)
        .number(v.t("First offset", "起始位移"), |one| v.number(start(one)))
        .text(v.t("Last write", "最近写入"), |one| v.time(one.producer.last_timestamp_ms))
        .prose(v.t("Blocks", "阻塞的消费组"), held)
        .text(v.t("Action", "操作"), abort)
        .render()
}

pub struct AbortHanging;

impl Action for AbortHanging {
    const PATH: &str = "/transactions/abort";
    const NAME: &str = "transaction.abort";
    type Plan = AbortTransactionRequest;

    async fn preview(v: &Visit) -> PageResult<Preview<AbortTransactionRequest>> {
        let (Some(topic), Some(partition), Some(offset)) =
            (producers::topic(v)?, v.parsed::<i32>("partition")?, v.parsed::<i64>("offset")?)
        else {
            return Err(PageError::invalid(
                v.t("Name a topic, a partition and an offset.", "请指定主题、分区和位移。"),
            ));
        };

        let partition_text = partition.to_string();
        let offset_text = offset.to_string();
        let plan = AbortTransactionRequest {
            topic: topic.to_owned(),
            partition: Some(partition),
            start_offset: Some(offset),
            ..Default::default()
        };

        // The dry run fails if the transaction's coordinator is still running it in this partition, because it is then
        // not hanging.
        let mut brokers = v.cluster().await?.brokers().await?;
        let dry_run = AbortTransactionRequest { validate_only: true, ..plan.clone() };
        let producer = dry_run.through_brokers(&mut brokers).await?.producer.unwrap_or_default();
        let producers = vec![PartitionProducer { topic: topic.to_owned(), partition, producer }];
        let records = records(v, &ProducerSurvey { producers, gaps: Vec::new() }.extents(&mut brokers).await?);
        let readers = TransactionReaders::read(v, &mut brokers, producer.producer_id, &[topic]).await?;

        let id = producer.producer_id;
        let place = ui::topic(topic);
        let last = v.time(producer.last_timestamp_ms);
        let headline = say!(
            v,
            { "Abort the hanging transaction in partition " (partition) " of " (place) },
            { "中止 " (place) " 分区 " (partition) " 中悬挂的事务" }
        );
        let discarded = html! {
            b { (tr!(v, "Discards {records}", "丢弃 {records}")) } br;
            span.soft {
                (say!(
                    v,
                    { "Producer " (id) " last wrote at " (last) "." },
                    { "生产者 " (id) " 最近写入于 " (last) "。" }
                ))
            }
        };
        let released = v.t(
            "Consumers with read_committed and compaction pass it. Other partitions do not change.",
            "read_committed 消费者和日志压缩可以越过它。其他分区不受影响。",
        );

        let preview =
            Preview::new(plan, headline, format!("abort producer {id} in {topic}-{partition} from offset {offset}"))
                .effect(Tone::Bad, v.t("discarded", "丢弃"), discarded)
                .effect(Tone::Plain, v.t("released", "解除"), released);
        let words = ["txn", "abort", "--start-offset", &offset_text].into_iter();
        let words = words.chain(topic.starts_with('-').then_some("--")).chain([topic, &partition_text]);
        Ok(readers
            .add_effect(v, preview)
            .undo(v.t("An abort cannot be undone.", "中止无法撤销。"))
            .command(v.console.command(words))
            .facts((id, producer.producer_epoch, producer.last_sequence))
            .destructive(topic)
            .button(v.t("Abort the transaction", "中止事务"))
            .back(Url::new(PATH)))
    }

    async fn apply(v: &Visit, request: AbortTransactionRequest) -> PageResult<Done> {
        request.through_brokers(&mut v.cluster().await?.brokers().await?).await?;
        Ok(Done::new(Url::new(PATH), v.t("The transaction is aborted.", "事务已中止。")))
    }
}
