//! The overview page: the cluster's health in one sentence, problems that need attention, traffic, nodes and recent
//! changes.
//!
//! The health and the tables of nodes come from the cluster watcher's snapshot, so they cost no request to brokers.

mod concerns;
mod nodes;

use odradek_operations::insight::health::DataSafety;

pub use self::concerns::of_history;
use crate::history::{SeriesMeasure, SeriesSubject};
use crate::pages::alarms;
use crate::pages::charts::SubjectCharts;
use crate::pages::timeline::{self, ChangeSubject};
use crate::prelude::*;
use crate::watch::{CLUSTER_WIDE_PARTS, ClusterSnapshot, HEALTH_PARTS, TopicSummary};

const CHANGES_MAX: usize = 8;
const INCIDENTS_MAX: usize = 4;
/// The maximum number of kinds of problems that the headline mentions.
const CLAUSES_MAX: usize = 3;

pub fn routes(routes: &mut Routes) {
    routes.page("/", show);
}

async fn show(v: &Visit) -> PageResult {
    let snapshot = &*v.console.watcher.ready().await;
    if !v.rights().may_describe {
        return Ok(of_own_topics(v, snapshot));
    }

    // Apache Kafka does not report the bytes that clients read, so chart the records written instead.
    let second = if snapshot.is_kafka() { SeriesMeasure::RecordsIn } else { SeriesMeasure::BytesOut };
    let traffic = [SeriesMeasure::BytesIn, second];
    let storage = [SeriesMeasure::Size, SeriesMeasure::UnderReplicated];
    let (charts, changes) = tokio::join!(
        SubjectCharts::read(v, SeriesSubject::Cluster),
        timeline::recent(v, ChangeSubject::All, CHANGES_MAX)
    );
    let (traffic, storage) = tokio::join!(
        charts.section(v, v.t("Traffic", "流量"), &traffic),
        charts.section(v, v.t("Stored data", "存储的数据"), &storage),
    );

    let timeline = html! { a href=(links::timeline()) { (v.t("Timeline", "时间线")) } };
    let (clause, alarms) = alarms::summary(v).unzip();
    Ok(summary(v, snapshot, clause).body(html! {
        (concerns::list(v, snapshot, alarms))
        (traffic)
        @if !snapshot.brokers.is_empty() { (nodes::brokers(v, snapshot)) }
        @if let Some(quorum) = &snapshot.quorum { (nodes::controllers(v, snapshot, quorum)) }
        (storage)
        (timeline::incidents(v, INCIDENTS_MAX))
        (ui::section(v.t("What changed", "最近的变更"), timeline, changes))
    }))
}

/// Builds the reduced overview for a user who lacks `Describe` on the cluster.
fn of_own_topics(v: &Visit, snapshot: &ClusterSnapshot) -> Page {
    let limits = v.t(
        "You see the topics and groups that your user may describe. Traffic, disks, controllers and alarms need the \
         permission `DESCRIBE` on the cluster.",
        "此处只显示你的用户有权查看的主题和消费组。流量、磁盘、控制器和告警需要集群的 `DESCRIBE` 权限。",
    );
    summary(v, snapshot, None).body(html! {
        (concerns::list(v, snapshot, None))
        (ui::notice(Tone::Plain, ui::message(limits)))
        p.actions {
            (ui::button(&links::topics(), v.t("Topics", "主题")))
            (ui::button(&links::groups(), v.t("Groups", "消费组")))
        }
    })
}

fn summary(v: &Visit, snapshot: &ClusterSnapshot, alarms: Option<String>) -> Page {
    Page::new(v.t("Overview", "概览"), headline(v, snapshot, alarms)).lead(lead(v, snapshot))
}

/// Builds the overview's headline: whether the data is safe, then the kinds of problems, and then the alarms.
fn headline(v: &Reader, snapshot: &ClusterSnapshot, alarms: Option<String>) -> String {
    let alarms = alarms.map(|clause| tr!(v, " {clause}.", "{clause}。")).unwrap_or_default();
    if snapshot.outage().is_some_and(|outage| outage.is_refusal) {
        return tr!(
            v,
            "The brokers refuse the console's login, so the state of the data is unknown.{alarms}",
            "Broker 拒绝了控制台的登录，数据状态未知。{alarms}"
        );
    }
    if snapshot.outage().is_some() {
        return tr!(
            v,
            "No broker responds, so the state of the data is unknown.{alarms}",
            "没有 Broker 响应，数据状态未知。{alarms}"
        );
    }
    let mut awaited = HEALTH_PARTS.iter().filter(|part| !(snapshot.is_limited && CLUSTER_WIDE_PARTS.contains(part)));
    if awaited.any(|part| !snapshot.read_parts.contains(part) && snapshot.gap(*part).is_none()) {
        return v.t("The console is reading the cluster.", "控制台正在读取集群。").into();
    }

    let safety = match snapshot.safety {
        DataSafety::Safe => v.t("All data is safe.", "所有数据都安全。"),
        DataSafety::SingleCopy => v.t("Some data has only one copy.", "部分数据只有一份副本。"),
        DataSafety::AtRisk => v.t("Some data is under-replicated.", "部分数据的副本不足。"),
        DataSafety::Unavailable => v.t("Some data cannot be read.", "部分数据无法读取。"),
        DataSafety::Lost => v.t("Records are lost, or may be.", "有记录已丢失或可能丢失。"),
        // A user without cluster permissions cannot query the controllers, which alone could confirm the brokers' view.
        DataSafety::Unknown if snapshot.is_limited && snapshot.findings.is_empty() => {
            v.t("The brokers report no problem with your topics.", "Broker 未报告你的主题有任何问题。")
        }
        DataSafety::Unknown => v.t("The state of the data is unknown.", "数据状态未知。"),
    };

    let mut clauses = concerns::clauses(v, snapshot);
    clauses.truncate(CLAUSES_MAX);
    if clauses.is_empty() {
        let is_known = snapshot.safety == DataSafety::Safe || snapshot.is_limited;
        return if is_known
            && alarms.is_empty()
            && snapshot.findings.is_empty()
            && concerns::shown_gaps(v, snapshot).is_empty()
        {
            tr!(v, "{safety} Nothing needs you.", "{safety}无需处理。")
        } else {
            format!("{safety}{alarms}")
        };
    }

    if v.is_chinese() {
        return format!("{safety}{}。{alarms}", clauses.join("，"));
    }
    let sentence = v.list(clauses);
    let (first, rest) = sentence.split_at(sentence.ceil_char_boundary(1));
    format!("{safety} {}{rest}.{alarms}", first.to_uppercase())
}

fn lead(v: &Reader, snapshot: &ClusterSnapshot) -> Html {
    if snapshot.brokers.is_empty() {
        return html! {};
    }
    let topics = || snapshot.topics.iter().filter(|topic| !topic.is_internal);
    let count = v.counted(topics().count(), "topic", "个主题");
    let partitions = v.counted(topics().map(|topic| topic.partitions.len()).sum::<usize>(), "partition", "个分区");
    let brokers = v.counted(snapshot.brokers.len(), "broker", "个 Broker");
    let groups = v.counted(snapshot.groups.len(), "group", "个消费组");
    let is_in_sync = snapshot.topics.iter().map(TopicSummary::troubled).sum::<usize>() == 0;
    html! {
        @if snapshot.is_kafka() { (v.t("Apache Kafka: ", "Apache Kafka：")) }
        (tr!(v, "{count} with {partitions} on {brokers}, and {groups}.", "{count}，共 {partitions}，位于 {brokers}；{groups}。"))
        (internal_partitions(v, snapshot))
        @if snapshot.outage().is_some() {
            (v.t(" These are the last known values.", "以上为最后已知的数值。"))
        } @else if is_in_sync && snapshot.safety == DataSafety::Safe && topics().next().is_some() {
            (v.t(" All replicas are in sync.", "所有副本均已同步。"))
        }
    }
}

/// Returns a sentence, with a leading space, on the partitions of internal topics. The totals of a page omit them, but
/// the counts of under-replicated and offline partitions do not.
pub fn internal_partitions(v: &Reader, snapshot: &ClusterSnapshot) -> String {
    let internal = snapshot.topics.iter().filter(|topic| topic.is_internal);
    let partitions: usize = internal.clone().map(|topic| topic.partitions.len()).sum();
    if partitions == 0 {
        return String::new();
    }
    let topics = v.counted(internal.count(), "internal topic", "个内部主题");
    let all: usize = snapshot.topics.iter().map(|topic| topic.partitions.len()).sum();
    let all = v.counted(all, "partition", "个分区");
    tr!(v, " With {topics}, the cluster has {all}.", "加上 {topics}，集群共有 {all}。")
}

#[cfg(test)]
mod tests {
    use odradek_operations::insight::ReaderClock;
    use odradek_operations::insight::disks::{DirectoryFacts, ReplicaFacts};
    use odradek_operations::insight::evidence::{BrokerState, NodeStates};
    use odradek_operations::insight::health::ClusterFacts;
    use odradek_operations::insight::quorum::QuorumHealth;

    use super::*;
    use crate::watch::GroupSummary;

    #[test]
    fn the_headline_names_the_safety_and_each_kind_of_problem() {
        let clicks = ReplicaFacts { topic: "clicks".into(), last_day_bytes: 41 << 30, ..Default::default() };
        let facts = ClusterFacts {
            nodes: NodeStates {
                brokers: [(1, BrokerState::Responding)].into(),
                quorum: Some(QuorumHealth { voters: 1, active: Some(1), ..Default::default() }),
                doubt: None,
            },
            topics: Some(Vec::new()),
            directories: vec![DirectoryFacts {
                free_bytes: Some(82 << 30),
                replicas: vec![clicks],
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut snapshot = ClusterSnapshot::default();
        let headlines = |snapshot: &_| {
            [Language::English, Language::Chinese].map(|one| headline(&Reader::fixed(one, 0), snapshot, None))
        };
        assert_eq!(headlines(&snapshot)[0], "The console is reading the cluster.");
        (snapshot.read_parts, snapshot.safety) = (HEALTH_PARTS.into(), facts.safety());
        assert_eq!(headlines(&snapshot)[0], "All data is safe. Nothing needs you.");
        let alarm = Some("1 alarm is firing".to_owned());
        let english = Reader::fixed(Language::English, 0);
        assert_eq!(headline(&english, &snapshot, alarm), "All data is safe. 1 alarm is firing.");
        snapshot.findings = facts.findings(0, ReaderClock { now_ms: 0, format: |_, _| String::new() });
        snapshot.groups =
            Vec::from_iter(["a", "b"].map(|name| GroupSummary { is_late: true, ..GroupSummary::named(name) }));
        assert_eq!(
            headlines(&snapshot),
            [
                "All data is safe. One disk is filling up and 2 groups are falling behind.",
                "所有数据都安全。1 块磁盘即将写满，2 个消费组落后。"
            ]
        );
    }
}
