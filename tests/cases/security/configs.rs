//! Configs of security: files of Apache Kafka, providers, refusals and secrets.

mod kafka_files;
mod unusable;

use std::fmt::Write as _;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use odradek_common::ErrorCode;
use odradek_common::config::SaslMechanism;
use odradek_tests::cluster::{free_port, program};
use odradek_tests::process::{ProcessOutput, run, run_ok};
use odradek_tests::secure::{Login, Security, TOKEN_KEY, password};
use odradek_tests::{Cluster, Spec, http, wait_for};
use odradek_wire::DescribeClusterRequest;
use odradek_wire::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use odradek_wire::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

const LIMIT: Duration = Duration::from_secs(60);

const PROVIDERS: &str = "org.apache.kafka.common.config.provider";
const JAAS: &str = "listener.name.sasl_ssl.plain.sasl.jaas.config";
/// Kafka's `ConfigResource.Type`.
const BROKER: i8 = 4;
/// A part of each secret that the cases add.
const MARK: &str = "hunter2";

fn logs_in(cluster: &Cluster, user: &str, password: &str) -> anyhow::Result<()> {
    let login = Login::sasl_ssl(SaslMechanism::Plain, user).with_password(password);
    cluster.secured().call(1, &login, 0, &DescribeClusterRequest::default()).map(drop)
}

/// Sets a config of broker 1. Returns the message of a refusal.
fn set(cluster: &Cluster, name: &str, value: &str) -> anyhow::Result<Option<String>> {
    let config = AlterableConfig { name: name.into(), value: Some(value.into()), ..AlterableConfig::default() };
    let resource_name = "1".into();
    let configs = vec![config];
    let resource =
        AlterConfigsResource { resource_type: BROKER, resource_name, configs, ..AlterConfigsResource::default() };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], ..IncrementalAlterConfigsRequest::default() };
    let result = cluster.secured().call(1, &Login::certificate("admin"), 1, &request)?.responses.remove(0);
    ensure!([0, ErrorCode::InvalidRequest.code()].contains(&result.error_code), "{name}: {result:?}");
    Ok((result.error_code != 0).then(|| result.error_message.unwrap_or_default().to_string()))
}

#[test]
fn a_node_that_cannot_honour_its_file_names_the_alternative() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("server.properties");
    let own = free_port();
    let controller = free_port();
    let text = format!(
        "node.id=1\ncontroller.quorum.voters=101@127.0.0.1:{controller}\nlisteners=SASL_PLAINTEXT://127.0.0.1:{own}\n\
         security.inter.broker.protocol=SASL_PLAINTEXT\nodradek.controller.plaintext.enable=true\nlog.dirs={}\n",
        dir.path().join("data").display()
    );
    fs::write(&file, text)?;
    let refuses = |sets: &[&str], expected: &str| {
        let mut broker = program("odradek-broker");
        broker.arg("--config").arg(&file).args(sets.iter().flat_map(|set| ["--set", set]));
        let ProcessOutput { status, output } = run(broker, LIMIT)?;
        ensure!(status.code() == Some(1) && output.contains(expected) && !output.contains(MARK), "{status}: {output}");
        Ok(())
    };
    refuses(&[], "default of sasl.enabled.mechanisms; for another mechanism, set that to PLAIN, SCRAM-SHA-256")?;
    let plain = |entry: &str| format!("listener.name.sasl_plaintext.plain.sasl.jaas.config={entry}");
    let mechanisms = ["sasl.enabled.mechanisms=PLAIN", "sasl.mechanism.inter.broker.protocol=PLAIN"];
    let foreign = plain(&format!("com.example.LdapLoginModule required password=\"{MARK}\";"));
    refuses(&[mechanisms[0], mechanisms[1], &foreign], "use one of org.apache.kafka.common.security.plain")?;
    // The unformatted directory ends this broker, after its warnings.
    let valid = plain(&format!("{} required username=a password={MARK};", SaslMechanism::Plain.login_module()));
    refuses(&[mechanisms[0], mechanisms[1], &valid], "is visible to all users of this machine in `ps`")
}

#[test]
fn users_change_at_runtime_and_no_output_shows_a_secret() {
    let metrics_port = free_port();
    let spec = Spec::new(1, 1).secured(Security::closed()).set("config.providers", "dir,env");
    let spec = spec
        .set("config.providers.dir.class", format!("{PROVIDERS}.DirectoryConfigProvider"))
        .set("config.providers.env.class", format!("{PROVIDERS}.EnvVarConfigProvider"))
        .set("config.providers.env.param.allowlist.pattern", "SECRET_.*")
        .set("ssl.keystore.pasword", format!("{MARK}-mistyped"))
        .set_broker(1, "odradek.metrics.listener", format!("127.0.0.1:{metrics_port}"))
        .set_broker(1, "odradek.metrics.password", "${env:SECRET_METRICS}");
    let prepare = |cluster: &Cluster| {
        let secrets = cluster.scratch("secrets")?;
        let broker = cluster.broker(1);
        fs::write(secrets.join("carol"), format!("{MARK}-carol\n"))?;
        fs::write(cluster.scratch("outside")?.join("carol"), format!("{MARK}-outside"))?;
        let allowed = format!("config.providers.dir.param.allowed.paths={}\n", secrets.display());
        fs::write(broker.config(), fs::read_to_string(broker.config())? + &allowed)?;
        for node in cluster.nodes() {
            node.set_environment(vec![
                ("RUST_LOG", "debug".into()),
                ("SECRET_METRICS", format!("{MARK}-metrics").into()),
            ]);
        }
        cluster.format()
    };
    spec.run_prepared(prepare, |cluster| {
        let mut outputs = refuses_changes(cluster)?;
        outputs += &changes_users(cluster)?;
        outputs += &all_outputs(cluster, metrics_port)?;
        let key = fs::read_to_string(cluster.secured().key_store("broker-1"))?;
        for secret in [MARK, TOKEN_KEY, &password("admin"), &password("alice"), key.lines().nth(2).context("a key")?] {
            let line = outputs.lines().find(|line| line.contains(secret));
            ensure!(line.is_none(), "`{secret}` is in: {line:?}");
        }
        Ok(())
    });
}

fn users(options: &str) -> String {
    format!("{} required {options};", SaslMechanism::Plain.login_module())
}

/// Returns the messages of the refusals.
fn refuses_changes(cluster: &Cluster) -> anyhow::Result<String> {
    let secrets = cluster.scratch("secrets")?;
    let outside = cluster.scratch("outside")?;
    let stranger = format!("${{dir:{}:carol}}", outside.display());
    let carol = format!("${{dir:{}:carol}}", secrets.display());
    let mut messages = String::new();
    for (name, value, expected) in [
        (JAAS, users(&format!("user_carol=\"{MARK}")), "no closing quote"),
        (JAAS, users(&format!("user_carol=\"{stranger}\"")), "cannot be filled"),
        (JAAS, users("user_carol=\"${env:HOME}\""), "cannot be filled"),
        (JAAS, carol.clone(), "control flag"),
        ("listener.name.sasl_ssl.sasl.enabled.mechanisms", "GSSAPI".to_owned(), "Kerberos"),
        ("listener.name.sasl_ssl.ssl.keystore.type", carol, "only if it is a password"),
        ("listener.name.sasl_ssl.ssl.keystore.location", outside.join("carol").display().to_string(), "carol"),
        ("config.providers.dir.param.allowed.paths", "/".to_owned(), "only the broker's file"),
        ("super.users", "User:alice".to_owned(), "Cannot update these configs dynamically"),
    ] {
        let message = set(cluster, name, &value)?.with_context(|| format!("{name}={value} is accepted"))?;
        ensure!(message.contains(expected), "{name}={value}: {message}");
        writeln!(messages, "{message}")?;
    }
    logs_in(cluster, "alice", &password("alice"))?;
    Ok(messages)
}

/// Replaces the users of PLAIN, which then outlast a restart. Returns the errors of refused logins.
fn changes_users(cluster: &Cluster) -> anyhow::Result<String> {
    let carol = format!("${{dir:{}:carol}}", cluster.scratch("secrets")?.display());
    let refusal = set(cluster, JAAS, &users(&format!("user_carol=\"{carol}\" user_dave=\"{MARK}-dave\"")))?;
    ensure!(refusal.is_none(), "{refusal:?}");
    let mut errors = String::new();
    for restarts in [false, true] {
        if restarts {
            cluster.broker(1).kill()?;
            cluster.broker(1).start()?;
        }
        wait_for("the new user", LIMIT, || logs_in(cluster, "carol", &format!("{MARK}-carol")).map(Some))?;
        logs_in(cluster, "dave", &format!("{MARK}-dave"))?;
        for (user, password) in [("alice", password("alice")), ("dave", format!("{MARK}-wrong"))] {
            writeln!(errors, "{:#}", logs_in(cluster, user, &password).err().context("a wrong login is accepted")?)?;
        }
    }
    cluster.wait_served().map(|()| errors)
}

/// DescribeConfigs, the configs and the history of `odradek`, its report, the metrics, the logs and the command lines.
fn all_outputs(cluster: &Cluster, metrics_port: u16) -> anyhow::Result<String> {
    let admin = Login::certificate("admin");
    let report = cluster.scratch("report")?.join("r.tar.gz");
    let resource_name = "1".into();
    let configuration_keys = None;
    let resource =
        DescribeConfigsResource { resource_type: BROKER, resource_name, configuration_keys, ..Default::default() };
    let request = DescribeConfigsRequest { resources: vec![resource], include_synonyms: true, ..Default::default() };
    let described = cluster.secured().call(1, &admin, 4, &request)?;
    let entry = described.results[0].configs.iter().find(|config| config.name == *JAAS);
    ensure!(entry.is_some_and(|entry| entry.is_sensitive && entry.synonyms.len() == 2), "{entry:?}");
    let mut outputs = format!("{described:#?}\n");
    let controller = &cluster.controllers().next().context("a controller")?.address;
    let dir = cluster.broker(1).dir.parent().context("the cluster's directory")?;
    for (line, expected) in [
        ("config get broker/1".to_owned(), JAAS),
        ("changes --output json".to_owned(), JAAS),
        (
            format!("report {} --stack-seconds 0 --collect-seconds 20 --dir {}", report.display(), dir.display()),
            "r.tar.gz",
        ),
    ] {
        let printed = cluster.secured().cli(&admin)?.ok(&format!("{line} --admin {controller}"))?;
        ensure!(printed.contains(expected), "{line}: {printed}");
        outputs += &printed;
    }
    let mut tar = Command::new("tar");
    tar.arg("xzOf").arg(report);
    let login = format!("Basic {}", BASE64_STANDARD.encode(format!("metrics:{MARK}-metrics")));
    let metrics = http::get(&format!("127.0.0.1:{metrics_port}"), "/metrics", &[("authorization", &login)])?;
    ensure!(metrics.status == 200, "the metrics have the status {}", metrics.status);
    for (printed, expected) in
        [(run_ok(tar, LIMIT)?, "odradek.metrics.password=[hidden]"), (metrics.text()?, "authentication")]
    {
        ensure!(printed.contains(expected), "an output lacks `{expected}`");
        outputs += &printed;
    }
    for node in cluster.nodes() {
        outputs += &node.log_text();
        outputs += &fs::read_to_string(format!("/proc/{}/cmdline", node.pid().context("a running node")?))?;
    }
    Ok(outputs)
}
