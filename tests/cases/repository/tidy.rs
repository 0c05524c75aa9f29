//! The borders of `docs/ARCHITECTURE.md`, asserted: which crate may use which, where the outer world may be touched,
//! and what every file must have. Reads `cargo metadata` and the sources; starts nothing.

mod imports;
mod json_keys;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use odradek_tests::cluster::repository;
use odradek_tests::process::run_ok;

// ---------------------------------------------------------------- crates

/// Crate to the names of what it depends on, dev-dependencies left out.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["metadata", "--format-version=1", "--no-deps", "--offline"]).current_dir(repository());
    let text = run_ok(command, Duration::from_secs(60)).expect("cargo metadata runs");
    let json = text.lines().find(|line| line.starts_with('{')).expect("cargo metadata prints JSON");
    let json: serde_json::Value = serde_json::from_str(json).expect("cargo metadata prints JSON");
    let packages = json["packages"].as_array().expect("packages");
    let mut out = BTreeMap::new();
    for package in packages {
        let uses = package["dependencies"].as_array().expect("dependencies").iter();
        let uses = uses.filter(|used| used["kind"].as_str() != Some("dev"));
        let names = uses.filter_map(|used| Some(used["name"].as_str()?.to_owned())).collect();
        out.insert(package["name"].as_str().expect("a name").to_owned(), names);
    }
    out
}

#[test]
fn crates_use_only_what_the_architecture_allows() {
    // Every crate of the project with those of the project that it may use.
    let allowed: BTreeMap<&str, &[&str]> = [
        ("odradek-proto", &[][..]),
        ("odradek-common", &[]),
        ("odradek-commit", &[]),
        ("odradek-records", &["odradek-common"]),
        ("odradek-wire", &["odradek-common"]),
        ("odradek-metadata", &["odradek-common", "odradek-proto"]),
        ("odradek-sasl", &["odradek-common"]),
        ("odradek-tls", &["odradek-common"]),
        ("odradek-filter", &[]),
        ("odradek-formats", &["odradek-records"]),
        ("odradek-registry", &["odradek-common", "odradek-records", "odradek-formats"]),
        (
            "odradek-schemas",
            &[
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-node",
                "odradek-filter",
                "odradek-client",
                "odradek-operations",
                "odradek-formats",
            ],
        ),
        (
            "odradek-search",
            &["odradek-common", "odradek-records", "odradek-filter", "odradek-schemas", "odradek-terminal"],
        ),
        (
            "odradek-console",
            &[
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-node",
                "odradek-commit",
                "odradek-client",
                "odradek-operations",
                "odradek-terminal",
                "odradek-schemas",
                "odradek-search",
            ],
        ),
        (
            "odradek-node",
            &[
                "odradek-sasl",
                "odradek-tls",
                "odradek-common",
                "odradek-proto",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
            ],
        ),
        (
            "odradek-controller-core",
            &["odradek-sasl", "odradek-common", "odradek-proto", "odradek-records", "odradek-wire", "odradek-metadata"],
        ),
        (
            "odradek-client",
            &[
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-sasl",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
            ],
        ),
        (
            "odradek-operations",
            &[
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-sasl",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-client",
            ],
        ),
        ("odradek-terminal", &["odradek-client", "odradek-operations"]),
        (
            "odradek-transfer",
            &[
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-client",
                "odradek-operations",
                "odradek-terminal",
                "odradek-filter",
                "odradek-schemas",
            ],
        ),
        ("odradek-broker-core", &["odradek-common", "odradek-records", "odradek-wire", "odradek-metadata"]),
        ("odradek-broker-storage", &["odradek-common", "odradek-records"]),
        (
            "odradek-remote",
            &[
                "odradek-common",
                "odradek-proto",
                "odradek-broker-core",
                "odradek-broker-storage",
                "odradek-node",
                "odradek-client",
            ],
        ),
        ("odradek-stores", &["odradek-common"]),
        (
            "odradek-controller",
            &[
                "odradek-sasl",
                "odradek-tls",
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-controller-core",
                "odradek-client",
                "odradek-operations",
                "odradek-commit",
            ],
        ),
        (
            "odradek-broker",
            &[
                "odradek-sasl",
                "odradek-tls",
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-commit",
                "odradek-client",
                "odradek-broker-core",
                "odradek-broker-storage",
                "odradek-broker-replica",
                "odradek-broker-services",
                "odradek-registry",
                "odradek-stores",
            ],
        ),
        (
            "odradek-broker-services",
            &[
                "odradek-tls",
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-client",
                "odradek-broker-core",
                "odradek-broker-storage",
                "odradek-broker-replica",
                "odradek-registry",
            ],
        ),
        (
            "odradek-broker-replica",
            &[
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-broker-core",
                "odradek-broker-storage",
                // For the backups of the cluster in the object store.
                "odradek-client",
                "odradek-remote",
            ],
        ),
        (
            "odradek-cli",
            &[
                "odradek-controller",
                "odradek-sasl",
                "odradek-tls",
                "odradek-transfer",
                "odradek-schemas",
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-commit",
                "odradek-client",
                "odradek-operations",
                "odradek-terminal",
                // For the recovery of a quorum.
                "odradek-controller-core",
                // For the files of a log that no broker has open.
                "odradek-broker-storage",
                // For the objects of tiered storage.
                "odradek-remote",
                "odradek-stores",
                "odradek-doctor",
                "odradek-launch",
            ],
        ),
        (
            "odradek-launch",
            &[
                "odradek-sasl",
                "odradek-proto",
                "odradek-common",
                "odradek-wire",
                "odradek-metadata",
                "odradek-node",
                "odradek-client",
                "odradek-operations",
                "odradek-terminal",
                "odradek-broker-storage",
                // For the snapshot that Kafka's format tool writes.
                "odradek-records",
                "odradek-broker",
                "odradek-controller",
            ],
        ),
        (
            "odradek-doctor",
            &[
                "odradek-common",
                "odradek-metadata",
                "odradek-node",
                "odradek-tls",
                "odradek-broker-storage",
                "odradek-stores",
            ],
        ),
        (
            "odradek-tests",
            &[
                "odradek-sasl",
                "odradek-tls",
                "odradek-proto",
                "odradek-common",
                "odradek-records",
                "odradek-wire",
                "odradek-node",
            ],
        ),
        // Only tests use it.
        ("odradek-test-disks", &["odradek-common"]),
        ("odradek-test-features", &[]),
        // For compressed batches, secured listeners, and the requests of `sat grow`.
        ("sat", &["odradek-common", "odradek-records", "odradek-sasl", "odradek-tls", "odradek-wire"]),
        // Its models use the pure cores, and nothing else.
        ("odradek-models", &[]),
    ]
    .into();
    let mut problems = Vec::new();
    for (name, uses) in dependencies() {
        // The simulation boots everything, and the fuzzer calls every decoder.
        if ["odradek-sim", "odradek-fuzz"].contains(&name.as_str()) {
            continue;
        }
        let Some(allowed) = allowed.get(name.as_str()) else {
            problems.push(format!("{name} is a new crate: say in tidy.rs and ARCHITECTURE.md what it may use"));
            continue;
        };
        for used in uses.iter().filter(|used| used.starts_with("odradek") || *used == "sat") {
            if !allowed.contains(&used.as_str()) {
                problems.push(format!("{name} must not use {used}"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn outer_libraries_stay_in_their_rooms() {
    let runtimes: &[&str] = &["tokio", "tokio-stream", "tonic", "hyper-util", "tower", "futures", "axum", "mio"];
    let disks: &[&str] = &["sled", "openraft"];
    // (crate, what it must not use)
    let rules: [(&str, Vec<&str>); 16] = [
        ("odradek-formats", [runtimes, disks, &["rand", "rustix", "libc"]].concat()),
        ("odradek-registry", [runtimes, disks, &["rand", "rustix", "libc"]].concat()),
        ("odradek-common", [runtimes, disks, &["rand"]].concat()),
        ("odradek-records", [runtimes, disks, &["rand"]].concat()),
        ("odradek-wire", [runtimes, disks, &["rand"]].concat()),
        ("odradek-metadata", [&runtimes[..2], disks, &["rand"]].concat()),
        ("odradek-controller-core", [runtimes, disks, &["rand", "rustix", "libc"]].concat()),
        ("odradek-broker-core", [runtimes, disks, &["rand", "rustix", "libc"]].concat()),
        ("odradek-broker-storage", [runtimes, disks].concat()),
        ("odradek-proto", disks.to_vec()),
        ("odradek-node", disks.to_vec()),
        ("odradek-broker", disks.to_vec()),
        ("odradek-broker-replica", disks.to_vec()),
        ("odradek-broker-services", disks.to_vec()),
        ("odradek-client", disks.to_vec()),
        ("odradek-cli", disks.to_vec()),
    ];
    let dependencies = dependencies();
    let mut problems = Vec::new();
    for (name, banned) in rules {
        let uses = dependencies.get(name).unwrap_or_else(|| panic!("the crate {name} is gone"));
        problems.extend(
            uses.iter().filter(|used| banned.contains(&used.as_str())).map(|used| format!("{name} uses {used}")),
        );
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Each library of these packages with its features, as lines of `cargo tree`.
fn features(arguments: &str) -> BTreeSet<String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--offline", "--quiet", "--prefix=none", "--format={p} {f}"]).args(arguments.split(' '));
    command.current_dir(repository());
    let text = run_ok(command, Duration::from_secs(60)).expect("cargo tree runs");
    text.lines().map(|line| line.trim_end_matches("(*)").trim().to_owned()).collect()
}

#[test]
fn tests_do_not_change_the_features_of_libraries() {
    let of_tests = features("--workspace");
    let of_programs = features("--workspace --edges=normal,build");
    // A library that build scripts use too has two sets of features, which `cargo tree` merges when it shows dev-dependencies.
    let has_one_set = |line: &&String| {
        let package = || line.split(' ').take(2);
        of_programs.iter().filter(|other| other.split(' ').take(2).eq(package())).count() == 1
    };
    let compiled_again = Vec::from_iter(of_programs.difference(&of_tests).filter(has_one_set));
    assert!(
        compiled_again.is_empty(),
        "add the dev-dependency that changes these to tests/features: {compiled_again:#?}"
    );
}

/// `deploy/package` and `cargo install` select only these packages.
#[test]
fn packages_have_no_feature_of_the_tests() {
    let libraries =
        features("-p=odradek-cli -p=odradek-controller -p=odradek-broker -p=odradek-console --edges=normal");
    assert!(libraries.iter().any(|line| line.starts_with("tokio v")), "{libraries:?}");
    let hooks = ["test-util", "arbitrary", "seeded-bugs", "odradek-test", "turmoil"];
    let found = Vec::from_iter(libraries.iter().filter(|line| hooks.iter().any(|hook| line.contains(hook))));
    assert!(found.is_empty(), "{found:#?}");
}

// ---------------------------------------------------------------- sources

/// Files under version control, relative to the repository.
fn files() -> Vec<PathBuf> {
    let mut command = Command::new("git");
    command.args(["ls-files", "--cached", "--others", "--exclude-standard"]).current_dir(repository());
    let text = run_ok(command, Duration::from_secs(30)).expect("git ls-files runs");
    text.lines().map(PathBuf::from).filter(|path| repository().join(path).is_file()).collect()
}

fn rust_sources(under: &str) -> Vec<(PathBuf, String)> {
    let paths =
        files().into_iter().filter(|path| path.starts_with(under) && path.extension().is_some_and(|e| e == "rs"));
    paths.map(|path| (path.clone(), read(&path))).collect()
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(repository().join(path)).unwrap_or_default()).into_owned()
}

/// The lines that are compiled into the product: without comments, and without a `#[cfg(test)]` module, which by habit
/// stands at the end of its file.
fn product_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let end = text.lines().position(|line| line.trim() == "#[cfg(test)]").unwrap_or(usize::MAX);
    let lines = text.lines().enumerate().take(end);
    lines.map(|(index, line)| (index + 1, line.split("//").next().unwrap_or_default()))
}

fn is_test(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "tests") || path.to_string_lossy().ends_with("tests.rs")
}

/// Every place in the product under `under` where one of `words` occurs, except in the files that `exempt` names.
fn occurrences(under: &str, words: &[&str], exempt: &[&str]) -> Vec<String> {
    let mut out = Vec::new();
    for (path, text) in rust_sources(under) {
        if is_test(&path) || exempt.iter().any(|exempt| path.starts_with(exempt)) {
            continue;
        }
        for (number, line) in product_lines(&text) {
            for word in words.iter().filter(|word| line.contains(**word)) {
                out.push(format!("{}:{number}: {word}", path.display()));
            }
        }
    }
    out
}

#[test]
fn shells_reach_the_world_only_through_its_seam() {
    let banned = [
        "tokio::net",
        "tokio::time",
        "tokio::fs",
        "std::fs",
        "std::thread",
        // The seam has a method of this name.
        "::spawn_blocking",
        "tokio::task::{",
        "current().spawn_blocking",
        "TcpListener",
        "TcpStream",
        "Instant::now",
        "SystemTime::now",
        "rand::rng",
        "rand::thread_rng",
    ];
    let mut problems = Vec::new();
    for (under, exempt) in [
        // sled has threads of its own, and never runs in a simulation.
        ("controller/src", &["controller/src/raft/sled_watcher.rs"][..]),
        ("broker/src", &[]),
        ("broker/replica/src", &[]),
        ("broker/services/src", &[]),
        ("common/client/src/relay", &[]),
        ("common/client/src/kafka", &[]),
        (
            "common/node/src",
            &[
                "common/node/src/world",
                // These belong to the process, which a simulation does not replace.
                "common/node/src/diagnostics/memory.rs",
                "common/node/src/diagnostics/process.rs",
                "common/node/src/diagnostics/profiler.rs",
                "common/node/src/diagnostics/profiler/images.rs",
                "common/node/src/diagnostics/task_table.rs",
                "common/node/src/log/clock.rs",
                "common/node/src/log/file.rs",
                "common/node/src/log/output.rs",
                "common/node/src/program/service.rs",
                "common/node/src/security/sasl/kerberos/threads.rs",
            ],
        ),
    ] {
        problems.extend(occurrences(under, &banned, exempt));
    }
    assert!(problems.is_empty(), "these belong behind common/node::world:\n{}", problems.join("\n"));
}

/// The paths into `odradek_wire` that lead to a request or to one of its parts.
fn kafka_requests(source: &str) -> Vec<String> {
    let text = Vec::from_iter(product_lines(source).map(|(_, line)| line)).join("\n");
    let is_path = |letter: char| letter.is_alphanumeric() || "_:".contains(letter);
    let paths = text.split("wire::").skip(1).map(|rest| {
        let path = rest.split(|letter| !is_path(letter)).next().unwrap_or_default();
        // An import may continue with a list of names.
        if path.is_empty() || path.ends_with(':') { rest.split(';').next().unwrap_or_default() } else { path }
    });
    let names = paths.flat_map(|path| path.split(|letter| !is_path(letter) || letter == ':'));
    names.filter(|name| name.ends_with("Request") || name.ends_with("_request")).map(str::to_owned).collect()
}

#[test]
fn pages_and_commands_assemble_no_request_of_kafka() {
    let text = "use odradek_wire::{Str,\n ARequest};\nuse odradek_wire::b_request::B;\nfn f(_: wire::CRequest, _: DRequest) {}";
    assert_eq!(kafka_requests(text), ["ARequest", "b_request", "CRequest"]);
    let mut problems = Vec::new();
    for (path, text) in rust_sources("cli").into_iter().filter(|(path, _)| !is_test(path)) {
        problems.extend(kafka_requests(&text).iter().map(|name| format!("{}: {name}", path.display())));
    }
    assert!(problems.is_empty(), "these belong into an operation of common/operations:\n{}", problems.join("\n"));
}

#[test]
fn the_client_assembles_each_lookup_once() {
    let mut problems = Vec::new();
    for top in ["common/client/src", "common/operations/src", "controller/src"] {
        problems.extend(occurrences(top, &["list_offsets_request"], &["common/client/src/kafka/offsets.rs"]));
        problems.extend(occurrences(top, &["FindCoordinatorRequest"], &["common/client/src/kafka/coordinators.rs"]));
    }
    problems.extend(occurrences("common/client/src/relay", &["Connection"], &[]));
    assert!(problems.is_empty(), "these belong into common/client/src/kafka:\n{}", problems.join("\n"));
}

/// As in Kafka, "behind" means lagging.
#[test]
fn behind_never_means_after() {
    let phrases = ["starts behind", "continue behind", "continues behind", "begins behind", "goes on behind"];
    let mut problems = occurrences("cli", &phrases, &[]);
    problems.extend(occurrences("common/client", &phrases, &[]));
    problems.extend(occurrences("common/operations", &phrases, &[]));
    for path in files().into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "md")) {
        let text = read(&path);
        problems
            .extend(phrases.iter().filter(|one| text.contains(**one)).map(|one| format!("{}: {one}", path.display())));
    }
    assert!(problems.is_empty(), "write \"after\":\n{}", problems.join("\n"));
}

#[test]
fn every_assertion_is_checked_in_the_build_that_tests_run() {
    let banned = ["debug_assert!", "debug_assert_eq!", "debug_assert_ne!"];
    let problems = ["broker", "cli", "common", "controller"].map(|top| occurrences(top, &banned, &[])).concat();
    assert!(problems.is_empty(), "use assert! or optional_assert!:\n{}", problems.join("\n"));
}

#[test]
fn cores_are_pure() {
    let banned = [
        "Instant::now",
        "SystemTime::now",
        "rand::",
        "std::fs",
        "std::net::Tcp",
        "std::thread",
        "tokio::",
        "async fn",
        "Mutex",
    ];
    let mut problems = occurrences("controller/core/src", &banned, &[]);
    problems.extend(occurrences("broker/core/src", &banned, &[]));
    problems.extend(occurrences("broker/registry/src", &banned, &[]));
    problems.extend(occurrences("common/formats/src", &banned, &[]));
    problems.extend(occurrences("broker/storage/src", &["tokio::", "async fn", "std::net", "SystemTime::now"], &[]));
    problems.extend(occurrences("common/wire/src", &["tokio::", "std::fs", "std::net::Tcp", "Instant::now"], &[]));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    for core in ["controller/core", "broker/core", "broker/registry"] {
        let text = read(Path::new(&format!("{core}/clippy.toml")));
        for word in ["Instant::now", "SystemTime::now", "std::fs", "std::net", "HashMap"] {
            assert!(text.contains(word), "{core}/clippy.toml does not ban {word}");
        }
    }
}

#[test]
fn a_replica_truncates_only_by_a_plan() {
    let words = [
        ".truncate_to(",
        ".truncate_keeping_tail(",
        ".truncate_fully_and_start_at(",
        ".restart_with_producers(",
        ".restart_keeping_records(",
        ".delete_records_before(",
    ];
    let problems = occurrences("broker/replica/src", &words, &["broker/replica/src/partition/storage/truncation.rs"]);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn raft_and_its_storage_are_known_to_their_module_alone() {
    let raft_only = ["controller/src/raft", "controller/src/decider"];
    let mut problems = occurrences("controller/src", &["openraft::"], &raft_only);
    problems.extend(occurrences("controller/src", &["sled::"], &["controller/src/raft"]));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

// ---------------------------------------------------------------- files

#[test]
fn only_known_things_stand_at_the_top() {
    let known = [
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "Cargo.lock",
        "Cargo.toml",
        "LICENSE",
        "README.md",
        "broker",
        "cli",
        "common",
        "controller",
        "deny.toml",
        "deploy",
        "docs",
        "proto",
        "rustfmt.toml",
        "tests",
    ];
    let top: BTreeSet<String> = files()
        .iter()
        .filter_map(|path| Some(path.components().next()?.as_os_str().to_string_lossy().into_owned()))
        .filter(|name| !name.starts_with('.'))
        .collect();
    let unknown: Vec<&String> = top.iter().filter(|name| !known.contains(&name.as_str())).collect();
    assert!(unknown.is_empty(), "at the top of the repository: {unknown:?}");
}

#[test]
fn every_module_says_what_it_is() {
    let mut problems = Vec::new();
    for (path, text) in
        ["broker", "cli", "common", "controller", "proto", "tests"].iter().flat_map(|top| rust_sources(top))
    {
        if !text.trim_start().starts_with("//!") && !is_test(&path) {
            problems.push(format!("{} does not open with `//!`", path.display()));
        }
        if text.lines().count() > 1_000 {
            problems.push(format!("{} has more than 1,000 lines: which second idea has moved in?", path.display()));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// tokio's draw of the branch to begin with depends on how many runtimes the process has made: a simulation would not be
/// the same twice.
#[test]
fn what_is_simulated_selects_in_order() {
    let simulated = ["broker/src", "broker/replica/src", "broker/services/src", "controller/src", "tests/sim/src"];
    let mut problems = Vec::new();
    for (path, text) in simulated.iter().flat_map(|top| rust_sources(top)) {
        for branches in text.split("select! {").skip(1) {
            if !branches.split(" = ").next().is_some_and(|head| head.contains("biased;")) {
                problems.push(format!("{}: `select!` without `biased;`", path.display()));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn nothing_is_left_for_later_and_nothing_points_outside() {
    // Written in two halves so that this file does not contain them.
    let banned = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("FIX", "ME"),
        concat!("XX", "X "),
        concat!("TO", "DO"),
        concat!("/wo", "rk/"),
        concat!("../sha", "red"),
        concat!("dbg", "!("),
        concat!("#[ig", "nore"),
    ];
    let mut problems = Vec::new();
    for path in files() {
        let is_text = path.extension().is_none_or(|extension| {
            ["rs", "md", "toml", "proto", "sh", "java", "js", "py", "yml", "yaml", "properties", "xml"]
                .iter()
                .any(|known| extension == *known)
        });
        if !is_text || path.starts_with("common/wire/schema") || path.ends_with("Cargo.lock") {
            continue;
        }
        for (number, line) in read(&path).lines().enumerate() {
            // `tests/run --long` runs the tests that are ignored with such a reason.
            let line = line.replace(concat!("#[ig", "nore = \"long: "), "");
            for word in banned.iter().filter(|word| line.contains(**word)) {
                problems.push(format!("{}:{}: {word}", path.display(), number + 1));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn unsafe_code_is_named_and_explained() {
    let mut problems = Vec::new();
    for (path, text) in
        ["broker", "cli", "common", "controller", "proto", "tests"].iter().flat_map(|top| rust_sources(top))
    {
        let lines: Vec<&str> = text.lines().collect();
        for (index, line) in lines.iter().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            if code.contains(concat!("unsafe", " {")) && !code.contains(concat!("_unsafe", " {")) {
                let before = lines[index.saturating_sub(6)..index].join("\n");
                if !before.contains("// SAFETY:") {
                    problems.push(format!("{}:{}", path.display(), index + 1));
                }
            }
        }
    }
    assert!(problems.is_empty(), "without a SAFETY comment:\n{}", problems.join("\n"));
}
