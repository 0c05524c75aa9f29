//! Real clients whose requests arrive late or are retried, and healthy ones that the protection against late requests must not disturb.

use std::cell::OnceCell;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::cluster::{Permit, free_port, repository};
use odradek_tests::holding_proxy::{HoldingProxy, RequestFate};
use odradek_tests::install::install;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::process::{Process, run_ok};
use odradek_tests::scripts::{node, python};
use odradek_tests::{Cli, Cluster, Spec, ensure_eq, go, java, real, wait_for};
use odradek_wire::ApiKey;
use rdkafka::producer::{BaseProducer, Producer};

use super::frameworks::OPENED_TO_FLINK;
use super::old_clients::{BROKERS, OldProducer, restart, wait_for_progress};
use crate::protocol::transactions::{LIMIT, read, send};

const RUN_LIMIT: Duration = Duration::from_secs(300);

/// Runs one broker, which clients reach through the proxy.
fn behind_proxy(body: impl FnOnce(&Cluster, &HoldingProxy) -> anyhow::Result<()>) {
    let address = format!("127.0.0.1:{}", free_port());
    let proxy = OnceCell::new();
    let start = |cluster: &Cluster| {
        let started = HoldingProxy::start(&address, &cluster.broker(1).address)?;
        proxy.get_or_init(|| started);
        cluster.format()
    };
    let spec = Spec::new(1, 1).small_internal_topics();
    spec.set_broker(1, "advertised.listeners", format!("PLAINTEXT://{address}"))
        .run_prepared(start, |cluster| body(cluster, proxy.get().context("the proxy")?));
}

/// KAFKA-17754. `run` ends a transaction with a debit, and then one with a debit and a credit in the opposite way. The first EndTxn
/// times out or breaks its connection, and reaches the broker between the second debit and its credit.
fn check_late_end_txn(run: impl Fn(&Cluster, &str, bool) -> anyhow::Result<()>) {
    behind_proxy(|cluster, proxy| {
        for (name, fate, commits_first, debits, credits) in [
            ("late-commit", RequestFate::Hold, true, &["first"][..], &[][..]),
            ("late-abort", RequestFate::Hold, false, &["second"], &["second"]),
            ("hidden-close", RequestFate::HoldAndBreak, true, &["first"], &[]),
        ] {
            let expected = [(format!("{name}-debits"), debits), (format!("{name}-credits"), credits)];
            for (topic, _) in &expected {
                cluster.client().create_topic(&NewTopic::new(topic, 1, 1))?;
            }
            let mut script =
                [(ApiKey::EndTxn, fate), (ApiKey::AddPartitionsToTxn, RequestFate::ReleaseHeld)].into_iter().peekable();
            proxy.decide_by(move |api, frame| {
                let is_due = api == ApiKey::EndTxn || frame.windows(7).any(|bytes| bytes == b"credits");
                script.next_if(|(next, _)| *next == api && is_due).map_or(RequestFate::Forward, |(_, fate)| fate)
            });

            run(cluster, name, commits_first)?;
            ensure_eq!(proxy.fates(), [fate, RequestFate::ReleaseHeld]);
            wait_for("the last markers", LIMIT, || {
                let described = cluster.broker_cli().json(&format!("txn describe {name}"))?;
                Ok(described["state"].as_str().filter(|state| state.starts_with("Complete")).map(drop))
            })?;
            for (topic, values) in expected {
                ensure_eq!(read(cluster, &topic, 0, "read_committed")?, values, "{topic}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_late_end_txn_of_java_3_9_does_not_end_the_next_transaction() {
    let Some(class_path) = java::class_path("java-old/3.9") else { return };
    // The client's default is 30 seconds.
    let timeout_ms = if std::env::var_os("ODRADEK_LONG").is_some() { "30000" } else { "4000" };
    check_late_end_txn(|cluster, name, commits_first| {
        let arguments = ["two", cluster.bootstrap(), name, if commits_first { "commit" } else { "abort" }, timeout_ms];
        run_ok(java::java(&class_path, "interop.Transfers", &arguments), RUN_LIMIT).map(drop)
    });
}

#[test]
fn a_late_end_txn_of_librdkafka_does_not_end_the_next_transaction() {
    check_late_end_txn(|cluster, name, commits_first| {
        let mut config = real::config(cluster.bootstrap());
        let producer: BaseProducer = config.set("transactional.id", name).set("socket.timeout.ms", "3000").create()?;
        producer.init_transactions(LIMIT)?;
        for (value, topics, commits) in
            [("first", &["debits"][..], commits_first), ("second", &["debits", "credits"], !commits_first)]
        {
            producer.begin_transaction()?;
            for topic in topics {
                send(&producer, &format!("{name}-{topic}"), 0, value)?;
                producer.flush(LIMIT)?;
            }
            if commits { producer.commit_transaction(LIMIT)? } else { producer.abort_transaction(LIMIT)? }
        }
        Ok(())
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn a_retry_to_which_saramas_interceptor_has_added_a_header_is_a_duplicate() {
    let Some(_) = install("go-old") else { return };
    behind_proxy(|cluster, proxy| {
        cluster.client().create_topic(&NewTopic::new("traced", 1, 1))?;
        let mut produces = 0;
        proxy.decide_by(move |api, _| {
            produces += usize::from(api == ApiKey::Produce);
            if api == ApiKey::Produce && produces == 2 { RequestFate::LoseResponse } else { RequestFate::Forward }
        });
        let mut command = Command::new(repository().join("target/go-old/bin/go-old"));
        command.args([cluster.bootstrap(), "traced", "traced", "traced", "unused"]);
        run_ok(command, RUN_LIMIT)?;
        ensure_eq!(proxy.fates(), [RequestFate::LoseResponse]);
        ensure_eq!(read(cluster, "traced", 0, "read_committed")?, ["first", "second", "third"]);
        Ok(())
    });
}

/// If a second copy succeeded at the same coordinator, the first could undo the group's progress after the command.
#[test]
#[ignore = "long: Apache Kafka"]
fn a_command_repeats_a_change_on_apache_kafka_only_if_the_coordinator_has_moved() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = Permit::take();
    let address = format!("127.0.0.1:{}", free_port());
    let advertised = format!("PLAINTEXT://{address}");
    let kafka =
        KafkaNode::start(&tools, &[("advertised.listeners", &advertised), ("offsets.topic.num.partitions", "1")])?;
    let proxy = HoldingProxy::start(&address, &kafka.bootstrap)?;
    let hold_all =
        |held| proxy.decide_by(move |api, _| if api == held { RequestFate::Hold } else { RequestFate::Forward });

    let cli = |timeout| Cli::bootstrap(&kafka.bootstrap).flag("--timeout", timeout);
    let reset = |group, offset| format!("group reset-offsets {group} --topic jobs --to-offset {offset} --execute");
    Client::new(&kafka.bootstrap).create_topic(&NewTopic::new("jobs", 1, 1))?;
    cli("60").ok("perf produce jobs --records 5 --record-bytes 1")?;
    cli("60").ok(&reset("readers", 1))?;
    // Kafka ignores the topic's ID in the request.
    cli("60").ok("records delete jobs --before 1 --execute")?;

    for (group, api) in [("readers", ApiKey::OffsetCommit), ("workers --share", ApiKey::AlterShareGroupOffsets)] {
        hold_all(api);
        let failed = cli("8").run(&reset(group, 2))?;
        ensure!(failed.code != Some(0) && failed.text().contains("does not answer"), "{failed}");
        ensure_eq!(proxy.fates(), [RequestFate::Hold], "{group}");
    }

    // The second broker is not behind the proxy.
    let _second = kafka.join(&tools, 2)?;
    wait_for("the second broker", RUN_LIMIT, || {
        Ok((Client::new(&kafka.bootstrap).metadata(None)?.brokers.len() == 2).then_some(()))
    })?;
    hold_all(ApiKey::OffsetCommit);
    std::thread::scope(|scope| {
        let command = scope.spawn(|| cli("120").ok(&reset("readers", 3)));
        wait_for("the held commit", LIMIT, || Ok(proxy.fates().first().copied()))?;
        cli("60").ok("reassign run __consumer_offsets:0=2")?;
        command.join().expect("the command does not panic")
    })?;
    ensure_eq!(proxy.fates(), [RequestFate::Hold]);
    ensure_eq!(cli("60").json("group describe readers")?["partitions"][0]["committed"], 3);
    Ok(())
}

/// A second marker would abort the producer's next transaction.
#[test]
fn txn_abort_does_not_repeat_a_marker_whose_outcome_is_unknown() {
    behind_proxy(|cluster, proxy| {
        cluster.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        let cli = cluster.broker_cli().flag("--timeout", "5");
        for fate in [RequestFate::Hold, RequestFate::LoseResponse] {
            proxy.decide_by(move |api, _| if api == ApiKey::WriteTxnMarkers { fate } else { RequestFate::Forward });
            let failed =
                cli.run("txn abort orders 0 --producer-id 7 --producer-epoch 0 --coordinator-epoch 0 --force")?;
            ensure!(failed.code != Some(0) && failed.text().contains("may have been aborted"), "{failed}");
            ensure_eq!(proxy.fates(), [fate]);
        }
        Ok(())
    });
}

#[test]
fn a_late_request_of_records_delete_spares_a_new_topic_with_the_same_name() {
    behind_proxy(|cluster, proxy| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::new("orders", 1, 1))?;
        client.produce("orders", 0, &crate::values("old", 10, 10))?;
        let mut fates = [RequestFate::Hold].into_iter();
        proxy.decide_by(move |api, _| match api {
            ApiKey::DeleteRecords => fates.next().unwrap_or(RequestFate::Forward),
            _ => RequestFate::Forward,
        });
        cluster.broker_cli().ok("records delete orders --before 10 --execute")?;

        cluster.cli().ok("topic delete orders --execute --purge")?;
        client.create_topic(&NewTopic::new("orders", 1, 1))?;
        client.produce("orders", 0, &crate::values("new", 15, 10))?;
        ensure_eq!(proxy.fates(), [RequestFate::Hold]);

        proxy.decide_by(|_, _| RequestFate::ReleaseHeld);
        cluster.broker_cli().ok("topic offsets orders")?;
        ensure!(proxy.fates().contains(&RequestFate::ReleaseHeld));
        ensure_eq!(client.read_all("orders", 0, 0)?.len(), 15);
        Ok(())
    });
}

/// The first copy of each change gets stuck, and reaches the broker after the command has succeeded and the group has moved on.
#[test]
fn the_late_copy_of_a_change_that_a_command_has_repeated_is_dropped() {
    behind_proxy(|cluster, proxy| {
        let cli = cluster.cli();
        cluster.client().create_topic(&NewTopic::new("jobs", 1, 1))?;
        cluster.client().produce("jobs", 0, &crate::values("job", 10, 10))?;
        let reset = |offset| format!("group reset-offsets readers --topic jobs --to-offset {offset} --execute");
        cli.ok(&reset(5))?;

        let deletion = "group delete readers --execute".to_owned();
        for (api, command) in [(ApiKey::OffsetCommit, reset(1)), (ApiKey::DeleteGroups, deletion)] {
            let mut fates = [RequestFate::Hold].into_iter();
            proxy.decide_by(move |key, _| {
                if key == api { fates.next().unwrap_or(RequestFate::Forward) } else { RequestFate::Forward }
            });
            cli.ok(&command)?;
            cli.ok(&reset(9))?;
            ensure_eq!(proxy.fates(), [RequestFate::Hold]);

            proxy.decide_by(|_, _| RequestFate::ReleaseHeld);
            ensure_eq!(cli.json("group describe readers")?["partitions"][0]["committed"], 9, "{command}");
            proxy.decide_by(|_, _| RequestFate::Forward);
            wait_for("the broker's log line", LIMIT, || {
                Ok(cluster.broker(1).log_text().contains(&format!("{api} was dropped")).then_some(()))
            })?;
        }
        Ok(())
    });
}

// ---- healthy clients ----

const CLIENTS: [&str; 8] =
    ["java-3.0", "java-3.9", "java-4.4", "librdkafka", "franz-go", "sarama", "aiokafka", "kafkajs"];

/// A program that prints the lines of `old_clients`. `None`, reported as skipped, on a machine that lacks its language.
fn transactional_load(client: &str) -> Option<Command> {
    let of_java = |class_path: String| java::java(&class_path, "interop.Transfers", &["load"]);
    match client {
        "java-3.0" => java::class_path("java-old/3.0").map(of_java),
        "java-3.9" => java::class_path("java-old/3.9").map(of_java),
        // The first jars in the class path are used.
        "java-4.4" => Some(of_java(format!("{}:{}", java::class_path("java")?, java::class_path("java-old/3.9")?))),
        "franz-go" | "sarama" => {
            let mut command = Command::new(go::program()?);
            command.args([client, "transactions"]);
            Some(command)
        }
        "kafkajs" => node("transactions.js", &[]),
        _ => python("transactions.py", &[client]),
    }
}

fn rolling_cluster() -> Spec {
    let spec = Spec::new(1, 3).set("min.insync.replicas", 2).set("odradek.controlled.shutdown.linger.ms", 2_000);
    spec.set("transaction.state.log.num.partitions", 3).set("offsets.topic.num.partitions", 3)
}

fn refusals(cluster: &Cluster) -> Vec<String> {
    let logs: String = cluster.brokers().map(|broker| broker.log_text()).collect();
    logs.lines().filter(|line| line.contains("request.late")).map(str::to_owned).collect()
}

#[test]
fn workers_that_share_the_connection_pool_of_kafka_go_get_no_error() {
    let Some(program) = go::program() else { return };
    Spec::new(1, 1).small_internal_topics().run(|cluster| {
        cluster.client().create_topic(&NewTopic::new("orders", 1, 1))?;
        let mut command = Command::new(program);
        command.args(["kafka-go", "pooled", cluster.bootstrap(), "orders"]);
        run_ok(command, RUN_LIMIT)?;
        ensure_eq!(refusals(cluster), Vec::<String>::new());
        Ok(())
    });
}

#[test]
#[ignore = "long: further clients and frameworks"]
fn transactions_of_all_clients_are_undisturbed_by_a_rolling_restart_and_by_returning_coordinators() {
    let Some(commands) = CLIENTS.into_iter().map(transactional_load).collect::<Option<Vec<_>>>() else { return };
    rolling_cluster().run(|cluster| {
        let end_file = cluster.scratch("producers")?.join("end");
        let mut producers = Vec::new();
        for (client, mut command) in CLIENTS.into_iter().zip(commands) {
            command.args([cluster.bootstrap(), client, client]);
            producers.push(OldProducer::start(cluster, command, client, false, &end_file)?);
        }
        wait_for_progress(&mut producers)?;
        for id in BROKERS {
            restart(cluster, id, &mut producers).with_context(|| format!("the restart of broker {id}"))?;
        }
        ensure_eq!(refusals(cluster), Vec::<String>::new());

        // Every coordinator leaves its broker and returns, while the clients' connections stay open.
        for id in BROKERS {
            cluster.cli().ok(&format!("broker fence {id}"))?;
            wait_for_progress(&mut producers)?;
            cluster.cli().ok(&format!("broker unfence {id}"))?;
            cluster.cli().ok("wait --in-sync")?;
            cluster.cli().ok("elect preferred --all")?;
            wait_for_progress(&mut producers)?;
        }
        // A client repeats an EndTxn that is the first request on its connection since the return.
        ensure_eq!(refusals(cluster).iter().find(|line| !line.contains("EndTxn was refused")), None::<&String>);

        fs::write(&end_file, "")?;
        producers.iter_mut().try_for_each(|producer| producer.check(cluster))
    });
}

/// The job fails once, and a new producer commits the transactions of its last checkpoint.
#[test]
#[ignore = "long: further clients and frameworks"]
fn flink_is_undisturbed_by_a_rolling_restart() {
    let Some(class_path) = java::class_path("flink") else { return };
    rolling_cluster().run(|cluster| {
        let mut command = java::java(&class_path, "interop.ExactlyOnce", &[cluster.bootstrap()]);
        command.env("JDK_JAVA_OPTIONS", format!("{OPENED_TO_FLINK} -Drolling=true"));
        let mut job = Process::start(command, &cluster.scratch("flink")?.join("log"))?;
        let output = |job: &Process| fs::read_to_string(job.log()).unwrap_or_default();
        wait_for("the job's failure", RUN_LIMIT, || Ok(output(&job).contains("the job fails").then_some(())))
            .with_context(|| output(&job))?;
        for id in BROKERS {
            restart(cluster, id, &mut [])?;
        }
        ensure!(job.exited().is_none(), "the job has ended before the last restart:\n{}", output(&job));
        ensure!(job.wait(RUN_LIMIT)?.success(), "{}", output(&job));
        ensure_eq!(refusals(cluster), Vec::<String>::new());
        Ok(())
    });
}
