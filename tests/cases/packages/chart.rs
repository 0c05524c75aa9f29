//! The Helm chart: its linter, its golden files, and the commands that its pods run.
//!
//! The programs in `chart/` run the pods as processes in namespaces of their own: `stories.py` against a mock of the API server, and
//! `control_plane.py` against a real one. Helm and kubectl get an empty environment, so they never see the user's kubeconfig.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{Permit, bin_dir, repository};
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::process::{run, run_ok};
use tempfile::TempDir;

use super::archives::package;
use crate::administration::guide::{GuidePage, GuideReader, reader_bash};

const LIMIT: Duration = Duration::from_secs(600);
const OPEN: &str = "--set=security.enabled=false";
const SECURE: &str = "--set=security.enabled=true,security.brokerSecret=a,security.controllerSecret=b";
const NAMESPACES: [&str; 4] = ["unshare", "-Urnmpf", "--kill-child", "--mount-proc"];

/// A home directory, and a PATH with the given tools.
struct HelmHome {
    dir: TempDir,
    path: OsString,
}

impl HelmHome {
    fn with(tools: &[&str]) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let links = dir.path().join("tools");
        fs::create_dir(&links).expect("a new directory");
        for name in ["helm"].iter().chain(tools) {
            let program = name.trim_end_matches("@oldest");
            std::os::unix::fs::symlink(tool(name)?, links.join(program)).expect("a new link");
        }
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::join_paths([links].into_iter().chain(std::env::split_paths(&inherited)));
        Some(Self { dir, path: path.expect("a PATH") })
    }

    /// Also checks that this machine grants the namespaces of pods.
    fn for_pods(tools: &[&str]) -> Option<Self> {
        let home = Self::with(&[&["ip"], tools].concat())?;
        let bridge =
            home.command(&[&NAMESPACES[..], &["ip", "link", "add", "name", "pods", "type", "bridge"]].concat());
        (has("python3") && is_permitted(|| run_ok(bridge, LIMIT).map(drop))).then_some(home)
    }

    fn confine(&self, mut command: Command) -> Command {
        command.env_clear().env("PATH", &self.path).env("HOME", self.dir.path()).current_dir(self.dir.path());
        command.env("KUBECONFIG", self.dir.path().join("kubeconfig")).env("PYTHONDONTWRITEBYTECODE", "1");
        command
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        self.confine(command)
    }

    fn template(&self, flags: &[&str]) -> Command {
        let mut command = self.command(&["helm", "template", "shop", "--namespace=kafka"]);
        command.arg(chart()).args(flags);
        command
    }

    /// A reader of the guide, who finds `deploy/package` in this directory.
    fn reader(&self, wrapper: &[&str]) -> anyhow::Result<GuideReader> {
        std::os::unix::fs::symlink(repository().join("deploy"), self.dir.path().join("deploy"))?;
        let mut reader = GuideReader::start(self.confine(reader_bash(wrapper)))?;
        reader.set_limit(LIMIT);
        Ok(reader)
    }
}

fn chart() -> PathBuf {
    repository().join("deploy/chart")
}

fn fixture(name: &str) -> PathBuf {
    repository().join("tests/cases/packages/chart").join(name)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

#[test]
fn the_package_passes_the_linter() -> anyhow::Result<()> {
    let Some(home) = HelmHome::with(&[]) else { return Ok(()) };
    let archive = package("chart", home.dir.path());
    for flags in [&[OPEN][..], &["--values", text(&fixture("all.values.yaml"))]] {
        let output = run_ok(home.command(&[&["helm", "lint", "--strict", text(&archive)], flags].concat()), LIMIT)?;
        // The linter only logs a template's own refusal.
        ensure!(!output.contains("funcMap fail"), "{output}");
    }
    let image = concat!("image: \"odradek:", env!("CARGO_PKG_VERSION"), "\"");
    for source in [archive, chart()] {
        let manifest = run_ok(home.command(&["helm", "template", OPEN, text(&source)]), LIMIT)?;
        ensure!(manifest.contains(image), "{} has another version than the workspace", source.display());
    }
    home.reader(&[])?.follow(&GuidePage::read("kubernetes.md")?.section("Build the chart")?)
}

/// `UPDATE_EXPECT=1` rewrites the files.
#[test]
fn manifests_equal_their_golden_files() -> anyhow::Result<()> {
    let Some(home) = HelmHome::with(&[]) else { return Ok(()) };
    let values = fixture("all.values.yaml");
    for (name, flags) in [("default", &["--no-hooks", OPEN][..]), ("all", &["--values", text(&values)])] {
        let output = run_ok(home.template(flags), LIMIT)?;
        // Versions of Helm differ in their empty lines. The labels of a release would only lengthen the files.
        let is_noise = |line: &str| {
            let line = line.trim_start();
            line.is_empty()
                || ["#", "app.kubernetes.io/version", "app.kubernetes.io/managed-by"]
                    .iter()
                    .any(|start| line.starts_with(start))
        };
        let lines = output.lines().filter(|line| !is_noise(line));
        let manifest: String = lines.map(|line| line.replace(env!("CARGO_PKG_VERSION"), "VERSION") + "\n").collect();
        let path = fixture(&format!("{name}.golden.yaml"));
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(&path, &manifest)?;
        }
        let golden = fs::read_to_string(&path)?;
        let difference = manifest.lines().zip(golden.lines()).find(|(found, expected)| found != expected);
        ensure!(manifest == golden, "{} differs (UPDATE_EXPECT=1 rewrites it): {difference:#?}", path.display());
    }
    Ok(())
}

#[test]
fn wrong_values_are_refused() -> anyhow::Result<()> {
    let Some(home) = HelmHome::with(&[]) else { return Ok(()) };
    for (flag, reason) in [
        ("--set=controllers.replicas=2", "replicas"),
        ("--set=brokers.replicas=0", "replicas"),
        ("--set=broker.replicas=4", "broker"),
        ("--set=brokers.storage.size=50GB", "size"),
        ("--set=image.repository=odradek:1", "repository"),
        ("--set=fullnameOverride=1st", "set fullnameOverride"),
        ("--set=config.node.id=7", "the chart sets the config node.id"),
        ("--set=config.odradek.registry.listener=:1", "set registry.enabled=true"),
        (r#"--set-json=config={"a=b":1}"#, "no name of a config"),
        (r#"--set-json=config={"log.retention.ms":9223372036854775807}"#, "put it in quotes"),
        ("--set=security.enabled=true", "needs security.brokerSecret"),
        ("--set=security.brokerSecret=a", "without security.enabled"),
        ("--set=external.firstNodePort=30000", "needs external.type=NodePort"),
        ("--set=external.type=LoadBalancer,external.host=a.example.org", "needs {id}"),
        ("--set=console.enabled=true,clients.protocol=SSL", "needs console.clientSecret"),
        ("--set=clients.protocol=SASL_PLAINTEXT", "ports between nodes would admit anybody"),
        ("--set=clients.protocol=SSL,config.ssl.client.auth=required", "ports between nodes would admit anybody"),
        ("--set=clients.protocol=SSL,external.type=LoadBalancer", "set external.protocol=SSL"),
        (
            "--set=clients.protocol=SASL_PLAINTEXT,config.odradek.controller.plaintext.enable=true,external.type=NodePort",
            "set external.protocol=SASL_PLAINTEXT",
        ),
        (&format!("{SECURE},metrics.podMonitor.enabled=true"), "needs metrics.secret"),
        ("--set=tieredStorage.secret=a", "without tieredStorage.url"),
        ("--set=tieredStorage.url=file:///a", "pods share no directory"),
        ("--set=tieredStorage.url=s3://a", "needs either a secret"),
        ("--set=tieredStorage.url=s3://a,tieredStorage.secret=a,tieredStorage.credentials=environment", "needs either"),
    ] {
        let refused = run(home.template(&[OPEN, flag]), LIMIT)?;
        ensure!(!refused.status.success() && refused.output.contains(reason), "{flag}: {}", refused.output);
    }
    Ok(())
}

#[test]
fn an_installation_chooses_its_security_and_the_ports_of_nodes_are_closed() -> anyhow::Result<()> {
    let Some(home) = HelmHome::with(&[]) else { return Ok(()) };
    let unchosen = run(home.template(&[]), LIMIT)?;
    ensure!(!unchosen.status.success() && unchosen.output.contains("choose whether"), "{}", unchosen.output);

    // A release that was installed without the choice is open, and stays so.
    let upgraded = run_ok(home.template(&["--is-upgrade"]), LIMIT)?;
    ensure!(upgraded == run_ok(home.template(&[OPEN]), LIMIT)?, "{upgraded}");

    let only_clients =
        format!("{OPEN},clients.protocol=SASL_PLAINTEXT,config.odradek.controller.plaintext.enable=true");
    for (flag, expected) in [
        (OPEN, [true, false]),
        (SECURE, [true, false]),
        (only_clients.as_str(), [true, true]),
        (&format!("{OPEN},networkPolicy.enabled=false"), [false, false]),
    ] {
        let manifest = run_ok(home.template(&[flag]), LIMIT)?;
        let closed = [9093, 9091].map(|port| manifest.contains(&format!("ports: [{{ port: {port} }}]")));
        ensure!(closed == expected, "{flag}: {closed:?}");
    }
    Ok(())
}

#[test]
fn only_a_changed_config_restarts_nodes() -> anyhow::Result<()> {
    let Some(home) = HelmHome::with(&[]) else { return Ok(()) };
    // The checksums of the controllers and of the brokers.
    let checksums = |settings: &str| -> anyhow::Result<Vec<String>> {
        let manifest = run_ok(home.template(&[OPEN, "--set", settings]), LIMIT)?;
        Ok(manifest.lines().filter(|line| line.contains("checksum/config")).map(str::to_owned).collect())
    };
    let before = checksums("brokers.replicas=3")?;
    for (settings, expected) in [
        ("brokers.replicas=5,brokers.storage.size=1Ti", [false, false]),
        ("brokers.config.log.retention.hours=1", [false, true]),
        ("config.num.partitions=3", [true, true]),
        ("tieredStorage.url=gs://a,tieredStorage.secret=a", [false, true]),
        ("tieredStorage=null,registry=null,networkPolicy=null,metrics.secret=null", [false, false]),
        ("registry.enabled=true", [false, true]),
    ] {
        let changed: Vec<bool> = checksums(settings)?.iter().zip(&before).map(|(new, old)| new != old).collect();
        ensure!(changed == expected, "{settings}: {changed:?}");
    }
    Ok(())
}

fn run_story(name: &str) -> anyhow::Result<()> {
    let Some(home) = HelmHome::for_pods(&[]) else { return Ok(()) };
    let _permit = Permit::take();
    let mut story = home.command(&NAMESPACES);
    story.arg("python3").arg(fixture("stories.py")).arg(name).arg(home.dir.path());
    story.arg(bin_dir().canonicalize()?).arg(chart());
    run_ok(story, LIMIT).map(drop)
}

#[test]
fn pods_form_a_cluster_and_the_hook_guards_its_changes() -> anyhow::Result<()> {
    run_story("open")
}

#[test]
fn pods_form_a_secure_cluster_with_a_console() -> anyhow::Result<()> {
    run_story("secure")
}

#[test]
#[ignore = "long: servers of other projects"]
fn the_oldest_kubernetes_pauses_between_pods_in_drains_and_updates() -> anyhow::Result<()> {
    let tools = ["etcd", "kube-apiserver@oldest", "kube-controller-manager@oldest", "kubectl"];
    let Some(home) = HelmHome::for_pods(&tools) else { return Ok(()) };
    let _permit = Permit::take();
    let mut story = home.command(&NAMESPACES);
    story.arg("python3").arg(fixture("control_plane.py")).arg(home.dir.path()).arg(bin_dir().canonicalize()?);
    story.arg("python3").arg(fixture("disruptions.py")).arg(chart());
    run_ok(story, LIMIT).map(drop)
}

#[test]
#[ignore = "long: servers of other projects"]
fn the_guide_runs_against_a_real_control_plane() -> anyhow::Result<()> {
    let tools = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl"];
    let Some(home) = HelmHome::for_pods(&tools) else { return Ok(()) };
    let _permit = Permit::take();
    let program = fixture("control_plane.py");
    let programs = bin_dir().canonicalize()?;
    let control_plane = ["python3", text(&program), text(home.dir.path()), text(&programs)];
    let mut reader = home.reader(&[&NAMESPACES[..], &control_plane].concat())?;
    let page = GuidePage::read("kubernetes.md")?;
    // The API server then rejects each pod that the standard "restricted" forbids.
    reader.run("kubectl create namespace kafka")?;
    reader.run("kubectl label namespace kafka pod-security.kubernetes.io/enforce=restricted")?;
    for title in ["Build the chart", "Install"] {
        reader.follow(&page.section(title)?).context(title)?;
    }
    let pods = "kubectl get pods -n kafka -l app.kubernetes.io/component!=hook -o custom-columns=:metadata.uid";
    let before = reader.run(pods)?;
    for title in ["Expand persistent volumes", "Add and remove brokers"] {
        reader.follow(&page.section(title)?).context(title)?;
    }
    ensure!(reader.run(pods)? == before, "larger volumes or another broker have restarted pods");
    for title in ["Change configs", "External clients", "Upgrade and roll back", "Uninstall", "TLS and authentication"]
    {
        reader.follow(&page.section(title)?).context(title)?;
    }
    Ok(())
}
