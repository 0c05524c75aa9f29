//! `odradek topic undelete`.

use clap::Args;

#[derive(Debug, Args)]
pub struct TopicUndeleteArgs {
    /// The name that the topic had.
    pub topic: String,
}
