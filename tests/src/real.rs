//! Clients from outside of the project: librdkafka, and plain gRPC.

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context;
use odradek_node::{Connection, World};
use odradek_proto::admin::{QuorumStatusRequest, QuorumStatusResponse};
use odradek_proto::call;
use odradek_wire::DescribeClusterRequest;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, DefaultConsumerContext};

/// A call that is not answered in this time counts as failed.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// The longest wait for a member to close.
const CLOSE_LIMIT: Duration = Duration::from_secs(20);

/// Runs one asynchronous call to its end.
pub fn block_on<T>(call: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    block_in(&runtime.expect("a runtime of one thread"), call)
}

/// As `Runtime::block_on`, which would be compiled again for each type of future.
pub(crate) fn block_in<T>(runtime: &tokio::runtime::Runtime, call: impl Future<Output = T>) -> T {
    let mut output = None;
    let call = Box::pin(call);
    runtime.block_on::<Pin<&mut dyn Future<Output = ()>>>(pin!(async { output = Some(call.await) }));
    output.expect("the call has ended")
}

/// What the controller at `address` (`host:port`) says of the quorum.
pub fn quorum_status(address: &str) -> anyhow::Result<QuorumStatusResponse> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(Duration::from_secs(1))
        .timeout(Duration::from_secs(2));
    block_on(async {
        let request = tonic::Request::new(QuorumStatusRequest { local: true });
        Ok(call::send(endpoint.connect().await?, request).await?)
    })
}

/// The ids of the unfenced brokers that the one at `address` (`host:port`) knows, in order.
pub fn unfenced_brokers(address: &str) -> anyhow::Result<Vec<i32>> {
    let (host, port) = address.split_once(':').context("HOST:PORT")?;
    let port = port.parse()?;
    block_on(async {
        let mut connection = Connection::open(&World::real(), host, port, "odradek-tests", CALL_LIMIT).await?;
        let response = connection.call(0, &DescribeClusterRequest::default()).await?;
        let mut ids: Vec<i32> = response.brokers.iter().map(|broker| broker.broker_id).collect();
        ids.sort_unstable();
        Ok(ids)
    })
}

/// A librdkafka configuration with timeouts fit for tests.
pub fn config(bootstrap: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap);
    // The tests break connections on purpose; librdkafka need not report each.
    config.set("log.connection.close", "false");
    config.set("reconnect.backoff.ms", "10");
    config.set("reconnect.backoff.max.ms", "200");
    config
}

/// A consumer that has subscribed. It leaves its group when it is dropped, and delays the test by [`CLOSE_LIMIT`] at most.
///
/// librdkafka 2.12 can block for ever in a close that finds an unread assignment: the group's handler terminates, and
/// discards the `rd_kafka_assign` call without a reply. The member has left by then, so the closing thread is abandoned.
pub struct GroupMember<C: ConsumerContext + 'static = DefaultConsumerContext>(Option<BaseConsumer<C>>);

impl<C: ConsumerContext> GroupMember<C> {
    pub fn subscribe(consumer: BaseConsumer<C>, topics: &[&str]) -> anyhow::Result<Self> {
        consumer.subscribe(topics)?;
        Ok(Self(Some(consumer)))
    }
}

impl<C: ConsumerContext> Deref for GroupMember<C> {
    type Target = BaseConsumer<C>;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only `drop` takes the consumer")
    }
}

impl<C: ConsumerContext> Drop for GroupMember<C> {
    fn drop(&mut self) {
        let consumer = self.0.take();
        let (closed, on_close) = mpsc::channel::<()>();
        std::thread::spawn(move || drop((consumer, closed)));
        if on_close.recv_timeout(CLOSE_LIMIT) == Err(mpsc::RecvTimeoutError::Timeout) {
            eprintln!("a consumer has not closed within {CLOSE_LIMIT:?}, and is abandoned");
        }
    }
}

/// Creates a topic through librdkafka's admin client.
pub fn create_topic(
    bootstrap: &str,
    name: &str,
    partitions: i32,
    replication: i32,
    configs: &[(&str, &str)],
) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = config(bootstrap).create()?;
    let mut topic = NewTopic::new(name, partitions, TopicReplication::Fixed(replication));
    for (name, value) in configs {
        topic = topic.set(name, value);
    }
    let options = AdminOptions::new().operation_timeout(Some(CALL_LIMIT)).request_timeout(Some(CALL_LIMIT));
    let results = block_on(admin.create_topics([&topic], &options))?;
    for result in results {
        result.map_err(|(topic, code)| anyhow::anyhow!("create {topic}: {code}"))?;
    }
    Ok(())
}

/// Deletes a topic through librdkafka's admin client.
pub fn delete_topic(bootstrap: &str, name: &str) -> anyhow::Result<()> {
    let admin: AdminClient<DefaultClientContext> = config(bootstrap).create()?;
    let options = AdminOptions::new().operation_timeout(Some(CALL_LIMIT)).request_timeout(Some(CALL_LIMIT));
    let result = block_on(admin.delete_topics(&[name], &options))?.pop().context("one topic asked, one answered")?;
    result.map(|_| ()).map_err(|(topic, code)| anyhow::anyhow!("delete {topic}: {code}"))
}
