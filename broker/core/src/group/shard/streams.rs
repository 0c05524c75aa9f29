//! The requests and timers of streams groups.

use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_wire::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

use super::GroupShard;
use super::consumer::leave_for_a_while;
use crate::coordinator::{CoordinatorEvent, Shard};
use crate::group::classic::ClassicState;
use crate::group::journal::{Cause, CauseKind};
use crate::group::messages::{GroupClient, GroupKind, GroupRefusal, GroupResponse, StreamsRequest};
use crate::group::records::{AWAY_EPOCH, GroupRecord, StreamsRecord};
use crate::group::streams::{StreamsGroup, StreamsHeartbeat};
use crate::group::turn::{GroupTimer, GroupTurn, millis};

/// The maximum bytes of records per batch, chosen to fit into the default `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 1_000_000;
/// A generous estimate of a record's overhead within a batch.
const RECORD_BYTES: usize = 32;

impl GroupShard {
    pub(super) fn streams_request(
        &mut self,
        id: &Arc<str>,
        request: StreamsRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<GroupResponse, GroupRefusal> {
        match request {
            StreamsRequest::Heartbeat(_, request) if request.member_epoch < 0 => self.leave_streams(id, &request, turn),
            StreamsRequest::Heartbeat(client, request) => self.streams_heartbeat(id, &client, &request, turn),
            StreamsRequest::Describe { with_description } => {
                let described = self.expect_streams_group(id)?.describe(with_description, &self.topics);
                Ok(GroupResponse::StreamsDescribe(Box::new(described)))
            }
            StreamsRequest::UpdateDescription(request) => {
                let mut records = Vec::new();
                let result = self.expect_streams_group(id)?.update_description(request, &mut records);
                write(id, records, turn);
                result.map(|()| GroupResponse::Done)
            }
        }
    }

    fn expect_streams_group(&self, id: &str) -> Result<&StreamsGroup, GroupRefusal> {
        self.streams.get(id).ok_or_else(|| self.not_found(id, GroupKind::Streams))
    }

    /// Handles the heartbeat of a member that joins or stays. A joining member replaces an empty classic group with the
    /// same ID, whose offsets are kept.
    fn streams_heartbeat(
        &mut self,
        id: &Arc<str>,
        client: &GroupClient,
        request: &StreamsGroupHeartbeatRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<GroupResponse, GroupRefusal> {
        let joins = request.member_epoch == 0;
        let replaces_classic = joins && self.groups.get(id).is_some_and(|group| group.is(ClassicState::Empty));
        let group = match self.kind_of(id) {
            Some(_) if !replaces_classic => self.expect_streams_group(id)?,
            _ if joins => &StreamsGroup::new(id.clone()),
            _ => return Err(GroupRefusal::new(ErrorCode::GroupIdNotFound, format!("Streams group {id} not found."))),
        };
        if joins {
            group.members.check_room(
                &request.member_id,
                request.instance_id.as_deref(),
                self.config.streams_size_max,
            )?;
        }

        let settings = &self.config.streams(id, &self.topics);
        let delay = millis(settings.initial_rebalance_delay_ms);
        let is_gathering = self.gathering.contains(id) || (group.members.is_empty() && !delay.is_zero());
        let heartbeat = StreamsHeartbeat { group, client, request, settings, topics: &self.topics, is_gathering };
        let mut decision = heartbeat.decide(turn)?;
        if decision
            .records
            .iter()
            .any(|record| size(&GroupRecord::Streams(id.clone(), record.clone())) > BATCH_BYTES_MAX)
        {
            let message =
                "The topology, the member or its tasks take more than 1 MB in a record. Split the application.";
            return Err(GroupRefusal::new(ErrorCode::StreamsInvalidTopology, message));
        }

        let member: Arc<str> = request.member_id.as_str().into();
        let session = GroupTimer::Session { group: id.clone(), member: member.clone() };
        turn.schedule(session, millis(settings.session_timeout_ms));
        if is_gathering && self.gathering.insert(id.clone()) {
            turn.schedule(GroupTimer::FirstAssignment(id.clone()), delay);
        }
        match self.streams.get_mut(id) {
            Some(group) => group.remember(request, &decision),
            // The group does not exist until the records are replayed, and then starts with endpoint information epoch
            // 0.
            None => decision.response.endpoint_information_epoch = 0,
        }

        if replaces_classic {
            turn.record(GroupRecord::Group(id.clone(), None));
            self.journals.because(Cause::of_group(CauseKind::ToStreams, ""));
        }
        decision.causes.into_iter().for_each(|cause| self.journals.because(cause));
        if let Some(old) = &decision.replaced {
            self.journals.rename(old, &member);
        }
        write(id, decision.records, turn);
        Ok(GroupResponse::StreamsHeartbeat(Box::new(decision.response), decision.missing_topics))
    }

    fn leave_streams(
        &mut self,
        id: &Arc<str>,
        request: &StreamsGroupHeartbeatRequest,
        turn: &mut GroupTurn<'_>,
    ) -> Result<GroupResponse, GroupRefusal> {
        let Some(group) = self.streams.get_mut(id) else { return Err(self.not_found(id, GroupKind::Streams)) };
        // Honour a shutdown request even if the member's session has already expired.
        group.note_shutdown(request);

        let member = group.members.find_leaving(&request.member_id, request.instance_id.as_deref())?;
        if request.member_epoch == AWAY_EPOCH {
            let record = leave_for_a_while(id, member, &mut self.journals, turn);
            write(id, [StreamsRecord::Members(record)], turn);
        } else {
            let member = member.id.clone();
            self.remove_members(
                id,
                &[member],
                (CauseKind::of_departure(&request.unknown_tagged_fields), "has left"),
                turn,
            );
        }

        let response = StreamsGroupHeartbeatResponse {
            member_id: request.member_id.detached(),
            member_epoch: request.member_epoch,
            status: Some(Vec::new()),
            ..StreamsGroupHeartbeatResponse::default()
        };
        Ok(GroupResponse::StreamsHeartbeat(Box::new(response), Vec::new()))
    }

    pub(super) fn on_first_assignment_due(&mut self, id: &Arc<str>, turn: &mut GroupTurn<'_>) {
        self.gathering.remove(id);
        if let Some(group) = self.streams.get(id) {
            let records = group.assign_gathered(&self.config.streams(id, &self.topics), &self.topics, turn);
            write(id, records.into_iter().map(StreamsRecord::Members), turn);
        }
    }
}

fn size(record: &GroupRecord) -> usize {
    GroupShard::encode(record).map_or(0, |(key, value)| RECORD_BYTES + key.len() + value.map_or(0, |value| value.len()))
}

/// Adds streams group records to the turn, in several batches if a large topology requires it. If only the first
/// batches are stored, the target epoch or the member epoch lags, and the next heartbeat writes the rest.
pub(super) fn write(group: &Arc<str>, records: impl IntoIterator<Item = StreamsRecord>, turn: &mut GroupTurn<'_>) {
    let mut batch_bytes = 0;
    for record in records {
        if matches!(record, StreamsRecord::Epoch(..)) {
            turn.count(CoordinatorEvent::StreamsRebalance);
        }
        let record = GroupRecord::Streams(group.clone(), record);
        let bytes = size(&record);
        if batch_bytes > 0 && batch_bytes + bytes > BATCH_BYTES_MAX {
            turn.seal();
            batch_bytes = 0;
        }
        batch_bytes += bytes;
        turn.record(record);
    }
}
