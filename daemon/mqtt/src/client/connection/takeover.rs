//! The end of a connection whose client identifier a newer one has asked for [MQTT-3.1.4-3].
//!
//! What it has sent still takes effect. Its socket is read to the end of what has arrived, and its
//! packets are taken as usual while the successor waits. If that takes too long, it *gives way*:
//! it closes as its remaining packets say, and only its publishes continue.

use std::rc::Rc;

use access::limits::EOF_GRACE;
use mqtt::connection::Output;
use mqtt::reason::ReasonCode;
use node::shard::Shard;
use runtime::task;

use super::MqttConnection;
use crate::base::limits::MQTT_TAKEOVER_WAIT;
use crate::base::{BaseState, now_ms, refusals, stall};
use crate::client::{deliver, subscribe};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Takeover {
    #[default]
    None,
    /// The successor waits.
    Finishing,
    /// It is closed, and its held and postponed publishes continue.
    GaveWay,
}

impl MqttConnection {
    /// A newer connection waits for the client identifier.
    pub(crate) fn handle_takeover(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.is_closed() || self.is_taken_over() {
            return;
        }
        self.takeover.set(Takeover::Finishing);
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
        self.takeover.get() != Takeover::None
    }

    /// Whether it is closed, and its remaining publishes are still stored.
    pub(crate) fn has_given_way(&self) -> bool {
        self.takeover.get() == Takeover::GaveWay
    }

    /// Whether a publish that has waited is still to be stored.
    pub(crate) fn takes_publishes(&self) -> bool {
        !self.is_closed() || self.has_given_way()
    }

    /// Whether the successor would only wait for the end of a stall.
    pub(super) fn must_give_way(&self, shard: &Shard) -> bool {
        let is_working =
            self.waits.get() || self.has_open_requests() || self.core.borrow().is_opening();
        self.is_taken_over() && stall::is_stalled(shard) && !is_working
    }

    /// Takes all packets that were read, without waiting, and closes.
    pub(super) fn give_way(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.is_closed() {
            return;
        }
        self.takeover.set(Takeover::GaveWay);
        self.held
            .borrow_mut()
            .take_if(|output| !self.outlives_session(output));
        self.postponed.prepare_for_leftovers();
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

    /// QoS 2 needs its persistent session to be stored exactly once, so the client repeats it.
    fn outlives_session(&self, output: &Output) -> bool {
        let is_persistent = self.expiry_seconds.get() > 0;
        matches!(output, Output::Publish { exactly_once_id, .. }
            if exactly_once_id.is_none() || !is_persistent)
    }

    /// Performs the outputs that need no wait. Returns the number of publishes without memory.
    fn take_leftover_outputs(self: &Rc<Self>, shard: &Rc<Shard>) -> usize {
        let mut lost_count = 0;
        loop {
            let Some(output) = self.core.borrow_mut().poll_output() else {
                return lost_count;
            };
            let is_kept = self.outlives_session(&output);
            match output {
                Output::Publish { token, message, .. } if is_kept => {
                    lost_count += usize::from(!self.postponed.keep_leftover(shard, token, message));
                }
                Output::Close(closing) => self.handle_close(shard, closing),
                Output::Unsubscribe(packet) => subscribe::unsubscribe(shard, self, packet),
                Output::Delivered(packet_id) => {
                    if let Some(deliveries) = self.deliveries_if_any() {
                        deliveries.handle_acknowledged(shard, packet_id);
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
        let left_count = || usize::from(self.held.borrow().is_some()) + self.postponed.count();
        if self.has_given_way() {
            let finished = self.room.until(|| left_count() == 0);
            let _late: Result<(), task::Elapsed> = task::timeout(EOF_GRACE, finished).await;
            self.report_lost_publishes(shard, left_count());
            self.takeover.set(Takeover::Finishing);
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
