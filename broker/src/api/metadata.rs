//! Metadata: returns topics by name or ID and the brokers' addresses for the client's listener, and auto-creates
//! missing topics.
//!
//! A large response is built on the blocking pool. If it lists all topics, the part after the brokers and the
//! controller ID is cached for identical requests with the same listener and permissions (`shared_responses`).

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odradek_common::time::Instant;
use odradek_common::topic_name;
use odradek_common::{BrokerId, ErrorCode, PartitionIndex, Uuid};
use odradek_metadata::{BrokerRegistration, Image, PartitionRegistration, Topic};
use odradek_wire::metadata_request::{MetadataRequest, MetadataRequestTopic};
use odradek_wire::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use odradek_wire::{ApiKey, Str, own};

use super::counters::ErrorTally;
use super::dispatch::ClientRequest;
use super::response::{Envelope, encode, encode_around, encode_body};
use super::shared_responses::{ResponseKey, has_many_rows};
use super::{Api, HandlerOutcome, Operation, Part, RequestContext, RequestOutcome, Resource};

/// How long a response waits for the first broker to be unfenced. In a restarting cluster, that takes about 50 ms.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The metadata image as one client sees it, which depends on its request version and listener.
struct ClientView<'a> {
    image: &'a Image,
    listener: &'a str,
    /// True for version 0, which omits replicas that have no endpoint on the client's listener.
    only_reachable: bool,
    /// True from version 6, which distinguishes a leader that lacks the client's listener from a missing leader.
    has_listener_error: bool,
}

impl Api {
    pub(super) fn metadata(
        self: &Arc<Self>,
        client_request: ClientRequest<MetadataRequest>,
        body: Bytes,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let start_deadline = self.world.instant() + START_TIMEOUT;
        if self.incomplete_until(start_deadline).is_none() {
            return self.metadata_now(client_request, body, envelope);
        }
        let api = self.clone();
        HandlerOutcome::waiting(async move {
            let mut published = api.cache.subscribe_published();
            while let Some(until) = api.incomplete_until(start_deadline) {
                tokio::select! {
                    biased;
                    changed = published.changed() => if changed.is_err() { break },
                    () = api.world.clock.sleep_until(until) => {}
                }
            }
            api.metadata_now(client_request, body, envelope).wait().await
        })
    }

    fn metadata_now(
        self: &Arc<Self>,
        client_request: ClientRequest<MetadataRequest>,
        body: Bytes,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let image = self.cache.image();
        let named =
            client_request.body.topics.as_deref().filter(|topics| !topics.is_empty() || client_request.version >= 1);
        let is_large = match named {
            Some(topics) => has_many_rows(topics.iter().map(|topic| match &topic.name {
                Some(name) => image.topic_by_name(name),
                None => image.topic(topic.topic_id),
            })),
            None => has_many_rows(image.topics().map(Some)),
        };

        if !is_large {
            return self.with_few_topics(client_request, &image, envelope);
        }
        if named.is_none() {
            return self.with_all_topics(client_request, body, envelope);
        }

        let api = self.clone();
        let world = self.world.clone();
        let build = move || encode(envelope, &api.describe_topics(&client_request, &api.cache.image()).into());
        HandlerOutcome::waiting(async move { world.spawn_blocking(build).await })
    }

    fn with_few_topics(
        self: &Arc<Self>,
        client_request: ClientRequest<MetadataRequest>,
        image: &Image,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let response = self.describe_topics(&client_request, image);
        let waits = self.topic_creator.is_awaited && client_request.body.allow_auto_topic_creation;
        let unknown = ErrorCode::UnknownTopicOrPartition.code();
        let awaited = response.topics.iter().filter(|topic| waits && topic.error_code == unknown);
        let awaited: Vec<Str> = awaited.filter_map(|topic| topic.name.clone()).collect();
        if awaited.is_empty() {
            return HandlerOutcome::Done(encode(envelope, &response.into()));
        }
        let api = self.clone();
        HandlerOutcome::waiting(async move {
            api.topic_creator.wait_for_creation(&awaited).await;
            encode(envelope, &api.describe_topics(&client_request, &api.cache.image()).into())
        })
    }

    /// Responds with all topics, using the cached encoding of the topic list. The broker list and controller ID are
    /// built per request, because dead brokers are listed only for a while and the controller ID is chosen at random.
    fn with_all_topics(
        self: &Arc<Self>,
        client_request: ClientRequest<MetadataRequest>,
        body: Bytes,
        envelope: Envelope,
    ) -> HandlerOutcome<RequestOutcome> {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let listener = context.listener.clone();
        let audience = self.authorizer.audience(&context);
        let key = ResponseKey { api_key: envelope.api_key, version, body, listener, audience };
        let builder_context = context.clone();
        let request = Arc::new(request);
        let api = self.clone();
        let own_request = request.clone();

        let topics = self.shared_response(key, move |api, image| {
            let response = api.all_topics_response(&builder_context, version, &request, image);
            let all = encode_body(&response, version)?;
            let errors = ErrorTally::of(&response, version);
            let none = encode_body(&MetadataResponse { topics: Vec::new(), ..response }, version)?;
            Some((all.slice(none.len().checked_sub(end_bytes(version))?..), errors))
        });

        topics.map(move |topics| {
            let image = api.cache.image();
            let response = api.around_topics(&context, &own_request, &image, Vec::new());
            let reply = encode_body(&response, version).zip(topics).and_then(|(mut start, (topics, errors))| {
                start.truncate(start.len().checked_sub(end_bytes(version))?);
                encode_around(envelope, [Part::Bytes(start), Part::Shared(topics)], errors)
            });
            reply.unwrap_or(RequestOutcome::Close)
        })
    }

    /// Returns the time until which a response should be delayed, because a leader has just died or no broker is
    /// unfenced yet. Returns `None` if it can be sent now.
    fn incomplete_until(&self, start_deadline: Instant) -> Option<Instant> {
        let image = self.cache.image();
        let now = self.world.instant();
        let is_starting = image.alive_brokers().next().is_none() && now < start_deadline;
        self.replicas.lost_leaders().wait_deadline(&image, now).or(is_starting.then_some(start_deadline))
    }

    fn describe_topics(
        self: &Arc<Self>,
        client_request: &ClientRequest<MetadataRequest>,
        image: &Image,
    ) -> MetadataResponse {
        let ClientRequest { context, version, body: request, .. } = client_request;
        let version = *version;
        // Versions 10 and 11 have the topic ID field but do not support it, so Kafka rejects the whole request.
        if version < 12
            && let Some(topics) = &request.topics
            && topics.iter().any(|topic| topic.name.is_none() || !topic.topic_id.is_zero())
        {
            let refused = |topic: &MetadataRequestTopic| {
                failed(ErrorCode::InvalidRequest, topic.name.clone().or(Some(Str::default())), topic.topic_id)
            };
            return MetadataResponse {
                topics: topics.iter().map(refused).collect(),
                cluster_id: None,
                controller_id: -1,
                ..MetadataResponse::default()
            };
        }

        let topics = match &request.topics {
            Some(topics) if version >= 1 || !topics.is_empty() => {
                self.named_topics(context, request, &ClientView::new(image, &context.listener, version))
            }
            _ => return self.all_topics_response(context, version, request, image),
        };
        self.around_topics(context, request, image, topics)
    }

    fn all_topics_response(
        &self,
        context: &RequestContext,
        version: i16,
        request: &MetadataRequest,
        image: &Image,
    ) -> MetadataResponse {
        let view = ClientView::new(image, &context.listener, version);
        let topics = image.topics_by_name();
        let visible = topics.filter(|topic| self.allows(context, Operation::Describe, Resource::Topic(&topic.name)));
        let topics = visible.map(|topic| view.topic(topic)).collect();
        self.around_topics(context, request, image, topics)
    }

    /// Builds a response from `topics`, adding the brokers, the controller ID and any requested authorized operations.
    fn around_topics(
        &self,
        context: &RequestContext,
        request: &MetadataRequest,
        image: &Image,
        mut topics: Vec<MetadataResponseTopic>,
    ) -> MetadataResponse {
        if request.include_topic_authorized_operations {
            // As in Kafka, operations are also reported for a missing topic, but not for one that failed authorization.
            let is_hidden =
                |topic: &MetadataResponseTopic| topic.error_code == ErrorCode::TopicAuthorizationFailed.code();
            for topic in topics.iter_mut().filter(|topic| !is_hidden(topic)) {
                let Some(name) = topic.name.as_deref() else { continue };
                topic.topic_authorized_operations = self.authorizer.operations(context, Resource::Topic(name));
            }
        }

        if own::field(&request.unknown_tagged_fields, own::DEFAULT_FACTOR).is_some() {
            for topic in topics.iter_mut().filter(|topic| topic.error_code == ErrorCode::None.code()) {
                let found = topic.name.as_deref().and_then(|name| image.topic_by_name(name));
                if found.is_some_and(|found| image.has_default_factor(found)) {
                    topic.unknown_tagged_fields.push(own::numbers_field(own::DEFAULT_FACTOR, []));
                }
            }
        }

        let mut response = MetadataResponse {
            brokers: brokers(
                image,
                &context.listener,
                &self.replicas.lost_leaders().listed(image, self.world.instant()),
            ),
            cluster_id: Some(self.cluster_id.clone()),
            controller_id: self.some_alive_broker(image),
            topics,
            ..MetadataResponse::default()
        };
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = self.cluster_operations(context);
        }
        response
    }

    fn named_topics(
        self: &Arc<Self>,
        context: &Arc<RequestContext>,
        request: &MetadataRequest,
        view: &ClientView<'_>,
    ) -> Vec<MetadataResponseTopic> {
        let topics = request.topics.as_deref().unwrap_or_default();
        // Duplicates are removed. As in Kafka, all names are ignored if the request contains any topic ID.
        let ids: BTreeSet<Uuid> = topics.iter().map(|topic| topic.topic_id).filter(|id| !id.is_zero()).collect();
        if !ids.is_empty() {
            return ids.into_iter().map(|id| self.by_id(context, id, view)).collect();
        }

        let create = request.allow_auto_topic_creation && self.config.topic_creation.auto_create_enable;
        let may_create = |name: &str| {
            self.allows(context, Operation::Create, Resource::Cluster)
                || self.authorize(context, ApiKey::Metadata, Operation::Create, Resource::Topic(name))
        };
        let mut missing = Vec::new();
        let mut seen = HashSet::with_capacity(topics.len());
        let mut found = Vec::with_capacity(topics.len());
        for name in topics.iter().filter_map(|topic| topic.name.as_ref()).filter(|name| seen.insert(name.as_str())) {
            if !self.authorize(context, ApiKey::Metadata, Operation::Describe, Resource::Topic(name)) {
                found.push(failed(ErrorCode::TopicAuthorizationFailed, Some(name.clone()), Uuid::ZERO));
            } else if let Some(topic) = view.image.topic_by_name(name) {
                found.push(view.topic(topic));
            } else if create && !may_create(name) {
                found.push(missing_topic(ErrorCode::TopicAuthorizationFailed, name));
            } else if !topic_name::is_valid(name) {
                found.push(failed(ErrorCode::InvalidTopicException, Some(name.clone()), Uuid::ZERO));
            } else {
                missing.push(name);
            }
        }

        if let Some(topic) = missing.first().filter(|_| !create) {
            tracing::info!(
                event = "topic.unknown", recurring = "", grace_ms = 3_000, %topic, peer = %context.peer,
                client_id = %context.client_id,
                remedy = "create the topic, or correct its name in the client",
                "clients keep asking for a topic that does not exist"
            );
        }

        for name in missing {
            if create {
                self.topic_creator.begin(Some(self.forwarded_context(context)), name);
            }
            found.push(missing_topic(ErrorCode::UnknownTopicOrPartition, name));
        }
        found
    }

    fn by_id(&self, context: &RequestContext, id: Uuid, view: &ClientView<'_>) -> MetadataResponseTopic {
        match view.image.topic(id) {
            None => failed(ErrorCode::UnknownTopicId, None, id),
            // The topic's name is not revealed to an unauthorized client.
            Some(topic)
                if !self.authorize(context, ApiKey::Metadata, Operation::Describe, Resource::Topic(&topic.name)) =>
            {
                failed(ErrorCode::TopicAuthorizationFailed, None, id)
            }
            Some(topic) => view.topic(topic),
        }
    }
}

fn failed(error: ErrorCode, name: Option<Str>, topic_id: Uuid) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code: error.code(), name, topic_id, ..MetadataResponseTopic::default() }
}

fn missing_topic(error: ErrorCode, name: &Str) -> MetadataResponseTopic {
    MetadataResponseTopic { is_internal: is_internal(name), ..failed(error, Some(name.clone()), Uuid::ZERO) }
}

/// Returns true if `name` is that of one of Kafka's internal topics, whether or not the topic exists.
pub(super) fn is_internal(name: &str) -> bool {
    matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
}

/// Lists the live brokers, and the `dead` ones that clients should still see.
///
/// If no broker is alive, all registered brokers are listed, because the list must not be empty. librdkafka closes the
/// connections to all unlisted brokers, including its bootstrap servers, and would then hang forever.
fn brokers(image: &Image, listener: &str, dead: &[&BrokerRegistration]) -> Vec<MetadataResponseBroker> {
    let is_any_alive = image.alive_brokers().next().is_some();
    let brokers: Vec<&BrokerRegistration> = if is_any_alive {
        image.alive_brokers().map(AsRef::as_ref).chain(dead.iter().copied()).collect()
    } else {
        image.brokers().map(AsRef::as_ref).collect()
    };
    let brokers = brokers.into_iter().filter_map(|broker| Some((broker, broker.endpoint(listener)?)));
    let brokers = brokers.map(|(broker, endpoint)| MetadataResponseBroker {
        node_id: broker.id.0,
        host: endpoint.host.as_str().into(),
        port: endpoint.port.into(),
        rack: broker.rack.as_deref().map(Into::into),
        ..MetadataResponseBroker::default()
    });
    brokers.collect()
}

/// Returns the size of the tail of a Metadata response without topics. It consists of the topic count, the cluster's
/// authorized operations (versions 8 to 10), an error code (from version 13) and the tagged fields (from version 9).
fn end_bytes(version: i16) -> usize {
    match version {
        ..8 => 4,
        8 => 4 + 4,
        9 | 10 => 1 + 4 + 1,
        11 | 12 => 1 + 1,
        13.. => 1 + 2 + 1,
    }
}

impl<'a> ClientView<'a> {
    fn new(image: &'a Image, listener: &'a str, version: i16) -> Self {
        Self { image, listener, only_reachable: version == 0, has_listener_error: version >= 6 }
    }

    fn topic(&self, topic: &Topic) -> MetadataResponseTopic {
        MetadataResponseTopic {
            name: Some(Str::from(&*topic.name)),
            topic_id: topic.id,
            is_internal: topic.is_internal(),
            partitions: topic.partitions().map(|(index, partition)| self.partition(index, partition)).collect(),
            ..MetadataResponseTopic::default()
        }
    }

    fn partition(&self, index: PartitionIndex, partition: &PartitionRegistration) -> MetadataResponsePartition {
        let replicas = self.seen(&partition.replicas);
        let isr = self.seen(&partition.isr);
        let reachable = self.image.endpoint(partition.leader, self.listener).is_some();
        let error = if reachable {
            let hidden = replicas.len() < partition.replicas.len() || isr.len() < partition.isr.len();
            if hidden { ErrorCode::ReplicaNotAvailable } else { ErrorCode::None }
        } else if self.has_listener_error && self.image.broker(partition.leader).is_some() {
            ErrorCode::ListenerNotFound
        } else {
            ErrorCode::LeaderNotAvailable
        };
        MetadataResponsePartition {
            error_code: error.code(),
            partition_index: index.0,
            leader_id: if reachable { partition.leader.0 } else { -1 },
            leader_epoch: partition.leader_epoch.0,
            replica_nodes: replicas,
            isr_nodes: isr,
            offline_replicas: offline_replicas(self.image, partition, self.listener),
            ..MetadataResponsePartition::default()
        }
    }

    fn seen(&self, brokers: &[BrokerId]) -> Vec<i32> {
        let reachable = |id: &&BrokerId| !self.only_reachable || self.image.endpoint(**id, self.listener).is_some();
        brokers.iter().filter(reachable).map(|id| id.0).collect()
    }
}

/// Returns the replicas whose broker is unregistered, is fenced or lacks the listener, or whose log directory has
/// failed.
pub(super) fn offline_replicas(image: &Image, partition: &PartitionRegistration, listener: &str) -> Vec<i32> {
    let online = |id: BrokerId| {
        image.broker(id).is_some_and(|broker| {
            !broker.fenced
                && broker.endpoint(listener).is_some()
                && partition.directory(id).is_none_or(|directory| broker.has_online_directory(directory))
        })
    };
    partition.replicas.iter().filter(|id| !online(**id)).map(|id| id.0).collect()
}

#[cfg(test)]
mod tests {
    use odradek_proto::metadata::record::Kind;
    use odradek_proto::metadata::{Endpoint, Record, RegisterBrokerRecord};

    use super::*;

    /// Brokers 1, 2, … of a cluster, of which these are fenced.
    fn image(fenced: &[bool]) -> Image {
        let mut image = Image::new();
        for (id, fenced) in (1..).zip(fenced) {
            let broker = RegisterBrokerRecord {
                broker_id: id,
                incarnation_id: vec![7; 16],
                fenced: *fenced,
                endpoints: vec![Endpoint {
                    listener: "PLAINTEXT".into(),
                    security_protocol: "PLAINTEXT".into(),
                    host: "a".into(),
                    port: 9092,
                }],
                ..RegisterBrokerRecord::default()
            };
            image.replay(&Record { kind: Some(Kind::RegisterBroker(broker)) }, 0).expect("it fits");
        }
        image
    }

    #[test]
    fn no_response_lists_no_brokers() {
        let listed = |image: &Image| -> Vec<i32> {
            brokers(image, "PLAINTEXT", &[]).iter().map(|broker| broker.node_id).collect()
        };
        assert_eq!(listed(&image(&[true, false, false])), [2, 3]);
        assert_eq!(listed(&image(&[true, true, true])), [1, 2, 3], "all start again");
    }

    /// The shared part of a response begins where `end_bytes` says, at every version.
    #[test]
    fn a_response_is_the_same_in_one_piece_and_in_two() {
        let topic = |name: &str| MetadataResponseTopic {
            name: Some(Str::from(name)),
            partitions: vec![MetadataResponsePartition::default(); 3],
            ..MetadataResponseTopic::default()
        };
        let ours = MetadataResponse {
            brokers: vec![MetadataResponseBroker { node_id: 7, host: "a".into(), ..MetadataResponseBroker::default() }],
            cluster_id: Some("cluster".into()),
            controller_id: 7,
            topics: vec![topic("a"), topic("b")],
            ..MetadataResponse::default()
        };
        let first = MetadataResponse { brokers: Vec::new(), cluster_id: None, controller_id: 3, ..ours.clone() };
        let encoded = |response: &MetadataResponse, version| encode_body(response, version).expect("no records");
        for version in 0..=13 {
            let without = |response: &MetadataResponse| {
                let none = encoded(&MetadataResponse { topics: Vec::new(), ..response.clone() }, version);
                none.slice(..none.len() - end_bytes(version))
            };
            let shared = encoded(&first, version).slice(without(&first).len()..);
            assert_eq!([without(&ours), shared].concat(), encoded(&ours, version), "version {version}");
        }
    }
}
