//! The thresholds and bounds of the clock history.

/// The wall clock has jumped if it moves this far against the monotonic one. Time services slew
/// smaller errors, and a leap second is smaller too.
pub const JUMP_MIN_MS: u64 = 2000;

/// A restart that takes at most this long counts as running time.
pub(super) const RESTART_MAX_MS: i64 = 60_000;

/// The longest plausible downtime. It covers nights and long weekends; a longer one does not count.
pub(super) const DOWNTIME_MAX_MS: i64 = 7 * 24 * 3_600_000;

/// For this long after a start, a jump ahead may be the time service adding the downtime to a saved
/// time.
pub(super) const BOOT_MS: i64 = 10 * 60_000;

/// A clock stays trusted after a jump of at most this, which corrects ordinary drift.
pub(super) const DRIFT_MAX_MS: i64 = 5 * 60_000;

/// A clock that has jumped is trusted again after this much running time.
pub(super) const DISTRUST_MS: i64 = 3_600_000;

/// The first periodic save follows the start by this much, so that short runs count too.
pub(super) const SAVE_INTERVAL_MIN_MS: i64 = 2 * 60_000;

/// The interval between saves doubles up to this, to spare flash memory.
pub(super) const SAVE_INTERVAL_MAX_MS: i64 = 3_600_000;

/// Jumps between two periodic saves that are saved and logged at once; later ones wait.
pub(super) const URGENT_JUMPS_MAX: u32 = 8;

/// Ranges of readings, and downtimes, that are kept apart; further ones are merged.
pub(super) const HISTORY_ENTRIES_MAX: usize = 64;

/// Arrival marks of one log; at this count the least useful one is dropped.
pub(super) const MARKS_MAX: usize = 32;

/// Readings are clamped to this time, in the year 10889, so that sums of them cannot overflow.
pub(super) const READING_MAX_MS: i64 = 1 << 48;
