//! The client's side, for bridges: the opening handshake and masked frames.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tungstenite::handshake::client::Response;
use tungstenite::handshake::derive_accept_key;
use tungstenite::handshake::machine::TryParse;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

use super::{SUBPROTOCOL, State, WebSocket};
use crate::limits::WEBSOCKET_HANDSHAKE_BYTES_MAX;

/// The request that opens a WebSocket. `nonce` must be random.
#[must_use]
pub fn request(host: &str, path: &str, nonce: [u8; 16]) -> String {
    let key = STANDARD.encode(nonce);
    format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n"
    )
}

/// Reads the response. Returns its length and the open connection, once it is complete.
///
/// # Errors
/// A sentence for the operator.
pub fn accept(
    bytes: &[u8],
    nonce: [u8; 16],
    pong_mask: [u8; 4],
) -> Result<Option<(usize, WebSocket)>, String> {
    let invalid = || "the response is no WebSocket handshake; check the port in address".to_owned();
    let (length, response) = match Response::try_parse(bytes) {
        Ok(Some(parsed)) => parsed,
        Ok(None) if bytes.len() < WEBSOCKET_HANDSHAKE_BYTES_MAX => return Ok(None),
        Ok(None) | Err(_) => return Err(invalid()),
    };
    if response.status() != 101 {
        let status = response.status();
        return Err(format!(
            "the broker refuses the WebSocket: HTTP {status}; check the path in address"
        ));
    }
    let expected = derive_accept_key(STANDARD.encode(nonce).as_bytes());
    let proof = response.headers().get("Sec-WebSocket-Accept");
    if proof.is_none_or(|proof| proof.as_bytes() != expected.as_bytes()) {
        return Err(invalid());
    }
    let socket = WebSocket {
        state: State::Header,
        pong_mask: Some(pong_mask),
        ..WebSocket::default()
    };
    Ok(Some((length, socket)))
}

/// A binary frame around bytes of MQTT. `mask` must be random.
#[must_use]
pub fn frame(payload: &[u8], mask: [u8; 4]) -> Vec<u8> {
    masked(OpCode::Data(Data::Binary), payload, mask)
}

pub(super) fn masked(opcode: OpCode, payload: &[u8], mask: [u8; 4]) -> Vec<u8> {
    let header = FrameHeader {
        opcode,
        mask: Some(mask),
        ..FrameHeader::default()
    };
    let length = payload.len() as u64;
    let mut bytes = Vec::with_capacity(header.len(length) + payload.len());
    // Writing to a vector does not fail.
    let _written = header.format(length, &mut bytes);
    bytes.extend(
        payload
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, key)| byte ^ key),
    );
    bytes
}

#[cfg(test)]
mod tests {
    use super::{WebSocket, accept, frame, request};

    #[test]
    fn a_client_talks_to_the_listener_and_answers_a_ping() {
        let (mut server, mut up, mut down) = (WebSocket::default(), Vec::new(), Vec::new());
        server
            .handle_bytes(request("h", "/mqtt", [7; 16]).as_bytes(), &mut up)
            .unwrap();
        let response = server.poll_send();
        assert!(accept(&response[..30], [7; 16], [1; 4]).unwrap().is_none());
        assert!(accept(&response, [8; 16], [1; 4]).is_err());
        let (_, mut client) = accept(&response, [7; 16], [1; 4]).unwrap().unwrap();
        server
            .handle_bytes(&frame(b"hello", [1, 2, 3, 4]), &mut up)
            .unwrap();
        client
            .handle_bytes(&[server.frame(b"hi"), vec![0x89, 1, 4]].concat(), &mut down)
            .unwrap();
        assert_eq!((&up[..], &down[..]), (&b"hello"[..], &b"hi"[..]));
        assert_eq!(client.poll_send(), [0x8a, 0x81, 1, 1, 1, 1, 5]);
        let refusal = accept(b"HTTP/1.1 404 Not Found\r\n\r\n", [7; 16], [1; 4]).unwrap_err();
        assert!(refusal.contains("404"), "{refusal}");
    }
}
