//! The one exit of records: a mirror, bridge, upload or backup needs a [`Permit`] for each read.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
pub use fleet::OrderHold;
use kafka_lite::record_batch::DecompressLimits;
use runtime::task;
use thiserror::Error;
use tracing::warn;

use super::routes::{Destination, Routes, current};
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
    /// Internal topics. Each retained message in them needs [`Permit::allows_retained`].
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
    /// The stored batches as they may leave.
    ///
    /// # Errors
    /// As [`redact_early`].
    pub fn release(&self, stored: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        match self.content {
            Content::Topic(topic) => redact_early(self.shard, topic, stored),
            Content::State => Ok(stored),
        }
    }

    /// Whether the retained message of an MQTT topic may leave. A backup decides by the topic.
    pub fn allows_retained(&self, mqtt_topic: &str, payload: &[u8]) -> bool {
        let routes = current(self.shard);
        if *self.destination == Destination::RetainedBackup {
            return routes.admits_retained(mqtt_topic);
        }
        routes.admits_resend(self.destination, mqtt_topic, payload)
    }
}

/// Stable batches after [`redact_early`], for the transforms and the checks of a mirror.
///
/// # Errors
/// They cannot be read or redacted.
#[inline(never)]
pub fn read_redacted<'a>(
    shard: &'a Shard,
    partition: &'a Partition,
    offsets: Range<i64>,
    bytes_max: usize,
) -> impl Future<Output = Result<Vec<Bytes>, String>> {
    task::boxed(async move {
        let stored = partition.read_stable(offsets, bytes_max).await;
        let stored = stored.map_err(|error| error.to_string())?;
        redact_early(shard, partition.topic(), stored)
    })
}

/// Stored batches of a topic as they may be passed on: what a new gateway has stored before its
/// ordered redactions is redacted.
///
/// # Errors
/// Such a topic has a batch that cannot be read.
pub fn redact_early(
    shard: &Shard,
    topic: &str,
    mut pieces: Vec<Bytes>,
) -> Result<Vec<Bytes>, String> {
    let routes = readable_routes(shard).map_err(|hold| hold.to_string())?;
    let Some(mut redaction) = routes.early_redaction(topic) else {
        return Ok(pieces);
    };
    let limits = DecompressLimits {
        output_bytes_max: shard.budgets().plan.stored_decompressed_bytes_max(),
    };
    for piece in &mut pieces {
        let redacted = redaction.redact(piece, &limits);
        if let Some(batches) = redacted.map_err(|error| format!("failed to redact: {error}"))? {
            *piece = batches.into();
        }
    }
    if let Some(first_offset) = redaction.emptied_offsets.first() {
        let count = redaction.emptied_offsets.len();
        warn!(
            topic,
            first_offset,
            count,
            "records from before a redaction are not JSON; they are passed on with empty values"
        );
    }
    Ok(pieces)
}
