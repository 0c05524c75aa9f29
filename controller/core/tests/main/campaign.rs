//! When a controller campaigns.

use std::time::Duration;

use odradek_common::rng::SplitMix64;
use odradek_common::time::Instant;
use odradek_controller_core::campaign::*;

const SECOND: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Instant {
    Instant(0) + Duration::from_millis(millis)
}

fn timer(seed: u64) -> CampaignTimer {
    CampaignTimer::new(SECOND, SECOND, SplitMix64::new(seed), at(0))
}

#[test]
fn a_follower_campaigns_after_the_lease_and_pauses_longer_after_split_votes() {
    for seed in 0..50 {
        let mut timer = timer(seed);
        assert!((at(300)..at(450)).contains(&timer.due()));
        timer.on_leader(at(1_000));
        assert!((at(1_750)..at(1_900)).contains(&timer.due()));
        assert!(at(1_000) + leader_lease(SECOND) < timer.due());
        for least in [300, 600, 1_200, 1_200] {
            timer.on_vote(at(0));
            assert!((at(least)..at(least * 3 / 2)).contains(&timer.due()), "{least}");
        }
    }
}

#[test]
fn of_two_candidates_the_higher_id_yields_and_only_once() {
    let mut lower = timer(1);
    let mut higher = timer(2);
    for (timer, rival_has_lower_id) in [(&mut lower, false), (&mut higher, true)] {
        timer.on_attempt(true, at(800));
        timer.on_rival(rival_has_lower_id, at(950));
    }
    assert!(!lower.has_yielded_since(at(800)) && higher.has_yielded_since(at(800)));
    higher.on_attempt(true, at(1_300));
    higher.on_rival(true, at(1_400));
    assert!(!higher.has_yielded_since(at(1_300)));
}
