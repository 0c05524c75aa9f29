//! Describes the metadata records of mirrors for the change history. The source's settings, which hold credentials, are
//! never included.

use odradek_common::Uuid;
use odradek_metadata::mirrors::{Mirror, MirroredState};
use odradek_metadata::proto::record::Kind;
use odradek_metadata::{Image, Topic};
use odradek_proto::admin::{Change, ChangeKind};

use super::describe::change;

/// Describes a mirror record. Returns `None` for a record of another kind, or one that only updates the mirror's
/// internal bookkeeping.
pub(super) fn of_record(record: &Kind, before: &Image, after: &Image) -> Option<Change> {
    let id = |bytes: &[u8]| bytes.try_into().ok().map(Uuid);
    let of_mirror = |name: &str, summary| change(ChangeKind::MirrorChanged, format!("mirror/{name}"), summary);
    Some(match record {
        Kind::Mirror(record) => {
            let new = after.mirror(id(&record.mirror_id)?)?;
            let summary = match before.mirror(new.id) {
                Some(old) => mirror_summary(old, new),
                None => format!("created mirror {} of cluster {}", new.name, new.source_cluster_id),
            };
            of_mirror(&new.name, summary)
        }
        Kind::RemoveMirror(record) => {
            let name = &before.mirror(id(&record.mirror_id)?)?.name;
            of_mirror(name, format!("deleted mirror {name}"))
        }
        Kind::MirroredTopic(record) => {
            let new = after.topic(id(&record.topic_id)?)?;
            let summary = topic_summary(before.existing_or_kept_topic(new.id)?, new)?;
            let resource = format!("topic/{}", new.name);
            Change { topic_id: new.id.to_string(), ..change(ChangeKind::MirrorChanged, resource, summary) }
        }
        _ => return None,
    })
}

/// Describes a change to a mirror. It omits the name patterns, because a reader of the history may not be allowed to
/// see all topics.
fn mirror_summary(old: &Mirror, new: &Mirror) -> String {
    let name = &new.name;
    let parts = [
        (old.source_addresses != new.source_addresses, "source addresses"),
        (old.source_settings != new.source_settings, "source settings"),
        (old.topics != new.topics || old.excluded_topics != new.excluded_topics, "topics"),
        (old.groups != new.groups, "groups"),
        (old.group_configs != new.group_configs, "copied group configs"),
        (old.allows_unprotected != new.allows_unprotected, "permission to copy without an authorizer"),
        (old.copies_acls != new.copies_acls, "copying of ACLs"),
        (old.copies_quotas != new.copies_quotas, "copying of quotas"),
        (old.throttle_bytes_per_second != new.throttle_bytes_per_second, "throttle"),
    ];
    let parts = Vec::from_iter(parts.into_iter().filter_map(|(differs, part)| differs.then_some(part))).join(", ");
    let event = match &new.stop {
        Some(stop) if old.stop.is_none() => format!("stopped mirror {name}: {}", stop.detail),
        _ if new.is_promoted && !old.is_promoted => format!("promoted mirror {name}"),
        _ if new.is_paused && !old.is_paused => format!("paused mirror {name}"),
        _ if new.is_running() && !old.is_running() => format!("resumed mirror {name}"),
        _ => return format!("changed mirror {name}: {parts}"),
    };
    if parts.is_empty() { event } else { format!("{event}, and changed: {parts}") }
}

fn topic_summary(old: &Topic, new: &Topic) -> Option<String> {
    let name = &new.name;
    let now = new.mirror.as_ref()?;
    let former = old.mirrored();
    let is_new_truncation = |index: &&_| {
        now.permitted_truncation(**index)
            .is_some_and(|cut| former.is_none_or(|it| it.permitted_truncation(**index) != Some(cut)))
    };
    let cuts = match now.partitions.keys().filter(is_new_truncation).count() {
        0 => String::new(),
        count => format!(", and permitted a truncation of {count} partition(s)"),
    };

    let Some(former) = former else { return new.mirrored().map(|_| format!("began to mirror topic {name}{cuts}")) };
    Some(match &now.state {
        MirroredState::Promoted(promotion) if promotion.is_failover => format!("failed over mirrored topic {name}"),
        MirroredState::Promoted(_) => format!("promoted mirrored topic {name}"),
        MirroredState::Stopped(stop) => format!("stopped mirroring topic {name}: {}{cuts}", stop.detail),
        MirroredState::Mirroring if former.stop().is_some() || !cuts.is_empty() => {
            format!("resumed mirroring topic {name}{cuts}")
        }
        MirroredState::Mirroring => {
            let mut skipped = now.partitions.keys().filter(|index| now.gaps(**index) != former.gaps(**index));
            let index = skipped.next()?;
            let gap = now.gaps(*index).last()?;
            let others = match skipped.count() {
                0 => String::new(),
                count => format!(", and offsets of {count} more partition(s)"),
            };
            format!(
                "skipped offsets {} to {} of {name}-{index}{others}: the source has deleted them",
                gap.start,
                gap.end.0 - 1
            )
        }
    })
}
