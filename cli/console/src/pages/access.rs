//! The pages for users, ACLs and quotas. Each page reads the cluster during its request, with the logged-in user's
//! credentials.
//!
//! `acls` lists ACLs, `grants` changes them, and `check` explains access decisions. `rights` has the form fields that
//! the last two share.

mod acls;
mod check;
mod grants;
mod quotas;
mod rights;
mod users;

use odradek_client::access::EVERYBODY;
use odradek_client::access::rights::{AccessRight, ResourcePattern};
use odradek_common::ErrorCode;
use odradek_common::security::{Operation, PatternKind, Resource, ResourceKind};
use odradek_operations::cluster::BrokerClient;

use crate::prelude::*;

const ACLS: &str = "/access";
const USERS: &str = "/access/users";
const USER: &str = "/access/user";
const QUOTAS: &str = "/access/quotas";
const CHECK: &str = "/access/check";
const STYLE: &str = "/assets/access.css";
/// The display limit for a principal or resource name. It fits every topic name and a typical certificate subject.
const NAME_CHARS_MAX: usize = 250;

pub fn routes(routes: &mut Routes) {
    routes.page(ACLS, acls::list);
    routes.page(USERS, users::list);
    routes.page(USER, users::show);
    routes.page(QUOTAS, quotas::list);
    routes.page(CHECK, check::show);
    routes.action::<grants::AddAcls>();
    routes.action::<grants::RevokeAcl>();
    routes.action::<users::CreateUser>();
    routes.action::<users::ChangePassword>();
    routes.action::<users::DeleteUser>();
    routes.action::<quotas::SetQuota>();
    routes.action::<quotas::RemoveQuota>();
    routes.asset(STYLE, include_str!("access/access.css"));
}

fn tabs(v: &Reader, current: &str) -> Html {
    let tabs = [
        (ACLS, v.t("ACLs", "ACL")),
        (USERS, v.t("Users", "用户")),
        (QUOTAS, v.t("Quotas", "配额")),
        (CHECK, v.t("Check a permission", "检查权限")),
    ];
    ui::tabs(v.t("Access", "访问控制"), tabs.map(|(path, text)| (Url::new(path), text, path == current)))
}

async fn brokers(v: &Visit) -> Result<BrokerClient, ClientError> {
    v.cluster().await?.brokers().await
}

fn has_no_authorizer(error: &ClientError) -> bool {
    error.code == Some(ErrorCode::SecurityDisabled)
}

/// Renders the page for a tab that cannot be shown because the cluster has no authorizer or the user lacks permission.
/// The page keeps its tabs, because the others may need different permissions. Returns any other error.
fn unreadable(v: &Visit, current: &str, error: ClientError) -> PageResult {
    let title = v.t("Access", "访问控制");
    if has_no_authorizer(&error) {
        let headline = v.t("Every client may do everything", "任何客户端都可以执行任何操作");
        let lead = v.t(
            "The cluster has no authorizer, and so no ACLs. `authorizer.class.name` turns them on; the guide’s page \
             “Securing a cluster” has the steps.",
            "集群未启用授权器，因此没有 ACL。设置 `authorizer.class.name` 即可启用，步骤见指南中的 Securing a cluster。",
        );
        return Ok(Page::new(title, headline).lead(ui::message(lead)).body(tabs(v, current)));
    }
    let error = refused(v, error);
    if !error.is_denial() {
        return Err(error);
    }
    let headline = v.t("Your user may not see this", "你的用户无权查看此内容");
    Ok(Page::new(title, headline).status(error.status).lead(ui::message(&error.message)).body(tabs(v, current)))
}

/// Converts a client error for display. A missing cluster permission gets a message in the user's language.
fn refused(v: &Reader, error: ClientError) -> PageError {
    match &*error.missing_rights {
        [(ResourcePattern { kind: ResourceKind::Cluster, .. }, operation)] => lacking(v, *operation),
        _ => error.into(),
    }
}

fn lacking(v: &Reader, operation: Operation) -> PageError {
    let text = tr!(v, "This needs the permission `{operation}` on the cluster.", "需要集群的 `{operation}` 权限。");
    PageError::new(403, text)
}

/// Fails unless the user has `Alter` on the cluster. Kafka's protocol has no dry run for users and ACLs, so a preview
/// would not otherwise reveal the missing permission.
fn require_alter(v: &Visit) -> PageResult<()> {
    if v.rights().may_alter { Ok(()) } else { Err(lacking(v, Operation::Alter)) }
}

/// Renders a link to an action, or nothing if the user lacks `Alter` on the cluster or the console is read-only.
fn action(v: &Visit, url: &Url, label: &str) -> Html {
    html! { @if v.rights().may_alter { (ui::action(v, url, label)) } }
}

fn user_url(principal: &str) -> Url {
    Url::new(USER).with("principal", principal)
}

fn name(text: &str) -> Html {
    ui::text_up_to(text, NAME_CHARS_MAX)
}

/// Renders a principal as a link to its page.
fn principal(v: &Reader, principal: &str) -> Html {
    html! {
        a href=(user_url(principal)) { (name(principal)) }
        @if principal == EVERYBODY { " " span.soft { (v.t("(everybody)", "（所有人）")) } }
    }
}

fn groups_dormant(v: &Reader) -> Html {
    ui::message(v.t(
        "The ACLs of groups have no effect in this cluster. Apache Kafka needs a custom authorizer for them.",
        "用户组的 ACL 在此集群中不起作用。Apache Kafka 需要自定义授权器。",
    ))
}

fn kind_name(v: &Reader, kind: ResourceKind) -> &'static str {
    match kind {
        ResourceKind::Topic => v.t("topic", "主题"),
        ResourceKind::Group => v.t("group", "消费组"),
        ResourceKind::Cluster => v.t("cluster", "集群"),
        ResourceKind::TransactionalId => v.t("transactional id", "事务 ID"),
        ResourceKind::DelegationToken => v.t("token", "委托令牌"),
        ResourceKind::User => v.t("user", "用户"),
    }
}

/// Describes a resource pattern, such as `topic orders`, `every topic that begins with orders`, `every topic` or
/// `the cluster`.
fn resource(v: &Reader, pattern: &ResourcePattern) -> Html {
    let kind = kind_name(v, pattern.kind);
    let shown = html! { span.mono { (name(&pattern.name)) } };
    match (pattern.pattern, pattern.resource()) {
        (_, Some(Resource::Cluster)) => html! { (v.t("the cluster", "集群")) },
        (_, Some(_)) => html! { (kind) " " (shown) },
        (PatternKind::Literal, None) => say!(v, { "every "(kind) }, { "所有"(kind) }),
        (PatternKind::Prefixed, None) => {
            say!(v, { "every " (kind) " that begins with " (shown) }, { "以 " (shown) " 开头的所有" (kind) })
        }
    }
}

/// Describes an operation on a resource, such as `READ on topic orders`.
fn right(v: &Reader, (pattern, operation): &AccessRight) -> Html {
    let resource = resource(v, pattern);
    say!(v, { (operation.name()) " on " (resource) }, { (resource) " 的 " (operation.name()) " 权限" })
}
