//! The history of changes: their authors, their survival in snapshots, and streams that follow them.

use odradek_tests::real;

use super::*;
use crate::monitoring::metrics::scraped;

#[test]
fn changes_name_their_authors_and_survive_a_snapshot() {
    spec(1, 1).set("metadata.log.max.snapshot.interval.ms", 100).run(|cluster| {
        let node = cluster.active_controller()?;
        real::create_topic(cluster.bootstrap(), "orders", 2, 1, &[("retention.ms", "5000")])?;
        let change =
            AlterConfigsRequest { request_id: "shorten".into(), ..set_config("orders", "retention.ms", "1000") };
        let mut named = Request::new(change.clone());
        named.metadata_mut().insert(call::CLIENT_ID_HEADER, "night-shift".parse()?);
        let changed = send(node, named)?;

        let list = || ask_any(cluster, message!(ListChangesRequest { requested_only: true })).map(|page| page.changes);
        let changes = list()?;
        let summaries: Vec<_> = changes.iter().map(|change| change.summary.as_str()).collect();
        assert_eq!(
            summaries,
            [
                "created topic orders (2 partitions)",
                "set retention.ms=5000 on topic/orders",
                "set retention.ms=1000 on topic/orders (was 5000)"
            ]
        );
        for (change, client_id, tool) in
            [(&changes[0], "rdkafka", "librdkafka/"), (&changes[2], "night-shift", "tonic/")]
        {
            let author = change.author.as_ref().context("an author")?;
            assert_eq!([&author.user, &author.client_id, &author.address], ["User:ANONYMOUS", client_id, "127.0.0.1"]);
            assert!(author.tool.starts_with(tool), "{author:?}");
            let words = ["metadata.changed", &change.summary, "User:ANONYMOUS", client_id, "127.0.0.1", tool];
            wait_for("the change's line", LIMIT, || {
                Ok(node.log_text().lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(()))
            })?;
        }

        let covering = format!("{:020}", changed.metadata_offset);
        wait_for("a snapshot with the change", LIMIT, || {
            let mut names = std::fs::read_dir(node.data().join("snapshots"))?
                .flatten()
                .flat_map(|entry| entry.file_name().into_string());
            Ok(names.find(|name| name.ends_with(".snapshot") && *name > covering))
        })?;
        node.kill()?;
        node.start()?;
        assert_eq!(ask_any(cluster, change)?, changed);
        assert_eq!(list()?, changes);
        assert_eq!(node.log_text().matches("metadata.changed").count(), 2);
        Ok(())
    });
}

#[test]
fn a_watch_resumes_on_another_controller_without_a_gap() {
    spec(3, 1).run(|cluster| {
        let (active, others) = roles(cluster)?;
        let has = |response: &WatchResponse, kind| response.changes.iter().any(|change| change.kind() == kind);
        let mut create = Some(new_topic("orders"));
        let live = read_until(
            active,
            async |mut client| client.watch(message!(WatchRequest { topics: true })).await,
            |response| {
                create.take().map(|request| ask_any(cluster, request).expect("created"));
                has(response, ChangeKind::TopicCreated)
            },
        )?;
        let after_offset = live.last().map(|response| response.metadata_offset);

        active.kill()?;
        ask_any(cluster, message!(CreatePartitionsRequest { name: "orders", partitions: 3 }))?;
        ask_any(cluster, message!(FenceBrokerRequest { broker_id: 1, force: true }))?;
        let end = ask_any(cluster, message!(DeleteTopicRequest { name: "orders" }))?.metadata_offset;
        let resume = |request: WatchRequest| {
            let open =
                async |mut client: AdminServiceClient<_>| client.watch(WatchRequest { after_offset, ..request }).await;
            let responses = wait_for("the stream", LIMIT, || {
                Ok(Some(read_until(others[0], open, |response| response.metadata_offset >= end)?))
            })?;
            anyhow::Ok(Vec::from_iter(
                responses.into_iter().flat_map(|response| response.changes).map(|change| change.summary),
            ))
        };
        let mut of_topics = resume(message!(WatchRequest { topics: true }))?;
        assert!(
            of_topics.iter().any(|summary| summary.starts_with("3 partitions of topic orders: 3 lost the leader")),
            "{of_topics:?}"
        );
        of_topics.retain(|summary| !summary.contains(" of topic "));
        assert_eq!(
            of_topics,
            ["added 2 partitions to topic orders (3 partitions)", "deleted topic orders (3 partitions)"]
        );
        let of_brokers = resume(message!(WatchRequest { brokers: true }))?;
        assert!(
            of_brokers.contains(&"broker 1 was fenced".to_owned())
                && of_brokers.iter().all(|one| one.starts_with("broker 1"))
        );

        let cut_off = read_until(
            others[0],
            async |mut client| client.watch(message!(WatchRequest { topics: true })).await,
            |_| others[1].is_running() && others[1].kill().is_err(),
        );
        assert_eq!(cut_off.expect_err("no majority").code(), Code::Unavailable);
        Ok(())
    });
}

#[test]
fn a_watch_follows_groups_and_refuses_an_offset_that_is_no_longer_kept() {
    spec(1, 1).run(|cluster| {
        let node = cluster.active_controller()?;
        let start = ask(node, new_topic("orders"))?.metadata_offset;
        ask_any(cluster, reset("old", "orders", ResetKind::Earliest, 0))?;
        let seen = read_until(
            node,
            async |mut client| client.watch(message!(WatchRequest { groups: true })).await,
            |response| {
                if response.groups_synced {
                    ask_any(cluster, reset("new", "orders", ResetKind::Earliest, 0)).expect("created");
                    ask_any(cluster, message!(DeleteGroupsRequest { groups: ["old".to_owned()] })).expect("deleted");
                }
                response.deleted_groups == ["old"]
            },
        )?;
        assert_eq!(
            Vec::from_iter(seen.iter().flat_map(|response| &response.groups).map(|one| &one.group)),
            ["old", "new"]
        );

        // Each change holds 2 KiB of values.
        let long = |index| {
            set_config(
                "orders",
                "leader.replication.throttled.replicas",
                &format!("0:{index},{}1:1", " ".repeat(1_024)),
            )
        };
        for _ in 0..2 {
            let altered =
                ask(node, message!(BatchAlterConfigsRequest { resources: Vec::from_iter((0..1_200).map(long)) }))?;
            assert_eq!(altered.resources[0].message, "");
        }
        for after_offset in [start, i64::MAX] {
            let request = message!(WatchRequest { after_offset });
            assert_fails(read_all(node, async |mut client| client.watch(request).await), Code::OutOfRange, "");
        }
        assert!(ask(node, ListChangesRequest::default())?.complete_since_ms > 0);
        Ok(())
    });
}

#[test]
fn twenty_watches_share_one_poll_of_the_groups() {
    spec(1, 1).set("odradek.metrics.listener", "127.0.0.1:0").run(|cluster| {
        let node = cluster.active_controller()?;
        ask(node, new_topic("orders"))?;
        ask_any(cluster, reset("old", "orders", ResetKind::Earliest, 0))?;
        let polls = || -> anyhow::Result<f64> {
            let text = scraped(cluster.broker(1))?;
            let series = "kafka_network_requestmetrics_requests_total{request=\"ListGroups\"";
            let counts = text.lines().filter(|line| line.starts_with(series));
            Ok(counts.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
        };
        let has_new = |response: &WatchResponse| response.groups.iter().any(|one| one.group == "new");
        let watch =
            async |mut client: AdminServiceClient<_>| client.watch(message!(WatchRequest { groups: true })).await;

        let before = polls()?;
        let began = std::time::Instant::now();
        let (synced, all_synced) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let follow = || {
                read_until(node, watch, |response| {
                    if response.groups_synced {
                        synced.send(()).expect("the test waits");
                    }
                    has_new(response)
                })
            };
            let streams = Vec::from_iter((0..20).map(|_| scope.spawn(follow)));
            (0..20).try_for_each(|_| all_synced.recv_timeout(LIMIT))?;
            ask_any(cluster, reset("new", "orders", ResetKind::Earliest, 0))?;
            for stream in streams {
                let seen = stream.join().expect("no panic")?;
                let groups = Vec::from_iter(seen.iter().flat_map(|response| &response.groups).map(|one| &one.group));
                ensure_eq!(groups, ["old", "new"]);
            }
            anyhow::Ok(())
        })?;

        // One poll lists the groups at most twice a second, and every stream has needed two lists.
        let count = polls()? - before;
        ensure!((2.0..=2.0 * began.elapsed().as_secs_f64() + 1.0).contains(&count), "{count} in {:?}", began.elapsed());
        Ok(())
    });
}
