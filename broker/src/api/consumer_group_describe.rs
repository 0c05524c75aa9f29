//! ConsumerGroupDescribe (KIP-848): returns the state, epochs, members and assignments of consumer groups.
//! ShareGroupDescribe and StreamsGroupDescribe share this code through `GroupDescription`.

use std::sync::Arc;

use futures::future::join_all;
use odradek_broker_core::group::{GroupRequest, GroupResponse};
use odradek_common::{ApiError, ErrorCode};
use odradek_wire::consumer_group_describe_response::DescribedGroup;
use odradek_wire::{ApiKey, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, Str};

use super::dispatch::ClientRequest;
use super::repeats::RepeatLimit;
use super::{Api, HandlerOutcome, Operation, RequestContext, Resource};

/// One group in the response of an API that describes groups.
pub(super) trait GroupDescription: Send + Sized + 'static {
    const API: ApiKey;
    const HIDDEN_TOPICS: &'static str =
        "The group has described topic(s) that the client is not authorized to describe.";

    fn is_served(api: &Api) -> bool;

    fn of(response: GroupResponse) -> Option<Self>;

    fn failed(group_id: Str, error_code: i16, error_message: Option<Str>) -> Self;

    /// Returns the topics that the client must be authorized to describe: the assigned ones, or for a streams group
    /// those of its topology. As in Kafka, topics that are only subscribed to are not checked.
    fn topics(&self) -> impl Iterator<Item = &Str>;

    fn set_operations(&mut self, operations: i32);
}

impl Api {
    pub(super) fn consumer_group_describe(
        self: &Arc<Self>,
        client_request: ClientRequest<ConsumerGroupDescribeRequest>,
    ) -> HandlerOutcome<ConsumerGroupDescribeResponse> {
        let ClientRequest { context, body: request, .. } = client_request;
        let ask = |id: &str| GroupRequest::ConsumerDescribe(vec![id.into()]);
        self.describe_each_group(&context, &request.group_ids, request.include_authorized_operations, ask)
            .map(|groups| ConsumerGroupDescribeResponse { groups, ..ConsumerGroupDescribeResponse::default() })
    }

    pub(super) fn describe_each_group<G: GroupDescription>(
        self: &Arc<Self>,
        context: &Arc<RequestContext>,
        ids: &[Str],
        tells_operations: bool,
        request: impl Fn(&str) -> GroupRequest,
    ) -> HandlerOutcome<Vec<G>> {
        let mut repeats = RepeatLimit::new();
        let described = ids.iter().filter(|id| repeats.admits(*id)).map(Str::detached).map(|id| {
            let error = if !G::is_served(self) {
                ErrorCode::UnsupportedVersion
            } else if !self.authorize(context, G::API, Operation::Describe, Resource::Group(&id)) {
                ErrorCode::GroupAuthorizationFailed
            } else if id.is_empty() {
                ErrorCode::InvalidGroupId
            } else {
                let api = self.clone();
                let context = context.clone();
                let asked: HandlerOutcome<_> = self.groups.ask(&id, request(&id)).into();
                return asked.map(move |answer| api.visible_group(&context, id, tells_operations, answer));
            };
            HandlerOutcome::Done(G::failed(id, error.code(), None))
        });
        HandlerOutcome::waiting(join_all(described.map(HandlerOutcome::wait)))
    }

    fn visible_group<G: GroupDescription>(
        &self,
        context: &RequestContext,
        id: Str,
        tells_operations: bool,
        answer: Result<GroupResponse, ApiError>,
    ) -> G {
        let mut group = match answer.map(G::of) {
            Ok(Some(group)) => group,
            Ok(None) => return G::failed(id, ErrorCode::UnknownServerError.code(), None),
            Err(error) => return G::failed(id, error.code.code(), optional_message(&error.message)),
        };
        if !group.topics().all(|topic| self.authorize(context, G::API, Operation::Describe, Resource::Topic(topic))) {
            return G::failed(id, ErrorCode::TopicAuthorizationFailed.code(), Some(G::HIDDEN_TOPICS.into()));
        }
        if tells_operations {
            group.set_operations(self.authorizer.operations(context, Resource::Group(&id)));
        }
        group
    }
}

/// Converts a message to the `ErrorMessage` field, which is null if the message is empty. The message may quote names
/// that a client chose, so it is truncated to the protocol's maximum string length.
pub(super) fn optional_message(message: &str) -> Option<Str> {
    (!message.is_empty()).then(|| message[..message.floor_char_boundary(i16::MAX as usize)].into())
}

impl GroupDescription for DescribedGroup {
    const API: ApiKey = ApiKey::ConsumerGroupDescribe;

    fn is_served(api: &Api) -> bool {
        api.serves_consumer_groups()
    }

    fn of(response: GroupResponse) -> Option<Self> {
        let GroupResponse::ConsumerDescribe(mut groups) = response else { return None };
        groups.pop()
    }

    fn failed(group_id: Str, error_code: i16, error_message: Option<Str>) -> Self {
        Self { group_id, error_code, error_message, ..Self::default() }
    }

    fn topics(&self) -> impl Iterator<Item = &Str> {
        let assignments = self.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
        assignments.flat_map(|assignment| &assignment.topic_partitions).map(|topic| &topic.topic_name)
    }

    fn set_operations(&mut self, operations: i32) {
        if self.error_code == 0 {
            self.authorized_operations = operations;
        }
    }
}
