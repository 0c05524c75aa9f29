//! Tells a controller from a copy of its directory.
//!
//! A copy has the directory's id, and lacks the votes and entries that came after it was made. Raft is safe only if it takes no part.
//! Each start therefore adds a random id to its directory, and the other controllers remember the last start that they have met. A
//! process continues a member only if that start is one of its own, and if it found on its disk all that the member had promised.

use odradek_common::Uuid;
use odradek_common::seeded_bugs::{Bug, active};

/// A directory keeps the ids of this many starts. A controller that has missed more of them accepts any process.
pub const START_IDS_MAX: usize = 32;

/// What a directory holds durably: a vote or an entry of `term`, and that term's entries before the offset `end`.
///
/// Invariant: it never falls, because only a leader of a later term removes an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogPromise {
    pub term: u64,
    /// 0 without an entry of this term.
    pub end: u64,
}

/// The starts of one directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DirectoryStarts {
    pub count: u64,
    /// The newest first.
    pub ids: Vec<u64>,
}

impl DirectoryStarts {
    pub fn add(&mut self, id: u64) {
        self.count = self.count.saturating_add(1);
        self.ids.insert(0, id);
        self.ids.truncate(START_IDS_MAX);
    }
}

/// A running controller, as it describes itself in each message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControllerProcess {
    pub directory: Uuid,
    /// The newest is that of this process.
    pub starts: DirectoryStarts,
    /// The state of the directory at this start.
    pub opened: LogPromise,
    /// What this process has written.
    pub promised: LogPromise,
}

/// The last start of a directory that another controller has met.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownStart {
    pub number: u64,
    pub id: u64,
    /// The highest promise of that start and of those before it.
    pub promised: LogPromise,
}

/// The proof that a process runs on a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CopyEvidence {
    #[error("the controller has been started on another copy of this directory")]
    OtherStart,
    #[error(
        "the controller had reached epoch {} and log end {}, and this directory has epoch {} and log end {}",
        .promised.term, .promised.end, .opened.term, .opened.end
    )]
    Forgotten { promised: LogPromise, opened: LogPromise },
}

impl ControllerProcess {
    /// Compares this process with what is known of its directory, and returns what is known afterwards.
    ///
    /// # Errors
    /// The process runs on a copy, or has been followed by a process on a copy.
    pub fn follow(&self, known: Option<KnownStart>) -> Result<KnownStart, CopyEvidence> {
        let id = self.starts.ids.first().copied().unwrap_or_default();
        let own = KnownStart { number: self.starts.count, id, promised: self.promised };
        let Some(known) = known.filter(|_| !active(Bug::CopyVotes)) else { return Ok(own) };
        let since = own.number.checked_sub(known.number).ok_or(CopyEvidence::OtherStart)?;
        let ancestor = usize::try_from(since).ok().and_then(|since| self.starts.ids.get(since));
        if ancestor.is_some_and(|id| *id != known.id) {
            return Err(CopyEvidence::OtherStart);
        }
        if since > 0 && self.opened < known.promised {
            return Err(CopyEvidence::Forgotten { promised: known.promised, opened: self.opened });
        }
        Ok(KnownStart { promised: own.promised.max(known.promised), ..own })
    }
}
