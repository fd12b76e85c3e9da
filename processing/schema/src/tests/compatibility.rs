//! The rules of each format. Java's library judges Avro in `tests/system/schemas`.

use serde_json::{Map, Value, json};

use super::parse;
use crate::Format;

fn reads(format: Format, reader: impl ToString, writer: impl ToString) -> bool {
    let (reader, writer) = (
        parse(format, reader).unwrap(),
        parse(format, writer).unwrap(),
    );
    reader.incompatibilities(&writer).is_empty()
}

#[test]
fn avro_resolves_promotions_aliases_unions_and_enums() {
    let record = |name: &str, field: Value| json!({"type": "record", "name": name, "aliases": ["Old"], "fields": [field]});
    let enumeration = |symbols: Value, default: Value| json!({"type": "enum", "name": "E", "symbols": symbols, "default": default});
    let list = |item: &str| record("L", json!({"name": "next", "type": ["null", item, "L"]}));
    // The first reads the second, but not the other way round.
    for (reader, writer) in [
        (
            json!("double"),
            json!({"type": "int", "logicalType": "date"}),
        ),
        (json!(["null", "long"]), json!("int")),
        (
            enumeration(json!(["A"]), json!("A")),
            enumeration(json!(["B"]), json!(null)),
        ),
        (
            record("New", json!({"name": "b", "aliases": ["a"], "type": "int"})),
            record("Old", json!({"name": "a", "type": "int"})),
        ),
        (list("long"), list("int")),
    ] {
        assert!(reads(Format::Avro, &reader, &writer), "{reader}");
        assert!(!reads(Format::Avro, &writer, &reader), "{writer}");
    }
}

#[test]
fn protobuf_fields_match_by_number() {
    let file = |body: &str| format!("syntax = \"proto2\"; message M {{ {body} }}");
    let two = "optional int32 a = 1; optional int32 b = 2;";
    for (reader, writer, expected) in [
        (
            "optional uint64 renamed = 1; optional string c = 3;",
            two,
            true,
        ),
        ("optional sint32 a = 1;", two, false),
        ("required int32 c = 3;", two, false),
        ("", "required int32 a = 1;", false),
        ("", "message Inner {}", false),
        ("oneof v { int32 a = 1; int32 c = 3; }", two, true),
        ("oneof v { int32 a = 1; int32 b = 2; }", two, false),
        (
            "oneof v { int32 a = 1; }",
            "oneof v { int32 a = 1; int32 b = 2; }",
            false,
        ),
        (
            "map<string, int64> renamed = 1;",
            "map<string, int32> a = 1;",
            true,
        ),
        (
            "map<string, string> a = 1;",
            "map<string, int32> a = 1;",
            false,
        ),
    ] {
        assert_eq!(
            reads(Format::Protobuf, file(reader), file(writer)),
            expected,
            "{reader}"
        );
    }
    assert!(!reads(Format::Protobuf, "package a;", "package b;"));
}

#[test]
fn json_constraints_may_only_loosen() {
    let closed = |properties: Value| json!({"type": "object", "properties": properties, "additionalProperties": false});
    let tree = |kind: &str| json!({"properties": {"v": {"type": kind}, "child": {"$ref": "#"}}});
    let tagged = |tag: &str| json!({"type": "object", "properties": {"k": {"const": tag}}, "required": ["k"]});
    for (reader, writer) in [
        (
            json!({"type": "number"}),
            json!({"type": "integer", "title": "t"}),
        ),
        (json!({"minimum": 0}), json!({"exclusiveMinimum": 0})),
        (json!({"enum": ["a", "b"]}), json!({"const": "a"})),
        (closed(json!({"a": {"type": "string"}})), closed(json!({}))),
        (
            json!({"type": "object"}),
            json!({"type": "object", "properties": {"a": {"type": "string"}}}),
        ),
        (json!({"required": ["a"]}), json!({"required": ["a", "b"]})),
        (
            json!({"oneOf": [{"type": "null"}, {"type": "string"}]}),
            json!({"type": "string"}),
        ),
        (
            json!({"oneOf": [tagged("a"), tagged("b"), tagged("c")]}),
            json!({"oneOf": [tagged("a"), tagged("b")]}),
        ),
        (tree("number"), tree("integer")),
    ] {
        assert!(reads(Format::Json, &reader, &writer), "{reader}");
        assert!(!reads(Format::Json, &writer, &reader), "{writer}");
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % end
    }

    fn pick(&mut self, choices: &Value) -> Value {
        choices[self.below(choices.as_array().unwrap().len())].clone()
    }

    fn document(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 1 } else { 4 }) {
            0 | 1 => self.pick(&json!([null, true, 0, 1, 2, 1.5, "", "a", "ab"])),
            2 => (0..self.below(3))
                .map(|_| self.document(depth - 1))
                .collect(),
            _ => {
                let names: Vec<&str> = ["a", "b", "c"]
                    .into_iter()
                    .filter(|_| self.below(2) == 0)
                    .collect();
                names
                    .into_iter()
                    .map(|name| (name, self.document(depth - 1)))
                    .collect()
            }
        }
    }

    fn keyword(&mut self, depth: usize) -> (String, Value) {
        let plain = json!([
            ["type", "integer"], ["type", "number"], ["type", "object"], ["type", ["string", "null"]],
            ["minimum", 1], ["exclusiveMinimum", 1], ["maximum", 1], ["multipleOf", 2], ["minLength", 1],
            ["maxLength", 1], ["pattern", "b"], ["enum", ["a", 1]], ["const", "a"], ["const", "ab"],
            ["required", ["a"]], ["required", ["b"]], ["maxItems", 1], ["uniqueItems", true],
            ["additionalProperties", false], ["minProperties", 1], ["items", {"$ref": "#"}]]);
        if depth == 0 || self.below(2) == 0 {
            let pair = self.pick(&plain);
            return (pair[0].as_str().unwrap().to_owned(), pair[1].clone());
        }
        let (one, other) = (self.schema(depth - 1), self.schema(depth - 1));
        let pair = self.pick(&json!([
            ["properties", {"a": one}], ["properties", {"a": one, "b": other}], ["patternProperties", {"a|c": one}],
            ["additionalProperties", one], ["items", one], ["items", [one]], ["additionalItems", one], ["not", one],
            ["anyOf", [one, other]], ["oneOf", [one, other]], ["allOf", [one, other]], ["if", one], ["then", one],
            ["contains", one], ["propertyNames", one]]));
        (pair[0].as_str().unwrap().to_owned(), pair[1].clone())
    }

    fn schema(&mut self, depth: usize) -> Value {
        (0..self.below(4))
            .map(|_| self.keyword(depth))
            .collect::<Map<_, _>>()
            .into()
    }
}

#[test]
fn generated_documents_survive_every_accepted_change_of_a_json_schema() {
    let seeds = test_seeds::choose("SCHEMA_SEEDS", 0..150, 1000);
    let count = seeds.end - seeds.start;
    let (mut accepted, mut refused) = (0, 0);
    for seed in seeds {
        let mut random = Random(seed);
        let old = random.schema(2);
        let mut new = old.clone();
        let inner = [
            "/properties/a",
            "/items",
            "/oneOf/0",
            "/anyOf/1",
            "/not",
            "/additionalProperties",
            "",
        ];
        let pointer = inner.into_iter().find(|one| {
            new.pointer(one)
                .is_some_and(|one| one.is_object() && one.get("$ref").is_none())
        });
        let (name, value) = random.keyword(1);
        new.pointer_mut(pointer.unwrap()).unwrap()[name] = value;
        let documents: Vec<String> = (0..60).map(|_| random.document(2).to_string()).collect();
        let schemas = [&old, &new].map(|one| parse(Format::Json, one).unwrap());
        for (reader, writer) in [(0, 1), (1, 0)].map(|(a, b)| (&schemas[a], &schemas[b])) {
            if !reader.incompatibilities(writer).is_empty() {
                refused += 1;
                continue;
            }
            accepted += 1;
            for document in documents
                .iter()
                .filter(|one| writer.validate(one.as_bytes()).is_ok())
            {
                let (to, from) = (reader.normal_form(), writer.normal_form());
                assert_eq!(
                    reader.validate(document.as_bytes()),
                    Ok(()),
                    "seed {seed}: {document} of {from} in {to}"
                );
            }
        }
    }
    assert!(
        accepted > count >> 1 && refused > count >> 2,
        "{accepted} {refused}"
    );
}
