//! Downgrades to release 0.6.0, which ignores the journal.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{bin_dir, released_bin_dir};
use odradek_tests::power::{FileSystem, Machines};
use odradek_tests::process::run_ok;
use odradek_tests::wire::StoredRecord;
use odradek_tests::{Cluster, ensure_eq};

use super::load::{Flow, Load, write_records};
use super::promises::Promises;
use super::{
    check_no_loss_reported, check_stopped_directories, find_files, is_journal, is_journal_link, one_broker,
    patient_client, start, stop,
};
use crate::protocol::transactions::LIMIT;

fn start_with(cluster: &Cluster, programs: &Path) -> anyhow::Result<()> {
    cluster.nodes().iter().for_each(|node| node.set_bin(programs));
    start(cluster)
}

#[test]
fn the_release_opens_a_directory_after_a_clean_stop() {
    let Some(released) = released_bin_dir() else { return };
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(one_broker(), &ext4, |machines| {
        let cluster = machines.cluster;
        let mut promises = Promises::new(cluster, 1)?;
        let flows = vec![Flow::small(NewTopic::new("small", 3, 1)), Flow::mixed(NewTopic::new("mixed", 1, 1))];
        let load = Load::start(cluster.bootstrap(), flows, "shop", 1)?;
        load.await_progress()?;
        promises.obtain()?;
        ensure!(!find_files(cluster.broker(1), is_journal).is_empty(), "the broker has no journal");

        // The cut shows that the stop has synced the segments before it removed the journal.
        stop(cluster)?;
        machines.cut_power()?;
        check_stopped_directories(cluster)?;
        let mut verify = Command::new(released.join("odradek"));
        verify.args(["log", "verify", "--records"]).arg(cluster.broker(1).data());
        run_ok(verify, LIMIT)?;

        start_with(cluster, &released)?;
        promises.check()?;
        load.await_progress()?;
        load.finish()?;
        check_no_loss_reported(&cluster.cli())
    });
}

/// The release loses what was only in the journal, and gives those offsets to other records. A replay would overwrite them.
#[test]
fn a_journal_that_the_release_has_ignored_is_not_replayed() {
    const PARTITIONS: i32 = 3;
    let Some(released) = released_bin_dir() else { return };
    let Some(ext4) = FileSystem::ext4() else { return };
    Machines::run(one_broker(), &ext4, |machines| {
        let cluster = machines.cluster;
        let broker = cluster.broker(1);
        let read = || -> anyhow::Result<Vec<Vec<StoredRecord>>> {
            let mut client = patient_client(cluster.bootstrap());
            (0..PARTITIONS).map(|partition| client.read_all("events", partition, 0)).collect()
        };
        cluster.client().create_topic(&NewTopic::new("events", PARTITIONS, 1))?;
        write_records(cluster.bootstrap(), "events", PARTITIONS, 0)?;
        machines.cut_power()?;
        ensure!(!find_files(broker, is_journal_link).is_empty(), "the journal has nothing to replay");

        // The first log grows beyond the journal's entries, the second ends among them, and the third stays as it is.
        start_with(cluster, &released)?;
        for producer in [1, 2] {
            write_records(cluster.bootstrap(), "events", 1, producer)?;
        }
        cluster.client().produce("events", 1, &[odradek_tests::history::value(1, 0, 1_000)])?;
        let served = read()?;
        cluster.kill_all()?;
        ensure!(!find_files(broker, is_journal).is_empty(), "the release has removed the journal");

        start_with(cluster, &bin_dir())?;
        ensure_eq!(read()?, served, "the records after the upgrade");

        // The journal works again, and also protects the records that the release had left in the page cache.
        write_records(cluster.bootstrap(), "events", PARTITIONS, 3)?;
        let served = read()?;
        machines.cut_power()?;
        start(cluster)?;
        ensure_eq!(read()?, served, "the records after another power cut");
        stop(cluster)?;
        check_stopped_directories(cluster)
    });
}
