//! What images, deltas and snapshots promise.

#[path = "main/broker_copy.rs"]
mod broker_copy;
#[path = "main/generator.rs"]
mod generator;
#[path = "main/mirrors.rs"]
mod mirrors;
#[path = "main/plan.rs"]
mod plan;
#[path = "main/properties.rs"]
mod properties;
#[path = "main/remote.rs"]
mod remote;
#[path = "main/replay.rs"]
mod replay;
#[path = "main/security.rs"]
mod security;
#[path = "main/snapshots.rs"]
mod snapshots;
