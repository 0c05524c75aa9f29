//! Limits the number of connections and their creation rate. `max.connections` and `max.connection.creation.rate` apply
//! to the broker or, with a prefix, to one listener. `max.connections.per.ip` and its overrides apply to one address.
//! All are dynamic configs. Per-IP rate quotas are in `address_rates`. Clients also wait, as at `max.connections`, rather
//! than take the file descriptors that the broker needs for itself.
//!
//! A dedicated inter-broker listener is "protected", as in Kafka's `ConnectionQuotas`: the broker-wide limits do not
//! apply to it. If one of its connections exceeds `max.connections`, or that limit is lowered, the least recently used
//! connections of other listeners are closed.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use futures::stream::{FuturesUnordered, StreamExt};
use odradek_common::config::{BrokerConfig, IpOverride, ListenerLimits};
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_node::world::{ServingThreadCount, TaskHandle};
use parking_lot::Mutex;
use tokio::sync::Notify;

use odradek_broker_services::metadata::LiveConfig;

/// The time over which the connection creation rate is averaged, so a burst may use this many seconds' worth of
/// connections. It matches Kafka's default of 11 one-second windows (`quota.window.num`), minus the current one.
const RATE_SECONDS: f64 = 10.0;

/// The value of `max.connection.creation.rate` that means no limit.
const RATE_UNLIMITED: u32 = i32::MAX as u32;

/// Every open Kafka protocol connection, counted by address and listener.
pub(super) struct Connections {
    world: World,
    limits: LiveConfig,
    /// The inter-broker listener, which is exempt from broker-wide limits. `None` if it is the only listener.
    protected: Option<Arc<str>>,
    /// Returns the number of descriptors that the logs need.
    log_files: Box<dyn Fn() -> usize + Send + Sync>,
    open: Mutex<OpenConnections>,
    closed: Notify,
}

#[derive(Default)]
struct OpenConnections {
    next_id: u64,
    per_ip: HashMap<IpAddr, usize>,
    per_listener: HashMap<Arc<str>, usize>,
    all: HashMap<u64, ConnectionEntry>,
    /// The limits of `max.connections.per.ip.overrides`, by resolved address.
    overrides: HashMap<IpAddr, usize>,
    broker_rate: ConnectionRate,
    listener_rates: HashMap<Arc<str>, ConnectionRate>,
    stopped: bool,
}

struct ConnectionEntry {
    listener: Arc<str>,
    activity: ConnectionActivity,
    task: Option<TaskHandle>,
    /// Whether its task was aborted and has not ended yet.
    is_ending: bool,
}

/// A connection's activity, shared with other tasks. Each is padded to avoid false sharing, because the acceptor
/// allocates them all on one thread.
#[derive(Clone, Default, Debug)]
pub(super) struct ConnectionActivity(Arc<CachePadded<ActivityCell>>);

#[derive(Default, Debug)]
struct ActivityCell {
    /// The start of the latest request, or else of the connection, in nanoseconds of the monotonic clock.
    last_request: AtomicU64,
    is_client: AtomicBool,
}

impl ConnectionActivity {
    pub fn record(&self, now: Instant) {
        self.0.last_request.store(now.0, Ordering::Relaxed);
    }

    /// Marks the peer as a client, after its first request has shown that it is not a broker.
    pub fn mark_as_client(&self) {
        self.0.is_client.store(true, Ordering::Relaxed);
    }
}

/// A token bucket that limits new connections per second.
#[derive(Default)]
struct ConnectionRate {
    /// The time of the last refill and the tokens left since then, or `None` if the bucket is full.
    filled: Option<(Instant, f64)>,
}

impl ConnectionRate {
    /// Refills the bucket, and returns the time until a token is available, at most `WAIT_MAX`.
    fn wait(&mut self, per_second: u32, now: Instant) -> Duration {
        if per_second >= RATE_UNLIMITED {
            return Duration::ZERO;
        }
        let per_second = f64::from(per_second);
        let full = (per_second * RATE_SECONDS).max(1.0);
        let (before, left) = self.filled.unwrap_or((now, full));
        let left = (left + per_second * now.saturating_since(before).as_secs_f64()).min(full);
        self.filled = Some((now, left));
        if left >= 1.0 {
            return Duration::ZERO;
        }
        // A rate of 0 never yields a token, so the caller checks again after `WAIT_MAX`.
        Duration::try_from_secs_f64((1.0 - left) / per_second).unwrap_or(Duration::MAX).min(WAIT_MAX)
    }

    fn take(&mut self) {
        if let Some((_, left)) = &mut self.filled {
            *left -= 1.0;
        }
    }
}

/// How often the host names in `max.connections.per.ip.overrides` are resolved again. It is short so that the log does
/// not report a persistent failure as ended between two attempts.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// The longest wait before the limits are checked again.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How often a full listener checks whether the limit of descriptors has been raised.
const FULL_INTERVAL: Duration = Duration::from_secs(1);

/// The descriptors for the threads of a process, its connections to other nodes, and files other than logs.
const OWN_DESCRIPTORS: usize = 64;

/// The limit that keeps a listener from accepting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReachedLimit {
    /// `max.connections` is reached until a connection closes.
    Connections,
    /// `max.connection.creation.rate` is exceeded for this long.
    Rate(Duration),
}

/// A guard that counts a connection against the limits until it is dropped.
pub(super) struct ConnectionSlot {
    connections: Arc<Connections>,
    address: IpAddr,
    listener: Arc<str>,
    pub activity: ConnectionActivity,
    pub id: u64,
}

impl Connections {
    /// Creates the tracker. `listeners` names all listeners. The inter-broker listener is exempt from broker-wide
    /// limits, unless it is the only one.
    pub fn new(
        world: World,
        limits: LiveConfig,
        listeners: &[Arc<str>],
        log_files: impl Fn() -> usize + Send + Sync + 'static,
    ) -> Arc<Self> {
        let inter_broker = &limits.file().inter_broker_listener;
        let protected = listeners.iter().find(|name| ***name == **inter_broker && listeners.len() > 1).cloned();
        Arc::new(Self {
            world,
            limits,
            protected,
            log_files: Box::new(log_files),
            open: Mutex::default(),
            closed: Notify::new(),
        })
    }

    /// Applies config changes for as long as the broker runs: resolves the hosts of per-IP overrides, closes excess
    /// connections, and sets the number of threads that serve connections.
    pub async fn follow(self: Arc<Self>) {
        let mut limits = self.limits.subscribe();
        let mut known = HashMap::new();
        loop {
            let config = limits.borrow_and_update().clone();
            let overrides = &config.network.connections_per_ip_overrides;
            known.retain(|host, _| overrides.iter().any(|limit| limit.host == *host));
            self.apply_overrides(overrides, &known);
            self.end_excess(&config);
            self.world.tasks.set_serving_threads(ServingThreadCount::of(&config.network, self.world.cores()));
            tokio::select! {
                biased;
                changed = limits.changed() => if changed.is_err() { return },
                () = self.follow_names(overrides, &mut known) => {}
            }
        }
    }

    /// Periodically resolves the hosts of per-IP overrides. The lookups run concurrently, so one that hangs delays no
    /// other. Never returns.
    async fn follow_names(&self, overrides: &[IpOverride], known: &mut HashMap<String, Vec<IpAddr>>) {
        let resolve_after = |host: String, pause: Duration| async move {
            if !pause.is_zero() {
                self.world.sleep(pause).await;
            }
            (self.world.net.resolve(&host).await, host)
        };
        let mut lookups = FuturesUnordered::from_iter(
            overrides.iter().map(|limit| resolve_after(limit.host.clone(), Duration::ZERO)),
        );

        while let Some((found, host)) = lookups.next().await {
            let addresses = found.unwrap_or_else(|error| {
                tracing::error!(
                    event = "config.ignored", recurring = %host, host, %error,
                    "max.connections.per.ip.overrides names a host without an address"
                );
                Vec::new()
            });
            known.insert(host.clone(), addresses);
            self.apply_overrides(overrides, known);
            if host.parse::<IpAddr>().is_err() {
                lookups.push(resolve_after(host, RESOLVE_INTERVAL));
            }
        }
        std::future::pending().await
    }

    fn apply_overrides(&self, overrides: &[IpOverride], known: &HashMap<String, Vec<IpAddr>>) {
        let each = overrides.iter().flat_map(|limit| {
            let addresses = known.get(&limit.host).into_iter().flatten();
            addresses.map(|address| (address.to_canonical(), limit.connections_max))
        });
        self.open.lock().overrides = each.collect();
    }

    /// Waits until a listener may accept one more connection. Until then clients wait in the kernel's backlog.
    pub async fn wait_for_room(&self, listener: &Arc<str>) {
        let mut limits = self.limits.subscribe();
        loop {
            // Created before the check, so that a connection that closes in between is not missed.
            let closed = self.closed.notified();
            let config = limits.borrow_and_update().clone();
            let wait = match self.reached_limit(listener, &config) {
                None => return,
                Some(ReachedLimit::Connections) => FULL_INTERVAL,
                Some(ReachedLimit::Rate(wait)) => {
                    tracing::warn!(
                        event = "connections.throttled", recurring = %listener,
                        remedy = "find the client that reconnects in a loop, or raise the limit",
                        "the listener {listener} has reached max.connection.creation.rate: new clients wait"
                    );
                    wait
                }
            };
            tokio::select! {
                biased;
                () = closed => {}
                _ = limits.changed() => {}
                () = self.world.sleep(wait) => {}
            }
        }
    }

    /// Returns the listener's connection count if `max.connections` allows it no more, and `None` otherwise.
    pub fn count_if_full(&self, listener: &Arc<str>) -> Option<usize> {
        let config = self.limits.current();
        let open = self.open.lock();
        self.is_full(&open, listener, &config).then(|| open.per_listener.get(listener).copied().unwrap_or(0))
    }

    fn is_full(&self, open: &OpenConnections, listener: &Arc<str>, config: &BrokerConfig) -> bool {
        let of_listener = open.per_listener.get(listener).copied().unwrap_or(0);
        let affordable = self.world.net.descriptors_max().map(|limit| clients_share(limit, (self.log_files)()));
        let of_broker_max = config.network.connections_max.min(affordable.unwrap_or(usize::MAX));
        own_limits(listener, config).connections_max.is_some_and(|max| of_listener >= max)
            || (self.protected.as_ref() != Some(listener) && open.all.len() >= of_broker_max)
    }

    fn reached_limit(&self, listener: &Arc<str>, config: &BrokerConfig) -> Option<ReachedLimit> {
        let own = own_limits(listener, config);
        let mut open = self.open.lock();
        let is_protected = self.protected.as_ref() == Some(listener);
        if self.is_full(&open, listener, config) {
            return Some(ReachedLimit::Connections);
        }
        let now = self.world.instant();
        let by_broker = if is_protected { RATE_UNLIMITED } else { config.network.connections_per_second_max };
        let by_listener = own.connections_per_second_max.unwrap_or(RATE_UNLIMITED);
        let wait = open.broker_rate.wait(by_broker, now);
        let wait = wait.max(open.listener_rates.entry(listener.clone()).or_default().wait(by_listener, now));
        (!wait.is_zero()).then_some(ReachedLimit::Rate(wait))
    }

    /// Registers a new connection. Returns `None` if its IP address has reached its limit, or if the broker is
    /// stopping.
    pub fn open(self: &Arc<Self>, address: IpAddr, listener: &Arc<str>) -> Option<ConnectionSlot> {
        let config = self.limits.current();
        let address = address.to_canonical();
        let mut open = self.open.lock();
        // A connection that is rejected below also counts towards the creation rates.
        if self.protected.as_ref() != Some(listener) {
            open.broker_rate.take();
        }
        if let Some(rate) = open.listener_rates.get_mut(listener) {
            rate.take();
        }

        let per_ip_max = open.overrides.get(&address).copied().unwrap_or(config.network.connections_per_ip_max);
        if open.stopped || open.per_ip.get(&address).copied().unwrap_or(0) >= per_ip_max {
            return None;
        }

        *open.per_ip.entry(address).or_default() += 1;
        *open.per_listener.entry(listener.clone()).or_default() += 1;
        let id = open.next_id;
        open.next_id += 1;
        let activity = ConnectionActivity::default();
        activity.record(self.world.instant());

        let entry =
            ConnectionEntry { listener: listener.clone(), activity: activity.clone(), task: None, is_ending: false };
        open.all.insert(id, entry);
        drop(open);
        self.end_excess(&config);
        Some(ConnectionSlot { connections: self.clone(), address, listener: listener.clone(), activity, id })
    }

    /// Stores the task that serves a connection, which may have ended already.
    pub fn set_task(&self, id: u64, task: TaskHandle) {
        let mut open = self.open.lock();
        if open.stopped {
            task.abort();
        } else if let Some(entry) = open.all.get_mut(&id) {
            entry.task = Some(task);
        }
    }

    /// Closes the least recently used connections above `max.connections`, except those of the protected listener.
    fn end_excess(&self, config: &BrokerConfig) {
        let mut open = self.open.lock();
        let mut excess = open.all.len().saturating_sub(config.network.connections_max);
        if excess == 0 {
            return;
        }

        excess = excess.saturating_sub(open.all.values().filter(|entry| entry.is_ending).count());
        let is_candidate = |entry: &&mut ConnectionEntry| {
            !entry.is_ending && entry.task.is_some() && self.protected.as_ref() != Some(&entry.listener)
        };
        let mut candidates: Vec<&mut ConnectionEntry> = open.all.values_mut().filter(is_candidate).collect();
        candidates.sort_by_key(|entry| entry.activity.0.last_request.load(Ordering::Relaxed));

        let mut ended = Vec::new();
        for entry in candidates.into_iter().take(excess) {
            entry.is_ending = true;
            ended.extend(entry.task.take());
        }
        // An aborted task may drop its slot at once, which takes the lock again.
        drop(open);
        ended.iter().for_each(TaskHandle::abort);
    }

    /// Whether a peer other than a broker has sent a request, and is still connected.
    pub fn has_clients(&self) -> bool {
        self.open.lock().all.values().any(|entry| entry.activity.0.is_client.load(Ordering::Relaxed))
    }

    /// Closes every connection, and each one that is opened later.
    pub fn stop(&self) {
        let mut open = self.open.lock();
        open.stopped = true;
        let tasks: Vec<TaskHandle> = open.all.values_mut().filter_map(|entry| entry.task.take()).collect();
        drop(open);
        tasks.iter().for_each(TaskHandle::abort);
    }
}

/// Returns how many of the process's descriptors its clients may have. No listener uses the last sixteenth.
fn clients_share(limit: usize, log_files: usize) -> usize {
    limit.saturating_sub(log_files + OWN_DESCRIPTORS + limit / 16).max(limit / 4)
}

fn own_limits(listener: &str, config: &BrokerConfig) -> ListenerLimits {
    config.listener_limits.get(listener).copied().unwrap_or_default()
}

/// Decrements a count, and removes it at 0.
fn decrement<K: std::hash::Hash + Eq>(counts: &mut HashMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl ConnectionSlot {
    /// Returns a function that closes this connection, if it is still open then.
    pub fn ender(&self) -> impl FnOnce() + Send + use<> {
        let connections = Arc::downgrade(&self.connections);
        let id = self.id;
        move || {
            let Some(connections) = connections.upgrade() else { return };
            let task = connections.open.lock().all.get_mut(&id).and_then(|entry| {
                entry.is_ending = true;
                entry.task.take()
            });
            task.iter().for_each(TaskHandle::abort);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.all.remove(&self.id);
        decrement(&mut open.per_ip, &self.address);
        decrement(&mut open.per_listener, &self.listener);
        drop(open);
        self.connections.closed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const TWO: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

    fn connections(more: &str) -> (Arc<Connections>, Arc<str>, Arc<str>) {
        let text = format!(
            "node.id=1\ncontroller.quorum.voters=100@a:1\nlisteners=CLIENTS://:1,BROKERS://:2\n\
             listener.security.protocol.map=CLIENTS:PLAINTEXT,BROKERS:PLAINTEXT\ninter.broker.listener.name=BROKERS\n{more}"
        );
        let config = BrokerConfig::load(&text, "f", &[]).expect("valid").0;
        let clients: Arc<str> = "CLIENTS".into();
        let brokers: Arc<str> = "BROKERS".into();
        let live = LiveConfig::new(Arc::new(config));
        let connections = Connections::new(World::real(), live, &[clients.clone(), brokers.clone()], || 0);
        (connections, clients, brokers)
    }

    #[tokio::test]
    async fn limits_of_broker_and_address_hold_until_a_connection_closes() {
        let (connections, clients, brokers) = connections("max.connections=2\nmax.connections.per.ip=1");
        let first = connections.open(ONE, &clients).expect("the first of its address");
        assert!(connections.open(ONE, &clients).is_none());
        let mapped = IpAddr::from([0, 0, 0, 0, 0, 0xffff, 0x7f00, 1]);
        assert!(connections.open(mapped, &clients).is_none(), "the same address in the form of version 6");
        let _second = connections.open(TWO, &clients).expect("another address");
        let mut room = Box::pin(connections.wait_for_room(&clients));
        assert!(futures::poll!(&mut room).is_pending());
        assert!(
            futures::poll!(Box::pin(connections.wait_for_room(&brokers))).is_ready(),
            "the limit does not apply to brokers"
        );
        drop(first);
        assert!(futures::poll!(&mut room).is_ready());
        assert!(connections.open(ONE, &clients).is_some());
    }

    #[tokio::test]
    async fn overrides_apply_to_addresses_and_names() {
        let (connections, clients, _) =
            connections("max.connections.per.ip=0\nmax.connections.per.ip.overrides=127.0.0.2:2,localhost:1");
        tokio::spawn(connections.clone().follow());
        while !connections.open.lock().overrides.contains_key(&ONE) {
            tokio::task::yield_now().await;
        }
        let kept = [connections.open(TWO, &clients), connections.open(TWO, &clients), connections.open(ONE, &clients)];
        assert!(kept.iter().all(Option::is_some));
        assert!(connections.open(TWO, &clients).is_none() && connections.open(ONE, &clients).is_none());
        assert!(connections.open(IpAddr::from([127, 0, 0, 3]), &clients).is_none());
    }

    #[tokio::test]
    async fn a_listener_has_limits_of_its_own_and_brokers_displace_the_most_silent_client() {
        let (connections, clients, brokers) = connections(
            "max.connections=2\nlistener.name.brokers.max.connections=2\nlistener.name.clients.max.connections=5",
        );
        let ended = Arc::new(Mutex::new(Vec::new()));
        let mut kept = Vec::new();
        let mut open = |listener: &Arc<str>, active| {
            let slot = connections.open(ONE, listener).expect("room");
            slot.activity.record(Instant(active));
            let id = slot.id;
            let ended = ended.clone();
            connections.set_task(id, TaskHandle::new(move || ended.lock().push(id)));
            kept.push(slot);
            id
        };
        let _later = open(&clients, 20);
        let earlier = open(&clients, 10);
        open(&brokers, 0);
        assert_eq!(*ended.lock(), [earlier]);
        open(&brokers, 0);
        assert_eq!(ended.lock().len(), 2, "the other client went too");
        assert!(futures::poll!(Box::pin(connections.wait_for_room(&brokers))).is_pending(), "its own limit");
    }

    #[test]
    fn a_rate_allows_the_connections_of_ten_seconds_at_once() {
        let mut rate = ConnectionRate::default();
        let at = |seconds: u64| Instant(seconds * 1_000_000_000);
        for _ in 0..20 {
            assert_eq!(rate.wait(2, at(1)), Duration::ZERO);
            rate.take();
        }
        assert_eq!(rate.wait(2, at(1)), Duration::from_millis(500));
        assert_eq!(rate.wait(2, at(2)), Duration::ZERO);
        assert_eq!(ConnectionRate::default().wait(RATE_UNLIMITED, at(1)), Duration::ZERO);
        let mut none = ConnectionRate::default();
        assert_eq!(none.wait(0, at(1)), Duration::ZERO, "one");
        none.take();
        assert_eq!(none.wait(0, at(100)), WAIT_MAX);
    }
}
