//! The bounds of mapping rules: unit, reason, and what happens when one is reached.

/// Rules of a mapping; each publish may try all of them. More are refused at start.
pub const RULES_MAX: usize = 256;

/// Headers that one rule adds.
pub const RULE_HEADERS_MAX: usize = 16;

/// The earliest time of a device: 2020-01-01. An earlier one is the default of its clock, or an
/// uptime of 12 to 18 days in milliseconds. Such a message gets the time of its arrival.
pub const DEVICE_TIME_MIN_MS: i64 = 1_577_836_800_000;

/// How long an append may take without making a device's time too old for its topic, which would
/// then refuse the whole batch.
pub const APPEND_DELAY_MAX_MS: i64 = 60_000;
