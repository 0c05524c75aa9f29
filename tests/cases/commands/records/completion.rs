//! Completion: the program's candidates, and the Tab key in real shells.

use std::net::TcpListener;

use anyhow::ensure;
use odradek_tests::cluster::free_port;
use odradek_tests::install::has;
use odradek_tests::wait_for;

use super::operator::{LIMIT, Operator, RunningCommand};

/// A shell must insert this name as one word, without expanding it.
const GROUP: &str = "night shift: $HOME's";

fn prepare(operator: &Operator) -> anyhow::Result<()> {
    operator.create("zebras", 1)?;
    operator.ok(&format!("odradek consume zebras -e --group '{}'", GROUP.replace('\'', r"'\''"))).map(drop)
}

pub fn names_come_from_the_cluster(operator: &Operator) -> anyhow::Result<()> {
    prepare(operator)?;
    for (words, expected) in [
        ("broker deco", "decommission"),
        ("consume zebras --gre", "--grep"),
        ("produce zebras -z z", "zstd"),
        ("consume zeb", "zebras"),
        ("topic describe zeb", "zebras"),
        ("topic delete zeb", "zebras"),
        ("topic copy a zeb", "zebras"),
        ("topic create zeb", ""),
        ("top --topic=a,zeb", "--topic=a,zebras"),
        ("-b '$BOOTSTRAP' produce zeb", "zebras"),
        ("group describe nig", GROUP),
        ("consume zebras -g nig", GROUP),
        ("broker describe 1", "1"),
        ("config get topic/zeb", "topic/zebras"),
        ("changes topic/zeb", "topic/zebras"),
        ("config unset topic/zebras retention.", "retention.bytes retention.ms"),
        ("config set broker/1 log.retention.m", "log.retention.ms="),
        ("topic create t --config cleanup.policy=", "cleanup.policy=compact cleanup.policy=delete"),
    ] {
        // Completion gives up on a slow cluster.
        let line = format!("odradek __complete fish -- odradek {words} | cut -f1");
        wait_for("candidates", LIMIT, || operator.prints(&line, expected).map(Some))?;
    }
    let silent = TcpListener::bind("127.0.0.1:0")?;
    for port in [free_port(), silent.local_addr()?.port()] {
        operator.prints(&format!("odradek __complete fish -- odradek -b 127.0.0.1:{port} consume ''"), "")?;
    }
    Ok(())
}

#[test]
fn tab_completes_in_bash() {
    tab_completes("bash");
}

#[test]
fn tab_completes_in_zsh() {
    if has("zsh") {
        tab_completes("zsh");
    }
}

#[test]
fn tab_completes_in_fish() {
    if has("fish") {
        tab_completes("fish");
    }
}

fn tab_completes(name: &str) {
    super::on_odradek(|operator| {
        prepare(operator)?;
        // Without the second directory, fish starts to parse all manual pages.
        operator.ok("mkdir -p .config/fish/completions {.local/share,.cache}/fish/generated_completions .zfunc
            echo 'PS1=ready:; source <(odradek completions bash)' >.bashrc
            odradek completions zsh >.zfunc/_odradek
            echo 'PS1=ready:; bindkey -e; fpath+=~/.zfunc; autoload compinit; compinit -u' >.zshrc
            odradek completions fish >.config/fish/completions/odradek.fish
            echo 'function fish_prompt; echo -n ready:; end' >.config/fish/config.fish")?;
        if operator.has("script") {
            let mut shell = operator.start_at_terminal(200, &format!("env TERM=dumb {name} -i"))?;
            shell.shows("ready:")?;
            for (keys, expected) in [
                ("consu\tzeb\t--gre\tx", "consume|zebras|--grep|x"),
                ("config set top\tzeb\tcleanup.p\tco\t", "config|set|topic/zebras|cleanup.policy=compact"),
                ("top --topic=zeb\t", "top|--topic=zebras"),
                ("group describe nig\t", &format!("group|describe|{GROUP}")),
                ("group describe night\\ s\t", &format!("group|describe|{GROUP}")),
                ("group describe \"night s\t", &format!("group|describe|{GROUP}")),
            ] {
                wait_for(name, LIMIT, || {
                    let words = completed(operator, &mut shell, keys)?;
                    ensure!(words == format!("odradek|{expected}|"), "{keys:?} became {words}");
                    Ok(Some(()))
                })?;
            }
        }
        Ok(())
    });
}

/// Types the keys after `odradek`, and returns the line's words by putting `printf` in front of them with Ctrl-A.
fn completed(operator: &Operator, shell: &mut RunningCommand, keys: &str) -> anyhow::Result<String> {
    let path = operator.home().join("words");
    let _ = std::fs::remove_file(&path);
    shell.type_in(&format!("odradek {keys} >partial; mv partial words\x01printf '%s|' \r"))?;
    wait_for("the shell runs the line", LIMIT, || {
        ensure!(path.exists(), "{:?}", shell.output());
        Ok(Some(std::fs::read_to_string(&path)?))
    })
}
