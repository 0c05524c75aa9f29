//! The dead letters of a share group, and their replay.
//!
//! A replay's plan fixes the offset ranges of the dead letters, so it never replays one that arrived after the preview.

use odradek_client::kafka::bounds::{LEADER_CHANGE_TIMEOUT, check_gaps};
use odradek_client::kafka::consumer::Consumer;
use odradek_client::kafka::{Isolation, TopicClient};
use odradek_client::text::some_of;
use odradek_common::Uuid;
use odradek_common::dead_letters::{DeadLetterCause, GROUP_TOPIC_CONFIG, TransactionOutcome};
use odradek_operations::dead_letters::{
    self, DeadLetter, LetterOriginal, LetterRange, LetterReader, LetterReplay, ReplayOptions, ReplayReport,
};

use super::group_name;
use super::queue::{cell, record_link};
use crate::prelude::*;

const SHOWN: usize = 10;
/// How many of the dead-letter topic's latest offsets the page searches for the group's dead letters. They are divided
/// among the non-empty partitions, but each gets at least `SHOWN`.
const SEARCHED: i64 = 100;
/// The maximum number of offsets of the dead-letter topic, which may hold other groups' dead letters too, that a replay
/// from the console covers. A larger replay needs the command line, where it can be rate-limited and interrupted.
const REPLAYED_MAX: i64 = 10_000;

/// A group's dead-letter topic, with the readable offsets of its non-empty partitions.
struct LetterTopic {
    topic: TopicClient,
    ranges: Vec<LetterRange>,
    /// The error that names the partitions which cannot be read.
    gap: Option<ClientError>,
}

/// A group's latest dead letters with their original records, newest first.
struct NewestLetters {
    letters: Vec<(DeadLetter, LetterOriginal)>,
    has_more: bool,
    gap: Option<ClientError>,
}

/// Returns `None` if the group has no dead-letter topic.
async fn open(client: &Client, group: &str) -> Result<Option<LetterTopic>, ClientError> {
    let Some(name) = dead_letters::topic_of_group(client, group).await? else { return Ok(None) };
    let mut topic = client.topic(&name).await?;
    let partitions = topic.select_partitions(&[])?;
    let bounds = topic.bounds(Isolation::ReadCommitted, &partitions, LEADER_CHANGE_TIMEOUT).await?;
    let ranges = bounds.logs.iter().map(|(index, log)| LetterRange { partition: *index, offsets: log.start..log.end });
    let ranges = ranges.filter(|range| !range.offsets.is_empty()).collect();
    Ok(Some(LetterTopic { topic, ranges, gap: check_gaps(&name, &bounds.gaps).err() }))
}

/// Returns `None` if the group has no dead-letter topic.
async fn newest(v: &Visit, group: &str) -> Result<Option<NewestLetters>, ClientError> {
    let client = v.cluster().await?;
    let Some(LetterTopic { topic, ranges: all, gap }) = open(&client, group).await? else { return Ok(None) };
    let each = (SEARCHED / all.len().max(1) as i64).max(SHOWN as i64);
    let last = all.iter().map(|range| LetterRange {
        offsets: range.offsets.start.max(range.offsets.end - each)..range.offsets.end,
        ..*range
    });
    let last = Vec::from_iter(last);
    let mut has_more = last != all;
    let mut reader = LetterReader::new(&client, group, Consumer::new(topic, Isolation::ReadCommitted), last);
    let mut letters = Vec::new();
    while let Some(found) = reader.next().await? {
        letters.push(found);
        letters.sort_by_key(|(letter, _)| std::cmp::Reverse((letter.record.timestamp, letter.record.offset)));
        has_more |= letters.len() > SHOWN;
        letters.truncate(SHOWN);
    }
    Ok(Some(NewestLetters { letters, has_more, gap }))
}

pub async fn section(v: &Visit, group: &str) -> Html {
    let title = v.t("Dead letters", "死信");
    let NewestLetters { letters, has_more, gap } = match newest(v, group).await {
        Ok(Some(found)) => found,
        Ok(None) => {
            let text = v.t(
                "The group drops records that are rejected or reach the delivery limit. This config keeps them: ",
                "该组会丢弃它放弃的记录。此配置可保留它们：",
            );
            return ui::section(title, "", html! { p .soft { (text) code { (GROUP_TOPIC_CONFIG) } } });
        }
        Err(error) => return ui::section(title, "", html! { p .soft { (ui::message(&error.message)) } }),
    };

    let replay = Url::new(ReplayLetters::PATH).with("name", group);
    let value = |original: &LetterOriginal| match original.record() {
        Some(record) => cell(record.value.as_deref()),
        None if matches!(original, LetterOriginal::Unreadable(_)) => {
            html! { span .bad { (v.t("its partition cannot be read", "其分区无法读取")) } }
        }
        None => html! { span .soft { (v.t("deleted", "已删除")) } },
    };
    let table = Table::new(v, title, &letters)
        .text(v.t("Letter", "死信"), |(letter, _)| letter.name())
        .text(v.t("Written", "写入时间"), |(letter, _)| v.time(letter.record.timestamp.0))
        .text(v.t("Record", "记录"), |(DeadLetter { origin, .. }, _)| {
            record_link(&origin.topic, origin.partition, origin.offset)
        })
        .text(v.t("Cause", "原因"), |(letter, _)| cause(v, letter))
        .prose(v.t("Value", "值"), |(_, original)| value(original))
        .text(v.t("Action", "操作"), |(letter, _)| {
            ui::action(v, &replay.clone().with("letter", letter.name()), v.t("Replay…", "重放…"))
        })
        .prefix("letters")
        .empty(v.t("Found no dead letter.", "没有找到死信。"))
        .render();

    let command = v.console.command_on(&["dlq", "list"], &[group], &[]);
    let body = html! {
        @if let Some(gap) = &gap { (ui::notice(Tone::Bad, ui::message(&gap.message))) }
        (table)
        @if has_more { p .soft { (v.t("These are the newest. All of them: ", "以上是最新的死信。查看全部：")) code { (command) } } }
    };
    let all =
        html! { @if has_more || !letters.is_empty() { (ui::action(v, &replay, v.t("Replay all…", "全部重放…"))) } };
    ui::section(title, all, body)
}

fn cause(v: &Visit, letter: &DeadLetter) -> Html {
    let message = letter.message.as_deref().unwrap_or_default();
    html! {
        @match DeadLetterCause::of_message(message) {
            Some(DeadLetterCause::Rejected) => (v.t("rejected", "被拒绝")),
            Some(DeadLetterCause::DeliveryLimit) => (v.t("delivery limit", "达到投递上限")),
            None => (ui::text(message)),
        }
        @if letter.transaction == Some(TransactionOutcome::Aborted) { " " (ui::tag(Tone::Plain, v.t("aborted", "事务已中止"))) }
    }
}

pub struct ReplayLetters;

#[derive(Clone, Debug)]
pub struct ReplayPlan {
    group: String,
    topic: String,
    topic_id: Uuid,
    ranges: Vec<LetterRange>,
}

impl ReplayPlan {
    /// Replays the dead letters, as a dry run unless `execute` is set. The inner result reports an error partway
    /// through, and comes with the progress made until then.
    async fn run(
        &self,
        client: &Client,
        execute: bool,
    ) -> Result<(LetterReplay, Result<(), ClientError>), ClientError> {
        let consumer = Consumer::new(client.topic(&self.topic).await?, Isolation::ReadCommitted);
        consumer.check_topic(self.topic_id)?;
        let mut reader = LetterReader::new(client, &self.group, consumer, self.ranges.clone());
        let mut replay = LetterReplay::new(client, ReplayOptions { execute, ..Default::default() }).await?;
        let added = async {
            while let Some((letter, original)) = reader.next().await? {
                replay.add(&letter, &original).await?;
            }
            Ok(())
        };
        let added = added.await;
        let outcome = replay.confirm().await.and(added);
        Ok((replay, outcome))
    }

    /// Returns the offset ranges that `report` has not yet covered, in the command line's `PARTITION:FIRST-LAST`
    /// syntax.
    fn rest(&self, report: &ReplayReport) -> Vec<String> {
        let rest = self.ranges.iter().filter_map(|LetterRange { partition, offsets }| {
            let first = *report.positions.get(partition).unwrap_or(&offsets.start);
            (first < offsets.end).then(|| format!("{partition}:{first}-{}", offsets.end - 1))
        });
        rest.collect()
    }
}

impl Action for ReplayLetters {
    const PATH: &str = "/groups/replay";
    const NAME: &str = "group.replay_letters";
    type Plan = ReplayPlan;

    async fn preview(v: &Visit) -> PageResult<Preview<ReplayPlan>> {
        let group = group_name(v)?;
        let client = v.cluster().await?;
        let no_topic = || PageError::not_found(v.t("The group has no dead-letter topic.", "该组没有死信主题。"));
        let LetterTopic { topic, mut ranges, gap } = open(&client, group).await?.ok_or_else(no_topic)?;
        gap.map_or(Ok(()), Err)?;
        if v.has("letter") {
            let named = v
                .param("letter")
                .split_once(':')
                .and_then(|(index, offset)| index.parse().ok().zip(offset.parse().ok()));
            let exists = |(index, offset): &(i32, i64)| {
                ranges.iter().any(|it| it.partition == *index && it.offsets.contains(offset))
            };
            let (partition, offset) = named
                .filter(exists)
                .ok_or_else(|| PageError::not_found(v.t("There is no such dead letter.", "该死信不存在。")))?;
            ranges = vec![LetterRange { partition, offsets: offset..offset + 1 }];
        }

        let plan = ReplayPlan { group: group.to_owned(), topic: topic.topic.clone(), topic_id: topic.topic_id, ranges };
        let letters = plan.rest(&ReplayReport::default());
        let names = Vec::from_iter([group].into_iter().chain(letters.iter().map(String::as_str)));
        let shown = ui::name(group);
        let headline = say!(v, { "Replay dead letters of " (shown) }, { "重放 " (shown) " 的死信" });
        let preview = Preview::new(
            plan.clone(),
            headline,
            format!("group {group}: {} {}", plan.topic, letters.join(" ")),
        )
        .command(v.console.command_on(&["dlq", "replay"], &names, &["--execute"]))
        .undo(v.t(
            "A replay cannot be undone. The dead letters are not removed, so a second replay writes them again.",
            "重放无法撤销。死信会保留，再次重放会重复写入。",
        ))
        .facts((plan.topic_id, v.param("letter").to_owned()))
        .back(links::group(group));

        if plan.ranges.iter().map(|range| range.offsets.end - range.offsets.start).sum::<i64>() > REPLAYED_MAX {
            let limit = v.number(REPLAYED_MAX);
            return Ok(preview.refuse(tr!(
                v,
                "The topic has more than {limit} letters. Use the command line.",
                "该主题的死信超过 {limit} 条。请使用命令行。"
            )));
        }

        let (replay, outcome) = plan.run(&client, false).await?;
        outcome?;
        let warnings = replay.warnings.iter().map(|text| ActionEffect::warn(v.t("warning", "警告"), ui::message(text)));
        let records = v.counted(replay.confirmed.records(), "record", "条记录");
        let preview = preview.effects(effects(v, &replay.confirmed)).effects(warnings).button(tr!(
            v,
            "Replay {records}",
            "重放 {records}"
        ));
        Ok(if replay.confirmed.records() == 0 {
            preview.refuse(v.t("There is no record to replay.", "没有可重放的记录。"))
        } else {
            preview
        })
    }

    async fn apply(v: &Visit, plan: ReplayPlan) -> PageResult<Done> {
        let (replay, outcome) = plan.run(&v.cluster().await?, true).await?;
        let records = v.counted(replay.confirmed.records(), "record", "条记录");
        let done = Done::new(links::group(&plan.group), tr!(v, "Replayed {records}.", "已重放 {records}。"));
        let rest = plan.rest(&replay.confirmed).join(" ");
        Ok(match outcome {
            Ok(()) => done,
            Err(error) => done.partly(tr!(v, "{error}. These letters are left: {rest}", "{error}。剩余的死信：{rest}")),
        })
    }
}

fn effects(v: &Visit, report: &ReplayReport) -> Vec<ActionEffect> {
    let appended = report.topics.iter().map(|(topic, volume)| {
        let records = v.counted(volume.records, "record", "条记录");
        let topic = ui::topic(topic);
        let text = say!(v, { b { "Appends " (records) " to " (topic) } }, { b { "向 " (topic) " 追加 " (records) } });
        let note = v.t("Every group that reads the topic receives them.", "读取该主题的所有消费组都会收到它们。");
        ActionEffect::warn(v.t("records", "记录"), text).note(note)
    });

    let reasons = [
        (report.repeated, v.t("an earlier letter has the same record", "更早的死信包含同一条记录"), &[][..]),
        (report.aborted, v.t("the record's transaction was aborted", "记录所在的事务已中止"), &[]),
        (report.deleted, v.t("the record is deleted, and was not copied", "记录已删除，且没有副本"), &[]),
        (
            report.undecided.len(),
            v.t("the record's transaction is not known to have ended", "记录所在的事务尚未确定结束"),
            &report.undecided,
        ),
        (
            report.too_large.len(),
            v.t("the record exceeds max.message.bytes", "记录超过 max.message.bytes"),
            &report.too_large,
        ),
    ];
    let left_out = reasons.into_iter().filter(|(count, ..)| *count > 0).map(|(count, reason, names)| {
        let letters = v.counted(count, "letter", "条死信");
        let effect = ActionEffect::plain(
            v.t("left out", "跳过"),
            tr!(v, "{letters}, because {reason}.", "{letters}，因为{reason}。"),
        );
        if names.is_empty() { effect } else { effect.note(some_of(names)) }
    });
    appended.chain(left_out).collect()
}
