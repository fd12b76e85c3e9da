//! The retained index against its model: a topic retains its last message in the partition.

mod cuts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mqtt_mapping::packed::{PackedMessage, Packer};
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::message::MessageProperties;
use mqtt_wire::testing::{Random, offset};

use super::{IndexFull, PageLimits, Retained, RetainedLimits, Snapshot, Ticket, Undo, entry_bytes};
use crate::simulation::{partition, retained_message};

const TOPICS: [&str; 4] = ["a/0", "a/1", "a/2", "a/3"];

const SMALL_PAGE: PageLimits = PageLimits {
    visits: 3,
    messages: 1,
    bytes: 1000,
};

fn index(topics: usize, cache_bytes: usize) -> Retained {
    Retained::new(RetainedLimits {
        index_bytes: topics * entry_bytes("a/0"),
        cache_bytes,
    })
}

fn pack(stored: &StoredMessage) -> PackedMessage {
    Packer::default().pack_stored(stored)
}

fn unpack(packed: &PackedMessage) -> StoredMessage {
    StoredMessage {
        provenance: mqtt_mapping::record::Provenance::Local,
        message: packed.view().to_message(),
        client_id: packed.client_id().map(Arc::from),
        timestamp_ms: packed.timestamp_ms,
    }
}

/// All steps of one publish without interleaving.
fn publish(retained: &mut Retained, stored: &StoredMessage, now_ms: i64) -> Result<(), IndexFull> {
    let clears = stored.message.payload.is_empty();
    let ticket = retained.admit(&stored.message.topic.to_string().into(), clears, now_ms)?;
    retained.handle_written(&pack(stored), retained.end);
    retained.finish(ticket);
    Ok(())
}

/// Publishes that advance one step at a time, in any order, as on several shards.
struct World {
    retained: Retained,
    /// Admitted, and not appended yet.
    admitted: Vec<(Ticket, StoredMessage)>,
    /// Committed at an offset; the index has not been notified.
    committed: Vec<(Ticket, i64, StoredMessage)>,
    /// Appended to `__mqtt_retained`, which commits in order.
    writing: VecDeque<(Ticket, i64, StoredMessage)>,
    partition: Vec<StoredMessage>,
    retained_log: Vec<StoredMessage>,
    /// The highest acknowledged offset of each topic.
    acknowledged: BTreeMap<Arc<str>, i64>,
    refused: usize,
    reordered: usize,
}

impl World {
    fn new(topics: usize) -> Self {
        Self {
            retained: index(topics, 30),
            admitted: Vec::new(),
            committed: Vec::new(),
            writing: VecDeque::new(),
            partition: Vec::new(),
            retained_log: Vec::new(),
            acknowledged: BTreeMap::new(),
            refused: 0,
            reordered: 0,
        }
    }

    fn admit(&mut self, random: &mut Random, number: usize) {
        let topic = TOPICS[random.below(TOPICS.len())];
        let clears = random.one_in(3);
        let payload = if clears {
            String::new()
        } else {
            number.to_string()
        };
        let stored = retained_message(topic, &payload);
        match self.retained.admit(&topic.into(), clears, 0) {
            Ok(ticket) => self.admitted.push((ticket, stored)),
            Err(IndexFull) => {
                assert!(!clears && self.value(topic).is_none());
                self.refused += 1;
            }
        }
    }

    fn advance(&mut self, random: &mut Random) {
        match random.below(3) {
            0 if !self.admitted.is_empty() => {
                let (ticket, mut stored) = self.admitted.remove(random.below(self.admitted.len()));
                if random.one_in(10) {
                    return self.retained.finish(ticket);
                }
                // The timestamp carries the offset, for the checks.
                stored.timestamp_ms = offset(self.partition.len());
                self.partition.push(stored.clone());
                self.committed.push((ticket, stored.timestamp_ms, stored));
            }
            1 if !self.committed.is_empty() => {
                let (ticket, at, stored) =
                    self.committed.remove(random.below(self.committed.len()));
                let write =
                    self.retained
                        .handle_appended(ticket, (partition(0), at), pack(&stored));
                self.reordered += usize::from(write.timestamp_ms != at);
                self.writing.push_back((ticket, at, unpack(&write)));
            }
            _ => {
                let Some((ticket, at, write)) = self.writing.pop_front() else {
                    return;
                };
                self.retained
                    .handle_written(&pack(&write), offset(self.retained_log.len()));
                self.retained.finish(ticket);
                let highest = self.acknowledged.entry(Arc::clone(&write.message.topic));
                let highest = highest.or_default();
                *highest = at.max(*highest);
                assert!(write.timestamp_ms >= *highest, "an older value overtook");
                self.retained_log.push(write);
            }
        }
    }

    fn value(&self, topic: &str) -> Option<StoredMessage> {
        let located = self.retained.get(topic)?;
        let stored = &self.retained_log[usize::try_from(located.offset).unwrap()];
        assert!(located.cached.is_none_or(|cached| cached == *stored));
        Some(stored.clone())
    }

    /// The model: the last message of the topic in the first `end` records of the partition.
    fn last(&self, topic: &str, end: usize) -> Option<&StoredMessage> {
        let mut records = self.partition[..end].iter().rev();
        records.find(|one| *one.message.topic == *topic)
    }

    fn assert_matches_the_model(&self, seed: u64) {
        for topic in TOPICS {
            let last = self.last(topic, self.partition.len());
            let expected = last.filter(|one| !one.message.payload.is_empty());
            assert_eq!(self.value(topic).as_ref(), expected, "seed {seed}");
        }
        let expected_bytes = self.retained.count() * entry_bytes("a/0");
        assert_eq!(self.retained.index_bytes(), expected_bytes, "seed {seed}");
    }
}

#[test]
fn the_retained_value_is_the_last_in_the_log_under_any_interleaving() {
    let (mut refused, mut reordered) = (0, 0);
    for seed in test_seeds::shifted(0..400) {
        let (mut random, mut world) = (Random(seed), World::new(3));
        for number in 0..300 {
            match random.one_in(5) {
                true => world.admit(&mut random, number),
                false => world.advance(&mut random),
            }
            assert!(world.retained.index_bytes() <= world.retained.limits().index_bytes);
        }
        while !world.retained.tickets.is_empty() {
            world.advance(&mut random);
        }
        world.assert_matches_the_model(seed);
        assert!(world.retained.updates.is_empty());
        // A restart gives the same.
        world.retained = index(3, 30);
        for (at, stored) in world.retained_log.iter().enumerate() {
            let message = Some(stored).filter(|one| !one.message.payload.is_empty());
            let loaded = world
                .retained
                .load(&stored.message.topic, message, offset(at), 0);
            assert_eq!(loaded, Ok(()));
        }
        world.assert_matches_the_model(seed);
        (refused, reordered) = (refused + world.refused, reordered + world.reordered);
    }
    assert!(refused > 100 && reordered > 100, "{refused} {reordered}");
}

#[test]
fn between_partitions_the_order_of_admission_decides() {
    let mut retained = index(1, 0);
    let topic = "a/0".into();
    let tickets = [(); 3].map(|()| retained.admit(&topic, false, 0).unwrap());
    let mut report = |ticket: usize, index, at, payload| {
        let stored = retained_message("a/0", payload);
        let write =
            retained.handle_appended(tickets[ticket], (partition(index), at), pack(&stored));
        unpack(&write).message.payload
    };
    assert_eq!(report(1, 1, 0, "second"), "second");
    assert_eq!(report(0, 0, 9, "first"), "second");
    assert_eq!(report(2, 0, 8, "below the first"), "second");
}

#[test]
fn what_has_expired_makes_room() {
    let mut retained = index(3, 1000);
    let expiring = |topic, expiry_seconds| {
        let mut stored = retained_message(topic, "x");
        let properties = MessageProperties {
            expiry_seconds,
            ..MessageProperties::default()
        };
        stored.message.properties = properties.boxed();
        stored
    };
    for (topic, expiry) in [("a/0", None), ("a/1", Some(1)), ("a/2", Some(9))] {
        assert_eq!(publish(&mut retained, &expiring(topic, expiry), 0), Ok(()));
    }
    assert_eq!(
        publish(&mut retained, &expiring("a/3", None), 999),
        Err(IndexFull)
    );
    assert_eq!(
        publish(&mut retained, &expiring("a/3", None), 1_000),
        Ok(())
    );
    assert_eq!(
        TOPICS.map(|topic| retained.get(topic).is_some()),
        [true, false, true, true]
    );
    assert_eq!(
        publish(&mut retained, &expiring("a/4", None), 1_000),
        Err(IndexFull)
    );
    assert_eq!(retained.remove_expired("", 1, 9_000).unwrap(), "a/2");
    assert_eq!(retained.count(), 3);
    assert_eq!(retained.remove_expired("a/2", 2, 9_000), None);
    assert_eq!(retained.index_bytes(), 2 * entry_bytes("a/0"));
}

/// The topics and offsets of a filter in a snapshot.
fn search(
    retained: &Retained,
    filter: &str,
    from: &str,
    snapshot: &Snapshot,
) -> Vec<(Arc<str>, i64)> {
    let mut found = Vec::new();
    let mut next = Some(Arc::from(from));
    while let Some(from) = next {
        let page = retained.page(filter, &from, Some(snapshot), SMALL_PAGE);
        assert!(page.messages.len() <= SMALL_PAGE.messages);
        let messages = page.messages.into_iter();
        found.extend(messages.map(|located| (located.topic, located.offset)));
        next = page.next;
    }
    found
}

#[test]
fn each_snapshot_keeps_its_values_until_the_memory_for_them_is_full() {
    let mut retained = index(20, 10_000);
    let mut snapshots = vec![retained.snapshot()];
    let update = |retained: &mut Retained, snapshots: &mut Vec<Snapshot>, count| {
        for _ in 0..count {
            publish(retained, &retained_message("a/0", &"x".repeat(1000)), 0).unwrap();
            snapshots.push(retained.snapshot());
        }
    };
    let offset_at = |retained: &Retained, snapshot: &Snapshot| {
        Some(search(retained, "#", "", snapshot).pop()?.1)
    };
    update(&mut retained, &mut snapshots, 3);
    let offsets = [0, 1, 2, 3].map(|end| offset_at(&retained, &snapshots[end]));
    assert_eq!(offsets, [None, Some(0), Some(1), Some(2)]);
    update(&mut retained, &mut snapshots, 997);
    let offsets = [1, 999].map(|end| offset_at(&retained, &snapshots[end]));
    assert_eq!(offsets, [Some(999), Some(998)]);
}

#[test]
fn what_is_missing_comes_in_the_order_of_topics() {
    let mut retained = index(20, 1000);
    for topic in ["$SYS/a", "a", "a/b", "a/b/c", "a/d", "a0", "ab", "b/b"] {
        publish(&mut retained, &retained_message(topic, "x"), 0).unwrap();
    }
    let snapshot = retained.snapshot();
    // Later updates reach that subscriber as live messages.
    for topic in ["a/d", "a/e"] {
        publish(&mut retained, &retained_message(topic, "y"), 0).unwrap();
    }
    let topics = |filter: &str, from: &str| {
        let found = search(&retained, filter, from, &snapshot);
        assert!(found.iter().all(|(_, offset)| *offset < snapshot.end));
        Vec::from_iter(found.into_iter().map(|(topic, _)| topic)).join(" ")
    };
    assert_eq!(topics("#", ""), "a a/b a/b/c a/d a0 ab b/b");
    assert_eq!(topics("a/#", ""), "a a/b a/b/c a/d");
    assert_eq!(topics("a/#", "a/b\0"), "a/b/c a/d");
    assert_eq!(topics("+/b", "a/b"), "a/b b/b");
    assert_eq!(topics("a/+", "b"), "");
    assert_eq!(topics("a/b", "") + &topics("a/b", "a/b\0"), "a/b");
    assert_eq!(topics("$SYS/#", ""), "$SYS/a");
    let candidates = ["a/c", "c/+", "a/#", "+/z"].map(|filter| retained.may_match(filter, 2));
    assert_eq!(candidates, [false, false, true, true]);
}

#[test]
fn an_index_beyond_its_lowered_limit_still_takes_updates() {
    let mut retained = index(4, 0);
    let loaded: BTreeSet<_> = (0..6)
        .filter(|number| {
            let stored = retained_message(&format!("a/{number}"), "x");
            retained
                .load(&stored.message.topic, Some(&stored), *number, 0)
                .is_ok()
        })
        .collect();
    assert_eq!(loaded, BTreeSet::from([0, 1, 2, 3]));
    retained.set_limits(index(2, 0).limits());
    assert!(retained.tickets().try_reserve("a/5", false).is_none());
    assert_eq!(
        publish(&mut retained, &retained_message("a/3", "y"), 0),
        Ok(())
    );
    assert_eq!(
        publish(&mut retained, &retained_message("a/5", "y"), 0),
        Err(IndexFull)
    );
}

#[test]
fn a_ticket_of_an_earlier_home_leaves_no_reservation() {
    let mut retained = index(9, 0);
    let [first, second] = ["a/0", "b/0"].map(|one| retained.tickets().try_reserve(one, false));
    retained.handle_reserved(second.unwrap(), &"b/0".into(), false);
    // A new home starts with an empty index, while a ticket of the old one is still on its way.
    retained.clear();
    retained.handle_reserved(first.unwrap(), &"a/0".into(), false);
    retained.finish(first.unwrap());
    assert_eq!(retained.index_bytes(), 0);
}

#[test]
fn an_earlier_message_loses_even_if_the_index_hears_of_it_last() {
    let mut retained = index(9, 0);
    let [first, second] = [(); 2].map(|()| retained.tickets().try_reserve("a/0", false).unwrap());
    for (ticket, at, payload) in [(second, 1, "new"), (first, 0, "old")] {
        retained.handle_reserved(ticket, &"a/0".into(), false);
        let message = pack(&retained_message("a/0", payload));
        let write = retained.handle_appended(ticket, (partition(0), at), message);
        assert_eq!(write.view().payload, b"new");
        retained.handle_written(&write, retained.end);
        retained.finish_committed(ticket);
    }
    assert!(retained.tickets.is_empty() && retained.updates.is_empty());
}

#[test]
fn other_shards_admit_until_the_index_is_nearly_full() {
    let mut retained = index(16, 0);
    let (tickets, topic) = (retained.tickets(), |number: u8| format!("a/{number:x}"));
    let reserve = |number| Some((tickets.try_reserve(&topic(number), false)?, topic(number)));
    let reserved: Vec<_> = (0..16).filter_map(reserve).collect();
    assert_eq!(reserved.len(), 15);
    for (ticket, topic) in &reserved {
        retained.handle_reserved(*ticket, &topic.clone().into(), false);
    }
    assert_eq!(tickets.try_reserve("a/0", false), None);
    let mut ask =
        |topic: &'static str| retained.admit_ticket(tickets.draw(), &topic.into(), false, 0);
    let answers = ["a/f", "b/0", "a/0"].map(&mut ask);
    assert_eq!(answers, [Ok(()), Err(IndexFull), Ok(())]);
    assert!(!retained.is_reserved("b/0"));
    assert!(tickets.try_reserve("a/0", true).is_some());
    for (ticket, _) in reserved {
        retained.finish(ticket);
    }
    assert!(tickets.try_reserve("b/0", false).is_some());
}

impl World {
    fn write(&mut self, stored: StoredMessage) {
        (self.retained).handle_written(&pack(&stored), offset(self.retained_log.len()));
        self.retained_log.push(stored);
    }

    fn fail(&mut self, ticket: Ticket) {
        if let Some(undo) = self.retained.undo(ticket) {
            self.retained.handle_undoing(ticket);
            self.write(match undo {
                Undo::Write(packed) => unpack(&packed),
                Undo::Copy(at) => self.retained_log[usize::try_from(at).unwrap()].clone(),
            });
        }
        self.retained.finish(ticket);
    }

    /// One step of a publish. With `has_faults`, any of them, which may also fail.
    fn advance_ahead(&mut self, random: &mut Random, has_faults: bool) {
        let pick = |random: &mut Random, count| random.below(count) * usize::from(has_faults);
        if random.one_in(2) && !self.admitted.is_empty() {
            let (ticket, stored) = self.admitted.remove(pick(random, self.admitted.len()));
            if has_faults && random.one_in(4) {
                return self.fail(ticket);
            }
            self.committed
                .push((ticket, offset(self.partition.len()), stored.clone()));
            self.partition.push(stored);
        } else if !self.committed.is_empty() {
            let (ticket, at, stored) = self.committed.remove(pick(random, self.committed.len()));
            let position = (partition(0), at);
            if let Some(again) =
                self.retained
                    .handle_committed((ticket, true), position, pack(&stored))
            {
                self.write(unpack(&again));
            }
            self.retained.finish(ticket);
        }
    }
}

#[test]
fn an_early_write_is_the_only_one_unless_it_has_to_be_corrected() {
    for seed in test_seeds::shifted(0..400) {
        let (mut random, mut world, has_faults) = (Random(seed), World::new(3), seed > 20);
        for number in 0..60 {
            let count = world.admitted.len();
            match random.one_in(3) {
                true => world.admit(&mut random, number),
                false => world.advance_ahead(&mut random, has_faults),
            }
            if let Some((ticket, stored)) = world.admitted.get(count).cloned()
                && !(has_faults && random.one_in(5))
            {
                assert!(world.retained.write_ahead(ticket, &pack(&stored)));
                world.write(stored);
            }
            assert!(world.retained.index_bytes() <= world.retained.limits().index_bytes);
        }
        while !world.retained.tickets.is_empty() {
            world.advance_ahead(&mut random, has_faults);
        }
        world.assert_matches_the_model(seed);
        assert!(has_faults || world.retained_log == world.partition);
    }
}
