//! Computes the changes that make a cluster match the declarations, and which of them need `--yes`. It does no I/O.
//!
//! The risks of config changes come from [`ReachedTopic::judge`], as for `odradek config set`. Those of new topics and
//! of ACLs come from the cluster's dry runs, and `writes` adds them.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::error::ClientError;
use odradek_client::text::some_of;
use odradek_common::security::{AclBinding, QuotaEntity, QuotaKey};
use odradek_proto::admin::{AlterConfigsRequest, ConfigResource, ConfigResourceType, CreateTopicRequest};

use super::state::{MAY_MOVE, PresentState, PresentTopic};
use super::{ApplyMode, ApplyOptions, Declarations, DeclaredTopic, PlannedChange, PrunedPart, is_throttle};
use crate::cluster::backup::diff::{self, ItemChange, ItemDifference, ItemKind};
use crate::cluster::configs::ConfigOwnerKind;
use crate::cluster::configs::changes::set_or_delete;
use crate::cluster::configs::loss::ConfigEdits;
use crate::cluster::configs::risks::{ConfigRisk, ReachedTopic, as_read};
use crate::cluster::quotas::{ClusterQuotas, QuotaChanges, throttling_risk};
use crate::cluster::record_loss::KeptRecords;

#[derive(Default)]
pub struct ApplyPlan {
    /// The changes as displayed to the user. The fields from `new_topics` to `removed_acls` hold those that are
    /// possible as requests.
    pub changes: Vec<PlannedChange>,
    pub mistakes: Vec<ClientError>,
    pub new_topics: Vec<CreateTopicRequest>,
    /// Each request fails if the configs on which it depends have changed since they were read, provided that the
    /// cluster supports such conditions.
    pub configs: Vec<AlterConfigsRequest>,
    pub partitions: Vec<(String, i32)>,
    /// The new replication factors, each with whether it is known to delete replicas.
    pub factors: Vec<(String, i32, bool)>,
    pub quotas: BTreeMap<QuotaEntity, QuotaChanges>,
    pub added_acls: BTreeSet<AclBinding>,
    pub removed_acls: BTreeSet<AclBinding>,
    /// The topics whose retention is reduced, with their new limits.
    pub shortened: BTreeMap<String, KeptRecords>,
    /// The topics that may lose records which the preview of `shortened` does not count.
    pub uncounted: BTreeSet<String>,
    pub warnings: Vec<String>,
}

impl ApplyPlan {
    pub fn new(declared: &Declarations, present: &PresentState, options: &ApplyOptions) -> Self {
        let mut plan = Self::default();
        let prunes = |part| options.prune.contains(&part);
        for (name, wanted) in &declared.topics {
            let brokers = present.brokers.max(1) as i32;
            let is_reduced = options.reduce_replicas && wanted.replication_factor > Some(brokers);
            if present.absent.contains(name) {
                plan.create(name, wanted, if is_reduced { Some(brokers) } else { wanted.replication_factor });
            } else if let Some(topic) = present.topics.get(name) {
                // `reduce_replicas` never removes replicas from an existing topic.
                plan.resize(name, wanted, topic, options.mode);
                if !is_reduced && let Some(factor) = wanted.replication_factor {
                    plan.replicate(name, topic, factor);
                }
                plan.configure(name, wanted, topic, prunes(PrunedPart::Configs), present);
            }
        }

        plan.refuse_collisions(declared);
        if declared.strimzi_clusters.len() > 1 {
            let names = some_of(&declared.strimzi_clusters);
            plan.warnings.push(format!("the files mix the topics of the Strimzi clusters {names}"));
        }

        if let Some(at) = &declared.patches {
            plan.add_risks(ItemKind::Topic, |_| Some(format!("lacks the patches of the kustomization at {at}")));
        }

        if let Some(quotas) = &present.quotas {
            plan.limit(declared, quotas, prunes(PrunedPart::Quotas));
        }
        if let Some(acls) = &present.acls {
            plan.authorize(declared, acls, prunes(PrunedPart::Acls));
        }

        let removes_quota = plan.quotas.values().flatten().any(|(_, limit)| limit.is_none());
        for (part, word, count, removes) in [
            (PrunedPart::Acls, "acls", declared.acls.len(), !plan.removed_acls.is_empty()),
            (PrunedPart::Quotas, "quotas", declared.quotas.len(), removes_quota),
        ] {
            let gap = if count == 0 { Some("the files have none") } else { declared.gap.as_deref() };
            if prunes(part)
                && (removes || count == 0)
                && let Some(gap) = gap
            {
                let message = format!("--prune {word} needs all {word} of the cluster, but {gap}");
                plan.mistakes.push(ClientError::usage(message));
            }
        }
        plan
    }

    /// Gives each change of this kind that has no risk yet the one that `risk_of` returns for its name.
    pub fn add_risks(&mut self, kind: ItemKind, risk_of: impl Fn(&str) -> Option<String>) {
        for change in self.changes.iter_mut().filter(|change| change.difference.kind == kind && change.risk.is_none()) {
            change.risk = risk_of(&change.difference.name);
        }
    }

    /// Refuses new topics whose names differ only in `.` and `_`. The cluster compares each only with existing topics.
    fn refuse_collisions(&mut self, declared: &Declarations) {
        let mut metric_names = BTreeMap::new();
        for CreateTopicRequest { name, .. } in &self.new_topics {
            if let Some(first) = metric_names.insert(name.replace('.', "_"), name) {
                let at = &declared.topics[first].at;
                self.mistakes.push(declared.topics[name].at.locate(ClientError::usage(format!(
                    "topic {name} collides with {first} at {at}, because . and _ count as the same character"
                ))));
            }
        }
    }

    fn create(&mut self, name: &str, wanted: &DeclaredTopic, replication_factor: Option<i32>) {
        self.add_item(ItemKind::Topic, name.to_owned(), ItemChange::OnlyInFile);
        let numbers = [("partitions", wanted.partitions), ("replication factor", replication_factor)];
        let numbers = numbers.into_iter().filter_map(|(field, number)| Some(format!("{field} {}", number?)));
        let configs = wanted.configs.iter().map(|(name, value)| format!("{name}={value}"));
        if let Some(created) = self.changes.last_mut() {
            let fields = Vec::from_iter(numbers.chain(configs));
            created.difference.file = (!fields.is_empty()).then(|| fields.join(", "));
        }
        self.new_topics.push(CreateTopicRequest {
            name: name.to_owned(),
            partitions: wanted.partitions,
            replication_factor,
            configs: wanted.configs.clone().into_iter().collect(),
            ..Default::default()
        });
    }

    fn resize(&mut self, name: &str, wanted: &DeclaredTopic, topic: &PresentTopic, mode: ApplyMode) {
        let present = topic.partitions.len() as i32;
        let Some(count) = wanted.partitions.filter(|count| *count != present) else { return };
        let risk = if count > present { "moves keys to other partitions" } else { "is impossible" };
        self.add_field(ItemKind::Topic, name, "partitions", [Some(count), Some(present)], Some(risk));
        if count > present {
            self.partitions.push((name.to_owned(), count));
        } else if mode != ApplyMode::Compare {
            self.mistakes.push(wanted.at.locate(ClientError::failed(format!(
                "topic {name} has {present} partitions, which cannot be reduced to {count}; write {present}, or declare \
                 a new topic"
            ))));
        }
    }

    fn replicate(&mut self, name: &str, topic: &PresentTopic, factor: i32) {
        if let Some(present) = topic.other_factor(factor) {
            let risk = (factor < present).then_some("deletes replicas");
            self.add_field(ItemKind::Topic, name, "replication factor", [Some(factor), Some(present)], risk);
            self.factors.push((name.to_owned(), factor, risk.is_some()));
        } else if topic.partitions.values().any(|one| one.replicas != factor as usize) {
            self.warnings.push(format!("the replication factor of topic {name} is not compared, {MAY_MOVE}"));
        }
    }

    fn configure(&mut self, name: &str, wanted: &DeclaredTopic, topic: &PresentTopic, prunes: bool, of: &PresentState) {
        let own = &topic.configs.own;
        let mut edits = BTreeMap::new();
        for (config, value) in &wanted.configs {
            if own.get(config).is_none_or(|own| comparable(config, own) != comparable(config, value)) {
                edits.insert(config, Some(value));
            }
        }
        if prunes {
            let undeclared = own.keys().filter(|config| !wanted.configs.contains_key(*config));
            edits.extend(undeclared.filter(|config| !is_throttle(config)).map(|config| (config, None)));
        }
        if edits.is_empty() {
            return;
        }

        let changes = Vec::from_iter(edits.iter().map(|(config, value)| set_or_delete(config, value.cloned())));
        let partitions = Vec::from_iter(topic.partitions.values().copied());
        let all = ConfigEdits { kind: ConfigOwnerKind::Topic, owners: &[], changes: &changes };
        let reached = ReachedTopic::judge(name, &topic.configs, &partitions, all, &of.defaults).unwrap_or_default();
        for (config, value) in &edits {
            let risk = reached.risks.iter().find(|(_, cause)| *cause == config.as_str()).map(|(risk, _)| risk.text());
            self.add_field(ItemKind::Topic, name, config, [*value, own.get(*config)], risk);
        }

        self.shortened.extend(reached.kept.map(|kept| (name.to_owned(), kept)));
        let is_counted = |risk: ConfigRisk| risk == ConfigRisk::ShorterRetention || risk.concerns_only_writes();
        if reached.is_unmeasured() || reached.risks.iter().any(|(risk, _)| !is_counted(*risk)) {
            self.uncounted.insert(name.to_owned());
        }

        let resource = Some(ConfigResource { r#type: ConfigResourceType::Topic.into(), name: Some(name.to_owned()) });
        let expected = Some(topic.configs.expected(edits.keys().map(|config| config.as_str())));
        self.configs.push(AlterConfigsRequest { resource, changes, expected, ..Default::default() });
    }

    fn limit(&mut self, declared: &Declarations, present: &ClusterQuotas, prunes: bool) {
        let mut all: BTreeSet<&(QuotaEntity, QuotaKey)> = declared.quotas.keys().collect();
        if prunes {
            all.extend(present.keys());
        }
        let entities = BTreeSet::from_iter(declared.quotas.keys().map(|(entity, _)| entity));
        for quota @ (entity, key) in all {
            let limits = [declared.quotas.get(quota).map(|(limit, _)| *limit), present.get(quota).copied()];
            if limits[0] != limits[1] {
                let risk = (!entities.contains(entity)).then_some("prunes an entity that no file names");
                let risk = risk.or_else(|| throttling_risk(*key, limits[0]?, limits[1]));
                self.add_field(ItemKind::Quota, &diff::name_of_entity(entity), key.name(), limits, risk);
                self.quotas.entry(entity.clone()).or_default().push((*key, limits[0]));
            }
        }
    }

    fn authorize(&mut self, declared: &Declarations, present: &BTreeSet<AclBinding>, prunes: bool) {
        for acl in declared.acls.keys().filter(|acl| !present.contains(*acl)) {
            self.add_item(ItemKind::Acl, diff::name_of_acl(acl), ItemChange::OnlyInFile);
            self.added_acls.insert(acl.clone());
        }
        for acl in present.iter().filter(|acl| prunes && !declared.acls.contains_key(*acl)) {
            self.add_item(ItemKind::Acl, diff::name_of_acl(acl), ItemChange::OnlyInCluster);
            self.removed_acls.insert(acl.clone());
        }
    }

    fn add_item(&mut self, kind: ItemKind, name: String, change: ItemChange) {
        let difference = ItemDifference { kind, name, change, field: None, file: None, cluster: None };
        self.changes.push(PlannedChange { difference, risk: None });
    }

    /// Records the change of one field. `values` holds the value in the files, followed by the value in the cluster.
    fn add_field(
        &mut self,
        kind: ItemKind,
        name: &str,
        field: &str,
        values: [Option<impl ToString>; 2],
        risk: Option<&str>,
    ) {
        let [file, cluster] = values.map(|value| value.as_ref().map(ToString::to_string));
        let change = ItemChange::between(file.is_some(), cluster.is_some());
        let difference =
            ItemDifference { kind, name: name.to_owned(), change, field: Some(field.to_owned()), file, cluster };
        self.changes.push(PlannedChange { difference, risk: risk.map(str::to_owned) });
    }
}

/// Normalises a config value for comparison. A broker may report `1.0` for `1`, and a list's order has no meaning.
fn comparable(config: &str, value: &str) -> BTreeSet<String> {
    as_read(config, value).split(',').map(str::to_owned).collect()
}
