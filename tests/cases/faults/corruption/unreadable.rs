//! Blocks that a real device cannot read, and bits that change on it below the page cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use odradek_tests::cli::{CliOutput, odradek};
use rdkafka::producer::Producer;

use super::failing_disk::{FailingDisk, evict, run_on_disk};
use super::*;
use crate::faults::disks::restart_on;
use crate::protocol::transactions::{producer, read, send};

/// In the second batch of a segment of [`fill`]. Its block also has the end of the first one.
const BAD_BYTE: u64 = 5_000;
/// Longer than a broker waits before it gives up corrupt records that no replica has.
const OUTAGE: Duration = Duration::from_secs(8);

fn on_first_broker(brokers: u16, body: impl FnOnce(&Cluster, &FailingDisk) -> anyhow::Result<()>) {
    run_on_disk(without_scrub(brokers), &["broker-1"], body);
}

fn active_segment(cluster: &Cluster, broker: i32, topic: &str) -> anyhow::Result<PathBuf> {
    segments(cluster, broker, topic, 0)?.pop().context("a segment")
}

fn wait_for_operator(cluster: &Cluster, topic: &str) -> anyhow::Result<()> {
    let preview = format!("loss give-up {topic}:0 --dry-run");
    wait_for("the repair waits", LIMIT, || cluster.cli().says(&preview, 0, "Broker 1 would give up").map(Some))?;
    cluster.cli().says("status", 1, "odradek loss give-up")
}

/// Returns the entry once it names a kept file.
fn give_up(cluster: &Cluster, topic: &str) -> anyhow::Result<serde_json::Value> {
    wait_for_operator(cluster, topic)?;
    cluster.cli().says(&format!("loss give-up {topic}:0"), 0, "Broker 1 gives up")?;
    wait_for("the ledger names the kept file", LIMIT, || {
        let losses = cluster.cli().json("loss list")?["losses"].as_array().cloned().unwrap_or_default();
        Ok(losses.into_iter().find(|loss| loss["topic"] == topic && loss["copies"][0]["path"].is_string()))
    })
}

#[test]
fn the_only_replica_keeps_its_records_while_a_block_is_unreadable() {
    on_first_broker(1, |cluster, disk| {
        fill(cluster, "orders", &[1])?;
        disk.spoil(&segments(cluster, 1, "orders", 0)?[3], BAD_BYTE)?;
        ensure!(read_replica(cluster, 1, "orders", 0).is_err(), "the block was read");
        wait_for_operator(cluster, "orders")?;
        std::thread::sleep(OUTAGE);
        cluster.cli().says("loss list", 0, "there is no unacknowledged data loss")?;

        disk.recover();
        wait_whole(cluster, "orders", &[1])?;
        cluster.cli().says("loss give-up orders:0", 4, "no replica of orders:0 waits")?;
        check_no_loss(cluster)
    });
}

#[test]
fn an_operator_gives_up_unreadable_records_and_restores_the_kept_file() {
    on_first_broker(1, |cluster, disk| {
        fill(cluster, "orders", &[1])?;
        let segment = segments(cluster, 1, "orders", 0)?.swap_remove(3);
        disk.spoil(&segment, BAD_BYTE)?;
        cluster.cli().says("topic verify orders", 1, "1 replica is corrupt")?;
        let loss = give_up(cluster, "orders")?;
        let consumed = cluster.cli().run("consume orders --from-beginning --exit-at-end")?;
        consumed.expect(1, "orders-0: offsets 360 to 439 are missing")?;
        ensure_eq!(consumed.out.lines().count(), RECORDS - 80);

        let kept = loss["copies"][0]["path"].as_str().context("a path")?;
        cluster.cli().says(&format!("loss show {}", loss["id"]), 0, kept)?;
        disk.recover();
        let lost_value = String::from_utf8(written().swap_remove(400))?;
        let dumped = odradek(&format!("log dump {kept} --records"));
        CliOutput::of(dumped)?.expect(0, &lost_value[..20])?;

        // The steps of the guide.
        cluster.broker(1).stop()?;
        fs::copy(kept, &segment)?;
        for index in ["index", "timeindex", "txnindex"] {
            fs::remove_file(segment.with_extension(index))?;
        }
        cluster.broker(1).start()?;
        wait_whole(cluster, "orders", &[1])?;
        cluster.cli().says("loss ack --all", 0, "acknowledged 1 loss")?;
        check_no_loss(cluster)
    });
}

#[test]
fn consumers_at_an_unreadable_block_get_their_records_from_another_leader() {
    on_first_broker(3, |cluster, disk| {
        for topic in ["first", "second", "third"] {
            fill(cluster, topic, &[1, 2, 3])?;
            disk.spoil(&segments(cluster, 1, topic, 0)?[3], BAD_BYTE)?;
            std::thread::scope(|scope| {
                let consume = || check_records(&cluster.client().read_all(topic, 0, 0)?);
                let consumers = Vec::from_iter((0..8).map(|_| scope.spawn(consume)));
                consumers.into_iter().try_for_each(|consumer| consumer.join().expect("no panic"))
            })?;
            wait_whole(cluster, topic, &[1, 2, 3])?;
        }
        ensure!(!cluster.broker(1).log_text().contains("disk.offline"), "the directory has gone offline");
        check_no_loss(cluster)
    });
}

#[test]
fn a_replica_heals_whichever_of_its_files_is_unreadable_at_the_start() {
    const ENDINGS: [&str; 6] =
        [".log", ".index", ".timeindex", ".snapshot", "leader-epoch-checkpoint", "partition.metadata"];
    on_first_broker(3, |cluster, disk| {
        for is_clean in [true, false] {
            let topic = |ending: &str| format!("{is_clean}-{}", ending.trim_start_matches('.'));
            ENDINGS.iter().try_for_each(|ending| fill(cluster, &topic(ending), &[1, 2, 3]))?;
            // The stop writes all files.
            cluster.broker(1).stop()?;
            if !is_clean {
                fs::remove_file(cluster.broker(1).data().join(".kafka_cleanshutdown"))?;
            }
            for ending in ENDINGS {
                let dir = fs::read_dir(cluster.broker(1).partition_dir(&format!("{}-0", topic(ending))))?;
                let paths = dir.flatten().map(|entry| entry.path());
                let newest = paths.filter(|path| path.to_string_lossy().ends_with(ending)).max().context(ending)?;
                disk.spoil_last_data(&newest)?;
            }

            cluster.broker(1).start()?;
            for topic in ENDINGS.map(topic) {
                cluster.client().wait_isr(&topic, 0, &[1, 2, 3])?;
                wait_whole(cluster, &topic, &[1, 2, 3])?;
                cluster.client().produce(&topic, 0, &values("later", 40, 100))?;
            }
            check_no_loss(cluster)?;
        }
        Ok(())
    });
}

#[test]
fn the_only_replica_stays_closed_until_its_disk_works_or_an_operator_decides() {
    on_first_broker(1, |cluster, disk| {
        for topic in ["recovers", "given-up"] {
            fill(cluster, topic, &[1])?;
            cluster.broker(1).stop()?;
            let active = active_segment(cluster, 1, topic)?;
            disk.spoil_last_data(&active)?;
            cluster.broker(1).start()?;
            wait_for_operator(cluster, topic)?;
            let directories = cluster.cli().json("broker log-dirs 1")?;
            ensure_eq!(directories["directories"][0]["integrity"]["corrupt_replicas"], 1);

            if topic == "recovers" {
                disk.recover();
                wait_whole(cluster, topic, &[1])?;
                check_no_loss(cluster)?;
            }
        }
        give_up(cluster, "given-up")?;
        ensure_eq!(cluster.client().read_all("given-up", 0, 0)?.len(), RECORDS - 40);
        Ok(())
    });
}

#[test]
fn records_beyond_the_checkpointed_high_watermark_are_given_up_with_a_ledger_entry() {
    let spec = without_scrub(1).set("replica.high.watermark.checkpoint.interval.ms", 3_600_000);
    run_on_disk(spec, &["broker-1"], |cluster, disk| {
        fill(cluster, "orders", &[1])?;
        cluster.broker(1).kill()?;
        disk.spoil_last_data(&active_segment(cluster, 1, "orders")?)?;
        cluster.broker(1).start()?;

        wait_for_operator(cluster, "orders")?;
        cluster.cli().says("loss give-up orders:0", 0, "all records of orders:0 from its first unreadable block on")?;
        let loss = wait_for("the first lost offset", LIMIT, || {
            Ok(cluster.cli().json("loss list")?["losses"][0]["from_offset"].as_u64())
        })?;
        ensure_eq!(loss as usize, RECORDS - 40);
        ensure_eq!(cluster.client().read_all("orders", 0, 0)?.len(), RECORDS - 40);
        Ok(())
    });
}

#[test]
fn an_operator_gives_up_the_end_of_the_only_replica_during_its_reassignment() {
    on_first_broker(2, |cluster, disk| {
        fill(cluster, "orders", &[1])?;
        cluster.cli().ok("reassign run orders:0=1,2 --throttle 1000")?;
        // The stop stores the high watermark, and the start then counts as one after a crash.
        cluster.broker(1).stop()?;
        fs::remove_file(cluster.broker(1).data().join(".kafka_cleanshutdown"))?;
        disk.spoil_last_data(&active_segment(cluster, 1, "orders")?)?;
        cluster.broker(1).start()?;

        give_up(cluster, "orders")?;
        cluster.cli().ok("reassign throttle off")?;
        cluster.client().wait_isr("orders", 0, &[1, 2])?;
        cluster.cli().says("loss show 1", 0, "had unreadable records")?;
        ensure_eq!(cluster.client().read_all("orders", 0, 0)?.len(), RECORDS - 40);
        Ok(())
    });
}

#[test]
fn crash_recovery_keeps_the_batches_behind_an_unreadable_block() {
    on_first_broker(1, |cluster, disk| {
        for topic in ["recovers", "given-up"] {
            let mut client = cluster.client();
            client.create_topic(&NewTopic::assigned(topic, &[&[1]]))?;
            written().chunks(40).try_for_each(|batch| client.produce(topic, 0, batch).map(drop))?;
            cluster.broker(1).kill()?;
            disk.spoil(&active_segment(cluster, 1, topic)?, BAD_BYTE)?;
            cluster.broker(1).start()?;
            wait_for_operator(cluster, topic)?;
            ensure_eq!(cluster.client().read_all(topic, 0, 1_000)?.len(), RECORDS - 1_000);

            if topic == "recovers" {
                disk.recover();
                wait_whole(cluster, topic, &[1])?;
            }
        }
        give_up(cluster, "given-up")?;
        ensure_eq!(cluster.client().read_all("given-up", 0, 0)?.len(), RECORDS - 80);
        Ok(())
    });
}

#[test]
fn a_reader_has_an_unreadable_index_rebuilt() {
    on_first_broker(1, |cluster, disk| {
        fill(cluster, "orders", &[1])?;
        disk.spoil(&segments(cluster, 1, "orders", 0)?[3].with_extension("index"), 0)?;
        check_records(&cluster.client().read_all("orders", 0, 0)?)?;
        check_no_loss(cluster)
    });
}

#[test]
fn a_consumer_that_pauses_within_a_response_gets_no_record_that_has_changed_meanwhile() {
    /// Far more than the buffers of a socket hold.
    const RESPONSE_BYTES: i32 = 24 << 20;
    /// Longer than the broker trusts written bytes. It ends just after the timeout of the waiting write has polled it.
    const PAUSE: Duration = Duration::from_millis(4_140);
    on_first_broker(1, |cluster, disk| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("orders", &[&[1]]))?;
        (0..250).try_for_each(|_| client.produce("orders", 0, &values("order", 1, 100_000)).map(drop))?;
        let mut connection = Connection::open(&cluster.broker(1).address)?;
        let mut fetch = connection.request(1, 4);
        fetch.i32(-1).i32(0).i32(1).i32(RESPONSE_BYTES).i8(0).i32(1).string("orders").i32(1);
        fetch.i32(0).i64(0).i32(RESPONSE_BYTES);
        connection.send(fetch)?;
        let paused = Instant::now();

        // The socket's buffer keeps the pages that it has. One of these bytes follows them within the piece that is being sent.
        let segment = active_segment(cluster, 1, "orders")?;
        (1..240).try_for_each(|batch| disk.flip(&segment, batch * 100_000 + 50_000))?;
        std::thread::sleep(PAUSE.saturating_sub(paused.elapsed()));
        evict(&segment)?;
        let received = connection.read_to_close(LIMIT)?;
        // The records follow the size, the correlation id, and 50 bytes of the response.
        let mut records = odradek_records::slices(&received[58..]).map_while(Result::ok).peekable();
        ensure!(records.peek().is_some(), "no batch was sent");
        records.try_for_each(|batch| batch.header.check_crc(batch.bytes))?;
        Ok(())
    });
}

#[test]
fn an_append_to_an_unreadable_block_stops_neither_the_partition_nor_the_broker() {
    on_first_broker(3, |cluster, disk| {
        fill(cluster, "orders", &[1, 2, 3])?;
        let active = active_segment(cluster, 1, "orders")?;
        disk.spoil_last_data(&active)?;
        ensure_eq!(cluster.client().produce("orders", 0, &values("later", 1, 10))?, RECORDS as i64);

        wait_for("the replica has all records", LIMIT, || {
            Ok((read_replica(cluster, 1, "orders", 0)?.len() == RECORDS + 1).then_some(()))
        })?;
        check_no_loss(cluster)
    });
}

#[test]
fn checks_that_decide_a_deletion_read_the_device_below_cached_pages() {
    on_first_broker(2, |cluster, disk| {
        for topic in ["verified", "reassigned"] {
            fill(cluster, topic, &[2, 1])?;
            let active = active_segment(cluster, 1, topic)?;
            disk.flip(&active, BAD_BYTE)?;
            if topic == "verified" {
                cluster.cli().says("topic verify verified", 1, "1 replica is corrupt")?;
                wait_whole(cluster, topic, &[1, 2])?;
            } else {
                cluster.cli().ok("reassign run reassigned:0=1")?;
                cluster.client().wait_isr(topic, 0, &[1])?;
            }
            segments(cluster, 1, topic, 0)?.iter().try_for_each(|path| evict(path))?;
            wait_whole(cluster, topic, &[1])?;
        }

        // The page cache of the only replica has the last intact copy.
        fill(cluster, "alone", &[1])?;
        disk.flip(&active_segment(cluster, 1, "alone")?, BAD_BYTE)?;
        cluster.cli().says("topic verify alone", 1, "1 replica is corrupt")?;
        wait_whole(cluster, "alone", &[1])?;
        check_no_loss(cluster)
    });
}

#[test]
fn the_check_of_a_copy_between_disks_reads_the_device_below_cached_pages() {
    run_on_disk(without_scrub(1), &[], |cluster, disk| {
        let dirs = [cluster.broker(1).data(), disk.path().join("second")];
        let dirs = [&*dirs[0], &*dirs[1]];
        fill(cluster, "orders", &[1])?;
        restart_on(cluster, 1, &dirs)?;

        let copied = moves::begin_disk_move(cluster, "orders", dirs)?;
        let _pinned = PinnedPages::of(&copied[1])?;
        disk.flip(&copied[1], BAD_BYTE)?;
        moves::end_disk_move(cluster, "orders", "move.failed")?;
        check_no_loss(cluster)
    });
}

#[test]
fn a_move_between_disks_that_finds_an_unreadable_block_waits_for_the_repair() {
    on_first_broker(2, |cluster, disk| {
        fill(cluster, "orders", &[2, 1])?;
        let second = cluster.scratch("second")?;
        restart_on(cluster, 1, &[&cluster.broker(1).data(), &second])?;
        cluster.client().wait_isr("orders", 0, &[1, 2])?;

        disk.spoil(&segments(cluster, 1, "orders", 0)?[3], BAD_BYTE)?;
        cluster.cli().ok(&format!("reassign disk orders --broker 1 --to {}", second.display()))?;
        wait_for("the log has moved", LIMIT, || Ok(second.join("orders-0").exists().then_some(())))?;
        wait_whole(cluster, "orders", &[1, 2])?;
        check_no_loss(cluster)
    });
}

/// Keeps the first pages of a file in the page cache, as a socket's buffer does after `sendfile`.
struct PinnedPages {
    _pipe: (std::io::PipeReader, std::io::PipeWriter),
}

impl PinnedPages {
    fn of(path: &Path) -> anyhow::Result<Self> {
        let pipe = std::io::pipe()?;
        rustix::fs::sendfile(&pipe.1, fs::File::open(path)?, None, 2 * BAD_BYTE as usize)?;
        Ok(Self { _pipe: pipe })
    }
}

#[test]
fn status_names_the_transactions_that_hang_after_their_coordinator_has_lost_them() {
    const TRANSACTIONS: &str = "__transaction_state";
    run_on_disk(without_scrub(1).small_internal_topics(), &["broker-1"], |cluster, disk| {
        cluster.client().create_topic(&NewTopic::assigned("orders", &[&[1]]))?;
        cluster
            .client()
            .create_topic(&NewTopic::assigned(TRANSACTIONS, &[&[1]]).config("cleanup.policy", "compact"))?;
        let open = producer(cluster, "payments")?;
        open.begin_transaction()?;
        send(&open, "orders", 0, "open")?;
        open.flush(LIMIT)?;
        ensure_eq!(cluster.client().produce("orders", 0, &[b"behind it".to_vec()])?, 1);

        disk.spoil(&active_segment(cluster, 1, TRANSACTIONS)?, 0)?;
        cluster.cli().run(&format!("topic verify {TRANSACTIONS}"))?;
        give_up(cluster, TRANSACTIONS)?;
        cluster.broker(1).stop()?;
        cluster.broker(1).start()?;

        let remedy = "txn abort orders 0 --start-offset 0";
        wait_for("status names it", LIMIT, || cluster.cli().says("status", 1, &format!("odradek {remedy}")).map(Some))?;
        cluster.cli().ok(remedy)?;
        ensure_eq!(read(cluster, "orders", 0, "read_committed")?, ["behind it"]);
        cluster.cli().ok("loss ack --all")?;
        check_no_loss(cluster)
    });
}
