//! Turns the directory of a stopped controller into a new quorum of one, for `odradek quorum recover`.
//!
//! The result is a snapshot far behind the end of the old log, with a membership of this controller alone. The files are written in
//! an order in which an interrupted recovery can be repeated: generation, vote, snapshot, and the removal of the old entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use odradek_common::config::ControllerConfig;
use odradek_common::quorum_properties::QuorumProperties;
use odradek_common::{BrokerId, ControllerId};
use odradek_controller_core::membership::{QuorumMember, QuorumMembership};
use odradek_controller_core::recovery::{self, RecoveredMetadata};
use odradek_metadata::{ControllerRegistration, Image};
use odradek_node::World;
use openraft::storage::RaftStateMachine;

use super::directory::{ControllerOptions, open_directory};
use super::log_store::{LogChange, LogStore};
use super::seat::QuorumSeat;
use super::state_machine::StateMachine;
use super::types::{SnapshotMeta, StoredMembership, Vote, log_id};
use super::{RaftOptions, convert, open_store, snapshot};
use crate::history::MetadataHistory;

/// More than the elections that a surviving controller can have missed. Brokers use the term as the controller epoch.
const TERM_GAP: u64 = 10_000;
/// Entries in one read of the log.
const READ_ENTRIES: u64 = 64;

/// The locked directory of a stopped controller.
pub struct SurvivingLog {
    /// The metadata after the last entry, whether or not that was committed.
    pub image: Image,
    /// The term of the last entry. Of two logs, the one with the higher term is newer, and then the one with the higher offset.
    pub last_term: u64,
    /// The time of the last decision in the log.
    pub last_timestamp_ms: i64,
    pub membership: QuorumMembership,
    world: World,
    options: RaftOptions,
    seat: QuorumSeat,
    store: Arc<dyn LogStore>,
    history: MetadataHistory,
    /// The highest term that the controller has seen.
    term: u64,
    _lock: Box<dyn Send + Sync>,
}

impl SurvivingLog {
    /// # Errors
    /// When the directory is in use, is damaged, or has no metadata.
    pub async fn open(world: &World, config: &ControllerConfig, options: &ControllerOptions) -> anyhow::Result<Self> {
        let (options, _, lock) = open_directory(world, config, options).await?;
        let (inner, at) = (world.clone(), options.clone());
        let opened = world.on_disk(move || open_store(&inner, &at.dir, at.store, at.cache_bytes)).await;
        let (store, stored) =
            opened.with_context(|| format!("the Raft log cannot be opened in {}", options.dir.display()))?;
        let mut machine = StateMachine::open(world.clone(), options.dir.join("snapshots")).await?;
        let mut next = machine.applied_state().await?.0.map_or(0, |id| id.index + 1);
        let end = stored.last.map_or(0, |id| id.index + 1);
        while next < end {
            let (store, piece) = (store.clone(), next..end.min(next + READ_ENTRIES));
            next = piece.end;
            for entry in world.on_disk(move || store.read(piece)).await? {
                machine.apply_payload(entry.log_id, entry.payload, false).await?;
            }
        }
        let (view, (_, membership)) = (machine.view(), machine.applied_state().await?);
        ensure!(
            !view.image().cluster_id().is_empty(),
            "{} holds no metadata; recover on a controller that has its disk",
            options.dir.display()
        );
        Ok(Self {
            image: view.image(),
            last_term: view.progress().term,
            last_timestamp_ms: machine.timestamp_ms(),
            membership: convert::membership_to_core(membership.membership()),
            world: world.clone(),
            seat: QuorumSeat::open(world, &options, false).await?,
            options,
            store,
            history: view.history(),
            term: view.progress().term.max(stored.vote.map_or(0, |vote| vote.leader_id.term)),
            _lock: lock,
        })
    }

    /// The metadata of the new quorum. See [`recovery::recover`].
    ///
    /// # Errors
    /// When `newest` is not consistent.
    pub fn plan(&self, newest: &Image, running: &BTreeSet<BrokerId>) -> anyhow::Result<RecoveredMetadata> {
        let QuorumMember { address, has_moved, .. } = self.member();
        let id = ControllerId(self.seat.id.try_into()?);
        let survivor = ControllerRegistration { id, host: address.host, port: address.port, has_moved };
        Ok(recovery::recover(newest, &survivor, running)?)
    }

    fn member(&self) -> QuorumMember {
        let former = self.membership.members.get(&self.seat.id);
        let has_moved = former.is_some_and(|former| former.has_moved || former.address != self.seat.address);
        QuorumMember { has_moved, ..QuorumMember::announced(self.seat.directory(), self.seat.address.clone()) }
    }

    /// Replaces the log by this image, with this controller as the only voter.
    ///
    /// # Errors
    /// What the disk returns.
    pub async fn replace_quorum(self, image: Image) -> anyhow::Result<()> {
        let (id, now, term) = (self.seat.id, self.world.timestamp().0, self.term + TERM_GAP);
        let last = log_id(term, image.offset().try_into()?);
        let membership = QuorumMembership { voters: [id].into(), members: [(id, self.member())].into() };
        let last_membership = StoredMembership::new(Some(last), convert::membership_from_core(membership)?);
        let meta = SnapshotMeta { last_log_id: Some(last), last_membership };
        // The time keeps two separate recoveries of one quorum apart.
        let generation = now.unsigned_abs().max(self.seat.generation().unwrap_or(0) + 1);
        let properties = QuorumProperties {
            initial_controllers: Some(Vec::new()),
            generation: Some(generation),
            has_log: true,
            ..self.seat.properties()
        };
        let Self { world, options, store, history, _lock, .. } = self;
        let fs = world.fs.clone();
        let written = world.on_disk(move || {
            properties.write(&*fs, &options.dir)?;
            store.write(&[LogChange::Vote(Vote::new(term, id))])?;
            snapshot::write(&*fs, &options.dir.join("snapshots"), &meta, &image, &history, now)?;
            store.write(&[LogChange::Purge { upto: last }, LogChange::Committed(last)])
        });
        Ok(written.await?)
    }
}
