//! Group members that behave like real clients: they look for their coordinator again, rejoin on request, read their partitions and
//! commit. The leader of a classic group also rejoins for new partitions. `History::progressed` records each partition's progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odradek_common::ErrorCode;

use crate::client::{Client, FetchPosition, Membership, RequestFailure};
use crate::cluster::Cluster;
use crate::mixes;
use crate::workload::JobContext;

/// Pause between two heartbeats.
const ROUND: Duration = Duration::from_millis(500);

/// Handle of a running member.
#[derive(Clone, Default)]
pub(super) struct Member {
    vanishes: Arc<AtomicBool>,
    leaves: Arc<AtomicBool>,
    /// The partitions assigned to the member.
    has: Arc<parking_lot::Mutex<BTreeSet<i32>>>,
}

/// A running member.
struct RunningMember {
    place: JobContext,
    client: Client,
    topic: &'static str,
    who: Membership,
    positions: BTreeMap<i32, i64>,
    /// Number of partitions in the assignment that it made as the group's leader; 0: another member leads.
    assigned: usize,
    /// A failed round may have lost an assignment. A coordinator repeats it only for a heartbeat with all fields (KIP-848).
    has_failed: bool,
}

impl Member {
    /// `is_consumer`: the member uses the newer protocol (KIP-848).
    pub(super) fn start(
        cluster: &mut Cluster<'_>,
        topic: &'static str,
        group: &'static str,
        name: &'static str,
        is_consumer: bool,
    ) -> Self {
        let member = Self::default();
        let told = member.clone();
        mixes::ask(cluster, move |place| {
            let member_id = if is_consumer { name.to_owned() } else { String::new() };
            let who = Membership { group: group.to_owned(), member_id, generation: 0, is_consumer };
            let client = place.client();
            let mut member =
                RunningMember { place, client, topic, who, positions: BTreeMap::new(), assigned: 0, has_failed: false };
            vec![Box::pin(async move { member.run(&told).await })]
        });
        member
    }

    /// Ends the member without a LeaveGroup.
    pub(super) fn vanish(&self) {
        self.vanishes.store(true, Ordering::Relaxed);
    }

    pub(super) fn leave(&self) {
        self.leaves.store(true, Ordering::Relaxed);
    }

    pub(super) fn has(&self) -> BTreeSet<i32> {
        self.has.lock().clone()
    }
}

/// Name of a group's reader of a partition, for `History::progressed`.
pub(super) fn reader(topic: &str, partition: i32, group: &str) -> String {
    format!("the reader of {topic}-{partition} in group {group}")
}

impl RunningMember {
    async fn run(&mut self, told: &Member) {
        while !self.place.history.stops() && !told.vanishes.load(Ordering::Relaxed) {
            if told.leaves.load(Ordering::Relaxed) {
                let _ = if self.who.is_consumer {
                    self.client.consumer_leave(&self.who).await
                } else {
                    self.client.leave(&self.who).await
                };
                break;
            }
            let outcome = self.one_round().await;
            self.has_failed = outcome.is_err();
            match outcome {
                Ok(()) => {}
                Err(RequestFailure::Kafka(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch)) => {
                    self.start_over()
                }
                Err(RequestFailure::Kafka(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration)) => {
                    self.who.generation = 0;
                }
                Err(RequestFailure::Kafka(ErrorCode::MemberIdRequired)) => continue,
                Err(failure) => {
                    tracing::debug!(?failure, "a member retries");
                    self.client.forget_coordinators();
                }
            }
            *told.has.lock() = self.positions.keys().copied().collect();
            self.place.world.sleep(ROUND).await;
        }
        told.has.lock().clear();
    }

    fn start_over(&mut self) {
        self.who.generation = 0;
        self.positions.clear();
        if !self.who.is_consumer {
            self.who.member_id.clear();
        }
    }

    async fn one_round(&mut self) -> Result<(), RequestFailure> {
        self.client.refresh(self.topic).await?;
        let mine = if self.who.is_consumer { self.heartbeat().await? } else { self.heartbeat_or_join().await? };
        if let Some(mine) = mine {
            self.positions.retain(|partition, _| mine.contains(partition));
            let new: Vec<i32> = mine.into_iter().filter(|new| !self.positions.contains_key(new)).collect();
            if !new.is_empty() {
                let committed = self.client.committed(&self.who.group, self.topic, &new, false).await?;
                self.positions.extend(committed.into_iter().map(|(partition, found)| (partition, found.offset.max(0))));
            }
        }
        let mut further = Vec::new();
        for (partition, position) in &mut self.positions {
            if let Ok(reading) = self.client.read(self.topic, *partition, FetchPosition::offset(*position)).await
                && reading.next_offset > *position
            {
                *position = reading.next_offset;
                further.push(*partition);
            }
        }
        if !further.is_empty() {
            self.client.commit(&self.who, self.topic, &self.positions).await?;
            let group = &self.who.group;
            further.iter().for_each(|read| self.place.history.progressed(reader(self.topic, *read, group)));
        }
        Ok(())
    }

    /// One heartbeat of the newer protocol. Returns a new assignment.
    async fn heartbeat(&mut self) -> Result<Option<Vec<i32>>, RequestFailure> {
        let owned: Vec<i32> = self.positions.keys().copied().collect();
        let is_full = self.who.generation == 0 || self.has_failed;
        let beat = self.client.consumer_heartbeat(&self.who, self.topic, &owned, is_full).await?;
        self.who.generation = beat.epoch;
        Ok(beat.assigned)
    }

    /// One heartbeat of the classic protocol, or the way into the next generation. Returns a new assignment.
    async fn heartbeat_or_join(&mut self) -> Result<Option<Vec<i32>>, RequestFailure> {
        let known = self.client.leaders.len();
        if self.who.generation > 0 && (self.assigned == 0 || self.assigned == known) {
            self.client.heartbeat(&self.who).await?;
            return Ok(None);
        }
        let joined = self.client.join(&self.who, self.topic).await?;
        if !joined.member_id.is_empty() {
            self.who.member_id = joined.member_id.to_string();
        }
        RequestFailure::check(joined.error_code)?;
        let mut plan: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        self.assigned = 0;
        if joined.leader == *self.who.member_id.as_str() && !joined.members.is_empty() {
            self.assigned = known;
            let ids: Vec<String> = joined.members.iter().map(|member| member.member_id.to_string()).collect();
            for partition in 0..known {
                plan.entry(ids[partition % ids.len()].clone()).or_default().push(partition as i32);
            }
        }
        self.who.generation = joined.generation_id;
        let mine = self.client.sync(&self.who, self.topic, &plan).await;
        if mine.is_err() {
            self.who.generation = 0;
        }
        Ok(Some(mine?))
    }
}
