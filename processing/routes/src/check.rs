//! The routes of a site, the check of a change against them, and the gate of each destination.

use std::collections::BTreeSet;

use kafka_lite::catalog::{CatalogSnapshot, Command};
use kafka_lite::order::CollectByInsert;
use kafka_lite::topic_config::ConfigMap;
use mqtt_mapping::mapping::{CATCH_ALL_TOPIC, matches_pattern};
use transform::{ALL_TOPICS, Builtin, Place};

use crate::baseline::Baseline;
use crate::gap::Gap;
use crate::limits::LINES_MAX;
use crate::protection::{Origin, Protection, Redacted};
use crate::site::{Destination, Site, Uplink, is_uploaded, is_within};

/// The topic configs without which records are deleted earlier, or are not validated.
const TOPIC_CONFIGS: [&str; 3] = [
    "retention.ms",
    "confluent.value.schema.validation",
    "sluice.value.schema.subject",
];

/// Where each record of a site goes, and in what form.
pub struct Routes {
    pub(crate) site: Site,
    pub(crate) baseline: Baseline,
}

/// What an accepted change does.
#[derive(Debug, Default)]
pub struct Review {
    /// What the owner may not expect.
    pub warnings: Vec<String>,
    /// The routes that end, after `- `, and those that begin, after `+ `.
    pub difference: Vec<String>,
}

/// A standing problem, of which the verdict warns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// What is wrong.
    pub detail: String,
    /// Why.
    pub cause: Cause,
}

/// The cause of a [`Warning`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A destination would get something that a transform redacts.
    Exposure {
        /// The name of that transform.
        transform: String,
        /// The changes of the settings that close this way, or allow it.
        remedy: String,
    },
    /// A new gateway has stored records before it had a redaction.
    EarlyRecords {
        /// The name of the redacting transform.
        transform: String,
        /// The setting that lets them leave unredacted.
        permission: String,
    },
    /// A change has taken readings away from a destination.
    Gap {
        /// The topic that has them.
        topic: String,
    },
}

/// What happens to a topic that would take something redacted to a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// The destination redacts it as it reads, which needs no attention.
    Redacted,
    /// The same, but the redaction is gone. A change that would cause this is refused.
    Remembered,
    /// The topic is held back. A change that would cause this is refused.
    Held,
    /// The mirror itself holds it back, since its transforms would skip an inherited redaction.
    Skipping,
    /// Its retained messages are left out of the backup, which needs no attention.
    LeftOut,
    /// It is sent, as it was before the redaction existed.
    Tolerated,
}

/// A way by which something redacted would reach a destination that is not allowed it.
pub(crate) struct Exposure<'a> {
    destination: &'a Destination,
    topic: String,
    pub(crate) protection: &'a Protection,
    pub(crate) treatment: Treatment,
}

impl Exposure<'_> {
    fn includes(&self, other: &Exposure<'_>) -> bool {
        (self.destination, self.treatment) == (other.destination, other.treatment)
            && self.protection.redacted == other.protection.redacted
            && is_within(&other.topic, &self.topic)
    }

    /// The way, as in `mirror new would get the field ssn of topic gate, which ...`.
    fn way(&self, site: &Site) -> String {
        let Protection {
            redacted,
            transform,
            source,
            ..
        } = self.protection;
        let (destination, topic) = (self.destination, &self.topic);
        let gets = match self.treatment == Treatment::Tolerated {
            true => "gets",
            false => "would get",
        };
        let redacts = match redacted {
            Redacted::Unknown => "may redact",
            Redacted::InKey(_) => "redacts only in values",
            Redacted::Field(_) | Redacted::AllExcept(_) if self.protection.is_in_force(site) => {
                "redacts"
            }
            Redacted::Field(_) | Redacted::AllExcept(_) => "has redacted so far",
        };
        let cause = match &self.protection.origin {
            _ if redacted.is_in_key() => {
                "mqtt.rules takes or has taken a key or a header from the payload, so ".to_owned()
            }
            _ if self.protection.is_about_earlier_records(destination) => {
                format!("topic {source} had records before its redaction on ingest began, so ")
            }
            Origin::Input => {
                let is_on_ingest = !site.transforms_on(Place::Ingest, source).is_empty();
                let writer = self.protection.bypassing_writer(site);
                writer
                    .filter(|_| is_on_ingest)
                    .map_or_else(String::new, |writer| {
                        let name = &writer.name;
                        format!("the output of transform {name} skips the ingest of {source}, so ")
                    })
            }
            Origin::Moved(filters) => {
                let filters = Vec::from_iter(filters.iter().map(String::as_str)).join(", ");
                format!("mqtt.rules moves {filters} from topic {source} to topic {topic}, so ")
            }
            Origin::Output(name) => {
                format!("topic {topic} is derived from {source} by transform {name}, so ")
            }
            Origin::Copy => format!("topic {topic} is derived from {source}, so "),
            Origin::DeadLetters(name) => {
                format!("transform {name} copies records of {source} that it fails on, so ")
            }
        };
        format!(
            "{cause}{destination} {gets} {redacted} of topic {topic}, which transform {transform} {redacts}"
        )
    }

    fn detail(&self, site: &Site) -> String {
        let (way, topic) = (self.way(site), &self.topic);
        match self.treatment {
            Treatment::Held | Treatment::Skipping => format!("topic {topic} is held back: {way}"),
            Treatment::LeftOut => format!("retained messages are not backed up: {way}"),
            Treatment::Remembered => format!("topic {topic} is still redacted: otherwise {way}"),
            Treatment::Redacted | Treatment::Tolerated => way,
        }
    }

    /// How the owner allows it on purpose.
    fn permission(&self) -> String {
        self.destination.permission(&self.topic)
    }

    fn advice(&self, site: &Site) -> String {
        let remedy = match self.destination {
            _ if self.protection.redacted.is_in_key() => {
                "use another field in the rule, and a new topic if records already have this one; "
            }
            _ if self.treatment == Treatment::Remembered => "restore the redaction; ",
            Destination::Mirror(_) if self.protection.is_between_topics(site) => {
                "list only the redacted topic in the mirror's topics; "
            }
            Destination::Mirror(_) => {
                "declare the same redaction for that topic and mirror, or leave the topic out of \
                 the mirror's topics; "
            }
            Destination::Bridge(_) => "forward only messages of other topics; ",
            Destination::Bucket => "tier a redacted copy of the topic instead; ",
            Destination::RetainedBackup => "",
        };
        format!("{remedy}{}", self.permission())
    }
}

impl Routes {
    /// The routes of a site whose previous state is `previous`.
    #[must_use]
    pub fn new(previous: &Baseline, site: Site) -> Self {
        let baseline = previous.after(&site);
        Self { site, baseline }
    }

    /// What must be remembered of this site.
    #[must_use]
    pub const fn baseline(&self) -> &Baseline {
        &self.baseline
    }

    /// The same routes, for the same site with what only the owner's view needs.
    #[must_use]
    pub fn with_site(&self, site: Site) -> Self {
        let baseline = self.baseline.clone();
        Self { site, baseline }
    }

    /// Whether a publish rule applies to a topic, or to one that transforms derive from it.
    #[must_use]
    pub fn is_published(&self, topic: &str) -> bool {
        let rules = &self.site.settings.publish_rules;
        let topics = self.site.with_derived(topic);
        topics.iter().any(|topic| rules.rule(topic).is_some())
    }

    /// Whether such a rule has an expiry.
    #[must_use]
    pub fn has_expiry(&self, topic: &str) -> bool {
        let rules = &self.site.settings.publish_rules;
        let topics = self.site.with_derived(topic);
        let mut applied = topics.iter().filter_map(|topic| rules.rule(topic));
        applied.any(|rule| rule.expiry_seconds().is_some())
    }

    /// See [`mqtt_mapping::history::History::desired_rule_end`].
    #[must_use]
    pub fn desired_rule_end(&self, topic: &str, partition: i32) -> Option<i64> {
        let topic_id = self.catalog().topic(topic)?.topic_id;
        let name = mqtt_mapping::partition::PartitionName {
            topic_id,
            partition,
        };
        self.site.history.desired_rule_end(topic, name)
    }

    /// The catalog that these routes are based on.
    #[must_use]
    pub fn catalog(&self) -> &CatalogSnapshot {
        &self.site.catalog
    }

    fn exposure<'a>(
        &self,
        uplink: &'a Uplink,
        topic: String,
        protection: &'a Protection,
    ) -> Exposure<'a> {
        let destination = &uplink.destination;
        let is_applied = protection.is_applied(&self.site, destination);
        let treatment = if is_applied && protection.is_about_earlier_records(destination)
            || self.is_removed_on_read(destination, &topic, &protection.redacted)
        {
            Treatment::Redacted
        } else if is_applied {
            Treatment::Remembered
        } else if self.site.chain(destination, &topic).is_none() {
            Treatment::Skipping
        } else if self.baseline.tolerates(destination, &topic, protection) {
            Treatment::Tolerated
        } else if *destination == Destination::RetainedBackup {
            Treatment::LeftOut
        } else {
            Treatment::Held
        };
        Exposure {
            destination,
            topic,
            protection,
            treatment,
        }
    }

    fn exposures(&self) -> Vec<Exposure<'_>> {
        let mut all: Vec<Exposure<'_>> = Vec::new();
        for protection in &self.baseline.protections {
            let is_in_force = protection.is_in_force(&self.site);
            let is_open = |to: &Destination| !is_in_force || !protection.is_applied(&self.site, to);
            for (uplink, topic) in protection.exposures(&self.site, is_open) {
                let exposure = self.exposure(uplink, topic, protection);
                let is_settled = exposure.treatment == Treatment::Redacted
                    || exposure.treatment == Treatment::Tolerated
                        && protection.is_about_earlier_records(&uplink.destination);
                if !is_settled && !all.iter().any(|known| known.includes(&exposure)) {
                    all.push(exposure);
                }
            }
        }
        all
    }

    /// The exposures if a destination reads a topic.
    pub(crate) fn exposures_of(&self, destination: &Destination, topic: &str) -> Vec<Exposure<'_>> {
        let uplink = self.site.uplink(destination);
        let Some(uplink) = uplink.filter(|uplink| !uplink.allows(topic)) else {
            return Vec::new();
        };
        let protections = self.baseline.protections.iter();
        let exposed =
            protections.filter(|protection| protection.is_exposed(&self.site, destination, topic));
        Vec::from_iter(
            exposed.map(|protection| self.exposure(uplink, topic.to_owned(), protection)),
        )
    }

    fn held(&self, destination: &Destination, topic: &str) -> Option<Exposure<'_>> {
        let mut exposures = self.exposures_of(destination, topic).into_iter();
        exposures.find(|exposure| exposure.treatment == Treatment::Held)
    }

    /// The gate that a destination passes before each read of a topic.
    ///
    /// # Errors
    /// Why the topic is held back.
    pub fn admit(&self, destination: &Destination, topic: &str) -> Result<(), String> {
        if let Some(warning) = self.early_hold(destination, topic) {
            return Err(warning.detail);
        }
        let held = self.held(destination, topic);
        held.map_or(Ok(()), |exposure| Err(exposure.detail(&self.site)))
    }

    /// Whether the retained message of an MQTT topic may be saved in the bucket.
    #[must_use]
    pub fn admits_retained(&self, mqtt_topic: &str) -> bool {
        if self.baseline.protections.is_empty() {
            return true;
        }
        let is_left_out = |topic: &str| {
            let exposures = self.exposures_of(&Destination::RetainedBackup, topic);
            (exposures.iter()).any(|exposure| exposure.treatment == Treatment::LeftOut)
        };
        // The topic is a pattern if it depends on the publisher, which is not known here.
        self.site
            .settings
            .rules
            .targets(mqtt_topic)
            .iter()
            .all(|target| {
                let protected = self
                    .baseline
                    .protections
                    .iter()
                    .map(|protection| &*protection.topic);
                let possible = protected.filter(|topic| matches_pattern(&target.topic, topic));
                !possible.chain([&*target.topic]).any(is_left_out)
            })
    }

    /// Whether a bridge may send the retained message of an MQTT topic outside the log's order,
    /// with the payload that [`Self::retained_redaction`] has made of it.
    #[must_use]
    pub fn admits_resend(
        &self,
        destination: &Destination,
        mqtt_topic: &str,
        payload: &[u8],
    ) -> bool {
        let (site, uplink) = (&self.site, self.site.uplink(destination));
        // A retained message can be older than a redaction on ingest, and outlasts its Kafka topic.
        let is_unredacted = site.transforms.definitions.iter().any(|transform| {
            let topic = transform.input_topic.as_str();
            transform.on == Place::Ingest
                && !uplink.is_some_and(|uplink| uplink.allows(topic))
                && transform.would_redact(payload)
                && (site.settings.rules.targets(mqtt_topic).iter())
                    .any(|target| matches_pattern(&target.topic, topic))
        });
        if is_unredacted {
            return false;
        }
        let mut protections = self.baseline.protections.iter();
        !protections.any(|protection| {
            let topic = &*protection.topic;
            let may_be_original = [destination, &Destination::RetainedBackup]
                .into_iter()
                .any(|reader| protection.is_exposed(site, reader, topic));
            may_be_original
                && !protection.is_applied(site, destination)
                && !uplink.is_some_and(|uplink| uplink.allows(topic))
                && !self.baseline.tolerates(destination, topic, protection)
                && site
                    .settings
                    .rules
                    .targets(mqtt_topic)
                    .iter()
                    .any(|target| {
                        matches_pattern(&target.topic, topic) || is_within(&target.topic, topic)
                    })
        })
    }

    /// Whether a message for this topic may go to the catch-all topic instead.
    #[must_use]
    pub fn admits_fallback(&self, topic: &str) -> bool {
        let (site, protections) = (&self.site, self.baseline.protections.iter());
        let mut own = protections.filter(|protection| {
            protection.redacted != Redacted::Unknown && is_within(topic, &protection.topic)
        });
        let mut uplinks = site.settings.uplinks.iter();
        own.all(|protection| {
            matches_pattern(&protection.topic, CATCH_ALL_TOPIC)
                || (self.baseline).protects(CATCH_ALL_TOPIC, &protection.redacted)
        }) || !uplinks.any(|uplink| !uplink.allows(topic) && site.reaches(uplink, CATCH_ALL_TOPIC))
    }

    fn refusal(&self, exposure: &Exposure<'_>) -> String {
        let (way, protection) = (exposure.way(&self.site), exposure.protection);
        let advice = match protection.redacted.is_in_key() || protection.is_in_force(&self.site) {
            true => exposure.advice(&self.site),
            false if protection.source == ALL_TOPICS => {
                format!(
                    "keep the redaction on all topics; {}",
                    exposure.permission()
                )
            }
            false => format!(
                "keep the redaction on topic {}; {}",
                protection.source,
                exposure.permission()
            ),
        };
        let caution = self.caution(exposure);
        format!("{way}; nothing was changed; {advice}{caution}")
    }

    /// Names the present redactions that the permission for an exposure would switch off too.
    fn caution(&self, exposure: &Exposure<'_>) -> String {
        let mut others = BTreeSet::new();
        for other in &self.baseline.protections {
            let (redacted, transform) = (&other.redacted, &other.transform);
            let is_same = *redacted == exposure.protection.redacted
                && *transform == exposure.protection.transform;
            if is_same || *redacted == Redacted::Unknown || !other.is_in_force(&self.site) {
                continue;
            }
            let ways = other.exposures(&self.site, |to| to == exposure.destination);
            if ways.iter().any(|(_, topic)| {
                is_within(topic, &exposure.topic) || is_within(&exposure.topic, topic)
            }) {
                others.insert(format!("{redacted}, which transform {transform} redacts"));
            }
        }
        if others.is_empty() {
            return String::new();
        }
        let others = shortened(Vec::from_iter(others)).join(", and ");
        format!("; but with that key it also gets {others}")
    }

    /// Judges a change to other settings or transforms.
    ///
    /// # Errors
    /// The ways by which it would let something redacted leave.
    pub fn check(&self, site: Site) -> Result<Review, String> {
        let next = Self::new(&self.baseline, site);
        let (before, mut added) = (self.exposures(), next.exposures());
        added.retain(|exposure| !before.iter().any(|known| known.includes(exposure)));
        let held = added.iter().filter(|exposure| {
            matches!(exposure.treatment, Treatment::Held | Treatment::Remembered)
        });
        let direct_first = |exposure: &&Exposure<'_>| exposure.protection.origin != Origin::Input;
        if let Some(first) = held.clone().min_by_key(direct_first) {
            let place = |exposure: &Exposure<'_>| {
                format!("topic {} to {}", exposure.topic, exposure.destination)
            };
            let mut others: BTreeSet<String> = held.map(place).collect_by_insert();
            others.remove(&place(first));
            let others = shortened(Vec::from_iter(others)).join(", ");
            return Err(match others.is_empty() {
                true => next.refusal(first),
                false => format!("{}; further ways: {others}", next.refusal(first)),
            });
        }
        let exposed = added.iter().map(|exposure| {
            format!(
                "{}; {}{}",
                exposure.detail(&next.site),
                exposure.advice(&next.site),
                next.caution(exposure)
            )
        });
        let gaps = next.baseline.gaps.difference(&self.baseline.gaps);
        let broken = gaps.filter(|gap| gap.moved.is_none()).map(Gap::to_string);
        let warnings = exposed
            .chain(broken)
            .chain(self.side_effects_of_moves(&next))
            .chain(self.site.unmatched_local_patterns(&next.site));
        Ok(Review {
            warnings: shortened(warnings.collect()),
            difference: shortened(self.difference(&next)),
        })
    }

    /// Judges the creation of a topic or a change of its configs, which is planned on `catalog`.
    ///
    /// # Errors
    /// The way by which it would let something redacted reach the bucket.
    pub fn check_command(
        &self,
        catalog: &CatalogSnapshot,
        command: &Command,
    ) -> Result<(), String> {
        let (name, starts_uploads) = if let Command::CreateTopic { name, configs, .. } = command {
            (name.as_str(), is_uploaded(configs))
        } else if let Command::AlterTopicConfigs { topic_id, edits } = command
            && let Some(topic) = catalog.topic_by_id(topic_id)
        {
            let mut configs = ConfigMap::clone(&topic.configs);
            for edit in edits {
                match &edit.value {
                    Some(value) => configs.insert(edit.name.clone(), value.clone()),
                    None => configs.remove(&edit.name),
                };
            }
            (
                &*topic.name,
                is_uploaded(&configs) && !is_uploaded(&topic.configs),
            )
        } else {
            return Ok(());
        };
        let held = starts_uploads.then(|| self.held(&Destination::Bucket, name));
        held.flatten()
            .map_or(Ok(()), |exposure| Err(self.refusal(&exposure)))
    }

    /// One sentence for each move of messages to a topic that lacks something of their old one.
    fn side_effects_of_moves(&self, next: &Self) -> Vec<String> {
        let rules = &self.site.settings.rules;
        let mut sources = self.site.named_topics(rules);
        let delivered = self
            .baseline
            .deliveries
            .iter()
            .map(|delivery| &delivery.topic);
        sources.extend(
            delivered
                .chain(self.baseline.gaps.iter().map(|gap| &gap.topic))
                .cloned(),
        );
        let mut sentences = Vec::new();
        for from in &sources {
            for diversion in self.baseline.moves(&next.site, from) {
                let (filter, to) = (&diversion.filter, &diversion.topic);
                let gaps = next.baseline.gaps.iter().filter(|gap| {
                    gap.topic == *to && gap.moved.as_ref().is_some_and(|moved| moved.from == *from)
                });
                let destinations: BTreeSet<_> =
                    gaps.map(|gap| &gap.destination).collect_by_insert();
                let mut missed = Vec::from_iter(
                    destinations
                        .iter()
                        .map(|name| format!("{name} does not get it")),
                );
                if !diversion.is_untransformed() {
                    missed.extend(next.missed_on_site(from, to));
                }
                if !missed.is_empty() {
                    let missed = missed.join(", and ");
                    sentences.push(format!(
                        "mqtt.rules moves {filter} from topic {from} to topic {to}, but {missed}"
                    ));
                }
            }
        }
        sentences
    }

    /// The transforms and topic configs that the topic `from` has, and the topic `to` lacks.
    fn missed_on_site(&self, from: &str, to: &str) -> Vec<String> {
        let mut missed = Vec::new();
        for place in [Place::Topic, Place::Mirror] {
            let others = self.site.transforms_on(place, to);
            for own in self.site.transforms_on(place, from) {
                // Its protection follows the messages.
                if (own.on, own.builtin) == (Place::Mirror, Some(Builtin::Redact)) {
                    continue;
                }
                let mut others = others.iter();
                if !others.any(|other| (other.builtin, &other.mirror) == (own.builtin, &own.mirror))
                {
                    missed.push(format!("transform {} does not read it", own.name));
                }
            }
        }
        for key in TOPIC_CONFIGS {
            let values = [from, to].map(|name| self.site.catalog.topic(name)?.configs.get(key));
            if let [Some(value), None] = values {
                missed.push(format!("it lacks {key}={value}"));
            }
        }
        missed
    }

    /// The standing warnings: topics that are held back, leave unredacted or have lost a transform.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        let mut exposures = self.exposures();
        exposures.retain(|exposure| exposure.treatment != Treatment::LeftOut);
        let exposed = exposures.iter().take(LINES_MAX).map(|exposure| Warning {
            detail: exposure.detail(&self.site),
            cause: Cause::Exposure {
                transform: exposure.protection.transform.clone(),
                remedy: format!("{}{}", exposure.advice(&self.site), self.caution(exposure)),
            },
        });
        let gaps = self.baseline.gaps.iter().filter(|gap| gap.moved.is_none());
        let gaps = gaps.take(LINES_MAX).map(Gap::warning);
        exposed.chain(self.early_warnings()).chain(gaps).collect()
    }

    /// A warning for each MQTT filter that the rules have moved away from a destination, with that
    /// filter and its new topic. The settings do not say whether any message has moved.
    #[must_use]
    pub fn moves(&self) -> Vec<(Warning, String, String)> {
        let describe = |gap: &Gap| {
            let filter = gap.moved.as_ref()?.filter.clone();
            Some((gap.warning(), filter, gap.topic.clone()))
        };
        self.baseline.gaps.iter().filter_map(describe).collect()
    }

    /// The baseline once the owner has accepted the gaps of a topic, or all gaps, and a sentence
    /// for each of those.
    #[must_use]
    pub fn accept(&self, topic: Option<&str>) -> (Baseline, Vec<String>) {
        let next = self.baseline.without_gaps(topic);
        let accepted = Vec::from_iter(
            self.baseline
                .gaps
                .difference(&next.gaps)
                .map(Gap::to_string),
        );
        (next, accepted)
    }
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if let more @ 1.. = lines.len().saturating_sub(LINES_MAX) {
        lines.truncate(LINES_MAX);
        lines.push(format!("({more} more are not shown)"));
    }
    lines
}
