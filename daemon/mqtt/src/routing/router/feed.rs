//! The reads of one partition for all subscribers of a shard.
//!
//! One task follows the end of the log. A second one runs while subscribers catch up, so that they
//! do not delay the others. Neither ever waits for a client.

use std::cell::Cell;
use std::rc::Rc;

use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::limits::{
    MQTT_EMPTY_READ_PAUSE, MQTT_FEED_BYTES, MQTT_LEADER_POLL_INTERVAL,
};
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::log::fetch::{Unreadable, end_offset, wait_for_more, wait_until_retry};
use daemon_mqtt_storage::log::messages;
use daemon_mqtt_storage::log::messages::Reserved;
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_node_base::pool::Charge;
use daemon_runtime::notify::Step;
use daemon_runtime::task;
use kafka_lite::topic_config::is_tiered;
use mqtt::limits::{OFFLINE_CATCH_UP_RECORDS_MAX, OFFLINE_TIERED_CATCH_UP_RECORDS_MAX};
use mqtt::routing::ReadKind;
use mqtt_mapping::partition::PartitionName;
use storage_policy::losses::Cause;

use super::misses::Observed;
use super::remote::{self, Remote};
use super::{Router, dispatch, router};

pub(super) struct Feed {
    pub(super) place: PartitionRef,
    pub(super) first_head: Cell<Option<i64>>,
    pub(super) observed: Observed,
    is_catching_up: Cell<bool>,
    /// If another shard follows the end of the log for this one.
    pub(super) remote: Option<Box<Remote>>,
    pub(super) stopped: Step,
    _memory: Charge,
}

pub(super) fn start(shard: &Rc<Shard>, place: PartitionRef) -> Rc<Feed> {
    let dispatcher = dispatch::shard_of(shard, place);
    let feed = Rc::new(Feed {
        place,
        first_head: Cell::new(None),
        observed: Observed::new(shard, name_of(place)),
        is_catching_up: Cell::new(false),
        remote: (dispatcher != shard.id()).then(|| Box::new(Remote::new(dispatcher))),
        stopped: Step::default(),
        _memory: (shard.pool()).charge(Kind::MqttClients, prices::MQTT_FEED_BYTES),
    });
    let (shard, own) = (Rc::clone(shard), Rc::clone(&feed));
    task::spawn(async move {
        // Boxed, so that its state takes no memory while the feed waits.
        Box::pin(find_head(&shard, &own)).await;
        match &own.remote {
            Some(remote) => remote::follow(&shard, &own, remote).await,
            None => follow(&shard, &own).await,
        }
        report_idle(&shard, &own, ReadKind::Live);
    });
    feed
}

pub(super) fn stop(router: &Router, name: PartitionName) {
    let feed = router.feeds.borrow_mut().remove(&name);
    if let Some(feed) = feed {
        feed.stopped.take();
        if let Some(remote) = &feed.remote {
            remote.changed.notify();
        }
    }
}

async fn find_head(shard: &Rc<Shard>, feed: &Rc<Feed>) {
    let (place, mut opening) = (feed.place, DownloadPause::default());
    while !feed.stopped.is_taken() {
        let exists = || shard.catalog().topic_by_id(&place.topic_id().0).is_some();
        match end_offset(shard, place).await {
            Ok(_) if feed.stopped.is_taken() => {}
            Ok(end) => {
                feed.first_head.set(Some(end));
                let core = &router(shard).core;
                core.borrow_mut().handle_end(name_of(place), end);
                return catch_up(shard, feed);
            }
            // The call itself has waited for a leader.
            Err(Unreadable) if shard.is_clustered() && !shard.is_stopping() && exists() => {
                task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
            }
            // Another shard may still be opening a new partition.
            Err(Unreadable) if exists() && !opening.is_exhausted() => opening.wait().await,
            Err(Unreadable) => pause(shard, feed).await,
        }
    }
}

/// Routes new records until the feed is stopped.
async fn follow(shard: &Rc<Shard>, feed: &Feed) {
    let (router, name) = (router(shard), name_of(feed.place));
    let head = || {
        let head = router.core.borrow().head(name);
        head.filter(|_| !feed.stopped.is_taken())
    };
    let (mut high_watermark, mut pause) = (0, DownloadPause::default());
    while let Some(from) = head() {
        if from >= high_watermark {
            report_idle(shard, feed, ReadKind::Live);
            wait_for_more(shard, feed.place, from, feed.stopped.taken()).await;
        }
        // A catch-up read may have passed the head.
        if head() == Some(from) {
            match Box::pin(advance(shard, feed, from, ReadKind::Live)).await {
                Some(end) => (high_watermark, pause) = (end, DownloadPause::default()),
                None => pause.wait().await,
            }
        }
    }
}

pub(super) fn report_idle(shard: &Shard, feed: &Feed, kind: ReadKind) {
    router(shard).report(|backpressure| backpressure.handle_idle(name_of(feed.place), kind));
}

/// Reads for the subscribers below the head, if there are any.
pub(super) fn catch_up(shard: &Rc<Shard>, feed: &Rc<Feed>) {
    if feed.is_catching_up.replace(true) {
        return;
    }
    let (shard, feed) = (Rc::clone(shard), Rc::clone(feed));
    task::spawn(async move {
        let core = &router(&shard).core;
        let (name, offline_max) = (name_of(feed.place), offline_records_max(&shard, feed.place));
        let next = |lowest| core.borrow_mut().next_catch_up(name, lowest, offline_max);
        let (mut lowest, mut pause) = (0, DownloadPause::default());
        while !feed.stopped.is_taken() {
            match next(lowest) {
                Some(from) => match Box::pin(advance(&shard, &feed, from, ReadKind::CatchUp)).await
                {
                    Some(_) => pause = DownloadPause::default(),
                    // Subscribers further on do not wait for this download.
                    None => lowest = from + 1,
                },
                None if lowest == 0 => break,
                None => {
                    pause.wait().await;
                    lowest = 0;
                }
            }
        }
        report_idle(&shard, &feed, ReadKind::CatchUp);
        feed.is_catching_up.set(false);
    });
}

fn offline_records_max(shard: &Shard, place: PartitionRef) -> i64 {
    match shard.catalog().topic_by_id(&place.topic_id().0) {
        Some(topic) if is_tiered(&topic.configs) => OFFLINE_TIERED_CATCH_UP_RECORDS_MAX,
        Some(_) | None => OFFLINE_CATCH_UP_RECORDS_MAX,
    }
}

/// Reads once and calls the subscribers that match. Returns the high watermark, or `from` if
/// nothing was read, or `None` if the records are being downloaded.
async fn advance(shard: &Rc<Shard>, feed: &Feed, from: i64, kind: ReadKind) -> Option<i64> {
    let (router, name) = (router(shard), name_of(feed.place));
    let earlier_head = router.core.borrow().head(name).unwrap_or(from);
    let read = match kind {
        ReadKind::Live => messages::read_all(shard, feed.place, from, MQTT_FEED_BYTES).await,
        ReadKind::CatchUp => Box::pin(read_for_catch_up(shard, feed.place, from)).await,
    };
    if read.as_ref().is_ok_and(|read| read.is_downloading()) {
        report_idle(shard, feed, kind);
        return None;
    }
    let is_readable = read.is_ok();
    let Some(read) = read.ok().filter(|read| read.end > from) else {
        report_idle(shard, feed, kind);
        match is_readable {
            true => task::sleep(MQTT_EMPTY_READ_PAUSE).await,
            false => pause(shard, feed).await,
        }
        return Some(from);
    };
    let (end, high_watermark) = (read.end, read.high_watermark);
    super::checkpoint::handle_read(shard, &read);
    route(shard, feed, read, from, kind).await;
    if kind == ReadKind::CatchUp && !router.core.borrow().is_catch_up_awaited(name) {
        // Publishers are not paused for offline sessions.
        report_idle(shard, feed, kind);
    } else if kind == ReadKind::CatchUp {
        let head = router.core.borrow().head(name).filter(|head| *head > end);
        let appended = head.map_or(0, |head| head - earlier_head);
        router.report(|backpressure| backpressure.handle_catch_up_read(name, end - from, appended));
    }
    Some(high_watermark)
}

/// Reads at least what the subscribers below the head need. The result must be routed at once.
async fn read_for_catch_up(
    shard: &Rc<Shard>,
    place: PartitionRef,
    from: i64,
) -> Result<Rc<Reserved>, Unreadable> {
    let select = || (router(shard).core.borrow()).select_catch_up(name_of(place), from);
    if let Some(selection) = select() {
        let reading = messages::read_needed(shard, place, from, MQTT_FEED_BYTES, selection.clone());
        let read = reading.await?;
        if !read.is_partial {
            return Ok(read);
        }
        crate::routing::live::receive(shard);
        // Another subscriber may have joined meanwhile.
        if select().is_some_and(|needed| selection.covers(&needed)) {
            return Ok(read);
        }
    }
    messages::read_all(shard, place, from, MQTT_FEED_BYTES).await
}

/// Calls the subscribers that match the messages of a read from an offset on.
pub(super) async fn route(
    shard: &Rc<Shard>,
    feed: &Feed,
    read: Rc<Reserved>,
    from: i64,
    kind: ReadKind,
) {
    // A partial read has done this before it checked its subscribers, which must not change now.
    if !read.is_partial {
        crate::routing::live::receive(shard);
    }
    let (router, name) = (router(shard), name_of(feed.place));
    let (end, high_watermark) = (read.end, read.high_watermark);
    let records = read.range(from..end);
    let topics = records.iter().map(|(offset, message)| {
        feed.observed
            .handle_routed(*offset, message.stored.message.qos);
        (*offset, &*message.stored.message.topic)
    });
    let notified = router.core.borrow_mut().route(name, from..end, topics);
    if kind == ReadKind::Live && !notified.is_empty() {
        router.report(|backpressure| backpressure.handle_live_read(name, end..high_watermark));
    } else if kind == ReadKind::Live {
        report_idle(shard, feed, kind);
    }
    router.add_work(records.len());
    // Only the cache keeps a read while the feed yields, which bounds the memory of all feeds.
    let cached = Rc::downgrade(&read);
    let mut read = Some(read);
    for subscriber in notified.into_iter().filter_map(|id| router.subscriber(id)) {
        let handled = subscriber.handle_matched(shard, name, read.as_deref().map(|read| &**read));
        if router.add_work(handled) {
            drop(read);
            yield_turn(shard).await;
            read = cached.upgrade();
        }
    }
    drop(read);
    if router.add_work(0) {
        yield_turn(shard).await;
    }
}

pub(super) async fn yield_turn(shard: &Shard) {
    router(shard).work.set(0);
    shard.yield_now().await;
}

/// Waits before an unreadable partition is tried again, or stops the feed if it was deleted.
async fn pause(shard: &Rc<Shard>, feed: &Feed) {
    let exists = task::select! {
        exists = wait_until_retry(shard, feed.place) => exists,
        () = feed.stopped.taken() => true,
    };
    if !exists {
        handle_deleted(shard, feed);
    }
}

/// Records what sessions have lost with a deleted partition, and stops its feed.
pub(super) fn handle_deleted(shard: &Rc<Shard>, feed: &Feed) {
    if feed.stopped.is_taken() {
        return;
    }
    let (router, name) = (router(shard), name_of(feed.place));
    let head = router.core.borrow().head(name).unwrap_or(0);
    feed.observed
        .handle_gone(shard, &(0..head), Cause::TopicDeleted);
    let ids = router.core.borrow_mut().handle_deleted(name);
    stop(router, name);
    for subscriber in ids.into_iter().filter_map(|id| router.subscriber(id)) {
        subscriber.handle_deleted(name);
    }
}
