//! The HTML layout around every page: the navigation, the cluster's name, the "Go to" search box and the preferences.

use maud::DOCTYPE;
use odradek_operations::insight::health::DataSafety;

use super::routes::{ICON_PATH, SCRIPT_PATH, STYLE_PATH};
use super::{freshness, login, preferences};
use crate::pages::{NAVIGATION, NavigationEntry};
use crate::prelude::*;
use crate::watch::ClusterSnapshot;

pub(super) fn render(v: &Visit, page: &Page, flash: Option<Html>) -> Html {
    let chosen = &v.origin.preferences;
    // The script reloads the page after it reports a new time zone. Disable that after a POST, which a reload would
    // repeat.
    let zone_url = (!v.is_post()).then(|| Url::new(preferences::PATH));
    let age = freshness::age(v, page);

    html! {
        (DOCTYPE)
        html lang=(v.language.tag()) data-theme=[chosen.theme] data-zone=(chosen.browser_zone) data-prefer=[zone_url]
            data-token=(v.token()) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (ui::plain(&page.title)) " · " (ui::plain(&v.console.name)) }
                link rel="icon" href=(Url::new(ICON_PATH));
                @for path in [STYLE_PATH].iter().chain(&page.styles) { link rel="stylesheet" href=(Url::new(path)); }
                @for path in [SCRIPT_PATH].iter().chain(&page.scripts) { script type="module" src=(Url::new(path)) {} }
            }
            body.guest[v.is_guest()] {
                @if v.is_guest() {
                    header { (brand()) }
                } @else {
                    (navigation(v))
                    header.top { (top(v, age.as_ref())) }
                }
                main #main tabindex="-1" data-live=[age.is_some().then_some(page.renewal_s)] {
                    @if let Some(flash) = flash { (flash) }
                    @if age.is_some() {
                        div #stale .notice.warn role="alert" hidden {
                            (v.t("This page is out of date: it cannot be loaded again.", "此页面已过时：无法重新加载。"))
                        }
                    }
                    div #answer {
                        h1 { (page.headline) }
                        @if let Some(lead) = &page.lead { p.lead { (lead) } }
                    }
                    div #content {
                        @if let Some(notice) = &page.notice { (notice) }
                        (page.body)
                    }
                }
                footer.preferences { (chosen.switches(v)) }
            }
        }
    }
}

/// Returns the URL and the name of the navigation entry to which the current page belongs.
pub(super) fn entry_of(v: &Visit) -> (Url, &'static str) {
    let entry = NAVIGATION.iter().find(|entry| is_current(v, entry)).unwrap_or(&NAVIGATION[0]);
    (Url::new(entry.path), v.t(entry.english, entry.chinese))
}

fn is_current(v: &Visit, entry: &NavigationEntry) -> bool {
    v.input.url.path().strip_prefix(entry.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn brand() -> Html {
    html! {
        a.brand href=(links::overview()) {
            svg viewBox="0 0 24 24" aria-hidden="true" {
                path d="M12 2v20M3.3 7l17.4 10M20.7 7 3.3 17" {}
                circle cx="12" cy="12" r="4.2" {}
            }
            "Odradek"
        }
    }
}

fn navigation(v: &Visit) -> Html {
    html! {
        nav aria-label=(v.t("Pages", "页面")) {
            a.skip href="#main" { (v.t("To the content", "跳到正文")) }
            (brand())
            ul #entries {
                @for entry in &NAVIGATION {
                    li {
                        a href=(Url::new(entry.path)) aria-current=[is_current(v, entry).then_some("page")] {
                            (v.t(entry.english, entry.chinese))
                            @if let Some((count, tone)) = entry.count.and_then(|count| count(v)) {
                                " " span.count.(tone.class()) { (count) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn top(v: &Visit, age: Option<&Html>) -> Html {
    let snapshot = v.console.watcher.snapshot();
    let label = v.t("Go to topic, group, broker", "转到主题、消费组或 Broker");
    html! {
        span.cluster { (ui::text(&v.console.name)) }
        div #cluster-state {
            @if let Some(outage) = snapshot.outage() {
                @let since = v.time(outage.since_ms);
                @if outage.is_refusal {
                    (ui::tag(Tone::Bad, say!(v, { "login refused since " (since) }, { "自 " (since) " 起登录被拒绝" })))
                } @else {
                    (ui::tag(Tone::Bad, say!(v, { "no response since " (since) }, { "自 " (since) " 起无响应" })))
                }
            } @else if snapshot.taken_ms > 0 {
                (size(v, &snapshot))
                @if let Some((tone, text)) = trouble(v, &snapshot) { " " (ui::tag(tone, text)) }
            }
        }
        @if let Some(age) = age {
            div.age { span #age { (age) } span #held hidden { (v.t(", paused while in use", "，使用期间暂停更新")) } }
        }
        @if v.console.is_read_only { (ui::tag(Tone::Plain, v.t("read-only", "只读"))) }
        form role="search" action=(Url::new("/go")) aria-label=(label) {
            input #go type="search" name="q" placeholder=(label) aria-label=(label) aria-keyshortcuts="/" required;
            kbd aria-hidden="true" { "/" }
        }
        @if let Some(user) = &v.origin.user { span { (ui::text_up_to(user, 40)) } }
        (login::logout_button(v))
    }
}

/// Returns a warning badge if the cluster's data is not safe, or if its safety is unknown and there are findings. The
/// layout shows it, so that no page looks healthy while data is at risk.
fn trouble(v: &Visit, snapshot: &ClusterSnapshot) -> Option<(Tone, &'static str)> {
    match snapshot.safety {
        DataSafety::Safe => None,
        DataSafety::SingleCopy => Some((Tone::Warn, v.t("only one copy", "只有一份副本"))),
        DataSafety::AtRisk => Some((Tone::Warn, v.t("under-replicated", "副本不足"))),
        DataSafety::Unavailable => Some((Tone::Bad, v.t("data unreadable", "数据无法读取"))),
        DataSafety::Lost => Some((Tone::Bad, v.t("records lost", "记录丢失"))),
        DataSafety::Unknown => (!snapshot.findings.is_empty()).then(|| (Tone::Warn, v.t("state unknown", "状态未知"))),
    }
}

/// Describes the cluster's size, such as `3 brokers, 3 controllers`.
fn size(v: &Visit, snapshot: &ClusterSnapshot) -> String {
    let brokers = v.counted(snapshot.brokers.len(), "broker", "个 Broker");
    let controllers = snapshot.quorum.as_ref().map(|quorum| quorum.status.controllers.len()).filter(|count| *count > 0);
    let controllers = controllers.map(|count| v.counted(count, "controller", "个控制器"));
    let kind = snapshot.is_kafka().then(|| "Apache Kafka".to_owned());
    kind.into_iter().chain([brokers]).chain(controllers).collect::<Vec<_>>().join(v.t(", ", "，"))
}
