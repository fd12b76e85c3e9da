//! What the tests of the MQTT cores share: a seeded random source, topics and filters.

/// SplitMix64, so that a seed replays.
pub struct Random(pub u64);

impl Random {
    /// A number in `0..bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 33).unwrap() % bound
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

/// Levels that sort on both sides of `/`, and that are prefixes of each other.
const LEVELS: [&str; 6] = ["a", "a!", "ab", "b", "", "$s"];

pub fn random_topic(random: &mut Random) -> String {
    let levels = (0..=random.below(3)).map(|_| LEVELS[random.below(LEVELS.len())]);
    let topic = levels.collect::<Vec<_>>().join("/");
    if topic.is_empty() {
        "a".to_owned()
    } else {
        topic
    }
}

pub fn random_filter(random: &mut Random) -> String {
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

/// The offset of an index into a simulated log.
pub fn offset(index: usize) -> i64 {
    i64::try_from(index).unwrap()
}
