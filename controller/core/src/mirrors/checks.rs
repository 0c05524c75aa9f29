//! The limits of mirrors, and the rules for their names, addresses and patterns.

use odradek_common::ErrorCode;
use odradek_common::api_error::ApiError;
use odradek_common::config::HostPort;
use odradek_metadata::mirrors::{Mirror, NamePatterns, is_pattern};
use odradek_metadata::{Image, Topic};

use super::{invalid, refused};
use crate::decider::Decider;
use crate::topic_name;

const MIRRORS_MAX: usize = 32;
/// The maximum number of topics in a mirror, limited because a promotion writes all of them in one Raft entry.
const TOPICS_MAX: usize = 20_000;
const NAME_BYTES_MAX: usize = 64;
const ADDRESSES_MAX: usize = 100;
/// The maximum length of a host, a cluster ID or a pattern.
const TEXT_BYTES_MAX: usize = 255;
/// The maximum number of wildcard patterns in one list, limited because every name at the source is compared with each.
const PATTERNS_MAX: usize = 100;
const LIST_BYTES_MAX: usize = 1 << 20;

impl Decider {
    /// Validates a new mirror, as far as that is possible without contacting the source.
    ///
    /// # Errors
    /// DUPLICATE_RESOURCE; POLICY_VIOLATION for too many
    /// mirrors; INVALID_REQUEST as [`check_mirror`], and if the source is this cluster.
    pub fn check_new_mirror(&self, mirror: &Mirror) -> Result<(), ApiError> {
        check_mirror(mirror)?;
        if self.overlay.mirror_by_name(&mirror.name).is_some() {
            return Err(ApiError::new(ErrorCode::DuplicateResource, format!("Mirror {} already exists.", mirror.name)));
        }
        if *mirror.source_cluster_id == *self.overlay.cluster_id() {
            return Err(invalid("The source has the id of this cluster. Name the brokers of another cluster."));
        }
        if self.overlay.mirrors().count() >= MIRRORS_MAX {
            return Err(refused(format!("A cluster has at most {MIRRORS_MAX} mirrors. Delete one that is promoted.")));
        }
        Ok(())
    }
}

/// Validates a mirror's name, addresses and patterns.
///
/// # Errors
/// INVALID_REQUEST, describing the first problem.
pub fn check_mirror(mirror: &Mirror) -> Result<(), ApiError> {
    let starts_well = mirror.name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    if !starts_well || mirror.name.len() > NAME_BYTES_MAX || topic_name::check(&mirror.name).is_err() {
        return Err(invalid(format!(
            "A mirror's name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' and '-', and starts with a letter or a digit."
        )));
    }

    if !(1..=ADDRESSES_MAX).contains(&mirror.source_addresses.len()) || !mirror.source_addresses.iter().all(is_dialable)
    {
        return Err(invalid(format!("A source has 1 to {ADDRESSES_MAX} addresses, each with a host and a port.")));
    }
    if mirror.source_cluster_id.len() > TEXT_BYTES_MAX {
        return Err(invalid(format!("The source's cluster id has more than {TEXT_BYTES_MAX} bytes.")));
    }

    if mirror.topics.is_empty() {
        return Err(invalid("A mirror needs topics. The pattern `*` selects all."));
    }
    [&mirror.topics, &mirror.excluded_topics, &mirror.groups].into_iter().try_for_each(check_list)?;
    mirror.topics.texts().chain(mirror.excluded_topics.texts()).try_for_each(|text| check_topic_pattern(text))?;
    match mirror.topics.texts().find(|name| Topic::is_internal_name(name) || *name == topic_name::CLUSTER_METADATA) {
        Some(name) => {
            Err(invalid(format!("{name} is an internal topic, and is never mirrored. Offsets are copied without it.")))
        }
        None => Ok(()),
    }
}

/// Returns true if the address has a host and a port, and survives a round trip through the text form that the metadata
/// record stores.
fn is_dialable(address: &HostPort) -> bool {
    let is_readable = address.to_string().parse::<HostPort>().is_ok_and(|read| read == *address);
    is_readable && address.port != 0 && (1..=TEXT_BYTES_MAX).contains(&address.host.len())
}

fn check_list(list: &NamePatterns) -> Result<(), ApiError> {
    if list.texts().any(|text| !(1..=TEXT_BYTES_MAX).contains(&text.len())) {
        return Err(invalid(format!("A name or a pattern has 1 to {TEXT_BYTES_MAX} bytes.")));
    }
    if list.texts().any(|text| text == ".*") {
        return Err(invalid("Patterns are not regular expressions. Write `*` in place of `.*`."));
    }
    let patterns = list.texts().filter(|text| is_pattern(text)).count();
    if patterns > PATTERNS_MAX || list.texts().map(String::len).sum::<usize>() > LIST_BYTES_MAX {
        return Err(invalid(format!(
            "A list has at most {PATTERNS_MAX} patterns, and {LIST_BYTES_MAX} bytes with its names."
        )));
    }
    Ok(())
}

fn check_topic_pattern(text: &str) -> Result<(), ApiError> {
    topic_name::check(&text.replace(['*', '?'], "x")).map_err(|_| {
        invalid(format!("{text:?} can match no topic. In a pattern, `*` matches any text and `?` one character."))
    })
}

pub(super) fn check_topic_count(count: usize) -> Result<(), ApiError> {
    if count <= TOPICS_MAX {
        return Ok(());
    }
    Err(refused(format!("A mirror has at most {TOPICS_MAX} topics. Create another one for the rest.")))
}

/// Checks that partitions may be added to the topic.
///
/// # Errors
/// POLICY_VIOLATION while a mirror writes the topic.
pub(crate) fn check_not_mirrored(image: &Image, topic: &Topic) -> Result<(), ApiError> {
    let Some(mirror) = topic.mirrored().and_then(|mirrored| image.mirror(mirrored.mirror_id)) else { return Ok(()) };
    Err(refused(format!(
        "Topic {} has the partitions of its source while mirror {} copies it. Add them there, or promote the topic first.",
        topic.name, mirror.name
    )))
}
