//! Collects the facts from which `insight::lag` explains the lag of groups.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use odradek_common::time::Instant;
use odradek_proto::admin::{self as proto, DescribeGroupResponse};
use odradek_relay::{Relay, transactions};

use super::{BrokerClient, ClusterCall};
use crate::error::{CliError, Exit};
use crate::insight::lag::{GroupFacts, GroupLag, OpenTransaction, OpenTransactions};

const GROUPS_AT_ONCE: usize = 16;

pub struct LagSurvey {
    /// The worst first.
    pub groups: Vec<GroupLag>,
    /// The errors of groups that are missing.
    pub gaps: Vec<CliError>,
    described: BTreeMap<String, (Instant, DescribeGroupResponse)>,
}

impl LagSurvey {
    /// Surveys the named groups, or all consumer groups. An `earlier` survey adds rates to the reasons.
    pub async fn read(brokers: &mut BrokerClient, named: &[String], earlier: Option<&Self>) -> Result<Self, CliError> {
        let mut survey = Self { groups: Vec::new(), gaps: Vec::new(), described: BTreeMap::new() };
        let names = if named.is_empty() { survey.list(brokers).await? } else { named.to_vec() };
        let world = brokers.world.clone();
        let collect = async |relay: &Relay| {
            let describe = async |name: String| {
                let request =
                    proto::DescribeGroupRequest { group: Some(name.clone()), history: true, ..Default::default() };
                (super::groups::describe(relay, request).await, name)
            };
            let mut results = stream::iter(names).map(describe).buffer_unordered(GROUPS_AT_ONCE);
            while let Some((result, name)) = results.next().await {
                match result {
                    Ok(group) => drop(survey.described.insert(name, (world.instant(), group))),
                    // The group was deleted since it was listed.
                    Err(error) if error.exit == Exit::NotFound && named.is_empty() => {}
                    Err(error) => survey.gaps.push(error.about_group(&name)),
                }
            }
            open_transactions(relay, survey.described.values().flat_map(|(_, group)| &group.offsets)).await
        };
        let transactions = &brokers.relayed(collect).await?;
        for (name, (now, group)) in &survey.described {
            let earlier = earlier.and_then(|earlier| earlier.described.get(name));
            let earlier = earlier.map(|(then, group)| (group, now.saturating_since(*then).as_millis() as i64));
            survey.groups.push(GroupFacts { group, earlier, transactions }.explain());
        }
        GroupLag::sort(&mut survey.groups);
        Ok(survey)
    }

    async fn list(&mut self, brokers: &mut BrokerClient) -> Result<Vec<String>, CliError> {
        let listed = proto::ListGroupsRequest::default().through_brokers(brokers).await?;
        self.gaps.extend(listed.failures.into_iter().map(|failure| CliError::failed(failure.message)));
        // Groups of other protocols, such as Kafka Connect's, commit no offsets.
        let consumers =
            listed.groups.into_iter().filter(|group| ["", "consumer"].contains(&group.protocol_type.as_str()));
        Ok(consumers.map(|group| group.group).collect())
    }
}

/// The oldest open transaction of each partition with unread records. A broker that does not respond only costs a reason.
async fn open_transactions(relay: &Relay, offsets: impl Iterator<Item = &proto::GroupOffset>) -> OpenTransactions {
    let unread: BTreeSet<_> = offsets.filter(|one| one.lag > Some(0)).map(|one| (&one.topic, one.partition)).collect();
    let topics = unread
        .into_iter()
        .map(|(topic, index)| proto::TopicPartitions { topic: topic.clone(), partitions: vec![index] });
    let request = proto::DescribeProducersRequest { topics: topics.collect(), ..Default::default() };
    let partitions = transactions::describe_producers(relay, request).await.unwrap_or_default().partitions;
    let oldest = partitions.into_iter().filter_map(|at| {
        let (first_offset, producer_id) =
            at.producers.iter().filter_map(|one| Some((one.transaction_start_offset?, one.producer_id))).min()?;
        Some((
            (at.topic, at.partition),
            OpenTransaction { transactional_id: None, producer_id, first_offset, started_ms: None },
        ))
    });
    let mut open: OpenTransactions = oldest.collect();
    if !open.is_empty() {
        name_owners(relay, &mut open).await;
    }
    open
}

async fn name_owners(relay: &Relay, open: &mut OpenTransactions) {
    let request = proto::ListTransactionsRequest {
        producer_ids: open.values().map(|one| one.producer_id).collect(),
        ..Default::default()
    };
    let listed = transactions::list_transactions(relay, request).await.unwrap_or_default().transactions;
    let request = proto::DescribeTransactionsRequest {
        transactional_ids: listed.into_iter().map(|one| one.transactional_id).collect(),
        ..Default::default()
    };
    for owner in transactions::describe_transactions(relay, request).await.unwrap_or_default().transactions {
        for at in
            owner.topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.clone(), *index)))
        {
            if let Some(one) = open.get_mut(&at).filter(|one| one.producer_id == owner.producer_id) {
                (one.transactional_id, one.started_ms) = (Some(owner.transactional_id.clone()), owner.started_at_ms);
            }
        }
    }
}
