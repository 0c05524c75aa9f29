//! Makes ACLs and quotas follow the source. A mirror changes or removes only those that it has set itself.
//!
//! Whoever writes the source's ACLs must not gain power over this cluster. So no ACL of the cluster, of users or of tokens is
//! copied, and no permission that covers a topic of this cluster's own.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use odradek_common::api_error::ApiError;
use odradek_common::security::{AclBinding, AclPermission, PatternKind, QuotaEntity, QuotaKey, ResourceKind};
use odradek_metadata::mirrors::{Mirror, MirrorEntry, MirrorId};
use odradek_metadata::proto::{RemoveAclRecord, record::Kind};
use odradek_metadata::{Image, quota_entity};

use super::{MirrorNote, MirrorNoteKind};
use crate::decider::{Context, Decider, Decision, Draft};

/// Of one entry. ACLs and quotas with the longest texts then take some MiB.
const RECORDS_MAX: usize = 4_000;

impl Decider {
    /// `acls` must be all ACLs of the source. What exceeds one entry is left for the next call.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn follow_source_acls(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        acls: &[AclBinding],
    ) -> Decision<Result<Vec<MirrorNote>, ApiError>> {
        self.decide_on_mirror(context, id, |decider, draft, context, mirror| {
            if !mirror.is_running() || !mirror.copies_acls {
                return Ok(Vec::new());
            }
            let image = &decider.overlay;
            let scope = AclScope::new(image, mirror);
            let at_source = BTreeSet::from_iter(acls);
            let missing = at_source.iter().filter(|acl| image.acl_id(acl).is_none() && scope.concerns(acl));
            let copied = mirror.entries.acls.iter().filter_map(|id| Some((image.acl(*id)?, Some(*id))));
            let surplus = copied.filter(|(acl, _)| !at_source.contains(acl));
            let mut changes = Vec::from_iter(missing.map(|acl| (*acl, None)).chain(surplus));
            // Changes that narrow the access come first, so that no entry in between permits more than both sides.
            changes.sort_by_key(|(acl, removed)| (acl.permission == AclPermission::Deny) == removed.is_some());
            let mut notes = Vec::new();
            for (acl, removed) in changes {
                let obstacle = if removed.is_some() { scope.obstacle_to_removal(acl) } else { scope.obstacle(acl) };
                if let Some(reason) = obstacle {
                    notes.push(acl_note(acl, reason));
                } else if draft.records.len() >= RECORDS_MAX {
                    notes.push(acl_note(acl, "it and further ACLs follow after those before them"));
                    break;
                } else if let Some(acl_id) = removed {
                    draft.push(Kind::RemoveAcl(RemoveAclRecord { id: acl_id.0.to_vec() }));
                } else if let Err(error) = draft.add_acl(context, acl) {
                    notes.push(acl_note(acl, &error.message));
                } else if let Some(acl_id) = draft.image.acl_id(acl) {
                    draft.push(MirrorEntry::Acl(acl_id).addition(id));
                }
            }
            let gone = mirror.entries.acls.iter().filter(|acl_id| draft.image.acl(**acl_id).is_none());
            for acl_id in Vec::from_iter(gone.take(RECORDS_MAX)) {
                draft.push(MirrorEntry::Acl(*acl_id).removal(id));
            }
            Ok(notes)
        })
    }

    /// `quotas` must be all quotas of the source. What exceeds one entry is left for the next call.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn follow_source_quotas(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        quotas: &[(QuotaEntity, QuotaKey, f64)],
    ) -> Decision<Result<Vec<MirrorNote>, ApiError>> {
        self.decide_on_mirror(context, id, |_, draft, _, mirror| {
            if !mirror.is_running() || !mirror.copies_quotas {
                return Ok(Vec::new());
            }
            let mut wanted = BTreeMap::from_iter(mirror.entries.quotas.keys().map(|quota| (quota.clone(), None)));
            wanted.extend(quotas.iter().map(|(entity, key, value)| ((entity.clone(), *key), Some(*value))));
            Ok(wanted.iter().filter_map(|(quota, value)| draft.follow_quota(mirror, quota, *value)).collect())
        })
    }
}

impl Draft {
    fn follow_quota(
        &mut self,
        mirror: &Mirror,
        quota: &(QuotaEntity, QuotaKey),
        wanted: Option<f64>,
    ) -> Option<MirrorNote> {
        let (entity, key) = quota;
        let note = |reason: &str| {
            let parts =
                quota_entity::parts(entity).map(|(kind, name)| format!("{kind} {:.255}", name.unwrap_or("(default)")));
            MirrorNoteKind::Quota.note(format!("{} of {}", key.name(), Vec::from_iter(parts).join(" with ")), reason)
        };
        let present = self.image.quota(entity, *key);
        let copied = mirror.entries.quotas.get(quota).copied();
        let is_local = present.is_some() && present != copied;
        if self.records.len() >= RECORDS_MAX {
            return None;
        }
        if !is_local
            && present != wanted
            && let Err(error) = self.set_quota(entity, *key, wanted)
        {
            return Some(note(&error.message));
        }
        match (copied, wanted.filter(|_| !is_local)) {
            (_, Some(value)) if copied != wanted => {
                self.push(MirrorEntry::Quota(entity, *key, value).addition(mirror.id))
            }
            (Some(value), None) => self.push(MirrorEntry::Quota(entity, *key, value).removal(mirror.id)),
            _ => {}
        }
        (is_local && wanted.is_some() && present != wanted).then(|| note("it has another value here"))
    }
}

/// Decides which ACLs a mirror may add and remove.
struct AclScope<'a> {
    image: &'a Image,
    mirror: &'a Mirror,
    /// Both take a visit of all topics, which few rounds need.
    own_topics: OnceCell<BTreeSet<&'a str>>,
    has_promoted_topics: OnceCell<bool>,
}

impl<'a> AclScope<'a> {
    fn new(image: &'a Image, mirror: &'a Mirror) -> Self {
        Self { image, mirror, own_topics: OnceCell::new(), has_promoted_topics: OnceCell::new() }
    }

    /// The topics that are not internal, and have not come from this source or by a mirror that is deleted.
    fn own_topics(&self) -> &BTreeSet<&'a str> {
        let Self { image, mirror, .. } = *self;
        let has_other_source = |id| image.mirror(id).is_some_and(|it| it.source_cluster_id != mirror.source_cluster_id);
        let own = image.topics().filter(|topic| topic.mirror.as_ref().is_none_or(|it| has_other_source(it.mirror_id)));
        self.own_topics.get_or_init(|| own.filter(|topic| !topic.is_internal()).map(|topic| &*topic.name).collect())
    }

    fn has_promoted_topics(&self) -> bool {
        let mut topics = self.image.topics_of_mirror(self.mirror.id);
        *self.has_promoted_topics.get_or_init(|| topics.any(|(topic, _)| topic.promotion().is_some()))
    }

    /// Whether the ACL can apply to anything that the mirror copies.
    fn concerns(&self, acl: &AclBinding) -> bool {
        let name = &*acl.resource_name;
        match (acl.resource_kind, prefix(acl)) {
            (ResourceKind::Topic, Some(prefix)) => self.mirror.topics.may_match_prefix(prefix),
            (ResourceKind::Topic, None) if self.image.topic_id(name).is_some() => self.writes(name),
            (ResourceKind::Topic, None) => self.mirror.selects_topic(name),
            (ResourceKind::Group, Some(prefix)) => self.mirror.groups.may_match_prefix(prefix),
            (ResourceKind::Group, None) => self.mirror.groups.matches(name),
            _ => true,
        }
    }

    /// A denial is copied even if it covers other topics. Without it the copied permissions would be wider than at the source.
    fn obstacle(&self, acl: &AclBinding) -> Option<&'static str> {
        match acl.resource_kind {
            ResourceKind::Topic => {
                let prefix = prefix(acl).filter(|_| acl.permission == AclPermission::Allow)?;
                let next = self.own_topics().range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next()?;
                next.starts_with(prefix)
                    .then_some("it also covers topics that are not mirrored; grant it here if it should")
            }
            ResourceKind::Group | ResourceKind::TransactionalId => None,
            _ => Some("it is about the cluster itself; create it here if it is needed"),
        }
    }

    /// After an application has moved, its ACLs are removed at the source to keep it from writing there.
    fn obstacle_to_removal(&self, acl: &AclBinding) -> Option<&'static str> {
        let is_of_one_topic = acl.resource_kind == ResourceKind::Topic && prefix(acl).is_none();
        let may_be_needed = self.has_promoted_topics() && !(is_of_one_topic && self.writes(&acl.resource_name));
        may_be_needed.then_some("the source has removed it, but it stays for the clients of promoted topics")
    }

    fn writes(&self, topic: &str) -> bool {
        let mirrored = self.image.topic_by_name(topic).and_then(|topic| topic.mirrored());
        mirrored.is_some_and(|mirrored| mirrored.mirror_id == self.mirror.id)
    }
}

/// The start of the names that an ACL covers. `None` if it covers one name.
fn prefix(acl: &AclBinding) -> Option<&str> {
    match acl.pattern {
        PatternKind::Prefixed => Some(&acl.resource_name),
        PatternKind::Literal => (*acl.resource_name == *"*").then_some(""),
    }
}

fn acl_note(acl: &AclBinding, reason: &str) -> MirrorNote {
    let AclBinding { resource_kind, resource_name: name, pattern, principal, host, operation, permission } = acl;
    let subject = format!(
        "{permission} {principal:.255} {operation} on {resource_kind} {name:.255} ({pattern}) from {host:.255}"
    );
    MirrorNoteKind::Acl.note(subject, reason)
}
