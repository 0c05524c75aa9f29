//! What images, deltas and snapshots promise.

#[path = "main/broker_copy.rs"]
mod broker_copy;
#[path = "main/generator.rs"]
mod generator;
// A private module that needs nothing else of the crate, with its tests.
#[allow(dead_code)]
#[path = "../src/acls/hosts.rs"]
mod hosts;
#[path = "main/lineage.rs"]
mod lineage;
#[path = "main/mirrors.rs"]
mod mirrors;
#[path = "main/plan.rs"]
mod plan;
// A private module that needs nothing else of the crate, with its tests.
#[allow(dead_code)]
#[path = "../src/acls/prefix_tree.rs"]
mod prefix_tree;
#[path = "main/properties.rs"]
mod properties;
#[path = "main/remote.rs"]
mod remote;
#[path = "main/removed.rs"]
mod removed;
#[path = "main/replay.rs"]
mod replay;
#[path = "main/security.rs"]
mod security;
#[path = "main/snapshots.rs"]
mod snapshots;
