//! The calls behind `odradek cluster backup`, `restore` and `diff`.
//!
//! Other lists omit the items that the caller may not describe. An export fails instead, because a gap in a backup
//! would be noticed only after the disaster.

use std::collections::BTreeMap;

use odradek_client::backup::export::{self, acls, configs, credentials, quotas};
use odradek_client::relay::status::status;
use odradek_common::remote::keys;
use odradek_common::security::{Operation, Resource, ScramCredential, ScramMechanism};
use odradek_common::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use odradek_controller_core::restore::{RestoredCredential, RestoredTopic, StoredTopic};
use odradek_metadata::{Image, ResourceType, Topic};
use odradek_proto::admin::{self as proto, ExportMetadataResponse};
use tonic::Status;
use tonic::codegen::BoxStream;

use super::Call;
use super::lists::{chunks, pieces, streamed};
use super::visibility::owner_of_configs;

const PARTITIONS_PER_ENTRY: usize = 10_000;
/// The number of topics to authorize before yielding, because Raft runs on the same thread.
const CHECKS_AT_ONCE: usize = 1_000;

pub async fn export(
    call: Call,
    request: proto::ExportMetadataRequest,
) -> Result<BoxStream<ExportMetadataResponse>, Status> {
    let has_secrets = request.include_secrets;
    authorize_export(&call, has_secrets).await?;
    if has_secrets {
        let author = &call.author;
        tracing::info!(
            event = "admin.secrets_exported", user = %author.user, client_id = %author.client_id, address = %author.address,
            tool = %author.tool, "a caller reads the credentials and the secret configs"
        );
    }

    let origin = call.api.node.view.copy().lineage.origin().map(|origin| format!("{origin:016x}")).unwrap_or_default();
    let image = call.image;
    let others = [ExportMetadataResponse { cluster_id: image.cluster_id().to_owned(), origin, ..Default::default() }]
        .into_iter()
        .chain(
            chunks(configs(&image, has_secrets))
                .map(|configs| ExportMetadataResponse { configs, ..Default::default() }),
        )
        .chain(
            chunks(credentials(&image, has_secrets))
                .map(|credentials| ExportMetadataResponse { credentials, ..Default::default() }),
        )
        .chain(chunks(acls(&image)).map(|acls| ExportMetadataResponse { acls, ..Default::default() }))
        .chain(chunks(quotas(&image)).map(|quotas| ExportMetadataResponse { quotas, ..Default::default() }));

    let topics: Vec<_> = image.topics_by_name().filter(|topic| !topic.is_internal()).cloned().collect();
    let topics = chunks(topics.into_iter().flat_map(move |topic| entries(&image, &topic)));
    Ok(streamed(others.chain(topics.map(|topics| ExportMetadataResponse { topics, ..Default::default() }))))
}

/// Checks that the caller may read everything that is exported. Access control has already checked DESCRIBE on the
/// cluster, which covers ACLs and user names.
async fn authorize_export(call: &Call, has_secrets: bool) -> Result<(), Status> {
    call.authorize(Operation::DescribeConfigs, Resource::Cluster)?;
    if has_secrets {
        call.authorize(Operation::Alter, Resource::Cluster)?;
    }
    let topics: Vec<_> = call.image.topics().filter(|topic| !topic.is_internal()).collect();
    for topics in topics.chunks(CHECKS_AT_ONCE) {
        for topic in topics {
            call.authorize(Operation::Describe, Resource::Topic(&topic.name))?;
            call.authorize(Operation::DescribeConfigs, Resource::Topic(&topic.name))?;
        }
        tokio::task::yield_now().await;
    }
    let mut groups = call.image.configs().map(|(owner, _)| owner).filter(|owner| owner.kind == ResourceType::Group);
    groups.try_for_each(|owner| call.authorize(Operation::DescribeConfigs, owner_of_configs(owner.kind, &owner.name)))
}

fn entries(image: &Image, topic: &Topic) -> Vec<proto::ExportedTopic> {
    let mut whole = export::topic(image, topic);
    pieces(std::mem::take(&mut whole.assignments), PARTITIONS_PER_ENTRY)
        .map(|assignments| proto::ExportedTopic { assignments, ..whole.clone() })
        .collect()
}

pub async fn restore_topics(
    call: Call,
    request: proto::RestoreTopicsRequest,
) -> Result<proto::RestoreTopicsResponse, Status> {
    let decided = call.decide(request, |decider, context, request| {
        let source = keys::uuid(&request.source_incarnation);
        let topics = request.topics.into_iter().map(|one| restored_topic(one, &request.stray_epochs, source));
        let topics: Vec<_> = topics.collect();
        let adopted_topics = topics.iter().filter(|topic| topic.stray_epoch.is_some()).count() as i32;
        let response =
            proto::RestoreTopicsResponse { adopted_topics, has_source: source.is_some(), ..Default::default() };
        decider.restore_topics(context, &topics).map(|result| result.map(|()| response).map_err(|error| status(&error)))
    });
    decided.await
}

/// Converts an exported topic, whose fields have already been validated.
fn restored_topic(
    topic: proto::ExportedTopic,
    stray_epochs: &BTreeMap<String, i32>,
    source: Option<Uuid>,
) -> RestoredTopic {
    let stored = source.map(|incarnation| StoredTopic {
        incarnation,
        last_epoch: LeaderEpoch(topic.last_leader_epoch),
        heads: export::heads_of(&topic).unwrap_or_default(),
        lost: (topic.remote.iter())
            .filter_map(|(index, head)| {
                Some((PartitionIndex(*index), Offset(head.lost_from_offset?)..Offset(head.lost_to_offset?)))
            })
            .collect(),
    });

    let assignments = topic.assignments.into_iter();
    RestoredTopic {
        stored,
        id: topic.topic_id.parse().unwrap_or_default(),
        stray_epoch: stray_epochs.get(&topic.topic_id).copied().map(LeaderEpoch),
        name: topic.name,
        partitions: topic.partitions.unsigned_abs() as usize,
        replication_factor: topic.replication_factor as i16,
        is_factor_default: topic.is_factor_default,
        assignments: assignments
            .map(|one| (PartitionIndex(one.partition()), one.brokers.into_iter().map(BrokerId).collect()))
            .collect(),
        configs: topic.configs.into_iter().map(|(name, value)| (name, Some(value))).collect(),
    }
}

pub async fn restore_credentials(
    call: Call,
    request: proto::RestoreCredentialsRequest,
) -> Result<proto::RestoreCredentialsResponse, Status> {
    let decided = call.decide(request, |decider, context, request| {
        let credentials: Vec<_> = request.credentials.into_iter().filter_map(restored_credential).collect();
        let decision = decider.restore_credentials(context, &credentials);
        decision.map(|result| result.map(|()| Default::default()).map_err(|error| status(&error)))
    });
    decided.await
}

/// Converts an exported credential. Its mechanism has already been validated, so the result is never `None`.
fn restored_credential(exported: proto::ExportedCredential) -> Option<RestoredCredential> {
    let proto::ExportedCredential { user, mechanism, iterations, salt, stored_key, server_key } = exported;
    let credential = ScramCredential { salt, stored_key, server_key, iterations };
    Some(RestoredCredential { user, mechanism: ScramMechanism::from_name(&mechanism)?, credential })
}
