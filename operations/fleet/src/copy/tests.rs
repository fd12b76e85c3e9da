//! The seal, and cards that follow each other at one site.

use std::time::Duration;

use kafka_lite::random::Random;

use super::{
    Card, Checkpoint, Contents, Entries, Header, Keeper, Origin, Pending, Redaction, Restore, Step,
    Stored, Unrestored, WriteDelay,
};
use crate::limits::COPY_BYTES_MAX;
use crate::renewal::Secret;

const SITE: &str = "plant-7";

fn secret(digit: &str) -> Secret {
    Secret::parse(&digit.repeat(64)).unwrap()
}

fn key(name: &str) -> (String, String) {
    ("space".to_owned(), name.to_owned())
}

fn redaction(name: &str, origin: Origin) -> Redaction {
    Redaction::new(name, &name, origin)
}

/// A card and its running broker. A text of settings is the name of its redaction, or empty.
#[derive(Clone)]
struct Gateway {
    card: Card,
    secret: &'static str,
    refuses_settings: bool,
}

impl Gateway {
    fn new() -> Self {
        let mut card = Card::default();
        card.contents.access = Some(Entries::new());
        Self {
            card,
            secret: "1",
            refuses_settings: false,
        }
    }

    fn apply(&mut self, text: &str) {
        let mut settings = self.card.contents.settings.clone();
        settings.insert(key(&format!("{:04}", settings.len())), text.into());
        self.put_in_force(settings);
        self.card.pending = None;
    }

    fn put_in_force(&mut self, settings: Entries) {
        let last = settings.last_key_value();
        self.card.applied = last.map(|(key, _)| key.clone());
        let text = last.map(|(_, text)| String::from_utf8(text.clone()).unwrap());
        let text = text.filter(|text| !text.is_empty());
        let redactions = text.map(|text| redaction(&text, Origin::Site));
        self.card.contents.redactions = Vec::from_iter(redactions);
        self.card.contents.settings = settings;
    }

    fn users(&mut self) -> &mut Entries {
        self.card.contents.access.get_or_insert_default()
    }

    /// Returns why it refuses the settings.
    fn restore(&mut self, restore: Restore, stored: &Stored) -> Option<&'static str> {
        let is_refused = restore.takes_settings && self.refuses_settings;
        if let Stored::Readable(_, copy) = stored {
            if restore.takes_settings && !is_refused {
                self.put_in_force(copy.settings.clone());
            }
            if restore.merge.is_some() {
                self.card.contents.access.clone_from(&copy.access);
            }
        }
        self.card.checkpoint = Some(restore.checkpoint);
        self.card.pending = Some(match is_refused {
            true => Pending::Settings,
            false => Pending::Redactions,
        });
        is_refused.then_some("a file is missing")
    }

    /// Reads the topic and takes all steps. Returns the last one.
    fn serve(&mut self, keeper: &mut Keeper, topic: &mut Option<Vec<u8>>) -> Step {
        let secret = secret(self.secret);
        let stored = keeper.check(Stored::open(topic.as_deref(), SITE, Some(&secret)));
        let mut refusal = None;
        for _ in 0..4 {
            let step = keeper.poll(&self.card, &stored, refusal);
            match step {
                Step::Restore(restore) => refusal = self.restore(restore, &stored),
                Step::Finish => self.card.pending = None,
                Step::Write(checkpoint) => {
                    self.card.checkpoint = Checkpoint::decode(&checkpoint.encode());
                    let contents = &self.card.contents;
                    *topic = contents.seal(checkpoint.counter, SITE, &secret, [7; 12]);
                    return step;
                }
                Step::Wait { .. } | Step::Idle => return step,
            }
        }
        panic!("the steps do not end");
    }

    fn start(&mut self, topic: &mut Option<Vec<u8>>) -> Step {
        self.serve(&mut Keeper::default(), topic)
    }

    /// What release 0.8.0 would forward from this card.
    fn marker(&self) -> Vec<u8> {
        self.card.checkpoint.unwrap().rollback_marker()
    }

    fn start_after_rollback(&mut self, topic: &mut Option<Vec<u8>>, marker: &[u8]) -> Step {
        let mut keeper = Keeper::default();
        keeper.handle_rollback_marker(Some(marker));
        self.serve(&mut keeper, topic)
    }
}

/// A site whose copy has these settings and one user.
fn site_with(text: &str) -> (Gateway, Option<Vec<u8>>) {
    let (mut gateway, mut topic) = (Gateway::new(), None);
    gateway.apply(text);
    gateway.users().insert(key("pump"), b"hash".to_vec());
    assert!(matches!(gateway.start(&mut topic), Step::Write(_)));
    (gateway, topic)
}

fn holds(cause: Unrestored) -> Step {
    Step::Wait {
        cause,
        holds_records: true,
    }
}

#[test]
fn only_the_same_secret_and_site_open_an_unaltered_copy() {
    let (gateway, topic) = site_with("private");
    let value = topic.unwrap();
    let open = |value: &[u8], site, digit| Stored::open(Some(value), site, Some(&secret(digit)));
    let expected = Stored::Readable(1, gateway.card.contents);
    assert_eq!(open(&value, SITE, "1"), expected);
    assert!(!value.windows(4).any(|bytes| bytes == b"pump"));
    let (counter, origin) = (1, Origin::Site);
    let unreadable = Stored::Unreadable(Some(Header { counter, origin }));
    assert_eq!(open(&value, SITE, "2"), unreadable);
    assert_eq!(open(&value, "plant-8", "1"), unreadable);
    for index in 0..value.len() {
        let mut altered = value.clone();
        altered[index] ^= 1;
        for bytes in [&altered[..], &value[..index]] {
            assert!(matches!(open(bytes, SITE, "1"), Stored::Unreadable(_)));
        }
    }
}

#[test]
fn users_that_do_not_fit_are_left_out_and_the_settings_stay() {
    let (mut gateway, mut topic) = site_with("private");
    let mut random = Random::new(1);
    let noise = (0..COPY_BYTES_MAX).map(|_| u8::try_from(random.below(256)).unwrap());
    gateway.users().insert(key("many"), noise.collect());
    assert!(matches!(gateway.start(&mut topic), Step::Write(_)));
    let expected = Contents {
        access: None,
        ..gateway.card.contents.clone()
    };
    let stored = Stored::open(topic.as_deref(), SITE, Some(&secret("1")));
    assert_eq!(stored, Stored::Readable(2, expected));
    assert_eq!(gateway.start(&mut topic), Step::Idle);
}

#[test]
fn a_site_with_nothing_to_copy_and_a_spare_that_only_boots_write_nothing() {
    assert_eq!(Gateway::new().start(&mut None), Step::Idle);
    let (first, mut topic) = site_with("private");
    let mut spare = Gateway::new();
    spare.card.contents.bundle_serial = 9;
    assert_eq!(spare.start(&mut topic), Step::Idle);
    assert_eq!(spare.card.contents.digests(), first.card.contents.digests());
}

#[test]
fn a_change_is_uncopied_until_the_next_write() {
    assert!(!Gateway::new().card.has_uncopied_changes());
    let (mut gateway, mut topic) = site_with("private");
    gateway.apply("stricter");
    assert!(gateway.card.has_uncopied_changes());
    gateway.start(&mut topic);
    assert!(!gateway.card.has_uncopied_changes());
}

#[test]
fn a_card_that_cannot_restore_holds_its_records_only_if_the_site_had_a_redaction() {
    for (text, holds_records) in [("private", true), ("", false)] {
        let (_, mut topic) = site_with(text);
        let mut new = Gateway::new();
        new.refuses_settings = true;
        let cause = Unrestored::Refused("a file is missing".to_owned());
        let waits = Step::Wait {
            cause,
            holds_records,
        };
        assert_eq!(new.start(&mut topic), waits);
        // A user that is deleted during the wait does not return with the settings.
        assert!(new.users().remove(&key("pump")).is_some());
        new.refuses_settings = false;
        assert!(matches!(new.start(&mut topic), Step::Write(_)));
        assert!(new.card.applied.is_some() && new.users().is_empty());

        let mut after_theft = Gateway::new();
        after_theft.secret = "2";
        let expected = match holds_records {
            true => holds(Unrestored::Unreadable),
            false => Step::Idle,
        };
        for _ in 0..2 {
            assert_eq!(after_theft.start(&mut topic), expected);
        }
        after_theft.apply("");
        assert!(matches!(after_theft.start(&mut topic), Step::Write(_)));
        assert!(after_theft.users().is_empty());
    }
}

#[test]
fn after_a_theft_a_redaction_of_the_bundle_or_of_an_order_causes_no_hold() {
    for (origin, takes_orders, is_held) in [
        (Origin::Bundle, false, false),
        (Origin::Order, true, false),
        (Origin::Order, false, true),
        (Origin::Site, true, true),
    ] {
        let (mut stolen, mut topic) = site_with("private");
        stolen.card.contents.redactions = vec![redaction("other", origin)];
        stolen.start(&mut topic);
        let mut new = Gateway::new();
        (new.secret, new.card.takes_orders) = ("2", takes_orders);
        let step = new.start(&mut topic);
        assert_eq!(step == holds(Unrestored::Unreadable), is_held, "{origin:?}");
    }
}

#[test]
fn after_a_theft_only_a_backup_from_before_the_last_copy_holds_its_records() {
    let (mut older, mut topic) = site_with("private");
    let mut latest = older.clone();
    latest.apply("stricter");
    latest.start(&mut topic);
    (older.secret, latest.secret) = ("2", "2");
    assert_eq!(older.start(&mut topic), holds(Unrestored::Unreadable));
    assert!(matches!(latest.start(&mut topic), Step::Write(_)));
}

#[test]
fn settings_that_were_applied_before_the_first_contact_stay_and_must_have_the_redaction() {
    for (text, is_held) in [("private", false), ("other", true), ("", true)] {
        let (_, mut topic) = site_with("private");
        let mut new = Gateway::new();
        new.apply("first");
        new.apply(text);
        let own = new.card.contents.settings.clone();
        let step = new.start(&mut topic);
        let missing = Unrestored::Redaction("private".to_owned());
        assert_eq!(step == holds(missing), is_held, "{text}");
        assert_eq!((new.users().len(), &new.card.contents.settings), (1, &own));
    }
}

#[test]
fn only_a_newer_bundle_may_lack_a_redaction_of_the_previous_one() {
    for (serial, is_held) in [(4, true), (5, true), (6, false)] {
        let (mut old, mut topic) = site_with("");
        old.card.contents.redactions = vec![redaction("private", Origin::Bundle)];
        old.card.contents.bundle_serial = 5;
        old.start(&mut topic);
        let mut new = Gateway::new();
        new.card.contents.bundle_serial = serial;
        let step = new.start(&mut topic);
        assert_eq!(matches!(step, Step::Wait { .. }), is_held, "{serial}");
    }
}

#[test]
fn a_running_gateway_takes_nothing_from_the_topic_and_repairs_it() {
    let (mut live, mut topic) = site_with("private");
    let mut keeper = Keeper::default();
    assert_eq!(live.serve(&mut keeper, &mut topic), Step::Idle);
    let (own, mut spare) = (live.card.contents.clone(), Gateway::new());
    spare.start(&mut topic);
    spare.apply("");
    spare.start(&mut topic);
    assert_eq!(live.serve(&mut keeper, &mut topic), Step::Idle);
    let forged = [[1].as_slice(), &[0xff; 40]].concat();
    for mut topic in [None, Some(Vec::new()), Some(forged)] {
        assert!(matches!(
            live.serve(&mut keeper, &mut topic),
            Step::Write(_)
        ));
        assert_eq!(live.serve(&mut keeper, &mut topic), Step::Idle);
        let mut new = Gateway::new();
        new.start(&mut topic);
        assert_eq!((&live.card.contents, &new.card.contents), (&own, &own));
    }
}

#[test]
fn each_card_or_backup_continues_with_what_the_centre_has_last_stored() {
    for seed in test_seeds::shifted(0..200) {
        let mut random = Random::new(seed);
        let (mut gateway, mut topic) = site_with("first");
        let mut keeper = Keeper::default();
        let mut backups = vec![Gateway::new()];
        let mut saved = gateway.card.contents.clone();
        for number in 0..30 {
            let user = key(&random.below(3).to_string());
            match random.below(7) {
                0 => gateway.apply(&format!("redaction {number}")),
                1 => drop(gateway.users().insert(user, vec![number])),
                2 => drop(gateway.users().remove(&user)),
                3 => {
                    // The power fails between the checkpoint and the write, or just after that.
                    let mut unsent = topic.clone();
                    gateway.serve(&mut keeper, &mut unsent);
                    if random.below(2) == 0 {
                        (topic, saved) = (unsent, gateway.card.contents.clone());
                    }
                    keeper = Keeper::default();
                }
                4 | 5 => {
                    let own = gateway.card.contents.clone();
                    gateway.serve(&mut keeper, &mut topic);
                    assert_eq!(gateway.card.contents, own, "seed {seed}");
                    saved = own;
                    backups.push(gateway.clone());
                }
                _ => {
                    let index = usize::try_from(random.below(backups.len() as u64)).unwrap();
                    (gateway, keeper) = (backups[index].clone(), Keeper::default());
                    let step = gateway.serve(&mut keeper, &mut topic);
                    assert_eq!(step, Step::Idle, "seed {seed}");
                    assert_eq!(gateway.card.contents, saved, "seed {seed}");
                }
            }
        }
    }
}

#[test]
fn after_a_rollback_no_login_returns_and_a_redaction_holds_the_records() {
    for (text, expected) in [("private", holds(Unrestored::Outdated)), ("", Step::Idle)] {
        let (old, mut topic) = site_with(text);
        let (mut new, marker) = (Gateway::new(), old.marker());
        for _ in 0..2 {
            assert_eq!(new.start_after_rollback(&mut topic, &marker), expected);
            assert!(new.users().is_empty() && new.card.applied.is_none());
        }
        new.apply("stricter");
        new.start_after_rollback(&mut topic, &marker);
        let mut next = Gateway::new();
        assert_eq!(next.start_after_rollback(&mut topic, &marker), Step::Idle);
        assert_eq!(next.card.contents, new.card.contents);
    }
}

#[test]
fn a_second_upgrade_writes_one_copy_that_a_new_card_restores() {
    let (mut gateway, mut topic) = site_with("private");
    let marker = gateway.marker();
    let step = gateway.start_after_rollback(&mut topic, &marker);
    assert!(matches!(step, Step::Write(_)));
    assert_eq!(
        gateway.start_after_rollback(&mut topic, &marker),
        Step::Idle
    );
    let mut new = Gateway::new();
    assert_eq!(new.start_after_rollback(&mut topic, &marker), Step::Idle);
    assert_eq!(new.card.contents, gateway.card.contents);
}

#[test]
fn the_first_copy_of_a_fresh_start_outranks_an_earlier_rollback() {
    let (marker, mut topic) = (site_with("").0.marker(), None);
    let (mut fresh, mut new) = (Gateway::new(), Gateway::new());
    fresh.users().insert(key("boiler"), b"hash".to_vec());
    fresh.start_after_rollback(&mut topic, &marker);
    new.start_after_rollback(&mut topic, &marker);
    assert_eq!(new.card.contents, fresh.card.contents);
}

#[test]
fn a_write_follows_the_last_change_but_is_not_postponed_for_ever() {
    let seconds = Duration::from_secs;
    let mut delay = WriteDelay::new(seconds(100));
    delay.handle_change(seconds(103));
    assert_eq!(delay.remaining(seconds(104)), seconds(4));
    delay.handle_change(seconds(159));
    assert_eq!(delay.remaining(seconds(159)), seconds(1));
    assert_eq!(delay.remaining(seconds(161)), Duration::ZERO);
}
