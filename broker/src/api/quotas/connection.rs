//! The quotas of one connection: charges its requests, sets `throttle_time_ms` in its responses, and mutes it (KIP-219).
//!
//! Kafka handles one request of a connection at a time. Here several are in progress, so a produce request is charged when it
//! starts, and mutes the connection before the next one can. Each response states the time for which the connection stays muted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use odradek_common::time::Instant;
use odradek_node::world::{BoxFuture, ReceiveBuffer};
use odradek_wire::ApiKey;

use super::backlog::BacklogLimit;
use super::{ClientLimits, throttle_field};
use crate::api::{Api, Operation, RequestContext, RequestOutcome, Resource};

/// The first version of AddPartitionsToTxn that brokers send.
const ADD_PARTITIONS_BY_BROKERS: i16 = 4;

/// Exists while the metadata has quotas, also if none of them applies to this client.
#[derive(Default)]
pub struct ConnectionQuotas {
    /// The version of the quotas from which `limits` was resolved. `None`: the client has changed since.
    version: Option<u64>,
    limits: Option<Arc<ClientLimits>>,
    busy: BusyTime,
    /// The peer is a node, or has done a cluster action. Its time is not charged, because markers and replication would wait behind it.
    is_of_broker: bool,
    muted_until: Instant,
    /// Completes at `muted_until`, or when the quotas change. `None`: not muted.
    unmute: Option<BoxFuture<()>>,
    backlog: BacklogLimit,
}

/// The time that threads have worked for a connection since it was last charged, in nanoseconds.
#[derive(Default)]
pub struct BusyTime(AtomicU64);

impl BusyTime {
    /// The sum wraps until the matching `stop`.
    pub fn start(&self, now: Instant) {
        self.0.fetch_sub(now.0, Ordering::Relaxed);
    }

    pub fn stop(&self, now: Instant) {
        self.0.fetch_add(now.0, Ordering::Relaxed);
    }

    fn take(&mut self) -> Duration {
        Duration::from_nanos(u64::try_from(std::mem::take(self.0.get_mut()).cast_signed()).unwrap_or(0))
    }
}

impl ConnectionQuotas {
    /// Resolves the limits again if they may have changed. A pause under other limits ends.
    pub(in crate::api) fn refresh(&mut self, api: &Api, context: &RequestContext) {
        if self.version == Some(api.cache.quotas_version()) {
            return;
        }
        let image = api.cache.image();
        let limits = api.quotas.resolve(&image, context, api.world.instant());
        let is_same = match (&self.limits, &limits) {
            (Some(before), Some(after)) => before.has_same_rates(after),
            (before, after) => before.is_none() && after.is_none(),
        };
        if !is_same {
            (self.muted_until, self.unmute) = (Instant::default(), None);
            let produce = limits.as_ref().and_then(|limits| limits.produce.as_ref());
            self.backlog.on_quotas(produce.map(|limit| limit.per_second));
        }
        (self.version, self.limits) = (Some(image.quotas_version()), limits);
    }

    /// The client has another id or principal.
    pub(in crate::api) fn on_client_changed(&mut self) {
        self.version = None;
    }

    pub(in crate::api) fn limits(&self) -> Option<&Arc<ClientLimits>> {
        self.limits.as_ref()
    }

    /// `None`: the time of this connection is not measured.
    pub(in crate::api) fn busy_time(&self) -> Option<&BusyTime> {
        self.limits.as_ref()?.request.as_ref().map(|_| &self.busy)
    }

    /// A handler has ended, or has begun to wait. `bytes` is the size of its request.
    pub(in crate::api) fn on_handled(
        &mut self,
        api: &Api,
        key: ApiKey,
        bytes: usize,
        (started, now): (Instant, Instant),
    ) {
        let Some(limits) = &self.limits else { return };
        if limits.request.is_some() {
            *self.busy.0.get_mut() += now.0.saturating_sub(started.0);
        }
        if let (ApiKey::Produce, Some(limit)) = (key, &limits.produce) {
            self.mute(api, limit.charge(bytes as f64, Duration::MAX, now), now);
        }
    }

    /// A request has its outcome.
    pub(in crate::api) fn on_ready(
        &mut self,
        api: &Api,
        context: &RequestContext,
        (key, version): (ApiKey, i16),
        outcome: &mut RequestOutcome,
        now: Instant,
    ) {
        let busy = self.busy.take();
        let RequestOutcome::Send(response) = outcome else {
            if key == ApiKey::Produce {
                self.backlog.on_produce_without_acks();
            }
            // As in Kafka, the time of a produce request with acks=0 is free.
            return;
        };
        self.is_of_broker = self.is_of_broker
            || response.is_for_follower
            || context.identity.node.is_some()
            || is_cluster_action(api, context, key, version);
        let limit = self.limits.as_ref().and_then(|limits| limits.request.as_ref()).filter(|_| !self.is_of_broker);
        let by_time = limit.map_or(Duration::ZERO, |limit| limit.charge_time(busy, now));
        let by_handler = match key {
            // The controller has charged controller_mutation_rate.
            ApiKey::CreateTopics | ApiKey::DeleteTopics | ApiKey::CreatePartitions => {
                throttle_field::read(&mut response.parts, key, version)
            }
            _ => response.throttle,
        };
        self.mute(api, by_time.max(by_handler), now);
        let left = self.muted_until.saturating_since(now);
        if !left.is_zero() {
            throttle_field::write(&mut response.parts, key, version, left);
            api.quotas.throttle_times.record(key, left);
        }
    }

    fn mute(&mut self, api: &Api, time: Duration, now: Instant) {
        if !time.is_zero() && now + time > self.muted_until {
            self.muted_until = now + time;
            self.unmute = Some(self.end_of_pause(api));
            self.backlog.on_pause(time, now);
        }
    }

    fn end_of_pause(&self, api: &Api) -> BoxFuture<()> {
        let timer = api.world.clock.sleep_until(self.muted_until);
        let mut images = api.cache.subscribe();
        let version = self.version;
        Box::pin(async move {
            tokio::select! {
                biased;
                () = timer => {}
                // The sender lives as long as the `Api` of this connection.
                _ = images.wait_for(|image| Some(image.quotas_version()) != version) => {}
            }
        })
    }

    pub(in crate::api) fn is_muted(&self) -> bool {
        self.unmute.is_some()
    }

    /// A change waits for the end of a pause. The buffer is full by then, so no bytes are on their way when it shrinks.
    pub(in crate::api) fn take_buffer_change(&mut self, now: Instant) -> Option<ReceiveBuffer> {
        if self.is_muted() { None } else { self.backlog.take_change(now) }
    }

    /// Completes when the connection's requests may be read again.
    pub(in crate::api) fn poll_unmuted(
        &mut self,
        cx: &mut Context<'_>,
        api: &Api,
        context: &RequestContext,
    ) -> Poll<()> {
        while let Some(unmute) = &mut self.unmute {
            ready!(unmute.as_mut().poll(cx));
            // The image may be newer than the cache's number for it.
            if self.version != Some(api.cache.image().quotas_version()) {
                self.version = None;
                self.refresh(api, context);
            }
            self.unmute = (api.world.instant() < self.muted_until).then(|| self.end_of_pause(api));
        }
        Poll::Ready(())
    }
}

/// Whether the request is one that only brokers send, from a client that may send it.
fn is_cluster_action(api: &Api, context: &RequestContext, key: ApiKey, version: i16) -> bool {
    let is_of_brokers = match key {
        ApiKey::WriteTxnMarkers
        | ApiKey::InitializeShareGroupState
        | ApiKey::ReadShareGroupState
        | ApiKey::WriteShareGroupState
        | ApiKey::DeleteShareGroupState
        | ApiKey::ReadShareGroupStateSummary => true,
        ApiKey::AddPartitionsToTxn => version >= ADD_PARTITIONS_BY_BROKERS,
        _ => false,
    };
    is_of_brokers && api.allows(context, Operation::ClusterAction, Resource::Cluster)
}
