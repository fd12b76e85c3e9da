//! What a topic requires of its keys or values.

use std::sync::Arc;

use crate::definition::split_prefix;

/// That one part of a record begins with the id of a version of a subject.
#[derive(Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The subject.
    pub subject: String,
    /// The ids of its versions.
    pub ids: Arc<[i32]>,
}

impl Requirement {
    /// Checks a key or value, and returns what follows its id.
    ///
    /// # Errors
    /// The predicate of a sentence about it.
    pub fn check<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], String> {
        let (id, payload) = split_prefix(bytes).ok_or("does not begin with a schema id")?;
        if !self.ids.contains(&id) {
            let subject = &self.subject;
            return Err(format!(
                "has the schema id {id}, which is no version of subject {subject}"
            ));
        }
        Ok(payload)
    }
}
