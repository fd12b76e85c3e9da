//! The invariants of MQTT, checked against the committed logs.

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};

use mqtt::session::{Intent, SessionKey};
use serde::{Deserialize, Serialize};

use super::{Mqtt, SESSIONS, TOPICS};
use crate::cluster::scenario::DATA_PARTITIONS;
use crate::cluster::world::World;

/// A message as its client sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Reading {
    pub(super) client: usize,
    pub(super) number: u32,
    pub(super) is_exact: bool,
}

impl Reading {
    /// Whether the leader rejects it, as for its schema.
    pub(super) fn is_invalid(self) -> bool {
        self.number % 13 == 12
    }
}

/// The value of a record. Its key is the delivery id.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Value {
    /// `index` counts the valid messages that the connection has taken before it.
    Message {
        reading: Reading,
        connection: u64,
        index: u32,
    },
    /// `term` is that of the home that has published it.
    Will { connection: u64, term: u32 },
}

#[derive(Default)]
pub(super) struct History {
    /// Committed records that are checked, by partition.
    checked: [usize; DATA_PARTITIONS],
    intents: BTreeSet<[u8; 16]>,
    stored: BTreeSet<Reading>,
    next_indexes: BTreeMap<u64, u32>,
    last_exact: BTreeMap<usize, u32>,
    wills: BTreeSet<(u64, u32)>,
    /// For each term, an id from the moment when its home admitted clients.
    pub(super) homes: BTreeMap<u32, u64>,
}

impl History {
    /// Checks the records that were committed since the last call.
    pub(super) fn of(world: &World) -> RefMut<'_, Self> {
        let mut history = Mqtt::of(world).history.borrow_mut();
        for partition in TOPICS.into_iter().chain([SESSIONS]) {
            let committed = &world.models[partition].borrow().committed;
            let start = std::mem::replace(&mut history.checked[partition], committed.len());
            for record in &committed[start..] {
                let (Some(key), Some(value)) = &record.batch.records[record.index_in_batch] else {
                    continue;
                };
                if partition != SESSIONS {
                    history.handle_committed(postcard::from_bytes(value).unwrap());
                } else if let Ok(SessionKey::Intent(..)) = SessionKey::decode(key) {
                    history
                        .intents
                        .insert(Intent::decode(value).unwrap().delivery);
                }
            }
        }
        history
    }

    fn handle_committed(&mut self, value: Value) {
        match value {
            Value::Message {
                reading,
                connection,
                index,
            } => {
                let is_new = self.stored.insert(reading);
                assert!(
                    is_new || !reading.is_exact,
                    "[duplicate] {value:?} is stored twice"
                );
                let expected = self.next_indexes.insert(connection, index + 1).unwrap_or(0);
                assert!(
                    index == expected,
                    "[order] {value:?} is in the place of {expected}"
                );
                if reading.is_exact {
                    let last = self.last_exact.insert(reading.client, reading.number);
                    assert!(
                        last < Some(reading.number),
                        "[order] {value:?} follows {last:?}"
                    );
                }
            }
            // The next home publishes it again if its tombstone was not committed.
            Value::Will { connection, term } => {
                assert!(
                    self.wills.insert((connection, term)),
                    "[duplicate] {value:?}"
                );
            }
        }
    }

    /// A leader appends a QoS 2 message.
    pub(super) fn check_intent(&self, reading: Reading, delivery: [u8; 16]) {
        assert!(
            self.intents.contains(&delivery),
            "[intent] {reading:?} is appended before its intent is committed"
        );
    }

    /// A client has got PUBACK or PUBREC.
    pub(super) fn check_acknowledged(&self, reading: Reading, is_success: bool) {
        let is_stored = self.stored.contains(&reading);
        assert!(
            is_stored || !is_success,
            "[lost message] {reading:?} is acknowledged"
        );
        assert!(
            is_success || reading.is_invalid(),
            "[refusal] {reading:?} is valid"
        );
    }

    /// The home of `term` appends a will. Ids rise, so `delivery` tells when it decided to.
    pub(super) fn check_will(&self, term: u32, delivery: [u8; 16]) {
        for (later, id) in self.homes.range(term + 1..) {
            let is_earlier = u128::from_be_bytes(delivery) < u128::from(*id);
            assert!(
                is_earlier,
                "[deposed will] term {term} publishes during term {later}"
            );
        }
    }

    pub(super) fn has_will(&self, connection: u64) -> bool {
        self.wills.iter().any(|(known, _)| *known == connection)
    }
}
