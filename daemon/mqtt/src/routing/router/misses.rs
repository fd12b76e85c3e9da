//! Records in the loss list what persistent sessions miss.
//!
//! Sessions hold no records from deletion, and only the router knows which records were theirs. So
//! a miss is recorded when a read shows that offsets are gone, for offline sessions too.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::partitions::name_of;
use daemon_mqtt_storage::log::fetch::{end_offset, fetch, wait_until_retry};
use daemon_mqtt_storage::log::messages::Gone;
use daemon_mqtt_storage::log::rules::order::{Opening, openings};
use daemon_node::losses;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::limits::SESSION_LOSSES_PER_TURN;
use mqtt::routing::SubscriberId;
use mqtt::session::Cursor;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Qos;
use storage_policy::losses::{Cause, Certainty, Loss, LostFrom, Recipient, RecipientKind};
use storage_segments::log_key::LogKey;

use super::router;

/// Offsets that the session of this name has missed.
type Miss = (Arc<str>, (Certainty, Range<i64>));

/// What the reads of one partition have shown.
#[derive(Clone)]
pub(super) struct Observed {
    name: PartitionName,
    topic: String,
    log_start_offset: Cell<i64>,
    /// The lowest offset that was routed.
    routed_from: Cell<i64>,
    has_qos_0: Cell<bool>,
    has_higher_qos: Cell<bool>,
}

impl Observed {
    pub(super) fn new(shard: &Shard, name: PartitionName) -> Self {
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&name.topic_id);
        Self {
            name,
            topic: topic.map(|one| one.name.to_string()).unwrap_or_default(),
            log_start_offset: Cell::new(0),
            routed_from: Cell::new(i64::MAX),
            has_qos_0: Cell::new(false),
            has_higher_qos: Cell::new(false),
        }
    }

    pub(super) fn handle_routed(&self, offset: i64, qos: Qos) {
        self.routed_from.update(|lowest| lowest.min(offset));
        match qos == Qos::AtMostOnce {
            true => self.has_qos_0.set(true),
            false => self.has_higher_qos.set(true),
        }
    }

    /// A subscriber has begun to read the partition, perhaps below its start.
    pub(super) fn handle_attached(&self, shard: &Rc<Shard>, id: SubscriberId) {
        self.record(shard, id, &(0..self.log_start_offset.get()), Cause::Unknown);
    }

    pub(super) fn handle_gone(&self, shard: &Rc<Shard>, gone: &Range<i64>, cause: Cause) {
        let ids = router(shard).core.borrow().subscribers_of(self.name);
        let misses = ids.into_iter().flat_map(|id| self.misses(shard, id, gone));
        let mut misses = Vec::from_iter(misses).into_iter();
        for (session, part) in misses.by_ref().take(SESSION_LOSSES_PER_TURN) {
            self.list(shard, &session, part, cause);
        }
        if misses.as_slice().is_empty() {
            return;
        }
        // Each entry sorts the loss list, and thousands of them would delay the other clients.
        let (shard, observed) = (Rc::clone(shard), self.clone());
        task::spawn(async move {
            while !misses.as_slice().is_empty() {
                shard.yield_now().await;
                for (session, part) in misses.by_ref().take(SESSION_LOSSES_PER_TURN) {
                    observed.list(&shard, &session, part, cause);
                }
            }
        });
    }

    /// `None` if the matches were all of QoS 0, which no session is owed.
    fn certainty_of(&self, matched: &Range<i64>) -> Option<Certainty> {
        match (self.has_qos_0.get(), self.has_higher_qos.get()) {
            _ if matched.start < self.routed_from.get() => Some(Certainty::Possible),
            (_, false) => None,
            (true, true) => Some(Certainty::Possible),
            (false, true) => Some(Certainty::Lost),
        }
    }

    fn record(&self, shard: &Rc<Shard>, id: SubscriberId, gone: &Range<i64>, cause: Cause) {
        for (session, part) in self.misses(shard, id, gone) {
            self.list(shard, &session, part, cause);
        }
    }

    fn misses(&self, shard: &Shard, id: SubscriberId, gone: &Range<i64>) -> Vec<Miss> {
        let (router, name) = (router(shard), self.name);
        let missed = router.core.borrow().missed(id, name, gone);
        let mut returned = router
            .subscriber(id)
            .map(|one| one.returned(name))
            .unwrap_or_default();
        returned.retain(|offset| gone.contains(offset));
        let missed = missed.filter(|one| {
            !one.matched.is_empty() || !one.unscanned.is_empty() || !returned.is_empty()
        });
        let Some(missed) = missed else {
            return Vec::new();
        };
        let session = match router.subscriber(id) {
            Some(online) => online.persistent_name(),
            None => router.offline.client_id(id),
        };
        let Some(session) = session else {
            return Vec::new();
        };
        let matched = missed.matched.into_iter();
        let matched = matched.filter_map(|one| Some((self.certainty_of(&one)?, one)));
        let possible = returned
            .into_iter()
            .map(|offset| offset..offset + 1)
            .chain([missed.unscanned]);
        let parts = matched.chain(possible.map(|one| (Certainty::Possible, one)));
        let parts = parts.filter(|(_, offsets)| !offsets.is_empty());
        parts.map(|part| (Arc::clone(&session), part)).collect()
    }

    fn list(
        &self,
        shard: &Rc<Shard>,
        session: &str,
        (certainty, offsets): (Certainty, Range<i64>),
        cause: Cause,
    ) {
        let source = LostFrom {
            key: LogKey {
                topic_id: self.name.topic_id,
                partition: self.name.partition,
            },
            topic: self.topic.clone(),
        };
        let recipient = Recipient::new(RecipientKind::MqttSession, session);
        let loss = Loss::new(source, recipient, offsets, cause);
        losses::record_skip(shard, loss.with_certainty(certainty));
    }
}

/// Lists one message that a session or a shared subscription skips.
pub(crate) fn record_message(
    shard: &Rc<Shard>,
    session: &str,
    (name, offset): (PartitionName, i64),
    certainty: Certainty,
    cause: Cause,
) {
    Observed::new(shard, name).list(shard, session, (certainty, offset..offset + 1), cause);
}

/// Lists all that waits for a session or a shared subscription. What the router has not matched for
/// it is a possible loss. `reading` is as for [`openings`].
pub(crate) fn record_backlog(
    shard: &Rc<Shard>,
    (session, id): (&str, Option<SubscriberId>),
    reading: (&[&str], u64),
    cursors: &[Cursor],
    cause: Cause,
) {
    let (router, mut unmatched) = (router(shard), Vec::new());
    let cursor = |name| Some(cursors.iter().find(|one| one.name == name)?.offset);
    for topic in shard.catalog().topics() {
        for Opening { place, start, .. } in openings(shard, topic, reading, cursor) {
            let name = name_of(place);
            router.refresh(name);
            let feed = router.feeds.borrow().get(&name).cloned();
            let id = id.filter(|id| router.core.borrow().cursor(*id, name).is_some());
            let head = router.core.borrow().head(name);
            if let (Some(feed), Some(id), Some(head)) = (feed, id, head) {
                feed.observed.record(shard, id, &(0..head), cause);
            } else if let Some(start) = start {
                unmatched.push((place, start));
            }
        }
    }
    let (shard, session) = (Rc::clone(shard), session.to_owned());
    task::spawn(async move {
        for (place, start) in unmatched {
            let mut end = end_offset(&shard, place).await;
            while end.is_err() && wait_until_retry(&shard, place).await {
                end = end_offset(&shard, place).await;
            }
            let part = (Certainty::Possible, start..end.unwrap_or(start));
            Observed::new(&shard, name_of(place)).list(&shard, &session, part, cause);
        }
    });
}

/// To be called with every read for subscribers, before it moves any of them.
pub(crate) fn handle_read(shard: &Rc<Shard>, name: PartitionName, gone: &Gone) {
    let router = router(shard);
    router.refresh(name);
    let feed = router.feeds.borrow().get(&name).cloned();
    let Some(feed) = feed else { return };
    let observed = &feed.observed;
    let deleted = observed.log_start_offset.get()..gone.log_start_offset;
    if !deleted.is_empty() {
        observed.log_start_offset.set(deleted.end);
        observed.handle_gone(shard, &deleted, Cause::Unknown);
        // Otherwise an offline session would report these matches again when it resumes.
        let ids = router.core.borrow().subscribers_of(name);
        for id in ids
            .into_iter()
            .filter(|id| router.subscriber(*id).is_none())
        {
            if router.core.borrow_mut().consume(id, name, deleted.end) {
                router.catch_up(shard, name);
            }
        }
    }
    for lost in &gone.lost {
        observed.handle_gone(shard, lost, Cause::Unknown);
    }
}

/// Looks up the start of each partition in which a session or a group has pending records, since a
/// partition without new records is not read.
pub(crate) async fn check_offline_sessions(shard: &Rc<Shard>) {
    let router = router(shard);
    let feeds: Vec<_> = router.feeds.borrow().values().cloned().collect();
    for feed in feeds {
        let name = feed.observed.name;
        let is_waiting = |id| {
            let is_pending = router.core.borrow().pending(id, name).is_some();
            match router.subscriber(id) {
                Some(one) => {
                    one.persistent_name().is_some()
                        && (is_pending || !one.returned(name).is_empty())
                }
                None => is_pending && router.offline.client_id(id).is_some(),
            }
        };
        let ids = router.core.borrow().subscribers_of(name);
        if ids.into_iter().any(is_waiting)
            && let Ok(fetched) = fetch(shard, feed.place, i64::MAX, 0).await
        {
            handle_read(shard, name, &Gone::of(&fetched));
        }
    }
}
