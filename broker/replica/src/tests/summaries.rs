//! Starts after a clean stop with so many logs that they are opened from their summaries.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::{ErrorCode, Offset};
use odradek_test_disks::MemFs;
use parking_lot::Mutex;

use super::cluster::{Cluster, batch, entry, read, tp};
use crate::AppendEntry;
use crate::logs::SUMMARIZED_LOGS_MIN;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_opens_no_idle_log_and_a_short_one_is_reported_when_it_is_checked() {
    let fs = MemFs::new();
    let mut cluster = Cluster::start_in_memory(&fs, 2, "").await;
    let mut replicas: Vec<&[i32]> = vec![&[1]; SUMMARIZED_LOGS_MIN];
    replicas[..3].copy_from_slice(&[&[1, 2], &[2, 1], &[2, 1]]);
    let topic = cluster.create_topic("t", &replicas, &[]);
    let [short, idle, followed, fetched, written] = [0, 1, 2, 3, 4].map(|index| tp(topic, index));
    cluster.until("all are open", || !cluster.manager(1).is_opening() && !cluster.manager(2).is_opening()).await;
    for (leader, partition) in [(1, short), (2, idle), (2, followed), (1, fetched), (1, written)] {
        assert_eq!(cluster.produced(leader, partition, batch(&["a", "b"]), -1).await.error, ErrorCode::None);
    }
    let stored = cluster.log_bytes(1, fetched);
    let dir = cluster.manager(1).describe_partition(short).expect("open").log_dir;
    cluster.stop_broker(1, true).await;
    cluster.elect(idle, 2, &[2]);
    fs.corrupt(&dir.join(format!("t-0/{:020}.log", 0)), Vec::clear).expect("there");

    let touched: Arc<Mutex<BTreeSet<PathBuf>>> = Arc::default();
    let noted = touched.clone();
    fs.set_fault(Some(Box::new(move |_, path| {
        let log = path.iter().nth(3).filter(|name| path.starts_with("/1") && name.to_string_lossy().starts_with("t-"));
        noted.lock().extend(log.map(PathBuf::from));
        None
    })));
    cluster.start_broker(1).await;
    let manager = cluster.manager(1);
    cluster.until("it serves, and is in sync", || !manager.is_opening() && cluster.isr(idle) == [1, 2]).await;
    assert_eq!(*touched.lock(), BTreeSet::new());

    assert_eq!(read(&cluster.fetch(1, vec![entry(fetched, 0)], 0, 1).wait().await[0]), stored);
    let waits = || manager.append_lane(&[AppendEntry::new(written, batch(&["c"]))]).is_some();
    assert!(waits(), "the first append runs on the disk pool");
    assert_eq!(cluster.produced(1, written, batch(&["c"]), -1).await.next_offset, Offset(3));
    assert!(!waits());
    assert_eq!(cluster.produced(2, followed, batch(&["c"]), -1).await.error, ErrorCode::None);
    cluster.until_equal(&[1, 2], followed, 3).await;
    assert_eq!(*touched.lock(), BTreeSet::from(["t-2", "t-3", "t-4"].map(PathBuf::from)));

    for dir in manager.dirs.dirs() {
        manager.file_checks.check_all(dir.id).await;
    }
    assert_eq!(touched.lock().len(), SUMMARIZED_LOGS_MIN);
    cluster.until_leads(2, short).await;
    cluster.until_equal(&[1, 2], short, 2).await;
    let reported = Vec::from_iter(cluster.controller.reports.lock().iter().map(|(_, report)| report.partition));
    assert_eq!(reported, [short], "the files of all others are as their summaries say");
}
