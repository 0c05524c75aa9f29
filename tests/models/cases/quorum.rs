//! The quorum while its members change: the decisions of `odradek_controller_core::membership` over a small abstract Raft.
//!
//! An election is one step, in which a majority votes. Replication is one step too, and may end after any entry. A leader keeps
//! leading until it sees a higher term, and keeps the acknowledgements of a disk that is lost since. No rule depends on time.
//!
//! Rules: a term has one leader; a new leader holds every committed entry; a committed entry is never replaced.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::rc::Rc;

use odradek_common::Uuid;
use odradek_common::config::HostPort;
use odradek_controller_core::formation::{Members, NodeId};
use odradek_controller_core::membership::{
    self, Announcement, MembershipStep, QuorumMember, QuorumMembership, QuorumRequest, QuorumSurvey,
};
use odradek_models::{Model, check, is_long, search};

/// A safeguard that a scope can take away.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Safeguard {
    /// `QuorumMembership::admits_candidate`.
    OwnDirectoryCampaigns,
    /// A controller refuses messages for another directory.
    NamedReceiver,
    /// A leader decides on a change only when all its entries are committed.
    OneChangeAtATime,
    /// The votes of observers do not count.
    VotersOnly,
}

/// The numbers count events that are still allowed.
#[derive(Clone, Copy, Debug)]
struct QuorumScope {
    controllers: NodeId,
    /// The controllers up to this id form the quorum.
    founders: NodeId,
    /// Those up to this id are voters when the search begins. The others are observers.
    voters: NodeId,
    elections: u8,
    /// Additions and removals of voters by an operator.
    requests: u8,
    lost_disks: u8,
    /// The voters never lose their majority, so all of them vote again in the end.
    heals: bool,
    without: Option<Safeguard>,
}

/// An entry with the membership that holds from it on.
#[derive(Clone, PartialEq, Eq)]
struct QuorumEntry {
    term: u8,
    membership: Rc<QuorumMembership>,
}

#[derive(Clone, Default)]
struct LeaderProgress {
    /// The length of the log that each member has acknowledged.
    matched: BTreeMap<NodeId, usize>,
    committed: usize,
}

#[derive(Clone)]
struct ModelController {
    directory: Uuid,
    term: u8,
    log: Vec<QuorumEntry>,
    leads: Option<LeaderProgress>,
}

impl ModelController {
    fn empty(id: NodeId, disk: u8) -> Self {
        let mut directory = Uuid([disk; 16]);
        directory.0[0] = id as u8;
        Self { directory, term: 0, log: Vec::new(), leads: None }
    }

    fn membership(&self) -> Option<&Rc<QuorumMembership>> {
        self.log.last().map(|entry| &entry.membership)
    }

    fn log_end(&self) -> (u8, usize) {
        (self.log.last().map_or(0, |entry| entry.term), self.log.len())
    }
}

#[derive(Clone, Copy, Debug)]
enum QuorumStep {
    /// `with` has a bit for each controller that grants its vote.
    Elect {
        candidate: NodeId,
        with: u8,
    },
    Replicate {
        leader: NodeId,
        to: NodeId,
        length: usize,
    },
    Announce {
        leader: NodeId,
        id: NodeId,
    },
    Add {
        leader: NodeId,
        id: NodeId,
    },
    Remove {
        leader: NodeId,
        id: NodeId,
    },
    LoseDisk(NodeId),
}

#[derive(Clone)]
struct QuorumWorld {
    scope: QuorumScope,
    controllers: BTreeMap<NodeId, ModelController>,
    committed: Vec<QuorumEntry>,
    /// A bit for each term that has had a leader.
    led_terms: u64,
}

fn address() -> HostPort {
    HostPort { host: String::new(), port: 1 }
}

fn ids_in(bits: u8) -> impl Iterator<Item = NodeId> {
    (1..8).filter(move |id| bits & (1 << id) != 0)
}

impl QuorumWorld {
    /// Forms the quorum, and grows it by the same steps that the search takes.
    fn new(scope: QuorumScope) -> Self {
        let mut controllers: BTreeMap<_, _> =
            (1..=scope.controllers).map(|id| (id, ModelController::empty(id, 0))).collect();
        let member = |id| (id, QuorumMember::announced(controllers[&id].directory, address()));
        let founders = 1..=scope.founders;
        let first = QuorumMembership { voters: founders.clone().collect(), members: founders.map(member).collect() };
        controllers.entry(1).and_modify(|one| one.log.push(QuorumEntry { term: 0, membership: Rc::new(first) }));
        let unlimited = QuorumScope { elections: u8::MAX, requests: u8::MAX, without: None, ..scope };
        let mut world = Self { scope: unlimited, controllers, committed: Vec::new(), led_terms: 0 };
        world.run_quietly().expect("a quorum forms");
        for id in scope.founders + 1..=scope.voters {
            world.step(QuorumStep::Add { leader: 1, id }).and_then(|()| world.run_quietly()).expect("a quorum grows");
        }
        Self { scope, ..world }
    }

    fn keeps(&self, safeguard: Safeguard) -> bool {
        self.scope.without != Some(safeguard)
    }

    fn controller(&mut self, id: NodeId) -> &mut ModelController {
        self.controllers.get_mut(&id).expect("a controller of the scope")
    }

    /// Whether a message for a member of this membership is accepted.
    fn reaches(&self, membership: &QuorumMembership, id: NodeId) -> bool {
        let is_named = |member: &QuorumMember| member.directory == Some(self.controllers[&id].directory);
        membership.members.get(&id).is_some_and(|member| is_named(member) || !self.keeps(Safeguard::NamedReceiver))
    }

    /// The smallest majorities with which a controller can win.
    fn elections(&self, candidate: NodeId) -> Vec<QuorumStep> {
        let own = &self.controllers[&candidate];
        let Some(membership) = own.membership().filter(|membership| membership.voters.contains(&candidate)) else {
            return Vec::new();
        };
        if !membership.admits_candidate(candidate, own.directory, true) && self.keeps(Safeguard::OwnDirectoryCampaigns)
        {
            return Vec::new();
        }
        let grants = |id: NodeId| {
            (membership.voters.contains(&id) || !self.keeps(Safeguard::VotersOnly))
                && id != candidate
                && self.reaches(membership, id)
                && self.controllers[&id].log_end() <= own.log_end()
        };
        let sets = (0..1u8 << self.scope.controllers).map(|bits| bits << 1);
        sets.filter(|with| with.count_ones() as usize == membership.voters.len() / 2 && ids_in(*with).all(grants))
            .map(|with| QuorumStep::Elect { candidate, with })
            .collect()
    }

    fn elect(&mut self, candidate: NodeId, with: u8) -> Result<(), String> {
        let majority = || ids_in(with).chain([candidate]);
        let term = majority().map(|id| self.controllers[&id].term).max().unwrap_or(0) + 1;
        if self.led_terms & (1 << term) != 0 {
            return Err(format!("two leaders in term {term}"));
        }
        if !self.controllers[&candidate].log.starts_with(&self.committed) {
            return Err(format!("controller {candidate} leads without a committed entry"));
        }
        self.led_terms |= 1 << term;
        for id in majority() {
            let voter = self.controller(id);
            (voter.term, voter.leads) = (term, None);
        }
        let leader = self.controller(candidate);
        leader.leads = Some(LeaderProgress::default());
        let membership = leader.membership().cloned().expect("a candidate has a log");
        self.append(candidate, membership)
    }

    fn append(&mut self, id: NodeId, membership: Rc<QuorumMembership>) -> Result<(), String> {
        let leader = self.controller(id);
        leader.log.push(QuorumEntry { term: leader.term, membership });
        let length = leader.log.len();
        self.acknowledge(id, id, length)
    }

    fn replications(&self, leader: NodeId, progress: &LeaderProgress) -> Vec<QuorumStep> {
        let own = &self.controllers[&leader];
        let mut steps = Vec::new();
        for (to, follower) in self.controllers.iter().map(|(id, one)| (*id, one)).filter(|(id, _)| *id != leader) {
            if follower.term <= own.term && own.membership().is_some_and(|membership| self.reaches(membership, to)) {
                let common = own.log.iter().zip(&follower.log).take_while(|(a, b)| a.term == b.term).count();
                let acknowledged = progress.matched.get(&to).copied().unwrap_or(0).min(common);
                let first = (acknowledged + 1).max(common);
                steps.extend((first..=own.log.len()).rev().map(|length| QuorumStep::Replicate { leader, to, length }));
            }
        }
        steps
    }

    fn replicate(&mut self, leader: NodeId, to: NodeId, length: usize) -> Result<(), String> {
        let ModelController { term, log, .. } = &self.controllers[&leader];
        let term = *term;
        let sent = log[..length].to_vec();
        let follower = self.controller(to);
        (follower.term, follower.leads) = (term, None);
        if !follower.log.starts_with(&sent) {
            follower.log = sent;
        }
        self.acknowledge(leader, to, length)
    }

    /// Commits the last entry of the leader's term that a majority of its newest voters has acknowledged.
    fn acknowledge(&mut self, id: NodeId, by: NodeId, length: usize) -> Result<(), String> {
        let Some(ModelController { term, log, leads: Some(progress), .. }) = self.controllers.get_mut(&id) else {
            return Err(format!("controller {id} does not lead"));
        };
        progress.matched.insert(by, length);
        let voters = log.last().iter().flat_map(|entry| &entry.membership.voters).copied().collect::<Vec<_>>();
        let mut lengths: Vec<usize> = voters.iter().map(|id| progress.matched.get(id).copied().unwrap_or(0)).collect();
        lengths.sort_unstable();
        let agreed = lengths[(lengths.len() - 1) / 2];
        if agreed <= progress.committed || log[agreed - 1].term != *term {
            return Ok(());
        }
        progress.committed = agreed;
        if log[..agreed].starts_with(&self.committed) {
            self.committed = log[..agreed].to_vec();
        } else if !self.committed.starts_with(&log[..agreed]) {
            return Err(format!("controller {id} replaces a committed entry"));
        }
        Ok(())
    }

    /// The membership that a leader proposes for a request.
    fn decide(&self, step: QuorumStep) -> Option<(NodeId, QuorumMembership)> {
        let (leader, request) = match step {
            QuorumStep::Announce { leader, id } => {
                let directory = self.controllers[&id].directory;
                (
                    leader,
                    QuorumRequest::Announce(Announcement {
                        id,
                        directory,
                        address: address(),
                        wants_vote: false,
                        is_copy: false,
                        has_moved: false,
                    }),
                )
            }
            QuorumStep::Add { leader, id } => (leader, QuorumRequest::AddVoter { id, directory: None }),
            QuorumStep::Remove { leader, id } => (leader, QuorumRequest::RemoveVoter { id, directory: None }),
            _ => return None,
        };
        let own = &self.controllers[&leader];
        let (progress, membership) = own.leads.as_ref().zip(own.membership())?;
        if progress.committed < own.log.len() && self.keeps(Safeguard::OneChangeAtATime) {
            return None;
        }
        // A survey may be out of date, so a member that has moved on to another term still counts as alive.
        let alive: Members = self.controllers.keys().copied().filter(|id| self.reaches(membership, *id)).collect();
        let has_all = |id: &NodeId| progress.matched.get(id).is_some_and(|matched| *matched >= progress.committed);
        let caught_up = alive.iter().copied().filter(has_all).collect();
        let survey = QuorumSurvey { leader, membership: (**membership).clone(), alive, caught_up, is_changeable: true };
        match membership::step(&survey, &request).ok()? {
            MembershipStep::Prepare(change) | MembershipStep::Complete(change) => {
                Some((leader, membership.with(&change)))
            }
            MembershipStep::Done | MembershipStep::HandOver | MembershipStep::Wait(_) => None,
        }
    }

    /// The steps of a leader that need no operator.
    fn duties(&self, leader: NodeId) -> Vec<QuorumStep> {
        let Some(progress) = &self.controllers[&leader].leads else { return Vec::new() };
        let announcements = self.controllers.keys().map(|id| QuorumStep::Announce { leader, id: *id });
        let mut steps = self.replications(leader, progress);
        steps.extend(announcements.filter(|step| self.decide(*step).is_some()));
        steps
    }

    /// Lets the leader of the highest term finish its work. All controllers hear each other, and elect a leader if they lack one.
    fn run_quietly(&mut self) -> Result<(), String> {
        let highest = self.led_terms.checked_ilog2().unwrap_or(0) as u8;
        self.controllers.values_mut().filter(|one| one.term < highest).for_each(|one| one.leads = None);
        let mut leader = self.controllers.iter().find(|(_, one)| one.leads.is_some()).map(|(id, _)| *id);
        if leader.is_none() {
            self.controllers.values_mut().for_each(|one| one.term = highest);
            let election = self.controllers.keys().flat_map(|id| self.elections(*id)).next();
            if let Some(QuorumStep::Elect { candidate, with }) = election {
                self.elect(candidate, with)?;
                leader = Some(candidate);
            }
        }
        let leader = leader.ok_or("no controller can be elected")?;
        while let Some(step) = self.duties(leader).first() {
            self.step(*step)?;
        }
        Ok(())
    }
}

impl Model for QuorumWorld {
    type Step = QuorumStep;

    fn steps(&self) -> Vec<QuorumStep> {
        let mut steps = Vec::new();
        for id in self.controllers.keys().copied() {
            steps.extend(self.duties(id));
            if self.scope.elections > 0 {
                steps.extend(self.elections(id));
            }
            if self.scope.requests > 0 {
                let of =
                    |to: &NodeId| [QuorumStep::Add { leader: id, id: *to }, QuorumStep::Remove { leader: id, id: *to }];
                steps.extend(self.controllers.keys().flat_map(of).filter(|step| self.decide(*step).is_some()));
            }
            if self.scope.lost_disks > 0 {
                steps.push(QuorumStep::LoseDisk(id));
            }
        }
        steps
    }

    fn step(&mut self, step: QuorumStep) -> Result<(), String> {
        match step {
            QuorumStep::Elect { candidate, with } => {
                self.scope.elections -= 1;
                self.elect(candidate, with)
            }
            QuorumStep::Replicate { leader, to, length } => self.replicate(leader, to, length),
            QuorumStep::Announce { .. } | QuorumStep::Add { .. } | QuorumStep::Remove { .. } => {
                self.scope.requests -= u8::from(!matches!(step, QuorumStep::Announce { .. }));
                let (leader, membership) = self.decide(step).ok_or("the request changes nothing")?;
                self.append(leader, Rc::new(membership))
            }
            QuorumStep::LoseDisk(id) => {
                *self.controller(id) = ModelController::empty(id, self.scope.lost_disks);
                self.scope.lost_disks -= 1;
                Ok(())
            }
        }
    }

    fn settle(mut self) -> Result<(), String> {
        if !self.scope.heals {
            return Ok(());
        }
        self.run_quietly()?;
        let last = self.committed.last().map(|entry| &entry.membership);
        let votes = |id: &NodeId| last.is_some_and(|last| last.voters.contains(id) && self.reaches(last, *id));
        match self.controllers.keys().filter(|id| votes(id)).count() as NodeId {
            count if count == self.scope.voters => Ok(()),
            count => Err(format!("only {count} controllers vote in the end")),
        }
    }

    fn describe(&self, out: &mut dyn Write) -> fmt::Result {
        let QuorumScope { elections, requests, lost_disks, .. } = self.scope;
        let mut facts = vec![elections, requests, lost_disks, self.committed.len() as u8];
        facts.extend(self.led_terms.to_le_bytes());
        for ModelController { directory, term, log, leads } in self.controllers.values() {
            facts.extend([
                directory.0[1],
                *term,
                log.len() as u8,
                leads.as_ref().map_or(0, |it| it.committed as u8 + 1),
            ]);
            if let Some(progress) = leads {
                facts.extend(self.controllers.keys().map(|id| progress.matched.get(id).map_or(0, |at| *at as u8)));
            }
            for QuorumEntry { term, membership } in log {
                facts.extend([*term, membership.members.len() as u8]);
                for (id, member) in &membership.members {
                    let flags = u8::from(membership.voters.contains(id)) + 2 * u8::from(member.is_joining);
                    facts.push(*id as u8 + 8 * flags + 32 * member.directory.map_or(0, |directory| directory.0[1]));
                }
            }
        }
        out.write_str(&facts.into_iter().map(char::from).collect::<String>())
    }
}

const THREE: QuorumScope = QuorumScope {
    controllers: 3,
    founders: 3,
    voters: 3,
    elections: 0,
    requests: 0,
    lost_disks: 0,
    heals: false,
    without: None,
};
const NEW_DISK: QuorumScope = QuorumScope { elections: 1, lost_disks: 1, heals: true, ..THREE };
const GROWN: QuorumScope = QuorumScope { founders: 1, elections: 2, ..NEW_DISK };
const CHANGES: QuorumScope = QuorumScope { elections: 2, requests: 2, ..THREE };
const STATES_MAX: usize = 2_000_000;

fn holds(name: &str, scope: QuorumScope) {
    assert!(check(name, QuorumWorld::new(scope), STATES_MAX).is_complete, "{name}");
}

#[test]
fn a_lost_disk_costs_no_committed_entry() {
    holds("a lost disk", QuorumScope { elections: 1 + u8::from(is_long()), ..NEW_DISK });
    holds("a lost disk in a quorum that has grown", GROWN);
}

#[test]
fn changes_of_the_voters_leave_one_majority() {
    holds("changes", CHANGES);
}

#[test]
#[ignore = "long: takes minutes"]
fn changes_of_four_voters_or_with_a_lost_disk_leave_one_majority() {
    holds("changes of four controllers", QuorumScope { controllers: 4, ..CHANGES });
    holds("a change and a lost disk", QuorumScope { requests: 1, heals: false, ..NEW_DISK });
}

#[test]
fn each_safeguard_is_needed() {
    for (safeguard, scope) in [
        (Safeguard::OwnDirectoryCampaigns, GROWN),
        (Safeguard::NamedReceiver, QuorumScope { elections: 2, ..NEW_DISK }),
        (Safeguard::OneChangeAtATime, CHANGES),
        (Safeguard::VotersOnly, QuorumScope { controllers: 4, ..CHANGES }),
    ] {
        let world = QuorumWorld::new(QuorumScope { without: Some(safeguard), heals: false, ..scope });
        let broken = search(world, STATES_MAX).expect_err("a rule is broken");
        println!("without {safeguard:?}: {broken}");
        assert!(broken.rule.contains("two leaders") || broken.rule.contains("committed entry"), "{broken}");
    }
}
