//! The loops of one mirror on the active controller. They run concurrently, so an unresponsive source does not delay
//! handling the local leaders' reports.
//!
//! The task is restarted when the source's addresses or settings change. The rest of the mirror's definition is
//! reloaded in each round.

use std::sync::Arc;
use std::time::Duration;

use odradek_client::kafka::BrokerClient;
use odradek_client::relay::records::OffsetQuery;
use odradek_client::text::counted;
use odradek_common::time::Instant;
use odradek_controller_core::mirrors::{MirrorFinding, MirrorFindingKind};
use odradek_metadata::Image;
use odradek_metadata::mirrors::Mirror;
use odradek_metadata::schema_registry::SCHEMAS_TOPIC;
use odradek_node::problems::ProblemKind;
use odradek_node::{Backoff, World, report_problem};
use odradek_proto::admin::MirrorRemark;

use super::remarks::{MirrorRemarks, on_topic, remark};
use super::reports::PartitionReports;
use super::sides::{MirrorSides, list_offsets, partitions_of};
use super::status::is_copying;
use super::verify::epochs_before_promotion;
use super::{LOCAL_TIMEOUT, MirrorManager, MirrorMemory};

/// The minimum pause between two rounds of copying offsets, or of polling the leaders' reports.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause between two rounds of synchronising topics, configs, ACLs and quotas, or of checking the source of
/// promoted topics.
const SOURCE_INTERVAL: Duration = Duration::from_secs(2);
/// A pause lasts this many times as long as the preceding round, so that a large source is not kept busy. It is capped
/// at this multiple of the minimum pause.
const PAUSE_FACTOR: u32 = 5;
/// A stalled mirror is logged only after this long, so that a broker restart in either cluster is not reported.
const STALL_GRACE_MS: u64 = 15_000;

struct MirrorTask {
    manager: MirrorManager,
    /// The mirror's definition at the time when the task started.
    started: Arc<Mirror>,
    memory: Arc<MirrorMemory>,
}

pub(super) async fn run(manager: MirrorManager, started: Arc<Mirror>) {
    let task = MirrorTask { memory: manager.memory(started.id), manager, started };
    let at_source = async {
        let client = task.open_source().await;
        let sides = || MirrorSides::new(&task.manager.world, client.sibling(), task.manager.local());
        futures::join!(
            task.follow_source(client.sibling()),
            task.follow_offsets(sides()),
            task.watch_promoted(sides())
        );
    };
    futures::join!(at_source, task.follow_leaders());
}

impl MirrorTask {
    async fn open_source(&self) -> BrokerClient {
        let mut backoff = Backoff::RESOURCE;
        loop {
            let error = match self.manager.source(&self.started).await {
                Ok(client) => return client,
                Err(error) => error,
            };
            let remedy = format!("run `odradek mirror alter {} --source-config FILE`", self.started.name);
            self.memory.knowledge.lock().source =
                Some(MirrorRemarks::of_problem(remark("source", error.message, remedy)));
            self.manager.world.back_off(&mut backoff).await;
        }
    }

    async fn follow_source(&self, mut client: BrokerClient) {
        let mut local = self.manager.local();
        let mut began = None;
        loop {
            let mirror = self.next_round(&mut began, SOURCE_INTERVAL).await;
            if mirror.is_running() {
                local.renew(LOCAL_TIMEOUT);
                self.manager.reconcile_with(&mirror, &mut client, &local).await;
            } else {
                self.memory.knowledge.lock().source = None;
                self.await_image(|image| image.mirror(mirror.id).is_some_and(|mirror| mirror.is_running())).await;
                began = None;
            }
        }
    }

    async fn follow_offsets(&self, mut sides: MirrorSides) {
        let mut began = None;
        loop {
            let mirror = self.next_round(&mut began, ROUND_INTERVAL).await;
            if is_copying(&self.manager.image(), mirror.id) {
                let report = self.memory.copier.lock().await.sync(&mut sides, &mirror).await;
                self.memory.knowledge.lock().offsets = Some(report);
            } else {
                // The last report will be out of date when the mirror is resumed.
                if let Some(report) = &mut self.memory.knowledge.lock().offsets {
                    report.topics.clear();
                }
                self.await_image(|image| is_copying(image, mirror.id)).await;
                began = None;
            }
        }
    }

    /// Checks periodically whether the source still receives records for promoted topics. Failures only cause a
    /// backoff, because the source is expected to be shut down after a promotion, or to reject the mirror's user.
    async fn watch_promoted(&self, mut sides: MirrorSides) {
        let mut backoff = Backoff::RESOURCE;
        let mut began = None;
        loop {
            let mirror = self.next_round(&mut began, SOURCE_INTERVAL).await;
            match source_writes(&mut sides, &mirror).await {
                Some(writes) => {
                    self.memory.knowledge.lock().source_writes = writes;
                    backoff.reset();
                }
                None => self.manager.world.back_off(&mut backoff).await,
            }
        }
    }

    async fn await_image(&self, holds: impl Fn(&Image) -> bool) {
        let mut applied = self.manager.node.view.subscribe();
        while !holds(&self.manager.image()) && applied.changed().await.is_ok() {}
    }

    async fn follow_leaders(&self) {
        let mut local = self.manager.local();
        let mut began = None;
        loop {
            let mirror = self.next_round(&mut began, ROUND_INTERVAL).await;
            let mut reports = PartitionReports::default();
            if mirror.is_running() {
                local.renew(LOCAL_TIMEOUT);
                reports = PartitionReports::read(&local, mirror.id).await;
            }
            let image = self.manager.image();
            let findings = reports.findings(&image, mirror.id);
            report_gaps(&self.manager.world, &mirror.name, &image, &findings);
            if let Err(error) = self.manager.note_findings(&mirror, findings).await {
                tracing::debug!(mirror = %mirror.name, error = error.message, "the leaders' findings wait for the next round");
            }
            report_problems(
                &self.manager.world,
                &mirror.name,
                &self.manager.judge(&mirror, &reports).listing.problems,
                "has ended",
            );
        }
    }

    /// Pauses after the round that started at `began`, and returns the mirror's current definition. Keeps waiting while
    /// this controller has no quorum, because another may have become active.
    async fn next_round(&self, began: &mut Option<Instant>, interval: Duration) -> Arc<Mirror> {
        let MirrorManager { world, node, .. } = &self.manager;
        loop {
            if let Some(began) = *began {
                let work = world.instant().saturating_since(began);
                world.sleep((work.min(interval) * PAUSE_FACTOR).max(interval)).await;
            }
            let now = *began.insert(world.instant());
            if let Some(mirror) = self.manager.image().mirror(self.started.id).filter(|_| node.hears_majority(now)) {
                return mirror.clone();
            }
        }
    }
}

impl Drop for MirrorTask {
    fn drop(&mut self) {
        report_problems(&self.manager.world, &self.started.name, &[], "is no longer watched here");
    }
}

/// Returns a remark for each promoted topic whose source has records beyond the copied ones, or `None` if the source's
/// metadata cannot be read. A partition whose offsets cannot be read is skipped.
async fn source_writes(sides: &mut MirrorSides, mirror: &Mirror) -> Option<Vec<MirrorRemark>> {
    let image = sides.local.image();
    let mut topics = Vec::from_iter(image.topics_of_mirror(mirror.id).map(|(topic, _)| topic.clone()));
    topics.retain(|topic| topic.promotion().is_some());
    if topics.is_empty() {
        return Some(Vec::new());
    }

    sides.refresh(mirror, &topics).await.ok()?;
    let ends = list_offsets(&sides.source, &topics, OffsetQuery::LATEST).await;
    // In a failover, leaders keep copying until they learn of it, so only their logs show where the copied records end.
    let copied = sides.local.ask_leaders(epochs_before_promotion(&topics)).await;
    let source = sides.source.image();

    let written = topics.iter().filter_map(|topic| {
        let promotion = topic.promotion()?;
        let excess = partitions_of(topic).enumerate().filter_map(|(index, at)| {
            // Skip a partition whose source has reached the promotion's epoch: it has been reversed, and grows by this
            // cluster's own records.
            source.partition_by_name(&at.topic, at.partition).filter(|it| it.leader_epoch < promotion.leader_epoch)?;
            let end =
                if promotion.is_failover { copied.of(&at).ok()?.end_offset } else { promotion.ends.get(index)?.0 };
            usize::try_from(ends.of(&at).ok()?.offset).ok()?.checked_sub(usize::try_from(end).ok()?)
        });

        let records = counted(excess.reduce(usize::saturating_add).filter(|records| *records > 0)?, "record");
        let message = format!("topic {} is promoted, and the source has {records} that this cluster lacks", topic.name);
        let remedy = if *topic.name == *SCHEMAS_TOPIC {
            "move the remaining applications here, and run `odradek schema import` with the source's registry; then delete the mirror"
        } else {
            "move the remaining producers here, and produce these records again; then delete the mirror"
        };
        Some(on_topic(&topic.name, remark("source_writes", message, remedy)))
    });
    Some(written.collect())
}

fn report_gaps(world: &World, mirror: &str, image: &Image, findings: &[MirrorFinding]) {
    let mut gaps = findings.iter().filter_map(|finding| match &finding.kind {
        MirrorFindingKind::Gap(index, gap) => Some((&image.topic(finding.topic_id)?.name, index, gap)),
        _ => None,
    });
    if let Some((topic, index, gap)) = gaps.next() {
        report_problem!(
            world, WARN, ProblemKind::MirrorOvertaken, recurring = mirror,
            [mirror, partitions = gaps.count() + 1, partition = %format!("{topic}-{index}"), from = gap.start.0, to = gap.end.0 - 1],
            remedy = format!("`odradek mirror status {mirror}` names the offsets"),
            "the source deleted records before they were copied"
        );
    }
}

/// Logs or ends a mirror's conditions. A problem that names a topic or group is logged as `detail`, because `reason` is
/// shown to everyone who may describe the cluster.
fn report_problems(world: &World, mirror: &str, problems: &[MirrorRemark], ending: &str) {
    let remedy = format!("`odradek mirror status {mirror}` has the causes and their remedies");
    macro_rules! report {
        ($level:ident, $kind:ident, $grace_ms:expr, $message:literal, $remarks:pat) => {
            match problems.iter().find(|problem| matches!(problem.kind.as_str(), $remarks)) {
                Some(problem) if problem.topic.is_empty() && problem.group.is_empty() => report_problem!(
                    world, $level, ProblemKind::$kind, ongoing = mirror, grace_ms = $grace_ms, [mirror],
                    because reason = problem.message, remedy = remedy, $message
                ),
                // The name of a topic or group is only logged.
                Some(problem) => report_problem!(
                    world, $level, ProblemKind::$kind, ongoing = mirror, grace_ms = $grace_ms,
                    [mirror, detail = problem.message], remedy = remedy, $message
                ),
                None => world.problems.end(
                    ProblemKind::$kind, mirror, format_args!("this problem of mirror {mirror} {ending}")
                ),
            }
        };
    }

    report!(ERROR, MirrorStopped, 0, "topics have stopped following the source", "stopped");
    report!(
        WARN,
        MirrorStalled,
        STALL_GRACE_MS,
        "not everything is being copied",
        "source" | "partition" | "topic" | "unknown" | "offsets"
    );
    report!(WARN, MirrorLagging, 0, "it lags", "lag");
    report!(WARN, MirrorSourceWritten, 0, "the source has records that the promoted topics lack", "source_writes");
}
