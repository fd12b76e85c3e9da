//! Numbers as people write them. All arithmetic is on integers, so `1.1` is exact.

/// A number that is not negative: `digits / divisor`.
#[derive(Clone, Copy, Debug)]
pub struct Decimal {
    digits: u128,
    divisor: u128,
}

/// Why a text is not a quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberError {
    /// It has another form.
    Malformed,
    /// It has the form, and this is wrong with it.
    Cause(&'static str),
}

impl Decimal {
    /// Splits a leading number from the rest: `1.5`, `1,5`, `1_000`, `1,000,000`, `1e6`.
    ///
    /// # Errors
    /// There is no number, or its separators are ambiguous.
    pub fn split(text: &str) -> Result<(Self, &str), NumberError> {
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
        let (digits, divisor) = digits.zip(divisor).ok_or(NumberError::Malformed)?;
        Ok((Self { digits, divisor }, rest.trim_start()))
    }

    /// The product, rounded down, and whether it is exact.
    ///
    /// # Errors
    /// It is too large.
    pub fn times(self, factor: u64) -> Result<(u128, bool), NumberError> {
        let product = self.digits.checked_mul(u128::from(factor));
        let product = product.ok_or(NumberError::Cause("is too large"))?;
        Ok((
            product.div_euclid(self.divisor),
            product.rem_euclid(self.divisor) == 0,
        ))
    }

    /// The number as an integer.
    ///
    /// # Errors
    /// It has a fraction.
    pub fn whole(self) -> Result<u128, NumberError> {
        match self.times(1)? {
            (value, true) => Ok(value),
            (_, false) => Err(NumberError::Cause("is not a whole number")),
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
fn without_grouping(written: &str, has_unit: bool) -> Result<String, NumberError> {
    let ambiguous = NumberError::Cause(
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
        _ => Err(NumberError::Malformed),
    }
}
