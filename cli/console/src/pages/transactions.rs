//! The transaction pages: open transactions and the groups that they block, hanging transactions, and the producers of
//! a topic.

mod hanging;
mod producers;
mod transaction;

use std::collections::{BTreeMap, BTreeSet};

use odradek_operations::cluster::BrokerClient;
use odradek_operations::cluster::lag::LagSurvey;
use odradek_operations::cluster::transactions::TransactionExtent;
use odradek_operations::insight::lag::{GroupLag, LagReason, OpenTransaction};
use odradek_proto::admin::TransactionDescription;

use crate::prelude::*;
use crate::watch::{ClusterPart, ClusterSnapshot};

/// The age from which an open transaction is highlighted as unusually long. It equals Kafka's default transaction
/// timeout.
const LONG_MS: i64 = 60_000;
const NAMES_SHOWN: usize = 3;
/// The maximum number of groups whose lag one page reads live from the cluster.
const READERS_MAX: usize = 200;

pub fn routes(routes: &mut Routes) {
    routes.page("/transactions", list);
    routes.page("/transactions/transaction", transaction::show);
    routes.page(hanging::PATH, hanging::show);
    routes.page(producers::PATH, producers::show);
    routes.action::<transaction::FenceProducer>();
    routes.action::<hanging::AbortHanging>();
}

pub fn count(v: &Visit) -> Option<(String, Tone)> {
    let open = &v.console.watcher.snapshot().transactions;
    let tone = if age_ms(v, open.first()?) >= LONG_MS { Tone::Warn } else { Tone::Plain };
    Some((v.number(open.len()), tone))
}

async fn list(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let mut held = BTreeMap::<i64, Vec<&GroupLag>>::new();
    for lag in snapshot.groups.iter().map(|group| &group.lag) {
        for producer_id in BTreeSet::from_iter(&lag.reached_producers) {
            held.entry(*producer_id).or_default().push(lag);
        }
    }
    let held_by = |open: &TransactionDescription| held.get(&open.producer_id).map_or(&[][..], Vec::as_slice);

    let table = Table::new(v, v.t("Open transactions", "未结束的事务"), &snapshot.transactions)
        .text(v.t("Owner", "所有者"), |open| owner(&open.transactional_id))
        .sort("owner", |open| &open.transactional_id)
        .text(v.t("State", "状态"), |open| state(v, &open.state))
        .number(
            v.t("Age", "已持续"),
            |open| html! { span.warn[age_ms(v, open) >= LONG_MS] { (v.span(age_ms(v, open))) } },
        )
        .sort("age", |open| age_ms(v, open))
        .number(v.t("Timeout", "超时"), |open| timeout(v, open))
        .number(v.t("Partitions", "分区"), |open| {
            v.number(open.topics.iter().map(|it| it.partitions.len()).sum::<usize>())
        })
        .prose(v.t("Topics", "主题"), |open| {
            ui::first_of(v, NAMES_SHOWN, open.topics.iter().map(|it| ui::topic(&it.topic)))
        })
        .prose(v.t("Blocks", "阻塞的消费组"), |open| group_links(v, held_by(open).iter().copied()))
        .sorted("age")
        .empty(v.t("Transactions appear here while they are open.", "事务在未结束期间会显示在这里。"));

    let long = snapshot.transactions.iter().filter(|open| age_ms(v, open) >= LONG_MS).take(NAMES_SHOWN);
    let mut concerns: Vec<Html> = long.map(|open| long_concern(v, open, held_by(open))).collect();
    concerns.extend(ownerless_concern(v, &snapshot));
    let gap = snapshot.outage().or(snapshot.gap(ClusterPart::Transactions));

    let lead = v.t(
        "Consumers with read_committed stop at the first record of an open transaction. A group without a commit is listed only if no record precedes the transaction.",
        "使用 read_committed 的消费者会停在未结束事务的第一条记录处。尚无提交的消费组，仅当该事务之前没有任何记录时才会列出。",
    );
    Ok(Page::new(v.t("Transactions", "事务"), headline(v, &snapshot)).lead(lead).body(html! {
        (tabs(v, "/transactions"))
        @if let Some(gap) = gap { (ui::notice(Tone::Warn, ui::message(&gap.message))) }
        @if !concerns.is_empty() { (ui::section(v.t("Needs attention", "需要处理"), "", ui::attention(concerns))) }
        (table.render())
    }))
}

fn headline(v: &Visit, snapshot: &ClusterSnapshot) -> Html {
    if !snapshot.is_fresh(ClusterPart::Transactions) {
        return html! { (v.t("The transactions cannot be read at present", "目前无法读取事务")) };
    }
    let Some(oldest) = snapshot.transactions.first() else {
        return html! { (v.t("No coordinator has an open transaction", "协调者上没有未结束的事务")) };
    };
    let name = ui::name(&oldest.transactional_id);
    let age = v.span_words(age_ms(v, oldest));
    match v.number(snapshot.transactions.len()) {
        _ if snapshot.transactions.len() == 1 => {
            say!(v, { "The transaction of " (name) " has been open for " (age) }, { (name) " 的事务已持续 " (age) })
        }
        count => say!(
            v,
            { (count) " transactions are open; the oldest, of " (name) ", for " (age) },
            { "有 " (count) " 个未结束的事务；最早的属于 " (name) "，已持续 " (age) }
        ),
    }
}

fn long_concern(v: &Visit, open: &TransactionDescription, held: &[&GroupLag]) -> Html {
    let name = owner(&open.transactional_id);
    let age = v.span_words(age_ms(v, open));
    let headline =
        say!(v, { (name) " has not ended its transaction for " (age) }, { (name) " 的事务已有 " (age) "未结束" });
    let detail = html! { @if !held.is_empty() { (holds_up(v, held.iter().copied())) " " } (outlook(v, open)) };
    ui::concern(Tone::Warn, v.t("long", "过长"), headline, detail, transaction::button(v, open))
}

/// Warns about lagging groups that are blocked by a transaction that no coordinator reports, and which may therefore be
/// hanging.
fn ownerless_concern(v: &Visit, snapshot: &ClusterSnapshot) -> Option<Html> {
    let waits = |lag: &&GroupLag| {
        lag.lag_ms >= Some(LONG_MS) && blocker(lag).is_some_and(|open| open.transactional_id.is_none())
    };
    let held: Vec<&GroupLag> = snapshot.groups.iter().map(|group| &group.lag).filter(waits).collect();
    let headline = v.t("A transaction may hang: no coordinator reports it", "可能有悬挂的事务：没有协调者报告它");
    let search = ui::button(&Url::new(hanging::PATH).with("silent", "1m"), v.t("Search", "查找"));
    (!held.is_empty())
        .then(|| ui::concern(Tone::Bad, v.t("hangs", "悬挂"), headline, holds_up(v, held.into_iter()), search))
}

fn tabs(v: &Visit, current: &str) -> Html {
    let tabs = [
        ("/transactions", v.t("Open", "未结束")),
        (hanging::PATH, v.t("Hanging", "悬挂")),
        (producers::PATH, v.t("Producers of a topic", "主题的生产者")),
    ];
    ui::tabs(v.t("Transactions", "事务"), tabs.map(|(path, text)| (Url::new(path), text, path == current)))
}

fn age_ms(v: &Visit, open: &TransactionDescription) -> i64 {
    open.started_at_ms.map_or(0, |started_ms| (v.now_ms - started_ms).max(0))
}

fn owner(id: &str) -> Html {
    html! { a href=(links::transaction(id)) { (ui::name(id)) } }
}

fn state(v: &Visit, state: &str) -> String {
    let words = match state {
        "Ongoing" => v.t("open", "进行中"),
        "PrepareCommit" => v.t("committing", "正在提交"),
        "PrepareAbort" | "PrepareEpochFence" => v.t("aborting", "正在中止"),
        "CompleteCommit" => v.t("committed", "已提交"),
        "CompleteAbort" => v.t("aborted", "已中止"),
        "Empty" => v.t("not started", "未开始"),
        other => other,
    };
    words.to_owned()
}

/// Formats a transaction's timeout. One that uses two-phase commit has a timeout of `i32::MAX`, and never times out.
fn timeout(v: &Visit, open: &TransactionDescription) -> String {
    if open.timeout_ms == i32::MAX { v.t("none", "无").to_owned() } else { v.span(i64::from(open.timeout_ms)) }
}

/// Describes how the transaction will end if no operator intervenes.
fn outlook(v: &Visit, open: &TransactionDescription) -> String {
    let left = v.span_words((i64::from(open.timeout_ms) - age_ms(v, open)).max(1000));
    match open.state.as_str() {
        "Ongoing" if open.timeout_ms == i32::MAX => {
            v.t("It uses two-phase commit, and never times out.", "它使用两阶段提交，不会超时。").to_owned()
        }
        "Ongoing" => tr!(
            v,
            "Its coordinator aborts it in {left}, unless it ends before.",
            "若仍未结束，协调者将在 {left}后中止它。"
        ),
        _ => v
            .t(
                "It is decided, and ends when each of its partitions has a leader.",
                "结果已确定，待所有分区都有 Leader 后即结束。",
            )
            .to_owned(),
    }
}

/// Returns the open transaction that blocks a group, if any.
fn blocker(lag: &GroupLag) -> Option<&OpenTransaction> {
    if let LagReason::OpenTransaction(open) = &lag.reason { Some(open) } else { None }
}

/// The groups that consume the topics to which a transaction has written.
#[derive(Default)]
struct TransactionReaders {
    /// The groups that are blocked at the transaction's first record.
    held: Vec<GroupLag>,
    others: Vec<String>,
}

impl TransactionReaders {
    async fn read(v: &Visit, brokers: &mut BrokerClient, producer_id: i64, topics: &[&str]) -> PageResult<Self> {
        let snapshot = v.console.watcher.ready().await;
        let mut names: BTreeSet<String> =
            topics.iter().filter_map(|name| snapshot.topic(name)).flat_map(|topic| topic.groups.clone()).collect();
        let waits = |lag: &GroupLag| lag.reached_producers.contains(&producer_id);
        let mut asked = Vec::from_iter(names.iter().cloned());
        asked.sort_by_cached_key(|name| !snapshot.group(name).is_some_and(|group| waits(&group.lag)));
        asked.truncate(READERS_MAX);
        // `LagSurvey::read` would read all groups if it were given no names.
        if asked.is_empty() {
            return Ok(Self::default());
        }
        let held: Vec<_> = LagSurvey::read(brokers, &asked, None).await?.groups.into_iter().filter(waits).collect();
        names.retain(|name| held.iter().all(|lag| lag.group != *name));
        Ok(Self { held, others: Vec::from_iter(names) })
    }

    /// Adds to a preview that aborting the transaction unblocks these groups.
    fn add_effect<P: Send + 'static>(&self, v: &Visit, preview: Preview<P>) -> Preview<P> {
        let groups = group_links(v, self.held.iter());
        let text = say!(
            v,
            { "This transaction no longer holds up " (groups) "." },
            { "此事务不再阻塞 " (groups) "。" }
        );
        if self.held.is_empty() { preview } else { preview.effect(Tone::Plain, v.t("groups", "消费组"), text) }
    }
}

fn holds_up<'a>(v: &Visit, held: impl ExactSizeIterator<Item = &'a GroupLag> + Clone) -> Html {
    let verb = holding_verb(v, held.clone());
    let groups = group_links(v, held);
    say!(v, { "It " (verb) " " (groups) "." }, { "它" (verb) " " (groups) "。" })
}

/// A group without a commit may have read past the transaction with `read_uncommitted`.
fn holding_verb<'a>(v: &Visit, mut held: impl Iterator<Item = &'a GroupLag>) -> &'static str {
    if held.all(|lag| lag.lag.is_some()) { v.t("holds up", "阻塞了") } else { v.t("may hold up", "可能阻塞了") }
}

fn group_links<'a>(v: &Visit, lags: impl ExactSizeIterator<Item = &'a GroupLag>) -> Html {
    ui::first_of(v, NAMES_SHOWN, lags.map(|lag| ui::group(&lag.group)))
}

/// Formats the total size of transactions as `12 records`, `at most 12 records` or `an unknown number of records`.
fn records(v: &Visit, extents: &[Option<TransactionExtent>]) -> String {
    let Some(extents) = extents.iter().copied().collect::<Option<Vec<_>>>() else {
        return v.t("an unknown number of records", "数量未知的记录").to_owned();
    };
    let count = v.counted(extents.iter().map(|extent| extent.records).sum::<i64>(), "record", "条记录");
    if extents.iter().all(|extent| extent.is_exact) { count } else { tr!(v, "at most {count}", "最多 {count}") }
}

/// Renders a warning about partitions that could not be read, if there are any.
fn gaps_notice(v: &Visit, gaps: &[ClientError]) -> Html {
    let count = v.counted(gaps.len(), "partition", "个分区");
    html! {
        @if let Some(gap) = gaps.first() {
            @let text = tr!(v, "{count} could not be read: ", "有 {count}无法读取：");
            (ui::notice(Tone::Warn, html! { (text) (ui::message(&gap.message)) }))
        }
    }
}
