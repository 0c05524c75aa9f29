//! Sets up the threads and the file descriptor limit of a process that runs a broker, a controller, or several nodes.

use std::sync::Arc;

use anyhow::Context as _;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};

use crate::world::{BoxFuture, DiskThreads, ServingThreads, cores};
use crate::{Shutdown, World, program};

/// The number of tokio worker threads. They run the tasks of `World::spawn`, such as a controller's decision task and
/// Raft log writer, and most of a broker's background tasks.
const WORKERS: usize = 2;

/// The stack size of the worker and serving threads. The largest object on a broker's stack is a 16 KiB receive buffer,
/// and a controller's deepest stack, in its decision logic, fits several times over.
pub(crate) const STACK_BYTES: usize = 512 * 1024;

/// Partition logs may use the process's file descriptor limit divided by this number. The rest is left for connections.
const LOGS_SHARE: usize = 2;

/// The tokio workers and blocking thread pools of the nodes in this process.
pub struct NodeRuntime {
    runtime: Runtime,
    world: World,
}

impl NodeRuntime {
    pub fn start(thread_name: &str, threads: DiskThreads) -> anyhow::Result<Self> {
        Self::with(thread_name, threads, None)
    }

    /// Like [`NodeRuntime::start`], but also starts the threads that serve client connections.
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

    /// Runs `nodes` to completion, passing it the `Shutdown` that SIGTERM and SIGINT trigger.
    pub fn serve(self, nodes: impl FnOnce(World, Shutdown) -> BoxFuture<anyhow::Result<()>>) -> anyhow::Result<()> {
        let Self { runtime, world } = self;
        let _audit = crate::log::audit::watch_failures(&world);
        let result = runtime.block_on(async {
            let stop = program::handle_signals(&world).await?;
            nodes(world, stop).await
        });
        // Do not wait for blocking tasks: a hung disk or a long deletion must not keep the process alive.
        runtime.shutdown_background();
        result
    }

    /// Leaks the runtime, so that its threads run until the process exits, and returns its `World`.
    pub fn detach(self) -> World {
        std::mem::forget(self.runtime);
        self.world
    }
}

/// Raises the soft limit of file descriptors to the hard limit, because each connection and each open file needs one.
/// Returns how many of them the partition logs may use.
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
