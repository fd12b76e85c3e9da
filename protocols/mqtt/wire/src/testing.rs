//! What the model tests share: a seeded random source, and names for partitions and messages.

use crate::message::{Message, Qos};
use crate::record::StoredMessage;
use crate::session::PartitionName;

/// SplitMix64, so that a seed replays.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// A number in `0..bound`.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 33).unwrap() % bound
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

/// Levels that sort on both sides of `/`, and that are prefixes of each other.
const LEVELS: [&str; 6] = ["a", "a!", "ab", "b", "", "$s"];

pub(crate) fn random_topic(random: &mut Random) -> String {
    let levels = (0..=random.below(3)).map(|_| LEVELS[random.below(LEVELS.len())]);
    let topic = levels.collect::<Vec<_>>().join("/");
    if topic.is_empty() {
        "a".to_owned()
    } else {
        topic
    }
}

pub(crate) fn random_filter(random: &mut Random) -> String {
    let topic = random_topic(random);
    let mut levels: Vec<&str> = topic.split('/').collect();
    for level in levels.iter_mut().filter(|_| random.one_in(3)) {
        *level = "+";
    }
    if random.one_in(3) {
        levels.pop();
        levels.push("#");
    }
    levels.join("/")
}

pub(crate) fn partition(index: usize) -> PartitionName {
    PartitionName {
        topic_id: [1; 16],
        partition: i32::try_from(index).unwrap(),
    }
}

/// The offset of an index into a simulated log.
pub(crate) fn offset(index: usize) -> i64 {
    i64::try_from(index).unwrap()
}

/// A retained message that was published at time 0.
pub(crate) fn retained_message(topic: &str, payload: &str) -> StoredMessage {
    StoredMessage {
        provenance: crate::record::Provenance::Local,
        message: Message {
            topic: topic.into(),
            payload: payload.to_owned().into(),
            qos: Qos::AtLeastOnce,
            retain: true,
            properties: None,
        },
        client_id: Some("device".into()),
        timestamp_ms: 0,
    }
}
