//! The *lineage* of the metadata, which identifies the history of the log that an image belongs to
//! (`docs/decisions/0027-one-history.md`).
//!
//! When a controller's directory is restored from a copy or reformatted, the log forks: it reuses offsets and terms for
//! different content. Every such fork begins with an election, so each term gets a fingerprint from its first batch. A
//! lineage lists the terms with their offsets and fingerprints. A quorum recovery appears as a term with one offset,
//! whose fingerprint is the quorum's generation.
//!
//! ```text
//! broker       | term 1: 2..=60, a41c           |
//! controller   | term 1: 2..=40, a41c | term 2: 42..=75, 09fe |      the broker's offsets 41 to 60 are foreign
//! ```
//!
//! Older releases store and send no lineage. Their part of the log counts as unknown, and contradicts nothing.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;

use odradek_common::BrokerId;
use odradek_common::crc32c;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_proto::metadata as proto;

use crate::Image;

/// The advice that brokers and controllers log when their metadata histories have diverged.
pub const OTHER_HISTORY_REMEDY: &str =
    "leave the brokers running, stop all controllers, and run `odradek quorum recover` on one of them";

/// How far a quorum recovery raises each partition's epochs. The surviving metadata is assumed to have missed fewer
/// elections than this.
pub const RECOVERY_EPOCH_GAP: i32 = 100_000;

/// The maximum number of past terms in a lineage. A broker that was down for more controller elections than this cannot
/// be checked for divergence.
const SPANS_MAX: usize = 1024;

/// The offsets of one Raft term, starting at its first batch of records. Earlier entries of the term change no
/// metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TermSpan {
    term: u64,
    first_offset: i64,
    last_offset: i64,
    fingerprint: u64,
}

/// A node's position in the metadata log, with enough of its lineage to check it against another node's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// The offset of the last entry, or -1 if there is none.
    pub offset: i64,
    /// The term of that entry; 0 if it is unknown.
    pub term: u64,
    /// Invariant: all metadata changes from this offset on belong to the term of `span`.
    known_from: i64,
    span: Option<TermSpan>,
}

/// How another node's log position relates to a lineage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kinship {
    /// The position is part of this history, as far as is known.
    Contained,
    /// The position's offset is after the end of this lineage.
    Ahead,
    /// The position belongs to a history that has diverged from this one.
    Foreign,
}

/// The terms of a metadata log with their offsets and fingerprints, which distinguish it from a forked history. Cheap
/// to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lineage {
    position: LogPosition,
    /// The spans before that of `position`, ascending.
    former: Arc<Vec<TermSpan>>,
    /// Invariant: every term that has changed the metadata from this offset on is listed.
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
    /// Creates a position of which only the offset is known.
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

    /// Returns the fingerprint of the first term, which tells a reformatted cluster from its predecessor with the same
    /// ID. It is `None` if the lineage does not reach back to the start of the log, whose entry 0 changes no metadata.
    pub fn origin(&self) -> Option<u64> {
        let first = self.former.first().or(self.position.span.as_ref());
        first.filter(|_| self.known_from <= 1).map(|span| span.fingerprint)
    }

    /// Extends the lineage by one entry of the Raft log. For a batch of records, `decision` holds its timestamp and its
    /// encoded records.
    pub fn advance(&mut self, offset: i64, term: u64, decision: Option<(i64, &[u8])>) {
        let before = self.position;
        if term == before.term && self.known_from > before.offset {
            // The term's first batch may have been missed, so its fingerprint is unknown.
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

    /// Extends a broker's lineage to `next`, the position that the controller has sent with an entry.
    pub fn follow(&mut self, next: LogPosition) {
        let is_known = |position: LogPosition| position.known_from <= position.offset;
        if is_known(self.position) && is_known(next) {
            // A controller that has started from an older version's snapshot may not know the last span.
            return self.move_to(next.offset, next.term, next.span.or(self.position.span));
        }
        *self = Self { position: next, former: Arc::default(), known_from: next.known_from, ..*self };
    }

    /// Extends the lineage by a quorum recovery at `offset`. If `gives_up` is set, brokers that did not supply their
    /// metadata to the recovery may still join, and their newer metadata is discarded.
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

    /// Determines whether another node's position is part of this history, ahead of it, or diverged from it.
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

    /// If the last entry is a quorum recovery or the first batch of a term, returns the last offset of the previous
    /// term that changed the metadata.
    pub fn end_of_previous_term(&self) -> Option<i64> {
        let begins_term = self.position.span.is_some_and(|span| span.first_offset == self.position.offset);
        self.former.last().filter(|_| begins_term).map(|span| span.last_offset)
    }

    /// Returns the offset of the last quorum recovery that discarded the metadata of unreachable brokers, or 0 if there
    /// was none.
    pub fn recovered_offset(&self) -> i64 {
        self.recovered_offset
    }
}

impl MetadataCopy {
    /// Returns true if a broker whose metadata is at `position` may follow this history, if necessary after registering
    /// again.
    ///
    /// A quorum recovery discards what only unreachable brokers have seen, and replaces their registrations, so they
    /// are admitted. A broker that kept its registration had supplied its metadata. If it has diverged now, it must
    /// have kept following the old quorum.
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
    /// Decodes the lineage that was stored or sent with the image at this offset and term. Returns an unknown lineage
    /// if it is missing or does not match the offset.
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
