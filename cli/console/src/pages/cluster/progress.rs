//! The page that shows running reassignments with their progress, and partitions that need a leader election.

use std::collections::BTreeMap;
use std::time::Duration;

use odradek_client::kafka::log_dirs::ReplicaSizes;
use odradek_common::time::Instant;
use odradek_operations::cluster::partitions::moves::{self, CopiedBytes, MovePace};
use odradek_operations::cluster::partitions::throttle::{PartitionCopy, ThrottleReach};
use odradek_proto::admin::OngoingReassignment;
use parking_lot::Mutex;

use super::plan::{id_list, throttle_text};
use super::reassign::{CancelMoves, Reassign, Throttle};
use super::{MOVES, elect, tabs};
use crate::prelude::*;

/// A copy rate is discarded if no page has updated it for this long, because it may belong to earlier reassignments.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The copy rates observed across page loads, for estimating the remaining time. The key is the ID of a broker being
/// decommissioned, or `None` for all reassignments together.
#[derive(Default)]
pub struct MovePaces(Mutex<BTreeMap<Option<i32>, PaceObservation>>);

#[derive(Clone, Copy)]
struct PaceObservation {
    pace: MovePace,
    first_bytes: u64,
    last_seen: Instant,
}

impl MovePaces {
    /// Records that `bytes` remain to be copied, and estimates the remaining time in milliseconds. Returns `None` until
    /// a later call has seen progress.
    pub fn ms_left(&self, subject: Option<i32>, bytes: u64, now: Instant) -> Option<i64> {
        let mut all = self.0.lock();
        all.retain(|_, known| now.saturating_since(known.last_seen) < PAUSE_MAX);
        let first = PaceObservation { pace: MovePace::new(now, Some(bytes)), first_bytes: bytes, last_seen: now };
        let known = all.entry(subject).or_insert(first);
        // More bytes than at the first observation mean that new moves have started, so measure afresh.
        *known = if bytes > known.first_bytes { first } else { PaceObservation { last_seen: now, ..*known } };
        known.pace.seconds_left(Some(bytes), now).map(|seconds| (seconds as i64).saturating_mul(1000))
    }

    /// Discards all observed rates. Called after moves were cancelled or their throttle has changed.
    pub fn forget(&self) {
        self.0.lock().clear();
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let snapshot = v.console.watcher.ready().await;
    let client = v.cluster().await?;
    let ongoing = moves::ongoing(&mut client.admin()?, &[]).await?;
    let copies = ongoing.iter().map(|one| PartitionCopy {
        topic: &one.topic,
        partition: one.partition,
        targets: Some(&one.adding),
    });
    let copies = Vec::from_iter(copies);
    let (sizes, reach) = tokio::join!(moves::sizes(&client, &ongoing), ThrottleReach::read(&client, &copies));

    let throttle = reach.as_ref().ok().copied().flatten();
    let rate = throttle.filter(|reach| reach.partitions == ongoing.len()).and_then(|reach| reach.rate);
    let copied = moves::all_copied(&ongoing, &sizes).filter(|_| !ongoing.is_empty());
    let measured = copied.and_then(|sum| v.console.paces.ms_left(None, sum.total - sum.done, client.world.instant()));
    let by_throttle = rate
        .filter(|rate| *rate > 0 && copied.is_some())
        .map(|rate| (busiest_bytes_left(&ongoing, &sizes) as f64 * 1000.0 / rate as f64) as i64);

    let count = v.counted(ongoing.len(), "partition is|partitions are", "个分区");
    let headline = match measured.or(by_throttle).map(|ms| v.span_words(ms.max(1000))) {
        _ if ongoing.is_empty() => v.t("No partition is moving", "没有正在迁移的分区").to_owned(),
        Some(span) => tr!(v, "{count} moving, for about {span} more", "{count}正在迁移，还需约 {span}"),
        None => tr!(v, "{count} moving", "{count}正在迁移"),
    };

    let body = html! {
        (tabs(v, MOVES))
        div {
            @if let Some(copied) = copied { (progress_bar(v, copied)) }
            @if let Err(error) = &reach { (ui::notice(Tone::Warn, ui::message(&error.message))) }
            @if let Some(reach) = throttle { (throttle_notice(v, reach)) }
            p.buttons {
                (ui::action(v, &Url::new(Reassign::PATH), v.t("Plan a reassignment…", "规划重分配…")))
                @if !ongoing.is_empty() {
                    (ui::action(v, &Url::new(Throttle::PATH), v.t("Throttle…", "限速…")))
                    (ui::action(v, &Url::new(CancelMoves::PATH), v.t("Cancel all…", "全部取消…")))
                }
            }
            @if !ongoing.is_empty() { (ui::section(v.t("Moves", "迁移"), "", table(v, &ongoing, &sizes))) }
            (elect::section(v, &snapshot))
        }
    };
    let lead =
        v.t("New replicas copy their partitions while clients continue.", "新副本在后台复制分区，客户端不受影响。");
    Ok(Page::new(v.t("Reassignments and leaders", "迁移与 Leader"), headline)
        .lead(lead)
        .in_progress(!ongoing.is_empty())
        .style(crate::pages::topics::STYLE)
        .body(body))
}

/// Returns the most bytes that any one broker still has to send or fetch. This bounds the duration, because a throttle
/// applies per broker and direction.
pub fn busiest_bytes_left(ongoing: &[OngoingReassignment], sizes: &ReplicaSizes) -> u64 {
    let mut sent = BTreeMap::<i32, u64>::new();
    let mut received = BTreeMap::<i32, u64>::new();
    for one in ongoing {
        let size = |id: i32| sizes.replica(id, &one.topic, one.partition).unwrap_or(0);
        for id in &one.adding {
            let left = size(one.leader).saturating_sub(size(*id));
            *sent.entry(one.leader).or_default() += left;
            *received.entry(*id).or_default() += left;
        }
    }
    sent.into_values().chain(received.into_values()).max().unwrap_or(0)
}

fn progress_bar(v: &Reader, CopiedBytes { done, total }: CopiedBytes) -> Html {
    let copied = v.bytes(done);
    let all = v.bytes(total);
    html! {
        div.progress {
            progress value=(done) max=(total.max(1)) aria-label=(v.t("Copied", "已复制")) {}
            span { (tr!(v, "{copied} of {all} copied", "已复制 {copied}，共 {all}")) }
        }
    }
}

fn throttle_notice(v: &Visit, reach: ThrottleReach) -> Html {
    let removal = ui::action(v, &Url::new(Throttle::PATH).with("off", "yes"), v.t("Remove the throttle…", "移除限速…"));
    let tone = if reach.partitions == 0 { Tone::Warn } else { Tone::Plain };
    ui::notice(tone, html! { (throttle_text(v, reach)) " " (removal) })
}

fn table(v: &Visit, ongoing: &[OngoingReassignment], sizes: &ReplicaSizes) -> Html {
    let without = |one: &OngoingReassignment, others: &[i32]| {
        id_list(&Vec::from_iter(one.replicas.iter().copied().filter(|id| !others.contains(id))))
    };
    let progress = |one: &OngoingReassignment| match moves::copied(one, sizes) {
        _ if one.leader < 0 => ui::tag(Tone::Bad, v.t("waits for a leader", "等待 Leader")),
        Some(CopiedBytes { done, total }) => {
            let bar = ui::bar(done as f64 / total.max(1) as f64, Tone::Plain);
            html! { (v.bytes(done)) " / " (v.bytes(total)) " " (bar) }
        }
        None => html! { span.soft { (v.t("unknown", "未知")) } },
    };
    let cancel = |one: &OngoingReassignment| {
        let url = Url::new(CancelMoves::PATH).with("name", &one.topic).with("partition", one.partition);
        html! { @if !v.console.is_read_only { a.action href=(url) { (v.t("Cancel…", "取消…")) } } }
    };

    Table::new(v, v.t("Moves", "迁移"), ongoing)
        .text(v.t("Topic", "主题"), |one| ui::topic(&one.topic))
        .number(v.t("Partition", "分区"), |one| one.partition)
        .text(v.t("From", "从"), |one| without(one, &one.adding))
        .text(v.t("To", "到"), |one| without(one, &one.removing))
        .number(v.t("Copied", "已复制"), progress)
        .text(v.t("Change", "操作"), cancel)
        .render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_starts_anew_after_further_moves_or_a_pause() {
        let paces = MovePaces::default();
        for (seconds, bytes, expected) in
            [(0, 1000, None), (10, 750, Some(30_000)), (11, 5000, None), (21, 4000, Some(40_000)), (100, 100, None)]
        {
            assert_eq!(
                paces.ms_left(None, bytes, Instant(0) + Duration::from_secs(seconds)),
                expected,
                "at {seconds} s"
            );
        }
    }
}
