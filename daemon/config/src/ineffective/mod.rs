//! Settings that are valid but can have no effect, or not the one that was meant.
//!
//! They are warnings and never errors, because a gateway that has run with one must still start.
//! Each warning names the setting, the reason and the remedy.

mod node;
mod rules;
#[cfg(test)]
mod tests;
mod topic;
mod uplinks;

pub(crate) use self::node::is_checked;
pub use self::node::of_node;
pub use self::topic::of_topic;
use crate::Config;

/// The warnings about the site settings: MQTT rules, mirrors and bridges.
pub fn of_site(config: &Config) -> Vec<String> {
    // A witness may share the files of its gateways, and uses few of their settings.
    if config.is_witness {
        return Vec::new();
    }
    [rules::examine(config), uplinks::examine(config)].concat()
}

/// In a cluster, a node without a listener may still serve the clients of the others.
fn may_have_mqtt_clients(config: &Config) -> bool {
    config.serves_mqtt() || config.cluster.is_some()
}

fn may_have_mqtt_messages(config: &Config) -> bool {
    may_have_mqtt_clients(config) || !config.mqtt_bridges.is_empty()
}

/// The warning about an MQTT filter that has the wildcard of Kafka's patterns, or a placeholder of
/// an ACL or a template.
fn false_wildcard(key: &str, filter: &str) -> Option<String> {
    let foreign = ["*", "%u", "%c", "{user}", "{client}", "{site}"];
    let found = foreign.into_iter().find(|text| filter.contains(text))?;
    Some(format!(
        "{key}: `{found}` in `{filter}` is no wildcard here and matches only itself; use `+` for \
         one level, or `#` for all that follow"
    ))
}
