//! One module for each command, and the notes that they share.

pub mod consume;
pub mod copy;
pub(crate) mod perf;
pub(crate) mod produce;
mod routing;
pub mod unasked;

use odradek_terminal::{Context, denials};
