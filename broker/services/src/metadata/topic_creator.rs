//! Asks the controller to create topics: those that a client requests metadata for (`auto.create.topics.enable`), the
//! coordinators' topics, the internal topics of streams groups, dead-letter topics, and the schema registry's topic.
//!
//! As in Kafka, the first Metadata response reports the topic as unknown, and the client finds it when it retries. Only
//! under `odradek dev` does that response wait for the topic, because some clients take a second to retry.
//!
//! For a topic that a client requests, the controller chooses the partition count and replication factor, unless this
//! broker's config file sets them (KAFKA-19655). It chooses an internal topic's replication factor unless some
//! broker's file sets it.
//!
//! A topic is created with its client's permissions and quota. The coordinators' topics, and those that no client has
//! requested, use the broker's.
//!
//! A starting broker delays creations for a few seconds or until it is unfenced, because the controller may have no
//! other broker to assign replicas to.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use odradek_broker_core::group::OFFSETS_TOPIC;
use odradek_broker_core::share_state::SHARE_STATE_TOPIC;
use odradek_broker_core::transaction::TRANSACTIONS_TOPIC;
use odradek_common::config::BrokerConfig;
use odradek_common::{ApiError, ErrorCode};
use odradek_metadata::replication::{DEFAULT_FACTOR_MAX, MIN_INSYNC_REPLICAS};
use odradek_metadata::{ConfigResource, Image};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use odradek_proto::broker::{ForwardRequest, RequestContext as ForwardedContext};
use odradek_wire::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use odradek_wire::create_topics_response::CreateTopicsResponse;
use odradek_wire::{Decoder, Encoder, Message, Request, Str};
use tokio::sync::watch;

use super::{ControllerClient, MetadataCache};

/// The maximum number of concurrent background topic creations. Further topics are created when their clients retry.
const IN_FLIGHT_MAX: usize = 1000;

/// The timeout of a CreateTopics request to the controller.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The longest time that a response waits for topics that are being created in the background.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long after startup a shortage of brokers for an internal topic is not reported, because other brokers may still
/// be starting.
const START_GRACE: Duration = Duration::from_secs(10);
/// Replaces `START_GRACE` in a cluster with several controllers, which is expected to have several brokers.
const START_GRACE_OF_QUORUM: Duration = Duration::from_secs(120);
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(500);

const VERSION: i16 = CreateTopicsRequest::MAX_VERSION;

const TRANSACTIONS_MIN_ISR: &str = "transaction.state.log.min.isr";
const SHARE_STATE_MIN_ISR: &str = "share.coordinator.state.topic.min.isr";

pub struct TopicCreator {
    world: World,
    config: Arc<BrokerConfig>,
    cache: MetadataCache,
    controller: ControllerClient,
    /// The topics that are being created in the background, so that many clients' requests cause only one creation.
    in_creation: watch::Sender<BTreeSet<String>>,
    /// The internal topics that clients have needed, and for which too few brokers are registered.
    blocked: watch::Sender<BTreeSet<String>>,
    /// Whether Metadata and FindCoordinator wait for the topics that they create automatically. In Kafka they do not.
    pub is_awaited: bool,
}

impl TopicCreator {
    pub fn new(
        world: World,
        config: Arc<BrokerConfig>,
        cache: MetadataCache,
        controller: ControllerClient,
        is_awaited: bool,
    ) -> Arc<Self> {
        let (in_creation, blocked) = Default::default();
        Arc::new(Self { world, config, cache, controller, in_creation, blocked, is_awaited })
    }

    /// Waits while this broker is fenced, as it is during startup, for at most four fifths of `timeout`. Does not wait
    /// if an operator has fenced it or it is in controlled shutdown.
    pub async fn wait_while_starting(&self, timeout: Duration) {
        let is_starting = |image: &Image| {
            image
                .broker(self.config.node_id)
                .is_some_and(|own| own.fenced && !own.fenced_by_operator && !own.in_controlled_shutdown)
        };
        if is_starting(&self.cache.image()) {
            let mut images = self.cache.subscribe();
            let serves = async { images.wait_for(|image| !is_starting(image)).await.is_ok() };
            // Leave part of the timeout for the controller's error to reach the client.
            let _ = self.world.timeout(timeout * 4 / 5, serves).await;
        }
    }

    /// Creates topics with the permissions of `client`, or the broker's if that is `None`. Returns one result per
    /// topic, in order. An existing topic is not an error.
    pub async fn create(
        &self,
        client: Option<ForwardedContext>,
        topics: Vec<CreatableTopic>,
    ) -> Vec<Result<(), ApiError>> {
        self.wait_while_starting(TIMEOUT).await;
        let timeout_ms = i32::try_from(TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        let request = CreateTopicsRequest { topics, timeout_ms, ..CreateTopicsRequest::default() };
        let response = match self.ask_controller(client.unwrap_or_else(|| self.own_context()), &request, TIMEOUT).await
        {
            Ok((response, _)) => response,
            Err(error) => return vec![Err(error); request.topics.len()],
        };

        let results: BTreeMap<_, _> = response.topics.iter().map(|result| (result.name.as_str(), result)).collect();
        let result_of = |topic: &CreatableTopic| {
            let result = results.get(topic.name.as_str()).ok_or_else(|| unexpected("the response lacks the topic"))?;
            match ErrorCode::from_code(result.error_code) {
                ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
                code => Err(ApiError::new(code, result.error_message.as_deref().unwrap_or_default())),
            }
        };
        request.topics.iter().map(result_of).collect()
    }

    /// Waits until this broker knows every topic and every leader that the active controller knows now.
    pub async fn catch_up(&self, timeout: Duration) -> Result<(), ApiError> {
        // An empty CreateTopics request changes nothing, and controllers of all releases answer it with their metadata
        // offset.
        let (_, offset) = self.ask_controller(self.own_context(), &CreateTopicsRequest::default(), timeout).await?;
        if self.cache.published_offset() < offset {
            return Err(ApiError::new(ErrorCode::RequestTimedOut, "this broker's metadata lags"));
        }
        Ok(())
    }

    /// Starts to create a topic in the background, unless its creation is already in progress or `IN_FLIGHT_MAX` has
    /// been reached.
    pub fn begin(self: &Arc<Self>, client: Option<ForwardedContext>, name: &str) {
        if !self.in_creation.send_if_modified(|names| names.len() < IN_FLIGHT_MAX && names.insert(name.to_owned())) {
            return;
        }

        let mut sender = client.unwrap_or_else(|| self.own_context());
        sender.is_for_broker |= matches!(name, OFFSETS_TOPIC | TRANSACTIONS_TOPIC | SHARE_STATE_TOPIC);
        let own = self.clone();
        let name = Str::from(name);
        self.world.spawn("create topic", async move {
            let topic = creatable_topic(&own.config, &own.cache.image(), &name);
            let created = own.create(Some(sender.clone()), vec![topic]).await;
            // Throttling is not logged, because the client's retries will create the topic once its quota allows.
            if let [Err(error)] = &created[..]
                && error.code != ErrorCode::ThrottlingQuotaExceeded
            {
                let error = own.too_few_brokers(&name).unwrap_or_else(|| error.to_string());
                tracing::warn!(
                    event = "topic.not_created", recurring = "", grace_ms = 2_000, topic = %name,
                    peer = %sender.client_address, client_id = %sender.client_id, error,
                    remedy = "start enough brokers for its replication factor, or lower that factor",
                    "a topic cannot be created automatically"
                );
            }
            own.in_creation.send_if_modified(|names| names.remove(name.as_str()));
        });
    }

    /// Waits up to `RESPONSE_TIMEOUT` until none of these topics is being created.
    pub async fn wait_for_creation(&self, topics: &[Str]) {
        let mut names = self.in_creation.subscribe();
        let ended =
            async { names.wait_for(|names| !topics.iter().any(|name| names.contains(name.as_str()))).await.is_ok() };
        let _ = self.world.timeout(RESPONSE_TIMEOUT, ended).await;
    }

    /// Returns an explanation if the internal topic's configured replication factor exceeds the number of registered
    /// brokers that are not being decommissioned. In that case, [`Self::report_blocked`] also starts to report it.
    pub fn too_few_brokers(&self, topic: &str) -> Option<String> {
        let explanation = self.shortage(topic)?;
        self.blocked.send_if_modified(|topics| topics.insert(topic.to_owned()));
        Some(format!("{explanation}; start more brokers, or remove this config from the brokers' files"))
    }

    /// Logs an ongoing error, which `odradek status` shows, for each topic that [`Self::too_few_brokers`] found
    /// blocked, until it exists or can be created. Brokers that are down stay registered, so a rolling restart does not
    /// trigger it.
    pub async fn report_blocked(&self) -> Infallible {
        let grace = if self.config.controllers.len() > 1 { START_GRACE_OF_QUORUM } else { START_GRACE };
        let settled_at = self.world.instant() + grace;
        let mut blocked = self.blocked.subscribe();
        loop {
            // This cannot fail, because `self` owns the sender.
            let topics =
                blocked.wait_for(|topics| !topics.is_empty()).await.map(|topics| (*topics).clone()).unwrap_or_default();
            for topic in topics {
                let exists = self.cache.image().topic_by_name(&topic).is_some();
                match self.shortage(&topic) {
                    Some(_) if !exists && self.world.instant() < settled_at => {}
                    Some(cause) if !exists => report_problem!(
                        self.world, ERROR, ProblemKind::TopicTooFewBrokers, ongoing = topic, because cause = cause,
                        remedy = "start more brokers, or remove this config from the brokers' files and restart them",
                        "clients wait for an internal topic"
                    ),
                    _ => {
                        self.world.problems.end(
                            ProblemKind::TopicTooFewBrokers,
                            &topic,
                            "the internal topic has enough brokers",
                        );
                        self.blocked.send_if_modified(|topics| topics.remove(&topic));
                    }
                }
            }
            self.world.sleep(BLOCKED_CHECK_INTERVAL).await;
        }
    }

    fn shortage(&self, topic: &str) -> Option<String> {
        let image = self.cache.image();
        let (config, factor) = image.configured_factor(topic, Some(&self.config))?;
        let brokers = image.brokers().filter(|broker| !broker.decommissioning).count();
        (brokers < usize::try_from(factor).ok()?).then(|| {
            format!("{topic} cannot be created: {config} is {factor}, and the cluster has {brokers} broker(s)")
        })
    }

    fn own_context(&self) -> ForwardedContext {
        let name = format!("broker-{}", self.config.node_id);
        ForwardedContext {
            principal: name.clone(),
            client_id: name,
            is_for_broker: true,
            ..ForwardedContext::default()
        }
    }

    /// Forwards a CreateTopics request to the controller. Returns the response and the metadata offset that it
    /// reflects.
    async fn ask_controller(
        &self,
        sender: ForwardedContext,
        request: &CreateTopicsRequest,
        timeout: Duration,
    ) -> Result<(CreateTopicsResponse, i64), ApiError> {
        let mut body = Encoder::new();
        request.encode(&mut body, VERSION).map_err(unexpected)?;
        let request = ForwardRequest {
            context: Some(sender),
            broker_id: self.config.node_id.0,
            api_key: CreateTopicsRequest::API_KEY.code().into(),
            api_version: VERSION.into(),
            body: body.into_bytes().unwrap_or_default(),
            ..ForwardRequest::default()
        };
        let response = self.controller.forward(request, &self.cache, timeout).await;
        let response = response.map_err(|error| ApiError::new(error.code(), error.to_string()))?;
        let decoded = CreateTopicsResponse::decode(&mut Decoder::new(response.body), VERSION).map_err(unexpected)?;
        Ok((decoded, response.metadata_offset))
    }
}

fn unexpected(error: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::UnknownServerError, error.to_string())
}

fn creatable_topic(config: &BrokerConfig, image: &Image, name: &Str) -> CreatableTopic {
    match name.as_str() {
        OFFSETS_TOPIC => offsets_topic(config, image),
        TRANSACTIONS_TOPIC => transactions_topic(config, image),
        SHARE_STATE_TOPIC => share_state_topic(config, image),
        _ => {
            let defaults = &config.topic_creation;
            let is_written = |name: &str| config.written.contains_key(name);
            CreatableTopic {
                name: name.clone(),
                num_partitions: if is_written("num.partitions") { defaults.partitions_default } else { -1 },
                replication_factor: if is_written("default.replication.factor") {
                    defaults.replication_factor_default
                } else {
                    -1
                },
                ..CreatableTopic::default()
            }
        }
    }
}

/// Returns the replication factor with which to create an internal topic. Unless a file sets it, the controller makes
/// its own choice. It is never -1, which a controller of 0.6.0 would read as its `default.replication.factor`.
pub fn internal_factor(config: &BrokerConfig, image: &Image, topic: &str) -> i16 {
    if let Some((_, factor)) = image.configured_factor(topic, Some(config)) {
        return factor;
    }
    image.brokers().filter(|broker| !broker.decommissioning).count().clamp(1, DEFAULT_FACTOR_MAX) as i16
}

/// Returns the `min.insync.replicas` with which to create an internal topic that does not share the minimum of the
/// users' topics. The first of the configs `own_names` that the file sets wins.
///
/// Otherwise the topic needs no value, unless it would inherit one from the brokers: a cluster that 0.6.0 created has a
/// cluster-wide minimum of 1.
pub fn internal_min_isr(
    config: &BrokerConfig,
    image: &Image,
    topic: &str,
    own_names: &[&str],
) -> Option<CreatableTopicConfig> {
    if let Some(value) = own_names.iter().find_map(|name| config.written.get(*name)) {
        return Some(topic_config(MIN_INSYNC_REPLICAS, value.trim()));
    }
    let inherits = config.written.contains_key(MIN_INSYNC_REPLICAS)
        || image.config(&ConfigResource::cluster(), MIN_INSYNC_REPLICAS).is_some();
    let replicas = usize::from(internal_factor(config, image, topic).unsigned_abs());
    (inherits && replicas >= DEFAULT_FACTOR_MAX).then(|| topic_config(MIN_INSYNC_REPLICAS, "2"))
}

/// Defines `__consumer_offsets` from the `offsets.topic.*` configs.
fn offsets_topic(config: &BrokerConfig, image: &Image) -> CreatableTopic {
    CreatableTopic {
        name: Str::from_static(OFFSETS_TOPIC),
        num_partitions: config.offsets.topic_partitions,
        replication_factor: internal_factor(config, image, OFFSETS_TOPIC),
        configs: vec![
            topic_config("cleanup.policy", "compact"),
            topic_config("compression.type", "producer"),
            topic_config("segment.bytes", config.offsets.topic_segment_bytes.to_string()),
        ],
        ..CreatableTopic::default()
    }
}

/// Defines `__transaction_state` from the `transaction.state.log.*` configs. Unclean leader election is disabled,
/// because a lost record would break transactions.
fn transactions_topic(config: &BrokerConfig, image: &Image) -> CreatableTopic {
    let mut configs = vec![
        topic_config("cleanup.policy", "compact"),
        topic_config("compression.type", "uncompressed"),
        topic_config("segment.bytes", config.transactions.topic_segment_bytes.to_string()),
        topic_config("unclean.leader.election.enable", "false"),
    ];
    configs.extend(internal_min_isr(config, image, TRANSACTIONS_TOPIC, &[TRANSACTIONS_MIN_ISR]));
    CreatableTopic {
        name: Str::from_static(TRANSACTIONS_TOPIC),
        num_partitions: config.transactions.topic_partitions,
        replication_factor: internal_factor(config, image, TRANSACTIONS_TOPIC),
        configs,
        ..CreatableTopic::default()
    }
}

/// Defines `__share_group_state` from the `share.coordinator.state.topic.*` configs. Retention is disabled, because
/// only its coordinators may delete records. Kafka leaves `retention.bytes` at the broker default.
fn share_state_topic(config: &BrokerConfig, image: &Image) -> CreatableTopic {
    let mut configs = vec![
        topic_config("cleanup.policy", "delete"),
        topic_config("compression.type", "producer"),
        topic_config("retention.bytes", "-1"),
        topic_config("retention.ms", "-1"),
        topic_config("segment.bytes", config.share.topic_segment_bytes.to_string()),
    ];
    configs.extend(internal_min_isr(config, image, SHARE_STATE_TOPIC, &[SHARE_STATE_MIN_ISR, TRANSACTIONS_MIN_ISR]));
    CreatableTopic {
        name: Str::from_static(SHARE_STATE_TOPIC),
        num_partitions: config.share.topic_partitions,
        replication_factor: internal_factor(config, image, SHARE_STATE_TOPIC),
        configs,
        ..CreatableTopic::default()
    }
}

pub fn topic_config(name: &str, value: impl Into<Str>) -> CreatableTopicConfig {
    CreatableTopicConfig { name: name.into(), value: Some(value.into()), ..CreatableTopicConfig::default() }
}

#[cfg(test)]
mod tests {
    use odradek_metadata::proto::record::Kind;
    use odradek_metadata::proto::{FeatureRange, Record, RegisterBrokerRecord};
    use odradek_metadata::shared_configs::shared_features;

    use super::*;

    fn config_with(more: &str) -> BrokerConfig {
        let text = format!("node.id=1\ncontroller.quorum.voters=100@a:1\nlisteners=PLAINTEXT://:0\n{more}");
        BrokerConfig::load(&text, "f", &[]).expect("valid").0
    }

    #[test]
    fn internal_topics_get_only_the_replication_that_the_file_asks_for() {
        let share_factor = "offsets.topic.replication.factor=1\nshare.coordinator.state.topic.replication.factor=3";
        for (topic, more, factor, min_isr) in [
            (OFFSETS_TOPIC, "default.replication.factor=2", 1, None),
            (OFFSETS_TOPIC, "offsets.topic.replication.factor=3", 3, None),
            (TRANSACTIONS_TOPIC, "offsets.topic.replication.factor=2", 1, None),
            (TRANSACTIONS_TOPIC, "transaction.state.log.min.isr=1", 1, Some("1")),
            (TRANSACTIONS_TOPIC, "min.insync.replicas=1\ntransaction.state.log.replication.factor=3", 3, Some("2")),
            (SHARE_STATE_TOPIC, "", 1, None),
            (SHARE_STATE_TOPIC, "offsets.topic.replication.factor=2\ntransaction.state.log.min.isr=1", 2, Some("1")),
            (SHARE_STATE_TOPIC, share_factor, 3, None),
        ] {
            let created = creatable_topic(&config_with(more), &Image::new(), &topic.into());
            let found = created.configs.iter().find(|config| config.name.as_str() == MIN_INSYNC_REPLICAS);
            let found = found.and_then(|config| config.value.as_deref());
            assert_eq!((created.replication_factor, found), (factor, min_isr), "{topic}: {more}");
        }
    }

    #[test]
    fn an_internal_topic_is_created_with_a_number_of_replicas_also_when_all_brokers_are_upgraded() {
        let mut image = Image::new();
        for (broker_id, expected) in (1..).zip([1, 2, 3, 3]) {
            let features =
                shared_features(&config_with("")).map(|name| FeatureRange { name, ..Default::default() }).collect();
            let broker =
                RegisterBrokerRecord { broker_id, incarnation_id: vec![7; 16], features, ..Default::default() };
            image.replay(&Record { kind: Some(Kind::RegisterBroker(broker)) }, 1).expect("it fits");
            assert_eq!(image.brokers_with_unknown_configs().count(), 0);
            assert_eq!(internal_factor(&config_with(""), &image, OFFSETS_TOPIC), expected);
        }
    }

    #[test]
    fn the_controllers_choose_what_the_file_leaves_open() {
        for (more, expected) in [
            ("", (-1, -1)),
            ("num.partitions=1", (1, -1)),
            ("default.replication.factor=2", (-1, 2)),
            ("num.partitions=3\ndefault.replication.factor=1", (3, 1)),
        ] {
            let config = config_with(more);
            let topic = creatable_topic(&config, &Image::new(), &"t".into());
            assert_eq!((topic.num_partitions, topic.replication_factor), expected, "{more}");
            assert_eq!(creatable_topic(&config, &Image::new(), &OFFSETS_TOPIC.into()).num_partitions, 50);
        }
    }
}
