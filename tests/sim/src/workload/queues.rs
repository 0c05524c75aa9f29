//! A share group whose members accept, release and reject records, let their locks run out, leave and vanish. The group has dead
//! letters, reads committed records, and may have delays. `oracle::deliveries` checks what the members see. An operator deletes
//! records of the queue with delays, whether they are finished or not, and `oracle::conservation` accounts for those.
//!
//! A member reads its partitions in turn, each in a session of its own. After a failure a member with a new id takes its place.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::config::DELIVER_AFTER_HEADER;
use odradek_common::dead_letters::{
    GROUP_TOPIC_CONFIG, OFFSET_HEADER, PARTITION_HEADER, TOPIC_ENABLE_CONFIG, TOPIC_HEADER,
};
use odradek_common::time::Instant;

use super::{Job, JobContext, Topic, Workload};
use crate::client::{
    AcknowledgeType, Acknowledgements, AcquiredOffset, BatchOptions, Client, EARLIEST, FetchPosition, LATEST,
    Membership, RecordToSend, RequestFailure, ShareSession,
};
use crate::oracle::conservation::JobConservation;
use crate::oracle::deliveries::{Deliveries, LOCK_DURATION, Recipient, header};

/// The dead letters of all groups.
pub const LETTERS: Topic = Topic {
    name: "dlq.all",
    partitions: 1,
    replicas: 3,
    acks: -1,
    configs: &[("min.insync.replicas", "2"), (TOPIC_ENABLE_CONFIG, "true")],
};

const DELAY_MS_MAX: u64 = 10_000;
const DELETION_PAUSE_MS_MAX: u64 = 15_000;
/// The time in which one member finishes all records after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);
/// A session ends after this time, so that its member's next heartbeat is in time.
const SESSION_DURATION: Duration = Duration::from_millis(1_500);

/// The members of the group that has its topic's name.
pub struct Queue {
    topic: Topic,
    members: usize,
    has_delays: bool,
    deliveries: Deliveries,
    produced: JobConservation,
    joined: Cell<usize>,
}

struct QueueMember {
    client: Client,
    membership: Membership,
}

impl Queue {
    /// With `has_delays` it also produces the records.
    pub fn new(topic: Topic, members: usize, has_delays: bool) -> Rc<Self> {
        Rc::new(Self {
            topic,
            members,
            has_delays,
            deliveries: Deliveries::new(topic),
            produced: JobConservation::default(),
            joined: Cell::new(0),
        })
    }

    /// Must end before the first member joins.
    pub async fn configure(self: Rc<Self>, context: JobContext) {
        let mut configs = vec![
            ("share.auto.offset.reset", "earliest"),
            ("share.isolation.level", "read_committed"),
            ("share.delivery.count.limit", "4"),
            ("share.partition.max.record.locks", "100"),
            (GROUP_TOPIC_CONFIG, LETTERS.name),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        if self.has_delays {
            configs.extend([("odradek.share.delay.enable", "true"), ("odradek.share.retry.backoff.ms", "300")]);
        }
        let mut client = context.client();
        while let Err(failure) = client.set_group_configs(self.topic.name, &configs).await {
            context.history.note(format_args!("group {} is not configured: {failure:?}", self.topic.name));
            context.pause().await;
        }
    }

    async fn produce_delayed(self: Rc<Self>, context: JobContext) {
        let mut client = context.client();
        while !context.history.stops() {
            let first_header = Some((DELIVER_AFTER_HEADER, context.below(DELAY_MS_MAX).to_string()));
            let records = vec![RecordToSend::of_value("job"); 1 + context.below(3) as usize];
            let batch = BatchOptions { acks: -1, records, first_header, ..Default::default() };
            let partition = context.below(self.topic.partitions as u64) as i32;
            match client.send(self.topic.name, partition, &batch).await {
                Ok(first) => self.produced.acknowledge(partition, first..first + batch.records.len() as i64),
                Err(_) => drop(client.refresh(self.topic.name).await),
            }
            context.world.sleep(Duration::from_millis(80)).await;
        }
    }

    /// Now and then deletes all but the last records of a partition, once the group has a start offset in each.
    async fn delete_records(self: Rc<Self>, context: JobContext) {
        let name = self.topic.name;
        while !context.history.is_calm() {
            context.world.sleep(Duration::from_millis(context.below(DELETION_PAUSE_MS_MAX))).await;
            let mut client = context.client();
            let partition = context.below(self.topic.partitions as u64) as i32;
            let _ = client.refresh(name).await;
            let started =
                client.share_offsets(name).await.into_iter().flatten().filter(|(start, _)| *start >= 0).count();
            if started == self.topic.partitions as usize
                && let Ok(end) = client.offset_of(name, partition, LATEST).await
            {
                let below = (end - context.below(200) as i64).max(0);
                let result = client.delete_records(name, partition, below).await;
                context.history.note(format_args!("{name}-{partition} is deleted below {below}: {result:?}"));
            }
        }
    }

    /// Runs one member after the other.
    async fn staff(&self, context: &JobContext, is_over: impl Fn() -> bool) {
        let group = self.topic.name;
        while !is_over() {
            let member_id = format!("{group}-member-{}", self.joined.replace(self.joined.get() + 1));
            let membership = Membership { group: group.to_owned(), member_id, ..Default::default() };
            let mut bootstrap = context.bootstrap.clone();
            bootstrap.rotate_left(self.joined.get() % context.bootstrap.len());
            let mut member = QueueMember { client: Client::new(context.world.clone(), bootstrap), membership };
            let outcome = self.be_member(context, &mut member, &is_over).await;
            self.deliveries.on_closing(&member.membership.member_id);
            context.history.note(format_args!("{} ends: {outcome:?}", member.membership.member_id));
            if let Err(RequestFailure::Kafka(code)) = outcome {
                check_error(context, group, code);
            }
            if outcome.is_ok() && !context.history.is_calm() {
                context.history.count_work("share member vanishes");
            } else if member.membership.generation > 0 {
                member.membership.generation = -1;
                let _ = member.client.share_heartbeat(&mut member.membership, self.topic.name).await;
            }
            drop(member);
            context.world.sleep(Duration::from_millis(200)).await;
        }
    }

    async fn be_member(
        &self,
        context: &JobContext,
        member: &mut QueueMember,
        is_over: &impl Fn() -> bool,
    ) -> Result<(), RequestFailure> {
        member.client.refresh(self.topic.name).await?;
        let mut assigned = Vec::new();
        for turn in (self.joined.get()..).take_while(|_| !is_over()) {
            assigned =
                member.client.share_heartbeat(&mut member.membership, self.topic.name).await?.unwrap_or(assigned);
            if assigned.is_empty() {
                context.world.sleep(Duration::from_millis(200)).await;
            } else if !self.read(context, member, assigned[turn % assigned.len()]).await? {
                break;
            }
        }
        Ok(())
    }

    /// One session. Returns false if the member vanishes with the records that it holds.
    async fn read(
        &self,
        context: &JobContext,
        member: &mut QueueMember,
        partition: i32,
    ) -> Result<bool, RequestFailure> {
        let QueueMember { client, membership } = member;
        // A share fetch names no leader epoch. ListOffsets before and after it proves the leadership.
        client.offset_of(self.topic.name, partition, LATEST).await?;
        let leader = client.leaders[&partition];
        let recipient = Recipient { member: membership.member_id.clone(), partition, leader_epoch: leader.epoch };
        let mut session =
            ShareSession { broker: leader.broker, partition, epoch: 0, is_record_limit: context.below(2) == 0 };
        let ends = context.world.instant() + SESSION_DURATION;
        let mut piggybacked = Acknowledgements::new();
        loop {
            let asked = context.world.instant();
            let fetched = client.share_fetch(membership, &mut session, &piggybacked).await?;
            self.on_answered(context, &recipient, &std::mem::take(&mut piggybacked), fetched.acknowledge_error);
            if !fetched.acquired.is_empty() {
                client.offset_of(self.topic.name, partition, LATEST).await?;
            }
            let Some(acknowledgements) = self.process(context, &recipient, asked, &fetched.acquired).await else {
                return Ok(false);
            };
            self.deliveries.on_acknowledging(&recipient, &acknowledgements);
            let is_last = context.world.instant() >= ends;
            if is_last {
                self.deliveries.on_closing(&recipient.member);
                session.epoch = -1;
            } else if acknowledgements.is_empty() || context.below(2) == 0 {
                piggybacked = acknowledgements;
                continue;
            }
            let error = client.share_acknowledge(membership, &mut session, &acknowledgements).await?;
            self.on_answered(context, &recipient, &acknowledgements, error);
            if is_last {
                return Ok(true);
            }
        }
    }

    /// Takes some time, and decides on each record. `None`: the member vanishes.
    async fn process(
        &self,
        context: &JobContext,
        recipient: &Recipient,
        asked: Instant,
        acquired: &[AcquiredOffset],
    ) -> Option<Acknowledgements> {
        if !acquired.is_empty() {
            let offsets = Vec::from_iter(acquired.iter().map(|one| (one.offset, one.delivery_count)));
            context.history.note(format_args!("{recipient:?} acquires {offsets:?}"));
        }
        acquired.iter().for_each(|one| self.deliveries.on_delivered(context, recipient, asked, one));
        let draw = |limit| if context.history.is_calm() { u64::MAX } else { context.below(limit) };
        match draw(100) {
            0 => return None,
            1 | 2 => context.world.sleep(LOCK_DURATION + Duration::from_millis(context.below(300))).await,
            3..100 => context.world.sleep(Duration::from_millis(context.below(150))).await,
            _ => {}
        }
        let decide = |one: &AcquiredOffset| match draw(25) {
            _ if one.record.is_none() => Some(AcknowledgeType::Gap),
            // No member can process these, so they reach the delivery limit.
            _ if one.offset % 53 == 7 => Some(AcknowledgeType::Release),
            0 => None,
            1 => Some(AcknowledgeType::Reject),
            2 | 3 => Some(AcknowledgeType::Release),
            _ => Some(AcknowledgeType::Accept),
        };
        Some(acquired.iter().filter_map(|one| Some((one.offset, decide(one)?))).collect())
    }

    fn on_answered(&self, context: &JobContext, by: &Recipient, acknowledgements: &Acknowledgements, error: ErrorCode) {
        if acknowledgements.is_empty() {
            return;
        }
        context.history.note(format_args!("{by:?} acknowledges {acknowledgements:?}: {error}"));
        self.deliveries.on_answered(context, by, acknowledgements, error);
        match error {
            ErrorCode::None => context.history.progressed(self.readers_of(by.partition)),
            // As in Kafka: a leader that has loaded the state again does not know the offsets.
            ErrorCode::InvalidRequest => {}
            _ => check_error(context, self.topic.name, error),
        }
    }

    fn readers_of(&self, partition: i32) -> String {
        format!("share members of {}-{partition}", self.topic.name)
    }

    /// Runs a member until the stored state has no unfinished record.
    async fn drain(&self, context: &JobContext) {
        let is_over = Cell::new(false);
        let deadline = context.world.instant() + DRAIN_TIMEOUT;
        let watch = async {
            loop {
                let offsets = context.client().share_offsets(self.topic.name).await;
                let finished = offsets.iter().flatten().filter(|(_, lag)| *lag == 0).count();
                if finished == self.topic.partitions as usize {
                    break;
                }
                if context.world.instant() >= deadline {
                    let name = self.topic.name;
                    context
                        .history
                        .broken(format!("rule 16: records of {name} stay unfinished; (start, lag): {offsets:?}"));
                    break;
                }
                context.world.sleep(Duration::from_millis(500)).await;
            }
            is_over.set(true);
        };
        futures::join!(watch, self.staff(context, || is_over.get()));
    }

    async fn check(self: Rc<Self>, context: JobContext) {
        self.drain(&context).await;
        let name = self.topic.name;
        let from = FetchPosition::committed(0);
        let mut letters =
            context.read_in_the_end(&mut context.client(), LETTERS.name, 0, from).await.unwrap_or_default();
        letters.retain(|letter| header::<String>(&letter.headers, TOPIC_HEADER).as_deref() == Some(name));
        for partition in 0..self.topic.partitions {
            let log_start = if self.has_delays { log_start(&context, name, partition).await } else { 0 };
            let from = FetchPosition::committed(log_start);
            let records =
                context.read_in_the_end(&mut context.client(), name, partition, from).await.unwrap_or_default();
            let own = letters.iter().filter(|letter| header(&letter.headers, PARTITION_HEADER) == Some(partition));
            let dead = BTreeSet::from_iter(own.filter_map(|letter| header(&letter.headers, OFFSET_HEADER)));
            self.deliveries.check(&context, (partition, log_start), &records, &dead);
            let is_done = |offset| dead.contains(&offset) || self.deliveries.is_accepted(partition, offset);
            self.produced.judge(&context, name, partition, log_start, is_done).await;
        }
    }
}

async fn log_start(context: &JobContext, topic: &str, partition: i32) -> i64 {
    let mut client = context.client();
    loop {
        let _ = client.refresh(topic).await;
        if let Ok(start) = client.offset_of(topic, partition, EARLIEST).await {
            return start;
        }
        context.pause().await;
    }
}

/// Waits until the share coordinators have deleted obsolete records.
pub async fn until_pruned(context: JobContext, topic: Topic) {
    let mut client = context.client();
    for partition in (0..topic.partitions).cycle() {
        let _ = client.refresh(topic.name).await;
        if client.offset_of(topic.name, partition, EARLIEST).await.is_ok_and(|start| start > 0) {
            return;
        }
        context.world.sleep(Duration::from_millis(500)).await;
    }
}

/// Faults must not cause an error that ends an application.
fn check_error(context: &JobContext, group: &str, code: ErrorCode) {
    use ErrorCode::{FencedMemberEpoch, InvalidRecordState, UnknownMemberId};
    if !code.is_retriable() && !matches!(code, UnknownMemberId | FencedMemberEpoch | InvalidRecordState) {
        context.history.broken(format!("group {group}: {code} is final"));
    }
}

impl Workload for Queue {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        (0..self.topic.partitions).for_each(|partition| context.history.expects(self.readers_of(partition)));
        let mut jobs: Vec<Job> = Vec::new();
        for _ in 0..self.members {
            let this = self.clone();
            let context = context.clone();
            jobs.push(Box::pin(async move { this.staff(&context, || context.history.stops()).await }));
        }
        if self.has_delays {
            jobs.push(Box::pin(self.clone().delete_records(context.clone())));
            jobs.push(Box::pin(self.produce_delayed(context.clone())));
        }
        jobs
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(self.check(context))
    }
}
