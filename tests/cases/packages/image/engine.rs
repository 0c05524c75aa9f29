//! A stand-in for a container engine: unpacks an image by umoci, and runs it by `runtime.py` as its config demands.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::cluster::repository;
use odradek_tests::install::{has, is_permitted, tool};
use odradek_tests::process::{Process, ProcessOutput, run, run_ok};
use odradek_tests::wait_for;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

pub const LIMIT: Duration = Duration::from_secs(120);
/// The names that the resolver of the containers' network knows.
const HOSTS: [&str; 6] = ["kafka-1", "kafka-2", "kafka-3", "kafka-4", "single", "client"];

/// The programs that an engine needs.
pub struct EngineTools {
    umoci: PathBuf,
    ip: PathBuf,
    python: PathBuf,
}

impl EngineTools {
    /// `None` has logged the skip.
    pub fn find() -> Option<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--mount", "--pid", "--uts", "--fork", "--mount-proc", "true"]);
        if !is_permitted(|| run_ok(unshare, LIMIT).map(drop)) || !has("python3") {
            return None;
        }
        // The interpreter itself starts faster than a version manager's wrapper.
        let mut python = Command::new("python3");
        python.args(["-c", "import sys; print(sys.executable)"]);
        let python = run_ok(python, LIMIT).expect("python3 runs").trim().into();
        Some(Self { umoci: tool("umoci")?, ip: tool("ip")?, python })
    }

    fn runtime(&self) -> Command {
        let mut command = Command::new(&self.python);
        command.args(["-I", "-S"]).arg(repository().join("tests/cases/packages/image/runtime.py")).env("IP", &self.ip);
        command
    }
}

pub struct Engine {
    tools: EngineTools,
    network: Process,
    /// The `config` object of the image's configuration.
    pub config: Value,
    pub root: PathBuf,
    dirs_made: Cell<u32>,
    dir: TempDir,
}

/// The flags of `docker run`.
#[derive(Clone)]
pub struct ContainerSpec {
    pub hostname: String,
    pub user: String,
    pub command: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// The source, the target, and whether it is writable.
    pub mounts: Vec<(PathBuf, String, bool)>,
}

impl ContainerSpec {
    pub fn with(mut self, variables: &[(&str, &str)]) -> Self {
        self.variables.extend(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        self
    }
}

impl Engine {
    /// umoci checks the digests of the manifest and of each layer.
    pub fn load(tools: EngineTools, archive: &Path) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let layout = dir.path().join("layout");
        let root = dir.path().join("root");
        fs::create_dir(&layout)?;
        let mut tar = Command::new("tar");
        tar.arg("-xf").arg(archive).arg("-C").arg(&layout);
        run_ok(tar, LIMIT)?;
        let mut umoci = Command::new(&tools.umoci);
        umoci.args(["raw", "unpack", "--image", concat!("layout:", env!("CARGO_PKG_VERSION"))]).arg(&root);
        umoci.current_dir(dir.path());
        run_ok(umoci, LIMIT)?;
        let read = |name: &str| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(layout.join(name))?)?);
        let config = read(read("manifest.json")?[0]["Config"].as_str().context("a config")?)?["config"].take();

        let mut network = tools.runtime();
        network.arg("network").args(HOSTS);
        let network = Process::start(network, &dir.path().join("network.log"))?;
        wait_for("the network", LIMIT, || {
            let log = fs::read_to_string(network.log())?;
            ensure!(log.contains("serving"), "{log}");
            Ok(Some(()))
        })?;
        Ok(Self { tools, network, config, root, dirs_made: Cell::new(0), dir })
    }

    /// A container with the image's user, command and variables, and with a new volume.
    pub fn spec(&self, hostname: &str) -> anyhow::Result<ContainerSpec> {
        let variables = texts(&self.config["Env"]);
        let variables = variables.iter().filter_map(|variable| variable.split_once('='));
        let mut mounts = Vec::new();
        for target in self.config["Volumes"].as_object().context("volumes")?.keys() {
            // A new volume takes the owner and the mode of the image's directory.
            let volume = self.new_dir()?;
            let of_image = fs::metadata(self.root.join(target.trim_start_matches('/')))?;
            chown(&volume, Some(of_image.uid()), Some(of_image.gid()))?;
            fs::set_permissions(&volume, of_image.permissions())?;
            mounts.push((volume, target.clone(), true));
        }
        Ok(ContainerSpec {
            hostname: hostname.to_owned(),
            user: self.config["User"].as_str().context("a user")?.to_owned(),
            command: texts(&self.config["Cmd"]),
            variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            mounts,
        })
    }

    pub fn new_dir(&self) -> anyhow::Result<PathBuf> {
        let dir = self.dir.path().join(self.dirs_made.replace(self.dirs_made.get() + 1).to_string());
        fs::create_dir(&dir)?;
        Ok(dir)
    }

    pub fn start(&self, spec: &ContainerSpec) -> anyhow::Result<Container<'_>> {
        let state = self.new_dir()?;
        let index = HOSTS.iter().position(|host| *host == spec.hostname).context("a host of the network")?;
        let description = json!({
            "root": self.root, "state": state, "network": self.network.pid(), "index": index, "hostname": spec.hostname,
            "user": spec.user, "command": spec.command, "variables": spec.variables, "mounts": spec.mounts,
        });
        fs::write(state.join("spec"), description.to_string())?;
        let mut command = self.tools.runtime();
        command.arg("run").arg(state.join("spec"));
        Ok(Container { engine: self, process: Process::start(command, &state.join("log"))?, state })
    }

    /// Runs a container to its end, and returns its exit code and its output.
    pub fn run(&self, spec: &ContainerSpec) -> anyhow::Result<(Option<i32>, String)> {
        let mut container = self.start(spec)?;
        let status = container.process.wait(LIMIT).with_context(|| container.log())?;
        Ok((status.code(), container.log()))
    }
}

pub struct Container<'a> {
    engine: &'a Engine,
    process: Process,
    state: PathBuf,
}

impl Container<'_> {
    pub fn log(&self) -> String {
        fs::read_to_string(self.process.log()).unwrap_or_default()
    }

    /// A file in /proc of the container's first process.
    pub fn process_file(&self, name: &str) -> anyhow::Result<String> {
        let pid = fs::read_to_string(self.state.join("pid"))?;
        Ok(fs::read_to_string(format!("/proc/{pid}/{name}"))?.replace('\0', " "))
    }

    /// `docker exec`. Blanks separate the words.
    pub fn try_exec(&self, command: &str) -> anyhow::Result<ProcessOutput> {
        let mut runtime = self.engine.tools.runtime();
        runtime.arg("exec").arg(self.state.join("spec")).args(command.split(' '));
        run(runtime, LIMIT)
    }

    pub fn exec(&self, command: &str) -> anyhow::Result<String> {
        let ProcessOutput { status, output } = self.try_exec(command)?;
        ensure!(status.success(), "{command}: {status}\n{output}\nThe container's log:\n{}", self.log());
        Ok(output)
    }

    /// `docker exec -i`.
    pub fn exec_with_input(&self, command: &str, input: &str) -> anyhow::Result<String> {
        fs::write(self.state.join("input"), input)?;
        self.exec(command)
    }

    /// Repeats the image's health check until it passes.
    pub fn wait_healthy(&mut self) -> anyhow::Result<()> {
        let check = texts(&self.engine.config["Healthcheck"]["Test"]).join(" ");
        let check = check.strip_prefix("CMD ").context("a health check without a shell")?;
        let exit = wait_for("a healthy container", LIMIT, || match self.process.exited() {
            Some(status) => Ok(Some(Some(status))),
            None => self.exec(check).map(|_| Some(None)),
        })?;
        ensure!(exit.is_none(), "the container ended with {exit:?}:\n{}", self.log());
        Ok(())
    }

    /// `docker stop`. Returns the log.
    pub fn stop(mut self) -> anyhow::Result<String> {
        self.process.signal(Signal::TERM)?;
        let status = self.process.wait(LIMIT).with_context(|| self.log())?;
        ensure!(status.success(), "the container ended with {status}:\n{}", self.log());
        Ok(self.log())
    }
}

fn texts(array: &Value) -> Vec<String> {
    array.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}
