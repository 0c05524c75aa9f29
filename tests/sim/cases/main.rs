//! Simulated clusters with fixed seeds. Each run is a whole cluster with faults in a process of its own, as with
//! `tests/sim/run`. `ODRADEK_LONG` runs more seeds.

use std::process::Command;
use std::sync::OnceLock;

use odradek_sim::scenario::SCENARIOS;
use parking_lot::Mutex;

mod balancer;
mod distance;
mod faults;
mod known_losses;
mod large;
mod liveness;
mod mirrors;
mod parts;
mod people;
mod power;
mod quorum;
mod replicas;
#[path = "../../src/skips.rs"]
mod skips;
mod tiers;

const PROGRAM: &str = env!("CARGO_BIN_EXE_odradek-sim");
/// Short scenarios of different areas. Only long runs compare the traces of the others.
const ALWAYS_COMPARED: [&str; 7] = ["all", "bad-days", "groups", "queues", "recovery", "registry-mirror", "tiered"];
/// This scenario takes as long as all others together.
const LONGEST: &str = "mirror";

/// Runs one seed, and returns the output: the trace and the report.
fn one(scenario: &str, seed: u64) -> String {
    let seed = seed.to_string();
    let output = Command::new(PROGRAM).args(["one", "--trace", "--scenario", scenario, "--seed", &seed]).output();
    let output = output.expect("the program starts");
    let text = String::from_utf8(output.stdout).expect("the program prints text");
    assert!(output.status.success(), "seed {seed}: {}", text.lines().last().unwrap_or_default());
    text
}

/// Runs a script with one seed, or with 20 if `ODRADEK_LONG` is set.
fn play(story: &str) {
    let seeds = if std::env::var_os("ODRADEK_LONG").is_some() { 1..=20 } else { 1..=1 };
    seeds.for_each(|seed| drop(one(story, seed)));
}

/// The output of the first seed of a scenario. It runs once, for whichever test asks first.
fn first_run(index: usize) -> &'static str {
    static OUTPUTS: OnceLock<Vec<OnceLock<String>>> = OnceLock::new();
    let outputs = OUTPUTS.get_or_init(|| SCENARIOS.iter().map(|_| OnceLock::new()).collect());
    outputs[index].get_or_init(|| one(SCENARIOS[index].name, 1))
}

/// Calls `check` with the index of each selected scenario, on all processors.
fn for_scenarios(is_selected: fn(&str) -> bool, check: fn(usize)) {
    let indices: Vec<usize> = (0..SCENARIOS.len()).filter(|&index| is_selected(SCENARIOS[index].name)).collect();
    assert!(!indices.is_empty(), "no scenario is selected");
    let indices = Mutex::new(indices);
    let work = || std::iter::from_fn(|| indices.lock().pop()).for_each(check);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
}

fn compare_traces(index: usize) {
    let scenario = SCENARIOS[index].name;
    let second = one(scenario, 1);
    let first = first_run(index);
    for (line, (a, b)) in first.lines().zip(second.lines()).enumerate() {
        assert_eq!(a, b, "{scenario}, line {line}");
    }
    assert_eq!(first.len(), second.len(), "{scenario}");
}

#[test]
fn each_scenario_keeps_the_rules_in_its_first_seed() {
    for_scenarios(|name| name != LONGEST, |index| _ = first_run(index));
}

#[test]
#[ignore = "long: a long simulated time"]
fn the_longest_scenario_keeps_the_rules_in_its_first_seed() {
    for_scenarios(|name| name == LONGEST, |index| _ = first_run(index));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    if skips::may_use("more time") {
        for_scenarios(|name| ALWAYS_COMPARED.contains(&name), compare_traces);
    }
}

#[test]
#[ignore = "long: a second run of each scenario"]
fn the_same_seed_gives_the_same_trace_in_the_other_scenarios() {
    for_scenarios(|name| !ALWAYS_COMPARED.contains(&name), compare_traces);
}

/// By default only the mixed scenarios run here.
#[test]
fn no_rule_is_broken_in_any_seed() {
    let mut many = Command::new(PROGRAM);
    many.args(["many", "--seed", "2"]);
    if std::env::var_os("ODRADEK_LONG").is_some() {
        many.args(["--seeds", "20"]);
    } else {
        many.args(["--seeds", "1", "--scenario", "all", "--scenario", "bad-days"]);
    }
    let output = many.output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    assert!(output.status.success(), "{text}");
}
