//! Which modules of a crate may import which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{is_test, product_lines, rust_sources};

/// Each module at the top of a crate with the modules that it imports. Every module imports only modules that stand above it, so
/// there are no circles.
type Arrows = &'static [(&'static str, &'static [&'static str])];

const ARROWS: &[(&str, Arrows)] = &[
    (
        "broker/src",
        &[("memory", &[]), ("api", &["memory"]), ("network", &["api", "memory"]), ("server", &["api", "network"])],
    ),
    (
        "broker/services/src",
        &[
            ("metadata", &[]),
            ("lifecycle", &["metadata"]),
            ("coordinators", &["metadata"]),
            ("dead_letters", &["coordinators", "metadata"]),
            ("schema_registry", &["coordinators", "metadata"]),
            ("share", &["coordinators", "dead_letters", "metadata"]),
        ],
    ),
    (
        "broker/core/src",
        &[
            ("brokers", &[]),
            ("cleaning", &[]),
            ("clock_check", &[]),
            ("cold_reader", &[]),
            ("deletion_clock", &[]),
            ("fetch_session", &[]),
            ("fetch_window", &[]),
            ("fetcher_load", &[]),
            ("log_source", &[]),
            ("missed_records", &[]),
            ("tiering", &[]),
            ("partition", &[]),
            ("log_fate", &[]),
            ("log_start", &[]),
            ("reconcile", &["partition", "tiering"]),
            ("stray_fate", &["log_fate", "reconcile"]),
            ("mirror_source", &["partition"]),
            ("peer_silence", &[]),
            ("purgatory", &[]),
            ("repeats", &[]),
            ("replication_quota", &[]),
            ("usage", &[]),
            ("coordinator", &[]),
            ("share_state", &["coordinator"]),
            ("share", &["share_state"]),
            ("group", &["coordinator"]),
            ("transaction", &["coordinator"]),
            ("lag", &["group"]),
            ("repair", &[]),
        ],
    ),
    (
        "broker/storage/src",
        &[
            ("checkpoints", &[]),
            ("config", &[]),
            ("disk_calls", &[]),
            ("names", &[]),
            ("open_files", &[]),
            ("origin", &[]),
            ("scan", &[]),
            ("timestamp_lookup", &[]),
            ("write_back", &[]),
            ("empty_batches", &[]),
            ("chunk", &["empty_batches", "scan", "timestamp_lookup"]),
            ("descriptors", &["open_files"]),
            ("error", &["names"]),
            ("log_dir", &["checkpoints", "descriptors", "disk_calls", "error", "names", "open_files", "write_back"]),
            ("producer_entry", &["error"]),
            ("validate", &["config", "error", "origin"]),
            ("marks", &["checkpoints"]),
            ("gaps", &["checkpoints"]),
            ("partition_dir", &["checkpoints", "descriptors", "error", "gaps", "log_dir", "marks", "names"]),
            ("read_mode", &["error", "partition_dir"]),
            ("leader_epochs", &["checkpoints", "error", "partition_dir"]),
            ("checked_bytes", &["empty_batches"]),
            ("log_file", &["checked_bytes", "log_dir", "open_files", "partition_dir"]),
            ("producer_snapshot", &["checkpoints", "partition_dir", "producer_entry"]),
            ("txn_index", &["partition_dir", "read_mode"]),
            ("index_file", &["log_file", "partition_dir", "read_mode"]),
            ("producer_state", &["config", "error", "origin", "producer_entry", "txn_index"]),
            ("offset_index", &["index_file", "partition_dir", "read_mode"]),
            ("time_index", &["index_file", "partition_dir", "read_mode"]),
            (
                "segment",
                &[
                    "empty_batches",
                    "error",
                    "index_file",
                    "log_file",
                    "names",
                    "offset_index",
                    "partition_dir",
                    "read_mode",
                    "scan",
                    "time_index",
                    "txn_index",
                ],
            ),
            ("walk", &["error", "leader_epochs", "marks", "partition_dir", "scan"]),
            ("tail", &["checkpoints", "error", "names", "partition_dir", "segment"]),
            (
                "recovery",
                &[
                    "checkpoints",
                    "config",
                    "error",
                    "gaps",
                    "leader_epochs",
                    "log_dir",
                    "marks",
                    "names",
                    "offset_index",
                    "partition_dir",
                    "producer_snapshot",
                    "producer_state",
                    "scan",
                    "segment",
                    "tail",
                    "time_index",
                    "txn_index",
                    "walk",
                ],
            ),
            ("cleaner", &["config", "error", "gaps", "log_file", "names", "partition_dir", "segment", "txn_index"]),
            (
                "files",
                &[
                    "checkpoints",
                    "leader_epochs",
                    "log_dir",
                    "offset_index",
                    "producer_snapshot",
                    "recovery",
                    "scan",
                    "segment",
                    "time_index",
                    "txn_index",
                ],
            ),
            (
                "log",
                &[
                    "checked_bytes",
                    "checkpoints",
                    "chunk",
                    "cleaner",
                    "config",
                    "descriptors",
                    "empty_batches",
                    "error",
                    "files",
                    "gaps",
                    "leader_epochs",
                    "log_dir",
                    "log_file",
                    "marks",
                    "names",
                    "offset_index",
                    "origin",
                    "partition_dir",
                    "producer_entry",
                    "producer_snapshot",
                    "producer_state",
                    "read_mode",
                    "recovery",
                    "segment",
                    "tail",
                    "time_index",
                    "timestamp_lookup",
                    "txn_index",
                    "validate",
                    "walk",
                ],
            ),
            (
                "log_dirs",
                &[
                    "checkpoints",
                    "config",
                    "descriptors",
                    "error",
                    "files",
                    "log",
                    "log_dir",
                    "names",
                    "open_files",
                    "partition_dir",
                    "recovery",
                    "segment",
                    "tail",
                ],
            ),
            (
                "verify",
                &[
                    "checkpoints",
                    "files",
                    "gaps",
                    "leader_epochs",
                    "log_dir",
                    "log_dirs",
                    "marks",
                    "names",
                    "offset_index",
                    "recovery",
                    "segment",
                    "time_index",
                    "txn_index",
                ],
            ),
            ("scrub_checkpoint", &["checkpoints", "error", "log_dir"]),
        ],
    ),
    (
        "controller/src",
        &[
            ("conditions", &[]),
            ("history", &[]),
            ("patient_fs", &[]),
            ("raft", &["conditions", "history"]),
            ("health", &["raft"]),
            ("metrics", &["raft"]),
            ("security", &["raft"]),
            ("quorum", &["raft", "security"]),
            ("decider", &["health", "raft"]),
            ("membership", &["decider", "quorum", "raft", "security"]),
            ("mirrors", &["decider", "raft"]),
            ("balance", &["decider", "raft"]),
            ("grpc", &["conditions", "decider", "history", "membership", "mirrors", "quorum", "raft", "security"]),
            ("listener", &["grpc", "membership", "raft", "security"]),
            (
                "server",
                &[
                    "balance",
                    "decider",
                    "grpc",
                    "health",
                    "listener",
                    "membership",
                    "metrics",
                    "mirrors",
                    "patient_fs",
                    "raft",
                    "security",
                ],
            ),
        ],
    ),
];

/// The names that follow `crate::` in a text, alone or in braces.
fn names_of_this_crate(text: &str) -> BTreeSet<String> {
    let word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut out = BTreeSet::new();
    for path in text.split("crate::").skip(1) {
        let Some(list) = path.strip_prefix('{') else {
            out.insert(word(path));
            continue;
        };
        let mut depth = 1;
        let mut is_next = true;
        for (index, character) in list.char_indices() {
            match character {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth == 1 => is_next = true,
                _ if is_next && !character.is_whitespace() => {
                    out.insert(word(&list[index..]));
                    is_next = false;
                }
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
    }
    out
}

/// What the modules at the top of a crate import of each other.
fn imports(top: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut out: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (path, text) in rust_sources(top) {
        let inside = path.strip_prefix(top).expect("it is in this folder").with_extension("");
        let module = inside.components().next().expect("a name").as_os_str().to_string_lossy().into_owned();
        if !is_test(&path) && !["lib", "main"].contains(&module.as_str()) {
            let lines: Vec<&str> = product_lines(&text).map(|(_, line)| line).collect();
            out.entry(module).or_default().extend(names_of_this_crate(&lines.join("\n")));
        }
    }
    // Items of the crate's root belong to no module.
    let modules: BTreeSet<String> = out.keys().cloned().collect();
    for (module, names) in &mut out {
        names.retain(|name| name != module && modules.contains(name));
    }
    out
}

#[test]
fn modules_import_only_what_the_architecture_allows() {
    let text = "use crate::{one::{A, B}, two};\nfn f(x: crate::three::C) { crate::four() }";
    assert_eq!(names_of_this_crate(text).into_iter().collect::<Vec<_>>(), ["four", "one", "three", "two"]);
    let mut problems = Vec::new();
    for (top, arrows) in ARROWS {
        let mut imports = imports(top);
        for (index, (module, allowed)) in arrows.iter().enumerate() {
            for name in allowed.iter().filter(|name| arrows[index..].iter().any(|(lower, _)| lower == *name)) {
                problems
                    .push(format!("{top}: {module} may not import {name}, which does not stand above it in the table"));
            }
            match imports.remove(*module) {
                Some(found) if found.iter().ne(allowed.iter()) => {
                    problems.push(format!("{top}: {module} imports {found:?}, and the table has {allowed:?}"));
                }
                Some(_) => {}
                None => problems.push(format!("{top}: there is no module {module} any more")),
            }
        }
        problems.extend(imports.keys().map(|module| format!("{top}: the table lacks {module}")));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn the_modules_of_the_replicas_import_in_one_direction() {
    let top = "broker/replica/src";
    let mut imports = imports(top);
    // The files at the top name each other through `super`.
    for (path, text) in rust_sources(top).into_iter().filter(|(path, _)| path.parent() == Some(Path::new(top))) {
        let module = path.file_stem().expect("a name").to_string_lossy().into_owned();
        let lines: Vec<&str> = product_lines(&text).map(|(_, line)| line).collect();
        let mut names = names_of_this_crate(&lines.join("\n").replace("super::", "crate::"));
        names.retain(|name| *name != module && imports.contains_key(name));
        imports.entry(module).and_modify(|known| known.extend(names));
    }
    while let Some(lowest) = imports.iter().find(|(_, names)| names.is_empty()).map(|(module, _)| module.clone()) {
        imports.remove(&lowest);
        imports.values_mut().for_each(|names| _ = names.remove(&lowest));
    }
    assert!(imports.is_empty(), "these modules are part of a cycle, or import one: {imports:?}");
}
