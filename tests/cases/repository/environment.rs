//! The environment that programs inherit from a test. Starts no cluster.

use std::process::Command;
use std::time::Duration;

use odradek_tests::process::run_ok;

/// Set when this test runs as its own child.
const INNER: &str = "ODRADEK_TEST_INNER";

#[test]
fn children_get_what_installers_need_and_nothing_else_from_cargo_or_the_shell() -> anyhow::Result<()> {
    if std::env::var_os(INNER).is_some() {
        // Not by `process::spawn`.
        return Ok(Command::new("env").status().map(drop)?);
    }
    let program = std::env::current_exe()?;
    let mut command = Command::new(&program);
    command.args(["--exact", std::thread::current().name().unwrap_or_default(), "--quiet"]).env_clear();
    command.env("PATH", std::env::var("PATH")?).env(INNER, "1");
    command.env("LD_LIBRARY_PATH", format!("{}:/opt/lib", program.with_file_name("").display()));
    let given = "RUST_LOG=off KAFKA_OPTS=-Da ODRADEK_BOOTSTRAP=a:1 NO_COLOR=1 LC_ALL=de_DE TZ=CET-1 JAVA_TOOL_OPTIONS=-Db \
        https_proxy=http://proxy.test NO_PROXY=.test PIP_INDEX_URL=http://mirror.test";
    command.envs(given.split(' ').filter_map(|pair| pair.split_once('=')));
    let output = run_ok(command, Duration::from_secs(60))?;
    let is_of_interest = |line: &&str| line.contains('=') && !line.starts_with("PATH=") && !line.contains("_TEST_");
    let mut inherited: Vec<&str> = output.lines().filter(is_of_interest).map(str::trim).collect();
    inherited.sort_unstable();
    let expected = [
        "LANG=C.UTF-8",
        "LD_LIBRARY_PATH=/opt/lib",
        "MAVEN_OPTS=-Db",
        "NO_PROXY=.test,localhost,127.0.0.1,127.0.0.2,::1",
        "PIP_INDEX_URL=http://mirror.test",
        "TERM=xterm",
        "TZ=UTC0",
        "https_proxy=http://proxy.test",
        "no_proxy=.test,localhost,127.0.0.1,127.0.0.2,::1",
    ];
    assert_eq!(inherited, expected);
    Ok(())
}
