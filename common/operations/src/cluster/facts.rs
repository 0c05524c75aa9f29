//! Derives the facts that `insight::health` evaluates, for `odradek status` and the console.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::error::ClientError;
use odradek_client::kafka::relaying::refusal;
use odradek_client::relay::{Relay, transactions};
pub use odradek_metadata::replication::MinIsr;
use odradek_metadata::{Image, Topic};
use odradek_proto::admin::{
    ConfigSource, DescribeTransactionsRequest, ListTransactionsRequest, OngoingReassignment, TransactionDescription,
};
use odradek_wire::describe_configs_response::DescribeConfigsResult;

use crate::insight::evidence::{NodeStates, PartitionState, StoredPartition};
use crate::insight::health::{FactorOwner, TopicFacts};

pub const MIN_ISR: &str = "min.insync.replicas";
/// The most transactions to describe, since each description takes two requests.
const TRANSACTIONS_MAX: usize = 1_000;
/// If more than [`TRANSACTIONS_MAX`] transactions are open, those older than this are described first.
const LONG_TRANSACTION_MS: i64 = 10_000;

/// Returns true if any replica of the topic is outside its ISR. Only then does [`of_topics`] need the topic's
/// reassignments.
pub fn lacks_replicas(topic: &Topic) -> bool {
    topic.partitions().any(|(_, partition)| partition.isr.len() < partition.replicas.len())
}

/// Returns the `min.insync.replicas` in a topic's description, or `None` if that lacks it.
///
/// A broker reports the default as the highest minimum of the topic's partitions. A default of 1 therefore holds for
/// all of them, as it does in Kafka and in 0.6.0.
pub fn min_isr_of(described: &DescribeConfigsResult) -> Option<MinIsr> {
    let config = described.configs.iter().find(|config| config.name.as_str() == MIN_ISR)?;
    let minimum = MinIsr::parse(Some(config.value.as_deref()?));
    let is_default = config.config_source == ConfigSource::DefaultConfig as i8;
    Some(if is_default && minimum != MinIsr::Set(1) { MinIsr::Unset } else { minimum })
}

/// Returns the health facts of all topics, sorted by name.
pub fn of_topics(
    image: &Image,
    nodes: &NodeStates,
    moves: &[OngoingReassignment],
    min_isr: impl Fn(&Topic) -> Option<MinIsr>,
) -> Vec<TopicFacts> {
    // A replica that a reassignment adds is out of sync by design.
    let adding: BTreeMap<_, _> =
        moves.iter().map(|one| ((one.topic.as_str(), one.partition), one.adding.len())).collect();

    let topics = image.topics_by_name().map(|topic| {
        let min_isr = min_isr(topic).unwrap_or(MinIsr::Set(1));
        let factor_owner = if image.has_default_factor(topic) {
            FactorOwner::Nobody
        } else if Topic::is_compacted_name(&topic.name) {
            FactorOwner::UserOfInternalTopic
        } else {
            FactorOwner::User
        };
        let mut facts = TopicFacts {
            name: topic.name.to_string(),
            is_internal: topic.is_internal(),
            factor_owner,
            ..Default::default()
        };
        for (index, partition) in topic.partitions() {
            let adding = *adding.get(&(&*topic.name, index.0)).unwrap_or(&0);
            let copies = partition.replicas.len().saturating_sub(adding);
            facts.single_copies += usize::from(copies == 1);
            let leader = partition.has_leader().then_some(partition.leader.0);
            if leader.is_none() && partition.isr.len() == 1 && partition.replicas.len() > 1 {
                facts.awaited_leaders.insert(partition.isr[0].0);
            }

            let isr = partition.isr.iter().map(|id| id.0);
            match nodes.partition(StoredPartition { leader, isr, copies, min_isr: min_isr.of(copies) }) {
                PartitionState::Offline => facts.offline += 1,
                PartitionState::BelowMinIsr => facts.below_min_isr += 1,
                PartitionState::UnderReplicated => facts.under_replicated += 1,
                PartitionState::Unconfirmed => facts.unconfirmed += 1,
                PartitionState::InSync => {}
            }
        }
        facts
    });
    topics.collect()
}

/// Returns at most 1,000 open transactions, oldest first, and an error message if some coordinator's transactions are
/// missing or a transaction cannot be described.
pub async fn open_transactions(relay: &Relay) -> Result<(Vec<TransactionDescription>, Option<String>), ClientError> {
    let states: Vec<String> = ["Ongoing", "PrepareCommit", "PrepareAbort"].map(String::from).into();
    let open = ListTransactionsRequest { states: states.clone(), ..Default::default() };
    let failed = |error| refusal("transactions", &error);
    let mut listed = transactions::list_transactions(relay, open.clone()).await.map_err(failed)?;
    if listed.transactions.len() > TRANSACTIONS_MAX {
        let long = ListTransactionsRequest { longer_than_ms: Some(LONG_TRANSACTION_MS), ..open };
        let long = transactions::list_transactions(relay, long).await.unwrap_or_default().transactions;
        let long: BTreeSet<i64> = long.iter().map(|one| one.producer_id).collect();
        listed.transactions.sort_by_key(|one| !long.contains(&one.producer_id));
    }

    let ids = listed.transactions.into_iter().take(TRANSACTIONS_MAX).map(|one| one.transactional_id);
    let request = DescribeTransactionsRequest { transactional_ids: ids.collect(), ..Default::default() };
    let mut described = transactions::describe_transactions(relay, request).await.map_err(failed)?.transactions;
    let undescribed = described.iter().find(|one| !one.error.is_empty()).map(|one| one.message.clone());
    // A transaction may have ended since it was listed.
    described.retain(|one| states.contains(&one.state));
    described.sort_by_key(|one| one.started_at_ms);
    Ok((described, listed.failures.pop().map(|failure| failure.message).or(undescribed)))
}
