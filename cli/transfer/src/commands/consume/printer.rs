//! Writes records to standard output, or counts them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, IsTerminal, Write};

use odradek_client::error::ClientError;
use odradek_client::kafka::consumer::FetchedRecords;
use odradek_client::text::json::RecordEncodings;
use odradek_operations::Client;
use odradek_records::Record;
use odradek_schemas::registry::RegistryFinder;
use odradek_schemas::{SchemaOrigin, SchemaStore, append_json_line};
use odradek_terminal::output::{self, OutputFormat};
use serde_json::json;

use super::decoding::RecordDecoder;
use crate::args::ConsumeArgs;
use crate::template::{ContentStyle, Template};

const BUFFER_BYTES: usize = 64 << 10;

pub struct RecordPrinter {
    client: Client,
    topics: Vec<String>,
    format: OutputFormat,
    template: Template,
    style: ContentStyle,
    /// The number of records per topic and partition. `None` unless `--count` is given.
    counts: Option<BTreeMap<(String, i32), usize>>,
    /// The topics in which an export has met a schema ID.
    exported: BTreeMap<String, (SchemaStore, SchemaOrigin)>,
}

impl RecordPrinter {
    pub fn new(
        client: &Client,
        command: &ConsumeArgs,
        topics: &[String],
        format: OutputFormat,
        is_search: bool,
    ) -> Result<Self, ClientError> {
        if format != OutputFormat::Text && (command.format.is_some() || !command.print.is_empty()) {
            return Err(ClientError::usage("--output json and tsv have fixed fields; leave out --format and --print"));
        }
        let separator = command.key_separator.as_deref();
        let is_terminal = io::stdout().is_terminal();
        let template = match (&command.format, command.print.as_slice()) {
            (Some(template), _) => template.clone(),
            (None, []) if is_search && is_terminal && separator.is_none() => Template::search_result(topics.len() > 1),
            (None, []) => Template::line(separator),
            (None, fields) => Template::fields(fields, separator),
        };
        let style = ContentStyle { null: command.null_value.clone(), is_terminal };
        Ok(Self {
            client: client.clone(),
            topics: topics.to_vec(),
            format,
            template,
            style,
            counts: command.count.then(BTreeMap::new),
            exported: BTreeMap::new(),
        })
    }

    pub fn writes_records(&self) -> bool {
        self.counts.is_none()
    }

    /// Decodes and prints, or counts, the records. Standard output is flushed before this returns, so their offsets may then be
    /// committed.
    pub async fn print(
        &mut self,
        topic: &str,
        found: &mut [FetchedRecords],
        decoder: Option<&mut RecordDecoder>,
    ) -> Result<(), ClientError> {
        let encodings = match decoder {
            Some(decoder) => decoder.decode(found, self.format).await?,
            None if self.format == OutputFormat::Json && self.writes_records() => {
                self.describe_schema_ids(topic, found).await?
            }
            None => Vec::new(),
        };
        Ok(self.write_all(topic, found, &encodings)?)
    }

    /// Returns what the schema IDs of each record mean in this cluster, or nothing if no record has one.
    async fn describe_schema_ids(
        &mut self,
        topic: &str,
        found: &[FetchedRecords],
    ) -> Result<Vec<RecordEncodings>, ClientError> {
        let records = || found.iter().flat_map(|fetched| &fetched.records);
        if !records().any(SchemaOrigin::applies_to) {
            return Ok(Vec::new());
        }
        let (store, origin) = match self.exported.entry(topic.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let store = SchemaStore::new(RegistryFinder::new(&self.client, None)?);
                let cluster = Box::pin(self.client.topic(topic)).await?;
                let origin = Box::pin(SchemaOrigin::sample(&store, &cluster)).await;
                new.insert((store, origin))
            }
        };
        let mut encodings = Vec::new();
        for record in records() {
            origin.look_up(store, record).await;
            encodings.push(origin.describe(record));
        }
        Ok(encodings)
    }

    /// `encodings` has one entry for each record, or none.
    fn write_all(&mut self, topic: &str, found: &[FetchedRecords], encodings: &[RecordEncodings]) -> io::Result<()> {
        let undecoded = RecordEncodings::default();
        let mut encodings = encodings.iter();
        let mut out = io::stdout().lock();
        let mut buffer = Vec::with_capacity(2 * BUFFER_BYTES);
        for FetchedRecords { partition, records, .. } in found {
            if let Some(counts) = &mut self.counts {
                *counts.entry((topic.to_owned(), *partition)).or_default() += records.len();
                continue;
            }
            for record in records {
                self.write(&mut buffer, topic, *partition, record, encodings.next().unwrap_or(&undecoded))?;
                if buffer.len() >= BUFFER_BYTES {
                    out.write_all(&buffer)?;
                    buffer.clear();
                }
            }
        }
        out.write_all(&buffer)?;
        out.flush()
    }

    /// Prints the result of `--count`.
    pub fn finish(self) -> Result<(), ClientError> {
        let Some(counts) = self.counts else { return Ok(()) };
        let total: usize = counts.values().sum();
        let of_topic = |topic: &String| {
            let own = counts.iter().filter(|((name, _), records)| name == topic && **records > 0);
            let records: usize = own.clone().map(|(_, count)| count).sum();
            let partitions: Vec<_> =
                own.map(|((_, index), count)| json!({"partition": index, "records": count})).collect();
            json!({"topic": topic, "records": records, "partitions": partitions})
        };
        let report = match self.topics.as_slice() {
            [topic] => of_topic(topic),
            topics => json!({"records": total, "topics": Vec::from_iter(topics.iter().map(of_topic))}),
        };
        output::print(self.format, &report, |_| total.to_string())
    }

    fn write(
        &self,
        out: &mut Vec<u8>,
        topic: &str,
        partition: i32,
        record: &Record,
        encodings: &RecordEncodings,
    ) -> io::Result<()> {
        match self.format {
            OutputFormat::Text => self.template.write(out, (topic, partition), record, &self.style),
            OutputFormat::Json => {
                append_json_line(out, topic, partition, record, encodings);
                Ok(())
            }
            OutputFormat::Tsv => {
                let key = self.cell(record.key.as_deref());
                let value = self.cell(record.value.as_deref());
                if self.topics.len() > 1 {
                    write!(out, "{topic}\t")?;
                }
                writeln!(out, "{}\t{partition}\t{}\t{key}\t{value}", record.timestamp.0, record.offset.0)
            }
        }
    }

    /// Formats a key or value as a TSV cell, with tabs and line breaks escaped.
    fn cell(&self, content: Option<&[u8]>) -> String {
        let Some(content) = content else { return self.style.null.clone() };
        let escaped = |chunk: std::str::Utf8Chunk<'_>| {
            format!("{}{}", output::escape(&chunk.valid().replace('\\', r"\\")), chunk.invalid().escape_ascii())
        };
        content.utf8_chunks().map(escaped).collect()
    }
}
