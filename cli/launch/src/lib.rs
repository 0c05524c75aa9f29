//! The `odradek` commands that launch servers: [`dev`] runs a whole cluster in this process, [`container`] is the
//! image's entry point, and [`pod`] implements the steps of the Helm chart. `combined` runs one node with both roles.
//!
//! The nodes are the same as in `odradek-controller` and `odradek-broker`, and communicate over TCP. Nodes in one
//! process share its runtime, disk threads, file descriptor limit, logging and metrics.

pub mod combined;
pub mod console_program;
pub mod container;
pub mod dev;
pub mod pod;

use std::pin::Pin;

use odradek_client::error::ClientError;

/// The future of a running command. It is boxed so that its code is generated in this crate, which can compile in
/// parallel with `odradek-cli`.
pub type CommandFuture<'a> = Pin<Box<dyn Future<Output = Result<(), ClientError>> + 'a>>;

/// The logger names of both the broker and the controller.
const LOGGERS: &[&str] = &[odradek_broker::LOGGERS, odradek_controller::LOGGERS];

/// Converts an error and its causes to a one-line message. A config error would otherwise have one line per problem.
fn failed(error: impl std::fmt::Display) -> ClientError {
    ClientError::failed(format!("{error:#}").replace('\n', "; "))
}
