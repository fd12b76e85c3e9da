//! Samples the backlogs of the subscribers that lag, for the verdict.
//!
//! The timer runs only while a subscriber has pending records.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_mqtt_storage::base::limits::MQTT_LAG_SAMPLE_INTERVAL;
use daemon_mqtt_storage::base::now_ms;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use health::mqtt::SlowSubscriber;
use mqtt::routing::{Lag, SubscriberId};

use super::router;

#[derive(Default)]
pub(super) struct Lagging {
    subscribers: RefCell<BTreeMap<SubscriberId, Lag>>,
    is_sampling: Cell<bool>,
}

/// Watches a subscriber that could not take its messages at once, until none are pending.
pub(crate) fn watch(shard: &Rc<Shard>, id: SubscriberId) {
    let lagging = &router(shard).lagging;
    lagging.subscribers.borrow_mut().entry(id).or_default();
    if !lagging.is_sampling.replace(true) {
        task::spawn(sample(Rc::clone(shard)));
    }
}

async fn sample(shard: Rc<Shard>) {
    let router = router(&shard);
    let subscribers = &router.lagging.subscribers;
    while !subscribers.borrow().is_empty() {
        task::sleep(MQTT_LAG_SAMPLE_INTERVAL).await;
        let now_ms = now_ms(&shard);
        subscribers.borrow_mut().retain(|id, lag| {
            let mut backlog = router.core.borrow().backlog(*id);
            let has_pending = !backlog.is_empty();
            backlog.retain(|(name, _)| !router.untimed.borrow().contains_key(&(*id, *name)));
            let name = router.subscriber(*id).and_then(|it| it.connected_name());
            lag.handle_sample(now_ms, if name.is_some() { &backlog } else { &[] });
            has_pending
        });
    }
    router.lagging.is_sampling.set(false);
}

/// The connected subscribers that keep falling behind.
pub(crate) fn slow_subscribers(shard: &Shard) -> Vec<SlowSubscriber> {
    let router = router(shard);
    let describe = |(id, lag): (&SubscriberId, &Lag)| {
        let behind_ms = now_ms(shard).saturating_sub(lag.behind_since_ms()?);
        Some(SlowSubscriber {
            name: router.subscriber(*id)?.connected_name()?.to_string(),
            behind_seconds: behind_ms.div_euclid(1000),
            backlog_count: lag.backlog_count(),
        })
    };
    let subscribers = router.lagging.subscribers.borrow();
    subscribers.iter().filter_map(describe).collect()
}
