//! Tests of the borrowed view of a PUBLISH.

use super::PublishView;
use crate::framing::decode;
use crate::packet::{Incoming, Version};

fn frame(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[first, u8::try_from(body.len()).unwrap()], &body[..]].concat()
}

#[test]
fn every_change_of_one_byte_is_judged_as_the_full_decoder_judges_it() {
    let properties = b"\x01\x01\x02\0\0\0\x09\x03\0\x01t\x08\0\x01r\x09\0\x01c\x23\0\x02\
        \x26\0\x01k\0\x01v\x26\0\x01k\0\0";
    let length = [u8::try_from(properties.len()).unwrap()];
    let samples = [
        (Version::V31, frame(0x30, &[b"\0\x03a/b", b"21.5"])),
        (Version::V311, frame(0x3b, &[b"\0\x04\xc3\x84/b\0\x07"])),
        (Version::V5, frame(0x32, &[b"\0\0\0\x07\x03\x23\0\x01\0"])),
        (
            Version::V5,
            frame(0x34, &[b"\0\x01a\0\x07", &length, properties, b"on"]),
        ),
    ];
    for (version, sample) in samples {
        assert!(PublishView::parse(version, &sample).is_some());
        // Byte 1 is the length of the frame.
        for position in (0..sample.len()).filter(|position| *position != 1) {
            for byte in 0..=u8::MAX {
                let mut changed = sample.clone();
                changed[position] = byte;
                let parsed = PublishView::parse(version, &changed);
                let parsed = parsed.map(|view| Incoming::Publish(view.to_publish()));
                let decoded = decode(version, &changed).ok();
                let decoded = decoded.filter(|one| matches!(one, Incoming::Publish(_)));
                assert_eq!(parsed, decoded, "{changed:?}");
            }
        }
    }
}

#[test]
fn a_payload_that_is_wrongly_marked_as_text_is_taken_as_it_is() {
    let publish = frame(0x32, &[b"\0\x01a\0\x07\x02\x01\x01", b"21 \xb0C"]);
    let Ok(Incoming::Publish(publish)) = decode(Version::V5, &publish) else {
        panic!("the PUBLISH is refused");
    };
    let head = b"\0\x04MQTT\x05\x86\0\0\0\0\x01c";
    let connect = frame(0x10, &[head, b"\x02\x01\x01\0\x01a\0\x0521 \xb0C\0\x01u"]);
    let Ok(Incoming::Connect(connect)) = decode(Version::V5, &connect) else {
        panic!("the CONNECT is refused");
    };
    assert_eq!(connect.user_name.as_deref(), Some("u"));
    for message in [publish.message, connect.will.unwrap().message] {
        assert_eq!(&*message.payload, b"21 \xb0C");
        assert_eq!(message.properties.unwrap().payload_is_utf8, Some(true));
    }
}
