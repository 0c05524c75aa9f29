//! Leader elections: preferred ones, which lose no data, and unclean ones, which lose the records that the new leader
//! lacks.

use std::collections::{BTreeMap, BTreeSet};

use odradek_operations::cluster::partitions::elections::{self, UncleanCandidate, UncleanPreview};
use odradek_proto::admin::{ElectionType, PartitionName};

use super::MOVES;
use super::plan::{MOVES_SHOWN_MAX, done, id_list};
use crate::pages::topics::selection::TopicSelection;
use crate::prelude::*;
use crate::watch::{ClusterSnapshot, PartitionSummary, TopicSummary};

fn partitions(topics: &[TopicSummary]) -> impl Iterator<Item = (&TopicSummary, i32, &PartitionSummary)> {
    topics.iter().flat_map(|topic| (0..).zip(&topic.partitions).map(move |(index, one)| (topic, index, one)))
}

/// Renders the section on offline partitions and non-preferred leaders, with buttons for the elections that fix them.
pub fn section(v: &Visit, snapshot: &ClusterSnapshot) -> Html {
    let count =
        |is_counted: fn(&PartitionSummary) -> bool| partitions(&snapshot.topics).filter(|at| is_counted(at.2)).count();
    let leaderless = count(|one| one.leader.is_none());
    let displaced = count(PartitionSummary::can_elect_preferred);

    let offline = (leaderless > 0).then(|| {
        let count = v.counted(leaderless, "partition has|partitions have", "个分区");
        ui::concern(
            Tone::Bad,
            v.t("offline", "离线"),
            tr!(v, "{count} no leader", "{count}没有 Leader"),
            v.t(
                "Start a broker with an in-sync replica. An unclean election is the last resort.",
                "请启动持有同步副本的 Broker；Unclean 选举是最后手段。",
            ),
            ui::action(v, &Url::new(ElectUnclean::PATH), v.t("Unclean election…", "Unclean 选举…")),
        )
    });

    let skewed = (displaced > 0).then(|| {
        let count = v.counted(displaced, "partition is|partitions are", "个分区");
        ui::concern(
            Tone::Plain,
            v.t("balance", "均衡"),
            tr!(v, "{count} not led by the preferred replica", "{count}的 Leader 不是首选副本"),
            v.t(
                "This is usual after a restart, and loads the brokers unevenly.",
                "这在重启后很常见，会使各 Broker 负载不均。",
            ),
            ui::action(v, &Url::new(ElectPreferred::PATH), v.t("Elect preferred leaders…", "选举首选 Leader…")),
        )
    });

    let body = match leaderless + displaced {
        _ if snapshot.taken_ms == 0 => {
            html! { p.soft { (v.t("The leaders are not known yet.", "Leader 情况尚未获知。")) } }
        }
        0 => {
            html! { p.soft { (v.t("No partition needs an election.", "没有需要选举的分区。")) } }
        }
        _ => ui::attention(offline.into_iter().chain(skewed)),
    };
    ui::section(v.t("Leaders", "Leader"), "", body)
}

pub struct ElectPreferred;

impl Action for ElectPreferred {
    const PATH: &str = "/cluster/elect";
    const NAME: &str = "elect.preferred";
    type Plan = Vec<PartitionName>;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let name = Some(v.param("name")).filter(|name| !name.is_empty());
        let chosen = TopicSelection::read(v, name.as_slice()).await?;

        let mut plan = Vec::new();
        let mut ids = BTreeSet::new();
        let mut behind = 0;
        let mut gains = BTreeMap::<i32, i64>::new();
        for (topic, index, partition) in partitions(&chosen.topics) {
            match partition.displaced().zip(partition.leader) {
                Some((preferred, leader)) if partition.can_elect_preferred() => {
                    plan.push(PartitionName { topic: topic.name.clone(), partition: Some(index) });
                    ids.insert(topic.id);
                    *gains.entry(preferred).or_default() += 1;
                    *gains.entry(leader).or_default() -= 1;
                }
                Some(_) => behind += 1,
                None => {}
            }
        }

        let count = v.counted(plan.len(), "leader", "个 Leader");
        let is_empty = plan.is_empty();
        let changes = v.counted(plan.len(), "partition changes its|partitions change their", "个分区");
        let gains =
            gains.iter().map(|(id, gain)| html! { (v.t("broker ", "Broker ")) (id) ": " (format!("{gain:+}")) });
        let moved = ActionEffect::plain(
            v.t("leaders", "Leader"),
            tr!(v, "{changes} leader. No record is lost or copied.", "{changes}将更换 Leader，不会丢失或复制记录。"),
        );
        let waiting = v.counted(behind, "preferred replica is|preferred replicas are", "个首选副本");
        let waiting = tr!(v, "{waiting} out of sync, and cannot lead yet.", "{waiting}尚未同步，暂时不能担任 Leader。");

        let shown = match name {
            Some(_) => v.console.command_on(&["elect", "preferred"], &[&chosen.only(v)?.name], &[]),
            None => v.console.command(["elect", "preferred", "--all"]),
        };
        let audit = format!("elect {} preferred leaders of {}", plan.len(), name.unwrap_or("all topics"));
        let preview = Preview::new(plan, v.t("Elect the preferred leaders", "选举首选 Leader"), audit)
            .effects((!is_empty).then(|| moved.note(ui::some_of(v, gains))))
            .effects((behind > 0).then(|| ActionEffect::warn(v.t("behind", "落后"), waiting)))
            .undo(v.t(
                "To prefer another broker, move the partition with that broker first.",
                "如需其他 Broker 担任 Leader，迁移分区时将它排在第一位。",
            ))
            .command(shown)
            .facts(ids)
            .button(tr!(v, "Elect {count}", "选举 {count}"))
            .back(Url::new(MOVES));
        Ok(if is_empty {
            preview.refuse(v.t("No leader can change.", "没有可更换的 Leader。"))
        } else {
            preview
        })
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        elect(v, ElectionType::Preferred, plan).await
    }
}

pub struct ElectUnclean;

/// Returns the partition's end offset as the console last saw it while the partition had a leader.
fn known_end(chosen: &TopicSelection, candidate: &UncleanCandidate) -> Option<i64> {
    chosen.topic(&candidate.topic)?.partitions.get(usize::try_from(candidate.partition).ok()?)?.end_offset
}

impl Action for ElectUnclean {
    const PATH: &str = "/cluster/elect/unclean";
    const NAME: &str = "elect.unclean";
    type Plan = Vec<PartitionName>;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let name = Some(v.param("name")).filter(|name| !name.is_empty());
        let mut chosen = TopicSelection::read(v, name.as_slice()).await?;
        let names = BTreeSet::from_iter(chosen.names());
        let unclean = UncleanPreview::read(&mut chosen.brokers, |topic, _| names.contains(topic)).await?;
        let candidates = &unclean.candidates;

        let words = Vec::from_iter(candidates.iter().map(|one| format!("{}:{}", one.topic, one.partition)));
        let shown = match (words.len(), name) {
            (1..=MOVES_SHOWN_MAX, _) => {
                v.console.command_on(&["elect", "unclean"], &Vec::from_iter(words.iter().map(String::as_str)), &[])
            }
            (_, Some(_)) => v.console.command_on(&["elect", "unclean"], &[&chosen.only(v)?.name], &[]),
            (_, None) => v.console.command(["elect", "unclean", "--all"]),
        };

        let facts =
            candidates.iter().map(|one| (chosen.topic(&one.topic).map(|topic| topic.id), one.partition, one.broker));
        let topics = BTreeSet::from_iter(candidates.iter().map(|one| one.topic.as_str()));
        let count = v.counted(candidates.len(), "leader", "个 Leader");
        let headline = v.t("Elect leaders that may lack records", "选举可能缺少记录的 Leader");
        let preview = Preview::new(unclean.partitions(), headline, format!("elect unclean {}", words.join(" ")))
            .effects(unclean_effects(v, &chosen, &unclean))
            .command(shown)
            .facts(Vec::from_iter(facts))
            .button(tr!(v, "Elect {count}", "选举 {count}"))
            .back(Url::new(MOVES));

        let Some(first) = topics.first() else {
            return Ok(preview.refuse(v.t(
                "No partition needs and is eligible for an unclean election.",
                "没有需要且能够进行 Unclean 选举的分区。",
            )));
        };
        Ok(preview
            .detail(unclean_table(v, &chosen, candidates))
            .undo(v.t(
                "The data loss is permanent: returning replicas truncate the records that the new leader does not have.",
                "损失不可挽回：恢复的副本会从日志中移除新 Leader 没有的记录。",
            ))
            .destructive(if topics.len() == 1 { first.to_string() } else { format!("{} topics", topics.len()) }))
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        elect(v, ElectionType::Unclean, plan).await
    }
}

fn unclean_effects(v: &Reader, chosen: &TopicSelection, unclean: &UncleanPreview) -> Vec<ActionEffect> {
    let UncleanPreview { candidates, stranded } = unclean;
    let mut effects = Vec::new();
    if !candidates.is_empty() {
        // This is a lower bound, because records may have been produced after the console last read the end offset.
        let lost: i64 = candidates.iter().filter_map(|one| Some((known_end(chosen, one)? - one.end?).max(0))).sum();
        let count = v.counted(lost, "acknowledged record is|acknowledged records are", "条已确认的记录");
        let text = match lost {
            0 => v.t("All records that the new leaders lack are lost", "新 Leader 缺少的记录将全部丢失").to_owned(),
            _ => tr!(v, "At least {count} lost", "至少 {count}将丢失"),
        };
        let note = v.t(
            "New records reuse their offsets, so groups may skip or repeat records.",
            "新记录会重用这些位移，消费组可能跳过或重复记录。",
        );
        effects.push(ActionEffect::bad(v.t("records", "记录"), html! { b { (text) } }).note(note));

        let ids = id_list(&unclean.absent());
        let text = tr!(
            v,
            "If you can, start the missing brokers instead, which may have more records: {ids}.",
            "如有可能，请改为启动缺失的 Broker（{ids}），它们可能有更多记录。"
        );
        effects.extend((!ids.is_empty()).then(|| ActionEffect::warn(v.t("instead", "替代方案"), text)));
    }

    if *stranded > 0 {
        let count = v.counted(*stranded, "partition stays|partitions stay", "个分区");
        let text = tr!(v, "{count} offline, because all replicas are down.", "{count}的副本全部离线，仍不可用。");
        effects.push(ActionEffect::warn(v.t("offline", "离线"), text));
    }
    effects
}

fn unclean_table(v: &Visit, chosen: &TopicSelection, candidates: &[UncleanCandidate]) -> Html {
    let number =
        |number: Option<i64>| number.map_or_else(|| v.t("unknown", "未知").to_owned(), |number| v.number(number));
    Table::new(v, v.t("Partitions", "分区"), candidates)
        .text(v.t("Partition", "分区"), |one| html! { (ui::name(&one.topic)) ":" (one.partition) })
        .number(v.t("New leader", "新 Leader"), |one| one.broker)
        .number(v.t("Its end offset", "其末尾位移"), |one| number(one.end))
        .number(v.t("Last known end offset", "最后已知末尾"), |one| number(known_end(chosen, one)))
        .render_first(MOVES_SHOWN_MAX)
}

async fn elect(v: &Visit, election: ElectionType, partitions: Vec<PartitionName>) -> PageResult<Done> {
    let confirms_loss = election == ElectionType::Unclean;
    let outcomes =
        elections::elect(&mut v.cluster().await?.admin()?, election, Some(&partitions), confirms_loss).await?;
    v.console.watcher.refresh().await;
    done(&outcomes, elections::NOT_NEEDED, |count| {
        let count = v.counted(count, "leader", "个 Leader");
        tr!(v, "Elected {count}.", "已选出 {count}。")
    })
}
