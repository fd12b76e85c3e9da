//! Subscribers that wait without a task, because memory is short.
//!
//! A burst of messages to all devices of a full site makes thousands wait at once: for their send
//! window, for a page of the kernel, or for a read of the log. The messages of a parked subscriber
//! stay in its live queue or in the log. It resumes with an acknowledgement if it waits for its
//! window, and otherwise from the [`ResumeQueue`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use daemon_mqtt_storage::base::limits::{MQTT_PARKED_PARTITIONS_MAX, MQTT_SOCKET_SWEEP_INTERVAL};
use daemon_node::shard::{ConnectionId, Shard};
use daemon_runtime::task;

use super::{Deliveries, pending};
use crate::client::ClientState;
use crate::client::connection::MqttConnection;

/// The parked subscribers of a shard that wait for a page or a read. They resume in a cycle.
#[derive(Default)]
pub(crate) struct ResumeQueue {
    connections: RefCell<BTreeSet<ConnectionId>>,
    /// Where the cycle continues.
    next: Cell<ConnectionId>,
    is_resuming: Cell<bool>,
}

impl ResumeQueue {
    fn take_next(&self) -> Option<ConnectionId> {
        let mut connections = self.connections.borrow_mut();
        let mut following = connections.range(self.next.get()..);
        let id = *following.next().or_else(|| connections.first())?;
        connections.remove(&id);
        self.next.set(id + 1);
        Some(id)
    }
}

impl Deliveries {
    /// Parks the subscriber unless its socket can have a page. Returns whether it is parked.
    pub(super) fn park_for_page(&self, shard: &Rc<Shard>, connection: &MqttConnection) -> bool {
        if !connection.sender.has_page(shard) {
            self.park_in_queue(shard, connection);
        }
        self.live.is_parked()
    }

    /// Too many others read the log. Parks the subscriber if memory is short, unless one of its
    /// partitions has been admitted: that read would end before it has sent anything.
    pub(super) fn park_for_read(&self, shard: &Rc<Shard>, connection: &MqttConnection) {
        let is_reading = || {
            let sources = self.sources.borrow();
            sources.iter().any(|(_, source)| source.is_reading.get())
        };
        if shard.budgets().is_tight() && !self.live.is_parked() && !is_reading() {
            self.park_in_queue(shard, connection);
        }
    }

    fn park_in_queue(&self, shard: &Rc<Shard>, connection: &MqttConnection) {
        if self.live.is_parked() || connection.is_closed() {
            return;
        }
        self.live.park();
        let queue = &ClientState::of(shard).resume_queue;
        queue.connections.borrow_mut().insert(connection.id());
        if !queue.is_resuming.replace(true) {
            task::spawn(resume_all(Rc::clone(shard)));
        }
    }

    /// Its next message needs a place in the send window. Parks the subscriber if there is none and
    /// memory is short. Returns whether it is parked.
    pub(super) fn park_for_window(&self, shard: &Shard, connection: &MqttConnection) -> bool {
        if shard.budgets().is_tight()
            && self.outbound.awaits_client()
            && self.sources.borrow().count() <= MQTT_PARKED_PARTITIONS_MAX
            && !connection.is_closed()
        {
            self.live.park();
        }
        self.live.is_parked()
    }
}

/// Resumes the subscribers of the queue as pages and reads become free.
async fn resume_all(shard: Rc<Shard>) {
    let clients = ClientState::of(&shard);
    let (queue, readers) = (&clients.resume_queue, &clients.log_readers);
    while !queue.connections.borrow().is_empty() {
        task::sleep(MQTT_SOCKET_SWEEP_INTERVAL).await;
        // Each subscriber that reads will need a page.
        let page_count = clients.charged_sockets.free_pages(&shard) as u64;
        let count = (page_count.min(readers.limit_bytes())).saturating_sub(readers.used_bytes());
        for id in (0..count).map_while(|_| queue.take_next()) {
            if let Some(connection) = clients.connection(id) {
                unpark(&shard, &connection);
            }
        }
    }
    queue.is_resuming.set(false);
}

/// Resumes a parked subscriber whose packets have been handled, or whose connection has ended. One
/// that waits for a page has it if it has got a response.
pub(crate) fn resume_if_parked(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    let deliveries = connection.deliveries_if_any();
    if !deliveries.is_some_and(|deliveries| deliveries.live.is_parked()) {
        return;
    }
    let queue = &ClientState::of(shard).resume_queue.connections;
    let is_queued = queue.borrow().contains(&connection.id());
    if !is_queued || connection.sender.has_page(shard) || connection.is_closed() {
        queue.borrow_mut().remove(&connection.id());
        unpark(shard, connection);
    }
}

fn unpark(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) {
    let deliveries = connection.deliveries(shard);
    deliveries.live.unpark(shard);
    let sources = deliveries.sources.borrow();
    let mut all = Vec::from_iter(sources.iter().map(|(_, source)| Rc::clone(source)));
    drop(sources);
    // The first may fill the window, so each partition is first in turn.
    let resume_count = &deliveries.resume_count;
    resume_count.update(|count| count.wrapping_add(1));
    let first = usize::from(resume_count.get()).checked_rem(all.len());
    all.rotate_left(first.unwrap_or(0));
    for source in all {
        pending::serve(shard, connection, &deliveries, &source, None);
    }
}
