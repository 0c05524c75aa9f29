//! Warns of moves that leave a partition with fewer replicas. A list of brokers replaces all replicas, which is easy to overlook.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::error::{ClientError, ErrorKind};
use odradek_proto::admin::{DescribeTopicRequest, PartitionOutcome, Reassignment};
use odradek_terminal::output;

use crate::commands::Context;

/// By topic and partition, the number of replicas before and after a move that lowers it.
pub struct LoweredFactors(BTreeMap<(String, i32), (usize, usize)>);

impl LoweredFactors {
    /// Must be called before the moves start.
    pub async fn find(context: &Context, moves: &[Reassignment]) -> Result<Self, ClientError> {
        let mut admin = context.admin()?;
        let mut current = BTreeMap::new();
        for topic in BTreeSet::from_iter(moves.iter().map(|one| one.topic.as_str())) {
            let request = DescribeTopicRequest { name: topic.to_owned(), ..Default::default() };
            let partitions = match admin.call(topic, request).await {
                Ok(described) => described.partitions,
                Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                // The move itself reports an unknown topic, and needs no permission on it.
                Err(_) => continue,
            };
            for one in partitions {
                current.insert((topic, one.partition), one.replicas.len().saturating_sub(one.adding_replicas.len()));
            }
        }
        let lowered = moves.iter().filter_map(|one| {
            let before = *current.get(&(one.topic.as_str(), one.partition()))?;
            let after = one.replicas.len();
            (after < before).then(|| ((one.topic.clone(), one.partition()), (before, after)))
        });
        Ok(Self(lowered.collect()))
    }

    /// Names the partitions whose move was accepted.
    pub fn warn(&self, outcomes: &[PartitionOutcome]) {
        let mut names = BTreeMap::<(usize, usize), Vec<String>>::new();
        for one in outcomes.iter().filter(|one| one.error.is_empty()) {
            if let Some(factors) = self.0.get(&(one.topic.clone(), one.partition)) {
                names.entry(*factors).or_default().push(format!("{}-{}", one.topic, one.partition));
            }
        }
        for ((before, after), names) in names {
            output::note(&format!(
                "warning: this lowers the replication factor of {} from {before} to {after}, and deletes the other \
                 replicas; --keep-replication-factor refuses that",
                output::some_of(&names)
            ));
        }
    }
}
