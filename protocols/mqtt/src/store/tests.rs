//! Sessions and QoS 2 in both directions against simple models, with crashes at any step.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Qos;
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::testing::{Random, offset};

use super::{Change, Outcome, Registry, SessionStore};
use crate::inbound::{Admission, Inbound, PublishToken};
use crate::outbound::{Outbound, ReceiveLimits};
use crate::session::{Cursor, Intent, Session, SessionKey, Subscription};
use crate::simulation::partition;
use crate::subscriptions::Subscriptions;

const CLIENT: &str = "device";

/// A store with its log. A crash loses records that are not committed yet.
#[derive(Default)]
struct Broker {
    store: SessionStore,
    log: Vec<(SessionKey, Option<Vec<u8>>)>,
    committed: usize,
}

impl Broker {
    /// Appends; the change is durable when `committed` reaches the returned length.
    fn append(&mut self, change: impl FnOnce(&mut SessionStore) -> Change) -> usize {
        self.log.extend(change(&mut self.store).records);
        self.log.len()
    }

    fn commit(&mut self) {
        self.committed = self.log.len();
    }

    fn open(&mut self, client_id: &str, clean: bool, expiry: u32, now_ms: i64) -> super::Resumed {
        let opened = self.store.open((client_id, None), clean, expiry, now_ms);
        let (resumed, change) = opened.unwrap();
        self.append(|_| change);
        self.commit();
        resumed
    }

    /// Any prefix of the uncommitted records survives, and compaction may have run.
    fn crash(&mut self, random: &mut Random, now_ms: i64) {
        let kept = self.committed + random.below(self.log.len() - self.committed + 1);
        self.log.truncate(kept);
        if random.one_in(2) {
            let mut keys = BTreeSet::new();
            self.log.reverse();
            self.log
                .retain(|(key, value)| keys.insert(key.encode()) && value.is_some());
            self.log.reverse();
        }
        self.commit();
        self.store = SessionStore::default();
        for (key, value) in &self.log {
            self.store.load(key, value.as_deref()).unwrap();
        }
        self.store.finish_loading(now_ms);
    }
}

/// The steps of a QoS 2 publish at the broker.
enum Step {
    /// Waits for the commit of its intent.
    Intended(PublishToken, u16, Intent, usize),
    /// Waits for the commit of its tombstone.
    Releasing(u16, usize),
}

/// A client that publishes the numbers from 0 on with QoS 2, reusing three identifiers.
#[derive(Default)]
struct Publishing {
    broker: Broker,
    partition: Vec<([u8; 16], usize)>,
    inbound: Inbound,
    steps: VecDeque<(Step, usize)>,
    /// The client's side: the number, and whether PUBREC has arrived.
    unfinished: BTreeMap<u16, (usize, bool)>,
    published: usize,
    deliveries: u128,
}

impl SessionStore {
    /// As a connection that writes an intent and returns it at once.
    fn intend(&mut self, client_id: &str, packet_id: u16, intent: &Intent) -> Change {
        self.update(client_id, |client| client.intents.insert(packet_id, None));
        Change::of(
            SessionKey::Intent(client_id.to_owned(), packet_id),
            Some(intent.encode()),
        )
    }
}

impl Publishing {
    fn send(&mut self, random: &mut Random, may_publish: bool) {
        let id = u16::try_from(1 + random.below(3)).unwrap();
        if may_publish && !self.unfinished.contains_key(&id) {
            self.unfinished.insert(id, (self.published, false));
            self.published += 1;
        }
        match self.unfinished.get(&id).copied() {
            None => {}
            Some((number, true)) => match self.inbound.handle_pubrel(id) {
                Some(true) => {
                    let end = self.broker.append(|store| store.release(CLIENT, id));
                    self.steps.push_back((Step::Releasing(id, end), number));
                }
                Some(false) => {}
                None => drop(self.unfinished.remove(&id)),
            },
            Some((number, false)) => {
                match self.inbound.handle_publish(Qos::ExactlyOnce, id, true, 0) {
                    Admission::Publish(token) => {
                        self.deliveries += 1;
                        let intent = Intent {
                            name: partition(0),
                            offset: offset(self.partition.len()),
                            delivery: self.deliveries.to_be_bytes(),
                        };
                        let end = self
                            .broker
                            .append(|store| store.intend(CLIENT, id, &intent));
                        self.steps
                            .push_back((Step::Intended(token, id, intent, end), number));
                    }
                    Admission::Again => drop(self.unfinished.insert(id, (number, true))),
                    Admission::Waiting | Admission::Exceeded => {}
                }
            }
        }
    }

    fn advance(&mut self, random: &mut Random) {
        let is_ready = |(step, _): &(Step, usize)| match step {
            Step::Intended(.., end) | Step::Releasing(_, end) => *end <= self.broker.committed,
        };
        if !self.steps.front().is_some_and(is_ready) {
            return self.broker.commit();
        }
        match self.steps.pop_front().unwrap() {
            (Step::Releasing(id, _), _) => self.inbound.handle_released(id),
            (Step::Intended(token, id, intent, _), number) => {
                let (outcome, is_there) = match random.below(8) {
                    0 => (Outcome::Absent, false),
                    1 => (Outcome::Unknown, random.one_in(2)),
                    _ => (Outcome::Stored, true),
                };
                self.partition
                    .extend(is_there.then_some((intent.delivery, number)));
                self.broker
                    .append(|store| store.settle(CLIENT, (id, intent), outcome));
                if outcome != Outcome::Stored {
                    return self.crash_or_reconnect(random);
                }
                self.inbound.handle_outcome(token, ReasonCode::Success);
                self.inbound.poll_finished();
            }
        }
    }

    fn crash_or_reconnect(&mut self, random: &mut Random) {
        let steps = std::mem::take(&mut self.steps);
        if random.one_in(2) {
            self.broker.crash(random, 0);
        } else {
            // A connection ends only after its appends have.
            for (step, number) in steps {
                if let Step::Intended(_, _, intent, _) = step {
                    self.partition.push((intent.delivery, number));
                }
            }
        }
        for (id, intent) in self.broker.store.unsettled(CLIENT) {
            let mut later = self
                .partition
                .iter()
                .skip(usize::try_from(intent.offset).unwrap());
            let outcome = match later.any(|(delivery, _)| *delivery == intent.delivery) {
                true => Outcome::Stored,
                false => Outcome::Absent,
            };
            self.broker
                .append(|store| store.settle(CLIENT, (id, intent), outcome));
        }
        self.inbound = Inbound::with_received(self.broker.open(CLIENT, false, 60, 0).received_ids);
    }
}

#[test]
fn a_publish_with_qos_2_is_stored_once_over_crashes_and_unknown_outcomes() {
    for seed in test_seeds::shifted(0..300) {
        let (mut random, mut world) = (Random(seed), Publishing::default());
        world.broker.open(CLIENT, false, 60, 0);
        for step in 0..10_000 {
            match random.below(30) {
                0 if step < 400 => world.crash_or_reconnect(&mut random),
                1..15 => world.send(&mut random, step < 400),
                _ => world.advance(&mut random),
            }
            if step >= 400 && world.unfinished.is_empty() {
                break;
            }
        }
        let mut stored: Vec<usize> = world.partition.iter().map(|(_, number)| *number).collect();
        stored.sort_unstable();
        assert!(world.published > 5, "seed {seed}");
        assert_eq!(stored, Vec::from_iter(0..world.published), "seed {seed}");
    }
}

/// A packet to the subscriber. `None` is PUBREL.
type Packet = (u16, Option<(Qos, usize)>);

/// A subscriber of a log of [`MESSAGES`] messages, of which every third has QoS 1.
#[derive(Default)]
struct Subscribing {
    broker: Broker,
    outbound: Outbound,
    next: usize,
    /// With many, the moved cursor is stored in the window's record.
    filter_count: usize,
    /// Packets that wait until the log has committed so many records.
    outbox: VecDeque<(usize, Packet)>,
    /// The client's PUBACK (0), PUBREC (1) and PUBCOMP (2), on their way.
    responses: VecDeque<(u8, u16)>,
    /// The client's side: identifiers between PUBLISH and PUBREL, and what it has accepted.
    held: BTreeSet<u16>,
    received: Vec<usize>,
}

const MESSAGES: usize = 40;

fn qos_of(number: usize) -> Qos {
    [Qos::AtLeastOnce, Qos::ExactlyOnce, Qos::ExactlyOnce][number % 3]
}

impl Subscribing {
    fn queue(&mut self, packet: Packet) {
        let mut end = 0;
        if packet.1.is_none_or(|(qos, _)| qos == Qos::ExactlyOnce) {
            let window = self.outbound.window();
            end = self
                .broker
                .append(|store| store.save_window(CLIENT, window));
        }
        self.outbox.push_back((end, packet));
    }

    fn read_log(&mut self, random: &mut Random) {
        let (name, number) = (partition(0), self.next);
        if !self.outbound.has_room() || number == MESSAGES {
            return;
        }
        if random.one_in(8) {
            // A retained message, which takes an identifier too.
            let (qos, id, _) =
                self.outbound
                    .handle_send(PartitionName::RETAINED, 0, Qos::ExactlyOnce);
            return self.queue((id, Some((qos, MESSAGES))));
        }
        if !self.outbound.was_delivered(name, offset(number)) {
            let (qos, id, _) = self
                .outbound
                .handle_send(name, offset(number), qos_of(number));
            self.queue((id, Some((qos, number))));
        }
        self.next += 1;
    }

    fn transmit(&mut self) {
        if self
            .outbox
            .front()
            .is_none_or(|(end, _)| *end > self.broker.committed)
        {
            return self.broker.commit();
        }
        let (_, (id, publish)) = self.outbox.pop_front().unwrap();
        let response = match publish {
            None => {
                self.held.remove(&id);
                2
            }
            Some((Qos::ExactlyOnce, number)) => {
                self.received.extend(self.held.insert(id).then_some(number));
                1
            }
            Some((_, number)) => {
                self.received.push(number);
                0
            }
        };
        self.responses.push_back((response, id));
    }

    fn respond(&mut self, random: &mut Random) {
        // Each kind keeps its order; one kind may overtake another.
        let kind = u8::try_from(random.below(3)).unwrap();
        let index = self.responses.iter().position(|(other, _)| *other == kind);
        match index.and_then(|index| self.responses.remove(index)) {
            Some((0, id)) => assert!(self.outbound.handle_acknowledged(id)),
            Some((1, id)) => {
                assert!(self.outbound.handle_pubrec(id));
                self.queue((id, None));
            }
            Some((_, id)) => {
                self.outbound.handle_pubcomp(id);
            }
            None => {}
        }
    }

    fn save(&mut self) {
        let name = partition(0);
        let oldest = self.outbound.oldest(name).unwrap_or(i64::MAX);
        let offset = oldest.min(offset(self.next));
        let mut session = Session {
            expiry_seconds: 60,
            subscriptions: subscriptions(self.filter_count),
            cursors: vec![Cursor { name, offset }],
            ..Session::default()
        };
        session.set_window(self.outbound.window());
        self.broker.append(|store| store.save(CLIENT, session));
    }

    fn connect(&mut self) {
        let session = self.broker.open(CLIENT, false, 60, 0).session;
        let cursor = session.cursors.first().map_or(0, |cursor| cursor.offset);
        self.next = usize::try_from(cursor).unwrap();
        self.outbound = Outbound::resume(ReceiveLimits::stated(4), &session);
        self.outbox.clear();
        self.responses.clear();
        for id in self.outbound.awaiting_pubcomp().to_vec() {
            self.queue((id, None));
        }
    }
}

#[test]
fn a_delivery_with_qos_2_arrives_once_and_in_order_over_crashes() {
    for seed in test_seeds::shifted(0..300) {
        let (mut random, mut world) = (Random(seed), Subscribing::default());
        world.filter_count = [0, 30][random.below(2)];
        world.connect();
        for step in 0..3_000 {
            match random.below(50) {
                0 if step < 800 => {
                    world.broker.crash(&mut random, 0);
                    world.connect();
                }
                1 if step < 800 => {
                    world.save();
                    world.connect();
                }
                2 => world.save(),
                3..12 => world.read_log(&mut random),
                12..27 => world.transmit(),
                _ => world.respond(&mut random),
            }
        }
        let is_exact = |number: &usize| *number < MESSAGES && qos_of(*number) == Qos::ExactlyOnce;
        let exact: Vec<usize> = world.received.iter().copied().filter(is_exact).collect();
        assert_eq!(
            exact,
            Vec::from_iter((0..MESSAGES).filter(is_exact)),
            "seed {seed}"
        );
        assert!(
            (0..MESSAGES).all(|number| world.received.contains(&number)),
            "seed {seed}"
        );
        assert!(world.held.is_empty(), "seed {seed}");
    }
}

fn subscriptions(count: usize) -> Vec<Subscription> {
    let subscription = |number| Subscription {
        filter: format!("sensor/{number}"),
        qos: 1,
        no_local: false,
        retain_as_published: false,
        identifier: None,
    };
    (0..count).map(subscription).collect()
}

#[test]
fn moved_cursors_of_a_large_session_are_small_records_and_survive_compaction() {
    for seed in test_seeds::shifted(0..20) {
        let (mut random, mut broker) = (Random(seed), Broker::default());
        let cursor = |index| Cursor {
            name: partition(index),
            offset: 0,
        };
        let mut session = Session {
            expiry_seconds: 60,
            ended_at_ms: Some(0),
            subscriptions: subscriptions(100),
            cursors: (0..3).map(cursor).collect(),
            ..Session::default()
        };
        broker.append(|store| store.save(CLIENT, session.clone()));
        for _ in 0..30 {
            session.cursors[random.below(3)].offset += 1;
            broker.append(|store| store.save(CLIENT, session.clone()));
            assert!(broker.log.last().unwrap().1.as_ref().unwrap().len() < 100);
            if random.one_in(2) {
                broker.append(|store| store.save_window(CLIENT, Outbound::default().window()));
            }
            if random.one_in(3) {
                broker.commit();
                broker.crash(&mut random, 0);
                let loaded = broker.store.session(CLIENT).unwrap();
                assert_eq!(loaded.cursors, session.cursors, "seed {seed}");
            }
        }
        broker.store.save_failed(&[CLIENT.to_owned()]);
        assert_eq!(
            broker.store.save(CLIENT, session).saved_sessions(),
            [CLIENT]
        );
    }
}

#[test]
fn changes_of_single_subscriptions_write_little_and_survive_a_crash() {
    for seed in test_seeds::shifted(0..5) {
        let (mut random, mut broker) = (Random(seed), Broker::default());
        let (mut unused, mut session_count) = (subscriptions(400), 0);
        let mut session = Session {
            expiry_seconds: 60,
            ended_at_ms: Some(0),
            subscriptions: unused.split_off(200),
            ..Session::default()
        };
        for _ in 0..200 {
            let (list, index) = (&mut session.subscriptions, random.below(100));
            match random.below(3) {
                0 => list.extend(unused.pop()),
                1 => drop(list.remove(index)),
                _ => list[index].no_local ^= true,
            }
            session.retained = vec![(list[index].filter.clone(), String::new())];
            let change = broker.store.save(CLIENT, session.clone());
            session_count += change.saved_sessions().len();
            broker.append(|_| change);
            if random.one_in(2) {
                broker.append(|store| store.save_window(CLIENT, Outbound::default().window()));
            }
            if random.one_in(5) {
                broker.commit();
                broker.crash(&mut random, 0);
                assert_eq!(broker.store.session(CLIENT), Some(&session), "seed {seed}");
            }
        }
        assert_eq!(session_count, 7, "seed {seed}");
        let whole = broker.store.save(CLIENT, session);
        assert_eq!(whole.saved_sessions(), [CLIENT]);
    }
}

#[test]
fn an_identifier_whose_message_has_left_the_log_is_released() {
    let mut earlier = Outbound::new(4, []);
    let (_, id, _) = earlier.handle_send(partition(0), 7, Qos::ExactlyOnce);
    earlier.handle_send(partition(0), 8, Qos::AtLeastOnce);
    let mut session = Session::default();
    session.set_window(earlier.window());
    let mut outbound = Outbound::resume(ReceiveLimits::stated(4), &session);
    assert_eq!(outbound.handle_passed(partition(0), 9), [id]);
    assert_eq!(outbound.awaiting_pubcomp(), [id]);
}

#[test]
fn a_session_is_present_exactly_while_its_model_says_so() {
    for seed in test_seeds::shifted(0..200) {
        let (mut random, mut broker, mut now_ms) = (Random(seed), Broker::default(), 0);
        // Per client: the expiry in seconds, and when the connection ended.
        let mut model: BTreeMap<&str, (u32, Option<i64>)> = BTreeMap::new();
        for _ in 0..200 {
            now_ms += offset(random.below(700));
            model.retain(|_, (expiry, ended)| {
                ended.is_none_or(|ended| now_ms < ended + i64::from(*expiry) * 1000)
            });
            let client = ["a", "b", "c"][random.below(3)];
            match (random.below(10), model.get(client).copied()) {
                (0, _) => {
                    broker.crash(&mut random, now_ms);
                    for (_, ended) in model.values_mut() {
                        ended.get_or_insert(now_ms);
                    }
                    // The start time counts only until the next crash: make it durable.
                    for (client, (expiry, ended)) in &model {
                        end(&mut broker, client, *expiry, *ended);
                    }
                }
                (1, _) => {
                    for change in broker.store.expire(now_ms) {
                        broker.append(|_| change);
                    }
                    assert_eq!(broker.store.count(), model.len(), "seed {seed}");
                }
                (_, Some((expiry, None))) => {
                    broker.append(|store| store.intend(client, 7, &any_intent()));
                    end(&mut broker, client, expiry, Some(now_ms));
                    model.insert(client, (expiry, Some(now_ms)));
                }
                (_, known) => {
                    let (clean, expiry) = (random.one_in(4), [0, 1, 3][random.below(3)]);
                    let resumed = broker.open(client, clean, expiry, now_ms);
                    assert_eq!(resumed.is_present, known.is_some() && !clean, "seed {seed}");
                    let has_intents = broker.store.clients.get(client);
                    let has_intents = has_intents.is_some_and(|one| !one.intents.is_empty());
                    assert!(
                        resumed.is_present || (resumed.received_ids.is_empty() && !has_intents)
                    );
                    model.remove(client);
                    model.extend((expiry > 0).then_some((client, (expiry, None))));
                }
            }
        }
    }
}

fn end(broker: &mut Broker, client_id: &str, expiry_seconds: u32, ended_at_ms: Option<i64>) {
    let session = Session {
        expiry_seconds,
        ended_at_ms,
        ..Session::default()
    };
    broker.append(|store| store.save(client_id, session));
    broker.commit();
}

fn any_intent() -> Intent {
    Intent {
        name: partition(0),
        offset: 0,
        delivery: [0; 16],
    }
}

#[test]
fn of_connections_with_one_identifier_one_holds_it_and_the_last_stays() {
    for seed in test_seeds::shifted(0..200) {
        let (mut random, mut registry) = (Random(seed), Registry::default());
        let (mut holders, mut evicted, mut count) = (BTreeSet::new(), BTreeSet::new(), 0);
        while count < 20 || !evicted.is_empty() {
            let granted = if count < 20 && (evicted.is_empty() || random.one_in(2)) {
                count += 1;
                registry.acquire(CLIENT.into(), count, count)
            } else {
                let connection = evicted.pop_first().unwrap();
                assert!(holders.remove(&connection));
                registry.release(CLIENT, connection)
            };
            holders.extend(granted.wake);
            evicted.extend(granted.evict);
            assert_eq!(holders.len(), 1, "seed {seed}");
        }
        assert_eq!(holders, BTreeSet::from([20]), "seed {seed}");
    }
}

#[test]
fn a_session_has_its_user_from_the_first_record_on() {
    let mut broker = Broker::default();
    broker.append(|store| store.open((CLIENT, Some("ada")), false, 60, 0).unwrap().1);
    broker.commit();
    broker.crash(&mut Random(0), 0);
    assert_eq!(broker.store.user_of(CLIENT, 0), Some("ada"));
}

#[test]
fn a_subscription_matches_only_what_was_published_after_it() {
    for seed in test_seeds::shifted(0..200) {
        let (mut random, mut subscriptions) = (Random(seed), Subscriptions::default());
        // The model: the offset at which each filter was subscribed to.
        let (mut model, mut cursor, mut end) = (BTreeMap::new(), 0, 0);
        for _ in 0..200 {
            let filter = ["a", "b", "c"][random.below(3)];
            match random.below(6) {
                0 => {
                    let subscription = Subscription {
                        filter: filter.to_owned(),
                        qos: 1,
                        no_local: false,
                        retain_as_published: false,
                        identifier: None,
                    };
                    assert!(subscriptions.put(subscription, 3));
                    assert!(subscriptions.begin_at(partition(0), cursor, end));
                    subscriptions.handle_cut(0);
                    subscriptions.activate(0);
                    model.entry(filter).or_insert(end);
                }
                1 => assert_eq!(subscriptions.remove(filter), model.remove(filter).is_some()),
                2 if cursor < end => {
                    let found = subscriptions.matching(filter, false, (partition(0), cursor));
                    let expected = model.get(filter).is_some_and(|begin| *begin <= cursor);
                    assert_eq!(found.is_some(), expected, "seed {seed}");
                    cursor += 1;
                }
                _ => end += i64::from(random.one_in(2)),
            }
        }
    }
}

#[test]
fn restarts_do_not_renew_a_session_that_was_connected_at_a_crash() {
    let (mut broker, start_ms) = (Broker::default(), 1_800_000_000_000_i64);
    broker.open(CLIENT, false, 100, start_ms);
    let counts = [0, 60_000, 120_000].map(|later_ms| {
        broker.crash(&mut Random(1), start_ms + later_ms);
        for change in broker.store.expire(start_ms + later_ms) {
            broker.append(|_| change);
        }
        broker.commit();
        broker.store.count()
    });
    assert_eq!(counts, [1, 1, 0]);
}

#[test]
fn a_full_store_gives_up_only_its_longest_abandoned_session() {
    use crate::limits::SESSION_ABANDONED_MS;

    let mut broker = Broker::default();
    for number in 0..10 {
        broker.open(&number.to_string(), false, u32::MAX, 0);
    }
    broker.store.set_full(true);
    for (client_id, ended_at_ms) in [("7", 1), ("8", 2)] {
        let mut session = broker.store.session(client_id).unwrap().clone();
        session.ended_at_ms = Some(ended_at_ms);
        broker.append(|store| store.save(client_id, session));
    }
    let mut open = |client_id, now_ms| broker.store.open((client_id, None), false, 60, now_ms).ok();
    assert!(open("a", SESSION_ABANDONED_MS).is_none());
    let later_ms = SESSION_ABANDONED_MS + 1000;
    let (resumed, change) = open("a", later_ms).unwrap();
    assert_eq!(&*resumed.evicted.unwrap().0, "7");
    assert!(
        change
            .records
            .contains(&(SessionKey::Session("7".to_owned()), None))
    );
    assert!(open("8", later_ms).unwrap().0.is_present);
    assert!(open("b", later_ms).is_none(), "all are connected");
}

#[test]
fn a_large_store_with_memory_grows_unless_a_session_is_abandoned() {
    use crate::limits::{SESSION_ABANDONED_MS, SESSIONS_KEPT};

    let mut broker = Broker::default();
    for number in 0..SESSIONS_KEPT + 2 {
        broker.open(&number.to_string(), false, u32::MAX, 0);
    }
    let mut session = broker.store.session("7").unwrap().clone();
    session.ended_at_ms = Some(0);
    broker.append(|store| store.save("7", session));
    broker.open("new", false, u32::MAX, SESSION_ABANDONED_MS);
    assert_eq!(broker.store.count(), SESSIONS_KEPT + 2);
    assert!(broker.store.session("7").is_none());
}

#[test]
fn a_failed_clean_start_leaves_no_intent_to_the_next_session() {
    for is_retry_clean in [true, false] {
        let mut broker = Broker::default();
        broker.open(CLIENT, false, 60, 0);
        broker.append(|store| store.intend(CLIENT, 7, &any_intent()));
        for _ in 0..2 {
            let (_, failed) = broker.store.open((CLIENT, None), true, 60, 0).unwrap();
            broker.store.deletion_failed(&failed.deleted_intents());
        }
        let retried = broker.open(CLIENT, is_retry_clean, 60, 0);
        assert!(retried.received_ids.is_empty());
        broker.crash(&mut Random(1), 0);
        assert!(broker.open(CLIENT, false, 60, 0).received_ids.is_empty());
    }
}

#[test]
fn gaps_survive_a_crash_and_end_with_their_session() {
    let name = partition(0);
    let gaps = crate::gaps::between(name, vec![0..1, 900..901]);
    let mut broker = Broker::default();
    assert_eq!(broker.store.save_gaps(CLIENT, gaps.clone()), None);
    broker.open(CLIENT, false, 60, 0);
    broker.append(|store| store.save_gaps(CLIENT, gaps.clone()).unwrap());
    broker.commit();
    assert_eq!(broker.store.save_gaps(CLIENT, gaps), None);
    broker.crash(&mut Random(1), 0);
    assert!(broker.open(CLIENT, false, 60, 0).gaps.contains(name, 5));
    broker.open(CLIENT, true, 60, 0);
    broker.crash(&mut Random(1), 0);
    assert_eq!(broker.open(CLIENT, false, 60, 0).gaps.count(), 0);
}

/// A store with a session of `user` that has ended at the time 0.
fn store_after_a_visit(expiry_seconds: u32) -> SessionStore {
    let mut store = SessionStore::default();
    let opened = store.open((CLIENT, Some("user")), false, expiry_seconds, 0);
    let (resumed, _) = opened.unwrap();
    assert!(!resumed.is_stored);
    let ended = Session {
        ended_at_ms: Some(0),
        ..resumed.session
    };
    let _committed = store.save(CLIENT, ended);
    store
}

/// Whether CONNACK may precede the commit. A record is written in any case.
fn is_stored(
    mut store: SessionStore,
    user: &str,
    (clean, expiry): (bool, u32),
    now_ms: i64,
) -> bool {
    let opened = store.open((CLIENT, Some(user)), clean, expiry, now_ms);
    let (resumed, change) = opened.unwrap();
    assert!(!change.records.is_empty());
    resumed.is_stored
}

#[test]
fn connack_waits_if_more_than_the_end_time_changes() {
    let store = || store_after_a_visit(3600);
    assert!(is_stored(store(), "user", (false, 3600), 1000));
    assert!(!is_stored(store(), "other", (false, 3600), 1000));
    for options in [(true, 3600), (false, 3601), (false, 0)] {
        assert!(!is_stored(store(), "user", options, 1000));
    }
    let (mut unsaved, mut undeleted) = (store(), store());
    unsaved.save_failed(&[CLIENT.to_owned()]);
    assert!(!is_stored(unsaved, "user", (false, 3600), 1000));
    undeleted.deletion_failed(&[(CLIENT.to_owned(), 1)]);
    assert!(!is_stored(undeleted, "user", (false, 3600), 1000));
}

#[test]
fn connack_waits_if_a_crash_would_cost_a_quarter_of_the_expiry() {
    const HOUR_MS: i64 = 3_600_000;
    for (expiry, quarter_ms) in [(4 * 3600, HOUR_MS), (u32::MAX, 42 * HOUR_MS)] {
        let is_stored_at = |ms| is_stored(store_after_a_visit(expiry), "user", (false, expiry), ms);
        assert!(is_stored_at(quarter_ms - 1) && !is_stored_at(quarter_ms));
    }
}
