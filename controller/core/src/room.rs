//! Moves leadership away from log directories without room for clients' records.
//!
//! A leader without room refuses every producer, while another member of the ISR may have room. Leadership then moves to that member.
//! Reads continue, and the old leader stays in the ISR as long as it keeps up. If no member has room, the leader stays.
//!
//! Brokers report full directories on their liveness streams. The reports are soft state of the active controller. A new active
//! controller moves no leader before it has heard every unfenced broker, because the broker that it would choose may be full.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odradek_common::BrokerId;
use odradek_common::seeded_bugs::{Bug, active};
use odradek_common::time::Instant;
use odradek_metadata::{DirectoryId, Image, PartitionRegistration, directory};

use crate::decider::{Decider, Draft, Event};
use crate::elections::{ELECTIONS_PER_BALANCE_MAX, IsrDeparture, can_lead};

/// A directory counts as full for this long after it has room again. The space that retention frees fills up again quickly, and
/// leadership would move back and forth.
pub const ROOM_HOLD: Duration = Duration::from_secs(60);

/// The full directories of one broker, with the time since which each has room again.
#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerFullDirectories(BTreeMap<DirectoryId, Option<Instant>>);

impl BrokerFullDirectories {
    /// Takes in a report of the directories without room. A directory that is no longer reported has room again after
    /// [`ROOM_HOLD`]. Returns whether another directory has become full.
    pub fn heard(&mut self, full: &[DirectoryId], now: Instant) -> bool {
        self.0.retain(|directory, room_since| {
            full.contains(directory) || now.saturating_since(*room_since.get_or_insert(now)) < ROOM_HOLD
        });
        let known = self.0.len();
        self.0.extend(full.iter().map(|directory| (*directory, None)));
        // A directory within its hold time was counted before.
        self.0.len() > known
    }

    fn at(&self, now: Instant) -> impl Iterator<Item = DirectoryId> + '_ {
        let has_room =
            move |since: &Option<Instant>| since.is_some_and(|since| now.saturating_since(since) >= ROOM_HOLD);
        self.0.iter().filter(move |(_, since)| !has_room(since)).map(|(directory, _)| *directory)
    }
}

/// The full directories of all brokers. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FullDirectories(Arc<BTreeSet<(BrokerId, DirectoryId)>>);

impl FullDirectories {
    /// Whether the broker has room for clients' records of this partition. For a replica without a directory any directory with room
    /// will do.
    pub fn has_room(&self, image: &Image, partition: &PartitionRegistration, id: BrokerId) -> bool {
        if self.0.is_empty() || active(Bug::FullLeaderStays) {
            return true;
        }
        let is_full = |directory: DirectoryId| self.0.contains(&(id, directory));
        match partition.directory(id) {
            Some(directory) if directory != directory::UNASSIGNED => !is_full(directory),
            _ => {
                let directories = image.broker(id).map_or(&[][..], |broker| &broker.log_dirs);
                directories.is_empty() || !directories.iter().all(|directory| is_full(*directory))
            }
        }
    }
}

impl Decider {
    /// Replaces leaders without room where another member of the ISR has room. Checks again whenever the metadata or the reported
    /// directories have changed.
    pub(crate) fn move_leaders_to_room(&mut self, draft: &mut Draft, now: Instant) {
        let brokers = self.liveness.brokers.iter();
        let full = brokers.flat_map(|(id, liveness)| liveness.full.at(now).map(|directory| (*id, directory)));
        let full: BTreeSet<_> = full.collect();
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
        let has_room = |partition: &PartitionRegistration, id| self.full.has_room(image, partition, id);
        let stuck_at = |leader: BrokerId| {
            draft.select_held(leader, |partition| {
                let can_take_over = |id: &BrokerId| has_room(partition, *id) && can_lead(image, partition, *id);
                partition.leader == leader && !has_room(partition, leader) && partition.isr.iter().any(can_take_over)
            })
        };
        let full_brokers: BTreeSet<BrokerId> = self.full.0.iter().map(|(id, _)| *id).collect();
        let mut stuck: Vec<_> = full_brokers.into_iter().flat_map(stuck_at).collect();
        stuck.sort();
        if stuck.is_empty() {
            self.room_checked_at = Some(self.overlay.offset());
            return;
        }
        // The elections beyond the limit follow with the next check.
        stuck.truncate(ELECTIONS_PER_BALANCE_MAX);
        draft.event(Event::LeadersLeaveFullDirectories { partitions: stuck.len() });
        draft.update(stuck, IsrDeparture::None, &self.settings);
    }
}
