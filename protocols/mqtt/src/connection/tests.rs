//! Scripts of a connection: frames in, bytes and orders out.

use super::{Connection, ConnectionOptions, OpenedSession, Output};
use crate::inbound::PublishToken;
use crate::limits::{
    CONFIRMATION_TIMEOUT_MS, CONNECT_TIMEOUT_MS, RECEIVE_MAXIMUM, RECEIVED_IDS_MAX,
    TOPIC_ALIAS_MAX, WAITING_PUBLISHES_MAX,
};
use mqtt_proto::{Pid, QosPid, TopicName, v3, v5};
use mqtt_wire::framing::FrameStatus;
use mqtt_wire::message::Qos;
use mqtt_wire::packet::{Connect, Version};
use mqtt_wire::reason::ReasonCode;

const OPTIONS: ConnectionOptions = ConnectionOptions {
    packet_bytes_max: 1000,
    keep_alive_seconds_max: 0,
    qos_max: Qos::ExactlyOnce,
    drops_unstorable: true,
};

fn new() -> Connection {
    Connection::new(0, OPTIONS)
}

fn frame3(packet: &v3::Packet) -> Vec<u8> {
    packet.encode().unwrap().as_ref().to_vec()
}

fn frame5(packet: &v5::Packet) -> Vec<u8> {
    packet.encode().unwrap().as_ref().to_vec()
}

fn connect3() -> Vec<u8> {
    frame3(&v3::Connect::new("c".into(), 10).into())
}

fn connect5() -> Vec<u8> {
    frame5(&v5::Connect::new("c".into(), 10).into())
}

fn take_open(connection: &mut Connection) -> Box<Connect> {
    match connection.poll_output() {
        Some(Output::Open(connect)) => connect,
        other => panic!("{other:?}"),
    }
}

fn open(connect_frame: &[u8], received_ids: Vec<u16>) -> Connection {
    let mut connection = new();
    connection.handle_frame(0, connect_frame);
    let connect = take_open(&mut connection);
    let opened = OpenedSession {
        received_ids,
        ..OpenedSession::default()
    };
    connection.handle_opened(0, &connect, opened);
    assert_eq!(connection.poll_send().first(), Some(&0x20));
    connection
}

fn publish3(id: QosPid, dup: bool) -> Vec<u8> {
    let topic = TopicName::try_from("a").unwrap();
    let mut publish = v3::Publish::new(id, topic, b"x"[..].into());
    publish.dup = dup;
    frame3(&publish.into())
}

fn publish5(qos_pid: QosPid) -> Vec<u8> {
    let topic = TopicName::try_from("a").unwrap();
    frame5(&v5::Publish::new(qos_pid, topic, b"x"[..].into()).into())
}

fn once(id: u16) -> QosPid {
    QosPid::Level1(Pid::try_from(id).unwrap())
}

fn exactly(id: u16) -> QosPid {
    QosPid::Level2(Pid::try_from(id).unwrap())
}

fn token(connection: &mut Connection) -> PublishToken {
    match connection.poll_output() {
        Some(Output::Publish {
            token: Some(token), ..
        }) => token,
        other => panic!("{other:?}"),
    }
}

fn reason_of_close(connection: &mut Connection) -> (ReasonCode, bool) {
    loop {
        match connection.poll_output() {
            Some(Output::Close(closing)) => return (closing.reason, closing.publishes_will),
            Some(_) => {}
            None => panic!("it is not closed"),
        }
    }
}

#[test]
fn nothing_is_acknowledged_before_its_commit_and_then_in_order() {
    let mut connection = open(&connect3(), Vec::new());
    connection.handle_frame(1, &publish3(once(7), false));
    connection.handle_frame(1, &publish3(once(8), false));
    connection.handle_frame(1, &publish3(once(7), true));
    let (first, second) = (token(&mut connection), token(&mut connection));
    assert_eq!(connection.poll_output(), None);
    assert!(connection.poll_send().is_empty());
    connection.handle_published(second, ReasonCode::Success);
    assert!(connection.poll_send().is_empty());
    connection.handle_published(first, ReasonCode::Success);
    assert_eq!(connection.poll_send(), [0x40, 2, 0, 7, 0x40, 2, 0, 8]);
    connection.handle_frame(2, &publish3(once(8), true));
    assert_eq!(connection.poll_send(), [0x40, 2, 0, 8]);
    assert_eq!(connection.poll_output(), None);
}

#[test]
fn a_refused_publish_disconnects_an_old_client_and_is_told_to_a_new_one() {
    let mut connection = open(&connect3(), Vec::new());
    connection.handle_frame(1, &publish3(once(7), false));
    let one = token(&mut connection);
    connection.handle_published(one, ReasonCode::QuotaExceeded);
    assert!(connection.poll_send().is_empty());
    assert_eq!(
        reason_of_close(&mut connection),
        (ReasonCode::QuotaExceeded, true)
    );
    let mut connection = open(&connect5(), Vec::new());
    let topic = TopicName::try_from("a").unwrap();
    let publish = v5::Publish::new(once(7), topic, b"x"[..].into());
    connection.handle_frame(1, &frame5(&publish.into()));
    let one = token(&mut connection);
    connection.handle_published(one, ReasonCode::QuotaExceeded);
    assert_eq!(connection.poll_send(), [0x40, 3, 0, 7, 0x97]);
    assert_eq!(connection.poll_output(), None);
}

#[test]
fn an_end_before_the_connack_refuses_only_with_a_reason_that_it_may_have() {
    for reason in [
        ReasonCode::ServerShuttingDown,
        ReasonCode::SessionTakenOver,
        ReasonCode::AdministrativeAction,
    ] {
        let mut connection = new();
        connection.handle_frame(0, &connect5());
        connection.handle_end(reason);
        assert!(connection.poll_send().is_empty() && !connection.is_open());
    }
    let mut connection = new();
    connection.handle_frame(0, &connect5());
    connection.handle_end(ReasonCode::NotAuthorized);
    assert_eq!(connection.poll_send(), [0x20, 3, 0, 0x87, 0]);
}

#[test]
fn a_repeated_pubrel_succeeds() {
    let mut connection = open(&connect5(), Vec::new());
    connection.handle_frame(1, &[0x62, 2, 0, 9]);
    assert_eq!(connection.poll_send(), [0x70, 2, 0, 9]);
}

#[test]
fn exactly_once_goes_through_four_packets() {
    let mut connection = open(&connect3(), vec![3]);
    connection.handle_frame(1, &publish3(exactly(3), true));
    assert_eq!(connection.poll_send(), [0x50, 2, 0, 3]);
    connection.handle_frame(1, &publish3(exactly(4), false));
    let one = token(&mut connection);
    connection.handle_published(one, ReasonCode::Success);
    assert_eq!(connection.poll_send(), [0x50, 2, 0, 4]);
    connection.handle_frame(1, &frame3(&v3::Packet::Pubrel(Pid::try_from(4).unwrap())));
    assert_eq!(connection.poll_output(), Some(Output::Release(4)));
    assert!(connection.poll_send().is_empty());
    connection.handle_released(4);
    assert_eq!(connection.poll_send(), [0x70, 2, 0, 4]);
    // Unknown: the client finishes what this server has forgotten.
    connection.handle_frame(1, &frame3(&v3::Packet::Pubrel(Pid::try_from(9).unwrap())));
    assert_eq!(connection.poll_send(), [0x70, 2, 0, 9]);
    assert_eq!(connection.received_ids().collect::<Vec<_>>(), [3]);
}

#[test]
fn a_client_that_sends_too_much_waits_and_a_new_one_that_releases_nothing_is_disconnected() {
    for version in [Version::V311, Version::V5] {
        let is_new = version == Version::V5;
        let connect = if is_new { connect5() } else { connect3() };
        let mut connection = open(&connect, Vec::new());
        for id in (1..=u16::MAX).take(WAITING_PUBLISHES_MAX) {
            assert!(connection.can_take(0x32));
            let frame = match is_new {
                true => publish5(once(id)),
                false => publish3(once(id), false),
            };
            connection.handle_frame(1, &frame);
        }
        assert!(!connection.can_take(0x32) && !connection.can_take(0x3d));
        assert!(connection.can_take(0x30) && connection.can_take(0xc0));
        let first = token(&mut connection);
        connection.handle_published(first, ReasonCode::Success);
        assert!(connection.can_take(0x32));
    }
    let mut connection = open(&connect5(), Vec::new());
    for id in 1..=RECEIVE_MAXIMUM {
        connection.handle_frame(1, &publish5(exactly(id)));
        let token = token(&mut connection);
        connection.handle_published(token, ReasonCode::Success);
    }
    drop(connection.poll_send());
    assert!(connection.can_take(0x32));
    connection.handle_frame(1, &publish5(exactly(RECEIVE_MAXIMUM + 1)));
    let reason = reason_of_close(&mut connection).0;
    assert_eq!(reason, ReasonCode::ReceiveMaximumExceeded);
    assert_eq!(connection.poll_send(), [0xe0, 1, 0x93]);
}

#[test]
fn a_client_that_sends_too_much_hears_what_was_taken_before_it_has_to_come_again() {
    let mut connection = open(&connect3(), Vec::new());
    let most = u16::try_from(RECEIVED_IDS_MAX).unwrap();
    for id in 1..=most {
        connection.handle_frame(1, &publish3(exactly(id), false));
        let token = token(&mut connection);
        connection.handle_published(token, ReasonCode::Success);
    }
    assert_eq!(connection.poll_send().len(), 4 * RECEIVED_IDS_MAX);
    // Nothing behind the first one that is not taken: order.
    for frame in [exactly(most + 1), once(most + 2), QosPid::Level0] {
        connection.handle_frame(1, &publish3(frame, false));
        assert_eq!(connection.poll_output(), None);
    }
    for id in 1..=most {
        assert!(connection.is_open());
        connection.handle_frame(1, &frame3(&v3::Packet::Pubrel(Pid::try_from(id).unwrap())));
        assert_eq!(connection.poll_output(), Some(Output::Release(id)));
        connection.handle_released(id);
    }
    assert_eq!(connection.poll_send().len(), 4 * RECEIVED_IDS_MAX);
    let reason = reason_of_close(&mut connection).0;
    assert_eq!(reason, ReasonCode::QuotaExceeded);
    // A new one hears what became of its publishes.
    let mut connection = open(&connect5(), Vec::new());
    for id in 1..=RECEIVE_MAXIMUM + 1 {
        connection.handle_frame(1, &publish5(exactly(id)));
    }
    for _ in 0..RECEIVE_MAXIMUM {
        assert!(connection.is_open());
        let token = token(&mut connection);
        connection.handle_published(token, ReasonCode::Success);
    }
    let reason = reason_of_close(&mut connection).0;
    assert_eq!(reason, ReasonCode::ReceiveMaximumExceeded);
    // One that knows nothing any more of what it has left does not wait for ever.
    let mut connection = open(&connect3(), (1..=most).collect());
    connection.handle_frame(1, &publish3(exactly(most + 1), false));
    connection.handle_frame(2, &publish3(exactly(1), true));
    connection.handle_timeout(1 + CONFIRMATION_TIMEOUT_MS);
    assert_eq!(connection.poll_output(), None);
    connection.handle_timeout(2 + CONFIRMATION_TIMEOUT_MS);
    for id in 2..=most {
        assert_eq!(connection.poll_output(), Some(Output::Release(id)));
        connection.handle_released(id);
    }
    assert_eq!(connection.received_ids().collect::<Vec<_>>(), [1]);
    let reason = reason_of_close(&mut connection).0;
    assert_eq!(reason, ReasonCode::QuotaExceeded);
}

#[test]
fn aliases_stand_for_topics() {
    let mut connection = open(&connect5(), Vec::new());
    let mut send = |topic: &str, alias: u16| {
        let topic = TopicName::try_from(topic).unwrap();
        let mut publish = v5::Publish::new(QosPid::Level0, topic, b"x"[..].into());
        publish.properties.topic_alias = Some(alias);
        connection.handle_frame(1, &frame5(&publish.into()));
        match connection.poll_output() {
            Some(Output::Publish { message, .. }) => message.topic.to_string(),
            Some(Output::Close(closing)) => format!("{:?}", closing.reason),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(send("long/topic", TOPIC_ALIAS_MAX), "long/topic");
    assert_eq!(send("", TOPIC_ALIAS_MAX), "long/topic");
    assert_eq!(send("other", TOPIC_ALIAS_MAX), "other");
    assert_eq!(send("", TOPIC_ALIAS_MAX), "other");
    assert_eq!(send("", 1), "ProtocolError");
    for bad in [0, TOPIC_ALIAS_MAX + 1] {
        let mut connection = open(&connect5(), Vec::new());
        let topic = TopicName::try_from("a").unwrap();
        let mut publish = v5::Publish::new(QosPid::Level0, topic, b"x"[..].into());
        publish.properties.topic_alias = Some(bad);
        connection.handle_frame(1, &frame5(&publish.into()));
        assert_eq!(
            reason_of_close(&mut connection).0,
            ReasonCode::TopicAliasInvalid
        );
    }
}

#[test]
fn keep_alive_is_one_and_a_half_times_what_was_asked_for() {
    let mut connection = new();
    assert_eq!(connection.poll_timeout(), Some(CONNECT_TIMEOUT_MS));
    connection.handle_timeout(CONNECT_TIMEOUT_MS - 1);
    assert_eq!(connection.poll_output(), None);
    connection.handle_timeout(CONNECT_TIMEOUT_MS);
    assert_eq!(
        reason_of_close(&mut connection).0,
        ReasonCode::KeepAliveTimeout
    );
    let mut connection = open(&connect3(), Vec::new());
    connection.handle_frame(5_000, &[0xc0, 0]);
    assert_eq!(connection.poll_send(), [0xd0, 0]);
    assert_eq!(connection.poll_timeout(), Some(20_000));
    connection.handle_timeout(20_000);
    assert_eq!(
        reason_of_close(&mut connection),
        (ReasonCode::KeepAliveTimeout, true)
    );
    assert_eq!(connection.poll_timeout(), None);
}

#[test]
fn a_client_that_is_not_read_is_not_silent() {
    let mut connection = open(&connect3(), Vec::new());
    for id in (1..=u16::MAX).take(WAITING_PUBLISHES_MAX) {
        connection.handle_frame(1, &publish3(once(id), false));
    }
    let first = token(&mut connection);
    connection.handle_timeout(15_001);
    assert_eq!(connection.poll_timeout(), Some(15_001 + 15_000));
    connection.handle_published(first, ReasonCode::Success);
    connection.handle_timeout(30_001);
    assert!(!connection.can_take(0xc0), "closed");
}

#[test]
fn a_password_wants_a_user_name_before_mqtt_5() {
    let mut connection = new();
    let connect = b"\x10\x0f\0\x04MQTT\x04\x42\0\0\0\x01c\0\0";
    let mut frame = connect.to_vec();
    frame[1] = u8::try_from(frame.len() - 2).unwrap();
    connection.handle_frame(1, &frame);
    assert!(reason_of_close(&mut connection).0.is_error());
}

#[test]
fn the_will_is_dropped_by_a_disconnect_and_kept_by_anything_else() {
    let mut connection = open(&connect3(), Vec::new());
    connection.handle_frame(1, &[0xe0, 0]);
    assert_eq!(
        reason_of_close(&mut connection),
        (ReasonCode::Success, false)
    );
    let mut connection = open(&connect5(), Vec::new());
    connection.handle_frame(1, &[0xe0, 1, 4]);
    assert_eq!(
        reason_of_close(&mut connection),
        (ReasonCode::Success, true)
    );
    let mut connection = open(&connect5(), Vec::new());
    connection.handle_lost();
    assert!(reason_of_close(&mut connection).1);
    connection.handle_lost();
    assert_eq!(connection.poll_output(), None);
}

#[test]
fn another_protocol_is_refused_by_its_first_byte() {
    // Its second byte, taken for a length, would wait for bytes that never come.
    let http = b"GET / HTTP/1.1\r\n";
    assert!(new().poll_frame(http).is_err());
    assert!(new().poll_frame(&http[..1]).is_err());
    let prefix = &connect3()[..1];
    assert_eq!(new().poll_frame(prefix), Ok(FrameStatus::HeaderMissing));
    let connection = open(&connect3(), Vec::new());
    assert!(connection.poll_frame(&publish3(once(1), false)).is_ok());
}

#[test]
fn only_a_connect_opens_and_only_once() {
    for bad in [
        &[0xc0, 0][..],
        &[0x30, 3, 0, 1, b'a'],
        &[0x20, 2, 0, 0],
        b"GET / HTTP/1.1\r\n",
    ] {
        let mut connection = new();
        connection.handle_frame(0, bad);
        assert_eq!(
            reason_of_close(&mut connection).0,
            ReasonCode::ProtocolError
        );
        assert!(connection.poll_send().is_empty());
    }
    let mut connection = new();
    connection.handle_frame(0, &[0x10, 7, 0, 4, b'M', b'Q', b'T', b'T', 6]);
    assert_eq!(connection.poll_send(), [0x20, 2, 0, 1]);
    let mut connection = open(&connect3(), Vec::new());
    connection.handle_frame(0, &connect3());
    assert_eq!(
        reason_of_close(&mut connection).0,
        ReasonCode::ProtocolError
    );
}

#[test]
fn a_bridge_gets_none_of_its_own_messages_and_is_told_what_was_retained() {
    let mut signed = connect3();
    assert_eq!(signed[4..9], *b"MQTT\x04");
    signed[8] |= 0x80;
    let shared = b"$share/g/a";
    let subscribe = [&[0x82, 19, 0, 1, 0, 1, b'#', 1, 0, 10][..], shared, &[1]].concat();
    for (connect, is_bridge) in [(connect3(), false), (signed, true)] {
        let mut connection = open(&connect, Vec::new());
        connection.handle_frame(0, &subscribe);
        let Some(Output::Subscribe(taken)) = connection.poll_output() else {
            panic!("a subscription");
        };
        let [all, shared] = &taken.filters[..] else {
            panic!("two filters");
        };
        assert_eq!(
            (all.no_local, all.retain_as_published),
            (is_bridge, is_bridge)
        );
        assert!(!shared.no_local);
    }
}

#[test]
fn a_client_without_a_name_needs_a_clean_start() {
    let mut nameless = v3::Connect::new("".into(), 10);
    nameless.clean_session = false;
    let mut connection = new();
    connection.handle_frame(0, &frame3(&nameless.clone().into()));
    assert_eq!(connection.poll_send(), [0x20, 2, 0, 2]);
    nameless.clean_session = true;
    let mut connection = new();
    connection.handle_frame(0, &frame3(&nameless.into()));
    take_open(&mut connection);
    assert!(!connection.can_take(0xc0));
    connection.handle_refused(ReasonCode::BadUserNameOrPassword);
    assert_eq!(connection.poll_send(), [0x20, 2, 0, 4]);
}

#[test]
fn a_client_that_is_accepted_early_gets_no_second_connack() {
    for is_refused_later in [false, true] {
        let mut connection = new();
        connection.handle_frame(0, &connect3());
        let connect = take_open(&mut connection);
        connection.accept_early(&connect, true);
        assert_eq!(connection.poll_send(), [0x20, 2, 1, 0]);
        assert!(!connection.can_take(0x30));
        if is_refused_later {
            connection.handle_refused(ReasonCode::ServerUnavailable);
        } else {
            connection.handle_opened(0, &connect, OpenedSession::default());
        }
        assert!(connection.poll_send().is_empty());
        assert_eq!(connection.is_open(), !is_refused_later);
    }
}

#[test]
fn a_quality_that_is_not_served_is_refused() {
    let options = ConnectionOptions {
        qos_max: Qos::AtLeastOnce,
        ..OPTIONS
    };
    let mut connection = Connection::new(0, options);
    connection.handle_frame(0, &connect3());
    let connect = take_open(&mut connection);
    connection.handle_opened(0, &connect, OpenedSession::default());
    connection.handle_frame(1, &publish3(exactly(1), false));
    assert_eq!(
        reason_of_close(&mut connection).0,
        ReasonCode::QosNotSupported
    );
}

#[test]
fn a_session_that_ends_with_its_connection_cannot_be_kept_by_disconnect() {
    let disconnect = |seconds| {
        let mut disconnect = v5::Disconnect::new_normal();
        disconnect.properties.session_expiry_interval = Some(seconds);
        frame5(&disconnect.into())
    };
    let mut connect = v5::Connect::new("c".into(), 10);
    for (kept, wanted, reason) in [
        (0, 0, ReasonCode::Success),
        (0, 9, ReasonCode::ProtocolError),
        (5, 9, ReasonCode::Success),
        (5, 0, ReasonCode::Success),
    ] {
        connect.properties.session_expiry_interval = Some(kept);
        let mut connection = open(&frame5(&connect.clone().into()), Vec::new());
        connection.handle_frame(1, &disconnect(wanted));
        let is_refused = reason.is_error();
        assert_eq!(reason_of_close(&mut connection), (reason, is_refused));
        assert_eq!(connection.poll_send().last() == Some(&0x82), is_refused);
    }
}

/// An MQTT string.
fn string(text: &str) -> Vec<u8> {
    [
        &u16::try_from(text.len()).unwrap().to_be_bytes(),
        text.as_bytes(),
    ]
    .concat()
}

/// Bytes with their length in front, as properties and packet bodies have it.
fn sized(parts: &[&[u8]]) -> Vec<u8> {
    let bytes = parts.concat();
    [&[u8::try_from(bytes.len()).unwrap()][..], &bytes].concat()
}

fn raw_connect(level: u8, flags: u8, properties: &[u8], tail: &[&[u8]]) -> Vec<u8> {
    let properties = if level == 5 {
        sized(&[properties])
    } else {
        Vec::new()
    };
    let head = [level, 2 | flags, 0, 0];
    let body = sized(&[
        &string("MQTT"),
        &head,
        &properties,
        &string("c"),
        &tail.concat(),
    ]);
    [&[0x10][..], &body].concat()
}

#[test]
fn a_malformed_connect_opens_no_session() {
    let (nul, text) = (string("a\0b"), string("x"));
    let will = |properties: &[&[u8]], topic: &str| {
        raw_connect(5, 0x04, &[], &[&sized(properties), &string(topic), &text])
    };
    let with = |properties: &[&[u8]]| raw_connect(5, 0, &properties.concat(), &[]);
    for frame in [will(&[&[0x08], &text], "w"), with(&[&[0x27, 0, 0, 0, 16]])] {
        let mut connection = new();
        connection.handle_frame(0, &frame);
        take_open(&mut connection);
    }
    for (what, frame) in [
        ("user name", raw_connect(4, 0x80, &[], &[&nul])),
        ("user name, 5", raw_connect(5, 0x80, &[], &[&nul])),
        ("will retain", raw_connect(4, 0x20, &[], &[])),
        ("will retain, 5", raw_connect(5, 0x20, &[], &[])),
        ("will QoS", raw_connect(4, 0x08, &[], &[])),
        ("authentication data", with(&[&[0x16], &text])),
        ("user property", with(&[&[0x26], &text, &nul])),
        ("property twice", with(&[&[0x21, 0, 1, 0x21, 0, 1]])),
        ("problem information", with(&[&[0x17, 2]])),
        ("no CONNACK fits", with(&[&[0x27, 0, 0, 0, 4]])),
        ("only a refusal fits", with(&[&[0x27, 0, 0, 0, 15]])),
        ("response wildcard", will(&[&[0x08], &string("#")], "w")),
        ("response empty", will(&[&[0x08], &string("")], "w")),
        ("content type", will(&[&[0x03], &nul], "w")),
        ("will property", will(&[&[0x26], &string("\0"), &text], "w")),
        ("will topic", will(&[], "w\r")),
    ] {
        let mut connection = new();
        connection.handle_frame(0, &frame);
        assert!(
            matches!(connection.poll_output(), Some(Output::Close(_))),
            "{what}"
        );
        assert!(connection.poll_fault().is_some(), "{what}");
        let sent = connection.poll_send();
        assert!(sent.get(3).is_none_or(|reason| *reason >= 0x80), "{what}");
        assert!(what != "no CONNACK fits" || sent.is_empty());
    }
}

#[test]
fn clients_cannot_publish_to_sys_except_the_state_of_a_bridge() {
    let publish = |id, topic: &str| {
        let topic = TopicName::try_from(topic).unwrap();
        frame5(&v5::Publish::new(id, topic, b"1"[..].into()).into())
    };
    let mut connection = open(&connect5(), Vec::new());
    connection.handle_frame(1, &publish(QosPid::Level0, "$SYS/broker/uptime"));
    connection.handle_frame(1, &publish(once(1), "$SYS/broker/uptime"));
    assert_eq!(connection.poll_send(), [0x40, 3, 0, 1, 0x87]);
    assert_eq!(connection.poll_output(), None);
    connection.handle_frame(1, &publish(once(2), "$SYS/broker/connection/site/state"));
    token(&mut connection);
}

fn publish_to(topic: &str, id: QosPid, payload: &[u8]) -> Vec<u8> {
    let topic = TopicName::try_from(topic).unwrap();
    frame3(&v3::Publish::new(id, topic, payload.to_vec().into()).into())
}

#[test]
fn an_oversized_message_is_acknowledged_in_its_turn_however_it_is_split() {
    let large = publish_to(&"t".repeat(300), once(0x0102), &[0xc0, 0].repeat(600));
    let stream = [&large[..], &[0xc0, 0]].concat();
    for step in [1, 2, 7, 303, 5000] {
        let mut connection = open(&connect3(), Vec::new());
        connection.handle_frame(1, &publish3(once(7), false));
        let earlier = token(&mut connection);
        let (mut used, mut arrived) = (0, 0);
        while used < large.len() {
            assert!(arrived < stream.len() && connection.poll_output().is_none());
            arrived = stream.len().min(arrived + step);
            used += connection
                .skip_oversized(1, &stream[used..arrived])
                .unwrap_or(0);
        }
        assert_eq!(used, large.len());
        assert!(matches!(connection.poll_output(), Some(Output::Dropped(_))));
        assert!(connection.poll_send().is_empty());
        connection.handle_published(earlier, ReasonCode::Success);
        assert_eq!(connection.poll_send(), [0x40, 2, 0, 7, 0x40, 2, 1, 2]);
    }
    let mut connection = open(&connect5(), Vec::new());
    assert_eq!(connection.skip_oversized(1, &large), Some(large.len()));
    assert_eq!(connection.poll_send(), [0x40, 3, 1, 2, 0x97]);
    let unacknowledged = publish_to("t", QosPid::Level0, &[1; 2000]);
    assert!(connection.skip_oversized(1, &unacknowledged).is_some());
    assert!(connection.is_open() && connection.poll_send().is_empty());
}

#[test]
fn a_publish_that_violates_the_protocol_gets_its_response_before_the_connection_closes() {
    let mut connection = open(&connect3(), Vec::new());
    connection.handle_frame(1, &publish3(once(7), false));
    let earlier = token(&mut connection);
    connection.handle_frame(1, b"\x32\x05\0\x01#\0\x08");
    connection.handle_frame(1, &publish3(once(9), false));
    assert!(matches!(connection.poll_output(), Some(Output::Dropped(_))));
    assert!(connection.is_open() && connection.poll_output().is_none());
    connection.handle_published(earlier, ReasonCode::Success);
    assert_eq!(connection.poll_send(), [0x40, 2, 0, 7, 0x40, 2, 0, 8]);
    assert!(!connection.is_open());
}

#[test]
fn an_alias_that_a_skipped_message_may_have_changed_is_not_used() {
    let aliased = |first: u8, topic: &str| {
        let body = sized(&[&string(topic), &[0, 5], &sized(&[&[0x23, 0, 1]])]);
        [&[first][..], &body].concat()
    };
    let mut connection = open(&connect5(), Vec::new());
    connection.handle_frame(1, &aliased(0x32, "old"));
    token(&mut connection);
    let large = publish_to("new", QosPid::Level0, &[1; 2000]);
    assert!(connection.skip_oversized(1, &large).is_some());
    connection.handle_frame(1, &aliased(0x32, ""));
    assert_eq!(connection.poll_send(), [0xe0, 1, 0x82]);
    // A client that repeats it unchanged gets a reason code that ends its retries.
    let mut connection = open(&connect5(), Vec::new());
    connection.handle_frame(1, &aliased(0x3a, ""));
    assert_eq!(connection.poll_send(), [0x40, 3, 0, 5, 0x83, 0xe0, 1, 0x82]);
}

#[test]
fn a_name_that_cannot_be_stored_is_dropped_or_disconnects_as_chosen() {
    for topic in ["$SYS/x", "a\r", &"a".repeat(1025), &"/".repeat(201)] {
        for drops in [true, false] {
            let mut connection = open(&connect3(), Vec::new());
            connection.options.drops_unstorable = drops;
            connection.handle_frame(1, &publish_to(topic, exactly(3), b"x"));
            assert_eq!(connection.is_open(), drops, "{topic:?}");
            assert_eq!(
                connection.poll_send() == [0x50, 2, 0, 3],
                drops,
                "{topic:?}"
            );
        }
    }
    for malformed in [
        &b"\x32\x04\0\0\0\x01"[..],
        b"\x32\x05\0\x01#\0\x01",
        b"\x32\x05\0\x01\0\0\x01",
    ] {
        let mut connection = open(&connect3(), Vec::new());
        connection.handle_frame(1, malformed);
        assert!(!connection.is_open(), "{malformed:?}");
    }
}

#[test]
fn only_mqtt_3_1_may_set_dup_on_other_packets_than_publish() {
    let connect31 = b"\x10\x0f\0\x06MQIsdp\x03\x02\0\x0a\0\x01c";
    for frame in [
        &b"\x6a\x02\0\x01"[..],
        b"\x8a\x06\0\x01\0\x01a\x01",
        b"\xaa\x05\0\x01\0\x01a",
    ] {
        for (connect, is_allowed) in [(&connect31[..], true), (&connect3(), false)] {
            let mut connection = open(connect, vec![1]);
            connection.handle_frame(1, frame);
            assert_eq!(connection.is_open(), is_allowed, "{frame:?}");
        }
    }
}

#[test]
fn no_publish_is_taken_after_one_that_the_client_will_send_again() {
    let mut connection = open(&connect3(), Vec::new());
    for id in [1, 2] {
        connection.handle_frame(0, &publish3(once(id), false));
        assert!(connection.poll_output().is_some());
    }
    connection.handle_published(PublishToken(1), ReasonCode::ServerUnavailable);
    connection.handle_frame(0, &publish3(once(3), false));
    assert!(connection.poll_output().is_none());
    connection.handle_published(PublishToken(0), ReasonCode::Success);
    assert_eq!(connection.poll_send(), [0x40, 2, 0, 1]);
    assert!(matches!(connection.poll_output(), Some(Output::Close(_))));
}

#[test]
fn a_subscribe_passes_only_publishes_that_it_does_not_match() {
    let connection = open(&connect3(), Vec::new());
    let subscribe = |filter: u8| [0x82, 6, 0, 1, 0, 1, filter, 0];
    let passes = |waiting_topic, earlier: &[u8], filter| {
        connection
            .overtaking_subscribe(waiting_topic, earlier, &subscribe(filter))
            .is_some()
    };
    let publish_and_puback = [publish3(once(1), false), vec![0x40, 2, 0, 1]].concat();
    assert!(passes(Some("c"), &publish_and_puback, b'b'));
    assert!(!passes(Some("b"), &publish_and_puback, b'b'));
    assert!(!passes(None, &publish_and_puback, b'a'));
    assert!(!passes(None, &subscribe(b'a'), b'b'));
    let unsubscribe = [0xa2, 5, 0, 1, 0, 1, b'b'];
    assert!(!passes(None, &unsubscribe, b'b'));
}
