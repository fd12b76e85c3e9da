//! Collects a schema and all that it refers to from a registry's REST API.

use std::sync::Arc;

use serde::Deserialize;

use crate::definition::{Bundle, Definition, Dependency, Format, Reference};
use crate::limits::{NESTING_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use crate::route::percent_encoded;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    id: Option<i32>,
    schema: String,
    schema_type: Option<Format>,
    references: Option<Vec<Reference>>,
}

/// A download in progress: get [`Self::path`] and pass the body to [`Self::handle_body`], until
/// that returns the bundle.
#[derive(Debug)]
pub struct Download {
    id: i32,
    /// The schema, and below it the references that lead to the one that is asked for next.
    open: Vec<(i32, Definition)>,
    dependencies: Vec<Dependency>,
    bytes: usize,
}

impl Download {
    /// Begins with an id.
    #[must_use]
    pub const fn new(id: i32) -> Self {
        Self {
            id,
            open: Vec::new(),
            dependencies: Vec::new(),
            bytes: 0,
        }
    }

    /// The path and query of the next GET request.
    #[must_use]
    pub fn path(&self) -> String {
        match self.missing() {
            Some(Reference {
                subject, version, ..
            }) => {
                format!(
                    "/subjects/{}/versions/{version}?deleted=true",
                    percent_encoded(subject)
                )
            }
            None => format!("/schemas/ids/{}", self.id),
        }
    }

    fn missing(&self) -> Option<&Reference> {
        let is_missing = |reference: &&Reference| {
            self.dependencies
                .iter()
                .all(|one| one.reference != **reference)
        };
        self.open.last()?.1.references.iter().find(is_missing)
    }

    /// Whether a body is a registry's, and not a page of a proxy or of another server.
    #[must_use]
    pub fn is_schema(body: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Any {
            #[serde(rename = "schema")]
            _schema: String,
        }
        serde_json::from_slice::<Any>(body).is_ok()
    }

    /// Takes the body of a successful response.
    ///
    /// # Errors
    /// It is no schema, or a limit is exceeded.
    pub fn handle_body(&mut self, body: &[u8]) -> Result<Option<Bundle>, String> {
        let response: Response = serde_json::from_slice(body)
            .map_err(|error| format!("the response is no schema: {error}"))?;
        let id = if self.open.is_empty() {
            Some(self.id)
        } else {
            response.id
        };
        let definition = Definition {
            format: response.schema_type.unwrap_or_default(),
            text: response.schema,
            references: response.references.unwrap_or_default(),
            descriptor: None,
        };
        self.bytes += definition.bytes();
        if self.bytes > SCHEMA_BYTES_MAX
            || self.open.len() > NESTING_MAX
            || self.dependencies.len() > REFERENCES_MAX
        {
            return Err(format!(
                "schema {} exceeds {SCHEMA_BYTES_MAX} bytes, {REFERENCES_MAX} references or {NESTING_MAX} levels of them",
                self.id
            ));
        }
        self.open
            .push((id.ok_or("the response has no id")?, definition));
        while self.missing().is_none()
            && let Some((id, definition)) = self.open.pop()
        {
            let definition = Arc::new(definition);
            let Some(reference) = self.missing().cloned() else {
                let dependencies = std::mem::take(&mut self.dependencies);
                return Ok(Some(Bundle {
                    definition,
                    dependencies,
                }));
            };
            self.dependencies.push(Dependency {
                reference,
                id,
                definition,
            });
        }
        Ok(None)
    }
}
