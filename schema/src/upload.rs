//! Finds or registers a schema and all that it refers to at another registry.
//!
//! Each is looked up first, so credentials that only read suffice for schemas that exist there.

use serde::Deserialize;

use crate::definition::{Bundle, Definition, LOCAL_ID_MIN, Reference};
use crate::error::Error;
use crate::route::percent_encoded;

#[derive(Deserialize)]
struct Response {
    id: i32,
    version: Option<i32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Lookup,
    Register,
    /// A registration does not return the version that a reference needs.
    LookupAgain,
}

/// An upload in progress: post [`Self::request`] and pass the response to
/// [`Self::handle_response`], until that returns the id. Repeating it all does no harm.
#[derive(Debug)]
pub struct Upload {
    subject: String,
    bundle: Bundle,
    /// The other registry's version of each dependency that is done.
    versions: Vec<i32>,
    step: Step,
}

fn is_of_topic(subject: &str) -> bool {
    subject.ends_with("-key") || subject.ends_with("-value")
}

/// Whether the `part` of a record of `topic` only looks as if it began with this id, which
/// `subjects` have. Imported ids are small, so every 64-bit number from 2^24 on begins with one.
#[must_use]
pub fn is_coincidence(id: i32, subjects: &[String], topic: &str, part: &str) -> bool {
    let own = format!("{topic}-{part}");
    let is_of_others = |subject: &String| is_of_topic(subject) && *subject != own;
    id < LOCAL_ID_MIN && !subjects.is_empty() && subjects.iter().all(is_of_others)
}

/// The subject at the centre for a schema that a record of the topic `source` names in its `part`,
/// `key` or `value`. `subjects` are those that have the schema here.
#[must_use]
pub fn remote_subject(subjects: &[String], (source, target): (&str, &str), part: &str) -> String {
    let mut others = subjects.iter().filter(|subject| !is_of_topic(subject));
    // The strategies that name a subject after the topic and the record, or after the record alone.
    let with_topic = others
        .clone()
        .find_map(|one| one.strip_prefix(source)?.strip_prefix('-'));
    let is_record = |subject: &&String| subject.contains('.') && !subject.contains(['-', '/']);
    match (
        subjects.contains(&format!("{source}-{part}")),
        with_topic,
        others.find(is_record),
    ) {
        (false, Some(record), _) => format!("{target}-{record}"),
        (false, None, Some(record)) => record.clone(),
        _ => format!("{target}-{part}"),
    }
}

impl Upload {
    /// The dependencies keep their subjects.
    #[must_use]
    pub const fn new(subject: String, bundle: Bundle) -> Self {
        Self {
            subject,
            bundle,
            versions: Vec::new(),
            step: Step::Lookup,
        }
    }

    fn current(&self) -> (&str, &Definition) {
        match self.bundle.dependencies.get(self.versions.len()) {
            Some(one) => (&one.reference.subject, &one.definition),
            None => (&self.subject, &self.bundle.definition),
        }
    }

    /// The path and the body of the next POST request.
    #[must_use]
    pub fn request(&self) -> (String, String) {
        let (subject, definition) = self.current();
        let mut definition = definition.clone();
        for reference in &mut definition.references {
            reference.version = self.version_of(reference).unwrap_or(reference.version);
        }
        let route = if self.step == Step::Register {
            "/versions"
        } else {
            ""
        };
        (
            format!("/subjects/{}{route}", percent_encoded(subject)),
            definition.to_json().to_string(),
        )
    }

    fn version_of(&self, reference: &Reference) -> Option<i32> {
        let mut done = self.bundle.dependencies.iter().zip(&self.versions);
        done.find(|(one, _)| one.reference == *reference)
            .map(|(_, version)| *version)
    }

    /// Takes the status and the body of the response.
    ///
    /// # Errors
    /// Why the other registry does not take the schema, in its words.
    pub fn handle_response(&mut self, status: u16, body: &[u8]) -> Result<Option<i32>, String> {
        let subject = self.current().0.to_owned();
        if status == 404 && self.step == Step::Lookup {
            self.step = Step::Register;
            return Ok(None);
        }
        if status == 404 && self.step == Step::Register {
            return Err("HTTP 404; schemas.url does not lead to a schema registry".to_owned());
        }
        if status != 200 {
            let message = serde_json::from_slice::<Error>(body).map(|error| error.message);
            return Err(format!(
                "subject {subject}: HTTP {status} {:.400}",
                message.unwrap_or_default()
            ));
        }
        let invalid = || format!("subject {subject}: the response has no id or version");
        let response: Response = serde_json::from_slice(body).map_err(|_| invalid())?;
        if self.versions.len() == self.bundle.dependencies.len() {
            return Some(response.id)
                .filter(|id| *id >= 0)
                .map(Some)
                .ok_or_else(invalid);
        }
        if self.step == Step::Register {
            self.step = Step::LookupAgain;
        } else {
            self.versions.push(response.version.ok_or_else(invalid)?);
            self.step = Step::Lookup;
        }
        Ok(None)
    }
}
