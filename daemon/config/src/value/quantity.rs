//! Numbers, sizes and durations, each within the bounds of its key or flag.

use std::fmt::Display;
use std::time::Duration;

use health::text::{is_blank, printable};
use kafka_lite::decimal::{Decimal, NumberError};
use kafka_lite::duration::{self, TimeUnit};

use super::{clean, expected};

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

fn explain(fault: NumberError, what: &str, text: &str) -> String {
    match fault {
        NumberError::Malformed => expected(what, text),
        NumberError::Cause(cause) => format!("`{}` {cause}", printable(text)),
    }
}

/// The clean value, with a plain space for each invisible character in it.
fn spaced(text: &str) -> String {
    clean(text).replace(is_blank, " ")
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
    let value = signed(&spaced(text)).map_err(|fault| explain(fault, &what, text))?;
    let value = T::try_from(value).ok();
    let value = value.filter(|value| *value >= least && *value <= most);
    value.ok_or_else(|| expected(&what, text))
}

fn signed(text: &str) -> Result<i128, NumberError> {
    let (sign, digits) = text
        .strip_prefix('-')
        .map_or((1, text), |digits| (-1, digits));
    let (decimal, "") = Decimal::split(digits)? else {
        return Err(NumberError::Malformed);
    };
    let value = i128::try_from(decimal.whole()?).map_err(|_| NumberError::Malformed)?;
    Ok(sign * value)
}

/// Reads a size in bytes: `130M` and `130MB` are 130,000,000; `130Mi` and `130MiB` are 136,314,880.
///
/// # Errors
/// What is expected.
pub fn size(text: &str, least: u64, most: u64) -> Result<u64, String> {
    let what = "a size such as 130M, 512Mi or 1.5G";
    let (bytes, has_unit) = bytes_of(&spaced(text)).map_err(|fault| explain(fault, what, text))?;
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

fn bytes_of(text: &str) -> Result<(u128, bool), NumberError> {
    let (decimal, unit) = Decimal::split(text)?;
    let unit = unit.to_ascii_lowercase();
    if unit.contains("bit") || unit.ends_with("bps") {
        return Err(NumberError::Cause(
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
    let (_, factor) = found.ok_or(NumberError::Malformed)?;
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

/// Reads a duration as a number of milliseconds; see [`duration()`].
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
    let (unit_ms, name) = (unit.ms(), unit.name());
    let what = format!("a duration such as 30s, 1h30m or 7d, or a number of {name}");
    let ms =
        duration::parse_ms(&spaced(text), unit).map_err(|fault| explain(fault, &what, text))?;
    let shown = printable(clean(text));
    if ms.rem_euclid(u128::from(unit_ms)) != 0 {
        return Err(format!("`{shown}` is not a whole number of {name}"));
    }
    let bound = |count: u64| duration::format(Duration::from_millis(count.saturating_mul(unit_ms)));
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
            ("1,5\u{200b}h", 5_400_000),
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
            ("2h", "at most 60 min"),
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
