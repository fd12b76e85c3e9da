//! The limits of this crate.

/// Nesting of JSON that a built-in reads, as in `serde_json`. A deeper value counts as malformed.
pub const JSON_DEPTH_MAX: usize = 128;

/// Start of a value that is not JSON in which `redact` and `keep` look for an object before they
/// pass it. Searching all of it would find one by chance in large binary values.
pub const JSON_SEARCH_BYTES: usize = 1 << 10;

/// Members that a built-in can be given: the bits of a mask. More are refused.
pub const MEMBERS_MAX: usize = 64;

/// A field that becomes a key or a header, as it is written. A longer one counts as missing.
pub const FIELD_BYTES_MAX: usize = 1 << 10;
