//! The bounds of mapping rules: unit, reason, and what happens when one is reached.

/// Rules of a mapping; each publish may try all of them. More are refused at start.
pub const RULES_MAX: usize = 256;

/// Headers that one rule adds.
pub const RULE_HEADERS_MAX: usize = 16;

/// How far a device's time may be ahead of a confirmed clock; Kafka 4 allows as much by default. A
/// message with a later time gets that of its arrival.
pub const DEVICE_AHEAD_MAX_MS: i64 = 3_600_000;

/// How long an append may take without making a device's time too old for its topic, which would
/// then refuse the whole batch.
pub const APPEND_DELAY_MAX_MS: i64 = 60_000;
