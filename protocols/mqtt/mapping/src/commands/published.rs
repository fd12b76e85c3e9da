//! Remembers under which topics the site's MQTT clients have published.
//!
//! A local producer's record that has such a client and topic in its headers has copied them from
//! a reading. The table has a fixed size, and all shards use it without a lock. It may forget a
//! pair until the client's next message.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU32, Ordering};

const BUCKETS: usize = 4096;
const SLOTS_PER_BUCKET: usize = 8;
const EMPTY: u32 = 0;

type Bucket = [AtomicU32; SLOTS_PER_BUCKET];

/// Fingerprints of pairs of a client id and a topic, in 128 KiB.
#[derive(Debug)]
pub struct PublishedTopics {
    buckets: Vec<Bucket>,
}

impl Default for PublishedTopics {
    fn default() -> Self {
        Self {
            buckets: (0..BUCKETS).map(|_| Bucket::default()).collect(),
        }
    }
}

impl PublishedTopics {
    /// Notes that a client has published under a topic.
    pub fn insert(&self, client_id: &[u8], topic: &str) {
        let (bucket, fingerprint) = self.locate(client_id, topic);
        let slot_with = |value| {
            let mut slots = bucket.iter();
            slots.find(|slot| slot.load(Ordering::Relaxed) == value)
        };
        if slot_with(fingerprint).is_some() {
            return;
        }
        let evicted = bucket.get(fingerprint as usize % SLOTS_PER_BUCKET);
        if let Some(slot) = slot_with(EMPTY).or(evicted) {
            slot.store(fingerprint, Ordering::Relaxed);
        }
    }

    pub(crate) fn contains(&self, client_id: &[u8], topic: &str) -> bool {
        let (bucket, fingerprint) = self.locate(client_id, topic);
        let mut slots = bucket.iter();
        slots.any(|slot| slot.load(Ordering::Relaxed) == fingerprint)
    }

    fn locate(&self, client_id: &[u8], topic: &str) -> (&[AtomicU32], u32) {
        let mut hasher = DefaultHasher::new();
        (client_id, topic).hash(&mut hasher);
        let [low, high, _, _, fingerprint @ ..] = hasher.finish().to_le_bytes();
        let index = usize::from(u16::from_le_bytes([low, high])) % BUCKETS;
        let bucket = self.buckets.get(index).map(Bucket::as_slice);
        let fingerprint = u32::from_le_bytes(fingerprint).max(EMPTY + 1);
        (bucket.unwrap_or_default(), fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::PublishedTopics;

    #[test]
    fn a_full_table_takes_new_pairs_and_invents_none() {
        let published = PublishedTopics::default();
        for number in 0..100_000 {
            let topic = format!("plant/{number}");
            assert!(!published.contains(b"sensor", &topic));
            published.insert(b"sensor", &topic);
            assert!(published.contains(b"sensor", &topic));
            assert!(!published.contains(b"other", &topic));
        }
    }
}
