//! In any cluster, no move makes a partition less safe or fills a disk, and no single move that would make one safer is missed.

use odradek_metadata::plan::Layout;

use super::*;

/// The number of living replicas that are left after the worst loss of no rack, one rack, two racks, and so on. A broker without a rack
/// fails alone. The first number is also that of the broker failures that take the partition offline.
fn survivors(scene: &Scene, replicas: impl IntoIterator<Item = i32>) -> Vec<usize> {
    let mut by_rack = BTreeMap::<Result<&str, i32>, usize>::new();
    for (id, broker) in replicas.into_iter().map(|id| (id, &scene.brokers[id as usize - 1])) {
        *by_rack.entry(broker.rack.ok_or(id)).or_default() += usize::from(!broker.is_lost);
    }
    let mut counts = Vec::from_iter(by_rack.into_values());
    counts.sort_unstable_by(|a, b| b.cmp(a));
    (0..=scene.brokers.len()).map(|failures| counts.iter().skip(failures).sum()).collect()
}

fn is_as_safe(before: &[usize], after: &[usize]) -> bool {
    before.iter().zip(after).all(|(before, after)| after >= before)
}

fn numbers(ids: &[BrokerId]) -> impl Iterator<Item = i32> {
    ids.iter().map(|id| id.0)
}

/// What a broker's disk holds when all copies are complete, and no old replica has left yet.
fn peak(scene: &Scene, id: i32) -> u64 {
    let has = |one: &ScenePartition| one.replicas.iter().chain(one.target.iter().flatten()).any(|other| *other == id);
    let own: u64 = scene.partitions().filter(|(_, one)| has(one)).map(|(_, one)| one.bytes).sum();
    own + scene.brokers[id as usize - 1].foreign
}

fn limit(scene: &Scene, id: i32) -> u64 {
    scene.brokers[id as usize - 1].total * scene.config.disk_percent / 100
}

/// Tries every move of one replica. A partition waits for a broker that is down and not lost yet, and moves only for a repair meanwhile.
fn safer_move(scene: &Scene) -> Option<String> {
    let broker = |id: i32| &scene.brokers[id as usize - 1];
    for (at, one) in scene.partitions().filter(|(_, one)| one.replicas.iter().any(|id| !broker(*id).is_down)) {
        let before = survivors(scene, one.replicas.iter().copied());
        let is_waiting = one.replicas.iter().any(|id| broker(*id).is_down);
        let may_take = |id: &i32| !broker(*id).is_down && !broker(*id).is_cordoned && !one.replicas.contains(id);
        let targets = (1..=scene.brokers.len() as i32).filter(may_take);
        for to in targets.filter(|id| peak(scene, *id) + one.bytes <= limit(scene, *id)) {
            // Nothing says where a broker without a rack stands.
            let may_leave = |from: &&i32| broker(**from).is_lost || !is_waiting && broker(to).rack.is_some();
            for from in one.replicas.iter().filter(may_leave) {
                let after = survivors(scene, one.replicas.iter().map(|id| if id == from { to } else { *id }));
                if after != before && is_as_safe(&before, &after) {
                    return Some(format!("{at:?} {one:?}: from {from} to {to}"));
                }
            }
        }
    }
    None
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400, rng_seed: RngSeed::Fixed(4), failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn each_move_of_the_balancer_is_safe_and_it_ends_only_when_none_helps(seed in any::<u64>()) {
        let rng = &mut SplitMix64::new(seed);
        let mut scene = any_scene(rng, 6);
        let at_once = 1 + rng.below(20) as usize;
        for round in 0.. {
            let first = scene.round(at_once).first;
            if first.is_empty() && scene.partitions().all(|(_, one)| one.target.is_none()) {
                break;
            }
            prop_assert!(round < 2_000, "the moves do not end: {first:?}");
            scene.start(&first);
            for planned in &first {
                let [before, after] = [&planned.current, &planned.target].map(|ids| survivors(&scene, numbers(ids)));
                prop_assert!(is_as_safe(&before, &after), "{planned:?}: {before:?} became {after:?}");
                for id in planned.adding().map(|id| id.0) {
                    prop_assert!(peak(&scene, id) <= limit(&scene, id), "{planned:?} fills broker {id}");
                }
            }
            scene.finish(|| rng.below(2) == 0);
        }
        prop_assert_eq!(safer_move(&scene), None);
    }

    #[test]
    fn a_plan_is_as_safe_and_its_preview_shows_what_the_disks_will_hold(seed in any::<u64>()) {
        let mut scene = any_scene(&mut SplitMix64::new(seed), 6);
        let before = scene.clone();
        let plan = scene.run();
        for planned in &plan.moves {
            let [before, after] = [&planned.current, &planned.target].map(|ids| survivors(&scene, numbers(ids)));
            prop_assert!(is_as_safe(&before, &after), "{planned:?}: {before:?} became {after:?}");
        }
        prop_assert_eq!(safer_move(&scene), None);
        for id in 1..=scene.brokers.len() as i32 {
            let shown = plan.disks.iter().find(|disk| disk.broker.0 == id);
            let shown = shown.map_or((peak(&before, id), peak(&before, id)), |disk| (disk.used_bytes, disk.resulting_bytes));
            // The size of a partition without a leader is a guess.
            if !scene.brokers[id as usize - 1].is_down {
                prop_assert_eq!(shown, (peak(&before, id), peak(&scene, id)), "broker {}", id);
            }
        }
    }

    #[test]
    fn no_admitted_reassignment_fills_a_disk(seed in any::<u64>()) {
        let rng = &mut SplitMix64::new(seed);
        let mut scene = any_scene(rng, 3);
        scene.brokers.iter_mut().for_each(|broker| (broker.is_down, broker.is_lost) = (false, false));
        let image = scene.image();
        let facts = scene.facts();
        let mut layout = Layout::of(&image, &facts);
        let to = 1 + rng.below(scene.brokers.len() as u64) as i32;
        for (topic, index) in (0..scene.topics.len()).flat_map(|topic| (0..12).map(move |index| (topic, index))) {
            let Some(one) = scene.topics[topic].get(index).filter(|one| !one.replicas.contains(&to)) else { continue };
            let fits = peak(&scene, to) + one.bytes <= scene.brokers[to as usize - 1].total;
            prop_assert_eq!(layout.shortage(at(topic, index), &[BrokerId(to)]).is_none(), fits);
            if fits {
                layout.reassign(at(topic, index), &[BrokerId(to)]);
                scene.topics[topic][index].target = Some(vec![to]);
            }
        }
    }
}
