//! The router against its model: each subscriber gets exactly the records of the log that its
//! filters match, in order. Costs are counted in records read, notifications and steps.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter::matches;
use mqtt_wire::filter_index::FilterIndex;
use mqtt_wire::testing::{Random, offset, random_filter, random_topic};

use super::{
    FilterChange, Followers, Interests, LiveRead, Progress, Router, Selection, SubscriberId,
};
use crate::limits::{MATCHED_RANGES_MAX, ROUTING_LAG_RECORDS_MAX};
use crate::simulation::partition;

const OFFLINE_MAX: i64 = 32 * 1024;

/// One partition and the reads that a daemon would make.
struct World {
    router: Router,
    name: PartitionName,
    /// `None` is a record that compaction has removed, or that is no message.
    log: Vec<Option<String>>,
    records_read: usize,
    records_skipped: usize,
    notified: BTreeSet<SubscriberId>,
    /// If another shard reads the end of the log.
    dispatcher: Option<Dispatcher>,
}

/// That shard, and the messages on their way to and from it.
#[derive(Default)]
struct Dispatcher {
    interests: Interests,
    filters_max: usize,
    followers: Followers<()>,
    position: i64,
    requests: VecDeque<(Vec<FilterChange>, SubscriberId)>,
    updates: VecDeque<Update>,
}

enum Update {
    Joined(i64, SubscriberId),
    Read(Range<i64>, Vec<(i64, String)>),
}

fn live_read(span: Range<i64>) -> LiveRead {
    LiveRead {
        high_watermark: span.end,
        span,
        log_start_offset: 0,
        has_losses: false,
    }
}

impl Dispatcher {
    fn handle_request(&mut self) {
        if let Some((changes, id)) = self.requests.pop_front() {
            for change in &changes {
                self.interests.apply(1, change, self.filters_max);
            }
            self.followers.links.insert(1, ());
            self.updates.push_back(Update::Joined(self.position, id));
        }
    }

    fn read(&mut self, log: &[Option<String>], count: usize) {
        let span = self.position..offset(log.len()).min(self.position + offset(count));
        let message = |at| Some((at, log[usize::try_from(at).unwrap()].clone()?));
        let messages = Vec::from_iter(span.clone().filter_map(message));
        let read = live_read(span.clone());
        let mut selected = self
            .followers
            .select(&self.interests, &read, &messages, String::as_str);
        self.position = span.end;
        self.updates
            .extend(selected.remove(&1).map(|own| Update::Read(span, own)));
    }
}

impl World {
    fn new() -> Self {
        Self {
            router: Router::default(),
            name: partition(0),
            log: Vec::new(),
            records_read: 0,
            records_skipped: 0,
            notified: BTreeSet::new(),
            dispatcher: None,
        }
    }

    fn end(&self) -> i64 {
        offset(self.log.len())
    }

    fn add(&mut self, filters: &[String], is_online: bool, progress: Progress) -> SubscriberId {
        let id = self.router.add(is_online);
        for filter in filters {
            self.router.subscribe(id, &filter.as_str().into());
        }
        assert!(self.router.attach(id, self.name, progress));
        match &mut self.dispatcher {
            Some(other) => other
                .requests
                .push_back((self.router.take_filter_changes(), id)),
            None => self.router.admit(id, self.name),
        }
        self.router.handle_end(self.name, self.end());
        id
    }

    /// One step of the other shard, or of the feed that follows it.
    fn dispatch(&mut self, random: &mut Random) {
        let (router, name) = (&mut self.router, self.name);
        let Some(dispatcher) = &mut self.dispatcher else {
            return;
        };
        match random.below(10) {
            0 => dispatcher.handle_request(),
            1..5 => dispatcher.read(&self.log, 1 + random.below(20)),
            _ => match dispatcher.updates.pop_front() {
                None => router.skip_to(name, dispatcher.position),
                Some(Update::Joined(position, id)) => {
                    router.skip_to(name, position);
                    router.handle_joined(name, position, &[id]);
                }
                Some(Update::Read(span, own)) => {
                    router.skip_to(name, span.start);
                    let topics = own.iter().map(|(at, topic)| (*at, topic.as_str()));
                    self.notified.extend(router.route(name, span, topics));
                }
            },
        }
    }

    fn device(&mut self, number: usize, is_online: bool, cursor: i64) -> SubscriberId {
        let filters = [format!("cmd/{number}"), format!("set/{number}/#")];
        self.add(&filters, is_online, Progress::at(cursor))
    }

    fn publish(&mut self, topic: &str, count: usize) {
        let topics = std::iter::repeat_n(Some(topic.to_owned()), count);
        self.log.extend(topics);
    }

    fn route(&mut self, span: Range<i64>) {
        let records = span.clone().filter_map(|at| {
            let topic = self.log[usize::try_from(at).unwrap()].as_deref()?;
            Some((at, topic))
        });
        self.records_read += span.clone().count();
        let notified = self.router.route(self.name, span, records);
        self.notified.extend(notified);
    }

    fn read(&mut self, from: i64, count: usize) {
        self.route(from..self.end().min(from + offset(count)));
    }

    /// A read that lacks the records outside `selection`, unless subscribers have joined since.
    fn read_selected(&mut self, from: i64, count: usize, selection: Option<Selection>) {
        let needed = self.router.select_catch_up(self.name, from);
        let Some((selection, _)) = selection.zip(needed).filter(|(old, new)| old.covers(new))
        else {
            return self.read(from, count);
        };
        let span = from..self.end().min(from + offset(count));
        let record = |at| Some((at, self.log[usize::try_from(at).unwrap()].as_deref()?));
        let (selected, skipped): (Vec<_>, Vec<_>) = (span.clone().filter_map(record))
            .partition(|(at, topic)| selection.contains(*at, || Some(*topic)));
        for id in (self.router).route(self.name, span.clone(), selected.into_iter()) {
            self.notified.insert(id);
            // The daemon serves such a subscriber from this read.
            let pending = self.router.pending(id, self.name).map(|it| it.offsets);
            let served = pending.filter(|offsets| span.contains(&offsets.start));
            let served = served.unwrap_or_default();
            for (_, topic) in skipped.iter().filter(|(at, _)| served.contains(at)) {
                assert!(!self.router.filters(id).any(|it| matches(it, topic)));
            }
        }
        self.records_skipped += skipped.len();
    }

    fn catch_up_once(&mut self) -> bool {
        let from = self.router.next_catch_up(self.name, 0, OFFLINE_MAX);
        from.inspect(|from| self.read(*from, 1000)).is_some()
    }

    fn begin_catch_up(&mut self) -> Option<(i64, Option<Selection>)> {
        let from = self.router.next_catch_up(self.name, 0, OFFLINE_MAX)?;
        Some((from, self.router.select_catch_up(self.name, from)))
    }

    fn settle(&mut self) {
        let end = self.end();
        while let Some(head) = self.router.head(self.name).filter(|head| *head < end) {
            self.read(head, 1000);
        }
        while self.catch_up_once() {}
    }

    /// Takes up to `count` offsets of the first range, as a subscriber does.
    fn take(&mut self, id: SubscriberId, count: usize) -> Range<i64> {
        let matched = self.router.partitions[&self.name].matched(id).unwrap();
        assert!(matched.len() <= MATCHED_RANGES_MAX);
        let first = matched.front().cloned().unwrap_or_default();
        let taken = first.start..first.end.min(first.start + offset(count));
        self.router.consume(id, self.name, taken.end);
        taken
    }
}

struct Client {
    id: SubscriberId,
    filters: Vec<String>,
    is_online: bool,
    start: i64,
    received: Vec<i64>,
    /// It acts in one of so many turns.
    slowness: usize,
}

impl Client {
    fn wants(&self, world: &World, at: i64) -> bool {
        let topic = world.log[usize::try_from(at).unwrap()].as_deref();
        topic.is_some_and(|topic| self.filters.iter().any(|filter| matches(filter, topic)))
    }

    /// Like the daemon, it looks for records only after a notification, until there are none.
    fn receive(&mut self, world: &mut World, count: usize) {
        if !self.is_online || !world.notified.contains(&self.id) {
            return;
        }
        let taken = world.take(self.id, count);
        let wanted: Vec<i64> = taken.filter(|at| self.wants(world, *at)).collect();
        self.received.extend(wanted);
        if world.router.pending(self.id, world.name).is_none() {
            world.notified.remove(&self.id);
        }
    }

    /// Connects or disconnects, with what the router knew or with the cursor alone.
    fn toggle(&mut self, world: &mut World, keeps_progress: bool) {
        let cursor = world.router.cursor(self.id, world.name).unwrap();
        let (_, known) = world.router.remove(self.id).pop().unwrap();
        let progress = match keeps_progress {
            true => known.skip_to(cursor),
            false => Progress::at(cursor),
        };
        world.notified.remove(&self.id);
        self.is_online = !self.is_online;
        self.id = world.add(&self.filters, self.is_online, progress);
        world.notified.extend(self.is_online.then_some(self.id));
    }
}

/// Returns whether some subscriber had as many ranges as it may.
fn run(seed: u64, dispatcher: Option<Dispatcher>) -> bool {
    let (mut random, mut world) = (Random(seed), World::new());
    let (mut clients, mut reads) = (Vec::<Client>::new(), Vec::new());
    let mut was_full = false;
    world.dispatcher = dispatcher;
    world.router.track_filters();
    for _ in 0..1500 {
        world.dispatch(&mut random);
        match random.below(8) {
            0 => {
                for _ in 0..random.below(30) {
                    let topic = random_topic(&mut random);
                    world.log.push((!random.one_in(10)).then_some(topic));
                }
            }
            1 if clients.len() < 8 => {
                let filters: Vec<_> = (0..2).map(|_| random_filter(&mut random)).collect();
                let start = offset(random.below(world.log.len() + 1));
                clients.push(Client {
                    id: world.add(&filters, true, Progress::at(start)),
                    filters,
                    is_online: true,
                    start,
                    received: Vec::new(),
                    slowness: [1, 1, 200][random.below(3)],
                });
            }
            2 if world.dispatcher.is_none() => {
                reads.extend(world.router.head(world.name).map(|from| (from, None)));
            }
            3 => reads.extend(world.begin_catch_up()),
            4 | 5 if !reads.is_empty() => {
                let (from, selection) = reads.swap_remove(random.below(reads.len()));
                world.read_selected(from, 1 + random.below(120), selection);
            }
            6 if !clients.is_empty() && random.one_in(10) => {
                let number = random.below(clients.len());
                clients[number].toggle(&mut world, random.one_in(2));
            }
            _ => {
                for client in &mut clients {
                    let matched = world.router.partitions[&world.name].matched(client.id);
                    was_full |= matched.unwrap().len() == MATCHED_RANGES_MAX;
                    if random.one_in(client.slowness) {
                        client.receive(&mut world, 1 + random.below(20));
                    }
                }
            }
        }
    }
    for client in clients.iter_mut().filter(|client| !client.is_online) {
        client.toggle(&mut world, true);
    }
    (0..1000).for_each(|_| world.dispatch(&mut random));
    world.settle();
    while !world.notified.is_empty() {
        for client in &mut clients {
            client.receive(&mut world, 100);
        }
        world.settle();
    }
    check(seed, &mut world, &clients);
    was_full
}

fn check(seed: u64, world: &mut World, clients: &[Client]) {
    for client in clients {
        let all = client.start..world.end();
        let expected: Vec<i64> = all.filter(|at| client.wants(world, *at)).collect();
        assert_eq!(client.received, expected, "seed {seed}");
        let cursor = world.router.cursor(client.id, world.name);
        assert_eq!(cursor, Some(world.end()), "seed {seed}");
        world.router.remove(client.id);
    }
    assert!(!world.router.is_read(world.name));
    assert_eq!(world.router.subscription_bytes(), 0);
}

#[test]
fn each_subscriber_gets_its_records_once_and_in_order() {
    let full_count = test_seeds::shifted(0..30)
        .filter(|seed| run(*seed, None))
        .count();
    assert!(full_count >= 10, "{full_count}");
}

#[test]
fn a_catch_up_decodes_only_its_subscribers_records_and_those_that_are_sent_again() {
    let mut world = World::new();
    world.publish("reading", 100);
    world.publish("cmd/1", 1);
    world.publish("cmd/2", 1);
    let id = world.device(1, true, 0);
    let (from, selection) = world.begin_catch_up().unwrap();
    world.read_selected(from, 1000, selection);
    assert_eq!((world.records_skipped, world.take(id, 9)), (101, 100..101));

    world.add(&[], true, Progress::at(0).including([7]));
    let selection = world.router.select_catch_up(world.name, 0).unwrap();
    let is_selected = |at| selection.contains(at, || Some("reading"));
    assert_eq!(
        [7, 8, 101, 102].map(is_selected),
        [true, false, false, true]
    );
    world.device(2, true, 0);
    let needed = world.router.select_catch_up(world.name, 0).unwrap();
    assert!(needed.covers(&selection) && !selection.covers(&needed));
    assert!(needed.contains(8, || None), "its topic is unknown");
}

#[test]
fn subscribers_miss_nothing_if_another_shard_selects_their_records() {
    for (seed, filters_max) in test_seeds::shifted(0..40).zip([3, 100, 100].into_iter().cycle()) {
        let dispatcher = Dispatcher {
            filters_max,
            ..Dispatcher::default()
        };
        run(seed, Some(dispatcher));
    }
}

#[test]
fn a_shard_without_a_match_learns_only_of_lag_checkpoints_and_losses() {
    let (mut interests, mut followers) = (Interests::default(), Followers::default());
    followers.links.extend([(1, ()), (2, ()), (3, ())]);
    for (shard, filter) in [(1, "a"), (1, "+"), (2, "b/#"), (4, "#")] {
        assert!(interests.apply(shard, &FilterChange::Added(filter.into()), 4));
    }
    let mut counts = |interests: &Interests, read: &LiveRead, topic: &str| {
        let selected = followers.select(interests, read, &[(0, topic.to_owned())], String::as_str);
        Vec::from_iter(selected.iter().map(|(shard, own)| (*shard, own.len())))
    };
    let (mut read, all) = (live_read(0..1), [(1, 0), (2, 0), (3, 0)]);
    assert_eq!(counts(&interests, &read, "a"), [(1, 1)]);
    assert!(!interests.apply(3, &FilterChange::Added("c".into()), 4));
    assert_eq!(counts(&interests, &read, "x/y"), [(3, 1)]);
    interests.apply(3, &FilterChange::Removed("c".into()), 4);
    read.high_watermark += ROUTING_LAG_RECORDS_MAX + 1;
    assert_eq!(counts(&interests, &read, "b/c"), [(2, 1)]);
    assert_eq!(counts(&interests, &read, "x/y"), [(2, 0)]);
    read.log_start_offset = 1;
    assert_eq!(counts(&interests, &read, "x/y"), all);
    assert_eq!(counts(&interests, &read, "x/y"), []);
    read.has_losses = true;
    assert_eq!(counts(&interests, &read, "x/y"), all);
}

#[test]
fn the_index_finds_the_filters_that_match() {
    let mut random = Random(test_seeds::single(1));
    for _ in 0..100 {
        let filters: Vec<Arc<str>> = (0..30).map(|_| random_filter(&mut random).into()).collect();
        let mut index = FilterIndex::default();
        for (number, filter) in filters.iter().enumerate() {
            assert!(index.insert(filter, number).is_some());
            assert!(index.insert(filter, number).is_none());
        }
        for (number, filter) in filters.iter().enumerate().skip(20) {
            index.remove(filter, number);
        }
        for _ in 0..30 {
            let (topic, mut found) = (random_topic(&mut random), Vec::new());
            index.visit(&topic, &mut |values| found.extend_from_slice(values));
            found.sort_unstable();
            let expected = (0..20).filter(|number| matches(&filters[*number], &topic));
            assert_eq!(found, expected.collect::<Vec<_>>(), "{topic} {filters:?}");
        }
    }
}

#[test]
fn a_record_costs_the_same_with_ten_subscribers_and_with_five_thousand() {
    let steps = [10, 5000].map(|count| {
        let mut world = World::new();
        let ids: Vec<_> = (0..count).map(|one| world.device(one, true, 0)).collect();
        for _ in 0..50 {
            world.publish("cmd/7", 1);
            world.publish("set/8/power", 1);
            world.publish("telemetry/9", 1);
            world.settle();
        }
        assert_eq!(world.notified, BTreeSet::from([ids[7], ids[8]]));
        assert_eq!(world.records_read, 150);
        assert_eq!(world.router.cursor(ids[9], world.name), Some(150));
        world.router.steps()
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn a_session_that_was_routed_while_offline_reads_only_its_own_records() {
    let mut world = World::new();
    let offline = [0, 1].map(|number| world.device(number, false, 0));
    world.publish("other", 5000);
    world.publish("cmd/1", 1);
    world.publish("other", 5000);
    world.settle();
    assert!(world.notified.is_empty());
    let pending = offline.map(|id| {
        let (_, known) = world.router.remove(id).pop().unwrap();
        let id = world.add(&[], true, known);
        world.router.pending(id, world.name).map(|one| one.offsets)
    });
    assert_eq!(pending, [None, Some(5000..5001)]);
    assert!(!world.catch_up_once());
    assert_eq!(world.records_read, 10_001);
}

#[test]
fn sessions_that_return_one_by_one_after_a_restart_share_one_pass() {
    let mut world = World::new();
    world.publish("other", 100_000);
    let offline: Vec<_> = (0..200)
        .map(|number| world.device(number, false, offset(number)))
        .collect();
    assert!(!world.catch_up_once(), "nobody has returned");
    // The highest cursor first, which is the worst order.
    for id in offline.into_iter().rev() {
        let (_, known) = world.router.remove(id).pop().unwrap();
        let id = world.add(&[], true, known);
        world.settle();
        assert_eq!(world.router.cursor(id, world.name), Some(100_000));
    }
    assert_eq!(world.records_read, 100_000);
}

#[test]
fn an_offline_session_catches_up_after_the_connected_ones() {
    let mut world = World::new();
    world.publish("other", 20_000);
    world.publish("cmd/0", 1);
    let (offline, online) = (world.device(0, false, 0), world.device(1, true, 15_000));
    while world.router.is_catch_up_awaited(world.name) {
        assert!(world.catch_up_once());
    }
    let cursors = [offline, online].map(|id| world.router.cursor(id, world.name));
    assert_eq!(cursors, [Some(0), Some(20_001)]);
    world.settle();
    assert_eq!(world.router.cursor(offline, world.name), Some(20_000));
}

#[test]
fn sessions_that_return_during_a_pass_join_it() {
    let mut world = World::new();
    world.publish("other", 100_000);
    for number in 0..20 {
        world.device(number, true, 0);
        world.catch_up_once();
    }
    world.settle();
    assert_eq!(world.notified.len(), 20);
    // One pass, and at most two reads for each that came late.
    let read = world.records_read;
    assert!(read <= 100_000 + 20 * 2000, "{read}");
}

#[test]
fn a_short_lag_does_not_wait_for_a_long_one() {
    let mut world = World::new();
    world.publish("other", 100_000);
    world.device(0, true, 0);
    let near = world.device(1, true, 99_990);
    while !world.notified.contains(&near) {
        assert!(world.catch_up_once());
    }
    assert!(world.records_read < 5000, "{}", world.records_read);
}

#[test]
fn a_catch_up_does_not_pay_for_the_live_subscribers_of_its_topic() {
    let steps = [10, 2000].map(|count| {
        let mut world = World::new();
        world.publish("cmd/0", 3000);
        for _ in 0..count {
            world.device(0, true, 3000);
        }
        world.device(0, true, 0);
        world.settle();
        world.router.steps()
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn the_filters_of_offline_sessions_do_not_count_as_those_of_clients() {
    let (mut router, filter) = (Router::default(), Arc::from("cmd/a"));
    let (online, offline) = (router.add(true), router.add(false));
    router.subscribe(online, &filter);
    router.subscribe(offline, &filter);
    let bytes = super::subscription_bytes(&filter);
    assert_eq!(router.subscription_bytes(), bytes);
    router.remove(offline);
    assert_eq!(router.subscription_bytes(), bytes);
    router.unsubscribe(online, &filter);
    assert_eq!(router.subscription_bytes(), 0);
}
