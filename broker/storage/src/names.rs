//! The names of directories and files in a log directory, which follow Kafka's: partitions, future, deleted and stray
//! logs, and the files of a compaction.

use odradek_common::remote::keys::hex;
use odradek_common::{TopicPartition, Uuid, time::Timestamp};

/// The directory with a Kafka node's metadata log and snapshots, beside its partitions. It is left untouched when
/// Odradek takes over the log directory.
pub const KAFKAS_METADATA_DIR: &str = "__cluster_metadata-0";

pub(crate) const ACKNOWLEDGED_FILE: &str = "acknowledged-offset";

/// A file that carries a mark in kernel memory for as long as the page cache holds all writes since the last
/// registration.
pub(crate) const CACHE_MARK: &str = "page-cache-mark";

pub(crate) const DELETE_SUFFIX: &str = "-delete";
pub(crate) const KEPT_SUFFIX: &str = "-kept";
pub(crate) const STRAY_SUFFIX: &str = "-stray";
pub const FUTURE_SUFFIX: &str = "-future";

pub(crate) const LOG_SUFFIX: &str = ".log";
pub(crate) const CLEANED_SUFFIX: &str = ".cleaned";
pub(crate) const SWAP_SUFFIX: &str = ".swap";

/// Maximum length of a file name on common file systems.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// Maximum length of a file name on an encrypting file system.
pub(crate) const NAME_BYTES_ENCRYPTED: usize = 143;

const HEX_DIGITS: usize = 32;

/// Parses the name of a partition's directory: `<topic>-<partition>`.
pub fn parse_partition(name: &str) -> Option<TopicPartition> {
    let (topic, digits) = name.rsplit_once('-')?;
    // Only the canonical number is accepted. Names like `t-00` and `t-+0` are copies made by operators.
    let partition: i32 =
        digits.parse().ok().filter(|partition: &i32| *partition >= 0 && partition.to_string() == digits)?;
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let legal = !topic.is_empty() && topic != "." && topic != ".." && topic.chars().all(is_legal);
    legal.then(|| TopicPartition::new(topic, partition))
}

/// Returns true for the name of a partition's directory, including future, deleted, kept and stray ones.
pub(crate) fn is_partition_dir(name: &str) -> bool {
    let is_suffixed =
        [DELETE_SUFFIX, KEPT_SUFFIX, STRAY_SUFFIX, FUTURE_SUFFIX].iter().any(|suffix| name.ends_with(suffix));
    parse_partition(name).is_some() || (is_suffixed && name.contains('.'))
}

/// Returns the name of a future replica's directory, or `None` if the topic name is too long for it.
pub fn future_dir_name(partition: &TopicPartition, unique: Uuid) -> Option<String> {
    let name = format!("{partition}.{}{FUTURE_SUFFIX}", hex(unique));
    (name.len() <= NAME_BYTES_MAX).then_some(name)
}

/// Parses the name of a future replica's directory.
pub(crate) fn parse_future(name: &str) -> Option<TopicPartition> {
    let (partition, unique) = name.strip_suffix(FUTURE_SUFFIX)?.rsplit_once('.')?;
    let is_hex = unique.len() == HEX_DIGITS && unique.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hex { parse_partition(partition) } else { None }
}

/// Returns `<topic>-<partition>.<unique><suffix>`, with the topic name shortened to fit into `bytes_max`.
pub(crate) fn suffixed_dir_name(partition: &TopicPartition, unique: &str, suffix: &str, bytes_max: usize) -> String {
    let tail = format!("-{}.{unique}{suffix}", partition.partition);
    let topic_bytes = partition.topic.floor_char_boundary(bytes_max.saturating_sub(tail.len()));
    format!("{}{tail}", partition.topic.split_at(topic_bytes).0)
}

/// The old file of a repaired segment, kept as `replaced-<base offset>-<time>.segment`. The prefix is `lost-` instead
/// if no replica could supply some of its records. No release mistakes these names for files of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplacedFile {
    pub base: i64,
    pub at: Timestamp,
    pub has_lost_records: bool,
}

impl ReplacedFile {
    pub fn name(self) -> String {
        let kind = if self.has_lost_records { "lost" } else { "replaced" };
        format!("{kind}-{:020}-{}.segment", self.base, self.at.0)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (kind, rest) = name.strip_suffix(".segment")?.split_once('-')?;
        let (base, at) = rest.split_once('-')?;
        let file = Self { base: base.parse().ok()?, at: Timestamp(at.parse().ok()?), has_lost_records: kind == "lost" };
        (file.name() == name).then_some(file)
    }
}

/// Returns true for the name of a kept segment file that may be the only copy of records that were given up.
pub(crate) fn is_lost_file(name: &str) -> bool {
    name.ends_with(".segment") && ["lost-", "truncated-"].iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_a_future_replica_is_named_as_in_kafka() {
        let partition = TopicPartition::new("a.b-c", 12);
        let name = future_dir_name(&partition, Uuid([0xab; 16])).expect("short");
        assert_eq!(name, format!("a.b-c-12.{}-future", "ab".repeat(16)));
        assert_eq!(parse_future(&name), Some(partition));
        for wrong in ["a-0-future", "a-0.12-future", "a-0", &format!("a.{}-future", "ab".repeat(16))] {
            assert_eq!(parse_future(wrong), None, "{wrong}");
        }
        let long = TopicPartition::new(&*"x".repeat(249), 0);
        assert_eq!(future_dir_name(&long, Uuid([1; 16])), None);
    }
}
