//! The ways in which the cases damage a segment.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use odradek_tests::Cluster;
use odradek_tests::wire::batches;

use crate::remote::tiering::files;

/// All but the last one strike the segment's second batch.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    FlippedBit,
    /// It covers the end of that batch and the header of the next one.
    ZeroedBlock,
    /// No checksum covers this bit.
    BaseOffset,
    MissingSegment,
}

impl Damage {
    pub const ALL: [Self; 4] = [Self::FlippedBit, Self::ZeroedBlock, Self::BaseOffset, Self::MissingSegment];

    pub fn name(self) -> &'static str {
        match self {
            Self::FlippedBit => "flipped-bit",
            Self::ZeroedBlock => "zeroed-block",
            Self::BaseOffset => "base-offset",
            Self::MissingSegment => "missing-segment",
        }
    }

    /// Writes in place, so that a running broker's open file and page cache have the damage too.
    pub fn apply(self, segment: &Path) -> anyhow::Result<()> {
        let bytes = fs::read(segment)?;
        let stored = batches(&bytes).with_context(|| segment.display().to_string())?;
        let [first, second, ..] = stored[..] else { anyhow::bail!("{} has too few batches", segment.display()) };
        let start = first.bytes.len();
        let end = start + second.bytes.len();
        match self {
            Self::FlippedBit => overwrite(segment, end - 10, &[bytes[end - 10] ^ 8]),
            Self::ZeroedBlock => overwrite(segment, end - 20, &vec![0; 512.min(bytes.len() - (end - 20))]),
            Self::BaseOffset => overwrite(segment, start + 5, &[bytes[start + 5] ^ 0x10]),
            Self::MissingSegment => {
                for extension in ["index", "timeindex"] {
                    // A short segment has no index files.
                    let _ = fs::remove_file(segment.with_extension(extension));
                }
                Ok(fs::remove_file(segment)?)
            }
        }
    }
}

pub fn overwrite(segment: &Path, position: usize, bytes: &[u8]) -> anyhow::Result<()> {
    Ok(OpenOptions::new().write(true).open(segment)?.write_all_at(bytes, position as u64)?)
}

/// The files of a replica's segments, the active one last.
pub fn segments(cluster: &Cluster, broker: i32, topic: &str, partition: i32) -> anyhow::Result<Vec<PathBuf>> {
    files(&cluster.broker(broker).partition_dir(&format!("{topic}-{partition}")), "log")
}
