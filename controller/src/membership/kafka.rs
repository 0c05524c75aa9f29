//! Handles DescribeQuorum, AddRaftVoter, RemoveRaftVoter and UnregisterController, whether forwarded by a broker or
//! received on the controller's own listener.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use bytes::Bytes;
use odradek_common::security::Operation;
use odradek_common::{ErrorCode, Uuid};
use odradek_controller_core::membership::QuorumRequest;
use odradek_controller_core::{ApiError, ForwardError, decode, encode, quorum};
use odradek_proto::admin::QuorumStatusResponse;
use odradek_wire::{
    AddRaftVoterRequest, AddRaftVoterResponse, ApiKey, Decoder, DescribeQuorumRequest, DescribeQuorumResponse,
    Message as _, RawTaggedField, RemoveRaftVoterRequest, RemoveRaftVoterResponse, UnregisterControllerRequest,
    UnregisterControllerResponse, own,
};
use prost::Message as _;

use super::{QuorumManager, QuorumRefusal};
use crate::decider::NotActive;
use crate::raft::types::{NodeId, WatchReceiver};
use crate::security::ControllerSecurity;

/// A Kafka request about the quorum: DescribeQuorum, AddRaftVoter, RemoveRaftVoter or UnregisterController.
pub struct QuorumCall<'a> {
    pub api_key: ApiKey,
    pub version: i16,
    /// The name of the controllers' listener.
    pub listener: &'a str,
    pub cluster_id: &'a str,
    pub security: &'a ControllerSecurity,
    /// Set only on a retry: a metadata offset from before the first attempt.
    pub first_sent_after: Option<i64>,
}

impl QuorumCall<'_> {
    /// Returns the ACL operation on the cluster that the caller needs.
    pub fn operation(&self) -> Operation {
        if self.api_key == ApiKey::DescribeQuorum { Operation::Describe } else { Operation::Alter }
    }

    /// Handles the request, and returns the encoded body of its response.
    ///
    /// # Errors
    /// [`NotActive`]. The inner error is for a request that cannot be decoded, or a response that cannot be encoded.
    pub async fn answer(&self, manager: &QuorumManager, body: Bytes) -> Result<Result<Bytes, ForwardError>, NotActive> {
        if self.api_key == ApiKey::DescribeQuorum {
            // Only the active controller knows the replication progress of the other nodes.
            let brokers = manager.decider.decide(|decider, _| decider.broker_progress()).await?;
            let known = crate::quorum::describe(&manager.world, &manager.node, brokers);
            let request = decode::<DescribeQuorumRequest>(self.version, body).map_err(ForwardError::from);
            let response = request.map(|request| {
                let mut response = quorum::answer(&known, self.listener, self.version, &request);
                if own::field(&request.unknown_tagged_fields, own::NODE_CONDITIONS).is_some() {
                    let image = manager.node.view.image();
                    let observers = known.controllers.iter().filter(|controller| !controller.is_voter);
                    let status = QuorumStatusResponse {
                        controllers: observers.map(|one| crate::quorum::controller_status(&known, one)).collect(),
                        node_conditions: crate::quorum::node_conditions(&manager.world, &manager.node, self.security),
                        open_losses: odradek_operations::cluster::losses::open(&image),
                        balance: manager.node.view.activity().balance.lock().clone(),
                        remote_backup_timestamp_ms: image.last_backup_at().map_or(0, |time| time.0),
                        ..Default::default()
                    };
                    let data = status.encode_to_vec();
                    response
                        .unknown_tagged_fields
                        .push(RawTaggedField { tag: own::NODE_CONDITIONS, data: data.into() });
                }
                response
            });
            return Ok(response.and_then(|response| encode(self.version, &response)));
        }

        let request = match self.request(body) {
            Ok(Ok(request)) => request,
            Ok(Err(error)) => return Ok(self.response(Some(error))),
            Err(error) => return Ok(Err(error)),
        };
        Ok(self.response(match manager.carry_out(&request, false).await {
            Ok(_) => None,
            Err(QuorumRefusal::NotActive(refusal)) => return Err(refusal),
            Err(QuorumRefusal::Refused(error)) if self.was_carried_out(manager, &error) => None,
            // Kafka rejects the removal of the only voter with VOTER_NOT_FOUND, so do the same.
            Err(QuorumRefusal::Refused(error))
                if self.api_key == ApiKey::RemoveRaftVoter
                    && error.code == ErrorCode::InvalidRequest
                    && manager.node.roster.is_alone() =>
            {
                Some(ApiError::new(ErrorCode::VoterNotFound, error.message))
            }
            Err(QuorumRefusal::Refused(error)) => Some(error),
        }))
    }

    /// Returns true if `error` appears to be caused by the request's own first attempt: the change is already in place,
    /// and the membership has changed since that attempt was sent.
    fn was_carried_out(&self, manager: &QuorumManager, error: &ApiError) -> bool {
        use ErrorCode::{ControllerIdNotRegistered, DuplicateVoter, VoterNotFound};
        let changed_at = *manager.node.raft.server_metrics().borrow_watched().membership_config.log_id();
        matches!(error.code, DuplicateVoter | VoterNotFound | ControllerIdNotRegistered)
            && self
                .first_sent_after
                .zip(changed_at)
                .is_some_and(|(sent, changed)| changed.index > sent.max(0).unsigned_abs())
    }

    fn request(&self, body: Bytes) -> Result<Result<QuorumRequest, ApiError>, ForwardError> {
        Ok(match self.api_key {
            ApiKey::AddRaftVoter => {
                let request = decode::<AddRaftVoterRequest>(self.version, body)?;
                let voter = self.voter(request.cluster_id.as_deref(), request.voter_id, request.voter_directory_id);
                // Only check that the listener is named. Its address is ignored, because each controller announces its
                // own, also after it moves.
                if request.listeners.iter().any(|listener| listener.name.eq_ignore_ascii_case(self.listener)) {
                    voter.map(|(id, directory)| QuorumRequest::AddVoter { id, directory })
                } else {
                    voter.and(Err(invalid(format!("The request has no endpoint for the listener {}.", self.listener))))
                }
            }
            ApiKey::RemoveRaftVoter => {
                let request = decode::<RemoveRaftVoterRequest>(self.version, body)?;
                let voter = self.voter(request.cluster_id.as_deref(), request.voter_id, request.voter_directory_id);
                voter.map(|(id, directory)| QuorumRequest::RemoveVoter { id, directory })
            }
            _ => {
                let id = decode::<UnregisterControllerRequest>(self.version, body)?.controller_id;
                let unknown = |_| {
                    let message = format!("Controller ID {id} is not currently registered.");
                    ApiError::new(ErrorCode::ControllerIdNotRegistered, message)
                };
                id.try_into().map(|id| QuorumRequest::Unregister { id, keeps_running: false }).map_err(unknown)
            }
        })
    }

    fn voter(&self, cluster_id: Option<&str>, id: i32, directory: Uuid) -> Result<(NodeId, Option<Uuid>), ApiError> {
        if let Some(other) = cluster_id.filter(|given| *given != self.cluster_id) {
            let message = format!("The request is for cluster {other}, and this is cluster {}.", self.cluster_id);
            return Err(ApiError::new(ErrorCode::InconsistentClusterId, message));
        }
        let id = NodeId::try_from(id).ok().filter(|_| !directory.is_zero());
        Ok((id.ok_or_else(|| invalid("The request needs a voter's id and directory id.".to_owned()))?, Some(directory)))
    }

    /// Decodes the error code from the body of the response to a quorum change.
    pub fn error_in(&self, body: Bytes) -> Option<ErrorCode> {
        let body = &mut Decoder::new(body);
        let code = match self.api_key {
            ApiKey::AddRaftVoter => AddRaftVoterResponse::decode(body, self.version).ok()?.error_code,
            ApiKey::RemoveRaftVoter => RemoveRaftVoterResponse::decode(body, self.version).ok()?.error_code,
            _ => UnregisterControllerResponse::decode(body, self.version).ok()?.error_code,
        };
        Some(ErrorCode::from_code(code))
    }

    /// Encodes the body of a response that carries only `error`, or success if that is `None`.
    ///
    /// # Errors
    /// When the message cannot be encoded.
    pub fn response(&self, error: Option<ApiError>) -> Result<Bytes, ForwardError> {
        let version = self.version;
        let error_code = error.as_ref().map_or(0, |error| error.code.code());
        let error_message = error.map(|error| error.message.into());
        match self.api_key {
            ApiKey::AddRaftVoter => {
                encode(version, &AddRaftVoterResponse { error_code, error_message, ..Default::default() })
            }
            ApiKey::RemoveRaftVoter => {
                encode(version, &RemoveRaftVoterResponse { error_code, error_message, ..Default::default() })
            }
            ApiKey::UnregisterController => {
                encode(version, &UnregisterControllerResponse { error_code, error_message, ..Default::default() })
            }
            _ => {
                let error_message = error_message.filter(|_| version >= 2);
                encode(version, &DescribeQuorumResponse { error_code, error_message, ..Default::default() })
            }
        }
    }
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}
