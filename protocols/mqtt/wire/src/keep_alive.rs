//! Finds the keep-alive in the first bytes of a client, for a node that only relays them.
//!
//! Source: MQTT 5.0 §3.1.2.10.

use crate::framing::header_bytes;
use crate::websocket::WebSocket;

/// Bytes of a CONNECT up to the end of its keep-alive, at most: the fixed header, the protocol name
/// `MQIsdp` with its length, the level, the flags and the keep-alive.
const FRONT_BYTES_MAX: usize = 5 + 8 + 1 + 1 + 2;

/// Reads a copy of a client's bytes. It does not validate them.
#[derive(Debug)]
pub struct KeepAliveReader {
    websocket: Option<WebSocket>,
    front: Vec<u8>,
}

/// What the bytes so far say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepAlive {
    /// More bytes are needed.
    Incomplete,
    /// The keep-alive of the CONNECT.
    Seconds(u16),
    /// The bytes are no CONNECT.
    Invalid,
}

impl KeepAliveReader {
    /// A reader for a connection with or without WebSocket.
    #[must_use]
    pub fn new(is_websocket: bool) -> Self {
        Self {
            websocket: is_websocket.then(WebSocket::default),
            front: Vec::new(),
        }
    }

    /// Takes the next bytes. Only while the result was [`KeepAlive::Incomplete`].
    pub fn handle_bytes(&mut self, bytes: &[u8]) -> KeepAlive {
        let mut is_valid = true;
        if let Some(websocket) = &mut self.websocket {
            is_valid = websocket.handle_bytes(bytes, &mut self.front).is_ok();
            // The server sends these responses.
            websocket.poll_send();
        } else {
            self.front.extend(bytes.iter().take(FRONT_BYTES_MAX));
        }
        match self.seconds() {
            Some(seconds) => KeepAlive::Seconds(seconds),
            None if is_valid && self.front.len() < FRONT_BYTES_MAX => KeepAlive::Incomplete,
            None => KeepAlive::Invalid,
        }
    }

    fn seconds(&self) -> Option<u16> {
        let body = self.front.get(header_bytes(&self.front)..)?;
        let (name_bytes, rest) = body.split_first_chunk()?;
        let level_and_flags_end = usize::from(u16::from_be_bytes(*name_bytes)) + 2;
        let seconds = rest.get(level_and_flags_end..)?.first_chunk()?;
        Some(u16::from_be_bytes(*seconds))
    }
}

#[cfg(test)]
mod tests {
    use mqtt_proto::{v3, v5};

    use super::{KeepAlive, KeepAliveReader};

    const HANDSHAKE: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: gateway\r\nUpgrade: websocket\r\n\
        Connection: Upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

    fn read(is_websocket: bool, bytes: &[u8], chunk_bytes: usize) -> Option<KeepAlive> {
        let mut reader = KeepAliveReader::new(is_websocket);
        let mut results = bytes.chunks(chunk_bytes).map(|it| reader.handle_bytes(it));
        results.find(|result| *result != KeepAlive::Incomplete)
    }

    #[test]
    fn it_is_found_however_the_bytes_arrive() {
        for seconds in [0, 60, 256] {
            let old = v3::Packet::from(v3::Connect::new("c".repeat(200).into(), seconds));
            let new = v5::Packet::from(v5::Connect::new("c".into(), seconds));
            let [old, new] = [old.encode().unwrap(), new.encode().unwrap()];
            let length = u8::try_from(new.as_ref().len()).unwrap();
            let framed = [HANDSHAKE, &[0x82, 0x80 | length, 0, 0, 0, 0], new.as_ref()].concat();
            for chunk_bytes in [1, 3, 1000] {
                let expected = Some(KeepAlive::Seconds(seconds));
                assert_eq!(read(false, old.as_ref(), chunk_bytes), expected);
                assert_eq!(read(false, new.as_ref(), chunk_bytes), expected);
                assert_eq!(read(true, &framed, chunk_bytes), expected);
            }
        }
    }

    #[test]
    fn other_bytes_end_the_search() {
        assert_eq!(read(false, HANDSHAKE, 1), Some(KeepAlive::Invalid));
        assert_eq!(read(true, b"\x10\r\n\r\n", 1), Some(KeepAlive::Invalid));
    }
}
