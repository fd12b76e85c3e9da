//! A connection as a live subscriber.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_LIVE_CLOSING_WAIT;
use daemon_mqtt_storage::base::{role, stall};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::live::Interest;
use mqtt::subscriptions::Match;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Qos;

use super::pending::{self, Blocked};
use super::{Deliveries, outbox};
use crate::client::connection::MqttConnection;
use crate::client::sender;
use crate::routing::live::{Announcement, LiveSubscriber, Receiver, interest_within, successors};
use crate::routing::router::Registration;

impl Receiver for Deliveries {
    fn live(&self) -> &LiveSubscriber {
        &self.live
    }

    fn registration(&self) -> Option<&Registration> {
        self.registration.get().filter(|_| !self.has_ended())
    }

    fn interest(&self, message: &Announcement) -> Interest {
        let Some(connection) = self.connection.get().and_then(Weak::upgrade) else {
            return Interest::None;
        };
        let is_own = message.publisher == connection.client_id();
        if self.matching_announced(message, is_own).is_none() {
            return Interest::None;
        }
        interest_within(message, connection.live_bytes_max())
    }

    fn queues_while_offline(&self, topic: &str) -> bool {
        let found = self.matching(topic, false, (PartitionName::LIVE, 0));
        found.is_some_and(|found| found.qos != Qos::AtMostOnce)
    }

    fn send_live(self: Rc<Self>, shard: &Rc<Shard>, messages: &[Arc<Announcement>]) -> usize {
        let connection = self.connection.get().and_then(Weak::upgrade);
        // For retained messages, the queue itself holds the later ones.
        let awaits_statistics = self.owed.is_pending() && !self.owed.is_backlog_pending();
        let Some(connection) = connection.filter(|_| !awaits_statistics) else {
            return 0;
        };
        if self.park_for_page(shard, &connection) {
            return 0;
        }
        let sent_count = outbox::coalesce(shard, &connection, &self, || {
            for (count, message) in messages.iter().enumerate() {
                if !send_message(shard, &connection, &self, message) {
                    return count;
                }
            }
            messages.len()
        });
        let is_socket_full = sent_count < messages.len() && connection.sender.is_behind();
        if is_socket_full && !self.awaits_socket.replace(true) {
            task::spawn(async move {
                connection.sender.written().await;
                self.awaits_socket.set(false);
                self.live.changed.notify();
            });
        }
        sent_count
    }
}

impl Deliveries {
    fn matching_announced(&self, message: &Announcement, is_own: bool) -> Option<Match> {
        self.subscriptions.borrow().matching_announced(
            &message.topic,
            is_own,
            message.ticket.last_cut,
        )
    }
}

impl MqttConnection {
    /// The size of the largest message that it takes live. If a persistent session cannot receive a
    /// message, the loss list needs the offset.
    pub(crate) fn live_bytes_max(&self) -> usize {
        if self.expiry_seconds.get() == 0 {
            return usize::MAX;
        }
        self.core.borrow().client_packet_bytes_max()
    }
}

/// Sends a message or skips it. False if the client cannot take it now.
fn send_message(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    deliveries: &Rc<Deliveries>,
    message: &Announcement,
) -> bool {
    let Some(content) = message.content.get() else {
        return false;
    };
    let place = (PartitionName::LIVE, message.id());
    let is_own = message.publisher == connection.client_id();
    let found = deliveries.matching_announced(message, is_own);
    let expiry = content.stored.expiry_left(shard.expiry_clock());
    let (Some(found), Ok(expiry_seconds)) = (found, expiry) else {
        return true;
    };
    let options = (found, expiry_seconds);
    if !sender::may_wait(shard, content) {
        // In a stall the log would not have it. The queue is in use now, so a task drops it.
        if !stall::is_stalled(shard) {
            let shard = Rc::clone(shard);
            let deliveries = Rc::clone(deliveries);
            task::spawn(async move { deliveries.live.fall_back(&shard) });
        }
        return false;
    }
    let sent = pending::send_matched(shard, connection, deliveries, (place, content), options);
    if let Err(Blocked::ByClient { needs_window: true }) = sent {
        deliveries.park_for_window(shard, connection);
    }
    sent.is_ok()
}

/// Waits until the cursors of a closed connection have passed the messages that it got live. Its
/// session would otherwise get them again.
pub(crate) async fn settle(
    shard: &Rc<Shard>,
    connection: &MqttConnection,
    deliveries: &Deliveries,
) {
    let live = &deliveries.live;
    live.end();
    let Some(registration) = deliveries.registration() else {
        return deliveries.locate_orphans();
    };
    let is_passed = |name, end| {
        let sources = deliveries.sources.borrow();
        registration.cursor(name) >= Some(end)
            || sources
                .get(&name)
                .is_some_and(|source| source.has_stopped.get())
    };
    let is_unsettled = || role::is_loaded(shard) && !live.is_settled(is_passed);
    if connection.expiry_seconds.get() > 0 && !deliveries.owed.is_pending() && is_unsettled() {
        deliveries.is_settling.set(true);
        let settled = live.wait_while(shard, is_unsettled);
        stall::unless_stalled(shard, task::timeout(MQTT_LIVE_CLOSING_WAIT, settled)).await;
    }
    if connection.expiry_seconds.get() > 0 {
        deliveries.locate_orphans();
        let window = deliveries.outbound.borrow().unacknowledged();
        let unacknowledged = Vec::from_iter(window.iter().map(|it| (it.name, it.offset)));
        successors::leave(shard, connection.client_id(), live, &unacknowledged);
    }
}
