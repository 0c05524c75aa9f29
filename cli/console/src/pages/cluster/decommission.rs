//! The actions that decommission a broker and cancel that, and the progress display. Apache Kafka has no decommission.

use odradek_client::admin::Admin;
use odradek_client::error::ErrorKind;
use odradek_operations::cluster::brokers;
use odradek_proto::admin::{BrokerDescription, DecommissionStatus, ListBrokersRequest};

use super::MOVES;
use super::plan::{disk_effect, throttle_effect, throttle_text};
use crate::prelude::*;

pub struct Decommission;

impl Action for Decommission {
    const PATH: &str = "/cluster/decommission";
    const NAME: &str = "broker.decommission";
    type Plan = i32;

    async fn preview(v: &Visit) -> PageResult<Preview<i32>> {
        // Refresh first, because that is slow and a client's timeout starts when the client is created.
        let snapshot = v.console.watcher.refresh().await;
        let (client, mut admin, broker) = subject(v).await?;

        let id = broker.broker_id;
        let title = tr!(v, "Decommission broker {id}", "下线 Broker {id}");
        let preview = Preview::new(id, &title, format!("decommission broker {id}"))
            .command(v.console.command(["broker", "decommission", &id.to_string(), "--no-wait"]))
            .facts((id, broker.broker_epoch))
            .button(&title)
            .back(links::broker(id));

        let status = match brokers::decommission(&mut admin, id, true).await {
            Ok(Some(status)) if !status.decommissioning => status,
            Ok(_) => return Ok(preview.refuse(v.t("The decommission is running already.", "下线已在进行中。"))),
            Err(error) if matches!(error.kind, ErrorKind::Failed | ErrorKind::Denied(_)) => {
                return Ok(preview.refuse(ui::message(error.message)));
            }
            Err(error) => return Err(error.into()),
        };

        // A broker that is down reports no sizes, so fall back to the partition sizes that the other replicas report.
        let held = |topic: &str, index: i32| snapshot.topic(topic)?.partitions.get(index as usize)?.bytes;
        let bytes = brokers::bytes_left(&client, &status).await.or_else(|| {
            status.partitions.iter().filter(|one| !one.shrinks).map(|one| held(&one.topic, one.partition)).sum()
        });
        let throttle = brokers::throttle(&client, &status).await;
        let offline = brokers::offline_partitions(&status);
        let names = ui::some_of(v, offline.iter().map(ui::name));
        let stuck = say!(v, { "It does not end while these partitions have no leader: "(names) }, {
            "以下分区没有 Leader，下线在此期间无法完成："(names)
        });
        let remedy = v.t(
            "Start a broker that has their records, or accept the data loss with an unclean election.",
            "请启动持有其记录的 Broker，或通过 Unclean 选举放弃这些记录。",
        );

        Ok(preview
            .effects((!offline.is_empty()).then(|| ActionEffect::bad(v.t("offline", "离线"), stuck).note(remedy)))
            .effects(effects(v, &broker, &status, bytes))
            .effects(throttle.map(|reach| throttle_effect(v, reach)))
            .effects(disk_effect(v, &status.disks))
            .undo(v.t(
                "Stop it while it runs; moved replicas do not return. After its end, start the broker again.",
                "进行期间可以停止，已迁走的副本不会迁回。完成后重新启动该 Broker 即可再次加入。",
            ))
            .destructive(format!("broker {id}")))
    }

    async fn apply(v: &Visit, id: i32) -> PageResult<Done> {
        brokers::decommission(&mut v.cluster().await?.controllers("broker decommission").await?, id, false).await?;
        v.console.watcher.refresh().await;
        Ok(Done::new(links::broker(id), tr!(v, "Started the decommission of broker {id}.", "已开始下线 Broker {id}。")))
    }
}

fn effects(
    v: &Reader,
    broker: &BrokerDescription,
    status: &DecommissionStatus,
    bytes: Option<u64>,
) -> Vec<ActionEffect> {
    let shrinking = status.partitions.iter().filter(|one| one.shrinks).count();
    let count = v.counted(status.partitions.len() - shrinking, "replica moves|replicas move", "个副本");
    let size = bytes.map_or_else(|| v.t("of unknown size", "大小未知").to_owned(), |bytes| v.bytes(bytes));
    let moves =
        html! { b { (tr!(v, "{count} to other brokers, {size} in all", "{count}将迁到其他 Broker，共 {size}")) } };
    let note = v.t(
        "They move a few at a time, and their partitions keep their replication factor.",
        "迁移分批进行，这些分区的副本数不会减少。",
    );
    let mut effects = vec![ActionEffect::plain(v.t("replication", "复制"), moves).note(note)];
    if shrinking > 0 {
        let count = v.counted(shrinking, "partition loses|partitions lose", "个分区");
        let text = html! { b { (tr!(v, "{count} a replica", "{count}将减少一个副本")) } };
        let note = v.t(
            "They have the default replication factor, and every remaining broker has a replica already.",
            "它们使用默认副本数，且其余每个 Broker 都已有副本。",
        );
        effects.push(ActionEffect::warn(v.t("safety", "安全"), text).note(note));
    }
    if broker.leaders > 0 {
        let count = v.counted(broker.leaders, "partition changes its|partitions change their", "个分区");
        effects
            .push(ActionEffect::plain(v.t("leaders", "Leader"), tr!(v, "{count} leader.", "{count}将更换 Leader。")));
    }
    let end = v.t(
        "Once it is empty, the broker is unregistered, and its process exits.",
        "清空后，该 Broker 会被注销，其进程随即结束。",
    );
    effects.push(ActionEffect::warn(v.t("broker", "Broker"), end));
    effects
}

pub struct Recommission;

impl Action for Recommission {
    const PATH: &str = "/cluster/recommission";
    const NAME: &str = "broker.recommission";
    type Plan = i32;

    async fn preview(v: &Visit) -> PageResult<Preview<i32>> {
        let (_, mut admin, broker) = subject(v).await?;
        let id = broker.broker_id;
        let status = brokers::decommission_status(&mut admin, id).await?.unwrap_or_default();
        let title = tr!(v, "Keep broker {id}", "保留 Broker {id}");
        let preview = Preview::new(id, &title, format!("recommission broker {id}"))
            .command(v.console.command(["broker", "recommission", &id.to_string()]))
            .facts((id, status.decommissioning))
            .button(&title)
            .back(links::broker(id));

        if !status.decommissioning && broker.emptied {
            let text = v.t("The broker receives replicas again.", "该 Broker 将重新接收副本。");
            let undo = v.t("Move all its replicas away again.", "再次迁走其所有副本即可。");
            return Ok(preview.effects([ActionEffect::plain(v.t("replicas", "副本"), text)]).undo(undo));
        }
        if !status.decommissioning {
            return Ok(preview.refuse(v.t("The broker is not being decommissioned.", "该 Broker 没有在下线。")));
        }

        let moving = status.partitions.iter().filter(|one| one.moving).count();
        let moving = v.counted(moving, "running move is|running moves are", "个进行中的迁移");
        let kept = v.counted(status.partitions.len(), "replica", "个副本");
        let text =
            tr!(v, "The broker keeps {kept}, and {moving} cancelled.", "该 Broker 保留 {kept}，{moving}将被取消。");
        let note = v.t(
            "Replicas that have moved stay away until a reassignment.",
            "已迁走的副本不会迁回，可通过重分配再次均衡。",
        );
        Ok(preview
            .effects([ActionEffect::plain(v.t("replicas", "副本"), text).note(note)])
            .undo(v.t("Start the decommission again.", "重新开始下线即可。")))
    }

    async fn apply(v: &Visit, id: i32) -> PageResult<Done> {
        brokers::recommission(&v.cluster().await?, id).await?;
        v.console.paces.forget();
        v.console.watcher.refresh().await;
        Ok(Done::new(links::broker(id), tr!(v, "Broker {id} stays in the cluster.", "Broker {id} 将留在集群中。")))
    }
}

/// Returns a client, a connection to the controllers, and the broker named by the request's `id` parameter.
async fn subject(v: &Visit) -> PageResult<(Client, Admin, BrokerDescription)> {
    if v.console.watcher.ready().await.is_kafka() {
        return Err(PageError::unsupported(absent_on_kafka(v)));
    }
    let id = super::broker::id_of(v)?;
    let client = v.cluster().await?;
    let mut admin = client.controllers("broker decommission").await?;
    let brokers = admin.call("brokers", ListBrokersRequest::default()).await?.brokers;
    let broker = brokers.into_iter().find(|broker| broker.broker_id == id);
    let missing = || PageError::not_found(tr!(v, "No broker {id} is registered.", "Broker {id} 未注册。"));
    Ok((client, admin, broker.ok_or_else(missing)?))
}

pub fn absent_on_kafka(v: &Reader) -> &'static str {
    v.t(
        "Apache Kafka has no decommission. A reassignment to the other brokers empties a broker.",
        "Apache Kafka 没有下线功能。可通过重分配把副本迁到其他 Broker。",
    )
}

/// Renders what remains of a running decommission, with a button that cancels it.
pub async fn progress(v: &Visit, client: &Client, id: i32) -> Result<Html, ClientError> {
    let mut admin = client.controllers("broker decommission").await?;
    let status = brokers::decommission_status(&mut admin, id).await?.unwrap_or_default();
    let bytes = brokers::bytes_left(client, &status).await;
    let left = bytes.and_then(|bytes| v.console.paces.ms_left(Some(id), bytes, client.world.instant()));
    let count = v.counted(status.partitions.len(), "replica", "个副本");
    let moving = v.number(status.partitions.iter().filter(|one| one.moving).count());
    let headline = html! {
        (tr!(v, "{count} to go", "还剩 {count}"))
        @if let Some(size) = bytes.map(|bytes| v.bytes(bytes)) { (tr!(v, ", {size}", "，{size}")) }
        @if let Some(span) = left.map(|ms| v.span_words(ms.max(1000))) { (tr!(v, ", about {span}", "，约需 {span}")) }
    };
    let throttle = brokers::throttle(client, &status).await;
    let detail = html! {
        @if let Some(reach) = throttle { (throttle_text(v, reach)) " " }
        a href=(Url::new(MOVES)) { (tr!(v, "Moving now: {moving}", "正在迁移：{moving}")) }
    };
    let stop = ui::action(v, &Url::new(Recommission::PATH).with("id", id), v.t("Keep the broker…", "保留该 Broker…"));
    Ok(ui::attention([ui::concern(Tone::Warn, v.t("leaving", "下线中"), headline, detail, stop)]))
}
