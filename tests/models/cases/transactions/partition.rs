//! The log and the producer states of one partition.

use odradek_broker_storage::{AbortedTxn, AppendOrigin, ProducerStateConfig, ProducerStates};
use odradek_common::{ErrorCode, LeaderEpoch, Offset};
use odradek_records::{BatchAttributes, BatchHeader};

use super::{Entry, NOW};

/// A partition at its leader. What is appended is committed at once.
#[derive(Clone, Debug)]
pub(super) struct Partition {
    pub leader_epoch: LeaderEpoch,
    pub producers: ProducerStates,
    pub log: Vec<Entry>,
    pub aborted: Vec<AbortedTxn>,
}

impl Partition {
    pub fn new() -> Self {
        Self { leader_epoch: LeaderEpoch(0), producers: Self::nothing_known(), log: Vec::new(), aborted: Vec::new() }
    }

    fn nothing_known() -> ProducerStates {
        ProducerStates::new(ProducerStateConfig { verify_transactions: true, ..ProducerStateConfig::default() }, 0)
    }

    pub fn header(offset: usize, entry: Entry) -> BatchHeader {
        let (producer, base_sequence, control) = match entry {
            Entry::Data { producer, sequence, .. } => (producer, sequence, 0),
            Entry::Marker { producer, .. } => (producer, -1, BatchAttributes::CONTROL),
        };
        BatchHeader {
            base_offset: Offset(offset as i64),
            size: 0,
            leader_epoch: LeaderEpoch(0),
            crc: 0,
            attributes: BatchAttributes(BatchAttributes::TRANSACTIONAL | control),
            last_offset_delta: 0,
            base_timestamp: NOW.wall,
            max_timestamp: NOW.wall,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            base_sequence,
            record_count: 1,
        }
    }

    /// As `Log::append_as_leader`: a duplicate is answered as what it repeats, and so is a marker.
    pub fn append(&mut self, entry: Entry, origin: AppendOrigin) -> Result<(), ErrorCode> {
        let decision = origin.decision();
        if decision.is_some_and(|decision| decision.leader_epoch != self.leader_epoch) {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        let header = Self::header(self.log.len(), entry);
        if origin.is_client() && self.producers.find_duplicate(&header).is_some() {
            return Ok(());
        }
        let marker = match &entry {
            Entry::Marker { marker, .. } => Some(marker),
            Entry::Data { .. } => None,
        };
        self.producers.check(&header, marker, origin).map_err(|error| error.code())?;
        let decided = decision.zip(marker.copied());
        if decided.is_some_and(|(decision, marker)| {
            self.producers.find_duplicate_marker(header.producer_id, marker, decision).is_some()
        }) {
            return Ok(());
        }
        self.log.push(entry);
        self.take_in(header, entry);
        if let Some((decision, marker)) = decided {
            self.producers.remember_marker(header.producer_id, marker, decision, header.base_offset);
        }
        Ok(())
    }

    fn take_in(&mut self, header: BatchHeader, entry: Entry) {
        let marker = match entry {
            Entry::Marker { marker, .. } => Some((marker, NOW.wall)),
            Entry::Data { .. } => None,
        };
        if let Some(completed) = self.producers.apply(&header, marker) {
            self.aborted.extend(self.producers.complete(completed));
        }
        self.producers.on_high_watermark(header.base_offset.0 + 1);
    }

    /// Another replica leads, which knows what is in the log.
    pub fn change_leader(&mut self) {
        self.leader_epoch.0 += 1;
        self.producers = Self::nothing_known();
        self.aborted.clear();
        for (offset, entry) in self.log.clone().into_iter().enumerate() {
            self.take_in(Self::header(offset, entry), entry);
        }
    }

    pub fn last_stable_offset(&self) -> usize {
        self.producers.first_unstable_offset().map_or(self.log.len(), |first| first as usize)
    }

    /// The transactions of what a read-committed reader sees.
    pub fn visible(&self) -> Vec<u8> {
        let below = self.log.iter().take(self.last_stable_offset()).zip(0..);
        let seen = below.filter_map(|(entry, offset)| {
            let Entry::Data { producer, transaction, .. } = entry else { return None };
            let is_aborted = self.aborted.iter().any(|aborted| {
                aborted.producer_id == producer.id && (aborted.first_offset.0..=aborted.last_offset.0).contains(&offset)
            });
            (!is_aborted).then_some(*transaction)
        });
        seen.collect()
    }
}
