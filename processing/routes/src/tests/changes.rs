//! Draws sequences of changes, and follows records with the field `ssn` through the site.
//!
//! The model moves the records by itself. It asks the routes only what the broker asks: whether a
//! change is accepted, whether a destination may read a topic, and what it then redacts.

use std::collections::BTreeSet;

use kafka_lite::catalog::Command;
use mqtt_mapping::mapping::{Mapping, Publisher};
use transform::redaction::Lineage;
use transform::{Builtin, Definition, Place, Redaction};

use super::{Bug, Destination, Gateway, PLANTED, Routes, Wanted, mirror, redacting};
use crate::site::is_uploaded;

const SEEDS: u64 = 60;
/// The seeds within which a planted bug must be found.
const PLANTED_SEEDS: u64 = 400;
/// Seeds that have found a bug.
const REGRESSION_SEEDS: [u64; 2] = [108, 652];
const STEPS: usize = 25;

const TOPICS: [&str; 5] = ["gate", "people", "copy", "d.1", "mqtt"];
const RULES: [&str; 6] = [
    "door/1 -> d.1; door/# -> gate",
    "door/# -> gate",
    "door/# -> people",
    "door/1 -> people; door/# -> gate",
    "door/+ -> d.{1}; door/# -> gate",
    "",
];
const SELECTIONS: [&str; 7] = [
    "*",
    "*",
    "gate",
    "copy people",
    "d.1",
    "*.dead-letter",
    "other",
];
const KINDS: [&str; 5] = [
    "redact ssn",
    "redact ssn,pin",
    "redact pin",
    "filter",
    "module",
];

/// SplitMix64, so that a seed replays.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 33).unwrap() % bound
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }
}

fn removes_ssn(transform: &Definition) -> bool {
    transform.builtin == Some(Builtin::Redact) && transform.variables["FIELDS"].contains("ssn")
}

fn source_of(topic: &str) -> &str {
    (topic.trim_end_matches(".dead-letter")).trim_end_matches(".requested")
}

fn is_redacted(routes: &Routes, destination: &Destination, topic: &str) -> bool {
    let mut redaction = routes.read_redaction(Some(destination), topic);
    redaction.redact(None, br#"{"ssn":1}"#) != Redaction::Unchanged
}

struct Model {
    gateway: Gateway,
    random: Random,
    /// The topics that hold a record with the field.
    originals: BTreeSet<String>,
    /// The retained message of `door/1` has it, and was written to this topic.
    retained: Option<String>,
    /// Mirror `old` has run since before the redaction.
    has_old_mirror: bool,
    /// The field stays protected without its transform, since originals have been kept back.
    has_kept_back: bool,
    /// What has happened, for a failure.
    log: Vec<String>,
    refused_count: usize,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let (place, has_old_mirror) = (random.pick(&["ingest", "mirror hq"]), random.below(4) == 0);
        let mut wanted = redacting(place);
        if has_old_mirror {
            // It cannot redact the output of a module, and so keeps getting the field there.
            wanted = (wanted.uplink(mirror("old"), "*", ""))
                .uplink(mirror("hq"), "gate", "")
                .transform("a", "module", "gate", "topic copy");
        }
        let mut gateway = Gateway::new(wanted.clone().without("private"), "gate copy");
        gateway.apply(wanted).unwrap();
        Self {
            gateway,
            random,
            originals: BTreeSet::new(),
            retained: None,
            has_old_mirror,
            has_kept_back: place != "ingest",
            log: vec![format!("seed {seed}, redaction on {place}")],
            refused_count: 0,
        }
    }

    fn draw(&mut self) -> Wanted {
        let (mut wanted, random) = (self.gateway.wanted.clone(), &mut self.random);
        let (topic, name) = (random.pick(&TOPICS), random.pick(&["hq", "new"]));
        let unredacted = if random.below(5) == 0 { topic } else { "" };
        let transform = random.pick(&["private", "a", "b"]);
        match random.below(11) {
            0 | 1 => wanted.uplink(mirror(name), random.pick(&SELECTIONS), unredacted),
            2 => wanted.uplink(
                Destination::Bridge("cloud".to_owned()),
                "door/#",
                unredacted,
            ),
            3 => wanted.bucket(unredacted),
            4 => {
                let index = random.below(wanted.uplinks.len() + 1);
                let removed = wanted.uplinks.keys().nth(index).cloned();
                wanted
                    .uplinks
                    .retain(|destination, _| Some(destination) != removed.as_ref());
                wanted
            }
            5 => wanted.rules(random.pick(&RULES)),
            6 => wanted.without(transform),
            7 => {
                let kind = random.pick(&KINDS);
                let reads_all = topic == "mqtt" && kind.starts_with("redact");
                let input = if reads_all { "*" } else { topic };
                wanted.transform(transform, kind, input, &format!("mirror {name}"))
            }
            8 => wanted.transform(
                transform,
                "redact ssn",
                random.pick(&["gate", topic]),
                "ingest",
            ),
            _ => {
                let input = random.pick(&["gate", "people", "gate.dead-letter"]);
                wanted.transform(
                    random.pick(&["a", "b"]),
                    random.pick(&KINDS),
                    input,
                    "topic copy",
                )
            }
        }
    }

    /// Changes the settings by a checked path or by a restart, or replaces a topic.
    fn change(&mut self) -> Result<(), String> {
        let (wanted, before) = (self.draw(), self.gateway.wanted.clone());
        let (path, held) = (self.random.below(8), self.held());
        self.log.push(format!("path {path}: {wanted:?}"));
        match path {
            0 => self.replace_topic(),
            1..=3 => self.gateway.restart(wanted),
            _ => {
                self.refused_count += usize::from(self.gateway.apply(wanted).is_err());
                if let Some(way) = self.held().difference(&held).next() {
                    return Err(format!("an accepted change holds back {way:?}"));
                }
            }
        }
        self.has_old_mirror &= self.gateway.wanted.uplinks.contains_key(&mirror("old"));
        self.check_gaps(&before)
    }

    /// Deletes a topic, and creates it again as a tiered one.
    fn replace_topic(&mut self) {
        let name = self
            .random
            .pick(&["people", "copy", "gate.dead-letter", "a.dead-letter"]);
        self.log.push(format!("replace {name}"));
        if let Some(topic_id) = self
            .gateway
            .catalog
            .view()
            .topic(name)
            .map(|topic| topic.topic_id)
        {
            self.gateway
                .catalog
                .apply(&Command::DeleteTopic { topic_id });
        }
        self.originals.remove(name);
        self.refused_count += usize::from(self.gateway.create(name, true).is_err());
    }

    fn target(wanted: &Wanted) -> String {
        let rules = Mapping::parse(&wanted.rules).unwrap();
        rules.target("door/1", Publisher::default()).topic
    }

    /// A rule that takes `door/1` from a mirror must leave a warning.
    fn check_gaps(&self, before: &Wanted) -> Result<(), String> {
        let after = &self.gateway.wanted;
        let (from, to) = (Self::target(before), Self::target(after));
        let is_copied = after
            .transforms
            .values()
            .any(|transform| transform.on == Place::Topic && transform.input_topic == to);
        for name in ["hq", "new"] {
            let is_taken =
                from != to && before.is_mirrored(name, &from) && !after.is_mirrored(name, &to);
            let gap = format!("mirror {name} does not get the readings");
            if is_taken
                && !is_copied
                && !self
                    .gateway
                    .warnings()
                    .iter()
                    .any(|warning| warning.starts_with(&gap))
            {
                return Err(format!("no warning that {gap}"));
            }
        }
        Ok(())
    }

    fn write(&mut self, topic: &str, has_ssn: bool) {
        if self.gateway.catalog.view().topic(topic).is_none() {
            self.gateway.create(topic, false).unwrap();
        }
        if has_ssn {
            self.originals.insert(topic.to_owned());
        }
    }

    /// Publishes a message, and lets the transforms between topics and a failing uplink run.
    fn move_records(&mut self) {
        let (topic, transforms) = (
            Self::target(&self.gateway.wanted),
            self.gateway.wanted.transforms.clone(),
        );
        let has_ssn = !transforms.values().any(|transform| {
            transform.on == Place::Ingest
                && transform.input_topic == topic
                && removes_ssn(transform)
        });
        self.write(&topic, has_ssn);
        if self.random.below(3) == 0 {
            self.retained = has_ssn.then(|| topic.clone());
            for suffix in [".dead-letter", ".requested"] {
                self.write(&format!("{topic}{suffix}"), self.originals.contains(&topic));
            }
        }
        for transform in transforms
            .values()
            .filter(|transform| transform.on == Place::Topic)
        {
            let has_ssn = self.originals.contains(&transform.input_topic);
            self.write(
                &transform.output_topics[0],
                has_ssn && !removes_ssn(transform),
            );
            self.write(
                &transform.dead_letter_topic(),
                has_ssn && transform.builtin != Some(Builtin::Redact),
            );
        }
        self.gateway.store(&self.gateway.routes().baseline);
    }

    /// Whether a destination would send the field of a topic, if nothing held it back.
    fn would_send(&self, destination: &Destination, topic: &str) -> bool {
        let wanted = &self.gateway.wanted;
        let is_of_transform = ["a.dead-letter", "b.dead-letter"].contains(&topic);
        match destination {
            Destination::Mirror(name) => {
                let lineage = Lineage::new(wanted.transforms.values(), &[]);
                let chain = lineage.on_mirror((name.as_str(), topic), false);
                let mut first = lineage.first_on_mirror(name, topic).into_iter();
                wanted.is_mirrored(name, topic)
                    && !is_of_transform
                    && !first.any(removes_ssn)
                    && chain.is_ok_and(|chain| !chain.into_iter().any(removes_ssn))
            }
            Destination::Bridge(_) => Mapping::parse(&wanted.rules)
                .unwrap()
                .may_feed(topic, "door/#"),
            Destination::Bucket => (self.gateway.catalog.view().topic(topic))
                .is_some_and(|topic| is_uploaded(&topic.configs)),
            Destination::RetainedBackup => self.retained.as_deref() == Some(topic),
        }
    }

    /// The ways by which the field would leave without permission, each with whether it is open.
    fn ways(&self, routes: &Routes) -> Vec<(Destination, String, bool)> {
        let mut ways = Vec::new();
        for (destination, (_, unredacted)) in &self.gateway.wanted.uplinks {
            let mut topics = self.originals.clone();
            let mut names = Vec::new();
            if *destination == Destination::RetainedBackup {
                topics = self.retained.iter().cloned().collect();
                // A retained message counts as one of the topic that the rules give it now.
                names.push(Self::target(&self.gateway.wanted));
            }
            for topic in topics
                .iter()
                .filter(|topic| self.would_send(destination, topic))
            {
                let own = [topic.as_str(), source_of(topic)];
                let is_allowed = unredacted
                    .iter()
                    .any(|name| own.contains(&name.as_str()) || names.contains(name));
                let leaves = match *destination == Destination::RetainedBackup {
                    true => routes.admits_retained("door/1"),
                    false => routes.admit(destination, topic).is_ok(),
                };
                if !(is_allowed || self.has_old_mirror && *destination == mirror("old")) {
                    ways.push((destination.clone(), topic.clone(), leaves));
                }
            }
        }
        ways
    }

    /// The ways that are held back. Dead letters count as their source.
    fn held(&self) -> BTreeSet<(Destination, String)> {
        let ways = self.ways(&self.gateway.routes()).into_iter();
        let held = ways.filter(|(destination, _, leaves)| {
            !leaves && *destination != Destination::RetainedBackup
        });
        held.map(|(destination, topic, _)| (destination, source_of(&topic).to_owned()))
            .collect()
    }

    /// Whether the owner has ended the redaction: by removing it before any original was kept back,
    /// or together with a permission.
    fn has_ended(&self) -> bool {
        let wanted = &self.gateway.wanted;
        let is_in_force = wanted.transforms.values().any(|transform| {
            transform.on != Place::Topic
                && transform.input_topic == "gate"
                && removes_ssn(transform)
        });
        let has_permission = wanted
            .uplinks
            .values()
            .any(|(_, unredacted)| !unredacted.is_empty());
        !is_in_force && (has_permission || !self.has_kept_back)
    }

    fn run(&mut self) -> Result<(), String> {
        for _ in 0..STEPS {
            self.change()?;
            self.move_records();
            let routes = self.gateway.routes();
            let ways = self.ways(&routes);
            let mut open = ways.iter().filter(|(_, _, leaves)| *leaves);
            if let Some((destination, topic, _)) =
                open.find(|(to, topic, _)| !is_redacted(&routes, to, topic))
            {
                return Err(format!("{destination} got the field from topic {topic}"));
            }
            let held = self.held();
            if !held.is_empty() && self.gateway.warnings().is_empty() {
                return Err(format!("no warning about {held:?}"));
            }
            self.has_kept_back |= (ways.iter()).any(|(to, ..)| *to != Destination::RetainedBackup);
            if self.has_ended() {
                break;
            }
        }
        Ok(())
    }
}

#[test]
fn a_redacted_field_reaches_no_destination_that_was_not_allowed_it() {
    let (mut seeds, mut step_count, mut refused_count) = (0, 0, 0);
    for seed in test_seeds::shifted(0..SEEDS).chain(REGRESSION_SEEDS) {
        seeds += 1;
        let mut model = Model::new(seed);
        let result = model.run();
        result.unwrap_or_else(|failure| panic!("{}\n{failure}", model.log.join("\n")));
        step_count += model.log.len();
        refused_count += model.refused_count;
    }
    assert!(
        step_count > 15 * seeds && refused_count > seeds,
        "{step_count} {refused_count}"
    );
}

#[test]
fn each_planted_bug_lets_the_field_leave() {
    for bug in [
        Bug::IgnoresDeadLetters,
        Bug::IgnoresRules,
        Bug::ForgetsOutputs,
        Bug::ForgetsRemovedRedactions,
        Bug::ForgetsStoredOriginals,
        Bug::ToleratesAnyDestination,
    ] {
        PLANTED.set(Some(bug));
        let leaks = |seed| {
            Model::new(seed)
                .run()
                .is_err_and(|failure| failure.contains("got the field"))
        };
        assert!((0..PLANTED_SEEDS).any(leaks), "{bug:?}");
    }
}
