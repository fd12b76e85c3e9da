//! Messages that can never be stored.
//!
//! Before MQTT 5 the only refusal is to disconnect. The client then sends the same message first on
//! every connection, and its later ones never arrive. So such a message is acknowledged and
//! dropped, as [MQTT-3.3.5-2] of 3.1.1 allows for a denied one. A malformed packet still closes the
//! connection.

use super::{Connection, Output, State};
use crate::framing::{FramingError, header_bytes, poll_frame};
use crate::message::Qos;
use crate::packet::Version;
use crate::reason::ReasonCode;

/// Bytes of its topic name that are kept for the report.
const TOPIC_BYTES_KEPT: usize = 128;

/// A message that was acknowledged without an [`Output::Publish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The start of its topic name.
    pub topic: String,
    /// Why it cannot be stored.
    pub fault: FramingError,
}

/// A PUBLISH with QoS 1 or 2 that is read in pieces, of which only the identifier is needed.
#[derive(Debug)]
pub(super) struct Skipped {
    fault: FramingError,
    qos: Qos,
    header_bytes: usize,
    total_bytes: usize,
    read_bytes: usize,
    topic_bytes: usize,
    topic: Vec<u8>,
    packet_id: u16,
}

impl Skipped {
    /// `None` for any other packet. `front` holds at least the fixed header.
    fn new(front: &[u8], total_bytes: usize, fault: FramingError) -> Option<Self> {
        let qos = match front.first()? & 0xf6 {
            0x32 => Qos::AtLeastOnce,
            0x34 => Qos::ExactlyOnce,
            _ => return None,
        };
        Some(Self {
            fault,
            qos,
            header_bytes: header_bytes(front),
            total_bytes,
            read_bytes: 0,
            topic_bytes: 0,
            topic: Vec::new(),
            packet_id: 0,
        })
    }

    /// Returns how many of the bytes belong to the packet.
    fn take(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.total_bytes - self.read_bytes);
        for (position, &byte) in (self.read_bytes..).zip(bytes).take(count) {
            match position.checked_sub(self.header_bytes) {
                None => {}
                Some(0 | 1) => self.topic_bytes = (self.topic_bytes << 8) | usize::from(byte),
                Some(at) if at < 2 + self.topic_bytes => {
                    self.topic
                        .extend((at < 2 + TOPIC_BYTES_KEPT).then_some(byte));
                }
                Some(at) if at < 4 + self.topic_bytes => {
                    self.packet_id = (self.packet_id << 8) | u16::from(byte);
                }
                Some(_) => break,
            }
        }
        self.read_bytes += count;
        count
    }

    fn is_well_formed(&self) -> bool {
        self.packet_id != 0
            && self.header_bytes + 4 + self.topic_bytes <= self.total_bytes
            && !self.topic.is_empty()
            && !self.topic.iter().any(|byte| b"+#\0".contains(byte))
    }
}

impl Connection {
    /// Whether this client's unstorable messages are acknowledged.
    #[must_use]
    pub fn drops_unstorable(&self) -> bool {
        self.options.drops_unstorable && self.version != Version::V5
    }

    /// Discards what `buffer` has of a message above the packet limit, and returns the number of
    /// those bytes. `None` if the buffer is for [`Connection::poll_frame`].
    pub fn skip_oversized(&mut self, now_ms: u64, buffer: &[u8]) -> Option<usize> {
        if self.state != State::Open || !self.drops_unstorable() {
            return None;
        }
        if self.skipped.is_none() {
            let fault = poll_frame(buffer, self.options.packet_bytes_max).err()?;
            let FramingError::TooLarge { got, .. } = fault else {
                return None;
            };
            let skipped = Skipped::new(buffer, got, fault)?;
            if !self.can_take(*buffer.first()?) {
                return Some(0);
            }
            self.skipped = Some(Box::new(skipped));
        }
        let count = self.skipped.as_mut()?.take(buffer);
        if count > 0 {
            self.last_heard_ms = now_ms;
        }
        if let Some(skipped) = self
            .skipped
            .take_if(|one| one.read_bytes == one.total_bytes)
        {
            self.finish_skipped(*skipped);
        }
        Some(count)
    }

    /// A complete frame was refused by the decoder.
    pub(super) fn handle_undecoded(&mut self, frame: &[u8], fault: &FramingError) {
        let is_dropped = self.state == State::Open
            && self.drops_unstorable()
            && fault.reason() == ReasonCode::TopicNameInvalid;
        match Skipped::new(frame, frame.len(), fault.clone()).filter(|_| is_dropped) {
            Some(mut skipped) => {
                skipped.take(frame);
                self.finish_skipped(skipped);
            }
            None => self.handle_framing_error(fault),
        }
    }

    fn finish_skipped(&mut self, skipped: Skipped) {
        if !skipped.is_well_formed() {
            return self.handle_framing_error(&skipped.fault);
        }
        let topic = String::from_utf8_lossy(&skipped.topic).into_owned();
        self.drop_publish((skipped.qos, skipped.packet_id), topic, skipped.fault);
    }

    /// Acknowledges a publish in its turn.
    pub(super) fn drop_publish(
        &mut self,
        (qos, packet_id): (Qos, u16),
        topic: String,
        fault: FramingError,
    ) {
        if !self.is_overrun
            && let Some(token) = self.take_token((qos, packet_id), false, 0)
        {
            let dropped = Box::new(Dropped { topic, fault });
            self.outputs.push(Output::Dropped(dropped));
            self.handle_published(token, ReasonCode::Success);
        }
    }
}
