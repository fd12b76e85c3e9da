//! Where a packet ends in a stream of bytes, and what it says.
//!
//! What it is        a strict wrapper around `mqtt-proto`: Remaining Length is the boundary of a
//!                   packet, a packet that is too large is refused before it is there, and every
//!                   byte of the body is used.
//! What it is not    a place that knows which packet may come when.
//! Invariants        1. no byte behind the packet is looked at. 2. the body is decoded exactly.
//! Source            MQTT 5.0 §2.1.

use bytes::Bytes;
use mqtt_proto::{PollHeader, v3, v5};
use thiserror::Error;

use crate::packet::{Incoming, Version};
use crate::reason::ReasonCode;
use crate::unused_flags::{strict_connect, strict_first_byte};
use crate::view::payload_range;

/// The first byte of a PUBACK.
const PUBACK: u8 = 0x40;

/// Bytes of the longest fixed header.
pub const FIXED_HEADER_BYTES_MAX: usize = 5;

/// First byte of a CONNECT packet. MQTT 3.1 allows any flags in its low four bits.
pub const CONNECT: u8 = 0x10;

/// Something else stands where a CONNECT is due.
pub const NO_CONNECT: FramingError = FramingError::Rule(
    "the first packet is not a CONNECT",
    ReasonCode::ProtocolError,
);

/// What stands at the front of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameStatus {
    /// The fixed header is not complete.
    HeaderMissing,
    /// The packet ends at `end` bytes, which are not there yet.
    BodyMissing {
        /// Length of the packet, fixed header included.
        end: usize,
    },
    /// The packet is there.
    Complete {
        /// Length of the packet, fixed header included.
        end: usize,
    },
}

/// Why bytes are no packet.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FramingError {
    /// Remaining Length has more than four bytes.
    #[error("remaining length has more than four bytes")]
    RemainingLength,
    /// Larger than is accepted now.
    #[error("packet of {got} bytes exceeds the limit of {max} bytes")]
    TooLarge {
        /// Bytes of the packet.
        got: usize,
        /// Bytes accepted.
        max: usize,
    },
    /// The packet does not parse.
    #[error("malformed packet: {0}")]
    Malformed(String),
    /// The packet parses, and breaks a rule.
    #[error("{0}")]
    Rule(&'static str, ReasonCode),
}

impl FramingError {
    /// The reason code for the client.
    #[must_use]
    pub fn reason(&self) -> ReasonCode {
        match self {
            Self::RemainingLength | Self::Malformed(_) => ReasonCode::MalformedPacket,
            Self::TooLarge { .. } => ReasonCode::PacketTooLarge,
            Self::Rule(_, reason) => *reason,
        }
    }
}

/// Looks for the end of the first packet in `buffer`.
///
/// # Errors
/// [`FramingError::RemainingLength`]; [`FramingError::TooLarge`] as soon as the header is there.
#[inline]
pub fn poll_frame(buffer: &[u8], bytes_max: usize) -> Result<FrameStatus, FramingError> {
    let mut remaining = 0_usize;
    let lengths = buffer.iter().skip(1).take(FIXED_HEADER_BYTES_MAX - 1);
    for (place, byte) in lengths.enumerate() {
        remaining |= usize::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 != 0 {
            continue;
        }
        let end = place + 2 + remaining;
        if end > bytes_max {
            let (got, max) = (end, bytes_max);
            return Err(FramingError::TooLarge { got, max });
        }
        return Ok(if buffer.len() < end {
            FrameStatus::BodyMissing { end }
        } else {
            FrameStatus::Complete { end }
        });
    }
    if buffer.len() >= FIXED_HEADER_BYTES_MAX {
        return Err(FramingError::RemainingLength);
    }
    Ok(FrameStatus::HeaderMissing)
}

/// Sign of a bridge in the protocol level of a CONNECT before MQTT 5; Mosquitto's bridges set it.
const BRIDGE_SIGN: u8 = 0x80;

/// The CONNECT without the sign of a bridge; `None` when it has none.
#[must_use]
pub fn without_bridge_sign(frame: &[u8]) -> Option<Vec<u8>> {
    let (name, level) = name_and_level(frame)?;
    let is_bridge = matches!((name, level), (b"MQIsdp", 0x83) | (b"MQTT", 0x84));
    let place = header_bytes(frame) + 2 + name.len();
    let mut plain = is_bridge.then(|| frame.to_vec())?;
    *plain.get_mut(place)? &= !BRIDGE_SIGN;
    Some(plain)
}

/// Name and level of the protocol that a CONNECT packet asks for.
fn name_and_level(frame: &[u8]) -> Option<(&[u8], u8)> {
    let body = frame.get(header_bytes(frame)..)?;
    let (length, rest) = body.split_first_chunk::<2>()?;
    let length = usize::from(u16::from_be_bytes(*length));
    let (name, rest) = rest.split_at_checked(length)?;
    Some((name, *rest.first()?))
}

/// Refuses Will Retain without a will [MQTT-3.1.2-13], which `mqtt-proto` accepts.
///
/// # Errors
/// The CONNECT has that flag.
pub fn check_connect_flags(frame: &[u8]) -> Result<(), FramingError> {
    const WILL: u8 = 0x04;
    const WILL_RETAIN: u8 = 0x20;
    let (name, _) = name_and_level(frame).ok_or(NO_CONNECT)?;
    let flags = frame.get(header_bytes(frame) + 2 + name.len() + 1);
    // MQTT 3.1 ignores the flag without a will.
    if name == b"MQTT" && flags.is_some_and(|flags| flags & (WILL | WILL_RETAIN) == WILL_RETAIN) {
        return Err(FramingError::Rule(
            "Will Retain is set without a will",
            ReasonCode::MalformedPacket,
        ));
    }
    Ok(())
}

/// The version that a CONNECT packet asks for, or the reason for refusing it.
///
/// # Errors
/// [`FramingError::Rule`]: not a CONNECT, not MQTT, or a level that is not served; the sign of a
/// bridge is to be taken off before ([`without_bridge_sign`]).
pub fn version_of_connect(frame: &[u8]) -> Result<Version, FramingError> {
    let first = frame.first().copied().unwrap_or(0);
    match name_and_level(frame).ok_or(NO_CONNECT)? {
        (b"MQIsdp", 3) if first & 0xf0 == CONNECT => Ok(Version::V31),
        _ if first != CONNECT => Err(NO_CONNECT),
        (b"MQTT", 4) => Ok(Version::V311),
        (b"MQTT", 5) => Ok(Version::V5),
        (b"MQTT" | b"MQIsdp", _) => Err(FramingError::Rule(
            "unsupported protocol level",
            ReasonCode::UnsupportedProtocolVersion,
        )),
        _ => Err(NO_CONNECT),
    }
}

/// Decodes exactly one packet: `frame` is what [`poll_frame`] found complete.
///
/// # Errors
/// [`FramingError::Malformed`] and [`FramingError::Rule`].
pub fn decode(version: Version, frame: &[u8]) -> Result<Incoming, FramingError> {
    // One follows each delivery with QoS 1, and its short form is the same in all versions.
    if let [PUBACK, 2, high, low] = *frame
        && let packet_id @ 1.. = u16::from_be_bytes([high, low])
    {
        return Ok(Incoming::Puback(packet_id));
    }
    let first = frame.first().copied().unwrap_or(0);
    match version {
        Version::V31 => {
            let first = strict_first_byte(first);
            let connect = (first == CONNECT).then(|| strict_connect(frame)).flatten();
            let frame = connect.as_deref().unwrap_or(frame);
            Incoming::from_v3(decode_as::<v3::Header>(first, frame)?)
        }
        Version::V311 => Incoming::from_v3(decode_as::<v3::Header>(first, frame)?),
        Version::V5 => {
            let packet = decode_as::<v5::Header>(first, frame)
                .or_else(|error| decode_with_any_payload(first, frame).ok_or(error))?;
            Incoming::from_v5(packet)
        }
    }
}

/// `mqtt-proto` refuses a payload that is wrongly marked as UTF-8. That check is optional
/// [MQTT 5.0 §3.3.2.3.2], and Mosquitto delivers such a message. So the packet is decoded with a
/// blank payload, and then gets its own.
fn decode_with_any_payload(first: u8, frame: &[u8]) -> Option<v5::Packet> {
    let range = payload_range(frame)?;
    let payload = Bytes::copy_from_slice(frame.get(range.clone())?);
    let mut blank = frame.to_vec();
    blank.get_mut(range)?.fill(0);
    let mut packet = decode_as::<v5::Header>(first, &blank).ok()?;
    if let v5::Packet::Publish(publish) = &mut packet {
        publish.payload = payload;
    } else if let v5::Packet::Connect(connect) = &mut packet {
        connect.last_will.as_mut()?.payload = payload;
    } else {
        return None;
    }
    Some(packet)
}

fn decode_as<H>(first: u8, frame: &[u8]) -> Result<H::Packet, FramingError>
where
    H: PollHeader,
    H::Error: std::fmt::Display,
{
    let malformed = |error: H::Error| FramingError::Malformed(error.to_string());
    let length = |length: usize| {
        u32::try_from(length).map_err(|_| FramingError::Malformed("length".to_owned()))
    };
    let (head, body) = frame
        .split_at_checked(header_bytes(frame))
        .ok_or(FramingError::RemainingLength)?;
    let header = H::new_with(first, length(body.len())?, length(head.len() + body.len())?)
        .map_err(malformed)?;
    if let Some(packet) = header.build_empty_packet() {
        if !body.is_empty() {
            return Err(FramingError::Malformed(
                "unexpected body in a packet type that has none".to_owned(),
            ));
        }
        return Ok(packet);
    }
    let mut used = 0;
    let packet = header.decode_buffer(body, &mut used).map_err(malformed)?;
    if used != body.len() {
        let rest = body.len() - used;
        return Err(FramingError::Malformed(format!("{rest} trailing bytes")));
    }
    Ok(packet)
}

/// Bytes of the fixed header of a complete packet.
#[inline]
pub fn header_bytes(frame: &[u8]) -> usize {
    let lengths = frame.iter().skip(1).take(FIXED_HEADER_BYTES_MAX - 1);
    1 + lengths.take_while(|byte| *byte & 0x80 != 0).count() + 1
}

#[cfg(test)]
mod tests {
    use super::{
        FrameStatus, FramingError, decode, poll_frame, version_of_connect, without_bridge_sign,
    };
    use crate::packet::{Incoming, Version};
    use crate::reason::ReasonCode;

    #[test]
    fn the_end_of_a_packet_is_found_before_it_is_there() {
        for (bytes, expected) in [
            (&[][..], FrameStatus::HeaderMissing),
            (&[0x30], FrameStatus::HeaderMissing),
            (&[0x30, 0x80], FrameStatus::HeaderMissing),
            (&[0xc0, 0], FrameStatus::Complete { end: 2 }),
            (&[0xc0, 0, 0xc0], FrameStatus::Complete { end: 2 }),
            (&[0x30, 0x81, 1], FrameStatus::BodyMissing { end: 132 }),
        ] {
            assert_eq!(poll_frame(bytes, 200), Ok(expected), "{bytes:?}");
        }
        let endless = [0x30, 0xff, 0xff, 0xff, 0xff];
        assert_eq!(
            poll_frame(&endless, 1 << 30),
            Err(FramingError::RemainingLength)
        );
        assert_eq!(
            poll_frame(&[0x30, 0xff, 0xff, 0xff, 0x7f], 1000),
            Err(FramingError::TooLarge {
                got: 268_435_460,
                max: 1000
            })
        );
    }

    #[test]
    fn a_puback_needs_an_identifier_and_has_no_flags_after_mqtt_3_1() {
        for version in [Version::V31, Version::V311, Version::V5] {
            let decoded = decode(version, &[0x40, 2, 1, 2]);
            assert!(matches!(decoded, Ok(Incoming::Puback(258))));
            assert!(decode(version, &[0x40, 2, 0, 0]).is_err());
            let is_strict = version != Version::V31;
            assert_eq!(decode(version, &[0x42, 2, 1, 2]).is_err(), is_strict);
        }
    }

    #[test]
    fn a_connect_chooses_the_version_and_anything_else_is_refused() {
        let connect = |name: &[u8], level| {
            let length = u8::try_from(name.len()).unwrap();
            [&[0x10, length + 3, 0, length], name, &[level]].concat()
        };
        assert_eq!(version_of_connect(&connect(b"MQIsdp", 3)), Ok(Version::V31));
        assert_eq!(version_of_connect(&connect(b"MQTT", 4)), Ok(Version::V311));
        assert_eq!(version_of_connect(&connect(b"MQTT", 5)), Ok(Version::V5));
        let reason = |frame: &[u8]| version_of_connect(frame).unwrap_err().reason();
        let unsupported = ReasonCode::UnsupportedProtocolVersion;
        assert_eq!(reason(&connect(b"MQTT", 6)), unsupported);
        assert_eq!(reason(&connect(b"MQIsdp", 4)), unsupported);
        for (name, level) in [(&b"MQTT"[..], 4), (b"MQIsdp", 3)] {
            let (plain, signed) = (connect(name, level), connect(name, level | 0x80));
            assert_eq!(without_bridge_sign(&signed), Some(plain.clone()));
            assert_eq!(without_bridge_sign(&plain), None);
        }
        for other in [
            &connect(b"MQTT", 0x85)[..],
            &connect(b"HTTP", 0x84),
            &[0x10],
        ] {
            assert_eq!(without_bridge_sign(other), None);
        }
        for bad in [
            &connect(b"HTTP", 1)[..],
            &[0xc0, 0],
            &[0x10, 0],
            &[0x10, 2, 0, 9],
            &[],
        ] {
            assert_eq!(reason(bad), ReasonCode::ProtocolError, "{bad:?}");
        }
    }

    #[test]
    fn remaining_length_is_the_boundary() {
        let publish = [0x32, 7, 0, 1, b'a', 0, 9, b'x', b'y'];
        let Incoming::Publish(publish_packet) = decode(Version::V311, &publish).unwrap() else {
            panic!("a publish");
        };
        assert_eq!(publish_packet.packet_id, Some(9));
        assert_eq!(&publish_packet.message.payload[..], b"xy");
        for (version, bad) in [
            // PINGREQ with a body, PUBACK too long, topic beyond the packet, packet id 0, DUP with
            // QoS 0, wrong flags, empty topic, wildcard, CONNACK from a client.
            (Version::V311, &[0xc0, 1, 0][..]),
            (Version::V311, &[0x40, 3, 0, 1, 0]),
            (Version::V311, &[0x30, 3, 0, 9, b'a']),
            (Version::V311, &[0x32, 5, 0, 1, b'a', 0, 0]),
            (Version::V311, &[0x38, 3, 0, 1, b'a']),
            (Version::V311, &[0x60, 2, 0, 1]),
            (Version::V311, &[0x30, 2, 0, 0]),
            (Version::V311, &[0x30, 3, 0, 1, b'#']),
            (Version::V311, &[0x20, 2, 0, 0]),
            (Version::V5, &[0x20, 3, 0, 0, 0]),
            (Version::V5, &[0x36, 6, 0, 1, b'a', 0, 1, 0]),
            (Version::V5, &[0x30, 3, 0, 0, 0]),
            (Version::V5, &[0xc0, 1, 0]),
            (Version::V311, &[0x82, 2, 0, 1]),
            (Version::V311, &[0x82, 7, 0, 1, 0, 2, b'+', b'a', 1]),
        ] {
            assert!(decode(version, bad).is_err(), "{bad:?}");
        }
    }
}
