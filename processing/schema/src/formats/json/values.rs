//! Numbers and equality as JSON Schema defines them: 1 is 1.0, and 0.3 is a multiple of 0.1.

use std::cmp::Ordering;

use serde_json::{Number, Value};

use crate::formats::bounds::steps_for;

/// The steps for comparing or hashing a value.
pub(super) fn size(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(size).sum::<usize>(),
        Value::Object(members) => {
            1 + members
                .iter()
                .map(|(name, one)| steps_for(name) + size(one))
                .sum::<usize>()
        }
        Value::String(text) => steps_for(text),
        Value::Null | Value::Bool(_) | Value::Number(_) => 1,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "it only breaks a tie of the floats"
)]
pub(super) fn compare_numbers(one: &Number, other: &Number) -> Ordering {
    let key = |number: &Number| {
        let float = number.as_f64().unwrap_or_default();
        (float, number.as_i128().unwrap_or(float as i128))
    };
    key(one).partial_cmp(&key(other)).unwrap_or(Ordering::Equal)
}

/// A total order of all values.
pub(super) fn compare(one: &Value, other: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Null => (0, 0),
        Value::Bool(flag) => (1, usize::from(*flag)),
        Value::Number(_) => (2, 0),
        Value::String(text) => (3, text.len()),
        Value::Array(items) => (4, items.len()),
        Value::Object(members) => (5, members.len()),
    };
    let contents = || match (one, other) {
        (Value::Number(one), Value::Number(other)) => Some(compare_numbers(one, other)),
        (Value::String(one), Value::String(other)) => Some(one.cmp(other)),
        (Value::Array(one), Value::Array(other)) => one
            .iter()
            .zip(other)
            .map(|(a, b)| compare(a, b))
            .find(|order| order.is_ne()),
        // Members are sorted by name.
        (Value::Object(one), Value::Object(other)) => (one.iter().zip(other))
            .map(|(a, b)| a.0.cmp(b.0).then_with(|| compare(a.1, b.1)))
            .find(|order| order.is_ne()),
        _ => None,
    };
    rank(one)
        .cmp(&rank(other))
        .then_with(|| contents().unwrap_or(Ordering::Equal))
}

pub(super) fn are_unique(items: &[Value]) -> bool {
    let mut sorted: Vec<&Value> = items.iter().collect();
    sorted.sort_unstable_by(|one, other| compare(one, other));
    sorted.is_sorted_by(|one, other| compare(one, other).is_lt())
}

/// The digits and the power of ten of a number's magnitude, in its shortest decimal form.
fn decimal(number: &Number) -> Option<(u128, i32)> {
    if let Some(integer) = number.as_i128() {
        return Some((integer.unsigned_abs(), 0));
    }
    let text = format!("{:e}", number.as_f64()?.abs());
    let (digits, exponent) = text.split_once('e')?;
    let digits = digits.replace('.', "");
    let exponent = exponent.parse::<i32>().ok()? + 1 - i32::try_from(digits.len()).ok()?;
    Some((digits.parse().ok()?, exponent))
}

/// Whether it is a multiple in decimal arithmetic.
pub(super) fn is_multiple(number: &Number, step: &Number) -> bool {
    let remainder = || {
        let ((digits, exponent), (step, step_exponent)) = (decimal(number)?, decimal(step)?);
        let divisor = (exponent..step_exponent).fold(step, |step, _| step.saturating_mul(10));
        let rest = digits.checked_rem(divisor)?;
        Some((step_exponent..exponent).fold(rest, |rest, _| rest * 10 % divisor))
    };
    remainder() == Some(0)
}

/// Whether it is a multiple in binary floating point, as a producer's own validator may find.
pub(super) fn is_binary_multiple(number: &Number, step: &Number) -> bool {
    let quotient = number
        .as_f64()
        .zip(step.as_f64())
        .map(|(number, step)| (number / step).abs());
    number.is_f64() && quotient.is_some_and(|one| (1.0..1e12).contains(&one) && one.fract() == 0.0)
}
