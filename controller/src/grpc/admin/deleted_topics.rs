//! Deleted topics for operators.

use odradek_proto::admin as proto;
use tonic::Status;

use super::Call;

pub async fn list(_: Call, _: proto::ListDeletedTopicsRequest) -> Result<proto::ListDeletedTopicsResponse, Status> {
    Err(Status::unimplemented("ListDeletedTopics"))
}

pub async fn undelete(_: Call, _: proto::UndeleteTopicRequest) -> Result<proto::UndeleteTopicResponse, Status> {
    Err(Status::unimplemented("UndeleteTopic"))
}
