//! The limits of this crate.

/// Tiered topics of MQTT rules that a baseline remembers. A rule with a template may have made
/// thousands. A rule that takes messages from a further one is not reported.
pub(crate) const TIERED_TOPICS_MAX: usize = 256;

/// Topics whose routes are listed or compared. A further one can be asked for by its name.
pub(crate) const LISTED_TOPICS_MAX: usize = 1_000;

/// Lines of a difference, and warnings of one kind. The last line counts the rest.
pub(crate) const LINES_MAX: usize = 32;

/// Bytes of one catalog entry of the baseline. A larger baseline takes several.
pub(crate) const PART_BYTES: usize = 48 << 10;
