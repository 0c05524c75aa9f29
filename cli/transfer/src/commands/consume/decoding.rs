//! `consume --decode`: turns keys and values into readable text for the filters and the printer.
//!
//! A reader keeps records as they are stored. Filters see decoded copies, and only the records that are printed are
//! replaced, so that an export can say how each was stored.
//!
//! A key or value that cannot be decoded keeps its bytes, and is reported. An unreachable or unusable schema registry
//! ends the command, because a group member would otherwise commit records that it could not show.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use odradek_client::error::ClientError;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::text::json::{RAW_FORMAT, RecordEncodings, StoredEncoding};
use odradek_operations::Client;
use odradek_records::Record;
use odradek_schemas::{
    ContentDecoder, ContentFormat, DecodeProblem, EncoderChoice, OtherSchemas, RecordPart, RegistrySchemas,
    SchemaStore, UnionStyle,
};
use odradek_terminal::output::{self, OutputFormat};

use crate::args::records::{DecodedFormat, DecodingArgs, FilterArgs};

/// How often schema lookups are forgotten, so that an unavailable schema is requested again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const NOTES_MAX: u64 = 5;

pub struct RecordDecoder {
    topic: String,
    store: SchemaStore,
    key: ContentDecoder,
    value: ContentDecoder,
    schemas: RegistrySchemas,
    schemas_since: Instant,
    /// The results of `is_encoded`.
    encoded_parts: BTreeMap<RecordPart, bool>,
    /// True if a filter is active. Undecoded records are then reported even if they are not printed, because the filter
    /// may have missed them.
    is_filtered: bool,
    /// The number of records that have been reported as not decoded.
    pub undecoded: u64,
}

impl RecordDecoder {
    /// Creates a decoder, or returns `None` if no flag enables decoding.
    pub fn new(
        client: &Client,
        topic: &str,
        args: &DecodingArgs,
        filter: &FilterArgs,
    ) -> Result<Option<Self>, ClientError> {
        if !args.is_on() {
            return Ok(None);
        }
        if filter.has_hex_key() && (args.key_as.is_some() || args.schemas.key_schema.is_some()) {
            return Err(ClientError::usage("--key-hex compares stored bytes; use --key for a key that is decoded"));
        }

        let store = args.schemas.store(client, topic)?;
        let key_as = if filter.has_hex_key() { Some(DecodedFormat::Text) } else { args.key_as };
        let decoder = |part, format: Option<DecodedFormat>| {
            store.decoder(topic, part, format.map_or(ContentFormat::Automatic, ContentFormat::from))
        };

        Ok(Some(Self {
            topic: topic.to_owned(),
            key: decoder(RecordPart::Key, key_as).seeking(filter.key().map(|key| &key[..])),
            value: decoder(RecordPart::Value, args.value_as),
            schemas: store.none_yet(topic),
            encoded_parts: BTreeMap::new(),
            schemas_since: Instant::now(),
            is_filtered: !filter.is_empty(),
            undecoded: 0,
            store,
        }))
    }

    /// Keeps the records whose decoded form satisfies the filters, which `matches` applies.
    pub async fn retain(
        &mut self,
        fetched: &mut FetchedRecords,
        mut matches: impl FnMut(&Record) -> bool,
    ) -> Result<(), ClientError> {
        if !self.is_filtered {
            return Ok(());
        }
        self.begin_round(UnionStyle::Readable);
        for record in std::mem::take(&mut fetched.records) {
            if matches(&self.decoded(&record, fetched.partition, record.offset.0).await?) {
                fetched.records.push(record);
            }
        }
        Ok(())
    }

    /// Replaces keys and values with their text, to be printed in `format`. For JSON, returns how each record was
    /// stored.
    pub async fn decode(
        &mut self,
        found: &mut [FetchedRecords],
        format: OutputFormat,
    ) -> Result<Vec<RecordEncodings>, ClientError> {
        let is_export = format == OutputFormat::Json;
        self.begin_round(if is_export { UnionStyle::Exact } else { UnionStyle::Readable });
        let mut encodings = Vec::new();
        for fetched in found {
            for record in &mut fetched.records {
                let (mut stored, problem) = self.replace_contents(record).await?;
                if is_export {
                    for (part, encoding) in [(RecordPart::Key, &mut stored.key), (RecordPart::Value, &mut stored.value)]
                    {
                        if encoding.is_none() && part.of(record).is_some() && self.is_encoded(part).await {
                            *encoding = Some(StoredEncoding { format: RAW_FORMAT.to_owned(), ..Default::default() });
                        }
                    }
                    encodings.push(stored);
                }
                // `retain` has reported the problems of filtered records.
                if !self.is_filtered
                    && let Some((part, problem)) = problem
                {
                    self.report(fetched.partition, record.offset.0, part, &problem);
                }
            }
        }
        Ok(encodings)
    }

    /// Returns a decoded copy of `record`. A problem is reported immediately, with `partition` and `offset`.
    pub async fn decoded(&mut self, record: &Record, partition: i32, offset: i64) -> Result<Record, ClientError> {
        let mut record = record.clone();
        if let (_, Some((part, problem))) = self.replace_contents(&mut record).await? {
            self.report(partition, offset, part, &problem);
        }
        Ok(record)
    }

    /// Returns true if `produce --encode` may encode this part for the topic, unless a line says otherwise.
    async fn is_encoded(&mut self, part: RecordPart) -> bool {
        if let Some(known) = self.encoded_parts.get(&part) {
            return *known;
        }
        let recent = Box::pin(self.store.recent_records(&self.topic)).await;
        let encoder = Box::pin(self.store.encoder(&self.topic, part, EncoderChoice::default(), &recent)).await;
        *self.encoded_parts.entry(part).or_insert(!matches!(encoder, Ok(None)))
    }

    fn begin_round(&mut self, unions: UnionStyle) {
        self.key.unions = unions;
        self.value.unions = unions;
        if self.schemas_since.elapsed() >= RETRY_INTERVAL {
            self.schemas = self.store.none_yet(&self.topic);
            self.schemas_since = Instant::now();
        }
    }

    async fn replace_contents(
        &mut self,
        record: &mut Record,
    ) -> Result<(RecordEncodings, Option<(RecordPart, DecodeProblem)>), ClientError> {
        let value = readable(&self.store, &self.value, record, &mut self.schemas).await;
        let key = readable(&self.store, &self.key, record, &mut self.schemas).await;
        if let OtherSchemas::Unusable(reason) = &self.schemas.others {
            return Err(ClientError::failed(format!("the schema registry is unavailable: {reason}")));
        }
        record.key = key.text.or(record.key.take());
        record.value = value.text.or(record.value.take());
        Ok((RecordEncodings { key: key.encoding, value: value.encoding }, value.problem.or(key.problem)))
    }

    fn report(&mut self, partition: i32, offset: i64, part: RecordPart, problem: &DecodeProblem) {
        self.undecoded += 1;
        if self.undecoded > NOTES_MAX {
            return;
        }
        let name = part.name();
        let reason = match problem {
            DecodeProblem::NoRegistry { id } => {
                format!("seems to name schema {id}; give --schema-registry URL, or its format with --{name}-as")
            }
            DecodeProblem::Unavailable { id, reason } => format!("names schema {id}, which is unavailable: {reason}"),
            DecodeProblem::NoSchema(format) => {
                let flag = if part == RecordPart::Key { "--key-schema" } else { "--schema" };
                format!("names no schema, and {} needs one; give {flag} FILE", format.name())
            }
            DecodeProblem::Malformed(format, reason) => format!("cannot be read as {}: {reason}", format.name()),
        };
        output::note(&format!("{}-{partition}, offset {offset}: the {name} {reason}", self.topic));
    }
}

#[derive(Default)]
struct ReadablePart {
    /// `None` if the part keeps its bytes.
    text: Option<Bytes>,
    /// Set only for an export.
    encoding: Option<StoredEncoding>,
    problem: Option<(RecordPart, DecodeProblem)>,
}

async fn readable(
    store: &SchemaStore,
    decoder: &ContentDecoder,
    record: &Record,
    schemas: &mut RegistrySchemas,
) -> ReadablePart {
    let Some(mut content) = store.decode(decoder, record, schemas).await else { return ReadablePart::default() };
    if decoder.format == ContentFormat::Bytes {
        let encoding = StoredEncoding { format: ContentFormat::Bytes.name().to_owned(), ..Default::default() };
        return ReadablePart { text: Some(hex::encode(content.raw).into()), encoding: Some(encoding), problem: None };
    }
    let is_export = decoder.unions == UnionStyle::Exact;
    ReadablePart {
        encoding: if is_export { decoder.stored_encoding(&content, record, schemas) } else { None },
        problem: content.problem.take().map(|problem| (decoder.part, problem)),
        text: content.into_decoded().map(Bytes::from),
    }
}

/// Fails if any record was not decoded. It is called after all output, so that a script does not mistake raw bytes for
/// decoded text.
pub fn check_all_decoded<'a>(decoders: impl Iterator<Item = &'a RecordDecoder>) -> Result<(), ClientError> {
    match decoders.map(|decoder| decoder.undecoded).sum() {
        0 => Ok(()),
        1_u64 => Err(ClientError::failed("1 record was not decoded, and kept its stored bytes")),
        count => Err(ClientError::failed(format!("{count} records were not decoded, and kept their stored bytes"))),
    }
}
