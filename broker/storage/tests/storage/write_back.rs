//! Steady write-back: what it promises, and what its failure does.

use std::io;
use std::path::Path;
use std::sync::Arc;

use odradek_broker_storage::{Log, LogConfig, Recovery};
use odradek_common::Offset;
use odradek_common::fs::{self, File, Fs, OpenMode, RealFs};

use crate::support::{Home, NOW, append, batch};

/// A disk that fails each write-back.
#[derive(Debug)]
struct FailingFs;

#[derive(Debug)]
struct FailingFile(Arc<dyn File>);

impl fs::FsLayer for FailingFs {
    fn beneath(&self) -> &dyn Fs {
        &RealFs
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(FailingFile(RealFs.open(path, mode)?)))
    }
}

impl fs::FileLayer for FailingFile {
    fn beneath(&self) -> &dyn File {
        &*self.0
    }

    fn write_back(&self, _: u64) -> io::Result<bool> {
        Err(io::Error::other("a bad sector"))
    }
}

/// A log with two full pieces.
fn filled(home: &Home) -> Log {
    let mut log = home.open(&LogConfig::default(), Recovery::NEW);
    log.log_dir().write_backs.on_due(|| ());
    let batch = batch(1, 1_000_000, NOW);
    for _ in 0..9 {
        append(&mut log, &batch).expect("appended");
    }
    log
}

#[test]
fn a_write_back_moves_no_recovery_point() {
    let home = Home::real();
    let log = filled(&home);
    assert_eq!(log.log_dir().write_back(&*home.fs, 8).expect("written"), 2);
    assert_eq!(log.log_dir().write_back(&*home.fs, 8).expect("written"), 0);
    assert_eq!(log.recovery_point(), Offset(0));
}

#[test]
fn a_failed_write_back_takes_the_directory_offline() {
    let mut home = Home::real();
    home.fs = Arc::new(FailingFs);
    let mut log = filled(&home);
    assert!(log.log_dir().write_back(&*home.fs, 8).is_err());
    assert!(log.log_dir().failure().is_some());
    assert!(log.flush(NOW).is_err());
}
