//! Filters of records by key, header, text and JSON field, and the console's [`sql`], without I/O.
//!
//! `odradek consume` and the console's search both use them, so a filter selects the same records in both. One parser reads queries
//! and the conditions of `--where`. The decoders of `odradek-schemas` build on this crate.

mod condition;
pub mod field;
mod header;
pub mod number;
mod record;
pub mod sql;

pub use condition::FieldCondition;
pub use field::{FieldError, FieldPath};
pub use header::HeaderNumber;
pub use record::{FilterTerms, PatternError, RecordFilter};
