//! A plan for reassigning replicas: its preview and its start. Shared by bulk reassignments, single-partition moves and
//! changes of the replication factor.

use std::collections::{BTreeMap, BTreeSet};

use odradek_operations::cluster::facts::MinIsr;
use odradek_operations::cluster::partitions::moves::{self, MoveOptions};
use odradek_operations::cluster::partitions::throttle::{self, ThrottleConflict, ThrottlePlan, ThrottleReach};
use odradek_operations::undo::readable_value;
use odradek_proto::admin::{DiskOutlook, PartitionOutcome, PlannedMove, Reassignment};

use super::MOVES;
use crate::pages::topics::configs::policy::below_min_isr;
use crate::pages::topics::selection::TopicSelection;
use crate::prelude::*;
use crate::watch::{ClusterSnapshot, TopicSummary};

/// The maximum number of partitions that a preview lists, or that its equivalent command names individually.
pub const MOVES_SHOWN_MAX: usize = 50;
/// The timeout for the controllers' dry run, which is short because a firewall may drop packets to the controllers.
const PREVIEW_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(4);

pub struct MovePlan {
    pub moves: Vec<PlannedMove>,
    /// The throttle in bytes per second.
    pub rate: Option<u64>,
    /// The brokers that the plan empties, and that should receive no new replicas afterwards.
    pub emptied: Vec<i32>,
}

impl MovePlan {
    pub fn new(moves: Vec<PlannedMove>, rate: Option<u64>) -> Self {
        Self { moves, rate, emptied: Vec::new() }
    }

    fn requests(&self) -> (Vec<Reassignment>, MoveOptions<'_>) {
        let options = MoveOptions { rate: self.rate, keep_replication_factor: false, emptied: &self.emptied };
        (self.moves.iter().map(moves::start_of).collect(), options)
    }

    /// Returns the effects found by a dry run on Odradek's controllers, if that succeeds, and one for each broker in
    /// `emptied`. Returns nothing on Apache Kafka.
    async fn effects_by_controllers(&self, v: &Visit, chosen: &TopicSelection) -> Vec<ActionEffect> {
        if chosen.snapshot.is_kafka() {
            return Vec::new();
        }
        let (requests, options) = self.requests();
        let response =
            moves::preview(&chosen.client.within(PREVIEW_TIMEOUT), &requests, options).await.unwrap_or_default();

        let mut effects = Vec::new();
        let refused = Vec::from_iter(response.partitions.iter().filter(|one| !one.error.is_empty()));
        if let Some(first) = refused.first() {
            let count = v.counted(refused.len(), "move", "个迁移");
            let text = tr!(v, "The cluster will refuse {count}.", "集群将拒绝 {count}。");
            effects.push(ActionEffect::bad(v.t("refused", "拒绝"), text).note(ui::message(&first.message)));
        }
        effects.extend(disk_effect(v, &response.disks));

        for id in &self.emptied {
            let text = tr!(
                v,
                "Broker {id} stays empty until you release it on its page.",
                "Broker {id} 将保持为空，直到在其页面上恢复使用。"
            );
            effects.push(ActionEffect::plain(v.t("broker", "Broker"), text));
        }
        effects
    }

    /// An error gives `None`, because the start checks again.
    async fn throttle_conflict(&self, chosen: &TopicSelection) -> Option<ThrottleConflict> {
        ThrottlePlan::read(&chosen.client, &self.requests().0, self.rate?).await.ok()?.conflict
    }

    /// Builds the preview, to which the caller adds the equivalent command. `chosen` must contain the topics of all
    /// moves.
    pub async fn preview(self, v: &Visit, chosen: &TopicSelection, headline: Html) -> Preview<Self> {
        let mut sum = MoveEffects::default();
        for (planned, topic) in self.moves.iter().filter_map(|one| Some((one, chosen.topic(&one.topic)?))) {
            sum.add(planned, topic);
        }
        let inherited = match self.rate {
            Some(_) => None,
            None => moves::inherited_throttle(&chosen.client, &self.requests().0).await,
        };
        let pace = inherited.map(|reach| throttle_effect(v, reach)).or_else(|| sum.pace(v, self.rate));
        let mut effects = sum.effects(v, &chosen.snapshot, pace);
        effects.extend(self.effects_by_controllers(v, chosen).await);
        let conflict = self.throttle_conflict(chosen).await;

        let topics = BTreeSet::from_iter(self.moves.iter().map(|one| one.topic.as_str()));
        let ids: Vec<_> = topics.iter().filter_map(|name| Some(chosen.topic(name)?.id)).collect();
        let mut audit = format!("move {} partitions of {}", self.moves.len(), Vec::from_iter(topics).join(", "));
        audit.extend(self.rate.map(|rate| format!(" at {rate} bytes/s")));
        let facts = (ids, self.moves.clone());
        let detail = table(v, &self.moves);
        let is_empty = self.moves.is_empty();
        let count = v.counted(self.moves.len(), "partition", "个分区");
        let preview = Preview::new(self, headline, audit).facts(facts).button(tr!(v, "Move {count}", "迁移 {count}"));

        if is_empty {
            return preview.refuse(v.t("No replica has to move.", "没有需要迁移的副本。"));
        }
        if let Some(ThrottleConflict { broker, rate }) = conflict {
            let rate = v.byte_rate(rate);
            let text = tr!(
                v,
                "A running move is throttled to {rate} on broker {broker}, which has one rate for all moves. Enter that rate.",
                "一个进行中的迁移在 Broker {broker} 上限速为 {rate}，而每个 Broker 的所有迁移共用一个速率。请填写该速率。"
            );
            let change = v.t("Or first change the throttle of the running moves.", "或先修改进行中迁移的限速。");
            return preview.refuse(html! { (text) " " a href=(Url::new(MOVES)) { (change) } });
        }
        let undo = v.t(
            "Cancel the moves while they run. Afterwards, move the replicas back.",
            "迁移期间可以取消；完成后可再迁回。",
        );
        let preview = preview.effects(effects).detail(detail).undo(undo);
        if sum.thinned > 0 { preview.destructive(chosen.confirmation()) } else { preview }
    }

    pub async fn start(self, v: &Visit) -> PageResult<Done> {
        let (requests, options) = self.requests();
        let outcomes = moves::start(&v.cluster().await?, &requests, options).await?;
        v.console.watcher.refresh().await;
        done(&outcomes, "", |count| {
            let count = v.counted(count, "partition", "个分区");
            tr!(v, "Started to move {count}.", "已开始迁移 {count}。")
        })
    }
}

/// Describes the usage of each disk before and after a reassignment, fullest first. Returns `None` if there are no
/// disks.
pub fn disk_effect(v: &Reader, disks: &[DiskOutlook]) -> Option<ActionEffect> {
    let percent = |disk: &DiskOutlook, bytes: u64| bytes.saturating_mul(100).div_ceil(disk.total_bytes.max(1));
    let mut disks = Vec::from_iter(disks);
    disks.sort_by_key(|disk| std::cmp::Reverse(percent(disk, disk.resulting_bytes)));
    let fullest = percent(disks.first()?, disks.first()?.resulting_bytes);
    let usage = |disk: &&DiskOutlook| {
        let id = disk.broker_id;
        let [now, afterwards] = [disk.used_bytes, disk.resulting_bytes].map(|bytes| percent(disk, bytes));
        html! { (tr!(v, "broker {id}: {now}% → {afterwards}%", "Broker {id}：{now}% → {afterwards}%")) }
    };
    let label = v.t("disks", "磁盘");
    let text = tr!(
        v,
        "The fullest of the affected disks will be {fullest}% full.",
        "受影响的磁盘中，最高使用率将为 {fullest}%。"
    );
    let is_crowded = disks.iter().any(|disk| disk.is_above_limit && disk.resulting_bytes > disk.used_bytes);
    let effect = if is_crowded { ActionEffect::warn(label, text) } else { ActionEffect::plain(label, text) };
    Some(effect.note(ui::some_of(v, disks.iter().map(usage))))
}

/// Warns of a throttle that an action does not set, but is subject to.
pub fn throttle_effect(v: &Reader, reach: ThrottleReach) -> ActionEffect {
    let removal =
        html! { a href=(Url::new(MOVES)) { (v.t("Remove it on the page of the moves.", "可在迁移页面移除。")) } };
    ActionEffect::warn(v.t("throttle", "限速"), html! { b { (throttle_text(v, reach)) } }).note(removal)
}

pub fn throttle_text(v: &Reader, ThrottleReach { partitions, rate }: ThrottleReach) -> String {
    let rate = rate.map_or_else(|| v.t("an unknown rate", "未知速率").to_owned(), |rate| v.byte_rate(rate));
    if partitions == 0 {
        return tr!(
            v,
            "A throttle of {rate} remains. It limits no running move, but can slow replicas that catch up.",
            "仍有 {rate} 的限速。它不限制任何进行中的迁移，但可能拖慢追赶中的副本。"
        );
    }
    let count = v.counted(partitions, "partition", "个分区");
    tr!(v, "A throttle of {rate} is in force for {count}.", "{rate} 的限速对 {count}生效。")
}

/// Summarises per-partition outcomes as success, partial failure or an error. The error name `harmless` means that a
/// partition needed no change, and does not count as a failure.
pub fn done(outcomes: &[PartitionOutcome], harmless: &str, flash: impl FnOnce(usize) -> String) -> PageResult<Done> {
    let changed = outcomes.iter().filter(|one| one.error.is_empty()).count();
    let failed: Vec<_> = outcomes.iter().filter(|one| !one.error.is_empty() && one.error != harmless).collect();
    let done = Done::new(Url::new(MOVES), flash(changed));
    let Some(PartitionOutcome { topic, partition, error, message }) = failed.first() else { return Ok(done) };
    let problem =
        format!("{} of {} partitions failed; {topic}:{partition}: {message} ({error})", failed.len(), outcomes.len());
    if changed == 0 { Err(PageError::failed(problem)) } else { Ok(done.partly(problem)) }
}

pub fn throttle_field(v: &Visit) -> Html {
    let hint = v.t(
        "The maximum that each broker copies per second. Empty: sets no throttle.",
        "每个 Broker 每秒最多复制的数据量。留空表示不设置限速。",
    );
    Field::text(v, "throttle", v.t("Throttle", "限速")).placeholder("20MiB/s").hint(hint).to_html()
}

pub fn throttle_of(v: &Visit) -> PageResult<Option<u64>> {
    let wrong = |_| {
        PageError::field("throttle", v.t("Enter a rate above 0, such as 20MiB/s.", "请输入大于 0 的速率，如 20MiB/s。"))
    };
    Some(v.param("throttle").trim())
        .filter(|text| !text.is_empty())
        .map(throttle::parse_rate)
        .transpose()
        .map_err(wrong)
}

/// Formats a rate as a command-line argument, such as `20MiB/s`.
pub fn rate_word(rate: u64) -> String {
    readable_value("leader.replication.throttled.rate", &rate.to_string())
}

/// Formats broker IDs as `1, 2, 3`.
pub fn id_list(ids: &[i32]) -> String {
    Vec::from_iter(ids.iter().map(i32::to_string)).join(", ")
}

fn table(v: &Visit, moves: &[PlannedMove]) -> Html {
    Table::new(v, v.t("Moves", "迁移"), moves)
        .text(v.t("Partition", "分区"), |one| html! { (ui::name(&one.topic)) ":" (one.partition) })
        .text(v.t("From", "从"), |one| id_list(&one.current))
        .text(v.t("To", "到"), |one| id_list(&one.target))
        .render_first(MOVES_SHOWN_MAX)
}

#[derive(Debug, Default, PartialEq)]
struct MoveEffects {
    new_replicas: usize,
    /// The bytes that each broker will fetch. `sent` holds the bytes that each leader will send.
    received: BTreeMap<i32, u64>,
    sent: BTreeMap<i32, u64>,
    freed_bytes: u64,
    unknown_sizes: usize,
    /// The number of partitions that move away from their current leader.
    new_leaders: usize,
    /// The number of partitions whose replication factor decreases. `below_min_isr` counts those that drop below
    /// `min.insync.replicas`.
    thinned: usize,
    below_min_isr: usize,
    leaderless: usize,
}

impl MoveEffects {
    fn add(&mut self, PlannedMove { partition, current, target, .. }: &PlannedMove, topic: &TopicSummary) {
        let Some(partition) = topic.partitions.get(*partition as usize) else { return };
        let size = partition.bytes.unwrap_or(0);
        for id in target.iter().filter(|id| !current.contains(id)) {
            self.new_replicas += 1;
            *self.received.entry(*id).or_default() += size;
            *self.sent.entry(partition.leader.unwrap_or(-1)).or_default() += size;
        }
        self.freed_bytes += size * current.iter().filter(|id| !target.contains(id)).count() as u64;
        self.unknown_sizes += usize::from(partition.bytes.is_none());
        self.new_leaders += usize::from(partition.leader.is_some_and(|leader| !target.contains(&leader)));
        self.leaderless += usize::from(partition.leader.is_none());
        if target.len() < current.len() {
            self.thinned += 1;
            self.below_min_isr +=
                usize::from(matches!(topic.min_isr, Some(MinIsr::Set(minimum)) if target.len() < usize::from(minimum)));
        }
    }

    /// Estimates how long the moves take at `rate` bytes per second. The broker that sends or receives the most
    /// determines this.
    fn duration_ms(&self, rate: u64) -> i64 {
        let busiest = self.received.values().chain(self.sent.values()).max().copied().unwrap_or(0);
        (busiest as f64 * 1000.0 / rate as f64) as i64
    }

    fn effects(&self, v: &Reader, snapshot: &ClusterSnapshot, pace: Option<ActionEffect>) -> Vec<ActionEffect> {
        let mut effects = self.risks(v, snapshot);
        if self.new_replicas > 0 {
            effects.push(self.copies(v));
            effects.extend(pace);
        }
        if self.freed_bytes > 0 {
            let size = v.bytes(self.freed_bytes);
            let text = tr!(v, "The old replicas are deleted, which frees {size}.", "旧副本将被删除，释放 {size}。");
            effects.push(ActionEffect::plain(v.t("disks", "磁盘"), text));
        }
        let count = v.counted(self.new_leaders, "partition changes its|partitions change their", "个分区");
        let text = match self.new_leaders {
            0 => v.t("Each partition keeps its leader for now.", "各分区暂时保持原 Leader。").to_owned(),
            _ => tr!(v, "{count} leader. Clients follow by themselves.", "{count}将更换 Leader，客户端会自动跟随。"),
        };
        effects.push(ActionEffect::plain(v.t("leaders", "Leader"), text));
        effects
    }

    fn risks(&self, v: &Reader, snapshot: &ClusterSnapshot) -> Vec<ActionEffect> {
        let mut effects = Vec::new();
        let safety = v.t("safety", "安全");
        if self.below_min_isr > 0 {
            let note = v.t(
                "Their records are acknowledged by fewer replicas than it asks for.",
                "其记录被确认时的副本数将少于该配置的要求。",
            );
            effects.push(ActionEffect::bad(safety, below_min_isr(v, self.below_min_isr)).note(note));
        }
        if self.thinned > 0 {
            let count = v.counted(self.thinned, "partition survives|partitions survive", "个分区");
            effects.push(ActionEffect::warn(
                safety,
                tr!(v, "{count} the loss of fewer brokers.", "{count}能承受的 Broker 故障数减少。"),
            ));
        }
        if self.leaderless > 0 {
            let count = v.counted(self.leaderless, "move waits|moves wait", "个迁移");
            effects.push(ActionEffect::warn(
                v.t("leaders", "Leader"),
                tr!(v, "{count} for a leader.", "{count}需等待分区选出 Leader。"),
            ));
        }

        for (id, bytes) in &self.received {
            let disks = snapshot.broker(*id).map(|broker| &broker.disks).filter(|disks| !disks.is_empty());
            let free = disks.and_then(|disks| disks.iter().map(|disk| disk.free_bytes).sum::<Option<u64>>());
            if let Some(free) = free.filter(|free| free < bytes) {
                let size = v.bytes(*bytes);
                let free = v.bytes(free);
                let text = tr!(
                    v,
                    "Broker {id} receives {size}, and has only {free} free",
                    "Broker {id} 将接收 {size}，但只剩 {free}"
                );
                effects.push(ActionEffect::bad(v.t("disks", "磁盘"), html! { b { (text) } }));
            }
        }
        effects
    }

    fn copies(&self, v: &Reader) -> ActionEffect {
        let count = v.counted(self.new_replicas, "new replica copies|new replicas copy", "个新副本");
        let at_least = if self.unknown_sizes > 0 { v.t("at least ", "至少 ") } else { "" };
        let size = v.bytes(self.received.values().sum::<u64>());
        let shares =
            self.received.iter().map(|(id, bytes)| html! { (v.t("broker ", "Broker ")) (id) ": " (v.bytes(*bytes)) });
        let text = html! { b { (tr!(v, "{count} {at_least}{size}", "{count}将复制 {at_least}{size}")) } };
        ActionEffect::plain(v.t("replication", "复制"), text).note(ui::some_of(v, shares))
    }

    fn pace(&self, v: &Reader, rate: Option<u64>) -> Option<ActionEffect> {
        /// An unthrottled copy of up to this size needs no warning, because it finishes before clients notice it.
        const HARMLESS_BYTES: u64 = 100 << 20;
        let Some(rate) = rate else {
            let text = v.t(
                "Without a throttle, replication competes with clients for disks and network.",
                "不限速时，复制会与客户端争用磁盘和网络。",
            );
            let is_large = self.received.values().sum::<u64>() > HARMLESS_BYTES;
            return is_large.then(|| ActionEffect::warn(v.t("time", "耗时"), text));
        };

        let span = v.span_words(self.duration_ms(rate).max(1000));
        let rate = v.byte_rate(rate);
        let text = tr!(v, "At {rate}, replication takes about {span}.", "按 {rate} 计算，复制约需 {span}。");
        let note = v.t(
            "The throttle stays until it is removed on the page of the moves.",
            "限速会一直保留，需在迁移页面移除。",
        );
        Some(ActionEffect::plain(v.t("time", "耗时"), text).note(note))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::PartitionSummary;

    /// Moves partitions of 1,000 bytes, which broker 1 leads, and which need 2 replicas in sync.
    fn effects(moves: &[(&[i32], &[i32])]) -> MoveEffects {
        let partition = PartitionSummary { leader: Some(1), bytes: Some(1000), ..Default::default() };
        let topic = TopicSummary { partitions: vec![partition], min_isr: Some(MinIsr::Set(2)), ..Default::default() };
        let mut sum = MoveEffects::default();
        for (current, target) in moves {
            sum.add(&PlannedMove { current: current.to_vec(), target: target.to_vec(), ..Default::default() }, &topic);
        }
        sum
    }

    #[test]
    fn new_replicas_copy_from_the_leader_and_old_ones_free_their_bytes() {
        let sum = effects(&[(&[1, 2], &[3, 4]), (&[1, 2], &[1, 3])]);
        let received = BTreeMap::from([(3, 2000), (4, 1000)]);
        let sent = BTreeMap::from([(1, 3000)]);
        let expected =
            MoveEffects { new_replicas: 3, received, sent, freed_bytes: 3000, new_leaders: 1, ..Default::default() };
        assert_eq!(sum, expected);
        assert_eq!(sum.duration_ms(100), 30_000);
        assert_eq!(effects(&[(&[1, 2], &[2, 1])]), MoveEffects::default());
    }

    #[test]
    fn fewer_replicas_can_fall_below_the_minimum() {
        let sum = effects(&[(&[1, 2, 3], &[1, 2]), (&[1, 2, 3], &[1])]);
        assert_eq!(sum, MoveEffects { freed_bytes: 3000, thinned: 2, below_min_isr: 1, ..Default::default() });
    }
}
