//! Detects the format of a record's key or value, and turns it into readable text.
//!
//! This module does not fetch schemas. It returns [`MissingSchema`], and the caller adds that schema to
//! [`RegistrySchemas`].

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use odradek_formats::{RecordPart, SchemaFrame};
use serde_json::value::RawValue;

use crate::internal::InternalTopic;
use crate::{Malformed, Schema, SchemaId, UnionStyle, json_input, message_pack, protobuf};

/// An eight-byte integer key usually looks as if it began with a schema ID. After this many failed schema lookups, such
/// keys trigger no further lookups.
const GUESSES_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ContentFormat {
    /// The format is detected from the bytes and the available schemas.
    #[default]
    Automatic,
    Json,
    Avro,
    Protobuf,
    MessagePack,
    /// Big-endian, as Kafka's `IntegerSerializer` writes it.
    Int32,
    Int64,
    /// A record of an internal topic, such as `__consumer_offsets`.
    Internal,
    Text,
    Bytes,
}

impl ContentFormat {
    /// The formats that a user can choose.
    pub const ALL: [Self; 9] = [
        Self::Automatic,
        Self::Json,
        Self::Avro,
        Self::Protobuf,
        Self::MessagePack,
        Self::Int32,
        Self::Int64,
        Self::Text,
        Self::Bytes,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Automatic => "auto",
            Self::Json => "JSON",
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::MessagePack => "MessagePack",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Internal => "Kafka",
            Self::Text => "text",
            Self::Bytes => "bytes",
        }
    }
}

/// What the caller must add to [`RegistrySchemas`] before decoding again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingSchema {
    Id(SchemaId),
    /// A key begins like a schema ID, and only the topic's other keys show whether it is one.
    OfKeys,
}

/// The schemas that have been requested from the schema registry, each with the schema or the reason why it is
/// unavailable.
#[derive(Clone, Default)]
pub struct RegistrySchemas {
    pub by_id: BTreeMap<SchemaId, Result<Arc<Schema>, Arc<str>>>,
    pub others: OtherSchemas,
    /// The number of schemas in `by_id` that a working schema registry has not provided.
    pub failures: usize,
    /// The IDs in `by_id` of which the schema registry has said that they do not exist.
    pub absent: BTreeSet<SchemaId>,
    /// The reader's topic, until its keys have been sampled.
    pub unsampled_topic: Option<String>,
    /// The length of the topic's keys, if they are binary data without a schema, such as integers or UUIDs.
    pub bare_key_length: Option<usize>,
}

/// What to do about a schema ID that has not been requested yet.
#[derive(Clone, Default)]
pub enum OtherSchemas {
    #[default]
    NoRegistry,
    Request,
    /// The schema registry cannot be used, for this reason.
    Unusable(Arc<str>),
    TooMany,
}

/// The reason why a key or value could not be decoded, and is shown as its raw bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecodeProblem {
    /// The bytes appear to name a schema ID, but no schema registry is configured.
    NoRegistry {
        id: SchemaId,
    },
    Unavailable {
        id: SchemaId,
        reason: Arc<str>,
    },
    /// The chosen format needs a schema, and there is none.
    NoSchema(ContentFormat),
    Malformed(ContentFormat, Malformed),
}

impl DecodeProblem {
    /// Returns the schema ID that the content names, if the problem is that this schema is unavailable.
    fn id(&self) -> Option<SchemaId> {
        match self {
            Self::NoRegistry { id } | Self::Unavailable { id, .. } => Some(*id),
            Self::NoSchema(_) | Self::Malformed(..) => None,
        }
    }
}

/// A record's key or value, with its decoded form if it has one.
#[derive(Clone, Debug)]
pub struct Content<'a> {
    pub raw: &'a [u8],
    /// The content decoded to JSON. If that JSON is a single string, this is the string without its quotes.
    decoded: Option<String>,
    /// True if `decoded` is such a string.
    pub(crate) is_string: bool,
    format: ContentFormat,
    pub schema_id: Option<SchemaId>,
    pub problem: Option<DecodeProblem>,
}

impl<'a> Content<'a> {
    #[inline]
    pub fn plain(raw: &'a [u8]) -> Self {
        Self { raw, decoded: None, is_string: false, format: ContentFormat::Automatic, schema_id: None, problem: None }
    }

    fn of(raw: &'a [u8], format: ContentFormat, json: Result<String, Malformed>) -> Self {
        let json = match json {
            Ok(json) => json,
            Err(reason) => return Self::undecoded(raw, DecodeProblem::Malformed(format, reason)),
        };
        // Stored JSON keeps a string's escapes, whose spelling could not be restored.
        let is_lossless = |text: &Cow<'_, str>| format != ContentFormat::Json || text.len() + 2 == json.len();
        let string = json_input::string(&json).filter(is_lossless).map(Cow::into_owned);
        Self { is_string: string.is_some(), decoded: Some(string.unwrap_or(json)), format, ..Self::plain(raw) }
    }

    fn undecoded(raw: &'a [u8], problem: DecodeProblem) -> Self {
        Self { problem: Some(problem), ..Self::plain(raw) }
    }

    /// Returns the bytes that filters and queries operate on: the decoded text if there is one, and otherwise the raw
    /// bytes.
    #[inline]
    pub fn readable(&self) -> &[u8] {
        self.decoded.as_ref().map_or(self.raw, String::as_bytes)
    }

    /// Returns the schema ID that the content names, whether or not that schema is available. Returns `None` if the
    /// content was read without any schema, for example as an integer.
    pub fn named_schema(&self) -> Option<SchemaId> {
        self.schema_id.or_else(|| self.problem.as_ref()?.id())
    }

    pub fn is_decoded(&self) -> bool {
        self.decoded.is_some()
    }

    pub(crate) fn decoded_format(&self) -> Option<ContentFormat> {
        self.is_decoded().then_some(self.format)
    }

    pub fn into_decoded(self) -> Option<String> {
        self.decoded
    }

    /// Returns the format to display, which is never `Automatic`, and the text to show. The text is `None` for `Bytes`.
    pub fn display(&self) -> (ContentFormat, Option<Cow<'_, str>>) {
        match (self.format, &self.decoded) {
            (format, Some(text)) => (format, Some(text.into())),
            (ContentFormat::Bytes, _) => (ContentFormat::Bytes, None),
            (ContentFormat::Text, _) => (ContentFormat::Text, Some(String::from_utf8_lossy(self.raw))),
            _ => match std::str::from_utf8(self.raw) {
                Ok(text) if is_json(text) => (ContentFormat::Json, Some(text.into())),
                Ok(text) if !self.raw.iter().any(is_binary) => (ContentFormat::Text, Some(text.into())),
                _ => (ContentFormat::Bytes, None),
            },
        }
    }
}

/// Returns true if `raw` is UTF-8 without the control characters that only binary data has.
pub fn is_text(raw: &[u8]) -> bool {
    !raw.iter().any(is_binary) && std::str::from_utf8(raw).is_ok()
}

pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok()
}

fn is_binary(byte: &u8) -> bool {
    matches!(byte, 0..=8 | 14..=26 | 28..=31)
}

/// Decodes the keys or the values of a topic.
#[derive(Clone, Default)]
pub struct ContentDecoder {
    pub part: RecordPart,
    pub format: ContentFormat,
    /// The schema that the user has provided in a file.
    pub schema: Option<Arc<Schema>>,
    pub internal: Option<InternalTopic>,
    pub unions: UnionStyle,
    /// The integer key that a search asks for. Its bytes are read as that integer, even if a schema could decode them.
    pub sought_key: Option<i64>,
}

type Decoded<'a> = Result<Content<'a>, MissingSchema>;

impl ContentDecoder {
    /// Returns the decoder for a search that asks for the decoded `key`.
    pub fn seeking(self, key: Option<&[u8]>) -> Self {
        Self { sought_key: key.and_then(|key| str::from_utf8(key).ok()?.parse().ok()), ..self }
    }

    /// Decodes `raw`, the key or value of a record that has this `key` and these `headers`. If neither a format nor a
    /// schema applies, plain text and JSON are returned without being copied or validated.
    #[inline]
    pub fn decode<'a, 'h>(
        &self,
        raw: &'a [u8],
        key: Option<&[u8]>,
        headers: impl Iterator<Item = (&'h [u8], Option<&'h [u8]>)>,
        registry: &RegistrySchemas,
    ) -> Decoded<'a> {
        let format = self.format;
        let json = match (format, self.internal) {
            (ContentFormat::Text | ContentFormat::Bytes, _) => return Ok(Content { format, ..Content::plain(raw) }),
            (ContentFormat::MessagePack, _) => message_pack::decode(raw),
            (ContentFormat::Int32 | ContentFormat::Int64, _) => integer(raw, format),
            (ContentFormat::Automatic, Some(topic)) => {
                return Ok(Content::of(raw, ContentFormat::Internal, topic.decode_part(self.part, key, raw)));
            }
            _ => {
                return match SchemaFrame::in_headers(self.part, raw, headers) {
                    Some(frame) => self.decode_framed(raw, frame, registry),
                    None if self.is_plain(raw) => Ok(Content::plain(raw)),
                    None => self.decode_binary(raw, registry),
                };
            }
        };
        Ok(Content::of(raw, format, json))
    }

    /// Returns true if `raw` is plain text or JSON, which [`Self::decode`] would return unchanged.
    #[inline]
    pub fn keeps<'h>(&self, raw: &[u8], headers: impl Iterator<Item = (&'h [u8], Option<&'h [u8]>)>) -> bool {
        self.internal.is_none() && self.is_plain(raw) && SchemaFrame::in_headers(self.part, raw, headers).is_none()
    }

    #[inline]
    fn is_plain(&self, raw: &[u8]) -> bool {
        self.format == ContentFormat::Automatic
            && self.schema.is_none()
            && !matches!(raw.first(), Some(0 | 0x80..))
            && self.integer_format(raw).is_none()
    }

    /// Returns the integer format for a key of four or eight bytes that is not text. Returns `None` if the user has
    /// chosen a format or a schema file.
    #[inline]
    fn integer_format(&self, raw: &[u8]) -> Option<ContentFormat> {
        let format = match (self.part, self.format, raw.len()) {
            (RecordPart::Key, ContentFormat::Automatic, 4) => ContentFormat::Int32,
            (RecordPart::Key, ContentFormat::Automatic, 8) => ContentFormat::Int64,
            _ => return None,
        };
        (self.schema.is_none() && !is_text(raw)).then_some(format)
    }

    fn file(&self) -> Option<&Schema> {
        self.schema.as_deref().filter(|schema| [ContentFormat::Automatic, schema.format()].contains(&self.format))
    }

    /// Tries the schema file first, and then the schema ID in the content's prefix. That order matters because unframed
    /// Avro may also begin with a zero byte.
    fn decode_binary<'a>(&self, raw: &'a [u8], registry: &RegistrySchemas) -> Decoded<'a> {
        let unframed = self.file().map(|schema| Content::of(raw, schema.format(), schema.decode_as(raw, self.unions)));
        let integer_format = self.integer_format(raw);
        let is_worth_asking = |frame: &SchemaFrame<'_>| {
            integer_format.is_none() || registry.failures < GUESSES_MAX || registry.by_id.contains_key(&frame.id)
        };
        let frame = SchemaFrame::in_prefix(raw).filter(|_| !unframed.as_ref().is_some_and(Content::is_decoded));
        let is_guess = self.part == RecordPart::Key && self.format == ContentFormat::Automatic && self.schema.is_none();
        if is_guess && frame.is_some() && registry.unsampled_topic.is_some() {
            return Err(MissingSchema::OfKeys);
        }
        let is_sought = self.sought_key.is_some_and(|key| raw == key.to_be_bytes());
        let is_bare = is_guess && (is_sought || registry.bare_key_length == Some(raw.len()));
        let content = match frame.filter(|frame| !is_bare && is_worth_asking(frame)) {
            Some(frame) => self.decode_framed(raw, frame, registry)?,
            None => unframed.unwrap_or_else(|| self.without_schema(raw)),
        };
        // Unless the schema registry says that there is no such schema, a key that seems to name one may well do so.
        let is_unknown =
            matches!(&content.problem, Some(DecodeProblem::Unavailable { id, .. }) if !registry.absent.contains(id));
        Ok(match integer_format {
            Some(format) if !content.is_decoded() && !is_unknown => Content::of(raw, format, integer(raw, format)),
            _ => content,
        })
    }

    /// Decodes content that names a schema ID. If the schema registry's schema is unavailable, it tries the schema file
    /// or, if the chosen format is Protobuf or JSON, decoding without a schema.
    fn decode_framed<'a>(&self, raw: &'a [u8], frame: SchemaFrame<'_>, registry: &RegistrySchemas) -> Decoded<'a> {
        let id = frame.id;
        let framed = |schema: &Schema| Content {
            schema_id: Some(id),
            ..Content::of(raw, schema.format(), schema.decode_framed(frame, self.unions))
        };

        let problem = match (registry.by_id.get(&id), &registry.others) {
            (Some(Ok(schema)), _) => return Ok(framed(schema)),
            (None, OtherSchemas::Request) => return Err(MissingSchema::Id(id)),
            (None, OtherSchemas::NoRegistry) => DecodeProblem::NoRegistry { id },
            (None, OtherSchemas::TooMany) => {
                DecodeProblem::Unavailable { id, reason: "the records name too many unknown schemas".into() }
            }
            (Some(Err(reason)), _) | (None, OtherSchemas::Unusable(reason)) => {
                DecodeProblem::Unavailable { id, reason: reason.clone() }
            }
        };

        let guessed = match (self.file(), self.format) {
            (Some(schema), _) => Some(framed(schema)),
            (None, ContentFormat::Protobuf) => {
                let json = frame.message_indexes().and_then(|(_, data)| protobuf::decode(None, data));
                Some(Content::of(raw, self.format, json))
            }
            (None, ContentFormat::Json) => Some(framed(Schema::json())),
            _ => None,
        };
        Ok(guessed.filter(Content::is_decoded).unwrap_or_else(|| Content::undecoded(raw, problem)))
    }

    fn without_schema<'a>(&self, raw: &'a [u8]) -> Content<'a> {
        match (self.format, raw.first()) {
            (ContentFormat::Avro, _) => Content::undecoded(raw, DecodeProblem::NoSchema(self.format)),
            (ContentFormat::Protobuf, _) => Content::of(raw, self.format, protobuf::decode(None, raw)),
            (ContentFormat::Json, _) => Content::of(raw, self.format, Schema::json().decode(raw)),
            // Content that parses completely as a MessagePack map or array is rarely anything else.
            (_, Some(0x81..=0x8f | 0x91..=0x9f | 0xdc..=0xdf)) => match message_pack::decode(raw) {
                Ok(json) => Content::of(raw, ContentFormat::MessagePack, Ok(json)),
                Err(_) => Content::plain(raw),
            },
            _ => Content::plain(raw),
        }
    }
}

fn integer(raw: &[u8], format: ContentFormat) -> Result<String, Malformed> {
    if format == ContentFormat::Int32 {
        raw.try_into().map(|bytes| i32::from_be_bytes(bytes).to_string()).map_err(|_| "the size is not 4 bytes")
    } else {
        raw.try_into().map(|bytes| i64::from_be_bytes(bytes).to_string()).map_err(|_| "the size is not 8 bytes")
    }
}
