//! Moves leadership away from full log directories.
//!
//! A leader with a full disk rejects all produce requests, so leadership moves to an ISR member with free space. Reads
//! continue, and the old leader stays in the ISR as long as it keeps up. If no member has space, the leader stays.
//!
//! Brokers report full directories in their heartbeats, and the active controller keeps the reports in memory. After a
//! failover, it moves no leader until it has heard from every unfenced broker, because the one that it would choose may
//! be full too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_metadata::{DirectoryId, Image, PartitionRegistration, directory};

use crate::decider::{Decider, Draft, Event};
use crate::elections::{ELECTIONS_PER_BALANCE_MAX, IsrDeparture, can_lead};

/// How long a directory still counts as full after it has free space again. Space freed by retention fills up quickly,
/// and leadership would otherwise move back and forth.
pub const ROOM_HOLD: Duration = Duration::from_secs(60);

/// Whether a replica can accept records, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaRoom {
    Enough,
    /// It has had room for less than [`ROOM_HOLD`], and leads only instead of a replica that has none.
    Recent,
    None,
}

/// One broker's full log directories. A directory that has free space again is kept for a while, with the time when
/// that began.
#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerFullDirectories(BTreeMap<DirectoryId, Option<Instant>>);

impl BrokerFullDirectories {
    /// Updates the set from a heartbeat's list of full directories. A directory that is no longer listed is dropped
    /// after [`ROOM_HOLD`]. Returns true if a new directory has become full.
    pub fn heard(&mut self, full: &[DirectoryId], now: Instant) -> bool {
        self.0.retain(|directory, room_since| {
            full.contains(directory) || now.saturating_since(*room_since.get_or_insert(now)) < ROOM_HOLD
        });
        let known = self.0.len();
        self.0.extend(full.iter().map(|directory| (*directory, None)));
        // A directory that was still in the set does not count as new.
        self.0.len() > known
    }

    fn at(&self, now: Instant) -> impl Iterator<Item = (DirectoryId, ReplicaRoom)> + '_ {
        self.0.iter().filter_map(move |(directory, room_since)| match room_since {
            None => Some((*directory, ReplicaRoom::None)),
            Some(since) => (now.saturating_since(*since) < ROOM_HOLD).then_some((*directory, ReplicaRoom::Recent)),
        })
    }
}

/// The full directories of all brokers. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FullDirectories(Arc<BTreeMap<(BrokerId, DirectoryId), ReplicaRoom>>);

impl FullDirectories {
    /// Returns the broker's room for this partition's records. If the replica has no directory yet, the best one counts.
    pub fn room(&self, image: &Image, partition: &PartitionRegistration, id: BrokerId) -> ReplicaRoom {
        if self.0.is_empty() || active(Bug::FullLeaderStays) {
            return ReplicaRoom::Enough;
        }
        let room_in = |directory: &DirectoryId| self.0.get(&(id, *directory)).copied().unwrap_or(ReplicaRoom::Enough);
        match partition.directory(id) {
            Some(directory) if directory != directory::UNASSIGNED => room_in(&directory),
            _ => {
                let directories = image.broker(id).map_or(&[][..], |broker| &broker.log_dirs);
                directories.iter().map(room_in).min().unwrap_or(ReplicaRoom::Enough)
            }
        }
    }
}

impl Decider {
    /// Moves leadership from full disks to ISR members with free space. The search is repeated only when the metadata
    /// or the set of full directories has changed.
    pub(crate) fn move_leaders_to_room(&mut self, draft: &mut Draft, now: Instant) {
        let brokers = self.liveness.brokers.iter();
        let full =
            brokers.flat_map(|(id, liveness)| liveness.full.at(now).map(|(directory, room)| ((*id, directory), room)));
        let full: BTreeMap<_, _> = full.collect();
        if *self.full.0 != full {
            self.full = FullDirectories(Arc::new(full));
            self.room_checked_at = None;
        }
        draft.full = self.full.clone();

        if self.full.0.is_empty() || self.room_checked_at == Some(self.overlay.offset()) {
            return;
        }
        if draft.image.alive_brokers().any(|broker| !self.liveness.has_heard(broker.id)) {
            return;
        }

        let image = &draft.image;
        let room = |partition: &PartitionRegistration, id| self.full.room(image, partition, id);
        let stuck_at = |leader: BrokerId| {
            draft.select_partitions_on(leader, |partition| {
                let can_take_over =
                    |id: &BrokerId| room(partition, *id) < room(partition, leader) && can_lead(image, partition, *id);
                partition.leader == leader && partition.isr.iter().any(can_take_over)
            })
        };
        let full_brokers: BTreeSet<BrokerId> = self.full.0.keys().map(|(id, _)| *id).collect();
        let mut stuck: Vec<_> = full_brokers.into_iter().flat_map(stuck_at).collect();
        stuck.sort();

        if stuck.is_empty() {
            self.room_checked_at = Some(self.overlay.offset());
            return;
        }
        // Elections beyond the limit are left to the next check.
        stuck.truncate(ELECTIONS_PER_BALANCE_MAX);
        draft.event(Event::LeadersLeaveFullDirectories { partitions: stuck.len() });
        draft.apply_departure_to_all(stuck, IsrDeparture::None, &self.settings);
    }
}
