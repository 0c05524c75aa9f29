//! Parses and formats points in time, which are represented as Unix milliseconds.
//!
//! Users normally type and read local time. A date without a time zone is UTC after `@`, in `--to-datetime` and in
//! JSON, as in Kafka's tools, so that scripts mean the same on every machine. A ten-digit number is taken as seconds,
//! in flags and in data alike, except in the JSON field `timestamp_ms`.

use std::fmt::Write;
use std::ops::Range;

use jiff::civil::{Date, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan, ZonedDateTime};

use crate::text::{ValueError, units};

/// The length of the Gregorian calendar's 400-year cycle.
const CYCLE_MS: i64 = 146_097 * 86_400_000;
/// The ten-digit timestamps, which are interpreted as seconds (years 2001 to 2286). As milliseconds, they would all
/// fall in early 1970.
pub const EPOCH_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
/// Examples of the accepted time formats, for error messages.
pub const EXAMPLES: &str = "-1h, 14:00, 'yesterday 14:00', '2026-01-31 12:00', 2026-01-31T12:00:00Z or @1769860800";

/// Parses a time on the command line.
pub fn moment(text: &str) -> Result<i64, ValueError> {
    let now = ZonedDateTime::now();
    let date_zone = if text.starts_with('@') { TimeZone::UTC } else { now.time_zone().clone() };
    resolve(text, &now, date_zone)
}

/// Like [`moment`], but relative to the current time and time zone of `now`. That zone applies even after `@`.
pub fn moment_at(text: &str, now: &ZonedDateTime) -> Result<i64, ValueError> {
    resolve(text, now, now.time_zone().clone())
}

/// Like [`moment`], but a date without a time zone is UTC.
pub fn moment_utc(text: &str) -> Result<i64, ValueError> {
    resolve(text, &ZonedDateTime::now(), TimeZone::UTC)
}

/// Like [`moment`], but a duration without a sign also means that long ago.
pub fn since(text: &str) -> Result<i64, ValueError> {
    moment(text).or_else(|problem| moment(&format!("-{text}")).map_err(|_| problem))
}

/// Parses a time in data, as a number or in ISO 8601. The result depends on neither the clock nor the local time zone.
pub fn parse(text: &str) -> Option<i64> {
    let milliseconds = since_epoch(text).or_else(|| dated(text, TimeZone::UTC));
    milliseconds.filter(|milliseconds| *milliseconds >= 0)
}

fn resolve(text: &str, now: &ZonedDateTime, date_zone: TimeZone) -> Result<i64, ValueError> {
    let text = text.strip_prefix('@').unwrap_or(text).trim();
    let (text, now, date_zone) = match zone_suffix(text, now) {
        Some((text, zone)) => (text, now.with_time_zone(zone.clone()), zone),
        None => (text, now.clone(), date_zone),
    };
    let lower = text.to_ascii_lowercase();
    let found = since_epoch(text)
        .or_else(|| relative(text, &now))
        .or_else(|| named_day(&lower, &now))
        .or_else(|| dated(text, date_zone));
    match found {
        Some(milliseconds) if milliseconds >= 0 => Ok(milliseconds),
        Some(_) => Err(ValueError::BeforeEpoch),
        None => Err(ValueError::NoTime),
    }
}

/// Splits off a last word that names a time zone: UTC, the local zone's abbreviation, or a name such as Europe/Berlin.
fn zone_suffix<'a>(text: &'a str, now: &ZonedDateTime) -> Option<(&'a str, TimeZone)> {
    let (rest, word) = text.rsplit_once(' ')?;
    let zone = match word {
        _ if word.eq_ignore_ascii_case("utc") => TimeZone::UTC,
        _ if word == now.strftime("%Z").to_string() => TimeZone::fixed(now.offset()),
        _ if word.contains('/') => TimeZone::get(word).ok()?,
        _ => return None,
    };
    Some((rest.trim_end(), zone))
}

/// Parses a Unix timestamp into milliseconds, inferring its unit from its length: 10 digits are seconds, 16 are
/// microseconds and 19 are nanoseconds, which all cover the same years. Other lengths are milliseconds.
fn since_epoch(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let whole: i64 = whole.parse().ok()?;
    match whole.checked_ilog10().unwrap_or(0) + 1 {
        10 => Some(whole * 1000 + format!("{fraction:0<3}").get(..3)?.parse::<i64>().ok()?),
        13 => Some(whole),
        16 => Some(whole / 1000),
        19 => Some(whole / 1_000_000),
        _ => fraction.is_empty().then_some(whole),
    }
}

/// Parses a relative time such as `now`, `-1h`, `now-1h`, `+5m` or `2 hours ago`.
fn relative(text: &str, now: &ZonedDateTime) -> Option<i64> {
    let now_ms = now.timestamp().as_millisecond();
    let length = |text: &str| i64::try_from(units::duration(text).ok()?.as_millis()).ok();
    if text.eq_ignore_ascii_case("now") {
        return Some(now_ms);
    }
    let text = text.strip_prefix("now").unwrap_or(text).trim_start();
    match text.strip_prefix('-').or_else(|| text.strip_suffix(" ago")) {
        Some(back) => Some(now_ms.saturating_sub(length(back)?).max(0)),
        None => now_ms.checked_add(length(text.strip_prefix('+')?)?),
    }
}

/// Parses a time such as `yesterday`, `monday 14:00`, or `14:00` for today.
fn named_day(text: &str, now: &ZonedDateTime) -> Option<i64> {
    let (date, time) = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [word] if word.contains(':') => (now.date(), time_of_day(word)?),
        [word] => (day(word, now.date())?, Time::midnight()),
        [word, time] | [word, "at", time] => (day(word, now.date())?, time_of_day(time)?),
        _ => return None,
    };
    Some(now.time_zone().to_timestamp(date.to_datetime(time)).ok()?.as_millisecond())
}

/// Resolves the name of a day to a date. A weekday means its most recent occurrence, which may be today.
fn day(word: &str, today: Date) -> Option<Date> {
    let days_back = match word {
        "today" => 0,
        "yesterday" => 1,
        "tomorrow" => -1,
        _ => {
            let weekday = WEEKDAYS.iter().position(|name| word.len() >= 3 && name.starts_with(word))?;
            (i64::from(today.weekday().to_monday_zero_offset()) - weekday as i64).rem_euclid(7)
        }
    };
    today.checked_sub(days_back.days()).ok()
}

fn time_of_day(text: &str) -> Option<Time> {
    ["%H:%M", "%H:%M:%S%.f"].iter().find_map(|form| Time::strptime(form, text).ok())
}

/// Parses an ISO 8601 date, with `T` or a space before the time. `zone` applies unless the text names a time zone.
fn dated(text: &str, zone: TimeZone) -> Option<i64> {
    // Remove the space that git and `date` print before the UTC offset.
    let text = text.replace(" +", "+").replace(" -", "-");
    let pieces = Pieces::parse(&text).ok()?;
    let civil = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));

    let offset = match pieces.to_numeric_offset() {
        // No time zone is more than 18 hours from UTC.
        Some(offset) if offset.seconds().abs() > 18 * 3600 => return None,
        Some(offset) => offset,
        None => {
            let zone = pieces.to_time_zone().ok()?.unwrap_or(zone);
            match zone.to_fixed_offset() {
                Ok(offset) => offset,
                Err(_) => return Some(zone.to_timestamp(civil).ok()?.as_millisecond()),
            }
        }
    };

    // Use civil arithmetic, which reaches 9999-12-31, a common way to say "never". The library's timestamps end a day
    // earlier.
    let since_1970 = civil.duration_since(jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0));
    Some(i64::try_from(since_1970.as_millis()).ok()? - i64::from(offset.seconds()) * 1000)
}

/// Formats a timestamp in UTC, as in `2025-11-22T06:40:00.250Z`.
pub fn format(milliseconds: i64) -> String {
    // Reduce the timestamp to one 400-year cycle, because a record may have any timestamp but the library supports only
    // four-digit years.
    let in_cycle = Timestamp::from_millisecond(milliseconds.rem_euclid(CYCLE_MS)).unwrap_or_default();
    let civil = TimeZone::UTC.to_datetime(in_cycle);
    let year = i64::from(civil.year()) + milliseconds.div_euclid(CYCLE_MS) * 400;
    // This runs for each exported record, where `strftime` would take as long as all the rest.
    let mut text = String::with_capacity(24);
    let _ = write!(text, "{year:04}");
    let parts =
        [('-', civil.month()), ('-', civil.day()), ('T', civil.hour()), (':', civil.minute()), (':', civil.second())];
    for (sign, number) in parts {
        text.push(sign);
        text.push(char::from(b'0' + number.unsigned_abs() / 10));
        text.push(char::from(b'0' + number.unsigned_abs() % 10));
    }
    let _ = write!(text, ".{:03}Z", civil.millisecond());
    text
}

/// Formats a timestamp in local time, as in `2026-12-18 15:00:00`.
pub fn local(milliseconds: i64) -> String {
    local_as(milliseconds, "%F %T")
}

/// Formats a timestamp in local time with a `strftime` format.
pub fn local_as(milliseconds: i64, form: &str) -> String {
    in_zone(milliseconds, TimeZone::system(), form)
}

/// Formats a timestamp briefly in local time: `14:07` for today, `Tue 29 Dec 14:07` within half a year, and otherwise
/// with the year.
pub fn brief(milliseconds: i64, now_ms: i64) -> String {
    const HALF_A_YEAR_MS: u64 = 182 * 86_400_000;
    let form = if local_as(milliseconds, "%F") == local_as(now_ms, "%F") {
        "%H:%M"
    } else if milliseconds.abs_diff(now_ms) < HALF_A_YEAR_MS {
        "%a %-d %b %H:%M"
    } else {
        "%F %H:%M"
    };
    local_as(milliseconds, form)
}

/// Formats a timestamp in local time, and also in UTC if that differs, as in `2026-12-18 15:00:00 CET (14:00:00 UTC)`.
pub fn both(milliseconds: i64) -> String {
    both_in(milliseconds, &TimeZone::system())
}

fn both_in(milliseconds: i64, zone: &TimeZone) -> String {
    let local = |form| in_zone(milliseconds, zone.clone(), form);
    let utc = |form| in_zone(milliseconds, TimeZone::UTC, form);
    if local("%F %T") == utc("%F %T") {
        return utc("%F %T UTC");
    }
    let repeated = if local("%F") == utc("%F") { utc("%T") } else { utc("%F %T") };
    format!("{} ({repeated} UTC)", local("%F %T %Z"))
}

fn in_zone(milliseconds: i64, zone: TimeZone, form: &str) -> String {
    match Timestamp::from_millisecond(milliseconds) {
        Ok(timestamp) => timestamp.to_zoned_datetime(zone).strftime(form).to_string(),
        Err(_) => format(milliseconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone")
    }

    fn typed(text: &str, now: &str) -> Result<String, ValueError> {
        let now = now.parse::<Timestamp>().expect(now).to_zoned_datetime(berlin());
        resolve(text, &now, berlin()).map(format)
    }

    #[test]
    fn typed_times_are_local_unless_they_name_a_zone() {
        let saturday = "2026-12-19T09:30:00Z";
        for text in [
            "1797602400",
            "@1797602400",
            "1797602400.000",
            "1797602400000",
            "1797602400000000",
            "@1797602400000000000",
            "-19h30m",
            "now-19.5h",
            "1170 minutes ago",
            "yesterday 15:00",
            "Yesterday at 15:00:00",
            "fri 15:00",
            "yesterday 14:00 UTC",
            "2026-12-18 15:00",
            "2026-12-18T15:00:00",
            "2026-12-18 15:00:00 CET",
            "2026-12-18 14:00:00 utc",
            "2026-12-18T14:00:00Z",
            "2026-12-18T09:00:00-05:00",
            "2026-12-18 16:00:00 +0200",
        ] {
            assert_eq!(typed(text, saturday).as_deref(), Ok("2026-12-18T14:00:00.000Z"), "{text}");
        }
        for (text, expected) in [
            ("now", "2026-12-19T09:30:00.000Z"),
            ("+5m", "2026-12-19T09:35:00.000Z"),
            ("9:05:01.5", "2026-12-19T08:05:01.500Z"),
            ("today", "2026-12-18T23:00:00.000Z"),
            ("sunday", "2026-12-12T23:00:00.000Z"),
            ("2026-07-01", "2026-06-30T22:00:00.000Z"),
            ("5000", "1970-01-01T00:00:05.000Z"),
            ("-99999d", "1970-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(typed(text, saturday).as_deref(), Ok(expected), "{text}");
        }
        for text in ["", "@", "soon", "-5", "1h", "25:00", "2026-02-30", "1969-01-01", "today 3", "5.5", "é+01:00"] {
            assert!(typed(text, saturday).is_err(), "{text}");
        }
    }

    #[test]
    fn yesterday_follows_the_calendar_when_clocks_change() {
        assert_eq!(typed("yesterday 14:00", "2026-03-29T12:00:00Z").as_deref(), Ok("2026-03-28T13:00:00.000Z"));
    }

    #[test]
    fn times_in_data_are_numbers_as_typed_or_utc() {
        for (text, expected) in [
            ("0", Some(0)),
            ("1763793600", Some(1_763_793_600_000)),
            ("1763793600250", Some(1_763_793_600_250)),
            ("1970-01-01", Some(0)),
            ("9999-12-31", Some(253_402_214_400_000)),
            ("2024-02-29T12:00:00Z", Some(1_709_208_000_000)),
            ("2025-11-22T06:40:00.25", Some(1_763_793_600_250)),
            ("2025-02-29", None),
            ("2025-11-22T24:00:00Z", None),
            ("yesterday", None),
            ("-5", None),
            ("2025-11-22T06:40:00.2x5Z", None),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
    }

    #[test]
    fn every_timestamp_can_be_printed() {
        assert_eq!(format(1_763_793_600_250), "2025-11-22T06:40:00.250Z");
        assert_eq!(format(-1), "1969-12-31T23:59:59.999Z");
        assert_eq!(format(253_402_300_800_000), "10000-01-01T00:00:00.000Z");
        assert_eq!(both(i64::MAX), "292278994-08-17T07:12:55.807Z");
        assert_eq!(local(i64::MIN), "-292275055-05-16T16:47:04.192Z");
    }

    #[test]
    fn local_times_are_repeated_in_utc() {
        assert_eq!(both_in(1_797_602_400_000, &berlin()), "2026-12-18 15:00:00 CET (14:00:00 UTC)");
        assert_eq!(both_in(1_797_636_600_000, &berlin()), "2026-12-19 00:30:00 CET (2026-12-18 23:30:00 UTC)");
        assert_eq!(both_in(1_797_602_400_000, &TimeZone::UTC), "2026-12-18 14:00:00 UTC");
    }
}
