//! Observations that are the same on Odradek and on Apache Kafka: precedence, shared buckets, and the responses under each quota.

use odradek_common::ErrorCode;
use odradek_wire::create_topics_request::CreatableTopic;
use odradek_wire::{CreateTopicsRequest, FetchResponse, MetadataRequest};

use super::requests::{Entity, FETCH_VERSION, QuotaTarget, end_offset, fetch_request, produce, produce_visible};

/// The value of a record that exceeds each quota of the levels, and the size of its request with a client id of two letters.
const VALUE_BYTES: usize = 40_000;
const REQUEST_BYTES: usize = 40_118;
const WINDOW_MS: f64 = 3_600_000.0;

pub fn users() -> impl Iterator<Item = String> {
    (1..=8).map(|level| format!("u{level}")).chain(["reader", "busy", "creator"].map(String::from))
}

pub fn expected() -> Vec<String> {
    let levels = (1..=8).map(|level| {
        let throttle_ms = (REQUEST_BYTES as f64 * 1000.0 / f64::from(level) - WINDOW_MS).round();
        format!("level {level}: {throttle_ms} ms")
    });
    let others = [
        "u2 with c0 is throttled: false",
        "u3 with c0 is throttled: true",
        "u8 with c7 is throttled: true",
        "u8 with c0 is throttled: false",
        "a fetch that opens a session: throttled false, session true, partitions 1, records false",
        "a fetch of the session above the quota: throttled true, session true, partitions 0, records false",
        "a new session above the quota: throttled true, session false, partitions 0, records false",
        "the session under a higher quota: throttled false, session true, partitions 1, records true",
        "a pause for the time of requests: 3600000 ms, brokers 1",
        "a topic within the tokens: NONE, throttled false",
        "a topic without tokens: THROTTLING_QUOTA_EXCEEDED, throttled true",
    ];
    levels.chain(others.map(String::from)).collect()
}

pub async fn observe(target: &QuotaTarget<'_>) -> anyhow::Result<Vec<String>> {
    Ok([precedence(target).await?, fetches(target).await?, time_and_mutations(target).await?].concat())
}

/// Kafka's eight levels, the most specific first. The quota of each is its number, in bytes a second.
fn level(level: u8, user: &str, client: &str) -> Entity {
    let user = Some(user);
    let client = Some(client);
    match level {
        1 => Entity::both(user, client),
        2 => Entity::both(user, None),
        3 => Entity::user(user),
        4 => Entity::both(None, client),
        5 => Entity::both(None, None),
        6 => Entity::user(None),
        7 => Entity::client(client),
        _ => Entity::client(None),
    }
}

/// User `uN` with client id `cN` has the quotas of the levels from N on.
async fn precedence(target: &QuotaTarget<'_>) -> anyhow::Result<Vec<String>> {
    const KEY: &str = "producer_byte_rate";
    let of_client = |first: u8| {
        (first..=8).map(move |own| (level(own, &format!("u{first}"), &format!("c{first}")), KEY, Some(own.into())))
    };
    target.set(&(1..=8).flat_map(of_client).collect::<Vec<_>>()).await?;
    let mut observed = Vec::new();
    for first in 1..=8 {
        if let 6 | 7 = first {
            target.set(&[(level(first - 1, "", ""), KEY, None)]).await?;
        }
        let mut client = target.connect(&format!("u{first}"), &format!("c{first}")).await?;
        observed.push(format!("level {first}: {} ms", produce(&mut client, VALUE_BYTES).await?));
    }
    // A small record is throttled only in a bucket that another connection has filled.
    for (user, client) in [("u2", "c0"), ("u3", "c0"), ("u8", "c7"), ("u8", "c0")] {
        let is_throttled = produce(&mut target.connect(user, client).await?, 1).await? > 0;
        observed.push(format!("{user} with {client} is throttled: {is_throttled}"));
    }
    target.set(&[(Entity::client(None), KEY, None)]).await?;
    Ok(observed)
}

async fn fetches(target: &QuotaTarget<'_>) -> anyhow::Result<Vec<String>> {
    let quota = |rate| [(Entity::user(Some("reader")), "consumer_byte_rate", Some(rate))];
    // Each on a connection of its own, because a throttled one stays muted.
    let fetch = async |session, offset| {
        anyhow::Ok(target.connect("reader", "r").await?.call(FETCH_VERSION, &fetch_request(session, offset)).await?)
    };
    target.set(&quota(1.0)).await?;
    produce_visible(target, 1).await?;
    let end = end_offset(target)?;
    let opened = fetch((0, 0), Some(end)).await?;
    produce_visible(target, VALUE_BYTES).await?;
    let throttled = fetch((opened.session_id, 1), None).await?;
    let another = fetch((0, 0), Some(end)).await?;
    target.set(&quota(1e6)).await?;
    let resumed = fetch((opened.session_id, 2), None).await?;
    Ok(vec![
        summary("a fetch that opens a session", &opened),
        summary("a fetch of the session above the quota", &throttled),
        summary("a new session above the quota", &another),
        summary("the session under a higher quota", &resumed),
    ])
}

fn summary(case: &str, response: &FetchResponse) -> String {
    let partitions: Vec<_> = response.responses.iter().flat_map(|topic| &topic.partitions).collect();
    let has_records = partitions.iter().filter_map(|data| data.records.as_ref()).any(|records| !records.is_empty());
    let is_throttled = response.throttle_time_ms > 0;
    let has_session = response.session_id != 0;
    let count = partitions.len();
    format!("{case}: throttled {is_throttled}, session {has_session}, partitions {count}, records {has_records}")
}

async fn time_and_mutations(target: &QuotaTarget<'_>) -> anyhow::Result<Vec<String>> {
    let quotas = [
        (Entity::user(Some("busy")), "request_percentage", Some(1e-12)),
        (Entity::user(Some("creator")), "controller_mutation_rate", Some(0.0001)),
    ];
    target.set(&quotas).await?;
    let metadata = target.connect("busy", "b").await?.call(12, &MetadataRequest::default()).await?;
    let pause_ms = metadata.throttle_time_ms;
    let brokers = metadata.brokers.len();
    let mut observed = vec![format!("a pause for the time of requests: {pause_ms} ms, brokers {brokers}")];
    for (case, name) in [("within the tokens", "first"), ("without tokens", "second")] {
        let response = target.connect("creator", "c").await?.call(7, &create_request(name)).await?;
        let error = ErrorCode::from_code(response.topics[0].error_code);
        let is_throttled = response.throttle_time_ms > 0;
        observed.push(format!("a topic {case}: {}, throttled {is_throttled}", error.name()));
    }
    Ok(observed)
}

pub fn create_request(name: &str) -> CreateTopicsRequest {
    let topic = CreatableTopic { name: name.into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
    CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() }
}
