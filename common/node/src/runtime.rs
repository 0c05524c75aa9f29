//! The threads and descriptors of a process that runs nodes: one broker, one controller, or several of them.

use std::sync::Arc;

use anyhow::Context as _;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};

use crate::world::{BoxFuture, DiskThreads, ServingThreads, cores};
use crate::{Shutdown, World, program};

/// The workers run a controller's decider and the Raft log's writer, and those tasks of a broker through which no request passes.
const WORKERS: usize = 2;

/// The largest object on a broker's stack is a receive buffer of 16 KiB. A controller's deepest stack, a decision's, fits several
/// times.
pub(crate) const STACK_BYTES: usize = 512 * 1024;

/// Logs may use one part in this many of the process's file descriptors; the others are for connections.
const LOGS_SHARE: usize = 2;

/// The workers and disk threads of the nodes in this process.
pub struct NodeRuntime {
    runtime: Runtime,
    world: World,
}

impl NodeRuntime {
    pub fn start(thread_name: &str, threads: DiskThreads) -> anyhow::Result<Self> {
        Self::with(thread_name, threads, None)
    }

    /// As [`NodeRuntime::start`], with serving threads for connections.
    pub fn start_for_brokers(thread_name: &str, threads: DiskThreads) -> anyhow::Result<Self> {
        let serving = ServingThreads::start(cores()).context("the threads for requests could not be started")?;
        Self::with(thread_name, threads, Some(serving))
    }

    fn with(thread_name: &str, threads: DiskThreads, serving: Option<Arc<ServingThreads>>) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(WORKERS)
            .thread_stack_size(STACK_BYTES)
            .thread_name(thread_name)
            .enable_all()
            .build()
            .context("the runtime could not be started")?;
        let world = {
            let _entered = runtime.enter();
            World::real_with(threads, serving)
        };
        Ok(Self { runtime, world })
    }

    /// Runs `nodes` to their end, with the shutdown that SIGTERM and SIGINT trigger.
    pub fn serve(self, nodes: impl FnOnce(World, Shutdown) -> BoxFuture<anyhow::Result<()>>) -> anyhow::Result<()> {
        let Self { runtime, world } = self;
        let result = runtime.block_on(async {
            let stop = program::handle_signals(&world).await?;
            nodes(world, stop).await
        });
        // A hanging disk or a long deletion must not keep the process alive.
        runtime.shutdown_background();
        result
    }

    /// Returns the world of this runtime, whose threads then run until the process ends.
    pub fn detach(self) -> World {
        std::mem::forget(self.runtime);
        self.world
    }
}

/// Raises the limit of file descriptors to what the system allows, because each connection and each open file needs one.
/// Returns the number that the logs of this process may use.
pub fn descriptors_for_logs() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    let before = limit.current;
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(event = "descriptors.limit_kept", %error, "the limit of open files could not be raised");
        limit.current = before;
    }
    // `None` stands for no limit.
    limit.current.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX)) / LOGS_SHARE
}
