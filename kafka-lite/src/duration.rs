//! Durations as people write and read them.

use std::time::Duration;

use crate::decimal::{Decimal, NumberError};

/// A unit of time. A key's name says which one a bare number has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// `ms`
    Milliseconds,
    /// `s`
    Seconds,
    /// `m`
    Minutes,
    /// `h`
    Hours,
    /// `d`
    Days,
    /// `w`
    Weeks,
}

impl TimeUnit {
    /// The unit that a word stands for, in any letter case.
    pub fn of(word: &str) -> Option<Self> {
        Some(match word.to_ascii_lowercase().as_str() {
            "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => Self::Milliseconds,
            "s" | "sec" | "secs" | "second" | "seconds" => Self::Seconds,
            "m" | "min" | "mins" | "minute" | "minutes" => Self::Minutes,
            "h" | "hr" | "hrs" | "hour" | "hours" => Self::Hours,
            "d" | "day" | "days" => Self::Days,
            "w" | "week" | "weeks" => Self::Weeks,
            _ => return None,
        })
    }

    /// Milliseconds, symbol and name.
    const fn row(self) -> (u64, &'static str, &'static str) {
        match self {
            Self::Milliseconds => (1, "ms", "milliseconds"),
            Self::Seconds => (1_000, "s", "seconds"),
            Self::Minutes => (60_000, "m", "minutes"),
            Self::Hours => (3_600_000, "h", "hours"),
            Self::Days => (86_400_000, "d", "days"),
            Self::Weeks => (604_800_000, "w", "weeks"),
        }
    }

    /// Its length in milliseconds.
    pub const fn ms(self) -> u64 {
        self.row().0
    }

    /// What follows a number of this unit, as in `7d`.
    pub const fn symbol(self) -> &'static str {
        self.row().1
    }

    /// The name in the plural.
    pub const fn name(self) -> &'static str {
        self.row().2
    }
}

/// Reads `7d`, `1h30m`, `1.5 hours`, `PT5M` or a number of `bare_unit`, as milliseconds.
///
/// # Errors
/// The text is no duration, or an ambiguous one.
pub fn parse_ms(text: &str, bare_unit: TimeUnit) -> Result<u128, NumberError> {
    let calendar = "has no fixed length: write months and years as days, as in 30d or 365d";
    // ISO 8601: `M` is months before the `T` and minutes after it.
    let iso = text.strip_prefix(['P', 'p']).map(str::to_ascii_lowercase);
    let iso = iso.map(|iso| {
        let (date, time) = iso.split_once('t').unwrap_or((&iso, ""));
        format!("{}{time}", date.replace('m', "mo"))
    });
    let mut rest = iso.as_deref().unwrap_or(text);
    let mut total = 0_u128;
    let mut is_first = true;
    while is_first || !rest.is_empty() {
        let (decimal, after) = Decimal::split(rest)?;
        rest = after.trim_start_matches(char::is_alphabetic);
        let word = after.strip_suffix(rest).unwrap_or_default();
        rest = rest.trim_start();
        let is_alone = is_first && rest.is_empty();
        if word == "M" && is_alone {
            return Err(NumberError::Cause(
                "is ambiguous: write m for minutes, or days for months",
            ));
        }
        let factor = match word.to_ascii_lowercase().as_str() {
            "" if is_alone => {
                return Ok(decimal.whole()?.saturating_mul(u128::from(bare_unit.ms())));
            }
            "mo" | "month" | "months" | "y" | "yr" | "year" | "years" => {
                return Err(NumberError::Cause(calendar));
            }
            word => TimeUnit::of(word).ok_or(NumberError::Malformed)?.ms(),
        };
        let (ms, true) = decimal.times(factor)? else {
            return Err(NumberError::Cause("is not a whole number of milliseconds"));
        };
        total = total.saturating_add(ms);
        is_first = false;
    }
    Ok(total)
}

/// As [`parse_ms`], but only for a whole number above 0 and one of `symbols`, as in `30s`.
///
/// This is for MQTT rules and the variables of transforms. Their text is stored and sent to other
/// nodes, so its spelling is part of a format.
pub fn parse_plain_ms(text: &str, symbols: &[&str]) -> Option<u128> {
    let symbol = text.trim_start_matches(|character: char| character.is_ascii_digit());
    if !symbols.contains(&symbol.trim_start()) {
        return None;
    }
    parse_ms(text, TimeUnit::Milliseconds)
        .ok()
        .filter(|ms| *ms > 0)
}

/// Such as `14 min`: rounded down, in the largest unit of which there are two.
pub fn format(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..2 if duration.subsec_millis() > 0 => format!("{} ms", duration.as_millis()),
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds.div_euclid(60)),
        7200..172_800 => format!("{} h", seconds.div_euclid(3600)),
        _ => format!("{} days", seconds.div_euclid(86_400)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{TimeUnit, format, parse_ms, parse_plain_ms};

    #[test]
    fn what_is_formatted_is_read_back() {
        for (ms, text) in [
            (0, "0 s"),
            (100, "100 ms"),
            (1000, "1 s"),
            (1500, "1500 ms"),
            (119_000, "119 s"),
            (120_000, "2 min"),
            (3_600_000, "60 min"),
            (86_400_000, "24 h"),
            (172_800_000, "2 days"),
        ] {
            assert_eq!(format(Duration::from_millis(ms)), text);
            assert_eq!(parse_ms(text, TimeUnit::Days), Ok(ms.into()));
        }
        assert_eq!(format(Duration::from_secs(179)), "2 min");
    }

    #[test]
    fn a_plain_duration_is_one_whole_number_and_a_listed_unit() {
        let parse = |text| parse_plain_ms(text, &["s", "min"]);
        for text in ["120s", "0120s", "2min", "2\u{a0}min"] {
            assert_eq!(parse(text), Some(120_000), "{text}");
        }
        for text in ["", "s", "30", "0s", "-1s", "1.5min", "1min30s", "2h", "30S"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
