//! The outcomes of calls in a quorum of three: visible everywhere, repeated by request id, and truthful without a majority.

use odradek_tests::wire::now_ms;

use super::*;
use crate::values;

#[test]
fn an_answered_change_is_visible_on_every_controller() {
    spec(3, 1).run(|cluster| {
        let (active, others) = roles(cluster)?;
        for round in 0..100 {
            let name = format!("topic-{round}");
            let created = ask_among(&[active, others[0], others[1]], new_topic(&name))?;
            let min_metadata_offset = (round % 4 < 2).then_some(created.metadata_offset);
            let described =
                ask_among(&[others[round % 2]], DescribeTopicRequest { min_metadata_offset, ..topic(&name) })?;
            assert_eq!(described.topic_id, created.topic_id);
            assert!(described.metadata_offset >= created.metadata_offset && created.metadata_offset > 0);
        }
        wait_for("the address of the active controller", LIMIT, || {
            let (active, others) = roles(cluster)?;
            let dry = CreateTopicRequest { validate_only: true, ..new_topic("elsewhere") };
            let status = ask(others[0], dry).err().context("a refusal")?;
            let info = status.get_details_error_info().context("details")?;
            ensure!(
                status.code() == Code::Unavailable && info.metadata.get("leader_address") == Some(&active.address),
                "{info:?}"
            );
            let leader = status.metadata().get(call::LEADER_TRAILER).context("the trailer")?;
            ensure!(*leader == format!("{}@{}", active.id, active.address), "{status}");
            Ok(Some(()))
        })
    });
}

#[test]
fn a_change_in_doubt_is_unknown_and_its_repetition_settles_it() {
    spec(3, 1).run(|cluster| {
        let request = CreateTopicRequest { request_id: "in-doubt".into(), ..new_topic("orders") };
        wait_for("a majority that is lost during the decision", LIMIT, || {
            let (active, others) = roles(cluster)?;
            others.iter().try_for_each(|node| node.kill())?;
            let status = ask(active, request.clone()).expect_err("no majority");
            if status.code() == Code::Unknown {
                assert_fails(Err::<(), _>(status.clone()), Code::Unknown, "OUTCOME_UNKNOWN");
                assert_fails(ask(active, new_topic("never")), Code::Unavailable, "NOT_ACTIVE");
                assert_fails(ask(active, ListBrokersRequest::default()), Code::Unavailable, "NOT_ACTIVE");
                let stale = ask(active, message!(ListBrokersRequest { min_metadata_offset: 0_i64 }));
                assert_eq!(stale.expect("any state").brokers.len(), 1);
            }
            others.iter().try_for_each(|node| node.start())?;
            Ok((status.code() == Code::Unknown).then_some(()))
        })?;
        cluster.wait_served()?;
        assert_eq!(ask_any(cluster, request)?.topic_id, ask_any(cluster, topic("orders"))?.topic_id);
        assert_fails(ask_any(cluster, topic("never")), Code::NotFound, "UNKNOWN_TOPIC_OR_PARTITION");
        Ok(())
    });
}

#[test]
fn a_repetition_returns_the_first_outcome_from_any_controller() {
    spec(3, 1).run(|cluster| {
        let too_early = message!(DeleteTopicRequest { name: "orders", request_id: "delete" });
        assert_fails(ask_any(cluster, too_early.clone()), Code::NotFound, "UNKNOWN_TOPIC_OR_PARTITION");
        let create = CreateTopicRequest { request_id: "create".into(), ..new_topic("orders") };
        let created = at_once(cluster, &create);
        cluster.client().produce("orders", 0, &values("order", 100, 8))?;
        ask_any(cluster, reset("billing", "orders", ResetKind::Offset, 50))?;
        let shift =
            ResetOffsetsRequest { request_id: "shift".into(), ..reset("billing", "orders", ResetKind::Shift, -10) };
        let shifted = at_once(cluster, &shift);

        let (active, others) = roles(cluster)?;
        active.kill()?;
        for node in others {
            assert_eq!(ask_among(&[node], create.clone())?, created);
            assert_eq!(ask_among(&[node], shift.clone())?, shifted);
            let refusal =
                assert_fails(ask_among(&[node], too_early.clone()), Code::NotFound, "UNKNOWN_TOPIC_OR_PARTITION");
            assert!(refusal.metadata().contains_key(call::ERROR_TRAILER));
        }
        assert_eq!(committed(cluster, "billing")?, Some(40));
        assert_fails(
            ask_any(cluster, CreateTopicRequest { name: "other".into(), ..create }),
            Code::InvalidArgument,
            "INVALID_REQUEST",
        );
        Ok(())
    });
}

/// Sends one request from several threads. All must receive the same response.
fn at_once<R: AdminCall<Response: PartialEq + std::fmt::Debug>>(cluster: &Cluster, request: &R) -> R::Response {
    let mut responses: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..6).map(|_| scope.spawn(|| ask_any(cluster, request.clone()))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic").expect("accepted")).collect()
    });
    responses.dedup();
    assert_eq!(responses.len(), 1, "{responses:?}");
    responses.remove(0)
}

#[test]
fn every_survivor_knows_when_a_dead_controller_was_last_heard() {
    spec(3, 1).run(|cluster| {
        let (active, others) = roles(cluster)?;
        let status = |node| ask(node, QuorumStatusRequest::default());
        let began = now_ms();
        wait_for("three controllers", LIMIT, || {
            Ok(status(others[0])?.controllers.iter().all(|one| one.reachable()).then_some(()))
        })?;
        active.kill()?;
        others[1].kill()?;
        let killed = now_ms();
        let alone = status(others[0])?;
        assert_eq!(alone.leader_id, -1);
        for dead in alone.controllers.iter().filter(|one| one.controller_id != others[0].id) {
            assert!(!dead.reachable() && (began..killed + 1_000).contains(&dead.last_fetch_timestamp_ms), "{dead:?}");
        }
        Ok(())
    });
}
