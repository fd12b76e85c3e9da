//! Commands as subscribers get them.

use kafka_lite::record_batch::{
    BatchBuilder, BatchOptions, BatchView, DecompressLimits, RecordHeader,
};
use kafka_lite::wall_clock::ExpiryClock;
use mqtt_wire::message::Qos;

use super::restore::{Entry, Lineage, Start};
use crate::history::{History, Rules, TopicEnds};
use crate::mapping::{Mapping, Outgoing};
use crate::partition::PartitionName;
use crate::record::{Expired, StoredMessage};

const SENT_MS: i64 = 1_795_000_000_000;
const PARTITION: PartitionName = PartitionName {
    topic_id: [1; 16],
    partition: 0,
};

fn rules(incoming: &str, outgoing: &str) -> Rules {
    Rules {
        incoming: Mapping::parse(incoming).unwrap(),
        outgoing: Outgoing::parse(outgoing).unwrap(),
    }
}

/// The message of the first record of the topic `to`. `headers` is like `a=1 b=2`.
fn decode(history: &History, key: &str, headers: &str) -> Option<StoredMessage> {
    let pairs = headers.split(' ').filter_map(|pair| pair.split_once('='));
    let headers = Vec::from_iter(pairs.map(|(key, value)| RecordHeader {
        key: key.as_bytes(),
        value: Some(value.as_bytes()),
    }));
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder
        .append(SENT_MS, Some(key.as_bytes()), Some(b"65"), &headers)
        .unwrap();
    let batch = builder.finish().unwrap();
    let view = BatchView::new(&batch).unwrap();
    let mut scratch = Vec::new();
    let records = view.records(&DecompressLimits::default(), &mut scratch);
    let record = records.unwrap().next().unwrap().unwrap();
    history
        .decoder("to", PARTITION)
        .message(view.header(), &record)
        .unwrap()
}

#[test]
fn without_the_option_a_topic_counts_unless_the_record_has_a_client() {
    for (headers, expected) in [
        ("mqtt.topic=p/t", "p/t"),
        ("mqtt.topic=p/t mqtt.qos=0 _o=1", "p/t"),
        ("mqtt.topic=p/t mqtt.client=c mqtt.qos=0", "cmd/b"),
        ("mqtt.topic=p/t mqtt.client=c mqtt.qos=0 _o=1", "cmd/b"),
        ("mqtt.client=c mqtt.qos=0 mqtt.topic=p/t", "cmd/b"),
        ("mqtt.topic=cmd/b/set mqtt.client=c", "cmd/b"),
        // A program has added its own topic to that of the reading.
        ("mqtt.topic=p/t mqtt.client=c mqtt.topic=x", "x"),
        // As release 0.8.0 has stored them.
        ("mqtt.topic=x mqtt.client=c mqtt.inherited=false", "x"),
        ("mqtt.topic=x mqtt.client=c mqtt.inherited=true", "cmd/b"),
        // The message of a local client.
        ("mqtt.topic=local/t mqtt.client=c mqtt.qos=0", "local/t"),
    ] {
        for rule in ["to -> cmd/{key}", "to -> cmd/{key} expiry=1h"] {
            let history = History::unrecorded(rules("local/# -> to", rule));
            let stored = decode(&history, "b", headers).unwrap();
            assert_eq!(&*stored.message.topic, expected, "{rule}: {headers}");
        }
    }
}

#[test]
fn a_command_inherits_neither_the_qos_nor_the_retain_flag_of_its_reading() {
    let history = History::unrecorded(rules("", "to -> cmd/{key}"));
    let reading = "mqtt.topic=p/t mqtt.client=c mqtt.qos=0 mqtt.retain=true";
    let command = decode(&history, "b", reading).unwrap().message;
    assert_eq!((command.qos, command.retain), (Qos::AtLeastOnce, false));
    assert_eq!(decode(&history, "b", "mqtt.repeat=certain _o=1"), None);
}

/// A clock that shows 1970, and knows the true time.
struct Corrected(i64);

impl ExpiryClock for Corrected {
    fn now_ms(&self) -> i64 {
        0
    }

    fn confirmed_now_ms(&self) -> Option<i64> {
        Some(self.0)
    }
}

#[test]
fn a_command_expires_by_the_true_time() {
    let history = History::unrecorded(rules("", "to -> cmd/{key} expiry=30s"));
    let command = |headers| decode(&history, "b", headers).unwrap();
    for headers in ["_o=1", "mqtt.expiry=99 _o=1", "mqtt.topic=x _o=1"] {
        let stored = command(headers);
        assert_eq!(stored.expiry_left(Corrected(SENT_MS + 9000)), Ok(Some(21)));
        assert_eq!(
            stored.expiry_left(Corrected(SENT_MS + 30_000)),
            Err(Expired)
        );
        assert!(!stored.awaits_time(Corrected(SENT_MS), || 0));
    }
    assert_eq!(command("mqtt.expiry=5").expiry_left(SENT_MS), Ok(Some(5)));
}

#[test]
fn a_command_of_unknown_age_waits_until_it_has_been_stored_for_its_expiry() {
    let history = History::unrecorded(rules("", "to -> cmd expiry=30s"));
    let remote = decode(&history, "b", "_o=1").unwrap();
    for unconfirmed_ms in [0, SENT_MS, SENT_MS + 50_000] {
        assert!(remote.awaits_time(unconfirmed_ms, || 29_999));
        assert!(!remote.awaits_time(unconfirmed_ms, || 30_000));
        assert_eq!(remote.expiry_left(unconfirmed_ms), Err(Expired));
    }
    assert!(
        !decode(&history, "b", "")
            .unwrap()
            .awaits_time(SENT_MS, || 0)
    );
}

/// The seconds since the command's timestamp: on the gateway's clock, and in truth.
struct Drifted(i64, i64);

impl ExpiryClock for Drifted {
    fn now_ms(&self) -> i64 {
        SENT_MS + 1000 * self.0
    }

    fn confirmed_now_ms(&self) -> Option<i64> {
        Some(SENT_MS + 1000 * self.1)
    }
}

#[test]
fn a_local_producer_may_have_the_true_time_or_that_of_the_gateway() {
    let history = History::unrecorded(rules("", "to -> cmd expiry=30s"));
    let local = decode(&history, "b", "").unwrap();
    for (first, second, left) in [
        (1, 51, Ok(Some(29))),
        (1, -49, Ok(Some(29))),
        (40, -600, Err(Expired)),
    ] {
        assert_eq!(local.expiry_left(Drifted(first, second)), left);
        assert_eq!(local.expiry_left(Drifted(second, first)), left);
    }
}

#[test]
fn the_option_topic_decides_whatever_the_record_has_inherited() {
    let reading = "mqtt.topic=p/t mqtt.client=boiler mqtt.qos=0";
    for (before, after, headers, expected) in [
        ("topic=rule", "topic=rule", "mqtt.topic=horn", "cmd/b"),
        ("topic=header", "topic=header", reading, "p/t"),
        ("topic=header", "topic=header", "", "cmd/b"),
        ("topic=rule", "topic=header", "mqtt.topic=horn", "cmd/b"),
        ("", "topic=rule", "mqtt.topic=horn", "cmd/b"),
    ] {
        let with_option = |option| rules("", &format!("to -> cmd/{{key}} {option}"));
        let mut history = History::unrecorded(with_option(before));
        let ends = TopicEnds {
            topic_id: PARTITION.topic_id,
            name: "to".to_owned(),
            ends: vec![1],
        };
        history.change(with_option(after), 1, &[ends]);
        let entries = history.encode();
        let stored =
            History::decode(1, entries.iter().map(|(key, value)| (&**key, &value[..]))).unwrap();
        assert_eq!(stored, history);
        assert_eq!(
            &*decode(&stored, "b", headers).unwrap().message.topic,
            expected,
            "{before}; {after}"
        );
    }
}

#[test]
fn a_waiting_command_has_the_shorter_of_its_own_and_the_present_expiry() {
    for (before, after) in [
        ("to -> a expiry=1m", ""),
        ("to -> a", "to -> a expiry=1m"),
        ("to -> a expiry=1m", "to -> a expiry=1h"),
    ] {
        let mut history = History::unrecorded(rules("", before));
        let ends = TopicEnds {
            topic_id: PARTITION.topic_id,
            name: "to".to_owned(),
            ends: vec![1],
        };
        history.change(rules("", after), 1, &[ends]);
        let entries = history.encode();
        let entries = entries.iter().map(|(key, value)| (&**key, &value[..]));
        let stored = History::decode(1, entries).unwrap();
        assert_eq!(stored, history);
        let left = decode(&stored, "b", "").unwrap().expiry_left(SENT_MS);
        assert_eq!(left, Ok(Some(60)), "{before}; {after}");
    }
}

#[test]
fn a_copy_holds_the_commands_of_its_backup_until_one_decision() {
    let start = |directory| Start {
        node_id: 0,
        directory,
        is_clustered: false,
        is_resumed: true,
        end_offset: 5,
    };
    let value = Entry::changed(None, |entry| entry.lineage.handle_start(&start([7, 9])));
    let lineage = Lineage::decode(Some(&value));
    assert!(!lineage.may_have_predecessor && !lineage.is_restored(0, [7, 0], 4));
    assert!(lineage.is_restored(0, [8, 9], 4));

    let mut entry = Entry::decode(Some(&value));
    entry.lineage.handle_start(&start([8, 9]));
    assert_eq!(
        [4, 5].map(|offset| entry.lineage.is_restored(0, [8, 9], offset)),
        [true, false]
    );
    entry.hold_waiting(4);
    entry.hold_fetched(5, &[20, 21]);
    entry.hold_fetched(5, &[20, 21, 22]);
    assert_eq!((entry.first_held(), entry.held_count()), (Some(4), 4));
    entry.release(&entry.clone());
    entry.hold_waiting(4);
    assert_eq!(entry.first_held(), None);
}

#[test]
fn the_end_of_the_first_fetch_follows_the_entry_until_the_downlink_has_caught_up() {
    let plain = Entry::changed(None, |entry| entry.hold_waiting(4));
    let value = Entry::changed(Some(&plain), |entry| entry.lineage.history_end = Some(0));
    assert!(value.starts_with(&plain));
    assert_eq!(Entry::decode(Some(&value)).lineage.history_end, Some(0));
    let value = Entry::changed(Some(&value), |entry| entry.lineage.handle_caught_up());
    assert_eq!(value, plain);
    assert_eq!(Entry::decode(Some(&value)).lineage.history_end, None);
}
