//! Configs for operators.
//!
//! Controllers decide on changes, but a broker's dynamic config must also be compatible with its config file, which no
//! controller knows. For a Kafka client's change, the receiving broker checks that. Here the affected brokers are sent
//! a validate-only request instead. A broker that does not respond does not block the change: it ignores a config that
//! conflicts with its file.

use futures::future::join_all;
use odradek_client::relay::Relay;
use odradek_client::relay::configs::alter_at;
use odradek_client::relay::status::{outcome, status, status_at, status_with};
use odradek_common::ErrorCode;
use odradek_common::security::Operation;
use odradek_controller_core::configs::{ConfigChange, ConfigOperation};
use odradek_controller_core::{ApiError, Context, Decider, Decision};
use odradek_metadata::{ConfigResource, ResourceType};
use odradek_operations::cluster::configs::ConfigOwnerKind;
use odradek_operations::cluster::configs::loss::{ConfigEdits, ConfigLoss};
use odradek_proto::admin as proto;
use tonic::{Code, Status};

use super::Call;
use super::lists::{only, page};
use super::visibility::owner_of_configs;
use crate::history::shown_value;

/// Lists the configs that are explicitly set on each resource.
pub async fn list(call: Call, request: proto::ListConfigsRequest) -> Result<proto::ListConfigsResponse, Status> {
    let wanted = request.r#type;
    let after = request.after.unwrap_or_default();
    let configured = call
        .image
        .configs()
        .filter(|(resource, _)| wanted == 0 || i32::from(resource.kind.code()) == wanted)
        .filter(|(resource, _)| (i32::from(resource.kind.code()), &*resource.name) > (after.r#type, after.name()))
        .filter(|(resource, _)| {
            call.allows(Operation::DescribeConfigs, owner_of_configs(resource.kind, &resource.name))
        });

    let resources = configured.map(|(resource, configs)| proto::ConfiguredResource {
        resource: Some(proto::ConfigResource {
            r#type: i32::from(resource.kind.code()),
            name: Some(resource.name.to_string()),
        }),
        configs: configs
            .iter()
            .map(|(name, value)| (name.to_string(), shown_value(resource.kind, name, value).to_owned()))
            .collect(),
    });
    let (resources, more) = page(resources, request.limit);
    Ok(proto::ListConfigsResponse { resources, more, ..Default::default() })
}

pub async fn alter(call: Call, request: proto::AlterConfigsRequest) -> Result<proto::AlterConfigsResponse, Status> {
    let changes = checked(&call, std::slice::from_ref(&request)).await?;
    let previewed = request.with_loss.then(|| request.clone());
    let decided = call.decide(request, move |decider, context, _| {
        decide(decider, context, changes)
            .map(|results| only(results)?.map(|()| Default::default()).map_err(|error| status_of_change(&error)))
    });
    let mut response: proto::AlterConfigsResponse = decided.await?;
    if let Some(request) = previewed {
        response.loss = Some(loss(&call, request).await.into());
    }
    Ok(response)
}

/// Converts the error of a change. A failed condition is a lost race, after which the caller should read again.
fn status_of_change(error: &ApiError) -> Status {
    match error.code {
        ErrorCode::InvalidUpdateVersion => status_with(Code::Aborted, error, Vec::new()),
        _ => status_at("changes", error),
    }
}

async fn loss(call: &Call, request: proto::AlterConfigsRequest) -> ConfigLoss {
    let resource = request.resource.unwrap_or_default();
    let kind = match resource.r#type() {
        proto::ConfigResourceType::Topic => ConfigOwnerKind::Topic,
        proto::ConfigResourceType::Broker => ConfigOwnerKind::Broker,
        _ => return ConfigLoss::default(),
    };
    let owners = [resource.name().to_owned()];
    let edits = ConfigEdits { kind, owners: &owners, changes: &request.changes };
    let purged = edits.purged(super::deleted_topics::visible(call, ""), call.api.world.timestamp().0);
    ConfigLoss { purged, ..ConfigLoss::read(&call.relay(), edits).await }
}

pub async fn alter_all(
    call: Call,
    request: proto::BatchAlterConfigsRequest,
) -> Result<proto::BatchAlterConfigsResponse, Status> {
    let changes = checked(&call, &request.resources).await?;
    let decided = call.decide(request, move |decider, context, request| {
        decide(decider, context, changes).map(|results| {
            let resources = request.resources.into_iter().zip(results).map(|(asked, result)| {
                let (error, message) = outcome(&result);
                proto::ResourceOutcome { resource: asked.resource, error, message }
            });
            Ok(proto::BatchAlterConfigsResponse { resources: resources.collect(), ..Default::default() })
        })
    });
    decided.await
}

/// A config change with its condition, and the error of a broker that rejected it in validation, if any.
type CheckedChange = (ConfigChange, Option<proto::ExpectedConfigs>, Option<ApiError>);

/// Applies the valid changes that are authorized, whose condition holds, and that no broker has rejected. Returns one
/// result per change, in order.
fn decide(
    decider: &mut Decider,
    context: &mut Context<'_>,
    changes: Vec<CheckedChange>,
) -> Decision<Vec<Result<(), ApiError>>> {
    let mut accepted = Vec::new();
    let mut refusals = Vec::new();
    for (change, expected, refusal) in changes {
        let owner = owner_of_configs(change.resource.kind, &change.resource.name);
        if let Err(denial) = context.access.authorize(decider.image(), Operation::AlterConfigs, owner) {
            refusals.push(Some(denial));
            continue;
        }

        if let Some(Err(conflict)) = expected.map(|expected| decider.check_expected_configs(&change, &expected)) {
            refusals.push(Some(conflict));
            continue;
        }

        let Some(of_broker) = refusal else {
            accepted.push(change);
            refusals.push(None);
            continue;
        };

        // Prefer the controller's own error to the broker's, because it applies to every broker.
        let own = decider.incremental_alter_configs(context, &[change], true).response.pop();
        refusals.push(own.and_then(|own| own.result.err()).or(Some(of_broker)));
    }

    decider.incremental_alter_configs(context, &accepted, false).map(|outcomes| {
        let mut results = outcomes.into_iter().map(|outcome| outcome.result);
        refusals.into_iter().filter_map(|refusal| refusal.map(Err).or_else(|| results.next())).collect()
    })
}

fn config_change(request: &proto::AlterConfigsRequest) -> Result<ConfigChange, Status> {
    let named = request.resource.as_ref().ok_or_else(|| Status::invalid_argument("the request names no resource"))?;
    let kind = ResourceType::from_code(named.r#type).ok_or_else(|| {
        let message = format!("Unknown config resource type {}", named.r#type);
        status(&ApiError::new(ErrorCode::InvalidRequest, message))
    })?;
    let operations = request.changes.iter().map(|change| {
        let value = change.value().to_owned();
        let operation = match proto::ConfigOperation::try_from(change.operation.unwrap_or_default()) {
            Ok(proto::ConfigOperation::Set) => ConfigOperation::Set(value),
            Ok(proto::ConfigOperation::Delete) => ConfigOperation::Delete,
            Ok(proto::ConfigOperation::Append) => ConfigOperation::Append(value),
            Ok(proto::ConfigOperation::Subtract) => ConfigOperation::Subtract(value),
            Err(unknown) => return Err(Status::invalid_argument(format!("unknown operation {}", unknown.0))),
        };
        Ok((change.name.clone(), operation))
    });
    let resource = ConfigResource { kind, name: named.name().into() };
    Ok(ConfigChange { resource, operations: operations.collect::<Result<_, _>>()? })
}

/// How long to wait for a broker to apply an earlier change, before repeating a validation that it has rejected.
const APPLY_WAIT: std::time::Duration = std::time::Duration::from_millis(50);

/// Has the affected brokers validate each change against their config files.
async fn checked(call: &Call, requests: &[proto::AlterConfigsRequest]) -> Result<Vec<CheckedChange>, Status> {
    let relay = call.relay();
    let mut changes = Vec::new();
    for request in requests {
        let change = config_change(request)?;
        if !call.allows(Operation::AlterConfigs, owner_of_configs(change.resource.kind, &change.resource.name)) {
            changes.push((change, None, None));
            continue;
        }
        // A broker may not have applied the previous change yet, so only a repeated rejection counts.
        let mut refused = refusal(&relay, request).await;
        if refused.is_some() {
            call.api.world.sleep(APPLY_WAIT).await;
            refused = refusal(&relay, request).await;
        }
        changes.push((change, request.expected.clone(), refused));
    }
    Ok(changes)
}

async fn refusal(relay: &Relay, request: &proto::AlterConfigsRequest) -> Option<ApiError> {
    let resource =
        request.resource.as_ref().filter(|resource| resource.r#type() == proto::ConfigResourceType::Broker)?;
    let mut peers = relay.brokers();
    peers.retain(|peer| resource.name().is_empty() || resource.name() == peer.id.to_string());
    let answers = join_all(peers.iter().map(|peer| alter_at(relay, peer, resource, &request.changes, true))).await;
    for (peer, answer) in peers.iter().zip(answers) {
        let Err(ApiError { code, message }) = answer else { continue };
        if matches!(code, ErrorCode::InvalidRequest | ErrorCode::InvalidConfig) {
            return Some(ApiError::new(code, format!("broker {} refuses it: {message}", peer.id)));
        }
        tracing::warn!(event = "config.not_checked", error = %message, "a broker did not check a change of its configs");
    }
    None
}
