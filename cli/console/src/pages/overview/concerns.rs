//! Renders the findings of `insight::health` in the user's language, each with its cause and what to do.

use odradek_common::security::NodeKind;
use odradek_operations::insight::evidence::BrokerState;
use odradek_operations::insight::health::{DirectoryTrouble, FindingSubject, HealthFinding};
use odradek_operations::insight::node_troubles::{NodeTrouble, TroubleArea};
use odradek_operations::insight::quorum::{QuorumHealth, RECOVER_COMMAND, add_command};

use crate::pages::cluster::{balance, integrity, losses};
use crate::pages::groups;
use crate::prelude::*;
use crate::watch::{ClusterPart, ClusterSnapshot, ReadingGap};

/// The maximum number of topics or brokers that a finding lists by name. The rest are only counted.
const NAMES_MAX: usize = 3;
/// How long a part of the cluster must be unreadable before the overview reports it, unless that affects a health
/// finding or no broker responds.
const GAP_SHOWN_MS: i64 = 30_000;

/// Returns a headline clause for each kind of problem, starting with unreachable controllers and brokers. Partition
/// problems and lost records are omitted, because the headline's first sentence covers them.
pub fn clauses(v: &Reader, snapshot: &ClusterSnapshot) -> Vec<String> {
    let mut clauses = Vec::new();
    let mut offline = 0;
    let mut filling = 0;
    let mut corrupt = 0;
    let mut missing_voters = 0;
    let mut unhonoured = 0;
    let mut has_store_trouble = false;
    let mut has_queue_trouble = false;
    let mut has_mirror_trouble = false;
    let mut refuses_writes = false;
    let mut has_registry_trouble = false;
    let mut has_twin = false;
    let mut has_config_trouble = false;
    let mut is_stalled = false;
    let mut is_balancer_stuck = false;

    let counted = |count: usize, one: &str, many: &str, chinese: &str| match (count, v.number(count)) {
        (0, _) => None,
        (_, count) if v.is_chinese() => Some(format!("{count} {chinese}")),
        (1, _) => Some(format!("one {one}")),
        (_, count) => Some(format!("{count} {many}")),
    };

    if snapshot.nodes.doubt.is_some() && snapshot.gap(ClusterPart::Quorum).is_some() {
        clauses.push(v.t("the controllers cannot be read", "无法读取控制器").to_owned());
    }

    for finding in &snapshot.findings {
        match &finding.subject {
            FindingSubject::Quorum(QuorumHealth { active: None, .. }) => {
                clauses.push(v.t("no active controller responds", "没有活跃的控制器响应").to_owned());
            }
            FindingSubject::Quorum(QuorumHealth { silent, .. }) => {
                clauses.extend(counted(
                    silent.len(),
                    "controller is unreachable",
                    "controllers are unreachable",
                    "个控制器无响应",
                ));
            }
            FindingSubject::MissingVoter(_) => missing_voters += 1,
            FindingSubject::DivergedBrokers(_) => {
                clauses
                    .push(v.t("the controllers lack the brokers' metadata", "控制器缺少 Broker 的元数据").to_owned());
            }
            FindingSubject::NoBroker => clauses.push(v.t("no broker is serving", "没有 Broker 提供服务").to_owned()),
            FindingSubject::AbsentBrokers(ids) => {
                clauses.extend(counted(ids.len(), "broker is down", "brokers are down", "个 Broker 已离线"));
            }
            FindingSubject::CutOffBrokers(ids) => clauses.extend(counted(
                ids.len(),
                "broker is disconnected from the controllers",
                "brokers are disconnected from the controllers",
                "个 Broker 与控制器失联",
            )),
            FindingSubject::Directory { trouble: DirectoryTrouble::Offline, .. } => offline += 1,
            FindingSubject::Directory { .. } => filling += 1,
            FindingSubject::Corruption { .. } => corrupt += 1,
            FindingSubject::Balance(_) => is_balancer_stuck = true,
            FindingSubject::Node(trouble) => match trouble.area() {
                TroubleArea::Security => unhonoured += 1,
                TroubleArea::Store => has_store_trouble = true,
                TroubleArea::Queue => has_queue_trouble = true,
                TroubleArea::Mirror => has_mirror_trouble = true,
                TroubleArea::Registry => has_registry_trouble = true,
                TroubleArea::Writes => refuses_writes = true,
                TroubleArea::Twin => has_twin = true,
                TroubleArea::Config => has_config_trouble = true,
                TroubleArea::Stalled => is_stalled = true,
            },
            _ => {}
        }
    }

    clauses.extend(counted(
        missing_voters,
        "controller does not vote",
        "controllers do not vote",
        "个控制器不参与投票",
    ));
    clauses.extend(counted(
        unhonoured,
        "security problem needs attention",
        "security problems need attention",
        "个安全问题需要处理",
    ));
    clauses.extend(has_store_trouble.then(|| v.t("the object store needs attention", "对象存储需要处理").to_owned()));
    clauses.extend(has_queue_trouble.then(|| v.t("a queue needs attention", "队列需要处理").to_owned()));
    clauses.extend(has_mirror_trouble.then(|| v.t("a mirror needs attention", "镜像需要处理").to_owned()));
    clauses.extend(
        has_registry_trouble.then(|| v.t("the schema registry needs attention", "Schema 注册中心需要处理").to_owned()),
    );
    clauses.extend(has_twin.then(|| v.t("a broker id is used twice", "有 Broker 存在重复进程").to_owned()));
    clauses.extend(
        has_config_trouble.then(|| v.t("the brokers' configs need attention", "Broker 配置需要处理").to_owned()),
    );
    clauses
        .extend(is_stalled.then(|| v.t("the controllers or a transaction are stalled", "控制器或事务停滞").to_owned()));
    clauses.extend(refuses_writes.then(|| v.t("a broker refuses writes", "有 Broker 拒绝写入").to_owned()));
    clauses.extend(counted(offline, "disk is offline", "disks are offline", "块磁盘离线"));
    clauses.extend(counted(corrupt, "disk has corrupted data", "disks have corrupted data", "块磁盘出现数据损坏"));
    clauses.extend(counted(filling, "disk is filling up", "disks are filling up", "块磁盘即将写满"));
    clauses.extend(is_balancer_stuck.then(|| v.t("the balancer needs attention", "自动均衡需要处理").to_owned()));
    clauses.extend(groups::findings::clauses(v, snapshot));
    clauses.extend(counted(
        snapshot.late_groups().count(),
        "group is falling behind",
        "groups are falling behind",
        "个消费组落后",
    ));
    clauses
}

pub fn list(v: &Visit, snapshot: &ClusterSnapshot, alarms: Option<Html>) -> Html {
    let findings = snapshot.findings.iter().filter_map(|finding| of_finding(v, snapshot, finding));
    ui::attention(findings.chain(alarms).chain(of_gaps(v, &shown_gaps(v, snapshot))))
}

pub fn shown_gaps<'a>(v: &Reader, snapshot: &'a ClusterSnapshot) -> Vec<&'a ReadingGap> {
    let is_shown = |gap: &&ReadingGap| match snapshot.outage() {
        Some(_) => gap.part == ClusterPart::Metadata,
        None => {
            v.now_ms - gap.since_ms >= GAP_SHOWN_MS || snapshot.findings.iter().any(|one| one.problem == gap.message)
        }
    };
    snapshot.gaps.iter().filter(is_shown).collect()
}

fn of_finding(v: &Visit, snapshot: &ClusterSnapshot, finding: &HealthFinding) -> Option<Html> {
    Some(match &finding.subject {
        FindingSubject::Quorum(health) => of_quorum(v, health),
        FindingSubject::MissingVoter(id) => of_missing_voter(v, *id),
        FindingSubject::DivergedBrokers(ids) => of_history(v, ids, Some(links::cluster())),
        FindingSubject::NoBroker => of_brokers(v, snapshot, &Vec::from_iter(snapshot.brokers.iter().map(|one| one.id))),
        FindingSubject::AbsentBrokers(ids) => of_brokers(v, snapshot, ids),
        FindingSubject::CutOffBrokers(ids) => of_cut_off_brokers(v, ids),
        FindingSubject::Partitions { count, topics } => of_partitions(v, snapshot, finding.kind, *count, topics),
        FindingSubject::Directory { broker, path, trouble } => of_directory(v, snapshot, *broker, path, trouble),
        FindingSubject::Corruption { broker, path, integrity } => integrity::concern(v, *broker, path, integrity),
        FindingSubject::Node(trouble) => of_node(v, trouble),
        FindingSubject::Balance(finding) => balance::concern(v, finding),
        FindingSubject::Loss(loss) => losses::concern(v, loss),
        FindingSubject::MoreLosses(count) => losses::more_concern(v, *count),
        FindingSubject::Group(name, trouble) => groups::findings::concern(v, snapshot, name, *trouble)?,
        FindingSubject::MoreGroups(count, trouble) => groups::findings::more_concern(v, snapshot, *count, *trouble),
        FindingSubject::Gap => return None,
    })
}

pub fn of_history(v: &Reader, ids: &[i32], next: Option<Url>) -> Html {
    let brokers = ui::first_of(v, NAMES_MAX, ids.iter().map(|id| html! { (id) }));
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    let headline = say!(v, { "The controllers lack metadata of " (noun) " " (brokers) }, { "控制器缺少 Broker " (brokers) " 的元数据" });
    let detail = say!(
        v,
        { "Leave the brokers running, stop all controllers, and run " code { (RECOVER_COMMAND) } "." },
        { "请保持 Broker 运行，停止所有控制器，然后运行 " code { (RECOVER_COMMAND) } "。" }
    );
    let next = next.map(|url| ui::button(&url, v.t("Controllers", "控制器"))).unwrap_or_default();
    ui::concern(Tone::Bad, v.t("history", "历史"), headline, detail, next)
}

fn of_quorum(v: &Reader, health: &QuorumHealth) -> Html {
    let voters = health.voters;
    let needed = health.voters / 2 + 1;
    let alive = voters - health.silent.len();
    let silent = v.list(&health.silent);
    let headline = match (health.active, health.silent.len()) {
        (None, _) => v.t("No active controller responds", "没有活跃的控制器响应").to_owned(),
        (_, 1) => tr!(v, "Controller {silent} does not respond", "控制器 {silent} 无响应"),
        _ => tr!(v, "Controllers {silent} do not respond", "控制器 {silent} 无响应"),
    };

    let count = tr!(
        v,
        "{alive} of {voters} respond, and {needed} are required.",
        "{voters} 个中有 {alive} 个响应，至少需要 {needed} 个。"
    );
    let detail = html! {
        @if voters > 0 { (count) " " }
        @if health.active.is_none() {
            (v.t("Topics and leaders cannot change until a majority runs.", "多数控制器恢复之前，主题和 Leader 无法变更。"))
        }
    };

    let tone = if health.active.is_some() { Tone::Warn } else { Tone::Bad };
    ui::concern(
        tone,
        v.t("quorum", "仲裁"),
        headline,
        detail,
        ui::button(&links::cluster(), v.t("Controllers", "控制器")),
    )
}

fn of_missing_voter(v: &Reader, id: i32) -> Html {
    let headline = tr!(v, "Controller {id} does not vote", "控制器 {id} 不参与投票");
    let command = add_command(id);
    let detail = say!(
        v,
        { "The quorum tolerates no failure. Run " code { (command) } "." },
        { "仲裁无法容忍任何故障。请运行 " code { (command) } "。" }
    );
    let next = ui::button(&links::cluster(), v.t("Controllers", "控制器"));
    ui::concern(Tone::Warn, v.t("quorum", "仲裁"), headline, detail, next)
}

/// Renders a problem that a node reports. Its description and remedy come from the node, in English only.
fn of_node(v: &Reader, trouble: &NodeTrouble) -> Html {
    let id = trouble.node.id;
    let (node, url) = match (&trouble.mirror, trouble.node.kind) {
        (Some(name), _) => (html! { (v.t("Mirror ", "镜像 ")) (ui::name(name)) }, links::mirror(name)),
        (None, NodeKind::Broker) => (html! { "Broker " (ui::broker(id)) }, links::broker(id)),
        (None, NodeKind::Controller) => (html! { (v.t("Controller ", "控制器 ")) (id) }, links::cluster()),
    };

    let since = v.time(trouble.since_ms);
    let (label, problem) = match trouble.area() {
        TroubleArea::Store => (v.t("store", "对象存储"), v.t("a problem with the object store", "对象存储问题")),
        TroubleArea::Queue => (v.t("queue", "队列"), v.t("a problem with a queue", "队列问题")),
        TroubleArea::Mirror if trouble.mirror.is_none() => {
            (v.t("mirror", "镜像"), v.t("a problem with a mirror", "镜像问题"))
        }
        TroubleArea::Mirror => (v.t("mirror", "镜像"), v.t("a problem", "问题")),
        TroubleArea::Registry => {
            (v.t("registry", "注册中心"), v.t("a problem with the schema registry", "注册中心问题"))
        }
        TroubleArea::Writes => (v.t("writes", "写入"), v.t("a problem with writes", "写入问题")),
        TroubleArea::Twin => (v.t("twin", "重复进程"), v.t("rejected a duplicate broker id", "重复的 Broker 进程")),
        TroubleArea::Config => (v.t("config", "配置"), v.t("a problem with its configs", "配置问题")),
        TroubleArea::Stalled => (v.t("stalled", "停滞"), v.t("work that makes no progress", "停滞的任务")),
        TroubleArea::Security => (v.t("security", "安全"), v.t("a security problem", "安全问题")),
    };

    let headline =
        say!(v, { (node) " has " (problem) " since " (since) }, { (node) " 自 " (since) " 起存在" (problem) });
    let detail = html! {
        (ui::message(trouble.text()))
        @if !trouble.remedy.is_empty() { br; b { (v.t("Remedy: ", "处理方法：")) } (ui::message(&trouble.remedy)) }
    };
    ui::concern(Tone::Bad, label, headline, detail, ui::button(&url, v.t("Details", "详情")))
}

fn of_cut_off_brokers(v: &Reader, ids: &[i32]) -> Html {
    let names = ui::first_of(v, NAMES_MAX, ids.iter().map(|id| ui::broker(*id)));
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    let headline = say!(v, { "The controllers have fenced " (noun) " " (names) }, { "控制器已隔离 Broker " (names) });
    let detail = v.t(
        "Such a broker runs with outdated metadata. Its log names the cause: the network to the controllers, a certificate, or the \
         permission `CLUSTER_ACTION`.",
        "这些 Broker 仍在运行，但元数据已过时。其日志记录了原因：到控制器的网络、证书或 `CLUSTER_ACTION` 权限。",
    );
    let next = ui::button(&links::cluster(), v.t("Details", "详情"));
    ui::concern(Tone::Bad, v.t("broker", "Broker"), headline, ui::message(detail), next)
}

fn of_brokers(v: &Reader, snapshot: &ClusterSnapshot, ids: &[i32]) -> Html {
    let brokers = || ids.iter().filter_map(|id| snapshot.broker(*id));
    let names = ui::first_of(v, NAMES_MAX, ids.iter().map(|id| ui::broker(*id)));
    let (headline, url) = match ids {
        [id] => (say!(v, { "Broker " (names) " is down" }, { "Broker " (names) " 已离线" }), links::broker(*id)),
        _ => (say!(v, { "Brokers " (names) " are down" }, { "Broker " (names) " 已离线" }), links::cluster()),
    };
    let replicas =
        v.counted(brokers().map(|broker| broker.replicas).sum::<usize>(), "replica is|replicas are", "个副本");
    let detail = html! {
        @if let Some(since) = brokers().filter_map(|broker| broker.down_since_ms).min() {
            (say!(v, { "First seen at " (v.time(since)) ". " }, { "最早发现于 " (v.time(since)) "。" }))
        }
        @if ids.iter().any(|id| snapshot.nodes.broker(*id) == BrokerState::Silent) {
            (v.t("The console gets no response, whatever the metadata says. ", "无论元数据如何记录，控制台未收到响应。"))
        }
        (tr!(
            v,
            "{replicas} missing. Start each broker again, or decommission one that is permanently lost.",
            "缺少 {replicas}。请重新启动 Broker；若不再使用，请将其下线。"
        ))
    };
    ui::concern(Tone::Bad, v.t("broker", "Broker"), headline, detail, ui::button(&url, v.t("Details", "详情")))
}

fn of_partitions(v: &Reader, snapshot: &ClusterSnapshot, kind: &str, count: usize, topics: &[String]) -> Html {
    let (tone, tag, words, effect) = match kind {
        "offline" => (
            Tone::Bad,
            v.t("offline", "离线"),
            ("partition has no leader|partitions have no leader", "个分区没有 Leader"),
            v.t("Nobody can read or write until a replica returns.", "副本恢复之前无法读写。"),
        ),
        "single" => (
            Tone::Warn,
            v.t("replicas", "副本"),
            ("partition has one replica|partitions have one replica", "个分区只有一个副本"),
            v.t("The loss of one disk would lose their records.", "一块磁盘损坏就会丢失其记录。"),
        ),
        "writes" => (
            Tone::Bad,
            v.t("writes", "写入"),
            ("partition refuses acks=all|partitions refuse acks=all", "个分区拒绝 acks=all 的写入"),
            v.t("Fewer replicas are in sync than min.insync.replicas.", "同步副本数少于 min.insync.replicas。"),
        ),
        _ => (
            Tone::Warn,
            v.t("replicas", "副本"),
            ("partition has a replica out of sync|partitions have replicas out of sync", "个分区有副本未同步"),
            if snapshot.nodes.doubt.is_some() {
                v.t(
                    "Writes with acks=all may wait until a controller shrinks the ISR.",
                    "acks=all 的写入可能要等到控制器缩小 ISR。",
                )
            } else {
                v.t(
                    "Clients are served, but another failure may stop them.",
                    "客户端暂不受影响，但再出故障可能导致中断。",
                )
            },
        ),
    };

    let names = ui::first_of(v, NAMES_MAX, topics.iter().map(|topic| ui::topic(topic)));
    let detail = say!(v, { "In " (names) ". " (effect) }, { "涉及 " (names) "。" (effect) });
    let url = match topics {
        [topic] => links::topic(topic),
        _ => links::topics().with("show", "troubled"),
    };
    ui::concern(tone, tag, v.counted(count, words.0, words.1), detail, ui::button(&url, v.t("Partitions", "查看分区")))
}

fn of_directory(v: &Reader, snapshot: &ClusterSnapshot, id: i32, path: &str, trouble: &DirectoryTrouble) -> Html {
    let broker = ui::broker(id);
    let path = ui::name(path);
    let (tone, headline, detail, next) = match trouble {
        DirectoryTrouble::Offline => (
            Tone::Bad,
            say!(v, { "A disk of broker " (broker) " is offline" }, { "Broker " (broker) " 有一块磁盘离线" }),
            say!(v, { "Repair " (path) ", and restart the broker." }, { "请修复 " (path) "，然后重启该 Broker。" }),
            ui::button(&links::broker(id), v.t("Details", "详情")),
        ),
        DirectoryTrouble::NearlyFull { free_bytes } => {
            let free = v.bytes(*free_bytes);
            (
                Tone::Bad,
                say!(v, { "Broker " (broker) " has only " (free) " left" }, { "Broker " (broker) " 仅剩 " (free) }),
                say!(v, { "Writes to " (path) " fail when it is full." }, { (path) " 写满后，写入将会失败。" }),
                ui::button(&links::topics().with("sort", "size"), v.t("Largest topics", "最大的主题")),
            )
        }
        DirectoryTrouble::Filling(forecast) => {
            let time = v.forecast(v.now_ms + forecast.full_in_ms);
            let (tone, on, growth) = if forecast.is_imminent() {
                (Tone::Bad, "", v.byte_rate(forecast.bytes_per_second()))
            } else {
                let bytes = v.bytes(forecast.bytes_per_day);
                (Tone::Warn, "on ", tr!(v, "{bytes} a day", "{bytes}/天"))
            };
            let topic = ui::topic(&forecast.topic);
            let detail = html! {
                (say!(v, { (topic) " grows by " (growth) " in " (path) ". " }, { (topic) " 在 " (path) " 中增长 " (growth) "。" }))
                @if let Some(retention) = snapshot.topic(&forecast.topic).and_then(|topic| topic.retention) {
                    @match retention.ms.map(|ms| v.exact_span_words(ms)) {
                        Some(span) if retention.is_tiered =>
                            (tr!(v, "It keeps records on disks for {span}.", "其消息在本地磁盘保留 {span}。")),
                        Some(span) => (tr!(v, "It keeps records for {span}.", "其消息保留 {span}。")),
                        None => (v.t("Its records never expire.", "其消息永不过期。")),
                    }
                }
            };
            (
                tone,
                say!(v, { "Broker " (broker) " will be full " (on) (time) }, { "Broker " (broker) " 将于 " (time) "写满" }),
                detail,
                ui::button(&links::topic(&forecast.topic), v.t("Retention", "保留设置")),
            )
        }
    };
    ui::concern(tone, v.t("disk", "磁盘"), headline, detail, next)
}

/// Renders one entry for all parts of the cluster that could not be read, because a single unresponsive broker often
/// causes several.
fn of_gaps(v: &Visit, gaps: &[&ReadingGap]) -> Option<Html> {
    let first = gaps.iter().min_by_key(|gap| gap.since_ms)?;
    let since = v.time(first.since_ms);
    let detail = ui::message(&first.message);
    if first.part == ClusterPart::Metadata {
        let headline = if first.is_refusal {
            say!(v, { "The login has been refused since " (since) }, { "自 " (since) " 起登录被拒绝" })
        } else {
            say!(v, { "No broker has responded since " (since) }, { "自 " (since) " 起没有 Broker 响应" })
        };
        let detail = html! { (detail) " " (v.t("The console keeps trying.", "控制台会持续重试。")) };
        return Some(ui::concern(Tone::Bad, v.t("cluster", "集群"), headline, detail, ""));
    }
    let parts = v.list(gaps.iter().map(|gap| part_name(v, gap.part)));
    let headline =
        say!(v, { "Not read completely since " (since) ": " (parts) }, { "自 " (since) " 起未能完整读取：" (parts) });
    let next = ui::button(&links::cluster(), v.t("Cluster", "集群"));
    Some(ui::concern(Tone::Warn, v.t("unknown", "未知"), headline, detail, next))
}

fn part_name(v: &Reader, part: ClusterPart) -> &'static str {
    match part {
        ClusterPart::Metadata => v.t("topics", "主题"),
        ClusterPart::Brokers => v.t("brokers", "Broker"),
        ClusterPart::Quorum => v.t("controllers", "控制器"),
        ClusterPart::Traffic => v.t("traffic", "流量"),
        ClusterPart::Disks => v.t("disks", "磁盘"),
        ClusterPart::Offsets => v.t("offsets", "位移"),
        ClusterPart::Groups => v.t("groups", "消费组"),
        ClusterPart::Transactions => v.t("transactions", "事务"),
        ClusterPart::Configs => v.t("settings", "配置"),
    }
}
