//! The actions that delete topics, or all records of one topic.

use odradek_client::kafka::leaders::LATEST;
use odradek_client::text::names::is_pattern;
use odradek_operations::cluster::record_loss::RecordLoss;
use odradek_operations::cluster::topics::changes::{delete_each, internal_contents};
use odradek_operations::cluster::topics::logs;
use odradek_proto::admin::{DeleteTopicRequest, DeletedRecords};

use super::loss::{self, writers};
use super::selection::{self, TopicSelection};
use crate::prelude::*;

pub struct DeleteTopics;

impl Action for DeleteTopics {
    const PATH: &str = "/topics/delete";
    const NAME: &str = "topic.delete";
    type Plan = Vec<DeleteTopicRequest>;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let typed = selection::typed(v)?;
        let force = !v.param("force").is_empty();
        let chosen = TopicSelection::with_usage(v, &typed).await?;
        let names = chosen.names();
        let loss = RecordLoss::of_topics(&chosen.client, &names).await;
        let internal = names.iter().find(|name| internal_contents(name).is_some());

        let flags = [(typed.iter().any(|text| is_pattern(text)), "--execute"), (force, "--force")];
        let flags: Vec<&str> = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        let label = chosen.label(v);
        let count = v.counted(names.len(), "topic", "个主题");
        let request = |(name, topic_id)| DeleteTopicRequest { name, topic_id, force, ..Default::default() };
        let plan = Vec::from_iter(chosen.identities().into_iter().map(request));
        let audit = Vec::from_iter(plan.iter().map(|one| format!("{} ({})", one.name, one.topic_id))).join(", ");

        let consequence = v.t(
            "Their writes fail, or create the topic again if auto.create.topics.enable is set.",
            "它们的写入会失败；若启用了 auto.create.topics.enable，则会重新创建主题。",
        );
        let preview = Preview::new(plan, say!(v, { "Delete "(label) }, { "删除 "(label) }), format!("delete {audit}"))
            .effects(internal.map(|name| internal_effect(v, name)))
            .effects((names.len() > 1).then(|| {
                ActionEffect::plain(v.t("topics", "主题"), ui::some_of(v, names.iter().map(|name| ui::topic(name))))
            }))
            .effects(loss::effects(v, &loss, false))
            .effects(writers(v, &chosen.topics, consequence))
            .effects(readers(v, &chosen))
            .undo(match internal {
                Some(_) => v.t("An internal topic cannot be restored.", "内部主题无法恢复。"),
                None => v.t(
                    "Only Odradek keeps deleted topics, by default for a day or until a disk needs the space. Topics, \
                     Restorable topics brings one back, and so does odradek topic undelete.",
                    "只有 Odradek 会保留已删除的主题：默认保留一天，磁盘空间不足时会提前清除。\
                     可在“主题”页的“可恢复的主题”中恢复，或使用 odradek topic undelete。",
                ),
            })
            .command(v.console.command_on(&["topic", "delete"], &typed, &flags))
            .facts(chosen.identities())
            .destructive(chosen.confirmation())
            .button(tr!(v, "Delete {count}", "删除 {count}"))
            .back(chosen.home());

        Ok(match internal {
            Some(_) if !force => preview.refuse(html! {
                (v.t("The cluster keeps its own state in this topic. ", "集群把自身状态保存在此主题中。"))
                a href=(v.url().with("force", "yes")) { (v.t("Delete it anyway…", "仍要删除…")) }
            }),
            _ => preview,
        })
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        let all = plan.len();
        let (gone, outcome) = delete_each(&mut v.cluster().await?.admin()?, plan).await;
        v.console.watcher.refresh().await;
        let label = selection::label(v, &Vec::from_iter(gone.iter().cloned()));
        let done = Done::new(links::topics(), say!(v, { "Deleted " (label) "." }, { "已删除 " (label) "。" }));
        match outcome {
            Ok(()) => Ok(done),
            Err(error) if gone.is_empty() => Err(error.into()),
            Err(error) => Ok(done.partly(format!("{} of {all} remain: {error}", all - gone.len()))),
        }
    }
}

/// Returns the warning for a change that can destroy the state stored in an internal topic.
pub fn internal_effect(v: &Reader, topic: &str) -> ActionEffect {
    let name = ui::name(topic);
    let contents = internal_contents(topic).unwrap_or_default();
    let text = say!(v,
        { b { (name) " is an internal topic, and this can lose " (contents) } },
        { b { (name) " 是内部主题，此操作可能丢失其中所有消费组或事务的状态" } });
    ActionEffect::bad(v.t("internal", "内部"), text)
}

fn readers(v: &Reader, chosen: &TopicSelection) -> Option<ActionEffect> {
    let groups = std::collections::BTreeSet::from_iter(chosen.topics.iter().flat_map(|topic| &topic.groups));
    let names = ui::some_of(v, groups.iter().map(|group| ui::group(group)));
    let text = say!(v, { "The committed offsets of " (names) " are deleted too, and return only with a restored topic." }, { (names) " 已提交的位移也会被删除，只有恢复主题才能找回。" });
    (!groups.is_empty()).then(|| ActionEffect::warn(v.t("groups", "消费组"), text))
}

pub struct EmptyTopic;

impl Action for EmptyTopic {
    const PATH: &str = "/topics/empty";
    const NAME: &str = "topic.empty";
    /// The topic's name, and the end offsets that the preview found. Records produced after the preview are not
    /// deleted.
    type Plan = (String, Vec<DeletedRecords>);

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let mut chosen = TopicSelection::with_usage(v, &[v.required("name")?]).await?;
        let topic = chosen.only(v)?;
        let ends = (0..topic.partitions.len() as i32).map(|index| (index, LATEST));
        let planned = logs::plan_deletion(&mut chosen.brokers, &topic.name, ends).await?;
        let refusal = planned.iter().find(|one| !one.error.is_empty()).map(|one| one.message.clone());
        let loss = RecordLoss::of_topics(&chosen.client, &chosen.names()).await;
        let records: i64 = planned.iter().map(|one| one.log_start - one.old_log_start).sum();

        let name = ui::name(&topic.name);
        let audit = format!("delete up to {records} records of {} ({})", topic.name, topic.id);
        let consequence = v.t("Records that arrive after this preview stay.", "此预览之后写入的记录会保留。");
        let preview =
            Preview::new((topic.name.clone(), planned), say!(v, { "Empty "(name) }, { "清空 "(name) }), audit)
                .effects(loss::effects(v, &loss, false))
                .effects(writers(v, &chosen.topics, consequence))
                .effect(
                    Tone::Plain,
                    v.t("stays", "保留"),
                    v.t(
                        "Partitions and configs stay. Offsets continue from the present end.",
                        "分区和配置保留，位移从当前末尾继续。",
                    ),
                )
                .effect(
                    Tone::Plain,
                    v.t("disks", "磁盘"),
                    v.t(
                        "The newest segment of each partition keeps its disk space until it is closed or expires.",
                        "每个分区最新的日志段在关闭或过期之前仍占用磁盘空间。",
                    ),
                )
                .undo(v.t("Deleted records cannot be restored.", "已删除的记录无法恢复。"))
                .command(v.console.command_on(&["records", "delete"], &[&topic.name], &["--before", "latest"]))
                .facts((topic.id, topic.partitions.len()))
                .destructive(&topic.name)
                .button(v.t("Delete all records", "删除所有记录"))
                .back(chosen.home());

        Ok(match refusal {
            Some(message) => preview.refuse(ui::message(message)),
            None if records == 0 => preview.refuse(v.t("The topic is empty already.", "该主题已经是空的。")),
            None => preview,
        })
    }

    async fn apply(v: &Visit, (name, planned): Self::Plan) -> PageResult<Done> {
        let deleted = logs::delete_records(&mut v.cluster().await?.brokers().await?, planned).await?;
        v.console.watcher.refresh().await;
        let (emptied, failed): (Vec<_>, Vec<_>) = deleted.iter().partition(|one| one.error.is_empty());
        let count = v.counted(emptied.len(), "partition", "个分区");
        let done = Done::new(links::topic(&name), tr!(v, "Emptied {count}.", "已清空 {count}。"));
        match failed.first() {
            None => Ok(done),
            Some(first) if emptied.is_empty() => Err(PageError::failed(first.message.clone())),
            Some(first) => {
                Ok(done.partly(format!("{} of {} partitions failed: {}", failed.len(), deleted.len(), first.message)))
            }
        }
    }
}
