//! The page of one transactional ID, and the action that aborts its transaction and fences its producer.

use odradek_operations::cluster::ClusterCall;
use odradek_operations::cluster::transactions::{self, PartitionProducer, ProducerSurvey};
use odradek_proto::admin::FenceProducersRequest;

use super::*;

/// The age from which an open transaction counts as stalled. A healthy producer ends a younger one before a user could
/// confirm a preview.
const STALLED_MS: i64 = 10_000;

/// The current state of one transactional ID, read live from the cluster.
struct TransactionFacts {
    described: TransactionDescription,
    /// The partitions to which the open transaction has written, each with the extent of its records if that is known.
    written: Vec<(PartitionProducer, Option<TransactionExtent>)>,
    gaps: Vec<ClientError>,
    readers: TransactionReaders,
}

impl TransactionFacts {
    async fn read(v: &Visit) -> PageResult<Self> {
        let mut brokers = v.cluster().await?.brokers().await?;
        let described = transactions::describe(&mut brokers, transactional_id(v)?).await?;
        let mut survey = ProducerSurvey::read(&mut brokers, described.topics.clone()).await?;
        survey.producers.retain(|one| {
            one.producer.producer_id == described.producer_id && one.producer.transaction_start_offset.is_some()
        });
        let extents = survey.extents(&mut brokers).await?;
        let topics: Vec<&str> = described.topics.iter().map(|one| one.topic.as_str()).collect();
        let readers = TransactionReaders::read(v, &mut brokers, described.producer_id, &topics).await?;
        Ok(Self { described, written: survey.producers.into_iter().zip(extents).collect(), gaps: survey.gaps, readers })
    }

    fn is_ongoing(&self) -> bool {
        self.described.state == "Ongoing"
    }

    fn records(&self, v: &Visit) -> String {
        let unknown = self.gaps.iter().map(|_| None);
        records(v, &self.written.iter().map(|(_, extent)| *extent).chain(unknown).collect::<Vec<_>>())
    }

    fn partitions(&self, v: &Visit) -> Html {
        let first = |one: &PartitionProducer| {
            let offset = one.producer.transaction_start_offset.unwrap_or_default();
            html! { a href=(links::record(&one.topic, one.partition, offset)) { (v.number(offset)) } }
        };
        let behind = |(one, extent): &(PartitionProducer, Option<TransactionExtent>)| {
            let offsets = extent.zip(one.producer.transaction_start_offset).map(|(it, start)| it.end_offset - start);
            offsets.map_or_else(|| "?".to_owned(), |offsets| v.number(offsets))
        };

        Table::new(v, v.t("Partitions", "分区"), &self.written)
            .text(v.t("Topic", "主题"), |(one, _)| ui::topic(&one.topic))
            .number(v.t("Partition", "分区"), |(one, _)| one.partition)
            .number(v.t("First offset", "起始位移"), |(one, _)| first(one))
            .number(v.t("Written", "已写入"), |(_, extent)| records(v, &[*extent]))
            .number(v.t("Offsets held back", "被阻塞的位移数"), behind)
            .text(v.t("Last write", "最近写入"), |(one, _)| v.time(one.producer.last_timestamp_ms))
            .empty(v.t("No partition has records of an open transaction.", "没有分区含有未结束事务的记录。"))
            .render()
    }
}

fn transactional_id(v: &Visit) -> PageResult<&str> {
    match v.required("id")? {
        id if id.len() <= i16::MAX as usize => Ok(id),
        _ => Err(PageError::invalid(v.t("A transactional id has at most 32,767 bytes.", "事务 ID 最长 32,767 字节。"))),
    }
}

pub fn button(v: &Visit, described: &TransactionDescription) -> Html {
    let label = match described.state.as_str() {
        "Ongoing" => v.t("Abort and fence…", "中止并隔离…"),
        _ => v.t("Fence…", "隔离…"),
    };
    ui::action(v, &Url::new(FenceProducer::PATH).with("id", &described.transactional_id), label)
}

pub async fn show(v: &Visit) -> PageResult {
    let facts = TransactionFacts::read(v).await?;
    let TransactionFacts { described, readers, .. } = &facts;
    let name = ui::name(&described.transactional_id);
    let age = v.span_words(age_ms(v, described));
    let is_open = facts.is_ongoing() || described.state.starts_with("Prepare");
    let groups = v.counted(readers.held.len(), "group", "个消费组");
    let verb = super::holding_verb(v, readers.held.iter());

    let headline = match (is_open, readers.held.is_empty()) {
        (false, _) => say!(v, { (name) " has no open transaction" }, { (name) " 没有未结束的事务" }),
        (true, true) => {
            say!(v, { "The transaction of " (name) " has been open for " (age) }, { (name) " 的事务已持续 " (age) })
        }
        (true, false) => say!(
            v,
            { "The transaction of " (name) " has been open for " (age) " and " (verb) " " (groups) },
            { (name) " 的事务已持续 " (age) "，" (verb) " " (groups) }
        ),
    };

    let id = described.producer_id;
    let epoch = described.producer_epoch;
    let mut rows = vec![
        (v.t("State", "状态"), html! { (state(v, &described.state)) }),
        (v.t("Producer", "生产者"), html! { (tr!(v, "{id} in epoch {epoch}", "{id}，纪元 {epoch}")) }),
        (v.t("Coordinator", "协调者"), ui::broker(described.coordinator)),
        (v.t("Timeout", "超时"), html! { (timeout(v, described)) }),
    ];
    rows.extend(described.started_at_ms.map(|started_ms| (v.t("Started", "开始时间"), v.time(started_ms))));

    let lead = if is_open { outlook(v, described) } else { String::new() };
    Ok(Page::new(ui::plain(&described.transactional_id), headline).lead(lead).body(html! {
        (gaps_notice(v, &facts.gaps))
        (ui::section(v.t("Owner", "所有者"), button(v, described), ui::facts(rows)))
        @if is_open {
            (ui::section(v.t("Partitions", "分区"), "", facts.partitions(v)))
            (ui::section(v.t("Groups that have reached it", "已到达该事务的消费组"), "", held_groups(v, readers)))
        }
    }))
}

fn held_groups(v: &Visit, readers: &TransactionReaders) -> Html {
    let table = Table::new(v, v.t("Groups that have reached it", "已到达该事务的消费组"), &readers.held)
        .text(v.t("Group", "消费组"), |lag| ui::group(&lag.group))
        .number(v.t("Lag in records", "落后记录数"), |lag| lag.lag.map(|lag| v.number(lag)).unwrap_or_default())
        .number(v.t("Lag in time", "落后时间"), |lag| lag.lag_ms.map(|ms| v.span(ms)).unwrap_or_default())
        .prefix("groups")
        .empty(v.t("No running group has committed up to this transaction.", "没有运行中的消费组提交到此事务处。"));
    html! {
        (table.render())
        @if !readers.others.is_empty() {
            p.soft {
                (v.t("Other groups of these topics: ", "这些主题的其他消费组："))
                (ui::first_of(v, NAMES_SHOWN, readers.others.iter().map(|group| ui::group(group))))
            }
        }
    }
}

pub struct FenceProducer;

pub struct FencePlan {
    id: String,
    /// The start time of the previewed transaction, if it was stalled. The fence is then refused unless that same
    /// transaction is still open.
    stalled_since_ms: Option<i64>,
}

impl Action for FenceProducer {
    const PATH: &str = "/transactions/fence";
    const NAME: &str = "transaction.fence";
    type Plan = FencePlan;

    async fn preview(v: &Visit) -> PageResult<Preview<FencePlan>> {
        let facts = TransactionFacts::read(v).await?;
        let described = &facts.described;
        let id = &described.transactional_id;
        let name = ui::name(&described.transactional_id);
        let is_stalled = facts.is_ongoing() && age_ms(v, described) >= STALLED_MS;
        let plan = FencePlan { id: id.clone(), stalled_since_ms: described.started_at_ms.filter(|_| is_stalled) };
        let audit = format!("fence producer {} of {}, state {}", described.producer_id, ui::plain(id), described.state);

        let preview = if facts.is_ongoing() {
            let headline = say!(
                v,
                { "Abort the transaction of " (name) " and fence its producer" },
                { "中止 " (name) " 的事务并隔离其生产者" }
            );
            discarding(v, &facts, Preview::new(plan, headline, audit))
        } else {
            let kept = v.t(
                "No transaction is undecided now. One that starts before the fence is aborted.",
                "目前没有未决的事务。在隔离之前开始的事务会被中止。",
            );
            Preview::new(plan, say!(v, { "Fence the producer of " (name) }, { "隔离 " (name) " 的生产者" }), audit)
                .effect(Tone::Plain, v.t("records", "记录"), kept)
                .button(v.t("Fence the producer", "隔离生产者"))
        };

        let fenced = v.t(
            "The producer gets a fatal error with its next request. A new one with this id can start at once.",
            "该生产者的下一个请求会收到致命错误。使用相同 ID 的新生产者可以立即启动。",
        );
        Ok(preview
            .effect(Tone::Warn, v.t("fenced", "隔离"), fenced)
            .undo(v.t(
                "This cannot be undone. The application must restart its producer and send aborted records again.",
                "此操作无法撤销。应用需要重启生产者并重新发送被中止的记录。",
            ))
            .command(v.console.command_on(&["txn", "fence"], &[id], &[]))
            .facts(described.producer_id)
            .destructive(id)
            .back(links::transaction(id)))
    }

    async fn apply(v: &Visit, FencePlan { id, stalled_since_ms }: FencePlan) -> PageResult<Done> {
        let mut brokers = v.cluster().await?.brokers().await?;
        let present = transactions::describe(&mut brokers, &id).await?;
        if stalled_since_ms.is_some() && (present.state != "Ongoing" || present.started_at_ms != stalled_since_ms) {
            return Err(PageError::failed(v.t(
                "The transaction has ended since the preview, so its producer was not fenced.",
                "该事务在预览之后已经结束，因此没有隔离其生产者。",
            )));
        }

        let request = FenceProducersRequest { transactional_ids: vec![id.clone()], ..Default::default() };
        for row in request.through_brokers(&mut brokers).await?.transactions {
            transactions::checked(row)?;
        }
        v.console.watcher.refresh().await;
        let name = ui::name(&id);
        Ok(Done::new(
            links::transaction(&id),
            say!(v, { "The producer of " (name) " is fenced." }, { "已隔离 " (name) " 的生产者。" }),
        ))
    }
}

/// Adds the effects of aborting the open transaction.
fn discarding(v: &Visit, facts: &TransactionFacts, preview: Preview<FencePlan>) -> Preview<FencePlan> {
    let records = facts.records(v);
    let partitions = v.counted(facts.written.len() + facts.gaps.len(), "partition", "个分区");
    let discarded = html! {
        b { (tr!(v, "Discards {records} in {partitions}", "丢弃 {partitions}中的 {records}")) } br;
        span.soft {
            (v.t("Consumers with read_committed never receive them.", "使用 read_committed 的消费者不会收到它们。"))
        }
    };
    let mut preview = preview.effect(Tone::Bad, v.t("discarded", "丢弃"), discarded);

    if facts.described.topics.iter().any(|one| one.topic == "__consumer_offsets") {
        let text = v.t("The offsets that it was to commit are discarded too.", "它准备提交的消费位移也会被丢弃。");
        preview = preview.effect(Tone::Warn, v.t("offsets", "位移"), text);
    }
    if facts.described.timeout_ms == i32::MAX {
        let text = v.t(
            "It uses two-phase commit. Its other participants may have committed already.",
            "它使用两阶段提交，其他参与者可能已经提交。",
        );
        preview = preview.effect(Tone::Bad, v.t("two-phase", "两阶段"), text);
    }
    facts.readers.add_effect(v, preview).detail(facts.partitions(v)).button(v.t("Abort and fence", "中止并隔离"))
}
