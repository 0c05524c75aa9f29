//! Filters records by key, header, text and JSON field, and evaluates the console's [`sql`] queries, without I/O.
//!
//! `odradek consume` and the console's search both use this crate, so a filter selects the same records in both. SQL
//! queries and `--where` conditions share one parser. The decoders of `odradek-schemas` build on this crate.

mod condition;
mod escapes;
pub mod field;
mod header;
pub mod number;
mod record;
pub mod sql;

pub use condition::FieldCondition;
pub use escapes::readable_json;
pub use field::{FieldError, FieldPath, FieldSet, FieldSlot};
pub use header::HeaderNumber;
pub use record::{FilterTerms, PatternError, RecordFilter};
