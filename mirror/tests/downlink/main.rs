//! The downlink against a simulated centre, link and log. One seed is one run.
//!
//! Judged by what stands in the local log: every record that is committed at the centre once, in
//! the order of its partition, and nothing else.

#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a simulation that does not hold together fails, and says its seed"
)]

mod centre;
mod cost;
mod exhausted;
mod isolation;
mod latest;
mod long_fetch;
mod outage;
mod oversized;
mod polls;
mod restore;
mod sessions;
mod thin;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use centre::Centre;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchView, DecompressLimits, patch_base_offset_and_leader_epoch};
use mirror_client::{ConnectionId, LinkOutput};
use mirror_downlink::{
    Downlink, DownlinkOptions, DownlinkOutput, DownlinkTopics, InletStart, LocalRead, Start,
    split_batch,
};
use mirror_policy::brokers::Address;
use mirror_policy::cleanup::CleanupPolicy;
use mirror_policy::limits::{METADATA_AGE_DEFAULT, OVERSIZED_HEAD_BYTES, RESPONSE_BYTES_MAX};
use mirror_policy::time::Now;
use mirror_policy::topic_names::TargetName;
use mirror_state::SourceKey;
use mirror_state::origin::Site;
use mirror_state::progress::{Cursor, Found, ProgressTable, StateKey};

pub(crate) const TOPIC: &str = "commands";
pub(crate) const SITE: &str = "gateway";
pub(crate) const PARTITIONS: i32 = 2;

/// SplitMix64.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end.max(1)
    }
}

/// What is under way.
enum Task {
    Connected(ConnectionId),
    Answer(ConnectionId, Vec<u8>),
    Created(String, i32),
    Read(SourceKey, i64),
    Compare(SourceKey),
    Convert(SourceKey, Box<mirror_downlink::Conversion>),
    Append(SourceKey, Bytes),
    Write(SourceKey, Vec<u8>, Vec<u8>),
    Find(Vec<u8>, Found),
}

#[derive(Clone, Default)]
struct Log {
    batches: Vec<(i64, Bytes)>,
    end: i64,
    /// Each leader epoch after the first, and its first offset.
    epochs: Vec<(i32, i64)>,
}

struct World {
    random: Random,
    now_ms: u64,
    centre: Centre,
    downlink: Downlink,
    tasks: Vec<Task>,
    logs: BTreeMap<i32, Log>,
    journal: BTreeMap<Vec<u8>, Vec<u8>>,
    start: Start,
    /// Of the next process.
    metadata_age: Duration,
    /// Partitions that this process has; the others are on another shard.
    shard: Range<i32>,
    /// Of a hundred appends, so many fail, some of them though they are stored. With 100,
    /// none is stored.
    failing_appends: u64,
    partial_appends: u64,
    crashes: u64,
    connections: Vec<ConnectionId>,
    /// The broker that each connection leads to.
    brokers: BTreeMap<ConnectionId, i32>,
    /// Brokers that refuse connections.
    stopped: BTreeSet<i32>,
    /// The fetches without news, which a broker would hold.
    polls: BTreeMap<ConnectionId, polls::Poll>,
    /// The partition of each [`DownlinkOutput::Exhausted`].
    exhausted: Vec<i32>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::starting_at(Start::Earliest, seed)
    }

    fn with_partitions(count: i32, seed: u64) -> Self {
        let mut world = Self::new(seed);
        (PARTITIONS..count).for_each(|_| world.centre.grow());
        world.shard = 0..count;
        world
    }

    fn starting_at(start: Start, seed: u64) -> Self {
        let mut world = Self {
            random: Random(seed),
            now_ms: 1,
            centre: Centre::new(),
            downlink: downlink(start, METADATA_AGE_DEFAULT, seed),
            start,
            metadata_age: METADATA_AGE_DEFAULT,
            shard: 0..PARTITIONS,
            tasks: Vec::new(),
            logs: BTreeMap::new(),
            journal: BTreeMap::new(),
            failing_appends: 0,
            partial_appends: 0,
            crashes: 0,
            connections: Vec::new(),
            brokers: BTreeMap::new(),
            stopped: BTreeSet::new(),
            polls: BTreeMap::new(),
            exhausted: Vec::new(),
        };
        world.input(Downlink::handle_timeout);
        world
    }

    fn now(&self) -> Now {
        Now {
            monotonic: Duration::from_millis(self.now_ms),
            wall_ms: 1_795_500_000_000,
            is_synchronised: true,
            is_disputed: false,
        }
    }

    fn input(&mut self, input: impl FnOnce(&mut Downlink, &Now)) {
        let now = self.now();
        input(&mut self.downlink, &now);
        self.downlink.check_invariants();
        while let Some(output) = self.downlink.poll_output() {
            let task = match output {
                DownlinkOutput::Link(LinkOutput::Connect {
                    connection,
                    address,
                }) => {
                    let broker = centre::PORT_BASE - i32::from(address.port);
                    self.brokers.insert(connection, broker);
                    Task::Connected(connection)
                }
                DownlinkOutput::Link(LinkOutput::Send { connection, frame }) => {
                    let frame = frame.to_vec().split_off(4);
                    let response = self.centre.answer(self.brokers[&connection], &frame);
                    if self.centre.idle_wait_ms > 0 {
                        let poll =
                            polls::Poll::new(&response, self.now_ms, self.centre.idle_wait_ms);
                        self.polls.insert(connection, poll);
                    }
                    Task::Answer(connection, response)
                }
                DownlinkOutput::Link(LinkOutput::Close { connection, .. }) => {
                    let is_its =
                        |task: &Task| matches!(task, Task::Answer(id, _) if *id == connection);
                    self.tasks.retain(|task| !is_its(task));
                    self.polls.remove(&connection);
                    continue;
                }
                DownlinkOutput::CreateTopic {
                    topic,
                    partitions,
                    policy,
                } => {
                    // It is unknown after several lost requests.
                    assert!(matches!(
                        policy,
                        CleanupPolicy::Compact(_) | CleanupPolicy::Unknown
                    ));
                    Task::Created(topic, partitions)
                }
                DownlinkOutput::Read { lane, first_offset } => Task::Read(lane, first_offset),
                DownlinkOutput::Compare { lane, .. } => Task::Compare(lane),
                DownlinkOutput::Convert { lane, conversion } => Task::Convert(lane, conversion),
                DownlinkOutput::Append { lane, batch } => Task::Append(lane, batch),
                DownlinkOutput::DeadLetter { .. } => panic!("nothing is refused for good"),
                DownlinkOutput::Write { lane, key, value } => Task::Write(lane, key, value),
                DownlinkOutput::Missed { .. }
                | DownlinkOutput::Link(LinkOutput::Throttled { .. }) => continue,
                DownlinkOutput::Exhausted { lane } => {
                    self.exhausted.push(lane.partition);
                    continue;
                }
                DownlinkOutput::Find { key, found, .. } => Task::Find(key, found),
            };
            self.tasks.push(task);
        }
    }

    /// Something that is under way ends, or time goes on.
    fn step(&mut self) {
        self.now_ms += self.random.below(5);
        let due = self.downlink.poll_timeout();
        let is_due = due.is_some_and(|at| at <= self.now().monotonic);
        if is_due {
            return self.input(Downlink::handle_timeout);
        }
        if self.tasks.is_empty() {
            let at = due.expect("something is due, or under way");
            self.now_ms = u64::try_from(at.as_millis()).expect("soon") + 1;
            return self.input(Downlink::handle_timeout);
        }
        let mut place = usize::try_from(self.random.below(self.tasks.len() as u64)).expect("few");
        // Answers of a connection keep their order.
        if let Task::Answer(id, _) = &self.tasks[place] {
            let is_same = |task: &Task| matches!(task, Task::Answer(other, _) if other == id);
            place = self.tasks.iter().position(is_same).expect("itself");
        }
        let task = self.tasks.remove(place);
        self.end_task(task);
    }

    fn end_task(&mut self, task: Task) {
        match task {
            Task::Connected(id) if self.stopped.contains(&self.brokers[&id]) => self.close(id),
            Task::Connected(id) => {
                self.connections.push(id);
                self.input(|downlink, now| downlink.handle_connected(now, id));
            }
            Task::Answer(id, frame) if frame.len() > RESPONSE_BYTES_MAX => {
                let head = &frame[..OVERSIZED_HEAD_BYTES];
                self.input(|downlink, now| downlink.handle_oversized(now, id, head));
            }
            Task::Answer(id, frame) => {
                self.polls
                    .retain(|other, poll| *other != id || !poll.delays(&frame));
                self.input(|downlink, now| downlink.handle_frame(now, id, frame));
            }
            Task::Created(topic, partitions) => self.create(&topic, partitions),
            Task::Read(key, first) => {
                let log = &self.logs[&key.partition];
                let batches = log.batches.iter().filter(|(end, _)| *end > first);
                let read = LocalRead {
                    pieces: batches.take(2).map(|(_, bytes)| bytes.clone()).collect(),
                    high_watermark: log.end,
                };
                self.input(|downlink, now| downlink.handle_read(now, key, Ok(read)));
            }
            Task::Convert(key, conversion) => {
                self.input(|downlink, now| downlink.handle_converted(now, key, conversion.run()));
            }
            Task::Compare(key) => {
                // A returned record that must arrive is a reply.
                let index = usize::try_from(key.partition).expect("an index");
                let wanted = self.centre.partitions.get(index).map(|one| &one.wanted);
                let replies = wanted
                    .into_iter()
                    .flatten()
                    .map(|(offset, _)| *offset)
                    .collect();
                self.input(|downlink, now| downlink.handle_compared(now, key, replies));
            }
            Task::Append(key, batch) => {
                let fails = self.random.below(100) < self.failing_appends;
                if fails && self.failing_appends < 100 && self.append_first_parts(key, &batch) {
                    return self.input(|downlink, now| downlink.handle_appended_partly(now, key));
                }
                if !fails || self.failing_appends < 100 && self.random.below(2) == 0 {
                    self.append(key, &batch);
                }
                let result = match fails {
                    true => Err(ErrorCode::KafkaStorageError),
                    false => Ok(self.logs[&key.partition].end),
                };
                self.input(|downlink, now| downlink.handle_appended(now, key, result));
            }
            Task::Write(key, state_key, value) => {
                self.journal.insert(state_key, value);
                self.input(|downlink, now| downlink.handle_written(now, key, true));
            }
            Task::Find(key, found) => {
                let mut table = ProgressTable::default();
                for (key, value) in &self.journal {
                    table.load(key, Some(value));
                }
                let first = table.first_found(&key, &found);
                self.journal.insert(key, first.clone());
                self.input(|downlink, now| downlink.handle_found(now, TOPIC, Some(&first)));
            }
        }
    }

    fn append(&mut self, key: SourceKey, batch: &[u8]) {
        let log = self.logs.get_mut(&key.partition).expect("a log");
        let mut bytes = batch.to_vec();
        let count = BatchView::new(batch)
            .expect("a batch")
            .header()
            .records_count;
        patch_base_offset_and_leader_epoch(&mut bytes, log.end, 0).expect("a header");
        log.end += i64::from(count);
        log.batches.push((log.end, bytes.into()));
    }

    /// Sometimes stores only the first half of a batch's parts; returns whether it did.
    fn append_first_parts(&mut self, key: SourceKey, batch: &Bytes) -> bool {
        let parts = split_batch(batch, 1).expect("a batch");
        let count = match self.now_ms % 2 {
            0 => parts.len() >> 1,
            _ => 0,
        };
        for part in &parts[..count] {
            self.append(key, part);
        }
        self.partial_appends += u64::from(count > 0);
        count > 0
    }

    fn create(&mut self, topic: &str, partitions: i32) {
        let there = i32::try_from(self.centre.partitions.len()).expect("few");
        assert_eq!((topic, partitions), (TOPIC, there));
        for partition in 0..partitions {
            self.logs.entry(partition).or_default();
        }
        self.input(|downlink, now| downlink.handle_created(now, TOPIC, Ok(partitions)));
        self.offer_partitions();
    }

    fn offer_partitions(&mut self) {
        for partition in self.shard.clone() {
            if !self.logs.contains_key(&partition) {
                continue;
            }
            let state = StateKey::Downlink("hq".to_owned(), TOPIC.to_owned(), partition).encode();
            let known = self.journal.get(&state);
            let cursor = known.map(|value| Cursor::decode(value).expect("a cursor"));
            let log = &self.logs[&partition];
            let epoch_end = cursor.as_ref().map(|cursor| {
                let later = log
                    .epochs
                    .iter()
                    .find(|(one, _)| *one > cursor.leader_epoch);
                later.map_or(log.end, |(_, start)| *start)
            });
            let start = InletStart {
                topic: TOPIC.to_owned(),
                high_watermark: log.end,
                leader_epoch: log.epochs.last().map_or(0, |(epoch, _)| *epoch),
                epoch_end,
                cursor,
                ..InletStart::default()
            };
            let key = SourceKey {
                topic_id: Uuid([9; 16]),
                partition,
            };
            if self.downlink.hold_from(key).is_none() {
                self.input(|downlink, now| downlink.handle_partition(now, key, start));
            }
        }
    }

    /// kill -9: what was under way is done or not.
    fn crash(&mut self) {
        self.crashes += 1;
        for task in std::mem::take(&mut self.tasks) {
            if self.random.below(2) == 0 {
                continue;
            }
            match task {
                Task::Append(key, batch) => self.append(key, &batch),
                Task::Write(_, key, value) => drop(self.journal.insert(key, value)),
                Task::Connected(_)
                | Task::Answer(..)
                | Task::Created(..)
                | Task::Read(..)
                | Task::Compare(_)
                | Task::Convert(..)
                | Task::Find(..) => {}
            }
        }
        for log in self.logs.values_mut() {
            log.epochs
                .push((i32::try_from(self.crashes).expect("few"), log.end));
        }
        self.connections.clear();
        self.polls.clear();
        self.downlink = downlink(self.start, self.metadata_age, self.random.below(u64::MAX));
        self.input(Downlink::handle_timeout);
        self.offer_partitions();
    }

    /// The other side closes one connection.
    fn close(&mut self, id: ConnectionId) {
        self.tasks
            .retain(|task| !matches!(task, Task::Answer(other, _) if *other == id));
        self.polls.remove(&id);
        let cause = mirror_client::CloseCause::Other;
        self.input(|downlink, now| downlink.handle_closed(now, id, cause, "closed"));
    }

    fn cut(&mut self) {
        self.tasks
            .retain(|task| !matches!(task, Task::Answer(..) | Task::Connected(_)));
        for id in std::mem::take(&mut self.connections) {
            self.close(id);
        }
    }

    /// Offset at the centre and value of what stands in a local partition, of one topic there.
    fn brought(&self, partition: i32, topic_id: Uuid) -> Vec<(i64, u64)> {
        let mut all = Vec::new();
        for (_, bytes) in self
            .logs
            .get(&partition)
            .map_or(&[][..], |log| &log.batches)
        {
            let view = BatchView::new(bytes).expect("a batch");
            let mut scratch = Vec::new();
            let records = view.records(&DecompressLimits::default(), &mut scratch);
            for record in records.expect("records") {
                let record = record.expect("a record");
                let Some(origin) = mirror_state::origin::origins(record.headers).last() else {
                    // Somebody here wrote it.
                    continue;
                };
                assert_eq!(
                    (origin.site, origin.source.partition),
                    ("cluster", partition)
                );
                let value = record.value.and_then(|value| value.first_chunk::<8>());
                let value = u64::from_be_bytes(*value.expect("8 bytes"));
                if origin.source.topic_id == topic_id {
                    all.push((origin.offset, value));
                }
            }
        }
        all
    }

    /// So many writes, crashes, cuts and steps.
    fn disturb(&mut self, turns: u64) {
        for _ in 0..turns {
            let mut random = Random(self.random.below(u64::MAX));
            match random.below(20) {
                0..6 => self.centre.write(&mut random),
                6 => self.crash(),
                7 => self.cut(),
                _ => self.step(),
            }
        }
    }

    fn is_done(&self) -> bool {
        let last = |partition: i32| {
            self.brought(partition, self.centre.topic_id)
                .last()
                .copied()
        };
        let partitions = self.centre.partitions.iter().zip(0..);
        let mut ends = partitions.map(|(wanted, index)| (wanted.wanted.last().copied(), index));
        ends.all(|(wanted, index)| wanted.is_none() || wanted == last(index))
    }

    fn finish(&mut self) {
        self.centre.finish();
        for _ in 0..20_000 {
            if self.is_done() {
                // What comes twice comes later.
                return (0..200).for_each(|_| self.step());
            }
            self.step();
        }
        panic!("it does not come: {:?}", self.downlink.status());
    }

    fn judge(&self) {
        for (partition, index) in self.centre.partitions.iter().zip(0..) {
            assert_eq!(self.brought(index, self.centre.topic_id), partition.wanted);
        }
    }
}

fn downlink(start: Start, metadata_age: Duration, seed: u64) -> Downlink {
    // A restart may change the form, and must find its cursor in the other one.
    let format = match seed % 2 {
        0 => mirror_state::origin::HeaderFormat::Binary,
        _ => mirror_state::origin::HeaderFormat::Text,
    };
    let site = Site::new(SITE, [0; 8]).expect("a site");
    let site = site.with_header_format(format);
    let address = Address {
        host: "centre".to_owned(),
        port: 9092,
    };
    let patterns = ["comm*".to_owned()];
    let topics = DownlinkTopics::new(&patterns, TargetName::default(), SITE).expect("topics");
    let options = DownlinkOptions {
        start,
        metadata_age,
        ..DownlinkOptions::new("hq", site, vec![address], topics)
    };
    Downlink::new(options, seed)
}

/// Writes, crashes and cuts for a while.
fn storm(seed: u64, failing_appends: u64) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed);
    world.failing_appends = failing_appends;
    world.disturb(600);
    world.failing_appends = 0;
    world
}

/// The seeds of one test: `fixed`, or five times as many new ones.
fn seeds(fixed: Range<u64>) -> Range<u64> {
    let new_count = 5 * (fixed.end - fixed.start);
    test_seeds::choose("MIRROR_SEEDS", fixed, new_count)
}

#[test]
fn every_committed_record_comes_once_and_in_order_through_storms() {
    let (mut records, mut crashes) = (0, 0);
    for seed in seeds(0..200) {
        let mut world = storm(seed, 10);
        world.finish();
        world.judge();
        crashes += world.crashes;
        let wanted = world.centre.partitions.iter();
        records += wanted
            .map(|partition| partition.wanted.len())
            .sum::<usize>();
    }
    assert!(records > 10_000 && crashes > 5_000, "{records} {crashes}");
}

#[test]
fn a_batch_of_which_only_some_parts_are_stored_is_continued_after_them() {
    let mut partial_appends = 0;
    for seed in seeds(0..40) {
        let mut world = storm(seed, 60);
        world.failing_appends = 30;
        world.finish();
        world.judge();
        partial_appends += world.partial_appends;
    }
    assert!(partial_appends > 10, "{partial_appends}");
}

#[test]
fn a_topic_made_anew_is_brought_from_its_start() {
    for seed in seeds(0..50) {
        let mut world = storm(seed, 0);
        world.centre.recreate();
        for _ in 0..60 {
            let mut random = Random(world.random.below(u64::MAX));
            world.centre.write(&mut random);
            world.step();
        }
        world.finish();
        world.judge();
        let status = world.downlink.status();
        assert!(status.lanes.iter().all(|lane| lane.recreations <= 1));
    }
}

#[test]
fn what_the_centre_removed_is_a_gap_and_the_rest_comes() {
    let mut gaps = 0;
    for seed in seeds(0..50) {
        let mut world = storm(seed, 0);
        world.centre.finish();
        world.centre.trim();
        let before: Vec<usize> = (0..PARTITIONS)
            .map(|index| world.brought(index, world.centre.topic_id).len())
            .collect();
        for partition in &mut world.centre.partitions {
            partition.wanted.clear();
        }
        for _ in 0..60 {
            let mut random = Random(world.random.below(u64::MAX));
            world.centre.write(&mut random);
        }
        world.finish();
        for (partition, index) in world.centre.partitions.iter().zip(0..) {
            let brought = world.brought(index, world.centre.topic_id);
            let old = before[usize::try_from(index).expect("few")];
            // What had been fetched before the centre removed it may come still.
            assert!(brought.len() >= old + partition.wanted.len());
            assert!(brought.ends_with(&partition.wanted));
            assert!(brought.windows(2).all(|pair| pair[0].0 < pair[1].0));
        }
        let status = world.downlink.status();
        gaps += status.lanes.iter().map(|lane| lane.gaps).sum::<u64>();
    }
    assert!(gaps > 0);
}

#[test]
fn a_topic_that_could_not_be_created_is_told_until_it_is_there() {
    let (mut downlink, now) = (
        downlink(Start::Earliest, METADATA_AGE_DEFAULT, 1),
        Now::default(),
    );
    downlink.handle_created(&now, TOPIC, Err(ErrorCode::InvalidPartitions));
    let told = "failed to create local topic commands: INVALID_PARTITIONS";
    assert_eq!(downlink.status().link_fault.as_deref(), Some(told));
    downlink.handle_created(&now, TOPIC, Ok(PARTITIONS));
    assert_eq!(downlink.status().link_fault, None);
}

#[test]
fn a_topic_that_is_gone_is_looked_for_at_its_time_and_found_again() {
    const DAY_MS: u64 = 24 * 3_600_000;
    let mut world = storm(3, 0);
    world.finish();
    world.centre.is_deleted = true;
    let (end_ms, before) = (world.now_ms + DAY_MS, world.centre.listed);
    while world.now_ms < end_ms {
        world.step();
    }
    // Every five minutes, and a little more often in the beginning.
    let listed = world.centre.listed - before;
    assert!((200..600).contains(&listed), "{listed}");
    world.centre.is_deleted = false;
    let mut random = Random(1);
    (0..20).for_each(|_| world.centre.write(&mut random));
    world.finish();
    world.judge();
}
