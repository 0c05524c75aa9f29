//! Sends the requests of a plan, first as dry runs that collect all rejections, and then for real.
//!
//! Each request sets a target state, so a repeated run plans only the remaining changes. As in a restore, quotas and
//! ACLs come last, because they may throttle or restrict the caller.

use std::collections::{BTreeMap, BTreeSet};

use odradek_client::access::messages::lost_pattern;
use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::security::{AclBinding, Operation, ResourceKind};
use odradek_proto::admin::{CreatePartitionsRequest, CreateTopicResponse};

use super::lockout::{LostRight, OwnAccess};
use super::plan::ApplyPlan;
use super::state::{PresentState, needed_rights, on_topic};
use super::{ApplyMode, ApplyOptions, Declarations, FilePosition, PrunedPart};
use crate::Client;
use crate::cluster::acls::{self, AccessEffects, on_cluster};
use crate::cluster::backup::diff::{ItemKind, name_of_acl};
use crate::cluster::configs::changes::{send_each, unconditional_warning};
use crate::cluster::partitions::moves;
use crate::cluster::topics::changes::{add_partitions_to_each, create_each, creation_risk};
use crate::cluster::{BrokerClient, ClusterAdmin, quotas};

pub struct PlanWriter<'a> {
    pub client: &'a Client,
    pub admin: ClusterAdmin,
    pub brokers: BrokerClient,
    pub declared: &'a Declarations,
    pub refusals: Vec<ClientError>,
}

impl PlanWriter<'_> {
    /// Validates the plan with dry runs, which add their risks to it and, except in a comparison, their rejections to
    /// `refusals`. The rejection of an item does not make this function fail.
    pub async fn validate(
        &mut self,
        plan: &mut ApplyPlan,
        present: &PresentState,
        options: &ApplyOptions,
    ) -> Result<(), ClientError> {
        let mistakes = self.refusals.len();
        let judged = self.judge(plan, present, &options.prune).await;
        if options.mode == ApplyMode::Compare {
            // A comparison needs no permission to change anything, so it does without the risks of dry runs that fail.
            self.refusals.truncate(mistakes);
            return Ok(());
        }
        judged?;
        self.alter_topics(plan, true).await?;
        plan.warnings.extend(unconditional_warning(&mut self.admin, &plan.configs).await?);
        self.validate_quotas(plan).await
    }

    /// Sends the dry runs that reveal risks.
    async fn judge(
        &mut self,
        plan: &mut ApplyPlan,
        present: &PresentState,
        prune: &[PrunedPart],
    ) -> Result<(), ClientError> {
        let created = self.create_topics(plan, true).await?;
        plan.add_risks(ItemKind::Topic, |name| creation_risk(name, created.get(name)?));

        let Some(acls) = &present.acls else { return Ok(()) };
        self.validate_acls(plan, acls, prune).await
    }

    pub async fn write(&mut self, plan: &ApplyPlan) -> Result<(), ClientError> {
        self.create_topics(plan, false).await?;
        self.alter_topics(plan, false).await?;
        quotas::alter_all(&mut self.brokers, &Vec::from_iter(plan.quotas.clone()), false).await?;
        if plan.added_acls.is_empty() && plan.removed_acls.is_empty() {
            self.client.connected_brokers().await.await_metadata().await;
        } else {
            acls::alter(self.client, &plan.added_acls, &plan.removed_acls, false, false).await?;
        }
        Ok(())
    }

    async fn create_topics(
        &mut self,
        plan: &ApplyPlan,
        validate_only: bool,
    ) -> Result<BTreeMap<String, CreateTopicResponse>, ClientError> {
        let mut created = BTreeMap::new();
        for (name, outcome) in create_each(&mut self.brokers, &plan.new_topics, validate_only).await? {
            match outcome {
                Ok(response) => created.extend(response.map(|response| (name.to_owned(), response))),
                Err(error) => {
                    self.settle(name, error.for_lack_of([on_topic(name, Operation::Create)]), validate_only)?
                }
            }
        }
        Ok(created)
    }

    async fn alter_topics(&mut self, plan: &ApplyPlan, validate_only: bool) -> Result<(), ClientError> {
        for (name, error) in send_each(&mut self.admin, &plan.configs, validate_only).await? {
            self.settle(&name, error.for_lack_of([on_topic(&name, Operation::AlterConfigs)]), validate_only)?;
        }
        let grown = plan.partitions.iter().map(|(name, count)| CreatePartitionsRequest {
            name: name.clone(),
            partitions: *count,
            ..Default::default()
        });
        for (name, error) in add_partitions_to_each(&mut self.admin, grown.collect(), validate_only).await? {
            self.settle(&name, error.for_lack_of([on_topic(&name, Operation::Alter)]), validate_only)?;
        }
        for (name, factor, deletes_replicas) in &plan.factors {
            if let Err(error) = self.reassign(name, *factor, *deletes_replicas, validate_only).await {
                self.settle(name, error, validate_only)?;
            }
        }
        Ok(())
    }

    /// Handles a failed request for `topic`. A rejected dry run is added to `refusals`, and any other error is
    /// returned, which ends the run.
    fn settle(&mut self, topic: &str, error: ClientError, validate_only: bool) -> Result<(), ClientError> {
        let named = |message: &str| format!("topic {topic}: {}", message.trim_start_matches(&format!("{topic}: ")));
        let error = self.declared.topics[topic].locate(error.reworded(named));
        if validate_only { self.refuse(None, error) } else { Err(error) }
    }

    /// Starts the reassignments that change a topic's replication factor.
    async fn reassign(
        &mut self,
        topic: &str,
        factor: i32,
        deletes_replicas: bool,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        self.check_alters_cluster("the replication factor").await?;
        let planned = moves::plan_factor(&mut self.admin, topic, factor).await?;
        if validate_only {
            return Ok(());
        }
        if !deletes_replicas && planned.iter().any(|one| one.target.len() < one.current.len()) {
            return Err(ClientError::failed("its replicas were changed by someone else in the meantime"));
        }
        let requests = Vec::from_iter(planned.iter().map(moves::start_of));
        let outcomes = moves::start(self.client, &requests, moves::MoveOptions::default()).await?;
        match outcomes.iter().find(|one| !one.error.is_empty()) {
            Some(one) => Err(ClientError::named(&one.error, format!("{} ({})", one.message, one.error))),
            None => Ok(()),
        }
    }

    async fn validate_quotas(&mut self, plan: &ApplyPlan) -> Result<(), ClientError> {
        let entities = Vec::from_iter(plan.quotas.clone());
        if quotas::alter_all(&mut self.brokers, &entities, true).await.is_ok() {
            return Ok(());
        }
        // The error of a batch does not name the entity, so validate each one separately.
        for (entity, limits) in &entities {
            let Err(error) = quotas::alter(&mut self.brokers, entity, limits, true).await else { continue };
            let declared = limits.iter().find_map(|(key, _)| self.declared.quotas.get(&(entity.clone(), *key)));
            let is_common = error.lacks_permission();
            self.refuse(declared.map(|(_, at)| at), error)?;
            if is_common {
                break;
            }
        }
        Ok(())
    }

    async fn validate_acls(
        &mut self,
        plan: &mut ApplyPlan,
        present: &BTreeSet<AclBinding>,
        prune: &[PrunedPart],
    ) -> Result<(), ClientError> {
        if plan.added_acls.is_empty() && plan.removed_acls.is_empty() {
            return Ok(());
        }

        let declared = self.declared;
        let first = plan.added_acls.first().and_then(|acl| declared.acls.get(acl));
        let mut judged = match acls::alter(self.client, &plan.added_acls, &plan.removed_acls, true, true).await {
            Ok(judged) => judged,
            Err(error) => return self.refuse(first, error),
        };
        // Nobody uses a topic that this run creates.
        let new_topics = BTreeSet::from_iter(plan.new_topics.iter().map(|new| on_topic(&new.name, Operation::All).0));
        judged.outcome.losses.retain(|loss| lost_pattern(loss).is_none_or(|pattern| !new_topics.contains(&pattern)));
        let risks = AccessEffects::of(&judged.outcome).risks(&plan.added_acls, &plan.removed_acls);
        let risks = BTreeMap::from_iter(risks.into_iter().map(|(acl, risk)| (name_of_acl(acl), risk)));
        plan.add_risks(ItemKind::Acl, |name| risks.get(name).cloned());
        plan.warnings.extend(acls::mirror_warnings(&judged.outcome));
        if let Err(error) = self.check_alters_cluster("ACLs").await {
            return self.refuse(first, error);
        }

        let own = OwnAccess::read(self.client, &mut self.brokers).await?;
        let needed = needed_rights(declared, prune);
        let mut losses = own.as_ref().map(|own| own.losses(present, plan, &needed)).unwrap_or_default();
        // For ALTER on the cluster, use the cluster's verdict instead of the local one, because the cluster knows the
        // caller's address.
        let right = on_cluster(Operation::Alter);
        let denial = losses.iter().find(|lost| lost.right == right).and_then(|lost| lost.denial.clone());
        losses.retain(|lost| lost.right != right);
        if judged.outcome.locks_out_caller {
            losses.insert(0, LostRight { right, denial, is_certain: true });
        }
        for lost in losses.iter().filter(|lost| lost.is_certain) {
            self.refuse(lost.denial.as_ref().and_then(|acl| declared.acls.get(acl)), lost.error())?;
        }

        // A lockout that cannot be ruled out is a risk, which `--yes` overrides.
        let is_unchecked = judged.are_settings_assumed || own.is_none();
        let is_doubtful = |acl: &&AclBinding| {
            is_unchecked && acl.resource_kind == ResourceKind::Cluster
                || losses.iter().any(|lost| !lost.is_certain && lost.right.0.overlaps(acl))
        };
        let changed = plan.added_acls.iter().chain(&plan.removed_acls);
        let names = BTreeSet::from_iter(changed.filter(is_doubtful).map(name_of_acl));
        let risk = "may lock this user out, which cannot be checked";
        plan.add_risks(ItemKind::Acl, |name| names.contains(name).then(|| risk.to_owned()));
        Ok(())
    }

    fn refuse(&mut self, at: Option<&FilePosition>, error: ClientError) -> Result<(), ClientError> {
        if error.kind == ErrorKind::Unreachable {
            return Err(error);
        }
        self.refusals.push(match at {
            Some(at) => at.locate(error),
            None => error,
        });
        Ok(())
    }

    /// Fails if the caller lacks ALTER on the cluster. Kafka's ACL and reassignment requests have no dry run that would
    /// reveal this.
    async fn check_alters_cluster(&mut self, subject: &str) -> Result<(), ClientError> {
        if self.brokers.cluster_operations().await? & (1 << Operation::Alter.code()) != 0 {
            return Ok(());
        }
        let error = ClientError::named(
            "CLUSTER_AUTHORIZATION_FAILED",
            format!("changing {subject} needs ALTER on the cluster"),
        );
        Err(error.for_lack_of([on_cluster(Operation::Alter)]))
    }
}
