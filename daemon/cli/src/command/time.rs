//! Points in time as users write and read them.
//!
//! A number counts from 1970, and its length gives the unit. A date is midnight UTC. A time of day
//! needs its zone: the command may run on a laptop or on a gateway, whose zones differ.

use std::time::{SystemTime, UNIX_EPOCH};

use daemon_config::value::{clean, milliseconds, placeholder};
use health::text::printable;
use jiff::Timestamp;
use jiff::civil::Time;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

/// A number that also reads as a date is taken as a number only this close to now: one year.
const NEAR_NOW_MS: u64 = 365 * 86_400_000;

/// Now, in ms since 1970.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

/// A time as a user has given it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GivenTime {
    /// Milliseconds since 1970.
    At(i64),
    /// Milliseconds before now.
    Ago(u64),
}

impl GivenTime {
    /// The time in ms since 1970.
    pub(super) fn resolve(self, now_ms: i64) -> i64 {
        match self {
            Self::At(time_ms) => time_ms,
            // The protocol gives negative timestamps other meanings: -1 is the end of the log.
            Self::Ago(ms) => now_ms.saturating_sub_unsigned(ms).max(0),
        }
    }
}

/// Reads a time as ms since 1970. See [`parse_given_time`].
pub(super) fn parse_time(text: &str, now: i64) -> Result<i64, String> {
    parse_given_time(text, now).map(|time| time.resolve(now))
}

/// Reads `1732352400` (seconds), `1732352400000` (ms; also µs and ns), `2026-11-23T10:00:00Z`,
/// `2026-11-23`, `-1h30m`, `2 days ago` or `now`.
pub(super) fn parse_given_time(text: &str, now: i64) -> Result<GivenTime, String> {
    let text = clean(text);
    let ago = text
        .strip_prefix("now")
        .unwrap_or(text)
        .trim_start()
        .strip_prefix('-');
    let parsed = if text.eq_ignore_ascii_case("now") {
        Ok(GivenTime::Ago(0))
    } else if let Some(ago) = ago.or_else(|| text.strip_suffix("ago")) {
        before_now(ago.trim())
    } else if !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
    {
        since_1970(text, now).map(GivenTime::At)
    } else {
        calendar_time(text).map(GivenTime::At)
    };
    parsed.map_err(|cause| {
        let cause = cause.or_else(|| placeholder(text).map(str::to_owned));
        let forms = "give seconds or ms since 1970, 2026-11-23T10:00:00Z, 2026-11-23 or -1h30m";
        let cause = cause.as_deref().unwrap_or(forms);
        format!("`{}` is not a time: {cause}", printable(text))
    })
}

/// Writes a time as `2026-11-23T10:00:00.000Z`; beyond the year 9999, as its number.
pub fn rfc3339(ms: i64) -> String {
    Timestamp::from_millisecond(ms).map_or_else(|_| ms.to_string(), |time| format!("{time:.3}"))
}

/// A time in ms since 1970, or the cause if there is a more specific one than a wrong form.
type Parsed = Result<i64, Option<String>>;

fn before_now(ago: &str) -> Result<GivenTime, Option<String>> {
    if ago.parse::<f64>().is_ok() {
        return Err(Some("the unit is missing, as in -90s or -1h".to_owned()));
    }
    let ms = milliseconds(ago, 0, i64::MAX.unsigned_abs())?;
    Ok(GivenTime::Ago(ms))
}

/// From 2001 to 2286, seconds have 10 digits, ms 13, µs 16 and ns 19. Fewer than 13 digits are
/// otherwise ms: a gateway without a clock stamps its records from 1970 on.
fn since_1970(text: &str, now: i64) -> Parsed {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let number: i64 = whole.parse().map_err(|_| None)?;
    let digits = number.checked_ilog10().map_or(1, |log| log + 1);
    if fraction.contains('.') || digits < 10 && !fraction.is_empty() {
        return Err(None);
    }
    let ms = match digits {
        10 => {
            let thousandths: String = fraction.chars().chain("000".chars()).take(3).collect();
            number * 1_000 + thousandths.parse::<i64>().map_err(|_| None)?
        }
        0..=13 => number,
        16 => number.div_euclid(1_000),
        19 => number.div_euclid(1_000_000),
        _ => {
            return Err(Some(format!(
                "{digits} digits are not seconds (10), ms (13), µs (16) or ns (19) since 1970; \
                 write a date as 2026-11-23T10:00:00Z"
            )));
        }
    };
    let date = whole.get(..8).filter(|date| date.starts_with("20"));
    let is_date =
        matches!(digits, 8 | 10 | 12) && date.is_some_and(|date| Pieces::parse(date).is_ok());
    if is_date && ms.abs_diff(now) > NEAR_NOW_MS {
        let cause = "it is ambiguous; write a date with dashes, as in 2026-11-23T10:00:00Z";
        return Err(Some(cause.to_owned()));
    }
    Ok(ms)
}

/// RFC 3339 and ISO 8601, also as `date`, Git and databases print them.
fn calendar_time(text: &str) -> Parsed {
    let text = text.to_ascii_uppercase().replace('/', "-");
    let text = text.replace("UTC", "Z").replace("GMT", "Z");
    let text = text
        .replace(" Z", "Z")
        .replace(" +", "+")
        .replace(" -", "-");
    let pieces = Pieces::parse(&text).map_err(|_| None)?;
    // In `+02:00:30` the last number is the stop offset of `consume -o`.
    let zone = text.rsplit(['+', '-']).next().unwrap_or_default();
    let has_zone_seconds = zone.matches(':').count() > 1 && !zone.contains(['T', ' ']);
    if has_zone_seconds {
        return Err(None);
    }
    let offset = match (pieces.to_numeric_offset(), pieces.time()) {
        (Some(offset), _) => offset,
        (None, None) if pieces.time_zone_annotation().is_none() => Offset::UTC,
        (None, _) => {
            let cause = "the time zone is missing; add Z for UTC, or an offset such as +01:00";
            return Err(Some(cause.to_owned()));
        }
    };
    let time = pieces.time().unwrap_or_else(Time::midnight);
    let timestamp = offset.to_timestamp(pieces.date().to_datetime(time));
    Ok(timestamp.map_err(|_| None)?.as_millisecond().max(0))
}

#[cfg(test)]
mod tests {
    use super::{parse_time, rfc3339};

    /// 2026-11-23T10:00:00Z
    const NOW: i64 = 1_795_428_000_000;

    #[test]
    fn the_forms_of_a_time() {
        let rows = [
            ("0", 0),
            ("86400000", 86_400_000),
            ("1795428000", NOW),
            ("1795428000.25", NOW + 250),
            ("1795428000007", NOW + 7),
            ("1795428000007000", NOW + 7),
            ("1795428000007000000", NOW + 7),
            ("now", NOW),
            ("-1h", NOW - 3_600_000),
            ("now-1H", NOW - 3_600_000),
            ("-1h30m", NOW - 5_400_000),
            ("-2d", NOW - 172_800_000),
            ("2 days ago", NOW - 172_800_000),
            ("-1w", NOW - 604_800_000),
            ("-90s", NOW - 90_000),
            ("-500ms", NOW - 500),
            ("-9999w", 0),
            ("1970-01-01", 0),
            ("1969-12-31T23:59:59.999Z", 0),
            ("1970-01-01T00:00:01Z", 1_000),
            ("2026-11-23T10:00:00Z", NOW),
            ("2026-11-23t10:00z", NOW),
            ("2026/11/23 10:00:00 UTC", NOW),
            ("2026-11-23 10:00:00.25Z", NOW + 250),
            ("2026-11-23T10:00:00.123456Z", NOW + 123),
            ("2026-11-23T12:00:00+02:00", NOW),
            ("2026-11-23 12:00:00 +0200", NOW),
            ("2026-11-23T08:30:00-01:30", NOW),
            ("2000-02-29", 951_782_400_000),
        ];
        for (text, expected) in rows {
            assert_eq!(parse_time(text, NOW), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_is_not_a_time_is_refused() {
        for (text, cause) in [
            ("", "give"),
            ("-", "empty"),
            ("-1", "unit"),
            ("-h", "duration"),
            ("-1y", "days"),
            ("24h", "-1h30m"),
            ("yesterday", "give"),
            ("2026-13-01", "give"),
            ("2026-02-29", "give"),
            ("2026-00-10", "give"),
            ("2026-11-23T24:00:00Z", "give"),
            ("2026-11-23T10:00:00", "time zone"),
            ("2026-1-1", "give"),
            ("23.11.2026", "give"),
            ("01/02/2026", "give"),
            ("2026-11-23T10:00:00.Z", "give"),
            ("20261123", "ambiguous"),
            ("2026112310", "ambiguous"),
            ("20261123100000", "14 digits"),
            ("99999999999999999999", "give"),
            ("-99999999999999w", "at most"),
        ] {
            let error = parse_time(text, NOW).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn every_day_of_four_centuries_goes_there_and_back() {
        for ms in (0..146_097).map(|day| day * 86_400_000 + 7) {
            assert_eq!(parse_time(&rfc3339(ms), NOW), Ok(ms));
        }
        assert_eq!(rfc3339(NOW + 7), "2026-11-23T10:00:00.007Z");
        assert_eq!(rfc3339(-1), "1969-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(i64::MAX), i64::MAX.to_string());
    }
}
