//! `mqtt.events.topic`, which must be a topic that nothing else is configured to write to.

use kafka_lite::catalog::{check_topic_name, is_internal};
use mqtt_mapping::mapping::CATCH_ALL_TOPIC;

use crate::downlink::topics_of;
use crate::value::{clean, expected};
use crate::{Config, ConfigError, Position};

/// Reads the value of the key.
pub(crate) fn parse_topic(text: &str) -> Result<String, String> {
    let name = clean(text);
    // These would be valid names, but whoever writes them means a switch.
    let is_switch = matches!(name, "on" | "true" | "false");
    if check_topic_name(name).is_err() || is_switch {
        let what = "a topic name of letters, digits, `.`, `_` and `-`, such as mqtt-events";
        return Err(expected(what, text));
    }
    if is_internal(name) || name == CATCH_ALL_TOPIC {
        let what = "a topic of its own, such as mqtt-events";
        return Err(expected(what, text));
    }
    Ok(name.to_owned())
}

/// Checks the topic against the rules, the declared transforms and the downlinks.
pub(crate) fn check_events_topic(config: &Config) -> Result<(), ConfigError> {
    let Some(topic) = &config.mqtt_events_topic else {
        return Ok(());
    };
    let Some((writer, table)) = other_writer(config, topic) else {
        return Ok(());
    };
    let reason = format!("{writer} also writes to {topic}; give the events a topic of their own");
    let place = table.and_then(|table| config.site_text.place_of(&table));
    Err(Position::key("mqtt.events.topic")
        .error(reason)
        .followed_by(place))
}

/// Its description, and its table if it has one.
fn other_writer(config: &Config, topic: &str) -> Option<(String, Option<Position>)> {
    for rule in config.mqtt_rules.rules() {
        if rule.fixed_topic().as_deref() == Some(topic) {
            return Some((format!("the rule `{}`", rule.route()), None));
        }
    }
    for definition in config.transforms.iter().map(|it| &it.definition) {
        if definition.output_topics.iter().any(|name| name == topic) {
            let table = Position::transform(&definition.name);
            return Some((table.to_string(), Some(table)));
        }
    }
    for mirror in &config.mirrors {
        if topics_of(mirror).is_some_and(|topics| topics.centre_of(topic).is_some()) {
            let table = Position::mirror(&mirror.name);
            return Some((format!("the downlink of {table}"), Some(table)));
        }
    }
    None
}
