//! The actions that add partitions to a topic, or change its replication factor.

use odradek_client::error::ErrorKind;
use odradek_operations::cluster::partitions::moves::plan_factor;
use odradek_operations::cluster::topics::changes::add_partitions;
use odradek_proto::admin::CreatePartitionsRequest;

use super::loss::writers;
use super::selection::TopicSelection;
use crate::pages::cluster::plan::{MovePlan, rate_word, throttle_field, throttle_of};
use crate::prelude::*;
use crate::watch::TopicSummary;

pub struct AddPartitions;

impl Action for AddPartitions {
    const PATH: &str = "/topics/partitions";
    const NAME: &str = "topic.add_partitions";
    type Plan = CreatePartitionsRequest;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let topic = TopicSelection::read(v, &[v.required("name")?]).await?.only(v)?;
        let name = ui::name(&topic.name);
        let count = v.counted(topic.partitions.len(), "partition", "个分区");
        let fields = html! {
            (Field::number(v, "partitions", v.t("New number of partitions", "新的分区总数"))
                .value(topic.partitions.len() * 2)
                .required())
            (ui::submit(v.t("Preview", "预览")))
        };
        let page = Page::new(
            v.t("Add partitions", "增加分区"),
            say!(v, { "Add partitions to " (name) }, { "为 " (name) " 增加分区" }),
        );
        let lead = tr!(v, "The topic has {count}.", "该主题现有 {count}。");
        Ok(Some(page.lead(lead).body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let chosen = TopicSelection::with_usage(v, &[v.required("name")?]).await?;
        let topic = chosen.only(v)?;
        // `add_partitions` would refuse an internal topic too, but its message is not localised.
        if topic.is_internal {
            return Err(PageError::invalid(v.t(
                "Coordinators find groups and transactions by the number of this internal topic's partitions.",
                "协调器依据此内部主题的分区数来定位消费组和事务。",
            )));
        }

        let before = topic.partitions.len() as i32;
        let too_few = || tr!(v, "Enter a number above {before}.", "请输入大于 {before} 的数。");
        let partitions = count_field(v, "partitions", i32::MAX)?.filter(|count| *count > before);
        let partitions = partitions.ok_or_else(|| PageError::field("partitions", too_few()))?;
        let request = CreatePartitionsRequest { name: topic.name.clone(), partitions, ..Default::default() };
        let dry_run = CreatePartitionsRequest { validate_only: true, ..request.clone() };
        add_partitions(&mut chosen.client.admin()?, dry_run).await.map_err(|error| at_field("partitions", error))?;

        let name = ui::name(&topic.name);
        let added = v.counted(partitions - before, "partition", "个分区");
        let headline = say!(v,
            { "Raise " (name) " from " (before) " to " (partitions) " partitions" },
            { "将 " (name) " 的分区从 " (before) " 个增加到 " (partitions) " 个" });
        let audit = format!("raise {} ({}) from {before} to {partitions} partitions", topic.name, topic.id);
        let consequence = v.t(
            "They use the new partitions after their next refresh of metadata.",
            "它们在下次刷新元数据后使用新分区。",
        );

        Ok(Preview::new(request, headline, audit)
            .effects(partition_effects(v, &topic, partitions))
            .effects(writers(v, &chosen.topics, consequence))
            .undo(v.t("Partitions cannot be removed.", "分区无法删除。"))
            .command(v.console.command_on(
                &["topic", "alter"],
                &[&topic.name],
                &["--partitions", &partitions.to_string()],
            ))
            .facts((topic.id, before))
            .destructive(&topic.name)
            .button(tr!(v, "Add {added}", "增加 {added}"))
            .back(chosen.home()))
    }

    async fn apply(v: &Visit, request: Self::Plan) -> PageResult<Done> {
        let name = request.name.clone();
        let partitions = request.partitions;
        add_partitions(&mut v.cluster().await?.admin()?, request).await?;
        super::await_metadata(v, &name, partitions as usize).await;
        Ok(Done::new(
            links::topic(&name),
            tr!(v, "The topic has {partitions} partitions.", "该主题现有 {partitions} 个分区。"),
        ))
    }
}

fn partition_effects(v: &Reader, topic: &TopicSummary, partitions: i32) -> Vec<ActionEffect> {
    let share = v.percent(moved_keys(topic.partitions.len() as u64, partitions as u64));
    let keys = html! { b { (tr!(v, "{share} of the keys change their partition", "{share} 的键会换到另一个分区")) } };
    let keys = if topic.retention.is_some_and(|retention| retention.is_compacted) {
        ActionEffect::bad(v.t("keys", "键"), keys).note(v.t(
            "Compaction works within a partition, so their old values are never replaced.",
            "压缩只在分区内进行，这些键的旧值将永远不会被替换。",
        ))
    } else {
        ActionEffect::warn(v.t("keys", "键"), keys).note(v.t(
            "Present records stay, so a consumer may read a key's new records before its old ones.",
            "现有记录不会移动，消费者可能先读到某个键的新记录，再读到旧记录。",
        ))
    };

    let names = ui::some_of(v, topic.groups.iter().map(|group| ui::group(group)));
    let groups = ActionEffect::warn(
        v.t("groups", "消费组"),
        say!(v, { "A rebalance starts in " (names) "." }, { (names) " 将再均衡。" }),
    )
    .note(v.t(
        "With auto.offset.reset=latest, a group skips the first records of the new partitions.",
        "若 auto.offset.reset=latest，消费组会跳过新分区最初的记录。",
    ));
    [Some(keys), (!topic.groups.is_empty()).then_some(groups)].into_iter().flatten().collect()
}

/// Returns the fraction of keys that map to another partition when the partition count grows from `before` to `after`.
/// A hash keeps its remainder for `before` out of every `lcm(before, after)` values, which is a fraction of
/// `gcd(before, after) / after`.
fn moved_keys(before: u64, after: u64) -> f64 {
    let mut divisor = after;
    let mut rest = before;
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    1.0 - divisor as f64 / after as f64
}

pub struct ChangeReplicas;

impl Action for ChangeReplicas {
    const PATH: &str = "/topics/replicas";
    const NAME: &str = "topic.set_replication_factor";
    type Plan = MovePlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let topic = TopicSelection::read(v, &[v.required("name")?]).await?.only(v)?;
        let name = ui::name(&topic.name);
        let count = v.counted(topic.replication_factor(), "replica", "个副本");
        let fields = html! {
            (Field::number(v, "replicas", v.t("New replication factor", "新的副本数"))
                .value(topic.replication_factor())
                .required())
            (throttle_field(v))
            (ui::submit(v.t("Preview", "预览")))
        };
        let page = Page::new(
            v.t("Replicas", "副本"),
            say!(v, { "Change the replicas of " (name) }, { "更改 " (name) " 的副本数" }),
        );
        let lead = tr!(v, "Each partition has {count}.", "每个分区现有 {count}。");
        Ok(Some(page.lead(lead).body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let missing = || PageError::field("replicas", v.t("Enter a number.", "请输入一个数。"));
        let factor = count_field(v, "replicas", i16::MAX.into())?.ok_or_else(missing)?;
        let rate = throttle_of(v)?;
        let chosen = TopicSelection::with_usage(v, &[v.required("name")?]).await?;
        let topic = chosen.only(v)?;
        let moves = plan_factor(&mut chosen.client.admin()?, &topic.name, factor).await;
        let plan = MovePlan::new(moves.map_err(|error| at_field("replicas", error))?, rate);
        let name = ui::name(&topic.name);
        let count = v.counted(factor, "replica", "个副本");
        let headline =
            say!(v, { "Keep " (count) " of each partition of " (name) }, { "为 " (name) " 的每个分区保留 " (count) });
        let flags = ["--replication-factor", &factor.to_string()];
        let preview = plan.preview(v, &chosen, headline).await.back(chosen.home());
        let Some(rate) = rate.map(rate_word) else {
            return Ok(preview.command(v.console.command_on(&["topic", "alter"], &[&topic.name], &flags)));
        };
        let selection = format!("--topic={}", topic.name);
        let planning = v.console.command(["reassign", "plan", &selection, flags[0], flags[1], "--output", "json"]);
        let run = v.console.command(["reassign", "run", "--plan", "-", "--throttle", &rate]);
        Ok(preview.command(format!("{planning} | {run}")))
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        plan.start(v).await
    }
}

/// Parses a form field as a number from 1 to `max`. Returns `None` if the field is empty.
pub fn count_field(v: &Visit, field: &'static str, max: i32) -> PageResult<Option<i32>> {
    match v.parsed::<i32>(field)? {
        Some(count) if !(1..=max).contains(&count) => {
            Err(PageError::field(field, tr!(v, "Enter a number from 1 to {max}.", "请输入 1 到 {max} 之间的数。")))
        }
        count => Ok(count),
    }
}

/// Converts a dry run's error into one that is shown beside a form field, unless the cluster is unreachable or
/// permission is denied.
pub fn at_field(field: &'static str, error: ClientError) -> PageError {
    if error.kind == ErrorKind::Unreachable || error.lacks_permission() {
        error.into()
    } else {
        PageError::field(field, error.message)
    }
}

#[cfg(test)]
mod tests {
    use odradek_client::kafka::partitioner::partition_of;

    use super::*;

    #[test]
    fn the_share_of_moved_keys_is_that_of_the_default_partitioner() {
        for (before, after) in [(1, 2), (6, 12), (6, 8), (12, 13)] {
            let moves = |key: &u32| {
                let key = format!("user-{key}");
                partition_of(key.as_bytes(), before) != partition_of(key.as_bytes(), after)
            };
            let measured = (0..10_000).filter(moves).count() as f64 / 10_000.0;
            assert!(
                (measured - moved_keys(before as u64, after as u64)).abs() < 0.02,
                "{before} to {after}: {measured}"
            );
        }
    }
}
