//! Lets a SUBSCRIBE pass the publishes that have to wait, as for a new topic or for memory.
//!
//! The client's earlier messages have taken effect, so a reaction to them may be on its way. The
//! client cannot observe the changed order, because no filter matches a message that is passed.

use mqtt_wire::filter::{matches, split_shared};
use mqtt_wire::framing::{FrameStatus, decode};
use mqtt_wire::packet::{Incoming, Subscribe};
use mqtt_wire::view::PublishView;

use super::Connection;

/// The packet types from PUBACK to PUBCOMP.
const ACKNOWLEDGEMENTS: std::ops::RangeInclusive<u8> = 4..=7;

impl Connection {
    /// The packet in `frame`, if it is a SUBSCRIBE that may be taken before the `earlier` frames,
    /// and before an accepted publish to `waiting_topic`.
    #[must_use]
    pub fn overtaking_subscribe(
        &self,
        waiting_topic: Option<&str>,
        mut earlier: &[u8],
        frame: &[u8],
    ) -> Option<Subscribe> {
        if !self.is_open() || self.ending.is_some() || !self.outputs.is_empty() {
            return None;
        }
        let Ok(Incoming::Subscribe(mut packet)) = decode(self.version, frame) else {
            return None;
        };
        if self.is_bridge {
            packet.take_as_bridge();
        }
        // An empty topic stands for an alias.
        let may_match = |topic: &str| {
            let mut filters = packet
                .filters
                .iter()
                .map(|request| split_shared(&request.filter));
            topic.is_empty()
                || filters.any(|split| split.is_ok_and(|(_, filter)| matches(filter, topic)))
        };
        while let Ok(FrameStatus::Complete { end }) = self.poll_frame(earlier) {
            let (passed, rest) = earlier.split_at_checked(end)?;
            let is_acknowledgement = ACKNOWLEDGEMENTS.contains(&(passed.first()? >> 4));
            if !is_acknowledgement
                && may_match(PublishView::parse(self.version, passed)?.message.topic)
            {
                return None;
            }
            earlier = rest;
        }
        (!waiting_topic.is_some_and(may_match)).then_some(packet)
    }
}
