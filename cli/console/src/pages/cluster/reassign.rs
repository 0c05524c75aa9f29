//! The actions that start, throttle and cancel reassignments.

use std::collections::BTreeSet;

use odradek_client::kafka::log_dirs::ReplicaSizes;
use odradek_operations::cluster::brokers;
use odradek_operations::cluster::partitions::{moves, throttle};
use odradek_proto::admin::{OngoingReassignment, PlanReassignmentRequest, PlannedMove};

use super::MOVES;
use super::plan::{MOVES_SHOWN_MAX, MovePlan, done, id_list, rate_word, throttle_field, throttle_of};
use super::progress::busiest_bytes_left;
use crate::pages::topics::resize::at_field;
use crate::pages::topics::selection::TopicSelection;
use crate::prelude::*;

/// The action that spreads the replicas of topics evenly across brokers.
pub struct Reassign;

impl Action for Reassign {
    const PATH: &str = "/cluster/moves/plan";
    const NAME: &str = "reassign.run";
    type Plan = MovePlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let fields = html! {
            (Field::text(v, "topics", v.t("Topics", "主题"))
                .placeholder("orders, svc.*")
                .hint(v.t("Names or patterns. Empty: all topics.", "名称或通配模式。留空表示所有主题。")))
            (Field::text(v, "brokers", v.t("Brokers", "Broker"))
                .placeholder("1, 2, 3")
                .hint(v.t("The target brokers. Empty: all running brokers.", "目标 Broker。留空表示所有在线的 Broker。")))
            (throttle_field(v))
            (ui::submit(v.t("Show the plan", "查看计划")))
        };
        let title = v.t("Plan a reassignment", "规划重分配");
        let lead = v.t(
            "The plan spreads replicas evenly, with as few moves as possible.",
            "计划会用尽量少的迁移使副本均匀分布。",
        );
        Ok(Some(Page::new(title, title).lead(lead).body(ui::form(v, &Url::new(Self::PATH), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<MovePlan>> {
        let typed = items(v.param("topics"));
        let brokers = broker_ids(v, "brokers")?;
        let rate = throttle_of(v)?;
        let chosen = TopicSelection::with_usage(v, &typed).await?;

        let topics = if typed.is_empty() { Vec::new() } else { chosen.names() };
        let request =
            PlanReassignmentRequest { topics, brokers: brokers.clone(), needs_sizes: true, ..Default::default() };
        let planned = chosen.client.admin()?.call("plan", request).await.map_err(|error| at_field("brokers", error))?;
        let mut plan = MovePlan { moves: planned.moves, rate, emptied: planned.emptied_brokers };
        // Skip topics that were created after `chosen` was read, because the preview could not record their IDs.
        plan.moves.retain(|one| chosen.topic(&one.topic).is_some());

        let shown = match plan.moves.len() {
            1..=MOVES_SHOWN_MAX if plan.emptied.is_empty() => run_command(v, &plan, &[]),
            _ => {
                let mut words = vec!["reassign".to_owned(), "plan".to_owned(), "--output=json".to_owned()];
                words.extend(typed.iter().map(|topic| format!("--topic={topic}")));
                words.extend(
                    (!brokers.is_empty()).then(|| format!("--brokers={}", odradek_client::text::ids(&brokers))),
                );
                let run = run_command(v, &MovePlan::new(Vec::new(), rate), &["--plan", "-"]);
                format!("{} | {run}", v.console.command(words.iter().map(String::as_str)))
            }
        };

        let label = chosen.label(v);
        let emptied = id_list(&plan.emptied);
        let headline = if plan.emptied.is_empty() {
            say!(v, { "Spread the replicas of " (label) }, { "均衡 " (label) " 的副本" })
        } else {
            say!(v, { "Move all replicas off broker " (emptied) }, { "迁走 Broker " (emptied) " 的所有副本" })
        };
        Ok(plan.preview(v, &chosen, headline).await.command(shown).back(Url::new(MOVES)))
    }

    async fn apply(v: &Visit, plan: MovePlan) -> PageResult<Done> {
        plan.start(v).await
    }
}

/// The action that reassigns one partition to the brokers that the user enters.
pub struct MovePartition;

impl MovePartition {
    /// Returns a no-op move for the requested partition: its target is the current replica list.
    fn at_rest(v: &Visit, chosen: &TopicSelection) -> PageResult<PlannedMove> {
        let topic = chosen.only(v)?.name;
        let partition = v.parsed("partition")?.unwrap_or(-1);
        let missing = || PageError::not_found(v.t("The topic has no such partition.", "该主题没有这个分区。"));
        let current = chosen.partition(&topic, partition).ok_or_else(missing)?.replicas.clone();
        Ok(PlannedMove { topic, partition, target: current.clone(), current, goal: String::new() })
    }

    fn headline(v: &Reader, planned: &PlannedMove) -> Html {
        let name = ui::name(&planned.topic);
        let index = planned.partition;
        say!(v, { "Move partition " (index) " of " (name) }, { "迁移 " (name) " 的分区 " (index) })
    }
}

impl Action for MovePartition {
    const PATH: &str = "/cluster/moves/partition";
    const NAME: &str = "reassign.run";
    type Plan = MovePlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let planned = Self::at_rest(v, &TopicSelection::read(v, &[v.required("name")?]).await?)?;
        let fields = html! {
            (Field::text(v, "replicas", v.t("Brokers", "Broker"))
                .value(id_list(&planned.current))
                .hint(v.t("The first one is the preferred leader.", "第一个是首选 Leader。"))
                .required())
            (throttle_field(v))
            (ui::submit(v.t("Preview", "预览")))
        };
        let page = Page::new(v.t("Move a partition", "迁移分区"), Self::headline(v, &planned));
        Ok(Some(page.body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<MovePlan>> {
        let target = broker_ids(v, "replicas")?;
        let rate = throttle_of(v)?;
        let chosen = TopicSelection::with_usage(v, &[v.required("name")?]).await?;
        let planned = PlannedMove { target, ..Self::at_rest(v, &chosen)? };
        let brokers = brokers::list(&mut chosen.client.admin()?).await?;
        let serving = Vec::from_iter(brokers.iter().filter(|one| !one.fenced).map(|one| one.broker_id));
        let can_hold = |id: &i32| serving.contains(id) || planned.current.contains(id);
        if planned.target.is_empty() || !planned.target.iter().all(can_hold) {
            let ids = id_list(&serving);
            return Err(PageError::field(
                "replicas",
                tr!(v, "Enter running brokers: {ids}.", "请输入在线的 Broker：{ids}。"),
            ));
        }
        let headline = Self::headline(v, &planned);
        let mut plan = MovePlan::new(vec![planned], rate);
        let shown = run_command(v, &plan, &[]);
        plan.moves.retain(|one| one.target != one.current);
        Ok(plan.preview(v, &chosen, headline).await.command(shown).back(chosen.home()))
    }

    async fn apply(v: &Visit, plan: MovePlan) -> PageResult<Done> {
        plan.start(v).await
    }
}

fn items(text: &str) -> Vec<&str> {
    text.split([',', '，', ' ']).filter(|item| !item.is_empty()).collect()
}

fn broker_ids(v: &Visit, field: &'static str) -> PageResult<Vec<i32>> {
    let ids: Option<Vec<i32>> = items(v.param(field)).iter().map(|id| id.parse().ok().filter(|id| *id >= 0)).collect();
    let problem = v.t("Enter each id once, such as 1, 2, 3.", "请输入不重复的 ID，如 1, 2, 3。");
    ids.filter(|ids| BTreeSet::from_iter(ids).len() == ids.len()).ok_or_else(|| PageError::field(field, problem))
}

fn run_command(v: &Visit, plan: &MovePlan, flags: &[&str]) -> String {
    let word =
        |one: &PlannedMove| format!("{}:{}={}", one.topic, one.partition, odradek_client::text::ids(&one.target));
    let words: Vec<String> = plan.moves.iter().map(word).collect();
    let throttle = plan.rate.map(rate_word);
    let flags: Vec<&str> = flags.iter().copied().chain(throttle.iter().flat_map(|rate| ["--throttle", rate])).collect();
    v.console.command_on(&["reassign", "run"], &Vec::from_iter(words.iter().map(String::as_str)), &flags)
}

/// The action that changes the throttle of running reassignments, or removes it if no rate is given. The `off`
/// parameter skips the form.
pub struct Throttle;

impl Action for Throttle {
    const PATH: &str = "/cluster/moves/throttle";
    const NAME: &str = "reassign.throttle";
    type Plan = Option<u64>;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let title = v.t("Throttle the running moves", "为进行中的迁移限速");
        let form =
            ui::form(v, &Url::new(Self::PATH), html! { (throttle_field(v)) (ui::submit(v.t("Preview", "预览"))) });
        Ok((!v.has("off")).then(|| Page::new(title, title).body(form)))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Option<u64>>> {
        let rate = throttle_of(v)?;
        let client = v.cluster().await?;
        let ongoing = moves::ongoing(&mut client.admin()?, &[]).await?;
        let left = busiest_bytes_left(&ongoing, &moves::sizes(&client, &ongoing).await);

        let word = rate.map_or_else(|| "off".to_owned(), rate_word);
        let headline = match rate.map(|rate| v.byte_rate(rate)) {
            Some(rate) => tr!(v, "Throttle the moves to {rate}", "将迁移限速为 {rate}"),
            None => v.t("Remove the throttle", "移除限速").to_owned(),
        };

        let count = v.counted(ongoing.len(), "running move", "个进行中的迁移");
        let effect = match rate {
            Some(rate) => {
                let span = v.span_words(((left as f64 * 1000.0 / rate as f64) as i64).max(1000));
                ActionEffect::plain(
                    v.t("time", "耗时"),
                    tr!(v, "The rest of {count} takes about {span}.", "{count}还需约 {span}。"),
                )
            }
            None if ongoing.is_empty() => ActionEffect::plain(
                v.t("time", "耗时"),
                v.t("Replicas that fall behind catch up at full speed again.", "落后的副本将重新以全速追赶。"),
            ),
            None => ActionEffect::warn(
                v.t("clients", "客户端"),
                tr!(
                    v,
                    "The replication of {count} competes with clients for disks and network.",
                    "{count}将与客户端争用磁盘和网络。"
                ),
            ),
        };

        let preview = Preview::new(rate, &headline, format!("throttle {word}"))
            .effects([effect])
            .undo(v.t("Set another throttle while the moves run.", "迁移期间可随时重新设置限速。"))
            .command(v.console.command(["reassign", "throttle", &word]))
            .button(&headline)
            .back(Url::new(MOVES));
        Ok(if rate.is_some() && ongoing.is_empty() { preview.refuse(nothing_moves(v)) } else { preview })
    }

    async fn apply(v: &Visit, rate: Option<u64>) -> PageResult<Done> {
        throttle::change(&v.cluster().await?, rate).await?;
        v.console.paces.forget();
        v.console.watcher.refresh().await;
        let flash = if rate.is_some() {
            v.t("Set the throttle.", "已设置限速。")
        } else {
            v.t("Removed the throttle.", "已移除限速。")
        };
        Ok(Done::new(Url::new(MOVES), flash))
    }
}

fn nothing_moves(v: &Reader) -> &'static str {
    v.t("No partition is moving.", "没有正在迁移的分区。")
}

/// The action that cancels the reassignment of one partition, of one topic, or of all topics.
pub struct CancelMoves;

pub struct CancellationPlan {
    moves: Vec<OngoingReassignment>,
    /// The `(name, ID)` pairs of the topics at the time of the preview, to detect a recreated topic.
    topics: BTreeSet<(String, String)>,
}

impl Action for CancelMoves {
    const PATH: &str = "/cluster/moves/cancel";
    const NAME: &str = "reassign.cancel";
    type Plan = CancellationPlan;

    async fn preview(v: &Visit) -> PageResult<Preview<CancellationPlan>> {
        let name = Some(v.param("name")).filter(|name| !name.is_empty());
        let partition = v.parsed::<i32>("partition")?.filter(|_| name.is_some());
        let chosen = TopicSelection::read(v, name.as_slice()).await?;
        let mut admin = chosen.client.admin()?;
        let mut ongoing = moves::ongoing(&mut admin, &[]).await?;
        ongoing
            .retain(|one| name.is_none_or(|name| name == one.topic) && partition.is_none_or(|at| at == one.partition));

        let leaving = brokers::list(&mut admin).await?.into_iter();
        let leaving = leaving.filter(|one| one.decommissioning).map(|one| one.broker_id);
        let leaving = Vec::from_iter(leaving.filter(|id| ongoing.iter().any(|one| one.removing.contains(id))));
        let effects = cancellation_effects(v, &ongoing, &moves::sizes(&chosen.client, &ongoing).await, &leaving);

        let target = name.map(|name| partition.map_or_else(|| name.to_owned(), |at| format!("{name}:{at}")));
        let shown = match &target {
            Some(target) => v.console.command_on(&["reassign", "cancel"], &[target], &[]),
            None => v.console.command(["reassign", "cancel", "--all"]),
        };
        let count = v.counted(ongoing.len(), "move", "个迁移");
        let is_empty = ongoing.is_empty();
        let audit = format!("cancel {} moves of {}", ongoing.len(), target.as_deref().unwrap_or("all topics"));

        let plan = CancellationPlan { moves: ongoing, topics: chosen.identities().into_iter().collect() };
        let preview = Preview::new(plan, tr!(v, "Cancel {count}", "取消 {count}"), audit)
            .command(shown)
            .facts(name.map(|_| chosen.identities()))
            .button(tr!(v, "Cancel {count}", "取消 {count}"))
            .back(Url::new(MOVES));
        Ok(if is_empty {
            preview.refuse(nothing_moves(v))
        } else {
            preview
                .effects(effects)
                .undo(v.t("Start the moves again; they copy from the beginning.", "可重新开始迁移，但需从头复制。"))
        })
    }

    /// Cancels the previewed reassignments that are still running, and leaves any others alone. The list is not among
    /// the preview's facts, because reassignments finish all the time.
    async fn apply(v: &Visit, plan: CancellationPlan) -> PageResult<Done> {
        let chosen = TopicSelection::read(v, &[]).await?;
        let identities = chosen.identities().into_iter().filter(|identity| plan.topics.contains(identity));
        let same_topics = BTreeSet::from_iter(identities.map(|(name, _)| name));
        let key = |one: &OngoingReassignment| (one.topic.clone(), one.partition, one.replicas.clone());
        let previewed = BTreeSet::from_iter(plan.moves.iter().map(key));
        let mut admin = chosen.client.admin()?;
        let ongoing = moves::ongoing(&mut admin, &[]).await?.into_iter();
        let meant = ongoing.filter(|one| same_topics.contains(&one.topic) && previewed.contains(&key(one)));
        let outcomes = moves::cancel(&mut admin, meant.map(|one| (one.topic, one.partition))).await?;
        v.console.paces.forget();
        v.console.watcher.refresh().await;
        done(&outcomes, "NO_REASSIGNMENT_IN_PROGRESS", |count| {
            let count = v.counted(count, "move", "个迁移");
            tr!(v, "Cancelled {count}.", "已取消 {count}。")
        })
    }
}

fn cancellation_effects(
    v: &Reader,
    ongoing: &[OngoingReassignment],
    sizes: &ReplicaSizes,
    leaving: &[i32],
) -> Vec<ActionEffect> {
    let count = v.counted(ongoing.len(), "partition returns to its|partitions return to their", "个分区");
    let mut effects =
        vec![ActionEffect::plain(v.t("replicas", "副本"), tr!(v, "{count} old replicas.", "{count}将恢复原有副本。"))];
    if let Some(copied) = moves::all_copied(ongoing, sizes) {
        let done = v.bytes(copied.done);
        let total = v.bytes(copied.total);
        let text = tr!(v, "{done} of {total} are copied, and are discarded.", "共 {total}，已复制的 {done} 将被丢弃。");
        effects.push(ActionEffect::warn(v.t("replication", "复制"), text));
    }
    effects.extend(leaving.iter().map(|id| {
        let text = say!(v,
            { "The decommission of broker " (ui::broker(*id)) " starts its moves again, unless it is stopped." },
            { "Broker " (ui::broker(*id)) " 正在下线；若不停止下线，迁移会重新开始。" });
        ActionEffect::warn(v.t("broker", "Broker"), text)
    }));
    effects
}
