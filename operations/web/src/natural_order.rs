//! The order in which people expect names: `boiler-2` before `boiler-10`.

use std::cmp::Ordering;

/// Compares runs of digits by their value, and all else by its bytes. Only equal names are equal,
/// so a list can be continued after any name.
#[must_use]
pub fn compare(left: &str, right: &str) -> Ordering {
    tokens(left)
        .cmp(tokens(right))
        .then_with(|| left.cmp(right))
}

/// A sort key for each number and each other byte. Of two numbers, the longer is the larger.
fn tokens(name: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    let runs = name
        .as_bytes()
        .chunk_by(|left, right| left.is_ascii_digit() && right.is_ascii_digit());
    runs.map(|run| match run {
        [byte] if !byte.is_ascii_digit() => (*byte, 0, run),
        _ => {
            let zero_count = run.iter().take_while(|digit| **digit == b'0').count();
            let digits = run.split_at(zero_count).1;
            (b'0', digits.len(), digits)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::compare;

    #[test]
    fn numbers_of_any_length_are_ordered_by_their_value() {
        let huge = format!("a{}", "9".repeat(40));
        let names = [
            "", "a", "a-2", "a0", "a02", "a2", "a2b", "a10", &huge, "ab", "ä",
        ];
        for (left_index, left) in names.iter().enumerate() {
            for (right_index, right) in names.iter().enumerate() {
                assert_eq!(
                    compare(left, right),
                    left_index.cmp(&right_index),
                    "{left} {right}"
                );
            }
        }
    }
}
