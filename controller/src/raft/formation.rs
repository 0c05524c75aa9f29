//! The messages by which a quorum is formed. `odradek_controller_core::formation` decides on them.
//!
//! When a controller with a log starts, [`Formation::check_stored`] compares its file with the quorum. A controller without a log
//! runs [`Formation::run`], which asks the others until this one has a log, written here or sent by a leader. When a controller that
//! was silent asks, it is asked back at once, so that a new quorum forms as soon as its last controller is up.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use odradek_controller_core::formation::{
    self, EmptyController, FormationStep, Members, VoterResponse, WaitReason, WrongVoters,
};
use odradek_node::World;
use odradek_proto::raft as proto;
use odradek_proto::raft::raft_service_client::RaftServiceClient;
use openraft::errors::{Fatal, InitializeError, RaftError};
use tokio::sync::{Notify, watch};
use tonic::Code;
use tonic::transport::Channel;

use super::types::{NodeId, Peer, TypeConfig};
use super::{Raft, RaftOptions};

/// The pause between two rounds of questions. The first ones are short, because the other controllers start at about the same time.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A controller that does not answer within this counts as silent.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// One controller's part in the formation of its quorum.
pub struct Formation {
    id: NodeId,
    cluster_id: Arc<str>,
    voters: BTreeMap<NodeId, Peer>,
    has_bootstrap: bool,
    has_first_users: bool,
    /// The controllers that did not answer in the last round.
    silent: Mutex<Members>,
    /// Notified when a silent controller asks.
    returned: Notify,
    /// Set when this controller must stop, because its file lists another quorum.
    wrong: watch::Sender<Option<WrongVoters>>,
}

/// The part of Raft's state that matters for the formation.
struct LocalState {
    /// Empty while there is no log.
    members: Members,
    has_voted: bool,
}

async fn local_state(raft: &Raft) -> Result<LocalState, Fatal<TypeConfig>> {
    raft.with_raft_state(|state| LocalState {
        members: state.membership_state.effective().voter_ids().collect(),
        has_voted: state.vote_ref().leader_id.term > 0,
    })
    .await
}

impl Formation {
    pub(super) fn new(options: &RaftOptions) -> Self {
        Self {
            id: options.node_id,
            cluster_id: options.cluster_id.clone(),
            voters: options.voters.clone(),
            has_bootstrap: options.has_bootstrap,
            has_first_users: options.has_first_users,
            silent: Mutex::default(),
            returned: Notify::new(),
            wrong: watch::Sender::new(None),
        }
    }

    fn listed(&self) -> Members {
        self.voters.keys().copied().collect()
    }

    /// Whether this controller has a log.
    ///
    /// # Errors
    /// [`WrongVoters`] when it is the log of another quorum than the file lists; or Raft has stopped.
    pub(super) async fn check_stored(&self, raft: &Raft) -> anyhow::Result<bool> {
        let members = local_state(raft).await?.members;
        if members.is_empty() {
            return Ok(false);
        }
        formation::check_voters(&self.listed(), &members)?;
        Ok(true)
    }

    /// Completes when this controller's file turns out to list another quorum than the existing one.
    pub async fn refused(&self) -> WrongVoters {
        let mut wrong = self.wrong.subscribe();
        let found = wrong.wait_for(Option::is_some).await.ok().and_then(|wrong| wrong.clone());
        match found {
            Some(wrong) => wrong,
            // The sender is in `self`.
            None => std::future::pending().await,
        }
    }

    fn silent(&self) -> MutexGuard<'_, Members> {
        self.silent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The response to another controller, which has no log.
    pub async fn describe(
        &self,
        raft: &Raft,
        asking: NodeId,
    ) -> Result<proto::DescribeFormationResponse, Fatal<TypeConfig>> {
        let local_state = local_state(raft).await?;
        if self.silent().remove(&asking) {
            self.returned.notify_one();
        }
        Ok(proto::DescribeFormationResponse {
            node_id: self.id,
            members: local_state.members.into_iter().collect(),
            listed: self.voters.keys().copied().collect(),
            has_voted: local_state.has_voted,
            has_bootstrap: self.has_bootstrap,
            has_first_users: self.has_first_users,
        })
    }

    /// The address of a controller in `controller.quorum.voters`.
    pub fn address_of(&self, id: NodeId) -> Option<&Peer> {
        self.voters.get(&id)
    }

    /// Runs until this controller has a log or must stop.
    pub(super) async fn run(self: Arc<Self>, world: World, raft: Raft) {
        let others = self.voters.iter().filter(|(id, _)| **id != self.id);
        let clients = others.map(|(id, peer)| {
            let channel = odradek_node::grpc::channel(&world, &peer.host, peer.port);
            (*id, RaftServiceClient::new(channel))
        });
        let clients: BTreeMap<NodeId, RaftServiceClient<Channel>> = clients.collect();
        let mut pause = PAUSE_MIN;
        loop {
            // Raft has stopped, which the decider reports.
            let Ok(local_state) = local_state(&raft).await else { return };
            if !local_state.members.is_empty() {
                self.conclude(formation::check_voters(&self.listed(), &local_state.members));
                return;
            }
            let own = EmptyController {
                listed: self.listed(),
                has_voted: local_state.has_voted,
                has_bootstrap: self.has_bootstrap,
                has_first_users: self.has_first_users,
            };
            let answers = self.ask(&world, &clients).await;
            let silent = answers.iter().filter(|(_, answer)| **answer == VoterResponse::Silent).map(|(id, _)| *id);
            *self.silent() = silent.collect();
            match formation::step(self.id, &own, &answers) {
                FormationStep::Refuse(wrong) => return self.conclude(Err(wrong)),
                FormationStep::Form => match raft.initialize(self.voters.clone()).await {
                    Ok(()) => {
                        tracing::info!(event = "quorum.formed", voters = ?own.listed, "formed the controller quorum")
                    }
                    // It has voted or received a log since its state was read.
                    Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                    Err(error) => {
                        tracing::error!(
                            event = "quorum.not_formed", recurring = "failure", %error,
                            "the controller quorum cannot be formed"
                        );
                        world.sleep(PAUSE_MAX).await;
                    }
                },
                FormationStep::Wait(reason) => {
                    log_reason(&reason);
                    tokio::select! {
                        biased;
                        () = self.returned.notified() => {}
                        () = world.sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
                    }
                }
            }
        }
    }

    fn conclude(&self, checked: Result<(), WrongVoters>) {
        if let Err(wrong) = checked {
            self.wrong.send_replace(Some(wrong));
        }
    }

    async fn ask(
        &self,
        world: &World,
        clients: &BTreeMap<NodeId, RaftServiceClient<Channel>>,
    ) -> BTreeMap<NodeId, VoterResponse> {
        let asking = clients.iter().map(|(id, client)| async move {
            let request = proto::DescribeFormationRequest { cluster_id: self.cluster_id.to_string(), node_id: self.id };
            let mut client = client.clone();
            let answer = match world.timeout(ANSWER_MAX, client.describe_formation(request)).await {
                Ok(Ok(response)) => answer(*id, response.into_inner()),
                Ok(Err(status)) if status.code() == Code::Unimplemented => VoterResponse::Unspecific,
                // The controller belongs to another cluster.
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                    VoterResponse::Stranger(status.message().to_owned())
                }
                Ok(Err(status)) => {
                    if let Some((peer, reason)) = self.voters.get(id).zip(odradek_node::grpc::refusal(&status)) {
                        super::network::log_refusal(*id, peer, &reason);
                    }
                    VoterResponse::Silent
                }
                Err(_) => VoterResponse::Silent,
            };
            (*id, answer)
        });
        join_all(asking).await.into_iter().collect()
    }
}

fn answer(id: NodeId, response: proto::DescribeFormationResponse) -> VoterResponse {
    if response.node_id != id {
        return VoterResponse::Stranger(format!("controller {} answers at its address", response.node_id));
    }
    if !response.members.is_empty() {
        return VoterResponse::Member(response.members.into_iter().collect());
    }
    VoterResponse::Empty(EmptyController {
        listed: response.listed.into_iter().collect(),
        has_voted: response.has_voted,
        has_bootstrap: response.has_bootstrap,
        has_first_users: response.has_first_users,
    })
}

/// Logs why this controller waits.
fn log_reason(reason: &WaitReason) {
    if reason.is_error() {
        tracing::error!(
            event = "quorum.not_formed",
            recurring = "configuration",
            "this controller has no log yet: {reason}"
        );
    } else {
        tracing::warn!(
            event = "quorum.not_formed",
            recurring = "waiting",
            grace_ms = 3_000,
            "this controller has no log yet: {reason}"
        );
    }
}
