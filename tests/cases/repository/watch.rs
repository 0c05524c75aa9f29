//! `tests/watch` with scripts in the place of test programs. Starts no cluster.

use std::process::Command;
use std::time::Duration;

use odradek_tests::cluster::repository;
use odradek_tests::process::{run, run_ok};

/// Returns the exit code, and the output without the stacks.
fn watch(silence_seconds: u32, script: &str) -> (Option<i32>, Vec<String>) {
    let mut command = Command::new(repository().join("tests/watch"));
    command.args(["sh", "-c", script]).env("ODRADEK_TEST_SILENCE", silence_seconds.to_string());
    command.env_remove("ODRADEK_TEST_PACKAGES");
    let ran = run(command, Duration::from_secs(120)).expect("the script ends");
    let lines = ran.output.lines().filter(|line| !line.starts_with('#') && !line.starts_with("Thread "));
    (ran.status.code(), lines.map(str::to_owned).collect())
}

#[test]
fn output_and_exit_code_pass_unchanged() {
    let (code, lines) = watch(60, r"printf 'test a ... '; sleep 1.2; printf 'ok\n  b\\c'; exit 7");
    assert_eq!((code, lines), (Some(7), vec!["test a ... ok".to_owned(), r"  b\c".to_owned()]));
}

#[test]
fn the_last_test_hangs_and_is_reported_as_failed() {
    let slow = "has been running for over 60 seconds";
    let ended = format!("test a {slow}\ntest b {slow}\ntest a ... ok\ntest c ... FAILED\ntest d ... ignored, slow");
    let (code, lines) = watch(2, &format!("echo 'running 4 tests\n{ended}'; exec sleep 600"));
    let report = [
        "HUNG: no test has ended for 2 s; still running: b",
        "test b ... FAILED",
        "test result: FAILED. 1 passed; 2 failed; 1 ignored",
    ];
    assert_eq!((code, &lines[6..]), (Some(101), &report.map(str::to_owned)[..]));
}

/// `tests/run` repeats the failed tests of a program that has a result, and would overlook the others.
#[test]
fn a_program_with_tests_that_never_began_has_no_result() {
    let (code, lines) = watch(2, r"printf 'running 2 tests\ntest a ... '; exec sleep 600");
    let report = ["running 2 tests", "HUNG: no test has ended for 2 s; still running: a"];
    assert_eq!((code, lines), (Some(101), report.map(str::to_owned).to_vec()));
}

/// A part of a script that does what `skip` does.
fn skips(test: &str, reason: &str) -> String {
    format!("echo '{test} {reason}' >>\"$ODRADEK_SKIPS\"")
}

#[test]
fn a_skipped_test_counts_once_as_ignored_and_a_failure_stays() {
    let records = [("m::a", "needs Java"), ("m::a", "needs Go"), ("b", "needs Go")].map(|(test, why)| skips(test, why));
    let printed = "test a ... ok\ntest m::a ... ok\ntest b ... FAILED\ntest c ... ignored, long: slow\nfailures:\n    b\n\
        test result: FAILED. 2 passed; 1 failed; 1 ignored; 0 measured";
    let (code, lines) = watch(60, &format!("{}; echo '{printed}'; exit 101", records.join("; ")));
    let expected = printed
        .replace("m::a ... ok", "m::a ... ignored, needs Java")
        .replace("2 passed; 1 failed; 1 ignored", "1 passed; 1 failed; 2 ignored");
    assert_eq!((code, lines.join("\n")), (Some(101), expected));
    // Another program has a test of the same name.
    assert_eq!(watch(60, "echo 'test m::a ... ok'").1, ["test m::a ... ok"]);
}

/// This program runs one of its own tests, which the basic tier skips.
#[test]
fn skips_of_a_real_program_are_counted_with_any_flags() -> anyhow::Result<()> {
    let test = "clients::kafkajs::kafkajs_is_served";
    for flags in ["--test-threads=2", "--test-threads=1", "--test-threads=1 --nocapture", "--quiet"] {
        let mut command = Command::new(repository().join("tests/watch"));
        command.arg(std::env::current_exe()?).arg(test).args(flags.split(' '));
        command.env("ODRADEK_BASIC", "1").env_remove("ODRADEK_TEST_PACKAGES");
        let output = run_ok(command, Duration::from_secs(120))?;
        assert_eq!(output.matches(" ... ignored, tests/run --all: needs Node.js\n").count(), 1, "{flags}: {output}");
        assert!(output.contains("test result: ok. 0 passed; 0 failed; 1 ignored;"), "{flags}: {output}");
    }
    Ok(())
}

#[test]
fn a_thread_that_a_test_has_spawned_cannot_skip_it_unnoticed() {
    assert!(std::thread::spawn(|| odradek_tests::skip("needs Java")).join().is_err());
}
