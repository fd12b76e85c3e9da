//! Unacknowledged messages whose subscription has ended.
//!
//! A delivery that has begun is completed [MQTT-3.10.4-3]. A persistent session stores the offsets
//! of its unacknowledged messages, and its next connection sends these whatever its filters are.
//! Two kinds have no offset in the send window, and get one here:
//!
//! * A live message gets it from its record, which no filter matches any more.
//! * A message of a shared subscription goes back to its group, unless that has ended.

use std::sync::Arc;

use kafka_lite::order::CollectByInsert;
use mqtt::live::Ticket;
use mqtt::subscriptions::Match;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Qos;

use super::Deliveries;

/// One such message.
pub(crate) struct Orphan {
    /// Its name and offset in the send window.
    pub(crate) key: (PartitionName, i64),
    /// Those of its record, or with a ticket its id.
    pub(crate) place: (PartitionName, i64),
    pub(crate) ticket: Option<Arc<Ticket>>,
}

impl Orphan {
    /// `None` for a live message that is not known to be stored.
    fn record(&self) -> Option<(PartitionName, i64)> {
        let Some(ticket) = &self.ticket else {
            return Some(self.place);
        };
        Some((ticket.partition(), ticket.offset_of(self.place.1)?))
    }
}

impl Deliveries {
    /// Remembers further orphans, and forgets those that have been acknowledged.
    pub(crate) fn add_orphans(&self, new: impl IntoIterator<Item = Orphan>) {
        let mut orphans = self.orphans.borrow_mut();
        orphans.extend(new.into_iter().map(|orphan| (orphan.key, orphan)));
        let outbound = self.outbound.borrow();
        let in_flight = outbound.in_flight().iter();
        let kept = in_flight.filter_map(|sent| orphans.remove_entry(&(sent.name, sent.offset)));
        let kept = kept.collect_by_insert();
        *orphans = kept;
    }

    /// A filter is about to be removed, which the live messages in flight may have matched.
    pub(crate) fn add_live_orphans(&self) {
        let keys = self.outbound.borrow().unacknowledged().into_iter();
        let keys = keys.map(|sent| (sent.name, sent.offset));
        let is_new = |key: &_| !self.orphans.borrow().contains_key(key);
        let live = keys.filter(|key| key.0 == PartitionName::LIVE && is_new(key));
        let orphans = live.filter_map(|key| {
            Some(Orphan {
                key,
                place: key,
                ticket: Some(self.live.ticket_of(key.1)?),
            })
        });
        self.add_orphans(Vec::from_iter(orphans));
    }

    /// The connection has ended: gives the orphans their offsets.
    pub(super) fn locate_orphans(&self) {
        for orphan in self.orphans.take().into_values() {
            if let Some(record) = orphan.record() {
                let cursor = self.registration.get().and_then(|it| it.cursor(record.0));
                self.outbound
                    .update(|window| window.handle_orphan(orphan.key, record, cursor));
            }
        }
    }

    /// As [`Deliveries::matching`], but a message that an earlier connection has begun to deliver
    /// needs no subscription.
    pub(super) fn matching_or_begun(
        &self,
        topic: &str,
        is_own: bool,
        place: (PartitionName, i64),
    ) -> Option<Match> {
        let found = self.matching(topic, is_own, place);
        if !self.outbound.borrow().is_resend(place) {
            return found;
        }
        let mut found = found.unwrap_or_default();
        // The window knows whether it had QoS 2.
        found.qos = found.qos.max(Qos::AtLeastOnce);
        Some(found)
    }
}
