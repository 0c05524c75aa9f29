//! Diagnostic queries about a node's process, which `odradek report` sends to brokers and controllers alike.
//!
//! A query is JSON in the tagged field `own::DIAGNOSTICS` of a DescribeCluster request. The same field of the response
//! holds the result, and the response's error code reports a failure. Apache Kafka omits the field.
//! These types are a contract between versions: variants and optional fields may be added.
//!
//! A query never contains a file path. Except for `NodeQuery::Metadata`, each kind of blocking work has a limited
//! number of threads, and a query is rejected immediately if all of them are busy.

pub mod memory;
pub mod process;
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod profiler;
pub mod standstill;
pub(crate) mod task_table;

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
mod profiler {
    pub fn sample_stacks(_: std::time::Duration, _: &dyn Fn() -> bool) -> std::io::Result<String> {
        Err(std::io::Error::other("stacks are sampled only on x86-64 and AArch64"))
    }
}

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use odradek_common::ErrorCode;
use odradek_common::security::NodeKind;
use odradek_wire::{DescribeClusterRequest, DescribeClusterResponse, RawTaggedField, own};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use self::profiler::sample_stacks;
use crate::log::{LogCursor, LogPage, Output, read_log_page};
use crate::program::NodeProgram;
use crate::{World, version};

/// The longest time for which a query may sample stacks.
pub const STACK_SECONDS_MAX: u64 = 300;
const QUERY_BYTES_MAX: usize = 1024;

/// The nodes that this process runs besides that of `NodeProgram::current`.
static HOSTED_NODES: OnceLock<Vec<NodeProgram>> = OnceLock::new();

/// The number of diagnostic threads of each kind, except stack sampling, that is added for each hosted node.
const THREADS_PER_NODE: usize = 2;

// Threads that wait for a hung disk stay blocked, so each kind of work has its own thread limit.
static PROCESS_THREADS: Semaphore = Semaphore::const_new(4);
static DISK_THREADS: Semaphore = Semaphore::const_new(2);
static LOG_THREADS: Semaphore = Semaphore::const_new(2);
static STACK_THREADS: Semaphore = Semaphore::const_new(1);

/// A diagnostic query to a node. Its result is human-readable text unless stated otherwise.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(tag = "query", rename_all = "snake_case")]
pub enum NodeQuery {
    /// Returns [`NodeIdentity`] as JSON.
    Identity,
    /// Returns the startup settings that differ from their defaults, without secrets.
    Settings,
    Limits,
    Disks,
    Tasks,
    /// Returns a page of the log files, for [`decode_log_page`].
    Log {
        before: Option<LogCursor>,
    },
    /// Returns the last lines of the process's application log, from memory.
    RecentLog,
    /// Returns a broker's metadata as a snapshot with its Raft term history, for recovering a lost controller quorum.
    /// The snapshot contains the users' credentials, so a broker refuses while it reaches an active controller.
    Metadata,
    /// Samples thread stacks for `seconds`, and then responds with the CPU profile. If a process hosts several nodes,
    /// only one of them samples.
    Stacks {
        seconds: u64,
    },
}

/// A node's identity, and the other nodes that it knows of without contacting the controller quorum.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub role: NodeKind,
    pub node_id: i32,
    pub version: String,
    /// The known controllers if this node is a broker, and vice versa. DescribeCluster itself lists the nodes of the
    /// same role.
    pub peers: Vec<NodePeer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodePeer {
    pub role: NodeKind,
    /// The peer's node ID, or `None` for a controller that a broker knows only by its address.
    pub node_id: Option<i32>,
    /// `HOST:PORT`.
    pub address: String,
    /// The security protocol of a broker's listener, such as `SASL_SSL`.
    pub protocol: Option<String>,
}

impl NodeQuery {
    /// Encodes this query as a tagged field of a DescribeCluster request.
    pub fn field(&self) -> RawTaggedField {
        RawTaggedField { tag: own::DIAGNOSTICS, data: serde_json::to_vec(self).unwrap_or_default().into() }
    }

    /// Decodes the query of a request, if it has one.
    pub fn of(request: &DescribeClusterRequest) -> Option<io::Result<Self>> {
        let field = own::field(&request.unknown_tagged_fields, own::DIAGNOSTICS)?;
        let query = (field.len() <= QUERY_BYTES_MAX).then(|| serde_json::from_slice(field).ok()).flatten();
        Some(query.ok_or_else(|| invalid(format!("version {} does not know this query", version::text()))))
    }
}

/// Registers the nodes of a process that hosts several, for diagnostic queries. A second call has no effect.
pub fn declare_nodes(nodes: Vec<NodeProgram>) {
    let count = nodes.len();
    if HOSTED_NODES.set(nodes).is_ok() {
        // `odradek report` queries all nodes concurrently, so each node needs its own threads.
        for threads in [&PROCESS_THREADS, &DISK_THREADS, &LOG_THREADS] {
            threads.add_permits(count * THREADS_PER_NODE);
        }
    }
}

/// Runs `query` on the node with the given role and ID, and adds the result to `response`. The caller must have
/// authorized the client.
pub async fn respond(
    world: World,
    node: (NodeKind, i32),
    query: io::Result<NodeQuery>,
    peers: Vec<NodePeer>,
    response: DescribeClusterResponse,
) -> DescribeClusterResponse {
    with_answer(response, async { answer(world, node, query?, peers).await }.await)
}

/// Adds a query's result to `response`, as a tagged field on success and as an error code on failure.
pub fn with_answer(mut response: DescribeClusterResponse, answer: io::Result<Vec<u8>>) -> DescribeClusterResponse {
    match answer {
        Ok(data) => response.unknown_tagged_fields.push(RawTaggedField { tag: own::DIAGNOSTICS, data: data.into() }),
        Err(error) => {
            let is_invalid = error.kind() == io::ErrorKind::InvalidInput;
            let code = if is_invalid { ErrorCode::InvalidRequest } else { ErrorCode::UnknownServerError };
            (response.error_code, response.error_message) = (code.code(), Some(error.to_string().into()));
        }
    }
    response
}

async fn answer(world: World, node: (NodeKind, i32), query: NodeQuery, peers: Vec<NodePeer>) -> io::Result<Vec<u8>> {
    let hosted = HOSTED_NODES.get().into_iter().flatten().find(|program| (program.role, program.node_id) == node);
    let program = hosted.or(NodeProgram::current());
    let program = program.ok_or_else(|| io::Error::other("this node has no process of its own"))?;
    let sampler = NodeProgram::current().or(HOSTED_NODES.get().and_then(|nodes| nodes.first())).unwrap_or(program);

    match query {
        NodeQuery::Identity => {
            let role = program.role;
            let node_id = program.node_id;
            let version = version::text().to_owned();
            Ok(serde_json::to_vec(&NodeIdentity { role, node_id, version, peers })?)
        }
        NodeQuery::Settings => Ok(settings_text(&program.settings).into()),
        NodeQuery::Limits => blocking(&PROCESS_THREADS, |_| Ok(process::describe_limits())).await,
        NodeQuery::Tasks => {
            blocking(&PROCESS_THREADS, move |_| Ok(process::describe_tasks(&world).join("\n") + "\n")).await
        }
        NodeQuery::Disks => blocking(&DISK_THREADS, |_| Ok(process::describe_disks(&program.data_dirs))).await,
        NodeQuery::Log { before } => {
            let file = program.logging.file.as_deref().ok_or_else(|| invalid("odradek.logging.file is not set"))?;
            blocking(&LOG_THREADS, move |_| encode_log_page(&read_log_page(Path::new(file), before)?)).await
        }
        NodeQuery::Metadata => Err(invalid("only brokers answer this query")),
        NodeQuery::RecentLog => Ok(Output::stderr()?.recent()),
        // `odradek report` queries all nodes concurrently, but a process can run only one stack sampler.
        NodeQuery::Stacks { .. } if !std::ptr::eq(program, sampler) => {
            Ok(format!("[in the stacks of {} {}, which has the same process] 0\n", sampler.role, sampler.node_id)
                .into())
        }
        NodeQuery::Stacks { seconds: seconds @ ..=STACK_SECONDS_MAX } => {
            blocking(&STACK_THREADS, move |is_wanted| sample_stacks(Duration::from_secs(seconds), is_wanted)).await
        }
        NodeQuery::Stacks { .. } => Err(invalid(format!("stacks are sampled for at most {STACK_SECONDS_MAX} s"))),
    }
}

async fn blocking<T: Into<Vec<u8>>>(
    threads: &'static Semaphore,
    work: impl FnOnce(&dyn Fn() -> bool) -> io::Result<T> + Send + 'static,
) -> io::Result<Vec<u8>> {
    let permit = threads.try_acquire().map_err(|_| io::Error::other("the node still works on another report"))?;
    process::on_own_thread(move |is_wanted| {
        let _permit = permit;
        work(is_wanted).map(Into::into)
    })
    .await
}

/// Formats settings as `NAME=VALUE`, one on each line.
pub fn settings_text<'a>(settings: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    settings.into_iter().map(|(name, value)| format!("{}={}\n", name.escape_debug(), value.escape_debug())).collect()
}

/// Encodes a page of the log files: one line with the page's start position as JSON, followed by the raw bytes.
fn encode_log_page(page: &LogPage) -> io::Result<Vec<u8>> {
    Ok([&serde_json::to_vec(&page.start)?[..], b"\n", &page.bytes].concat())
}

/// Decodes the result of [`NodeQuery::Log`].
pub fn decode_log_page(answer: &[u8]) -> io::Result<LogPage> {
    let mut parts = answer.splitn(2, |byte| *byte == b'\n');
    let start = serde_json::from_slice(parts.next().unwrap_or_default())?;
    Ok(LogPage { start, bytes: parts.next().unwrap_or_default().to_vec() })
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.into())
}
