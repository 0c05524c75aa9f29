//! `tests/run` and `tests/changed` with a scripted `cargo`. Starts no cluster.

use std::fs;
use std::process::Command;
use std::time::Duration;

use odradek_tests::cluster::repository;
use odradek_tests::process::{Process, run, run_ok};
use odradek_tests::wait_for;
use rustix::process::{Pid, Signal, kill_process_group};

use super::tree::Tree;

const TIMEOUT: Duration = Duration::from_secs(120);

/// The broker uses its core, and the simulation uses the broker. Tests end when the background has begun to compile.
/// With `HANG`, they and clippy never end.
const CARGO: &str = r#"#!/usr/bin/env bash
echo "$(nice) $1 [$ODRADEK_TEST_PACKAGES] $*" >>calls
case $* in
tree*'--depth 0') printf "%s v1 ($(pwd -P)/%s)\n" odradek-broker broker odradek-broker-core broker/core odradek-cli cli ;;
tree*'--depth 1') printf '%s v1\n' "$7" odradek-broker ;;
tree*) printf '%s v1\n' "$7" odradek-broker odradek-fuzz odradek-sim ;;
test*'--list nothing') ;;
test*--list*) echo "${*: -1}case: test" ;;
clippy*) [[ -z $HANG ]] || { echo $$ >compiler; exec sleep 600; } ;;
test*--no-run*) ;;
test*)
    echo 'running 1 test'
    [[ $* == *long:: ]] || echo 'test one ... ok'
    [[ -z $HANG ]] || exec sleep 600
    until [[ -n $ALONE ]] || grep -q -e '--no-run --tests' calls; do sleep 0.1; done
    [[ -z $ODRADEK_BASIC ]] || printf 'test %s ... ignored, %s\n' a 'needs Java' b 'needs Java' c 'long: many seeds'
    echo "test result: ok. 1 passed; 0 failed; $((ODRADEK_BASIC * 3)) ignored" ;;
esac
"#;

fn tree() -> Tree {
    let tree = Tree::with_scripts(&["tests/run", "tests/cargo", "tests/changed"]);
    tree.program("bin/cargo", CARGO);
    tree.program("tests/interop/install", "#!/bin/sh\necho install >>calls\n");
    tree.file(".gitignore", "calls\ntarget\n");
    ok(&tree, "git init -q && git add . && git commit -qm first");
    tree
}

fn shell(tree: &Tree, line: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", line]).current_dir(&tree.top).env_clear().env("PATH", tree.search_path());
    command.envs(["GIT_AUTHOR_NAME", "GIT_COMMITTER_NAME", "EMAIL"].map(|name| (name, "test")));
    command
}

fn ok(tree: &Tree, line: &str) -> String {
    run_ok(shell(tree, line), TIMEOUT).expect("it succeeds")
}

#[test]
fn a_change_of_a_core_selects_its_users_the_simulation_and_cases_of_its_area() {
    let tree = tree();
    tree.file("broker/core/src/transaction/end.rs", "");
    let output = ok(&tree, "bash tests/run --changed clusters units");
    let packages = "odradek-broker odradek-broker-core odradek-sim";
    let cases = "repository:: faults::restart:: protocol::produce_fetch:: protocol::transactions::";
    assert!(output.contains(&format!("{packages}; the cases {cases}\n  LEFT OUT: ")), "{output}");
    let calls = tree.read("calls");
    let is_called = |words: &str, end: &str| calls.lines().any(|call| call.contains(words) && call.ends_with(end));
    assert!(is_called(" test [] ", cases), "{calls}");
    assert!(is_called(&format!(" test [{packages}] "), "gives_the_same_trace"), "{calls}");
    assert!(is_called("19 test [] ", "--no-run --tests"), "{calls}");
}

#[test]
fn the_basic_tier_installs_and_lints_nothing_and_counts_what_it_skips() {
    let tree = tree();
    let output = ok(&tree, "bash tests/run");
    let end = "SKIPPED: 4, needs Java\nSKIPPED: 2, tests/run --long\n2 passed, 0 failed, 6 skipped\n";
    assert!(output.ends_with(end), "{output}");
    let calls = tree.read("calls");
    assert!(!["install", "clippy", "fmt", "checked"].iter().any(|word| calls.contains(word)), "{calls}");
}

#[test]
fn clusters_run_the_programs_that_deploy_cluster_builds() {
    let tree = tree();
    ok(&tree, "bash tests/run build");
    let build = ok(&tree, "echo build --release --bin=odradek{,-controller,-broker,-console}");
    let calls = tree.read("calls");
    assert!(calls.contains(&build), "{calls}");
    for path in ["deploy/cluster", "tests/chaos/run"] {
        let script = fs::read_to_string(repository().join(path)).expect("the script");
        assert!(script.contains("cargo build --release") && !script.contains("--package"), "{path} selects packages");
    }
}

#[test]
fn of_the_full_runs_only_the_long_one_compiles_the_checked_build() {
    let tree = tree();
    let calls_of = |flag: &str| ok(&tree, &format!("rm -f calls; ALONE=1 bash tests/run {flag} units && cat calls"));
    for (flag, is_checked) in [("--all", false), ("--long", true)] {
        let calls = calls_of(flag);
        assert!(calls.contains(" --tests") && calls.contains("checked.toml") == is_checked, "{flag}: {calls}");
    }
}

#[test]
fn a_filter_builds_only_what_its_cases_need_and_must_match_one() {
    let tree = tree();
    let calls_of =
        |filter: &str| ok(&tree, &format!("rm -f calls; ALONE=1 bash tests/run --case {filter} && cat calls"));
    let calls = calls_of("faults::restart::");
    assert!(calls.contains("1 passed, 0 failed") && calls.ends_with("--test=cases -- faults::restart::\n"), "{calls}");
    assert!(calls.contains("checked.toml") && calls.contains("--bin=odradek-broker\n"), "{calls}");
    assert!(!["install", "console", "chaos", "clippy"].iter().any(|word| calls.contains(word)), "{calls}");
    assert!(calls_of("console::topics::").contains("--bin=odradek-console"));

    let refused = run(shell(&tree, "bash tests/run --case faults:: --case nothing"), TIMEOUT).expect("it ends");
    assert!(!refused.status.success() && refused.output.contains("no case has `nothing` in its name"), "{refused:?}");
    let skipped = run(shell(&tree, "ALONE=1 bash tests/run --case long::"), TIMEOUT).expect("it ends");
    assert!(!skipped.status.success() && skipped.output.contains("long ones need --long"), "{skipped:?}");
}

#[test]
fn the_cache_of_ci_has_libraries_but_none_of_the_projects_crates() {
    let tree = Tree::with_scripts(&[".ci/cache"]);
    tree.program("bin/rustc", "#!/bin/sh\necho \"$VERSION\"\n");
    tree.file("Cargo.lock", "name = \"a-b\"\nsource = \"registry+x\"\nchecksum = \"1\"\n\nname = \"own\"\n");
    tree.file(".cargo/config.toml", "");
    tree.file("tests/settings.toml", "");
    let library = ["build/a-b/01/fingerprint/lib", "build/a-b/01/out/liba_b-01.rlib"];
    let compile = || {
        for path in library.iter().chain(&["build/own/02/fingerprint/lib", "build/own/02/out/libown-02.rlib", "own"]) {
            tree.file(&format!("target/release/{path}"), "");
        }
    };
    // Runs the first step, and then starts in a new clone.
    let restore_after = |step: &str| {
        let list = "cd target/release && find . -type f ! -name cache-key -printf '%P\\n' | sort";
        ok(&tree, &format!("{step} && rm -rf target && bash .ci/cache restore cache 2>/dev/null && {list}"))
    };
    let save = "bash .ci/cache save cache";
    assert_eq!(restore_after("true"), "cold\n");
    assert_eq!(restore_after(save), "cold\n", "an empty build is not saved");
    compile();
    assert_eq!(restore_after(save), format!("warm\n{}\n", library.join("\n")));
    assert_eq!(restore_after(&format!("export VERSION=2 && {save}")), "cold\n", "another compiler has built these");
    assert_eq!(restore_after("truncate -s 700 cache/*.tar"), "cold\n");
}

#[test]
fn the_default_base_is_the_branch_then_the_uncommitted_changes_then_the_last_commit() {
    let tree = tree();
    let pages = |steps: &str| ok(&tree, &format!("{steps} && bash tests/changed | sed -n 's/.*guide:://p' | xargs"));
    let write = |page: &str| format!("mkdir -p docs/guide && touch docs/guide/{page}.md");
    let commit = "git add . && git commit -qm next";
    assert_eq!(pages(&format!("{} && {commit}", write("one"))), "one\n");
    assert_eq!(pages(&format!("git update-ref refs/remotes/origin/main HEAD && {}", write("two"))), "two\n");
    assert_eq!(pages(&format!("{commit} && {}", write("three"))), "three two\n");
    let refused = run(shell(&tree, "bash tests/run --changed nowhere"), TIMEOUT).expect("it ends");
    assert!(refused.status.code() == Some(2) && refused.output.contains("nowhere is no commit"), "{refused:?}");
}

#[test]
fn ctrl_c_ends_the_compiler_in_the_background() -> anyhow::Result<()> {
    let tree = tree();
    // The signal is ignored if the tests themselves run in a shell's background.
    let command = shell(&tree, "HANG=1 exec env --default-signal=INT bash tests/run clusters lints");
    let mut runner = Process::start(command, &tree.top.path().join("log"))?;
    let compiler: u32 = wait_for("clippy starts", TIMEOUT, || Ok(tree.read("compiler").trim().parse().ok()))?;
    kill_process_group(Pid::from_raw(runner.pid().try_into()?).expect("a pid"), Signal::INT)?;
    runner.wait(TIMEOUT)?;
    // The command line of a process that has ended is empty until it is reaped.
    let has_ended = || fs::read(format!("/proc/{compiler}/cmdline")).unwrap_or_default().is_empty();
    wait_for("clippy ends", TIMEOUT, || Ok(has_ended().then_some(())))
}

#[test]
fn the_filters_of_the_areas_name_modules_that_exist() {
    let script = fs::read_to_string(repository().join("tests/changed")).expect("the script");
    let rows = script.lines().filter_map(|line| line.strip_prefix("    '")?.strip_suffix('\''));
    let modules: Vec<&str> = rows.flat_map(str::split_whitespace).filter_map(|word| word.strip_suffix("::")).collect();
    assert!(!modules.is_empty());
    for module in modules {
        assert!(repository().join(format!("tests/cases/{}.rs", module.replace("::", "/"))).exists(), "{module}");
    }
}

#[test]
fn the_filters_of_the_checked_cases_name_modules_that_exist() {
    let tree = tree();
    let script = fs::read_to_string(repository().join("tests/run")).expect("the script");
    let (_, rest) = script.split_once("run_checked() {\n    local filters=(").expect("the step");
    let (filters, _) = rest.split_once(')').expect("the end of the list");
    for module in ok(&tree, &format!("echo {}", filters.replace('\n', " "))).split_whitespace() {
        let path = module.trim_end_matches("::").replace("::", "/");
        assert!(repository().join(format!("tests/cases/{path}.rs")).exists(), "{module}");
    }
}
