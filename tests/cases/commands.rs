//! The everyday commands of `odradek`, as an operator types them.

mod arguments;
mod cluster;
mod group_insight;
pub mod groups;
mod log_files;
mod queues;
pub mod records;
mod report;
mod schemas;
pub mod undo;
