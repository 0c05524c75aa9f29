//! `odradek`, the operators' command line. It manages a cluster of Odradek or Apache Kafka, produces and consumes, and formats
//! and reads directories without a cluster.
//!
//! `args` defines the command line and its manual, and `commands` has a module for each noun. A command calls an operation of
//! `odradek-operations`, and prints the result through `odradek-terminal`. The commands that handle each record are in
//! `odradek-transfer`.

mod args;
mod commands;
mod habits;
mod secrets;

use std::ffi::OsString;
use std::process::ExitCode;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_terminal::output;

/// Runs one command line and returns the process's exit code.
pub fn run(line: Vec<OsString>) -> ExitCode {
    if let Some(arguments) = habits::console_arguments(&line) {
        let error = commands::console::exec(arguments);
        output::note(&error.message);
        return odradek_terminal::exit_code(error.kind);
    }
    let args = match habits::parse(line) {
        Ok(args) => args,
        Err((error, command)) => return refuse(&error, &command),
    };
    let result = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ClientError::failed(format!("no runtime: {error}")))
        .and_then(|runtime| runtime.block_on(commands::execute(args)));
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_broken_pipe() => ExitCode::SUCCESS,
        Err(error) if error.message.is_empty() => odradek_terminal::exit_code(error.kind),
        Err(error) => {
            output::note(&error.message);
            commands::report::exit_code(&error)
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
            None => error.print().map_err(ClientError::from),
        };
        return ExitCode::SUCCESS;
    }
    match error.kind() {
        DisplayHelpOnMissingArgumentOrSubcommand | MissingSubcommand => {
            let _ = error.print();
        }
        _ => output::note(&habits::one_line(error, command)),
    }
    odradek_terminal::exit_code(ErrorKind::Invalid)
}
