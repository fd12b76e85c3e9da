//! The packets that do not wait for the publishes before them: PINGREQ, and most SUBSCRIBEs.

use std::rc::Rc;

use daemon_mqtt_storage::base::limits::MQTT_OVERTAKING_SUBSCRIBE_BYTES_MAX;
use daemon_mqtt_storage::base::{BaseState, live_setting, now_ms};
use daemon_node::shard::Shard;
use mqtt_wire::framing::FrameStatus;

use super::MqttConnection;
use crate::client::subscribe;

const PINGREQ: [u8; 2] = [0xc0, 0];

/// The packet type of a SUBSCRIBE.
const SUBSCRIBE: u8 = 8;

impl MqttConnection {
    /// Takes such packets out of the bytes that are read and have to wait.
    pub(super) fn take_overtaking_frames(self: &Rc<Self>, shard: &Rc<Shard>, bytes: &mut Vec<u8>) {
        let mut start = 0;
        let mut may_subscribe = true;
        while !self.delays_connack()
            && let Some((earlier, rest)) = bytes.split_at_checked(start)
            && let Some(frame) = self.first_frame(rest)
        {
            let mut is_taken = false;
            if frame == PINGREQ && self.core.borrow().is_open() {
                self.core.borrow_mut().handle_early_pingreq(now_ms(shard));
                is_taken = true;
            } else if may_subscribe && frame.first().is_some_and(|first| first >> 4 == SUBSCRIBE) {
                is_taken = self.try_subscribe(shard, earlier, frame);
                may_subscribe = is_taken;
            }
            let end = start + frame.len();
            if is_taken {
                bytes.drain(start..end);
            } else {
                start = end;
            }
        }
    }

    pub(super) fn first_frame<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        match self.core.borrow().poll_frame(bytes).ok()? {
            FrameStatus::Complete { end } => bytes.get(..end),
            FrameStatus::HeaderMissing | FrameStatus::BodyMissing { .. } => None,
        }
    }

    fn try_subscribe(self: &Rc<Self>, shard: &Rc<Shard>, earlier: &[u8], frame: &[u8]) -> bool {
        let base = BaseState::of(shard);
        if frame.len() > MQTT_OVERTAKING_SUBSCRIBE_BYTES_MAX
            || base.stopping.get()
            || !live_setting::is_enabled(shard)
        {
            return false;
        }
        let waiting = self.waiting.borrow();
        let packet = waiting.overtaking_subscribe(&self.core.borrow(), earlier, frame);
        drop(waiting);
        let packet = packet.filter(|packet| !self.publishes.may_match_exact(packet));
        let Some(packet) = packet.filter(|packet| subscribe::needs_no_pause(shard, packet)) else {
            return false;
        };
        let Some(turn) = subscribe::free_turn(shard) else {
            return false;
        };
        base.metrics.count_received_packet(frame.len());
        subscribe::subscribe(shard, self, packet, turn);
        true
    }
}
