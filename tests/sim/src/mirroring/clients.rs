//! The clients that only a run with two sites has: a consumer that moves between them, readers and a writer of mirrored topics,
//! and producers that are older than the mirror.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::client::{
    BatchOptions, CommittedOffset, FetchPosition, LATEST, Membership, PROBE, Producer, RecordToSend, RequestFailure,
};
use crate::oracle::visible::Visible;
use crate::scripts::repeat;
use crate::workload::transactions::{persist, settled};
use crate::workload::{Job, JobContext, Topic, Workload};

const GROUP: &str = "movers";
const PACE: Duration = Duration::from_millis(300);

/// Reads partition 0 of a topic at the site that is writable, and commits after each read.
pub struct MovingConsumer {
    topic: &'static str,
    committed: Cell<i64>,
    /// The positions that it has had at its present site, each with the leader epoch that it remembered there.
    positions: RefCell<BTreeMap<i64, i32>>,
}

impl MovingConsumer {
    pub fn new(topic: &'static str) -> Rc<Self> {
        Rc::new(Self { topic, committed: Cell::new(0), positions: RefCell::default() })
    }

    async fn consume(self: Rc<Self>, context: JobContext) {
        let JobContext { world, history, .. } = &context;
        let client = &mut context.client();
        let topic = self.topic;
        let member = Membership { group: GROUP.to_owned(), generation: -1, ..Default::default() };
        while !history.stops() {
            let from = FetchPosition::offset(self.committed.get());
            let next = repeat(world, client, topic, async |client| client.read(topic, 0, from).await).await.next_offset;
            self.positions.borrow_mut().extend(client.read_epoch(0).map(|epoch| (next, epoch)));
            repeat(world, client, topic, async |client| client.commit(&member, topic, &[(0, next)].into()).await).await;
            self.committed.set(next);
            world.sleep(PACE).await;
        }
    }

    /// Waits until the mirror has copied an offset of the group. A failover keeps only what was copied, and the group
    /// may have made its first commit after the mirror's last round.
    pub async fn await_copied_offset(self: Rc<Self>, context: JobContext) {
        let world = &context.world;
        let client = &mut context.client();
        let topic = self.topic;
        loop {
            let stored =
                repeat(world, client, topic, async |client| client.committed(GROUP, topic, &[0], true).await).await;
            if stored[&0].offset > 0 {
                return;
            }
            world.sleep(PACE).await;
        }
    }

    /// Moves to a site that was promoted. It must find its offset there, after a failover an earlier one. No position within the
    /// log may look truncated (KIP-320), and no remembered epoch may make the new leader look outdated.
    pub async fn arrive(self: Rc<Self>, context: JobContext, is_failover: bool) {
        let JobContext { world, history, .. } = &context;
        let client = &mut context.client();
        let topic = self.topic;
        let stored =
            repeat(world, client, topic, async |client| client.committed(GROUP, topic, &[0], true).await).await;
        let CommittedOffset { offset, leader_epoch } = stored[&0];
        let end = repeat(world, client, topic, async |client| client.offset_of(topic, 0, LATEST).await).await;
        let last = self.committed.replace(offset);
        let least = if is_failover { 1 } else { last };
        if !(least..=last.min(end)).contains(&offset) {
            history
                .broken(format!("rule 17: {GROUP} committed {last}, and finds {offset} in a log that ends at {end}"));
        }
        let positions = self.positions.take().into_iter().filter(|(position, _)| *position <= end);
        let furthest: BTreeMap<i32, i64> = positions.map(|(position, epoch)| (epoch, position)).collect();
        for (epoch, position) in furthest.into_iter().chain([(leader_epoch, offset)]).filter(|(epoch, _)| *epoch >= 0) {
            client.know_read_epoch(0, epoch);
            let epoch_end =
                repeat(world, client, topic, async |client| client.end_of_epoch(topic, 0, epoch).await).await;
            if epoch_end < position {
                history
                    .broken(format!("rule 17: {GROUP} is at {position} in epoch {epoch}, which ends at {epoch_end}"));
            }
            history.count_work("position validated at the other site");
        }
    }
}

impl Workload for MovingConsumer {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        vec![Box::pin(self.consume(context.clone()))]
    }

    fn verdict(self: Rc<Self>, _: JobContext) -> Job {
        Box::pin(std::future::ready(()))
    }
}

/// Read a topic while it is mirrored and promoted. All that they have seen stays.
pub struct CopyReaders {
    topic: Topic,
    from: FetchPosition,
    visible: Visible,
}

impl CopyReaders {
    pub fn new(topic: Topic, committed_only: bool) -> Rc<Self> {
        let from = FetchPosition { committed_only, ..FetchPosition::offset(0) };
        Rc::new(Self { topic, from, visible: Visible::new(topic.name, committed_only) })
    }
}

impl Workload for CopyReaders {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        let follow = |this: Rc<Self>, context, partition| async move { this.visible.follow(context, partition).await };
        let job = |partition| Box::pin(follow(self.clone(), context.clone(), partition)) as Job;
        (0..self.topic.partitions).map(job).collect()
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        let Topic { name, partitions, .. } = self.topic;
        Box::pin(async move {
            let client = &mut context.client();
            for partition in 0..partitions {
                if !settled(&context, client, name, partition).await {
                    return context.history.broken(format!("rule 17: a transaction stays open in {name}-{partition}"));
                }
                let Some(records) = context.read_in_the_end(client, name, partition, self.from).await else { return };
                self.visible.compare(partition, &records, &context.history);
            }
        })
    }
}

fn probe(acks: i16, producer: Option<(Producer, i32)>) -> BatchOptions {
    let records = vec![RecordToSend { key: Some(PROBE.to_vec()), value: None }];
    BatchOptions { acks, producer, records, ..Default::default() }
}

/// Writes to a mirrored topic, and must never succeed.
pub struct MisdirectedProducer(pub Topic);

impl Workload for MisdirectedProducer {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        let context = context.clone();
        let Topic { name, partitions, .. } = self.0;
        vec![Box::pin(async move {
            let mut client = context.client();
            let history = &context.history;
            for partition in (0..partitions).cycle().take_while(|_| !history.stops()) {
                match client.send(name, partition, &probe(1, None)).await {
                    Ok(offset) => {
                        history.broken(format!("rule 17: a client wrote the mirrored {name}-{partition}/{offset}"))
                    }
                    Err(RequestFailure::Kafka(code)) if !code.is_retriable() => {
                        history.count_work("write to a mirror refused")
                    }
                    Err(_) => drop(client.refresh(name).await),
                }
                context.world.sleep(PACE).await;
            }
        })]
    }

    fn verdict(self: Rc<Self>, _: JobContext) -> Job {
        Box::pin(std::future::ready(()))
    }
}

/// The first ids of each broker of a new cluster. The producers of another new cluster get the same ones.
pub async fn early_producers(context: JobContext) -> Vec<Producer> {
    let mut client = context.client();
    let mut producers = Vec::new();
    for _ in 0..4 * context.bootstrap.len() {
        producers.extend(context.producer(&mut client).await);
    }
    producers
}

/// The first batch of each producer is appended to a promoted topic, whatever the source's producer with its id has written.
pub async fn write_as(context: JobContext, producers: Vec<Producer>, topic: Topic) {
    let JobContext { world, history, .. } = &context;
    let client = &mut context.client();
    let name = topic.name;
    for partition in 0..topic.partitions {
        let end =
            repeat(world, client, name, async |client| client.send(name, partition, &probe(-1, None)).await).await;
        for producer in &producers {
            let batch = probe(-1, Some((*producer, 0)));
            match persist(&context, client, name, async |client| client.send(name, partition, &batch).await).await {
                Ok(offset) if offset > end => history.count_work("record of a producer older than the mirror"),
                other => {
                    history.broken(format!("rule 6: {name}-{partition} ends at {end}, and {producer:?} gets {other:?}"))
                }
            }
        }
    }
}
