//! Logs why connections are closed or kept waiting: a wrong protocol, an invalid frame, or a connection or memory
//! limit.

use std::net::SocketAddr;
use std::sync::Arc;

use odradek_node::log::{self, LogWatch};
use odradek_node::problems::ProblemKind;
use odradek_node::{World, report_problem};
use odradek_wire::frame::FrameError;

use super::limits::Connections;
use crate::memory::{RequestMemory, ResponseMemory};

/// Logs a connection that was closed because of the first bytes of a frame.
pub(super) fn log_bad_frame(listener: &str, peer: SocketAddr, error: &FrameError) {
    let other = match error {
        FrameError::Length { length, .. } => other_protocol(length.to_be_bytes()),
        _ => None,
    };
    match other {
        Some((protocol, remedy)) => {
            tracing::warn!(
                event = "listener.wrong_protocol", recurring = protocol, listener, %peer, remedy,
                "a client speaks {protocol} to a listener for Kafka's protocol in plaintext"
            )
        }
        None => {
            tracing::warn!(
                event = "request.too_large", recurring = "", listener, %peer, %error,
                remedy = "lower the client's max.request.size, or raise the broker's limit",
                "connections are closed because of the size of a request"
            )
        }
    }
}

/// Logs a connection that was closed because its request or response made no progress.
pub(super) fn log_stalled(listener: &str, peer: SocketAddr, reason: &dyn std::fmt::Display) {
    tracing::warn!(
        event = "connection.stalled", recurring = "", listener, %peer, %reason,
        remedy = "check this client and its link",
        "connections are closed because they have stalled"
    );
}

/// Recognises another protocol from the four bytes where a frame's length was expected. Returns its name and advice for
/// the operator.
fn other_protocol(first: [u8; 4]) -> Option<(&'static str, &'static str)> {
    Some(match &first {
        // A handshake record of version 3.x.
        [0x16, 0x03, ..] => ("TLS", "set security.protocol=PLAINTEXT in the client"),
        b"PRI " => ("gRPC", "give --admin and controller.quorum.voters the address of a controller"),
        b"GET " | b"HEAD" | b"POST" | b"PUT " | b"OPTI" => ("HTTP", "read metrics from odradek.metrics.listener"),
        _ if first[0] >= 0x80 || first.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace()) => {
            ("an unknown protocol", "correct the address in this client")
        }
        _ => return None,
    })
}

/// Periodically logs the connection and memory limits that keep clients waiting, until the returned `LogWatch` is
/// dropped.
pub(super) fn watch(
    world: &World,
    connections: Arc<Connections>,
    listeners: Vec<Arc<str>>,
    (requests, responses): (RequestMemory, ResponseMemory),
) -> LogWatch {
    let own = world.clone();
    world.watch(move || {
        listeners.iter().for_each(|listener| check_listener(&connections, listener));
        check_memory(&own, "requests", requests.waiting_frames() > 0);
        check_memory(&own, "responses", responses.is_pressed());
    })
}

fn check_listener(connections: &Connections, listener: &Arc<str>) {
    match connections.count_if_full(listener) {
        Some(connections) => {
            tracing::warn!(
                event = "connections.full", ongoing = %listener, connections,
                remedy = "close idle clients, or raise max.connections and `ulimit -n`",
                "the listener {listener} has reached max.connections, or the clients' share of the file descriptors: new clients wait"
            )
        }
        None => log::ended("connections.full", listener, format_args!("the listener {listener} accepts clients again")),
    }
}

fn check_memory(world: &World, purpose: &str, is_full: bool) {
    if is_full {
        report_problem!(
            world,
            WARN,
            ProblemKind::MemoryFull,
            ongoing = purpose,
            grace_ms = 5_000,
            remedy = "look for a slow disk or slow clients, or raise odradek.memory.request.bytes",
            "the memory for {purpose} is exhausted: clients wait"
        );
    } else {
        world.problems.end(
            ProblemKind::MemoryFull,
            purpose,
            format_args!("the memory for {purpose} is available again"),
        );
    }
}
