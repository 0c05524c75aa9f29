//! Creates, changes, describes and deletes mirrors. Promotion, reversal and verification are in `cutover`.
//!
//! The source's settings, which hold credentials, are removed from a request before it reaches the decider, because the
//! metadata log stores a fast hash of each request. Errors are returned from within the decision, so that a retry of a
//! successful call receives the first outcome.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_client::mirror_source::SourceSettings;
use odradek_client::relay::status::{status, status_of_state, status_with};
use odradek_common::config::HostPort;
use odradek_common::security::{Operation, Resource};
use odradek_common::{ApiError, ErrorCode};
use odradek_controller_core::mirrors::{MirrorChange, UNPROTECTED};
use odradek_metadata::Image;
use odradek_metadata::mirrors::{Mirror, NamePatterns, PackedSettings, is_pattern};
use odradek_proto::admin::{self as proto, MirrorRemark};
use tonic::{Code, Status};

use super::Call;
use super::call::not_active;
use crate::mirrors::remarks::remark;
use crate::mirrors::source::SourceReader;
use crate::mirrors::status::MirrorStatus;

/// How long a resumption waits for the source, which may well be down.
const RESUMPTION_GRACE: Duration = Duration::from_secs(2);
const PROBLEMS_MAX: usize = 100;
pub(super) const NOTES_MAX: usize = 1_000;

pub async fn create(
    call: Call,
    mut request: proto::CreateMirrorRequest,
) -> Result<proto::CreateMirrorResponse, Status> {
    let planned = plan(&call, &mut request).await;
    let decided = call.decide(request, move |decider, context, request| {
        let (mirror, preview) = match planned {
            Ok(planned) => planned,
            Err(refusal) => return decider.answer(Err(refusal)),
        };
        decider.create_mirror(context, mirror, &[]).map(|created| match created {
            Ok(_) if request.validate_only => Ok(preview),
            Ok(id) => Ok(proto::CreateMirrorResponse { mirror_id: id.to_string(), ..preview }),
            Err(error) => Err(refused(&error)),
        })
    });
    decided.await
}

async fn plan(
    call: &Call,
    request: &mut proto::CreateMirrorRequest,
) -> Result<(Mirror, proto::CreateMirrorResponse), Status> {
    let mirror = wanted(call, request).await?;
    let manager = call.api.mirrors.clone();
    let (preview, mirror) = call.api.mirrors.apart(async move { (manager.preview(&mirror).await, mirror) }).await?;
    let mut preview = preview.map_err(|error| refused(&error))?;

    if !call.grant.is_private && !mirror.source_settings.expose().is_empty() {
        let message = "the source's settings are sent unencrypted, because the controllers have no TLS";
        let remedy = "give the mirror a user of its own, and delete that user after the move";
        preview.notes.insert(0, remark("settings", message, remedy));
    }
    limit(&mut preview.notes, NOTES_MAX);
    Ok((mirror, preview))
}

/// Builds and validates the mirror that `request` describes, and queries the source for its cluster ID. Removes the
/// source's settings from `request`.
pub(super) async fn wanted(call: &Call, request: &mut proto::CreateMirrorRequest) -> Result<Mirror, Status> {
    let mirror = Mirror {
        name: request.name.as_str().into(),
        source_addresses: addresses(&request.source_addresses),
        source_settings: take_settings(&mut request.source_settings).unwrap_or_default(),
        topics: NamePatterns::new(&request.topics),
        excluded_topics: NamePatterns::new(&request.excluded_topics),
        groups: NamePatterns::new(&request.groups),
        copies_acls: request.copies_acls,
        copies_quotas: request.copies_quotas,
        allows_unprotected: request.allows_unprotected,
        throttle_bytes_per_second: request.throttle_bytes_per_second,
        ..Default::default()
    };

    let checked =
        call.api.decider.decide(move |decider, _| decider.answer(decider.check_new_mirror(&mirror).map(|()| mirror)));
    let mirror = checked.await.map_err(not_active)?.map_err(|error| refused(&error))?;
    let mirror = Mirror { source_cluster_id: identify(call, mirror.clone()).await?, ..mirror };
    check_protection(call, mirror.clone(), None).await?;
    Ok(mirror)
}

/// Refuses to start a mirror that would let everybody read a protected source's records. If the source gives no answer
/// within `grace`, the mirror may start, and its task checks later. Without `grace`, an answer is required.
async fn check_protection(call: &Call, mirror: Mirror, grace: Option<Duration>) -> Result<(), Status> {
    let manager = call.api.mirrors.clone();
    let checked = call.api.mirrors.apart(async move {
        let asked = async {
            let source = &mut manager.source(&mirror).await?;
            manager.is_unprotected(source, &mirror).await.map_err(ApiError::from)
        };
        match grace {
            Some(grace) => Ok(matches!(manager.world.timeout(grace, asked).await, Ok(Ok(true)))),
            None => asked.await,
        }
    });
    if checked.await?.map_err(|error| status_of_state(&error))? {
        let message = format!(
            "{UNPROTECTED}; give this cluster's nodes authorizer.class.name without allow.everyone.if.no.acl.found=true, \
             or give the mirror --allow-unprotected (`allows_unprotected` in the API)"
        );
        return Err(status_of_state(&ApiError::new(ErrorCode::InvalidRequest, message)));
    }
    Ok(())
}

/// Checks the protection of a mirror that is about to be resumed, because brokers fetch before its task looks again.
pub(super) async fn check_resumption(call: &Call, mirror: Mirror) -> Result<(), Status> {
    let was_unprotected = mirror.stop.as_ref().is_some_and(|stop| stop.is_unprotected);
    check_protection(call, mirror, (!was_unprotected).then_some(RESUMPTION_GRACE)).await
}

async fn identify(call: &Call, mirror: Mirror) -> Result<Arc<str>, Status> {
    let manager = call.api.mirrors.clone();
    let identified = call.api.mirrors.apart(async move {
        let client = &mut manager.source(&mirror).await?;
        SourceReader { client, mirror: &mirror }.identify().await.map_err(ApiError::from)
    });
    identified.await?.map_err(|error| status_of_state(&error))
}

pub async fn alter(call: Call, mut request: proto::AlterMirrorRequest) -> Result<proto::AlterMirrorResponse, Status> {
    let patterns = |field: &Option<proto::MirrorPatterns>| field.as_ref().map(|list| NamePatterns::new(&list.patterns));
    let change = MirrorChange {
        is_paused: request.is_paused,
        throttle_bytes_per_second: request.throttle_bytes_per_second,
        topics: patterns(&request.topics),
        excluded_topics: patterns(&request.excluded_topics),
        groups: patterns(&request.groups),
        copies_acls: request.copies_acls,
        copies_quotas: request.copies_quotas,
        allows_unprotected: request.allows_unprotected,
        source_addresses: Some(addresses(&request.source_addresses)).filter(|addresses| !addresses.is_empty()),
        source_settings: take_settings(&mut request.source_settings),
        ..Default::default()
    };

    let checked = check_change(&call, &request.name, &change).await;
    let decided = call.decide(request, move |decider, context, request| match checked {
        Ok(mirror) => {
            let altered = decider.alter_mirror(context, mirror.id, change);
            let topics = decider.image().topics_of_mirror(mirror.id);
            let stopped = topics.filter(|(_, it)| request.is_paused == Some(false) && it.stop().is_some());
            let skipped_topics = stopped.map(|(topic, _)| topic.name.to_string()).collect();
            let response = proto::AlterMirrorResponse { skipped_topics, ..Default::default() };
            altered.map(|result| result.map(|()| response).map_err(|error| refused(&error)))
        }
        Err(refusal) => decider.answer(Err(refusal)),
    });
    decided.await
}

/// Returns the mirror `name`, after checking that new addresses or settings still reach the same source cluster, and
/// that it may be resumed. The stored settings, which hold credentials, are never sent to a new address.
async fn check_change(call: &Call, name: &str, change: &MirrorChange) -> Result<Arc<Mirror>, Status> {
    require_active(call).await?;
    let mirror = find(&call.api.mirrors.image(), name)?;
    let mut changed = Mirror::clone(&mirror);
    changed.allows_unprotected = change.allows_unprotected.unwrap_or(mirror.allows_unprotected);

    // New addresses without the settings that they need are not probed, because the decision rejects them.
    let has_no_settings = mirror.source_settings.expose().is_empty();
    if change.source_settings.is_some() || change.source_addresses.is_some() && has_no_settings {
        changed.source_settings = change.source_settings.clone().unwrap_or_default();
        changed.source_addresses = change.source_addresses.clone().unwrap_or(changed.source_addresses);
        identify(call, changed.clone()).await?;
    }
    if change.is_paused == Some(false) && !mirror.is_promoted {
        check_resumption(call, changed).await?;
    }
    Ok(mirror)
}

pub async fn delete(call: Call, request: proto::DeleteMirrorRequest) -> Result<proto::DeleteMirrorResponse, Status> {
    let decided = call.decide(request, |decider, context, request| match find(decider.image(), &request.name) {
        Ok(mirror) => decider.delete_mirror(context, mirror.id, request.force).map(|result| match result {
            Ok(failed_over_topics) => Ok(proto::DeleteMirrorResponse { failed_over_topics, ..Default::default() }),
            Err(error) => Err(refused(&error)),
        }),
        Err(refusal) => decider.answer(Err(refusal)),
    });
    decided.await
}

pub async fn list(call: Call, _: proto::ListMirrorsRequest) -> Result<proto::ListMirrorsResponse, Status> {
    if call.image.has_mirrors() {
        require_active(&call).await?;
    }
    let manager = call.api.mirrors.clone();
    let listed = manager.apart(async move {
        let asked = Vec::from_iter(call.image.mirrors().map(|mirror| visible_status(&call, mirror)));
        let mut mirrors = Vec::from_iter(join_all(asked).await.into_iter().map(|status| status.listing));
        mirrors.sort_by(|one, other| one.name.cmp(&other.name));
        proto::ListMirrorsResponse { mirrors, ..Default::default() }
    });
    listed.await
}

pub async fn describe(
    call: Call,
    request: proto::DescribeMirrorRequest,
) -> Result<proto::DescribeMirrorResponse, Status> {
    let mirror = find(&call.image, &request.name)?;
    require_active(&call).await?;
    let manager = call.api.mirrors.clone();
    let described = manager.apart(async move {
        let MirrorStatus { listing, mut topics, notes, group_count } = visible_status(&call, &mirror).await;
        let selection = NamePatterns::new(request.topics);
        topics.retain(|topic| selection.is_empty() || selection.matches(&topic.name));
        if !request.include_partitions {
            topics.iter_mut().for_each(|topic| topic.partitions.clear());
        }

        let settings = SourceSettings::decode(mirror.source_settings.expose());
        proto::DescribeMirrorResponse {
            mirror: Some(listing),
            topic_patterns: visible_patterns(&call, &mirror.topics, Resource::Topic),
            excluded_topic_patterns: visible_patterns(&call, &mirror.excluded_topics, Resource::Topic),
            group_patterns: visible_patterns(&call, &mirror.groups, Resource::Group),
            copies_acls: mirror.copies_acls,
            copies_quotas: mirror.copies_quotas,
            throttle_bytes_per_second: mirror.throttle_bytes_per_second,
            source_security: settings.map(|settings| settings.summary()).unwrap_or_default(),
            created_timestamp_ms: mirror.created_at.0,
            topics,
            group_count,
            notes,
            ..Default::default()
        }
    });
    described.await
}

/// Returns a mirror's status without the topics and groups that the caller may not describe. Hidden problems are
/// replaced with one generic problem, so that the mirror does not look healthy.
async fn visible_status(call: &Call, mirror: &Mirror) -> MirrorStatus {
    let mut status = call.api.mirrors.status(mirror).await;
    let is_visible = |remark: &MirrorRemark| match remark.kind.as_str() {
        "config" => call.allows(Operation::DescribeConfigs, Resource::Topic(&remark.topic)),
        "quota" => call.allows(Operation::DescribeConfigs, Resource::Cluster),
        _ if !remark.topic.is_empty() => call.allows(Operation::Describe, Resource::Topic(&remark.topic)),
        _ => remark.group.is_empty() || call.allows(Operation::Describe, Resource::Group(&remark.group)),
    };

    let problems = &mut status.listing.problems;
    if let Some(hidden) = problems.iter_mut().find(|problem| !is_visible(problem)) {
        let message = "topics or groups that you may not describe have problems".to_owned();
        *hidden = MirrorRemark { kind: hidden.kind.clone(), message, ..Default::default() };
    }
    problems.retain(is_visible);
    limit(problems, PROBLEMS_MAX);

    status.notes.retain(is_visible);
    limit(&mut status.notes, NOTES_MAX);
    status.topics.retain(|topic| call.allows(Operation::Describe, Resource::Topic(&topic.name)));
    status
}

fn visible_patterns<'a>(call: &Call, patterns: &'a NamePatterns, resource: fn(&'a str) -> Resource<'a>) -> Vec<String> {
    patterns
        .texts()
        .filter(|&text| is_pattern(text) || call.allows(Operation::Describe, resource(text)))
        .cloned()
        .collect()
}

/// Shortens `remarks` to `count_max` entries, the last of which says how many were left out.
pub(super) fn limit(remarks: &mut Vec<MirrorRemark>, count_max: usize) {
    if let Some(kind) = remarks.get(count_max).map(|remark| remark.kind.clone()) {
        let message = format!("and {} more", remarks.drain(count_max - 1..).count());
        remarks.push(MirrorRemark { kind, message, ..Default::default() });
    }
}

pub(super) fn find(image: &Image, name: &str) -> Result<Arc<Mirror>, Status> {
    image.mirror_by_name(name).cloned().ok_or_else(|| {
        let message = format!("there is no mirror {name}; `odradek mirror list` shows all");
        status(&ApiError::new(ErrorCode::ResourceNotFound, message))
    })
}

/// Fails unless this controller is active, because only the active controller tracks the mirrors' sources.
pub(super) async fn require_active(call: &Call) -> Result<(), Status> {
    call.api.decider.decide(|decider, _| decider.answer(())).await.map_err(not_active)
}

pub(super) fn refused(error: &ApiError) -> Status {
    match error.code {
        ErrorCode::DuplicateResource => status_with(Code::AlreadyExists, error, Vec::new()),
        // Not POLICY_VIOLATION, which clients would interpret as a request that is too large.
        ErrorCode::PolicyViolation => status_of_state(&ApiError::new(ErrorCode::InvalidRequest, error.message.clone())),
        ErrorCode::InvalidRequest => status(error),
        _ => status_of_state(error),
    }
}

/// Parses `HOST:PORT` addresses. Field validation has already rejected invalid ones.
fn addresses(texts: &[String]) -> Vec<HostPort> {
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

fn take_settings(field: &mut Option<proto::MirrorSourceSettings>) -> Option<PackedSettings> {
    field.take().map(|settings| PackedSettings::new(&settings.packed))
}
