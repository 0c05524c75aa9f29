//! Messages that are lost, delayed, held back, or pass in one direction only. A lost message silences its connection,
//! because turmoil does not retransmit. That is harsher than TCP, and Odradek gives up silent connections anyway. Messages
//! of different connections overtake each other all the time, and a client without a response repeats its request.

use std::time::Duration;

use odradek_common::rng::Rng;
use odradek_test_disks::Crash;

use super::crash::all_except;
use super::{ActiveFault, Fault, pick, pick_other};
use crate::cluster::Cluster;

/// Upper bound for the number of lost messages in a thousand.
const LOSS_MAX: u64 = 20;

pub(super) fn start(cluster: &mut Cluster<'_>, fault: Fault, victim: Option<&str>) -> Option<ActiveFault> {
    match fault {
        Fault::LoseMessages => {
            let rate = (1 + cluster.rng.below(LOSS_MAX)) as f64 / 1000.0;
            cluster.note(format_args!("{rate} of the messages between nodes are lost"));
            let pairs = pairs(&cluster.node_names(""));
            pairs.iter().for_each(|(a, b)| cluster.set_loss(a, b, rate));
            Some(ActiveFault::new(Vec::new(), move |cluster| {
                pairs.iter().for_each(|(a, b)| cluster.set_loss(a, b, 0.0));
                cluster.note("no message is lost any more");
            }))
        }
        Fault::LongDelays => {
            let most = Duration::from_millis(50 + cluster.rng.below(1_500));
            cluster.note(format_args!("messages between nodes take up to {most:?}"));
            let pairs = pairs(&cluster.node_names(""));
            delay(cluster, pairs, Duration::from_millis(1), most)
        }
        Fault::SlowLink => {
            let node = pick(cluster, "", victim)?;
            let least = Duration::from_millis(20 + cluster.rng.below(400));
            cluster.note(format_args!("messages of {node} take {least:?} and more"));
            let pairs = all_except(cluster, &node).into_iter().map(|other| (node.clone(), other)).collect();
            delay(cluster, pairs, least, least * 2)
        }
        Fault::PartBrokerAndController => {
            let broker = pick(cluster, "broker-", victim)?;
            let controller = pick_other(cluster, "controller-", "")?;
            part(cluster, vec![(broker, controller)])
        }
        Fault::PartBrokers => among(cluster, "broker-", victim),
        Fault::PartControllers => among(cluster, "controller-", victim),
        Fault::LonelyController => {
            let node = pick(cluster, "controller-", victim)?;
            let others = cluster.node_names("controller-").into_iter().filter(|other| *other != node);
            let pairs = others.map(|other| (node.clone(), other)).collect();
            part(cluster, pairs)
        }
        Fault::PartOneWay => {
            let from = pick(cluster, "", victim)?;
            let to = pick_other(cluster, "", &from)?;
            cluster.part_one_way(&from, &to);
            Some(ActiveFault::new(Vec::new(), move |cluster| cluster.heal(&from, &to)))
        }
        Fault::IsolateNode => {
            let node = pick(cluster, "", victim)?;
            let pairs = all_except(cluster, &node).into_iter().map(|other| (node.clone(), other)).collect();
            part(cluster, pairs)
        }
        Fault::PartHalves => {
            let mut left = Vec::new();
            let mut right = Vec::new();
            for node in cluster.node_names("") {
                if cluster.rng.below(2) == 0 { left.push(node) } else { right.push(node) }
            }
            let across = left.iter().flat_map(|a| right.iter().map(|b| (a.clone(), b.clone())));
            let across = across.collect();
            part(cluster, across)
        }
        Fault::HoldMessages => {
            let a = pick(cluster, "", victim)?;
            let b = pick_other(cluster, "", &a)?;
            cluster.hold(&a, &b);
            Some(ActiveFault::new(Vec::new(), move |cluster| cluster.release(&a, &b)))
        }
        Fault::ClosedPort => {
            let node = pick(cluster, "", victim)?;
            cluster.note(format_args!("nothing arrives at the port of {node}"));
            cluster.sockets(&node).ports.shut();
            Some(ActiveFault::new(vec![node.clone()], move |cluster| {
                cluster.note(format_args!("the port of {node} is open again"));
                cluster.sockets(&node).ports.open();
            }))
        }
        Fault::StaleName => stale_name(cluster, victim),
        _ => None,
    }
}

/// A node restarts, and its former address now belongs to another node of its kind. The nodes' resolvers learn it late.
fn stale_name(cluster: &mut Cluster<'_>, victim: Option<&str>) -> Option<ActiveFault> {
    let node = pick(cluster, "", victim)?;
    let kind = if node.starts_with("broker-") { "broker-" } else { "controller-" };
    let other = pick_other(cluster, kind, &node)?;
    cluster.note(format_args!("the name of {node} leads to {other}"));
    let resolvers = Vec::from_iter(cluster.node_names("").iter().map(|name| cluster.sockets(name)));
    for resolver in &resolvers {
        resolver.stale_names.lock().insert(node.clone(), other.clone());
    }
    cluster.kill(&node, Crash::Process);
    cluster.restart(&node);
    Some(ActiveFault::new(vec![node.clone()], move |cluster| {
        cluster.note(format_args!("the name of {node} is right again"));
        for resolver in &resolvers {
            resolver.stale_names.lock().remove(&node);
        }
    }))
}

/// Drops all messages between the two sites.
pub fn part_sites(cluster: &mut Cluster<'_>) -> ActiveFault {
    cluster.count_fault("part sites");
    part(cluster, cluster.links_between_sites()).expect("it needs no victim")
}

/// Cuts, delays or holds a random half of the links between the two sites, so that brokers and controllers see different sources.
pub fn between_sites(cluster: &mut Cluster<'_>) -> ActiveFault {
    cluster.count_fault("bad links between sites");
    let mut links = cluster.links_between_sites();
    links.retain(|_| cluster.rng.below(2) == 0);
    let begun = match cluster.rng.below(3) {
        0 => part(cluster, links),
        1 => {
            cluster.note("messages between the sites are slow");
            delay(cluster, links, Duration::from_millis(50), Duration::from_millis(1_500))
        }
        _ => {
            links.iter().for_each(|(a, b)| cluster.hold(a, b));
            Some(ActiveFault::new(Vec::new(), move |cluster| links.iter().for_each(|(a, b)| cluster.release(a, b))))
        }
    };
    begun.expect("it needs no victim")
}

fn pairs(names: &[String]) -> Vec<(String, String)> {
    let behind = |at: usize| names.iter().skip(at + 1);
    names.iter().enumerate().flat_map(|(at, a)| behind(at).map(|b| (a.clone(), b.clone()))).collect()
}

fn delay(cluster: &mut Cluster<'_>, pairs: Vec<(String, String)>, min: Duration, max: Duration) -> Option<ActiveFault> {
    pairs.iter().for_each(|(a, b)| cluster.set_latency(a, b, Some((min, max))));
    Some(ActiveFault::new(Vec::new(), move |cluster| {
        pairs.iter().for_each(|(a, b)| cluster.set_latency(a, b, None));
        cluster.note("messages are as quick as ever");
    }))
}

fn among(cluster: &mut Cluster<'_>, prefix: &str, victim: Option<&str>) -> Option<ActiveFault> {
    let a = pick(cluster, prefix, victim)?;
    let b = pick_other(cluster, prefix, &a)?;
    part(cluster, vec![(a, b)])
}

fn part(cluster: &mut Cluster<'_>, pairs: Vec<(String, String)>) -> Option<ActiveFault> {
    pairs.iter().for_each(|(a, b)| cluster.part(a, b));
    Some(ActiveFault::new(Vec::new(), move |cluster| pairs.iter().for_each(|(a, b)| cluster.heal(a, b))))
}
