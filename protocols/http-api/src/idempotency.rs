//! `Idempotency-Key`: a device's counter, stored as a watermark in the batch that it belongs to.

use std::cmp::Ordering;
use std::str::FromStr;

use kafka_lite::partitioner::partition_of;
use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record, TimestampType};
use sha2::{Digest, Sha256};

use crate::Refusal;
use crate::batches::Context;
use crate::limits::IDEMPOTENCY_KEY_BYTES_MAX;

/// `DEVICE:COUNTER`. Any other key is a device with counter 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// Who counts.
    pub device: String,
    /// From 0 to [`Watermark::OFFSET_MAX`].
    pub counter: i64,
}

impl FromStr for IdempotencyKey {
    type Err = Refusal;

    fn from_str(text: &str) -> Result<Self, Refusal> {
        // The IETF's draft puts the key in quotes, and most clients do not.
        let unquoted = text.strip_prefix('"').and_then(|one| one.strip_suffix('"'));
        let text = unquoted.unwrap_or(text);
        if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len()) {
            return Err(Refusal::malformed(format!(
                "Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} characters"
            )));
        }
        let counted = text.rsplit_once(':').and_then(|(device, digits)| {
            let counter = crate::query::number("", digits).ok()?;
            (counter <= Watermark::OFFSET_MAX).then_some((device, counter))
        });
        let (device, counter) = counted.unwrap_or((text, 1));
        Ok(Self {
            device: device.to_owned(),
            counter,
        })
    }
}

impl IdempotencyKey {
    /// A part counts as another device, with a name that no header can have. The name includes the
    /// settings that decide its records: a retry that is cut differently must not match it.
    pub(crate) fn of_part(&self, part: u32, context: &Context<'_>) -> Self {
        let (partitions, bytes_max) = (context.partition_count, context.batch_bytes_max);
        let device = format!("{}\n{part} {partitions} {bytes_max}", self.device);
        Self { device, ..*self }
    }

    /// The producer id of this device of a user. It is stored, so this must never change.
    #[must_use]
    pub fn producer_id(&self, user: &str) -> i64 {
        let hash = Sha256::new()
            .chain_update((user.len() as u64).to_be_bytes())
            .chain_update(user)
            .chain_update(&self.device)
            .finalize();
        let prefix = hash.first_chunk().copied().unwrap_or_default();
        Watermark::device_id(u64::from_be_bytes(prefix))
    }
}

/// What the leader of a partition does with a batch that has a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Append it, before another batch of this device is examined.
    Append,
    /// The device's last batch has this counter and is committed.
    Duplicate,
    /// That batch has this higher counter and is committed.
    Stale(i64),
    /// That batch is not committed yet, and may still be truncated: ask again.
    Pending,
}

/// Compares a counter with the device's watermark in the partition.
#[must_use]
pub fn admit(counter: i64, stored: Option<Watermark>, high_watermark: i64) -> Admission {
    let Some(stored) = stored else {
        return Admission::Append;
    };
    match counter.cmp(&stored.input_offset) {
        Ordering::Greater => Admission::Append,
        _ if stored.last_offset >= high_watermark => Admission::Pending,
        Ordering::Equal => Admission::Duplicate,
        Ordering::Less => Admission::Stale(stored.input_offset),
    }
}

/// Compares a request with the stored batch that has its counter.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// The device's producer id.
    pub producer_id: i64,
    /// The partition of both batches.
    pub partition: i32,
    /// Partitions that the topic has now.
    pub partition_count: i32,
    /// The client has set the timestamps, so they are part of its readings.
    pub has_own_timestamps: bool,
    /// The bounds of decompressing either batch.
    pub limits: DecompressLimits,
}

impl Comparison {
    /// Whether `stored` is known to have the records of `request`. After the topic has gained
    /// partitions, it may also have records whose keys now belong to another one.
    #[must_use]
    pub fn is_retry(&self, request: &[u8], stored: &[u8]) -> bool {
        self.compare(request, stored) == Some(true)
    }

    fn compare(&self, request: &[u8], stored: &[u8]) -> Option<bool> {
        let request = BatchView::new(request).ok()?;
        let (stored, _) = BatchView::split_first(stored).ok()??;
        if stored.header().producer_id != self.producer_id {
            return None;
        }
        let compares_time = self.has_own_timestamps
            && stored.header().timestamp_type() == TimestampType::CreateTime;
        let is_same = |new: &Record<'_>, old: &Record<'_>| {
            new.key == old.key
                && new.value == old.value
                && Iterator::eq(new.headers, old.headers)
                && (!compares_time || new.timestamp == old.timestamp)
        };
        let has_moved = |key: &[u8]| partition_of(key, self.partition_count) != self.partition;
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let mut records = request.records(&self.limits, &mut first).ok()?;
        let mut expected = records.next().transpose().ok()?;
        // Both are in the order of the body.
        for old in stored.records(&self.limits, &mut second).ok()? {
            let old = old.ok()?;
            if expected.is_some_and(|new| is_same(&new, &old)) {
                expected = records.next().transpose().ok()?;
            } else if !old.key.is_some_and(has_moved) {
                return Some(false);
            }
        }
        Some(expected.is_none())
    }
}
