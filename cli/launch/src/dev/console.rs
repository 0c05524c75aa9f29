//! Runs the web console beside a development cluster, for `odradek dev --console`.
//!
//! The console is a separate binary, and so a child process. It receives SIGTERM if this process is killed.

use std::fs::Permissions;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use odradek_client::error::ClientError;
use odradek_common::config::HostPort;
use odradek_terminal::output;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::child::{InheritedSettings, OTHER_CLUSTER};
use super::signals::SignalMask;
use super::{DevArgs, ReadyReport};
use crate::console_program;

const DEFAULT_PORT: u16 = 9191;
/// The subdirectory of `--dir` for the console's history, alarms and log.
const SUBDIR: &str = "console";
/// How long the console has to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running console. Dropping it stops the process.
pub struct DevConsole {
    child: Child,
    /// True once this process stops the console, whose exit is then expected.
    is_stopping: Arc<AtomicBool>,
    /// The directory is removed only after `drop` has stopped the process.
    _temporary: Option<TempDir>,
}

impl DevConsole {
    /// Starts the console, and returns it with its URL once it listens. Call this on the main thread, because the
    /// console receives SIGTERM when the thread that spawned it exits.
    pub(super) async fn start(
        args: &DevArgs,
        cluster: &ReadyReport,
        inherited: InheritedSettings,
        mask: SignalMask,
    ) -> Result<(Self, String), ClientError> {
        let (dir, temporary) = match &cluster.directory {
            Some(dir) => (dir.join(SUBDIR), None),
            None => {
                let private = Permissions::from_mode(0o700);
                let created = tempfile::Builder::new().prefix("odradek-console-").permissions(private).tempdir();
                let dir =
                    created.map_err(|error| ClientError::failed(format!("{error}; set TMPDIR, or give --dir")))?;
                (dir.path().to_owned(), Some(dir))
            }
        };

        let program = console_program::path();
        let mut command = Command::new(&program);
        command.args(["--name", "dev", "--bootstrap", &cluster.bootstrap, "--admin", &cluster.admin]);
        command.arg("--listen").arg(listen_address(args).to_string()).arg("--dir").arg(&dir);
        if args.host.parse::<IpAddr>().is_err() {
            command.args(["--allow-host", &args.host]);
        }
        let mut exit_note = "the console has exited, but the cluster keeps running".to_owned();
        if !args.verbose {
            let log = dir.join("log");
            command.arg("--log-file").arg(&log);
            exit_note = format!("{exit_note}; the console's log is {}", log.display());
        }
        for name in OTHER_CLUSTER.into_iter().chain(["SCHEMA_REGISTRY", "ODRADEK_SCHEMA_REGISTRY"]) {
            command.env_remove(name);
        }
        // Ctrl-C must not reach the console directly, because a wrapped command may survive it.
        command.process_group(0);
        inherited.pass_to(&mut command, mask);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let child = child.map_err(|error| console_program::start_failure(&program, &error))?;

        let mut console = Self { child, is_stopping: Arc::default(), _temporary: temporary };
        let url = console.read_url(exit_note).await?;
        Ok((console, url))
    }

    /// Waits for the console's only line of output, which ends with its URL. Prints `exit_note` if the console later
    /// exits by itself.
    async fn read_url(&mut self, exit_note: String) -> Result<String, ClientError> {
        let pipe = self.child.stdout.take().expect("standard output is a pipe");
        let is_stopping = self.is_stopping.clone();
        let (sender, first_line) = oneshot::channel();
        std::thread::Builder::new().name("console".to_owned()).spawn(move || {
            let mut lines = BufReader::new(pipe).lines().map_while(Result::ok);
            let Some(line) = lines.next() else { return };
            let _ = sender.send(line);

            // Wait for the end of the pipe, not for the process, which may be reaped along with a command's orphans.
            lines.for_each(drop);
            if !is_stopping.load(Ordering::SeqCst) {
                output::note(&exit_note);
            }
        })?;

        let url = first_line.await.ok().and_then(|line| Some(line.rsplit_once(' ')?.1.to_owned()));
        url.ok_or_else(|| ClientError::failed("the console did not start; leave out --console to run without it"))
    }
}

impl Drop for DevConsole {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);

        // An error means that the console has exited and was reaped together with a command's orphans. Its PID may then
        // belong to another process.
        let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
        if is_running(&mut self.child) {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while is_running(&mut self.child) {
            if Instant::now() >= deadline {
                let _ = self.child.kill();
            }
            std::thread::sleep(STOP_POLL_INTERVAL);
        }
    }
}

/// Chooses the console's usual port, or a free one if that is taken, with `--port 0`, or with a command.
fn listen_address(args: &DevArgs) -> HostPort {
    let wants_default = args.port != Some(0) && args.command.is_empty();
    let has_default = wants_default && TcpListener::bind((args.host.as_str(), DEFAULT_PORT)).is_ok();
    HostPort { host: args.host.clone(), port: if has_default { DEFAULT_PORT } else { 0 } }
}
