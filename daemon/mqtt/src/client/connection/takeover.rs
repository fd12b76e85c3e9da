//! The end of a connection whose client identifier a newer one has asked for [MQTT-3.1.4-3].
//!
//! What it has sent still takes effect. Its socket is read to the end of what has arrived, and its
//! packets are taken as usual while the successor waits. If that takes too long, it *gives way*:
//! it closes as its remaining packets say, and only its publishes continue.

use std::rc::Rc;

use daemon_access::limits::EOF_GRACE;
use daemon_mqtt_storage::base::limits::MQTT_TAKEOVER_WAIT;
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{BaseState, now_ms, refusals, stall};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::connection::Output;
use mqtt_wire::reason::ReasonCode;

use super::{MqttConnection, WaitState};
use crate::client::{deliver, subscribe};

impl MqttConnection {
    /// A newer connection waits for the client identifier.
    pub(crate) fn handle_takeover(self: &Rc<Self>, shard: &Rc<Shard>) {
        if !self.waiting.borrow_mut().handle_takeover() {
            return;
        }
        self.sender.shut_down_reading();
        self.room.notify();
        let shard = Rc::clone(shard);
        let connection = Rc::clone(self);
        task::spawn(async move {
            let closed = task::timeout(MQTT_TAKEOVER_WAIT, connection.closed.taken());
            if closed.await.is_err() {
                connection.give_way(&shard);
            }
        });
    }

    pub(super) fn is_taken_over(&self) -> bool {
        self.waiting.borrow().is_taken_over()
    }

    /// Whether it is closed, and its remaining publishes are still stored.
    pub(crate) fn has_given_way(&self) -> bool {
        self.waiting.borrow().has_given_way()
    }

    /// Whether the successor would only wait for the end of a stall.
    pub(super) fn must_give_way(&self, shard: &Shard) -> bool {
        let waiting = self.waiting.borrow();
        waiting.must_give_way(&self.core.borrow(), stall::is_stalled(shard))
            && !self.has_open_requests()
    }

    /// Takes all packets that were read, without waiting, and closes.
    pub(super) fn give_way(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.is_closed() {
            return;
        }
        let is_persistent = self.expiry_seconds.get() > 0;
        self.waiting.borrow_mut().give_way(is_persistent);
        let bytes = self.pending.take();
        self.packet_memory.take();
        let mut rest = bytes.as_slice();
        let mut lost_count = self.take_leftover_outputs(shard);
        while self.core.borrow().is_open()
            && let Some(frame @ [first_byte, ..]) = self.first_frame(rest)
        {
            rest = rest.split_at(frame.len()).1;
            let mut core = self.core.borrow_mut();
            if core.can_take(*first_byte) || core.can_take_while_stalled(*first_byte) {
                core.handle_frame(now_ms(shard), frame);
            } else {
                lost_count += 1;
            }
            drop(core);
            lost_count += self.take_leftover_outputs(shard);
        }
        self.core
            .borrow_mut()
            .handle_end(ReasonCode::SessionTakenOver);
        self.take_leftover_outputs(shard);
        self.report_lost_publishes(shard, lost_count);
        self.resume(shard);
    }

    /// Performs the outputs that need no wait. Returns the number of publishes without memory.
    fn take_leftover_outputs(self: &Rc<Self>, shard: &Rc<Shard>) -> usize {
        let mut lost_count = 0;
        loop {
            let Some(output) = self.core.borrow_mut().poll_output() else {
                return lost_count;
            };
            let is_kept = output.outlives_session(self.expiry_seconds.get() > 0);
            match output {
                Output::Publish { token, message, .. } if is_kept => {
                    let bytes = WaitState::postponed_bytes(&message);
                    let mut waiting = self.waiting.borrow_mut();
                    match stall::try_reserve(shard, Purpose::Postponed, bytes) {
                        Some(memory) => waiting.keep_leftover(token, message, memory),
                        None => lost_count += 1,
                    }
                }
                Output::Close(closing) => self.handle_close(shard, closing),
                Output::Unsubscribe(packet) => subscribe::unsubscribe(shard, self, packet),
                Output::Delivered(packet_id) => {
                    if let Some(deliveries) = self.deliveries_if_any() {
                        deliveries.handle_puback(shard, self, packet_id);
                    }
                }
                Output::Received(packet_id) => deliver::handle_pubrec(shard, self, packet_id),
                Output::Dropped(_) => lost_count += 1,
                // These get no response, so the client repeats them.
                Output::Publish { .. }
                | Output::Open(_)
                | Output::Release(_)
                | Output::Subscribe(_)
                | Output::Completed(_) => {}
            }
        }
    }

    /// Gives the publishes that are left as much time as those of a client without a successor.
    pub(crate) async fn finish_leftovers(&self, shard: &Shard) {
        if self.has_given_way() {
            let is_finished = || self.waiting.borrow().output_count() == 0;
            let finished = self.room.until(is_finished);
            let _late: Result<(), task::Elapsed> = task::timeout(EOF_GRACE, finished).await;
            let lost_count = self.waiting.borrow_mut().abandon_leftovers();
            self.report_lost_publishes(shard, lost_count);
        }
        self.discard_input();
    }

    fn report_lost_publishes(&self, shard: &Shard, count: usize) {
        if count == 0 {
            return;
        }
        for _ in 0..count {
            BaseState::of(shard).metrics.count_refused();
        }
        refusals::APPEND.reached(format_args!(
            "client {:?} has reconnected, and {count} unacknowledged messages of its earlier \
             connection could not be stored",
            self.client_id()
        ));
    }
}
