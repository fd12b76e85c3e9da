//! Schemas and records that would take unbounded time, memory or stack.

use serde_json::{Map, Value, json};

use super::{on_large_stack, parse};
use crate::Format;

fn refusal(format: Format, text: impl ToString) -> String {
    parse(format, text).err().expect("it is refused")
}

#[test]
fn deep_and_wide_schemas_are_refused_before_they_are_parsed() {
    on_large_stack(|| {
        for format in [Format::Avro, Format::Json] {
            assert!(refusal(format, "[".repeat(100_000)).contains("levels"));
            assert!(refusal(format, format!("[{}0]", "0,".repeat(100_000))).contains("elements"));
        }
        for (head, repeated) in [
            ("", "message M {"),
            ("option (a) = ", "{a"),
            ("option (a)", ".b"),
        ] {
            let text = head.to_owned() + &repeated.repeat(20_000);
            assert!(
                refusal(Format::Protobuf, text).contains("levels"),
                "{repeated}"
            );
        }
        let package = format!("package {}; message M {{}}", "p".repeat(100_000));
        assert!(refusal(Format::Protobuf, package).contains("full name"));
    });
}

#[test]
fn references_reach_no_file_and_no_host() {
    let own_file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/reading.proto");
    assert!(refusal(Format::Protobuf, "import \"src/tests/reading.proto\";").contains("not among"));
    for url in [
        &format!("file://{own_file}"),
        "http://127.0.0.1:1/schema.json",
    ] {
        assert!(refusal(Format::Json, json!({"$ref": url})).contains("nor among"));
        assert!(refusal(Format::Json, json!({"$schema": url})).contains("unknown draft"));
        let dynamic =
            json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "$dynamicRef": url});
        assert!(
            parse(Format::Json, dynamic)
                .unwrap()
                .validate(b"1")
                .unwrap_err()
                .contains("dynamic")
        );
    }
}

#[test]
fn exponential_avro_types_are_bounded() {
    on_large_stack(|| {
        let mut types = vec![json!({"type": "record", "name": "T0", "fields": []})];
        for level in 1..60 {
            let field =
                |name| json!({"name": name, "type": format!("T{}", level - 1), "default": {}});
            types.push(json!({"type": "record", "name": format!("T{level}"), "fields": [field("a"), field("b")]}));
        }
        let schema = parse(Format::Avro, json!(types)).unwrap();
        assert!(schema.decode(&[118]).is_err());
        assert_eq!(schema.incompatibilities(&schema), [""; 0]);
        let nulls = parse(Format::Avro, json!({"type": "array", "items": "null"})).unwrap();
        assert!(
            nulls
                .decode(b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f")
                .is_err()
        );
        let endless =
            json!({"type": "record", "name": "R", "fields": [{"name": "r", "type": "R"}]});
        assert!(
            parse(Format::Avro, endless)
                .unwrap()
                .decode(b"")
                .unwrap_err()
                .contains("levels")
        );
    });
}

#[test]
fn exponential_json_schemas_are_bounded() {
    on_large_stack(|| {
        let chain = |last: Value| {
            let mut definitions = Map::new();
            for level in 0..60 {
                let next = json!({"$ref": format!("#/definitions/d{}", level + 1)});
                definitions.insert(format!("d{level}"), json!({"allOf": [next, next]}));
            }
            definitions.insert("d60".to_owned(), last);
            parse(
                Format::Json,
                json!({"$ref": "#/definitions/d0", "definitions": definitions}),
            )
            .unwrap()
        };
        let schema = chain(json!({"type": "string"}));
        assert!(
            schema
                .validate(b"\"a\"")
                .unwrap_err()
                .contains("too complex")
        );
        assert!(schema.incompatibilities(&chain(json!({"type": "null"})))[0].contains("steps"));
        let cycle = parse(Format::Json, json!({"$ref": "#"})).unwrap();
        assert!(cycle.validate(b"1").unwrap_err().contains("too complex"));
    });
}

#[test]
fn protobuf_records_that_nest_through_any_are_bounded() {
    on_large_stack(|| {
        let text = r#"syntax = "proto3"; import "google/protobuf/any.proto"; message M { google.protobuf.Any a = 2; }"#;
        let schema = parse(Format::Protobuf, text).unwrap();
        let nested = |levels| {
            let mut message = Vec::new();
            for _ in 0..levels {
                let length = u16::try_from(message.len()).unwrap().to_le_bytes();
                let field = [0x12, length[0] | 0x80, (length[1] << 1) | (length[0] >> 7)];
                message = [&b"\x0a\x14/google.protobuf.Any"[..], &field, &message].concat();
            }
            drop(message.splice(..22, [0]));
            schema.decode(&message)
        };
        assert!(nested(600).unwrap_err().contains("levels"));
    });
}
