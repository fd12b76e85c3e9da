//! Desired state: the broker gets the current value of each topic, and no replaced one.
//!
//! The daemon leaves the replaced records out of each read. So to send all values again, the cursor
//! goes back for them as it does for a denied topic, under the key [`DESIRED_VALUES`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::deferred::DESIRED_VALUES;
use super::{Entry, Forwarder, State};

/// The texts of the publish rules with `retain=true`, by the id of their Kafka topic.
pub type DesiredRules = BTreeMap<[u8; 16], String>;

/// The partition and the offset of a record.
pub type RecordId = (SourceKey, i64);

#[derive(Debug, Default)]
pub(super) struct Desired {
    rules: DesiredRules,
    stored_rules: DesiredRules,
    /// The values were requested, which also holds for the partitions that open later.
    is_requested: bool,
    pub(super) is_connected: bool,
}

impl Entry {
    /// Whether it is a desired value that can still be left out.
    fn is_replaceable(&self) -> bool {
        self.message.is_desired && self.state == State::Open && !self.is_copy
    }
}

impl Forwarder {
    /// Takes the rules that were stored with the cursors.
    pub fn restore_desired_rules(&mut self, rules: DesiredRules) {
        self.desired.stored_rules.clone_from(&rules);
        self.desired.rules = rules;
    }

    /// Takes the rules in force. The broker lacks the values of a rule that has changed.
    pub fn set_desired_rules(&mut self, rules: DesiredRules) {
        let earlier = std::mem::replace(&mut self.desired.rules, rules);
        let is_changed = |(topic_id, rule)| earlier.get(topic_id) != Some(rule);
        self.desired.is_requested |= self.desired.rules.iter().any(is_changed);
        for key in Vec::from_iter(self.cursors.keys()) {
            if earlier.get(&key.topic_id.0) != self.desired.rules.get(&key.topic_id.0) {
                self.defer_desired(key);
            }
        }
    }

    /// The rules, unless they are stored. They may follow the saves of all partitions.
    #[must_use]
    pub fn unsaved_desired_rules(&self) -> Option<DesiredRules> {
        let Desired {
            rules,
            stored_rules,
            ..
        } = &self.desired;
        (rules != stored_rules).then(|| rules.clone())
    }

    /// These rules are durable.
    pub fn handle_desired_rules_saved(&mut self, rules: DesiredRules) {
        self.desired.stored_rules = rules;
    }

    /// The broker may lack the desired values.
    pub fn request_desired(&mut self) {
        self.desired.is_requested = true;
        for key in Vec::from_iter(self.cursors.keys()) {
            self.defer_desired(key);
        }
    }

    /// A partition was opened.
    pub(super) fn open_desired(&mut self, key: SourceKey) {
        if self.desired.is_requested {
            self.defer_desired(key);
        }
    }

    pub(super) fn defer_desired(&mut self, key: SourceKey) {
        if key.partition >= 0 && self.desired.rules.contains_key(&key.topic_id.0) {
            self.cursors.defer_passed(key, DESIRED_VALUES);
        }
    }

    /// Whether the cursors are to go back for the desired values.
    pub(super) fn is_desired_due(&self, now: &Now) -> bool {
        self.desired.is_connected
            && self.resend.start_at <= now.monotonic
            && self.cursors.has_left_out(DESIRED_VALUES)
    }

    /// Whether a message that was read is a value that has to be sent again.
    pub(super) fn is_desired_again(&self, entry: &Entry) -> bool {
        let message = &entry.message;
        message.is_desired
            && !message.payload.is_empty()
            && self
                .cursors
                .is_unsent(entry.source, DESIRED_VALUES, message.offset)
    }

    /// The desired values that may be sent soon, with their topics at the broker. Later records may
    /// have replaced them since they were read.
    #[must_use]
    pub fn queued_desired(&self) -> Vec<(RecordId, Arc<str>)> {
        if !self.desired.is_connected {
            return Vec::new();
        }
        let describe = |entry: &Entry| {
            let message = &entry.message;
            ((entry.source, message.offset), Arc::clone(&message.topic))
        };
        let queued = self.queue.iter().filter(|entry| entry.is_replaceable());
        queued.map(describe).collect()
    }

    /// These records have been replaced. Those that are not in flight are not sent.
    pub fn handle_replaced(&mut self, records: &BTreeSet<RecordId>) {
        for entry in &mut self.queue {
            if entry.is_replaceable() && records.contains(&(entry.source, entry.message.offset)) {
                entry.state = State::Skipped;
            }
        }
        self.pass_finished();
    }
}
