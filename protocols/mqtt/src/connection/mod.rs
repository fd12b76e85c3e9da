//! One connection of a client, from its first byte to its last.
//!
//! What it is        the order of packets, versions, keep-alive, topic aliases, and what is
//!                   acknowledged when. The owner gives it whole frames and carries out what it
//!                   asks for.
//! What it is not    a socket, a session store, a log.
//! Invariants        1. nothing is acknowledged before [`Connection::handle_published`].
//!                   2. between CONNECT and [`Connection::handle_opened`] no packet is taken.
//!                   3. after [`Output::Close`] there is no further output.
//! Source            MQTT 5.0 §3, §4; MQTT 3.1.1.
//! Reading order     [`Connection::handle_frame`], [`Connection::poll_output`]; then the phases:
//!                   `open`, `publish`, `end`. [`WaitState`] has the outputs that must wait.

mod end;
mod open;
mod overtaking;
mod publish;
#[cfg(test)]
mod tests;
mod unstorable;
mod waiting;

use std::sync::Arc;

use mqtt_wire::encode;
use mqtt_wire::encode::{Acknowledgement, Delivery};
use mqtt_wire::framing::{
    CONNECT, FrameStatus, FramingError, NO_CONNECT, check_connect_flags, decode, poll_frame,
    version_of_connect, without_bridge_sign,
};
use mqtt_wire::message::{Message, Qos};
use mqtt_wire::packet::{Connect, Incoming, Subscribe, Unsubscribe, Version};
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::view::PublishView;
use smallvec::SmallVec;

pub use self::publish::Accepted;
pub use self::unstorable::Dropped;
use self::unstorable::Skipped;
pub use self::waiting::{Obtained, Wait, WaitState};
use crate::inbound::{Inbound, PublishToken};
use crate::limits::{
    CONNECT_BYTES_MAX, CONNECT_TIMEOUT_MS, RECEIVED_IDS_MAX, STALLED_PUBLISHES_MAX,
    WAITING_PUBLISHES_MAX,
};
use crate::outbound::ReceiveLimits;
use crate::window_size::Requests;

/// What a connection may be told once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// Largest packet in bytes after CONNECT.
    pub packet_bytes_max: usize,
    /// Longest keep-alive in seconds; a longer one, or none, becomes this. 0 leaves the choice to
    /// the client.
    pub keep_alive_seconds_max: u16,
    /// Largest quality that is taken.
    pub qos_max: Qos,
    /// A message that can never be stored gets a response; otherwise it only disconnects.
    pub drops_unstorable: bool,
}

/// What the owner is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Check who it is and open the session; then [`Connection::handle_opened`] or
    /// [`Connection::handle_refused`].
    Open(Box<Connect>),
    /// Append the message. With a token [`Connection::handle_published`] is to follow.
    Publish {
        /// `None` with QoS 0.
        token: Option<PublishToken>,
        /// Packet identifier with QoS 2.
        exactly_once_id: Option<u16>,
        /// The message.
        message: Message,
    },
    /// Report a message that can never be stored.
    Dropped(Box<Dropped>),
    /// Store that the identifier is free; then [`Connection::handle_released`].
    Release(u16),
    /// Take the subscriptions; then [`Connection::handle_subscribed`].
    Subscribe(Subscribe),
    /// Drop subscriptions; then [`Connection::handle_unsubscribed`].
    Unsubscribe(Unsubscribe),
    /// PUBACK: the delivery with this identifier is complete.
    Delivered(u16),
    /// PUBREC for a delivery with QoS 2; [`Connection::send_pubrel`] is to follow.
    Received(u16),
    /// PUBCOMP: the identifier of a delivery with QoS 2 is free.
    Completed(u16),
    /// Close the socket when what was sent is written.
    Close(Closing),
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closing {
    /// Whether the last will is to be published.
    pub publishes_will: bool,
    /// A session expiry in seconds that takes the place of the one of CONNECT.
    pub session_expiry_seconds: Option<u32>,
    /// Why, for the log.
    pub reason: ReasonCode,
}

/// What is known of a session that was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenedSession {
    /// There was one.
    pub is_present: bool,
    /// Identifiers that were received with QoS 2 and not released.
    pub received_ids: Vec<u16>,
    /// The client identifier that was chosen for a client without one.
    pub assigned_client_id: Option<Arc<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No CONNECT yet.
    New,
    /// CONNECT is being answered.
    Opening,
    Open,
    Closed,
}

/// The state of one connection.
#[derive(Debug)]
pub struct Connection {
    options: ConnectionOptions,
    state: State,
    version: Version,
    /// Another broker that bridges to this one with a version before MQTT 5.
    is_bridge: bool,
    /// Its CONNACK has accepted it, perhaps before the session was open.
    is_accepted: bool,
    inbound: Inbound,
    aliases: Vec<Option<Arc<str>>>,
    /// The Topic Alias Maximum of its CONNACK.
    offered_alias_count: u16,
    keep_alive_ms: u64,
    last_heard_ms: u64,
    requests: Requests,
    client_receive_maximum: u16,
    client_packet_bytes_max: u32,
    /// Of CONNECT: whether the session outlives the connection.
    keeps_session: bool,
    /// No publish is taken any more. The connection ends with this reason when the earlier ones
    /// have their responses.
    ending: Option<ReasonCode>,
    /// When the unconfirmed QoS 2 identifiers of a client that has too many are released.
    confirmation_due_ms: Option<u64>,
    /// The last thing that was refused, for the log.
    fault: Option<Box<FramingError>>,
    /// The oversized message that is being discarded.
    skipped: Option<Box<Skipped>>,
    out: Vec<u8>,
    /// A frame seldom has more than one, which then takes no allocation.
    outputs: SmallVec<Output, 1>,
}

impl Connection {
    /// A connection that was accepted at `now_ms`.
    #[must_use]
    pub fn new(now_ms: u64, options: ConnectionOptions) -> Self {
        Self {
            options,
            state: State::New,
            version: Version::V311,
            is_bridge: false,
            is_accepted: false,
            inbound: Inbound::default(),
            aliases: Vec::new(),
            offered_alias_count: crate::limits::TOPIC_ALIAS_MAX,
            keep_alive_ms: 0,
            last_heard_ms: now_ms,
            requests: Requests::default(),
            client_receive_maximum: u16::MAX,
            client_packet_bytes_max: u32::MAX,
            keeps_session: false,
            ending: None,
            confirmation_due_ms: None,
            fault: None,
            skipped: None,
            out: Vec::new(),
            outputs: SmallVec::new(),
        }
    }

    /// Takes one complete frame. Only when [`Connection::can_take`] says so.
    pub fn handle_frame(&mut self, now_ms: u64, frame: &[u8]) {
        self.last_heard_ms = now_ms;
        let packet = match self.state {
            State::New => self.decode_connect(frame),
            State::Open => decode(self.version, frame),
            State::Opening | State::Closed => return,
        };
        match packet {
            Ok(packet) => self.handle_packet(packet),
            Err(error) => self.handle_undecoded(frame, &error),
        }
    }

    fn decode_connect(&mut self, frame: &[u8]) -> Result<Incoming, FramingError> {
        let plain = without_bridge_sign(frame);
        self.is_bridge = plain.is_some();
        let frame = plain.as_deref().unwrap_or(frame);
        self.version = version_of_connect(frame)?;
        check_connect_flags(frame)?;
        decode(self.version, frame)
    }

    /// The bytes are no packet that this client may send.
    pub fn handle_framing_error(&mut self, error: &FramingError) {
        self.fault = Some(Box::new(error.clone()));
        match self.state {
            State::New if error.reason() == ReasonCode::UnsupportedProtocolVersion => {
                // The form that every version understands.
                self.refuse(Version::V311, error.reason());
            }
            // Before a valid CONNECT it may be anything: nothing is said [MQTT-3.1.4-1].
            State::New | State::Opening => self.close(error.reason()),
            State::Open => self.disconnect(error.reason()),
            State::Closed => {}
        }
    }

    fn handle_packet(&mut self, packet: Incoming) {
        match (self.state, packet) {
            (State::New, Incoming::Connect(connect)) => self.handle_connect(connect),
            (State::New, _) => self.close(ReasonCode::ProtocolError),
            (_, Incoming::Connect(_)) => self.reject("a second CONNECT", ReasonCode::ProtocolError),
            (_, Incoming::Publish(publish)) => {
                let accepted = self.accept(PublishView::of(&publish));
                self.outputs.extend(accepted.map(|one| one.to_output()));
            }
            (_, Incoming::Puback(id)) => self.outputs.push(Output::Delivered(id)),
            (_, Incoming::Pubrel(id)) => self.handle_pubrel(id),
            (_, Incoming::Subscribe(mut subscribe)) => {
                if self.is_bridge {
                    subscribe.take_as_bridge();
                }
                self.outputs.push(Output::Subscribe(subscribe));
            }
            (_, Incoming::Unsubscribe(unsubscribe)) => {
                self.outputs.push(Output::Unsubscribe(unsubscribe));
            }
            (_, Incoming::Pingreq) => encode::pingresp(&mut self.out),
            (_, Incoming::Disconnect(disconnect)) => self.handle_disconnect(disconnect),
            (_, Incoming::Pubrec(id)) => {
                self.requests.add(self.last_heard_ms);
                self.outputs.push(Output::Received(id));
            }
            (_, Incoming::Pubcomp(id)) => self.outputs.push(Output::Completed(id)),
            (_, Incoming::Auth) => self.reject("unexpected AUTH", ReasonCode::ProtocolError),
        }
    }

    /// Records why something is refused.
    fn note(&mut self, text: &'static str, reason: ReasonCode) {
        self.fault = Some(Box::new(FramingError::Rule(text, reason)));
    }

    /// Ends the connection because of what the client sent.
    fn reject(&mut self, text: &'static str, reason: ReasonCode) {
        self.note(text, reason);
        self.handle_end(reason);
    }

    /// Why the last packet or the client was refused, if it was. Each fault is returned once.
    pub fn poll_fault(&mut self) -> Option<FramingError> {
        self.fault.take().map(|fault| *fault)
    }

    /// Removes the packet at `start` of the output if it exceeds the client's Maximum Packet Size
    /// [MQTT-3.1.2-24]. Returns whether it fits.
    fn fits_client(&mut self, start: usize, tail_bytes: usize) -> bool {
        let bytes = u32::try_from(self.out.len() - start + tail_bytes).unwrap_or(u32::MAX);
        let fits = bytes <= self.client_packet_bytes_max;
        if !fits {
            self.out.truncate(start);
        }
        fits
    }

    /// Sends a response without which the connection cannot continue.
    fn respond(&mut self, write: impl FnOnce(&mut Vec<u8>, Version)) {
        if self.state != State::Open {
            return;
        }
        let start = self.out.len();
        write(&mut self.out, self.version);
        if !self.fits_client(start, 0) {
            let text = "a response exceeds the client's Maximum Packet Size";
            self.reject(text, ReasonCode::PacketTooLarge);
        }
    }

    /// Sends PUBREL for a delivery with QoS 2.
    pub fn send_pubrel(&mut self, packet_id: u16) {
        let (kind, reason) = (Acknowledgement::Pubrel, ReasonCode::Success);
        self.respond(|out, version| encode::acknowledgement(out, version, kind, packet_id, reason));
    }

    /// Part of a large packet has arrived, or the server keeps it waiting: the client is not idle.
    pub fn handle_progress(&mut self, now_ms: u64) {
        if self.state == State::Open {
            self.last_heard_ms = now_ms;
        }
    }

    /// The subscriptions are taken; one reason per filter.
    pub fn handle_subscribed(&mut self, packet_id: u16, reasons: &[ReasonCode]) {
        self.respond(|out, version| encode::suback(out, version, packet_id, reasons));
    }

    /// The subscriptions are dropped; one reason per filter.
    pub fn handle_unsubscribed(&mut self, packet_id: u16, reasons: &[ReasonCode]) {
        self.respond(|out, version| encode::unsuback(out, version, packet_id, reasons));
    }

    /// Sends a message to the client; whether it fits what the client takes. A message that is too
    /// large for the client is passed over, as if it had been delivered [MQTT-3.1.2-25].
    pub fn deliver(&mut self, message: &Message, delivery: &Delivery) -> bool {
        self.deliver_head(message, delivery, 0)
    }

    /// As [`Connection::deliver`], for a payload that continues for `tail_bytes`. The caller sends
    /// those directly after the bytes of the next [`Connection::poll_send`].
    pub fn deliver_head(
        &mut self,
        message: &Message,
        delivery: &Delivery,
        tail_bytes: usize,
    ) -> bool {
        if self.state != State::Open {
            return false;
        }
        let start = self.out.len();
        encode::publish_head(&mut self.out, self.version, message, delivery, tail_bytes);
        self.fits_client(start, tail_bytes)
    }

    /// The client answers a PINGREQ that stands behind publishes that wait.
    pub fn handle_early_pingreq(&mut self, now_ms: u64) {
        if self.state == State::Open {
            self.last_heard_ms = now_ms;
            encode::pingresp(&mut self.out);
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        (!self.outputs.is_empty()).then(|| self.outputs.remove(0))
    }

    /// Takes back the buffer of [`Connection::poll_send`], if it is no larger than a window of
    /// acknowledgements.
    pub fn reuse_send_buffer(&mut self, mut buffer: Vec<u8>) {
        if self.out.is_empty() && buffer.capacity() <= 4 * WAITING_PUBLISHES_MAX {
            buffer.clear();
            self.out = buffer;
        }
    }

    /// Bytes for the client; empty when there are none.
    pub fn poll_send(&mut self) -> Vec<u8> {
        match self.out.is_empty() {
            true => Vec::new(),
            false => std::mem::take(&mut self.out),
        }
    }

    /// When [`Connection::handle_timeout`] is due at the earliest, ms.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        let confirmation_due_ms = self.confirmation_due_ms.filter(|_| self.is_open());
        let silence_due_ms = self.silence_due_ms();
        silence_due_ms.into_iter().chain(confirmation_due_ms).min()
    }

    /// Whether a publish has brought [`Connection::poll_timeout`] forward.
    #[must_use]
    pub fn awaits_confirmations(&self) -> bool {
        self.is_open() && self.confirmation_due_ms.is_some()
    }

    /// When a client that sends nothing is disconnected.
    fn silence_due_ms(&self) -> Option<u64> {
        match self.state {
            State::New => Some(self.last_heard_ms + CONNECT_TIMEOUT_MS),
            State::Open if self.keep_alive_ms > 0 => Some(self.last_heard_ms + self.keep_alive_ms),
            State::Opening | State::Open | State::Closed => None,
        }
    }

    /// The client's latest packets that need a response.
    #[must_use]
    pub fn requests(&self) -> Requests {
        self.requests
    }

    /// The client's Maximum Packet Size.
    #[must_use]
    pub fn client_packet_bytes_max(&self) -> usize {
        usize::try_from(self.client_packet_bytes_max).unwrap_or(usize::MAX)
    }

    /// Whether a frame that begins with this byte may be given now. A publish with QoS 1 or 2 waits
    /// while [`WAITING_PUBLISHES_MAX`] others are not acknowledged. Those that wait for the
    /// client's PUBREL do not count.
    #[must_use]
    pub fn can_take(&self, first_byte: u8) -> bool {
        let is_acknowledged = first_byte & 0xf0 == 0x30 && first_byte & 0x06 != 0;
        match self.state {
            State::New => true,
            State::Open if is_acknowledged => self.inbound.waiting() < WAITING_PUBLISHES_MAX,
            State::Open => true,
            State::Opening | State::Closed => false,
        }
    }

    /// Whether a publish that [`Connection::can_take`] holds back may be given in a disk stall.
    #[must_use]
    pub fn can_take_while_stalled(&self, first_byte: u8) -> bool {
        let is_exact = first_byte & 0x04 != 0;
        let count_max = if is_exact {
            RECEIVED_IDS_MAX
        } else {
            STALLED_PUBLISHES_MAX
        };
        self.is_open() && self.inbound.unfinished() < count_max
    }

    /// Looks for the end of the first packet in `buffer`. What is no CONNECT is refused by its
    /// first byte: a client of another protocol may never send as many as its second one says.
    ///
    /// # Errors
    /// What [`poll_frame`] says; [`FramingError::Rule`]: not a CONNECT where one is due.
    pub fn poll_frame(&self, buffer: &[u8]) -> Result<FrameStatus, FramingError> {
        if self.state == State::New && buffer.first().is_some_and(|first| first & 0xf0 != CONNECT) {
            return Err(NO_CONNECT);
        }
        if self.skipped.is_some() {
            return Ok(FrameStatus::HeaderMissing);
        }
        poll_frame(buffer, self.frame_bytes_max())
    }

    /// Largest frame in bytes that is taken now.
    fn frame_bytes_max(&self) -> usize {
        match self.state {
            State::New | State::Opening => CONNECT_BYTES_MAX.min(self.options.packet_bytes_max),
            State::Open | State::Closed => self.options.packet_bytes_max,
        }
    }

    /// Publishes of the client whose outcome is not known.
    #[must_use]
    pub fn waiting_publishes(&self) -> usize {
        self.inbound.waiting()
    }

    /// Identifiers between PUBREC and PUBREL.
    pub fn received_ids(&self) -> impl Iterator<Item = u16> {
        self.inbound.received()
    }

    /// How many messages the client takes without acknowledging.
    #[must_use]
    pub fn receive_limits(&self) -> ReceiveLimits {
        match self.version {
            Version::V31 | Version::V311 => ReceiveLimits::UNSTATED,
            Version::V5 => ReceiveLimits::stated(self.client_receive_maximum),
        }
    }

    /// Version of the protocol; meaningful after CONNECT.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Whether a CONNECT is being answered.
    #[must_use]
    pub fn is_opening(&self) -> bool {
        self.state == State::Opening
    }

    /// Whether CONNACK said success and the end has not come.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }
}
