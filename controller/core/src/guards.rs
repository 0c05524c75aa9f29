//! Checks that protect the callers of the admin API from an outage by mistake. The field `force` skips them. Kafka's protocol has
//! no such field, and so runs none of them.

use odradek_common::api_error::ApiError;
use odradek_common::{BrokerId, ErrorCode};
use odradek_metadata::{Image, Topic};

/// # Errors
/// INVALID_REQUEST for a broker that serves.
pub fn check_unregistration(image: &Image, id: BrokerId) -> Result<(), ApiError> {
    if !image.is_alive(id) {
        return Ok(());
    }
    let leads = image.partitions().filter(|(_, _, partition)| partition.leader == id).count();
    let noun = if leads == 1 { "partition" } else { "partitions" };
    let message = format!(
        "broker {id} is serving and leads {leads} {noun}; stop it first, or remove it while it runs with --force \
         (`force` in the API)"
    );
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}

/// # Errors
/// INVALID_REQUEST for an internal topic.
pub fn check_deletion(topic: &Topic) -> Result<(), ApiError> {
    if !topic.is_internal() {
        return Ok(());
    }
    let message = format!(
        "{} is an internal topic, and deleting it loses all groups or transactions in it; --force (`force` in the API) \
         deletes it anyway",
        topic.name
    );
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}
