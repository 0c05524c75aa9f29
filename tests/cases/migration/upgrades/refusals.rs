//! Nobody is surprised in an upgrade: the tools name the nodes that this version would refuse while they still run.

use std::fs;

use anyhow::{Result, ensure};
use odradek_common::config::STANDARD_AUTHORIZER;
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Node, bin_dir, free_port, released_bin_dir};
use odradek_tests::{Cli, Spec};

use super::run_released;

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
