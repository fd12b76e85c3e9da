//! Where the TLS records to an MQTT client end.
//!
//! A small device closes its connection at a record that exceeds its TLS buffer. It is built for
//! the packets that it expects, so joining them must not make a record larger than they are.
//!
//! The splitter reads the headers in the outgoing bytes, because a node that relays a client has
//! nothing else.
//!
//! Invariant: a record above [`JOINED_RECORD_BYTES_MAX`] has bytes of only one packet, which is
//! itself above that size.

#[cfg(test)]
mod tests;

use std::io::Cursor;

use smallvec::SmallVec;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::OpCode;

use crate::framing::{FIXED_HEADER_BYTES_MAX, FrameStatus, poll_frame};
use crate::limits::JOINED_RECORD_BYTES_MAX;
use crate::websocket::FRAME_HEADER_BYTES_MAX;

/// The header of a WebSocket frame, and that of its first packet.
const HEADERS_BYTES_MAX: usize = FRAME_HEADER_BYTES_MAX + FIXED_HEADER_BYTES_MAX;

/// The empty line that ends an HTTP response without a body.
const RESPONSE_END: [u8; 4] = *b"\r\n\r\n";

/// Follows all bytes that one client is sent.
#[derive(Debug)]
pub struct RecordSplitter {
    is_websocket: bool,
    /// The last bytes of the response that opens a WebSocket, until that has ended.
    response_tail: Option<[u8; 4]>,
    /// What is in no record yet of the current part.
    rest: Part,
    /// The start of headers that a write has left incomplete.
    headers: SmallVec<u8, HEADERS_BYTES_MAX>,
}

/// An MQTT packet with the header of the WebSocket frame that it begins, or a control frame.
#[derive(Clone, Copy, Debug, Default)]
struct Part {
    bytes: usize,
    /// Its packet exceeds [`JOINED_RECORD_BYTES_MAX`].
    is_large: bool,
    /// Bytes of its WebSocket frame that follow it.
    following_bytes: usize,
}

/// Bytes that are neither MQTT nor WebSocket go in small records from there on.
const MALFORMED: Part = Part {
    bytes: usize::MAX,
    is_large: false,
    following_bytes: 0,
};

impl RecordSplitter {
    /// A splitter for a connection that has been sent nothing yet.
    #[must_use]
    pub fn new(is_websocket: bool) -> Self {
        Self {
            is_websocket,
            response_tail: is_websocket.then_some([0; 4]),
            rest: Part::default(),
            headers: SmallVec::new(),
        }
    }

    /// Takes the next record out of `offered_bytes`, and returns its size, which is at least 1.
    /// `front` is the start of the offered bytes, and not empty. TLS divides a record above 16 KiB.
    pub fn take_record(&mut self, front: &[u8], offered_bytes: usize) -> usize {
        if let Some(tail) = self.response_tail {
            return self.take_response(tail, front);
        }
        if self.rest.bytes == 0 && !self.begin_part(front) {
            return front.len();
        }
        let bytes_max = offered_bytes.min(JOINED_RECORD_BYTES_MAX);
        let mut record_bytes = match self.rest.is_large {
            true => self.rest.bytes.min(offered_bytes),
            false => self.rest.bytes.min(bytes_max),
        };
        self.rest.bytes -= record_bytes;
        while self.rest.bytes == 0
            && let Some(next) = self.parse(front.get(record_bytes..).unwrap_or_default())
            && next.bytes <= bytes_max.saturating_sub(record_bytes)
        {
            record_bytes += next.bytes;
            self.rest = Part { bytes: 0, ..next };
        }
        record_bytes
    }

    fn take_response(&mut self, mut tail: [u8; 4], front: &[u8]) -> usize {
        let mut record_bytes = 0;
        for &byte in front.iter().take(JOINED_RECORD_BYTES_MAX) {
            tail = [tail[1], tail[2], tail[3], byte];
            record_bytes += 1;
            if tail == RESPONSE_END {
                break;
            }
        }
        self.response_tail = (tail != RESPONSE_END).then_some(tail);
        record_bytes
    }

    /// Reads the headers of the next part. False if `front` ends within them.
    fn begin_part(&mut self, front: &[u8]) -> bool {
        let sent_bytes = self.headers.len();
        let wanted = front.iter().take(HEADERS_BYTES_MAX - sent_bytes);
        self.headers.extend(wanted.copied());
        let Some(part) = self.parse(&self.headers) else {
            return false;
        };
        self.headers.clear();
        self.rest = part;
        self.rest.bytes -= sent_bytes;
        true
    }

    /// The part after the current one; `None` if its headers are incomplete.
    fn parse(&self, bytes: &[u8]) -> Option<Part> {
        if !self.is_websocket || self.rest.following_bytes > 0 {
            return parse_packet(bytes, self.rest.following_bytes);
        }
        let mut cursor = Cursor::new(bytes);
        let Ok(parsed) = FrameHeader::parse(&mut cursor) else {
            return Some(MALFORMED);
        };
        let (header, payload_bytes) = parsed?;
        let header_bytes = usize::try_from(cursor.position()).ok()?;
        let payload_bytes = usize::try_from(payload_bytes).unwrap_or(usize::MAX);
        let mut part = match header.opcode {
            OpCode::Data(_) => parse_packet(bytes.get(header_bytes..)?, payload_bytes)?,
            OpCode::Control(_) => Part {
                bytes: payload_bytes,
                ..Part::default()
            },
        };
        part.bytes = part.bytes.saturating_add(header_bytes);
        Some(part)
    }
}

/// The packet at the start of `bytes`, whose WebSocket frame has `frame_bytes` left. The frames of
/// this server hold whole packets.
fn parse_packet(bytes: &[u8], frame_bytes: usize) -> Option<Part> {
    match poll_frame(bytes, usize::MAX) {
        Ok(FrameStatus::HeaderMissing) => None,
        Ok(FrameStatus::BodyMissing { end } | FrameStatus::Complete { end }) => Some(Part {
            bytes: end,
            is_large: end > JOINED_RECORD_BYTES_MAX,
            following_bytes: frame_bytes.saturating_sub(end),
        }),
        Err(_) => Some(MALFORMED),
    }
}
