//! Getting data back: backups of the metadata, and deleted topics.

pub mod backup;
pub mod undelete;
