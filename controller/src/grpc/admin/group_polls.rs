//! Polls the brokers' groups for Watch streams, because groups are not in the metadata log.
//!
//! Brokers decide which groups a caller may see, so a poll acts for its caller. All streams for which the brokers would
//! get the same request share one poll, which ends with the last of them.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odradek_client::relay::Relay;
use odradek_client::relay::groups::list_groups;
use odradek_common::security::Identity;
use odradek_common::time::Instant;
use odradek_node::World;
use odradek_proto::admin::ListGroupsResponse;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::call::RELAY_TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The running polls of one controller. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct GroupPolls(Arc<Mutex<Vec<Weak<GroupPoll>>>>);

struct GroupPoll {
    /// See [`Relay::named_operator`].
    operator: Option<(Identity, IpAddr)>,
    latest: watch::Receiver<PolledGroups>,
}

#[derive(Clone, Default)]
struct PolledGroups {
    /// When the poll began, or `None` before the first result.
    began_at: Option<Instant>,
    /// The same allocation for as long as nothing changes, so that an idle stream compares only a pointer.
    listed: Arc<ListGroupsResponse>,
}

/// One stream's share in a poll.
pub(super) struct GroupSubscription {
    _poll: Arc<GroupPoll>,
    latest: watch::Receiver<PolledGroups>,
    /// An earlier list is ignored, because it may lack a group that the caller created before it opened the stream.
    since: Instant,
    seen: Option<Arc<ListGroupsResponse>>,
}

impl GroupPolls {
    /// Joins the poll that acts like `relay`, or starts one with it.
    pub fn subscribe(&self, world: &World, relay: Relay) -> GroupSubscription {
        let operator = relay.named_operator().map(|rights| (rights.identity.clone(), rights.address));
        let since = world.instant();
        let mut polls = self.0.lock();
        polls.retain(|poll| poll.strong_count() > 0);
        let running = polls.iter().filter_map(Weak::upgrade).find(|poll| poll.operator == operator);
        let poll = running.unwrap_or_else(|| {
            let (sender, latest) = watch::channel(PolledGroups::default());
            let poll = Arc::new(GroupPoll { operator, latest });
            polls.push(Arc::downgrade(&poll));
            world.spawn("groups for Watch", poll_groups(world.clone(), relay, sender));
            poll
        });
        GroupSubscription { latest: poll.latest.clone(), _poll: poll, since, seen: None }
    }
}

impl GroupSubscription {
    /// Waits for a list that differs from the last one returned. Returns `None` if the poll's task has stopped.
    pub async fn changed(&mut self) -> Option<Arc<ListGroupsResponse>> {
        let Self { latest, since, seen, .. } = self;
        let is_new = |polled: &PolledGroups| {
            polled.began_at >= Some(*since) && !seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &polled.listed))
        };
        let listed = latest.wait_for(is_new).await.ok()?.listed.clone();
        *seen = Some(listed.clone());
        Some(listed)
    }
}

/// The relay is kept between polls, because each new connection may cost a TLS handshake and authentication.
async fn poll_groups(world: World, mut relay: Relay, sender: watch::Sender<PolledGroups>) {
    let mut last = Arc::<ListGroupsResponse>::default();
    loop {
        world.sleep(POLL_INTERVAL).await;
        if sender.is_closed() {
            return;
        }
        let began_at = Some(world.instant());
        relay.renew(RELAY_TIMEOUT);
        if let Ok(listed) = list_groups(&relay, Default::default()).await {
            if listed != *last {
                last = Arc::new(listed);
            }
            sender.send_replace(PolledGroups { began_at, listed: last.clone() });
        }
    }
}
