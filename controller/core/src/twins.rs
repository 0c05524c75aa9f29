//! Decides whether a new process may take over the ID of a registered broker.
//!
//! A matching directory ID proves nothing, because a cloned machine has it too. The old process is known to be gone if
//! the new one holds the locks on the same files, or has the marker of its clean shutdown. A process on a possible copy
//! must wait until nothing suggests that the old one is running. A copy that has run at the same time as its original
//! is a *twin*. Once the registration lists it as one, it stays rejected, because it would otherwise take over at the
//! original's next restart. Its directories store the rejection, because a reboot changes its `files_id`.

use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_metadata::BrokerRegistration;
use odradek_metadata::proto::{self, record::Kind};

use crate::brokers::RegisterBroker;
use crate::decider::{Decider, Draft, Event};
use crate::heartbeat::change_of;
use crate::liveness::Verdict;

/// If the registered broker still sends a heartbeat this long after a rival's first registration attempt, both
/// processes must have been running at the same time.
const OVERLAP_MIN: Duration = Duration::from_secs(1);
/// The maximum number of twins (cloned processes) remembered per broker.
const TWINS_MAX: usize = 8;

impl RegisterBroker {
    fn shares_directory_with(&self, existing: &BrokerRegistration) -> bool {
        existing.log_dirs.iter().any(|dir| self.log_dirs.contains(dir))
    }

    /// Returns true if the new process has a directory ID of the registered broker, but neither the same files nor the
    /// marker of its clean shutdown. That indicates a copy, but is also the case after a power failure. Returns false
    /// if either `files_id` is unknown.
    pub fn may_be_copy_of(&self, existing: &BrokerRegistration) -> bool {
        let are_files_known = self.files_id != 0 && existing.past.files_id != 0;
        are_files_known
            && self.files_id != existing.past.files_id
            && self.previous_broker_epoch != existing.epoch
            && self.shares_directory_with(existing)
            && !active(Bug::DirectoryIdProvesEnd)
    }

    /// Returns true if the new process has everything that the registered one wrote. An equal `files_id` is not enough,
    /// because it survives the rollback of a volume.
    pub(crate) fn has_files_of(&self, existing: &BrokerRegistration) -> bool {
        let is_same = self.files_id != 0 && self.files_id == existing.past.files_id;
        is_same && !self.may_lack_writes && !self.predates_stop_of(existing)
    }

    /// Returns true if the new process has all directories of the registered one, and they show no sign of a copy or a
    /// rollback.
    pub(crate) fn has_disks_of(&self, existing: &BrokerRegistration) -> bool {
        // A broker stores its registration before it asks to be unfenced. A process that never got so far has committed
        // nothing, and may have left the metadata as it found it.
        let has_served = !existing.fenced || existing.past.fenced_offset != 0;
        let offset_min = if has_served { existing.epoch.0 } else { existing.past.stored_offset.unwrap_or(0) };
        existing.log_dirs.iter().all(|dir| self.log_dirs.contains(dir))
            && self.stored_offset >= offset_min
            && self.has_synced_writes
            // A power failure during the shutdown leaves older metadata too.
            && (self.was_leaving || !self.predates_stop_of(existing))
    }

    /// Returns true if the registered process was shut down gracefully, and these directories hold metadata from before
    /// that shutdown.
    fn predates_stop_of(&self, existing: &BrokerRegistration) -> bool {
        existing.in_controlled_shutdown && existing.fenced && self.stored_offset < existing.past.fenced_offset
    }

    /// Returns true if the registered process may itself be the copy: these directories were in use later than the ones
    /// that it started from, but before it registered.
    fn may_be_displaced_by(&self, existing: &BrokerRegistration) -> bool {
        existing
            .past
            .stored_offset
            .is_some_and(|theirs| theirs < self.stored_offset && self.stored_offset < existing.epoch.0)
    }

    /// Returns the `files_id` under which these directories would be listed as a twin.
    fn twin_id(&self) -> u64 {
        self.refused_files_id.unwrap_or(self.files_id)
    }

    /// Whether the process has no listener at the registered broker's first address.
    pub fn is_elsewhere_than(&self, existing: &BrokerRegistration) -> bool {
        let address = existing.endpoints.first().map(|endpoint| (&endpoint.host, endpoint.port));
        self.endpoints.iter().all(|endpoint| Some((&endpoint.host, endpoint.port)) != address)
    }
}

impl Decider {
    /// Checks that a new process may replace the `existing` registration of its broker ID.
    ///
    /// # Errors
    /// DUPLICATE_BROKER_REGISTRATION if the registered process is running, or if the new one may be a stale
    /// copy. BROKER_NOT_AVAILABLE if that will become clear within a few seconds.
    pub(crate) fn check_successor(
        &mut self,
        draft: &mut Draft,
        existing: &BrokerRegistration,
        request: &RegisterBroker,
        now: Instant,
    ) -> Result<(), ApiError> {
        let id = existing.id;
        let may_be_copy = request.may_be_copy_of(existing);
        let taken = |message: String| Err(ApiError::new(ErrorCode::DuplicateBrokerRegistration, message));
        let undecided = || {
            Err(ApiError::new(ErrorCode::BrokerNotAvailable, format!("The last process of broker {id} may still run.")))
        };

        // A copy may have been rejected too briefly to be listed as a twin. It is then recognized because its metadata
        // predates the original's shutdown.
        let is_outdated_rival = may_be_copy
            && request.refused_files_id.is_some()
            && request.predates_stop_of(existing)
            && !request.may_be_displaced_by(existing);
        if is_outdated_rival || [request.files_id, request.twin_id()].iter().any(|id| existing.past.twins.contains(id))
        {
            draft.note_twin(existing, request);
            return taken(format!(
                "These log directories of broker {id} were in use at the same time as the registered ones. If these \
                 are a copy, give this broker new ones and another node.id. If these are the right ones, stop the \
                 other process and run `odradek broker unregister {id}`."
            ));
        }

        if self.liveness.is_connected(id, now) {
            if self.liveness.overlap(id, request.incarnation, now) >= OVERLAP_MIN {
                draft.note_twin(existing, request);
                if may_be_copy && !request.may_be_displaced_by(existing) && existing.past.twins.len() < TWINS_MAX {
                    let twin = Some(request.twin_id());
                    let change = proto::BrokerRegistrationChangeRecord { twin, ..change_of(existing) };
                    draft.push(Kind::BrokerRegistrationChange(change));
                }
            }
            return taken(format!(
                "Another broker is registered with id {id} and is alive. Give this one another node.id, or stop the other."
            ));
        }

        let verdict = self.liveness.verdict(id, now);
        let is_in_session = matches!(verdict, Verdict::Alive | Verdict::Silent(_));
        if !may_be_copy {
            let is_gone = existing.fenced || request.shares_directory_with(existing) || !is_in_session;
            return if is_gone { Ok(()) } else { undecided() };
        }

        if request.is_elsewhere_than(existing)
            && (request.predates_stop_of(existing) || !existing.past.twins.is_empty())
        {
            draft.note_twin(existing, request);
            return taken(format!(
                "This is a copy of the directories of broker {id} at another address, and may be outdated: it lacks \
                 the marker of that broker's last shutdown. Start the original. If it is permanently lost, run \
                 `odradek broker unregister {id}`."
            ));
        }

        if request.is_old_address_served {
            draft.note_twin(existing, request);
            return taken(format!(
                "A process still listens at the address of broker {id}, and this is a copy of its directories. Stop that process, or \
                 run `odradek broker unregister {id}` if it is not that broker."
            ));
        }

        // At the same address, this is usually the same machine after a power failure. It waits only as long as a live
        // broker would need to find a new active controller.
        let may_run = is_in_session
            && (!existing.fenced || existing.fenced_by_operator)
            && (request.is_elsewhere_than(existing) || !self.liveness.is_overdue(id, now));
        if may_run { undecided() } else { Ok(()) }
    }
}

impl Draft {
    fn note_twin(&mut self, existing: &BrokerRegistration, request: &RegisterBroker) {
        let broker = existing.id;
        let address = request.endpoints.first().map(ToString::to_string).unwrap_or_default();
        let is_listed = existing.past.twins.contains(&request.twin_id());
        if !is_listed && request.shares_directory_with(existing) && request.may_be_displaced_by(existing) {
            self.event(Event::NewerDirectoriesRefused { broker, address });
        } else {
            self.event(Event::TwinRefused { broker, address });
        }
    }
}
