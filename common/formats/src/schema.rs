//! A schema of any language: its source, the errors of the parsers, and what a registry needs to know of it.
//!
//! Parsing is lenient, because registries hold schemas that are invalid today and whose records must still be read. A new
//! registration passes [`ParsedSchema::validate`] in addition, which tolerates the flaws that Confluent's registry accepts.

use std::collections::BTreeSet;
use std::fmt;

use crate::avro::AvroSchema;
use crate::json::{JsonStyle, JsonValue};
use crate::json_schema::{JsonSchema, RULES_MAX};
use crate::{NAME_BYTES_MAX, ProtobufFile, REFERENCES_MAX, SOURCE_BYTES_MAX, SchemaFrame, TEXT_BYTES_MAX};

/// A schema with more flaws inherits none.
const FLAWS_MAX: usize = 1_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum SchemaLanguage {
    #[default]
    Avro,
    Protobuf,
    /// JSON Schema, in the drafts 4 to 2020-12.
    Json,
}

impl SchemaLanguage {
    pub const ALL: [Self; 3] = [Self::Avro, Self::Protobuf, Self::Json];

    /// The `schemaType` of Confluent's API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|language| language.name().eq_ignore_ascii_case(name))
    }

    /// The language of a JSON text. What both languages allow, such as `{"type": "string"}`, is Avro.
    pub fn of_json(text: &str) -> Self {
        const KEYWORDS: &str = "$schema $id $ref $defs definitions title description properties additionalProperties \
            patternProperties required oneOf anyOf allOf not if enum const format pattern minLength maxLength minimum \
            maximum minItems maxItems uniqueItems prefixItems contains";
        let has_keyword = |json: &JsonValue| KEYWORDS.split(' ').any(|keyword| json.get(keyword).is_some());
        let Ok(root) = JsonValue::parse(text) else { return Self::Avro };
        let mut json = &root;
        while json["type"].as_str() == Some("array") && !has_keyword(json) {
            json = &json["items"];
        }
        let is_json_schema = match json["type"].as_str() {
            Some("object" | "integer" | "number") => true,
            Some("string" | "boolean" | "null" | "array") => has_keyword(json),
            Some(_) => false,
            None => has_keyword(json) || json["type"].as_strings().is_some(),
        };
        if is_json_schema { Self::Json } else { Self::Avro }
    }
}

impl fmt::Display for SchemaLanguage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON Schema",
        })
    }
}

#[derive(Clone, Debug)]
pub struct SchemaSource {
    pub language: SchemaLanguage,
    pub text: String,
    /// The names and texts of all schemas that `text` refers to, also through others. For Protobuf a name is an import's path.
    pub references: Vec<(String, String)>,
}

impl SchemaSource {
    pub(crate) fn check_size(&self) -> Result<(), SchemaError> {
        if self.references.len() > REFERENCES_MAX {
            return Err(SchemaError::TooManyReferences);
        }
        let sizes = self.references.iter().map(|(_, text)| text.len()).chain([self.text.len()]);
        if sizes.clone().any(|size| size > TEXT_BYTES_MAX) || sizes.sum::<usize>() > SOURCE_BYTES_MAX {
            return Err(SchemaError::TooLarge);
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    #[error("it is too large: a schema may have 1 MiB, and 4 MiB with its references")]
    TooLarge,
    #[error("it has more than {REFERENCES_MAX} references, with those of its references")]
    TooManyReferences,
    #[error("it has more than {limit} {what}")]
    TooMany { what: &'static str, limit: usize },
    #[error("it is nested more than {limit} levels deep; define inner types by themselves, and refer to them by name")]
    TooDeep { limit: usize },
    #[error("the name {0:.40}… is longer than {NAME_BYTES_MAX} bytes")]
    LongName(String),
    #[error("it is not JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("{owner:.200} lacks a valid \"{member}\"")]
    Lacks { owner: String, member: &'static str },
    #[error("the type {0:.200} is not defined")]
    UnknownType(String),
    #[error("a union contains a union")]
    NestedUnion,
    /// The schema breaks a rule of its language.
    #[error("{place:.200}: {problem:.400}")]
    Invalid { place: String, problem: String },
    #[error("its reference {name:.200}: {error}")]
    OfReference { name: String, error: Box<Self> },
    /// Only the library's debug format names the line.
    #[error("{:.600}", format!("{:?}", .0))]
    Protobuf(#[from] protox::Error),
    #[error("Protobuf's editions are not supported; write the schema with syntax = \"proto3\" or \"proto2\"")]
    Edition,
    #[error("it imports {0:.200}, which is not among its references")]
    MissingImport(String),
    #[error("the schema defines no message")]
    NoMessage,
    #[error("only a Protobuf schema has messages")]
    NoProtobuf,
    #[error("the schema has no message {name}; its messages are {}", known.join(", "))]
    UnknownMessage { name: String, known: Vec<String> },
}

impl SchemaError {
    pub fn is_too_large(&self) -> bool {
        matches!(self, Self::TooLarge | Self::TooManyReferences | Self::TooMany { .. })
    }

    pub(crate) fn invalid(place: &str, problem: impl Into<String>) -> Self {
        Self::Invalid { place: place.to_owned(), problem: problem.into() }
    }

    pub(crate) fn of_reference(self, name: &str) -> Self {
        Self::OfReference { name: name.to_owned(), error: Box::new(self) }
    }
}

/// The rules of its language that a schema breaks although it can be used, each with its place.
#[derive(Default)]
pub(crate) struct SchemaFlaws {
    /// A new schema may have these only if the version before it has them too.
    refused: Vec<(String, String)>,
    /// The first of those that any schema may have.
    tolerated: Option<(String, String)>,
}

impl SchemaFlaws {
    pub fn note(&mut self, place: &str, problem: fmt::Arguments<'_>) {
        if self.refused.len() <= FLAWS_MAX {
            self.refused.push((format!("{place:.200}"), problem.to_string()));
        }
    }

    pub fn tolerate(&mut self, place: &str, problem: fmt::Arguments<'_>) {
        self.tolerated.get_or_insert_with(|| (place.to_owned(), problem.to_string()));
    }

    fn check(&self, earlier: Option<&Self>) -> Result<(), SchemaError> {
        let earlier = if self.refused.len() <= FLAWS_MAX { earlier } else { None };
        let inherited = BTreeSet::from_iter(earlier.iter().flat_map(|earlier| &earlier.refused));
        let new = self.refused.iter().find(|flaw| !inherited.contains(flaw));
        new.map_or(Ok(()), |(place, problem)| Err(SchemaError::invalid(place, problem)))
    }

    fn first(&self) -> Option<SchemaError> {
        self.refused.first().or(self.tolerated.as_ref()).map(|(place, problem)| SchemaError::invalid(place, problem))
    }
}

pub struct ParsedSchema(pub(crate) SchemaModel);

pub(crate) enum SchemaModel {
    Avro(Box<AvroSchema>),
    Protobuf(ProtobufFile),
    Json(JsonSchema),
}

impl ParsedSchema {
    pub fn parse(source: &SchemaSource) -> Result<Self, SchemaError> {
        Ok(Self(match source.language {
            SchemaLanguage::Avro => SchemaModel::Avro(Box::new(AvroSchema::parse(source)?)),
            SchemaLanguage::Protobuf => SchemaModel::Protobuf(ProtobufFile::parse(source)?),
            SchemaLanguage::Json => SchemaModel::Json(JsonSchema::parse(source, RULES_MAX)?),
        }))
    }

    /// Checks the rules that parsing does not need. References are not checked again.
    pub fn validate(&self) -> Result<(), SchemaError> {
        self.validate_after(None)
    }

    /// As [`Self::validate`], but a flaw passes if the `earlier` version has it too.
    pub fn validate_after(&self, earlier: Option<&Self>) -> Result<(), SchemaError> {
        if let Some(flaws) = self.flaws() {
            flaws.check(earlier.and_then(Self::flaws))?;
        }
        match &self.0 {
            SchemaModel::Avro(schema) => schema.check_definitions()?,
            SchemaModel::Protobuf(file) => file.validate()?,
            SchemaModel::Json(_) => {}
        }
        if self.stored_text(false).len() > TEXT_BYTES_MAX { Err(SchemaError::TooLarge) } else { Ok(()) }
    }

    /// The first rule of its language that the schema breaks, even if a registry tolerates that.
    pub fn flaw(&self) -> Option<SchemaError> {
        self.flaws()?.first().or_else(|| self.invalid_default(None))
    }

    /// The first default of an Avro field that is no value of its type, unless the `earlier` version has it too.
    pub fn invalid_default(&self, earlier: Option<&Self>) -> Option<SchemaError> {
        self.as_avro()?.check_defaults(earlier.and_then(Self::as_avro)).err()
    }

    fn as_avro(&self) -> Option<&AvroSchema> {
        if let SchemaModel::Avro(schema) = &self.0 { Some(&**schema) } else { None }
    }

    fn flaws(&self) -> Option<&SchemaFlaws> {
        match &self.0 {
            SchemaModel::Avro(schema) => Some(&schema.flaws),
            SchemaModel::Protobuf(_) => None,
            SchemaModel::Json(schema) => Some(&schema.flaws),
        }
    }

    pub fn language(&self) -> SchemaLanguage {
        match self.0 {
            SchemaModel::Avro(_) => SchemaLanguage::Avro,
            SchemaModel::Protobuf(_) => SchemaLanguage::Protobuf,
            SchemaModel::Json(_) => SchemaLanguage::Json,
        }
    }

    /// The canonical text, which has no comments and one layout. `normalize` also sorts what has no meaningful order.
    pub fn stored_text(&self, normalize: bool) -> String {
        let style = JsonStyle { is_sorted: normalize, is_key: false };
        match &self.0 {
            SchemaModel::Avro(schema) => schema.text(style),
            SchemaModel::Protobuf(file) => file.stored_text(normalize),
            SchemaModel::Json(schema) => schema.json.text(style),
        }
    }

    /// The second text under which an equal schema may be stored. Only Protobuf's maps have two spellings.
    pub fn other_stored_text(&self, normalize: bool) -> Option<String> {
        if let SchemaModel::Protobuf(file) = &self.0 { file.other_stored_text(normalize) } else { None }
    }

    /// Schemas with equal keys and equal references are equal. A key leaves out what serializers and other registries change
    /// when they print a schema, such as the order of an object's members.
    pub fn equality_key(&self, normalize: bool) -> String {
        let style = JsonStyle { is_sorted: true, is_key: true };
        match &self.0 {
            SchemaModel::Avro(schema) => schema.text(style),
            SchemaModel::Protobuf(file) => file.equality_key(normalize),
            SchemaModel::Json(schema) => schema.json.text(style),
        }
    }

    /// Whether a serializer that sends this schema can use the id of a stored one that has the same references.
    pub fn finds(&self, stored: &Self, normalize: bool) -> bool {
        match (&self.0, &stored.0) {
            (SchemaModel::Protobuf(file), SchemaModel::Protobuf(stored)) if normalize => file.finds_normalized(stored),
            _ => self.language() == stored.language() && self.equality_key(normalize) == stored.equality_key(normalize),
        }
    }

    /// As [`Self::finds`], for a text that another registry has printed. That may have lost a part of what the serializer sent.
    pub fn finds_reprinted(&self, stored: &Self, normalize: bool) -> bool {
        match (&self.0, &stored.0) {
            (SchemaModel::Protobuf(file), SchemaModel::Protobuf(stored)) => file.finds_reprinted(stored, normalize),
            _ => false,
        }
    }

    /// Whether equal schemas may have different stored texts, so that only their [`Self::equality_key`] finds them.
    pub fn keeps_its_layout(&self) -> bool {
        match &self.0 {
            SchemaModel::Avro(_) => false,
            SchemaModel::Protobuf(file) => file.is_lenient(),
            SchemaModel::Json(_) => true,
        }
    }

    /// An Avro schema with the definitions of its references in their places. `None` for the other languages.
    pub fn resolved(&self) -> Option<Result<String, SchemaError>> {
        if let SchemaModel::Avro(schema) = &self.0 { Some(schema.resolved_text()) } else { None }
    }

    /// Protobuf's `FileDescriptorProto` in Base64.
    pub fn serialized(&self) -> Option<String> {
        if let SchemaModel::Protobuf(file) = &self.0 { Some(file.serialized()) } else { None }
    }

    /// The name that the subject name strategies use: Avro's full name, Protobuf's first message, or JSON Schema's title.
    pub fn record_name(&self) -> Option<String> {
        match &self.0 {
            SchemaModel::Avro(schema) => Some(schema.definition(&schema.root)?.full_name.clone()),
            SchemaModel::Protobuf(file) => Some(file.descriptor.messages().next()?.full_name().to_owned()),
            SchemaModel::Json(schema) => schema.json["title"].as_str().map(str::to_owned),
        }
    }

    /// All names that a record can have: each of Protobuf's messages, and each named branch of Avro's union.
    pub fn record_names(&self) -> Vec<String> {
        match &self.0 {
            SchemaModel::Avro(schema) => {
                let named = schema.root.branches().iter().filter_map(|branch| schema.definition(branch));
                named.map(|definition| definition.full_name.clone()).collect()
            }
            SchemaModel::Protobuf(file) => file.messages().map(|message| message.full_name().to_owned()).collect(),
            SchemaModel::Json(_) => self.record_name().into_iter().collect(),
        }
    }

    /// The name of the record in a frame, which for Protobuf follows from its message indexes.
    pub fn record_name_in(&self, frame: SchemaFrame<'_>) -> Option<String> {
        let SchemaModel::Protobuf(file) = &self.0 else { return self.record_name() };
        let (indexes, _) = frame.message_indexes().ok()?;
        let message = file.message_at(&indexes, true).or_else(|| file.message_at(&indexes, false))?;
        Some(message.full_name().to_owned())
    }
}
