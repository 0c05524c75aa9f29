//! Finds a topic's event types in the schema registry. A value that does not name its type could be any of them, and the
//! topic's recent records lack the rare ones.
//!
//! | Subject name strategy | Event types |
//! | --- | --- |
//! | `TOPIC-value` | The versions of that subject that have other names. |
//! | `TOPIC-RECORD` | The subjects of that form. |
//! | `RECORD` | All subjects of that form, because nothing says which topics use them. |

use std::sync::Arc;

use futures::{StreamExt, stream};

use crate::encoder::default_subject;
use crate::registry::{CONCURRENCY, RegistryClient, RegistryFailure};
use crate::store::compiled;
use crate::{EncoderError, RecordPart, Schema};

/// Returns the types that the values of `topic` may have besides `usual`. It may also return `usual` itself.
pub(crate) async fn registered_event_types(
    registry: &RegistryClient,
    topic: &str,
    usual: &Schema,
) -> Result<Vec<Arc<Schema>>, EncoderError> {
    let Some(name) = usual.name() else { return Ok(Vec::new()) };
    let subject = default_subject(topic, RecordPart::Value);
    let found = async {
        let mut types = older_versions(registry, &subject, name).await?;
        types.extend(named_by_subjects(registry, topic, name).await?);
        Ok::<_, RegistryFailure>(types)
    };
    let found = found.await;
    let mut types = found.map_err(|failure| EncoderError::Subject { subject, failure })?;
    types.retain(|other| other.format() == usual.format());
    Ok(types)
}

/// Returns the types in the earlier versions of `subject`. One that differs from `name` only in its namespace is left
/// out, because Avro reads it as the same type.
async fn older_versions(
    registry: &RegistryClient,
    subject: &str,
    name: &str,
) -> Result<Vec<Arc<Schema>>, RegistryFailure> {
    let mut versions = if_readable(registry.versions(subject, false).await)?.unwrap_or_default();
    versions.pop_last();
    let requests = versions.into_iter().map(|version| compiled(registry, registry.version(subject, Some(version))));
    let found: Vec<_> = stream::iter(Vec::from_iter(requests)).buffered(CONCURRENCY).collect().await;

    let mut types = Vec::new();
    for version in found {
        let Some((schema, _)) = if_readable(version)? else { continue };
        types.extend(if schema.message().is_some() { schema.event_messages() } else { vec![schema] });
    }
    types.retain(|other| other.name().is_some_and(|other| other.rsplit('.').next() != name.rsplit('.').next()));
    Ok(types)
}

/// Returns the latest schemas of the subjects `TOPIC-RECORD`, and of all subjects `RECORD` if `name` has only such a one.
async fn named_by_subjects(
    registry: &RegistryClient,
    topic: &str,
    name: &str,
) -> Result<Vec<Arc<Schema>>, RegistryFailure> {
    let subjects = if_readable(registry.subjects(false).await)?.unwrap_or_default();
    let prefix = format!("{topic}-");
    let own = [RecordPart::Key, RecordPart::Value].map(|part| default_subject(topic, part));
    // A record may have a subject of its name only for other schemas to refer to.
    let omits_topic = subjects.iter().any(|subject| subject == name)
        && !subjects.contains(&format!("{prefix}{name}"))
        && !subjects.contains(&default_subject(topic, RecordPart::Value));

    let mut names = Vec::new();
    let mut requests = Vec::new();
    for subject in subjects.iter().filter(|subject| !own.contains(subject)) {
        let record = subject.strip_prefix(&prefix).or(omits_topic.then_some(subject.as_str()));
        // A name with a hyphen belongs to another topic, such as `TOPIC-retries`.
        if let Some(name) = record.filter(|name| !name.contains('-')) {
            names.push(name);
            requests.push(compiled(registry, registry.version(subject, None)));
        }
    }
    let found: Vec<_> = stream::iter(requests).buffered(CONCURRENCY).collect().await;

    let mut types = Vec::new();
    for (name, latest) in names.into_iter().zip(found) {
        let Some((latest, _)) = if_readable(latest)? else { continue };
        let latest = latest.select(name).map_or(latest, Arc::new);
        if latest.name() == Some(name) {
            types.push(latest);
        }
    }
    Ok(types)
}

/// Keeps only an outage as a failure, because a producer need not be allowed to read other subjects than its own.
fn if_readable<T>(result: Result<T, RegistryFailure>) -> Result<Option<T>, RegistryFailure> {
    match result {
        Err(failure) if failure.is_general() || matches!(failure, RegistryFailure::Refused { status: 500, .. }) => {
            Err(failure)
        }
        result => Ok(result.ok()),
    }
}
