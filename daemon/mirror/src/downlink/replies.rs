//! Reads the local originals of records that a downlink has fetched with this gateway's origin
//! header, to find the replies among them. The rule is `mirror_downlink::Returned`'s.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use mirror_downlink::{Returned, fingerprints};
use mirror_state::SourceKey;
use mirror_state::schemas::Ids;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;
use tracing::warn;

use crate::base::limits::{
    MIRROR_CALL_TIMEOUT, MIRROR_ORIGINAL_LEADER_TIMEOUT, MIRROR_ORIGINAL_READ_ATTEMPTS,
    MIRROR_STATE_READ_BYTES, MIRROR_STATE_RETRY,
};
use crate::forward::Forwarders;

/// Offsets of the records in the centre's topic `fetched` that are not copies of local ones.
pub(crate) async fn find(
    shard: &Rc<Shard>,
    fetched: &str,
    records: BTreeMap<SourceKey, Vec<Returned>>,
) -> BTreeSet<i64> {
    let runners = Forwarders::of(shard).runners.borrow().clone();
    let mut replies = BTreeSet::new();
    for (source, records) in records {
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&source.topic_id.0);
        let name = topic.map(|topic| &*topic.name);
        let is_in_target = runners.iter().any(|runner| runner.sends_to(name, fetched));
        let call = Compare {
            source: (source.topic_id.0, source.partition),
            records,
            is_in_target,
        };
        replies.extend(
            match daemon_node::call_leader(shard, call.clone(), Bytes::new()).await {
                Ok((found, _)) => found,
                // Without a leader the originals count as no longer stored.
                Err(_) => compare(shard, None, &call.records, is_in_target).await,
            },
        );
    }
    replies
}

/// Asks the leader of a partition which of these records are not copies of its own.
#[derive(Clone, Serialize, Deserialize)]
struct Compare {
    source: ([u8; 16], i32),
    records: Vec<Returned>,
    is_in_target: bool,
}

impl Call for Compare {
    const ID: u16 = 64;
    type Response = Vec<i64>;
}

/// A follower may not have the originals yet.
impl LeaderCall for Compare {
    const LEADER_TIMEOUT: Duration = MIRROR_ORIGINAL_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = MIRROR_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        let (topic_id, partition) = self.source;
        Some(LogKey {
            topic_id,
            partition,
        })
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        _: Bytes,
    ) -> Answered<Self> {
        let replies = compare(shard, Some(partition), &self.records, self.is_in_target);
        (replies.await, Vec::new())
    }
}

pub(crate) fn serve(shard: &Shard) {
    serve_leader::<Compare>(shard);
}

async fn compare(
    shard: &Rc<Shard>,
    partition: Option<&Partition>,
    records: &[Returned],
    is_in_target: bool,
) -> Vec<i64> {
    let mut replies = Vec::new();
    let mut originals: Originals = BTreeMap::new();
    let mut readable = partition;
    let end = records
        .last()
        .map_or(0, |last| last.offset.saturating_add(1));
    for record in records {
        let last_read = originals.keys().next_back();
        if let Some(partition) = readable
            && last_read.is_none_or(|last| *last < record.offset)
        {
            match read_originals(shard, partition, record.offset, end).await {
                Some(read) => originals = read,
                None => readable = None,
            }
        }
        let forms = originals.get(&record.offset);
        let original = forms.and_then(|forms| {
            forms
                .iter()
                .find(|one| **one == record.fingerprint)
                .or_else(|| forms.first())
        });
        if !record.is_copy(original.copied(), is_in_target) {
            replies.push(record.centre_offset);
        }
    }
    replies
}

/// By offset, the fingerprints of a record as it is stored and as each mirror has translated it.
type Originals = BTreeMap<i64, Vec<u64>>;

fn all_forms(pieces: &[Bytes], translations: &[Ids]) -> Originals {
    let mut originals = Originals::new();
    for ids in [&Ids::new()].into_iter().chain(translations) {
        for (offset, fingerprint) in fingerprints(pieces, ids) {
            originals.entry(offset).or_default().push(fingerprint);
        }
    }
    originals
}

/// Fingerprints from `first` on, empty if that offset is not stored; `None` if reads keep failing.
async fn read_originals(
    shard: &Rc<Shard>,
    partition: &Partition,
    first: i64,
    end: i64,
) -> Option<Originals> {
    for _ in 0..MIRROR_ORIGINAL_READ_ATTEMPTS {
        let end = end.min(partition.high_watermark());
        if partition.is_deleted() || !(partition.first_offset()..end).contains(&first) {
            return Some(BTreeMap::new());
        }
        let downloading = partition.wait_for_download(first..first + 1, MIRROR_STATE_RETRY);
        // Once and briefly, because the downlink of another topic waits.
        downloading.await.ok()?;
        match partition
            .read(
                first..end,
                Isolation::ReadUncommitted,
                MIRROR_STATE_READ_BYTES,
            )
            .await
        {
            Ok(pieces) => {
                if let Some(translations) =
                    crate::forward::schemas::translations(shard, partition.topic(), &pieces).await
                {
                    return Some(all_forms(&pieces, &translations));
                }
            }
            Err(error) => warn!(?partition, %error, "failed to read a record for the downlink"),
        }
        task::sleep(MIRROR_STATE_RETRY).await;
    }
    None
}
