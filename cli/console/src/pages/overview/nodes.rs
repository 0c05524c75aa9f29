//! The overview's tables of brokers and controllers, and the skew between brokers.

use odradek_common::config::HostPort;
use odradek_operations::insight::disks::{DAY_MS, FORECAST_DAYS};
use odradek_operations::insight::evidence::BrokerState;
use odradek_operations::insight::skew::BrokerSkew;
use odradek_proto::admin::ControllerStatus;

use crate::pages::cluster::controller_role;
use crate::prelude::*;
use crate::watch::{BrokerSummary, ClusterPart, ClusterSnapshot, DiskSummary, QuorumSummary};

/// A disk-full forecast that is further away than this shows only the month.
const DATED_MS: i64 = 60 * DAY_MS;
const UNKNOWN: &str = "–";

pub fn brokers(v: &Visit, snapshot: &ClusterSnapshot) -> Html {
    let rate = |rate: Option<f64>| rate.map_or_else(|| UNKNOWN.to_owned(), |rate| v.byte_rate(rate));
    let mut table = Table::new(v, v.t("Brokers", "Broker"), &snapshot.brokers)
        .prefix("brokers")
        .text("Broker", |broker| name(v, broker, snapshot))
        .sort("id", |broker| broker.id);
    if snapshot.brokers.iter().any(|broker| broker.rack.is_some()) {
        table = table.text(v.t("Rack", "机架"), |broker| ui::text(broker.rack.as_deref().unwrap_or(UNKNOWN)));
    }
    table = table
        .number(v.t("Leaders", "Leader 数"), |broker| v.number(broker.leaders))
        .sort("leaders", |broker| broker.leaders)
        .number(v.t("Size", "数据量"), |broker| {
            broker.bytes.map_or_else(|| UNKNOWN.to_owned(), |bytes| v.bytes(bytes))
        })
        .sort("bytes", |broker| broker.bytes)
        .number(v.t("Written", "写入"), move |broker| rate(broker.rates.bytes_in))
        .sort("written", |broker| broker.rates.bytes_in);

    if !snapshot.is_kafka() {
        table = table
            .number(v.t("Read", "读取"), move |broker| rate(broker.rates.bytes_out))
            .sort("read", |broker| broker.rates.bytes_out);
    }

    let has_forecast =
        [ClusterPart::Offsets, ClusterPart::Configs].iter().all(|part| snapshot.read_parts.contains(part));
    let table = table
        .text(v.t("Disk", "磁盘"), |broker| per_disk(broker, |disk| used(v, disk, broker.disks.len() > 1)))
        .text(v.t("Full", "预计写满"), move |broker| per_disk(broker, |disk| full_on(v, disk, has_forecast)));
    let cluster = html! { a href=(links::cluster()) { (v.t("Cluster", "集群")) } };
    ui::section(v.t("Brokers", "Broker"), cluster, html! { (table.render()) (skew(v, snapshot)) })
}

fn name(v: &Reader, broker: &BrokerSummary, snapshot: &ClusterSnapshot) -> Html {
    html! {
        (ui::broker(broker.id)) " " span.faint { (ui::text(&broker.address)) }
        @match snapshot.nodes.broker(broker.id) {
            BrokerState::Responding => {}
            BrokerState::Unchecked => { " " (ui::tag(Tone::Plain, v.t("unknown", "未知"))) }
            BrokerState::CutOff => { " " (ui::tag(Tone::Bad, v.t("fenced", "已隔离"))) }
            BrokerState::Down | BrokerState::Silent => { " " (ui::tag(Tone::Bad, v.t("down", "已离线"))) }
        }
    }
}

/// Renders one line per disk of a broker, or a dash if the broker is down or its disks are unknown.
fn per_disk(broker: &BrokerSummary, line: impl Fn(&DiskSummary) -> Html) -> Html {
    html! {
        @if broker.is_alive && !broker.disks.is_empty() { @for disk in &broker.disks { div { (line(disk)) } } }
        @else { (UNKNOWN) }
    }
}

fn is_full_soon(v: &Reader, disk: &DiskSummary) -> bool {
    disk.full_at_ms.is_some_and(|at_ms| at_ms - v.now_ms <= FORECAST_DAYS as i64 * DAY_MS)
}

fn used(v: &Reader, disk: &DiskSummary, shows_path: bool) -> Html {
    let tone = if is_full_soon(v, disk) { Tone::Warn } else { Tone::Plain };
    html! {
        @if disk.is_offline {
            (ui::tag(Tone::Bad, v.t("offline", "离线")))
        } @else if let Some((share, free)) = disk.used_share().zip(disk.free_bytes.map(|free| v.bytes(free))) {
            (ui::bar(share, tone)) (v.percent(share)) span.faint { (tr!(v, ", {free} free", "，剩余 {free}")) }
        } @else {
            (UNKNOWN)
        }
        @if shows_path { " " span.faint { (ui::text_up_to(&disk.path, 40)) } }
    }
}

fn full_on(v: &Reader, disk: &DiskSummary, has_forecast: bool) -> Html {
    let cause = disk.growing_topic.as_ref().map(|(topic, bytes)| {
        let topic = ui::plain(topic);
        let bytes = v.bytes(*bytes);
        tr!(v, "{topic} grows by {bytes} a day", "{topic} 每天增长 {bytes}")
    });
    html! {
        @match disk.full_at_ms {
            Some(at_ms) if at_ms - v.now_ms > DATED_MS => {
                span.soft title=[cause] { (v.strftime(at_ms, v.t("%B %Y", "%Y年%-m月"))) }
            }
            Some(at_ms) => { span.warn[is_full_soon(v, disk)] title=[cause] { (v.forecast(at_ms)) } }
            None if has_forecast && disk.free_bytes.is_some() => { span.soft { (v.t("not within a year", "一年内不会")) } }
            None => (UNKNOWN),
        }
    }
}

/// Describes how evenly leaders and bytes are spread across the brokers, with links to the actions that rebalance them.
fn skew(v: &Visit, snapshot: &ClusterSnapshot) -> Html {
    let alive = || snapshot.brokers.iter().filter(|broker| broker.is_alive);
    if alive().count() < 2 || snapshot.nodes.doubt.is_some() || snapshot.outage().is_some() {
        return html! {};
    }

    let leaders = BrokerSkew::of_leaders(alive().map(|broker| (broker.id, broker.leaders as u64)));
    let sizes: Option<Vec<_>> = alive().map(|broker| Some((broker.id, broker.bytes?))).collect();
    let bytes = sizes.map(BrokerSkew::of_bytes);
    let partitions = snapshot.topics.iter().flat_map(|topic| &topic.partitions);
    let displaced = partitions.filter(|one| one.can_elect_preferred()).count();
    let needs_moves = bytes.flatten().is_some() || leaders.is_some() && displaced == 0;
    let parts = |skew: BrokerSkew| (ui::broker(skew.broker), v.percent(skew.excess));

    html! {
        p.soft {
            @match leaders.map(parts) {
                None => (v.t("Leaders are spread evenly. ", "Leader 分布均匀。")),
                Some((broker, excess)) => (say!(v,
                    { "Broker " (broker) " leads " (excess) " more partitions than the average. " },
                    { "Broker " (broker) " 的 Leader 数比平均值多 " (excess) "。" },
                )),
            }
            @match bytes.map(|skew| skew.map(parts)) {
                None => {}
                Some(None) => (v.t("Bytes are spread evenly. ", "数据量分布均匀。")),
                Some(Some((broker, excess))) => (say!(v,
                    { "Broker " (broker) " stores " (excess) " more bytes than the average. " },
                    { "Broker " (broker) " 的数据量比平均值多 " (excess) "。" },
                )),
            }
            @if displaced > 0 {
                @let count = v.counted(displaced, "partition|partitions", "个分区");
                (tr!(v, "The preferred replica could lead {count} again. ", "{count}可以恢复首选 Leader。"))
                (ui::action(v, &Url::new("/cluster/elect"), v.t("Elect…", "选举…"))) " "
            }
            @if needs_moves { (ui::action(v, &Url::new("/cluster/moves/plan"), v.t("Plan moves…", "规划迁移…"))) }
        }
    }
}

pub fn controllers(v: &Visit, snapshot: &ClusterSnapshot, quorum: &QuorumSummary) -> Html {
    let is_fresh = snapshot.is_fresh(ClusterPart::Quorum);
    let role = move |one: &ControllerStatus| {
        if is_fresh {
            controller_role(v, &quorum.health, one)
        } else {
            html! { span.soft { (v.t("unknown", "未知")) } }
        }
    };
    let name = |one: &ControllerStatus| {
        html! { (one.controller_id) " " @if !one.host.is_empty() { span.faint { (ui::text(HostPort::text(&one.host, one.port))) } } }
    };
    let lag =
        move |one: &ControllerStatus| if is_fresh && one.lag >= 0 { v.number(one.lag) } else { UNKNOWN.to_owned() };
    let table = Table::new(v, v.t("Controllers", "控制器"), &quorum.status.controllers)
        .prefix("controllers")
        .text(v.t("Controller", "控制器"), name)
        .text(v.t("Role", "角色"), role)
        .number(v.t("Metadata records behind", "落后的元数据记录"), lag)
        .empty(v.t("The brokers reach no active controller.", "Broker 无法连接到活跃的控制器。"));
    ui::section(v.t("Controllers", "控制器"), "", table.render())
}
