//! The members of the quorum, and the addresses at which this controller calls them.
//!
//! An address in `controller.quorum.voters` takes precedence over a member's registered one, because it may name a
//! route that only this machine has. That no longer applies once the member has moved: its addresses are then tried in
//! turn until one responds. Messages name their receiver, so an address that another controller has taken over does no
//! harm.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use odradek_common::ControllerId;
use odradek_common::config::HostPort;
use odradek_common::time::Instant;
use odradek_controller_core::membership::{Announcement, QuorumMember, QuorumMembership};
use odradek_metadata::ControllerRegistration;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;

use super::types::{NodeId, StoredMembership, TypeConfig};
use super::{Raft, convert};

/// If a member does not respond at one address for this long, its next address is tried.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The wait for an address grows by `SILENCE_MAX` after each full round of a member's addresses, up to this many times,
/// because handshakes with a distant member take longer.
const ROUNDS_MAX: u32 = 3;

/// The state of choosing among one member's possible addresses.
#[derive(Default)]
struct MemberRoute {
    /// The address in the member's last announcement, if the membership does not have it yet.
    heard: Option<HostPort>,
    /// The address of the last call.
    current: Option<HostPort>,
    unanswered_since: Option<Instant>,
    /// How often the address has been switched since the last response.
    changes: usize,
    /// True if the member answers at its registered address, and never has at the configured one.
    is_misaddressed: bool,
}

/// The quorum's members, and the address at which this controller calls each of them.
pub struct QuorumRoster {
    own_id: NodeId,
    configured: BTreeMap<NodeId, HostPort>,
    /// Raft's metrics, which hold the membership. Set later, because Raft's network needs the roster before Raft
    /// exists.
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>>,
    /// The route to each member. `prune` removes those of former members.
    routes: Mutex<BTreeMap<NodeId, MemberRoute>>,
}

impl QuorumRoster {
    pub(super) fn new(own_id: NodeId, configured: BTreeMap<NodeId, HostPort>) -> Self {
        Self { own_id, configured, metrics: OnceLock::new(), routes: Mutex::default() }
    }

    pub(super) fn attach(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.server_metrics());
    }

    fn stored(&self) -> Arc<StoredMembership> {
        self.metrics.get().map(|metrics| metrics.borrow_watched().membership_config.clone()).unwrap_or_default()
    }

    /// Returns the latest membership in this controller's log, which is empty if there is no log.
    pub fn membership(&self) -> QuorumMembership {
        convert::membership_to_core(self.stored().membership())
    }

    pub fn member(&self, id: NodeId) -> Option<QuorumMember> {
        self.stored().membership().get_node(&id).cloned()
    }

    pub fn is_voter(&self, id: NodeId) -> bool {
        self.stored().voter_ids().any(|voter| voter == id)
    }

    /// Returns true if there is no voter other than this controller.
    pub fn is_alone(&self) -> bool {
        self.stored().voter_ids().all(|id| id == self.own_id)
    }

    /// Returns the addresses at which a member may be reachable, most likely first.
    pub fn candidates(&self, id: NodeId, member: &QuorumMember) -> Vec<HostPort> {
        let heard = self.routes.lock().get(&id).and_then(|route| route.heard.clone());
        let configured = self.configured.get(&id);
        let known = if member.has_moved {
            [Some(&member.address), member.announced.as_ref(), configured]
        } else {
            [configured.or(Some(&member.address)), None, None]
        };
        let mut candidates: Vec<HostPort> = Vec::new();
        for address in heard.iter().chain(known.into_iter().flatten()) {
            if !candidates.contains(address) {
                candidates.push(address.clone());
            }
        }
        candidates
    }

    /// Returns the address at which this controller would call the sender of an announcement, or `None` if the
    /// announcement states no new directory or address.
    pub fn new_address(&self, announcement: &Announcement) -> Option<HostPort> {
        let member = announcement.new_member(&self.membership())?;
        Some(self.configured.get(&announcement.id).filter(|_| !member.has_moved).cloned().unwrap_or(member.address))
    }

    /// Returns the most likely address of a controller, or `None` if it is neither a member nor configured.
    pub fn address_of(&self, id: NodeId) -> Option<HostPort> {
        match self.member(id) {
            Some(member) => self.candidates(id, &member).into_iter().next(),
            None => self.configured.get(&id).cloned(),
        }
    }

    /// Returns the address of a controller that this one tells to clients and brokers.
    pub fn published_address(&self, id: NodeId) -> Option<HostPort> {
        let is_misaddressed = self.routes.lock().get(&id).is_some_and(|route| route.is_misaddressed);
        if is_misaddressed { self.member(id).map(|member| member.address) } else { self.address_of(id) }
    }

    /// Returns a member's registered address, if a different one in `controller.quorum.voters` is used instead.
    pub fn overridden_address(&self, id: NodeId) -> Option<HostPort> {
        let used = self.address_of(id).filter(|used| self.configured.get(&id) == Some(used))?;
        Some(self.member(id)?.address).filter(|registered| *registered != used)
    }

    pub fn set_misaddressed(&self, id: NodeId, is_misaddressed: bool) {
        self.routes.lock().entry(id).or_default().is_misaddressed = is_misaddressed;
    }

    pub fn has_joined(&self) -> bool {
        self.stored().nodes().next().is_some()
    }

    /// Returns the controllers in `controller.quorum.voters` that are not members, or none if there is no log yet.
    pub fn outsiders(&self) -> BTreeMap<NodeId, HostPort> {
        let members = self.addresses();
        let mut outsiders = self.configured.clone();
        outsiders.retain(|id, _| *id != self.own_id && !members.contains_key(id));
        outsiders
    }

    /// Returns all members with their addresses, or the configured voters if there is no log yet.
    pub fn addresses(&self) -> BTreeMap<NodeId, HostPort> {
        let stored = self.stored();
        let members = stored.nodes().filter_map(|(id, _)| Some((*id, self.address_of(*id)?)));
        Some(members.collect::<BTreeMap<_, _>>())
            .filter(|all| !all.is_empty())
            .unwrap_or_else(|| self.configured.clone())
    }

    /// Like [`Self::addresses`], but without this controller.
    pub fn others(&self) -> BTreeMap<NodeId, HostPort> {
        let mut others = self.addresses();
        others.remove(&self.own_id);
        others
    }

    /// Returns the members in the form in which they are registered in the metadata.
    pub fn registrations(&self) -> Vec<ControllerRegistration> {
        let stored = self.stored();
        let registrations = stored.nodes().filter_map(|(id, member)| {
            // A member that has never announced itself can be moved only by editing `controller.quorum.voters`, so use
            // that address.
            let edited = self.configured.get(id).filter(|_| member.announced.is_none() && !member.has_moved);
            let HostPort { host, port } = edited.unwrap_or(&member.address).clone();
            Some(ControllerRegistration {
                id: ControllerId((*id).try_into().ok()?),
                host,
                port,
                has_moved: member.has_moved,
            })
        });
        registrations.collect()
    }

    /// Records the announced address of a member that has moved. It is used even while there is no leader to register
    /// it.
    pub fn on_announcement(&self, announcement: &Announcement) {
        let Announcement { id, directory, address, .. } = announcement;
        let Some(member) = self.member(*id).filter(|member| member.directory == Some(*directory)) else { return };
        let heard = (member.announced.as_ref() != Some(address)).then(|| address.clone());
        let mut routes = self.routes.lock();
        let route = routes.entry(*id).or_default();
        if heard.is_some() && route.heard != heard {
            *route = MemberRoute::default();
        }
        route.heard = heard;
    }

    /// Returns the address for the next call to a member. Switches to its next address if the current one has not
    /// responded for too long.
    pub(super) fn next_address(&self, id: NodeId, member: &QuorumMember, now: Instant) -> HostPort {
        let candidates = self.candidates(id, member);
        let mut routes = self.routes.lock();
        let route = routes.entry(id).or_default();

        let position = candidates.iter().position(|address| Some(address) == route.current.as_ref());
        let rounds = u32::try_from(route.changes / candidates.len().max(1)).unwrap_or(u32::MAX).min(ROUNDS_MAX);
        let silence_max = SILENCE_MAX * (1 + rounds);
        let is_silent = route.unanswered_since.is_some_and(|since| now.saturating_since(since) > silence_max);

        let next = position.map_or(0, |position| (position + usize::from(is_silent)) % candidates.len());
        route.changes += usize::from(position.is_some_and(|position| position != next));
        if position != Some(next) || route.unanswered_since.is_none() {
            route.unanswered_since = Some(now);
        }
        route.current.insert(candidates.get(next).unwrap_or(&member.address).clone()).clone()
    }

    pub(super) fn on_answer(&self, id: NodeId, address: &HostPort) {
        if let Some(route) = self.routes.lock().get_mut(&id).filter(|route| route.current.as_ref() == Some(address)) {
            route.unanswered_since = None;
            route.changes = 0;
        }
    }

    /// Drops the routes of former members, and announced addresses that the membership now contains.
    pub fn prune(&self) {
        let stored = self.stored();
        self.routes.lock().retain(|id, route| {
            let member = stored.membership().get_node(id);
            route.heard.take_if(|heard| member.is_some_and(|member| member.announced.as_ref() == Some(heard)));
            member.is_some()
        });
    }
}
