//! Runs the part of a search that one HTTP request performs, within the limits on bytes and time.
//!
//! The request's thread fetches the next batches while another thread scans the previous ones, so at most two responses
//! per leader are in memory. Dropping a run stops its scan and releases its slot, one of the permits that limit
//! concurrent searches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use odradek_client::kafka::consumer::{Consumer, FetchLimits, FetchedBatches};
use odradek_client::kafka::watcher::TopicWatcher;
use odradek_schemas::{DecodeProblem, RecordPart, SchemaStore};
use odradek_search::{RecordMatcher, RowWriter, ScanOutcome, Search, SearchCounts};
use tokio::sync::OwnedSemaphorePermit;

use super::range::SearchRange;
use super::request::{SearchCursor, SearchRequest};
use crate::prelude::*;

/// How long a search waits for a free slot when the maximum number of searches is running.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a search may exceed its time limit if it has not made any progress yet.
const OVERTIME_MAX: Duration = Duration::from_secs(30);
const FETCH_BYTES: i32 = 4 << 20;
const TAIL_TIME_FACTOR: u32 = 10;
const TAIL_ROWS_PER_SECOND: usize = 100;
/// A live tail waits at least this time, divided by the number of brokers, between two fetches. Without the pause, it
/// would fetch once per record.
const TAIL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunEnd {
    /// All offsets have been searched, or the query's `limit` has been reached.
    Complete,
    /// Enough rows have been found to fill the page.
    Full,
    /// The run stopped early, and the page's script continues the search automatically in another request.
    Paused,
    Budget,
    Failed(String),
}

/// A snapshot of a search run's progress, for display.
pub struct RunReport {
    /// Why the run ended, or `None` if it is still running.
    pub end: Option<RunEnd>,
    pub cursor: SearchCursor,
    /// The counts of this run only. `cursor` has the totals of the whole search.
    pub counts: SearchCounts,
    pub elapsed: Duration,
    pub has_decoded: bool,
    /// Why the first undecoded record of this run was not decoded.
    pub first_problem: Option<DecodeProblem>,
}

pub struct SearchRun {
    pub range: SearchRange,
    console: Arc<Console>,
    consumer: Consumer,
    /// The search state. `None` while it is moved to another thread for a scan.
    search: Option<Search>,
    /// The result of the prefetch that ran concurrently with the last scan, if there was one.
    ahead: Option<Option<Vec<FetchedBatches>>>,
    /// Watches for new partitions and for a recreated topic. `Some` only for a live tail.
    watcher: Option<TopicWatcher>,
    query_limit: Option<u64>,
    rows: Vec<Vec<u8>>,
    end: Option<RunEnd>,
    started: Instant,
    deadline: Instant,
    pause_at: Option<Instant>,
    /// The second, counted from `started`, in which a live tail's row quota was last refilled.
    allowed_second: u64,
    received_bytes: u64,
    is_dropped: Arc<AtomicBool>,
    _slot: OwnedSemaphorePermit,
}

impl Drop for SearchRun {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
    }
}

impl SearchRun {
    /// Starts a run that returns at most `rows_max` rows, unless it is a live tail. `writer` is called with the topic's
    /// ID to create the function that formats a row.
    pub async fn open(
        v: &Visit,
        request: &SearchRequest,
        rows_max: usize,
        writer: impl FnOnce(String) -> RowWriter,
    ) -> PageResult<Self> {
        let schemas = &v.console.schemas;
        let follows = request.follows();
        let slot = take_slot(v, follows).await?;
        let mut cluster = super::open_topic(v, &request.topic).await?;
        let range = SearchRange::resolve(v, request, &mut cluster).await?;

        let mut matcher = RecordMatcher::new(request.filter.clone(), request.query.clone());
        let required_key = request.query.as_ref().and_then(|query| query.required_key());
        let key = request.filter.terms().key.as_deref().or(required_key.as_deref().map(str::as_bytes));
        matcher.key_decoder = schemas.decoder(&request.topic, RecordPart::Key, request.reading.key_format).seeking(key);
        matcher.value_decoder = schemas.decoder(&request.topic, RecordPart::Value, request.reading.value_format);
        matcher.schemas = schemas.none_yet(&request.topic);
        if !follows {
            matcher.times = range.bounds.times.clone();
        }
        if let Some(columns) = &request.exported {
            matcher.key_use = columns.key_use();
            matcher.value_use = columns.value_use();
        }

        let query_rows = request.limit().map_or(u64::MAX, |limit| limit.saturating_sub(range.cursor.found));
        let limit = match (request.counts(), follows) {
            (true, _) => usize::MAX,
            (false, true) => TAIL_ROWS_PER_SECOND,
            (false, false) => query_rows.min(rows_max as u64) as usize,
        };
        let writer = (!request.counts()).then(|| writer(range.cursor.topic_id.clone()));
        let mut search = Search::new(matcher, writer, range.cursor.rest.clone(), request.order, limit);
        search.merges_by_offset = request.orders_by_offset();

        let started = Instant::now();
        Ok(Self {
            search: Some(search),
            range,
            console: v.console.clone(),
            watcher: follows.then(|| TopicWatcher::start(&cluster)),
            consumer: Consumer::new(cluster, request.reading.isolation),
            ahead: None,
            query_limit: request.limit(),
            rows: Vec::new(),
            end: None,
            started,
            deadline: started + time_max(v, request),
            pause_at: None,
            allowed_second: 0,
            received_bytes: 0,
            is_dropped: Arc::default(),
            _slot: slot,
        })
    }

    /// Makes the run pause once `time` has passed since its start and `may_end_early` allows it, so that a page can be
    /// shown.
    pub fn pause_after(&mut self, time: Duration) {
        self.pause_at = Some(self.started + time);
    }

    /// Returns when the run's time limit expires.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Scans the batches of one fetch, or starts the next round. Returns `false` once the run has ended.
    pub async fn step(&mut self) -> bool {
        if self.end.is_none() {
            self.end = self.advance().await.unwrap_or_else(|error| Some(RunEnd::Failed(error.message)));
            // Flush the rows that were held back for ordering, except after a pause: the next request then returns them
            // in the right order.
            if self.end.as_ref().is_some_and(|end| *end != RunEnd::Paused) {
                let rows = self.search_mut().take_all_rows();
                self.rows.extend(rows);
                self.end = self.natural_end().or(self.end.take());
            }
        }
        self.end.is_none()
    }

    /// Takes the rows found since the last call. The cursor in a report continues after these rows.
    pub fn take_rows(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.rows)
    }

    pub fn report(&self) -> RunReport {
        let search = self.search();
        let before = &self.range.cursor;
        let cursor = SearchCursor {
            found: before.found + search.counts.found + search.counts.omitted,
            bytes: before.bytes + search.counts.bytes,
            undecoded: before.undecoded + search.matcher.undecoded,
            skipped_batches: before.skipped_batches + search.counts.skipped_batches,
            rest: search.rest(),
            ..before.clone()
        };
        RunReport {
            end: self.end.clone(),
            cursor,
            counts: search.counts.clone(),
            elapsed: self.started.elapsed(),
            has_decoded: search.matcher.has_decoded,
            first_problem: search.matcher.first_problem.clone(),
        }
    }

    fn search(&self) -> &Search {
        self.search.as_ref().expect("a scan returns the search")
    }

    fn search_mut(&mut self) -> &mut Search {
        self.search.as_mut().expect("a scan returns the search")
    }

    fn natural_end(&self) -> Option<RunEnd> {
        let search = self.search();
        let is_at_limit = self.query_limit.is_some_and(|limit| self.range.cursor.found + search.counts.found >= limit);
        if is_at_limit || search.is_exhausted() {
            Some(RunEnd::Complete)
        } else {
            (search.is_full() && self.watcher.is_none()).then_some(RunEnd::Full)
        }
    }

    /// Returns true if the run may stop before it is finished. Unless it is a live tail or has used up `OVERTIME_MAX`,
    /// it must first make some progress, or continuing the search repeatedly might never complete it.
    fn may_end_early(&self) -> bool {
        self.watcher.is_some() || self.search().has_advanced() || Instant::now() >= self.deadline + OVERTIME_MAX
    }

    fn early_end(&self) -> Option<RunEnd> {
        let now = Instant::now();
        let bytes = self.received_bytes.max(self.search().counts.bytes);
        let has_grown = |watcher: &TopicWatcher| watcher.partition_count() as u64 > self.range.cursor.partition_count;
        if bytes >= self.console.messages.budget.bytes || now >= self.deadline {
            return Some(RunEnd::Budget);
        }
        let is_due = self.pause_at.is_some_and(|at| now >= at);
        (is_due || self.watcher.as_ref().is_some_and(has_grown)).then_some(RunEnd::Paused)
    }

    async fn advance(&mut self) -> Result<Option<RunEnd>, ClientError> {
        if let Some(end) = self.natural_end().or_else(|| self.early_end().filter(|_| self.may_end_early())) {
            return Ok(Some(end));
        }

        self.pace().await?;
        let fetched = match self.ahead.take() {
            Some(fetched) => fetched,
            None => self.consumer.next_batches().await?,
        };
        let Some(fetched) = fetched else {
            self.begin_round();
            return Ok(None);
        };

        let received: u64 = fetched.iter().map(|part| part.received_bytes as u64).sum();
        let partitions: Vec<i32> = fetched.iter().map(|part| part.partition).collect();
        let must_stop = self.stop_condition();
        let search = self.search.take().expect("one scan runs at a time");
        let scanning = scan(search, fetched, must_stop, &self.console.schemas);
        // Prefetch during the scan, except for a live tail, whose next fetch may wait for new records and would delay
        // these rows.
        let consumer = &mut self.consumer;
        let fetches_ahead = self.watcher.is_none();
        let fetching = async { if fetches_ahead { consumer.next_batches().await.map(Some) } else { Ok(None) } };
        let ((mut search, outcome), ahead) = tokio::join!(biased; scanning, fetching);

        self.received_bytes += received;
        self.rows.extend(search.take_rows());
        for partition in partitions.into_iter().filter(|partition| !search.is_reading(*partition)) {
            self.consumer.stop_reading(partition);
        }
        self.search = Some(search);
        self.ahead = ahead?;
        Ok((outcome == ScanOutcome::Stopped).then(|| self.early_end().unwrap_or(RunEnd::Budget)))
    }

    fn begin_round(&mut self) {
        let search = self.search_mut();
        search.end_round();
        let rows = search.take_rows();
        let round = search.next_round();
        self.rows.extend(rows);
        if let Some(round) = round {
            let partition_bytes_max = if self.watcher.is_some() { FETCH_BYTES } else { round.partition_bytes as i32 };
            self.consumer.limit(FetchLimits { bytes_max: FETCH_BYTES, partition_bytes_max });
            self.consumer.assign(round.ranges);
        }
    }

    /// Sleeps as needed to respect the byte rate limit. For a live tail, also limits the fetch rate and refills the row
    /// quota.
    async fn pace(&mut self) -> Result<(), ClientError> {
        let due = self.received_bytes as f64 / self.console.messages.budget.bytes_per_second as f64;
        let until = (self.started + Duration::from_secs_f64(due.min(1e6))).min(self.deadline);
        let mut pause = until.min(self.pause_at.unwrap_or(until)).saturating_duration_since(Instant::now());
        if let Some(watcher) = &self.watcher {
            self.consumer.check_topic(watcher.topic_id())?;
            pause = pause.max(TAIL_PAUSE / self.consumer.cluster.brokers.addresses.len().max(1) as u32);
            let second = self.started.elapsed().as_secs();
            if std::mem::replace(&mut self.allowed_second, second) < second {
                self.search_mut().allow(TAIL_ROWS_PER_SECOND);
            }
        }
        if !pause.is_zero() {
            self.console.world.sleep(pause).await;
        }
        Ok(())
    }

    fn stop_condition(&self) -> impl Fn(u64) -> bool + Clone + Send + use<> {
        let is_dropped = self.is_dropped.clone();
        let may_end = self.may_end_early();
        let bytes_max = self.console.messages.budget.bytes;
        let until = self.deadline.min(self.pause_at.unwrap_or(self.deadline));
        move |bytes| is_dropped.load(Ordering::Relaxed) || may_end && (bytes >= bytes_max || Instant::now() >= until)
    }
}

/// Returns the time limit of a search, which is longer for a live tail.
pub fn time_max(v: &Visit, request: &SearchRequest) -> Duration {
    v.console.messages.budget.time * if request.follows() { TAIL_TIME_FACTOR } else { 1 }
}

async fn take_slot(v: &Visit, follows: bool) -> PageResult<OwnedSemaphorePermit> {
    let state = &v.console.messages;
    let slots = if follows { &state.tails } else { &state.searches };
    let slot = v.console.world.timeout(SLOT_WAIT_MAX, slots.clone().acquire_owned()).await;
    slot.ok().and_then(Result::ok).ok_or_else(|| {
        let most = state.budget.searches;
        let message = tr!(
            v,
            "The console is at its limit of searches or live tails (`--searches {most}`). Stop one, or wait.",
            "同时进行的搜索或实时跟踪已达上限（`--searches {most}`）。请停止其中一个，或稍后重试。"
        );
        PageError::new(429, message)
    })
}

/// Scans batches on the blocking pool. Whenever a record needs a schema that is not yet known, fetches it and resumes.
async fn scan(
    mut search: Search,
    fetched: Vec<FetchedBatches>,
    must_stop: impl Fn(u64) -> bool + Clone + Send + 'static,
    schemas: &SchemaStore,
) -> (Search, ScanOutcome) {
    let fetched = Arc::new(fetched);
    loop {
        let fetched = fetched.clone();
        let must_stop = must_stop.clone();
        let task = tokio::task::spawn_blocking(move || {
            let mut outcomes =
                fetched.iter().map(|part| search.scan(part.partition, &part.batches, part.offsets.end, &must_stop));
            let outcome = outcomes.find(|outcome| *outcome != ScanOutcome::Done);
            (search, outcome.unwrap_or(ScanOutcome::Done))
        });

        let outcome;
        (search, outcome) = match task.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(scanned) => scanned,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // A blocking task is cancelled only when the runtime shuts down.
            Err(Err(_)) => std::future::pending().await,
        };
        let ScanOutcome::NeedsSchema(missing) = outcome else { return (search, outcome) };
        schemas.add(missing, &mut search.matcher.schemas).await;
    }
}
