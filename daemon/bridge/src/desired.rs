//! Asks the subscribers' index of desired state which records a bridge has to leave out.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use bridge::{Chunk, RecordId};
use daemon_node::shard::Shard;
use mirror_state::SourceKey;
use mqtt::session::Cursor;

use super::sources::name_of;

/// The records that later ones have replaced; `None` while that is not known. Each has its topic at
/// the broker, which begins with `prefix`.
pub(super) async fn replaced(
    shard: &Rc<Shard>,
    prefix: &str,
    records: Vec<(RecordId, Arc<str>)>,
) -> Option<BTreeSet<RecordId>> {
    let mut replaced = BTreeSet::new();
    if records.is_empty() {
        return Some(replaced);
    }
    let local = records.iter().map(|((key, offset), topic)| {
        let record = Cursor {
            name: name_of(*key),
            offset: *offset,
        };
        (topic.get(prefix.len()..).unwrap_or_default().into(), record)
    });
    let verdicts =
        daemon_mqtt_storage::state::desired::are_replaced(shard, local.collect()).await?;
    for ((record, _), is_replaced) in records.into_iter().zip(verdicts) {
        replaced.extend(is_replaced.then_some(record));
    }
    Some(replaced)
}

/// Removes the replaced values from a read. The caller must hold no memory for reads meanwhile,
/// because the index may wait for that.
pub(super) async fn keep_current(
    shard: &Rc<Shard>,
    prefix: &str,
    key: SourceKey,
    chunk: &mut Chunk,
) -> Result<(), String> {
    let is_of_rule = daemon_mqtt_storage::state::desired::ownership(shard);
    let mut values = Vec::new();
    for (message, _) in &mut chunk.messages {
        let local_topic = message.topic.get(prefix.len()..).unwrap_or_default();
        if message.is_desired {
            values.push(((key, message.offset), Arc::clone(&message.topic)));
        } else if message.is_retained && is_of_rule(local_topic) {
            // A client's message must not take the place of the desired value at the broker.
            message.is_retained = false;
        }
    }
    let replaced = replaced(shard, prefix, values).await;
    let replaced = replaced.ok_or("its desired values may be outdated, and are withheld")?;
    chunk
        .messages
        .retain(|(message, _)| !replaced.contains(&(key, message.offset)));
    Ok(())
}
