//! Compares the source of each flow with the topics that exist.

use super::spelling::{is_same, is_same_as_filter, is_same_as_pattern};
use super::{Flow, Kind, MqttTopic, Note, Site, Topic};
use crate::limits::MISSPELT_MESSAGES_MIN;

/// A topic with this suffix appears with the first request for the topic without it.
const REQUESTED_SUFFIX: &str = ".requested";

pub(super) struct Sources<'a> {
    flows: &'a [Flow],
    site: &'a Site,
    /// The recent MQTT topics that no rule takes, the latest first.
    unrouted: Vec<&'a MqttTopic>,
    /// Those that no bridge forwards.
    unforwarded: Vec<&'a MqttTopic>,
}

/// A filter that covers another also gets what a misspelt one misses, so it does not count.
fn untaken<'a>(kind: Kind, flows: &[Flow], site: &'a Site) -> Vec<&'a MqttTopic> {
    let filters = flows.iter().filter(|flow| flow.kind == kind);
    let filters = filters.map(|flow| flow.source.as_str());
    let is_broad = |filter: &str| {
        let mut others = filters.clone().filter(|other| *other != filter);
        filter == "#" || others.any(|other| (site.covers)(filter, other))
    };
    let specific = Vec::from_iter(filters.clone().filter(|filter| !is_broad(filter)));
    let is_taken = |name: &str| specific.iter().any(|filter| (site.overlaps)(filter, name));
    let recent = site.mqtt_topics.iter().filter(|topic| topic.is_recent);
    Vec::from_iter(recent.filter(|topic| !topic.is_command && !is_taken(&topic.name)))
}

impl<'a> Sources<'a> {
    pub(super) fn new(flows: &'a [Flow], site: &'a Site) -> Self {
        Self {
            flows,
            site,
            unrouted: untaken(Kind::Rule, flows, site),
            unforwarded: untaken(Kind::BridgeForward, flows, site),
        }
    }

    pub(super) fn judge(&self, flow: &Flow) -> Option<Note> {
        let mut note = match flow.kind {
            Kind::Rule | Kind::BridgeForward if flow.source == "#" => None,
            Kind::Rule => (self.of_order(flow)).or_else(|| self.of_filter(flow, &self.unrouted)),
            Kind::BridgeForward => self.of_filter(flow, &self.unforwarded),
            Kind::Publish => self.of_order(flow).or_else(|| self.of_topic(flow)),
            Kind::Transform | Kind::Mirror => self.of_topic(flow),
            Kind::Downlink => self.of_downlink(flow),
            // They read no topic of this site.
            Kind::Events | Kind::Status | Kind::BridgeSubscription => None,
        }?;
        note.is_about_source = true;
        Some(note)
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &'a Flow> + use<'a> {
        self.flows.iter().filter(move |flow| flow.kind == kind)
    }

    fn targets(&self) -> impl Iterator<Item = &'a String> + use<'a> {
        self.flows.iter().flat_map(|flow| &flow.targets)
    }

    /// Whether the settings name a topic of this source as a target, which will then appear.
    fn is_written(&self, source: &str) -> bool {
        (self.targets()).any(|target| (self.site.matches)(source, target))
    }

    fn last_match(&self, flow: &Flow) -> Option<&'a MqttTopic> {
        let mut topics = self.site.mqtt_topics.iter();
        topics.find(|topic| (self.site.overlaps)(&flow.source, &topic.name))
    }

    /// The first rule that matches takes the record.
    fn of_order(&self, flow: &Flow) -> Option<Note> {
        let (site, source) = (self.site, &flow.source);
        let missed = (flow.passed == 0).then(|| self.last_match(flow)).flatten();
        let hides = |rule: &&Flow| match flow.kind == Kind::Rule {
            true if (site.covers)(&rule.source, source) => true,
            true => missed.is_some_and(|topic| (site.overlaps)(&rule.source, &topic.name)),
            false => (site.matches)(&rule.source, source),
        };
        let mut earlier = (self.of_kind(flow.kind)).take_while(|rule| rule.name != flow.name);
        let name = &earlier.find(hides)?.name;
        Some(Note::new(
            format!("the earlier rule `{name}` hides it"),
            None,
        ))
    }

    fn of_filter(&self, flow: &Flow, untaken: &[&MqttTopic]) -> Option<Note> {
        let filter = &flow.source;
        let named = |topic: &MqttTopic| Some(Topic::Mqtt(topic.name.clone()));
        let matched_ms = self.last_match(flow).map(|topic| topic.time_ms);
        let later = untaken
            .iter()
            .take_while(|it| Some(it.time_ms) > matched_ms);
        let misspelt = Vec::from_iter(later.filter(|it| is_same_as_filter(filter, &it.name)));
        let clause = if let Some(time_ms) = matched_ms {
            let counts = misspelt.iter().map(|topic| topic.count_after(time_ms));
            let is_abandoned = counts.fold(0, u64::saturating_add) >= MISSPELT_MESSAGES_MIN;
            is_abandoned.then(|| format!("messages no longer match {filter}"))?
        } else {
            // The table of topics may not have its messages yet.
            (flow.passed == 0).then(|| format!("no message has matched {filter}"))?
        };
        Some(match (misspelt.first(), untaken.first()) {
            (Some(topic), _) => {
                let advice = "correct the filter, or the topic to which the device publishes; if \
                              both are right, add a filter for that topic";
                Note::new(format!("{clause}, and the closest name is"), named(topic)).advise(advice)
            }
            (None, Some(topic)) => Note::new(
                format!("{clause} yet; the latest topic that no specific filter takes is"),
                named(topic),
            ),
            (None, None) => Note::new(format!("{clause} yet"), None),
        })
    }

    fn of_topic(&self, flow: &Flow) -> Option<Note> {
        let (site, source) = (self.site, &flow.source);
        if site.has_records(source) {
            return None;
        }
        let named = |name: &str| Some(Topic::Kafka(name.to_owned()));
        let topics = site.topics.iter().filter(|topic| !topic.is_internal);
        let mut readable = (topics.map(|topic| &*topic.name)).filter(|it| !self.is_loop(flow, it));
        let mut misspelt = (readable.clone()).filter(|name| is_same_as_pattern(source, name));
        // Only another redaction can do the work of a redaction.
        let is_taken = |name: &str| {
            self.of_kind(flow.kind).any(|other| {
                (other.is_redaction || !flow.is_redaction) && (site.matches)(&other.source, name)
            })
        };
        let closest = |name: &str| {
            let clause = format!("{source} has had no record, and the closest name is");
            Note::new(clause, named(name))
        };
        if !self.is_written(source)
            && let Some(name) = misspelt.clone().find(|name| !is_taken(name))
        {
            let advice = "correct one of the two names: this one, or the other where it is written";
            return Some(closest(name).advise(advice));
        }
        let may_have_source = |other: &Flow| {
            let fits_template = |target: &String| (site.matches)(target, &other.source);
            let requested = other.source.strip_suffix(REQUESTED_SUFFIX);
            site.has_topic(&other.source)
                || requested.is_some_and(|topic| site.has_topic(topic) || self.is_written(topic))
                || self.is_written(&other.source)
                || self.targets().any(fits_template)
        };
        let mut siblings = (self.of_kind(flow.kind)).filter(|other| other.owner == flow.owner);
        if (flow.kind == Kind::Mirror || flow.is_redaction)
            && !siblings.any(may_have_source)
            && let Some(name) = readable.next()
        {
            let verb = if flow.is_redaction {
                "redact"
            } else {
                "forward"
            };
            let clause = format!("no topic matches {source}, and it does not {verb} topic");
            let advice = "correct the name in the settings, or where the records are written";
            return Some(Note::new(clause, named(name)).advise(advice));
        }
        if let Some(name) = misspelt.find(|name| !(site.matches)(source, name)) {
            return Some(closest(name));
        }
        (!site.has_topic(source)).then(|| Note::new(format!("no topic matches {source} yet"), None))
    }

    /// No transform reads its own output, and no mirror what a downlink writes.
    fn is_loop(&self, flow: &Flow, topic: &str) -> bool {
        let writes = |flow: &Flow| flow.targets.iter().any(|it| (self.site.matches)(it, topic));
        writes(flow) || flow.kind == Kind::Mirror && self.of_kind(Kind::Downlink).any(writes)
    }

    /// The centre's other topics are not known here. But a local reader may wait for the name of
    /// the copy in another spelling, and then one of the two is wrong.
    fn of_downlink(&self, flow: &Flow) -> Option<Note> {
        let (site, copy) = (self.site, flow.targets.first()?);
        let readers = self
            .of_kind(Kind::Publish)
            .chain(self.of_kind(Kind::Transform));
        let mut sources = readers.map(|reader| reader.source.as_str());
        let reads_copy =
            |source: &str| (site.matches)(source, copy) || (site.matches)(copy, source);
        if site.has_topic(copy) {
            let clause = format!("no publish rule or transform reads {copy}");
            return (!sources.any(reads_copy)).then(|| Note::new(clause, None));
        }
        let waits_in_vain = |source: &&str| {
            is_same(copy, source)
                && !(reads_copy(source) || site.has_records(source) || self.is_written(source))
        };
        let clause = format!("no topic of the centre has matched {}", flow.source);
        let Some(source) = sources.find(waits_in_vain) else {
            return Some(Note::new(format!("{clause} yet"), None));
        };
        let clause = format!("{clause}, and a publish rule or a transform waits for {source}");
        Some(Note::new(clause, None).advise("spell both like the topic at the centre"))
    }
}
