//! Messages that can never be stored.
//!
//! A client that is only disconnected sends the same message first on every connection, and its
//! later ones never arrive. So such a message gets a response: a reason code with MQTT 5, and
//! otherwise an acknowledgement, as [MQTT-3.3.5-2] of 3.1.1 allows for a denied one. If it violates
//! the protocol, the connection closes after that response.

use mqtt_wire::framing::{FramingError, header_bytes, poll_frame};
use mqtt_wire::message::Qos;
use mqtt_wire::packet::Version;
use mqtt_wire::reason::ReasonCode;

use super::{Connection, Output, State};
use crate::limits::SKIPPED_QOS_0_BYTES_MAX;

/// Bytes of its topic name that are kept for the report.
const TOPIC_BYTES_KEPT: usize = 128;

/// A message that was discarded without an [`Output::Publish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The start of its topic name.
    pub topic: String,
    /// Why it cannot be stored.
    pub fault: FramingError,
    /// Its client gets a response that says it is stored.
    pub is_acknowledged: bool,
}

/// A PUBLISH that is read in pieces, of which only the identifier is needed.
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
            0x30 if total_bytes <= SKIPPED_QOS_0_BYTES_MAX => Qos::AtMostOnce,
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

    /// The identifier that a response needs; `None` with QoS 0, or if the packet has none.
    fn packet_id(&self) -> Option<u16> {
        let is_complete = self.header_bytes + 4 + self.topic_bytes <= self.total_bytes;
        (self.qos != Qos::AtMostOnce && is_complete && self.packet_id != 0)
            .then_some(self.packet_id)
    }

    /// Whether the packet violates MQTT, and not just a limit of this server.
    fn is_violation(&self) -> bool {
        let reason = self.fault.reason();
        let exceeds_limit = matches!(
            reason,
            ReasonCode::PacketTooLarge | ReasonCode::QuotaExceeded
        ) || (reason == ReasonCode::TopicNameInvalid && !self.topic.is_empty());
        !exceeds_limit
    }
}

impl Connection {
    /// Whether this client's unstorable messages are acknowledged as if they were stored.
    #[must_use]
    pub fn drops_unstorable(&self) -> bool {
        self.options.drops_unstorable && self.version != Version::V5
    }

    /// Discards what `buffer` has of a message above the packet limit, and returns the number of
    /// those bytes. `None` if the buffer is for [`Connection::poll_frame`].
    pub fn skip_oversized(&mut self, now_ms: u64, buffer: &[u8]) -> Option<usize> {
        if self.state != State::Open || !self.options.drops_unstorable {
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
        let is_dropped = self.state == State::Open && self.options.drops_unstorable;
        match Skipped::new(frame, frame.len(), fault.clone()).filter(|_| is_dropped) {
            Some(mut skipped) => {
                skipped.take(frame);
                self.finish_skipped(skipped);
            }
            None => self.handle_framing_error(fault),
        }
    }

    fn finish_skipped(&mut self, skipped: Skipped) {
        let (packet_id, is_violation) = (skipped.packet_id(), skipped.is_violation());
        if packet_id.is_none() && (is_violation || skipped.qos != Qos::AtMostOnce) {
            return self.handle_framing_error(&skipped.fault);
        }
        // It may have given an alias another topic. Later messages must not go to the old one.
        self.aliases.clear();
        let ending = is_violation.then(|| skipped.fault.reason());
        let topic = String::from_utf8_lossy(&skipped.topic).into_owned();
        self.drop_publish((skipped.qos, packet_id), (topic, skipped.fault), ending);
    }

    /// Responds to a publish in its turn. With `ending`, the connection closes after that.
    pub(super) fn drop_publish(
        &mut self,
        (qos, packet_id): (Qos, Option<u16>),
        (topic, fault): (String, FramingError),
        ending: Option<ReasonCode>,
    ) {
        if self.ending.is_some() {
            return;
        }
        let outcome = match (self.version, fault.reason()) {
            (Version::V31 | Version::V311, _) => ReasonCode::Success,
            (Version::V5, ReasonCode::TopicNameInvalid) => ReasonCode::TopicNameInvalid,
            (Version::V5, ReasonCode::PacketTooLarge | ReasonCode::QuotaExceeded) => {
                ReasonCode::QuotaExceeded
            }
            (Version::V5, _) => ReasonCode::ImplementationSpecific,
        };
        let token = packet_id.and_then(|packet_id| self.take_token((qos, packet_id), false, 0));
        self.ending = self.ending.or(ending);
        if token.is_some() || packet_id.is_none() {
            self.outputs.push(Output::Dropped(Box::new(Dropped {
                topic,
                fault,
                is_acknowledged: token.is_some() && !outcome.is_error(),
            })));
        }
        match token {
            Some(token) => self.handle_published(token, outcome),
            None => self.end_when_answered(),
        }
    }
}
