//! The state in a checkpoint: its bytes, and which write the store accepts.

use kafka_lite::record_batch::{RecordHeader, decode_payload, encode_payload};
use transform::state::{Checkpoint, STATE_HEADER, State};
use transform::stateful::{PartitionState, UnknownState, skip_to};
use transform::{Builtin, ModuleHash};

use crate::world::{Lane, Message, START_MS, World, defined};

fn with_state(next_offset: i64, number: u64, bytes: &[u8]) -> Checkpoint {
    let bytes = bytes.to_vec();
    Checkpoint {
        state: Some(State { number, bytes }),
        ..Checkpoint::at(next_offset)
    }
}

#[test]
fn a_state_is_accepted_only_under_the_next_number() {
    let stored = with_state(10, 3, b"a");
    for (written, is_accepted) in [
        (with_state(10, 4, b"b"), true),
        (with_state(20, 4, b"b"), true),
        (with_state(20, 3, b"b"), false),
        (with_state(20, 5, b"b"), false),
        (with_state(9, 4, b"b"), false),
        (Checkpoint::at(10), false),
        (Checkpoint::at(11), true),
    ] {
        let mut merged = stored.clone();
        merged.merge(&written);
        assert_eq!(&merged, if is_accepted { &written } else { &stored });
    }
}

#[test]
fn skipping_input_keeps_only_the_raised_keys_of_an_alarm() {
    let key = |hash: u8, state: u8| [&[hash; 16][..], &[state, 0], &[0; 8]].concat();
    let (waiting, raised) = (key(1, 0), key(2, 1));
    let mut stored = with_state(10, 3, &[&[1][..], &waiting, &raised].concat());
    stored.merge(&skip_to(&stored, 20));
    let kept = [&[2][..], &[0; 17], &raised].concat();
    assert_eq!(stored, with_state(20, 4, &kept));
    assert_eq!(skip_to(&with_state(10, 3, &[0]), 20), Checkpoint::at(20));
    assert_eq!(skip_to(&Checkpoint::at(10), 20), Checkpoint::at(20));
}

#[test]
fn the_state_is_a_header_beside_the_value_that_earlier_releases_read() {
    let checkpoint = with_state(7, 2, b"state");
    let value = checkpoint.encode();
    assert_eq!(value, Checkpoint::at(7).encode());
    assert_eq!(value, Checkpoint::at(7).encode_for_call());
    let state = checkpoint.state.as_ref().unwrap().encode();
    assert_eq!(
        (STATE_HEADER, &state[..]),
        (&b"state"[..], &b"\0\0\0\0\0\0\0\x02state"[..])
    );
    let header = RecordHeader {
        key: STATE_HEADER,
        value: Some(&state),
    };
    let mut payload = Vec::new();
    encode_payload(&mut payload, None, Some(&value), [header].into_iter());
    let record = decode_payload(&payload).unwrap();
    assert_eq!(Checkpoint::of_record(&record), Some(checkpoint));
}

#[test]
fn stored_states_are_those_of_the_format_page() {
    let numbers = |all: [i64; 3]| all.map(i64::to_be_bytes).concat();
    let mut world = World::new();
    world.append(&Message::new("k", 5, "9"));
    world.now_ms = 11_000;
    Lane::start(&world, &defined(Builtin::Summary, &["INTERVAL=10s"])).settle(&mut world);
    let last = numbers([0, i64::MIN, i64::MIN]);
    let pending = numbers([1, START_MS + 10_000, START_MS + 10_000]);
    let bytes = [&[0][..], &last, &pending, br#"{"INTERVAL":"10s"}"#].concat();
    assert_eq!(world.checkpoint, with_state(0, 1, &bytes));

    let mut lane = Lane::start(&world, &defined(Builtin::Alarm, &["WHERE=> 8"]));
    lane.state.handle_gateway([7, 8], true);
    world.append(&Message::new("k", 6, "9").with_arrival(9006));
    lane.settle(&mut world);
    let hash = ModuleHash::of(b"\x02k\x01\0").0;
    let bytes = [
        &[2][..],
        &[7, 8].map(u64::to_be_bytes).concat(),
        &[1],
        &hash[..16],
        &[1 + 8 + 16, 0],
        &numbers([START_MS + 5, START_MS + 6, 0]),
        &[START_MS + 6, 9000].map(i64::to_be_bytes).concat(),
    ]
    .concat();
    assert_eq!(lane.state.checkpoint(), with_state(2, 2, &bytes));
}

#[test]
fn a_state_that_cannot_be_read_is_not_taken_for_an_empty_one() {
    let summary = defined(Builtin::Summary, &["INTERVAL=10s"]);
    let alarm = defined(Builtin::Alarm, &["WHERE=> 8"]);
    for (definition, bytes) in [(&summary, [0, 1]), (&alarm, [1, 1]), (&alarm, [3, 0])] {
        let (pool, checkpoint) = (World::new().pool, with_state(0, 1, &bytes));
        let restored = PartitionState::restore(definition, &pool, &checkpoint, 0..0);
        assert_eq!(restored.unwrap_err(), UnknownState);
    }
}
