//! The console's copy of the controllers' history.
//!
//! One task reads the changes behind the copy's end whenever a page asks, so an idle console costs the controllers nothing. A
//! page waits for that reading only as long as it can afford, and the reading continues without it.

use std::sync::{Arc, Once};
use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_operations::changes::ChangeCache;
use odradek_proto::admin::{ListChangesRequest, QuorumStatusRequest};
use tokio::sync::watch;

use crate::prelude::*;

/// The longest wait for one response of the cluster.
const CALL_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Default, PartialEq)]
pub enum FeedStatus {
    /// The first reading has not ended.
    #[default]
    Pending,
    Current,
    /// The cluster is not Odradek.
    Unsupported,
    Failed(String),
}

impl FeedStatus {
    /// Explains why changes are missing.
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
    /// The last demand from before this reading began.
    served: u64,
}

/// See the module.
pub struct ChangeFeed {
    started: Once,
    /// Counts the pages that have asked.
    demands: watch::Sender<u64>,
    reading: watch::Sender<FeedReading>,
}

impl Default for ChangeFeed {
    fn default() -> Self {
        Self { started: Once::new(), demands: watch::Sender::default(), reading: watch::Sender::default() }
    }
}

/// The history as it is now, or after `timeout` as it was.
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
    feed.reading.borrow().clone()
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
            // `feed` keeps the sender alive.
            drop(demands.changed().await);
        }
    };
    tokio::select! {
        biased;
        () = console.shutdown.wait() => {}
        () = work => {}
    }
}

#[derive(Default)]
struct HistoryReader {
    /// Absent after a failure.
    admin: Option<Admin>,
    /// The cluster whose history the copy holds.
    cluster_id: String,
}

impl HistoryReader {
    async fn catch_up(&mut self, console: &Console) -> Result<(), ClientError> {
        let mut admin = match self.admin.take() {
            Some(admin) => admin,
            None => self.connect(console).await?,
        };
        let reading = &console.changes.reading;
        loop {
            let after_offset = reading.borrow().cache.last_offset;
            admin.renew();
            let page = admin.call("changes", ListChangesRequest { after_offset, ..Default::default() }).await?;
            let more = page.more;
            reading.send_modify(|reading| Arc::make_mut(&mut reading.cache).append(page));
            if !more {
                self.admin = Some(admin);
                return Ok(());
            }
        }
    }

    /// Finds the controllers. The copy starts over if another cluster has taken their addresses.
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
