//! Checks whether some order of the administrators' calls explains all responses: one call after the other, each between
//! its invocation and its response (Wing and Gong, "Testing and verifying concurrent objects", 1993; known states are not
//! searched twice, as in Lowe's "Testing for linearizability"). A call without a clear response may have taken effect at
//! any time after it began, or never. Calls to different topics are independent, so each topic has a history of its own.

use std::collections::BTreeSet;

/// A call to one topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicOperation {
    Create(i32),
    Delete,
    /// Raises the number of partitions to this one.
    Grow(i32),
    /// Sets a config to this value.
    Set(u32),
    /// Reads the state of the topic after the last change.
    Find(TopicState),
}

/// The result of a call, according to its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicOutcome {
    Done,
    Exists,
    Missing,
    /// The topic has as many partitions or more.
    NotMore,
    /// The response does not show whether the call took effect.
    Unknown,
}

/// Number of partitions and value of the config; `None` if the topic does not exist.
pub type TopicState = Option<(i32, Option<u32>)>;

/// One call. Times are nanoseconds of the simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicCall {
    pub op: TopicOperation,
    pub outcome: TopicOutcome,
    pub invoked: u64,
    pub answered: u64,
}

impl TopicCall {
    /// The state after the call, or `None` if the call cannot have this outcome in `state`.
    ///
    /// A broker that loses its controller while it forwards a call repeats the call at the next one. "Exists" may
    /// therefore result from the call's own success, and so may "missing" and "not more", as in Kafka.
    fn step(&self, state: TopicState) -> Option<TopicState> {
        match (self.op, self.outcome, state) {
            (
                TopicOperation::Create(partitions),
                TopicOutcome::Done | TopicOutcome::Unknown | TopicOutcome::Exists,
                None,
            ) => Some(Some((partitions, None))),
            (TopicOperation::Create(_), TopicOutcome::Exists, Some(_)) => Some(state),
            (TopicOperation::Delete, TopicOutcome::Done | TopicOutcome::Unknown | TopicOutcome::Missing, Some(_)) => {
                Some(None)
            }
            (
                TopicOperation::Delete | TopicOperation::Grow(_) | TopicOperation::Set(_),
                TopicOutcome::Missing,
                None,
            ) => Some(None),
            (
                TopicOperation::Grow(to),
                TopicOutcome::Done | TopicOutcome::Unknown | TopicOutcome::NotMore,
                Some((count, value)),
            ) if to > count => Some(Some((to, value))),
            (TopicOperation::Grow(to), TopicOutcome::NotMore, Some((count, _))) if to <= count => Some(state),
            (TopicOperation::Set(value), TopicOutcome::Done | TopicOutcome::Unknown, Some((count, _))) => {
                Some(Some((count, Some(value))))
            }
            (TopicOperation::Find(found), TopicOutcome::Done, _) if found == state => Some(state),
            _ => None,
        }
    }
}

/// The result of the search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Linearizable,
    NotLinearizable,
    /// The search was given up.
    Undecided,
}

/// Maximum of steps in a search, which take some seconds.
const STEPS_MAX: usize = 300_000;

/// Searches for an order. The topic does not exist at first.
pub fn check(calls: &[TopicCall]) -> Verdict {
    let mut calls = calls.to_vec();
    calls.sort_by_key(|call| call.invoked);
    for call in &mut calls {
        if call.outcome == TopicOutcome::Unknown {
            call.answered = u64::MAX;
        }
    }
    let mut seen: BTreeSet<(Vec<u64>, TopicState)> = BTreeSet::new();
    let mut stack: Vec<(Vec<u64>, TopicState)> = vec![(vec![0; calls.len().div_ceil(64)], None)];
    let mut steps = 0;
    while let Some((done, state)) = stack.pop() {
        let is_done = |at: usize| done[at / 64] & (1 << (at % 64)) != 0;
        let left = || calls.iter().enumerate().filter(|(at, _)| !is_done(*at));
        if left().all(|(_, call)| call.outcome == TopicOutcome::Unknown) {
            return Verdict::Linearizable;
        }
        steps += 1;
        if steps > STEPS_MAX {
            return Verdict::Undecided;
        }
        // The next call in the order began before any of the remaining calls was answered.
        let first_answer = left().map(|(_, call)| call.answered).min().unwrap_or(u64::MAX);
        for (at, call) in left().filter(|(_, call)| call.invoked <= first_answer) {
            if let Some(next) = call.step(state) {
                let mut with = done.clone();
                with[at / 64] |= 1 << (at % 64);
                if seen.insert((with.clone(), next)) {
                    stack.push((with, next));
                }
            }
        }
    }
    Verdict::NotLinearizable
}
