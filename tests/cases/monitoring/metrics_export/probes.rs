//! `/live` and `/ready` through the life of a cluster, and the controllers' metrics on the way.

use anyhow::{Context, ensure};
use odradek_proto::admin::{FenceBrokerRequest, UnfenceBrokerRequest};
use odradek_proto::call::{self, AdminCall};
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::Node;
use odradek_tests::{Cluster, Spec, ensure_eq, real, wait_for};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::Endpoint;

use super::{LIMIT, get, value, wait_value};

const CONTROLLER: &str = "kafka_controller_kafkacontroller";
const RAFT: &str = "kafka_server_raft_metrics";
const STATS: &str = "kafka_controller_controllerstats";

#[test]
fn probes_and_controller_metrics_follow_the_cluster() {
    let spec = Spec::new(3, 2).set("odradek.metrics.listener", "127.0.0.1:0");
    spec.set("odradek.controlled.shutdown.timeout.ms", 600_000).run(|cluster| {
        cluster.nodes().iter().try_for_each(|node| wait_ready(node, 200, "ready: "))?;
        fence_and_elect(cluster)?;
        describe_the_quorum(cluster)?;
        let survivor = lose_the_quorum(cluster)?;
        wait_ready(survivor, 503, "quorum")?;
        wait_value(survivor, &format!("{RAFT}_current_leader"), |leader| leader == -1.0)?;
        wait_value(survivor, &format!("{CONTROLLER}_activecontrollercount"), |count| count == 0.0)?;
        wait_value(survivor, &format!("{CONTROLLER}_lastappliedrecordlagms"), |lag| lag > 0.0)?;
        stop_and_start(cluster.broker(1))
    });
}

/// Waits for a status of `/ready` with a reason. `/live` must succeed meanwhile.
fn wait_ready(node: &Node, status: u16, reason: &str) -> anyhow::Result<()> {
    wait_for(&format!("/ready of {} is {status} {reason}", node.name), LIMIT, || {
        let found = get(node, "/ready")?;
        ensure!(found.0 == status && found.1.contains(reason), "it is {found:?}");
        Ok(Some(()))
    })?;
    ensure_eq!(get(node, "/live")?.0, 200, "{} is live", node.name);
    Ok(())
}

fn ask<R: AdminCall + Clone>(cluster: &Cluster, request: &R) -> anyhow::Result<()> {
    wait_for("a response of the active controller", LIMIT, || {
        let endpoint = Endpoint::from_shared(format!("http://{}", cluster.active_controller()?.address))?;
        let request = tonic::Request::new(request.clone());
        real::block_on(async { call::send(endpoint.timeout(LIMIT).connect_lazy(), request).await })?;
        Ok(Some(()))
    })
}

/// Broker 2 leaves the ISRs, and later returns alone. It is eligible for one topic only.
fn fence_and_elect(cluster: &Cluster) -> anyhow::Result<()> {
    let mut client = cluster.client();
    client.create_topic(&NewTopic::assigned("eligible", &[&[1, 2]]).config("min.insync.replicas", 2))?;
    client.create_topic(&NewTopic::assigned("unclean", &[&[1, 2]]).config("unclean.leader.election.enable", true))?;
    for id in [2, 1] {
        ask(cluster, &FenceBrokerRequest { broker_id: Some(id), force: true, ..Default::default() })?;
        wait_ready(cluster.broker(id), 503, "fenced")?;
    }
    let active = cluster.active_controller()?;
    wait_value(active, &format!("{CONTROLLER}_brokerregistrationstate{{broker=\"2\""), |state| state == 10.0)?;
    wait_value(active, &format!("{CONTROLLER}_offlinepartitionscount"), |count| count == 2.0)?;
    ensure_eq!(value(active, &format!("{STATS}_uncleanleaderelections_total"))?, 0.0);
    for id in [2, 1] {
        ask(cluster, &UnfenceBrokerRequest { broker_id: Some(id), ..Default::default() })?;
        wait_ready(cluster.broker(id), 200, "caught up")?;
    }
    for controller in cluster.controllers() {
        wait_value(controller, &format!("{STATS}_uncleanleaderelections_total"), |count| count == 1.0)?;
        wait_value(controller, &format!("{STATS}_electionfromeligibleleaderreplicas_total"), |count| count == 1.0)?;
    }
    Ok(())
}

fn describe_the_quorum(cluster: &Cluster) -> anyhow::Result<()> {
    // On a busy machine the leader may change between two scrapes.
    wait_for("the metrics of the quorum", LIMIT, || {
        let active = cluster.active_controller()?;
        let standby = cluster.controllers().find(|other| other.id != active.id).context("a standby")?;
        let end = value(active, &format!("{CONTROLLER}_lastappliedrecordoffset"))? + 1.0;
        for (node, series, expected) in [
            (active, format!("{RAFT}_current_state_info{{state=\"leader\""), 1.0),
            (standby, format!("{RAFT}_current_state_info{{state=\"follower\""), 1.0),
            (standby, format!("{RAFT}_current_leader"), active.id.into()),
            (standby, format!("{RAFT}_high_watermark"), end),
            (standby, format!("{RAFT}_log_end_offset"), end),
            (standby, format!("{RAFT}_number_of_voters"), 3.0),
            (active, format!("{RAFT}_number_of_observers"), 2.0),
            (standby, format!("{CONTROLLER}_lastappliedrecordlagms"), 0.0),
            (standby, "kafka_server_metadataloader_finalizedlevel{featureName=\"groupVersion\"".to_owned(), 1.0),
        ] {
            let found = value(node, &series)?;
            ensure!(found == expected, "{series} of {} is {found}, not {expected}", node.name);
        }
        for series in [
            format!("{RAFT}_append_records_rate"),
            format!("{RAFT}_fetch_records_rate"),
            format!("{RAFT}_commit_latency_avg"),
            format!("{RAFT}_election_latency_max"),
            format!("{RAFT}_poll_idle_ratio_avg"),
            format!("{STATS}_leaderelectionrateandtimems_count"),
            format!("{CONTROLLER}_eventqueueoperationsstartedcount"),
            "kafka_controller_controllereventmanager_eventqueuetime_seconds_count".to_owned(),
        ] {
            ensure!(cluster.controllers().any(|node| value(node, &series).is_ok_and(|found| found > 0.0)), "{series}");
        }
        Ok(Some(()))
    })
}

/// Kills the leader, and then another controller. Returns the last one.
fn lose_the_quorum(cluster: &Cluster) -> anyhow::Result<&Node> {
    let first = cluster.active_controller()?;
    let seen = format!("{CONTROLLER}_newactivecontrollerscount");
    let others: Vec<&Node> = cluster.controllers().filter(|other| other.id != first.id).collect();
    let before = value(others[0], &seen)?;
    first.kill()?;
    wait_value(others[0], &seen, |count| count > before)?;
    wait_ready(others[0], 200, "leads the quorum")?;
    wait_ready(cluster.broker(1), 200, "caught up")?;
    others[1].kill()?;
    Ok(others[0])
}

/// Without a quorum, a broker stays in each phase that waits for one.
fn stop_and_start(broker: &Node) -> anyhow::Result<()> {
    let state = "kafka_server_kafkaserver_brokerstate";
    wait_value(broker, state, |state| state == 3.0)?;
    let pid = broker.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("a process")?;
    kill_process(pid, Signal::TERM)?;
    wait_ready(broker, 503, "is shutting down")?;
    broker.kill()?;

    // A pipe without a writer blocks its reader, as a slow disk would.
    let file = broker.data().join("meta.properties");
    let kept = broker.dir.join("meta.properties.kept");
    std::fs::rename(&file, &kept)?;
    mkfifoat(CWD, &file, Mode::RUSR | Mode::WUSR)?;
    broker.start()?;
    wait_ready(broker, 503, "recovering its logs")?;
    wait_value(broker, state, |state| state == 2.0)?;
    broker.kill()?;
    std::fs::rename(&kept, &file)?;
    broker.start()?;
    wait_ready(broker, 503, "is waiting to register")
}
