//! The features that a release must have to open a data directory that uses them.
//!
//! Layout            docs/formats/data-directory.md "Required features"
//! Invariant         an upgrade alone requires nothing that the last release lacks: an unattended
//!                   gateway must be able to return to its previous system.

/// Every marker names this feature, which release 0.8.0 has and all older ones refuse.
pub const ALWAYS_REQUIRED: &str = "extended-rules";

/// The features that release 0.8.0 lacks. While one is in use, it is passed to
/// [`set_required_features`](super::set_required_features).
///
/// A name has lower-case letters, digits, `-` and `.`. It is stored, so it never changes.
pub static LATER_FEATURES: &[&str] = &["local-topics", "redact-all-topics", "summary-alarm"];

/// The names that releases up to 0.8.0 have stored. [`ALWAYS_REQUIRED`] stands for them all.
pub static EARLIER_FEATURES: &[&str] = &[
    "site-keys-0.4",
    "held-topics",
    "live-delivery-key",
    "command-options",
    "mirror-headers",
    "renewal",
    "rule-options",
    "payload-fields",
    "wide-mapping",
    "rekey",
    "connection-events",
    "payload-times",
    "start-latest",
    ALWAYS_REQUIRED,
    "unchecked-topics",
    "module-hashes",
];
