//! `odradek remote verify`: compares the object store with the heads of the tiered partitions. It never writes.
//!
//! The cluster goes on meanwhile. A topic's objects are listed before its heads are read, so a committed upload is never an orphan.
//! A partition with a finding is read again if its head has changed, so an object that has just expired is not missing.

mod objects;

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::cluster::ClusterAdmin;
use odradek_client::cluster::selection::{TopicSelection, all_topics};
use odradek_client::cluster::topics::deleted;
use odradek_client::error::ClientError;
use odradek_common::config::BrokerConfig;
use odradek_common::{TopicId, Uuid};
use odradek_proto::admin::{DescribeTopicRequest, QuorumStatusRequest, RemoteRecords, TopicListing};
use odradek_remote::{ObjectKey, incarnation_prefix, topic_prefix};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted, number};
use serde::Serialize;

use self::objects::{ObjectFault, PartitionCheck, StoreReader};
use super::Context;
use super::storage::read_properties;
use crate::args::remote::{RemoteCommand, RemoteVerifyArgs};

const COMMAND: &str = "remote verify";
/// The findings of each kind that are listed; the others are only counted.
const LISTED_MAX: usize = 10_000;
/// A partition whose head changes during each of these checks keeps the findings of the last.
const CHECKS_MAX: usize = 3;

#[derive(Default, Serialize)]
struct StoreReport {
    sound: bool,
    faults: Vec<FaultEntry>,
    orphans: Vec<OrphanEntry>,
    checked: StoreCounts,
}

#[derive(Serialize)]
struct FaultEntry {
    topic: String,
    partition: i32,
    #[serde(flatten)]
    fault: ObjectFault,
}

#[derive(Serialize)]
struct OrphanEntry {
    /// `None`: the cluster has no topic with its id.
    topic: Option<String>,
    partition: i32,
    key: String,
    bytes: u64,
}

#[derive(Default, Serialize)]
struct StoreCounts {
    partitions: usize,
    segments: usize,
    bytes: u64,
    faults: usize,
    orphans: usize,
}

impl StoreReport {
    fn add_partition(&mut self, topic: &str, partition: i32, check: PartitionCheck) {
        self.checked.partitions += 1;
        self.checked.segments += check.segments;
        self.checked.bytes += check.bytes;
        self.checked.faults += check.faults.len();
        let listed = check.faults.into_iter().take(LISTED_MAX - self.faults.len());
        self.faults.extend(listed.map(|fault| FaultEntry { topic: topic.to_owned(), partition, fault }));
    }

    fn add_orphan(&mut self, topic: Option<&str>, key: ObjectKey, bytes: u64) {
        self.checked.orphans += 1;
        if self.orphans.len() < LISTED_MAX {
            let partition = key.partition.partition.0;
            self.orphans.push(OrphanEntry { topic: topic.map(str::to_owned), partition, key: key.to_string(), bytes });
        }
    }
}

pub async fn execute(context: &Context, command: RemoteCommand) -> Result<(), ClientError> {
    let RemoteCommand::Verify(command) = command;
    let reader = open(context, &command)?;
    let mut admin = controllers(context).await?;
    let cluster_id = admin.call("quorum", QuorumStatusRequest::default()).await?.cluster_id;
    let topics = if command.topics.is_empty() {
        all_topics(&mut admin, false).await?
    } else {
        TopicSelection::read(&mut admin, &command.topics, false).await?.complete()?
    };
    let incarnations = reader.incarnations(&cluster_id).await?;
    let mut survey = StoreSurvey { context, reader, incarnations, report: StoreReport::default() };
    for topic in &topics {
        survey.topic(topic).await?;
    }
    if command.topics.is_empty() {
        survey.unknown_topics(&topics).await?;
    }
    let mut report = survey.report;
    report.sound = report.checked.faults == 0;
    output::print_verdict(context.output, &report, |report| page(report, context.output))?;
    if report.sound { Ok(()) } else { Err(output::reported()) }
}

fn open<'a>(context: &'a Context, command: &RemoteVerifyArgs) -> Result<StoreReader<'a>, ClientError> {
    let properties = read_properties(&*context.world.fs, &command.config, &command.set)?;
    let (config, _) =
        BrokerConfig::from_properties(&properties).map_err(|errors| ClientError::failed(errors.to_string()))?;
    let Some(settings) = config.remote_store() else {
        let problem = "remote.log.storage.system.enable is not true; name the file of a broker with tiered storage";
        return Err(ClientError::of_path(&command.config, problem));
    };
    Ok(StoreReader {
        world: &context.world,
        store: odradek_stores::open(&settings).map_err(|error| ClientError::of_path(&command.config, error))?,
        location: settings.location,
        timeout: config.remote.request_timeout,
        reads_records: command.records,
    })
}

struct StoreSurvey<'a> {
    context: &'a Context,
    reader: StoreReader<'a>,
    /// The claims with this cluster's id.
    incarnations: Vec<Uuid>,
    report: StoreReport,
}

impl StoreSurvey<'_> {
    async fn topic(&mut self, topic: &TopicListing) -> Result<(), ClientError> {
        let mut heads = self.heads(topic).await?;
        // A head precedes the first object.
        if heads.is_empty() {
            return Ok(());
        }
        let mut unreached = BTreeMap::new();
        for incarnation in &self.incarnations {
            let prefix = topic_prefix(*incarnation, topic_id(&topic.topic_id)?);
            unreached.extend(self.reader.objects(&prefix, |_| true).await?);
        }
        heads = self.heads(topic).await?;
        // For each partition whose objects are all known, the generation of its head.
        let mut generations = BTreeMap::new();
        for (partition, mut head) in heads {
            let mut check = self.check(&head).await?;
            for _ in 1..CHECKS_MAX {
                if check.faults.is_empty() {
                    break;
                }
                match self.heads(topic).await?.remove(&partition) {
                    Some(newer) if newer == head => break,
                    newer => head = newer.unwrap_or_default(),
                }
                check = self.check(&head).await?;
            }
            for key in &check.reached {
                unreached.remove(key);
            }
            generations.extend(check.is_complete.then_some((partition, head.generation)));
            self.report.add_partition(&topic.name, partition, check);
        }
        for (key, bytes) in unreached {
            // An object of a later generation may still be committed.
            if generations.get(&key.partition.partition.0).is_some_and(|head| i64::from(key.id.generation) <= *head) {
                self.report.add_orphan(Some(&topic.name), key, bytes);
            }
        }
        Ok(())
    }

    async fn check(&self, head: &RemoteRecords) -> Result<PartitionCheck, ClientError> {
        let Some(key) = ObjectKey::parse(&head.manifest_key) else { return Ok(PartitionCheck::default()) };
        if !self.incarnations.contains(&key.id.incarnation) {
            return Err(ClientError::failed(format!(
                "{} is not the store of this cluster: it lacks the object {}; name the file of one of its brokers",
                self.reader.location,
                odradek_remote::owner_key(key.id.incarnation)
            )));
        }
        self.reader.check(key, head.start_offset..head.end_offset).await
    }

    /// By partition. Empty if the name is no longer that of this topic.
    async fn heads(&self, topic: &TopicListing) -> Result<BTreeMap<i32, RemoteRecords>, ClientError> {
        let request = DescribeTopicRequest { name: topic.name.clone(), ..Default::default() };
        let described = match self.context.controllers(COMMAND).await?.call(&topic.name, request).await {
            Err(error) if error.missing.is_some() => return Ok(BTreeMap::new()),
            result => result?,
        };
        let is_same = described.topic_id == topic.topic_id;
        let partitions = described.partitions.into_iter().filter(|_| is_same);
        Ok(partitions.filter_map(|one| Some((one.partition, one.remote?))).collect())
    }

    /// Finds the objects of topics that neither exist nor can be restored.
    async fn unknown_topics(&mut self, checked: &[TopicListing]) -> Result<(), ClientError> {
        let mut known = checked.iter().map(|topic| topic_id(&topic.topic_id)).collect::<Result<BTreeSet<_>, _>>()?;
        let mut others = Vec::new();
        for incarnation in &self.incarnations {
            let is_other = |key: &ObjectKey| !known.contains(&key.partition.topic_id);
            others.extend(self.reader.objects(&incarnation_prefix(*incarnation), is_other).await?);
        }
        if others.is_empty() {
            return Ok(());
        }
        let existing = all_topics(&mut controllers(self.context).await?, false).await?;
        let kept = deleted::matching(&mut self.context.controllers(COMMAND).await?, &[]).await?;
        for id in existing.into_iter().map(|topic| topic.topic_id).chain(kept.into_iter().map(|topic| topic.topic_id)) {
            known.insert(topic_id(&id)?);
        }
        for (key, bytes) in others.into_iter().filter(|(key, _)| !known.contains(&key.partition.topic_id)) {
            self.report.add_orphan(None, key, bytes);
        }
        Ok(())
    }
}

/// Brokers do not report heads. Each step has a client of its own, because the store may take longer than `--timeout`.
async fn controllers(context: &Context) -> Result<ClusterAdmin, ClientError> {
    Ok(ClusterAdmin::Controllers(Box::new(context.controllers(COMMAND).await?)))
}

fn topic_id(text: &str) -> Result<TopicId, ClientError> {
    text.parse().map_err(|_| ClientError::failed(format!("the cluster reports {text:?} as the id of a topic")))
}

fn page(report: &StoreReport, format: OutputFormat) -> Page {
    let fault = |FaultEntry { topic, partition, fault }: &FaultEntry| {
        let offsets = format!("{}-{}", fault.start_offset, fault.end_offset - 1);
        [topic.clone(), partition.to_string(), offsets, fault.key.clone(), fault.problem.clone()]
    };
    let orphan = |one: &OrphanEntry| {
        let problem = format!("orphaned, {}", format.bytes(one.bytes));
        [number(one.topic.as_ref()), one.partition.to_string(), "-".to_owned(), one.key.clone(), problem]
    };
    let StoreCounts { partitions, segments, bytes, faults, orphans } = report.checked;
    let rows = report.faults.iter().map(fault).chain(report.orphans.iter().map(orphan));
    let table = Table::new(&["TOPIC", "PARTITION", "OFFSETS", "OBJECT", "PROBLEM"], rows);
    let page = if faults + orphans == 0 { Page::default() } else { Page::from(table) };
    let repair = "Put such an object back from a version or a backup of the bucket, or give up its records and all \
                  earlier ones with `odradek records delete`.";
    page.line(format!(
        "checked {} with {}, {}: {faults} missing or damaged, {orphans} orphaned",
        counted(partitions, "partition"),
        counted(segments, "segment"),
        output::bytes(bytes)
    ))
    .lines((faults > 0).then(|| repair.to_owned()))
    .lines((orphans > 0).then(|| "Brokers delete orphans within a day.".to_owned()))
}
