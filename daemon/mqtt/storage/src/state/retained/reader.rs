//! Queries of the retained index from any shard, each of which takes a bounded time there.

use std::rc::Rc;
use std::sync::Arc;

use daemon_node::shard::Shard;
use mqtt::live::CutId;
use mqtt::retained::{Located, Page, PageLimits, Retained, Snapshot};
use mqtt_wire::filter_set::FilterSet;

use super::{index, index_shard, place};
use crate::base::limits::{
    MQTT_FILTERS_PER_TURN, MQTT_RETAINED_FIRST_STEP, MQTT_RETAINED_PAGE_BYTES,
    MQTT_RETAINED_PER_STEP,
};
use crate::base::{notices, refusals, stall};
use crate::log::messages::{self, Deliverable};

/// This shard has learned of a cut whose subscriber wants the retained messages of these filters.
pub fn open_cut(shard: &Shard, cut: CutId, filters: &Arc<FilterSet>) {
    if place(shard).is_some_and(|place| index_shard(place) == shard.id()) {
        index(shard).core().open_cut(cut, Arc::clone(filters));
    }
}

/// The retained state at such a cut, which the index keeps until this is dropped.
pub struct StateAtCut {
    /// The subscriber's shard.
    pub shard: Rc<Shard>,
    /// The cut of its subscription.
    pub cut: CutId,
}

impl StateAtCut {
    /// The snapshot, and for each filter whether it may match a message; `None` if nothing was ever
    /// retained. All shards must have confirmed their reports since the cut.
    pub async fn take(self, filters: Vec<Arc<str>>) -> Option<(Snapshot, Vec<bool>)> {
        let cut = self.cut;
        let taken =
            self.shard
                .call_async(index_shard(place(&self.shard)?), move |there| async move {
                    let index = index(&there);
                    let complete = |is_stalled| {
                        index
                            .finished
                            .until(move || index.core().is_complete(cut, is_stalled))
                    };
                    stall::unless_stalled(&there, complete(false)).await;
                    complete(true).await;
                    let snapshot = index.core().close_cut(cut)?;
                    let mut candidates = Vec::new();
                    for chunk in filters.chunks(MQTT_FILTERS_PER_TURN) {
                        if !candidates.is_empty() {
                            there.yield_if_due().await;
                        }
                        let may_match = |filter: &Arc<str>| {
                            snapshot.has_unindexed()
                                || index.core().may_match(filter, MQTT_RETAINED_FIRST_STEP)
                        };
                        candidates.extend(chunk.iter().map(may_match));
                    }
                    Some((snapshot, candidates))
                });
        taken.await
    }
}

impl Drop for StateAtCut {
    fn drop(&mut self) {
        let cut = self.cut;
        if let Some(place) = place(&self.shard) {
            self.shard.send(index_shard(place), move |there| {
                notices::follow(there);
                index(there).core().close_cut(cut);
            });
        }
    }
}

/// One step of a search: see [`Retained::page`].
pub(super) async fn page(
    shard: &Rc<Shard>,
    filter: Arc<str>,
    from: Arc<str>,
    snapshot: Option<Arc<Snapshot>>,
    limits: PageLimits,
) -> Page {
    ask(shard, move |core| {
        core.page(&filter, &from, snapshot.as_deref(), limits)
    })
    .await
}

/// The retained message of a topic.
pub async fn current(shard: &Rc<Shard>, topic: Arc<str>) -> Option<Located> {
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
        let limits = PageLimits {
            visits: MQTT_RETAINED_PER_STEP,
            messages: count - listed.len(),
            bytes: MQTT_RETAINED_PAGE_BYTES,
        };
        let found = page(shard, filter.into(), from, None, limits).await;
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
            return Some(Arc::new(Deliverable::from(stored)));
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
pub(super) async fn ask<T: Default + Send + 'static>(
    shard: &Rc<Shard>,
    query: impl FnOnce(&Retained) -> T + Send + 'static,
) -> T {
    let Some(place) = place(shard) else {
        return T::default();
    };
    let answer = shard.call_async(index_shard(place), move |there| async move {
        there.yield_if_due().await;
        let index = index(&there);
        index.is_loaded.get().then(|| query(&index.core()))
    });
    answer.await.unwrap_or_default()
}
