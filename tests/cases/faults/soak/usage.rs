//! Samples the memory, file descriptors and threads of each node, and the space that a broker uses on its disks.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use odradek_tests::Cluster;
use odradek_tests::cluster::{Node, Role};

use super::report;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const REPORTS_PER_RUN: u32 = 12;
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The resident memory includes pages of the program's file. A leak shows more clearly in its anonymous part.
const MEASURES: [&str; 5] = ["resident KiB", "anonymous KiB", "descriptors", "threads", "disk KiB"];

type UsageSample = [u64; MEASURES.len()];

/// Prints the median and the maximum of each measure at regular intervals.
pub fn sample(cluster: &Cluster, duration: Duration, stop: &AtomicBool) {
    let report_interval = (duration / REPORTS_PER_RUN).max(REPORT_INTERVAL_MIN);
    while !stop.load(Ordering::Relaxed) {
        let end = Instant::now() + report_interval;
        let mut samples: BTreeMap<&str, Vec<UsageSample>> = BTreeMap::new();
        while Instant::now() < end && !stop.load(Ordering::Relaxed) {
            for node in cluster.nodes() {
                samples.entry(&node.name).or_default().extend(measure(node));
            }
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        for (node, samples) in samples.iter().filter(|(_, samples)| !samples.is_empty()) {
            report(&format!("{node}, median/maximum: {}", summary(samples)));
        }
    }
}

/// Returns `None` while the node is down.
fn measure(node: &Node) -> Option<UsageSample> {
    let pid = node.pid()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;

    // Only brokers have file systems of their own.
    let mut disk_bytes = 0;
    if node.role == Role::Broker {
        for dir in node.log_dirs() {
            let disk = rustix::fs::statvfs(dir).ok()?;
            disk_bytes += (disk.f_blocks - disk.f_bfree) * disk.f_frsize;
        }
    }
    Some([field("VmRSS:")?, field("RssAnon:")?, descriptors, field("Threads:")?, disk_bytes / 1024])
}

fn summary(samples: &[UsageSample]) -> String {
    let mut parts = Vec::new();
    for (column, measure) in MEASURES.iter().enumerate() {
        let mut values = Vec::from_iter(samples.iter().map(|sample| sample[column]));
        values.sort_unstable();
        parts.push(format!("{}/{} {measure}", values[values.len() / 2], values[values.len() - 1]));
    }
    parts.join(", ")
}
