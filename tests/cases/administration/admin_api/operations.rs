//! Each group of calls, with its dry run, checked against the cluster's state.

use odradek_tests::client::NewTopic;
use odradek_tests::real;
use odradek_tests::real::GroupMember;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::*;
use crate::values;

/// Makes a change after its dry run, which must leave `$state` as it is. The change must alter it. Returns both responses.
macro_rules! after_dry_run {
    ($cluster:expr, $request:expr, $state:expr) => {{
        let (mut request, before) = ($request, $state);
        request.validate_only = true;
        let predicted = ask_any($cluster, request.clone())?;
        assert_eq!($state, before, "a dry run of {request:?}");
        request.validate_only = false;
        let done = ask_any($cluster, request)?;
        wait_for(stringify!($state), LIMIT, || Ok(($state != before).then_some(())))?;
        [predicted, done]
    }};
}

fn whole(topic: &str) -> Vec<TopicPartitions> {
    vec![message!(TopicPartitions { topic })]
}

fn offset(cluster: &Cluster, topic: &str, position: OffsetPosition) -> anyhow::Result<i64> {
    let listed = ask_any(cluster, message!(ListOffsetsRequest { topics: whole(topic), position }))?;
    listed.offsets[0].offset.with_context(|| format!("{listed:?}"))
}

fn effective(node: &Node, resource: ConfigResource, name: &str) -> anyhow::Result<EffectiveConfig> {
    let request = message!(DescribeConfigsRequest { resources: [resource], names: [name.to_owned()] });
    let mut described =
        read_all(node, async |mut client| client.describe_configs(request).await)?.remove(0).resources.remove(0);
    described.configs.pop().context(described.message)
}

#[test]
fn topics_and_configs_change_in_batches() {
    spec(1, 1).set("log.segment.bytes", 2_000_000).run(|cluster| {
        let node = cluster.active_controller()?;
        let topics = || ask(node, ListTopicsRequest::default()).map(|listed| listed.topics);
        let errors = |outcomes: TopicOutcomes| Vec::from_iter(outcomes.topics.into_iter().map(|one| one.error));
        let create = message!(BatchCreateTopicsRequest { topics: ["b", "no spaces", "a"].map(new_topic) });
        assert_eq!(after_dry_run!(cluster, create, topics()?).map(errors), [["", "INVALID_TOPIC_EXCEPTION", ""]; 2]);
        let grow = ["b", "none"].map(|name| message!(CreatePartitionsRequest { name, partitions: 2 }));
        let grow = message!(BatchCreatePartitionsRequest { topics: grow });
        assert_eq!(after_dry_run!(cluster, grow, topics()?).map(errors), [["", "UNKNOWN_TOPIC_OR_PARTITION"]; 2]);

        let of_a = |name| effective(node, resource(ConfigResourceType::Topic, "a"), name);
        let alter = message!(BatchAlterConfigsRequest {
            resources: [set_config("b", "retention.ms", "soon"), set_config("a", "retention.ms", "9000")]
        });
        for altered in after_dry_run!(cluster, alter, of_a("retention.ms")?) {
            assert_eq!(Vec::from_iter(altered.resources.iter().map(|one| &one.error)), ["INVALID_CONFIG", ""]);
        }
        for (name, value, source, default) in [
            ("retention.ms", "9000", ConfigSource::DynamicTopicConfig, "604800000"),
            ("segment.bytes", "2000000", ConfigSource::StaticBrokerConfig, "1073741824"),
            ("cleanup.policy", "delete", ConfigSource::DefaultConfig, "delete"),
        ] {
            let config = of_a(name)?;
            assert_eq!((config.value(), config.source(), config.default_value()), (value, source, default));
        }
        for value in (1_000..1_020).map(|value| value.to_string()) {
            ask(node, set_config("a", "retention.ms", &value))?;
            assert_eq!(of_a("retention.ms")?.value(), value, "the broker has caught up");
        }
        let quiet = message!(SetLogLevelsRequest {
            broker_id: 1,
            changes: [message!(ConfigChange { name: "root", value: text("WARN") })]
        });
        after_dry_run!(cluster, quiet, effective(node, resource(ConfigResourceType::BrokerLogger, "1"), "root")?);

        // Over 4 MiB in total.
        let many = message!(DescribeConfigsRequest {
            resources: vec![resource(ConfigResourceType::Broker, "1"); 210],
            include_documentation: true
        });
        let messages = read_all(node, async |mut client| client.describe_configs(many).await)?;
        assert!(messages.iter().map(prost::Message::encoded_len).sum::<usize>() > 4 << 20);
        assert_eq!(messages.iter().map(|message| message.resources.len()).sum::<usize>(), 210);

        let named = message!(DescribeTopicsRequest { names: ["none", "b"].map(String::from) });
        let described = read_all(node, async |mut client| client.describe_topics(named).await)?.remove(0);
        assert_eq!(
            (described.topics.len(), described.topics[0].partitions.len(), described.unknown),
            (1, 2, vec!["none".to_owned()])
        );
        let delete = message!(BatchDeleteTopicsRequest {
            topics: ["none", "b"].map(|name| message!(DeleteTopicRequest { name }))
        });
        assert_eq!(after_dry_run!(cluster, delete, topics()?).map(errors), [["UNKNOWN_TOPIC_OR_PARTITION", ""]; 2]);
        after_dry_run!(cluster, message!(DeleteTopicRequest { name: "a" }), topics()?);
        Ok(())
    });
}

#[test]
fn records_are_deleted_and_moved_between_directories() {
    let disks = tempfile::tempdir().expect("a directory");
    spec(1, 1).set_broker(1, "log.dirs", format!("{0}/a,{0}/b", disks.path().display())).run(|cluster| {
        let node = cluster.active_controller()?;
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("orders", 2, 1))?;
        client.create_topic(&NewTopic::new("keys", 1, 1).config("cleanup.policy", "compact"))?;
        client.produce("orders", 0, &values("order", 10, 100))?;
        let partitions = [("keys", 0, -1_i64), ("orders", 0, 4), ("orders", 1, 1), ("orders", 2, 0)]
            .map(|(topic, partition, before)| message!(RecordDeletion { topic, partition, before_offset: before }));
        for deleted in after_dry_run!(
            cluster,
            message!(DeleteRecordsRequest { partitions }),
            offset(cluster, "orders", OffsetPosition::LogStart)?
        ) {
            let rows = Vec::from_iter(deleted.partitions.iter().map(|one| (one.error.as_str(), one.log_start)));
            assert_eq!(
                rows,
                [("POLICY_VIOLATION", -1), ("", 4), ("OFFSET_OUT_OF_RANGE", -1), ("UNKNOWN_TOPIC_OR_PARTITION", -1)]
            );
        }

        let other_dir = || {
            let dirs =
                read_all(node, async |mut client| client.describe_log_dirs(DescribeLogDirsRequest::default()).await)?
                    .remove(0)
                    .dirs;
            let is_other = |dir: &LogDir| !dir.replicas.iter().any(|one| one.size_bytes > 1_000);
            dirs.into_iter().find(is_other).map(|dir| dir.path).context("the replica is in both")
        };
        let partitions = [message!(PartitionName { topic: "orders", partition: 0 })];
        let request = message!(AlterReplicaLogDirsRequest { broker_id: 1, path: "/nowhere", partitions });
        assert_fails(ask(node, request.clone()), Code::NotFound, "LOG_DIR_NOT_FOUND");
        after_dry_run!(cluster, AlterReplicaLogDirsRequest { path: other_dir()?, ..request }, other_dir()?);
        assert_eq!(client.read_all("orders", 0, 4)?.len(), 6);
        Ok(())
    });
}

#[test]
fn streams_follow_a_reassignment_and_a_decommission_to_their_ends() {
    spec(1, 3).run(|cluster| {
        let node = cluster.active_controller()?;
        cluster.client().create_topic(&NewTopic::assigned("orders", &[&[1]]))?;
        let partition = || ask(node, topic("orders")).map(|mut described| described.partitions.remove(0));
        let brokers = || ask(node, ListBrokersRequest::default()).map(|listed| listed.brokers);
        // A fenced target holds the move up.
        after_dry_run!(cluster, message!(FenceBrokerRequest { broker_id: 2 }), brokers()?);
        let reassignments = [message!(Reassignment { topic: "orders", partition: 0, replicas: [2, 1] })];
        after_dry_run!(cluster, message!(AlterReassignmentsRequest { reassignments }), partition()?.replicas);
        let progress = read_until(
            node,
            async |mut client| client.watch_reassignments(WatchReassignmentsRequest::default()).await,
            |_| ask(node, message!(UnfenceBrokerRequest { broker_id: 2 })).is_err(),
        )?;
        assert_eq!(progress[0].reassignments[0].adding, [2]);
        assert_eq!(progress.last().map(|last| last.partitions_left), Some(0));
        let elect = message!(ElectLeadersRequest { election_type: i32::from(ElectionType::Preferred), all: true });
        after_dry_run!(cluster, elect, partition()?.leader);

        ask(node, message!(UnregisterBrokerRequest { broker_id: 1, force: true, validate_only: true }))?;
        after_dry_run!(cluster, message!(DecommissionBrokerRequest { broker_id: 1 }), brokers()?);
        let progress = read_all(node, async |mut client| {
            client.watch_decommission(message!(WatchDecommissionRequest { broker_id: 1 })).await
        })?;
        assert!(progress.last().is_some_and(|last| last.unregistered), "{progress:?}");
        assert_eq!(partition()?.replicas, [2, 3]);
        Ok(())
    });
}

#[test]
fn members_offsets_and_groups_are_removed() {
    spec(1, 1).set("group.initial.rebalance.delay.ms", 0).run(|cluster| {
        let node = cluster.active_controller()?;
        cluster.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        for group in ["classic", "consumer"] {
            ask_any(cluster, reset(group, "orders", ResetKind::Earliest, 0))?;
            let mut config = real::config(cluster.bootstrap());
            let consumer: BaseConsumer =
                config.set("group.id", group).set("group.protocol", group).set("group.instance.id", "one").create()?;
            let consumer = GroupMember::subscribe(consumer, &["orders"])?;
            wait_for("the assignment", LIMIT, || {
                consumer.poll(Duration::from_millis(10));
                Ok((consumer.assignment()?.count() == 1).then_some(()))
            })?;
            // A static member stays in its group.
            drop(consumer);
            let delete_offsets =
                message!(DeleteOffsetsRequest { group: text(group), topics: whole("orders"), validate_only: true });
            assert_eq!(ask(node, delete_offsets.clone())?.partitions[0].error, "GROUP_SUBSCRIBED_TO_TOPIC");
            let delete = message!(DeleteGroupsRequest { groups: [group.to_owned()], validate_only: true });
            assert_eq!(ask(node, delete.clone())?.groups[0].error, "NON_EMPTY_GROUP");
            assert_fails(
                ask(node, reset(group, "orders", ResetKind::Latest, 0)),
                Code::FailedPrecondition,
                "NON_EMPTY_GROUP",
            );

            let groups = || {
                read_all(node, async |mut client| client.describe_groups(DescribeGroupsRequest::default()).await)
                    .map(|mut all| all.remove(0).groups)
            };
            let remove = message!(RemoveGroupMembersRequest {
                group: text(group),
                instance_ids: ["one", "two"].map(String::from)
            });
            for removed in after_dry_run!(cluster, remove, groups()?[0].members.len()) {
                assert_eq!(Vec::from_iter(removed.members.iter().map(|one| &one.error)), ["", "UNKNOWN_MEMBER_ID"]);
            }
            after_dry_run!(cluster, delete_offsets, committed(cluster, group)?);
            after_dry_run!(cluster, delete, groups()?.len());
        }
        Ok(())
    });
}

#[test]
fn an_open_transaction_is_found_and_ended() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        let producer: BaseProducer = real::config(cluster.bootstrap()).set("transactional.id", "payments").create()?;
        producer.init_transactions(LIMIT)?;
        producer.begin_transaction()?;
        for name in ["a", "b"] {
            cluster.client().create_topic(&NewTopic::new(name, 1, 1))?;
            producer.send(BaseRecord::<(), _>::to(name).payload("open")).map_err(|(error, _)| error)?;
        }
        producer.flush(LIMIT)?;
        let list = |request: ListTransactionsRequest| {
            read_all(node, async |mut client| client.list_transactions(request).await)
        };
        assert_fails(
            list(message!(ListTransactionsRequest { pattern: "(" })),
            Code::InvalidArgument,
            "INVALID_REGULAR_EXPRESSION",
        );
        let listed = list(message!(ListTransactionsRequest { states: ["Ongoing".to_owned()] }))?.remove(0).transactions;
        let writer = ask(node, message!(DescribeProducersRequest { topics: whole("a") }))?.partitions[0].producers[0];
        assert_eq!((writer.producer_id, writer.transaction_start_offset), (listed[0].producer_id, Some(0)));
        let ids = ["payments", "none"].map(String::from);
        let described =
            ask(node, message!(DescribeTransactionsRequest { transactional_ids: ids.clone() }))?.transactions;
        assert_eq!((described[0].topics.len(), described[1].error.as_str()), (2, "TRANSACTIONAL_ID_NOT_FOUND"));

        let abort = message!(AbortTransactionRequest { topic: "a", partition: 0, start_offset: 0_i64 });
        assert_fails(ask(node, abort.clone()), Code::FailedPrecondition, "INVALID_TXN_STATE");
        after_dry_run!(
            cluster,
            AbortTransactionRequest { force: true, ..abort },
            offset(cluster, "a", OffsetPosition::LastStable)?
        );
        after_dry_run!(
            cluster,
            message!(FenceProducersRequest { transactional_ids: ids }),
            offset(cluster, "b", OffsetPosition::LastStable)?
        );
        assert!(producer.commit_transaction(LIMIT).is_err(), "the producer is fenced");
        Ok(())
    });
}

#[test]
fn a_dry_run_reads_the_records_that_a_change_deletes() {
    spec(1, 1).run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("t", 1, 1))?;
        cluster.client().produce("t", 0, &values("r", 10, 10))?;
        ask_any(cluster, reset("g", "t", ResetKind::Offset, 4))?;
        let deletion = message!(DeleteTopicRequest { name: "t", validate_only: true, with_loss: true });
        let shorter =
            AlterConfigsRequest { validate_only: true, with_loss: true, ..set_config("t", "retention.bytes", "0") };
        for loss in [ask_any(cluster, deletion.clone())?.loss, ask_any(cluster, shorter)?.loss] {
            let loss = loss.context("a loss")?;
            assert_eq!((loss.records, loss.unread.get("g"), loss.is_partial), (10, Some(&6), false));
        }
        let refused = ask_any(cluster, DeleteTopicRequest { validate_only: false, ..deletion });
        ensure!(refused.is_err(), "{refused:?}");
        assert_eq!(offset(cluster, "t", OffsetPosition::LogEnd)?, 10);
        Ok(())
    });
}
