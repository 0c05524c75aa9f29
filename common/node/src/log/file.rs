//! Rotating files for a node's application log or audit log: `FILE` is the current file, `FILE.1` the previous one, and
//! so on.
//!
//! Apart from a redirected standard error, only the thread of `Output` writes them. `odradek report` reads the
//! application log backwards, a page at a time, while the node may be rotating it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use odradek_common::fs::{Fs, RealFs};
use serde::{Deserialize, Serialize};

/// The upper bound of `odradek.logging.files.max`.
const FILES_MAX: u32 = 1000;
/// The permissions of new log files, before the umask. Logs name users, topics and addresses, so others cannot read them.
const FILE_MODE: u32 = 0o640;
const PAGE_BYTES: u64 = 512 * 1024;

/// The size limits of the log files.
#[derive(Clone, Copy, Debug)]
pub struct LogFileLimits {
    pub file_bytes_max: u64,
    /// The number of files to keep, including the current one. At least 2.
    pub files_max: u32,
}

/// A log file that rotates itself.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    limits: LogFileLimits,
    /// The open file. If it is `None`, the next write opens it.
    file: Option<File>,
    /// Returns the header lines that are written at the start of each new file after a rotation or reopening.
    heading: fn() -> String,
    /// True if standard error is redirected to this file. It is then redirected again after each rotation, so that a
    /// crash message is kept.
    is_stderr: bool,
    /// The number of lines deleted by rotation since [`Self::take_deleted_lines`], or `None` if they are not counted.
    deleted_lines: Option<u64>,
}

impl LogFile {
    /// Opens a file for appending, and deletes rotated files above the limit.
    pub fn open(path: &Path, limits: LogFileLimits, heading: fn() -> String) -> io::Result<Self> {
        Self::open_with(path, limits, heading, None)
    }

    /// Like [`Self::open`], for an audit log, whose deleted lines are counted.
    pub(super) fn open_trail(path: &Path, limits: LogFileLimits) -> io::Result<Self> {
        Self::open_with(path, limits, String::new, Some(0))
    }

    /// Locks an audit log until the result is dropped, because two nodes that shared it would rotate each other's file
    /// away. The lock is on `FILE.lock`, which rotation never renames. A terminal or a pipe is not locked. Fails with
    /// `WouldBlock` if the lock is taken.
    pub(super) fn lock_trail(path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(None);
        }
        // Create the file first, because a symbolic link can be resolved only if its target exists.
        append_to(path)?;
        RealFs.lock(&resolved(path).with_added_extension("lock")).map(Some)
    }

    fn open_with(
        path: &Path,
        limits: LogFileLimits,
        heading: fn() -> String,
        deleted_lines: Option<u64>,
    ) -> io::Result<Self> {
        let file = append_to(path)?;
        let own = rustix::fs::fstat(&file)?;
        let stderr = rustix::fs::fstat(io::stderr());
        let is_stderr = stderr.is_ok_and(|stderr| (stderr.st_dev, stderr.st_ino) == (own.st_dev, own.st_ino));
        let path = resolved(path);
        let mut log = Self { path, limits, file: Some(file), heading, is_stderr, deleted_lines };

        for number in limits.files_max..FILES_MAX {
            let lines = log.lines_of(number);
            if fs::remove_file(numbered(&log.path, number)).is_err() {
                break;
            }
            log.count_deleted(lines);
        }
        Ok(log)
    }

    pub(super) fn take_deleted_lines(&mut self) -> u64 {
        self.deleted_lines.as_mut().map_or(0, std::mem::take)
    }

    /// Counts the lines in the file with this rotation number. Returns 0 if deleted lines are not being counted.
    fn lines_of(&self, number: u32) -> u64 {
        let file = self.deleted_lines.and_then(|_| File::open(numbered(&self.path, number)).ok());
        file.map_or(0, |file| BufReader::new(file).split(b'\n').map_while(Result::ok).count() as u64)
    }

    fn count_deleted(&mut self, lines: u64) {
        self.deleted_lines = self.deleted_lines.map(|earlier| earlier + lines);
    }

    /// Returns true if standard error is also redirected to this file.
    pub fn is_stderr(&self) -> bool {
        self.is_stderr
    }

    /// Closes the file. The next write reopens the path, which may be a different file by then.
    pub(super) fn close(&mut self) {
        self.file = None;
    }

    /// Appends whole lines, rotating first if they would exceed the file size limit.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let metadata = self.current()?.metadata()?;
        // Terminals and pipes have no size.
        if metadata.is_file() {
            if metadata.nlink() == 0 {
                // The file was deleted. Writing on would use disk space for lines that cannot be read.
                self.close();
            } else if metadata.len() + lines.len() as u64 > self.limits.file_bytes_max {
                self.rotate()?;
            }
        }
        write_whole(self.current()?, lines)
    }

    fn current(&mut self) -> io::Result<&mut File> {
        let file = self.file.take().map_or_else(|| self.reopen(), Ok)?;
        Ok(self.file.insert(file))
    }

    fn reopen(&self) -> io::Result<File> {
        let mut file = append_to(&self.path)?;
        if self.is_stderr {
            // A failure is harmless: only a crash message would go to the previous file.
            let _ = rustix::stdio::dup2_stderr(&file);
        }
        if file.metadata()?.len() == 0 {
            write_whole(&mut file, (self.heading)().as_bytes())?;
        }
        Ok(file)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let oldest = self.limits.files_max - 1;
        // The oldest file is deleted only if the next newer file exists and is renamed over it.
        let mut deleted = if numbered(&self.path, oldest - 1).exists() { self.lines_of(oldest) } else { 0 };
        let shift = |to: u32| match fs::rename(numbered(&self.path, to - 1), numbered(&self.path, to)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        };

        if (1..self.limits.files_max).rev().try_for_each(shift).is_err() {
            // A rename failed, for example because the directory is not writable. Truncate the current file instead, to
            // respect the size limit and keep the newest lines.
            deleted = self.lines_of(0);
            self.current()?.set_len(0)?;
        }

        self.count_deleted(deleted);
        // Closing first frees a descriptor for the new file, in case the process has run out of them.
        self.close();
        Ok(())
    }
}

/// Appends `lines`, and truncates the file back on failure, so that a full disk leaves no partial line.
fn write_whole(file: &mut File, lines: &[u8]) -> io::Result<()> {
    let len = file.metadata()?.len();
    file.write_all(lines).inspect_err(|_| drop(file.set_len(len)))
}

fn append_to(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?;
    // A shell's redirection or an older version may have created the file. One of another user keeps its mode.
    if file.metadata()?.is_file() {
        let _ = RealFs.exclude_others(path);
    }
    Ok(file)
}

/// Resolves symbolic links, so that rotation renames a link's target instead of the link.
fn resolved(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    if number == 0 { path.to_owned() } else { path.with_added_extension(number.to_string()) }
}

/// A position in the log files. It stays valid when its file is renamed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogCursor {
    inode: u64,
    offset: u64,
}

/// Consecutive bytes of one log file. They may begin and end inside a line.
#[derive(Debug, Default)]
pub struct LogPage {
    pub bytes: Vec<u8>,
    /// The position of the page's first byte. `None` if the page is empty because no older bytes exist.
    pub start: Option<LogCursor>,
}

/// Reads the page of the log files that ends at `before`, or the newest page if `before` is `None`.
pub fn read_log_page(path: &Path, mut before: Option<LogCursor>) -> io::Result<LogPage> {
    let path = resolved(path);
    let finished = before.filter(|cursor| cursor.offset == 0).map(|cursor| cursor.inode);

    for path in (0..FILES_MAX).map(|number| numbered(&path, number)).filter(|path| path.is_file()) {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result?,
        };
        let metadata = file.metadata()?;
        let inode = metadata.ino();
        let len = metadata.len();
        if before.is_some_and(|cursor| cursor.inode != inode) {
            continue;
        }

        let end = before.take().map_or(len, |cursor| cursor.offset.min(len));
        // If a rotation happens during this loop, the file that was already read in full reappears under the next
        // number.
        if end > 0 && finished != Some(inode) {
            let offset = end.saturating_sub(PAGE_BYTES);
            let mut bytes = vec![0; (end - offset) as usize];
            file.read_exact_at(&mut bytes, offset)?;
            return Ok(LogPage { bytes, start: Some(LogCursor { inode, offset }) });
        }
    }
    Ok(LogPage::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each file has room for the heading and two lines of two bytes.
    fn small_log(path: &Path, files_max: u32, lines: &str) -> LogFile {
        let limits = LogFileLimits { file_bytes_max: 6, files_max };
        let mut log = LogFile::open(path, limits, || "H\n".to_owned()).expect("opened");
        lines.bytes().for_each(|line| log.append(&[line, b'\n']).expect("written"));
        log
    }

    fn contents(path: &Path) -> Vec<String> {
        (0..9).filter_map(|n| fs::read_to_string(numbered(path, n)).ok()).map(|text| text.replace('\n', "")).collect()
    }

    #[test]
    fn files_stay_within_the_limits_and_begin_with_the_heading() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.log");
        small_log(&path, 3, "abcdefgh");
        assert_eq!(contents(&path), ["Hh", "Hfg", "Hde"]);
        let mut log = small_log(&path, 2, "i");
        assert_eq!(contents(&path), ["Hhi", "Hfg"]);
        fs::remove_file(&path).expect("deleted");
        log.append(b"j\n").expect("written");
        assert_eq!(contents(&path), ["Hj", "Hfg"]);
    }

    #[test]
    fn a_file_that_cannot_be_renamed_stays_within_its_limit() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        fs::create_dir(numbered(&path, 1)).expect("created");
        small_log(&path, 2, "abcd");
        assert_eq!(contents(&path), ["Hd"]);
    }

    #[test]
    fn pages_continue_across_a_rotation() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let old: Vec<u8> = (0..PAGE_BYTES + 7).map(|n| n as u8).collect();
        fs::write(&path, &old).expect("written");
        let mut log = small_log(&path, 9, "ab");
        let mut all = Vec::new();
        let mut before = None;
        while let LogPage { bytes, start: Some(start) } = read_log_page(&path, before).expect("read") {
            (all, before) = ([bytes, all].concat(), Some(start));
            log.append(b"x\ny\n").expect("written");
        }
        assert!(all == [&old[..], b"H\na\nb\n"].concat());
    }
}
