//! Finds the terminal at which a person can answer a question.
//!
//! Only the terminal's foreground process group may read from it. In a script, `timeout` runs its command in another
//! group, although the script waits for it in the foreground. Such a command joins the script's group while it asks.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;

use rustix::process::{Pid, Signal, setpgid};

pub struct Terminal {
    pub file: File,
    /// The process group to which this process returns when the terminal is dropped.
    own_group: Option<Pid>,
}

impl Terminal {
    /// Returns `None` if there is no terminal, or if the command is a shell's background job, which reading from the
    /// terminal would suspend.
    pub fn open() -> Option<Self> {
        let Ok(file) = File::options().read(true).write(true).open("/dev/tty") else {
            // `su -c` takes the controlling terminal away, but leaves the standard streams connected to it.
            if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
                return None;
            }
            return Some(Self { file: io::stdin().as_fd().try_clone_to_owned().ok()?.into(), own_group: None });
        };

        // `getpgrp` is only called after `tcgetpgrp` has succeeded, because rustix cannot represent process group 0,
        // which a process has after entering a PID namespace.
        let foreground = rustix::termios::tcgetpgrp(&file).ok()?;
        let own = rustix::process::getpgrp();
        if own == foreground {
            return Some(Self { file, own_group: None });
        }
        if !is_started_by_script_in(foreground) {
            return None;
        }
        setpgid(None, Some(foreground)).ok()?;
        Some(Self { file, own_group: Some(own) })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if self.own_group.is_some() {
            // This fails only if the group has no members left, and then nobody signals it.
            let _ = setpgid(None, self.own_group);
        }
    }
}

/// Returns true if this process descends from one in the `foreground` group, and no shell with job control lies
/// between. Such a shell would have given the terminal to a command that it waits for.
fn is_started_by_script_in(foreground: Pid) -> bool {
    let own = ProcessStatus::read("self");
    let ancestors = std::iter::successors(own, |process| ProcessStatus::read(&process.parent)).skip(1);
    ancestors.take_while(|process| !process.controls_jobs).any(|process| process.group == foreground.as_raw_pid())
}

/// Some fields of `proc_pid_stat(5)`.
struct ProcessStatus {
    parent: String,
    group: i32,
    /// True if the process ignores or catches SIGTSTP, as a shell with job control must.
    controls_jobs: bool,
}

impl ProcessStatus {
    fn read(pid: &str) -> Option<Self> {
        let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The second field is the program's name in parentheses, and may contain anything.
        let fields = Vec::from_iter(text.rsplit_once(')')?.1.split_whitespace());
        let field = |number: usize| fields.get(number - 3).copied();
        let handled = field(33)?.parse::<u64>().ok()? | field(34)?.parse::<u64>().ok()?;
        Some(Self {
            parent: field(4)?.to_owned(),
            group: field(5)?.parse().ok()?,
            controls_jobs: handled & (1 << (Signal::TSTP.as_raw() - 1)) != 0,
        })
    }
}
