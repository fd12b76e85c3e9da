//! What is sent next on the connection, and what its acknowledgements and its loss mean.
//!
//! Invariants        1. messages leave in the order of the queue, from its front on each new
//!                      connection. 2. the first one of a connection is alone in flight, so that a
//!                      refusal can be traced to it; each PUBACK allows one more.

use std::collections::VecDeque;
use std::time::Duration;

use mirror_policy::limits::{ANSWER_TIMEOUT, SILENCE_TIMEOUT};
use mirror_policy::pace::{Pace, Passage};
use mirror_policy::rate::Rate;
use mirror_policy::time::Now;

use super::deferred::TopicKey;
use super::refusal::{Next, Refusal};
use super::throttles::Paced;
use super::{ForwardOptions, Forwarder, Message, State};
use crate::limits::{BRIDGE_CLOSING_TIME, BRIDGE_QUOTA_PAUSE, BRIDGE_RATE_SLACK};

/// The lowest packet identifier of a PUBLISH. The bridge's SUBSCRIBE has 1.
const FIRST_PACKET_ID: u16 = 2;

/// A PUBLISH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// Its packet identifier; 0 with QoS 0.
    pub packet_id: u16,
    /// Its content.
    pub message: Message,
}

/// What an MQTT 5 broker announces for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerLimits {
    /// Messages without a PUBACK.
    pub in_flight: usize,
    /// Bytes of a packet.
    pub packet_bytes: usize,
    /// Whether the connection speaks MQTT 5.
    pub takes_properties: bool,
}

impl BrokerLimits {
    /// Those of a broker that announces none.
    pub const NONE: Self = Self {
        in_flight: usize::MAX,
        packet_bytes: usize::MAX,
        takes_properties: true,
    };
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    packet_id: u16,
    number: u64,
    bytes: u64,
    passage: Passage,
}

#[derive(Debug)]
pub(super) struct Window {
    sent: VecDeque<Sent>,
    size: usize,
    pub(super) limits: BrokerLimits,
    paused_until: Duration,
    /// If the last PUBACK was a refusal: its topic and time.
    refused: Option<(TopicKey, Duration)>,
    next_number: u64,
    next_packet_id: u16,
    /// Since when the oldest message in flight is the oldest.
    waiting_since: Duration,
    timeout: Duration,
    pace: Pace,
    messages: Rate,
    bytes: Rate,
}

impl Window {
    pub(super) fn new(options: &ForwardOptions) -> Self {
        Self {
            sent: VecDeque::new(),
            size: 1,
            limits: BrokerLimits::NONE,
            paused_until: Duration::ZERO,
            refused: None,
            next_number: 0,
            next_packet_id: FIRST_PACKET_ID,
            waiting_since: Duration::ZERO,
            timeout: SILENCE_TIMEOUT,
            pace: Pace::new(options.rate_bytes_per_second),
            messages: Rate::new(options.rate_messages_per_second),
            bytes: Rate::new(options.rate_bytes_per_second),
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.sent.len()
    }

    /// The numbers of the messages in flight.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.sent.iter().map(|sent| sent.number)
    }

    /// Lets the next message be alone in flight, if nothing is in flight now.
    pub(super) fn make_alone(&mut self) -> bool {
        if self.sent.is_empty() {
            self.size = 1;
        }
        self.sent.is_empty()
    }

    fn clear_at(&self) -> Duration {
        self.messages
            .clear_at
            .max(self.bytes.clear_at)
            .max(self.paused_until)
    }

    /// Until when the oldest message may still be crossing the link.
    fn sending_until(&self) -> Option<Duration> {
        Some(self.waiting_since + self.sent.front()?.passage.expected_time)
    }

    fn spend(&mut self, now: &Now, bytes: u64) {
        let at = now.monotonic.saturating_sub(BRIDGE_RATE_SLACK);
        self.messages.spend(at, 1);
        self.bytes.spend(at, bytes);
    }

    fn send(&mut self, now: &Now, number: u64, message: Message) -> Publish {
        let mut packet_id = self.next_packet_id;
        // Only the oldest can be unacknowledged for a whole round of identifiers.
        if self
            .sent
            .front()
            .is_some_and(|one| one.packet_id == packet_id)
        {
            packet_id = following(packet_id);
        }
        self.next_packet_id = following(packet_id);
        if self.sent.is_empty() {
            self.waiting_since = now.monotonic;
        }
        let bytes = message.content_bytes() as u64;
        self.spend(now, bytes);
        self.sent.push_back(Sent {
            packet_id,
            number,
            bytes,
            passage: self.pace.handle_sent(now, bytes),
        });
        Publish { packet_id, message }
    }
}

fn following(packet_id: u16) -> u16 {
    packet_id.checked_add(1).unwrap_or(FIRST_PACKET_ID)
}

impl Forwarder {
    /// The next packet for a connection that is ready; ask until there is none.
    pub fn poll_publish(&mut self, now: &Now) -> Option<Publish> {
        while self.window.sent.len() < self.window.size {
            self.queue_due_copies(now);
            let number = self.window.next_number.max(self.first_number);
            let entry = self.entry(number);
            let topic = entry.map(|one| one.topic_key);
            // Those that overtook it follow only if it is accepted.
            let is_late =
                entry.is_some_and(|one| one.state == State::Open && one.late_attempts.is_some());
            if is_late && !self.window.make_alone() {
                return None;
            }
            let Next::Send(message) = self.judge(now, number)? else {
                if topic.is_some() {
                    self.window.next_number = number + 1;
                }
                continue;
            };
            let pace = &self.window.pace;
            let fits = pace.is_clear() || pace.has_room(message.content_bytes());
            if !fits || self.window.clear_at() > now.monotonic || !self.admit_time(now, number) {
                return None;
            }
            self.window.next_number = number + 1;
            if self.is_live_only(self.entry(number)?) {
                return Some(self.send_once(now, number, message));
            }
            self.set_state(number, State::Sent);
            self.denials.handle_sent(topic?, &message);
            let source = self.entry(number)?.source;
            let is_desired_again =
                message.is_desired && !self.cursors.is_new(source, message.offset);
            if is_desired_again || self.is_resend(source) {
                self.resend.handle_sent(now, message.content_bytes());
            }
            return Some(self.window.send(now, number, message));
        }
        None
    }

    /// Sends a message with QoS 0.
    fn send_once(&mut self, now: &Now, number: u64, message: Message) -> Publish {
        let bytes = message.content_bytes() as u64;
        self.window.spend(now, bytes);
        self.counts.messages += 1;
        self.counts.bytes += bytes;
        self.count_by_filter(number, |counts| counts.messages += 1);
        self.finish(number, State::Skipped);
        Publish {
            packet_id: 0,
            message,
        }
    }

    /// The broker has accepted a connection.
    pub fn handle_connected(&mut self, limits: BrokerLimits) {
        self.window.limits = limits;
        self.desired.is_connected = true;
        self.start_live();
        if limits.takes_properties {
            self.counts.without_properties = 0;
        }
    }

    /// PUBACKs cannot arrive now, so their time starts anew.
    pub fn handle_delay(&mut self, now: &Now) {
        self.window.waiting_since = now.monotonic;
    }

    /// Has a message sent again.
    pub(super) fn reopen(&mut self, number: u64) {
        self.set_state(number, State::Open);
        self.window.next_number = self.window.next_number.min(number);
    }

    /// A PUBACK came, with its reason code or 0. Returns whether a message was accepted.
    pub fn handle_acknowledged(&mut self, now: &Now, packet_id: u16, code: u8) -> bool {
        let window = &mut self.window;
        let index = window
            .sent
            .iter()
            .position(|one| one.packet_id == packet_id);
        let Some(sent) = index.and_then(|index| window.sent.remove(index)) else {
            return false;
        };
        window.pace.handle_answered(now, sent.passage);
        window.refused = None;
        if index == Some(0) {
            if now.monotonic < window.waiting_since + SILENCE_TIMEOUT {
                window.timeout = SILENCE_TIMEOUT;
            }
            window.waiting_since = now.monotonic;
        }
        window.size = (window.size + 1)
            .min(self.options.in_flight_max)
            .min(window.limits.in_flight);
        if code >= 0x80 {
            let refusal = Refusal::Code(code);
            if refusal.is_quota()
                && (self.settle_paced(now, sent.number, Paced::OverQuota)
                    || self.throttle(now, sent.number))
            {
                return false;
            }
            let topic = self.entry(sent.number).map(|entry| entry.topic_key);
            // The quota of one topic must not slow the others for good.
            let is_throttled =
                refusal.is_quota() && topic.and_then(|one| self.denials.refusal(one)).is_none();
            // A message on a connection that is about to end would count as tried.
            if is_throttled || topic.is_some_and(|one| self.denials.has_closed(one)) {
                (self.window.size, self.window.paused_until) =
                    (1, now.monotonic + BRIDGE_QUOTA_PAUSE);
            }
            if self.deny(now, sent.number, refusal) {
                self.window.refused = topic.map(|topic| (topic, now.monotonic));
            }
            return false;
        }
        let has_lost_properties = !self.window.limits.takes_properties
            && self.entry(sent.number).is_some_and(|entry| {
                let message = &entry.message;
                message
                    .outgoing_properties(now, &self.selection, &self.timing.clock)
                    .is_some()
            });
        self.counts.without_properties += u64::from(has_lost_properties);
        self.counts.messages += 1;
        self.counts.bytes += sent.bytes;
        self.count_by_filter(sent.number, |counts| counts.messages += 1);
        self.accept(now, sent.number);
        true
    }

    /// Whether the topic of the oldest message in flight is paced.
    #[must_use]
    pub fn is_oldest_paced(&self) -> bool {
        let oldest = self.window.sent.front();
        let entry = oldest.and_then(|sent| self.entry(sent.number));
        entry.is_some_and(|entry| self.throttles.contains(entry.topic_key))
    }

    /// The broker has sent a DISCONNECT. Returns whether its reason is a quota, which then counts
    /// for the oldest message in flight.
    pub fn handle_disconnect(&mut self, now: &Now, code: u8) -> bool {
        let oldest = self
            .window
            .sent
            .front()
            .filter(|_| Refusal::Code(code).is_quota());
        let Some(packet_id) = oldest.map(|sent| sent.packet_id) else {
            return false;
        };
        self.handle_acknowledged(now, packet_id, code);
        true
    }

    /// The connection has ended. `has_other_cause`: that says nothing about the message in flight.
    /// Returns whether it counts as a refusal, so that the next connection sends something else.
    pub fn handle_lost(&mut self, now: &Now, has_other_cause: bool) -> bool {
        self.timing.handle_lost(now);
        if self.is_overdue(now) {
            self.window.timeout = (self.window.timeout * 2).min(ANSWER_TIMEOUT);
        }
        self.live.handle_lost();
        self.desired.is_connected = false;
        let sent = std::mem::take(&mut self.window.sent);
        for one in &sent {
            self.window.pace.handle_lost(one.passage);
            self.reopen(one.number);
        }
        (self.window.size, self.window.next_number) = (1, 0);
        if let Some((topic, at)) = self.window.refused.take()
            && now.monotonic < at + BRIDGE_CLOSING_TIME
        {
            self.denials.handle_closed(topic);
            return true;
        }
        let alone = sent.front().filter(|_| sent.len() == 1 && !has_other_cause);
        let time = now.monotonic.saturating_sub(self.window.waiting_since);
        alone.is_some_and(|one| self.blame(now, one.number, time))
    }

    /// Whether a PUBACK is so late that the connection is to be given up.
    #[must_use]
    pub fn is_overdue(&self, now: &Now) -> bool {
        let sending_until = self.window.sending_until();
        sending_until.is_some_and(|at| now.monotonic >= at + self.window.timeout)
    }

    /// Whether a large message may still be crossing a slow link, with the pings behind it.
    #[must_use]
    pub fn is_sending(&self, now: &Now) -> bool {
        (self.window.sending_until()).is_some_and(|at| now.monotonic < at)
    }

    /// When the rate or a throttle allows the next message, or a PUBACK is overdue.
    #[must_use]
    pub fn poll_timeout(&self, now: &Now) -> Option<Duration> {
        let overdue_at = (self.window.sending_until()).map(|at| at + self.window.timeout);
        let clear_at = Some(self.window.clear_at()).filter(|at| *at > now.monotonic);
        [overdue_at, clear_at, self.throttles.poll_timeout(now)]
            .into_iter()
            .flatten()
            .min()
    }
}
