//! Runs testing.md: its commands in a network namespace, where port 9092 is free, its example in Java, and the
//! examples in other languages to which it links.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use odradek_tests::cluster::{Permit, bin_dir, repository};
use odradek_tests::install::{install, is_permitted, tool};
use odradek_tests::process::run_ok;

use super::{LIMIT, dev};
use crate::administration::guide::{GuidePage, GuideReader, reader_bash};

/// All processes of the page end with its shell.
const NAMESPACES: [&str; 4] = ["unshare", "-Urnmpf", "--kill-child", "--mount-proc"];
/// An example may have to fetch and compile its libraries.
const EXAMPLE_LIMIT: Duration = Duration::from_secs(600);

/// Two clusters that both prefer port 9092, and a profile that outweighs them.
const TWO_CLUSTERS: &str = r#"
    mkfifo lines
    start() { odradek dev "$@" >lines & { read -r first; read -r second; } <lines; }
    start --topic first
    start
    [[ $first != *:9092* && $second == *'use 127.0.0.1:9092 from `odradek dev`. For this cluster: odradek -b 127.0.0.1:'* ]]
    odradek topic describe first
    kill $(jobs -p); wait
    BOOTSTRAP=127.0.0.1:1 start
    [[ $second == *'use 127.0.0.1:1 from BOOTSTRAP'* ]]
    kill -KILL $!; wait
    { odradek topic list 2>&1 || true; } | grep 'which cluster'
"#;

#[test]
fn the_commands_run_as_printed() -> anyhow::Result<()> {
    let mut probe = Command::new(NAMESPACES[0]);
    probe.args(&NAMESPACES[1..]).arg("true");
    if !is_permitted(|| run_ok(probe, LIMIT).map(drop)) {
        return Ok(());
    }
    let Some(ip) = tool("ip") else { return Ok(()) };
    let _permit = Permit::take();
    let dir = tempfile::tempdir()?;
    let mut bash = reader_bash(&NAMESPACES);
    bash.current_dir(dir.path()).env("ip", ip).env("programs", fs::canonicalize(bin_dir())?);
    let mut reader = GuideReader::start(bash)?;
    reader.run(r#""$ip" link set lo up; PATH=$programs:$PATH"#)?;
    reader.follow(&GuidePage::read("testing.md")?)?;
    reader.run(TWO_CLUSTERS).map(drop)
}

/// Writes an example into a new project, and runs the command that the page names for it. Returns the output.
fn run_example(
    (source, file): (&str, &str),
    shown: &str,
    prepare: impl FnOnce(&Path, &mut Command) -> anyhow::Result<()>,
) -> anyhow::Result<String> {
    let _permit = Permit::take();
    let dir = tempfile::tempdir()?;
    let text = fs::read_to_string(repository().join("docs/guide/testing.md"))?;
    anyhow::ensure!(text.contains(&format!("`odradek dev {shown}`")), "the page lacks {shown}");
    let path = dir.path().join(file);
    fs::create_dir_all(path.parent().context("a directory")?)?;
    fs::write(path, source)?;
    let mut command = dev(shown);
    prepare(dir.path(), command.current_dir(dir.path()))?;
    run_ok(command, EXAMPLE_LIMIT)
}

#[test]
fn the_example_in_python_passes() -> anyhow::Result<()> {
    let Some(_) = install("python") else { return Ok(()) };
    let output =
        run_example((include_str!("test_orders.py"), "test_orders.py"), "-- python -m unittest", |_, command| {
            command.env("PATH", repository().join("target/interop/python/bin"));
            Ok(())
        })?;
    assert!(output.contains("Ran 1 test"), "{output}");
    Ok(())
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn the_examples_in_node_go_and_java_pass() -> anyhow::Result<()> {
    let target = repository().join("target");
    if install("node").is_some() {
        let output =
            run_example((include_str!("orders.test.js"), "orders.test.js"), "-- node --test", |_, command| {
                command.env("NODE_PATH", target.join("interop/node/node_modules"));
                Ok(())
            })?;
        assert!(output.contains("pass 1"), "{output}");
    }
    if let Some(project) = install("go") {
        let output = run_example(
            (include_str!("orders_test.go"), "orders_test.go"),
            "--topic orders -- go test ./...",
            |dir, command| {
                command.envs([("GOTOOLCHAIN", "local"), ("GOWORK", "off"), ("CGO_ENABLED", "0")]);
                let downloads = std::env::var_os("ODRADEK_DOWNLOADS").map_or_else(|| target.clone(), Into::into);
                command.env("GOMODCACHE", downloads.join("go/mod")).env("GOCACHE", downloads.join("go/cache"));
                command.env("GOFLAGS", fs::read_to_string(target.join("go/flags"))?.trim());
                Ok(["go.mod", "go.sum"]
                    .iter()
                    .try_for_each(|name| fs::copy(project.join(name), dir.join(name)).map(drop))?)
            },
        )?;
        assert!(output.starts_with("ok") && !output.contains("no tests"), "{output}");
    }
    if install("java").is_some() {
        let source = GuidePage::read("testing.md")?.blocks_of("java").concat();
        let output = run_example((&source, "src/test/java/OrdersTest.java"), "-- mvn test", |dir, _| {
            Ok(fs::write(dir.join("pom.xml"), include_str!("pom.xml"))?)
        })?;
        assert!(output.contains("Tests run: 1, Failures: 0, Errors: 0"), "{output}");
    }
    Ok(())
}
