//! Builds the types of a schema from its normal form, and checks what normalising has not.
//!
//! The normal form already has valid full names, and a bounded size and depth.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Avro, Field, Named, PRIMITIVES, Primitive, Type, TypeId};

/// A decimal with a larger scale is decoded with this one.
const SCALE_MAX: u64 = 1_000;

/// Takes the documents of a bundle in turn. Each sees the named types of those before it.
#[derive(Default)]
pub(super) struct Builder {
    avro: Avro,
    names: BTreeMap<String, TypeId>,
}

impl Builder {
    pub(super) fn finish(self, root: TypeId) -> Avro {
        Avro { root, ..self.avro }
    }

    /// Adds a type after reserving its position, which a record's own fields may name.
    pub(super) fn add(&mut self, schema: &Value) -> Result<TypeId, String> {
        if let Some(name) = schema.as_str().filter(|name| primitive(name).is_none()) {
            let name = name.trim_start_matches('.');
            let found = self.names.get(name).copied();
            return found.ok_or_else(|| undefined(name));
        }
        let id = self.avro.types.len();
        self.avro.types.push(Type::Primitive(Primitive::Null));
        let built = self.build(schema, id)?;
        if let Some(slot) = self.avro.types.get_mut(id) {
            *slot = built;
        }
        Ok(id)
    }

    fn build(&mut self, schema: &Value, id: TypeId) -> Result<Type, String> {
        if let Value::Array(branches) = schema {
            return self.union(branches);
        }
        match (kind(schema), decimal_scale(schema)) {
            ("array", _) => self.add(member(schema, "items")).map(Type::Array),
            ("map", _) => self.add(member(schema, "values")).map(Type::Map),
            ("record" | "error", _) => self.record(schema, id),
            ("enum", _) => enumeration(self.define(schema, id), schema),
            ("fixed", scale) => Ok(Type::Fixed(self.define(schema, id), size(schema)?, scale)),
            ("bytes", Some(scale)) => Ok(Type::Decimal(scale)),
            (name, _) => primitive(name)
                .map(Type::Primitive)
                .ok_or_else(|| undefined(name)),
        }
    }

    fn define(&mut self, schema: &Value, id: TypeId) -> Named {
        let full_name = name(schema).to_owned();
        self.names.insert(full_name.clone(), id);
        let aliases = aliases(schema);
        Named { full_name, aliases }
    }

    fn record(&mut self, schema: &Value, id: TypeId) -> Result<Type, String> {
        let named = self.define(schema, id);
        let listed = list(schema, "fields")?;
        if let Some(field) = duplicate(listed.iter().map(name)) {
            return Err(format!("{} has the field {field} twice", named.full_name));
        }
        let mut fields = Vec::with_capacity(listed.len());
        for field in listed {
            let added = self.add(member(field, "type"));
            fields.push(Field {
                name: name(field).to_owned(),
                aliases: aliases(field),
                type_id: added.map_err(|reason| format!("field {}: {reason}", name(field)))?,
                has_default: field.get("default").is_some(),
            });
        }
        Ok(Type::Record(named, fields))
    }

    fn union(&mut self, branches: &[Value]) -> Result<Type, String> {
        if branches.iter().any(Value::is_array) {
            return Err("a union directly contains another union".to_owned());
        }
        if let Some((name, _)) = duplicate(branches.iter().map(identity)) {
            return Err(format!("a union has the type {name} twice"));
        }
        let ids = branches.iter().map(|branch| self.add(branch));
        ids.collect::<Result<_, _>>().map(Type::Union)
    }
}

/// The name of a union's branch, and whether it is a named type: a record may be called `map`.
fn identity(branch: &Value) -> (&str, bool) {
    match kind(branch) {
        name if branch.is_string() => (name.trim_start_matches('.'), primitive(name).is_none()),
        "record" | "error" | "enum" | "fixed" => (name(branch), true),
        other => (other, false),
    }
}

fn enumeration(named: Named, schema: &Value) -> Result<Type, String> {
    let symbols = strings(list(schema, "symbols")?);
    if let Some(symbol) = duplicate(symbols.iter().map(String::as_str)) {
        return Err(format!("{} has the symbol {symbol} twice", named.full_name));
    }
    match member(schema, "default").as_str() {
        Some(default) if !symbols.iter().any(|symbol| symbol == default) => Err(format!(
            "the default {default:?} is not a symbol of {}",
            named.full_name
        )),
        default => Ok(Type::Enum(named, symbols, default.is_some())),
    }
}

fn size(schema: &Value) -> Result<usize, String> {
    let size = member(schema, "size").as_u64();
    size.and_then(|size| usize::try_from(size).ok())
        .ok_or_else(|| format!("{} needs a \"size\" in whole bytes", name(schema)))
}

fn decimal_scale(schema: &Value) -> Option<u32> {
    let scale = member(schema, "scale").as_u64().unwrap_or(0).min(SCALE_MAX);
    let is_decimal = member(schema, "logicalType") == "decimal";
    u32::try_from(scale).ok().filter(|_| is_decimal)
}

fn undefined(name: &str) -> String {
    let hint = match name.rsplit('.').next() {
        Some("bool") => "; did you mean boolean?",
        Some("record" | "enum" | "fixed" | "array" | "map") => {
            "; a complex type needs an object of its own"
        }
        _ => "",
    };
    format!("the type {name} is not defined{hint}")
}

fn primitive(name: &str) -> Option<Primitive> {
    Some(PRIMITIVES.iter().find(|(_, one)| *one == name)?.0)
}

fn duplicate<T: Ord + Copy>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let mut seen = BTreeSet::new();
    items.find(|item| !seen.insert(*item))
}

fn member<'a>(object: &'a Value, key: &str) -> &'a Value {
    object.get(key).unwrap_or(&Value::Null)
}

fn kind(schema: &Value) -> &str {
    let kind = schema.get("type").unwrap_or(schema);
    kind.as_str().unwrap_or_default()
}

fn name(object: &Value) -> &str {
    member(object, "name").as_str().unwrap_or_default()
}

fn list<'a>(object: &'a Value, key: &str) -> Result<&'a [Value], String> {
    let found = member(object, key).as_array().map(Vec::as_slice);
    found.ok_or_else(|| format!("{} needs an array \"{key}\"", name(object)))
}

fn aliases(object: &Value) -> Vec<String> {
    let found = member(object, "aliases").as_array();
    found.map_or_else(Vec::new, |values| strings(values))
}

fn strings(values: &[Value]) -> Vec<String> {
    let texts = values.iter().filter_map(Value::as_str);
    texts.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Builder;

    fn record(name: &str, fields: &[(&str, Value)]) -> Value {
        let fields = fields
            .iter()
            .map(|(name, kind)| json!({"name": name, "type": kind}));
        json!({"type": "record", "name": name, "fields": fields.collect::<Value>()})
    }

    #[test]
    fn an_invalid_type_is_named() {
        let decimal = json!({"type": "bytes", "logicalType": "decimal"});
        for (schema, reason) in [
            (json!(["int", ["long"]]), "another union"),
            (json!(["bytes", decimal]), "type bytes twice"),
            (json!([record("R", &[]), "R"]), "type R twice"),
            (record("R", &[("a", json!(["R", ".R"]))]), "type R twice"),
            (record("R", &[("a", json!("S"))]), "field a: the type S is"),
            (
                record("R", &[("a", json!("int")), ("a", json!("int"))]),
                "field a twice",
            ),
            (json!({"type": "record", "name": "R"}), "\"fields\""),
            (
                json!({"type": "fixed", "name": "F", "size": -1}),
                "\"size\"",
            ),
            (
                json!({"type": "enum", "name": "E", "symbols": ["A", "A"]}),
                "symbol A twice",
            ),
            (
                json!({"type": "enum", "name": "E", "symbols": [], "default": "A"}),
                "not a symbol of E",
            ),
        ] {
            let error = Builder::default().add(&schema).unwrap_err();
            assert!(error.contains(reason), "{schema}: {error}");
        }
    }

    #[test]
    fn unusual_types_are_accepted() {
        for schema in [
            json!([]),
            json!([record("map", &[]), {"type": "map", "values": "map"}]),
            record("R", &[("next", json!(["null", "R"]))]),
            json!({"type": "enum", "name": "E", "symbols": [], "default": null}),
        ] {
            assert_eq!(Builder::default().add(&schema), Ok(0), "{schema}");
        }
    }
}
