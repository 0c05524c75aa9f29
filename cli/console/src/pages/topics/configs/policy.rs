//! The configs that govern a topic's retention and durability, and the effects of changing them. Does no I/O.

use odradek_operations::cluster::configs::loss::{ConfigValues, has_policy};
use odradek_operations::cluster::record_loss::KeptRecords;

use crate::prelude::*;
use crate::watch::{PartitionSummary, TopicSummary};

#[derive(Clone, Copy, Debug)]
pub struct LogPolicy {
    /// The retention limits. There are none unless `cleanup.policy` contains `delete`.
    kept: KeptRecords,
    pub compacts: bool,
    pub min_isr: usize,
    elects_unclean: bool,
    batch_bytes_max: u64,
}

impl LogPolicy {
    /// Builds the policy from a topic's effective configs.
    pub fn of(values: &ConfigValues) -> Self {
        let value = |name: &str| values.get(name).map_or("", |value| value.trim());
        // Both -1, which does not parse as `u64`, and `i64::MAX` mean no limit.
        let number = |name| value(name).parse::<u64>().ok().filter(|number| *number < i64::MAX as u64);
        Self {
            kept: KeptRecords::of(values),
            compacts: has_policy(values, "compact"),
            min_isr: number("min.insync.replicas").unwrap_or(1) as usize,
            elects_unclean: value("unclean.leader.election.enable").eq_ignore_ascii_case("true"),
            batch_bytes_max: number("max.message.bytes").unwrap_or(u64::MAX),
        }
    }

    /// Returns true if the partition's ISR is too small for `acks=all` writes. Brokers cap `min.insync.replicas` at the
    /// replication factor.
    pub fn refuses_writes(&self, partition: &PartitionSummary) -> bool {
        partition.isr.len() < self.min_isr.min(partition.replicas.len())
    }

    fn needs_all_replicas(&self, partition: &PartitionSummary) -> bool {
        partition.replicas.len() > 1 && self.min_isr >= partition.replicas.len()
    }

    pub fn retention_text(&self, v: &Reader) -> String {
        let time = self.kept.ms.map(|ms| v.exact_span_words(ms));
        let size = self.kept.bytes.map(odradek_client::text::units::exact_bytes);
        let limits = match (time, size) {
            (Some(time), Some(size)) => {
                tr!(v, "Records stay for {time}, up to {size} a partition.", "记录保留 {time}，每个分区最多 {size}。")
            }
            (Some(time), None) => tr!(v, "Records stay for {time}.", "记录保留 {time}。"),
            (None, Some(size)) => tr!(v, "Each partition keeps its newest {size}.", "每个分区保留最新的 {size}。"),
            (None, None) if self.compacts => String::new(),
            (None, None) => v.t("Records stay forever.", "记录永久保留。").to_owned(),
        };
        let compaction = v.t(" Compaction keeps the last record of each key.", "压缩会保留每个键的最后一条记录。");
        format!("{limits}{}", if self.compacts { compaction } else { "" }).trim().to_owned()
    }
}

/// The combined effects of a config change on the policies of several topics.
#[derive(Debug, Default, PartialEq)]
pub struct PolicyChange {
    /// The additional disk space, over all replicas, that longer retention times need at the current write rates.
    /// Topics with a size limit, or without a time limit, are not counted.
    added_bytes: u64,
    /// The number of topics that will grow without any limit after the change.
    unbounded: usize,
    /// The number of partitions that will newly refuse `acks=all` writes. `without_spare` counts those that will newly
    /// need every replica in sync.
    below_min_isr: usize,
    without_spare: usize,
    /// The number of partitions whose effective `min.insync.replicas` drops to 1.
    single_copy: usize,
    /// The number of topics that will newly allow unclean leader elections.
    unclean: usize,
    smaller_batch_bytes: Option<u64>,
}

impl PolicyChange {
    pub fn add(&mut self, topic: &TopicSummary, before: &LogPolicy, after: &LogPolicy) {
        if let (Some(old), KeptRecords { ms: Some(new), bytes: None }) = (before.kept.ms, after.kept) {
            let rate = topic.rates.bytes_in.unwrap_or(0.0) * topic.replication_factor() as f64;
            self.added_bytes = self.added_bytes.saturating_add((rate * new.saturating_sub(old) as f64 / 1000.0) as u64);
        }
        let is_unbounded = |policy: &LogPolicy| policy.kept == KeptRecords::default() && !policy.compacts;
        self.unbounded += usize::from(is_unbounded(after) && !is_unbounded(before));
        let newly = |holds: fn(&LogPolicy, &PartitionSummary) -> bool| {
            topic.partitions.iter().filter(|one| holds(after, one) && !holds(before, one)).count()
        };
        self.below_min_isr += newly(LogPolicy::refuses_writes);
        self.without_spare += newly(|policy, one| policy.needs_all_replicas(one) && !policy.refuses_writes(one));
        self.single_copy += newly(|policy, one| policy.min_isr.min(one.replicas.len()) == 1);
        self.unclean += usize::from(after.elects_unclean && !before.elects_unclean);
        if after.batch_bytes_max < before.batch_bytes_max {
            self.smaller_batch_bytes = Some(after.batch_bytes_max);
        }
    }

    /// Describes the effects for a preview. Deleted records are described elsewhere.
    pub fn effects(&self, v: &Reader) -> Vec<ActionEffect> {
        [self.of_records(v), self.of_replicas(v)].into_iter().flatten().collect()
    }

    fn of_records(&self, v: &Reader) -> Vec<ActionEffect> {
        let mut effects = Vec::new();
        if self.added_bytes > 0 {
            let size = v.bytes(self.added_bytes);
            let text = tr!(v, "At the present rate, the disks hold {size} more.", "按当前速率，磁盘将多占用 {size}。");
            effects.push(ActionEffect::warn(v.t("disks", "磁盘"), text));
        }
        if self.unbounded > 0 {
            let count = v.counted(self.unbounded, "topic grows|topics grow", "个主题");
            effects.push(ActionEffect::warn(
                v.t("disks", "磁盘"),
                tr!(v, "{count} without a limit.", "{count}将无限增长。"),
            ));
        }
        if let Some(size) = self.smaller_batch_bytes.map(|bytes| v.bytes(bytes)) {
            let text = tr!(v, "Batches above {size} are refused.", "超过 {size} 的批次会被拒绝。");
            effects.push(ActionEffect::warn(v.t("producers", "生产者"), text));
        }
        effects
    }

    fn of_replicas(&self, v: &Reader) -> Vec<ActionEffect> {
        let mut effects = Vec::new();
        let writes = v.t("writes", "写入");
        if self.below_min_isr > 0 {
            let note = v.t(
                "Writes with acks=all fail until more replicas are in sync.",
                "在更多副本同步之前，acks=all 的写入会失败。",
            );
            effects.push(ActionEffect::bad(writes, below_min_isr(v, self.below_min_isr)).note(note));
        }

        if self.without_spare > 0 {
            let count = v.counted(self.without_spare, "partition needs|partitions need", "个分区");
            let text = tr!(v, "{count} every replica in sync.", "{count}需要所有副本都同步。");
            let note = v.t(
                "Each restart of a broker stops writes with acks=all.",
                "任一 Broker 重启都会中断 acks=all 的写入。",
            );
            effects.push(ActionEffect::warn(writes, text).note(note));
        }

        if self.single_copy > 0 {
            let count = v.counted(self.single_copy, "partition", "个分区");
            let text = tr!(
                v,
                "In {count}, an acknowledged record may have only one copy.",
                "{count}中已确认的记录可能只有一份。"
            );
            effects.push(ActionEffect::warn(v.t("safety", "安全"), text));
        }

        if self.unclean > 0 {
            let text = v.t(
                "If all in-sync replicas fail, a replica that lacks acknowledged records becomes the leader.",
                "若所有同步副本都故障，缺少已确认记录的副本将成为 Leader。",
            );
            effects.push(ActionEffect::warn(v.t("safety", "安全"), text));
        }
        effects
    }
}

pub fn below_min_isr(v: &Reader, partitions: usize) -> Html {
    let count = v.counted(partitions, "partition falls|partitions fall", "个分区");
    html! { b { (count) (v.t(" below ", "将低于 ")) code { "min.insync.replicas" } } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::TrafficRates;

    /// A topic that receives 10 bytes a second. Its partitions have 3 replicas, of which 3, 2 and none are in sync.
    fn change(before: &str, after: &str) -> PolicyChange {
        let policy = |changed: &str| {
            let pairs = format!("cleanup.policy=delete retention.ms=9000 retention.bytes=-1 {changed}");
            let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
            LogPolicy::of(&pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
        };
        let partitions = [vec![1, 2, 3], vec![1, 2], vec![]].map(|isr| PartitionSummary {
            leader: isr.first().copied(),
            replicas: vec![1, 2, 3],
            isr,
            ..Default::default()
        });
        let rates = TrafficRates { bytes_in: Some(10.0), ..Default::default() };
        let topic = TopicSummary { name: "t".to_owned(), partitions: partitions.into(), rates, ..Default::default() };
        let mut change = PolicyChange::default();
        change.add(&topic, &policy(before), &policy(after));
        change
    }

    #[test]
    fn each_change_has_its_own_effects() {
        let none = PolicyChange::default;
        for (before, after, expected) in [
            ("", "", none()),
            ("", "retention.ms=19000", PolicyChange { added_bytes: 300, ..none() }),
            ("", "retention.ms=-1", PolicyChange { unbounded: 1, ..none() }),
            ("", "cleanup.policy=compact", none()),
            ("", "min.insync.replicas=2", none()),
            ("", "min.insync.replicas=3", PolicyChange { below_min_isr: 1, without_spare: 1, ..none() }),
            ("", "min.insync.replicas=9", PolicyChange { below_min_isr: 1, without_spare: 1, ..none() }),
            ("min.insync.replicas=2", "", PolicyChange { single_copy: 3, ..none() }),
            ("", "unclean.leader.election.enable=TRUE", PolicyChange { unclean: 1, ..none() }),
            ("", "max.message.bytes=512", PolicyChange { smaller_batch_bytes: Some(512), ..none() }),
        ] {
            assert_eq!(change(before, after), expected, "from {before} to {after}");
        }
    }
}
