//! Claims, late writes and shares.

use super::*;

const SOURCE: ([u8; 16], i32) = ([7; 16], 3);

fn sender(node: i32, sequence: u64) -> Sender {
    Sender {
        writer: WriterId {
            node: Some(node),
            shard: 0,
        },
        process: 1,
        sequence,
    }
}

fn claim(epoch: i32) -> StateRequest {
    StateRequest::Claim {
        mirror: "m".to_owned(),
        source: SOURCE,
        epoch,
        centre_topic: None,
    }
}

fn write(source: ([u8; 16], i32), leader_epoch: i32, cursor: i64) -> StateRequest {
    let source = source_key(source);
    let key = StateKey::Lane("m".to_owned(), LaneKey { source, lane: 0 });
    let progress = Progress {
        leader_epoch,
        ..Progress::starting_at(cursor)
    };
    StateRequest::Write((key.encode(), progress.encode()))
}

fn admit(keeper: &mut StateKeeper, sender: Sender, request: &StateRequest) -> Admitted {
    keeper.admit(Duration::ZERO, sender, request)
}

fn commit(keeper: &mut StateKeeper, admitted: &Admitted) {
    let Admitted::Store((key, value)) = admitted else {
        panic!("nothing to store: {admitted:?}");
    };
    keeper.load(key, Some(value));
}

#[test]
fn a_claim_refuses_the_old_leader_at_once_and_returns_what_was_accepted_before() {
    let mut keeper = StateKeeper::default();
    let neighbour = admit(&mut keeper, sender(1, 1), &write(([7; 16], 4), 1, 99));
    let pending = admit(&mut keeper, sender(1, 2), &write(SOURCE, 1, 10));
    let claimed = admit(&mut keeper, sender(2, 1), &claim(2));
    let late = admit(&mut keeper, sender(1, 3), &write(SOURCE, 1, 20));
    assert_eq!(late, Admitted::Refused);
    for admitted in [&neighbour, &pending, &claimed] {
        commit(&mut keeper, admitted);
    }
    let response = keeper.respond(sender(2, 1).writer, &claim(2));
    let StateResponse::Claimed { records, .. } = response else {
        panic!("{response:?}");
    };
    assert_eq!(records.len(), 1);
    assert_eq!(Claimed::decode(&records, false).progress[&0].cursor, 10);
}

#[test]
fn a_claim_holds_for_the_next_keeper() {
    let claimed = admit(&mut StateKeeper::default(), sender(2, 1), &claim(2));
    let mut next = StateKeeper::default();
    commit(&mut next, &claimed);
    for request in [claim(1), write(SOURCE, 1, 20)] {
        assert_eq!(admit(&mut next, sender(1, 9), &request), Admitted::Refused);
    }
    let current = admit(&mut next, sender(2, 2), &write(SOURCE, 2, 20));
    assert!(matches!(current, Admitted::Store(_)));
}

#[test]
fn a_write_that_its_successor_has_overtaken_is_refused() {
    let mut keeper = StateKeeper::default();
    let newer = admit(&mut keeper, sender(1, 6), &write(SOURCE, 1, 20));
    assert!(matches!(newer, Admitted::Store(_)));
    let older = admit(&mut keeper, sender(1, 5), &write(SOURCE, 1, 10));
    assert_eq!(older, Admitted::Refused);
    let restarted = Sender {
        process: 2,
        ..sender(1, 0)
    };
    let first = admit(&mut keeper, restarted, &write(SOURCE, 2, 30));
    assert!(matches!(first, Admitted::Store(_)));
}

#[test]
fn a_single_node_stores_no_claim() {
    let mut alone = sender(1, 1);
    alone.writer.node = None;
    let admitted = admit(&mut StateKeeper::default(), alone, &claim(2));
    assert_eq!(admitted, Admitted::Read);
}

#[test]
fn a_share_counts_this_month_of_all_other_shards_and_those_that_polled_recently() {
    let mut keeper = StateKeeper::default();
    for (mirror, node, month, bytes) in [
        ("m", None, 5, 1),
        ("m", Some(1), 5, 20),
        ("m", Some(2), 5, 300),
        ("m", Some(3), 4, 4_000),
        ("other", Some(2), 5, 50_000),
    ] {
        let key = StateKey::usage(mirror, WriterId { node, shard: 0 }).encode();
        let month = Some(month);
        keeper.load(&key, Some(&Usage { month, bytes }.encode()));
    }
    let poll = |is_active| StateRequest::Poll {
        mirror: "m".to_owned(),
        is_active,
    };
    let mut share_at = |at: Duration, node, is_active| {
        keeper.admit(at, sender(node, 0), &poll(is_active));
        keeper.share("m", sender(node, 0).writer)
    };
    share_at(Duration::ZERO, 2, true);
    share_at(Duration::ZERO, 3, false);
    let share = share_at(Duration::ZERO, 1, true);
    assert_eq!((share.others.month, share.others.bytes), (Some(5), 301));
    assert_eq!((share.other_writers, share.other_senders), (2, 1));
    let later = share_at(ACTIVE_WRITER_TIMEOUT, 1, true);
    assert_eq!((later.other_writers, later.other_senders), (0, 0));
}
