//! Numbers, sizes and durations. All arithmetic is on integers, so `1.1G` is exact.

use std::fmt::Display;

use super::{clean, expected, is_blank, printable};

/// Size units, largest first: `M` and `MB` are decimal, `Mi` and `MiB` binary.
const SIZE_UNITS: [(&str, u64); 10] = [
    ("PiB", 1 << 50),
    ("PB", 1_000_000_000_000_000),
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
];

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

    /// What follows a number of this unit, as in `7d`.
    pub const fn symbol(self) -> &'static str {
        self.row().1
    }

    /// The name in the plural.
    pub const fn name(self) -> &'static str {
        self.row().2
    }
}

/// A number that is not negative: `digits / divisor`.
#[derive(Clone, Copy, Debug)]
struct Decimal {
    digits: u128,
    divisor: u128,
}

/// Why a text is not a quantity.
enum Fault {
    /// It has another form.
    Malformed,
    /// It has the form, and this is wrong with it.
    Cause(&'static str),
}

impl Fault {
    fn explain(self, what: &str, text: &str) -> String {
        match self {
            Self::Malformed => expected(what, text),
            Self::Cause(cause) => format!("`{}` {cause}", printable(text)),
        }
    }
}

impl Decimal {
    /// Splits a leading number from the rest: `1.5`, `1,5`, `1_000`, `1,000,000`, `1e6`.
    fn split(text: &str) -> Result<(Self, &str), Fault> {
        let text = text.strip_prefix('+').unwrap_or(text);
        let rest =
            text.trim_start_matches(|sign: char| sign.is_ascii_digit() || "._,".contains(sign));
        let written = text.strip_suffix(rest).unwrap_or_default().replace('_', "");
        let (exponent, rest) = split_exponent(rest);
        let has_unit = !rest.is_empty() || exponent > 0;
        let plain = without_grouping(&written, has_unit)?;
        let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
        let digits = format!("{whole}{fraction}").parse::<u128>().ok();
        let digits = digits.and_then(|digits| digits.checked_mul(10_u128.checked_pow(exponent)?));
        let places = u32::try_from(fraction.len()).ok();
        let divisor = places.and_then(|places| 10_u128.checked_pow(places));
        let (digits, divisor) = digits.zip(divisor).ok_or(Fault::Malformed)?;
        Ok((Self { digits, divisor }, rest.trim_start_matches(is_blank)))
    }

    /// The product, rounded down, and whether it is exact.
    fn times(self, factor: u64) -> Result<(u128, bool), Fault> {
        let product = self.digits.checked_mul(u128::from(factor));
        let product = product.ok_or(Fault::Cause("is too large"))?;
        Ok((
            product.div_euclid(self.divisor),
            product.rem_euclid(self.divisor) == 0,
        ))
    }

    fn whole(self) -> Result<u128, Fault> {
        match self.times(1)? {
            (value, true) => Ok(value),
            (_, false) => Err(Fault::Cause("is not a whole number")),
        }
    }
}

/// Splits `e6` or `e+06` from the rest; Helm and JSON tools write large numbers this way.
fn split_exponent(text: &str) -> (u32, &str) {
    let split = text.strip_prefix(['e', 'E']).and_then(|after| {
        let after = after.strip_prefix('+').unwrap_or(after);
        let rest = after.trim_start_matches(|sign: char| sign.is_ascii_digit());
        Some((after.strip_suffix(rest)?.parse().ok()?, rest))
    });
    split.unwrap_or((0, text))
}

/// The number without thousands separators, and with a point before its fraction.
fn without_grouping(written: &str, has_unit: bool) -> Result<String, Fault> {
    let ambiguous = Fault::Cause(
        "is ambiguous: write it without thousands separators, and a fraction with a point",
    );
    let groups: Vec<&str> = written.split([',', '.']).collect();
    let (has_comma, has_point) = (written.contains(','), written.contains('.'));
    let are_thousands = groups.iter().skip(1).all(|group| group.len() == 3);
    match groups.len() {
        1 => Ok(written.to_owned()),
        _ if has_comma && has_point => Err(ambiguous),
        // `1,500G` may be 1.5G, and `1.000` without a unit may be a thousand.
        2 if are_thousands && has_comma == has_unit => Err(ambiguous),
        2 if are_thousands && has_comma => Ok(groups.concat()),
        2 => Ok(groups.join(".")),
        _ if are_thousands => Ok(groups.concat()),
        _ => Err(Fault::Malformed),
    }
}

/// Reads a whole number from `least` to `most`, both inclusive.
///
/// # Errors
/// What is expected.
pub fn number<T>(text: &str, least: T, most: T) -> Result<T, String>
where
    T: TryFrom<i128> + PartialOrd + Display,
{
    let what = format!("a number from {least} to {most}");
    let value = signed(clean(text)).map_err(|fault| fault.explain(&what, text))?;
    let value = T::try_from(value).ok();
    let value = value.filter(|value| *value >= least && *value <= most);
    value.ok_or_else(|| expected(&what, text))
}

fn signed(text: &str) -> Result<i128, Fault> {
    let (sign, digits) = text
        .strip_prefix('-')
        .map_or((1, text), |digits| (-1, digits));
    let (decimal, "") = Decimal::split(digits)? else {
        return Err(Fault::Malformed);
    };
    let value = i128::try_from(decimal.whole()?).map_err(|_| Fault::Malformed)?;
    Ok(sign * value)
}

/// Reads a size in bytes: `130M` and `130MB` are 130,000,000; `130Mi` and `130MiB` are 136,314,880.
///
/// # Errors
/// What is expected.
pub fn size(text: &str, least: u64, most: u64) -> Result<u64, String> {
    let explain = |fault: Fault| fault.explain("a size such as 130M, 512Mi or 1.5G", text);
    let (bytes, has_unit) = bytes_of(clean(text)).map_err(explain)?;
    let shown = printable(clean(text));
    match u64::try_from(bytes) {
        Ok(bytes) if bytes < least => {
            let note = if has_unit {
                ""
            } else {
                " (a number without a unit is bytes)"
            };
            Err(format!(
                "expected at least {}, got `{shown}`{note}",
                format_size(least)
            ))
        }
        Ok(bytes) if bytes <= most => Ok(bytes),
        _ => Err(format!(
            "expected at most {}, got `{shown}`",
            format_size(most)
        )),
    }
}

fn bytes_of(text: &str) -> Result<(u128, bool), Fault> {
    let (decimal, unit) = Decimal::split(text)?;
    let unit = unit.to_ascii_lowercase();
    if unit.contains("bit") || unit.ends_with("bps") {
        return Err(Fault::Cause(
            "is in bits: divide by 8 and write bytes, as in 125kB",
        ));
    }
    let endings = ["bytes", "byte", "b"];
    let prefix = endings.iter().find_map(|ending| unit.strip_suffix(ending));
    let prefix = match prefix.unwrap_or(&unit) {
        "" => return Ok((decimal.whole()?, !unit.is_empty())),
        "kilo" => "k",
        "mega" => "m",
        "giga" => "g",
        "tera" => "t",
        prefix => prefix,
    };
    let mut units = SIZE_UNITS.iter();
    let found = units.find(|(name, _)| name.trim_end_matches('B').eq_ignore_ascii_case(prefix));
    let (_, factor) = found.ok_or(Fault::Malformed)?;
    Ok((decimal.times(*factor)?.0, true))
}

/// A size for a message: `48 MiB`, `130 MB`, or `51.3 MB (51368512 bytes)` where no unit fits.
pub fn format_size(bytes: u64) -> String {
    let mut units = SIZE_UNITS.iter().filter(|(_, factor)| bytes >= *factor);
    let is_exact = |factor: u64| bytes.rem_euclid(factor) == 0 && bytes.div_euclid(factor) < 10_000;
    if let Some((name, factor)) = units.clone().find(|(_, factor)| is_exact(*factor)) {
        return format!("{} {name}", bytes.div_euclid(*factor));
    }
    match units.find(|(name, _)| !name.contains('i')) {
        Some((name, factor)) => {
            let tenths = bytes
                .rem_euclid(*factor)
                .saturating_mul(10)
                .div_euclid(*factor);
            format!(
                "{}.{tenths} {name} ({bytes} bytes)",
                bytes.div_euclid(*factor)
            )
        }
        None => format!("{bytes} bytes"),
    }
}

/// Reads a duration as a number of milliseconds; see [`duration`].
///
/// # Errors
/// What is expected.
pub fn milliseconds(text: &str, least: u64, most: u64) -> Result<u64, String> {
    duration(text, TimeUnit::Milliseconds, least, most)
}

/// Reads `7d`, `1h30m`, `1.5 hours`, `PT5M` or a bare number. The bare number, the bounds and the
/// result are in `unit`.
///
/// # Errors
/// What is expected.
pub fn duration(text: &str, unit: TimeUnit, least: u64, most: u64) -> Result<u64, String> {
    let (unit_ms, _, name) = unit.row();
    let what = format!("a duration such as 30s, 1h30m or 7d, or a number of {name}");
    let ms = milliseconds_of(clean(text), unit_ms).map_err(|fault| fault.explain(&what, text))?;
    let shown = printable(clean(text));
    if ms.rem_euclid(u128::from(unit_ms)) != 0 {
        return Err(format!("`{shown}` is not a whole number of {name}"));
    }
    let bound = |count: u64| format_duration(count.saturating_mul(unit_ms));
    let note = match clean(text).ends_with(|sign: char| sign.is_ascii_digit()) {
        true => format!(" (a number without a unit is {name})"),
        false => String::new(),
    };
    match u64::try_from(ms.div_euclid(u128::from(unit_ms))) {
        Ok(count) if count < least => Err(format!(
            "expected at least {}, got `{shown}`{note}",
            bound(least)
        )),
        Ok(count) if count <= most => Ok(count),
        _ => Err(format!(
            "expected at most {}, got `{shown}`{note}",
            bound(most)
        )),
    }
}

fn milliseconds_of(text: &str, bare_unit_ms: u64) -> Result<u128, Fault> {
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
        rest = rest.trim_start_matches(is_blank);
        let is_alone = is_first && rest.is_empty();
        if word == "M" && is_alone {
            return Err(Fault::Cause(
                "is ambiguous: write m for minutes, or days for months",
            ));
        }
        let factor = match word.to_ascii_lowercase().as_str() {
            "" if is_alone => return Ok(decimal.whole()?.saturating_mul(u128::from(bare_unit_ms))),
            "mo" | "month" | "months" | "y" | "yr" | "year" | "years" => {
                return Err(Fault::Cause(calendar));
            }
            word => TimeUnit::of(word).ok_or(Fault::Malformed)?.row().0,
        };
        let (ms, true) = decimal.times(factor)? else {
            return Err(Fault::Cause("is not a whole number of milliseconds"));
        };
        total = total.saturating_add(ms);
        is_first = false;
    }
    Ok(total)
}

/// A duration in the largest unit that divides it.
fn format_duration(ms: u64) -> String {
    let units = [
        TimeUnit::Days,
        TimeUnit::Hours,
        TimeUnit::Minutes,
        TimeUnit::Seconds,
    ];
    let mut rows = units.into_iter().map(TimeUnit::row);
    let fitting = rows.find(|(factor, ..)| ms > 0 && ms.rem_euclid(*factor) == 0);
    let (factor, symbol, _) = fitting.unwrap_or((1, "ms", ""));
    format!("{}{symbol}", ms.div_euclid(factor))
}

#[cfg(test)]
mod tests {
    use super::{TimeUnit, duration, format_size, milliseconds, number, size};

    #[test]
    fn sizes_have_decimal_and_binary_units_and_fractions() {
        for (text, bytes) in [
            ("77", 77),
            ("130M", 130_000_000),
            ("130m", 130_000_000),
            (" 130 MB ", 130_000_000),
            ("130 megabytes", 130_000_000),
            ("130Mi", 130 << 20),
            ("2GiB", 2 << 30),
            ("1.5G", 1_500_000_000),
            ("1,5G", 1_500_000_000),
            ("1.250G", 1_250_000_000),
            (".5Gi", 1 << 29),
            ("1T", 1_000_000_000_000),
            ("1_048_576", 1 << 20),
            ("1,048,576", 1 << 20),
            ("1.048.576", 1 << 20),
            ("1.048576e+06", 1 << 20),
            ("4,096", 4096),
        ] {
            assert_eq!(size(text, 0, u64::MAX), Ok(bytes), "{text}");
        }
        for (text, cause) in [
            ("", "empty"),
            ("M", "a size such as"),
            ("-1", "a size such as"),
            ("1G1M", "a size such as"),
            ("50%", "a size such as"),
            ("1.5", "whole"),
            ("1,500G", "ambiguous"),
            ("4.096", "ambiguous"),
            ("10Mbit", "bits"),
            ("99999999999G", "at most"),
        ] {
            let error = size(text, 0, u64::MAX).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_in_messages_have_units() {
        let error = size("20M", 48 << 20, u64::MAX).unwrap_err();
        assert_eq!(error, "expected at least 48 MiB, got `20M`");
        assert!(
            size("130", 48 << 20, u64::MAX)
                .unwrap_err()
                .contains("without a unit is bytes")
        );
        assert_eq!(format_size(130_000_000), "130 MB");
        assert_eq!(format_size(51_368_512), "51.3 MB (51368512 bytes)");
        assert_eq!(format_size(100), "100 bytes");
    }

    #[test]
    fn durations_have_units_and_a_bare_number_has_that_of_its_key() {
        for (text, ms) in [
            ("0", 0),
            ("250", 250),
            ("7d", 604_800_000),
            ("7 Days", 604_800_000),
            ("P7D", 604_800_000),
            ("1h30m", 5_400_000),
            ("1H30M", 5_400_000),
            ("1h 30min", 5_400_000),
            ("1.5h", 5_400_000),
            ("PT90M", 5_400_000),
            ("500MS", 500),
        ] {
            assert_eq!(milliseconds(text, 0, u64::MAX), Ok(ms), "{text}");
        }
        assert_eq!(duration("7d", TimeUnit::Minutes, 0, u64::MAX), Ok(10_080));
        assert_eq!(duration("90", TimeUnit::Minutes, 0, u64::MAX), Ok(90));
        let error = duration("90s", TimeUnit::Minutes, 0, u64::MAX).unwrap_err();
        assert_eq!(error, "`90s` is not a whole number of minutes");
        for (text, cause) in [
            ("1M", "ambiguous"),
            ("P1M", "as days"),
            ("1y", "as days"),
            ("1h30", "a duration such as"),
            ("1G", "a duration such as"),
            ("P", "a duration such as"),
            ("0.5ms", "whole"),
            ("2h", "at most 1h"),
        ] {
            let error = milliseconds(text, 0, 3_600_000).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn numbers_are_whole_and_in_range() {
        for text in [
            "1000", " +1000\r", "1_000", "1,000", "1000.0", "1e3", "\"1000\"",
        ] {
            assert_eq!(number(text, 0, 1000), Ok(1000), "{text}");
        }
        assert_eq!(number("-1", -1, 1), Ok(-1));
        for text in ["1001", "-1", "1.5", "1.000", "1k", "1 0", "", "--1"] {
            number(text, 0_u32, 1000).unwrap_err();
        }
    }
}
