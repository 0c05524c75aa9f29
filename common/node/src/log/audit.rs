//! The audit log (or audit trail): authentications, authorization denials and changes as JSON lines, in files separate
//! from the application log.
//!
//! ```text
//! {"time":"2026-03-01T03:12:45.120042Z","event":"login","outcome":"accepted","principal":"User:alice","address":"10.0.0.7",…}
//! ```
//!
//! Callers only queue lines, and a thread writes them ([`Output`]). Dropped lines are counted, in a `dropped` line and
//! in a metric. Failed authentications and denials are rate-limited: clients without any permission can cause them, and
//! a flood must not rotate the changes out of the files. `docs/guide/security-reference.md` lists the fields, which are
//! a stable contract.

mod changes;
mod kafka;

use std::fmt::{Display, Write as _};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odradek_common::quota::{QuotaWindows, TokenBucket};
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use parking_lot::Mutex;

pub use self::changes::{AuditedChange, applied};
pub use self::kafka::kafka_change;
use super::clock::LogTime;
use super::line::{Quoted, cut};
use super::{LogFile, LogFileLimits, LogWatch, Output, watch};
use crate::metrics::Metric;
use crate::problems::ProblemKind;
use crate::{World, report_problem};

const VALUE_BYTES_MAX: usize = 1024;
/// The rate limit of audit lines for failed authentications, and separately for denials. The budget of all
/// `REFUSAL_WINDOWS` may be used in one burst.
const REFUSALS_PER_SECOND: f64 = 100.0;
const REFUSAL_WINDOWS: QuotaWindows = QuotaWindows { count: 100, length: Duration::from_secs(1) };
/// How long an exiting process waits for the queued audit lines to be written.
const LAST_LINES_MAX: Duration = Duration::from_secs(1);

/// The values of `cause` for lost audit lines, both in `dropped` lines and in the metric.
const BY_RATE: &str = "rate";
const BY_ROTATION: &str = "rotation";
const BY_DISK: &str = "disk";

static TRAIL: OnceLock<AuditTrail> = OnceLock::new();

/// Starts the audit log. Call this after logging has started, and hold the guard until the process exits. Fails with
/// `WouldBlock` if `path` is a regular file that another process uses as its audit log.
pub(crate) fn start(path: &Path, limits: LogFileLimits) -> io::Result<AuditGuard> {
    let lock = LogFile::lock_trail(path)?;
    let trail = AuditTrail::open(path, limits)?;
    let trail = TRAIL.get_or_init(|| trail);
    Ok(AuditGuard { _watch: watch(move || trail.report_drops()), _lock: lock })
}

/// Makes a failure of the process's audit log, if it has one, a problem of this node until the result is dropped.
pub(crate) fn watch_failures(world: &World) -> Option<LogWatch> {
    let trail = TRAIL.get()?;
    let path = &trail.file;
    let mut dropped = 0;
    let own = world.clone();
    let check = move || {
        let earlier = std::mem::replace(&mut dropped, trail.output.dropped());
        match trail.output.failure().or_else(|| (dropped > earlier).then(|| "the disk is too slow".to_owned())) {
            Some(error) => report_problem!(
                own, ERROR, ProblemKind::AuditUnwritable, ongoing = path, [file = %path], because error = error,
                remedy = "free space on the disk of odradek.audit.file, or repair its directory; the node tries again automatically",
                "the audit log cannot be written: its lines are dropped and counted"
            ),
            None => own.problems.end(ProblemKind::AuditUnwritable, path, "the audit log is written again"),
        }
    };
    Some(world.watch(check))
}

/// Flushes the queued audit lines when dropped.
pub(crate) struct AuditGuard {
    _watch: LogWatch,
    _lock: Option<Box<dyn Send + Sync>>,
}

impl Drop for AuditGuard {
    fn drop(&mut self) {
        if let Some(trail) = TRAIL.get() {
            trail.report_drops();
            trail.output.flush(LAST_LINES_MAX);
        }
    }
}

pub(crate) fn reopen() {
    TRAIL.get().inspect(|trail| trail.output.reopen());
}

/// Returns the counts of dropped audit lines by cause, or no metrics if the audit log is disabled.
pub(crate) fn metrics() -> Vec<Metric> {
    let Some(trail) = TRAIL.get() else { return Vec::new() };
    let mut metric =
        Metric::counter("odradek_audit_lines_dropped_total", "Lines that were dropped from the audit log.");
    for (cause, count) in trail.own_drops().into_iter().chain([(BY_DISK, trail.output.dropped())]) {
        metric.push(vec![("cause", cause.to_owned())], count as f64);
    }
    vec![metric]
}

/// An authentication attempt, to be recorded in the audit log.
#[derive(Clone, Copy)]
pub struct AuditedLogin<'a> {
    pub listener: &'a str,
    pub peer: SocketAddr,
    /// The name of a SASL mechanism, [`Self::CERTIFICATE`], or an HTTP scheme ([`Self::BASIC`] or `Bearer`). Empty if
    /// no mechanism was selected.
    pub mechanism: &'a str,
}

impl AuditedLogin<'_> {
    pub const CERTIFICATE: &'static str = "TLS";
    pub const BASIC: &'static str = "Basic";

    pub fn accepted(self, identity: &Identity) {
        write(|| self.line("login").text("outcome", "accepted").identity(identity));
    }

    /// Records a failed authentication, subject to the rate limit. `user` is the name that the peer claimed, or empty.
    pub fn refused(self, user: &str, reason: impl Display) {
        if let Some(trail) = TRAIL.get().filter(|trail| trail.admits(&trail.refused_logins, LogTime::now().instant)) {
            trail.write(self.line("login").text("outcome", "refused").text("user", user).text("reason", reason));
        }
    }

    /// Records that this node has terminated the authenticated session.
    pub fn ended(self, identity: &Identity, reason: impl Display) {
        write(|| self.line("session_ended").identity(identity).text("reason", reason));
    }

    fn line(self, event: &str) -> AuditLine {
        let line = AuditLine::new(event).address(self.peer.ip()).number("port", self.peer.port().into());
        line.text("listener", self.listener).text("mechanism", self.mechanism)
    }
}

/// Records an authorization denial, subject to the rate limit. `facts` name the operation, the resource and the rule.
pub fn denied(identity: &Identity, address: IpAddr, api: &str, facts: &[(&'static str, &dyn Display)]) {
    if let Some(trail) = TRAIL.get().filter(|trail| trail.admits(&trail.denials, LogTime::now().instant)) {
        let line = AuditLine::new("denial").identity(identity).address(address).text("api", api);
        trail.write(facts.iter().fold(line, |line, (name, value)| line.text(name, value)));
    }
}

fn write(line: impl FnOnce() -> AuditLine) {
    TRAIL.get().inspect(|trail| trail.write(line()));
}

struct AuditTrail {
    file: String,
    output: Output,
    refused_logins: Mutex<TokenBucket>,
    denials: Mutex<TokenBucket>,
    /// The number of lines dropped by the rate limits.
    excess: AtomicU64,
    /// How much of each total in [`Self::own_drops`] has already been reported in `dropped` lines.
    reported: Mutex<[u64; 2]>,
}

impl AuditTrail {
    fn open(path: &Path, limits: LogFileLimits) -> io::Result<Self> {
        let gap_line = |count, error: &str| dropped_line(BY_DISK, count).text("error", error).finish().into_bytes();
        let output = Output::start("audit output", io::sink(), gap_line)?;
        output.redirect(LogFile::open_trail(path, limits)?);
        let bucket = || Mutex::new(TokenBucket::new(REFUSAL_WINDOWS));
        Ok(Self {
            file: path.display().to_string(),
            output,
            refused_logins: bucket(),
            denials: bucket(),
            excess: 0.into(),
            reported: Mutex::default(),
        })
    }

    fn write(&self, line: AuditLine) {
        self.output.line(line.finish().as_bytes());
    }

    /// Takes a token from `bucket` and returns true, or counts a dropped line and returns false if the rate limit is
    /// exceeded.
    fn admits(&self, bucket: &Mutex<TokenBucket>, now: Instant) -> bool {
        let mut bucket = bucket.lock();
        let is_admitted = bucket.tokens(REFUSALS_PER_SECOND, now) >= 1.0;
        if is_admitted {
            bucket.take(1.0, REFUSALS_PER_SECOND, now);
        } else {
            self.excess.fetch_add(1, Ordering::Relaxed);
        }
        is_admitted
    }

    /// Returns the total lines lost to the rate limits and to file rotation. `Output` itself reports those lost to a
    /// failing or slow disk.
    fn own_drops(&self) -> [(&'static str, u64); 2] {
        [(BY_RATE, self.excess.load(Ordering::Relaxed)), (BY_ROTATION, self.output.deleted())]
    }

    fn report_drops(&self) {
        if self.output.failure().is_some() {
            // Reopen the file, which an operator may have replaced. The empty write then triggers a retry, which
            // reports the number of lost lines.
            self.output.reopen();
            return self.output.line(b"");
        }
        let mut reported = self.reported.lock();
        for ((cause, total), reported) in self.own_drops().into_iter().zip(&mut *reported) {
            if total > *reported {
                self.write(dropped_line(cause, total - std::mem::replace(reported, total)));
            }
        }
    }
}

fn dropped_line(cause: &str, count: u64) -> AuditLine {
    AuditLine::new("dropped").text("cause", cause).number("count", count)
}

/// An audit line under construction: a JSON object without its closing brace. Any value may come from a client, so each
/// is truncated and escaped as in the application log.
struct AuditLine(String);

impl AuditLine {
    fn new(event: &str) -> Self {
        Self(format!(r#"{{"time":"{:.6}","event":"{event}""#, LogTime::now().wall))
    }

    /// Adds a string field, unless its value is empty.
    fn text(mut self, name: &str, value: impl Display) -> Self {
        let value = bounded(value);
        if !value.is_empty() {
            // Writing to a string cannot fail.
            let _ = write!(self.0, r#","{name}":{}"#, Quoted(&value));
        }
        self
    }

    /// Adds an array of strings, unless it is empty.
    fn list(mut self, name: &str, values: impl IntoIterator<Item = impl Display>) -> Self {
        let values = Vec::from_iter(values.into_iter().map(|value| Quoted(&bounded(value)).to_string()));
        if !values.is_empty() {
            let _ = write!(self.0, r#","{name}":[{}]"#, values.join(","));
        }
        self
    }

    fn number(mut self, name: &str, value: u64) -> Self {
        let _ = write!(self.0, r#","{name}":{value}"#);
        self
    }

    fn address(self, address: IpAddr) -> Self {
        self.text("address", address.to_canonical())
    }

    fn identity(self, identity: &Identity) -> Self {
        let mut line = self.text("principal", &identity.principal).list("groups", identity.groups.names());
        if identity.is_by_token {
            line.0 += r#","by_token":true"#;
        }
        line
    }

    fn finish(self) -> String {
        self.0 + "}\n"
    }
}

fn bounded(value: impl Display) -> String {
    let mut text = value.to_string();
    cut(&mut text, VALUE_BYTES_MAX);
    text
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use serde_json::{Value, json};

    use super::*;

    const LIMITS: LogFileLimits = LogFileLimits { file_bytes_max: 1000, files_max: 3 };
    const WAIT: Duration = Duration::from_secs(60);

    fn lines_in(dir: &Path) -> Vec<Value> {
        let texts = fs::read_dir(dir).unwrap().map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap());
        texts.collect::<String>().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn write_each(trail: &AuditTrail, count: u64) {
        for number in 0..count {
            trail.write(AuditLine::new("test").number("number", number));
            trail.output.flush(WAIT);
        }
    }

    fn reported(trail: &AuditTrail, dir: &Path, cause: &str) -> Value {
        trail.report_drops();
        trail.output.flush(WAIT);
        lines_in(dir).into_iter().find(|line| line["cause"] == cause).expect(cause)["count"].clone()
    }

    #[test]
    fn a_text_of_a_client_stays_one_bounded_value() {
        let hostile = "a\"}\n{\"event\":\"login\"\u{1b}[2J\u{202e}\\";
        let line = AuditLine::new("test").text("user", hostile).text("none", "").list("all", [hostile]);
        let line = line.text("long", "x".repeat(1 << 20)).finish();
        assert!(line.len() < 2 * VALUE_BYTES_MAX && !line.trim_end().contains(['\n', '\u{1b}', '\u{202e}']), "{line}");
        let parsed: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(
            [&parsed["user"], &parsed["all"], &parsed["none"]],
            [&json!(hostile), &json!([hostile]), &Value::Null]
        );
    }

    #[test]
    fn the_files_are_bounded_and_deleted_lines_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let trail = AuditTrail::open(&dir.path().join("audit"), LIMITS).unwrap();
        write_each(&trail, 100);
        let deleted = 100 - lines_in(dir.path()).len();
        assert_eq!(reported(&trail, dir.path(), BY_ROTATION), deleted);
        let files = Vec::from_iter(fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap()));
        assert!(files.len() == 3 && files.iter().all(|file| file.len() <= 1000 && file.permissions().mode() & 7 == 0));
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted_when_the_file_returns() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("trail");
        fs::create_dir(&dir).unwrap();
        let trail = AuditTrail::open(&dir.join("audit"), LIMITS).unwrap();
        fs::remove_dir_all(&dir).unwrap();
        write_each(&trail, 7);
        trail.report_drops();
        trail.output.flush(WAIT);
        assert!(trail.output.failure().is_some());
        fs::create_dir(&dir).unwrap();
        assert_eq!((reported(&trail, &dir, BY_DISK), trail.output.failure()), (json!(7), None));
    }

    #[test]
    fn a_trail_has_one_writer_under_any_name_and_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let refusal = |path: &Path| LogFile::lock_trail(path).err().map(|error| error.kind());
        let lock = LogFile::lock_trail(&link).unwrap();
        write_each(&AuditTrail::open(&link, LIMITS).unwrap(), 30);
        assert_eq!([refusal(&path), refusal(&link)], [Some(io::ErrorKind::WouldBlock); 2]);
        assert_eq!([refusal(&dir.path().join("other")), refusal(Path::new("/dev/null"))], [None; 2]);
        drop(lock);
        assert_eq!(refusal(&path), None);
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_stops_no_other_kind() {
        let dir = tempfile::tempdir().unwrap();
        let trail = AuditTrail::open(&dir.path().join("audit"), LIMITS).unwrap();
        assert_eq!((0..12_000).filter(|_| trail.admits(&trail.refused_logins, Instant(0))).count(), 10_000);
        assert!(trail.admits(&trail.denials, Instant(0)));
        assert_eq!(reported(&trail, dir.path(), BY_RATE), 2_000);
    }
}
