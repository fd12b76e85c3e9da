//! Redacts values and stored batches as they are read. Offsets and timestamps stay.

use std::collections::BTreeMap;
use std::error::Error;

use kafka_lite::record_batch::{BatchBuilder, BatchView, DecompressLimits, Record};
use mqtt_mapping::mapping::{Mapping, matches_pattern};
use transform::chain::combined_id;
use transform::{Definition, ModuleHash, Redaction, Redactor};

use crate::site::{MirrorSelector, is_within};

/// The redactions that one reader applies to one topic; usually none.
#[derive(Default)]
pub struct ReadRedaction {
    steps: Vec<Step>,
    exclusion: Option<Box<Exclusion>>,
}

struct Step {
    redactor: Redactor,
    /// A digest of its definition.
    id: u64,
    /// `None` if it applies to every record.
    scope: Option<Scope>,
}

/// The MQTT messages of a filter that the rules now send to a topic.
pub(crate) struct Scope {
    pub(crate) filter: String,
    pub(crate) rules: Mapping,
    pub(crate) topic: String,
}

impl Scope {
    fn includes(&self, mqtt_topic: &str) -> bool {
        mqtt_wire::filter::matches(&self.filter, mqtt_topic)
            && (self.rules.targets(mqtt_topic).iter())
                .any(|target| matches_pattern(&target.topic, &self.topic))
    }
}

/// The stored MQTT messages that the rules now send to a topic which a mirror does not get.
pub(crate) struct Exclusion {
    /// The topic that is read.
    pub(crate) topic: String,
    pub(crate) filters: Vec<String>,
    pub(crate) rules: Mapping,
    /// The name of each mirror, with its patterns of topics.
    pub(crate) mirrors: BTreeMap<String, Vec<String>>,
    pub(crate) is_mirrored: MirrorSelector,
}

impl Exclusion {
    fn includes(&self, mqtt_topic: &str) -> bool {
        let mut filters = self.filters.iter();
        if !filters.any(|filter| mqtt_wire::filter::matches(filter, mqtt_topic)) {
            return false;
        }
        let target = self.rules.kafka_topic_of(mqtt_topic);
        let mut mirrors = self.mirrors.keys();
        !is_within(&self.topic, &target) && mirrors.any(|name| !(self.is_mirrored)(name, &target))
    }

    fn id(&self) -> u64 {
        let parts = (&self.filters, self.rules.text(), &self.mirrors);
        ModuleHash::of(&kafka_lite::serialize::to_postcard(&parts)).prefix()
    }
}

impl ReadRedaction {
    /// It drops these messages, and has no transform yet.
    pub(crate) fn excluding(exclusion: Option<Exclusion>) -> Self {
        Self {
            steps: Vec::new(),
            exclusion: exclusion.map(Box::new),
        }
    }

    /// Adds a transform if it is a `redact` or `keep`.
    pub(crate) fn add(&mut self, transform: &Definition, scope: Option<Scope>) {
        self.steps
            .extend(Redactor::new(transform).map(|redactor| Step {
                redactor,
                id: digest(transform),
                scope,
            }));
    }

    /// Whether it leaves every value as it is.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.steps.is_empty() && self.exclusion.is_none()
    }

    /// Identifies what it does, for caches of its results; `None` if it is empty.
    #[must_use]
    pub fn id(&self) -> Option<u64> {
        let steps = self.steps.iter().map(|step| step.id);
        combined_id(steps.chain(self.exclusion.as_deref().map(Exclusion::id)))
    }

    /// Redacts the value of a record, which has an MQTT topic if it is a message.
    pub fn redact(&mut self, mqtt_topic: Option<&str>, value: &[u8]) -> Redaction {
        if let Some((exclusion, name)) = self.exclusion.as_ref().zip(mqtt_topic)
            && exclusion.includes(name)
        {
            return Redaction::Dropped;
        }
        let mut replacement: Option<Vec<u8>> = None;
        for step in &mut self.steps {
            let includes = |scope: &Scope| mqtt_topic.is_some_and(|name| scope.includes(name));
            if !step.scope.as_ref().is_none_or(includes) {
                continue;
            }
            let current = replacement.as_deref().unwrap_or(value);
            match step.redactor.redact(current) {
                Redaction::Unchanged => {}
                Redaction::Replaced(value) => replacement = Some(value),
                skipped @ (Redaction::Dropped | Redaction::Rejected) => return skipped,
            }
        }
        replacement.map_or(Redaction::Unchanged, Redaction::Replaced)
    }

    /// Redacts whole batches; `None` if that changes nothing. Records whose values are dropped or
    /// rejected are left out, as by compaction, and the latter are added to `rejected_offsets`.
    ///
    /// # Errors
    /// A batch cannot be read.
    pub fn redact_batches(
        &mut self,
        batches: &[u8],
        limits: &DecompressLimits,
        rejected_offsets: &mut Vec<i64>,
    ) -> Result<Option<Vec<u8>>, Box<dyn Error>> {
        let mut output: Option<Vec<u8>> = None;
        let mut rest = batches;
        while let Some((batch, after)) = BatchView::split_first(rest)? {
            if let Some(redacted) = self.redact_batch(&batch, limits, rejected_offsets)? {
                let (earlier, _) = batches.split_at(batches.len() - rest.len());
                output
                    .get_or_insert_with(|| earlier.to_vec())
                    .extend(redacted);
            } else if let Some(output) = &mut output {
                output.extend(batch.bytes());
            }
            rest = after;
        }
        Ok(output)
    }

    fn redact_batch(
        &mut self,
        batch: &BatchView<'_>,
        limits: &DecompressLimits,
        rejected_offsets: &mut Vec<i64>,
    ) -> Result<Option<Vec<u8>>, Box<dyn Error>> {
        // A damaged batch keeps its wrong checksum, so its reader stops there and reports it.
        if batch.header().is_control() || batch.check_crc().is_err() {
            return Ok(None);
        }
        let mut builder = BatchBuilder::rewrite(batch.header())?;
        let mut is_changed = false;
        let mut scratch = Vec::new();
        for record in batch.records(limits, &mut scratch)? {
            let record = record?;
            let redaction = self.redact(mqtt_topic_of(&record), record.value.unwrap_or_default());
            is_changed |= redaction != Redaction::Unchanged;
            match redaction {
                Redaction::Unchanged => builder.append_copy(&record)?,
                Redaction::Replaced(value) => builder.append_copy(&Record {
                    value: Some(&value),
                    ..record
                })?,
                Redaction::Dropped => {}
                Redaction::Rejected => rejected_offsets.push(record.offset),
            }
        }
        if !is_changed {
            return Ok(None);
        }
        Ok(Some(builder.finish()?))
    }
}

/// Changes with anything that decides what a built-in makes of a value.
pub(crate) fn digest(transform: &Definition) -> u64 {
    ModuleHash::of(&kafka_lite::serialize::to_postcard(transform)).prefix()
}

fn mqtt_topic_of<'a>(record: &Record<'a>) -> Option<&'a str> {
    let mut headers = record.headers;
    let header = headers.find(|header| header.key == mqtt_mapping::record::TOPIC)?;
    str::from_utf8(header.value?).ok()
}
