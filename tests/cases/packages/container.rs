//! `odradek container` as a plain process: configs from pipes, the variables of other images, an early signal, and the
//! guide's three nodes in combined mode.

mod formatting;
mod growth;

use std::fs;
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Permit, bin_dir, free_port};
use odradek_tests::install::is_permitted;
use odradek_tests::process::{Process, run_ok};
use odradek_tests::{Cli, ensure_eq, wait_for};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::administration::guide::GuidePage;

const LIMIT: Duration = Duration::from_secs(90);
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// The directory and the ports of one container.
struct Service {
    dir: TempDir,
    address: String,
    controller: String,
}

impl Service {
    fn new() -> anyhow::Result<Self> {
        let [address, controller] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
        Ok(Self { dir: tempfile::tempdir()?, address, controller })
    }

    /// A line of bash, without the developer's variables. `$LISTENERS` has this service's ports.
    fn bash(&self, line: &str) -> anyhow::Result<Command> {
        let path = format!("{}:{}", std::path::absolute(bin_dir())?.display(), std::env::var("PATH")?);
        let mut bash = Command::new("bash");
        bash.args(["--norc", "-c", line]).current_dir(&self.dir).env_clear().env("PATH", path);
        bash.env("KAFKA_LOG_DIRS", self.dir.path().join("data")).env("ODRADEK_METRICS_LISTENER", "");
        bash.env("LISTENERS", format!("PLAINTEXT://{},CONTROLLER://{}", self.address, self.controller));
        Ok(bash)
    }

    fn start(&self, line: &str) -> anyhow::Result<Process> {
        Process::start(self.bash(line)?, &self.dir.path().join("log"))
    }

    fn says(&self, line: &str, code: i32, words: &str) -> anyhow::Result<()> {
        CliOutput::of(self.bash(line)?)?.expect(code, words).map(drop)
    }

    /// Repeats a command for this service until it succeeds.
    fn until(&self, words: &str) -> anyhow::Result<()> {
        let line = format!("odradek -b {} --timeout 5 {words}", self.address);
        wait_for(words, LIMIT, || self.says(&line, 0, "").map(Some))
            .with_context(|| fs::read_to_string(self.dir.path().join("log")).unwrap_or_default())
    }

    fn admits_only(&self, mechanism: &str, user: &str, password: &str) -> anyhow::Result<()> {
        let login = |password: &str| {
            let lines = format!("sasl.mechanism={mechanism} sasl.username={user} sasl.password={password}");
            format!("topic list --command-config <(printf '%s\\n' security.protocol=SASL_PLAINTEXT {lines})")
        };
        self.until(&login(password))?;
        for words in [login("wrong").as_str(), "topic list"] {
            self.says(&format!("odradek -b {} {words}", self.address), 1, "")?;
        }
        Ok(())
    }
}

#[test]
fn a_config_and_its_logins_come_through_pipes() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let service = Service::new()?;
    service.says("odradek container --config <(false)", 1, "the config is empty")?;
    service.says("odradek container --config /dev/stdin", 1, "the config is empty")?;
    let config = "printf '%s\\n' listeners=$LISTENERS sasl.enabled.mechanisms=PLAIN sasl.mechanism.inter.broker.protocol=PLAIN \
        listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT inter.broker.listener.name=PLAINTEXT";
    service.says(&format!("{config} | odradek container config --config /dev/stdin"), 1, "JAAS")?;
    // Both roles read the JAAS file, before and after the `exec`.
    let jaas = format!("KafkaServer {{ {PLAIN} username=a password=b user_a=b; }};");
    let options = "KAFKA_OPTS=-Djava.security.auth.login.config=/dev/stdin";
    let start = |line: &str| format!("{options} exec odradek container --config <({config} {line}) < <(echo '{jaas}')");
    // Outside the image, an open controller on loopback would obey every user of the machine.
    let waiver = "odradek.controller.plaintext.enable=true";
    service.says(&start(""), 1, waiver)?;
    let _node = service.start(&start(waiver))?;
    service.admits_only("PLAIN", "a", "b")
}

#[test]
fn bitnamis_users_close_the_node() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let service = Service::new()?;
    let node = service.start(&format!(
        "KAFKA_CFG_NODE_ID=0 KAFKA_CFG_PROCESS_ROLES=controller,broker KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@{} \
         KAFKA_CFG_LISTENERS=$LISTENERS KAFKA_CFG_INTER_BROKER_LISTENER_NAME=PLAINTEXT \
         KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT \
         KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL=SCRAM-SHA-256 KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL=PLAIN \
         KAFKA_CLIENT_USERS=alice,bob KAFKA_CLIENT_PASSWORDS=hunter1,hunter2 KAFKA_INTER_BROKER_PASSWORD=hunter3 \
         KAFKA_CONTROLLER_PASSWORD=hunter4 exec odradek container",
        service.controller
    ))?;
    service.admits_only("PLAIN", "alice", "hunter1")?;
    service.admits_only("SCRAM-SHA-512", "bob", "hunter2")?;
    for file in [node.log().to_owned(), format!("/proc/{}/environ", node.pid()).into()] {
        let text = fs::read_to_string(file)?;
        ensure!(!text.contains("hunter") && !text.contains("variable_ignored"), "{text}");
    }
    Ok(())
}

#[test]
fn a_secured_service_for_zookeeper_starts_and_enforces_its_acls() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let service = Service::new()?;
    let _node = service.start(&format!(
        "KAFKA_ZOOKEEPER_CONNECT=zookeeper:2181 KAFKA_LISTENERS=SASL_PLAINTEXT://{} KAFKA_SASL_ENABLED_MECHANISMS=PLAIN \
         KAFKA_SECURITY_INTER_BROKER_PROTOCOL=SASL_PLAINTEXT KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL=PLAIN \
         KAFKA_LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG='{PLAIN} username=admin password=a user_admin=a user_bob=b;' \
         KAFKA_AUTHORIZER_CLASS_NAME=kafka.security.authorizer.AclAuthorizer KAFKA_SUPER_USERS=User:admin \
         ODRADEK_CONTROLLER_PLAINTEXT_ENABLE=true exec odradek container",
        service.address
    ))?;
    let login = |user: &str, password: &str| {
        let lines = format!("sasl.mechanism=PLAIN sasl.username={user} sasl.password={password}");
        format!("--command-config <(printf '%s\\n' security.protocol=SASL_PLAINTEXT {lines})")
    };
    let admin = login("admin", "a");
    let of_bob = format!("topic create bobs --if-not-exists {}", login("bob", "b"));
    service.until(&format!("topic create orders --if-not-exists {admin}"))?;
    service.says(&format!("odradek -b {} {of_bob}", service.address), 1, "TOPIC_AUTHORIZATION_FAILED")?;
    service.until(&format!("acl grant bob --operation create,describe --topic bobs {admin}"))?;
    service.until(&of_bob)
}

#[test]
fn services_that_are_separate_clusters_are_refused_or_seen() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let services = [Service::new()?, Service::new()?, Service::new()?, Service::new()?];
    let zookeeper = "KAFKA_ZOOKEEPER_CONNECT=zookeeper:2181";
    let start = "KAFKA_LISTENERS=$LISTENERS exec odradek container";
    let one_of_three = format!("{zookeeper} KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=3 {start}");
    services[0].says(&one_of_three, 1, "KAFKA_CONTROLLER_QUORUM_VOTERS=1@HOST1:9099,2@")?;

    let mut nodes = Vec::new();
    for (service, variables) in services.iter().zip(["", "", "KAFKA_BROKER_ID=2", zookeeper]) {
        nodes.push(service.start(&format!("{variables} {start}"))?);
    }
    services.iter().try_for_each(|service| service.until("wait"))?;
    let first = &services[0].address;
    for (other, evidence) in
        services[1..].iter().zip(["no controller in common", "no broker in common", "their ids are"])
    {
        let both = Cli::bootstrap(&format!("{first},{}", other.address));
        // A busy machine may miss the time for an answer.
        wait_for(evidence, LIMIT, || both.says("status", 1, evidence).map(Some))?;
        wait_for(evidence, LIMIT, || both.says("doctor client", 1, "[client.wrong_cluster]").map(Some))?;
    }
    let two_names = Cli::bootstrap(&format!("{first},{}", first.replace("127.0.0.1", "localhost")));
    two_names.ok("doctor client")?;
    ensure!(!two_names.run("status")?.text().contains("separate"));
    commands_read_pipes(&services[0])
}

fn commands_read_pipes(service: &Service) -> anyhow::Result<()> {
    service.until("topic create orders --if-not-exists")?;
    service.until("group reset-offsets readers --from-file <(echo orders,0,0)")?;
    let plan = r#"{"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[1]}]}"#;
    service.until(&format!("reassign run --plan /dev/stdin < <(echo '{plan}')"))
}

/// Adapts the guide's config of `node1` to the service with this node ID, on loopback ports.
///
/// [`Service::bash`] overrides the log directory and the metrics listener.
fn combined_config(shown: &str, node_id: usize, services: &[Service]) -> anyhow::Result<String> {
    let own = &services[node_id - 1];
    let mut changes = vec![
        ("node.id=1".to_owned(), format!("node.id={node_id}")),
        ("//node1:9092".to_owned(), format!("//{}", own.address)),
        ("//:9092".to_owned(), format!("//{}", own.address)),
        ("//:9093".to_owned(), format!("//{}", own.controller)),
    ];
    for (id, service) in (1..=services.len()).zip(services) {
        changes.push((format!("@node{id}:9093"), format!("@{}", service.controller)));
    }
    let mut config = shown.to_owned();
    for (from, to) in &changes {
        ensure!(config.contains(from.as_str()), "the guide's config lacks {from}");
        config = config.replace(from.as_str(), to);
    }
    Ok(config)
}

#[test]
fn the_guides_three_combined_nodes_replicate_a_topic_and_survive_a_crash() -> anyhow::Result<()> {
    let page = GuidePage::read("combined-mode.md")?;
    let shown = page.blocks_of("properties").concat();
    let _permit = Permit::take();
    let services = [Service::new()?, Service::new()?, Service::new()?];
    let cluster_id = "q1Sh-9_ISia_zwGINzRvyQ";
    let container = format!("CLUSTER_ID={cluster_id} exec odradek container");
    let mut nodes = Vec::new();
    for (node_id, service) in (1..=services.len()).zip(&services) {
        fs::write(service.dir.path().join("server.properties"), combined_config(&shown, node_id, &services)?)?;
        service.says(&format!("{container} config --config server.properties"), 0, cluster_id)?;
        nodes.push(service.start(&format!("{container} --config server.properties"))?);
    }
    services[0].until("topic create orders --partitions 3 --replication-factor 3 --if-not-exists")?;
    services[0].until("wait --in-sync")?;
    for partition in 0..3 {
        services[0].until(&format!("produce orders --partition {partition} < <(echo book)"))?;
    }

    nodes[0].kill();
    let survivor = Cli::bootstrap(&services[2].address);
    for partition in 0..3 {
        services[1].until(&format!("produce orders --partition {partition} < <(echo lamp)"))?;
        // A repeated command may have written its record twice, so the output may be longer.
        let consume = format!("--timeout 5 consume orders --partition {partition} --from earliest --exit-at-end");
        wait_for("both records", LIMIT, || survivor.says(&consume, 0, "book\nlamp\n").map(Some))?;
    }
    Ok(())
}

#[test]
fn the_doctor_checks_both_roles_of_a_combined_file() -> anyhow::Result<()> {
    let service = Service::new()?;
    let config = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{1}\nlog.dirs={2}/data\n\
         listeners=PLAINTEXT://{0},CONTROLLER://{1}\nodradek.metrics.listener=\n\nconfluent.balancer.enable=true\n",
        service.address,
        service.controller,
        service.dir.path().display()
    );
    fs::write(service.dir.path().join("server.properties"), config)?;
    let doctor = "odradek doctor --timeout 60 --config server.properties";
    let text = run_ok(service.bash(doctor)?, LIMIT)?;
    ensure!(text.contains("controller 1, broker 1") && !text.contains("storage.nested"), "{text}");
    let ignored: Vec<&str> = text.lines().filter(|line| line.contains("[config.ignored]")).collect();
    let is_expected = |line: &str| line.contains("server.properties:8") && line.contains("odradek.balance.mode");
    ensure!(matches!(ignored[..], [only] if is_expected(only)), "{text}");
    service.says(&format!("{doctor} --set num.partitions=many"), 1, "1 error")
}

#[test]
fn a_service_manager_learns_that_no_restart_helps() -> anyhow::Result<()> {
    let service = Service::new()?;
    fs::create_dir(service.dir.path().join("data"))?;
    fs::write(service.dir.path().join("data/meta.properties"), "version=1\nnode.id=7\ncluster.id=other\n")?;
    for (line, words) in [
        ("KAFKA_NUM_PARTITIONS=many odradek container", "KAFKA_NUM_PARTITIONS"),
        ("KAFKA_LISTENERS=$LISTENERS odradek container", "KAFKA_NODE_ID=7"),
        ("odradek container node --broker <(echo node.id=many)", "node.id"),
    ] {
        service.says(line, 1, words)?;
        service.says(&format!("NOTIFY_SOCKET=$PWD/notify {line}"), 78, words)?;
    }
    Ok(())
}

#[test]
fn the_first_topics_exist_when_the_start_is_announced() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let service = Service::new()?;
    fs::write(service.dir.path().join("topics.yaml"), "topics: [{name: stock, partitions: 2, replication-factor: 3}]")?;
    let variables = "KAFKA_CREATE_TOPICS=orders:3:1,prices:1:1:compact KAFKA_LOG4J_ROOT_LOGLEVEL=ERROR \
                     ODRADEK_APPLY=topics.yaml ODRADEK_APPLY_FLAGS=--reduce-replicas";
    let node = service.start(&format!("{variables} KAFKA_LISTENERS=$LISTENERS exec odradek container"))?;
    wait_for("the announcement", LIMIT, || {
        let log = fs::read_to_string(node.log())?;
        ensure!(log.contains("Kafka Server started"), "{log}");
        Ok(Some(()))
    })?;
    let cli = Cli::bootstrap(&service.address);
    cli.ok("topic offsets stock --partition 1")?;
    cli.says("topic describe prices", 0, "compact")?;
    cli.ok("topic offsets orders --partition 2").map(drop)
}

#[test]
fn the_first_process_keeps_a_signal_that_precedes_its_handlers() -> anyhow::Result<()> {
    let service = Service::new()?;
    let unshare = "unshare -Urpf --kill-child --mount-proc";
    if !is_permitted(|| run_ok(service.bash(&format!("{unshare} true"))?, LIMIT).map(drop)) {
        return Ok(());
    }
    let _permit = Permit::take();
    let pipe = service.dir.path().join("config");
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR)?;
    let mut outer =
        service.start(&format!("KAFKA_LISTENERS=$LISTENERS exec {unshare} odradek container --config config"))?;
    let open =
        || Ok(Some(rustix::fs::open(&pipe, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?));
    let mut config = fs::File::from(wait_for("the reader of the config", LIMIT, open)?);
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", outer.pid()))?;
    let first = Pid::from_raw(children.trim().parse()?).context("a process")?;
    kill_process(first, Signal::TERM)?;
    config.write_all(b"num.partitions=2\n")?;
    drop(config);
    let code = outer.wait(LIMIT)?.code();
    let log = fs::read_to_string(outer.log())?;
    ensure!(log.contains("received SIGTERM"), "{log}");
    ensure_eq!(code, Some(0));
    Ok(())
}

#[test]
fn a_copied_cluster_id_is_stored_as_given_unless_a_directory_has_its_former_spelling() -> anyhow::Result<()> {
    let service = Service::new()?;
    let [given, former] = ["MkU3OEVBNTcwNTJENDM2Qk", "MkU3OEVBNTcwNTJENDM2Qg"];
    let format = |id: &str, dirs: &str| {
        let config =
            format!("printf '%s\\n' node.id=1 controller.quorum.voters=101@{} log.dirs={dirs}", service.controller);
        format!("odradek storage format --ignore-formatted --cluster-id {id} --config <({config})")
    };
    let stored =
        |dir: &str, id: &str| service.says(&format!("cat {dir}/meta.properties"), 0, &format!("cluster.id={id}\n"));
    service.says(&format(given, "new"), 0, &format!("stored the id {given} as {former}"))?;
    service.says(&format(given, "new"), 0, "already formatted")?;
    stored("new", given)?;
    // Releases 0.1.0 and 0.2.0 wrote this for the given id.
    service.says(&format(former, "old"), 0, "")?;
    service.says(&format(given, "old,added"), 0, "old was already formatted")?;
    stored("old", former)?;
    stored("added", former)
}

/// The variables of Testcontainers for .NET in Confluent's mode. `image/podman_modules.py` runs its whole script.
#[test]
fn a_service_for_zookeeper_may_list_itself_as_the_only_voter() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let service = Service::new()?;
    let variables = |voter_id| {
        format!(
            "KAFKA_ZOOKEEPER_CONNECT=localhost:2181 KAFKA_BROKER_ID=1 KAFKA_NODE_ID=1 KAFKA_LISTENERS=$LISTENERS \
             KAFKA_CONTROLLER_QUORUM_VOTERS={voter_id}@{}",
            service.controller
        )
    };
    service.says(&format!("{} odradek container", variables(2)), 1, "set KAFKA_PROCESS_ROLES")?;
    let _node = service.start(&format!("{} exec odradek container", variables(1)))?;
    service.until("topic create orders --if-not-exists")
}
