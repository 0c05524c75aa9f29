//! `odradek perf`: measures throughput and latency as a client sees them.

mod consume;
mod e2e;
mod produce;

use std::time::Duration;

use odradek_client::error::ClientError;
use odradek_common::time::Instant;
use odradek_node::World;
use serde::Serialize;

use super::Context;
use crate::args::PerfCommand;

pub async fn execute(context: &Context, command: PerfCommand) -> Result<(), ClientError> {
    match command {
        PerfCommand::Produce(command) => produce::execute(context, command).await,
        PerfCommand::Consume(command) => consume::execute(context, command).await,
        PerfCommand::E2e(command) => e2e::execute(context, command).await,
    }
}

/// One MB in reports is a MiB, as in Kafka's performance tools.
const MEGABYTE: f64 = 1024.0 * 1024.0;

/// The number and size of records.
#[derive(Clone, Copy, Default)]
struct RecordVolume {
    records: u64,
    bytes: u64,
}

impl RecordVolume {
    fn add(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
    }

    /// Returns the records per second and the megabytes per second.
    fn rates(self, elapsed: Duration) -> (f64, f64) {
        let seconds = elapsed.as_secs_f64().max(1e-9);
        (self.records as f64 / seconds, self.bytes as f64 / MEGABYTE / seconds)
    }
}

#[derive(Serialize)]
struct LatencySummary {
    avg: f64,
    max: f64,
    p50: f64,
    p95: f64,
    p99: f64,
    #[serde(rename = "p99.9")]
    p999: f64,
}

/// A histogram of latencies in nanoseconds.
type Latencies = hdrhistogram::Histogram<u64>;

fn no_latencies() -> Latencies {
    Latencies::new(3).expect("three significant digits are supported")
}

fn milliseconds(nanoseconds: f64) -> f64 {
    rounded(nanoseconds / 1e6)
}

fn rounded(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

impl From<&Latencies> for LatencySummary {
    fn from(histogram: &Latencies) -> Self {
        let quantile = |share| milliseconds(histogram.value_at_quantile(share) as f64);
        Self {
            avg: milliseconds(histogram.mean()),
            max: milliseconds(histogram.max() as f64),
            p50: quantile(0.5),
            p95: quantile(0.95),
            p99: quantile(0.99),
            p999: quantile(0.999),
        }
    }
}

impl LatencySummary {
    fn text(&self) -> String {
        let Self { avg, max, p50, p95, p99, p999 } = self;
        format!("latency in ms: avg {avg:.2}, max {max:.2}, p50 {p50:.2}, p95 {p95:.2}, p99 {p99:.2}, p99.9 {p999:.2}")
    }
}

/// Prints progress to standard error at intervals.
struct ProgressPrinter {
    interval: Duration,
    since: Instant,
    volume: RecordVolume,
    latencies: Latencies,
}

impl ProgressPrinter {
    fn new(world: &World, interval: Duration) -> Self {
        Self { interval, since: world.instant(), volume: RecordVolume::default(), latencies: no_latencies() }
    }

    /// Returns when the next progress line is due.
    fn due(&self) -> Instant {
        self.since + self.interval
    }

    fn show_if_due(&mut self, now: Instant) {
        if now < self.due() {
            return;
        }
        let (records, megabytes) = self.volume.rates(now.saturating_since(self.since));
        let latency = match self.latencies.len() {
            0 => String::new(),
            _ => format!(
                ", latency in ms: avg {:.2}, max {:.2}",
                milliseconds(self.latencies.mean()),
                milliseconds(self.latencies.max() as f64)
            ),
        };
        eprintln!("{} records, {records:.1} records/s, {megabytes:.2} MB/s{latency}", self.volume.records);
        (self.since, self.volume, self.latencies) = (now, RecordVolume::default(), no_latencies());
    }
}

/// Formats a record count without thousands separators, so that scripts can parse it.
fn records(count: u64) -> String {
    if count == 1 { "1 record".to_owned() } else { format!("{count} records") }
}
