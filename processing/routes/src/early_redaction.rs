//! Redacts the [early records](crate::early) in stored batches. Offsets and timestamps stay.

use std::error::Error;

use kafka_lite::record_batch::{BatchBuilder, BatchView, DecompressLimits, Record};
use mqtt_mapping::mapping::{Mapping, matches_pattern};
use transform::{Redaction, Redactor};

use crate::check::Routes;

/// The redactions that some records of one topic have missed.
pub struct EarlyRedaction<'a> {
    rules: &'a Mapping,
    steps: Vec<Step<'a>>,
    /// The offsets of the records that a redaction has refused, whose values were emptied.
    pub emptied_offsets: Vec<i64>,
}

struct Step<'a> {
    /// The input topic of the redaction.
    input: &'a str,
    /// With one, it applies only to the MQTT messages that the rules now send to `input`.
    filter: Option<&'a str>,
    redactor: Redactor,
}

impl Routes {
    /// What must run on the batches of a topic before they are passed on; usually nothing.
    #[must_use]
    pub fn early_redaction(&self, topic: &str) -> Option<EarlyRedaction<'_>> {
        let mut steps = Vec::new();
        let all = self.baseline.early_records.iter();
        for early in all.filter(|early| early.topic == topic && !early.is_held) {
            for transform in early.missed(&self.site) {
                // A rule's template may also make this topic, whose transforms were not missed.
                if early.filter.is_some() && transform.input_topic == topic {
                    continue;
                }
                steps.extend(Redactor::new(transform).map(|redactor| Step {
                    input: &transform.input_topic,
                    filter: early.filter.as_deref(),
                    redactor,
                }));
            }
        }
        (!steps.is_empty()).then(|| EarlyRedaction {
            rules: &self.site.settings.rules,
            steps,
            emptied_offsets: Vec::new(),
        })
    }
}

impl Step<'_> {
    fn applies_to(&self, record: &Record<'_>, rules: &Mapping) -> bool {
        let Some(filter) = self.filter else {
            return true;
        };
        let mut headers = record.headers;
        let header = headers.find(|header| header.key == mqtt_mapping::record::TOPIC);
        let Some(name) = header.and_then(|header| str::from_utf8(header.value?).ok()) else {
            return false;
        };
        mqtt_wire::filter::matches(filter, name)
            && (rules.targets(name).iter()).any(|target| matches_pattern(&target.topic, self.input))
    }
}

impl EarlyRedaction<'_> {
    /// Whole batches with their early records redacted; `None` if they have none.
    ///
    /// # Errors
    /// A batch cannot be read.
    pub fn redact(
        &mut self,
        batches: &[u8],
        limits: &DecompressLimits,
    ) -> Result<Option<Vec<u8>>, Box<dyn Error>> {
        let mut output: Option<Vec<u8>> = None;
        let mut rest = batches;
        while let Some((batch, after)) = BatchView::split_first(rest)? {
            if let Some(redacted) = self.redact_batch(&batch, limits)? {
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
    ) -> Result<Option<Vec<u8>>, Box<dyn Error>> {
        if batch.header().is_control() {
            return Ok(None);
        }
        // A new checksum must not hide damage.
        batch.check_crc()?;
        let mut builder = BatchBuilder::rewrite(batch.header())?;
        let mut is_changed = false;
        let mut scratch = Vec::new();
        for record in batch.records(limits, &mut scratch)? {
            let record = record?;
            let replacement = self.redact_value(&record);
            is_changed |= replacement.is_some();
            let value = replacement.as_deref().or(record.value);
            builder.append_copy(&Record { value, ..record })?;
        }
        if !is_changed {
            return Ok(None);
        }
        Ok(Some(builder.finish()?))
    }

    fn redact_value(&mut self, record: &Record<'_>) -> Option<Vec<u8>> {
        let mut replacement: Option<Vec<u8>> = None;
        for step in &mut self.steps {
            if !step.applies_to(record, self.rules) {
                continue;
            }
            match step
                .redactor
                .redact(replacement.as_deref().or(record.value)?)
            {
                Redaction::Unchanged => {}
                Redaction::Replaced(value) => replacement = Some(value),
                Redaction::Refused => {
                    self.emptied_offsets.push(record.offset);
                    return Some(Vec::new());
                }
            }
        }
        replacement
    }
}
