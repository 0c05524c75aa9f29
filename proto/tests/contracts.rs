//! The contracts stay compatible with those of release 0.6.0 and later, and the admin API documents each of its parts.
//!
//! `released/VERSION.binpb` has the files of one release, as a `FileDescriptorSet` without comments.
//!
//! A released node skips a field that it does not know. It cannot skip an unknown variant of a `oneof`, which it reads as absent, or
//! an unknown value of an enum. Between nodes and on disk, each of these must wait for a finalized level, and its comment names it.

use std::collections::BTreeSet;
use std::path::Path;

use prost::Message as _;
use protox::file::{File, FileResolver};
use protox::prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, FileDescriptor, Kind};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The files below a directory, with one text replaced in them.
struct EditedFiles {
    dir: std::path::PathBuf,
    edit: (&'static str, &'static str),
}

impl FileResolver for EditedFiles {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let text = std::fs::read_to_string(self.dir.join(name)).map_err(protox::Error::new)?;
        File::from_source(name, &text.replace(self.edit.0, self.edit.1))
    }
}

fn compile(dir: impl AsRef<Path>, edit: (&'static str, &'static str)) -> DescriptorPool {
    let dir = dir.as_ref().to_owned();
    let files = std::fs::read_dir(dir.join("odradek")).expect("a directory");
    let mut compiler = protox::Compiler::with_file_resolver(EditedFiles { dir, edit });
    compiler.include_source_info(true);
    compiler.open_files(files.map(|file| Path::new("odradek").join(file.expect("a file").file_name()))).expect("valid");
    compiler.descriptor_pool()
}

/// Everything that a generated program or a JSON script relies on. A compatible change only adds facts.
fn facts(pool: &DescriptorPool) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    for service in pool.services() {
        facts.extend(service.methods().map(|call| {
            let streams = (call.is_client_streaming(), call.is_server_streaming());
            format!(
                "{}({}) returns {} {streams:?}",
                call.full_name(),
                call.input().full_name(),
                call.output().full_name()
            )
        }));
    }
    for message in pool.all_messages() {
        facts.extend(message.fields().flat_map(|field| field_facts(&field)));
    }
    for values in pool.all_enums() {
        facts.extend(
            values.values().map(|value| format!("{} {} = {}", values.full_name(), value.name(), value.number())),
        );
    }
    facts
}

fn field_facts(field: &FieldDescriptor) -> [String; 2] {
    let kind = match field.kind() {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(values) => values.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    let oneof = field.containing_oneof().filter(|_| !field.field_descriptor_proto().proto3_optional());
    let name = field.full_name();
    let oneof = oneof.map(|oneof| oneof.name().to_owned());
    [
        format!("{name} = {}: {:?} {kind} in {oneof:?}", field.number(), field.cardinality()),
        format!("{name} sends its zero: {}", field.supports_presence()),
    ]
}

fn releases() -> Vec<DescriptorPool> {
    let files = std::fs::read_dir(Path::new(ROOT).join("released")).expect("a directory");
    let sets = files.map(|file| std::fs::read(file.expect("a release").path()).expect("a file"));
    let releases = Vec::from_iter(sets.map(|set| DescriptorPool::decode(&set[..]).expect("a descriptor set")));
    assert!(!releases.is_empty());
    releases
}

/// With `ODRADEK_RECORD_RELEASE=VERSION`, this test also records the present files as that release.
#[test]
fn a_descriptor_set_keeps_all_that_the_checks_need() {
    let present = compile(ROOT, ("", ""));
    let file =
        present.file_descriptor_protos().map(|file| FileDescriptorProto { source_code_info: None, ..file.clone() });
    let set = FileDescriptorSet { file: file.collect() }.encode_to_vec();

    let recorded = DescriptorPool::decode(&set[..]).expect("a descriptor set");
    assert_eq!(facts(&recorded), facts(&present));
    let names = |pool| Vec::from_iter(alternatives(pool).into_iter().map(|found| (found.of, found.name)));
    assert_eq!(names(&recorded), names(&present));
    assert_eq!(reused(&present, std::slice::from_ref(&recorded)), [""; 0]);
    assert_eq!(reused(&recorded, std::slice::from_ref(&present)), [""; 0]);

    if let Ok(version) = std::env::var("ODRADEK_RECORD_RELEASE") {
        std::fs::write(format!("{ROOT}/released/{version}.binpb"), set).expect("written");
    }
}

/// The facts of released files that the present ones lack after this edit.
fn breaks(edit: (&'static str, &'static str)) -> Vec<String> {
    let present = facts(&compile(ROOT, edit));
    let released = releases().into_iter().flat_map(|release| facts(&release));
    // Release 0.6.0 was the last one to serve version 1 of the admin API.
    released.filter(|fact| !fact.starts_with("odradek.admin.v1.") && !present.contains(fact)).collect()
}

#[test]
fn programs_built_from_released_files_keep_working() {
    assert_eq!(breaks(("", "")), [""; 0]);
}

#[test]
fn each_kind_of_breaking_change_is_noticed() {
    for edit in [
        ("rpc ListBrokers(", "rpc GetBrokers("),
        ("returns (ListTopicsResponse)", "returns (stream ListTopicsResponse)"),
        ("bool keep_replication_factor = 2;", ""),
        ("keep_replication_factor = 2", "keep_replication_factor = 99"),
        ("keep_replication_factor", "keep_factor"),
        ("int64 high_watermark", "sint64 high_watermark"),
        ("repeated int32 waits_for", "int32 waits_for"),
        ("optional int64 committed", "int64 committed"),
        ("optional int32 level = 2", "optional int32 level = 9"),
        ("int64 next_offset", "optional int64 next_offset"),
        ("SHIFT = 5", "SHIFT = 9"),
        ("odradek.raft.v1", "odradek.raft.v2"),
    ] {
        assert!(!breaks(edit).is_empty(), "{edit:?}");
    }
    assert_eq!(breaks(("int32 undone = 1;", "int32 undone = 1; bool added = 99;")), [""; 0]);
}

/// One variant of a `oneof`, or one value of an enum.
struct Alternative {
    /// The full name of the `oneof` or the enum.
    of: String,
    name: String,
    /// Whether its comment names the level from which it is written.
    names_level: bool,
}

/// The alternatives in the messages between nodes and on disk, in the order of their files.
fn alternatives(pool: &DescriptorPool) -> Vec<Alternative> {
    let alternative = |of: &str, name: &str, file: FileDescriptor, path: &[i32]| {
        let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
        let comment = locations.find(|location| location.path == path).map_or("", |found| found.leading_comments());
        let comment = comment.to_lowercase().replace('`', "").split_whitespace().collect::<Vec<_>>().join(" ");
        let is_named =
            |words| comment.split(words).skip(1).any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
        Alternative {
            of: of.to_owned(),
            name: name.to_owned(),
            names_level: ["record level ", "kraft.version "].into_iter().any(is_named),
        }
    };
    let mut found = Vec::new();
    for message in pool.all_messages() {
        for oneof in message.oneofs() {
            let fields = oneof.fields().filter(|field| !field.field_descriptor_proto().proto3_optional());
            found.extend(
                fields.map(|field| alternative(oneof.full_name(), field.name(), field.parent_file(), field.path())),
            );
        }
    }
    for values in pool.all_enums() {
        found.extend(
            values
                .values()
                .map(|value| alternative(values.full_name(), value.name(), value.parent_file(), value.path())),
        );
    }
    found.retain(|alternative| !alternative.of.starts_with("odradek.admin."));
    found
}

/// The new alternatives that a released node may receive and misread. A comment also covers the new alternatives below it.
fn misread(present: &DescriptorPool, releases: &[DescriptorPool]) -> Vec<String> {
    let released: Vec<Alternative> = releases.iter().flat_map(alternatives).collect();
    let mut guarded = BTreeSet::new();
    let mut misread = Vec::new();
    for Alternative { of, name, names_level } in alternatives(present) {
        let mut known = released.iter().filter(|known| known.of == of).peekable();
        if known.peek().is_none() || known.any(|known| known.name == name) {
            continue;
        }
        if names_level {
            guarded.insert(of);
        } else if !guarded.contains(&of) {
            misread.push(format!("{of}: {name} is new; write it only from a finalized level on, and name `record level N` or `kraft.version N` in its comment"));
        }
    }
    misread
}

/// The numbers that a release has reserved, and that the present files do not reserve. An older node may still send them.
fn reused(present: &DescriptorPool, releases: &[DescriptorPool]) -> Vec<String> {
    let reserved = |pool: &DescriptorPool| {
        let mut numbers = BTreeSet::new();
        for message in pool.all_messages() {
            numbers
                .extend(message.reserved_ranges().flatten().map(|number| format!("{} {number}", message.full_name())));
        }
        for values in pool.all_enums() {
            numbers.extend(values.reserved_ranges().flatten().map(|number| format!("{} {number}", values.full_name())));
        }
        numbers
    };
    let kept = reserved(present);
    releases.iter().flat_map(reserved).filter(|number| !kept.contains(number)).collect()
}

#[test]
fn released_nodes_misread_no_message() {
    let present = compile(ROOT, ("", ""));
    let releases = releases();
    assert_eq!([misread(&present, &releases), reused(&present, &releases)].concat(), [""; 0]);
}

#[test]
fn each_change_that_a_released_node_would_misread_is_noticed() {
    // The present files stand for the last release, so that no comment of theirs covers an edit.
    let released = [compile(ROOT, ("", ""))];
    let problems = |edit| misread(&compile(ROOT, edit), &released).len();
    let kind = "TopicRecord topic = 1;";
    let state = "enum LeaderRecoveryState {\n";
    assert_eq!(problems((kind, "TopicRecord topic = 1;\n ClusterRecord added = 99;")), 1);
    assert_eq!(problems((kind, "TopicRecord topic = 1;\n // A record level.\n ClusterRecord added = 99;")), 1);
    assert_eq!(problems((kind, "TopicRecord topic = 1;\n // Record level 9.\n bool one = 98;\n bool two = 99;")), 0);
    assert_eq!(problems(("oneof payload {", "oneof payload { bool added = 99;")), 1);
    assert_eq!(problems(("oneof payload {", "oneof payload {\n // From `kraft.version` 2.\n bool added = 99;")), 0);
    assert_eq!(problems((state, "enum LeaderRecoveryState { option allow_alias = true; ADDED = 0;\n")), 1);
    assert_eq!(
        problems(("message TopicRecord {", "message TopicRecord { oneof added { bool one = 98; } bool two = 99;")),
        0
    );

    let reserving = [compile(ROOT, ("message TopicRecord {", "message TopicRecord { reserved 99;"))];
    assert_eq!(reused(&released[0], &reserving), ["odradek.metadata.v1.TopicRecord 99"]);
    // A field that takes the number of another one, or moves into a `oneof`.
    for edit in [
        (
            "string cluster_id = 1;\n}\n\nmessage RegisterControllerRecord",
            "string other = 1;\n}\n\nmessage RegisterControllerRecord",
        ),
        ("uint32 format_version = 1;", "oneof moved { uint32 format_version = 1; }"),
    ] {
        assert!(!breaks(edit).is_empty(), "{edit:?}");
    }
}

#[test]
fn every_call_and_field_of_the_admin_api_has_a_comment() {
    let lines: Vec<&str> = include_str!("../odradek/admin.proto").lines().collect();
    let is_bare = |pair: &&[&str]| pair[1].starts_with("  ") && !pair.iter().any(|line| line.starts_with("  //"));
    assert_eq!(Vec::from_iter(lines.windows(2).filter(is_bare).map(|pair| pair[1])), [""; 0]);
}

#[test]
fn every_change_has_a_dry_run_and_a_request_id() {
    let service = compile(ROOT, ("", "")).get_service_by_name("odradek.admin.v2.AdminService").expect("the service");
    for call in service.methods() {
        let is_read = ["List", "Describe", "Watch", "Plan", "Quorum", "Export", "Verify"]
            .iter()
            .any(|verb| call.name().starts_with(verb));
        let fields = ["validate_only", "request_id"].map(|field| call.input().get_field_by_name(field).is_some());
        assert_eq!(fields, [!is_read; 2], "{}", call.name());
    }
}
