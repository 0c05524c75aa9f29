//! Keeps a change that the network delays from taking effect after its repetition
//! (`docs/decisions/0046-late-requests.md`).
//!
//! 1. Before a change, the client tells the broker to drop the connection's next request unless it arrives within
//!    [`CHANGE_VALIDITY`].
//! 2. The broker has begun to count by the time it responds, so the client knows when the change expires at the latest.
//!    No clocks are compared.
//! 3. If the change gets no response, the client sends no other one before that time.
//!
//! Kafka and release 0.6.0 ignore the limit.

use std::io;
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_node::World;
use odradek_wire::{ApiKey, ApiVersionsRequest, own};
use parking_lot::Mutex;

use super::client::CHANGES;
use super::{BrokerClient, BrokerConnection};

/// How long a change may take to reach its broker.
pub const CHANGE_VALIDITY: Duration = Duration::from_secs(2);

/// The APIs with which this client changes state that brokers hold, apart from appending records. The heartbeats can
/// remove a member.
const BROKER_CHANGES: [ApiKey; 12] = [
    ApiKey::OffsetCommit,
    ApiKey::OffsetDelete,
    ApiKey::DeleteGroups,
    ApiKey::LeaveGroup,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::StreamsGroupHeartbeat,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::DeleteShareGroupOffsets,
    ApiKey::InitProducerId,
    ApiKey::WriteTxnMarkers,
    ApiKey::DeleteRecords,
    ApiKey::AlterReplicaLogDirs,
];

fn is_limited(key: ApiKey) -> bool {
    CHANGES.contains(&key) || BROKER_CHANGES.contains(&key)
}

/// The time at which all of a client's unanswered changes have expired.
#[derive(Default)]
pub(super) struct LateCopies(Mutex<Instant>);

/// A request that is on its way. A change that is dropped before [`Self::on_response`] counts as unanswered.
pub(super) struct PendingRequest<'a> {
    copies: &'a LateCopies,
    expires_at: Option<Instant>,
}

impl LateCopies {
    /// Waits until a request of this API may be sent.
    pub async fn await_expiry(&self, world: &World, key: ApiKey) {
        let expires_at = *self.0.lock();
        if is_limited(key) && world.instant() < expires_at {
            world.clock.sleep_until(expires_at).await;
        }
    }

    /// Prepares `link` for a request of this API. Before a change, that also sends the client's name, which the history
    /// of metadata changes records.
    pub async fn announce(
        &self,
        world: &World,
        link: &mut BrokerConnection,
        key: ApiKey,
    ) -> io::Result<PendingRequest<'_>> {
        let mut expires_at = None;
        if is_limited(key)
            && let Ok(version) = link.version(ApiKey::ApiVersions, 3, 3)
        {
            let limit = own::numbers_field(own::NEXT_REQUEST_WITHIN, [CHANGE_VALIDITY.as_millis() as i64]);
            let request = ApiVersionsRequest { unknown_tagged_fields: vec![limit], ..BrokerClient::introduction() };
            link.connection.call(version, &request).await?;
            expires_at = Some(world.instant() + CHANGE_VALIDITY);
        }
        Ok(PendingRequest { copies: self, expires_at })
    }
}

impl PendingRequest<'_> {
    pub fn on_response(mut self) {
        self.expires_at = None;
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if let Some(expires_at) = self.expires_at {
            let mut latest = self.copies.0.lock();
            *latest = expires_at.max(*latest);
        }
    }
}
