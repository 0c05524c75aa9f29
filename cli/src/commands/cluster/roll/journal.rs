//! Persists the progress of a rolling restart in a file, from which the next run resumes.
//!
//! Each cluster has one file, named after its cluster ID. A node's step is written before its restart command starts,
//! so that it survives even if this process is killed. A lock file prevents two rolls of one cluster from running at
//! once, provided that they use the same state directory.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use odradek_client::error::ClientError;
use odradek_client::target::profiles::user_dirs;
use odradek_client::text::input::read_text;
use odradek_common::fs::RealFs;
use odradek_terminal::output::{counted, quote};
use serde::{Deserialize, Serialize};

use crate::args::cluster::{RollArgs, RollRole};
use crate::secrets::StagedFile;

const FORMAT_VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The maximum age of saved progress that is resumed without `--resume`. Older progress may belong to an earlier
/// upgrade that used the same command.
const AGE_MAX_MS: i64 = 24 * 3_600_000;

#[derive(Serialize, Deserialize, Default)]
struct RollProgress {
    version: u32,
    command: String,
    /// When the last run started, in milliseconds since the Unix epoch.
    run_at_ms: i64,
    /// The progress of each node whose restart has begun, by node ID.
    steps: BTreeMap<i32, RollStep>,
}

#[derive(Serialize, Deserialize, Clone)]
pub struct RollStep {
    pub role: RollRole,
    pub stage: StepStage,
    /// The broker's incarnation ID: that of the old process until the step is done, and then that of the new one.
    /// `None` for a controller, or if the step was begun by a different roll, whose restart must not count for this
    /// one.
    pub incarnation: Option<String>,
    /// How long the finished step took. `None` if it is unfinished, or if the node had already restarted when the roll
    /// was resumed.
    pub duration_ms: Option<u64>,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum StepStage {
    /// The restart command is about to run, or may already have run.
    Begun,
    /// The restart command has succeeded, and the node's old process has exited or no longer serves.
    Stopped,
    Done,
}

pub struct RollJournal {
    path: PathBuf,
    progress: RollProgress,
    /// Holds the lock file. `None` in a dry run, which writes nothing.
    _lock: Option<File>,
}

impl RollJournal {
    pub fn open(args: &RollArgs, cluster_id: &str, now_ms: i64) -> Result<Self, ClientError> {
        let dir = args.state_dir.clone().or_else(|| user_dirs().get_state_home());
        let dir = dir
            .ok_or_else(|| ClientError::usage("HOME is not set; name a directory for the progress with --state-dir"))?;
        let name = cluster_id.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-', "_");
        let path = dir.join(format!("roll-{name}.json"));
        let lock = (!args.dry_run).then(|| lock(&dir, &path.with_extension("lock"))).transpose()?;
        let mut progress = if args.start_over || !path.exists() { RollProgress::default() } else { read(&path)? };
        if !args.resume {
            progress.check_same_roll(args.command.as_deref(), now_ms)?;
        }
        progress.command = args.command.clone().unwrap_or_default();
        progress.run_at_ms = now_ms;
        progress.version = FORMAT_VERSION;
        Ok(Self { path, progress, _lock: lock })
    }

    pub fn step(&self, id: i32) -> Option<&RollStep> {
        self.progress.steps.get(&id)
    }

    pub fn steps(&self) -> impl Iterator<Item = &RollStep> + Clone {
        self.progress.steps.values()
    }

    pub fn record(&mut self, id: i32, step: RollStep) -> Result<(), ClientError> {
        self.progress.steps.insert(id, step);
        self.save()
    }

    /// Removes the nodes `ids` of a completed roll from the journal, and deletes the file if it is then empty. Entries
    /// for other nodes, from an unfinished roll that selected more nodes, are kept.
    pub fn finish(&mut self, ids: &[i32]) -> Result<(), ClientError> {
        self.progress.steps.retain(|id, _| !ids.contains(id));
        if !self.progress.steps.is_empty() {
            return self.save();
        }
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(&self.path, &error)),
            _ => Ok(()),
        }
    }

    fn save(&self) -> Result<(), ClientError> {
        let text =
            serde_json::to_string_pretty(&self.progress).map_err(|error| ClientError::failed(error.to_string()))?;
        StagedFile::write(&self.path, &text)?.publish()
    }
}

impl RollProgress {
    /// Fails if the saved progress has restarted nodes but belongs to a different roll, meaning one with another
    /// command or more than a day old. Its restarts must not count for this roll unless the user gives `--resume`.
    fn check_same_roll(&mut self, command: Option<&str>, now_ms: i64) -> Result<(), ClientError> {
        let difference = if command.is_some_and(|command| command != self.command) {
            format!("with another command, {}", quote(&self.command))
        } else if now_ms.saturating_sub(self.run_at_ms) > AGE_MAX_MS {
            "more than a day ago".to_owned()
        } else {
            return Ok(());
        };
        let restarted = self.steps.values().filter(|step| step.stage != StepStage::Begun).count();
        if restarted > 0 {
            return Err(ClientError::failed(format!(
                "an unfinished roll has restarted {} {difference}; add --resume to leave them out, or --start-over to restart \
                 them again",
                counted(restarted, "node")
            )));
        }
        self.steps.values_mut().for_each(|step| step.incarnation = None);
        Ok(())
    }
}

fn lock(dir: &Path, path: &Path) -> Result<File, ClientError> {
    let file = fs::create_dir_all(dir).and_then(|()| File::create(path)).map_err(|error| unusable(dir, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(ClientError::failed("another roll of this cluster is running; wait for it to finish"))
        }
        Err(TryLockError::Error(error)) => Err(unusable(path, &error)),
    }
}

fn read(path: &Path) -> Result<RollProgress, ClientError> {
    let problem = match serde_json::from_str::<RollProgress>(&read_text(&RealFs, path, FILE_BYTES_MAX)?) {
        Ok(progress) if progress.version == FORMAT_VERSION => return Ok(progress),
        Ok(progress) => format!("has version {}", progress.version),
        Err(error) => format!("is corrupt ({error})"),
    };
    Err(ClientError::failed(format!("the progress in {} {problem}; --start-over begins a new roll", path.display())))
}

fn unusable(path: &Path, error: &io::Error) -> ClientError {
    ClientError::failed(format!(
        "{}: {error}; name another directory for the progress with --state-dir",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        const GOLDEN: &str = concat!(
            r#"{"version":1,"command":"restart","run_at_ms":5,"steps":{"#,
            r#""1":{"role":"broker","stage":"done","incarnation":"x","duration_ms":7},"#,
            r#""2":{"role":"combined","stage":"begun","incarnation":null,"duration_ms":null},"#,
            r#""101":{"role":"controller","stage":"stopped","incarnation":null,"duration_ms":null}}}"#
        );
        let progress: RollProgress = serde_json::from_str(GOLDEN).expect("readable");
        assert_eq!(progress.version, FORMAT_VERSION);
        assert_eq!(serde_json::to_string(&progress).expect("writable"), GOLDEN);
    }
}
