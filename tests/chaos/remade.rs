//! Topics that are deleted and recreated at once under the same name, each with records, DeleteRecords and committed
//! offsets. No data of one topic may reach the next.
//!
//! A delayed request from a closed connection that contains only a topic's name applies to the next topic of that name,
//! with every broker. Records and deletions of topics are therefore sent with the topic's id. Other requests go to a broker
//! that shows this id, and a name is not reused if one of them had no response.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use odradek_tests::client::{Connection, FetchOptions, NewTopic};
use odradek_tests::wire::{Batch, batches, error};
use odradek_tests::{Client, Cluster, wait_for};
use odradek_wire::Uuid;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::admin::{KEPT, asked};
use crate::consumers::coordinator;
use crate::history::{History, Registers};
use crate::{LIVE_LIMIT, requests};

pub const GROUP: &str = "of-remade-topics";
const PARTITIONS: i32 = 2;
const UNKNOWN_TOPIC_ID: i16 = 100;

/// The committed offsets of all recreated topics, and the last topic of each worker, which is not deleted.
#[derive(Default)]
pub struct RecreatedTopics {
    last: Mutex<Vec<TopicLife>>,
    committed: Registers<(String, i32)>,
}

/// The acknowledged records and deletions of one partition.
#[derive(Default)]
struct PartitionRecords {
    /// Acknowledged values by offset.
    records: BTreeMap<i64, Vec<u8>>,
    /// Offset up to which DeleteRecords was acknowledged, and the highest one that was requested.
    deleted: i64,
    deleted_perhaps: i64,
    /// [`History::all_killed`] before the last deletion.
    all_killed: u64,
}

struct TopicLife {
    name: String,
    number: usize,
    id: Uuid,
    parts: Vec<PartitionRecords>,
    /// A request with only the topic's name had no response.
    is_doubtful: bool,
}

impl RecreatedTopics {
    pub fn run(&self, cluster: &Cluster, history: &History, seed: u64) -> anyhow::Result<()> {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut client = cluster.client();
        client.limit = LIVE_LIMIT;
        let mut names = 0;
        let mut former = None;
        for number in 0.. {
            let name = format!("remade-{seed}-{names}");
            let create = || {
                let mut life = TopicLife::begin(&mut client, cluster, name.clone(), number, former)?;
                life.write(&mut client, 1)?;
                Ok(life)
            };
            let mut life = history.creations.watch_with_id(cluster, &name, create, |life| Some(life.id))?;
            history.count("topics made again", u64::from(former.is_some()));
            for _ in 0..random.random_range(1..5) {
                life.write(&mut client, random.random_range(1..40))?;
                if random.random_bool(0.4) {
                    life.delete_records(&mut client, &mut random, history)?;
                }
                if random.random_bool(0.6) {
                    self.commit(&mut client, cluster, &mut life, history)?;
                }
                std::thread::sleep(Duration::from_millis(random.random_range(0..1_500)));
            }
            life.check(&mut client, history)?;
            self.check_committed(&mut client, cluster, &life, history)?;
            if history.stops() {
                self.last.lock().push(life);
                return Ok(());
            }
            let id = life.id;
            let done = [error::NONE, UNKNOWN_TOPIC_ID];
            asked(&mut client, cluster, &format!("delete {}", life.name), &done, |one| {
                requests::delete_topic(one, id)
            })?;
            former = if life.is_doubtful { None } else { Some(id) };
            names += usize::from(life.is_doubtful);
        }
        Ok(())
    }

    /// Checks the topics that were not deleted, after the last fault.
    pub fn check(&self, cluster: &Cluster, history: &History, client: &mut Client) -> anyhow::Result<()> {
        for life in self.last.lock().iter() {
            life.check(client, history)?;
            self.check_committed(client, cluster, life, history)?;
        }
        Ok(())
    }

    fn commit(
        &self,
        client: &mut Client,
        cluster: &Cluster,
        life: &mut TopicLife,
        history: &History,
    ) -> anyhow::Result<()> {
        for (partition, part) in (0..).zip(&life.parts) {
            let Some((last, _)) = part.records.last_key_value() else { continue };
            let Ok(address) = coordinator(client, cluster, GROUP) else { continue };
            let shown = client.connection(&address).and_then(|one| requests::topic(one, &life.name));
            if !matches!(shown, Ok(Some((id, _))) if id == life.id) {
                continue;
            }
            let key = (life.key(), partition);
            let number = self.committed.begin(&key, last + 1);
            let answer = client.connection(&address);
            match answer.and_then(|one| requests::commit(one, GROUP, &life.name, partition, last + 1)) {
                Ok(error::NONE) => {
                    self.committed.acknowledge(&key, number);
                    history.count("offsets committed to topics made again", 1);
                }
                Ok(_) => {}
                Err(_) => {
                    life.is_doubtful = true;
                    client.forget(&address);
                }
            }
        }
        Ok(())
    }

    fn check_committed(
        &self,
        client: &mut Client,
        cluster: &Cluster,
        life: &TopicLife,
        history: &History,
    ) -> anyhow::Result<()> {
        for partition in 0..PARTITIONS {
            let key = (life.key(), partition);
            // Without a commit to this topic, a committed offset of the previous one may be visible for a moment.
            if !self.committed.is_acknowledged(&key) {
                continue;
            }
            let began = Instant::now();
            let offset = wait_for("liveness: the offsets of a topic made again", LIVE_LIMIT, || {
                let address = coordinator(client, cluster, GROUP)?;
                let answer = client.connection(&address);
                match answer.and_then(|one| requests::committed(one, GROUP, &life.name, partition)) {
                    Ok((error::NONE, offset)) => Ok(Some(offset)),
                    Ok((code, _)) => bail!("error {code}"),
                    Err(error) => {
                        client.forget(&address);
                        Err(error)
                    }
                }
            })?;
            if let Err(problem) = self.committed.check(&key, (offset >= 0).then_some(offset), began) {
                history.broken(format_args!("the committed offset of {}-{partition}: {problem}", life.key()));
            }
        }
        Ok(())
    }
}

impl TopicLife {
    fn begin(
        client: &mut Client,
        cluster: &Cluster,
        name: String,
        number: usize,
        former: Option<Uuid>,
    ) -> anyhow::Result<Self> {
        let new = KEPT.iter().fold(NewTopic::new(&name, PARTITIONS, 3), |new, (name, value)| new.config(name, value));
        let done = [error::NONE, error::TOPIC_ALREADY_EXISTS];
        asked(client, cluster, &format!("create {name}"), &done, |one| Ok(one.create_topic(&new)?.0))?;
        let id = wait_for(&format!("liveness: the id of {name}"), LIVE_LIMIT, || {
            for broker in cluster.brokers() {
                let address = broker.advertised();
                match client.connection(address).and_then(|one| requests::topic(one, &name)) {
                    Ok(Some((id, _))) if Some(id) != former => return Ok(Some(id)),
                    Ok(_) => {}
                    Err(_) => client.forget(address),
                }
            }
            Ok(None)
        })?;
        let parts = (0..PARTITIONS).map(|_| PartitionRecords::default()).collect();
        Ok(Self { name, number, id, parts, is_doubtful: false })
    }

    /// A unique key: the name of the topic and its number.
    fn key(&self) -> String {
        format!("{} (number {})", self.name, self.number)
    }

    /// Sends requests to a leader that knows this topic, until `ask` returns a result. Each of them may arrive late.
    fn at_leader<T>(
        &self,
        client: &mut Client,
        partition: i32,
        mut ask: impl FnMut(&mut Connection) -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        wait_for(&format!("liveness: {}-{partition}", self.key()), LIVE_LIMIT, || {
            let metadata = client.metadata(Some(&[&self.name]))?;
            let leader = metadata.partition(&self.name, partition).map_or(-1, |partition| partition.leader);
            let Some(address) = metadata.brokers.get(&leader).cloned() else { bail!("no leader") };
            let answer = client.connection(&address).and_then(|one| {
                match requests::topic(one, &self.name)? {
                    Some((id, leaders)) if id == self.id && leaders.get(&partition) == Some(&leader) => {}
                    other => bail!("broker {leader} shows {other:?}"),
                }
                ask(one)
            });
            if answer.is_err() {
                client.forget(&address);
            }
            answer
        })
    }

    fn write(&mut self, client: &mut Client, count: usize) -> anyhow::Result<()> {
        for partition in 0..PARTITIONS {
            let first = self.parts[partition as usize].records.len();
            let value = |number: usize| format!("{}:{partition}:{number}", self.key()).into_bytes();
            let values: Vec<Vec<u8>> = (first..first + count).map(value).collect();
            let batch = Batch::of(&values).encode();
            let base = self.at_leader(client, partition, |one| {
                match requests::produce(one, self.id, partition, batch.clone())? {
                    (error::NONE, base) => Ok(Some(base)),
                    (code, _) => bail!("error {code}"),
                }
            })?;
            self.parts[partition as usize].records.extend((base..).zip(values));
        }
        Ok(())
    }

    fn delete_records(&mut self, client: &mut Client, random: &mut SmallRng, history: &History) -> anyhow::Result<()> {
        let partition = random.random_range(0..PARTITIONS);
        let part = &self.parts[partition as usize];
        let Some((last, _)) = part.records.last_key_value() else { return Ok(()) };
        let offset = random.random_range(part.deleted..=last + 1);
        let all_killed = history.all_killed.load(Ordering::SeqCst);
        let mut is_lost = false;
        let mut attempts = 0;
        let low = self.at_leader(client, partition, |one| {
            attempts += 1;
            match requests::delete_records(one, &self.name, partition, offset) {
                Ok((error::NONE, low)) => Ok(Some(Some(low))),
                // A deletion that a leader has begun may complete later.
                Ok(_) if attempts > 3 => Ok(Some(None)),
                Ok((code, _)) => bail!("error {code}"),
                Err(error) => {
                    is_lost = true;
                    Err(error)
                }
            }
        })?;
        let part = &mut self.parts[partition as usize];
        part.deleted_perhaps = part.deleted_perhaps.max(offset);
        if let Some(low) = low {
            part.deleted = part.deleted.max(low);
            part.all_killed = all_killed;
            history.count("DeleteRecords acknowledged", 1);
        }
        self.is_doubtful |= is_lost;
        Ok(())
    }

    /// Checks that every acknowledged record is at its offset unless it was deleted, and that deleted ones are gone.
    fn check(&self, client: &mut Client, history: &History) -> anyhow::Result<()> {
        for (partition, part) in (0..).zip(&self.parts) {
            let start =
                self.at_leader(client, partition, |one| match one.list_offset(&self.name, partition, -2)? {
                    (error::NONE, _, offset, _) => Ok(Some(offset)),
                    (code, ..) => bail!("error {code}"),
                })?;
            let is_kept = history.all_killed.load(Ordering::SeqCst) == part.all_killed;
            let least = if is_kept { part.deleted } else { 0 };
            if !(least..=part.deleted_perhaps.max(part.deleted)).contains(&start) {
                history.broken(format_args!(
                    "rule 1: {}-{partition} begins at {start}, and records were deleted up to {} (asked: {})",
                    self.key(),
                    part.deleted,
                    part.deleted_perhaps
                ));
            }
            self.check_records(client, partition, start, history)?;
        }
        Ok(())
    }

    fn check_records(&self, client: &mut Client, partition: i32, start: i64, history: &History) -> anyhow::Result<()> {
        let part = &self.parts[partition as usize];
        let mut expected = part.records.range(start..).peekable();
        let mut next = start;
        while let Some((offset, _)) = expected.peek() {
            // A new leader may learn a moment later that a record is committed.
            let fetched = self.at_leader(client, partition, |one| {
                let options = FetchOptions { wait_ms: 100, ..FetchOptions::default() };
                let fetched = one.fetch(&self.name, partition, next, options)?;
                ensure!(fetched.error == error::NONE, "error {} for offset {next}", fetched.error);
                Ok((!fetched.data.is_empty()).then_some(fetched))
            });
            let fetched = fetched.with_context(|| format!("{}-{partition}: offset {offset}", self.key()))?;
            for record in fetched.records(next)? {
                while let Some((offset, value)) = expected.next_if(|(offset, _)| **offset <= record.offset) {
                    if *offset != record.offset || *value != record.value {
                        history.broken(format_args!(
                            "rule 1: {}-{partition}: {:?}, acknowledged at {offset}, is lost: at {} is {:?}",
                            self.key(),
                            String::from_utf8_lossy(value),
                            record.offset,
                            String::from_utf8_lossy(&record.value)
                        ));
                        return Ok(());
                    }
                    history.count("records checked in topics made again", 1);
                }
            }
            next = batches(&fetched.data)?.last().map_or(next, |batch| batch.last_offset + 1);
        }
        Ok(())
    }
}
