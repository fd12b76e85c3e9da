//! The source log of the gateway.

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchProducer, BatchView, Compression, DecompressLimits,
    RecordHeader,
};
use mirror::Draft;
use mirror_state::progress::LaneKey;
use mirror_state::schemas::Binary;

use super::{Event, WALL_START_MS, World};

/// A read on its way through the compute thread.
pub(super) struct Build {
    lane: LaneKey,
    draft: Box<Draft>,
    pieces: Vec<Bytes>,
}

impl World {
    pub(super) fn begin_build(&mut self, lane: LaneKey, pieces: Vec<Bytes>) {
        let now = self.now();
        self.mirror
            .set_transformed(lane, self.transform_ms.is_some());
        if let Some(draft) = self.mirror.take_draft(&now, lane, &pieces, Binary::new()) {
            let build = Build {
                lane,
                draft,
                pieces,
            };
            let life = self.life;
            let build_ms = self.transform_ms.unwrap_or(self.now_ms % 4);
            self.later(build_ms, Event::Drafted { life, build });
        }
    }

    pub(super) fn finish_build(&mut self, mut build: Build) {
        let now = self.now();
        let result = build.draft.add(&build.pieces);
        (self.mirror).handle_drafted(&now, build.lane, build.draft, result);
    }

    /// The bytes that the mirror has read for each byte of the sources, in per cent.
    pub(crate) fn read_percent(&self) -> usize {
        let batches = self.sources.values().flat_map(|source| &source.batches);
        let stored_bytes = batches.map(|(_, _, bytes)| bytes.len()).sum();
        (100 * self.read_bytes).div_ceil(stored_bytes)
    }

    /// Timestamps of new records lie so far in the past.
    pub(crate) fn write_old(&mut self, back_ms: i64) {
        self.timestamp_back_ms = back_ms;
    }

    /// Appends a batch of `count` records to a partition of the gateway.
    pub(crate) fn append(&mut self, partition: i32, count: u64) {
        self.append_with(partition, count, &[], None);
    }

    /// As [`World::append`], with records that a gateway of the same name has sent here.
    pub(crate) fn append_from(&mut self, partition: i32, count: u64, incarnation: [u8; 8]) {
        let producer = BatchProducer {
            id: self.sources[&partition].end,
            epoch: 0,
            base_sequence: 0,
        };
        self.append_with_origin(partition, count, incarnation, Some(producer));
    }

    /// As [`World::append`], from this producer and with an origin header.
    pub(crate) fn append_with_origin(
        &mut self,
        partition: i32,
        count: u64,
        incarnation: [u8; 8],
        producer: Option<BatchProducer>,
    ) {
        let site = b"gateway";
        let mut origin = vec![1, u8::try_from(site.len()).expect("short")];
        origin.extend_from_slice(site);
        origin.extend_from_slice(&incarnation);
        // Topic id, partition and offset there.
        origin.extend_from_slice(&[3; 16 + 4 + 8]);
        let header = RecordHeader {
            key: b"_o",
            value: Some(&origin),
        };
        self.append_with(partition, count, &[header], producer);
    }

    /// Appends one record of this size that no codec makes smaller; returns its number.
    pub(crate) fn append_large(&mut self, partition: i32, bytes: usize) -> u64 {
        let number = self.next_value;
        self.next_value += 1;
        let mut value = number.to_be_bytes().to_vec();
        value.resize_with(bytes, || self.random.below(256).to_be_bytes()[7]);
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: self.sources[&partition].end,
            ..BatchOptions::default()
        });
        let timestamp = self.now().wall_ms;
        builder
            .append(timestamp, None, Some(&value), &[])
            .expect("it fits");
        self.store(partition, 1, builder);
        number
    }

    fn append_with(
        &mut self,
        partition: i32,
        count: u64,
        headers: &[RecordHeader<'_>],
        producer: Option<BatchProducer>,
    ) {
        let codec = Compression::ALL[usize::try_from(self.random.below(5)).expect("small")];
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: self.sources[&partition].end,
            compression: codec,
            producer,
            ..BatchOptions::default()
        });
        builder.set_clock_tag(self.clock.status.tag);
        let timestamp =
            WALL_START_MS + i64::try_from(self.now_ms).expect("short") - self.timestamp_back_ms;
        for _ in 0..count {
            let mut value = self.next_value.to_be_bytes().to_vec();
            self.next_value += 1;
            value.resize(
                usize::try_from(self.random.between(8, 300)).expect("small"),
                0x55,
            );
            let mut key = self.random.below(50).to_be_bytes().to_vec();
            if self.registries.is_used {
                key = self.key_with_schema(&key);
            }
            builder
                .append(timestamp, Some(&key), Some(&value), headers)
                .expect("room");
        }
        self.store(partition, count, builder);
    }

    fn store(&mut self, partition: i32, count: u64, builder: BatchBuilder) {
        let source = self.sources.get_mut(&partition).expect("a partition");
        let bytes: Bytes = builder.finish().expect("a batch").into();
        let end = source.end + i64::try_from(count).expect("few");
        source.log.append(bytes.clone());
        source.stored.batches.push((source.end, end, bytes.clone()));
        source.batches.push((source.end, end, bytes));
        source.end = end;
        self.tell_moved(partition);
    }

    /// Retention takes what stands before an offset.
    pub(crate) fn trim(&mut self, partition: i32, start: i64) {
        let source = self.sources.get_mut(&partition).expect("a partition");
        source.start = start.max(source.start);
        source.batches.retain(|(_, end, _)| *end > start);
        self.tell_moved(partition);
    }

    pub(super) fn tell_moved(&mut self, partition: i32) {
        let (start, end) = (self.sources[&partition].start, self.sources[&partition].end);
        let now = self.now();
        self.mirror
            .handle_source_moved(&now, Self::key(partition), start, end);
        self.carry_out();
    }

    pub(crate) fn start_appends(&mut self, count: u64) {
        self.appends_left = count;
        self.later(1, Event::Append);
    }

    pub(super) fn append_some(&mut self) {
        if self.appends_left == 0 {
            return;
        }
        self.appends_left -= 1;
        let partitions = u64::try_from(self.sources.len()).expect("few");
        let partition = i32::try_from(self.random.below(partitions)).expect("few");
        let count = self.random.between(1, self.append_records_max);
        self.append(partition, count);
        let pause = self.random.between(1, 60);
        self.later(pause, Event::Append);
    }

    pub(crate) fn value_at(&self, partition: i32, offset: i64) -> Option<u64> {
        let batches = &self.sources[&partition].batches;
        let (_, _, bytes) = batches
            .iter()
            .find(|(base, end, _)| (*base..*end).contains(&offset))?;
        let view = BatchView::new(bytes).expect("a batch");
        let mut scratch = Vec::new();
        let limits = DecompressLimits::default();
        let mut records = view.records(&limits, &mut scratch).expect("records");
        let record = records.find(|record| record.as_ref().expect("a record").offset == offset)?;
        let value = record.expect("a record").value.expect("a value");
        Some(u64::from_be_bytes(
            *value.first_chunk::<8>().expect("8 bytes"),
        ))
    }
}
