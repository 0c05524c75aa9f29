//! Leader elections requested by an administrator (KIP-183, KIP-460; Kafka's `ReplicationControlManager.electLeaders`).

use odradek_common::api_error::ApiError;
use odradek_common::{ErrorCode, TopicIdPartition, TopicPartition};

use crate::decider::{Context, Decider, Decision, Draft};
use crate::effective::TopicSettings;
use crate::elections::awaits_recovered_metadata;
use crate::liveness::Liveness;
use crate::partition_change::{Election, LeaderOutcome};
use crate::room::{ROOM_HOLD, ReplicaRoom};
use crate::settings::Settings;
use crate::unclean_recovery::LogEnds;

/// The kind of election requested, numbered as in Kafka's `ElectionType`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElectionType {
    Preferred = 0,
    /// Any replica, for a partition that has no leader. Acknowledged records may be lost.
    Unclean = 1,
    /// An unclean election that the operator has confirmed after a preview, so its data loss is recorded as
    /// acknowledged. Kafka has no such type.
    ConfirmedUnclean,
}

/// One partition's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionOutcome {
    pub partition: TopicPartition,
    pub result: Result<(), ApiError>,
}

impl Decider {
    /// Elects leaders for the given partitions. If `partitions` is `None`, it covers all partitions, and omits those
    /// that need no election from the result.
    ///
    /// # Errors
    /// By partition: UNKNOWN_TOPIC_OR_PARTITION, ELECTION_NOT_NEEDED, PREFERRED_LEADER_NOT_AVAILABLE,
    /// ELIGIBLE_LEADERS_NOT_AVAILABLE.
    pub fn elect_leaders(
        &mut self,
        context: &mut Context<'_>,
        election: ElectionType,
        partitions: Option<&[TopicPartition]>,
    ) -> Decision<Vec<ElectionOutcome>> {
        let mut draft = self.draft(context);
        draft.confirms_loss = election == ElectionType::ConfirmedUnclean;
        let wanted: Vec<TopicPartition> = match partitions {
            Some(partitions) => partitions.to_vec(),
            None => {
                let topics = self.overlay.topics_by_name();
                topics
                    .flat_map(|topic| topic.partitions().map(|(index, _)| TopicPartition::new(&*topic.name, index.0)))
                    .collect()
            }
        };

        let mut outcomes = Vec::new();
        for partition in wanted {
            let result = elect(&mut draft, &partition, election, &self.log_ends, &self.liveness, &self.settings);
            let needed = !matches!(&result, Err(error) if error.code == ErrorCode::ElectionNotNeeded);
            if needed || partitions.is_some() {
                outcomes.push(ElectionOutcome { partition, result });
            }
        }
        self.decide(draft, outcomes)
    }
}

fn elect(
    draft: &mut Draft,
    partition: &TopicPartition,
    election: ElectionType,
    log_ends: &LogEnds,
    liveness: &Liveness,
    settings: &Settings,
) -> Result<(), ApiError> {
    let unknown = |what: String| ApiError::new(ErrorCode::UnknownTopicOrPartition, what);
    let Some(topic) = draft.image.topic_by_name(&partition.topic) else {
        return Err(unknown(format!("No such topic as {}", partition.topic)));
    };
    let Some(registration) = topic.partition(partition.partition) else {
        return Err(unknown(format!("No such partition as {partition}")));
    };

    let (needless, change, unavailable) = match election {
        ElectionType::Preferred => {
            (registration.has_preferred_leader(), Election::Preferred, ErrorCode::PreferredLeaderNotAvailable)
        }
        ElectionType::Unclean | ElectionType::ConfirmedUnclean => {
            (registration.has_leader(), Election::Unclean, ErrorCode::EligibleLeadersNotAvailable)
        }
    };
    if needless {
        return Err(ApiError::new(ErrorCode::ElectionNotNeeded, "Leader election not needed for topic partition."));
    }
    if awaits_recovered_metadata(&draft.image, registration, liveness) {
        let message =
            format!("A replica of {partition} has not yet confirmed the current metadata; try again in a few seconds.");
        return Err(ApiError::new(unavailable, message));
    }

    let topic_settings = TopicSettings::of(topic, &draft.image, settings);
    let preferred = registration.preferred_replica();
    let is_full = election == ElectionType::Preferred
        && draft.full.room(&draft.image, registration, preferred) != ReplicaRoom::Enough;
    let at = TopicIdPartition { topic_id: topic.id, partition: partition.partition };
    let is_marked = election == ElectionType::Preferred && draft.marks.is_damaged(at, registration, preferred);
    let furthest = if change == Election::Unclean { log_ends.longest_electable(at, &draft.image) } else { None };
    let changed = draft.change_partition(at, topic_settings, |builder| match furthest {
        Some((furthest, _)) => builder.election(change).nominate(furthest),
        None => builder.election(change),
    });
    // If an ELR member was elected instead of the longest log, it reports the first lost offset itself.
    if let Some((_, end)) = furthest
        && !matches!(changed, Some(LeaderOutcome::Clean(_)))
    {
        draft.set_first_lost_offset(at, end);
    }

    match changed {
        Some(_) => Ok(()),
        None if is_full => {
            let message = format!(
                "Broker {preferred}, the preferred leader of {partition}, is out of disk space or file descriptors, or has had them \
                 for less than {} s; free or add space there.",
                ROOM_HOLD.as_secs()
            );
            Err(ApiError::new(unavailable, message))
        }
        None if is_marked => {
            let message = format!(
                "The replica of {partition} on broker {preferred}, its preferred leader, is corrupt; `odradek status` \
                 shows the state of its repair."
            );
            Err(ApiError::new(unavailable, message))
        }
        None => Err(ApiError::new(unavailable, format!("No replica of {partition} that could lead is available."))),
    }
}
