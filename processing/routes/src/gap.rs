//! Readings that a change has taken away from a destination.
//!
//! A destination that loses a topic or a filter of its own is not tracked here. Its stored position
//! becomes an orphan, which holds the records and has its own warning.

use std::collections::BTreeSet;
use std::fmt;

use kafka_lite::order::CollectByInsert;
use mqtt_mapping::mapping::Mapping;
use serde::{Deserialize, Serialize};

use crate::baseline::Baseline;
use crate::check::{Cause, Warning};
use crate::limits::TIERED_TOPICS_MAX;
use crate::site::{Destination, Site, is_uploaded, overlaps};

/// A topic whose records reach a destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) topic: String,
    pub(crate) destination: Destination,
    /// False if the destination reads only topics that are derived from it.
    pub(crate) is_direct: bool,
}

/// The messages that the rules have moved away from a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Moved {
    pub(crate) filter: String,
    pub(crate) from: String,
}

/// A topic with readings that used to reach a destination, and no longer do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub(crate) topic: String,
    /// `None` if the readings used to reach it through a transform.
    pub(crate) moved: Option<Moved>,
    pub(crate) destination: Destination,
}

impl Gap {
    pub(crate) fn warning(&self) -> Warning {
        Warning {
            detail: self.to_string(),
            cause: Cause::Gap {
                topic: self.topic.clone(),
            },
        }
    }

    /// Whether the topic holds or gets such readings, and the destination still lacks them.
    fn is_open(&self, site: &Site) -> bool {
        let is_fed = |moved: &Moved| {
            let targets = site.settings.rules.targets(&moved.filter);
            targets
                .iter()
                .any(|target| overlaps(&target.topic, &self.topic))
        };
        let uplink = site.uplink(&self.destination);
        uplink.is_some_and(|it| !it.keeps_local(&self.topic) && !site.reaches(it, &self.topic))
            && (site.has_topic(&self.topic) || self.moved.as_ref().is_some_and(is_fed))
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topic, destination) = (&self.topic, &self.destination);
        match &self.moved {
            Some(Moved { filter, from }) => write!(
                formatter,
                "{destination} does not get the readings of {filter} that mqtt.rules has moved \
                 from topic {from} to topic {topic}"
            ),
            None => write!(
                formatter,
                "{destination} no longer gets the readings of topic {topic} through a transform"
            ),
        }
    }
}

/// What reaches each destination under these rules, for the topics that a change can affect.
pub(crate) fn deliveries(site: &Site, rules: &Mapping) -> Vec<Delivery> {
    let mut topics = site.named_topics(rules);
    let listed = site.mirror_patterns().filter(|name| rules.may_make(name));
    topics.extend(listed.map(str::to_owned));
    if site.uplink(&Destination::Bucket).is_some() {
        let tiered = site
            .catalog
            .topics()
            .filter(|topic| is_uploaded(&topic.configs));
        let made = tiered
            .map(|topic| &*topic.name)
            .filter(|name| rules.may_make(name));
        let made: BTreeSet<&str> = made.collect_by_insert();
        topics.extend(made.into_iter().take(TIERED_TOPICS_MAX).map(str::to_owned));
    }
    let mut deliveries = Vec::new();
    for topic in &topics {
        for uplink in &site.settings.uplinks {
            let is_direct = site.reads(uplink, topic);
            let is_tracked = match uplink.destination {
                Destination::Mirror(_) | Destination::Bucket => true,
                // A bridge selects by MQTT topic, so it follows the messages that a rule moves.
                Destination::Bridge(_) => !is_direct,
                Destination::RetainedBackup => false,
            };
            if is_tracked && site.reaches(uplink, topic) {
                deliveries.push(Delivery {
                    topic: topic.clone(),
                    destination: uplink.destination.clone(),
                    is_direct,
                });
            }
        }
    }
    deliveries
}

/// The gaps of a site that follows `previous`.
pub(crate) fn after(previous: &Baseline, site: &Site) -> BTreeSet<Gap> {
    let mut gaps = previous.gaps.clone();
    let delivered = previous
        .deliveries
        .iter()
        .map(|delivery| (&delivery.topic, &delivery.destination));
    let missed = previous
        .gaps
        .iter()
        .map(|gap| (&gap.topic, &gap.destination));
    let has_moves = !previous.has_rules_of(site);
    for (from, destination) in delivered.chain(missed).filter(|_| has_moves) {
        for diversion in previous.moves(site, from) {
            let (filter, from) = (diversion.filter, from.clone());
            gaps.insert(Gap {
                topic: diversion.topic,
                moved: Some(Moved { filter, from }),
                destination: destination.clone(),
            });
        }
    }
    for delivery in previous
        .deliveries
        .iter()
        .filter(|delivery| !delivery.is_direct)
    {
        // A transform may move to another topic along with the messages.
        let topic = &delivery.topic;
        if site.settings.rules.may_make(topic) || !previous.rules().may_make(topic) {
            gaps.insert(Gap {
                topic: topic.clone(),
                moved: None,
                destination: delivery.destination.clone(),
            });
        }
    }
    gaps.retain(|gap| gap.is_open(site));
    gaps
}
