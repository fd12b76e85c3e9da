//! The decisions of a [`Publisher`] on shard 0, as the inbox of shard 1 sees them.

use std::sync::Arc;

use bytes::Bytes;
use mqtt_mapping::record::{RecordParts, StoredMessage};
use mqtt_wire::filter_set::FilterSet;
use mqtt_wire::message::{MessageProperties, Qos};

use crate::limits::{LIVE_INBOX_BYTES_MAX, LIVE_ORDER_WAIT_MS};
use crate::live::{
    Appended, BatchId, Candidate, Conditions, InboxReader, Outcome, Publisher, PublisherOptions,
    Replay, ReplayRequest, ShardId, SharedAnnouncement, encode, fingerprint,
};
use crate::retained;
use crate::simulation::{partition, retained_message};

const LISTENER: ShardId = 1;
const BYTES_MAX: usize = 1000;

const REFUSED: Appended = Appended::Failed {
    is_temporary: true,
    is_unknown: false,
};

type Announced = SharedAnnouncement<StoredMessage>;

struct Node {
    publisher: Publisher<StoredMessage>,
    own: InboxReader<StoredMessage>,
    listener: InboxReader<StoredMessage>,
    conditions: Conditions,
}

impl Node {
    fn new(is_clustered: bool) -> Self {
        let mut publisher = Publisher::new(PublisherOptions {
            shard: 0,
            shard_count: 2,
            is_clustered,
            reused_bytes_max: BYTES_MAX,
        });
        let listener = InboxReader::default();
        listener.shared.count_listener(true);
        publisher.add_inbox(LISTENER, &listener.shared, true);
        Self {
            publisher,
            own: InboxReader::default(),
            listener,
            conditions: Conditions {
                is_enabled: true,
                is_disk_full: false,
                payload_bytes_max: BYTES_MAX,
                batch_bytes_max: 2 * BYTES_MAX,
            },
        }
    }

    fn open(&mut self) -> BatchId {
        self.publisher.open(partition(0), false, 0)
    }

    /// The listener subscribes to all topics except `unwanted`.
    fn find_targets(&mut self, topic: &str) {
        self.publisher.reset_targets(false);
        if topic != "unwanted" {
            self.publisher.add_target(LISTENER);
        }
    }

    fn add(&mut self, id: BatchId, stored: &StoredMessage) {
        let candidate = Candidate {
            record: &record(stored),
            batch_bytes: stored.message.payload.len(),
            is_retried: stored.message.qos != Qos::AtMostOnce,
        };
        if self.publisher.needs_targets(candidate.record) {
            self.find_targets(&stored.message.topic);
        }
        if self.publisher.add(id, &candidate).is_some() {
            self.publisher.announce(id, &candidate, self.conditions);
        }
    }

    fn receive(&mut self) -> Vec<Announced> {
        self.publisher.release(&self.own.shared);
        self.listener.take().unwrap()
    }

    /// Announces a message in a batch of its own.
    fn publish(&mut self, stored: &StoredMessage) -> (BatchId, Announced) {
        let id = self.open();
        self.add(id, stored);
        (id, self.receive().pop().unwrap())
    }

    /// Adds a message that a transform has to accept.
    fn add_checked(&mut self, topic: &str) -> BatchId {
        let id = self.publisher.open(partition(0), true, 0);
        self.add(id, &message(topic, Qos::AtLeastOnce));
        id
    }

    /// The leader reports that a transform has changed the topic to `new`.
    fn rename(&mut self, now_ms: u64, id: BatchId) -> Announced {
        assert!(
            self.publisher
                .handle_passed(id)
                .unwrap()
                .is_renamed_to("new")
        );
        self.find_targets("new");
        let stored = message("new", Qos::AtLeastOnce);
        self.publisher.handle_renamed(now_ms, id, stored, BYTES_MAX);
        self.receive().pop().unwrap()
    }

    fn close(&mut self, id: BatchId, result: Appended) {
        self.publisher.close(0, id, result, Vec::new());
    }
}

fn message(topic: &str, qos: Qos) -> StoredMessage {
    let mut stored = retained_message(topic, "21.5");
    stored.message.qos = qos;
    stored.message.retain = false;
    stored
}

fn record(stored: &StoredMessage) -> RecordParts<'_> {
    RecordParts {
        message: stored.message.view(),
        client_id: stored.client_id.as_deref().unwrap(),
        target: None,
        is_tombstone: false,
        delivery: None,
        timestamp_ms: stored.timestamp_ms,
    }
}

fn content(announced: &Announced) -> Option<&StoredMessage> {
    announced.content.get().map(|content| &**content)
}

fn filter_set(filter: &str) -> FilterSet {
    let mut set = FilterSet::default();
    set.insert(filter);
    set
}

#[test]
fn only_wanted_messages_are_announced_with_their_index_in_the_batch() {
    let mut node = Node::new(false);
    let id = node.open();
    for topic in ["a", "unwanted", "a", "a"] {
        node.add(id, &message(topic, Qos::AtLeastOnce));
    }
    assert!(node.listener.take().unwrap().is_empty());
    let indexes = Vec::from_iter(node.receive().iter().map(|announced| announced.index));
    assert_eq!(indexes, [0, 2, 3]);
}

#[test]
fn a_shard_that_has_stopped_listening_gets_nothing() {
    let mut node = Node::new(false);
    node.listener.shared.count_listener(false);
    let id = node.open();
    node.add(id, &message("a", Qos::AtLeastOnce));
    assert!(node.receive().is_empty());
}

#[test]
fn the_content_has_the_properties_of_the_message() {
    let mut stored = message("a", Qos::AtLeastOnce);
    stored.message.properties = Some(Box::new(MessageProperties {
        content_type: Some("text/plain".into()),
        ..MessageProperties::default()
    }));
    let (_, announced) = Node::new(false).publish(&stored);
    assert_eq!(content(&announced), Some(&stored));
}

#[test]
fn qos_2_and_oversized_messages_wait_for_their_commit() {
    let mut node = Node::new(false);
    let (_, exact) = node.publish(&message("a", Qos::ExactlyOnce));
    assert_eq!(content(&exact), None);

    let mut large = message("a", Qos::AtLeastOnce);
    large.message.payload = Bytes::from(vec![0; BYTES_MAX]);
    assert_eq!(content(&node.publish(&large).1), Some(&large));
    node.conditions.payload_bytes_max = BYTES_MAX - 1;
    assert_eq!(content(&node.publish(&large).1), None);
    node.conditions.payload_bytes_max = BYTES_MAX;
    node.conditions.batch_bytes_max = BYTES_MAX - 1;
    assert_eq!(content(&node.publish(&large).1), None);
}

#[test]
fn a_refused_topic_waits_for_commits_until_its_partition_stores_a_batch() {
    let mut node = Node::new(false);
    let stored = message("a", Qos::AtLeastOnce);
    let (id, first) = node.publish(&stored);
    node.close(id, REFUSED);
    assert_eq!(first.ticket.outcome(), Some(&Outcome::Absent));

    let (id, retry) = node.publish(&stored);
    assert_eq!(content(&retry), None);
    assert!(node.publisher.has_failing_batch());
    assert!(content(&node.publish(&message("b", Qos::AtLeastOnce)).1).is_some());
    assert!(content(&node.publish(&message("a", Qos::AtMostOnce)).1).is_some());

    node.close(id, Appended::At(0));
    assert_eq!(content(&node.publish(&stored).1), Some(&stored));
}

#[test]
fn a_commit_gives_offsets_to_the_messages_that_were_not_withdrawn() {
    let mut node = Node::new(false);
    let stored = message("a", Qos::AtLeastOnce);
    let id = node.open();
    for _ in 0..3 {
        node.add(id, &stored);
    }
    let announced = node.receive();
    node.publisher.close(0, id, Appended::At(10), vec![1]);
    let expected = Outcome::Stored {
        offsets: 10..12,
        withdrawn: vec![1],
    };
    assert_eq!(announced[0].ticket.outcome(), Some(&expected));
    assert_eq!(node.publish(&stored).1.ticket.offset_min, 12);
}

#[test]
fn an_unknown_outcome_has_fingerprints_only_in_a_cluster() {
    let stored = message("a", Qos::AtLeastOnce);
    let unknown = Outcome::Unknown(vec![fingerprint(&stored)]);
    for (is_clustered, expected) in [(true, unknown), (false, Outcome::Absent)] {
        let mut node = Node::new(is_clustered);
        let (id, announced) = node.publish(&stored);
        let result = Appended::Failed {
            is_temporary: true,
            is_unknown: true,
        };
        node.close(id, result);
        assert_eq!(announced.ticket.outcome(), Some(&expected));
    }
}

#[test]
fn only_a_shard_with_a_waiting_task_is_woken_for_an_outcome() {
    let mut node = Node::new(false);
    let (id, _) = node.publish(&message("a", Qos::AtMostOnce));
    let shards = node.publisher.close_unstored(id).unwrap();
    let waiting = node.listener.shared.begin_waiting();
    assert!(node.publisher.waiting_shards(shards.clone()).eq([LISTENER]));
    drop(waiting);
    assert_eq!(node.publisher.waiting_shards(shards).count(), 0);
}

#[test]
fn on_a_full_disk_a_withheld_message_delays_qos_0_of_its_topic() {
    let mut node = Node::new(false);
    node.conditions.is_disk_full = true;
    let (withheld, _) = node.publish(&message("a", Qos::ExactlyOnce));
    node.publish(&message("b", Qos::AtMostOnce));
    assert!(!node.publisher.delays_qos_0(withheld));
    node.publish(&message("a", Qos::AtMostOnce));
    assert!(node.publisher.delays_qos_0(withheld));
}

#[test]
fn a_checked_message_gets_the_content_that_the_leader_reports() {
    let mut node = Node::new(false);
    let id = node.add_checked("a");
    let announced = node.receive().pop().unwrap();
    assert_eq!(content(&announced), None);

    let transformed = retained_message("a", "redacted");
    assert!(node.publisher.handle_passed(id).is_some());
    node.publisher
        .handle_accepted(id, Some(transformed.clone()), BYTES_MAX);
    assert_eq!(content(&announced), Some(&transformed));
    assert!(node.publisher.handle_passed(id).is_none());
}

#[test]
fn a_checked_message_is_retained_only_when_it_has_passed() {
    let mut node = Node::new(false);
    let ticket = retained::Ticket::default();
    for is_checked in [false, true] {
        let id = node.publisher.open(partition(0), is_checked, 0);
        let batch = node.publisher.batch_mut(id).unwrap();
        assert_eq!(batch.add_retained(ticket, true), !is_checked);
        assert_eq!(batch.unchecked_retained, is_checked.then_some(ticket));
        assert_eq!(node.publisher.is_awaited(id), is_checked);
    }
}

#[test]
fn a_renamed_message_reaches_the_subscribers_of_its_new_topic() {
    let mut node = Node::new(false);
    let id = node.add_checked("unwanted");
    assert!(node.receive().is_empty());
    let announced = node.rename(0, id);
    assert_eq!(announced.original_topic.as_deref(), Some("unwanted"));
    assert_eq!(content(&announced), Some(&message("new", Qos::AtLeastOnce)));
}

#[test]
fn in_a_cluster_a_renamed_message_does_not_overtake_an_unreported_one() {
    let mut node = Node::new(true);
    let unreported = node.add_checked("a");
    let ids = ["b", "c", "d"].map(|topic| node.add_checked(topic));
    assert_eq!(content(&node.rename(0, ids[0])), None);
    node.close(unreported, Appended::At(0));
    assert_eq!(content(&node.rename(LIVE_ORDER_WAIT_MS - 1, ids[1])), None);
    assert!(content(&node.rename(LIVE_ORDER_WAIT_MS, ids[2])).is_some());
}

#[test]
fn a_cut_separates_the_matching_batches_in_flight() {
    let mut node = Node::new(false);
    let (_, earlier) = node.publish(&message("a", Qos::AtLeastOnce));
    node.publish(&message("b", Qos::AtLeastOnce));
    node.publisher
        .open_cut(1, LISTENER, ["a".into()].into(), &filter_set("a"));
    for topic in ["a", "b"] {
        let id = node.publisher.open(partition(0), false, 1);
        node.add(id, &message(topic, Qos::AtLeastOnce));
    }
    let later = node.receive();
    let boundary = node.publisher.close_cut(1, &[], LISTENER);
    assert_eq!((boundary.earlier.len(), boundary.later.len()), (1, 1));
    assert!(Arc::ptr_eq(&boundary.earlier[0].ticket, &earlier.ticket));
    assert!(Arc::ptr_eq(&boundary.later[0], &later[0].ticket));
}

#[test]
fn a_replay_omits_old_qos_0_messages_and_stops_at_its_limit() {
    let mut node = Node::new(false);
    let published = [
        ("a", Qos::AtLeastOnce),
        ("a", Qos::AtMostOnce),
        ("b", Qos::AtLeastOnce),
        ("a", Qos::AtMostOnce),
    ];
    for (timestamp_ms, (topic, qos)) in (0..).zip(published) {
        let mut stored = message(topic, qos);
        stored.timestamp_ms = timestamp_ms;
        let (id, _) = node.publish(&stored);
        assert!(node.publisher.needs_records(id, false));
        node.publisher
            .keep_records(id, &encode(&record(&stored)).unwrap());
    }
    let request = ReplayRequest {
        listener: LISTENER,
        filters: Arc::new(filter_set("a")),
        since_ms: 2,
    };
    for (bytes_max, expected) in [(usize::MAX, &[0, 3][..]), (0, &[3])] {
        let replay = node.publisher.replay(&request, bytes_max, BYTES_MAX);
        assert_eq!(times(&replay), expected);
    }
}

fn times(replay: &Replay<StoredMessage>) -> Vec<i64> {
    Vec::from_iter(replay.messages.iter().map(|(time_ms, _)| *time_ms))
}

#[test]
fn replays_are_merged_by_time_and_keep_the_order_of_each_shard() {
    let (_, announced) = Node::new(false).publish(&message("a", Qos::AtLeastOnce));
    let replay = |times: [i64; 3]| Replay {
        messages: Vec::from(times.map(|time_ms| (time_ms, Arc::clone(&announced)))),
        ..Replay::default()
    };
    let mut all = replay([1, 5, 2]);
    all.merge(replay([3, 4, 6]));
    assert_eq!(times(&all), [1, 3, 4, 5, 2, 6]);
}

#[test]
fn an_inbox_wakes_its_shard_once_and_reports_an_overflow() {
    let mut node = Node::new(false);
    node.conditions.payload_bytes_max = usize::MAX;
    node.conditions.batch_bytes_max = usize::MAX;
    let mut large = message("a", Qos::AtMostOnce);
    large.message.payload = Bytes::from(vec![0; LIVE_INBOX_BYTES_MAX]);
    for expected in [vec![LISTENER], Vec::new()] {
        let id = node.open();
        node.add(id, &large);
        assert_eq!(node.publisher.release(&node.own.shared), (false, expected));
    }
    assert!(node.listener.take().is_none());
    assert_eq!(content(&node.publish(&large).1), Some(&large));
}
