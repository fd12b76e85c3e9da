//! A site loses its card, its backup returns, or its topic is compacted or replaced.

use std::time::Duration;

use kafka_lite::random::Random;

use super::{SITE, key, keys, request, settings};
use crate::{
    Action, Inbox, Ledger, LocalChanges, LocalState, MissingSettings, Order, OrderResult,
    Readiness, SettingsReport, Slot,
};

type Topic = Vec<(&'static str, Vec<u8>)>;

#[derive(Clone, Default)]
struct Card {
    ledger: Ledger,
    stored_order: Option<Vec<u8>>,
    has_sent: bool,
}

impl Card {
    fn serial(&self) -> Option<u64> {
        self.ledger.in_force().map(|order| order.serial)
    }

    fn local_state(&self) -> LocalState {
        LocalState {
            is_new: !self.has_sent,
            stored_order: self.stored_order.clone(),
            changes: Some(LocalChanges::default()),
        }
    }

    /// Starts, and serves the topic. It refuses only the settings with the serial `refused`.
    fn serve(&mut self, topic: &mut Topic, refused: u64) -> Readiness {
        let now = Duration::ZERO;
        let keys = keys();
        let mut inbox = Inbox::new(SITE, &keys, 1, Duration::from_secs(1));
        for (key, value) in topic.iter() {
            inbox.handle_record(key.as_bytes(), Some(value));
        }
        inbox.set_local_state(self.local_state());
        while let Some(action) = inbox.poll(now, &self.ledger, &[1]) {
            let (order, claim) = match action.clone() {
                Action::Run(order, claim) | Action::Restore(order, claim, _) => (order, claim),
                Action::Publish(slot, result) => {
                    topic.push((slot.result_key(), result.encode()));
                    inbox.handle_published(slot, result);
                    continue;
                }
            };
            let status = if order.serial == refused { 400 } else { 200 };
            let revision = (order.slot == Slot::Settings && status == 200).then_some(1);
            self.ledger = self
                .ledger
                .accept(&keys, order.slot, claim, revision)
                .unwrap();
            self.stored_order.take_if(|_| revision.is_some());
            inbox.set_local_state(self.local_state());
            if matches!(action, Action::Restore(..)) {
                inbox.handle_restored(now, (status, ""));
            } else {
                inbox.handle_response(now, &self.ledger, order.slot, (status, ""));
            }
        }
        self.stored_order = inbox.order_in_force(&self.ledger).map(<[u8]>::to_vec);
        let correction = inbox.poll_correction(&self.ledger);
        topic.extend(correction.map(|result| ("settings.result", result.encode())));
        let readiness = inbox.readiness(&self.ledger);
        self.has_sent |= readiness == Readiness::Ready;
        readiness
    }
}

fn record(order: &Order, signer: u8) -> (&'static str, Vec<u8>) {
    (order.slot.key(), order.sign(&key(signer)))
}

fn compact(topic: &mut Topic) {
    let mut later = std::mem::take(topic);
    while let Some(record) = later.pop() {
        later.retain(|(key, _)| *key != record.0);
        topic.insert(0, record);
    }
}

fn run(seed: u64) {
    let mut random = Random::new(seed);
    let mut topic = Topic::new();
    let mut card = Card::default();
    let mut backup = Card::default();
    let mut in_force = None;
    let mut signer = 1;
    for serial in 1..=16 {
        let mut refused = 0;
        match random.below(9) {
            0 => {
                topic.push(record(&settings(serial), signer));
                in_force = Some(serial);
            }
            1 => {
                topic.push(record(&settings(serial), signer));
                refused = serial;
            }
            2 if seed.is_multiple_of(2) => {
                signer = 2;
                topic.push(record(&request(serial, "GET", "/status"), signer));
            }
            3 if card.serial() == in_force => topic.clear(),
            4 => backup = card.clone(),
            5 if signer == 1 => card = backup.clone(),
            6 => compact(&mut topic),
            _ => card = Card::default(),
        }
        match card.serve(&mut topic, refused) {
            Readiness::Ready => assert_eq!(card.serial(), in_force, "seed {seed}"),
            // Only the order of the records tells a retired key's order from a thief's.
            Readiness::Missing(MissingSettings::Retired) if signer == 2 && !card.has_sent => {}
            other @ (Readiness::Pending | Readiness::Missing(_)) => {
                panic!("seed {seed}: {other:?}")
            }
        }
        let length = topic.len();
        card.serve(&mut topic, 0);
        assert_eq!(topic.len(), length, "seed {seed}: results never end");
    }
}

#[test]
fn a_card_sends_only_under_the_settings_that_were_in_force() {
    test_seeds::shifted(0..60).for_each(run);
}

fn reported(serial: u64, signer: u8, is_changed: bool) -> (&'static str, Vec<u8>) {
    let local = LocalChanges {
        is_changed,
        ..LocalChanges::default()
    };
    let value = settings(serial).sign(&key(signer));
    let mut result = OrderResult::new(serial, 200, "");
    result.in_force = Some(SettingsReport::new(serial, Some(&value), local));
    ("settings.result", result.encode())
}

#[test]
fn a_new_card_acts_only_on_evidence() {
    let order = |serial| record(&settings(serial), 1);
    let spare = record(&request(9, "GET", "/status"), 2);
    let of_0_4 = |serial, status| {
        (
            "settings.result",
            OrderResult::new(serial, status, "").encode(),
        )
    };
    for (mut topic, expected) in [
        (
            vec![order(1), of_0_4(1, 200), order(2), of_0_4(2, 400)],
            Ok(1),
        ),
        (
            vec![order(2), of_0_4(2, 400)],
            Err(MissingSettings::NoOrder),
        ),
        (vec![reported(1, 1, false), spare.clone()], Ok(1)),
        (
            vec![spare, reported(1, 1, false)],
            Err(MissingSettings::Retired),
        ),
        (vec![reported(2, 1, false), reported(1, 1, false)], Ok(2)),
        (vec![reported(1, 3, false)], Err(MissingSettings::NoOrder)),
        (
            vec![reported(1, 1, true)],
            Err(MissingSettings::ChangedLocally),
        ),
        (vec![reported(1, 1, true), order(2)], Ok(2)),
    ] {
        let mut card = Card::default();
        let readiness = card.serve(&mut topic, 0);
        assert_eq!(card.serial(), expected.clone().ok());
        assert_eq!(
            readiness,
            expected.err().map_or(Readiness::Ready, Readiness::Missing)
        );
    }
}

#[test]
fn a_backup_waits_for_a_later_order_that_it_cannot_verify() {
    let missing = Readiness::Missing(MissingSettings::NoOrder);
    for (serial, expected) in [(4, Readiness::Ready), (5, Readiness::Ready), (90, missing)] {
        let mut card = Card::default();
        let mut topic = vec![record(&settings(5), 1)];
        card.serve(&mut topic, 0);
        topic.push(reported(serial, 3, false));
        assert_eq!(card.serve(&mut topic, 0), expected);
        assert_eq!(card.serve(&mut topic, 0), expected, "the evidence stays");
        topic.push(record(&settings(6), 1));
        assert_eq!(card.serve(&mut topic, 0), Readiness::Ready);
        assert_eq!(card.serve(&mut topic, 0), Readiness::Ready);
    }
}

#[test]
fn an_order_in_force_that_waits_for_its_modules_delays_no_newer_one() {
    let mut topic = vec![record(&settings(1), 1)];
    Card::default().serve(&mut topic, 0);
    topic.push(record(&settings(2), 1));
    let (card, now) = (Card::default(), Duration::ZERO);
    let mut inbox = Inbox::new(SITE, &keys(), 1, Duration::from_secs(1));
    for (key, value) in &topic {
        inbox.handle_record(key.as_bytes(), Some(value));
    }
    inbox.set_local_state(card.local_state());
    for now in [now, now + Duration::from_secs(1)] {
        let action = inbox.poll(now, &card.ledger, &[1]);
        assert!(matches!(action, Some(Action::Restore(..))), "{action:?}");
        inbox.postpone_restore(now);
        let action = inbox.poll(now, &card.ledger, &[1]);
        assert!(matches!(action, Some(Action::Run(..))), "{action:?}");
        inbox.postpone_settings(now);
        assert_eq!(inbox.poll(now, &card.ledger, &[1]), None);
        assert_eq!(inbox.readiness(&card.ledger), Readiness::Pending);
    }
}
