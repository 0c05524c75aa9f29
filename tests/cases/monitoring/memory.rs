//! Nodes in a control group with a memory limit.

mod listings;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::time::Timestamp;
use odradek_records::RecordBatchBuilder;
use odradek_tests::client::NewTopic;
use odradek_tests::cluster::{Permit, bin_dir, free_port};
use odradek_tests::process::Process;
use odradek_tests::wire::now_ms;
use odradek_tests::{Cli, Client, ensure_eq, skip, wait_for};

const LIMIT: Duration = Duration::from_secs(240);
const LIMIT_BYTES: u64 = 128 << 20;
const BATCH_KEYS: u32 = 20_000;
/// One key in so many gets a second value.
const UPDATED_EVERY: u32 = 100;
const LARGE_BUDGET: &str = "log.cleaner.dedupe.buffer.size=134217728";
const NO_GROUP: &str = "cannot create a control group with a memory limit";

/// A control group below that of the test, whose limits therefore stay in force.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    fn create(name: &str) -> Option<Self> {
        Self::with_limit(name, LIMIT_BYTES)
    }

    fn with_limit(name: &str, limit_bytes: u64) -> Option<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let file = match controllers {
                "memory" => "memory.limit_in_bytes",
                "" => "memory.max",
                _ => return None,
            };
            let own = PathBuf::from(format!("/sys/fs/cgroup/{controllers}{path}"));
            own.join("cgroup.procs").metadata().ok()?;
            let dir = own.join(format!("odradek-{name}-{}", std::process::id()));
            fs::create_dir(&dir).ok()?;
            let group = Self(dir);
            fs::write(group.0.join(file), limit_bytes.to_string()).ok()?;
            // Swap would hide an excess. Each version has one of these files, and only if the kernel can swap.
            for file in ["memory.swappiness", "memory.swap.max"] {
                let _ = fs::write(group.0.join(file), "0");
            }
            Some(group)
        })
    }

    /// Starts a node with its files in `dir`, and waits until it serves.
    fn start(&self, dir: &Path, address: &str, controller: &str, configs: &str) -> anyhow::Result<Process> {
        start_by(self.shell(), dir, address, controller, configs)
    }

    /// A shell that joins this group, and runs the arguments that are added to it.
    fn shell(&self) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        shell
    }
}

/// Like [`MemoryGroup::start`]. `shell` joins a group, and runs the arguments that are added to it.
fn start_by(mut shell: Command, dir: &Path, address: &str, controller: &str, configs: &str) -> anyhow::Result<Process> {
    let config = dir.join("server.properties");
    let data = dir.join("data");
    let listeners = format!("listeners=PLAINTEXT://{address},CONTROLLER://{controller}");
    fs::write(&config, format!("{listeners}\nlog.dirs={}\n{configs}\n", data.display()))?;
    shell
        .arg(bin_dir().join("odradek"))
        .args(["container", "--config"])
        .arg(config)
        .env_clear()
        .env("ODRADEK_METRICS_LISTENER", "");
    let node = Process::start(shell, &dir.join("log"))?;
    let cli = Cli::bootstrap(address);
    wait_for("the node serves", LIMIT / 4, || cli.ok("--timeout 5 wait").map(Some)).with_context(|| log(dir))?;
    Ok(node)
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

fn log(dir: &Path) -> String {
    fs::read_to_string(dir.join("log")).unwrap_or_default()
}

/// The files of a tmpfs would count as the node's memory.
fn dir_on_disk() -> anyhow::Result<tempfile::TempDir> {
    fs::create_dir_all(env!("CARGO_TARGET_TMPDIR"))?;
    Ok(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?)
}

/// Each value is its key and this generation.
fn produce(client: &mut Client, keys: impl Iterator<Item = u32>, generation: u8, time_ms: i64) -> anyhow::Result<()> {
    for keys in Vec::from_iter(keys).chunks(BATCH_KEYS as usize) {
        let mut builder = RecordBatchBuilder::new();
        for key in keys {
            builder.append(Timestamp(time_ms), Some(&key.to_be_bytes()[..]), Some(&value(*key, generation)[..]));
        }
        client.produce_batch("keys", 0, &builder.build()?)?;
    }
    Ok(())
}

fn value(key: u32, generation: u8) -> Vec<u8> {
    [&key.to_be_bytes()[..], &[generation][..]].concat()
}

/// The log has the latest value of each key and no other, in the order of the writes.
fn check_records(address: &str, keys: u32) -> anyhow::Result<()> {
    let kept = (0..keys).filter(|key| key % UPDATED_EVERY != 0).map(|key| value(key, 0));
    let updated = (0..keys).step_by(UPDATED_EVERY as usize).map(|key| value(key, 1));
    let mut expected = kept.chain(updated).chain([value(keys, 2)]);
    Client::new(address).read_each("keys", 0, 0, |record| {
        let offset = record.offset;
        ensure_eq!(Some(record.value), expected.next(), "offset {offset}");
        Ok(())
    })?;
    ensure_eq!(expected.count(), 0, "missing records");
    Ok(())
}

fn compact_and_restart(keys: u32) -> anyhow::Result<()> {
    let Some(group) = MemoryGroup::create(&format!("keys-{keys}")) else {
        skip(NO_GROUP);
        return Ok(());
    };
    let _permit = Permit::take();
    let dir = dir_on_disk()?;
    let dir = dir.path();
    let [address, controller] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let start = || group.start(dir, &address, &controller, "log.cleaner.backoff.ms=50");

    let mut node = start()?;
    let mut client = Client::new(&address);
    let topic = NewTopic::new("keys", 1, 1).config("cleanup.policy", "compact").config("segment.ms", 600_000);
    client.create_topic(&topic.config("min.cleanable.dirty.ratio", 0))?;
    let time_ms = now_ms() - 3_600_000;
    produce(&mut client, 0..keys, 0, time_ms).with_context(|| log(dir))?;
    produce(&mut client, (0..keys).step_by(UPDATED_EVERY as usize), 1, time_ms)?;
    // This record closes the segment, so the cleaner finds all keys at once.
    produce(&mut client, keys..keys + 1, 2, now_ms())?;
    let clean = format!("keys 0 {}\n", keys + keys / UPDATED_EVERY);
    let exit = wait_for("the partition is compacted", LIMIT, || {
        let checkpoint = fs::read_to_string(dir.join("data/cleaner-offset-checkpoint")).unwrap_or_default();
        let exit = node.exited();
        Ok((exit.is_some() || checkpoint.contains(&clean)).then_some(exit))
    });
    let exit = exit.with_context(|| log(dir))?;
    ensure!(exit.is_none(), "{exit:?}: {}", log(dir));
    check_records(&address, keys)?;

    node.kill();
    let mut node = start()?;
    check_records(&address, keys)?;
    ensure!(node.exited().is_none(), "{}", log(dir));
    ensure!(!log(dir).contains("memory.overcommitted"), "{}", log(dir));
    Ok(())
}

/// More keys than the cleaner's map holds within the limit.
#[test]
fn a_node_with_128_mib_compacts_a_million_keys() -> anyhow::Result<()> {
    compact_and_restart(1_000_000)
}

/// A map for all these keys would exceed the limit.
#[test]
#[ignore = "long: takes minutes"]
fn a_node_with_128_mib_compacts_four_million_keys() -> anyhow::Result<()> {
    compact_and_restart(4_000_000)
}

#[test]
fn a_configured_budget_beyond_the_limit_causes_a_warning() -> anyhow::Result<()> {
    let Some(group) = MemoryGroup::create("warning") else {
        skip(NO_GROUP);
        return Ok(());
    };
    let _permit = Permit::take();
    let dir = dir_on_disk()?;
    let [address, controller] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let _node = group.start(dir.path(), &address, &controller, LARGE_BUDGET)?;
    wait_for_warning(dir.path())
}

/// As in an ECS task, the limit is on the parent of the container's group, and only the latter is mounted.
#[test]
fn the_limit_of_a_parent_group_that_the_container_cannot_see_counts() -> anyhow::Result<()> {
    let Some(task) = MemoryGroup::create("task").filter(|task| task.0.join("memory.limit_in_bytes").exists()) else {
        skip("only version 1 of control groups reports the limit of a hidden parent");
        return Ok(());
    };
    let _permit = Permit::take();
    let container = MemoryGroup(task.0.join("container"));
    fs::create_dir(&container.0)?;
    let dir = dir_on_disk()?;
    let [address, controller] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let script = r#"echo $$ >"$0/cgroup.procs" && /bin/mount --bind "$0" /sys/fs/cgroup/memory && exec "$@""#;
    let mut shell = Command::new("/usr/bin/unshare");
    shell.args(["--mount", "/bin/sh", "-c", script]).arg(&container.0);
    let _node = start_by(shell, dir.path(), &address, &controller, LARGE_BUDGET)?;
    wait_for_warning(dir.path())
}

fn wait_for_warning(dir: &Path) -> anyhow::Result<()> {
    let is_warning =
        |line: &str| line.contains("memory.overcommitted") && line.contains("this node has 128 MiB in all");
    wait_for("the warning", LIMIT / 8, || Ok(log(dir).lines().any(is_warning).then_some(())))
}
