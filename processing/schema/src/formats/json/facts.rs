//! What the keywords of one JSON schema say, apart from its `$ref` and its combinations.

use serde_json::Value;

use super::link::Node;

/// A set of the kinds of values.
pub(super) type Kinds = u8;

const NULL: Kinds = 1;
const BOOLEAN: Kinds = 2;
pub(super) const INTEGER: Kinds = 4;
const FRACTION: Kinds = 8;
pub(super) const NUMBER: Kinds = INTEGER | FRACTION;
pub(super) const STRING: Kinds = 16;
pub(super) const ARRAY: Kinds = 32;
pub(super) const OBJECT: Kinds = 64;
pub(super) const ANY: Kinds = 127;

const NAMES: [(&str, Kinds); 7] = [
    ("null", NULL),
    ("boolean", BOOLEAN),
    ("integer", INTEGER),
    ("number", NUMBER),
    ("string", STRING),
    ("array", ARRAY),
    ("object", OBJECT),
];

/// The kinds of values that a keyword constrains; `None` if it constrains nothing.
pub(super) fn constrained(keyword: &str) -> Option<Kinds> {
    Some(match keyword {
        "type" | "enum" | "const" | "anyOf" | "oneOf" | "not" | "if" | "$dynamicRef"
        | "$recursiveRef" => ANY,
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => NUMBER,
        "minLength" | "maxLength" | "pattern" | "format" => STRING,
        "items" | "prefixItems" | "additionalItems" | "minItems" | "maxItems" | "uniqueItems"
        | "contains" | "unevaluatedItems" => ARRAY,
        "properties"
        | "patternProperties"
        | "additionalProperties"
        | "required"
        | "minProperties"
        | "maxProperties"
        | "propertyNames"
        | "dependencies"
        | "dependentRequired"
        | "dependentSchemas"
        | "unevaluatedProperties" => OBJECT,
        _ => return None,
    })
}

/// Whether a schema's draft gives a keyword its effect.
pub(super) fn is_in_draft(schema: Node<'_>, keyword: &str) -> bool {
    let draft = || schema.draft();
    match keyword {
        "const" | "contains" | "propertyNames" => !draft().contains("draft-04"),
        "if" => !draft().contains("draft-04") && !draft().contains("draft-06"),
        "dependentRequired" | "dependentSchemas" | "unevaluatedItems" | "unevaluatedProperties" => {
            !schema.is_old_draft()
        }
        "format" => schema.is_old_draft(),
        "prefixItems" => draft().contains("2020"),
        "additionalItems" => !draft().contains("2020"),
        _ => true,
    }
}

/// The value of a keyword that takes effect in the schema's draft.
pub(super) fn get<'a>(schema: Node<'a>, keyword: &str) -> Option<&'a Value> {
    schema.get(keyword).filter(|_| is_in_draft(schema, keyword))
}

/// Whether a value is of the type that `name` names.
pub(super) fn has_type(value: &Value, name: &Value) -> bool {
    let kind = kind_of(value);
    NAMES
        .iter()
        .any(|(known, kinds)| kinds & kind != 0 && name == known)
}

fn kind_of(value: &Value) -> Kinds {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(number) if number.as_f64().is_some_and(|one| one.fract() == 0.0) => INTEGER,
        Value::Number(_) => FRACTION,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

/// The values that `const` or `enum` allow.
pub(super) fn values(schema: Node<'_>) -> Option<&[Value]> {
    let constant = get(schema, "const").map(std::slice::from_ref);
    constant.or_else(|| Some(get(schema, "enum")?.as_array()?))
}

/// The kinds that `type` allows.
pub(super) fn declared_kinds(schema: Node<'_>) -> Kinds {
    let Some(types) = get(schema, "type") else {
        return if schema.value == false { 0 } else { ANY };
    };
    let types = types
        .as_array()
        .map_or_else(|| std::slice::from_ref(types), Vec::as_slice);
    let named = NAMES
        .iter()
        .filter(|(name, _)| types.iter().any(|one| one == name));
    named.fold(0, |all, (_, kinds)| all | kinds)
}

/// The kinds that `type`, `const` and `enum` allow.
pub(super) fn kinds(schema: Node<'_>) -> Kinds {
    let of_values = values(schema).map(|all| all.iter().fold(0, |kinds, one| kinds | kind_of(one)));
    declared_kinds(schema) & of_values.unwrap_or(ANY)
}

/// The tightest bound on a number, and whether it is exclusive. An upper bound is negated, so that
/// a greater pair is always tighter.
pub(super) fn bound(schema: Node<'_>, is_upper: bool) -> (f64, bool) {
    let (inclusive, exclusive, sign) = if is_upper {
        ("maximum", "exclusiveMaximum", -1.0)
    } else {
        ("minimum", "exclusiveMinimum", 1.0)
    };
    let number = |keyword| {
        get(schema, keyword)
            .and_then(Value::as_f64)
            .map_or(f64::NEG_INFINITY, |one| one * sign)
    };
    // In draft 4, `exclusiveMinimum` is a flag.
    let first = (
        number(inclusive),
        get(schema, exclusive).is_some_and(|flag| flag == true),
    );
    let second = (
        number(exclusive),
        get(schema, exclusive).is_some_and(Value::is_number),
    );
    if second > first { second } else { first }
}

/// The schemas of an array's first items, and that of the others.
pub(super) fn items(schema: Node<'_>) -> (Vec<Node<'_>>, Node<'_>) {
    let (first, rest) = match get(schema, "items") {
        _ if is_in_draft(schema, "prefixItems") => ("prefixItems", "items"),
        Some(Value::Array(_)) => ("items", "additionalItems"),
        Some(_) | None => ("", "items"),
    };
    (schema.list(first).collect(), or_anything(schema, rest))
}

pub(super) fn or_anything<'a>(schema: Node<'a>, keyword: &str) -> Node<'a> {
    schema.with(get(schema, keyword).unwrap_or(&Value::Bool(true)))
}

pub(super) fn property<'a>(schema: Node<'a>, name: &str) -> Option<Node<'a>> {
    Some(schema.with(get(schema, "properties")?.get(name)?))
}

pub(super) fn required(schema: Node<'_>) -> impl Iterator<Item = &str> {
    schema
        .list("required")
        .filter_map(|name| name.value.as_str())
}
