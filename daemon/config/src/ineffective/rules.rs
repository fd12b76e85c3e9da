//! MQTT rules that no message can reach. In both directions, the first matching rule wins.

use mqtt_mapping::mapping::{OutgoingRule, Rule};
use mqtt_wire::filter::{matches, overlap};

use super::{false_wildcard, may_have_mqtt_clients, may_have_mqtt_messages};
use crate::Config;

pub(super) fn examine(config: &Config) -> Vec<String> {
    let incoming = config.mqtt_rules.rules();
    let outgoing = config.mqtt_publish_rules.rules();
    let mut lines = [of_incoming(incoming), of_outgoing(outgoing)].concat();
    if outgoing.iter().any(OutgoingRule::retains) {
        let targets = config.mqtt_rules.targets("#");
        for topic in targets.iter().map(|target| &target.topic) {
            if config.mqtt_publish_rules.retains(topic) {
                lines.push(format!(
                    "mqtt.rules stores messages in topic {topic}, whose publish rule has \
                     retain=true: they are no desired values, and erase those with their keys; \
                     use another topic"
                ));
            }
        }
    }
    for (key, count) in [
        ("mqtt.rules", incoming.len()),
        ("mqtt.publish.rules", outgoing.len()),
    ] {
        if count > 0 && !may_have_mqtt_messages(config) {
            lines.push(format!(
                "{key} has no effect without an MQTT listener or a bridge; set mqtt.listen"
            ));
        }
    }
    if config.mqtt_events_topic.is_some() && !may_have_mqtt_clients(config) {
        let line = "mqtt.events.topic has no effect without an MQTT listener; set mqtt.listen";
        lines.push(line.to_owned());
    }
    lines
}

fn of_incoming(rules: &[Rule]) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, rule) in rules.iter().enumerate() {
        lines.extend(false_wildcard("mqtt.rules", rule.filter()));
        if let Some(advice) = rule.advice() {
            lines.push(format!(
                "mqtt.rules: `$` in `{}` is plain text; {advice}",
                rule.text()
            ));
        }
        if let Some(earlier) = shadowing_rule(rules.split_at(index).0, rule.filter()) {
            lines.push(unreachable("mqtt.rules", rule.text(), earlier.text()));
        }
    }
    lines
}

fn of_outgoing(rules: &[OutgoingRule]) -> Vec<String> {
    const KEY: &str = "mqtt.publish.rules";
    let mut lines = Vec::new();
    for (index, rule) in rules.iter().enumerate() {
        let text = String::from(rule.clone());
        if let Some(earlier) = rules
            .iter()
            .take(index)
            .find(|earlier| earlier.covers(rule))
        {
            lines.push(unreachable(KEY, &text, &String::from(earlier.clone())));
        }
        if text
            .split_once("->")
            .is_some_and(|(_, target)| target.contains('*'))
        {
            lines.push(format!(
                "{KEY}: `*` in the MQTT topic of `{text}` is not replaced; use {{topic}} or {{key}}"
            ));
        }
    }
    lines
}

fn unreachable(key: &str, rule: &str, earlier: &str) -> String {
    format!(
        "{key}: `{rule}` has no effect, because the first matching rule wins; move it above \
         `{earlier}`, or remove it"
    )
}

/// If the `earlier` rules together match every topic that `filter` does, the one to move it above.
///
/// Read as a topic, a filter stands for all its topics of that depth, because only a wildcard
/// matches the level `+`. So `#` is tried at each depth, up to one that no earlier filter has.
fn shadowing_rule<'a>(earlier: &'a [Rule], filter: &str) -> Option<&'a Rule> {
    let overlapping = Vec::from_iter(earlier.iter().filter(|rule| overlap(rule.filter(), filter)));
    let first_match = |topic: &str| {
        overlapping
            .iter()
            .position(|rule| matches(rule.filter(), topic))
    };
    let mut topic = match filter {
        "#" => "+".to_owned(),
        _ => filter.strip_suffix("/#").unwrap_or(filter).to_owned(),
    };
    let mut first = first_match(&topic)?;
    if filter.ends_with('#') {
        let depths = overlapping
            .iter()
            .map(|rule| rule.filter().split('/').count());
        for _ in 0..depths.max()? {
            topic.push_str("/+");
            first = first.min(first_match(&topic)?);
        }
    }
    overlapping.get(first).copied()
}
