//! `odradek config`. Controllers change configs. Brokers report the effective ones, because only a broker knows its file.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_proto::admin::{
    AlterConfigsRequest, ConfigChange, ConfigOperation, ConfigResource, ConfiguredResource, ListConfigsRequest,
};
use odradek_wire::Str;
use odradek_wire::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use odradek_wire::describe_configs_response::DescribeConfigsResourceResult;
use serde::Serialize;

use super::Context;
use crate::admin::PAGE;
use crate::args::{ConfigCommand, ConfigEdit, ConfigOwner, ConfigOwnerKind};
use crate::error::{CliError, Exit};
use crate::kafka::{AttemptFailure, Cluster};
use crate::output::{self, table};

/// The longest wait for one broker.
const ANSWER_MAX: Duration = Duration::from_secs(10);

pub async fn execute(context: &Context, command: ConfigCommand) -> Result<(), CliError> {
    match command {
        ConfigCommand::List { kind } => list(context, kind).await,
        ConfigCommand::Get { of, names, all } => get(context, &of, &names, all).await,
        ConfigCommand::Set { of, configs, validate_only } => {
            let changes = configs.into_iter().map(|edit| match edit {
                ConfigEdit::Set(name, value) => change(name, ConfigOperation::Set, value),
                ConfigEdit::Append(name, value) => change(name, ConfigOperation::Append, value),
                ConfigEdit::Subtract(name, value) => change(name, ConfigOperation::Subtract, value),
            });
            alter(context, &of, changes.collect(), validate_only).await
        }
        ConfigCommand::Unset { of, names, validate_only } => {
            let changes = names.into_iter().map(|name| change(name, ConfigOperation::Delete, String::new()));
            alter(context, &of, changes.collect(), validate_only).await
        }
    }
}

fn change(name: String, operation: ConfigOperation, value: String) -> ConfigChange {
    ConfigChange { name, operation: Some(operation.into()), value: Some(value) }
}

/// The owner as it is typed.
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

async fn list(context: &Context, kind: Option<ConfigOwnerKind>) -> Result<(), CliError> {
    let wanted = kind.map_or(0, |kind| i32::from(kind.code()));
    let (mut admin, mut found, mut more) = (context.admin()?, Vec::<ConfiguredResource>::new(), true);
    while more {
        let after = found.last().and_then(|last| last.resource.clone());
        let ask = ListConfigsRequest { r#type: wanted, limit: PAGE as i32, after: after.clone(), ..Default::default() };
        let page = admin.call("configs", ask).await?;
        more = page.more;
        found.extend(page.resources);
    }
    let kinds =
        [ConfigOwnerKind::Topic, ConfigOwnerKind::Broker, ConfigOwnerKind::ClientMetrics, ConfigOwnerKind::Group];
    let resources = found.into_iter().filter_map(|found| {
        let resource = found.resource?;
        let kind = kinds.into_iter().find(|kind| i32::from(kind.code()) == resource.r#type)?;
        let resource = owner_text(&ConfigOwner { kind, name: resource.name.unwrap_or_default() });
        Some(OwnerEntry { resource, configs: found.configs.into_iter().collect() })
    });
    let listing = ConfigsReport { resources: resources.collect() };
    output::print(context.global.output, &listing, |listing| {
        if listing.resources.is_empty() {
            return "nothing is set; `odradek config get WHAT --all` shows defaults".to_owned();
        }
        let rows: Vec<Vec<String>> = (listing.resources.iter())
            .flat_map(|listed| {
                let row =
                    |(name, value): (&String, &String)| vec![listed.resource.clone(), name.clone(), value.clone()];
                listed.configs.iter().map(row).collect::<Vec<_>>()
            })
            .collect();
        table(&["WHAT", "CONFIG", "VALUE"], &rows)
    })
}

#[derive(Serialize)]
struct OwnerReport {
    resource: String,
    configs: Vec<ConfigEntry>,
}

#[derive(Serialize)]
struct ConfigEntry {
    name: String,
    /// Absent if the config is not set, or is secret.
    value: Option<String>,
    source: &'static str,
    read_only: bool,
    sensitive: bool,
}

/// Kafka's `ConfigSource`, for people.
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

/// Kafka's `ConfigSource` for a default.
const DEFAULT: i8 = 5;

async fn get(context: &Context, of: &ConfigOwner, names: &[String], all: bool) -> Result<(), CliError> {
    let mut cluster = Cluster::open_brokers(&context.world, context.bootstrap()?, context.global.timeout).await?;
    let brokers = cluster.broker_ids();
    let asked = match (of.kind, of.name.parse::<i32>()) {
        // Only the broker itself knows its file.
        (ConfigOwnerKind::Broker, Ok(id)) if brokers.contains(&id) => id,
        (ConfigOwnerKind::Broker, Ok(id)) => {
            let message = format!("broker {id} is not serving; `odradek broker list` shows all");
            return Err(CliError::new(Exit::NotFound, message));
        }
        _ => brokers.first().copied().ok_or_else(|| CliError::unreachable("no broker is serving"))?,
    };
    let keys: Vec<Str> = names.iter().map(|name| name.as_str().into()).collect();
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: of.kind.code(),
            resource_name: of.name.as_str().into(),
            configuration_keys: if keys.is_empty() { None } else { Some(keys) },
            ..DescribeConfigsResource::default()
        }],
        ..DescribeConfigsRequest::default()
    };
    let within = context.global.timeout.min(ANSWER_MAX);
    let answer = cluster.call(asked, within, (1, 4), &request).await.map_err(|failure| cluster.error_for(&failure))?;
    let result = answer.results.into_iter().next();
    let result =
        result.ok_or_else(|| cluster.error_for(&AttemptFailure::NoResponse("the answer is empty".to_owned())))?;
    if result.error_code != 0 {
        let code = ErrorCode::from_code(result.error_code);
        return Err(CliError::kafka(code, &of.name, result.error_message.as_deref()));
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
    let found = OwnerReport { resource: owner_text(of), configs: configs.collect() };
    if let Some(unknown) = names.iter().find(|name| !found.configs.iter().any(|config| config.name == **name)) {
        let message = format!("{0} has no config {unknown}; `odradek config get {0} --all` shows all", found.resource);
        return Err(CliError::failed(message));
    }
    output::print(context.global.output, &found, |found| {
        if found.configs.is_empty() {
            return format!("nothing is set for {0}; `odradek config get {0} --all` shows defaults", found.resource);
        }
        let row = |config: &ConfigEntry| {
            let hidden = if config.sensitive { "[hidden]" } else { "-" };
            let value = config.value.clone().unwrap_or_else(|| hidden.to_owned());
            vec![config.name.clone(), value, config.source.to_owned()]
        };
        let rows: Vec<Vec<String>> = found.configs.iter().map(row).collect();
        table(&["CONFIG", "VALUE", "SET BY"], &rows)
    })
}

#[derive(Serialize)]
struct ConfigChangeReport {
    resource: String,
    configs: Vec<String>,
    changed: bool,
}

async fn alter(
    context: &Context,
    of: &ConfigOwner,
    changes: Vec<ConfigChange>,
    validate_only: bool,
) -> Result<(), CliError> {
    let names = changes.iter().map(|change| change.name.clone()).collect();
    let ask = {
        let resource = ConfigResource { r#type: i32::from(of.kind.code()), name: Some(of.name.clone()) };
        AlterConfigsRequest { resource: Some(resource), changes: changes.clone(), validate_only, ..Default::default() }
    };
    context.admin()?.call(&of.name, ask).await?;
    let done = ConfigChangeReport { resource: owner_text(of), configs: names, changed: !validate_only };
    output::print(context.global.output, &done, |done| match done.changed {
        true => format!("{}: changed {}", done.resource, done.configs.join(", ")),
        false => format!("{}: could change {}", done.resource, done.configs.join(", ")),
    })
}
