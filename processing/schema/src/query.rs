//! The routes that only read.

use serde_json::{Value, json};

use crate::definition::{Format, Reference};
use crate::error::Error;
use crate::index::{CENTRE_SUBJECT_PREFIX, Context, Index, Version};
use crate::limits::LISTING_BYTES_MAX;
use crate::record::merged;
use crate::route::{Part, Query, Read, Selector};

impl Index {
    pub(crate) fn read(
        &self,
        read: &Read,
        query: &Query,
        context: Context<'_>,
    ) -> Result<String, Error> {
        let value = match read {
            Read::Root => json!({}),
            Read::Types => json!(Format::ALL),
            Read::Subjects => {
                let has_versions = |subject: &&str| !self.listed(subject, query).is_empty();
                let subjects = self.readable(query, context).filter(has_versions);
                return page(query, subjects.map(|subject| Ok(json!(subject))));
            }
            Read::Schemas => return self.list_schemas(query, context),
            Read::Versions(subject) => {
                let versions = self.listed(subject, query);
                if versions.is_empty() {
                    return Err(Error::no_subject(subject));
                }
                return page(query, versions.iter().map(|(number, _)| Ok(json!(number))));
            }
            Read::Version(subject, selector, part) => {
                let selected = self.select_readable(subject, *selector, query, context)?;
                return self.read_version(subject, selected, *part, (query, context));
            }
            Read::Id(id, part) => return self.read_id(*id, *part, query, context),
            Read::Level(subject) => {
                let is_set = self.levels.contains_key(subject);
                own_setting(subject.as_deref(), is_set, query, Error::NO_SUBJECT_LEVEL)?;
                json!({"compatibilityLevel": self.level(subject.as_deref())})
            }
            Read::Mode(subject) => {
                let is_set = self.modes.contains_key(subject);
                own_setting(subject.as_deref(), is_set, query, Error::NO_SUBJECT_MODE)?;
                json!({"mode": self.mode(subject.as_deref())})
            }
        };
        Ok(value.to_string())
    }

    fn readable<'a>(
        &'a self,
        query: &'a Query,
        context: Context<'a>,
    ) -> impl Iterator<Item = &'a str> {
        let subjects = self.subjects.keys().map(String::as_str);
        subjects
            .filter(move |one| one.starts_with(&query.subject_prefix) && (context.may_read)(one))
    }

    fn listed(&self, subject: &str, query: &Query) -> Vec<(i32, Version)> {
        let is_deleted_only = query.has("deletedOnly");
        let mut versions = self.versions(subject, is_deleted_only || query.has("deleted"));
        versions.retain(|(_, version)| version.is_deleted || !is_deleted_only);
        versions
    }

    fn list_schemas(&self, query: &Query, context: Context<'_>) -> Result<String, Error> {
        let versions = self.readable(query, context).flat_map(|subject| {
            let versions = self.listed(subject, query);
            let skipped = (versions.len().saturating_sub(1)) * usize::from(query.has("latestOnly"));
            (versions.into_iter().skip(skipped)).map(move |version| (subject, version))
        });
        let plain = Query::default();
        page(
            query,
            versions.map(|(subject, one)| self.version_json(subject, one, &plain, context)),
        )
    }

    fn select_readable(
        &self,
        subject: &str,
        selector: Selector,
        query: &Query,
        context: Context<'_>,
    ) -> Result<(i32, Version), Error> {
        let Some(id) = subject.strip_prefix(CENTRE_SUBJECT_PREFIX) else {
            return self.select(subject, selector, query.has("deleted"));
        };
        let is_of_centre = |id: &i32| self.entry(*id).is_ok_and(|entry| entry.is_of_centre());
        let id = id.parse().ok().filter(is_of_centre);
        let id = id.ok_or_else(|| Error::no_subject(subject))?;
        self.check_readable(id, context)?;
        let is_deleted = false;
        Ok((1, Version { id, is_deleted }))
    }

    fn read_version(
        &self,
        subject: &str,
        (number, version): (i32, Version),
        part: Part,
        (query, context): (&Query, Context<'_>),
    ) -> Result<String, Error> {
        match part {
            Part::Text => self.text(version.id, query, context),
            Part::ReferencedBy => {
                let ids = self.referrers(subject, number, false);
                let ids = ids.filter(|id| self.check_readable(*id, context).is_ok());
                page(query, ids.map(|id| Ok(json!(id))))
            }
            Part::Whole | Part::Subjects | Part::Versions => Ok(self
                .version_json(subject, (number, version), query, context)?
                .to_string()),
        }
    }

    fn check_readable(&self, id: i32, context: Context<'_>) -> Result<(), Error> {
        let mut subjects = self.entry(id)?.subjects().peekable();
        if subjects.peek().is_none() {
            let message = format!("Schema {id} not found");
            return Err(Error::new(Error::SCHEMA_NOT_FOUND, message));
        }
        if subjects.any(context.may_read) {
            return Ok(());
        }
        let message = format!("The user may read no subject of schema {id}.");
        Err(Error::new(Error::FORBIDDEN, message))
    }

    fn read_id(
        &self,
        id: i32,
        part: Part,
        query: &Query,
        context: Context<'_>,
    ) -> Result<String, Error> {
        self.check_readable(id, context)?;
        let versions = self.entry(id)?.versions.iter().filter(|(subject, number)| {
            (context.may_read)(subject) && (query.has("deleted") || self.is_live(subject, *number))
        });
        match part {
            Part::Text => self.text(id, query, context),
            Part::Versions => {
                let pair = |(subject, number): &(String, i32)| {
                    Ok(json!({"subject": subject, "version": number}))
                };
                page(query, versions.map(pair))
            }
            Part::Subjects => {
                let mut subjects: Vec<&String> = versions.map(|(subject, _)| subject).collect();
                subjects.dedup();
                page(query, subjects.iter().map(|subject| Ok(json!(subject))))
            }
            Part::Whole | Part::ReferencedBy => {
                Ok(self.definition_json(id, query, context)?.to_string())
            }
        }
    }

    fn is_live(&self, subject: &str, number: i32) -> bool {
        let version = self.subjects.get(subject).and_then(|all| all.get(&number));
        version.is_some_and(|version| !version.is_deleted)
    }

    /// The ids of the versions that refer to this one.
    pub(crate) fn referrers(
        &self,
        subject: &str,
        number: i32,
        with_deleted: bool,
    ) -> impl Iterator<Item = i32> {
        let names_it = move |one: &Reference| one.version == number && one.subject == subject;
        let counts =
            move |(subject, number): &(String, i32)| with_deleted || self.is_live(subject, *number);
        let found = self.entries.iter().filter(move |(_, entry)| {
            entry.definition.references.iter().any(names_it) && entry.versions.iter().any(counts)
        });
        found.map(|(id, _)| *id)
    }

    fn text(&self, id: i32, query: &Query, context: Context<'_>) -> Result<String, Error> {
        let definition = &self.entry(id)?.definition;
        if query.is_serialized && definition.format == Format::Protobuf {
            return match &definition.descriptor {
                Some(as_sent) => Ok(as_sent.clone()),
                None => Ok(context.parser.serialize(&self.bundle(id)?)?),
            };
        }
        Ok(definition.text.clone())
    }

    fn definition_json(
        &self,
        id: i32,
        query: &Query,
        context: Context<'_>,
    ) -> Result<Value, Error> {
        let members = self.entry(id)?.definition.to_json();
        Ok(merged(
            members,
            json!({"schema": self.text(id, query, context)?}),
        ))
    }

    pub(crate) fn version_json(
        &self,
        subject: &str,
        (number, version): (i32, Version),
        query: &Query,
        context: Context<'_>,
    ) -> Result<Value, Error> {
        let mut members = json!({"subject": subject, "version": number, "id": version.id});
        if version.is_deleted {
            members = merged(members, json!({"deleted": true}));
        }
        Ok(merged(
            members,
            self.definition_json(version.id, query, context)?,
        ))
    }
}

/// Refuses to show the global setting as a subject's, unless the client asks for that.
fn own_setting(subject: Option<&str>, is_set: bool, query: &Query, code: u32) -> Result<(), Error> {
    match subject {
        Some(subject) if !is_set && !query.has("defaultToGlobal") => Err(no_setting(subject, code)),
        _ => Ok(()),
    }
}

pub(crate) fn no_setting(subject: &str, code: u32) -> Error {
    let setting = if code == Error::NO_SUBJECT_MODE {
        "mode"
    } else {
        "compatibility"
    };
    let message = format!("Subject '{subject}' does not have subject-level {setting} configured");
    Error::new(code, message)
}

/// The requested part of a list, as a JSON array.
fn page(query: &Query, items: impl Iterator<Item = Result<Value, Error>>) -> Result<String, Error> {
    let mut text = String::from("[");
    let wanted = items
        .skip(query.offset)
        .take(query.limit.unwrap_or(usize::MAX));
    for (count, item) in wanted.enumerate() {
        text.push_str(if count == 0 { "" } else { "," });
        text.push_str(&item?.to_string());
        if text.len() > LISTING_BYTES_MAX && count > 0 {
            let message = format!(
                "The list exceeds {LISTING_BYTES_MAX} bytes after {count} entries; use the \
                 parameters offset and limit."
            );
            return Err(Error::new(Error::TOO_LARGE, message));
        }
    }
    text.push(']');
    Ok(text)
}
