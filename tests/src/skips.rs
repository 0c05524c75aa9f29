//! Tests that cannot run, or not as a whole. Rust's test runner counts them as passed; `tests/watch` corrects that.
//!
//! The tests of `common/node`, `common/stores` and the simulation include this file too, so it uses only the standard library.

use std::io::Write;

/// Reports the calling test as skipped: to `tests/watch`, which names a file in `ODRADEK_SKIPS`, or else on standard error, past
/// the capture of the test runner. Tests are grouped by their first reason, so a reason is short and names no test.
///
/// # Panics
/// On a thread that a test has spawned. Only the test's own thread bears its name, and the test would count as passed.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let is_test = |name: &&str| *name != "main" && name.chars().all(|c| c.is_alphanumeric() || "_:".contains(c));
    let Some(test) = thread.name().filter(is_test) else { panic!("only a test's own thread may skip it: {reason}") };
    let reason = reason.trim().replace('\n', " ");
    let written = match std::env::var_os("ODRADEK_SKIPS") {
        // One write, so that the lines of two tests do not mix.
        Some(path) => std::fs::File::options()
            .append(true)
            .open(path)
            .and_then(|mut file| file.write_all(format!("{test} {reason}\n").as_bytes())),
        None => std::io::stderr().write_all(format!("SKIPPED: {test}: {reason}\n").as_bytes()),
    };
    written.expect("the skip is reported");
}

/// Whether the test may use something beyond Rust, a C compiler and what every Linux has. In the basic tier (`ODRADEK_BASIC`, plain
/// `tests/run`) it may not, even if that is installed, and is reported as skipped.
pub fn may_use(what: &str) -> bool {
    let is_basic = std::env::var_os("ODRADEK_BASIC").is_some();
    if is_basic {
        skip(&format!("tests/run --all: needs {what}"));
    }
    !is_basic
}
