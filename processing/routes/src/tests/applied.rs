//! The redactions that mirrors and bridges apply as they read.

use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};
use transform::Redaction;

use super::{Gateway, Wanted, mirror, redacting};
use crate::{Destination, Routes};

const ORIGINAL: &str = r#"{"bar":3,"ssn":1}"#;
const REDACTED: &str = r#"{"bar":3,"ssn":null}"#;

fn bridge() -> Destination {
    Destination::Bridge("cloud".to_owned())
}

fn with_others(wanted: Wanted, unredacted: &str) -> Wanted {
    let wanted = wanted.uplink(mirror("other"), "*", unredacted);
    wanted.uplink(bridge(), "#", unredacted)
}

fn outcome(redaction: Redaction, value: &str) -> String {
    match redaction {
        Redaction::Unchanged => value.to_owned(),
        Redaction::Replaced(value) => String::from_utf8(value).unwrap(),
        Redaction::Dropped => "dropped".to_owned(),
        Redaction::Rejected => "rejected".to_owned(),
    }
}

/// What a destination without transforms of its own makes of a stored value.
fn sent(routes: &Routes, destination: &Destination, topic: &str, value: &str) -> String {
    if routes.admit(destination, topic).is_err() {
        return "held".to_owned();
    }
    let mut redaction = routes.read_redaction(Some(destination), topic);
    outcome(redaction.redact(None, value.as_bytes()), value)
}

/// Starts with other settings, on a site whose topics have records.
fn restart_with_records(gateway: &mut Gateway, wanted: Wanted) {
    let site = gateway.site(&wanted).with_records(|_| true, None);
    let baseline = Routes::new(&gateway.routes().baseline, site).baseline;
    gateway.wanted = wanted;
    gateway.store(&baseline);
}

#[test]
fn old_and_new_destinations_apply_a_redaction_wherever_it_runs() {
    let topics = [
        "gate",
        "gate.dead-letter",
        "gate.requested",
        "gate.requested.dead-letter",
        "hot",
    ];
    for place in ["ingest", "mirror hq", "topic clean"] {
        for is_older in [true, false] {
            let base = redacting(place).transform("hot", "filter", "gate", "topic hot");
            let first = match is_older {
                true => with_others(base.clone(), ""),
                false => base.clone(),
            };
            let mut gateway = Gateway::new(first.clone().without("private"), "gate hot");
            restart_with_records(&mut gateway, first);
            for (unredacted, expected) in [("", REDACTED), ("gate hot", ORIGINAL)] {
                let review = gateway.apply(with_others(base.clone(), unredacted));
                assert_eq!(review.unwrap().warnings, [""; 0], "{place}");
                assert_eq!(gateway.warnings(), [""; 0], "{place}");
                let routes = gateway.routes();
                for destination in [mirror("other"), bridge()] {
                    for topic in topics {
                        let value = sent(&routes, &destination, topic, ORIGINAL);
                        assert_eq!(value, expected, "{place}: {topic} to {destination}");
                    }
                    assert_eq!(sent(&routes, &destination, "mqtt", ORIGINAL), ORIGINAL);
                }
                let mut retained = routes.retained_redaction(&bridge(), "door/1");
                let value = outcome(retained.redact(None, ORIGINAL.as_bytes()), ORIGINAL);
                assert_eq!(value, expected, "{place}");
                assert!(routes.admits_resend(&bridge(), "door/1", value.as_bytes()));
                assert!(routes.retained_redaction(&bridge(), "boiler/1").is_empty());
            }
        }
    }
}

#[test]
fn a_read_costs_nothing_if_no_original_is_stored_or_the_mirror_has_its_own_redaction() {
    let routes = Gateway::new(with_others(redacting("ingest"), ""), "gate").routes();
    assert!(routes.read_redaction(Some(&bridge()), "gate").is_empty());
    let routes = Gateway::new(redacting("mirror hq"), "gate").routes();
    assert!(
        routes
            .read_redaction(Some(&mirror("hq")), "gate")
            .is_empty()
    );
    assert!(routes.read_redaction(None, "gate").is_empty());
}

#[test]
fn keep_is_applied_only_from_ingest() {
    for (place, expected) in [
        ("ingest", r#"{"bar":3}"#),
        ("mirror hq", "held"),
        ("topic clean", "held"),
    ] {
        let keeping = redacting(place).transform("private", "keep bar", "gate", place);
        let mut gateway = Gateway::new(keeping.clone().without("private"), "gate");
        restart_with_records(&mut gateway, keeping.clone());
        gateway.restart(with_others(keeping, ""));
        let value = sent(&gateway.routes(), &bridge(), "gate", ORIGINAL);
        assert_eq!(value, expected, "{place}");
    }
}

#[test]
fn summaries_and_alarms_are_redacted_and_keep_their_own_members() {
    let alarm = r#"{"bar":3,"ssn":1,"alarm":{"name":"a","state":"raised"}}"#;
    let summary = r#"{"interval_ms":1000,"bar":{"count":1},"ssn":{"count":1}}"#;
    for (builtin, value) in [("alarm", alarm), ("summary", summary)] {
        for kind in ["redact ssn", "keep bar"] {
            let wanted = redacting("ingest")
                .transform("private", kind, "gate", "ingest")
                .transform("a", builtin, "gate", "topic out");
            let mut gateway = Gateway::new(wanted.clone().without("private"), "gate out");
            restart_with_records(&mut gateway, wanted);
            let sent = sent(&gateway.routes(), &mirror("hq"), "out", value);
            let mut expected: serde_json::Value = serde_json::from_str(value).unwrap();
            expected["ssn"].take();
            if kind == "keep bar" {
                expected.as_object_mut().unwrap().remove("ssn");
            }
            assert_eq!(serde_json::from_str(&sent).ok(), Some(expected), "{kind}");
        }
    }
}

#[test]
fn a_converted_topic_is_held_also_after_its_converter_is_gone() {
    for converter in ["module", "sparkplug"] {
        let base = redacting("mirror hq").uplink(mirror("hq"), "gate", "");
        let deriving = (base.clone())
            .transform("convert", converter, "gate", "topic converted")
            .transform("hot", "filter", "converted", "topic hot")
            .transform("thin", "downsample", "gate", "topic thin");
        let mut gateway = Gateway::new(deriving.clone(), "gate converted hot thin");
        for wanted in [deriving, base] {
            gateway.restart(with_others(wanted, ""));
            let routes = gateway.routes();
            let values = ["converted", "hot", "thin"]
                .map(|topic| sent(&routes, &mirror("other"), topic, ORIGINAL));
            assert_eq!(values, ["held", "held", REDACTED], "{converter}");
        }
    }
}

#[test]
fn a_redaction_behind_a_module_is_not_applied_to_the_stored_form() {
    // A chain is in the order of the names.
    for (module, expected) in [("decode", "held"), ("sign", REDACTED)] {
        let chained = redacting("mirror hq").transform(module, "module", "gate", "mirror hq");
        let mut gateway = Gateway::new(chained.clone(), "gate");
        gateway.restart(with_others(chained, ""));
        assert_eq!(
            sent(&gateway.routes(), &bridge(), "gate", ORIGINAL),
            expected
        );
    }
}

#[test]
fn a_start_without_the_redaction_still_applies_it_and_warns() {
    let mut gateway = Gateway::new(redacting("mirror hq"), "gate");
    gateway.restart(redacting("mirror hq").without("private"));
    assert_eq!(
        sent(&gateway.routes(), &mirror("hq"), "gate", ORIGINAL),
        REDACTED
    );
    assert!(gateway.warnings()[0].starts_with("topic gate is still redacted"));
}

#[test]
fn a_redaction_of_all_topics_covers_those_of_its_mirror() {
    let all = |topics| {
        let wanted = redacting("mirror hq").uplink(mirror("hq"), topics, "");
        with_others(
            wanted.transform("private", "redact ssn", "*", "mirror hq"),
            "",
        )
    };
    let mut gateway = Gateway::new(with_others(redacting("mirror hq"), ""), "gate mqtt");
    gateway.apply(all("g* alarms")).unwrap();
    assert_eq!(gateway.warnings(), [""; 0]);
    let routes = gateway.routes();
    for (topic, value, expected) in [
        ("gate", ORIGINAL, REDACTED),
        ("alarms", ORIGINAL, REDACTED),
        ("gate", "the door is open", "the door is open"),
        ("gate", "ssn=1", "rejected"),
        ("mqtt", ORIGINAL, ORIGINAL),
    ] {
        assert_eq!(sent(&routes, &bridge(), topic, value), expected, "{topic}");
    }
    gateway.apply(all("*")).unwrap();
    let refusal = gateway.apply(all("*").without("private")).unwrap_err();
    assert!(refusal.contains("keep the redaction on"), "{refusal}");
    let allowed = with_others(all("*").uplink(mirror("hq"), "*", "*"), "*");
    gateway.apply(allowed.without("private")).unwrap();
    gateway.apply(all("*").without("private")).unwrap();
    assert_eq!(
        sent(&gateway.routes(), &bridge(), "gate", ORIGINAL),
        ORIGINAL
    );
}

#[test]
fn a_mirror_runs_its_own_redaction_of_all_topics_despite_a_permission() {
    let site = |kind, unredacted| {
        let wanted = redacting("mirror hq").uplink(mirror("hq"), "*", unredacted);
        wanted.transform("private", kind, "*", "mirror hq")
    };
    let mut gateway = Gateway::new(site("redact ssn,badge", ""), "gate");
    let refusal = gateway.apply(site("redact ssn", "")).unwrap_err();
    assert!(refusal.ends_with("to mirror hq"), "{refusal}");
    for unredacted in ["*", ""] {
        gateway.apply(site("redact ssn", unredacted)).unwrap();
        let routes = gateway.routes();
        let chain = routes.site.chain(&mirror("hq"), "gate").unwrap();
        assert_eq!(chain.len(), 1);
        assert!(routes.applied(&mirror("hq"), "gate").is_empty());
    }
}

#[test]
fn advice_names_the_other_redactions_that_a_permission_switches_off() {
    let base = redacting("topic clean").transform("all", "redact badge", "*", "mirror hq");
    let mut gateway = Gateway::new(base.clone(), "gate clean");
    let caution = "it also gets the field ssn, which transform private redacts";
    let refusal = gateway.apply(base.clone().without("all")).unwrap_err();
    assert!(refusal.contains(caution), "{refusal}");
    gateway.restart(base.without("all"));
    let warnings = gateway.routes().warnings();
    let crate::Cause::Exposure { remedy, .. } = &warnings[0].cause else {
        panic!("{warnings:?}");
    };
    assert!(remedy.contains(caution), "{remedy}");

    // The key for one topic leaves the redactions of another in force.
    let base = redacting("topic clean").transform("own", "redact badge", "mqtt", "mirror hq");
    let mut gateway = Gateway::new(base.clone(), "gate clean mqtt");
    let refusal = gateway.apply(base.without("own")).unwrap_err();
    assert!(!refusal.contains("also gets"), "{refusal}");
}

#[test]
fn a_field_in_the_keys_of_one_topic_holds_back_no_other() {
    let wanted = redacting("mirror hq").transform("private", "redact ssn", "*", "mirror hq");
    let wanted = wanted.rules("door/# -> gate key={json:ssn}");
    let routes = Gateway::new(wanted, "gate mqtt").routes();
    routes.admit(&mirror("hq"), "gate").unwrap_err();
    routes.admit(&mirror("hq"), "mqtt").unwrap();
}

#[test]
fn a_batch_keeps_its_offsets_and_loses_only_the_rejected_records() {
    let routes = Gateway::new(with_others(redacting("mirror hq"), ""), "gate").routes();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in [Some(ORIGINAL), Some("ssn=1"), None, Some("OPEN"), Some("{")] {
        builder
            .append(0, None, value.map(str::as_bytes), &[])
            .unwrap();
    }
    let mut stored = builder.finish().unwrap();
    let (limits, mut rejected, mut scratch) = (DecompressLimits::default(), Vec::new(), Vec::new());
    let mut redaction = routes.read_redaction(Some(&mirror("other")), "gate");
    let redacted = redaction.redact_batches(&stored, &limits, &mut rejected);
    let redacted = redacted.unwrap().unwrap();
    let batch = BatchView::new(&redacted).unwrap();
    let records = batch.records(&limits, &mut scratch).unwrap().flatten();
    assert_eq!(
        Vec::from_iter(records.map(|record| (record.offset, record.value))),
        [
            (0, Some(REDACTED.as_bytes())),
            (2, None),
            (3, Some(&b"OPEN"[..]))
        ]
    );
    assert_eq!((batch.header().next_offset(), rejected), (5, vec![1, 4]));
    // A new checksum must not hide damage.
    *stored.last_mut().unwrap() ^= 1;
    let damaged = redaction.redact_batches(&stored, &limits, &mut Vec::new());
    assert_eq!(damaged.unwrap(), None);
}
