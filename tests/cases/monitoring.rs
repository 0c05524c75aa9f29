//! What nodes tell about themselves: logs and metrics, and how much memory they use.

pub mod logs;
mod memory;
pub mod metrics;
mod metrics_export;
mod request_memory;
