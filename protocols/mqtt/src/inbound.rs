//! Publishes of one client that are not finished: who is to be acknowledged, and in which order.
//!
//! What it is        two queues in the order of arrival (PUBACKs and PUBRECs), the identifiers
//!                   between PUBREC and PUBREL, and the last acknowledged identifiers.
//! What it is not    the log: a message is appended by the owner, who says when it is committed.
//! Invariants        1. acknowledgements of one kind leave in the order of their publishes
//!                      [MQTT-4.6.0-2, -3].
//!                   2. an identifier is in at most one of: waiting, received. Only an inherited
//!                      one is queued as well, until its repeated PUBREC may leave.
//!                   3. a publish that is sent again while its first copy waits, or whose
//!                      acknowledgement has just left on this connection, is not published twice.
//! Source            MQTT 5.0 §4.3, §4.4, §4.9; esp-mqtt resends on the same connection.

use std::collections::{BTreeMap, VecDeque};

use mqtt_wire::message::Qos;
use mqtt_wire::reason::ReasonCode;

use crate::lazy::{Empty, Lazy};
use crate::limits::{ACKNOWLEDGED_IDS_KEPT, RECEIVED_IDS_MAX};

/// Names one publish that waits for its commit; unique on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishToken(pub u64);

/// What is to be done with a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Publish it; the outcome is given under this token.
    Publish(PublishToken),
    /// It waits already: its acknowledgement comes.
    Waiting,
    /// It was acknowledged: say it again.
    Again,
    /// The client sends more than it may.
    Exceeded,
}

/// Publishes that are not finished.
#[derive(Clone, Debug, Default)]
pub struct Inbound {
    at_least_once: VecDeque<Entry>,
    /// No entry of `at_least_once` has a higher identifier.
    highest_id: u16,
    exact: Lazy<Exact>,
    acknowledged: VecDeque<Acknowledged>,
    next_token: u64,
}

/// The publishes with QoS 2.
#[derive(Clone, Debug, Default)]
struct Exact {
    waiting: VecDeque<Entry>,
    /// Identifiers behind their PUBREC, each with whether its release is under way.
    received: VecDeque<(u16, bool)>,
    /// Those of them that an earlier connection has left, each with whether the client has
    /// confirmed it on this connection, by its PUBLISH or its PUBREL.
    inherited: BTreeMap<u16, bool>,
}

impl Empty for Exact {
    const EMPTY: &'static Self = &Self {
        waiting: VecDeque::new(),
        received: VecDeque::new(),
        inherited: BTreeMap::new(),
    };
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    token: PublishToken,
    packet_id: u16,
    digest: u32,
    outcome: Option<ReasonCode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Acknowledged {
    packet_id: u16,
    digest: u32,
}

/// An acknowledgement that is to leave now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finished {
    /// Quality of the publish: PUBACK or PUBREC.
    pub qos: Qos,
    /// Packet identifier.
    pub packet_id: u16,
    /// What became of it.
    pub reason: ReasonCode,
}

impl Inbound {
    /// The state of a session that is continued: identifiers that wait for their PUBREL.
    #[must_use]
    pub fn with_received(ids: impl IntoIterator<Item = u16>) -> Self {
        let mut inbound = Self::default();
        for id in ids {
            inbound.exact.allocate().inherited.insert(id, false);
        }
        if let Some(exact) = inbound.exact.get_mut() {
            exact.received = exact.inherited.keys().map(|id| (*id, false)).collect();
        }
        inbound
    }

    /// Takes a publish with QoS 1 or 2; `digest` is of topic and payload.
    pub fn handle_publish(
        &mut self,
        qos: Qos,
        packet_id: u16,
        dup: bool,
        digest: u32,
    ) -> Admission {
        let again = Acknowledged { packet_id, digest };
        if qos == Qos::ExactlyOnce {
            if let Some((_, is_releasing)) =
                self.exact.received.iter().find(|one| one.0 == packet_id)
            {
                return self.handle_repeated(packet_id, *is_releasing);
            }
            if self.exact.received.len() + self.exact.waiting.len() - self.repeats()
                >= RECEIVED_IDS_MAX
            {
                return Admission::Exceeded;
            }
        } else if dup && self.acknowledged.contains(&again) {
            return Admission::Again;
        }
        if self.is_waiting(qos, packet_id, digest) {
            return Admission::Waiting;
        }
        let token = PublishToken(self.next_token);
        self.next_token += 1;
        let entry = Entry {
            token,
            packet_id,
            digest,
            outcome: None,
        };
        self.queue(qos).push_back(entry);
        self.highest_id = self.highest_id.max(packet_id);
        Admission::Publish(token)
    }

    /// Whether an earlier copy of a publish waits. Rising identifiers need no search.
    fn is_waiting(&mut self, qos: Qos, packet_id: u16, digest: u32) -> bool {
        if qos == Qos::ExactlyOnce {
            let mut entries = self.exact.waiting.iter();
            return entries.any(|entry| entry.packet_id == packet_id);
        }
        if packet_id > self.highest_id {
            return false;
        }
        let mut highest_id = 0;
        for entry in &self.at_least_once {
            // An identifier that is in use for another message breaks [MQTT-2.2.1-3]. That message
            // is stored all the same, since its PUBACK would be a lie otherwise.
            if entry.packet_id == packet_id && entry.digest == digest {
                return true;
            }
            highest_id = highest_id.max(entry.packet_id);
        }
        self.highest_id = highest_id;
        false
    }

    /// A stored message comes again. Its first PUBREC on this connection follows the earlier ones.
    fn handle_repeated(&mut self, packet_id: u16, is_releasing: bool) -> Admission {
        if is_releasing
            || self.exact.waiting.is_empty()
            || !self.exact.inherited.contains_key(&packet_id)
        {
            return Admission::Again;
        }
        if !self
            .exact
            .waiting
            .iter()
            .any(|one| one.packet_id == packet_id)
        {
            self.exact.allocate().waiting.push_back(Entry {
                token: PublishToken(self.next_token),
                packet_id,
                digest: 0,
                outcome: Some(ReasonCode::Success),
            });
            self.next_token += 1;
        }
        Admission::Waiting
    }

    /// Queued PUBRECs of messages that an earlier connection has stored.
    fn repeats(&self) -> usize {
        if self.exact.inherited.is_empty() {
            return 0;
        }
        self.exact
            .waiting
            .iter()
            .filter(|one| self.exact.inherited.contains_key(&one.packet_id))
            .count()
    }

    /// The publish is committed, or refused with a reason.
    pub fn handle_outcome(&mut self, token: PublishToken, outcome: ReasonCode) {
        let exact = self
            .exact
            .get_mut()
            .into_iter()
            .flat_map(|it| &mut it.waiting);
        let mut entries = self.at_least_once.iter_mut().chain(exact);
        if let Some(entry) = entries.find(|entry| entry.token == token) {
            entry.outcome = Some(outcome);
        }
    }

    /// The next acknowledgement that may leave.
    #[inline]
    pub fn poll_finished(&mut self) -> Option<Finished> {
        let oldest = self.at_least_once.front();
        let qos = if oldest.is_some_and(|entry| entry.outcome.is_some()) {
            Qos::AtLeastOnce
        } else if self.exact.waiting.is_empty() {
            return None;
        } else {
            Qos::ExactlyOnce
        };
        let queue = self.queue(qos);
        let reason = queue.front()?.outcome?;
        let entry = queue.pop_front()?;
        if qos == Qos::ExactlyOnce
            && !reason.is_error()
            && !self.exact.inherited.contains_key(&entry.packet_id)
        {
            self.exact
                .allocate()
                .received
                .push_back((entry.packet_id, false));
        } else if qos == Qos::AtLeastOnce && !reason.is_error() {
            self.remember(entry);
        }
        Some(Finished {
            qos,
            packet_id: entry.packet_id,
            reason,
        })
    }

    fn remember(&mut self, entry: Entry) {
        if self.acknowledged.len() == ACKNOWLEDGED_IDS_KEPT {
            self.acknowledged.pop_front();
        }
        self.acknowledged.push_back(Acknowledged {
            packet_id: entry.packet_id,
            digest: entry.digest,
        });
    }

    /// PUBREL came: whether the release is to be stored. `None` for an identifier that is not
    /// known; `Some(false)` when its release is under way already.
    pub fn handle_pubrel(&mut self, packet_id: u16) -> Option<bool> {
        let exact = self.exact.get_mut()?;
        let (_, is_releasing) = exact.received.iter_mut().find(|one| one.0 == packet_id)?;
        if exact.inherited.contains_key(&packet_id) {
            // A late PUBREC would acknowledge the next message with this identifier.
            exact.waiting.retain(|one| one.packet_id != packet_id);
        }
        Some(!std::mem::replace(is_releasing, true))
    }

    /// The client still knows this identifier. True if it is inherited and was not confirmed yet.
    pub fn confirm(&mut self, packet_id: u16) -> bool {
        let inherited = self
            .exact
            .get_mut()
            .and_then(|it| it.inherited.get_mut(&packet_id));
        inherited.is_some_and(|is_confirmed| !std::mem::replace(is_confirmed, true))
    }

    /// Inherited identifiers that the client has not confirmed.
    pub fn unconfirmed(&self) -> impl Iterator<Item = u16> {
        let inherited = self.exact.inherited.iter();
        inherited.filter_map(|(id, is_confirmed)| (!is_confirmed).then_some(*id))
    }

    /// Whether an identifier is one of [`Inbound::unconfirmed`].
    #[must_use]
    pub fn is_unconfirmed(&self, packet_id: u16) -> bool {
        self.exact.inherited.get(&packet_id) == Some(&false)
    }

    /// The release is stored; PUBCOMP may leave.
    pub fn handle_released(&mut self, packet_id: u16) {
        let exact = self.exact.allocate();
        if let Some(index) = exact.received.iter().position(|one| one.0 == packet_id) {
            exact.received.remove(index);
        }
        exact.inherited.remove(&packet_id);
    }

    /// Publishes that are not finished, as Receive Maximum counts them: those of this connection
    /// [MQTT 5.0 §4.9].
    #[must_use]
    pub fn unfinished(&self) -> usize {
        self.waiting() + self.exact.received.len() - self.exact.inherited.len()
    }

    /// Publishes whose outcome is not acknowledged yet.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.at_least_once.len() + self.exact.waiting.len() - self.repeats()
    }

    /// Identifiers that wait for their PUBREL.
    pub fn received(&self) -> impl Iterator<Item = u16> {
        self.exact.received.iter().map(|one| one.0)
    }

    /// Whether a publish with this identifier waits or was received.
    #[must_use]
    pub fn knows(&self, packet_id: u16) -> bool {
        let mut entries = self.at_least_once.iter().chain(&self.exact.waiting);
        self.received().any(|id| id == packet_id) || entries.any(|one| one.packet_id == packet_id)
    }

    fn queue(&mut self, qos: Qos) -> &mut VecDeque<Entry> {
        match qos {
            Qos::AtMostOnce | Qos::AtLeastOnce => &mut self.at_least_once,
            Qos::ExactlyOnce => &mut self.exact.allocate().waiting,
        }
    }
}

#[cfg(test)]
mod tests {
    use mqtt_wire::message::Qos;
    use mqtt_wire::reason::ReasonCode;

    use super::{Admission, Finished, Inbound, PublishToken};
    use crate::limits::{ACKNOWLEDGED_IDS_KEPT, RECEIVED_IDS_MAX};

    const Q1: Qos = Qos::AtLeastOnce;
    const Q2: Qos = Qos::ExactlyOnce;

    fn publish(inbound: &mut Inbound, qos: Qos, id: u16) -> PublishToken {
        let admission = inbound.handle_publish(qos, id, false, u32::from(id));
        let Admission::Publish(token) = admission else {
            panic!("{admission:?}");
        };
        token
    }

    fn finished(qos: Qos, packet_id: u16) -> Option<Finished> {
        let reason = ReasonCode::Success;
        Some(Finished {
            qos,
            packet_id,
            reason,
        })
    }

    #[test]
    fn acknowledgements_leave_in_the_order_of_arrival() {
        let mut inbound = Inbound::default();
        let first = publish(&mut inbound, Q1, 10);
        let exact = publish(&mut inbound, Q2, 11);
        let second = publish(&mut inbound, Q1, 12);
        inbound.handle_outcome(second, ReasonCode::Success);
        assert_eq!(inbound.poll_finished(), None);
        inbound.handle_outcome(exact, ReasonCode::Success);
        assert_eq!(inbound.poll_finished(), finished(Q2, 11));
        inbound.handle_outcome(first, ReasonCode::Success);
        assert_eq!(inbound.poll_finished(), finished(Q1, 10));
        assert_eq!(inbound.poll_finished(), finished(Q1, 12));
        assert_eq!(inbound.poll_finished(), None);
        assert_eq!((inbound.waiting(), inbound.unfinished()), (0, 1));
    }

    #[test]
    fn what_is_sent_again_is_not_published_twice() {
        let mut inbound = Inbound::default();
        let token = publish(&mut inbound, Q1, 1);
        assert_eq!(inbound.handle_publish(Q1, 1, true, 1), Admission::Waiting);
        inbound.handle_outcome(token, ReasonCode::Success);
        assert_eq!(inbound.poll_finished(), finished(Q1, 1));
        // The PUBACK crosses the repetition.
        assert_eq!(inbound.handle_publish(Q1, 1, true, 1), Admission::Again);
        // The same identifier for something new, or for the same without DUP.
        assert!(matches!(
            inbound.handle_publish(Q1, 1, true, 2),
            Admission::Publish(_)
        ));
        let mut inbound = Inbound::default();
        let token = publish(&mut inbound, Q1, 1);
        inbound.handle_outcome(token, ReasonCode::Success);
        inbound.poll_finished();
        assert!(matches!(
            inbound.handle_publish(Q1, 1, false, 1),
            Admission::Publish(_)
        ));
    }

    #[test]
    fn another_message_under_an_identifier_in_use_is_published_and_acknowledged() {
        let mut inbound = Inbound::default();
        let first = publish(&mut inbound, Q1, 1);
        let Admission::Publish(second) = inbound.handle_publish(Q1, 1, false, 2) else {
            panic!("the second message is not published");
        };
        assert_eq!(inbound.handle_publish(Q1, 1, true, 2), Admission::Waiting);
        for token in [first, second] {
            inbound.handle_outcome(token, ReasonCode::Success);
            assert_eq!(inbound.poll_finished(), finished(Q1, 1));
        }
        assert_eq!(inbound.poll_finished(), None);
    }

    #[test]
    fn a_refused_publish_may_come_again() {
        let mut inbound = Inbound::default();
        for qos in [Q1, Q2] {
            let token = publish(&mut inbound, qos, 1);
            inbound.handle_outcome(token, ReasonCode::QuotaExceeded);
            let reason = ReasonCode::QuotaExceeded;
            assert_eq!(
                inbound.poll_finished(),
                Some(Finished {
                    qos,
                    packet_id: 1,
                    reason
                })
            );
            assert!(matches!(
                inbound.handle_publish(qos, 1, true, 1),
                Admission::Publish(_)
            ));
        }
    }

    #[test]
    fn an_identifier_is_received_until_its_release_is_stored() {
        let mut inbound = Inbound::with_received([5]);
        assert_eq!(inbound.handle_publish(Q2, 5, true, 0), Admission::Again);
        assert_eq!(inbound.handle_publish(Q2, 5, false, 9), Admission::Again);
        assert_eq!(inbound.handle_pubrel(6), None);
        assert_eq!(inbound.handle_pubrel(5), Some(true));
        assert_eq!(inbound.handle_pubrel(5), Some(false));
        assert!(inbound.knows(5));
        inbound.handle_released(5);
        assert_eq!(inbound.handle_pubrel(5), None);
        assert!(matches!(
            inbound.handle_publish(Q2, 5, false, 0),
            Admission::Publish(_)
        ));
    }

    #[test]
    fn what_an_earlier_connection_left_does_not_count_to_the_window() {
        let mut inbound = Inbound::with_received([1, 2]);
        publish(&mut inbound, Q2, 3);
        assert_eq!(inbound.unfinished(), 1);
        assert_eq!(inbound.handle_publish(Q2, 1, true, 0), Admission::Waiting);
        assert_eq!(inbound.unfinished(), 1);
        assert_eq!(inbound.handle_pubrel(1), Some(true));
        inbound.handle_released(1);
        assert_eq!(inbound.unfinished(), 1);
        assert_eq!(inbound.received().collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn the_pubrec_of_a_stored_message_follows_earlier_ones_unless_it_is_released() {
        let mut inbound = Inbound::with_received([2, 3]);
        let token = publish(&mut inbound, Q2, 1);
        for id in [2, 3, 2] {
            assert_eq!(inbound.handle_publish(Q2, id, true, 0), Admission::Waiting);
        }
        assert_eq!(inbound.handle_pubrel(3), Some(true));
        inbound.handle_released(3);
        publish(&mut inbound, Q2, 3);
        inbound.handle_outcome(token, ReasonCode::Success);
        for expected in [finished(Q2, 1), finished(Q2, 2), None] {
            assert_eq!(inbound.poll_finished(), expected);
        }
        assert_eq!((inbound.waiting(), inbound.unfinished()), (1, 2));
    }

    #[test]
    fn memory_is_bounded() {
        let mut inbound = Inbound::default();
        for id in 1..=u16::try_from(RECEIVED_IDS_MAX).unwrap() {
            let token = publish(&mut inbound, Q2, id);
            inbound.handle_outcome(token, ReasonCode::Success);
            inbound.poll_finished();
        }
        assert_eq!(
            inbound.handle_publish(Q2, 60_000, false, 0),
            Admission::Exceeded
        );
        for id in 1..1000 {
            let token = publish(&mut inbound, Q1, id);
            inbound.handle_outcome(token, ReasonCode::Success);
            inbound.poll_finished();
        }
        assert_eq!(inbound.acknowledged.len(), ACKNOWLEDGED_IDS_KEPT);
    }

    #[test]
    fn a_waiting_publish_is_recognised_in_any_order_of_identifiers() {
        let mut inbound = Inbound::default();
        let ids = [7, 3, 65_534, 65_535, 1, 2];
        for (index, id) in ids.into_iter().enumerate() {
            publish(&mut inbound, Q1, id);
            for &earlier in &ids[..=index] {
                let admission = inbound.handle_publish(Q1, earlier, true, u32::from(earlier));
                assert_eq!(admission, Admission::Waiting, "{earlier} after {id}");
            }
        }
    }
}
