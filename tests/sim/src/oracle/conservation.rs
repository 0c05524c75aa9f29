//! Rule 18, for runs in which an operator destroys records.
//!
//! 1. Each acknowledged record is readable in the end, or was deleted on request, or is named in the ledger of losses.
//! 2. A record that any disk has after one of the operator's acts is on a disk until the next act, and in the end.
//! 3. A record that was always in a replica's log stays readable, unless the operator has given it up. The ledger is no excuse.
//!
//! Parts 1 and 3 have one exception, because a snapshot of a volume can look like a power failure. They do not hold for a record that
//! such a rollback has removed from a broker, if a later act finds that broker still without it, and leaves it in fewer than two logs or
//! gives it up. The controller compares two logs, and may then never see one that has the record.
//!
//! For a queue, the first part reads: each acknowledged job is accepted, or has a dead letter, or is named in the ledger as unread by
//! its group. Here a deletion on request is no excuse. [`JobConservation`] judges the jobs that the log no longer has, and `deliveries`
//! the others.
//!
//! An object in the store counts as a replica's log.
//!
//! The disks and the objects are searched for the records' values, so that no metadata and no reader of the product is believed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use odradek_proto::admin::{ListLossesRequest, Loss};
use odradek_remote::{BackupKey, Manifest, ObjectKey, ObjectKind};
use odradek_test_disks::MemFs;

use crate::client::{Admin, Client, EARLIEST, FetchPosition, LATEST};
use crate::cluster::Cluster;
use crate::scripts::ask;
use crate::workload::{AcknowledgedRecord, History, JobContext};

const MARK: &str = "conserved#";
const ATTEMPTS: u32 = 20;
const READ_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Conservation {
    sent: Cell<u64>,
    /// The acknowledged records that nobody has asked to delete, by number.
    records: RefCell<BTreeMap<u64, ConservedRecord>>,
    /// The offset below which a deletion was requested. It may take effect at any later time.
    released: RefCell<BTreeMap<&'static str, i64>>,
    always_given_up: RefCell<BTreeSet<&'static str>>,
    /// The disks do not tell which logs of these topics are replicas.
    moved: RefCell<BTreeSet<&'static str>>,
    /// The numbers in objects that the operator has removed.
    expired: RefCell<BTreeSet<u64>>,
    /// The numbers that were sent until the last act, and those of them that a disk and a replica's log had then.
    after_act: RefCell<(u64, StoredNumbers)>,
    /// By broker, the numbers that the rollback of its volume has removed from its logs, and that it has not copied again.
    rolled_back: RefCell<BTreeMap<String, BTreeSet<u64>>>,
    /// The numbers to which the exception for rollbacks applies.
    hidden: RefCell<BTreeSet<u64>>,
    counts: RefCell<BTreeMap<&'static str, usize>>,
}

struct ConservedRecord {
    topic: &'static str,
    offset: i64,
    sent_ms: i64,
    /// The operator has destroyed it in all replicas' logs, or has chosen another log.
    is_given_up: bool,
}

#[derive(Default)]
struct StoredNumbers {
    anywhere: BTreeSet<u64>,
    /// Those outside tails and strays.
    in_logs: BTreeSet<u64>,
}

fn numbers_in(bytes: &[u8]) -> Vec<u64> {
    let text = String::from_utf8_lossy(bytes);
    text.split(MARK).skip(1).filter_map(|rest| rest.split_once(';')?.0.parse().ok()).collect()
}

fn search_disks(cluster: &Cluster<'_>, except: &[String]) -> StoredNumbers {
    let mut found = StoredNumbers::default();
    for name in cluster.original_node_names("broker-").iter().filter(|name| !except.contains(name)) {
        let on_disk = search_disk(&cluster.disk(name));
        found.in_logs.extend(on_disk.in_logs);
        found.anywhere.extend(on_disk.anywhere);
    }
    found
}

fn search_disk(disk: &MemFs) -> StoredNumbers {
    let mut found = StoredNumbers::default();
    for path in disk.files() {
        let name = path.to_string_lossy();
        if name.ends_with(".log") && !name.contains("-delete/") {
            let numbers = numbers_in(&disk.content(&path).unwrap_or_default());
            found.in_logs.extend(numbers.iter().filter(|_| !name.contains("-stray/")));
            found.anywhere.extend(numbers);
        }
    }
    found
}

/// With `is_committed`, only the segments that the newest backup reaches. An upload without a commit is nobody's copy.
fn search_store(cluster: &Cluster<'_>, is_committed: bool) -> BTreeSet<u64> {
    let objects = cluster.store.own_objects();
    let backup = objects.iter().rfind(|(key, _)| BackupKey::parse(key).is_some());
    let backup = backup.map(|(_, body)| String::from_utf8_lossy(body)).unwrap_or_default();
    let mut segments = Vec::new();
    for (name, body) in &objects {
        match ObjectKey::parse(name) {
            Some(ObjectKey { kind: ObjectKind::Segment, .. }) if !is_committed => segments.push(name.clone()),
            Some(ObjectKey { kind: ObjectKind::Manifest, partition, .. }) if is_committed && backup.contains(name) => {
                let listed = Manifest::decode(body).unwrap_or_default().segments;
                segments
                    .extend(listed.iter().map(|segment| ObjectKind::Segment.key(partition, segment.id).to_string()));
            }
            _ => {}
        }
    }
    segments.iter().filter_map(|key| objects.get(key)).flat_map(|body| numbers_in(body)).collect()
}

impl Conservation {
    pub fn next_value(&self) -> (u64, String) {
        let number = self.sent.replace(self.sent.get() + 1);
        (number, format!("{MARK}{number};"))
    }

    pub fn acknowledge(&self, history: &History, topic: &'static str, offset: i64, (number, sent_ms): (u64, i64)) {
        history.acknowledged.lock().push(AcknowledgedRecord { producer: 0, number, partition: 0, offset });
        *self.counts.borrow_mut().entry(topic).or_default() += 1;
        if self.released.borrow().get(topic).is_some_and(|below| offset < *below) {
            return;
        }
        // The acknowledgement may have been on its way during an act.
        let (sent, stored) = &*self.after_act.borrow();
        let is_destroyed = number < *sent && (!stored.in_logs.contains(&number) || self.moved.borrow().contains(topic));
        let is_given_up = is_destroyed || self.always_given_up.borrow().contains(topic);
        self.records.borrow_mut().insert(number, ConservedRecord { topic, offset, sent_ms, is_given_up });
    }

    pub fn count_of(&self, topic: &str) -> usize {
        self.counts.borrow().get(topic).copied().unwrap_or_default()
    }

    /// The operator requests the deletion of the records below this offset.
    pub fn release(&self, topic: &'static str, below: i64) {
        self.released.borrow_mut().entry(topic).and_modify(|old| *old = below.max(*old)).or_insert(below);
        self.records.borrow_mut().retain(|_, record| record.topic != topic || record.offset >= below);
    }

    /// The operator accepts a log that may lack the records so far.
    pub fn give_up(&self, topic: &str) {
        self.records.borrow_mut().values_mut().for_each(|record| record.is_given_up |= record.topic == topic);
    }

    pub fn give_up_always(&self, topic: &'static str) {
        self.always_given_up.borrow_mut().insert(topic);
        self.give_up(topic);
    }

    pub fn note_move(&self, topic: &'static str) {
        self.moved.borrow_mut().insert(topic);
    }

    /// The operator removes this object. Only a leader uploads its records again, so a follower's copy may stay unreadable.
    pub fn note_expiry(&self, object: &[u8]) {
        for number in numbers_in(object) {
            self.expired.borrow_mut().insert(number);
            self.records.borrow_mut().entry(number).and_modify(|record| record.is_given_up = true);
        }
    }

    /// Checks part 2. Call it right before an act that destroys records.
    pub fn check_disks(&self, cluster: &Cluster<'_>) {
        let mut now = search_disks(cluster, &[]).anywhere;
        now.extend(search_store(cluster, false));
        let (sent, stored) = &*self.after_act.borrow();
        for (number, ConservedRecord { topic, offset, .. }) in &*self.records.borrow() {
            // A move copies the leader's log, and does not ask the store for the records before that.
            if self.expired.borrow().contains(number) && self.moved.borrow().contains(topic) {
                continue;
            }
            if (number >= sent || stored.anywhere.contains(number)) && !now.contains(number) {
                cluster.fail(&format!("rule 18: the last copy of record {number} at {topic}/{offset} is destroyed"));
            }
        }
    }

    /// Call it right after such an act. The disks of `torn` have lost power: what lies behind a hole in a log is destroyed too.
    pub fn note_destruction(&self, cluster: &Cluster<'_>, torn: &[String]) {
        let mut stored = search_disks(cluster, torn);
        let uploaded = search_store(cluster, true);
        stored.anywhere.extend(&uploaded);
        stored.in_logs.extend(uploaded);
        for (number, record) in &mut *self.records.borrow_mut() {
            record.is_given_up |= !stored.in_logs.contains(number) || self.moved.borrow().contains(record.topic);
        }
        self.after_act.replace((self.sent.get(), stored));
        self.review_rollbacks(cluster, torn);
    }

    /// Call it right before the volume of `broker` is rolled back to `snapshot`.
    pub fn note_rollback(&self, broker: &str, disk: &MemFs, snapshot: &MemFs) {
        let removed = &search_disk(disk).in_logs - &search_disk(snapshot).in_logs;
        self.rolled_back.borrow_mut().entry(broker.to_owned()).or_default().extend(removed);
    }

    /// Extends `hidden` after an act.
    fn review_rollbacks(&self, cluster: &Cluster<'_>, torn: &[String]) {
        let mut rolled_back = self.rolled_back.borrow_mut();
        if rolled_back.values().all(BTreeSet::is_empty) {
            return;
        }
        let brokers = cluster.original_node_names("broker-").into_iter().filter(|name| !torn.contains(name));
        let logs = BTreeMap::from_iter(brokers.map(|name| (name.clone(), search_disk(&cluster.disk(&name)).in_logs)));
        for (broker, removed) in &mut *rolled_back {
            removed.retain(|number| logs.get(broker).is_none_or(|log| !log.contains(number)));
            let is_scarce = |number: &&u64| logs.values().filter(|log| log.contains(number)).count() < 2;
            self.hidden.borrow_mut().extend(removed.iter().filter(is_scarce));
        }
    }

    /// The offsets of the records that have to be readable.
    fn owed(&self, topic: &str) -> BTreeSet<i64> {
        let records = self.records.borrow();
        let kept = records.iter().filter(|(_, one)| one.topic == topic && !one.is_given_up);
        kept.map(|(_, record)| record.offset).collect()
    }

    pub fn judge<const N: usize>(&self, cluster: &mut Cluster<'_>, topics: [&'static str; N]) {
        self.check_disks(cluster);
        let readable =
            BTreeSet::from_iter(topics.into_iter().flat_map(|topic| read(cluster, topic, &self.owed(topic))));
        let ledger = ledger(cluster);
        for loss in &ledger {
            cluster.note(format_args!("loss {}: {}", loss.id, loss.summary));
            cluster.history.count_work(&format!("losses by {}", loss.cause));
        }
        for (number, ConservedRecord { topic, offset, sent_ms, is_given_up }) in &*self.records.borrow() {
            cluster.history.count_checked(1);
            if readable.contains(&(*number, *offset)) {
                continue;
            }
            let names_it = |loss: &Loss| {
                loss.topic == *topic
                    && loss.from_offset.is_some_and(|from| from <= *offset)
                    && (loss.to_offset.is_some_and(|to| *offset < to)
                        || is_open_ended(loss) && *sent_ms <= loss.last_timestamp_ms)
            };
            let is_rolled_back = self.rolled_back.borrow().values().any(|removed| removed.contains(number));
            if self.hidden.borrow().contains(number) || is_rolled_back && *is_given_up {
                cluster.history.count_work("records lost to the rollback of a volume");
                continue;
            }
            if !ledger.iter().any(names_it) {
                cluster.fail(&format!("rule 18: record {number} at {topic}/{offset} is lost, and not in the ledger"));
            }
            if !is_given_up {
                cluster.fail(&format!("rule 18: record {number} at {topic}/{offset} is lost, though a replica had it"));
            }
            cluster.history.count_work("lost records in the ledger");
        }
    }
}

/// The acknowledged jobs of a queue whose topic and group have one name, by partition and offset.
#[derive(Default)]
pub(crate) struct JobConservation(RefCell<BTreeSet<(i32, i64)>>);

impl JobConservation {
    pub fn acknowledge(&self, partition: i32, offsets: Range<i64>) {
        self.0.borrow_mut().extend(offsets.map(|offset| (partition, offset)));
    }

    /// Call it when the group has no lag. `is_done`: a member has accepted the job, or it has a dead letter.
    pub async fn judge(
        &self,
        context: &JobContext,
        name: &str,
        partition: i32,
        log_start: i64,
        is_done: impl Fn(i64) -> bool,
    ) {
        let deleted =
            Vec::from_iter(self.0.borrow().range((partition, 0)..(partition, log_start)).map(|(_, offset)| *offset));
        if deleted.is_empty() {
            return;
        }
        let ledger = match read_ledger(context.client()).await {
            Ok(ledger) => ledger,
            Err(status) => return context.history.broken(format!("liveness: no ledger: {status}")),
        };
        context.history.count_checked(deleted.len() as u64);
        for offset in deleted.into_iter().filter(|offset| !is_done(*offset)) {
            let names_it = |loss: &Loss| {
                (&*loss.cause, &*loss.topic, &*loss.reader, loss.partition) == ("unread", name, name, partition)
                    && (loss.from_offset()..loss.to_offset()).contains(&offset)
            };
            if !ledger.iter().any(names_it) {
                return context
                    .history
                    .broken(format!("rule 18: job {name}-{partition}/{offset} is lost, and not in the ledger"));
            }
            context.history.count_work("lost jobs in the ledger");
        }
    }
}

/// Such an entry names all later offsets of its time.
fn is_open_ended(loss: &Loss) -> bool {
    matches!(loss.cause.as_str(), "unclean_election" | "lost_replicas")
}

/// The number and the offset of each record. It passes the offsets that stay unreadable and whose objects the ledger names as lost,
/// up to the next `owed` one.
fn read(cluster: &mut Cluster<'_>, topic: &'static str, owed: &BTreeSet<i64>) -> Vec<(u64, i64)> {
    let bootstrap = cluster.bootstrap();
    let (start, end) = ask(cluster, "the offsets of a topic are listed", move |world| async move {
        let mut client = Client::new(world.clone(), bootstrap);
        loop {
            let _ = client.refresh(topic).await;
            let start = client.offset_of(topic, 0, EARLIEST).await;
            if let (Ok(start), Ok(end)) = (start, client.offset_of(topic, 0, LATEST).await) {
                return (start, end);
            }
            world.sleep(READ_PAUSE).await;
        }
    });
    let mut found = Vec::new();
    let mut next = start;
    let mut progressed_at = cluster.elapsed();
    while next < end {
        let (records, reached) = read_on(cluster, topic, next..end);
        found.extend(records);
        let names_it = |loss: &&Loss| {
            loss.topic == topic && loss.cause == "lost_object" && (loss.from_offset()..loss.to_offset()).contains(&next)
        };
        if reached > next {
            next = reached;
            progressed_at = cluster.elapsed();
        } else if let Some(loss) = ledger(cluster).iter().find(names_it) {
            next = owed.range(next + 1..).next().map_or(loss.to_offset(), |offset| loss.to_offset().min(*offset));
            progressed_at = cluster.elapsed();
        } else if cluster.elapsed() > progressed_at + Duration::from_secs(60) {
            cluster.fail(&format!("liveness: {topic} cannot be read at {next} in the end"));
        }
    }
    found
}

/// Reads until so many fetches in a row bring nothing. Also returns the next offset.
fn read_on(cluster: &mut Cluster<'_>, topic: &'static str, offsets: Range<i64>) -> (Vec<(u64, i64)>, i64) {
    let bootstrap = cluster.bootstrap();
    ask(cluster, "a topic is read", move |world| async move {
        let mut client = Client::new(world.clone(), bootstrap);
        let mut found = Vec::new();
        let mut next = offsets.start;
        let mut left = ATTEMPTS;
        let _ = client.refresh(topic).await;
        while next < offsets.end && left > 0 {
            match client.read(topic, 0, FetchPosition::offset(next)).await {
                Ok(read) if read.next_offset > next => {
                    let numbers = read
                        .records
                        .iter()
                        .filter_map(|one| Some((*numbers_in(one.value.as_ref()?).first()?, one.offset)));
                    found.extend(numbers);
                    next = read.next_offset;
                    left = ATTEMPTS;
                }
                _ => {
                    left -= 1;
                    world.sleep(READ_PAUSE).await;
                    let _ = client.refresh(topic).await;
                }
            }
        }
        (found, next)
    })
}

pub fn ledger(cluster: &mut Cluster<'_>) -> Vec<Loss> {
    let bootstrap = cluster.bootstrap();
    let listed = ask(cluster, "the ledger is read", move |world| read_ledger(Client::new(world, bootstrap)));
    listed.unwrap_or_else(|status| cluster.fail(&format!("liveness: no ledger: {status}")))
}

async fn read_ledger(mut client: Client) -> Result<Vec<Loss>, tonic::Status> {
    let request = ListLossesRequest { include_acknowledged: true, ..Default::default() };
    let list = |mut admin: Admin| async move { admin.list_losses(request).await };
    Ok(client.ask_controller(usize::MAX, list).await?.into_inner().losses)
}
