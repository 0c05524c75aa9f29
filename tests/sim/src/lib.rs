//! Runs a whole cluster in one thread from one seed: the real controller and broker code on a simulated network
//! (turmoil), disk (`MemFs`), clocks and randomness. The same seed gives the same trace.
//!
//! - `entropy` replaces the kernel's randomness, so that hash tables and libraries draw from the seed too.
//! - `world` implements `odradek_node::World` for simulated nodes.
//! - `cluster` starts controllers and brokers as hosts, crashes and restarts them, and cuts and heals their links.
//!   `cluster/hands` changes their files as operators do, `cluster/quorum` adds, moves and recovers controllers,
//!   `cluster/copies` puts one back from a copy, and
//!   `cluster/security` secures them. `addresses` tracks the controllers' ports, `linux_fs` returns the errors of Linux,
//!   `slow_disk` delays file system calls, `stall` fills sockets, and `late_requests` delays requests on abandoned connections.
//! - `store` is the object store of tiered storage, with its faults.
//! - `faults` injects faults. `scenario` lists the runs, `mixes` defines their workloads, and `bad_days` is a run with
//!   faults of all kinds. `quorum_changes` is the operator of a changing quorum, and `lost_history` makes
//!   mistakes with all controllers. `report` is the result of a run.
//! - `erring` is the run with an operator who draws mistakes from the seed.
//! - `mirroring` is the run with two clusters, and `cluster/sites` keeps them apart.
//! - `registry` has the runs with a schema registry.
//! - `scripts` are runs that play one story each: a known data loss of another system, or a case that a seeded bug
//!   breaks.
//! - `workload` contains the clients, one module per workload. `oracle` checks the rules that hold in every run.
//! - `large` runs real controllers with many light brokers and partitions, and measures their processor time.
//!
//! # Seeded bugs
//!
//! `tests/sim/run --bugs` builds this crate with the feature `seeded-bugs`. It shows that a run detects each bug of
//! `odradek_common::seeded_bugs`, and that the same run passes without the bug. To add a bug:
//!
//! 1. Add an entry to `bugs!` in that module: a description, the name for the command line, and the run that must detect
//!    the bug.
//! 2. Disable the rule where the product enforces it: `&& !active(Bug::TheNewOne)`. No other line of the product mentions
//!    the bug, so that other builds contain no trace of it.
//! 3. If no scenario or script detects the bug yet, write a story: a `Script` in a module of `scripts`, listed in its
//!    `SCRIPTS`. The story plays the events and checks a rule, by a panic or by `History::broken`, with a text that
//!    begins with the rule's number in `docs/RELIABILITY.md`. It does not mention the bug, and passes on a sound build.
//!    `tests/sim/run` runs it as a scenario. A loss that happened to others is also a named test in
//!    `cases/known_losses.rs`.
//!
//! `tests/sim/run --bugs --bug NAME` searches for one bug only.
//! `tests/sim/run --trace --scenario STORY --seed S --bug NAME` shows the trace of a run with the bug.

mod addresses;
mod bad_days;
pub mod client;
pub mod cluster;
pub mod entropy;
mod erring;
pub mod faults;
pub mod large;
mod late_requests;
pub mod links;
mod linux_fs;
mod lost_history;
mod mirroring;
pub mod mixes;
pub mod oracle;
mod quorum_changes;
mod registry;
pub mod report;
pub mod scenario;
pub mod scripts;
pub mod slow_disk;
pub mod stall;
pub mod store;
pub mod workload;
pub mod world;
