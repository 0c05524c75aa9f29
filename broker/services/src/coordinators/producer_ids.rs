//! Unused producer ids, from blocks that the controller allocates to this broker (KIP-730).
//!
//! The rest of a block is dropped when a new mirror raises the floor of producer ids, because its source may use them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use odradek_common::{ErrorCode, ProducerId};
use odradek_node::World;
use odradek_node::world::BoxFuture;

use crate::metadata::{ControllerError, MetadataCache};

/// The longest wait for a block. After it the client has to retry.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why the controller has allocated no block.
#[derive(Debug, thiserror::Error)]
pub enum AllocationError {
    #[error(transparent)]
    Controller(#[from] ControllerError),
    #[error("the controller allocated none: {0}")]
    Refused(ErrorCode),
}

/// Allocates blocks at the controller.
pub trait ProducerIdBlocks: Send + Sync {
    fn allocate(&self, timeout: Duration) -> BoxFuture<Result<Range<i64>, AllocationError>>;
}

/// The rest of the present block. The lock is held while the next block is allocated, so that all waiting requests share one
/// allocation.
pub struct ProducerIds {
    world: World,
    cache: MetadataCache,
    blocks: Arc<dyn ProducerIdBlocks>,
    block: tokio::sync::Mutex<Range<i64>>,
}

impl ProducerIds {
    pub fn new(world: World, cache: MetadataCache, blocks: Arc<dyn ProducerIdBlocks>) -> Self {
        Self { world, cache, blocks, block: tokio::sync::Mutex::new(0..0) }
    }

    /// Returns an id without waiting, if the block has one.
    pub fn try_next(&self) -> Option<ProducerId> {
        self.block.try_lock().ok().filter(|block| self.is_usable(block))?.next().map(ProducerId)
    }

    fn is_usable(&self, block: &Range<i64>) -> bool {
        !block.is_empty() && block.start >= self.cache.image().producer_id_floor()
    }

    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS, as in Kafka: the client retries.
    pub async fn next(&self) -> Result<ProducerId, ErrorCode> {
        let fetched = async {
            let mut block = self.block.lock().await;
            if !self.is_usable(&block) {
                *block = self
                    .blocks
                    .allocate(TIMEOUT)
                    .await
                    .inspect_err(|error| {
                        tracing::warn!(
                            event = "producer.no_ids",
                            recurring = "",
                            error = error.to_string(),
                            remedy = "check `odradek quorum status`",
                            "the controllers assign no producer ids: new idempotent producers wait"
                        );
                    })
                    .map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
            }
            block.next().map(ProducerId).ok_or(ErrorCode::CoordinatorLoadInProgress)
        };
        self.world.timeout(TIMEOUT, fetched).await.unwrap_or(Err(ErrorCode::CoordinatorLoadInProgress))
    }
}
