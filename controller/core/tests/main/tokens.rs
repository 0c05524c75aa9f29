//! Delegation tokens: their times, their removal, and their password's absence from the log.

use std::time::Duration;

use odradek_common::security::{DelegationToken, Identity, Secret, UserGroups};
use odradek_common::time::Timestamp;
use odradek_common::{ErrorCode, Uuid};
use odradek_controller_core::access::Access;
use odradek_controller_core::request_outcomes::{Attempt, Recollection};
use odradek_controller_core::tokens::NewToken;
use odradek_controller_core::{Context, Decider, Decision, ForwardedRequest, Settings};
use odradek_wire::{CreateDelegationTokenRequest, CreateDelegationTokenResponse, Decoder, Message};

use crate::api::encoded;
use crate::clocks::tick_with_clocks;
use crate::cluster::{Cluster, settings};
use crate::security::user;

fn with_key() -> Settings {
    settings(&[
        "delegation.token.secret.key=key",
        "delegation.token.expiry.time.ms=100",
        "delegation.token.max.lifetime.ms=1000",
        "delegation.token.expiry.check.interval.ms=60000",
    ])
}

fn hmac(id: &str) -> Vec<u8> {
    odradek_sasl::token::hmac(&Secret::new("key"), id)
}

/// Takes a decision for a user at a time of the wall clock.
fn run<R>(
    cluster: &mut Cluster,
    (name, now): (&str, i64),
    decide: impl FnOnce(&mut Decider, &mut Context<'_>) -> Decision<R>,
) -> R {
    cluster.run(|decider, context| {
        (context.access, context.now.wall) = (user(name), Timestamp(now));
        decide(decider, context)
    })
}

fn create(cluster: &mut Cluster, now: i64, token: NewToken) -> Result<DelegationToken, ErrorCode> {
    run(cluster, ("alice", now), |decider, context| decider.create_token(context, token))
}

#[test]
fn a_token_lives_within_its_limits() {
    let mut cluster = Cluster::new(with_key());
    for (lifetime_max_ms, expected) in [(-1, (110, 1_010)), (i64::MAX, (110, 1_010)), (50, (60, 60))] {
        let token = create(&mut cluster, 10, NewToken { lifetime_max_ms, ..Default::default() }).expect("created");
        assert_eq!((token.expires_at.0, token.expires_at_max.0), expected);
    }
    let token = create(&mut cluster, 0, NewToken { renewers: vec!["User:bob".into()], ..Default::default() });
    let id = token.expect("created").id;
    let renew = false;
    let expire = true;
    let steps = [
        (("bob", 50), renew, -1, Ok(150)),
        (("alice", 60), renew, 5_000, Ok(160)),
        (("alice", 60), renew, 20, Ok(80)),
        (("admin", 60), renew, 20, Err(ErrorCode::DelegationTokenOwnerMismatch)),
        (("bob", 80), expire, i64::MAX, Ok(1_000)),
        (("bob", 950), renew, 0, Ok(1_000)),
        (("admin", 1_001), renew, 0, Err(ErrorCode::DelegationTokenExpired)),
        (("admin", 1_001), expire, 0, Err(ErrorCode::DelegationTokenOwnerMismatch)),
        (("bob", 1_001), expire, 0, Err(ErrorCode::DelegationTokenExpired)),
        (("bob", 1_002), expire, -1, Ok(1_002)),
        (("bob", 1_003), renew, 0, Err(ErrorCode::DelegationTokenNotFound)),
    ];
    for (number, (caller, expires, period, expected)) in steps.into_iter().enumerate() {
        if number == 2 {
            cluster.change_leader(with_key());
        }
        let decide = if expires { Decider::expire_token } else { Decider::renew_token };
        let moved = run(&mut cluster, caller, |decider, context| decide(decider, context, &hmac(&id), period));
        assert_eq!(moved, expected.map(Timestamp), "step {number}");
        assert_eq!(cluster.records.len(), usize::from(moved.is_ok()));
    }
}

#[test]
fn a_member_of_a_group_can_only_shorten_the_life_of_its_token() {
    let mut cluster = Cluster::new(with_key());
    let id = create(&mut cluster, 0, NewToken::default()).expect("created").id;
    let renew = false;
    let expire = true;
    let steps = [
        ("alice", renew, 50, Err(ErrorCode::DelegationTokenRequestNotAllowed)),
        ("bob", expire, -1, Err(ErrorCode::DelegationTokenOwnerMismatch)),
        ("alice", expire, 500, Ok(100)),
        ("alice", expire, 50, Ok(50)),
        ("alice", expire, -1, Ok(0)),
        ("alice", expire, -1, Err(ErrorCode::DelegationTokenNotFound)),
    ];
    for (number, (name, expires, period, expected)) in steps.into_iter().enumerate() {
        let decide = if expires { Decider::expire_token } else { Decider::renew_token };
        let moved = run(&mut cluster, (name, 0), |decider, context| {
            let member = Identity { groups: UserGroups::of_names(["payments"]), ..Identity::of_user(name) };
            context.access = Access::new(None, member, [127, 0, 0, 1].into());
            decide(decider, context, id.as_bytes(), period)
        });
        assert_eq!(moved, expected.map(Timestamp), "step {number}");
    }
}

#[test]
fn only_the_whole_hmac_finds_a_token() {
    let mut cluster = Cluster::new(with_key());
    // The second token is created after the index.
    for _ in 0..2 {
        let whole = hmac(&create(&mut cluster, 0, NewToken::default()).expect("created").id);
        let mut renew =
            |hmac: &[u8]| run(&mut cluster, ("alice", 0), |decider, context| decider.renew_token(context, hmac, 0));
        for wrong in [&[][..], &whole[..8], &[&whole[..63], &[!whole[63]]].concat()] {
            assert_eq!(renew(wrong), Err(ErrorCode::DelegationTokenNotFound));
        }
        assert_eq!(renew(&whole), Ok(Timestamp(100)));
    }
}

#[test]
fn expired_tokens_are_removed_at_intervals_and_by_a_new_leader() {
    let mut cluster = Cluster::new(with_key());
    cluster.tick();
    for now in [0, 50, 500] {
        create(&mut cluster, now, NewToken::default()).expect("created");
    }
    let left_at = |cluster: &mut Cluster, now| {
        run(cluster, ("nobody", now), |decider, context| decider.tick(context));
        cluster.image.delegation_token_count()
    };
    assert_eq!(left_at(&mut cluster, 150), 3);
    cluster.now = cluster.now + Duration::from_secs(60);
    assert_eq!(left_at(&mut cluster, 150), 2);
    cluster.change_leader(with_key());
    assert_eq!(left_at(&mut cluster, 151), 1);

    create(&mut cluster, 1_000_000, NewToken::default()).expect("created");
    cluster.now = cluster.now + Duration::from_secs(60);
    assert_eq!(left_at(&mut cluster, 2_000_000), 1, "the jump of the clock does not count");
}

#[test]
fn a_controller_that_becomes_active_with_a_wrong_clock_removes_no_token() {
    let late = 3_600_000;
    for (clocks, left) in [(&[][..], 1), (&[late], 1), (&[late, 0, 0], 1), (&[0, late, late], 0)] {
        let (mut cluster, brokers) = Cluster::with_brokers(3);
        cluster.change_leader(with_key());
        create(&mut cluster, 0, NewToken::default()).expect("created");
        tick_with_clocks(&mut cluster, late, &brokers, clocks);
        assert_eq!(cluster.image.delegation_token_count(), left, "{clocks:?}");
    }
}

#[test]
fn a_token_needs_a_key_and_has_a_limited_size() {
    let disabled = create(&mut Cluster::new(Default::default()), 0, NewToken::default());
    assert_eq!(disabled, Err(ErrorCode::DelegationTokenAuthDisabled));
    let large = NewToken { renewers: vec!["User:bob".into(); 1_024], ..Default::default() };
    assert_eq!(create(&mut Cluster::new(with_key()), 0, large), Err(ErrorCode::PolicyViolation));
}

#[test]
fn a_repeated_request_gets_the_hmac_that_the_log_lacks() {
    let mut cluster = Cluster::new(with_key());
    let attempt = Attempt { request_id: Uuid([1; 16]), first_sent_after: Some(cluster.image.offset()) };
    let request = ForwardedRequest { attempt: Some(attempt), ..encoded(3, &CreateDelegationTokenRequest::default()) };
    let decode = |bytes| CreateDelegationTokenResponse::decode(&mut Decoder::new(bytes), 3).expect("decodable");
    let send = |cluster: &mut Cluster| {
        decode(
            run(cluster, ("alice", 0), |decider, context| decider.forward(context, request.clone())).expect("answered"),
        )
    };
    let first = send(&mut cluster);
    assert_eq!((first.error_code, &first.hmac[..]), (0, &hmac(&first.token_id)[..]));
    let Recollection::Decided(logged) = cluster.request_outcomes.recall(&attempt) else { panic!("not logged") };
    assert_eq!(decode(logged), CreateDelegationTokenResponse { hmac: Default::default(), ..first.clone() });
    assert_eq!(send(&mut cluster), first);
    cluster.change_leader(with_key());
    assert_eq!(send(&mut cluster), first);
    assert_eq!(cluster.image.delegation_token_count(), 1);
}
