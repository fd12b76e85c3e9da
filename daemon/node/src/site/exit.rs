//! The one exit of records: a mirror, bridge, upload or backup needs a [`Permit`] for each read.
//! Mirrors and bridges also get the redactions that they must apply from here.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use daemon_runtime::task;
use fleet::OrderHold;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::DecompressLimits;
use routes::{Destination, ReadRedaction, Routes};
use storage_policy::losses::{LostFrom, Recipient, RecipientKind};
use thiserror::Error;
use transform::Redaction;

use super::routes::current;
use crate::losses;
use crate::partition::Partition;
use crate::shard::Shard;

/// Why records must not leave now.
#[derive(Debug, Error)]
pub enum Hold {
    /// The node's settings may be older than its orders.
    #[error(transparent)]
    Orders(OrderHold),
    /// Earlier redactions are unknown.
    #[error("records are held back, because the stored routes cannot be read: {0}")]
    UnreadableRoutes(String),
    /// The way by which the topic would expose something redacted.
    #[error("{0}")]
    Exposure(String),
}

/// What a destination reads.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    /// The records of this topic.
    Topic(&'a str),
    /// Internal topics. Each retained message in them needs a permission of its own.
    State,
}

/// Allows one read for a destination.
pub struct Permit<'a> {
    shard: &'a Shard,
    destination: &'a Destination,
    content: Content<'a>,
}

/// Checks the orders and the routes.
///
/// # Errors
/// Why the destination must not read this now.
pub fn admit<'a>(
    shard: &'a Shard,
    destination: &'a Destination,
    content: Content<'a>,
) -> Result<Permit<'a>, Hold> {
    if let Some(hold) = shard.process().site.order_gate.hold(destination) {
        return Err(Hold::Orders(hold));
    }
    let routes = readable_routes(shard)?;
    if let Content::Topic(topic) = content {
        routes.admit(destination, topic).map_err(Hold::Exposure)?;
    }
    Ok(Permit {
        shard,
        destination,
        content,
    })
}

fn readable_routes(shard: &Shard) -> Result<Arc<Routes>, Hold> {
    let routes = current(shard);
    match shard.site.routes.unreadable.borrow().clone() {
        Some(reason) => Err(Hold::UnreadableRoutes(reason)),
        None => Ok(routes),
    }
}

impl Permit<'_> {
    /// What must run on each value that this read sends.
    pub fn redaction(&self) -> ReadRedaction {
        match self.content {
            Content::Topic(topic) => {
                current(self.shard).read_redaction(Some(self.destination), topic)
            }
            Content::State => ReadRedaction::default(),
        }
    }

    /// Whether the retained message of an MQTT topic may be saved in the bucket.
    pub fn allows_backup(&self, mqtt_topic: &str) -> bool {
        current(self.shard).admits_retained(mqtt_topic)
    }

    /// The payload of a retained message as a bridge may send it; `None` if it must not leave.
    pub fn release_retained(&self, mqtt_topic: &str, stored: &Bytes) -> Option<Bytes> {
        let routes = current(self.shard);
        let mut redaction = routes.retained_redaction(self.destination, mqtt_topic);
        let payload = match redaction.redact(Some(mqtt_topic), stored) {
            Redaction::Unchanged => stored.clone(),
            Redaction::Replaced(payload) => payload.into(),
            Redaction::Dropped | Redaction::Rejected => return None,
        };
        (routes.admits_resend(self.destination, mqtt_topic, &payload)).then_some(payload)
    }
}

/// Changes with any redaction of the site. What was read before that must be read again.
pub fn redactions_id(shard: &Shard) -> u64 {
    shard.transforms().map_or(0, |transforms| {
        let all = transforms.transform_list(&shard.settings(), &shard.catalog());
        all.redactions_id()
    })
}

/// What a mirror applies to the stored records of a topic, before its own transforms.
pub fn mirror_redaction(shard: &Shard, mirror: &str, topic: &str) -> ReadRedaction {
    current(shard).read_redaction(Some(&Destination::Mirror(mirror.to_owned())), topic)
}

/// The batches that a mirror or a transform has read for `offsets`, as it may pass them on. The
/// records that a redaction rejects are left out, and are in the loss list until a read accepts
/// them.
///
/// # Errors
/// The routes are unknown, or a batch that needs a redaction cannot be read.
#[inline(never)]
pub fn release<'a>(
    shard: &'a Shard,
    reader: Recipient,
    (partition, offsets): (&'a Partition, Range<i64>),
    stored: Vec<Bytes>,
) -> impl Future<Output = Result<Vec<Bytes>, String>> {
    task::boxed(async move {
        let (routes, topic) = (readable_routes(shard), partition.topic());
        let is_mirror = reader.kind == RecipientKind::Mirror;
        let destination = is_mirror.then(|| Destination::Mirror(reader.name.clone()));
        let routes = routes.map_err(|hold| hold.to_string())?;
        let redaction = routes.read_redaction(destination.as_ref(), topic);
        let read_end = batch_headers(&stored).last().map(|last| last.next_offset());
        let offsets = offsets.start..offsets.end.min(read_end.unwrap_or(offsets.start));
        let (pieces, mut rejected_offsets) = redact(shard, redaction, stored).await?;
        rejected_offsets.retain(|offset| offsets.contains(offset));
        if let Some(shard) = partition.shard() {
            let source = LostFrom {
                key: partition.log().key(),
                topic: topic.to_string(),
            };
            losses::record_rejections(&shard, (source, reader), offsets, &rejected_offsets);
        }
        Ok(pieces)
    })
}

/// Stable batches as [`release`] would give them to a mirror, for its checks. Nothing is listed.
///
/// # Errors
/// They cannot be read or redacted.
#[inline(never)]
pub fn read_for_check<'a>(
    shard: &'a Shard,
    mirror: &'a str,
    (partition, offsets): (&'a Partition, Range<i64>),
    bytes_max: usize,
) -> impl Future<Output = Result<Vec<Bytes>, String>> {
    task::boxed(async move {
        let stored = partition.read_stable(offsets, bytes_max).await;
        let stored = stored.map_err(|error| error.to_string())?;
        let redaction = mirror_redaction(shard, mirror, partition.topic());
        Ok(redact(shard, redaction, stored).await?.0)
    })
}

/// Returns the redacted batches and the rejected offsets.
async fn redact(
    shard: &Shard,
    mut redaction: ReadRedaction,
    mut pieces: Vec<Bytes>,
) -> Result<(Vec<Bytes>, Vec<i64>), String> {
    if redaction.is_empty() {
        return Ok((pieces, Vec::new()));
    }
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.stored_decompressed_bytes_max(),
    };
    let sizes = batch_headers(&pieces).map(|header| header.estimated_record_bytes());
    let work_bytes = sizes.sum();
    let job = move || {
        let mut rejected_offsets = Vec::new();
        for piece in &mut pieces {
            match redaction.redact_batches(piece, &limits, &mut rejected_offsets) {
                Ok(Some(batches)) => *piece = batches.into(),
                Ok(None) => {}
                Err(error) => return Err(format!("failed to redact: {error}")),
            }
        }
        Ok((pieces, rejected_offsets))
    };
    shard.helper().compute(work_bytes, job).await
}
