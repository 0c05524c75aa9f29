//! `odradek cluster roll`.
//!
//! The harness owns the nodes' processes. The roll's command therefore leaves a request in a directory, and a thread of the test
//! carries it out.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::Cli;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::history::Ledger;
use odradek_tests::process::{ProcessOutput, run, spawn};
use odradek_tests::writer::Writer;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rustix::process::{Pid, Signal, kill_process};

const LIMIT: Duration = Duration::from_secs(240);
const REQUEST: &str = r#"cd "$REQUESTS"
echo "$ODRADEK_NODE_ID $ODRADEK_NODE_ROLE $ODRADEK_NODE_HOST:$ODRADEK_NODE_PORT" >new && mv new request
while [ -e request ]; do sleep 0.02; done
[ ! -e failure ] || { rm failure; exit 7; }"#;

struct RollBench<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
}

impl<'a> RollBench<'a> {
    fn new(cluster: &'a Cluster) -> anyhow::Result<Self> {
        Ok(Self { cluster, dir: cluster.scratch("roll")? })
    }

    /// Names one broker only, which the roll restarts too.
    fn command(&self, text: &str, flags: &str) -> Command {
        let mut command = Cli::bootstrap(self.cluster.broker(1).advertised()).command("--timeout 60 cluster roll");
        command.env("XDG_STATE_HOME", &self.dir).env("REQUESTS", &self.dir);
        command.args(["--command", text]).args(flags.split_whitespace());
        command
    }

    /// Runs a roll, and returns the ids that it has requested. `act` returns whether the command succeeds.
    fn roll(
        &self,
        flags: &str,
        mut act: impl FnMut(&Node) -> anyhow::Result<bool>,
    ) -> anyhow::Result<(ProcessOutput, Vec<i32>)> {
        std::thread::scope(|scope| {
            let roll = scope.spawn(|| run(self.command(REQUEST, flags), LIMIT));
            let path = self.dir.join("request");
            let mut ids = Vec::new();
            while !roll.is_finished() {
                let Ok(request) = fs::read_to_string(&path) else {
                    std::thread::sleep(Duration::from_millis(10));
                    continue;
                };
                let is_meant = |node: &&Node| {
                    let role = format!("{:?}", node.role).to_lowercase();
                    request.trim() == format!("{} {role} {}", node.id, node.advertised())
                };
                let node = self.cluster.nodes().iter().find(is_meant).with_context(|| format!("no node is {request}"));
                let outcome = node.and_then(|node| {
                    ids.push(node.id);
                    act(node)
                });
                if !matches!(outcome, Ok(true)) {
                    fs::write(self.dir.join("failure"), "")?;
                }
                fs::remove_file(&path)?;
                outcome?;
            }
            Ok((roll.join().expect("no panic")?, ids))
        })
    }
}

/// Rolls all brokers.
pub fn roll_brokers(cluster: &Cluster) -> anyhow::Result<()> {
    roll_with(cluster, "--role broker")
}

/// Rolls the nodes that these flags select.
pub fn roll_with(cluster: &Cluster, flags: &str) -> anyhow::Result<()> {
    check(&RollBench::new(cluster)?.roll(flags, restart)?.0, 0, &["is complete"])
}

fn restart(node: &Node) -> anyhow::Result<bool> {
    if node.is_running() {
        node.stop()?;
    }
    node.start().map(|()| true)
}

fn check(ran: &ProcessOutput, exit: i32, words: &[&str]) -> anyhow::Result<()> {
    let said = ran.output.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(ran.status.code() == Some(exit), "{}, not {exit}:\n{}", ran.status, ran.output);
    ensure!(words.iter().all(|word| said.contains(word)), "not all of {words:?}:\n{}", ran.output);
    Ok(())
}

#[test]
fn a_wrong_address_for_clients_stops_the_roll_at_its_first_broker() {
    Spec::new(1, 3).run(|cluster| {
        let bench = RollBench::new(cluster)?;
        cluster.client().create_topic(&NewTopic::assigned("orders", &[&[1, 2, 3], &[2, 3, 1]]))?;
        let config = fs::read_to_string(cluster.broker(1).config())?;
        let flags = "--role broker --step-timeout 10s";
        // Nothing listens at this port of the broker's own host.
        let unused = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let (ran, ids) = bench.roll(flags, |node| {
            fs::write(node.config(), format!("{config}\nadvertised.listeners=PLAINTEXT://{unused}\n"))?;
            restart(node)
        })?;
        let problem = format!("clients do not reach broker 1 at {unused}");
        check(&ran, 1, &[&problem, "0 of 3 nodes done"])?;
        ensure_eq!(ids, [1]);
        let (ran, ids) = bench.roll(flags, restart)?;
        check(&ran, 1, &[&problem])?;
        ensure!(ids.is_empty(), "{ids:?}");
        let (ran, _) = bench.roll("--role broker --start-over --dry-run", restart)?;
        check(&ran, 0, &[&format!("warning: {problem}")])?;

        fs::write(cluster.broker(1).config(), &config)?;
        restart(cluster.broker(1))?;
        check(&bench.roll("--role broker", restart)?.0, 0, &["the roll of 3 nodes is complete"])
    });
}

#[test]
fn a_roll_under_load_keeps_every_partition_writable_and_resumes_after_a_failure() {
    Spec::new(3, 3).run(|cluster| {
        let bench = RollBench::new(cluster)?;
        let ledger = Arc::new(Ledger::default());
        let stop = AtomicBool::new(false);
        cluster.client().create_topic(&NewTopic::new("orders", 6, 3).config("min.insync.replicas", 2))?;
        let mut writer = Writer::new(cluster.bootstrap(), 0, 6, "orders", &ledger)?;
        writer.pause = Duration::from_millis(10);
        let checked_restart = |node: &Node| {
            if cluster.brokers().any(|broker| broker.id == node.id) {
                let metadata = cluster.client().metadata(Some(&["orders"]))?;
                for partition in (0..6).filter_map(|index| metadata.partition("orders", index)) {
                    ensure!(partition.isr.len() == 3, "broker {} stops beside {partition:?}", node.id);
                }
            }
            restart(node)
        };
        let rolls = || {
            let mut controllers = Vec::new();
            let (ran, ids) = bench.roll("", |node| {
                if cluster.controllers().any(|controller| controller.id == node.id) {
                    controllers.push(cluster.active_controller()?.id == node.id);
                }
                if node.id == 2 { node.stop().map(|_| false) } else { checked_restart(node) }
            })?;
            check(&ran, 1, &["exit status: 7", "4 of 6 nodes done", "resumes at broker 2", " left"])?;
            ensure!(controllers[..2] == [false, false] && ids[3..] == [1, 2], "{controllers:?} {ids:?}");

            check(&run(bench.command("true", ""), LIMIT)?, 1, &["another command", "--resume", "--start-over"])?;
            let (ran, ids) = bench.roll("", |node| if node.id == 2 { restart(node) } else { checked_restart(node) })?;
            check(&ran, 0, &["interrupted", "[6/6] the roll of 6 nodes is complete"])?;
            ensure!(ids == [2, 3], "{ids:?}");
            Ok(())
        };
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| writer.run(&stop));
            let rolled = rolls();
            stop.store(true, Ordering::Relaxed);
            rolled.and(writing.join().expect("no panic"))
        })?;
        ensure!(ledger.count() > 0);
        ledger.check(&mut cluster.client(), "orders", 6)?;
        let metadata = cluster.client().metadata(Some(&["orders"]))?;
        for partition in (0..6).filter_map(|index| metadata.partition("orders", index)) {
            ensure!(partition.leader == partition.replicas[0], "{partition:?}");
        }
        let (ran, _) = bench.roll("--dry-run", |_| Ok(false))?;
        ensure!(ran.status.success() && !ran.output.contains("done"), "a complete roll is forgotten:\n{}", ran.output);

        let mut followers =
            cluster.controllers().filter(|node| cluster.active_controller().is_ok_and(|one| one.id != node.id));
        let down = followers.next().context("a follower")?;
        down.kill()?;
        check(&bench.roll("", |_| Ok(false))?.0, 1, &[&format!("controller {} is down", down.id)])?;
        let (ran, ids) = bench.roll(&format!("--skip {}", down.id), |_| Ok(false))?;
        ensure!(ids.is_empty());
        check(&ran, 1, &["would lose the quorum's majority"])
    });
}

#[test]
fn the_preflight_names_partitions_and_repairs_them() {
    Spec::new(1, 3).run(|cluster| {
        let bench = RollBench::new(cluster)?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("single", &[&[2]]).config("min.insync.replicas", 1))?;
        client.create_topic(&NewTopic::assigned("pair", &[&[2, 3]]).config("min.insync.replicas", 2))?;
        client.produce("single", 0, &[b"kept".to_vec()])?;
        let (ran, ids) = bench.roll("", restart)?;
        let rows = ["single-0 2 offline too few replicas", "pair-0 2,3 1 in sync, minimum 2"];
        check(&ran, 1, &[rows[0], rows[1], "only 1 controller", "--add-replicas"])?;
        ensure!(ids.is_empty());
        check(&bench.roll("--dry-run --allow-unavailable", restart)?.0, 0, &["2 partitions will be unavailable"])?;
        check(&bench.roll("--node 9", restart)?.0, 4, &["there is no node 9"])?;

        let (ran, ids) = bench.roll("--add-replicas --skip 1,3", |node| {
            let metadata = cluster.client().metadata(Some(&["single", "pair"]))?;
            let in_sync = ["single", "pair"].map(|topic| metadata.partition(topic, 0).map(|one| one.isr.len()));
            ensure!(node.id != 2 || in_sync == [Some(2), Some(3)], "{in_sync:?}");
            restart(node)
        })?;
        check(&ran, 0, &["adds replicas to 2 partitions"])?;
        ensure_eq!(ids.len(), 2);
        ensure_eq!(cluster.client().read_all("single", 0, 0)?.len(), 1);

        cluster.broker(3).stop()?;
        wait_for("the ISR without broker 3", LIMIT, || {
            Ok(cluster
                .client()
                .metadata(Some(&["pair"]))?
                .partition("pair", 0)
                .filter(|one| one.isr.len() == 2)
                .map(drop))
        })?;
        check(&bench.roll("--node 2", restart)?.0, 1, &["pair-0", "start broker 3 first"])
    });
}

#[test]
fn a_command_that_restarts_nothing_is_noticed_and_ctrl_c_is_resumed() {
    Spec::new(1, 1).run(|cluster| {
        let bench = RollBench::new(cluster)?;
        for role in ["controller", "broker"] {
            let (ran, _) = bench.roll(&format!("--role {role} --stop-timeout 0.3 --start-over"), |_| Ok(true))?;
            check(&ran, 1, &["still runs its old process", "0 of 1 nodes done"])?;
        }

        let mut command = bench.command(r#"touch "$REQUESTS/ran""#, "--role broker");
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut roll = spawn(command)?;
        wait_for("the command", LIMIT, || Ok(bench.dir.join("ran").exists().then_some(())))?;
        check(&bench.roll("", restart)?.0, 1, &["another roll of this cluster is running"])?;
        kill_process(Pid::from_child(&roll), Signal::INT)?;
        ensure_eq!(roll.wait()?.code(), Some(130));

        restart(cluster.broker(1))?;
        cluster.wait_served()?;
        let (ran, ids) = bench.roll("--output json --resume", restart)?;
        check(&ran, 0, &[r#""event":"complete""#])?;
        ensure!(ids.len() == 1 && ids != [1], "the broker was restarted by hand: {ids:?}");
        ran.output
            .lines()
            .try_for_each(|line| serde_json::from_str::<serde_json::Value>(line).map(drop).context(line.to_owned()))
    });
}

#[test]
fn a_slow_move_is_no_trouble_for_a_roll_a_wait_or_a_list() {
    Spec::new(1, 4).set("min.insync.replicas", 2).set("replica.fetch.max.bytes", 20_000).run(|cluster| {
        let mut client = cluster.client();
        for (topic, replicas) in [("orders", &[1, 2, 3][..]), ("single", &[1])] {
            client.create_topic(&NewTopic::assigned(topic, &[replicas]))?;
            (0..50).try_for_each(|_| client.produce(topic, 0, &crate::values("old", 10, 2_000)).map(drop))?;
        }
        cluster.cli().ok("reassign run orders:0=1,2,4 single:0=4 --throttle 100B/s")?;
        client.produce("single", 0, &crate::values("during the move", 1, 10))?;
        cluster.cli().ok("topic delete single")?;
        cluster.broker_cli().ok("wait --in-sync --timeout 20")?;
        for cli in [cluster.cli(), cluster.broker_cli()] {
            let listed = cli.json("topic list")?;
            let listed = &listed["topics"][0];
            ensure!(listed["under_replicated_partitions"] == 0 && listed["replication_factor"] == 3, "{listed}");
        }
        check(&RollBench::new(cluster)?.roll("--role broker --step-timeout 40s", restart)?.0, 0, &["is complete"])?;
        ensure_eq!(client.wait_isr("orders", 0, &[1, 2, 3])?.replicas, [1, 2, 4, 3], "the move is still running");
        cluster.broker(2).kill()?;
        client.wait_isr("orders", 0, &[1, 3])?;
        Cli::bootstrap(cluster.broker(1).advertised()).says("wait --in-sync --timeout 2", 1, "out of sync")
    });
}
