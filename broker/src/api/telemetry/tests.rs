//! Tests of the subscriptions and of the checks of requests, with a given time.

use ErrorCode::{
    InvalidRequest, TelemetryTooLarge, ThrottlingQuotaExceeded, UnknownSubscriptionId, UnsupportedCompressionType,
};

use super::instances::INSTANCES_MAX;
use super::*;
use crate::api::Client;

const ID: Uuid = Uuid([7; 16]);

fn at(millis: u64) -> Instant {
    Instant::default() + Duration::from_millis(millis)
}

fn context(client_id: &str, peer: &str) -> Arc<RequestContext> {
    Client::new("PLAINTEXT".into(), peer.parse().unwrap()).context(Some(&client_id.into()))
}

/// Each subscription is `[metrics, interval.ms, match]`.
fn subscriptions(version: u64, rows: &[[&str; 3]]) -> Subscriptions {
    let configs = rows.iter().map(|row| {
        let configs = ["metrics", "interval.ms", "match"].into_iter().zip(row).filter(|(_, value)| !value.is_empty());
        ("name".into(), Arc::new(configs.map(|(name, value)| (name.into(), (*value).into())).collect()))
    });
    Subscriptions::new(version, configs.collect())
}

#[test]
fn a_client_receives_the_union_of_the_subscriptions_that_match_all_their_patterns() {
    let all = subscriptions(
        1,
        &[
            ["b., a.", "1000", "client_id=app-.*"],
            ["a.,c.", "500", "client_id=app-1, client_source_address=0:0:0:0:0:0:0:1"],
            ["*", "3600000", "client_source_port=7,client_software_name=unknown"],
            ["d.", "100", "client_id=(?!x)"],
        ],
    );
    for (client_id, peer, prefixes, interval_ms) in [
        ("app-1", "[::1]:1", vec!["a.", "b.", "c."], 500),
        ("app-1", "127.0.0.1:1", vec!["a.", "b."], 1000),
        ("app-2", "127.0.0.1:7", vec!["*"], 1000),
        ("my-app-1", "127.0.0.1:7", vec!["*"], 300_000),
        ("my-app-1", "127.0.0.1:77", vec![], 300_000),
    ] {
        let found = all.of_client(ID, &context(client_id, peer));
        assert_eq!(found.includes("a.x"), !prefixes.is_empty());
        assert_eq!((found.prefixes(), found.interval().as_millis()), (prefixes, interval_ms), "{client_id} {peer}");
    }
}

#[test]
fn requests_are_checked_in_kafkas_order() {
    let client = context("c", "127.0.0.1:1");
    let all = subscriptions(1, &[["*", "1000", ""]]);
    let mut instances = ClientInstances::default();
    let instance = instances.touch(ID, &client, &all, at(0));
    let good = PushTelemetryRequest { subscription_id: instance.subscription_id, ..Default::default() };
    let large = PushTelemetryRequest { metrics: vec![0; 11].into(), ..good.clone() };
    let unreadable = PushTelemetryRequest { compression_type: 5, ..large.clone() };
    let outdated = PushTelemetryRequest { subscription_id: !good.subscription_id, ..unreadable.clone() };
    let last = PushTelemetryRequest { terminating: true, ..good.clone() };
    let outdated_last = PushTelemetryRequest { terminating: true, ..outdated.clone() };
    // `None` fetches the subscription.
    for (millis, push, expected) in [
        (0, None, Ok(())),
        (1, None, Err(ThrottlingQuotaExceeded)),
        (2, Some(&good), Ok(())),
        (1001, Some(&outdated), Err(ThrottlingQuotaExceeded)),
        (1002, Some(&outdated), Err(UnknownSubscriptionId)),
        (1003, None, Ok(())),
        (1004, None, Err(ThrottlingQuotaExceeded)),
        (1005, Some(&good), Err(ThrottlingQuotaExceeded)),
        (2002, Some(&unreadable), Err(UnsupportedCompressionType)),
        (2003, None, Ok(())),
        (3002, Some(&large), Err(TelemetryTooLarge)),
        (3003, None, Err(ThrottlingQuotaExceeded)),
        // KAFKA-20898: only an accepted push terminates the instance, and no refused one revives it.
        (3004, Some(&outdated_last), Err(UnknownSubscriptionId)),
        (3004, Some(&last), Ok(())),
        (9000, Some(&last), Err(InvalidRequest)),
        (9001, Some(&good), Err(InvalidRequest)),
        (9002, Some(&good), Err(InvalidRequest)),
    ] {
        let outcome = match push {
            None => instance.on_fetch(at(millis)),
            Some(request) => instance.on_push(request, 10, at(millis)).map(drop),
        };
        assert_eq!(outcome, expected, "at {millis}");
    }
}

#[test]
fn a_changed_subscription_a_closed_connection_and_a_silence_each_end_an_instance() {
    let client = context("c", "127.0.0.1:1");
    let mut instances = ClientInstances::default();
    let first = subscriptions(1, &[["a", "1000", ""]]);
    let second = subscriptions(2, &[["b", "1000", ""]]);
    let mut fetch = |all| {
        let instance = instances.touch(ID, &client, all, at(0));
        instance.on_fetch(at(0)).map(|()| instance.subscription_id)
    };
    let first_id = fetch(&first).unwrap();
    assert_eq!(fetch(&first), Err(ThrottlingQuotaExceeded));
    assert_ne!(fetch(&second).unwrap(), first_id);
    assert_eq!((instances.on_disconnect(client.connection), instances.count(at(0))), (Some(ID), 0));
    instances.touch(ID, &client, &second, at(0));
    assert_eq!([59_999, 60_000].map(|millis| instances.count(at(millis))), [1, 0]);
}

#[test]
fn instances_are_bounded() {
    let client = context("c", "127.0.0.1:1");
    let mut instances = ClientInstances::default();
    for number in 0..INSTANCES_MAX as u128 + 10 {
        instances.touch(Uuid(number.to_be_bytes()), &client, &Subscriptions::default(), at(0));
    }
    assert_eq!(instances.count(at(0)), INSTANCES_MAX);
}

/// Kafka 4.4.0 refuses such a pattern (KAFKA-21041).
#[test]
fn a_pattern_may_contain_equals_signs() {
    let all = subscriptions(1, &[["a.", "", "client_id=team=red"], ["b.", "", "client_id=key="]]);
    for (client_id, prefixes) in [("team=red", vec!["a."]), ("key=", vec!["b."]), ("key", vec![]), ("team", vec![])] {
        assert_eq!(all.of_client(ID, &context(client_id, "127.0.0.1:1")).prefixes(), prefixes, "{client_id}");
    }
}
