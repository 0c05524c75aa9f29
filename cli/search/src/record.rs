//! Records that borrow the bytes of their batch, so that a scan need not copy a record that does not match.

use odradek_records::{BatchHeader, RawRecord};
use odradek_schemas::Content;
use odradek_schemas::input::ByteInput;

#[derive(Clone, Copy, Debug, Default)]
pub struct RecordView<'a> {
    pub partition: i32,
    pub offset: i64,
    /// Milliseconds since 1970; -1 if the record has none.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: RecordHeaders<'a>,
}

impl<'a> RecordView<'a> {
    /// Creates a view of `raw`. Parse errors are ignored, because `raw_records` has already validated its layout.
    #[inline]
    pub fn of(partition: i32, batch: &BatchHeader, raw: &RawRecord<'a>) -> Self {
        let mut input = ByteInput(raw.after_timestamp);
        let _offset_delta = input.zigzag();
        let key = nullable(&mut input);
        let value = nullable(&mut input);
        let _header_count = input.zigzag();
        let timestamp = if batch.attributes.is_log_append_time() { batch.max_timestamp } else { raw.timestamp };
        Self { partition, offset: raw.offset.0, timestamp: timestamp.0, key, value, headers: RecordHeaders(input) }
    }

    /// Returns the total size of the key, the value and the headers in bytes.
    pub fn size(&self) -> usize {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers: usize = self.headers.map(|(name, value)| name.len() + length(value)).sum();
        length(self.key) + length(self.value) + headers
    }
}

/// Iterates over the names and values of a record's headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordHeaders<'a>(ByteInput<'a>);

impl<'a> Iterator for RecordHeaders<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some((nullable(&mut self.0)?, nullable(&mut self.0)))
    }
}

#[inline]
fn nullable<'a>(input: &mut ByteInput<'a>) -> Option<&'a [u8]> {
    let length = usize::try_from(input.zigzag().ok()?).ok()?;
    input.take(length).ok()
}

/// A record with its key and value in readable form.
#[derive(Clone, Debug, Default)]
pub struct DecodedRecord<'a> {
    pub view: RecordView<'a>,
    pub key: Option<Content<'a>>,
    pub value: Option<Content<'a>>,
}

impl<'a> DecodedRecord<'a> {
    /// Returns the record with its key and value as they are stored.
    #[inline]
    pub fn plain(view: RecordView<'a>) -> Self {
        Self { view, key: view.key.map(Content::plain), value: view.value.map(Content::plain) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::test_runner::{Config, RngSeed};

    /// The same cases in every run.
    pub fn seeded(cases: u32) -> Config {
        Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
    }
}
