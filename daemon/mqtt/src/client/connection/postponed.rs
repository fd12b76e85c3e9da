//! The publishes of a connection that cannot be appended while the disk stalls.
//!
//! They wait here, so that the connection is still read: its QoS 0 messages, acknowledgements and
//! pings go on.
//!
//! Invariant: only QoS 0 overtakes a postponed publish, and only on another MQTT topic.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use mqtt::connection::Output;
use mqtt::inbound::PublishToken;
use mqtt::limits::RECEIVED_IDS_MAX;
use mqtt::message::{Message, Qos};
use mqtt::reason::ReasonCode;
use mqtt::view::MessageView;
use node::shard::Shard;
use runtime::memory_budget::Reservation;
use runtime::task;

use super::MqttConnection;
use crate::base::limits::{MQTT_COMMIT_WAIT, MQTT_UNKEPT_PUBLISHES_MAX};
use crate::base::refusals;
use crate::base::stall::{self, Purpose};

#[derive(Default)]
pub(super) struct Postponed {
    queue: RefCell<VecDeque<Publish>>,
    /// The publish at hand comes from the front of the queue.
    is_retrying: Cell<bool>,
}

struct Publish {
    token: Option<PublishToken>,
    exactly_once_id: Option<u16>,
    message: Message,
    _memory: Option<Reservation>,
    /// Without that memory, a large packet keeps the memory with which it was read.
    granted: Option<Reservation>,
}

impl Postponed {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    pub(super) fn clear(&self) {
        self.queue.take();
    }

    pub(super) fn count(&self) -> usize {
        self.queue.borrow().len()
    }

    /// The session ends: drops the publishes that need it. The one at hand precedes all leftovers.
    pub(super) fn prepare_for_leftovers(&self) {
        let mut queue = self.queue.borrow_mut();
        queue.retain(|publish| publish.exactly_once_id.is_none());
        self.is_retrying.set(true);
    }

    /// Keeps a publish of a connection that gives way to its successor. False without memory.
    pub(super) fn keep_leftover(
        &self,
        shard: &Shard,
        token: Option<PublishToken>,
        message: Message,
    ) -> bool {
        let bytes = size_of::<Publish>() + message.content_bytes();
        let Some(memory) = stall::try_reserve(shard, Purpose::Postponed, bytes) else {
            return false;
        };
        self.queue.borrow_mut().push_back(Publish {
            token,
            exactly_once_id: None,
            message,
            _memory: Some(memory),
            granted: None,
        });
        true
    }
}

impl MqttConnection {
    /// Whether a publish in a stall has to wait for earlier ones.
    pub(crate) fn must_postpone(&self, message: &MessageView<'_>) -> bool {
        let queue = self.postponed.queue.borrow();
        if message.qos == Qos::AtMostOnce {
            return queue.iter().any(|it| *it.message.topic == *message.topic);
        }
        // One client must not take all memory for appends.
        !queue.is_empty()
            || !self.publishes.exact_turns.is_idle()
            || self.core.borrow().waiting_publishes() > RECEIVED_IDS_MAX
    }

    /// Keeps a publish until the stall ends. At the limit of memory, the connection waits with it.
    pub(crate) fn postpone(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        (token, exactly_once_id): (Option<PublishToken>, Option<u16>),
        message: &MessageView<'_>,
    ) {
        let message = message.to_message();
        let bytes = size_of::<Publish>() + message.content_bytes();
        let memory = stall::try_reserve(shard, Purpose::Postponed, bytes);
        if memory.is_none() {
            let client_id = self.client_id();
            refusals::DISK_STALL.reached(format_args!(
                "client {client_id:?} waits: too many open publishes"
            ));
            self.carry_out_later(shard, async |shard, connection| {
                connection.unless_closed(stall::wait_for_end(&shard)).await;
            });
        }
        let publish = Publish {
            token,
            exactly_once_id,
            message,
            granted: self.granted.take().filter(|_| memory.is_none()),
            _memory: memory,
        };
        let mut queue = self.postponed.queue.borrow_mut();
        if self.postponed.is_retrying.get() {
            queue.push_front(publish);
        } else {
            queue.push_back(publish);
        }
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

    /// The oldest postponed publish, once the stall has ended.
    pub(super) fn poll_postponed(&self, shard: &Shard) -> Option<Output> {
        let is_due = !self.postponed.is_empty()
            && !stall::is_stalled(shard)
            && (self.core.borrow().is_open() || self.has_given_way());
        self.postponed.is_retrying.set(is_due);
        if !is_due {
            return None;
        }
        let publish = self.postponed.queue.borrow_mut().pop_front()?;
        if self.postponed.is_empty() {
            self.postponed.clear();
        }
        self.granted.replace(publish.granted);
        self.admission.take();
        Some(Output::Publish {
            token: publish.token,
            exactly_once_id: publish.exactly_once_id,
            message: publish.message,
        })
    }
}
