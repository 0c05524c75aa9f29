//! What nodes tell about themselves: logs and metrics, and how much memory they use.

mod alerts;
pub mod logs;
mod memory;
pub mod metrics;
mod metrics_export;
mod request_memory;
