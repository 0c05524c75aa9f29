//! Nodes die, hang or are cut off: acknowledged records stay, and the cluster goes on serving.

use std::io::Read as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use odradek_tests::client::{Connection, FetchOptions, NewTopic};
use odradek_tests::disk::SmallDisk;
use odradek_tests::history::compare_replicas;
use odradek_tests::wire::{Batch, error};
use odradek_tests::{Cluster, Spec, ensure_eq, process, wait_for};

use crate::values;

/// Produces single records with acks=all until told to stop; the longest time between two acknowledgements.
fn longest_gap(
    cluster: &Cluster,
    topic: &str,
    during: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let producer = scope.spawn(|| -> anyhow::Result<Duration> {
            let mut client = cluster.client();
            let mut longest = Duration::ZERO;
            let mut index = 0u64;
            let mut last = Instant::now();
            while !stop.load(Ordering::Relaxed) {
                client.produce(topic, 0, &[index.to_string().into_bytes()])?;
                longest = longest.max(last.elapsed());
                last = Instant::now();
                index += 1;
            }
            Ok(longest)
        });
        let outcome = during();
        stop.store(true, Ordering::Relaxed);
        let longest = producer.join().expect("the producer does not panic");
        outcome.and(longest)
    })
}

fn replicated(cluster: &Cluster, topic: &str) -> anyhow::Result<odradek_tests::Client> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned(topic, &[&[1, 2, 3]]).config("min.insync.replicas", 2))?;
    client.wait_isr(topic, 0, &[1, 2, 3])?;
    Ok(client)
}

/// A new leader that acknowledges, other than `old`.
fn wait_other_leader(cluster: &Cluster, topic: &str, old: i32) -> anyhow::Result<i32> {
    let mut client = cluster.client();
    wait_for("another leader", Duration::from_secs(20), || {
        let (leader, _) = client.leader(topic, 0)?;
        Ok((leader != old).then_some(leader))
    })
}

#[test]
fn a_killed_leader_is_replaced_comes_back_and_leads_again() {
    Spec::new(3, 3).set("leader.imbalance.check.interval.seconds", 1).run(|cluster| {
        let mut client = replicated(cluster, "killed")?;
        client.produce("killed", 0, &values("before", 100, 100))?;
        let gap = longest_gap(cluster, "killed", || {
            cluster.broker(1).kill()?;
            wait_other_leader(cluster, "killed", 1)?;
            cluster.client().produce("killed", 0, &values("after", 10, 100))?;
            Ok(())
        })?;
        // A benchmark measures this gap; the bound here only excludes a wait for the session timeout of 9 s.
        ensure!(gap < Duration::from_secs(8), "the gap was {gap:?}");
        let metadata = client.wait_isr("killed", 0, &[2, 3])?;
        ensure!(metadata.leader_epoch > 0, "a new leader has a new epoch: {metadata:?}");
        cluster.broker(1).start()?;
        client.wait_isr("killed", 0, &[1, 2, 3])?;
        wait_for("the first replica leads again, by itself", Duration::from_secs(30), || {
            Ok((client.leader("killed", 0)?.0 == 1).then_some(()))
        })?;
        let read = client.read_all("killed", 0, 0)?;
        ensure_eq!(read.iter().filter(|r| r.value.starts_with(b"before")).count(), 100, "nothing was lost");
        compare_replicas(cluster, &mut client, "killed", 1)?;
        Ok(())
    });
}

#[test]
fn the_death_of_the_active_controller_is_hardly_felt() {
    Spec::new(3, 3).run(|cluster| {
        let mut client = replicated(cluster, "headless")?;
        let gap = longest_gap(cluster, "headless", || {
            let old = cluster.active_controller()?;
            old.kill()?;
            let new = cluster.active_controller()?;
            ensure!(new.id != old.id, "another controller is active");
            // The new one decides.
            cluster.client().create_topic(&NewTopic::new("made-by-the-new-one", 3, 3))?;
            old.start()?;
            Ok(())
        })?;
        ensure!(gap < Duration::from_secs(8), "the gap was {gap:?}");
        client.wait_isr("headless", 0, &[1, 2, 3])?;
        let known = client.metadata(Some(&["made-by-the-new-one"]))?;
        ensure_eq!(known.topics["made-by-the-new-one"].partitions.len(), 3, "the topic is known");
        Ok(())
    });
}

#[test]
fn a_stopped_active_controller_hands_over() {
    Spec::new(3, 1).run(|cluster| {
        for round in 0..3 {
            let active = cluster.active_controller()?;
            ensure!(active.stop()?.success(), "{} stops cleanly", active.name);
            let said = active.log_text();
            ensure!(said.contains("transferred leadership"), "{}: {said}", active.name);
            // The new active controller decides at once.
            cluster.client().create_topic(&NewTopic::new(&format!("after-{round}"), 1, 1))?;
            active.start()?;
            cluster.wait_served()?;
        }
        Ok(())
    });
}

#[test]
fn without_a_majority_of_controllers_data_still_flows() {
    Spec::new(3, 3).run(|cluster| {
        let mut client = replicated(cluster, "orphaned")?;
        cluster.node("controller-1").kill()?;
        cluster.node("controller-2").kill()?;
        for index in 0..20 {
            client.produce("orphaned", 0, &values(&index.to_string(), 10, 100))?;
        }
        ensure_eq!(client.read_all("orphaned", 0, 0)?.len(), 200, "produce and fetch need no controller");
        cluster.node("controller-1").start()?;
        cluster.node("controller-2").start()?;
        client.create_topic(&NewTopic::new("again", 1, 3))
    });
}

#[test]
fn a_silent_leader_is_replaced_and_what_it_holds_alone_is_cut() {
    // Silence alone would not fence it within this case.
    let spec = Spec::new(3, 3).set("odradek.fence.silent.min.ms", 60_000).set("broker.session.timeout.ms", 60_000);
    spec.set("odradek.fence.witnessed.ms", 500).run(|cluster| {
        let mut client = replicated(cluster, "silent")?;
        client.produce("silent", 0, &values("before", 10, 100))?;
        let gap = longest_gap(cluster, "silent", || {
            cluster.broker(1).pause()?;
            wait_other_leader(cluster, "silent", 1)?;
            cluster.client().produce("silent", 0, &values("meanwhile", 10, 100))?;
            Ok(())
        })?;
        ensure!(gap < Duration::from_secs(20), "the gap was {gap:?}");
        let is_witnessed =
            |line: &str| line.contains("broker 1 is fenced") && line.contains("its replication with broker");
        wait_for("the log names a witness", Duration::from_secs(10), || {
            Ok(cluster.controllers().any(|controller| controller.log_text().lines().any(is_witnessed)).then_some(()))
        })?;
        cluster.broker(1).resume()?;
        client.wait_isr("silent", 0, &[1, 2, 3])?;
        compare_replicas(cluster, &mut client, "silent", 1)?;
        Ok(())
    });
}

#[test]
fn a_leader_that_dies_with_the_active_controller_is_reported_by_its_followers() {
    Spec::new(3, 3).set("broker.session.timeout.ms", 60_000).run(|cluster| {
        let mut client = replicated(cluster, "together")?;
        client.produce("together", 0, &values("before", 10, 100))?;
        cluster.active_controller()?.kill()?;
        cluster.broker(1).kill()?;
        let is_witnessed =
            |line: &str| line.contains("broker 1 is fenced") && line.contains("its replication with broker");
        wait_for("the log names a witness", Duration::from_secs(30), || {
            Ok(cluster.controllers().any(|controller| controller.log_text().lines().any(is_witnessed)).then_some(()))
        })?;
        wait_other_leader(cluster, "together", 1)?;
        ensure_eq!(cluster.client().read_all("together", 0, 0)?.len(), 10);
        Ok(())
    });
}

#[test]
fn a_follower_that_dies_with_the_active_controller_is_reported_by_its_leader() {
    Spec::new(3, 3).set("broker.session.timeout.ms", 60_000).run(|cluster| {
        let mut client = replicated(cluster, "together")?;
        client.produce("together", 0, &values("before", 10, 100))?;
        cluster.active_controller()?.kill()?;
        cluster.broker(3).kill()?;
        let is_witnessed =
            |line: &str| line.contains("broker 3 is fenced") && line.contains("its replication with broker 1");
        wait_for("the log names the leader as the witness", Duration::from_secs(30), || {
            Ok(cluster.controllers().any(|controller| controller.log_text().lines().any(is_witnessed)).then_some(()))
        })?;
        ensure_eq!(client.produce("together", 0, &values("after", 10, 100))?, 10);
        Ok(())
    });
}

#[test]
fn an_isolated_leader_acknowledges_nothing_and_is_truncated() {
    Spec::new(3, 3).proxied().run(|cluster| {
        let mut client = replicated(cluster, "isolated")?;
        client.produce("isolated", 0, &values("before", 10, 100))?;
        cluster.isolate(1);
        // The test still reaches it, past the proxy: it appends, and must not acknowledge.
        let mut direct = Connection::open(&cluster.broker(1).address)?;
        let lonely = Batch::of(&values("lonely", 1, 100)).encode();
        let answer = direct.produce("isolated", 0, &lonely, -1)?;
        ensure!(answer.error != error::NONE, "acknowledged without any follower: {answer:?}");
        let mut others = odradek_tests::Client::new(&format!(
            "{},{}",
            cluster.bootstrap().split(',').nth(1).unwrap_or_default(),
            cluster.bootstrap().split(',').nth(2).unwrap_or_default()
        ));
        others.limit = Duration::from_secs(30);
        // A connection to the old leader would hang.
        wait_for("another leader", Duration::from_secs(30), || {
            Ok((others.leader("isolated", 0)?.0 != 1).then_some(()))
        })?;
        let base = others.produce("isolated", 0, &values("after", 10, 100))?;
        ensure!(base == 10, "the new leader continues at the high watermark: {base}");
        // The old leader's tail is not shown to consumers, neither now nor later.
        let seen = direct.fetch("isolated", 0, 0, FetchOptions { wait_ms: 0, ..FetchOptions::default() })?;
        ensure!(seen.high_watermark <= 10, "the old leader's high watermark stood still: {}", seen.high_watermark);
        // What hung is reset, as after a long partition.
        cluster.network().heal(true);
        others.wait_isr("isolated", 0, &[1, 2, 3])?;
        let read = others.read_all("isolated", 0, 0)?;
        ensure!(read.len() == 20 && read.iter().all(|r| !r.value.starts_with(b"lonely")), "{} records", read.len());
        compare_replicas(cluster, &mut others, "isolated", 1)?;
        Ok(())
    });
}

#[test]
fn a_sequence_that_a_former_leader_refuses_continues_at_its_successor() {
    Spec::new(1, 3).proxied().run(|cluster| {
        replicated(cluster, "sequence")?;
        let former = &cluster.broker(1).address;
        let mut direct = Connection::open(former)?;
        let (_, producer_id, producer_epoch) = wait_for("a producer id", Duration::from_secs(30), || {
            Ok(Some(direct.init_producer_id()?).filter(|(code, ..)| *code == error::NONE))
        })?;
        let record = values("record", 1, 100);
        let batch = |base_sequence| Batch { producer_id, producer_epoch, base_sequence, ..Batch::of(&record) }.encode();
        let bootstrap = format!("{},{former},{}", cluster.broker(3).advertised(), cluster.broker(2).advertised());
        let mut client = odradek_tests::Client::new(&bootstrap).tracking_leader_epochs();
        client.produce_batch("sequence", 0, &batch(0))?;
        cluster.isolate(1);
        wait_for(
            "the successor",
            Duration::from_secs(30),
            || Ok((client.leader("sequence", 0)?.0 == 2).then_some(())),
        )?;
        client.produce_batch("sequence", 0, &batch(1))?;
        ensure_eq!(direct.produce("sequence", 0, &batch(2), -1)?.error, error::OUT_OF_ORDER_SEQUENCE_NUMBER);

        // The former leader is now the first broker that answers, and names itself.
        cluster.broker(3).kill()?;
        ensure_eq!(odradek_tests::Client::new(&bootstrap).leader("sequence", 0)?.0, 1);
        ensure_eq!(client.leader("sequence", 0)?.0, 2);
        cluster.broker(3).start()?;
        ensure_eq!(client.produce_batch("sequence", 0, &batch(2))?, 2);
        cluster.network().heal(true);
        client.wait_isr("sequence", 0, &[1, 2, 3])?;
        ensure_eq!(client.read_all("sequence", 0, 0)?.len(), 3);
        compare_replicas(cluster, &mut client, "sequence", 1)?;
        Ok(())
    });
}

#[test]
fn too_few_in_sync_replicas_refuse_acks_all() {
    Spec::new(1, 3).run(|cluster| {
        let mut client = replicated(cluster, "few")?;
        client.produce("few", 0, &values("before", 10, 100))?;
        cluster.broker(2).kill()?;
        cluster.broker(3).kill()?;
        client.wait_isr("few", 0, &[1])?;
        let mut connection = Connection::open(&cluster.broker(1).address)?;
        let batch = Batch::of(&values("refused", 1, 100)).encode();
        let answer = connection.produce("few", 0, &batch, -1)?;
        ensure!(answer.error == error::NOT_ENOUGH_REPLICAS, "acks=all with one replica: {answer:?}");
        let answer = connection.produce("few", 0, &batch, 1)?;
        ensure!(answer.error == error::NONE, "acks=1 is accepted: {answer:?}");
        // Not enough replicas: the high watermark stands still (KIP-966).
        let seen = connection.fetch("few", 0, 0, FetchOptions { wait_ms: 0, ..FetchOptions::default() })?;
        ensure!(seen.high_watermark == 10, "the high watermark stands: {}", seen.high_watermark);
        cluster.broker(2).start()?;
        cluster.broker(3).start()?;
        client.wait_isr("few", 0, &[1, 2, 3])?;
        wait_for("the record is committed", Duration::from_secs(10), || {
            Ok((client.end_offset("few", 0)? == 11).then_some(()))
        })
    });
}

/// A pipe holds 64 KiB, and nobody reads these.
#[test]
fn a_log_that_nobody_reads_makes_nobody_wait() {
    Spec::new(1, 1).run(|cluster| {
        for node in cluster.nodes().iter().rev() {
            ensure!(node.stop()?.success(), "{} stops cleanly", node.name);
        }
        let mut unread = Vec::new();
        for node in cluster.nodes() {
            let mut command = node.command();
            command.env("RUST_LOG", "trace").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
            unread.push(process::spawn(command)?);
        }
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("unread", 1, 1))?;
        for index in 0..200 {
            client.produce("unread", 0, &values(&index.to_string(), 1, 100))?;
        }
        for mut process in unread {
            let mut pipe = process.stderr.take().context("a pipe")?;
            let mut read = 0;
            let mut buffer = vec![0; 1 << 16];
            while read <= 1 << 16 {
                read += pipe.read(&mut buffer)?;
            }
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    });
}

#[test]
fn leadership_leaves_a_disk_without_room_and_producers_go_on() {
    if !SmallDisk::is_available() {
        return;
    }
    Spec::new(1, 3).set("odradek.disk.free.soft.percent", 10).run(|cluster| {
        let disk = SmallDisk::mount(cluster.scratch("disk")?, 48)?;
        let data = disk.path().join("data");
        std::fs::create_dir_all(&data)?;
        // The new directory is formatted by a broker that has another one.
        crate::faults::disks::restart_on(cluster, 1, &[&data, &cluster.broker(1).data()])?;
        crate::faults::disks::restart_on(cluster, 1, &[&data])?;
        let mut client = replicated(cluster, "full")?;
        client.produce("full", 0, &values("before", 10, 100))?;
        ensure_eq!(client.leader("full", 0)?.0, 1, "the first replica leads");
        // Below the soft mark, where replication goes on and clients' records are refused.
        std::fs::write(disk.path().join("others"), vec![0; 44 << 20])?;
        wait_other_leader(cluster, "full", 1)?;
        client.produce("full", 0, &values("after", 10, 100))?;
        client.wait_isr("full", 0, &[1, 2, 3])?;
        ensure_eq!(client.read_all("full", 0, 0)?.len(), 20, "all that was acknowledged is there");
        compare_replicas(cluster, &mut client, "full", 1)?;
        Ok(())
    });
}
