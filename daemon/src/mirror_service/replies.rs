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
use tracing::warn;

use super::MirrorService;
use super::limits::{MIRROR_ORIGINAL_READ_ATTEMPTS, MIRROR_STATE_READ_BYTES, MIRROR_STATE_RETRY};

/// Offsets of the records in the centre's topic `fetched` that are not copies of local ones.
pub(super) async fn find(
    shard: &Rc<Shard>,
    fetched: &str,
    records: BTreeMap<SourceKey, Vec<Returned>>,
) -> BTreeSet<i64> {
    let runners = shard.service::<MirrorService>().runners.borrow().clone();
    let mut replies = BTreeSet::new();
    for (source, records) in records {
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&source.topic_id.0);
        let name = topic.map(|topic| &*topic.name);
        let is_in_target = runners.iter().any(|runner| runner.sends_to(name, fetched));
        let owner = topic.and_then(|topic| controller::place(shard, topic, source.partition));
        let Some(owner) = owner else {
            replies.extend(compare(None, &records, is_in_target).await);
            continue;
        };
        let found = shard.call_with(owner, move |there, answer| {
            let there = Rc::clone(there);
            drop(monoio::spawn(async move {
                let partitions = there.state().partitions();
                let partition = partitions.get(source.topic_id, source.partition);
                let found = compare(partition.as_deref(), &records, is_in_target).await;
                answer.send(&there, found);
            }));
        });
        replies.extend(found.await);
    }
    replies
}

async fn compare(
    partition: Option<&Partition>,
    records: &[Returned],
    is_in_target: bool,
) -> Vec<i64> {
    let mut replies = Vec::new();
    let mut originals: BTreeMap<i64, u64> = BTreeMap::new();
    let mut readable = partition;
    let end = records
        .last()
        .map_or(0, |last| last.offset.saturating_add(1));
    for record in records {
        let last_read = originals.keys().next_back();
        if let Some(partition) = readable
            && last_read.is_none_or(|last| *last < record.offset)
        {
            match read_originals(partition, record.offset, end).await {
                Some(read) => originals = read,
                None => readable = None,
            }
        }
        if !record.is_copy(originals.get(&record.offset).copied(), is_in_target) {
            replies.push(record.centre_offset);
        }
    }
    replies
}

/// Fingerprints from `first` on, empty if that offset is not stored; `None` if reads keep failing.
async fn read_originals(partition: &Partition, first: i64, end: i64) -> Option<BTreeMap<i64, u64>> {
    for _ in 0..MIRROR_ORIGINAL_READ_ATTEMPTS {
        let (log, end) = (partition.log(), end.min(partition.high_watermark()));
        if partition.is_deleted() || !(log.log_start_offset()..end).contains(&first) {
            return Some(BTreeMap::new());
        }
        match log.read(first, end, MIRROR_STATE_READ_BYTES, true).await {
            Ok(parts) => return Some(fingerprints(&join_parts(parts))),
            Err(error) => warn!(?partition, %error, "failed to read a record for the downlink"),
        }
        monoio::time::sleep(MIRROR_STATE_RETRY).await;
    }
    None
}
