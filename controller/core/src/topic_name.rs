//! Valid names of topics (Kafka's `Topic.validate`).

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_metadata::Image;

/// Kafka's name for the metadata log. No topic may have it, because clients would mistake the topic for that log.
pub const CLUSTER_METADATA: &str = "__cluster_metadata";

/// The maximum length of a file name on common file systems.
const DIRECTORY_NAME_BYTES_MAX: usize = 255;

/// Checks that `name` is a valid topic name.
///
/// # Errors
/// INVALID_TOPIC_EXCEPTION, describing the problem.
pub fn check(name: &str) -> Result<(), ApiError> {
    match odradek_common::topic_name::problem(name) {
        Some(problem) => Err(ApiError::new(ErrorCode::InvalidTopicException, problem)),
        None => Ok(()),
    }
}

/// Checks that brokers can create the directory `<topic>-<partition>` for each of `partitions` partitions. A broker that
/// cannot would take the failure for a fault of its disk.
///
/// # Errors
/// INVALID_PARTITIONS.
pub fn check_directories(name: &str, partitions: i32) -> Result<(), ApiError> {
    let last = partitions - 1;
    if format!("{name}-{last}").len() <= DIRECTORY_NAME_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "The directory name of partition {last} would be longer than {DIRECTORY_NAME_BYTES_MAX} characters. Use fewer \
         partitions or a shorter topic name."
    );
    Err(ApiError::new(ErrorCode::InvalidPartitions, message))
}

/// Checks that no existing topic differs from `name` only in `.` versus `_`, because metric names would not distinguish
/// them.
///
/// # Errors
/// INVALID_TOPIC_EXCEPTION with the other topic's name.
pub fn check_collision(image: &Image, name: &str) -> Result<(), ApiError> {
    match find_collision(image, name, 0) {
        Some(other) => {
            let message = format!("Topic '{name}' collides with existing topic: {other}");
            Err(ApiError::new(ErrorCode::InvalidTopicException, message))
        }
        None => Ok(()),
    }
}

/// Returns an existing topic whose name equals `name` if `.` and `_` are treated alike from position `from` on. It
/// tries both characters at each such position, and follows only prefixes of existing topics, so the cost depends on
/// the number of similar names.
fn find_collision(image: &Image, name: &str, from: usize) -> Option<String> {
    let ambiguous = name.bytes().skip(from).position(|byte| matches!(byte, b'.' | b'_'));
    let Some(at) = ambiguous.map(|distance| from + distance) else {
        return image.topic_id(name).map(|_| name.to_owned());
    };
    ["_", "."].into_iter().find_map(|character| {
        let mut candidate = name.to_owned();
        candidate.replace_range(at..=at, character);
        image.topic_names_with_prefix(&candidate[..=at]).next()?;
        find_collision(image, &candidate, at + 1)
    })
}
