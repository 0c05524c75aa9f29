//! `odradek`, the operators' command line. It manages a cluster of Odradek or Apache Kafka, produces and consumes, and formats
//! and reads directories without a cluster.
//!
//! `args` defines the command line and its manual, and `commands` has a module for each noun. `endpoints` chooses the cluster,
//! which may be that of `dev_socket`, and `credentials` reads its client settings.
//! `cluster` makes admin calls on it: through `admin`, the controllers' gRPC client, or in Kafka's protocol. `kafka` is a small
//! client for records, and `format` converts them to text and back. [`insight`] explains health and lag without I/O. `output` prints
//! for people and for programs. `error::Exit` lists the exit codes. `changes` caches the history, `undo` takes a change back, and
//! `reset` previews a reset of offsets.
//!
//! The public modules also serve `odradek-console`. They are no stable interface for other programs.

pub mod admin;
pub mod args;
pub mod changes;
pub mod cluster;
pub mod commands;
pub mod credentials;
mod dev_socket;
pub mod endpoints;
pub mod error;
pub mod format;
mod habits;
mod histogram;
mod input;
pub mod insight;
pub mod kafka;
pub mod names;
pub mod output;
mod profiles;
pub mod reset;
mod secrets;
pub mod time;
pub mod undo;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::error::{CliError, Exit};

/// Runs one command line and returns the process's exit code.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let line: Vec<OsString> = args.into_iter().collect();
    if let Some(arguments) = habits::console_arguments(&line) {
        let error = commands::console::exec(arguments);
        output::note(&error.message);
        return error.exit.into();
    }
    let args = match habits::parse(line) {
        Ok(args) => args,
        Err((error, command)) => return refuse(&error, &command),
    };
    let result = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::failed(format!("no runtime: {error}")))
        .and_then(|runtime| runtime.block_on(commands::execute(args)));
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_broken_pipe() => ExitCode::SUCCESS,
        Err(error) if error.message.is_empty() => error.exit.into(),
        Err(error) => {
            output::note(&error.message);
            error.exit.into()
        }
    };
    output::finish(code)
}

/// Prints help, or a mistake in one line, like every other error.
fn refuse(error: &clap::Error, command: &clap::Command) -> ExitCode {
    use clap::error::ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand, MissingSubcommand};
    // Help and version are not errors; clap knows which stream each belongs to.
    if !error.use_stderr() {
        let _ = match output::narrowed_help(&error.render().to_string()) {
            Some(help) => output::verbatim(&help),
            None => error.print().map_err(CliError::from),
        };
        return ExitCode::SUCCESS;
    }
    match error.kind() {
        DisplayHelpOnMissingArgumentOrSubcommand | MissingSubcommand => {
            let _ = error.print();
        }
        _ => output::note(&habits::one_line(error, command)),
    }
    Exit::Usage.into()
}
