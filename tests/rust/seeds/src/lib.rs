//! The seeds of all simulators, and their known failures.
//!
//! The default suite runs fixed seeds. The long suite sets `TEST_SEED`, and every simulator then
//! runs new seeds from that number on. A simulator's own variable overrides both: `FIRST..END`
//! names the seeds, and a plain number says how many there are.
#![forbid(unsafe_code)]

mod known_failure;

use std::ops::Range;

pub use known_failure::{KnownFailure, KnownFailures};

/// Returns the seeds of a simulator: `fixed`, or `new_count` seeds from `TEST_SEED` on, unless
/// `variable` is set.
///
/// # Panics
/// If a variable has neither of its forms.
pub fn choose(variable: &str, fixed: Range<u64>, new_count: u64) -> Range<u64> {
    let text = std::env::var(variable).ok();
    let seeds = range(text.as_deref(), number("TEST_SEED"), fixed, new_count);
    seeds.unwrap_or_else(|| panic!("{variable} must be FIRST..END or a number of seeds"))
}

/// Returns `fixed`, or as many seeds from `TEST_SEED` on, unless `SEEDS` is set.
pub fn shifted(fixed: Range<u64>) -> Range<u64> {
    let count = fixed.end - fixed.start;
    choose("SEEDS", fixed, count)
}

/// Returns `TEST_SEED`, or `fixed` if it is not set.
pub fn single(fixed: u64) -> u64 {
    number("TEST_SEED").unwrap_or(fixed)
}

/// Returns the number in `variable`, if that is set.
///
/// # Panics
/// If it is not a number.
pub fn number(variable: &str) -> Option<u64> {
    let parsed = std::env::var(variable).ok()?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{variable} must be a number")))
}

fn range(
    text: Option<&str>,
    test_seed: Option<u64>,
    fixed: Range<u64>,
    new_count: u64,
) -> Option<Range<u64>> {
    let Some(text) = text else {
        return Some(test_seed.map_or(fixed, |first| first..first + new_count));
    };
    if let Some((first, end)) = text.split_once("..") {
        return Some(first.parse().ok()?..end.parse().ok()?);
    }
    let first = test_seed.unwrap_or(fixed.start);
    Some(first..first + text.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::range;

    #[test]
    fn the_simulators_variable_overrides_the_suites_seed() {
        assert_eq!(range(None, None, 1..5, 100), Some(1..5));
        assert_eq!(range(None, Some(70), 1..5, 100), Some(70..170));
        assert_eq!(range(Some("8..9"), Some(70), 1..5, 100), Some(8..9));
        assert_eq!(range(Some("3"), Some(70), 1..5, 100), Some(70..73));
        assert_eq!(range(Some("3"), None, 1..5, 100), Some(1..4));
        assert_eq!(range(Some("many"), None, 1..5, 100), None);
    }
}
