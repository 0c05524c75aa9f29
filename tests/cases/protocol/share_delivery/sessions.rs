//! Sessions, their connections and their waiting fetches.

use std::time::{Duration, Instant};

use anyhow::ensure;
use odradek_common::ErrorCode;
use odradek_tests::client::NewTopic;
use odradek_tests::share::{ACCEPT, RELEASE, ShareMember, call, delivered, receive, send};
use odradek_tests::{Cluster, ensure_eq, wait_for};
use odradek_wire::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use odradek_wire::create_acls_request::{AclCreation, CreateAclsRequest};
use odradek_wire::{
    AlterShareGroupOffsetsRequest, DeleteGroupsRequest, ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse,
};
use parking_lot::Mutex;

use super::{TIMEOUT, join, produce, queue, spec, take};
use crate::monitoring::metrics::wait_value;

const SESSIONS_MAX: usize = 8;

#[test]
fn sessions_hold_their_records_and_nothing_else_back() {
    spec(1).set("group.share.max.share.sessions", SESSIONS_MAX).run(|cluster| {
        let stories = [
            waiting_fetches_get_new_and_released_records,
            an_acknowledgement_does_not_wait_behind_a_long_fetch,
            kafka_20505_acknowledgements_beside_waiting_fetches_do_not_deadlock,
            kafka_19231_a_full_broker_refuses_a_session_after_its_wait,
            a_leader_notices_a_reset_and_a_deleted_group,
            a_throttled_member_gets_its_records,
            another_connection_cannot_use_a_session,
            an_invalid_fetch_opens_no_session,
        ];
        stories.iter().try_for_each(|story| {
            story(cluster)?;
            wait_value(cluster.broker(1), "kafka_server_sharesessioncache_sharesessionscount", 0.0)
        })?;
        wait_value(cluster.broker(1), "odradek_share_partitions", 0.0)
    });
}

#[test]
fn a_member_that_loses_a_permission_neither_fetches_nor_acknowledges() {
    let spec = spec(1)
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("allow.everyone.if.no.acl.found", true);
    spec.run(|cluster| {
        // Denies READ on the topic (2) or the group (3).
        let deny = |resource_type| {
            let creations = vec![AclCreation {
                resource_type,
                resource_name: "guarded".into(),
                resource_pattern_type: 3,
                principal: "User:*".into(),
                host: "*".into(),
                operation: 3,
                permission_type: 2,
                ..Default::default()
            }];
            let request = CreateAclsRequest { creations, ..Default::default() };
            ensure_eq!(call(cluster.client().connection(cluster.bootstrap())?, 2, &request)?.results[0].error_code, 0);
            Ok(())
        };
        let mut member = queue(cluster, &NewTopic::new("guarded", 1, 1), &[])?;
        produce(cluster, "guarded", 2)?;
        member.take(1)?;
        deny(2)?;
        let refused = member.fetch_with(|_| ())?.responses[0].partitions[0].error_code;
        ensure_eq!(ErrorCode::from_code(refused), ErrorCode::TopicAuthorizationFailed);
        ensure_eq!(member.try_acknowledge(&[(0, 0, &[ACCEPT])])?, ErrorCode::TopicAuthorizationFailed);
        deny(3)?;
        ensure_eq!(ErrorCode::from_code(member.fetch_with(|_| ())?.error_code), ErrorCode::GroupAuthorizationFailed);
        ensure_eq!(member.try_acknowledge(&[(0, 0, &[ACCEPT])])?, ErrorCode::GroupAuthorizationFailed);
        wait_value(cluster.broker(1), "odradek_share_records{state=locked}", 1.0)
    });
}

/// Runs `event` after a fetch was sent that only an event can end in time.
fn fetch_around(
    member: &mut ShareMember,
    min_bytes: i32,
    event: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<ShareFetchResponse> {
    let requests = member.requests.clone();
    let (connection, epoch) = member.next_request()?;
    send(connection, 2, &ShareFetchRequest { max_wait_ms: i32::MAX, min_bytes, ..requests.fetch(epoch, &[]) })?;
    event()?;
    receive::<ShareFetchRequest>(connection, 2)
}

fn counts(response: &ShareFetchResponse) -> anyhow::Result<Vec<i16>> {
    Ok(delivered(response)?.iter().map(|record| record.delivery_count).collect())
}

fn waiting_fetches_get_new_and_released_records(cluster: &Cluster) -> anyhow::Result<()> {
    let mut first = queue(cluster, &NewTopic::new("waits", 1, 1), &[])?;
    let mut second = join(cluster, "waits", "second")?;
    ensure_eq!(counts(&fetch_around(&mut first, 1, || produce(cluster, "waits", 2))?)?, [1, 1]);
    ensure_eq!(counts(&fetch_around(&mut second, 1, || first.acknowledge(0, 0, RELEASE))?)?, [2]);
    let disconnect = || {
        drop(first);
        Ok(())
    };
    ensure_eq!(counts(&fetch_around(&mut second, 1, disconnect)?)?, [2]);
    let two_batches = || (0..2).try_for_each(|_| produce(cluster, "waits", 1));
    ensure_eq!(counts(&fetch_around(&mut second, 100, two_batches)?)?, [1, 1]);
    let deleted = fetch_around(&mut second, 1, || {
        cluster.client().connection(cluster.bootstrap())?.delete_topic("waits").map(drop)
    })?;
    ensure!(ErrorCode::from_code(deleted.responses[0].partitions[0].error_code).is_retriable(), "{deleted:?}");

    let mut silent = queue(cluster, &NewTopic::new("expiry", 1, 1), &[("share.record.lock.duration.ms", "1000")])?;
    produce(cluster, "expiry", 1)?;
    ensure_eq!(take(&mut silent, 1)?, [(0, 1)]);
    let mut other = join(cluster, "expiry", "other")?;
    ensure_eq!(counts(&fetch_around(&mut other, 1, || Ok(()))?)?, [2]);
    ensure_eq!(silent.try_acknowledge(&[(0, 0, &[ACCEPT])])?, ErrorCode::InvalidRecordState);
    Ok(())
}

fn another_connection_cannot_use_a_session(cluster: &Cluster) -> anyhow::Result<()> {
    let mut member = queue(cluster, &NewTopic::new("owned", 1, 1), &[])?;
    produce(cluster, "owned", 1)?;
    member.take(1)?;
    let requests = member.requests.clone();
    let (own, epoch) = member.next_request()?;
    let acknowledgement = requests.acknowledge(epoch, &[(0, 0, &[ACCEPT])]);
    let mut client = cluster.client();
    let other = client.connection(cluster.bootstrap())?;
    let codes = [call(other, 2, &acknowledgement)?.error_code, call(other, 2, &requests.fetch(-1, &[]))?.error_code];
    ensure_eq!(codes, [ErrorCode::ShareSessionNotFound.code(); 2]);
    ensure_eq!(call(own, 2, &acknowledgement)?.responses[0].partitions[0].error_code, 0);
    Ok(())
}

fn an_acknowledgement_does_not_wait_behind_a_long_fetch(cluster: &Cluster) -> anyhow::Result<()> {
    let mut member = queue(cluster, &NewTopic::new("pipelined", 1, 1), &[])?;
    produce(cluster, "pipelined", 2)?;
    member.take(2)?;
    let requests = member.requests.clone();
    let long = |request| ShareFetchRequest { max_wait_ms: i32::MAX, ..request };
    let (connection, epoch) = member.next_request()?;
    ensure_eq!(delivered(&call(connection, 2, &long(requests.fetch(epoch, &[(0, 0, &[ACCEPT])])))?)?.len(), 0);
    send(connection, 2, &long(requests.fetch(epoch + 1, &[])))?;
    wait_value(cluster.broker(1), "odradek_share_records{state=locked}", 1.0)?;
    send(connection, 2, &requests.acknowledge(epoch + 2, &[(1, 1, &[ACCEPT])]))?;
    ensure_eq!(delivered(&receive::<ShareFetchRequest>(connection, 2)?)?.len(), 0);
    ensure_eq!(receive::<ShareAcknowledgeRequest>(connection, 2)?.responses[0].partitions[0].error_code, 0);
    Ok(())
}

/// Kafka completed requests under the partition's lock. Here members contend for a small window, with refusals and releases.
fn kafka_20505_acknowledgements_beside_waiting_fetches_do_not_deadlock(cluster: &Cluster) -> anyhow::Result<()> {
    const RECORDS: usize = 1_000;
    queue(cluster, &NewTopic::new("contended", 1, 1), &[("share.partition.max.record.locks", "100")])?;
    (0..20).try_for_each(|_| produce(cluster, "contended", RECORDS / 20))?;
    let accepted = Mutex::new(Vec::new());
    let work = |name| {
        let mut member = join(cluster, "contended", name)?;
        let deadline = Instant::now() + TIMEOUT;
        while accepted.lock().len() < RECORDS && Instant::now() < deadline {
            for record in member.fetch(30)? {
                let offset = record.offset;
                if offset % 7 == 0 && record.delivery_count == 1 {
                    ensure_eq!(member.try_acknowledge(&[(offset, i64::MAX, &[ACCEPT])])?, ErrorCode::InvalidRequest);
                    member.acknowledge(offset, offset, RELEASE)?;
                } else {
                    member.acknowledge(offset, offset, ACCEPT)?;
                    accepted.lock().push(offset);
                }
            }
        }
        member.leave()
    };
    std::thread::scope(|scope| {
        let members = ["a", "b", "c", "d", "e", "f"].map(|name| scope.spawn(move || work(name)));
        members.into_iter().try_for_each(|member| member.join().expect("no panic"))
    })?;
    let mut accepted = accepted.into_inner();
    accepted.sort_unstable();
    ensure_eq!(accepted, Vec::from_iter(0..RECORDS as i64));
    Ok(())
}

fn kafka_19231_a_full_broker_refuses_a_session_after_its_wait(cluster: &Cluster) -> anyhow::Result<()> {
    let mut late = queue(cluster, &NewTopic::new("full", 1, 1), &[])?;
    produce(cluster, "full", 1)?;
    let mut others = cluster.client();
    for number in 0..SESSIONS_MAX {
        let open = ShareFetchRequest {
            member_id: Some(number.to_string().into()),
            max_records: 0,
            ..late.requests.fetch(0, &[])
        };
        ensure_eq!(call(others.connection(cluster.bootstrap())?, 2, &open)?.error_code, 0);
    }
    let began = Instant::now();
    ensure_eq!(
        ErrorCode::from_code(late.fetch_with(|request| request.max_wait_ms = 200)?.error_code),
        ErrorCode::ShareSessionLimitReached
    );
    ensure!(began.elapsed() >= Duration::from_millis(200), "the refusal came before the end of the wait");
    drop(others);
    ensure_eq!(take(&mut late, 1)?, [(0, 1)]);
    Ok(())
}

fn a_leader_notices_a_reset_and_a_deleted_group(cluster: &Cluster) -> anyhow::Result<()> {
    let finish = |mut member: ShareMember, expected: &[(i64, i16)]| {
        ensure_eq!(take(&mut member, expected.len())?, expected);
        member.acknowledge(expected[0].0, 1, ACCEPT)?;
        member.leave()
    };
    let member = queue(cluster, &NewTopic::new("reset", 1, 1), &[])?;
    produce(cluster, "reset", 2)?;
    finish(member, &[(0, 1), (1, 1)])?;

    let mut client = cluster.client();
    let admin = client.connection(cluster.bootstrap())?;
    let deletion = DeleteGroupsRequest { groups_names: vec!["reset".into()], ..Default::default() };
    ensure_eq!(call(admin, 2, &deletion)?.results[0].error_code, 0);
    finish(queue(cluster, &NewTopic::new("reset", 1, 1), &[])?, &[(0, 1), (1, 1)])?;

    let partitions = vec![AlterShareGroupOffsetsRequestPartition { start_offset: 1, ..Default::default() }];
    let topics =
        vec![AlterShareGroupOffsetsRequestTopic { topic_name: "reset".into(), partitions, ..Default::default() }];
    ensure_eq!(
        call(admin, 0, &AlterShareGroupOffsetsRequest { group_id: "reset".into(), topics, ..Default::default() })?
            .error_code,
        0
    );
    finish(join(cluster, "reset", "next")?, &[(1, 1)])
}

fn a_throttled_member_gets_its_records(cluster: &Cluster) -> anyhow::Result<()> {
    let mut member = queue(cluster, &NewTopic::new("throttled", 1, 1), &[])?;
    cluster.cli().ok("quota set --default-user consumer_byte_rate=10000")?;
    let response = wait_for("the quota applies", TIMEOUT, || {
        cluster.client().produce("throttled", 0, &[vec![0; 110_000]])?;
        Ok(Some(fetch_around(&mut member, 1, || Ok(()))?).filter(|response| response.throttle_time_ms > 0))
    })?;
    ensure_eq!(counts(&response)?, [1]);
    Ok(())
}

/// Kafka's commits 058f67e and ef718d7.
fn an_invalid_fetch_opens_no_session(cluster: &Cluster) -> anyhow::Result<()> {
    let mut member = queue(cluster, &NewTopic::new("invalid", 1, 1), &[])?;
    produce(cluster, "invalid", 1)?;
    let valid = member.requests.fetch(0, &[]);
    for (request, field) in [
        (ShareFetchRequest { max_records: -1, ..valid.clone() }, "MaxRecords"),
        (ShareFetchRequest { share_acquire_mode: 2, ..valid.clone() }, "ShareAcquireMode"),
    ] {
        let response = call(cluster.client().connection(cluster.bootstrap())?, 2, &request)?;
        ensure_eq!(ErrorCode::from_code(response.error_code), ErrorCode::InvalidRequest, "{field}");
        ensure!(response.error_message.as_deref().is_some_and(|message| message.contains(field)), "{response:?}");
    }
    ensure_eq!(member.take(1)?[0].delivery_count, 1);
    Ok(())
}
