//! JSON schemas. `boon` checks and applies them, after [`link`] has resolved their references.

mod compatibility;
mod cost;
mod facts;
mod link;
mod pattern;

use boon::{Compiler, Draft, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
pub(super) use compatibility::check;
use link::Linked;
use serde_json::Value;

use super::bounds;
use crate::definition::Bundle;

pub(super) struct Json {
    linked: Linked,
    compiled: Schemas,
    root: SchemaIndex,
    /// Why it validates no records, although it is a valid schema.
    unsupported: Option<String>,
    pub(super) pattern_bytes: usize,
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
    let mut documents = linked.documents.clone();
    let (pattern_bytes, unsupported) = match pattern::check(&linked) {
        Ok(bytes) => (bytes, None),
        Err(reason) => (0, Some(reason)),
    };
    for (document, pointer) in linked.places.iter().filter(|_| unsupported.is_some()) {
        let schema = documents
            .get_mut(*document)
            .and_then(|one| one.pointer_mut(pointer));
        if let Some(members) = schema.and_then(Value::as_object_mut) {
            members.retain(|name, _| !pattern::KEYWORDS.contains(&name.as_str()));
        }
    }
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
    Ok((
        Json {
            linked,
            compiled,
            root,
            unsupported,
            pattern_bytes,
        },
        normal_form,
    ))
}

impl Json {
    pub(super) fn validate(&self, value: &Value) -> Result<(), String> {
        if let Some(reason) = &self.unsupported {
            return Err(format!("the schema cannot validate records: {reason}"));
        }
        cost::check(&self.linked, value)?;
        self.compiled
            .validate(value, self.root)
            .map_err(|error| first_violation(&error))
    }
}

fn first_violation(mut error: &ValidationError<'_, '_>) -> String {
    while let Some(cause) = error.causes.first() {
        error = cause;
    }
    let text = format!("at '{}': {}", error.instance_location, error.kind);
    text.chars().take(500).collect()
}
