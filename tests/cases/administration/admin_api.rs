//! The admin API, as other programs call it.

mod clients;
mod history;
mod operations;
mod outcomes;
mod requests;

use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_proto::admin::admin_service_client::AdminServiceClient;
use odradek_proto::admin::*;
use odradek_proto::call::{self, AdminCall};
use odradek_tests::cluster::Node;
use odradek_tests::real::block_on;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_types::StatusExt;

const LIMIT: Duration = Duration::from_secs(60);

/// A message with the named fields, each converted, and defaults for the others.
macro_rules! message {
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    ($name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        let mut message = $name::default();
        $(message.$field = message!(@value $field $($value)?).into();)*
        message
    }};
}
use message;

/// A cluster whose internal topics fit on one broker.
fn spec(controllers: u16, brokers: u16) -> Spec {
    Spec::new(controllers, brokers).small_internal_topics()
}

fn channel(node: &Node) -> Channel {
    Endpoint::from_shared(format!("http://{}", node.address)).expect("an address").connect_lazy()
}

fn send<R: AdminCall>(node: &Node, request: Request<R>) -> Result<R::Response, Status> {
    block_on(async { tokio::time::timeout(LIMIT, call::send(channel(node), request)).await.expect("a response") })
}

/// One attempt at one controller.
fn ask<R: AdminCall>(node: &Node, request: R) -> Result<R::Response, Status> {
    send(node, Request::new(request))
}

/// Tries these controllers until one gives a final response, as a retry policy does.
fn ask_among<R: AdminCall>(nodes: &[&Node], mut request: R) -> Result<R::Response, Status> {
    if let Some(id) = request.request_id_mut().filter(|id| id.is_empty()) {
        *id = rand::random::<u64>().to_string();
    }
    let mut turns = nodes.iter().cycle();
    let answered = wait_for(R::METHOD, LIMIT, || match ask(turns.next().context("a controller")?, request.clone()) {
        Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown) => Err(status.into()),
        result => Ok(Some(result)),
    });
    answered.expect("a final response")
}

fn ask_any<R: AdminCall>(cluster: &Cluster, request: R) -> Result<R::Response, Status> {
    ask_among(&Vec::from_iter(cluster.controllers()), request)
}

/// Reads a stream to its end, or up to the message for which `is_last` holds. The client has gRPC's default limit of 4 MiB.
fn read_until<T>(
    node: &Node,
    open: impl AsyncFnOnce(AdminServiceClient<Channel>) -> Result<Response<Streaming<T>>, Status>,
    mut is_last: impl FnMut(&T) -> bool + Send,
) -> Result<Vec<T>, Status>
where
    T: Sync,
{
    block_on(async {
        let mut stream = open(AdminServiceClient::new(channel(node))).await?.into_inner();
        let mut messages = Vec::new();
        while let Some(message) = tokio::time::timeout(LIMIT, stream.message()).await.expect("a message")? {
            // On a thread of its own, so that the function can make calls.
            let ends = std::thread::scope(|scope| scope.spawn(|| is_last(&message)).join().expect("no panic"));
            messages.push(message);
            if ends {
                break;
            }
        }
        Ok(messages)
    })
}

fn read_all<T: Sync>(
    node: &Node,
    open: impl AsyncFnOnce(AdminServiceClient<Channel>) -> Result<Response<Streaming<T>>, Status>,
) -> Result<Vec<T>, Status> {
    read_until(node, open, |_| false)
}

/// The code and the reason of a failure.
#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, reason: &str) -> Status {
    let status = result.expect_err(reason);
    let found = status.get_details_error_info().map(|info| info.reason).unwrap_or_default();
    assert_eq!((status.code(), found.as_str()), (code, reason), "{status}");
    status
}

fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn new_topic(name: &str) -> CreateTopicRequest {
    message!(CreateTopicRequest { name, partitions: 1, replication_factor: 1 })
}

fn topic(name: &str) -> DescribeTopicRequest {
    message!(DescribeTopicRequest { name })
}

fn resource(kind: ConfigResourceType, name: &str) -> ConfigResource {
    ConfigResource { r#type: kind.into(), name: text(name) }
}

fn set_config(topic: &str, name: &str, value: &str) -> AlterConfigsRequest {
    let change = message!(ConfigChange { name, value: text(value) });
    message!(AlterConfigsRequest { resource: resource(ConfigResourceType::Topic, topic), changes: [change] })
}

fn reset(group: &str, topic: &str, kind: ResetKind, value: i64) -> ResetOffsetsRequest {
    message!(ResetOffsetsRequest {
        group: text(group),
        resets: [message!(OffsetReset { topic: text(topic), kind, value })]
    })
}

fn committed(cluster: &Cluster, group: &str) -> anyhow::Result<Option<i64>> {
    let described = ask_any(cluster, message!(DescribeGroupRequest { group: text(group) }))?;
    Ok(described.offsets.first().and_then(|offset| offset.committed))
}

/// The active controller and the two others.
fn roles(cluster: &Cluster) -> anyhow::Result<(&Node, Vec<&Node>)> {
    let active = cluster.active_controller()?;
    let others: Vec<_> = cluster.controllers().filter(|node| node.id != active.id).collect();
    ensure_eq!(others.len(), 2, "the cluster needs three controllers");
    Ok((active, others))
}
