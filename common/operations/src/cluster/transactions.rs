//! Operations on transactions and producers, including finding hanging transactions and counting the records that an
//! abort would discard.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use odradek_client::access::rights::ResourcePattern;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::relaying::{only, refusal};
use odradek_client::relay::{Relay, transactions};
use odradek_common::security::{Operation, Resource};
use odradek_common::{ErrorCode, PartitionIndex, TopicPartition};
use odradek_proto::admin::{self as proto, ActiveProducer, TopicPartitions, TransactionDescription};
use odradek_records::Batches;
use odradek_wire::FetchRequest;
use odradek_wire::fetch_request::{FetchPartition, FetchTopic};

use super::{BrokerClient, ClusterCall};

const FETCHES_AT_ONCE: usize = 4;
/// The total bytes fetched, across all partitions, to count the records of open transactions.
const COUNT_BYTES_MAX: usize = 16 << 20;
/// The most producers of a survey that get a share of [`COUNT_BYTES_MAX`]. For any further ones, only the first batch
/// is read.
const COUNTED_PARTITIONS_MAX: usize = 64;
const FETCH_BYTES_MAX: usize = 1 << 20;

/// A producer for which a partition's leader has producer state.
#[derive(Clone, Debug)]
pub struct PartitionProducer {
    pub topic: String,
    pub partition: i32,
    pub producer: ActiveProducer,
}

#[derive(Debug, Default)]
pub struct ProducerSurvey {
    pub producers: Vec<PartitionProducer>,
    /// The errors of partitions that could not be read.
    pub gaps: Vec<ClientError>,
}

/// Identifies an open transaction within a partition.
#[derive(Clone, Copy, Debug)]
pub enum AbortTarget {
    StartOffset(i64),
    /// The transaction of this producer. Only the producer ID and the epochs are used.
    Producer(ActiveProducer),
}

/// The records of an open transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TransactionExtent {
    /// The number of records, which is an upper bound unless `is_exact` is set.
    pub records: i64,
    pub is_exact: bool,
    /// The partition's high watermark.
    pub end_offset: i64,
}

impl ClusterCall for proto::FenceProducersRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed_change("transaction", &self).await
    }
}

impl ClusterCall for proto::AbortTransactionRequest {
    async fn through_brokers(self, brokers: &mut BrokerClient) -> Result<Self::Response, ClientError> {
        brokers.relayed_change("transaction", &self).await
    }
}

/// Describes a transactional id.
pub async fn describe(brokers: &mut BrokerClient, id: &str) -> Result<TransactionDescription, ClientError> {
    let described = brokers.relayed(async |relay| describe_all(relay, vec![id.to_owned()]).await).await??;
    checked(only(described)?)
}

/// Returns a transaction description, or its error fields as a `ClientError`.
pub fn checked(row: TransactionDescription) -> Result<TransactionDescription, ClientError> {
    match row.error.as_str() {
        "" => Ok(row),
        error if error == ErrorCode::TransactionalIdNotFound.name() => {
            let message = format!("no such transactional id: {}; `odradek txn list` shows all", row.transactional_id);
            Err(ClientError::new(ErrorKind::NotFound, message))
        }
        error => Err(failure(error, row.message)),
    }
}

fn failure(error: &str, message: String) -> ClientError {
    let mut error = ClientError::named(error, message);
    if error.code == Some(ErrorCode::LeaderNotAvailable) {
        error.kind = ErrorKind::Unreachable;
    }
    error
}

async fn describe_all(
    relay: &Relay,
    transactional_ids: Vec<String>,
) -> Result<Vec<TransactionDescription>, ClientError> {
    let request = proto::DescribeTransactionsRequest { transactional_ids, ..Default::default() };
    let described = transactions::describe_transactions(relay, request).await;
    Ok(described.map_err(|error| refusal("transactions", &error))?.transactions)
}

/// Returns the transactional IDs of those producers that have one. Fails unless all coordinators respond.
pub async fn owners(
    brokers: &mut BrokerClient,
    producer_ids: BTreeSet<i64>,
) -> Result<BTreeMap<i64, String>, ClientError> {
    // An empty filter would list all transactions.
    if producer_ids.is_empty() {
        return Ok(BTreeMap::new());
    }
    let request = proto::ListTransactionsRequest { producer_ids: Vec::from_iter(producer_ids), ..Default::default() };
    Ok(list(brokers, request).await?.into_iter().map(|one| (one.producer_id, one.transactional_id)).collect())
}

/// Lists transactions, sorted by transactional ID. Fails unless all coordinators respond.
async fn list(
    brokers: &mut BrokerClient,
    request: proto::ListTransactionsRequest,
) -> Result<Vec<proto::TransactionListing>, ClientError> {
    let (transactions, mut gaps) = list_available(brokers, request).await?;
    gaps.pop().map_or(Ok(transactions), Err)
}

/// Lists the transactions of the coordinators that respond, and returns the errors of the others.
pub async fn list_available(
    brokers: &mut BrokerClient,
    request: proto::ListTransactionsRequest,
) -> Result<(Vec<proto::TransactionListing>, Vec<ClientError>), ClientError> {
    let listed = brokers
        .relayed_read("transactions", async |relay| transactions::list_transactions(relay, request).await)
        .await?;
    let gaps = listed.failures.into_iter().map(|failure| ClientError::unreachable(failure.message));
    Ok((listed.transactions, gaps.collect()))
}

/// Aborts a transaction that is open in a partition, and returns its producer.
///
/// If the coordinator is still running the transaction, it is aborted in all partitions by fencing the producer, and
/// its transactional ID is returned too. That fails if it is already being committed, or has another producer epoch. A
/// hanging transaction gets an abort marker in this partition only. `force` writes the marker without consulting a
/// coordinator, and is required if [`transactions::running_transaction`] fails. A dry run returns the same result, but
/// aborts nothing.
pub async fn abort(
    brokers: &mut BrokerClient,
    at: &TopicPartition,
    target: AbortTarget,
    force: bool,
    validate_only: bool,
) -> Result<(ActiveProducer, Option<String>), ClientError> {
    let producer = match target {
        AbortTarget::Producer(producer) => producer,
        AbortTarget::StartOffset(offset) => {
            let owner =
                brokers.relayed_read(&at.topic, async |relay| transactions::owner(relay, at, offset).await).await?;
            let show = format!("odradek topic producers {} --partition {}", at.topic, at.partition);
            let message =
                format!("{at} has no open transaction from offset {offset}; `{show}` shows those that are open");
            owner.ok_or_else(|| ClientError::new(ErrorKind::NotFound, message))?
        }
    };

    let running = if force {
        None
    } else {
        let ask = async |relay: &Relay| transactions::running_transaction(relay, at, producer.producer_id).await;
        let unknown = |cause: &str| format!("the transaction may still run: {cause}; --force aborts it in {at} alone");
        brokers.relayed_read("transactions", ask).await.map_err(|error| error.reworded(unknown))?
    };

    let Some(TransactionDescription { transactional_id: id, state, producer_epoch, .. }) = running else {
        if validate_only {
            return Ok((producer, None));
        }
        let written =
            brokers.relayed_read(&at.topic, async |relay| transactions::write_abort_marker(relay, at, producer).await);
        return written.await.map(|()| (producer, None));
    };

    if state == "PrepareCommit" {
        return Err(ClientError::failed(format!(
            "the transaction of {id} is being committed, and can no longer be aborted"
        )));
    }
    if state == "Ongoing" {
        if producer_epoch != producer.producer_epoch {
            let message = format!(
                "{id} runs a transaction in {at} with the epoch {producer_epoch}; `odradek txn fence` aborts that one"
            );
            return Err(ClientError::failed(message));
        }
        let fence =
            proto::FenceProducersRequest { transactional_ids: vec![id.clone()], validate_only, ..Default::default() };
        let needed = (ResourcePattern::single(Resource::TransactionalId(&id)), Operation::Write);
        checked(only(fence.through_brokers(brokers).await?.transactions)?)
            .map_err(|error| error.for_lack_of([needed]))?;
    }
    Ok((producer, Some(id)))
}

impl ProducerSurvey {
    /// Reads the producers of the given partitions. A topic with an empty partition list means all of its partitions.
    pub async fn read(brokers: &mut BrokerClient, topics: Vec<TopicPartitions>) -> Result<Self, ClientError> {
        let request = proto::DescribeProducersRequest { topics, ..Default::default() };
        let found = brokers.relayed(async |relay| transactions::describe_producers(relay, request).await).await?;
        let mut survey = Self::default();
        for at in found.map_err(|error| refusal("producers", &error))?.partitions {
            let placed = |producer| PartitionProducer { topic: at.topic.clone(), partition: at.partition, producer };
            survey.producers.extend(at.producers.iter().copied().map(placed));
            survey.gaps.extend((!at.error.is_empty()).then(|| failure(&at.error, at.message)));
        }
        Ok(survey)
    }

    /// Finds hanging transactions: those that are open in a partition but unknown to their coordinator, so that nothing
    /// will ever end them. Checks `topic`, or all topics, and only producers that have not written since
    /// `silent_since_ms`. A transaction whose ID the caller may not describe also appears to hang.
    pub async fn hanging(
        brokers: &mut BrokerClient,
        topic: Option<TopicPartitions>,
        silent_since_ms: i64,
    ) -> Result<Self, ClientError> {
        let topics = match topic {
            Some(topic) => vec![topic],
            None => {
                let names = brokers.metadata(None).await?.topics.into_iter().filter_map(|topic| topic.name);
                names.map(|name| TopicPartitions { topic: name.into(), partitions: Vec::new() }).collect()
            }
        };
        let mut survey = Self::read(brokers, topics).await?;
        survey.producers.retain(|one| {
            one.producer.transaction_start_offset.is_some() && one.producer.last_timestamp_ms < silent_since_ms
        });

        let ids = owners(brokers, survey.producers.iter().map(|one| one.producer.producer_id).collect()).await?;
        let described = brokers.relayed(async |relay| describe_all(relay, ids.into_values().collect()).await).await??;
        let mut known = BTreeSet::new();
        for transaction in described.into_iter().map(checked) {
            let transaction = match transaction {
                Err(error) if error.kind == ErrorKind::NotFound => continue,
                transaction => transaction?,
            };
            for TopicPartitions { topic, partitions } in transaction.topics {
                known.extend(partitions.into_iter().map(|index| (transaction.producer_id, topic.clone(), index)));
            }
        }
        survey.producers.retain(|one| !known.contains(&(one.producer.producer_id, one.topic.clone(), one.partition)));

        // A transaction that ended between the two queries is also unknown to its coordinator, so confirm that each is
        // still open.
        let again = Self::read(brokers, survey.producers.iter().map(PartitionProducer::place).collect()).await?;
        let open: BTreeSet<_> = again.producers.iter().map(PartitionProducer::transaction).collect();
        survey.producers.retain(|one| open.contains(&one.transaction()));
        survey.gaps.extend(again.gaps);
        Ok(survey)
    }

    /// Returns the size of each producer's open transaction, or `None` if it has none or cannot be fetched in time.
    pub async fn extents(&self, brokers: &mut BrokerClient) -> Result<Vec<Option<TransactionExtent>>, ClientError> {
        let share = COUNT_BYTES_MAX / self.producers.len().clamp(1, COUNTED_PARTITIONS_MAX);
        let measure_all = async |relay: &Relay| {
            let measures = self.producers.iter().enumerate();
            let measures =
                measures.map(|(n, one)| extent(relay, one, if n < COUNTED_PARTITIONS_MAX { share } else { 0 }));
            stream::iter(measures).buffered(FETCHES_AT_ONCE).collect().await
        };
        brokers.relayed(measure_all).await
    }
}

impl PartitionProducer {
    fn place(&self) -> TopicPartitions {
        TopicPartitions { topic: self.topic.clone(), partitions: vec![self.partition] }
    }

    fn transaction(&self) -> (&str, i32, Option<i64>) {
        (&self.topic, self.partition, self.producer.transaction_start_offset)
    }
}

/// Counts the producer's records in the first `budget` bytes from the start of its transaction. All later offsets are
/// added as an upper bound, since any of them may be its record.
async fn extent(relay: &Relay, open: &PartitionProducer, mut budget: usize) -> Option<TransactionExtent> {
    let leader = relay.image().partition_by_name(&open.topic, PartitionIndex(open.partition))?.leader;
    let leader = relay.brokers().into_iter().find(|peer| peer.id == leader)?;
    let mut next_offset = open.producer.transaction_start_offset?;
    let mut records = 0;

    while relay.has_time() {
        let partition = FetchPartition {
            partition: open.partition,
            fetch_offset: next_offset,
            partition_max_bytes: budget.min(FETCH_BYTES_MAX) as i32,
            ..Default::default()
        };
        let topic = FetchTopic { topic: open.topic.as_str().into(), partitions: vec![partition], ..Default::default() };
        let request = FetchRequest { replica_id: -1, session_epoch: -1, topics: vec![topic], ..Default::default() };
        let data = relay.ask(&leader, 12, &request).await.ok()?.responses.pop()?.partitions.pop()?;
        if data.error_code != 0 {
            return None;
        }

        let fetch_offset = next_offset;
        let end_offset = data.high_watermark;
        let bytes = data.records.and_then(|records| records.into_bytes()).unwrap_or_default();
        budget = budget.saturating_sub(bytes.len());
        for header in Batches::new(bytes).map_while(Result::ok).map(|batch| batch.header) {
            if header.producer_id.0 == open.producer.producer_id && !header.attributes.is_control() {
                records += i64::from(header.record_count);
            }
            next_offset = next_offset.max(header.next_offset().0);
        }

        let unread = (end_offset - next_offset).max(0);
        if unread == 0 || budget == 0 || next_offset == fetch_offset {
            return Some(TransactionExtent { records: records + unread, is_exact: unread == 0, end_offset });
        }
    }
    None
}
