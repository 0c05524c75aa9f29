//! The table of configs, with the value, default, source and description of each.

use odradek_common::config::{UpdateMode, update_mode};
use odradek_operations::cluster::configs::effect::IneffectiveConfig;
use odradek_operations::undo::readable_value;
use odradek_proto::admin::ConfigSource;

use super::change::change_url;
use super::meanings::meaning;
use super::{ConfigRow, ConfigScope};
use crate::prelude::*;

/// The configs that operators look for most often. They are listed even if they have their default value.
const COMMON: [&str; 9] = [
    "cleanup.policy",
    "log.retention.bytes",
    "log.retention.ms",
    "max.message.bytes",
    "message.max.bytes",
    "min.insync.replicas",
    "retention.bytes",
    "retention.ms",
    "unclean.leader.election.enable",
];

/// Renders the config table. By default it lists the non-default and the common configs. The query parameter
/// `configs=all` lists all, and `find` filters by name.
pub fn section(v: &Visit, scope: &ConfigScope, rows: &[ConfigRow], is_kafka: bool) -> Html {
    let find = v.param("find").trim().to_ascii_lowercase();
    let shows_all = v.param("configs") == "all";
    let is_shown = |row: &&ConfigRow| match find.as_str() {
        "" => shows_all || row.source != ConfigSource::DefaultConfig || COMMON.contains(&row.name.as_str()),
        find => row.name.contains(find),
    };
    let mut shown: Vec<&ConfigRow> = rows.iter().filter(is_shown).collect();
    shown.sort_by_key(|row| row.source != scope.source());

    let here = v.url().without("find").without("configs").fragment("configs");
    let switch = html! {
        @if shown.len() < rows.len() {
            a href=(here.clone().with("configs", "all")) { (v.t("Show all ", "显示全部 ")) (rows.len()) }
        } @else {
            a href=(here) { (v.t("Show fewer", "收起")) }
        }
    };

    let table = Table::new(v, v.t("Configs", "配置"), shown)
        .prose(v.t("Config", "配置"), |row| {
            let is_set = row.source != ConfigSource::DefaultConfig;
            let value = row.value.as_deref().unwrap_or_default();
            let ignored = if is_set { scope.ignored(&row.name, value, is_kafka) } else { None };
            html! {
                b { (ui::name(&row.name)) }
                @if let Some(config) = &ignored {
                    " " (ui::tag(Tone::Warn, v.t("no effect", "不生效"))) br; span.soft { (why_ignored(v, config)) }
                } @else {
                    br; span.soft { (meaning(v, scope, &row.name, is_kafka)) }
                }
            }
        })
        .prose(v.t("Value", "值"), |row| {
            if row.is_secret && row.source != ConfigSource::DefaultConfig {
                html! { span.soft { (v.t("hidden", "已隐藏")) } }
            } else {
                value(v, &row.name, row.value.as_deref())
            }
        })
        .prose(v.t("Default", "默认值"), |row| html! { span.soft { (value(v, &row.name, row.default(scope))) } })
        .text(v.t("Origin", "来源"), |row| {
            let origin = origin(v, row.source);
            html! { @if row.source == scope.source() { b { (origin) } } @else { (origin) } }
        })
        .text(v.t("Change", "修改"), |row| changes(v, scope, row))
        .prefix("configs")
        .page_size(500)
        .empty(v.t("No config has such a name.", "没有这样的配置名。"));

    let search = html! {
        (Field::text(v, "find", v.t("Name contains", "名称包含")).placeholder("retention"))
        button { (v.t("Find", "查找")) }
    };
    let body = html! { (ui::filters(&here, search)) (table.render()) };
    html! { div.configs #configs { (ui::section(v.t("Configs", "配置"), switch, body)) } }
}

pub fn why_ignored(v: &Reader, config: &IneffectiveConfig) -> Html {
    html! {
        @if let Some(reason) = config.unused_because {
            (tr!(v, "Odradek does not use this config: {reason}.", "Odradek 不使用此配置：{reason}。"))
        } @else {
            (v.t("Brokers have no such config.", "Broker 没有此配置。"))
        }
        @if let Some(name) = config.suggestion {
            (say!(v, { " Did you mean " (ui::name(name)) "?" }, { "是否想设置 " (ui::name(name)) "？" }))
        }
    }
}

/// Renders a config value in a readable unit. Kafka represents "no limit" as -1 or as `i64::MAX`.
pub fn value(v: &Reader, name: &str, value: Option<&str>) -> Html {
    let is_limit = name.ends_with(".ms") || name.contains("bytes") || name.ends_with(".rate") || name.contains("flush");
    match value {
        None => html! { (v.t("not set", "未设置")) },
        Some("") => html! { (v.t("empty", "空")) },
        Some("9223372036854775807") if is_limit => html! { (v.t("no limit", "无限制")) },
        Some("-1") if name.contains("retention") => html! { (v.t("no limit", "无限制")) },
        Some(value) => html! { span.value { (ui::name(readable_value(name, value))) } },
    }
}

fn origin(v: &Reader, source: ConfigSource) -> &'static str {
    match source {
        ConfigSource::DynamicTopicConfig => v.t("this topic", "此主题"),
        ConfigSource::DynamicBrokerConfig => v.t("the broker", "该 Broker"),
        ConfigSource::DynamicDefaultBrokerConfig => v.t("all brokers", "所有 Broker"),
        ConfigSource::StaticBrokerConfig => v.t("the broker's file", "Broker 配置文件"),
        ConfigSource::DefaultConfig => v.t("built in", "内置默认"),
        _ => v.t("unknown", "未知"),
    }
}

fn changes(v: &Visit, scope: &ConfigScope, row: &ConfigRow) -> Html {
    let is_fixed = row.is_read_only && update_mode(&row.name).is_none_or(|mode| mode == UpdateMode::ReadOnly);
    let url = change_url(scope).with("config", &row.name);
    let name = ui::plain(&row.name);
    html! {
        @if is_fixed && row.source != scope.source() {
            span.soft { (v.t("by restart", "需重启")) }
        } @else if !v.console.is_read_only {
            a.action href=(url) aria-label=(tr!(v, "Change {name}", "修改 {name}")) { (v.t("Change…", "修改…")) }
            @if row.source == scope.source() {
                " " a.action.aside href=(url.with("reset", "yes")) aria-label=(tr!(v, "Reset {name}", "重置 {name}")) {
                    (v.t("Reset…", "重置…"))
                }
            }
        }
    }
}
