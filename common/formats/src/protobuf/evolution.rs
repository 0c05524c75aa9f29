//! Decides whether one Protobuf file reads all data of another, by the rules that Protobuf and Confluent document.
//!
//! Fields are matched by number, and messages by name. A record may be of any message, so none may disappear. A message may
//! move: a record names it by its position in the schema that wrote the record.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};

use crate::ProtobufFile;
use crate::compatibility::{Findings, Sides, path_to};

pub(crate) fn compare(reader: &ProtobufFile, writer: &ProtobufFile, findings: &mut Findings) {
    let sides = findings.sides;
    let [read, written] = [reader, writer].map(|file| file.descriptor.package_name());
    if read != written {
        let problem =
            format_args!("{} has the package \"{read}\", and {} has \"{written}\"", sides.reader, sides.writer);
        findings.add("package", problem, "keep the package, which is a part of each message's name");
    }
    let mut evolution = Evolution { findings, open: Vec::new(), seen: BTreeSet::new() };
    for message in writer.messages() {
        let name = local_name(&message);
        let full_name = if read.is_empty() { name.to_owned() } else { format!("{read}.{name}") };
        match reader.descriptor.parent_pool().get_message_by_name(&full_name) {
            Some(counterpart) => evolution.open.push((counterpart, message)),
            None => {
                let remedy = evolution.findings.remedy(
                    "keep the message, even if no field uses it",
                    "define new messages in an imported file, or use the level BACKWARD",
                );
                let problem = format_args!("{} lacks this message, which {} can write", sides.reader, sides.writer);
                evolution.findings.add(name, problem, remedy);
            }
        }
        while let Some((read, written)) = evolution.open.pop() {
            evolution.message(&read, &written);
        }
    }
}

struct Evolution<'a> {
    findings: &'a mut Findings,
    /// The reader's message and the writer's.
    open: Vec<(MessageDescriptor, MessageDescriptor)>,
    seen: BTreeSet<(String, String)>,
}

impl Evolution<'_> {
    fn message(&mut self, read: &MessageDescriptor, written: &MessageDescriptor) {
        let Sides { reader, writer } = self.findings.sides;
        if !self.seen.insert((read.full_name().to_owned(), written.full_name().to_owned()))
            || !self.findings.spend(4 * (1 + read.fields().len() + written.fields().len()))
        {
            return;
        }
        // The first field of each of the reader's oneofs that the writer has.
        let mut firsts = BTreeMap::new();
        for field in read.fields() {
            let path = path_to(local_name(read), ".", field.name());
            let source = written.get_field(field.number());
            if field.is_required() && !source.as_ref().is_some_and(FieldDescriptor::is_required) {
                let remedy = self.findings.remedy("make the field optional", "keep the field, and keep it required");
                self.findings.add(
                    &path,
                    format_args!("{reader} requires this field, and {writer} can omit it"),
                    remedy,
                );
            }
            let Some(source) = source else { continue };
            self.field(&field, &source, &path);
            let Some(oneof) = oneof_of(&field) else { continue };
            let first = firsts.entry(oneof.name().to_owned()).or_insert_with(|| source.clone());
            if *first != source && oneof_of(first).is_none_or(|shared| oneof_of(&source) != Some(shared)) {
                let [oneof, first] = [oneof.name(), first.name()];
                let problem = format_args!(
                    "{reader} has this field in the oneof {oneof} with {first}, and {writer} can set both"
                );
                self.findings.add(&path, problem, "move no field into or out of a oneof that has other fields");
            }
        }
        let oneofs: BTreeSet<_> = read.oneofs().map(|oneof| oneof.name().to_owned()).collect();
        for field in written.fields().filter(|field| read.get_field(field.number()).is_none()) {
            if let Some(oneof) = oneof_of(&field).filter(|oneof| oneofs.contains(oneof.name())) {
                let remedy = self
                    .findings
                    .remedy("keep the field", "add the field outside the oneof, or use the level BACKWARD");
                let problem =
                    format_args!("{reader} lacks this field, and would take the oneof {} for unset", oneof.name());
                self.findings.add(&path_to(local_name(written), ".", field.name()), problem, remedy);
            }
        }
    }

    fn field(&mut self, read: &FieldDescriptor, written: &FieldDescriptor, path: &str) {
        let Sides { reader, writer } = self.findings.sides;
        let is_repeated = |field: &FieldDescriptor| field.cardinality() == Cardinality::Repeated;
        let fits = match (read.kind(), written.kind()) {
            (Kind::Message(inner), Kind::Message(source)) => {
                let is_map = inner.is_map_entry() || source.is_map_entry();
                let is_same = inner.full_name() == source.full_name()
                    || own_name(&inner, read).is_some_and(|name| own_name(&source, written) == Some(name));
                let fits = (is_map || is_same) && read.is_group() == written.is_group();
                if fits {
                    self.open.push((inner, source));
                }
                fits
            }
            // A list of numbers may be packed, which a single number cannot be.
            (kind, source) => {
                encoding(&kind) == encoding(&source)
                    && (is_repeated(read) == is_repeated(written) || encoding(&kind) == Kind::Bytes)
            }
        };
        if !fits {
            let [expected, found] =
                [read, written].map(|it| format!("{}{:?}", if is_repeated(it) { "repeated " } else { "" }, it.kind()));
            let problem =
                format_args!("{reader} reads field {} as {expected}, and {writer} writes {found}", read.number());
            self.findings.add(path, problem, "keep the type, and give a field of the other type a new number");
        }
    }
}

/// One type stands for all that can be read as each other.
fn encoding(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other.clone(),
    }
}

fn oneof_of(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

/// The name of a field's message, if that is in the field's own file. A changed package is reported once.
fn own_name<'a>(message: &'a MessageDescriptor, field: &FieldDescriptor) -> Option<&'a str> {
    (message.parent_file() == field.parent_file() && field.parent_file().name() == super::ROOT_FILE)
        .then(|| local_name(message))
}

/// The name without the package.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}
