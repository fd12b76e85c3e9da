//! Durations as people write and read them.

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
