//! Routes, error codes, deletion, modes and references.

use serde_json::{Value, json};

use super::{Registry, record};
use crate::limits::DELETED_KEPT_MS;
use crate::{Context, Record};

fn first() -> Value {
    record(&[("a", "int", false)])
}

fn second() -> Value {
    record(&[("a", "int", false), ("b", "int", true)])
}

fn with(body: Value, more: Value) -> Value {
    crate::record::merged(body, more)
}

fn user_of(subject: &str) -> Value {
    let schema =
        json!({"type": "record", "name": "Batch", "fields": [{"name": "one", "type": "Reading"}]});
    json!({"schema": schema.to_string(), "references": [{"name": "Reading", "subject": subject, "version": 1}]})
}

#[test]
fn a_schema_has_one_id_in_all_subjects_and_is_registered_once() {
    let mut registry = Registry::default();
    let id = registry.register("a%2Fb-value", &first()).unwrap();
    assert!(id >= 1 << 30);
    assert_eq!(registry.register("a%2Fb-value", &first()), Ok(id));
    assert_eq!(registry.register("other", &first()), Ok(id));
    assert_eq!(registry.log.len(), 2);
    assert_eq!(
        registry.log[1].0,
        r#"{"keytype":"SCHEMA","subject":"other","version":1,"magic":1}"#
    );
    assert_eq!(
        registry.send("GET /subjects"),
        Ok(json!(["a/b-value", "other"]))
    );
    assert_eq!(
        registry.send("GET /subjects?offset=1&limit=5"),
        Ok(json!(["other"]))
    );
    assert_eq!(
        registry.send(&format!("GET /schemas/ids/{id}")),
        Ok(first())
    );
    assert_eq!(
        registry.call("POST /subjects/other", &first()).unwrap()["version"],
        1
    );
    assert_eq!(registry.call("POST /subjects/other", &second()), Err(40403));
}

#[test]
fn errors_have_confluents_codes() {
    let mut registry = Registry::default();
    registry.register("s", &first()).unwrap();
    for (line, body, code) in [
        ("GET /subjects/none/versions", json!(null), 40401),
        ("GET /subjects/s/versions/2", json!(null), 40402),
        ("GET /subjects/s/versions/0", json!(null), 42202),
        ("GET /schemas/ids/7", json!(null), 40403),
        ("GET /config/s", json!(null), 40408),
        ("GET /mode/s", json!(null), 40409),
        ("GET /subjects/%0a/versions", json!(null), 42208),
        ("GET /nothing", json!(null), 404),
        ("PATCH /subjects", json!(null), 405),
        ("DELETE /subjects/s?permanent=true", json!(null), 40405),
        (
            "DELETE /subjects/s/versions/1?permanent=true",
            json!(null),
            40407,
        ),
        ("PUT /config", json!({"compatibility": "sideways"}), 42203),
        ("PUT /mode", json!({"mode": "x"}), 42204),
        ("PUT /mode", json!({"mode": "IMPORT"}), 42205),
        ("POST /subjects/s/versions", json!([]), 400),
        ("POST /subjects/s/versions", json!({"schema": "{"}), 42201),
        (
            "POST /subjects/s/versions",
            record(&[("z", "int", false)]),
            409,
        ),
        (
            "POST /subjects/s/versions",
            with(second(), json!({"id": 5})),
            42205,
        ),
        (
            "POST /subjects/s/versions",
            with(second(), json!({"ruleSet": {"domainRules": [{}]}})),
            42201,
        ),
        ("POST /subjects/t/versions", user_of("missing"), 42201),
        (
            "POST /subjects/t/versions",
            json!({"schema": " ".repeat(300_000) + "\"int\""}),
            42209,
        ),
    ] {
        assert_eq!(registry.call(line, &body), Err(code), "{line}");
    }
    assert_eq!(registry.log.len(), 1);
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    let optional = record(&[("a", "int", true)]);
    let none = record(&[]);
    // Three versions, and the levels that accept the third.
    for (versions, accepting) in [
        (
            [&none, &optional, &first()],
            "NONE BACKWARD FORWARD FORWARD_TRANSITIVE FULL",
        ),
        (
            [&first(), &optional, &none],
            "NONE BACKWARD BACKWARD_TRANSITIVE FORWARD FULL",
        ),
        (
            [&optional, &none, &first()],
            "NONE FORWARD FORWARD_TRANSITIVE",
        ),
        (
            [&optional, &first(), &none],
            "NONE BACKWARD BACKWARD_TRANSITIVE",
        ),
    ] {
        let levels =
            "NONE BACKWARD BACKWARD_TRANSITIVE FORWARD FORWARD_TRANSITIVE FULL FULL_TRANSITIVE";
        let accepts = |level: &&str| {
            let mut registry = Registry::default();
            registry
                .call("PUT /config", &json!({"compatibility": "none"}))
                .unwrap();
            registry.register("s", versions[0]).unwrap();
            registry.register("s", versions[1]).unwrap();
            registry
                .call("PUT /config/s", &json!({"compatibility": level}))
                .unwrap();
            let checked = registry.call("POST /compatibility/subjects/s/versions", versions[2]);
            let is_registered = registry.register("s", versions[2]).is_ok();
            assert_eq!(checked, Ok(json!({"is_compatible": is_registered})));
            is_registered
        };
        assert_eq!(
            levels
                .split(' ')
                .filter(accepts)
                .collect::<Vec<_>>()
                .join(" "),
            accepting
        );
    }
}

#[test]
fn deletion_is_soft_and_then_permanent() {
    let mut registry = Registry::default();
    let id = registry.register("s", &first()).unwrap();
    registry.register("s", &second()).unwrap();
    assert_eq!(
        registry.send("DELETE /subjects/s/versions/latest"),
        Ok(json!(2))
    );
    assert_eq!(registry.send("DELETE /subjects/s/versions/2"), Err(40406));
    assert_eq!(registry.send("DELETE /subjects/s"), Ok(json!([1])));
    assert_eq!(registry.send("DELETE /subjects/s"), Err(40404));
    assert_eq!(registry.send("GET /subjects"), Ok(json!([])));
    assert_eq!(
        registry.send("GET /subjects/s/versions?deleted=true"),
        Ok(json!([1, 2]))
    );
    assert_eq!(
        registry.send(&format!("GET /schemas/ids/{id}")),
        Ok(first())
    );
    assert_eq!(registry.register("s", &first()), Ok(id));
    assert_eq!(registry.send("DELETE /subjects/s"), Ok(json!([3])));
    assert_eq!(
        registry.send("DELETE /subjects/s?permanent=true"),
        Ok(json!([1, 2, 3]))
    );
    assert_eq!(registry.send(&format!("GET /schemas/ids/{id}")), Err(40403));
    assert_eq!(registry.register("s", &first()), Ok(id));
    assert_eq!(registry.send("GET /subjects/s/versions"), Ok(json!([1])));
}

#[test]
fn a_deleted_schema_stays_for_the_mirror_with_its_former_references() {
    let mut registry = Registry::default();
    let base = registry.register("base", &first()).unwrap();
    let user = registry.register("user", &user_of("base")).unwrap();
    assert_eq!(
        registry.send("GET /subjects/base/versions/1/referencedby"),
        Ok(json!([user]))
    );
    assert_eq!(registry.send("DELETE /subjects/base"), Err(42206));
    registry.send("DELETE /subjects/user").unwrap();
    registry.send("DELETE /subjects/base").unwrap();
    assert_eq!(
        registry.send("DELETE /subjects/base?permanent=true"),
        Err(42206)
    );
    registry
        .send("DELETE /subjects/user?permanent=true")
        .unwrap();
    registry
        .send("DELETE /subjects/base?permanent=true")
        .unwrap();
    registry.register("base", &second()).unwrap();
    let user = i32::try_from(user).unwrap();
    assert_eq!(
        i64::from(registry.index.bundle(user).unwrap().dependencies[0].id),
        base
    );

    registry.bytes_max = Some(registry.index.bytes() + 1_000);
    assert_eq!(registry.register("more", &record(&[])), Err(42209));
    registry.now_ms = DELETED_KEPT_MS + 1;
    registry.register("more", &record(&[])).unwrap();
    assert!(registry.index.bundle(user).is_err());
}

#[test]
fn modes_refuse_changes_and_import_takes_ids() {
    let mut registry = Registry::default();
    registry
        .call("PUT /mode", &json!({"mode": "IMPORT"}))
        .unwrap();
    assert_eq!(registry.register("s", &first()), Err(42205));
    assert_eq!(
        registry.register("s", &with(first(), json!({"id": 7, "version": 4}))),
        Ok(7)
    );
    assert_eq!(
        registry.register("t", &with(second(), json!({"id": 7}))),
        Err(42207)
    );
    registry
        .call("PUT /mode", &json!({"mode": "READONLY"}))
        .unwrap();
    assert_eq!(registry.register("s", &first()), Ok(7));
    assert_eq!(registry.register("s", &second()), Err(42205));
    assert_eq!(registry.send("DELETE /subjects/s"), Err(42205));
    registry
        .call("PUT /mode/s", &json!({"mode": "READWRITE"}))
        .unwrap();
    registry.register("s", &second()).unwrap();
    assert_eq!(registry.send("GET /subjects/s/versions"), Ok(json!([4, 5])));
}

#[test]
fn a_taken_id_gives_way_to_the_next() {
    let id = Registry::default().register("s", &first()).unwrap();
    let mut registry = Registry::default();
    registry
        .call("PUT /mode/t", &json!({"mode": "IMPORT"}))
        .unwrap();
    registry
        .register("t", &with(second(), json!({"id": id})))
        .unwrap();
    assert_eq!(registry.register("s", &first()), Ok(id + 1));
    assert_eq!(registry.register("u", &first()), Ok(id + 1));
}

#[test]
fn subjects_that_the_user_may_not_read_are_not_shown() {
    let mut registry = Registry::default();
    let id = registry.register("secret", &first()).unwrap();
    registry.hidden = "secret";
    assert_eq!(registry.send("GET /subjects"), Ok(json!([])));
    assert_eq!(registry.send("GET /schemas"), Ok(json!([])));
    assert_eq!(registry.send(&format!("GET /schemas/ids/{id}")), Err(40301));
    assert_eq!(registry.register("user", &user_of("secret")), Err(40301));
    registry.register("open", &first()).unwrap();
    assert_eq!(
        registry.send(&format!("GET /schemas/ids/{id}/subjects")),
        Ok(json!(["open"]))
    );
}

#[test]
fn a_schema_of_the_centre_is_served_with_references_that_resolve_here() {
    let mut centre = Registry::default();
    centre
        .call("PUT /mode", &json!({"mode": "IMPORT"}))
        .unwrap();
    centre
        .register("base", &with(first(), json!({"id": 1})))
        .unwrap();
    centre
        .register("user", &with(user_of("base"), json!({"id": 2})))
        .unwrap();
    let bundle = centre.index.bundle(2).unwrap();
    let mut gateway = Registry::default();
    gateway.register("base", &second()).unwrap();
    let context = Context {
        parser: &crate::parser::Engine::default(),
        may_read: &|_| true,
        now_ms: 0,
        bytes_max: 1 << 20,
        keeps_deleted: true,
    };
    let keep = |registry: &Registry| {
        registry
            .index
            .keep_remote("commands-value", (2, &bundle), context)
    };
    gateway.commit(keep(&gateway).unwrap());
    assert_eq!(keep(&gateway), Ok(Vec::new()));
    let other = centre.index.bundle(1).unwrap();
    let replaced = (gateway.index).keep_remote("prices-value", (2, &other), context);
    assert_eq!(replaced.unwrap_err().error_code, 42207);
    assert_eq!(
        gateway.send("GET /schemas/ids/2").unwrap()["references"][0]["subject"],
        "_centre.1"
    );
    assert_eq!(
        gateway.send("GET /subjects/_centre.1/versions/1").unwrap()["schema"],
        first()["schema"]
    );
    assert!(!gateway.index.is_local(2));
    gateway.hidden = "commands-value";
    assert_eq!(
        gateway.send("GET /subjects/_centre.1/versions/1"),
        Err(40301)
    );
}

#[test]
fn records_of_another_registry_are_read_or_skipped() {
    assert_eq!(
        Record::decode(br#"{"keytype":"NOOP","magic":0}"#, None),
        Ok(None)
    );
    assert!(Record::decode(b"reading", Some(b"21.5")).is_err());
    let mut registry = Registry::default();
    let value = with(
        first(),
        json!({"subject": "s", "version": 3, "id": 12, "guid": "g", "deleted": false}),
    );
    let key = br#"{"keytype":"SCHEMA","subject":"s","version":3,"magic":1}"#;
    let record = Record::decode(key, Some(value.to_string().as_bytes()));
    registry.commit(vec![record.unwrap().unwrap()]);
    assert_eq!(registry.register("s", &first()), Ok(12));
}
