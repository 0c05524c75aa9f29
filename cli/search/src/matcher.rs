//! Matches a record against the time range, the filters and the SQL query. A key or value is decoded only if a
//! condition reads it, or if the record matches and its row shows it.

use std::ops::Range;
use std::sync::Arc;

use odradek_filter::RecordFilter;
use odradek_schemas::{Content, ContentDecoder, DecodeProblem, MissingSchema, RegistrySchemas};

use crate::sql::{ContentUse, Query, QueryBounds};
use crate::{DecodedRecord, RecordView};

pub struct RecordMatcher {
    filter: RecordFilter,
    query: Option<Arc<Query>>,
    /// The timestamps that match. An end of `i64::MAX` is open.
    pub times: Range<i64>,
    pub key_decoder: ContentDecoder,
    pub value_decoder: ContentDecoder,
    pub schemas: RegistrySchemas,
    /// How a row uses the key and the value of its record.
    pub key_use: ContentUse,
    pub value_use: ContentUse,
    /// The number of records whose match or row is in doubt, because their key or value could not be decoded.
    pub undecoded: u64,
    /// The reason for the first of these.
    pub first_problem: Option<DecodeProblem>,
    /// True once any condition has been evaluated on a decoded key or value.
    pub has_decoded: bool,
    reads_key: bool,
    reads_value: bool,
}

impl RecordMatcher {
    pub fn new(filter: RecordFilter, query: Option<Arc<Query>>) -> Self {
        Self {
            reads_key: filter.reads_key() || query.as_ref().is_some_and(|query| query.reads_key()),
            reads_value: filter.reads_value() || query.as_ref().is_some_and(|query| query.reads_value()),
            key_use: query.as_deref().map(Query::key_use).unwrap_or_default(),
            value_use: query.as_deref().map(Query::value_use).unwrap_or_default(),
            filter,
            query,
            times: QueryBounds::ALL.times,
            key_decoder: ContentDecoder::default(),
            value_decoder: ContentDecoder::default(),
            schemas: RegistrySchemas::default(),
            undecoded: 0,
            first_problem: None,
            has_decoded: false,
        }
    }

    /// Returns true if `record` matches, and decodes it in place, because moving it would take as long as most tests. The
    /// parts that only its row uses are decoded if `is_shown` is true.
    #[inline]
    pub fn test(&mut self, record: &mut DecodedRecord<'_>, is_shown: bool) -> Result<bool, MissingSchema> {
        if !self.times.contains(&record.view.timestamp.min(i64::MAX - 1)) {
            return Ok(false);
        }

        if self.reads_key {
            self.decode(&self.key_decoder, &record.view, &mut record.key)?;
        }
        if self.reads_value {
            self.decode(&self.value_decoder, &record.view, &mut record.value)?;
        }
        self.has_decoded |= [&record.key, &record.value].into_iter().flatten().any(Content::is_decoded);

        let key = record.key.as_ref().map(Content::readable);
        let value = record.value.as_ref().map(Content::readable);
        let matches = self.filter.matches(key, value, record.view.headers)
            && self.query.as_ref().is_none_or(|query| query.matches(record));

        // Decode the parts that no condition needed only now that the record has a row.
        if matches && is_shown && !self.reads_key && self.key_use != ContentUse::Unused {
            self.decode(&self.key_decoder, &record.view, &mut record.key)?;
        }
        if matches && is_shown && !self.reads_value && self.value_use != ContentUse::Unused {
            self.decode(&self.value_decoder, &record.view, &mut record.value)?;
        }

        let problem = doubt(record.value.as_ref(), self.reads_value || self.value_use == ContentUse::Inspected)
            .or_else(|| doubt(record.key.as_ref(), self.reads_key || self.key_use == ContentUse::Inspected));
        if let Some(problem) = problem {
            self.undecoded += 1;
            self.first_problem.get_or_insert_with(|| problem.clone());
        }
        Ok(matches)
    }

    #[inline(always)]
    fn decode(
        &self,
        decoder: &ContentDecoder,
        view: &RecordView<'_>,
        content: &mut Option<Content<'_>>,
    ) -> Result<(), MissingSchema> {
        if let Some(content) = content
            && !decoder.keeps(content.raw, view.headers)
        {
            *content = decoder.decode(content.raw, view.key, view.headers, &self.schemas)?;
        }
        Ok(())
    }
}

/// Returns the problem that puts a result in doubt. Content that is not inspected can be shown as its bytes, unless
/// these stand in for a text whose schema is unavailable.
#[inline]
fn doubt<'a>(content: Option<&'a Content<'_>>, is_inspected: bool) -> Option<&'a DecodeProblem> {
    content?.problem.as_ref().filter(|problem| is_inspected || matches!(problem, DecodeProblem::Unavailable { .. }))
}
