//! The payload fields that MQTT rules copy into keys, headers and timestamps, which no redaction
//! changes.

use std::collections::BTreeSet;

use mqtt_mapping::mapping::{Mapping, Rule, matches_pattern};
use serde::{Deserialize, Serialize};
use transform::Place;

use crate::baseline::Baseline;
use crate::protection::{Protection, Redacted};
use crate::site::{Site, overlaps};

/// A field that the keys or headers of a topic have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CopiedField {
    /// A name, or a pattern if the rule has a template.
    topic: String,
    path: String,
}

fn of_rules(rules: &Mapping) -> BTreeSet<CopiedField> {
    let mut fields = BTreeSet::new();
    for rule in rules.rules().iter().filter(|rule| rule.reads_payload()) {
        for target in rules.targets(rule.filter()) {
            for path in target.rule.into_iter().flat_map(Rule::payload_paths) {
                fields.insert(CopiedField {
                    topic: target.topic.clone(),
                    path: path.to_owned(),
                });
            }
        }
    }
    fields
}

/// Those of the present rules, and of earlier ones whose topics still exist.
pub(crate) fn after(previous: &Baseline, site: &Site) -> BTreeSet<CopiedField> {
    let mut fields = of_rules(&site.settings.rules);
    let earlier = previous.copied_fields.iter();
    fields.extend(
        earlier
            .filter(|field| site.has_topic(&field.topic))
            .cloned(),
    );
    fields
}

/// The topics that rules with `time=` write to, those derived from them, and the earlier ones that
/// still exist.
pub(crate) fn timed_topics(previous: &Baseline, site: &Site) -> BTreeSet<String> {
    let mut topics = previous.timed_topics.clone();
    topics.retain(|topic| site.has_topic(topic));
    for written in site.settings.rules.timed_topics() {
        topics.extend(carriers(site, &written).into_iter().map(str::to_owned));
    }
    topics
}

/// One protection for each topic that has a field in its keys or headers, and must not leave with
/// that field in its values. `of_values` are the other protections of the site.
pub(crate) fn protections(
    previous: &Baseline,
    site: &Site,
    of_values: &[&Protection],
) -> Vec<Protection> {
    let present = of_rules(&site.settings.rules);
    let mut all = Vec::new();
    for field in after(previous, site) {
        let carriers = carriers(site, &field.topic);
        let has_field = |topic: &str| carriers.iter().any(|carrier| overlaps(carrier, topic));
        // Only a redaction on ingest lets the earlier records leave as they are.
        let mut protect = |topic: &str, transform: &str, covers_stored: bool| {
            all.push(Protection::of_key(
                topic,
                &field.path,
                transform,
                covers_stored || present.contains(&field),
            ));
        };
        for protection in of_values {
            if !protection.redacted.includes(&field.path) || protection.is_between_topics(site) {
                continue;
            }
            for carrier in carriers.iter().filter(|it| overlaps(it, &protection.topic)) {
                // Of the topics of a pattern, only the carriers have the field in their keys.
                let topic: &str = match matches_pattern(&protection.topic, carrier) {
                    true => carrier,
                    false => &protection.topic,
                };
                protect(topic, &protection.transform, protection.has_originals);
            }
        }
        // The input of a redaction between topics has the field in its values anyway. Its output is
        // meant to leave.
        for transform in &site.transforms.definitions {
            let redacts = Redacted::by(transform)
                .iter()
                .any(|redacted| redacted.includes(&field.path));
            if transform.on == Place::Topic && redacts && has_field(&transform.input_topic) {
                for output in &transform.output_topics {
                    protect(output, &transform.name, true);
                }
            }
        }
    }
    all
}

/// A pattern, and the topics that transforms derive from its topics.
fn carriers<'a>(site: &'a Site, pattern: &'a str) -> Vec<&'a str> {
    let mut topics = vec![pattern];
    for transform in &site.transforms.definitions {
        if !transform.reads_all_topics() && overlaps(pattern, &transform.input_topic) {
            topics.extend(site.with_derived(&transform.input_topic));
        }
    }
    topics
}
