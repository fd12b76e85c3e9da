//! The gateway's schema registry and the centre's, whose ids conflict with it.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::record_batch::BatchView;
use mirror::translation::{SchemaOutput, Wanted};
use mirror_state::schemas::Mapping;

use super::{Event, TOPIC, World};

/// A schema is its local id.
#[derive(Default)]
pub(crate) struct Registries {
    /// Whether keys name schemas.
    pub(crate) is_used: bool,
    /// The gateway's ids, from 1 on as after an import.
    pub(crate) local: BTreeSet<i32>,
    /// The schema of each id at the centre, from 1 on. It never forgets one.
    central: Vec<i32>,
    /// What its subject has now.
    subject: BTreeMap<i32, i32>,
    /// Per thousand requests, after how many an operator deletes the subject permanently, so that a
    /// schema gets another id when it is registered again.
    pub(crate) deletions: u64,
    /// A schema that the centre refuses.
    pub(crate) refused: Option<i32>,
    pub(crate) requests: u64,
}

/// Keys with this id are binary data that only looks as if it had a schema.
const FOREIGN_ID: i32 = 1 << 20;

pub(super) enum Step {
    Listed(BTreeSet<i32>),
    Loaded(Wanted, Vec<u8>),
    Registered(Wanted, Result<i32, String>),
    Kept(Wanted, mirror_state::progress::StateRecord),
}

impl World {
    /// A key that names a schema, sometimes one that is registered just now.
    pub(super) fn key_with_schema(&mut self, number: &[u8]) -> Vec<u8> {
        let count = i32::try_from(self.registries.local.len()).expect("few");
        let id = match self.random.below(100) {
            0..10 => FOREIGN_ID,
            draw if draw < 12 || count == 0 => count + 1,
            _ => {
                count
                    - i32::try_from(self.random.below(3))
                        .expect("small")
                        .min(count - 1)
            }
        };
        self.registries
            .local
            .extend(Some(id).filter(|id| *id != FOREIGN_ID));
        [&[0], &id.to_be_bytes()[..], number].concat()
    }

    pub(super) fn carry_out_schemas(&mut self) {
        while let Some(output) = self.mirror.poll_schema_output() {
            let step = match output {
                SchemaOutput::ListLocal => Step::Listed(self.registries.local.clone()),
                SchemaOutput::Load(wanted, key) => Step::Loaded(wanted, key),
                SchemaOutput::Register(wanted) => {
                    let result = self.register(wanted.id.1);
                    Step::Registered(wanted, result)
                }
                SchemaOutput::Keep(wanted, record) => Step::Kept(wanted, record),
            };
            // The state's leader may be another node, and slower than the lane's own writes.
            let delay = self.random.between(0, 4 * self.weather.latency_ms);
            self.later(
                delay,
                Event::Schema {
                    life: self.life,
                    step,
                },
            );
        }
    }

    fn register(&mut self, schema: i32) -> Result<i32, String> {
        let registries = &mut self.registries;
        registries.requests += 1;
        if registries.refused == Some(schema) {
            return Err("HTTP 409 incompatible".to_owned());
        }
        if !registries.subject.contains_key(&schema) {
            // Other sites take ids too.
            registries.central.extend([0, schema]);
            registries.subject.insert(
                schema,
                i32::try_from(registries.central.len()).expect("few"),
            );
        }
        let id = registries.subject[&schema];
        if self.random.below(1000) < registries.deletions {
            registries.subject.clear();
        }
        // The response may be lost.
        (self.link_down_until <= self.now_ms)
            .then_some(id)
            .ok_or_else(|| "no route".to_owned())
    }

    /// A step of a process that has crashed is lost, except that its write may still be stored.
    pub(super) fn handle_schema_step(&mut self, is_current: bool, step: Step) {
        let now = self.now();
        match step {
            Step::Kept(wanted, (key, value)) if is_current || self.random.below(2) == 0 => {
                let first =
                    Mapping::first(self.journal.get(&key).map(Vec::as_slice), &value).to_vec();
                self.journal.insert(key, first.clone());
                if is_current {
                    self.mirror.handle_mapping(&now, wanted, Some(&first));
                }
            }
            Step::Listed(ids) if is_current => self.mirror.handle_local_ids(&now, Ok(ids)),
            Step::Loaded(wanted, key) if is_current => {
                let value = self.journal.get(&key).cloned().unwrap_or_default();
                self.mirror.handle_mapping(&now, wanted, Some(&value));
            }
            Step::Registered(wanted, result) if is_current => {
                self.mirror.handle_registered(&now, wanted, result)
            }
            Step::Listed(_) | Step::Loaded(..) | Step::Registered(..) | Step::Kept(..) => {}
        }
    }

    /// Each key at the centre names its own schema there, by one id for each schema: compaction at
    /// the centre compares keys as bytes.
    pub(crate) fn judge_schemas(&self) {
        let id_of = |key: &[u8]| i32::from_be_bytes(key[1..5].try_into().expect("an id"));
        let mut originals = BTreeMap::new();
        for (partition, source) in &self.sources {
            for (_, _, bytes) in &source.stored.batches {
                let (view, mut scratch) = (BatchView::new(bytes).expect("a batch"), Vec::new());
                for record in view
                    .records(&Default::default(), &mut scratch)
                    .expect("records")
                {
                    let record = record.expect("a record");
                    originals.insert(
                        (*partition, record.offset),
                        record.key.expect("a key").to_vec(),
                    );
                }
            }
        }
        let mut used = BTreeMap::new();
        for seen in self.centre.seen(TOPIC) {
            let original = &originals[&(seen.partition, seen.offset)];
            let (local, remote) = (id_of(original), id_of(&seen.key));
            let named = self
                .registries
                .central
                .get(usize::try_from(remote - 1).expect("an id"));
            assert_eq!(
                named.copied().unwrap_or(remote),
                local,
                "offset {}: wrong schema",
                seen.offset
            );
            assert_eq!(seen.key[5..], original[5..]);
            assert_eq!(
                *used.entry(local).or_insert(remote),
                remote,
                "schema {local} has two ids"
            );
        }
    }
}
