//! The balancer with real brokers: their reports, the throttle and the cordon, and what an operator sees. The controller's core has
//! the cases of its judgement.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::console::{Console, url};
use odradek_tests::disk::SmallDisk;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use serde_json::{Value, json};

use super::reassignment::{keeping_acks_1, ok};
use crate::values;

const LIMIT: Duration = Duration::from_secs(60);

/// The brokers share the disk of the machine, which may be well filled.
pub(super) fn balancing(brokers: u16, mode: &str) -> Spec {
    let spec = Spec::new(1, brokers).set("odradek.balance.mode", mode).set("odradek.balance.disk.percent", 100);
    spec.set("odradek.balance.absence.ms", 1_000).set("odradek.balance.settle.ms", 0)
}

/// Waits for a state, with a finding of this kind if one is named.
pub(super) fn until(cluster: &Cluster, state: &str, kind: Option<&str>) -> Result<Value> {
    wait_for(&format!("the balancer is {state} with {kind:?}"), LIMIT, || {
        let report = ok(cluster, "balance")?;
        let has = |kind| report["findings"].as_array().into_iter().flatten().any(|one| one["kind"] == kind);
        let is_so = report["state"] == state && kind.is_none_or(has);
        Ok(is_so.then_some(report))
    })
}

#[test]
fn a_lost_replica_is_replaced_after_maintenance_and_pause_and_under_a_throttle() {
    let spec = balancing(3, "repair").set("odradek.balance.bytes.per.second", 1_024);
    spec.set("replica.fetch.max.bytes", 20_000).run(|cluster| {
        let cli = cluster.cli();
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("kept", &[&[1, 2]]))?;
        for batch in 0..50 {
            client.produce("kept", 0, &values(&format!("batch-{batch}"), 10, 2_000))?;
        }
        cli.says("broker maintenance 9 --for 1h", 4, "9")?;
        cli.says("broker maintenance 2 --for 1h", 0, "is in maintenance until")?;
        cli.says("broker list", 0, "serving, in maintenance")?;
        cli.says("broker describe 2", 0, "serving, in maintenance until")?;
        cli.says("balance pause", 0, "until `odradek balance resume`")?;
        cluster.broker(2).kill()?;
        client.wait_isr("kept", 0, &[1])?;
        ensure_eq!(until(cluster, "paused", Some("maintenance"))?["goals"], json!([]));
        cli.ok("broker maintenance 2 --end")?;
        let planned = until(cluster, "paused", Some("lost"))?;
        ensure_eq!(json!([planned["goals"][0]["goal"], planned["goals"][0]["running"]]), json!(["replicas", 0]));
        cli.says("status", 1, "an operator has paused the balancer")?;

        cli.ok("balance resume")?;
        wait_for("a part is copied", LIMIT, || {
            let dirs = ok(cluster, "broker log-dirs 3")?;
            Ok(dirs.to_string().contains("kept").then_some(()))
        })?;
        // Without the throttle the copy would end within this time. With it, it needs a quarter of an hour.
        std::thread::sleep(Duration::from_secs(2));
        ensure_eq!(until(cluster, "moving", None)?["moves"][0]["target"], json!([1, 3]));
        ensure_eq!(ok(cluster, "reassign list")?["reassignments"][0]["adding"], json!([3]));
        cli.says("topic describe kept", 0, "configs: none set")?;
        cli.ok("broker maintenance 3 --for 1h")?;
        until(cluster, "stuck", Some("no_broker"))?;
        wait_for("the history has the withdrawal", LIMIT, || {
            cli.says("changes balancer", 0, "the balancer takes back new replicas of 1 partition of topic kept")
                .map(Some)
        })?;
        cli.ok("broker maintenance 3 --end")?;
        cli.ok("config set brokers odradek.balance.bytes.per.second=100MiB/s")?;
        ensure_eq!(client.wait_isr("kept", 0, &[1, 3])?.replicas, [1, 3]);
        until(cluster, "balanced", None)?;
        cli.says("changes", 0, "the balancer moves 1 partition of topic kept")?;

        cluster.broker(1).kill()?;
        client.wait_isr("kept", 0, &[3])?;
        ensure_eq!(client.read_all("kept", 0, 0)?.len(), 500);
        until(cluster, "stuck", Some("no_broker"))?;
        cli.says("status", 1, "add a broker")?;
        the_alarm_fires_until_a_broker_returns(cluster)
    });
}

fn the_alarm_fires_until_a_broker_returns(cluster: &Cluster) -> Result<()> {
    let console = Console::start(cluster, &["--interval", "200ms"])?;
    let form = console.get(&url("/alarms/save-rule", &[("rule", "balance")]))?;
    console.confirm(&console.submit(&form, "Preview", &[("for", "0s")])?, "")?;
    let page = console.wait_for("/alarms", "has a balancer that needs operator action")?;
    ensure!(page.headline().contains("balancer"), "{page}");
    cluster.broker(1).start()?;
    console.wait_for("/alarms", "No alarm is firing").map(drop)
}

#[test]
fn a_relieved_broker_gets_nothing_back_until_the_operator_says_so() {
    if !SmallDisk::is_available() {
        return;
    }
    let spec = balancing(2, "full").set("log.segment.delete.delay.ms", 0).set("min.insync.replicas", 1);
    let disk = std::cell::Cell::new(None);
    let prepare = |cluster: &Cluster| {
        std::fs::create_dir_all(cluster.broker(2).data())?;
        disk.set(Some(SmallDisk::mount(cluster.broker(2).data(), 16)?));
        cluster.format()
    };
    spec.set("odradek.balance.disk.percent", 99).run_prepared(prepare, |cluster| {
        let disk = disk.take().context("it is mounted")?;
        let cli = cluster.cli();
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("swing", &[&[1], &[2]]))?;
        client.produce("swing", 1, &values("swing", 10, 2_000))?;
        until(cluster, "balanced", None)?;
        disk.fill()?;
        client.wait_isr("swing", 1, &[1])?;
        disk.clear()?;
        until(cluster, "waiting", Some("relieved"))?;
        cli.says("status", 0, "broker 2 has lately been too full")?;
        cli.says("changes balancer", 0, "broker 2 has been too full")?;
        cli.says("reassign plan", 0, "broker 2 has lately been too full")?;
        wait_for("broker 2 has a replica again", LIMIT, || {
            // The wait begins again while the broker's last report still shows the full disk.
            cli.ok("balance resume")?;
            Ok((ok(cluster, "broker describe 2")?["replicas"] == 1).then_some(()))
        })
    });
}

#[test]
fn a_move_ends_although_the_throttle_is_below_the_inflow() {
    let spec = balancing(3, "repair").set("odradek.balance.bytes.per.second", 20_000);
    spec.set("replica.fetch.max.bytes", 20_000).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("busy", &[&[1, 2]]))?;
        for batch in 0..5 {
            client.produce("busy", 0, &values(&format!("batch-{batch}"), 10, 2_000))?;
        }
        cluster.cli().ok("balance pause")?;
        cluster.broker(2).kill()?;
        until(cluster, "paused", Some("lost"))?;
        cluster.cli().ok("balance resume")?;
        wait_for("broker 3 has caught up with a producer that does not pause", LIMIT, || {
            client.produce("busy", 0, &values("more", 10, 2_000))?;
            let metadata = client.metadata(Some(&["busy"]))?;
            Ok(metadata.partition("busy", 0).filter(|one| one.replicas == [1, 3]).map(drop))
        })
    });
}

#[test]
fn brokers_are_evened_out_by_their_reported_sizes_and_a_cordoned_one_gets_nothing() {
    balancing(3, "advise").set("odradek.balance.floor.bytes", 10_000).run(|cluster| {
        let cli = cluster.cli();
        let mut client = cluster.client();
        let directory = cluster.broker(3).data();
        cli.ok(&format!("config set broker/3 cordoned.log.dirs={}", directory.display()))?;
        // Equal numbers of replicas, so only the sizes call for a move.
        for (topic, broker, records) in [("big", 1, 100), ("large", 1, 100), ("small", 2, 1), ("tiny", 2, 1)] {
            client.create_topic(&NewTopic::assigned(topic, &[&[broker]]))?;
            client.produce(topic, 0, &values(topic, records, 2_000))?;
        }
        wait_for("advice for the bytes", LIMIT, || {
            let plan = cli.ok("reassign plan")?;
            Ok(plan.lines().any(|line| line.ends_with("bytes") && line.contains(" 2 ")).then_some(()))
        })?;
        ensure_eq!(until(cluster, "advising", None)?["moves"], json!([]));
        cli.says("reassign run big:0=3", 1, "cordoned")?;
        keeping_acks_1(cluster, &["big", "large"], || {
            cli.ok("config set brokers odradek.balance.mode=full")?;
            wait_for("a leader has moved", LIMIT, || {
                Ok((client.leader("big", 0)?.0 == 2 || client.leader("large", 0)?.0 == 2).then_some(()))
            })
        })?;
        until(cluster, "balanced", None)?;
        let mut brokers_of = |topic: &str| -> Result<Vec<i32>> {
            Ok(client.metadata(Some(&[topic]))?.partition(topic, 0).map(|one| one.replicas.clone()).unwrap_or_default())
        };
        let mut holders = [brokers_of("big")?, brokers_of("large")?].concat();
        holders.sort_unstable();
        ensure_eq!(holders, [1, 2]);
        ensure!(brokers_of("small")? != [3] && brokers_of("tiny")? != [3], "the cordoned broker has a replica");
        Ok(())
    });
}

#[test]
fn status_names_partitions_in_one_rack_and_a_rack_that_is_down() {
    let racks = [(1, "east"), (2, "east"), (3, "west"), (4, "west")];
    let spec =
        racks.into_iter().fold(balancing(4, "advise"), |spec, (id, rack)| spec.set_broker(id, "broker.rack", rack));
    spec.run(|cluster| {
        cluster.client().create_topic(&NewTopic::assigned("exposed", &[&[3, 4]]))?;
        until(cluster, "advising", Some("one_rack"))?;
        cluster.cli().says("status", 0, "the loss of one rack would take exposed:0 offline")?;
        cluster.broker(3).kill()?;
        cluster.broker(4).kill()?;
        until(cluster, "stuck", Some("rack_silent"))?;
        let status = cluster.cli().run("status")?;
        ensure!(status.text().contains("all of rack west is down: brokers 3, 4"), "{status}");
        Ok(())
    });
}
