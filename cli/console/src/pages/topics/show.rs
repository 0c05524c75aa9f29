//! The page of one topic: its health, charts, partitions, groups, producers and configs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::backup::contents::enables_tiering;
use odradek_operations::cluster::topics::logs;
use odradek_operations::cluster::topics::tiers::{self, PartitionTiers, ReportedLog};
use odradek_operations::insight::evidence::{BrokerState, NodeStates, PartitionState, StoredPartition};
use odradek_proto::admin::{DescribeTopicRequest, DescribeTopicResponse, OffsetPosition, PartitionProducers};

use super::configs::policy::LogPolicy;
use super::configs::{self, ConfigScope};
use super::delete::{DeleteTopics, EmptyTopic};
use super::resize::{AddPartitions, ChangeReplicas};
use super::selection::TopicSelection;
use crate::history::{SeriesMeasure, SeriesSubject};
use crate::pages::charts::SubjectCharts;
use crate::pages::cluster::elect::{ElectPreferred, ElectUnclean};
use crate::pages::cluster::reassign::MovePartition;
use crate::pages::timeline::{self, ChangeSubject};
use crate::prelude::*;
use crate::watch::{ClusterSnapshot, PartitionSummary, TopicSummary};

const CHANGES_SHOWN: usize = 5;
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

pub async fn show(v: &Visit) -> PageResult {
    let mut chosen = TopicSelection::read(v, &[v.required("name")?]).await?;
    let mut topic = chosen.only(v)?;
    let names = chosen.names();

    // A user who may only read or write the topic gets the page without its configs.
    let rows = match configs::of_topic(&mut chosen.brokers, &topic.name).await {
        Err(error) if error.is_denial() => Vec::new(),
        rows => rows?,
    };

    // Use a short timeout and ignore errors, so that an unresponsive leader only leaves its own partitions without
    // figures.
    chosen.brokers.timeout = LEADER_WAIT_MAX;
    let starts = logs::offsets(&mut chosen.brokers, &names, OffsetPosition::LogStart, None).await.unwrap_or_default();
    let ends = logs::offsets(&mut chosen.brokers, &names, OffsetPosition::LogEnd, None).await.unwrap_or_default();
    let states = logs::producers(&mut chosen.brokers, &names).await.unwrap_or_default();
    for (index, partition) in (0..).zip(&mut topic.partitions) {
        let at = (topic.name.clone(), index);
        partition.start_offset = starts.get(&at).copied().flatten();
        partition.end_offset = ends.get(&at).copied().flatten();
    }

    let values: BTreeMap<_, _> = rows.iter().filter_map(|row| Some((row.name.clone(), row.value.clone()?))).collect();
    let policy = LogPolicy::of(&values);
    let described = describe(&chosen, &topic, &values).await;
    let tiers = tiers_of(&topic, &described);
    let measures = [SeriesMeasure::BytesIn, SeriesMeasure::BytesOut, SeriesMeasure::RecordsIn, SeriesMeasure::Size];
    let charts = SubjectCharts::read(v, SeriesSubject::topic(&topic))
        .await
        .section(v, v.t("Traffic and size", "流量与大小"), &measures)
        .await;
    let changes = timeline::recent(v, ChangeSubject::Topic(&topic.name), CHANGES_SHOWN).await;

    let body = html! {
        @if !described.mirror.is_empty() { (mirror_notice(v, &described.mirror)) }
        (buttons(v, &topic))
        (charts)
        (partitions(v, &topic, &policy, &tiers, &chosen.snapshot.nodes))
        div.two { (groups(v, &topic, &chosen.snapshot)) (producers(v, &topic, &chosen.snapshot, &states)) }
        @if rows.is_empty() {
            @let english = "The configs need the permission `DESCRIBE_CONFIGS` on this topic.";
            @let text = ui::message(v.t(english, "查看配置需要此主题的 `DESCRIBE_CONFIGS` 权限。"));
            (ui::section(v.t("Configs", "配置"), "", html! { p.empty { (text) } }))
        } @else {
            (configs::table::section(v, &ConfigScope::Topics(names), &rows, chosen.snapshot.is_kafka()))
        }
        (ui::section(v.t("What changed", "最近变更"), "", changes))
    };
    let page = Page::new(&topic.name, headline(v, &topic, &policy, &chosen.snapshot.nodes)).style(super::STYLE);
    Ok(page.lead(summary(v, &topic, &tiers, (!rows.is_empty()).then_some(&policy))).body(body))
}

/// Fetches the details that only the controllers know, such as the topic's mirror and its remote storage. Returns an
/// empty response if they do not respond.
async fn describe(
    chosen: &TopicSelection,
    topic: &TopicSummary,
    configs: &BTreeMap<String, String>,
) -> DescribeTopicResponse {
    let snapshot = &chosen.snapshot;
    let may_be_mirrored = !snapshot.is_kafka() && snapshot.nodes.quorum.as_ref().is_some_and(|it| it.active.is_some());
    // Empty `configs` mean that the user may not read them, so the topic might still be tiered.
    if !may_be_mirrored && !configs.is_empty() && !enables_tiering(configs) {
        return DescribeTopicResponse::default();
    }
    let Ok(mut admin) = chosen.client.within(LEADER_WAIT_MAX).admin() else { return DescribeTopicResponse::default() };
    let request = DescribeTopicRequest { name: topic.name.clone(), min_metadata_offset: Some(0) };
    admin.call(&topic.name, request).await.unwrap_or_default()
}

fn mirror_notice(v: &Reader, mirror: &str) -> Html {
    html! {
        p {
            (v.t("This topic is a copy, and refuses producers until its promotion. Its mirror is ", "此主题是镜像副本，提升之前拒绝生产者写入。所属镜像："))
            a href=(links::mirror(mirror)) { (ui::name(mirror)) }
            (v.t(".", "。"))
        }
    }
}

/// Returns the tiered storage figures of each partition, in partition order. Empty unless the topic is tiered.
fn tiers_of(topic: &TopicSummary, described: &DescribeTopicResponse) -> Vec<PartitionTiers> {
    if !tiers::is_tiered(described) {
        return Vec::new();
    }
    let figures = described.partitions.iter().zip(&topic.partitions).map(|(described, log)| {
        let log = ReportedLog { log_start: log.start_offset, high_watermark: log.end_offset, local_bytes: log.bytes };
        PartitionTiers::new(described, log)
    });
    figures.collect()
}

fn state(partition: &PartitionSummary, policy: &LogPolicy, nodes: &NodeStates) -> PartitionState {
    let PartitionSummary { leader, isr, replicas, .. } = partition;
    nodes.partition(StoredPartition {
        leader: *leader,
        isr: isr.iter().copied(),
        copies: replicas.len(),
        min_isr: policy.min_isr,
    })
}

fn state_tag(v: &Reader, state: PartitionState) -> Html {
    match state {
        PartitionState::InSync => html! { span.soft { (v.t("in sync", "已同步")) } },
        PartitionState::Unconfirmed => ui::tag(Tone::Plain, v.t("unknown", "未知")),
        PartitionState::UnderReplicated => ui::tag(Tone::Warn, v.t("out of sync", "未同步")),
        PartitionState::BelowMinIsr => ui::tag(Tone::Bad, v.t("below min ISR", "低于最小 ISR")),
        PartitionState::Offline => ui::tag(Tone::Bad, v.t("no leader", "没有 Leader")),
    }
}

fn records(partition: &PartitionSummary) -> Option<i64> {
    Some((partition.end_offset? - partition.start_offset?).max(0))
}

fn headline(v: &Reader, topic: &TopicSummary, policy: &LogPolicy, nodes: &NodeStates) -> Html {
    let health = || topic.partitions.iter().map(|partition| state(partition, policy, nodes));
    let worst = health().max().unwrap_or(PartitionState::InSync);
    let count = v.counted(health().filter(|one| *one == worst).count(), "partition", "个分区");
    let text = match (worst, topic.partitions.iter().map(records).sum::<Option<i64>>()) {
        (PartitionState::Offline, _) => tr!(v, "has {count} without a leader", "有 {count}没有 Leader"),
        (PartitionState::BelowMinIsr, _) => {
            tr!(v, "refuses writes with acks=all in {count}", "有 {count}拒绝 acks=all 的写入")
        }
        (PartitionState::UnderReplicated, _) => {
            tr!(v, "has replicas out of sync in {count}", "有 {count}的副本未同步")
        }
        (PartitionState::Unconfirmed, _) => v.t("has replicas whose state is unknown", "的副本状态未知").to_owned(),
        (PartitionState::InSync, None) => v.t("has leaders that do not respond", "有 Leader 没有响应").to_owned(),
        (PartitionState::InSync, Some(0)) => v.t("is empty", "是空的").to_owned(),
        (PartitionState::InSync, Some(records)) => {
            let records = v.counted(records, "record", "条记录");
            // Compaction leaves gaps between offsets, so the count is only an upper bound.
            let up_to = if policy.compacts { v.t("up to ", "最多 ") } else { "" };
            tr!(v, "holds {up_to}{records}, all replicas in sync", "有 {up_to}{records}，所有副本均已同步")
        }
    };
    html! { (ui::name(&topic.name)) " " (text) }
}

fn summary(v: &Reader, topic: &TopicSummary, tiers: &[PartitionTiers], policy: Option<&LogPolicy>) -> Html {
    let partitions = v.counted(topic.partitions.len(), "partition", "个分区");
    let counts = || topic.partitions.iter().map(|partition| partition.replicas.len());
    let least = counts().min().unwrap_or(0);
    let most = counts().max().unwrap_or(0);
    let from = if least < most { tr!(v, "{least} to ", "{least} 至 ") } else { String::new() };
    let replicas = from + &v.counted(most, "replica", "个副本");
    let remote_bytes = tiers.iter().filter_map(|tiers| tiers.remote_bytes).reduce(i64::saturating_add);
    html! {
        (tr!(v, "{partitions} with {replicas}", "{partitions}，{replicas}"))
        @if let Some(size) = topic.bytes.map(|bytes| v.bytes(bytes)) {
            @if tiers.is_empty() { (tr!(v, ", {size} in all", "，共 {size}")) }
            @else { (tr!(v, ", {size} on disks", "，磁盘上共 {size}")) }
        }
        @if let Some(size) = remote_bytes.map(|bytes| v.bytes(bytes)) {
            (tr!(v, ", {size} in remote storage", "，远程存储中 {size}"))
        }
        (v.t(". ", "。"))
        @if let Some(policy) = policy { (policy.retention_text(v)) " " }
        @if topic.is_internal { (v.t("The cluster keeps its own state here. ", "集群把自身状态保存在这里。")) }
        "ID " code { (topic.id) }
    }
}

fn buttons(v: &Visit, topic: &TopicSummary) -> Html {
    let action = |path: &'static str, label| ui::action(v, &Url::new(path).with("name", &topic.name), label);
    let any = |is_meant: fn(&PartitionSummary) -> bool| topic.partitions.iter().any(is_meant);
    html! {
        p.buttons {
            (ui::button(&links::messages(&topic.name), v.t("Messages", "消息")))
            @if any(|one| one.leader.is_none()) {
                (action(ElectUnclean::PATH, v.t("Unclean election…", "Unclean 选举…")))
            }
            @if any(|one| one.displaced().is_some()) {
                (action(ElectPreferred::PATH, v.t("Elect preferred leaders…", "选举首选 Leader…")))
            }
            @if !topic.is_internal { (action(AddPartitions::PATH, v.t("Add partitions…", "增加分区…"))) }
            (action(ChangeReplicas::PATH, v.t("Change replicas…", "更改副本数…")))
            @if !topic.is_internal { (action(EmptyTopic::PATH, v.t("Empty…", "清空…"))) }
            (action(DeleteTopics::PATH, v.t("Delete…", "删除…")))
        }
    }
}

fn partitions(
    v: &Visit,
    topic: &TopicSummary,
    policy: &LogPolicy,
    tiers: &[PartitionTiers],
    nodes: &NodeStates,
) -> Html {
    let rows: Vec<(usize, &PartitionSummary)> = topic.partitions.iter().enumerate().collect();
    let number = |number: Option<i64>| number.map(|number| v.number(number)).unwrap_or_default();
    let replicas = |index: usize, partition: &PartitionSummary| {
        let url = Url::new(MovePartition::PATH).with("name", &topic.name).with("partition", index);
        html! {
            @for (position, id) in partition.replicas.iter().enumerate() {
                @if position > 0 { ", " }
                @if nodes.broker(*id) == BrokerState::Silent { span.bad { (id) (v.t(" (down)", "（离线）")) } }
                @else if partition.isr.contains(id) { (id) } @else { span.warn { (id) (v.t(" (behind)", "（落后）")) } }
            }
            @if !v.console.is_read_only { " " a.aside href=(url) { (v.t("Move…", "迁移…")) } }
        }
    };
    let size = if tiers.is_empty() { v.t("Size", "大小") } else { v.t("Local size", "本地大小") };
    let remote_bytes = |index: usize| tiers.get(index).and_then(|tiers| tiers.remote_bytes);
    let upload_lag = |index: usize| tiers.get(index).and_then(|tiers| tiers.upload_lag_records);

    let mut table = Table::new(v, v.t("Partitions", "分区"), &rows)
        .text(v.t("Partition", "分区"), |row| row.0)
        .sort("partition", |row| row.0)
        .text(v.t("State", "状态"), |row| state_tag(v, state(row.1, policy, nodes)))
        .sort("state", |row| std::cmp::Reverse(state(row.1, policy, nodes)))
        .text(v.t("Leader", "Leader"), |row| row.1.leader.map(ui::broker).unwrap_or_default())
        .text(v.t("Replicas", "副本"), |row| replicas(row.0, row.1))
        .number(v.t("First offset", "起始位移"), |row| number(row.1.start_offset))
        .number(v.t("End offset", "末尾位移"), |row| number(row.1.end_offset))
        .number(v.t("Records", "记录数"), |row| number(records(row.1)))
        .sort("records", |row| records(row.1))
        .number(v.t("Written", "写入速率"), |row| {
            row.1.records_per_second.map(|rate| v.rate(rate)).unwrap_or_default()
        })
        .sort("rate", |row| row.1.records_per_second.map(|rate| (rate * 1e3) as u64))
        .number(size, |row| row.1.bytes.map(|bytes| v.bytes(bytes)).unwrap_or_default())
        .sort("size", |row| row.1.bytes);

    if !tiers.is_empty() {
        table = table
            .number(v.t("Remote size", "远程大小"), |row| {
                remote_bytes(row.0).map(|bytes| v.bytes(bytes)).unwrap_or_default()
            })
            .sort("remote", |row| remote_bytes(row.0))
            .number(v.t("Records to upload", "待上传记录数"), |row| number(upload_lag(row.0)))
            .sort("upload", |row| upload_lag(row.0));
    }
    ui::section(v.t("Partitions", "分区"), "", table.sorted("state").page_size(25).render())
}

fn groups(v: &Visit, topic: &TopicSummary, snapshot: &ClusterSnapshot) -> Html {
    let rows: Vec<_> = topic.groups.iter().filter_map(|group| snapshot.group(group)).collect();
    let table = Table::new(v, v.t("Groups", "消费组"), rows)
        .text(v.t("Group", "消费组"), |group| ui::group(&group.name))
        .number(v.t("Members", "成员"), |group| v.number(group.lag.members))
        .number(v.t("Behind, in all its topics", "落后（含其所有主题）"), |group| {
            html! { span.bad[group.is_late] { (group.lag.lag_ms.map(|ms| v.span(ms)).unwrap_or_default()) } }
        })
        .prefix("groups")
        .page_size(10)
        .empty(v.t("No group reads this topic.", "没有消费组读取此主题。"));
    ui::section(v.t("Groups", "消费组"), "", table.render())
}

fn producers(v: &Visit, topic: &TopicSummary, snapshot: &ClusterSnapshot, states: &[PartitionProducers]) -> Html {
    let states = || states.iter().flat_map(|partition| &partition.producers);
    let ids = BTreeSet::from_iter(states().map(|one| one.producer_id));
    let open = states().filter(|one| one.transaction_start_offset.is_some());
    let open = BTreeSet::from_iter(open.map(|one| one.producer_id));

    let nothing = if snapshot.is_kafka() {
        v.t("Apache Kafka does not report the clients that write.", "Apache Kafka 不报告正在写入的客户端。")
    } else {
        v.t("No client has written lately.", "最近没有客户端写入。")
    };
    let table = Table::new(v, v.t("Producers", "生产者"), &topic.producers)
        .text(v.t("Client", "客户端"), |one| {
            let client = one.client_id.as_deref().unwrap_or(v.t("others", "其他"));
            html! { (ui::text_up_to(client, 40)) " " span.soft { (ui::text(one.host.as_deref().unwrap_or_default())) } }
        })
        .number(v.t("Written", "写入"), |one| v.byte_rate(one.bytes_per_second))
        .number(v.t("Last", "最近"), |one| v.ago(snapshot.taken_ms - one.idle_ms as i64))
        .prefix("producers")
        .page_size(10)
        .empty(nothing);

    let body = html! {
        (table.render())
        @if !ids.is_empty() {
            p.soft {
                a href=(Url::new("/transactions/producers").with("topic", &topic.name)) {
                    (v.counted(ids.len(), "idempotent producer", "个幂等生产者"))
                }
                @if !open.is_empty() {
                    (v.t(", ", "，"))
                    a href=(links::transactions()) { (v.counted(open.len(), "open transaction", "个未结束的事务")) }
                }
            }
        }
    };
    ui::section(v.t("Producers", "生产者"), "", body)
}
