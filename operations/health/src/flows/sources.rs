//! Finds the flows whose source does not exist, and the names that they may have meant.

use std::collections::BTreeMap;

use super::spelling::{is_similar, is_similar_to_filter, is_similar_to_pattern};
use super::{Absence, Flow, Kind};

/// A topic that exists.
#[derive(Clone, Debug)]
pub struct Name {
    /// Its name.
    pub text: String,
    /// A flow may have meant it. That is false for the broker's own topics, and for an MQTT topic
    /// without a recent message.
    pub is_candidate: bool,
}

/// The Kafka topics or the MQTT topics of the site.
#[derive(Clone, Debug)]
pub struct Names {
    /// All of them.
    pub all: Vec<Name>,
    /// Whether a pattern or a filter matches a name.
    pub matches: fn(&str, &str) -> bool,
}

/// The MQTT topics that no flow of a kind and owner takes, once a flow has needed them.
type Untaken = BTreeMap<(Kind, String), Vec<String>>;

impl Names {
    fn has_match(&self, source: &str) -> bool {
        let mut names = self.all.iter();
        names.any(|name| (self.matches)(source, &name.text))
    }

    fn candidates(&self) -> impl Iterator<Item = &str> {
        let candidates = self.all.iter().filter(|name| name.is_candidate);
        candidates.map(|name| name.text.as_str())
    }
}

/// Whether [`find_absent_sources`] would read the MQTT topics.
pub fn needs_mqtt_topics(flows: &[Flow]) -> bool {
    let has_filter = |flow: &Flow| matches!(flow.kind, Kind::Rule | Kind::BridgeForward);
    let mut idle = flows.iter().filter(|flow| flow.passed == 0);
    idle.any(|flow| has_filter(flow) && flow.source != "#")
}

/// Sets the absence of each flow that has passed nothing.
pub fn find_absent_sources(flows: &mut [Flow], topics: &Names, mqtt_topics: &Names) {
    let mut untaken = Untaken::new();
    let find = |flow: &Flow| match flow.kind {
        _ if flow.passed > 0 => None,
        Kind::Rule | Kind::BridgeForward => of_filter(flow, flows, mqtt_topics, &mut untaken),
        Kind::Transform | Kind::Mirror | Kind::Publish => of_topic(flow, flows, topics),
        Kind::Downlink => of_downlink(flow, flows, topics),
        // The names at the other side are not known here.
        Kind::Status | Kind::BridgeSubscription => None,
        // It reads no topic.
        Kind::Events => None,
    };
    let absences = Vec::from_iter(flows.iter().map(find));
    for (flow, absence) in flows.iter_mut().zip(absences) {
        flow.absence = absence;
    }
}

/// The flows of the same kind and owner, including this one.
fn siblings<'a>(flow: &'a Flow, flows: &'a [Flow]) -> impl Iterator<Item = &'a Flow> {
    let is_sibling = |other: &&Flow| other.kind == flow.kind && other.owner == flow.owner;
    flows.iter().filter(is_sibling)
}

/// Whether a flow is configured to write what this source matches, which will then appear.
fn is_written(source: &str, flows: &[Flow], topics: &Names) -> bool {
    let mut targets = flows.iter().flat_map(|flow| &flow.targets);
    targets.any(|target| (topics.matches)(source, target))
}

fn of_filter(flow: &Flow, flows: &[Flow], names: &Names, untaken: &mut Untaken) -> Option<Absence> {
    if names.has_match(&flow.source) {
        return None;
    }
    let find_untaken = || {
        // A broader filter also gets the messages that a mistyped one misses.
        let is_broader = |other: &&Flow| {
            let mut narrower = siblings(flow, flows).filter(|third| third.source != other.source);
            other.source == "#"
                || narrower.any(|third| (names.matches)(&other.source, &third.source))
        };
        let takers = Vec::from_iter(siblings(flow, flows).filter(|other| !is_broader(other)));
        let is_taken = |name| {
            takers
                .iter()
                .any(|other| (names.matches)(&other.source, name))
        };
        let candidates = names.candidates().filter(|name| !is_taken(name));
        candidates.map(str::to_owned).collect()
    };
    let key = (flow.kind, flow.owner.clone());
    let mut candidates = untaken.entry(key).or_insert_with(find_untaken).iter();
    let similar = candidates.find(|name| is_similar_to_filter(&flow.source, name))?;
    Some(Absence::Similar(similar.clone()))
}

fn of_topic(flow: &Flow, flows: &[Flow], topics: &Names) -> Option<Absence> {
    if topics.has_match(&flow.source) {
        return None;
    }
    if is_written(&flow.source, flows, topics) {
        return Some(Absence::Awaited);
    }
    let may_be_meant = |name: &&str| may_read(flow, name, flows, topics);
    let mut similar =
        (topics.candidates()).filter(|name| is_similar_to_pattern(&flow.source, name));
    if let Some(name) = similar.find(may_be_meant) {
        return Some(Absence::Similar(name.to_owned()));
    }
    let has_source =
        |other: &Flow| topics.has_match(&other.source) || is_written(&other.source, flows, topics);
    if (flow.kind == Kind::Mirror || flow.is_redaction)
        && !siblings(flow, flows).any(has_source)
        && let Some(name) = topics.candidates().find(may_be_meant)
    {
        return Some(Absence::Unrelated(name.to_owned()));
    }
    Some(Absence::Awaited)
}

/// Whether a flow could read a topic, and none of its siblings does. No transform reads its own
/// output, and no mirror what a downlink writes.
fn may_read(flow: &Flow, topic: &str, flows: &[Flow], topics: &Names) -> bool {
    let matches = |pattern: &String| (topics.matches)(pattern, topic);
    let is_copied =
        |other: &Flow| other.kind == Kind::Downlink && other.targets.iter().any(matches);
    let is_loop = match flow.kind == Kind::Mirror {
        true => flows.iter().any(is_copied),
        false => flow.targets.iter().any(matches),
    };
    !is_loop && !siblings(flow, flows).any(|other| matches(&other.source))
}

/// The centre's other topics are not known here. But a local reader may wait for almost the name
/// that the downlink would give its copy, and then one of the two is wrong.
fn of_downlink(flow: &Flow, flows: &[Flow], topics: &Names) -> Option<Absence> {
    let copy = flow.targets.first()?;
    if topics.has_match(copy) {
        return None;
    }
    let is_reader = |other: &&Flow| matches!(other.kind, Kind::Publish | Kind::Transform);
    let waits_in_vain = |reader: &&Flow| {
        is_similar(copy, &reader.source)
            && reader.passed == 0
            && !is_written(&reader.source, flows, topics)
            && !(topics.matches)(copy, &reader.source)
    };
    Some(match flows.iter().filter(is_reader).find(waits_in_vain) {
        Some(reader) => Absence::Similar(reader.source.clone()),
        None => Absence::Awaited,
    })
}
