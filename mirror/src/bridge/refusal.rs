//! Tells a message that the broker never takes from a broker or a link that takes none.
//!
//! MQTT 3.1.1 has no negative acknowledgement: a broker closes the connection. So a message with
//! which that keeps happening is sent directly after a *control message*, a copy of another one.
//!
//! Invariants        1. a message becomes a dead letter only if the broker has accepted a control
//!                      message on each of the last connections that were lost with it. So neither
//!                      an outage nor a missing right to publish makes any.
//!                   2. a control message is an extra copy. It is the last accepted message, or
//!                      else a later one that has another topic or is much smaller.
//!                   3. only the first refusal of a topic takes several connections. The next
//!                      message gets one attempt, and further ones none for a while.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use super::{Forwarder, Message, State};
use crate::limits::{
    BRIDGE_CONTROL_BYTES_MAX, BRIDGE_REFUSALS, BRIDGE_REFUSED_TOPIC_TIME,
    BRIDGE_REFUSED_TOPICS_MAX, BRIDGE_RETRIAL_SPACING, BRIDGE_SLOW_LOSS, LARGE_BATCH_BYTES,
};
use crate::time::Now;

const REFUSED: &str = "the broker closes the connection or sends no PUBACK whenever this message \
                       is sent, and accepts others; check its size, its topic and the right to it";

const PRESUMED: &str = "not sent: the broker has recently refused such messages of this topic";

/// A message of fewer bytes is not taken to be refused for its size.
const SUSPECT_SIZE_BYTES: usize = 256;

/// The losses from which a suspect is sent after a control message.
const SUSPECT_LOSSES: u32 = BRIDGE_REFUSALS.0 * BRIDGE_SLOW_LOSS.1;

/// What to do when it is the turn of a message.
pub(super) enum Next {
    Send(Message),
    Control(Message),
    Refuse(String),
    Skip,
}

/// The message with which the last connections were lost.
#[derive(Debug, Default)]
struct Suspect {
    number: u64,
    /// Lost connections, in parts of [`BRIDGE_SLOW_LOSS`].
    losses: u32,
    /// Those that followed an accepted control message.
    confirmations: u32,
    /// A control message was accepted on this connection.
    is_controlled: bool,
    /// Connections that were lost with a control message.
    failed_controls: usize,
}

#[derive(Clone, Copy, Debug)]
struct RefusedTopic {
    /// The smallest message that the refusal applies to; 0 if size was not the cause.
    bytes_min: usize,
    refused_at: Duration,
    /// A second message was refused, so further ones are not tried for a while.
    is_repeated: bool,
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    suspect: Option<Suspect>,
    last_accepted: Option<Message>,
    /// The broker has accepted a message on this connection.
    is_accepting: bool,
    last_refused_at: Option<Duration>,
    /// By [`topic_key`].
    topics: BTreeMap<u64, RefusedTopic>,
}

/// A broker may refuse a topic only with the retain flag, so that is part of the key.
fn topic_key(message: &Message) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&message.topic, message.is_retained).hash(&mut hasher);
    hasher.finish()
}

impl Suspect {
    fn needs_control(&self) -> bool {
        self.losses >= SUSPECT_LOSSES
    }
}

impl Refusals {
    pub(super) fn handle_accepted(&mut self, number: u64, message: Message) {
        self.suspect.take_if(|suspect| suspect.number == number);
        if let Some(refused) = self.refusal_of(&message) {
            self.topics.remove(&topic_key(&message));
            if refused.is_repeated {
                // The broker's policy has changed, perhaps for the other topics too.
                for other in self.topics.values_mut() {
                    other.is_repeated = false;
                }
            }
        }
        let bytes = message.content_bytes();
        self.is_accepting = true;
        self.last_accepted = (bytes <= BRIDGE_CONTROL_BYTES_MAX).then_some(message);
    }

    pub(super) fn handle_control_accepted(&mut self) {
        if let Some(suspect) = &mut self.suspect {
            suspect.is_controlled = true;
        }
    }

    /// The earlier refusal that applies to a message.
    fn refusal_of(&self, message: &Message) -> Option<RefusedTopic> {
        if self.topics.is_empty() {
            return None;
        }
        let known = self.topics.get(&topic_key(message)).copied();
        known.filter(|known| message.content_bytes() >= known.bytes_min)
    }

    fn has_just_refused(&self, now: &Now) -> bool {
        (self.last_refused_at).is_some_and(|at| now.monotonic < at + BRIDGE_REFUSED_TOPIC_TIME)
    }

    /// However many topics are refused, one of them is tried after a time without refusals.
    fn is_presumed(&self, now: &Now, refused: RefusedTopic) -> bool {
        let count = u32::try_from(self.topics.len()).unwrap_or(u32::MAX);
        let time = BRIDGE_REFUSED_TOPIC_TIME.max(BRIDGE_RETRIAL_SPACING * count);
        let is_recent = now.monotonic < refused.refused_at + time;
        refused.is_repeated && is_recent && self.has_just_refused(now)
    }

    fn remember(&mut self, now: &Now, message: &Message) {
        let (key, bytes) = (topic_key(message), message.content_bytes());
        let known = self.topics.remove(&key);
        if self.topics.len() >= BRIDGE_REFUSED_TOPICS_MAX {
            let oldest = self.topics.iter().min_by_key(|(_, one)| one.refused_at);
            if let Some(oldest) = oldest.map(|(key, _)| *key) {
                self.topics.remove(&oldest);
            }
        }
        let accepted_bytes = (self.last_accepted.as_ref()).map_or(0, |one| one.payload.len());
        let may_be_too_large = bytes >= SUSPECT_SIZE_BYTES && bytes > accepted_bytes;
        let bytes_min = if may_be_too_large { bytes } else { 0 };
        let refused = RefusedTopic {
            bytes_min: known.map_or(bytes_min, |known| known.bytes_min.min(bytes_min)),
            refused_at: now.monotonic,
            is_repeated: known.is_some(),
        };
        self.topics.insert(key, refused);
        self.last_refused_at = Some(now.monotonic);
    }
}

impl Forwarder {
    /// `None` if the message is not read yet, or waits for those in flight.
    pub(super) fn judge(&mut self, now: &Now, number: u64) -> Option<Next> {
        let entry = self.entry(number)?;
        if entry.state != State::Open {
            return Some(Next::Skip);
        }
        let message = entry.message.clone();
        if let Some(refused) = self.refusals.refusal_of(&message) {
            if self.refusals.is_presumed(now, refused) {
                return Some(Next::Refuse(PRESUMED.to_owned()));
            }
            if !self.window.make_alone() {
                return None;
            }
            self.refusals.suspect.take_if(|one| one.number != number);
            self.refusals.suspect.get_or_insert(Suspect {
                number,
                losses: SUSPECT_LOSSES,
                confirmations: BRIDGE_REFUSALS.1 - 1,
                is_controlled: self.refusals.is_accepting,
                failed_controls: 0,
            });
        }
        let suspect = self.refusals.suspect.as_ref();
        let suspect = suspect.filter(|one| one.number == number && one.needs_control());
        let control = suspect.filter(|one| !one.is_controlled);
        let control = control.and_then(|one| self.control_for(&message, one.failed_controls));
        Some(control.map_or(Next::Send(message), Next::Control))
    }

    /// Each attempt takes the next candidate, since a control message may be refused itself. After
    /// the last one the suspect gets a try, in case it is the only one that is accepted.
    fn control_for(&self, suspect: &Message, attempt: usize) -> Option<Message> {
        if let Some(accepted) = &self.refusals.last_accepted {
            return attempt.is_multiple_of(2).then(|| accepted.clone());
        }
        let bytes = suspect.content_bytes();
        let is_different = |other: &&Message| {
            let is_smaller = bytes >= SUSPECT_SIZE_BYTES && other.content_bytes() * 2 <= bytes;
            other.topic != suspect.topic || is_smaller
        };
        let open = self.queue.iter().filter(|one| one.state == State::Open);
        let mut candidates: Vec<&Message> = Vec::new();
        for other in open.map(|one| &one.message).filter(is_different) {
            // The first of each topic, so that none overtakes its own topic.
            if candidates.iter().all(|known| known.topic != other.topic) {
                candidates.push(other);
            }
            if candidates.len() > attempt {
                break;
            }
        }
        let index = attempt.checked_rem(candidates.len() + 1)?;
        candidates.get(index).map(|one| (*one).clone())
    }

    /// A connection was lost; `alone` had been the only message in flight, for `time`.
    pub(super) fn blame(&mut self, now: &Now, alone: Option<u64>, time: Duration) {
        self.refusals.is_accepting = false;
        let was_controlled = self.refusals.suspect.as_mut().is_some_and(|suspect| {
            let was_controlled = std::mem::take(&mut suspect.is_controlled);
            suspect.failed_controls += usize::from(suspect.needs_control() && !was_controlled);
            was_controlled
        });
        let blamed = alone.and_then(|number| Some((number, self.entry(number)?.message.clone())));
        let Some((number, message)) = blamed else {
            return;
        };
        let has_just_refused = self.refusals.has_just_refused(now);
        self.refusals.suspect.take_if(|one| one.number != number);
        let suspect = self.refusals.suspect.get_or_insert_with(|| Suspect {
            number,
            ..Suspect::default()
        });
        let (slow_time, parts) = BRIDGE_SLOW_LOSS;
        let is_slow = message.content_bytes() > LARGE_BATCH_BYTES && time > slow_time;
        let weight = match (is_slow, has_just_refused) {
            (true, _) => 1,
            (false, true) => SUSPECT_LOSSES,
            (false, false) => parts,
        };
        suspect.losses = suspect.losses.saturating_add(weight);
        suspect.confirmations += u32::from(was_controlled);
        if suspect.confirmations >= BRIDGE_REFUSALS.1 {
            self.refusals.suspect = None;
            self.refusals.remember(now, &message);
            self.refuse(number, REFUSED.to_owned());
        }
    }

    /// For the status: the message that the broker does not take, while that is being examined.
    pub(super) fn suspicion(&self) -> Option<String> {
        let suspect = self.refusals.suspect.as_ref();
        let entry = self.entry(suspect.filter(|one| one.needs_control())?.number)?;
        let message = Some(&entry.message).filter(|_| entry.state == State::Open)?;
        Some(format!(
            "the connection is lost whenever a message of {} bytes is sent to {:?}; check the \
             broker's limits and the bridge's right to publish",
            message.payload.len(),
            message.topic
        ))
    }
}
