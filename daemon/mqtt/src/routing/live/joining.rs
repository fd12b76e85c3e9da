//! How a subscriber that reads the log becomes live, after its backlog.
//!
//! Invariant: a subscriber that has a position takes no announcement before all publishers know its
//! filters. It would otherwise claim a batch of which it has not been offered everything.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::{MQTT_LIVE_BACKLOG_MAX, MQTT_LIVE_RETRY_PAUSE};
use daemon_mqtt_storage::base::live_setting::is_enabled;
use daemon_mqtt_storage::base::stall;
use daemon_mqtt_storage::log::fetch::{Unreadable, high_watermark};
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::live::{Mode, Ticket};
use mqtt_wire::filter_set::FilterSet;

use super::{LiveSubscriber, Receiver, publisher, receive, replay, state, subscriber};
use crate::routing::router::{Registration, membership, remote, scanner};

/// Starts a subscriber that continues at stored positions, and reads its partitions already.
pub(crate) fn resume(shard: &Rc<Shard>, receiver: Rc<dyn Receiver>) {
    if let Some(registration) = receiver.registration() {
        subscriber::enter(shard, &receiver, registration.id);
        spawn(shard, receiver, false);
    }
}

/// Makes a subscriber live again that has changed to the log.
pub(super) fn catch_up(shard: &Rc<Shard>, live: &LiveSubscriber) {
    if let Some(receiver) = live.receiver() {
        spawn(shard, receiver, true);
    }
}

fn spawn(shard: &Rc<Shard>, receiver: Rc<dyn Receiver>, mut must_pause: bool) {
    let live = receiver.live();
    if !is_enabled(shard) || live.is_parked() || live.is_joining.replace(true) {
        return;
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        let live = receiver.live();
        let is_waiting = || live.is_stalled.get() || live.is_parked();
        let may_join = || live.mode() != Mode::Live && !is_waiting();
        while live.receiver().is_some() && may_join() && is_enabled(&shard) {
            if must_pause {
                let has_ended = || live.receiver().is_none() || live.is_parked();
                let ended = live.changed.until(has_ended);
                let _elapsed: Result<(), _> = task::timeout(MQTT_LIVE_RETRY_PAUSE, ended).await;
            } else if let Some(registration) = receiver.registration() {
                // Boxed, so that its state takes no memory while the subscriber lags.
                Box::pin(attempt(&shard, &*receiver, registration)).await;
            }
            must_pause = !must_pause;
        }
        live.is_joining.set(false);
    });
}

/// Has a subscriber take announcements, unless its backlog is long. Returns whether it catches up.
pub(crate) async fn listen(shard: &Rc<Shard>, receiver: &dyn Receiver) -> bool {
    let live = receiver.live();
    let is_near_end = |it: &Registration| it.waiting_records().matched <= MQTT_LIVE_BACKLOG_MAX;
    if !is_enabled(shard) || !receiver.registration().is_some_and(is_near_end) {
        return false;
    }
    live.set_listening(true);
    batches_in_flight(shard, &[]).await;
    if !live.is_listening() || live.mode() == Mode::Live {
        return false;
    }
    live.queue.borrow_mut().set_mode(Mode::CatchingUp);
    true
}

/// Ends early if the subscriber changes to the log again.
async fn attempt(shard: &Rc<Shard>, receiver: &dyn Receiver, registration: &Registration) {
    let live = receiver.live();
    if listen(shard, receiver).await && pass_earlier_messages(shard, live, registration).await {
        live.queue.borrow_mut().set_mode(Mode::Live);
        live.changed.notify();
    }
}

/// Waits until the subscriber has read all that was published by now. False if it has not.
async fn pass_earlier_messages(
    shard: &Rc<Shard>,
    live: &LiveSubscriber,
    registration: &Registration,
) -> bool {
    let is_catching_up = || live.mode() == Mode::CatchingUp;
    let tickets = batches_in_flight(shard, &registration.filters()).await;
    let wait_for_outcomes = async || {
        for ticket in &tickets {
            live.wait_while(shard, || is_catching_up() && ticket.outcome().is_none())
                .await;
        }
    };
    if stall::unless_stalled(shard, wait_for_outcomes())
        .await
        .is_none()
        && !replay::offer_missed(shard, live, &registration.filters()).await
    {
        wait_for_outcomes().await;
    }
    // The partitions of its new filters have no cursors yet.
    live.changed.until(|| live.open_cut_count.get() == 0).await;
    if registration.is_member() && !scanner::has_found_all(shard).await {
        return false;
    }
    for name in registration.partitions() {
        let Some(place) = membership::locate(shard, name).filter(|_| is_catching_up()) else {
            continue;
        };
        let end = match high_watermark(shard, place).await {
            Ok(end) => end,
            // It may get a leader again, and then has older messages.
            Err(Unreadable) if shard.is_clustered() => return false,
            Err(Unreadable) => continue,
        };
        let mut pause = DownloadPause::default();
        while is_catching_up()
            && !registration.awaits_centre(name)
            && registration.cursor(name).is_some_and(|next| next < end)
        {
            pause.wait().await;
        }
    }
    is_catching_up()
}

/// Gives all publishers this shard's filters, and receives what they have announced so far. Returns
/// their batches that have a message for one of `filters`.
async fn batches_in_flight(shard: &Rc<Shard>, filters: &[Arc<str>]) -> Vec<Arc<Ticket>> {
    let wanted = filter_set(filters);
    let mut responses = Vec::new();
    remote::announce_to_all(shard);
    for target in 0..shard.shard_count() {
        let listener = (shard.id(), Arc::clone(&state(shard).inbox.shared));
        let wanted = Arc::clone(&wanted);
        responses.push(shard.call(target, move |there| {
            publisher::handle_listener(there, listener, &wanted)
        }));
    }
    let mut tickets = Vec::new();
    for response in responses {
        tickets.extend(response.await);
    }
    receive(shard);
    tickets
}

/// Filters in a form that other shards can match.
pub(crate) fn filter_set(filters: &[Arc<str>]) -> Arc<FilterSet> {
    let mut set = FilterSet::default();
    for filter in filters {
        set.insert(filter);
    }
    Arc::new(set)
}
