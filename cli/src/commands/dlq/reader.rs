//! Reads the dead letters of one group that a command's arguments select.
//!
//! Reading stops at the end offsets that the dead-letter topic had at the start, so a replay never picks up new dead
//! letters caused by the records that it has produced. Filters apply to the original records, after decoding.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::Isolation;
use odradek_client::kafka::bounds::{ReadGaps, check_gaps};
use odradek_client::kafka::consumer::{Consumer, ENDLESS, PartitionRanges};
use odradek_client::text::names::suggestion;
use odradek_common::dead_letters::{GROUP_TOPIC_CONFIG, TOPIC_ENABLE_CONFIG};
use odradek_operations::dead_letters::{self, DeadLetter, LetterOriginal, LetterRange, LetterReader};
use odradek_records::Record;
use odradek_terminal::output::{self, counted, quote};
use odradek_transfer::commands::consume::decoding::{RecordDecoder, check_all_decoded};
use odradek_transfer::commands::consume::filter::ConsumeFilter;
use odradek_transfer::commands::consume::gaps::await_bounds;
use odradek_transfer::commands::consume::window::ReadWindow;

use crate::args::StartPosition;
use crate::args::records::LetterSelection;
use crate::commands::Context;

pub struct SelectedLetter {
    pub letter: DeadLetter,
    pub original: LetterOriginal,
    /// The original record, decoded for display and filtering. A replay produces the undecoded `original` instead.
    pub readable: Option<Record>,
}

pub struct SelectedLetters<'a> {
    context: &'a Context,
    selection: &'a LetterSelection,
    /// The record decoder for each topic that the original records come from. The value is `None` if no flag requests
    /// decoding.
    decoders: BTreeMap<String, Option<RecordDecoder>>,
    reader: LetterReader,
    window: ReadWindow,
    filter: Option<ConsumeFilter>,
    /// The selected offset ranges of the dead-letter topic, in ascending order and without overlaps.
    selected: Vec<LetterRange>,
    /// The first offset of the time or offset window (`--from`) in each partition of the dead-letter topic.
    starts: BTreeMap<i32, i64>,
    unfiltered: usize,
    gaps: ReadGaps,
    /// The first error for an original record that cannot be read.
    unreadable: Option<ClientError>,
}

impl<'a> SelectedLetters<'a> {
    pub async fn open(context: &'a Context, group: &str, selection: &'a LetterSelection) -> Result<Self, ClientError> {
        let filter = ConsumeFilter::new(&selection.filter)?;
        let filter = if selection.filter.is_empty() { None } else { Some(filter) };
        let window = ReadWindow {
            from: selection.from.unwrap_or(StartPosition::Earliest),
            until: selection.until,
            follows: false,
        };
        window.check()?;

        let mut topic = match &selection.dlq_topic {
            Some(name) => context.topic(name).await?,
            None => {
                let Some(name) = dead_letters::topic_of_group(context, group).await? else {
                    return Err(no_config(context, group).await);
                };
                dead_letters::find_topic(context, &name).await?.ok_or_else(|| no_topic(group, &name))?
            }
        };

        let named = selection.letters.iter().map(|range| range.partition).chain(selection.partition.iter().copied());
        let partitions = topic.select_partitions(&Vec::from_iter(named))?;
        let bounds = await_bounds(&mut topic, Isolation::ReadCommitted, &partitions).await?;
        let (present, gaps) = window.resolve(&mut topic, bounds).await?;
        let consumer = Consumer::new(topic, Isolation::ReadCommitted);
        for range in selection.letters.iter().filter(|range| range.offsets.end != ENDLESS) {
            if within(range, &present).offsets.is_empty() && !gaps.contains_key(&range.partition) {
                let place = format!("{}:{} in {}", range.partition, range.offsets.start, consumer.cluster.topic);
                let message = format!("found no letter {place}; `odradek dlq list {}` shows them", quote(group));
                return Err(ClientError::new(ErrorKind::NotFound, message));
            }
        }

        let selected = if selection.letters.is_empty() {
            partitions.into_iter().map(|partition| LetterRange { partition, offsets: 0..ENDLESS }).collect()
        } else {
            merged(selection.letters.clone())
        };
        Ok(Self {
            context,
            selection,
            decoders: BTreeMap::new(),
            reader: LetterReader::new(
                context,
                group,
                consumer,
                selected.iter().map(|range| within(range, &present)).collect(),
            ),
            window,
            filter,
            selected,
            starts: present.iter().map(|(partition, offsets)| (*partition, offsets.start)).collect(),
            unfiltered: 0,
            gaps,
            unreadable: None,
        })
    }

    pub fn topic(&self) -> &str {
        self.reader.topic()
    }

    pub async fn next(&mut self) -> Result<Option<SelectedLetter>, ClientError> {
        while let Some((letter, original)) = self.reader.next().await? {
            if !self.window.has_time(letter.record.timestamp.0) {
                continue;
            }
            let readable = match original.record() {
                Some(record) => Some(self.readable(&letter, record).await?),
                None => None,
            };
            if let LetterOriginal::Unreadable(error) = &original {
                self.unreadable.get_or_insert_with(|| error.clone());
            } else {
                self.unfiltered += usize::from(self.filter.is_some() && readable.is_none());
            }
            let decodes = self.selection.decoding.is_on();
            let matches = |filter: &mut ConsumeFilter| match &readable {
                Some(record) if decodes => filter.matches(record),
                Some(record) => filter.matches_stored(record),
                None => false,
            };
            if self.filter.as_mut().is_none_or(matches) {
                return Ok(Some(SelectedLetter { letter, original, readable }));
            }
        }
        Ok(None)
    }

    async fn readable(&mut self, letter: &DeadLetter, record: &Record) -> Result<Record, ClientError> {
        let origin = &letter.origin;
        let LetterSelection { decoding, filter, .. } = self.selection;
        let decoder = match self.decoders.entry(origin.topic.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(RecordDecoder::new(self.context, &origin.topic, decoding, filter)?),
        };
        match decoder {
            Some(decoder) => decoder.decoded(record, origin.partition, origin.offset).await,
            None => Ok(record.clone()),
        }
    }

    /// Fails if a partition of the dead-letter topic, or one of the original records so far, could not be read.
    pub fn check_readable(&self) -> Result<(), ClientError> {
        check_gaps(self.topic(), &self.gaps)?;
        self.unreadable.clone().map_or(Ok(()), Err)
    }

    /// Fails if an original record could not be decoded, because a filter may then have missed it.
    pub fn check_decoded(&self) -> Result<(), ClientError> {
        self.filter.iter().try_for_each(|filter| filter.check_readable("add --decode"))?;
        check_all_decoded(self.decoders.values().flatten())
    }

    /// Returns command-line arguments (`PARTITION:FIRST-LAST`) that select the remaining dead letters, starting at the
    /// offsets in `positions`.
    pub fn remainder(&self, positions: &BTreeMap<i32, i64>) -> Vec<String> {
        let words = self.selected.iter().filter_map(|LetterRange { partition, offsets }| {
            let first = offsets.start.max(*positions.get(partition).unwrap_or(&self.starts[partition]));
            let last = if offsets.end == ENDLESS { String::new() } else { (offsets.end - 1).to_string() };
            (first < offsets.end).then(|| format!("{partition}:{first}-{last}"))
        });
        words.collect()
    }

    pub fn note_skipped(&self) {
        if self.reader.other_records > 0 {
            output::note(&format!(
                "skipped {} without the headers of a dead letter",
                counted(self.reader.other_records, "record")
            ));
        }
        if self.unfiltered > 0 {
            output::note(&format!("the filter skipped {} whose record is deleted", counted(self.unfiltered, "letter")));
        }
    }
}

fn within(range: &LetterRange, present: &PartitionRanges) -> LetterRange {
    let bounds = present.get(&range.partition).unwrap_or(&(0..0));
    LetterRange { offsets: range.offsets.start.max(bounds.start)..range.offsets.end.min(bounds.end), ..*range }
}

fn merged(mut ranges: Vec<LetterRange>) -> Vec<LetterRange> {
    ranges.sort_by_key(|range| (range.partition, range.offsets.start));
    ranges.dedup_by(|later, kept| {
        let joins = later.partition == kept.partition && later.offsets.start <= kept.offsets.end;
        if joins {
            kept.offsets.end = kept.offsets.end.max(later.offsets.end);
        }
        joins
    });
    ranges
}

async fn no_config(context: &Context, group: &str) -> ClientError {
    let topics = dead_letters::topics_by_group(context).await.unwrap_or_default();
    let message = match topics.iter().find(|(_, topic)| *topic == group) {
        Some((owner, _)) => format!("{group} is a topic; name its group, {owner}"),
        None => {
            let otherwise = "`odradek dlq list` shows the groups with one, and --dlq-topic names a former one";
            let remedy = suggestion(group, topics.keys()).unwrap_or_else(|| otherwise.to_owned());
            format!("group {group} has no dead-letter topic ({GROUP_TOPIC_CONFIG}); {remedy}")
        }
    };
    ClientError::new(ErrorKind::NotFound, message)
}

fn no_topic(group: &str, topic: &str) -> ClientError {
    let remedy = format!("odradek topic create {} --config {TOPIC_ENABLE_CONFIG}=true", quote(topic));
    ClientError::new(
        ErrorKind::NotFound,
        format!("there is no topic {topic} for the dead letters of {group}; `{remedy}` makes it"),
    )
}
