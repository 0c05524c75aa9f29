//! A stopping broker redirects its clients to the new leaders and coordinators before it closes its ports.

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::wire::{Batch, Reader};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
const LINGER: &str = "odradek.controlled.shutdown.linger.ms";
const TIMEOUT: &str = "odradek.controlled.shutdown.timeout.ms";
/// Far longer than the test waits for a stop.
const HOUR_MS: u32 = 3_600_000;

fn spec(timeout_ms: u32) -> Spec {
    let spec = Spec::new(1, 2).small_internal_topics().set("transaction.state.log.replication.factor", 2);
    spec.set(LINGER, HOUR_MS).set(TIMEOUT, timeout_ms)
}

/// A connection that has sent a request.
fn client_of(cluster: &Cluster, broker: i32) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(&cluster.broker(broker).address)?;
    connection.api_versions()?;
    Ok(connection)
}

/// InitProducerId v0 with a transactional id.
fn init_transactions(connection: &mut Connection) -> anyhow::Result<ErrorCode> {
    let mut request = connection.request(22, 0);
    request.string("payments").i32(60_000);
    let response = connection.call(request)?;
    let mut response = Reader(&response);
    response.i32()?;
    Ok(ErrorCode::from_code(response.i16()?))
}

fn find_coordinator(cluster: &Cluster) -> anyhow::Result<i32> {
    wait_for("a transaction coordinator", LIMIT, || {
        let mut connection = client_of(cluster, 1)?;
        // FindCoordinator v1 creates the topic.
        let mut request = connection.request(10, 1);
        request.string("payments").i8(1);
        connection.call(request)?;
        let (coordinator, _) = cluster.client().leader("__transaction_state", 0)?;
        ensure_eq!(init_transactions(&mut client_of(cluster, coordinator)?)?, ErrorCode::None);
        Ok(Some(coordinator))
    })
}

#[test]
fn a_stopping_broker_redirects_its_clients_while_another_broker_serves() {
    spec(HOUR_MS).run(|cluster| {
        let first = find_coordinator(cluster)?;
        let second = 3 - first;
        cluster.client().create_topic(&NewTopic::assigned("orders", &[&[first, second]]))?;
        let mut client = client_of(cluster, first)?;
        let _other_client = client_of(cluster, second)?;
        std::thread::scope(|scope| {
            let stopping = scope.spawn(|| cluster.broker(first).stop());
            wait_for("the broker redirects after its hand-over", LIMIT, || {
                ensure!(cluster.broker(first).log_text().contains("broker.lingering"));
                ensure_eq!(init_transactions(&mut client)?, ErrorCode::NotCoordinator);
                let refused = client.produce("orders", 0, &Batch::of(&[b"late".to_vec()]).encode(), 1)?;
                ensure_eq!(ErrorCode::from_code(refused.error), ErrorCode::NotLeaderOrFollower);
                Ok(Some(()))
            })?;
            let metadata = client_of(cluster, first)?.metadata(Some(&["orders"]), false)?;
            ensure_eq!(metadata.partition("orders", 0).context("the partition")?.leader, second);

            // Neither waits for its client any longer, because no broker is left to take it.
            ensure!(cluster.broker(second).stop()?.success());
            ensure!(stopping.join().expect("no panic")?.success());
            Ok(())
        })
    });
}

#[test]
fn a_broker_does_not_linger_for_other_brokers() {
    spec(HOUR_MS).run(|cluster| {
        let mut client = cluster.client();
        client.create_topic(&NewTopic::assigned("orders", &[&[1, 2]]))?;
        client.produce("orders", 0, &[b"replicated".to_vec()])?;
        drop(client);
        ensure!(cluster.broker(1).stop()?.success());
        Ok(())
    });
}

#[test]
fn a_broker_lingers_no_longer_than_the_timeout_of_its_shutdown() {
    spec(1_000).run(|cluster| {
        let _client = client_of(cluster, 1)?;
        ensure!(cluster.broker(1).stop()?.success());
        Ok(())
    });
}
