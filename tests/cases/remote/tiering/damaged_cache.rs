//! Downloaded chunks that the broker's own disk damages.

use std::fs;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::{Cluster, wait_for};

use super::{LIMIT, SEGMENT_BYTES, TOPIC, VALUE_BYTES, configure, tiered, wait_all_remote};

/// Overwrites a part of a record in each chunk that the broker has open. These files have no name.
fn damage_chunks(cluster: &Cluster) -> anyhow::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(format!("/proc/{}/fd", cluster.broker(1).pid().context("a running broker")?))? {
        let path = entry?.path();
        if fs::read_link(&path).is_ok_and(|target| target.to_string_lossy().contains("remote-chunk")) {
            fs::File::options().write(true).open(&path)?.write_all_at(b"damage", VALUE_BYTES as u64 / 2)?;
            count += 1;
        }
    }
    Ok(count)
}

#[test]
fn a_damaged_chunk_is_downloaded_again_instead_of_being_served() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    tiered(1, &format!("file://{}", store.path().display())).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1).config("segment.bytes", SEGMENT_BYTES))?;
        let values = crate::values("value", 200, VALUE_BYTES);
        for batch in values.chunks(50) {
            client.produce(TOPIC, 0, batch)?;
        }
        configure(cluster, "remote.storage.enable=true local.retention.ms=1")?;
        wait_all_remote(cluster)?;
        client.read_all(TOPIC, 0, 0)?;
        ensure!(damage_chunks(cluster)? > 0, "no chunk is cached");

        let records = wait_for("a complete read", LIMIT, || Ok(Some(cluster.client().read_all(TOPIC, 0, 0)?)))?;
        ensure!(records.into_iter().map(|record| record.value).eq(values), "a record has changed");
        let log = cluster.broker(1).log_text();
        ensure!(!log.contains("remote.object_lost"), "the object store was blamed: {log}");
        Ok(())
    });
    Ok(())
}
