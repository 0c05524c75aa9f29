//! Decides whether a record matches `--key`, `--header`, `--grep` and `--where`.

use odradek_records::Record;
use regex::bytes::{Regex, RegexBuilder};

use crate::args::records::FilterArgs;
use crate::error::CliError;

pub struct RecordFilter {
    args: FilterArgs,
    patterns: Vec<Regex>,
}

impl RecordFilter {
    pub fn new(args: &FilterArgs) -> Result<Self, CliError> {
        let compile = |typed: &String| {
            let pattern = if args.fixed_strings { regex::escape(typed) } else { typed.clone() };
            RegexBuilder::new(&pattern).case_insensitive(args.ignore_case).build().map_err(|error| {
                // The lines before the last one draw the pattern.
                let error = error.to_string();
                let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                CliError::usage(format!("--grep {typed}: {reason}; add -F to search for plain text"))
            })
        };
        Ok(Self { patterns: args.grep.iter().map(compile).collect::<Result<_, _>>()?, args: args.clone() })
    }

    /// The cheapest tests come first.
    pub fn matches(&self, record: &Record) -> bool {
        let value = record.value.as_deref().unwrap_or_default();
        self.args.key().is_none_or(|key| record.key.as_ref() == Some(key))
            && self.args.header.iter().all(|wanted| has_header(record, wanted))
            && self.patterns.iter().all(|pattern| contains(record, pattern))
            && self.args.conditions.iter().all(|condition| condition.holds_for(value))
    }
}

/// `wanted` is NAME or NAME=VALUE.
fn has_header(record: &Record, wanted: &str) -> bool {
    record.headers.iter().any(|header| match wanted.split_once('=') {
        Some((name, value)) => header.key == name && header.value.as_deref() == Some(value.as_bytes()),
        None => header.key == wanted,
    })
}

fn contains(record: &Record, pattern: &Regex) -> bool {
    let of_headers = record.headers.iter().map(|header| &header.value);
    [&record.value, &record.key].into_iter().chain(of_headers).flatten().any(|content| pattern.is_match(content))
}
