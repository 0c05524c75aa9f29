//! The skeleton of a server process: it reads the config file, starts logging, handles signals, notifies the service
//! manager and chooses the exit code.
//!
//! The startup lines and the lines about signals bypass the log levels, because every reader of a log needs them.

pub mod early_signals;
pub mod service;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use odradek_common::config::{ConfigSources, ConfigWarning, LoggingConfig, Properties};
use odradek_common::fs::{Fs, RealFs, read_file};
use odradek_common::meta_properties::{self, MetaPropertiesError};
use odradek_common::security::NodeKind;
use odradek_common::text;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tracing::Level;

use crate::diagnostics::memory;
use crate::diagnostics::process;
use crate::log::audit::{self, AuditGuard};
use crate::log::{LogFile, LogFileLimits, Output};
use crate::metrics::Readiness;
use crate::world::stop_waiting_for_ports;
use crate::{Shutdown, World, log, version};

const CONFIG_BYTES_MAX: u64 = 1024 * 1024;

/// How long a started broker may wait to become ready before `READY=1` is sent to the service manager anyway. With the
/// default session timeout, it is longer than the time for which registration is retried while another broker holds the
/// ID.
const BROKER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a started controller may wait to become ready before `READY=1` is sent anyway. It is longer than an
/// election.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(3);
/// The exit code `EX_CONFIG` of `sysexits.h`, after which the systemd units do not restart a node. Without a service
/// manager, [`run`] returns 1 instead.
pub const EXIT_CONFIG: u8 = 78;

static PROGRAM: OnceLock<NodeProgram> = OnceLock::new();
static REFUSES_RESTART: AtomicBool = AtomicBool::new(false);

/// The identity and process-level settings of the node that this process runs.
#[derive(Debug)]
pub struct NodeProgram {
    pub role: NodeKind,
    pub node_id: i32,
    /// The settings that differ from their defaults, without secrets.
    pub settings: BTreeMap<String, String>,
    pub warnings: Vec<ConfigWarning>,
    pub logging: LoggingConfig,
    pub data_dirs: Vec<PathBuf>,
}

/// Reads a config file without resolving config providers, and applies the `NAME=VALUE` overrides from the command
/// line.
pub fn read_properties(path: &Path, sets: &[String]) -> anyhow::Result<Properties> {
    parse_properties(&RealFs, path, sets)
}

/// Like [`read_properties`], but also resolves config providers and the JAAS file that `KAFKA_OPTS` names.
pub fn load_properties(fs: &dyn Fs, path: &Path, sets: &[String]) -> anyhow::Result<Properties> {
    Ok(parse_properties(fs, path, sets)?.resolve(&config_sources(fs))?)
}

/// Returns the file system and the environment from which config providers read.
pub fn config_sources(fs: &dyn Fs) -> ConfigSources<'_> {
    ConfigSources { fs, variable: &|name| std::env::var(name).ok() }
}

fn parse_properties(fs: &dyn Fs, path: &Path, sets: &[String]) -> anyhow::Result<Properties> {
    let source = path.display().to_string();
    let unreadable = || format!("cannot read {source}");
    let bytes = read_file(fs, path, CONFIG_BYTES_MAX).with_context(unreadable)?;
    Ok(Properties::load(&text::decode(&bytes).with_context(unreadable)?, &source, sets)?)
}

/// Runs a server: starts logging, calls `serve` with the config, logs any fatal error, and returns the exit code.
pub fn run<C>(loaded: anyhow::Result<(NodeProgram, C)>, serve: impl FnOnce(C) -> anyhow::Result<()>) -> ExitCode {
    let mut logs_to_stderr = true;
    let is_config_wrong = loaded.is_err();
    let is_controller = loaded.as_ref().is_ok_and(|(program, _)| program.role == NodeKind::Controller);
    let notifying = service::start(if is_controller { CONTROLLER_TIMEOUT } else { BROKER_TIMEOUT });

    let started = loaded.and_then(|(program, config)| {
        let program = PROGRAM.get_or_init(|| program);
        logs_to_stderr = program.start_log()?;
        Ok((program, config))
    });
    let _last_lines = log::start();

    let result = started.and_then(|(program, config)| {
        for warning in &program.warnings {
            if warning.is_unsafe {
                tracing::warn!(event = "config.unsafe", "{warning}")
            } else {
                tracing::warn!(event = "config.ignored", "{warning}")
            }
        }
        notifying.context("cannot start the thread that notifies the service manager")?;
        let _last_audit_lines = program.start_audit_trail()?;
        let formatted = program.data_dirs.iter().filter(|dir| dir.join(meta_properties::FILE_NAME).exists());
        formatted.for_each(|dir| RealFs::close_to_others(dir));
        serve(config)
    });

    let Err(error) = result else {
        service::on_ended(None);
        return ExitCode::SUCCESS;
    };

    // A config error has one line per problem, and each is logged separately.
    for problem in format!("{error:#}").lines() {
        tracing::error!(event = "node.failed", "{problem}");
        if !logs_to_stderr {
            eprint!("{}", log::line(Level::ERROR, "node.failed", problem));
        }
    }
    service::on_ended(Some(format!("failed: {error:#}")));

    let needs_operator =
        is_config_wrong || REFUSES_RESTART.load(Ordering::Relaxed) || error.chain().any(is_wrong_directory);
    if needs_operator && service::is_managed() { ExitCode::from(EXIT_CONFIG) } else { ExitCode::FAILURE }
}

/// Returns true if `error` is a `meta.properties` problem other than an I/O error, such as a data directory that is
/// unformatted or belongs to another node. A restart cannot fix those.
fn is_wrong_directory(error: &(dyn std::error::Error + 'static)) -> bool {
    error.downcast_ref().is_some_and(|error| !matches!(error, MetaPropertiesError::Io { .. }))
}

/// Marks this process's fatal error as one after which the service manager must not restart it.
pub fn refuse_restart() {
    REFUSES_RESTART.store(true, Ordering::Relaxed);
}

/// Reports that a node has recovered its data and bound its listeners, and now waits only for other nodes.
///
/// `check` supplies the readiness that is sent to the service manager, and must not block. The call is ignored unless
/// `role` is the role that the process was started as.
pub fn on_started(role: NodeKind, check: impl Fn() -> Readiness + Send + 'static) {
    if NodeProgram::current().is_some_and(|program| program.role == role) {
        service::on_started(check);
    }
}

impl NodeProgram {
    /// Returns the node that was passed to [`run`], or `None` in a process that does not call it, such as
    /// `odradek dev`, a test or a simulation.
    pub(crate) fn current() -> Option<&'static Self> {
        PROGRAM.get()
    }

    /// Sets up the log's format and destination, and writes the startup lines. Returns true if the log goes to standard
    /// error.
    fn start_log(&self) -> anyhow::Result<bool> {
        let huge_pages = memory::refuse_huge_pages();
        if let Ok(format) = self.logging.format.parse() {
            log::set_format(format);
        }

        let output = Output::stderr().context("cannot start the thread that writes the log")?;
        let file = self.logging.file.as_deref().map(|path| self.open_log_file(path)).transpose()?;
        let is_stderr = file.as_ref().is_none_or(LogFile::is_stderr);
        if let Some(file) = file {
            output.redirect(file);
        }

        output.line(self.heading(|text| log::line(Level::INFO, "node.started", text)).as_bytes());
        if let Err(error) = huge_pages {
            let message = format!("huge pages cannot be disabled, so this process will use more memory: {error}");
            output.line(log::line(Level::WARN, "node.huge_pages", &message).as_bytes());
        }
        Ok(is_stderr)
    }

    fn open_log_file(&self, path: &str) -> anyhow::Result<LogFile> {
        let limits = LogFileLimits { file_bytes_max: self.logging.file_bytes_max, files_max: self.logging.files_max };
        let heading = || {
            let first_line = |text: &str| log::line(Level::INFO, "node.log_continued", text);
            Self::current().map(|program| program.heading(first_line)).unwrap_or_default()
        };
        LogFile::open(Path::new(path), limits, heading).with_context(|| {
            format!("cannot open {path} (odradek.logging.file); its directory must exist and be writable")
        })
    }

    fn start_audit_trail(&self) -> anyhow::Result<Option<AuditGuard>> {
        let LoggingConfig { audit_file: Some(path), audit_file_bytes_max, audit_files_max, file, .. } = &self.logging
        else {
            return Ok(None);
        };
        anyhow::ensure!(file.as_ref() != Some(path), "odradek.audit.file and odradek.logging.file must differ");

        let limits = LogFileLimits { file_bytes_max: *audit_file_bytes_max, files_max: *audit_files_max };
        let started = audit::start(Path::new(path), limits);
        anyhow::ensure!(
            !started.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock),
            "another running node writes its audit log to {path}; give each node an odradek.audit.file of its own"
        );
        started.map(Some).with_context(|| {
            format!("cannot open {path} (odradek.audit.file); its directory must exist and be writable")
        })
    }

    /// Returns the header lines of each log file: the version, the node ID and the non-default settings.
    fn heading(&self, first_line: fn(&str) -> String) -> String {
        let role = self.role;
        let id = self.node_id;
        let pid = std::process::id();
        let mut first = format!("odradek-{role} {}, node {id}, pid {pid}", version::text());
        if let LoggingConfig { file: Some(_), file_bytes_max, files_max, .. } = self.logging {
            first += &format!("; this log keeps {files_max} files of {} KiB", file_bytes_max / 1024);
        }
        let settings: Vec<String> = self.settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let settings = format!("settings that differ from the defaults: {}", settings.join(" "));
        first_line(&first) + &log::line(Level::INFO, "node.settings", &settings)
    }
}

/// Installs the signal handlers, and returns the `Shutdown` that SIGTERM and SIGINT trigger.
///
/// The handlers run on a dedicated thread, so that SIGQUIT works even if all workers hang.
pub async fn handle_signals(world: &World) -> anyhow::Result<Shutdown> {
    let shutdown = Shutdown::new();
    let (installed, installation) = oneshot::channel();
    let task_world = world.clone();
    let output = Output::stderr()?;
    world.spawn_isolated("signals", async move {
        match NodeSignals::install() {
            Ok(signals) => {
                early_signals::release();
                let _ = installed.send(Ok(shutdown.clone()));
                signals.serve(&task_world, &output, &shutdown).await;
            }
            Err(error) => drop(installed.send(Err(error))),
        }
    });
    installation.await?.context("cannot install the signal handlers")
}

struct NodeSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    quit: Signal,
}

impl NodeSignals {
    fn install() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    async fn serve(mut self, world: &World, output: &Output, shutdown: &Shutdown) {
        let write = |message: &str| output.line(log::line(Level::INFO, "node.signal", message).as_bytes());
        let stop = |name: &str| {
            write(&format!("received {name}: stopping"));
            // `deploy/cluster` recognises a stopping node by this thread's name.
            let _ = rustix::thread::set_name(c"stopping");
            service::on_stopping();
            stop_waiting_for_ports();
            shutdown.cancel();
        };

        loop {
            tokio::select! {
                biased;
                _ = self.terminate.recv() => stop("SIGTERM"),
                _ = self.interrupt.recv() => stop("SIGINT"),
                _ = self.hangup.recv() => {
                    output.reopen();
                    audit::reopen();
                    write("received SIGHUP: reopened odradek.logging.file, if it is set");
                }
                _ = self.quit.recv() => {
                    write("received SIGQUIT: the state of all tasks follows, and the node continues");
                    for line in process::describe_tasks(world) {
                        output.line(log::line(Level::INFO, "node.task", &line).as_bytes());
                    }
                }
            }
        }
    }
}
