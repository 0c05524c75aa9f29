//! The exchange of messages by which a new quorum is formed. `odradek_controller_core::formation` takes the decisions.
//!
//! When a controller with a log starts in a static quorum, [`Formation::check_stored`] compares the configured voters
//! with those in its log. An initial voter without a log runs [`Formation::run`], which polls the others until it has a
//! log, or has found a quorum to join. A request from a controller that did not respond before triggers an immediate
//! poll, so that a new quorum forms as soon as its last controller is up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::Uuid;
use odradek_common::config::HostPort;
use odradek_controller_core::formation::{
    self, EmptyController, FormationStep, Members, VoterResponse, WaitReason, WrongVoters,
};
use odradek_controller_core::membership::{QuorumMember, QuorumMembership};
use odradek_metadata::features::KRAFT_VERSION;
use odradek_node::{Backoff, World};
use odradek_proto::raft as proto;
use odradek_proto::raft::raft_service_client::RaftServiceClient;
use openraft::errors::{Fatal, InitializeError, RaftError};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::identity::QuorumIdentity;
use super::types::{NodeId, TypeConfig};
use super::view::MetadataView;
use super::{Raft, RaftOptions, convert, network};

/// The timeout of a DescribeFormation request. The time allowed for connecting is added to it.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// One controller's part in the formation of its quorum.
pub struct Formation {
    identity: Arc<QuorumIdentity>,
    view: Arc<MetadataView>,
    cluster_id: Arc<str>,
    /// The initial voters that form a new quorum. Empty if this controller is not one of them, and can only join.
    founders: BTreeMap<NodeId, HostPort>,
    /// Other addresses at which a quorum may exist already.
    bootstrap_servers: Vec<HostPort>,
    has_bootstrap: bool,
    has_first_users: bool,
    /// The founders that did not respond in the last round.
    silent: Mutex<Members>,
    /// Notified when a request arrives from a controller in `silent`, to start the next round immediately.
    returned: Notify,
    /// Set when this controller must stop, because its configured voters differ from those of the existing quorum.
    wrong: watch::Sender<Option<WrongVoters>>,
    /// Set when this controller has a log, has found a quorum to join, or is not an initial voter. It stays unset if
    /// the configured voters are wrong.
    has_quorum: watch::Sender<bool>,
}

/// The part of Raft's state that matters for the formation.
struct LocalState {
    /// The effective membership, which is empty while there is no log.
    membership: QuorumMembership,
    has_voted: bool,
}

async fn local_state(raft: &Raft) -> Result<LocalState, Fatal<TypeConfig>> {
    raft.with_raft_state(|state| LocalState {
        membership: convert::membership_to_core(state.membership_state.effective().membership()),
        has_voted: state.vote_ref().leader_id.term > 0,
    })
    .await
}

impl Formation {
    pub(super) fn new(options: &RaftOptions, identity: Arc<QuorumIdentity>, view: Arc<MetadataView>) -> Self {
        let mut founders = match identity.properties().initial_controllers {
            Some(initial) => {
                initial.into_iter().map(|one| (one.voter.id.unsigned_abs().into(), one.voter.address)).collect()
            }
            None => options.voters.clone(),
        };
        if !founders.contains_key(&identity.id) {
            founders.clear();
        }
        let is_further =
            |address: &&HostPort| **address != identity.address && !founders.values().any(|one| one == *address);
        let bootstrap_servers = options.bootstrap_servers.iter().filter(is_further).cloned().collect();
        Self {
            identity,
            view,
            cluster_id: options.cluster_id.clone(),
            founders,
            bootstrap_servers,
            has_bootstrap: options.has_bootstrap,
            has_first_users: options.has_first_users,
            silent: Mutex::default(),
            returned: Notify::new(),
            wrong: watch::Sender::new(None),
            has_quorum: watch::Sender::new(false),
        }
    }

    fn listed(&self) -> Members {
        self.founders.keys().copied().collect()
    }

    fn is_changeable(&self, membership: &QuorumMembership) -> bool {
        membership.knows_directories()
            || self.identity.generation().is_some()
            || self.view.image().feature_level(KRAFT_VERSION) >= 1
    }

    /// Checks the configured voters against `membership` if the quorum is static, and then marks the formation as
    /// ended.
    fn check(&self, membership: &QuorumMembership) -> Result<(), WrongVoters> {
        if !self.founders.is_empty() && !self.is_changeable(membership) {
            formation::check_voters(&self.listed(), &membership.voters)?;
        }
        self.has_quorum.send_replace(true);
        Ok(())
    }

    /// Returns true if this controller has a log. In a static quorum, first checks its voters against the configured
    /// ones.
    ///
    /// # Errors
    /// [`WrongVoters`] if the log belongs to a different quorum than the configured one, or an error if Raft has
    /// stopped.
    pub(super) async fn check_stored(&self, raft: &Raft) -> anyhow::Result<bool> {
        let membership = local_state(raft).await?.membership;
        if membership.voters.is_empty() {
            return Ok(false);
        }
        self.check(&membership)?;
        Ok(true)
    }

    /// Completes when this controller has a log, has found a quorum to join, or is not an initial voter. Does not
    /// complete if the configured voters are wrong.
    pub async fn ended(&self) {
        // The wait cannot fail, because `self` owns the sender.
        drop(self.has_quorum.subscribe().wait_for(|has_quorum| *has_quorum).await);
    }

    /// Returns the addresses of the initial voters, or nothing if this controller is not one of them.
    pub fn founders(&self) -> impl Iterator<Item = &HostPort> {
        self.founders.values()
    }

    /// Completes when this controller's configured voters turn out to differ from those of the existing quorum.
    pub async fn refused(&self) -> WrongVoters {
        let mut wrong = self.wrong.subscribe();
        let found = wrong.wait_for(Option::is_some).await.ok().and_then(|wrong| wrong.clone());
        match found {
            Some(wrong) => wrong,
            // Unreachable, because `self` owns the sender.
            None => std::future::pending().await,
        }
    }

    /// Returns this controller's formation state, in response to a DescribeFormation request from the controller
    /// `asking`.
    pub async fn describe(
        &self,
        raft: &Raft,
        asking: NodeId,
    ) -> Result<proto::DescribeFormationResponse, Fatal<TypeConfig>> {
        let local_state = local_state(raft).await?;
        if self.silent.lock().remove(&asking) {
            self.returned.notify_one();
        }
        Ok(proto::DescribeFormationResponse {
            node_id: self.identity.id,
            directory_id: convert::directory_to_proto(self.identity.directory()),
            address: Some(convert::address_to_proto(&self.identity.address)),
            is_changeable: self.is_changeable(&local_state.membership),
            members: local_state.membership.voters.into_iter().collect(),
            listed: self.founders.keys().copied().collect(),
            has_voted: local_state.has_voted,
            has_bootstrap: self.has_bootstrap,
            has_first_users: self.has_first_users,
            is_unconfirmed: self.identity.is_unconfirmed(),
        })
    }

    /// Runs until this controller has a log, has found a quorum to join, or must stop. Returns immediately if it is not
    /// an initial voter.
    pub(super) async fn run(self: Arc<Self>, world: World, raft: Raft) {
        let client = |id, address| network::lasting_client(&world, &self.cluster_id, id, address);
        let others = self.founders.iter().filter(|(id, _)| **id != self.identity.id);
        let clients: BTreeMap<NodeId, _> = others.map(|(id, address)| (*id, client(Some(*id), address))).collect();
        let further: Vec<_> = self.bootstrap_servers.iter().map(|address| client(None, address)).collect();
        let mut backoff = Backoff::PEER;

        loop {
            // An error means that Raft has stopped, which the decider reports.
            let Ok(local_state) = local_state(&raft).await else { return };
            if !local_state.membership.voters.is_empty() || self.founders.is_empty() {
                return self.conclude(self.check(&local_state.membership));
            }

            let own = EmptyController {
                listed: self.listed(),
                has_voted: local_state.has_voted,
                has_bootstrap: self.has_bootstrap,
                has_first_users: self.has_first_users,
                is_unconfirmed: self.identity.is_unconfirmed(),
            };
            let ((answers, members), exists) =
                futures::join!(self.ask(&world, &clients), self.finds_quorum(&world, &further));
            let silent = answers.iter().filter(|(_, answer)| **answer == VoterResponse::Silent).map(|(id, _)| *id);
            *self.silent.lock() = silent.collect();

            let done = match if exists {
                FormationStep::Join
            } else {
                formation::step(self.identity.id, &own, &answers)
            } {
                FormationStep::Join => match self.identity.renew_if_unconfirmed().await {
                    Ok(()) => return self.has_quorum.send_modify(|has_quorum| *has_quorum = true),
                    Err(error) => Err(error),
                },
                FormationStep::Refuse(wrong) => return self.conclude(Err(wrong)),
                FormationStep::Confirm => self.identity.confirm_founder().await.map_err(anyhow::Error::from),
                FormationStep::Form => match raft.initialize(members).await {
                    Ok(()) => {
                        tracing::info!(event = "quorum.formed", voters = ?own.listed, "formed the controller quorum");
                        Ok(())
                    }
                    // This controller has voted or received a log since its state was read, which the next round will
                    // see.
                    Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                    Err(error) => Err(error.into()),
                },
                FormationStep::Wait(reason) => {
                    log_reason(&reason);
                    tokio::select! {
                        biased;
                        () = self.returned.notified() => {}
                        () = world.back_off(&mut backoff) => {}
                    }
                    Ok(())
                }
            };

            if let Err(error) = done {
                tracing::error!(
                    event = "quorum.not_formed", recurring = "failure", %error,
                    "the controller quorum cannot be formed"
                );
                world.back_off(&mut backoff).await;
            }
        }
    }

    fn conclude(&self, checked: Result<(), WrongVoters>) {
        if let Err(wrong) = checked {
            self.wrong.send_replace(Some(wrong));
        }
    }

    async fn call(
        &self,
        world: &World,
        client: &RaftServiceClient<Channel>,
    ) -> Result<proto::DescribeFormationResponse, Status> {
        describe_peer(world, client.clone(), &self.cluster_id, self.identity.id, ANSWER_MAX).await
    }

    /// Queries the controller at `address` for its node ID and directory ID.
    pub async fn identify(&self, world: &World, address: &HostPort) -> Result<(NodeId, Option<Uuid>), Status> {
        let client = network::client(world, address);
        let response = self.call(world, &client).await?;
        Ok((response.node_id, convert::directory_from_proto(&response.directory_id).ok()))
    }

    /// Returns true if one of these controllers has a log. This keeps a founder whose disk was reformatted from forming
    /// a second quorum.
    async fn finds_quorum(&self, world: &World, clients: &[RaftServiceClient<Channel>]) -> bool {
        let responses = join_all(clients.iter().map(|client| self.call(world, client))).await;
        responses.into_iter().flatten().any(|response| !response.members.is_empty())
    }

    /// Returns the membership entry for the founder `id`. If several initial controllers were set at format time, their
    /// listed address is used, because only that one is known to work. A different one is checked when the founder
    /// announces it.
    fn founder(&self, id: NodeId, stated: QuorumMember) -> QuorumMember {
        let is_formatted_so = self.founders.len() > 1 && self.identity.properties().initial_controllers.is_some();
        match self.founders.get(&id).filter(|listed| is_formatted_so && **listed != stated.address) {
            Some(listed) => QuorumMember { directory: stated.directory, ..QuorumMember::at(listed.clone()) },
            None => stated,
        }
    }

    /// Polls the other founders. Returns their responses, and the membership entries of all founders for a new quorum.
    async fn ask(
        &self,
        world: &World,
        clients: &BTreeMap<NodeId, RaftServiceClient<Channel>>,
    ) -> (BTreeMap<NodeId, VoterResponse>, BTreeMap<NodeId, QuorumMember>) {
        let responses = join_all(clients.values().map(|client| self.call(world, client))).await;
        let mut members: BTreeMap<_, _> =
            self.founders.iter().map(|(id, address)| (*id, QuorumMember::at(address.clone()))).collect();
        let own = QuorumMember::announced(self.identity.directory(), self.identity.address.clone());
        members.insert(self.identity.id, self.founder(self.identity.id, own));

        let mut answers = BTreeMap::new();
        for (id, response) in clients.keys().copied().zip(responses) {
            members.extend(response.as_ref().ok().and_then(announced).map(|member| (id, self.founder(id, member))));
            let answer = match response {
                Ok(response) => answer(id, response),
                // The controller belongs to another cluster, or has another ID.
                Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {
                    VoterResponse::Stranger(status.message().to_owned())
                }
                Err(status) => {
                    if let Some((address, reason)) = self.founders.get(&id).zip(odradek_node::grpc::refusal(&status)) {
                        network::log_refusal(address, &reason);
                    }
                    VoterResponse::Silent
                }
            };
            answers.insert(id, answer);
        }
        (answers, members)
    }
}

/// Sends a DescribeFormation request to another controller, on behalf of the controller `asking`.
pub(super) async fn describe_peer(
    world: &World,
    mut client: RaftServiceClient<Channel>,
    cluster_id: &str,
    asking: NodeId,
    timeout: Duration,
) -> Result<proto::DescribeFormationResponse, Status> {
    let request = proto::DescribeFormationRequest { cluster_id: cluster_id.to_owned(), node_id: asking };
    let response =
        world.timeout(timeout + odradek_node::grpc::opening_time(world), client.describe_formation(request)).await;
    Ok(response.map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))??.into_inner())
}

fn announced(response: &proto::DescribeFormationResponse) -> Option<QuorumMember> {
    let address = convert::address_from_proto(response.address.as_ref()?).ok()?;
    Some(QuorumMember::announced(convert::directory_from_proto(&response.directory_id).ok()?, address))
}

fn answer(id: NodeId, response: proto::DescribeFormationResponse) -> VoterResponse {
    if response.node_id != id {
        return VoterResponse::Stranger(format!("controller {} answers at its address", response.node_id));
    }
    if response.is_changeable {
        return VoterResponse::Changeable;
    }
    if !response.members.is_empty() {
        return VoterResponse::Member(response.members.into_iter().collect());
    }
    VoterResponse::Empty(EmptyController {
        listed: response.listed.into_iter().collect(),
        has_voted: response.has_voted,
        has_bootstrap: response.has_bootstrap,
        has_first_users: response.has_first_users,
        is_unconfirmed: response.is_unconfirmed,
    })
}

/// Logs why this controller is still waiting for the quorum to form.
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
