//! The `odradek` commands that process individual records: `produce`, `consume`, `topic copy` and `perf`, with their
//! [`args`].
//!
//! They have their own crate because it is compiled with optimisations, unlike `odradek-cli`. The code of an `async fn`
//! is generated in the crate that awaits it, so these functions return boxed futures to keep their code in this crate.

pub mod args;
pub mod commands;
mod template;

use futures::future::LocalBoxFuture;
use odradek_client::error::ClientError;
pub use odradek_filter::HeaderNumber;
use odradek_terminal::Context;

use crate::args::records::TopicCopyArgs;
use crate::args::{ConsumeArgs, PerfCommand, ProduceArgs};

type RunningCommand<'a> = LocalBoxFuture<'a, Result<(), ClientError>>;

#[inline(never)]
pub fn produce(context: &Context, command: ProduceArgs) -> RunningCommand<'_> {
    Box::pin(commands::produce::execute(context, command))
}

#[inline(never)]
pub fn consume(context: &Context, command: ConsumeArgs) -> RunningCommand<'_> {
    Box::pin(commands::consume::execute(context, command))
}

#[inline(never)]
pub fn copy(context: &Context, command: TopicCopyArgs) -> RunningCommand<'_> {
    Box::pin(commands::copy::run(context, command))
}

#[inline(never)]
pub fn perf(context: &Context, command: PerfCommand) -> RunningCommand<'_> {
    Box::pin(commands::perf::execute(context, command))
}
