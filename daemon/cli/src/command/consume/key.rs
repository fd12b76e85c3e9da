//! `--key`: a whole key, or an MQTT topic filter.

use mqtt::filter::{is_topic_filter, matches};

use crate::command::complain;

/// The explanation for a search that finds nothing.
pub(super) const NO_MATCH: &str =
    "no record matches; --key takes the whole key or an MQTT filter such as plant/#";

/// Whether `wanted` is this key, or a filter that matches it.
pub(super) fn selects(wanted: &str, key: &[u8]) -> bool {
    key == wanted.as_bytes()
        || (std::str::from_utf8(key).is_ok_and(|key| matches(wanted, key))
            && is_topic_filter(wanted))
}

/// Warns at once of a pattern that is no filter, because the command may wait for ever.
pub(super) fn warn_of_pattern(wanted: &str) {
    if wanted.contains('*') || (wanted.ends_with(['#', '+']) && !is_topic_filter(wanted)) {
        complain(format_args!(
            "`{wanted}` is taken literally; the wildcards of --key are + and #, each as a whole level"
        ));
    }
}
