//! Narrows a source's grants on `*` or a prefix that would cover more than the mirror copies.
//!
//! Such a grant is replaced with one for each mirrored topic or group that it covers. The source's clients thus keep
//! their access, and gain none to this cluster's internal topics, own topics, or unselected groups.

use std::collections::BTreeSet;
use std::ops::Bound;

use odradek_common::security::{AclBinding, AclPermission, PatternKind, ResourceKind};
use odradek_metadata::mirrors::is_pattern;

use super::{AclScope, MirrorNote, acl_note, is_of_cluster, prefix};

/// The maximum number of ACLs that stand in for one mirror's wide grants. Every round builds all of them.
const PARTS_MAX: usize = 50_000;

const NARROWED: &str = "it also covers resources that are not mirrored, so it is copied for each mirrored one instead; grant it \
                        here if it should cover all";
const TOO_MANY: &str = "it also covers resources that are not mirrored, and too many others to copy it for each; grant it here \
                        if it should cover all";

impl AclScope<'_> {
    pub(super) fn is_too_wide(&self, acl: &AclBinding) -> bool {
        let is_wide_grant = acl.permission == AclPermission::Allow && prefix(acl).is_some();
        is_wide_grant && !is_of_cluster(acl) && self.exceeds_mirror(acl)
    }

    /// Returns the ACLs that replace the `too_wide` grants, and a note on each of these. `source_topics` are the names
    /// at the source, so that a topic has its ACLs before it is created.
    pub(super) fn narrow(
        &self,
        too_wide: &[&AclBinding],
        source_topics: &[String],
    ) -> (Vec<AclBinding>, Vec<MirrorNote>) {
        let mut parts = Vec::new();
        let mut notes = Vec::new();
        let mut topics = None;
        for grant in too_wide.iter().filter(|grant| !self.stays_whole(grant)) {
            let start = prefix(grant).unwrap_or_default();
            let resources = if grant.resource_kind == ResourceKind::Topic {
                let topics = topics.get_or_insert_with(|| self.mirrored_topics(source_topics));
                let following = topics.range::<str, _>((Bound::Included(start), Bound::Unbounded));
                following.take_while(|name| name.starts_with(start)).map(|name| (*name, PatternKind::Literal)).collect()
            } else {
                self.mirrored_groups(start)
            };

            if parts.len() + resources.len() > PARTS_MAX {
                notes.push(acl_note(grant, TOO_MANY));
            } else if !resources.is_empty() || self.concerns(grant) {
                notes.push(acl_note(grant, NARROWED));
                for (name, pattern) in resources {
                    parts.push(AclBinding { resource_name: name.into(), pattern, ..AclBinding::clone(grant) });
                }
            }
        }
        (parts, notes)
    }

    /// Returns true if an ACL that the mirror has copied should go: the source no longer has it, or it is a grant that
    /// has come to cover more than is mirrored.
    pub(super) fn is_surplus(&self, acl: &AclBinding, is_at_source: bool, too_wide: &[&AclBinding]) -> bool {
        if acl.permission == AclPermission::Allow && self.exceeds_mirror(acl) {
            return !is_at_source || !self.may_shut_out(acl, true);
        }
        !is_at_source && !too_wide.iter().any(|grant| is_part_of(acl, grant))
    }

    /// Returns true if this cluster has the grant and keeps it, because it is not this mirror's, or because the clients
    /// of promoted topics need it.
    fn stays_whole(&self, grant: &AclBinding) -> bool {
        let id = self.image.acl_id(grant);
        id.is_some_and(|id| !self.mirror.entries.acls.contains(&id) || self.may_shut_out(grant, true))
    }

    /// The topics that the mirror writes, or is about to create.
    fn mirrored_topics<'b>(&'b self, source_topics: &'b [String]) -> BTreeSet<&'b str> {
        let existing = self.image.topics_of_mirror(self.mirror.id).filter(|(topic, _)| topic.mirrored().is_some());
        let new =
            source_topics.iter().filter(|name| self.image.topic_id(name).is_none() && self.mirror.selects_topic(name));
        existing.map(|(topic, _)| &*topic.name).chain(new.map(String::as_str)).collect()
    }

    /// The names and prefixes of the selected groups that begin with `start`. ACLs cannot express other patterns.
    fn mirrored_groups(&self, start: &str) -> Vec<(&str, PatternKind)> {
        let groups = &self.mirror.groups;
        let names = groups.texts().filter(|text| !is_pattern(text)).map(|name| (name.as_str(), PatternKind::Literal));
        let prefixes = groups.prefixes().map(|head| (head, PatternKind::Prefixed));
        names.chain(prefixes).filter(|(name, _)| name.starts_with(start)).collect()
    }
}

/// Returns true if [`AclScope::narrow`] can have derived `acl` from `grant`.
fn is_part_of(acl: &AclBinding, grant: &AclBinding) -> bool {
    (acl.resource_kind, acl.operation, acl.permission) == (grant.resource_kind, grant.operation, grant.permission)
        && (&acl.principal, &acl.host) == (&grant.principal, &grant.host)
        && (acl.resource_kind == ResourceKind::Group || prefix(acl).is_none())
        && prefix(grant).is_some_and(|start| acl.resource_name.starts_with(start))
}
