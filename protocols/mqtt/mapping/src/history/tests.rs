//! Tests of the history of rules.

use std::collections::BTreeMap;

use mqtt_wire::filter::matches;
use mqtt_wire::testing::{Random, offset, random_filter, random_topic};

use super::{History, Order, Rules, TopicEnds};
use crate::mapping::{Mapping, Outgoing, Publisher};
use crate::partition::PartitionName;

const TOPICS: [&str; 4] = ["mqtt", "t1", "t2", "t3"];

fn name(topic: &str, partition: i32) -> PartitionName {
    let index = TOPICS.iter().position(|one| *one == topic).unwrap();
    PartitionName {
        topic_id: [u8::try_from(index).unwrap(); 16],
        partition,
    }
}

fn partitions() -> impl Iterator<Item = (&'static str, PartitionName)> {
    TOPICS
        .into_iter()
        .flat_map(|topic| [0, 1].map(|index| (topic, name(topic, index))))
}

/// Two partitions for each topic. A record is an MQTT topic and a number that counts up.
#[derive(Default)]
struct Site {
    history: History,
    logs: BTreeMap<PartitionName, Vec<(String, usize)>>,
    published: Vec<(String, usize)>,
}

impl Site {
    fn end(&self, name: PartitionName) -> i64 {
        offset(self.logs.get(&name).map_or(0, Vec::len))
    }

    fn publish(&mut self, topic: &str) {
        let target = self
            .history
            .rules
            .incoming
            .target(topic, Publisher::default());
        let name = name(
            &target.topic,
            i32::from(crc32c::crc32c(target.hashed()) & 1 == 1),
        );
        let record = (topic.to_owned(), self.published.len());
        self.logs.entry(name).or_default().push(record.clone());
        self.published.push(record);
    }

    fn change(&mut self, incoming: &str) {
        let next = Rules {
            incoming: Mapping::parse(incoming).unwrap(),
            outgoing: Outgoing::parse("t3* -> out/{topic}/{key} qos=0").unwrap(),
        };
        let affected = TOPICS
            .into_iter()
            .filter(|one| self.history.is_affected(&next, one));
        let topics = Vec::from_iter(affected.map(|topic| TopicEnds {
            topic_id: name(topic, 0).topic_id,
            name: topic.to_owned(),
            ends: [0, 1].map(|index| self.end(name(topic, index))).to_vec(),
        }));
        let version = self.history.version + 1;
        self.history.change(next, version, &topics);
        let entries = self.history.encode();
        let entries = entries.iter().map(|(key, value)| (&**key, &**value));
        assert_eq!(History::decode(version, entries).unwrap(), self.history);
    }

    fn run(&mut self, random: &mut Random, changes: usize) {
        let mut rules = [const { String::new() }; 3];
        for _ in 0..changes {
            for _ in 0..random.below(30) {
                self.publish(&random_topic(random));
            }
            let (topic, key) = (TOPICS[random.below(4)], random.below(3));
            rules[random.below(3)] =
                format!("{} -> {topic} key={{topic}}{key}", random_filter(random));
            self.change(&rules.join(";"));
        }
        self.publish("a");
    }

    /// Reads the partitions in a random order, as far as that is allowed.
    fn read(
        &self,
        random: &mut Random,
        mut cursors: BTreeMap<PartitionName, i64>,
    ) -> Vec<(String, usize)> {
        let (mut order, mut received) = (Order::default(), Vec::new());
        while cursors.iter().any(|(name, at)| *at < self.end(*name)) {
            let ready = Vec::from_iter(partitions().filter_map(|(topic, name)| {
                let at = *cursors.get(&name).filter(|at| **at < self.end(name))?;
                let cursor = |other| cursors.get(&other).copied();
                let end = order.sendable_end(&self.history, (topic, name, at), cursor);
                Some((name, at, end.ok()?.min(self.end(name))))
            }));
            assert!(!ready.is_empty(), "all partitions wait");
            let (name, at, end) = ready[random.below(ready.len())];
            let end = end.min(at + 1 + offset(random.below(40)));
            received
                .extend((at..end).map(|at| self.logs[&name][usize::try_from(at).unwrap()].clone()));
            cursors.insert(name, end);
        }
        received
    }
}

/// What a session receives after random changes, and what it is owed, each grouped by MQTT topic.
fn resume(seed: u64, prepare: impl Fn(&mut History)) -> [Vec<(String, usize)>; 2] {
    let (mut random, mut site) = (Random(seed), Site::default());
    let earlier = random.below(4);
    site.run(&mut random, earlier);
    let filter = if random.one_in(2) {
        "#".to_owned()
    } else {
        random_filter(&mut random)
    };
    let fed = partitions().filter(|(topic, _)| site.history.rules.may_feed(topic, &filter));
    let mut cursors = BTreeMap::from_iter(fed.map(|(_, name)| (name, site.end(name))));
    let (since, first) = (site.history.version, site.published.len());
    site.run(&mut random, 12);
    prepare(&mut site.history);
    for (topic, name) in partitions() {
        if let Some(start) = site
            .history
            .start((topic, name), &[&filter], (since, false))
        {
            cursors.entry(name).or_insert(start);
        }
    }
    [
        site.read(&mut random, cursors),
        site.published.split_off(first),
    ]
    .map(|mut all| {
        all.retain(|(topic, _)| matches(&filter, topic));
        all.sort_by_key(|(topic, _)| topic.clone());
        all
    })
}

#[test]
fn a_session_gets_exactly_its_backlog_in_order_across_any_changes() {
    for seed in test_seeds::shifted(0..150) {
        let [received, owed] = resume(seed, |_| {});
        assert_eq!(received, owed, "seed {seed}");
    }
    let mut unordered = (0..20).map(|seed| resume(seed, |history| history.cuts.clear()));
    assert!(
        unordered.any(|[received, owed]| received != owed),
        "the model needs the cuts"
    );
}

#[test]
fn joined_spans_lose_no_message() {
    for seed in test_seeds::shifted(0..40) {
        let [received, owed] = resume(seed, |history| {
            history.compact(1000, |_| true);
            assert!(history.span_bytes() <= 1000);
        });
        assert!(owed.iter().all(|one| received.contains(one)), "seed {seed}");
    }
}

#[test]
fn only_related_records_that_still_exist_are_waited_for() {
    let mut site = Site::default();
    site.change("a -> t1; b -> t3");
    site.publish("a");
    site.change("a -> t2; b -> t3");
    let old = *site.logs.keys().next().unwrap();
    let end = |history: &History, topic| {
        Order::default().sendable_end(history, (topic, name(topic, 0), 0), |_| Some(0))
    };
    assert_eq!(end(&site.history, "t2"), Err(old));
    assert_eq!(end(&site.history, "t3"), Ok(i64::MAX));
    site.history.handle_truncated(old, 0);
    assert_eq!(end(&site.history, "t2"), Ok(i64::MAX));
}

#[test]
fn a_change_of_rules_gives_a_device_no_backlog_in_the_topics_of_others() {
    let mut site = Site::default();
    site.change("+/# -> t{1}");
    let since = site.history.version;
    site.publish("1/a");
    site.publish("2/a");
    site.change("+/# -> t3");
    let read = |history: &History| {
        let start = |place| history.start(place, &["1/a"], (since, false));
        let opened = partitions().filter(|place| start(*place).is_some());
        Vec::from_iter(opened.map(|(topic, _)| topic))
    };
    assert!(read(&site.history).contains(&"t1") && !read(&site.history).contains(&"t2"));
    // Without the replaced rules, as after a change by release 0.3.0, all spans are read.
    site.history.replaced.clear();
    assert!(read(&site.history).contains(&"t2"));
}

#[test]
fn long_rules_are_split_and_an_unknown_version_is_refused() {
    let mut site = Site::default();
    site.change(&format!("{} -> t1;", "a".repeat(500)).repeat(256));
    assert_eq!(site.history.encode().len(), 3);
    let newer = History::decode(1, [("rules.00", &[2][..])].into_iter());
    assert_eq!(newer.unwrap_err(), "entry rules has the unknown version 2");
}

#[test]
fn desired_values_are_missed_only_if_their_own_rule_has_changed() {
    let (right, typo) = ("t1 -> set/{key} retain=true", "t1 -> st/{key} retain=true");
    let mut history = History::default();
    let mut change = |version: u64, incoming: &str, outgoing: &str, end: i64| {
        let rules = Rules {
            incoming: Mapping::parse(incoming).unwrap(),
            outgoing: Outgoing::parse(outgoing).unwrap(),
        };
        let ends = TopicEnds {
            topic_id: name("t1", 0).topic_id,
            name: "t1".to_owned(),
            ends: vec![end],
        };
        let affected = Vec::from_iter(history.is_affected(&rules, "t1").then_some(ends));
        history.change(rules, version, &affected);
        let missed = |since| history.missed_desired_end(("t1", name("t1", 0)), (since, false));
        [version - 1, version].map(missed)
    };
    assert_eq!(change(1, "", right, 0), [0, 0]);
    assert_eq!(change(2, "a -> t2", right, 3), [0, 0]);
    assert_eq!(change(3, "", typo, 4), [4, 0]);
    assert_eq!(change(4, "", right, 4), [4, 0], "without a new record");
    assert_eq!(change(5, "", "", 5), [0, 0]);
    assert_eq!(change(6, "", right, 7), [7, 0]);
    assert_eq!(change(7, "a -> t1", right, 9), [0, 0]);
    let missed = |since| history.missed_desired_end(("t1", name("t1", 0)), (since, false));
    assert_eq!([1, 6].map(missed), [7, 0]);
    assert_eq!(history.desired_rule_end("t1", name("t1", 0)), Some(4));
}
