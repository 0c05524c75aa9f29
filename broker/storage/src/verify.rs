//! Offline verification: checks the files of log directories that no broker is using, and reports what the next start
//! will do about each problem.
//!
//! 1. A directory: its identity, and whether its checkpoints are readable and within the logs.
//! 2. A partition ([`partition`](mod@partition)): its leader epochs, producer snapshots, and the sequence of its
//!    segments.
//! 3. A segment ([`segment`]): the checksum of every batch, and each index entry against the batches.
//!
//! Everything is read with the log's own parsers, and nothing is written. Corruption is reported as a [`Problem`]. A
//! [`Finding::Note`] is only informative, for example that the last process was killed. The described actions of the
//! next start must match [`crate::recovery`].

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod indexes;
mod location;
mod partition;
mod segment;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use odradek_common::fs::Fs;
use odradek_common::meta_properties::{FILE_NAME as META_PROPERTIES, MetaProperties};
use odradek_common::{Offset, TopicPartition};

use crate::checkpoints::{self, CLEAN_SHUTDOWN, HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS};
use crate::log_dirs::{LOCK, parse_kept};
use crate::names::{DELETE_SUFFIX, FUTURE_SUFFIX, KAFKAS_METADATA_DIR, STRAY_SUFFIX, parse_partition};

/// How many similar problems in one file are reported individually. A corrupt index could otherwise produce one per
/// entry.
const REPORTED_MAX: usize = 10;

/// Corrupt or inconsistent data that the offline verification has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub file: PathBuf,
    /// The byte position in the file, if the problem has one.
    pub position: Option<u64>,
    pub offset: Option<Offset>,
    pub what: String,
    /// What the next start of a broker on this directory will do.
    pub at_next_start: String,
}

/// One item of the offline verification's report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    Problem(Problem),
    /// Something unusual that does not count as a problem.
    Note {
        file: PathBuf,
        what: String,
    },
}

/// Options that control how thorough the offline verification is.
#[derive(Clone, Copy, Debug, Default)]
pub struct VerifyOptions {
    /// Whether to decompress all batches and check their individual records.
    pub records: bool,
}

/// How much data the offline verification has checked, and how many problems it has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerifySummary {
    pub directories: u64,
    pub partitions: u64,
    pub segments: u64,
    pub batches: u64,
    /// The number of records according to the batch headers, or counted individually with [`VerifyOptions::records`].
    pub records: u64,
    /// The total size of the checked batches.
    pub bytes: u64,
    pub index_entries: u64,
    pub producer_snapshots: u64,
    pub problems: u64,
}

/// Returns true if an Odradek or Kafka process holds the lock of this log directory.
pub fn is_in_use(fs: &dyn Fs, dir: &Path) -> io::Result<bool> {
    fs.is_locked(&dir.join(LOCK))
}

/// Returns true if `dir` is a partition's directory rather than one of `log.dirs`.
pub fn is_partition_dir(fs: &dyn Fs, dir: &Path) -> io::Result<bool> {
    let is_named_so = dir.file_name().and_then(|name| name.to_str()).and_then(parse_partition).is_some();
    Ok(is_named_so && !fs.exists(&dir.join(META_PROPERTIES))?)
}

/// Verifies one directory of `log.dirs` with all its partitions, and passes each finding to `sink`.
///
/// # Errors
///
/// Fails if a file or directory cannot be read.
pub fn log_dir(
    fs: &dyn Fs,
    dir: &Path,
    options: VerifyOptions,
    sink: &mut dyn FnMut(Finding),
) -> io::Result<VerifySummary> {
    let mut verifier = Verifier { fs, options, checked: VerifySummary::default(), sink };
    verifier.log_dir(dir)?;
    Ok(verifier.checked)
}

/// Verifies one partition's directory against the checkpoints of its log directory, and passes each finding to `sink`.
///
/// # Errors
///
/// Fails if a file or directory cannot be read.
pub fn partition(
    fs: &dyn Fs,
    dir: &Path,
    options: VerifyOptions,
    sink: &mut dyn FnMut(Finding),
) -> io::Result<VerifySummary> {
    let mut verifier = Verifier { fs, options, checked: VerifySummary::default(), sink };
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let standing = if fs.exists(&parent.join(META_PROPERTIES))? {
        verifier.checkpoints(parent)?
    } else {
        verifier.note(dir, "is not inside a log directory: there are no checkpoints to compare with".to_owned());
        KnownOffsets::default()
    };
    verifier.partition(dir, &standing)?;
    Ok(verifier.checked)
}

/// Content of a log directory's checkpoint files.
#[derive(Debug, Default)]
struct KnownOffsets {
    clean: bool,
    recovery_points: BTreeMap<TopicPartition, Offset>,
    high_watermarks: BTreeMap<TopicPartition, Offset>,
    log_starts: BTreeMap<TopicPartition, Offset>,
}

struct Verifier<'a> {
    fs: &'a dyn Fs,
    options: VerifyOptions,
    checked: VerifySummary,
    sink: &'a mut dyn FnMut(Finding),
}

impl Verifier<'_> {
    fn note(&mut self, file: &Path, what: String) {
        (self.sink)(Finding::Note { file: file.to_owned(), what });
    }

    fn problem(&mut self, problem: Problem) {
        self.checked.problems += 1;
        (self.sink)(Finding::Problem(problem));
    }

    /// Reports a problem that concerns a whole file rather than a position in it.
    fn file_problem(&mut self, file: &Path, what: impl Into<String>, at_next_start: &str) {
        let what = what.into();
        let at_next_start = at_next_start.to_owned();
        self.problem(Problem { file: file.to_owned(), position: None, offset: None, what, at_next_start });
    }

    fn log_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.checked.directories += 1;
        let meta = dir.join(META_PROPERTIES);
        match MetaProperties::read(self.fs, dir) {
            Ok(Some(_)) => {}
            Ok(None) => self.file_problem(&meta, "is missing", "the broker refuses the directory"),
            // The error message starts with the file's path, which is stripped because the report shows it anyway.
            Err(error) => {
                let what = error.to_string();
                let prefix = format!("{}: ", meta.display());
                let what = what.strip_prefix(&prefix).unwrap_or(&what).to_owned();
                self.file_problem(&meta, what, "the broker refuses the directory");
            }
        }

        let checkpoints = self.checkpoints(dir)?;
        let mut found = Vec::new();
        for entry in self.fs.read_dir(dir)?.into_iter().filter(|entry| entry.is_dir) {
            let path = dir.join(&entry.name);
            if entry.name.ends_with(DELETE_SUFFIX) && entry.name.contains('.') {
                self.note(&path, "belongs to a deleted partition; the next start removes it".to_owned());
            } else if parse_kept(&entry.name).is_some() {
                self.note(&path, "belongs to a deleted topic that can be restored, and was not checked".to_owned());
            } else if entry.name.ends_with(STRAY_SUFFIX) || entry.name.ends_with(FUTURE_SUFFIX) {
                self.note(&path, "is left alone by a broker, and was not checked".to_owned());
            } else if entry.name == KAFKAS_METADATA_DIR {
                self.note(
                    &path,
                    "is the metadata of a Kafka cluster; brokers leave it alone, and it was not checked".to_owned(),
                );
            } else if let Some(partition) = parse_partition(&entry.name) {
                self.partition(&path, &checkpoints)?;
                found.push(partition);
            }
        }

        for partition in checkpoints.recovery_points.keys().filter(|partition| !found.contains(partition)) {
            let what = format!("names {partition}, which has no directory here");
            self.note(&dir.join(RECOVERY_POINTS), what);
        }
        Ok(())
    }

    fn checkpoints(&mut self, dir: &Path) -> io::Result<KnownOffsets> {
        let clean = checkpoints::read_clean_shutdown(self.fs, dir)?.is_some();
        if !clean {
            let what = "is missing: the last broker was killed, or never ran; the next start reads every log from \
                        its recovery point on";
            self.note(&dir.join(CLEAN_SHUTDOWN), what.to_owned());
        }
        Ok(KnownOffsets {
            clean,
            recovery_points: self.offsets(
                &dir.join(RECOVERY_POINTS),
                "every log is read from its start, unless the shutdown was clean",
            )?,
            high_watermarks: self
                .offsets(&dir.join(HIGH_WATERMARKS), "high watermarks start at 0 and are learnt again")?,
            log_starts: self
                .offsets(&dir.join(LOG_STARTS), "deleted records that share a segment with others reappear")?,
        })
    }

    fn offsets(&mut self, path: &Path, without: &str) -> io::Result<BTreeMap<TopicPartition, Offset>> {
        match checkpoints::read_offsets(self.fs, path) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let what = error.to_string();
                let prefix = format!("{} is corrupt: ", path.display());
                let what = what.strip_prefix(&prefix).unwrap_or(&what).to_owned();
                let copy = checkpoints::read_copy(self.fs, path)?;
                let outcome = if copy.is_empty() { without } else { "its copy is used" };
                self.file_problem(path, what, &format!("it is ignored: {outcome}"));
                Ok(copy)
            }
            result => result,
        }
    }
}

/// Limits the number of similar problems that are reported, and counts the others.
#[derive(Debug, Default)]
struct ReportLimit(usize);

impl ReportLimit {
    fn may_report(&mut self) -> bool {
        self.0 += 1;
        self.0 <= REPORTED_MAX
    }

    fn omitted(&self) -> usize {
        self.0.saturating_sub(REPORTED_MAX)
    }
}
