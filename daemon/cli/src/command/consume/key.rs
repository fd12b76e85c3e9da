//! `--key`: a whole key, or an MQTT topic filter.

use daemon_console::terminal::complain;
use mqtt_wire::filter::is_topic_filter;

/// The explanation for a search that finds nothing.
pub(super) const NO_MATCH: &str =
    "no record matches; --key takes the whole key or an MQTT filter such as plant/#";

/// Warns at once of a pattern that is no filter, because the command may wait for ever.
pub(crate) fn warn_of_pattern(wanted: &str) {
    if wanted.contains('*') || (wanted.ends_with(['#', '+']) && !is_topic_filter(wanted)) {
        complain(format_args!(
            "`{wanted}` is taken literally; a key's wildcards are + and #, each as a whole level"
        ));
    }
}
