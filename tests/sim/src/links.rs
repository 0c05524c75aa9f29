//! The links between the nodes of a run: their distance, their rate, and the resets of their connections. They last for the whole
//! run, and faults come on top. Clients are near all nodes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use odradek_common::rng::{Rng, SplitMix64};

/// No connection is reset before this age, so that the handshakes of a far one can end.
const LIFETIME_MIN: Duration = Duration::from_secs(5);

/// See the module. The default is a local network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeLinks {
    /// Between a far node and any other.
    pub round_trip: Duration,
    /// Only the nodes whose names end in an odd digit are near each other. Otherwise all are far.
    pub has_near_nodes: bool,
    /// For each connection and direction.
    pub bytes_per_second: Option<u64>,
    /// Each end resets its connection at a random age up to this one.
    pub lifetime_max: Option<Duration>,
}

impl NodeLinks {
    /// Half of all runs have a local network.
    pub fn drawn(scenario: &str, seed: u64) -> Self {
        let mut rng =
            SplitMix64::new(scenario.bytes().fold(seed, |seed, byte| seed.wrapping_mul(31) ^ u64::from(byte)));
        if rng.below(2) == 0 {
            return Self::default();
        }
        Self {
            round_trip: Duration::from_millis([20, 60, 150, 300][rng.below(4) as usize]),
            has_near_nodes: rng.below(2) == 0,
            bytes_per_second: [None, Some(1 << 20), Some(10 << 20)][rng.below(3) as usize],
            lifetime_max: (rng.below(3) == 0).then_some(Duration::from_secs(120)),
        }
    }

    /// The time that a message between two nodes takes beyond the usual one.
    pub fn delay(&self, a: &str, b: &str) -> Duration {
        let is_near = |name: &str| self.has_near_nodes && name.ends_with(['1', '3', '5', '7', '9']);
        if is_near(a) && is_near(b) { Duration::ZERO } else { self.round_trip / 2 }
    }
}

impl fmt::Display for NodeLinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { round_trip, has_near_nodes, bytes_per_second, lifetime_max } = self;
        let who = if *has_near_nodes { "even" } else { "all" };
        write!(
            f,
            "{who} nodes are {round_trip:?} away; bytes per second: {bytes_per_second:?}; resets within {lifetime_max:?}"
        )
    }
}

struct LinkState {
    links: NodeLinks,
    nodes: BTreeSet<IpAddr>,
    rng: SplitMix64,
}

thread_local! {
    /// A simulation runs in one thread.
    static STATE: RefCell<Option<LinkState>> = const { RefCell::new(None) };
}

/// Sets the links of connections that are opened from now on.
pub(crate) fn set(links: NodeLinks, nodes: BTreeSet<IpAddr>, seed: u64) {
    STATE.set(Some(LinkState { links, nodes, rng: SplitMix64::new(seed) }));
}

pub(crate) fn clear() {
    STATE.set(None);
}

/// The rate and the lifetime of one end of a new connection.
pub(crate) fn of_connection(local: IpAddr, peer: IpAddr) -> (Option<u64>, Option<Duration>) {
    STATE.with_borrow_mut(|state| match state {
        Some(LinkState { links, nodes, rng }) if nodes.contains(&local) && nodes.contains(&peer) => {
            let draw = |most: Duration| LIFETIME_MIN + Duration::from_millis(rng.below(most.as_millis() as u64));
            (links.bytes_per_second, links.lifetime_max.map(draw))
        }
        _ => (None, None),
    })
}
