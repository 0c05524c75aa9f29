//! A log's life in short, and what a store must hold after each step of it.

use std::collections::BTreeMap;
use std::fmt;

use odradek_common::rng::{Rng, SplitMix64};
use odradek_controller::raft::log_store::{LogChange, LogStore, Recovered};
use odradek_controller::raft::types::{EncodedBatch, Entry, LogId, Vote, log_id};
use openraft::EntryPayload;

const STEPS: usize = 90;

pub enum Step {
    Write(Vec<LogChange>),
    Reopen,
}

/// The steps of a seed.
pub fn steps(seed: u64) -> Vec<Step> {
    let mut rng = SplitMix64::new(seed);
    let mut term = 1;
    let mut first = 0u64;
    let mut next = 0u64;
    let mut steps = Vec::new();
    for step in 0..STEPS {
        if step % 25 == 24 {
            steps.push(Step::Reopen);
        }
        let mut group = Vec::new();
        for _ in 0..=rng.below(3) {
            match rng.below(10) {
                0 => {
                    term += 1;
                    group.push(LogChange::Vote(Vote::new(term, 1 + rng.below(3))));
                }
                1 if next > first + 3 => {
                    let from = next - 1 - rng.below(3);
                    group.push(LogChange::Truncate { from });
                    next = from;
                }
                2 if next > first + 8 => {
                    let upto = first + rng.below(6);
                    group.push(LogChange::Purge { upto: log_id(term, upto) });
                    first = upto + 1;
                }
                _ => {
                    let entries = (0..=rng.below(4)).map(|_| {
                        let length = match rng.below(8) {
                            0 => 40_000,
                            1..=3 => 3_000,
                            _ => 60,
                        };
                        let bytes = vec![rng.next_u64() as u8; length];
                        next += 1;
                        let payload = EntryPayload::Normal(EncodedBatch(bytes.into()));
                        Entry { log_id: log_id(term, next - 1), payload }
                    });
                    group.push(LogChange::Append(entries.collect()));
                }
            }
        }
        steps.push(Step::Write(group));
    }
    steps
}

pub fn append(indexes: std::ops::Range<u64>, length: usize) -> LogChange {
    let payload = EntryPayload::Normal(EncodedBatch(vec![7; length].into()));
    LogChange::Append(indexes.map(|index| Entry { log_id: log_id(1, index), payload: payload.clone() }).collect())
}

/// Groups that span several segments of sled, before and after its first snapshot. The later ones reuse segments.
pub fn large_groups() -> Vec<Step> {
    let mut steps = vec![Step::Write(vec![LogChange::Vote(Vote::new(1, 1))])];
    for round in 0..4 {
        let first = round * 20;
        steps.push(Step::Write(vec![append(first..first + 20, 40_000)]));
        steps.push(Step::Write(vec![LogChange::Purge { upto: log_id(1, first + 15) }]));
        steps.extend((round == 1).then_some(Step::Reopen));
    }
    steps
}

/// A start that finds most of the file unused, the most recent segments of sled included.
pub fn start_after_purge() -> Vec<Step> {
    vec![
        Step::Write(vec![LogChange::Vote(Vote::new(1, 1)), append(0..20, 40_000)]),
        Step::Write(vec![append(20..22, 60), LogChange::Purge { upto: log_id(1, 20) }]),
        Step::Reopen,
        Step::Write(vec![append(22..23, 60)]),
    ]
}

pub fn groups(steps: &[Step]) -> Vec<&[LogChange]> {
    let groups = steps.iter().filter_map(|step| match step {
        Step::Write(group) => Some(group.as_slice()),
        Step::Reopen => None,
    });
    groups.collect()
}

/// What a store says when it is asked for everything.
#[derive(Clone, Default, PartialEq)]
pub struct Model {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
}

impl Model {
    pub fn apply(&mut self, change: &LogChange) {
        match change {
            LogChange::Vote(vote) => self.vote = Some(*vote),
            LogChange::Append(entries) => {
                self.entries.extend(entries.iter().map(|entry| (entry.log_id.index, entry.clone())));
            }
            LogChange::Truncate { from } => drop(self.entries.split_off(from)),
            LogChange::Purge { upto } => {
                self.purged = Some(*upto);
                self.entries = self.entries.split_off(&(upto.index + 1));
            }
            LogChange::Committed(_) => {}
        }
    }

    pub fn read(store: &dyn LogStore, recovered: &Recovered) -> std::io::Result<Self> {
        let entries = store.read(recovered.indexes())?.into_iter().map(|entry| (entry.log_id.index, entry)).collect();
        Ok(Self { vote: recovered.vote, purged: recovered.purged, entries })
    }
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.entries.keys().next();
        let last = self.entries.keys().next_back();
        let last_id = self.entries.values().next_back().map(|entry| entry.log_id);
        write!(f, "vote {:?}, purged {:?}, entries {first:?}..={last:?} ({last_id:?})", self.vote, self.purged)
    }
}
