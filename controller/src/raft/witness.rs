//! Keeps copies of a controller's directory out of the quorum (rule 11). `odradek_controller_core::starts` recognises them.
//!
//! Every message and response describes its process, and a message also states what its sender knows of the receiver. A voter refuses
//! a process that runs on a copy. That process stops sending at once, and gives its directory a new id. It then returns as a new disk
//! does, and only at the member's registered address.
//!
//! Followers exchange no messages of Raft, so each start greets all members. It takes part once they have answered or timed out.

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

use super::log_store::RaftLog;
use super::roster::QuorumRoster;
use super::seat::QuorumSeat;
use super::starts_file::StartsFile;
use super::types::NodeId;
use super::{RaftOptions, convert, network};

/// A start waits at most this long for a member that neither answers nor refuses the connection.
const FIRST_GREETING_MAX: Duration = Duration::from_millis(500);
const GREETING_MAX: Duration = Duration::from_secs(3);
/// The interval at which the membership is compared with the members that were greeted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Above this number, the directories of former members are forgotten.
const KNOWN_MAX: usize = 4 * MEMBERS_MAX;

struct WitnessState {
    file: StartsFile,
    /// The proof that this process runs on a copy, until its directory has a new id.
    refutation: Option<String>,
}

/// See the module.
pub struct QuorumWitness {
    world: World,
    dir: PathBuf,
    cluster_id: Arc<str>,
    seat: Arc<QuorumSeat>,
    roster: Arc<QuorumRoster>,
    opened: LogPromise,
    promised: watch::Receiver<LogPromise>,
    state: Mutex<WitnessState>,
    /// Notified when the state has to be stored.
    changed: Notify,
    has_greeted: watch::Sender<bool>,
}

impl QuorumWitness {
    /// Adds this start to the directory. `opened` is the state in which the log was found.
    pub(super) async fn start(
        world: &World,
        options: &RaftOptions,
        seat: Arc<QuorumSeat>,
        roster: Arc<QuorumRoster>,
        log: &RaftLog,
        opened: LogPromise,
    ) -> std::io::Result<Self> {
        let inner = world.clone();
        let dir = options.dir.clone();
        let starting = world.on_disk(move || {
            let mut file = StartsFile::read(&*inner.fs, &dir)?;
            file.own.add(inner.entropy.next_u64());
            file.write(&*inner.fs, &dir).map(|()| file)
        });
        Ok(Self {
            world: world.clone(),
            dir: options.dir.clone(),
            cluster_id: options.cluster_id.clone(),
            seat,
            roster,
            opened,
            promised: log.promised(),
            state: Mutex::new(WitnessState { file: starting.await?, refutation: None }),
            changed: Notify::new(),
            has_greeted: watch::Sender::new(false),
        })
    }

    fn process(&self) -> ControllerProcess {
        let starts = self.state.lock().file.own.clone();
        let promised = *self.promised.borrow();
        ControllerProcess { directory: self.seat.directory(), starts, opened: self.opened, promised }
    }

    /// This process, for a message or a response.
    pub fn describe(&self) -> proto::Process {
        convert::process_to_proto(&self.process())
    }

    /// Whether this process runs on a copy that the quorum has not accepted as a new disk.
    pub fn is_copy(&self) -> bool {
        let state = self.state.lock();
        state.file.is_copy || state.refutation.is_some()
    }

    /// Whether this process runs on a copy that still has the member's directory id.
    pub fn is_refuted(&self) -> bool {
        self.state.lock().refutation.is_some()
    }

    /// Completes when each member has answered this start, or has had the time to.
    pub async fn greeted(&self) {
        // The sender is in `self`.
        drop(self.has_greeted.subscribe().wait_for(|has_greeted| *has_greeted).await);
    }

    /// The header of a message for a member.
    ///
    /// # Errors
    /// This process runs on a copy. Its Raft may still take itself for the leader.
    pub fn receiver(&self, id: NodeId, directory: Option<Uuid>) -> Result<Option<proto::Receiver>, Status> {
        if self.is_copy() {
            return Err(Status::unavailable("this controller runs on a copy of its directory"));
        }
        let known = directory.filter(|_| self.is_judge()).and_then(|directory| {
            self.state.lock().file.known.get(&directory).map(|known| convert::known_to_proto(directory, known))
        });
        let sender = Some(self.describe());
        Ok(self.seat.receiver(id, directory).map(|receiver| proto::Receiver { known, sender, ..receiver }))
    }

    /// An observer must not take the only voter out of its quorum.
    fn is_judge(&self) -> bool {
        self.roster.is_voter(self.seat.id) && !self.is_copy()
    }

    /// Refuses a message if its sender or this process runs on a copy.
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

    /// Remembers the process of a message or a response. `None` is a controller of release 0.2.0 or earlier.
    ///
    /// # Errors
    /// ALREADY_EXISTS: the process runs on a copy.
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

    /// Only a new start is worth a write. Later promises are kept in memory.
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

    /// Notes another controller's refusal of this process.
    pub fn on_refusal(&self, status: &Status) {
        let evidence = status.message().strip_prefix(&refusal_of(self.seat.directory()));
        if let Some(evidence) = evidence.filter(|_| status.code() == Code::AlreadyExists) {
            self.refute(evidence);
        }
    }

    fn refute(&self, evidence: &str) {
        self.state.lock().refutation.get_or_insert_with(|| evidence.to_owned());
        self.changed.notify_one();
    }

    /// Greets the members, and keeps the file up to date. Ends only with the reason for which this controller stops.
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
        let refutation = self.state.lock().refutation.clone();
        if let Some(evidence) = &refutation {
            let directory = self.seat.renew().await?;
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
        let writing = self.world.on_disk(move || match StartsFile::read(&*fs, &dir) {
            Ok(stored) if stored == file => Ok(()),
            _ => file.write(&*fs, &dir),
        });
        writing.await?;
        // It has led without any other controller, so its entries may differ from theirs within one term.
        ensure!(
            !is_copy || membership.voters != [self.seat.id].into(),
            "{} is a copy from a time when this controller was the only voter. Move it away, format it with \
             --no-initial-controllers, and start the controller",
            self.dir.display()
        );
        Ok(())
    }

    fn is_named_in(&self, membership: &QuorumMembership) -> bool {
        membership.members.get(&self.seat.id).is_some_and(|own| own.directory == Some(self.seat.directory()))
    }

    /// Greets each member until it has answered once. A member that starts later greets this one. Never ends.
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
            for (id, member) in membership.members.iter().filter(|(id, _)| **id != self.seat.id) {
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

    /// Returns the directory if its controller has answered.
    async fn greet(&self, id: NodeId, directory: Uuid, address: HostPort) -> Option<Uuid> {
        let receiver = self.receiver(id, Some(directory)).ok()?;
        let mut client = super::network::client(&self.world, &address);
        match client.greet(proto::GreetRequest { cluster_id: self.cluster_id.to_string(), receiver }).await {
            Ok(response) => self.meet(response.get_ref().responder.as_ref()).ok().map(|()| directory),
            Err(status) if status.code() == Code::Unimplemented => Some(directory),
            Err(status) => {
                self.on_refusal(&status);
                network::log_failure(&self.seat, &address, &status);
                None
            }
        }
    }
}

/// The beginning of a refusal. It names the directory, because a late one must not apply to the new id.
fn refusal_of(directory: Uuid) -> String {
    format!("directory {directory} is a copy: ")
}

fn invalid(error: convert::Malformed) -> Status {
    Status::invalid_argument(error.to_string())
}
