//! The page of the data loss ledger, and the action that acknowledges its entries.

use odradek_client::admin::Admin;
use odradek_operations::cluster::losses;
use odradek_proto::admin::Loss;

use super::LOSSES;
use crate::prelude::*;

/// The maximum number of losses that a preview lists.
const PREVIEWED_MAX: usize = 5;

async fn controllers(v: &Visit) -> PageResult<Admin> {
    if v.console.watcher.ready().await.is_kafka() {
        let reason = v.t("Apache Kafka does not record data loss events.", "Apache Kafka 不记录数据丢失。");
        return Err(PageError::unsupported(reason));
    }
    Ok(v.cluster().await?.controllers("loss").await?)
}

pub async fn list(v: &Visit) -> PageResult {
    let all = losses::list(&mut controllers(v).await?, true).await?;
    let open = all.iter().filter(|loss| !loss.acknowledged).count();
    let headline = match open {
        0 => v.t("No unacknowledged data loss", "没有需要处理的数据丢失").to_owned(),
        count => v.counted(count, "loss is|losses are", "项数据丢失") + v.t(" not acknowledged", "尚未确认"),
    };
    let lead = v.t(
        "The data loss ledger lists committed records that are lost, or may be. The cluster is unhealthy until each \
         loss is acknowledged.",
        "此处记录已丢失或可能丢失的已提交记录。每项丢失确认之前，集群都处于不健康状态。",
    );

    let state = |loss: &Loss| {
        if losses::is_resolved(loss) {
            html! { span.soft { (v.t("nothing was lost", "没有丢失")) } }
        } else if loss.acknowledged {
            html! { span.soft { (v.t("acknowledged", "已确认")) } }
        } else {
            ui::action(v, &Url::new(AcknowledgeLosses::PATH).with("id", loss.id), v.t("Acknowledge…", "确认…"))
        }
    };
    let title = v.t("Losses", "数据丢失");
    let table = Table::new(v, title, &all)
        .number("ID", |loss| loss.id)
        .text(v.t("Time", "时间"), |loss| v.time(loss.first_timestamp_ms))
        .text(v.t("Partition", "分区"), partition)
        .text(v.t("Offsets", "位移"), |loss| if losses::is_resolved(loss) { "–".into() } else { losses::offsets(loss) })
        .prose(v.t("Cause", "原因"), |loss| cause(v, loss))
        .prose(v.t("Where they may still be", "记录可能仍在"), |loss| copies(v, loss))
        .text("", state)
        .empty(v.t("No data loss has been recorded.", "没有任何丢失记录。"));

    Ok(Page::new(title, headline).lead(lead).body(html! {
        (super::tabs(v, LOSSES))
        @if open > 1 {
            p.actions { (ui::action(v, &Url::new(AcknowledgeLosses::PATH), v.t("Acknowledge all…", "全部确认…"))) }
        }
        (table.render())
        (ui::same(v, &v.console.command(["loss", "list", "--all"])))
    }))
}

/// Renders an unacknowledged data loss for the overview page.
pub fn concern(v: &Reader, loss: &Loss) -> Html {
    let at = partition(loss);
    let offsets = losses::offsets(loss);
    let headline = match (loss.from_offset, loss.to_offset) {
        _ if loss.topic.is_empty() => html! { (v.t("More losses than the ledger holds", "丢失数量超出记录上限")) },
        (Some(_), Some(_)) => say!(v, { (at) " has lost offsets " (offsets) }, { (at) " 丢失了位移 " (offsets) }),
        _ => say!(v, { (at) " may have lost records" }, { (at) " 可能丢失了记录" }),
    };
    ui::concern(Tone::Bad, v.t("lost", "丢失"), headline, cause(v, loss), button(v))
}

pub fn more_concern(v: &Reader, count: usize) -> Html {
    let headline = v.t("", "另有 ").to_owned() + &v.counted(count, "more loss|more losses", "项数据丢失");
    ui::concern(Tone::Bad, v.t("lost", "丢失"), headline, "", button(v))
}

fn button(v: &Reader) -> Html {
    ui::button(&Url::new(LOSSES), v.t("Losses", "数据丢失"))
}

fn partition(loss: &Loss) -> Html {
    html! { @if !loss.topic.is_empty() { (ui::topic(&loss.topic)) ":" (loss.partition) } }
}

fn cause(v: &Reader, loss: &Loss) -> Html {
    let reader = ui::name(&loss.reader);
    let text = match loss.cause.as_str() {
        "cut" => v.t("A replica truncated records that its leader did not have.", "副本截断了 Leader 没有的记录。"),
        "unclean_election" => {
            v.t("An out-of-sync replica became the leader (unclean leader election).", "未同步的副本成为了 Leader。")
        }
        "lost_replicas" => v.t(
            "Every in-sync replica may have lost power, had unreadable records, or restarted on a replaced or restored disk.",
            "所有同步副本都可能遭遇了断电、记录无法读取或文件被替换。",
        ),
        "damaged_segment" => v.t("A segment cannot be read.", "有日志段无法读取。"),
        "lost_object" => v.t("An object in the store is missing or corrupt.", "对象存储中有对象缺失或损坏。"),
        "restore" => v.t("The topic was restored from the object store.", "该主题从对象存储恢复。"),
        "failover" => v.t("The topic's mirror failed over.", "该主题的镜像发生了故障转移。"),
        "unread" => {
            return say!(v, { "Deleted before group " (reader) " had read them." }, { "在消费组 " (reader) " 读取前被删除。" });
        }
        "uncopied" => {
            return say!(v, { "Deleted before mirror " (reader) " had copied them." }, { "在镜像 " (reader) " 复制前被删除。" });
        }
        _ => return ui::message(&loss.summary),
    };
    html! { (text) }
}

fn copies(v: &Reader, loss: &Loss) -> Html {
    html! {
        @for copy in &loss.copies {
            div {
                "Broker " (ui::broker(copy.broker_id))
                @if let Some(command) = losses::dump_command(copy) { (v.t(", on its machine: ", "，在其主机上运行：")) code { (command) } }
            }
        }
    }
}

pub struct AcknowledgeLosses;

impl Action for AcknowledgeLosses {
    const PATH: &str = "/cluster/losses/acknowledge";
    const NAME: &str = "loss.acknowledge";
    type Plan = Vec<i64>;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let only = v.param("id");
        let mut open = losses::list(&mut controllers(v).await?, false).await?;
        open.retain(|loss| only.is_empty() || loss.id.to_string() == only);
        let ids: Vec<i64> = open.iter().map(|loss| loss.id).collect();

        let count = v.counted(ids.len(), "loss|losses", "项数据丢失");
        let title = tr!(v, "Acknowledge {count}", "确认 {count}");
        let listed = open.iter().take(PREVIEWED_MAX).map(|loss| {
            ActionEffect::bad(v.t("lost", "丢失"), html! { (partition(loss)) " " (losses::offsets(loss)) })
                .note(cause(v, loss))
        });
        let health = v.t(
            "They no longer make the cluster unhealthy. They stay in the ledger, and kept records stay on their disks.",
            "确认后不再影响集群健康状态。记录仍会保留在此处，已保存的消息仍留在磁盘上。",
        );

        let audit = format!("acknowledge losses {}", odradek_client::text::some_of(&ids));
        let preview = Preview::new(ids.clone(), &title, audit)
            .effects(listed.chain([ActionEffect::plain(v.t("health", "健康状态"), health)]))
            .undo(v.t("An acknowledgement cannot be undone.", "确认后无法撤销。"))
            .command(v.console.command(["loss", "ack", if only.is_empty() { "--all" } else { only }]))
            .facts(&ids)
            .button(&title)
            .back(Url::new(LOSSES));
        Ok(if ids.is_empty() {
            preview.refuse(v.t("Nothing is left to acknowledge.", "没有待确认的丢失。"))
        } else {
            preview
        })
    }

    async fn apply(v: &Visit, ids: Self::Plan) -> PageResult<Done> {
        let acknowledged = losses::acknowledge(&mut controllers(v).await?, ids).await?;
        v.console.watcher.refresh().await;
        let count = v.counted(acknowledged.len(), "loss|losses", "项数据丢失");
        Ok(Done::new(Url::new(LOSSES), tr!(v, "Acknowledged {count}.", "已确认 {count}。")))
    }
}
