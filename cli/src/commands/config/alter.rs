//! `odradek config set` and `unset`, for one owner or for all that match a pattern.

use odradek_common::config::{broker_definitions, client_metrics_definitions, group_definitions, topic_definitions};
use odradek_proto::admin::{AlterConfigsRequest, BatchAlterConfigsRequest, ConfigChange, ConfigResource};
use serde::Serialize;

use super::owner_text;
use crate::args::{ConfigChangeFlags, ConfigOwner, ConfigOwnerKind};
use crate::cluster::ClusterAdmin;
use crate::commands::Context;
use crate::commands::topic::check_not_internal;
use crate::error::{CliError, Exit};
use crate::names::suggestion;
use crate::output::{self, Page, counted, some_of};

const OWNERS_AT_ONCE: usize = 200;

#[derive(Serialize)]
struct ConfigChangeReport {
    resource: String,
    /// The names that `resource` stands for.
    matched: Vec<String>,
    configs: Vec<String>,
    changed: bool,
}

pub async fn alter(
    context: &Context,
    of: &ConfigOwner,
    changes: Vec<ConfigChange>,
    ConfigChangeFlags { validate_only, force }: ConfigChangeFlags,
) -> Result<(), CliError> {
    if of.kind == ConfigOwnerKind::Topic && !force && changes.iter().any(may_delete_records) {
        check_not_internal(&of.name, "another cleanup.policy than compact")?;
    }
    let mut admin = context.admin()?;
    let matched = super::owner_names(&mut admin, of).await?;
    let is_single = matched == [of.name.as_str()];
    let request = |name: &String| {
        let resource = ConfigResource { r#type: of.kind.code().into(), name: Some(name.clone()) };
        AlterConfigsRequest { resource: Some(resource), changes: changes.clone(), ..Default::default() }
    };
    let outcome = match is_single {
        true => admin.call(&of.name, AlterConfigsRequest { validate_only, ..request(&of.name) }).await.map(drop),
        false => alter_all(&mut admin, &matched.iter().map(request).collect::<Vec<_>>(), validate_only).await,
    };
    let configs: Vec<String> = changes.into_iter().map(|change| change.name).collect();
    outcome.map_err(|error| with_near_config(error, of.kind, &configs))?;
    let (cluster, verb) = (context.target()?.label(), if validate_only { "could change" } else { "changed" });
    let done = ConfigChangeReport { resource: owner_text(of), matched, configs, changed: !validate_only };
    output::print(context.global.output, &done, |done| {
        let line = format!("{}: {verb} {}", done.resource, done.configs.join(", "));
        let owners = counted(done.matched.len(), if of.kind == ConfigOwnerKind::Group { "group" } else { "topic" });
        Page::of(if is_single { line } else { format!("{line} of {owners} on {cluster}: {}", some_of(&done.matched)) })
    })
}

fn may_delete_records(change: &ConfigChange) -> bool {
    use odradek_proto::admin::ConfigOperation::{Delete, Subtract};
    change.name == "cleanup.policy"
        && (change.operation() == Delete || change.operation() != Subtract && change.value().contains("delete"))
}

/// Checks every request before it makes the first change.
async fn alter_all(
    admin: &mut ClusterAdmin,
    requests: &[AlterConfigsRequest],
    validate_only: bool,
) -> Result<(), CliError> {
    let with = |end: &'static str| move |error: CliError| CliError::new(error.exit, format!("{error}; {end}"));
    send_all(admin, requests, true).await.map_err(with("nothing is changed"))?;
    if validate_only {
        return Ok(());
    }
    send_all(admin, requests, false).await.map_err(with("others may be changed; run the command again"))
}

async fn send_all(
    admin: &mut ClusterAdmin,
    requests: &[AlterConfigsRequest],
    validate_only: bool,
) -> Result<(), CliError> {
    for chunk in requests.chunks(OWNERS_AT_ONCE) {
        let outcomes = admin
            .call(
                "configs",
                BatchAlterConfigsRequest { resources: chunk.to_vec(), validate_only, ..Default::default() },
            )
            .await?;
        if let Some(one) = outcomes.resources.into_iter().find(|one| !one.error.is_empty()) {
            return Err(CliError::failed(format!(
                "{}: {} ({})",
                one.resource.unwrap_or_default().name(),
                one.message,
                one.error
            )));
        }
    }
    Ok(())
}

/// Adds the known names near an unknown config that a refusal mentions.
pub fn with_near_config(mut error: CliError, kind: ConfigOwnerKind, typed: &[String]) -> CliError {
    let definitions = match kind {
        ConfigOwnerKind::Topic => topic_definitions(),
        ConfigOwnerKind::Broker => broker_definitions(),
        ConfigOwnerKind::Group => group_definitions(),
        ConfigOwnerKind::ClientMetrics => client_metrics_definitions(),
    };
    let known = || definitions.iter().map(|definition| definition.name);
    let unknown = typed.iter().find(|name| error.message.contains(*name) && !known().any(|known| known == *name));
    if let Some(hint) = unknown.filter(|_| error.exit == Exit::Failed).and_then(|name| suggestion(name, known())) {
        error.message = format!("{error}; {hint}");
    }
    error
}
