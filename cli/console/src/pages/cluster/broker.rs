//! The page of one broker, with its disks, charts and configs, and the page of the cluster-wide broker configs.

use odradek_operations::cluster::configs::inherited::BrokerConfigs;
use odradek_operations::insight::evidence::{BrokerState, NodeStates};
use odradek_proto::admin::{BrokerDescription, ConfigSource};

use super::decommission::{self, Decommission};
use super::nodes::{self, disk_cell};
use super::plan::id_list;
use super::reassign::Reassign;
use super::{ALL_CONFIGS, integrity, tabs};
use crate::history::{SeriesMeasure, SeriesSubject};
use crate::pages::charts::SubjectCharts;
use crate::pages::timeline::{self, ChangeSubject};
use crate::pages::topics::STYLE;
use crate::pages::topics::configs::change::change_url;
use crate::pages::topics::configs::{self, ConfigScope};
use crate::prelude::*;
use crate::watch::{ClusterSnapshot, DiskSummary};

const CHANGES_SHOWN: usize = 5;

pub fn id_of(v: &Visit) -> PageResult<i32> {
    v.parsed("id")?.ok_or_else(|| PageError::invalid(v.t("The address names no broker.", "地址中没有指定 Broker。")))
}

pub async fn show(v: &Visit) -> PageResult {
    let id = id_of(v)?;
    let snapshot = v.console.watcher.ready().await;
    let client = v.cluster().await?;
    let brokers = nodes::registered(&client, &snapshot.nodes).await?;
    let title = format!("Broker {id}");

    let Some(broker) = brokers.iter().find(|broker| broker.broker_id == id) else {
        // Not an error, because the user is still on this page when a decommission finishes and unregisters the broker.
        let headline = tr!(v, "Broker {id} is not registered", "Broker {id} 未注册");
        let text = v.t(
            "It was decommissioned, or has never joined. A broker registers when it starts.",
            "它已下线，或从未加入。Broker 启动时会自动注册。",
        );
        return Ok(Page::new(title, headline).lead(text));
    };

    let progress = if broker.decommissioning {
        decommission::progress(v, &client, id)
            .await
            .unwrap_or_else(|error| ui::notice(Tone::Warn, ui::message(&error.message)))
    } else {
        buttons(v, broker, &brokers, snapshot.is_kafka())
    };
    let measures = [SeriesMeasure::BytesIn, SeriesMeasure::BytesOut, SeriesMeasure::Size, SeriesMeasure::DiskUsed];
    let charts = SubjectCharts::read(v, SeriesSubject::Broker(id))
        .await
        .section(v, v.t("Traffic and disks", "流量与磁盘"), &measures)
        .await;
    let changes = timeline::recent(v, ChangeSubject::Broker(id), CHANGES_SHOWN).await;

    let body = html! {
        (progress)
        (disks(v, id, &snapshot))
        (integrity::section(v, snapshot.broker(id).map_or(&[][..], |broker| &broker.disks)))
        (charts)
        (configs_section(v, &client, broker, &snapshot).await)
        (ui::section(v.t("What changed", "最近变更"), "", changes))
    };
    let lead = html! {
        (ui::text_up_to(broker.endpoints.join(", "), 300))
        @if let Some(rack) = &broker.rack { (v.t(", rack ", "，机架 ")) (ui::text(rack)) }
        @if broker.broker_epoch >= 0 { (v.t(", epoch ", "，纪元 ")) (broker.broker_epoch) }
    };
    let headline = headline(v, broker, &snapshot.nodes);
    Ok(Page::new(title, headline).lead(lead).in_progress(broker.decommissioning).style(STYLE).body(body))
}

fn headline(v: &Reader, broker: &BrokerDescription, states: &NodeStates) -> String {
    let id = broker.broker_id;
    let (tone, state) = nodes::state(v, broker, states);
    let leaders = v.number(broker.leaders);
    let replicas = v.counted(broker.replicas, "partition", "个分区");
    match tone {
        Tone::Plain => tr!(
            v,
            "Broker {id} leads {leaders} of its {replicas}",
            "Broker {id} 持有 {replicas}，是其中 {leaders} 个的 Leader"
        ),
        _ if broker.decommissioning => tr!(v, "Broker {id} is {state}", "Broker {id} {state}"),
        _ => tr!(v, "Broker {id} is {state}, and holds {replicas}", "Broker {id} {state}，持有 {replicas}"),
    }
}

fn buttons(v: &Visit, broker: &BrokerDescription, all: &[BrokerDescription], is_kafka: bool) -> Html {
    let id = broker.broker_id;
    // A plan empties every broker that it leaves out, so those that are down are named too.
    let others = all.iter().filter(|other| other.broker_id != id && !other.decommissioning && !other.emptied);
    let others = id_list(&Vec::from_iter(others.map(|other| other.broker_id)));
    html! {
        p.buttons {
            @if !others.is_empty() && broker.replicas > 0 {
                @let url = Url::new(Reassign::PATH).with("brokers", &others);
                (ui::action(v, &url, v.t("Move all replicas away…", "迁走所有副本…")))
            }
            @if broker.emptied {
                @let url = Url::new(decommission::Recommission::PATH).with("id", id);
                (ui::action(v, &url, v.t("Use the broker again…", "恢复使用该 Broker…")))
            }
            @if is_kafka {
                span.soft { (decommission::absent_on_kafka(v)) }
            } @else {
                (ui::action(v, &Url::new(Decommission::PATH).with("id", id), v.t("Decommission…", "下线…")))
            }
        }
    }
}

fn disks(v: &Visit, id: i32, snapshot: &ClusterSnapshot) -> Html {
    let size = |bytes: Option<u64>| bytes.map(|bytes| v.bytes(bytes)).unwrap_or_default();
    let forecast = |disk: &DiskSummary| {
        html! {
            @match disk.full_at_ms {
                Some(at_ms) => (v.forecast(at_ms)),
                None => span.soft { (v.t("not within a year", "一年内不会")) },
            }
            @if let (Some((topic, bytes)), Some(_)) = (&disk.growing_topic, disk.full_at_ms) {
                @let (topic, size) = (ui::topic(topic), v.bytes(*bytes));
                (say!(v, { ": " (topic) " grows by " (size) " a day" }, { "：" (topic) " 每天增长 " (size) }))
            }
        }
    };

    let disks = snapshot.broker(id).map_or(&[][..], |broker| &broker.disks);
    let table = Table::new(v, v.t("Disks", "磁盘"), disks)
        .text(v.t("Directory", "目录"), |disk| {
            html! { (ui::name(&disk.path)) @if disk.is_offline { " " (ui::tag(Tone::Bad, v.t("offline", "离线"))) } }
        })
        .number(v.t("Replicas", "副本占用"), |disk| v.bytes(disk.bytes))
        .number(v.t("Deleted topics", "已删除主题"), |disk| size(disk.kept_bytes))
        .number(v.t("Stray logs", "搁置的日志"), |disk| size(disk.stray_bytes))
        .number(v.t("Free", "可用"), |disk| size(disk.free_bytes))
        .number(v.t("Total", "总量"), |disk| size(disk.total_bytes))
        .text(v.t("Used", "已用"), |disk| disk_cell(v, disk.used_share()))
        .prose(v.t("Full", "预计写满"), |disk| html! { @if disk.free_bytes.is_some() { (forecast(disk)) } })
        .prefix("disks")
        .empty(v.t("The broker has not reported its disks.", "该 Broker 未报告磁盘信息。"));

    let command = html! { code { "odradek broker strays" } };
    let strays = say!(
        v,
        { "This broker has stray logs, and never removes them automatically. " (command) " lists, adopts and removes them." },
        { "该 Broker 搁置了一些日志，且不会自行删除。可用 " (command) " 列出、接管或删除它们。" }
    );
    let body = html! {
        (table.render())
        @if disks.iter().any(|disk| disk.stray_bytes > Some(0)) { (ui::notice(Tone::Warn, strays)) }
    };
    ui::section(v.t("Disks", "磁盘"), "", body)
}

async fn configs_section(v: &Visit, client: &Client, broker: &BrokerDescription, snapshot: &ClusterSnapshot) -> Html {
    let is_kafka = snapshot.is_kafka();
    let read = async { PageResult::Ok(BrokerConfigs::of(&mut client.brokers().await?, broker.broker_id).await?) };
    let problem = if broker.fenced || snapshot.nodes.broker(broker.broker_id) == BrokerState::Silent {
        v.t("Only a running broker reports its configs.", "只有在线的 Broker 才能报告其配置。").to_owned()
    } else {
        match read.await {
            Ok(all) => {
                return configs::table::section(
                    v,
                    &ConfigScope::Broker(broker.broker_id),
                    &configs::of_broker(&all),
                    is_kafka,
                );
            }
            Err(error) => error.message,
        }
    };
    ui::section(v.t("Configs", "配置"), "", ui::notice(Tone::Warn, ui::message(problem)))
}

pub async fn all_configs(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let scope = ConfigScope::AllBrokers;
    let rows = configs::of_all_brokers(&mut v.cluster().await?.brokers().await?).await?;
    let headline = match rows.iter().filter(|row| row.source == ConfigSource::DynamicDefaultBrokerConfig).count() {
        0 => v.t("No config is set for all brokers", "没有为所有 Broker 设置的配置").to_owned(),
        count => v.counted(count, "config is|configs are", "项配置") + v.t(" set for all brokers", "适用于所有 Broker"),
    };
    let lead = v.t(
        "These configs change without a restart. A value of a single broker or of a topic takes precedence.",
        "这些配置无需重启即可生效。单个 Broker 或主题自己的值优先。",
    );
    let body = html! {
        (tabs(v, ALL_CONFIGS))
        (configs::table::section(v, &scope, &rows, snapshot.is_kafka()))
        p.buttons { (ui::action(v, &change_url(&scope), v.t("Set a config by its name…", "按名称设置配置…"))) }
    };
    Ok(Page::new(v.t("Configs of all brokers", "所有 Broker 的配置"), headline).lead(lead).style(STYLE).body(body))
}
