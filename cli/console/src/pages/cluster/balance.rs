//! The balancer's page, which shows its state, its goals and why it is waiting, and the action that pauses or resumes
//! it.

use std::time::Duration;

use odradek_client::admin::Admin;
use odradek_operations::cluster::balance;
use odradek_proto::admin::{BalanceFinding, BalanceGoal, BalanceStatus, PlannedMove};

use super::plan::id_list;
use super::reassign::Reassign;
use super::{BALANCE, MOVES, tabs};
use crate::prelude::*;

async fn controllers(v: &Visit) -> PageResult<Admin> {
    if v.console.watcher.ready().await.is_kafka() {
        return Err(PageError::unsupported(v.t("Apache Kafka has no balancer.", "Apache Kafka 没有自动均衡功能。")));
    }
    Ok(v.cluster().await?.controllers("balance").await?)
}

fn is_paused(status: &BalanceStatus) -> bool {
    status.state == "paused"
}

pub async fn show(v: &Visit) -> PageResult {
    let status = balance::describe(&mut controllers(v).await?).await?;
    let headline = match status.state.as_str() {
        "off" => v.t("The balancer is off", "自动均衡已关闭"),
        "balanced" => v.t("Nothing has to move", "无需迁移"),
        "advising" => v.t("The balancer recommends moves", "自动均衡建议迁移"),
        "moving" => v.t("The balancer is moving partitions", "正在自动迁移分区"),
        "paused" => v.t("The balancer is paused", "自动均衡已暂停"),
        "stuck" => v.t("The balancer needs attention", "自动均衡需要处理"),
        _ => v.t("The balancer is waiting", "自动均衡正在等待"),
    };
    let lead = match status.mode.as_str() {
        "off" => v.t("Its mode is off: it plans nothing.", "模式为 off：不做任何规划。"),
        "repair" => v.t(
            "Its mode is repair: it fixes lost replicas, rack placement and full disks.",
            "模式为 repair：自动处理丢失的副本、机架分布和过满的磁盘。",
        ),
        "full" => v.t(
            "Its mode is full: it repairs, and balances data across brokers.",
            "模式为 full：自动修复，并均衡各 Broker。",
        ),
        _ => {
            v.t("Its mode is advise: it recommends moves, and starts none.", "模式为 advise：只给出建议，不执行迁移。")
        }
    };

    let pause = if is_paused(&status) { v.t("Resume…", "恢复…") } else { v.t("Pause…", "暂停…") };
    let body = html! {
        (tabs(v, BALANCE))
        div {
            @if !status.findings.is_empty() { (ui::attention(status.findings.iter().map(|one| line(v, one, html! {})))) }
            p.actions {
                @if status.state != "off" { (ui::action(v, &Url::new(PauseBalance::PATH), pause)) }
                (ui::action(v, &Url::new(Reassign::PATH), v.t("Plan a reassignment…", "规划重分配…")))
                (ui::button(&Url::new(super::ALL_CONFIGS), v.t("Configs of all brokers", "所有 Broker 的配置")))
            }
            @if !status.goals.is_empty() { (ui::section(v.t("Unmet goals", "未达成的目标"), "", goal_table(v, &status.goals))) }
            @if !status.moves.is_empty() {
                @let all = html! { a href=(Url::new(MOVES)) { (v.t("Progress of all moves", "全部迁移进度")) } };
                (ui::section(v.t("Moves in progress", "正在迁移"), all, move_table(v, &status.moves)))
            }
            (ui::same(v, &v.console.command(["balance"])))
        }
    };
    Ok(Page::new(v.t("Balancer", "自动均衡"), headline).lead(lead).in_progress(status.state == "moving").body(body))
}

/// Renders a balancer finding that needs an operator's attention, for the overview page.
pub fn concern(v: &Reader, finding: &BalanceFinding) -> Html {
    line(v, finding, ui::button(&Url::new(BALANCE), v.t("Balancer", "自动均衡")))
}

/// Renders a balancer finding. Only the headline is localised: the details come from the controller, in English.
fn line(v: &Reader, finding: &BalanceFinding, next: Html) -> Html {
    let headline = match finding.kind.as_str() {
        "outage" => v.t("Too many brokers are down for a repair", "离线的 Broker 过多，暂不修复"),
        "rack_silent" => v.t("A whole rack is down", "整个机架已离线"),
        "no_source" | "no_broker" | "no_room" | "eligible_leader" => {
            v.t("Lost replicas cannot be replaced", "无法替换丢失的副本")
        }
        "stalled" | "blocked" => v.t("Moves make no progress", "迁移没有进展"),
        "rack_full" | "one_rack" => v.t("Replicas share a rack", "多个副本位于同一机架"),
        "disk_full" => v.t("A disk stays too full", "磁盘仍然过满"),
        "no_target" => v.t("A decommission cannot continue", "Broker 下线无法继续"),
        "no_progress" => v.t("Replicas do not catch up", "副本无法追上"),
        "emptied" => v.t("A broker is kept empty", "Broker 保持为空"),
        "paused" => v.t("No move can start", "不会开始新的迁移"),
        "absent" => v.t("A broker may return", "Broker 可能恢复"),
        "lost" => v.t("A broker counts as lost", "Broker 被视为丢失"),
        "maintenance" => v.t("A broker is in maintenance", "Broker 正在维护"),
        "held" | "placed" | "reassigning" => v.t("Partitions are skipped", "部分分区暂不迁移"),
        "decommission" => v.t("A decommission has priority", "等待 Broker 下线完成"),
        "settling" => v.t("The brokers have changed lately", "Broker 近期有变动"),
        "relieved" => v.t("A broker has lately been too full", "Broker 近期曾过满"),
        "unmeasured" => v.t("Sizes are not known", "数据大小未知"),
        "advice" => v.t("A repair is advised", "建议修复"),
        "little_room" | "freeing" => v.t("A broker is low on disk space", "Broker 剩余空间不足"),
        "oversized" | "uneven" => v.t("The brokers cannot be fully balanced", "各 Broker 无法完全均衡"),
        _ => v.t("The balancer reports", "自动均衡提示"),
    };

    let tone = if finding.level == balance::PROBLEM { Tone::Bad } else { Tone::Plain };
    let detail = html! {
        (ui::message(&finding.text))
        @if let Some(until_ms) = finding.until_timestamp_ms {
            (say!(v, { " (until " (v.time(until_ms)) ")" }, { "（至 " (v.time(until_ms)) "）" }))
        }
        br; b { (v.t("Next: ", "下一步：")) } code { (finding.next_command) }
    };
    ui::concern(tone, v.t("balance", "均衡"), headline, detail, next)
}

fn goal_words(v: &Reader, goal: &str) -> &'static str {
    match goal {
        "replicas" => v.t("Replace lost replicas", "替换丢失的副本"),
        "racks" => v.t("Spread replicas across racks", "分散到更多机架"),
        "room" => v.t("Relieve full disks", "缓解过满的磁盘"),
        "bytes" => v.t("Balance disk usage", "均衡各 Broker 的数据量"),
        _ => v.t("Spread topics evenly", "均匀分布各主题"),
    }
}

fn goal_table(v: &Visit, goals: &[BalanceGoal]) -> Html {
    let bytes =
        |goal: &BalanceGoal| goal.bytes_left.map_or(v.t("unknown", "未知").to_owned(), |bytes| v.bytes(bytes));
    let action =
        |goal: &BalanceGoal| if goal.is_automatic { v.t("automatic", "自动") } else { v.t("advice", "建议") };
    Table::new(v, v.t("Unmet goals", "未达成的目标"), goals)
        .text(v.t("Goal", "目标"), |goal| goal_words(v, &goal.goal))
        .number(v.t("Moving", "迁移中"), |goal| goal.running)
        .number(v.t("Planned", "待迁移"), |goal| goal.planned)
        .number(v.t("To copy", "待复制"), bytes)
        .text(v.t("Action", "处理方式"), action)
        .render()
}

fn move_table(v: &Visit, moves: &[PlannedMove]) -> Html {
    Table::new(v, v.t("Moves in progress", "正在迁移"), moves)
        .text(v.t("Topic", "主题"), |one| ui::topic(&one.topic))
        .number(v.t("Partition", "分区"), |one| one.partition)
        .text(v.t("From", "从"), |one| id_list(&one.current))
        .text(v.t("To", "到"), |one| id_list(&one.target))
        .text(v.t("Goal", "目标"), |one| goal_words(v, &one.goal))
        .render()
}

/// The action that pauses the balancer, or resumes it if it is paused.
pub struct PauseBalance;

impl Action for PauseBalance {
    const PATH: &str = "/cluster/balance/pause";
    const NAME: &str = "balance.pause";
    /// True to resume the balancer, false to pause it.
    type Plan = bool;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let resumes = is_paused(&balance::describe(&mut controllers(v).await?).await?);
        let (verb, title, effect, undo) = if resumes {
            (
                "resume",
                v.t("Resume the balancer", "恢复自动均衡"),
                v.t("It begins the moves that its mode allows.", "将按当前模式开始迁移。"),
                v.t("A pause stops further moves.", "可再次暂停，以停止新的迁移。"),
            )
        } else {
            (
                "pause",
                v.t("Pause the balancer", "暂停自动均衡"),
                v.t(
                    "It starts no moves, not even repairs. Moves in progress continue.",
                    "不再开始新的迁移或修复。已开始的迁移将继续。",
                ),
                v.t("Resume it on the same page.", "可在同一页面恢复。"),
            )
        };

        Ok(Preview::new(resumes, title, format!("{verb} the balancer"))
            .effects([ActionEffect::plain(v.t("moves", "迁移"), effect)])
            .undo(undo)
            .command(v.console.command(["balance", verb]))
            .facts(resumes)
            .button(title)
            .back(Url::new(BALANCE)))
    }

    async fn apply(v: &Visit, resumes: bool) -> PageResult<Done> {
        balance::pause(&mut controllers(v).await?, resumes.then_some(Duration::ZERO)).await?;
        let done = if resumes {
            v.t("The balancer is resumed.", "自动均衡已恢复。")
        } else {
            v.t("The balancer is paused.", "自动均衡已暂停。")
        };
        Ok(Done::new(Url::new(BALANCE), done))
    }
}
