//! The form fields that name a user, a role or operation, and resources, matching the arguments of `odradek acl`.

use std::collections::BTreeSet;

use odradek_client::access::rights::{self, AccessInputError, AccessRight, AclRights, ResourcePattern};
use odradek_common::security::{Operation, Resource, ResourceKind};

use super::kind_name;
use crate::prelude::*;

const RESOURCE_FIELDS: [(ResourceKind, &str); 3] = [
    (ResourceKind::Topic, "topic"),
    (ResourceKind::Group, "group"),
    (ResourceKind::TransactionalId, "transactional_id"),
];

pub fn user_field(v: &Visit) -> Field<'_> {
    Field::text(v, "user", v.t("User", "用户"))
        .placeholder(v.t("alice, or Group:payments", "alice 或 Group:payments"))
        .required()
}

/// Renders the fields for the role or operation and the resources. `hint` appears below the topic field.
pub fn fields(v: &Visit, hint: &str) -> Html {
    let roles = [
        ("producer", v.t("Produce: WRITE on the topic", "生产：主题的 WRITE")),
        ("consumer", v.t("Consume: READ on topic and group", "消费：主题和消费组的 READ")),
        ("transactional", v.t("Transactions: WRITE on topic and id", "事务：主题和事务 ID 的 WRITE")),
        ("observer", v.t("Observe: DESCRIBE, also configs", "观察：DESCRIBE，含配置")),
    ];
    let operations = Operation::ALL.iter().map(|operation| (operation.name(), operation.name()));
    html! {
        (Field::select(v, "right", v.t("Role or operation", "角色或操作"), roles.into_iter().chain(operations)))
        (Field::text(v, "topic", v.t("Topic", "主题")).hint(hint))
        (Field::text(v, "group", v.t("Group", "消费组")))
        (Field::text(v, "transactional_id", v.t("Transactional id", "事务 ID")))
        (Field::checkbox(v, "cluster", v.t("The cluster itself", "集群本身")))
    }
}

/// Returns the URL of the form at `path`, prefilled with a principal and a permission. Returns `None` if the form has
/// no field for that kind of resource.
pub fn url(path: &str, principal: &str, (pattern, operation): &AccessRight) -> Option<Url> {
    let url = Url::new(path).with("user", rights::short_principal(principal)).with("right", operation);
    if pattern.kind == ResourceKind::Cluster {
        return Some(url.with("cluster", "on"));
    }
    let (_, field) = RESOURCE_FIELDS.iter().find(|(kind, _)| *kind == pattern.kind)?;
    Some(url.with(field, &pattern.name))
}

pub fn principal(v: &Visit) -> PageResult<String> {
    rights::principal(v.param("user").trim()).map_err(|error| at_field(v, error))
}

pub fn wanted(v: &Visit) -> PageResult<BTreeSet<AccessRight>> {
    let word = v.param("right");
    let mut given = AclRights {
        producer: word == "producer",
        consumer: word == "consumer",
        transactional: word == "transactional",
        observer: word == "observer",
        operation: Vec::new(),
    };
    given.operation.extend(rights::operation(word));
    let typed = RESOURCE_FIELDS.iter().map(|(kind, field)| (*kind, v.param(field).trim()));
    let named = typed.filter(|(_, text)| !text.is_empty()).map(|(kind, text)| ResourcePattern::parse(kind, text, None));
    let patterns = named.chain(v.has("cluster").then(|| Ok(ResourcePattern::single(Resource::Cluster))));
    let patterns = patterns.collect::<Result<Vec<_>, _>>();
    patterns.and_then(|patterns| given.expand(&patterns)).map_err(|error| at_field(v, error))
}

pub fn field_of(kind: ResourceKind) -> &'static str {
    RESOURCE_FIELDS.iter().find(|(known, _)| *known == kind).map_or("cluster", |(_, field)| field)
}

/// Converts an input error into a localised message that is shown beside the offending form field.
pub fn at_field(v: &Reader, error: AccessInputError) -> PageError {
    use AccessInputError::*;
    let fixed = |field, english: &str, chinese: &str| PageError::field(field, v.t(english, chinese));
    match error {
        NoPrincipal => fixed("user", "Enter a user’s name.", "请输入用户名。"),
        NoGroup => fixed("user", "Enter a group’s name after Group:.", "请在 Group: 之后输入用户组名称。"),
        GroupWildcard => fixed(
            "user",
            "The name of a group has no wildcard. Name one group, or enter * for everybody.",
            "用户组名称不支持通配符。请指定一个用户组，或用 * 表示所有人。",
        ),
        HostName | Range(_) => fixed(
            "host",
            "Enter an address, or a range such as 10.0.0.0/8. ACLs do not match names.",
            "请输入 IP 地址或 10.0.0.0/8 这样的网段。ACL 不匹配主机名。",
        ),
        Wildcard { kind, .. } => fixed(
            field_of(kind),
            "An ACL has one name, or a prefix with * at its end.",
            "一条 ACL 只能有一个名称，或一个以 * 结尾的前缀。",
        ),
        NoRight | UnknownOperation => fixed("right", "Choose a role or an operation.", "请选择角色或操作。"),
        ProducerWithoutTopic => fixed("topic", "A producer needs a topic.", "生产者需要指定主题。"),
        IncompleteConsumer => fixed(
            "right",
            "A consumer needs a topic and a group. For one of them alone, choose READ.",
            "消费者需要同时指定主题和消费组。若只针对其中之一，请选择 READ。",
        ),
        TransactionalWithoutId => {
            fixed("transactional_id", "Transactions need a transactional id.", "事务需要指定事务 ID。")
        }
        NoResource => fixed(
            "topic",
            "Name a topic, a group, a transactional id or the cluster.",
            "请指定主题、消费组、事务 ID 或集群。",
        ),
        UselessOperation(operation) => PageError::field(
            "right",
            tr!(v, "None of these resources has the operation {operation}.", "这些资源都没有 {operation} 操作。"),
        ),
        UselessResource(kind) => {
            let noun = kind_name(v, kind);
            let text = tr!(v, "This role or operation does not apply to a {noun}.", "此角色或操作不适用于{noun}。");
            PageError::field(field_of(kind), text)
        }
        QuotaWildcard(field) => fixed(
            field,
            "A quota has one exact name. To limit all others, leave it empty and tick the box below.",
            "配额只能指定一个确切的名称。若要限制其余所有对象，请留空并勾选下方的复选框。",
        ),
        QuotaOfGroup => fixed(
            "user",
            "Quotas apply to users, not to groups. Set one for each user, or tick the box below.",
            "配额适用于用户，而不是用户组。请为每个用户分别设置，或勾选下方的复选框。",
        ),
        NoQuotaName(field) => fixed(field, "Enter a name.", "请输入名称。"),
        Value(_) | Limit => fixed(
            "limit",
            "Enter a number above 0, such as 10MiB/s or 150.",
            "请输入大于 0 的数值，例如 10MiB/s 或 150。",
        ),
    }
}
