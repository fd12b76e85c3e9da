//! Reads the local originals of records that a downlink has fetched with this gateway's origin
//! header, to find the replies among them. The rule is `mirror::downlink::Returned`'s.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use mirror::SourceKey;
use mirror::downlink::{Returned, fingerprints};
use node::controller;
use node::partition::Partition;
use node::shard::Shard;
use storage::join_parts;

use super::limits::MIRROR_STATE_READ_BYTES;

/// Offsets at the centre of the records that differ from their originals.
pub(super) async fn find(
    shard: &Rc<Shard>,
    records: BTreeMap<SourceKey, Vec<Returned>>,
) -> BTreeSet<i64> {
    let mut replies = BTreeSet::new();
    for (source, records) in records {
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&source.topic_id.0);
        let owner = topic.and_then(|topic| controller::place(shard, topic, source.partition));
        let Some(owner) = owner else { continue };
        let found = shard.call_with(owner, move |there, answer| {
            let there = Rc::clone(there);
            drop(monoio::spawn(async move {
                let partitions = there.state().partitions();
                let found = match partitions.get(source.topic_id, source.partition) {
                    Some(partition) => compare(&partition, &records).await,
                    None => Vec::new(),
                };
                answer.send(&there, found);
            }));
        });
        replies.extend(found.await);
    }
    replies
}

async fn compare(partition: &Partition, records: &[Returned]) -> Vec<i64> {
    let mut replies = Vec::new();
    let mut originals: BTreeMap<i64, u64> = BTreeMap::new();
    let end = records
        .last()
        .map_or(0, |last| last.offset.saturating_add(1));
    let end = end.min(partition.high_watermark());
    for record in records {
        let last_read = originals.keys().next_back();
        if last_read.is_none_or(|last| *last < record.offset) {
            let read = partition
                .log()
                .read(record.offset, end, MIRROR_STATE_READ_BYTES, true);
            originals = fingerprints(&join_parts(read.await.unwrap_or_default()));
        }
        let original = originals.get(&record.offset);
        if original.is_some_and(|original| *original != record.fingerprint) {
            replies.push(record.centre_offset);
        }
    }
    replies
}
