//! Fields of the payload in keys and headers.

use super::{Gateway, Wanted, mirror};

const PLACES: [&str; 3] = ["ingest", "mirror hq", "topic clean"];

/// Mirror hq forwards what `redaction` leaves of the topic `gate`.
fn site(options: &str, redaction: &str, place: &str) -> Wanted {
    Wanted::default()
        .rules(&format!("door/# -> gate {options}"))
        .uplink(mirror("hq"), forwarded(place), "")
        .transform("private", redaction, "gate", place)
}

fn forwarded(place: &str) -> &str {
    place.strip_prefix("topic ").unwrap_or("gate")
}

#[test]
fn exactly_the_redacted_fields_are_refused_whichever_change_comes_first() {
    for place in PLACES {
        for (options, redaction, is_refused) in [
            ("key={json:ssn}", "redact ssn", true),
            ("header.who=x{json:$.person.ssn}", "redact name, ssn?", true),
            ("key={json:person.id}", "redact $.person", true),
            ("key={json:id}", "keep kwh", true),
            ("key={json:ssn_kind}", "redact ssn", false),
            ("key={json:device.id}", "redact $.id", false),
            ("key={json:device.id}", "redact person.id", false),
            ("key={json:device.id}", "keep kwh, device", false),
        ] {
            let wanted = site(options, redaction, place);
            for before in [
                site("", redaction, place),
                wanted.clone().without("private"),
            ] {
                let result = Gateway::new(before, "gate clean").apply(wanted.clone());
                let names_cause = result.err().map(|error| error.contains("key or a header"));
                assert_eq!(
                    names_cause,
                    is_refused.then_some(true),
                    "{place}: {options}, {redaction}"
                );
            }
        }
    }
}

#[test]
fn a_start_holds_the_topic_until_the_stored_keys_are_allowed() {
    for place in PLACES {
        let topic = forwarded(place);
        let is_held = |gateway: &Gateway| gateway.routes().admit(&mirror("hq"), topic).is_err();
        let mut gateway = Gateway::new(site("key={json:ssn}", "redact ssn", place), "gate clean");
        assert!(is_held(&gateway), "{place}");
        let corrected = site("", "redact ssn", place);
        gateway.apply(corrected.clone()).unwrap();
        assert!(is_held(&gateway), "{place}");
        gateway
            .apply(corrected.uplink(mirror("hq"), topic, topic))
            .unwrap();
        assert!(!is_held(&gateway), "{place}");
    }
}

#[test]
fn stored_keys_leave_only_where_a_new_redaction_spares_the_stored_values() {
    for place in PLACES {
        let before = site("key={json:ssn}", "redact name", place);
        let mut gateway = Gateway::new(before, "gate clean");
        let result = gateway.apply(site("", "redact name, ssn", place));
        assert_eq!(result.is_ok(), place == "ingest", "{place}");
        assert_eq!(gateway.warnings(), [""; 0], "{place}");
        gateway
            .apply(site("key={json:ssn}", "redact name, ssn", place))
            .unwrap_err();
    }
}
