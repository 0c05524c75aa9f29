//! Wrong and dangerous requests: named fields, guards, status codes, deadlines.

use super::*;

#[track_caller]
fn assert_names<R: AdminCall<Response: std::fmt::Debug>>(node: &Node, request: R, fields: &[&str]) {
    let status = ask(node, request).expect_err(R::METHOD);
    let named = status.get_details_bad_request().map(|bad| bad.field_violations).unwrap_or_default();
    let named: Vec<_> = named.iter().map(|violation| violation.field.as_str()).collect();
    assert_eq!((status.code(), &*named), (Code::InvalidArgument, fields), "{}: {status}", R::METHOD);
}

#[test]
fn a_missing_or_wrong_field_is_named_and_changes_nothing() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        let created = ask(node, message!(CreateTopicRequest { name: "orders" }))?;
        assert_eq!((created.partitions, created.replication_factor), (1, 1), "the cluster's defaults");
        assert_names(node, UnregisterBrokerRequest::default(), &["broker_id"]);
        assert_names(node, FenceBrokerRequest::default(), &["broker_id"]);
        assert_names(node, DecommissionBrokerRequest::default(), &["broker_id"]);
        assert_names(node, message!(UpdateFeatureRequest { name: "group.version" }), &["level"]);
        assert_names(node, message!(UpdateFeatureRequest { name: "none", level: 1 }), &["name"]);
        assert_names(node, message!(ElectLeadersRequest { election_type: 7 }), &["election_type", "partitions"]);
        assert_names(node, AbortTransactionRequest::default(), &["topic", "partition", "start_offset"]);
        assert_names(node, RemoveGroupMembersRequest::default(), &["group", "all"]);
        assert_names(node, message!(CreateTopicRequest { name: "t", partitions: 0 }), &["partitions"]);
        assert_names(node, new_topic("no spaces"), &["name"]);
        assert_names(node, set_config("orders", "retention.ms", "soon"), &["changes"]);
        assert_names(node, reset("g", "orders", ResetKind::Timestamp, -2), &["resets[0].value"]);
        assert_names(node, reset("g", "orders", ResetKind::Latest, -100), &["resets[0].value"]);
        assert_names(node, reset("g", "orders", ResetKind::Earliest, 5), &["resets[0].value"]);
        assert_names(node, CreateTopicRequest { request_id: "x".repeat(129), ..new_topic("t") }, &["request_id"]);
        let nested = CreateTopicRequest { validate_only: true, ..new_topic("b") };
        assert_names(
            node,
            message!(BatchCreateTopicsRequest { topics: [new_topic("a"), nested] }),
            &["topics[1].validate_only"],
        );
        assert_names(node, message!(BatchCreateTopicsRequest { topics: vec![new_topic("a"); 10_001] }), &["topics"]);
        let resets = [message!(OffsetReset { kind: ResetKind::Offset })];
        assert_names(
            node,
            message!(ResetOffsetsRequest { group: text("g"), resets }),
            &["resets[0].topic", "resets[0].value"],
        );
        let partitions = [message!(RecordDeletion { topic: "orders" })];
        assert_names(
            node,
            message!(DeleteRecordsRequest { partitions }),
            &["partitions[0].partition", "partitions[0].before_offset"],
        );

        let mut unfinished = set_config("orders", "cleanup.policy", "");
        unfinished.changes[0].value = None;
        assert_names(node, unfinished.clone(), &["changes[0].value"]);
        unfinished.resource = Some(message!(ConfigResource { r#type: ConfigResourceType::Broker }));
        assert_names(node, unfinished, &["resource.name", "changes[0].value"]);

        let since = message!(ListChangesRequest { after_offset: created.metadata_offset, requested_only: true });
        assert_eq!(ask(node, since)?.changes, []);
        ask(node, set_config("orders", "cleanup.policy", ""))?;
        assert_eq!(ask(node, topic("orders"))?.configs["cleanup.policy"], "", "an explicit empty value");
        Ok(())
    });
}

#[test]
fn a_reset_takes_seconds_and_kafkas_numbers_for_positions() {
    spec(1, 1).run(|cluster| {
        let operator = crate::commands::records::operator::Operator::new(cluster.bootstrap())?;
        operator.create("orders", 1)?;
        operator
            .ok(r#"seq -f '{"value": "v", "timestamp": 170000000%g000}' 0 2 | odradek produce orders --format json"#)?;
        let node = cluster.active_controller()?;
        for (kind, value, expected) in [
            (ResetKind::Timestamp, 1_700_000_001, 1),
            (ResetKind::Timestamp, 1_700_000_002_000, 2),
            (ResetKind::Latest, -1, 3),
            (ResetKind::Earliest, -2, 0),
        ] {
            assert_eq!(
                ask(node, reset("g", "orders", kind, value))?.offsets[0].new_offset,
                expected,
                "{kind:?} {value}"
            );
        }
        Ok(())
    });
}

#[test]
fn a_call_that_achieves_nothing_fails_with_a_code_that_says_why() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        ask(node, new_topic("orders"))?;
        ask(node, set_config("orders", "retention.ms", "1000000"))?;
        let expected = Some(message!(ExpectedConfigs { unset: ["retention.ms".to_owned()] }));
        let outdated = AlterConfigsRequest { expected, ..set_config("orders", "retention.ms", "2000000") };
        assert_fails(ask(node, outdated), Code::Aborted, "INVALID_UPDATE_VERSION");

        ask_any(cluster, reset("billing", "orders", ResetKind::Earliest, 0))?;
        let mut mistyped = reset("billing", "orders", ResetKind::Uncommitted, 0);
        mistyped.resets.extend(reset("billing", "ordres", ResetKind::Latest, 0).resets);
        let planned = ask(node, ResetOffsetsRequest { validate_only: true, ..mistyped.clone() })?.offsets;
        assert_eq!(Vec::from_iter(planned.iter().map(|one| one.error.as_str())), ["", "UNKNOWN_TOPIC_OR_PARTITION"]);
        let status = assert_fails(ask(node, mistyped), Code::NotFound, "UNKNOWN_TOPIC_OR_PARTITION");
        assert!(status.message().contains("ordres"), "{status}");
        assert_fails(ask(node, reset("biling", "", ResetKind::Latest, 0)), Code::NotFound, "GROUP_ID_NOT_FOUND");
        assert_eq!(committed(cluster, "billing")?, Some(0));

        for (broker_id, code, reason) in
            [(7, Code::NotFound, "BROKER_ID_NOT_REGISTERED"), (1, Code::FailedPrecondition, "INVALID_REQUEST")]
        {
            let request = WatchDecommissionRequest { broker_id: Some(broker_id), ..Default::default() };
            assert_fails(read_all(node, async |mut client| client.watch_decommission(request).await), code, reason);
        }
        Ok(())
    });
}

#[test]
fn the_size_of_a_disk_excludes_the_space_reserved_for_root() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        let listed =
            read_all(node, async |mut client| client.describe_log_dirs(DescribeLogDirsRequest::default()).await)?;
        let dir = &listed[0].dirs[0];
        let stat = rustix::fs::statvfs(dir.path.as_str())?;
        let capacity = (stat.f_blocks - stat.f_bfree + stat.f_bavail) * stat.f_frsize;
        // Where the host limits the free space, the reserve follows the writes of other programs.
        let total = dir.total_bytes.context("a size")?.unsigned_abs();
        ensure!(total.abs_diff(capacity) < capacity / 50, "{total} instead of {capacity}");
        Ok(())
    });
}

#[test]
fn guards_protect_every_caller_until_it_forces() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        let unregister = message!(UnregisterBrokerRequest { broker_id: 1 });
        assert_fails(ask(node, unregister.clone()), Code::FailedPrecondition, "INVALID_REQUEST");

        let former = ask(node, new_topic("orders"))?.topic_id;
        let by_id = message!(DeleteTopicRequest { name: "orders", topic_id: former });
        ask(node, by_id.clone())?;
        ask(node, new_topic("orders"))?;
        assert_fails(ask(node, by_id), Code::NotFound, "UNKNOWN_TOPIC_ID");
        assert_fails(
            ask(node, message!(FenceBrokerRequest { broker_id: 1 })),
            Code::FailedPrecondition,
            "INVALID_REQUEST",
        );
        let three = CreateTopicRequest { replication_factor: Some(3), ..new_topic("three") };
        assert_fails(ask(node, three), Code::FailedPrecondition, "INVALID_REPLICATION_FACTOR");

        let mut elsewhere = Request::new(message!(DeleteTopicRequest { name: "orders" }));
        elsewhere.metadata_mut().insert(call::CLUSTER_ID_HEADER, "another".parse()?);
        assert_fails(send(node, elsewhere), Code::FailedPrecondition, "INCONSISTENT_CLUSTER_ID");

        ask_any(cluster, reset("billing", "orders", ResetKind::Earliest, 0))?;
        let internal = message!(DeleteTopicRequest { name: "__consumer_offsets" });
        assert_fails(ask(node, internal.clone()), Code::FailedPrecondition, "INVALID_REQUEST");
        assert_eq!(
            ask(node, message!(BatchDeleteTopicsRequest { topics: [internal.clone()] }))?.topics[0].error,
            "INVALID_REQUEST"
        );
        assert_eq!(committed(cluster, "billing")?, Some(0));
        ask(node, DeleteTopicRequest { force: true, ..internal })?;
        ask(node, UnregisterBrokerRequest { force: true, ..unregister })?;
        assert_eq!(ask(node, ListBrokersRequest::default())?.brokers, []);
        Ok(())
    });
}

#[test]
fn a_call_ends_at_its_deadline_and_an_expired_change_is_not_made() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        // On a busy machine the client's own timer may come first, with CANCELLED.
        let future = message!(ListTopicsRequest { min_metadata_offset: 1_000_000_i64 });
        wait_for("a response before the client's own timer", LIMIT, || {
            let mut request = Request::new(future.clone());
            request.set_timeout(Duration::from_millis(200));
            let status = send(node, request).expect_err("no such offset");
            Ok((status.code() == Code::DeadlineExceeded).then_some(()))
        })?;
        let mut expired = Request::new(new_topic("late"));
        expired.set_timeout(Duration::from_nanos(1));
        send(node, expired).expect_err("too late");
        assert_fails(ask(node, future), Code::Unavailable, "");
        assert_fails(ask(node, topic("late")), Code::NotFound, "UNKNOWN_TOPIC_OR_PARTITION");
        Ok(())
    });
}
