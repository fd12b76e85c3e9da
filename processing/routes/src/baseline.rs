//! What is remembered of earlier settings, so that a start can be judged like any other change.
//!
//! Layout            docs/formats/routes.md.

use std::collections::BTreeSet;

use kafka_lite::catalog::{CatalogSnapshot, MIRROR_TOPIC, TIER_SPACE};
use mqtt_mapping::mapping::{Diversion, Mapping, matches_pattern};
use mqtt_mapping::renaming::Renaming;
use mqtt_wire::filter::covers;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use transform::redaction::REQUESTED_SUFFIX;

use crate::early::{self, EarlyRecords};
use crate::gap::{self, Delivery, Gap};
use crate::keys::{self, CopiedField};
use crate::limits::PART_BYTES;
use crate::protection::{self, Origin, Protection, Redacted};
use crate::site::{Destination, LOCAL_MARK, Site, Subscription, Uplink, is_within};

/// The catalog's space of the baseline.
pub const SPACE: &str = "routes";

const VERSION: u8 = 1;

/// A destination that got a topic before a redaction that it cannot apply, and keeps getting it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Tolerated {
    destination: Destination,
    topic: String,
    redacted: Redacted,
    /// The input of that redaction. The same field may reach the topic from another one later.
    source: String,
    /// It covers only the records from before a redaction on ingest, and causes no warning.
    #[serde(default)]
    is_for_earlier_records: bool,
}

/// The state against which the next settings are judged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    #[serde(serialize_with = "write_rules", deserialize_with = "read_rules")]
    rules: Mapping,
    subscriptions: Vec<Subscription>,
    /// Each destination with its [`Uplink::selection`].
    selections: Vec<(Destination, Vec<String>)>,
    /// Each destination with its [`Uplink::addresses`].
    #[serde(default)]
    addresses: Vec<(Destination, Vec<String>)>,
    pub(crate) deliveries: Vec<Delivery>,
    pub(crate) protections: Vec<Protection>,
    tolerated: BTreeSet<Tolerated>,
    pub(crate) gaps: BTreeSet<Gap>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) early_records: BTreeSet<EarlyRecords>,
    /// The name and the input topic of each module on ingest. Only releases up to 0.7.0 wrote it.
    #[serde(default, skip_serializing)]
    pub(crate) ingest_modules: Vec<(String, String)>,
    /// See [`early::modules`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) modules: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) copied_fields: BTreeSet<CopiedField>,
    /// The topics whose timestamps may be those of devices.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) timed_topics: BTreeSet<String>,
    /// Each mirror and topic that has or had a transform, while the topic exists.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    transformed_topics: BTreeSet<(String, String)>,
    /// It stands for a run of an older release with destinations, which had the same transforms.
    #[serde(skip)]
    pub(crate) is_assumed: bool,
}

impl Baseline {
    /// The baseline of a site that starts without a stored one. If the site has run before, its
    /// destinations are taken to be those of the last run. A bridge leaves no trace in the catalog,
    /// so it counts only after a release that stored no baseline for it.
    #[must_use]
    pub fn assumed(site: &Site, may_predate_baselines: bool) -> Self {
        let catalog = &site.catalog;
        if catalog.user_topics_count() == 0 {
            return Self {
                modules: early::modules(site),
                ..Self::default()
            };
        }
        let has_run = |uplink: &Uplink| match uplink.destination {
            Destination::Mirror(_) => catalog.topic(MIRROR_TOPIC).is_some(),
            Destination::Bridge(_) => may_predate_baselines,
            Destination::Bucket | Destination::RetainedBackup => {
                catalog.entries_changed_at(TIER_SPACE) > 0
            }
        };
        let mut baseline = Self::outline(site, &site.history.rules().incoming, has_run);
        (baseline.deliveries).retain(|delivery| site.has_topic(&delivery.topic));
        baseline.is_assumed = !baseline.selections.is_empty();
        baseline
    }

    /// A baseline without protections and gaps, for the destinations that pass a test.
    fn outline(site: &Site, rules: &Mapping, is_included: impl Fn(&Uplink) -> bool) -> Self {
        let uplinks = site
            .settings
            .uplinks
            .iter()
            .filter(|uplink| is_included(uplink));
        let selections =
            uplinks.map(|uplink| (uplink.destination.clone(), uplink.stored_selection()));
        Self {
            rules: rules.clone(),
            subscriptions: site.settings.subscriptions.clone(),
            selections: selections.collect(),
            deliveries: gap::deliveries(site, rules),
            modules: early::modules(site),
            ..Self::default()
        }
    }

    /// The baseline once `site` is in force.
    pub(crate) fn after(&self, site: &Site) -> Self {
        // Leaving retained messages out stops no stream, so a new redaction covers them at once.
        let is_stream = |uplink: &Uplink| uplink.destination != Destination::RetainedBackup;
        let mut next = Self::outline(site, &site.settings.rules, is_stream);
        (next.protections, next.gaps) = (protection::after(self, site), gap::after(self, site));
        next.early_records = early::after(self, site);
        next.copied_fields = keys::after(self, site);
        next.timed_topics = keys::timed_topics(self, site);
        next.transformed_topics = self.transformed_topics_after(site);
        for uplink in &site.settings.uplinks {
            (next.addresses).push((uplink.destination.clone(), uplink.addresses.clone()));
        }
        for protection in &next.protections {
            let (source, redacted) = (&protection.source, &protection.redacted);
            // A destination that has applied a redaction must not return to the originals. The
            // entries for earlier records stay, because they cause no warning in any release.
            let may_be_tolerated = |destination: &Destination| {
                !protection.is_applied(site, destination)
                    || protection.is_about_earlier_records(destination)
            };
            for (uplink, topic) in protection.exposures(site, may_be_tolerated) {
                let is_for_earlier_records =
                    protection.is_about_earlier_records(&uplink.destination);
                let is_new = match is_for_earlier_records {
                    true => protection::of_input(&self.protections, source, redacted).is_none(),
                    false => !redacted.is_in_key() && self.is_new(site, protection),
                };
                let is_older = self.tolerates(&uplink.destination, &topic, protection)
                    || is_new && self.had_selected(uplink, &topic)
                    || is_new && self.had_backed_up(uplink) && protection.is_between_topics(site);
                // Another centre gets the new records, and not those that were already sent.
                let is_unchanged =
                    || !self.has_moved(uplink) && !self.has_widened(site, uplink, &topic);
                if is_older && (is_for_earlier_records || is_unchanged()) {
                    next.tolerated.insert(Tolerated {
                        destination: uplink.destination.clone(),
                        topic,
                        redacted: protection.redacted.clone(),
                        source: protection.source.clone(),
                        is_for_earlier_records,
                    });
                }
            }
        }
        next.tolerated
            .retain(|entry| entry.redacted != Redacted::Unknown);
        next
    }

    fn transformed_topics_after(&self, site: &Site) -> BTreeSet<(String, String)> {
        let mut topics = self.transformed_topics.clone();
        topics.retain(|(_, topic)| site.has_topic(topic));
        for definition in &site.transforms.definitions {
            if let Some(mirror) = &definition.mirror {
                topics.insert((mirror.clone(), definition.input_topic.clone()));
            }
        }
        topics
    }

    /// The mirrors that may have sent records of a topic through a transform, under the names
    /// that they had then.
    pub fn transforming_mirrors(&self, topic: &str) -> impl Iterator<Item = &str> {
        let all = self.transformed_topics.iter();
        all.filter(move |(_, transformed)| matches_pattern(transformed, topic))
            .map(|(mirror, _)| mirror.as_str())
    }

    /// Whether a protection begins with a redaction that this baseline lacks, and is for a topic
    /// that destinations may have read before.
    fn is_new(&self, site: &Site, protection: &Protection) -> bool {
        let is_known = |topic| self.protects(topic, &protection.redacted);
        // The protection of the source may have ended before that of the topics it has spread to.
        let lineage = (&protection.source, &protection.redacted);
        let mut earlier = self.active_protections();
        !earlier.any(|earlier| (&earlier.source, &earlier.redacted) == lineage)
            && !is_known(&protection.source)
            && !is_known(&protection.topic)
            && (protection.origin == Origin::Input || site.has_topic(&protection.topic))
    }

    /// The protections, without those that only cover copies of records from before a redaction.
    fn active_protections(&self) -> impl Iterator<Item = &Protection> {
        let all = self.protections.iter();
        all.filter(|protection| !protection.is_copy_of_earlier_records())
    }

    /// Whether a destination has none of its earlier addresses, so that it may be another party.
    fn has_moved(&self, uplink: &Uplink) -> bool {
        self.addresses.iter().any(|(destination, earlier)| {
            *destination == uplink.destination
                && !earlier.is_empty()
                && !earlier.iter().any(|known| uplink.addresses.contains(known))
        })
    }

    /// Whether a bridge has a new filter that may match further messages of a topic.
    fn has_widened(&self, site: &Site, uplink: &Uplink, topic: &str) -> bool {
        let mut selections = self.selections.iter();
        let earlier = selections.find(|(destination, _)| *destination == uplink.destination);
        let Some((Destination::Bridge(_), earlier)) = earlier else {
            return false;
        };
        let mut added = uplink.selection.clone();
        added.retain(|filter| !earlier.iter().any(|wide| covers(wide, filter)));
        !added.is_empty() && site.is_bridged(&added, topic)
    }

    /// Whether this is the backup of retained messages, and the site had its bucket before.
    fn had_backed_up(&self, uplink: &Uplink) -> bool {
        let mut earlier = self.selections.iter();
        uplink.destination == Destination::RetainedBackup
            && earlier.any(|(destination, _)| *destination == Destination::Bucket)
    }

    fn had_selected(&self, uplink: &Uplink, topic: &str) -> bool {
        let mut selections = self.selections.iter();
        let earlier = selections.find(|(destination, _)| *destination == uplink.destination);
        earlier.is_some_and(|(destination, earlier)| match destination {
            _ if *earlier == uplink.selection => true,
            Destination::Mirror(_) => {
                let mut local = earlier.iter().filter_map(|it| it.strip_prefix(LOCAL_MARK));
                earlier
                    .iter()
                    .any(|pattern| matches_pattern(pattern, topic))
                    && !local.any(|pattern| matches_pattern(pattern, topic))
            }
            Destination::Bridge(_) | Destination::Bucket | Destination::RetainedBackup => {
                let mut filters = uplink.selection.iter();
                filters.all(|filter| earlier.iter().any(|wide| covers(wide, filter)))
            }
        })
    }

    /// Whether a destination keeps getting a topic in spite of a protection.
    pub(crate) fn tolerates(
        &self,
        destination: &Destination,
        topic: &str,
        protection: &Protection,
    ) -> bool {
        protection.redacted == Redacted::Unknown
            || self.tolerated.iter().any(|entry| {
                (entry.destination == *destination || planted!(ToleratesAnyDestination))
                    && (&entry.redacted, &entry.source)
                        == (&protection.redacted, &protection.source)
                    && (!entry.is_for_earlier_records
                        || protection.is_about_earlier_records(destination))
                    // Who has had the earlier records may also get later copies of them.
                    && (is_within(topic, &entry.topic)
                        || entry.is_for_earlier_records && entry.topic == entry.source)
            })
    }

    pub(crate) fn protects(&self, topic: &str, redacted: &Redacted) -> bool {
        let mut all = self.active_protections();
        all.any(|protection| protection.topic == topic && protection.redacted == *redacted)
    }

    pub(crate) const fn rules(&self) -> &Mapping {
        &self.rules
    }

    /// Whether `site` has the same rules and subscriptions, and so moves no messages.
    pub(crate) fn has_rules_of(&self, site: &Site) -> bool {
        self.rules == site.settings.rules && self.subscriptions == site.settings.subscriptions
    }

    /// The messages that `site` takes away from the topics of a pattern, by its rules or by a
    /// bridge's prefix.
    pub(crate) fn moves<'a>(&self, site: &'a Site, pattern: &str) -> Vec<Diversion<'a>> {
        let mut moves = self.moves_from(site, pattern);
        if pattern.contains('*') && self.rules != site.settings.rules {
            for target in self.rules.targets("#") {
                if target.topic != pattern && matches_pattern(pattern, &target.topic) {
                    moves.extend(self.moves_from(site, &target.topic));
                }
            }
        }
        moves
    }

    fn moves_from<'a>(&self, site: &'a Site, topic: &str) -> Vec<Diversion<'a>> {
        let (rules, mut moves) = (&site.settings.rules, Vec::new());
        if !self.rules.may_make(topic) {
            return moves;
        }
        if self.rules != *rules {
            moves = self.rules.moves(rules, topic, "#", ["", ""]);
        }
        for next in &site.settings.subscriptions {
            let mut earlier = self.subscriptions.iter();
            let Some(earlier) = earlier.find(|earlier| {
                earlier.bridge == next.bridge
                    && (&earlier.strip, &earlier.prefix) != (&next.strip, &next.prefix)
            }) else {
                continue;
            };
            let renamings = [earlier, next].map(|subscription| Renaming {
                filters: &[],
                stripped: &subscription.strip,
                added: &subscription.prefix,
            });
            for filter in &next.filters {
                let (source, [old, new]) = Renaming::compare(renamings.each_ref(), filter);
                for mut diversion in self.rules.moves(rules, topic, source, [&old, &new]) {
                    // The local name, which the rules see. A wildcard takes a whole level.
                    let is_wildcard = diversion.filter.starts_with(['+', '#']);
                    let levels = new.rfind('/').and_then(|end| new.get(..=end));
                    let prefix = if is_wildcard {
                        levels.unwrap_or("")
                    } else {
                        &new
                    };
                    diversion.filter.insert_str(0, prefix);
                    moves.push(diversion);
                }
            }
        }
        moves
    }

    /// This baseline without the gaps of a topic, or without any.
    pub(crate) fn without_gaps(&self, topic: Option<&str>) -> Self {
        let mut next = self.clone();
        (next.gaps).retain(|gap| topic.is_some_and(|topic| gap.topic != topic));
        next
    }

    /// Whether [`Self::has_device_times`] is true of any topic.
    #[must_use]
    pub fn has_timed_topics(&self) -> bool {
        !self.timed_topics.is_empty()
    }

    /// Whether a topic may have records whose timestamps a rule has taken from the payload.
    #[must_use]
    pub fn has_device_times(&self, topic: &str) -> bool {
        let original = topic.strip_suffix(REQUESTED_SUFFIX).unwrap_or(topic);
        let mut patterns = self.timed_topics.iter();
        patterns
            .any(|pattern| matches_pattern(pattern, topic) || matches_pattern(pattern, original))
    }

    /// Whether [`Self::assumed`] could not stand in for it at the next start.
    #[must_use]
    pub fn is_worth_storing(&self, catalog: &CatalogSnapshot) -> bool {
        let mut destinations = self.selections.iter().map(|(destination, _)| destination);
        !self.protections.is_empty()
            || !self.gaps.is_empty()
            || !self.copied_fields.is_empty()
            || self.has_timed_topics()
            || !self.early_records.is_empty()
            // The next start may add a redaction and a destination together.
            || !self.selections.is_empty() && catalog.user_topics_count() > 0
            || self.deliveries.iter().any(|delivery| !delivery.is_direct)
            || destinations.any(|destination| *destination == Destination::Bucket)
    }

    /// Reads the baseline of a catalog; `None` if it has none.
    ///
    /// # Errors
    /// A newer release has written it.
    pub fn stored(catalog: &CatalogSnapshot) -> Result<Option<Self>, String> {
        let parts = Vec::from_iter(catalog.entries(SPACE).map(|(_, part)| part));
        match parts.concat().as_slice() {
            [] => Ok(None),
            [VERSION, json @ ..] => serde_json::from_slice(json)
                .map(Some)
                .map_err(|error| error.to_string()),
            [version, ..] => Err(format!(
                "it has version {version}, and this release reads {VERSION}"
            )),
        }
    }

    /// The keys of [`SPACE`] that must be set or removed to store it, in one change.
    #[must_use]
    #[expect(
        clippy::expect_used,
        clippy::missing_panics_doc,
        reason = "it cannot fail"
    )]
    pub fn entries(&self, catalog: &CatalogSnapshot) -> Vec<(String, Option<Vec<u8>>)> {
        let json = serde_json::to_vec(self).expect("its maps have text keys");
        let bytes = [&[VERSION], json.as_slice()].concat();
        let parts = bytes.chunks(PART_BYTES).enumerate();
        let mut entries =
            Vec::from_iter(parts.map(|(index, part)| (format!("{index:04}"), Some(part.to_vec()))));
        let surplus = catalog.entries(SPACE).skip(entries.len());
        entries.extend(surplus.map(|(key, _)| (key.to_owned(), None)));
        entries.retain(|(key, part)| catalog.entry(SPACE, key) != part.as_deref());
        entries
    }
}

fn write_rules<S: Serializer>(rules: &Mapping, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&rules.text())
}

fn read_rules<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Mapping, D::Error> {
    Mapping::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}
