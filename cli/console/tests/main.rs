//! The program itself, as a shell runs it. Starts no cluster.

#[path = "../../../tests/src/environment.rs"]
mod environment;

use std::process::{Command, Output};

fn console(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_odradek-console")).args(arguments).output().expect("the program starts")
}

#[test]
fn the_version_names_the_commit_and_a_wrong_flag_is_a_usage_error() {
    let Output { status, stdout, .. } = console(&["--version"]);
    assert!(status.success() && String::from_utf8_lossy(&stdout).contains("(commit "));
    let Output { status, stdout, stderr } = console(&["--raed-only"]);
    assert_eq!((status.code(), stdout.len()), (Some(2), 0));
    assert!(String::from_utf8_lossy(&stderr).contains("--read-only"));
}
