//! What a change of one site setting does to the purpose of another.
//!
//! Each of these may be intended, so they are warnings of the change and no part of the verdict.

use kafka_lite::catalog::CatalogSnapshot;
use mqtt::mapping::CATCH_ALL_TOPIC;
use transform::{Builtin, Definition, Place};

use crate::Config;

/// Topics that are compared with the new rules. A rule with a template may have made thousands.
const TOPICS_MAX: usize = 256;

/// Sentences on changed rules.
const SENTENCES_MAX: usize = 16;

/// The topic configs without which records are deleted earlier, or are not validated.
const TOPIC_CONFIGS: [&str; 4] = [
    "retention.ms",
    "remote.storage.enable",
    "confluent.value.schema.validation",
    "sluice.value.schema.subject",
];

/// One sentence for each side effect. `transforms` are all that run after the change.
pub fn warnings(
    both: [&Config; 2],
    transforms: &[&Definition],
    catalog: &CatalogSnapshot,
) -> Vec<String> {
    let mut lines = of_rules(both, transforms, catalog);
    for own in transforms {
        if own.on == Place::Mirror
            && matches!(own.builtin, None | Some(Builtin::Redact | Builtin::Keep))
        {
            let (name, topic) = (&own.name, &own.input_topic);
            let [before, after] = both.map(|config| plain_uplinks(config, topic, transforms));
            for uplink in after.iter().filter(|one| !before.contains(one)) {
                lines.push(format!(
                    "{uplink} forwards topic {topic} as it is stored, because transform {name} \
                     applies only to its own mirror"
                ));
            }
        }
    }
    lines
}

/// The mirrors and bridges that forward a topic without a transform.
fn plain_uplinks(config: &Config, topic: &str, transforms: &[&Definition]) -> Vec<String> {
    let mut names = Vec::new();
    for mirror in &config.mirrors {
        let is_transformed = transforms
            .iter()
            .any(|one| one.input_topic == topic && one.mirror.as_ref() == Some(&mirror.name));
        if mirror.priority_of(topic).is_some() && !is_transformed {
            names.push(format!("mirror {}", mirror.name));
        }
    }
    for bridge in &config.mqtt_bridges {
        let mut filters = bridge.forward.selection.filters.iter();
        if filters.any(|filter| config.mqtt_rules.may_feed(topic, filter)) {
            names.push(format!("bridge {}", bridge.name));
        }
    }
    names
}

/// What the messages that get another topic leave behind.
fn of_rules(
    [old, new]: [&Config; 2],
    transforms: &[&Definition],
    catalog: &CatalogSnapshot,
) -> Vec<String> {
    let mut lines = Vec::new();
    if old.mqtt_rules == new.mqtt_rules {
        return lines;
    }
    let names = catalog.topics_by_name().into_iter();
    let names = names.filter(|one| !one.is_internal()).map(|one| &*one.name);
    let made = names.filter(|name| *name != CATCH_ALL_TOPIC && old.mqtt_rules.may_make(name));
    for from in std::iter::once(CATCH_ALL_TOPIC).chain(made.take(TOPICS_MAX)) {
        for diversion in old.mqtt_rules.diversions(&new.mqtt_rules, from) {
            let (filter, to) = (&diversion.filter, diversion.topic.as_str());
            let mut missed = missed_readers([old, new], transforms, [from, to]);
            for key in TOPIC_CONFIGS {
                let values = [from, to].map(|name| catalog.topic(name)?.configs.get(key));
                if let [Some(value), None] = values {
                    missed.push(format!("it lacks {key}={value}"));
                }
            }
            if missed.is_empty() {
                continue;
            }
            if lines.len() == SENTENCES_MAX {
                lines.push("mqtt.rules has further such effects".to_owned());
                return lines;
            }
            lines.push(format!(
                "mqtt.rules moves {filter} from topic {from} to topic {to}, but {}",
                missed.join(", and ")
            ));
        }
    }
    lines
}

fn missed_readers(
    [old, new]: [&Config; 2],
    transforms: &[&Definition],
    [from, to]: [&str; 2],
) -> Vec<String> {
    let mut missed = Vec::new();
    for mirror in &new.mirrors {
        let mut earlier = old.mirrors.iter().filter(|one| one.name == mirror.name);
        if earlier.any(|one| one.priority_of(from).is_some()) && mirror.priority_of(to).is_none() {
            missed.push(format!("mirror {} does not forward it", mirror.name));
        }
    }
    for own in transforms.iter().filter(|one| one.input_topic == from) {
        // A bypass of these has a lasting warning.
        let is_guarded = own.on == Place::Ingest || (own.on == Place::Mirror && own.may_redact());
        let has_equivalent = transforms.iter().any(|one| {
            one.input_topic == to
                && (one.on, one.builtin, &one.mirror) == (own.on, own.builtin, &own.mirror)
        });
        if !is_guarded && !has_equivalent {
            missed.push(format!("transform {} does not read it", own.name));
        }
    }
    missed
}
