//! Tracks client instances (KIP-714) and validates their requests, in the same order as Kafka's `ClientMetricsManager`.
//! This module uses no clock and no lock.
//!
//! An instance is soft state, which any request creates. It is removed when it has been idle too long, or when the
//! table is full. A closing connection removes the last instance that it created.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_common::{ErrorCode, Uuid};
use odradek_records::Codec;
use odradek_wire::PushTelemetryRequest;

use super::subscriptions::{ClientSubscriptions, Subscriptions};
use crate::api::RequestContext;

/// The maximum number of tracked client instances, as in Kafka.
pub(super) const INSTANCES_MAX: usize = 16_384;
/// An instance expires after this many push intervals without a request, but never in less than `SILENCE_MIN`.
const SILENT_INTERVALS: u32 = 3;
const SILENCE_MIN: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct ClientInstances {
    by_id: BTreeMap<Uuid, ClientInstance>,
    /// Invariant: one entry for each instance.
    by_expiry: BTreeSet<(Instant, Uuid)>,
    /// The ID of the instance that each open connection created most recently.
    by_connection: BTreeMap<u64, Uuid>,
}

#[derive(Debug)]
pub struct ClientInstance {
    pub subscriptions: ClientSubscriptions,
    pub subscription_id: i32,
    pub expires_at: Instant,
    subscriptions_version: u64,
    /// The time of the request that began the current push interval.
    last_request_at: Option<Instant>,
    /// True if a fetch of the subscription began the current interval. The next push is then not throttled, because
    /// clients send their first push after a random fraction of the interval.
    may_push_early: bool,
    /// True if the last push failed with an error that refetching the subscription fixes, so that fetch is not
    /// throttled.
    may_fetch_early: bool,
    is_terminating: bool,
}

impl ClientInstances {
    pub fn count(&mut self, now: Instant) -> usize {
        self.evict(now, INSTANCES_MAX);
        self.by_id.len()
    }

    /// Returns the instance with this ID, creating it if necessary, and extends its expiry. After any subscription has
    /// changed, the instance is recreated and so is not throttled.
    pub fn touch(
        &mut self,
        id: Uuid,
        context: &RequestContext,
        subscriptions: &Subscriptions,
        now: Instant,
    ) -> &mut ClientInstance {
        let known = self.remove(id);
        let known =
            known.filter(|known| known.expires_at > now && known.subscriptions_version >= subscriptions.version);
        self.evict(now, INSTANCES_MAX - 1);
        let mut instance = known.unwrap_or_else(|| {
            self.by_connection.insert(context.connection, id);
            ClientInstance::new(id, subscriptions.of_client(id, context), subscriptions.version)
        });
        instance.expires_at = now + (instance.subscriptions.interval() * SILENT_INTERVALS).max(SILENCE_MIN);
        self.by_expiry.insert((instance.expires_at, id));
        self.by_id.entry(id).or_insert(instance)
    }

    /// Removes the instance of a closed connection, and returns its id.
    pub fn on_disconnect(&mut self, connection: u64) -> Option<Uuid> {
        let id = self.by_connection.remove(&connection)?;
        self.remove(id);
        Some(id)
    }

    fn remove(&mut self, id: Uuid) -> Option<ClientInstance> {
        let instance = self.by_id.remove(&id)?;
        self.by_expiry.remove(&(instance.expires_at, id));
        Some(instance)
    }

    /// Removes the instances that have expired, and then those that expire next, until at most `count_max` are left.
    fn evict(&mut self, now: Instant, count_max: usize) {
        while let Some(&(expires_at, id)) = self.by_expiry.first()
            && (expires_at <= now || self.by_id.len() > count_max)
        {
            self.remove(id);
        }
    }
}

impl ClientInstance {
    fn new(id: Uuid, subscriptions: ClientSubscriptions, subscriptions_version: u64) -> Self {
        Self {
            subscription_id: subscriptions.id(id),
            subscriptions,
            expires_at: Instant::default(),
            subscriptions_version,
            last_request_at: None,
            may_push_early: false,
            may_fetch_early: false,
            is_terminating: false,
        }
    }

    /// Checks a GetTelemetrySubscriptions request.
    pub fn on_fetch(&mut self, now: Instant) -> Result<(), ErrorCode> {
        if self.has_interval_passed(now) {
            (self.last_request_at, self.may_push_early) = (Some(now), true);
        } else if !self.may_fetch_early {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        self.may_fetch_early = false;
        Ok(())
    }

    /// Checks a PushTelemetry request, and returns the codec of its payload.
    pub fn on_push(
        &mut self,
        request: &PushTelemetryRequest,
        bytes_max: usize,
        now: Instant,
    ) -> Result<Codec, ErrorCode> {
        let outcome = self.check_push(request, bytes_max, now);
        self.may_fetch_early =
            matches!(outcome, Err(ErrorCode::UnknownSubscriptionId | ErrorCode::UnsupportedCompressionType));
        // A client whose last push was refused must be able to send it again (KAFKA-20898).
        self.is_terminating |= request.terminating && outcome.is_ok();
        outcome
    }

    fn check_push(
        &mut self,
        request: &PushTelemetryRequest,
        bytes_max: usize,
        now: Instant,
    ) -> Result<Codec, ErrorCode> {
        if self.is_terminating {
            return Err(ErrorCode::InvalidRequest);
        }
        if self.may_push_early || self.has_interval_passed(now) {
            (self.last_request_at, self.may_push_early) = (Some(now), false);
        } else if !request.terminating {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }

        if request.subscription_id != self.subscription_id {
            return Err(ErrorCode::UnknownSubscriptionId);
        }
        let codec = u8::try_from(request.compression_type).ok().and_then(Codec::from_id);
        let codec = codec.ok_or(ErrorCode::UnsupportedCompressionType)?;
        if request.metrics.len() > bytes_max { Err(ErrorCode::TelemetryTooLarge) } else { Ok(codec) }
    }

    fn has_interval_passed(&self, now: Instant) -> bool {
        // Kafka and its clients count whole milliseconds, so a punctual request may be a fraction of one early.
        self.last_request_at.is_none_or(|last| now + Duration::from_millis(1) > last + self.subscriptions.interval())
    }
}
