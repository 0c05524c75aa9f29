//! Checks whether one Avro schema can read all data written with another, following "Schema Resolution" in the
//! specification.
//!
//! A reader picks a union's branch by kind and name, so no backtracking is needed, and each pair of types is compared
//! once. A logical type counts as its underlying type, as in Apache's libraries. The exception is one logical type
//! read as another, which gives old data a new meaning. A decimal must also keep its scale and must not lose precision.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{AvroDefinition, AvroKind, AvroRecord, AvroSchema, AvroType, BytesLayout, split_name};
use crate::compatibility::{Findings, Sides, path_to};

pub(crate) fn compare(reader: &AvroSchema, writer: &AvroSchema, findings: &mut Findings) {
    let root = reader.definition(&reader.root).map_or("$", |definition| split_name(&definition.full_name).1);
    let open = VecDeque::from([(&reader.root, &writer.root, root.to_owned())]);
    let mut resolution = Resolution { reader, writer, findings, open, seen: BTreeSet::new() };
    while let Some((read, written, path)) = resolution.open.pop_front() {
        for branch in written.branches() {
            if !resolution.findings.spend(4 + read.branches().len()) {
                return;
            }
            resolution.branch(read, branch, &path);
        }
    }
}

struct Resolution<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    findings: &'a mut Findings,
    /// The pairs that remain to be compared: the reader's type, the writer's type, and their path.
    open: VecDeque<(&'a AvroType, &'a AvroType, String)>,
    seen: BTreeSet<(*const AvroType, *const AvroType)>,
}

impl<'a> Resolution<'a> {
    /// Checks that the type `read` can read `written`, which must not be a union.
    fn branch(&mut self, read: &'a AvroType, written: &'a AvroType, path: &str) {
        let Sides { reader, writer } = self.findings.sides;
        let ranked = read.branches().iter().filter_map(|branch| Some((self.rank(branch, written)?, branch)));
        let Some((_, chosen)) = ranked.min_by_key(|(rank, _)| *rank) else { return self.mismatch(read, written, path) };

        let pair = (self.reader.resolve(chosen), self.writer.resolve(written));
        if !self.seen.insert((pair.0, pair.1)) {
            return;
        }

        match pair {
            (AvroType::Record(read), AvroType::Record(written)) => self.record(read, written, path),
            (AvroType::Array(read), AvroType::Array(written)) => {
                self.open.push_back((read, written, path_to(path, "[]", "")));
            }
            (AvroType::Map(read), AvroType::Map(written)) => {
                self.open.push_back((read, written, path_to(path, ".*", "")));
            }
            (AvroType::Enum(known), AvroType::Enum(symbols)) => {
                self.findings.spend(known.len() + symbols.len());
                let known: BTreeSet<_> = known.iter().collect();
                let default = self.reader.definition(chosen).and_then(|definition| definition.default.as_ref());
                let lacking: Vec<_> = symbols.iter().filter(|it| !known.contains(it)).map(String::as_str).collect();
                if !lacking.is_empty() && !default.is_some_and(|default| known.contains(default)) {
                    let remedy = self.findings.remedy(
                        "keep the symbols, or give the enum a \"default\"",
                        "add symbols only after every reader's enum has a \"default\"",
                    );
                    let lacking = lacking[..lacking.len().min(20)].join(", ");
                    let problem = format_args!("the enum of {reader} lacks {lacking:.200}, which {writer} can write");
                    self.findings.add(path, problem, remedy);
                }
            }
            (read, written) if fixed_size(read) != fixed_size(written) => {
                let [read, written] = [read, written].map(|fixed| fixed_size(fixed).unwrap_or_default());
                let problem = format_args!("{reader} reads {read} bytes, and {writer} writes {written}");
                self.findings.add(path, problem, "keep the size, and add a new field for the other one");
            }
            (
                AvroType::Decimal { precision, scale, .. },
                AvroType::Decimal { precision: digits, scale: written_scale, .. },
            ) if scale != written_scale || precision < digits => self.findings.add(
                path,
                format_args!(
                    "{reader} reads decimal({precision}, {scale}), and {writer} writes decimal({digits}, {written_scale})"
                ),
                "keep the precision and the scale, and add a new field for other ones",
            ),
            (read, written) => {
                if let Some((read, written)) = read.logical_name().zip(written.logical_name())
                    && read != written
                {
                    let problem = format_args!("{reader} reads {read}, and {writer} writes {written}");
                    self.findings.add(path, problem, "keep the logical type, and add a new field for the other one");
                }
            }
        }
    }

    /// Ranks how well `read` matches `written`, neither of which is a union: 0 for an exact match, 1 by alias or
    /// unqualified name, and 2 by promotion. Returns `None` if they do not match.
    fn rank(&self, read: &AvroType, written: &AvroType) -> Option<u8> {
        use AvroKind::{Bytes, Double, Float, Int, Long, String};
        match (self.reader.resolve(read).kind(), self.writer.resolve(written).kind()) {
            (Long | Float | Double, Int) | (Float | Double, Long) | (Double, Float) => Some(2),
            (Bytes, String) | (String, Bytes) => Some(2),
            (read, written) if read != written => None,
            _ => match self.reader.definition(read).zip(self.writer.definition(written)) {
                Some((read, written)) if read.full_name != written.full_name => {
                    answers_to(read, &written.full_name).then_some(1)
                }
                _ => Some(0),
            },
        }
    }

    fn mismatch(&mut self, read: &AvroType, written: &AvroType, path: &str) {
        let Sides { reader, writer } = self.findings.sides;
        let found = self.writer.describe(written);
        let is_renamed = self.reader.resolve(read).kind() == self.writer.resolve(written).kind();
        let alias = format!("keep the name, or add \"aliases\": [\"{}\"] to the type", self.writer.name(written));
        let union = format!("keep the type, or use a union that has {found}");
        let remedy = if is_renamed {
            self.findings.remedy(&alias, "keep the name")
        } else {
            self.findings.remedy(&union, "keep the type, and add a new field for the other one")
        };
        let expected = self.reader.describe(read);
        self.findings.add(path, format_args!("{reader} reads {expected}, and {writer} can write {found}"), remedy);
        self.findings.spend(16);
    }

    fn record(&mut self, read: &'a AvroRecord, written: &'a AvroRecord, path: &str) {
        let Sides { reader, writer } = self.findings.sides;
        self.findings.spend(written.fields.len());
        let by_name: BTreeMap<_, _> = written.fields.iter().map(|field| (&field.name, field)).collect();
        let mut taken = BTreeSet::new();

        for field in &read.fields {
            if !self.findings.spend(4 + field.aliases.len()) {
                return;
            }

            let path = path_to(path, ".", &field.name);
            let names = [&field.name].into_iter().chain(&field.aliases);
            let sources: BTreeMap<_, _> = names.filter_map(|name| by_name.get_key_value(name)).collect();
            match sources.values().next() {
                // Reject ambiguous matches, because libraries differ in whether a name or an alias takes precedence.
                Some(source) if sources.len() > 1 || !taken.insert(&source.name) => {
                    let problem = format_args!("the aliases of {reader} match the fields of {writer} in two ways");
                    self.findings.add(
                        &path,
                        problem,
                        "use no name both for a field and as an alias, or as two aliases",
                    );
                }
                Some(source) => self.open.push_back((&field.schema, &source.schema, path)),
                None if field.default.is_some() => {}
                None => {
                    let remedy = self.findings.remedy(
                        "give the field a default, or list its former name in \"aliases\"",
                        "keep the field, or remove it only after every reader's schema has a default for it",
                    );
                    let problem =
                        format_args!("{reader} has this field without a default, and data of {writer} lacks it");
                    self.findings.add(&path, problem, remedy);
                }
            }
        }
    }
}

fn answers_to(definition: &AvroDefinition, full_name: &str) -> bool {
    let (namespace, name) = split_name(&definition.full_name);
    let (other_namespace, other_name) = split_name(full_name);
    name == other_name
        || (definition.aliases.contains(full_name) && !other_namespace.is_empty())
        || (definition.aliases.contains(other_name) && namespace == other_namespace)
        || (!definition.aliases.is_empty() && definition.aliases.contains(&format!(".{full_name}")))
}

fn fixed_size(schema: &AvroType) -> Option<usize> {
    if let Some(BytesLayout::Fixed(size)) = schema.layout() { Some(size) } else { None }
}
