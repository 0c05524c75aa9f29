//! The web console, against clusters of real processes.

mod alarms;
mod browser;
mod cluster;
mod evidence;
mod groups;
pub mod messages;
pub mod outages;
pub mod overview;
mod safety;
mod timeline;
mod topics;
mod transactions;
