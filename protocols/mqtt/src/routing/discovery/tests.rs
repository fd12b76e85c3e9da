//! Discovery against its model: for each member and partition, the found offset is that of the
//! first matching message after its subscription, through failed writes and crashes.

use std::collections::BTreeMap;
use std::sync::Arc;

use mqtt_wire::filter::matches;
use mqtt_wire::testing::{Random, offset, random_filter, random_topic};

use super::{Discovery, Holder, Record, SubscriberId};
use crate::session::{Cursor, SessionKey};
use crate::simulation::partition;

const PARTITIONS: usize = 12;

const HOLDER: Holder = Holder {
    shard: 0,
    id: SubscriberId(1),
    is_online: true,
};

/// The logs, the scan, and the writes that a daemon would make.
#[derive(Default)]
struct World {
    core: Discovery,
    logs: [Vec<String>; PARTITIONS],
    positions: [usize; PARTITIONS],
    stored: Vec<Record>,
    /// By member, its filter and the ends of the logs when it subscribed.
    sessions: BTreeMap<Arc<str>, (Arc<str>, [usize; PARTITIONS])>,
}

fn cursor(index: usize, at: usize) -> Cursor {
    Cursor {
        name: partition(index),
        offset: offset(at),
    }
}

impl World {
    /// Scans up to `count` records, and returns the number of notifications.
    fn scan(&mut self, index: usize, count: usize) -> usize {
        let (records, mut holders) = (self.logs[index].iter().enumerate(), Vec::new());
        for (at, topic) in records.skip(self.positions[index]).take(count) {
            self.core
                .handle_message(cursor(index, at), topic, &mut holders);
            self.positions[index] += 1;
        }
        holders.len()
    }

    fn scan_all(&mut self) -> usize {
        (0..PARTITIONS).map(|at| self.scan(at, usize::MAX)).sum()
    }

    /// Commits the first `count` records, while the scan goes on. True if those were all.
    fn store(&mut self, count: usize) -> bool {
        let positions = (0..PARTITIONS).map(|index| cursor(index, self.positions[index]));
        let (members, positions) = self.core.records(&Vec::from_iter(positions), 7);
        self.scan(0, 3);
        let is_whole = count >= members.len() + positions.len();
        self.stored
            .extend(members.iter().chain(&positions).take(count).cloned());
        self.core
            .handle_written(is_whole.then_some(positions.as_slice()));
        is_whole
    }

    fn subscribe(&mut self, name: &str, filter: &str) {
        let (name, filter): (Arc<str>, Arc<str>) = (name.into(), filter.into());
        self.core.remove(&name);
        assert_eq!(self.core.claim(&name, HOLDER, true), Some(false));
        self.scan_all();
        self.core.subscribe(&name, &filter);
        self.core.admit(&name, &[], true);
        assert!(self.core.is_unstored(&name) && self.store(usize::MAX));
        self.sessions.insert(name, (filter, self.positions));
    }

    fn crash(&mut self) {
        self.core = Discovery::default();
        for (key, value) in &self.stored {
            let key = SessionKey::decode(&key.encode()).unwrap();
            self.core.load(&key, value.as_deref()).unwrap();
        }
        for name in self.core.unheld() {
            match self.sessions.get(&name) {
                Some((filter, _)) => self.core.subscribe(&name, filter),
                None => self.core.remove(&name),
            }
        }
        for Cursor { name, offset } in self.core.stored_positions().0 {
            let index = usize::try_from(name.partition).unwrap();
            self.positions[index] = usize::try_from(offset).unwrap();
        }
    }

    /// Returns the number of found partitions.
    fn check(&mut self, seed: u64) -> usize {
        self.scan_all();
        let check = |(name, (filter, starts)): (&Arc<str>, &(Arc<str>, [usize; PARTITIONS]))| {
            let first = |index: usize| {
                let mut records = self.logs[index].iter().enumerate().skip(starts[index]);
                let (at, _) = records.find(|(_, topic)| matches(filter, topic))?;
                Some(cursor(index, at))
            };
            let expected = Vec::from_iter((0..PARTITIONS).filter_map(first));
            assert_eq!(self.core.found(name), expected, "seed {seed}, {name}");
            expected.len()
        };
        self.sessions.iter().map(check).sum()
    }
}

#[test]
fn each_member_gets_its_first_message_of_each_partition_through_crashes() {
    let mut found_count = 0;
    for seed in test_seeds::shifted(0..40) {
        let (mut random, mut world) = (Random(seed), World::default());
        for _ in 0..600 {
            let (index, name) = (random.below(PARTITIONS), random.below(8).to_string());
            match random.below(40) {
                0 => world.subscribe(&name, &random_filter(&mut random)),
                1 => {
                    world.sessions.remove(name.as_str());
                    world.core.remove(&name);
                }
                2 => world.crash(),
                3 => world.core.release(&name, HOLDER),
                4 => found_count += world.check(seed),
                5..8 => {
                    world.store(random.below(20));
                }
                8..20 => {
                    world.scan(index, random.below(4));
                }
                _ => world.logs[index].push(random_topic(&mut random)),
            }
        }
        world.crash();
        world.check(seed);
    }
    assert!(found_count > 1000, "{found_count}");
}

#[test]
fn a_member_is_notified_and_written_only_for_its_first_message_in_a_partition() {
    let mut world = World::default();
    for number in 0..100 {
        world.subscribe(&number.to_string(), &format!("command/{number}"));
    }
    assert_eq!(world.stored.len(), 100 + PARTITIONS);
    for (topic, notified_count, written_count) in [
        ("reading/7", 0, 1),
        ("command/7", 1, 2),
        ("command/7", 0, 1),
    ] {
        world.stored.clear();
        world.logs[3].push(topic.to_owned());
        assert_eq!(world.scan_all(), notified_count);
        world.store(usize::MAX);
        assert_eq!(world.stored.len(), written_count);
    }
}

#[test]
fn a_cursor_is_taken_over_only_at_the_stored_position() {
    let (mut world, name) = (World::default(), Arc::from("a"));
    world.subscribe("a", "command");
    world.logs[3].push("command".to_owned());
    world.scan_all();
    assert!(!world.core.take_over(&name, cursor(3, 0), 1));
    assert!(!world.core.take_over(&name, cursor(3, 1), 1));
    world.store(usize::MAX);
    assert!(world.core.take_over(&name, cursor(3, 1), 1));
    world.store(usize::MAX);
    world.logs[3].push("command".to_owned());
    world.crash();
    world.scan_all();
    assert_eq!(world.core.found("a"), [cursor(3, 1)]);
}

#[test]
fn an_offline_session_does_not_displace_a_connection() {
    let (mut world, name) = (World::default(), Arc::from("a"));
    let offline = Holder {
        is_online: false,
        ..HOLDER
    };
    world.subscribe("a", "command");
    assert_eq!(world.core.claim(&name, offline, false), None);
    world.core.release("a", offline);
    assert_eq!(world.core.holder("a"), Some(HOLDER));
    world.core.release("a", HOLDER);
    assert_eq!(world.core.claim(&name, offline, false), Some(true));
}
