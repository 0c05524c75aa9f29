//! The calls that compare a mirror with its source: promotion and failover, verification, reversal and truncation.
//!
//! Each call reads both clusters off Raft's thread. A change is then made in one decision, which also returns a failure
//! to read them, so that a retry with the same request ID receives the outcome of the first attempt.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use odradek_client::relay::status::status;
use odradek_common::security::{Operation, Resource};
use odradek_common::{ApiError, ErrorCode, TopicIdPartition};
use odradek_controller_core::mirrors::{MirrorChange, MirrorPromotion};
use odradek_metadata::mirrors::{Mirror, MirrorId, NamePatterns, matches_pattern};
use odradek_metadata::{Image, Topic};
use odradek_proto::admin as proto;
use odradek_wire::ApiVersionsRequest;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::Call;
use super::mirrors::{NOTES_MAX, check_resumption, find, limit, refused, require_active, wanted};
use crate::mirrors::promote::{MirrorPromoter, PromotionOutlook};
use crate::mirrors::remarks::of_take_over;
use crate::mirrors::truncation::{plan_reversal, plan_truncation};
use crate::mirrors::verify::MirrorVerifier;

const QUIET_MS_DEFAULT: u32 = 1_000;

pub async fn promote(call: Call, request: proto::PromoteMirrorRequest) -> Result<proto::PromoteMirrorResponse, Status> {
    require_active(&call).await?;
    let prepared = match assess(&call, &request).await {
        Ok((_, _, response)) if !response.obstacles.is_empty() => return Ok(response),
        prepared => prepared,
    };
    let is_dry_run = request.validate_only;
    let decided = call.decide(request, move |decider, context, _| match prepared {
        Ok((id, promotion, mut response)) => {
            response.is_promoted |= !is_dry_run;
            decider
                .promote_mirror(context, id, &promotion)
                .map(|done| done.map(|()| response).map_err(|error| refused(&error)))
        }
        Err(failure) => decider.answer(Err(failure)),
    });
    let mut response = decided.await?;
    if !is_dry_run {
        response.warnings.extend(await_brokers(&call).await);
    }
    Ok(response)
}

async fn assess(
    call: &Call,
    request: &proto::PromoteMirrorRequest,
) -> Result<(MirrorId, MirrorPromotion, proto::PromoteMirrorResponse), Status> {
    let manager = &call.api.mirrors;
    let mirror = find(&manager.image(), &request.name)?;
    select(&manager.image(), &mirror, &request.topics, |_| true)?;

    let now = manager.world.instant();
    let quiet = Duration::from_millis(request.quiet_ms.unwrap_or(QUIET_MS_DEFAULT).into());
    let left = call.deadline.map_or(Duration::MAX, |it| (it.saturating_since(now) * 4 / 5).saturating_sub(quiet));
    let promoter = MirrorPromoter {
        manager: manager.clone(),
        mirror: mirror.clone(),
        selection: NamePatterns::new(&request.topics),
        accepts_differences: request.accepts_differences,
        quiet,
        wait_until: now + left.min(Duration::from_millis(request.wait_ms.into())),
        is_preview: request.validate_only,
    };

    let PromotionOutlook { ends, group_count, obstacles, warnings } = if request.is_failover {
        manager.apart(promoter.assess_failover()).await?
    } else {
        manager.apart(promoter.await_readiness()).await?.map_err(|error| refused(&error))?
    };

    let topics = select(&manager.image(), &mirror, &request.topics, |_| true)?;
    let response = proto::PromoteMirrorResponse {
        is_promoted: obstacles.is_empty() && ends.is_empty() && (mirror.is_promoted || !request.topics.is_empty()),
        topics: topics.iter().map(|topic| topic.name.to_string()).collect(),
        partition_count: topics.iter().map(|topic| topic.partition_count()).sum(),
        group_count: group_count as i32,
        obstacles: obstacles.into_list(),
        warnings: warnings.into_list(),
        ..Default::default()
    };

    let promotion =
        MirrorPromotion { is_failover: request.is_failover, is_whole: request.topics.is_empty(), topics: ends };
    Ok((mirror.id, promotion, response))
}

/// Waits until the unfenced brokers have applied the promotion, and returns a warning for each that does not confirm
/// it. Until then a broker rejects writes with an error that producers do not retry.
async fn await_brokers(call: &Call) -> impl Iterator<Item = proto::PromotionFinding> {
    let relay = call.api.mirrors.local().awaiting_metadata(true);
    let (_, failures) = relay.ask_all(&relay.brokers(), 0, &ApiVersionsRequest::default()).await;
    failures.into_iter().map(|failure| proto::PromotionFinding {
        kind: "unknown".to_owned(),
        message: format!("broker {} has not confirmed the promotion, and may still refuse writes", failure.broker_id),
        ..Default::default()
    })
}

/// Compares a mirror with its source, and streams the reports. The comparison advances only while the caller reads the
/// stream.
pub async fn verify(
    call: Call,
    request: proto::VerifyMirrorRequest,
) -> Result<BoxStream<proto::VerifyMirrorResponse>, Status> {
    let mirror = find(&call.image, &request.name)?;
    let topics =
        select(&call.image, &mirror, &request.topics, |name| call.allows(Operation::Describe, Resource::Topic(name)))?;
    if topics.is_empty() {
        return Err(refused(&ApiError::new(
            ErrorCode::PolicyViolation,
            format!("mirror {} has no topic to compare", mirror.name),
        )));
    }
    topics.iter().try_for_each(|topic| call.authorize(Operation::Read, Resource::Topic(&topic.name)))?;
    let offsets_max = i64::try_from(request.last_offsets).ok().filter(|count| *count > 0).unwrap_or(i64::MAX);

    let manager = call.api.mirrors.clone();
    let start = async move { MirrorVerifier::start(manager.sides(&mirror).await?, mirror, topics, offsets_max).await };
    let verifier = call.api.mirrors.apart(start).await?.map_err(|error| unread(&error))?;
    Ok(Box::pin(stream::try_unfold((call.api.mirrors, verifier), |(manager, mut verifier)| async move {
        if verifier.is_done() {
            return Ok(None);
        }
        let (report, verifier) = manager.apart(async move { (verifier.next_report().await, verifier) }).await?;
        Ok(Some((report.map_err(|error| unread(&error))?, (manager, verifier))))
    })))
}

pub async fn reverse(call: Call, mut request: proto::ReverseMirrorRequest) -> Result<proto::MirrorCuts, Status> {
    require_active(&call).await?;
    let creation = request.mirror.get_or_insert_default();
    let manager = call.api.mirrors.clone();
    let planning = async {
        let mirror = wanted(&call, creation).await?;
        let plan = async move { Ok((plan_reversal(&manager, &mirror).await?, mirror)) };
        call.api.mirrors.apart(plan).await?.map_err(|error| unread(&error))
    };
    let planned = planning.await;

    let decided = call.decide(request, |decider, context, _| match planned {
        Ok(((mut planned, access), mirror)) => {
            let changes = decider.rehearse_take_over(context, &mirror, &planned.topics, &access);
            planned.preview.notes.extend(changes.into_iter().map(of_take_over));
            limit(&mut planned.preview.notes, NOTES_MAX);
            let created = decider.create_mirror(context, mirror, &planned.topics);
            created.map(|id| id.map(|_| planned.preview).map_err(|error| refused(&error)))
        }
        Err(failure) => decider.answer(Err(failure)),
    });
    decided.await
}

pub async fn truncate(call: Call, request: proto::TruncateMirrorRequest) -> Result<proto::MirrorCuts, Status> {
    require_active(&call).await?;
    let manager = call.api.mirrors.clone();
    let planning = async {
        let mirror = find(&manager.image(), &request.name)?;
        let topics = select(&manager.image(), &mirror, &request.topics, |_| true)?;
        check_resumption(&call, Mirror::clone(&mirror)).await?;
        let plan =
            async move { Ok((plan_truncation(manager.sides(&mirror).await?, &mirror, topics).await?, mirror.id)) };
        call.api.mirrors.apart(plan).await?.map_err(|error| unread(&error))
    };
    let planned = planning.await;

    let decided = call.decide(request, |decider, context, _| match planned {
        Ok((planned, id)) => {
            let cuts = planned.topics.iter().flat_map(|topic| {
                topic
                    .truncations
                    .iter()
                    .map(|&(partition, cut)| (TopicIdPartition { topic_id: topic.topic_id, partition }, cut))
            });
            let change = MirrorChange { is_paused: Some(false), truncations: cuts.collect(), ..Default::default() };
            decider
                .alter_mirror(context, id, change)
                .map(|done| done.map(|()| planned.preview).map_err(|error| refused(&error)))
        }
        Err(failure) => decider.answer(Err(failure)),
    });
    decided.await
}

/// Returns the mirror's visible topics that match the names and patterns in `texts`, or all of them if `texts` is
/// empty. Fails if a name or pattern matches no topic.
fn select(
    image: &Image,
    mirror: &Mirror,
    texts: &[String],
    is_visible: impl Fn(&str) -> bool,
) -> Result<Vec<Arc<Topic>>, Status> {
    let selection = NamePatterns::new(texts);
    let all = image.topics_of_mirror(mirror.id).map(|(topic, _)| topic).filter(|topic| is_visible(&topic.name));
    let topics = Vec::from_iter(all.filter(|topic| selection.is_empty() || selection.matches(&topic.name)).cloned());
    let is_matched = |text: &str| {
        topics.binary_search_by_key(&text, |topic| &topic.name).is_ok()
            || topics.iter().any(|topic| matches_pattern(text, &topic.name))
    };
    match texts.iter().find(|text| !is_matched(text)) {
        Some(text) => {
            let name = &mirror.name;
            let message = format!("mirror {name} has no topic {text}; `odradek mirror status {name}` shows all");
            Err(status(&ApiError::new(ErrorCode::ResourceNotFound, message)))
        }
        None => Ok(topics),
    }
}

/// Reports a failure to read the mirror or its source as a problem of the cluster's state. With the original error
/// code, the caller would try another controller, or suspect its own permissions.
fn unread(error: &ApiError) -> Status {
    refused(&ApiError::new(ErrorCode::PolicyViolation, error.message.clone()))
}
