//! Retained values that have taken effect, and that the log has refused, as on a full disk.
//!
//! The index holds them in its cache, and writes them when it can. If it cannot hold one with QoS
//! 0, it clears the topic: MQTT allows a missing value, but not an outdated one [MQTT-3.3.1-7].
//!
//! Invariant: no write of an earlier publish replaces such a value, until a later publish is
//! committed. The subscriptions from before that keep the value in their snapshots.

use std::collections::BTreeMap;

use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter_set::FilterSet;
use mqtt_wire::message::Qos;
use mqtt_wire::view::{MessageView, Properties};

use super::cuts::AcceptedValue;
use super::entry::{NO_OFFSET, can_cache};
use super::{Retained, Ticket};
use crate::limits::RETAINED_UNSTORED_BYTES_MAX;

/// The topics whose value in the log is outdated. Each counts as a further entry of the index.
#[derive(Debug, Default)]
pub(super) struct Unstored {
    /// With the ticket and the [`AcceptedValue::number`] of the value in memory.
    topics: BTreeMap<Box<str>, (Ticket, u64)>,
    /// Those that are being written.
    writing: BTreeMap<Ticket, Box<str>>,
}

impl Retained {
    /// A publish has failed. Returns whether it had taken effect and stays, so that it needs no
    /// [`Retained::undo`]. It still has to be finished.
    pub fn handle_failed(&mut self, ticket: Ticket) -> bool {
        let Some(&AcceptedValue {
            number,
            ref message,
        }) = self.accepted_value(ticket)
        else {
            return false;
        };
        let topic: Box<str> = message.view().topic.into();
        let fits = message.size_bytes() <= RETAINED_UNSTORED_BYTES_MAX && self.may_cache(&topic);
        let value = match fits && can_cache(message) {
            true => message.clone(),
            false if message.view().qos == Qos::AtMostOnce => message.cleared(),
            // Its client sends it again.
            false => return false,
        };
        let Some(updates) = self.updates.get_mut(topic.as_bytes()) else {
            return false;
        };
        let newest_ticket = updates.newest.as_ref().map(|newest| newest.0);
        let unstored_ticket = self.unstored.topics.get(&topic).map(|unstored| unstored.0);
        if newest_ticket.max(unstored_ticket) > Some(ticket) {
            return false;
        }
        let clears = value.view().payload.is_empty();
        if clears && !updates.has_entry && updates.count == 1 && updates.ahead.before.is_none() {
            return true;
        }
        updates.newest = Some((ticket, PartitionName::LIVE, value.clone()));
        updates.newest_number = Some(number);
        updates.ahead.handle_overwritten();
        self.apply(&topic, (!clears).then_some(&value), NO_OFFSET);
        let previous = self.unstored.topics.insert(topic.clone(), (ticket, number));
        if previous.is_none() {
            self.account(&topic, true);
        }
        true
    }

    /// Whether the log lacks the value of any topic.
    #[must_use]
    pub fn has_unstored(&self) -> bool {
        !self.unstored.topics.is_empty()
    }

    /// About `bytes_max` of such values, to append now; none while the last ones have no result.
    pub fn poll_unstored(&mut self, now_ms: i64, bytes_max: usize) -> Vec<(Ticket, PackedMessage)> {
        let mut writes = Vec::new();
        if !self.unstored.writing.is_empty() {
            return writes;
        }
        let mut bytes = 0;
        for (topic, (ticket, _)) in &self.unstored.topics {
            let entry = self.entries.get(topic.as_bytes());
            let cached = entry.and_then(|entry| entry.pack(&mut self.packer));
            let message =
                cached.unwrap_or_else(|| self.packer.pack(&tombstone(topic), None, now_ms));
            bytes += message.size_bytes();
            self.unstored.writing.insert(*ticket, topic.clone());
            writes.push((*ticket, message));
            if bytes >= bytes_max {
                break;
            }
        }
        writes
    }

    /// A value from [`Retained::poll_unstored`] is committed, or was refused.
    pub fn handle_unstored_result(&mut self, ticket: Ticket, is_committed: bool) {
        if let Some(topic) = self.unstored.writing.remove(&ticket)
            && is_committed
        {
            self.end_unstored(&topic, ticket);
        }
    }

    /// The log has the value with this ticket, or is about to get it.
    pub(super) fn end_unstored(&mut self, topic: &str, ticket: Ticket) {
        if self
            .unstored
            .topics
            .get(topic)
            .is_some_and(|(unstored, _)| *unstored <= ticket)
        {
            self.unstored.topics.remove(topic);
            self.account(topic, false);
            // An early write since then has been ignored, or precedes the write of that value.
            if let Some(updates) = self.updates.get_mut(topic.as_bytes()) {
                updates.ahead.handle_overwritten();
            }
        }
    }

    /// The matching values whose topic has an earlier one being written, with ticket and number.
    /// That write may clear the topic in the index, and a snapshot leaves cleared topics out.
    pub(super) fn unstored_after_writes(
        &mut self,
        filters: &FilterSet,
    ) -> Vec<(Ticket, u64, PackedMessage)> {
        let mut values = Vec::new();
        for (written_ticket, topic) in &self.unstored.writing {
            if let Some(&(ticket, number)) = self.unstored.topics.get(topic)
                && ticket != *written_ticket
                && filters.matches(topic)
                && let Some(entry) = self.entries.get(topic.as_bytes())
                && let Some(message) = entry.pack(&mut self.packer)
            {
                values.push((ticket, number, message));
            }
        }
        values
    }

    pub(super) fn is_unstored(&self, topic: &str) -> bool {
        self.unstored.topics.contains_key(topic)
    }
}

const fn tombstone(topic: &str) -> MessageView<'_> {
    MessageView {
        topic,
        payload: &[],
        qos: Qos::AtMostOnce,
        retain: true,
        properties: Properties::Encoded(&[]),
    }
}
