//! The quotas page, which lists all quotas or those that apply to one client, and the actions that set and remove a
//! quota.

use odradek_client::access::selection::contains;
use odradek_common::security::{QuotaEntity, QuotaKey, QuotaName};
use odradek_operations::cluster::BrokerClient;
use odradek_operations::cluster::quotas::{self, ClusterQuotas};

use super::{QUOTAS, STYLE, brokers, name, refused, rights, tabs, unreadable};
use crate::pages::topics::resize::at_field;
use crate::prelude::*;

/// For each component of a quota entity: the form field for its name, and the checkbox that selects its default. Both
/// are also the names of command-line flags.
const PARTS: [(&str, &str); 3] = [("user", "default-user"), ("client-id", "default-client-id"), ("ip", "default-ip")];

/// Returns the entity's components, in the order of [`PARTS`].
fn parts(entity: &QuotaEntity) -> [Option<&QuotaName>; 3] {
    match entity {
        QuotaEntity::User(user) => [Some(user), None, None],
        QuotaEntity::ClientId(client_id) => [None, Some(client_id), None],
        QuotaEntity::UserAndClientId(user, client_id) => [Some(user), Some(client_id), None],
        QuotaEntity::Ip(ip) => [None, None, Some(ip)],
    }
}

/// Returns the form fields that identify an entity, with their values. The value is `None` for a default entity's
/// checkbox.
fn entity_fields(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    PARTS.into_iter().zip(parts(entity)).filter_map(|((named, default), part)| match part? {
        QuotaName::Named(name) => Some((named, Some(&**name))),
        QuotaName::Default => Some((default, None)),
    })
}

fn url(path: &str, entity: &QuotaEntity, key: QuotaKey) -> Url {
    let url = Url::new(path).with("quota", key.name());
    entity_fields(entity).fold(url, |url, (field, value)| url.with(field, value.unwrap_or("on")))
}

fn quota_of(v: &Visit) -> PageResult<(QuotaEntity, QuotaKey)> {
    let [user, client_id, ip] = PARTS.map(|(named, default)| match (v.param(named), v.has(default)) {
        ("", is_default) => Ok(is_default.then_some(QuotaName::Default)),
        (name, false) => Ok(Some(QuotaName::Named(name.into()))),
        (_, true) => Err(PageError::field(
            named,
            v.t("Give a name or tick the box, not both.", "请填写名称或勾选复选框，二者不能同时使用。"),
        )),
    });
    let entity = match (user?, client_id?, ip?) {
        (Some(user), None, None) => QuotaEntity::User(user),
        (None, Some(client_id), None) => QuotaEntity::ClientId(client_id),
        (Some(user), Some(client_id), None) => QuotaEntity::UserAndClientId(user, client_id),
        (None, None, Some(ip)) => QuotaEntity::Ip(ip),
        _ => {
            let english = "Name a user, a client id, both together, or an address alone.";
            return Err(PageError::field("user", v.t(english, "请指定用户、客户端 ID、两者的组合，或单独一个地址。")));
        }
    };
    let unknown = || PageError::field("quota", v.t("Choose a value from the list.", "请从列表中选择。"));
    Ok((entity, QuotaKey::from_name(v.param("quota")).ok_or_else(unknown)?))
}

/// Describes a quota entity, such as `user alice with the default client id`.
fn holder(v: &Reader, entity: &QuotaEntity) -> Html {
    let nouns = [v.t("user", "用户"), v.t("client id", "客户端 ID"), v.t("address", "地址")];
    let words = nouns.into_iter().zip(parts(entity)).filter_map(|(noun, part)| match part? {
        QuotaName::Named(named) => Some(html! { (noun) " " span.mono { (name(named)) } }),
        QuotaName::Default => Some(say!(v, { "the default "(noun) }, { "默认"(noun) })),
    });
    html! { @for (position, part) in words.enumerate() { @if position > 0 { (v.t(" with ", " 搭配 ")) } (part) } }
}

fn meaning(v: &Reader, key: QuotaKey) -> &'static str {
    match key {
        QuotaKey::ProducerByteRate => v.t("Bytes written", "写入字节"),
        QuotaKey::ConsumerByteRate => v.t("Bytes read", "读取字节"),
        QuotaKey::RequestPercentage => v.t("Request time", "请求处理时间"),
        QuotaKey::ControllerMutationRate => v.t("Partitions created or deleted", "创建或删除的分区"),
        QuotaKey::ConnectionCreationRate => v.t("New connections", "新建连接"),
    }
}

fn limit(v: &Reader, key: QuotaKey, value: f64) -> String {
    match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => v.byte_rate(value),
        QuotaKey::RequestPercentage => format!("{value} %"),
        QuotaKey::ControllerMutationRate | QuotaKey::ConnectionCreationRate => tr!(v, "{value}/s", "{value}/秒"),
    }
}

fn table(v: &Visit, quotas: ClusterQuotas, empty: &str) -> Html {
    let rows = Vec::from_iter(quotas.into_iter().map(|((entity, key), value)| (entity, key, value)));
    let buttons = |(entity, key, value): &(QuotaEntity, QuotaKey, f64)| {
        html! {
            (ui::action(v, &url(SetQuota::PATH, entity, *key).with("limit", value), v.t("Change…", "修改…"))) " "
            (ui::action(v, &url(RemoveQuota::PATH, entity, *key), v.t("Remove…", "移除…")))
        }
    };
    Table::new(v, v.t("Quotas", "配额"), &rows)
        .prose(v.t("Holder", "对象"), |(entity, ..)| holder(v, entity))
        .number(v.t("Limit", "上限"), |(_, key, value)| limit(v, *key, *value))
        .prose(v.t("Quota", "配额"), |(_, key, _)| html! { (meaning(v, *key)) " " code.soft { (key.name()) } })
        .text("", buttons)
        .prefix("quotas")
        .empty(empty)
        .render()
}

pub async fn list(v: &Visit) -> PageResult {
    let all = match quotas::list(&mut brokers(v).await?).await {
        Ok(all) => all,
        Err(error) => return unreadable(v, QUOTAS, error),
    };

    let user = Some(v.param("user").trim()).filter(|user| !user.is_empty());
    let client_id = Some(v.param("client-id").trim()).filter(|id| !id.is_empty());
    let count = |count: usize, english| v.counted(count, english, "项配额");
    let (mut shown, headline) = if user.or(client_id).is_some() {
        let user = user.map_or("ANONYMOUS", |user| user.strip_prefix("User:").unwrap_or(user));
        let applying = quotas::applying(&all, user, client_id, None)?;
        let count = count(applying.len(), "quota applies|quotas apply");
        (
            applying,
            say!(v, { (count) " to this client of " (name(user)) }, { (count) "适用于 " (name(user)) " 的此客户端" }),
        )
    } else if all.is_empty() {
        (all, html! { (v.t("No quota limits the clients", "没有配额限制客户端")) })
    } else {
        let count = count(all.len(), "quota limits|quotas limit");
        (all, html! { (tr!(v, "{count} the clients", "{count}限制着客户端")) })
    };

    let search = v.param("q").trim();
    shown.retain(|(entity, key), _| {
        entity_fields(entity).filter_map(|(_, name)| name).chain([key.name()]).any(|text| contains(text, search))
    });

    let lead = v.t(
        "Quotas apply per broker, which throttles a client above its limit. Of several quotas of one kind, the most specific applies.",
        "每个 Broker 独立计数，并延迟超限的客户端。同类配额中以最具体的一项为准。",
    );
    let filters = html! {
        (Field::text(v, "q", v.t("Name contains", "名称包含")).grow())
        div.short { (Field::text(v, "user", v.t("Applies to the user", "适用于用户"))) }
        div.short { (Field::text(v, "client-id", v.t("With the client id", "客户端 ID"))) }
        button { (v.t("Search", "搜索")) }
        (ui::action(v, &Url::new(SetQuota::PATH), v.t("Set a quota…", "设置配额…")))
    };
    Ok(Page::new(v.t("Quotas", "配额"), headline).lead(lead).style(STYLE).body(html! {
        (tabs(v, QUOTAS))
        (ui::filters(&Url::new(QUOTAS), filters))
        (table(v, shown, v.t("No quota matches.", "没有匹配的配额。")))
    }))
}

/// Renders the quota section of a user's page. Quotas need a different permission than the rest of the page, so a
/// denial is shown inside the section.
pub async fn section(v: &Visit, brokers: &mut BrokerClient, user: &str) -> PageResult<Html> {
    let title = v.t("Quotas", "配额");
    Ok(match quotas::list(brokers).await {
        Err(error) if error.lacks_permission() => {
            ui::section(title, "", html! { p.empty { (ui::message(refused(v, error).message)) } })
        }
        listed => {
            let mut own = listed?;
            own.retain(|(entity, _), _| quotas::concerns_user(entity, user));
            let set = ui::action(v, &Url::new(SetQuota::PATH).with("user", user), v.t("Set a quota…", "设置配额…"));
            ui::section(
                title,
                set,
                table(
                    v,
                    own,
                    v.t("Neither this user nor the default user has a quota.", "该用户和默认用户都没有配额。"),
                ),
            )
        }
    })
}

pub struct QuotaPlan {
    entity: QuotaEntity,
    key: QuotaKey,
    /// The new limit, or `None` to remove the quota.
    value: Option<f64>,
}

impl QuotaPlan {
    fn command(&self, v: &Visit, value: Option<f64>) -> String {
        let flags = entity_fields(&self.entity).flat_map(|(flag, name)| match name {
            Some(name) if name.starts_with('-') => vec![format!("--{flag}={name}")],
            name => [format!("--{flag}")].into_iter().chain(name.map(str::to_owned)).collect(),
        });
        let key = self.key.name();
        let (verb, operand) =
            value.map_or_else(|| ("remove", key.to_owned()), |value| ("set", format!("{key}={value}")));
        v.console.command(["quota".to_owned(), verb.to_owned()].into_iter().chain(flags).chain([operand]))
    }

    async fn run(&self, brokers: &mut BrokerClient, validate_only: bool) -> Result<(), ClientError> {
        match self.value {
            Some(_) => quotas::alter(brokers, &self.entity, &[(self.key, self.value)], validate_only).await,
            None => quotas::remove(brokers, &self.entity, &[self.key], validate_only).await.map(drop),
        }
    }

    async fn preview(self, v: &Visit) -> PageResult<Preview<Self>> {
        let mut brokers = brokers(v).await?;
        self.run(&mut brokers, true)
            .await
            .map_err(|error| if error.lacks_permission() { refused(v, error) } else { at_field("quota", error) })?;
        let Self { entity, key, value } = &self;
        let old = quotas::list(&mut brokers).await?.get(&(entity.clone(), *key)).copied();

        let who = holder(v, entity);
        let (headline, button) = match value {
            Some(_) => {
                (say!(v, { "Set a quota of " (who) }, { "设置 " (who) " 的配额" }), v.t("Set the quota", "设置配额"))
            }
            None => (
                say!(v, { "Remove a quota of " (who) }, { "移除 " (who) " 的配额" }),
                v.t("Remove the quota", "移除配额"),
            ),
        };
        let [before, after] = [old, *value]
            .map(|value| value.map_or_else(|| v.t("none", "无").to_owned(), |value| limit(v, *key, value)));
        let change = html! { (meaning(v, *key)) (v.t(": ", "：")) (before) " → " b { (after) } };
        let note = match value {
            Some(_) => v.t(
                "It applies to open connections too, on each broker separately.",
                "对已建立的连接同样生效，每个 Broker 独立计数。",
            ),
            None => v.t("A less specific quota applies then, if there is one.", "之后将适用较宽泛的配额（如果存在）。"),
        };

        let audit = format!("{} of {:?}: {old:?} to {value:?}", key.name(), Vec::from_iter(entity_fields(entity)));
        let command = self.command(v, *value);
        let back = self.command(v, old);
        let is_same = old == *value;
        let preview = Preview::new(self, headline, audit)
            .effects([ActionEffect::plain(v.t("limit", "上限"), change).note(note)])
            .undo(html! { code { (back) } })
            .command(command)
            .facts(old)
            .button(button)
            .back(Url::new(QUOTAS));
        Ok(if is_same {
            preview.refuse(v.t("The quota has this limit already.", "配额已经是此上限。"))
        } else {
            preview
        })
    }

    async fn apply(self, v: &Visit) -> PageResult<Done> {
        let client = v.cluster().await?;
        self.run(&mut client.brokers().await?, false).await.map_err(|error| refused(v, error))?;
        client.connected_brokers().await.await_metadata().await;
        let text = match self.value {
            Some(_) => v.t("The quota is set.", "配额已设置。"),
            None => v.t("The quota is removed.", "配额已移除。"),
        };
        Ok(Done::new(Url::new(QUOTAS), text))
    }
}

pub struct SetQuota;

impl Action for SetQuota {
    const PATH: &str = "/access/set-quota";
    const NAME: &str = "quota.set";
    type Plan = QuotaPlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        let title = v.t("Set a quota", "设置配额");
        let labels = [
            (v.t("User", "用户"), v.t("Each user without a quota of its own", "每个没有专属配额的用户")),
            (
                v.t("Client id", "客户端 ID"),
                v.t("Each client id without a quota of its own", "每个没有专属配额的客户端 ID"),
            ),
            (v.t("Address", "地址"), v.t("Each address without a quota of its own", "每个没有专属配额的地址")),
        ];
        let keys = QuotaKey::ALL.map(|key| (key.name(), meaning(v, key)));
        let hint = v.t(
            "Bytes as 10MiB/s, time in percent of one thread, the others per second.",
            "字节写作 10MiB/s，时间为单个线程的百分比，其余为每秒次数。",
        );

        let fields = html! {
            @for ((named, default), (label, of_default)) in PARTS.into_iter().zip(labels) {
                (Field::text(v, named, label))
                (Field::checkbox(v, default, of_default))
            }
            (Field::select(v, "quota", v.t("Quota", "配额"), keys))
            (Field::text(v, "limit", v.t("Limit", "上限")).placeholder("10MiB/s").hint(hint).required())
            (ui::submit(v.t("Preview", "预览")))
        };
        let lead = v.t(
            "A quota belongs to a user, a client id, or both together. An address can only have a limit of new connections.",
            "配额属于用户、客户端 ID 或两者的组合。地址只能限制新建连接。",
        );
        Ok(Some(Page::new(title, title).lead(lead).body(ui::form(v, &Url::new(Self::PATH), fields))))
    }

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let (typed, key) = quota_of(v)?;
        let entity = quotas::intended(&typed).map_err(|error| rights::at_field(v, error))?;
        let value = quotas::limit(key, v.param("limit").trim()).map_err(|error| rights::at_field(v, error))?;
        let near = match parts(&entity) {
            [Some(QuotaName::Named(user)), ..] => super::users::typo_effect(v, &format!("User:{user}")).await?,
            _ => None,
        };
        Ok(QuotaPlan { entity, key, value: Some(value) }.preview(v).await?.effects(near))
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        plan.apply(v).await
    }
}

pub struct RemoveQuota;

impl Action for RemoveQuota {
    const PATH: &str = "/access/remove-quota";
    const NAME: &str = "quota.remove";
    type Plan = QuotaPlan;

    async fn preview(v: &Visit) -> PageResult<Preview<Self::Plan>> {
        let (entity, key) = quota_of(v)?;
        QuotaPlan { entity, key, value: None }.preview(v).await
    }

    async fn apply(v: &Visit, plan: Self::Plan) -> PageResult<Done> {
        plan.apply(v).await
    }
}
