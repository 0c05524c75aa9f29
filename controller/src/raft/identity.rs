//! This controller's identity in its quorum: its node ID, directory ID and generation.
//!
//! Raft's messages name the directory that they are meant for, if its ID is known. A controller with a new disk
//! therefore neither votes nor acknowledges in place of its lost disk (rule 11). The generation changes with each
//! quorum recovery, and separates the recovered quorum from returning members of the old one.

use std::io;
use std::path::{Path, PathBuf};

use odradek_common::Uuid;
use odradek_common::config::HostPort;
use odradek_common::meta_properties::MetaProperties;
use odradek_common::quorum_properties::QuorumProperties;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_controller_core::membership::QuorumMembership;
use odradek_node::World;
use odradek_proto::raft::Receiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Code, Status};

use super::types::NodeId;
use super::{RaftOptions, convert};

/// The error with which a controller stops when `odradek quorum recover` has replaced its quorum.
#[derive(Debug, thiserror::Error)]
#[error(
    "`odradek quorum recover` has replaced the quorum of this controller. Move {} away, format it with \
     --no-initial-controllers, start the controller, and run `odradek quorum add {id}`", .dir.display()
)]
pub struct QuorumReplaced {
    id: NodeId,
    dir: PathBuf,
}

/// This controller's node ID, directory ID and quorum generation, against which incoming Raft messages are checked.
pub struct QuorumIdentity {
    pub id: NodeId,
    /// The directory ID. It is replaced if it turns out to be the ID of another directory.
    directory: Mutex<Uuid>,
    /// The address that this controller announces.
    pub address: HostPort,
    /// The advertised address and the listener's address, as configured.
    configured: (HostPort, HostPort),
    world: World,
    dir: PathBuf,
    /// A copy of the quorum properties that are stored on disk.
    properties: Mutex<QuorumProperties>,
    /// Held while the quorum properties file is being rewritten.
    writing: tokio::sync::Mutex<()>,
    is_replaced: watch::Sender<bool>,
}

impl QuorumIdentity {
    /// Reads the identity from the directory's files, and writes a directory ID if a new one is needed. `is_empty` is
    /// true if the directory holds neither a vote nor a log.
    pub(super) async fn open(world: &World, options: &RaftOptions, is_empty: bool) -> anyhow::Result<Self> {
        let inner = world.clone();
        let dir = options.dir.clone();
        let (directory, properties) = world.spawn_blocking(move || read_identity(&inner, &dir, is_empty)).await?;
        Ok(Self {
            id: options.node_id,
            directory: Mutex::new(directory),
            address: announced_address(options, &properties),
            configured: (options.address.clone(), options.listener.clone()),
            world: world.clone(),
            dir: options.dir.clone(),
            properties: Mutex::new(properties),
            writing: tokio::sync::Mutex::default(),
            is_replaced: watch::Sender::new(false),
        })
    }

    pub fn directory(&self) -> Uuid {
        *self.directory.lock()
    }

    pub fn properties(&self) -> QuorumProperties {
        self.properties.lock().clone()
    }

    /// Returns the quorum's generation, which changes with each recovery, or `None` until a quorum knows this directory
    /// by its ID.
    pub fn generation(&self) -> Option<u64> {
        self.properties.lock().generation
    }

    /// Whether this controller may stand for election with this membership.
    pub fn may_campaign(&self, membership: &QuorumMembership) -> bool {
        membership.admits_candidate(self.id, self.directory(), self.generation().is_some())
    }

    /// Returns the header that addresses a Raft message to a member, or `None` if that member's directory ID is
    /// unknown.
    pub fn receiver(&self, id: NodeId, directory: Option<Uuid>) -> Option<Receiver> {
        let directory_id = convert::directory_to_proto(directory?);
        let generation = self.generation().unwrap_or(0);
        Some(Receiver { node_id: id, directory_id, generation, ..Receiver::default() })
    }

    /// Rejects a controller from another generation, that is, from before or after a quorum recovery. Accepts any
    /// generation while this directory has none.
    pub fn check_generation(&self, theirs: u64) -> Result<(), Status> {
        match self.generation() {
            Some(own) if theirs < own => Err(Status::out_of_range("the sender's quorum was replaced by a recovery")),
            Some(own) if theirs > own => {
                Err(Status::not_found("this controller belongs to a quorum that was replaced"))
            }
            _ => Ok(()),
        }
    }

    /// Rejects a message that is meant for another controller, directory or generation. An empty directory adopts and
    /// stores the generation of the first message that names it, unless it [is unconfirmed](Self::is_unconfirmed).
    pub async fn admit(&self, receiver: Option<&Receiver>, has_log: bool) -> Result<(), Status> {
        self.check_generation(receiver.map_or(0, |receiver| receiver.generation))?;
        let Some(receiver) = receiver else { return Ok(()) };
        if !has_log && self.is_unconfirmed() {
            return Err(Status::not_found("this controller's directory was formatted after its quorum had formed"));
        }

        let directory = self.directory();
        let is_for_another = if receiver.node_id == self.id {
            *receiver.directory_id != directory.0 && !active(Bug::NewDiskVotes)
        } else {
            !active(Bug::RemovedMemberVotes)
        };
        if is_for_another {
            let message = format!("controller {} with directory {directory} answers at this address", self.id);
            return Err(Status::not_found(message));
        }

        if self.generation().is_some() || has_log && receiver.generation == 0 {
            return Ok(());
        }
        if has_log {
            return Err(Status::not_found("this controller belongs to a quorum that was replaced"));
        }
        let stored = self.update(|properties| properties.generation = Some(receiver.generation)).await;
        stored.map_err(|error| Status::internal(error.to_string()))
    }

    /// Returns true if the directory's ID comes from a list of initial controllers, and it has been neither confirmed
    /// as a founder nor addressed by a quorum. It may then be a replacement for a lost disk with the same ID.
    pub fn is_unconfirmed(&self) -> bool {
        let properties = self.properties.lock();
        let is_initial = properties.initial_controllers.as_ref().is_some_and(|initial| !initial.is_empty());
        is_initial && !properties.is_founder && properties.generation.is_none()
    }

    /// Records that this directory took part in forming the quorum: all initial controllers were empty at the same
    /// time.
    pub(super) async fn confirm_founder(&self) -> io::Result<()> {
        self.update(|properties| properties.is_founder = true).await
    }

    /// If the directory is unconfirmed, gives it a new ID, so that the existing quorum cannot mistake it for a lost
    /// disk.
    pub(super) async fn renew_if_unconfirmed(&self) -> anyhow::Result<()> {
        if !self.is_unconfirmed() {
            return Ok(());
        }
        let directory = self.renew().await?;
        tracing::warn!(
            event = "quorum.formatted_late", dir = %self.dir.display(), %directory,
            "this directory was formatted for a new quorum, but one exists; the controller joins it with a new directory id"
        );
        Ok(self.update(|properties| properties.initial_controllers = Some(Vec::new())).await?)
    }

    /// Gives the directory a new random ID, and returns it.
    pub(super) async fn renew(&self) -> anyhow::Result<Uuid> {
        let world = self.world.clone();
        let dir = self.dir.clone();
        let directory = self.world.spawn_blocking(move || write_new_id(&world, &dir)).await?;
        *self.directory.lock() = directory;
        Ok(directory)
    }

    /// Records on disk that a committed membership contains this directory.
    pub async fn confirm(&self) -> io::Result<()> {
        let confirmed = self.update(|properties| {
            (properties.has_log, properties.generation) = (true, properties.generation.or(Some(0)));
            properties.follow_listener(&self.configured.0, &self.configured.1);
        });
        confirmed.await
    }

    pub(super) async fn update(&self, change: impl FnOnce(&mut QuorumProperties)) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let before = self.properties();
        let mut after = self.properties();
        change(&mut after);
        if after != before {
            let fs = self.world.fs.clone();
            let dir = self.dir.clone();
            let stored = after.clone();
            self.world.spawn_blocking(move || stored.write(&*fs, &dir)).await?;
            *self.properties.lock() = after;
        }
        Ok(())
    }

    /// Handles an error from another controller. If a recovery has replaced this controller's quorum, makes
    /// [`Self::replaced`] complete, which stops the controller.
    pub fn on_refusal(&self, status: &Status) {
        // Match the text too: tonic uses the same code for an oversized message.
        if status.code() == Code::OutOfRange && status.message().ends_with("replaced by a recovery") {
            self.is_replaced.send_replace(true);
        }
    }

    /// Completes when a recovered quorum has refused this controller.
    pub async fn replaced(&self) -> QuorumReplaced {
        // The wait cannot fail, because `self` owns the sender.
        drop(self.is_replaced.subscribe().wait_for(|is_replaced| *is_replaced).await);
        QuorumReplaced { id: self.id, dir: self.dir.clone() }
    }
}

/// Returns the address that this controller announces to its quorum.
pub(super) fn announced_address(options: &RaftOptions, properties: &QuorumProperties) -> HostPort {
    match (properties.clone().follow_listener(&options.address, &options.listener), &options.stated_address) {
        (moved, Some(stated)) if moved != options.address => stated.clone(),
        (address, _) => address,
    }
}

/// Reads the directory's ID and quorum properties. A directory whose log was removed has lost its vote, just like a new
/// disk, and therefore gets a new ID.
fn read_identity(world: &World, dir: &Path, is_empty: bool) -> anyhow::Result<(Uuid, QuorumProperties)> {
    let fs = &*world.fs;
    let mut properties = QuorumProperties::read(fs, dir)?;
    let has_lost_log = is_empty && properties.has_log;
    if let Some(directory) = read_meta(world, dir)?.directory_id.filter(|_| !has_lost_log) {
        return Ok((directory, properties));
    }

    let directory = write_new_id(world, dir)?;
    if has_lost_log {
        tracing::warn!(
            event = "quorum.log_missing", dir = %dir.display(), %directory,
            "the Raft log of this directory is gone; the controller joins its quorum as with a new disk"
        );
        properties = QuorumProperties { initial_controllers: Some(Vec::new()), ..QuorumProperties::default() };
        properties.write(fs, dir)?;
    }
    Ok((directory, properties))
}

fn read_meta(world: &World, dir: &Path) -> anyhow::Result<MetaProperties> {
    MetaProperties::read(&*world.fs, dir)?.ok_or_else(|| anyhow::anyhow!("{} is not formatted", dir.display()))
}

fn write_new_id(world: &World, dir: &Path) -> anyhow::Result<Uuid> {
    let mut meta = read_meta(world, dir)?;
    let directory = *meta.directory_id.insert(world.random_uuid());
    meta.write(&*world.fs, dir)?;
    Ok(directory)
}
