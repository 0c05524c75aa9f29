//! The user's preferences for language, time zone and colour theme, which are stored in cookies.

use http::{HeaderMap, header};
use jiff::tz::TimeZone;

use super::access;
use super::cookies::Cookie;
use crate::prelude::*;

pub const PATH: &str = "/prefer";
const CHOICES: [(&str, Cookie); 4] =
    [("language", Cookie::Language), ("zone", Cookie::Zone), ("times", Cookie::Times), ("theme", Cookie::Theme)];

#[derive(Clone, Debug)]
pub struct ReaderPreferences {
    language: Language,
    /// The browser's IANA time zone. Empty until the page's script has reported it.
    pub browser_zone: String,
    wants_utc: bool,
    /// `light`, `dark`, or `None` to follow the operating system.
    pub theme: Option<&'static str>,
}

impl ReaderPreferences {
    pub fn read(headers: &HeaderMap) -> Self {
        let accepted = || Language::accepted(access::text(headers, header::ACCEPT_LANGUAGE.as_str()).unwrap_or(""));
        Self {
            language: Cookie::Language.read(headers).and_then(Language::of_tag).unwrap_or_else(accepted),
            browser_zone: Cookie::Zone.read(headers).unwrap_or_default().to_owned(),
            wants_utc: Cookie::Times.read(headers) == Some("utc"),
            theme: ["light", "dark"].into_iter().find(|theme| Cookie::Theme.read(headers) == Some(theme)),
        }
    }

    /// Creates the `Reader` for these preferences. May block while it reads the system's time zone database.
    pub fn reader(&self, now_ms: i64) -> Reader {
        let zone = self.local_zone().filter(|_| !self.wants_utc).unwrap_or(TimeZone::UTC);
        Reader { zone, ..Reader::fixed(self.language, now_ms) }
    }

    fn local_zone(&self) -> Option<TimeZone> {
        Some(&self.browser_zone)
            .filter(|name| !matches!(name.as_str(), "" | "UTC"))
            .and_then(|name| TimeZone::get(name).ok())
    }

    /// Renders the links that change the preferences.
    pub fn switches(&self, v: &Visit) -> Html {
        let choice = |name, value, text: &str, is_chosen| {
            let lang = (name == "language").then_some(value);
            html! {
                @if is_chosen {
                    b lang=[lang] { (text) }
                } @else {
                    a href=(Url::new(PATH).with(name, value).with("back", v.url().local())) lang=[lang] { (text) }
                }
            }
        };

        let has_zone = self.local_zone().is_some();
        html! {
            p {
                span.hidden[has_zone] { (v.t("Times: ", "时区：")) }
                @if has_zone { (choice("times", "local", &self.browser_zone, !self.wants_utc)) " · " }
                (choice("times", "utc", "UTC", self.wants_utc || !has_zone))
            }
            p {
                (choice("language", "en", "English", !v.is_chinese())) " · "
                (choice("language", "zh", "中文", v.is_chinese()))
            }
            p {
                (choice("theme", "auto", v.t("Auto", "自动"), self.theme.is_none())) " · "
                (choice("theme", "light", v.t("Light", "浅色"), self.theme == Some("light"))) " · "
                (choice("theme", "dark", v.t("Dark", "深色"), self.theme == Some("dark")))
            }
        }
    }
}

/// Stores the preferences from the query string in cookies, unless another site caused the request. Redirects to the
/// page in the `back` parameter, if there is one.
pub async fn choose(v: &Visit) -> PageResult<Reply> {
    let mut reply = if v.has("back") {
        Reply::redirect(Url::parse(v.param("back")).unwrap_or_else(links::overview))
    } else {
        Reply::bytes("text/plain", "stored\n")
    };
    let choices = CHOICES.into_iter().filter(|(name, _)| v.has(name) && !v.origin.is_foreign);
    reply.cookies.extend(choices.map(|(name, cookie)| (cookie, v.param(name).to_owned())));
    Ok(reply)
}
