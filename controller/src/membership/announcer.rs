//! Announces this controller to its quorum.
//!
//! An announcement is sent to every known address, because any of them may be out of date. It is repeated while the
//! membership lacks this controller's directory, its address or the voter status that it wants. It is also repeated
//! while no leader is heard, because the others may be calling an old address. Nothing is announced to a quorum that is
//! known to be static.
//!
//! Unless it is alone in the quorum, a leader registers its own new address only after another controller has reached
//! it there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use odradek_common::config::HostPort;
use odradek_controller_core::membership::{Announcement, QuorumMembership};
use odradek_node::{Backoff, grpc, log};
use odradek_proto::raft::AnnounceRequest;
use odradek_proto::raft::membership_service_client::MembershipServiceClient;
use tonic::transport::Channel;

use super::QuorumManager;
use crate::raft::types::WatchReceiver;
use crate::raft::{RaftOptions, convert, network};

/// The interval at which a controller that the quorum has accepted checks its membership.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of an announcement. It is long because the active controller responds only after committing the
/// resulting changes.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The responses to one announcement.
#[derive(Default)]
struct AnnouncementRound {
    /// True if some controller has reached this one at the announced address, or already knew that address.
    is_accepted: bool,
    refusal: Option<String>,
}

/// The task that announces this controller's directory and address to the quorum, until the membership reflects them.
pub struct QuorumAnnouncer {
    quorum_manager: Arc<QuorumManager>,
    cluster_id: Arc<str>,
    /// The controller addresses from the configuration and from formatting the directory.
    seeds: BTreeSet<HostPort>,
    announcement: Announcement,
    /// The active controller's address, as reported in the last round of announcements.
    leader: Option<HostPort>,
    channels: BTreeMap<HostPort, Channel>,
}

impl QuorumAnnouncer {
    /// `auto_join` is `controller.quorum.auto.join.enable`.
    pub fn new(manager: Arc<QuorumManager>, options: &RaftOptions, auto_join: bool) -> Self {
        let identity = &manager.node.identity;
        let founders = manager.node.formation.founders();
        let seeds = options.voters.values().chain(&options.bootstrap_servers).chain(founders).cloned().collect();
        let announcement = Announcement {
            id: identity.id,
            directory: identity.directory(),
            address: identity.address.clone(),
            wants_vote: auto_join,
            is_copy: false,
            has_moved: false,
        };
        Self {
            quorum_manager: manager,
            cluster_id: options.cluster_id.clone(),
            seeds,
            announcement,
            leader: None,
            channels: BTreeMap::new(),
        }
    }

    /// Announces this controller whenever that is needed. Returns only on a disk error.
    pub async fn run(mut self) -> std::io::Error {
        let world = self.quorum_manager.world.clone();
        let node = self.quorum_manager.node.clone();
        node.formation.ended().await;
        node.stale_copy_detector.greeted().await;

        let mut backoff = Backoff::PEER;
        loop {
            // Quorum formation or the stale copy detector may have given the directory a new ID.
            self.announcement.directory = node.identity.directory();
            let committed = node.raft.server_metrics().borrow_watched().committed_membership_config.clone();
            let committed = convert::membership_to_core(committed.membership());
            let own =
                committed.members.get(&node.identity.id).filter(|own| own.directory == Some(node.identity.directory()));
            if own.is_some() {
                if let Err(error) = node.identity.confirm().await {
                    return error;
                }
                // Stop asking to join once this controller is a voter, or the next announcement would undo an
                // operator's removal.
                self.announcement.wants_vote &= !committed.voters.contains(&node.identity.id);
            }

            let membership = node.roster.membership();
            let is_static = !membership.voters.is_empty()
                && !membership.knows_directories()
                && node.identity.generation().is_none()
                && !node.is_changeable();
            let is_settled = self.announcement.is_reflected_in(&membership) && node.hears_majority(world.instant());
            if is_static || is_settled {
                log::ended("quorum.not_joined", "", "the quorum has accepted this controller");
                self.channels.clear();
                if own.is_some() || is_static {
                    world.sleep_aligned(CHECK_INTERVAL).await;
                } else {
                    world.back_off(&mut backoff).await;
                }
            } else {
                self.announce(&membership).await;
                world.back_off(&mut backoff).await;
            }
        }
    }

    async fn announce(&mut self, membership: &QuorumMembership) {
        let manager = self.quorum_manager.clone();
        let node = &manager.node;
        if node.stale_copy_detector.is_refuted() {
            return;
        }

        self.announcement.is_copy = node.stale_copy_detector.is_copy();
        let leads = node.raft.is_leader() && !self.announcement.is_copy;
        let is_checked = node.roster.is_alone() || node.roster.new_address(&self.announcement).is_none();
        let round = if leads && is_checked { AnnouncementRound::default() } else { self.send(membership).await };
        if leads && (is_checked || round.is_accepted) && !node.stale_copy_detector.is_copy() {
            manager.refusals.note(&self.announcement, None, manager.world.instant());
            // Ignore a failure, as the next round retries.
            return drop(manager.on_announcement(self.announcement.clone()).await);
        }

        if leads {
            manager.refusals.note(&self.announcement, round.refusal.as_deref(), manager.world.instant());
        }
        if round.refusal.is_some() || membership.voters.is_empty() || self.announcement.is_copy {
            self.log_refusal(round.refusal.as_deref());
        }
    }

    fn log_refusal(&self, refusal: Option<&str>) {
        let asked: Vec<String> = self.channels.keys().map(ToString::to_string).collect();
        let remedy = if self.announcement.is_copy {
            "if this controller runs elsewhere, stop this process and delete its directory; otherwise start a majority of the other controllers"
        } else {
            "check controller.quorum.bootstrap.servers, and that the other controllers reach this one's address"
        };
        tracing::error!(
            event = "quorum.not_joined", ongoing = "", grace_ms = 5_000, asked = asked.join(","),
            own = %self.announcement.address, remedy,
            "this controller has not joined its quorum: {}", refusal.unwrap_or("no leader has sent its log")
        );
    }

    /// Sends the announcement to all known addresses.
    async fn send(&mut self, membership: &QuorumMembership) -> AnnouncementRound {
        let world = &self.quorum_manager.world;
        let node = &self.quorum_manager.node;
        let others = membership.members.iter().filter(|(id, _)| **id != node.identity.id);
        let mut addresses: BTreeSet<HostPort> =
            others.flat_map(|(id, member)| node.roster.candidates(*id, member)).collect();
        addresses.extend(self.seeds.iter().cloned().chain(self.leader.take()));
        addresses.remove(&node.identity.address);
        self.channels.retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.channels.entry(address).or_insert_with_key(|to| grpc::channel(world, &to.host, to.port));
        }

        let has_log = !membership.voters.is_empty();
        let request = AnnounceRequest {
            cluster_id: self.cluster_id.to_string(),
            node_id: node.identity.id,
            directory_id: convert::directory_to_proto(node.identity.directory()),
            address: Some(convert::address_to_proto(&node.identity.address)),
            generation: node.identity.generation().or(has_log.then_some(0)),
            wants_vote: self.announcement.wants_vote,
            sender: Some(node.stale_copy_detector.describe()),
            is_copy: node.stale_copy_detector.is_copy(),
        };
        let calls = self.channels.values().map(|channel| {
            let mut client = MembershipServiceClient::new(channel.clone());
            let request = request.clone();
            world.timeout(ANSWER_MAX, async move { client.announce(request).await })
        });

        let mut round = AnnouncementRound::default();
        let answers = join_all(calls).await;
        for ((address, channel), answer) in self.channels.iter_mut().zip(answers) {
            // Any controller may listen at these addresses, so each round resolves the names again. Only a slow
            // handshake continues into the next round.
            if answer.is_ok() {
                *channel = grpc::channel(world, &address.host, address.port);
            }
            match answer {
                Ok(Ok(response)) => {
                    let response = response.into_inner();
                    let leader = response.leader.and_then(|leader| convert::address_from_proto(&leader).ok());
                    self.leader = leader.or(self.leader.take());
                    round.is_accepted |= response.refusal.is_empty();
                    round.refusal = round.refusal.or(Some(response.refusal).filter(|refusal| !refusal.is_empty()));
                }
                Ok(Err(status)) => {
                    node.stale_copy_detector.on_refusal(&status);
                    network::log_failure(&node.identity, address, &status);
                }
                Err(_) => {}
            }
        }
        round
    }
}
