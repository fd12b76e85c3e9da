//! The records of `_schemas`: Confluent's JSON, and one key type of our own.
//!
//! Compaction compares keys as bytes, so their members keep Confluent's order. See
//! `docs/formats/schemas.md`.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::definition::{Definition, Format, Level, Mode, Reference};

/// A schema that belongs to no version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Its text and references.
    pub definition: Definition,
    /// The id of each reference, whose version may no longer exist.
    pub reference_ids: Vec<i32>,
    /// For a schema of the centre, the subjects of the records in which it was seen.
    pub subjects: Vec<String>,
    /// For a schema that was deleted here, the subject that had it last.
    pub former_subject: Option<String>,
    /// When it was permanently deleted here; `None` for a schema of the centre.
    pub deleted_at_ms: Option<i64>,
}

/// One change. A value of `None` is a tombstone, and a subject of `None` is the global setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A subject and version, with its id, definition and whether it is soft-deleted.
    Version(String, i32, Option<(i32, Definition, bool)>),
    /// A compatibility level.
    Level(Option<String>, Option<Level>),
    /// A mode.
    Mode(Option<String>, Option<Mode>),
    /// Soft-deletes the versions of a subject up to this one.
    DeleteSubject(String, Option<i32>),
    /// A schema by its id.
    Kept(i32, Option<Kept>),
}

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
    id: Option<i32>,
}

/// The members of all values.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Members {
    id: Option<i32>,
    version: Option<i32>,
    schema: Option<String>,
    schema_type: Option<Format>,
    references: Option<Vec<Reference>>,
    deleted: Option<bool>,
    compatibility_level: Option<Level>,
    mode: Option<Mode>,
    reference_ids: Option<Vec<i32>>,
    subjects: Option<Vec<String>>,
    deleted_at: Option<i64>,
    former_subject: Option<String>,
    descriptor: Option<String>,
}

impl Members {
    fn definition(&mut self) -> Result<Definition, String> {
        Ok(Definition {
            format: self.schema_type.unwrap_or_default(),
            text: required(self.schema.take(), "schema")?,
            references: self.references.take().unwrap_or_default(),
            descriptor: self.descriptor.take(),
        })
    }

    fn version(mut self) -> Result<(i32, Definition, bool), String> {
        let is_deleted = self.deleted.unwrap_or(false);
        Ok((required(self.id, "id")?, self.definition()?, is_deleted))
    }

    fn kept(mut self) -> Result<Kept, String> {
        Ok(Kept {
            definition: self.definition()?,
            reference_ids: self.reference_ids.unwrap_or_default(),
            subjects: self.subjects.unwrap_or_default(),
            former_subject: self.former_subject,
            deleted_at_ms: self.deleted_at,
        })
    }
}

fn required<T>(member: Option<T>, name: &str) -> Result<T, String> {
    member.ok_or_else(|| format!("the record has no `{name}`"))
}

/// `object` with the members of `more`.
pub(crate) fn merged(mut object: Value, mut more: Value) -> Value {
    if let (Some(members), Some(more)) = (object.as_object_mut(), more.as_object_mut()) {
        members.append(more);
    }
    object
}

fn stored(definition: &Definition) -> Value {
    let descriptor = definition
        .descriptor
        .as_ref()
        .map(|one| json!({"descriptor": one}));
    merged(definition.to_json(), descriptor.unwrap_or_default())
}

impl Record {
    /// Reads a record; `None` if its key type is unknown.
    ///
    /// # Errors
    /// Why it is no record of a registry.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, String> {
        let key: Key = serde_json::from_slice(key).map_err(|error| format!("key: {error}"))?;
        let members = || {
            let parsed = value.map(serde_json::from_slice::<Members>).transpose();
            parsed.map_err(|error| format!("value: {error}"))
        };
        Ok(Some(match key.keytype.as_str() {
            "SCHEMA" => Self::Version(
                required(key.subject, "subject")?,
                required(key.version, "version")?,
                members()?.map(Members::version).transpose()?,
            ),
            "CONFIG" => Self::Level(
                key.subject,
                members()?.and_then(|one| one.compatibility_level),
            ),
            "MODE" => Self::Mode(key.subject, members()?.and_then(|one| one.mode)),
            "DELETE_SUBJECT" => Self::DeleteSubject(
                required(key.subject, "subject")?,
                members()?.and_then(|one| one.version),
            ),
            "SLUICE_KEPT" => Self::Kept(
                required(key.id, "id")?,
                members()?.map(Members::kept).transpose()?,
            ),
            _ => return Ok(None),
        }))
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> String {
        let setting = |keytype: &str, subject: Value| {
            format!(r#"{{"keytype":"{keytype}","subject":{subject},"magic":0}}"#)
        };
        match self {
            Self::Version(subject, version, _) => {
                let subject = json!(subject);
                format!(
                    r#"{{"keytype":"SCHEMA","subject":{subject},"version":{version},"magic":1}}"#
                )
            }
            Self::Level(subject, _) => setting("CONFIG", json!(subject)),
            Self::Mode(subject, _) => setting("MODE", json!(subject)),
            Self::DeleteSubject(subject, _) => setting("DELETE_SUBJECT", json!(subject)),
            Self::Kept(id, _) => format!(r#"{{"keytype":"SLUICE_KEPT","id":{id},"magic":0}}"#),
        }
    }

    /// The value; `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<String> {
        let value = match self {
            Self::Version(subject, version, value) => {
                let (id, definition, is_deleted) = value.as_ref()?;
                let members = json!({"subject": subject, "version": version, "id": id, "deleted": is_deleted});
                merged(members, stored(definition))
            }
            Self::Level(_, level) => json!({"compatibilityLevel": (*level)?}),
            Self::Mode(_, mode) => json!({"mode": (*mode)?}),
            Self::DeleteSubject(subject, version) => {
                json!({"subject": subject, "version": (*version)?})
            }
            Self::Kept(_, kept) => {
                let kept = kept.as_ref()?;
                let members = json!({
                    "referenceIds": kept.reference_ids,
                    "subjects": kept.subjects,
                    "deletedAt": kept.deleted_at_ms,
                });
                let former = kept
                    .former_subject
                    .as_ref()
                    .map(|one| json!({"formerSubject": one}));
                merged(
                    merged(members, former.unwrap_or_default()),
                    stored(&kept.definition),
                )
            }
        };
        Some(value.to_string())
    }
}
