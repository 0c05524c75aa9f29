//! The list of SCRAM users, the page of one principal, and the actions on users.
//!
//! A password is accepted only in a form's body. It stays on the server until the confirmation, and no page echoes it.

use odradek_client::access::selection::contains;
use odradek_client::access::users::{PasswordTerms, UserMechanisms, check_name, check_password};
use odradek_client::access::{EVERYBODY, rights};
use odradek_client::error::ErrorKind;
use odradek_common::security::Secret;
use odradek_operations::cluster::users::{self, PasswordFailure, PasswordPlan, UserDeletion};
use odradek_proto::admin::ListAclsRequest;

use super::grants::AddAcls;
use super::{
    CHECK, STYLE, USERS, acls, action, brokers, has_no_authorizer, name, quotas, refused, require_alter, tabs,
    unreadable, user_url,
};
use crate::prelude::*;

fn mechanism_names(v: &Reader, mechanisms: &UserMechanisms) -> String {
    v.list(mechanisms.keys().map(|mechanism| mechanism.name()))
}

fn buttons(v: &Visit, user: &str) -> Html {
    html! {
        (action(v, &Url::new(ChangePassword::PATH).with("name", user), v.t("New password…", "修改密码…"))) " "
        (action(v, &Url::new(DeleteUser::PATH).with("name", user), v.t("Delete…", "删除…")))
    }
}

pub async fn list(v: &Visit) -> PageResult {
    let all = match users::list(&mut brokers(v).await?).await {
        Ok(all) => Vec::from_iter(all),
        Err(error) => return unreadable(v, USERS, error),
    };

    let search = v.param("q").trim();
    let headline = match all.len() {
        0 => v.t("No user has a password yet", "还没有使用密码的用户").to_owned(),
        count => v.counted(count, "user has|users have", "个用户") + v.t(" a password", "使用密码登录"),
    };
    let lead = v.t(
        "These are the SCRAM users. Users with certificates, OAuth tokens or passwords in a JAAS line exist only in ACLs.",
        "此处是 SCRAM 用户。使用证书、OAuth 令牌或 JAAS 配置中密码的用户只出现在 ACL 中。",
    );

    let title = v.t("Users", "用户");
    let table = Table::new(v, title, all.iter().filter(|(user, _)| contains(user, search)))
        .prose(v.t("User", "用户"), |(user, _)| html! { a href=(user_url(&format!("User:{user}"))) { (name(user)) } })
        .prose(v.t("Mechanisms", "机制"), |(_, mechanisms)| mechanism_names(v, mechanisms))
        .number(v.t("Iterations", "迭代次数"), |(_, mechanisms)| v.number(mechanisms.values().min().unwrap_or(&0)))
        .text("", |(user, _)| buttons(v, user))
        .empty(v.t("No user matches.", "没有匹配的用户。"));
    let filters = html! {
        (Field::text(v, "q", v.t("Name contains", "名称包含")).grow())
        button { (v.t("Search", "搜索")) }
        (action(v, &Url::new(CreateUser::PATH), v.t("New user…", "新建用户…")))
    };

    Ok(Page::new(title, headline).lead(lead).style(STYLE).body(html! {
        (tabs(v, USERS))
        (ui::filters(&Url::new(USERS), filters))
        (table.render())
    }))
}

/// Renders the page of any principal, whether or not it has a SCRAM password.
pub async fn show(v: &Visit) -> PageResult {
    let principal = v.required("principal")?;
    let user = principal.strip_prefix("User:").filter(|_| principal != EVERYBODY);
    let mut brokers = brokers(v).await?;
    let mechanisms = match user {
        Some(user) => users::mechanisms(&mut brokers, user).await.map_err(|error| refused(v, error))?,
        None => UserMechanisms::new(),
    };
    let found = match acls::read(v, ListAclsRequest { principal: principal.to_owned(), ..Default::default() }).await {
        Err(error) if has_no_authorizer(&error) => None,
        found => Some(found.map_err(|error| refused(v, error))?),
    };

    let who = name(principal);
    let headline = match found.as_ref().map(|(page, _)| page.selected) {
        None => {
            say!(v, { (who) " may do everything: the cluster has no authorizer" }, { "集群未启用授权器，" (who) " 可以执行任何操作" })
        }
        Some(0) => say!(v, { "No ACL applies to " (who) }, { "没有适用于 " (who) " 的 ACL" }),
        Some(count) => {
            let count = v.counted(count, "ACL applies|ACLs apply", "条 ACL");
            say!(v, { (count) " to " (who) }, { (count) " 适用于 " (who) })
        }
    };

    let names = mechanism_names(v, &mechanisms);
    let lead = if principal == EVERYBODY {
        v.t("This principal stands for every user.", "此主体代表所有用户。").to_owned()
    } else if odradek_common::security::group_name(principal).is_some() {
        let english =
            "This group stands for the users whose OAuth token names it. Only the identity provider knows its members.";
        v.t(english, "此用户组代表 OAuth 令牌中包含该组的用户。只有身份提供方知道其成员。").to_owned()
    } else if mechanisms.is_empty() {
        let english = "It has no SCRAM password. It may authenticate in another way, such as with a certificate.";
        v.t(english, "该主体没有 SCRAM 密码，可能通过证书等其他方式登录。").to_owned()
    } else {
        tr!(v, "It authenticates with a password, using {names}.", "该用户使用密码登录，机制为 {names}。")
    };

    let word = rights::short_principal(principal);
    let of_acls = html! {
        (ui::button(&Url::new(CHECK).with("user", word), v.t("Check a permission", "检查权限")))
        (action(v, &Url::new(AddAcls::PATH).with("user", word), v.t("Grant or deny…", "授权或拒绝…")))
    };
    let none = v.t(
        "Without an ACL, only a super user has access, unless resources without ACLs are open.",
        "没有 ACL 时只有超级用户可以访问，除非没有 ACL 的资源被设为开放。",
    );
    let of_quotas = match user {
        Some(user) => quotas::section(v, &mut brokers, user).await?,
        None => html! {},
    };

    Ok(Page::new(principal, headline).lead(lead).style(STYLE).body(html! {
        @if let Some(user) = user.filter(|_| !mechanisms.is_empty()) { p.actions { (buttons(v, user)) } }
        @if let Some((page, number)) = &found {
            (ui::section(v.t("ACLs", "ACL"), of_acls, acls::paged_table(v, page, *number, none)))
        }
        (of_quotas)
    }))
}

/// Returns a warning if `principal` looks like a mistyped name of a user with a password.
pub async fn typo_effect(v: &Visit, principal: &str) -> PageResult<Option<ActionEffect>> {
    let Some(near) = users::near(&mut brokers(v).await?, principal).await else { return Ok(None) };
    let near = ui::some_of(v, near.iter().map(|user| name(user)));
    let text = say!(v,
        { "No user with a password has this name. Did you mean " (near) "?" },
        { "没有使用密码且为此名称的用户。是否想输入 " (near) "？" });
    Ok(Some(ActionEffect::warn(v.t("name", "名称"), text)))
}

fn password_fields(v: &Visit) -> Html {
    let field = |name, label: &str| Field::text(v, name, label).secret().autocomplete("new-password").required();
    html! {
        (field("password", v.t("Password", "密码")))
        (field("repeated", v.t("Repeat the password", "再次输入密码")))
        (ui::submit(v.t("Preview", "预览")))
    }
}

/// Reads and validates the new password from the form's body. The query string is ignored, because it would end up in
/// the browser's history and in proxy logs.
fn password(v: &Visit) -> PageResult<Secret> {
    let posted = |field: &str| v.input().fields.iter().find(|(name, _)| name == field).map_or("", |(_, text)| text);
    let text = posted("password");
    if check_password(text).is_err() {
        let english = "A password is one line of 1 to 4,096 bytes, without control characters.";
        return Err(PageError::field("password", v.t(english, "密码为 1 到 4,096 字节的单行文本，不含控制字符。")));
    }
    if text != posted("repeated") {
        return Err(PageError::field("repeated", v.t("The two passwords differ.", "两次输入的密码不一致。")));
    }
    Ok(Secret::new(text))
}

fn user_error(v: &Reader, user: &str, error: ClientError) -> PageError {
    let user = ui::plain(user);
    match error.kind {
        ErrorKind::Exists => {
            PageError::field("name", tr!(v, "The user {user} exists already.", "用户 {user} 已存在。"))
        }
        ErrorKind::NotFound => PageError::not_found(tr!(v, "There is no user {user}.", "用户 {user} 不存在。")),
        _ => refused(v, error),
    }
}

type PasswordChange = (PasswordPlan, Secret);

/// Builds the part of the preview that creating a user and changing a password have in common.
async fn password_preview(v: &Visit, user: &str, is_new: bool, headline: Html) -> PageResult<Preview<PasswordChange>> {
    require_alter(v)?;
    let password = password(v)?;
    let terms = PasswordTerms { user: user.to_owned(), is_new, ..Default::default() };
    let plan = PasswordPlan::read(&mut brokers(v).await?, &terms).await.map_err(|error| user_error(v, user, error))?;
    let names = mechanism_names(v, &plan.mechanisms);
    let login =
        tr!(v, "The user authenticates with this password, using {names}.", "该用户使用此密码登录，机制为 {names}。");
    let stored = v.t("The cluster stores only salted keys.", "集群只保存加盐后的密钥。");
    let verb = if is_new { "create" } else { "password" };
    let facts = plan.mechanisms.clone();
    Ok(Preview::new((plan, password), headline, format!("user {user}"))
        .effects([ActionEffect::plain(v.t("login", "登录"), login).note(stored)])
        .command(v.console.command_on(&["user", verb], &[user], &[]))
        .facts(facts))
}

async fn set_password(v: &Visit, (plan, password): PasswordChange, flash: Html) -> PageResult<Done> {
    match plan.apply(&v.cluster().await?, &password).await {
        Ok(()) => {
            let next = v.end_session_of(&plan.user, false).unwrap_or_else(|| user_url(&format!("User:{}", plan.user)));
            Ok(Done::new(next, flash))
        }
        Err(PasswordFailure { error, is_in_doubt: true }) => {
            let doubt = v.t(
                "Some mechanisms may have the new password. Set it again.",
                "部分机制可能已使用新密码，请重新设置。",
            );
            Err(PageError::failed(format!("{error}. {doubt}")))
        }
        Err(PasswordFailure { error, .. }) => Err(refused(v, error)),
    }
}

pub struct CreateUser;

impl Action for CreateUser {
    const PATH: &str = "/access/create-user";
    const NAME: &str = "user.create";
    type Plan = PasswordChange;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        require_alter(v)?;
        let title = v.t("New user", "新建用户");
        let fields = html! {
            (Field::text(v, "name", v.t("Name", "名称")).placeholder("shop").required())
            (password_fields(v))
        };
        Ok(Some(Page::new(title, title).body(ui::form(v, &Url::new(Self::PATH), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let typed = v.param("name").trim();
        let user = typed.strip_prefix("User:").unwrap_or(typed);
        if check_name(user).is_err() {
            let english = "A name has 1 to 2,048 bytes and no control characters, and is neither * nor ANONYMOUS.";
            return Err(PageError::field(
                "name",
                v.t(english, "名称为 1 到 2,048 字节，不含控制字符，且不能是 * 或 ANONYMOUS。"),
            ));
        }

        let who = name(user);
        let preview =
            password_preview(v, user, true, say!(v, { "Create the user "(who) }, { "创建用户 "(who) })).await?;

        let principal = format!("User:{user}");
        let tag = v.t("access", "权限");
        let access = match acls::read(v, ListAclsRequest { principal: principal.clone(), ..Default::default() }).await {
            Err(error) if has_no_authorizer(&error) => ActionEffect::warn(
                tag,
                v.t(
                    "The cluster has no authorizer, so it may do everything.",
                    "集群未启用授权器，该用户可以执行任何操作。",
                ),
            ),
            Err(error) => return Err(refused(v, error)),
            Ok((page, _)) if page.selected == 0 => {
                ActionEffect::plain(tag, v.t("No ACL applies to it yet.", "尚无适用于该用户的 ACL。"))
            }
            Ok((page, _)) => {
                let count = html! { a href=(user_url(&principal)) { (v.counted(page.selected, "existing ACL", "条现有 ACL")) } };
                ActionEffect::warn(
                    tag,
                    say!(v, { "It gets the rights of " (count) "." }, { "该用户将获得 " (count) " 的权限。" }),
                )
            }
        };

        Ok(preview
            .effects([access])
            .undo(v.t("Delete the user.", "删除该用户即可。"))
            .button(v.t("Create the user", "创建用户"))
            .back(Url::new(USERS)))
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        let who = name(&plan.0.user);
        set_password(v, plan, say!(v, { "Created " (who) "." }, { "已创建 " (who) "。" })).await
    }
}

pub struct ChangePassword;

impl Action for ChangePassword {
    const PATH: &str = "/access/password";
    const NAME: &str = "user.password";
    type Plan = PasswordChange;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        require_alter(v)?;
        let user = v.required("name")?;
        let form = ui::form(v, &Url::new(Self::PATH).with("name", user), password_fields(v));
        Ok(Some(Page::new(v.t("New password", "修改密码"), password_headline(v, user)).body(form)))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let user = v.required("name")?;
        let clients =
            v.t("Clients with the old password can no longer authenticate.", "使用旧密码的客户端将无法再登录。");
        let own = v.t(
            "This is your own user. Your session ends; log in with the new password.",
            "这是你自己的用户。当前会话将结束，请使用新密码登录。",
        );
        let is_own = v.cluster().await?.user() == Some(user);
        Ok(password_preview(v, user, false, password_headline(v, user))
            .await?
            .effect(Tone::Warn, v.t("locks out", "失去权限"), clients)
            .effects(is_own.then(|| ActionEffect::bad(v.t("you", "你自己"), own)))
            .effects(console_effect(v, user))
            .undo(v.t(
                "Set the old password again. The cluster does not keep it.",
                "重新设置旧密码即可。集群不会保留旧密码。",
            ))
            .button(v.t("Change the password", "修改密码"))
            .back(user_url(&format!("User:{user}"))))
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        set_password(v, plan, html! { (v.t("The password is changed.", "密码已修改。")) }).await
    }
}

/// Returns a warning if `user`, whose password is about to become invalid, is the console's own account.
fn console_effect(v: &Visit, user: &str) -> Option<ActionEffect> {
    let text = v.t(
        "The console itself uses this user. Its charts and alarms stop at its next connection, until you put valid \
         credentials into its `--command-config` file and restart it.",
        "控制台自身使用此用户。下次建立连接时，其图表和告警将停止，直到你在其 `--command-config` 文件中填入有效凭据并重启控制台。",
    );
    (v.console.own_user() == Some(user)).then(|| ActionEffect::bad(v.t("console", "控制台"), ui::message(text)))
}

fn password_headline(v: &Reader, user: &str) -> Html {
    say!(v, { "Change the password of " (name(user)) }, { "修改 " (name(user)) " 的密码" })
}

pub struct DeleteUser;

impl Action for DeleteUser {
    const PATH: &str = "/access/delete-user";
    const NAME: &str = "user.delete";
    type Plan = UserDeletion;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        require_alter(v)?;
        let user = v.required("name")?;
        let force = v.has("force");
        // Force the plan, so that deleting one's own user still shows its effects above the refusal.
        let plan =
            UserDeletion::read(&v.cluster().await?, user, true).await.map_err(|error| user_error(v, user, error))?;
        let UserDeletion { mechanisms, is_own, acls, tokens, .. } = plan.clone();

        let who = name(user);
        let locked = say!(v, { b { (who) } " can no longer log in with a password." }, { b { (who) } " 将无法再使用密码登录。" });
        let own = v.t(
            "This is your own user. Your session ends, and you cannot log in again.",
            "这是你自己的用户。当前会话将结束，且无法再次登录。",
        );
        let left = v.counted(acls, "ACL stays, and applies|ACLs stay, and apply", "条 ACL");
        let left = tr!(v, "{left} to a later user of this name.", "{left} 会保留，并适用于以后的同名用户。");
        let valid = v.counted(tokens, "delegation token stays|delegation tokens stay", "个委托令牌");
        let valid = tr!(v, "{valid} valid.", "{valid}仍然有效。");
        let flags = Vec::from_iter(is_own.then_some("--force"));

        let preview =
            Preview::new(plan, say!(v, { "Delete the user "(who) }, { "删除用户 "(who) }), format!("user {user}"))
                .effects(is_own.then(|| ActionEffect::bad(v.t("you", "你自己"), html! { b { (own) } })))
                .effects(console_effect(v, user))
                .effect(Tone::Warn, v.t("locks out", "失去权限"), locked)
                .effects((acls > 0).then(|| ActionEffect::plain(v.t("stays", "保留"), left)))
                .effects((tokens > 0).then(|| ActionEffect::warn(v.t("tokens", "令牌"), valid)))
                .undo(v.t(
                    "Create the user again. The cluster does not keep the password.",
                    "重新创建该用户即可。集群不会保留密码。",
                ))
                .command(v.console.command_on(&["user", "delete"], &[user], &flags))
                .facts(mechanisms)
                .destructive(user)
                .button(v.t("Delete the user", "删除用户"))
                .back(user_url(&format!("User:{user}")));

        if is_own && !force {
            return Ok(preview.refuse(html! {
                (v.t("You would lock yourself out. ", "这会导致你自己无法登录。"))
                a href=(v.url().with("force", "yes")) { (v.t("Delete it anyway…", "仍要删除…")) }
            }));
        }
        Ok(preview)
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        plan.apply(&v.cluster().await?).await.map_err(|error| refused(v, error))?;
        let who = name(&plan.user);
        let next = v.end_session_of(&plan.user, true).unwrap_or_else(|| Url::new(USERS));
        Ok(Done::new(next, say!(v, { "Deleted " (who) "." }, { "已删除 " (who) "。" })))
    }
}
