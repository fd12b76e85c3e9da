//! JSON schemas. [`link`] resolves their references, and `boon` checks them against their drafts.
//!
//! Validation is ours, because the library's has neither decimal numbers nor look-around.

mod compatibility;
mod facts;
mod format;
mod library;
mod link;
mod pattern;
mod validate;
mod values;

pub(super) use compatibility::check;
use link::Linked;
use serde_json::Value;

use super::bounds;
use crate::definition::Bundle;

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
    library::check_schema(&linked)?;
    let schemas = linked
        .places
        .iter()
        .filter_map(|place| linked.at(place)?.value.as_object());
    let has_unevaluated = schemas
        .flatten()
        .any(|(name, _)| name.starts_with("unevaluated"));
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
