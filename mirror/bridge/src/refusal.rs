//! Tells a message that the broker never takes from a topic that it denies for a while.
//!
//! A refused message waits in the queue while a few later ones of its topic are tried. If one of
//! them is accepted, it is sent again. If none is, the topic is [blocked](super::denials).
//! MQTT 3.1.1 has no negative acknowledgement, so there repeated lost connections count as one.
//! An exceeded quota comes here only after [pacing](super::throttles) has failed.
//!
//! Invariants        1. a message becomes a dead letter only if the broker calls it invalid, or
//!                      refuses it both before and after it accepts a later one of its topic. The
//!                      exceptions are a denial that lasts for days, and large messages that fill
//!                      the queue and close each connection.
//!                   2. a message that arrives late is followed by those that overtook it, so each
//!                      topic ends with its newest message.

use std::collections::BTreeSet;
use std::time::Duration;

use mirror_policy::limits::LARGE_BATCH_BYTES;
use mirror_policy::time::Now;

use super::deferred::ANY_TOPIC;
use super::denials::Turn;
use super::throttles::Paced;
use super::{Forwarder, Message, State};
use crate::limits::{
    BRIDGE_LOSSES, BRIDGE_OVERSIZE_BYTES, BRIDGE_RECENT_REFUSAL, BRIDGE_REPEATS, BRIDGE_SLOW_LOSS,
    BRIDGE_TRIAL_WAIT,
};

/// Bytes of a PUBLISH beside its topic, payload and own properties, at most.
const PACKET_OVERHEAD_BYTES: usize = 32;

/// How the broker has refused a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The reason code of an MQTT 5 PUBACK.
    Code(u8),
    /// It closes the connection, or sends no PUBACK.
    Closed,
}

impl Refusal {
    const NOT_AUTHORIZED: Self = Self::Code(0x87);
    pub(super) const QUOTA: Self = Self::Code(0x97);

    /// Whether the broker reports an exceeded quota or message rate.
    pub(super) const fn is_quota(self) -> bool {
        matches!(self, Self::Code(0x96 | 0x97))
    }

    /// Whether no change of rights or load can help.
    const fn is_final(self) -> bool {
        matches!(self, Self::Code(0x90 | 0x95 | 0x99))
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self::Code(code) = *self else {
            return formatter.write_str("it closes the connection or sends no PUBACK");
        };
        let name = match code {
            0x87 => "not authorized",
            0x90 => "topic name invalid",
            0x95 => "packet too large",
            0x97 => "quota exceeded",
            0x99 => "payload format invalid",
            _ => "error",
        };
        write!(formatter, "{name}, reason code {code:#04x}")
    }
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The message with which the last connections were lost, and how many, in parts of
    /// [`BRIDGE_SLOW_LOSS`].
    suspect: Option<(u64, u32)>,
    /// The queue may have entries in [`State::Denied`].
    pub(super) is_examining: bool,
    denied_at: Option<Duration>,
    dead_letter_at: Option<Duration>,
}

/// What to do when it is the turn of a message.
pub(super) enum Next {
    Send(Message),
    Skip,
}

impl Forwarder {
    /// `None` if the message is not read yet, or waits for those in flight.
    pub(super) fn judge(&mut self, now: &Now, number: u64) -> Option<Next> {
        let Some(entry) = self.entry(number) else {
            return self.conclude(now).then_some(Next::Skip);
        };
        if entry.state != State::Open {
            return Some(Next::Skip);
        }
        if self.is_stale(entry) {
            self.drop_live(number);
            return Some(Next::Skip);
        }
        let (topic, is_copy) = (entry.topic_key, entry.is_copy);
        let message = self.outgoing(now, &entry.message);
        let defect = entry.defect.clone().or_else(|| self.size_defect(&message));
        let (has_expired, is_paced) = (message.has_expired(now), self.throttles.contains(topic));
        if has_expired && !is_copy {
            self.counts.expired += 1;
            self.finish(number, State::Skipped);
            return Some(Next::Skip);
        }
        if is_copy && is_paced && !has_expired && defect.is_none() {
            return Some(Next::Send(message));
        }
        if is_copy || is_paced {
            let outcome = if has_expired {
                Paced::Expired
            } else {
                Paced::Failed
            };
            self.settle_paced(now, number, outcome);
            return Some(Next::Skip);
        }
        match self.denials.turn(topic, &message, defect.is_none()) {
            Turn::Defer => self.finish(number, State::Deferred(topic)),
            Turn::Wait => {
                self.refusals.is_examining = true;
                self.set_state(number, State::Denied);
            }
            Turn::GiveUp(refusal) => self.give_up(number, refusal),
            Turn::Send | Turn::SendAlone if defect.is_some() => self.refuse(number, defect?),
            Turn::SendAlone if !self.window.make_alone() => return None,
            Turn::Send | Turn::SendAlone => return Some(Next::Send(message)),
        }
        Some(Next::Skip)
    }

    /// A message as it would be sent now.
    fn outgoing(&self, now: &Now, message: &Message) -> Message {
        let properties = (self.window.limits.takes_properties)
            .then(|| message.outgoing_properties(now, &self.selection, &self.timing.clock));
        Message {
            properties: properties.flatten(),
            ..message.clone()
        }
    }

    /// Why a message is too large with the properties that it would be sent with.
    fn size_defect(&self, message: &Message) -> Option<String> {
        let bytes = message.payload.len() + message.property_bytes();
        let properties = message.properties.as_deref();
        let correlation = properties.and_then(|properties| properties.correlation_data.as_ref());
        let packet_bytes_max = self.window.limits.packet_bytes;
        if let Some(bytes_max) =
            (self.selection.payload_bytes_max).filter(|max| bytes as u64 > *max)
        {
            Some(format!(
                "payload and properties have {bytes} bytes, above forward.message.max.bytes \
                 ({bytes_max})"
            ))
        } else if correlation.is_some_and(|data| data.len() > usize::from(u16::MAX)) {
            Some("its correlation data is above MQTT's limit of 65535 bytes".to_owned())
        } else if message.content_bytes() + PACKET_OVERHEAD_BYTES > packet_bytes_max {
            Some(format!(
                "the broker takes packets of at most {packet_bytes_max} bytes"
            ))
        } else {
            None
        }
    }

    fn give_up(&mut self, number: u64, refusal: Refusal) {
        self.refuse(
            number,
            format!("the broker has denied this topic for too long ({refusal})"),
        );
    }

    /// Blocks the topics of the denied messages, once nothing is left to try. Returns whether the
    /// queue has changed.
    fn conclude(&mut self, now: &Now) -> bool {
        if !self.refusals.is_examining || self.window.in_flight() > 0 {
            return false;
        }
        let is_early = is_within(now, self.refusals.denied_at, BRIDGE_TRIAL_WAIT);
        let may_read_more = self.has_space() && self.cursors.is_rereading();
        if is_early && may_read_more && self.denials.wants_more() {
            return false;
        }
        let numbered = (self.first_number..).zip(&self.queue);
        let denied = numbered.filter(|(_, one)| one.state == State::Denied);
        let denied = Vec::from_iter(denied.map(|(number, one)| (number, one.topic_key)));
        if self.try_newest(&denied) || self.drop_oversized(now, &denied) {
            return true;
        }
        self.refusals.is_examining = false;
        let mut blocked = BTreeSet::new();
        for entry in &mut self.queue {
            let has_overtaken = entry.state == State::Done && blocked.contains(&entry.topic_key);
            if entry.state == State::Denied || has_overtaken {
                entry.state = State::Deferred(entry.topic_key);
                blocked.insert(entry.topic_key);
            }
        }
        for topic in blocked {
            self.denials.block(now, topic);
        }
        self.pass_finished();
        false
    }

    fn try_newest(&mut self, denied: &[(u64, u64)]) -> bool {
        for &(number, topic) in denied.iter().rev() {
            let message = self.entry(number).map(|one| one.message.clone());
            let small = message.filter(|one| one.content_bytes() <= LARGE_BATCH_BYTES);
            if small.is_some_and(|one| self.denials.choose_newest(topic, &one)) {
                self.reopen(number);
                return true;
            }
        }
        false
    }

    /// Large messages that fill the queue hide the later ones which could show that size is the
    /// cause. So the first becomes a dead letter, and the next is tried.
    fn drop_oversized(&mut self, now: &Now, denied: &[(u64, u64)]) -> bool {
        let Some(&(first, topic)) = denied.first().filter(|_| !self.has_space()) else {
            return false;
        };
        let mut own = self.queue.iter().filter(|one| one.topic_key == topic);
        let are_large = own.all(|one| one.message.content_bytes() > BRIDGE_OVERSIZE_BYTES);
        if !are_large || denied.len() < 2 || self.denials.refusal(topic) != Some(Refusal::Closed) {
            return false;
        }
        self.denials.forget(topic);
        for (number, _) in denied.iter().filter(|(_, other)| *other == topic) {
            self.reopen(*number);
        }
        self.reject(now, first, Refusal::Closed);
        true
    }

    fn reject(&mut self, now: &Now, number: u64, refusal: Refusal) {
        self.refusals.dead_letter_at = Some(now.monotonic);
        self.refuse(
            number,
            format!("the broker refuses this message ({refusal})"),
        );
    }

    /// The broker has accepted a message.
    pub(super) fn accept(&mut self, now: &Now, number: u64) {
        if self.settle_paced(now, number, Paced::Accepted) {
            return self.denials.note_acceptance(now);
        }
        let Some(entry) = self.entry(number) else {
            return;
        };
        let (topic, is_late) = (entry.topic_key, entry.late_attempts.is_some());
        let was_denied = self.denials.refusal(topic).is_some();
        let (mut reopened, mut has_overtaken) = (Vec::new(), false);
        let numbered = (self.first_number..).zip(&mut self.queue);
        let numbered = numbered.take_while(|_| was_denied || is_late);
        for (other, entry) in numbered.filter(|(_, one)| one.topic_key == topic) {
            let is_denied = entry.state == State::Denied;
            if is_denied && other < number {
                (entry.late_attempts, has_overtaken) = (Some(0), true);
            }
            if is_denied || is_late && other > number && entry.state == State::Done {
                reopened.push(other);
            }
        }
        for other in reopened {
            self.reopen(other);
        }
        self.denials.handle_accepted(now, topic, has_overtaken);
        self.finish(number, State::Done);
    }

    /// The broker has refused a message. Returns false if its topic cannot be blocked.
    pub(super) fn deny(&mut self, now: &Now, number: u64, refusal: Refusal) -> bool {
        if self.settle_paced(now, number, Paced::Failed) {
            return true;
        }
        let Some(entry) = self.entry_mut(number) else {
            return false;
        };
        let (topic, message) = (entry.topic_key, entry.message.clone());
        let was_refused = std::mem::replace(&mut entry.was_refused, true);
        let was_overtaken_untried = entry.late_attempts.take_if(|_| !was_refused).is_some();
        entry.late_attempts = entry.late_attempts.map(|count| count + 1);
        let late_attempts = entry.late_attempts;
        if was_overtaken_untried {
            // A denial may have begun since, so a later one has to be accepted again.
            for later in number + 1..self.first_number + self.queue.len() as u64 {
                if self
                    .entry(later)
                    .is_some_and(|one| one.topic_key == topic && one.state == State::Done)
                {
                    self.reopen(later);
                }
            }
        }
        let may_pass = ![Refusal::NOT_AUTHORIZED, Refusal::Closed].contains(&refusal)
            && message.content_bytes() <= LARGE_BATCH_BYTES;
        match late_attempts {
            _ if refusal.is_final() => self.reject(now, number, refusal),
            Some(..BRIDGE_REPEATS) if may_pass => self.reopen(number),
            Some(_) => self.reject(now, number, refusal),
            None => {
                self.refusals.denied_at = Some(now.monotonic);
                if self.denials.handle_denied(now, topic, &message, refusal) == ANY_TOPIC {
                    self.defer_untracked(now, number, &message);
                    return false;
                }
                self.refusals.is_examining = true;
                self.set_state(number, State::Denied);
            }
        }
        true
    }

    fn defer_untracked(&mut self, now: &Now, number: u64, message: &Message) {
        if let Turn::GiveUp(refusal) = self.denials.turn(ANY_TOPIC, message, true) {
            return self.give_up(number, refusal);
        }
        self.denials.block(now, ANY_TOPIC);
        self.finish(number, State::Deferred(ANY_TOPIC));
    }

    /// A connection was lost with only this message in flight, for `time`. Returns whether the
    /// next connection will send something else.
    pub(super) fn blame(&mut self, now: &Now, number: u64, time: Duration) -> bool {
        let Some(entry) = self.entry(number) else {
            return false;
        };
        let (slow_time, parts) = BRIDGE_SLOW_LOSS;
        let is_slow = entry.message.content_bytes() > LARGE_BATCH_BYTES && time > slow_time;
        let last = match entry.late_attempts {
            Some(_) => self.refusals.dead_letter_at,
            None => self.refusals.denied_at,
        };
        let weight = if self.denials.refusal(entry.topic_key).is_some() {
            BRIDGE_LOSSES * parts
        } else if is_slow {
            1
        } else if is_within(now, last, BRIDGE_RECENT_REFUSAL) {
            BRIDGE_LOSSES * parts
        } else {
            parts
        };
        let suspect = self
            .refusals
            .suspect
            .take()
            .filter(|(known, _)| *known == number);
        let losses = suspect.map_or(0, |(_, losses)| losses) + weight;
        if losses < BRIDGE_LOSSES * parts {
            self.refusals.suspect = Some((number, losses));
            return false;
        }
        self.deny(now, number, Refusal::Closed)
    }
}

fn is_within(now: &Now, since: Option<Duration>, time: Duration) -> bool {
    since.is_some_and(|since| now.monotonic < since + time)
}
