//! The actions that add and remove ACLs. A preview shows who would lose access. It comes from a dry run on the
//! controllers or, where they cannot make one, from the console's own evaluation of the ACLs.

use std::collections::BTreeSet;

use odradek_client::access::rights::{self, ResourcePattern};
use odradek_client::access::{EVERYBODY, decision, messages};
use odradek_common::security::{AclBinding, AclPermission};
use odradek_operations::cluster::acls::{self, Judged};
use odradek_proto::admin::{AccessLoss, AlterAclsResponse, ExportedAcl};

use super::{STYLE, name, refused, require_alter, resource, rights as form, user_url};
use crate::prelude::*;

/// The maximum number of lost permissions that a preview lists individually.
const LOSSES_SHOWN: usize = 12;

/// A set of ACLs to add or remove. They all have the same principal, permission type and host.
pub struct AclPlan {
    acls: BTreeSet<AclBinding>,
    is_removal: bool,
    /// Allows a change that takes `Alter` on the cluster away from the user who makes it.
    force: bool,
}

impl AclPlan {
    async fn run(&self, v: &Visit, validate_only: bool) -> PageResult<Judged<AlterAclsResponse>> {
        let none = BTreeSet::new();
        let (additions, removals) = if self.is_removal { (&none, &self.acls) } else { (&self.acls, &none) };
        let judged = acls::alter(&v.cluster().await?, additions, removals, self.force, validate_only).await;
        judged.map_err(|error| refused(v, error))
    }

    async fn preview(mut self, v: &Visit, principal: &str, headline: Html) -> PageResult<Preview<Self>> {
        // Force the dry run, so that the preview shows a lockout instead of refusing it.
        self.force = true;
        let Judged { outcome, are_settings_assumed } = self.run(v, true).await?;
        self.force = outcome.locks_out_caller;

        let is_removal = self.is_removal;
        let changed = Vec::from_iter(outcome.added.iter().chain(&outcome.removed).filter_map(messages::acl));
        let words = Vec::from_iter(changed.iter().map(|acl| {
            format!("{} {} on {} from {}", acl.permission, acl.operation, ResourcePattern::of(acl).text(), acl.host)
        }));
        let audit = format!("{} for {principal}: {}", if is_removal { "remove" } else { "add" }, words.join("; "));
        let same = commands(v, &changed, is_removal, self.force);
        let back = html! { @for command in commands(v, &changed, !is_removal, false) { code { (command) } br; } };
        let assumed = v.t(
            "The broker does not reveal its super users, or whether resources without ACLs are open. The defaults are assumed.",
            "Broker 未提供超级用户列表，也未说明没有 ACL 的资源是否开放，此处按默认值判断。",
        );

        let preview = Preview::new(self, headline, audit).back(user_url(principal));
        if changed.is_empty() {
            return Ok(preview.refuse(if is_removal {
                v.t("This ACL does not exist any more.", "此 ACL 已不存在。")
            } else {
                v.t("These ACLs exist already.", "这些 ACL 已存在。")
            }));
        }

        let tag = if is_removal { v.t("removes", "移除") } else { v.t("adds", "新增") };
        let preview = preview
            .effects(changed.iter().map(|acl| ActionEffect::plain(tag, super::acls::sentence(v, acl))))
            .effects(loss_effects(v, &outcome))
            .effects(outcome.restoring_mirrors.iter().map(|mirror| {
                let text = tr!(
                    v,
                    "Mirror {mirror} has copied this ACL, and will create it again. Revoke it at the source.",
                    "此 ACL 由镜像 {mirror} 复制而来，镜像会再次创建它。请在源集群上撤销。"
                );
                ActionEffect::warn(v.t("mirror", "镜像"), text)
            }))
            .effects(are_settings_assumed.then(|| ActionEffect::plain(v.t("assumed", "假定"), assumed)))
            .undo(back)
            .facts((&changed, &outcome.losses, &outcome.gains, outcome.locks_out_caller))
            .button(if is_removal { v.t("Revoke the ACL", "撤销 ACL") } else { v.t("Add the ACLs", "添加 ACL") });
        let preview = same.into_iter().fold(preview, Preview::command);
        Ok(if outcome.locks_out_caller { preview.destructive(rights::short_principal(principal)) } else { preview })
    }

    async fn apply(self, v: &Visit) -> PageResult<Done> {
        let outcome = self.run(v, false).await?.outcome;
        let count = v.counted(outcome.added.len() + outcome.removed.len(), "ACL", "条 ACL");
        let text = if self.is_removal {
            tr!(v, "Revoked {count}.", "已撤销 {count}。")
        } else {
            tr!(v, "Added {count}.", "已添加 {count}。")
        };
        let page = self.acls.first().filter(|_| !outcome.locks_out_caller).map(|acl| user_url(&acl.principal));
        Ok(Done::new(page.unwrap_or_else(links::overview), text))
    }
}

/// Returns the `odradek acl` commands that add or remove `acls`, which must differ only in their resources and
/// operations.
fn commands(v: &Visit, acls: &[AclBinding], is_removal: bool, force: bool) -> Vec<String> {
    let Some(first) = acls.first() else { return Vec::new() };
    let is_denial = first.permission == AclPermission::Deny;
    let verb = match (is_removal, is_denial) {
        (true, _) => "revoke",
        (false, true) => "deny",
        (false, false) => "grant",
    };

    let mut shared = Vec::new();
    // Without `--host`, `revoke` would remove the ACLs for all hosts.
    if is_removal || *first.host != *"*" {
        shared.extend(["--host", &*first.host]);
    }
    let switches = [(is_removal && is_denial, "--denied"), (is_removal, "--execute"), (force, "--force")];
    shared.extend(switches.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));

    let wanted = Vec::from_iter(acls.iter().map(|acl| (ResourcePattern::of(acl), acl.operation)));
    let command = |words: Vec<String>| {
        let flags = Vec::from_iter(words.iter().map(String::as_str).chain(shared.iter().copied()));
        v.console.command_on(&["acl", verb], &[rights::short_principal(&first.principal)], &flags)
    };
    rights::flag_words(&wanted).into_iter().map(command).collect()
}

fn loss_effects(v: &Visit, outcome: &AlterAclsResponse) -> Vec<ActionEffect> {
    let own = v.t(
        "You lose ALTER on the cluster, and cannot undo this change yourself.",
        "你将失去集群的 ALTER 权限，且无法自行撤销此变更。",
    );
    let mut effects = Vec::from_iter(
        outcome.locks_out_caller.then(|| ActionEffect::bad(v.t("you", "你自己"), html! { b { (own) } })),
    );

    let own_user = v.console.own_user().map(|user| format!("User:{user}"));
    if outcome.losses.iter().any(|loss| own_user.as_ref() == Some(&loss.principal)) {
        let text = v.t(
            "The console’s own account loses access. Its charts and alarms cover only what it may describe.",
            "控制台自身的账号将失去权限。图表和告警只涵盖该账号有权查看的内容。",
        );
        effects.push(ActionEffect::bad(v.t("console", "控制台"), text));
    }

    effects.extend(listed_effects(v, &outcome.losses, outcome.more_losses, false));
    if effects.is_empty() {
        effects.push(ActionEffect::plain(v.t("access", "影响"), v.t("Nobody loses access.", "没有人会失去权限。")));
    }

    if decision::yields_to_cluster(outcome) {
        let text = v.t(
            "A user with CREATE or DELETE on the cluster can still create or delete these topics.",
            "拥有集群 CREATE 或 DELETE 权限的用户仍可创建或删除这些主题。",
        );
        effects.push(ActionEffect::plain(v.t("stays", "保留"), text));
    }

    effects.extend(outcome.gains.iter().flat_map(|all| listed_effects(v, &all.gains, all.more, true)));
    effects
}

/// Lists the first losses or gains, and counts the rest. `is_partial` is true if the dry run has not found them all.
fn listed_effects(v: &Reader, all: &[AccessLoss], is_partial: bool, is_gain: bool) -> Vec<ActionEffect> {
    let tag = if is_gain { v.t("opens", "开放") } else { v.t("locks out", "失去权限") };
    let shown = all.iter().take(LOSSES_SHOWN).filter_map(|one| effect_sentence(v, one, is_gain));
    let mut effects = Vec::from_iter(shown.map(|sentence| ActionEffect::warn(tag, sentence)));
    let more = all.len().saturating_sub(LOSSES_SHOWN);
    if more > 0 || is_partial {
        let more = v.number(more);
        let bound = if is_partial { v.t("at least ", "至少 ") } else { "" };
        effects.push(ActionEffect::warn(tag, tr!(v, "And {bound}{more} more.", "另有 {bound}{more} 项。")));
    }
    effects
}

fn effect_sentence(v: &Reader, loss: &AccessLoss, is_gain: bool) -> Option<Html> {
    let resource = resource(v, &messages::lost_pattern(loss)?);
    let operations = v.list(&loss.operations);
    let others = if is_gain {
        v.t("Every user", "所有用户")
    } else {
        v.t("Every user without a grant of its own", "没有自己的相应授权的所有用户")
    };
    let who = html! { b { @if loss.principal == EVERYBODY { (others) } @else { (name(&loss.principal)) } } };
    let verb = if is_gain { v.t(" gains ", " 将获得") } else { v.t(" loses ", " 将失去") };
    Some(html! {
        (say!(v, { (who) (verb) (operations) " on " (resource) }, { (who) (verb) (resource) " 的 " (operations) " 权限" }))
        @if loss.host != "*" { (v.t(", from ", "，来源 ")) (name(&loss.host)) }
        @if !loss.member_of.is_empty() { (v.t(", if a member of ", "，前提是属于 ")) (name(&loss.member_of)) }
        @if is_gain && loss.principal == EVERYBODY { (v.t(", unless an ACL denies it", "，除非有 ACL 拒绝")) }
    })
}

pub struct AddAcls;

impl Action for AddAcls {
    const PATH: &str = "/access/grant";
    const NAME: &str = "acl.add";
    type Plan = AclPlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        require_alter(v)?;
        let title = v.t("Grant or deny access", "授权或拒绝访问");
        let permissions =
            [("allow", v.t("Grant", "授权")), ("deny", v.t("Deny, whatever is granted", "拒绝（优先于任何授权）"))];
        let user_hint = v.t(
            "A name, a certificate’s subject, Group:NAME for a group in OAuth tokens, or * for everybody.",
            "用户名、证书主题、表示 OAuth 令牌中用户组的 Group:名称，或用 * 表示所有人。",
        );
        let fields = html! {
            (form::user_field(v).hint(user_hint))
            (Field::select(v, "permission", v.t("Permission", "许可"), permissions))
            (form::fields(v, v.t("Here and below: a name, a prefix such as orders*, or *.", "此处及下方：名称、orders* 这样的前缀，或 *。")))
            (Field::text(v, "host", v.t("Only from this address or range", "仅限此地址或网段")).placeholder(v.t("anywhere", "任意地址")))
            (ui::submit(v.t("Preview", "预览")))
        };
        Ok(Some(Page::new(title, title).style(STYLE).body(ui::form(v, &Url::new(Self::PATH), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        require_alter(v)?;
        let principal = form::principal(v)?;
        let wanted = form::wanted(v)?;
        let host = Some(v.param("host").trim()).filter(|host| !host.is_empty()).unwrap_or("*");
        let host = rights::host(host).map_err(|error| form::at_field(v, error))?;

        let who = name(&principal);
        let (permission, headline) = match v.param("permission") {
            "allow" => (AclPermission::Allow, say!(v, { "Grant access to " (who) }, { "向 " (who) " 授权" })),
            "deny" => (AclPermission::Deny, say!(v, { "Deny access to " (who) }, { "拒绝 " (who) " 的访问" })),
            _ => return Err(PageError::field("permission", v.t("Choose a value from the list.", "请从列表中选择。"))),
        };
        let plan = AclPlan {
            acls: rights::bindings(&wanted, &principal, &[host], permission),
            is_removal: false,
            force: false,
        };

        // Warn about ACLs that may have no effect: a mistyped user, an unknown principal type, or group ACLs that the
        // cluster ignores.
        let near = super::users::typo_effect(v, &principal).await?;
        let unmatched = (!rights::can_match(&principal)).then(|| {
            let text = v.t(
                "Every authenticated principal has the type User or Group, so this applies to nobody.",
                "所有登录身份的类型都是 User 或 Group，因此这不会对任何人生效。",
            );
            ActionEffect::warn(v.t("name", "名称"), text)
        });
        let dormant = acls::dormant_groups_warning(&mut super::brokers(v).await?, &plan.acls).await;
        let dormant = dormant.map(|_| ActionEffect::warn(v.t("name", "名称"), super::groups_dormant(v)));
        Ok(plan.preview(v, &principal, headline).await?.effects(near).effects(unmatched).effects(dormant))
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        plan.apply(v).await
    }
}

pub struct RevokeAcl;

impl RevokeAcl {
    pub fn url(acl: &AclBinding) -> Url {
        Url::new(Self::PATH)
            .with("principal", &acl.principal)
            .with("permission", acl.permission)
            .with("operation", acl.operation)
            .with("type", acl.resource_kind)
            .with("pattern", acl.pattern)
            .with("name", &acl.resource_name)
            .with("host", &acl.host)
    }
}

impl Action for RevokeAcl {
    const PATH: &str = "/access/revoke";
    const NAME: &str = "acl.revoke";
    type Plan = AclPlan;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        require_alter(v)?;
        let text = |field| v.param(field).to_owned();
        let named = ExportedAcl {
            resource_type: text("type"),
            resource_name: text("name"),
            pattern: text("pattern"),
            principal: text("principal"),
            host: text("host"),
            operation: text("operation"),
            permission: text("permission"),
        };
        let missing = || PageError::invalid(v.t("Choose an ACL in the list.", "请在列表中选择一条 ACL。"));
        let acl = messages::acl(&named).ok_or_else(missing)?;
        let who = name(&acl.principal);
        let headline = match acl.permission {
            AclPermission::Allow => say!(v, { "Revoke a grant of " (who) }, { "撤销 " (who) " 的一项授权" }),
            AclPermission::Deny => say!(v, { "Lift a denial of " (who) }, { "解除对 " (who) " 的一项拒绝" }),
        };
        AclPlan { acls: [acl].into(), is_removal: true, force: false }.preview(v, &named.principal, headline).await
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        plan.apply(v).await
    }
}
