//! The inputs of a forwarded request that the core cannot fetch: the record levels of the other controllers, and secure random
//! numbers for a token's id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use odradek_common::ControllerId;
use odradek_common::rng::Rng;
use odradek_controller_core::access::Access;
use odradek_controller_core::{Context, ForwardError, ForwardedRequest};
use odradek_metadata::ControllerRegistration;
use odradek_node::World;
use odradek_proto::raft::DescribeRecordLevelRequest;
use odradek_proto::raft::raft_service_client::RaftServiceClient;
use odradek_wire::ApiKey;
use tonic::Code;

use super::{BatchNotes, DeciderHandle, DeciderOptions, NotActive};

/// A controller that does not answer within this counts as silent. A broker waits 2 s for one attempt of its request.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);

/// The APIs that can write the first record of level 1. The others only change or remove an existing one.
const FIRST_WRITERS: [ApiKey; 4] =
    [ApiKey::CreateAcls, ApiKey::AlterUserScramCredentials, ApiKey::AlterClientQuotas, ApiKey::CreateDelegationToken];

impl DeciderHandle {
    /// Decides a request that a broker has forwarded. Returns the encoded response, `access` with the decision's denials, and the
    /// metadata offset at which the response holds.
    ///
    /// # Errors
    /// As [`DeciderHandle::decide`].
    pub async fn forward(
        &self,
        request: ForwardedRequest,
        access: Access,
        notes: BatchNotes,
    ) -> Result<((Result<Bytes, ForwardError>, Access), i64), NotActive> {
        let may_be_first = FIRST_WRITERS.iter().any(|key| key.code() == request.api_key)
            && !self.node.view.image().has_security_records();
        if may_be_first && !self.node.raft.is_leader() {
            return Err(NotActive::of(&self.node));
        }
        let levels = if may_be_first { Some(self.voters.record_levels(&self.world).await) } else { None };
        self.decide_noted(move |decider, context| {
            if let Some(levels) = levels {
                decider.set_voter_levels(levels);
            }
            let creates_token = request.api_key == ApiKey::CreateDelegationToken.code();
            let rng: &mut dyn Rng = if creates_token { &mut SecureRng } else { context.rng };
            let mut context = Context { now: context.now, next_offset: context.next_offset, rng, access };
            let decision = decider.forward(&mut context, request);
            (decision.map(|response| (response, context.access)), notes)
        })
        .await
    }
}

/// The system's generator.
struct SecureRng;

impl Rng for SecureRng {
    fn next_u64(&mut self) -> u64 {
        u64::from_ne_bytes(odradek_sasl::random_bytes())
    }
}

/// The other controllers of the quorum.
pub(super) struct OtherVoters {
    cluster_id: Arc<str>,
    voters: Vec<ControllerRegistration>,
}

impl OtherVoters {
    pub(super) fn new(options: &DeciderOptions) -> Self {
        let others = options.controllers.iter().filter(|voter| voter.id != options.settings.controller_id);
        Self { cluster_id: options.cluster_id.clone(), voters: others.cloned().collect() }
    }

    /// The levels of those that answer.
    async fn record_levels(&self, world: &World) -> BTreeMap<ControllerId, i16> {
        let asking = self.voters.iter().map(|voter| async move {
            let mut client = RaftServiceClient::new(odradek_node::grpc::channel(world, &voter.host, voter.port));
            let request = DescribeRecordLevelRequest { cluster_id: self.cluster_id.to_string() };
            match world.timeout(ANSWER_MAX, client.describe_record_level(request)).await.ok()? {
                Ok(response) => {
                    let response = response.into_inner();
                    let level = i16::try_from(response.record_level).unwrap_or(i16::MAX);
                    (u64::try_from(voter.id.0) == Ok(response.node_id)).then_some((voter.id, level))
                }
                Err(status) => (status.code() == Code::Unimplemented).then_some((voter.id, 0)),
            }
        });
        join_all(asking).await.into_iter().flatten().collect()
    }
}
