//! The offsets of a log that are known to be damaged, and their file `damaged-offsets`.
//!
//! ```text
//! 0                    version
//! 2                    number of lines that follow
//! corrupt 100 120      kind, first offset, end
//! shared-hole 300 450
//! ```
//!
//! A mark only refuses reads. Nothing is replaced or given up because of one: a repair reads the segment again. So the file may
//! be outdated or lost, and each check of a segment replaces the marks of its offsets.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::ops::Range;

use odradek_common::Offset;

use crate::checkpoints::parse_lines;

pub(crate) const FILE: &str = "damaged-offsets";
/// Room for a million marks.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// The batches are corrupt or missing.
    Corrupt,
    /// The segment's file cannot be opened, or the disk cannot read the batches. They may be intact.
    Inaccessible,
    /// No segment of a compacted log has these offsets. Kafka's cleaner leaves such holes, so only other replicas can tell whether
    /// records are missing.
    Hole,
    /// A hole that the other replicas have as well. It is no damage, and readers pass it.
    SharedHole,
}

const KIND_NAMES: [(DamageKind, &str); 4] = [
    (DamageKind::Corrupt, "corrupt"),
    (DamageKind::Inaccessible, "inaccessible"),
    (DamageKind::Hole, "hole"),
    (DamageKind::SharedHole, "shared-hole"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamageMark {
    pub offsets: Range<Offset>,
    pub kind: DamageKind,
}

impl DamageMark {
    pub fn overlaps(&self, offsets: &Range<Offset>) -> bool {
        self.offsets.start < offsets.end && offsets.start < self.offsets.end
    }

    fn covers(&self, offsets: &Range<Offset>) -> bool {
        self.offsets.start <= offsets.start && offsets.end <= self.offsets.end
    }
}

/// Invariant: the marks ascend, are not empty, and do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DamageMarks(Vec<DamageMark>);

impl DamageMarks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The marks that refuse reads.
    pub fn damaged(&self) -> impl Iterator<Item = &DamageMark> {
        self.0.iter().filter(|mark| mark.kind != DamageKind::SharedHole)
    }

    pub fn is_shared_hole(&self, offsets: &Range<Offset>) -> bool {
        self.0.iter().any(|mark| mark.kind == DamageKind::SharedHole && mark.covers(offsets))
    }

    pub fn set(&mut self, mark: DamageMark) {
        self.replace(mark.offsets.clone(), vec![mark]);
    }

    /// Replaces the marks of `checked` by those that were `found` there. A hole keeps what other replicas have said about it.
    pub fn replace(&mut self, checked: Range<Offset>, mut found: Vec<DamageMark>) {
        for hole in found.iter_mut().filter(|mark| mark.kind == DamageKind::Hole) {
            let is_judged = |known: &&DamageMark| known.kind != DamageKind::Inaccessible && known.covers(&hole.offsets);
            hole.kind = self.0.iter().find(is_judged).map_or(DamageKind::Hole, |known| known.kind);
        }
        for DamageMark { offsets, kind } in std::mem::take(&mut self.0) {
            found.push(DamageMark { offsets: offsets.start..offsets.end.min(checked.start), kind });
            found.push(DamageMark { offsets: offsets.start.max(checked.end)..offsets.end, kind });
        }
        found.retain(|mark| !mark.offsets.is_empty());
        found.sort_by_key(|mark| mark.offsets.start);
        self.0 = found;
    }

    pub fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.0.len());
        for DamageMark { offsets, kind } in &self.0 {
            let name = KIND_NAMES.iter().find(|(named, _)| named == kind).map_or("", |(_, name)| name);
            text.push_str(&format!("{name} {} {}\n", offsets.start, offsets.end));
        }
        text
    }

    /// `None`: the file is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut marks: Vec<DamageMark> = Vec::new();
        for line in parse_lines(bytes).ok()? {
            let (name, offsets) = line.split_once(' ')?;
            let (start, end) = offsets.split_once(' ')?;
            let (kind, _) = KIND_NAMES.into_iter().find(|(_, known)| *known == name)?;
            let offsets = Offset(start.parse().ok()?)..Offset(end.parse().ok()?);
            if offsets.is_empty() || offsets.start < marks.last().map_or(Offset::ZERO, |last| last.offsets.end) {
                return None;
            }
            marks.push(DamageMark { offsets, kind });
        }
        Some(Self(marks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "0\n3\ncorrupt 10 30\nshared-hole 40 50\ninaccessible 50 60\n";

    fn mark(start: i64, end: i64, kind: DamageKind) -> DamageMark {
        DamageMark { offsets: Offset(start)..Offset(end), kind }
    }

    #[test]
    fn the_file_is_read_as_written_and_refused_if_it_is_cut_or_out_of_order() {
        assert_eq!(DamageMarks::decode(TEXT.as_bytes()).expect("valid").encode(), TEXT);
        for len in 0..TEXT.len() {
            assert_eq!(DamageMarks::decode(TEXT.split_at(len).0.as_bytes()), None, "{len} bytes");
        }
        assert_eq!(DamageMarks::decode(b"0\n2\nhole 5 9\nhole 8 12\n"), None);
    }

    #[test]
    fn a_check_replaces_only_its_own_offsets_and_a_hole_keeps_its_verdict() {
        let mut marks = DamageMarks::decode(TEXT.as_bytes()).expect("valid");
        marks.replace(Offset(20)..Offset(55), vec![mark(32, 35, DamageKind::Hole), mark(40, 50, DamageKind::Hole)]);
        assert_eq!(marks.encode(), "0\n4\ncorrupt 10 20\nhole 32 35\nshared-hole 40 50\ninaccessible 55 60\n");
    }
}
