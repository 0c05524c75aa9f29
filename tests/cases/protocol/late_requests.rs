//! Requests that arrive on a connection which their client has abandoned, and clients that only look as if they had.

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_common::ErrorCode;
use odradek_tests::client::{Connection, NewTopic};
use odradek_tests::wire::{Reader, Writer};
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use odradek_wire::ApiKey;

const LIMIT: Duration = Duration::from_secs(60);
/// Longer than the silence after which a coordinator takes a new connection for a replacement.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_200);
const ID: &str = "payments";
const GROUP: &str = "billing";
const TOPIC: &str = "orders";
const TRANSACTIONS: &str = "__transaction_state";

/// The requests of the first transaction protocol, and a group member's commit.
#[derive(Clone, Copy, Debug)]
enum Request {
    Init,
    AddPartitions,
    AddOffsets,
    CommitInTransaction { offset: i64 },
    End { commits: bool },
    Commit { offset: i64 },
}

use Request::*;

/// A transactional producer and a group member.
#[derive(Default)]
struct Application {
    producer_id: i64,
    epoch: i16,
    member_id: String,
    generation: i32,
}

impl Application {
    fn start(cluster: &Cluster, coordinator: impl Fn() -> anyhow::Result<i32>) -> anyhow::Result<Self> {
        cluster.client().create_topic(&NewTopic::new(TOPIC, 1, 1))?;
        let mut application = Self::default();
        wait_for("the coordinators", LIMIT, || {
            let mut connection = connect(cluster, 1)?;
            for (key, key_type) in [(GROUP, 0), (ID, 1)] {
                let mut request = connection.request(ApiKey::FindCoordinator.code(), 1);
                request.string(key).i8(key_type);
                ensure_eq!(error_after_throttle(&mut Reader(&connection.call(request)?))?, ErrorCode::None);
            }
            application.succeed(&mut connect(cluster, coordinator()?)?, Init).map(Some)
        })?;
        Ok(application)
    }

    fn join(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        wait_for("the group", LIMIT, || {
            let mut request = connection.request(ApiKey::JoinGroup.code(), 2);
            request.string(GROUP).i32(120_000).i32(120_000).string("").string("test").i32(1).string("any").bytes(b"");
            let response = connection.call(request)?;
            let mut response = Reader(&response);
            ensure_eq!(error_after_throttle(&mut response)?, ErrorCode::None);
            self.generation = response.i32()?;
            response.string()?;
            self.member_id = response.string()?;
            Ok(Some(()))
        })?;
        let mut request = connection.request(ApiKey::SyncGroup.code(), 1);
        request.string(GROUP).i32(self.generation).string(&self.member_id).i32(0);
        ensure_eq!(error_after_throttle(&mut Reader(&connection.call(request)?))?, ErrorCode::None);
        Ok(())
    }

    fn encode(&self, connection: &mut Connection, request: Request) -> Writer {
        let (api, version) = match request {
            Init => (ApiKey::InitProducerId, 0),
            AddPartitions => (ApiKey::AddPartitionsToTxn, 0),
            AddOffsets => (ApiKey::AddOffsetsToTxn, 0),
            CommitInTransaction { .. } => (ApiKey::TxnOffsetCommit, 0),
            End { .. } => (ApiKey::EndTxn, 0),
            Commit { .. } => (ApiKey::OffsetCommit, 5),
        };
        let mut out = connection.request(api.code(), version);
        match request {
            Init => out.string(ID).i32(120_000),
            AddPartitions => out.string(ID).i64(self.producer_id).i16(self.epoch).i32(1).string(TOPIC).i32(1).i32(0),
            AddOffsets => out.string(ID).i64(self.producer_id).i16(self.epoch).string(GROUP),
            CommitInTransaction { .. } => out.string(ID).string(GROUP).i64(self.producer_id).i16(self.epoch),
            End { commits } => out.string(ID).i64(self.producer_id).i16(self.epoch).i8(commits.into()),
            Commit { .. } => out.string(GROUP).i32(self.generation).string(&self.member_id),
        };
        if let CommitInTransaction { offset } | Commit { offset } = request {
            out.i32(1).string(TOPIC).i32(1).i32(0).i64(offset).string("");
        }
        out
    }

    fn send(&mut self, connection: &mut Connection, request: Request) -> anyhow::Result<ErrorCode> {
        let encoded = self.encode(connection, request);
        let response = connection.call(encoded)?;
        if let AddPartitions | CommitInTransaction { .. } | Commit { .. } = request {
            // These end with the error of their only partition.
            return Ok(ErrorCode::from_code(i16::from_be_bytes(*response.last_chunk().context("a response")?)));
        }
        let mut response = Reader(&response);
        let error = error_after_throttle(&mut response)?;
        if let (Init, ErrorCode::None) = (request, error) {
            self.producer_id = response.i64()?;
            self.epoch = response.i16()?;
        }
        Ok(error)
    }

    /// Sends a request again while the coordinator is loading, or is completing the previous transaction.
    fn send_when_ready(&mut self, connection: &mut Connection, request: Request) -> anyhow::Result<ErrorCode> {
        use ErrorCode::{ConcurrentTransactions, CoordinatorLoadInProgress, CoordinatorNotAvailable};
        let mut outcome = || {
            let result = self.send(connection, request);
            let waits =
                matches!(result, Ok(ConcurrentTransactions | CoordinatorLoadInProgress | CoordinatorNotAvailable));
            Ok((!waits).then_some(result))
        };
        wait_for(&format!("the response to {request:?}"), LIMIT, &mut outcome)?
    }

    fn succeed(&mut self, connection: &mut Connection, request: Request) -> anyhow::Result<()> {
        ensure_eq!(self.send_when_ready(connection, request)?, ErrorCode::None, "{request:?}");
        Ok(())
    }

    /// Sends a request and the end of the stream, as the network delivers them after the client has given up.
    fn be_refused(&mut self, mut connection: Connection, request: Request) -> anyhow::Result<()> {
        // Neither an earlier request that was delayed too, nor one that is queued behind, may hide the close.
        let earlier = connection.request(ApiKey::ApiVersions.code(), 0).frame();
        let frames = [request; 2].map(|request| self.encode(&mut connection, request).frame());
        connection.send_raw(&[earlier, frames.concat()].concat())?;
        connection.close_sending()?;
        connection.receive()?;
        let (_, response) = connection.receive()?;
        let code = ErrorCode::NotCoordinator.code().to_be_bytes();
        ensure!(response[4..6] == code || response.ends_with(&code), "{request:?} is answered with {response:?}");
        ensure_eq!(connection.read_to_close(LIMIT)?, b"");
        Ok(())
    }
}

fn error_after_throttle(response: &mut Reader<'_>) -> anyhow::Result<ErrorCode> {
    response.i32()?;
    Ok(ErrorCode::from_code(response.i16()?))
}

/// As clients do, this waits for the API versions, so the broker accepts the connections in the order of the calls.
fn connect(cluster: &Cluster, broker: i32) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(&cluster.broker(broker).address)?;
    connection.api_versions()?;
    Ok(connection)
}

/// Connects as Java and librdkafka do: it names its software, and its correlation IDs continue after `last_id`.
fn reconnect(cluster: &Cluster, broker: i32, last_id: i32) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(&cluster.broker(broker).address)?;
    for _ in 0..last_id {
        connection.request(ApiKey::ApiVersions.code(), 0);
    }
    let mut request = connection.request(ApiKey::ApiVersions.code(), 3);
    // The header's tags, the compact strings "a" and "1", and the body's tags.
    for byte in *b"\x00\x02a\x021\x00" {
        request.i8(byte.cast_signed());
    }
    ensure_eq!(Reader(&connection.call(request)?).i16()?, 0);
    Ok(connection)
}

fn await_state(cluster: &Cluster, expected: &str) -> anyhow::Result<()> {
    wait_for(expected, LIMIT, || {
        ensure_eq!(&cluster.broker_cli().json(&format!("txn describe {ID}"))?["state"], expected);
        Ok(Some(()))
    })
}

fn committed_offset(connection: &mut Connection) -> anyhow::Result<i64> {
    let mut request = connection.request(ApiKey::OffsetFetch.code(), 1);
    request.string(GROUP).i32(1).string(TOPIC).i32(1).i32(0);
    let response = connection.call(request)?;
    let mut response = Reader(&response);
    response.take(4 + 2 + TOPIC.len() + 4 + 4)?;
    response.i64()
}

fn one_broker() -> Spec {
    Spec::new(1, 1).small_internal_topics().set("group.initial.rebalance.delay.ms", 0)
}

#[test]
fn no_late_request_of_a_transaction_affects_the_next_one() {
    one_broker().run(|cluster| {
        let mut application = Application::start(cluster, || Ok(1))?;
        let [init, add_partitions, add_offsets, commit, end, current] = [(); 6].map(|()| connect(cluster, 1));
        let mut current = current?;
        for request in [Init, AddPartitions, AddOffsets, CommitInTransaction { offset: 10 }, End { commits: false }] {
            application.succeed(&mut current, request)?;
        }
        await_state(cluster, "CompleteAbort")?;

        application.be_refused(add_partitions?, AddPartitions)?;
        application.be_refused(add_offsets?, AddOffsets)?;
        await_state(cluster, "CompleteAbort")?;

        for request in [AddOffsets, CommitInTransaction { offset: 5 }] {
            application.succeed(&mut current, request)?;
        }
        application.be_refused(commit?, CommitInTransaction { offset: 10 })?;
        application.be_refused(end?, End { commits: false })?;
        application.be_refused(init?, Init)?;
        application.succeed(&mut current, End { commits: true })?;
        await_state(cluster, "CompleteCommit")?;
        ensure_eq!(committed_offset(&mut current)?, 5);
        ensure!(cluster.broker(1).log_text().contains("request.late"));
        Ok(())
    });
}

/// A proxy may deliver the request without the client's close.
#[test]
fn a_late_end_txn_is_refused_on_an_open_connection_that_was_replaced_after_a_timeout() {
    one_broker().run(|cluster| {
        let mut application = Application::start(cluster, || Ok(1))?;
        let mut abandoned = connect(cluster, 1)?;
        application.succeed(&mut abandoned, AddPartitions)?;
        std::thread::sleep(REQUEST_TIMEOUT);
        let mut current = connect(cluster, 1)?;
        application.succeed(&mut current, End { commits: true })?;
        application.succeed(&mut current, AddPartitions)?;

        ensure_eq!(application.send(&mut abandoned, End { commits: true })?, ErrorCode::NotCoordinator);
        await_state(cluster, "Ongoing")
    });
}

#[test]
fn a_late_end_txn_with_an_earlier_correlation_id_is_refused_without_a_timeout_or_a_close() {
    one_broker().run(|cluster| {
        let mut application = Application::start(cluster, || Ok(1))?;
        for (follows_metadata, last_id) in [(false, 0), (true, 2_000)] {
            let mut abandoned = reconnect(cluster, 1, last_id)?;
            application.succeed(&mut abandoned, AddPartitions)?;
            let mut current = reconnect(cluster, 1, last_id + 1_000)?;
            application.succeed(&mut current, End { commits: true })?;
            application.succeed(&mut current, AddPartitions)?;

            if follows_metadata {
                abandoned.metadata(Some(&[TOPIC]), false)?;
            }
            ensure_eq!(application.send(&mut abandoned, End { commits: true })?, ErrorCode::NotCoordinator);
            application.succeed(&mut current, End { commits: false })?;
        }
        await_state(cluster, "CompleteAbort")
    });
}

/// After a timeout, TCP retransmits one segment, and the others a round trip later.
#[test]
fn a_late_end_txn_is_refused_after_the_response_to_another_late_request() {
    one_broker().run(|cluster| {
        let mut application = Application::start(cluster, || Ok(1))?;
        let mut idle = connect(cluster, 1)?;
        let mut abandoned = connect(cluster, 1)?;
        application.succeed(&mut abandoned, AddPartitions)?;
        std::thread::sleep(REQUEST_TIMEOUT);
        let mut current = connect(cluster, 1)?;
        application.succeed(&mut current, End { commits: true })?;
        application.succeed(&mut current, AddPartitions)?;

        abandoned.metadata(Some(&[TOPIC]), false)?;
        let late = application.encode(&mut abandoned, End { commits: true }).frame();
        abandoned.send_raw(&late)?;
        std::thread::sleep(Duration::from_millis(50));
        abandoned.close_sending()?;
        let (_, response) = abandoned.receive()?;
        ensure_eq!(error_after_throttle(&mut Reader(&response))?, ErrorCode::NotCoordinator);
        await_state(cluster, "Ongoing")?;

        // A live client with the same history is served, and does not wait 500 ms for each of these requests.
        idle.metadata(Some(&[TOPIC]), false)?;
        application.succeed(&mut idle, End { commits: false })?;
        let began = std::time::Instant::now();
        for request in [AddPartitions, End { commits: true }].repeat(10) {
            application.succeed(&mut idle, request)?;
        }
        ensure!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
        Ok(())
    });
}

#[test]
fn a_member_seeks_backwards_on_any_of_its_connections() {
    one_broker().run(|cluster| {
        let mut application = Application::start(cluster, || Ok(1))?;
        let mut older = connect(cluster, 1)?;
        application.join(&mut older)?;
        std::thread::sleep(REQUEST_TIMEOUT);
        let mut newer = connect(cluster, 1)?;
        application.succeed(&mut newer, Commit { offset: 20 })?;
        application.succeed(&mut older, Commit { offset: 3 })?;
        ensure_eq!(committed_offset(&mut newer)?, 3);
        Ok(())
    });
}

#[test]
fn a_producer_whose_connections_take_turns_is_never_refused() {
    one_broker().run(|cluster| {
        let mut application = Application::start(cluster, || Ok(1))?;
        let mut pool = [connect(cluster, 1)?, connect(cluster, 1)?, connect(cluster, 1)?];
        let requests = [Init, AddPartitions, AddOffsets, CommitInTransaction { offset: 1 }, End { commits: true }];
        for request in requests {
            application.succeed(&mut pool[2], request)?;
        }
        for (turn, request) in requests[1..].repeat(3).into_iter().enumerate() {
            application.succeed(&mut pool[turn % 3], request)?;
        }
        ensure!(!cluster.broker(1).log_text().contains("request.late"));
        await_state(cluster, "CompleteCommit")
    });
}

#[test]
fn a_coordinator_that_returns_refuses_what_its_successor_has_already_executed_but_not_a_live_client() {
    let spec = Spec::new(1, 2).small_internal_topics().set("transaction.state.log.replication.factor", 2);
    spec.run(|cluster| {
        let coordinator = || Ok(cluster.client().leader(TRANSACTIONS, 0)?.0);
        let mut application = Application::start(cluster, coordinator)?;
        let first = coordinator()?;
        let second = 3 - first;
        let move_to = |leader: i32| {
            cluster.cli().ok(&format!("reassign run {TRANSACTIONS}:0={leader},{}", 3 - leader))?;
            wait_for("the coordinator moves", LIMIT, || {
                cluster.cli().ok(&format!("elect preferred {TRANSACTIONS}"))?;
                for broker in [first, second] {
                    let metadata = connect(cluster, broker)?.metadata(Some(&[TRANSACTIONS]), false)?;
                    ensure_eq!(metadata.partition(TRANSACTIONS, 0).context("the partition")?.leader, leader);
                }
                await_state(cluster, "Ongoing").map(Some)
            })
        };
        let mut abandoned = connect(cluster, first)?;
        let mut never_closed = reconnect(cluster, first, 0)?;
        let mut resumed = reconnect(cluster, first, 0)?;
        let mut idle = connect(cluster, first)?;
        let mut at_second = connect(cluster, second)?;
        application.succeed(&mut abandoned, AddPartitions)?;

        // A broker that becomes the coordinator for the first time has no reason to distrust its connections.
        move_to(second)?;
        application.succeed(&mut at_second, End { commits: false })?;
        application.succeed(&mut at_second, AddPartitions)?;

        move_to(first)?;
        application.be_refused(abandoned, End { commits: false })?;
        never_closed.metadata(Some(&[TOPIC]), false)?;
        ensure_eq!(application.send_when_ready(&mut never_closed, End { commits: false })?, ErrorCode::NotCoordinator);

        // A client that may not repeat its EndTxn is served, and so is one that has shown that it uses its connection.
        application.succeed(&mut idle, End { commits: true })?;
        application.succeed(&mut resumed, AddPartitions)?;
        application.succeed(&mut resumed, End { commits: true })?;
        await_state(cluster, "CompleteCommit")
    });
}
