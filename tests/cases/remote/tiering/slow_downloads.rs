//! Fetches that end before their download does.

use anyhow::{Context, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::wire::{Reader, batches, error};
use odradek_tests::{Cluster, wait_for};

use super::{LIMIT, SEGMENT_BYTES, TOPIC, VALUE_BYTES, configure, tiered, wait_all_remote};

const RECORDS: usize = 300;

/// Fetch version 10, the newest that brod uses. Returns the error and the number of records.
fn fetch_as_brod(cluster: &Cluster, offset: usize) -> anyhow::Result<(i16, usize)> {
    let mut client = cluster.client();
    let connection = client.connection(&cluster.broker(1).address)?;
    let mut request = connection.request(1, 10);
    request.i32(-1).i32(0).i32(0).i32(1).i8(0).i32(0).i32(-1);
    request.i32(1).string(TOPIC).i32(1).i32(0).i32(-1).i64(offset as i64).i64(-1).i32(1).i32(0);
    let body = connection.call(request)?;
    let mut response = Reader(&body);
    // The throttle time, the error, the session, one topic with its name, and one partition with its index.
    response.take(4 + 2 + 4 + 4 + 2 + TOPIC.len() + 4 + 4)?;
    let code = response.i16()?;
    response.take(3 * 8)?;
    response.list(|aborted| aborted.take(16).map(drop))?;
    let found = batches(response.bytes()?)?;
    Ok((code, found.first().map_or(Ok(0), |batch| batch.records().map(|records| records.len()))?))
}

/// brod takes an empty response below the high watermark for a gap from compaction, and skips the offset.
#[test]
fn an_old_consumer_gets_a_retriable_error_instead_of_an_empty_response() -> anyhow::Result<()> {
    let store = tempfile::tempdir()?;
    let spec = tiered(1, &format!("file://{}", store.path().display()))
        .set("remote.fetch.max.wait.ms", 1)
        .set("remote.log.manager.fetch.max.bytes.per.second", 1_000_000);
    spec.run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new(TOPIC, 1, 1).config("segment.bytes", SEGMENT_BYTES))?;
        for batch in crate::values("value", RECORDS, VALUE_BYTES).chunks(50) {
            client.produce(TOPIC, 0, batch)?;
        }
        configure(cluster, "remote.storage.enable=true local.retention.ms=1")?;
        wait_all_remote(cluster)?;
        let mut offset = 0;
        let mut errors = 0;
        wait_for("all records", LIMIT, || {
            let (code, count) = fetch_as_brod(cluster, offset).context("Fetch")?;
            assert_eq!(
                code,
                if count == 0 { error::NOT_LEADER_OR_FOLLOWER } else { error::NONE },
                "at offset {offset}"
            );
            errors += usize::from(count == 0);
            offset += count;
            Ok((offset == RECORDS).then_some(()))
        })?;
        ensure!(errors > 0, "no download was slow");
        Ok(())
    });
    Ok(())
}
