//! The console's cached copy of the controllers' history of metadata changes.
//!
//! A background task fetches the changes after the end of the cache, but only when a page needs them. A page waits for
//! the fetch up to its own timeout, after which the fetch continues in the background.
//!
//! The controllers filter the history by the reader's permissions at the time of the fetch. A revoked permission would
//! leave its changes in the cache, so the cache is soon replaced as a whole, and a user is never shown an old one.

use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use odradek_client::admin::Admin;
use odradek_operations::changes::ChangeCache;
use odradek_proto::admin::{ListChangesRequest, QuorumStatusRequest};
use tokio::sync::watch;

use crate::prelude::*;

/// The timeout for each request to the controllers.
const CALL_MAX: Duration = Duration::from_secs(4);
/// A refresh reads the whole history again if the cache is older than this many polling intervals.
const REREAD_INTERVALS: u32 = 2;
/// How much longer a cache that is due to be replaced may be shown to a user, while the controllers are slow or down.
const REREAD_GRACE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default, PartialEq)]
pub enum FeedStatus {
    /// The first fetch has not finished yet.
    #[default]
    Pending,
    Current,
    /// The cluster is not Odradek.
    Unsupported,
    Failed(String),
}

impl FeedStatus {
    /// Returns a sentence that explains why changes may be missing, or `None` if the last completed fetch succeeded.
    pub fn sentence(&self, v: &Reader) -> Option<String> {
        Some(match self {
            Self::Current => return None,
            Self::Pending => v.t("The history is being read.", "正在读取变更历史。").to_owned(),
            Self::Unsupported => {
                v.t("Apache Kafka keeps no history of changes.", "Apache Kafka 不保存变更历史。").to_owned()
            }
            Self::Failed(reason) => {
                tr!(v, "The newest changes cannot be read: {reason}", "无法读取最新的变更：{reason}")
            }
        })
    }
}

#[derive(Clone, Default)]
pub struct FeedReading {
    pub cache: Arc<ChangeCache>,
    pub status: FeedStatus,
    /// The value of `ChangeFeed::demands` when the last completed fetch began. Refresh requests up to this number have
    /// been served.
    served: u64,
    /// From when on the cache is replaced instead of extended. `None` if nothing is cached.
    reread_at: Option<Instant>,
}

/// The cached history of metadata changes, which a background task refreshes on demand.
pub struct ChangeFeed {
    started: Once,
    /// The number of refreshes that pages have requested. Incrementing it wakes the background task.
    demands: watch::Sender<u64>,
    reading: watch::Sender<FeedReading>,
}

impl Default for ChangeFeed {
    fn default() -> Self {
        Self { started: Once::new(), demands: watch::Sender::default(), reading: watch::Sender::default() }
    }
}

/// Refreshes and returns the change history. If that takes longer than `timeout`, returns what is cached so far.
pub async fn read(v: &Visit, timeout: Duration) -> FeedReading {
    if v.console.watcher.snapshot().is_kafka() {
        return FeedReading { status: FeedStatus::Unsupported, ..Default::default() };
    }

    let feed = &v.console.changes;
    let mut demand = 0;
    feed.demands.send_modify(|demands| {
        *demands += 1;
        demand = *demands;
    });
    feed.started.call_once(|| {
        let console = v.console.clone();
        v.console.spawn("changes", async move || follow(&console).await);
    });

    let mut readings = feed.reading.subscribe();
    drop(v.console.world.timeout(timeout, readings.wait_for(|reading| reading.served >= demand)).await);
    let reading = feed.reading.borrow().clone();
    if v.is_logged_in() && reading.reread_at.is_some_and(|at| at.elapsed() > REREAD_GRACE) {
        let status = if reading.status == FeedStatus::Current { FeedStatus::Pending } else { reading.status };
        return FeedReading { status, ..Default::default() };
    }
    reading
}

async fn follow(console: &Console) {
    let feed = &console.changes;
    let mut reader = HistoryReader::default();
    let work = async {
        let mut demands = feed.demands.subscribe();
        loop {
            let served = *demands.borrow_and_update();
            let status = match reader.catch_up(console).await {
                Ok(()) => FeedStatus::Current,
                Err(_) if console.watcher.ready().await.is_kafka() => FeedStatus::Unsupported,
                Err(error) => FeedStatus::Failed(error.message),
            };
            feed.reading.send_modify(|reading| (reading.status, reading.served) = (status, served));
            // `changed()` cannot fail, because `feed` keeps the sender alive.
            drop(demands.changed().await);
        }
    };

    tokio::select! {
        biased;
        () = console.shutdown.cancelled() => {}
        () = work => {}
    }
}

#[derive(Default)]
struct HistoryReader {
    /// The connection to the controllers. `None` before the first fetch and after a failure.
    admin: Option<Admin>,
    /// The ID of the cluster whose history is cached.
    cluster_id: String,
}

impl HistoryReader {
    async fn catch_up(&mut self, console: &Console) -> Result<(), ClientError> {
        let mut admin = match self.admin.take() {
            Some(admin) => admin,
            None => self.connect(console).await?,
        };
        let reading = &console.changes.reading;
        let began = Instant::now();
        let is_reread = reading.borrow().reread_at.is_none_or(|at| at <= began);
        let mut cache: Arc<ChangeCache> = if is_reread { Arc::default() } else { reading.borrow().cache.clone() };
        loop {
            admin.renew();
            let request = ListChangesRequest { after_offset: cache.last_offset, ..Default::default() };
            let page = admin.call("changes", request).await?;
            let more = page.more;
            Arc::make_mut(&mut cache).append(page);
            if !more {
                break;
            }
        }

        self.admin = Some(admin);
        reading.send_modify(|reading| {
            reading.cache = cache;
            if is_reread {
                reading.reread_at = Some(began + console.watcher.interval() * REREAD_INTERVALS);
            }
        });
        Ok(())
    }

    /// Connects to the controllers. Clears the cache if their addresses now belong to another cluster.
    async fn connect(&mut self, console: &Console) -> Result<Admin, ClientError> {
        let mut admin = console.cluster().await?.within(CALL_MAX).controllers("changes").await?;
        let cluster_id = admin.call("quorum", QuorumStatusRequest { local: true }).await?.cluster_id;
        if cluster_id != self.cluster_id {
            console.changes.reading.send_modify(|reading| reading.cache = Arc::default());
            self.cluster_id.clone_from(&cluster_id);
        }
        admin.cluster_id = Some(cluster_id);
        Ok(admin)
    }
}
