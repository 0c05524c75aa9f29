//! Checks rule 15 on the brokers' disks, in every run: no log is erased unless a client has asked for its topic's deletion, or for a
//! move of its replica.
//!
//! Clients note their requests before they send them, and the disks report each directory before it is erased. The metadata is not
//! consulted, because a wrong history is the fault to find.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use odradek_broker_storage::checkpoints::PARTITION_METADATA;
use odradek_broker_storage::parse_partition;
use odradek_common::{TopicId, TopicPartition};
use odradek_test_disks::MemFs;

#[derive(Default)]
struct ErasureLedger {
    /// The number of requests for each name that no erased topic has used up. A request deletes one topic at most.
    deletions: BTreeMap<String, usize>,
    deleted: BTreeSet<TopicId>,
    reassigned: BTreeSet<TopicPartition>,
    /// A decommission or the balancer moves replicas of all topics, and a cancellation takes them from their new brokers.
    are_all_moved: bool,
    broken: Option<String>,
}

thread_local! {
    /// A simulation runs in one thread.
    static LEDGER: RefCell<ErasureLedger> = RefCell::default();
}

pub(crate) fn clear() {
    LEDGER.take();
}

pub(crate) fn allow_deletion(topic: &str) {
    LEDGER.with_borrow_mut(|ledger| *ledger.deletions.entry(topic.to_owned()).or_default() += 1);
}

pub(crate) fn allow_deletion_of_id(id: TopicId) {
    LEDGER.with_borrow_mut(|ledger| ledger.deleted.insert(id));
}

pub(crate) fn allow_reassignment(topic: &str, partition: i32) {
    LEDGER.with_borrow_mut(|ledger| ledger.reassigned.insert(TopicPartition::new(topic, partition)));
}

pub(crate) fn allow_all_moves() {
    LEDGER.with_borrow_mut(|ledger| ledger.are_all_moved = true);
}

/// The first erasure that nobody has asked for.
pub(crate) fn broken() -> Option<String> {
    LEDGER.with_borrow(|ledger| ledger.broken.clone())
}

/// A node is about to remove this directory, or to rename it for its removal.
pub(crate) fn check(disk: &MemFs, path: &Path) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let departed = ["-kept", "-stray"].iter().find_map(|suffix| Some(name.strip_suffix(suffix)?.rsplit_once('.')?.0));
    let Some(partition) = parse_partition(departed.unwrap_or(&name)) else { return };
    let own = path.join(PARTITION_METADATA);
    let Some(id) = id_in(disk, &own) else { return };
    let tail = Path::new(&partition.to_string()).join(PARTITION_METADATA);
    let is_copy = |file: &Path| file.ends_with(&tail) && file != own && id_in(disk, file) == Some(id);
    // A log that a new copy has replaced is set aside until that copy is in sync.
    if name.contains("-replaced-") && disk.files().iter().any(|file| is_copy(file)) {
        return;
    }
    let is_moved_within = departed.is_none() && disk.files().iter().any(|file| is_copy(file));
    let is_stray = name.ends_with("-stray");
    LEDGER.with_borrow_mut(|ledger| {
        let is_replica = departed.is_none() || is_stray && disk.content(&path.join("moved")).is_ok();
        let is_moved = is_replica && (ledger.are_all_moved || ledger.reassigned.contains(&partition));
        let is_asked = is_moved_within || is_moved || ledger.is_deleted(&partition.topic, id);
        if !is_asked || is_stray && !is_moved {
            let text =
                format!("rule 15: {} (topic id {id}) is erased, and no client has asked for that", path.display());
            ledger.broken.get_or_insert(text);
        }
    });
}

/// Reads past the disk's faults.
fn id_in(disk: &MemFs, file: &Path) -> Option<TopicId> {
    String::from_utf8(disk.content(file).ok()?).ok()?.split_once("topic_id:")?.1.trim().parse().ok()
}

impl ErasureLedger {
    fn is_deleted(&mut self, topic: &str, id: TopicId) -> bool {
        if let Some(left @ 1..) = self.deletions.get_mut(topic).filter(|_| !self.deleted.contains(&id)) {
            *left -= 1;
            self.deleted.insert(id);
        }
        self.deleted.contains(&id)
    }
}
