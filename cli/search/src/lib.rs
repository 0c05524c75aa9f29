//! Searches records for the console, without I/O.
//!
//! - [`Search`] chooses the offsets to read next, merges the matches of all partitions by time, and knows where to
//!   continue.
//! - [`RecordMatcher`] tests one record with the filters of `odradek-filter` and the condition of a [`sql::Query`].
//! - [`export`] writes rows as CSV or JSON Lines.
//!
//! The caller fetches batches and schemas. All functions accept arbitrary bytes, and their memory stays within stated
//! limits.

pub mod export;
mod matcher;
mod query;
mod record;
mod search;

pub use matcher::RecordMatcher;
pub use odradek_filter::{
    FieldCondition, FilterTerms, HeaderNumber, PatternError, RecordFilter, number, readable_json, sql,
};
pub use record::{DecodedRecord, RecordHeaders, RecordView};
pub use search::{
    BATCH_BYTES_MAX, OffsetRanges, RowWriter, ScanOutcome, Search, SearchCounts, SearchOrder, SearchRound, SkippedBatch,
};
