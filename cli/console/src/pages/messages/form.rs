//! The message search form, and the display of a syntax error in its query.

use odradek_schemas::ContentFormat;
use odradek_search::sql::SqlError;

use super::LIST_PATH;
use super::request::{ROWS_DEFAULT, RecordReading, search_url};
use super::rows::format_name;
use crate::prelude::*;

/// How many characters of a query are shown on each side of a syntax error.
const CONTEXT_CHARS: usize = 120;

/// Renders the search form. `topic` is the topic being searched, which may come from the `FROM` clause of an SQL query.
pub fn search_form(v: &Visit, topic: &str) -> Html {
    let starts = [
        ("newest", v.t("newest", "最新")),
        ("oldest", v.t("oldest", "最早")),
        ("time", v.t("a time…", "指定时间…")),
        ("offset", v.t("an offset…", "指定偏移量…")),
    ];
    let example =
        format!("select key, value->'$.city' from {} limit 10", if topic.is_empty() { "orders" } else { topic });

    let fields = html! {
        label.field {
            span { (v.t("Topic", "主题")) }
            input name="topic" value=(topic) autocomplete="off" autocapitalize="off" spellcheck="false";
        }
        (Field::select(v, "from", v.t("From", "起点"), starts))
        div.at { (Field::text(v, "at", v.t("Time or offset", "时间或偏移量")).placeholder("-1h, 14:00, 1200")) }
        div.short { (Field::text(v, "partition", v.t("Partitions", "分区")).placeholder(v.t("all", "全部"))) }
        (Field::text(v, "key", v.t("Key is", "键等于")))
        div.query {
            (Field::text(v, "q", v.t("Contains, or a query", "包含的文本，或查询")).placeholder(example).grow())
            (ui::submit(v.t("Search", "搜索")))
            button name="follow" value="1" { (v.t("Follow", "实时跟踪")) }
        }
        (more_filters(v))
    };
    html! { div.search { (ui::filters(&Url::new(LIST_PATH), fields)) } }
}

fn more_filters(v: &Visit) -> Html {
    let matches = [
        ("auto", v.t("any case, or SQL", "忽略大小写，或 SQL")),
        ("exact", v.t("exact text", "精确文本")),
        ("regex", v.t("regular expression", "正则表达式")),
    ];
    let transactions =
        [("committed", v.t("committed", "仅已提交")), ("all", v.t("also open and aborted", "含未结束和已中止"))];
    let formats = || ContentFormat::ALL.map(|format| (format.name(), format_name(v, format)));
    let has_reading = RecordReading::of(v).map_or(true, |reading| !reading.add_to(Url::new("")).query().is_empty());
    let has_text = ["header", "field", "until", "rows"].iter().any(|name| !v.param(name).is_empty());
    let has_other_zone = !["", v.zone_name()].contains(&v.param("zone"));

    html! {
        details.more open[has_reading || has_other_zone || has_text || !matches!(v.param("match"), "" | "auto")] {
            summary { (v.t("More filters and formats", "更多过滤条件和格式")) }
            div.filters {
                (Field::select(v, "match", v.t("Match", "匹配方式"), matches))
                (Field::text(v, "header", v.t("Header", "消息头")).placeholder("source=web"))
                (Field::text(v, "field", v.t("JSON field", "JSON 字段")).placeholder("to.city=Köln"))
                (Field::text(v, "until", v.t("Until", "截止时间")).placeholder("2026-01-31 12:00"))
                (Field::zone(v))
                (Field::select(v, "values", v.t("Values as", "值的格式"), formats()))
                (Field::select(v, "keys", v.t("Keys as", "键的格式"), formats()))
                (Field::select(v, "txn", v.t("Transactions", "事务"), transactions))
                div.short { (Field::number(v, "rows", v.t("Rows", "每页行数")).placeholder(ROWS_DEFAULT.to_string())) }
            }
        }
    }
}

pub fn mistake(v: &Visit, error: &SqlError) -> Html {
    let query = v.param("q");
    let before = &query[..error.span.start];
    let after = &query[error.span.end..];
    let cut = before.char_indices().rev().nth(CONTEXT_CHARS).map_or(0, |(index, _)| index);
    html! {
        div.notice.bad.mistake role="alert" {
            (ui::text_up_to(v.t(&error.english, &error.chinese), 400))
            pre dir="ltr" {
                @if cut > 0 { "…" }
                (ui::plain_up_to(&before[cut..], CONTEXT_CHARS + 1))
                mark { @if error.span.is_empty() { " ? " } @else { (ui::plain(&query[error.span.clone()])) } }
                (ui::plain_up_to(after, CONTEXT_CHARS))
            }
            a href=(search_url(v, LIST_PATH).with("match", "exact")) {
                (v.t("Search for it as a text instead", "改为按普通文本搜索"))
            }
        }
    }
}
