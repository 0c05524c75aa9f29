//! Decides whether a new process may take the id of a registered broker.
//!
//! A directory id proves nothing by itself, because a clone of a machine has it too. The old process is known to be gone if the new
//! one holds the locks of the same files, or has the mark of its clean stop. A process on a copy waits until nothing suggests that
//! the old one runs. A copy that has run beside its original is a *twin*. It stays refused, or it would take over at the original's
//! next restart. Its directories remember the refusal, because a reboot changes the id of their files.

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

/// A heartbeat that arrives so long after a rival's first request was not sent by a process that had died before it.
const OVERLAP_MIN: Duration = Duration::from_secs(1);
/// A further twin is refused only while its original runs.
const TWINS_MAX: usize = 8;

impl RegisterBroker {
    fn shares_directory_with(&self, existing: &BrokerRegistration) -> bool {
        existing.log_dirs.iter().any(|dir| self.log_dirs.contains(dir))
    }

    /// Whether the process has the registered broker's directories, but neither its files nor the mark of its stop. The same is true
    /// after the broker's machine has lost power.
    pub fn may_be_copy_of(&self, existing: &BrokerRegistration) -> bool {
        let are_files_known = self.files_id != 0 && existing.past.files_id != 0;
        are_files_known
            && self.files_id != existing.past.files_id
            && self.previous_broker_epoch != existing.epoch
            && self.shares_directory_with(existing)
            && !active(Bug::DirectoryIdProvesEnd)
    }

    /// Whether the process has all that the registered one has written. A volume that was rolled back keeps the id of its files.
    pub(crate) fn has_files_of(&self, existing: &BrokerRegistration) -> bool {
        let is_same = self.files_id != 0 && self.files_id == existing.past.files_id;
        is_same && !self.may_lack_writes && !self.predates_stop_of(existing)
    }

    /// Whether the process has the directories that the registered one has used, without a trace of a copy or of an older state.
    pub(crate) fn has_disks_of(&self, existing: &BrokerRegistration) -> bool {
        existing.log_dirs.iter().all(|dir| self.log_dirs.contains(dir))
            && self.stored_offset >= existing.epoch.0
            && self.has_synced_writes
            && !self.predates_stop_of(existing)
    }

    /// Whether the directories are older than the planned stop of the registered process.
    fn predates_stop_of(&self, existing: &BrokerRegistration) -> bool {
        existing.in_controlled_shutdown && existing.fenced && self.stored_offset < existing.past.fenced_offset
    }

    /// Whether the directories were in use later than those with which the registered process has started, but before its start.
    /// The registered process is then the copy.
    fn may_be_displaced_by(&self, existing: &BrokerRegistration) -> bool {
        existing
            .past
            .stored_offset
            .is_some_and(|theirs| theirs < self.stored_offset && self.stored_offset < existing.epoch.0)
    }

    /// The id by which the directories are listed as a twin.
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
    /// # Errors
    /// DUPLICATE_BROKER_REGISTRATION if the registered process runs, or may run. BROKER_NOT_AVAILABLE if a few seconds will tell.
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
        let alive = || {
            format!(
                "Another broker is registered with id {id} and is alive. Give this one another node.id, or stop the other."
            )
        };
        // A copy may have been refused too briefly to be listed. It then shows by lacking the original's later stop.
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
            return taken(alive());
        }
        let verdict = self.liveness.verdict(id, now);
        let is_in_session = matches!(verdict, Verdict::Alive | Verdict::Silent(_));
        if !may_be_copy {
            let is_gone = existing.fenced || request.shares_directory_with(existing) || !is_in_session;
            return if is_gone { Ok(()) } else { taken(alive()) };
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
        // The broker's own address is no evidence, so a machine that has lost power waits as briefly as a broker needs to find
        // a new active controller.
        let may_run = is_in_session
            && (!existing.fenced || existing.fenced_by_operator)
            && (request.is_elsewhere_than(existing) || !self.liveness.is_overdue(id, now));
        if may_run {
            let message = format!("The last process of broker {id} may still run.");
            return Err(ApiError::new(ErrorCode::BrokerNotAvailable, message));
        }
        Ok(())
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
