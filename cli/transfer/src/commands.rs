//! One module per command, and the helpers and hints that they share.

pub mod consume;
pub mod copy;
pub(crate) mod perf;
pub(crate) mod produce;
mod routing;
mod schema_ids;
pub mod unasked;

use odradek_terminal::{Context, denials};
