//! What a disk in memory holds: files and names as readers see them, what of both is durable, and the changes between the
//! two.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use odradek_common::rng::Rng;
use odradek_common::time::Timestamp;

use crate::{Fault, Operation};

/// Disks write whole sectors of this size, in bytes.
pub const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Node {
    Dir,
    File(u64),
}

#[derive(Clone)]
pub enum NameChange {
    Link(PathBuf, Node),
    Unlink(PathBuf),
    Rename(PathBuf, PathBuf),
}

pub enum ContentChange {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

#[derive(Default)]
pub struct Inode {
    pub content: Vec<u8>,
    pub durable: Vec<u8>,
    /// Changes since the last sync, oldest first.
    pub pending: Vec<ContentChange>,
    pub modified: Option<Timestamp>,
    pub has_cache_mark: bool,
}

#[derive(Default)]
pub struct DiskState {
    pub names: BTreeMap<PathBuf, Node>,
    pub durable_names: BTreeMap<PathBuf, Node>,
    pub pending_names: Vec<NameChange>,
    pub inodes: BTreeMap<u64, Inode>,
    pub next_inode: u64,
    /// The number of crashes. Handles and locks of an older life are void.
    pub life: u64,
    /// Of all files. A copy and a loss of power draw another one.
    pub identity: Option<u64>,
    pub locks: BTreeSet<PathBuf>,
    pub capacity_bytes: Option<u64>,
    pub fault: Option<Fault>,
    pub clock: Option<Box<dyn Fn() -> Option<Timestamp> + Send>>,
    pub mutations: u64,
    pub is_damaged: bool,
    pub power_off_after: Option<u64>,
}

impl ContentChange {
    pub fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write(at, data) => write(bytes, *at, data),
            Self::SetLen(len) => bytes.resize(*len, 0),
        }
    }
}

pub fn write(bytes: &mut Vec<u8>, at: usize, data: &[u8]) {
    let end = at + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    if let Some(range) = bytes.get_mut(at..end) {
        range.copy_from_slice(data);
    }
}

fn rename(names: &mut BTreeMap<PathBuf, Node>, from: &Path, to: &Path) {
    let moved: Vec<PathBuf> = names
        .range(from.to_path_buf()..)
        .map(|(path, _)| path.clone())
        .take_while(|path| path.starts_with(from))
        .collect();
    for path in moved {
        if let (Some(node), Ok(rest)) = (names.remove(&path), path.strip_prefix(from)) {
            let target = if rest.as_os_str().is_empty() { to.to_path_buf() } else { to.join(rest) };
            names.insert(target, node);
        }
    }
}

impl NameChange {
    pub fn apply(&self, names: &mut BTreeMap<PathBuf, Node>) {
        match self {
            Self::Link(path, node) => {
                for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
                    names.entry(parent.to_path_buf()).or_insert(Node::Dir);
                }
                names.insert(path.clone(), *node);
            }
            Self::Unlink(path) => {
                names.retain(|name, _| !name.starts_with(path));
            }
            Self::Rename(from, to) => rename(names, from, to),
        }
    }

    pub fn is_in(&self, dir: &Path) -> bool {
        match self {
            Self::Link(path, _) | Self::Unlink(path) => path.parent() == Some(dir),
            Self::Rename(from, to) => from.parent() == Some(dir) || to.parent() == Some(dir),
        }
    }
}

impl DiskState {
    pub fn check(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        if operation.is_mutation() {
            self.mutations += 1;
            if self.is_off() {
                return Err(io::Error::other("the power is off"));
            }
        }
        match self.fault.as_mut().and_then(|fault| fault(operation, path)) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    pub fn now(&self) -> Option<Timestamp> {
        self.clock.as_ref()?()
    }

    pub fn is_off(&self) -> bool {
        self.power_off_after.is_some_and(|limit| self.mutations > limit)
    }

    pub fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.pending_names.push(change);
    }

    /// The length of all files that have a name.
    pub fn used_bytes(&self) -> u64 {
        let named = self.names.values().filter_map(|node| if let Node::File(id) = node { Some(id) } else { None });
        named.filter_map(|id| self.inodes.get(id)).map(|inode| inode.content.len() as u64).sum()
    }

    pub fn room(&self) -> Option<u64> {
        self.capacity_bytes.map(|capacity| capacity.saturating_sub(self.used_bytes()))
    }
}

/// Applies what a power failure leaves of one unsynced change.
pub fn tear(change: &ContentChange, durable: &mut Vec<u8>, rng: &mut dyn Rng) {
    match (rng.below(3), change) {
        (0, _) => {}
        (1, ContentChange::Write(at, data)) => {
            // Each sector reached the disk, or did not.
            let mut start = 0;
            while start < data.len() {
                let end = ((at + start) / SECTOR_BYTES + 1) * SECTOR_BYTES - at;
                let end = end.min(data.len());
                if rng.below(2) == 0 {
                    write(durable, at + start, data.get(start..end).unwrap_or_default());
                }
                start = end;
            }
        }
        _ => change.apply(durable),
    }
}
