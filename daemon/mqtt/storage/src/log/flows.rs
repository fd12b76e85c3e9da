//! The MQTT rules and the publish rules of a shard as flows.
//!
//! Each subscriber reads the log for itself, and without one nobody does. So the records of a
//! publish rule are counted where the log is searched for active topics, which reads each once.

use std::cell::RefCell;
use std::collections::BTreeMap;

use health::flows::{Cause, Flow, Kind, Tally};
use mqtt::history::Publication;
use mqtt::mapping::{CATCH_ALL_TOPIC, OutgoingRule, Publisher, Rule};
use mqtt::session::PartitionName;
use node::shard::Shard;

use crate::base::BaseState;
use crate::base::metrics::RuleCounts;
use crate::log::{LogState, rules};

/// What the publish rules have done on one shard, by their routes.
#[derive(Default)]
pub struct PublishCounts(RefCell<BTreeMap<String, PublishRuleCounts>>);

#[derive(Clone, Copy, Default)]
struct PublishRuleCounts {
    keys: Tally,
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
            counts.keys.count(*publication == Publication::Named);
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
    for (place, rule) in incoming.iter().enumerate() {
        flows.push(of_rule(rule, metrics.of_rule(place)));
    }
    let settings = shard.settings();
    if settings.serves_mqtt() || !settings.mqtt_bridges.is_empty() {
        let description = format!("catch-all -> {CATCH_ALL_TOPIC}");
        let mut flow = Flow::new(Kind::Rule, "", "#", &description);
        add_rule_counts(&mut flow, metrics.of_rule(incoming.len()));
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

fn of_rule(rule: &Rule, counts: RuleCounts) -> Flow {
    let mut flow = Flow::new(Kind::Rule, "", rule.filter(), &rule.route());
    flow.targets.extend(rule.fixed_topic());
    add_rule_counts(&mut flow, counts);
    let paths = Vec::from_iter(rule.key_paths());
    if !paths.is_empty() {
        flow.add_tally(Cause::KeyField, &paths.join("` or `"), counts.key_fields);
    }
    if let Some(path) = rule.time_path() {
        flow.add_tally(Cause::TimeField, path, counts.times);
    }
    flow
}

fn add_rule_counts(flow: &mut Flow, counts: RuleCounts) {
    flow.passed = counts.messages;
    flow.add_missed(Cause::OptionalField, counts.optional_misses);
    flow.add_missed(Cause::Denied, counts.denied);
}

fn of_publish_rule(rule: &OutgoingRule, counts: PublishRuleCounts) -> Flow {
    let mut flow = Flow::new(Kind::Publish, "", &rule.pattern(), &rule.route());
    flow.passed = counts.keys.hits;
    flow.add_tally(Cause::CommandKey, "", counts.keys);
    flow.add_missed(Cause::Expired, counts.expired_count);
    flow
}
