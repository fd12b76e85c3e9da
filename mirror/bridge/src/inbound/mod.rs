//! The bridge: messages of another MQTT broker, on their way into the log.
//!
//! What it is        what one bridge to one broker knows: when to dial, which messages came and are
//!                   not acknowledged, what goes to the log next, what may be acknowledged.
//! What it is not    a connection, a clock, a log; nor the mapping, which is that of the listener.
//! Invariants        1. a message is acknowledged when its record is committed, and on the
//!                      connection on which it came; a lost connection forgets all that it brought,
//!                      since the broker sends it again.
//!                   2. acknowledgements leave in the order of arrival [MQTT-4.6.0-2].
//!                   3. one batch is on its way to the log at a time, and what was refused is first
//!                      in the next one: messages keep their order.
//! Source            docs/internals/decisions/mqtt.md#the-bridge.

mod setup;
mod subscriptions;

use std::collections::VecDeque;
use std::time::Duration;

use kafka_lite::backoff::Backoff;
use kafka_lite::random::Random;
use mqtt_wire::message::Message;

pub use self::setup::{Request, RequestKind, Setup};
pub use self::subscriptions::{SubscriptionStatus, Subscriptions};
use crate::limits::{
    BRIDGE_BATCH_BYTES_MAX, BRIDGE_HELD_BYTES_MAX, BRIDGE_HELD_MAX, BRIDGE_PAUSE_MS_MAX,
    BRIDGE_PAUSE_MS_MIN, BRIDGE_RETRY_MS, BRIDGE_STEADY_MS,
};

/// Messages for the log, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeBatch {
    /// For [`Bridge::handle_outcome`].
    pub number: u64,
    /// At least one.
    pub messages: Vec<Message>,
}

/// Where a bridge is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BridgeState {
    /// Waits before it dials again.
    Waiting,
    /// Dials, or waits for the broker's first answers.
    Connecting,
    /// Subscribed.
    Running,
    /// Subscribed, and the log does not take what came: nothing of it is acknowledged.
    Paused,
}

/// What happened since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BridgeCounts {
    /// Messages that came, those that came again included.
    pub received: u64,
    /// Messages that the log took.
    pub stored: u64,
    /// Messages that were acknowledged to the broker.
    pub acknowledged: u64,
    /// Connections that were accepted.
    pub connects: u64,
    /// Connections that were accepted and of whose client the broker had no session.
    pub sessions_lost: u64,
    /// Messages that could not be stored and will not come again.
    pub skipped: u64,
}

/// The state of one bridge.
#[derive(Debug)]
pub struct Bridge {
    /// The subscriptions.
    pub setup: Setup,
    link: Link,
    backoff: Backoff,
    /// A message of this connection was not taken, so no later one is.
    has_overflowed: bool,
    held: VecDeque<Held>,
    held_bytes: usize,
    on_its_way: Option<OnItsWay>,
    next_number: u64,
    retry_at_ms: Option<u64>,
    link_error: Option<String>,
    log_error: Option<String>,
    counts: BridgeCounts,
    random: Random,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Down { dial_at_ms: u64 },
    Dialling,
    Up { since_ms: u64 },
}

/// A message that is not acknowledged.
#[derive(Debug)]
struct Held {
    /// `None` with QoS 0.
    packet_id: Option<u16>,
    message: Message,
    is_stored: bool,
}

/// The batch that the log was given.
#[derive(Debug)]
struct OnItsWay {
    number: u64,
    /// Places in `held`; empty when they were forgotten with their connection.
    places: Vec<usize>,
}

impl Bridge {
    /// A bridge that dials at once. `seed` is for jitter.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            setup: Setup::default(),
            link: Link::Down { dial_at_ms: 0 },
            backoff: Backoff::default(),
            has_overflowed: false,
            held: VecDeque::new(),
            held_bytes: 0,
            on_its_way: None,
            next_number: 0,
            retry_at_ms: None,
            link_error: None,
            log_error: None,
            counts: BridgeCounts::default(),
            random: Random::new(seed),
        }
    }

    /// The bridge starts, or starts again, and dials at once.
    pub fn handle_started(&mut self, setup: Setup) {
        (self.setup, self.link) = (setup, Link::Down { dial_at_ms: 0 });
        self.backoff.reset();
    }

    /// The broker is being dialled.
    pub fn handle_dialling(&mut self) {
        self.link = Link::Dialling;
    }

    /// The broker has accepted the connection.
    pub fn handle_connected(&mut self, now_ms: u64, session_present: bool) {
        self.link = Link::Up { since_ms: now_ms };
        self.counts.connects += 1;
        // The session of a bridge that only forwards holds no messages.
        self.counts.sessions_lost += u64::from(!session_present && self.setup.has_filters());
        self.setup.handle_connected(session_present);
        self.link_error = None;
        self.forget_held();
    }

    /// A message came; `packet_id` is `None` with QoS 0. Without [`Bridge::can_receive`] it is left
    /// to the broker, which sends it again on the next connection unless it has QoS 0.
    pub fn handle_publish(&mut self, packet_id: Option<u16>, message: Message) {
        self.counts.received += 1;
        if self.overflows(packet_id) {
            self.counts.skipped += u64::from(packet_id.is_none());
            return;
        }
        self.held_bytes += size_bytes(&message);
        self.held.push_back(Held {
            packet_id,
            message,
            is_stored: false,
        });
    }

    /// A message came that the bridge has forwarded itself: it is only acknowledged.
    pub fn handle_echo(&mut self, packet_id: Option<u16>) {
        if self.overflows(packet_id) {
            return;
        }
        let message = Message::default();
        self.held_bytes += size_bytes(&message);
        self.held.push_back(Held {
            packet_id,
            message,
            is_stored: true,
        });
    }

    /// A message came that can never be stored: it is counted and acknowledged.
    pub fn handle_unusable(&mut self, packet_id: Option<u16>) {
        self.counts.received += 1;
        self.counts.skipped += 1;
        self.handle_echo(packet_id);
    }

    /// A message of a batch can never be stored. Its outcome acknowledges it.
    pub fn handle_skipped(&mut self) {
        self.counts.skipped += 1;
    }

    fn overflows(&mut self, packet_id: Option<u16>) -> bool {
        let is_full = !self.can_receive();
        self.has_overflowed |= is_full && packet_id.is_some();
        is_full || self.has_overflowed && packet_id.is_some()
    }

    /// Whether the log takes messages again, and only a new connection brings those it missed.
    #[must_use]
    pub fn needs_redelivery(&self) -> bool {
        self.has_overflowed
            && self.held.iter().all(|one| one.packet_id.is_none())
            && self.log_error.is_none()
    }

    /// The connection was of use, so the next pause is the shortest.
    pub fn handle_progress(&mut self) {
        self.backoff.reset();
    }

    /// What became of a batch: for each message why it was refused, if it was. Outcomes that are
    /// missing count as refused.
    pub fn handle_outcome(&mut self, now_ms: u64, number: u64, outcomes: &[Result<(), String>]) {
        let Some(on_its_way) = self.on_its_way.take_if(|it| it.number == number) else {
            return;
        };
        let stored = outcomes.iter().filter(|one| one.is_ok()).count();
        self.counts.stored += u64::try_from(stored).unwrap_or(u64::MAX);
        let reason = outcomes.iter().find_map(|one| one.as_ref().err().cloned());
        let is_short = outcomes.len() < on_its_way.places.len();
        self.log_error =
            reason.or_else(|| is_short.then(|| "no response to the append".to_owned()));
        self.retry_at_ms = (self.log_error.is_some()).then_some(now_ms + BRIDGE_RETRY_MS);
        for (place, outcome) in on_its_way.places.iter().zip(outcomes) {
            if let Some(held) = self.held.get_mut(*place) {
                held.is_stored = outcome.is_ok();
            }
        }
    }

    /// The batch on its way takes long, and this is why; [`Bridge::handle_outcome`] ends that.
    pub fn handle_delay(&mut self, reason: String) {
        if self.on_its_way.is_some() {
            self.log_error = Some(reason);
        }
    }

    /// The acknowledgement of [`Bridge::next_acknowledgement`] is on its way.
    pub fn handle_acknowledged(&mut self) {
        if self.held.front().is_some_and(|first| first.is_stored) {
            self.take_first();
            self.counts.acknowledged += 1;
        }
    }

    /// The connection has ended, or there was none. What it brought is forgotten. Returns whether
    /// this is the first failure in a row.
    pub fn handle_lost(&mut self, now_ms: u64, reason: String) -> bool {
        let was_steady = matches!(self.link, Link::Up { since_ms }
            if now_ms.saturating_sub(since_ms) >= BRIDGE_STEADY_MS);
        if self.setup.handle_lost(now_ms) || was_steady {
            self.backoff.reset();
        }
        let [first, longest] =
            [BRIDGE_PAUSE_MS_MIN, BRIDGE_PAUSE_MS_MAX].map(Duration::from_millis);
        let pause = self.backoff.fail(&mut self.random, first, longest);
        let pause_ms = u64::try_from(pause.as_millis()).unwrap_or(BRIDGE_PAUSE_MS_MAX);
        self.link = Link::Down {
            dial_at_ms: now_ms + pause_ms,
        };
        self.link_error = Some(reason);
        self.forget_held();
        self.backoff.failures() == 1
    }

    /// The next batch for the log, at most [`BRIDGE_BATCH_BYTES_MAX`] or one larger message; `None`
    /// while one is on its way or the pause after a refusal lasts.
    pub fn poll_batch(&mut self, now_ms: u64) -> Option<BridgeBatch> {
        if self.on_its_way.is_some() || self.retry_at_ms.is_some_and(|at| now_ms < at) {
            return None;
        }
        let mut places = Vec::new();
        let mut messages = Vec::new();
        let mut bytes = 0;
        for (place, held) in self.held.iter().enumerate().filter(|(_, it)| !it.is_stored) {
            bytes += size_bytes(&held.message);
            if bytes > BRIDGE_BATCH_BYTES_MAX && !messages.is_empty() {
                break;
            }
            places.push(place);
            messages.push(held.message.clone());
        }
        if messages.is_empty() {
            return None;
        }
        let number = self.next_number;
        self.next_number += 1;
        self.on_its_way = Some(OnItsWay { number, places });
        Some(BridgeBatch { number, messages })
    }

    /// The packet identifier that may be acknowledged next, in order of arrival; it stays until
    /// [`Bridge::handle_acknowledged`].
    pub fn next_acknowledgement(&mut self) -> Option<u16> {
        // Places of a batch count from the front: it stays until the outcome is known.
        if self
            .on_its_way
            .as_ref()
            .is_some_and(|it| !it.places.is_empty())
        {
            return None;
        }
        while self.held.front()?.packet_id.is_none() && self.held.front()?.is_stored {
            self.take_first();
        }
        let first = self.held.front().filter(|first| first.is_stored)?;
        first.packet_id
    }

    /// Time in ms at which something is due by itself: to dial, to subscribe or to append again.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        match self.link {
            Link::Down { dial_at_ms } => Some(dial_at_ms),
            Link::Dialling | Link::Up { .. } => {
                let waits = self.on_its_way.is_none() && self.held.iter().any(|it| !it.is_stored);
                let retry_at_ms = self.retry_at_ms.filter(|_| waits);
                retry_at_ms
                    .into_iter()
                    .chain(self.setup.poll_timeout())
                    .min()
            }
        }
    }

    /// Whether another packet may be read: what is held is bounded.
    #[must_use]
    pub fn can_receive(&self) -> bool {
        self.held.len() < BRIDGE_HELD_MAX && self.held_bytes < BRIDGE_HELD_BYTES_MAX
    }

    /// Where the bridge is.
    #[must_use]
    pub fn state(&self) -> BridgeState {
        match self.link {
            Link::Down { .. } => BridgeState::Waiting,
            Link::Up { .. } if self.log_error.is_some() => BridgeState::Paused,
            Link::Up { .. } if self.setup.is_settled() => BridgeState::Running,
            Link::Dialling | Link::Up { .. } => BridgeState::Connecting,
        }
    }

    /// What is wrong now; `None` when all is well.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.link_error.as_deref().or(self.log_error.as_deref())
    }

    /// Messages that are not acknowledged.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// What was counted.
    #[must_use]
    pub fn counts(&self) -> BridgeCounts {
        self.counts
    }

    fn take_first(&mut self) {
        if let Some(first) = self.held.pop_front() {
            self.held_bytes -= size_bytes(&first.message);
        }
    }

    fn forget_held(&mut self) {
        self.has_overflowed = false;
        self.held.clear();
        self.held_bytes = 0;
        self.log_error = None;
        if let Some(on_its_way) = &mut self.on_its_way {
            on_its_way.places.clear();
        }
    }
}

/// The keep-alive of a connection to a bridged broker. Any received byte shows that the broker is
/// alive: on a slow link a PINGRESP may queue behind one message for many periods.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    period_ms: u64,
    pinged_ms: u64,
    heard_ms: u64,
}

impl KeepAlive {
    /// For a connection that was accepted at `now_ms`.
    #[must_use]
    pub fn new(period_ms: u64, now_ms: u64) -> Self {
        Self {
            period_ms,
            pinged_ms: now_ms,
            heard_ms: now_ms,
        }
    }

    /// Bytes have arrived, or backpressure keeps the bridge from reading.
    pub fn handle_progress(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
    }

    /// Whether to send a PINGREQ now.
    pub fn poll_ping(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms >= self.pinged_ms + self.period_ms;
        if is_due {
            self.pinged_ms = now_ms;
        }
        is_due
    }

    /// Whether the broker has been silent for two periods.
    #[must_use]
    pub fn has_timed_out(&self, now_ms: u64) -> bool {
        now_ms >= self.heard_ms + 2 * self.period_ms
    }

    /// When the next ping or the timeout is due.
    #[must_use]
    pub fn poll_timeout(&self) -> u64 {
        self.pinged_ms.min(self.heard_ms + self.period_ms) + self.period_ms
    }
}

/// Bytes that a message holds, roughly.
fn size_bytes(message: &Message) -> usize {
    let properties = message.properties.as_deref().map_or(0, |one| {
        let texts = [&one.content_type, &one.response_topic]
            .into_iter()
            .flatten();
        let pairs = one
            .user_properties
            .iter()
            .flat_map(|(name, value)| [name, value]);
        let correlation = one.correlation_data.as_ref().map_or(0, |data| data.len());
        texts
            .chain(pairs)
            .map(|text| text.len() + 32)
            .sum::<usize>()
            + correlation
    });
    message.topic.len() + message.payload.len() + properties + 128
}

#[cfg(test)]
mod tests;
