//! The order in which a pass of the scrub reads the logs.

use std::ops::Range;

/// The same offsets, beginning after `lot` × 2^-32 of their bytes. Within a log all offsets count
/// alike.
pub fn round_from<L: Clone>(
    lot: u32,
    mut logs: Vec<(L, Range<i64>)>,
    size_bytes: impl Fn(&L) -> u64,
) -> Vec<(L, Range<i64>)> {
    let bytes = |log: &L| i128::from(size_bytes(log));
    let all_bytes: i128 = logs.iter().map(|(log, _)| bytes(log)).sum();
    let mut before = (all_bytes * i128::from(lot)) >> u32::BITS;
    for (place, (log, offsets)) in logs.iter_mut().enumerate() {
        if before >= bytes(log) {
            before -= bytes(log);
            continue;
        }
        let passed = (i128::from(offsets.end - offsets.start) * before).div_euclid(bytes(log));
        let first = offsets.start + i64::try_from(passed).unwrap_or(0);
        let last = (log.clone(), offsets.start..first);
        offsets.start = first;
        logs.rotate_left(place);
        logs.push(last);
        break;
    }
    logs
}

#[cfg(test)]
mod tests {
    use super::round_from;

    #[test]
    fn a_pass_begins_anywhere_by_bytes_and_leaves_nothing_out() {
        let logs = vec![(100, 0..10), (0, 5..5), (300, 30..90)];
        let round = |lot| round_from(lot, logs.clone(), |bytes| *bytes);
        assert_eq!(
            round(0),
            [(100, 0..10), (0, 5..5), (300, 30..90), (100, 0..0)]
        );
        assert_eq!(
            round(1 << 31),
            [(300, 50..90), (100, 0..10), (0, 5..5), (300, 30..50)]
        );
        assert_eq!(round(u32::MAX)[0], (300, 89..90));
        assert_eq!(round_from(7, logs.clone(), |_| 0), logs);
    }
}
