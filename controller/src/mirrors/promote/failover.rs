//! Reports what a failover loses. Nothing blocks a failover, and it waits only briefly for a source that may still
//! respond.
//!
//! Without the source, the loss is known only up to each leader's last contact with it. Leaders abort the open
//! transactions themselves when they apply the promotion.

use std::time::Duration;

use odradek_client::relay::records::OffsetQuery;
use odradek_common::{TopicIdPartition, TopicPartition};
use odradek_controller_core::mirrors::readiness::{CopyDifference, PromotionObstacle};
use odradek_proto::broker::MirrorPartitionReport;

use super::findings::records;
use super::{LogEnds, MirrorPromoter, PromotionFindings, PromotionOutlook, ends_by_topic};
use crate::mirrors::offsets::OffsetsReport;
use crate::mirrors::reports::PartitionReports;
use crate::mirrors::sides::{list_offsets, partitions_of};

const SOURCE_TIMEOUT: Duration = Duration::from_secs(2);

impl MirrorPromoter {
    pub async fn assess_failover(self) -> PromotionOutlook {
        let topics = self.topics();
        let mut warnings = PromotionFindings::default();
        if topics.is_empty() {
            return PromotionOutlook::default();
        }
        self.add_arrears(&mut warnings);

        let mut source_ends = None;
        let copied = self.manager.world.timeout(SOURCE_TIMEOUT, self.ask_source(&mut source_ends)).await.ok().flatten();
        let reports = PartitionReports::read(&self.manager.local(), self.mirror.id).await;
        if source_ends.is_some() {
            let message =
                "the source still answers: stop its producers, or both clusters get records that the other one lacks";
            warnings.add("source_alive", message.to_owned());
        }

        // Take a fresh image, because leaders may have changed during the wait for the source.
        let image = self.manager.image();
        let mut contact_ages_ms = Vec::new();
        for (topic, at) in topics.iter().flat_map(|topic| partitions_of(topic).map(move |at| (topic, at))) {
            let Some(report) = image.topic(topic.id).and_then(|topic| reports.of(topic, at.partition)) else {
                warnings.add_at("unknown", &at, format!("the leader of {at} has not reported, so its loss is unknown"));
                continue;
            };
            let present_end = source_ends.as_ref().and_then(|ends| ends.of(&at).ok()).map(|end| end.offset);
            contact_ages_ms.extend(report.source.filter(|_| present_end.is_none()).map(|source| source.age_ms));
            warnings.add_loss(&at, report, present_end.or(report.source.map(|source| source.high_watermark)));
        }

        if let Some(age_ms) = contact_ages_ms.into_iter().max() {
            let seconds = age_ms / 1_000 + 1;
            warnings
                .add("unknown", format!("records that the source has accepted in the last {seconds} s may be missing"));
        }

        if copied.is_none() && !self.mirror.groups.is_empty() {
            let message = "the last committed offsets may be missing, so consumers may receive records again";
            warnings.add("offsets", message.to_owned());
        }
        let known = self.manager.memory(self.mirror.id).knowledge.lock().offsets.clone().unwrap_or_default();
        let offsets = copied.as_ref().unwrap_or(&known);
        let is_selected = |at: &TopicIdPartition| topics.iter().any(|topic| topic.id == at.topic_id);
        for (group, ends) in &offsets.clamped {
            if ends.keys().any(is_selected) {
                let message = format!("group {group} was ahead of the copy, so it may receive records again");
                warnings.add_on_group("offsets", group, message);
            }
        }
        for (group, kept) in &offsets.kept {
            if kept.keys().any(is_selected) {
                let message = format!("group {group} has consumed in this cluster, and keeps its own offsets");
                warnings.add_on_group("local_group", group, message);
            }
        }

        let ends = ends_by_topic(&topics, |topic, at| Some(reports.of(topic, at.partition)?.log_end));
        PromotionOutlook { ends, group_count: copied.map_or(0, |it| it.group_count), warnings, ..Default::default() }
    }

    /// Adds warnings about what was not being copied even before the source was lost, such as paused or stopped topics.
    fn add_arrears(&self, warnings: &mut PromotionFindings) {
        const EFFECT: &str = "it lacks what the source has received since";
        let image = self.manager.image();
        let scope = self.scope(&image);
        for halt in scope.halts() {
            match halt {
                PromotionObstacle::Paused => _ = warnings.add("paused", format!("the mirror is paused: {EFFECT}")),
                PromotionObstacle::Stopped { detail } => {
                    warnings.add("stopped", format!("the mirror is stopped, and {EFFECT}: {detail}"));
                }
                PromotionObstacle::TopicStopped { topic, detail } => {
                    warnings.add_on_topic(
                        "stopped",
                        &topic,
                        format!("topic {topic} is stopped, and {EFFECT}: {detail}"),
                    );
                }
                PromotionObstacle::Emptying { topic } => {
                    let message =
                        format!("topic {topic} was to be copied again, and may have discarded all its records");
                    warnings.add_on_topic("missing", &topic, message);
                }
                _ => {}
            }
        }

        scope.gaps().into_iter().for_each(|gap| warnings.add_warning(gap));

        let Some(remarks) = self.manager.memory(self.mirror.id).knowledge.lock().last_reading.clone() else {
            let message = "the active controller has not read the source, so it cannot list the topics, ACLs and quotas that were not copied";
            warnings.add("unknown", message.to_owned());
            return;
        };
        for problem in remarks.problems.into_iter().filter(|it| it.topic.is_empty() || scope.selects(&it.topic)) {
            warnings.add_on_topic("incomplete", &problem.topic, problem.message);
        }
        warnings.add_notes(&scope, &remarks.notes);
    }

    /// Reads the source's end offsets into `ends`, and copies the group offsets once more if all selected topics are
    /// still being mirrored. Returns the report of that copy if it has no problems.
    async fn ask_source(&self, ends: &mut Option<LogEnds>) -> Option<OffsetsReport> {
        let topics = self.topics();
        let mut sides = self.manager.sides(&self.mirror).await.ok()?;
        sides.refresh(&self.mirror, &topics).await.ok()?;
        *ends = Some(list_offsets(&sides.source, &topics, OffsetQuery::LATEST).await);
        let image = self.manager.image();
        if topics.iter().any(|topic| image.running_mirror_of(topic).is_none()) {
            return None;
        }
        let report = self.manager.copier(self.mirror.id).lock().await.sync(&mut sides, &self.mirror).await;
        report.problems.is_empty().then_some(report)
    }
}

impl PromotionFindings {
    fn add_loss(&mut self, at: &TopicPartition, report: &MirrorPartitionReport, source_end: Option<i64>) {
        if let Some(source) = report.source.filter(|source| (0..report.log_start).contains(&source.log_start)) {
            self.add_difference(CopyDifference::OnlyAtSource(at.clone(), source.log_start..report.log_start));
        }

        let end = report.high_watermark;
        match source_end.map(|source_end| source_end.saturating_sub(end)) {
            Some(count @ 1..) => {
                self.add_at(
                    "missing",
                    at,
                    format!("{at} lacks {} of the source, from offset {end} on", records(count)),
                )
                .records = Some(count);
            }
            Some(_) => {}
            None => {
                _ = self.add_at(
                    "unknown",
                    at,
                    format!("{at} ends at offset {end}, and its leader does not know the source's end"),
                )
            }
        }

        for open in &report.open_transactions {
            let message = format!(
                "{at}: the transaction of producer {} from offset {} is aborted here, even if the source has committed it",
                open.producer_id, open.transaction_start
            );
            self.add_at("transaction", at, message);
        }
    }
}
