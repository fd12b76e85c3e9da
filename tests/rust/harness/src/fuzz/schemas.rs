//! The schema registry's parsers: schemas of all formats, records, requests and stored records.
//!
//! An input is a byte that selects the parser, a text, and after a 0xff byte a record or body.
//!
//! Rules             1. nothing panics. 2. a schema's normal form is a schema with the same normal
//!                   form. 3. a schema reads itself. 4. what is decoded is JSON.

use std::sync::Arc;

use schema::{Bundle, Context, Definition, Format, Index, Parsed, Record, Route};
use serde_json::Value;

const AVRO_PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];

const AVRO: &str = r#"{"type":"record","name":"R","namespace":"a","aliases":["Q",".P"],"fields":[
{"name":"u","type":["null","R",{"type":"enum","name":"E","symbols":["A","B"],"default":"A"}],"default":null},
{"name":"m","aliases":["n"],"type":{"type":"map","values":{"type":"array","items":"float"}}},
{"name":"f","type":{"type":"fixed","name":"b.F","size":2,"logicalType":"decimal","precision":4,"scale":1}},
{"name":"d","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":3}}]}"#;

const PROTO3: &str = r#"syntax="proto3";package a.b;import "google/protobuf/any.proto";
import "google/protobuf/struct.proto";import "google/protobuf/duration.proto";import "google/protobuf/timestamp.proto";
message M{reserved 9 to 11;reserved "x";oneof o{string s=1;M m=2;}map<int32,E> e=3;
optional google.protobuf.Any a=4;
google.protobuf.Value v=5;google.protobuf.Duration d=6;google.protobuf.Timestamp t=7;
repeated sint64 r=8[packed=false];}
enum E{option allow_alias=true;A=0;B=0;}service S{rpc F(stream M)returns(M){option deprecated=true;}}"#;

const PROTO2: &str = r#"import "google/protobuf/descriptor.proto";/* c */
extend google.protobuf.FieldOptions{optional O o=5000;}
message O{optional float f=1;map<string,O> m=2;}
message M{required bytes b=1[default="\x01",(o)={f:1.5,m:{key:"k" value:{}}}];
optional int32 i=2[(o).f=-2.5];
extensions 10 to max;enum E{A=-1;reserved 3;}optional E e=3[default=A];}extend M{optional M n=10;}"#;

const JSON: &str = r##"{"$schema":"https://json-schema.org/draft/2020-12/schema","$id":"http://a/b.json",
"type":"object","required":["a"],"properties":{"a":{"$ref":"#/$defs/a"},"b":{"$ref":"#x"},"c":{"$ref":"b.json"}},
"patternProperties":{"^\\w+[0-9]{2}$":{"enum":[1,"a"]}},"unevaluatedProperties":false,
"$defs":{"a":{"oneOf":[{"multipleOf":0.5,"type":"number"},{"type":"string","pattern":"a|\\d"}]},
"x":{"$anchor":"x","prefixItems":[true],"items":{"not":{"const":1}},"uniqueItems":true}}}"##;

const JSON_FORMATS: &str = r#"{"items":[{"format":"date-time"},{"format":"email"},{"format":"idn-hostname"},
{"format":"uri"},{"format":"regex"},{"format":"ipv6"},{"format":"duration"},{"format":"uri-template"}]}"#;

fn parse(format: Format, text: &str) -> Result<Parsed, String> {
    let (text, references) = (text.to_owned(), Vec::new());
    let definition = Arc::new(Definition {
        format,
        text,
        references,
        descriptor: None,
    });
    Parsed::new(&Bundle {
        definition,
        dependencies: Vec::new(),
    })
}

/// Panics if the input breaks a rule.
pub fn check(input: &[u8]) {
    let Some((selector, rest)) = input.split_first() else {
        return;
    };
    let mut parts = rest.splitn(2, |byte| *byte == 0xff);
    let (text, record) = (parts.next().unwrap(), parts.next().unwrap_or_default());
    let text = String::from_utf8_lossy(text);
    match selector % 8 {
        0 => check_schema(Format::Avro, &text, record),
        1 => check_schema(Format::Protobuf, &text, record),
        2 => check_schema(Format::Json, &text, record),
        3 => check_schema(Format::Protobuf, &base64(rest), b"\0"),
        4 => drop(Record::decode(text.as_bytes(), Some(record))),
        5 => drop(parse(Format::Protobuf, PROTO3).unwrap().decode(rest)),
        6 => drop(parse(Format::Json, JSON_FORMATS).unwrap().validate(rest)),
        _ => drop(request(&mut Index::default(), &text, record)),
    }
}

fn check_schema(format: Format, text: &str, record: &[u8]) {
    let Ok(schema) = parse(format, text) else {
        return;
    };
    let mut normal = schema.normal_form().to_owned();
    if format == Format::Avro {
        let mut document = serde_json::from_str(&normal).expect("the normal form is JSON");
        add_leading_dots(&mut document);
        normal = document.to_string();
    }
    let normal = parse(format, &normal).expect("the normal form is a schema");
    assert_eq!(normal.normal_form(), schema.normal_form());
    let is_limit = |reason: &String| reason.contains("steps") || reason.contains("matches two");
    let reasons = schema.incompatibilities(&normal);
    assert!(reasons.iter().all(is_limit), "{reasons:?}");
    if let Ok(json) = schema.decode(record) {
        serde_json::from_str::<serde::de::IgnoredAny>(&json).expect("it is JSON");
    }
    drop(schema.validate(record));
    let known = [AVRO, PROTO3, JSON]
        .into_iter()
        .find_map(|text| parse(format, text).ok());
    let known = known.expect("the corpus has each format");
    drop((
        schema.incompatibilities(&known),
        known.incompatibilities(&schema),
    ));
}

/// In the normal form, a name without a dot has no namespace. In Avro it would inherit one.
fn add_leading_dots(schema: &mut Value) {
    match schema {
        Value::String(name) if !name.contains('.') && !AVRO_PRIMITIVES.contains(&name.as_str()) => {
            name.insert(0, '.');
        }
        Value::Array(variants) => variants.iter_mut().for_each(add_leading_dots),
        Value::Object(members) => {
            let keys: &[&str] = match members["type"].as_str() {
                Some("record" | "error" | "enum" | "fixed") => &["name", "aliases", "fields"],
                Some("array") => &["items"],
                Some("map") => &["values"],
                _ => &[],
            };
            for (key, member) in members.iter_mut() {
                match (key.as_str(), member) {
                    (key, _) if !keys.contains(&key) => {}
                    ("fields", fields) => (fields.as_array_mut().into_iter().flatten())
                        .for_each(|field| add_leading_dots(&mut field["type"])),
                    (_, member) => add_leading_dots(member),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn request(index: &mut Index, line: &str, body: &[u8]) -> Option<String> {
    let (method, target) = line.split_once(' ')?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let context = Context {
        parser: &schema::parser::Engine::default(),
        may_read: &|_| true,
        now_ms: 0,
        bytes_max: 1 << 20,
        keeps_deleted: true,
    };
    let outcome = index
        .handle(&Route::parse(method, path, query).ok()?, body, context)
        .ok()?;
    for record in outcome.records {
        let (key, value) = (record.key(), record.value());
        let decoded = Record::decode(key.as_bytes(), value.as_ref().map(String::as_bytes));
        assert_eq!(decoded, Ok(Some(record.clone())));
        index.apply(record);
    }
    Some(outcome.body)
}

fn base64(bytes: &[u8]) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes)
}

/// The descriptor of a `.proto` text, as the registry serves it.
fn descriptor(text: &str) -> Vec<u8> {
    let body = serde_json::json!({"schemaType": "PROTOBUF", "schema": text}).to_string();
    let mut index = Index::default();
    request(&mut index, "POST /subjects/s/versions", body.as_bytes()).unwrap();
    let served = request(
        &mut index,
        "GET /subjects/s/versions/1/schema?format=serialized",
        b"",
    );
    base64::Engine::decode(&base64::engine::general_purpose::STANDARD, served.unwrap()).unwrap()
}

/// Inputs to start from.
#[must_use]
pub fn corpus() -> Vec<Vec<u8>> {
    let input = |selector: u8, text: &str, record: &[u8]| {
        [&[selector], text.as_bytes(), &[0xff], record].concat()
    };
    let message =
        b"\0\x0a\x01s\x12\x02\x40\x03\x1a\x04\x08\x01\x10\0\x22\x0b\x0a\x06/a.b.M\x12\x01\0\
                    \x2a\x04\x32\x02\x0a\0\x32\x04\x08\x05\x10\x07\x3a\x04\x08\x05\x10\x07";
    let formats = br#"["2026-01-02T03:04:05.6+01:00","a@b.c","xn--a.b","http://a/b?c#d","a{2}(b)\\cA","::1","P1DT2H","/{a}"]"#;
    vec![
        input(
            0,
            AVRO,
            b"\x04\x02\x02\x02k\x02\0\0\x80\x3f\0\0\x01\x02\x02\x7f",
        ),
        input(1, PROTO3, message),
        input(1, PROTO2, b"\x02\x02\x0a\x01b\x18\x01\x52\x02\x0a\0"),
        input(2, JSON, br#"{"a":1.5,"b":[1,2],"c":{"a":"a"},"k10":1}"#),
        input(2, JSON_FORMATS, formats),
        [&[3], &descriptor(PROTO3)[..]].concat(),
        [&[3], &descriptor(PROTO2)[..]].concat(),
        input(
            4,
            r#"{"keytype":"SCHEMA","subject":"s","version":1}"#,
            br#"{"id":1,"schema":"\"int\""}"#,
        ),
        [&[5], &message[..]].concat(),
        [&[6], &formats[..]].concat(),
        input(
            7,
            "POST /subjects/a%2Fb/versions?normalize=true&limit=1",
            br#"{"schema":"\"int\"","references":[]}"#,
        ),
        input(7, "PUT /config/s", br#"{"compatibility":"full"}"#),
    ]
}
