//! The calls of the admin API as types, for code that treats all calls alike: retries and request ids.

use std::fmt::Display;

use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::encoded;

/// Names the active controller in the trailers of a refusal: `ID@HOST:PORT`.
pub const LEADER_TRAILER: &str = "odradek-leader";
/// Present beside [`LEADER_TRAILER`] if that controller has left an earlier address, which config files may still name.
pub const LEADER_MOVED_TRAILER: &str = "odradek-leader-moved";
/// Carries the position that a broker has reached in the metadata log, as an encoded `LogPosition`.
pub const POSITION_HEADER: &str = "odradek-position-bin";
/// Present in the refusal of a broker whose metadata belongs to another history than the controller's log.
pub const OTHER_HISTORY_TRAILER: &str = "odradek-other-history";
/// Names Kafka's error in the trailers of a failure.
pub const ERROR_TRAILER: &str = "kafka-error";
/// Names the caller in the history of changes.
pub const CLIENT_ID_HEADER: &str = "odradek-client-id";
/// Names the only cluster that may serve the call.
pub const CLUSTER_ID_HEADER: &str = "odradek-cluster-id";

/// The full name of the admin service.
pub const ADMIN_SERVICE: &str = "odradek.admin.v2.AdminService";

/// A request or a response. The build script implements this trait and the next two from `admin.proto`.
///
/// Prost's own methods are generic, and each crate that calls them compiles them again. These are compiled here.
pub trait AdminMessage: Send + Sync + 'static {
    fn encoded(&self) -> Vec<u8>;

    fn decoded(bytes: &[u8]) -> Result<Self, Status>
    where
        Self: Sized;
}

/// The part of a request that needs no knowledge of its type. Code that takes a `dyn AdminRequest` is compiled once for
/// all calls.
pub trait AdminRequest: AdminMessage {
    fn method(&self) -> &'static str;

    /// Calls `found` with the name and the value of each field of a change that `SUBJECTS` in the build script lists,
    /// such as `topic`. None is a secret. Does nothing for a call that changes nothing.
    fn visit_subjects(&self, _found: &mut dyn FnMut(&'static str, &dyn Display)) {}

    fn is_dry_run(&self) -> bool {
        false
    }

    /// `None` for a call that changes nothing.
    fn request_id_mut(&mut self) -> Option<&mut String> {
        None
    }

    /// `None` for a call without `min_metadata_offset`.
    fn min_offset_mut(&mut self) -> Option<&mut Option<i64>> {
        None
    }
}

/// The request of one call, with the type of its response.
pub trait AdminCall: AdminRequest + prost::Message + Default + Clone {
    /// The response, or one message of the response's stream.
    type Response: AdminMessage + prost::Message + Default + Clone;
    const METHOD: &str;

    /// The response's `metadata_offset`.
    fn offset_mut(response: &mut Self::Response) -> &mut i64;

    /// Calls `found` with the field `error` of each item of a change's response. It is empty for an item that
    /// succeeded. Does nothing for a call that changes nothing.
    fn visit_errors(_response: &Self::Response, _found: &mut dyn FnMut(&'static str, &dyn Display)) {}
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

fn undecodable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Makes one attempt of a call with a single response.
pub async fn send<R: AdminCall>(channel: Channel, request: Request<R>) -> Result<R::Response, Status> {
    let request = request.map(|message| message.encoded());
    R::Response::decoded(&encoded::call(channel, R::METHOD, request).await?)
}
