//! Pages of retained messages with their content, for one subscriber each.
//!
//! The index's shard also reads the payloads that it does not cache, in the order of the log. So a
//! page takes one round trip between shards, and neighbours in the log share a read.

use std::rc::Rc;
use std::sync::Arc;

use kafka_lite::order::StableSort as _;
use mqtt::limits::STREAMED_PAYLOAD_BYTES;
use mqtt::retained::{Located, Page, PageLimits, Snapshot};
use node::limits::MQTT_FETCH_BYTES;
use node::shard::Shard;
use runtime::memory_budget::Reservation;

use super::{index, index_shard, place, read, reader};
use crate::base::limits::{
    MQTT_RETAINED_AT_ONCE, MQTT_RETAINED_BATCH_BYTES, MQTT_RETAINED_PAGE_BYTES,
    MQTT_RETAINED_PER_STEP, MQTT_RETAINED_REMOTE_PAGES,
};
use crate::base::partitions::PartitionRef;
use crate::log::messages::{self, Deliverable, Tail};

/// A [`Page`] with the content of its messages.
pub struct LoadedPage {
    /// The retained messages.
    pub messages: Vec<Arc<Deliverable>>,
    /// Where the next page continues; `None` after the last one.
    pub next: Option<Arc<str>>,
    _permit: Reservation,
}

/// One step of a search: up to `count` missing messages of a filter, in the order of topics.
pub async fn load_page(
    shard: &Rc<Shard>,
    filter: Arc<str>,
    from: Arc<str>,
    snapshot: Option<Arc<Snapshot>>,
    count: usize,
) -> LoadedPage {
    let owner = place(shard).map_or_else(|| shard.id(), index_shard);
    let page_count = if owner == shard.id() {
        1
    } else {
        MQTT_RETAINED_REMOTE_PAGES
    };
    let permit = index(shard).pages.reserve(page_count as u64).await;
    let limits = PageLimits {
        visits: MQTT_RETAINED_PER_STEP,
        messages: count.min(page_count * MQTT_RETAINED_AT_ONCE),
        bytes: page_count * MQTT_RETAINED_PAGE_BYTES,
    };
    let found = shard.call_async(owner, move |there| async move {
        let mut page = reader::page(&there, filter, from, snapshot, limits).await;
        if let Some(place) = place(&there) {
            read_contents(&there, place, &mut page).await;
        }
        page
    });
    let page = found.await;
    let mut loaded = LoadedPage {
        messages: Vec::with_capacity(page.messages.len()),
        next: page.next,
        _permit: permit,
    };
    let mut read_bytes = 0;
    for located in page.messages {
        if read_bytes >= MQTT_RETAINED_PAGE_BYTES {
            loaded.next = Some(located.topic);
            break;
        }
        if let Some(stored) = located.cached {
            let bytes = stored.message.payload.len();
            // A value that waits for the disk has no offset.
            let in_log = place(shard)
                .filter(|_| located.offset >= 0)
                .map(|place| Tail {
                    place,
                    offset: located.offset,
                    bytes,
                });
            let message = Deliverable { stored, in_log };
            loaded.messages.push(Arc::new(message));
        } else if let Some(message) = read(shard, located).await {
            read_bytes += message.stored.content_bytes();
            read_bytes += message.tail().map_or(0, |tail| tail.bytes);
            loaded.messages.push(message);
            shard.yield_if_due().await;
        }
    }
    loaded
}

/// Leaves streamed payloads, replaced values and failures to [`read`] on the subscriber's shard.
async fn read_contents(shard: &Rc<Shard>, place: PartitionRef, page: &mut Page) {
    let mut unread = Vec::from_iter(page.messages.iter_mut().filter(|located| {
        located.cached.is_none() && located.size_bytes <= STREAMED_PAYLOAD_BYTES
    }));
    unread.stable_sort_by_key(|located| located.offset);
    let mut rest = unread.as_mut_slice();
    while let Some(from) = rest.first().map(|located| located.offset) {
        shard.yield_if_due().await;
        let Ok(found) = messages::read_all(shard, place, from, run_bytes(rest)).await else {
            return;
        };
        let count = rest.partition_point(|located| located.offset < found.end);
        let (covered, later) = rest.split_at_mut(count.max(1));
        for located in covered {
            if let [(_, message)] = found.range(located.offset..located.offset + 1)
                && message.tail().is_none()
            {
                located.cached = Some(message.stored.clone());
            }
        }
        rest = later;
    }
}

/// The size of a read for the first message, and for those that follow it directly in the log.
fn run_bytes(sorted: &[&mut Located]) -> usize {
    let mut runs = sorted.chunk_by(|earlier, later| earlier.offset + 1 == later.offset);
    let run = runs.next().unwrap_or_default();
    let bytes: usize = run.iter().map(|located| located.size_bytes).sum();
    bytes.clamp(MQTT_RETAINED_BATCH_BYTES, MQTT_FETCH_BYTES)
}
