//! Which redactions a mirror, a bridge or a transform applies as it reads a topic.
//!
//! `redact` and `keep` leave their own output as it is. So no offset is stored: they run on every
//! record of a topic that may hold originals.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::catalog::is_internal;
use mqtt_mapping::mapping::matches_pattern;
use transform::{Builtin, Definition, Place};

use crate::check::Routes;
use crate::protection::{Protection, Redacted};
use crate::read_redaction::{Exclusion, ReadRedaction, Scope};
use crate::site::{Destination, Site, is_within};

impl Protection {
    /// Whether a destination removes what is redacted as it reads, so that nothing is held back.
    pub(crate) fn is_applied(&self, site: &Site, destination: &Destination) -> bool {
        let is_applicable = match self.redacted {
            Redacted::Field(_) => true,
            // Elsewhere, `keep` often only selects the fields for one reader.
            Redacted::AllExcept(_) => {
                (self.redactions(site).iter()).any(|redaction| redaction.on == Place::Ingest)
            }
            Redacted::Unknown | Redacted::InKey(_) => false,
        };
        is_applicable
            && self.is_converted == Some(false)
            && matches!(destination, Destination::Mirror(_) | Destination::Bridge(_))
    }
}

impl Routes {
    /// What must run on the stored records of a topic before a destination gets them, or its own
    /// transforms do. Without a destination, the reader is a transform between topics.
    #[must_use]
    pub fn read_redaction(&self, destination: Option<&Destination>, topic: &str) -> ReadRedaction {
        let mut redaction = ReadRedaction::excluding(self.exclusion(destination, topic));
        if destination.is_none_or(|destination| !self.site.allows(destination, topic)) {
            self.add_early(&mut redaction, topic);
        }
        if let Some(destination) = destination {
            self.add_protections(&mut redaction, &self.applied(destination, topic));
        }
        redaction
    }

    /// What must run on the retained message of an MQTT topic before a bridge gets it. That message
    /// can be older than a redaction on ingest, and outlasts its Kafka topic.
    #[must_use]
    pub fn retained_redaction(&self, destination: &Destination, mqtt_topic: &str) -> ReadRedaction {
        let (site, mut applied) = (&self.site, Vec::new());
        for target in site.settings.rules.targets(mqtt_topic) {
            applied.extend(self.baseline.protections.iter().filter(|protection| {
                // The target is a pattern if it depends on the publisher.
                let topic = match matches_pattern(&target.topic, &protection.topic) {
                    true => &protection.topic,
                    false => &target.topic,
                };
                is_within(topic, &protection.topic)
                    && !site.allows(destination, topic)
                    && protection.is_applied(site, destination)
            }));
        }
        let mut redaction = ReadRedaction::default();
        self.add_protections(&mut redaction, &applied);
        redaction
    }

    /// The protections of a topic that a destination applies. It leaves those to its own transforms
    /// that they cover, because an earlier one of them may need the field.
    pub(crate) fn applied(&self, destination: &Destination, topic: &str) -> Vec<&Protection> {
        let site = &self.site;
        if is_internal(topic) || site.allows(destination, topic) {
            return Vec::new();
        }
        let mut own = site.chain(destination, topic).unwrap_or_default();
        own.retain(|member| member.input_topic == topic || member.reads_all_topics());
        Vec::from_iter(self.baseline.protections.iter().filter(|protection| {
            protection.has_stored_originals()
                && is_within(topic, &protection.topic)
                && protection.is_applied(site, destination)
                && !protection.redacted.is_removed_by(&own)
        }))
    }

    /// Whether a redaction of the present settings removes something as a destination reads.
    pub(crate) fn is_removed_on_read(
        &self,
        destination: &Destination,
        topic: &str,
        redacted: &Redacted,
    ) -> bool {
        *redacted != Redacted::Unknown
            && redacted.is_removed_by(&self.redactions_of(&self.applied(destination, topic)))
    }

    fn redactions_of(&self, protections: &[&Protection]) -> Vec<&Definition> {
        let mut all = Vec::new();
        for protection in protections {
            for redaction in protection.redactions(&self.site) {
                if !all.contains(&redaction) {
                    all.push(redaction);
                }
            }
        }
        all
    }

    fn add_protections(&self, redaction: &mut ReadRedaction, protections: &[&Protection]) {
        let present = self.redactions_of(protections);
        let is_generated = protections.iter().any(|it| self.is_generated(&it.topic));
        for &transform in &present {
            match transform.builtin == Some(Builtin::Keep) && is_generated {
                true => redaction.add(&keeping_generated_members(transform), None),
                false => redaction.add(transform, None),
            }
        }
        for protection in protections {
            if let Redacted::Field(field) = &protection.redacted
                && !protection.redacted.is_removed_by(&present)
            {
                redaction.add(&remembered(field), None);
            }
        }
    }

    /// Whether a topic has the outputs of a `summary` or an `alarm`, or is derived from them.
    fn is_generated(&self, topic: &str) -> bool {
        let all = self.site.transforms.definitions.iter();
        let writers =
            all.filter(|it| matches!(it.builtin, Some(Builtin::Summary | Builtin::Alarm)));
        let mut outputs = writers.flat_map(|writer| &writer.output_topics);
        outputs.any(|output| self.site.with_derived(output).contains(&topic))
    }

    /// The [early records](crate::early) of a topic that the rules keep from a mirror. A transform
    /// skips them too, if its outputs reach that mirror.
    fn exclusion(&self, destination: Option<&Destination>, topic: &str) -> Option<Exclusion> {
        let site = &self.site;
        let (mut filters, mut mirrors) = (Vec::new(), BTreeMap::new());
        let all = self.baseline.early_records.iter();
        for early in all.filter(|early| is_within(topic, &early.topic)) {
            for uplink in early.excluded_mirrors(site) {
                let is_reader = match destination {
                    Some(destination) => *destination == uplink.destination,
                    None => site.reaches(uplink, topic),
                };
                if is_reader && let Destination::Mirror(name) = &uplink.destination {
                    filters.extend(early.filter.clone());
                    mirrors.insert(name.clone(), uplink.stored_selection());
                }
            }
        }
        (!filters.is_empty()).then(|| Exclusion {
            topic: topic.to_owned(),
            filters,
            rules: site.settings.rules.clone(),
            mirrors,
            is_mirrored: Arc::clone(&site.settings.is_mirrored),
        })
    }

    /// Adds what the [early records](crate::early) of a topic have missed.
    fn add_early(&self, redaction: &mut ReadRedaction, topic: &str) {
        let all = self.baseline.early_records.iter();
        for early in all.filter(|early| is_within(topic, &early.topic) && !early.is_held) {
            for transform in early.missed(&self.site) {
                // A rule's template may also make this topic, whose transforms were not missed.
                if early.filter.is_some() && transform.input_topic == early.topic {
                    continue;
                }
                let scope = early.filter.clone().map(|filter| Scope {
                    filter,
                    rules: self.site.settings.rules.clone(),
                    topic: transform.input_topic.clone(),
                });
                redaction.add(transform, scope);
            }
        }
    }
}

/// A `keep` that also leaves what `summary` and `alarm` have added after it.
fn keeping_generated_members(keep: &Definition) -> Definition {
    let mut widened = keep.clone();
    if let Some(fields) = widened.variables.get_mut("FIELDS") {
        fields.push_str(",interval_ms,alarm.name,alarm.state");
    }
    widened
}

/// Stands for a redaction that is gone. Its `NOT_JSON` is unknown, so this has the form for all
/// topics, which rejects only values with the name of the field.
fn remembered(field: &str) -> Definition {
    Definition {
        on: Place::Mirror,
        builtin: Some(Builtin::Redact),
        variables: [("FIELDS".to_owned(), field.to_owned())].into(),
        ..Definition::default()
    }
}
