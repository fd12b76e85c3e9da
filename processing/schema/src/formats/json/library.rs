//! What `boon` does: it checks schemas against their drafts, and texts against formats.
//!
//! It never compiles a client's schema, which would take quadratic time and 4 kB for each property.

use std::cell::RefCell;
use std::collections::BTreeMap;

use boon::{Compiler, Draft, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
use serde_json::{Value, json};

use super::link::Linked;

/// A schema of the library.
pub(super) struct Check(Schemas, SchemaIndex);

thread_local! {
    /// By the URL of each of the five drafts that has been needed.
    static DRAFTS: RefCell<BTreeMap<String, Result<Check, String>>> = RefCell::default();
}

impl Check {
    pub(super) fn new(schema: Value) -> Result<Self, String> {
        const URL: &str = "schema://registry/check";
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        // The default loader reads files.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.set_default_draft(Draft::V7);
        let added = compiler.add_resource(URL, schema);
        added.map_err(|error| error.to_string())?;
        let root = compiler.compile(URL, &mut schemas);
        Ok(Self(schemas, root.map_err(|error| format!("{error:#}"))?))
    }

    /// `place` is the JSON pointer of the value, for the error.
    pub(super) fn apply(&self, value: &Value, place: &str) -> Result<(), String> {
        self.0
            .validate(value, self.1)
            .map_err(|error| first_violation(&error, place))
    }
}

fn first_violation(mut error: &ValidationError<'_, '_>, place: &str) -> String {
    while let Some(cause) = error.causes.first() {
        error = cause;
    }
    let text = format!("at '{place}{}': {}", error.instance_location, error.kind);
    text.chars().take(500).collect()
}

/// Checks a schema, and all that it refers to, against its draft.
pub(super) fn check_schema(linked: &Linked) -> Result<(), String> {
    // The library would refuse patterns that are valid here. Inner schemas come first, while their
    // pointers still hold.
    let mut documents = linked.documents.clone();
    for (document, pointer) in linked.places.iter().rev() {
        let schema = documents
            .get_mut(*document)
            .and_then(|one| one.pointer_mut(pointer));
        let Some(members) = schema.and_then(Value::as_object_mut) else {
            continue;
        };
        members.retain(|name, value| name != "pattern" || !value.is_string());
        if let Some(Value::Object(patterns)) = members.get_mut("patternProperties") {
            let schemas = std::mem::take(patterns).into_values().enumerate();
            patterns.extend(schemas.map(|(number, schema)| (number.to_string(), schema)));
        }
    }
    let root = (documents.len().saturating_sub(1), String::new());
    for place in [&root].into_iter().chain(linked.targets.values()) {
        let value = documents.get(place.0).and_then(|one| one.pointer(&place.1));
        let Some((value, draft)) = value.zip(linked.at(place).map(|one| one.draft())) else {
            continue;
        };
        DRAFTS.with_borrow_mut(|drafts| {
            let check = drafts
                .entry(draft.to_owned())
                .or_insert_with(|| Check::new(json!({"$ref": draft})));
            check
                .as_ref()
                .map_err(String::clone)?
                .apply(value, &place.1)
        })?;
    }
    Ok(())
}
