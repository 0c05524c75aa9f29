//! Waits until mirrored topics can become writable without a loss, and names what it waits for.
//!
//! 1. The source is quiet: its log ends and committed offsets have not changed for some time.
//! 2. Topics, partitions, configs and ACLs have followed.
//! 3. The local high watermarks equal the source's ends, in the same history, and no transaction is open.
//! 4. The coordinators have the last offsets.
//! 5. The source's ends are still the same.
//!
//! The caller then decides the promotion in one batch of the metadata. Nothing keeps a producer from writing to the source
//! afterwards, because a mirror never changes its source. The mirror's status reports such records.

mod failover;
mod findings;

use std::sync::Arc;
use std::time::Duration;

use odradek_client::relay::LeaderAnswers;
use odradek_client::relay::records::{OffsetQuery, PartitionOffset};
use odradek_common::time::Instant;
use odradek_common::{ApiError, ErrorCode, Offset, TopicId, TopicPartition};
use odradek_metadata::mirrors::{Mirror, NamePatterns, is_pattern};
use odradek_metadata::{ConfigResource, Image, Topic};
use odradek_proto::admin::MirrorRemark;

pub use self::findings::PromotionFindings;
use super::MirrorSteward;
use super::offsets::OffsetsReport;
use super::queries::common_prefixes;
use super::reports::PartitionReports;
use super::sides::{LAST_STABLE, MirrorSides, at_source, list_offsets, partitions_of};
use super::source_groups::{SourceGroupReader, SourceGroups};

/// A change at the source starts the quiet time again, at most this much too late.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(250);
/// The pause grows to this while a quiet source waits for its mirror, which may take hours.
const PAUSE_MAX: Duration = Duration::from_secs(2);

type LogEnds = LeaderAnswers<PartitionOffset>;

pub struct MirrorPromoter {
    pub steward: MirrorSteward,
    pub mirror: Arc<Mirror>,
    /// Empty: all topics.
    pub selection: NamePatterns,
    pub quiet: Duration,
    /// From then on, the first obstacle ends the wait.
    pub wait_until: Instant,
    /// Watches the source for the whole quiet time, to find all of its writers.
    pub is_preview: bool,
}

#[derive(Default)]
pub struct PromotionOutlook {
    /// The topics that are not promoted yet, with the ends of their partitions.
    pub ends: Vec<(TopicId, Vec<Offset>)>,
    pub group_count: usize,
    pub obstacles: PromotionFindings,
    pub warnings: PromotionFindings,
}

/// Both sides at one time, after the source's offsets were copied.
struct SourceObservation {
    topics: Vec<Arc<Topic>>,
    began: Instant,
    /// The source had answered by then.
    read_at: Instant,
    source_ends: LogEnds,
    local_ends: LogEnds,
    groups: SourceGroups,
    offsets: OffsetsReport,
}

impl MirrorPromoter {
    /// Returns without obstacles as soon as the promotion is safe.
    pub async fn await_readiness(mut self) -> Result<PromotionOutlook, ApiError> {
        if self.mirror.is_promoted || !self.selection.is_empty() && self.topics().is_empty() {
            return Ok(PromotionOutlook::default());
        }
        let world = self.steward.world.clone();
        let mut sides = self.steward.sides(&self.mirror).await?;
        let mut quiet_since = None;
        loop {
            let mirror = self.steward.image().mirror(self.mirror.id).cloned();
            self.mirror =
                mirror.ok_or_else(|| ApiError::new(ErrorCode::ResourceNotFound, "The mirror has been deleted."))?;
            let mut outlook = PromotionOutlook::default();
            outlook.obstacles.add_halts(&self.mirror, &self.topics());
            if outlook.obstacles.is_empty()
                && let Err(error) = self.attempt(&mut sides, &mut quiet_since, &mut outlook).await
            {
                outlook.obstacles.add("unknown", error.message);
            }
            if outlook.obstacles.is_empty() || world.instant() >= self.wait_until {
                outlook.warnings.add_gaps(&self.topics());
                return Ok(outlook);
            }
            let quiet_for =
                quiet_since.as_ref().map_or(Duration::ZERO, |first| world.instant().saturating_since(first.read_at));
            world.sleep((quiet_for / 2).clamp(OBSERVATION_INTERVAL, PAUSE_MAX)).await;
        }
    }

    fn selects(&self, topic: &str) -> bool {
        self.selection.is_empty() || self.selection.matches(topic)
    }

    /// The selected topics that are not promoted yet.
    fn topics(&self) -> Vec<Arc<Topic>> {
        let image = self.steward.image();
        let topics = image.topics_of_mirror(self.mirror.id).map(|(topic, _)| topic);
        topics.filter(|topic| topic.mirrored().is_some() && self.selects(&topic.name)).cloned().collect()
    }

    /// Watches the source until it has been quiet or has changed. `quiet_since` is its first observation in the present state.
    async fn attempt(
        &self,
        sides: &mut MirrorSides,
        quiet_since: &mut Option<SourceObservation>,
        outlook: &mut PromotionOutlook,
    ) -> Result<(), ApiError> {
        let world = &self.steward.world;
        let first = match quiet_since.take() {
            Some(first) => first,
            None => {
                self.steward.copier(self.mirror.id).lock().await.resend(world.instant());
                self.observe(sides).await?
            }
        };
        let due = first.read_at + self.quiet;
        // An observation in between must not delay the last one.
        let step = OBSERVATION_INTERVAL + first.read_at.saturating_since(first.began) * 2;
        let mut changed = None;
        while !self.is_preview && changed.is_none() && world.instant() + step < due {
            world.sleep(OBSERVATION_INTERVAL).await;
            let next = self.observe(sides).await?;
            outlook.obstacles.add_changes(&first, &next);
            changed = Some(next).filter(|_| !outlook.obstacles.is_empty());
        }
        let (last, problems) = match changed {
            Some(last) => (last, Vec::new()),
            None => {
                world.clock.sleep_until(due).await;
                let (last, problems) = futures::join!(self.observe(sides), self.steward.reconcile(&self.mirror));
                (last.inspect(|last| outlook.obstacles.add_changes(&first, last))?, problems?)
            }
        };
        let is_quiet = outlook.obstacles.is_empty();
        self.check_topics(sides, &last, problems, &mut outlook.obstacles);
        self.check_logs(sides, &first, &last, &mut outlook.obstacles).await?;
        outlook.add_groups(&last, &self.steward.image());
        self.check_names(&last, outlook);
        outlook.ends = ends_by_topic(&last.topics, |_, at| last.source_ends.of(at).ok().map(|end| end.offset));
        *quiet_since = Some(if is_quiet { first } else { last });
        Ok(())
    }

    async fn observe(&self, sides: &mut MirrorSides) -> Result<SourceObservation, ApiError> {
        let copier = self.steward.copier(self.mirror.id);
        let mut copier = copier.lock().await;
        let topics = self.topics();
        let began = sides.world.instant();
        sides.refresh(&self.mirror, &topics).await?;
        let reader = SourceGroupReader::new(sides, &topics, true);
        let (source_ends, groups) = futures::join!(
            list_offsets(&sides.source, &topics, OffsetQuery::LATEST),
            reader.read(&self.mirror.groups, copier.known_groups())
        );
        let groups = groups?;
        let read_at = sides.world.instant();
        sides.renew();
        let local_ends = list_offsets(&sides.local, &topics, OffsetQuery::LATEST).await;
        let offsets = copier.copy(&sides.local, self.mirror.id, &groups, &local_ends).await;
        sides.renew();
        Ok(SourceObservation { topics, began, read_at, source_ends, local_ends, groups, offsets })
    }

    fn check_topics(
        &self,
        sides: &MirrorSides,
        last: &SourceObservation,
        problems: Vec<MirrorRemark>,
        obstacles: &mut PromotionFindings,
    ) {
        for problem in problems.into_iter().filter(|it| it.topic.is_empty() || self.selects(&it.topic)) {
            let separator = if problem.remedy.is_empty() { "" } else { "; " };
            obstacles.add("incomplete", format!("{}{separator}{}", problem.message, problem.remedy)).topic =
                problem.topic;
        }
        let source = sides.source.image();
        for topic in self.topics() {
            let count =
                topic.partition_count().max(source.topic_by_name(&topic.name).map_or(0, |it| it.partition_count()));
            let is_observed = last.local_ends.partitions.contains_key(&TopicPartition::new(&*topic.name, count - 1));
            let (kind, message) = match sides.unknown_topics.get(&topic.name) {
                Some(error) => ("unknown", error.message.clone()),
                None if is_observed => continue,
                None => ("incomplete", format!("topic {} has new partitions that are not copied yet", topic.name)),
            };
            obstacles.add(kind, message).topic = topic.name.to_string();
        }
    }

    /// A source hides the topics and groups that the mirror may not describe.
    fn check_names(&self, last: &SourceObservation, outlook: &mut PromotionOutlook) {
        const HINT: &str = "check the names, and the mirror's permissions at the source";
        let Mirror { id, topics, groups, .. } = &*self.mirror;
        let image = self.steward.image();
        if image.topics_of_mirror(*id).next().is_none() {
            outlook.obstacles.add("incomplete", format!("the mirror has no topic; {HINT}"));
        }
        let is_named = |text: &&String| self.selection.is_empty() && !is_pattern(text);
        for name in topics.texts().filter(is_named).filter(|name| image.topic_id(name).is_none()) {
            outlook.warnings.add("missing", format!("topic {name} is not copied; {HINT}")).topic = name.clone();
        }
        if !groups.is_empty() && !last.topics.is_empty() && last.groups.groups.is_empty() {
            let message = "the source shows no group with offsets in these topics; it hides those that the mirror may not describe";
            outlook.warnings.add("offsets", message.to_owned());
            return;
        }
        for name in groups.texts().filter(is_named).filter(|name| !last.groups.groups.contains_key(*name)) {
            outlook.warnings.add("offsets", format!("group {name} has no offsets in these topics; {HINT}")).group =
                name.clone();
        }
    }

    async fn check_logs(
        &self,
        sides: &MirrorSides,
        first: &SourceObservation,
        last: &SourceObservation,
        obstacles: &mut PromotionFindings,
    ) -> Result<(), ApiError> {
        let topics = &last.topics;
        let (stable, starts, reports) = futures::join!(
            list_offsets(&sides.source, topics, LAST_STABLE),
            list_offsets(&sides.local, topics, OffsetQuery::EARLIEST),
            PartitionReports::read(&sides.local, self.mirror.id)
        );
        obstacles.add_writers(first, last, &reports);
        for topic in topics.iter().filter(|topic| !sides.unknown_topics.contains_key(&topic.name)) {
            for at in partitions_of(topic) {
                let checked = obstacles.add_arrears(&at, last, &stable, reports.of(topic, at.partition));
                checked.unwrap_or_else(|error| _ = obstacles.add_at("unknown", &at, error.message));
            }
        }
        if !obstacles.is_empty() {
            return Ok(());
        }
        let offset = |ends: &LogEnds, at: &TopicPartition| ends.of(at).map(|end| end.offset).ok();
        let filled = Vec::from_iter(
            topics.iter().flat_map(partitions_of).filter(|at| offset(&starts, at) < offset(&last.local_ends, at)),
        );
        for (at, prefix) in common_prefixes(sides, filled).await? {
            if prefix.end_offset < prefix.local.end_offset {
                obstacles.add_at(
                    "stopped",
                    &at,
                    format!("{at} differs from the source from offset {} on", prefix.end_offset),
                );
            }
        }
        let ends = list_offsets(&sides.source, topics, OffsetQuery::LATEST).await;
        topics.iter().flat_map(partitions_of).try_for_each(|at| ends.of(&at).map(drop).map_err(at_source))?;
        obstacles.add_writes(&last.source_ends, &ends);
        Ok(())
    }
}

impl PromotionOutlook {
    fn add_groups(&mut self, last: &SourceObservation, image: &Image) {
        self.group_count = last.offsets.group_count;
        for (group, problem) in &last.offsets.problems {
            self.obstacles.add("offsets", problem.clone()).group = group.clone();
        }
        for group in &last.offsets.local_groups {
            let message = format!("group {group} has consumed in this cluster, and keeps its own offsets");
            self.warnings.add("local_group", message).group = group.clone();
        }
        for (group, _) in last.groups.groups.iter().filter(|(_, group)| group.has_members) {
            let message =
                format!("group {group} has members at the source; what they commit after the promotion is not copied");
            self.warnings.add("source_members", message).group = group.clone();
        }
        let has_configs =
            |group: &str| image.resource_configs(&ConfigResource::group(group)).is_some_and(|own| !own.is_empty());
        for (group, _) in last.groups.groups.iter().filter(|(name, group)| group.is_share && !has_configs(name)) {
            let message = format!(
                "the configs of share group {group} are not copied; if it has dead letters or delays, set them here first"
            );
            self.warnings.add("group_configs", message).group = group.clone();
        }
    }
}

fn ends_by_topic(
    topics: &[Arc<Topic>],
    end: impl Fn(&Topic, &TopicPartition) -> Option<i64>,
) -> Vec<(TopicId, Vec<Offset>)> {
    let ends =
        |topic: &Arc<Topic>| partitions_of(topic).map(|at| end(topic, &at).map_or(Offset::NONE, Offset)).collect();
    topics.iter().map(|topic| (topic.id, ends(topic))).collect()
}
