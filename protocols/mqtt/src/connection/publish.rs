//! Publishes of the client, from PUBLISH to PUBACK or PUBCOMP.
//!
//! What it is not    the order of acknowledgements and what was received already: [`Inbound`]
//!                   remembers that.
//! Source            MQTT 5.0 §3.3 to §3.7, §4.3, §4.9.
//!
//! [`Inbound`]: crate::inbound::Inbound

use std::sync::Arc;

use mqtt_wire::encode;
use mqtt_wire::encode::Acknowledgement;
use mqtt_wire::framing::FramingError;
use mqtt_wire::message::Qos;
use mqtt_wire::packet::Version;
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::view::{MessageView, PublishView};

use super::{Connection, Output, State};
use crate::inbound::{Admission, PublishToken};
use crate::limits::{CONFIRMATION_TIMEOUT_MS, TOPIC_ALIAS_BYTES, TOPIC_ALIAS_MAX};
use crate::sys::is_reserved;

/// An [`Output::Publish`] that borrows from its frame.
#[derive(Debug)]
pub struct Accepted<'a> {
    /// `None` with QoS 0.
    pub token: Option<PublishToken>,
    /// Packet identifier with QoS 2.
    pub exactly_once_id: Option<u16>,
    message: MessageView<'a>,
    /// The topic, if the packet has an alias.
    aliased: Option<Arc<str>>,
}

impl Accepted<'_> {
    /// The message.
    #[must_use]
    pub fn message(&self) -> MessageView<'_> {
        let mut message = self.message;
        message.topic = self.aliased.as_deref().unwrap_or(message.topic);
        message
    }

    /// Copies the message, for an owner that has to wait.
    #[must_use]
    pub fn to_output(&self) -> Output {
        Output::Publish {
            token: self.token,
            exactly_once_id: self.exactly_once_id,
            message: self.message().to_message(),
        }
    }
}

impl Connection {
    /// As [`Connection::handle_frame`], but a message is returned instead of being copied, unless
    /// other outputs precede it.
    pub fn accept_frame<'a>(&mut self, now_ms: u64, frame: &'a [u8]) -> Option<Accepted<'a>> {
        if self.state == State::Open
            && self.outputs.is_empty()
            && let Some(publish) = PublishView::parse(self.version, frame)
        {
            self.last_heard_ms = now_ms;
            return self.accept(publish);
        }
        self.handle_frame(now_ms, frame);
        None
    }

    pub(super) fn accept<'a>(&mut self, publish: PublishView<'a>) -> Option<Accepted<'a>> {
        if publish.message.qos == Qos::ExactlyOnce
            && let Some(packet_id) = publish.packet_id
        {
            self.confirm(packet_id);
        }
        if self.ending.is_some() {
            self.end_when_answered();
            return None;
        }
        let PublishView {
            message,
            dup,
            packet_id,
            topic_alias,
        } = publish;
        let aliased = topic_alias.map(|alias| self.resolve_alias(alias, message.topic));
        let mut accepted = Accepted {
            token: None,
            exactly_once_id: packet_id.filter(|_| message.qos == Qos::ExactlyOnce),
            message,
            aliased: aliased
                .transpose()
                .map_err(|reason| {
                    self.handle_invalid_alias(&message, packet_id.filter(|_| dup), reason)
                })
                .ok()?,
        };
        let message = accepted.message();
        if message.qos > self.options.qos_max {
            self.disconnect(ReasonCode::QosNotSupported);
            return None;
        }
        let is_denied = is_reserved(message.topic);
        if is_denied {
            let (text, reason) = ("clients cannot publish to $SYS", ReasonCode::NotAuthorized);
            if packet_id.is_some() && self.drops_unstorable() {
                let (topic, fault) = (message.topic.to_owned(), FramingError::Rule(text, reason));
                self.drop_publish((message.qos, packet_id), (topic, fault), None);
                return None;
            }
            self.note(text, reason);
        }
        if let Some(packet_id) = packet_id {
            let token = self.take_token((message.qos, packet_id), dup, digest(&message))?;
            if is_denied {
                self.handle_published(token, ReasonCode::NotAuthorized);
            }
            accepted.token = Some(token);
        }
        (!is_denied).then_some(accepted)
    }

    /// The first attempt only disconnects, because most clients repeat a message with its topic
    /// name. `repeated_id` is that of a retransmission, which would fail on every connection.
    fn handle_invalid_alias(
        &mut self,
        message: &MessageView<'_>,
        repeated_id: Option<u16>,
        reason: ReasonCode,
    ) {
        let text = "the topic alias is not set or above the limit of 16";
        if repeated_id.is_none() || !self.options.drops_unstorable {
            return self.reject(text, reason);
        }
        let (topic, fault) = (message.topic.to_owned(), FramingError::Rule(text, reason));
        self.drop_publish((message.qos, repeated_id), (topic, fault), Some(reason));
    }

    /// `None` for a retransmission or a publish beyond the limit, which are handled here.
    pub(super) fn take_token(
        &mut self,
        (qos, packet_id): (Qos, u16),
        dup: bool,
        digest: u32,
    ) -> Option<PublishToken> {
        self.requests.add(self.last_heard_ms);
        match self.inbound.handle_publish(qos, packet_id, dup, digest) {
            Admission::Publish(token) => return Some(token),
            Admission::Waiting => {}
            Admission::Again => self.acknowledge(qos, packet_id, ReasonCode::Success),
            Admission::Exceeded => self.handle_overrun(),
        }
        None
    }

    /// The memory of its topic aliases, with the allocator's overhead.
    #[must_use]
    pub fn alias_bytes(&self) -> usize {
        let topics = self.aliases.iter().flatten();
        let topic_bytes: usize = topics.map(|topic| TOPIC_ALIAS_BYTES + topic.len()).sum();
        topic_bytes + self.aliases.capacity() * size_of::<Option<Arc<str>>>()
    }

    fn resolve_alias(&mut self, alias: u16, topic: &str) -> Result<Arc<str>, ReasonCode> {
        if alias == 0 || alias > TOPIC_ALIAS_MAX {
            return Err(ReasonCode::TopicAliasInvalid);
        }
        let place = usize::from(alias - 1);
        if self.aliases.len() <= place {
            self.aliases.resize(place + 1, None);
        }
        let slot = self
            .aliases
            .get_mut(place)
            .ok_or(ReasonCode::TopicAliasInvalid)?;
        if !topic.is_empty() && slot.as_deref() != Some(topic) {
            *slot = Some(topic.into());
        }
        // An alias that was never set [MQTT 5.0 §3.3.2.3.4].
        slot.clone().ok_or(ReasonCode::ProtocolError)
    }

    /// The message is committed, or refused. A client before MQTT 5 cannot hear of a refusal: it is
    /// disconnected, and sends again. So is any client after [`ReasonCode::ServerUnavailable`],
    /// which stands for an unknown outcome: a reason code would make it drop the message.
    pub fn handle_published(&mut self, token: PublishToken, outcome: ReasonCode) {
        self.inbound.handle_outcome(token, outcome);
        if self.disconnects_for(outcome) {
            // Until the earlier publishes are answered, later ones must not overtake this one.
            self.ending = self.ending.or(Some(outcome));
        }
        while let Some(finished) = self.inbound.poll_finished() {
            if self.disconnects_for(finished.reason) {
                return self.disconnect(finished.reason);
            }
            self.acknowledge(finished.qos, finished.packet_id, finished.reason);
        }
        self.end_when_answered();
    }

    fn disconnects_for(&self, outcome: ReasonCode) -> bool {
        outcome == ReasonCode::ServerUnavailable
            || (outcome.is_error() && self.version != Version::V5)
    }

    fn acknowledge(&mut self, qos: Qos, packet_id: u16, reason: ReasonCode) {
        let kind = match qos {
            Qos::AtMostOnce | Qos::AtLeastOnce => Acknowledgement::Puback,
            Qos::ExactlyOnce => Acknowledgement::Pubrec,
        };
        if self.state == State::Open {
            encode::acknowledgement(&mut self.out, self.version, kind, packet_id, reason);
        }
    }

    pub(super) fn handle_pubrel(&mut self, packet_id: u16) {
        self.confirm(packet_id);
        match self.inbound.handle_pubrel(packet_id) {
            Some(true) => self.outputs.push(Output::Release(packet_id)),
            Some(false) => {}
            // Its PUBCOMP was lost. With 0x92, MQTT.js would report that the publish has failed.
            None => self.complete(packet_id),
        }
    }

    /// The identifier is free again, durably.
    pub fn handle_released(&mut self, packet_id: u16) {
        if !self.inbound.is_unconfirmed(packet_id) {
            self.complete(packet_id);
        }
        self.inbound.handle_released(packet_id);
        self.end_when_answered();
    }

    fn confirm(&mut self, packet_id: u16) {
        if self.inbound.confirm(packet_id)
            && let Some(due_ms) = &mut self.confirmation_due_ms
        {
            *due_ms = self.last_heard_ms + CONFIRMATION_TIMEOUT_MS;
        }
    }

    /// Releases the identifiers that the client has not confirmed. It must repeat all that it knows
    /// after CONNACK [MQTT-4.4.0-1], so it has lost these, and they would block it for ever.
    pub(super) fn release_forgotten(&mut self, now_ms: u64) {
        self.confirmation_due_ms = Some(now_ms + CONFIRMATION_TIMEOUT_MS);
        for packet_id in Vec::from_iter(self.inbound.unconfirmed()) {
            if self.inbound.handle_pubrel(packet_id) == Some(true) {
                self.outputs.push(Output::Release(packet_id));
            }
        }
    }

    fn complete(&mut self, packet_id: u16) {
        let (kind, reason) = (Acknowledgement::Pubcomp, ReasonCode::Success);
        if self.state == State::Open {
            encode::acknowledgement(&mut self.out, self.version, kind, packet_id, reason);
        }
    }

    fn handle_overrun(&mut self) {
        let text = "more than 1024 QoS 2 publishes without PUBREL";
        self.note(text, ReasonCode::ReceiveMaximumExceeded);
        self.ending = Some(match self.version {
            Version::V5 => ReasonCode::ReceiveMaximumExceeded,
            Version::V31 | Version::V311 => ReasonCode::QuotaExceeded,
        });
        if self.inbound.unconfirmed().next().is_some() {
            self.confirmation_due_ms = Some(self.last_heard_ms + CONFIRMATION_TIMEOUT_MS);
        }
        self.end_when_answered();
    }

    /// Disconnects a client once the publishes that were taken have their responses. Any earlier,
    /// it would repeat the same ones for ever. An MQTT 3 client that has sent too many must also
    /// release them, which some only begin when all are sent. Identifiers of earlier
    /// connections must be confirmed or released.
    pub(super) fn end_when_answered(&mut self) {
        let Some(reason) = self.ending else { return };
        let open_count = match reason == ReasonCode::QuotaExceeded {
            true => self.inbound.unfinished(),
            false => self.inbound.waiting(),
        };
        let is_unconfirmed =
            self.awaits_confirmations() && self.inbound.unconfirmed().next().is_some();
        if open_count == 0 && !is_unconfirmed {
            self.disconnect(reason);
        }
    }
}

/// Tells publishes with the same identifier apart.
fn digest(message: &MessageView<'_>) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(message.topic.as_bytes()), message.payload)
}
