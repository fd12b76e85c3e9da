//! Wills with their log, over crashes and failed attempts.

use std::collections::BTreeMap;
use std::sync::Arc;

use mqtt_wire::message::Message;
use mqtt_wire::testing::Random;

use super::{Attempt, Change, WillTask, Wills};
use crate::limits::{OVERDUE_WILL_BYTES_MAX, PUBLISHED_WILL_KEPT_MS};
use crate::will::{LastWill, LoginKind, WillUser};

const GRACE_MS: u64 = 60_000;

#[derive(Default)]
struct Broker {
    wills: Wills,
    log: BTreeMap<String, Vec<u8>>,
    writes: usize,
    now_ms: u64,
    published: Vec<String>,
}

fn will(payload: &str, delay_seconds: u32) -> Arc<LastWill> {
    Arc::new(LastWill {
        message: Message {
            topic: "status".into(),
            payload: payload.as_bytes().to_vec().into(),
            ..Message::default()
        },
        delay_seconds,
        ..LastWill::default()
    })
}

impl Broker {
    fn append(&mut self, change: Change) {
        for (key, value) in change.records {
            self.writes += 1;
            match value {
                Some(value) => self.log.insert(key.name().to_owned(), value),
                None => self.log.remove(key.name()),
            };
        }
    }

    /// Lets time pass; all attempts end with `attempt`. Returns how many wills were given up.
    fn run(&mut self, elapsed_ms: u64, attempt: Attempt) -> usize {
        self.now_ms += elapsed_ms;
        let mut lost = 0;
        while let Some(task) = self.wills.poll_task(self.now_ms) {
            match task {
                WillTask::Write(change) => self.append(change),
                WillTask::Publish { client_id, .. } => {
                    if attempt == Attempt::Finished {
                        self.published.push(client_id.to_string());
                    }
                    let is_lost = self.wills.handle_attempt(&client_id, attempt, self.now_ms);
                    lost += usize::from(is_lost);
                }
            }
        }
        lost
    }

    fn published_after(&mut self, elapsed_ms: u64) -> Vec<String> {
        self.run(elapsed_ms, Attempt::Finished);
        std::mem::take(&mut self.published)
    }

    fn connect(&mut self, client_id: &str, resumes: bool, will: &Arc<LastWill>) {
        let (client, now_ms) = ((client_id, will.user_name()), self.now_ms);
        self.wills.handle_return(client, resumes, now_ms, now_ms);
        self.run(0, Attempt::Finished);
        let (client_id, will) = (client_id.into(), Some(Arc::clone(will)));
        let change = self.wills.handle_connected(&client_id, will.clone(), will);
        self.append(change);
    }

    fn lose(&mut self, client_id: &str) {
        self.wills.handle_lost(client_id, u32::MAX, self.now_ms);
    }

    fn crash(&mut self, grace_ms: Option<u64>) {
        self.wills = Wills::default();
        for (client_id, value) in &self.log {
            self.wills.load(client_id, Some(value)).unwrap();
        }
        self.wills.begin_grace(self.now_ms, grace_ms);
    }
}

#[test]
fn a_delayed_will_is_due_once_unless_its_session_is_resumed() {
    let (mut broker, will) = (Broker::default(), will("off", 5));
    for resumes in [false, true] {
        broker.connect("a", resumes, &will);
        broker.lose("a");
        assert!(broker.published_after(4_999).is_empty());
    }
    assert_eq!(broker.published_after(1), ["a"]);
    broker.connect("a", true, &will);
    broker.lose("a");
    broker.connect("a", false, &will);
    assert_eq!(broker.published_after(0), ["a"], "the session has ended");
    assert!(broker.published_after(GRACE_MS).is_empty());
}

#[test]
fn only_a_changed_will_is_written() {
    let (mut broker, same) = (Broker::default(), will("off", 0));
    broker.connect("a", false, &same);
    broker.lose("a");
    assert_eq!(broker.published_after(0), ["a"]);
    broker.run(PUBLISHED_WILL_KEPT_MS - 1, Attempt::Finished);
    broker.connect("a", false, &same);
    broker.crash(Some(GRACE_MS));
    broker.connect("a", false, &same);
    assert_eq!(broker.writes, 1);
    broker.wills.handle_write_failed("a");
    broker.connect("a", false, &same);
    broker.connect("a", false, &will("gone", 0));
    assert_eq!(broker.writes, 3);
}

#[test]
fn a_loaded_will_waits_for_the_grace_period_and_its_delay() {
    let mut broker = Broker::default();
    broker.connect("a", false, &will("off", 0));
    broker.connect("b", false, &will("off", 61));
    broker.crash(Some(GRACE_MS));
    assert!(broker.published_after(GRACE_MS - 1).is_empty());
    assert_eq!(broker.published_after(1), ["a"]);
    assert_eq!(broker.published_after(1_000), ["b"]);
    broker.connect("c", false, &will("off", 0));
    broker.crash(None);
    assert!(broker.published_after(GRACE_MS).is_empty() && broker.log.is_empty());
}

#[test]
fn a_loaded_will_that_may_be_a_new_clients_own_is_never_published_after_its_connack() {
    for attempt in [Attempt::Finished, Attempt::Failed(None)] {
        let (mut broker, new) = (Broker::default(), will("off at 2", 0));
        broker.connect("random", false, &will("off at 1", 0));
        broker.connect("session", false, &will("off", 5));
        broker.crash(Some(GRACE_MS));
        broker.wills.expedite_similar(&new, 0);
        assert!(broker.wills.is_similar_due(&new));
        let lost_count = broker.run(0, attempt);
        assert!(!broker.wills.is_similar_due(&new));
        assert_eq!(std::mem::take(&mut broker.published).len() + lost_count, 1);
        assert_eq!(broker.published_after(GRACE_MS), ["session"]);
    }
}

#[test]
fn a_loaded_will_is_cancelled_by_its_own_user_under_any_identifier() {
    let of = |name: &str| {
        let user = WillUser {
            name: name.to_owned(),
            login: LoginKind::Password,
            address: [127, 0, 0, 1].into(),
            valid_since: 0,
            credentials: Vec::new(),
        };
        let mut will = will("off", 0);
        Arc::make_mut(&mut will).user = Some(Box::new(user));
        will
    };
    let mut broker = Broker::default();
    for client_id in ["a", "b", "c"] {
        broker.connect(client_id, false, &of("ada"));
    }
    broker.crash(Some(GRACE_MS));
    broker.connect("c", false, &of("bob"));
    assert_eq!(broker.published_after(0), ["c"]);
    assert!(broker.wills.may_be_renamed("new", 0) && !broker.wills.may_be_renamed("a", 0));
    assert_eq!(broker.wills.cancel_equal(&of("bob")), None);
    assert!(broker.wills.cancel_equal(&of("ada")).is_some());
    assert_eq!(broker.published_after(GRACE_MS), ["b"]);
}

#[test]
fn a_failed_will_is_retried_until_its_client_has_waited_too_long() {
    let (mut broker, failed) = (Broker::default(), Attempt::Failed(None));
    for client_id in ["a", "b"] {
        broker.connect(client_id, false, &will("off", 0));
    }
    broker.lose("a");
    broker.lose("b");
    assert!((0..100).all(|_| broker.run(1_000, failed) == 0));
    let now_ms = broker.now_ms;
    let client = ("a", None);
    broker.wills.handle_return(client, true, now_ms, now_ms + 5);
    assert_eq!([0, 4, 1].map(|ms| broker.run(ms, failed)), [0, 0, 1]);
    assert!(!broker.wills.is_due("a"));
    assert_eq!(broker.published_after(5_000), ["b"]);
}

#[test]
fn failing_wills_take_bounded_memory() {
    let (mut broker, large) = (Broker::default(), will(&"x".repeat(8_000), 0));
    let names: Vec<String> = (0..600).map(|number| format!("c{number}")).collect();
    for name in &names {
        broker.connect(name, false, &large);
    }
    for name in &names {
        broker.lose(name);
    }
    let lost = broker.run(0, Attempt::Failed(None));
    assert!(lost > 0 && broker.wills.overdue_bytes <= OVERDUE_WILL_BYTES_MAX);
    assert_eq!(broker.published_after(5_000).len(), names.len() - lost);
    assert_eq!(broker.wills.overdue_bytes, 0);
}

#[test]
fn exactly_the_clients_that_are_gone_without_a_disconnect_end_with_a_will() {
    for seed in test_seeds::shifted(0..300) {
        let (mut random, mut broker) = (Random(seed), Broker::default());
        // By client: whether it is connected, and whether its will is still to be published.
        let mut model = BTreeMap::<&str, (bool, bool)>::new();
        for step in 0..=100 {
            let client = ["a", "b", "c"][random.below(3)];
            let is_connected = model.get(client).is_some_and(|state| state.0);
            match random.below(6) {
                choice if choice == 0 || step == 100 => {
                    let deleted = broker.wills.delete_published();
                    broker.append(deleted);
                    broker.crash(Some(GRACE_MS));
                    model.values_mut().for_each(|state| state.0 = false);
                }
                1 => assert_eq!(broker.run(700, Attempt::Failed(None)), 0),
                2 if is_connected => {
                    let change = broker.wills.discard(client);
                    broker.append(change);
                    model.remove(client);
                }
                _ if is_connected => {
                    broker.lose(client);
                    model.insert(client, (false, true));
                }
                _ => {
                    let will = will(["x", "y"][random.below(2)], [0, 2][random.below(2)]);
                    broker.connect(client, random.one_in(2), &will);
                    broker.published.retain(|one| one != client);
                    model.insert(client, (true, true));
                }
            }
            if step == 100 || random.one_in(3) {
                broker.run(if step == 100 { GRACE_MS } else { 900 }, Attempt::Finished);
            }
            for one in std::mem::take(&mut broker.published) {
                assert_eq!(model.remove(&*one), Some((false, true)), "seed {seed}");
            }
        }
        broker.run(PUBLISHED_WILL_KEPT_MS, Attempt::Finished);
        assert!(model.is_empty() && broker.log.is_empty(), "seed {seed}");
        assert!(broker.wills.entries.is_empty() && broker.wills.timeouts.is_empty());
    }
}
