//! The lineage of the metadata: which history of the log an image belongs to (`docs/decisions/0027-one-history.md`).
//!
//! Offsets and terms repeat when a controller's directory is put back from a copy, or is formatted again. Every such fork begins
//! with an election, so each term gets a fingerprint from its first decision. A lineage lists the terms with their offsets and
//! fingerprints. A recovery of the quorum is a term of one offset, whose fingerprint is the generation.
//!
//! ```text
//! broker       | term 1: 2..=60, a41c           |
//! controller   | term 1: 2..=40, a41c | term 2: 42..=75, 09fe |      the broker's offsets 41 to 60 are foreign
//! ```
//!
//! Released versions store and send no lineage. Their part of the log is unknown, and contradicts nothing.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_common::BrokerId;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_proto::metadata as proto;

use crate::Image;

/// What the logs of brokers and controllers advise when their histories differ.
pub const OTHER_HISTORY_REMEDY: &str =
    "leave the brokers running, stop all controllers, and run `odradek quorum recover` on one of them";

/// A recovery of the quorum raises the epochs of each partition by more than the elections that it can have missed.
pub const RECOVERY_EPOCH_GAP: i32 = 100_000;

/// Earlier terms become unknown. A broker that was down for so many elections is not checked.
const SPANS_MAX: usize = 1024;

/// The entries of one term, from its first decision on. Entries before that change no metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TermSpan {
    term: u64,
    first_offset: i64,
    last_offset: i64,
    fingerprint: u64,
}

/// The end of a lineage, which suffices to look it up in another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// -1 before the first entry.
    pub offset: i64,
    /// The term of that entry; 0 if it is unknown.
    pub term: u64,
    /// Invariant: from this offset on, no term has decided anything but that of `span`.
    known_from: i64,
    span: Option<TermSpan>,
}

/// The place of a position in a lineage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kinship {
    /// Nothing that is known contradicts it.
    Contained,
    /// The lineage has not reached its offset.
    Ahead,
    /// It belongs to another history.
    Foreign,
}

/// See the module. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lineage {
    position: LogPosition,
    /// The terms before that of `position`, ascending.
    former: Arc<Vec<TermSpan>>,
    /// Invariant: every term that has decided anything from this offset on is listed.
    known_from: i64,
    /// See [`Lineage::recovered_offset`].
    recovered_offset: i64,
}

/// A node's metadata, and the history that it belongs to.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct MetadataCopy {
    pub image: Image,
    pub lineage: Lineage,
}

impl LogPosition {
    /// An offset in a history of which nothing else is known.
    pub const fn unknown(offset: i64) -> Self {
        Self { offset, term: 0, known_from: offset.saturating_add(1), span: None }
    }
}

impl Default for Lineage {
    fn default() -> Self {
        Self::unknown(-1, 0)
    }
}

impl Lineage {
    /// The lineage of an image that was stored without one.
    pub fn unknown(offset: i64, term: u64) -> Self {
        let position = LogPosition { term, ..LogPosition::unknown(offset) };
        Self { position, former: Arc::default(), known_from: position.known_from, recovered_offset: 0 }
    }

    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Adds an entry of the Raft log. `decision` has the time and the encoded records of a batch.
    pub fn advance(&mut self, offset: i64, term: u64, decision: Option<(i64, &[u8])>) {
        let before = self.position;
        if term == before.term && self.known_from > before.offset {
            // The first decision of this term may have passed unseen.
            *self = Self { recovered_offset: self.recovered_offset, ..Self::unknown(offset, term) };
            return;
        }
        let span = match (before.span, decision) {
            (Some(span), _) if span.term == term => Some(TermSpan { last_offset: offset, ..span }),
            (_, Some((timestamp_ms, records))) => {
                let fingerprint = timestamp_ms.cast_unsigned() << 32 | u64::from(crc32c::crc32c(records));
                Some(TermSpan { term, first_offset: offset, last_offset: offset, fingerprint })
            }
            (span, None) => span,
        };
        self.move_to(offset, term, span);
    }

    /// Adds the entry that has led a controller to `next`.
    pub fn follow(&mut self, next: LogPosition) {
        let is_known = |position: LogPosition| position.known_from <= position.offset;
        if is_known(self.position) && is_known(next) {
            // A controller that has started from an older version's snapshot may not know the last span.
            return self.move_to(next.offset, next.term, next.span.or(self.position.span));
        }
        *self = Self { position: next, former: Arc::default(), known_from: next.known_from, ..*self };
    }

    /// Continues at `offset` with a recovered quorum. `gives_up`: brokers that have not shown their metadata may join.
    pub fn recover(&mut self, offset: i64, term: u64, generation: u64, gives_up: bool) {
        let span = TermSpan { term, first_offset: offset, last_offset: offset, fingerprint: generation };
        self.move_to(offset, term, Some(span));
        if gives_up {
            self.recovered_offset = offset;
        }
    }

    fn move_to(&mut self, offset: i64, term: u64, span: Option<TermSpan>) {
        if let Some((ended, next)) = self.position.span.zip(span)
            && ended.first_offset != next.first_offset
        {
            let former = Arc::make_mut(&mut self.former);
            former.push(ended);
            if former.len() > SPANS_MAX {
                self.known_from = former.remove(0).last_offset.saturating_add(1);
            }
        }
        let known_from = span.map_or(self.known_from, |span| span.first_offset);
        self.position = LogPosition { offset, term, known_from, span };
    }

    /// Looks another node's position up.
    pub fn kinship(&self, other: LogPosition) -> Kinship {
        if active(Bug::OtherHistoryFollowed) {
            return Kinship::Contained;
        }
        if other.offset > self.position.offset {
            return Kinship::Ahead;
        }
        let both_know_from = self.known_from.max(other.known_from);
        let mut spans = self.former.iter().chain(&self.position.span).rev();
        let own = spans.find(|span| span.first_offset <= other.offset);
        let own = own.map(|span| TermSpan { last_offset: span.last_offset.min(other.offset), ..*span });
        let is_comparable = |span: &TermSpan| span.last_offset >= both_know_from;
        if own.filter(is_comparable) == other.span.filter(is_comparable) {
            Kinship::Contained
        } else {
            Kinship::Foreign
        }
    }

    /// The offset of the last recovery that has given up the metadata of silent brokers; 0 without one.
    pub fn recovered_offset(&self) -> i64 {
        self.recovered_offset
    }
}

impl MetadataCopy {
    /// Whether a broker at this position may join this history, by a new registration if need be.
    ///
    /// A recovery gives up what only its silent brokers have seen, and replaces their registrations. A broker that kept its
    /// registration had shown its metadata. If that one is foreign now, it has gone on with the former quorum.
    pub fn admits(&self, broker: BrokerId, position: LogPosition) -> bool {
        let recovered = self.lineage.recovered_offset;
        let is_given_up = position.offset < recovered
            && self.image.broker(broker).is_none_or(|registration| registration.epoch.0 >= recovered);
        is_given_up || self.lineage.kinship(position) == Kinship::Contained
    }
}

impl From<TermSpan> for proto::TermSpan {
    fn from(TermSpan { term, first_offset, last_offset, fingerprint }: TermSpan) -> Self {
        Self { term, first_offset, last_offset, fingerprint }
    }
}

impl From<proto::TermSpan> for TermSpan {
    fn from(proto::TermSpan { term, first_offset, last_offset, fingerprint }: proto::TermSpan) -> Self {
        Self { term, first_offset, last_offset, fingerprint }
    }
}

impl From<LogPosition> for proto::LogPosition {
    fn from(LogPosition { offset, term, known_from, span }: LogPosition) -> Self {
        Self { offset, term, known_from, span: span.map(Into::into) }
    }
}

impl From<proto::LogPosition> for LogPosition {
    fn from(proto::LogPosition { offset, term, known_from, span }: proto::LogPosition) -> Self {
        Self { offset, term, known_from, span: span.map(Into::into) }
    }
}

impl From<&Lineage> for proto::Lineage {
    fn from(lineage: &Lineage) -> Self {
        Self {
            position: Some(lineage.position.into()),
            former: lineage.former.iter().copied().map(Into::into).collect(),
            known_from: lineage.known_from,
            recovered_offset: lineage.recovered_offset,
        }
    }
}

impl Lineage {
    /// The lineage that was stored or sent with the image of this offset and term, if it has one.
    pub fn of_image(stored: Option<proto::Lineage>, offset: i64, term: u64) -> Self {
        match stored {
            Some(proto::Lineage { position: Some(position), former, known_from, recovered_offset })
                if position.offset == offset =>
            {
                let former = Arc::new(former.into_iter().map(Into::into).collect());
                Self { position: position.into(), former, known_from, recovered_offset }
            }
            _ => Self::unknown(offset, term),
        }
    }
}
