//! `odradek dev --console`.

use std::fs;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;

use anyhow::{Context, ensure};
use odradek_tests::cli::CliOutput;
use odradek_tests::cluster::{Permit, bin_dir};
use odradek_tests::{http, wait_for};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::{DevProcess, LIMIT, dev, odradek};

fn address_of(url: &str) -> anyhow::Result<&str> {
    Ok(url.strip_prefix("http://").context("a URL")?.trim_end_matches('/'))
}

fn wait_for_topic(address: &str) -> anyhow::Result<()> {
    let shows_topic = || Ok(http::get(address, "/topics", &[])?.text()?.contains("orders").then_some(()));
    wait_for("the topic on the console's page", LIMIT, shows_topic)
}

#[test]
fn the_console_shows_the_cluster_and_ends_with_it() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let scratch = tempfile::tempdir()?;
    for (flags, signal) in [("", Signal::INT), ("--dir data", Signal::KILL), ("--dir data", Signal::TERM)] {
        let mut command = dev(format!("--console --topic orders {flags}").trim());
        command.current_dir(&scratch).env("TMPDIR", scratch.path()).env("ODRADEK_PROFILE", "");
        let (mut process, ready) = DevProcess::ready(command)?;
        let address = address_of(ready["console"].as_str().context("the console's URL")?)?;
        wait_for_topic(address)?;

        process.signal(signal)?;
        assert_eq!(process.end()?.success(), signal != Signal::KILL);
        wait_for("the console ends", LIMIT, || Ok(TcpStream::connect(address).is_err().then_some(())))?;
        if flags.is_empty() {
            assert_eq!(fs::read_dir(&scratch)?.count(), 0, "a cluster in memory leaves no file");
        } else {
            // The killed cluster's console may still be closing its files.
            let lock = fs::File::open(scratch.path().join("data/console/.lock"))?;
            wait_for("the console's lock", LIMIT, || Ok(lock.try_lock().ok()))?;
        }
    }
    Ok(())
}

#[test]
fn a_command_receives_the_consoles_url_and_may_survive_ctrl_c_with_it() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let mut command = dev("--console --topic orders -- sh -c");
    command.arg("trap '' INT; echo $CONSOLE; read line; exit 7").process_group(0);
    let mut process = DevProcess::start(command)?;
    let url = process.line()?;
    kill_process_group(Pid::from_child(&process.child), Signal::INT)?;
    wait_for_topic(address_of(&url)?)?;
    drop(process.child.stdin.take());
    assert_eq!(process.end()?.code(), Some(7));
    ensure!(TcpStream::connect(address_of(&url)?).is_err(), "the console outlives the cluster");
    Ok(())
}

#[test]
fn only_an_unexpected_exit_of_the_console_is_reported() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let scratch = tempfile::tempdir()?;
    let errors = scratch.path().join("errors");
    let is_reported = || fs::read_to_string(&errors).map(|text| text.contains("the console has exited"));
    for is_killed in [false, true] {
        let mut command = dev("--console");
        command.env("TMPDIR", scratch.path()).stderr(fs::File::create(&errors)?);
        let (mut process, ready) = DevProcess::ready(command)?;
        if is_killed {
            let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.child.id()))?;
            kill_process(Pid::from_raw(children.trim().parse()?).context("the console's PID")?, Signal::KILL)?;
            wait_for("the report", LIMIT, || Ok(is_reported()?.then_some(())))?;
            odradek(&ready, "topic list")?;
        }

        process.signal(Signal::TERM)?;
        assert_eq!((process.end()?.success(), is_reported()?), (true, is_killed));
    }
    Ok(())
}

#[test]
fn a_missing_console_is_an_error_that_says_where_to_get_it() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let alone = tempfile::tempdir_in(bin_dir())?;
    let program = std::path::absolute(alone.path().join("odradek"))?;
    fs::hard_link(bin_dir().join("odradek"), &program)?;
    let mut command = std::process::Command::new(program);
    command.args(["dev", "--console", "--port", "0"]).env_clear().env("PATH", alone.path());
    CliOutput::of(command)?.expect(1, "the console is not installed").map(drop)
}
