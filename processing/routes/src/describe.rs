//! The routes as the owner sees them, in `sluice site routes` and in a dry run.

use std::collections::BTreeSet;

use kafka_lite::catalog::check_topic_name;
use kafka_lite::order::CollectByInsert;
use mqtt_mapping::mapping::{Diversion, Rule, matches_pattern};
use mqtt_wire::filter::{is_topic_filter, overlap};
use serde::Serialize;
use transform::{Builtin, Definition, Place};

use crate::check::{Routes, Treatment};
use crate::limits::LISTED_TOPICS_MAX;
use crate::protection::Redacted;
use crate::site::{Destination, Uplink};

/// The way of the records of one topic.
#[derive(Debug, Serialize)]
pub struct Route {
    /// The topic, with `*` for what depends on the message.
    topic: String,
    /// The MQTT rules that write to it.
    rules: Vec<String>,
    /// The transforms that its records pass before they are stored.
    on_ingest: Vec<String>,
    outputs: Vec<Output>,
    destinations: Vec<Arrival>,
}

/// A topic that a transform derives from another.
#[derive(Debug, Serialize)]
struct Output {
    transform: String,
    topic: String,
}

/// How a destination gets a topic.
#[derive(Debug, Serialize)]
struct Arrival {
    destination: String,
    transforms: Vec<String>,
    is_held: bool,
    form: String,
}

impl Route {
    fn steps(&self) -> Vec<String> {
        let rules = self.rules.iter().map(|rule| format!("from MQTT: {rule}"));
        let on_ingest = self
            .on_ingest
            .iter()
            .map(|name| format!("on ingest: transform {name}"));
        let outputs = self.outputs.iter();
        let outputs = outputs
            .map(|Output { transform, topic }| format!("to topic {topic}: transform {transform}"));
        let destinations = self.destinations.iter().map(|arrival| {
            let through = arrival
                .transforms
                .iter()
                .map(|name| format!("transform {name}, "));
            format!(
                "to {}: {}{}",
                arrival.destination,
                String::from_iter(through),
                arrival.form
            )
        });
        rules
            .chain(on_ingest)
            .chain(outputs)
            .chain(destinations)
            .collect()
    }

    /// The route as text.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("topic {}", self.topic)];
        lines.extend(self.steps().iter().map(|step| format!("  {step}")));
        if self.destinations.is_empty() && self.outputs.is_empty() {
            lines.push("  stays on the site".to_owned());
        }
        lines
    }
}

impl Routes {
    /// The routes of a topic or of an MQTT topic or filter, followed by those of derived topics.
    /// Without a name, the routes of all topics. Also returns how many are left out.
    ///
    /// # Errors
    /// The name is neither.
    pub fn describe(&self, name: Option<&str>) -> Result<(Vec<Route>, usize), String> {
        let (topics, rules) = (self.topics(), &self.site.settings.rules);
        let all_targets = rules.targets("#");
        let Some(name) = name else {
            let listed = topics.iter().take(LISTED_TOPICS_MAX);
            let routes = Vec::from_iter(listed.map(|topic| self.route(topic, &all_targets, "")));
            return Ok((routes, topics.len().saturating_sub(LISTED_TOPICS_MAX)));
        };
        let is_known = topics.iter().any(|topic| topic == name);
        if !is_known && !is_topic_filter(name) {
            return Err("expected the name of a topic, an MQTT topic or an MQTT filter".to_owned());
        }
        // An unknown name without a slash can be either.
        let mut routes = Vec::new();
        if is_known || check_topic_name(name).is_ok() {
            routes.push(self.route(name, &all_targets, ""));
        }
        let targets = if is_known {
            Vec::new()
        } else {
            rules.targets(name)
        };
        for target in &targets {
            if routes.iter().all(|route| route.topic != target.topic) {
                routes.push(self.route(&target.topic, &targets, name));
            }
        }
        for first in Vec::from_iter(routes.iter().map(|route| route.topic.clone())) {
            for topic in self.site.with_derived(&first) {
                if routes.iter().all(|route| route.topic != topic) {
                    routes.push(self.route(topic, &[], ""));
                }
            }
        }
        Ok((routes, 0))
    }

    /// The topics that the settings name, and then the other existing ones.
    fn topics(&self) -> Vec<String> {
        let named = self.site.named_topics(&self.site.settings.rules);
        let others = self
            .site
            .existing_topics()
            .filter(|name| !named.contains(*name));
        let others: BTreeSet<String> = others.map(str::to_owned).collect_by_insert();
        named.into_iter().chain(others).collect()
    }

    /// The route of a topic. If `filter` is not empty, only bridges that forward it are included.
    fn route(&self, topic: &str, targets: &[Diversion<'_>], filter: &str) -> Route {
        let site = &self.site;
        let own = targets
            .iter()
            .filter(|target| matches_pattern(&target.topic, topic));
        let rules = own.map(|target| {
            target
                .rule
                .map_or("messages that no rule matches", Rule::text)
        });
        let is_selected = |uplink: &&Uplink| {
            let is_bridge = matches!(uplink.destination, Destination::Bridge(_));
            let mut forwarded = uplink.selection.iter();
            let is_left_out = site.left_out.iter().any(|(mirror, private)| {
                matches!(&uplink.destination, Destination::Mirror(name) if name == mirror)
                    && private == topic
            });
            site.reads(uplink, topic)
                && !is_left_out
                && (!is_bridge
                    || filter.is_empty()
                    || forwarded.any(|forwarded| overlap(forwarded, filter)))
        };
        let mut outputs = Vec::new();
        for transform in site.transforms_on(Place::Topic, topic) {
            outputs.extend(transform.output_topics.iter().map(|output| Output {
                transform: title(transform),
                topic: output.clone(),
            }));
        }
        let uplinks = site.settings.uplinks.iter().filter(is_selected);
        Route {
            topic: topic.to_owned(),
            rules: rules.map(str::to_owned).collect(),
            on_ingest: site
                .transforms_on(Place::Ingest, topic)
                .into_iter()
                .map(title)
                .collect(),
            outputs,
            destinations: uplinks.map(|uplink| self.arrival(uplink, topic)).collect(),
        }
    }

    fn arrival(&self, uplink: &Uplink, topic: &str) -> Arrival {
        let (site, destination) = (&self.site, &uplink.destination);
        let chain = site.chain(destination, topic).unwrap_or_default();
        let exposures = self.exposures_of(destination, topic);
        let mut stopped = exposures.iter();
        let stopped = stopped.find(|exposure| {
            matches!(
                exposure.treatment,
                Treatment::Held | Treatment::Skipping | Treatment::LeftOut
            )
        });
        let applied = self.applied(destination, topic);
        let protections = self.baseline.protections.iter();
        let exposed =
            protections.filter(|protection| protection.is_exposed(site, destination, topic));
        let exposed = exposed.filter(|protection| {
            protection.redacted != Redacted::Unknown
                && !applied.contains(protection)
                && !self.is_removed_on_read(destination, topic, &protection.redacted)
        });
        let (earlier, exposed): (Vec<_>, Vec<_>) =
            exposed.partition(|protection| protection.is_about_earlier_records(destination));
        let permission = if uplink.allows(topic) {
            "allowed"
        } else {
            "not allowed"
        };
        let exposed = Vec::from_iter(exposed.iter().map(|protection| &protection.redacted));
        let with = exposed
            .iter()
            .map(|redacted| format!("with {redacted} ({permission})"));
        let on_ingest = site.transforms_on(Place::Ingest, topic);
        let removed = on_ingest
            .iter()
            .chain(&chain)
            .flat_map(|transform| Redacted::by(transform))
            .chain(applied.iter().map(|protection| protection.redacted.clone()));
        let removed: BTreeSet<Redacted> = removed.collect_by_insert();
        let without = removed
            .into_iter()
            .filter(|removed| *removed != Redacted::Unknown && !exposed.contains(&removed));
        let mut parts = Vec::from_iter(
            without
                .map(|removed| format!("without {removed}"))
                .chain(with),
        );
        parts.dedup();
        if !earlier.is_empty() {
            parts.push("records from before the redaction are unredacted".to_owned());
        }
        let form = match stopped {
            Some(exposure) => format!("held back, because of {}", exposure.protection.redacted),
            None if !parts.is_empty() => parts.join(", "),
            None if chain.is_empty() => "as stored".to_owned(),
            None => "transformed".to_owned(),
        };
        Arrival {
            destination: destination.to_string(),
            transforms: chain.into_iter().map(title).collect(),
            is_held: stopped.is_some(),
            form,
        }
    }

    /// The steps that end, after `- `, and those that begin, after `+ `.
    pub(crate) fn difference(&self, next: &Self) -> Vec<String> {
        let both = [self, next].map(|routes| {
            let topics = routes.topics();
            let known: BTreeSet<String> = topics.iter().cloned().collect_by_insert();
            (
                routes,
                topics,
                known,
                routes.site.settings.rules.targets("#"),
            )
        });
        let listed = both
            .iter()
            .flat_map(|(_, topics, ..)| topics.iter().take(LISTED_TOPICS_MAX));
        let listed: BTreeSet<&String> = listed.collect_by_insert();
        let mut lines = Vec::new();
        for topic in listed {
            let [before, after] = both.each_ref().map(|(routes, _, known, targets)| {
                let route = known
                    .contains(topic)
                    .then(|| routes.route(topic, targets, ""));
                route.map(|route| route.steps()).unwrap_or_default()
            });
            for (sign, steps, others) in [('-', &before, &after), ('+', &after, &before)] {
                let differing = steps.iter().filter(|step| !others.contains(step));
                lines.extend(differing.map(|step| format!("{sign} topic {topic} {step}")));
            }
        }
        lines
    }
}

/// The name of a transform and its kind, as in `private (redact)`.
fn title(transform: &Definition) -> String {
    let kind = transform.builtin.map_or("module", Builtin::name);
    format!("{} ({kind})", transform.name)
}
