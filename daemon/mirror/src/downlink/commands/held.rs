//! `sluice mirror commands`: the owner's decision about held commands.
//!
//! Subscribers have passed these records, so delivering them appends them again.
//!
//! Invariant         the decision is stored before the first copy, so that a repeated request
//!                   delivers no command twice.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use admin_api::mirrors::{Decision, HeldPartition};
use bytes::Bytes;
use daemon_node::append::{Location, append_request, own_request};
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_node_base::append::Author;
use daemon_runtime::promise::promise;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, Record};
use mirror_downlink::repeats::Repeat;
use mirror_state::origin::{GAP_HEADER, REPEAT_HEADER};
use mqtt_mapping::commands::restore::{Entry, SPACE, entry_key, partition_of};
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use super::batch::{text, visit};
use super::{name_of, start_at, update_entry};
use crate::base::limits::MIRROR_LEADER_TIMEOUT;
use crate::base::source_key;
use crate::downlink::Downlinks;

/// The records of one read become one batch, which the topic must accept.
const READ_BYTES: usize = 16 << 10;

/// Whether a decision is being carried out on this shard.
#[derive(Default)]
pub(crate) struct Deciding(Cell<bool>);

#[derive(Clone, Serialize, Deserialize)]
struct Decide {
    key: LogKey,
    decision: Decision,
}

impl Call for Decide {
    const ID: u16 = 78;
    /// The number of commands.
    type Response = Result<u64, String>;
}

impl LeaderCall for Decide {
    const LEADER_TIMEOUT: Duration = MIRROR_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
    const IS_IDEMPOTENT: bool = false;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(self.key)
    }

    async fn handle(self, shard: &Rc<Shard>, led: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        if Downlinks::of(shard).deciding.0.replace(true) {
            return (
                Err("another decision is in progress".to_owned()),
                Vec::new(),
            );
        }
        let (fulfil, result) = promise();
        let shard = Rc::clone(shard);
        let partition = Rc::clone(led);
        // A task, so that it finishes even if the caller leaves.
        task::spawn(async move {
            let count = carry_out(&shard, &partition, self.decision).await;
            Downlinks::of(&shard).deciding.0.set(false);
            fulfil.fulfil(count);
        });
        (result.await, Vec::new())
    }
}

pub(super) fn serve(shard: &Shard) {
    serve_leader::<Decide>(shard);
}

/// The partitions with held commands, each with the name of its mirror.
pub(crate) fn all(shard: &Shard) -> Vec<(String, LogKey, HeldPartition)> {
    let catalog = shard.catalog();
    let held = |(key, value): (&str, &[u8])| {
        let name = partition_of(key)?;
        let entry = Entry::decode(Some(value));
        let held = HeldPartition {
            first_offset: entry.first_held()?,
            topic: catalog.topic_by_id(&name.topic_id)?.name.to_string(),
            partition: name.partition,
            commands: entry.held_count(),
        };
        let key = LogKey {
            topic_id: name.topic_id,
            partition: name.partition,
        };
        // In a topic that has become desired state, a delivered command would be the last value.
        let is_desired = shard.settings().mqtt_publish_rules.retains(&held.topic);
        (!is_desired).then_some((entry.mirror, key, held))
    };
    catalog.entries(SPACE).filter_map(held).collect()
}

/// Lists the held commands of a mirror, and carries out the decision if there is one.
///
/// # Errors
/// The partition at which it has failed, and why.
pub async fn decide(
    shard: &Rc<Shard>,
    mirror: &str,
    decision: Option<Decision>,
) -> Result<Vec<HeldPartition>, String> {
    let mut partitions = Vec::new();
    for (owner, key, mut held) in all(shard) {
        if owner != mirror {
            continue;
        }
        if let Some(decision) = decision {
            let called =
                daemon_node::call_leader(shard, Decide { key, decision }, Bytes::new()).await;
            let count = called.map_err(text).and_then(|(count, _)| count);
            held.commands = count.map_err(|reason| {
                format!(
                    "topic {} partition {}: {reason}",
                    held.topic, held.partition
                )
            })?;
        }
        partitions.push(held);
    }
    Ok(partitions)
}

async fn carry_out(
    shard: &Rc<Shard>,
    partition: &Partition,
    decision: Decision,
) -> Result<u64, String> {
    let key = source_key(partition);
    let entry = Entry::decode(shard.catalog().entry(SPACE, &entry_key(name_of(key))));
    let Some(first_offset) = entry.first_held() else {
        return Ok(0);
    };
    if decision == Decision::Deliver && entry.is_growing() {
        return Err("the downlink is still copying old commands; try again later".to_owned());
    }
    let decided = entry.clone();
    // Without a running downlink, the copies would count as part of a restored backup.
    let start = start_at(shard, partition.high_watermark(), true);
    let change = move |entry: &mut Entry| {
        entry.lineage.handle_start(&start);
        entry.release(&decided);
    };
    update_entry(shard, key, change).await?;
    if decision == Decision::Discard {
        return Ok(entry.held_count());
    }
    let end = partition.last_stable_offset();
    let mut next = first_offset.max(partition.first_offset());
    let mut count = 0;
    while next < end {
        let copied = copy_held(shard, partition, &entry, next..end).await;
        let (copied_end, copied_count) = copied.map_err(|reason| {
            format!("the commands from offset {next} on may not have been delivered: {reason}")
        })?;
        next = copied_end;
        count += copied_count;
    }
    Ok(count)
}

/// Appends the held commands of one read again. Returns the end of that read, and their number.
async fn copy_held(
    shard: &Rc<Shard>,
    partition: &Partition,
    entry: &Entry,
    offsets: std::ops::Range<i64>,
) -> Result<(i64, u64), String> {
    let pieces = partition.read_stable(offsets.clone(), READ_BYTES).await;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let mut count = 0;
    let end = visit(&pieces.map_err(text)?, &mut |record| {
        if !offsets.contains(&record.offset) || !entry.is_held(record.offset, is_marked(record)) {
            return Ok(());
        }
        count += 1;
        let mut headers = Vec::from_iter(record.headers);
        headers.retain(|header| header.key != REPEAT_HEADER && header.key != GAP_HEADER);
        // The downlink must not take the copy for its position.
        if let Some(origin) = headers.last_mut() {
            origin.value = Some(b"held");
        }
        builder
            .append(record.timestamp, record.key, record.value, &headers)
            .map_err(text)
    })?;
    if count > 0 {
        let request = own_request(shard, Author::Broker, builder.finish().map_err(text)?);
        let (fulfil, result) = promise();
        let location = Location::of(shard, partition);
        append_request(shard, location, request, |result| fulfil.fulfil(result));
        result.await.map_err(|fault| fault.error.name())?;
    }
    Ok((end.unwrap_or(offsets.end), count))
}

fn is_marked(record: &Record<'_>) -> bool {
    let mut headers = record.headers;
    let possible = Some(Repeat::Possible.header_value());
    headers.any(|header| header.key == REPEAT_HEADER && header.value == possible)
}
