//! The English and Chinese texts for rules and alarms, shared by pages and notifications.

use std::time::Duration;

use clap::ValueEnum;
use odradek_client::text::units;
use odradek_terminal::output;
use serde::{Deserialize, Serialize};

use super::engine::AlarmChange;
use super::readings::{ESTRANGED, KEEPS_FAILING, REFUSED};
use super::rule::{AlarmLevel, AlarmRule, RuleKind, SubjectKind, ThresholdUnit};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum MessageLanguage {
    /// English.
    En,
    /// Chinese.
    Zh,
}

impl MessageLanguage {
    pub fn pick<T>(self, english: T, chinese: T) -> T {
        if self == Self::En { english } else { chinese }
    }

    /// Formats a configured duration, without rounding it.
    pub fn span(self, ms: i64) -> String {
        self.with_units(units::exact_span(Duration::from_millis(ms.max(0).unsigned_abs())))
    }

    /// Formats a measured duration. Seconds are kept up to ten minutes, so that a value is not shown as less than a
    /// threshold such as 90 s, which it exceeds.
    pub fn measured_span(self, ms: i64) -> String {
        match ms {
            ..1000 => self.span(ms),
            1000..600_000 => self.span(ms / 1000 * 1000),
            _ => self.with_units(odradek_operations::insight::span(ms)),
        }
    }

    fn with_units(self, english: String) -> String {
        let translated = english.split(' ').map(|word| match word {
            "ms" => "毫秒",
            "s" => "秒",
            "min" => "分钟",
            "h" => "小时",
            "d" => "天",
            number => number,
        });
        self.pick(english.clone(), translated.collect::<Vec<_>>().join(" "))
    }

    pub fn level(self, level: AlarmLevel) -> &'static str {
        match level {
            AlarmLevel::Info => self.pick("info", "提示"),
            AlarmLevel::Warning => self.pick("warning", "警告"),
            AlarmLevel::Critical => self.pick("critical", "严重"),
        }
    }

    pub fn change(self, change: AlarmChange) -> &'static str {
        match change {
            AlarmChange::Firing => self.pick("firing", "触发"),
            AlarmChange::Resolved => self.pick("resolved", "已恢复"),
            AlarmChange::Withdrawn => self.pick("withdrawn", "已撤回"),
        }
    }

    /// Describes an event's subjects by their number, such as `3 groups`. The data loss ledger is named separately.
    pub fn subjects<'a>(self, kind: RuleKind, count: usize, mut names: impl Iterator<Item = &'a String>) -> String {
        if kind == RuleKind::Lost && names.any(String::is_empty) {
            let ledger = self.pick("the data loss ledger", "丢失记录");
            let groups = self.counted(kind, count.saturating_sub(1));
            return if count > 1 {
                format!("{ledger}{}{groups}", self.pick(" and ", "和 "))
            } else {
                ledger.to_owned()
            };
        }
        self.counted(kind, count)
    }

    pub fn counted(self, kind: RuleKind, count: usize) -> String {
        let (english, chinese) = match kind.subject() {
            SubjectKind::Cluster => return self.pick("the cluster", "集群").to_owned(),
            SubjectKind::Broker => ("broker", "个 Broker"),
            SubjectKind::Controller => ("controller", "个控制器"),
            SubjectKind::Node => ("node", "个节点"),
            SubjectKind::Disk => ("disk", "块磁盘"),
            SubjectKind::Topic => ("topic", "个主题"),
            SubjectKind::Mirror => ("mirror", "个镜像"),
            SubjectKind::Group => ("group", "个消费组"),
        };
        self.pick(output::counted(count, english), format!("{} {chinese}", units::count(count as u64)))
    }

    /// Returns the noun that precedes a subject's name in a sentence, such as `Topic `. For the cluster, whose name is
    /// empty, the noun stands alone.
    pub fn noun(self, kind: RuleKind, name: &str) -> &'static str {
        match kind.subject_named(name) {
            SubjectKind::Cluster => self.pick("The cluster", "集群"),
            SubjectKind::Broker => "Broker ",
            SubjectKind::Controller => self.pick("Controller ", "控制器 "),
            SubjectKind::Node => self.pick("Node ", "节点 "),
            SubjectKind::Disk => self.pick("Disk ", "磁盘 "),
            SubjectKind::Topic => self.pick("Topic ", "主题 "),
            SubjectKind::Mirror => self.pick("Mirror ", "镜像 "),
            SubjectKind::Group => self.pick("Group ", "消费组 "),
        }
    }

    /// Returns the phrase that follows a subject's name in a sentence, such as `is 14 min behind`.
    pub fn state(self, kind: RuleKind, name: &str, value: f64) -> String {
        let amount = self.amount(kind, value);
        let (english, chinese) = match kind {
            RuleKind::Lost if name.is_empty() => {
                let losses = if value == 1.0 { "loss" } else { "losses" };
                (format!("has {value} {losses} that nobody has acknowledged"), format!("有 {value} 项数据丢失尚未确认"))
            }
            RuleKind::Unreachable if value == REFUSED => {
                ("refuses the console's login".into(), "拒绝了控制台的登录".into())
            }
            RuleKind::Unreachable => ("does not respond".into(), "无法访问".into()),
            RuleKind::BrokerDown if value == ESTRANGED => {
                ("runs, but the controllers have fenced it".into(), "仍在运行，但已被控制器隔离".into())
            }
            RuleKind::Quorum if value == ESTRANGED => {
                ("has controllers that lack the brokers' metadata".into(), "的控制器缺少 Broker 的元数据".into())
            }
            RuleKind::BrokerDown => ("is down".into(), "已宕机".into()),
            RuleKind::Quorum => ("has no active controller that responds".into(), "没有可响应的活动控制器".into()),
            RuleKind::ControllerDown => ("does not respond".into(), "无响应".into()),
            RuleKind::Offline => (format!("has {amount} without a leader"), format!("有 {amount}没有 Leader")),
            RuleKind::BelowMinIsr => {
                (format!("has {amount} below min.insync.replicas"), format!("有 {amount}低于 min.insync.replicas"))
            }
            RuleKind::UnderReplicated => {
                (format!("has {amount} with replicas out of sync"), format!("有 {amount}的副本未同步"))
            }
            RuleKind::DiskOffline => ("is offline".into(), "已离线".into()),
            RuleKind::DiskCorrupt => (format!("has had {amount} within a day"), format!("一天内出现了 {amount}")),
            RuleKind::DiskFailing if value == KEEPS_FAILING => ("keeps failing".into(), "反复出错".into()),
            RuleKind::DiskFailing => {
                ("has a corrupt replica whose repair waits".into(), "有损坏的副本在等待修复".into())
            }
            RuleKind::DiskUsed => (format!("is {amount} full"), format!("已使用 {amount}")),
            RuleKind::DiskFull => (format!("will be full in {amount}"), format!("将在 {amount}后写满")),
            RuleKind::Lag => (format!("is {amount} behind"), format!("落后 {amount}")),
            RuleKind::Lost => (format!("has lost up to {amount} unread"), format!("最多有 {amount}未读即被删除")),
            RuleKind::Letters => {
                (format!("has written {amount} within 10 min"), format!("在 10 分钟内写入了 {amount}"))
            }
            RuleKind::RateAbove | RuleKind::RateBelow => (format!("receives {amount}"), format!("写入速率为 {amount}")),
            RuleKind::Security | RuleKind::Store | RuleKind::Queue | RuleKind::Mirror => {
                (format!("has {amount}"), format!("有 {amount}"))
            }
            RuleKind::Balance => ("has a balancer that needs operator action".into(), "的自动均衡需要处理".into()),
            RuleKind::TopicSize => (format!("holds {amount}"), format!("占用 {amount}")),
        };
        self.pick(english, chinese)
    }

    /// Describes a rule's condition, such as `a group is more than 5 min behind`.
    pub fn condition(self, rule: &AlarmRule) -> String {
        let threshold = rule.threshold;
        let limit = match rule.kind.unit() {
            None => String::new(),
            Some(ThresholdUnit::Percent) => format!("{threshold}%"),
            Some(ThresholdUnit::Milliseconds) => self.span(threshold as i64),
            Some(ThresholdUnit::RecordsPerSecond) => format!("{threshold} {}", self.pick("records/s", "条/秒")),
            Some(ThresholdUnit::Bytes) => units::exact_bytes(threshold as u64),
        };
        self.condition_with(rule.kind, &limit)
    }

    pub fn condition_with(self, kind: RuleKind, limit: &str) -> String {
        let (english, chinese) = match kind {
            RuleKind::Unreachable => ("the console cannot read the cluster".into(), "控制台无法读取集群".into()),
            RuleKind::BrokerDown => ("a broker is down".into(), "Broker 宕机".into()),
            RuleKind::Quorum => ("there is no active controller".into(), "没有活动控制器在管理 Broker".into()),
            RuleKind::ControllerDown => ("a controller does not respond".into(), "控制器无响应".into()),
            RuleKind::Offline => ("a partition has no leader".into(), "分区没有 Leader".into()),
            RuleKind::BelowMinIsr => {
                ("a partition is below min.insync.replicas".into(), "分区低于 min.insync.replicas".into())
            }
            RuleKind::UnderReplicated => ("a replica is out of sync".into(), "副本未同步".into()),
            RuleKind::DiskOffline => ("a disk is offline".into(), "磁盘离线".into()),
            RuleKind::DiskCorrupt => ("a disk has had a corrupt replica".into(), "磁盘上出现过损坏的副本".into()),
            RuleKind::DiskFailing => {
                ("a disk keeps failing, or a repair waits".into(), "磁盘反复出错，或修复在等待".into())
            }
            RuleKind::DiskUsed => (format!("a disk is more than {limit} full"), format!("磁盘使用率超过 {limit}")),
            RuleKind::DiskFull => (format!("a disk will be full within {limit}"), format!("磁盘将在 {limit}内写满")),
            RuleKind::Lag => (format!("a group is more than {limit} behind"), format!("消费组落后超过 {limit}")),
            RuleKind::Lost => (
                "records are lost, or were deleted before a group read them".into(),
                "记录丢失，或在消费组读取前被删除".into(),
            ),
            RuleKind::RateAbove => (format!("a topic receives more than {limit}"), format!("主题写入速率高于 {limit}")),
            RuleKind::RateBelow => (format!("a topic receives less than {limit}"), format!("主题写入速率低于 {limit}")),
            RuleKind::Security => ("a node cannot apply a security setting".into(), "节点无法执行某项安全设置".into()),
            RuleKind::Store => {
                ("a broker has a problem with the object store".into(), "Broker 的对象存储出现问题".into())
            }
            RuleKind::Queue => ("a broker has a problem with a queue".into(), "Broker 上的队列出现问题".into()),
            RuleKind::Letters => ("a share group has new dead letters".into(), "共享组产生了新的死信".into()),
            RuleKind::Mirror => ("a mirror has a problem".into(), "镜像出现问题".into()),
            RuleKind::Balance => ("the balancer needs operator action".into(), "自动均衡需要人工处理".into()),
            RuleKind::TopicSize => (format!("a topic is larger than {limit}"), format!("主题大小超过 {limit}")),
        };
        self.pick(english, chinese)
    }

    /// Like [`Self::advice`], but returns more specific advice if the alarm's worst `value` identifies a special fault.
    pub fn advice_for(self, kind: RuleKind, value: Option<f64>) -> &'static str {
        match kind {
            RuleKind::Unreachable if value == Some(REFUSED) => self.pick(
                "Put valid credentials into the console's --command-config file, and restart it. Other rules have no data meanwhile.",
                "请在控制台的 --command-config 文件中填入有效凭据并重启控制台。在此期间其他规则无法判断。",
            ),
            RuleKind::BrokerDown if value == Some(ESTRANGED) => self.pick(
                "Read the broker's log. Check its connectivity to the controllers, its certificate, and its CLUSTER_ACTION permission.",
                "请查看该 Broker 的日志，并检查它到控制器的网络、证书和 CLUSTER_ACTION 权限。",
            ),
            RuleKind::Quorum if value == Some(ESTRANGED) => self.pick(
                "Leave the brokers running, stop all controllers, and run odradek quorum recover.",
                "请保持 Broker 运行，停止所有控制器，然后运行 odradek quorum recover。",
            ),
            _ => self.advice(kind),
        }
    }

    /// Returns what the recipient of an alarm of this kind should do next.
    pub fn advice(self, kind: RuleKind) -> &'static str {
        match kind {
            RuleKind::Unreachable => self.pick(
                "Check that the brokers run, and that the console reaches them. Other rules have no data meanwhile.",
                "请检查 Broker 是否在运行，以及控制台到它们的网络。在此期间其他规则无法判断。",
            ),
            RuleKind::BrokerDown => self.pick(
                "Read the end of the broker's log, and start it again. If it is permanently lost, decommission it.",
                "请查看该 Broker 日志的末尾并重新启动。如果不再使用，请将其下线。",
            ),
            RuleKind::Quorum => self.pick(
                "Start controllers until a majority runs. Until then, no leader fails over and no topic changes.",
                "请启动控制器，直到多数节点在运行。在此之前无法切换 Leader，也无法变更主题。",
            ),
            RuleKind::ControllerDown => self.pick(
                "Start the controller again before the quorum loses its majority.",
                "请在仲裁失去多数之前重新启动该控制器。",
            ),
            RuleKind::Offline => self.pick(
                "Start the brokers that hold the replicas. Clients can neither write nor read these partitions.",
                "请启动持有副本的 Broker。客户端目前无法读写这些分区。",
            ),
            RuleKind::BelowMinIsr => self.pick(
                "Start the brokers that hold the missing replicas. Writes with acks=all are refused until then.",
                "请启动缺失副本所在的 Broker。在此之前 acks=all 的写入会被拒绝。",
            ),
            RuleKind::UnderReplicated => self.pick(
                "Find the broker whose replicas left the ISR, and check its process, disk and network.",
                "请找出副本脱离 ISR 的 Broker，并检查其进程、磁盘和网络。",
            ),
            RuleKind::DiskOffline => self.pick(
                "Repair or replace the disk, and restart the broker. Its log names the error.",
                "请修复或更换磁盘，然后重启 Broker。其日志中记录了错误原因。",
            ),
            RuleKind::DiskCorrupt => self.pick(
                "The broker repairs its replicas automatically. Check the health of the disk and of the machine's memory.",
                "Broker 会自动修复副本。请检查该磁盘和机器内存的健康状况。",
            ),
            RuleKind::DiskFailing => self.pick(
                "Follow the remedy that odradek status shows. Move the replicas off a disk that keeps failing, and replace it.",
                "请按照 odradek status 给出的方法处理。对于反复出错的磁盘，请迁走其副本并更换磁盘。",
            ),
            RuleKind::DiskUsed | RuleKind::DiskFull => self.pick(
                "Shorten the retention of the largest topics, move replicas to other brokers, or add space.",
                "请缩短最大主题的保留时间、将副本迁移到其他 Broker，或扩容磁盘。",
            ),
            RuleKind::Lag => self.pick(
                "Check the consumers. The group's page explains why it is lagging.",
                "请检查消费者。消费组页面会说明落后的原因。",
            ),
            RuleKind::Lost => self.pick(
                "Produce the records again if they are needed, and run odradek loss ack. For a group, lengthen the retention and reset its offsets.",
                "如仍需要这些记录请重新生产，然后运行 odradek loss ack。对于消费组，请延长保留时间并重置其位移。",
            ),
            RuleKind::RateAbove => self.pick(
                "Find the busiest producer on the topic's page, and check that the disks can take the growth.",
                "请在主题页面找出最繁忙的生产者，并确认磁盘能承受这一增长。",
            ),
            RuleKind::RateBelow => self.pick(
                "Check that the topic's producers run, and read their logs for errors.",
                "请检查该主题的生产者是否在运行，并查看其日志中的错误。",
            ),
            RuleKind::Security => self.pick(
                "Follow the remedy that the overview and odradek status show. The node may reject authentication until then.",
                "请按照概览页或 odradek status 给出的方法处理。在此之前该节点可能拒绝登录。",
            ),
            RuleKind::Store => self.pick(
                "Follow the remedy that the overview and odradek status show. Without uploads, the disks fill up.",
                "请按照概览页或 odradek status 给出的方法处理。无法上传时磁盘会逐渐写满。",
            ),
            RuleKind::Queue => self.pick(
                "Follow the remedy that the overview and odradek status show, before retention deletes the records.",
                "请在记录因保留策略被删除之前，按照概览页或 odradek status 给出的方法处理。",
            ),
            RuleKind::Letters => self.pick(
                "Read the dead letters on the group's page or with odradek dlq list. Replay them when their cause is fixed.",
                "请在消费组页面或用 odradek dlq list 查看死信，排除原因后再重放。",
            ),
            RuleKind::Mirror => self.pick(
                "Follow the remedy that odradek mirror status shows, before the source's retention deletes records.",
                "请在源集群因保留策略删除记录之前，按照 odradek mirror status 给出的方法处理。",
            ),
            RuleKind::Balance => self.pick(
                "Follow the next command that odradek balance shows. Lost replicas may stay missing meanwhile.",
                "请按照 odradek balance 给出的下一步命令处理。在此期间丢失的副本可能无法恢复。",
            ),
            RuleKind::TopicSize => self.pick(
                "Lower retention.ms or retention.bytes of the topic, or raise the rule's threshold.",
                "请调低该主题的 retention.ms 或 retention.bytes，或调高规则的阈值。",
            ),
        }
    }

    fn amount(self, kind: RuleKind, value: f64) -> String {
        let count = units::count(value as u64);
        match kind {
            RuleKind::DiskUsed => format!("{}%", (value * 10.0).round() / 10.0),
            RuleKind::DiskFull | RuleKind::Lag => self.measured_span(value as i64),
            RuleKind::RateAbove | RuleKind::RateBelow => {
                let rate = if value < 100.0 { ((value * 1000.0).round() / 1000.0).to_string() } else { count };
                format!("{rate} {}", self.pick("records/s", "条/秒"))
            }
            RuleKind::Lost => self.pick(output::counted(value as usize, "record"), format!("{count} 条记录")),
            RuleKind::Security => {
                self.pick(output::counted(value as usize, "security problem"), format!("{count} 个安全问题"))
            }
            RuleKind::Store => {
                let problems = output::counted(value as usize, "problem");
                self.pick(format!("{problems} with the object store"), format!("{count} 个对象存储问题"))
            }
            RuleKind::Queue => {
                self.pick(output::counted(value as usize, "queue problem"), format!("{count} 个队列问题"))
            }
            RuleKind::Letters => self.pick(output::counted(value as usize, "dead letter"), format!("{count} 条死信")),
            RuleKind::Mirror => self.pick(output::counted(value as usize, "problem"), format!("{count} 个问题")),
            RuleKind::DiskCorrupt => {
                self.pick(output::counted(value as usize, "corrupt replica"), format!("{count} 个损坏的副本"))
            }
            RuleKind::TopicSize => output::bytes(value as u64),
            _ => self.pick(output::counted(value as usize, "partition"), format!("{count} 个分区")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_shows_its_threshold_unrounded() {
        for (kind, threshold, expected) in [
            (RuleKind::Lag, 90_000.0, "a group is more than 1 min 30 s behind"),
            (RuleKind::DiskUsed, 85.25, "a disk is more than 85.25% full"),
            (RuleKind::TopicSize, f64::from(1280 << 20), "1280 MiB"),
            (RuleKind::RateAbove, 1_250_000.0, "1250000 records/s"),
        ] {
            let text = MessageLanguage::En.condition(&AlarmRule { kind, threshold, ..AlarmRule::defaults().remove(0) });
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!([100_400, 842_000].map(|ms| MessageLanguage::Zh.measured_span(ms)), ["1 分钟 40 秒", "14 分钟"]);
    }
}
