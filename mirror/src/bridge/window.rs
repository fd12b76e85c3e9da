//! What is sent next on the connection, and what its acknowledgements and its loss mean.
//!
//! Invariants        1. messages leave in the order of the queue, from its front on each new
//!                      connection. 2. the first one of a connection is alone in flight, so that a
//!                      refusal can be traced to it; each PUBACK allows one more.

use std::collections::VecDeque;
use std::time::Duration;

use super::refusal::Next;
use super::{ForwardOptions, Forwarder, Message};
use crate::limits::{ANSWER_TIMEOUT, BRIDGE_RATE_SLACK, SILENCE_TIMEOUT};
use crate::pace::{Pace, Passage};
use crate::rate::Rate;
use crate::time::Now;

/// The lowest packet identifier of a PUBLISH. The bridge's SUBSCRIBE has 1.
const FIRST_PACKET_ID: u16 = 2;

/// A PUBLISH with QoS 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// Its packet identifier.
    pub packet_id: u16,
    /// Its content.
    pub message: Message,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    packet_id: u16,
    /// `None` for a control message.
    number: Option<u64>,
    passage: Passage,
}

#[derive(Debug)]
pub(super) struct Window {
    sent: VecDeque<Sent>,
    size: usize,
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

    /// Lets the next message be alone in flight, if nothing is in flight now.
    pub(super) fn make_alone(&mut self) -> bool {
        if self.sent.is_empty() {
            self.size = 1;
        }
        self.sent.is_empty()
    }

    fn clear_at(&self) -> Duration {
        self.messages.clear_at.max(self.bytes.clear_at)
    }

    /// Until when the oldest message may still be crossing the link.
    fn sending_until(&self) -> Option<Duration> {
        Some(self.waiting_since + self.sent.front()?.passage.expected_time)
    }

    fn send(&mut self, now: &Now, number: Option<u64>, message: Message) -> Publish {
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
        let at = now.monotonic.saturating_sub(BRIDGE_RATE_SLACK);
        self.messages.spend(at, 1);
        self.bytes.spend(at, bytes);
        self.sent.push_back(Sent {
            packet_id,
            number,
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
            let number = self.window.next_number.max(self.first_number);
            let (sent_number, message) = match self.judge(now, number)? {
                Next::Send(message) => (Some(number), message),
                Next::Control(control) => (None, control),
                Next::Refuse(reason) => {
                    self.refuse(number, reason);
                    continue;
                }
                Next::Skip => {
                    self.window.next_number = number + 1;
                    continue;
                }
            };
            let pace = &self.window.pace;
            let fits = pace.is_clear() || pace.has_room(message.content_bytes());
            if !fits || self.window.clear_at() > now.monotonic {
                return None;
            }
            self.window.next_number = sent_number.map_or(number, |number| number + 1);
            return Some(self.window.send(now, sent_number, message));
        }
        None
    }

    /// A PUBACK came. Returns false if nothing in flight has that identifier.
    pub fn handle_acknowledged(&mut self, now: &Now, packet_id: u16) -> bool {
        let window = &mut self.window;
        let index = window
            .sent
            .iter()
            .position(|one| one.packet_id == packet_id);
        let Some(sent) = index.and_then(|index| window.sent.remove(index)) else {
            return false;
        };
        window.pace.handle_answered(now, sent.passage);
        if index == Some(0) {
            if now.monotonic < window.waiting_since + SILENCE_TIMEOUT {
                window.timeout = SILENCE_TIMEOUT;
            }
            window.waiting_since = now.monotonic;
        }
        let Some(number) = sent.number else {
            self.refusals.handle_control_accepted();
            return true;
        };
        window.size = self.options.in_flight_max.min(window.size + 1);
        if let Some(message) = self.entry(number).map(|entry| entry.message.clone()) {
            self.counts.messages += 1;
            self.counts.bytes += message.content_bytes() as u64;
            self.refusals.handle_accepted(number, message);
        }
        self.complete(number);
        true
    }

    /// The connection has ended. `is_own_fault`: the bridge had stopped reading from it, so its end
    /// says nothing about the message in flight.
    pub fn handle_lost(&mut self, now: &Now, is_own_fault: bool) {
        if self.is_overdue(now) {
            self.window.timeout = (self.window.timeout * 2).min(ANSWER_TIMEOUT);
        }
        let sent = std::mem::take(&mut self.window.sent);
        for one in &sent {
            self.window.pace.handle_lost(one.passage);
        }
        (self.window.size, self.window.next_number) = (1, 0);
        let alone = sent.front().filter(|_| sent.len() == 1 && !is_own_fault);
        let time = now.monotonic.saturating_sub(self.window.waiting_since);
        self.blame(now, alone.and_then(|one| one.number), time);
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

    /// When the rate allows the next message, or a PUBACK is overdue.
    #[must_use]
    pub fn poll_timeout(&self, now: &Now) -> Option<Duration> {
        let overdue_at = (self.window.sending_until()).map(|at| at + self.window.timeout);
        let clear_at = Some(self.window.clear_at()).filter(|at| *at > now.monotonic);
        overdue_at.into_iter().chain(clear_at).min()
    }
}
