//! Which messages a bridge forwards to its broker, and which of the broker's are only their echo.
//!
//! What it is not    their delivery: that is `mirror::bridge`.
//! Invariants        1. a message that came from a broker is never forwarded to it, so no loop
//!                      depends on recognising an echo.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use kafka_lite::wall_clock::ExpiryClock;

use crate::filter::matches;
use crate::limits::{BRIDGE_ECHO_MS, BRIDGE_ECHOES_MAX};
use crate::record::StoredMessage;

/// What a bridge forwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Filters over the local topics; empty if the bridge forwards nothing.
    pub filters: Vec<String>,
    /// Stands before each topic at the broker.
    pub prefix: String,
    /// The largest payload that the broker takes.
    pub payload_bytes_max: Option<u64>,
    /// The broker refuses the retain flag.
    pub clears_retain: bool,
}

/// What becomes of a stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selected {
    /// No filter matches it.
    Other,
    /// It came from this broker.
    Loop,
    /// Its message expiry has passed.
    Expired,
    /// It goes to this topic, unless there is a reason why it cannot.
    Forward(Arc<str>, Option<String>),
}

impl Selection {
    /// `own_clients` are the identifiers of the bridges that subscribe at the same broker.
    #[must_use]
    pub fn select(
        &self,
        stored: &StoredMessage,
        own_clients: &[String],
        clock: impl ExpiryClock,
    ) -> Selected {
        let (message, client_id) = (&stored.message, stored.client_id.as_deref());
        if !self.filters.iter().any(|one| matches(one, &message.topic)) {
            return Selected::Other;
        }
        if own_clients.iter().any(|own| Some(&**own) == client_id) {
            return Selected::Loop;
        }
        if stored.expiry_left(clock).is_err() {
            return Selected::Expired;
        }
        let bytes = message.payload.len() as u64;
        let refusal = (self.payload_bytes_max.filter(|most| bytes > *most)).map(|most| {
            format!("the payload has {bytes} bytes, above forward.message.max.bytes ({most})")
        });
        let topic = match self.prefix.is_empty() {
            true => Arc::clone(&message.topic),
            false => [&self.prefix, &*message.topic].concat().into(),
        };
        Selected::Forward(topic, refusal)
    }
}

/// Forwarded messages that the bridge's own subscriptions will bring back. MQTT 3.1.1 has no
/// No Local option, so they are recognised by a hash of topic and payload.
#[derive(Debug, Default)]
pub struct Echoes {
    /// Hash and time in ms of each that was sent, the oldest first.
    sent: VecDeque<(u64, u64)>,
    /// For each hash: its entries in `sent`, and how many of them have come back.
    counts: BTreeMap<u64, (usize, usize)>,
}

impl Echoes {
    /// A message is sent to a topic that the bridge subscribes to.
    pub fn handle_sent(&mut self, now_ms: u64, topic: &str, payload: &[u8]) {
        self.expire(now_ms, BRIDGE_ECHOES_MAX - 1);
        let hash = hash(topic, payload);
        self.sent.push_back((hash, now_ms));
        self.counts.entry(hash).or_default().0 += 1;
    }

    /// Whether a message of the broker is an echo. Each sent message has one.
    pub fn take(&mut self, now_ms: u64, topic: &str, payload: &[u8]) -> bool {
        self.expire(now_ms, BRIDGE_ECHOES_MAX);
        if self.sent.is_empty() {
            return false;
        }
        let counts = self.counts.get_mut(&hash(topic, payload));
        let awaited = counts.filter(|(sent, returned)| returned < sent);
        awaited.map(|(_, returned)| *returned += 1).is_some()
    }

    fn expire(&mut self, now_ms: u64, count_max: usize) {
        while let Some(&(hash, sent_ms)) = self.sent.front()
            && (self.sent.len() > count_max || now_ms >= sent_ms + BRIDGE_ECHO_MS)
        {
            self.sent.pop_front();
            if let Some((sent @ 2.., returned)) = self.counts.remove(&hash) {
                let counts = (sent - 1, returned.saturating_sub(1));
                self.counts.insert(hash, counts);
            }
        }
    }
}

fn hash(topic: &str, payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (topic, payload).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::{BRIDGE_ECHO_MS, BRIDGE_ECHOES_MAX, Echoes, Selected, Selection};
    use crate::message::{Message, MessageProperties};
    use crate::record::StoredMessage;

    #[test]
    fn a_message_is_forwarded_unless_it_came_from_there_or_has_expired() {
        let selection = Selection {
            filters: vec!["plant/#".to_owned()],
            prefix: "north/".to_owned(),
            payload_bytes_max: Some(3),
            clears_retain: false,
        };
        let select = |topic: &str, payload: &'static str, client_id: &str, expiry_seconds| {
            let properties = MessageProperties {
                expiry_seconds,
                ..MessageProperties::default()
            };
            let stored = StoredMessage {
                message: Message {
                    topic: topic.into(),
                    payload: payload.into(),
                    properties: properties.boxed(),
                    ..Message::default()
                },
                client_id: Some(client_id.into()),
                timestamp_ms: 1_795_000_000_000,
            };
            selection.select(&stored, &["bridge".to_owned()], 1_795_000_010_000)
        };
        let forward = Selected::Forward("north/plant/a".into(), None);
        assert_eq!(select("plant/a", "123", "sensor", Some(11)), forward);
        assert_eq!(select("plant/a", "1", "sensor", Some(9)), Selected::Expired);
        assert_eq!(select("plant/a", "1", "bridge", None), Selected::Loop);
        assert_eq!(select("office/a", "1", "sensor", None), Selected::Other);
        let large = select("plant/a", "1234", "sensor", None);
        assert!(matches!(large, Selected::Forward(_, Some(_))));
    }

    #[test]
    fn each_sent_message_has_one_echo_for_a_bounded_time() {
        let mut echoes = Echoes::default();
        echoes.handle_sent(0, "a", b"1");
        echoes.handle_sent(10, "a", b"1");
        assert!(!echoes.take(20, "a", b"2") && !echoes.take(20, "b", b"1"));
        assert!(echoes.take(20, "a", b"1"));
        assert!(echoes.take(BRIDGE_ECHO_MS, "a", b"1"));
        assert!(!echoes.take(BRIDGE_ECHO_MS, "a", b"1"));
        for number in 0..2 * BRIDGE_ECHOES_MAX {
            echoes.handle_sent(BRIDGE_ECHO_MS, "a", &number.to_be_bytes());
        }
        assert_eq!(echoes.counts.len(), BRIDGE_ECHOES_MAX);
        assert!(!echoes.take(2 * BRIDGE_ECHO_MS, "a", b"1") && echoes.counts.is_empty());
    }
}
