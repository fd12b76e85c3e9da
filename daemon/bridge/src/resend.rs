//! Reads the site's current retained messages for a resend. The rules are in the crate `bridge`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bridge::limits::BRIDGE_CHUNK_BYTES;
use bridge::{Chunk, LogBounds, Message, RETRY_PARTITION};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_node::shard::Shard;
use daemon_node::site::exit::Permit;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::primitive::Uuid;
use kafka_lite::wall_clock::ClockTag;
use mirror_state::SourceKey;
use mqtt_mapping::record::StoredMessage;
use tracing::warn;

use super::reads::{self, Query, Selector};
use crate::limits::MQTT_FORWARD_READ_BYTES;

/// The key of a resend's cursor; `None` if the site has never retained a message.
pub(super) fn source_key(shard: &Shard) -> Option<SourceKey> {
    Some(SourceKey {
        topic_id: Uuid(shard.catalog().topic(MQTT_RETAINED_TOPIC)?.topic_id),
        partition: RETRY_PARTITION,
    })
}

/// That key, the bounds of the retained messages' log, and the end of a leader epoch in it.
pub(super) async fn find(
    shard: Rc<Shard>,
    epoch: i32,
) -> Result<Option<(SourceKey, LogBounds, i64)>, String> {
    let Some(key) = source_key(&shard) else {
        return Ok(None);
    };
    let asked = reads::ask(shard, key, Query::EndOfEpoch(epoch)).await;
    let (bounds, epoch_end, _) =
        asked.map_err(|reason| format!("failed to read topic {MQTT_RETAINED_TOPIC}: {reason}"))?;
    Ok(Some((key, bounds, epoch_end)))
}

/// The next retained messages that the bridge forwards and that nothing has replaced.
pub(super) async fn read(
    shard: &Rc<Shard>,
    permit: &Permit<'_>,
    bridge: &BridgeConfig,
    selector: &Selector,
    (key, offset): (SourceKey, i64),
) -> Result<Chunk, String> {
    if !daemon_mqtt_storage::state::retained::wait_until_loaded(shard).await {
        return Err("it is not loaded yet".to_owned());
    }
    let mut chunk = read_records(shard, permit, selector, (key, offset)).await?;
    let mut last_offsets = BTreeMap::new();
    for (message, _) in &chunk.messages {
        last_offsets.insert(Arc::clone(&message.topic), message.offset);
    }
    let (prefix_bytes, mut withheld) = (bridge.forward.selection.prefix.len(), 0_u64);
    let is_of_rule = daemon_mqtt_storage::state::desired::ownership(shard);
    for (message, defect) in std::mem::take(&mut chunk.messages) {
        if last_offsets.get(&message.topic) != Some(&message.offset) {
            continue;
        }
        let topic = message.topic.get(prefix_bytes..).unwrap_or_default();
        let current = daemon_mqtt_storage::state::retained::list_retained(shard, topic, "", 1)
            .await
            .pop();
        if current.is_none_or(|current| current.offset != message.offset) || is_of_rule(topic) {
            continue;
        }
        match permit.release_retained(topic, &message.payload) {
            Some(payload) => chunk
                .messages
                .push((Message { payload, ..message }, defect)),
            None => withheld += 1,
        }
    }
    if withheld > 0 {
        let bridge = &bridge.name;
        warn!(%bridge, withheld, "not resending retained messages that cannot be redacted");
    }
    Ok(chunk)
}

async fn read_records(
    shard: &Rc<Shard>,
    permit: &Permit<'_>,
    selector: &Selector,
    (key, offset): (SourceKey, i64),
) -> Result<Chunk, String> {
    let (budgets, read_bytes) = (shard.budgets(), MQTT_FORWARD_READ_BYTES as u64);
    let _memory = budgets.mqtt_reads.reserve(read_bytes).await;
    let _first_batch = budgets.reserve_first_batch(read_bytes, 2).await;
    // Each message has a redaction of its own, which `read` applies.
    let (bounds, pieces, _) = reads::records(shard, permit, key, offset).await?;
    let (mut found, mut bytes) = (Chunk::default(), 0);
    let end_offset = reads::visit(&pieces, offset.max(bounds.log_start_offset), |_, record| {
        if let Some(mut stored) = StoredMessage::read(record) {
            stored.message.retain = true;
            // The broker has stamped these records, but their batches do not say in which period.
            let stored_at = (ClockTag::UNKNOWN_PERIOD, record.timestamp);
            bytes += selector.add(
                &mut found,
                record.offset,
                (stored_at, None),
                stored,
                shard.expiry_clock(),
            );
        }
        bytes < BRIDGE_CHUNK_BYTES
    })?;
    // Loops and expired messages are counted where the log has them.
    Ok(Chunk {
        bounds,
        end_offset,
        messages: found.messages,
        ..Chunk::default()
    })
}
