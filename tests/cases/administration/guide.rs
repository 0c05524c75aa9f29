//! The guide in `docs/guide/`: the commands of every page run as printed, in order, in one shell and against a cluster of the
//! page's own, and their output is compared with the output that the page shows.
//!
//! - A block of `console` has commands after `$ `, going on after `> `, each with all that it prints below it. A block of
//!   `sh` has commands alone. The first command that fails, fails the test. Other blocks are not run.
//! - In shown output, `…` or `...` stands for any text, and on a line of its own for any number of lines. The number of blanks
//!   does not matter.
//! - The lines of progress of `odradek perf` are not compared: only a slow machine prints them.
//! - A page shows only what its reader needs. Its [`script`] has the setup, the waits, the expected failures and further commands.
//!   The binaries are in the `PATH`.
//! - The page speaks of a cluster in `/home/you/odradek` with brokers at 9092, 9093, ... and controllers at 9192, 9193, ...;
//!   the paths and ports of the test are translated into these. Commands may name ports of 127.0.0.1 from 9092 on, also as
//!   `$((9091 + n))`, and no other address.
//!
//! Pages with another setting are run by the cases in `packages`, with [`GuidePage`] and [`GuideReader`].

mod page;
mod reader;
mod script;
mod securing;
mod teams;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use odradek_tests::cluster::{Permit, bin_dir, free_port_range, program, repository};
use odradek_tests::install::{has, install, tool};
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::process::{run, run_ok};

pub use self::page::GuidePage;
use self::page::{SCRIPTS, steps};
use self::reader::COMMAND_LIMIT;
pub use self::reader::{GuideReader, reader_bash};

/// The default port of `deploy/cluster`, which the pages show.
const SHOWN_PORT: u16 = 9092;
const SHOWN_DIR: &str = "/home/you/odradek";
/// A page that names this address gets a node of Apache Kafka there.
const SHOWN_KAFKA: &str = "old-kafka:9092";
/// A page with this command gets a development cluster on the test's ports, which ends with the page's shell.
const SHOWN_DEV: &str = "odradek dev --registry --topic";
const SHOWN_REGISTRY: &str = "127.0.0.1:8081";
/// More brokers than any page has.
const NODES_MAX: u16 = 9;
/// The ports of brokers, the console, controllers and secured listeners lie within this distance from the first.
const PORTS_SHOWN: u16 = 130;

macro_rules! pages {
    ($($(#[$attribute:meta])* $name:ident: $page:literal,)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(
            #[test]
            $(#[$attribute])*
            fn $name() -> anyhow::Result<()> {
                follow($page)
            }
        )*
    };
}

pages! {
    quick_start: "quick-start.md",
    tutorial: "tutorial.md",
    command_line: "command-line.md",
    topics: "topics.md",
    #[ignore = "long: further clients and frameworks"]
    grpc: "grpc.md",
    records: "records.md",
    racks: "racks.md",
    registry: "registry.md",
    groups: "groups.md",
    queues: "queues.md",
    #[ignore = "long: further clients and frameworks"]
    streams: "streams.md",
    replication: "replication.md",
    by_hand: "by-hand.md",
    brokers: "brokers.md",
    controllers: "controllers.md",
    reassignment: "reassignment.md",
    balancing: "balancing.md",
    storage: "storage.md",
    corruption: "corruption.md",
    tiered_storage: "tiered-storage.md",
    tuning: "tuning.md",
    diagnostics: "diagnostics.md",
    monitoring: "monitoring.md",
    alarms: "alarms.md",
    backups: "backups.md",
    declarative: "declarative.md",
    #[ignore = "long: Apache Kafka"]
    migrating: "migrating.md",
}

/// The second page continues with the nodes of the first.
const COMBINED_PAGES: [&str; 2] = ["combined-growth.md", "combined-recovery.md"];

#[test]
fn combined_nodes_grow_and_recover() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let place = GuideDirectory::new()?;
    let mut reader = place.reader()?;
    COMBINED_PAGES.iter().try_for_each(|name| reader.follow(&GuidePage::read(name)?))
}

/// The tests of the frameworks run the first two pages, those of the log check the third, those of `cli/filter` run the fourth,
/// and [`securing`] runs the next three. Six more have no commands. The cases of the same names run the last five.
const RUN_ELSEWHERE: [&str; 18] = [
    "integrations.md",
    "connect.md",
    "troubleshooting.md",
    "searching.md",
    "securing.md",
    "enabling-security.md",
    "authority.md",
    "differences.md",
    "security-reference.md",
    "signing-in.md",
    "health.md",
    "object-stores.md",
    "production.md",
    "kerberos.md",
    "disasters.md",
    "upgrading.md",
    "teams.md",
    "standby.md",
];

/// The cases in `packages` run these.
const RUN_INSTALLED: [&str; 9] = [
    "installing.md",
    "building.md",
    "testing.md",
    "pytest.md",
    "containers.md",
    "kubernetes.md",
    "machines.md",
    "combined-mode.md",
    "doctor.md",
];

// ---------------------------------------------------------------- the reader

/// A directory in which the pages' commands reach a cluster of the test. Stops that cluster at the end.
pub struct GuideDirectory {
    pub dir: tempfile::TempDir,
    pub port: u16,
}

impl GuideDirectory {
    pub fn new() -> anyhow::Result<Self> {
        let place = Self {
            dir: tempfile::Builder::new().prefix("odradek-guide-").tempdir()?,
            port: free_port_range(NODES_MAX),
        };
        let dir = place.dir.path();
        fs::create_dir(dir.join("target"))?;
        std::os::unix::fs::symlink(fs::canonicalize(bin_dir())?, dir.join("target/release"))?;
        fs::create_dir(dir.join("deploy"))?;
        // The script itself, with a directory and a port that are ours.
        let script = format!(
            "#!/usr/bin/env bash\ncommand=$1\nshift\n[[ $command != up ]] || set -- --port {} \"$@\"\n\
             exec '{}' \"$command\" --dir '{}' \"$@\"\n",
            place.port,
            repository().join("deploy/cluster").display(),
            dir.join(".odradek").display()
        );
        let path = dir.join("deploy/cluster");
        fs::write(&path, script)?;
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        Ok(place)
    }

    /// Starts a shell in this directory, and has it translate the page's paths and ports.
    pub fn reader(&self) -> anyhow::Result<GuideReader> {
        let mut bash = reader_bash(&[]);
        bash.current_dir(self.dir.path()).env("ODRADEK_BIN_DIR", fs::canonicalize(bin_dir())?);
        let mut reader = GuideReader::start(bash)?;
        reader.run(r#"export PATH="$PWD/target/release:$PATH""#)?;
        for shown in SHOWN_PORT - 1..SHOWN_PORT + PORTS_SHOWN {
            for host in ["127.0.0.1:", "127.0.0.1:$(("] {
                reader
                    .in_commands
                    .push((format!("{host}{shown}"), format!("{host}{}", self.port + shown - SHOWN_PORT)));
            }
        }
        reader.in_output.push((self.dir.path().display().to_string(), SHOWN_DIR.to_owned()));
        for offset in (0..NODES_MAX).chain(99..PORTS_SHOWN) {
            reader.in_output.push((format!(":{}", self.port + offset), format!(":{}", SHOWN_PORT + offset)));
        }
        Ok(reader)
    }
}

impl Drop for GuideDirectory {
    fn drop(&mut self) {
        let mut command = Command::new(self.dir.path().join("deploy/cluster"));
        command.args(["down", "--wipe"]).env("ODRADEK_BIN_DIR", bin_dir());
        // It fails where the page itself has ended its cluster.
        let _ = run(command, COMMAND_LIMIT);
    }
}

pub fn follow(page: &str) -> anyhow::Result<()> {
    follow_with(page, |_, _| Ok(()))
}

/// Calls `before` with each command before it runs.
pub fn follow_with(
    page: &str,
    mut before: impl FnMut(&GuideDirectory, &str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let page = GuidePage::read(page)?;
    let shows = page.steps.iter().any(|step| step.shown.as_ref().is_some_and(|shown| !shown.is_empty()));
    ensure!(shows, "{} shows nothing", page.name);
    let needs_grpc = page.commands().any(|command| command.starts_with("grpcurl"));
    if needs_grpc && install("grpc").is_none() {
        return Ok(());
    }
    if page.commands().any(|command| command.contains("curl -s")) && !has("curl") {
        return Ok(());
    }
    let needs_kcat = page.commands().any(|command| command.starts_with("kcat"));
    let kcat = if needs_kcat { tool("kcat") } else { None };
    if needs_kcat && kcat.is_none() {
        return Ok(());
    }
    let needs_streams = page.commands().any(|command| command.contains("tests/interop/streams/run"));
    if needs_streams && install("streams").is_none() {
        return Ok(());
    }
    let needs_kafka = page.commands().any(|command| command.contains(SHOWN_KAFKA));
    let kafka_tools = if needs_kafka { KafkaTools::new() } else { None };
    if needs_kafka && kafka_tools.is_none() {
        return Ok(());
    }
    let _permit = Permit::take();
    let kafka = kafka_tools.map(|tools| KafkaNode::start(&tools, &[])).transpose()?;
    let place = GuideDirectory::new()?;
    let mut reader = place.reader()?;
    if let Some(kafka) = &kafka {
        reader.replace(SHOWN_KAFKA, &kafka.bootstrap);
    }
    if page.commands().any(|command| command.starts_with(SHOWN_DEV)) {
        let registry_port = place.port + NODES_MAX - 1;
        let flags = format!("--port {} --registry-port {registry_port} --stop-on-eof", place.port);
        reader.replace(SHOWN_DEV, format!("odradek dev {flags} < <(tail --pid=$$ -f /dev/null) --topic"));
        reader.in_commands.push((SHOWN_REGISTRY.to_owned(), format!("127.0.0.1:{registry_port}")));
        reader.in_output.insert(0, (format!("127.0.0.1:{registry_port}"), SHOWN_REGISTRY.to_owned()));
    }
    if let Some(kcat) = kcat {
        reader.run(&format!("kcat() {{ '{}' \"$@\"; }}", kcat.display()))?;
    }
    if needs_streams {
        std::os::unix::fs::symlink(repository().join("tests"), place.dir.path().join("tests"))?;
    }
    if needs_grpc {
        std::os::unix::fs::symlink(repository().join("proto"), place.dir.path().join("proto"))?;
        reader.run(&format!(". '{}'", repository().join("target/interop/grpc/env").display()))?;
    }
    for step in &page.steps {
        before(&place, &step.command).with_context(|| format!("before {}", page.origin(step)))?;
        reader.take(&page, step)?;
    }
    Ok(())
}

// ---------------------------------------------------------------- links

fn markdown_in(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(markdown_in(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// The text outside of blocks and of `code`.
fn prose(text: &str) -> String {
    let mut is_code = false;
    let lines = text.lines().filter(|line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    });
    lines.map(|line| line.split('`').step_by(2).collect::<Vec<_>>().join("") + "\n").collect()
}

/// The targets of `[text](target)`.
fn links(text: &str) -> Vec<String> {
    let rest = prose(text);
    let targets = rest.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).collect()
}

/// The names by which headings are linked to, as common viewers of Markdown make them.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let name = |heading: &str| -> String {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
    };
    headings.map(name).collect()
}

/// Whether the file and the heading exist that a link in `file` names.
fn leads_somewhere(file: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { file.to_owned() } else { file.with_file_name(path) };
    match anchor {
        "" => target.exists(),
        anchor => fs::read_to_string(&target).is_ok_and(|text| anchors(&text).iter().any(|one| one == anchor)),
    }
}

#[test]
fn links_lead_somewhere() -> anyhow::Result<()> {
    let mut files = markdown_in(&repository().join("docs"))?;
    files.extend(["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(|name| repository().join(name)));
    let mut problems = Vec::new();
    let mut count = 0;
    for file in files {
        let text = fs::read_to_string(&file)?;
        for link in links(&text).iter().filter(|link| !link.contains("://")) {
            count += 1;
            if !leads_somewhere(&file, link) {
                problems.push(format!("{}: {link}", file.display()));
            }
        }
    }
    ensure!(count > 0, "there are no links at all");
    ensure!(problems.is_empty(), "these lead nowhere:\n{}", problems.join("\n"));
    Ok(())
}

#[test]
fn every_page_is_listed_and_tested() -> anyhow::Result<()> {
    let guide = repository().join("docs/guide");
    let listed = links(&fs::read_to_string(guide.join("README.md"))?);
    for path in markdown_in(&guide)? {
        let name = path.strip_prefix(&guide)?.display().to_string();
        if name == "README.md" {
            continue;
        }
        ensure!(listed.contains(&name), "docs/guide/README.md does not list {name}");
        ensure!(
            [PAGES, &COMBINED_PAGES, &RUN_ELSEWHERE, &RUN_INSTALLED].concat().contains(&name.as_str()),
            "no test follows {name}"
        );
    }
    for path in markdown_in(&repository().join("docs/reference"))? {
        let link = format!("../{}", path.strip_prefix(repository().join("docs"))?.display());
        ensure!(listed.contains(&link), "docs/guide/README.md does not list {link}");
        ensure!(steps(&fs::read_to_string(&path)?)?.is_empty(), "no test runs the commands of {link}");
    }
    for entry in fs::read_dir(repository().join(SCRIPTS))? {
        let page = Path::new(&entry?.file_name()).with_extension("md");
        GuidePage::read(&page.display().to_string()).context("a script does not fit its page")?;
    }
    let readme = links(&fs::read_to_string(repository().join("README.md"))?);
    ensure!(readme.iter().any(|link| link == "docs/guide/README.md"), "README.md does not link the guide");
    Ok(())
}

/// Programs, scripts and example configs name pages by their paths in the repository.
#[test]
fn pages_that_other_files_name_exist() -> anyhow::Result<()> {
    let mut git = Command::new("git");
    let pattern = r"docs/[A-Za-z0-9/-]+\.md(#[a-z0-9-]+)?";
    git.current_dir(repository()).args(["grep", "-ohE", pattern, "--", ":!*.md"]);
    for link in run_ok(git, COMMAND_LIMIT)?.lines() {
        ensure!(leads_somewhere(&repository().join("README.md"), link), "{link} leads nowhere");
    }
    Ok(())
}

/// The table of tasks shows no output, so the page's script runs its commands.
#[test]
fn everyday_tasks_take_one_tested_command_whose_help_names_its_flags() -> anyhow::Result<()> {
    let page = GuidePage::read("command-line.md")?;
    let table = page.section("Everyday tasks")?.text;
    let cells = table.lines().filter_map(|row| row.strip_suffix("` |")?.split_once(" | `"));
    let tasks: Vec<String> = cells.map(|(_, command)| command.replace(r"\|", "|")).collect();
    ensure!(!tasks.is_empty(), "the table has another form");
    for task in tasks {
        ensure!(page.commands().any(|command| command.starts_with(&task)), "the script does not run `{task}`");
        let [_, call] = task.split("odradek ").collect::<Vec<_>>()[..] else { bail!("not one command: {task}") };
        let words = call.split_whitespace();
        let mut command = program("odradek");
        command.args(words.clone().take_while(|word| word.starts_with(char::is_alphabetic))).arg("--help");
        let help = run_ok(command, COMMAND_LIMIT)?;
        for flag in words.filter(|word| word.starts_with("--")) {
            ensure!(help.contains(flag), "the help for `odradek {call}` lacks {flag}");
        }
    }
    Ok(())
}
