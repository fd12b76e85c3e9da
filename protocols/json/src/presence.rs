//! How often the records of a flow have a field, and which of its sources have lost it.
//!
//! A *source* is an MQTT topic or a record's key. Sources send different messages, so only one that
//! has always had the field can lose it.

use std::time::Duration;

use crate::limits::{LOST_SILENCE_MAX, NAMED_SOURCES_MAX, SOURCE_HITS_MIN, SOURCES_MAX};

/// The counts of one field on one shard.
#[derive(Clone, Debug)]
pub struct Presence {
    hit_count: u64,
    miss_count: u64,
    /// The misses after which a source has lost the field.
    lost_misses_min: u32,
    /// The first sources, sorted by their hashes.
    sources: Vec<Source>,
    lost: Vec<Lost>,
}

#[derive(Clone, Copy, Debug)]
struct Source {
    hash: u32,
    /// 0 for good once a hit has followed a miss.
    hit_count: u32,
    miss_count: u32,
}

#[derive(Clone, Debug)]
struct Lost {
    hash: u32,
    name: Box<str>,
    /// Its misses at the last summary, and the time of the first summary that had as many.
    summarized: (u32, Duration),
}

/// What a [`Presence`] has counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Records that had the field.
    pub hit_count: u64,
    /// Records that lacked it.
    pub miss_count: u64,
    /// A source that has lost it and still sends. Its name may be empty.
    pub lost_source: Option<String>,
    /// The misses of that source.
    pub lost_miss_count: u64,
}

impl Presence {
    /// For a field that a source has lost after this many misses.
    #[must_use]
    pub const fn new(lost_misses_min: u32) -> Self {
        Self {
            hit_count: 0,
            miss_count: 0,
            lost_misses_min,
            sources: Vec::new(),
            lost: Vec::new(),
        }
    }

    /// Counts a record of the source with this hash and name. Returns whether it is the first hit,
    /// or begins or ends a loss.
    pub fn count(&mut self, hash: u32, name: &str, is_hit: bool) -> bool {
        self.hit_count += u64::from(is_hit);
        self.miss_count += u64::from(!is_hit);
        let lost_misses_min = self.lost_misses_min;
        let has_lost =
            |it: &Source| it.hit_count >= SOURCE_HITS_MIN && it.miss_count >= lost_misses_min;
        let is_first_hit = is_hit && self.hit_count == 1;
        let Some(source) = self.follow(hash) else {
            return is_first_hit;
        };
        let had_lost = has_lost(source);
        match is_hit {
            true if source.miss_count > 0 => source.hit_count = 0,
            true => source.hit_count = source.hit_count.saturating_add(1),
            false => source.miss_count = source.miss_count.saturating_add(1),
        }
        match (had_lost, has_lost(source)) {
            (false, true) => self.add_lost(hash, name),
            (true, false) => self.lost.retain(|lost| lost.hash != hash),
            (false, false) | (true, true) => return is_first_hit,
        }
        true
    }

    /// The entry of a source, which is added if there is space.
    fn follow(&mut self, hash: u32) -> Option<&mut Source> {
        let found = self.sources.binary_search_by_key(&hash, |it| it.hash);
        let (Ok(index) | Err(index)) = found;
        if found.is_err() {
            let source = Source {
                hash,
                hit_count: 0,
                miss_count: 0,
            };
            (self.sources.len() < SOURCES_MAX).then(|| self.sources.insert(index, source))?;
        }
        self.sources.get_mut(index)
    }

    fn add_lost(&mut self, hash: u32, name: &str) {
        let is_named = self.lost.len() < NAMED_SOURCES_MAX;
        self.lost.push(Lost {
            hash,
            name: if is_named { name } else { "" }.into(),
            summarized: (0, Duration::ZERO),
        });
    }

    /// Whether a record has had the field; `None` before the first record.
    #[must_use]
    pub fn has_occurred(&self) -> Option<bool> {
        (self.hit_count + self.miss_count > 0).then_some(self.hit_count > 0)
    }

    /// The counts. Silence is measured between these calls, so that counting reads no clock.
    pub fn summarize(&mut self, now: Duration) -> Summary {
        for lost in &mut self.lost {
            let found = self.sources.binary_search_by_key(&lost.hash, |it| it.hash);
            if let Some(source) = found.ok().and_then(|index| self.sources.get(index))
                && source.miss_count != lost.summarized.0
            {
                lost.summarized = (source.miss_count, now);
            }
        }
        let lost = (self.lost.iter()).find(|lost| now < lost.summarized.1 + LOST_SILENCE_MAX);
        Summary {
            hit_count: self.hit_count,
            miss_count: self.miss_count,
            lost_source: lost.map(|lost| lost.name.to_string()),
            lost_miss_count: lost.map_or(0, |lost| lost.summarized.0.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Presence;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Returns how many of the records were reported as a change.
    fn send(presence: &mut Presence, source: u32, is_hit: bool, count: usize) -> usize {
        let changes = (0..count).map(|_| presence.count(source, &source.to_string(), is_hit));
        changes.map(usize::from).sum()
    }

    fn lost(presence: &mut Presence, now: Duration) -> Option<String> {
        presence.summarize(now).lost_source
    }

    #[test]
    fn only_a_source_that_has_always_had_the_field_can_lose_it() {
        for (runs, is_lost) in [
            (&[(true, 100), (false, 100)][..], true),
            (&[(true, 100), (false, 99)], false),
            (&[(true, 99), (false, 5000)], false),
            (&[(false, 1), (true, 500), (false, 5000)], false),
            (
                &[(true, 500), (false, 1), (true, 500), (false, 5000)],
                false,
            ),
            (&[(true, 100), (false, 100), (true, 1)], false),
        ] {
            let mut presence = Presence::new(100);
            for (is_hit, count) in runs {
                send(&mut presence, 7, *is_hit, *count);
                // Neither a device that keeps the field nor one that never had it matters.
                send(&mut presence, 8, true, 200);
                send(&mut presence, 6, false, 200);
            }
            let expected = is_lost.then(|| "7".to_owned());
            assert_eq!(lost(&mut presence, DAY), expected, "{runs:?}");
        }
    }

    #[test]
    fn a_loss_ends_with_a_hit_or_a_day_of_silence_of_its_own_source() {
        let mut presence = Presence::new(100);
        assert_eq!(send(&mut presence, 1, true, 100), 1);
        assert_eq!(send(&mut presence, 1, false, 300), 1);
        assert_eq!(presence.summarize(DAY).lost_miss_count, 300);
        assert_eq!(send(&mut presence, 2, true, 100), 0);
        send(&mut presence, 2, false, 100);
        assert_eq!(lost(&mut presence, 2 * DAY).as_deref(), Some("2"));
        assert_eq!(send(&mut presence, 2, true, 5), 1);
        assert_eq!(lost(&mut presence, 2 * DAY), None);
        send(&mut presence, 1, false, 1);
        assert_eq!(lost(&mut presence, 9 * DAY).as_deref(), Some("1"));
    }

    #[test]
    fn keys_that_never_repeat_take_bounded_memory() {
        let mut presence = Presence::new(100);
        send(&mut presence, 0, true, 100);
        for source in 1..5000 {
            send(&mut presence, source, source < 2500, 1);
        }
        assert_eq!(
            (presence.sources.len(), lost(&mut presence, DAY)),
            (1024, None)
        );
        send(&mut presence, 0, false, 100);
        assert!(lost(&mut presence, DAY).is_some());
    }
}
