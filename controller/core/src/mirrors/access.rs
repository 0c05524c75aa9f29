//! Replicates ACLs and quotas from a mirror's source. A mirror changes or removes only those that it has set itself, or
//! has adopted along with existing topics.
//!
//! Control of the source's ACLs must not give control of this cluster. ACLs on the cluster, on users or on delegation
//! tokens are therefore never copied, and `wide_grants` narrows the grants that cover more than is mirrored.
//!
//! Operators lock applications out of the source after migrating them. Once topics are promoted, no change is therefore
//! copied that could lock their clients out of this cluster, nor any change that would then leave access wider than it
//! is in either cluster.

mod wide_grants;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use odradek_common::api_error::ApiError;
use odradek_common::security::{
    AclBinding, AclPermission, PatternKind, QuotaEntity, QuotaKey, ResourceKind, group_name,
};
use odradek_metadata::mirrors::{Mirror, MirrorEntry, MirrorId};
use odradek_metadata::proto::{RemoveAclRecord, record::Kind};
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_metadata::{Image, Topic, quota_entity};

use super::{MirrorNote, MirrorNoteKind, TopicTakeOver};
use crate::decider::{Context, Decider, Decision, Draft};

/// The number of records after which a round adds no more ACL or quota changes to its Raft entry. With the longest
/// names, they take about 16 MiB.
const RECORDS_MAX: usize = 4_000;
/// The maximum number of rounds in a dry run, enough for 10,000 ACLs. It is limited because heartbeats wait until the
/// whole dry run has finished.
const REHEARSALS_MAX: usize = 6;
const GROUPS_NAMED_MAX: usize = 7;
const ANY_USER: &str = "User:*";

/// All ACLs and quotas of a source cluster. A field is `None` if it is unknown or not to be copied.
#[derive(Clone, Debug, Default)]
pub struct SourceAccess {
    pub acls: Option<Vec<AclBinding>>,
    pub quotas: Option<Vec<(QuotaEntity, QuotaKey, f64)>>,
}

impl Decider {
    /// Adds and removes local ACLs to match the source, and returns notes on those that are not copied. `acls` must be
    /// all ACLs of the source, and `topics` names its topics that the mirror is about to create. Changes that do not
    /// fit into one Raft entry are left for the next call. Does nothing unless the mirror is running and copies ACLs.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn follow_source_acls(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        acls: &[AclBinding],
        topics: &[String],
    ) -> Decision<Result<Vec<MirrorNote>, ApiError>> {
        self.decide_on_mirror(context, id, |decider, draft, context, mirror| {
            if !mirror.is_running() || !mirror.copies_acls {
                return Ok(Vec::new());
            }

            let image = &decider.overlay;
            let scope = AclScope::new(image, mirror);
            let at_source = BTreeSet::from_iter(acls);
            let too_wide = Vec::from_iter(at_source.iter().copied().filter(|acl| scope.is_too_wide(acl)));
            let (parts, mut notes) = scope.narrow(&too_wide, topics);
            let whole = scope.selection(&at_source).into_iter().filter(|acl| !scope.is_too_wide(acl));
            let missing = BTreeSet::from_iter(whole.chain(&parts).filter(|acl| image.acl_id(acl).is_none()));
            let copied = mirror.entries.acls.iter().filter_map(|id| Some((image.acl(*id)?, Some(*id))));
            let surplus = copied.filter(|(acl, _)| scope.is_surplus(acl, at_source.contains(acl), &too_wide));
            let mut changes = Vec::from_iter(missing.into_iter().map(|acl| (acl, None)).chain(surplus));

            // Changes that narrow access come first, so that no intermediate state permits more than both the old and
            // the new ACLs.
            changes.sort_by_key(|(acl, removed)| (acl.permission == AclPermission::Deny) == removed.is_some());
            let withheld = changes.iter().filter(|(acl, removed)| scope.may_shut_out(acl, removed.is_some()));
            let withheld = Vec::from_iter(withheld.map(|(acl, removed)| (*acl, removed.is_some())));

            for (acl, removed) in changes {
                if let Some(reason) = scope.obstacle(acl, removed.is_some(), &withheld) {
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

            notes.extend(copied_groups(&draft.image, id));
            notes.extend(scope.grants_of_subjects(&at_source));
            Ok(notes)
        })
    }

    /// Sets and removes local quotas to match the source, and returns notes on those that are not copied. `quotas` must
    /// be all quotas of the source. Changes that do not fit into one Raft entry are left for the next call. Does
    /// nothing unless the mirror is running and copies quotas.
    ///
    /// # Errors
    /// RESOURCE_NOT_FOUND.
    pub fn follow_source_quotas(
        &mut self,
        context: &mut Context<'_>,
        id: MirrorId,
        quotas: &[(QuotaEntity, QuotaKey, f64)],
    ) -> Decision<Result<Vec<MirrorNote>, ApiError>> {
        self.decide_on_mirror(context, id, |decider, draft, _, mirror| {
            if !mirror.is_running() || !mirror.copies_quotas {
                return Ok(Vec::new());
            }
            let mut wanted = BTreeMap::from_iter(mirror.entries.quotas.keys().map(|quota| (quota.clone(), None)));
            wanted.extend(quotas.iter().map(|(entity, key, value)| ((entity.clone(), *key), Some(*value))));
            let scope = AclScope::new(&decider.overlay, mirror);
            Ok(wanted.iter().filter_map(|(quota, value)| draft.follow_quota(&scope, quota, *value)).collect())
        })
    }

    /// Previews the creation of a mirror that adopts existing topics, by creating it and applying `source` in a dry
    /// run. Returns notes on what would happen to local ACLs and quotas that differ from the source.
    pub fn rehearse_take_over(
        &self,
        context: &mut Context<'_>,
        mirror: &Mirror,
        taken_over: &[TopicTakeOver],
        source: &SourceAccess,
    ) -> Vec<MirrorNote> {
        let rehearsed = self.dry_run(|copy| {
            let Ok(id) = copy.create_mirror(context, mirror.clone(), taken_over).response else {
                return copy.answer(Vec::new());
            };

            for _ in 0..REHEARSALS_MAX {
                let acls = source.acls.as_ref().map(|acls| copy.follow_source_acls(context, id, acls, &[]));
                let quotas = source.quotas.as_ref().map(|quotas| copy.follow_source_quotas(context, id, quotas));
                if acls.iter().chain(&quotas).all(|decision| decision.records.is_empty()) {
                    break;
                }
            }

            let after = AclScope::new(&copy.overlay, copy.overlay.mirror(id).map_or(mirror, |created| created));
            copy.answer(after.changes_since(&self.overlay, source))
        });
        rehearsed.response
    }
}

impl Draft {
    /// Marks local ACLs and quotas as managed by the mirror. The source used to have copies of them and may have
    /// revoked some, so from now on they follow the source.
    pub(super) fn take_over_access(&mut self, mirror: &Mirror) {
        let image = self.image.clone();
        let scope = AclScope::new(&image, mirror);
        let others = image.mirrors().filter(|it| !it.is_promoted && it.source_cluster_id != mirror.source_cluster_id);
        let others = Vec::from_iter(others.map(|other| &other.entries));
        if mirror.copies_acls {
            let followed = image.acls().filter(|(_, acl)| scope.concerns(acl) && !scope.exceeds_mirror(acl));
            for (id, _) in followed.filter(|(id, _)| others.iter().all(|other| !other.acls.contains(id))) {
                self.push(MirrorEntry::Acl(id).addition(mirror.id));
            }
        }
        if mirror.copies_quotas {
            for (quota, value) in all_quotas(&image) {
                if others.iter().all(|other| !other.quotas.contains_key(&quota)) {
                    self.push(MirrorEntry::Quota(&quota.0, quota.1, value).addition(mirror.id));
                }
            }
        }
    }

    fn follow_quota(
        &mut self,
        scope: &AclScope<'_>,
        quota: &(QuotaEntity, QuotaKey),
        wanted: Option<f64>,
    ) -> Option<MirrorNote> {
        let (entity, key) = quota;
        let mirror = scope.mirror;
        let note = |reason: &str| quota_note(quota, reason);
        let present = self.image.quota(entity, *key);
        let copied = mirror.entries.quotas.get(quota).copied();
        let is_local = present.is_some() && present != copied;
        if self.records.len() >= RECORDS_MAX {
            return None;
        }

        // Removing a quota also counts as tightening it, because a lower default may take its place.
        let is_tighter = present != wanted && wanted.zip(present).is_none_or(|(wanted, present)| wanted < present);
        if is_tighter && !is_local && !scope.promoted_topics().is_empty() {
            return Some(note("the change could slow the clients of promoted topics down; make it here if it should"));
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
    /// This set and the next are computed lazily, because each needs a scan of all topics, and few rounds need them.
    own_topics: OnceCell<BTreeSet<&'a str>>,
    promoted_topics: OnceCell<BTreeSet<&'a str>>,
}

impl<'a> AclScope<'a> {
    fn new(image: &'a Image, mirror: &'a Mirror) -> Self {
        Self { image, mirror, own_topics: OnceCell::new(), promoted_topics: OnceCell::new() }
    }

    /// Returns whether the topic was mirrored from this mirror's source cluster, or `None` if that is unknown because
    /// its mirror was deleted.
    fn is_of_source(&self, topic: &Topic) -> Option<bool> {
        let Some(mirrored) = &topic.mirror else { return Some(false) };
        Some(self.image.mirror(mirrored.mirror_id)?.source_cluster_id == self.mirror.source_cluster_id)
    }

    /// The topics that are not internal, and are not known to have come from this source.
    fn own_topics(&self) -> &BTreeSet<&'a str> {
        let own = self.image.topics().filter(|topic| !topic.is_internal() && self.is_of_source(topic) != Some(true));
        self.own_topics.get_or_init(|| own.map(|topic| &*topic.name).collect())
    }

    /// Returns the promoted topics that came from this mirror's source, or from a mirror that has been deleted.
    fn promoted_topics(&self) -> &BTreeSet<&'a str> {
        let promoted = self.image.topics().filter(|topic| topic.promotion().is_some());
        let promoted = promoted.filter(|topic| self.is_of_source(topic) != Some(false));
        self.promoted_topics.get_or_init(|| promoted.map(|topic| &*topic.name).collect())
    }

    /// Whether the ACL can apply to anything that the mirror copies. True for all resources except topics and groups.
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

    /// Returns the source ACLs to copy: those that concern the mirror, and the denials that limit their grants and
    /// cover none of this cluster's own topics. The latter matter because a prefixed grant also covers what the mirror
    /// does not write, such as promoted topics, topics of other mirrors, and schema registry subjects.
    fn selection<'b>(&self, at_source: &BTreeSet<&'b AclBinding>) -> Vec<&'b AclBinding> {
        let (mut selected, others): (Vec<&AclBinding>, Vec<_>) = at_source.iter().partition(|acl| self.concerns(acl));
        let mut grants = BTreeMap::<&str, Vec<&AclBinding>>::new();
        for grant in selected.iter().filter(|acl| is_on_topics(acl, AclPermission::Allow)) {
            if let Some(prefix) = prefix(grant)
                && (self.image.acl_id(grant).is_some() || !self.exceeds_mirror(grant))
            {
                grants.entry(prefix).or_default().push(grant);
            }
        }
        let limits_a_grant = |denial: &AclBinding| {
            let name = &*denial.resource_name;
            let wider = (0..=name.len()).filter_map(|length| grants.get(name.get(..length)?));
            wider.flatten().any(|grant| overlap(grant, denial))
        };
        let denials = others.into_iter().filter(|acl| is_on_topics(acl, AclPermission::Deny));
        selected.extend(denials.filter(|denial| limits_a_grant(denial) && !self.exceeds_mirror(denial)));
        selected
    }

    /// Returns a note about topic grants that are not copied but may be needed for mirrored schemas. The schema
    /// registry authorizes a subject by the ACLs of a topic with the same name, which need not exist.
    fn grants_of_subjects(&self, at_source: &BTreeSet<&AclBinding>) -> Option<MirrorNote> {
        if !self.writes(SCHEMAS_TOPIC) {
            return None;
        }
        let grants = at_source.iter().filter(|acl| is_on_topics(acl, AclPermission::Allow));
        let left_out = Vec::from_iter(grants.filter(|acl| !self.concerns(acl) && self.image.acl_id(acl).is_none()));
        let reason = format!(
            "it may be needed for a subject in {SCHEMAS_TOPIC}, like every grant that covers no mirrored topic ({} in all); grant \
             it here if it is",
            left_out.len()
        );
        Some(acl_note(left_out.first()?, &reason))
    }

    /// Returns true if the ACL covers a resource that is not mirrored. Internal topics, whose names begin with `__`,
    /// count even before they are created.
    fn exceeds_mirror(&self, acl: &AclBinding) -> bool {
        match (acl.resource_kind, prefix(acl)) {
            (ResourceKind::Topic, Some(start)) if start.starts_with("__") || "__".starts_with(start) => true,
            (ResourceKind::Topic, _) => covers_any(acl, self.own_topics()),
            (ResourceKind::Group, Some(start)) => !self.mirror.groups.prefixes().any(|head| start.starts_with(head)),
            _ => is_of_cluster(acl),
        }
    }

    /// Returns true if this change adds a denial or removes a grant that could lock out a client of a promoted topic.
    /// Any group or transactional ID may belong to such a client.
    fn may_shut_out(&self, acl: &AclBinding, is_removal: bool) -> bool {
        if (acl.permission == AclPermission::Deny) == is_removal || is_of_cluster(acl) {
            return false;
        }
        let promoted = self.promoted_topics();
        if acl.resource_kind == ResourceKind::Topic { covers_any(acl, promoted) } else { !promoted.is_empty() }
    }

    /// Returns the reason why this ACL change must not be copied, or `None` if it may be. `withheld` lists the changes
    /// that are held back because they could lock clients out, each with whether it is a removal.
    fn obstacle(&self, acl: &AclBinding, is_removal: bool, withheld: &[(&AclBinding, bool)]) -> Option<&'static str> {
        let is_tied = || withheld.iter().any(|(other, removal)| *removal == is_removal && overlap(acl, other));
        let reason = match (is_removal, acl.permission == AclPermission::Deny) {
            (false, _) if is_of_cluster(acl) => "it is about the cluster itself; create it here if it is needed",
            // Covering this cluster's own topics is no obstacle for a denial, because the copied grants would be too
            // wide without it.
            (false, true) if self.may_shut_out(acl, false) => {
                "it could shut out the clients of promoted topics; create it here if it should"
            }
            (false, false) if is_tied() => "a denial that limits it is not copied; grant it here if it is needed",
            (true, false) if self.may_shut_out(acl, true) => {
                "the source has removed it, but it stays for the clients of promoted topics"
            }
            (true, true) if is_tied() => "the source has removed it, but it limits a grant that stays; revoke it here",
            _ => return None,
        };
        Some(reason)
    }

    fn writes(&self, topic: &str) -> bool {
        let mirrored = self.image.topic_by_name(topic).and_then(|topic| topic.mirrored());
        mirrored.is_some_and(|mirrored| mirrored.mirror_id == self.mirror.id)
    }

    fn changes_since(&self, before: &Image, source: &SourceAccess) -> Vec<MirrorNote> {
        let mut notes = Vec::new();
        if let Some(acls) = &source.acls {
            let at_source = BTreeSet::from_iter(acls);
            let only_here = before.acls().map(|(_, acl)| acl).filter(|acl| !at_source.contains(acl));
            notes.extend(only_here.filter(|acl| self.concerns(acl) && !is_of_cluster(acl)).map(|acl| {
                match self.image.acl_id(acl) {
                    Some(_) => {
                        acl_note(acl, "stays, although the source lacks it; revoke it here if it was revoked there")
                    }
                    None => acl_note(acl, "is removed, because the source lacks it"),
                }
            }));
        }
        notes.extend(all_quotas(before).filter_map(|(quota, value)| match self.image.quota(&quota.0, quota.1) {
            None => Some(quota_note(&quota, "is removed, because the source lacks it")),
            Some(new) if new != value => Some(quota_note(&quota, &format!("becomes {new}, as at the source"))),
            Some(_) => None,
        }));
        notes
    }
}

fn all_quotas(image: &Image) -> impl Iterator<Item = ((QuotaEntity, QuotaKey), f64)> {
    let entities = image.all_quotas();
    entities.flat_map(|(entity, values)| values.iter().map(move |(key, value)| ((entity.clone(), key), value)))
}

fn is_on_topics(acl: &AclBinding, permission: AclPermission) -> bool {
    acl.resource_kind == ResourceKind::Topic && acl.permission == permission
}

fn is_of_cluster(acl: &AclBinding) -> bool {
    !matches!(acl.resource_kind, ResourceKind::Topic | ResourceKind::Group | ResourceKind::TransactionalId)
}

/// Returns the prefix of the names that an ACL covers (empty for `*`), or `None` if it covers a single name.
fn prefix(acl: &AclBinding) -> Option<&str> {
    match acl.pattern {
        PatternKind::Prefixed => Some(&acl.resource_name),
        PatternKind::Literal => (*acl.resource_name == *"*").then_some(""),
    }
}

pub(super) fn covers_any(acl: &AclBinding, names: &BTreeSet<&str>) -> bool {
    let Some(prefix) = prefix(acl) else { return names.contains(&*acl.resource_name) };
    let next = names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next();
    next.is_some_and(|name| name.starts_with(prefix))
}

/// Returns true if both ACLs can apply to the same user and resource. Any user is assumed to be a possible member of
/// any group.
fn overlap(one: &AclBinding, other: &AclBinding) -> bool {
    let reaches = |wide: &AclBinding, narrow: &AclBinding| match prefix(wide) {
        Some(prefix) => narrow.resource_name.starts_with(prefix),
        None => wide.resource_name == narrow.resource_name,
    };
    let is_of_many = |acl: &AclBinding| *acl.principal == *ANY_USER || group_name(&acl.principal).is_some();
    let share_user = one.principal == other.principal || is_of_many(one) || is_of_many(other);
    one.resource_kind == other.resource_kind && share_user && (reaches(one, other) || reaches(other, one))
}

fn copied_groups(image: &Image, id: MirrorId) -> Option<MirrorNote> {
    let copied = image.mirror(id)?.entries.acls.iter().filter_map(|acl_id| image.acl(*acl_id));
    let groups = BTreeSet::from_iter(copied.map(|acl| &*acl.principal).filter(|one| group_name(one).is_some()));
    let mut names = Vec::from_iter(groups.iter().take(GROUPS_NAMED_MAX).map(|group| format!("{group:.100}")));
    names.extend((groups.len() > names.len()).then(|| format!("and {} more", groups.len() - GROUPS_NAMED_MAX)));
    let effect = "they apply to those whose tokens name these groups here";
    (!groups.is_empty()).then(|| MirrorNoteKind::CopiedGroups.note(names.join(", "), effect))
}

pub(super) fn acl_in_words(acl: &AclBinding) -> String {
    let AclBinding { resource_kind, resource_name: name, pattern, principal, host, operation, permission } = acl;
    format!("{permission} {principal:.255} {operation} on {resource_kind} {name:.255} ({pattern}) from {host:.255}")
}

fn acl_note(acl: &AclBinding, reason: &str) -> MirrorNote {
    MirrorNoteKind::Acl.note(acl_in_words(acl), reason)
}

fn quota_note((entity, key): &(QuotaEntity, QuotaKey), reason: &str) -> MirrorNote {
    let parts = quota_entity::parts(entity).map(|(kind, name)| format!("{kind} {:.255}", name.unwrap_or("(default)")));
    MirrorNoteKind::Quota.note(format!("{} of {}", key.name(), Vec::from_iter(parts).join(" with ")), reason)
}
