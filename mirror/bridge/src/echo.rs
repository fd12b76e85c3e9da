//! Recognises the messages that a bridge has forwarded when the broker sends them back.
//!
//! In MQTT 5 they carry an [`origin`], because No Local covers neither retained messages nor a
//! second bridge. MQTT 3.1.1 has no properties, so there [`Echoes`] remembers their hashes.

use std::collections::{BTreeMap, VecDeque};

use crc32c::{crc32c, crc32c_append};

use crate::limits::{BRIDGE_ECHO_MS, BRIDGE_ECHOES_MAX, BRIDGE_STORED_ECHOES_MAX};

/// The name of the user property.
pub const ORIGIN: &str = "sluice";

/// Its value. It covers the content, because a responder may copy the properties of a request.
#[must_use]
pub fn origin(client_id: &str, topic: &str, payload: &[u8]) -> String {
    let content = hash(topic, payload).to_be_bytes();
    format!(
        "{:08x}",
        crc32c_append(crc32c(client_id.as_bytes()), &content)
    )
}

/// Whether a user property has the form of an [`origin`].
#[must_use]
pub fn is_origin(name: &str, value: &str) -> bool {
    name == ORIGIN && value.len() == 8 && value.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn hash(topic: &str, payload: &[u8]) -> u64 {
    u64::from(crc32c(topic.as_bytes())) << 32 | u64::from(crc32c(payload))
}

/// Forwarded messages that the bridge's own subscriptions will bring back.
#[derive(Debug, Default)]
pub struct Echoes {
    /// Hash and time in ms of each that was sent, the oldest first.
    sent: VecDeque<(u64, u64)>,
    /// For each hash: its entries in `sent`, and how many of them have come back.
    counts: BTreeMap<u64, (usize, usize)>,
    /// The last time at which the connection was known to work.
    seen_ms: u64,
}

impl Echoes {
    /// Takes [`Echoes::awaited`] of an earlier start.
    #[must_use]
    pub fn restore(hashes: &[u64]) -> Self {
        let mut echoes = Self::default();
        for hash in hashes {
            echoes.add(0, *hash);
        }
        echoes
    }

    /// The hashes of the latest that have not come back.
    #[must_use]
    pub fn awaited(&self) -> Vec<u64> {
        let mut listed = BTreeMap::<u64, usize>::new();
        let hashes = self
            .sent
            .iter()
            .rev()
            .map(|(hash, _)| *hash)
            .filter(|hash| {
                let (sent, returned) = self.counts.get(hash).copied().unwrap_or_default();
                returned < sent
                    && *listed
                        .entry(*hash)
                        .and_modify(|count| *count += 1)
                        .or_default()
                        < sent - returned
            });
        hashes.take(BRIDGE_STORED_ECHOES_MAX).collect()
    }

    /// A session keeps echoes through an outage, so that time does not count.
    pub fn handle_connected(&mut self, now_ms: u64, session_present: bool) {
        if !session_present {
            *self = Self::default();
        }
        for (_, sent_ms) in &mut self.sent {
            *sent_ms += now_ms.saturating_sub(self.seen_ms);
        }
        self.seen_ms = now_ms;
    }

    /// Bytes have come from the broker.
    pub fn handle_progress(&mut self, now_ms: u64) {
        self.expire(now_ms, BRIDGE_ECHOES_MAX);
    }

    /// A message is sent to a topic that the bridge subscribes to.
    pub fn handle_sent(&mut self, now_ms: u64, topic: &str, payload: &[u8]) {
        self.add(now_ms, hash(topic, payload));
    }

    fn add(&mut self, now_ms: u64, hash: u64) {
        self.expire(now_ms, BRIDGE_ECHOES_MAX - 1);
        self.sent.push_back((hash, now_ms));
        self.counts.entry(hash).or_default().0 += 1;
    }

    /// Whether a message of the broker is an echo. Each sent message has one, which the broker may
    /// repeat as a duplicate.
    pub fn take(&mut self, now_ms: u64, topic: &str, payload: &[u8], is_duplicate: bool) -> bool {
        self.expire(now_ms, BRIDGE_ECHOES_MAX);
        if self.sent.is_empty() {
            return false;
        }
        let Some((sent, returned)) = self.counts.get_mut(&hash(topic, payload)) else {
            return false;
        };
        let is_awaited = returned < sent;
        *returned += usize::from(is_awaited);
        is_awaited || is_duplicate
    }

    fn expire(&mut self, now_ms: u64, count_max: usize) {
        self.seen_ms = now_ms;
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

#[cfg(test)]
mod tests {
    use super::{BRIDGE_ECHO_MS, BRIDGE_ECHOES_MAX, Echoes};

    #[test]
    fn each_sent_message_has_one_echo_for_a_bounded_time() {
        let mut echoes = Echoes::default();
        echoes.handle_sent(0, "a", b"1");
        echoes.handle_sent(10, "a", b"1");
        assert!(!echoes.take(20, "a", b"2", true) && !echoes.take(20, "b", b"1", true));
        assert!(echoes.take(20, "a", b"1", false));
        assert!(echoes.take(BRIDGE_ECHO_MS, "a", b"1", false));
        assert!(!echoes.take(BRIDGE_ECHO_MS, "a", b"1", false));
        assert!(echoes.take(BRIDGE_ECHO_MS, "a", b"1", true));
        for number in 0..2 * BRIDGE_ECHOES_MAX {
            echoes.handle_sent(BRIDGE_ECHO_MS, "a", &number.to_be_bytes());
        }
        assert_eq!(echoes.counts.len(), BRIDGE_ECHOES_MAX);
        assert!(!echoes.take(2 * BRIDGE_ECHO_MS, "a", b"1", false) && echoes.counts.is_empty());
    }

    #[test]
    fn an_echo_is_expected_across_an_outage_and_a_restart() {
        let mut echoes = Echoes::default();
        (0..2).for_each(|_| echoes.handle_sent(5, "a", b"1"));
        assert!(echoes.take(6, "a", b"1", false));
        for mut echoes in [Echoes::restore(&echoes.awaited()), echoes] {
            let later_ms = 100 * BRIDGE_ECHO_MS;
            echoes.handle_connected(later_ms, true);
            assert!(echoes.take(later_ms, "a", b"1", false));
            assert!(!echoes.take(later_ms, "a", b"1", false));
        }
    }
}
