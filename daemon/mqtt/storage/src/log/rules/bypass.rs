//! Warns of rules that route messages past a transform which used to get them.
//!
//! The history keeps the earlier rules while that is so. The warning therefore outlasts restarts
//! and further changes, and ends by itself when the rule or the transforms are corrected.

use std::rc::Rc;

use daemon_config::Config;
use daemon_node::ingest::{TopicTransform, is_name_transformed, topic_transforms};
use daemon_node::shard::Shard;
use daemon_node::site::routes;
use mqtt_mapping::history::{Bypassed, History};
use mqtt_mapping::mapping::{CATCH_ALL_TOPIC, Diversion, Mapping};
use mqtt_mapping::renaming::Renaming;
use tracing::warn;

use super::{history, state};
use crate::base::limits::MQTT_BYPASSES_MAX;

/// One sentence for each rule of `settings` that bypasses a transform on ingest or on a mirror.
pub fn bypasses(shard: &Rc<Shard>, settings: &Config) -> Vec<String> {
    let present = shard.settings();
    let mut sentences = examine(shard, &history(shard), [&present, settings]).0;
    if !settings.mqtt_bridges.is_empty() {
        for transform in topic_transforms(shard, settings) {
            sentences.extend(of_prefixes([&present, settings], &transform));
        }
    }
    if let more @ 1.. = sentences.len().saturating_sub(MQTT_BYPASSES_MAX) {
        sentences.drain(..more);
        sentences.push(format!(
            "mqtt.rules bypasses transforms in further ways ({more} not shown)"
        ));
    }
    sentences
}

/// Whether a message for this topic may go to the catch-all instead, without missing a transform.
pub fn may_fall_back(shard: &Rc<Shard>, topic: &str) -> bool {
    let settings = shard.settings();
    let is_on_mirror = settings.mirrors.iter().any(|mirror| {
        mirror.priority_of(CATCH_ALL_TOPIC).is_some()
            && (shard.transforms())
                .is_some_and(|all| all.transforms_for_mirror(shard, &mirror.name, topic))
    });
    let is_missed = |one: &TopicTransform| {
        one.topic == topic && one.covered_topics.iter().all(|own| own != CATCH_ALL_TOPIC)
    };
    let leaks = is_on_mirror && topic_transforms(shard, &settings).iter().any(is_missed);
    !leaks && !is_name_transformed(shard, topic) && routes::current(shard).admits_fallback(topic)
}

/// What [`History::bypassed`] is with the settings in force, which followed `previous`.
pub fn remaining(shard: &Shard, old: &History, previous: &Config) -> Vec<Bypassed> {
    examine(shard, old, [previous, &shard.settings()]).1
}

/// Logs a warning for each of the [`bypasses`].
pub fn log(shard: &Rc<Shard>) {
    for sentence in bypasses(shard, &shard.settings()) {
        warn!("{sentence}; {}", health::mqtt::BYPASS_ADVICE);
    }
}

fn examine(
    shard: &Shard,
    history: &History,
    [before, next]: [&Config; 2],
) -> (Vec<String>, Vec<Bypassed>) {
    let mut earlier = [&history.bypassed[..], &state(shard).bypassed.borrow()].concat();
    // The default rules are never recorded.
    let default = (history.version() == 0).then(Mapping::default);
    let all = default.iter().chain([&history.rules().incoming]);
    let replaced = Vec::from_iter(all.filter(|rules| **rules != next.mqtt_rules));
    if earlier.is_empty() && replaced.is_empty() {
        return (Vec::new(), earlier);
    }
    for one in topic_transforms(shard, before) {
        earlier.extend(replaced.iter().map(|&rules| Bypassed {
            transform: one.name.clone(),
            topic: one.topic.clone(),
            rules: rules.clone(),
        }));
    }
    let (transforms, mut sentences) = (topic_transforms(shard, next), Vec::new());
    earlier.retain(|old| {
        // It may have been moved or renamed since.
        let by_name = transforms.iter().find(|one| one.name == old.transform);
        let Some(transform) = by_name
            .or_else(|| transforms.iter().find(|one| one.topic == old.topic))
            .filter(|transform| !transform.follows_messages)
        else {
            return false;
        };
        let mut new = describe(
            &old.rules.diversions(&next.mqtt_rules, &old.topic),
            transform,
        );
        new.retain(|sentence| !sentences.contains(sentence));
        sentences.extend_from_slice(&new);
        !new.is_empty()
    });
    earlier.drain(..earlier.len().saturating_sub(MQTT_BYPASSES_MAX));
    (sentences, earlier)
}

/// A bridge's prefix bypasses a transform when it changes, or while it makes messages miss every
/// rule although the transform's rule would match without it.
fn of_prefixes([before, next]: [&Config; 2], transform: &TopicTransform) -> Vec<String> {
    let (rules, topic, mut sentences) = (&next.mqtt_rules, &transform.topic, Vec::new());
    for bridge in &next.mqtt_bridges {
        let (name, prefix, mut found) = (&bridge.name, bridge.topic_prefix.as_str(), Vec::new());
        let mut known = before.mqtt_bridges.iter();
        let changed =
            known.find(|one| one.name == *name && one.renaming_text() != bridge.renaming_text());
        for source in bridge.filters.iter().map(|one| &one.filter) {
            if let Some(old) = changed.filter(|_| !transform.follows_messages) {
                let (source, prefixes) =
                    Renaming::compare([&old.renaming(), &bridge.renaming()], source);
                let prefixes = prefixes.each_ref().map(String::as_str);
                found.extend(
                    before
                        .mqtt_rules
                        .diversions_of(rules, topic, source, prefixes),
                );
            } else if !prefix.is_empty() {
                let source = source.strip_prefix(&bridge.topic_strip).unwrap_or(source);
                let all = rules.diversions_of(rules, topic, source, ["", prefix]);
                found.extend(all.into_iter().filter(|one| one.rule.is_none()));
            }
        }
        let key = match changed.is_some_and(|old| old.topic_strip != bridge.topic_strip) {
            true => "topic.strip",
            false => "topic.prefix",
        };
        let explain = |rest| format!("with the {key} of bridge {name}, {rest}");
        sentences.extend(describe(&found, transform).into_iter().map(explain));
    }
    sentences
}

fn describe(diversions: &[Diversion<'_>], transform: &TopicTransform) -> Vec<String> {
    let TopicTransform { name, topic, .. } = transform;
    let exposed = diversions
        .iter()
        .filter(|one| !transform.covered_topics.contains(&one.topic));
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
