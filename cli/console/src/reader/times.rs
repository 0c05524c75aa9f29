//! Formats durations, times and dates, all of which are given in milliseconds.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use maud::{Html, html};

use super::{Reader, tr};

/// The units of time, each with its length in milliseconds, its symbol, its English name and its Chinese name.
const UNITS: [(u64, &str, &str, &str); 4] = [
    (86_400_000, "d", "day", "天"),
    (3_600_000, "h", "hour", "小时"),
    (60_000, "min", "minute", "分钟"),
    (1000, "s", "second", "秒"),
];
const CHINESE_WEEKDAYS: [&str; 7] = ["一", "二", "三", "四", "五", "六", "日"];

impl Reader {
    /// Formats a duration in its two largest units: `250 ms`, `14 min 2 s`, `3 d 4 h`.
    pub fn span(&self, span_ms: i64) -> String {
        let span = span_ms.max(0).unsigned_abs();
        let mut units = UNITS.iter().skip_while(|(length, ..)| span < *length);
        let Some(&(length, symbol, _, chinese)) = units.next() else {
            return if span == 0 { tr!(self, "0 s", "0 秒") } else { tr!(self, "{span} ms", "{span} 毫秒") };
        };
        let large = format!("{} {}", self.number(span / length), self.t(symbol, chinese));
        match units.next() {
            Some(&(small, symbol, _, chinese)) if span % length >= small => {
                format!("{large} {} {}", span % length / small, self.t(symbol, chinese))
            }
            _ => large,
        }
    }

    /// Formats a duration in words for use in a sentence: `14 minutes`. A unit above seconds is chosen only for exactly
    /// one or at least two of it, so that 110 minutes are not rounded down to one hour.
    pub fn span_words(&self, span_ms: i64) -> String {
        let span = span_ms.max(0).unsigned_abs();
        let suits = |length: u64| span >= 2 * length || span == length || length == 1000 && span >= length;
        match UNITS.iter().find(|(length, ..)| suits(*length)) {
            Some((length, _, english, chinese)) => self.counted(span / length, english, chinese),
            None => self.t("less than a second", "不到 1 秒").to_owned(),
        }
    }

    /// Formats a configured duration in words, in the largest unit that divides it: `71 hours`, `90 seconds`.
    pub fn exact_span_words(&self, span_ms: u64) -> String {
        match UNITS.iter().find(|(length, ..)| span_ms >= *length && span_ms.is_multiple_of(*length)) {
            Some((length, _, english, chinese)) => self.counted(span_ms / length, english, chinese),
            None => self.counted(span_ms, "millisecond", "毫秒"),
        }
    }

    /// Formats a time relative to now: `3 minutes ago` or `in 3 minutes`.
    pub fn ago(&self, at_ms: i64) -> String {
        let age = self.now_ms.saturating_sub(at_ms);
        let span = self.span_words(age.saturating_abs());
        match age {
            1000.. => tr!(self, "{span} ago", "{span}前"),
            ..=-1000 => tr!(self, "in {span}", "{span}后"),
            _ => self.t("just now", "刚刚").to_owned(),
        }
    }

    /// Formats a date as `Tuesday, 29 December`, adding the year unless it is the current one.
    pub fn date(&self, at_ms: i64) -> String {
        let weekday = self.zoned(at_ms).map_or(0, |at| at.weekday().to_monday_zero_offset().unsigned_abs());
        let day = if self.shares(at_ms, "%Y") {
            self.strftime(at_ms, self.t("%A, %-d %B", "%-m月%-d日"))
        } else {
            self.strftime(at_ms, self.t("%A, %-d %B %Y", "%Y年%-m月%-d日"))
        };
        if self.is_chinese() { format!("{day}（周{}）", CHINESE_WEEKDAYS[usize::from(weekday)]) } else { day }
    }

    /// Formats a predicted time: relatively if it is within a day (`in 6 minutes`), and otherwise as a date.
    pub fn forecast(&self, at_ms: i64) -> String {
        if at_ms - self.now_ms < odradek_operations::insight::disks::DAY_MS {
            self.ago(at_ms.max(self.now_ms + 1000))
        } else {
            self.date(at_ms)
        }
    }

    /// Formats a time as `14:15` if it is today, as `24 Dec 14:15` in the current year, and otherwise as
    /// `2025-12-24 14:15`.
    pub fn time_text(&self, at_ms: i64) -> String {
        self.with_day(at_ms, "%H:%M")
    }

    /// Formats a time in both the user's time zone and UTC: `2026-12-25 14:15:39 Europe/Berlin (13:15:39 UTC)`.
    pub fn time_both(&self, at_ms: i64) -> String {
        let utc = Self { zone: TimeZone::UTC, ..self.clone() };
        let local = format!("{} {}", self.strftime(at_ms, "%F %T"), self.zone_name());
        if self.zone_name() == "UTC" {
            return local;
        }
        let is_same_day = self.strftime(at_ms, "%F") == utc.strftime(at_ms, "%F");
        format!("{local} ({} UTC)", utc.strftime(at_ms, if is_same_day { "%T" } else { "%F %T" }))
    }

    /// Renders a `<time>` element that shows [`Self::time_text`], with [`Self::time_both`] as its tooltip.
    pub fn time(&self, at_ms: i64) -> Html {
        self.time_element(at_ms, &self.time_text(at_ms))
    }

    /// Like [`Self::time`], but with seconds and milliseconds.
    pub fn time_exact(&self, at_ms: i64) -> Html {
        self.time_element(at_ms, &self.with_day(at_ms, "%T%.3f"))
    }

    /// Parses a time in any format that the command line accepts, in the user's time zone.
    pub fn parse_time(&self, text: &str) -> Option<i64> {
        let now = self.zoned(self.now_ms).unwrap_or_else(ZonedDateTime::now);
        odradek_client::text::time::moment_at(text, &now).ok()
    }

    pub fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// Formats a time in the user's time zone with a `strftime` pattern. A time that is out of range, such as a
    /// record's timestamp after the year 9999, is written in a fixed format in UTC instead.
    pub fn strftime(&self, at_ms: i64, form: &str) -> String {
        self.zoned(at_ms).map_or_else(|| odradek_client::text::time::format(at_ms), |at| at.strftime(form).to_string())
    }

    /// Returns the UTC offset of the user's time zone at the given time.
    pub fn offset_ms(&self, at_ms: i64) -> i64 {
        self.zoned(at_ms).map_or(0, |at| i64::from(at.offset().seconds()) * 1000)
    }

    fn zoned(&self, at_ms: i64) -> Option<ZonedDateTime> {
        Some(Timestamp::from_millisecond(at_ms).ok()?.to_zoned_datetime(self.zone.clone()))
    }

    fn shares(&self, at_ms: i64, form: &str) -> bool {
        self.strftime(at_ms, form) == self.strftime(self.now_ms, form)
    }

    fn with_day(&self, at_ms: i64, time_form: &str) -> String {
        let day = match (self.shares(at_ms, "%F"), self.shares(at_ms, "%Y")) {
            (true, _) => "",
            (false, true) => self.t("%-d %b ", "%-m月%-d日 "),
            (false, false) => "%F ",
        };
        self.strftime(at_ms, &format!("{day}{time_form}"))
    }

    fn time_element(&self, at_ms: i64, text: &str) -> Html {
        html! { time datetime=(odradek_client::text::time::format(at_ms)) title=(self.time_both(at_ms)) { (text) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reader::Language;

    /// 2026-12-25 17:30:00 UTC.
    const NOW: i64 = 1_798_219_800_000;
    const DAY: i64 = 86_400_000;

    #[test]
    fn times_follow_language_and_zone() {
        let en = Reader::fixed(Language::English, NOW);
        let zh = Reader { zone: TimeZone::fixed(jiff::tz::offset(8)), ..Reader::fixed(Language::Chinese, NOW) };
        for (text, expected) in [
            (en.span(250), "250 ms"),
            (en.span(842_000), "14 min 2 s"),
            (en.span(3 * DAY + 59_000), "3 d"),
            (zh.span(3_660_000), "1 小时 1 分钟"),
            (en.span_words(110 * 60_000), "110 minutes"),
            (en.span_words(DAY), "1 day"),
            (en.exact_span_words(71 * 3_600_000), "71 hours"),
            (en.exact_span_words(1_500), "1,500 milliseconds"),
            (zh.exact_span_words(90_000), "90 秒"),
            (en.ago(NOW - 180_000), "3 minutes ago"),
            (zh.ago(NOW + 2 * DAY), "2 天后"),
            (en.date(NOW + 4 * DAY), "Tuesday, 29 December"),
            (en.forecast(NOW + 360_000), "in 6 minutes"),
            (en.forecast(NOW + 4 * DAY), "Tuesday, 29 December"),
            (zh.date(NOW + 7 * DAY), "2027年1月2日（周六）"),
            (en.time_text(NOW - DAY), "24 Dec 17:30"),
            (zh.time_text(NOW), "01:30"),
            (en.time_both(NOW), "2026-12-25 17:30:00 UTC"),
            (en.time_text(i64::MAX), "292278994-08-17T07:12:55.807Z"),
        ] {
            assert_eq!(text, expected);
        }
        assert_eq!(zh.parse_time("2026-12-26T01:30"), Some(NOW));
        assert_eq!(zh.parse_time("-1d"), Some(NOW - DAY));
        assert_eq!(en.parse_time("soon"), None);
    }
}
