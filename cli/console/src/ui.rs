//! The widgets from which pages are built. Templates escape all HTML. [`text`] also keeps untrusted text from affecting
//! the text around it, for example through direction overrides.

mod chart;
mod form;
mod table;
mod text;

use maud::{Html, ToHtml, html};

pub use self::chart::{Chart, ChartRange, ChartUnit};
pub use self::form::{Field, filters, form, submit};
pub use self::table::{Table, pager};
pub use self::text::{block, message, name, plain, plain_up_to, text, text_up_to};
use crate::links::{self, Url};
use crate::reader::Reader;
use crate::web::Visit;

/// The colour of a widget. Amber (`Warn`) and red (`Bad`) are reserved for things that need an operator's attention.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }
}

pub fn topic(name: &str) -> Html {
    html! { a href=(links::topic(name)) { (link_text(name)) } }
}

pub fn group(name: &str) -> Html {
    html! { a href=(links::group(name)) { (link_text(name)) } }
}

pub fn broker(id: i32) -> Html {
    html! { a.id href=(links::broker(id)) { (id) } }
}

/// Renders a name as a link's text. A blank name, which a group may have, is quoted so that the link stays visible.
fn link_text(name: &str) -> Html {
    if name.trim().is_empty() { text(format!("“{name}”")) } else { text(name) }
}

/// Renders the first five items, separated by commas, and the number of the rest.
pub fn some_of(v: &Reader, items: impl ExactSizeIterator<Item = Html>) -> Html {
    first_of(v, 5, items)
}

/// Renders the first `shown` items and the number of the rest: `a, b, c and 4 more`.
pub fn first_of(v: &Reader, shown: usize, items: impl ExactSizeIterator<Item = Html>) -> Html {
    let more = items.len().saturating_sub(shown);
    html! {
        @for (position, item) in items.take(shown).enumerate() { @if position > 0 { (v.t(", ", "、")) } (item) }
        @if more > 0 { (v.t(" and ", " 及另外 ")) (v.number(more)) (v.t(" more", " 个")) }
    }
}

pub fn tag(tone: Tone, text: impl ToHtml) -> Html {
    html! { span.tag.(tone.class()) { (text) } }
}

/// Renders a bar for a fraction between 0 and 1. The caller must show the number beside it, because the bar is hidden
/// from screen readers.
pub fn bar(fraction: f64, tone: Tone) -> Html {
    let width = if fraction.is_nan() { 0.0 } else { fraction.clamp(0.0, 1.0) * 100.0 };
    html! {
        svg.bar viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true" {
            rect.all width="100" height="8" rx="2" {}
            rect.used.(tone.class()) width=(format!("{width:.1}")) height="8" rx="2" {}
        }
    }
}

pub fn notice(tone: Tone, text: impl ToHtml) -> Html {
    html! { div.notice.(tone.class()) { (text) } }
}

/// Renders the shell command that is equivalent to a page or an action, with a "Copy" button.
pub fn same(reader: &Reader, command: &str) -> Html {
    html! {
        p.same {
            span.hidden { (reader.t("The same on the command line: ", "等效命令：")) }
            code { (command) }
            button.copy type="button" hidden data-done=(reader.t("Copied", "已复制")) { (reader.t("Copy", "复制")) }
        }
    }
}

/// Renders `(label, value)` pairs as a description list.
pub fn facts(facts: impl IntoIterator<Item = (impl ToHtml, impl ToHtml)>) -> Html {
    html! { dl.facts { @for (label, value) in facts { div { dt { (label) } dd { (value) } } } } }
}

/// Renders a titled section. `aside` appears to the right of the title.
pub fn section(title: impl ToHtml, aside: impl ToHtml, body: impl ToHtml) -> Html {
    html! { section { header { h2 { (title) } div { (aside) } } (body) } }
}

/// Wraps wide content in a container that scrolls horizontally, also by keyboard.
pub fn scroll(label: impl AsRef<str>, content: Html) -> Html {
    html! { div.wide role="group" aria-label=(label.as_ref()) tabindex="0" { (content) } }
}

/// Renders a list of [`concern`]s, or nothing if there are none.
pub fn attention(concerns: impl IntoIterator<Item = Html>) -> Html {
    let mut concerns = concerns.into_iter().peekable();
    html! { @if concerns.peek().is_some() { ul.attention { @for concern in concerns { (concern) } } } }
}

/// Renders a list item for a problem that needs an operator's attention, with its details and the next step.
pub fn concern(tone: Tone, label: impl ToHtml, headline: impl ToHtml, detail: impl ToHtml, next: impl ToHtml) -> Html {
    html! { li { (tag(tone, label)) div { b { (headline) } p { (detail) } } div { (next) } } }
}

/// Renders a link that looks like a button.
pub fn button(url: &Url, label: impl ToHtml) -> Html {
    html! { a.button href=(url) { (label) } }
}

/// Renders a button that links to an action, or nothing if the console is read-only.
pub fn action(v: &Visit, url: &Url, label: impl ToHtml) -> Html {
    html! { @if !v.console.is_read_only { (button(url, label)) } }
}

/// Renders a row of tabs, each given as `(URL, label, is_current)`.
pub fn tabs(label: &str, tabs: impl IntoIterator<Item = (Url, impl ToHtml, bool)>) -> Html {
    html! {
        nav.tabs aria-label=(label) {
            @for (url, text, is_current) in tabs { a href=(url) aria-current=[is_current.then_some("page")] { (text) } }
        }
    }
}
