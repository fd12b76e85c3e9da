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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Forwarder, Message, State};
use crate::limits::{
    BRIDGE_CONTROL_BYTES_MAX, BRIDGE_REFUSALS, BRIDGE_REFUSED_TOPIC_TIME,
    BRIDGE_REFUSED_TOPICS_MAX, BRIDGE_SLOW_LOSS, LARGE_BATCH_BYTES,
};
use crate::time::Now;

const REFUSED: &str = "the broker closes the connection or sends no PUBACK whenever this message \
                       is sent, and accepts others; check its size, its topic and the right to it";

const PRESUMED: &str = "the broker has just refused messages of this topic that were no larger";

/// A message of fewer bytes is not taken to be refused for its size.
const SUSPECT_SIZE_BYTES: usize = 256;

/// What to do when it is the turn of a message.
pub(super) enum Next {
    Send,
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

#[derive(Debug)]
struct RefusedTopic {
    /// The second smallest and the smallest refused message, in bytes.
    sizes: (usize, usize),
    refused_at: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    suspect: Option<Suspect>,
    last_accepted: Option<Message>,
    topics: BTreeMap<Arc<str>, RefusedTopic>,
}

impl Suspect {
    fn needs_control(&self) -> bool {
        self.losses >= BRIDGE_REFUSALS.0 * BRIDGE_SLOW_LOSS.1
    }
}

impl Refusals {
    pub(super) fn handle_accepted(&mut self, number: u64, message: Message) {
        self.suspect.take_if(|suspect| suspect.number == number);
        let bytes = message.content_bytes();
        let refused = self.topics.get(&message.topic);
        if refused.is_some_and(|refused| bytes >= refused.sizes.1) {
            self.topics.remove(&message.topic);
        }
        self.last_accepted = (bytes <= BRIDGE_CONTROL_BYTES_MAX).then_some(message);
    }

    pub(super) fn handle_control_accepted(&mut self) {
        if let Some(suspect) = &mut self.suspect {
            suspect.is_controlled = true;
        }
    }

    fn remember(&mut self, now: &Now, message: &Message) {
        let oldest = self.topics.iter().min_by_key(|(_, one)| one.refused_at);
        let oldest = oldest.filter(|_| self.topics.len() >= BRIDGE_REFUSED_TOPICS_MAX);
        if let Some(topic) = oldest.map(|(topic, _)| Arc::clone(topic)) {
            self.topics.remove(&topic);
        }
        let (bytes, known) = (message.content_bytes(), self.topics.get(&message.topic));
        let (second, least) = known.map_or((usize::MAX, usize::MAX), |known| known.sizes);
        let refused = RefusedTopic {
            sizes: (second.min(bytes.max(least)), least.min(bytes)),
            refused_at: now.monotonic,
        };
        self.topics.insert(Arc::clone(&message.topic), refused);
    }
}

impl Forwarder {
    pub(super) fn judge(&self, now: &Now, number: u64, message: &Message) -> Next {
        let is_presumed = self.refusals.topics.get(&message.topic).is_some_and(|one| {
            let is_recent = now.monotonic < one.refused_at + BRIDGE_REFUSED_TOPIC_TIME;
            is_recent && message.content_bytes() >= one.sizes.0
        });
        if is_presumed {
            return Next::Refuse(PRESUMED.to_owned());
        }
        let suspect = self.refusals.suspect.as_ref();
        let suspect = suspect.filter(|one| one.number == number && one.needs_control());
        let control = suspect.filter(|one| !one.is_controlled);
        let control = control.and_then(|one| self.control_for(message, one.failed_controls));
        control.map_or(Next::Send, Next::Control)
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
        let was_controlled = self.refusals.suspect.as_mut().is_some_and(|suspect| {
            let was_controlled = std::mem::take(&mut suspect.is_controlled);
            suspect.failed_controls += usize::from(suspect.needs_control() && !was_controlled);
            was_controlled
        });
        let blamed = alone.and_then(|number| Some((number, self.entry(number)?.message.clone())));
        let Some((number, message)) = blamed else {
            return;
        };
        self.refusals.suspect.take_if(|one| one.number != number);
        let suspect = self.refusals.suspect.get_or_insert_with(|| Suspect {
            number,
            ..Suspect::default()
        });
        let (slow_time, parts) = BRIDGE_SLOW_LOSS;
        let is_slow = message.content_bytes() > LARGE_BATCH_BYTES && time > slow_time;
        suspect.losses = (suspect.losses).saturating_add(if is_slow { 1 } else { parts });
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
