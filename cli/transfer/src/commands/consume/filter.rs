//! Applies `--key`, `--header`, `--grep` and `--where` to records.

use odradek_client::error::ClientError;
use odradek_filter::{FieldCondition, FilterTerms, RecordFilter};
use odradek_records::Record;
use odradek_terminal::output;

use crate::args::records::FilterArgs;

pub struct ConsumeFilter(RecordFilter);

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
        filter.map(Self).map_err(|error| ClientError::usage(format!("--grep {error}; add -F to search for plain text")))
    }

    pub fn matches(&self, record: &Record) -> bool {
        let headers = record.headers.iter().map(|header| (header.key.as_ref(), header.value.as_deref()));
        self.0.matches(record.key.as_deref(), record.value.as_deref(), headers)
    }
}
