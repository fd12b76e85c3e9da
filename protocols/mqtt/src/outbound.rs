//! Messages on their way to one subscriber: packet identifiers and the window.
//!
//! Invariants        1. an identifier stands for one message at a time. 2. at most `window`
//!                      messages are not acknowledged. 3. a message of an earlier connection gets
//!                      its identifier again, and DUP [MQTT-4.4.0-1].
//!
//! A delivery with QoS 2 is exactly once over crashes if the caller stores [`Outbound::window`]
//! before it sends the PUBLISH, and again before it sends the PUBREL. The client holds the
//! identifier in between and would discard another message that came with it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Qos;

use crate::lazy::{Empty, Lazy};
use crate::limits::{
    SEND_WINDOW_IDLE_CAPACITY, SEND_WINDOW_MAX, SEND_WINDOW_OWN, SEND_WINDOW_QOS2_MQTT3,
};
use crate::session::{Cursor, ExactDeliveries, InFlight, SendWindow, Session};
use crate::window_size::reserve_slot;

/// How many messages a client takes before it has completed any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiveLimits {
    total: u16,
    qos2: usize,
}

impl ReceiveLimits {
    /// Those of an MQTT 3 client.
    pub const UNSTATED: Self = Self {
        total: u16::MAX,
        qos2: SEND_WINDOW_QOS2_MQTT3,
    };

    /// Those of an MQTT 5 client.
    #[must_use]
    pub fn stated(receive_maximum: u16) -> Self {
        Self {
            total: receive_maximum,
            qos2: receive_maximum.into(),
        }
    }

    /// The first size of its send window: as with Mosquitto, its Receive Maximum if it states one.
    #[must_use]
    pub fn first_window(self, default: usize) -> usize {
        match self.total {
            u16::MAX => default,
            stated => stated.into(),
        }
    }

    /// Up to two places are left for messages that go ahead of the resends after a reconnect.
    fn qos2_window(self) -> usize {
        self.qos2 - self.qos2.div_euclid(10).min(2)
    }
}

/// The window of one subscriber.
#[derive(Clone, Debug, Default)]
pub struct Outbound {
    window: usize,
    /// With so many incomplete QoS 2 deliveries the window is full, also for QoS 1.
    qos2_window: Option<usize>,
    in_flight: VecDeque<InFlight>,
    /// Messages of an earlier connection that are to be sent again.
    again: BTreeMap<(PartitionName, i64), u16>,
    exact: Lazy<Exact>,
    /// See [`ExactDeliveries::sent`].
    sent: BTreeMap<PartitionName, i64>,
    last_id: u16,
    /// The identifiers after `last_id` and below this one are known to be free.
    free_below: u32,
}

/// The incomplete deliveries with QoS 2.
#[derive(Clone, Debug, Default)]
struct Exact {
    /// These are in flight, or are to be sent again.
    awaiting_pubrec: BTreeSet<u16>,
    /// In the order of their PUBRECs [MQTT-4.6.0-4].
    awaiting_pubcomp: Vec<u16>,
}

impl Empty for Exact {
    const EMPTY: &'static Self = &Self {
        awaiting_pubrec: BTreeSet::new(),
        awaiting_pubcomp: Vec::new(),
    };
}

impl Outbound {
    /// A window for a client that takes `receive_maximum` messages; `again` were not acknowledged
    /// on an earlier connection.
    #[must_use]
    pub fn new(receive_maximum: u16, again: impl IntoIterator<Item = InFlight>) -> Self {
        let again = again.into_iter();
        Self {
            window: usize::from(receive_maximum).clamp(1, SEND_WINDOW_MAX),
            again: again
                .map(|one| ((one.name, one.offset), one.packet_id))
                .collect_by_insert(),
            ..Self::default()
        }
    }

    /// The window of a session that is resumed. PUBREL is due for [`Outbound::awaiting_pubcomp`].
    #[must_use]
    pub fn resume(limits: ReceiveLimits, session: &Session) -> Self {
        let is_passed = |sent: &Cursor| {
            let mut cursors = session.cursors.iter();
            cursors.any(|cursor| cursor.name == sent.name && cursor.offset >= sent.offset)
        };
        let sent = session.exact.sent.iter().filter(|sent| !is_passed(sent));
        let mut exact = Lazy::<Exact>::default();
        for packet_id in &session.exact.awaiting_pubrec {
            exact.allocate().awaiting_pubrec.insert(*packet_id);
        }
        for packet_id in &session.exact.awaiting_pubcomp {
            exact.allocate().awaiting_pubcomp.push(*packet_id);
        }
        Self {
            exact,
            sent: sent
                .map(|sent| (sent.name, sent.offset))
                .collect_by_insert(),
            qos2_window: Some(limits.qos2_window()),
            ..Self::new(limits.total, session.in_flight.iter().copied())
        }
    }

    /// Whether an earlier connection completed this message, although the cursor is below it.
    #[must_use]
    pub fn was_delivered(&self, name: PartitionName, offset: i64) -> bool {
        let is_below = self.sent.get(&name).is_some_and(|end| offset < *end);
        is_below && !self.again.contains_key(&(name, offset))
    }

    /// Starts a delivery with QoS 1 or 2. Returns its QoS, identifier and DUP flag. A message that
    /// is sent again keeps the QoS that it had.
    pub fn handle_send(&mut self, name: PartitionName, offset: i64, qos: Qos) -> (Qos, u16, bool) {
        let (packet_id, dup) = self.handle_delivery(name, offset);
        if !dup && qos == Qos::ExactlyOnce {
            self.exact.allocate().awaiting_pubrec.insert(packet_id);
        }
        if !self.exact.awaiting_pubrec.contains(&packet_id) {
            return (Qos::AtLeastOnce, packet_id, dup);
        }
        if name.is_partition() {
            let end = self.sent.entry(name).or_default();
            *end = (offset + 1).max(*end);
        }
        (Qos::ExactlyOnce, packet_id, dup)
    }

    /// PUBREC: the client has the message and PUBREL is due. False for an unknown identifier.
    pub fn handle_pubrec(&mut self, packet_id: u16) -> bool {
        if self.exact.allocate().awaiting_pubrec.remove(&packet_id) {
            if !self.remove_in_flight(packet_id) {
                self.again.retain(|_, other| *other != packet_id);
            }
            self.exact.allocate().awaiting_pubcomp.push(packet_id);
        }
        self.exact.awaiting_pubcomp.contains(&packet_id)
    }

    /// PUBCOMP: the identifier is free. False if it did not await that.
    pub fn handle_pubcomp(&mut self, packet_id: u16) -> bool {
        let awaiting = &mut self.exact.allocate().awaiting_pubcomp;
        let count = awaiting.len();
        awaiting.retain(|other| *other != packet_id);
        awaiting.len() < count
    }

    /// Identifiers between PUBREC and PUBCOMP.
    #[must_use]
    pub fn awaiting_pubcomp(&self) -> &[u16] {
        &self.exact.awaiting_pubcomp
    }

    /// What to store. Retained and shared messages are not sent again under their identifier, so
    /// the next connection only releases it.
    #[must_use]
    pub fn window(&self) -> SendWindow {
        let mut window = SendWindow::default();
        window.in_flight.reserve_exact(self.unacknowledged_count());
        let exact: &mut ExactDeliveries = &mut window.exact;
        exact
            .awaiting_pubcomp
            .clone_from(&self.exact.awaiting_pubcomp);
        for one in self.unacknowledged() {
            let is_exact = self.exact.awaiting_pubrec.contains(&one.packet_id);
            let exact_id = is_exact.then_some(one.packet_id);
            if one.name.is_partition() {
                window.in_flight.push(one);
                exact.awaiting_pubrec.extend(exact_id);
            } else {
                exact.awaiting_pubcomp.extend(exact_id);
            }
        }
        let cursor = |(&name, &offset)| Cursor { name, offset };
        exact.sent = self.sent.iter().map(cursor).collect();
        window
    }

    /// Whether messages of an earlier connection are still to be sent again.
    #[must_use]
    pub fn has_resends(&self) -> bool {
        !self.again.is_empty()
    }

    /// Whether this is one of them.
    #[must_use]
    pub fn is_resend(&self, place: (PartitionName, i64)) -> bool {
        self.again.contains_key(&place)
    }

    /// Their partitions and offsets, ascending.
    pub fn resends(&self) -> impl Iterator<Item = (PartitionName, i64)> {
        self.again.keys().copied()
    }

    /// The unacknowledged messages of this connection, the oldest first.
    #[must_use]
    pub fn in_flight(&self) -> &VecDeque<InFlight> {
        &self.in_flight
    }

    /// Whether another message may be sent.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.in_flight.len() + self.exact.awaiting_pubcomp.len() < self.window
            && !self.is_qos2_full()
    }

    /// The client may also hold the messages of an earlier connection. If these alone fill the
    /// window, one message at a time passes, or they could never be sent again.
    fn is_qos2_full(&self) -> bool {
        let held_count = self.exact.awaiting_pubrec.len() + self.exact.awaiting_pubcomp.len();
        let is_qos2 = |sent: &InFlight| self.exact.awaiting_pubrec.contains(&sent.packet_id);
        self.qos2_window.is_some_and(|limit| held_count >= limit)
            && (!self.exact.awaiting_pubcomp.is_empty() || self.in_flight.iter().rev().any(is_qos2))
    }

    /// As [`Outbound::has_room`], while the shared window has `shared_free` unused places. A
    /// subscriber leaves four times as many as it takes, so that a few cannot take them all.
    #[must_use]
    pub fn has_room_within(&self, shared_free: usize) -> bool {
        let is_own = self.in_flight.len() + self.exact.awaiting_pubcomp.len() < SEND_WINDOW_OWN;
        self.has_room() && (is_own || 4 * self.shared_count() < shared_free)
    }

    /// The places that it takes of the shared window.
    #[must_use]
    pub fn shared_count(&self) -> usize {
        (self.unacknowledged_count() + self.exact.awaiting_pubcomp.len())
            .saturating_sub(SEND_WINDOW_OWN)
    }

    /// The length of [`Outbound::unacknowledged`].
    #[must_use]
    pub fn unacknowledged_count(&self) -> usize {
        self.in_flight.len() + self.again.len()
    }

    /// The identifier for a message, and whether it was sent before.
    pub fn handle_delivery(&mut self, name: PartitionName, offset: i64) -> (u16, bool) {
        let earlier = self.again.remove(&(name, offset));
        let packet_id = earlier.unwrap_or_else(|| self.free_id());
        reserve_slot(&mut self.in_flight);
        self.in_flight.push_back(InFlight {
            packet_id,
            name,
            offset,
        });
        (packet_id, earlier.is_some())
    }

    /// The record of a live message was read. If it is unacknowledged, it now holds the cursor.
    pub fn handle_located(&mut self, id: i64, (name, offset): (PartitionName, i64)) {
        let mut all = self.in_flight.iter_mut();
        if let Some(sent) = all.find(|sent| sent.offset == id && sent.name == PartitionName::LIVE) {
            sent.name = name;
            sent.offset = offset;
        }
        // Also if it is unacknowledged: it may be first in the window, and yet not hold the cursor.
        self.handle_delivered(name, offset);
    }

    /// The connection has ended. If the live or shared message `key` is unacknowledged, the next
    /// one repeats it from this record. `cursor` is how far its partition was read for this client.
    pub fn handle_orphan(
        &mut self,
        key: (PartitionName, i64),
        (name, offset): (PartitionName, i64),
        cursor: Option<i64>,
    ) {
        let mut all = self.in_flight.iter_mut();
        let Some(sent) = all.find(|sent| (sent.name, sent.offset) == key) else {
            return;
        };
        sent.name = name;
        sent.offset = offset;
        if let Some(cursor) = cursor.filter(|cursor| *cursor > offset) {
            let end = self.sent.entry(name).or_default();
            *end = cursor.max(*end);
        }
    }

    /// If an earlier message keeps the cursor below this one, it repeats only while unacknowledged.
    fn handle_delivered(&mut self, name: PartitionName, offset: i64) {
        if name.is_partition() && self.oldest(name).is_some_and(|oldest| oldest < offset) {
            let end = self.sent.entry(name).or_default();
            *end = (offset + 1).max(*end);
        }
    }

    fn free_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            let id = self.last_id;
            if id == 1 || u32::from(id) >= self.free_below {
                let used = self.in_flight.iter().map(|sent| &sent.packet_id);
                let used = used
                    .chain(&self.exact.awaiting_pubcomp)
                    .chain(self.again.values());
                let next_used = used.filter(|used| **used >= id).min();
                self.free_below = next_used.map_or(u32::MAX, |used| u32::from(*used));
            }
            if u32::from(id) < self.free_below {
                return id;
            }
        }
    }

    /// The client has the message; false for an identifier that is not known.
    pub fn handle_acknowledged(&mut self, packet_id: u16) -> bool {
        let is_known = self.remove_in_flight(packet_id);
        if is_known && let Some(exact) = self.exact.get_mut() {
            exact.awaiting_pubrec.remove(&packet_id);
        }
        is_known
    }

    fn remove_in_flight(&mut self, packet_id: u16) -> bool {
        let mut all = self.in_flight.iter();
        let index = all.position(|sent| sent.packet_id == packet_id);
        let removed = index.and_then(|index| self.in_flight.remove(index));
        if let Some(sent) = removed.filter(|_| index != Some(0)) {
            self.handle_delivered(sent.name, sent.offset);
        }
        let needed = self.in_flight.len().max(SEND_WINDOW_OWN);
        if self.in_flight.is_empty() {
            self.in_flight.shrink_to(SEND_WINDOW_IDLE_CAPACITY);
        } else if self.in_flight.capacity() >= 4 * needed {
            self.in_flight.shrink_to(needed);
        }
        removed.is_some()
    }

    /// Everything before `next` was looked at: what is still to be sent again is gone from the log.
    /// Returns the identifiers among these that the client may hold: PUBREL is due for them.
    pub fn handle_passed(&mut self, name: PartitionName, next: i64) -> Vec<u16> {
        let mut released = Vec::new();
        self.again.retain(|(other, offset), packet_id| {
            let is_gone = *other == name && *offset < next;
            if is_gone
                && let Some(exact) = self.exact.get_mut()
                && exact.awaiting_pubrec.remove(packet_id)
            {
                exact.awaiting_pubcomp.push(*packet_id);
                released.push(*packet_id);
            }
            !is_gone
        });
        released
    }

    /// The first offset of a partition that is not acknowledged, if any is not.
    #[must_use]
    pub fn oldest(&self, name: PartitionName) -> Option<i64> {
        let of_partition = self.in_flight.iter().filter(|one| one.name == name);
        let again = self.again.keys().filter(|(other, _)| *other == name);
        let offsets = of_partition.map(|one| one.offset);
        offsets.chain(again.map(|(_, offset)| *offset)).min()
    }

    /// Messages that are not acknowledged.
    #[must_use]
    pub fn unacknowledged(&self) -> Vec<InFlight> {
        let again = self
            .again
            .iter()
            .map(|((name, offset), packet_id)| InFlight {
                packet_id: *packet_id,
                name: *name,
                offset: *offset,
            });
        self.in_flight.iter().copied().chain(again).collect()
    }
}

#[cfg(test)]
mod tests {
    use mqtt_mapping::partition::PartitionName;
    use mqtt_wire::message::Qos;

    use super::{Outbound, ReceiveLimits};
    use crate::limits::{SEND_WINDOW_MAX, SEND_WINDOW_OWN, SEND_WINDOW_QOS2_MQTT3};
    use crate::session::{InFlight, Session};

    const NAME: PartitionName = PartitionName {
        topic_id: [1; 16],
        partition: 0,
    };
    const OTHER: PartitionName = PartitionName {
        topic_id: [1; 16],
        partition: 1,
    };

    #[test]
    fn the_window_is_the_smaller_of_both_sides() {
        let mut outbound = Outbound::new(2, []);
        assert_eq!(outbound.handle_delivery(NAME, 10), (1, false));
        assert_eq!(outbound.handle_delivery(OTHER, 5), (2, false));
        assert!(!outbound.has_room());
        assert_eq!(
            (outbound.oldest(NAME), outbound.oldest(OTHER)),
            (Some(10), Some(5))
        );
        assert!(outbound.handle_acknowledged(1) && !outbound.handle_acknowledged(1));
        assert!(outbound.has_room());
        assert_eq!(outbound.oldest(NAME), None);
        let mut outbound = Outbound::new(u16::MAX, []);
        for offset in 0.. {
            if !outbound.has_room() {
                assert_eq!(usize::try_from(offset).unwrap(), SEND_WINDOW_MAX);
                break;
            }
            outbound.handle_delivery(NAME, offset);
        }
    }

    #[test]
    fn an_empty_window_gives_back_the_memory_of_a_burst() {
        let mut outbound = Outbound::new(25, []);
        for packet_id in fill(&mut outbound, (NAME, 0), Qos::AtLeastOnce) {
            assert!(outbound.handle_acknowledged(packet_id));
        }
        assert!(outbound.in_flight().capacity() <= super::SEND_WINDOW_IDLE_CAPACITY);
    }

    /// Sends messages from an offset on until the window is full, and returns their identifiers.
    fn fill(
        outbound: &mut Outbound,
        (name, mut offset): (PartitionName, i64),
        qos: Qos,
    ) -> Vec<u16> {
        let mut packet_ids = Vec::new();
        while outbound.has_room() {
            packet_ids.push(outbound.handle_send(name, offset, qos).1);
            offset += 1;
        }
        packet_ids
    }

    #[test]
    fn only_qos_2_in_mqtt_3_has_a_small_window() {
        for (limits, qos, count) in [
            (ReceiveLimits::UNSTATED, Qos::AtLeastOnce, SEND_WINDOW_MAX),
            (
                ReceiveLimits::UNSTATED,
                Qos::ExactlyOnce,
                SEND_WINDOW_QOS2_MQTT3 - 2,
            ),
            (ReceiveLimits::stated(500), Qos::ExactlyOnce, 498),
        ] {
            let mut outbound = Outbound::resume(limits, &Session::default());
            assert_eq!(fill(&mut outbound, (NAME, 0), qos).len(), count);
        }
    }

    #[test]
    fn qos_2_messages_of_an_earlier_connection_count_and_can_be_sent_again() {
        let mut session = Session::default();
        let mut earlier = Outbound::resume(ReceiveLimits::UNSTATED, &session);
        let held = fill(&mut earlier, (NAME, 0), Qos::ExactlyOnce);
        session.set_window(earlier.window());
        let mut outbound = Outbound::resume(ReceiveLimits::UNSTATED, &session);
        for name in [OTHER, NAME] {
            let sent = fill(&mut outbound, (name, 0), Qos::ExactlyOnce);
            assert_eq!(sent.len(), 1);
            assert!(outbound.handle_pubrec(sent[0]) && !outbound.has_room());
            outbound.handle_pubcomp(sent[0]);
        }
        let rest = fill(&mut outbound, (NAME, 1), Qos::ExactlyOnce);
        assert!(rest.starts_with(&held[1..]) && rest.len() == held.len());
    }

    #[test]
    fn a_message_of_an_earlier_connection_keeps_its_identifier() {
        let earlier = InFlight {
            packet_id: 1,
            name: NAME,
            offset: 4,
        };
        let mut outbound = Outbound::new(10, [earlier]);
        assert_eq!(outbound.unacknowledged(), [earlier]);
        assert_eq!(outbound.oldest(NAME), Some(4));
        // A new message does not take it.
        assert_eq!(outbound.handle_delivery(NAME, 3), (2, false));
        assert_eq!(outbound.handle_delivery(NAME, 4), (1, true));
        assert_eq!(outbound.handle_delivery(NAME, 5), (3, false));
        assert_eq!(outbound.unacknowledged().len(), 3);
        outbound.handle_passed(NAME, 5);
        outbound.last_id = u16::MAX;
        assert_eq!(outbound.handle_delivery(NAME, 6), (4, false));
    }

    #[test]
    fn only_the_unacknowledged_messages_repeat_above_the_cursor() {
        let mut outbound = Outbound::new(10, []);
        let packet_ids = [4, 5, 6].map(|offset| outbound.handle_delivery(NAME, offset).0);
        assert!(outbound.handle_acknowledged(packet_ids[1]));
        let mut session = Session::default();
        session.set_window(outbound.window());
        let resumed = Outbound::resume(ReceiveLimits::stated(10), &session);
        let delivered = [4, 5, 6, 7].map(|offset| resumed.was_delivered(NAME, offset));
        assert_eq!(delivered, [false, true, false, false]);
    }

    #[test]
    fn a_live_message_that_has_overtaken_another_does_not_repeat() {
        let mut outbound = Outbound::new(10, []);
        let (packet_id, _) = outbound.handle_delivery(PartitionName::LIVE, 77);
        outbound.handle_delivery(NAME, 4);
        outbound.handle_located(77, (NAME, 5));
        for is_acknowledged in [false, true] {
            let mut session = Session::default();
            session.set_window(outbound.window());
            let resumed = Outbound::resume(ReceiveLimits::stated(10), &session);
            assert_eq!(resumed.was_delivered(NAME, 5), is_acknowledged);
            assert!(!resumed.was_delivered(NAME, 4));
            outbound.handle_acknowledged(packet_id);
        }
    }

    #[test]
    fn an_orphan_repeats_without_the_messages_after_it() {
        let mut outbound = Outbound::new(10, []);
        outbound.handle_delivery(PartitionName::LIVE, 77);
        outbound.handle_orphan((PartitionName::LIVE, 77), (NAME, 5), Some(7));
        outbound.handle_orphan((PartitionName::LIVE, 78), (NAME, 8), Some(9));
        let mut session = Session::default();
        session.set_window(outbound.window());
        let resumed = Outbound::resume(ReceiveLimits::stated(10), &session);
        assert_eq!(Vec::from_iter(resumed.resends()), [(NAME, 5)]);
        let delivered = [5, 6, 7].map(|offset| resumed.was_delivered(NAME, offset));
        assert_eq!(delivered, [false, true, false]);
    }

    #[test]
    fn identifiers_in_use_are_skipped_in_every_round() {
        let (mut outbound, mut held) = (Outbound::new(100, []), Vec::new());
        for offset in 0..140_000 {
            let (packet_id, _) = outbound.handle_delivery(NAME, offset);
            assert!(packet_id != 0 && !held.contains(&packet_id));
            match offset % 13_107 {
                0 => held.push(packet_id),
                _ => assert!(outbound.handle_acknowledged(packet_id)),
            }
        }
    }

    #[test]
    fn subscribers_that_never_acknowledge_stay_within_the_shared_window() {
        let mut shared_free = 20_000;
        let counts = [(); 100].map(|()| {
            let mut outbound = Outbound::new(u16::MAX, []);
            while outbound.has_room_within(shared_free - outbound.shared_count()) {
                outbound.handle_delivery(NAME, 0);
            }
            shared_free -= outbound.shared_count();
            outbound.unacknowledged_count()
        });
        assert_eq!([counts[0], counts[99]], [SEND_WINDOW_MAX, SEND_WINDOW_OWN]);
    }
}
