//! The bounds of mapping rules: unit, reason, and what happens when one is reached.

/// Rules of a mapping; each publish may try all of them. More are refused at start.
pub const RULES_MAX: usize = 256;

/// Headers that one rule adds.
pub const RULE_HEADERS_MAX: usize = 16;
