//! Turns the directory of a stopped controller into a new quorum of one, for `odradek quorum recover`.
//!
//! The result is a snapshot at an offset far beyond the end of the old log, with this controller as the only member.
//! The files are written in an order that lets an interrupted recovery be repeated: the generation, the vote, the
//! snapshot, and finally the removal of the old entries.
//!
//! The recovery takes effect when the controller next starts, after a last check that the old majority has not
//! returned.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use odradek_common::ControllerId;
use odradek_common::config::{ControllerConfig, HostPort, Voter};
use odradek_common::quorum_properties::QuorumProperties;
use odradek_controller_core::membership::{QuorumMember, QuorumMembership};
use odradek_controller_core::recovery::RecoveryPlan;
use odradek_metadata::{ControllerRegistration, MetadataCopy};
use odradek_node::World;
use openraft::storage::RaftStateMachine;

use super::directory::{ControllerOptions, open_directory};
use super::identity::{QuorumIdentity, announced_address};
use super::log_store::{LogChange, LogStore};
use super::starts_file::StartsFile;
use super::startup_check::CheckedDirectory;
use super::types::{SnapshotMeta, StoredMembership, Vote, log_id};
use super::{RaftOptions, convert, formation, network, snapshot};
use crate::history::MetadataHistory;

/// How far a recovery advances the term: more than the elections that a surviving controller can have missed.
const TERM_GAP: u64 = 10_000;
/// A former voter that does not respond within this time counts as lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The locked directory of a stopped controller.
pub struct SurvivingLog {
    /// The metadata after applying every entry, committed or not. Empty on a new disk.
    pub copy: MetadataCopy,
    /// The cluster that the directory is formatted for.
    pub cluster_id: Arc<str>,
    /// The term of the last entry. Of two logs, the one with the higher term is newer, and then the one with the higher
    /// offset.
    pub last_term: u64,
    /// The timestamp of the last batch in the log.
    pub last_timestamp_ms: i64,
    pub membership: QuorumMembership,
    world: World,
    options: RaftOptions,
    /// The voters in `controller.quorum.voters`.
    configured: Vec<Voter>,
    /// The checked directory. Its log is opened only when the quorum is replaced, so a preview leaves it unchanged.
    directory: CheckedDirectory,
    history: MetadataHistory,
    /// The highest term that the controller has seen.
    term: u64,
    _lock: Box<dyn Send + Sync>,
}

impl SurvivingLog {
    /// Locks the directory, and replays its whole log in memory.
    ///
    /// # Errors
    /// Fails if the directory is in use, corrupt or not formatted.
    pub async fn open(world: &World, config: &ControllerConfig, options: &ControllerOptions) -> anyhow::Result<Self> {
        let (options, _, lock) = open_directory(world, config, options).await?;
        let mut directory = CheckedDirectory::check(world, &options).await?;

        let next = directory.machine.applied_state().await?.0.map_or(0, |id| id.index + 1);
        let entries = directory.entries_from(next).await?;
        let voted_term = directory.log.recovered.vote.map_or(0, |vote| vote.leader_id.term);
        let machine = &mut directory.machine;
        for entry in entries {
            machine.apply_payload(entry.log_id, entry.payload, false).await?;
        }

        let view = machine.view();
        let (_, membership) = machine.applied_state().await?;
        Ok(Self {
            copy: view.copy(),
            cluster_id: options.cluster_id.clone(),
            last_term: view.progress().term,
            last_timestamp_ms: machine.timestamp_ms(),
            membership: convert::membership_to_core(membership.membership()),
            world: world.clone(),
            options,
            configured: config.voters.clone(),
            directory,
            history: view.history(),
            term: view.progress().term.max(voted_term),
            _lock: lock,
        })
    }

    /// Returns this controller's registration in the recovered quorum.
    pub fn registration(&self) -> ControllerRegistration {
        let address = announced_address(&self.options, &self.directory.properties);
        let former = self.membership.members.get(&self.options.node_id);
        let has_moved = former.is_some_and(|former| former.has_moved || former.address != address);
        let id = ControllerId(self.options.node_id.try_into().unwrap_or(i32::MAX));
        ControllerRegistration { id, host: address.host, port: address.port, has_moved }
    }

    /// Returns the members of this log's quorum, each with whether it is a voter.
    pub fn members(&self) -> impl Iterator<Item = (Voter, bool)> {
        self.membership.members.iter().filter_map(|(id, member)| {
            let voter = Voter { id: i32::try_from(*id).ok()?, address: member.address.clone() };
            Some((voter.reached_at(member.has_moved, &self.configured), self.membership.voters.contains(id)))
        })
    }

    /// Returns the former voters, whose return would make the recovery unnecessary. The list is empty if their log has
    /// diverged from the brokers' metadata.
    fn replaced_voters(&self, plan: &RecoveryPlan) -> Vec<Voter> {
        if plan.is_log_foreign {
            return Vec::new();
        }
        if self.membership.voters.is_empty() {
            let address = |it: &ControllerRegistration| HostPort { host: it.host.clone(), port: it.port };
            return plan
                .former_controllers
                .iter()
                .map(|it| Voter { id: it.id.0, address: address(it) }.reached_at(it.has_moved, &self.configured))
                .collect();
        }
        // If an earlier recovery has not taken effect yet, keep the voters that it was to replace.
        let pending = self.directory.properties.replaced_voters.clone();
        let voters = self.members().filter_map(|(member, is_voter)| is_voter.then_some(member));
        if pending.is_empty() { voters.collect() } else { pending }
    }

    /// Returns true if brokers may join the new quorum even though they have seen newer metadata than the plan has.
    ///
    /// That is not allowed on the strength of a log that has lost no majority, or knows no broker. If a broker knows
    /// more than such a log, the log was restored from a backup or reformatted, and only the brokers' metadata can
    /// repair it.
    pub fn gives_up_silent_brokers(&self, plan: &RecoveryPlan) -> bool {
        let has_lost_majority = self.membership.voters.iter().any(|id| *id != self.options.node_id)
            || !self.directory.properties.replaced_voters.is_empty() && self.copy.lineage.recovered_offset() > 0;
        plan.has_metadata_of_brokers
            || !plan.stopped.is_empty()
            || has_lost_majority && self.copy.image.brokers().next().is_some()
    }

    /// Replaces the log with the plan's metadata, and makes this controller the only voter.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub async fn replace_quorum(mut self, plan: &RecoveryPlan) -> anyhow::Result<()> {
        // Opening the identity may write a directory ID, which a preview must not do.
        let identity = QuorumIdentity::open(&self.world, &self.options, false).await?;
        let announced = QuorumMember::announced(identity.directory(), identity.address.clone());
        let member = QuorumMember { has_moved: self.registration().has_moved, ..announced };

        let id = identity.id;
        let now = self.world.timestamp().0;
        let term = self.term.max(plan.term) + TERM_GAP;
        let MetadataCopy { image, mut lineage } = plan.recovered.clone();
        let last = log_id(term, image.offset().try_into()?);
        let membership = QuorumMembership { voters: [id].into(), members: [(id, member)].into() };
        let last_membership = StoredMembership::new(Some(last), convert::membership_from_core(membership)?);
        let meta = SnapshotMeta { last_log_id: Some(last), last_membership };

        // Derive the generation from the time, so that two independent recoveries of one quorum differ.
        let generation = now.unsigned_abs().max(identity.generation().unwrap_or(0) + 1);
        let properties = QuorumProperties {
            initial_controllers: Some(Vec::new()),
            generation: Some(generation),
            has_log: true,
            replaced_voters: self.replaced_voters(plan),
            ..identity.properties()
        };

        lineage.recover(image.offset(), term, generation, self.gives_up_silent_brokers(plan));
        if plan.is_log_foreign {
            // Clear the change history, or `odradek undo` would offer changes from the diverged log that never happened
            // here.
            self.history = MetadataHistory::restore(Default::default(), image.offset(), now);
        }
        self.history.lineage = lineage;

        let Self { world, options, directory, history, _lock, .. } = self;
        let (store, ..) = directory.open().await?;
        let fs = world.fs.clone();
        let written = world.spawn_blocking(move || {
            properties.write(&*fs, &options.dir)?;
            // Even a directory that was marked as a stale copy is the original for the new quorum.
            let starts = StartsFile::read(&*fs, &options.dir)?;
            if starts.is_copy {
                StartsFile { is_copy: false, ..starts }.write(&*fs, &options.dir)?;
            }

            store.write(&[LogChange::Vote(Vote::new(term, id))])?;
            snapshot::write(&*fs, &options.dir.join("snapshots"), &meta, &image, &history, now)?;
            store.write(&[LogChange::Purge { upto: last }, LogChange::Committed(last)])?;
            store.end_file().sync()
        });
        Ok(written.await?)
    }
}

/// Lets a pending recovery take effect, unless the majority that it replaces has returned. That majority has everything
/// that was committed, and may have made further changes.
///
/// This must run before the controller responds to any other, because its responses make the old controllers stop.
pub(super) async fn take_effect(world: &World, options: &RaftOptions, identity: &QuorumIdentity) -> anyhow::Result<()> {
    let voters = identity.properties().replaced_voters;
    if voters.is_empty() {
        return Ok(());
    }

    let others = voters.iter().filter(|voter| u64::try_from(voter.id) != Ok(identity.id));
    let asking = others.map(|Voter { id, address }| async move {
        let client = network::client(world, address);
        let response =
            formation::describe_peer(world, client, &options.cluster_id, identity.id, ANSWER_TIMEOUT).await.ok()?;
        (u64::try_from(*id) == Ok(response.node_id) && !response.members.is_empty()).then(|| id.to_string())
    });
    let returned: Vec<String> = join_all(asking).await.into_iter().flatten().collect();

    if returned.len() * 2 > voters.len() {
        bail!(
            "the majority that `odradek quorum recover` was to replace has returned (controllers {}). To join it, move {} away, \
             format it with --no-initial-controllers, and start this controller again. If the brokers refuse that majority, stop \
             its controllers instead, and start this one",
            returned.join(","),
            options.dir.display()
        );
    }
    Ok(identity.update(|properties| properties.replaced_voters.clear()).await?)
}
