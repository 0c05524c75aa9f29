//! The list of ACLs. The controllers filter and paginate it. Where they cannot, as on Apache Kafka, the console reads
//! all ACLs and does so itself.

use odradek_client::access::rights::{self, ResourcePattern};
use odradek_client::access::{EVERYBODY, messages};
use odradek_common::security::{AclBinding, AclPermission, ResourceKind};
use odradek_operations::cluster::acls;
use odradek_proto::admin::{ListAclsRequest, ListAclsResponse};

use super::grants::{AddAcls, RevokeAcl};
use super::{ACLS, STYLE, action, brokers, kind_name, name, principal, resource, tabs, unreadable};
use crate::prelude::*;

const PAGE_SIZE: usize = 100;

/// Reads the page of ACLs given by the `page` query parameter, or the last page if that is out of range. Returns it
/// with its number.
pub async fn read(v: &Visit, selection: ListAclsRequest) -> Result<(ListAclsResponse, usize), ClientError> {
    let mut brokers = brokers(v).await?;
    let mut number = v.param("page").parse().unwrap_or(1_usize).clamp(1, i32::MAX as usize / PAGE_SIZE);
    loop {
        let skip = ((number - 1) * PAGE_SIZE) as i32;
        let request = ListAclsRequest { skip, limit: PAGE_SIZE as i32, ..selection.clone() };
        let page = acls::page(&mut brokers, &request).await?;
        let last = (page.selected as usize).div_ceil(PAGE_SIZE).max(1);
        if number <= last {
            return Ok((page, number));
        }
        number = last;
    }
}

pub async fn list(v: &Visit) -> PageResult {
    let kind = messages::named(ResourceKind::ALL, v.param("type"));
    let resource_name = v.param("name").trim().to_owned();
    // A resource name without a resource type is taken as a topic name.
    let kind = kind.or((!resource_name.is_empty()).then_some(ResourceKind::Topic));
    let selection = ListAclsRequest {
        search: v.param("q").trim().to_owned(),
        principal: rights::stored_principal(v.param("user").trim()).unwrap_or_default(),
        resource_type: kind.map(|kind| kind.to_string()).unwrap_or_default(),
        resource_name,
        ..Default::default()
    };

    let (page, number) = match read(v, selection).await {
        Ok(found) => found,
        Err(error) => return unreadable(v, ACLS, error),
    };

    let total = v.counted(page.total, "ACL", "条 ACL");
    let selected = v.number(page.selected);
    let headline = match page.total {
        0 => v.t("There are no ACLs yet", "还没有 ACL").to_owned(),
        _ if page.selected < page.total => tr!(v, "{selected} of {total} match", "{total} 中有 {selected} 条匹配"),
        _ => v.counted(page.total, "ACL decides|ACLs decide", "条 ACL") + v.t(" who may do what", " 决定谁可以做什么"),
    };
    let lead = v.t(
        "A denial overrides every grant. No ACL applies to a super user.",
        "拒绝优先于任何授权。ACL 对超级用户不起作用。",
    );

    Ok(Page::new(v.t("ACLs", "ACL"), headline).lead(lead).style(STYLE).body(html! {
        (tabs(v, ACLS))
        (filters(v))
        (paged_table(v, &page, number, v.t("No ACL matches.", "没有匹配的 ACL。")))
    }))
}

fn filters(v: &Visit) -> Html {
    let kinds = ResourceKind::ALL.iter().map(|kind| (kind.name(), kind_name(v, *kind)));
    let kinds = [("", v.t("any", "全部"))].into_iter().chain(kinds);
    let fields = html! {
        (Field::text(v, "q", v.t("Principal, name or host contains", "主体、名称或主机包含")).grow())
        div.short { (Field::text(v, "user", v.t("Applies to the user", "适用于用户"))) }
        (Field::select(v, "type", v.t("Resource", "资源类型"), kinds))
        div.short { (Field::text(v, "name", v.t("Applies to the name", "适用于资源名"))) }
        button { (v.t("Search", "搜索")) }
        (action(v, &Url::new(AddAcls::PATH), v.t("Grant or deny…", "授权或拒绝…")))
    };
    ui::filters(&Url::new(ACLS), fields)
}

/// Renders one page of ACLs, with links to the other pages. Each row has a "Revoke" button if the user may change ACLs.
pub fn paged_table(v: &Visit, page: &ListAclsResponse, number: usize, empty: &str) -> Html {
    let rows = Vec::from_iter(page.acls.iter().filter_map(messages::acl));
    let revoke = |acl: &AclBinding| action(v, &RevokeAcl::url(acl), v.t("Revoke…", "撤销…"));
    html! {
        (table(v, &rows).text("", revoke).page_size(PAGE_SIZE).empty(empty).render())
        (ui::pager(v, "page", number, PAGE_SIZE, page.selected as usize))
    }
}

pub fn table<'a>(v: &'a Visit, rows: &'a [AclBinding]) -> Table<'a, AclBinding> {
    let permission = |acl: &AclBinding| match acl.permission {
        AclPermission::Allow => html! { (v.t("may", "允许")) },
        AclPermission::Deny => html! { b { (v.t("must not", "禁止")) } },
    };
    Table::new(v, v.t("ACLs", "ACL"), rows)
        .prose(v.t("Principal", "主体"), |acl| principal(v, &acl.principal))
        .text(v.t("Permission", "许可"), permission)
        .text(v.t("Operation", "操作"), |acl| acl.operation.name())
        .prose(v.t("Resource", "资源"), |acl| resource(v, &ResourcePattern::of(acl)))
        .text(v.t("From", "来源"), |acl| host(v, &acl.host))
}

fn host(v: &Reader, host: &str) -> Html {
    if host == "*" {
        html! { span.soft { (v.t("anywhere", "任意地址")) } }
    } else {
        name(host)
    }
}

/// Describes an ACL in words, such as `An ACL that denies READ on topic orders to User:alice, from 10.0.0.0/8`.
pub fn sentence(v: &Reader, acl: &AclBinding) -> Html {
    let right = super::right(v, &(ResourcePattern::of(acl), acl.operation));
    let who = if *acl.principal == *EVERYBODY {
        html! { (v.t("everybody", "所有人")) }
    } else {
        name(&acl.principal)
    };
    html! {
        @match acl.permission {
            AclPermission::Allow => (say!(v, { "An ACL that grants " (right) " to " (who) }, { "向 " (who) " 授予" (right) "的 ACL" })),
            AclPermission::Deny => (say!(v, { "An ACL that denies " (right) " to " (who) }, { "对 " (who) " 拒绝" (right) "的 ACL" })),
        }
        @if *acl.host != *"*" { (v.t(", from ", "，来源 ")) (name(&acl.host)) }
    }
}
