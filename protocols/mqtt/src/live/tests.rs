//! A simulator of the change between live delivery and the log.
//!
//! Each step is one event of a publisher's shard, a partition or the subscriber, chosen by a seed.
//! Time stands still, so no timeout can hide that the two paths wait for each other.

mod publisher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use mqtt_wire::testing::{Random, offset};

use super::{
    Announcement, CutId, EarlierBatch, Fingerprint, Interest, LiveQueue, Loans, Mode, OpenCuts,
    Outcome, Ticket, Verdict,
};
use crate::limits::{LIVE_LAG_MS_MAX, LIVE_ORDER_WAIT_MS};
use crate::simulation::partition;

const PARTITIONS: usize = 3;
const PUBLISHERS: usize = 4;
const SEEDS: u64 = 50;
const CUT: CutId = 1;

/// A mistake of the caller that the simulator has to find.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    ReadsBeforeAnnouncements,
    IgnoresWait,
    GoesLiveWithBatchesInFlight,
    GoesLiveWithBacklog,
    TakesEarlierBatches,
    StartsAtTheEnds,
    StartsBeforeTheOutcomes,
    ForgetsClaimsAtReconnect,
    SkipsUnsent,
    ReplaysNoMessages,
    TakesRenamedAsNew,
}

#[derive(Clone, Copy, Debug, Default)]
struct Scenario {
    shards: usize,
    /// Some messages come only from the log, or get their content later.
    has_slow_messages: bool,
    has_faults: bool,
    falls_back: bool,
    late: Option<Late>,
    bug: Option<Bug>,
}

/// Why messages are announced after their append.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Late {
    /// A catch-up takes the batches in flight instead of waiting for them.
    Replayed,
    /// Only the new topics match, and their reports come just before the results.
    Renamed,
}

/// The content of a message is its number in `World::published`.
type Message = Arc<Announcement<usize>>;

struct Batch {
    ticket: Arc<Ticket>,
    numbers: Vec<usize>,
}

/// From one shard to one partition, and back.
#[derive(Default)]
struct Link {
    appends: VecDeque<Batch>,
    results: VecDeque<(Batch, Outcome)>,
    known_end: i64,
}

#[derive(Default)]
struct World {
    scenario: Scenario,
    published: Vec<Message>,
    tickets: Vec<Arc<Ticket>>,
    links: BTreeMap<(usize, usize), Link>,
    logs: [Vec<usize>; PARTITIONS],
    /// The messages that the subscriber must get if they follow its subscription.
    required: BTreeSet<usize>,
    inbox: Vec<Message>,
    reported: BTreeSet<usize>,
    last_cut: CutId,
    cuts: OpenCuts,
    queue: LiveQueue<usize>,
    cursors: [usize; PARTITIONS],
    /// What a catch-up waits for: first batches, then offsets.
    awaited: Vec<Arc<Ticket>>,
    ends: Option<[usize; PARTITIONS]>,
    window: usize,
    received: Vec<usize>,
    live_count: usize,
}

fn fingerprint(number: usize) -> Fingerprint {
    Fingerprint {
        timestamp_ms: offset(number),
        checksum: 0,
    }
}

fn announcement(ticket: &Arc<Ticket>, index: usize, publisher: usize) -> Announcement<usize> {
    Announcement {
        ticket: Arc::clone(ticket),
        index: index.try_into().unwrap(),
        topic: ticket.name.partition.to_string().into(),
        original_topic: None,
        publisher: publisher.to_string().into(),
        is_retained: false,
        is_retried: false,
        size_bytes: 100,
        content: OnceLock::new(),
    }
}

impl World {
    fn has(&self, bug: Bug) -> bool {
        self.scenario.bug == Some(bug)
    }

    /// One round of a shard's tasks.
    fn publish(&mut self, random: &mut Random) {
        let shard = random.below(self.scenario.shards);
        let mut batches = BTreeMap::new();
        let is_renamed =
            self.scenario.late == Some(Late::Renamed) && !self.has(Bug::TakesRenamedAsNew);
        for _ in 0..=random.below(5) {
            let target = random.below(PARTITIONS);
            let known_end = self.links.entry((shard, target)).or_default().known_end;
            let number = self.published.len();
            let batch = batches.entry(target).or_insert_with(|| Batch {
                ticket: Arc::new(Ticket::new(
                    offset(number),
                    partition(target),
                    known_end,
                    self.last_cut,
                )),
                numbers: Vec::new(),
            });
            let publisher = shard * PUBLISHERS + random.below(PUBLISHERS);
            let message = Arc::new(Announcement {
                is_retained: random.one_in(4),
                is_retried: random.one_in(2),
                original_topic: is_renamed.then(|| "old".into()),
                ..announcement(&batch.ticket, batch.numbers.len(), publisher)
            });
            if !(self.scenario.has_slow_messages && random.one_in(3)) {
                message.content.set(number).unwrap();
                if !message.is_retried && !self.scenario.falls_back && self.keeps_all_order() {
                    self.required.insert(number);
                }
            }
            batch.numbers.push(number);
            if self.scenario.late != Some(Late::Renamed) {
                self.inbox.push(Arc::clone(&message));
            }
            self.published.push(message);
        }
        for (target, batch) in batches {
            self.tickets.push(Arc::clone(&batch.ticket));
            let link = self.links.entry((shard, target)).or_default();
            link.appends.push_back(batch);
        }
    }

    /// A Kafka producer writes a record, which nobody announces.
    fn produce(&mut self, target: usize) {
        let number = self.published.len();
        let ticket = Arc::new(Ticket::new(
            offset(number),
            partition(target),
            0,
            self.last_cut,
        ));
        self.published
            .push(Arc::new(announcement(&ticket, 0, 100 + target)));
        self.logs[target].push(number);
        self.required.insert(number);
    }

    fn commit(&mut self, random: &mut Random, key: (usize, usize)) {
        let link = self.links.entry(key).or_default();
        let Some(batch) = link.appends.pop_front() else {
            return;
        };
        let mut stored = Vec::new();
        let mut withdrawn = Vec::new();
        for (index, &number) in (0..).zip(&batch.numbers) {
            if self.scenario.has_faults && random.one_in(6) {
                withdrawn.push(index);
                continue;
            }
            if random.one_in(3) {
                // It has passed a transform.
                self.published[number].content.get_or_init(|| number);
            }
            stored.push(number);
        }
        let log = &mut self.logs[key.1];
        let offsets = offset(log.len())..offset(log.len() + stored.len());
        log.extend(&stored);
        let outcome = if self.scenario.has_faults && random.one_in(10) {
            let contents = batch
                .numbers
                .iter()
                .filter_map(|it| self.published[*it].content.get());
            Outcome::Unknown(contents.copied().map(fingerprint).collect())
        } else if stored.is_empty() {
            Outcome::Absent
        } else {
            self.required.extend(stored);
            Outcome::Stored { offsets, withdrawn }
        };
        link.results.push_back((batch, outcome));
    }

    fn resolve(&mut self, key: (usize, usize)) {
        let link = self.links.entry(key).or_default();
        if let Some((batch, outcome)) = link.results.pop_front() {
            if let Outcome::Stored { offsets, .. } = &outcome {
                link.known_end = offsets.end;
                let topics = batch
                    .numbers
                    .iter()
                    .map(|number| &*self.published[*number].topic);
                let cuts = self.cuts.preceding(batch.ticket.last_cut, topics);
                self.cuts
                    .handle_stored(&cuts, batch.ticket.name, offsets.start);
            }
            batch.ticket.resolve(outcome);
        }
    }

    /// The oldest batch of a link is reported, perhaps after the subscriber has read it.
    fn report(&mut self, key: (usize, usize)) {
        let link = self.links.entry(key).or_default();
        let committed = link.results.front().map(|(batch, _)| batch);
        let Some(batch) = committed.or_else(|| link.appends.front()) else {
            return;
        };
        for &number in &batch.numbers {
            if self.reported.insert(number) {
                self.inbox.push(Arc::clone(&self.published[number]));
            }
        }
    }

    fn replay(&mut self) {
        for key in Vec::from_iter(self.links.keys().copied()) {
            while !self.links[&key].results.is_empty() {
                self.resolve(key);
            }
        }
        self.receive();
        let mut messages = self.published.clone();
        let tickets = self.in_flight();
        messages.retain(|message| tickets.iter().any(|it| Arc::ptr_eq(it, &message.ticket)));
        if self.has(Bug::ReplaysNoMessages) {
            messages.clear();
        }
        self.queue
            .handle_missed(0, &tickets, &messages, |_| Interest::Live);
        self.awaited.clear();
    }

    fn in_flight(&self) -> Vec<Arc<Ticket>> {
        let open = self.tickets.iter().filter(|it| it.outcome().is_none());
        open.cloned().collect()
    }

    /// Makes the cut, and finds the cursors while the publishers continue.
    fn subscribe(&mut self, random: &mut Random) {
        self.inbox.clear();
        self.reported.extend(0..self.published.len());
        self.queue.set_mode(Mode::Live);
        let earlier = self.in_flight().into_iter().map(|ticket| EarlierBatch {
            ticket,
            topics: Vec::new(),
        });
        self.cuts.open(CUT, ["#".into()].into(), earlier.collect());
        self.last_cut = CUT;

        self.run_publishers(random);
        let ends = (0..PARTITIONS).map(|index| (partition(index), offset(self.logs[index].len())));
        let ends = BTreeMap::from_iter(ends);
        self.run_publishers(random);
        let mut boundary = self.cuts.close(CUT, &[]);
        boundary.later = self.in_flight();
        boundary.later.retain(|ticket| ticket.last_cut == CUT);
        while !boundary.is_decided(&ends) && !self.has(Bug::StartsBeforeTheOutcomes) {
            self.run_publishers(random);
        }

        self.receive();
        if !self.has(Bug::TakesEarlierBatches) {
            self.queue
                .handle_earlier_batches(&boundary.earlier, |_| false);
        }
        let starts = match self.has(Bug::StartsAtTheEnds) {
            true => ends,
            false => boundary.starts(ends),
        };
        self.cursors = std::array::from_fn(|index| starts[&partition(index)].try_into().unwrap());
    }

    /// Some steps without the subscriber.
    fn run_publishers(&mut self, random: &mut Random) {
        for _ in 0..random.below(60) {
            let key = (random.below(self.scenario.shards), random.below(PARTITIONS));
            match random.below(12) {
                0 => self.publish(random),
                1..=7 => self.commit(random, key),
                _ => {
                    if self.scenario.late == Some(Late::Renamed) {
                        self.report(key);
                    }
                    self.resolve(key);
                }
            }
        }
    }

    /// The client has acknowledged everything, and resumes its session at its cursors.
    fn reconnect(&mut self) {
        self.queue = match self.has(Bug::ForgetsClaimsAtReconnect) {
            true => LiveQueue::default(),
            false => self.queue.successor(&[]),
        };
    }

    fn receive(&mut self) {
        for message in self.inbox.drain(..) {
            self.queue.handle_announced(0, &message, Interest::Live);
        }
    }

    fn send_queued(&mut self) {
        let cursors = self.cursors;
        let sendable = self.queue.poll_sendable(0, |name| {
            Some(offset(cursors[usize::try_from(name.partition).unwrap()]))
        });
        for message in sendable.iter().take(self.window) {
            self.window -= 1;
            self.live_count += 1;
            self.received.push(*message.content.get().unwrap());
            self.queue.handle_sent(message.id());
        }
    }

    fn read(&mut self, source: usize) {
        if !self.has(Bug::ReadsBeforeAnnouncements) {
            self.receive();
        }
        while let Some(&number) = self.logs[source].get(self.cursors[source]) {
            let place = (partition(source), offset(self.cursors[source]));
            if let Some(end) = self.queue.skipped_end(place.0, place.1) {
                self.cursors[source] = end.try_into().unwrap();
                continue;
            }
            match self.queue.verdict(0, place, || fingerprint(number)) {
                Verdict::Wait if self.has(Bug::IgnoresWait) => self.received.push(number),
                Verdict::Wait => break,
                Verdict::Skip(_) => {}
                Verdict::Send(Some(_)) if self.has(Bug::SkipsUnsent) => {}
                Verdict::Send(_) if self.window == 0 => break,
                Verdict::Send(id) => {
                    self.window -= 1;
                    self.received.push(number);
                    if let Some(id) = id {
                        assert_eq!(id, self.published[number].id());
                        self.queue.handle_sent(id);
                    }
                }
            }
            self.cursors[source] += 1;
        }
        self.queue
            .handle_passed(partition(source), offset(self.cursors[source]));
    }

    fn catch_up(&mut self) {
        match (self.queue.mode(), self.ends) {
            (Mode::Live, _) => {}
            (Mode::Log, _) => {
                self.receive();
                self.queue.set_mode(Mode::CatchingUp);
                self.awaited = self.in_flight();
                self.ends = None;
            }
            (Mode::CatchingUp, None) => {
                if self.scenario.late == Some(Late::Replayed) {
                    self.replay();
                }
                let have_ended = self.awaited.iter().all(|it| it.outcome().is_some());
                if have_ended || self.has(Bug::GoesLiveWithBatchesInFlight) {
                    self.ends = Some(self.logs.each_ref().map(Vec::len));
                }
            }
            (Mode::CatchingUp, Some(ends)) => {
                let is_current = (0..PARTITIONS).all(|it| self.cursors[it] >= ends[it]);
                if is_current || self.has(Bug::GoesLiveWithBacklog) {
                    self.queue.set_mode(Mode::Live);
                }
            }
        }
    }

    fn step(&mut self, random: &mut Random, is_ending: bool) {
        let key = (random.below(self.scenario.shards), random.below(PARTITIONS));
        match random.below(24) {
            0 if !is_ending => self.publish(random),
            1 if !is_ending && random.one_in(3) => self.produce(key.1),
            2 if !is_ending && self.scenario.falls_back && random.one_in(6) => {
                // After an unknown outcome, a reconnect may repeat messages.
                match self.scenario.has_faults || random.one_in(2) {
                    true => self.queue.set_mode(Mode::Log),
                    false => self.reconnect(),
                }
            }
            3..=6 => self.commit(random, key),
            7..=11 if self.scenario.late == Some(Late::Renamed) => {
                self.report(key);
                if random.one_in(2) {
                    self.resolve(key);
                }
            }
            7..=11 => self.resolve(key),
            12..=15 => self.read(key.1),
            16 => self.receive(),
            17..=19 => self.send_queued(),
            20 | 21 => self.catch_up(),
            _ => self.window = random.below(6),
        }
    }

    /// Whether the log never has to go first.
    fn keeps_all_order(&self) -> bool {
        self.scenario.shards == 1 || !self.scenario.has_slow_messages
    }

    fn check(&self, first: usize) -> Result<(), &'static str> {
        let is_always_live =
            !self.scenario.falls_back && self.scenario.late.is_none() && self.keeps_all_order();
        let mut seen = BTreeSet::new();
        let mut last = BTreeMap::new();
        for &number in &self.received {
            let message = &self.published[number];
            if !seen.insert(number) {
                return Err("duplicate");
            }
            // Its publisher is disconnected without an acknowledgement.
            if matches!(message.ticket.outcome(), Some(Outcome::Unknown(_))) {
                continue;
            }
            if number < first {
                return Err("older than the subscription");
            }
            let topic = (!is_always_live).then_some(&message.topic);
            if last.insert((&message.publisher, topic), number) > Some(number) {
                return Err("reordered");
            }
        }
        if !self.required.range(first..).all(|it| seen.contains(it)) {
            return Err("gap");
        }
        if self.queue.mode() != Mode::Live || self.queue.size_bytes() > 0 {
            return Err("not settled");
        }
        Ok(())
    }
}

/// Returns the number of messages that were sent from the queue.
fn run(scenario: Scenario, seed: u64) -> Result<usize, &'static str> {
    let random = &mut Random(seed);
    let mut world = World {
        scenario,
        ..World::default()
    };
    world.publish(random);
    let first = world.published.len();
    world.subscribe(random);
    for step in 0..3000 {
        world.step(random, step > 1000);
    }
    assert!(world.queue.is_settled(|_, _| true));
    for source in 0..PARTITIONS {
        world.read(source);
    }
    world.check(first).map(|()| world.live_count)
}

#[test]
fn no_gap_no_reordering_and_no_duplicate() {
    for bits in 0..16 {
        let scenario = Scenario {
            shards: if bits & 1 == 0 { 1 } else { 3 },
            has_slow_messages: bits & 2 != 0,
            has_faults: bits & 4 != 0,
            falls_back: bits & 8 != 0,
            ..Scenario::default()
        };
        let mut live_count = 0;
        for seed in test_seeds::shifted(0..SEEDS) {
            let result = run(scenario, seed);
            live_count += result.unwrap_or_else(|it| panic!("{it}: seed {seed}, {scenario:?}"));
        }
        assert!(live_count > 300, "{live_count}: {scenario:?}");
    }
}

#[test]
fn the_simulator_finds_each_planted_bug() {
    for (bug, symptom) in [
        (Bug::ReadsBeforeAnnouncements, "duplicate"),
        (Bug::IgnoresWait, "duplicate"),
        (Bug::GoesLiveWithBatchesInFlight, "reordered"),
        (Bug::GoesLiveWithBacklog, "reordered"),
        (Bug::TakesEarlierBatches, "older than the subscription"),
        (Bug::StartsAtTheEnds, "gap"),
        (Bug::StartsBeforeTheOutcomes, "gap"),
        (Bug::ForgetsClaimsAtReconnect, "duplicate"),
        (Bug::SkipsUnsent, "gap"),
    ] {
        let scenario = Scenario {
            shards: 2,
            has_slow_messages: matches!(bug, Bug::StartsAtTheEnds | Bug::StartsBeforeTheOutcomes),
            falls_back: true,
            bug: Some(bug),
            ..Scenario::default()
        };
        assert!(
            (0..SEEDS).any(|seed| run(scenario, seed) == Err(symptom)),
            "{bug:?}"
        );
    }
}

#[test]
fn late_announcements_keep_these_guarantees() {
    for (late, bug, symptom) in [
        (Late::Replayed, Bug::ReplaysNoMessages, "gap"),
        (Late::Renamed, Bug::TakesRenamedAsNew, "duplicate"),
    ] {
        let scenario = Scenario {
            shards: 2,
            has_slow_messages: late == Late::Replayed,
            falls_back: late == Late::Replayed,
            late: Some(late),
            ..Scenario::default()
        };
        let mut live_count = 0;
        for seed in test_seeds::shifted(0..4 * SEEDS) {
            live_count +=
                run(scenario, seed).unwrap_or_else(|it| panic!("{it}: seed {seed}, {late:?}"));
        }
        assert!(live_count > 300, "{live_count}: {late:?}");
        let faulty = Scenario {
            bug: Some(bug),
            ..scenario
        };
        assert!(
            (0..SEEDS).any(|seed| run(faulty, seed) == Err(symptom)),
            "{bug:?}"
        );
    }
}

/// A live queue with one message for each publisher and partition. The first has no content.
fn stalled_queue(messages: &[(usize, usize)]) -> LiveQueue<usize> {
    let mut queue = LiveQueue::default();
    queue.set_mode(Mode::Live);
    for (number, &(publisher, target)) in messages.iter().enumerate() {
        let ticket = Arc::new(Ticket::new(offset(number), partition(target), 0, CUT));
        let message = announcement(&ticket, 0, publisher);
        if number > 0 {
            message.content.set(number).unwrap();
        }
        queue.handle_announced(0, &Arc::new(message), Interest::Live);
    }
    queue
}

fn sendable(queue: &mut LiveQueue<usize>, now_ms: u64) -> Vec<usize> {
    let messages = queue.poll_sendable(now_ms, |_| None);
    messages
        .iter()
        .map(|it| *it.content.get().unwrap())
        .collect()
}

#[test]
fn a_stalled_message_holds_its_publisher_briefly_and_its_topic_for_good() {
    let mut queue = stalled_queue(&[(0, 0), (0, 0), (0, 1), (1, 0)]);
    assert_eq!(sendable(&mut queue, LIVE_ORDER_WAIT_MS - 1), [3]);
    assert_eq!(sendable(&mut queue, LIVE_ORDER_WAIT_MS), [2, 3]);
}

#[test]
fn only_the_messages_after_a_cut_wait_for_its_retained_messages() {
    let mut queue = stalled_queue(&[(0, 0), (1, 1)]);
    queue.hold_from(Some(CUT));
    assert!(sendable(&mut queue, 0).is_empty());
    queue.hold_from(Some(CUT + 1));
    assert_eq!(sendable(&mut queue, 0), [1]);
}

#[test]
fn a_cut_awaits_only_the_first_later_batch_of_each_partition_that_it_reads() {
    let queue = stalled_queue(&[(0, 0), (0, 0), (0, 1), (0, 2)]);
    let ends = BTreeMap::from([(partition(0), 5), (partition(1), 5)]);
    let batches = queue.first_batches_after(CUT, &ends);
    let names = Vec::from_iter(batches.iter().map(|ticket| ticket.partition()));
    assert_eq!(names, [partition(0), partition(1)]);
    assert_eq!(batches[0].ids().start, 0);
    assert!(queue.first_batches_after(CUT + 1, &ends).is_empty());
}

#[test]
fn a_message_that_is_not_stored_outlasts_a_catch_up() {
    let mut queue = stalled_queue(&[(0, 0), (1, 0)]);
    queue.poll_sendable(0, |_| None)[0]
        .ticket
        .resolve(Outcome::Absent);
    queue.set_mode(Mode::CatchingUp);
    assert!(sendable(&mut queue, 0).is_empty());
    queue.set_mode(Mode::Live);
    assert_eq!(sendable(&mut queue, 0), [1]);
}

#[test]
fn a_slow_client_keeps_its_order_and_is_late_only_without_progress() {
    let mut queue = stalled_queue(&[(0, 0), (1, 0), (1, 1)]);
    queue.handle_sent(0);
    let now_ms = 2 * LIVE_LAG_MS_MAX;
    let messages = queue.poll_sendable(now_ms, |_| None);
    messages[1].ticket.resolve(Outcome::Stored {
        offsets: 0..1,
        withdrawn: Vec::new(),
    });
    assert_eq!(
        queue.verdict(now_ms, (partition(1), 0), || fingerprint(2)),
        Verdict::Wait
    );
    assert!(!queue.is_late(now_ms, messages[0].id()));
    assert!(queue.is_late(now_ms + LIVE_LAG_MS_MAX, messages[0].id()));
}

#[test]
fn what_a_lost_member_had_is_given_away_first_unless_the_log_has_it() {
    let mut queue = stalled_queue(&[(0, 0), (1, 0), (1, 1), (1, 0), (1, 1)]);
    let mut loans = Loans::default();
    let given = queue.poll_sendable(0, |_| None);
    for message in &given[..3] {
        loans.handle_given('a', message);
        queue.handle_sent(message.id());
    }
    assert_eq!(
        loans.handle_located(given[0].id(), (partition(0), 7)),
        Some('a')
    );
    assert_eq!(loans.take_located('b', given[0].id()), None);
    for message in loans.handle_lost('a') {
        queue.handle_returned(0, &message);
    }
    assert_eq!(sendable(&mut queue, 0), [2, 3, 4]);
}
