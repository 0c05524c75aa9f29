//! The table of the cluster's feature versions (KIP-584), and the action that changes one.

use odradek_proto::admin::{DescribeFeaturesRequest, FeatureDescription, UpdateFeatureRequest, UpgradeType};

use crate::pages::topics::resize::at_field;
use crate::prelude::*;

pub async fn read(client: &Client) -> Result<Vec<FeatureDescription>, ClientError> {
    let mut features = client.admin()?.call("features", DescribeFeaturesRequest::default()).await?.features;
    features.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(features)
}

pub fn table(v: &Visit, features: &[FeatureDescription]) -> Html {
    let change = |feature: &FeatureDescription| {
        let url = Url::new(UpdateFeature::PATH).with("name", &feature.name);
        let name = ui::plain(&feature.name);
        html! {
            @if !v.console.is_read_only && feature.min_level < feature.max_level {
                a.action href=(url) aria-label=(tr!(v, "Change {name}", "修改 {name}")) { (v.t("Change…", "修改…")) }
            }
        }
    };
    Table::new(v, v.t("Features", "特性"), features)
        .text(v.t("Feature", "特性"), |feature| ui::name(&feature.name))
        .number(v.t("Level", "级别"), |feature| feature.finalized_level)
        .number(v.t("Supported", "支持范围"), |feature| format!("{} – {}", feature.min_level, feature.max_level))
        .prose(v.t("Meaning", "含义"), |feature| html! { span.soft { (meaning(v, &feature.name)) } })
        .text(v.t("Change", "修改"), change)
        .prefix("features")
        .render()
}

fn meaning(v: &Reader, feature: &str) -> &'static str {
    match feature {
        "eligible.leader.replicas.version" => v.t(
            "From level 1, a replica outside the ISR that holds all committed records may become the leader.",
            "从级别 1 起，持有全部已提交记录但不在 ISR 中的副本也可成为 Leader。",
        ),
        "group.version" => v.t(
            "From level 1, consumers may use group.protocol=consumer.",
            "从级别 1 起，消费者可使用 group.protocol=consumer。",
        ),
        "kraft.version" => {
            v.t("From level 1, controllers can join and leave the quorum.", "从级别 1 起，控制器可以加入和退出仲裁。")
        }
        "metadata.version" => {
            v.t("The version of Kafka whose metadata the nodes exchange.", "节点之间交换的元数据所对应的 Kafka 版本。")
        }
        "odradek.metadata.records" => v.t(
            "From level 1, users, ACLs and quotas can be created. From level 2, deleted topics can be restored. From level 3, topics can be tiered. From level 5, ACLs can name groups of users.",
            "从级别 1 起，可以创建用户、ACL 和配额。从级别 2 起，可以恢复已删除的主题。从级别 3 起，主题可以使用分层存储。从级别 5 起，ACL 可以指定用户组。",
        ),
        "share.version" => v.t("From level 1, consumers may form share groups. Level 2 adds their dead letters.", "从级别 1 起，消费者可组成共享组。级别 2 增加死信。"),
        "streams.version" => v.t(
            "From level 1, Kafka Streams may use its own group protocol.",
            "从级别 1 起，Kafka Streams 可使用专用的组协议。",
        ),
        "transaction.version" => v.t(
            "From level 2, each transaction has its own producer epoch.",
            "从级别 2 起，每个事务都有自己的生产者纪元。",
        ),
        _ => "",
    }
}

pub struct UpdateFeature;

async fn named(v: &Visit, client: &Client) -> PageResult<FeatureDescription> {
    let name = v.required("name")?;
    let found = read(client).await?.into_iter().find(|feature| feature.name == name);
    found.ok_or_else(|| PageError::not_found(v.t("The cluster has no such feature.", "集群没有这个特性。")))
}

impl Action for UpdateFeature {
    const PATH: &str = "/cluster/feature";
    const NAME: &str = "feature.update";
    type Plan = UpdateFeatureRequest;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let FeatureDescription { name, finalized_level, min_level, max_level } = named(v, &v.cluster().await?).await?;
        let fields = html! {
            (Field::number(v, "level", v.t("New level", "新级别"))
                .value(finalized_level)
                .hint(tr!(v, "From {min_level} to {max_level}.", "{min_level} 到 {max_level}。"))
                .required())
            (ui::submit(v.t("Preview", "预览")))
        };
        let headline = say!(v, { "Change the level of " (ui::name(&name)) }, { "修改 " (ui::name(&name)) " 的级别" });
        let page = Page::new(v.t("Change a feature", "修改特性"), headline).lead(meaning(v, &name));
        Ok(Some(page.body(ui::form(v, &v.url(), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let client = v.cluster().await?;
        let FeatureDescription { name, finalized_level: before, .. } = named(v, &client).await?;
        let level = v.parsed::<u16>("level")?.map_or(before, i32::from);
        let is_downgrade = level < before;
        let upgrade_type = if is_downgrade { UpgradeType::SafeDowngrade } else { UpgradeType::Upgrade }.into();
        let request =
            UpdateFeatureRequest { name: name.clone(), level: Some(level), upgrade_type, ..Default::default() };
        let dry_run = UpdateFeatureRequest { validate_only: true, ..request.clone() };
        client.admin()?.call(&name, dry_run).await.map_err(|error| at_field("level", error))?;

        let snapshot = v.console.watcher.refresh().await;
        let kind = if name == "group.version" { "consumer" } else { name.trim_end_matches(".version") };
        let new_groups = snapshot.groups.iter().filter(|group| group.group_type.eq_ignore_ascii_case(kind)).count();
        let shown = ui::name(&name);
        let setting = format!("{name}={level}");
        let headline = say!(v,
            { "Set " (shown) " from level " (before) " to " (level) },
            { "将 " (shown) " 的级别从 " (before) " 改为 " (level) });

        let undo = match name.as_str() {
            "kraft.version" | "odradek.metadata.records" => v
                .t(
                    "This cannot be undone, and no node can return to an older version.",
                    "此操作无法撤销，任何节点都无法退回旧版本。",
                )
                .to_owned(),
            "metadata.version" if !is_downgrade => {
                v.t("The cluster may refuse to return to the lower level.", "集群可能拒绝退回较低的级别。").to_owned()
            }
            _ => tr!(v, "Set level {before} again.", "重新设为级别 {before}。"),
        };

        let words = ["quorum", "features", "--set", &setting].into_iter().chain(is_downgrade.then_some("--downgrade"));
        let preview = Preview::new(request, headline, format!("set {setting}, {before} before")).back(links::cluster());
        if level == before {
            return Ok(preview.refuse(v.t("The feature has this level already.", "该特性已是此级别。")));
        }
        Ok(preview
            .effects(effects(v, &name, level, is_downgrade, new_groups))
            .undo(undo)
            .command(v.console.command(words))
            .facts(before)
            .destructive(&name)
            .button(tr!(v, "Set level {level}", "设为级别 {level}")))
    }

    async fn apply(v: &Visit, request: Self::Plan) -> PageResult<Done> {
        let name = request.name.clone();
        let level = request.level();
        v.cluster().await?.admin()?.call(&name, request).await?;
        v.console.watcher.refresh().await;
        let name = ui::name(&name);
        Ok(Done::new(
            links::cluster(),
            say!(v, { (name) " is at level " (level) "." }, { (name) " 已设为级别 " (level) "。" }),
        ))
    }
}

/// Lists the effects of changing a feature's level. `new_groups` is the number of groups that use the protocol that the
/// feature enables.
fn effects(v: &Reader, name: &str, level: i32, is_downgrade: bool, new_groups: usize) -> Vec<ActionEffect> {
    let mut effects = Vec::new();
    if level == 0 && new_groups > 0 {
        let count = v.counted(new_groups, "group uses|groups use", "个消费组");
        let text =
            tr!(v, "{count} the new protocol, whose consumers are then refused", "{count}使用新协议，其消费者将被拒绝");
        effects.push(ActionEffect::bad(v.t("groups", "消费组"), html! { b { (text) } }));
    }

    if name == "eligible.leader.replicas.version" && level > 0 {
        let text = v.t(
            "Single brokers lose their own min.insync.replicas.",
            "单个 Broker 自己的 min.insync.replicas 会被移除。",
        );
        effects.push(ActionEffect::warn(v.t("configs", "配置"), text));
    }

    let text = if is_downgrade {
        tr!(v, "All nodes stop using the levels above {level} at once.", "所有节点立即停用高于 {level} 的级别。")
    } else {
        tr!(
            v,
            "A node that does not support level {level} can no longer join.",
            "不支持级别 {level} 的节点将无法再加入。"
        )
    };
    effects.push(ActionEffect::warn(v.t("nodes", "节点"), text).note(meaning(v, name)));
    effects
}
