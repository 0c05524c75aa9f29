//! The actions that set one config of topics or brokers, or reset it to its default. The preview is based on a dry run
//! on the cluster.
//!
//! A secret's value stays in the plan, and never appears in a page, a command, an error or an audit line.

use odradek_client::text::units::config_value;
use odradek_common::config::{check_value_size, topic_definitions};
use odradek_operations::cluster::configs::changes::{ConfigAlteration, may_delete_records, set_or_delete};
use odradek_operations::cluster::configs::inherited::BrokerConfigs;
use odradek_operations::cluster::topics::changes::internal_contents;
use odradek_operations::cluster::{BrokerClient, ClusterAdmin};
use odradek_operations::undo::readable_value;
use odradek_proto::admin::ConfigChange;

use super::meanings::meaning;
use super::reach::topic_effects;
use super::{ConfigRow, ConfigScope, table};
use crate::pages::cluster::ALL_CONFIGS;
use crate::pages::topics::delete::internal_effect;
use crate::pages::topics::resize::at_field;
use crate::pages::topics::selection;
use crate::pages::topics::selection::{NAME_BYTES_MAX, TopicSelection};
use crate::prelude::*;

pub struct ChangeTopicConfig;
pub struct ChangeBrokerConfig;

pub struct ConfigPlan {
    /// The resources to change. Topic patterns have been expanded to names.
    scope: ConfigScope,
    edit: ConfigEdit,
    force: bool,
}

impl Action for ChangeTopicConfig {
    const PATH: &str = "/topics/settings";
    const NAME: &str = "topic.alter_config";
    type Plan = ConfigPlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        form(v, topics_scope(v)?).await
    }

    async fn preview(v: &Visit) -> PageResult<Preview<ConfigPlan>> {
        preview(v, topics_scope(v)?).await
    }

    async fn apply(v: &Visit, plan: ConfigPlan) -> PageResult<Done> {
        apply(v, plan).await
    }
}

impl Action for ChangeBrokerConfig {
    const PATH: &str = "/cluster/settings";
    const NAME: &str = "broker.alter_config";
    type Plan = ConfigPlan;

    async fn form(v: &Visit) -> PageResult<Option<Page>> {
        form(v, brokers_scope(v)?).await
    }

    async fn preview(v: &Visit) -> PageResult<Preview<ConfigPlan>> {
        preview(v, brokers_scope(v)?).await
    }

    async fn apply(v: &Visit, plan: ConfigPlan) -> PageResult<Done> {
        apply(v, plan).await
    }
}

fn topics_scope(v: &Visit) -> PageResult<ConfigScope> {
    Ok(ConfigScope::Topics(selection::typed(v)?.into_iter().map(str::to_owned).collect()))
}

fn brokers_scope(v: &Visit) -> PageResult<ConfigScope> {
    Ok(v.parsed("id")?.map_or(ConfigScope::AllBrokers, ConfigScope::Broker))
}

/// Returns the URL of the form for changing a config at this scope. The form prompts for the config's name, or for its
/// value if a `config` parameter is added.
pub fn change_url(scope: &ConfigScope) -> Url {
    match scope {
        ConfigScope::Topics(names) => {
            names.iter().fold(Url::new(ChangeTopicConfig::PATH), |url, name| url.and("name", name))
        }
        ConfigScope::Broker(id) => Url::new(ChangeBrokerConfig::PATH).with("id", id),
        ConfigScope::AllBrokers => Url::new(ChangeBrokerConfig::PATH),
    }
}

impl ConfigScope {
    fn label(&self, v: &Reader) -> Html {
        match self {
            Self::Topics(names) => selection::label(v, names),
            Self::Broker(id) => html! { (v.t("broker ", "Broker ")) (id) },
            Self::AllBrokers => html! { (v.t("all brokers", "所有 Broker")) },
        }
    }

    fn home(&self) -> Url {
        match self {
            Self::Topics(names) if names.len() == 1 => links::topic(&names[0]),
            Self::Topics(_) => links::topics(),
            Self::Broker(id) => links::broker(*id),
            Self::AllBrokers => Url::new(ALL_CONFIGS),
        }
    }

    /// Returns the resources as arguments for `odradek config`, such as `topic/orders`.
    fn words(&self) -> Vec<String> {
        match self {
            Self::Topics(names) => names.iter().map(|name| format!("topic/{name}")).collect(),
            Self::Broker(id) => vec![format!("broker/{id}")],
            Self::AllBrokers => vec!["brokers".to_owned()],
        }
    }

    /// Reads the current state of the config `name`. Returns `None` if the scope has several topics, or if the cluster
    /// does not list that config.
    async fn row(&self, brokers: &mut BrokerClient, name: &str) -> PageResult<Option<ConfigRow>> {
        let rows = match self {
            Self::Topics(names) if names.len() == 1 => super::of_topic(brokers, &names[0]).await?,
            Self::Topics(_) => Vec::new(),
            Self::Broker(id) => super::of_broker(&BrokerConfigs::of(brokers, *id).await?),
            Self::AllBrokers => super::of_all_brokers(brokers).await?,
        };
        Ok(rows.into_iter().find(|row| row.name == name))
    }

    /// Reads the scope's topics, or all topics for a broker scope. Returns them with a copy of the scope in which
    /// patterns are expanded to names.
    async fn resolve(&self, v: &Visit, with_usage: bool) -> PageResult<(Self, TopicSelection)> {
        let typed: Vec<&str> =
            if let Self::Topics(names) = self { names.iter().map(String::as_str).collect() } else { vec![] };
        let chosen = if with_usage {
            TopicSelection::with_usage(v, &typed).await?
        } else {
            TopicSelection::read(v, &typed).await?
        };
        Ok((if typed.is_empty() { self.clone() } else { Self::Topics(chosen.names()) }, chosen))
    }
}

struct ConfigEdit {
    name: String,
    /// The new value in the config's native unit, such as milliseconds. `None` resets the config to its default.
    value: Option<String>,
    is_secret: bool,
}

impl ConfigEdit {
    fn of(v: &Visit, scope: &ConfigScope) -> PageResult<Self> {
        let name = config_name(v)?;
        let is_secret = scope.is_secret(name);
        if !v.param("reset").is_empty() {
            return Ok(Self { name: name.to_owned(), value: None, is_secret });
        }
        let typed = v.param("value");
        check_value_size(typed).map_err(|error| PageError::field("value", error))?;
        let value = if is_secret { Ok(typed.to_owned()) } else { config_value(name, typed.trim()) };
        let value = value.map_err(|error| PageError::field("value", error))?;
        Ok(Self { name: name.to_owned(), value: Some(value), is_secret })
    }

    fn change(&self) -> ConfigChange {
        set_or_delete(&self.name, self.value.clone())
    }

    /// Returns the subcommand and the operand for `odradek config`, with a placeholder for a secret value.
    fn words(&self) -> (&'static str, String) {
        match &self.value {
            None => ("unset", self.name.clone()),
            Some(_) if self.is_secret => ("set", format!("{}=SECRET", self.name)),
            Some(value) => ("set", format!("{}={}", self.name, readable_value(&self.name, value))),
        }
    }

    async fn send(
        &self,
        admin: &mut ClusterAdmin,
        scope: &ConfigScope,
        validate_only: bool,
        force: bool,
    ) -> Result<(), ClientError> {
        let (kind, owners) = scope.owners();
        let alteration = ConfigAlteration { kind, owners: &owners, changes: &[self.change()], validate_only, force };
        alteration.send(admin).await.map_err(|error| self.hidden_in(error))
    }

    /// Redacts a secret value from `error`, because the cluster's message may quote it.
    fn hidden_in(&self, error: ClientError) -> ClientError {
        match self.value.as_deref().map(str::trim).filter(|value| self.is_secret && !value.is_empty()) {
            Some(secret) => error.reworded(|message| message.replace(secret, "[hidden]")),
            None => error,
        }
    }
}

fn config_name(v: &Visit) -> PageResult<&str> {
    let name = v.required("config")?.trim();
    // Reject names that the equivalent command would misparse: it reads `=`, and a trailing `+` or `-`, as an operator.
    let is_name = name.len() <= NAME_BYTES_MAX && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_name && name.ends_with(|c: char| c.is_ascii_alphanumeric()) {
        Ok(name)
    } else {
        Err(PageError::field("config", v.t("A config has a name such as retention.ms.", "配置名形如 retention.ms。")))
    }
}

async fn form(v: &Visit, typed: ConfigScope) -> PageResult<Option<Page>> {
    if !v.param("reset").is_empty() {
        return Ok(None);
    }

    let (scope, mut chosen) = typed.resolve(v, false).await?;
    let title = v.t("Change a config", "修改配置");
    let owner = scope.label(v);
    let Some(name) = config_name(v).ok() else {
        let headline = say!(v, { "Change a config of " (owner) }, { "修改 " (owner) " 的配置" });
        return Ok(Some(Page::new(title, headline).body(name_form(v, &typed))));
    };

    let row = scope.row(&mut chosen.brokers, name).await?;
    let present = row.as_ref().and_then(|row| row.value.as_ref()).map(|value| readable_value(name, value));
    let allowed = scope.definition(name).map(|known| known.allowed()).unwrap_or_default();
    let hint = match name {
        _ if scope.is_secret(name) => {
            v.t("The value is a secret, and is never shown.", "该值是机密，不会被显示。").to_owned()
        }
        _ if name.ends_with(".ms") => tr!(v, "{allowed}; or a time such as 90m or 7d", "{allowed}；或 90m、7d 等时长"),
        _ if name.contains("bytes") => tr!(v, "{allowed}; or a size such as 1GiB", "{allowed}；或 1GiB 等大小"),
        _ => allowed,
    };

    let field = Field::text(v, "value", v.t("New value", "新值")).hint(hint);
    let url = change_url(&typed).with("config", name);
    let fields = html! {
        @if scope.is_secret(name) { (field.secret()) } @else { (field.value(present.unwrap_or_default())) }
        @if chosen.topics.iter().any(|topic| is_guarded(&scope, &topic.name, name)) {
            (Field::checkbox(v, "force", v.t("Allow the loss of the cluster's state", "允许丢失集群状态")))
        }
        (ui::submit(v.t("Preview", "预览")))
    };

    let body = html! {
        (ui::form(v, &url, fields))
        @if row.as_ref().is_none_or(|row| row.source == scope.source()) {
            p { a href=(url.with("reset", "yes")) { (v.t("Return to the default…", "恢复默认值…")) } }
        }
    };
    let headline = say!(v, { "Change " (ui::name(name)) " of " (owner) }, { "修改 " (owner) " 的 " (ui::name(name)) });
    Ok(Some(Page::new(title, headline).lead(meaning(v, &scope, name, chosen.snapshot.is_kafka())).body(body)))
}

/// Renders the first step of the form, which prompts only for the config's name. The name decides whether the value
/// needs a password field.
fn name_form(v: &Visit, scope: &ConfigScope) -> Html {
    let label = v.t("Config", "配置");
    let names = topic_definitions().iter().map(|known| (known.name, known.name));
    ui::filters(
        &change_url(scope),
        html! {
            @if let ConfigScope::Topics(_) = scope {
                (Field::select(v, "config", label, names).value("retention.ms"))
            } @else {
                (Field::text(v, "config", label).placeholder("log.retention.ms").required().grow())
            }
            button { (v.t("Next", "下一步")) }
        },
    )
}

fn is_guarded(scope: &ConfigScope, topic: &str, config: &str) -> bool {
    matches!(scope, ConfigScope::Topics(_)) && config == "cleanup.policy" && internal_contents(topic).is_some()
}

async fn preview(v: &Visit, typed: ConfigScope) -> PageResult<Preview<ConfigPlan>> {
    let edit = ConfigEdit::of(v, &typed)?;
    let force = !v.param("force").is_empty();
    let (scope, mut chosen) = typed.resolve(v, true).await?;

    // Force the dry run, so that the preview for an internal topic still shows the effects above its refusal.
    let checked = edit.send(&mut chosen.client.admin()?, &scope, true, true).await;
    let refusal = match checked {
        Err(error) if edit.value.is_some() => return Err(at_field("value", error)),
        checked => checked.err().map(|error| ui::message(error.message)),
    };
    let row = scope.row(&mut chosen.brokers, &edit.name).await?;
    let is_own = chosen.topics.len() > 1 && matches!(scope, ConfigScope::Topics(_))
        || row.as_ref().is_some_and(|row| row.source == scope.source());
    let unset = || v.t("The config has no value of its own here.", "该配置在此处没有自己的值。").to_html();
    let refusal = refusal.or_else(|| (edit.value.is_none() && !is_own).then(unset));

    let (mut effects, destroys) = topic_effects(v, &scope, edit.change(), &chosen).await;
    let guarded = chosen.topics.iter().find(|topic| is_guarded(&scope, &topic.name, &edit.name));
    if let Some(topic) = guarded
        && may_delete_records(&edit.change())
    {
        effects.insert(0, internal_effect(v, &topic.name));
    }
    if let Some(config) =
        edit.value.as_ref().and_then(|value| scope.ignored(&edit.name, value, chosen.snapshot.is_kafka()))
    {
        effects.insert(0, ActionEffect::warn(v.t("no effect", "不生效"), table::why_ignored(v, &config)));
    }
    effects.extend(value_effect(v, &edit, row.as_ref()));

    let name = ui::name(&edit.name);
    let owner = scope.label(v);
    let (verb, operand) = edit.words();
    let (headline, button) = match edit.value {
        Some(_) => (
            say!(v, { "Set " (name) " of " (owner) }, { "设置 " (owner) " 的 " (name) }),
            v.t("Set the config", "设置配置"),
        ),
        None => (
            say!(v, { "Reset " (name) " of " (owner) }, { "重置 " (owner) " 的 " (name) }),
            v.t("Reset the config", "重置配置"),
        ),
    };
    let undo = undo(v, &scope, &edit, row.as_ref(), chosen.snapshot.is_kafka(), destroys);
    let audit = format!("{verb} {operand} of {}", scope.words().join(", "));
    let (confirmation, ids) = match &scope {
        ConfigScope::Topics(_) => (chosen.confirmation(), chosen.identities()),
        _ => (edit.name.clone(), Vec::new()),
    };
    let is_destructive = destroys || effects.iter().any(|effect| effect.tone == Tone::Bad);

    let mut preview =
        Preview::new(ConfigPlan { scope: scope.clone(), edit, force }, headline, audit).back(scope.home());
    if let Some(refusal) = refusal {
        return Ok(preview.refuse(refusal));
    }

    let facts = (ids, row.map(|row| (row.value, row.source)), is_destructive);
    preview = preview.effects(effects).undo(undo).facts(facts).button(button);
    for owner in typed.words() {
        preview = preview.command(v.console.command_on(
            &["config", verb],
            &[&owner, &operand],
            if force { &["--force"] } else { &[] },
        ));
    }

    if is_destructive {
        preview = preview.destructive(confirmation);
    }
    Ok(match guarded {
        Some(_) if !force => preview.refuse(v.t(
            "This internal topic must stay compacted, unless the form's checkbox allows another policy.",
            "此内部主题必须保持压缩，除非在表单中勾选允许其他策略。",
        )),
        _ => preview,
    })
}

fn value_effect(v: &Reader, edit: &ConfigEdit, row: Option<&ConfigRow>) -> Option<ActionEffect> {
    let tag = v.t("value", "值");
    if edit.is_secret {
        let text =
            v.t("The value is a secret. In the command, SECRET stands for it.", "该值是机密，命令中以 SECRET 代替。");
        return edit.value.as_ref().map(|_| ActionEffect::plain(tag, text));
    }
    let shown = |value: Option<&String>| table::value(v, &edit.name, value.map(String::as_str));
    let after = match (&edit.value, row) {
        (None, None) => html! { (v.t("the default", "默认值")) },
        (value, row) => shown(value.as_ref().or_else(|| row?.inherited.as_ref())),
    };
    let text = match row.map(|row| shown(row.value.as_ref())) {
        Some(before) => say!(v, { "From " (before) " to " b { (after) } }, { "从 " (before) " 改为 " b { (after) } }),
        None => say!(v, { "To " b { (after) } }, { "改为 " b { (after) } }),
    };
    Some(ActionEffect::plain(tag, text).note(v.t("The cluster has accepted a dry run.", "集群已通过试运行检查。")))
}

fn undo(
    v: &Reader,
    scope: &ConfigScope,
    edit: &ConfigEdit,
    row: Option<&ConfigRow>,
    is_kafka: bool,
    destroys: bool,
) -> Html {
    html! {
        @match row {
            Some(row) if row.source != scope.source() => (v.t("Reset the config. ", "重置该配置即可。")),
            _ if edit.is_secret => (v.t("Enter the old secret again. ", "重新输入旧的机密。")),
            Some(ConfigRow { value: Some(old), .. }) => {
                (v.t("Set it to ", "将其改回 ")) (ui::name(readable_value(&edit.name, old))) (v.t(" again. ", "。"))
            }
            _ => (v.t("Set the old values again. ", "重新设置原来的值。")),
        }
        @if !is_kafka && !edit.is_secret {
            (v.t("For seven days, the ", "七天内也可在"))
            a href=(links::timeline()) { (v.t("timeline", "时间线")) }
            (v.t(" can undo the change. ", "中撤销。"))
        }
        @if destroys { (v.t("Deleted records cannot be restored.", "已删除的记录无法恢复。")) }
    }
}

async fn apply(v: &Visit, ConfigPlan { scope, edit, force }: ConfigPlan) -> PageResult<Done> {
    edit.send(&mut v.cluster().await?.admin()?, &scope, false, force).await?;
    if let ConfigScope::Topics(names) = &scope {
        v.console.watcher.note_changed_configs(names.iter().cloned());
    }
    v.console.watcher.refresh().await;

    let name = ui::name(&edit.name);
    let owner = scope.label(v);
    let is_kafka = v.console.watcher.snapshot().is_kafka();
    let message = match edit.value.as_ref().and_then(|value| scope.ignored(&edit.name, value, is_kafka)) {
        Some(config) => {
            let why = table::why_ignored(v, &config);
            say!(v,
                { "Stored " (name) " of " (owner) ", but it has no effect. " (why) },
                { "已保存 " (owner) " 的 " (name) "，但它不生效。" (why) })
        }
        None => say!(v, { "Changed " (name) " of " (owner) "." }, { "已修改 " (owner) " 的 " (name) "。" }),
    };
    Ok(Done::new(scope.home(), message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_in_no_command_and_no_error() {
        let edit =
            ConfigEdit { name: "ssl.key.password".to_owned(), value: Some("hunter2 ".to_owned()), is_secret: true };
        assert_eq!(edit.words(), ("set", "ssl.key.password=SECRET".to_owned()));
        assert_eq!(edit.hidden_in(ClientError::failed("Invalid value hunter2")).message, "Invalid value [hidden]");
    }
}
