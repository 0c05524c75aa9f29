//! The clients of one topic that moves between two sites. They work only when the operator has them do so, so that two reads can be
//! compared. All topics have one group, which therefore moves in steps.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::rng::Rng;

use crate::client::{
    BatchOptions, Client, EARLIEST, FetchPosition, LATEST, Membership, RecordToSend, RequestFailure, Transactional,
};
use crate::cluster::{Cluster, Site};
use crate::mirroring::perform;
use crate::scripts::repeat;
use crate::workload::Topic;

const GROUP: &str = "readers";
const KEYS: u64 = 4;
/// Begins each value of a transaction that is going to be aborted.
const ABORTED: &str = "aborted";
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Application {
    pub name: &'static str,
    pub is_compacted: bool,
    /// The site at which it writes.
    pub home: Site,
    /// With whether it is going to commit.
    transaction: Option<(Transactional, bool)>,
}

/// What a reader of committed records receives: keys and values by offset.
pub struct CommittedRecords {
    pub start: i64,
    pub records: BTreeMap<i64, (Option<Bytes>, Option<Bytes>)>,
}

impl CommittedRecords {
    fn last_values(&self) -> BTreeMap<&Option<Bytes>, &Option<Bytes>> {
        let mut values = BTreeMap::new();
        values.extend(self.records.values().map(|(key, value)| (key, value)));
        values.retain(|_, value| value.is_some());
        values
    }
}

/// Repeats a request at a site until it succeeds.
fn insist<T: 'static>(
    cluster: &mut Cluster<'_>,
    site: Site,
    topic: &'static str,
    what: &str,
    request: impl AsyncFn(&mut Client) -> Result<T, RequestFailure> + 'static,
) -> T {
    perform(cluster, site, what, async move |context| {
        repeat(&context.world, &mut context.client(), topic, request).await
    })
}

fn draw_record(cluster: &mut Cluster<'_>, prefix: &str) -> RecordToSend {
    let key = format!("key-{}", cluster.rng.below(KEYS));
    RecordToSend { key: Some(key.into()), value: Some(format!("{prefix} {:>60}", cluster.rng.next_u64()).into()) }
}

fn plain(record: RecordToSend) -> BatchOptions {
    BatchOptions { acks: -1, records: vec![record], ..Default::default() }
}

impl Application {
    pub fn new(topic: &Topic) -> Self {
        let is_compacted = topic.configs.contains(&("cleanup.policy", "compact"));
        Self { name: topic.name, is_compacted, home: Site::Primary, transaction: None }
    }

    fn send(&self, cluster: &mut Cluster<'_>, batches: Vec<BatchOptions>, pace: Duration) {
        let name = self.name;
        perform(cluster, self.home, "records are acknowledged", async move |context| {
            let client = &mut context.client();
            for batch in &batches {
                repeat(&context.world, client, name, async |client| client.send(name, 0, batch).await).await;
                context.world.sleep(pace).await;
            }
        });
    }

    pub fn write(&self, cluster: &mut Cluster<'_>) {
        let batches = (0..4 + cluster.rng.below(16)).map(|_| plain(draw_record(cluster, "plain"))).collect();
        self.send(cluster, batches, Duration::from_millis(10));
    }

    /// Goes on for several times `delete.retention.ms`, with one key of its own.
    pub fn delete_key_and_churn(&self, cluster: &mut Cluster<'_>) {
        let tombstone = RecordToSend { value: None, ..draw_record(cluster, "") };
        let filler = RecordToSend { key: Some(b"filler".to_vec()), value: Some(vec![b'x'; 300]) };
        let batches = [tombstone].into_iter().chain(vec![filler; 30]).map(plain).collect();
        self.send(cluster, batches, Duration::from_millis(400));
    }

    pub fn begin_transaction(&mut self, cluster: &mut Cluster<'_>, commits: bool) {
        let name = self.name;
        let records = Vec::from_iter((0..3).map(|_| draw_record(cluster, if commits { "whole" } else { ABORTED })));
        let producer = insist(cluster, self.home, name, "a transaction begins", async move |client| {
            let producer = client.init_transactional(name).await?;
            let batch = BatchOptions {
                acks: -1,
                producer: Some((producer, 0)),
                transactional_id: Some(name.to_owned()),
                joins: true,
                records: records.clone(),
                ..Default::default()
            };
            client.send(name, 0, &batch).await.map(|_| producer)
        });
        self.transaction = Some((Transactional { id: name.to_owned(), producer, is_second_version: true }, commits));
    }

    /// Returns whether one was open. Its coordinator may have aborted it after its timeout.
    pub fn end_transaction(&mut self, cluster: &mut Cluster<'_>) -> bool {
        let Some((who, commits)) = self.transaction.take() else { return false };
        let name = self.name;
        insist(cluster, self.home, name, "a transaction ends", async move |client| {
            let _ = client.end_transaction(&who, commits).await;
            // This succeeds only after the last marker.
            client.init_transactional(name).await
        });
        true
    }

    /// Gives the copy a retention that keeps next to nothing, for a while.
    pub fn expire_copy(&self, cluster: &mut Cluster<'_>) {
        let name = self.name;
        for limit in ["1", "-1"] {
            let change = async move |client: &mut Client| client.set_config(name, "retention.bytes", limit).await;
            insist(cluster, self.home.other(), name, "the retention is changed", change);
            cluster.run_for(Duration::from_secs(3));
        }
    }

    /// Commits an offset, or else the end of the log. Returns it.
    pub fn commit(&self, cluster: &mut Cluster<'_>, site: Site, offset: Option<i64>) -> i64 {
        let name = self.name;
        let tool = Membership { group: GROUP.to_owned(), generation: -1, ..Default::default() };
        insist(cluster, site, name, "an offset is committed", async move |client| {
            let offset = offset.unwrap_or(client.offset_of(name, 0, LATEST).await?);
            client.commit(&tool, name, &[(0, offset)].into()).await.map(|()| offset)
        })
    }

    pub fn committed(&self, cluster: &mut Cluster<'_>) -> i64 {
        let name = self.name;
        let fetch = async move |client: &mut Client| client.committed(GROUP, name, &[0], true).await;
        insist(cluster, self.home, name, "an offset is fetched", fetch)[&0].offset
    }

    /// No reader may see a record of an aborted transaction.
    pub fn read(&self, cluster: &mut Cluster<'_>, site: Site) -> CommittedRecords {
        let name = self.name;
        let (start, read) = insist(cluster, site, name, "a topic is read", async move |client| {
            let start = client.offset_of(name, 0, EARLIEST).await?;
            Ok((start, client.read_to_end(name, 0, FetchPosition::committed(start), READ_TIMEOUT).await))
        });
        let read = read.unwrap_or_else(|| cluster.fail(&format!("liveness: {name} is not served at {site:?}")));
        let aborted =
            read.iter().find(|it| it.value.as_ref().is_some_and(|value| value.starts_with(ABORTED.as_bytes())));
        assert_eq!(aborted, None, "rule 17: {name} at {site:?} shows an aborted record");
        cluster.history.count_checked(read.len() as u64);
        CommittedRecords { start, records: read.into_iter().map(|it| (it.offset, (it.key, it.value))).collect() }
    }

    /// The copy has the source's records, but for those before `start`. Each side compacts by itself.
    pub fn check_same(&self, source: &CommittedRecords, copy: &CommittedRecords, start: i64) {
        let name = self.name;
        if self.is_compacted {
            assert_eq!(source.last_values(), copy.last_values(), "rule 17: the last values of {name}");
        } else {
            let kept = Vec::from_iter(source.records.range(start..));
            assert_eq!(kept, Vec::from_iter(&copy.records), "rule 17: the records of {name} from offset {start} on");
        }
    }
}

/// A member of the group reads a topic that has moved already.
pub fn join(cluster: &mut Cluster<'_>, site: Site, topic: &'static str) -> Membership {
    let member =
        Membership { group: GROUP.to_owned(), member_id: "moved".to_owned(), generation: 0, is_consumer: true };
    let joining = member.clone();
    let join = async move |client: &mut Client| client.consumer_heartbeat(&joining, topic, &[], true).await;
    insist(cluster, site, topic, "a member joins", join);
    cluster.history.count_work("promotion beside a member");
    member
}

/// Its session may have ended.
pub fn leave(cluster: &mut Cluster<'_>, site: Site, member: Membership) {
    let _ =
        perform(cluster, site, "a member leaves", async move |context| context.client().consumer_leave(&member).await);
}
