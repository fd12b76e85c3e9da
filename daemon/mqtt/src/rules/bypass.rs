//! Warns of rules that route messages past a transform which used to get them.
//!
//! The history keeps the earlier rules while that is so. The warning therefore outlasts restarts
//! and further changes, and ends by itself when the rule or the transforms are corrected.

use std::rc::Rc;

use config::Config;
use mqtt::history::History;
use mqtt::mapping::{CATCH_ALL_TOPIC, Mapping};
use node::ingest::{TopicTransform, is_name_transformed, topic_transforms};
use node::shard::Shard;
use tracing::warn;

use super::history;

/// One sentence for each rule of `settings` that bypasses a transform on ingest or on a mirror.
pub fn bypasses(shard: &Rc<Shard>, settings: &Config) -> Vec<String> {
    let transforms = topic_transforms(shard, settings);
    examine(&history(shard), &settings.mqtt_rules, &transforms).0
}

/// Whether a message for this topic may go to the catch-all instead, without missing a transform.
pub(crate) fn may_fall_back(shard: &Rc<Shard>, topic: &str) -> bool {
    let settings = shard.settings();
    let is_on_mirror = settings.mirrors.iter().any(|mirror| {
        let mut services = shard.services();
        mirror.priority_of(CATCH_ALL_TOPIC).is_some()
            && services.any(|one| one.transforms_for_mirror(shard, &mirror.name, topic))
    });
    let is_missed = |one: &TopicTransform| {
        one.topic == topic && one.covered_topics.iter().all(|own| own != CATCH_ALL_TOPIC)
    };
    let leaks = is_on_mirror && topic_transforms(shard, &settings).iter().any(is_missed);
    !leaks && !is_name_transformed(shard, topic)
}

/// What [`History::bypassed`] is after a change to `next`.
pub(super) fn remaining(shard: &Shard, old: &History, next: &Mapping) -> Vec<(String, Mapping)> {
    examine(old, next, &topic_transforms(shard, &shard.settings())).1
}

pub(super) fn log(shard: &Rc<Shard>) {
    for sentence in bypasses(shard, &shard.settings()) {
        warn!("{sentence}; {}", health::mqtt::BYPASS_ADVICE);
    }
}

fn examine(
    history: &History,
    next: &Mapping,
    transforms: &[TopicTransform],
) -> (Vec<String>, Vec<(String, Mapping)>) {
    // The default rules are never recorded.
    let default = (history.version() == 0).then(Mapping::default);
    let (mut sentences, mut kept) = (Vec::new(), Vec::new());
    for transform in transforms {
        let stored = history
            .bypassed
            .iter()
            .filter(|one| one.0 == transform.name);
        let earlier = stored.map(|(_, rules)| rules).chain(&default);
        for old in earlier
            .chain([&history.rules().incoming])
            .filter(|old| *old != next)
        {
            let mut new = describe(old, next, transform);
            new.retain(|sentence| !sentences.contains(sentence));
            if !new.is_empty() {
                kept.push((transform.name.clone(), old.clone()));
            }
            sentences.extend(new);
        }
    }
    (sentences, kept)
}

fn describe(old: &Mapping, next: &Mapping, transform: &TopicTransform) -> Vec<String> {
    let TopicTransform { name, topic, .. } = transform;
    let diversions = old.diversions(next, topic).into_iter();
    let exposed = diversions.filter(|one| !transform.covered_topics.contains(&one.topic));
    let sentences = exposed.map(|one| {
        let rule = match one.rule {
            Some(rule) => format!("the rule `{}`", rule.text()),
            None => "the catch-all rule".to_owned(),
        };
        format!(
            "{rule} of mqtt.rules sends {} to topic {}, and so bypasses transform {name} of topic \
             {topic}",
            one.filter, one.topic
        )
    });
    sentences.collect()
}
