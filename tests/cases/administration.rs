//! Managing a cluster: its admin API, its quorum, its restarts, and the guide's pages.

mod admin_api;
mod apply;
pub mod guide;
mod quorum;
pub mod roll;
mod starting;
