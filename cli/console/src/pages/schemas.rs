//! The schema registry pages: the list of subjects, and a subject's versions with their text, differences and
//! references.
//!
//! The pages are read-only. The cluster's built-in schema registry enforces the user's permissions itself. An external
//! one, or one whose URL has its own login, sees only the console's credentials, so the pages hide subjects whose
//! topics the user cannot see. Compatibility findings are in English only.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use odradek_schemas::comparison::{LineChange, SchemaComparison, readable, readable_source};
use odradek_schemas::registry::RegistrySetting::{Level, Mode};
use odradek_schemas::registry::{
    CONCURRENCY, RegistryClient, RegistryFailure, SchemaVersion, SettingValue, SubjectVersion, if_present,
    if_supported, topic_of,
};
use odradek_schemas::{CompatibilityLevel, SchemaSource};

use crate::prelude::*;
use crate::watch::ClusterSnapshot;

const STYLE_PATH: &str = "/assets/schemas.css";
/// The page size of the subject list, which is small because each row costs two requests to the schema registry.
const SUBJECTS_PER_PAGE: usize = 50;
/// How many versions on each side of the displayed one get a tab.
const NEIGHBOURS_SHOWN: usize = 7;
const TEXT_CHARS_MAX: usize = 200_000;
const LINE_CHARS_MAX: usize = 1000;
const CHANGED_LINES_MAX: usize = 1000;

pub fn routes(routes: &mut Routes) {
    routes.page("/schemas", show);
    routes.asset(STYLE_PATH, include_str!("schemas.css"));
}

/// A view of the schema registry, limited to the subjects that one user may see.
struct RegistryView<'a> {
    v: &'a Visit,
    registry: Arc<RegistryClient>,
    snapshot: Arc<ClusterSnapshot>,
}

async fn show(v: &Visit) -> PageResult<Reply> {
    let Some(registry) = v.console.schemas.registry.find().await? else { return Ok(without_registry(v).into()) };
    let view = RegistryView { v, registry, snapshot: v.console.watcher.ready().await };
    Ok(match (v.parsed::<u32>("id")?, v.param("subject")) {
        (Some(id), _) => Reply::redirect(view.place_of(id).await?),
        (None, "") => view.subjects().await?.into(),
        (None, subject) => view.subject(subject).await?.style(STYLE_PATH).into(),
    })
}

fn without_registry(v: &Visit) -> Page {
    let lead = v.t(
        "Brokers serve one when `odradek.registry.listener` is set, and so does `odradek dev --registry`. For a registry that runs \
         elsewhere, start the console with `--schema-registry URL`.",
        "设置 `odradek.registry.listener` 后，Broker 即提供注册中心；`odradek dev --registry` 也可以。若注册中心在别处运行，请用 \
         `--schema-registry URL` 启动控制台。",
    );
    let headline = v.t("This cluster has no schema registry", "此集群没有 Schema 注册中心");
    Page::new(v.t("Schemas", "Schema"), headline).lead(ui::message(lead))
}

impl RegistryView<'_> {
    fn is_visible(&self, subject: &str) -> bool {
        self.registry.acts_as_user()
            || self.v.rights().sees_all_topics
            || self.snapshot.topic(topic_of(subject)).is_some()
    }

    fn command(&self, verb: &str, operands: &[&str], flags: &[&str]) -> Html {
        let elsewhere: &[&str] = if self.registry.acts_as_user() || !self.v.console.schemas.registry.has_urls() {
            &[]
        } else {
            &["--schema-registry", "URL"]
        };
        ui::same(self.v, &self.v.console.command_on(&["schema", verb], operands, &[flags, elsewhere].concat()))
    }

    /// Returns the URL of the first visible subject version that has the schema ID `id`.
    async fn place_of(&self, id: u32) -> PageResult<Url> {
        let versions = self.registry.versions_of_id(id).await?;
        let first = versions.iter().find(|one| self.is_visible(&one.subject));
        let missing =
            || PageError::not_found(tr!(self.v, "No subject has schema {id}.", "没有 Subject 包含 Schema {id}。"));
        first.map(|one| links::subject(&one.subject).with("version", one.version)).ok_or_else(missing)
    }

    async fn subjects(&self) -> PageResult {
        let v = self.v;
        let registry = &self.registry;
        let (mut all, level, mode) =
            tokio::try_join!(registry.subjects(false), registry.setting(Level, None), registry.setting(Mode, None))?;
        all.retain(|subject| self.is_visible(subject));

        let title = v.t("Schemas", "Schema");
        let address = ui::name(registry.to_string());
        let lead = say!(v, { "The registry is at " (address) ". " (rule(v, &level.value)) }, { "注册中心位于 " (address) "。" (rule(v, &level.value)) });
        if all.is_empty() {
            let page = Page::new(title, v.t("No schema is registered yet", "尚未注册任何 Schema")).lead(lead);
            return Ok(page.body(self.command("register", &["TOPIC-value", "FILE"], &[])));
        }

        let wanted = v.param("q").trim().to_lowercase();
        let found = Vec::from_iter(all.iter().filter(|subject| subject.to_lowercase().contains(&wanted)));
        let page = v.param("page").parse().unwrap_or(1).clamp(1, found.len().div_ceil(SUBJECTS_PER_PAGE).max(1));
        let shown = found.iter().skip((page - 1) * SUBJECTS_PER_PAGE).take(SUBJECTS_PER_PAGE);
        let rows = stream::iter(shown).map(|subject| async move {
            let own_level = registry.own_setting(Level, Some(subject.as_str())).await?;
            Ok::<_, RegistryFailure>(
                if_present(registry.version(subject, None).await)?.map(|latest| (latest, own_level)),
            )
        });
        let rows: Vec<Option<(SchemaVersion, Option<String>)>> = rows.buffered(CONCURRENCY).try_collect().await?;

        let table = Table::new(v, title, rows.iter().flatten())
            .text("Subject", |(one, _)| html! { a href=(links::subject(&one.subject)) { (ui::text(&one.subject)) } })
            .text(v.t("Format", "格式"), |(one, _)| ui::text(one.text.format_name()))
            .number(v.t("Latest version", "最新版本"), |(one, _)| one.version)
            .number(v.t("Id", "ID"), |(one, _)| one.id)
            .text(v.t("Level", "兼容级别"), |(_, own)| match own {
                Some(own) => ui::text(own),
                None => html! { span.faint { (ui::text(&level.value)) } },
            })
            .text(v.t("Topic", "主题"), |(one, _)| self.topic_link(&one.subject).unwrap_or_else(|| html! { "–" }))
            .empty(v.t("No subject contains this text.", "没有包含该文本的 Subject。"));
        let count = v.counted(all.len(), "subject has|subjects have", "个 Subject");
        Ok(Page::new(title, tr!(v, "{count} schemas", "{count} 已注册 Schema")).lead(lead).body(html! {
            (mode_notice(v, &mode))
            (ui::filters(&links::schemas(), html! {
                (Field::text(v, "q", v.t("Subject contains", "Subject 包含")))
                (Field::number(v, "id", v.t("Or a schema's id", "或 Schema ID")))
                button { (v.t("Find", "查找")) }
            }))
            (table.render())
            (ui::pager(v, "page", page, SUBJECTS_PER_PAGE, found.len()))
            (self.command("list", &[], &[]))
        }))
    }

    fn topic_link(&self, subject: &str) -> Option<Html> {
        self.snapshot.topic(topic_of(subject)).map(|topic| ui::topic(&topic.name))
    }

    async fn subject(&self, subject: &str) -> PageResult {
        let v = self.v;
        let registry = &self.registry;
        let name = ui::plain(subject);
        let missing = || {
            PageError::not_found(tr!(
                v,
                "There is no subject “{name}” with this version.",
                "没有包含该版本的 Subject“{name}”。"
            ))
        };

        if !self.is_visible(subject) {
            return Err(missing());
        }
        let (all, live) = tokio::try_join!(registry.versions(subject, true), registry.versions(subject, false))?;
        let number = v.parsed("version")?.or(live.last().or(all.last()).copied());
        let number = number.filter(|number| all.contains(number)).ok_or_else(missing)?;
        let (shown, level, mode, referrers) = tokio::try_join!(
            registry.version(subject, Some(number)),
            registry.setting(Level, Some(subject)),
            registry.setting(Mode, Some(subject)),
            async { Ok(if_supported(registry.referrers(subject, number, false).await)?.unwrap_or_default()) }
        )?;

        let source = registry.source(&shown.text).await;
        let text = source.as_ref().map_or_else(|_| readable(&shown.text.schema), readable_source);
        let before = live.range(..number).next_back().or(all.range(..number).next_back()).copied();
        let earlier = v.parsed("against")?.filter(|other| all.contains(other) && *other != number).or(before);
        let difference = match (earlier, &source) {
            (Some(earlier), Ok(source)) => self.difference(&shown, source, earlier, &all).await?,
            (_, Err(failure)) => ui::notice(Tone::Warn, ui::message(failure.to_string())),
            (None, Ok(_)) => Html::default(),
        };

        let subject_name = ui::name(subject);
        let headline = if live.last() == Some(&number) {
            say!(v, { (subject_name) " is at version " (number) }, { (subject_name) " 的最新版本是 " (number) })
        } else if live.contains(&number) {
            say!(v, { "Version " (number) " of " (subject_name) " has a successor" }, { (subject_name) " 的版本 " (number) " 已有后续版本" })
        } else {
            say!(v, { "Version " (number) " of " (subject_name) " is soft-deleted" }, { (subject_name) " 的版本 " (number) " 已软删除" })
        };
        Ok(Page::new(name.clone(), headline).lead(rule(v, &level.value)).body(html! {
            (mode_notice(v, &mode))
            (version_tabs(v, subject, number, &all, &live))
            (self.facts(&shown, &level))
            (difference)
            (ui::section(v.t("Schema", "Schema 内容"), "", ui::block(&text, TEXT_CHARS_MAX)))
            (self.references(&shown, &referrers))
            (self.command("show", &[subject], &["--version", &number.to_string()]))
        }))
    }

    fn facts(&self, shown: &SchemaVersion, level: &SettingValue) -> Html {
        let v = self.v;
        let origin =
            if level.inherited { v.t(", that of the registry", "（沿用注册中心的设置）") } else { "" };
        let facts = [
            (v.t("Id in records", "记录中的 ID"), html! { (shown.id) }),
            (v.t("Format", "格式"), ui::text(shown.text.format_name())),
            (v.t("Level", "兼容级别"), html! { (ui::text(&level.value)) span.soft { (origin) } }),
        ];
        ui::facts(facts.into_iter().chain(self.topic_link(&shown.subject).map(|link| (v.t("Topic", "主题"), link))))
    }

    async fn difference(
        &self,
        shown: &SchemaVersion,
        source: &SchemaSource,
        earlier: i32,
        all: &BTreeSet<i32>,
    ) -> PageResult<Html> {
        let v = self.v;
        let other = self.registry.version(&shown.subject, Some(earlier)).await?;
        let comparison = match self.registry.source(&other.text).await {
            Ok(other) => SchemaComparison::of(&other, source),
            Err(failure) => return Ok(ui::notice(Tone::Warn, ui::message(failure.to_string()))),
        };

        let number = shown.version;
        let others =
            all.iter().rev().filter(|other| **other != number).map(|other| (other.to_string(), other.to_string()));
        let choice = ui::filters(
            &links::subject(&shown.subject).with("version", number),
            html! {
                (Field::select(v, "against", v.t("Compare with version", "对比版本"), others).value(earlier))
                button { (v.t("Compare", "对比")) }
            },
        );

        Ok(ui::section(
            tr!(v, "Difference from version {earlier}", "与版本 {earlier} 的差异"),
            "",
            html! {
                @if all.len() > 2 { (choice) }
                (verdicts(v, &comparison, number, earlier))
                (changed_lines(v, &comparison.lines))
            },
        ))
    }

    fn references(&self, shown: &SchemaVersion, referrers: &BTreeSet<SubjectVersion>) -> Html {
        let v = self.v;
        let link = |subject: &str, version: i32| html! { a href=(links::subject(subject).with("version", version)) { (ui::text(subject)) } };
        let uses = v.t("Refers to", "引用");
        let used = Table::new(v, uses, &shown.text.references)
            .text("Subject", |to| link(&to.subject, to.version))
            .number(v.t("Version", "版本"), |to| to.version)
            .prose(v.t("Under the name", "引用名称"), |to| ui::name(&to.name));
        let needs = v.t("Needed by", "被引用");
        let referrers = Vec::from_iter(referrers.iter().filter(|one| self.is_visible(&one.subject)));
        let needing = Table::new(v, needs, referrers.iter().copied())
            .text("Subject", |one| link(&one.subject, one.version))
            .number(v.t("Version", "版本"), |one| one.version);
        html! {
            @if !shown.text.references.is_empty() { (ui::section(uses, "", used.prefix("uses").render())) }
            @if !referrers.is_empty() { (ui::section(needs, "", needing.prefix("needs").render())) }
        }
    }
}

/// Describes what a compatibility level requires of a new schema version.
fn rule(v: &Reader, level: &str) -> String {
    use CompatibilityLevel::{Backward, BackwardTransitive, Forward, ForwardTransitive, Full, FullTransitive};
    let Some(level) = CompatibilityLevel::from_name(level) else { return String::new() };
    let others = if level.is_transitive() {
        v.t("all earlier ones", "所有旧版本")
    } else {
        v.t("the latest one", "上一版本")
    };
    match level {
        CompatibilityLevel::None => {
            v.t("A new version is not compared with earlier ones.", "新版本不做兼容性检查。").to_owned()
        }
        Backward | BackwardTransitive => {
            tr!(v, "A new version must read the data of {others}.", "新版本必须能读取{others}的数据。")
        }
        Forward | ForwardTransitive => {
            tr!(v, "The data of a new version must be readable by {others}.", "{others}必须能读取新版本的数据。")
        }
        Full | FullTransitive => {
            tr!(v, "A new version and {others} must read each other's data.", "新版本与{others}必须能互相读取数据。")
        }
    }
}

fn mode_notice(v: &Reader, mode: &SettingValue) -> Html {
    let text = match mode.value.as_str() {
        "READWRITE" => return Html::default(),
        "IMPORT" => v.t(
            "The mode is IMPORT, so producers cannot register new schemas. Complete the import, or change the mode with \
             `odradek schema config`.",
            "当前模式为 IMPORT，生产者无法注册新 Schema。请完成导入，或用 `odradek schema config` 更改模式。",
        ),
        _ => v.t(
            "The mode is READONLY, so producers cannot register new schemas. `odradek schema config` changes it.",
            "当前模式为 READONLY，生产者无法注册新 Schema。可用 `odradek schema config` 更改。",
        ),
    };
    ui::notice(Tone::Warn, ui::message(text))
}

/// Renders tabs for the first version, the latest version, and those near the displayed one.
fn version_tabs(v: &Reader, subject: &str, shown: i32, all: &BTreeSet<i32>, live: &BTreeSet<i32>) -> Html {
    let near = all.range(..shown).rev().take(NEIGHBOURS_SHOWN).chain(all.range(shown..).take(NEIGHBOURS_SHOWN + 1));
    let numbers = BTreeSet::from_iter(near.chain(all.first()).chain(all.last()));
    let tabs = numbers.into_iter().rev().map(|number| {
        let text = html! {
            (tr!(v, "Version {number}", "版本 {number}"))
            @if !live.contains(number) { " " (ui::tag(Tone::Plain, v.t("deleted", "已删除"))) }
        };
        (links::subject(subject).with("version", number), text, *number == shown)
    });
    ui::tabs(v.t("Versions", "版本"), tabs)
}

fn changed_lines(v: &Reader, lines: &[(LineChange, String)]) -> Html {
    html! {
        @if lines.is_empty() {
            p.empty { (v.t("The texts are the same.", "文本相同。")) }
        } @else {
            pre.difference dir="ltr" {
                @for (change, line) in lines.iter().take(CHANGED_LINES_MAX) {
                    @let text = format!("{} {}\n", change.sign(), ui::plain_up_to(line.replace('\t', "  "), LINE_CHARS_MAX));
                    @match change {
                        LineChange::Added => ins { (text) },
                        LineChange::Removed => del { (text) },
                        LineChange::Kept | LineChange::Gap => span { (text) },
                    }
                }
            }
            @if lines.len() > CHANGED_LINES_MAX { p.soft { (v.t("Only the start is shown.", "仅显示开头部分。")) } }
        }
    }
}

fn verdicts(v: &Reader, comparison: &SchemaComparison, new: i32, earlier: i32) -> Html {
    let Some(findings) = &comparison.findings else { return Html::default() };
    let directions =
        [("backward", v.t("backward", "向后"), new, earlier), ("forward", v.t("forward", "向前"), earlier, new)];
    ui::attention(directions.map(|(direction, label, reader, writer)| {
        let found = Vec::from_iter(findings.iter().filter(|one| one.direction.name() == direction));
        let headline = if found.is_empty() {
            tr!(
                v,
                "Version {reader} reads all data of version {writer}",
                "版本 {reader} 能读取版本 {writer} 的全部数据"
            )
        } else {
            tr!(
                v,
                "Version {reader} cannot read all data of version {writer}",
                "版本 {reader} 无法读取版本 {writer} 的全部数据"
            )
        };
        let detail = html! { @for one in &found { (ui::name(&one.path)) ": " (ui::message(&one.problem)) br; } };
        ui::concern(Tone::Plain, label, headline, detail, "")
    }))
}
