//! Random actions of operators in quick succession, during faults: elections, reassignments, moves between log directories,
//! more partitions for internal topics, and configs of every level, some of which contradict each other. The cluster may
//! accept or refuse each action, but none may cost a record.

use std::time::{Duration, Instant};

use anyhow::Context;
use odradek_tests::client::Connection;
use odradek_tests::wire::error;
use odradek_tests::{Client, Cluster};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::history::History;
use crate::requests::{self, ConfigTarget};
use crate::{ALL, ALL_PARTITIONS, KEYED, KEYED_PARTITIONS, TRANSACTIONS, admin};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OperatorAction {
    /// Several reassignments and elections in a row.
    Shuffle,
    /// A replica moves to a random log directory of its broker.
    MoveReplica,
    GrowInternal,
    SetConfig,
    UnsetConfig,
}

const ACTIONS: [OperatorAction; 6] = [
    OperatorAction::Shuffle,
    OperatorAction::MoveReplica,
    OperatorAction::MoveReplica,
    OperatorAction::GrowInternal,
    OperatorAction::SetConfig,
    OperatorAction::UnsetConfig,
];

const INTERNAL: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// Configs of brokers. Some values are refused, and some contradict the configs of topics or files. Every topic overrides
/// retention, so no value may delete a record.
const OF_BROKERS: [(&str, &[&str]); 12] = [
    ("log.cleaner.max.compaction.lag.ms", &["1000", "60000"]),
    ("log.cleaner.min.compaction.lag.ms", &["0", "100000"]),
    ("log.cleaner.dedupe.buffer.size", &["4000000", "134217728"]),
    ("log.cleaner.threads", &["1", "2", "200"]),
    ("max.connections.per.ip.overrides", &["10.0.0.7", "10.0.0.7:100"]),
    ("log.retention.ms", &["1000", "3600000"]),
    ("log.retention.bytes", &["1", "1000000"]),
    ("min.insync.replicas", &["2", "-1"]),
    ("log.segment.bytes", &["14", "1048576"]),
    ("log.roll.ms", &["0", "5000"]),
    ("num.io.threads", &["0", "4"]),
    ("no.such.config", &["1"]),
];

const OF_TOPICS: [(&str, &[&str]); 7] = [
    ("min.compaction.lag.ms", &["0", "5000", "100000000"]),
    ("max.compaction.lag.ms", &["1", "4000", "100000001"]),
    ("segment.bytes", &["14", "1048576", "2000000"]),
    ("segment.ms", &["0", "2000"]),
    ("max.message.bytes", &["-1", "1048588"]),
    ("file.delete.delay.ms", &["0", "1000"]),
    ("no.such.config", &["1"]),
];
const CONFIGURED: [&str; 3] = [ALL, KEYED, TRANSACTIONS];

pub fn administer(cluster: &Cluster, history: &History, seed: u64) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut client = cluster.client();
    while !history.stops() {
        let action = *ACTIONS.choose(&mut random).context("some actions")?;
        if !history.is_left_out(&format!("{action:?}")) {
            // An action may fail while nodes are down. Operators try again later, too.
            let outcome = act(action, &mut client, cluster, history, &mut random);
            let outcome = outcome.unwrap_or_else(|error| format!("no answer: {}", error.root_cause()));
            history.note(format_args!("{action:?} {outcome}"));
            history.count(&format!("action: {action:?}"), 1);
        }
        pause(history, random.random_range(200..3_000));
    }
    Ok(())
}

fn pause(history: &History, ms: u64) {
    let until = Instant::now() + Duration::from_millis(ms);
    while Instant::now() < until && !history.stops() {
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn act(
    action: OperatorAction,
    client: &mut Client,
    cluster: &Cluster,
    history: &History,
    random: &mut SmallRng,
) -> anyhow::Result<String> {
    match action {
        OperatorAction::Shuffle => shuffle(client, cluster, history, random),
        OperatorAction::MoveReplica => move_replica(client, cluster, random),
        OperatorAction::GrowInternal => {
            let topic = *INTERNAL.choose(random).context("two")?;
            let code = ask(client, cluster, random, |one| requests::grow(one, topic, 13))?;
            Ok(format!("{topic}: error {code}"))
        }
        OperatorAction::SetConfig | OperatorAction::UnsetConfig => {
            let (level, name, value) = a_config(cluster, random)?;
            let value = (action == OperatorAction::SetConfig).then_some(value);
            let alter = |one: &mut Connection| requests::alter_config(one, &level, name, value);
            let (code, _) = match level {
                // A broker's own configs must be sent to that broker.
                ConfigTarget::Broker(id) => ask_at(client, cluster.broker(id).advertised(), alter)?,
                _ => ask(client, cluster, random, alter)?,
            };
            Ok(format!("{level:?} {name}={}: error {code}", value.unwrap_or("(default)")))
        }
    }
}

fn a_config(cluster: &Cluster, random: &mut SmallRng) -> anyhow::Result<(ConfigTarget, &'static str, &'static str)> {
    let ids: Vec<i32> = cluster.brokers().map(|broker| broker.id).collect();
    let level = match random.random_range(0..3) {
        0 => ConfigTarget::AllBrokers,
        1 => ConfigTarget::Broker(*ids.choose(random).context("a broker")?),
        _ => ConfigTarget::Topic(CONFIGURED.choose(random).context("some topics")?),
    };
    let configs = if matches!(level, ConfigTarget::Topic(_)) { &OF_TOPICS[..] } else { &OF_BROKERS[..] };
    let (name, values) = *configs.choose(random).context("some configs")?;
    Ok((level, name, values.choose(random).context("some values")?))
}

/// Sends a request to a random broker.
fn ask<T>(
    client: &mut Client,
    cluster: &Cluster,
    random: &mut SmallRng,
    ask: impl FnOnce(&mut Connection) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let brokers: Vec<&str> = cluster.brokers().map(|broker| broker.advertised()).collect();
    ask_at(client, brokers.choose(random).context("a broker")?, ask)
}

fn ask_at<T>(
    client: &mut Client,
    address: &str,
    ask: impl FnOnce(&mut Connection) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let answer = client.connection(address).and_then(ask);
    if answer.is_err() {
        client.forget(address);
    }
    answer
}

/// Changes leaders so quickly that brokers receive several changes at once.
fn shuffle(client: &mut Client, cluster: &Cluster, history: &History, random: &mut SmallRng) -> anyhow::Result<String> {
    let (topic, partitions) = *[(ALL, ALL_PARTITIONS), (KEYED, KEYED_PARTITIONS)].choose(random).context("two")?;
    let count = random.random_range(2..6);
    let mut accepted = 0;
    for _ in 0..count {
        let done = if random.random_bool(0.5) {
            admin::reassign(cluster, history, topic, partitions, random)?.1
        } else {
            let code = ask(client, cluster, random, |one| requests::elect(one, topic, (0..partitions).collect()))?;
            code == error::NONE
        };
        accepted += i32::from(done);
        std::thread::sleep(Duration::from_millis(random.random_range(0..150)));
    }
    Ok(format!("{topic}: {accepted} of {count} accepted"))
}

fn move_replica(client: &mut Client, cluster: &Cluster, random: &mut SmallRng) -> anyhow::Result<String> {
    let (topic, partitions) = *[(ALL, ALL_PARTITIONS), (KEYED, KEYED_PARTITIONS)].choose(random).context("two")?;
    let partition = random.random_range(0..partitions);
    let brokers: Vec<_> = cluster.brokers().collect();
    let broker = *brokers.choose(random).context("a broker")?;
    let dirs = broker.log_dirs();
    let dir = dirs.choose(random).context("a directory")?.display().to_string();
    let code = ask_at(client, broker.advertised(), |one| requests::move_replica(one, topic, partition, &dir))?;
    Ok(format!("{topic}-{partition} to {dir}: error {code}"))
}
