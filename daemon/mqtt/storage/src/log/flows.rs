//! The MQTT rules and the publish rules of a shard as flows.
//!
//! Each subscriber reads the log for itself, and without one nobody does. So the records of a
//! publish rule are counted where the log is searched for active topics, which reads each once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use daemon_node::shard::Shard;
use health::flows::{Cause, Flow, Kind, Tally};
use json_fields::presence::Presence;
use mqtt_mapping::history::Publication;
use mqtt_mapping::mapping::{CATCH_ALL_TOPIC, OutgoingRule, Publisher, Rule};
use mqtt_mapping::partition::PartitionName;
use storage_segments::disk::Clock as _;

use crate::base::BaseState;
use crate::base::metrics::RuleCounts;
use crate::log::{LogState, rules};

/// What the publish rules have done on one shard, by their routes.
#[derive(Default)]
pub struct PublishCounts(RefCell<BTreeMap<String, PublishRuleCounts>>);

#[derive(Clone, Copy, Default)]
struct PublishRuleCounts {
    named_count: u64,
    unnamed_count: u64,
    /// The first unnamed records, once a named one has followed.
    corrected_count: u64,
    expired_count: u64,
}

/// Changes the counts of the publish rule for a Kafka topic, if there is one.
fn update(shard: &Shard, topic: &str, change: impl FnOnce(&mut PublishRuleCounts)) {
    if let Some(rule) = rules::history(shard).rules().outgoing.rule(topic) {
        let mut counts = LogState::of(shard).publish_counts.0.borrow_mut();
        change(counts.entry(rule.route()).or_default());
    }
}

/// Counts what the publish rule of a Kafka topic makes of its new records.
pub fn count_publications(shard: &Shard, topic: &str, publications: &[Publication]) {
    update(shard, topic, |counts| {
        for publication in publications {
            let is_named = *publication == Publication::Named;
            counts.named_count += u64::from(is_named);
            counts.unnamed_count += u64::from(!is_named);
            // If the mistake recurs, the good commands of one producer must not hide another's.
            if is_named && counts.corrected_count == 0 {
                counts.corrected_count = counts.unnamed_count;
            }
        }
    });
}

/// Counts a command that has expired for a subscriber.
pub(crate) fn count_expired(shard: &Shard, partition: PartitionName) {
    if let Some(topic) = shard.catalog().topic_by_id(&partition.topic_id) {
        update(shard, &topic.name, |counts| counts.expired_count += 1);
    }
}

/// Counts a message that the ACLs deny, for the rule that would have stored it.
pub fn count_denied(shard: &Shard, topic: &str) {
    let history = rules::history(shard);
    let target = history.rules().incoming.target(topic, Publisher::default());
    BaseState::of(shard).metrics.count_denied(&target);
}

/// Adds a flow for each rule in force.
pub fn report(shard: &Shard, flows: &mut Vec<Flow>) {
    let history = rules::history(shard);
    let incoming = history.rules().incoming.rules();
    let metrics = &BaseState::of(shard).metrics;
    let now = shard.clock().now();
    for (place, rule) in incoming.iter().enumerate() {
        metrics.with_rule(place, |counts| flows.push(of_rule(rule, counts, now)));
    }
    let settings = shard.settings();
    if settings.serves_mqtt() || !settings.mqtt_bridges.is_empty() {
        let description = format!("catch-all -> {CATCH_ALL_TOPIC}");
        let mut flow = Flow::new(Kind::Rule, "", "#", &description);
        metrics.with_rule(incoming.len(), |counts| add_rule_counts(&mut flow, counts));
        flows.push(flow);
    }
    // The counts of removed rules end here.
    let publish_counts = &LogState::of(shard).publish_counts.0;
    let mut previous = publish_counts.take();
    for rule in history.rules().outgoing.rules() {
        let counts = previous.remove_entry(&rule.route());
        let known = counts.as_ref().map(|(_, counts)| *counts);
        flows.push(of_publish_rule(rule, known.unwrap_or_default()));
        publish_counts.borrow_mut().extend(counts);
    }
}

fn of_rule(rule: &Rule, counts: &mut RuleCounts, now: Duration) -> Flow {
    let mut flow = Flow::new(Kind::Rule, "", rule.filter(), &rule.route());
    flow.targets.extend(rule.topic_pattern(rule.filter()));
    add_rule_counts(&mut flow, counts);
    let paths = Vec::from_iter(rule.key_paths());
    if !paths.is_empty() {
        let tally = tally(&mut counts.key_fields, now);
        flow.add_tally(Cause::KeyField, &paths.join("` or `"), tally);
    }
    if let Some(path) = rule.time_path() {
        // Whether a time is usable depends on the zone, so another zone makes another field.
        let zone = rule.zone_name().map(|zone| format!("` with `zone={zone}"));
        let field = format!("{path}{}", zone.unwrap_or_default());
        flow.add_tally(Cause::TimeField, &field, tally(&mut counts.times, now));
    }
    flow
}

fn tally(presence: &mut Presence, now: Duration) -> Tally {
    let summary = presence.summarize(now);
    Tally {
        hits: summary.hit_count,
        misses: summary.miss_count,
        lost_source: summary.lost_source,
        lost_misses: summary.lost_miss_count,
        corrected_misses: 0,
    }
}

fn add_rule_counts(flow: &mut Flow, counts: &RuleCounts) {
    flow.passed = counts.messages;
    flow.add_missed(Cause::OptionalField, counts.optional_misses);
    flow.add_missed(Cause::Denied, counts.denied);
}

fn of_publish_rule(rule: &OutgoingRule, counts: PublishRuleCounts) -> Flow {
    let mut flow = Flow::new(Kind::Publish, "", &rule.pattern(), &rule.route());
    flow.passed = counts.named_count;
    let keys = Tally {
        misses: counts.unnamed_count,
        corrected_misses: counts.corrected_count,
        ..Tally::default()
    };
    flow.add_tally(Cause::CommandKey, "", keys);
    flow.add_missed(Cause::Expired, counts.expired_count);
    flow
}
