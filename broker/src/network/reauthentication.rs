//! Renews the SASL session of an open connection (KIP-368), or closes the connection when the session has expired.
//!
//! A frame of the session waits until all earlier requests are answered, and no later request starts before it is handled. So
//! responses keep their order, and no request runs under half a login.

use odradek_common::security::Identity;
use odradek_node::security::sasl::{SaslSession, SaslStep};
use odradek_wire::MessagePart;

use super::frame_reader::Frame;
use crate::api::{Client, Part};

pub(super) struct Reauthentication {
    session: Box<SaslSession>,
    waiting: Option<Frame>,
}

/// The result of one frame of the session.
pub(super) struct SessionResponse {
    pub parts: Vec<Part>,
    pub is_last: bool,
}

impl Reauthentication {
    pub fn new(session: Box<SaslSession>) -> Box<Self> {
        Box::new(Self { session, waiting: None })
    }

    /// Keeps a frame that belongs to the session, and returns any other.
    pub fn intercept(&mut self, frame: Frame) -> Option<Frame> {
        if !self.session.intercepts(&frame.bytes) {
            return Some(frame);
        }
        self.waiting = Some(frame);
        None
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Handles the frame that waits.
    pub async fn step(&mut self, client: &mut Client) -> Option<SessionResponse> {
        let frame = self.waiting.take()?;
        let (parts, is_last) = match self.session.step(frame.bytes).await {
            SaslStep::Respond(parts) => (parts, false),
            SaslStep::Close(parts) => (parts, true),
            // Only before the first login.
            SaslStep::ApiVersions(_) => (Vec::new(), true),
        };
        // The principal stays, but a password may follow a token. The node comes from the certificate.
        if let Some(identity) = self.session.identity() {
            client.authenticate(Identity { node: client.context.identity.node, ..identity.clone() });
        }
        let parts = parts.into_iter().filter_map(|part| match part {
            MessagePart::Bytes(bytes) => Some(Part::Bytes(bytes)),
            MessagePart::Outside(_) => None,
        });
        Some(SessionResponse { parts: parts.collect(), is_last })
    }
}
