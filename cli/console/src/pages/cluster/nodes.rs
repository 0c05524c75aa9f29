//! The cluster page: brokers, the controller quorum, and feature versions.
//!
//! Each part is read separately, so that the page can show the others if one fails during an outage.

use std::time::Duration;

use odradek_common::config::HostPort;
use odradek_operations::cluster::{ClusterCall, brokers};
use odradek_operations::insight::evidence::{BrokerState, MetadataDoubt, NodeStates};
use odradek_operations::insight::quorum::QuorumHealth;
use odradek_proto::admin::{
    BrokerDescription, ControllerStatus, ListBrokersRequest, QuorumStatusRequest, QuorumStatusResponse,
};

use super::{NODES, features, tabs};
use crate::prelude::*;
use crate::watch::{BrokerSummary, ClusterSnapshot};

/// The shorter timeout for the page's requests while no controller is known to be active.
const FROZEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the registered brokers. If no controller is known to be active, or the controllers' log has diverged, it
/// asks a broker even if controller addresses are configured.
pub async fn registered(client: &Client, nodes: &NodeStates) -> Result<Vec<BrokerDescription>, ClientError> {
    match nodes.doubt {
        Some(MetadataDoubt::Frozen | MetadataDoubt::OtherHistory) => {
            Ok(ListBrokersRequest::default().through_brokers(&mut client.brokers().await?).await?.brokers)
        }
        _ => brokers::list(&mut client.admin()?).await,
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let client = v.cluster().await?;
    let client =
        if snapshot.nodes.doubt == Some(MetadataDoubt::Frozen) { client.within(FROZEN_TIMEOUT) } else { client };

    let quorum = async { client.admin()?.call("quorum", QuorumStatusRequest::default()).await };
    let listed = registered(&client, &snapshot.nodes);
    let (brokers, quorum, features) = tokio::join!(listed, quorum, features::read(&client));
    let (brokers, quorum) = match (brokers, quorum) {
        (Err(error), Err(_)) => return Err(error.into()),
        parts => parts,
    };

    let or_notice = |part: Result<Html, &ClientError>| {
        part.unwrap_or_else(|error| ui::notice(Tone::Warn, ui::message(&error.message)))
    };
    let broker_table = brokers.as_ref().map(|brokers| broker_table(v, brokers, quorum.as_ref().ok(), &snapshot));
    let controller_table = quorum.as_ref().map(|status| quorum_table(v, status));
    let body = html! {
        (tabs(v, NODES))
        (ui::section(v.t("Brokers", "Broker"), "", or_notice(broker_table)))
        (ui::section(v.t("Controllers", "控制器"), "", or_notice(controller_table)))
        (ui::section(v.t("Features", "特性"), "", or_notice(features.as_ref().map(|all| features::table(v, all)))))
    };

    let lead = html! {
        @if let Some(id) = &snapshot.cluster_id { (v.t("Cluster ID ", "集群 ID ")) (ui::name(id)) (v.t(". ", "。")) }
        @if snapshot.is_kafka() {
            (v.t(
                "This is Apache Kafka, which has no decommission and no timeline.",
                "这是 Apache Kafka，没有下线功能和时间线。",
            ))
        }
    };
    let headline = headline(v, brokers.as_deref().ok(), quorum.as_ref().ok().map(QuorumHealth::of), &snapshot.nodes);
    Ok(Page::new(v.t("Cluster", "集群"), headline).lead(lead).body(body))
}

fn headline(
    v: &Reader,
    brokers: Option<&[BrokerDescription]>,
    quorum: Option<QuorumHealth>,
    nodes: &NodeStates,
) -> String {
    let is_down = |one: &&BrokerDescription| one.fenced || nodes.broker(one.broker_id) == BrokerState::Silent;
    let is_unchecked = |one: &BrokerDescription| nodes.broker(one.broker_id) == BrokerState::Unchecked;
    let cut_off = nodes.brokers_in(BrokerState::CutOff).len();
    let brokers = match brokers.map(|all| (all.iter().filter(is_down).count(), all.len())) {
        Some((down, _)) if cut_off > 0 && down <= cut_off => {
            v.counted(cut_off, "broker is fenced|brokers are fenced", "个 Broker 已被隔离")
        }
        Some((0, all)) if brokers.into_iter().flatten().any(is_unchecked) => {
            v.counted(all, "broker is registered|brokers are registered", "个 Broker 已注册")
        }
        Some((0, all)) if nodes.doubt.is_some() => {
            v.counted(all, "broker responds|brokers respond", "个 Broker 有响应")
        }
        None => v.t("The state of the brokers is unknown", "Broker 状态未知").to_owned(),
        Some((0, all)) => v.counted(all, "broker serves|brokers serve", "个 Broker 在线"),
        Some((1, all)) => tr!(v, "1 of {all} brokers is down", "{all} 个 Broker 中有 1 个离线"),
        Some((down, all)) => tr!(v, "{down} of {all} brokers are down", "{all} 个 Broker 中有 {down} 个离线"),
    };

    let is_diverged = quorum.as_ref().is_some_and(|health| !health.diverged.is_empty());
    let quorum = quorum.filter(|health| health.voters > 0);
    let controllers = match quorum.map(|health| (health.active, health.silent.len(), health.has_majority())) {
        _ if is_diverged => v.t("the controllers lack the brokers' metadata", "控制器缺少 Broker 的元数据").to_owned(),
        None => v.t("the state of the controllers is unknown", "控制器状态未知").to_owned(),
        Some((Some(id), 0, _)) => tr!(v, "controller {id} is active", "控制器 {id} 处于活动状态"),
        Some((Some(_), silent, _)) => {
            v.counted(silent, "controller does not respond|controllers do not respond", "个控制器没有响应")
        }
        Some((None, _, true)) => v.t("the controllers are electing a leader", "控制器正在选举").to_owned(),
        Some((None, _, false)) => v.t("no majority of the controllers responds", "响应的控制器未达到多数").to_owned(),
    };
    tr!(v, "{brokers}, and {controllers}", "{brokers}，{controllers}")
}

/// Returns a broker's state, as a colour and a phrase that completes "Broker 1 is ...".
pub fn state(v: &Reader, broker: &BrokerDescription, nodes: &NodeStates) -> (Tone, &'static str) {
    let seen = nodes.broker(broker.broker_id);
    match (broker.fenced, broker.in_controlled_shutdown) {
        (true, _) if broker.fenced_by_operator => (Tone::Warn, v.t("fenced by hand", "已手动隔离")),
        _ if seen == BrokerState::CutOff => (Tone::Bad, v.t("running, but fenced", "仍在运行，但已被隔离")),
        _ if seen == BrokerState::Silent => (Tone::Bad, v.t("down", "离线")),
        (true, _) => (Tone::Bad, v.t("down", "离线")),
        (false, true) => (Tone::Warn, v.t("shutting down", "正在关闭")),
        (false, false) if broker.decommissioning => (Tone::Warn, v.t("being decommissioned", "正在下线")),
        (false, false) if seen == BrokerState::Unchecked => (Tone::Warn, v.t("unchecked", "尚未检查")),
        (false, false) if nodes.doubt.is_some() => {
            (Tone::Warn, v.t("running, but unconfirmed", "仍在运行，但未经确认"))
        }
        (false, false) if broker.maintenance_until_timestamp_ms.is_some() => {
            (Tone::Warn, v.t("in maintenance", "正在维护"))
        }
        (false, false) => (Tone::Plain, v.t("serving", "在线")),
    }
}

fn state_cell((tone, text): (Tone, &str)) -> Html {
    if tone == Tone::Plain {
        html! { (text) }
    } else {
        ui::tag(tone, text)
    }
}

/// Renders a disk's usage as a bar and a percentage.
pub fn disk_cell(v: &Reader, share: Option<f64>) -> Html {
    let tone = |share: f64| match share {
        0.9.. => Tone::Bad,
        0.8.. => Tone::Warn,
        _ => Tone::Plain,
    };
    html! { @if let Some(share) = share { (ui::bar(share, tone(share))) (v.percent(share)) } }
}

/// Formats how long ago a node was last heard from. The time is capped at the present, because a node's clock may be
/// ahead of the console's.
fn heard(v: &Reader, at_ms: i64) -> String {
    if at_ms < 0 { v.t("unknown", "未知").to_owned() } else { v.ago(at_ms.min(v.now_ms)) }
}

fn broker_table(
    v: &Visit,
    brokers: &[BrokerDescription],
    quorum: Option<&QuorumStatusResponse>,
    snapshot: &ClusterSnapshot,
) -> Html {
    let usage = |broker: &BrokerDescription| snapshot.broker(broker.broker_id);
    let rate = |rate: Option<f64>| rate.map(|rate| v.byte_rate(rate)).unwrap_or_default();
    let fullest = |usage: &BrokerSummary| usage.disks.iter().filter_map(|disk| disk.used_share()).reduce(f64::max);
    let observer = |id: i32| quorum?.observers.iter().find(|one| one.broker_id == id);
    let address = |broker: &BrokerDescription| {
        let endpoint =
            broker.endpoints.first().map_or("", |endpoint| endpoint.rsplit("://").next().unwrap_or(endpoint));
        html! { b { (ui::broker(broker.broker_id)) } " " span.soft { (ui::text(endpoint)) } }
    };

    Table::new(v, v.t("Brokers", "Broker"), brokers)
        .text(v.t("Broker", "Broker"), address)
        .sort("id", |broker| broker.broker_id)
        .text(v.t("State", "状态"), |broker| state_cell(state(v, broker, &snapshot.nodes)))
        .text(v.t("Rack", "机架"), |broker| ui::text(broker.rack()))
        .number(v.t("Leaders", "Leader 数"), |broker| v.number(broker.leaders))
        .sort("leaders", |broker| broker.leaders)
        .number(v.t("Replicas", "副本数"), |broker| v.number(broker.replicas))
        .sort("replicas", |broker| broker.replicas)
        .number(v.t("Size", "大小"), |broker| {
            usage(broker).and_then(|one| one.bytes).map(|bytes| v.bytes(bytes)).unwrap_or_default()
        })
        .sort("size", |broker| usage(broker).and_then(|one| one.bytes))
        .number(v.t("Written", "写入"), |broker| rate(usage(broker).and_then(|one| one.rates.bytes_in)))
        .number(v.t("Read", "读取"), |broker| rate(usage(broker).and_then(|one| one.rates.bytes_out)))
        .text(v.t("Fullest disk", "最满的磁盘"), |broker| disk_cell(v, usage(broker).and_then(fullest)))
        .text(v.t("Last heartbeat", "最近联系"), |broker| {
            heard(v, observer(broker.broker_id).map_or(-1, |one| one.last_fetch_timestamp_ms))
        })
        .sorted("id")
        .empty(v.t("No broker has registered.", "没有已注册的 Broker。"))
        .render()
}

/// Renders a controller's role in the terms of `odradek quorum status`.
pub fn controller_role(v: &Reader, health: &QuorumHealth, controller: &ControllerStatus) -> Html {
    state_cell(match controller.controller_id {
        id if health.silent.contains(&id) => (Tone::Bad, v.t("unreachable", "无响应")),
        id if health.active == Some(id) => (Tone::Plain, v.t("active", "活跃")),
        _ if !controller.voter => (Tone::Plain, v.t("observer", "观察者")),
        _ => (Tone::Plain, v.t("follower", "Follower")),
    })
}

fn quorum_table(v: &Visit, status: &QuorumStatusResponse) -> Html {
    let health = QuorumHealth::of(status);
    let is_silent = |one: &ControllerStatus| health.silent.contains(&one.controller_id);
    let known = |number: i64| if number < 0 { String::new() } else { v.number(number) };

    let table = Table::new(v, v.t("Controllers", "控制器"), &status.controllers)
        .text(v.t("Controller", "控制器"), |one| {
            html! {
                b { (one.controller_id) }
                @if one.port > 0 { " " span.soft { (ui::text(HostPort::text(&one.host, one.port))) } }
            }
        })
        .text(v.t("Role", "角色"), |one| controller_role(v, &health, one))
        .number(v.t("Log end", "日志末尾"), |one| known(one.log_end_offset))
        .number(v.t("Behind", "落后"), |one| known(if is_silent(one) { -1 } else { one.lag }))
        .text(v.t("Last heartbeat", "最近联系"), |one| heard(v, one.last_fetch_timestamp_ms))
        .prefix("controllers")
        .empty(v.t("No controller responds.", "没有控制器响应。"));

    let spare = (health.voters - health.silent.len()).saturating_sub(health.voters / 2 + 1);
    let epoch = status.leader_epoch;
    let committed = known(status.high_watermark);
    let spare_count = v.counted(spare, "controller", "个控制器");
    html! {
        @if health.active.is_none() {
            (ui::notice(Tone::Bad, v.t(
                "Topics and leaders cannot change until a controller is active.",
                "在有控制器处于活动状态之前，主题和 Leader 都无法变更。",
            )))
        }
        @if !health.diverged.is_empty() { (ui::attention([crate::pages::overview::of_history(v, &health.diverged, None)])) }
        (table.render())
        @if health.active.is_some() {
            p.soft {
                (tr!(v, "Epoch {epoch}, committed up to {committed}. ", "纪元 {epoch}，已提交到位移 {committed}。"))
                @if spare == 0 {
                    (v.t("The quorum cannot tolerate another controller failure.", "仲裁无法再承受控制器故障。"))
                } @else {
                    (tr!(v, "The quorum tolerates the loss of {spare_count}.", "仲裁可承受 {spare_count}故障。"))
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headline_names_the_missing_nodes() {
        use BrokerState::*;
        for (states, silent, active, expected) in [
            ([Responding; 2], vec![], Some(1), "2 brokers serve, and controller 1 is active"),
            ([Down, Responding], vec![2], Some(1), "1 of 2 brokers is down, and 1 controller does not respond"),
            ([Down, Silent], vec![2, 3], None, "2 of 2 brokers are down, and no majority of the controllers responds"),
            ([Responding; 2], vec![2, 3], None, "2 brokers respond, and no majority of the controllers responds"),
            ([CutOff; 2], vec![], Some(1), "2 brokers are fenced, and controller 1 is active"),
        ] {
            let fenced = states.map(|state| matches!(state, Down | CutOff));
            let brokers = (1..).zip(fenced).map(|(broker_id, fenced)| BrokerDescription {
                broker_id,
                fenced,
                ..Default::default()
            });
            let quorum = QuorumHealth { voters: 3, silent, active, ..Default::default() };
            let doubt = active.is_none().then_some(MetadataDoubt::Frozen);
            let nodes = NodeStates { brokers: (1..).zip(states).collect(), quorum: None, doubt };
            let reader = Reader::fixed(Language::English, 0);
            assert_eq!(headline(&reader, Some(&Vec::from_iter(brokers)), Some(quorum), &nodes), expected);
        }
    }
}
