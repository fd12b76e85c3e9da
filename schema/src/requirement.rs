//! What a topic requires of its keys or values.

use std::sync::Arc;

use crate::definition::split_prefix;
use crate::formats::Parsed;

/// The requirements on one part of a record, each with its subject. A null part meets all.
#[derive(Default)]
pub struct Requirement {
    /// It begins with one of these ids.
    pub ids: Option<(Arc<[i32]>, String)>,
    /// It is JSON that this schema allows, after its id if one is required. Without a usable schema
    /// nothing is valid.
    pub json: Option<(Result<Arc<Parsed>, String>, String)>,
}

impl Requirement {
    /// Checks a key or value.
    ///
    /// # Errors
    /// The predicate of a sentence about it.
    pub fn check(&self, bytes: Option<&[u8]>) -> Result<(), String> {
        let Some(mut bytes) = bytes else {
            return Ok(());
        };
        if let Some((ids, subject)) = &self.ids {
            let (id, payload) = split_prefix(bytes).ok_or("does not begin with a schema id")?;
            if !ids.contains(&id) {
                return Err(format!(
                    "has the schema id {id}, which is no version of subject {subject}"
                ));
            }
            bytes = payload;
        }
        let Some((schema, subject)) = &self.json else {
            return Ok(());
        };
        let checked = schema.clone().and_then(|schema| schema.validate(bytes));
        checked.map_err(|reason| format!("does not follow subject {subject}: {reason}"))
    }
}
