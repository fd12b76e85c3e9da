//! JSON schemas. [`link`] resolves their references, and `boon` checks them against their drafts.
//!
//! Validation is ours, because the library's has neither decimal numbers nor look-around.

mod compatibility;
mod facts;
mod format;
mod link;
mod pattern;
mod validate;
mod values;

use boon::{Compiler, Draft, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
pub(super) use compatibility::check;
use link::Linked;
use serde_json::Value;

use super::bounds;
use crate::definition::Bundle;

/// What the library would refuse or resolve in its own way.
const WITHHELD: [&str; 3] = ["pattern", "$dynamicRef", "$recursiveRef"];

pub(super) struct Json {
    linked: Linked,
    patterns: pattern::Patterns,
    formats: format::Formats,
    /// Whether it has `unevaluatedItems` or `unevaluatedProperties`.
    has_unevaluated: bool,
}

pub(super) fn parse(bundle: &Bundle) -> Result<(Json, String), String> {
    let documents = bounds::parse_documents(bundle)?;
    let normal_form = documents.last().map(Value::to_string).unwrap_or_default();
    let names: Vec<&str> = bundle
        .dependencies
        .iter()
        .map(|one| one.reference.name.as_str())
        .collect();
    let linked = Linked::new(documents, &names)?;
    let (mut documents, mut has_unevaluated) = (linked.documents.clone(), false);
    // Inner schemas first, while their pointers still hold.
    for (document, pointer) in linked.places.iter().rev() {
        let schema = documents
            .get_mut(*document)
            .and_then(|one| one.pointer_mut(pointer));
        let Some(members) = schema.and_then(Value::as_object_mut) else {
            continue;
        };
        has_unevaluated |= members.keys().any(|name| name.starts_with("unevaluated"));
        members.retain(|name, value| match value.as_str() {
            Some(target) if name == "$ref" => !target.contains("/patternProperties/"),
            Some(_) => !WITHHELD.contains(&name.as_str()),
            None => true,
        });
        if let Some(Value::Object(patterns)) = members.get_mut("patternProperties") {
            let schemas = std::mem::take(patterns).into_values().enumerate();
            patterns.extend(schemas.map(|(number, schema)| (number.to_string(), schema)));
        }
    }
    compile(documents)?;
    let (patterns, formats) = Default::default();
    Ok((
        Json {
            linked,
            patterns,
            formats,
            has_unevaluated,
        },
        normal_form,
    ))
}

/// The last document, as the library compiles it.
fn compile(documents: Vec<Value>) -> Result<(Schemas, SchemaIndex), String> {
    let mut compiler = Compiler::new();
    // The default loader reads files.
    compiler.use_loader(Box::new(SchemeUrlLoader::new()));
    compiler.set_default_draft(Draft::V7);
    let mut root_url = String::new();
    for (number, document) in documents.into_iter().enumerate() {
        root_url = link::url(number);
        compiler
            .add_resource(&root_url, document)
            .map_err(|error| error.to_string())?;
    }
    let mut compiled = Schemas::new();
    let root = compiler
        .compile(&root_url, &mut compiled)
        .map_err(|error| {
            if let boon::CompileError::ValidationError { src, .. } = &error {
                return first_violation(src);
            }
            format!("{error:#}")
        })?;
    Ok((compiled, root))
}

impl Json {
    pub(super) fn validate(&self, text: &str) -> Result<(), String> {
        let value = serde_json::from_str(text.trim_start_matches('\u{feff}'));
        let value = value.map_err(|error| format!("it is not JSON: {error}"))?;
        validate::check(self, &value, text.len())
    }

    pub(super) fn pattern_bytes(&self) -> usize {
        self.patterns.bytes()
    }

    pub(super) fn title(&self) -> Option<&str> {
        self.linked.root().value.get("title")?.as_str()
    }
}

fn first_violation(mut error: &ValidationError<'_, '_>) -> String {
    while let Some(cause) = error.causes.first() {
        error = cause;
    }
    let text = format!("at '{}': {}", error.instance_location, error.kind);
    text.chars().take(500).collect()
}
