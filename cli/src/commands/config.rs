//! `odradek config`. Changes go to the controllers. Effective values are read from brokers, because only a broker knows
//! its own config file.

mod alter;

use std::collections::BTreeMap;

use odradek_client::error::ClientError;
use odradek_client::text::units::config_text;
use odradek_common::ErrorCode;
use odradek_operations::cluster::configs::changes::with_near_config;
use odradek_operations::cluster::configs::effect::ineffective;
use odradek_operations::cluster::configs::owner_of;
use odradek_operations::cluster::selection;
use odradek_operations::cluster::{ClusterAdmin, configs};
use odradek_proto::admin::{ConfigChange, ConfigOperation, ConfigResourceType};
use odradek_terminal::output::{self, OutputFormat, Table, quote};
use odradek_wire::describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult};
use serde::Serialize;

use self::alter::alter;
use super::Context;
use crate::args::{ConfigCommand, ConfigEdit, ConfigOwner, ConfigOwnerKind};

pub async fn execute(context: &Context, command: ConfigCommand) -> Result<(), ClientError> {
    match command {
        ConfigCommand::List { kind } => list(context, kind).await,
        ConfigCommand::Get { of, names, all } => get(context, &of, &names, all).await,
        ConfigCommand::Set { of, configs, flags } => {
            let changes = configs.into_iter().map(|edit| match edit {
                ConfigEdit::Set(name, value) => change(name, ConfigOperation::Set, value),
                ConfigEdit::Append(name, value) => change(name, ConfigOperation::Append, value),
                ConfigEdit::Subtract(name, value) => change(name, ConfigOperation::Subtract, value),
            });
            alter(context, &of, changes.collect(), flags).await
        }
        ConfigCommand::Unset { of, names, flags } => {
            let changes = names.into_iter().map(|name| change(name, ConfigOperation::Delete, String::new()));
            alter(context, &of, changes.collect(), flags).await
        }
    }
}

fn change(name: String, operation: ConfigOperation, value: String) -> ConfigChange {
    ConfigChange {
        name,
        operation: Some(operation.into()),
        value: (operation != ConfigOperation::Delete).then_some(value),
    }
}

/// Returns the names of the resources that `of` refers to, expanding a pattern of topics or groups.
async fn owner_names(admin: &mut ClusterAdmin, of: &ConfigOwner) -> Result<Vec<String>, ClientError> {
    let typed = vec![of.name.clone()];
    match of.kind {
        ConfigOwnerKind::Topic => selection::topic_names(admin, typed).await,
        ConfigOwnerKind::Group => selection::group_names(admin, &typed).await,
        ConfigOwnerKind::Broker | ConfigOwnerKind::ClientMetrics => Ok(typed),
    }
}

/// Formats a config value. Text output adds a readable form with a unit, as in `604800000 (7d)`.
fn value_text(name: &str, value: &str, format: OutputFormat) -> String {
    let with_unit = if format == OutputFormat::Text { config_text(name, value) } else { None };
    with_unit.map_or_else(|| value.to_owned(), |with_unit| format!("{value} ({with_unit})"))
}

/// Formats a config resource as it is written on the command line, such as `topic/orders`.
fn owner_text(of: &ConfigOwner) -> String {
    match (of.kind, of.name.as_str()) {
        (ConfigOwnerKind::Broker, "") => "brokers".to_owned(),
        (ConfigOwnerKind::Broker, id) => format!("broker/{id}"),
        (ConfigOwnerKind::Topic, name) => format!("topic/{name}"),
        (ConfigOwnerKind::Group, name) => format!("group/{name}"),
        (ConfigOwnerKind::ClientMetrics, name) => format!("client-metrics/{name}"),
    }
}

#[derive(Serialize)]
struct ConfigsReport {
    resources: Vec<OwnerEntry>,
}

#[derive(Serialize)]
struct OwnerEntry {
    resource: String,
    configs: BTreeMap<String, String>,
}

async fn list(context: &Context, kind: Option<ConfigOwnerKind>) -> Result<(), ClientError> {
    let wanted = ConfigResourceType::try_from(kind.map_or(0, |kind| i32::from(kind.code()))).unwrap_or_default();
    let (found, gaps) = configs::list(&mut context.admin()?, wanted).await?;

    let kinds =
        [ConfigOwnerKind::Topic, ConfigOwnerKind::Broker, ConfigOwnerKind::ClientMetrics, ConfigOwnerKind::Group];
    let resources = found.into_iter().filter_map(|found| {
        let resource = found.resource?;
        let kind = kinds.into_iter().find(|kind| i32::from(kind.code()) == resource.r#type)?;
        let resource = owner_text(&ConfigOwner { kind, name: resource.name.unwrap_or_default() });
        if kind == ConfigOwnerKind::Broker {
            let set =
                found.configs.iter().map(|(name, value)| change(name.clone(), ConfigOperation::Set, value.clone()));
            for config in ineffective(kind, &Vec::from_iter(set)) {
                output::note(&format!("warning: {resource}: {config}"));
            }
        }
        Some(OwnerEntry { resource, configs: found.configs.into_iter().collect() })
    });

    let listing = ConfigsReport { resources: resources.collect() };
    let if_empty = if gaps.is_empty() {
        "nothing is set; `odradek config get WHAT --all` shows defaults"
    } else {
        "nothing is set in the configs that could be read"
    };
    output::print(context.output, &listing, |listing| {
        let rows: Vec<Vec<String>> = (listing.resources.iter())
            .flat_map(|listed| {
                let row = |(name, value): (&String, &String)| {
                    vec![listed.resource.clone(), name.clone(), value_text(name, value, context.output)]
                };
                listed.configs.iter().map(row).collect::<Vec<_>>()
            })
            .collect();
        Table::new(&["WHAT", "CONFIG", "VALUE"], &rows).if_empty(if_empty)
    })?;
    output::fail_with_all(gaps)
}

#[derive(Serialize)]
struct OwnerReport {
    resource: String,
    configs: Vec<ConfigEntry>,
}

#[derive(Serialize)]
struct ConfigEntry {
    name: String,
    /// `None` if the config has no value, or is sensitive.
    value: Option<String>,
    source: &'static str,
    read_only: bool,
    sensitive: bool,
}

/// Returns a readable name for a code of Kafka's `ConfigSource`.
fn source(code: i8) -> &'static str {
    match code {
        1 => "topic",
        2 => "broker",
        3 => "brokers",
        4 => "file",
        5 => "default",
        7 => "client-metrics",
        8 => "group",
        _ => "unknown",
    }
}

/// The code of Kafka's `ConfigSource.DEFAULT_CONFIG`.
const DEFAULT: i8 = 5;

async fn get(context: &Context, of: &ConfigOwner, names: &[String], all: bool) -> Result<(), ClientError> {
    let kind = ConfigResourceType::try_from(i32::from(of.kind.code())).unwrap_or_default();
    let owners = owner_names(&mut context.admin()?, of).await?;
    let with_owner = owners != [of.name.as_str()];
    let resources: Vec<_> = owners.into_iter().map(|name| (kind, name)).collect();
    let mut brokers = context.brokers().await?;
    let mut brokers = owner_of(&mut brokers, &(kind, of.name.clone())).await?.unwrap_or(brokers);
    let results =
        configs::describe(&mut brokers, &resources, &names.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    let reports: Vec<_> =
        results.into_iter().map(|result| report(of.kind, result, names, all)).collect::<Result<_, _>>()?;

    let format = context.output;
    let owner = owner_text(of);
    let nothing = format!("nothing is set for {owner}; `odradek config get {} --all` shows defaults", quote(&owner));
    match format {
        OutputFormat::Json => reports.iter().try_for_each(|report| output::print(format, report, |_| String::new())),
        _ => output::print(format, &reports, |reports| table(reports, with_owner, format).if_empty(nothing)),
    }
}

fn report(
    kind: ConfigOwnerKind,
    result: DescribeConfigsResult,
    names: &[String],
    all: bool,
) -> Result<OwnerReport, ClientError> {
    let of = &ConfigOwner { kind, name: result.resource_name.into() };
    if result.error_code != 0 {
        let code = ErrorCode::from_code(result.error_code);
        return Err(ClientError::kafka(code, &of.name, result.error_message.as_deref()));
    }

    let is_wanted =
        |config: &DescribeConfigsResourceResult| all || !names.is_empty() || config.config_source != DEFAULT;
    let configs = result.configs.into_iter().filter(is_wanted).map(|config| ConfigEntry {
        name: config.name.to_string(),
        value: config.value.map(|value| value.to_string()),
        source: source(config.config_source),
        read_only: config.read_only,
        sensitive: config.is_sensitive,
    });
    let mut found = OwnerReport { resource: owner_text(of), configs: configs.collect() };

    if let Some(unknown) = names.iter().find(|name| !found.configs.iter().any(|config| config.name == **name)) {
        let owner = &found.resource;
        let word = quote(&found.resource);
        let message = format!("{owner} has no config {unknown}; `odradek config get {word} --all` shows all");
        return Err(with_near_config(ClientError::failed(message), kind, names));
    }
    found.configs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

fn table(reports: &[OwnerReport], with_owner: bool, format: OutputFormat) -> Table {
    let first = usize::from(!with_owner);
    let rows = reports.iter().flat_map(|report| {
        report.configs.iter().map(move |config| {
            let value = config.value.as_deref().unwrap_or(if config.sensitive { "[hidden]" } else { "-" });
            let value = value_text(&config.name, value, format);
            vec![report.resource.clone(), config.name.clone(), value, config.source.to_owned()].split_off(first)
        })
    });
    Table::new(&["WHAT", "CONFIG", "VALUE", "SET BY"][first..], rows)
}
