//! Reads what a mirror copies besides records and offsets: the source's topics with their configs, the configs of
//! its groups, its ACLs and its quotas.
//!
//! What cannot be read is treated as unknown, never as absent. One broker's metadata may be stale, so a topic counts as
//! deleted or recreated only if all live brokers report that twice.

mod configs;
mod group_configs;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odradek_client::error::{ClientError, ErrorKind};
use odradek_client::kafka::{AttemptFailure, BrokerClient};
use odradek_client::relay::Relay;
use odradek_common::{ApiError, ErrorCode, LeaderEpoch, TopicId};
use odradek_controller_core::mirrors::{
    MirrorFinding, MirrorFindingKind, SourceAccess, SourceGroupConfigs, SourceTopic,
};
use odradek_metadata::mirrors::{Mirror, MirrorStopKind, MirroredState, is_pattern, matches_pattern};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_metadata::{Image, Topic};
use odradek_operations::cluster::{acls, quotas};
use odradek_proto::admin::MirrorRemark;
use odradek_wire::metadata_request::MetadataRequestTopic;
use odradek_wire::metadata_response::MetadataResponseTopic;
use odradek_wire::{ApiKey, ApiVersionsRequest, MetadataRequest, MetadataResponse};

use super::remarks::{MirrorRemarks, on_topic, remark};

/// The delay between the two checks that a topic is gone, which gives the source's brokers time to learn of it.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The range of Metadata versions to use. Version 4 is the first that can disable automatic topic creation.
const METADATA: (i16, i16) = (4, 12);

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("the source does not answer ({0})")]
    Silent(String),
    #[error("the source refuses the mirror: {0}")]
    Refused(String),
    #[error("the source lacks requests that a mirror needs: {0}")]
    Unsupported(String),
    #[error("the source is another cluster now: its addresses lead to {found}, and the mirror copies {expected}")]
    OtherCluster { found: String, expected: Arc<str> },
}

impl From<ClientError> for SourceError {
    fn from(error: ClientError) -> Self {
        match error.kind {
            // Replace the client's message, whose advice would be about the wrong cluster.
            ErrorKind::Unreachable => Self::Silent("a request has timed out".to_owned()),
            _ => Self::Refused(error.message),
        }
    }
}

/// Never passes on the source's error code, which a client would take to be about this cluster.
impl From<SourceError> for ApiError {
    fn from(error: SourceError) -> Self {
        Self::new(ErrorCode::InvalidRequest, format!("{error}; {}", error.remedy()))
    }
}

impl SourceError {
    pub(super) fn remedy(&self) -> &'static str {
        match self {
            Self::Silent(_) => "check that it runs, and that this cluster's controllers and brokers reach its brokers",
            Self::Refused(_) => "check the source's listener and user, and the settings in --source-config",
            Self::Unsupported(_) => "upgrade it; Kafka has them from 2.4 on at the latest",
            Self::OtherCluster { .. } => "check the addresses in --source",
        }
    }
}

/// The source's topics, group configs, ACLs and quotas, as read in one pass.
#[derive(Default)]
pub(super) struct SourceState {
    /// The topics to follow, ordered by name: those in the `Mirroring` state, and selected ones that the mirror does
    /// not own yet. A topic that the source reports with an error, or seems to have lost, is left out. So is a new
    /// topic whose configs cannot be read.
    pub topics: Vec<SourceTopic>,
    /// A finding for each topic in the `Mirroring` state whose deletion or recreation the source has confirmed.
    pub losses: Vec<MirrorFinding>,
    pub group_configs: SourceGroupConfigs,
    pub access: SourceAccess,
    pub remarks: MirrorRemarks,
}

pub struct SourceReader<'a> {
    pub client: &'a mut BrokerClient,
    pub mirror: &'a Mirror,
}

impl SourceReader<'_> {
    /// Returns the ID of the cluster at the mirror's addresses. Fails if the mirror already has a different source
    /// cluster ID.
    pub async fn identify(&mut self) -> Result<Arc<str>, SourceError> {
        let id = self.metadata(Some(&[])).await?.cluster_id.filter(|id| !id.is_empty());
        versions::check(&self.client.call((0, 0), &ApiVersionsRequest::default()).await?.api_keys)?;
        id.map(|id| id.as_str().into()).ok_or_else(|| SourceError::Refused("it has no cluster id".to_owned()))
    }

    pub(super) async fn read(&mut self, local: &Relay) -> Result<SourceState, SourceError> {
        let mut state = SourceState::default();
        // Take the local image first, so that it has no topic that the source created after its Metadata response.
        let image = local.image();
        let metadata = self.metadata(None).await?;
        let doubted = state.select(self.mirror, &image, &metadata);
        configs::read(self.client, local, &mut state).await?;
        state.topics.retain(|topic| topic.configs.is_some() || image.topic_id(&topic.name).is_some());
        self.confirm_losses(doubted, &mut state).await;
        group_configs::read(self.client, self.mirror, &mut state).await?;
        self.read_access(&mut state).await?;
        Ok(state)
    }

    pub(super) async fn read_access(&mut self, state: &mut SourceState) -> Result<(), SourceError> {
        if self.mirror.copies_acls {
            self.read_acls(state).await?;
        }
        if self.mirror.copies_quotas {
            self.read_quotas(state).await?;
        }
        // Check the cluster ID again, because the client may have reconnected since the first check.
        self.metadata(Some(&[])).await.map(drop)
    }

    pub(super) async fn metadata(&mut self, topics: Option<&[&str]>) -> Result<MetadataResponse, SourceError> {
        let known = self.client.addresses.clone();
        let metadata = self.client.refresh_with(topics, false).await.map_err(|failure| match failure {
            AttemptFailure::NoResponse(reason) => SourceError::Silent(reason),
            failure => self.client.error_for("cluster", failure).into(),
        })?;

        let expected = self.mirror.source_cluster_id.clone();
        let found = metadata.cluster_id.as_deref().unwrap_or_default().to_owned();
        let error = if metadata.brokers.is_empty() {
            SourceError::Silent("its broker has no metadata yet".to_owned())
        } else if !expected.is_empty() && found != *expected {
            SourceError::OtherCluster { found, expected }
        } else {
            return Ok(metadata);
        };
        self.client.addresses = known;
        *self.client = self.client.sibling();
        Err(error)
    }

    async fn highest_version(&mut self, key: ApiKey) -> Result<Option<i16>, SourceError> {
        let offered = self.client.call((0, 0), &ApiVersionsRequest::default()).await?.api_keys;
        Ok(offered.iter().find(|api| api.api_key == key.code()).map(|api| api.max_version))
    }

    async fn confirm_losses(&mut self, doubted: Vec<Arc<Topic>>, state: &mut SourceState) {
        if doubted.is_empty() {
            return;
        }

        let mut lost = self.lost_at_all_brokers(&doubted).await;
        if !lost.is_empty() {
            self.client.world.sleep(CONFIRMATION_DELAY).await;
            let again = self.lost_at_all_brokers(&doubted).await;
            lost = again.into_iter().filter(|(id, _)| lost.contains_key(id)).collect();
        }

        for topic in doubted {
            let Some(&kind) = lost.get(&topic.id) else {
                let message = format!("the source no longer shows topic {} to the mirror", topic.name);
                let remedy = "check that all its brokers run, and that it grants DESCRIBE and READ on the topic";
                state.remarks.problems.push(on_topic(&topic.name, remark("topic", message, remedy)));
                continue;
            };
            let detail = match kind {
                MirrorStopKind::TopicDeleted => "it was deleted at the source",
                _ => "it was deleted and created again at the source",
            };
            let kind = MirrorFindingKind::Stop(kind, detail.to_owned());
            state.losses.push(MirrorFinding { topic_id: topic.id, reporter: None, kind });
        }
    }

    /// Returns the topics that all live source brokers report as deleted or recreated. They are requested by name,
    /// which distinguishes a deleted topic from one that the mirror may no longer describe.
    async fn lost_at_all_brokers(&mut self, topics: &[Arc<Topic>]) -> BTreeMap<TopicId, MirrorStopKind> {
        let names =
            topics.iter().map(|topic| MetadataRequestTopic { name: Some((&*topic.name).into()), ..Default::default() });
        let request =
            MetadataRequest { topics: Some(names.collect()), allow_auto_topic_creation: false, ..Default::default() };
        let mut answers = self.client.call_all(CONFIRMATION_TIMEOUT, METADATA, &request).await;
        answers.retain(|_, it| {
            !it.brokers.is_empty() && it.cluster_id.as_deref() == Some(&*self.mirror.source_cluster_id)
        });

        if answers.len() < self.client.addresses.len() {
            return BTreeMap::new();
        }
        let views = Vec::from_iter(answers.values().map(by_name));
        let lost = topics.iter().filter_map(|topic| {
            let kinds = views.iter().map(|view| loss_of(topic, view.get(&*topic.name)?));
            Some((topic.id, kinds.reduce(Option::and)??))
        });
        lost.collect()
    }

    async fn read_acls(&mut self, state: &mut SourceState) -> Result<(), SourceError> {
        match acls::list(self.client).await {
            Ok(acls) => state.access.acls = Some(Vec::from_iter(acls)),
            Err(error) if error.code == Some(ErrorCode::SecurityDisabled) => {}
            Err(error) => state.remarks.problems.push(self.unreadable("ACLs", "DESCRIBE", error)?),
        }
        Ok(())
    }

    async fn read_quotas(&mut self, state: &mut SourceState) -> Result<(), SourceError> {
        if self.highest_version(ApiKey::DescribeClientQuotas).await?.is_none() {
            let message = "quotas are not copied: the source lacks the API that Kafka 2.6 has added for them";
            state.remarks.notes.push(remark("quota", message, "set them with `odradek quota set`"));
            return Ok(());
        }
        match quotas::list(self.client).await {
            Ok(all) => {
                state.access.quotas = Some(all.into_iter().map(|((entity, key), limit)| (entity, key, limit)).collect())
            }
            Err(error) => state.remarks.problems.push(self.unreadable("quotas", "DESCRIBE_CONFIGS", error)?),
        }
        Ok(())
    }

    /// Turns the source's refusal to list ACLs or quotas into a remark, so that it does not block the rest. An
    /// unreachable source is still an error.
    fn unreadable(&self, list: &str, operation: &str, error: ClientError) -> Result<MirrorRemark, SourceError> {
        if error.kind == ErrorKind::Unreachable {
            return Err(error.into());
        }
        let reason = error.code.map_or(error.message, |code| code.name().to_owned());
        let remedy = format!(
            "grant {operation} on the source's cluster, or run `odradek mirror alter {} --no-{}`",
            self.mirror.name,
            list.to_lowercase()
        );
        Ok(remark("source", format!("the source's {list} cannot be read: {reason}"), remedy))
    }
}

impl SourceState {
    /// Selects the topics to follow from the source's `metadata`. Returns the mirrored topics that seem to have been
    /// deleted or recreated there.
    fn select(&mut self, mirror: &Mirror, image: &Image, metadata: &MetadataResponse) -> Vec<Arc<Topic>> {
        let listed = by_name(metadata);
        let own = BTreeMap::from_iter(
            image.topics_of_mirror(mirror.id).map(|(topic, it)| (&*topic.name, (topic, &it.state))),
        );
        let is_doubted = |topic: &Topic| listed.get(&*topic.name).is_none_or(|found| loss_of(topic, found).is_some());

        for (name, found) in &listed {
            let is_followed = match own.get(name) {
                Some((topic, state)) => **state == MirroredState::Mirroring && !is_doubted(topic),
                None => mirror.selects_topic(name) && (!found.is_internal || mirror.topics.has_name(name)),
            };
            let is_wanted = mirror.topics.matches(name) && !mirror.excluded_topics.matches(name);
            if is_wanted && !is_followed && !own.contains_key(name) && !Topic::is_internal_name(name) {
                let message = format!("topic {name} is not copied: patterns skip internal topics, and names with `__`");
                let remedy = "add its full name to --topics if applications use it, or else to --exclude-topics";
                self.remarks.notes.push(on_topic(name, remark("skipped", message, remedy)));
            }
            // Warn that the schemas topic is not selected, unless a mirror copies it or has copied it.
            if *name == SCHEMAS_TOPIC && !is_wanted && image.topic_by_name(name).is_none_or(|it| it.mirror.is_none()) {
                let message =
                    format!("topic {name} is not copied, so records may name schemas that this cluster lacks");
                let remedy = "select it with --topics, or run `odradek schema import` with the source's registry";
                self.remarks.notes.push(on_topic(name, remark("skipped", message, remedy)));
            }
            if is_followed && found.error_code != 0 {
                let message = format!("the source returns {} for topic {name}", ErrorCode::from_code(found.error_code));
                self.remarks.problems.push(on_topic(name, remark("topic", message, "check the topic at the source")));
            } else if is_followed {
                self.topics.push(source_topic(name, found));
            }
        }

        let has_match = |text: &str| {
            let is_known = listed.contains_key(text) || own.contains_key(text);
            is_known || is_pattern(text) && listed.keys().chain(own.keys()).any(|name| matches_pattern(text, name))
        };
        for text in mirror.topics.texts().filter(|text| !has_match(text)) {
            let message = format!("{text} matches no topic that the source shows to the mirror");
            let remedy = "patterns have only * and ?; a topic is copied once it exists and may be described";
            self.remarks.notes.push(on_topic(text, remark("topic", message, remedy)));
        }

        let doubted = own.values().filter(|(topic, state)| **state == MirroredState::Mirroring && is_doubted(topic));
        doubted.map(|(topic, _)| Arc::clone(topic)).collect()
    }
}

pub(super) fn by_name(metadata: &MetadataResponse) -> BTreeMap<&str, &MetadataResponseTopic> {
    metadata.topics.iter().filter_map(|topic| Some((topic.name.as_deref()?, topic))).collect()
}

fn source_topic(name: &str, found: &MetadataResponseTopic) -> SourceTopic {
    // Take the minimum, because a partition that is being reassigned has extra replicas.
    let replicas = found.partitions.iter().map(|partition| partition.replica_nodes.len()).min().unwrap_or(1);
    SourceTopic {
        name: name.to_owned(),
        id: Some(found.topic_id).filter(|id| !id.is_zero()),
        partitions: i32::try_from(found.partitions.len()).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(replicas.max(1)).unwrap_or(i16::MAX),
        leader_epoch: LeaderEpoch(found.partitions.iter().map(|partition| partition.leader_epoch).fold(0, i32::max)),
        configs: None,
    }
}

fn loss_of(topic: &Topic, found: &MetadataResponseTopic) -> Option<MirrorStopKind> {
    loss(topic.mirror.as_ref()?.source_topic_id, topic.partitions().len(), found)
}

/// Returns the kind of loss if one broker's metadata shows that the topic with this ID and partition count was deleted
/// or recreated. Without topic IDs, fewer partitions indicate a recreation.
fn loss(id: Option<TopicId>, partitions: usize, found: &MetadataResponseTopic) -> Option<MirrorStopKind> {
    let is_other = match id {
        Some(id) if !found.topic_id.is_zero() => id != found.topic_id,
        _ => found.partitions.len() < partitions,
    };
    match ErrorCode::from_code(found.error_code) {
        ErrorCode::UnknownTopicOrPartition => Some(MirrorStopKind::TopicDeleted),
        ErrorCode::None if is_other => Some(MirrorStopKind::TopicRecreated),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use MirrorStopKind::{TopicDeleted, TopicRecreated};
    use odradek_common::Uuid;

    use super::*;

    #[test]
    fn neither_a_refusal_nor_a_missing_id_is_a_loss() {
        for (known_id, found_id, partitions, code, expected) in [
            (Some(1), 1, 1, ErrorCode::None, None),
            (Some(1), 2, 2, ErrorCode::None, Some(TopicRecreated)),
            (Some(1), 0, 2, ErrorCode::None, None),
            (None, 2, 3, ErrorCode::None, None),
            (None, 0, 1, ErrorCode::None, Some(TopicRecreated)),
            (Some(1), 0, 0, ErrorCode::UnknownTopicOrPartition, Some(TopicDeleted)),
            (Some(1), 0, 0, ErrorCode::TopicAuthorizationFailed, None),
            (None, 0, 0, ErrorCode::LeaderNotAvailable, None),
        ] {
            let found = MetadataResponseTopic {
                error_code: code.code(),
                topic_id: Uuid([found_id; 16]),
                partitions: vec![Default::default(); partitions],
                ..Default::default()
            };
            assert_eq!(loss(known_id.map(|byte| Uuid([byte; 16])), 2, &found), expected, "{found:?}");
        }
    }
}
