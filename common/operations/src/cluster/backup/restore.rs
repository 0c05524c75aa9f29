//! Writes the items of a backup that a cluster lacks.
//!
//! Changes other than offsets and ACLs are first validated in a dry run, so that a rejection rarely leaves a partial
//! restore. Quotas and ACLs come last, because they may throttle or lock out the user who runs the restore.

mod defaults;
mod offsets;
mod plan;
mod refills;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_client::admin::{Admin, PAGE, error_of};
use odradek_client::backup::BackupPart;
use odradek_client::backup::contents::{AclEntry, ClusterContents, ContentCounts, QuotaEntry, UserEntry};
use odradek_client::error::ClientError;
use odradek_client::relay::groups::backup::{TopicOffsets, write_offsets};
use odradek_client::relay::records::list_offsets;
use odradek_client::relay::status::status;
use odradek_client::text::quote;
use odradek_common::Uuid;
use odradek_common::remote::keys::hex;
use odradek_metadata::mirrors::matches_pattern;
use odradek_node::unserved::StrayStanding;
use odradek_proto::admin::{
    self as proto, AlterConfigsRequest, BatchAlterConfigsRequest, ConfigChange, ListBrokersRequest, ListOffsetsRequest,
    OffsetPosition, RestoreCredentialsRequest, RestoreTopicsRequest, TopicPartitions,
};
use serde::Serialize;

use self::plan::RestorePlan;
use crate::Client;
use crate::cluster::unserved::{StrayHolders, UnservedSurvey};
use crate::cluster::{BrokerClient, acls, quotas};

/// The batch size of a restore: config resources per call, and offset entries (one per group and topic) per
/// `--timeout`.
const ITEMS_AT_ONCE: usize = 500;
/// The extra time to wait for a group coordinator per restored partition, because brokers open the logs of the new
/// topics before those of the groups.
const TIMEOUT_PER_PARTITION: Duration = Duration::from_millis(10);

/// The options of a restore. They are documented with the flags of `odradek cluster restore`.
#[derive(Default)]
pub struct RestoreOptions {
    /// The incarnation (object store ID) of the cluster that wrote the backup. Set only for a backup from the object
    /// store.
    pub source: Option<Uuid>,
    pub dry_run: bool,
    pub zero_offsets: bool,
    pub keep_offsets: bool,
    pub reduce_replicas: bool,
    pub merge: bool,
    pub force: bool,
    /// Names and patterns of the groups that are rewound to their safe offsets, from which they skip no record.
    pub rewind: Vec<String>,
}

impl RestoreOptions {
    pub fn rewinds(&self, group: &str) -> bool {
        self.rewind.iter().any(|pattern| matches_pattern(pattern, group))
    }
}

#[derive(Serialize)]
pub struct RestoreOutcome {
    #[serde(skip)]
    pub cluster_id: String,
    pub dry_run: bool,
    /// The numbers of items that the restore has written, or would write in a dry run.
    #[serde(flatten)]
    pub counts: ContentCounts,
    pub notes: Vec<String>,
    /// The topics of the backup that the cluster still lacks, as after a dry run.
    #[serde(skip)]
    pub absent_topics: BTreeSet<String>,
    /// The groups to rewind that have committed other offsets since they were restored. `rewind` does not change those
    /// offsets.
    #[serde(skip)]
    pub moved_groups: BTreeSet<String>,
}

struct ClusterRestorer {
    admin: Admin,
    brokers: BrokerClient,
    plan: RestorePlan,
    source: Option<Uuid>,
    keeps_offsets: bool,
    allows_lockout: bool,
}

/// Restores the items of `saved` that the cluster lacks. Without `merge`, it also overwrites configs and quotas that
/// differ. Warnings are passed to `warn` before the first change is made.
pub async fn restore(
    client: &Client,
    mut saved: ClusterContents,
    options: &RestoreOptions,
    warn: impl Fn(&str),
) -> Result<RestoreOutcome, ClientError> {
    if options.zero_offsets {
        saved.offsets.iter_mut().flat_map(|entry| &mut entry.partitions).for_each(|one| {
            one.offset = 0;
            one.finished.clear();
            one.safe_finished.clear();
        });
    }

    let is_unknown = |pattern: &&String| !saved.offsets.iter().any(|entry| matches_pattern(pattern, &entry.group));
    if let Some(pattern) = options.rewind.iter().filter(|pattern| *pattern != "*").find(is_unknown) {
        let message = format!("--rewind: the backup has no group {}; --dry-run names those to rewind", quote(pattern));
        return Err(ClientError::usage(message));
    }

    let mut admin = client.controllers("cluster restore").await?;
    let mut brokers = client.brokers().await?;
    let present = super::read_counterpart(&saved, client, &mut admin).await?;
    // Pin the cluster ID, so that a controller of another cluster rejects all further calls.
    admin.cluster_id = Some(present.header.cluster_id.clone());
    admin.renew();
    let registered = admin.call("brokers", ListBrokersRequest::default()).await?.brokers;

    let mut of_defaults = Vec::new();
    let withholds_defaults = options.merge && saved.configs.iter().any(|config| defaults::may_destroy(&config.name));
    if options.source.is_some() || withholds_defaults {
        let defaults = defaults::read(&mut brokers, &registered).await?;
        of_defaults = defaults::pin(&mut saved, &present, &defaults, options.merge, client.world.timestamp().0);
    }

    let strays = unknown_strays(client, &warn).await?;
    let beyond = offsets::fit(&mut admin, &mut brokers, options, &mut saved, &present, &strays).await?;
    if !options.merge {
        check_empty(&mut brokers, &saved, &present).await?;
    }
    let mut plan = RestorePlan::new(options, &saved, &present, &registered, &strays)?;
    plan.notes.extend(offsets::note(&beyond, &plan.missing.offsets, options.keep_offsets));
    let saved_acls = Vec::from_iter(saved.acls.iter().filter_map(AclEntry::binding));
    if let Some(warning) = acls::dormant_groups_warning(&mut brokers, &saved_acls).await {
        warn(&warning);
    }

    let mut restorer = ClusterRestorer {
        admin,
        brokers,
        plan,
        source: options.source,
        keeps_offsets: options.keep_offsets,
        allows_lockout: options.force,
    };
    restorer.write(true).await?;
    if !options.dry_run {
        restorer
            .write(false)
            .await
            .map_err(|error| error.with_remedy("the restore is incomplete, and the same command continues it"))?;
    }

    let RestorePlan { missing, moved_groups, notes, .. } = restorer.plan;
    let mut absent_topics = BTreeSet::new();
    if options.dry_run {
        absent_topics.extend(missing.topics.iter().map(|topic| topic.name.clone()));
    }
    Ok(RestoreOutcome {
        cluster_id: present.header.cluster_id,
        dry_run: options.dry_run,
        counts: missing.counts(),
        notes: [notes, of_defaults].concat(),
        absent_topics,
        moved_groups,
    })
}

/// Returns the holders of stray logs, by topic ID, for topics that the cluster does not know. Strays of deleted topics
/// are excluded.
async fn unknown_strays(client: &Client, warn: impl Fn(&str)) -> Result<BTreeMap<String, StrayHolders>, ClientError> {
    let survey = UnservedSurvey::read(&mut client.each_broker().await?, client.options.timeout).await?;
    for gap in &survey.gaps {
        warn(&format!("stray logs may be missing from the restored topics: {gap}"));
    }
    Ok(StrayHolders::of(survey.strays.iter().filter(|stray| stray.log.standing == StrayStanding::Unknown)))
}

/// Fails if the cluster has topics or offsets that do not match the backup, or has received records. The second check
/// is needed because a cluster in use may match its own backup in everything but its records.
async fn check_empty(
    brokers: &mut BrokerClient,
    saved: &ClusterContents,
    present: &ClusterContents,
) -> Result<(), ClientError> {
    let reason = match plan::foreign_item(saved, present) {
        Some(reason) => Some(reason),
        None => topic_with_records(brokers, saved, present)
            .await?
            .map(|topic| format!("topic {topic} has received records")),
    };
    reason.map_or(Ok(()), |reason| {
        Err(ClientError::failed(format!(
            "the cluster is not empty: {reason}; `odradek cluster diff` compares it with the file, and --merge adds the items that it lacks"
        )))
    })
}

async fn topic_with_records(
    brokers: &mut BrokerClient,
    saved: &ClusterContents,
    present: &ClusterContents,
) -> Result<Option<String>, ClientError> {
    for topics in present.topics.chunks(PAGE) {
        let topics = topics.iter().map(|topic| TopicPartitions { topic: topic.name.clone(), partitions: Vec::new() });
        let request = ListOffsetsRequest {
            topics: topics.collect(),
            position: OffsetPosition::LogEnd.into(),
            ..Default::default()
        };

        let listed = brokers.relayed(async |relay| list_offsets(relay, request).await).await?;
        let ends = listed.map_err(|error| error_of("offsets", &status(&error)))?.offsets;
        if let Some(used) = ends.iter().find(|end| end.offset() > restored_end(saved, &end.topic, end.partition)) {
            return Ok(Some(used.topic.clone()));
        }
        if let Some(proto::ListedOffset { topic, error, message, .. }) = ends.iter().find(|end| !end.error.is_empty()) {
            let message = format!("topic {topic} may have records: {message} ({error}); try again");
            return Err(ClientError::named(error, message).into_failure());
        }
    }
    Ok(None)
}

/// Returns the highest log end offset that the restore itself can give a partition: the end of its remote records, plus
/// one abort marker per transactional producer.
fn restored_end(saved: &ClusterContents, topic: &str, partition: i32) -> i64 {
    let found = saved.topics.binary_search_by(|one| one.name.as_str().cmp(topic)).ok();
    let log = found.and_then(|number| saved.topics[number].logs.get(partition as usize));
    log.and_then(|log| Some(log.head.as_ref()?.end + log.producers.len() as i64)).unwrap_or(0)
}

impl ClusterRestorer {
    async fn write(&mut self, validate_only: bool) -> Result<(), ClientError> {
        let optional = |part: BackupPart| {
            move |error: ClientError| {
                if validate_only && error.denial().is_none() {
                    error.with_remedy(&format!("nothing is restored, and `--without {}` leaves these out", part.name()))
                } else {
                    error
                }
            }
        };

        self.write_configs(validate_only).await.map_err(optional(BackupPart::Configs))?;
        self.write_topics(validate_only).await?;
        if !validate_only {
            self.write_offsets().await?;
        }
        self.write_users(validate_only).await.map_err(optional(BackupPart::Users))?;
        self.write_quotas(validate_only).await.map_err(optional(BackupPart::Quotas))?;
        self.write_acls(validate_only).await.map_err(optional(BackupPart::Acls))
    }

    async fn write_configs(&mut self, validate_only: bool) -> Result<(), ClientError> {
        let mut owners = BTreeMap::<String, AlterConfigsRequest>::new();
        for config in &self.plan.missing.configs {
            let request = owners.entry(config.owner_text()).or_default();
            let r#type = config.owner.resource_type().into();
            let name = Some(config.owner_name.clone());
            request.resource = Some(proto::ConfigResource { r#type, name });
            request.changes.push(ConfigChange {
                name: config.name.clone(),
                value: config.value.clone(),
                operation: None,
            });
        }

        for owners in Vec::from_iter(owners).chunks(ITEMS_AT_ONCE) {
            let resources = owners.iter().map(|(_, request)| request.clone()).collect();
            self.admin.renew();
            let request = BatchAlterConfigsRequest { resources, validate_only, ..Default::default() };
            let outcomes = self.admin.call("configs", request).await?.resources;
            if let Some(((owner, _), refused)) =
                owners.iter().zip(outcomes).find(|(_, outcome)| !outcome.error.is_empty())
            {
                let message = format!("the configs of {owner}: {} ({})", refused.message, refused.error);
                return Err(ClientError::named(&refused.error, message).into_failure());
            }
        }
        Ok(())
    }

    async fn write_topics(&mut self, validate_only: bool) -> Result<(), ClientError> {
        for batch in &self.plan.batches {
            let pieces = batch.iter().filter(|piece| !(validate_only && piece.continues));
            let topics: Vec<_> = pieces.map(|piece| piece.topic.clone()).collect();
            if !topics.is_empty() {
                let epochs = topics.iter().filter_map(|topic| self.plan.stray_epochs.get_key_value(&topic.topic_id));
                let stray_epochs = epochs.map(|(id, epoch)| (id.clone(), *epoch)).collect();
                let source_incarnation = self.source.map(hex).unwrap_or_default();
                let request = RestoreTopicsRequest {
                    topics,
                    stray_epochs,
                    source_incarnation,
                    validate_only,
                    ..Default::default()
                };
                self.admin.renew();
                self.admin.call("topics", request).await?;
            }
        }
        Ok(())
    }

    async fn write_offsets(&mut self) -> Result<(), ClientError> {
        let timeout = self.brokers.timeout;
        self.brokers.timeout += TIMEOUT_PER_PARTITION * self.plan.missing.counts().partitions as u32;
        if !self.keeps_offsets {
            let RestorePlan { missing, stray_epochs, notes, .. } = &mut self.plan;
            let beyond = offsets::fit_adopted(&mut self.brokers, &mut missing.offsets, stray_epochs).await?;
            notes.extend(offsets::note(&beyond, &missing.offsets, false));
        }

        for entries in self.plan.missing.offsets.chunks(ITEMS_AT_ONCE) {
            let offsets = entries.iter().map(|entry| TopicOffsets {
                group: entry.group.clone(),
                is_share: entry.is_share,
                topic: entry.topic.clone(),
                topic_id: entry.topic_id.parse().unwrap_or_default(),
                partitions: entry
                    .partitions
                    .iter()
                    .map(|one| (one.partition, (one.offset, one.metadata.clone())))
                    .collect(),
                finished: (entry.partitions.iter())
                    .map(|one| (one.partition, one.finished.iter().map(|(start, end)| *start..*end).collect()))
                    .collect(),
            });

            let offsets: Vec<_> = offsets.collect();
            let written = self.brokers.relayed(async |relay| write_offsets(relay, &offsets).await).await?;
            written.map_err(|error| error_of("offsets", &status(&error)))?;
        }

        self.brokers.timeout = timeout;
        Ok(())
    }

    async fn write_users(&mut self, validate_only: bool) -> Result<(), ClientError> {
        for users in self.plan.missing.users.chunks(PAGE) {
            let credentials = users.iter().filter_map(UserEntry::credential).collect();
            self.admin.renew();
            self.admin
                .call("users", RestoreCredentialsRequest { credentials, validate_only, ..Default::default() })
                .await?;
        }
        Ok(())
    }

    async fn write_quotas(&mut self, validate_only: bool) -> Result<(), ClientError> {
        let mut entities = BTreeMap::<_, Vec<_>>::new();
        for (entity, key, value) in self.plan.missing.quotas.iter().filter_map(QuotaEntry::quota) {
            entities.entry(entity).or_default().push((key, Some(value)));
        }
        quotas::alter_all(&mut self.brokers, &Vec::from_iter(entities), validate_only).await
    }

    async fn write_acls(&mut self, validate_only: bool) -> Result<(), ClientError> {
        let bindings: Vec<_> = self.plan.missing.acls.iter().filter_map(AclEntry::binding).collect();
        if bindings.is_empty() {
            Ok(())
        } else if validate_only {
            // CreateAcls has no dry run. Listing the ACLs at least fails if the cluster has no authorizer.
            acls::list(&mut self.brokers).await?;
            if self.allows_lockout { Ok(()) } else { acls::check_lockout(&mut self.brokers, &bindings).await }
        } else {
            acls::create(&mut self.brokers, &bindings).await
        }
    }
}
