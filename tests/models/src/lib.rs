//! Every order of events in a small world, one after the other: a breadth-first search over the states of a [`Model`].
//!
//! A model is made of the pure cores of the product and of what stands between them: messages that are lost, late or come
//! twice, and whoever sends them and dies. How much of each there is is bounded by the model, so that the search ends; within
//! the bounds there is no order that is not tried. The models themselves are the cases of this crate. Nothing here knows what
//! is modelled.

use std::collections::{HashSet, VecDeque};
use std::fmt::{self, Debug, Write};
use std::hash::{DefaultHasher, Hasher};
use std::time::{Duration, Instant};

/// A small world.
pub trait Model: Clone {
    type Step: Copy + Debug;

    /// The possible next steps.
    fn steps(&self) -> Vec<Self::Step>;

    /// Applies a step. An error is a broken rule.
    fn step(&mut self, step: Self::Step) -> Result<(), String>;

    /// Runs to a quiet state without further faults. An error is a broken rule, or something that never ends.
    fn settle(self) -> Result<(), String>;

    /// Writes everything that tells two states apart.
    fn describe(&self, out: &mut dyn Write) -> fmt::Result;
}

/// The result of a search that found no broken rule.
#[derive(Clone, Copy, Debug)]
pub struct SearchSummary {
    pub states: usize,
    pub steps: usize,
    /// All states within the bounds of the model were seen.
    pub is_complete: bool,
    pub took: Duration,
}

/// A rule that was broken, with the shortest way there.
#[derive(Clone, Debug)]
pub struct BrokenRule {
    pub rule: String,
    /// Each as `Debug` tells it.
    pub steps: Vec<String>,
}

impl fmt::Display for BrokenRule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, after", self.rule)?;
        self.steps.iter().enumerate().try_for_each(|(n, step)| write!(out, "\n{:4}. {step}", n + 1))
    }
}

/// Two hashes of a state's description, so that a collision of different states is out of question.
fn state_key(model: &impl Model, text: &mut String) -> u128 {
    text.clear();
    // Writing to a string cannot fail.
    let _ = model.describe(text);
    let [high, low] = [0, 1].map(|salt| {
        let mut hasher = DefaultHasher::new();
        hasher.write_u8(salt);
        hasher.write(text.as_bytes());
        u128::from(hasher.finish())
    });
    high << 64 | low
}

/// Searches until all is seen, or `states_max` states are.
pub fn search<M: Model>(start: M, states_max: usize) -> Result<SearchSummary, BrokenRule> {
    let started = Instant::now();
    // The history of each state: its predecessor, and the step that led here.
    let mut history: Vec<(usize, Option<M::Step>)> = vec![(0, None)];
    let way = |history: &[(usize, Option<M::Step>)], mut at: usize| {
        let mut steps = Vec::new();
        while let Some((before, Some(step))) = history.get(at) {
            steps.push(format!("{step:?}"));
            at = *before;
        }
        steps.reverse();
        steps
    };
    let mut text = String::new();
    let mut known = HashSet::from([state_key(&start, &mut text)]);
    let mut queue = VecDeque::from([(0, start)]);
    let mut steps = 0;
    let mut is_complete = true;
    while let Some((at, state)) = queue.pop_front() {
        if let Err(rule) = state.clone().settle() {
            return Err(BrokenRule { rule, steps: way(&history, at) });
        }
        for step in state.steps() {
            steps += 1;
            let mut next = state.clone();
            if let Err(rule) = next.step(step) {
                let mut steps = way(&history, at);
                steps.push(format!("{step:?}"));
                return Err(BrokenRule { rule, steps });
            }
            if known.len() >= states_max {
                is_complete = is_complete && known.contains(&state_key(&next, &mut text));
                continue;
            }
            if known.insert(state_key(&next, &mut text)) {
                history.push((at, Some(step)));
                queue.push_back((history.len() - 1, next));
            }
        }
    }
    Ok(SearchSummary { states: known.len(), steps, is_complete, took: started.elapsed() })
}

/// Searches a model that must hold: panics with the way to the broken rule, and tells what was seen.
pub fn check<M: Model>(name: &str, start: M, states_max: usize) -> SearchSummary {
    match search(start, states_max) {
        Err(broken) => panic!("{name}: {broken}"),
        Ok(searched) => {
            let SearchSummary { states, steps, is_complete, took } = searched;
            let extent = if is_complete { "all of the scope" } else { "cut off" };
            println!("{name}: {states} states, {steps} steps, {extent}, {:.1} s", took.as_secs_f64());
            searched
        }
    }
}

/// Whether there is time for more.
pub fn is_long() -> bool {
    std::env::var_os("ODRADEK_LONG").is_some()
}
