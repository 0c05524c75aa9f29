//! The file format of the chart history. A *frame* is a file with the values of all subjects (the cluster, brokers,
//! topics, groups, and the topics of groups) for one time step.
//!
//! Subjects are spread over shards by their key, so a query reads about 1 KiB of each frame. Numbers are little-endian.
//!
//! ```text
//! frame:  "ODRH" | version u8 | 3 zero bytes | shards u32 | position u32 x (shards + 1) | shard x shards
//! shard:  entry x n | CRC-32C u32 of (start of the step i64, shards u32, index u32, entries)
//! entry:  key u64 | known u8 | nonzero u8 | f32 for each bit in nonzero       (a bit for each measure)
//! ```
//!
//! The checksum also covers the step's start time and the shard's index, so a corrupt header or a renamed file yields
//! no values instead of wrong ones.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use super::series::{SeriesMeasure, SeriesSubject};
use odradek_common::crc32c;

const MAGIC_AND_VERSION: [u8; 8] = *b"ODRH\x01\0\0\0";
const HEADER_BYTES: u64 = 12;
const SUBJECTS_PER_SHARD: usize = 48;
/// The maximum number of subjects in one frame. Further subjects are not stored.
pub const SUBJECTS_MAX: usize = 20_000;
const SHARDS_MAX: u32 = SUBJECTS_MAX.div_ceil(SUBJECTS_PER_SHARD) as u32;
const SHARD_BYTES_MAX: u32 = 1 << 20;

/// One subject's values, indexed by [`SeriesMeasure`]. `None` means unknown.
pub type MeasureValues = [Option<f32>; 8];

/// The key of a subject in a frame: the first 8 bytes of the SHA-256 of its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubjectKey(u64);

impl SubjectKey {
    pub fn of(subject: &SeriesSubject) -> Self {
        let identity = match subject {
            SeriesSubject::Cluster => b"c".to_vec(),
            SeriesSubject::Broker(id) => [&b"b"[..], &id.to_le_bytes()].concat(),
            SeriesSubject::Topic { id, .. } => [&b"t"[..], &id.0].concat(),
            SeriesSubject::Group(name) => [b"g", name.as_bytes()].concat(),
            SeriesSubject::GroupTopic { group, id, .. } => [&b"p"[..], &id.0, group.as_bytes()].concat(),
        };
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &identity);
        Self(u64::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
    }

    fn shard(self, shards: u32) -> u32 {
        (self.0 % u64::from(shards)) as u32
    }
}

/// Aggregates the samples of one subject, keeping the mean of each rate and the maximum of every other measure.
#[derive(Clone, Copy, Default)]
pub struct SampleSum {
    values: [f32; 8],
    counts: [u16; 8],
}

impl SampleSum {
    pub fn add(&mut self, sample: &MeasureValues) {
        for (at, measure) in SeriesMeasure::ALL.into_iter().enumerate() {
            let Some(value) = sample[at].filter(|value| value.is_finite()) else { continue };
            self.counts[at] = self.counts[at].saturating_add(1);
            let known = &mut self.values[at];
            *known = if measure.is_rate() {
                *known + (value - *known) / f32::from(self.counts[at])
            } else {
                known.max(value)
            };
        }
    }

    pub fn values(&self) -> MeasureValues {
        std::array::from_fn(|at| (self.counts[at] > 0).then_some(self.values[at]))
    }
}

/// Accumulates the samples of one time step in memory, and encodes them as a frame file.
#[derive(Default)]
pub struct FrameBuilder(BTreeMap<SubjectKey, SampleSum>);

impl FrameBuilder {
    pub fn add(&mut self, key: SubjectKey, sample: &MeasureValues) {
        if self.0.len() < SUBJECTS_MAX || self.0.contains_key(&key) {
            self.0.entry(key).or_default().add(sample);
        }
    }

    /// Merges a frame file into this frame, as one sample per subject. Corrupt shards are skipped.
    pub fn add_frame(&mut self, frame: &FrameFile) {
        for entries in (0..frame.shards).filter_map(|index| frame.shard(index)) {
            entries_of(&entries).for_each(|(key, values)| self.add(key, &values));
        }
    }

    pub fn encode(&self, start_ms: i64) -> Vec<u8> {
        let count = self.0.len().div_ceil(SUBJECTS_PER_SHARD).max(1) as u32;
        let mut shards = vec![Vec::new(); count as usize];
        for (key, sum) in &self.0 {
            let shard = &mut shards[key.shard(count) as usize];
            let values = sum.values();
            let bits = |is_set: fn(f32) -> bool| {
                (0..8).filter(|at| values[*at].is_some_and(is_set)).fold(0_u8, |bits, at| bits | 1 << at)
            };
            shard.extend(key.0.to_le_bytes());
            shard.extend([bits(|_| true), bits(|value| value != 0.0)]);
            shard.extend(values.iter().flatten().filter(|value| **value != 0.0).flat_map(|value| value.to_le_bytes()));
        }

        let mut bytes = [&MAGIC_AND_VERSION[..], &count.to_le_bytes()].concat();
        let mut position = HEADER_BYTES as u32 + 4 * (count + 1);
        bytes.extend(position.to_le_bytes());
        for (index, shard) in (0..).zip(&mut shards) {
            shard.extend(checksum(start_ms, count, index, shard).to_le_bytes());
            position += shard.len() as u32;
            bytes.extend(position.to_le_bytes());
        }
        shards.iter().for_each(|shard| bytes.extend(shard));
        bytes
    }
}

pub struct FrameFile {
    file: File,
    start_ms: i64,
    shards: u32,
}

impl FrameFile {
    /// Reads the header of a frame file. Returns `None` if it is corrupt or has another format version.
    pub fn new(file: File, start_ms: i64) -> Option<Self> {
        let mut header = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0).ok()?;
        let shards = u32::from_le_bytes(*header.strip_prefix(&MAGIC_AND_VERSION)?.first_chunk()?);
        (1..=SHARDS_MAX).contains(&shards).then_some(Self { file, start_ms, shards })
    }

    /// Returns the subject's values, or `None` if its shard is corrupt. If the frame does not contain the subject,
    /// every value is unknown.
    pub fn values(&self, key: SubjectKey) -> Option<MeasureValues> {
        let entries = self.shard(key.shard(self.shards))?;
        Some(entries_of(&entries).find(|(found, _)| *found == key).map(|(_, values)| values).unwrap_or_default())
    }

    fn shard(&self, index: u32) -> Option<Vec<u8>> {
        let mut positions = [0; 8];
        self.file.read_exact_at(&mut positions, HEADER_BYTES + 4 * u64::from(index)).ok()?;
        let start = u32::from_le_bytes(*positions.first_chunk()?);
        let end = u32::from_le_bytes(*positions.last_chunk()?);
        let mut bytes = vec![0; end.checked_sub(start).filter(|len| *len <= SHARD_BYTES_MAX)? as usize];
        self.file.read_exact_at(&mut bytes, start.into()).ok()?;
        let stored = u32::from_le_bytes(*bytes.last_chunk()?);
        bytes.truncate(bytes.len() - 4);
        (stored == checksum(self.start_ms, self.shards, index, &bytes)).then_some(bytes)
    }
}

fn checksum(start_ms: i64, shards: u32, index: u32, entries: &[u8]) -> u32 {
    let place = [&start_ms.to_le_bytes()[..], &shards.to_le_bytes(), &index.to_le_bytes()].concat();
    crc32c::crc32c_append(crc32c::crc32c(&place), entries)
}

fn entries_of(mut bytes: &[u8]) -> impl Iterator<Item = (SubjectKey, MeasureValues)> {
    fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
        let (head, rest) = bytes.split_first_chunk()?;
        *bytes = rest;
        Some(*head)
    }
    std::iter::from_fn(move || {
        let key = SubjectKey(u64::from_le_bytes(take(&mut bytes)?));
        let [known, nonzero] = take(&mut bytes)?;
        let mut values = MeasureValues::default();
        for (at, value) in values.iter_mut().enumerate().filter(|(at, _)| known >> at & 1 == 1) {
            *value = Some(if nonzero >> at & 1 == 1 { f32::from_le_bytes(take(&mut bytes)?) } else { 0.0 });
        }
        Some((key, values))
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use odradek_common::Uuid;

    use super::*;

    const START_MS: i64 = 1_800_000_000_000;

    fn opened(bytes: &[u8], start_ms: i64) -> Option<FrameFile> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        FrameFile::new(file, start_ms)
    }

    fn sample() -> Vec<(SubjectKey, MeasureValues)> {
        let topic = SeriesSubject::Topic { id: Uuid([7; 16]), name: "orders".to_owned() };
        let subjects = [
            (SeriesSubject::Cluster, [Some(1.5), Some(0.0), None, None, None, None, None, None]),
            (SeriesSubject::Broker(2), [None, None, None, None, Some(61.0), None, None, None]),
            (topic, [None, None, None, Some(1e12), None, Some(0.0), None, None]),
            (SeriesSubject::Group("billing".to_owned()), [None, None, None, None, None, None, Some(9.0), Some(840.0)]),
        ];
        subjects.map(|(subject, values)| (SubjectKey::of(&subject), values)).into()
    }

    fn encoded(sample: &[(SubjectKey, MeasureValues)]) -> Vec<u8> {
        let mut frame = FrameBuilder::default();
        sample.iter().for_each(|(key, values)| frame.add(*key, values));
        frame.encode(START_MS)
    }

    #[test]
    fn the_format_is_stable() {
        let hex = hex::encode(encoded(&sample()));
        let golden = concat!(
            "4f44524801000000010000001400000054000000",
            "e5b9c033fcfc72602808a5d46853",
            "7a57e973f9ba51e2101000007442",
            "2e7d2c03a9507ae203010000c03f",
            "505308510b4b91f9c0c00000104100005244",
            "b4cb7fbf",
        );
        assert_eq!(hex, golden);
    }

    #[test]
    fn damage_yields_no_values_and_never_wrong_ones() {
        let bytes = encoded(&sample());
        let sample = sample();
        let read = |bytes: &[u8], start_ms| -> Vec<_> {
            let frame = opened(bytes, start_ms);
            sample.iter().filter_map(|(key, _)| Some((*key, frame.as_ref()?.values(*key)?))).collect()
        };
        assert_eq!(read(&bytes, START_MS), sample);
        assert_eq!(read(&bytes, START_MS + 1), [], "the file of another step");
        for at in 0..bytes.len() {
            assert_eq!(read(&bytes[..at], START_MS), [], "cut at {at}");
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            assert_eq!(read(&flipped, START_MS), [], "flipped at {at}");
        }
    }

    #[test]
    fn a_frame_is_bounded_and_each_subject_is_found_in_its_shard() {
        let key = |number: usize| SubjectKey::of(&SeriesSubject::Group(number.to_string()));
        let values = |number| std::array::from_fn(|at| (at < 5).then_some(number as f32));
        let bytes = encoded(&Vec::from_iter((1..SUBJECTS_MAX + 100).map(|number| (key(number), values(number)))));
        assert!(bytes.len() < 604_000, "{}", bytes.len());
        let frame = opened(&bytes, START_MS).unwrap();
        for number in (1..=SUBJECTS_MAX).step_by(97) {
            assert_eq!(frame.values(key(number)), Some(values(number)));
        }
        assert_eq!(frame.values(key(SUBJECTS_MAX + 1)), Some([None; 8]));
    }
}
