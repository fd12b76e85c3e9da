//! `Idempotency-Key`: a device's counter, stored as a watermark in the batch that it belongs to.

use std::cmp::Ordering;
use std::str::FromStr;

use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{BatchView, DecompressLimits};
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

/// Whether a batch with the counter of a stored one has other record keys. After a topic has gained
/// partitions, a retry may bring records whose former partition has never stored them.
/// False if that cannot be judged, as after compaction.
#[must_use]
pub fn has_other_keys(retry: &[u8], stored: &[u8], limits: &DecompressLimits) -> bool {
    let compare = || {
        let (retry, (stored, _)) = (
            BatchView::new(retry).ok()?,
            BatchView::split_first(stored).ok()??,
        );
        let header = stored.header();
        if header.producer_id != retry.header().producer_id
            || header.records_count <= header.last_offset_delta
        {
            return None;
        }
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let mut stored = stored
            .records(limits, &mut first)
            .ok()?
            .map_while(Result::ok);
        let mut retry = retry
            .records(limits, &mut second)
            .ok()?
            .map_while(Result::ok);
        // Both are in the order of the body.
        Some(!retry.all(|new| stored.any(|old| old.key == new.key)))
    };
    compare() == Some(true)
}
