//! Applies `--key`, `--header`, `--grep` and `--where` to records.

use odradek_client::error::ClientError;
use odradek_filter::{FieldCondition, FilterTerms, RecordFilter};
use odradek_records::Record;
use odradek_schemas::{RecordPart, is_text, named_schema};
use odradek_terminal::output;

use crate::args::records::FilterArgs;

pub struct ConsumeFilter {
    filter: RecordFilter,
    /// True if `--key` gives text, and if that text is an integer.
    has_text_key: bool,
    has_integer_key: bool,
    /// The number of records that have failed the filter, but might have matched if they had been decoded.
    encoded: usize,
}

impl ConsumeFilter {
    pub fn new(args: &FilterArgs) -> Result<Self, ClientError> {
        for doubt in args.conditions.iter().filter_map(FieldCondition::doubt) {
            output::note(&format!("warning: --where {doubt}; if that is meant, write it with those quotes"));
        }
        let filter = RecordFilter::new(FilterTerms {
            key: args.key().map(|key| key.to_vec()),
            headers: args.header.clone(),
            patterns: args.grep.clone(),
            is_literal: args.fixed_strings,
            ignores_case: args.ignore_case,
            conditions: args.conditions.clone(),
        });
        let filter =
            filter.map_err(|error| ClientError::usage(format!("--grep {error}; add -F to search for plain text")))?;
        let key = args.key().and_then(|key| str::from_utf8(key).ok());
        let has_text_key = key.is_some_and(|key| is_text(key.as_bytes())) && !args.has_hex_key();
        let has_integer_key = has_text_key && key.is_some_and(|key| key.parse::<i64>().is_ok());
        Ok(Self { filter, has_text_key, has_integer_key, encoded: 0 })
    }

    pub fn matches(&self, record: &Record) -> bool {
        let headers = record.headers.iter().map(|header| (header.key.as_ref(), header.value.as_deref()));
        self.filter.matches(record.key.as_deref(), record.value.as_deref(), headers)
    }

    /// Like `matches`, for a record that nothing has tried to decode.
    pub fn matches_stored(&mut self, record: &Record) -> bool {
        let matches = self.matches(record);
        if !matches && self.needs_decoding(record) {
            self.encoded += 1;
            if self.encoded == 1 {
                output::note("warning: the filter cannot look inside encoded records without --decode");
            }
        }
        matches
    }

    /// Fails if `matches_stored` has met records that it could not judge.
    pub fn check_readable(&self, remedy: &str) -> Result<(), ClientError> {
        if self.encoded == 0 {
            return Ok(());
        }
        let records = output::counted(self.encoded, "encoded record");
        Err(ClientError::failed(format!("the filter could not read {records}; {remedy}")))
    }

    fn needs_decoding(&self, record: &Record) -> bool {
        // JSON whose schema ID is in a header is readable as it is.
        let has_schema = |part: RecordPart| {
            named_schema(part, record).is_some_and(|frame| frame.header_rest.is_none() || !frame.body.starts_with(b"{"))
        };
        let is_integer = |key: &[u8]| matches!(key.len(), 4 | 8) && !is_text(key);
        !self.filter.terms().conditions.is_empty() && has_schema(RecordPart::Value)
            || self.has_text_key && has_schema(RecordPart::Key)
            || self.has_integer_key && record.key.as_deref().is_some_and(is_integer)
    }
}
