//! Subscriptions by regular expression, in RE2's syntax. The coordinator resolves them to topics and stores the result
//! with the group. An expression matches only topics that the member whose heartbeat caused the resolution may
//! describe, as in Kafka.
//!
//! Matching is linear in the topic's name, and expressions that would need much memory are refused.

use std::collections::BTreeSet;
use std::sync::Arc;

use odradek_common::ErrorCode;
use odradek_common::pattern::Re2Pattern;

use super::{ConsumerContext, ConsumerGroup, ConsumerMember, MemberChange};
use crate::group::messages::{GroupRefusal, TopicFilter};
use crate::group::records::{ConsumerRecord, GroupEpoch, ResolvedRegex};

/// A group's regexes are not resolved again while it has a stored resolution that is at most this old (Kafka's
/// `REGEX_BATCH_REFRESH_MIN_INTERVAL_MS`).
const RESOLUTION_INTERVAL_MS: i64 = 10_000;

/// The effect of a heartbeat on the regular expressions of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct RegexRevision {
    /// The member's regex has changed.
    pub is_changed: bool,
    /// The topics that match the member's new regex are already known.
    pub is_resolved: bool,
    /// The group's regexes must be resolved to topics again.
    pub is_due: bool,
}

/// The result of resolving all of a group's regexes to topics.
pub(in crate::group) struct RegexResolution {
    pub records: Vec<ConsumerRecord>,
    /// The group's new epoch, if its topics have changed.
    pub raised: Option<i32>,
}

impl ConsumerGroup {
    /// Handles a possible change of a member's regex from `before` to `after`, and decides whether the group's regexes
    /// need resolving. A new regex is only validated here. It is resolved in a separate step together with the group's
    /// other regexes, so that they cause a single rebalance.
    pub(super) fn revise_regexes(
        &self,
        before: &ConsumerMember,
        after: &ConsumerMember,
        change: MemberChange<'_>,
        context: &ConsumerContext<'_>,
        now_ms: i64,
        records: &mut Vec<ConsumerRecord>,
    ) -> Result<RegexRevision, GroupRefusal> {
        let old = &before.info.regex;
        let new = &after.info.regex;
        let mut revision = RegexRevision { is_changed: old != new, ..RegexRevision::default() };
        if revision.is_changed {
            if before.has_regex() && self.by_regex.get(old) == Some(&1) {
                records.push(ConsumerRecord::Regex(old.clone(), None));
            }
            if !after.has_regex() {
                revision.is_resolved = true;
            } else if self.by_regex.contains_key(new) {
                revision.is_resolved = self.resolved.contains_key(new);
            } else {
                compile(new)?;
                revision.is_due = true;
            }
        }

        let regexes = self.regexes_after(change);
        // A time in the future stems from a wrong clock, and says nothing about the age of the resolution.
        let since = self.resolved.values().map(|resolved| resolved.timestamp).max().filter(|since| *since <= now_ms);
        if regexes.is_empty() || since.is_some_and(|since| now_ms <= since.saturating_add(RESOLUTION_INTERVAL_MS)) {
            return Ok(RegexRevision { is_due: false, ..revision });
        }

        let resolved_version = self.resolved.values().map(|resolved| resolved.version).max().unwrap_or(0);
        revision.is_due = revision.is_due
            || regexes.len() != self.resolved.len()
            || resolved_version < context.topics.created_at()
            || since.is_none_or(|since| now_ms > since + context.config.regex_refresh_interval_ms);
        Ok(revision)
    }

    /// Resolves all of the group's regexes to the topics that `visible` accepts, and returns the records to write.
    pub(in crate::group) fn resolve_regexes(
        &mut self,
        context: &ConsumerContext<'_>,
        visible: &TopicFilter,
        timestamp: i64,
    ) -> RegexResolution {
        let version = context.topics.version();
        let mut records = Vec::new();
        let mut is_new = false;
        let mut after = self.resolved.clone();
        for regex in self.by_regex.keys() {
            // The regex was validated when it arrived. If this broker version can no longer compile it, it matches no
            // topic.
            let names = compile(regex).map_or_else(
                |_| BTreeSet::new(),
                |compiled| {
                    let names = context.topics.image().topics_by_name().map(|topic| &topic.name);
                    names.filter(|name| compiled.matches(name) && visible.accepts(name)).cloned().collect()
                },
            );

            let resolved = ResolvedRegex { topics: names, version, timestamp };
            let known = self.resolved.get(regex).map(|known| &known.topics);
            is_new |= *known.unwrap_or(&BTreeSet::<Arc<str>>::new()) != resolved.topics;
            // A member that has switched to a regex without matches must pass its partitions on to the others.
            is_new |= known.is_none() && resolved.topics.is_empty() && self.has_target_for_subscriber_of(regex);
            after.insert(regex.clone(), resolved.clone());
            records.push(ConsumerRecord::Regex(regex.clone(), Some(resolved)));
        }

        // Swap in the new resolution temporarily, so that the hash covers its topics.
        let known = std::mem::replace(&mut self.resolved, after);
        let metadata_hash = self.hash_after(MemberChange::default(), context.topics);
        self.resolved = known;

        if !is_new && metadata_hash == self.epoch.metadata_hash {
            return RegexResolution { records, raised: None };
        }
        let epoch = self.epoch() + 1;
        records.push(ConsumerRecord::Group(Some(GroupEpoch { epoch, metadata_hash })));
        RegexResolution { records, raised: Some(epoch) }
    }

    fn has_target_for_subscriber_of(&self, regex: &Arc<str>) -> bool {
        let mut subscribers = self.members.values().filter(|member| member.info.regex == *regex);
        subscribers.any(|member| self.target.get(&member.id).is_some_and(|partitions| !partitions.is_empty()))
    }
}

fn compile(pattern: &str) -> Result<Re2Pattern, GroupRefusal> {
    Re2Pattern::for_topics(pattern).map_err(|error| {
        let message = format!("SubscribedTopicRegex `{pattern}` is not a valid regular expression: {error}.");
        GroupRefusal::new(ErrorCode::InvalidRegularExpression, message)
    })
}
