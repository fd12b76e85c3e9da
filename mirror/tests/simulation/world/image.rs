//! Images of the gateway's disk, and gateways that start from them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::log::Log;
use super::{Event, World};

/// All that was ever written to a partition.
#[derive(Clone, Default)]
pub(super) struct Stored {
    /// Base offset, exclusive end, bytes.
    pub(super) batches: Vec<(i64, i64, Bytes)>,
    /// Each leader epoch and its first offset.
    pub(super) epochs: Vec<(u32, i64)>,
}

/// What the gateway has on its disk at one moment.
#[derive(Clone)]
pub(crate) struct Image {
    pub(crate) journal: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) epoch: u32,
    /// With their log starts.
    sources: BTreeMap<i32, (Stored, i64)>,
}

impl Image {
    /// Damage takes the batch of partition 0 that holds `offset`; returns its offsets.
    pub(crate) fn lose_batch(&mut self, offset: i64) -> std::ops::Range<i64> {
        let (stored, _) = self.sources.get_mut(&0).expect("a partition");
        let found = stored.batches.iter_mut().find(|(_, end, _)| offset < *end);
        let (base, end, bytes) = found.expect("a batch");
        *bytes = storage_segments::lost::placeholder(*base..*end, 1);
        *base..*end
    }
}

impl Stored {
    pub(super) fn end_of(&self, epoch: u32) -> Option<i64> {
        let later = self.epochs.iter().find(|(one, _)| *one > epoch);
        let end = self.batches.last().map_or(0, |(_, end, _)| *end);
        self.epochs.first().filter(|(first, _)| *first <= epoch)?;
        Some(later.map_or(end, |(_, start)| *start))
    }
}

impl World {
    pub(crate) fn back_up(&self) -> Image {
        let sources = self.sources.iter();
        let sources = sources.map(|(key, source)| (*key, (source.stored.clone(), source.start)));
        Image {
            journal: self.journal.clone(),
            epoch: self.epoch,
            sources: sources.collect(),
        }
    }

    /// The gateway starts again from an image.
    pub(crate) fn restore(&mut self, image: Image) {
        self.events
            .retain(|_, event| !matches!(event, Event::Written { .. }));
        (self.journal, self.epoch) = (image.journal, image.epoch);
        for (key, (stored, start)) in image.sources {
            let source = self.sources.get_mut(&key).expect("a partition");
            source.log = Log::new(self.life);
            for (_, _, bytes) in &stored.batches {
                source.log.append(bytes.clone());
            }
            source.batches.clone_from(&stored.batches);
            source.batches.retain(|(_, end, _)| *end > start);
            source.end = stored.batches.last().map_or(0, |(_, end, _)| *end);
            (source.stored, source.start) = (stored, start);
        }
        self.start_mirror();
    }

    /// Another gateway with the same settings that starts from an image. Its records differ from
    /// those of all gateways with another `number`, and it has a centre of its own.
    pub(crate) fn copy(&mut self, image: Image, number: u64) -> Self {
        let (seed, options) = (self.random.below(u64::MAX), self.options.clone());
        let partitions = i32::try_from(self.sources.len()).expect("few");
        let mut copy = Self::new(seed, partitions, self.weather, |own| *own = options);
        (copy.now_ms, copy.next_value) = (self.now_ms, number << 32);
        copy.append_records_max = self.append_records_max;
        copy.restore(image);
        copy
    }

    /// The link is down from now on for so long.
    pub(crate) fn go_offline(&mut self, time_ms: u64) {
        self.cut_all();
        self.link_down_until = self.now_ms + time_ms;
    }

    /// The values that the gateway has below `end` of a partition.
    pub(crate) fn values_below(&self, partition: i32, end: i64) -> BTreeSet<u64> {
        let offsets = self.sources[&partition].start..end;
        offsets
            .filter_map(|offset| self.value_at(partition, offset))
            .collect()
    }
}
