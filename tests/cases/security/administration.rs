//! The APIs of ACLs, users, quotas and tokens, beside Apache Kafka.
//!
//! Each family is a script that runs against one node of Apache Kafka and against a cluster of ours. It writes the responses into a
//! transcript, and the two transcripts must be equal. Kafka's node is then adopted, with all that the scripts have left in it.

mod acls;
mod durability;
mod permissions;
mod quotas;
mod scram;
mod session;
mod tokens;
mod tools;

use std::time::Duration;

use anyhow::ensure;
use odradek_tests::cli::odradek;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::process::{run, run_ok};
use odradek_tests::secure::{Secured, Security};
use odradek_tests::{Cluster, Spec};

use self::durability::SecurityState;
use self::session::Session;

const LIMIT: Duration = Duration::from_secs(60);

type Script = fn(&mut Session<'_>) -> anyhow::Result<()>;

const SCRIPTS: [Script; 5] = [acls::script, scram::script, quotas::script, tokens::script, permissions::script];

fn transcript(secured: &Secured) -> anyhow::Result<Vec<String>> {
    let mut session = Session::new(secured)?;
    SCRIPTS.iter().try_for_each(|script| script(&mut session))?;
    Ok(session.transcript)
}

#[test]
#[ignore = "long: Apache Kafka"]
fn responses_are_kafkas_and_its_security_is_adopted() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let quick = [("controller.quorum.append.linger.ms", "0")];
    let mut kafka = KafkaNode::start_secured(&tools, Security::beside_plaintext(), &quick)?;
    let theirs = transcript(kafka.secured())?;
    Spec::new(1, 1).secured(Security::beside_plaintext()).run(|cluster| {
        let ours = transcript(cluster.secured())?;
        let differences = theirs.iter().zip(&ours).filter(|(theirs, ours)| theirs != ours);
        let differences: String = differences.map(|(theirs, ours)| format!("- {theirs}\n+ {ours}\n")).collect();
        ensure!(differences.is_empty() && theirs.len() == ours.len(), "- Apache Kafka, + Odradek:\n{differences}");
        eprintln!("{} responses compared", ours.len());
        Ok(())
    });

    let state = SecurityState::create(kafka.secured())?;
    kafka.stop()?;
    let spec = Spec::new(1, 1).secured(Security::beside_plaintext()).set_broker(1, "log.dirs", kafka.data().display());
    spec.run_prepared(adopt, |cluster| state.check(cluster.secured()));
    Ok(())
}

fn adopt(cluster: &Cluster) -> anyhow::Result<()> {
    let command = |more: &[&str]| {
        let mut command = odradek("adopt --controller");
        command.arg(cluster.node("controller-1").config());
        command.arg("--broker").arg(cluster.broker(1).config()).args(more);
        command
    };
    let open = ["--set", "authorizer.class.name="];
    let said = run(command(&open), LIMIT)?;
    ensure!(!said.status.success() && said.output.contains("would allow all access"), "{}", said.output);
    let said = run_ok(command(&[open[0], open[1], "--without-security", "--dry-run"]), LIMIT)?;
    ensure!(said.lines().filter(|line| line.starts_with("left behind: ")).count() == 4, "{said}");
    let said = run_ok(command(&[]), LIMIT)?;
    ensure!(said.contains("\nACLs: ") && !said.contains("left behind"), "{said}");
    Ok(())
}
