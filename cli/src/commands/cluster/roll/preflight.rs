//! The safety checks of a rolling restart: whether stopping a node would harm availability, which additional replicas
//! would prevent that, and whether a restarted node has caught up. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use odradek_proto::admin::Reassignment;
use odradek_terminal::output::{counted, some_of};
use serde::Serialize;

use super::survey::{ClusterSurvey, RollNode, SurveyedPartition};
use crate::args::cluster::RollRole;

/// A partition that would go offline or fall below `min.insync.replicas` if `broker` were stopped.
#[derive(Serialize, Debug, PartialEq)]
pub struct PartitionRisk {
    pub topic: String,
    pub partition: i32,
    pub broker: i32,
    /// The number of in-sync replicas that would remain, not counting those that a reassignment is removing.
    pub in_sync_left: usize,
    pub min_isr: usize,
    pub cause: RiskCause,
    /// The other replicas that are out of sync or on a broker that is not serving, except those being removed.
    pub waits_for: Vec<i32>,
}

#[derive(Serialize, Clone, Copy, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
pub enum RiskCause {
    /// The replication factor is too low: even with all replicas in sync, stopping one would violate the minimum ISR.
    TooFewReplicas,
    /// Replicas on serving brokers are lagging. The ISR will be large enough once they have caught up.
    ReplicasBehind,
    /// The ISR can only become large enough with replicas whose brokers are down or fenced.
    BrokersDown,
}

impl PartitionRisk {
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }
}

pub fn partition_risks(survey: &ClusterSurvey, broker: i32) -> Vec<PartitionRisk> {
    let at_risk = |partition: &SurveyedPartition| {
        let staying: Vec<i32> =
            partition.replicas.iter().copied().filter(|id| !partition.removing.contains(id)).collect();
        // Leaders cap `min.insync.replicas` at the number of replicas.
        let min_isr = partition.min_isr.min(staying.len()).max(1);
        let (in_sync, waits_for): (Vec<i32>, Vec<i32>) = staying
            .iter()
            .filter(|id| **id != broker)
            .partition(|id| partition.isr.contains(id) && survey.is_serving(**id));

        // A reassignment may complete during the restart, but only once all its new replicas are in sync. Until then,
        // the replicas that are being removed still count towards the ISR.
        let others = partition.isr.iter().filter(|id| **id != broker && survey.is_serving(**id)).count();
        let arriving = waits_for.iter().filter(|id| partition.adding.contains(id)).count();
        if others >= partition.min_isr.max(1) && in_sync.len() + arriving >= min_isr {
            return None;
        }

        let catching_up = waits_for.iter().filter(|id| survey.is_serving(**id)).count();
        let cause = match in_sync.len() {
            left if left >= min_isr => return None,
            left if left + waits_for.len() < min_isr => RiskCause::TooFewReplicas,
            left if left + catching_up < min_isr => RiskCause::BrokersDown,
            _ => RiskCause::ReplicasBehind,
        };
        let topic = partition.topic.clone();
        let partition = partition.index;
        Some(PartitionRisk { topic, partition, broker, in_sync_left: in_sync.len(), min_isr, cause, waits_for })
    };

    // Stopping a replica that is not in the ISR changes nothing for clients.
    let held = survey.partitions.iter().filter(|one| one.leader >= 0 && one.isr.contains(&broker));
    held.filter_map(at_risk).collect()
}

/// Returns reassignments that add replicas to the partitions with too few, so that they tolerate one replica being
/// down. A partition is skipped if there are not enough brokers for it.
pub fn further_replicas(survey: &ClusterSurvey, risks: &[PartitionRisk]) -> Vec<Reassignment> {
    let short = risks.iter().filter(|risk| risk.cause == RiskCause::TooFewReplicas);
    let short: BTreeSet<_> = short.map(|risk| (&risk.topic, risk.partition)).collect();
    let usable =
        survey.brokers.values().filter(|one| survey.is_serving(one.broker_id) && !one.decommissioning && !one.emptied);
    let mut loads: BTreeMap<i32, i32> = usable.map(|one| (one.broker_id, one.replicas)).collect();
    let rack = |id: &i32| survey.brokers.get(id).and_then(|broker| broker.rack.as_ref());
    let mut moves = Vec::new();

    for partition in survey.partitions.iter().filter(|one| short.contains(&(&one.topic, one.index))) {
        let mut replicas = partition.replicas.clone();
        let free = loads.keys().filter(|id| !replicas.contains(id)).count();

        // A reassignment that is already in progress is never replaced.
        if replicas.len() + free <= partition.min_isr || !partition.adding.is_empty() || !partition.removing.is_empty()
        {
            continue;
        }
        while replicas.len() <= partition.min_isr {
            let rack_mates =
                |id: &i32| replicas.iter().filter(|other| rack(id).is_some() && rack(other) == rack(id)).count();
            let candidates = loads.iter_mut().filter(|(id, _)| !replicas.contains(id));
            let Some((id, load)) = candidates.min_by_key(|(id, load)| (rack_mates(id), **load)) else { break };
            *load += 1;
            replicas.push(*id);
        }

        moves.push(Reassignment {
            topic: partition.topic.clone(),
            partition: Some(partition.index),
            replicas,
            cancel: false,
        });
    }
    moves
}

/// The reason why stopping a controller would cost the quorum its majority.
#[derive(Debug, PartialEq)]
pub enum QuorumRisk {
    /// The quorum has only this many voters, one or two, so stopping one always loses the majority.
    TooFewVoters(usize),
    /// These other voters are down or lagging, and the rest are not a majority.
    Lacks(Vec<i32>),
}

pub fn quorum_risk(survey: &ClusterSurvey, id: i32) -> Option<QuorumRisk> {
    survey.controllers.get(&id).filter(|own| own.is_voter && own.responds)?;
    let others = survey.controllers.iter().filter(|(other, one)| one.is_voter && **other != id);
    let voters = others.clone().count() + 1;
    let lacking: Vec<i32> = others.filter(|(_, one)| !one.is_current).map(|(id, _)| *id).collect();
    match voters {
        ..=2 if lacking.is_empty() => Some(QuorumRisk::TooFewVoters(voters)),
        _ => ((voters - 1 - lacking.len()) * 2 <= voters).then_some(QuorumRisk::Lacks(lacking)),
    }
}

/// Returns the reason why the controllers could not handle a broker's shutdown right now, or `None` if they could.
pub fn unsettled(survey: &ClusterSurvey) -> Option<String> {
    let voters = || survey.controllers.values().filter(|one| one.is_voter);
    if survey.active.is_none() || voters().filter(|one| one.is_current).count() * 2 <= voters().count() {
        return Some("no controller is active".to_owned());
    }
    // After a controller failover, even a dead broker is listed as serving until its session times out.
    let silent = survey.brokers.keys().find(|id| survey.is_serving(**id) && !survey.heard.contains(id))?;
    Some(format!("broker {silent} has not reached the active controller"))
}

/// Returns the reason why a restarted node has not caught up yet, or `None` if it has.
pub fn arrears(survey: &ClusterSurvey, node: RollNode) -> Option<String> {
    match survey.controllers.get(&node.id) {
        Some(own) if !own.responds => return Some(format!("{node} does not respond at {}", own.address)),
        Some(own) if !own.is_current && survey.active.is_some() => {
            return Some(format!("{node} is behind on metadata"));
        }
        _ => {}
    }

    if let Some(reason) = unsettled(survey) {
        return Some(reason);
    }
    if !node.role.has(RollRole::Broker) {
        return None;
    }
    if !survey.is_serving(node.id) {
        return Some(format!("{node} is not serving"));
    }

    // Do not wait for replicas that cannot join the ISR now: a leaderless partition with several replicas depends on
    // another broker, and a replica that is being added depends on its reassignment.
    let held = survey.partitions.iter().filter(|one| one.replicas.contains(&node.id) && !one.adding.contains(&node.id));
    let behind = held.filter(|one| if one.leader < 0 { one.replicas.len() == 1 } else { !one.isr.contains(&node.id) });
    let behind: Vec<String> = behind.map(SurveyedPartition::name).collect();
    (!behind.is_empty())
        .then(|| format!("{node} is out of sync in {} ({})", counted(behind.len(), "partition"), some_of(&behind)))
}

/// Returns the partitions whose preferred leader is `broker`, and in which it is in sync but not the leader.
pub fn displaced(survey: &ClusterSurvey, broker: i32) -> impl Iterator<Item = &SurveyedPartition> {
    let preferring = survey.partitions.iter().filter(move |one| one.replicas.first() == Some(&broker));
    preferring.filter(move |one| one.leader != broker && one.isr.contains(&broker))
}

#[cfg(test)]
mod tests {
    use odradek_proto::admin::BrokerDescription;

    use super::super::survey::SurveyedController;
    use super::*;

    /// Brokers 1 to 3 serve, and broker 4 is fenced.
    fn survey(replicas: &[i32], isr: &[i32], removing: &[i32], min_isr: usize) -> ClusterSurvey {
        let broker = |id| (id, BrokerDescription { broker_id: id, fenced: id == 4, ..Default::default() });
        let replicas = replicas.to_vec();
        let isr = isr.to_vec();
        let removing = removing.to_vec();
        let partition = SurveyedPartition { leader: isr[0], replicas, isr, removing, min_isr, ..Default::default() };
        ClusterSurvey { brokers: (1..=4).map(broker).collect(), partitions: vec![partition], ..Default::default() }
    }

    #[test]
    fn a_risk_has_the_cause_that_decides_its_repair() {
        use RiskCause::*;
        for (survey, expected) in [
            (survey(&[1, 2, 3], &[1, 2, 3], &[], 2), None),
            (survey(&[1, 2, 3], &[2, 3], &[], 2), None),
            (survey(&[1, 2, 3], &[1, 2], &[], 2), Some((ReplicasBehind, 1))),
            (survey(&[1, 2, 4], &[1, 2], &[], 2), Some((BrokersDown, 1))),
            (survey(&[1, 2], &[1, 2], &[], 2), Some((TooFewReplicas, 1))),
            (survey(&[1], &[1], &[], 2), Some((TooFewReplicas, 0))),
            (survey(&[2, 1], &[1], &[1], 1), Some((ReplicasBehind, 0))),
        ] {
            assert_eq!(partition_risks(&survey, 1).first().map(|risk| (risk.cause, risk.in_sync_left)), expected);
        }
    }

    #[test]
    fn a_slow_move_is_no_risk_while_the_old_replicas_are_in_sync() {
        for (isr, is_at_risk) in [(&[1, 2, 3][..], false), (&[1, 2], true)] {
            let mut survey = survey(&[1, 2, 4, 3], isr, &[3], 2);
            survey.partitions[0].adding = vec![4];
            assert_eq!(!partition_risks(&survey, 1).is_empty(), is_at_risk, "{isr:?}");
        }
    }

    #[test]
    fn replicas_are_added_only_where_they_suffice() {
        for (min_isr, expected) in [(1, Some(vec![1, 2])), (2, Some(vec![1, 2, 3])), (3, None)] {
            let survey = survey(&[1], &[1], &[], min_isr);
            assert_eq!(further_replicas(&survey, &partition_risks(&survey, 1)).pop().map(|one| one.replicas), expected);
        }
    }

    #[test]
    fn a_controller_stops_only_beside_a_majority() {
        for (current, expected) in [
            (&[true][..], Some(QuorumRisk::TooFewVoters(1))),
            (&[true, true], Some(QuorumRisk::TooFewVoters(2))),
            (&[true, true, true], None),
            (&[false, true, true], None),
            (&[true, true, false], Some(QuorumRisk::Lacks(vec![2]))),
            (&[true, true, true, false], Some(QuorumRisk::Lacks(vec![3]))),
            (&[true, true, true, true, false], None),
        ] {
            let controller = |is_current: &bool| {
                let address = "localhost:1".parse().expect("an address");
                SurveyedController { address, is_voter: true, responds: true, is_current: *is_current }
            };
            let controllers = (0..).zip(current.iter().map(controller)).collect();
            assert_eq!(quorum_risk(&ClusterSurvey { controllers, ..Default::default() }, 0), expected, "{current:?}");
        }
    }
}
