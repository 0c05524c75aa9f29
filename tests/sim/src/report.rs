//! The result of one simulated run. The process of the run prints it as a line of JSON for the process that started it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The figures of one run, and the rule that it broke, if any.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub scenario: String,
    pub seed: u64,
    /// Simulated duration of the run.
    pub simulated_ms: u64,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Records that the oracles compared with the acknowledged ones.
    pub checked: u64,
    /// Number of operations of the workloads and oracles, by name.
    pub work: BTreeMap<String, u64>,
    /// Number of lines in the trace.
    pub events: u64,
    /// FNV-1a hash of the trace, equal for two runs of one seed.
    pub trace_hash: u64,
    /// The rule that was broken, with the end of the trace.
    pub broken: Option<String>,
}

impl Report {
    pub fn simulated(&self) -> Duration {
        Duration::from_millis(self.simulated_ms)
    }

    /// Adds the figures of another run. The scenario, seed, trace hash and broken rule stay as they are.
    pub fn add(&mut self, other: &Report) {
        self.simulated_ms += other.simulated_ms;
        self.acknowledged += other.acknowledged;
        self.checked += other.checked;
        self.events += other.events;
        for (sum, part) in [(&mut self.faults, &other.faults), (&mut self.work, &other.work)] {
            for (name, count) in part {
                *sum.entry(name.clone()).or_default() += count;
            }
        }
    }
}

/// The 64-bit FNV-1a hash (Fowler, Noll, Vo) of lines, each with its newline.
pub fn hash_lines<'a>(lines: impl IntoIterator<Item = &'a String>) -> u64 {
    let bytes = lines.into_iter().flat_map(|line| line.bytes().chain(*b"\n"));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3))
}
