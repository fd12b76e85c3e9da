//! Queries of the retained index from any shard, each of which takes a bounded time there.

use std::rc::Rc;
use std::sync::Arc;

use mqtt::retained::{Located, Missing, Page, PageLimits, Retained, Snapshot};
use node::shard::Shard;

use super::{index, place};
use crate::limits::{MQTT_RETAINED_FIRST_STEP, MQTT_RETAINED_PAGE_BYTES, MQTT_RETAINED_PER_STEP};
use crate::messages::{self, Deliverable};
use crate::{home, refusals};

/// The snapshot for new subscriptions, after the publishes that are in progress for their filters,
/// and for each filter whether it may match a message. `None` if nothing was ever retained.
pub(crate) async fn snapshot(
    shard: &Rc<Shard>,
    filters: Vec<Arc<str>>,
) -> Option<(Snapshot, Vec<bool>)> {
    let taken = shard.call_async(place(shard)?.shard, move |there| {
        let barrier = index(&there).core().barrier();
        async move {
            let index = index(&there);
            let term = home::term(&there);
            let is_over = || !home::is_loaded(&there) || home::term(&there) != term;
            for filter in &filters {
                let is_settled = || is_over() || index.core().is_settled(filter, barrier);
                index.finished.until(is_settled).await;
            }
            let mut core = index.core();
            let may_match = |filter: &Arc<str>| core.may_match(filter, MQTT_RETAINED_FIRST_STEP);
            let candidates: Vec<bool> = filters.iter().map(may_match).collect();
            (core.snapshot(), candidates)
        }
    });
    Some(taken.await)
}

/// One step of a search: the next missing messages of a filter, in the order of topics.
pub(super) async fn page(
    shard: &Rc<Shard>,
    filter: Arc<str>,
    missing: Missing,
    limits: PageLimits,
) -> Page {
    ask(shard, move |core| core.page(&filter, &missing, limits)).await
}

/// The retained message of a topic.
pub(super) async fn current(shard: &Rc<Shard>, topic: Arc<str>) -> Option<Located> {
    ask(shard, move |core| core.get(&topic)).await
}

/// The first `count` messages of a filter whose topics sort after `after`. Small ones come with
/// their content.
pub async fn list_retained(
    shard: &Rc<Shard>,
    filter: &str,
    after: &str,
    count: usize,
) -> Vec<Located> {
    let mut listed = Vec::new();
    // The next name in the order of the index, since no topic contains NUL.
    let mut next: Option<Arc<str>> = Some(format!("{after}\0").into());
    while let Some(from) = next.take().filter(|_| listed.len() < count) {
        let missing = Missing {
            from,
            end: i64::MAX,
        };
        let limits = PageLimits {
            visits: MQTT_RETAINED_PER_STEP,
            messages: count - listed.len(),
            bytes: MQTT_RETAINED_PAGE_BYTES,
        };
        let found = page(shard, filter.into(), missing, limits).await;
        listed.extend(found.messages);
        next = found.next;
    }
    listed
}

/// The message of an entry, or the topic's current one if compaction has removed it. `None` if the
/// topic was cleared meanwhile or cannot be read.
pub async fn read(shard: &Rc<Shard>, mut located: Located) -> Option<Arc<Deliverable>> {
    for is_current in [false, true] {
        if is_current {
            located = current(shard, Arc::clone(&located.topic)).await?;
        }
        if let Some(stored) = located.cached {
            return Some(Arc::new(Deliverable { stored, tail: None }));
        }
        if let Ok(Some(found)) = messages::read_one(shard, place(shard)?, located.offset).await {
            return Some(found);
        }
    }
    let topic = located.topic;
    refusals::RETAINED_UNSERVED.reached(format_args!("topic {topic:?}: failed to read it"));
    None
}

/// Queries the index within its shard's time slice for long work. Before the first retained
/// message, and until it is loaded, there is no index.
async fn ask<T: Default + Send + 'static>(
    shard: &Rc<Shard>,
    query: impl FnOnce(&Retained) -> T + Send + 'static,
) -> T {
    let Some(place) = place(shard) else {
        return T::default();
    };
    let answer = shard.call_async(place.shard, move |there| async move {
        there.yield_if_due().await;
        let index = index(&there);
        index.is_loaded.get().then(|| query(&index.core()))
    });
    answer.await.unwrap_or_default()
}
