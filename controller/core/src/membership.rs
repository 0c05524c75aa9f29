//! Membership changes of the controller quorum (KIP-853).
//!
//! A member is identified by its node ID together with its directory ID. Voters count towards the majority, whereas
//! observers only receive the log. The active controller calls [`step`] repeatedly with a fresh [`QuorumSurvey`], and
//! commits each change before the next call. All state is in the membership itself, so a new leader continues where the
//! old one stopped.
//!
//! **Invariants:** one change adds or removes at most one voter, so the majorities before and after it overlap. A
//! directory becomes a voter only after it has caught up as an observer. A voter's directory ID never changes once it
//! is known.

use std::collections::BTreeMap;
use std::fmt;

use odradek_common::api_error::ApiError;
use odradek_common::config::HostPort;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::{ErrorCode, Uuid};

use crate::formation::{Ids, Members, NodeId};

/// The maximum number of voters and observers together. The leader sends every entry to each of them.
pub const MEMBERS_MAX: usize = 16;

/// A controller's entry in the quorum membership.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumMember {
    pub address: HostPort,
    /// The member's directory ID. In a quorum formed by release 0.1.0, it is `None` until the member has announced it,
    /// which requires `kraft.version` 1.
    pub directory: Option<Uuid>,
    /// The address that the controller itself last announced. An operator may have set a different `address` since.
    pub announced: Option<HostPort>,
    /// True if the controller's address has changed, so that config files may still list the old one.
    pub has_moved: bool,
    /// True if the controller replaces a voter that lost its disk. It becomes a voter once it has caught up.
    pub is_joining: bool,
}

impl QuorumMember {
    /// Creates a member of which only the address is known.
    pub fn at(address: HostPort) -> Self {
        Self { address, ..Self::default() }
    }

    /// Creates a member that has announced its directory ID and address.
    pub fn announced(directory: Uuid, address: HostPort) -> Self {
        Self { directory: Some(directory), announced: Some(address.clone()), ..Self::at(address) }
    }

    /// Returns this member updated by an announcement. Announcing the same address again does not override an address
    /// that an operator has set.
    fn updated(&self, announcement: &Announcement) -> Self {
        let mut member = Self { directory: Some(announcement.directory), ..self.clone() };
        if self.announced.as_ref() != Some(&announcement.address) {
            member.has_moved |= self.announced.is_some();
            member.announced = Some(announcement.address.clone());
            member.address = announcement.address.clone();
        }
        member
    }
}

/// The members of a quorum.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumMembership {
    /// Invariant: every voter is also in `members`.
    pub voters: Members,
    pub members: BTreeMap<NodeId, QuorumMember>,
}

impl QuorumMembership {
    /// The membership after a change.
    pub fn with(&self, change: &MembershipChange) -> Self {
        let mut after = self.clone();
        match change {
            MembershipChange::Register(id, member) => drop(after.members.insert(*id, member.clone())),
            MembershipChange::Promote(id) => drop(after.voters.insert(*id)),
            MembershipChange::Demote(id) => drop(after.voters.remove(id)),
            MembershipChange::Unregister(id) => drop(after.members.remove(id)),
        }
        after
    }

    pub fn observers(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(|id| !self.voters.contains(id))
    }

    /// Whether the quorum identifies members by their directories.
    pub fn knows_directories(&self) -> bool {
        self.members.values().any(|member| member.directory.is_some())
    }

    /// Returns true if a controller with this membership in its log may stand for election.
    ///
    /// A replacement directory receives the log from the start, including old memberships in which its predecessor
    /// voted under the same node ID. It must not campaign on the strength of those. `is_named` means that a quorum has
    /// registered this directory's ID, so that a member without a directory ID must be such a predecessor.
    pub fn admits_candidate(&self, id: NodeId, directory: Uuid, is_named: bool) -> bool {
        self.members.get(&id).is_some_and(|member| member.directory.map_or(!is_named, |known| known == directory))
            || active(Bug::FormerMembershipCampaigns)
    }
}

/// One entry of the log that changes the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    /// Adds an observer, or updates an existing member.
    Register(NodeId, QuorumMember),
    Promote(NodeId),
    Demote(NodeId),
    /// Removes an observer.
    Unregister(NodeId),
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Register(id, member) if member.is_joining => {
                write!(f, "controller {id} has a new disk, and votes when it has caught up")
            }
            Self::Register(id, member) => {
                write!(f, "controller {id} is registered at {}", member.address)?;
                member.directory.map_or(Ok(()), |directory| write!(f, " with directory {directory}"))
            }
            Self::Promote(id) => write!(f, "controller {id} is a voter"),
            Self::Demote(id) => write!(f, "controller {id} is no longer a voter"),
            Self::Unregister(id) => write!(f, "controller {id} is unregistered"),
        }
    }
}

/// A controller's announcement of its own identity and address to the quorum's leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Announcement {
    pub id: NodeId,
    pub directory: Uuid,
    pub address: HostPort,
    /// True if `controller.quorum.auto.join.enable` is set and the controller has not been a voter since it started.
    pub wants_vote: bool,
    /// True if the directory was found to be a stale copy of the member's directory.
    pub is_copy: bool,
    /// True if the receiver did not find the controller at the address in its own config. Used only for a controller
    /// that is not a member yet.
    pub has_moved: bool,
}

impl Announcement {
    fn first_member(&self) -> QuorumMember {
        QuorumMember { has_moved: self.has_moved, ..QuorumMember::announced(self.directory, self.address.clone()) }
    }

    /// Returns the member entry that this announcement would create or update, or `None` if it changes nothing.
    pub fn new_member(&self, membership: &QuorumMembership) -> Option<QuorumMember> {
        match membership.members.get(&self.id) {
            Some(member) => Some(member.updated(self)).filter(|updated| updated != member),
            None => Some(self.first_member()),
        }
    }

    /// Returns true if `membership` already contains everything that this announcement asks for.
    pub fn is_reflected_in(&self, membership: &QuorumMembership) -> bool {
        let is_registered = |member: &QuorumMember| *member == member.updated(self) && !member.is_joining;
        membership.members.get(&self.id).is_some_and(is_registered)
            && (!self.wants_vote || membership.voters.contains(&self.id))
    }
}

/// A requested change of the quorum. An `AddVoter` or `RemoveVoter` with a directory ID applies only to a member with
/// that directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QuorumRequest {
    Announce(Announcement),
    AddVoter {
        id: NodeId,
        directory: Option<Uuid>,
    },
    RemoveVoter {
        id: NodeId,
        directory: Option<Uuid>,
    },
    /// Removes an observer. With `keeps_running`, a live observer stays registered, because it would only announce
    /// itself again.
    Unregister {
        id: NodeId,
        keeps_running: bool,
    },
    Move {
        id: NodeId,
        address: HostPort,
    },
}

/// The state of the quorum, as its leader has just seen it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumSurvey {
    pub leader: NodeId,
    /// The committed membership.
    pub membership: QuorumMembership,
    /// The members that answered a heartbeat during the survey, and the leader.
    pub alive: Members,
    /// The live members that have every entry that was committed when the survey began.
    pub caught_up: Members,
    /// True if `kraft.version` is 1, which allows membership changes.
    pub is_changeable: bool,
}

/// The leader's next step towards fulfilling a [`QuorumRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipStep {
    Done,
    /// Commit this change, and then call [`step`] again.
    Prepare(MembershipChange),
    /// Commit this change, which completes the request.
    Complete(MembershipChange),
    /// Transfer leadership to another voter, which then serves the request.
    HandOver,
    /// Call [`step`] again later. The error is the response if the request times out first.
    Wait(ApiError),
}

/// Decides the next step towards fulfilling `request`. A change that would lose the majority gives
/// [`MembershipStep::Wait`].
///
/// # Errors
/// - UNSUPPORTED_VERSION if `kraft.version` is 0, except for a member's announcement in a quorum that knows
///   directories.
/// - DUPLICATE_VOTER, VOTER_NOT_FOUND or CONTROLLER_ID_NOT_REGISTERED if the request contradicts the membership.
/// - INVALID_REQUEST if the request would remove the only voter, unregister a voter or exceed [`MEMBERS_MAX`].
pub fn step(survey: &QuorumSurvey, request: &QuorumRequest) -> Result<MembershipStep, ApiError> {
    let replaces_member = matches!(request, QuorumRequest::Announce(announcement)
        if survey.membership.knows_directories() && survey.membership.members.contains_key(&announcement.id));
    if !survey.is_changeable && !replaces_member {
        let message = "The quorum cannot change because the kraft.version feature is 0. Upgrade all nodes, and run \
                       `odradek quorum features upgrade`.";
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }

    match request {
        QuorumRequest::Announce(announcement) => survey.on_announcement(announcement),
        QuorumRequest::AddVoter { id, directory } => survey.add_voter(*id, *directory),
        QuorumRequest::RemoveVoter { id, directory } => survey.remove_voter(*id, *directory),
        QuorumRequest::Unregister { id, keeps_running } => survey.unregister(*id, *keeps_running),
        QuorumRequest::Move { id, address } => survey.move_member(*id, address),
    }
}

impl QuorumSurvey {
    fn on_announcement(&self, announcement: &Announcement) -> Result<MembershipStep, ApiError> {
        let id = announcement.id;
        let register = |member| Ok(MembershipStep::Prepare(MembershipChange::Register(id, member)));
        let Some(member) = self.membership.members.get(&id) else {
            if self.membership.members.len() >= MEMBERS_MAX {
                return Err(invalid(format!("A quorum has at most {MEMBERS_MAX} controllers. Remove one first.")));
            }
            return register(announcement.first_member());
        };

        let is_voter = self.membership.voters.contains(&id);
        if member.directory.is_some_and(|known| known != announcement.directory) {
            // A stale copy on the controller's old machine must not take over each time the controller restarts on its
            // new one.
            if announcement.is_copy && *member.announced.as_ref().unwrap_or(&member.address) != announcement.address {
                let message = format!(
                    "Controller {id} is registered at {}, and the process at {} runs on an outdated copy of its \
                     directory. Stop that process and delete the copy. If it is to replace the registered one, format \
                     it with --no-initial-controllers.",
                    member.address, announcement.address
                );
                return Err(ApiError::new(ErrorCode::DuplicateVoter, message));
            }
            if self.alive.contains(&id) {
                let message = format!(
                    "Controller {id} runs at {} with another directory. Give this one a node.id of its own.",
                    member.address
                );
                return Err(ApiError::new(ErrorCode::DuplicateVoter, message));
            }

            // Demote the lost disk before the new one receives anything. `is_joining` is set first, so that the
            // replacement survives a leader change.
            if is_voter && !member.is_joining {
                return register(QuorumMember { is_joining: true, ..member.clone() });
            }
            if is_voter {
                return Ok(self.with_majority(MembershipChange::Demote(id), MembershipStep::Prepare));
            }
        }

        let updated = QuorumMember { is_joining: member.is_joining && !is_voter, ..member.updated(announcement) };
        if updated != *member {
            return register(updated);
        }
        if !is_voter && (member.is_joining || announcement.wants_vote) {
            return Ok(self.promote(id, MembershipStep::Prepare));
        }
        Ok(MembershipStep::Done)
    }

    fn add_voter(&self, id: NodeId, directory: Option<Uuid>) -> Result<MembershipStep, ApiError> {
        if self.membership.voters.contains(&id) {
            let message = format!("Controller {id} is already one of the voters {}.", Ids(&self.membership.voters));
            return Err(ApiError::new(ErrorCode::DuplicateVoter, message));
        }
        if self.member(id, directory).is_none() {
            let with = directory.map(|directory| format!(" with directory {directory}")).unwrap_or_default();
            return Ok(wait(format!(
                "Controller {id}{with} has not contacted the quorum. Format it with this cluster's id and \
                 --no-initial-controllers, set its controller.quorum.bootstrap.servers, and start it. If it runs, \
                 check the other controllers' addresses in its file."
            )));
        }
        Ok(self.promote(id, MembershipStep::Complete))
    }

    fn promote(&self, id: NodeId, step: fn(MembershipChange) -> MembershipStep) -> MembershipStep {
        if !self.alive.contains(&id) {
            let address = self.membership.members.get(&id).map(|member| member.address.to_string());
            return wait(format!("Controller {id} does not answer at {}.", address.unwrap_or_default()));
        }
        if !self.caught_up.contains(&id) {
            return wait(format!("Controller {id} has not caught up with the metadata log yet."));
        }
        self.with_majority(MembershipChange::Promote(id), step)
    }

    fn remove_voter(&self, id: NodeId, directory: Option<Uuid>) -> Result<MembershipStep, ApiError> {
        let voters = &self.membership.voters;
        let Some(member) = self.member(id, directory).filter(|_| voters.contains(&id)) else {
            let with = directory.map(|directory| format!(" with directory {directory}")).unwrap_or_default();
            let message = format!("Controller {id}{with} is not one of the voters {}.", Ids(voters));
            return Err(ApiError::new(ErrorCode::VoterNotFound, message));
        };
        if voters.len() == 1 {
            return Err(invalid(format!("Controller {id} is the only voter. Add another one first.")));
        }
        Ok(match self.with_majority(MembershipChange::Demote(id), MembershipStep::Complete) {
            waiting @ MembershipStep::Wait(_) => waiting,
            _ if id == self.leader => MembershipStep::HandOver,
            _ if member.is_joining => MembershipStep::Prepare(MembershipChange::Register(
                id,
                QuorumMember { is_joining: false, ..member.clone() },
            )),
            demotion => demotion,
        })
    }

    fn unregister(&self, id: NodeId, keeps_running: bool) -> Result<MembershipStep, ApiError> {
        let member = self.registered(id)?;
        if self.membership.voters.contains(&id) || id == self.leader {
            return Err(invalid(format!("Controller {id} is a voter. Remove it from the quorum first.")));
        }
        Ok(if !keeps_running || !self.alive.contains(&id) {
            MembershipStep::Complete(MembershipChange::Unregister(id))
        } else if member.is_joining {
            let member = QuorumMember { is_joining: false, ..member.clone() };
            MembershipStep::Complete(MembershipChange::Register(id, member))
        } else {
            MembershipStep::Done
        })
    }

    fn move_member(&self, id: NodeId, address: &HostPort) -> Result<MembershipStep, ApiError> {
        let member = self.registered(id)?;
        if member.address == *address {
            return Ok(MembershipStep::Done);
        }
        let moved = QuorumMember { address: address.clone(), has_moved: true, ..member.clone() };
        Ok(MembershipStep::Complete(MembershipChange::Register(id, moved)))
    }

    fn member(&self, id: NodeId, directory: Option<Uuid>) -> Option<&QuorumMember> {
        self.membership.members.get(&id).filter(|member| directory.is_none() || member.directory == directory)
    }

    fn registered(&self, id: NodeId) -> Result<&QuorumMember, ApiError> {
        self.member(id, None).ok_or_else(|| {
            ApiError::new(
                ErrorCode::ControllerIdNotRegistered,
                format!("Controller ID {id} is not currently registered."),
            )
        })
    }

    /// Returns `step(change)` if a majority of the resulting voters is alive. Otherwise it waits rather than fails, so
    /// that one missed heartbeat does not reject the request.
    fn with_majority(&self, change: MembershipChange, step: fn(MembershipChange) -> MembershipStep) -> MembershipStep {
        let voters = self.membership.with(&change).voters;
        let silent: Members = voters.difference(&self.alive).copied().collect();
        if silent.len() * 2 < voters.len() {
            return step(change);
        }
        MembershipStep::Wait(invalid(format!(
            "The change would lose the quorum's majority: the voters would be {}, {} of them must answer, and {} do \
             not. Start or remove those first.",
            Ids(&voters),
            voters.len() / 2 + 1,
            Ids(&silent)
        )))
    }
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn wait(message: String) -> MembershipStep {
    MembershipStep::Wait(ApiError::new(ErrorCode::RequestTimedOut, message))
}
