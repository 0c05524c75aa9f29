//! The program itself, as a shell runs it. Starts no cluster.

#[path = "../../tests/src/environment.rs"]
mod environment;

use std::process::{Command, Output};

fn odradek(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_odradek")).args(arguments).output().expect("the program starts")
}

#[test]
fn results_and_errors_have_streams_and_exit_codes_of_their_own() {
    let Output { status, stdout, stderr } = odradek(&["storage", "random-uuid"]);
    assert_eq!((status.code(), stdout.len(), stderr.len()), (Some(0), "AAAAAAAAAAAAAAAAAAAAAA\n".len(), 0));
    let Output { status, stdout, stderr } = odradek(&["no-such-command"]);
    assert_eq!((status.code(), stdout.len()), (Some(2), 0));
    assert!(String::from_utf8_lossy(&stderr).contains("no-such-command"));
}
