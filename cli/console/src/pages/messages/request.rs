//! Parses a search from a URL's query parameters. The URL holds all state, so a search can be linked to and continued
//! later.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;

use odradek_client::kafka::Isolation;
use odradek_schemas::ContentFormat;
use odradek_search::sql::{QUERY_BYTES_MAX, Query, SqlError};
use odradek_search::{FieldCondition, FilterTerms, OffsetRanges, RecordFilter, SearchOrder};

use crate::prelude::*;

pub const ROWS_DEFAULT: usize = 50;
pub const ROWS_MAX: usize = 500;
/// The query parameters that define which records a search finds and how it shows them. `follow`, which makes it a live
/// tail, and `rest`, its cursor, are not among them.
const SEARCH_PARAMETERS: [&str; 15] = [
    "topic",
    "from",
    "at",
    "partition",
    "until",
    "zone",
    "q",
    "match",
    "key",
    "header",
    "field",
    "values",
    "keys",
    "txn",
    "rows",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SearchStart {
    Newest,
    Oldest,
    Time(i64),
    Offset(i64),
}

pub struct SearchRequest {
    pub topic: String,
    pub start: SearchStart,
    pub until_ms: Option<i64>,
    /// The partitions to search. Empty means all.
    pub partitions: Vec<RangeInclusive<i32>>,
    pub filter: RecordFilter,
    pub query: Option<Arc<Query>>,
    pub reading: RecordReading,
    pub order: SearchOrder,
    pub page_rows: usize,
    pub cursor: Option<SearchCursor>,
    /// The query whose columns an export writes. `None` for a page.
    pub exported: Option<Arc<Query>>,
}

/// The isolation level and display formats of a search, which links pass on to the page of a single record.
#[derive(Clone, Copy, Debug)]
pub struct RecordReading {
    pub isolation: Isolation,
    pub key_format: ContentFormat,
    pub value_format: ContentFormat,
}

impl RecordReading {
    pub fn of(v: &Visit) -> PageResult<Self> {
        let formats = ContentFormat::ALL.map(|format| (format.name(), format));
        let isolations = [("committed", Isolation::ReadCommitted), ("all", Isolation::ReadUncommitted)];
        Ok(Self {
            isolation: choice(v, "txn", &isolations)?,
            key_format: choice(v, "keys", &formats)?,
            value_format: choice(v, "values", &formats)?,
        })
    }

    /// Adds the non-default settings to `url` as query parameters.
    pub fn add_to(self, url: Url) -> Url {
        let chosen = |format: ContentFormat| (format != ContentFormat::Automatic).then(|| format.name());
        url.with_some("txn", (self.isolation == Isolation::ReadUncommitted).then_some("all"))
            .with_some("keys", chosen(self.key_format))
            .with_some("values", chosen(self.value_format))
    }
}

pub enum RequestError {
    Sql(SqlError),
    Other(PageError),
}

impl From<PageError> for RequestError {
    fn from(error: PageError) -> Self {
        Self::Other(error)
    }
}

impl RequestError {
    pub fn for_page(&self, v: &Visit) -> PageError {
        match self {
            Self::Sql(error) => PageError::invalid(v.t(&error.english, &error.chinese)),
            Self::Other(error) => error.clone(),
        }
    }
}

impl SearchRequest {
    /// Parses the search from the request. `topic` is empty if neither the form nor the SQL query names one.
    pub fn of(v: &Visit) -> Result<Self, RequestError> {
        // Times such as `-1h` must mean the same in all requests of a search.
        let cursor: Option<SearchCursor> = v.parsed("rest")?;
        let v = &v.arrived_at(cursor.as_ref().and_then(|cursor| cursor.started_ms).unwrap_or(v.now_ms));
        let times = v.time_parser()?;
        let is_query = matches!(v.param("match"), "" | "auto") && Query::is_meant(v.param("q").trim());
        let query = is_query.then(|| Query::parse(v.param("q"), &|text| times.parse_time(text)));
        let query = query.transpose().map_err(RequestError::Sql)?;
        if let Some(name) = SEARCH_PARAMETERS.into_iter().find(|name| v.param(name).len() > QUERY_BYTES_MAX) {
            let limit = v.bytes(QUERY_BYTES_MAX);
            return Err(PageError::field(name, tr!(v, "Give at most {limit}.", "最多可输入 {limit}。")).into());
        }

        let start = start(v)?;
        let is_descending =
            query.as_ref().and_then(|query| query.is_descending).unwrap_or(start == SearchStart::Newest);
        let order = if v.has("follow") {
            SearchOrder::Arrival
        } else if is_descending && !query.as_ref().is_some_and(|query| query.counts) {
            SearchOrder::NewestFirst
        } else {
            SearchOrder::OldestFirst
        };

        let limit = query.as_ref().and_then(|query| query.limit).map(|limit| limit.min(ROWS_MAX as u64) as usize);
        let page_rows = v.parsed("rows")?.or(limit).unwrap_or(ROWS_DEFAULT);
        if !(1..=ROWS_MAX).contains(&page_rows) {
            return Err(
                PageError::field("rows", tr!(v, "Give 1 to {ROWS_MAX} rows.", "行数应为 1 到 {ROWS_MAX}。")).into()
            );
        }

        let named = query.as_ref().and_then(|query| query.topic.clone());
        Ok(Self {
            topic: named.unwrap_or_else(|| v.param("topic").trim().to_owned()),
            start,
            until_ms: Some("until")
                .filter(|name| !v.param(name).trim().is_empty())
                .map(|name| v.time_param(name))
                .transpose()?,
            partitions: partitions(v)?,
            filter: filter(v, is_query)?,
            query: query.map(Arc::new),
            reading: RecordReading::of(v)?,
            order,
            page_rows,
            cursor,
            exported: None,
        })
    }

    pub fn follows(&self) -> bool {
        self.order == SearchOrder::Arrival
    }

    pub fn orders_by_offset(&self) -> bool {
        self.query.as_ref().is_some_and(|query| query.orders_by_offset) && !self.follows() && !self.counts()
    }

    pub fn counts(&self) -> bool {
        self.query.as_ref().is_some_and(|query| query.counts)
    }

    /// Returns the SQL query's `limit`. It is ignored for a count, which has one row, and for a live tail, which has no
    /// end.
    pub fn limit(&self) -> Option<u64> {
        self.query.as_ref().and_then(|query| query.limit).filter(|_| !self.counts() && !self.follows())
    }

    /// Returns the names of the columns that the SQL query selects, or an empty list if whole records are shown.
    pub fn columns(&self) -> Vec<String> {
        self.query.as_ref().map(|query| query.column_names()).unwrap_or_default()
    }

    pub fn is_filtered(&self) -> bool {
        let has_condition = self.query.as_ref().is_some_and(|query| query.has_condition());
        has_condition || self.filter.reads_key() || self.filter.reads_value() || !self.filter.terms().headers.is_empty()
    }
}

/// Returns a URL at `path` for the current request's search. It omits the cursor and `follow`, so the search starts
/// from the beginning and is not a live tail.
pub fn search_url(v: &Visit, path: &str) -> Url {
    let given = SEARCH_PARAMETERS.into_iter().filter(|name| !v.param(name).is_empty());
    let url = given.fold(Url::new(path), |url, name| url.and(name, v.param(name)));
    let has_times = v.param("from") == "time"
        || !v.param("until").is_empty()
        || v.param("q").to_ascii_lowercase().contains("timestamp");
    if has_times && v.param("zone").is_empty() { url.with("zone", v.zone_name()) } else { url }
}

/// Parses the parameter `name` as one of `choices`. An absent or empty parameter selects the first choice.
pub fn choice<T: Copy>(v: &Visit, name: &str, choices: &[(&str, T)]) -> PageResult<T> {
    let given = v.param(name);
    let found = choices.iter().find(|(word, _)| given.is_empty() || word.eq_ignore_ascii_case(given));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let words = choices.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
        PageError::field(name, tr!(v, "`{name}` takes one of: {words}.", "`{name}` 的可选值：{words}。"))
    })
}

fn start(v: &Visit) -> PageResult<SearchStart> {
    use SearchStart::{Newest, Offset, Oldest, Time};
    match choice(v, "from", &[("newest", Newest), ("oldest", Oldest), ("time", Time(0)), ("offset", Offset(0))])? {
        Time(_) => v.time_param("at").map(Time),
        Offset(_) => {
            // Accept thousands separators, because users copy offsets from pages that show them.
            let offset = v.param("at").trim().replace(',', "").parse().ok().filter(|offset| *offset >= 0);
            offset
                .map(Offset)
                .ok_or_else(|| PageError::field("at", v.t("Give an offset such as 1200.", "请输入偏移量，例如 1200。")))
        }
        other => Ok(other),
    }
}

fn partitions(v: &Visit) -> PageResult<Vec<RangeInclusive<i32>>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse().ok()?).filter(|range: &RangeInclusive<i32>| !range.is_empty())
    };
    let parts = v.param("partition").split([',', '，', ' ']).filter(|part| !["", "all"].contains(part));
    parts.map(range).collect::<Option<_>>().ok_or_else(|| {
        PageError::field("partition", v.t("Give partitions such as 3 or 0,2,5-7.", "请输入分区，例如 3 或 0,2,5-7。"))
    })
}

fn filter(v: &Visit, is_query: bool) -> PageResult<RecordFilter> {
    let given = |name| Some(v.param(name)).filter(|text| !text.is_empty());
    let (is_literal, ignores_case) =
        choice(v, "match", &[("auto", (true, true)), ("exact", (true, false)), ("regex", (false, false))])?;
    let condition = given("field").map(FieldCondition::parse).transpose();
    let condition = condition
        .map_err(|SqlError { english, chinese, .. }| PageError::field("field", tr!(v, "{english}", "{chinese}")))?;
    let terms = FilterTerms {
        key: given("key").map(Vec::from),
        headers: given("header").map(str::to_owned).into_iter().collect(),
        patterns: given("q").filter(|_| !is_query).map(str::to_owned).into_iter().collect(),
        is_literal,
        ignores_case,
        conditions: condition.into_iter().collect(),
    };
    RecordFilter::new(terms).map_err(|error| {
        let reason = error.reason;
        PageError::field("q", tr!(v, "This is not a valid regular expression: {reason}.", "正则表达式无效：{reason}。"))
    })
}

/// The progress of a search, carried in the URL from one HTTP request to the next.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SearchCursor {
    pub topic_id: String,
    /// The topic's partition count when this cursor was created. A live tail reads partitions that are added later from
    /// their beginning.
    pub partition_count: u64,
    /// The total number of offsets that the search covers, or 0 for a live tail.
    pub offsets: u64,
    pub found: u64,
    pub bytes: u64,
    /// The number of records that could not be decoded. Like `skipped_batches`, they may have hidden a match.
    pub undecoded: u64,
    pub skipped_batches: u64,
    pub rest: OffsetRanges,
    /// The time of the search's first request.
    pub started_ms: Option<i64>,
    /// True if the search has left out records that could not be read in one of its requests.
    pub has_gaps: bool,
}

impl SearchCursor {
    /// Returns true if the search may have missed matches in the offsets that it has passed or left out.
    pub fn is_in_doubt(&self) -> bool {
        self.has_gaps || self.undecoded > 0 || self.skipped_batches > 0
    }
}

impl fmt::Display for SearchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}.{:x}.{:x}.{:x}", self.topic_id, self.partition_count, self.offsets, self.found, self.bytes)?;
        write!(f, ".{:x}.{:x}", self.undecoded, self.skipped_batches)?;
        if let Some(started_ms) = self.started_ms {
            write!(f, ".t{started_ms:x}")?;
        }
        if self.has_gaps {
            f.write_str(".g")?;
        }
        self.rest.iter().try_for_each(|(partition, range)| match range.end {
            i64::MAX => write!(f, ".{partition:x}-{:x}-", range.start),
            end => write!(f, ".{partition:x}-{:x}-{end:x}", range.start),
        })
    }
}

impl FromStr for SearchCursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let number = |text: &str| i64::from_str_radix(text, 16).ok().filter(|number| *number >= 0).ok_or(());
        let mut parts = text.split('.').peekable();
        let topic_id = parts.next().filter(|id| !id.is_empty()).ok_or(())?.to_owned();
        let mut count = || number(parts.next().unwrap_or_default()).map(i64::unsigned_abs);
        let partition_count = count()?;
        let offsets = count()?;
        let found = count()?;
        let bytes = count()?;
        let undecoded = count()?;
        let skipped_batches = count()?;
        let started_ms = parts.next_if(|part| part.starts_with('t')).map(|part| number(&part[1..])).transpose()?;
        let has_gaps = parts.next_if_eq(&"g").is_some();
        let range = |part: &str| {
            let [partition, start, end] = part.split('-').collect::<Vec<_>>()[..] else { return Err(()) };
            let end = if end.is_empty() { i64::MAX } else { number(end)? };
            Ok((i32::try_from(number(partition)?).map_err(drop)?, number(start)?..end))
        };
        let rest = parts.map(range).collect::<Result<_, _>>()?;
        Ok(Self {
            topic_id,
            partition_count,
            offsets,
            found,
            bytes,
            undecoded,
            skipped_batches,
            rest,
            started_ms,
            has_gaps,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_its_url() {
        let rest = [(0, 5..255), (17, 3..i64::MAX)].into();
        let cursor = SearchCursor {
            topic_id: "a-_b".into(),
            partition_count: 18,
            offsets: 1,
            found: 2,
            bytes: 3,
            undecoded: 4,
            skipped_batches: 5,
            rest,
            started_ms: Some(255),
            has_gaps: true,
        };
        assert_eq!(cursor.to_string(), "a-_b.12.1.2.3.4.5.tff.g.0-5-ff.11-3-");
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        for damaged in ["", ".-1", ".1.0-5", ".1.ffffffff-1-2", ".1.0-x-2"].map(|end| format!("a.1.1.1.1.1{end}")) {
            assert_eq!(damaged.parse::<SearchCursor>(), Err(()), "{damaged}");
        }
    }
}
