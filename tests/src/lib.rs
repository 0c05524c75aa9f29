//! Evidence from real processes: a harness that runs whole clusters on free ports of the loopback interface, breaks
//! them, and checks what their clients were promised.
//!
//! `cluster` starts, kills, pauses and restarts nodes; `client` speaks Kafka's wire protocol byte by byte, with a codec
//! of its own so that an error in the product's codec cannot hide itself; `real` drives librdkafka, `java` and `go`
//! programs in those languages, `scripts` programs in Python and JavaScript, `kafka` Apache Kafka's tools and a node of
//! it, `tool_shell` many of those tools in one virtual machine; `install` provides the libraries of all of them;
//! `share` is a member of a share group; `secure` gives a cluster TLS, users and an authorizer; `faults` is a network that can be parted;
//! `history` remembers what was acknowledged and compares it with what is stored, `writer` is a producer that tells it;
//! `disk` is a disk that can be filled, `slow_disk` one that can stall; `power` cuts the power of all nodes;
//! `console` runs the web console and reads its pages;
//! `cli` runs `odradek`, and `http` sends requests to the console and to the nodes' metrics; `verdicts` reads their claims of health.
//! `registry` is a client of schema registries, and `apicurio` runs another project's.
//! `permit` bounds how many cases run at a time, `skips` reports those that cannot run, and `environment` cleans what programs inherit.
//! The tests themselves are in `cases/`. The harness builds nothing: it takes the binaries from `ODRADEK_BIN_DIR`, or
//! else from `target/release`.

pub mod apicurio;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod commits;
pub mod console;
pub mod differential;
pub mod disk;
mod environment;
pub mod faults;
pub mod go;
pub mod history;
pub mod holding_proxy;
pub mod http;
pub mod install;
pub mod java;
pub mod kafka;
pub mod keycloak;
mod permit;
mod ports;
pub mod power;
pub mod preload;
pub mod process;
pub mod real;
pub mod registry;
pub mod scripts;
pub mod seaweed;
pub mod secure;
pub mod share;
mod skips;
pub mod slow_disk;
pub mod slow_links;
pub mod tool_shell;
pub mod verdicts;
pub mod wire;
pub mod writer;

use std::fmt::Debug;
use std::panic::Location;
use std::time::{Duration, Instant};

pub use cli::Cli;
pub use client::Client;
pub use cluster::{Cluster, Spec};
pub use skips::{may_use, skip};

/// The first pause between two checks of a condition that the harness waits for.
pub const POLL: Duration = Duration::from_millis(5);
/// The longest such pause.
const POLL_MAX: Duration = Duration::from_millis(100);

/// As `assert_eq!`, but returns the failure, so that [`wait_for`] can retry and callers can add their context. `anyhow::ensure!` omits
/// all values but the shortest.
#[macro_export]
macro_rules! ensure_eq {
    ($found:expr, $expected:expr $(,)?) => {
        $crate::ensure_eq!($found, $expected, "{}", stringify!($found))
    };
    ($found:expr, $expected:expr, $($message:tt)+) => {
        match (&$found, &$expected) {
            (found, expected) if *found == *expected => {}
            (found, expected) => return Err($crate::unequal(&found, &expected, format!($($message)+))),
        }
    };
}

/// The failure of [`ensure_eq`]. Long values are cut.
#[doc(hidden)]
#[track_caller]
pub fn unequal(found: &dyn Debug, expected: &dyn Debug, message: String) -> anyhow::Error {
    let [found, expected] = [found, expected].map(|value| format!("{value:?}"));
    anyhow::anyhow!("{}: {message}\n   found: {found:.2000}\nexpected: {expected:.2000}", Location::caller())
}

/// Calls `attempt` until it yields a value; after `limit`, fails with `what` and the last error.
pub fn wait_for<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        let last = match attempt() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => String::new(),
            Err(error) => format!(": {error:#}"),
        };
        let waited = began.elapsed();
        if waited > limit {
            anyhow::bail!("{what}: not within {limit:?}{last}");
        }
        std::thread::sleep((waited / 16).clamp(POLL, POLL_MAX));
    }
}

/// A duration from the environment, in seconds, for tests that may run for any time.
pub fn seconds_from_env(name: &str, default: u64) -> Duration {
    Duration::from_secs(std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default))
}

/// Whether this is a long run (`tests/run --long`), in which random searches search further. It only scales sizes, seeds and
/// durations: a test that only such a run includes is ignored, with a reason that begins with `long:`.
pub fn is_long() -> bool {
    std::env::var_os("ODRADEK_LONG").is_some()
}

#[test]
fn a_failed_comparison_shows_both_values_and_its_place() {
    let compare = |words: &[&str]| {
        ensure_eq!(words, ["two words"]);
        Ok(())
    };
    assert!(compare(&["two words"]).is_ok());
    let failure = compare(&["other words"]).expect_err("they differ").to_string();
    assert!(failure.starts_with("tests/src/lib.rs:"), "{failure}");
    assert!(failure.ends_with(": words\n   found: [\"other words\"]\nexpected: [\"two words\"]"), "{failure}");
}
