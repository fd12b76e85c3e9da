//! The normal form of an Avro schema.
//!
//! The normal form has full names, no `namespace`, no object around a bare type, and sorted
//! members. It keeps defaults, documentation and other attributes.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{PRIMITIVES, names};
use crate::limits::{ELEMENTS_MAX, NESTING_MAX, SCHEMA_BYTES_MAX};

const NAME_BYTES_MAX: usize = 512;

/// Normalises the documents of one bundle.
#[derive(Default)]
pub(super) struct Writer {
    /// The named types of the present document.
    defined: BTreeSet<String>,
    /// Those of them whose definition has not ended yet.
    open: BTreeSet<String>,
    /// Each element, once for each named type around it. Older nodes copy it that often.
    copies: usize,
    name_bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Scope<'a> {
    namespace: &'a str,
    depth: usize,
    records: usize,
}

fn is_primitive(name: &str) -> bool {
    PRIMITIVES.iter().any(|(_, one)| *one == name)
}

impl Writer {
    pub(super) fn normalize(&mut self, document: Value) -> Result<Value, String> {
        self.defined.clear();
        self.schema(document, Scope::default())
    }

    fn count(&mut self, elements: usize, text: &str, scope: Scope<'_>) -> Result<(), String> {
        self.copies += elements * scope.records;
        self.name_bytes += text.len() * (1 + scope.records);
        if self.copies > ELEMENTS_MAX || self.name_bytes > 8 * SCHEMA_BYTES_MAX {
            return Err("it nests too many fields; define its records side by side".to_owned());
        }
        Ok(())
    }

    fn full_name(&mut self, name: &str, scope: Scope<'_>) -> Result<String, String> {
        let full_name = if name.contains('.') || scope.namespace.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", scope.namespace)
        };
        if full_name.len() > NAME_BYTES_MAX {
            return Err(format!("a name has more than {NAME_BYTES_MAX} bytes"));
        }
        self.count(1, &full_name, scope)?;
        Ok(full_name.trim_start_matches('.').to_owned())
    }

    fn schema(&mut self, schema: Value, scope: Scope<'_>) -> Result<Value, String> {
        if scope.depth > NESTING_MAX {
            return Err(format!("it has more than {NESTING_MAX} levels of types"));
        }
        self.count(1, "", scope)?;
        let inner = Scope {
            depth: scope.depth + 1,
            ..scope
        };
        match schema {
            Value::String(name) if is_primitive(&name) => Ok(name.into()),
            Value::String(name) => self.reference(name, scope).map(Value::from),
            Value::Array(variants) => variants
                .into_iter()
                .map(|one| self.schema(one, inner))
                .collect(),
            Value::Object(members) => self.object(members, inner),
            other @ (Value::Null | Value::Bool(_) | Value::Number(_)) => {
                Err(format!("{other} is no type"))
            }
        }
    }

    /// As in Java, a simple name also finds a type without a namespace, unless it stands inside
    /// that type. There only a leading dot does.
    fn reference(&mut self, name: String, scope: Scope<'_>) -> Result<String, String> {
        let full_name = self.full_name(&name, scope)?;
        let is_complete = self.defined.contains(&name) && !self.open.contains(&name);
        let needs_dot = !scope.namespace.is_empty() && !full_name.contains('.');
        Ok(if needs_dot && self.open.contains(&full_name) {
            format!(".{full_name}")
        } else if is_complete && !self.defined.contains(&full_name) {
            name
        } else {
            full_name
        })
    }

    fn object(
        &mut self,
        mut members: Map<String, Value>,
        scope: Scope<'_>,
    ) -> Result<Value, String> {
        let kind = members.get("type").and_then(Value::as_str);
        match kind.ok_or("an object has no \"type\" that is a string")? {
            "record" | "error" | "enum" | "fixed" => self.named(&mut members, scope)?,
            "array" => self.member(&mut members, "items", scope)?,
            "map" => self.member(&mut members, "values", scope)?,
            name if is_primitive(name) && members.len() > 1 => {}
            name => return self.schema(name.into(), scope),
        }
        Ok(members.into())
    }

    fn member(
        &mut self,
        members: &mut Map<String, Value>,
        name: &str,
        scope: Scope<'_>,
    ) -> Result<(), String> {
        let member = members
            .get_mut(name)
            .ok_or_else(|| format!("\"{name}\" is missing"))?;
        *member = self.schema(member.take(), scope)?;
        Ok(())
    }

    fn named(&mut self, members: &mut Map<String, Value>, scope: Scope<'_>) -> Result<(), String> {
        let own = members.remove("namespace");
        let namespace = own
            .as_ref()
            .and_then(Value::as_str)
            .unwrap_or(scope.namespace);
        let name = members.get("name").and_then(Value::as_str);
        let name = name.ok_or("a record, enum or fixed has no \"name\"")?;
        let name = self.full_name(name, Scope { namespace, ..scope })?;
        names::check(name.rsplit('.').next().unwrap_or_default())?;
        if is_primitive(&name) || !self.defined.insert(name.clone()) {
            return Err(format!("the type {name} is defined twice"));
        }
        self.open.insert(name.clone());
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let scope = Scope {
            namespace,
            records: scope.records + 1,
            ..scope
        };
        self.aliases(members, scope)?;
        for symbol in members
            .get("symbols")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let symbol = symbol.as_str().ok_or("a symbol is no string")?;
            self.count(1, symbol, scope)?;
            names::check(symbol)?;
        }
        for field in members
            .get_mut("fields")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            let field = field
                .as_object_mut()
                .ok_or_else(|| format!("a field of {name} is no object"))?;
            let field_name = field.get("name").and_then(Value::as_str);
            let field_name = field_name.ok_or_else(|| format!("a field of {name} has no name"))?;
            names::check(field_name)?;
            let field_name = self.full_name(
                field_name,
                Scope {
                    namespace: "",
                    ..scope
                },
            )?;
            self.aliases(
                field,
                Scope {
                    namespace: "",
                    ..scope
                },
            )?;
            let normalized = self.member(field, "type", scope);
            normalized.map_err(|reason| format!("field {field_name}: {reason}"))?;
            if field.get("order").is_some_and(|order| order == "ascending") {
                field.remove("order");
            }
        }
        self.open.remove(&name);
        members.insert("name".to_owned(), name.as_str().into());
        Ok(())
    }

    fn aliases(
        &mut self,
        members: &mut Map<String, Value>,
        scope: Scope<'_>,
    ) -> Result<(), String> {
        let Some(aliases) = members.remove("aliases") else {
            return Ok(());
        };
        let mut names = BTreeSet::new();
        for alias in aliases.as_array().ok_or("\"aliases\" is no array")? {
            names.insert(self.full_name(alias.as_str().ok_or("an alias is no string")?, scope)?);
        }
        if !names.is_empty() {
            members.insert("aliases".to_owned(), json!(names));
        }
        Ok(())
    }
}
