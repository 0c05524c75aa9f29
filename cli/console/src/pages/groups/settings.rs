//! Shows the effective configs of a share group or a streams group. They are set on the brokers, not by the group's
//! members.

use odradek_client::relay::groups::{SHARE, STREAMS};
use odradek_operations::cluster::{BrokerClient, configs};
use odradek_operations::undo::readable_value;
use odradek_proto::admin::{ConfigResourceType, ConfigSource, DescribeGroupResponse, EffectiveConfig};

use crate::prelude::*;

pub async fn section(v: &Visit, brokers: &mut BrokerClient, group: &DescribeGroupResponse) -> Html {
    let prefixes: &[&str] = match group.r#type.as_str() {
        SHARE => &["share.", "odradek.share.", "errors.deadletterqueue."],
        STREAMS => &["streams."],
        _ => return html! {},
    };
    let title = v.t("Configs", "配置");
    let configs = match configs::with_sources(brokers, (ConfigResourceType::Group, group.group.clone())).await {
        Ok(configs) => configs,
        Err(error) => return ui::section(title, "", html! { p .soft { (ui::message(&error.message)) } }),
    };

    let applying = configs.iter().filter(|one| prefixes.iter().any(|prefix| one.name.starts_with(prefix)));
    let (own, others): (Vec<_>, Vec<_>) = applying.partition(|one| one.source() == ConfigSource::DynamicGroupConfig);
    let count = v.number(others.len());
    let owner = format!("group/{}", group.group);
    let command = v.console.command_on(&["config", "set"], &[owner.as_str(), "NAME=VALUE"], &[]);
    let body = html! {
        @if !own.is_empty() { (table(v, title, own)) }
        details {
            summary { (tr!(v, "Show {count} with the brokers' defaults", "显示使用 broker 默认值的 {count} 项")) }
            (table(v, v.t("Defaults", "默认值"), others))
        }
        p .soft { (v.t("To change one: ", "修改方法：")) code { (command) } }
    };
    ui::section(title, "", body)
}

fn table(v: &Visit, label: &str, configs: Vec<&EffectiveConfig>) -> Html {
    let value = |config: &EffectiveConfig| match config.value() {
        "" => html! { "–" },
        topic if config.name == "errors.deadletterqueue.topic.name" => ui::topic(topic),
        value => ui::text(readable_value(&config.name, value)),
    };
    Table::new(v, label, configs)
        .text(v.t("Config", "配置项"), |one| ui::text(&one.name))
        .text(v.t("Value", "值"), value)
        .prefix("configs")
        .render()
}
