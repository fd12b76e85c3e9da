//! Collects the records of one part of a request into one batch for each partition.

use std::collections::BTreeMap;

use kafka_lite::partitioner::partition_of;
use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BuildError, RecordHeader, set_producer,
};
use kafka_lite::wall_clock::ClockTag;

use crate::Refusal;
use crate::limits::{BATCHES_BYTES_MAX, RECORDS_MAX};
use crate::route::Write;

/// What the broker knows about a write.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// Partitions of the topic; at least 1.
    pub partition_count: i32,
    /// The topic's `max.message.bytes`.
    pub batch_bytes_max: usize,
    /// Selects the partition of records that nothing else places.
    pub connection_id: u64,
    /// The client's name; empty without a login.
    pub user: &'a str,
    /// The timestamp of records that have none, ms since 1970.
    pub now_ms: i64,
    /// The tag for batches with that timestamp.
    pub clock_tag: ClockTag,
}

/// The batches of one part.
#[derive(Debug, Default)]
pub struct Batches {
    /// By partition.
    pub batches: BTreeMap<i32, Vec<u8>>,
    /// For each record, in the order of the body: its partition and its index in that batch.
    pub records: Vec<(i32, i32)>,
    /// What the response to a v3 record repeats.
    pub echo: Echo,
    /// The producer id and the counter of an idempotency key.
    pub mark: Option<(i64, i64)>,
}

/// The timestamp of a v3 record, and type and size of its key and its value.
#[derive(Debug, Default)]
pub struct Echo {
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<(&'static str, usize)>,
    pub(crate) value: Option<(&'static str, usize)>,
}

/// A record of a body.
#[derive(Default)]
pub(crate) struct NewRecord<'a> {
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: &'a [RecordHeader<'a>],
    pub(crate) partition: Option<i32>,
    pub(crate) timestamp_ms: Option<i64>,
}

impl NewRecord<'_> {
    /// Its size at this index of a batch whose records have one timestamp.
    fn encoded_bytes(&self, index: i32) -> usize {
        let varint = |number: usize| (2 * number + 1).ilog2().div_euclid(7) as usize + 1;
        let sized = |bytes: Option<&[u8]>| bytes.map_or(1, |one| varint(one.len()) + one.len());
        let headers = self
            .headers
            .iter()
            .map(|one| sized(Some(one.key)) + sized(one.value));
        let counts = varint(index.unsigned_abs() as usize) + varint(self.headers.len());
        // The attributes and the timestamp's delta take a byte each.
        let body = 2 + counts + sized(self.key) + sized(self.value) + headers.sum::<usize>();
        varint(body) + body
    }
}

pub(crate) struct Collector<'a> {
    write: &'a Write,
    context: Context<'a>,
    builders: BTreeMap<i32, BatchBuilder>,
    records: Vec<(i32, i32)>,
    total_bytes: usize,
}

impl<'a> Collector<'a> {
    pub(crate) fn new(write: &'a Write, context: Context<'a>) -> Self {
        Self {
            write,
            context,
            builders: BTreeMap::new(),
            records: Vec::new(),
            total_bytes: 0,
        }
    }

    /// False if the record belongs to the next part. The first one always fits, or is an error.
    pub(crate) fn add(&mut self, record: &NewRecord<'_>) -> Result<bool, Refusal> {
        let (partition, bytes_max) = (self.partition(record)?, self.context.batch_bytes_max);
        let new = || BatchBuilder::new(BatchOptions::default());
        let empty = new();
        if empty.uncompressed_bytes() + record.encoded_bytes(0) > bytes_max {
            return Err(too_large(format!(
                "the record exceeds the topic's max.message.bytes of {bytes_max}"
            )));
        }
        let builder = self.builders.get(&partition).unwrap_or(&empty);
        let bytes = record.encoded_bytes(builder.records_count());
        let batch_bytes = builder.uncompressed_bytes() + bytes;
        let is_full =
            self.records.len() >= RECORDS_MAX || self.total_bytes + bytes > BATCHES_BYTES_MAX;
        if batch_bytes > bytes_max || is_full && !self.records.is_empty() {
            return Ok(false);
        }
        let builder = self.builders.entry(partition).or_insert_with(new);
        self.records.push((partition, builder.records_count()));
        // A record with its own timestamp is the only one of its request.
        if record.timestamp_ms.is_none() {
            builder.set_clock_tag(self.context.clock_tag);
        }
        let timestamp = record.timestamp_ms.unwrap_or(self.context.now_ms);
        (builder.append(timestamp, record.key, record.value, record.headers)).map_err(not_built)?;
        debug_assert_eq!(builder.uncompressed_bytes(), batch_bytes);
        self.total_bytes += bytes;
        Ok(true)
    }

    /// A retry with an idempotency key must find the same partition on any connection and node.
    fn partition(&self, record: &NewRecord<'_>) -> Result<i32, Refusal> {
        let count = self.context.partition_count;
        let device = self.write.idempotency_key.as_ref();
        let hashed = record
            .key
            .or_else(|| device.map(|key| key.device.as_bytes()));
        let partition = match (record.partition, self.write.partition, hashed) {
            (Some(own), Some(all), _) if own != all => {
                let message = format!("it names partition {own}, but the URL names {all}");
                return Err(Refusal::malformed(message));
            }
            (Some(partition), ..) | (_, Some(partition), _) => partition,
            (None, None, Some(hashed)) => partition_of(hashed, count),
            (None, None, None) => partition_of(&self.context.connection_id.to_be_bytes(), count),
        };
        match partition < count {
            true => Ok(partition),
            false => Err(Refusal::unknown_partition(partition, count)),
        }
    }

    pub(crate) fn finish(self, echo: Echo, part: u32, is_last: bool) -> Result<Batches, Refusal> {
        // The device's own counter means that the request is complete, however a retry is cut.
        let completes = is_last && (part == 0 || self.builders.len() == 1);
        let key = self.write.idempotency_key.as_ref();
        let mark = key.map(|key| {
            let user = self.context.user;
            let producer_id = match completes {
                true => key.producer_id(user),
                false => key.of_part(part, &self.context).producer_id(user),
            };
            (producer_id, key.counter)
        });
        let finish = |(partition, builder): (i32, BatchBuilder)| {
            let count = builder.records_count();
            let mut batch = builder.finish()?;
            if let Some((producer_id, counter)) = mark {
                set_producer(&mut batch, Watermark::fields(producer_id, counter, count))?;
            }
            Ok::<_, BuildError>((partition, batch))
        };
        let mut batches = BTreeMap::new();
        for finished in self.builders.into_iter().map(finish) {
            let (partition, batch) = finished.map_err(not_built)?;
            batches.insert(partition, batch);
        }
        Ok(Batches {
            batches,
            records: self.records,
            echo,
            mark,
        })
    }
}

fn too_large(message: String) -> Refusal {
    Refusal::new(413, message)
}

fn not_built(error: BuildError) -> Refusal {
    Refusal::new(413, error)
}
