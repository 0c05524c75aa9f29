//! The transaction coordinators of this broker: one for each partition of `__transaction_state` that it leads.

use std::sync::atomic::{AtomicI16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_broker_core::coordinator::RuntimeConfig;
use odradek_broker_core::transaction::{
    NamedPartition, Producer, TRANSACTIONS_TOPIC, TransactionConfig, TransactionEffect, TransactionQuery,
    TransactionRequest, TransactionResponse, TransactionShard, TransactionVersion, TwoPhase,
};
use odradek_common::config::BrokerConfig;
use odradek_common::{ErrorCode, PartitionIndex, ProducerId};
use odradek_metadata::Delta;
use odradek_node::World;
use odradek_node::metrics::Metric;
use odradek_records::Compression;

use super::BATCH_BYTES_MAX;
use super::driver::{CoordinatorReply, Driver, EffectSink, ShardMaker};
use super::late_requests::ClientConnection;
use super::led::{Leaderships, TopicSettings};
use super::markers::MarkerSender;
use super::producer_ids::ProducerIds;
use odradek_broker_replica::{Outcome, ReplicaManager};

/// The feature whose level selects the transaction protocol.
const TRANSACTION_VERSION: &str = "transaction.version";

/// Routes each transactional ID's requests to its coordinator on this broker. All methods may be called from any task.
pub struct TransactionCoordinators {
    world: World,
    led: Leaderships<TransactionShard>,
    make: ShardMaker<TransactionShard>,
    ids: Arc<ProducerIds>,
    markers: Arc<MarkerSender>,
    /// The finalized level of `transaction.version`.
    level: Arc<AtomicI16>,
    /// How long a request to add partitions waits for the previous transaction to complete
    /// (`add.partitions.to.txn.retry.backoff.max.ms`).
    add_partitions_timeout: Duration,
    sink: EffectSink<TransactionShard>,
}

impl TransactionCoordinators {
    pub fn new(
        world: World,
        config: &BrokerConfig,
        replicas: Arc<ReplicaManager>,
        ids: Arc<ProducerIds>,
        markers: Arc<MarkerSender>,
    ) -> Arc<Self> {
        let transactions = &config.transactions;
        let settings = TopicSettings {
            topic: TRANSACTIONS_TOPIC,
            partitions_default: transactions.topic_partitions,
            runtime: RuntimeConfig {
                write_timeout: config.network.request_timeout,
                batch_bytes_max: BATCH_BYTES_MAX,
                compression: Compression::default(),
            },
            load_bytes: transactions.load_buffer_bytes,
        };

        let level = Arc::new(AtomicI16::new(0));
        let of_shards = Arc::new(transaction_config(config));
        let known = level.clone();
        let make = move || TransactionShard::new(of_shards.clone(), TransactionVersion(known.load(Ordering::Relaxed)));

        Arc::new_cyclic(|own: &Weak<Self>| {
            let own = own.clone();
            Self {
                led: Leaderships::new(world.clone(), config.node_id, replicas, settings),
                make: Arc::new(make),
                ids,
                markers,
                level,
                add_partitions_timeout: transactions.add_partitions_timeout,
                sink: Arc::new(move |driver, epoch, effects| {
                    let Some(own) = own.upgrade() else { return };
                    for effect in effects {
                        match effect {
                            TransactionEffect::SendMarkers(markers) => own.markers.send(driver, epoch, markers),
                            TransactionEffect::NeedsProducerId(id) => own.abort_timed_out(driver.clone(), id),
                        }
                    }
                }),
                world,
            }
        })
    }

    /// The partition of `__transaction_state` that a transactional id belongs to.
    pub fn partition_for(&self, id: &str) -> PartitionIndex {
        self.led.partition_for(id)
    }

    pub fn metrics(&self) -> Vec<Metric> {
        super::counters::transaction_metrics(&self.led, self.world.now())
    }

    // ---- requests ----

    /// Handles InitProducerId. Returns the new producer ID and epoch, and those of the open transaction if it was taken
    /// over (KIP-939).
    pub fn init(
        &self,
        connection: ClientConnection,
        id: &str,
        timeout_ms: i32,
        expected: Option<Producer>,
        two_phase: TwoPhase,
    ) -> Outcome<Result<(Producer, Option<Producer>), ErrorCode>> {
        let name: Arc<str> = id.into();
        let asked = self.ask_with_producer_id(connection, id, move |fresh| TransactionRequest::Init {
            id: name.clone(),
            timeout_ms,
            expected,
            two_phase,
            fresh,
        });
        asked.map(|answer| match answer? {
            TransactionResponse::Producer(producer) => Ok((producer, None)),
            TransactionResponse::TookOver { producer, ongoing } => Ok((producer, Some(ongoing))),
            _ => Err(ErrorCode::UnknownServerError),
        })
    }

    /// Handles EndTxn. Returns the producer ID and epoch for the next transaction.
    pub fn end(
        &self,
        connection: ClientConnection,
        id: &str,
        producer: Producer,
        is_commit: bool,
        version: TransactionVersion,
    ) -> Outcome<Result<Producer, ErrorCode>> {
        let name: Arc<str> = id.into();
        let asked = self.ask_with_producer_id(connection, id, move |fresh| TransactionRequest::End {
            id: name.clone(),
            producer,
            is_commit,
            version,
            fresh,
        });
        asked.map(|answer| match answer? {
            TransactionResponse::Producer(producer) | TransactionResponse::EndedBefore(producer) => Ok(producer),
            _ => Err(ErrorCode::UnknownServerError),
        })
    }

    /// Adds partitions to a transaction. `connection` is `None` if a broker adds them on the client's behalf.
    ///
    /// Waits a limited time for the previous transaction to complete instead of rejecting the request at once. After a
    /// rejection, a client that aborts would end a transaction that never began, and librdkafka treats the resulting
    /// error as fatal.
    pub fn add_partitions(
        &self,
        connection: Option<&ClientConnection>,
        id: &str,
        producer: Producer,
        partitions: Vec<NamedPartition>,
        version: TransactionVersion,
    ) -> Outcome<Result<(), ErrorCode>> {
        let timeout = self.add_partitions_timeout;
        let request = TransactionRequest::AddPartitions { id: id.into(), producer, partitions, version, timeout };
        let reply = match connection {
            Some(connection) => self.led.request_from(connection, id, request),
            None => self.led.request(id, request),
        };
        reply.map(|answer| answer.map(drop))
    }

    /// Verifies that partitions are part of a transaction. Fails as a whole, or returns one error code per partition.
    pub fn verify(
        &self,
        id: &str,
        producer: Producer,
        partitions: Vec<NamedPartition>,
    ) -> Outcome<Result<Vec<(NamedPartition, ErrorCode)>, ErrorCode>> {
        let request = TransactionRequest::Verify { id: id.into(), producer, partitions };
        self.led.request(id, request).map(|answer| match answer? {
            TransactionResponse::Verified(verified) => Ok(verified),
            _ => Err(ErrorCode::UnknownServerError),
        })
    }

    /// Submits a request that may need a new producer ID. It is first tried without one, and repeated with one if the
    /// transactional ID is new or its epochs have run out.
    fn ask_with_producer_id(
        &self,
        connection: ClientConnection,
        id: &str,
        request: impl Fn(Option<ProducerId>) -> TransactionRequest + Send + 'static,
    ) -> Outcome<CoordinatorReply<TransactionShard>> {
        let driver = match self.led.driver(id) {
            Ok(driver) => driver,
            Err(error) => return Outcome::Done(Err(error)),
        };
        let asked = driver.request_from(&connection, request(None));
        match &asked {
            Outcome::Done(Ok(TransactionResponse::NeedsProducerId)) => {
                if let Some(fresh) = self.ids.try_next() {
                    return driver.request_from(&connection, request(Some(fresh)));
                }
            }
            Outcome::Done(_) => return asked,
            Outcome::Waiting(_) => {}
        }
        let ids = self.ids.clone();
        Outcome::Waiting(Box::pin(async move {
            let answer = asked.wait().await;
            if !matches!(answer, Ok(TransactionResponse::NeedsProducerId)) {
                return answer;
            }
            let fresh = ids.next().await?;
            driver.request_from(&connection, request(Some(fresh))).wait().await
        }))
    }

    fn abort_timed_out(&self, driver: Arc<Driver<TransactionShard>>, id: Arc<str>) {
        let ids = self.ids.clone();
        self.world.spawn("abort of a transaction", async move {
            // If no producer ID is available, the next check for timed-out transactions tries again.
            if let Ok(fresh) = ids.next().await {
                drop(driver.request(TransactionRequest::AbortTimedOut { id, fresh }));
            }
        });
    }

    /// Handles DescribeTransactions for one transactional ID.
    pub fn describe(&self, id: &str) -> CoordinatorReply<TransactionShard> {
        self.led.driver(id)?.query(TransactionQuery::Describe(vec![id.into()]))
    }

    /// Runs a query on all of this broker's transaction coordinators. See [`Leaderships::query_all`].
    pub fn query_all(&self, query: &TransactionQuery) -> Result<Vec<TransactionResponse>, ErrorCode> {
        self.led.query_all(query)
    }

    // ---- metadata ----

    /// Applies a metadata delta: starts and stops coordinators, and passes on a new `transaction.version`. Only the
    /// metadata publisher calls this, after it has updated the replicas.
    pub fn publish(&self, delta: &Delta) {
        let level = delta.after.feature_level(TRANSACTION_VERSION);
        let is_new = self.level.swap(level, Ordering::Relaxed) != level;
        let level = TransactionVersion(level);
        self.led.publish(delta, &self.make, &self.sink);
        if is_new {
            for driver in self.led.drivers() {
                driver.insist("level of transactions", move || TransactionRequest::SetLevel(level));
            }
        }
    }

    /// Ends all coordinators, because the broker stops.
    pub fn stop(&self) {
        self.led.stop();
        self.markers.stop();
    }
}

fn transaction_config(config: &BrokerConfig) -> TransactionConfig {
    let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    let transactions = &config.transactions;
    TransactionConfig {
        timeout_max_ms: i32::try_from(millis(transactions.timeout_max)).unwrap_or(i32::MAX),
        id_expiration_ms: millis(transactions.id_expiration),
        abort_timed_out_interval: transactions.abort_timed_out_interval,
        remove_expired_interval: transactions.remove_expired_interval,
    }
}

#[cfg(test)]
#[path = "transactions_tests.rs"]
mod tests;
