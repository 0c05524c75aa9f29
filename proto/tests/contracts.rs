//! The contracts stay compatible with those in `released/`, and the admin API documents each of its parts.

use std::collections::BTreeSet;
use std::path::Path;

use protox::file::{File, FileResolver};
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind};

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
    let (name, oneof) = (field.full_name(), oneof.map(|oneof| oneof.name().to_owned()));
    [
        format!("{name} = {}: {:?} {kind} in {oneof:?}", field.number(), field.cardinality()),
        format!("{name} sends its zero: {}", field.supports_presence()),
    ]
}

/// The facts of released files that the present ones lack after this edit.
fn breaks(edit: (&'static str, &'static str)) -> Vec<String> {
    let present = facts(&compile(ROOT, edit));
    let releases = std::fs::read_dir(Path::new(ROOT).join("released")).expect("a directory");
    let released = releases.flat_map(|release| facts(&compile(release.expect("a release").path(), ("", ""))));
    // The messages of version 2 serve version 1. They may detect a missing zero, which the service then accepts.
    let of_v1 = present.iter().filter(|fact| fact.starts_with("odradek.admin.v1") && !fact.ends_with("zero: false"));
    let served = of_v1.map(|fact| fact.replace("admin.v1", "admin.v2"));
    released.chain(served).filter(|fact| !present.contains(fact)).collect()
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
        ("keep_replication_factor = 2", "keep_replication_factor = 3"),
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
        let is_read = ["List", "Describe", "Watch", "Plan", "Quorum"].iter().any(|verb| call.name().starts_with(verb));
        let fields = ["validate_only", "request_id"].map(|field| call.input().get_field_by_name(field).is_some());
        assert_eq!(fields, [!is_read; 2], "{}", call.name());
    }
}
