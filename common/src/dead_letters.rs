//! The format of dead letters (KIP-1191), which brokers write and `odradek dlq` reads.
//!
//! A letter begins with Kafka's six headers. Those of Odradek follow, and have what a faithful replay needs. Numbers are decimal text.

/// The config of a group that names its topic of dead letters.
pub const GROUP_TOPIC_CONFIG: &str = "errors.deadletterqueue.topic.name";
/// The config with which a topic accepts dead letters.
pub const TOPIC_ENABLE_CONFIG: &str = "errors.deadletterqueue.group.enable";

pub const TOPIC_HEADER: &str = "__dlq.errors.topic";
pub const PARTITION_HEADER: &str = "__dlq.errors.partition";
pub const OFFSET_HEADER: &str = "__dlq.errors.offset";
pub const GROUP_HEADER: &str = "__dlq.errors.group";
pub const DELIVERY_COUNT_HEADER: &str = "__dlq.errors.delivery.count";
pub const MESSAGE_HEADER: &str = "__dlq.errors.message";

/// The id of the original's topic. In a later topic of the same name, the offset is that of another record.
pub const TOPIC_ID_HEADER: &str = "odradek.dlq.topic.id";
/// The original's timestamp. Exactly the letters with a whole copy have it.
pub const TIMESTAMP_HEADER: &str = "odradek.dlq.timestamp";
/// The original's timestamp in a letter without a copy. A restore or a failover keeps the topic's id, and may use an offset again.
pub const EXPECTED_TIMESTAMP_HEADER: &str = "odradek.dlq.expected.timestamp";
/// A [`TransactionOutcome`] of the original when the letter was written. Absent if the broker could not read the original.
pub const TRANSACTION_HEADER: &str = "odradek.dlq.transaction";
/// Precedes the name of each copied header, which could otherwise pass for one of the letter, or delay the letter.
pub const COPIED_HEADER_PREFIX: &str = "odradek.dlq.header.";

/// In a replayed record: the place of the job's first record. It tells that two letters are about one job.
pub const REPLAY_HEADER: &str = "odradek.replay.of";

/// What became of a record's transaction. A group that reads uncommitted records also gives up on aborted ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionOutcome {
    /// The record was written without a transaction.
    None,
    Committed,
    Aborted,
    /// It lies behind the last stable offset.
    Open,
}

impl TransactionOutcome {
    /// The value of [`TRANSACTION_HEADER`].
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Open => "open",
        }
    }

    pub fn of_name(name: &str) -> Option<Self> {
        [Self::None, Self::Committed, Self::Aborted, Self::Open].into_iter().find(|outcome| outcome.name() == name)
    }
}

/// Why a share group has given up on a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterCause {
    Rejected,
    DeliveryLimit,
}

impl DeadLetterCause {
    /// The value of [`MESSAGE_HEADER`].
    pub fn message(self) -> &'static str {
        match self {
            Self::Rejected => "Offset rejected by client.",
            Self::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        }
    }

    pub fn of_message(message: &str) -> Option<Self> {
        [Self::Rejected, Self::DeliveryLimit].into_iter().find(|cause| cause.message() == message)
    }
}
