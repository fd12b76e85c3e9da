//! Random packets, offered in random writes.

use std::ops::Range;

use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

use super::RecordSplitter;
use crate::encode::{self, Delivery};
use crate::message::Message;
use crate::packet::Version;
use crate::testing::Random;

const RESPONSE: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\n\r\n";
const PONG: &[u8] = b"\x8a\x02\x30\x7f";

/// A PUBLISH of this size, or of one byte more where its length needs one.
fn publish(bytes: usize) -> Vec<u8> {
    let header_bytes = if bytes < 130 { 5 } else { 6 };
    let message = Message {
        topic: "t".into(),
        payload: vec![0xff; bytes - header_bytes].into(),
        ..Message::default()
    };
    let mut packet = Vec::new();
    encode::publish(&mut packet, Version::V311, &message, &Delivery::default());
    packet
}

fn frame_header(payload_bytes: usize) -> Vec<u8> {
    let header = FrameHeader {
        opcode: OpCode::Data(Data::Binary),
        ..FrameHeader::default()
    };
    let mut bytes = Vec::new();
    header.format(payload_bytes as u64, &mut bytes).unwrap();
    bytes
}

/// The sizes of the records of one write, whose first slice has `head_bytes`.
fn split(splitter: &mut RecordSplitter, bytes: &[u8], head_bytes: usize) -> Vec<usize> {
    let (mut sizes, mut start) = (Vec::new(), 0);
    while start < bytes.len() {
        let end = if start < head_bytes {
            head_bytes
        } else {
            bytes.len()
        };
        let size = splitter.take_record(&bytes[start..end], bytes.len() - start);
        assert!((1..=bytes.len() - start).contains(&size));
        sizes.push(size);
        start += size;
    }
    sizes
}

/// The bytes, and where its packets above 1 KiB are, each with the frame header before it.
fn random_stream(random: &mut Random, is_websocket: bool) -> (Vec<u8>, Vec<Range<usize>>) {
    let (mut stream, mut large) = (Vec::new(), Vec::new());
    if is_websocket {
        stream.extend(RESPONSE);
    }
    for _ in 0..20 {
        let packets = Vec::from_iter((0..=random.below(12)).map(|_| match random.below(12) {
            0 => vec![0xd0, 0],
            1 | 2 => publish(1018 + random.below(12)),
            3 => publish(1025 + random.below(70_000)),
            _ => publish(5 + random.below(400)),
        }));
        if is_websocket && random.one_in(3) {
            stream.extend(PONG);
        }
        let mut start = stream.len();
        if is_websocket {
            stream.extend(frame_header(packets.iter().map(Vec::len).sum()));
        }
        for packet in packets {
            stream.extend(&packet);
            large.extend((packet.len() > 1024).then_some(start..stream.len()));
            start = stream.len();
        }
    }
    (stream, large)
}

#[test]
fn small_packets_are_joined_and_a_large_one_has_a_record_of_its_own() {
    let sizes = [500, 500, 24, 300, 1500, 1500, 1024, 10, 10];
    let stream = sizes.map(publish).concat();
    let found = split(&mut RecordSplitter::new(false), &stream, 0);
    assert_eq!(found, [1024, 300, 1500, 1500, 1024, 20]);
}

#[test]
fn a_large_payload_shares_the_record_of_its_headers() {
    let packet = publish(9000);
    assert_eq!(split(&mut RecordSplitter::new(false), &packet, 6), [9000]);
    let stream = [RESPONSE, &frame_header(9000), &packet].concat();
    let head_bytes = RESPONSE.len() + 4 + 6;
    let found = split(&mut RecordSplitter::new(true), &stream, head_bytes);
    assert_eq!(found, [RESPONSE.len(), 9004]);
}

#[test]
fn only_one_large_packet_makes_a_large_record_wherever_the_writes_end() {
    let mut random = Random(test_seeds::single(1));
    for is_websocket in [false, true].repeat(30) {
        let (stream, large) = random_stream(&mut random, is_websocket);
        let mut splitter = RecordSplitter::new(is_websocket);
        let (mut start, mut write_count, mut inner_record_count) = (0, 0, 0);
        while start < stream.len() {
            let bytes_max = [3, 3, 3, 300, 20_000][random.below(5)];
            let bytes = (1 + random.below(bytes_max)).min(stream.len() - start);
            write_count += 1;
            let head_bytes = random.below(bytes);
            for size in split(&mut splitter, &stream[start..][..bytes], head_bytes) {
                let end = start + size;
                let is_within = |packet: &Range<usize>| packet.start <= start && end <= packet.end;
                assert!(
                    size <= 1024 || large.iter().any(is_within),
                    "{start}..{end}"
                );
                let ends_within = |packet: &Range<usize>| packet.start < end && end < packet.end;
                inner_record_count += usize::from(large.iter().any(ends_within));
                start = end;
            }
        }
        // A large packet is divided only where a write ends.
        assert!(inner_record_count <= write_count);
    }
}

#[test]
fn any_bytes_are_split() {
    let mut random = Random(test_seeds::single(1));
    for is_websocket in [false, true].repeat(2000) {
        let mut splitter = RecordSplitter::new(is_websocket);
        if is_websocket {
            split(&mut splitter, RESPONSE, 0);
        }
        for _ in 0..8 {
            let choices = [0, 1, 0x30, 0x7e, 0x7f, 0x82, 0x83, 0x8a, 0xff];
            let count = 1 + random.below(24);
            let bytes = Vec::from_iter((0..count).map(|_| choices[random.below(choices.len())]));
            assert_eq!(split(&mut splitter, &bytes, 0).iter().sum::<usize>(), count);
        }
    }
}
