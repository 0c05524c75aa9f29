//! What the waiting requests of one connection hold on to.
//!
//! A request that waits must own its way to the broker. A clone of `Arc<Api>` would write a count that all threads share, so it
//! clones its connection's link instead.

use std::sync::Arc;

use super::RefusedBatches;
use crate::api::Api;

pub struct ClientLink {
    pub api: Arc<Api>,
    pub refused_batches: RefusedBatches,
}
