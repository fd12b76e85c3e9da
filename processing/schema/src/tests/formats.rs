//! Normal forms, which ids depend on, and decoding.

use serde_json::json;

use super::{Registry, parse};
use crate::Format;

const PROTO: &str = r#"
    // A reading.
    syntax = "proto3"; package plant;
    import "google/protobuf/timestamp.proto"; import "confluent/meta.proto";
    option java_package = "com.example";
    message Reading {
      reserved 9 to 11; reserved "old";
      oneof value { double number = 1; string text = 2; }
      optional Unit unit = 3 [(confluent.field_meta) = { doc: "é\"", params: [{key: "b" value: "1"}, {key: "a" value: "2"}] }];
      map<string, Inner> parts = 4;
      repeated sint32 raw_samples = 5 [packed = false, json_name = "raw"];
      google.protobuf.Timestamp at = 6;
      message Inner { int64 count = 1; }
    }
    enum Unit { NONE = 0; KELVIN = 1 [deprecated = true]; }
    service Plant { rpc Watch(Reading) returns (stream Reading); }"#;

fn id(format: Format, text: &str) -> i64 {
    let body = json!({"schemaType": format, "schema": text});
    Registry::default().register("s", &body).unwrap()
}

/// Stored records carry these ids, and gateways of different releases must agree on them.
#[test]
fn normal_forms_and_ids_never_change() {
    let avro = r#"{"namespace": "plant", "type": "record", "name": "Reading", "doc": "d", "fields": [
        {"name": "unit", "type": {"type": "enum", "name": "Unit", "symbols": ["K"], "aliases": ["U"]}},
        {"name": "next", "type": ["null", "Reading", {"type": "string"}], "default": null}]}"#;
    assert_eq!(
        parse(Format::Avro, avro).unwrap().normal_form(),
        r#"{"doc":"d","fields":[{"name":"unit","type":{"aliases":["plant.U"],"name":"plant.Unit","symbols":["K"],"type":"enum"}},{"default":null,"name":"next","type":["null","plant.Reading","string"]}],"name":"plant.Reading","type":"record"}"#
    );
    let json = r#"{"type": "object", "properties": {"t": {"type": "number", "maximum": 1.5}}}"#;
    assert_eq!(
        parse(Format::Json, json).unwrap().normal_form(),
        r#"{"properties":{"t":{"maximum":1.5,"type":"number"}},"type":"object"}"#
    );
    assert_eq!(
        parse(Format::Protobuf, PROTO).unwrap().normal_form(),
        include_str!("reading.proto")
    );
    let ids = [
        id(Format::Avro, avro),
        id(Format::Json, json),
        id(Format::Protobuf, PROTO),
    ];
    assert_eq!(ids, [1_423_923_323, 1_233_846_832, 1_086_517_942]);
}

#[test]
fn avro_may_have_the_names_and_comments_that_java_and_confluent_allow() {
    let schema = |name: &str, field: &str, symbol: &str| {
        let unit = json!({"type": "enum", "name": "Unit", "symbols": [symbol]});
        let fields = json!([{"name": field, "type": unit}, {"name": "b", "type": "Unit"}]);
        json!({"type": "record", "name": name, "doc": "\"// /*", "fields": fields}).to_string()
    };
    let text = schema("db-1.2.Kühler", "größe", "温度");
    let decoded = parse(Format::Avro, &text).unwrap().decode(&[0, 0]).unwrap();
    assert_eq!(decoded, r#"{"größe":"温度","b":"温度"}"#);
    for bad in ["", "1a", "a-b", "a b"] {
        for text in [
            schema(bad, "a", "A"),
            schema("R", bad, "A"),
            schema("R", "a", bad),
        ] {
            assert!(parse(Format::Avro, &text).is_err(), "{text}");
        }
    }
    let commented = format!("/* \"é\n */ {text} // [\"\r\n//");
    assert_eq!(
        parse(Format::Avro, &commented)
            .unwrap()
            .stored_text(&commented),
        text
    );
    assert!(parse(Format::Avro, format!("{text} /*")).is_err());
    assert!(
        parse(Format::Avro, "/*\n*/ x")
            .err()
            .unwrap()
            .contains("line 2 column 4")
    );
}

#[test]
fn a_descriptor_is_the_same_schema_as_its_text() {
    let own_option = r#"syntax = "proto2"; import "google/protobuf/descriptor.proto";
        extend google.protobuf.FieldOptions { optional float scale = 5000; }
        message M { required bytes a = 1 [default = "\001x", (scale) = 0.5]; extensions 10 to max; }"#;
    for text in [PROTO, own_option] {
        let parsed = parse(Format::Protobuf, text).unwrap();
        let serialized = parsed.serialized().unwrap();
        let stored = parse(Format::Protobuf, &serialized)
            .unwrap()
            .stored_text(&serialized);
        assert_eq!(
            id(Format::Protobuf, &serialized),
            id(Format::Protobuf, text)
        );
        assert_eq!(id(Format::Protobuf, &stored), id(Format::Protobuf, text));
    }
}

#[test]
fn nested_messages_keep_their_positions_among_the_entries_of_maps() {
    let mut ids = std::collections::BTreeSet::new();
    for layout in ["abMN", "aMbN", "aMNb", "MabN", "MaNb", "MNab"] {
        let member = |name: char| match name {
            'a' | 'b' => format!("map<int32, int32> {name} = {};", u32::from(name)),
            _ => format!("message {name} {{ int32 in_{name} = 1; }}"),
        };
        let members: String = layout.chars().map(member).collect();
        let text = format!("syntax = 'proto3'; message Event {{ {members} }}");
        let descriptor = parse(Format::Protobuf, &text)
            .unwrap()
            .serialized()
            .unwrap();
        let parsed = parse(Format::Protobuf, &descriptor).unwrap();
        for spelling in [
            &descriptor,
            &parsed.stored_text(&descriptor),
            parsed.normal_form(),
        ] {
            let schema = parse(Format::Protobuf, spelling).unwrap();
            for (position, name) in (0..).zip(layout.chars()) {
                let expected = name.is_uppercase().then(|| format!(r#"{{"in_{name}":7}}"#));
                assert_eq!(
                    schema.decode(&[4, 0, 2 * position, 8, 7]).ok(),
                    expected,
                    "{spelling}"
                );
            }
            assert_eq!(id(Format::Protobuf, spelling), id(Format::Protobuf, &text));
        }
        assert!(ids.insert(id(Format::Protobuf, &text)), "{layout}");
    }
}

#[test]
fn records_are_decoded_as_json() {
    let avro = json!({"type": "record", "name": "R", "fields": [
        {"name": "a", "type": ["null", "string"]},
        {"name": "b", "type": {"type": "map", "values": "long"}},
        {"name": "c", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}},
        {"name": "d", "type": "float"}]});
    let avro = parse(Format::Avro, avro).unwrap();
    let payload = b"\x02\x02\"\x01\x06\x02k\x03\x00\x02\xfb\xcd\xcc\xcc\x3d";
    assert_eq!(
        avro.decode(payload).unwrap(),
        r#"{"a":"\"","b":{"k":-2},"c":-0.05,"d":0.1}"#
    );
    assert!((0..payload.len()).all(|length| avro.decode(&payload[..length]).is_err()));
    let protobuf = parse(Format::Protobuf, PROTO).unwrap();
    assert_eq!(
        protobuf.decode(b"\x00\x12\x01x").unwrap(),
        r#"{"text":"x","parts":{},"raw_samples":[]}"#
    );
    assert_eq!(
        protobuf.decode(b"\x04\x00\x02\x08\x07").unwrap(),
        r#"{"count":"7"}"#
    );
    assert!(protobuf.decode(b"\x02\x0a").is_err());
}

#[test]
fn references_resolve_in_all_formats() {
    for (format, name, base, user) in [
        (
            Format::Avro,
            "a.Unit",
            r#"{"type":"enum","name":"a.Unit","symbols":["K"]}"#,
            r#"["null","a.Unit"]"#,
        ),
        (
            Format::Protobuf,
            "a/unit.proto",
            "message Unit {}",
            r#"import "a/unit.proto"; message M { optional Unit u = 1; }"#,
        ),
        (
            Format::Json,
            "unit.json",
            r#"{"definitions":{"a b":{"type":"string"}}}"#,
            r#"{"$id":"https://example.com/m.json","items":{"$ref":"unit.json#/definitions/a%20b"}}"#,
        ),
    ] {
        let mut registry = Registry::default();
        registry
            .register("base", &json!({"schemaType": format, "schema": base}))
            .unwrap();
        let mut body = json!({"schemaType": format, "schema": user});
        assert_eq!(registry.register("user", &body), Err(42201), "{format:?}");
        body["references"] = json!([{"name": name, "subject": "base", "version": -1}]);
        registry.register("user", &body).unwrap();
    }
}

#[test]
fn plain_json_is_validated_with_the_place_of_the_violation() {
    let schema = json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "required": ["t"],
        "properties": {"t": {"$ref": "#kelvin"}, "name": {"pattern": "^\\w{1,64}$"}, "note": {"pattern": "^.{0,80}$"}},
        "$defs": {"kelvin": {"$anchor": "kelvin", "minimum": 0}}});
    let schema = parse(Format::Json, schema).unwrap();
    assert_eq!(schema.validate(br#"{"t": 290, "name": "boiler"}"#), Ok(()));
    assert!(
        schema
            .validate(br#"{"t": -1}"#)
            .unwrap_err()
            .starts_with("at '/t': ")
    );
    assert!(
        schema
            .validate(br#"{"t": 1, "name": "a b"}"#)
            .unwrap_err()
            .starts_with("at '/name': ")
    );
    assert!(schema.validate(b"21,5").unwrap_err().contains("not JSON"));
}
