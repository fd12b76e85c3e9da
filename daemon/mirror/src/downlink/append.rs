//! Appends a batch of the downlink: whole, or in small parts if it has desired state.
//!
//! Invariant: no part is stored after one that has failed, because the last record is the cursor.

use std::rc::Rc;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_node::append::{Location, append_request, own_request};
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendRequest, Author};
use daemon_node_base::limits::JOINED_STATE_BATCH_BYTES;
use daemon_runtime::promise::promise;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::BatchHeader;
use mirror_downlink::split_batch;

use crate::base::sources::Source;
use crate::forward::reads::estimated_record_bytes;

/// The parts that were stored.
pub(super) enum Appended {
    /// With the offset after the last one.
    All(i64),
    /// Only the first few.
    Some,
    /// With the reason.
    None(ErrorCode),
}

/// A device reads a whole batch for each desired value that is not cached, so those are kept small.
pub(super) async fn parts_of(
    shard: &Shard,
    source: &Source,
    batch: Bytes,
) -> Result<Vec<Bytes>, String> {
    let topic = source.partition.topic();
    if !shard.settings().mqtt_publish_rules.retains(topic) {
        return Ok(vec![batch]);
    }
    let work_bytes = estimated_record_bytes(std::slice::from_ref(&batch));
    let split = move || split_batch(&batch, JOINED_STATE_BATCH_BYTES);
    shard.helper().compute(work_bytes, split).await
}

/// Appends all parts at once, so that they share a flush, and waits for every result.
pub(super) async fn append_parts(
    shard: &Rc<Shard>,
    source: &Source,
    parts: Vec<Bytes>,
) -> Appended {
    let location = Location::of(shard, &source.partition);
    let bytes = parts.iter().map(Bytes::len).sum();
    let urgency = source.partition.copy_cadence.next(shard, bytes);
    let sequence = Sequence::default();
    let mut results = Vec::with_capacity(parts.len());
    for part in parts {
        let count = BatchHeader::decode(&part).map_or(0, |header| i64::from(header.records_count));
        let request = AppendRequest {
            term: Some(source.leadership.term),
            // A majority, so that the outcome is unknown only when the leadership is over. The next
            // leader then finds the position in the records.
            acks_all: false,
            urgency,
            sequence: Some(sequence.clone()),
            ..own_request(shard, Author::Broker, part)
        };
        let (sequence, (fulfil, end)) = (sequence.clone(), promise());
        append_request(shard, location, request, move |result| {
            if result.is_err() {
                sequence.abort();
            }
            let end = result.map(|appended| appended.base_offset.saturating_add(count));
            fulfil.fulfil(end.map_err(|fault| fault.error));
        });
        results.push(end);
    }
    let (mut end_offset, mut first_error) = (None, None);
    for result in results {
        match result.await {
            Ok(end) => end_offset = Some(end),
            Err(code) => first_error = first_error.or(Some(code)),
        }
    }
    match (end_offset, first_error) {
        (Some(end), None) => Appended::All(end),
        (Some(_), Some(_)) => Appended::Some,
        (None, code) => Appended::None(code.unwrap_or(ErrorCode::InvalidRecord)),
    }
}
