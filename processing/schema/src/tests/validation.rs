//! Plain JSON against JSON schemas: what is valid is accepted.

use serde_json::{Value, json};

use super::parse;
use crate::Format;

const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

#[track_caller]
fn check(schema: &Value, valid: &Value, invalid: &Value) {
    let parsed = parse(Format::Json, schema).unwrap();
    assert_eq!(
        parsed.validate(valid.to_string().as_bytes()),
        Ok(()),
        "{schema}"
    );
    let reason = parsed.validate(invalid.to_string().as_bytes()).unwrap_err();
    assert!(reason.starts_with("at '"), "{schema}: {reason}");
}

#[test]
fn multiples_are_decimal() {
    for (step, places) in [(1, 1), (1, 2), (5, 2), (25, 3), (7, 8), (3, 0)] {
        let schema = parse(
            Format::Json,
            format!(r#"{{"multipleOf":{step}e-{places}}}"#),
        )
        .unwrap();
        for tenths in (-500..3000_i64).chain(12_345_678_000..12_345_678_500) {
            let text = format!("{tenths}e-{}", places + 1);
            assert_eq!(
                schema.validate(text.as_bytes()).is_ok(),
                tenths % (10 * step) == 0,
                "{text}"
            );
        }
    }
    check(&json!({"multipleOf": 2}), &json!(1e308), &json!(u64::MAX));
    let [fine, coarse] =
        [0.1, 0.3].map(|step| parse(Format::Json, json!({"multipleOf": step})).unwrap());
    assert!(fine.incompatibilities(&coarse).is_empty());
    assert!(!coarse.incompatibilities(&fine).is_empty());
}

#[test]
fn patterns_of_any_size_and_dialect_match() {
    for (pattern, valid, invalid) in [
        ("^.{1,255}$", "boiler", ""),
        (r"^[\s\S]{2,65535}$", "a\nb", "a"),
        (r"^[\p{L}\-\_ ]{1,255}$", "Kühler-A", "7"),
        (r"^[\w-.]{1,50000}$", "a-b.c", "ü"),
        (r"^(?!^[-+.]*$)[+-]?0*\d*\.?\d*$", "21.5", "-"),
        (r"^\p{Alnum}+\P{XDigit}$", "ab1g", "ab1f"),
        (r"^(?!0)[\p{XDigit}\p{Punct}]+$", "a$1", "g"),
        (r"^(a|b)\1$", "aa", "ab"),
        (r"(?i)\A(?P<unit>k)(?=e).*\Z", "KELVIN", "a kelvin"),
        (r"^\<[^]\>$", "<\n>", "a"),
        (
            "^([a-z]+ ?)*$",
            "a b",
            "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa!",
        ),
    ] {
        check(&json!({"pattern": pattern}), &json!(valid), &json!(invalid));
        let closed = json!({"patternProperties": {pattern: {}}, "additionalProperties": false});
        check(&closed, &json!({valid: 1}), &json!({invalid: 1}));
    }
    let invalid = parse(Format::Json, json!({"not": {"pattern": "("}})).unwrap();
    assert!(
        invalid
            .validate(b"\"a\"")
            .unwrap_err()
            .contains("is invalid")
    );
}

#[test]
fn a_schema_without_a_draft_takes_what_pydantic_writes() {
    for (format, written) in [
        ("date-time", "2026-01-02T03:04:05.123456"),
        ("time", "03:04:05"),
        ("duration", "-P1DT1.5S"),
        ("uri", "https://example.com/?a={b}|c"),
    ] {
        check(
            &json!({"format": format}),
            &json!(written),
            &json!("yesterday"),
        );
        check(
            &json!({"$schema": DRAFT_7, "format": format}),
            &json!(1),
            &json!(written),
        );
    }
}

#[test]
fn large_records_and_dynamic_references_are_validated() {
    check(
        &json!({"items": {"type": "integer"}}),
        &json!(vec![1; 100_000]),
        &json!([1.5]),
    );
    let tree = json!({"$id": "tree", "$dynamicAnchor": "node", "properties": {"next": {"$dynamicRef": "#node"}}});
    let closed = json!({"$schema": DRAFT_2020, "$id": "closed", "$dynamicAnchor": "node",
        "$ref": "tree", "unevaluatedProperties": false, "$defs": {"tree": tree}});
    check(
        &closed,
        &json!({"next": {"next": {}}}),
        &json!({"next": {"other": 1}}),
    );
}

#[test]
fn a_schema_is_checked_against_its_draft_wherever_it_is_referred_to() {
    for draft in [DRAFT_7, DRAFT_2020] {
        let own = json!({"a": {"items": {"minimum": "0"}}});
        let schema = json!({"$schema": draft, "$ref": "#/own/a", "own": own});
        let reason = parse(Format::Json, schema).err().unwrap();
        assert!(reason.starts_with("at '/own/a/items"), "{reason}");
    }
}
