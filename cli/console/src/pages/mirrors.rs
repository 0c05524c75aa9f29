//! The mirrors page: the lag and problems of each mirror, and the topics of the selected one.
//!
//! The page is read-only. The texts of problems and notes come from the controller, in English only.

use odradek_operations::cluster::mirrors;
use odradek_proto::admin::{DescribeMirrorRequest, DescribeMirrorResponse, MirrorListing, MirrorRemark, MirrorState};

use crate::prelude::*;

const PROBLEMS_SHOWN: usize = 10;
const NOTES_PER_PAGE: usize = 20;

/// Returns the navigation badge with the number of mirrors that have a lasting problem, if there are any.
pub fn count(v: &Visit) -> Option<(String, Tone)> {
    let count = v.console.watcher.snapshot().mirror_troubles().len();
    (count > 0).then(|| (v.number(count), Tone::Bad))
}

pub async fn show(v: &Visit) -> PageResult {
    let title = v.t("Mirrors", "镜像");
    if v.console.watcher.ready().await.is_kafka() {
        return Ok(Page::new(title, v.t("Apache Kafka has no mirrors", "Apache Kafka 不支持镜像")));
    }

    let mut admin = v.cluster().await?.controllers("mirror").await?;
    let all = mirrors::list(&mut admin).await?;
    let name = match (v.param("name"), all.iter().min_by_key(|mirror| mirror.problems.is_empty())) {
        ("", None) => return Ok(without_mirrors(v, title)),
        ("", Some(worst)) => &worst.name,
        (name, _) => name,
    };

    let request = DescribeMirrorRequest { name: name.to_owned(), ..Default::default() };
    let status = mirrors::call(&mut admin, name, request).await?;
    let mirror = status.mirror.clone().unwrap_or_default();
    Ok(Page::new(title, headline(v, &mirror)).lead(lead(v, &mirror)).body(html! {
        (problems(v, &mirror.problems))
        (settings(v, &mirror, &status))
        (topics(v, &status))
        @if !status.notes.is_empty() { (notes(v, &status.notes)) }
        @if all.len() > 1 { (list(v, &all)) }
        (ui::same(v, &v.console.command_on(&["mirror", "status"], &[name], &[])))
    }))
}

fn without_mirrors(v: &Visit, title: &str) -> Page {
    let lead = v.t(
        "A mirror copies topics from another Kafka cluster with the same offsets, for migration or disaster recovery. \
         This command shows what one would copy:",
        "镜像以相同的位移从另一个 Kafka 集群复制主题，用于迁移或灾备。以下命令可预览将复制的内容：",
    );
    let command =
        v.console.command(["mirror", "create", "NAME", "--source", "HOST:PORT", "--topics", "*", "--dry-run"]);
    Page::new(title, v.t("This cluster has no mirror", "此集群没有镜像")).lead(lead).body(ui::same(v, &command))
}

fn headline(v: &Reader, mirror: &MirrorListing) -> Html {
    let problems = v.counted(mirror.problems.len(), "problem", "个问题");
    let state = match (mirror.state(), mirror.lag_records.zip(mirror.lag_ms)) {
        (MirrorState::Stopped, _) => v.t("has stopped", "已停止").to_owned(),
        (MirrorState::Paused, _) => v.t("is paused", "已暂停").to_owned(),
        _ if !mirror.problems.is_empty() => tr!(v, "has {problems}", "有 {problems}"),
        (MirrorState::Promoted, _) => v.t("is promoted", "已提升").to_owned(),
        _ if mirror.topic_count == mirror.promoted_topic_count => {
            v.t("has no topic to copy", "没有要复制的主题").to_owned()
        }
        (_, None) => v.t("has an unknown lag", "的延迟未知").to_owned(),
        (_, Some((0, _))) => v.t("has caught up", "已追平").to_owned(),
        (_, Some((records, lag_ms))) => {
            let records = v.counted(records, "record", "条记录");
            let time = v.span(lag_ms);
            tr!(v, "is {records} and {time} behind", "落后 {records}（{time}）")
        }
    };
    html! { (v.t("Mirror ", "镜像 ")) (ui::name(&mirror.name)) " " (state) }
}

fn lead(v: &Reader, mirror: &MirrorListing) -> Html {
    let source = ui::some_of(v, mirror.source_addresses.iter().map(ui::name));
    let topics = v.counted(mirror.topic_count, "topic", "个主题");
    let promoted = v.number(mirror.promoted_topic_count);
    say!(v,
        { (topics) " from " (source) ", " (promoted) " promoted. Clients can read all, and write only promoted ones." },
        { "来自 " (source) " 的 " (topics) "，其中 " (promoted) " 个已提升。客户端可读取全部主题，但只能写入已提升的主题。" })
}

fn problems(v: &Reader, problems: &[MirrorRemark]) -> Html {
    let concerns = problems.iter().take(PROBLEMS_SHOWN).map(|one| {
        let tone = if ["lag", "unknown"].contains(&&*one.kind) { Tone::Warn } else { Tone::Bad };
        ui::concern(tone, v.t("problem", "问题"), ui::message(&one.message), ui::message(&one.remedy), "")
    });
    let more = problems.len().saturating_sub(PROBLEMS_SHOWN);
    html! {
        (ui::attention(concerns))
        @if more > 0 { p.soft { (tr!(v, "The command below lists {more} more.", "下方命令可列出另外 {more} 个。")) } }
    }
}

fn settings(v: &Reader, mirror: &MirrorListing, status: &DescribeMirrorResponse) -> Html {
    let none = || html! { (v.t("none", "无")) };
    let patterns = |all: &[String]| if all.is_empty() { none() } else { ui::some_of(v, all.iter().map(ui::name)) };
    let copied = |is_copied| html! { (if is_copied { v.t("copied", "复制") } else { v.t("not copied", "不复制") }) };
    let rate = status.throttle_bytes_per_second;
    ui::facts([
        (v.t("Source cluster", "源集群"), ui::name(&mirror.source_cluster_id)),
        (v.t("Connection", "连接方式"), ui::text(&status.source_security)),
        (v.t("Selected topics", "所选主题"), patterns(&status.topic_patterns)),
        (v.t("Excluded", "已排除"), patterns(&status.excluded_topic_patterns)),
        (v.t("Groups copied", "已复制的消费组"), html! { (v.number(status.group_count)) }),
        (v.t("ACLs", "ACL"), copied(status.copies_acls)),
        (v.t("Quotas", "配额"), copied(status.copies_quotas)),
        (
            v.t("Throttle", "限速"),
            if rate == 0 {
                none()
            } else {
                html! { (v.byte_rate(rate)) }
            },
        ),
    ])
}

fn topics(v: &Visit, status: &DescribeMirrorResponse) -> Html {
    let title = v.t("Topics", "主题");
    let table = Table::new(v, title, &status.topics)
        .prose(v.t("Topic", "主题"), |topic| ui::topic(&topic.name))
        .sort("name", |topic| &topic.name)
        .text(v.t("State", "状态"), |topic| state_tag(v, topic.state()))
        .number(v.t("Partitions", "分区"), |topic| v.number(topic.partition_count))
        .number(v.t("Lag in records", "落后记录数"), |topic| {
            lag(v, topic.state(), topic.lag_records, Reader::number)
        })
        // Sort an unknown lag as the largest, because it may be.
        .sort("lag", |topic| (topic.state() != MirrorState::Promoted, topic.lag_records.unwrap_or(i64::MAX)))
        .number(v.t("Behind", "落后时间"), |topic| lag(v, topic.state(), topic.lag_ms, Reader::span))
        .sort("behind", |topic| topic.lag_ms)
        .sorted("lag")
        .empty(v.t("The mirror has no topic.", "该镜像没有主题。"));
    ui::section(title, "", table.render())
}

fn notes(v: &Visit, notes: &[MirrorRemark]) -> Html {
    let title = v.t("Not copied", "未复制的内容");
    let table = Table::new(v, title, notes)
        .prose(v.t("Note", "说明"), |note| ui::message(&note.message))
        .prose(v.t("Remedy", "处理方法"), |note| ui::message(&note.remedy));
    ui::section(title, "", table.prefix("notes").page_size(NOTES_PER_PAGE).render())
}

fn list(v: &Visit, all: &[MirrorListing]) -> Html {
    let title = v.t("All mirrors", "全部镜像");
    let table = Table::new(v, title, all)
        .prose(v.t("Mirror", "镜像"), |one| html! { a href=(links::mirror(&one.name)) { (ui::text(&one.name)) } })
        .text(v.t("State", "状态"), |one| state_tag(v, one.state()))
        .number(v.t("Problems", "问题"), |one| v.number(one.problems.len()))
        .number(v.t("Topics", "主题"), |one| v.number(one.topic_count))
        .number(v.t("Lag in records", "落后记录数"), |one| lag(v, one.state(), one.lag_records, Reader::number))
        .number(v.t("Behind", "落后时间"), |one| lag(v, one.state(), one.lag_ms, Reader::span));
    ui::section(title, "", table.prefix("mirrors").render())
}

fn lag(v: &Reader, state: MirrorState, value: Option<i64>, text: fn(&Reader, i64) -> String) -> String {
    match value {
        _ if state == MirrorState::Promoted => "–".to_owned(),
        Some(value) => text(v, value),
        None => v.t("unknown", "未知").to_owned(),
    }
}

fn state_tag(v: &Reader, state: MirrorState) -> Html {
    match state {
        MirrorState::Mirroring => ui::tag(Tone::Plain, v.t("mirroring", "复制中")),
        MirrorState::Paused => ui::tag(Tone::Warn, v.t("paused", "已暂停")),
        MirrorState::Stopped => ui::tag(Tone::Bad, v.t("stopped", "已停止")),
        MirrorState::Promoted => ui::tag(Tone::Good, v.t("promoted", "已提升")),
        MirrorState::Unspecified => ui::tag(Tone::Plain, v.t("unknown", "未知")),
    }
}
