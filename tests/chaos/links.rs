//! The links between the nodes, which the seed draws for a whole run: their distance, their rate and resets of their connections.

use std::time::Duration;

use odradek_tests::Cluster;
use odradek_tests::faults::{LinkEnd, LinkShape};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::history::History;

const ROUND_TRIPS_MS: [u64; 4] = [20, 60, 150, 300];
const BYTES_PER_SECOND: [Option<u64>; 3] = [None, Some(2 << 20), Some(20 << 20)];
/// In a run with resets, the connections of one link end at about this interval.
const RESET_INTERVAL_SECONDS: f64 = 10.0;

/// Shapes the links, and resets their connections until the run stops. Half of all runs keep a local network.
pub fn run(cluster: &Cluster, history: &History, seed: u64) {
    let mut random = StdRng::seed_from_u64(!seed);
    if history.is_left_out("Distance") || random.random_bool(0.5) {
        return;
    }
    let shape = LinkShape {
        round_trip: Duration::from_millis(*ROUND_TRIPS_MS.choose(&mut random).expect("not empty")),
        bytes_per_second: *BYTES_PER_SECOND.choose(&mut random).expect("not empty"),
    };
    let are_all_far = random.random_bool(0.5);
    for (place, node) in cluster.nodes().iter().enumerate() {
        if are_all_far || random.random_bool(0.3) {
            cluster.network().shape_node(place, shape);
            history.note(format_args!("the links of {} have {shape:?}", node.name));
            history.count(&format!("nodes with {shape:?}"), 1);
        }
    }
    let has_resets = random.random_bool(0.5);
    while has_resets && !history.stops() {
        std::thread::sleep(Duration::from_secs(1));
        let [one, other] = [(); 2].map(|()| random.random_range(0..cluster.nodes().len()));
        if one != other && random.random_bool(1.0 / RESET_INTERVAL_SECONDS) {
            cluster.network().reset(LinkEnd::Node(one), LinkEnd::Node(other));
            history.count("resets of a link", 1);
        }
    }
}
