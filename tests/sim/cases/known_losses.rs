//! Known losses of acknowledged records in other systems, each as a simulated run. `tests/sim/src/scripts` describes the
//! stories and their rules. `tests/sim/run --bugs` shows that the scripts with a seeded bug can fail. For the permitted
//! cost of a power failure (NATS 2.12.1), see `power.rs` and the scenario `bad-days`.

use crate::play;

/// Kafka's KIP-101: truncation to the high watermark lost acknowledged records when two leaders died one after the other.
#[test]
fn kip_101_followers_truncate_by_leader_epoch() {
    play("fast-failovers");
}

/// Kafka's KIP-279 (KAFKA-6361): after fast failovers two replicas stayed different for good.
#[test]
fn kip_279_followers_truncate_to_the_largest_shared_epoch() {
    play("divergent-tails");
}

/// Kafka's KIP-320: readers continued in a diverging log, and former leaders served uncommitted records.
#[test]
fn kip_320_stale_readers_are_fenced_and_receive_the_diverging_epoch() {
    play("stale-readers");
}

/// Kafka's KIP-966: only the last replica in sync could lead, even without its records.
#[test]
fn kip_966_a_replica_of_the_elr_leads_with_all_acknowledged_records() {
    play("last-replica");
}

/// Kafka's KAFKA-18723: records of an epoch later than the follower's hid an earlier divergence.
#[test]
fn kafka_18723_followers_refuse_records_of_a_later_epoch() {
    play("replaced-log");
}

/// Kafka's KAFKA-10706: because of epochs without records, a follower never finished its truncation.
#[test]
fn kafka_10706_followers_drop_epochs_without_records() {
    play("idle-elections");
}

/// KAFKA-19012: Java's producer reused a buffer too early, and records reached another topic.
#[test]
fn kafka_19012_no_record_reaches_another_topic() {
    play("broken-off");
}

/// Kafka's KAFKA-15591: a producer's second batch overtook the first in a new partition, and the first was lost.
#[test]
fn kafka_15591_no_batch_overtakes_the_first_one() {
    play("early-batches");
}

/// Jepsen's analysis of NATS 2.12.1: one flipped bit on one node lost records that all nodes had acknowledged.
#[test]
fn nats_2_12_a_flipped_bit_in_one_replica_loses_nothing() {
    play("flipped-bit");
}

/// Kafka's KIP-890: a batch that arrived after the end of its transaction opened one that nobody ended.
#[test]
fn kip_890_a_late_batch_leaves_no_open_transaction() {
    play("hanging-transactions");
}

/// Kafka's KIP-890: a late marker ended the next transaction.
#[test]
fn kip_890_a_late_marker_ends_no_other_transaction() {
    play("late-markers");
}

/// Kafka, with the first version of the protocol: a late marker ended the next transaction of its epoch.
#[test]
fn a_late_marker_ends_no_other_transaction_of_its_epoch() {
    play("late-markers-of-one-epoch");
}

/// Jepsen's analysis of Bufstream 0.1.0 and Kafka: a delayed EndTxn ended a later transaction.
#[test]
fn bufstream_0_1_a_delayed_end_ends_no_later_transaction() {
    play("delayed-ends");
}

/// Jepsen's analysis of Redpanda 21.10.1: records of aborted transactions were read.
#[test]
fn redpanda_21_10_readers_of_committed_records_see_only_whole_transactions() {
    play("open-transactions");
}

/// KAFKA-20554.
#[test]
fn planned_changes_of_leaders_keep_records_with_acks_1() {
    play("planned-changes");
}

#[test]
fn a_graceful_stop_of_all_replicas_keeps_records_with_acks_1() {
    play("last-leader");
}
