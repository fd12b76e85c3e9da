//! Pages of retained messages with their content, for one subscriber each.
//!
//! Pages follow the order of topics, which is not that of the log. So the messages that the index
//! lacks come from the cache of desired values, which is filled in passes over the log.

use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use daemon_node::shard::Shard;
use mqtt::limits::STREAMED_PAYLOAD_BYTES;
use mqtt::retained::{DesiredPage, DesiredValue, Located, Page, PageLimits, Retained, Snapshot};

use super::{index, index_shard, place, read, reader};
use crate::base::limits::{
    MQTT_RETAINED_AT_ONCE, MQTT_RETAINED_PAGE_BYTES, MQTT_RETAINED_PER_STEP,
    MQTT_RETAINED_REMOTE_PAGES,
};
use crate::base::partitions::name_of;
use crate::log::messages::{Deliverable, Tail};
use crate::state::desired::values::{self, Following, Source, TopicValue};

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
        let mut page = reader::page(&there, Arc::clone(&filter), from, snapshot, limits).await;
        read_contents(&there, filter, &mut page).await;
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
async fn read_contents(shard: &Rc<Shard>, filter: Arc<str>, page: &mut Page) {
    let wanted = values_in_log(shard, &page.messages);
    let following = page.next.clone().map(|from| Following {
        source: Source::Retained,
        filter,
        from,
    });
    let mut found = values::read(shard, wanted, following)
        .await
        .into_iter()
        .peekable();
    for located in &mut page.messages {
        if let Some(message) = found.next_if(|next| next.stored.message.topic == located.topic)
            && message.tail().is_none()
        {
            located.cached = Some(message.stored.clone());
        }
    }
}

/// One step of a search for the messages of a filter that a pass over the log has to read.
pub(crate) async fn uncached(shard: &Rc<Shard>, filter: Arc<str>, from: Arc<str>) -> DesiredPage {
    let search = move |core: &Retained| core.uncached(&filter, &from, MQTT_RETAINED_PER_STEP);
    let page = reader::ask(shard, search).await;
    DesiredPage {
        values: values_in_log(shard, &page.messages),
        next: page.next,
    }
}

/// The records of those messages that are neither in the index nor streamed.
fn values_in_log(shard: &Shard, messages: &[Located]) -> Vec<TopicValue> {
    let Some(partition) = place(shard).map(name_of) else {
        return Vec::new();
    };
    let is_wanted = |located: &&Located| {
        located.cached.is_none() && located.size_bytes <= STREAMED_PAYLOAD_BYTES
    };
    let value = |located: &Located| {
        let value = DesiredValue {
            partition,
            offset: located.offset,
            timestamp_ms: 0,
            size_bytes: u32::try_from(located.size_bytes).unwrap_or(u32::MAX),
        };
        (Arc::clone(&located.topic), value)
    };
    messages.iter().filter(is_wanted).map(value).collect()
}
