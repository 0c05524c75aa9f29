//! Nobody is surprised in an upgrade: the tools name the nodes that this version would refuse while they still run.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use odradek_common::config::STANDARD_AUTHORIZER;
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Node, bin_dir, free_port, released_bin_dir};
use odradek_tests::{Cli, Cluster, Spec, wait_for};

use super::run_released;

const LIMIT: Duration = Duration::from_secs(60);
const BEARER: &str = "org.apache.kafka.common.security.oauthbearer";
const OPEN_CONTROLLERS: &str = "odradek.controller.plaintext.enable=true";
const UNSIGNED: &str = "listener.name.clients.oauthbearer.sasl.server.callback.handler.class=\
    org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";

fn append(node: &Node, lines: &str) -> Result<()> {
    Ok(fs::write(node.config(), fs::read_to_string(node.config())? + lines + "\n")?)
}

#[test]
fn the_doctor_and_the_roll_name_the_lines_that_nodes_of_the_last_release_lack() {
    let Some(released) = released_bin_dir() else { return };
    run_released(Spec::new(1, 2), &released, |cluster| {
        let [unsafe_broker, guarded] = [1, 2].map(|id| cluster.broker(id));
        let listeners = format!("INTERNAL://{},CLIENTS://127.0.0.1:{}", unsafe_broker.address, free_port());
        let lines = format!(
            "listeners={listeners}\nadvertised.listeners={listeners}\ninter.broker.listener.name=INTERNAL\n\
             listener.security.protocol.map=INTERNAL:PLAINTEXT,CLIENTS:SASL_PLAINTEXT\nsasl.enabled.mechanisms=OAUTHBEARER\n\
             listener.name.clients.oauthbearer.sasl.jaas.config={BEARER}.OAuthBearerLoginModule required;"
        );
        let authorizer = format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:ANONYMOUS");
        let of_guarded = format!(
            "listeners=INTERNAL://{0}\nadvertised.listeners=INTERNAL://{0}\ninter.broker.listener.name=INTERNAL\n\
             listener.security.protocol.map=INTERNAL:PLAINTEXT\n{authorizer}",
            guarded.address
        );
        for (node, lines) in [(unsafe_broker, &lines), (guarded, &of_guarded)] {
            node.stop()?;
            append(node, lines)?;
        }
        cluster.start_all()?;
        cluster.wait_served()?;

        let state = cluster.scratch("roll")?;
        let roll = format!("cluster roll --allow-unavailable --state-dir {}", state.display());
        let said = cluster.cli().run(&format!("{roll} --command false"))?.expect(1, "--configs-updated")?;
        ensure!(cluster.nodes().iter().all(Node::is_running));
        let files = Vec::from_iter(cluster.nodes().iter().map(|node| format!("--config {}", node.config().display())));
        let doctor = format!("doctor {}", files.join(" "));
        let found = Cli::default().run(&doctor)?.expect(1, "config.invalid")?;
        for line in [OPEN_CONTROLLERS, UNSIGNED] {
            let names = |text: &str| text.contains("broker 1 would not start") && text.contains(line);
            ensure!(said.lines().any(names) && found.contains(line), "{line} in\n{said}\n{found}");
        }
        ensure!(!said.contains("broker 2 would"), "{said}");

        unsafe_broker.set_bin(&bin_dir());
        CliOutput::of(unsafe_broker.command())?.expect(1, UNSIGNED)?;
        append(unsafe_broker, UNSIGNED)?;

        // The doctor compares a file with those of the other nodes once it can be loaded.
        let found = Cli::default().run(&doctor)?.text();
        for node in ["controller 101", "broker 1"] {
            let lacks = format!("{node} would not start: this node has no authorizer");
            ensure!(
                said.contains(&lacks) && found.contains(&format!("[config.no_authorizer] {node}")),
                "{said}\n{found}"
            );
        }
        for node in cluster.nodes() {
            append(node, &format!("{OPEN_CONTROLLERS}\n{authorizer}"))?;
        }
        let found = Cli::default().run(&doctor)?.text();
        ensure!(!found.contains("error [config."), "{found}");
        cluster.cli().ok(&format!("{roll} --dry-run --configs-updated"))?;

        for node in cluster.nodes() {
            node.stop()?;
            node.set_bin(&bin_dir());
            node.start()?;
        }
        cluster.wait_served()?;
        cluster.cli().ok(&format!("{roll} --dry-run")).map(drop)
    });
}

fn authorizer() -> String {
    format!("authorizer.class.name={STANDARD_AUTHORIZER}\nsuper.users=User:admin;User:ANONYMOUS")
}

/// Restarts the only broker with SASL and an authorizer, creates an ACL, and returns the command line of a super user.
fn secure_broker(cluster: &Cluster) -> Result<Cli> {
    let login = "org.apache.kafka.common.security.plain.PlainLoginModule required username=admin password=secret";
    let broker = cluster.broker(1);
    broker.stop()?;
    let sasl = format!(
        "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\nlistener.name.plaintext.plain.sasl.jaas.config={login} user_admin=secret;"
    );
    append(broker, &format!("{sasl}\n{}", authorizer()))?;
    broker.start()?;

    let settings = cluster.scratch("client")?.join("client.properties");
    let client = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login};");
    fs::write(&settings, format!("bootstrap.servers={}\n{client}", broker.address))?;
    let cli = Cli::logged_in(&settings);
    wait_for("an ACL", LIMIT, || cli.ok("acl grant alice --producer --topic payments").map(Some))?;
    Ok(cli)
}

/// Checks that the doctor needs only the controller's own file, whether the controller runs or not, and then adds the
/// lines that it names.
fn examine_controller(controller: &Node) -> Result<()> {
    let doctor = || Cli::default().run(&format!("doctor --config {}", controller.config().display()));
    let running = doctor()?;
    controller.stop()?;
    for found in [running, doctor()?] {
        found.expect(1, "config.no_authorizer")?;
        found.expect(1, "config.open_controller")?;
    }
    append(controller, &format!("{OPEN_CONTROLLERS}\n{}", authorizer()))?;
    controller.start()?;
    let found = doctor()?.text();
    ensure!(!found.contains("error [config."), "{found}");
    Ok(())
}

/// Rolls both nodes to this version. The roll's command waits until this thread has restarted the node.
fn roll_both(cluster: &Cluster, cli: &Cli) -> Result<()> {
    let state = cluster.scratch("roll")?;
    let script = state.join("restart");
    let request = state.join("node");
    fs::write(&script, r#"echo $ODRADEK_NODE_ID >"$1.new"; mv "$1.new" "$1"; while [ -e "$1" ]; do sleep 0.1; done"#)?;
    let mut command = cli.command("cluster roll --allow-unavailable --configs-updated --state-dir");
    command.arg(&state).arg("--command").arg(format!("sh {} {}", script.display(), request.display()));
    let rolling = std::thread::spawn(|| CliOutput::of(command));
    while !rolling.is_finished() {
        if let Ok(id) = fs::read_to_string(&request) {
            let node = cluster.node(if id.trim() == "1" { "broker-1" } else { "controller-1" });
            node.stop()?;
            node.set_bin(&bin_dir());
            node.start()?;
            fs::remove_file(&request)?;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    rolling.join().expect("no panic")?.expect(0, "the roll of 2 nodes is complete").map(drop)
}

#[test]
fn secured_brokers_of_the_last_release_with_an_open_controller_are_checked_and_rolled() {
    let Some(released) = released_bin_dir() else { return };
    run_released(Spec::new(1, 1), &released, |cluster| {
        let cli = secure_broker(cluster)?;
        let roll = format!("cluster roll --allow-unavailable --state-dir {}", cluster.scratch("refused")?.display());
        let said = cli.run(&format!("{roll} --command false"))?.expect(1, "--configs-updated")?;
        for words in ["controller 101 would not start: this node has no authorizer", "broker 1 would not start"] {
            ensure!(said.contains(words) && said.contains(OPEN_CONTROLLERS), "{said}");
        }

        examine_controller(cluster.node("controller-1"))?;
        append(cluster.broker(1), OPEN_CONTROLLERS)?;
        roll_both(cluster, &cli)
    });
}

#[test]
fn secured_brokers_with_a_plaintext_controller_are_checked_and_rolled() {
    Spec::new(1, 1).run(|cluster| {
        let controller = cluster.node("controller-1");
        let bare = fs::read_to_string(controller.config())?;
        controller.stop()?;
        for node in cluster.nodes() {
            append(node, OPEN_CONTROLLERS)?;
        }
        controller.start()?;
        let cli = secure_broker(cluster)?;
        fs::write(controller.config(), bare)?;
        examine_controller(controller)?;

        let state = cluster.scratch("preview")?;
        let preview = format!("cluster roll --dry-run --allow-unavailable --state-dir {}", state.display());
        let said = cli.run(&preview)?.expect(0, "controller")?;
        ensure!(!said.contains("is not checked"), "{said}");
        roll_both(cluster, &cli)
    });
}

#[test]
fn the_doctor_and_the_roll_announce_the_mirrors_that_an_upgrade_stops() {
    let Some(released) = released_bin_dir() else { return };
    let protected =
        Spec::new(1, 1).set("authorizer.class.name", STANDARD_AUTHORIZER).set("super.users", "User:ANONYMOUS");
    run_released(Spec::new(1, 1), &released, |target| {
        protected.run_beside(target, |source| {
            source.cli().ok("topic create payments")?;
            target.cli().ok(&format!("mirror create standby --source {} --topics payments", source.bootstrap()))?;

            let controller = target.node("controller-1");
            let doctor = format!("doctor --config {}", controller.config().display());
            let found = Cli::default().run(&doctor)?.text();
            ensure!(found.contains("mirror standby will stop, because its source has an authorizer"), "{found}");
            let roll =
                format!("cluster roll --dry-run --allow-unavailable --state-dir {}", target.scratch("roll")?.display());
            for flags in ["", "--configs-updated"] {
                let said = target.cli().run(&format!("{roll} {flags}"))?.text();
                ensure!(said.contains("mirror standby stops after an upgrade"), "{said}");
            }

            controller.stop()?;
            controller.set_bin(&bin_dir());
            controller.start()?;
            wait_for("the stop", LIMIT, || {
                Ok(target.cli().run("mirror status standby")?.text().contains("--allow-unprotected").then_some(()))
            })?;
            target.cli().ok("mirror alter standby --allow-unprotected")?;
            target.cli().ok("mirror resume standby")?;
            let found = Cli::default().run(&doctor)?.text();
            ensure!(!found.contains("mirror standby"), "{found}");
            Ok(())
        })
    });
}
