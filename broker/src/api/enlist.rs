//! The AddPartitionsToTxn request that a broker sends to the transaction coordinator before a transaction's first write
//! to a partition (KIP-890). With the old transaction protocol, it verifies that the client has added the partition, if
//! `transaction.partition.verification.enable` is set. With V2, it adds the partition on the client's behalf.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::transaction::{NamedPartition, Producer, TRANSACTIONS_TOPIC, TransactionVersion};
use odradek_common::{BrokerId, ErrorCode, PartitionIndex};
use odradek_wire::add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction};
use odradek_wire::{AddPartitionsToTxnRequest, Str};

use super::Api;

const VERSION: i16 = 5;

/// The maximum number of verification attempts per write, after which the write is refused with a retriable error. A
/// transaction marker invalidates a verification in progress, but a transaction writes only one per partition, so few
/// attempts suffice.
pub const VERIFICATIONS_MAX: usize = 4;

/// The timeout of the request to the coordinator. It is longer than the coordinator waits for the previous transaction
/// by default.
const TIMEOUT: Duration = Duration::from_secs(5);
const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Whether the broker verifies or adds the partitions of a transactional write. This depends on the client's request
/// version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Enlisting {
    /// The client adds partitions itself. Old clients do not understand TRANSACTION_ABORTABLE.
    Verify { knows_abortable: bool },
    /// The broker adds partitions when the client writes to them.
    Add,
}

impl Enlisting {
    /// Selects the mode for a request version. `abortable` is the API's first version whose clients understand
    /// TRANSACTION_ABORTABLE. Transaction protocol V2 starts with the next version.
    pub fn of_version(version: i16, abortable: i16) -> Self {
        if version > abortable { Self::Add } else { Self::Verify { knows_abortable: version >= abortable } }
    }

    pub fn bumps_epoch(self) -> bool {
        self == Self::Add
    }
}

impl Api {
    /// Verifies or adds partitions at the coordinator. Returns one error per partition, in the same order.
    pub(super) async fn enlist(
        self: &Arc<Self>,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<NamedPartition>,
        enlisting: Enlisting,
    ) -> Vec<ErrorCode> {
        let began = self.world.instant();
        let errors = match self.coordinator_of_transaction(transactional_id) {
            None => vec![ErrorCode::CoordinatorNotAvailable; partitions.len()],
            Some(broker) if broker == self.broker_id => {
                self.enlist_here(transactional_id, producer, partitions, enlisting).await
            }
            Some(broker) => tokio::select! {
                biased;
                errors = self.enlist_at(broker, transactional_id, producer, &partitions, enlisting) => errors,
                () = self.until_moved(broker, transactional_id, &partitions) => {
                    vec![ErrorCode::NetworkException; partitions.len()]
                }
            },
        };
        self.counters.verification_times.record_duration(self.world.instant().saturating_since(began));
        self.counters.verification_failures.add(errors.iter().filter(|error| error.is_error()).count() as u64);
        errors.into_iter().map(|error| for_client(error, enlisting)).collect()
    }

    fn coordinator_of_transaction(&self, transactional_id: &str) -> Option<BrokerId> {
        let image = self.cache.image();
        let topic = image.topic_by_name(TRANSACTIONS_TOPIC)?;
        let leader = topic.partition(self.transactions.partition_for(transactional_id))?.leader;
        (leader == self.broker_id || image.is_alive(leader)).then_some(leader)
    }

    /// Waits until an overdue request to `coordinator` has become useless, because that broker or this one has been
    /// replaced. After a cut between the two, the producer would otherwise wait for the whole timeout.
    async fn until_moved(&self, coordinator: BrokerId, transactional_id: &str, partitions: &[NamedPartition]) {
        loop {
            self.world.sleep(MOVE_CHECK_INTERVAL).await;
            let image = self.cache.image();
            let is_led_here = |(topic, index): &NamedPartition| {
                let partition = image.topic_by_name(topic).and_then(|topic| topic.partition(PartitionIndex(*index)));
                partition.is_some_and(|partition| partition.leader == self.broker_id)
            };
            if self.coordinator_of_transaction(transactional_id) != Some(coordinator)
                || !partitions.iter().any(is_led_here)
            {
                return;
            }
        }
    }

    async fn enlist_here(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<NamedPartition>,
        enlisting: Enlisting,
    ) -> Vec<ErrorCode> {
        let count = partitions.len();
        match enlisting {
            Enlisting::Add => {
                let version = TransactionVersion::V2;
                let added = self.transactions.add_partitions(None, transactional_id, producer, partitions, version);
                vec![added.wait().await.err().unwrap_or(ErrorCode::None); count]
            }
            Enlisting::Verify { .. } => {
                match self.transactions.verify(transactional_id, producer, partitions).wait().await {
                    Ok(verified) => verified.into_iter().map(|(_, error)| error).collect(),
                    Err(error) => vec![error; count],
                }
            }
        }
    }

    async fn enlist_at(
        &self,
        broker: BrokerId,
        transactional_id: &str,
        producer: Producer,
        partitions: &[NamedPartition],
        enlisting: Enlisting,
    ) -> Vec<ErrorCode> {
        let mut topics: Vec<AddPartitionsToTxnTopic> = Vec::new();
        for (topic, index) in partitions {
            match topics.iter_mut().find(|known| known.name == **topic) {
                Some(known) => known.partitions.push(*index),
                None => topics.push(AddPartitionsToTxnTopic {
                    name: Str::from(&**topic),
                    partitions: vec![*index],
                    ..AddPartitionsToTxnTopic::default()
                }),
            }
        }

        let request = AddPartitionsToTxnRequest {
            transactions: vec![AddPartitionsToTxnTransaction {
                transactional_id: Str::from(transactional_id),
                producer_id: producer.id.0,
                producer_epoch: producer.epoch.0,
                verify_only: enlisting != Enlisting::Add,
                topics,
                ..AddPartitionsToTxnTransaction::default()
            }],
            ..AddPartitionsToTxnRequest::default()
        };
        let all = |error| vec![error; partitions.len()];
        let response = match self.peers.call(broker, VERSION, &request, TIMEOUT).await {
            Ok(response) => response,
            Err(error) => {
                tracing::info!(
                    event = "transaction.coordinator_unreachable", recurring = %broker, %broker, %error,
                    "a transaction's coordinator could not be asked"
                );
                return all(ErrorCode::NetworkException);
            }
        };

        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => {}
            // This broker lacks the permission, not the client, so the error is not passed on.
            ErrorCode::ClusterAuthorizationFailed => return all(ErrorCode::InvalidTxnState),
            error => return all(error),
        }

        let Some(result) = response.results_by_transaction.first() else { return all(ErrorCode::UnknownServerError) };
        let error_of = |(topic, index): &NamedPartition| {
            let found = result.topic_results.iter().find(|result| result.name == **topic)?;
            let found = found.results_by_partition.iter().find(|result| result.partition_index == *index)?;
            Some(ErrorCode::from_code(found.partition_error_code))
        };
        partitions.iter().map(|partition| error_of(partition).unwrap_or(ErrorCode::UnknownServerError)).collect()
    }
}

/// Translates the coordinator's error for the producer, which expects INVALID_PRODUCER_EPOCH when it is fenced.
fn for_client(error: ErrorCode, enlisting: Enlisting) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if enlisting == (Enlisting::Verify { knows_abortable: false }) => {
            ErrorCode::InvalidTxnState
        }
        error => error,
    }
}
