//! Early records: those that a new gateway has stored before it had its ordered settings.
//!
//! They have missed the site's redactions on ingest, and the rules that lead to a redaction. So
//! `redact` and `keep` run when such a topic is read. Both leave their own output as it is, so
//! no offset is stored. Where that is not enough, the topic is held back.
//!
//! They have also missed the rules that keep messages from a mirror. No later message of such a
//! rule is stored in their topic, so a read skips them by their MQTT topic.

use std::collections::BTreeSet;

use mqtt_mapping::mapping::matches_pattern;
use serde::{Deserialize, Serialize};
use transform::{Builtin, Definition, ModuleHash, Place};

use crate::baseline::Baseline;
use crate::check::{Cause, Routes, Warning};
use crate::limits::LINES_MAX;
use crate::protection::{Redacted, of_input};
use crate::site::{Destination, Site, Uplink, is_within, overlaps};

/// A topic that may hold early records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EarlyRecords {
    pub(crate) topic: String,
    /// The topic whose transforms they have missed, or a pattern if a rule has a template.
    pub(crate) input: String,
    /// The MQTT filter of the messages that the rules now send to `input`; `None` for all records.
    pub(crate) filter: Option<String>,
    /// They cannot be redacted afterwards.
    pub(crate) is_held: bool,
}

impl EarlyRecords {
    /// The transforms that the records have missed.
    pub(crate) fn missed<'a>(&self, site: &'a Site) -> Vec<&'a Definition> {
        let is_missed = |transform: &&Definition| {
            let is_in_place = match transform.on {
                Place::Ingest => true,
                Place::Mirror => self.filter.is_some(),
                Place::Topic => {
                    transform.builtin.is_none()
                        && self.filter.is_none()
                        && self.is_held
                        && transform.output_topics.contains(&self.topic)
                }
            };
            is_in_place && matches_pattern(&self.input, &transform.input_topic)
        };
        Vec::from_iter(site.transforms.definitions.iter().filter(is_missed))
    }

    /// One of those that withholds data, as any module may.
    fn redaction<'a>(&self, site: &'a Site) -> Option<&'a Definition> {
        let mut missed = self.missed(site).into_iter();
        missed.find(|transform| {
            matches!(
                transform.builtin,
                None | Some(Builtin::Redact | Builtin::Keep)
            )
        })
    }

    /// The mirrors from which the rules now keep some of these messages.
    pub(crate) fn excluded_mirrors<'a>(&self, site: &'a Site) -> Vec<&'a Uplink> {
        // A transform's outputs may have the same MQTT topics, and are meant for this topic.
        let mut writers = site.transforms.definitions.iter();
        if self.filter.is_none() || writers.any(|it| it.output_topics.contains(&self.topic)) {
            return Vec::new();
        }
        let lacks_input = |uplink: &&Uplink| {
            let mut local = uplink.local.iter();
            !site.reads(uplink, &self.input) || local.any(|local| overlaps(local, &self.input))
        };
        let uplinks = site.settings.uplinks.iter();
        let mirrors = uplinks.filter(|uplink| matches!(uplink.destination, Destination::Mirror(_)));
        mirrors.filter(lacks_input).collect()
    }

    /// Whether they have missed only modules, and the owner has let every destination have them.
    fn is_released(&self, site: &Site) -> bool {
        let topics = site.with_derived(&self.topic);
        let uplinks = site.settings.uplinks.iter();
        let mut permissions = Vec::new();
        for uplink in uplinks.filter(|uplink| uplink.destination != Destination::RetainedBackup) {
            let read = topics.iter().filter(|topic| site.reads(uplink, topic));
            permissions.extend(read.map(|topic| uplink.allows(topic)));
        }
        let mut missed = self.missed(site).into_iter();
        missed.all(|transform| transform.builtin.is_none())
            && !permissions.is_empty()
            && !permissions.contains(&false)
    }

    /// Whether the stored records have the form that the redactions expect, early or not.
    fn can_be_redacted(&self, site: &Site) -> bool {
        let mut all = site.transforms.definitions.iter();
        !self.missed(site).into_iter().any(Definition::converts)
            && !all.any(|writer| writer.converts() && writer.output_topics.contains(&self.topic))
    }
}

/// The early records of a site that follows `previous`.
pub(crate) fn after(previous: &Baseline, site: &Site) -> BTreeSet<EarlyRecords> {
    let mut all = Vec::from_iter(previous.early_records.iter().cloned());
    if site.is_new {
        add_inputs(&mut all, previous, site);
        add_outputs(&mut all, previous, site);
        add_moved(&mut all, previous, site);
    }
    let mut kept = BTreeSet::new();
    for mut early in all {
        early.is_held |= site.is_new && !early.can_be_redacted(site);
        let is_needed = early.redaction(site).is_some()
            && (early.is_held || early.can_be_redacted(site))
            && !early.is_released(site);
        let is_excluded = !early.excluded_mirrors(site).is_empty();
        // The next order of a new gateway may add the redaction to which a rule leads.
        if site.has_topic(&early.topic) && (site.is_new || is_needed || is_excluded) {
            kept.insert(early);
        }
    }
    kept
}

/// The name and the version of each transform whose module writes to topics. Any gateway may be
/// restored from a backup, and then counts as new.
pub(crate) fn modules(site: &Site) -> Vec<(String, String)> {
    let all = site.transforms.definitions.iter();
    let modules =
        all.filter(|transform| transform.on != Place::Mirror && transform.builtin.is_none());
    Vec::from_iter(modules.map(|module| (module.name.clone(), version(module, site))))
}

/// A digest of all that decides what a module makes of a record.
fn version(transform: &Definition, site: &Site) -> String {
    let mut hashes = site.transforms.modules.iter();
    let hash = hashes.find_map(|(name, hash)| (*name == transform.name).then_some(hash));
    let parts = (
        hash,
        transform.on,
        &transform.input_topic,
        &transform.variables,
    );
    ModuleHash::of(&kafka_lite::serialize::to_postcard(&parts)).short()
}

/// Whether a transform on ingest may withhold something that `previous` has let in.
fn is_added(transform: &Definition, previous: &Baseline, site: &Site) -> bool {
    let input = &transform.input_topic;
    if transform.builtin.is_none() {
        let name = || transform.name.clone();
        return !previous
            .modules
            .contains(&(name(), version(transform, site)))
            && !previous.ingest_modules.contains(&(name(), input.clone()));
    }
    let mut removed = Redacted::by(transform).into_iter();
    removed.any(|redacted| of_input(&previous.protections, input, &redacted).is_none())
}

/// Adds the input of each new redaction on ingest, and the copies that were made of it before.
fn add_inputs(all: &mut Vec<EarlyRecords>, previous: &Baseline, site: &Site) {
    for transform in &site.transforms.definitions {
        let input = &transform.input_topic;
        if transform.on != Place::Ingest || !is_added(transform, previous, site) {
            continue;
        }
        let early = EarlyRecords {
            topic: input.clone(),
            input: input.clone(),
            filter: None,
            is_held: false,
        };
        add_with_copies(all, early, previous, site);
    }
}

/// Adds the outputs that an earlier version of a module between topics has written.
fn add_outputs(all: &mut Vec<EarlyRecords>, previous: &Baseline, site: &Site) {
    for transform in &site.transforms.definitions {
        let mut known = previous.modules.iter();
        let is_replaced = transform.builtin.is_none()
            && known.any(|(name, old)| *name == transform.name && *old != version(transform, site));
        for output in transform.output_topics.iter().filter(|_| is_replaced) {
            all.push(EarlyRecords {
                topic: output.clone(),
                input: transform.input_topic.clone(),
                filter: None,
                is_held: true,
            });
        }
    }
}

fn add_moved(all: &mut Vec<EarlyRecords>, previous: &Baseline, site: &Site) {
    if previous.has_rules_of(site) {
        return;
    }
    for topic in site.existing_topics() {
        for diversion in previous.moves(site, topic) {
            let early = EarlyRecords {
                topic: topic.to_owned(),
                input: diversion.topic,
                filter: Some(diversion.filter),
                is_held: false,
            };
            add_with_copies(all, early, previous, site);
        }
    }
}

/// The outputs of the transforms in the gateway's own files may hold the records in any form.
fn add_with_copies(
    all: &mut Vec<EarlyRecords>,
    early: EarlyRecords,
    previous: &Baseline,
    site: &Site,
) {
    for copy in site.with_derived(&early.topic).into_iter().skip(1) {
        let mut deliveries = previous.deliveries.iter();
        if deliveries.any(|delivery| delivery.topic == copy) {
            all.push(EarlyRecords {
                topic: copy.to_owned(),
                is_held: true,
                ..early.clone()
            });
        }
    }
    all.push(early);
}

impl Routes {
    /// Why early records keep a topic from a destination, if they do.
    pub(crate) fn early_hold(&self, destination: &Destination, topic: &str) -> Option<Warning> {
        let is_held = |early: &&EarlyRecords| match destination {
            Destination::RetainedBackup => false,
            _ if early.is_held => {
                (self.site.with_derived(&early.topic).iter()).any(|held| is_within(topic, held))
            }
            // It gets the stored bytes.
            Destination::Bucket => is_within(topic, &early.topic),
            Destination::Mirror(_) | Destination::Bridge(_) => false,
        };
        let mut held = self.baseline.early_records.iter().filter(is_held);
        let name = &held.find_map(|early| early.redaction(&self.site))?.name;
        if self.site.uplink(destination)?.allows(topic) {
            return None;
        }
        Some(Warning {
            detail: format!(
                "topic {topic} is held back from {destination}: this new gateway has stored \
                 records before it had transform {name}, and cannot redact them afterwards"
            ),
            cause: Cause::EarlyRecords {
                transform: name.clone(),
                permission: destination.permission(topic),
            },
        })
    }

    pub(crate) fn early_warnings(&self) -> Vec<Warning> {
        let mut topics = BTreeSet::new();
        for early in &self.baseline.early_records {
            topics.extend(self.site.with_derived(&early.topic));
        }
        let mut warnings = Vec::new();
        for topic in topics {
            for uplink in &self.site.settings.uplinks {
                if self.site.reads(uplink, topic) {
                    warnings.extend(self.early_hold(&uplink.destination, topic));
                }
            }
        }
        warnings.truncate(LINES_MAX);
        warnings
    }

    /// Whether the catalog knows all topics with early records, so that a restart does too.
    #[must_use]
    pub fn are_early_records_stored(&self) -> bool {
        let stored = Baseline::stored(self.catalog()).ok().flatten();
        let stored = stored.unwrap_or_default().early_records;
        let mut unstored = self.baseline.early_records.difference(&stored);
        unstored.all(|early| {
            early.redaction(&self.site).is_none() && early.excluded_mirrors(&self.site).is_empty()
        })
    }
}
