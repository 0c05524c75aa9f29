//! Supplies what the core cannot fetch for a forwarded request: secure random numbers for a token's id.

use bytes::Bytes;
use odradek_common::rng::Rng;
use odradek_controller_core::access::Access;
use odradek_controller_core::{Context, ForwardError, ForwardedRequest};
use odradek_wire::ApiKey;

use super::{BatchNotes, DeciderHandle, NotActive};

impl DeciderHandle {
    /// Decides a request that a broker has forwarded. Returns the encoded response, `access` with the authorization
    /// denials added, and the metadata offset that the response reflects.
    ///
    /// # Errors
    /// As [`DeciderHandle::decide`].
    pub async fn forward(
        &self,
        request: ForwardedRequest,
        access: Access,
        notes: BatchNotes,
    ) -> Result<((Result<Bytes, ForwardError>, Access), i64), NotActive> {
        self.decide_noted(move |decider, context| {
            let creates_token = request.api_key == ApiKey::CreateDelegationToken.code();
            let rng: &mut dyn Rng = if creates_token { &mut SecureRng } else { context.rng };
            let mut context = Context { now: context.now, next_offset: context.next_offset, rng, access };
            let decision = decider.forward(&mut context, request);
            (decision.map(|response| (response, context.access)), notes)
        })
        .await
    }
}

/// The operating system's cryptographically secure random number generator.
struct SecureRng;

impl Rng for SecureRng {
    fn next_u64(&mut self) -> u64 {
        u64::from_ne_bytes(odradek_sasl::random_bytes())
    }
}
