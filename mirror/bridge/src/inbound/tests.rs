//! The bridge's rules, without a broker and without a log.

use mqtt_mapping::renaming::BridgeFilter;
use mqtt_wire::message::{Message, Qos};

use super::{Bridge, BridgeState, KeepAlive, RequestKind, Setup};
use crate::limits::{BRIDGE_HELD_MAX, BRIDGE_PAUSE_MS_MAX, BRIDGE_RETRY_MS, BRIDGE_STEADY_MS};

fn filters(count: usize) -> Vec<BridgeFilter> {
    let filter = |number| BridgeFilter {
        filter: format!("f{number}"),
        qos: Qos::AtLeastOnce,
    };
    (0..count).map(filter).collect()
}

fn bridge() -> Bridge {
    let mut bridge = Bridge::new(7);
    bridge.handle_started(Setup::new(&filters(1), (&[], false), None));
    bridge
}

/// Grants all requests that are due; returns the kind and the number of filters of each.
fn grant(bridge: &mut Bridge, now_ms: u64) -> Vec<(RequestKind, usize)> {
    let mut requests = Vec::new();
    while let Some(request) = bridge.setup.poll_request(now_ms) {
        assert_eq!(bridge.setup.poll_request(now_ms), None, "one at a time");
        bridge.setup.handle_response(now_ms, &[1; 8]);
        requests.push((request.kind, request.filters.len()));
    }
    requests
}

fn connected(session_present: bool) -> Bridge {
    let mut bridge = bridge();
    bridge.handle_dialling();
    bridge.handle_connected(0, session_present);
    grant(&mut bridge, 0);
    bridge
}

fn message(text: &str) -> Message {
    Message {
        topic: "plant/1".into(),
        payload: text.to_owned().into(),
        qos: Qos::AtLeastOnce,
        ..Message::default()
    }
}

fn texts(messages: &[Message]) -> Vec<String> {
    let text = |one: &Message| String::from_utf8(one.payload.to_vec()).unwrap();
    messages.iter().map(text).collect()
}

fn acknowledgements(bridge: &mut Bridge) -> Vec<u16> {
    let mut all = Vec::new();
    while let Some(packet_id) = bridge.next_acknowledgement() {
        all.push(packet_id);
        bridge.handle_acknowledged();
    }
    all
}

fn refused() -> Result<(), String> {
    Err("the disk is full".to_owned())
}

#[test]
fn nothing_is_acknowledged_before_it_is_stored() {
    let mut bridge = connected(false);
    for (packet_id, text) in [(1, "a"), (2, "b")] {
        bridge.handle_publish(Some(packet_id), message(text));
    }
    bridge.handle_publish(None, message("zero"));
    let batch = bridge.poll_batch(0).unwrap();
    assert_eq!(texts(&batch.messages), ["a", "b", "zero"]);
    bridge.handle_publish(Some(3), message("c"));
    assert_eq!(bridge.poll_batch(0), None, "one batch at a time");
    assert!(acknowledgements(&mut bridge).is_empty());
    bridge.handle_outcome(0, batch.number, &[Ok(()), Ok(()), Ok(())]);
    assert_eq!(acknowledgements(&mut bridge), [1, 2]);
    assert_eq!(bridge.held(), 1);
    let batch = bridge.poll_batch(0).unwrap();
    bridge.handle_outcome(0, batch.number, &[Ok(())]);
    assert_eq!(acknowledgements(&mut bridge), [3]);
    let counts = bridge.counts();
    assert_eq!(
        (counts.received, counts.stored, counts.acknowledged),
        (4, 4, 3)
    );
    assert_eq!((bridge.held, bridge.held_bytes).1, 0);
}

#[test]
fn what_the_log_refused_comes_first_again_and_holds_back_later_acknowledgements() {
    let mut bridge = connected(false);
    for packet_id in 1..=3 {
        bridge.handle_publish(Some(packet_id), message(&packet_id.to_string()));
    }
    let batch = bridge.poll_batch(0).unwrap();
    bridge.handle_outcome(5, batch.number, &[Ok(()), refused(), Ok(())]);
    assert_eq!(bridge.state(), BridgeState::Paused);
    assert_eq!(bridge.error(), Some("the disk is full"));
    assert_eq!(acknowledgements(&mut bridge), [1]);
    bridge.handle_publish(Some(4), message("4"));
    assert_eq!(bridge.poll_batch(5), None);
    let due_ms = bridge.poll_timeout().unwrap();
    assert_eq!(due_ms, 5 + BRIDGE_RETRY_MS);
    let batch = bridge.poll_batch(due_ms).unwrap();
    assert_eq!(texts(&batch.messages), ["2", "4"]);
    bridge.handle_outcome(due_ms, batch.number, &[Ok(()), Ok(())]);
    assert_eq!(acknowledgements(&mut bridge), [2, 3, 4]);
    assert_eq!(
        (bridge.state(), bridge.error()),
        (BridgeState::Running, None)
    );
}

#[test]
fn a_batch_that_takes_long_is_a_pause_until_its_outcome() {
    let mut bridge = connected(false);
    bridge.handle_delay("of nothing".to_owned());
    assert_eq!(bridge.error(), None);
    bridge.handle_publish(Some(1), message("a"));
    let batch = bridge.poll_batch(0).unwrap();
    bridge.handle_delay("the disk is full".to_owned());
    assert_eq!(bridge.state(), BridgeState::Paused);
    assert_eq!(bridge.error(), Some("the disk is full"));
    assert_eq!(bridge.next_acknowledgement(), None);
    bridge.handle_outcome(9, batch.number, &[Ok(())]);
    assert_eq!(
        (bridge.state(), bridge.error()),
        (BridgeState::Running, None)
    );
    assert_eq!(acknowledgements(&mut bridge), [1]);
}

#[test]
fn an_outcome_of_a_lost_connection_acknowledges_nothing_on_the_next_one() {
    let mut bridge = connected(true);
    bridge.handle_publish(Some(1), message("old"));
    let batch = bridge.poll_batch(0).unwrap();
    bridge.handle_lost(0, "gone".to_owned());
    bridge.handle_dialling();
    bridge.handle_connected(10, false);
    // The broker has forgotten everything: its identifiers begin again.
    bridge.handle_publish(Some(1), message("new"));
    assert_eq!(bridge.poll_batch(10), None, "order: the old batch first");
    bridge.handle_outcome(20, batch.number, &[Ok(())]);
    assert!(acknowledgements(&mut bridge).is_empty());
    let batch = bridge.poll_batch(20).unwrap();
    assert_eq!(texts(&batch.messages), ["new"]);
    bridge.handle_outcome(20, batch.number, &[Ok(())]);
    bridge.handle_outcome(20, batch.number, &[Ok(())]);
    assert_eq!(acknowledgements(&mut bridge), [1]);
}

#[test]
fn it_subscribes_after_the_start_and_when_the_session_was_lost() {
    use RequestKind::{Announce, Renew, Subscribe, Unsubscribe};
    let (mut bridge, known) = (bridge(), ["f0", "old"].map(str::to_owned));
    bridge.handle_started(Setup::new(&filters(10), (&known, true), Some("state")));
    for (session_present, expected) in [
        (
            true,
            &[
                (Renew, 1),
                (Subscribe, 8),
                (Subscribe, 1),
                (Unsubscribe, 1),
                (Announce, 1),
            ][..],
        ),
        (true, &[(Announce, 1)]),
        (false, &[(Renew, 8), (Renew, 2), (Announce, 1)]),
    ] {
        bridge.handle_connected(0, session_present);
        assert_eq!(bridge.state(), BridgeState::Connecting);
        assert_eq!(grant(&mut bridge, 0), expected);
        assert_eq!(
            (bridge.state(), bridge.error()),
            (BridgeState::Running, None)
        );
        bridge.handle_lost(0, "gone".to_owned());
    }
    assert_eq!(
        (
            bridge.setup.subscribed().len(),
            bridge.counts().sessions_lost
        ),
        (10, 1)
    );
}

#[test]
fn pauses_grow_are_bounded_differ_and_begin_anew_after_a_steady_connection() {
    let mut bridge = bridge();
    let mut pauses = Vec::new();
    for _ in 0..40 {
        bridge.handle_dialling();
        bridge.handle_lost(1_000, "refused".to_owned());
        pauses.push(bridge.poll_timeout().unwrap() - 1_000);
    }
    assert!(pauses[0] <= 500 && pauses[3] >= 2_000, "{pauses:?}");
    let within = |pause: &u64| (BRIDGE_PAUSE_MS_MAX >> 1..=BRIDGE_PAUSE_MS_MAX).contains(pause);
    assert!(pauses[10..].iter().all(within), "{pauses:?}");
    assert!(
        pauses[10..].windows(2).any(|two| two[0] != two[1]),
        "{pauses:?}"
    );
    // A broker that accepts and ends the connection at once is not dialled faster.
    bridge.handle_connected(0, true);
    bridge.handle_lost(10, "gone".to_owned());
    assert!(bridge.poll_timeout().unwrap() >= 10 + (BRIDGE_PAUSE_MS_MAX >> 1));
    bridge.handle_connected(0, true);
    bridge.handle_lost(BRIDGE_STEADY_MS, "gone".to_owned());
    assert!(bridge.poll_timeout().unwrap() <= BRIDGE_STEADY_MS + 500);
    assert_eq!(
        (bridge.state(), bridge.error()),
        (BridgeState::Waiting, Some("gone"))
    );
}

#[test]
fn what_is_held_is_bounded_by_count_and_by_bytes() {
    let mut bridge = connected(false);
    for number in 0..BRIDGE_HELD_MAX {
        assert!(bridge.can_receive(), "{number}");
        bridge.handle_publish(Some(1), message("x"));
    }
    assert!(!bridge.can_receive());
    bridge.handle_lost(0, "gone".to_owned());
    assert!(bridge.can_receive());
    let large = "x".repeat(100_000);
    for _ in 0..3 {
        assert!(bridge.can_receive());
        bridge.handle_publish(Some(1), message(&large));
    }
    assert!(!bridge.can_receive());
    let batch = bridge.poll_batch(0).unwrap();
    assert_eq!(batch.messages.len(), 1);
}

#[test]
fn a_refused_filter_stops_no_other_and_is_tried_rarely() {
    for (closes, attempts_max) in [(false, 300), (true, 85)] {
        let (mut bridge, mut attempts) = (bridge(), 0);
        bridge.handle_started(Setup::new(&filters(3), (&[], false), None));
        bridge.handle_connected(0, false);
        while let Some(now_ms @ ..86_400_000) = bridge.poll_timeout() {
            let asked = bridge.setup.poll_request(now_ms).unwrap().filters;
            let codes = Vec::from_iter(asked.iter().map(|one| u8::from(one.filter == "f1") << 7));
            attempts += 1;
            if closes && codes.contains(&0x80) {
                bridge.handle_lost(now_ms, String::new());
                bridge.handle_connected(now_ms, true);
            } else {
                bridge.setup.handle_response(now_ms, &codes);
            }
        }
        assert!(attempts <= attempts_max, "{attempts}");
        assert_eq!(bridge.state(), BridgeState::Running);
        assert_eq!(bridge.setup.subscribed(), ["f0", "f2"]);
        assert!(bridge.setup.fault().unwrap().ends_with("f1"));
        grant(&mut bridge, 2 * 86_400_000);
        assert_eq!(bridge.setup.fault(), None);
    }
}

#[test]
fn messages_beyond_the_bound_are_left_to_the_broker() {
    let mut bridge = connected(false);
    bridge.handle_publish(Some(1), message(&"x".repeat(300_000)));
    bridge.handle_publish(Some(2), message("left"));
    bridge.handle_publish(None, message("lost"));
    let batch = bridge.poll_batch(0).unwrap();
    assert!(!bridge.needs_redelivery());
    bridge.handle_outcome(0, batch.number, &[Ok(())]);
    assert_eq!(acknowledgements(&mut bridge), [1]);
    bridge.handle_publish(Some(3), message("must not overtake"));
    assert_eq!((bridge.poll_batch(0), bridge.counts().skipped), (None, 1));
    assert!(bridge.needs_redelivery());
}

#[test]
fn a_broker_that_sends_bytes_is_alive_without_a_pingresp() {
    let mut keep_alive = KeepAlive::new(5_000, 0);
    let mut pings = 0;
    for now_ms in (1_000..=60_000).step_by(1_000) {
        assert!(!keep_alive.has_timed_out(now_ms));
        keep_alive.handle_progress(now_ms);
        pings += usize::from(keep_alive.poll_ping(now_ms));
    }
    assert_eq!((pings, keep_alive.poll_timeout()), (12, 65_000));
    assert!(!keep_alive.has_timed_out(69_999) && keep_alive.has_timed_out(70_000));
}
