//! The "Check a permission" page, which shows whether a user may perform an operation, and which ACL or rule decides
//! that.

use std::net::IpAddr;

use odradek_client::access::messages;
use odradek_client::access::rights::{self, AccessRight};
use odradek_common::security::{GROUPS_MAX, Operation, group_name};
use odradek_operations::cluster::acls::{self, IS_OPEN, Judged, SUPER_USERS};
use odradek_operations::sign_in;
use odradek_proto::admin::{AccessDecision, AccessRule, DescribeAccessResponse, ListAclsRequest};

use super::grants::AddAcls;
use super::{ACLS, CHECK, STYLE, action, brokers, name, rights as form, tabs, unreadable};
use crate::prelude::*;

struct AccessQuestion {
    principal: String,
    member_of: Vec<String>,
    host: Option<IpAddr>,
    wanted: Vec<AccessRight>,
}

impl AccessQuestion {
    fn of(v: &Visit) -> PageResult<Self> {
        let principal = form::principal(v)?;
        let wanted = Vec::from_iter(form::wanted(v)?);
        if let Some((pattern, _)) = wanted.iter().find(|(pattern, _)| pattern.resource().is_none()) {
            let text = v.t("A check takes one name, without *.", "检查只接受单个名称，不能包含 *。");
            return Err(PageError::field(form::field_of(pattern.kind), text));
        }
        // Groups are entered one per line, because a group name may contain commas and spaces.
        let member_of = Vec::from_iter(v.param("member_of").lines().filter_map(|line| rights::group(line.trim()).ok()));
        if member_of.len() > GROUPS_MAX {
            return Err(PageError::field(
                "member_of",
                tr!(v, "Enter at most {GROUPS_MAX} groups.", "最多输入 {GROUPS_MAX} 个用户组。"),
            ));
        }
        Ok(Self { principal, member_of, host: v.parsed("host")?, wanted })
    }

    fn commands(&self, v: &Visit) -> Vec<String> {
        let host = self.host.map(|host| format!("--host={host}"));
        let groups = Vec::from_iter(self.member_of.iter().map(|group| format!("--member-of={group}")));
        let command = |words: Vec<String>| {
            let flags = Vec::from_iter(words.iter().chain(&groups).chain(&host).map(String::as_str));
            v.console.command_on(&["acl", "check"], &[rights::short_principal(&self.principal)], &flags)
        };
        rights::flag_words(&self.wanted).into_iter().map(command).collect()
    }
}

pub async fn show(v: &Visit) -> PageResult {
    let mut brokers = brokers(v).await?;
    let title = v.t("Check a permission", "检查权限");
    let mut question = match v.has("right").then(|| AccessQuestion::of(v)) {
        Some(Ok(question)) => question,
        unasked => {
            if let Err(error) = acls::page(&mut brokers, &ListAclsRequest { limit: 1, ..Default::default() }).await {
                return unreadable(v, CHECK, error);
            }
            let lead = v.t("The answer names the ACL or the rule that decides.", "结果会指出起决定作用的 ACL 或规则。");
            let page = Page::new(title, v.t("May this user do that?", "该用户可以执行此操作吗？")).lead(lead);
            let body = |v: &Visit| html! { (tabs(v, CHECK)) (fields(v)) };
            return Ok(match unasked {
                Some(Err(error)) => page.body(body(&v.with_error(error.clone()))).with_error(&error),
                _ => page.body(body(v)),
            });
        }
    };

    if question.member_of.is_empty() {
        question.member_of = sign_in::known_groups(&mut brokers, &question.principal).await?;
    }
    let Judged { outcome, are_settings_assumed } =
        match acls::explain(&mut brokers, &question.principal, &question.member_of, question.host, &question.wanted)
            .await
        {
            Ok(judged) => judged,
            Err(error) => return unreadable(v, CHECK, error),
        };

    let assumed = tr!(
        v,
        "The broker does not reveal `{SUPER_USERS}` and `{IS_OPEN}`. Their defaults are assumed.",
        "Broker 未提供 `{SUPER_USERS}` 和 `{IS_OPEN}`，此处按默认值判断。"
    );
    let by_host = v.t(
        "Some ACLs apply only to certain addresses. Enter the client’s address to include them.",
        "部分 ACL 只适用于特定地址。请输入客户端地址以将其纳入判断。",
    );
    let by_groups = v.t(
        "Groups have ACLs on these resources. Enter the user’s groups to include them.",
        "这些资源上有用户组的 ACL。请输入该用户所属的用户组以将其纳入判断。",
    );

    let has_groups = !question.member_of.is_empty() || group_name(&question.principal).is_some();
    let answer = html! {
        (table(v, &outcome))
        @for command in question.commands(v) { (ui::same(v, &command)) }
    };
    Ok(Page::new(title, headline(v, &outcome)).style(STYLE).body(html! {
        (tabs(v, CHECK))
        @if are_settings_assumed { (ui::notice(Tone::Warn, ui::message(assumed))) }
        @if outcome.depends_on_host { (ui::notice(Tone::Warn, by_host)) }
        @if outcome.depends_on_groups { (ui::notice(Tone::Warn, by_groups)) }
        @if has_groups && outcome.member_of.is_empty() { (ui::notice(Tone::Warn, super::groups_dormant(v))) }
        section { (answer) }
        (ui::section(v.t("Another question", "再次检查"), "", fields(v)))
    }))
}

fn fields(v: &Visit) -> Html {
    let address = Field::text(v, "host", v.t("The client’s address", "客户端地址"));
    let groups = Field::area(v, "member_of", v.t("Member of", "所属用户组"));
    html! {
        form action=(Url::new(CHECK)) {
            (form::user_field(v))
            (groups.hint(v.t("The groups in the user’s OAuth token, one on each line.", "该用户 OAuth 令牌中的用户组，每行一个。")))
            (form::fields(v, v.t("Here and below: one name.", "此处及下方：单个名称。")))
            (address.placeholder(v.t("one that no ACL names", "未被任何 ACL 指定的地址")))
            (ui::submit(v.t("Check", "检查")))
        }
    }
}

fn right_of(decision: &AccessDecision) -> Option<AccessRight> {
    messages::right(decision.check.as_ref()?)
}

fn headline(v: &Reader, outcome: &DescribeAccessResponse) -> Html {
    let who = name(&outcome.principal);
    let denied = Vec::from_iter(outcome.decisions.iter().filter(|one| !one.allowed).filter_map(right_of));
    let all = Vec::from_iter(outcome.decisions.iter().filter_map(right_of));
    let count = v.number(all.len());
    match (&denied[..], &all[..]) {
        ([], [only]) => say!(v, { (who) " has " (super::right(v, only)) }, { (who) " 拥有" (super::right(v, only)) }),
        ([], _) => say!(v, { (who) " has all " (count) " permissions" }, { (who) " 拥有全部 " (count) " 项权限" }),
        ([only], _) => say!(v, { (who) " lacks " (super::right(v, only)) }, { (who) " 缺少" (super::right(v, only)) }),
        _ => say!(v,
            { (who) " lacks " (denied.len()) " of " (count) " permissions" },
            { (who) " 缺少 " (count) " 项权限中的 " (denied.len()) " 项" }),
    }
}

/// Names the permission that decides, if it is not the one that was asked for.
fn other_permission(v: &Reader, decision: &AccessDecision) -> Html {
    let Some(deciding) = decision.decided_by.as_ref().and_then(messages::right) else { return html! {} };
    let right = super::right(v, &deciding);
    match (decision.allowed, deciding.1) {
        (true, Operation::Delete) => {
            say!(v, { (right) " deletes topics, but not records. " }, { (right) "可删除主题，但不能删除记录。" })
        }
        (true, _) => say!(v, { (right) " is enough. " }, { "拥有" (right) "即可。" }),
        (false, _) => say!(v, { "A client also needs " (right) ". " }, { "客户端还需要" (right) "。" }),
    }
}

fn table(v: &Visit, outcome: &DescribeAccessResponse) -> Html {
    let verdict = |one: &AccessDecision| {
        if one.allowed {
            ui::tag(Tone::Good, v.t("allowed", "允许"))
        } else {
            ui::tag(Tone::Warn, v.t("denied", "拒绝"))
        }
    };
    let reason = |one: &AccessDecision| match (one.acl.as_ref().and_then(messages::acl), one.rule()) {
        (Some(acl), _) => super::acls::sentence(v, &acl),
        (_, AccessRule::SuperUser) => {
            ui::message(tr!(v, "The user is in `{SUPER_USERS}`", "该用户在 `{SUPER_USERS}` 中"))
        }
        (_, AccessRule::OpenResource) => ui::message(tr!(
            v,
            "The resource has no ACL, and `{IS_OPEN}` is true",
            "该资源没有 ACL，且 `{IS_OPEN}` 为 true"
        )),
        (_, AccessRule::WritableTopic) => html! { (v.t("The user may write to a topic", "该用户可以写入某个主题")) },
        (_, AccessRule::NoAcl) => html! { (v.t("No ACL allows it", "没有 ACL 允许此操作")) },
        (_, rule) => html! { (rule.as_str_name()) },
    };

    let next = |one: &AccessDecision| {
        let right = messages::deciding_right(one)?;
        if one.rule() == AccessRule::NoAcl {
            return Some(action(v, &form::url(AddAcls::PATH, &outcome.principal, &right)?, v.t("Grant…", "授权…")));
        }
        let (pattern, _) = right;
        let url = Url::new(ACLS).with("user", &outcome.principal).with("type", pattern.kind).with("name", pattern.name);
        one.acl.as_ref().map(|_| ui::button(&url, v.t("Show the ACLs", "查看 ACL")))
    };

    Table::new(v, v.t("Decisions", "判定结果"), &outcome.decisions)
        .text(v.t("Decision", "结果"), verdict)
        .prose(v.t("Permission", "权限"), |one| {
            right_of(one).map(|right| super::right(v, &right)).unwrap_or_default()
        })
        .prose(v.t("Because", "原因"), |one| html! { (other_permission(v, one)) (reason(one)) })
        .text("", |one| next(one).unwrap_or_default())
        .render()
}
