//! Packets over a connection to a bridged broker, with or without WebSocket.
//!
//! Invariants:
//! 1. At most one large packet is in memory. One above the limit is skipped as it arrives.
//! 2. Writing never keeps the bridge from reading: the broker may be waiting to write too.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_mqtt_storage::base::limits::MQTT_READ_AHEAD_BYTES;
use daemon_outbound::tokio_stream::Stream;
use mqtt_wire::websocket::{WebSocket, WebSocketError, client as websocket};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

use crate::limits::MQTT_BRIDGE_FRAME_BYTES;

const CLOSED: &str = "the broker has closed the connection; if it always does, another client may \
                      have the same client.id";

/// The longest topic and a packet identifier.
const PUBLISH_HEAD_BYTES: usize = 2 + 65_535 + 2;

/// One packet of the broker.
pub(super) struct Frame {
    /// All of it, or its beginning if it is too large.
    pub(super) bytes: BytesMut,
    pub(super) header_bytes: usize,
    /// Its size, if that is above the limit.
    pub(super) oversize: Option<usize>,
}

/// The incoming half of a connection.
pub(super) struct Reader {
    stream: ReadHalf<Stream>,
    websocket: Option<WebSocket>,
    input: BytesMut,
    /// A packet that is too large, and how many of its bytes are still to come.
    skipping: Option<(Frame, usize)>,
    /// Reported after the packets that came before it.
    failure: Option<String>,
    packet_bytes_max: usize,
}

/// The outgoing half.
pub(super) struct Writer {
    stream: WriteHalf<Stream>,
    is_websocket: bool,
    /// Packets that are written together, after `taken`.
    collected: BytesMut,
    taken: Bytes,
    /// What goes to the socket next.
    wire: Bytes,
    pong: Vec<u8>,
    needs_flush: bool,
}

fn random_mask() -> [u8; 4] {
    uuid::Uuid::new_v4().as_fields().0.to_be_bytes()
}

/// Splits a connection, after the WebSocket handshake if the address asks for one.
pub(super) async fn open(
    stream: Stream,
    config: &BridgeConfig,
    packet_bytes_max: usize,
) -> Result<(Reader, Writer), String> {
    let (incoming, outgoing) = tokio::io::split(stream);
    let mut reader = Reader {
        stream: incoming,
        websocket: None,
        input: BytesMut::new(),
        skipping: None,
        failure: None,
        packet_bytes_max,
    };
    let mut writer = Writer {
        stream: outgoing,
        is_websocket: config.websocket_path.is_some(),
        collected: BytesMut::new(),
        taken: Bytes::new(),
        wire: Bytes::new(),
        pong: Vec::new(),
        needs_flush: false,
    };
    let Some(path) = &config.websocket_path else {
        return Ok((reader, writer));
    };
    let (nonce, mut host) = (uuid::Uuid::new_v4().into_bytes(), config.address.clone());
    host.host = config.tls_files.server_name.clone().unwrap_or(host.host);
    let (host, default_port) = (
        host.to_string(),
        if config.has_tls { ":443" } else { ":80" },
    );
    writer.wire = websocket::request(
        host.strip_suffix(default_port).unwrap_or(&host),
        path,
        nonce,
    )
    .into();
    writer.write().await?;
    loop {
        let hinted = |_| "no WebSocket handshake; check the scheme and the port in address";
        reader.fill().await.map_err(hinted)?;
        if let Some((length, socket)) = websocket::accept(&reader.input, nonce, random_mask())? {
            reader.websocket = Some(socket);
            reader.input.advance(length);
            reader.unframe(0);
            return Ok((reader, writer));
        }
    }
}

impl Writer {
    /// Whether [`Writer::write`] has work.
    pub(super) fn is_pending(&self) -> bool {
        self.needs_flush
    }

    /// Where packets are added.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        self.needs_flush = true;
        &mut self.collected
    }

    /// Responds to the latest WebSocket pings.
    pub(super) fn queue_pong(&mut self, reader: &mut Reader) {
        let pong = reader.websocket.as_mut().map(WebSocket::poll_send);
        if let Some(pong) = pong.filter(|pong| !pong.is_empty() && reader.failure.is_none()) {
            (self.pong, self.needs_flush) = (pong, true);
        }
    }

    /// Writes all that is queued. Safe to cancel.
    pub(super) async fn write(&mut self) -> Result<(), String> {
        loop {
            if self.wire.is_empty() {
                self.wire = self.next_bytes();
            }
            if self.wire.is_empty() {
                break;
            }
            match self.stream.write(&self.wire).await {
                Ok(0) => return Err("the broker takes no more bytes".to_owned()),
                Ok(count) => self.wire.advance(count),
                Err(error) => return Err(error.to_string()),
            }
        }
        self.stream
            .flush()
            .await
            .map_err(|error| error.to_string())?;
        self.needs_flush = false;
        Ok(())
    }

    fn next_bytes(&mut self) -> Bytes {
        if !self.pong.is_empty() {
            return std::mem::take(&mut self.pong).into();
        }
        if self.taken.is_empty() {
            // Not split off, which would keep the buffer of a large message.
            self.taken = std::mem::take(&mut self.collected).freeze();
        }
        if !self.is_websocket || self.taken.is_empty() {
            return std::mem::take(&mut self.taken);
        }
        let part = self
            .taken
            .split_to(self.taken.len().min(MQTT_BRIDGE_FRAME_BYTES));
        websocket::frame(&part, random_mask()).into()
    }
}

impl Reader {
    /// Whether a packet has begun to arrive. On a slow link, responses wait after it.
    pub(super) fn is_receiving(&self) -> bool {
        !self.input.is_empty() || self.skipping.is_some()
    }

    /// Waits for more bytes. Safe to cancel.
    pub(super) async fn fill(&mut self) -> Result<(), String> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let known = self.input.len();
        self.input
            .reserve(MQTT_READ_AHEAD_BYTES.saturating_sub(known).max(1));
        // Frames are copied, so they are read in parts.
        let most = self
            .websocket
            .as_ref()
            .map_or(usize::MAX, |_| MQTT_BRIDGE_FRAME_BYTES);
        let mut space = bytes::BufMut::limit(&mut self.input, most);
        match self.stream.read_buf(&mut space).await {
            Ok(1..) => self.unframe(known),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                return Err(error.to_string());
            }
            Ok(0) | Err(_) => return Err(CLOSED.to_owned()),
        }
        Ok(())
    }

    /// Replaces the WebSocket frames from `start` on with their payload.
    fn unframe(&mut self, start: usize) {
        let Some(websocket) = &mut self.websocket else {
            return;
        };
        let mut payload = Vec::new();
        self.failure = match websocket.handle_bytes(self.input.split_at(start).1, &mut payload) {
            Ok(()) => None,
            Err(WebSocketError::Closed) => Some(CLOSED.to_owned()),
            Err(error) => Some(error.to_string()),
        };
        self.input.truncate(start);
        self.input.extend_from_slice(&payload);
    }

    /// The next packet, if it has arrived.
    pub(super) fn next_frame(&mut self) -> Result<Option<Frame>, String> {
        if let Some((_, left)) = &mut self.skipping {
            let count = self.input.len().min(*left);
            self.input.advance(count);
            *left -= count;
            return Ok(self
                .skipping
                .take_if(|(_, left)| *left == 0)
                .map(|(frame, _)| frame));
        }
        let Some((header_bytes, body_bytes)) = lengths(&self.input)? else {
            return Ok(None);
        };
        let oversize = (body_bytes > self.packet_bytes_max).then_some(body_bytes);
        let kept = oversize.map_or(body_bytes, |bytes| bytes.min(PUBLISH_HEAD_BYTES));
        if let missing @ 1.. = (header_bytes + kept).saturating_sub(self.input.len()) {
            self.input.reserve(missing);
            return Ok(None);
        }
        let mut bytes = self.input.split_to(header_bytes + kept);
        // A large packet keeps the buffer and frees it; a small one must not pin it.
        match bytes.len() > MQTT_READ_AHEAD_BYTES {
            true => self.input = BytesMut::from(&self.input[..]),
            false => bytes = BytesMut::from(&bytes[..]),
        }
        self.skipping = Some((
            Frame {
                bytes,
                header_bytes,
                oversize,
            },
            body_bytes - kept,
        ));
        self.next_frame()
    }
}

/// The bytes of a packet's fixed header, and those after it.
fn lengths(input: &[u8]) -> Result<Option<(usize, usize)>, String> {
    let length = variable_integer(input.get(1..).unwrap_or_default());
    if length.is_none() && input.len() > 4 {
        return Err("malformed packet: invalid length".to_owned());
    }
    Ok(length.map(|(bytes, value)| (1 + bytes, value)))
}

/// The bytes and the value of a complete Variable Byte Integer.
pub(super) fn variable_integer(input: &[u8]) -> Option<(usize, usize)> {
    let bytes = input.iter().take(4).position(|byte| *byte < 0x80)? + 1;
    let digits = input.iter().take(bytes).rev();
    Some((
        bytes,
        digits.fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)),
    ))
}
