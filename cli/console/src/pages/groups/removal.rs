//! The actions that delete a group, delete its offsets for one topic, and remove a member.

use odradek_client::relay::groups::SHARE;
use odradek_operations::backlog::Backlog;
use odradek_operations::cluster::groups::{self, OffsetLoss};
use odradek_operations::insight::lag::{longest_ms, total_records};
use odradek_proto::admin::{
    DeleteOffsetsRequest, DescribeGroupResponse, GroupOffset, RemoveGroupMembersRequest, TopicPartitions,
};

use super::{describe, member_name, queue, reset_config, topics_of};
use crate::prelude::*;

/// Adds to a preview the effect of losing the group's offsets, and the command that exports them beforehand.
fn with_lost_offsets<P>(v: &Visit, mut preview: Preview<P>, group: &DescribeGroupResponse) -> Preview<P> {
    let offsets = &group.offsets;
    let config = reset_config(group.r#type == SHARE);
    let OffsetLoss { partitions: committed, unread } = OffsetLoss::of(offsets);
    if committed == 0 {
        return preview.effect(
            Tone::Plain,
            v.t("offsets", "位移"),
            v.t("No offset is committed.", "没有已提交的位移。"),
        );
    }

    let count = v.counted(committed, "partition", "个分区");
    let lost = tr!(
        v,
        "The group loses its committed offsets in {count}. A consumer then starts where its {config} says.",
        "该组将忘记它在 {count}中的位置。之后消费者的起点由 {config} 决定。"
    );
    preview = preview.effect(Tone::Bad, v.t("offsets", "位移"), lost);

    if let Some(records) = unread.filter(|records| *records > 0) {
        let records = v.counted(records, "unread record", "条未读记录");
        let span = longest_ms(offsets).filter(|age| *age > 0);
        let span = span.map(|age| v.span_words(age)).map(|span| tr!(v, " of the last {span}", "最近 {span}的"));
        let span = span.unwrap_or_default();
        let effect = tr!(
            v,
            "With the default, latest, it skips up to {records}{span}.",
            "若为默认值 latest，最多将跳过{span} {records}。"
        );
        preview = preview.effect(Tone::Warn, v.t("unread", "未读"), effect);
    }

    let export = v.console.command_on(
        &["group", "reset-offsets"],
        &[group.group.as_str()],
        &["--all-topics", "--to-current", "--export"],
    );
    preview.undo(say!(v,
        { "The offsets are not kept. This command prints them as CSV beforehand: " code { (export) } },
        { "位移不会被保留。可先用此命令导出为 CSV：" code { (export) } }))
}

/// Describes the unfinished records that a share group would discard in the topics of `group.offsets`. Returns `None`
/// if there are certainly none, and for other group types.
async fn unfinished(v: &Visit, group: &DescribeGroupResponse) -> PageResult<Option<ActionEffect>> {
    if group.r#type != SHARE {
        return Ok(None);
    }
    let topics = topics_of(group);
    let counts =
        Backlog::count(&v.cluster().await?, &group.group, |at| topics.contains(&at.topic.as_str()).then_some(i64::MAX))
            .await;
    Ok(queue::discarded(v, &group.group, counts))
}

fn positions(offsets: &[GroupOffset]) -> Vec<(String, i32, Option<i64>)> {
    offsets.iter().map(|one| (one.topic.clone(), one.partition, one.committed)).collect()
}

/// Fails with the first error among `outcomes`. Each is a pair of a Kafka error name, which is empty on success, and a
/// message.
fn check<'a>(outcomes: impl IntoIterator<Item = (&'a String, &'a String)>) -> PageResult<()> {
    let failure = outcomes.into_iter().find(|(error, _)| !error.is_empty());
    failure.map_or(Ok(()), |(error, message)| Err(PageError::failed(format!("{message} ({error})"))))
}

pub struct DeleteGroup;

impl Action for DeleteGroup {
    const PATH: &str = "/groups/delete";
    const NAME: &str = "group.delete";
    type Plan = String;

    async fn preview(v: &Visit) -> PageResult<Preview<String>> {
        let group = describe(v).await?;
        let name = group.group.as_str();
        let shown = ui::name(&group.group);
        let headline = say!(v, { "Delete the group "(shown) }, { "删除消费组 "(shown) });
        let preview = Preview::new(name.to_owned(), headline, format!("group {name}"));
        let unfinished = unfinished(v, &group).await?;
        let preview = with_lost_offsets(v, preview, &group)
            .effects(unfinished)
            .command(v.console.command_on(&["group", "delete"], &[name], &[]))
            .facts(positions(&group.offsets))
            .destructive(name)
            .button(v.t("Delete the group", "删除消费组"))
            .back(links::group(name));

        let members = v.counted(group.members.len(), "active member", "个活跃成员");
        let refusal =
            tr!(v, "The group has {members}. Stop its consumers first.", "该组有 {members}。请先停止消费者。");
        let unseen = v.t(
            "Consumers that use assign() are not group members. They may still run, and lose their offsets.",
            "使用 assign() 的消费者不算成员。它们可能仍在运行，并会失去位移。",
        );
        Ok(if !group.members.is_empty() {
            preview.refuse(refusal)
        } else if group.r#type == SHARE {
            preview
        } else {
            preview.effect(Tone::Warn, "assign()", unseen)
        })
    }

    async fn apply(v: &Visit, name: String) -> PageResult<Done> {
        let outcomes = groups::delete(&mut v.cluster().await?.admin()?, vec![name.clone()], false).await?;
        check(outcomes.iter().map(|one| (&one.error, &one.message)))?;
        v.console.watcher.refresh().await;
        let name = ui::name(&name);
        Ok(Done::new(links::groups(), say!(v, { "The group " (name) " is deleted." }, { "已删除消费组 " (name) "。" })))
    }
}

pub struct DeleteOffsets;

impl Action for DeleteOffsets {
    const PATH: &str = "/groups/delete-offsets";
    const NAME: &str = "group.delete_offsets";
    type Plan = DeleteOffsetsRequest;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let group = describe(v).await?;
        let name = ui::name(&group.group);
        let topics = topics_of(&group);
        let fields = html! {
            (Field::select(v, "topic", v.t("Topic", "主题"), topics.iter().map(|topic| (*topic, *topic))))
            (ui::submit(v.t("Preview", "预览")))
        };
        let headline = say!(v, { "Delete offsets of " (name) }, { "删除 " (name) " 的位移" });
        Ok(Some(Page::new(v.t("Delete offsets", "删除位移"), headline).body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<DeleteOffsetsRequest>> {
        let mut group = describe(v).await?;
        let topic = v.param("topic");
        group.offsets.retain(|offset| offset.topic == topic);
        if group.offsets.is_empty() {
            return Err(PageError::field(
                "topic",
                v.t("The group has no offsets of this topic.", "该组没有此主题的位移。"),
            ));
        }

        let name = group.group.as_str();
        let topics = vec![TopicPartitions { topic: topic.to_owned(), partitions: Vec::new() }];
        let request = DeleteOffsetsRequest { group: Some(name.to_owned()), topics, ..Default::default() };
        let dry_run = DeleteOffsetsRequest { validate_only: true, ..request.clone() };
        let outcomes = v.cluster().await?.admin()?.call(name, dry_run).await?.partitions;

        let shown = ui::name(name);
        let of = ui::name(topic);
        let headline =
            say!(v, { "Delete the offsets of " (shown) " in " (of) }, { "删除 " (shown) " 在 " (of) " 上的位移" });
        let preview = Preview::new(request, headline, format!("group {name}: topic {topic}"));
        let unfinished = unfinished(v, &group).await?;
        let preview = with_lost_offsets(v, preview, &group)
            .effects(unfinished)
            .command(v.console.command_on(&["group", "delete-offsets"], &[name], &[&format!("--topic={topic}")]))
            .facts(positions(&group.offsets))
            .destructive(name)
            .button(v.t("Delete the offsets", "删除位移"))
            .back(links::group(name));

        Ok(match outcomes.into_iter().find(|one| !one.error.is_empty()) {
            None => preview,
            Some(one) if one.error == "GROUP_SUBSCRIBED_TO_TOPIC" => preview.refuse(
                v.t("Members of the group read this topic. Stop them first.", "该组有成员在读取此主题。请先停止它们。"),
            ),
            Some(one) => preview.refuse(one.message),
        })
    }

    async fn apply(v: &Visit, request: DeleteOffsetsRequest) -> PageResult<Done> {
        let name = request.group().to_owned();
        let outcomes = v.cluster().await?.admin()?.call(&name, request).await?.partitions;
        check(outcomes.iter().map(|one| (&one.error, &one.message)))?;
        let remains = v.console.watcher.refresh().await.group(&name).is_some_and(|group| !group.topics.is_empty());
        let shown = ui::name(&name);
        let count = v.counted(outcomes.len(), "partition", "个分区");
        let flash = say!(v,
            { "The offsets of " (shown) " in " (count) " are deleted." },
            { "已删除 " (shown) " 在 " (count) "上的位移。" });
        Ok(Done::new(if remains { links::group(&name) } else { links::groups() }, flash))
    }
}

pub struct RemoveMember;

impl Action for RemoveMember {
    const PATH: &str = "/groups/remove-member";
    const NAME: &str = "group.remove_member";
    type Plan = RemoveGroupMembersRequest;

    async fn preview(v: &Visit) -> PageResult<Preview<RemoveGroupMembersRequest>> {
        let mut group = describe(v).await?;
        let id = v.required("member")?;
        let Some(member) = group.members.iter().find(|member| member.member_id == id) else {
            return Err(PageError::not_found(v.t("This member has already left the group.", "该成员已经离开了此组。")));
        };

        let assigned = member.assigned.iter().flat_map(|one| one.partitions.iter().map(|index| (&one.topic, *index)));
        let assigned = std::collections::BTreeSet::from_iter(assigned);
        group.offsets.retain(|offset| assigned.contains(&(&offset.topic, offset.partition)));
        let name = group.group.as_str();
        let request = RemoveGroupMembersRequest {
            group: Some(name.to_owned()),
            member_ids: vec![id.to_owned()],
            reason: "removed in the console".to_owned(),
            ..Default::default()
        };

        let who = ui::name(member_name(member));
        let shown = ui::name(name);
        let headline = say!(v, { "Remove " (who) " from " (shown) }, { "将 " (who) " 移出 " (shown) });
        let partitions = v.counted(group.offsets.len(), "partition", "个分区");
        let unread = v.counted(total_records(&group.offsets).unwrap_or(0), "unread record", "条未读记录");
        let others = v.counted(group.members.len() - 1, "other member", "个成员");
        let (tone, effect) = match group.members.len() {
            1 => (
                Tone::Bad,
                tr!(
                    v,
                    "No member remains to read {partitions} with {unread}.",
                    "将没有成员读取这 {partitions}（{unread}）。"
                ),
            ),
            _ => (
                Tone::Warn,
                tr!(
                    v,
                    "The group hands {partitions} with {unread} to {others}.",
                    "它的 {partitions}（{unread}）将分给其余 {others}。"
                ),
            ),
        };

        let pause = if group.r#type == SHARE {
            v.t(
                "The records that this member holds return when their locks expire, or when its connections close.",
                "此成员持有的记录会在锁过期或其连接关闭后重新投递。",
            )
        } else {
            v.t(
                "The group rebalances. Records that this member has handled and not committed are read again.",
                "该组会再均衡。此成员已处理但未提交的记录会被重新读取。",
            )
        };
        let undo = v.t(
            "A consumer that still runs joins again by itself. Stop its process to keep it out.",
            "仍在运行的消费者会自行重新加入。要让它不再加入，请停止其进程。",
        );

        Ok(Preview::new(request, headline, format!("group {name}: member {id}"))
            .effect(tone, v.t("partitions", "分区"), effect)
            .effect(Tone::Plain, v.t("pause", "暂停"), pause)
            .undo(undo)
            .command(v.console.command_on(&["group", "remove-members"], &[name, id], &[]))
            .facts(id.to_owned())
            .button(v.t("Remove the member", "移除成员"))
            .back(links::group(name)))
    }

    async fn apply(v: &Visit, request: RemoveGroupMembersRequest) -> PageResult<Done> {
        let name = request.group().to_owned();
        let outcomes = v.cluster().await?.admin()?.call(&name, request).await?.members;
        check(outcomes.iter().map(|one| (&one.error, &one.message)))?;
        v.console.watcher.refresh().await;
        Ok(Done::new(links::group(&name), v.t("The member is removed.", "已移除该成员。")))
    }
}
