//! The flags that MQTT 3.1 leaves unused, and MQTT 3.1.1 prescribes.
//!
//! `mqtt-proto` applies the rules of 3.1.1 to both versions. So a packet of 3.1 gets the prescribed
//! flags before it is decoded.
//!
//! Source: MQTT V3.1 Protocol Specification (IBM, Eurotech), §2.1, §2.2 and §3.1.

use crate::framing::header_bytes;
use crate::view::take_binary;

const RESERVED: u8 = 0x01;
const WILL: u8 = 0x04;
const WILL_QOS_AND_RETAIN: u8 = 0x38;
const PASSWORD: u8 = 0x40;
const USER_NAME: u8 = 0x80;

/// The first byte of a packet as MQTT 3.1.1 has it. Only a PUBLISH has flags with a meaning.
pub(crate) fn strict_first_byte(first: u8) -> u8 {
    match first & 0xf0 {
        0x30 => first,
        // PUBREL, SUBSCRIBE and UNSUBSCRIBE.
        packet_type @ (0x60 | 0x80 | 0xa0) => packet_type | 0x02,
        packet_type => packet_type,
    }
}

/// The CONNECT without the flags of what it does not have; `None` if a field is truncated.
pub(crate) fn strict_connect(frame: &[u8]) -> Option<Vec<u8>> {
    let mut rest = frame.get(header_bytes(frame)..)?;
    let _protocol_name = take_binary(&mut rest)?;
    let flags_position = frame.len() - rest.len() + 1;
    let (&[_level, mut flags, _, _], mut rest) = rest.split_first_chunk::<4>()?;
    let _client_id = take_binary(&mut rest)?;
    flags &= !RESERVED;
    if flags & WILL == 0 {
        flags &= !WILL_QOS_AND_RETAIN;
    } else {
        let _topic = take_binary(&mut rest)?;
        let _payload = take_binary(&mut rest)?;
    }
    // Remaining Length takes precedence over these flags.
    for flag in [USER_NAME, PASSWORD] {
        if rest.is_empty() {
            flags &= !flag;
        } else if flags & flag != 0 {
            take_binary(&mut rest)?;
        }
    }
    let mut strict = frame.to_vec();
    *strict.get_mut(flags_position)? = flags;
    Some(strict)
}

#[cfg(test)]
mod tests {
    use crate::framing::{FramingError, check_connect_flags, decode, version_of_connect};
    use crate::packet::{Incoming, Version};

    /// Decodes a CONNECT of the client `c`, as a connection does.
    fn connect(level: u8, first: u8, flags: u8, fields: &[u8]) -> Result<Incoming, FramingError> {
        let name: &[u8] = if level == 3 {
            b"\0\x06MQIsdp"
        } else {
            b"\0\x04MQTT"
        };
        let properties: &[u8] = if level == 5 { &[0] } else { &[] };
        let body = [name, &[level, flags, 0, 60], properties, b"\0\x01c", fields].concat();
        let frame = [&[first, u8::try_from(body.len()).unwrap()], &body[..]].concat();
        let version = version_of_connect(&frame)?;
        check_connect_flags(&frame)?;
        decode(version, &frame)
    }

    #[test]
    fn only_a_connect_of_mqtt_3_1_may_have_unused_flags() {
        let (user, will): (&[u8], &[u8]) = (b"\0\x01u", b"\0\x01t\0\x01p");
        for (first, flags, strict_flags, fields) in [
            (0x10, 0x0a, 0x02, &[][..]),
            (0x10, 0x3a, 0x02, &[]),
            (0x10, 0x03, 0x02, &[]),
            (0x10, 0x82, 0x02, &[]),
            (0x10, 0x42, 0x02, &[]),
            (0x10, 0xc0, 0x00, &[]),
            (0x10, 0xc2, 0x82, user),
            (0x10, 0xee, 0x2e, will),
            (0x10, 0xcb, 0xc2, b"\0\x01u\0\x01p"),
            (0x12, 0x02, 0x02, &[]),
            (0x1f, 0x02, 0x02, &[]),
        ] {
            let expected = connect(4, 0x10, strict_flags, fields).unwrap();
            assert_eq!(connect(3, first, flags, fields), Ok(expected), "{flags:x}");
            for level in [4, 5] {
                assert!(connect(level, first, flags, fields).is_err(), "{flags:x}");
            }
        }
    }

    #[test]
    fn the_fields_of_mqtt_3_1_are_still_checked() {
        for (flags, fields) in [
            // A truncated user name and password, a field without its flag, a password without a
            // user name, a will without its fields, and one with QoS 3.
            (0x82, &b"\0\x05u"[..]),
            (0xc2, b"\0\x01u\0"),
            (0x02, b"\0\x01u"),
            (0x42, b"\0\x01p"),
            (0x06, b""),
            (0x1e, b"\0\x01t\0\x01p"),
        ] {
            assert!(connect(3, 0x10, flags, fields).is_err(), "{flags:x}");
        }
    }

    #[test]
    fn only_mqtt_3_1_ignores_the_flags_of_other_packets() {
        for strict in [
            &b"\x40\x02\0\x01"[..],
            b"\x50\x02\0\x01",
            b"\x62\x02\0\x01",
            b"\x70\x02\0\x01",
            b"\x82\x06\0\x01\0\x01t\x01",
            b"\xa2\x05\0\x01\0\x01t",
            b"\xc0\0",
            b"\xe0\0",
        ] {
            let expected = decode(Version::V311, strict).unwrap();
            for flags in 0..16 {
                let frame = [&[strict[0] & 0xf0 | flags], &strict[1..]].concat();
                assert_eq!(decode(Version::V31, &frame).as_ref(), Ok(&expected));
                assert_eq!(decode(Version::V311, &frame).is_ok(), frame == strict);
            }
        }
        let publish = b"\x3b\x05\0\x01t\0\x01";
        let expected = decode(Version::V311, publish).unwrap();
        assert_eq!(decode(Version::V31, publish), Ok(expected));
    }
}
