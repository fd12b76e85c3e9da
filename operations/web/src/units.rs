//! Numbers, sizes and times as people read them.

use std::time::Duration;

use jiff::Timestamp;
use kafka_lite::duration::{self, TimeUnit};

/// A whole number in groups of three digits.
pub(crate) fn count(number: impl Into<i128>) -> String {
    let digits = number.into().to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && text != "-" && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The noun that follows a number of records.
pub(crate) fn records_noun(number: Option<impl Into<i128>>) -> &'static str {
    match number.map(Into::into) {
        Some(1) => "record",
        Some(_) | None => "records",
    }
}

/// About three significant digits, without trailing zeros.
pub(crate) fn rounded(number: f64) -> String {
    let decimals = match number.abs() {
        100.0.. => return format!("{number:.0}"),
        10.0.. => 1,
        0.1.. => 2,
        _ => 3,
    };
    let text = format!("{number:.decimals$}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn scaled(mut number: f64, units: [&str; 5]) -> String {
    let mut chosen = "";
    for (index, unit) in units.into_iter().enumerate() {
        if index > 0 {
            number /= 1000.0;
        }
        chosen = unit;
        if number.abs() < 999.5 {
            break;
        }
    }
    format!("{}{chosen}", rounded(number))
}

/// Such as `1.25k`.
pub(crate) fn short(number: f64) -> String {
    scaled(number, ["", "k", "M", "G", "T"])
}

/// Such as `24.6 MB`.
pub(crate) fn bytes(number: f64) -> String {
    scaled(number, [" B", " kB", " MB", " GB", " TB"])
}

/// Such as `14 min`.
pub(crate) fn duration(seconds: f64) -> String {
    match seconds {
        ..315_360_000.0 => {
            duration::format(Duration::try_from_secs_f64(seconds.round()).unwrap_or_default())
        }
        _ => "over 10 years".to_owned(),
    }
}

/// How long ago a timestamp was. A client may have set any.
pub(crate) fn age(now_ms: i64, time_ms: i64) -> String {
    match now_ms.saturating_sub(time_ms) {
        ..-60_000 => "in the future".to_owned(),
        past_ms => format!("{} ago", duration(past_ms.max(0) as f64 / 1000.0)),
    }
}

/// A timestamp in UTC, or its number if it is outside the calendar.
pub(crate) fn time(time_ms: i64, pattern: &str) -> String {
    match Timestamp::from_millisecond(time_ms) {
        Ok(time) if time_ms >= 0 => time.strftime(pattern).to_string(),
        Ok(_) | Err(_) => time_ms.to_string(),
    }
}

/// The pattern of [`time`] for records and log lines.
pub(crate) const FULL_TIME: &str = "%Y-%m-%d %H:%M:%S%.3f";

/// The pattern of [`time`] for events.
pub(crate) const SECONDS_TIME: &str = "%Y-%m-%d %H:%M:%S";

/// The value of a topic's setting with its unit; `None` unless it is a duration or a size.
pub(crate) fn setting(name: &str, value: &str) -> Option<String> {
    let with_unit = match name.rsplit('.').next()? {
        "ms" => configured_duration,
        "bytes" => configured_size,
        _ => return None,
    };
    let number: i64 = value.parse().ok()?;
    match number {
        -1 | i64::MAX => return Some("unlimited".to_owned()),
        -2 if name.starts_with("local.retention.") => {
            return Some(format!("as {}", name.trim_start_matches("local.")));
        }
        _ => {}
    }
    let (text, is_exact) = with_unit(u64::try_from(number).ok()?);
    let about = if is_exact { "" } else { "about " };
    Some(format!("{about}{text}"))
}

/// The text, and whether it is exact.
fn configured_duration(ms: u64) -> (String, bool) {
    let text = duration::format(Duration::from_millis(ms));
    let is_exact = duration::parse_ms(&text, TimeUnit::Milliseconds) == Ok(ms.into());
    (text, is_exact)
}

/// The text, and whether it is exact.
fn configured_size(bytes: u64) -> (String, bool) {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let fitting = units.into_iter().find(|(size, _)| bytes >= *size);
    let (size, unit): (u64, _) = fitting.unwrap_or((1, "B"));
    let amount = rounded(bytes as f64 / size as f64);
    (format!("{amount} {unit}"), bytes.is_multiple_of(size))
}

#[cfg(test)]
mod tests {
    use super::{FULL_TIME, bytes, count, setting, short, time};

    #[test]
    fn settings_have_units() {
        for (name, value, expected) in [
            ("retention.ms", "2592000000", Some("30 days")),
            ("retention.ms", "-1", Some("unlimited")),
            ("segment.ms", "5400000", Some("90 min")),
            ("segment.ms", "9000000", Some("about 2 h")),
            ("local.retention.ms", "-2", Some("as retention.ms")),
            ("flush.ms", "0", Some("0 s")),
            ("segment.bytes", "16777216", Some("16 MiB")),
            ("flush.messages", "1000", None),
        ] {
            assert_eq!(setting(name, value).as_deref(), expected);
        }
    }

    #[test]
    fn numbers_are_short_and_keep_their_meaning() {
        assert_eq!([0, -123, 1_234_567].map(count), ["0", "-123", "1,234,567"]);
        assert_eq!(
            [0.0, 0.5, 100.0, 999.9, 12_340.0].map(short),
            ["0", "0.5", "100", "1k", "12.3k"]
        );
        assert_eq!(bytes(130e6), "130 MB");
        assert_eq!(time(1500, FULL_TIME), "1970-01-01 00:00:01.500");
        assert_eq!(time(i64::MAX, FULL_TIME), i64::MAX.to_string());
    }
}
