//! Backups of a cluster, which people edit and which a restore also reads from an object store.

use odradek_client::backup::file::{decode, encode};

/// The checksum is ignored, as with `--edited`. What is accepted can be written, and is then read with its checksum.
pub fn backup(data: &[u8]) {
    let Ok(contents) = decode(&String::from_utf8_lossy(data), true) else { return };
    let written = encode(&contents).expect("a backup is JSON");
    let again = decode(&written, false).expect("a written backup is read");
    assert_eq!(encode(&again).expect("a backup is JSON"), written);
}

pub fn backup_seeds() -> Vec<Vec<u8>> {
    let first = include_str!("../../../common/client/src/backup/testdata/backup-1.jsonl");
    let mut with_share_groups = decode(first, false).expect("a backup");
    with_share_groups.offsets.iter_mut().for_each(|entry| entry.is_share = true);
    vec![first.into(), encode(&with_share_groups).expect("a backup is JSON").into()]
}
