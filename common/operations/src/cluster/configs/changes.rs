//! Alters the configs of many resources, and adds hints to the errors.

use std::collections::BTreeMap;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::names::suggestion;
use odradek_common::config::{broker_definitions, client_metrics_definitions, group_definitions, topic_definitions};
use odradek_proto::admin::{
    AlterConfigsRequest, BatchAlterConfigsRequest, ConfigChange, ConfigOperation, ConfigResource, ExpectedConfigs,
};

use crate::cluster::ClusterAdmin;
use crate::cluster::configs::ConfigOwnerKind;
use crate::cluster::configs::risks::ReachedTopic;
use crate::cluster::topics::changes::check_not_internal;

const OWNERS_AT_ONCE: usize = 200;

/// A set of config changes to apply to one or more resources of the same kind.
pub struct ConfigAlteration<'a> {
    pub kind: ConfigOwnerKind,
    /// The names of the resources, not patterns. An empty broker name means the default for all brokers.
    pub owners: &'a [String],
    pub changes: &'a [ConfigChange],
    pub validate_only: bool,
    /// Allows giving an internal topic a `cleanup.policy` that deletes records.
    pub force: bool,
}

impl ConfigAlteration<'_> {
    pub async fn send(self, admin: &mut ClusterAdmin) -> Result<(), ClientError> {
        self.send_as_previewed(admin, &[]).await
    }

    /// Like [`Self::send`], but fails if a config on which the preview of one of the `previewed` topics depends has
    /// changed since. Apache Kafka ignores this condition.
    pub async fn send_as_previewed(
        self,
        admin: &mut ClusterAdmin,
        previewed: &[ReachedTopic],
    ) -> Result<(), ClientError> {
        let Self { kind, owners, changes, validate_only, force } = self;
        if kind == ConfigOwnerKind::Topic && !force && changes.iter().any(may_delete_records) {
            owners.iter().try_for_each(|topic| check_not_internal(topic, "a cleanup.policy other than compact"))?;
        }
        let previewed = if kind == ConfigOwnerKind::Topic { previewed } else { &[] };
        let expected = BTreeMap::from_iter(previewed.iter().map(|topic| (&topic.name, &topic.expected)));
        let request = |name: &String| AlterConfigsRequest {
            resource: Some(ConfigResource { r#type: kind.code().into(), name: Some(name.clone()) }),
            changes: changes.to_vec(),
            expected: expected.get(name).copied().cloned(),
            ..Default::default()
        };
        let outcome = match owners {
            [name] => admin.call(name, AlterConfigsRequest { validate_only, ..request(name) }).await.map(drop),
            _ => alter_all(admin, &Vec::from_iter(owners.iter().map(request)), validate_only).await,
        };
        let names = Vec::from_iter(changes.iter().map(|change| change.name.clone()));
        outcome.map_err(|error| with_near_config(error, kind, &names))
    }
}

/// Returns a change that sets a config to `value`, or deletes it if `value` is `None`.
pub fn set_or_delete(name: &str, value: Option<String>) -> ConfigChange {
    let operation = if value.is_some() { ConfigOperation::Set } else { ConfigOperation::Delete };
    ConfigChange { name: name.to_owned(), operation: Some(operation.into()), value }
}

/// Returns true if a change can give a compacted topic the cleanup policy `delete`.
pub fn may_delete_records(change: &ConfigChange) -> bool {
    use ConfigOperation::{Delete, Subtract};
    change.name == "cleanup.policy"
        && (change.operation() == Delete || change.operation() != Subtract && change.value().contains("delete"))
}

/// Applies the requests, but only after all of them have passed validation.
pub(crate) async fn alter_all(
    admin: &mut ClusterAdmin,
    requests: &[AlterConfigsRequest],
    validate_only: bool,
) -> Result<(), ClientError> {
    let with = |end: &'static str| move |error: ClientError| error.reworded(|message| format!("{message}; {end}"));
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
) -> Result<(), ClientError> {
    send_each(admin, requests, validate_only).await?.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
}

/// Sends the requests in batches, and returns the name and error of each resource that was refused. Unless this is a
/// dry run, the first batch with a refusal is the last.
pub(crate) async fn send_each(
    admin: &mut ClusterAdmin,
    requests: &[AlterConfigsRequest],
    validate_only: bool,
) -> Result<Vec<(String, ClientError)>, ClientError> {
    let mut refused = Vec::new();
    for chunk in requests.chunks(OWNERS_AT_ONCE) {
        let request = BatchAlterConfigsRequest { resources: chunk.to_vec(), validate_only, ..Default::default() };
        for one in admin.call("configs", request).await?.resources.into_iter().filter(|one| !one.error.is_empty()) {
            let name = one.resource.unwrap_or_default().name().to_owned();
            let error = ClientError::named(&one.error, format!("{name}: {} ({})", one.message, one.error));
            refused.push((name, error));
        }
        if !validate_only && !refused.is_empty() {
            break;
        }
    }
    Ok(refused)
}

/// Returns a warning if the cluster ignores the conditions of these requests. It finds that out with a dry run of the
/// first one, under a condition that cannot hold.
pub(crate) async fn unconditional_warning(
    admin: &mut ClusterAdmin,
    requests: &[AlterConfigsRequest],
) -> Result<Option<String>, ClientError> {
    let Some(first) = requests.first() else { return Ok(None) };
    let impossible =
        ExpectedConfigs { values: [("odradek.probe".to_owned(), String::new())].into(), unset: Vec::new() };
    let probe = AlterConfigsRequest { expected: Some(impossible), ..first.clone() };
    let warning =
        "Apache Kafka writes configs unconditionally, so this run can overwrite a change that was made after its plan";
    Ok(send_each(admin, &[probe], true).await?.is_empty().then(|| warning.to_owned()))
}

/// Adds a suggestion of similar config names to an error that mentions an unknown config from `typed`.
pub fn with_near_config(mut error: ClientError, kind: ConfigOwnerKind, typed: &[String]) -> ClientError {
    let definitions = match kind {
        ConfigOwnerKind::Topic => topic_definitions(),
        ConfigOwnerKind::Broker => broker_definitions(),
        ConfigOwnerKind::Group => group_definitions(),
        ConfigOwnerKind::ClientMetrics => client_metrics_definitions(),
    };
    let known = || definitions.iter().map(|definition| definition.name);
    let unknown = typed.iter().find(|name| error.message.contains(*name) && !known().any(|known| known == *name));
    if error.kind == ErrorKind::Failed
        && let Some(hint) = unknown.and_then(|name| suggestion(name, known()))
    {
        error.message = format!("{error}; {hint}");
    }
    error
}
