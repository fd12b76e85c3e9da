//! Three nodes serve one topic, and lose power between any two steps.

use std::time::Duration;

use kafka_lite::random::Random;

use super::{SITE, key, keys, request, settings};
use crate::rollout::Site;
use crate::{Action, Claim, Inbox, Ledger, Order, OrderResult, PublicKey, Slot};

const INTERVAL: Duration = Duration::from_secs(1);

/// What a node does at its next turn.
enum Next {
    Fetch,
    Poll,
    Commit(Order, Claim),
    Call(Order),
    Respond(Slot, u16),
    Publish(Slot, OrderResult),
}

struct Node {
    inbox: Inbox,
    offset: usize,
    next: Next,
}

struct World {
    keys: [PublicKey; 2],
    topic: Vec<(&'static str, Vec<u8>)>,
    ledger: Ledger,
    /// The serials of the requests that were called, and of the settings that were committed.
    effects: Vec<u64>,
    nodes: Vec<Node>,
    now: Duration,
}

fn start(keys: &[PublicKey], id: i32) -> Node {
    Node {
        inbox: Inbox::new(SITE, keys, id, INTERVAL),
        offset: 0,
        next: Next::Fetch,
    }
}

impl World {
    fn step(&mut self, index: usize, has_quorum: bool) {
        self.now += INTERVAL;
        let (node, now) = (&mut self.nodes[index], self.now);
        node.next = match std::mem::replace(&mut node.next, Next::Poll) {
            Next::Fetch => {
                for (key, value) in &self.topic[node.offset..] {
                    node.inbox.handle_record(key.as_bytes(), Some(value));
                }
                node.offset = self.topic.len();
                Next::Poll
            }
            Next::Poll => match node.inbox.poll(now, &self.ledger, &[0, 1, 2]) {
                None => Next::Fetch,
                Some(Action::Restore(..)) => panic!("the ledger is never lost"),
                Some(Action::Run(order, claim)) => Next::Commit(order, claim),
                Some(Action::Publish(slot, result)) => Next::Publish(slot, result),
            },
            Next::Commit(order, claim) => {
                let revision = (order.slot == Slot::Settings).then_some(order.serial);
                let accepted = self.ledger.accept(&self.keys, order.slot, claim, revision);
                let accepted = accepted.filter(|_| has_quorum);
                self.ledger = accepted.unwrap_or(self.ledger);
                match (accepted, order.slot) {
                    (None, slot) => Next::Respond(slot, 503),
                    (Some(_), Slot::Request) => Next::Call(order),
                    (Some(_), Slot::Settings) => {
                        self.effects.push(order.serial);
                        Next::Respond(Slot::Settings, 200)
                    }
                }
            }
            Next::Call(order) => {
                self.effects.push(order.serial);
                Next::Respond(order.slot, 200)
            }
            Next::Respond(slot, status) => {
                node.inbox
                    .handle_response(now, &self.ledger, slot, (status, ""));
                Next::Poll
            }
            Next::Publish(slot, result) => {
                self.topic.push((slot.result_key(), result.encode()));
                node.inbox.handle_published(slot, result);
                Next::Poll
            }
        };
    }
}

fn run(seed: u64) {
    let (mut random, keys, signer) = (Random::new(seed), keys(), key(1));
    let mut world = World {
        keys,
        topic: Vec::new(),
        ledger: Ledger::default(),
        effects: Vec::new(),
        nodes: Vec::from([0, 1, 2].map(|id| start(&keys, id))),
        now: Duration::ZERO,
    };
    for serial in 1..=6 {
        let order = match serial % 2 {
            0 => settings(serial),
            _ => request(serial, "POST", "/mirrors/hq/retry"),
        };
        world.topic.push((order.slot.key(), order.sign(&signer)));
        for _ in 0..random.below(40) {
            let id = u8::try_from(random.below(3)).unwrap();
            match random.below(8) {
                0 => world.nodes[usize::from(id)] = start(&keys, id.into()),
                chance => world.step(id.into(), chance > 2),
            }
        }
    }
    (0..300).for_each(|turn| world.step(turn % 3, true));
    let length = world.topic.len();
    (0..30).for_each(|turn| world.step(turn % 3, true));
    assert_eq!(world.topic.len(), length, "seed {seed}: results never end");
    let effects = &world.effects;
    let count = |serial| effects.iter().filter(|effect| **effect == serial).count();
    assert!(
        (1..=6).all(|serial| count(serial) <= 1),
        "seed {seed}: {effects:?}"
    );
    assert_eq!(world.ledger.in_force().unwrap().serial, 6, "seed {seed}");
    let mut site = Site::new(SITE, keys[0]);
    for (key, value) in &world.topic {
        site.handle_record(key.as_bytes(), Some(value));
    }
    assert_eq!(
        site.result(Slot::Settings).unwrap().status,
        200,
        "seed {seed}"
    );
    let status = site.result(Slot::Request).unwrap().status;
    assert!(
        status == 500 || (status, count(5)) == (200, 1),
        "seed {seed}: {status}"
    );
}

#[test]
fn each_order_runs_at_most_once_and_the_newest_gets_a_true_result() {
    test_seeds::shifted(0..60).for_each(run);
}
