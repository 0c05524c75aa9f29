//! Where records come from, which decides the checks of an append.

use odradek_common::{TransactionDecision, VerificationGuard};

/// The origin of records, which determines the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A produce request. All checks apply.
    Client,
    /// As `Client`, in a transaction that was verified with this guard.
    Verified(VerificationGuard),
    /// As `Client` or `Verified`, with a rule for producers that the log does not know.
    ClientWith { guard: Option<VerificationGuard>, first_sequence: FirstSequence },
    /// A group or transaction coordinator of this broker. Sequences are not checked, control records are allowed.
    Coordinator,
    /// As `Coordinator`, in a transaction that was verified with this guard.
    VerifiedCoordinator(VerificationGuard),
    /// The end of a transaction. `bumped`: the marker has a higher epoch than the records, so that a late marker cannot end
    /// the next transaction (KIP-890, KIP-1228). `decision` identifies duplicates with any protocol; only Odradek's
    /// coordinators send it.
    Marker { bumped: bool, decision: Option<TransactionDecision> },
}

/// The sequences with which a producer may begin that the log does not know.
///
/// Such a producer is new, or the log has forgotten it: it has expired, or its records were deleted. A new one must begin with
/// 0, because clients take the acknowledgement of a batch as that of all earlier ones (KAFKA-15591). A forgotten one must be
/// allowed to continue, because librdkafka ends a producer whose oldest unacknowledged batch is out of sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum FirstSequence {
    /// 0 in a log that never held a record, and so has forgotten nobody. Any in other logs, emptied ones included.
    #[default]
    ZeroInNewLog,
    /// An earlier batch of the producer was refused and has not come again.
    Zero,
    /// The producer has given up its earlier batches, or may continue its sequence from a deleted topic of the same name.
    Any,
}

impl AppendOrigin {
    pub fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::Verified(_) | Self::ClientWith { .. })
    }

    pub(crate) fn first_sequence(self) -> FirstSequence {
        match self {
            Self::ClientWith { first_sequence, .. } => first_sequence,
            Self::Client | Self::Verified(_) => FirstSequence::default(),
            Self::Coordinator | Self::VerifiedCoordinator(_) | Self::Marker { .. } => FirstSequence::Any,
        }
    }

    /// The guard of the transaction's verification.
    pub(crate) fn guard(self) -> Option<VerificationGuard> {
        match self {
            Self::Verified(guard) | Self::VerifiedCoordinator(guard) => Some(guard),
            Self::ClientWith { guard, .. } => guard,
            Self::Client | Self::Coordinator | Self::Marker { .. } => None,
        }
    }

    /// The decision that the marker belongs to, if known.
    pub fn decision(self) -> Option<TransactionDecision> {
        match self {
            Self::Marker { decision, .. } => decision,
            _ => None,
        }
    }
}
