//! Resets and deletes the committed offsets of a group, or the start offsets of a share group.

use std::collections::{BTreeMap, BTreeSet};

use odradek_common::ApiError;
use odradek_common::security::{Operation, Resource};
use odradek_common::{ErrorCode, TopicPartition};
use odradek_proto::admin as proto;
use odradek_wire::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use odradek_wire::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use odradek_wire::{OffsetCommitRequest, OffsetDeleteRequest, Str};

use super::reset::{self, NO_OFFSET, PartitionOffsets, ResetTarget};
use super::{
    CONSUMERS, CommittedOffsets, GroupDetails, SHARE, STREAMS, ask_description, ask_existing, committed, group_error,
    share,
};
use crate::relay::coordinators::{CoordinatorKey, first_code};
use crate::relay::leaders::{by_topic, check_exists, partitions, selected};
use crate::relay::records::OffsetQuery;
use crate::relay::status::{checked, omitted, outcome, settled};
use crate::relay::{Relay, RelayedChange};

/// The API versions used for the requests to brokers.
const OFFSET_COMMIT: i16 = 9;
const OFFSET_DELETE: i16 = 0;

/// The limit on the total size of the previous offset metadata strings in one plan. Above it, the plan keeps none of
/// them. The plan is stored in the metadata log, which limits its size.
const METADATA_BYTES_MAX: usize = 256 << 10;

/// The partitions selected by a request, each with its reset target and the metadata string to commit.
type ChosenPartitions<'a> = BTreeMap<TopicPartition, (ResetTarget, &'a str)>;

impl Relay {
    /// Returns the offsets that `resets` would produce. This works even if the group has members, which would prevent
    /// the reset itself.
    pub async fn plan_reset(
        &self,
        group: &str,
        is_share: bool,
        resets: &[proto::OffsetReset],
    ) -> Result<Vec<proto::ResetOffset>, ApiError> {
        let committed = committed(self, group, is_share).await?;
        let chosen = choose(self, committed.keys(), resets)?;
        Ok(plan(self, chosen, &committed).await)
    }
}

impl RelayedChange for proto::ResetOffsetsRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::ResetOffsetsResponse, ApiError> {
        let group = self.group();
        relay.authorize(Operation::Read, Resource::Group(group))?;
        if self.resets.iter().any(|reset| reset.kind() == proto::ResetKind::Uncommitted) {
            relay.authorize(Operation::Delete, Resource::Group(group))?;
        }

        let described = ask_description(relay, group, GroupDetails::default()).await?.response;
        // Treat a missing group with share group configs as a share group. Creating a classic group under its name
        // would lock its members out.
        let is_missing = described.code == ErrorCode::GroupIdNotFound;
        let is_share = self.is_share || described.kind == SHARE || is_missing && share::has_configs(relay, group).await;
        let is_new = match described.code {
            ErrorCode::None if is_share && described.kind != SHARE => {
                let message =
                    format!("group {group} is a {} group; a share group needs a name of its own", described.kind);
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }
            ErrorCode::None if matches!(described.state.as_str(), "Empty" | "Dead") => false,
            ErrorCode::None => {
                return Err(has_members(group, Some(described.state.as_str())));
            }
            // Committing the offsets will create the group.
            ErrorCode::GroupIdNotFound => true,
            code => return Err(group_error(group, code)),
        };

        let offsets = relay.plan_reset(group, is_share, &self.resets).await?;
        if !self.validate_only && is_new && offsets.is_empty() {
            return Err(group_error(group, ErrorCode::GroupIdNotFound));
        }
        if !self.validate_only
            && let Some(failed) = offsets.iter().find(|offset| !offset.error.is_empty())
        {
            let code = ErrorCode::from_name(&failed.error).unwrap_or(ErrorCode::UnknownServerError);
            return Err(ApiError::new(code, format!("no offset was reset: {}", failed.message)));
        }
        Ok(proto::ResetOffsetsResponse { offsets, is_new, is_share, ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::ResetOffsetsResponse) -> Result<(), ApiError> {
        // The plan may have been logged by a controller of release 0.6.0, which accepted such errors.
        if plan.offsets.iter().any(|offset| !offset.error.is_empty()) {
            return Ok(());
        }
        if plan.is_share {
            return set_starts(relay, self.group(), plan.offsets.iter_mut().collect()).await;
        }
        let (deleted, committed) = plan.offsets.iter_mut().partition(|offset| offset.new_offset == NO_OFFSET);
        commit(relay, self.group(), committed).await?;
        uncommit(relay, self.group(), deleted).await
    }

    fn summary(&self) -> String {
        format!("reset offsets of group {}", self.group())
    }
}

fn choose<'a, 'b>(
    relay: &Relay,
    committed: impl Iterator<Item = &'a TopicPartition> + Clone,
    resets: &'b [proto::OffsetReset],
) -> Result<ChosenPartitions<'b>, ApiError> {
    let mut chosen = ChosenPartitions::new();
    // Iterate in reverse, because the last reset of a partition wins. An identical earlier selection can then be
    // skipped.
    let mut seen = BTreeSet::new();
    for reset in resets.iter().rev() {
        let aim = ResetTarget::new(reset.kind, reset.value()).ok_or_else(|| {
            ApiError::new(ErrorCode::InvalidRequest, format!("{} is not a valid reset type", reset.kind))
        })?;
        let named = match reset.topic() {
            topic if !seen.insert((topic, &reset.partitions)) => continue,
            "" => committed.clone().cloned().collect(),
            topic => partitions(relay, topic, &reset.partitions),
        };
        for at in named {
            chosen.entry(at).or_insert((aim, reset.metadata.as_str()));
        }
    }
    Ok(chosen)
}

async fn plan(relay: &Relay, chosen: ChosenPartitions<'_>, committed: &CommittedOffsets) -> Vec<proto::ResetOffset> {
    let ask = |query: fn(ResetTarget) -> Option<OffsetQuery>| {
        relay.ask_leaders(chosen.iter().filter_map(|(at, (aim, _))| Some((at.clone(), query(*aim)?))).collect())
    };
    let at_time = |aim| if let ResetTarget::Timestamp(at) = aim { Some(OffsetQuery::at(at)) } else { None };
    let (starts, ends, found) =
        futures::join!(ask(|_| Some(OffsetQuery::EARLIEST)), ask(|_| Some(OffsetQuery::LATEST)), ask(at_time));

    let old_metadata = |at| committed.get(at).map_or("", |one| one.metadata.as_str());
    let keeps_metadata = chosen.keys().map(|at| old_metadata(at).len()).sum::<usize>() <= METADATA_BYTES_MAX;
    let readable = readable(relay, chosen.keys());

    let planned = chosen.iter().map(|(at, (aim, metadata))| {
        let committed = committed.get(at).map(|one| one.offset);
        let row = proto::ResetOffset {
            topic: at.topic.clone(),
            partition: at.partition.0,
            old_offset: committed,
            new_offset: NO_OFFSET,
            old_metadata: if keeps_metadata { old_metadata(at) } else { "" }.to_owned(),
            new_metadata: (*metadata).to_owned(),
            ..proto::ResetOffset::default()
        };
        let planned = readable(at).and_then(|()| starts.of(at)).and_then(|start| {
            let known = PartitionOffsets {
                committed,
                log_start: start.offset,
                log_end: ends.of(at)?.offset,
                at_timestamp: match aim {
                    ResetTarget::Timestamp(_) => Some(found.of(at)?.offset).filter(|offset| *offset >= 0),
                    _ => None,
                },
            };
            reset::plan(*aim, known).map_err(|error| ApiError::new(ErrorCode::InvalidRequest, format!("{at}: {error}")))
        });

        match planned {
            Ok(planned) => proto::ResetOffset { new_offset: planned.offset, asked_offset: planned.asked, ..row },
            Err(error) => proto::ResetOffset { error: error.code.name().to_owned(), message: error.message, ..row },
        }
    });
    planned.collect()
}

/// Authorizes READ once for each topic, as a change of offsets requires, and returns a function that gives the result
/// for a partition.
fn readable<'a, I: Iterator<Item = &'a TopicPartition>>(
    relay: &Relay,
    partitions: I,
) -> impl Fn(&TopicPartition) -> Result<(), ApiError> + use<I> {
    let topics = BTreeSet::from_iter(partitions.map(|at| at.topic.as_str())).into_iter();
    let denials: BTreeMap<String, ApiError> = topics
        .filter_map(|topic| {
            relay.authorize(Operation::Read, Resource::Topic(topic)).err().map(|error| (topic.to_owned(), error))
        })
        .collect();
    move |at| denials.get(&at.topic).cloned().map_or(Ok(()), Err)
}

async fn commit(relay: &Relay, group: &str, offsets: Vec<&mut proto::ResetOffset>) -> Result<(), ApiError> {
    if offsets.is_empty() {
        return Ok(());
    }

    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for offset in &offsets {
        topics.entry(&offset.topic).or_default().push(OffsetCommitRequestPartition {
            partition_index: offset.partition,
            committed_offset: offset.new_offset,
            committed_metadata: Some(Str::from(&offset.new_metadata)),
            ..OffsetCommitRequestPartition::default()
        });
    }
    let topics = topics.into_iter().map(|(name, partitions)| OffsetCommitRequestTopic {
        name: Str::from(name),
        partitions,
        ..OffsetCommitRequestTopic::default()
    });
    let request = OffsetCommitRequest {
        group_id: Str::from(group),
        generation_id_or_member_epoch: -1,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    };

    let answer = relay.ask_coordinator(CoordinatorKey::Group(group), OFFSET_COMMIT, &request, |response| {
        first_code(response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code))
    });
    let response = answer.await?.response;

    let outcomes = response.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|one| (TopicPartition::new(&*topic.name, one.partition_index), ErrorCode::from_code(one.error_code)))
    });
    let outcomes: BTreeMap<TopicPartition, ErrorCode> = outcomes.collect();
    // These errors mean that a member has joined since the group was described, and only members can commit now.
    if outcomes.values().any(|code| matches!(code, ErrorCode::UnknownMemberId | ErrorCode::RebalanceInProgress)) {
        return Err(has_members(group, None));
    }
    enter_outcomes(offsets, &outcomes)
}

async fn set_starts(relay: &Relay, group: &str, offsets: Vec<&mut proto::ResetOffset>) -> Result<(), ApiError> {
    if offsets.is_empty() {
        return Ok(());
    }
    let starts = Vec::from_iter(
        offsets.iter().map(|one| (TopicPartition::new(&one.topic, one.partition), one.new_offset, &[][..])),
    );
    enter_outcomes(offsets, &share::alter(relay, group, &starts).await?)
}

fn enter_outcomes(
    offsets: Vec<&mut proto::ResetOffset>,
    outcomes: &BTreeMap<TopicPartition, ErrorCode>,
) -> Result<(), ApiError> {
    for offset in offsets {
        let at = TopicPartition::new(offset.topic.as_str(), offset.partition);
        let code = outcomes.get(&at).copied().unwrap_or(ErrorCode::UnknownServerError);
        (offset.error, offset.message) = settled(&checked(code.code(), &at))?;
    }
    Ok(())
}

async fn uncommit(relay: &Relay, group: &str, offsets: Vec<&mut proto::ResetOffset>) -> Result<(), ApiError> {
    if offsets.is_empty() {
        return Ok(());
    }
    let row = |offset: &proto::ResetOffset| proto::PartitionOutcome {
        topic: offset.topic.clone(),
        partition: offset.partition,
        ..Default::default()
    };
    let partitions = offsets.iter().map(|offset| row(offset)).collect();
    let mut plan = proto::DeleteOffsetsResponse { partitions, ..Default::default() };
    let request = proto::DeleteOffsetsRequest { group: Some(group.to_owned()), ..Default::default() };
    request.execute(relay, &mut plan).await?;
    for (offset, outcome) in offsets.into_iter().zip(plan.partitions) {
        (offset.error, offset.message) = (outcome.error, outcome.message);
    }
    Ok(())
}

impl RelayedChange for proto::DeleteOffsetsRequest {
    async fn plan(&self, relay: &Relay) -> Result<proto::DeleteOffsetsResponse, ApiError> {
        let group = self.group();
        relay.authorize(Operation::Delete, Resource::Group(group))?;
        let described = ask_existing(relay, group).await?;
        if !described.members.is_empty() && ![CONSUMERS, STREAMS].contains(&described.protocol_type.as_str()) {
            return Err(group_error(group, ErrorCode::NonEmptyGroup));
        }
        // Include the assigned topics, which reveal subscriptions by regular expression.
        let assigned = described.members.iter().flat_map(|member| &member.assigned).map(|one| one.topic.as_str());
        let read: BTreeSet<&str> = described.subscribed.iter().map(Str::as_str).chain(assigned).collect();

        let named = selected(relay, &self.topics, ());
        let image = relay.image();
        if described.kind == SHARE {
            check_whole_topics(relay, &named)?;
        }

        let readable = readable(relay, named.keys());
        let partitions = named.keys().cloned().map(|at| {
            let code =
                if read.contains(at.topic.as_str()) { ErrorCode::GroupSubscribedToTopic } else { ErrorCode::None };
            let (error, message) =
                outcome(&readable(&at).and(check_exists(&image, &at)).and(deletion(group, &at, code.code())));
            proto::PartitionOutcome { topic: at.topic, partition: at.partition.0, error, message }
        });
        Ok(proto::DeleteOffsetsResponse { partitions: partitions.collect(), ..Default::default() })
    }

    async fn execute(&self, relay: &Relay, plan: &mut proto::DeleteOffsetsResponse) -> Result<(), ApiError> {
        let group = self.group();
        let rows: Vec<_> = plan.partitions.iter_mut().filter(|row| row.error.is_empty()).collect();
        let described = ask_description(relay, group, GroupDetails::default()).await?.response;
        match described.code {
            ErrorCode::None if described.kind == SHARE => return delete_starts(relay, group, rows).await,
            ErrorCode::None | ErrorCode::GroupIdNotFound => {}
            code => return Err(group_error(group, code)),
        }

        let named = rows
            .iter()
            .map(|row| (row.topic.as_str(), OffsetDeleteRequestPartition { partition_index: row.partition }));
        let topics = by_topic(named).map(|(name, partitions)| OffsetDeleteRequestTopic { name, partitions }).collect();
        let request = OffsetDeleteRequest { group_id: Str::from(group), topics };
        let answer = relay.ask_coordinator(CoordinatorKey::Group(group), OFFSET_DELETE, &request, |response| {
            ErrorCode::from_code(response.error_code)
        });
        let response = answer.await?.response;

        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => {}
            // The group is gone, and its offsets with it. An earlier attempt may have deleted its last offset.
            ErrorCode::GroupIdNotFound => return Ok(()),
            code => return Err(group_error(group, code)),
        }

        let codes = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| (TopicPartition::new(&*topic.name, one.partition_index), one.error_code))
        });
        let codes: BTreeMap<_, _> = codes.collect();
        for row in rows {
            let at = TopicPartition::new(&row.topic, row.partition);
            (row.error, row.message) = settled(&deletion(group, &at, *codes.get(&at).ok_or_else(|| omitted(&at))?))?;
        }
        Ok(())
    }

    fn summary(&self) -> String {
        format!("delete offsets of group {}", self.group())
    }
}

/// Fails unless `named` covers whole topics, because Kafka's API deletes a share group's state only by topic.
fn check_whole_topics(relay: &Relay, named: &BTreeMap<TopicPartition, ()>) -> Result<(), ApiError> {
    for topic in BTreeSet::from_iter(named.keys().map(|at| &at.topic)) {
        if !partitions(relay, topic, &[]).iter().all(|at| named.contains_key(at)) {
            let message =
                format!("a share group loses the offsets of whole topics only; name {topic} without partitions");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
    }
    Ok(())
}

async fn delete_starts(relay: &Relay, group: &str, rows: Vec<&mut proto::PartitionOutcome>) -> Result<(), ApiError> {
    let topics = rows.iter().map(|row| Str::from(&row.topic)).collect();
    let codes = share::delete(relay, group, topics).await?;
    for row in rows {
        let code = *codes.get(&row.topic).ok_or_else(|| omitted(&row.topic))?;
        (row.error, row.message) = settled(&checked(code, &row.topic))?;
    }
    Ok(())
}

fn deletion(group: &str, at: &TopicPartition, code: i16) -> Result<(), ApiError> {
    match ErrorCode::from_code(code) {
        code @ ErrorCode::GroupSubscribedToTopic => {
            Err(ApiError::new(code, format!("members of group {group} read topic {}: stop them first", at.topic)))
        }
        _ => checked(code, at),
    }
}

fn has_members(group: &str, state: Option<&str>) -> ApiError {
    let state = state.map(|state| format!(" (state {state})")).unwrap_or_default();
    let message = format!(
        "group {group} has active members{state}, and its offsets can only be reset while it has none: stop its \
         consumers, or wait until their sessions expire, then try again"
    );
    ApiError::new(ErrorCode::NonEmptyGroup, message)
}
