//! Reads the current state of the declared topics, ACLs and quotas, in a few batched requests.
//!
//! A topic counts as absent only if a broker reports it as unknown when it is requested by name. Listing all topics
//! would not do, because that omits those that the caller may not describe.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::access::rights::{AccessRight, ResourcePattern};
use odradek_client::error::ClientError;
use odradek_client::kafka::image::has_default_factor;
use odradek_client::kafka::relaying::check;
use odradek_common::ErrorCode;
use odradek_common::security::{AclBinding, Operation, Resource};
use odradek_proto::admin::ConfigResourceType;
use odradek_wire::CreateTopicsRequest;
use odradek_wire::metadata_response::MetadataResponseTopic;

use super::{ApplyOptions, Declarations, PrunedPart};
use crate::cluster::configs::inherited::{BrokerConfigs, known_brokers};
use crate::cluster::configs::loss::POLICY_CONFIGS;
use crate::cluster::configs::risks::{ReplicaCounts, TopicConfigs};
use crate::cluster::quotas::ClusterQuotas;
use crate::cluster::topics::unanswered;
use crate::cluster::{BrokerClient, acls, configs, partitions, quotas};

const TOPICS_AT_ONCE: usize = 2_000;
pub const MAY_MOVE: &str = "because a replica is out of sync, and the running reassignments cannot be listed";

#[derive(Default)]
pub struct PresentState {
    /// The number of brokers, including those that are down. It is read only for `reduce_replicas`.
    pub brokers: usize,
    /// The declared topics that exist. A declared topic that is neither here nor in `absent` is internal, or could not
    /// be read.
    pub topics: BTreeMap<String, PresentTopic>,
    pub absent: BTreeSet<String>,
    /// The cluster's ACLs, or `None` if the files declare none or the ACLs cannot be read.
    pub acls: Option<BTreeSet<AclBinding>>,
    pub quotas: Option<ClusterQuotas>,
    /// The configs of each broker, or `None` where they cannot be read, for the defaults that pruned topic configs fall
    /// back to. Empty unless one of the `POLICY_CONFIGS` is pruned.
    pub defaults: Vec<Option<BrokerConfigs>>,
}

#[derive(Default)]
pub struct PresentTopic {
    /// The replicas by partition index. [`settle_replicas`] corrects them for running reassignments.
    pub partitions: BTreeMap<i32, ReplicaCounts>,
    /// True if it is unknown which reassignments are running.
    pub may_move: bool,
    /// True if nobody chose the replication factor. Only an export reads this fact.
    pub is_factor_default: bool,
    pub configs: TopicConfigs,
}

impl PresentState {
    /// Reads the cluster's counterparts of the declarations. Declarations that the caller may not read are added to
    /// `mistakes`.
    pub async fn read(
        brokers: &mut BrokerClient,
        declared: &Declarations,
        options: &ApplyOptions,
        mistakes: &mut Vec<ClientError>,
    ) -> Result<Self, ClientError> {
        catch_up(brokers).await?;
        let mut state = Self::default();
        state.read_topics(brokers, declared, mistakes).await?;
        if options.reduce_replicas {
            state.brokers = known_brokers(&brokers.read_image().await?).len();
        }

        let prunes = options.prune.contains(&PrunedPart::Configs);
        let configured =
            Vec::from_iter(declared.topics.iter().filter(|(_, topic)| prunes || !topic.configs.is_empty()));
        let mut keys = BTreeSet::new();
        if !prunes {
            keys.extend(configured.iter().flat_map(|(_, topic)| topic.configs.keys().map(String::as_str)));
            keys.extend(POLICY_CONFIGS);
        }
        let names = configured.iter().map(|(name, _)| (*name).clone());
        let names = Vec::from_iter(names.filter(|name| state.topics.contains_key(name)));
        for (name, error) in read_configs(brokers, &mut state.topics, names, &Vec::from_iter(keys)).await? {
            mistakes.push(declared.topics[&name].at.locate(error));
        }

        let loses_guarded = |(name, topic): (&String, &PresentTopic)| {
            let mut own = POLICY_CONFIGS.into_iter().filter(|config| topic.configs.own.contains_key(*config));
            own.any(|config| !declared.topics[name].configs.contains_key(config))
        };
        if prunes && state.topics.iter().any(loses_guarded) {
            state.defaults = brokers.relayed(async |relay| BrokerConfigs::of_each(relay).await).await?;
        }

        if let Some(at) = declared.acls.values().min_by_key(|at| (&at.file, at.line)) {
            match acls::list(brokers).await {
                Ok(acls) => state.acls = Some(acls),
                Err(error) if error.lacks_permission() => {
                    let remedy = "if an ACL denies this, no grant helps until `odradek acl revoke` removes that ACL";
                    mistakes.push(at.locate(error.with_remedy(remedy)));
                }
                Err(error) if error.code == Some(ErrorCode::SecurityDisabled) => {
                    mistakes.push(at.locate(error.with_remedy("`--without acls` leaves them out")));
                }
                Err(error) => return Err(error),
            }
        }

        if let Some((_, at)) = declared.quotas.values().next() {
            match quotas::list(brokers).await {
                Ok(quotas) => state.quotas = Some(quotas),
                Err(error) if error.lacks_permission() => mistakes.push(at.locate(error)),
                Err(error) => return Err(error),
            }
        }
        Ok(state)
    }

    async fn read_topics(
        &mut self,
        brokers: &mut BrokerClient,
        declared: &Declarations,
        mistakes: &mut Vec<ClientError>,
    ) -> Result<(), ClientError> {
        for names in Vec::from_iter(declared.topics.keys().map(String::as_str)).chunks(TOPICS_AT_ONCE) {
            let metadata = brokers.metadata(Some(names)).await?;
            let found = BTreeMap::from_iter(metadata.topics.iter().filter_map(|one| Some((one.name.as_deref()?, one))));
            for name in names.iter().copied() {
                let topic = found.get(name).ok_or_else(|| unanswered(name))?;
                let at = &declared.topics[name].at;
                if ErrorCode::from_code(topic.error_code) == ErrorCode::UnknownTopicOrPartition {
                    self.absent.insert(name.to_owned());
                } else if let Err(error) = check(name, topic.error_code, None) {
                    mistakes.push(at.locate(error.for_lack_of([on_topic(name, Operation::Describe)])));
                } else if topic.is_internal {
                    let message = format!("{name} is an internal topic, which the cluster manages itself");
                    mistakes.push(at.locate(ClientError::usage(message)));
                } else {
                    self.topics.insert(name.to_owned(), PresentTopic::of(topic));
                }
            }
        }

        settle_replicas(brokers, &mut self.topics).await;
        Ok(())
    }
}

/// Returns the permissions that the caller must keep to apply these files again, or to undo their ACL changes.
pub fn needed_rights(declared: &Declarations, prune: &[PrunedPart]) -> Vec<AccessRight> {
    let mut rights = vec![acls::on_cluster(Operation::Alter), acls::on_cluster(Operation::Describe)];
    if !declared.quotas.is_empty() {
        rights.push(acls::on_cluster(Operation::DescribeConfigs));
    }
    for (name, topic) in &declared.topics {
        rights.push(on_topic(name, Operation::Describe));
        if prune.contains(&PrunedPart::Configs) || !topic.configs.is_empty() {
            rights.push(on_topic(name, Operation::DescribeConfigs));
        }
    }
    rights
}

impl PresentTopic {
    pub fn of(topic: &MetadataResponseTopic) -> Self {
        let partitions = topic.partitions.iter().map(|one| {
            (one.partition_index, ReplicaCounts { replicas: one.replica_nodes.len(), in_sync: one.isr_nodes.len() })
        });
        Self { partitions: partitions.collect(), is_factor_default: has_default_factor(topic), ..Default::default() }
    }

    /// Returns the largest replica count of a partition that differs from `factor`, or `None` if all partitions match
    /// it. Replicas that a reassignment may explain do not count as a difference.
    pub fn other_factor(&self, factor: i32) -> Option<i32> {
        let differs = |one: &&ReplicaCounts| {
            one.replicas < factor as usize || one.replicas > factor as usize && !self.is_in_doubt(one)
        };
        self.partitions.values().filter(differs).map(|one| one.replicas as i32).max()
    }

    /// Returns true if the running reassignments are unknown, and a replica is outside the ISR, as is usual during one.
    pub fn is_in_doubt(&self, partition: &ReplicaCounts) -> bool {
        self.may_move && partition.in_sync < partition.replicas
    }
}

/// Waits until the connected broker has caught up with the controller's metadata. It sends an empty dry-run
/// CreateTopics, because Odradek's brokers wait a limited time to catch up before they respond to a forwarded request.
pub async fn catch_up(brokers: &mut BrokerClient) -> Result<(), ClientError> {
    let nothing = CreateTopicsRequest { timeout_ms: brokers.timeout_ms(), validate_only: true, ..Default::default() };
    brokers.call((2, 7), &nothing).await.map(drop)
}

/// Sets the replica count of each partition under reassignment to its target count. Metadata lists both the old and the
/// new replicas during a reassignment.
pub async fn settle_replicas(brokers: &mut BrokerClient, topics: &mut BTreeMap<String, PresentTopic>) {
    if topics.values().flat_map(|topic| topic.partitions.values()).all(|one| one.in_sync >= one.replicas) {
        return;
    }
    let Some(moves) = partitions::ongoing_if_known(brokers).await else {
        return topics.values_mut().for_each(|topic| topic.may_move = true);
    };
    for moving in moves {
        if let Some(one) = topics.get_mut(&moving.topic).and_then(|topic| topic.partitions.get_mut(&moving.partition)) {
            one.replicas = moving.replicas.iter().filter(|id| !moving.removing.contains(id)).count();
        }
    }
}

/// Reads the configs `keys` of the named topics into `topics`, or all configs if `keys` is empty. A topic that fails is
/// removed from `topics`, and returned with its error.
pub async fn read_configs(
    brokers: &mut BrokerClient,
    topics: &mut BTreeMap<String, PresentTopic>,
    names: Vec<String>,
    keys: &[&str],
) -> Result<Vec<(String, ClientError)>, ClientError> {
    let resources = Vec::from_iter(names.into_iter().map(|name| (ConfigResourceType::Topic, name)));
    let results = configs::describe(brokers, &resources, keys).await?;
    let results = BTreeMap::from_iter(results.iter().map(|result| (result.resource_name.as_str(), result)));

    let mut refused = Vec::new();
    for (_, name) in resources {
        let result = results.get(name.as_str()).ok_or_else(|| unanswered(&name))?;
        if let Err(error) = check(&name, result.error_code, result.error_message.clone()) {
            topics.remove(&name);
            let error = error.for_lack_of([on_topic(&name, Operation::DescribeConfigs)]);
            refused.push((name, error));
            continue;
        }
        topics.entry(name).or_default().configs = TopicConfigs::of(result);
    }
    Ok(refused)
}

pub fn on_topic(name: &str, operation: Operation) -> AccessRight {
    (ResourcePattern::single(Resource::Topic(name)), operation)
}
