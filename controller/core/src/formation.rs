//! The initial formation of the controller quorum.
//!
//! A controller without a log may belong to a new cluster, have a replaced disk, or have been added to the list of
//! controllers that hold years of data. If a majority sufficed to form a quorum, empty controllers could outvote the
//! one with the data, or form a quorum while it is down. An empty controller therefore queries every controller in its
//! configuration. A quorum forms only when all of them respond, in the same round, that they are empty too and list the
//! same controllers. Of those that have not voted, the one with the lowest ID then forms it. A controller that finds an
//! existing quorum joins it ([`crate::membership`]), and at `kraft.version` 0 must already be one of its members.
//!
//! `--initial-controllers` gives a replacement disk the same directory ID as the lost one. Each initial controller
//! therefore first persists that it has seen all of them empty, and the quorum forms only afterwards. A directory that
//! finds an existing quorum without having that confirmation must be a replacement.
//!
//! **Invariant:** the configured list of voters never changes the members of an existing quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use odradek_common::seeded_bugs::{Bug, active};

/// A controller's `node.id`.
pub type NodeId = u64;
pub type Members = BTreeSet<NodeId>;

/// A controller without a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EmptyController {
    /// The initial controllers given when the directory was formatted, or else `controller.quorum.voters`.
    pub listed: Members,
    /// True if the controller has voted for another one, and so can no longer form the quorum itself.
    pub has_voted: bool,
    /// True if its `bootstrap.metadata` holds the metadata of a cluster that is being taken over from Kafka.
    pub has_bootstrap: bool,
    /// True if its `bootstrap.metadata` holds the initial users of a new cluster.
    pub has_first_users: bool,
    /// True if its directory ID comes from the list of initial controllers, and it has not yet seen all of them empty.
    pub is_unconfirmed: bool,
}

/// The response of a listed controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterResponse {
    /// No response: it is down or unreachable, or it refused the call.
    Silent,
    /// The controller belongs to a static quorum with these members.
    Member(Members),
    /// The controller belongs to a quorum whose membership can change.
    Changeable,
    Empty(EmptyController),
    /// The node that responded is not the listed controller. The string explains the mismatch.
    Stranger(String),
}

/// The list in a controller's file differs from the quorum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`controller.quorum.voters` lists the controllers {}, but the quorum consists of {}. No file changes a quorum: \
     list {} there again. Controllers can be added and removed after `odradek quorum features upgrade`",
    Ids(.listed), Ids(.members), Ids(.members)
)]
pub struct WrongVoters {
    pub listed: Members,
    pub members: Members,
}

pub(crate) struct Ids<'a>(pub &'a Members);

impl fmt::Display for Ids<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        write!(f, "[{}]", ids.join(", "))
    }
}

/// The next step of an empty controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationStep {
    /// Store that this directory belongs to the first quorum.
    Confirm,
    /// Write the first entry of the log.
    Form,
    /// Announce this controller to the quorum that exists.
    Join,
    /// Query the other controllers again later.
    Wait(WaitReason),
    Refuse(WrongVoters),
}

/// The reason why an empty controller waits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitReason {
    #[error("a quorum exists; its leader is sending its log to this controller")]
    QuorumExists,
    #[error(
        "a new quorum can form only when all controllers in `controller.quorum.voters` are reachable, because a \
         missing one may have the cluster's metadata; no answer yet from {}", Ids(.0)
    )]
    Silent(Members),
    #[error("`controller.quorum.voters` lists {} here and {} at controller {id}: write the same into all files", Ids(.own), Ids(.theirs))]
    OtherList { id: NodeId, own: Members, theirs: Members },
    #[error(
        "of this controller and controller {0}, only one has the metadata of the cluster that is taken over: copy \
         `bootstrap.metadata` into the directories of all controllers"
    )]
    OtherBootstrap(NodeId),
    #[error(
        "of this controller and controller {0}, only one was formatted with --add-scram: copy `bootstrap.metadata` into \
         the directories of all controllers"
    )]
    OtherUsers(NodeId),
    #[error("controller {id} of `controller.quorum.voters` is another one: {problem}")]
    Stranger { id: NodeId, problem: String },
    #[error("controller {0} has not reached all initial controllers yet")]
    OtherUnconfirmed(NodeId),
    #[error("controller {0} forms the quorum")]
    OtherForms(NodeId),
    #[error(
        "all controllers have voted, and none has a log; one of them has to start with an empty, formatted directory"
    )]
    AllHaveVoted,
}

impl WaitReason {
    /// Whether an operator must act.
    pub fn is_error(&self) -> bool {
        !matches!(self, Self::QuorumExists | Self::Silent(_) | Self::OtherUnconfirmed(_) | Self::OtherForms(_))
    }
}

/// Compares the list of a file with the members of the quorum.
///
/// # Errors
/// [`WrongVoters`] when they differ.
pub fn check_voters(listed: &Members, members: &Members) -> Result<(), WrongVoters> {
    if listed == members {
        return Ok(());
    }
    Err(WrongVoters { listed: listed.clone(), members: members.clone() })
}

/// Decides an empty controller's next step from one round of responses. `answers` has one entry for each other
/// controller that `own` lists.
pub fn step(id: NodeId, own: &EmptyController, answers: &BTreeMap<NodeId, VoterResponse>) -> FormationStep {
    let mut is_formed = false;
    for answer in answers.values() {
        match answer {
            VoterResponse::Member(members) => match check_voters(&own.listed, members) {
                Ok(()) => is_formed = true,
                Err(wrong) => return FormationStep::Refuse(wrong),
            },
            VoterResponse::Changeable => return FormationStep::Join,
            VoterResponse::Silent | VoterResponse::Empty(_) | VoterResponse::Stranger(_) => {}
        }
    }
    if is_formed {
        return FormationStep::Wait(WaitReason::QuorumExists);
    }

    // No controller reports a quorum. Check that all other controllers are empty and configured like this one.
    let mut silent = Members::new();
    let mut unconfirmed = None;
    let mut able: BTreeSet<NodeId> = (!own.has_voted).then_some(id).into_iter().collect();
    for other in own.listed.iter().filter(|other| **other != id) {
        let applicant = match answers.get(other) {
            Some(VoterResponse::Empty(applicant)) => applicant,
            Some(VoterResponse::Stranger(problem)) => {
                return FormationStep::Wait(WaitReason::Stranger { id: *other, problem: problem.clone() });
            }
            _ => {
                silent.insert(*other);
                continue;
            }
        };

        if applicant.listed != own.listed {
            let own = own.listed.clone();
            let theirs = applicant.listed.clone();
            return FormationStep::Wait(WaitReason::OtherList { id: *other, own, theirs });
        }
        if applicant.has_bootstrap != own.has_bootstrap {
            return FormationStep::Wait(WaitReason::OtherBootstrap(*other));
        }
        if applicant.has_first_users != own.has_first_users {
            return FormationStep::Wait(WaitReason::OtherUsers(*other));
        }

        able.extend((!applicant.has_voted).then_some(*other));
        unconfirmed = unconfirmed.or(applicant.is_unconfirmed.then_some(*other));
    }

    match able.first() {
        _ if !silent.is_empty() && !active(Bug::QuorumOfTheEmpty) => FormationStep::Wait(WaitReason::Silent(silent)),
        _ if own.is_unconfirmed => FormationStep::Confirm,
        Some(first) if *first == id => {
            unconfirmed.map_or(FormationStep::Form, |other| FormationStep::Wait(WaitReason::OtherUnconfirmed(other)))
        }
        Some(first) => FormationStep::Wait(WaitReason::OtherForms(*first)),
        None => FormationStep::Wait(WaitReason::AllHaveVoted),
    }
}
