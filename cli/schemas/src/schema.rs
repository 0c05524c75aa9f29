//! A compiled Avro, Protobuf or JSON schema, which decodes data to JSON and encodes JSON as data.

use std::sync::{Arc, LazyLock, OnceLock};

use md5::{Digest, Md5};
use odradek_formats::avro::{AvroSchema, AvroType, BytesLayout};
use odradek_formats::{JsonValidator, ParsedSchema, SchemaFrame};
use serde_json::value::RawValue;

use super::input::{ByteInput, write_zigzag};
use super::protobuf_schema::ProtobufSchema;
use super::{
    ContentFormat, EncodeError, Malformed, SchemaError, SchemaLanguage, SchemaSource, UnionStyle, avro, avro_encoder,
    is_json, protobuf,
};

pub struct Schema {
    compiled: CompiledSchema,
    source: Arc<SchemaSource>,
    identity: Arc<OnceLock<SchemaIdentity>>,
}

enum CompiledSchema {
    Avro(Box<AvroSchema>),
    Protobuf(ProtobufSchema),
    /// A JSON Schema. Its data is already JSON, so only encoding needs the schema, and compiles it.
    Json(OnceLock<Box<Result<JsonValidator, SchemaError>>>),
}

struct SchemaIdentity {
    fingerprint: String,
    record_name: Option<String>,
}

impl Schema {
    /// Compiles a schema. For Protobuf, `message` selects the message type of unframed data, and defaults to the file's
    /// first message.
    pub fn compile(source: &SchemaSource, message: Option<&str>) -> Result<Self, SchemaError> {
        let compiled = match source.language {
            SchemaLanguage::Avro => CompiledSchema::Avro(Box::new(AvroSchema::parse(source)?)),
            SchemaLanguage::Protobuf => CompiledSchema::Protobuf(ProtobufSchema::compile(source)?),
            SchemaLanguage::Json => CompiledSchema::Json(OnceLock::new()),
        };
        let schema = Self { compiled, source: Arc::new(source.clone()), identity: Arc::default() };
        match message {
            Some(name) => schema.select(name),
            None => Ok(schema),
        }
    }

    /// Returns the same Protobuf schema with another message type selected.
    pub(super) fn select(&self, message: &str) -> Result<Self, SchemaError> {
        let CompiledSchema::Protobuf(schema) = &self.compiled else { return Err(SchemaError::NoProtobuf) };
        let compiled = CompiledSchema::Protobuf(schema.select(message)?);
        Ok(Self { compiled, source: self.source.clone(), identity: self.identity.clone() })
    }

    /// Returns this schema with each message selected that may be an event type. Empty unless it is Protobuf.
    pub(super) fn event_messages(&self) -> Vec<Arc<Self>> {
        let CompiledSchema::Protobuf(schema) = &self.compiled else { return Vec::new() };
        schema
            .independent_messages()
            .filter_map(|message| self.select(message.full_name()).ok())
            .map(Arc::new)
            .collect()
    }

    /// Returns a hash that identifies the schema in any schema registry, whatever its ID and its layout there.
    pub fn fingerprint(&self) -> &str {
        &self.identity().fingerprint
    }

    /// Returns the name of what this schema encodes: the Protobuf message, the Avro type, or the JSON Schema's title.
    pub fn name(&self) -> Option<&str> {
        self.message().or_else(|| self.identity().record_name.as_deref())
    }

    /// Returns true if this schema has a name, and `name` is neither that nor one of its Avro aliases.
    pub(super) fn is_other_than(&self, name: &str) -> bool {
        let Some(own) = self.name() else { return false };
        let namespace = own.rfind('.').map_or("", |dot| &own[..=dot]);
        let json: serde_json::Value = serde_json::from_str(&self.source.text).unwrap_or_default();
        let mut aliases = json["aliases"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str);
        own != name
            && !aliases
                .any(|alias| alias.trim_start_matches('.') == name || name.strip_prefix(namespace) == Some(alias))
    }

    fn identity(&self) -> &SchemaIdentity {
        self.identity.get_or_init(|| {
            let source = &*self.source;
            let parsed = ParsedSchema::parse(source).ok();
            let mut hash = Md5::new();
            hash.update(source.language.name());
            hash.update(parsed.as_ref().map_or_else(|| source.text.clone(), |parsed| parsed.equality_key(false)));
            // A decoder does not fetch the references of a JSON Schema.
            if source.language != SchemaLanguage::Json {
                source
                    .references
                    .iter()
                    .flat_map(|(_, text)| text.split_whitespace())
                    .for_each(|word| hash.update(word));
            }
            let fingerprint = hash.finalize().iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte));
            SchemaIdentity {
                fingerprint: format!("{fingerprint:016x}"),
                record_name: parsed.and_then(|parsed| parsed.record_name()),
            }
        })
    }

    /// Returns the full name of the Protobuf message type that `frame` names.
    pub(super) fn message_in(&self, frame: SchemaFrame<'_>) -> Option<String> {
        let CompiledSchema::Protobuf(schema) = &self.compiled else { return None };
        schema.open(frame).ok().map(|(message, _)| message.layout.descriptor.full_name().to_owned())
    }

    /// Returns the full name of the Protobuf message type used to encode new records.
    pub fn message(&self) -> Option<&str> {
        if let CompiledSchema::Protobuf(schema) = &self.compiled { Some(schema.message.full_name()) } else { None }
    }

    /// Returns true if `text`, which failed to encode as JSON, should be tried as an unquoted string. That applies only
    /// to Avro, and not to what may be a mistyped object or list for a branch of a union.
    pub fn may_be_string(&self, text: &str) -> bool {
        let CompiledSchema::Avro(schema) = &self.compiled else { return false };
        let AvroType::Union(branches) = &schema.root else { return true };
        let is_structure =
            |it| matches!(schema.resolve(it), AvroType::Record(_) | AvroType::Map(_) | AvroType::Array(_));
        !text.trim_start().starts_with(['{', '[']) || !branches.iter().any(is_structure)
    }

    /// Returns the JSON Schema that accepts everything.
    pub(super) fn json() -> &'static Self {
        static ANY: LazyLock<Schema> = LazyLock::new(|| {
            let source = SchemaSource { language: SchemaLanguage::Json, text: "{}".to_owned(), references: Vec::new() };
            Schema::compile(&source, None).expect("a JSON Schema is compiled later")
        });
        &ANY
    }

    pub fn format(&self) -> ContentFormat {
        match self.compiled {
            CompiledSchema::Avro(_) => ContentFormat::Avro,
            CompiledSchema::Protobuf(_) => ContentFormat::Protobuf,
            CompiledSchema::Json(_) => ContentFormat::Json,
        }
    }

    pub fn decode(&self, bytes: &[u8]) -> Result<String, Malformed> {
        self.decode_as(bytes, UnionStyle::Readable)
    }

    pub(super) fn decode_as(&self, bytes: &[u8], style: UnionStyle) -> Result<String, Malformed> {
        match &self.compiled {
            CompiledSchema::Avro(schema) => avro::decode(schema, bytes, style),
            CompiledSchema::Protobuf(schema) => protobuf::decode(Some(schema.selected()), bytes),
            CompiledSchema::Json(_) => {
                let json = std::str::from_utf8(bytes).ok().filter(|text| is_json(text));
                json.map(str::to_owned).ok_or("the syntax is invalid")
            }
        }
    }

    /// Returns false if the data only happens to begin like this schema's ID.
    pub fn reads(&self, frame: SchemaFrame<'_>) -> bool {
        self.decode_framed(frame, UnionStyle::Readable).is_ok()
    }

    pub fn decode_framed(&self, frame: SchemaFrame<'_>, style: UnionStyle) -> Result<String, Malformed> {
        match &self.compiled {
            CompiledSchema::Protobuf(schema) => {
                let (message, data) = schema.open(frame)?;
                protobuf::decode(Some(message), data)
            }
            CompiledSchema::Avro(schema) if omits_length(schema) => {
                let mut sized = Vec::new();
                write_zigzag(&mut sized, frame.body.len() as i64);
                sized.extend_from_slice(frame.body);
                self.decode_as(&sized, style)
            }
            _ => self.decode_as(frame.body, style),
        }
    }

    /// Encodes JSON of the form that `decode` returns. If `id` is given, the result has Confluent's framing.
    pub fn encode(&self, text: &str, id: Option<u32>) -> Result<Vec<u8>, EncodeError> {
        let check_syntax = || serde_json::from_str::<&RawValue>(text).map(drop);
        // The encoders check the syntax of an object while they split it, which saves a pass over valid input.
        let json = text.trim_ascii();
        if !json.starts_with('{') || self.format() == ContentFormat::Json {
            check_syntax()?;
        }

        let mut out = Vec::with_capacity(text.len() / 2 + 16);
        if let Some(id) = id {
            out.push(0);
            out.extend(id.to_be_bytes());
        }
        let start = out.len();
        let encoded = match &self.compiled {
            CompiledSchema::Avro(schema) => avro_encoder::encode(schema, json, &mut out),
            CompiledSchema::Protobuf(schema) => schema.encode(json, id.is_some(), &mut out),
            CompiledSchema::Json(validator) => {
                let validator = validator.get_or_init(|| Box::new(JsonValidator::compile(&self.source)));
                let invalid = |error: &SchemaError| EncodeError::InvalidSchema { reason: error.to_string() };
                (**validator).as_ref().map_err(invalid)?.validate(json)?;
                out.extend_from_slice(text.as_bytes());
                Ok(())
            }
        };
        if let Err(error) = encoded {
            check_syntax()?;
            return Err(error);
        }

        if id.is_some() && matches!(&self.compiled, CompiledSchema::Avro(schema) if omits_length(schema)) {
            let mut data = ByteInput(&out[start..]);
            data.zigzag().expect("bytes begin with their length");
            let data_start = out.len() - data.0.len();
            out.drain(start..data_start);
        }
        Ok(out)
    }
}

/// Returns true if the whole schema is `bytes`. Confluent's serializers then write the bytes without their length.
fn omits_length(schema: &AvroSchema) -> bool {
    matches!(schema.resolve(&schema.root).layout(), Some(BytesLayout::Sized))
}
