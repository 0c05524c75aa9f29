//! Outages, alone and combined: `odradek status`, the overview, its metrics and the alarms must all tell the truth.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use odradek_tests::client::NewTopic;
use odradek_tests::console::Console;
use odradek_tests::disk::SmallDisk;
use odradek_tests::faults::LinkEnd;
use odradek_tests::secure::Security;
use odradek_tests::verdicts::DataVerdict::{self, *};
use odradek_tests::verdicts::{self, RECOVERY_MAX};
use odradek_tests::wire::{Batch, now_ms};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, wait_for};

use self::Fault::*;

const LIMIT: Duration = Duration::from_secs(60);
const FAST: [&str; 2] = ["--interval", "500ms"];
const HEALTHY: &str = "All data is safe. Nothing needs you.";
const PICTURES: [&str; 5] = ["/", "/topics", "/topics/topic?name=lone", "/cluster", "/alarms"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill(i32),
    Freeze(i32),
    KillActiveController,
    KillAllControllers,
    /// The broker reaches clients and other brokers, but no controller.
    CutOff(i32),
}

/// A fault on top of those before it, with the right verdict and the rules that must fire.
type OutageStep = (Fault, DataVerdict, &'static str);

/// `orders` has a replica on each broker, and `lone` only on broker 3.
const OUTAGES: [(&str, &[OutageStep]); 2] = [
    (
        "no-quorum",
        &[
            (KillActiveController, Safe, "controller-down"),
            (KillActiveController, Unknown, "controller-down quorum"),
            (Kill(2), AtRisk, "broker-down controller-down quorum under-replicated"),
            (Kill(3), Unavailable, "broker-down controller-down offline quorum under-replicated"),
        ],
    ),
    (
        "dead-broker",
        &[
            (Kill(3), Unavailable, "broker-down offline under-replicated"),
            (KillAllControllers, Unavailable, "broker-down offline quorum under-replicated"),
        ],
    ),
];

const SLOW_OUTAGES: [(&str, &[OutageStep]); 4] = [
    ("frozen", &[(Freeze(2), AtRisk, "broker-down under-replicated")]),
    (
        "frozen-without-quorum",
        &[(KillAllControllers, Unknown, "quorum"), (Freeze(3), Unavailable, "broker-down offline quorum")],
    ),
    ("cut-off", &[(CutOff(1), AtRisk, "broker-down under-replicated")]),
    (
        "no-broker",
        &[
            (Kill(2), AtRisk, "broker-down under-replicated"),
            (Kill(3), Unavailable, "broker-down offline under-replicated"),
            (Kill(1), Unknown, "broker-down offline under-replicated unreachable"),
        ],
    ),
];

#[test]
fn all_verdicts_follow_the_truth() {
    play(&OUTAGES, Spec::new(3, 3));
}

#[test]
#[ignore = "long: waits for timeouts"]
fn all_verdicts_follow_silent_failures() {
    play(&SLOW_OUTAGES, Spec::new(3, 3).proxied());
}

fn play(outages: &[(&str, &[OutageStep])], spec: Spec) {
    spec.set("min.insync.replicas", 1).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("orders", &[&[1, 2, 3]]))?;
        client.create_topic(&NewTopic::assigned("lone", &[&[3]]))?;
        let console = start_console(cluster)?;
        for (name, steps) in outages {
            let mut ended_before = None;
            for (number, (fault, verdict, rules)) in (1..).zip(*steps) {
                apply(cluster, *fault)?;
                check(cluster, &console, *verdict, rules).with_context(|| format!("{name}, after {fault:?}"))?;
                verdicts::photograph(&console, &format!("{name}-{number}"), &PICTURES)?;
                if rules.contains("broker-down") {
                    // No broker has returned since the first one went down.
                    let ended = verdicts::endings(&console, "broker-down")?;
                    ensure_eq!(ended, *ended_before.get_or_insert(ended), "{name}: an alarm has ended");
                }
            }
            heal(cluster, steps)?;
            client.wait_isr("orders", 0, &[1, 2, 3])?;
            await_recovery(cluster, &console).with_context(|| format!("after {name}"))?;
        }
        if outages.iter().flat_map(|(_, steps)| *steps).any(|(fault, ..)| matches!(fault, KillActiveController)) {
            console.restart()?;
            let page = console.wait_for("/?range=1h", "took over from")?;
            let events = page.body.split_once("<details class=\"events\">").context("events")?.1;
            let events = events.split_once("</details>").context("their end")?.0;
            ensure!(events.contains("took over from") && events.contains("Broker 2 went down"), "{events}");
            verdicts::photograph(&console, "afterwards", &["/", "/timeline"])?;
        }
        Ok(())
    });
}

fn start_console(cluster: &Cluster) -> Result<Console> {
    let console = Console::start(cluster, &FAST)?;
    verdicts::hasten_alarms(&console)?;
    console.wait_for("/", HEALTHY)?;
    Ok(console)
}

fn apply(cluster: &Cluster, fault: Fault) -> Result<()> {
    match fault {
        Kill(id) => cluster.broker(id).kill(),
        Freeze(id) => cluster.broker(id).pause(),
        KillActiveController => cluster.active_controller()?.kill(),
        KillAllControllers => cluster.controllers().try_for_each(|node| node.kill()),
        CutOff(id) => {
            let controllers = cluster.controllers().count();
            let broker = LinkEnd::Node(controllers + usize::try_from(id)? - 1);
            (0..controllers).for_each(|place| cluster.network().block(broker, LinkEnd::Node(place)));
            Ok(())
        }
    }
}

fn heal(cluster: &Cluster, steps: &[OutageStep]) -> Result<()> {
    for (fault, ..) in steps {
        match fault {
            Freeze(id) => cluster.broker(*id).resume()?,
            CutOff(_) => cluster.network().heal(true),
            _ => {}
        }
    }
    cluster.start_all()?;
    cluster.wait_served()
}

/// `status` with the addresses of brokers, and with those of controllers too.
fn both_clis(cluster: &Cluster) -> [Cli; 2] {
    [cluster.broker_cli(), cluster.cli()].map(|cli| cli.flag("--timeout", "1"))
}

/// Waits until all agree on the verdict. The faults last, so none may return to "safe" after that.
pub fn check(cluster: &Cluster, console: &Console, expected: DataVerdict, rules: &str) -> Result<()> {
    let rules: BTreeSet<&str> = rules.split_whitespace().collect();
    wait_for("the console tells the truth", LIMIT, || {
        let firing = verdicts::firing(console)?;
        ensure!(firing.is_superset(&rules), "only {firing:?} fire");
        let (verdict, headline) = verdicts::of_overview(console)?;
        ensure_eq!(verdict, expected, "{headline}");
        ensure!(headline.contains(" firing."), "the overview hides the alarms: {headline}");
        Ok(Some(()))
    })?;
    let mut was_safe = false;
    for cli in both_clis(cluster) {
        wait_for("the status tells the truth", LIMIT, || {
            let (verdict, output) = verdicts::of_status(&cli)?;
            was_safe |= verdict == Safe;
            ensure_eq!(verdict, expected, "{output}");
            Ok(Some(()))
        })?;
    }
    if expected != Safe {
        ensure!(!was_safe, "the status has said \"safe\"");
        for path in ["/topics", "/topics/topic?name=orders"] {
            let headline = console.get(path)?.headline();
            ensure!(!headline.contains("all replicas in sync"), "{path}: {headline}");
        }
        let metrics = console.get("/metrics")?.body;
        ensure!(metrics.contains("odradek_health{check=\"data\",verdict=\"good\"} 0"), "{metrics}");
    }
    Ok(())
}

fn await_recovery(cluster: &Cluster, console: &Console) -> Result<()> {
    wait_for("all say that the data is safe", RECOVERY_MAX, || {
        ensure_eq!(verdicts::of_overview(console)?.1, HEALTHY);
        ensure_eq!(verdicts::firing(console)?, BTreeSet::new());
        both_clis(cluster).iter().try_for_each(|cli| cli.says("status", 0, "all data is safe"))?;
        Ok(Some(()))
    })
}

#[test]
fn data_is_not_safe_while_the_controller_has_fenced_every_broker() {
    Spec::new(1, 2).secured(Security::beside_plaintext()).set("broker.session.timeout.ms", 4_000).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 1, 2))?;
        cluster.cli().ok("acl grant ANONYMOUS --operation describe --cluster")?;
        let console = start_console(cluster)?;
        // Brokers are `ANONYMOUS` too, and now lack CLUSTER_ACTION.
        let controller = cluster.node("controller-1");
        let config = fs::read_to_string(controller.config())?;
        controller.kill()?;
        fs::write(controller.config(), format!("{config}super.users=User:admin\n"))?;
        controller.start()?;
        check(cluster, &console, Unknown, "broker-down")?;
        console.wait_for("/", "The controllers have fenced brokers 1, 2")?;
        console.wait_for("/cluster", "2 brokers are fenced")?;
        console.wait_for("/alarms", "CLUSTER_ACTION")?;
        for cli in [cluster.broker_cli(), cluster.cli()] {
            let names_them = || cli.says("status", 1, "brokers 1, 2 do not reach the controllers").map(Some);
            wait_for("the status names the fenced brokers", LIMIT, names_them)?;
        }
        verdicts::photograph(&console, "all-fenced", &["/", "/topics", "/cluster", "/alarms"])?;

        controller.kill()?;
        fs::write(controller.config(), config)?;
        controller.start()?;
        cluster.wait_served()?;
        await_recovery(cluster, &console)
    });
}

/// The records have old timestamps, as those of a backfill do, so only the sizes reveal the pace.
#[test]
fn a_disk_that_fills_within_minutes_is_not_full_on_a_later_day() {
    if !SmallDisk::is_available() {
        return;
    }
    let disk = std::cell::Cell::new(None);
    let prepare = |cluster: &Cluster| {
        fs::create_dir_all(cluster.broker(1).data())?;
        disk.set(Some(SmallDisk::mount(cluster.broker(1).data(), 512)?));
        cluster.format()
    };
    Spec::new(1, 1).run_prepared(prepare, |cluster| {
        // Unmounted before its directory is removed.
        let _disk = disk.take();
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("clicks", 1, 1))?;
        let console = Console::start(cluster, &FAST)?;
        let values = [vec![b'x'; 100_000]];
        let old = Batch { timestamp_ms: now_ms() - 2 * 86_400_000, ..Batch::of(&values) }.encode();
        let judged = || {
            wait_for("the status has the minutes", LIMIT, || {
                cluster.cli().says("status", 1, " min: clicks grows by").map(Some)
            })?;
            console.wait_for("/", "Broker 1 will be full in")?.expect(" minutes")?;
            verdicts::photograph(&console, "filling-disk", &["/", "/cluster/broker?id=1"])
        };
        std::thread::scope(|scope| {
            let judging = scope.spawn(judged);
            while !judging.is_finished() {
                client.produce_batch("clicks", 0, &old)?;
                // The pace: at most 1 MB a second.
                std::thread::sleep(Duration::from_millis(100));
            }
            judging.join().expect("no check panics")
        })?;
        cluster.kill_all()
    });
}
