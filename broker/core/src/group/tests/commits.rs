//! Tests of committing, fetching and deleting offsets.

use super::*;

#[test]
fn commits_are_checked_against_the_group() {
    let mut bench = Bench::new(config());
    assert_eq!(bench.commit("", -1, 5), Ok(ErrorCode::None), "a group that only keeps offsets");
    assert_eq!(bench.committed(), 5);
    let ids = bench.stable(1);
    assert_eq!(bench.commit("", -1, 6), Err(ErrorCode::UnknownMemberId));
    assert_eq!(bench.commit(&ids[0], 2, 6), Err(ErrorCode::IllegalGeneration));
    assert_eq!(bench.commit("stranger", 1, 6), Err(ErrorCode::UnknownMemberId));
    assert_eq!(bench.commit(&ids[0], 1, 6), Ok(ErrorCode::None));
    assert_eq!(bench.committed(), 6);
    let (_, _) = bench.join_new();
    assert_eq!(bench.commit(&ids[0], 1, 7), Ok(ErrorCode::None), "while others join, it may");
    let join = bench.join(&ids[0], None);
    joined(bench.answer(join));
    assert_eq!(bench.commit(&ids[0], 2, 8), Err(ErrorCode::RebalanceInProgress), "before it has its assignment");
    let missing = |version| {
        let GroupRequest::Commit(_, request) = commit_request("none", "m", 1, &[("t", 0, 1)]) else { unreachable!() };
        GroupRequest::Commit(GroupClient { api_version: version, ..Default::default() }, request)
    };
    assert_eq!(bench.ask(missing(9)), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(bench.ask(missing(8)), Err(ErrorCode::IllegalGeneration));
}

#[test]
fn the_limit_of_commit_metadata_counts_characters() {
    let mut bench = Bench::new(config());
    for (metadata, expected) in [
        ("1234567890", ErrorCode::None),
        ("12345678901", ErrorCode::OffsetMetadataTooLarge),
        ("ééééééééé", ErrorCode::None),
    ] {
        let GroupRequest::Commit(client, mut request) = commit_request("g", "", -1, &[("t", 0, 1)]) else { continue };
        request.topics[0].partitions[0].committed_metadata = Some(metadata.into());
        let Ok(GroupResponse::Commit(response)) = bench.ask(GroupRequest::Commit(client, request)) else { panic!() };
        assert_eq!(response.topics[0].partitions[0].error_code, expected.code(), "{metadata}");
    }
}

#[test]
fn fetches_return_committed_offsets_and_stable_fetches_wait() {
    let mut bench = Bench::new(config());
    bench.commit("", -1, 5).expect("committed");
    bench.holds = true;
    let commit = bench.send(commit_request("g", "", -1, &[("t", 0, 6)]));
    assert_eq!(bench.committed(), 5);
    let stable = bench.send(GroupRequest::FetchStable(fetch_request("g")));
    assert!(bench.answer(commit).is_none() && bench.answer(stable).is_none());
    bench.holds = false;
    bench.take(Vec::new());
    let Some(Ok(GroupResponse::Fetch(fetched))) = bench.answer(stable) else { panic!("no answer") };
    assert_eq!(fetched.topics[0].partitions[0].committed_offset, 6);
    assert_eq!(bench.committed(), 6);
}

#[test]
fn a_new_coordinator_returns_acknowledged_commits_above_its_high_watermark() {
    let mut former = Bench::new(config());
    for offset in [5, 6] {
        former.commit("", -1, offset).expect("committed");
    }
    let mut bench = Bench::over_lagging(config(), former.log.batches.clone(), former.now, 1);
    assert_eq!(bench.committed(), 6);
    bench.send(commit_request("g", "", -1, &[("t", 0, 7)]));
    assert_eq!(bench.committed(), 6, "its own commits wait for the high watermark");
}

#[test]
fn a_fetch_of_all_offsets_is_limited_to_the_group() {
    let mut bench = Bench::new(config());
    for group in ["g", "g\0", "g2", "f"] {
        bench.ask(commit_request(group, "", -1, &[("t", 1, 1), ("s", 0, 2), ("t", 0, 3)])).expect("committed");
    }
    let all = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    let GroupResponse::Fetch(fetched) = bench.runtime.query(GroupQuery::Fetch(all), bench.now) else { panic!() };
    let offsets: Vec<_> = (fetched.topics.iter())
        .flat_map(|topic| topic.partitions.iter().map(|p| (topic.name.as_str(), p.partition_index, p.committed_offset)))
        .collect();
    assert_eq!(offsets, [("s", 0, 2), ("t", 0, 3), ("t", 1, 1)]);
}

#[test]
fn an_offset_in_a_deleted_topic_does_not_apply_to_the_next_topic_of_the_name() {
    let mut bench = Bench::new(config());
    let GroupRequest::Commit(client, mut request) = commit_request("g", "", -1, &[("t", 0, 9)]) else { panic!() };
    request.topics[0].topic_id = Uuid([1; 16]);
    bench.ask(GroupRequest::Commit(client, request)).expect("committed");
    let fetch = |id| {
        let mut request = fetch_request("g");
        request.topics.as_mut().expect("named")[0].topic_id = id;
        let GroupResponse::Fetch(fetched) = bench.failover().runtime.query(GroupQuery::Fetch(request), bench.now)
        else {
            panic!("another answer");
        };
        fetched.topics[0].partitions[0].committed_offset
    };
    assert_eq!((fetch(Uuid([1; 16])), fetch(Uuid([2; 16])), fetch(Uuid::ZERO)), (9, -1, 9));
}

#[test]
fn offsets_are_deleted_only_in_topics_without_subscribers() {
    let mut bench = Bench::new(config());
    let delete = |topic: &str| {
        GroupRequest::DeleteOffsets(
            Arc::default(),
            OffsetDeleteRequest {
                group_id: "g".into(),
                topics: vec![OffsetDeleteRequestTopic {
                    name: topic.into(),
                    partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
                }],
            },
        )
    };
    let code = |answer: Answer| match answer {
        Ok(GroupResponse::DeleteOffsets(response)) => ErrorCode::from_code(response.topics[0].partitions[0].error_code),
        Err(error) => error,
        other => panic!("{other:?}"),
    };
    assert_eq!(code(bench.ask(delete("t"))), ErrorCode::GroupIdNotFound);
    bench.ask(commit_request("g", "", -1, &[("t", 0, 1), ("u", 0, 1)])).expect("committed");
    bench.stable(1);
    assert_eq!(code(bench.ask(delete("t"))), ErrorCode::GroupSubscribedToTopic);
    assert_eq!(code(bench.ask(delete("u"))), ErrorCode::None);
    assert!(bench.runtime.shard().committed_offset("g", "u", 0).is_none());
    assert_eq!(bench.committed(), 1);
}

#[test]
fn offsets_of_the_group_with_an_empty_name_can_be_committed_but_not_deleted() {
    let mut bench = Bench::new(config());
    bench.ask(commit_request("", "", -1, &[("t", 0, 1)])).expect("committed");
    let Ok(GroupResponse::DeleteOffsets(response)) =
        bench.ask(GroupRequest::DeleteOffsets(Arc::default(), OffsetDeleteRequest::default()))
    else {
        panic!("another answer")
    };
    assert_eq!(response.error_code, ErrorCode::InvalidGroupId.code());
    assert!(bench.runtime.shard().committed_offset("", "t", 0).is_some());
}

#[test]
fn empty_groups_are_deleted_with_their_offsets() {
    let mut bench = Bench::new(config());
    bench.commit("", -1, 5).expect("committed");
    let ids = bench.stable(1);
    let codes = |answer: Answer| match answer {
        Ok(GroupResponse::Delete(results)) => {
            results.iter().map(|result| ErrorCode::from_code(result.error_code)).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    let request = || GroupRequest::Delete(vec!["g".into(), "none".into()]);
    assert_eq!(codes(bench.ask(request())), [ErrorCode::NonEmptyGroup, ErrorCode::GroupIdNotFound]);
    bench.leave(&[(&ids[0], None)]);
    assert_eq!(codes(bench.ask(request())), [ErrorCode::None, ErrorCode::GroupIdNotFound]);
    for bench in [&bench, &bench.failover()] {
        assert_eq!((bench.runtime.shard().group_count(), bench.runtime.shard().offset_count()), (0, 0));
    }
}
