//! Parses an Avro schema into the types that the decoders, the encoders and the compatibility check use.
//!
//! Schema registries store schemas that Avro's specification forbids, and producers and consumers still work with them.
//! This parser therefore accepts invalid names and defaults, comments, repeated definitions, and unions with duplicate
//! branches, and does not fail on such flaws. An invalid logical type is treated as its underlying type, as the
//! specification requires.

mod defaults;
mod resolution;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

pub(crate) use self::resolution::compare;
use crate::schema::SchemaFlaws;
use crate::{JsonValue, NAME_BYTES_MAX, SchemaError, SchemaSource};

const DAY_NANOSECONDS: i128 = 86_400_000_000_000;
const NAME_RULE: &str = "use letters, digits and _, and do not begin with a digit";

pub enum AvroType {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Bytes(BytesLayout),
    Enum(Vec<String>),
    Array(Box<Self>),
    Map(Box<Self>),
    /// Invariant: no branch is a union.
    Union(Vec<Self>),
    Record(AvroRecord),
    /// A date or a timestamp, with the length of its unit in nanoseconds.
    Time(i128, TimeStyle),
    /// `time-millis`, which is an `int`.
    TimeMillis,
    /// `time-micros`, which is a `long`.
    TimeMicros,
    UuidText,
    Uuid(BytesLayout),
    Decimal {
        precision: usize,
        scale: usize,
        layout: BytesLayout,
    },
    BigDecimal,
    /// An index into the schema's named types.
    Named(usize),
}

#[derive(Clone, Copy, Hash)]
pub enum BytesLayout {
    /// The length precedes the bytes.
    Sized,
    Fixed(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TimeStyle {
    Date,
    Utc,
    Local,
}

pub struct AvroRecord {
    pub name: String,
    pub fields: Vec<AvroField>,
}

pub struct AvroField {
    pub name: String,
    pub schema: AvroType,
    /// The field's default, which has not been validated against its type.
    pub default: Option<JsonValue>,
    aliases: Vec<String>,
}

/// The kind of an Avro type, without its name, its contents or its logical type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AvroKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Bytes,
    Fixed,
    Enum,
    Array,
    Map,
    Union,
    Record,
}

impl AvroKind {
    fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Fixed => "fixed",
            Self::Enum => "enum",
            Self::Array => "array",
            Self::Map => "map",
            Self::Union => "union",
            Self::Record => "record",
        }
    }
}

impl AvroType {
    /// Returns the byte layout if the underlying type is `bytes` or `fixed`.
    pub fn layout(&self) -> Option<BytesLayout> {
        match self {
            Self::Bytes(layout) | Self::Uuid(layout) | Self::Decimal { layout, .. } => Some(*layout),
            Self::BigDecimal => Some(BytesLayout::Sized),
            _ => None,
        }
    }

    /// Returns the branches of a union, or the type itself if it is not a union.
    pub(crate) fn branches(&self) -> &[Self] {
        if let Self::Union(branches) = self { branches } else { std::slice::from_ref(self) }
    }

    /// Describes the logical type. Equal bytes mean different values in two types with different descriptions.
    fn logical_name(&self) -> Option<&'static str> {
        Some(match self {
            Self::Time(_, TimeStyle::Date) => "date",
            Self::Time(1, TimeStyle::Utc) => "timestamp-nanos",
            Self::Time(1000, TimeStyle::Utc) => "timestamp-micros",
            Self::Time(_, TimeStyle::Utc) => "timestamp-millis",
            Self::Time(1, TimeStyle::Local) => "local-timestamp-nanos",
            Self::Time(1000, TimeStyle::Local) => "local-timestamp-micros",
            Self::Time(_, TimeStyle::Local) => "local-timestamp-millis",
            Self::TimeMillis => "time-millis",
            Self::TimeMicros => "time-micros",
            Self::UuidText => "uuid as text",
            Self::Uuid(_) => "uuid as bytes",
            Self::Decimal { .. } => "decimal",
            Self::BigDecimal => "big-decimal",
            _ => return None,
        })
    }

    /// Returns the underlying kind. Resolve a `Named` type first, because it would be reported as `Null`.
    fn kind(&self) -> AvroKind {
        match self {
            Self::Null | Self::Named(_) => AvroKind::Null,
            Self::Boolean => AvroKind::Boolean,
            Self::Int | Self::TimeMillis | Self::Time(_, TimeStyle::Date) => AvroKind::Int,
            Self::Long | Self::TimeMicros | Self::Time(..) => AvroKind::Long,
            Self::Float => AvroKind::Float,
            Self::Double => AvroKind::Double,
            Self::String | Self::UuidText => AvroKind::String,
            Self::Enum(_) => AvroKind::Enum,
            Self::Array(_) => AvroKind::Array,
            Self::Map(_) => AvroKind::Map,
            Self::Union(_) => AvroKind::Union,
            Self::Record(_) => AvroKind::Record,
            Self::Bytes(_) | Self::Uuid(_) | Self::Decimal { .. } | Self::BigDecimal => match self.layout() {
                Some(BytesLayout::Fixed(_)) => AvroKind::Fixed,
                _ => AvroKind::Bytes,
            },
        }
    }
}

/// The attributes that only named types have, which are records, enums and fixed types.
pub(crate) struct AvroDefinition {
    pub full_name: String,
    /// The type's aliases as written in the schema, with or without a namespace.
    aliases: BTreeSet<String>,
    /// For an enum, the symbol that a reader substitutes for an unknown one.
    default: Option<String>,
}

pub struct AvroSchema {
    pub root: AvroType,
    /// The table that `AvroType::Named` indexes. An entry is either a definition or, for a use of a name, a `Named`
    /// that points to the definition.
    named: Vec<AvroType>,
    /// The number of leading entries in `named` that come from the schema's own text rather than its references.
    own_count: usize,
    /// The attributes of each named type, by its index in `named`.
    definitions: BTreeMap<usize, AvroDefinition>,
    json: JsonValue,
    /// The JSON of the referenced schemas.
    referenced: Vec<JsonValue>,
    pub(crate) flaws: SchemaFlaws,
}

impl AvroSchema {
    /// Parses a schema together with its references, which may come in any order.
    pub fn parse(source: &SchemaSource) -> Result<Self, SchemaError> {
        source.check_size()?;
        let json = JsonValue::parse(&source.text)?;
        let mut parser = AvroParser::default();
        let root = parser.parse(&json, &Rc::default())?;
        let own_count = parser.named.len();
        let mut flaws = std::mem::take(&mut parser.flaws);

        let mut referenced = Vec::new();
        for (name, text) in &source.references {
            let parsed = JsonValue::parse(text).and_then(|json| parser.parse(&json, &Rc::default()).map(|_| json));
            referenced.push(parsed.map_err(|error| error.of_reference(name))?);
        }

        // Resolve the uses of names last, because a definition may come later or from any reference.
        for NameUse { index, name, namespace, was_defined } in parser.uses {
            let full_name = full_name(&name, &namespace);
            let definition = parser.indexes.get(&full_name).or_else(|| parser.indexes.get(&name));
            let definition = *definition.ok_or(SchemaError::UnknownType(full_name))?;
            if !was_defined && definition < own_count {
                flaws.note(&name, format_args!("the type is used before its definition; define it at its first use"));
            }
            parser.named[index] = AvroType::Named(definition);
        }

        Ok(Self { root, named: parser.named, own_count, definitions: parser.definitions, json, referenced, flaws })
    }

    pub(crate) fn check_definitions(&self) -> Result<(), SchemaError> {
        let mut outlines = BTreeMap::new();
        for (index, AvroDefinition { full_name, .. }) in &self.definitions {
            let outline = self.outline(&self.named[*index]);
            if outlines.insert(full_name, outline).is_some_and(|other| other != outline) {
                let problem =
                    "the schema and its references define this type in two ways; use one version of it in all";
                return Err(SchemaError::invalid(full_name, problem));
            }
        }
        Ok(())
    }

    /// Returns a hash of a type's structure, in which nested named types contribute only their names.
    fn outline(&self, schema: &AvroType) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.name(schema).hash(&mut hasher);
        match schema {
            AvroType::Record(record) => {
                record.fields.iter().for_each(|field| (&field.name, self.outline(&field.schema)).hash(&mut hasher));
            }
            AvroType::Union(branches) => branches.iter().for_each(|branch| self.outline(branch).hash(&mut hasher)),
            AvroType::Array(inner) | AvroType::Map(inner) => self.outline(inner).hash(&mut hasher),
            AvroType::Enum(symbols) => symbols.hash(&mut hasher),
            other => other.layout().hash(&mut hasher),
        }
        hasher.finish()
    }

    /// Returns the definition that a `Named` type refers to. Other types are returned unchanged.
    #[inline]
    pub fn resolve<'s>(&'s self, mut schema: &'s AvroType) -> &'s AvroType {
        while let AvroType::Named(index) = schema {
            schema = &self.named[*index];
        }
        schema
    }

    pub(crate) fn definition(&self, schema: &AvroType) -> Option<&AvroDefinition> {
        let AvroType::Named(index) = schema else { return None };
        self.definitions.get(index).or_else(|| self.definition(&self.named[*index]))
    }

    /// Returns the name of a union branch in Avro's JSON encoding: the full name of a named type, or else the
    /// underlying type's name.
    pub fn name(&self, schema: &AvroType) -> &str {
        self.definition(schema).map_or(schema.kind().name(), |definition| &definition.full_name)
    }

    fn describe(&self, schema: &AvroType) -> String {
        match (schema, self.definition(schema)) {
            (AvroType::Union(branches), _) => {
                let names: Vec<_> = branches.iter().take(8).map(|branch| self.name(branch)).collect();
                format!("union [{}{}]", names.join(", "), if branches.len() > names.len() { ", …" } else { "" })
            }
            (_, Some(definition)) => format!("{} {}", self.resolve(schema).kind().name(), definition.full_name),
            (_, None) => schema.kind().name().to_owned(),
        }
    }
}

#[derive(Default)]
struct AvroParser {
    named: Vec<AvroType>,
    definitions: BTreeMap<usize, AvroDefinition>,
    /// The index in `named` of the first completed definition of each full name.
    indexes: BTreeMap<String, usize>,
    /// The full names whose definitions have been started, including those that are still being parsed.
    begun: BTreeSet<String>,
    uses: Vec<NameUse>,
    flaws: SchemaFlaws,
}

struct NameUse {
    /// The entry of `named` to fill in.
    index: usize,
    name: String,
    namespace: Rc<str>,
    was_defined: bool,
}

type Parsed = Result<AvroType, SchemaError>;

impl AvroParser {
    /// Parses one type. The recursion is bounded, because the JSON parser limits the nesting depth.
    fn parse(&mut self, json: &JsonValue, namespace: &Rc<str>) -> Parsed {
        let plain = match (json, &json["type"]) {
            (JsonValue::String(name), _) => self.by_name(name, namespace),
            (JsonValue::Array(branches), _) => self.union(branches, namespace)?,
            (_, JsonValue::Null) => return Err(lacks(json, "type")),
            (_, inner) => match inner.as_str() {
                Some(kind @ ("record" | "error" | "enum" | "fixed")) => return self.define(kind, json, namespace),
                Some("array") => AvroType::Array(Box::new(self.member(json, "items", namespace)?)),
                Some("map") => AvroType::Map(Box::new(self.member(json, "values", namespace)?)),
                Some(name) => self.by_name(name, namespace),
                None => {
                    let problem = format_args!("{json:.60} wraps a type; write the inner type in its place");
                    self.flaws.note("\"type\"", problem);
                    self.parse(inner, namespace)?
                }
            },
        };
        Ok(logical(json, &plain).unwrap_or(plain))
    }

    fn member(&mut self, json: &JsonValue, member: &'static str, namespace: &Rc<str>) -> Parsed {
        self.parse(json.get(member).ok_or_else(|| lacks(json, member))?, namespace)
    }

    fn union(&mut self, branches: &[JsonValue], namespace: &Rc<str>) -> Parsed {
        let mut names = BTreeSet::new();
        let mut parsed = Vec::with_capacity(branches.len());
        for json in branches {
            let branch = self.parse(json, namespace)?;
            let name = match &branch {
                AvroType::Union(_) => return Err(SchemaError::NestedUnion),
                AvroType::Named(index) => match self.definitions.get(index) {
                    Some(definition) => definition.full_name.clone(),
                    None => full_name(json.as_str().or(json["type"].as_str()).unwrap_or_default(), namespace),
                },
                other => other.kind().name().to_owned(),
            };
            if let Some(name) = names.replace(name) {
                self.flaws.note(&name, format_args!("a union has this type twice; remove one"));
            }
            parsed.push(branch);
        }
        Ok(AvroType::Union(parsed))
    }

    fn by_name(&mut self, name: &str, namespace: &Rc<str>) -> AvroType {
        primitive(name).unwrap_or_else(|| {
            let was_defined = self.begun.contains(&full_name(name, namespace)) || self.begun.contains(name);
            let index = self.named.len();
            self.uses.push(NameUse { index, name: name.to_owned(), namespace: namespace.clone(), was_defined });
            self.add(AvroType::Null)
        })
    }

    fn define(&mut self, kind: &str, json: &JsonValue, namespace: &str) -> Parsed {
        let full_name = name_of(json, namespace).ok_or_else(|| lacks(json, "name"))?;
        self.begin(&full_name)?;
        let (namespace, name) = split_name(&full_name);
        let default = json["default"].as_str();
        if kind == "fixed" && json["size"].as_str().is_some() {
            self.flaws.note(name, format_args!("\"size\" must be a number without quotes"));
        }

        let plain = match kind {
            "enum" => {
                let symbols = json["symbols"].as_strings().ok_or_else(|| lacks(json, "symbols"))?;
                self.check_names(name, "symbol", symbols.iter().copied());
                if let Some(default) = default.filter(|default| !symbols.contains(default)) {
                    self.flaws.note(name, format_args!("the default {default:.60} is not among the symbols"));
                }
                AvroType::Enum(symbols.into_iter().map(str::to_owned).collect())
            }
            "fixed" => AvroType::Bytes(BytesLayout::Fixed(count(&json["size"]).ok_or_else(|| lacks(json, "size"))?)),
            _ => {
                let namespace = Rc::from(namespace);
                let listed = json["fields"].as_array().ok_or_else(|| lacks(json, "fields"))?;
                let mut fields = Vec::with_capacity(listed.len());
                for field in listed {
                    fields.push(self.field(field, &namespace)?);
                }
                self.check_names(name, "field", fields.iter().map(|field| field.name.as_str()));
                self.check_aliases(name, &fields);
                AvroType::Record(AvroRecord { name: name.to_owned(), fields })
            }
        };

        let aliases = self.aliases(json, name).into_iter().collect();
        self.indexes.entry(full_name.clone()).or_insert(self.named.len());
        let definition = AvroDefinition { full_name, aliases, default: default.map(str::to_owned) };
        self.definitions.insert(self.named.len(), definition);
        Ok(self.add(logical(json, &plain).unwrap_or(plain)))
    }

    fn begin(&mut self, full_name: &str) -> Result<(), SchemaError> {
        if full_name.len() > NAME_BYTES_MAX {
            return Err(SchemaError::LongName(full_name.to_owned()));
        }
        let (namespace, name) = split_name(full_name);
        // Connectors derive namespaces from host and topic names. Most libraries accept a hyphen there, and some accept
        // anything.
        let is_part = |part: &str| is_name(&format!("_{}", part.replace('-', "_")));
        if !is_name(name) || primitive(name).is_some() {
            self.flaws.note(full_name, format_args!("this is not a valid type name; {NAME_RULE}"));
        } else if !namespace.split('.').all(is_part) {
            self.flaws.tolerate(full_name, format_args!("this is not a valid namespace; {NAME_RULE}"));
        }
        if !self.begun.insert(full_name.to_owned()) {
            self.flaws.note(full_name, format_args!("the type is defined twice; write only its name the second time"));
        }
        Ok(())
    }

    fn field(&mut self, json: &JsonValue, namespace: &Rc<str>) -> Result<AvroField, SchemaError> {
        let name = json["name"].as_str().ok_or_else(|| lacks(json, "name"))?.to_owned();
        let is_order = |text: &str| ["ascending", "descending", "ignore"].contains(&text.to_lowercase().as_str());
        if json.get("order").is_some_and(|order| !order.as_str().is_some_and(is_order)) {
            self.flaws.note(&name, format_args!("\"order\" must be ascending, descending or ignore"));
        }
        let aliases = self.aliases(json, &name);
        let schema = self.member(json, "type", namespace)?;
        Ok(AvroField { name, schema, default: json.get("default").cloned(), aliases })
    }

    fn aliases(&mut self, json: &JsonValue, owner: &str) -> Vec<String> {
        let aliases = json.get("aliases").map_or(Some(Vec::new()), JsonValue::as_strings);
        if aliases.is_none() {
            self.flaws.note(owner, format_args!("\"aliases\" must be a list of names"));
        }
        aliases.into_iter().flatten().map(str::to_owned).collect()
    }

    /// Records a flaw if a field's alias is the name of another field. A reader renames the writer's fields by its
    /// aliases, so such a record could not read its own data.
    fn check_aliases(&mut self, owner: &str, fields: &[AvroField]) {
        let names: BTreeSet<_> = fields.iter().map(|field| &field.name).collect();
        for field in fields {
            if let Some(alias) = field.aliases.iter().find(|alias| **alias != field.name && names.contains(alias)) {
                self.flaws.note(owner, format_args!("the alias {alias:.60} is the name of another field; remove it"));
            }
        }
    }

    fn check_names<'a>(&mut self, owner: &str, what: &str, names: impl Iterator<Item = &'a str>) {
        let mut seen = BTreeSet::new();
        for name in names {
            if !is_name(name) {
                self.flaws.note(owner, format_args!("\"{name:.60}\" is not a valid name for a {what}; {NAME_RULE}"));
            }
            if !seen.insert(name) {
                self.flaws.note(owner, format_args!("it has the {what} {name:.60} twice; remove or rename one"));
            }
        }
    }

    fn add(&mut self, schema: AvroType) -> AvroType {
        self.named.push(schema);
        AvroType::Named(self.named.len() - 1)
    }
}

fn primitive(name: &str) -> Option<AvroType> {
    Some(match name {
        "null" => AvroType::Null,
        "boolean" => AvroType::Boolean,
        "int" => AvroType::Int,
        "long" => AvroType::Long,
        "float" => AvroType::Float,
        "double" => AvroType::Double,
        "string" => AvroType::String,
        "bytes" => AvroType::Bytes(BytesLayout::Sized),
        _ => return None,
    })
}

fn is_built_in(name: &str) -> bool {
    primitive(name).is_some() || ["record", "error", "enum", "fixed", "array", "map"].contains(&name)
}

fn logical(json: &JsonValue, plain: &AvroType) -> Option<AvroType> {
    Some(match (json["logicalType"].as_str()?, plain) {
        ("date", AvroType::Int) => AvroType::Time(DAY_NANOSECONDS, TimeStyle::Date),
        ("time-millis", AvroType::Int) => AvroType::TimeMillis,
        ("time-micros", AvroType::Long) => AvroType::TimeMicros,
        ("timestamp-millis", AvroType::Long) => AvroType::Time(1_000_000, TimeStyle::Utc),
        ("timestamp-micros", AvroType::Long) => AvroType::Time(1000, TimeStyle::Utc),
        ("timestamp-nanos", AvroType::Long) => AvroType::Time(1, TimeStyle::Utc),
        ("local-timestamp-millis", AvroType::Long) => AvroType::Time(1_000_000, TimeStyle::Local),
        ("local-timestamp-micros", AvroType::Long) => AvroType::Time(1000, TimeStyle::Local),
        ("local-timestamp-nanos", AvroType::Long) => AvroType::Time(1, TimeStyle::Local),
        ("uuid", AvroType::String) => AvroType::UuidText,
        ("uuid", AvroType::Bytes(layout @ (BytesLayout::Sized | BytesLayout::Fixed(16)))) => AvroType::Uuid(*layout),
        ("big-decimal", AvroType::Bytes(BytesLayout::Sized)) => AvroType::BigDecimal,
        ("decimal", AvroType::Bytes(layout)) => {
            let precision = count(&json["precision"]).filter(|precision| *precision > 0)?;
            let scale = json.get("scale").map_or(Some(0), count).filter(|scale| *scale <= precision)?;
            AvroType::Decimal { precision, scale, layout: *layout }
        }
        _ => return None,
    })
}

/// Parses a non-negative integer. A string is accepted too, because some generators put numbers in quotes.
fn count(json: &JsonValue) -> Option<usize> {
    if let JsonValue::Number(text) | JsonValue::String(text) = json { text.parse().ok() } else { None }
}

/// Returns true if `name` is a valid Avro name. Like the Java library, this accepts the letters of all scripts.
fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_numeric()) && name.chars().all(|it| it.is_alphanumeric() || it == '_')
}

/// Returns the full name of the type that `json` defines within the enclosing `namespace`.
fn name_of(json: &JsonValue, namespace: &str) -> Option<String> {
    Some(full_name(json["name"].as_str()?, json["namespace"].as_str().unwrap_or(namespace)))
}

fn full_name(name: &str, namespace: &str) -> String {
    let full = if name.contains('.') { name.to_owned() } else { format!("{namespace}.{name}") };
    full.trim_start_matches('.').to_owned()
}

fn split_name(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

fn lacks(json: &JsonValue, member: &'static str) -> SchemaError {
    let owner = json["name"].as_str().map_or_else(|| format!("{json:.60}"), str::to_owned);
    SchemaError::Lacks { owner, member }
}
