//! `odradek`, the command-line tool for operators. It manages an Odradek or Apache Kafka cluster, produces and consumes
//! records, and formats and reads log directories offline.
//!
//! `args` defines the command line and its help texts, and `commands` has a module for each subcommand. A command calls
//! an operation of `odradek-operations`, and prints the result through `odradek-terminal`. The commands that process
//! individual records, such as `produce` and `consume`, are in `odradek-transfer`.

mod args;
mod commands;
mod habits;
mod secrets;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_launch::container::kafka_tools;
use odradek_terminal::output;

/// Runs one command line and returns the process's exit code.
pub fn run(line: Vec<OsString>) -> ExitCode {
    if line.first().is_some_and(|program| kafka_tools::is_tool(Path::new(program))) {
        return match block_on(Box::pin(kafka_tools::run(&line))) {
            Ok(Some(words)) => run(["odradek".into()].into_iter().chain(words).map(OsString::from).collect()),
            Err(error) if !error.is_broken_pipe() => {
                // Kafka's tools have one exit code for all failures.
                output::note(&error.message);
                ExitCode::FAILURE
            }
            _ => ExitCode::SUCCESS,
        };
    }
    if let Some(arguments) = habits::console_arguments(&line) {
        let error = commands::console::exec(arguments);
        output::note(&error.message);
        return odradek_terminal::exit_code(error.kind);
    }

    let args = match habits::parse(line) {
        Ok(args) => args,
        Err((error, command)) => return refuse(&error, &command),
    };

    let code = match block_on(commands::execute(args)) {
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

fn block_on<T>(command: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| ClientError::failed(format!("no runtime: {error}")))?.block_on(command)
}

/// Handles an error from clap: prints the requested help or version, prints clap's own text if a subcommand is missing,
/// or reports a usage error in one line like any other error.
fn refuse(error: &clap::Error, command: &clap::Command) -> ExitCode {
    use clap::error::ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand, MissingSubcommand};
    // clap returns `--help` and `--version` as errors too. They are the only ones that it prints to standard output.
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
