//! The command of `odradek dev -- COMMAND`.
//!
//! It runs as if the shell had started it: with the same terminal, process group, umask and limits. This process adopts the orphans
//! among its descendants, and ends them after the command. A daemon has a session of its own, and stays.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use super::cluster::DevCluster;
use odradek_client::error::ClientError;
use odradek_client::target::{ClusterAddresses, joined};
use odradek_node::World;
use odradek_terminal::output;
use rustix::fs::Mode;
use rustix::process::{self, Pid, Resource, Rlimit, Signal, WaitOptions};

use super::signals::{DevSignals, SignalMask};
use crate::failed;

/// The statuses of a shell.
const CANNOT_RUN: i32 = 126;
const NOT_FOUND: i32 = 127;

/// Each signal for the processes that the command leaves behind, with the wait for their end.
const ENDING: [(Signal, Duration); 2] =
    [(Signal::TERM, Duration::from_secs(2)), (Signal::KILL, Duration::from_secs(1))];
const ENDING_PAUSE: Duration = Duration::from_millis(5);

/// Variables that would choose another cluster, or send its credentials to this one.
const OTHER_CLUSTER: [&str; 3] = ["ODRADEK_PROFILE", "ODRADEK_COMMAND_CONFIG", "COMMAND_CONFIG"];

pub fn status_of_signal(number: i32) -> i32 {
    128 + number
}

/// The settings of this process that the nodes change.
#[derive(Clone, Copy)]
pub struct InheritedSettings {
    umask: Mode,
    descriptors: Rlimit,
}

impl InheritedSettings {
    pub fn read() -> Self {
        let umask = process::umask(Mode::RWXG | Mode::RWXO);
        process::umask(umask);
        Self { umask, descriptors: process::getrlimit(Resource::Nofile) }
    }

    /// Runs in the new process, before `exec`.
    fn restore(&self, mask: &SignalMask, parent: Pid) -> io::Result<()> {
        process::umask(self.umask);
        process::setrlimit(Resource::Nofile, self.descriptors)?;
        // The allocator disables huge pages before `main` could read the setting.
        let _ = rustix::thread::disable_transparent_huge_pages(false);
        mask.restore();
        process::set_parent_process_death_signal(Some(Signal::TERM))?;
        // The parent may have been killed before that call.
        if process::getppid() == Some(parent) { Ok(()) } else { Err(ErrorKind::Interrupted.into()) }
    }
}

pub struct ChildCommand {
    command: Command,
    inherited: InheritedSettings,
}

impl ChildCommand {
    /// `words` is not empty.
    pub fn new(
        words: &[OsString],
        addresses: &ClusterAddresses,
        registry: Option<&str>,
        inherited: InheritedSettings,
    ) -> Self {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        for (name, list) in [("BOOTSTRAP", &addresses.brokers), ("ADMIN", &addresses.controllers)] {
            command.env(name, joined(list)).env(format!("ODRADEK_{name}"), joined(list));
        }
        if let Some(urls) = registry {
            command.env("SCHEMA_REGISTRY", urls).env("ODRADEK_SCHEMA_REGISTRY", urls);
        }
        for name in OTHER_CLUSTER {
            command.env_remove(name);
        }
        Self { command, inherited }
    }

    /// Returns the exit status. Call this on the main thread: the command is signalled when the thread that started it ends.
    ///
    /// # Errors
    /// The cluster has failed. The command is ended then.
    pub async fn run(
        mut self,
        world: &World,
        cluster: &mut DevCluster,
        signals: &mut DevSignals,
    ) -> Result<i32, ClientError> {
        let inherited = self.inherited;
        let mask = signals.inherited_mask;
        let parent = process::getpid();
        // A shell that replaced itself by this program may have left children of its own.
        let strangers = children();
        // Without this, orphans go to init, as those of any command do.
        let _ = process::set_child_subreaper(Some(parent));
        // SAFETY: the closure makes only system calls. It takes no lock and allocates nothing.
        #[allow(unsafe_code)]
        unsafe {
            self.command.pre_exec(move || inherited.restore(&mask, parent));
        }
        let child = match self.command.spawn() {
            Ok(child) => Pid::from_child(&child),
            Err(error) => {
                let is_missing = error.kind() == ErrorKind::NotFound;
                let problem = if is_missing { "command not found".to_owned() } else { error.to_string() };
                output::note(&format!("{}: {problem}", self.command.get_program().display()));
                return Ok(if is_missing { NOT_FOUND } else { CANNOT_RUN });
            }
        };
        let status = tokio::select! {
            biased;
            status = forward_signals(child, signals) => Ok(status),
            error = cluster.failure() => Err(failed(error)),
        };
        end_orphans(world, &strangers).await;
        status
    }
}

/// Returns the command's status. Its id cannot pass to another process before, because only this function reaps it.
async fn forward_signals(child: Pid, signals: &mut DevSignals) -> i32 {
    loop {
        let received = signals.next().await;
        if received.number == libc::SIGCHLD {
            while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
                if pid == child {
                    return status.exit_status().or(status.terminating_signal().map(status_of_signal)).unwrap_or(1);
                }
            }
        } else if let Some(signal) = Signal::from_named_raw(received.number).filter(|_| !received.is_from_keyboard) {
            let _ = process::kill_process(child, signal);
        }
    }
}

/// The children of an ended orphan become orphans in turn, so the list is read again until it is empty.
async fn end_orphans(world: &World, strangers: &[Pid]) {
    for (signal, timeout) in ENDING {
        let deadline = world.instant() + timeout;
        let mut signalled = Vec::new();
        while world.instant() < deadline {
            let orphans: Vec<Pid> = children().into_iter().filter(|pid| !strangers.contains(pid)).collect();
            if orphans.is_empty() {
                return;
            }
            for pid in orphans {
                if !signalled.contains(&pid) {
                    let _ = process::kill_process(pid, signal);
                    signalled.push(pid);
                }
            }
            world.sleep(ENDING_PAUSE).await;
        }
    }
}

/// Reaps the ended children of this process, and lists the others that share its session.
fn children() -> Vec<Pid> {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => break,
            // There is no child.
            Err(_) => return Vec::new(),
        }
    }
    let (Some((_, session)), Ok(entries)) = (parent_and_session("self"), std::fs::read_dir("/proc")) else {
        return Vec::new();
    };
    let own = process::getpid().as_raw_pid();
    // In a new namespace of processes, /proc may still show the ids of the outer one.
    if std::fs::read_link("/proc/self").ok() != Some(own.to_string().into()) {
        return Vec::new();
    }
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let pids = names.filter_map(|name| Some((Pid::from_raw(name.parse().ok()?)?, parent_and_session(&name)?)));
    pids.filter(|(_, found)| *found == (own, session)).map(|(pid, _)| pid).collect()
}

/// `proc_pid_stat(5)` defines the fields. The name before them may contain any byte.
fn parent_and_session(process: &str) -> Option<(i32, i32)> {
    let stat = std::fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    Some((fields.get(1)?.parse().ok()?, fields.get(3)?.parse().ok()?))
}
