//! Keeps stale copies of a controller's directory, such as a restored backup or a cloned disk, out of the quorum (rule
//! 11). `odradek_controller_core::starts` recognises them.
//!
//! A message to a member with a known directory ID describes its sender's process. A voter also states what it knows
//! about the receiver. The responses to appends, votes and greetings describe their sender too. A voter rejects a
//! process that runs on a copy. That process stops sending Raft messages immediately, and gives its directory a new ID.
//! It then rejoins like a new disk, and only at the member's registered address.
//!
//! Followers exchange no Raft messages, so a starting controller sends a greeting to the members with a known directory
//! ID. It takes part in Raft once each greeting has been answered, has failed or has timed out.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures::future::join_all;
use odradek_common::Uuid;
use odradek_common::config::HostPort;
use odradek_controller_core::membership::{MEMBERS_MAX, QuorumMembership};
use odradek_controller_core::starts::{ControllerProcess, CopyEvidence, LogPromise};
use odradek_node::World;
use odradek_proto::raft as proto;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tonic::{Code, Status};

use super::identity::QuorumIdentity;
use super::log_store::RaftLog;
use super::roster::QuorumRoster;
use super::starts_file::StartsFile;
use super::types::NodeId;
use super::{RaftOptions, convert, network};

/// The timeout of the first round of greetings, which is the longest that an unresponsive member can delay startup.
const FIRST_GREETING_MAX: Duration = Duration::from_millis(500);
const GREETING_MAX: Duration = Duration::from_secs(3);
/// How often the membership is checked for members that have not been greeted yet.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// When more directories than this are known, those of former members are dropped.
const KNOWN_MAX: usize = 4 * MEMBERS_MAX;

struct DetectorState {
    file: StartsFile,
    /// The evidence that this process runs on a stale copy. It is cleared once the directory has a new ID.
    refutation: Option<String>,
    /// True if this controller has formed a quorum alone, although its node ID is a member of an older one.
    is_second_quorum: bool,
}

/// Tracks the starts of all controllers, to detect any process, including this one, that runs on a stale copy of its
/// directory.
pub struct StaleCopyDetector {
    world: World,
    dir: PathBuf,
    cluster_id: Arc<str>,
    identity: Arc<QuorumIdentity>,
    roster: Arc<QuorumRoster>,
    opened: LogPromise,
    promised: watch::Receiver<LogPromise>,
    state: Mutex<DetectorState>,
    /// Notified when the state must be written to `quorum.starts`.
    changed: Notify,
    has_greeted: watch::Sender<bool>,
}

impl StaleCopyDetector {
    /// Records this start in the directory's `quorum.starts` file. `opened` is the term and end at which the log was
    /// found.
    pub(super) async fn start(
        world: &World,
        options: &RaftOptions,
        identity: Arc<QuorumIdentity>,
        roster: Arc<QuorumRoster>,
        log: &RaftLog,
        opened: LogPromise,
    ) -> std::io::Result<Self> {
        let inner = world.clone();
        let dir = options.dir.clone();
        let starting = world.spawn_blocking(move || {
            let mut file = StartsFile::read(&*inner.fs, &dir)?;
            file.own.add(inner.entropy.next_u64());
            file.write(&*inner.fs, &dir).map(|()| file)
        });
        Ok(Self {
            world: world.clone(),
            dir: options.dir.clone(),
            cluster_id: options.cluster_id.clone(),
            identity,
            roster,
            opened,
            promised: log.promised(),
            state: Mutex::new(DetectorState { file: starting.await?, refutation: None, is_second_quorum: false }),
            changed: Notify::new(),
            has_greeted: watch::Sender::new(false),
        })
    }

    fn process(&self) -> ControllerProcess {
        let starts = self.state.lock().file.own.clone();
        let promised = *self.promised.borrow();
        ControllerProcess { directory: self.identity.directory(), starts, opened: self.opened, promised }
    }

    /// Returns the description of this process that is attached to messages and responses.
    pub fn describe(&self) -> proto::Process {
        convert::process_to_proto(&self.process())
    }

    /// Returns true if this process runs on a stale copy of a directory, which the quorum has not yet accepted as a new
    /// disk.
    pub fn is_copy(&self) -> bool {
        let state = self.state.lock();
        state.file.is_copy || state.refutation.is_some()
    }

    /// Returns true if this process is known to run on a stale copy, and its directory has not been given a new ID yet.
    pub fn is_refuted(&self) -> bool {
        self.state.lock().refutation.is_some()
    }

    /// Completes when this process's first greeting to each member with a known directory ID has been answered, has
    /// failed or has timed out.
    pub async fn greeted(&self) {
        // The wait cannot fail, because `self` owns the sender.
        drop(self.has_greeted.subscribe().wait_for(|has_greeted| *has_greeted).await);
    }

    /// Returns the header of a message for a member, or `None` if its directory ID is unknown. The header describes
    /// this process and, if this controller is a voter, the member's last known start.
    ///
    /// # Errors
    /// Fails if this process runs on a stale copy, whose Raft may still believe that it is the leader.
    pub fn receiver(&self, id: NodeId, directory: Option<Uuid>) -> Result<Option<proto::Receiver>, Status> {
        if self.is_copy() {
            return Err(Status::unavailable("this controller runs on a copy of its directory"));
        }
        let known = directory.filter(|_| self.is_judge()).and_then(|directory| {
            self.state.lock().file.known.get(&directory).map(|known| convert::known_to_proto(directory, known))
        });
        let sender = Some(self.describe());
        Ok(self.identity.receiver(id, directory).map(|receiver| proto::Receiver { known, sender, ..receiver }))
    }

    /// Returns true if this controller may declare another to be a stale copy. Only a voter may, so that an observer
    /// cannot exclude the only voter from its quorum.
    fn is_judge(&self) -> bool {
        self.roster.is_voter(self.identity.id) && !self.is_copy()
    }

    /// Rejects a message if [`Self::meet`] rejects its sender, or if this process runs on a stale copy that has no new
    /// directory ID yet.
    pub fn admit(&self, receiver: Option<&proto::Receiver>) -> Result<(), Status> {
        self.meet(receiver.and_then(|receiver| receiver.sender.as_ref()))?;
        if let Some(known) = receiver.and_then(|receiver| receiver.known.as_ref()) {
            let (directory, known) = convert::known_from_proto(known).map_err(invalid)?;
            let own = self.process();
            if let Some(evidence) = own.follow(Some(known)).err().filter(|_| directory == own.directory) {
                self.refute(&evidence.to_string());
            }
        }
        if self.is_refuted() {
            return Err(Status::not_found("a copy of the controller's directory answers at this address"));
        }
        Ok(())
    }

    /// Stops this controller if it has formed a quorum alone, and a leader's message is meant for another directory
    /// with its node ID.
    ///
    /// The first node of a cluster that has grown may still list only itself as a voter. On a new disk it has nobody to
    /// ask, and would serve an empty cluster at an address that clients know.
    pub fn on_leader_message(&self, receiver: &proto::Receiver) {
        let identity = &self.identity;
        if receiver.node_id != identity.id || *receiver.directory_id == identity.directory().0 {
            return;
        }
        // A replacement disk may be replaying a membership in which its predecessor was alone, and a recovered
        // controller is alone on purpose.
        let membership = self.roster.membership();
        let is_founder = self.is_named_in(&membership) && identity.generation().unwrap_or(0) == 0;
        let mut state = self.state.lock();
        if is_founder && membership.members.len() == 1 && state.file.known.is_empty() {
            state.is_second_quorum = true;
            self.changed.notify_one();
        }
    }

    /// Checks and records the process that sent a message or response. `process` is `None` for a message that names no
    /// receiver.
    ///
    /// # Errors
    /// ALREADY_EXISTS if that process runs on a stale copy, and this controller is a voter that does not.
    pub fn meet(&self, process: Option<&proto::Process>) -> Result<(), Status> {
        let Some(process) = process.filter(|_| !self.is_copy()) else { return Ok(()) };
        let process = convert::process_from_proto(process).map_err(invalid)?;
        match self.remember(&process) {
            Err(evidence) if self.is_judge() => {
                Err(Status::already_exists(format!("{}{evidence}", refusal_of(process.directory))))
            }
            _ => Ok(()),
        }
    }

    /// Updates what is known about another controller's process. A new start triggers a write to disk, but log progress
    /// alone does not.
    fn remember(&self, process: &ControllerProcess) -> Result<(), CopyEvidence> {
        let mut state = self.state.lock();
        let before = state.file.known.get(&process.directory).copied();
        let after = process.follow(before)?;
        state.file.known.insert(process.directory, after);
        if before.is_none_or(|before| before.number != after.number) {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Handles an error from another controller. If it says that this directory is a stale copy, marks this process as
    /// one.
    pub fn on_refusal(&self, status: &Status) {
        let evidence = status.message().strip_prefix(&refusal_of(self.identity.directory()));
        if let Some(evidence) = evidence.filter(|_| status.code() == Code::AlreadyExists) {
            self.refute(evidence);
        }
    }

    fn refute(&self, evidence: &str) {
        self.state.lock().refutation.get_or_insert_with(|| evidence.to_owned());
        self.changed.notify_one();
    }

    /// Greets the members, and keeps `quorum.starts` up to date. Returns only with an error that stops this controller.
    pub async fn run(&self) -> anyhow::Error {
        let storing = async {
            loop {
                if let Err(error) = self.store().await {
                    return error;
                }
                self.changed.notified().await;
            }
        };
        futures::future::select(Box::pin(storing), Box::pin(self.greet_members())).await.factor_first().0
    }

    async fn store(&self) -> anyhow::Result<()> {
        let is_second_quorum = self.state.lock().is_second_quorum;
        ensure!(
            !is_second_quorum,
            "this controller has formed a second quorum: a running quorum with the same cluster ID knows controller {} \
             by another directory. To join that quorum, list its controllers in this node's config, move {} away (on a \
             combined node, also the log directories), and format it with --no-initial-controllers. If that quorum is \
             obsolete, stop its controllers instead",
            self.identity.id,
            self.dir.display()
        );

        let refutation = self.state.lock().refutation.clone();
        if let Some(evidence) = &refutation {
            let directory = self.identity.renew().await?;
            tracing::warn!(
                event = "quorum.copy_found", dir = %self.dir.display(), %directory, evidence,
                "this directory is an outdated copy; it has a new id now, and no vote until the quorum accepts it as a new disk"
            );
        }

        let membership = self.roster.membership();
        let file = {
            let mut state = self.state.lock();
            if refutation.is_some() {
                state.refutation = None;
                state.file.is_copy = true;
                state.file.known.clear();
            }
            state.file.is_copy &= !self.is_named_in(&membership);
            if state.file.known.len() > KNOWN_MAX {
                state
                    .file
                    .known
                    .retain(|known, _| membership.members.values().any(|one| one.directory == Some(*known)));
            }
            state.file.clone()
        };

        let is_copy = file.is_copy;
        let fs = self.world.fs.clone();
        let dir = self.dir.clone();
        let writing = self.world.spawn_blocking(move || match StartsFile::read(&*fs, &dir) {
            Ok(stored) if stored == file => Ok(()),
            _ => file.write(&*fs, &dir),
        });
        writing.await?;

        // A copy of a sole voter cannot rejoin: it may have led on its own, so its entries may differ from the quorum's
        // within the same term.
        ensure!(
            !is_copy || membership.voters != [self.identity.id].into(),
            "{} is a copy from a time when this controller was the only voter. Move it away, format it with \
             --no-initial-controllers, and start the controller",
            self.dir.display()
        );
        Ok(())
    }

    fn is_named_in(&self, membership: &QuorumMembership) -> bool {
        membership.members.get(&self.identity.id).is_some_and(|own| own.directory == Some(self.identity.directory()))
    }

    /// Greets each member with a known directory ID until it has responded once. A member that starts later greets this
    /// controller itself. Never returns.
    async fn greet_members(&self) -> anyhow::Error {
        let mut answered: BTreeSet<Uuid> = BTreeSet::new();
        let mut limit = FIRST_GREETING_MAX;
        loop {
            let membership = self.roster.membership();
            if self.is_copy() {
                answered.clear();
                if self.is_named_in(&membership) {
                    self.changed.notify_one();
                }
            }

            answered.retain(|directory| membership.members.values().any(|one| one.directory == Some(*directory)));
            let mut greetings = Vec::new();
            for (id, member) in membership.members.iter().filter(|(id, _)| **id != self.identity.id) {
                let Some(directory) = member.directory.filter(|directory| !answered.contains(directory)) else {
                    continue;
                };
                let addresses = self.roster.candidates(*id, member).into_iter();
                greetings.extend(addresses.map(|to| self.world.timeout(limit, self.greet(*id, directory, to))));
            }
            answered.extend(join_all(greetings).await.into_iter().flatten().flatten());

            self.has_greeted.send_replace(true);
            limit = GREETING_MAX + odradek_node::grpc::opening_time(&self.world);
            self.world.sleep_aligned(CHECK_INTERVAL).await;
        }
    }

    /// Sends a greeting to one member, and returns its directory ID if it has responded.
    async fn greet(&self, id: NodeId, directory: Uuid, address: HostPort) -> Option<Uuid> {
        let receiver = self.receiver(id, Some(directory)).ok()?;
        let mut client = super::network::client(&self.world, &address);
        match client.greet(proto::GreetRequest { cluster_id: self.cluster_id.to_string(), receiver }).await {
            Ok(response) => self.meet(response.get_ref().responder.as_ref()).ok().map(|()| directory),
            Err(status) => {
                self.on_refusal(&status);
                network::log_failure(&self.identity, &address, &status);
                None
            }
        }
    }
}

/// Returns the prefix of the error that reports `directory` as a stale copy. It names the directory, so that a late
/// error is not applied to the new ID.
fn refusal_of(directory: Uuid) -> String {
    format!("directory {directory} is a copy: ")
}

fn invalid(error: convert::Malformed) -> Status {
    Status::invalid_argument(error.to_string())
}
