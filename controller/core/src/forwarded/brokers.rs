//! UnregisterBroker in Kafka's encoding.

use odradek_common::BrokerId;
use odradek_common::security::{Operation, Resource};
use odradek_wire::unregister_broker_request::UnregisterBrokerRequest;
use odradek_wire::unregister_broker_response::UnregisterBrokerResponse;

use crate::decider::{Context, Decider, Decision};

impl Decider {
    pub(super) fn answer_unregister_broker(
        &mut self,
        context: &mut Context<'_>,
        request: UnregisterBrokerRequest,
    ) -> Decision<UnregisterBrokerResponse> {
        let decision = match context.access.authorize(&self.overlay, Operation::Alter, Resource::Cluster) {
            Ok(()) => self.unregister_broker(context, BrokerId(request.broker_id)),
            refusal => self.answer(refusal),
        };
        decision.map(|result| {
            // On success Kafka sends the default message, which is empty.
            result.map_or_else(
                |error| UnregisterBrokerResponse {
                    error_code: error.code.code(),
                    error_message: Some(error.message.into()),
                    ..Default::default()
                },
                |()| Default::default(),
            )
        })
    }
}
