//! Explains why a group is lagging: turns the findings of `insight::lag` into sentences in the user's language.

use odradek_operations::insight::lag::{DoubtCause, GroupLag, LagDoubt, LagReason, RECENT_MS, RecordLoss};
use odradek_operations::insight::queue::{QueueEvent, QueueTotals};

use crate::prelude::*;

const NO_LEADER: &str = "LEADER_NOT_AVAILABLE";
const UNCONFIRMED_END: &str = "OFFSET_NOT_AVAILABLE";

/// Returns the part of a headline that follows the group's name, such as
/// `is 14 minutes behind because it has no members`.
pub(super) fn predicate(v: &Reader, lag: &GroupLag) -> String {
    if let Some(loss) = &lag.loss {
        let records = at_most(v, loss.records);
        if !lag.has_lost() {
            return tr!(v, "has missed {records}", "错过了 {records}");
        }
        return tr!(v, "has lost {records} that it had not read", "丢失了 {records}，它们尚未被读取");
    }

    if lag.reason == LagReason::CaughtUp
        && let Some(deleted) = &lag.deleted_on_request
    {
        let records = at_most(v, deleted.records);
        return tr!(v, "has nothing left to read, after the deletion of {records}", "已无记录可读，{records}已被删除");
    }

    match lag.queue.filter(|_| matches!(lag.reason, LagReason::CaughtUp | LagReason::Reading)) {
        Some(QueueTotals { lost: lost @ 1.., .. }) => {
            let records = v.counted(lost, "record", "条记录");
            return tr!(v, "has lost {records} that it had not finished", "丢失了 {records}，它们尚未处理完");
        }
        Some(QueueTotals { dropped: dropped @ 1.., .. }) => {
            let records = v.counted(dropped, "record", "条记录");
            return tr!(v, "has dropped {records}", "丢弃了 {records}");
        }
        _ => {}
    }

    let cause = match &lag.reason {
        LagReason::CaughtUp if lag.delayed.is_some() => {
            return v.t("has finished all that is due", "已处理完所有到期记录").to_owned();
        }
        LagReason::NoCommits if lag.is_share => return v.t("has no start offset yet", "尚无起始位移").to_owned(),
        LagReason::Stalled { .. } if lag.is_share => {
            v.t(", and no record of one partition was finished", "，且有一个分区没有记录处理完毕")
        }
        LagReason::NotReady => {
            return v.t("waits for the topics of its topology", "正在等待其拓扑所需的主题").to_owned();
        }
        LagReason::Lost => "",
        LagReason::Uncommitted => v.t(" because a partition has no commit", "，因为有分区尚无提交"),
        LagReason::Standalone { committed_at_ms: Some(_), .. } => {
            v.t(", and reads without members", "，它在没有成员的情况下读取")
        }
        LagReason::Standalone { .. } => v.t(", and no commit was seen", "，且未观察到提交"),
        LagReason::BeyondEnd => return v.t("has an offset beyond its log's end", "的位移超出了日志末尾").to_owned(),
        // More than a transaction marker follows the committed offset. A new leader may not know why those are gone.
        LagReason::CaughtUp if lag.lag > Some(1) => return v.t("has nothing left to read", "已无记录可读").to_owned(),
        LagReason::CaughtUp => return v.t("has read everything", "已读完所有记录").to_owned(),
        LagReason::NoCommits => return v.t("has not committed any offset", "尚未提交任何位移").to_owned(),
        LagReason::Reading => return v.t("keeps up", "没有落后").to_owned(),
        LagReason::Unavailable { error, .. } if error == NO_LEADER => {
            v.t(" because a partition has no leader", "，因为有分区没有 leader")
        }
        LagReason::Unavailable { error, .. } if error == UNCONFIRMED_END => {
            return v
                .t("has an unknown lag because too few replicas are in sync", "的积压未知，因为同步副本不足")
                .to_owned();
        }
        LagReason::Unavailable { .. } => v.t(" because a partition cannot be read", "，因为有分区无法读取"),
        LagReason::NoMembers { .. } => v.t(" because it has no members", "，因为它没有成员"),
        LagReason::Rebalancing { .. } => v.t(", and is rebalancing", "，且正在再均衡"),
        LagReason::Unassigned => v.t(" on a topic that no member reads", "，所涉主题没有成员在读"),
        LagReason::OpenTransaction(_) => v.t(", at an open transaction", "，停在一个未结束的事务处"),
        LagReason::Held { .. } => v.t(" because dead letters cannot be written", "，因为死信无法写入"),
        LagReason::LocksExpire { .. } => v.t(" because locks expire", "，因为记录锁不断过期"),
        LagReason::Redelivered { .. } => v.t(" because deliveries fail", "，因为投递失败"),
        LagReason::OneMember { .. } => v.t(" on the partitions of one member", "，积压集中在一个成员的分区上"),
        LagReason::Stalled { .. } => {
            v.t(", and the offset of one partition has not advanced", "，且有一个分区的位移没有前进")
        }
        LagReason::TooSlow { .. } => v.t(", and is not catching up", "，且没有在追赶"),
        LagReason::CatchingUp { .. } => v.t(" and is catching up", "，正在追赶"),
        LagReason::Behind { .. } => "",
    };

    let distance = match (lag.lag_ms, lag.lag) {
        (Some(age), _) if lag.doubt.is_some() => {
            let span = v.span_words(age);
            tr!(v, "at least {span}", "至少 {span}")
        }
        (Some(age), _) => v.span_words(age),
        (None, Some(records)) if lag.reason != LagReason::Uncommitted => v.counted(records, "record", "条记录"),
        _ if matches!(lag.reason, LagReason::Unavailable { .. }) => return tr!(v, "is held up{cause}", "受阻{cause}"),
        _ => return tr!(v, "may be lagging{cause}", "可能落后{cause}"),
    };
    tr!(v, "is {distance} behind{cause}", "落后 {distance}{cause}")
}

/// Formats a difference of offsets as "up to N records", because it may include transaction markers and offsets removed
/// by compaction.
pub(super) fn at_most(v: &Reader, offsets: i64) -> String {
    let records = v.counted(offsets, "record", "条记录");
    if offsets == 1 { records } else { tr!(v, "up to {records}", "最多 {records}") }
}

/// Explains a group's lag. It covers, in this order, any deleted records, any uncertainty in the measurement, the
/// cause, and a share group's delayed records and recent events.
pub fn why(v: &Reader, lag: &GroupLag) -> String {
    let sentences = [
        lag.loss.as_ref().map(|it| loss(v, it)),
        lag.deleted_on_request.as_ref().map(|it| requested_deletion(v, it)),
        lag.doubt.as_ref().map(|it| doubt(v, it)),
    ];
    let sentences = sentences.into_iter().flatten().chain(Some(reason(v, lag)).filter(|text| !text.is_empty()));
    let delayed = lag.delayed.map(|records| v.counted(records, "record is|records are", "条记录"));
    let delayed = delayed.map(|records| tr!(v, "{records} not due yet.", "{records}尚未到期。"));
    let events = lag.queue.iter().flat_map(|queue| queue.events(&lag.reason)).map(|it| event(v, it));
    let recent = v.span_words(RECENT_MS);
    let rebalances = lag.recent_rebalances.map(|count| {
        tr!(v, "The group has rebalanced {count} times in the last {recent}.", "最近 {recent}内再均衡了 {count} 次。")
    });
    sentences.chain(rebalances).chain(delayed).chain(events).collect::<Vec<_>>().join(v.t(" ", ""))
}

fn event(v: &Reader, event: QueueEvent) -> String {
    let records = |count: i64| v.counted(count, "record was|records were", "条记录");
    match event {
        QueueEvent::Lost(count) => {
            let records = records(count);
            tr!(v, "In the last hour, {records} deleted unfinished.", "最近一小时有 {records}在处理完之前被删除。")
        }
        QueueEvent::Dropped(count) => {
            let records = records(count);
            tr!(
                v,
                "In the last hour, {records} dropped without a dead letter.",
                "最近一小时有 {records}被丢弃，且没有死信。"
            )
        }
        QueueEvent::Letters(count) => {
            let letters = v.counted(count, "dead letter was|dead letters were", "条死信");
            tr!(v, "In the last 10 minutes, {letters} written.", "最近 10 分钟写入了 {letters}。")
        }
        QueueEvent::Expired(count) => {
            let locks = v.counted(count, "lock", "个记录锁");
            tr!(v, "In the last 10 minutes, {locks} expired.", "最近 10 分钟有 {locks}过期。")
        }
        QueueEvent::Retried(count) => {
            let records = records(count);
            tr!(v, "In the last 10 minutes, {records} retried.", "最近 10 分钟有 {records}被重试。")
        }
    }
}

fn loss(v: &Reader, loss: &RecordLoss) -> String {
    let records = at_most(v, loss.records);
    let topic = topic_of(v, loss);
    tr!(
        v,
        "Retention or a deletion removed {records} of {topic} before the group committed them.",
        "{topic} 的 {records}在该组提交之前，已因保留期限或删除操作被移除。"
    )
}

fn requested_deletion(v: &Reader, deleted: &RecordLoss) -> String {
    let records = at_most(v, deleted.records);
    let topic = topic_of(v, deleted);
    tr!(
        v,
        "A request to delete records removed {records} of {topic} before the group read them.",
        "{topic} 的 {records}在该组读取之前已按请求删除。"
    )
}

fn topic_of(v: &Reader, loss: &RecordLoss) -> String {
    loss.topic.as_deref().map_or_else(|| v.t("several topics", "多个主题").to_owned(), ui::plain)
}

fn doubt(v: &Reader, doubt: &LagDoubt) -> String {
    let topic = ui::plain(&doubt.topic);
    let partition = doubt.partition;
    match doubt.cause {
        DoubtCause::Uncommitted { records } => {
            let records = v.counted(records, "record", "条记录");
            tr!(
                v,
                "Partition {partition} of {topic} has {records} and no commit. The lag counts all records of such partitions.",
                "{topic} 的分区 {partition} 有 {records}但尚无提交。此类分区的全部记录都计入积压。"
            )
        }
        DoubtCause::ClockAhead { ahead_ms } => {
            let span = v.span_words(ahead_ms);
            tr!(
                v,
                "The next record in partition {partition} of {topic} is dated {span} ahead, so its age is unknown; check the \
                 producer's clock.",
                "{topic} 分区 {partition} 的下一条记录的时间戳超前 {span}，无法得知它等待了多久，请检查生产者的时钟。"
            )
        }
        DoubtCause::BeyondEnd { committed, log_end } => tr!(
            v,
            "Its offset {committed} in partition {partition} of {topic} lies beyond the log's end, {log_end}.",
            "它在 {topic} 分区 {partition} 的位移 {committed} 超出了日志末尾 {log_end}。"
        ),
        DoubtCause::Undated => tr!(
            v,
            "The next record in partition {partition} of {topic} has no known time.",
            "{topic} 分区 {partition} 的下一条记录没有可用的时间戳。"
        ),
    }
}

fn standalone(v: &Reader, committed_at_ms: Option<i64>, observed_ms: i64) -> String {
    if let Some(at_ms) = committed_at_ms {
        let time = v.time_text(at_ms);
        return tr!(
            v,
            "Its offsets advance without members, as with assign() in Flink; the last commit was seen at {time}.",
            "它没有成员，但位移在前进，如同 Flink 使用 assign() 时那样；最近一次提交出现在 {time}。"
        );
    }
    let span = v.span_words(observed_ms.max(1000));
    tr!(
        v,
        "It has no members, and no offset has advanced within {span}. Consumers that use assign() are not group members.",
        "它没有成员，{span}内也没有位移前进。使用 assign() 的消费者不算成员。"
    )
}

fn reason(v: &Reader, lag: &GroupLag) -> String {
    let topic = ui::plain(lag.topic.as_deref().unwrap_or_default());
    match &lag.reason {
        LagReason::CaughtUp if lag.delayed.is_some() => String::new(),
        LagReason::NoCommits if lag.is_share => {
            v.t("The first fetch of a member sets it.", "成员首次拉取时会确定起始位移。").to_owned()
        }
        LagReason::Reading if lag.is_share => {
            v.t("This lag is normal between delivery and acknowledgement.", "这是投递与确认之间的正常积压。").to_owned()
        }
        LagReason::Stalled { partition, observed_ms } if lag.is_share => {
            let span = v.span_words(*observed_ms);
            tr!(
                v,
                "No record of {topic}:{partition} was finished within {span}.",
                "{span}内 {topic}:{partition} 没有记录处理完毕。"
            )
        }
        LagReason::Stalled { partition, observed_ms } => {
            let span = v.span_words(*observed_ms);
            tr!(
                v,
                "The offset of {topic}:{partition} has not advanced within {span}.",
                "{span}内 {topic}:{partition} 的位移没有前进。"
            )
        }
        LagReason::NotReady => v
            .t(
                "A topic is missing or has the wrong number of partitions, so no member has a task.",
                "有主题不存在或分区数不符，因此没有成员分到任务。",
            )
            .to_owned(),
        LagReason::CaughtUp if lag.deleted_on_request.is_none() => {
            v.t("No record in the log is unread.", "日志中没有未读记录。").to_owned()
        }
        LagReason::BeyondEnd => v.t("The group may skip the next records.", "该组可能会跳过接下来的记录。").to_owned(),
        LagReason::CaughtUp | LagReason::Lost => v.t("No other record is unread.", "没有其他未读记录。").to_owned(),
        LagReason::Standalone { committed_at_ms, observed_ms } => standalone(v, *committed_at_ms, *observed_ms),
        LagReason::NoCommits => v.t("Without a commit, the lag is unknown.", "尚无提交，无法得知积压。").to_owned(),
        LagReason::Reading => v.t("This lag is normal between two commits.", "这是两次提交之间的正常积压。").to_owned(),
        LagReason::Unavailable { partition, error } if error == NO_LEADER => tr!(
            v,
            "Partition {partition} of {topic} has no leader that responds.",
            "{topic} 的分区 {partition} 没有可响应的 leader。"
        ),
        LagReason::Unavailable { partition, error } if error == UNCONFIRMED_END => tr!(
            v,
            "The end of partition {partition} of {topic} is unknown until enough replicas are in sync with its new leader.",
            "在足够多的副本与新 Leader 同步之前，{topic} 分区 {partition} 的末尾位置未知。"
        ),
        LagReason::Unavailable { partition, error } => {
            tr!(
                v,
                "Partition {partition} of {topic} cannot be read ({error}).",
                "{topic} 的分区 {partition} 无法读取（{error}）。"
            )
        }
        LagReason::NoMembers { since_ms: Some(since) } => {
            let since = v.time_text(*since);
            tr!(
                v,
                "The group has had no member to read {topic} since {since}.",
                "自 {since} 起，组内没有成员读取 {topic}。"
            )
        }
        LagReason::NoMembers { since_ms: None } => {
            tr!(v, "The group has no member to read {topic}.", "组内没有成员读取 {topic}。")
        }
        LagReason::Rebalancing { since_ms: Some(since) } => {
            let since = v.time_text(*since);
            tr!(
                v,
                "The members have waited for their partitions since {since}.",
                "成员自 {since} 起一直在等待分区分配。"
            )
        }
        LagReason::Rebalancing { since_ms: None } => {
            v.t("The members wait for their partitions.", "成员正在等待分区分配。").to_owned()
        }
        LagReason::Unassigned => {
            tr!(
                v,
                "The group has offsets of {topic}, but no member reads there.",
                "该组有 {topic} 的位移，但没有成员在读取。"
            )
        }
        LagReason::OpenTransaction(open) => {
            let id = open.producer_id;
            let offset = v.number(open.first_offset);
            let owner = open.transactional_id.as_deref().map(ui::plain);
            let owner = owner.unwrap_or_else(|| tr!(v, "producer {id}", "生产者 {id}"));
            let age = open.started_ms.map(|started| v.span_words(v.now_ms - started));
            let age = age.map(|age| tr!(v, ", open for {age}", "（已持续 {age}）")).unwrap_or_default();
            tr!(
                v,
                "With read_committed, the group stops at offset {offset} of {topic}, where a transaction of {owner} begins{age}.",
                "使用 read_committed 时，该组停在 {topic} 的位移 {offset}，{owner} 的事务从此处开始{age}。"
            )
        }
        LagReason::Held { records } => {
            let records = v.counted(*records, "record is|records are", "条记录");
            tr!(v, "{records} held until dead letters can be written.", "{records}被保留，直到死信可以写入。")
        }
        LagReason::LocksExpire { locks } => event(v, QueueEvent::Expired(*locks)),
        LagReason::Redelivered { records } => {
            let records = v.counted(*records, "record", "条记录");
            tr!(
                v,
                "The members have failed at {records}, which the group delivers again.",
                "成员处理 {records}失败，该组会再次投递。"
            )
        }
        _ => speed(v, &lag.reason),
    }
}

/// Explains the causes of lag that concern the members' speed. Returns an empty string for any other cause.
fn speed(v: &Reader, reason: &LagReason) -> String {
    let records = |rate: &u64| v.counted(*rate, "record", "条记录");
    match reason {
        LagReason::OneMember { member, partitions, rate, others_rate } => {
            let member = ui::plain(member);
            let partitions = v.counted(*partitions, "partition", "个分区");
            let rates = rate.zip(*others_rate).map(|(rate, others)| {
                let rate = records(&rate);
                let others = v.number(others);
                tr!(
                    v,
                    " It handles {rate} a second, and the others {others} each.",
                    "它每秒处理 {rate}，其他成员各 {others} 条。"
                )
            });
            let lead = tr!(
                v,
                "{member} has {partitions}, and is much further behind than every other member.",
                "{member} 负责 {partitions}，比其他所有成员都落后得多。"
            );
            lead + &rates.unwrap_or_default()
        }
        LagReason::TooSlow { read_rate, write_rate } => {
            let read = records(read_rate);
            let written = v.number(*write_rate);
            tr!(
                v,
                "The members read {read} a second; producers write {written}.",
                "成员每秒读取 {read}，生产者每秒写入 {written} 条。"
            )
        }
        LagReason::CatchingUp { remaining_ms } => {
            let span = v.span_words(*remaining_ms);
            tr!(v, "At the present rates, the group catches up in about {span}.", "按当前速率，约 {span}后追上。")
        }
        LagReason::Behind { partitions, of } => {
            let late = v.number(*partitions);
            let all = v.counted(*of, "partition", "个分区");
            tr!(
                v,
                "The members are behind on {late} of {all}, and none stands out.",
                "{all}中有 {late} 个落后，没有哪个成员特别突出。"
            )
        }
        _ => String::new(),
    }
}

/// Returns the recommended action for the cause of a group's lag, and an explanation. Returns `None` if there is
/// nothing to recommend.
pub(super) fn remedy(v: &Reader, lag: &GroupLag) -> Option<(&'static str, &'static str)> {
    Some(match lag.reason {
        LagReason::NoMembers { .. } if lag.is_share => v.t(
            ("Start the consumers", "They receive all records that the group has not finished."),
            ("启动消费者", "它们会收到该组尚未处理完的所有记录。"),
        ),
        LagReason::TooSlow { .. } | LagReason::Behind { .. } if lag.is_share => v.t(
            ("Add consumers, or make them faster", "A share group can use more members than partitions."),
            ("增加消费者，或提高其速度", "共享组的成员数可以多于分区数。"),
        ),
        LagReason::Held { .. } => v.t(
            (
                "Let the brokers write the dead letters",
                "The overview and odradek status name the cause and its remedy.",
            ),
            ("让 Broker 能够写入死信", "概览页和 odradek status 会给出原因和处理方法。"),
        ),
        LagReason::LocksExpire { .. } => v.t(
            (
                "Raise share.record.lock.duration.ms, or renew the locks",
                "Members that fetch fewer records at once also finish sooner.",
            ),
            ("调高 share.record.lock.duration.ms，或为记录锁续期", "成员每次拉取更少的记录也能更快完成。"),
        ),
        LagReason::Redelivered { .. } => v.t(
            (
                "Read the members' logs for their failures",
                "With odradek.share.retry.backoff.ms, an outage does not use up the deliveries.",
            ),
            ("查看成员的日志，找出失败原因", "设置 odradek.share.retry.backoff.ms 后，短暂故障不会耗尽投递次数。"),
        ),
        LagReason::NotReady => v.t(
            (
                "Check the source topics",
                "Each must exist, and joined ones need equal partitions. The application's log names the topic.",
            ),
            ("检查源主题", "每个源主题都必须存在，相互连接的主题分区数必须相同。应用的日志会指出是哪个主题。"),
        ),
        LagReason::CaughtUp | LagReason::NoCommits | LagReason::Reading | LagReason::CatchingUp { .. } => return None,
        LagReason::Unavailable { .. } => v.t(
            ("Bring back a broker of that partition", "The group continues by itself once the partition can be read."),
            ("恢复该分区所在的 broker", "分区恢复可读之后，该组会自行继续。"),
        ),
        // Lost records get their own entry on the group's page.
        LagReason::Lost | LagReason::BeyondEnd => return None,
        LagReason::Uncommitted => v.t(
            (
                "Check the member of that partition",
                "It may fail at its first record. A member that started at the end commits with the next record.",
            ),
            ("检查该分区的成员", "它可能卡在第一条记录上。从末端开始读取的成员会在下一条记录到来后提交。"),
        ),
        LagReason::Standalone { committed_at_ms: Some(_), .. } => v.t(
            (
                "Check the speed of the job that commits here",
                "Flink commits at each checkpoint, so a lag up to that interval is normal.",
            ),
            ("检查在此提交位移的作业的速度", "Flink 在每个检查点提交，因此不超过该间隔的积压是正常的。"),
        ),
        LagReason::Standalone { .. } => v.t(
            (
                "Check whether the job of this group runs",
                "A job that uses assign() shows here only by its commits; Flink commits at each checkpoint.",
            ),
            ("检查该组的作业是否在运行", "使用 assign() 的作业只能通过提交被观察到；Flink 在每个检查点提交。"),
        ),
        LagReason::NoMembers { .. } => v.t(
            (
                "Start the consumers, unless they use assign()",
                "They continue at the committed offsets. Consumers that use assign() show here with their next commit.",
            ),
            (
                "启动消费者，除非它们使用 assign()",
                "它们会从已提交的位移继续。使用 assign() 的消费者会在下次提交后显示在这里。",
            ),
        ),
        LagReason::Rebalancing { .. } => v.t(
            ("Find the member that has not rejoined", "The group waits for it for up to max.poll.interval.ms."),
            ("找出尚未重新加入的成员", "该组最多等待它 max.poll.interval.ms。"),
        ),
        LagReason::Unassigned => v.t(
            (
                "Delete the offsets of that topic",
                "If the group no longer reads it, they only make the group appear to lag.",
            ),
            ("删除该主题的位移", "如果该组已不再读取它，这些位移只会让该组显得落后。"),
        ),
        LagReason::OpenTransaction(_) => v.t(
            ("Check the producer of the transaction", "Consumers with read_committed wait until it commits or aborts."),
            ("检查该事务的生产者", "只读已提交记录的消费者会一直等到事务提交或中止。"),
        ),
        LagReason::OneMember { partitions: 1, .. } => v.t(
            ("Check that member, and the traffic of its partition", "Only one member at a time reads a partition."),
            ("检查该成员及其分区的流量", "一个分区同一时间只由一个成员读取。"),
        ),
        LagReason::OneMember { .. } => v.t(
            ("Check that member, or add consumers", "A further member can take over some of its partitions."),
            ("检查该成员，或增加消费者", "新增的成员可以接管它的部分分区。"),
        ),
        LagReason::Stalled { .. } => v.t(
            (
                "Read the members' logs",
                "Its reader may commit rarely, read other partitions first, or be stuck. Each offset below links to the next record.",
            ),
            ("查看成员的日志", "其读取者可能很少提交、先读其他分区，或卡住了。下方的每个位移都链接到下一条记录。"),
        ),
        LagReason::TooSlow { .. } | LagReason::Behind { .. } => v.t(
            ("Add consumers, or make them faster", "A group can use up to one member for each partition."),
            ("增加消费者，或提高其速度", "每个分区最多可由一个成员读取。"),
        ),
    })
}

#[cfg(test)]
mod tests {
    use odradek_operations::insight::lag::OpenTransaction;

    use super::*;

    #[test]
    fn each_cause_is_named_with_its_facts_in_both_languages() {
        let open = OpenTransaction {
            transactional_id: Some("pay-3".to_owned()),
            producer_id: 1,
            first_offset: 7,
            started_ms: Some(0),
            reached_from: 7,
        };
        let member = "billing-7".to_owned();
        for (reason, english, chinese, fact) in [
            (LagReason::NoMembers { since_ms: Some(0) }, "it has no members", "没有成员", "orders"),
            (
                LagReason::OneMember { member, partitions: 2, rate: Some(310), others_rate: Some(2_900) },
                "of one member",
                "一个成员",
                "2,900",
            ),
            (LagReason::Stalled { partition: 2, observed_ms: 10_000 }, "not advanced", "没有前进", "orders:2"),
            (LagReason::OpenTransaction(open), "an open transaction", "事务", "pay-3"),
            (
                LagReason::Unavailable { partition: 41, error: "LEADER_NOT_AVAILABLE".to_owned() },
                "no leader",
                "没有 leader",
                "41",
            ),
        ] {
            let group = "billing".to_owned();
            let topic = Some("orders".to_owned());
            let lag = GroupLag {
                group,
                members: 2,
                lag: Some(5),
                lag_ms: Some(840_000),
                topic,
                reason,
                ..Default::default()
            };
            for (language, start, cause) in
                [(Language::English, "is 14 minutes behind", english), (Language::Chinese, "落后 14", chinese)]
            {
                let reader = Reader::fixed(language, 60_000);
                let headline = predicate(&reader, &lag);
                let why = why(&reader, &lag);
                assert!(headline.starts_with(start) && headline.contains(cause), "{headline}");
                assert!(why.contains(fact), "{why}");
            }
        }
    }
}
