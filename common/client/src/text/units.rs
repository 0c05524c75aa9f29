//! Parses and formats numbers with units: durations such as `7d`, and sizes such as `1GiB`.
//!
//! The arithmetic is exact. `kB`, `MB` and `GB` are powers of 1000; `KiB` and a single letter are powers of 1024.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};
use odradek_common::config::{ConfigType, client_metrics_definitions, dynamic_definition, topic_definition};

use super::ValueError::{self, Expected};

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Parses `7d`, `1h30m`, `1.5 hours`, `500ms`, or ISO 8601's `P1DT2H`. A year is 365 days, and months are refused.
pub fn duration(text: &str) -> Result<Duration, ValueError> {
    // jiff would also read `25:00:00`, which is more likely a mistyped time of day, and would take the comma in
    // `86,400s` for a decimal point.
    let span = if text.contains([':', ',']) { None } else { text.trim().to_ascii_lowercase().parse::<Span>().ok() };
    let duration = span.and_then(|span| {
        let days = i64::from(span.get_years()) * 365 + i64::from(span.get_days());
        let span = span.years(0).try_days(days).ok()?;
        span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
    });
    duration.ok_or(Expected("a duration such as 500ms, 30s, 90m, 1h30m, 7d, 2w or P1DT2H"))
}

/// Parses a timeout between 1 ms and one day. A number without a unit is seconds.
pub fn seconds(text: &str) -> Result<Duration, ValueError> {
    let bare = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let allowed = Duration::from_millis(1)..=Duration::from_millis(DAY_MS);
    let found = bare.or_else(|| duration(text).ok()).filter(|found| allowed.contains(found));
    found.ok_or(Expected("seconds, from 0.001 to 86400, or a duration such as 500ms or 2m"))
}

/// Parses a duration into milliseconds. A number without a unit is milliseconds.
pub fn milliseconds(text: &str) -> Result<u64, ValueError> {
    text.parse().or_else(|_| duration(text).map(|duration| duration.as_millis() as u64))
}

/// Parses `1048576`, `1MiB`, `1.5 GB` or `4k`.
pub fn bytes(text: &str) -> Result<u64, ValueError> {
    let lower = text.trim().to_ascii_lowercase();
    let (number, unit) = split_number(lower.strip_prefix('+').unwrap_or(&lower));
    let factor = byte_factor(unit).filter(|factor| *factor > 1 || !number.contains('.'));
    let bytes = factor.and_then(|factor| u64::try_from(scaled(number, factor)?).ok());
    bytes.ok_or(Expected("bytes, or a size such as 512KiB, 10MB or 1GiB"))
}

/// Parses bytes per second, with or without `/s`.
pub fn byte_rate(text: &str) -> Result<u64, ValueError> {
    bytes(text.strip_suffix("/s").unwrap_or(text)).map_err(|_| Expected("bytes per second, or a rate such as 10MiB/s"))
}

fn byte_factor(unit: &str) -> Option<u128> {
    if matches!(unit, "" | "b" | "bytes") {
        return Some(1);
    }
    let (prefix, rest) = unit.split_at_checked(1)?;
    let power = "kmgtp".find(prefix)? as u32 + 1;
    match rest {
        "" | "i" | "ib" => Some(1024_u128.pow(power)),
        "b" => Some(1000_u128.pow(power)),
        _ => None,
    }
}

fn split_number(text: &str) -> (&str, &str) {
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    (number, rest.trim_start())
}

/// Multiplies a decimal number by `factor`, rounding down.
fn scaled(number: &str, factor: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some(digits.checked_mul(factor)? / 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?)
}

/// The unit of a config's value, as inferred from the config's name.
#[derive(Clone, Copy)]
enum ConfigUnit {
    Time { unit_ms: u64 },
    Bytes,
    ByteRate,
}

impl ConfigUnit {
    fn of(name: &str) -> Option<Self> {
        let words: Vec<&str> = name.split('.').collect();
        match words[..] {
            [.., "bytes", "per", "second"] | [.., "throttled", "rate"] => Some(Self::ByteRate),
            [.., "ms"] | [.., "ms", "max" | "min"] => Some(Self::Time { unit_ms: 1 }),
            [.., "seconds" | "secs"] => Some(Self::Time { unit_ms: SECOND_MS }),
            [.., "minutes"] => Some(Self::Time { unit_ms: MINUTE_MS }),
            [.., "hours"] => Some(Self::Time { unit_ms: HOUR_MS }),
            [.., "buffer" | "receive", "size"] => Some(Self::Bytes),
            _ => words.contains(&"bytes").then_some(Self::Bytes),
        }
    }
}

/// Converts a config value with a unit to the plain number that the cluster accepts, and strips the brackets from a
/// list. Other values are returned unchanged, for the cluster to validate.
pub fn config_value(name: &str, value: &str) -> Result<String, ValueError> {
    if let Some(items) = bracketed_items(name, value) {
        return Ok(items.to_owned());
    }
    let (number, suffix) = split_number(value.trim());
    let has_unit = !number.is_empty() && value.trim().parse::<f64>().is_err() || duration(value).is_ok();
    let converted = match ConfigUnit::of(name).filter(|_| has_unit) {
        None => return Ok(value.to_owned()),
        Some(ConfigUnit::Bytes) => bytes(value),
        Some(ConfigUnit::ByteRate) => byte_rate(value),
        // Reject `M` as ambiguous: a retention of six minutes instead of six months would delete records.
        Some(ConfigUnit::Time { .. }) if suffix == "M" => Err(ValueError::AmbiguousUnit),
        Some(ConfigUnit::Time { unit_ms }) => duration(value).and_then(|duration| whole_units(duration, unit_ms)),
    };
    let named = |problem| ValueError::OfConfig { name: name.to_owned(), problem: Box::new(problem) };
    converted.map(|number| number.to_string()).map_err(named)
}

/// Returns the items of a list config that is written in brackets, as for `kafka-configs`: `[compact,delete]`.
pub fn bracketed_items<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    let items = value.trim().strip_prefix('[')?.strip_suffix(']').filter(|items| !items.contains(['[', ']']))?;
    let of_clients = || client_metrics_definitions().iter().find(|definition| definition.name == name);
    let definition = topic_definition(name).or_else(|| dynamic_definition(name)).or_else(of_clients)?;
    (definition.kind == ConfigType::List).then_some(items)
}

fn whole_units(duration: Duration, unit_ms: u64) -> Result<u64, ValueError> {
    let unit = Duration::from_millis(unit_ms);
    match duration.as_nanos() % unit.as_nanos() {
        0 => Ok((duration.as_nanos() / unit.as_nanos()) as u64),
        _ => Err(ValueError::NoMultiple { unit }),
    }
}

/// Formats a config value in the largest unit that divides it exactly, such as `7d` or `1GiB`. Returns `None` if there
/// is no such unit, or the value is not a positive integer.
pub fn config_text(name: &str, value: &str) -> Option<String> {
    const TIMES: [(u64, &str); 4] = [(DAY_MS, "d"), (HOUR_MS, "h"), (MINUTE_MS, "min"), (SECOND_MS, "s")];
    const SIZES: [(u64, &str); 4] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let number = value.parse::<u64>().ok().filter(|number| *number > 0)?;
    let (number, units, end) = match ConfigUnit::of(name)? {
        ConfigUnit::Time { unit_ms } => (number.checked_mul(unit_ms)?, TIMES, ""),
        ConfigUnit::Bytes => (number, SIZES, ""),
        ConfigUnit::ByteRate => (number, SIZES, "/s"),
    };
    let (factor, unit) = units.into_iter().find(|(factor, _)| number.is_multiple_of(*factor))?;
    Some(format!("{}{unit}{end}", number / factor))
}

/// Formats a duration, as in `250 ms`, `3 s`, `14 min`, `2 h 51 min` or `3 d 4 h`.
pub fn span(duration: Duration) -> String {
    let two = |large: u64, large_unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large} {large_unit}"),
        _ => format!("{large} {large_unit} {small} {small_unit}"),
    };
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        seconds @ ..60 => format!("{seconds} s"),
        seconds @ ..3600 => format!("{} min", seconds / 60),
        seconds @ ..86_400 => two(seconds / 3600, "h", seconds / 60 % 60, "min"),
        seconds => two(seconds / 86_400, "d", seconds / 3600 % 24, "h"),
    }
}

/// Formats a configured duration without rounding it, as in `1 min 30 s` or `2 d 23 h`.
pub fn exact_span(duration: Duration) -> String {
    let mut left = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let mut parts = Vec::new();
    for (length, unit) in [(DAY_MS, "d"), (HOUR_MS, "h"), (MINUTE_MS, "min"), (SECOND_MS, "s"), (1, "ms")] {
        parts.extend((left >= length).then(|| format!("{} {unit}", left / length)));
        left %= length;
    }
    if parts.is_empty() { "0 s".to_owned() } else { parts.join(" ") }
}

/// Formats a configured size in the largest unit that divides it, as in `1280 MiB` or `5 GB`.
pub fn exact_bytes(bytes: u64) -> String {
    let divides = |unit: &&str| {
        byte_factor(&unit.to_ascii_lowercase()).is_some_and(|size| bytes > 0 && u128::from(bytes).is_multiple_of(size))
    };
    let unit = ["TiB", "TB", "GiB", "GB", "MiB", "MB", "KiB", "kB"].into_iter().find(divides).unwrap_or("B");
    format!("{} {unit}", u128::from(bytes) / byte_factor(&unit.to_ascii_lowercase()).unwrap_or(1))
}

/// Formats a count, as in `517,161`, or as in `1.2 M` from a million on.
pub fn count(count: u64) -> String {
    match count {
        ..1000 => count.to_string(),
        1000..1_000_000 => format!("{},{:03}", count / 1000, count % 1000),
        1_000_000..999_950_000 => format!("{:.1} M", count as f64 / 1e6),
        _ => format!("{:.1} G", count as f64 / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_not_rounded() {
        let spans = [0, 1_500, 90_000, 71 * HOUR_MS].map(|ms| exact_span(Duration::from_millis(ms)));
        assert_eq!(spans, ["0 s", "1 s 500 ms", "1 min 30 s", "2 d 23 h"]);
        let sizes = [0, 1_025, 1280 << 20, 100 << 30, 5_000_000_000].map(exact_bytes);
        assert_eq!(sizes, ["0 B", "1025 B", "1280 MiB", "100 GiB", "5 GB"]);
    }

    #[test]
    fn durations_are_read() {
        for (text, ms) in [
            ("7d", 604_800_000),
            ("1h30m", 5_400_000),
            ("2 h 51 min", 10_260_000),
            ("1.5 Hours", 5_400_000),
            ("0.5s", 500),
            ("500ms", 500),
            ("P1DT2H3M4.5S", 93_784_500),
            ("pt90m", 5_400_000),
            ("P0D", 0),
            ("1y 2w 1d", 380 * DAY_MS),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        let too_long = "999999999999999999d";
        for text in [
            "", "5", "h", "-1h", "-1y", "1:30:00", "1m1h", "1.2.3s", "1mo", "1é", "P", "PT", "P1DT", "P1M", "P1T2H",
            "86,400s", too_long,
        ] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert_eq!((seconds("1.5"), seconds("2m")), (duration("1500ms"), duration("120s")));
        assert!(seconds("0").is_err() && seconds("2d").is_err() && seconds("NaN").is_err());
        assert_eq!((milliseconds("5"), milliseconds("5s")), (Ok(5), Ok(5000)));
    }

    #[test]
    fn sizes_are_read() {
        for (text, expected) in [("0", 0), ("1GiB", 1 << 30), ("1.5 GB", 1_500_000_000), ("4k", 4096), ("7B", 7)] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        for text in ["", "GiB", "-1", "1.5", "1d", "1é", "1GiBs", "99999999PiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
        assert_eq!(byte_rate("10MiB/s"), Ok(10 << 20));
    }

    #[test]
    fn only_lists_lose_their_brackets() {
        for (name, typed, expected) in [
            ("cleanup.policy", "[compact,delete]", "compact,delete"),
            ("log.cleanup.policy", "[compact]", "compact"),
            ("leader.replication.throttled.replicas", "[0:1,1:2]", "0:1,1:2"),
            ("cleanup.policy", "[compact", "[compact"),
            ("ssl.key.password", "[secret]", "[secret]"),
        ] {
            assert_eq!(config_value(name, typed).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn configs_take_the_unit_of_their_name() {
        for (name, typed, number) in [
            ("retention.ms", "7d", "604800000"),
            ("log.retention.hours", "7d", "168"),
            ("segment.bytes", "1GiB", "1073741824"),
            ("log.cleaner.io.buffer.size", "1MiB", "1048576"),
            ("leader.replication.throttled.rate", "1MiB/s", "1048576"),
        ] {
            assert_eq!(config_value(name, typed).as_deref(), Ok(number));
            assert_eq!(config_text(name, number).as_deref(), Some(typed));
        }
        for (name, value) in [
            ("retention.ms", "-1"),
            ("retention.ms", "9223372036854775807"),
            ("log.cleaner.io.max.bytes.per.second", "1.7E308"),
            ("broker.rack", "1d"),
        ] {
            assert_eq!((config_value(name, value).as_deref(), config_text(name, value)), (Ok(value), None));
        }
        for (name, value) in
            [("retention.ms", "1GiB"), ("retention.ms", "6M"), ("retention.bytes", "7d"), ("log.roll.hours", "90m")]
        {
            assert!(config_value(name, value).is_err(), "{name}={value}");
        }
    }

    #[test]
    fn amounts_are_rounded_for_people() {
        let spans = [250, 3_400, 840_000, 10_260_000, 86_400_000].map(|ms| span(Duration::from_millis(ms)));
        assert_eq!(spans, ["250 ms", "3 s", "14 min", "2 h 51 min", "1 d"]);
        assert_eq!([999, 8_004, 1_200_000, 999_999_999].map(count), ["999", "8,004", "1.2 M", "1.0 G"]);
    }
}
