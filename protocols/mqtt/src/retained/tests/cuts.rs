//! A simulator of subscriptions that start while retained publishes are unfinished or fail.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use mqtt_mapping::packed::PackedMessage;
use mqtt_mapping::record::StoredMessage;
use mqtt_wire::filter_set::FilterSet;
use mqtt_wire::message::Qos;
use mqtt_wire::testing::{Random, offset};

use super::{SMALL_PAGE, TOPICS, index, pack, publish, unpack};
use crate::limits::RETAINED_UNSTORED_BYTES_MAX;
use crate::live::CutId;
use crate::retained::{AcceptedValue, Retained, Snapshot, Ticket, entry_bytes};
use crate::simulation::{partition, retained_message};

type State = BTreeMap<Arc<str>, StoredMessage>;

/// A mistake of the caller that the simulator has to find.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    ReadsTheCurrentState,
    ClosesIncompleteCut,
    ForgetsRefusedValues,
}

/// When publishes take effect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Delivery {
    Committed,
    Live,
    /// As in a cluster with a transform, where a leader's report can come after the commit.
    MostlyLive,
}

/// A publish that is not committed yet.
struct Append {
    ticket: Ticket,
    number: usize,
    is_live: bool,
}

/// An append to `__mqtt_retained`.
enum Write {
    Committed(Ticket, PackedMessage),
    Unstored(Ticket, PackedMessage),
}

struct World {
    retained: Retained,
    delivery: Delivery,
    bug: Option<Bug>,
    is_disk_full: bool,
    /// In the order of acceptance; `None` once a publish has failed without an effect.
    published: Vec<Option<StoredMessage>>,
    appending: VecDeque<Append>,
    partition_end: i64,
    writing: VecDeque<Write>,
    log: Vec<StoredMessage>,
    last_cut: CutId,
    /// With the number of publishes before each.
    cuts: VecDeque<(CutId, usize)>,
    snapshots: VecDeque<(Snapshot, usize)>,
}

/// The model: the last message of each topic, unless that is empty.
fn state_after<'a>(messages: impl Iterator<Item = &'a StoredMessage>) -> State {
    let mut state = State::new();
    for stored in messages {
        state.insert(Arc::clone(&stored.message.topic), stored.clone());
    }
    state.retain(|_, stored| !stored.message.payload.is_empty());
    state
}

fn accepted(number: usize, stored: &StoredMessage) -> AcceptedValue {
    AcceptedValue {
        number: number.try_into().unwrap(),
        message: pack(stored),
    }
}

impl World {
    fn accept(&mut self, random: &mut Random) {
        let number = self.published.len();
        let topic = TOPICS[random.below(TOPICS.len())];
        let clears = random.one_in(5);
        let payload = if clears {
            String::new()
        } else {
            number.to_string()
        };
        let stored = retained_message(topic, &payload);
        let ticket = self.retained.admit(&topic.into(), clears, 0).unwrap();
        let is_live = match self.delivery {
            Delivery::Committed => false,
            Delivery::Live => true,
            Delivery::MostlyLive => !random.one_in(4),
        };
        self.retained.handle_accepted(
            ticket,
            self.last_cut,
            is_live.then(|| accepted(number, &stored)),
        );
        self.published.push(Some(stored));
        self.appending.push_back(Append {
            ticket,
            number,
            is_live,
        });
    }

    fn append(&mut self, random: &mut Random) {
        // With live delivery, a later publish of another shard may be appended first.
        let first_two = self.appending.iter().take(2);
        if first_two.filter(|append| append.is_live).count() == 2 && random.one_in(4) {
            self.appending.swap(0, 1);
        }
        self.partition_end += 1;
        let Some(Append {
            ticket,
            number,
            is_live,
        }) = self.appending.pop_front()
        else {
            return;
        };
        if !self.is_disk_full {
            let message = pack(self.published[number].as_ref().unwrap());
            let write =
                self.retained
                    .handle_appended(ticket, (partition(0), self.partition_end), message);
            return self.writing.push_back(Write::Committed(ticket, write));
        }
        if !is_live {
            self.published[number] = None;
        }
        if self.bug != Some(Bug::ForgetsRefusedValues) {
            self.retained.handle_failed(ticket);
        }
        self.retained.finish(ticket);
    }

    fn write(&mut self) {
        let end = offset(self.log.len());
        match self.writing.pop_front() {
            Some(Write::Committed(ticket, message)) => {
                self.retained.handle_written(&message, end);
                self.retained.finish_committed(ticket);
                self.log.push(unpack(&message));
            }
            Some(Write::Unstored(ticket, message)) => {
                if !self.is_disk_full {
                    self.retained.handle_written(&message, end);
                    self.log.push(unpack(&message));
                }
                self.retained
                    .handle_unstored_result(ticket, !self.is_disk_full);
            }
            None => {}
        }
    }

    fn retry_unstored(&mut self) {
        for (ticket, message) in self.retained.poll_unstored(0, 1000) {
            self.writing.push_back(Write::Unstored(ticket, message));
        }
    }

    fn open_cut(&mut self) {
        self.last_cut += 1;
        let mut filters = FilterSet::default();
        filters.insert("a/#");
        self.retained.open_cut(self.last_cut, Arc::new(filters));
        self.cuts.push_back((self.last_cut, self.published.len()));
    }

    fn close_cut(&mut self) {
        let Some(&(id, count)) = self.cuts.front() else {
            return;
        };
        if self.retained.is_complete(id, false) || self.bug == Some(Bug::ClosesIncompleteCut) {
            self.cuts.pop_front();
            self.snapshots
                .push_back((self.retained.close_cut(id).unwrap(), count));
        } else {
            assert_ne!(
                self.delivery,
                Delivery::Live,
                "a live subscription waits for no commit"
            );
        }
    }

    fn read(&self, snapshot: Option<&Snapshot>) -> State {
        let mut state = State::new();
        let mut next = Some(Arc::from(""));
        while let Some(from) = next {
            let page = self.retained.page("a/#", &from, snapshot, SMALL_PAGE);
            for located in page.messages {
                let from_log = || self.log[usize::try_from(located.offset).unwrap()].clone();
                assert_eq!(
                    state.insert(located.topic, located.cached.unwrap_or_else(from_log)),
                    None
                );
            }
            next = page.next;
        }
        state
    }

    fn check_snapshot(&mut self) -> Result<(), &'static str> {
        let Some((snapshot, count)) = self.snapshots.pop_front() else {
            return Ok(());
        };
        let state = self.read((self.bug != Some(Bug::ReadsTheCurrentState)).then_some(&snapshot));
        let mut expected = state_after(self.published[..count].iter().flatten());
        // A topic that has been cleared since may be left out.
        for later in self.published[count..].iter().flatten() {
            if later.message.payload.is_empty() && !state.contains_key(&later.message.topic) {
                expected.remove(&later.message.topic);
            }
        }
        (state == expected)
            .then_some(())
            .ok_or("not the state at the cut")
    }
}

fn run(seed: u64, delivery: Delivery, bug: Option<Bug>) -> Result<(), &'static str> {
    let random = &mut Random(seed);
    let mut world = World {
        retained: index(2 * TOPICS.len(), 10_000),
        delivery,
        bug,
        is_disk_full: false,
        published: Vec::new(),
        appending: VecDeque::new(),
        partition_end: 0,
        writing: VecDeque::new(),
        log: Vec::new(),
        last_cut: 0,
        cuts: VecDeque::new(),
        snapshots: VecDeque::new(),
    };
    for _ in 0..400 {
        match random.below(20) {
            0..=3 => world.accept(random),
            4..=8 => world.append(random),
            9..=12 => world.write(),
            13 => world.is_disk_full = random.one_in(3),
            14 => world.retry_unstored(),
            15 => world.open_cut(),
            16 | 17 => world.close_cut(),
            _ => world.check_snapshot()?,
        }
    }
    world.is_disk_full = false;
    for _ in 0..200 {
        world.append(random);
        world.retry_unstored();
        world.write();
    }
    let expected = state_after(world.published.iter().flatten());
    assert_eq!(
        world.retained.index_bytes(),
        world.retained.count() * entry_bytes("a/0")
    );
    if world.read(None) != expected || state_after(world.log.iter()) != expected {
        return Err("an outdated value stays");
    }
    Ok(())
}

#[test]
fn a_subscription_gets_the_state_at_its_cut_and_the_log_gets_the_last_values() {
    for seed in test_seeds::shifted(0..200) {
        for delivery in [Delivery::Committed, Delivery::Live, Delivery::MostlyLive] {
            assert_eq!(
                run(seed, delivery, None),
                Ok(()),
                "seed {seed}, {delivery:?}"
            );
        }
    }
}

/// A full disk refuses a tombstone, and then a value while the tombstone is written again. That
/// write succeeds after the cut, and after the commit of a third publish.
#[test]
fn a_late_write_of_an_older_tombstone_hides_no_value_from_a_subscription() {
    assert_eq!(run(149_140, Delivery::MostlyLive, None), Ok(()));
}

#[test]
fn the_simulator_finds_each_planted_bug() {
    for (bug, delivery) in [
        (Bug::ReadsTheCurrentState, Delivery::Committed),
        (Bug::ReadsTheCurrentState, Delivery::Live),
        (Bug::ClosesIncompleteCut, Delivery::Committed),
        (Bug::ForgetsRefusedValues, Delivery::Live),
    ] {
        assert!(
            (0..20).any(|seed| run(seed, delivery, Some(bug)).is_err()),
            "{bug:?}"
        );
    }
}

#[test]
fn a_refused_value_that_does_not_fit_in_memory_clears_its_topic_unless_it_is_resent() {
    let mut retained = index(4, 10_000);
    publish(&mut retained, &retained_message("a/0", "old"), 0).unwrap();
    let mut large = retained_message("a/0", &"x".repeat(RETAINED_UNSTORED_BYTES_MAX));
    for (qos, clears) in [(Qos::AtLeastOnce, false), (Qos::AtMostOnce, true)] {
        large.message.qos = qos;
        let ticket = retained.admit(&"a/0".into(), false, 0).unwrap();
        retained.handle_accepted(ticket, 0, Some(accepted(0, &large)));
        assert_eq!(retained.handle_failed(ticket), clears);
        retained.finish(ticket);
        assert_eq!(retained.get("a/0").is_none(), clears);
    }
    assert_eq!(retained.poll_unstored(0, 1000)[0].1.view().payload, b"");
}
