//! Which topics hold what a redaction removes, and which destinations would get it from there.
//!
//! A protection begins with a redaction. It spreads to derived topics and follows the messages that
//! a rule moves. It outlasts its transform for as long as the topic holds original records.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::mapping::Diversion;
use serde::{Deserialize, Serialize};
use transform::redaction::DEAD_LETTER_SUFFIX;
use transform::{Builtin, Definition, Place};

use crate::baseline::Baseline;
use crate::site::{Destination, Site, Uplink, is_within, overlaps};

/// What a transform keeps from leaving the site.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Redacted {
    /// One entry in the `FIELDS` of `redact`.
    Field(String),
    /// Everything but the `FIELDS` of `keep`.
    AllExcept(BTreeSet<String>),
    /// Whatever a module on a mirror removes. That may be nothing, so it only causes warnings.
    Unknown,
    /// A redacted field that an MQTT rule has copied into keys or headers, where it stays.
    InKey(String),
}

impl Redacted {
    /// What a transform removes.
    pub(crate) fn by(transform: &Definition) -> Vec<Self> {
        let list = transform.variables.get("FIELDS").into_iter();
        let fields = list.flat_map(|list| list.split(','));
        let fields = fields.map(|field| field.trim().trim_end_matches('?').to_owned());
        match transform.builtin {
            Some(Builtin::Redact) => fields.map(Self::Field).collect(),
            Some(Builtin::Keep) => {
                // For `keep`, every path counts from the top.
                let paths = fields.map(|path| path.trim_start_matches("$.").to_owned());
                vec![Self::AllExcept(paths.collect_by_insert())]
            }
            None if transform.on == Place::Mirror => vec![Self::Unknown],
            Some(_) | None => Vec::new(),
        }
    }

    pub(crate) const fn is_in_key(&self) -> bool {
        matches!(self, Self::InKey(_))
    }

    /// Whether the field at a path from the top is redacted, alone or with an object around it.
    pub(crate) fn includes(&self, path: &str) -> bool {
        let names = format!(".{path}.");
        match self {
            Self::Field(field) => match field.strip_prefix("$.") {
                Some(from_top) => names.starts_with(&format!(".{from_top}.")),
                None => names.contains(&format!(".{field}.")),
            },
            Self::AllExcept(kept) => !kept
                .iter()
                .any(|kept| names.starts_with(&format!(".{kept}."))),
            Self::Unknown | Self::InKey(_) => false,
        }
    }

    pub(crate) fn is_removed_by(&self, transforms: &[&Definition]) -> bool {
        let mut removed = transforms.iter().flat_map(|transform| Self::by(transform));
        removed.any(|removed| match (self, &removed) {
            (Self::Field(field), Self::Field(other)) => {
                field == other || field.strip_prefix("$.") == Some(other.as_str())
            }
            (Self::AllExcept(kept), Self::AllExcept(other)) => other.is_subset(kept),
            (Self::Unknown, _) => true,
            (Self::Field(_) | Self::AllExcept(_) | Self::InKey(_), _) => false,
        })
    }
}

impl fmt::Display for Redacted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(field) | Self::InKey(field) => write!(formatter, "the field {field}"),
            Self::AllExcept(kept) => {
                let kept = Vec::from_iter(kept.iter().map(String::as_str));
                write!(formatter, "the fields other than {}", kept.join(", "))
            }
            Self::Unknown => formatter.write_str("the original records"),
        }
    }
}

/// How redacted data gets into a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Origin {
    /// The topic is the input of the redaction.
    Input,
    /// The rules have moved the messages of these MQTT filters to it.
    Moved(BTreeSet<String>),
    /// It is an output of the transform with this name.
    Output(String),
    /// It was an output of a built-in that may be gone, as [`crate::TransformList::copies`] says.
    /// Or it has records from before a redaction on ingest that has ended or moved.
    Copy,
    /// It holds the dead letters of the transform with this name. No mirror or bridge sends them.
    DeadLetters(String),
}

/// A topic that must not leave the site with something that a transform redacts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Protection {
    /// A name, or a pattern from a rule's template or a mirror's `topics`. It includes the
    /// topic's dead letters and requested records.
    pub(crate) topic: String,
    pub(crate) redacted: Redacted,
    pub(crate) origin: Origin,
    /// The name of the redaction.
    pub(crate) transform: String,
    /// The input topic of the redaction.
    pub(crate) source: String,
    /// The mirror of the redaction; `None` on ingest and between topics.
    mirror: Option<String>,
    /// False while every record since the redaction began has passed it on ingest.
    pub(crate) has_originals: bool,
    /// The topic had records when the redaction on ingest began, or is derived from such a topic.
    #[serde(default)]
    has_earlier_records: bool,
    /// Retained messages may be originals from before a rule moved them to this topic.
    has_retained_originals: bool,
    /// A module or `sparkplug` gives its records another form than the redaction expects. `None`
    /// if release 0.8.0 has stored it, and the transform that wrote the topic is gone.
    #[serde(default)]
    pub(crate) is_converted: Option<bool>,
}

/// The topic, what is redacted, and the source.
type Key = (String, Redacted, String);

type Protections = BTreeMap<Key, Protection>;

impl Protection {
    /// For a field in keys or headers. Without `has_originals`, only earlier records have it.
    pub(crate) fn of_key(topic: &str, path: &str, transform: &str, has_originals: bool) -> Self {
        Self {
            topic: topic.to_owned(),
            redacted: Redacted::InKey(path.to_owned()),
            origin: Origin::Input,
            transform: transform.to_owned(),
            source: topic.to_owned(),
            mirror: None,
            has_originals,
            has_earlier_records: !has_originals,
            has_retained_originals: false,
            is_converted: Some(false),
        }
    }

    fn key(&self) -> Key {
        (
            self.topic.clone(),
            self.redacted.clone(),
            self.source.clone(),
        )
    }

    /// Whether a destination could get originals only from before the redaction on ingest.
    pub(crate) fn is_about_earlier_records(&self, destination: &Destination) -> bool {
        self.has_earlier_records
            && !self.has_originals
            && *destination != Destination::RetainedBackup
    }

    /// Whether it exists only because its topic may have copies of such records.
    pub(crate) const fn is_copy_of_earlier_records(&self) -> bool {
        !self.has_originals && !matches!(self.origin, Origin::Input | Origin::Moved(_))
    }

    pub(crate) const fn has_stored_originals(&self) -> bool {
        self.has_originals || self.has_earlier_records
    }

    /// Whether the stored records have what is redacted, and a destination's transforms keep it.
    pub(crate) fn is_exposed(&self, site: &Site, destination: &Destination, topic: &str) -> bool {
        let is_stored = match (destination, &self.origin) {
            (Destination::Mirror(_) | Destination::Bridge(_), Origin::DeadLetters(_)) => false,
            (Destination::RetainedBackup, _) if self.redacted.is_in_key() => false,
            (Destination::RetainedBackup, _) => self.has_originals || self.has_retained_originals,
            _ => self.has_stored_originals(),
        };
        is_stored && is_within(topic, &self.topic) && {
            let chain = site.chain(destination, topic).unwrap_or_default();
            !self.redacted.is_removed_by(&chain)
        }
    }

    /// Those of the wanted destinations to which it [is exposed](Self::is_exposed) without
    /// permission, each with the topic. Dead letters are left out if their source is listed.
    pub(crate) fn exposures<'a>(
        &self,
        site: &'a Site,
        is_wanted: impl Fn(&Destination) -> bool,
    ) -> Vec<(&'a Uplink, String)> {
        let uplinks = site.settings.uplinks.iter();
        let uplinks = Vec::from_iter(uplinks.filter(|uplink| is_wanted(&uplink.destination)));
        if uplinks.is_empty() || !self.has_stored_originals() && !self.has_retained_originals {
            return Vec::new();
        }
        let letters = format!("{}{DEAD_LETTER_SUFFIX}", self.topic);
        let patterns = site.mirror_patterns();
        let patterns = patterns.filter(|name| is_within(name, &self.topic));
        let known = site.topics_within(&self.topic).into_iter().chain(patterns);
        // A name sorts before that of its dead letters.
        let topics: BTreeSet<&str> = known.chain([&*self.topic, &*letters]).collect_by_insert();
        let mut exposures = Vec::new();
        for uplink in uplinks {
            let mut listed: Vec<&str> = Vec::new();
            for &topic in &topics {
                if !listed.iter().any(|earlier| is_within(topic, earlier))
                    && !uplink.allows(topic)
                    && site.reads(uplink, topic)
                    && self.is_exposed(site, &uplink.destination, topic)
                {
                    listed.push(topic);
                }
            }
            exposures.extend(listed.into_iter().map(|topic| (uplink, topic.to_owned())));
        }
        exposures
    }

    /// The redactions with which it began, as far as they are still in place.
    pub(crate) fn redactions<'a>(&self, site: &'a Site) -> Vec<&'a Definition> {
        Vec::from_iter(site.transforms.definitions.iter().filter(|transform| {
            transform.input_topic == self.source && Redacted::by(transform).contains(&self.redacted)
        }))
    }

    pub(crate) fn is_in_force(&self, site: &Site) -> bool {
        !self.redactions(site).is_empty()
    }

    /// Whether it began with a redaction that writes to another topic, and leaves its input as is.
    pub(crate) fn is_between_topics(&self, site: &Site) -> bool {
        let mut transforms = site.transforms_on(Place::Topic, &self.source).into_iter();
        transforms.any(|transform| transform.name == self.transform)
    }

    /// Whether a destination would get what is redacted if this protection ended.
    fn is_needed(&self, previous: &Baseline, site: &Site) -> bool {
        let mut family = Protections::new();
        family.insert(self.key(), self.clone());
        add_derived(&mut family, site);
        family.values().any(|member| {
            let mut exposures = member.exposures(site, |_| true).into_iter();
            exposures
                .any(|(uplink, topic)| !previous.tolerates(&uplink.destination, &topic, member))
        })
    }

    /// Whether the owner has removed the redaction, and has allowed its destination the originals.
    fn is_released(&self, previous: &Baseline, site: &Site) -> bool {
        let is_own = |uplink: &&Uplink| match &self.mirror {
            Some(name) => matches!(&uplink.destination, Destination::Mirror(own) if own == name),
            None => true,
        };
        let mut uplinks = site.settings.uplinks.iter().filter(is_own);
        uplinks.any(|uplink| uplink.allows(&self.topic))
            && !self.is_in_force(site)
            && !self.is_needed(previous, site)
    }

    /// What remains of a protection of `previous`, if no redaction of `site` has its topic.
    fn carried_over(&self, previous: &Baseline, site: &Site) -> Option<Self> {
        let (rules, exists) = (&site.settings.rules, site.has_topic(&self.topic));
        let mut next = self.clone();
        if matches!(self.origin, Origin::Input | Origin::Moved(_)) {
            next.is_converted = self.is_converted.or(Some(false));
        }
        let is_kept = match &self.origin {
            Origin::Input => {
                let is_fed = rules.may_make(&self.topic);
                next.has_originals |= !self.is_removed_on_ingest(site);
                // Without stored originals, a redaction may move along with its messages, and may
                // end if nothing leaves.
                let has_moved = !is_fed && previous.rules().may_make(&self.topic);
                let may_end = !self.has_originals && (has_moved || !next.is_needed(previous, site));
                if may_end && exists && self.has_earlier_records {
                    // The records from before the redaction stay protected.
                    (next.origin, next.has_originals) = (Origin::Copy, false);
                    return (!next.is_released(previous, site)).then_some(next);
                }
                let is_written = site
                    .transforms
                    .definitions
                    .iter()
                    .any(|transform| transform.output_topics.contains(&self.topic));
                (exists || is_fed || is_written || site.expects_topics) && !may_end
            }
            Origin::Moved(filters) => {
                let mut targets = filters.iter().flat_map(|filter| rules.targets(filter));
                let is_fed = targets.any(|target| {
                    overlaps(&target.topic, &self.topic) && !target.is_untransformed()
                });
                next.has_originals =
                    self.has_originals && exists || is_fed && !self.is_removed_on_ingest(site);
                next.has_originals || is_fed
            }
            Origin::Output(_) | Origin::Copy | Origin::DeadLetters(_) => {
                exists && !planted!(ForgetsOutputs)
            }
        };
        (is_kept && !next.is_released(previous, site)).then_some(next)
    }

    fn is_removed_on_ingest(&self, site: &Site) -> bool {
        let on_ingest = site.transforms_on(Place::Ingest, &self.topic);
        self.redacted.is_removed_by(&on_ingest) && self.bypassing_writer(site).is_none()
    }

    /// A transform that may write what is redacted to this topic. Its output does not pass the
    /// topic's transforms on ingest.
    pub(crate) fn bypassing_writer<'a>(&self, site: &'a Site) -> Option<&'a Definition> {
        site.transforms.definitions.iter().find(|writer| {
            let passed = || site.transforms_on(Place::Ingest, &writer.input_topic);
            writer.output_topics.contains(&self.topic)
                && !self.redacted.is_removed_by(&[*writer])
                && !self.redacted.is_removed_by(&passed())
        })
    }

    /// The protection of the topic to which a change moves some of this topic's messages.
    fn moved(&self, site: &Site, diversion: Diversion<'_>) -> Self {
        let mut moved = Self {
            topic: diversion.topic,
            origin: Origin::Moved([diversion.filter].into_iter().collect_by_insert()),
            has_earlier_records: false,
            has_retained_originals: self.has_originals || self.has_retained_originals,
            ..self.clone()
        };
        let on_ingest = site.transforms_on(Place::Ingest, &moved.topic);
        let has_module = on_ingest.iter().any(|transform| transform.converts());
        moved.is_converted = self.is_converted.max(Some(has_module));
        moved.has_originals = !moved.is_removed_on_ingest(site);
        moved
    }
}

/// The protections of a site that follows `previous`.
pub(crate) fn after(previous: &Baseline, site: &Site) -> Vec<Protection> {
    let mut all = Protections::new();
    for protection in of_redactions(previous, site) {
        merge(&mut all, protection);
    }
    // Nothing is remembered of a module, since it may never have removed anything.
    let mut remembered = Vec::from_iter(&previous.protections);
    remembered.retain(|earlier| earlier.redacted != Redacted::Unknown || earlier.is_in_force(site));
    // These are derived anew from the others.
    remembered.retain(|earlier| !earlier.redacted.is_in_key());
    for earlier in &remembered {
        if !all.contains_key(&earlier.key()) && !planted!(ForgetsRemovedRedactions) {
            all.extend(
                earlier
                    .carried_over(previous, site)
                    .map(|kept| (kept.key(), kept)),
            );
        }
    }
    for earlier in remembered {
        if matches!(earlier.origin, Origin::Input | Origin::Moved(_)) && !planted!(IgnoresRules) {
            for diversion in previous.moves(site, &earlier.topic) {
                if !diversion.is_untransformed() {
                    merge(&mut all, earlier.moved(site, diversion));
                }
            }
        }
    }
    for protection in crate::keys::protections(previous, site, &Vec::from_iter(all.values())) {
        merge(&mut all, protection);
    }
    add_derived(&mut all, site);
    all.into_values().collect()
}

/// The protection that a redaction gives its own input topic.
pub(crate) fn of_input<'a>(
    all: &'a [Protection],
    topic: &str,
    redacted: &Redacted,
) -> Option<&'a Protection> {
    all.iter()
        .find(|known| known.topic == topic && known.source == topic && known.redacted == *redacted)
}

/// The protections of the input topics of the site's redactions.
fn of_redactions(previous: &Baseline, site: &Site) -> Vec<Protection> {
    let mut all = Vec::new();
    // Of two redactions of one field, the first names the protection.
    let (between_topics, in_place): (Vec<_>, Vec<_>) =
        (site.transforms.definitions.iter()).partition(|transform| transform.on == Place::Topic);
    for transform in in_place.into_iter().chain(between_topics) {
        for topic in site.inputs_of(transform) {
            for redacted in Redacted::by(transform) {
                all.push(of_redaction(previous, site, transform, &topic, redacted));
            }
        }
    }
    all
}

fn of_redaction(
    previous: &Baseline,
    site: &Site,
    transform: &Definition,
    topic: &str,
    redacted: Redacted,
) -> Protection {
    let exists = site.has_topic(topic);
    let earlier = of_input(&previous.protections, topic, &redacted);
    let known = earlier.or_else(|| of_input(&site.recent_protections, topic, &redacted));
    let is_written = site.written_topics.iter().any(|name| name == topic);
    let had_records = known.map_or_else(
        // Those of a new gateway are early records, which are redacted when they are read.
        || !previous.is_assumed && !site.is_new && is_written,
        |known| known.has_earlier_records,
    );
    let had_originals = earlier.map_or(transform.on == Place::Mirror, |earlier| {
        earlier.has_originals && !planted!(ForgetsStoredOriginals)
    });
    let mut protection = Protection {
        topic: topic.to_owned(),
        redacted,
        origin: Origin::Input,
        transform: transform.name.clone(),
        source: transform.input_topic.clone(),
        mirror: transform.mirror.clone(),
        has_originals: had_originals && exists,
        has_earlier_records: had_records && exists,
        has_retained_originals: earlier.is_some_and(|earlier| earlier.has_retained_originals),
        is_converted: Some(expects_other_form(transform, site)),
    };
    protection.has_originals |= !protection.is_removed_on_ingest(site);
    protection
}

/// Whether a module in the chain of a redaction stands between it and the stored records.
fn expects_other_form(redaction: &Definition, site: &Site) -> bool {
    let all = site.transforms.definitions.iter();
    all.filter(|member| member.shares_chain_with(redaction))
        // On ingest, earlier records have also missed the modules before it.
        .take_while(|member| redaction.on == Place::Ingest || member.name != redaction.name)
        .any(Definition::converts)
}

/// Adds a protection, or extends the one that its topic has. Returns whether copies are affected.
fn merge(all: &mut Protections, added: Protection) -> bool {
    let Some(known) = all.get_mut(&added.key()) else {
        all.insert(added.key(), added);
        return true;
    };
    let affects_copies = added.has_originals && !known.has_originals
        || added.has_earlier_records && !known.has_earlier_records
        || added.is_converted > known.is_converted;
    known.is_converted = known.is_converted.max(added.is_converted);
    known.has_earlier_records |= added.has_earlier_records;
    known.has_originals |= added.has_originals;
    known.has_retained_originals |= added.has_retained_originals;
    if let (Origin::Moved(filters), Origin::Moved(more)) = (&mut known.origin, added.origin) {
        filters.extend(more);
    }
    affects_copies
}

/// Adds the topics to which transforms copy originals, and those derived from them.
fn add_derived(all: &mut Protections, site: &Site) {
    let inputs = all.values().filter(|input| input.has_stored_originals());
    let mut pending = Vec::from_iter(inputs.cloned());
    while let Some(input) = pending.pop() {
        for (topic, origin) in copies_of(&input, site) {
            let mut transforms = site.transforms.definitions.iter();
            let is_converted = matches!(&origin, Origin::Output(name)
                if transforms.any(|writer| writer.name == *name && writer.converts()));
            let copy = Protection {
                is_converted: input.is_converted.max(is_converted.then_some(true)),
                topic,
                origin,
                has_retained_originals: false,
                ..input.clone()
            };
            if merge(all, copy.clone()) {
                pending.push(copy);
            }
        }
    }
}

/// The outputs and dead letters of the transforms that read a protected topic, or have read it.
fn copies_of(input: &Protection, site: &Site) -> Vec<(String, Origin)> {
    let mut copies = Vec::new();
    for transform in &site.transforms.definitions {
        if transform.on == Place::Ingest || !is_within(&transform.input_topic, &input.topic) {
            continue;
        }
        let name = &transform.name;
        if !input.redacted.is_removed_by(&[transform]) {
            let outputs = transform.output_topics.iter().cloned();
            copies.extend(outputs.map(|topic| (topic, Origin::Output(name.clone()))));
        }
        // The dead letters of these two have no value.
        if !matches!(transform.builtin, Some(Builtin::Redact | Builtin::Keep)) {
            copies.push((
                transform.dead_letter_topic(),
                Origin::DeadLetters(name.clone()),
            ));
        }
    }
    let recorded = site.transforms.copies.iter();
    let recorded = recorded.filter(|(source, _)| is_within(source, &input.topic));
    copies.extend(recorded.map(|(_, output)| (output.clone(), Origin::Copy)));
    copies
}
