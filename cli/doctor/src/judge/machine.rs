//! Findings about the kernel and the clock.
//!
//! `vm.max_map_count` is not checked, because nodes do not keep log files memory-mapped. Every page size is supported.

use std::time::Duration;

use super::MIB;
use crate::diagnosis::{Diagnosis, Severity};
use crate::facts::{Facts, NodeFacts};

/// The first Linux version that supports `RWF_NOWAIT` for buffered reads.
const READS_WITHOUT_WAITING: (u32, u32) = (4, 14);
/// The first Linux version whose `syncfs` reports failed writes (`common/src/fs/kernel.rs`).
const SYNCFS_REPORTS_FAILURES: (u32, u32) = (5, 8);
/// The value of `odradek.memory.request.bytes` that is assumed if no broker is configured.
const REQUEST_BYTES: u64 = 16 * MIB;
/// The plausible wall-clock times: from 2025, before which this program did not exist, to 2100.
const PLAUSIBLE_MS: std::ops::Range<i64> = 1_735_689_600_000..4_102_444_800_000;
/// How far a file's modification time may lie in the future. Some slack is needed because a file server uses its own
/// clock.
const FILE_LEAD_MS_MAX: i64 = 60_000;
/// Clock sources that cannot be read without a system call, or that advance only with each timer tick.
const SLOW_SOURCES: [&str; 4] = ["hpet", "acpi_pm", "jiffies", "refined-jiffies"];

pub fn judge_kernel(facts: &Facts, out: &mut Diagnosis) {
    let kernel = &facts.machine.kernel;
    let mut numbers = kernel.release.split(|letter: char| !letter.is_ascii_digit()).map_while(|part| part.parse().ok());
    let version = numbers.next().zip(numbers.next());
    if version.is_some_and(|version| version < READS_WITHOUT_WAITING) {
        out.warning(
            "kernel.version",
            &format!("Linux {} cannot report whether a read would wait for the disk", kernel.release),
            "a consumer of old records delays all other clients of its broker",
            "use Linux 5.8 or newer",
        );
    } else if version.is_some_and(|version| version < SYNCFS_REPORTS_FAILURES) {
        out.note(
            "kernel.version",
            &format!("syncfs of Linux {} does not report failed writes", kernel.release),
            "a broker fsyncs each file separately, so it shuts down and recovers more slowly with thousands of partitions",
            "use Linux 5.8 or newer",
        );
    }

    if !kernel.refused_calls.is_empty() {
        out.error(
            "kernel.calls",
            &format!("these system calls are refused: {}", kernel.refused_calls.join(", ")),
            "a broker cannot read, write or sync its logs",
            "allow them in the seccomp profile of the container, or in SystemCallFilter of the unit",
        );
    }

    let brokers = || facts.nodes.iter().filter_map(|facts| facts.node.broker());
    let backlog = brokers().map(|broker| u64::from(broker.network.listen_backlog)).max();
    if let Some((wanted, granted)) = backlog.zip(kernel.backlog_max).filter(|(wanted, granted)| wanted > granted) {
        out.warning(
            "kernel.backlog",
            &format!("socket.listen.backlog.size is {wanted}, and net.core.somaxconn limits it to {granted}"),
            "when many clients connect at once, the kernel drops their attempts, and they retry after a second",
            &format!("run `sysctl -w net.core.somaxconn={wanted}`, and add the setting to /etc/sysctl.d"),
        );
    }

    // The kernel starts to throttle writers at about three quarters of the dirty page limit. That stalls all clients,
    // because appends run on the threads that serve sockets.
    let needed = 2 * brokers().map(|broker| broker.network.request_memory()).max().unwrap_or(REQUEST_BYTES);
    if let Some(limit) = kernel.dirty_bytes_max.filter(|limit| *limit < needed) {
        out.warning(
            "kernel.dirty_limit",
            &format!("the kernel allows only {} of dirty data in the page cache", out.bytes(limit)),
            "appends wait for the disk, and all clients of a broker wait with them",
            &format!("raise vm.dirty_bytes or vm.dirty_ratio to at least {}", out.bytes(needed)),
        );
    }

    if kernel.writeback_centiseconds == Some(0) {
        out.warning(
            "kernel.writeback",
            "vm.dirty_writeback_centisecs is 0, so the kernel does not flush dirty pages periodically",
            "in a topic with write caching, a power failure can lose records that were written long ago",
            "run `sysctl -w vm.dirty_writeback_centisecs=500`, and correct /etc/sysctl.d",
        );
    }

    let cachestat = if kernel.has_cachestat { "with" } else { "without" };
    let page = out.bytes(kernel.page_bytes as u64);
    out.pass("kernel", format!("Linux {}, pages of {page}, {cachestat} cachestat", kernel.release));
}

/// Checks the wall clock, which affects timestamps, retention, tokens and certificates. Request timeouts and elections
/// use the monotonic clock instead.
pub fn judge_clock(facts: &Facts, out: &mut Diagnosis) {
    let clock = &facts.machine.clock;
    let time = odradek_tls::utc_text(odradek_common::time::Timestamp(clock.now_ms));
    let remedy = "enable NTP, for example with `timedatectl set-ntp true`; in a container, do so on its host";

    if !PLAUSIBLE_MS.contains(&clock.now_ms) {
        let effect = if clock.now_ms < PLAUSIBLE_MS.start {
            "brokers refuse records as too far in the future, and certificates as not yet valid"
        } else {
            "retention deletes all records as too old"
        };
        out.error("clock.implausible", &format!("the clock shows {time}"), effect, remedy);
    } else if clock.is_synchronised == Some(false) {
        // Within one machine this is only a note: its nodes share a clock, and many virtual machines are synchronised
        // by their host without the kernel knowing.
        let spans_machines = facts.nodes.iter().any(|node| facts.spans_machines(&node.node));
        out.add(
            if spans_machines { Severity::Warning } else { Severity::Note },
            "clock.unsynchronised",
            "this machine's clock is not synchronized (NTP)",
            "as it drifts from other machines, retention, tokens and certificates expire at the wrong time",
            remedy,
        );
    }

    if let Some(source) = clock.source.as_deref().filter(|source| SLOW_SOURCES.contains(source)) {
        out.note(
            "clock.source",
            &format!("the kernel's clock source is {source}"),
            "nodes read the clock for every request, and this source is slow or coarse",
            "`dmesg | grep -i clocksource` shows why the kernel rejected a better one",
        );
    }

    out.pass("clock", format!("{time}, source {}", clock.source.as_deref().unwrap_or("unknown")));
}

pub fn judge_file_times(facts: &Facts, node: &NodeFacts, out: &mut Diagnosis) {
    let newest = node.usable_dirs().filter_map(|(_, dir)| dir.newest_file.as_ref()).max_by_key(|(_, time)| time.0);
    let Some((file, time)) = newest else { return };
    let lead_ms = time.0.saturating_sub(facts.machine.clock.now_ms);
    if lead_ms > FILE_LEAD_MS_MAX {
        out.warning(
            "clock.behind_data",
            &format!("{} was written {} after the present time", file.display(), out.span(Duration::from_millis(lead_ms.unsigned_abs()))),
            "the clock is behind, or was ahead: new records may be older than stored ones, which misleads retention and timestamp lookups",
            "compare `date` with a reliable clock, and correct it before the node starts",
        );
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::time::Timestamp;

    use super::super::tests::{BROKER, NOW_MS, check};

    #[test]
    fn kernels() {
        for (release, expected) in [
            ("3.10.0-1160.el7.x86_64", "warning kernel.version"),
            ("4.18.0-553.el8_10.x86_64", "note kernel.version"),
            ("5.10.0", ""),
            ("unknown", ""),
        ] {
            check(BROKER, |facts| facts.machine.kernel.release = release.into(), expected);
        }
        check(BROKER, |facts| facts.machine.kernel.page_bytes = 65536, "");
        check(BROKER, |facts| facts.machine.kernel.refused_calls.push("sendfile"), "error kernel.calls");
        check(BROKER, |facts| facts.machine.kernel.backlog_max = Some(128), "");
        check(BROKER, |facts| facts.machine.kernel.backlog_max = Some(16), "warning kernel.backlog");
        check(BROKER, |facts| facts.machine.kernel.dirty_bytes_max = Some(256 << 20), "");
        check(BROKER, |facts| facts.machine.kernel.dirty_bytes_max = Some(4 << 20), "warning kernel.dirty_limit");
        check(BROKER, |facts| facts.machine.kernel.writeback_centiseconds = Some(0), "warning kernel.writeback");
    }

    #[test]
    fn clocks() {
        check(BROKER, |facts| facts.machine.clock.now_ms = 0, "error clock.implausible");
        check(BROKER, |facts| facts.machine.clock.now_ms = NOW_MS * 3, "error clock.implausible");
        check(BROKER, |facts| facts.machine.clock.is_synchronised = Some(false), "note clock.unsynchronised");
        let spread = format!("{BROKER}controller.quorum.voters=101@10.0.0.2:9093");
        check(&spread, |facts| facts.machine.clock.is_synchronised = Some(false), "warning clock.unsynchronised");
        check(BROKER, |facts| facts.machine.clock.source = Some("hpet".into()), "note clock.source");
        for (lead_ms, expected) in [(2000, ""), (3_600_000, "warning clock.behind_data")] {
            check(BROKER, |facts| facts.dir().newest_file = Some(("f".into(), Timestamp(NOW_MS + lead_ms))), expected);
        }
    }
}
