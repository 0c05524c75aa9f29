//! The action that creates a topic. Its preview is based on a dry run on the cluster.

use std::collections::BTreeMap;

use odradek_client::error::ErrorKind;
use odradek_client::text::units::config_value;
use odradek_common::ErrorCode;
use odradek_common::config::check_value_size;
use odradek_operations::cluster::configs::inherited::BrokerConfigs;
use odradek_operations::cluster::configs::loss::POLICY_CONFIGS;
use odradek_operations::cluster::topics::changes;
use odradek_operations::undo::readable_value;
use odradek_proto::admin::{ConfigSource, CreateTopicRequest, TopicNameClaims};

use super::configs::policy::LogPolicy;
use super::resize::count_field;
use super::selection::NAME_BYTES_MAX;
use crate::prelude::*;

pub struct CreateTopic;

impl Action for CreateTopic {
    const PATH: &str = "/topics/create";
    const NAME: &str = "topic.create";
    type Plan = CreateTopicRequest;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let title = v.t("New topic", "新建主题");
        let default = v.t("the cluster's default", "集群默认值");
        let fields = html! {
            (Field::text(v, "name", v.t("Name", "名称"))
                .hint(v.t("Letters, digits, dots, underscores and hyphens.", "字母、数字、点、下划线和连字符。"))
                .placeholder("orders-eu")
                .required())
            (Field::number(v, "partitions", v.t("Partitions", "分区数"))
                .hint(v.t("At most this many members of a group read at once.", "一个消费组最多有这么多成员同时读取。"))
                .placeholder(default))
            (Field::number(v, "replicas", v.t("Replicas", "副本数"))
                .hint(v.t("Each replica is a copy on another broker.", "每个副本位于不同的 Broker 上。"))
                .placeholder(default))
            (Field::area(v, "configs", v.t("Configs", "配置"))
                .hint(v.t("One NAME=VALUE a line, with units such as 7d.", "每行一个 名称=值，可用 7d 等单位。"))
                .placeholder("retention.ms=7d"))
            (ui::submit(v.t("Preview", "预览")))
        };
        Ok(Some(Page::new(title, title).body(ui::form(v, &Url::new(Self::PATH), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let name = v.param("name").trim();
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(PageError::field(
                "name",
                v.t("A name has 1 to 249 characters.", "名称长度为 1 到 249 个字符。"),
            ));
        }
        let mut request = CreateTopicRequest {
            name: name.to_owned(),
            partitions: count_field(v, "partitions", i32::MAX)?,
            replication_factor: count_field(v, "replicas", i16::MAX.into())?,
            configs: parse_configs(v, &v.multiline("configs"))?,
            ..Default::default()
        };

        let client = v.cluster().await?;
        let dry_run = CreateTopicRequest { validate_only: true, ..request.clone() };
        let checked = changes::create(&mut client.admin()?, dry_run).await.map_err(form_error)?.unwrap_or_default();
        // The dry run returns -1 for both counts if the user lacks `DESCRIBE_CONFIGS` on the topic.
        let partitions = Some(checked.partitions).filter(|count| *count > 0).or(request.partitions);
        let factor = Some(checked.replication_factor).filter(|count| *count > 0).or(request.replication_factor);
        // An empty replication factor stays empty, so that the topic gains replicas as brokers join.
        request.partitions = partitions;

        let policy = BrokerConfigs::if_allowed(&mut client.brokers().await?).await?.map(|inherited| {
            let default = |name: &str| {
                inherited
                    .below(ConfigSource::DynamicTopicConfig, name)
                    .for_factor(name, factor.map_or(1, |count| count as usize))
            };
            let value = |name: &str| request.configs.get(name).cloned().or_else(|| default(name));
            LogPolicy::of(&POLICY_CONFIGS.iter().filter_map(|name| Some((name.to_string(), value(name)?))).collect())
        });

        let numbers = [partitions, request.replication_factor].map(|number| number.map(|number| number.to_string()));
        let configs = request.configs.iter().map(|(name, value)| format!("{name}={}", readable_value(name, value)));
        let configs = Vec::from_iter(configs);
        let known = ["--partitions", "--replication-factor"].into_iter().zip(&numbers);
        let mut flags = Vec::from_iter(known.filter_map(|(flag, number)| Some([flag, number.as_deref()?])).flatten());
        flags.extend(configs.iter().flat_map(|config| ["--config", config]));

        let mut effects = effects(v, partitions.zip(factor), policy.as_ref());
        effects.extend(changes::name_claims(&checked).map(|claims| claim_effect(v, claims)));

        let shown = ui::name(name);
        let audit = format!("create {name} {}", flags.join(" "));
        Ok(Preview::new(request, say!(v, { "Create "(shown) }, { "创建 "(shown) }), audit)
            .effects(effects)
            .undo(v.t(
                "Delete the topic. Partitions can be added later, but not removed.",
                "删除该主题即可。分区以后可以增加，但不能减少。",
            ))
            .command(v.console.command_on(&["topic", "create"], &[name], &flags))
            .facts((partitions, factor))
            .button(v.t("Create the topic", "创建主题"))
            .back(links::topics()))
    }

    async fn apply(v: &Visit, request: Self::Plan) -> PageResult<Done> {
        let name = request.name.clone();
        changes::create(&mut v.cluster().await?.admin()?, request).await?;
        super::await_metadata(v, &name, 1).await;
        Ok(Done::new(
            super::page_of(v, &name),
            say!(v, { "Created " (ui::name(&name)) "." }, { "已创建 " (ui::name(&name)) "。" }),
        ))
    }
}

fn claim_effect(v: &Reader, claims: &TopicNameClaims) -> ActionEffect {
    let mirror = ui::name(&claims.mirror);
    let text = if claims.mirror.is_empty() {
        say!(v, { "A deleted topic with this name can still be restored. It then needs another name." }, {
            "同名的已删除主题仍可恢复，之后恢复它需要使用其他名称。"
        })
    } else {
        say!(v, { "Mirror " (mirror) " can then not copy the topic with this name." }, {
            "镜像 " (mirror) " 之后将无法复制同名主题。"
        })
    };
    ActionEffect::warn(v.t("name", "名称"), text)
}

/// Describes the new topic's layout, retention and fault tolerance. `numbers`, its partition count and replication
/// factor, and `policy` may be `None` if the user cannot read the cluster's defaults.
fn effects(v: &Reader, numbers: Option<(i32, i32)>, policy: Option<&LogPolicy>) -> Vec<ActionEffect> {
    let Some((partitions, factor)) = numbers.map(|(partitions, factor)| (partitions, factor as usize)) else {
        let text = v.t("A number that you left empty is the cluster's default.", "留空的数量使用集群默认值。");
        return vec![ActionEffect::plain(v.t("partitions", "分区"), text)];
    };

    let count = v.counted(partitions, "partition", "个分区");
    let copies = v.counted(factor, "replica", "个副本");
    let layout = ActionEffect::plain(
        v.t("partitions", "分区"),
        tr!(v, "{count} with {copies} each", "{count}，每个分区 {copies}"),
    );
    let Some(policy) = policy else { return vec![layout] };

    let required = policy.min_isr.min(factor);
    let tag = v.t("failures", "故障");
    let spare = v.counted(factor - required, "broker", "个 Broker");
    let safety = match factor - required {
        _ if factor == 1 => ActionEffect::warn(
            tag,
            v.t(
                "With one replica, the loss of a broker's disk loses its records.",
                "只有一个副本时，Broker 磁盘损坏会丢失其记录。",
            ),
        ),
        0 => ActionEffect::warn(
            tag,
            v.t(
                "min.insync.replicas needs every replica, so each restart of a broker stops writes with acks=all.",
                "min.insync.replicas 要求全部副本同步，任一 Broker 重启都会中断 acks=all 的写入。",
            ),
        ),
        _ => ActionEffect::plain(tag, tr!(v, "Writes tolerate the loss of {spare}.", "{spare} 故障时仍可写入。")),
    };
    vec![layout, ActionEffect::plain(v.t("retention", "保留"), policy.retention_text(v)), safety]
}

/// Parses lines of `NAME=VALUE`, converting values with units such as `7d` to plain numbers.
fn parse_configs(v: &Reader, text: &str) -> PageResult<BTreeMap<String, String>> {
    let wrong = |text: String| PageError::field("configs", text);
    let mut configs = BTreeMap::new();
    let lines = (1..).zip(text.lines().map(str::trim));
    for (number, line) in lines.filter(|(_, line)| !line.is_empty()) {
        let pair = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
        let Some((name, value)) = pair.filter(|(name, _)| (1..=NAME_BYTES_MAX).contains(&name.len())) else {
            return Err(wrong(tr!(v, "Line {number} is not NAME=VALUE.", "第 {number} 行不是 名称=值。")));
        };
        check_value_size(value).map_err(|error| PageError::field("configs", error))?;
        let value = config_value(name, value).map_err(|error| PageError::field("configs", error))?;
        if configs.insert(name.to_owned(), value).is_some() {
            return Err(wrong(tr!(v, "Line {number} repeats a config.", "第 {number} 行重复了一个配置。")));
        }
    }
    Ok(configs)
}

/// Converts the cluster's rejection into a page error. One about the name, the configs or the replication factor is
/// shown beside that form field.
fn form_error(error: ClientError) -> PageError {
    match (error.kind, error.code) {
        (ErrorKind::Unreachable | ErrorKind::Denied(_), _) => error.into(),
        (ErrorKind::Exists, _) | (_, Some(ErrorCode::InvalidTopicException)) => PageError::field("name", error),
        (_, Some(ErrorCode::InvalidConfig)) => PageError::field("configs", error),
        (_, Some(ErrorCode::InvalidReplicationFactor)) => PageError::field("replicas", error),
        _ => PageError::invalid(error.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_of_a_refusal_chooses_its_field_and_the_text_does_not() {
        let field = |code| form_error(ClientError::refused(code, "INVALID_CONFIG: refused")).field;
        assert_eq!(field(ErrorCode::InvalidReplicationFactor).as_deref(), Some("replicas"));
        assert_eq!(field(ErrorCode::TopicAuthorizationFailed), None);
    }

    #[test]
    fn configs_are_lines_with_units() {
        let parse = |text| parse_configs(&Reader::fixed(Language::English, 0), text).map_err(|error| error.message);
        let parsed = parse("retention.ms = 7d\r\n\r\ncleanup.policy=compact,delete\n").expect("valid");
        assert_eq!(Vec::from_iter(parsed.values()), ["compact,delete", "604800000"]);
        assert_eq!(parse("a=1\nretention"), Err("Line 2 is not NAME=VALUE.".to_owned()));
        assert_eq!(parse("a=1\na=2"), Err("Line 2 repeats a config.".to_owned()));
        assert!(parse("=1").is_err() && parse("retention.ms=1GiB").is_err());
    }
}
