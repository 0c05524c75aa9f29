//! GSSAPI with a real KDC: clients of three libraries, nodes among each other, and the project's tools.
//!
//! The clusters have the files that a Kafka with Kerberos has: one JAAS file, and GSSAPI as the default of all mechanisms.

mod adoption;
mod failures;
mod kdc;
mod mirroring;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::config::STANDARD_AUTHORIZER;
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Node, Permit, Role, free_port, program};
use odradek_tests::console::Console;
use odradek_tests::install::tool;
use odradek_tests::java::{class_path, java};
use odradek_tests::process::run_ok;
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, go, http, wait_for};

use self::kdc::{Kdc, MODULE};
use crate::administration::guide::{GuideDirectory, GuidePage};

const LIMIT: Duration = Duration::from_secs(90);
const NODE: &str = "kafka/localhost";
/// `DEFAULT` would map `etl/batch` to `etl`.
const RULES: &str = "RULE:[2:$1-$2@$0](etl-.*@EXAMPLE\\\\.COM)s/@.*///U,RULE:[1:$1](guest)s/.*/no@user/,DEFAULT";

/// A realm, and the ports of the brokers' listeners with Kerberos.
struct Site {
    kdc: Kdc,
    ports: [u16; 2],
}

impl Site {
    fn new(users: &[&str]) -> anyhow::Result<Option<Self>> {
        let Some(kdc) = Kdc::start(&[&[NODE, "admin"], users].concat())? else { return Ok(None) };
        fs::write(kdc.file("jaas.conf"), format!("KafkaServer {{\n  {}\n}};\n", kdc.jaas_entry(NODE)))?;
        Ok(Some(Self { kdc, ports: [free_port(), free_port()] }))
    }

    fn bootstrap(&self) -> String {
        format!("localhost:{}", self.ports[0])
    }

    /// The nodes' `KAFKA_OPTS`.
    fn options(&self) -> String {
        format!("{} -Djava.security.auth.login.config={}", self.kdc.java_option(), self.kdc.file("jaas.conf").display())
    }

    /// Adds Kerberos to the files of an open cluster. The harness keeps its listener, on which ACLs grant nothing.
    fn configure(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for node in cluster.nodes() {
            let mut text = fs::read_to_string(node.config())?;
            text += &format!(
                "listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,KERBEROS:SASL_PLAINTEXT\n\
                 inter.broker.listener.name=KERBEROS\nsasl.kerberos.service.name=kafka\n\
                 sasl.kerberos.principal.to.local.rules={RULES}\nauthorizer.class.name={STANDARD_AUTHORIZER}\n\
                 super.users=User:kafka;User:admin\n"
            );
            if node.role == Role::Broker {
                let port = self.ports[node.id as usize - 1];
                let open = format!("PLAINTEXT://{}", node.address);
                text += &format!(
                    "listeners={open},KERBEROS://127.0.0.1:{port}\nadvertised.listeners={open},KERBEROS://localhost:{port}\n"
                );
            }
            fs::write(node.config(), text)?;
            node.set_environment(vec![("KAFKA_OPTS", self.options().into())]);
        }
        Ok(())
    }

    fn run(&self, spec: Spec, body: impl FnOnce(&Cluster) -> anyhow::Result<()>) {
        spec.run_prepared(|cluster| self.configure(cluster).and_then(|()| cluster.format()), body);
    }

    /// Writes a `client.properties`.
    fn client_file(&self, name: &str, entry: &str, service: &str) -> anyhow::Result<PathBuf> {
        let file = self.kdc.file(&format!("{}.properties", name.replace('/', "-")));
        let text = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name={service}\n\
             sasl.jaas.config={entry}\n",
            self.bootstrap()
        );
        fs::write(&file, text)?;
        Ok(file)
    }

    fn by_keytab(&self, principal: &str) -> anyhow::Result<PathBuf> {
        self.client_file(principal, &self.kdc.jaas_entry(principal), "kafka")
    }

    fn by_cache(&self) -> anyhow::Result<PathBuf> {
        self.client_file("cache", &format!("{MODULE} useTicketCache=true renewTGT=true;"), "kafka")
    }

    fn odradek(&self, file: &Path, line: &str) -> anyhow::Result<CliOutput> {
        let mut command = Cli::logged_in(file).command(line);
        command.envs(self.kdc.variables());
        CliOutput::of(command)
    }

    fn as_admin(&self, line: &str) -> anyhow::Result<String> {
        self.odradek(&self.by_keytab("admin")?, line)?.expect(0, "")
    }

    fn console(&self, file: &Path) -> anyhow::Result<Console> {
        let variables = self.kdc.variables();
        let command = move || {
            let mut command = program("odradek-console");
            command.envs(variables.clone());
            command
        };
        let flags = ["--no-login", "--command-config", &file.display().to_string()];
        Console::start_in("data".into(), command, &self.bootstrap(), &flags)
    }

    /// Java's client, librdkafka and franz-go produce to `orders` and consume from it, as `alice`.
    fn run_clients(&self) -> anyhow::Result<()> {
        self.kdc.kinit("alice", &[])?;
        if let Some(class_path) = class_path("java") {
            let files = [self.by_keytab("alice")?, self.client_file("astray", &self.kdc.jaas_entry("alice"), "http")?];
            let mut command = java(&class_path, "interop.Secured", &["orders"]);
            command.args(files).env("JAVA_TOOL_OPTIONS", self.kdc.java_option());
            let said = run_ok(command, LIMIT)?;
            ensure!(said.contains("login 0 accepted") && said.contains("login 1 refused"), "{said}");
        }
        if let Some(kcat) = tool("kcat") {
            let run = |arguments: &[&str]| {
                let mut command = Command::new(&kcat);
                command.args(["-b", &self.bootstrap(), "-t", "orders", "-p", "0"]).envs(self.kdc.variables());
                // It sends the authorization id `kafkaclient`, and runs no `kinit` of its own.
                for setting in ["security.protocol=SASL_PLAINTEXT", "sasl.kerberos.min.time.before.relogin=0"] {
                    command.args(["-X", setting, "-X", "broker.address.family=v4"]);
                }
                command.args(arguments);
                run_ok(command, LIMIT)
            };
            let record = self.kdc.file("record");
            fs::write(&record, "from librdkafka")?;
            run(&["-P", &record.display().to_string()])?;
            let said = run(&["-C", "-o", "-1", "-c", "1"])?;
            ensure!(said.contains("from librdkafka"), "{said}");
        }
        if let Some(program) = go::program() {
            let mut command = Command::new(program);
            command.args(["franz-go", "kerberos", &self.bootstrap(), "orders", "alice"]).arg(self.kdc.keytab("alice"));
            command.envs(self.kdc.variables());
            run_ok(command, LIMIT)?;
        }
        Ok(())
    }
}

/// Waits for a line of a node's log that has all these parts.
fn logs(node: &Node, parts: &[&str]) -> anyhow::Result<()> {
    wait_for(&format!("{} logs {parts:?}", node.name), LIMIT, || {
        Ok(node.log_text().lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(()))
    })
}

#[test]
fn clients_nodes_and_tools_log_in() -> anyhow::Result<()> {
    let Some(site) = Site::new(&["alice", "etl/batch", "guest", "http/localhost"])? else { return Ok(()) };
    let spec = Spec::new(2, 2).set("listener.name.kerberos.gssapi.connections.max.reauth.ms", 3000).set_broker(
        1,
        "odradek.metrics.listener",
        format!("127.0.0.1:{}", free_port()),
    );
    site.run(spec, |cluster| {
        site.as_admin("topic create orders --replication-factor 2 --partitions 2 --config min.insync.replicas=2")?;
        site.as_admin("acl grant alice --operation read,write --topic orders")?;
        site.as_admin("acl grant ETL-BATCH --operation create --topic etl")?;
        site.run_clients()?;

        // The rules name the user whom ACLs judge.
        let etl = site.by_keytab("etl/batch")?;
        site.odradek(&etl, "topic create etl --replication-factor 1")?.expect(0, "is created")?;
        site.odradek(&etl, "topic create other --replication-factor 1")?.expect(1, "AUTHORIZATION_FAILED")?;
        site.odradek(&site.by_keytab("guest")?, "topic list")?.expect(1, "invalid credentials")?;
        logs(cluster.broker(1), &["sasl.login_failed", "guest@EXAMPLE.COM", "maps to no user", "to.local.rules"])?;

        // The controllers check the login, and relay the call to the brokers with their own.
        let admin = format!("--admin {}", cluster.admin());
        ensure!(
            site.as_admin(&format!("{admin} broker log-dirs"))?.contains(&*cluster.broker(2).data().to_string_lossy())
        );

        site.kdc.kinit("admin", &[])?;
        let cache = fs::read(site.kdc.file("cache"))?;
        site.odradek(&site.by_cache()?, "topic list")?.expect(0, "orders")?;
        ensure!(fs::read(site.kdc.file("cache"))? == cache, "the user's cache has changed");
        fs::remove_file(site.kdc.file("cache"))?;
        site.odradek(&site.by_cache()?, "topic list")?.expect(1, "run `kinit`")?;

        site.console(&site.by_keytab("admin")?)?.wait_for("/topics", "orders")?;
        ensure!(!site.kdc.file("cache").exists(), "a login by a keytab has filled the user's cache");

        wait_for("a follower logs in again", LIMIT, || {
            let text = http::get(&cluster.broker(1).metrics_address()?, "/metrics", &[])?.text()?;
            let of_listener =
                |line: &&str| line.contains("successful_reauthentication_total{") && line.contains("KERBEROS");
            Ok(text.lines().find(of_listener).filter(|line| !line.ends_with(" 0.0")).map(drop))
        })?;
        for node in cluster.nodes() {
            ensure_eq!(node.log_text().lines().find(|line| line.contains("sasl.kerberos_")), None);
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn the_guide_runs_as_printed() -> anyhow::Result<()> {
    let Some(kdc) = Kdc::start(&[])? else { return Ok(()) };
    let _permit = Permit::take();
    let place = GuideDirectory::new()?;
    let mut reader = place.reader()?;
    for (name, value) in kdc.variables() {
        reader.run(&format!("export {name}='{}'", value.display()))?;
    }
    for name in ["kadmin.local", "kinit"] {
        reader.run(&format!("PATH='{}':$PATH", kdc.tool(name)?.parent().context("a directory")?.display()))?;
    }
    reader.follow(&GuidePage::read("kerberos.md")?)
}
