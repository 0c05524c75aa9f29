//! Compiles the contracts with protox, so that no `protoc` has to be installed, keeps the descriptors for gRPC
//! reflection, and implements `AdminCall` for each request of the admin API.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Write;

use prost::Message;
use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

const FILES: [&str; 4] =
    ["odradek/metadata.proto", "odradek/broker.proto", "odradek/raft.proto", "odradek/admin.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(FILES, ["."])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    std::fs::write(out.join("calls.rs"), calls(&DescriptorPool::from_file_descriptor_set(descriptors.clone())?)?)?;
    tonic_prost_build::configure()
        .bytes(".odradek.raft.v1")
        .bytes(".odradek.metadata.v1.ForwardedOutcome")
        .bytes(".odradek.metadata.v1.ChangeList")
        .bytes(".odradek.broker.v1.ForwardRequest")
        .bytes(".odradek.broker.v1.ForwardResponse")
        .skip_debug([".odradek.metadata.v1.ScramCredentialRecord", ".odradek.admin.v2.SetUserPasswordRequest"])
        .skip_debug([".odradek.metadata.v1.MirrorSecret", ".odradek.admin.v2.MirrorSourceSettings"])
        // Box these rare variants, which would otherwise make every `Record` larger.
        .boxed(".odradek.metadata.v1.Record.kind.mirror")
        .boxed(".odradek.metadata.v1.Record.kind.loss")
        // Equal requests must have equal encodings, and the log must not depend on the order of a hash table.
        .btree_map(".odradek.admin.v2")
        .btree_map(".odradek.metadata.v1")
        .generate_default_stubs(true)
        .compile_fds(descriptors)?;
    tonic_prost_build::configure().compile_fds(protox::compile(["otlp/metrics.proto"], ["."])?)?;
    println!("cargo:rerun-if-changed=odradek");
    println!("cargo:rerun-if-changed=otlp");
    Ok(())
}

/// The accessors of the fields that many requests share.
const ACCESSORS: [(&str, &str); 3] = [
    ("validate_only", "fn is_dry_run(&self) -> bool { self.validate_only }"),
    ("request_id", "fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }"),
    (
        "min_metadata_offset",
        "fn min_offset_mut(&mut self) -> Option<&mut Option<i64>> { Some(&mut self.min_metadata_offset) }",
    ),
];

/// The request fields that the audit trail shows for a change. No field of these names may hold a secret.
const SUBJECTS: [&str; 12] = [
    "name",
    "new_name",
    "topic",
    "topic_id",
    "group",
    "groups",
    "transactional_ids",
    "broker_id",
    "controller_id",
    "user",
    "principal",
    "resource_name",
];
/// The depth to which nested messages are searched.
const DEPTH_MAX: usize = 4;

/// Generates statements that pass the string and int32 fields with these names to `found`, from the message `it` and
/// from those within it. Maps and oneofs are skipped.
fn visits(message: &MessageDescriptor, names: &[&str], depth: usize) -> String {
    let mut code = String::new();
    for field in message.fields().filter(|field| !field.is_map() && depth < DEPTH_MAX) {
        let name = field.name();
        let is_optional = field.field_descriptor_proto().proto3_optional();
        let visit = match field.kind() {
            _ if field.containing_oneof().is_some() && !is_optional => continue,
            Kind::Message(inner) => visits(&inner, names, depth + 1),
            Kind::String | Kind::Int32 if names.contains(&name) => format!("found({name:?}, it);"),
            _ => continue,
        };
        if visit.is_empty() {
            continue;
        }
        code += &if field.is_list() {
            format!("for it in &it.r#{name} {{ {visit} }}\n")
        } else if field.supports_presence() {
            format!("if let Some(it) = &it.r#{name} {{ {visit} }}\n")
        } else {
            format!("{{ let it = &it.r#{name}; {visit} }}\n")
        };
    }
    code
}

/// Generates a method that passes a message's fields to `found`, or nothing if `body` is empty.
fn visitor(head: &str, value: &str, body: &str) -> String {
    if body.is_empty() {
        return String::new();
    }
    format!(
        "#[allow(clippy::all)]\nfn {head}, found: &mut dyn FnMut(&'static str, &dyn Display)) {{\nlet it = {value};\n{body}}}"
    )
}

fn calls(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let service = pool.get_service_by_name("odradek.admin.v2.AdminService").ok_or("the admin service is missing")?;
    let mut code = String::new();
    let mut messages = BTreeSet::new();
    for method in service.methods() {
        let request = method.input();
        let response = method.output();
        messages.extend([request.name().to_owned(), response.name().to_owned()]);
        let is_change = request.get_field_by_name("request_id").is_some();

        writeln!(code, "impl AdminRequest for crate::admin::{} {{", request.name())?;
        writeln!(code, "fn method(&self) -> &'static str {{ Self::METHOD }}")?;
        for (_, accessor) in ACCESSORS.iter().filter(|(field, _)| request.get_field_by_name(field).is_some()) {
            writeln!(code, "{accessor}")?;
        }
        if is_change {
            code += &visitor("visit_subjects(&self", "self", &visits(&request, &SUBJECTS, 0));
        }
        writeln!(code, "}}")?;

        writeln!(code, "impl AdminCall for crate::admin::{} {{", request.name())?;
        writeln!(code, "type Response = crate::admin::{};", response.name())?;
        writeln!(code, "const METHOD: &str = {:?};", method.name())?;
        writeln!(code, "fn offset_mut(response: &mut Self::Response) -> &mut i64 {{ &mut response.metadata_offset }}")?;
        if is_change {
            code += &visitor("visit_errors(response: &Self::Response", "response", &visits(&response, &["error"], 0));
        }
        writeln!(code, "}}")?;
    }
    for message in messages {
        writeln!(code, "impl AdminMessage for crate::admin::{message} {{")?;
        writeln!(code, "fn encoded(&self) -> Vec<u8> {{ prost::Message::encode_to_vec(self) }}")?;
        writeln!(code, "fn decoded(bytes: &[u8]) -> Result<Self, Status> {{")?;
        writeln!(code, "prost::Message::decode(bytes).map_err(undecodable)\n}}\n}}")?;
    }
    Ok(code)
}
