//! Formats the obstacles and warnings of a promotion as messages. `admin.proto` lists their kinds.

use std::ops::Range;

use odradek_client::text::{counted, quote};
use odradek_common::TopicPartition;
use odradek_controller_core::mirrors::readiness::{
    CopyDifference, KeptOffset, PartitionObstacle, PromotionObstacle, PromotionScope, PromotionVerdict,
    PromotionWarning,
};
use odradek_metadata::mirrors::Mirror;
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_proto::admin::{MirrorRemark, PromotionFinding};

use super::PromotionOutlook;

const FINDINGS_PER_KIND_MAX: usize = 20;
/// The kinds of obstacles that are listed first, because they cause others.
const FIRST_KINDS: [&str; 4] = ["paused", "stopped", "writes", "commits"];
const HIDDEN_HINT: &str = "check the names, and the mirror's permissions at the source";
const ACCEPT_HINT: &str = "or add --accept-differences";

impl PromotionOutlook {
    pub(super) fn of(verdict: PromotionVerdict, mirror: &Mirror) -> Self {
        let mut outlook = Self::default();
        verdict.obstacles.into_iter().for_each(|obstacle| outlook.obstacles.add_obstacle(obstacle, mirror));
        verdict.warnings.into_iter().for_each(|warning| outlook.warnings.add_warning(warning));
        let rank = |kind: &str| FIRST_KINDS.iter().position(|first| *first == kind).unwrap_or(FIRST_KINDS.len());
        outlook.obstacles.0.sort_by_key(|finding| rank(&finding.kind));
        outlook
    }
}

#[derive(Default)]
pub struct PromotionFindings(Vec<PromotionFinding>);

impl PromotionFindings {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, kind: &str, message: String) -> &mut PromotionFinding {
        self.0.push_mut(PromotionFinding { kind: kind.to_owned(), message, ..Default::default() })
    }

    pub(super) fn add_at(&mut self, kind: &str, at: &TopicPartition, message: String) -> &mut PromotionFinding {
        let finding = self.add(kind, message);
        finding.topic = at.topic.clone();
        finding.partition = Some(at.partition.0);
        finding
    }

    /// Returns the findings grouped by kind. Those beyond `FINDINGS_PER_KIND_MAX` of one kind are summarised in a
    /// single finding.
    pub fn into_list(mut self) -> Vec<PromotionFinding> {
        let mut list = Vec::new();
        while let Some(kind) = self.0.first().map(|first| first.kind.clone()) {
            let mut of_kind = self.0.extract_if(.., |finding| finding.kind == kind);
            list.extend(of_kind.by_ref().take(FINDINGS_PER_KIND_MAX));
            let rest = Vec::from_iter(of_kind);
            if !rest.is_empty() {
                let records = rest.iter().filter_map(|finding| finding.records).reduce(i64::saturating_add);
                let sum = records.map(|count| format!(", with {}", self::records(count))).unwrap_or_default();
                let message = format!("and {} more of this kind{sum}", rest.len());
                list.push(PromotionFinding { kind, records, message, ..Default::default() });
            }
        }
        list
    }

    pub(super) fn add_on_topic(&mut self, kind: &str, topic: &str, message: String) {
        self.add(kind, message).topic = topic.to_owned();
    }

    pub(super) fn add_on_group(&mut self, kind: &str, group: &str, message: String) {
        self.add(kind, message).group = group.to_owned();
    }

    fn add_obstacle(&mut self, obstacle: PromotionObstacle, mirror: &Mirror) {
        use PromotionObstacle::*;
        match obstacle {
            Paused => {
                self.add("paused", format!("the mirror is paused; run `odradek mirror resume {}`", mirror.name));
            }
            Stopped { detail } => _ = self.add("stopped", format!("the mirror is stopped: {detail}")),
            TopicStopped { topic, detail } => {
                let message = format!("topic {topic} is stopped: {detail}; `odradek mirror status` has the remedy");
                self.add_on_topic("stopped", &topic, message);
            }
            Emptying { topic } => {
                self.add_on_topic("lag", &topic, format!("topic {topic} is about to be copied again"))
            }
            SourceUnread { reason } => _ = self.add("unknown", reason),
            TopicUnread { topic, reason } => self.add_on_topic("unknown", &topic, reason),
            NoTopic => _ = self.add("incomplete", format!("the mirror has no topic; {HIDDEN_HINT}")),
            Unfollowed { topic, problem } => self.add_on_topic("incomplete", &topic, problem),
            NewPartitions { topic } => {
                let message = format!("topic {topic} has new partitions that are not copied yet");
                self.add_on_topic("incomplete", &topic, message);
            }
            Partition(at, obstacle) => self.add_of_partition(&at, obstacle),
            Writer { topic, producer, partition_count } => {
                let partitions = counted(partition_count, "partition");
                let message =
                    format!("producer {producer} is among the last writers of {topic} at the source, in {partitions}");
                self.add_on_topic("producer", &topic, message);
            }
            Commits { group } => {
                self.add_on_group("commits", &group, format!("group {group} still commits offsets at the source"));
            }
            OffsetsUncopied { group, problem } => self.add_on_group("offsets", &group, problem),
            Difference(difference) => {
                let remedy = remedy_of(&difference, mirror);
                self.add_difference(difference).message += &format!("; {remedy}, {ACCEPT_HINT}");
            }
        }
    }

    fn add_of_partition(&mut self, at: &TopicPartition, obstacle: PartitionObstacle) {
        use PartitionObstacle::*;
        let count = match obstacle {
            Written { records } | Lag { records, .. } => Some(records),
            _ => None,
        };
        let (kind, message) = match obstacle {
            Unread { reason } => ("unknown", reason),
            NoReport => ("unknown", format!("the leader of {at} has not reported")),
            Unwatched => ("unknown", format!("{at} has not been watched for the whole quiet period")),
            Written { records: count } => ("writes", format!("{at} has received {} at the source", records(count))),
            Longer { source_end } => {
                ("writes", format!("{at} has records beyond offset {source_end}, where the source has just ended"))
            }
            Lag { records: count, cause } => {
                let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
                ("lag", format!("{at} lags by {}{cause}", records(count)))
            }
            Diverged { cause } => ("stopped", format!("{at}: {cause}")),
            OtherHistory { from } => ("stopped", format!("{at} differs from the source from offset {from} on")),
            OpenTransaction { from, producer } => {
                let owner = producer.map(|id| format!(" of producer {id}")).unwrap_or_default();
                ("transaction", format!("{at} has an open transaction{owner} from offset {from}"))
            }
            MissingMarker { from } => {
                ("transaction", format!("{at} has not received the end of the transaction from offset {from}"))
            }
        };
        self.add_at(kind, at, message).records = count;
    }

    pub(super) fn add_difference(&mut self, difference: CopyDifference) -> &mut PromotionFinding {
        match difference {
            CopyDifference::OnlyAtSource(at, range) => {
                let message = format!("{at}: only the source has {}, which this cluster has deleted", offsets(&range));
                self.add_range("source_only", &at, message, range)
            }
            CopyDifference::CompactedHere { topic } => {
                let message = format!(
                    "topic {topic} is or was compacted here, and is not at the source, which may have records that it lacks"
                );
                let finding = self.add("source_only", message);
                finding.topic = topic;
                finding
            }
            CopyDifference::GroupBehind { group, offset: KeptOffset { at, here, at_source }, .. } => {
                let here = here.map_or("has no known offset".to_owned(), |here| format!("is at offset {here}"));
                let message =
                    format!("group {group} consumes {at} in this cluster, where it {here}; the source has {at_source}");
                let finding = self.add_at("group_behind", &at, message);
                finding.group = group;
                finding
            }
        }
    }

    fn add_range(
        &mut self,
        kind: &str,
        at: &TopicPartition,
        message: String,
        range: Range<i64>,
    ) -> &mut PromotionFinding {
        let finding = self.add_at(kind, at, message);
        finding.records = Some(range.end - range.start);
        finding
    }

    pub(super) fn add_warning(&mut self, warning: PromotionWarning) {
        use PromotionWarning::*;
        match warning {
            Accepted(difference) => _ = self.add_difference(difference),
            Gap(at, range) => {
                let message = format!("{at}: the source deleted {} before they were copied", offsets(&range));
                self.add_range("missing", &at, message, range);
            }
            Expired(at, range) => {
                let message = format!("{at}: only the source has {}, which are past its retention", offsets(&range));
                self.add_range("source_only", &at, message, range);
            }
            TopicNotCopied { topic } => {
                self.add_on_topic("missing", &topic, format!("topic {topic} is not copied; {HIDDEN_HINT}"));
            }
            NoGroups => {
                let message = "the source shows no group with offsets in these topics; it hides those that the mirror may not describe";
                self.add("offsets", message.to_owned());
            }
            GroupWithoutOffsets { group } => {
                let message = format!("group {group} has no offsets in these topics; {HIDDEN_HINT}");
                self.add_on_group("offsets", &group, message);
            }
            LocalGroup { group, furthest: KeptOffset { at, here, at_source } } => {
                let lead = here.filter(|here| *here > at_source);
                let lead = lead.map(|here| {
                    format!(": {here} in {at}, where the source has {at_source}, so it skips the records in between")
                });
                let lead = lead.unwrap_or_default();
                let message = format!("group {group} has consumed in this cluster, and keeps its own offsets{lead}");
                self.add_on_group("local_group", &group, message);
            }
            SourceMembers { group } => {
                let message = format!(
                    "group {group} has members at the source; what they commit after the promotion is not copied"
                );
                self.add_on_group("source_members", &group, message);
            }
            Denial { acl } => {
                self.add("denial", format!("the ACL {acl} was copied; if its only purpose was to close the source, revoke it here after the promotion"));
            }
        }
    }

    /// Adds those of the mirror's notes that matter when clients move to this cluster.
    pub(super) fn add_notes(&mut self, scope: &PromotionScope<'_>, notes: &[MirrorRemark]) {
        let matters = |note: &&MirrorRemark| match note.kind.as_str() {
            "defaults" | "acl" | "quota" => true,
            "skipped" => note.topic == SCHEMAS_TOPIC || scope.selects(&note.topic),
            _ => false,
        };
        notes.iter().filter(matters).for_each(|note| self.add_on_topic(&note.kind, &note.topic, note.message.clone()));
        for note in notes.iter().filter(|note| note.kind == "group_configs") {
            self.add_on_group(&note.kind, &note.group, note.message.clone());
        }
    }
}

fn remedy_of(difference: &CopyDifference, mirror: &Mirror) -> String {
    match difference {
        CopyDifference::OnlyAtSource(TopicPartition { topic, .. }, _) | CopyDifference::CompactedHere { topic } => {
            format!(
                "to copy them again, delete the topic here and add {topic} to `odradek mirror alter {} --topics`",
                mirror.name
            )
        }
        CopyDifference::GroupBehind { group, is_share, offset: KeptOffset { at, at_source, .. } } => format!(
            "let it catch up, stop its members here and run `odradek group reset-offsets {}{} --topic {}:{} --to-offset {at_source} \
             --execute`",
            quote(group),
            if *is_share { " --share" } else { "" },
            at.topic,
            at.partition
        ),
    }
}

pub(super) fn records(count: i64) -> String {
    counted(count as usize, "record")
}

fn offsets(range: &Range<i64>) -> String {
    format!("the offsets {} to {}", range.start, range.end - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_every_kind_and_the_sum_of_its_records() {
        let mut findings = PromotionFindings::default();
        for partition in 0..1_000 {
            findings.add_at("lag", &TopicPartition::new("t", partition), String::new()).records = Some(2);
        }
        findings.add("paused", String::new());
        let list = findings.into_list();
        assert_eq!(list.iter().filter_map(|finding| finding.records).sum::<i64>(), 2_000);
        assert_eq!(list[20].message, "and 980 more of this kind, with 1,960 records");
        assert_eq!((list.len(), list[21].kind.as_str()), (22, "paused"));
    }
}
