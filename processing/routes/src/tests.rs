//! A site for tests, and examples of single changes. `tests/changes.rs` draws sequences of them.

mod applied;
mod changes;
mod early;
mod keys;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_lite::catalog::{Catalog, Command, PartitionAssignment, Replica};
use kafka_lite::topic_config::ConfigMap;
use mqtt_mapping::mapping::{Mapping, Outgoing, matches_pattern};
use transform::{Builtin, Definition, Place};

use crate::{Baseline, Destination, Review, Routes, SPACE, Settings, Site, TransformList, Uplink};

/// A plausible mistake, which the drawn changes must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The dead letters of a topic count as another topic.
    IgnoresDeadLetters,
    /// A protection does not follow the messages that a rule moves.
    IgnoresRules,
    /// A derived topic loses its protection with the transform that wrote it.
    ForgetsOutputs,
    /// A protection ends with its transform.
    ForgetsRemovedRedactions,
    /// A restored redaction on ingest counts for the records that were stored without it.
    ForgetsStoredOriginals,
    /// What one destination got before the redaction, every destination may get.
    ToleratesAnyDestination,
}

thread_local! {
    pub(crate) static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// What the owner has configured.
#[derive(Clone, Debug, Default)]
struct Wanted {
    rules: String,
    /// The selection and the key `unredacted` of each destination.
    uplinks: BTreeMap<Destination, (Vec<String>, Vec<String>)>,
    transforms: BTreeMap<String, Definition>,
}

fn mirror(name: &str) -> Destination {
    Destination::Mirror(name.to_owned())
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

impl Wanted {
    fn rules(mut self, rules: &str) -> Self {
        rules.clone_into(&mut self.rules);
        self
    }

    fn uplink(mut self, destination: Destination, selection: &str, unredacted: &str) -> Self {
        (self.uplinks).insert(destination, (words(selection), words(unredacted)));
        self
    }

    fn bucket(self, unredacted: &str) -> Self {
        let with_records = self.uplink(Destination::Bucket, "", unredacted);
        with_records.uplink(Destination::RetainedBackup, "", unredacted)
    }

    /// `place` is `ingest`, `mirror NAME` or `topic OUTPUT`. `kind` is `module`, or a built-in with
    /// its fields.
    fn transform(mut self, name: &str, kind: &str, input: &str, place: &str) -> Self {
        let (builtin, fields) = kind.split_once(' ').unwrap_or((kind, ""));
        let (place, target) = place.split_once(' ').unwrap_or((place, ""));
        let on = Place::parse(place).unwrap();
        let definition = Definition {
            name: name.to_owned(),
            on,
            input_topic: input.to_owned(),
            output_topics: Vec::from_iter((on == Place::Topic).then(|| target.to_owned())),
            mirror: (on == Place::Mirror).then(|| target.to_owned()),
            variables: [("FIELDS".to_owned(), fields.to_owned())].into(),
            builtin: Builtin::parse(builtin).ok(),
            ..Definition::default()
        };
        self.transforms.insert(name.to_owned(), definition);
        self
    }

    fn without(mut self, transform: &str) -> Self {
        self.transforms.remove(transform);
        self
    }

    fn is_mirrored(&self, name: &str, topic: &str) -> bool {
        let patterns = self.uplinks.get(&mirror(name)).into_iter();
        patterns
            .flat_map(|(patterns, _)| patterns)
            .any(|pattern| matches_pattern(pattern, topic))
    }
}

/// A broker that stores its baseline after each change.
struct Gateway {
    wanted: Wanted,
    catalog: Catalog,
}

impl Gateway {
    fn new(wanted: Wanted, topics: &str) -> Self {
        let mut gateway = Self {
            wanted,
            catalog: Catalog::new(),
        };
        for topic in words(topics) {
            gateway.create(&topic, false).unwrap();
        }
        gateway.store(&gateway.routes().baseline);
        gateway
    }

    fn site(&self, wanted: &Wanted) -> Site {
        let uplinks = wanted.uplinks.clone().into_iter();
        let uplinks = uplinks.map(|(destination, (selection, unredacted))| Uplink {
            destination,
            addresses: Vec::new(),
            selection,
            local: Vec::new(),
            unredacted,
        });
        let selector = wanted.clone();
        let settings = Settings {
            rules: Mapping::parse(&wanted.rules).unwrap(),
            publish_rules: Outgoing::default(),
            subscriptions: Vec::new(),
            uplinks: uplinks.collect(),
            is_mirrored: Arc::new(move |name, topic| selector.is_mirrored(name, topic)),
        };
        let transforms = TransformList {
            definitions: wanted.transforms.values().cloned().collect(),
            ..TransformList::default()
        };
        Site::new(settings, transforms, self.catalog.snapshot())
    }

    fn routes(&self) -> Routes {
        let stored = Baseline::stored(self.catalog.view()).unwrap();
        Routes::new(&stored.unwrap_or_default(), self.site(&self.wanted))
    }

    fn store(&mut self, baseline: &Baseline) {
        for (key, value) in baseline.entries(self.catalog.view()) {
            let space = SPACE.to_owned();
            self.catalog.apply(&Command::SetEntry { space, key, value });
        }
    }

    /// Starts with other settings, which nothing can refuse.
    fn restart(&mut self, wanted: Wanted) {
        self.wanted = wanted;
        self.store(&self.routes().baseline);
    }

    fn apply(&mut self, wanted: Wanted) -> Result<Review, String> {
        let review = self.routes().check(self.site(&wanted))?;
        self.restart(wanted);
        Ok(review)
    }

    fn create(&mut self, name: &str, is_tiered: bool) -> Result<(), String> {
        let replicas = Box::new([Replica {
            node_id: 1,
            shard: 0,
        }]);
        let tiering = ("remote.storage.enable".to_owned(), is_tiered.to_string());
        let command = Command::CreateTopic {
            name: name.to_owned(),
            topic_id: (u128::from(self.catalog.view().version()) + 100).to_be_bytes(),
            partitions: vec![PartitionAssignment { replicas }],
            configs: ConfigMap::from([tiering]),
        };
        if is_tiered {
            self.routes().check_command(self.catalog.view(), &command)?;
        }
        self.catalog.apply(&command);
        Ok(())
    }

    fn warnings(&self) -> Vec<String> {
        let routes = self.routes();
        let moves = routes.moves().into_iter().map(|(warning, ..)| warning);
        let warnings = routes.warnings().into_iter().chain(moves);
        warnings.map(|warning| warning.detail).collect()
    }
}

/// Mirror hq forwards all topics, and `door/#` without `ssn`.
fn redacting(place: &str) -> Wanted {
    let wanted = Wanted::default()
        .rules("door/# -> gate")
        .uplink(mirror("hq"), "*", "");
    wanted.transform("private", "redact ssn", "gate", place)
}

/// The same with a `keep`, which other destinations do not apply.
fn keeping(place: &str) -> Wanted {
    redacting(place).transform("private", "keep bar", "gate", place)
}

#[test]
fn each_way_round_a_keep_on_a_mirror_is_refused_by_name() {
    let base = || keeping("mirror hq");
    let bridge = || Destination::Bridge("cloud".to_owned());
    for (wanted, way) in [
        (
            base().uplink(mirror("new"), "*", ""),
            "mirror new would get the fields other than bar of topic gate,",
        ),
        (
            base().uplink(mirror("new"), "*.dead-letter", ""),
            "of topic gate.dead-letter,",
        ),
        (
            base().uplink(mirror("new"), "gate.requested", ""),
            "of topic gate.requested,",
        ),
        (
            base().uplink(bridge(), "door/1", "other"),
            "bridge cloud would get",
        ),
        (
            base().rules("door/+ -> d.{1}"),
            "moves door/+ from topic gate to topic d.*",
        ),
        (
            base().rules(""),
            "moves door/# from topic gate to topic mqtt",
        ),
    ] {
        let refusal = Gateway::new(base(), "gate").apply(wanted).unwrap_err();
        assert!(refusal.contains(way), "{way}: {refusal}");
    }
}

#[test]
fn each_way_round_a_redaction_is_refused_by_name() {
    let base = || redacting("mirror hq");
    for (wanted, way) in [
        (
            base().without("private"),
            "which transform private has redacted so far",
        ),
        (
            base().transform("private", "redact ssn", "other", "mirror hq"),
            "of topic gate,",
        ),
        (
            base().transform("private", "redact $.ssn", "gate", "mirror hq"),
            "the field ssn",
        ),
        (
            base().transform("private", "module", "gate", "mirror hq"),
            "mirror hq would get",
        ),
        (
            base().transform("m", "module", "gate", "topic out"),
            "topic out is derived from gate",
        ),
    ] {
        let refusal = Gateway::new(base(), "gate").apply(wanted).unwrap_err();
        assert!(refusal.contains(way), "{way}: {refusal}");
    }
}

#[test]
fn a_refusal_begins_with_the_direct_way_and_lists_the_others() {
    let copying = redacting("mirror hq").transform("hot", "filter", "gate", "topic alarms");
    let refusal = Gateway::new(copying.clone(), "gate")
        .apply(copying.without("private"))
        .unwrap_err();
    assert!(
        refusal.starts_with("mirror hq would get the field ssn of topic gate"),
        "{refusal}"
    );
    assert!(
        refusal.ends_with("further ways: topic alarms to mirror hq"),
        "{refusal}"
    );
}

#[test]
fn changes_that_expose_nothing_are_accepted() {
    let (base, on_ingest) = (|| redacting("mirror hq"), || redacting("ingest"));
    let second = || base().uplink(mirror("new"), "gate", "");
    for (before, after) in [
        (base(), base().uplink(mirror("new"), "*", "gate")),
        (base(), base().uplink(mirror("new"), "other", "")),
        (base(), second()),
        (base(), on_ingest()),
        (base(), base().rules("door/+ -> d.{1}")),
        (
            base(),
            second().transform("own", "redact ssn?", "gate", "mirror new"),
        ),
        (
            base(),
            base().transform("hot", "filter", "gate", "topic hot"),
        ),
        (
            base(),
            base().transform("clean", "redact ssn", "gate", "topic clean"),
        ),
        (
            base(),
            base().without("private").uplink(mirror("hq"), "*", "gate"),
        ),
        (
            base(),
            base().rules("door/pump -> pumps untransformed=true; door/# -> gate"),
        ),
        (
            on_ingest(),
            on_ingest().uplink(mirror("new"), "*", "").bucket(""),
        ),
        (
            on_ingest(),
            on_ingest()
                .rules("door/# -> b")
                .transform("private", "redact ssn", "b", "ingest"),
        ),
        // The name of the topic was mistyped.
        (
            base().transform("private", "redact ssn", "gat", "mirror hq"),
            base(),
        ),
    ] {
        let mut gateway = Gateway::new(before, "gate");
        gateway
            .apply(after.clone())
            .unwrap_or_else(|refusal| panic!("{refusal}\n{after:?}"));
        assert_eq!(gateway.warnings(), [""; 0], "{after:?}");
    }
}

#[test]
fn a_destination_that_is_older_than_a_keep_goes_on_with_a_warning() {
    let both = keeping("mirror hq")
        .uplink(mirror("old"), "*", "")
        .bucket("");
    let mut gateway = Gateway::new(both.clone().without("private"), "gate");
    let warnings = gateway.apply(both.clone()).unwrap().warnings;
    assert!(
        warnings[0].starts_with("mirror old gets the fields other than bar"),
        "{warnings:?}"
    );
    assert!(
        warnings[1].starts_with("retained messages are not backed up"),
        "{warnings:?}"
    );
    gateway.restart(both.uplink(mirror("new"), "*", ""));
    let routes = gateway.routes();
    assert_eq!(routes.admit(&mirror("old"), "gate"), Ok(()));
    routes.admit(&mirror("new"), "gate").unwrap_err();
    assert!(!routes.admits_retained("door/1") && routes.admits_retained("boiler/1"));
    assert_eq!(gateway.warnings().len(), 2);
}

#[test]
fn the_input_of_a_keep_between_topics_never_leaves_in_silence() {
    let wanted = || keeping("topic clean").bucket("");
    let mut gateway = Gateway::new(wanted().without("private"), "gate clean");
    let warnings = gateway.apply(wanted()).unwrap().warnings;
    assert!(
        warnings[0].starts_with("mirror hq gets the fields other than bar of topic gate,"),
        "{warnings:?}"
    );
    let routes = gateway.routes();
    assert!(routes.admit(&mirror("hq"), "gate").is_ok() && routes.admits_retained("door/1"));
    assert_eq!(gateway.warnings().len(), 2);
    let refusal = gateway.apply(wanted().uplink(mirror("new"), "*", ""));
    assert!(refusal.unwrap_err().starts_with("mirror new would get"));
    for (selection, unredacted) in [("*", "gate"), ("clean", "")] {
        let settled = wanted().uplink(mirror("hq"), selection, unredacted);
        let settled = settled.uplink(mirror("new"), "clean", "").bucket("gate");
        gateway.apply(settled).unwrap();
        assert_eq!(gateway.warnings(), [""; 0], "{selection}");
    }
}

#[test]
fn a_bridge_that_starts_together_with_the_first_keep_is_held_back() {
    let bridge = Destination::Bridge("cloud".to_owned());
    let gateway = Gateway::new(Wanted::default().rules("door/# -> gate"), "gate");
    let both = keeping("topic clean").uplink(bridge.clone(), "door/#", "");
    let site = || gateway.site(&both).with_records(|_| true, None);
    for may_predate_baselines in [false, true] {
        let previous = Baseline::assumed(&site(), may_predate_baselines);
        let admitted = Routes::new(&previous, site()).admit(&bridge, "gate");
        assert_eq!(admitted.is_ok(), may_predate_baselines);
    }
}

#[test]
fn readings_that_a_change_leaves_behind_are_a_warning_until_forwarded_or_accepted() {
    let listing = |topics| Wanted::default().uplink(mirror("hq"), topics, "");
    let moved = |topics| listing(topics).rules("plant/+/t -> temperatures untransformed=true");
    let mut gateway = Gateway::new(listing("mqtt"), "mqtt");
    let review = gateway.apply(moved("mqtt")).unwrap();
    assert!(
        review.warnings[0].ends_with("but mirror hq does not get it"),
        "{review:?}"
    );
    for (wanted, count) in [
        (listing("mqtt"), 0),
        (moved("mqtt"), 1),
        (moved("mqtt t*"), 0),
    ] {
        gateway.restart(wanted);
        assert_eq!(gateway.warnings().len(), count);
    }
    let thinned = listing("thin").transform("t", "deadband", "mqtt", "topic thin");
    gateway.restart(thinned.clone());
    gateway.store(&gateway.routes().accept(None).0);
    let review = gateway.apply(thinned.without("t")).unwrap();
    assert_eq!(review.warnings, gateway.warnings());
    let (baseline, accepted) = gateway.routes().accept(Some("mqtt"));
    assert!(accepted[0].starts_with("mirror hq no longer gets the readings of topic mqtt"));
    gateway.store(&baseline);
    assert_eq!(gateway.warnings(), [""; 0]);
}

#[test]
fn a_baseline_that_is_larger_than_an_entry_is_stored_whole() {
    let rule = |number| format!("{}/{number} -> t{number};", "long".repeat(100));
    let large = redacting("ingest").rules(&(0..200).map(rule).collect::<String>());
    let mut gateway = Gateway::new(large, "gate");
    assert!(gateway.catalog.view().entries(SPACE).count() > 1);
    assert_eq!(
        Baseline::stored(gateway.catalog.view()),
        Ok(Some(gateway.routes().baseline))
    );
    gateway.restart(Wanted::default());
    assert_eq!(
        Baseline::stored(gateway.catalog.view()),
        Ok(Some(gateway.routes().baseline))
    );
}
