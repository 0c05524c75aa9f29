//! Replays the journal at a start after a crash, before any log is opened.
//!
//! 1. The links of all partition directories are listed, and the frames of their runs are read.
//! 2. The entries of each link are written to its segment. They are written even if the page cache has the same bytes,
//!    because it also keeps those whose write-back has failed.
//! 3. The segments are synced, and only then are the links and the journal removed. A crash before that repeats the
//!    replay.
//!
//! A link stays if its log may lack entries, because the journal is missing, corrupt or another run's, or because the
//! segment ends before an entry. Log recovery reports such a log as incomplete.
//!
//! If a log's files are inaccessible, the journal may have the only copy of its records. The replay then fails and keeps
//! the journal, unless the page cache has survived and can be synced instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use odradek_common::fs::{File, Fs, OpenMode, is_full};
use odradek_common::seeded_bugs::{Bug, active};

use super::frame::{self, FrameHeader};
use super::link::{self, JournalLink, LinkId};
use super::{FILES, if_present, remove_files};
use crate::error::{OPENING, READING, StorageError};
use crate::log_dir::LogDir;
use crate::names::parse_partition;

/// Adjacent entries are written together up to this size.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// Where an entry's bytes are in the journal, and where they belong in its segment.
#[derive(Clone, Copy, Debug)]
struct FoundEntry {
    sequence: u64,
    half: u8,
    position: u64,
    len: u32,
    segment_position: u64,
}

/// The intact frames of one run.
#[derive(Debug, Default)]
struct RunFrames {
    newest: Option<FrameHeader>,
    sequences: Vec<u64>,
}

/// The content of a journal's files.
#[derive(Debug, Default)]
struct StoredJournal {
    halves: Vec<Arc<dyn File>>,
    /// False if a half is missing or has unreadable blocks, where the newest frames may have been.
    is_readable: bool,
    runs: BTreeMap<u64, RunFrames>,
    entries: BTreeMap<LinkId, Vec<FoundEntry>>,
}

/// Replays the journal of `dir`, unless the last shutdown was clean, and removes it.
pub(crate) fn replay(fs: &dyn Fs, dir: &LogDir, was_clean: bool) -> Result<(), StorageError> {
    let mut halves = Vec::new();
    for path in FILES.map(|name| dir.path.join(name)) {
        halves.extend(dir.guard(OPENING, || path.clone(), if_present(fs.open(&path, OpenMode::Read)))?);
    }
    let links = if was_clean { Vec::new() } else { list_links(fs, dir, !halves.is_empty())? };
    if !links.is_empty() {
        let stored = dir.guard(READING, || dir.path.join(FILES[0]), StoredJournal::read(halves, &links))?;
        write_back(fs, dir, &stored, links)?;
    }
    remove_files(fs, dir)
}

fn list_links(fs: &dyn Fs, dir: &LogDir, has_journal: bool) -> Result<Vec<JournalLink>, StorageError> {
    let mut links = Vec::new();
    let entries = dir.guard("listing", || dir.path.clone(), fs.read_dir(&dir.path))?;
    for entry in entries.iter().filter(|entry| entry.is_dir) {
        let path = dir.path.join(&entry.name);
        match fs.read_dir(&path) {
            Ok(files) => {
                let found = files.iter().filter_map(|file| link::parse(&file.name));
                links.extend(found.map(|(base, id)| JournalLink::new(&path, base, id)));
            }
            Err(error) if has_journal && parse_partition(&entry.name).is_some() => {
                skip_inaccessible(fs, dir, path, &error)?;
            }
            Err(_) => {}
        }
    }
    Ok(links)
}

/// Fails unless the records of the log at `path` can be made durable without access to its files.
fn skip_inaccessible(fs: &dyn Fs, dir: &LogDir, path: PathBuf, error: &io::Error) -> Result<(), StorageError> {
    if !is_full(error) && dir.has_cache_mark(fs) && dir.sync_file_system()? {
        return Ok(());
    }
    let remedy = "its last records may be only in the journal, which is kept until this is repaired or moved away";
    Err(dir.error("replaying the journal into", path, &io::Error::new(error.kind(), format!("{error}; {remedy}"))))
}

fn write_back(fs: &dyn Fs, dir: &LogDir, stored: &StoredJournal, links: Vec<JournalLink>) -> Result<(), StorageError> {
    let intact = BTreeSet::from_iter(stored.runs.keys().copied().filter(|run| stored.is_intact(*run)));
    let mut complete = Vec::new();
    let mut bytes = 0;
    for link in links {
        let reason = match stored.write_entries(fs, &link) {
            Ok(Some(written)) if intact.contains(&link.id.run) => {
                bytes += written;
                complete.push(Arc::new(link));
                continue;
            }
            Ok(Some(_)) => "the journal is missing or corrupt, or does not belong to it".to_owned(),
            Ok(None) => "it ends before the point where the journal continues".to_owned(),
            Err(error) => {
                skip_inaccessible(fs, dir, link.segment_path(), &error)?;
                error.to_string()
            }
        };
        tracing::error!(
            event = "journal.not_replayed", recurring = %dir.path.display(),
            "the last records of {} cannot be restored from the journal: {reason}", link.segment_path().display()
        );
        // What has been written must outlive the journal. An error of only this log's files shows when it is opened.
        if link.sync_segment(fs, dir, None).is_err() {
            dir.check()?;
        }
    }

    if active(Bug::ReplayNotSynced) {
        link::remove(fs, dir, &complete, false)?;
    } else {
        link::release(fs, dir, &complete)?;
    }
    tracing::info!(
        event = "journal.replayed",
        segments = complete.len(),
        bytes,
        "replayed the journal of {}",
        dir.path.display()
    );
    Ok(())
}

impl StoredJournal {
    fn read(halves: Vec<Arc<dyn File>>, links: &[JournalLink]) -> io::Result<Self> {
        let mut stored = Self { is_readable: halves.len() == FILES.len(), ..Self::default() };
        stored.entries.extend(links.iter().map(|link| (link.id, Vec::new())));
        let runs = BTreeSet::from_iter(links.iter().map(|link| link.id.run));

        for (half, file) in (0..).zip(&halves) {
            let visit = |header: FrameHeader, entries: &[frame::StoredEntry]| {
                let frames = stored.runs.entry(header.run).or_default();
                frames.sequences.push(header.sequence);
                if frames.newest.is_none_or(|newest| header.sequence > newest.sequence) || active(Bug::FormerLapCounts)
                {
                    frames.newest = Some(header);
                }
                for &frame::StoredEntry { link, segment_position, position, len } in entries {
                    if let Some(found) = stored.entries.get_mut(&LinkId { run: header.run, number: link }) {
                        found.push(FoundEntry { sequence: header.sequence, half, position, len, segment_position });
                    }
                }
            };
            let is_readable = frame::scan(&**file, |run| runs.contains(&run), visit)?;
            stored.is_readable &= is_readable;
        }

        for (id, entries) in &mut stored.entries {
            let needed = stored.runs.get(&id.run).and_then(RunFrames::needed);
            entries.retain(|entry| needed.as_ref().is_some_and(|needed| needed.contains(&entry.sequence)));
            entries.sort_unstable_by_key(|entry| entry.sequence);
        }
        Ok(Self { halves, ..stored })
    }

    /// Returns true if the journal has every frame of this run that is still needed.
    fn is_intact(&self, run: u64) -> bool {
        let Some((frames, needed)) = self.runs.get(&run).and_then(|frames| Some((frames, frames.needed()?))) else {
            return false;
        };
        let found = BTreeSet::from_iter(frames.sequences.iter().filter(|sequence| needed.contains(sequence)));
        let has_all = needed.end().checked_sub(*needed.start()) == (found.len() as u64).checked_sub(1);
        (self.is_readable && has_all) || active(Bug::JournalRotIgnored)
    }

    /// Writes the link's entries to its segment, unless retention has deleted it. Returns the number of bytes, or
    /// `None` if the segment ends before an entry.
    fn write_entries(&self, fs: &dyn Fs, link: &JournalLink) -> io::Result<Option<u64>> {
        let Some(segment) = if_present(fs.open(&link.segment_path(), OpenMode::ReadWrite))? else { return Ok(Some(0)) };
        let mut len = segment.len()?;
        let mut entries = self.entries.get(&link.id).into_iter().flatten().peekable();
        let mut total = 0;
        let mut bytes = Vec::new();
        while let Some(start) = entries.peek().map(|entry| entry.segment_position) {
            if start > len {
                return Ok(None);
            }
            bytes.clear();
            while bytes.len() < WRITE_BYTES_MAX
                && let Some(entry) = entries.next_if(|entry| entry.segment_position == start + bytes.len() as u64)
            {
                let half = self.halves.get(usize::from(entry.half)).expect("an entry is in a half that was read");
                let filled = bytes.len();
                bytes.resize(filled + entry.len as usize, 0);
                half.read_exact_at(bytes.split_at_mut(filled).1, entry.position)?;
            }
            match segment.write_all_at(&[IoSlice::new(&bytes)], start) {
                // With copy-on-write, even the same bytes need space, and a killed broker must start on a full disk.
                Err(error) if is_full(&error) && has_bytes(&*segment, &bytes, start) => {}
                written => written?,
            }
            len = len.max(start + bytes.len() as u64);
            total += bytes.len() as u64;
        }
        Ok(Some(total))
    }
}

fn has_bytes(segment: &dyn File, bytes: &[u8], position: u64) -> bool {
    let mut found = vec![0; bytes.len()];
    segment.read_exact_at(&mut found, position).is_ok() && found == bytes
}

impl RunFrames {
    /// Returns the sequence numbers of the frames that no checkpoint has covered.
    fn needed(&self) -> Option<std::ops::RangeInclusive<u64>> {
        self.newest.map(|newest| newest.first_needed..=newest.sequence)
    }
}
