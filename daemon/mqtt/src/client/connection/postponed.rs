//! The publishes of a connection that cannot be appended while the disk stalls or is full.

use std::rc::Rc;

use daemon_mqtt_storage::base::limits::{MQTT_COMMIT_WAIT, MQTT_UNKEPT_PUBLISHES_MAX};
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{refusals, stall};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::connection::{Obtained, Wait};
use mqtt::inbound::PublishToken;
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::view::MessageView;

use super::{MqttConnection, WaitState};

impl MqttConnection {
    /// Whether a publish in a stall has to wait for earlier ones.
    pub(crate) fn must_postpone(&self, message: &MessageView<'_>) -> bool {
        let awaits_intent = self.publishes.awaits_intent();
        let waiting = self.waiting.borrow();
        waiting.must_postpone(&self.core.borrow(), message, awaits_intent)
    }

    /// Keeps a publish until the stall ends. At the limit of memory, the connection waits with it.
    pub(crate) fn postpone(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        ids: (Option<PublishToken>, Option<u16>),
        message: &MessageView<'_>,
    ) {
        let message = message.to_message();
        let bytes = WaitState::postponed_bytes(&message);
        let memory = stall::try_reserve(shard, Purpose::Postponed, bytes);
        if memory.is_none() {
            let client_id = self.client_id();
            refusals::DISK_STALL.reached(format_args!(
                "client {client_id:?} waits: too many open publishes"
            ));
            self.wait_for(shard, Wait::Disk, async |shard, connection| {
                connection.unless_closed(stall::wait_for_end(&shard)).await;
                Obtained::Nothing
            });
        }
        self.waiting.borrow_mut().postpone(ids, message, memory);
    }

    /// A message could not be kept, so the client has to reconnect and send it again. That is of no
    /// use while the disk is full, and would cost it its QoS 0 messages and its deliveries.
    pub(super) fn end_when_disk_has_space(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.publishes.sequence.abort();
        if self.core.borrow().waiting_publishes() > MQTT_UNKEPT_PUBLISHES_MAX {
            return self.end(shard, ReasonCode::ServerUnavailable);
        }
        if self.publishes.must_resend.replace(true) {
            return;
        }
        let shard = Rc::clone(shard);
        let connection = Rc::clone(self);
        task::spawn(async move {
            connection
                .unless_closed(stall::wait_for_space(&shard))
                .await;
            // Its earlier messages get their acknowledgements.
            let _elapsed: Result<(), _> =
                task::timeout(MQTT_COMMIT_WAIT, connection.publishes.appends.ended()).await;
            connection.end(&shard, ReasonCode::ServerUnavailable);
        });
    }
}
