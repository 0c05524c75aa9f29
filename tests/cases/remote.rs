//! Records outside of the cluster: tiered storage and mirrors.

mod mirroring;
pub mod tiering;
mod together;
