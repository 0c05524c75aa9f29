//! Checks that a throttled client is still connected before a produce request that has waited for it is executed.
//!
//! A client that times out closes its connection and sends its records again on a new one. The close is invisible, because the FIN
//! waits behind megabytes of requests in the client's kernel. That kernel answers any new byte with a reset, though. The connection
//! therefore sends the first byte of the response ahead, and waits one round trip before it executes the request. That byte is known in
//! advance, because it is the highest byte of the response's length.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes};
use odradek_node::world::SocketWriter;

use super::departure::expects_produce_response;
use super::frame_reader::Frame;
use crate::api::Part;

/// The first byte of every response below 16 MiB.
const FIRST_BYTE: &[u8] = &[0];

/// The limits of the wait for a reset. The runtime needs one turn to learn of a reset that has arrived.
const WAIT_MIN: Duration = Duration::from_millis(1);
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct ClientProbe {
    /// A pause has ended, and the unread requests may have waited through it.
    is_due: bool,
    /// The request that waits for the probe, which in turn waits until all earlier responses are sent.
    held: Option<Box<Frame>>,
    /// The first byte of the next response has been sent.
    is_ahead: bool,
}

impl ClientProbe {
    pub fn on_pause_ended(&mut self) {
        self.is_due = true;
    }

    /// No request is waiting, so the next one is new.
    pub fn on_drained(&mut self) {
        self.is_due = false;
    }

    /// Returns the request, unless it has to wait for a probe.
    pub fn intercept(&mut self, frame: Frame) -> Option<Frame> {
        if !self.is_due || !expects_produce_response(&frame.bytes) {
            return Some(frame);
        }
        self.is_due = false;
        self.held = Some(Box::new(frame));
        None
    }

    pub fn is_waiting(&self) -> bool {
        self.held.is_some()
    }

    /// Returns the request that has waited, and the part to send before it is executed.
    pub fn begin(&mut self) -> Option<(Frame, Part)> {
        let frame = self.held.take()?;
        self.is_ahead = true;
        Some((*frame, Part::Shared(Bytes::from_static(FIRST_BYTE))))
    }

    /// Removes the byte that was sent ahead from the next responses.
    pub fn trim(&mut self, parts: &mut [Part]) -> io::Result<()> {
        if parts.is_empty() || !std::mem::take(&mut self.is_ahead) {
            return Ok(());
        }
        match parts.first_mut() {
            Some(Part::Bytes(bytes) | Part::Shared(bytes)) if bytes.starts_with(FIRST_BYTE) => {
                bytes.advance(FIRST_BYTE.len());
                Ok(())
            }
            _ => Err(io::Error::other("the response to a throttled produce request exceeds 16 MiB")),
        }
    }
}

/// The time after the probe within which a client that has left resets the connection.
pub(super) fn reset_wait(writer: &dyn SocketWriter) -> Duration {
    writer.round_trip_time().unwrap_or_default().clamp(WAIT_MIN, WAIT_MAX)
}
