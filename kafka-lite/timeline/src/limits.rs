//! The thresholds and bounds of a timeline.

/// How far from a confirmation the boot clock is trusted: seven days, in which a crystal with an
/// error of 50 ppm drifts by 30 seconds. Times further away are marked.
pub(crate) const EXTRAPOLATION_MAX_MS: u64 = 7 * 86_400_000;

/// A boot clock drifts by at most one part in this many. Two confirmations that differ by more
/// contradict each other.
pub(crate) const DRIFT_DIVISOR: u64 = 10_000;

/// Readings of a centre's clock that differ by less count as equal, so that the varying delay of
/// responses does not move corrected times back and forth.
pub(crate) const CENTRE_JITTER_MS: u64 = 15_000;

/// An older confirmation of another node is ignored: the two boot clocks have drifted apart.
pub(crate) const RELAYED_AGE_MAX_MS: i64 = 86_400_000;

/// A time source that shows more than this, the year 10889, is broken and is ignored.
pub(crate) const TIME_MAX_MS: i64 = 1 << 48;

/// An unconfirmed step ahead by more than five years is more likely an error than a correction, so
/// it gives no estimate.
pub(crate) const STEP_AHEAD_MAX_MS: i64 = 5 * 365 * 86_400_000;

/// Confirmations with different origins in one boot. Beyond that the oldest is dropped, and the
/// times before the remaining ones are marked.
pub(crate) const CONFIRMATIONS_MAX: usize = 64;

/// Periods of all nodes, which take about 50 bytes each in the file. Beyond that the oldest is
/// dropped, and its records are marked.
pub(crate) const PERIODS_MAX: usize = 1024;

/// From this many undelivered periods of earlier boots on, the node checks whether their records
/// have left. That is long before the tags run out.
pub(crate) const UNDELIVERED_PERIODS_MAX: usize = 16;

/// How far ahead the present period claims the times of its tag. It renews the claim after half of
/// that, so the period of a node that has died ends by itself.
pub(crate) const LEASE_MS: i64 = 86_400_000;

/// How long a clock may have run after the last save of the timeline: twice the longest interval.
/// Later timestamps of that boot are marked.
pub(crate) const UNSAVED_MAX_MS: i64 = 2 * 3_600_000;

/// Confirmations age, so the periods are judged again this often even if nothing happens.
pub(crate) const REVIEW_INTERVAL_MS: i64 = 600_000;
