//! Adopts stray logs by creating topics with their topic IDs, on the brokers that hold them.
//!
//! This module moves no files. Each broker takes its logs back into service once the topic appears in its metadata.

use std::collections::BTreeMap;

use odradek_client::admin::{Admin, PAGE};
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::text::quote;
use odradek_metadata::Topic;
use odradek_node::unserved::StrayStanding;
use odradek_proto::admin::{ExportedTopic, ReplicaAssignment, RestoreTopicsRequest};
use serde::Serialize;

use super::StraySelection;
use crate::Client;
use crate::cluster::Image;
use crate::cluster::unserved::{BrokerStray, StrayHolders, UnservedSurvey};

/// The most empty partitions that an adoption may create. It guards against a directory name with an absurd partition
/// number.
const EMPTY_PARTITIONS_MAX: usize = 100_000;

pub struct AdoptionOptions<'a> {
    pub selection: StraySelection<'a>,
    pub new_name: Option<&'a String>,
    /// Adopts the logs even if an unreachable broker or disk may have a longer one.
    pub force: bool,
    /// If false, the adoption is only validated.
    pub execute: bool,
}

#[derive(Serialize)]
pub struct TopicAdoption {
    pub topic: String,
    pub topic_id: String,
    /// The topic's current partition count, or 0 if it does not exist.
    pub existing_partitions: usize,
    pub partitions: usize,
    /// The new partitions for which no log was found.
    pub empty_partitions: Vec<usize>,
    pub brokers: Vec<i32>,
    pub bytes: u64,
    #[serde(skip)]
    holders: StrayHolders,
}

pub async fn adopt(
    client: &Client,
    survey: UnservedSurvey,
    options: &AdoptionOptions<'_>,
) -> Result<Vec<TopicAdoption>, ClientError> {
    if !options.force
        && let Some(doubt) = survey.doubts().first()
    {
        return Err(ClientError::failed(format!(
            "{doubt}, and may have the longest logs; bring it back, or add --force to adopt the others"
        )));
    }
    let image = client.brokers().await?.read_image().await?;
    let topics = plan(options, survey.strays, &image)?;
    let mut admin = client.controllers("broker strays adopt").await?;
    for topic in &topics {
        topic.write(&mut admin, true).await?;
    }
    for topic in topics.iter().filter(|_| options.execute) {
        topic.write(&mut admin, false).await?;
    }
    Ok(topics)
}

fn plan(
    options: &AdoptionOptions<'_>,
    strays: Vec<BrokerStray>,
    image: &Image,
) -> Result<Vec<TopicAdoption>, ClientError> {
    let is_free = |stray: &&BrokerStray| matches!(stray.log.standing, StrayStanding::Unknown | StrayStanding::Purged);
    // Include all logs with a topic ID, whatever their directories are named.
    let mut holders = StrayHolders::of(strays.iter().filter(is_free));
    let mut selected = options.selection.select(strays)?;
    // A deleted topic is adopted only if it is named explicitly, not through a pattern.
    let is_named = |stray: &BrokerStray| options.selection.topics.contains(&stray.log.topic);
    selected.retain(|stray| is_named(stray) || stray.log.standing == StrayStanding::Unknown);

    let mut topics = Vec::new();
    // Unless a name is given or known, the largest selected log determines it, because a manual copy has another
    // directory name and is older.
    selected.sort_by_key(|stray| std::cmp::Reverse(stray.log.bytes));
    for BrokerStray { log, .. } in selected.iter().filter(is_free) {
        let Some((topic_id, holders)) = log.topic_id.as_ref().and_then(|id| holders.remove_entry(id)) else { continue };
        let topic = options.new_name.or(log.known_as.as_ref()).unwrap_or(&log.topic);
        topics.push(TopicAdoption::new(topic.clone(), topic_id, holders, image)?);
    }

    let is_adopted = |name: &String| {
        selected.iter().filter(is_free).any(|stray| stray.log.topic == *name && stray.log.topic_id.is_some())
    };
    if let Some(refused) = selected.iter().find(|stray| is_named(stray) && !is_adopted(&stray.log.topic)) {
        return Err(obstacle(refused));
    }

    topics.sort_by(|a, b| a.topic.cmp(&b.topic));
    if let Some([first, second]) = topics.windows(2).find(|pair| pair[0].topic == pair[1].topic) {
        return Err(ClientError::failed(format!(
            "the logs with the ids {} and {} would both become topic {}; adopt one at a time, with --id and --as",
            first.topic_id, second.topic_id, first.topic
        )));
    }
    Ok(topics)
}

fn obstacle(BrokerStray { broker_id, log }: &BrokerStray) -> ClientError {
    let topic = quote(log.known_as.as_ref().unwrap_or(&log.topic));
    match log.standing {
        StrayStanding::Copy => ClientError::new(
            ErrorKind::Exists,
            format!(
                "these logs are copies of topic {topic}, which exists and usually has all their records; `odradek log dump PATH \
                 --records` prints those that it lacks. To adopt them instead, delete it with --purge, which loses all its later records"
            ),
        ),
        StrayStanding::Deleted => ClientError::failed(format!(
            "these logs are copies of a deleted topic; `odradek topic undelete {topic}` restores it, and `odradek topic delete \
             {topic} --deleted` frees its id for them"
        )),
        StrayStanding::Tail => ClientError::failed(format!(
            "{} on broker {broker_id} is only the end of a log of topic {topic}; `odradek log dump PATH --records` prints its \
             records",
            log.path
        )),
        StrayStanding::Unknown | StrayStanding::Purged => ClientError::failed(format!(
            "{} on broker {broker_id} has no topic id; restore its partition.metadata",
            log.path
        )),
    }
}

impl TopicAdoption {
    fn new(topic: String, topic_id: String, holders: StrayHolders, image: &Image) -> Result<Self, ClientError> {
        let existing = image.topic_by_name(&topic);
        if existing.is_some_and(|other| other.id.to_string() != topic_id) {
            let message = format!(
                "another topic has the name {} now; delete it first, or adopt the logs with the id {topic_id} alone, with --as NAME",
                quote(&topic)
            );
            return Err(ClientError::new(ErrorKind::Exists, message));
        }

        let existing_partitions = existing.map_or(0, |topic| topic.partitions().len());
        let partitions = holders.partitions.last_key_value().map_or(0, |(last, _)| last + 1);
        if partitions > existing_partitions + holders.partitions.len() + EMPTY_PARTITIONS_MAX {
            let last = partitions - 1;
            return Err(ClientError::failed(format!(
                "a log of {topic} is named as partition {last}, and too many before it are missing; correct its directory's name"
            )));
        }

        let empty = (existing_partitions..partitions).filter(|index| !holders.partitions.contains_key(index));
        let brokers = std::collections::BTreeSet::from_iter(holders.partitions.values().flatten().copied());
        Ok(Self {
            topic,
            topic_id,
            existing_partitions,
            partitions,
            empty_partitions: empty.collect(),
            brokers: brokers.into_iter().collect(),
            bytes: holders.bytes,
            holders,
        })
    }

    /// Creates the topic's partitions, one page per request. A dry run validates only the first page.
    async fn write(&self, admin: &mut Admin, validate_only: bool) -> Result<(), ClientError> {
        let pieces = (self.existing_partitions..self.partitions).step_by(PAGE);
        for first in pieces.take(if validate_only { 1 } else { usize::MAX }) {
            let request = RestoreTopicsRequest {
                topics: vec![self.piece(first)],
                stray_epochs: BTreeMap::from([(self.topic_id.clone(), self.holders.last_epoch)]),
                validate_only,
                ..Default::default()
            };
            admin.renew();
            admin.call("topics", request).await?;
        }
        Ok(())
    }

    fn piece(&self, first: usize) -> ExportedTopic {
        let end = self.partitions.min(first + PAGE);
        let assignment =
            |index| ReplicaAssignment { partition: Some(index as i32), brokers: self.holders.replicas(index, &[]) };
        // The original configs are unknown, so use ones that delete nothing that a consumer could miss.
        let configs: &[_] = if Topic::is_compacted_name(&self.topic) {
            &[("cleanup.policy", "compact")]
        } else {
            &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")]
        };
        ExportedTopic {
            name: self.topic.clone(),
            topic_id: self.topic_id.clone(),
            partitions: end as i32,
            replication_factor: 0,
            assignments: (first..end).map(assignment).collect(),
            configs: configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            ..Default::default()
        }
    }
}
