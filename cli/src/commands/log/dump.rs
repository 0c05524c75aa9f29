//! `odradek log dump`: prints the contents of log files.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_broker_storage::files::{self, BatchEntry, BatchFile, FileDamage, FileKind};
use odradek_broker_storage::{checkpoints, verify};
use odradek_client::error::ClientError;
use odradek_common::Offset;
use odradek_common::fs::{Fs, read_file};
use odradek_records::DECOMPRESSED_BYTES_MAX;
use odradek_remote::ObjectKind;
use odradek_schemas::internal::InternalTopic;
use odradek_terminal::output;

use super::super::Context;
use super::decoders;
use super::objects::{self, ChunkRow, ObjectRow};
use super::printer::RowPrinter;
use super::rows::{BatchRow, CheckpointRow, ControlRow, DamageRow, FileEntry, RecordRow, pairs};
use crate::args::LogDumpArgs;

/// How long to wait before reading an invalid batch again, in case a running broker is still writing it.
const WRITE_TIME: Duration = Duration::from_millis(100);

/// The size limit for `meta.properties`, `partition.metadata` and the clean shutdown marker, far above their real
/// sizes.
const SMALL_BYTES_MAX: u64 = 1 << 20;

pub fn execute(context: &Context, command: &LogDumpArgs) -> Result<(), ClientError> {
    let fs = &*context.world.fs;
    let mut printer = RowPrinter::new(context.output);
    let mut dump = FileDumper { fs, command, printer: &mut printer, damaged: 0 };
    for path in &command.paths {
        let objects = dump.objects(path);
        for (path, kind) in &objects {
            dump.object(path, *kind)?;
        }
        if objects.is_empty() {
            let found = dump.files(path)?;
            if let Some((segment, _)) = found.iter().find(|(_, kind)| matches!(kind, FileKind::Log { .. }))
                && let Ok(Some(link)) = files::journal_link(fs, &segment.with_file_name("."))
            {
                eprintln!("odradek: {} {}", link.display(), files::JOURNALED);
            }
            for (path, kind) in found {
                dump.file(&path, kind)?;
            }
        }
    }

    let damaged = dump.damaged;
    printer.flush()?;
    match damaged {
        0 => Ok(()),
        1 => Err(ClientError::failed("one place is corrupt; `odradek log verify` shows what a broker does about it")),
        many => Err(ClientError::failed(format!(
            "{many} places are corrupt; `odradek log verify` shows what a broker does about them"
        ))),
    }
}

struct FileDumper<'a> {
    fs: &'a dyn Fs,
    command: &'a LogDumpArgs,
    printer: &'a mut RowPrinter,
    /// The number of corrupt places that have been reported so far.
    damaged: usize,
}

impl FileDumper<'_> {
    fn files(&self, path: &Path) -> Result<Vec<(PathBuf, FileKind)>, ClientError> {
        match self.fs.read_dir(path) {
            Ok(_) => {
                let log_dir = match verify::is_partition_dir(self.fs, path) {
                    Ok(true) => path.parent().unwrap_or(path),
                    _ => path,
                };
                if verify::is_in_use(self.fs, log_dir).unwrap_or(false) {
                    eprintln!(
                        "odradek: {} is in use: unfinished writes of the broker may look truncated",
                        log_dir.display()
                    );
                }

                let found = files::list(self.fs, path).map_err(|error| ClientError::of_path(path, error))?;
                if found.is_empty() {
                    return Err(ClientError::failed(format!("{}: the directory has no log files", path.display())));
                }
                Ok(found)
            }
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => match FileKind::of(path) {
                Some(kind) => Ok(vec![(path.to_owned(), kind)]),
                None => Err(ClientError::usage(format!(
                    "{}: not a log file by its name; the command reads .log, .index, .timeindex, .txnindex, .snapshot and \
                     .checkpoint files, those of a log directory, and .segment, .manifest and .page objects",
                    path.display()
                ))),
            },
            Err(error) => Err(ClientError::of_path(path, error)),
        }
    }

    /// Returns the tiered storage objects at `path`, which may be a file or a directory. The result is empty if `path`
    /// is or contains a local log file.
    fn objects(&self, path: &Path) -> Vec<(PathBuf, ObjectKind)> {
        let paths = match self.fs.read_dir(path) {
            Ok(entries) => entries.into_iter().filter(|one| !one.is_dir).map(|one| path.join(one.name)).collect(),
            Err(_) => vec![path.to_owned()],
        };
        if paths.iter().any(|path| FileKind::of(path).is_some()) {
            return Vec::new();
        }
        paths.into_iter().filter_map(|path| objects::kind_of(&path).map(|kind| (path, kind))).collect()
    }

    fn object(&mut self, path: &Path, kind: ObjectKind) -> Result<(), ClientError> {
        self.printer.begin(&path.display().to_string())?;
        // A segment file that a repair has set aside has the same suffix as a remote segment, but no footer.
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if ["lost-", "replaced-", "truncated-"].iter().any(|prefix| name.starts_with(prefix)) {
            return self.batches(path, false, u64::MAX);
        }
        if kind == ObjectKind::Segment {
            return self.tiered_segment(path);
        }

        let Some(manifest) = self.intact(path, objects::read_manifest(self.fs, path, kind))? else { return Ok(()) };
        for page in &manifest.pages {
            self.printer.row(&ObjectRow::of_page(page))?;
        }
        for segment in &manifest.segments {
            if self.wants(segment.start, Offset(segment.end.0.saturating_sub(1))) {
                self.printer.row(&ObjectRow::of_segment(segment))?;
            }
        }
        Ok(())
    }

    fn tiered_segment(&mut self, path: &Path) -> Result<(), ClientError> {
        // The batches can be read even if the footer is corrupt.
        let Some(footer) = self.intact(path, objects::read_footer(self.fs, path))? else {
            return self.batches(path, false, u64::MAX);
        };

        let end = footer.chunks.last().map_or(0, |chunk| chunk.position.saturating_add(chunk.bytes.into()));
        self.batches(path, false, end)?;
        for chunk in &footer.chunks {
            if self.wants(chunk.start, Offset(chunk.end.0.saturating_sub(1))) {
                self.printer.row(&ChunkRow::new(chunk))?;
            }
        }
        for txn in footer.aborted {
            if self.wants(txn.first_offset, txn.last_offset) {
                FileEntry::Aborted(txn).print(self.printer)?;
            }
        }
        Ok(())
    }

    /// Returns the result of reading a file. If the file is corrupt, prints a row about that and returns `None`, so
    /// that the dump continues.
    fn intact<T>(&mut self, path: &Path, read: io::Result<T>) -> Result<Option<T>, ClientError> {
        match read {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => self.damage(None, &error).map(|()| None),
            result => result.map(Some).map_err(|error| ClientError::of_path(path, error)),
        }
    }

    /// Returns true if the offsets `first..=last` overlap the range selected by `--from` and `--to`.
    fn wants(&self, first: Offset, last: Offset) -> bool {
        self.command.from.is_none_or(|from| last.0 >= from) && self.command.to.is_none_or(|to| first.0 < to)
    }

    fn file(&mut self, path: &Path, kind: FileKind) -> Result<(), ClientError> {
        self.printer.begin(&path.display().to_string())?;
        let read = match kind {
            FileKind::Log { .. } => return self.batches(path, false, u64::MAX),
            FileKind::MetadataSnapshot { .. } => return self.batches(path, true, u64::MAX),
            FileKind::OffsetIndex { base } => files::read_offset_index(self.fs, path, base).map(|index| {
                let rows =
                    index.entries.into_iter().filter(|entry| self.wants(Offset(entry.offset), Offset(entry.offset)));
                (rows.map(FileEntry::Offset).collect(), index.torn_bytes)
            }),
            FileKind::TimeIndex { base } => files::read_time_index(self.fs, path, base).map(|index| {
                let rows = index.entries.into_iter().filter(|entry| self.wants(entry.offset, entry.offset));
                (rows.map(FileEntry::Time).collect(), index.torn_bytes)
            }),
            FileKind::TxnIndex { .. } => files::read_txn_index(self.fs, path).map(|index| {
                let rows = index.entries.into_iter().filter(|txn| self.wants(txn.first_offset, txn.last_offset));
                (rows.map(FileEntry::Aborted).collect(), index.torn_bytes)
            }),
            FileKind::ProducerSnapshot { .. } => files::read_producer_snapshot(self.fs, path)
                .map(|producers| (producers.into_iter().map(FileEntry::Producer).collect(), 0)),
            FileKind::LeaderEpochs => files::read_leader_epochs(self.fs, path)
                .map(|epochs| (epochs.into_iter().map(FileEntry::Epoch).collect::<Vec<_>>(), 0)),
            FileKind::Offsets => checkpoints::read_offsets(self.fs, path).map(|offsets| {
                let rows = offsets.into_iter().map(|(partition, offset)| CheckpointRow {
                    topic: partition.topic,
                    partition: partition.partition.0,
                    offset: offset.0,
                });
                (rows.map(FileEntry::Checkpoint).collect(), 0)
            }),
            FileKind::PartitionMetadata | FileKind::MetaProperties | FileKind::CleanShutdown => {
                read_file(self.fs, path, SMALL_BYTES_MAX).map(|bytes| (pairs(kind, &bytes), 0))
            }
        };

        let Some((entries, torn_bytes)) = self.intact::<(Vec<FileEntry>, usize)>(path, read)? else { return Ok(()) };
        for entry in &entries {
            entry.print(self.printer)?;
        }
        match torn_bytes {
            0 => Ok(()),
            torn => self.damage(None, &format!("{torn} bytes follow the last whole entry")),
        }
    }

    fn damage(&mut self, position: Option<u64>, what: &impl ToString) -> Result<(), ClientError> {
        self.damaged += 1;
        self.printer.row(&DamageRow { position, damage: what.to_string() })
    }

    /// Prints the record batches of a file, up to the byte position `end`.
    fn batches(&mut self, path: &Path, is_snapshot: bool, end: u64) -> Result<(), ClientError> {
        let failed = |error| ClientError::of_path(path, error);
        let decoder = match decoders::of_file(self.command.decoders, path) {
            None if is_snapshot && !self.command.decoders.no_decoder => Some(InternalTopic::Metadata),
            decoder => decoder,
        };
        let file = BatchFile::open(self.fs, path).map_err(failed)?.until(end);

        for found in file.batches(0) {
            let found = match found {
                Ok(found) => found,
                Err(FileDamage::Io(error)) => return Err(failed(error)),
                Err(FileDamage::Batch { position, .. })
                    if !self.has_successor(path) && file.is_unwritten_from(position).map_err(failed)? =>
                {
                    output::note(&format!("{}: only zeros follow byte {position}", path.display()));
                    break;
                }
                Err(FileDamage::Batch { position, .. }) if self.was_being_written(path, position) => break,
                Err(FileDamage::Batch { position, error }) => return self.damage(Some(position), &error),
            };

            if self.command.max_bytes.is_some_and(|max| found.position >= max) {
                break;
            }
            let header = &found.header;
            if !self.wants(header.base_offset, header.last_offset()) {
                continue;
            }
            if found.crc.is_err() && self.was_being_written(path, found.position) {
                break;
            }

            self.printer.row(&BatchRow::new(&found))?;
            if let Err(error) = found.crc {
                self.damage(Some(found.position), &error)?;
            } else if self.command.records {
                self.records(path, &file, &found, decoder)?;
            }
        }
        Ok(())
    }

    /// Returns true unless `path` is the last log segment in its directory. Only that segment may end with preallocated
    /// zeros.
    fn has_successor(&self, path: &Path) -> bool {
        let Some(FileKind::Log { base: own }) = FileKind::of(path) else { return true };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let beside = files::list(self.fs, dir).unwrap_or_default();
        beside.iter().any(|(_, kind)| matches!(kind, FileKind::Log { base } if *base > own))
    }

    /// Returns true if the invalid batch at `position` is no longer invalid after a short wait, which means that a
    /// running broker was writing it. Always returns false once any corruption has been reported.
    fn was_being_written(&self, path: &Path, position: u64) -> bool {
        if self.damaged > 0 {
            return false;
        }
        std::thread::sleep(WRITE_TIME);
        let Ok(file) = BatchFile::open(self.fs, path) else { return false };
        // The broker may have rolled the segment meanwhile, which truncates the preallocated zeros.
        let is_trimmed = file.len() == position;
        is_trimmed || file.batches(position).next().is_some_and(|found| found.is_ok_and(|found| found.crc.is_ok()))
    }

    fn records(
        &mut self,
        path: &Path,
        file: &BatchFile,
        found: &BatchEntry,
        decoder: Option<InternalTopic>,
    ) -> Result<(), ClientError> {
        let batch = file.read(found).map_err(|error| ClientError::of_path(path, error))?;
        let records = match batch.records(DECOMPRESSED_BYTES_MAX) {
            Ok(records) => records,
            Err(error) => return self.damage(Some(found.position), &error),
        };

        for record in records {
            let record = match record {
                Ok(record) => record,
                Err(error) => return self.damage(Some(found.position), &error),
            };
            if !self.wants(record.offset, record.offset) {
                continue;
            }
            if found.header.attributes.is_control() {
                self.printer.below(&ControlRow::new(&record))?;
            } else {
                self.printer.below(&RecordRow::new(&record, decoder))?;
            }
        }
        Ok(())
    }
}
