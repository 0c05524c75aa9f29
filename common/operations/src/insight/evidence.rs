//! Combines the observations about nodes and partitions into their states. `health` turns those into findings.
//!
//! There are three sources, and a later one can reveal a problem that an earlier one misses:
//!
//! 1. A broker's copy of the metadata. It stops changing when that broker loses contact with the controllers, and then
//!    looks healthy forever.
//! 2. The controllers. They know whether the metadata can change, and which brokers they have fenced.
//! 3. The observer's own check of which brokers respond, the *roll call*.
//!
//! One source is enough for a *bad* verdict. A *good* one requires all expected sources to agree, with readings that
//! have not expired.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::quorum::QuorumHealth;

/// How long a reading may be overdue before it counts as missing.
const LATENESS_MS_MAX: i64 = 30_000;

/// A health verdict. The variants are ordered by severity, so the worst verdict is the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthVerdict {
    Good,
    Unknown,
    Bad,
}

/// When a reading was taken and when it expires, in Unix milliseconds by the observer's clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReadingTime {
    pub at_ms: i64,
    expires_ms: i64,
}

impl ReadingTime {
    /// Creates the time of a reading that was taken at `at_ms` and is due to be repeated after `pause`.
    pub fn new(at_ms: i64, pause: Duration) -> Self {
        Self { at_ms, expires_ms: at_ms + pause.as_millis() as i64 + LATENESS_MS_MAX }
    }

    pub fn is_expired(self, now_ms: i64) -> bool {
        // A reading from the future stems from a wrong clock, so its age is unknown.
        now_ms > self.expires_ms || now_ms < self.at_ms - LATENESS_MS_MAX
    }
}

/// For each broker ID that the observer has probed, whether the broker responded.
pub type RollCall = BTreeMap<i32, bool>;

#[derive(Clone, Debug, Default)]
pub struct ControllerReport {
    pub quorum: QuorumHealth,
    /// Whether each registered broker is unfenced. `None` unless the observer reaches the controllers directly, and one
    /// of them is active.
    pub unfenced: Option<BTreeMap<i32, bool>>,
}

#[derive(Default)]
pub struct NodeEvidence<'a> {
    /// Whether each broker is unfenced, according to a broker's copy of the metadata. `None` if no copy could be read.
    pub stored: Option<BTreeMap<i32, bool>>,
    pub controllers: Option<(&'a ControllerReport, ReadingTime)>,
    /// False if the user may not query the controllers, or the cluster has never reported any. A missing controller
    /// report is then not a symptom.
    pub expects_controllers: bool,
    pub roll_call: Option<(&'a RollCall, ReadingTime)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerState {
    /// The broker responds, and is unfenced as far as is known, or is fenced only by controllers whose metadata log it
    /// rejects.
    Responding,
    /// The broker is fenced in the metadata, or appears only in replica assignments.
    Down,
    /// The broker is unfenced in the metadata, but does not respond.
    Silent,
    /// The broker responds, but has not learned that the controllers have fenced it.
    CutOff,
    /// The broker has not been probed recently.
    Unchecked,
}

impl BrokerState {
    pub fn is_bad(self) -> bool {
        matches!(self, Self::Down | Self::Silent | Self::CutOff)
    }
}

/// A reason why the leaders and ISRs in the metadata cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataDoubt {
    /// No controller is known to be active, so no replica can leave an ISR.
    Frozen,
    /// Some brokers reject the controllers' metadata log because it has diverged from their own copy.
    OtherHistory,
    /// The broker's copy of the metadata has missed the fencing of a broker.
    Outdated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionState {
    InSync,
    /// The metadata shows the partition as in sync, but that could not be confirmed.
    Unconfirmed,
    UnderReplicated,
    BelowMinIsr,
    Offline,
}

/// A partition's state according to the metadata.
pub struct StoredPartition<I> {
    pub leader: Option<i32>,
    pub isr: I,
    /// The number of replicas that should be in sync, excluding those that a reassignment is adding.
    pub copies: usize,
    pub min_isr: usize,
}

#[derive(Clone, Debug, Default)]
pub struct NodeStates {
    pub brokers: BTreeMap<i32, BrokerState>,
    /// The health of the controller quorum, or `None` without an unexpired report.
    pub quorum: Option<QuorumHealth>,
    pub doubt: Option<MetadataDoubt>,
}

impl NodeEvidence<'_> {
    pub fn judge(&self, now_ms: i64) -> NodeStates {
        let controllers = current(self.controllers, now_ms);
        let roll_call = current(self.roll_call, now_ms);
        let quorum = controllers.map(|report| report.quorum.clone());
        let registered = controllers.and_then(|report| report.unfenced.as_ref());

        let is_fenced = |id: &i32| registered.is_some_and(|registered| registered.get(id) != Some(&true));
        // Controllers with a diverged metadata log fence the brokers that reject it, but those brokers keep serving.
        let is_diverged = |id: &i32| quorum.as_ref().is_some_and(|quorum| quorum.diverged.contains(id));
        let state = |(id, is_unfenced): (&i32, &bool)| match roll_call.and_then(|called| called.get(id)) {
            _ if !is_unfenced => (*id, BrokerState::Down),
            Some(false) => (*id, BrokerState::Silent),
            Some(true) if is_fenced(id) && !is_diverged(id) => (*id, BrokerState::CutOff),
            Some(true) => (*id, BrokerState::Responding),
            None if is_fenced(id) && !is_diverged(id) => (*id, BrokerState::Down),
            None => (*id, BrokerState::Unchecked),
        };
        let brokers = registered.into_iter().chain(&self.stored).flatten().map(state).collect();

        let is_outdated = self.stored.iter().flatten().any(|(id, is_unfenced)| *is_unfenced && is_fenced(id));
        let doubt = match &quorum {
            None => self.expects_controllers.then_some(MetadataDoubt::Frozen),
            Some(quorum) if !quorum.diverged.is_empty() => Some(MetadataDoubt::OtherHistory),
            Some(quorum) if quorum.active.is_none() => Some(MetadataDoubt::Frozen),
            Some(_) => is_outdated.then_some(MetadataDoubt::Outdated),
        };
        NodeStates { brokers, quorum, doubt }
    }
}

fn current<T>(reading: Option<(&T, ReadingTime)>, now_ms: i64) -> Option<&T> {
    reading.filter(|(_, time)| !time.is_expired(now_ms)).map(|(value, _)| value)
}

impl NodeStates {
    pub fn broker(&self, id: i32) -> BrokerState {
        self.brokers.get(&id).copied().unwrap_or(BrokerState::Unchecked)
    }

    /// Returns the verdict for a broker. One that responds may still be waiting for the controllers, so it counts as
    /// good only while the metadata is not in doubt.
    pub fn verdict_of_broker(&self, id: i32) -> HealthVerdict {
        match self.broker(id) {
            BrokerState::Responding if self.doubt.is_none() => HealthVerdict::Good,
            state if state.is_bad() => HealthVerdict::Bad,
            _ => HealthVerdict::Unknown,
        }
    }

    /// Returns the IDs of the brokers in `state`, in ascending order.
    pub fn brokers_in(&self, state: BrokerState) -> Vec<i32> {
        self.brokers.iter().filter(|(_, known)| **known == state).map(|(id, _)| *id).collect()
    }

    /// Returns the state of a partition. A replica on an unresponsive broker does not count as in sync, even if it is
    /// in the ISR.
    pub fn partition(&self, stored: StoredPartition<impl Iterator<Item = i32>>) -> PartitionState {
        let Some(leader) = stored.leader else { return PartitionState::Offline };
        let mut in_sync = 0;
        let mut is_confirmed = self.doubt.is_none();
        for state in stored.isr.map(|id| self.broker(id)) {
            in_sync += usize::from(state != BrokerState::Silent);
            is_confirmed &= state == BrokerState::Responding;
        }

        // If the metadata copy is outdated, the active controller has already elected a new leader that the copy does
        // not show.
        let has_successor = self.doubt == Some(MetadataDoubt::Outdated) && in_sync > 0;
        if self.broker(leader) == BrokerState::Silent && !has_successor {
            PartitionState::Offline
        } else if in_sync < stored.copies.min(stored.min_isr) {
            PartitionState::BelowMinIsr
        } else if in_sync < stored.copies {
            PartitionState::UnderReplicated
        } else if is_confirmed {
            PartitionState::InSync
        } else {
            PartitionState::Unconfirmed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BrokerState::*;
    use super::PartitionState::*;
    use super::*;

    /// Brokers 1 to 3 by a letter each: `y` for true, `n` for false.
    fn flags(letters: &str) -> BTreeMap<i32, bool> {
        (1..).zip(letters.chars().map(|letter| letter == 'y')).collect()
    }

    fn report(active: Option<i32>, unfenced: Option<&str>, diverged: &[i32]) -> Option<ControllerReport> {
        let quorum = QuorumHealth { voters: 3, active, diverged: diverged.to_vec(), ..Default::default() };
        Some(ControllerReport { quorum, unfenced: unfenced.map(flags) })
    }

    /// Judges a copy of the metadata in which all is well. Returns the states of broker 1, and of a partition that it leads.
    fn judge(controllers: Option<ControllerReport>, responses: &str, age_ms: i64) -> (BrokerState, PartitionState) {
        let time = ReadingTime::new(0, Duration::from_secs(5));
        let roll_call = flags(responses);
        let evidence = NodeEvidence {
            stored: Some(flags("yyy")),
            controllers: controllers.as_ref().map(|report| (report, time)),
            expects_controllers: true,
            roll_call: Some((&roll_call, time)),
        };
        let nodes = evidence.judge(age_ms);
        (nodes.broker(1), nodes.partition(StoredPartition { leader: Some(1), isr: 1..=3, copies: 3, min_isr: 2 }))
    }

    #[test]
    fn healthy_metadata_counts_only_if_controllers_and_roll_call_agree() {
        let active = |unfenced| report(Some(101), unfenced, &[]);
        let lost = || report(None, None, &[]);
        for (story, controllers, responses, expected) in [
            ("all is well", active(Some("yyy")), "yyy", (Responding, InSync)),
            ("only brokers can be reached", active(None), "yyy", (Responding, InSync)),
            ("all are fenced", active(Some("nnn")), "yyy", (CutOff, Unconfirmed)),
            ("one is unregistered", active(Some("yy")), "yyy", (Responding, Unconfirmed)),
            ("the leader has just died", active(Some("yyy")), "nyy", (Silent, Offline)),
            ("the leader was replaced", active(Some("nyy")), "nyy", (Silent, UnderReplicated)),
            ("no majority", lost(), "yyy", (Responding, Unconfirmed)),
            ("no majority, no leader", lost(), "nyy", (Silent, Offline)),
            ("no majority, one follower", lost(), "yyn", (Responding, UnderReplicated)),
            ("no majority, no follower", lost(), "ynn", (Responding, BelowMinIsr)),
            ("no report", None, "yyy", (Responding, Unconfirmed)),
            ("no roll call", active(Some("yyy")), "", (Unchecked, Unconfirmed)),
            ("another history", report(Some(101), Some("nnn"), &[1, 2, 3]), "yyy", (Responding, Unconfirmed)),
        ] {
            assert_eq!(judge(controllers, responses, 0), expected, "{story}");
        }
    }

    #[test]
    fn good_evidence_expires() {
        let after = |age_ms| judge(report(Some(101), Some("yyy"), &[]), "yyy", age_ms);
        assert_eq!([35_000, 35_001].map(after), [(Responding, InSync), (Unchecked, Unconfirmed)]);
    }
}
