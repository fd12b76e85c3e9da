//! The limits of this crate.

use std::time::Duration;

/// Nesting of JSON that a built-in reads, as in `serde_json`. A deeper value counts as malformed.
pub const JSON_DEPTH_MAX: usize = 128;

/// Start of a value that is not JSON in which `redact` and `keep` look for an object before they
/// pass it. Searching all of it would find one by chance in large binary values.
pub const JSON_SEARCH_BYTES: usize = 1 << 10;

/// Members that a built-in can be given: the bits of a mask. More are refused.
pub const MEMBERS_MAX: usize = 64;

/// A field that becomes a key or a header, as it is written. A longer one counts as missing.
pub const FIELD_BYTES_MAX: usize = 1 << 10;

/// Sources of a field that one shard follows, with 12 bytes each. Later ones are only counted.
pub(crate) const SOURCES_MAX: usize = 1024;

/// Sources that have lost a field and whose names are kept.
pub(crate) const NAMED_SOURCES_MAX: usize = 16;

/// Records that a source must have sent with a field before it can lose it.
pub(crate) const SOURCE_HITS_MIN: u32 = 100;

/// Silence after which a source that has lost a field is no longer reported.
pub(crate) const LOST_SILENCE_MAX: Duration = Duration::from_secs(86_400);
