//! Application logging: one line per `tracing` event, as text or JSON.
//!
//! Call sites only state facts. This layer escapes and truncates their text (`line`), suppresses and counts repetitions
//! (`repetitions`), and turns reports of an ongoing problem, called a condition, into a first line, reminders and a
//! last line (`conditions`). These fields have a special meaning:
//!
//! | field | meaning |
//! | --- | --- |
//! | `event = "area.thing"` | the stable name, required from INFO up and listed in `docs/guide/troubleshooting.md` |
//! | `remedy` | the operator's next step |
//! | `ongoing = subject` | a condition that lasts until [`ended`] is called |
//! | `recurring = subject` | a condition that lasts while the event keeps occurring |
//! | `grace_ms` | a condition that ends sooner than this is not logged |
//! | `partition`, `topic`, `group`, `peer` | repetitions count the distinct values, peers by host and `client_id` |
//!
//! The subject distinguishes conditions with the same event name, for example by directory, broker or error code. It
//! must never be text that a client supplies. Use [`report_problem!`](crate::report_problem) for a condition that
//! `odradek status` must show too.
//!
//! A node's decisions never depend on logging, so a simulated run is the same at any log level. A server queues its
//! application log and its [`audit`] log for writer threads ([`Output`]), so that a slow destination does not block the
//! caller.

pub mod audit;
mod clock;
mod conditions;
mod file;
mod levels;
mod line;
pub mod loggers;
mod output;
mod repetitions;
mod tally;
#[cfg(test)]
mod tests;
mod watches;

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::fs::is_out_of_descriptors;
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Layer};

use self::clock::{LogTime, tick_every};
use self::conditions::Conditions;
pub(crate) use self::conditions::QUIET;
pub use self::file::{LogCursor, LogFile, LogFileLimits, LogPage, read_log_page};
pub use self::levels::{ROOT, declare_loggers, level};
use self::line::LogLine;
pub(crate) use self::line::{FIELD_BYTES_MAX, MESSAGE_BYTES_MAX, Quoted, cut};
pub use self::line::{LogFormat, UnknownLogFormat};
use self::output::dropped_lines;
pub use self::output::{Output, flush_stderr};
use self::repetitions::Repetitions;
pub use self::watches::LogWatch;
pub(crate) use self::watches::watch;
use crate::metrics::Gauge;

/// The interval at which `LogWatch` checks run, and at which due reminders and repetition counts are written.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// The logging state of a server process. It is unset in tests and simulations, whose nodes share a process and have
/// their own clocks.
static SERVER_LOG: OnceLock<ServerLog> = OnceLock::new();

/// Starts logging for a server. Hold the guard until the process exits.
#[must_use = "the last lines are lost without it"]
pub fn start() -> FlushGuard {
    start_with(&levels::of_environment(), LevelFilter::INFO)
}

/// Like [`start`], but logs only errors and whatever `directives` enable. `RUST_LOG` is ignored, because it may be
/// meant for another program on the same command line.
#[must_use = "the last lines are lost without it"]
pub fn start_quiet(directives: &str) -> FlushGuard {
    start_with(directives, LevelFilter::ERROR)
}

fn start_with(directives: &str, root: LevelFilter) -> FlushGuard {
    let is_first = SERVER_LOG.set(ServerLog { output: Output::stderr().ok(), state: Mutex::default() }).is_ok();
    levels::install(LineLayer, directives, root);
    if is_first && let Err(error) = tick_every(TICK_INTERVAL, tick) {
        tracing::error!(event = "logging.clock_failed", %error, "this log will lack conditions and counts");
    }
    FlushGuard(())
}

/// Starts logging for a test or a simulation, where every line is written synchronously. A second call has no effect.
pub fn init() {
    levels::install(LineLayer, &levels::of_environment(), LevelFilter::ERROR);
}

/// Selects the format of all later lines.
pub fn set_format(format: LogFormat) {
    IS_JSON.store(format == LogFormat::Json, Ordering::Relaxed);
}

/// Formats a complete log line for code that bypasses `tracing`, such as the log writer itself and the panic hook.
pub fn line(level: Level, event: &str, message: &str) -> String {
    render(&LogLine::new(level, event, message), LogTime::now())
}

/// Reports that an ongoing problem, logged with this `event` and `ongoing = subject`, has ended. Does nothing if there
/// is no such problem.
pub fn ended(event: &str, subject: impl Display, message: impl Display) {
    if let Some(log) = SERVER_LOG.get() {
        let subject = subject.to_string();
        log.step(|state, now| state.conditions.end(event, &subject, &message, now));
    }
}

/// Logs that a listener could not accept a connection.
pub fn accept_failed(listener: &str, error: &io::Error) {
    if is_out_of_descriptors(error) {
        tracing::error!(
            event = "descriptors.exhausted", recurring = "", listener, %error,
            remedy = "raise `ulimit -n`, or limit the clients with max.connections.per.ip",
            "this process has run out of file descriptors: new connections are not served"
        );
    } else {
        tracing::warn!(
            event = "listener.accept_failed", recurring = listener, grace_ms = 1_000, listener, %error,
            "connections cannot be accepted"
        );
    }
}

/// Returns the metrics about logging itself.
pub fn metrics() -> Vec<Gauge> {
    vec![Gauge::of(
        "odradek_log_lines_dropped",
        "Lines of this process's log that were dropped, as nobody read it.",
        dropped_lines() as f64,
    )]
}

/// Flushes pending repetition counts and queued log lines when dropped, at process exit.
#[derive(Debug)]
pub struct FlushGuard(());

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if let Some(log) = SERVER_LOG.get() {
            log.step(|state, _| state.repetitions.flush());
        }
        flush_stderr();
    }
}

/// Decides which log lines are written. It reads no clock and performs no I/O.
#[derive(Default)]
struct LogState {
    conditions: Conditions,
    repetitions: Repetitions,
}

impl LogState {
    fn on_line(&mut self, mut line: LogLine, now: LogTime) -> Option<LogLine> {
        match line.condition.take() {
            Some(report) => self.conditions.report(report, line, now),
            None => self.repetitions.admit(line, now),
        }
    }

    fn on_tick(&mut self, now: LogTime) -> Vec<LogLine> {
        let mut lines = self.repetitions.on_tick(now);
        lines.extend(self.conditions.on_tick(now));
        lines
    }
}

struct ServerLog {
    /// The queue of the writer thread, or `None` if that thread could not be started. Each caller then writes its own
    /// lines, and may block.
    output: Option<Output>,
    state: Mutex<LogState>,
}

impl ServerLog {
    /// Runs `step` on the state and outputs the lines that it returns. They are queued under the lock, so that a
    /// condition's last line cannot overtake its first.
    fn step<L: IntoIterator<Item = LogLine>>(&self, step: impl FnOnce(&mut LogState, LogTime) -> L) {
        let mut state = self.state.lock();
        let now = LogTime::now();
        for line in step(&mut state, now) {
            match &self.output {
                Some(output) => output.line(render(&line, now).as_bytes()),
                None => write_at_once(&line),
            }
        }
    }
}

struct LineLayer;

impl<S: Subscriber> Layer<S> for LineLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = LogLine::of(event);
        line.is_verbose = line.is_verbose || levels::is_verbose(line.logger);
        match SERVER_LOG.get() {
            Some(log) => log.step(|state, now| state.on_line(line, now)),
            None => write_at_once(&line),
        }
    }
}

fn tick() {
    watches::run();
    if let Some(log) = SERVER_LOG.get() {
        log.step(LogState::on_tick);
    }
}

fn render(line: &LogLine, now: LogTime) -> String {
    line.render(if IS_JSON.load(Ordering::Relaxed) { LogFormat::Json } else { LogFormat::Text }, now.wall)
}

fn write_at_once(line: &LogLine) {
    // A failure to write the log cannot itself be logged.
    let _ = io::stderr().write_all(render(line, LogTime::now()).as_bytes());
}
