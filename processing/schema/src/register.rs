//! The routes that take a schema: lookup, compatibility check and registration.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::definition::{Bundle, Definition, Fingerprint, Format, Level, Mode, Reference};
use crate::error::Error;
use crate::index::{CENTRE_SUBJECT_PREFIX, Context, Index, Outcome, Version};
use crate::limits::{
    BODY_NESTING_MAX, ELEMENTS_MAX, PARSED_BYTES_MAX, REASONS_MAX, SCHEMA_BYTES_MAX, VERSIONS_MAX,
};
use crate::parser::{Failure, Parser};
use crate::record::Record;
use crate::route::{Query, Selector, Submit};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    id: Option<i32>,
    version: Option<i32>,
    rule_set: Option<BTreeMap<String, Option<Collection>>>,
    metadata: Option<BTreeMap<String, Option<Collection>>>,
}

/// A member of which only its being empty matters.
#[derive(Deserialize)]
#[serde(untagged)]
enum Collection {
    List(Vec<IgnoredAny>),
    Map(BTreeMap<String, IgnoredAny>),
    Other(IgnoredAny),
}

impl Body {
    fn definition(&mut self) -> Result<Definition, Error> {
        let mut extras = self.rule_set.iter().chain(&self.metadata).flatten();
        let has_extras = extras.any(|(_, member)| match member {
            Some(Collection::List(list)) => !list.is_empty(),
            Some(Collection::Map(map)) => !map.is_empty(),
            Some(Collection::Other(_)) | None => false,
        });
        if has_extras {
            return Err(Error::invalid_schema(
                "rule sets and metadata are not supported",
            ));
        }
        let name = self.schema_type.as_deref().filter(|name| !name.is_empty());
        let name = name.unwrap_or("AVRO");
        let format = Format::ALL.into_iter().find(|one| one.name() == name);
        let unknown = || format!("the type \"{name}\" is not AVRO, PROTOBUF or JSON");
        let text = self.schema.take().filter(|text| !text.trim().is_empty());
        Ok(Definition {
            format: format.ok_or_else(|| Error::invalid_schema(unknown()))?,
            text: text.ok_or_else(|| Error::invalid_schema("it is empty"))?,
            references: self.references.take().unwrap_or_default(),
            descriptor: None,
        })
    }
}

/// The schema of a request, and the work that the request has caused.
struct Candidate<'a> {
    index: &'a Index,
    definition: Definition,
    bundle: Bundle,
    parser: &'a dyn Parser,
    fingerprint: Fingerprint,
    parsed_bytes: Cell<usize>,
}

impl Index {
    pub(crate) fn submit(
        &self,
        subject: &str,
        submit: Submit,
        (query, body): (&Query, &[u8]),
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        // Each value takes far more memory than its text.
        let elements =
            crate::json_text::json_elements(&String::from_utf8_lossy(body), BODY_NESTING_MAX);
        if !elements.is_ok_and(|count| count <= ELEMENTS_MAX) {
            let message = "Invalid request body: it has too many elements or levels";
            return Err(Error::new(Error::BAD_REQUEST, message));
        }
        let mut body: Body = crate::change::parse_body(body)?;
        if submit == Submit::Lookup && self.versions(subject, query.has("deleted")).is_empty() {
            return Err(Error::no_subject(subject));
        }
        let candidate = Candidate::new(self, body.definition()?, context)?;
        let response = match submit {
            Submit::Register => {
                let wanted = (
                    body.id.filter(|id| *id > 0),
                    body.version.filter(|one| *one > 0),
                );
                return candidate.register(subject, wanted, context);
            }
            Submit::Lookup => {
                let found = candidate.find(subject, query.has("deleted"))?;
                let missing = || Error::new(Error::SCHEMA_NOT_FOUND, "Schema not found");
                self.version_json(subject, found.ok_or_else(missing)?, query, context)?
            }
            Submit::Check(selector) => {
                let messages = candidate.check(subject, selector)?;
                if query.has("verbose") {
                    json!({"is_compatible": messages.is_empty(), "messages": messages})
                } else {
                    json!({"is_compatible": messages.is_empty()})
                }
            }
        };
        Ok(Outcome::new(Vec::new(), &response))
    }
}

impl<'a> Candidate<'a> {
    fn new(
        index: &'a Index,
        mut definition: Definition,
        context: Context<'a>,
    ) -> Result<Self, Error> {
        for reference in &mut definition.references {
            if !(context.may_read)(&reference.subject) {
                let message = format!("The user may not read subject '{}'.", reference.subject);
                return Err(Error::new(Error::FORBIDDEN, message));
            }
            if reference.version == -1 {
                let latest = index.select(&reference.subject, Selector::Latest, false);
                reference.version = latest.map_or(-1, |(number, _)| number);
            }
        }
        let bundle = index.resolve(Arc::new(definition.clone()), &[])?;
        let description = context.parser.describe(&bundle)?;
        let others_bytes = bundle.bytes() - definition.text.len();
        let as_sent = std::mem::replace(&mut definition.text, description.text);
        definition.descriptor = description.is_descriptor.then_some(as_sent);
        if others_bytes + definition.text.len() > SCHEMA_BYTES_MAX {
            let message = format!("As text, the schema has more than {SCHEMA_BYTES_MAX} bytes.");
            return Err(Error::new(Error::TOO_LARGE, message));
        }
        Ok(Self {
            index,
            definition,
            fingerprint: description.fingerprint,
            bundle,
            parser: context.parser,
            parsed_bytes: Cell::new(0),
        })
    }

    /// A stored schema, or why it cannot be resolved: another registry may have accepted it.
    fn stored(&self, id: i32) -> Result<Result<Bundle, String>, Error> {
        let bundle = match self.index.bundle(id) {
            Ok(bundle) => bundle,
            Err(error) => return Ok(Err(error.message)),
        };
        self.parsed_bytes
            .set(self.parsed_bytes.get() + bundle.bytes());
        if self.parsed_bytes.get() > PARSED_BYTES_MAX {
            let message = format!(
                "The versions to compare have more than {PARSED_BYTES_MAX} bytes; delete old ones."
            );
            return Err(Error::new(Error::TOO_LARGE, message));
        }
        Ok(Ok(bundle))
    }

    fn is_same_as(&self, id: i32) -> Result<bool, Error> {
        let entry = self.index.entry(id)?;
        if let Some(fingerprint) = entry.fingerprint.get() {
            return Ok(*fingerprint == self.fingerprint);
        }
        if entry.definition.format != self.definition.format {
            return Ok(false);
        }
        let Ok(bundle) = self.stored(id)? else {
            return Ok(false);
        };
        match self.parser.describe(&bundle) {
            Ok(stored) => {
                Ok(*entry.fingerprint.get_or_init(|| stored.fingerprint) == self.fingerprint)
            }
            Err(Failure::Invalid(_) | Failure::Fatal(_)) => Ok(false),
            Err(failure @ Failure::Unavailable(_)) => Err(failure.into()),
        }
    }

    /// The newest version of the subject that is this schema.
    fn find(&self, subject: &str, with_deleted: bool) -> Result<Option<(i32, Version)>, Error> {
        for (number, version) in self.index.versions(subject, with_deleted).into_iter().rev() {
            if self.is_same_as(version.id)? {
                return Ok(Some((number, version)));
            }
        }
        Ok(None)
    }

    /// The incompatibilities with one version, or with those that the subject's level names.
    fn check(&self, subject: &str, selector: Option<Selector>) -> Result<Vec<String>, Error> {
        let level = self.index.level(Some(subject));
        let mut versions = self.index.versions(subject, false);
        if let Some(selector @ Selector::Number(_)) = selector {
            versions = vec![self.index.select(subject, selector, false)?];
        }
        let is_all = level.is_transitive() && selector.is_none();
        let count = if is_all {
            usize::MAX
        } else {
            usize::from(level != Level::None)
        };
        for (number, version) in versions.into_iter().rev().take(count) {
            let mut messages = match self.stored(version.id)? {
                Ok(old) => self.compare(&old, number, level)?,
                Err(reason) => vec![format!("version {number} cannot be parsed: {reason}")],
            };
            if !messages.is_empty() {
                messages.truncate(REASONS_MAX);
                return Ok(messages);
            }
        }
        Ok(Vec::new())
    }

    fn compare(&self, old: &Bundle, number: i32, level: Level) -> Result<Vec<String>, Error> {
        let mut messages = Vec::new();
        if level.is_backward() {
            let reasons = self.parser.compare(&self.bundle, old)?.into_iter();
            let explain = |why| format!("the new schema cannot read version {number}: {why}");
            messages.extend(reasons.map(explain));
        }
        if level.is_forward() {
            let reasons = self.parser.compare(old, &self.bundle)?.into_iter();
            let explain = |why| format!("version {number} cannot read the new schema: {why}");
            messages.extend(reasons.map(explain));
        }
        Ok(messages)
    }

    fn register(
        self,
        subject: &str,
        (wanted_id, wanted_version): (Option<i32>, Option<i32>),
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        let is_import = self.index.mode(Some(subject)) == Mode::Import;
        let is_wanted = |(number, version): &(i32, Version)| {
            wanted_id.is_none_or(|id| id == version.id)
                && (!is_import || wanted_version.is_none_or(|wanted| wanted == *number))
        };
        if let Some((_, version)) = self.find(subject, false)?.filter(is_wanted) {
            return Ok(Outcome::new(Vec::new(), &json!({"id": version.id})));
        }
        self.index.check_writable(Some(subject))?;
        if subject.starts_with(CENTRE_SUBJECT_PREFIX) {
            let message =
                format!("Subjects that begin with '{CENTRE_SUBJECT_PREFIX}' are reserved.");
            return Err(Error::new(Error::INVALID_SUBJECT, message));
        }
        let number = self.next_version(subject, wanted_version, is_import)?;
        let id = match (wanted_id, is_import) {
            (Some(id), true) => self.imported_id(id)?,
            (None, false) => self.checked_id(subject)?,
            (Some(_), false) => return Err(not_permitted(subject, "is not in import mode")),
            (None, true) => return Err(not_permitted(subject, "is in import mode: give an id")),
        };
        if self.index.version_count() >= VERSIONS_MAX {
            let message =
                format!("The registry has {VERSIONS_MAX} versions; delete some permanently.");
            return Err(Error::new(Error::TOO_LARGE, message));
        }
        let known = self.index.entries.get(&id);
        let definition = known.map_or(self.definition, |one| (*one.definition).clone());
        let bytes = 2 * subject.len() + known.map_or_else(|| definition.bytes(), |_| 0);
        let mut records = self.index.free(bytes, context)?;
        records.push(Record::Version(
            subject.to_owned(),
            number,
            Some((id, definition, false)),
        ));
        if known.is_some_and(|entry| entry.kept.is_some()) {
            records.push(Record::Kept(id, None));
        }
        Ok(Outcome::new(records, &json!({"id": id})))
    }

    fn next_version(
        &self,
        subject: &str,
        wanted: Option<i32>,
        is_import: bool,
    ) -> Result<i32, Error> {
        let versions = self.index.versions(subject, true);
        let next = versions
            .last()
            .map_or(Some(1), |(last, _)| last.checked_add(1));
        match wanted {
            Some(wanted) if versions.iter().any(|(number, _)| *number == wanted) => Err(
                not_permitted(subject, &format!("already has a version {wanted}")),
            ),
            Some(wanted) if is_import || Some(wanted) == next => Ok(wanted),
            Some(_) => Err(Error::invalid_schema(
                "its version does not follow the latest one",
            )),
            None => next.ok_or_else(|| not_permitted(subject, "has the highest possible version")),
        }
    }

    fn imported_id(&self, id: i32) -> Result<i32, Error> {
        if self.index.entries.contains_key(&id) && !self.is_same_as(id)? {
            let message = format!("The id {id} belongs to another schema.");
            return Err(Error::new(Error::ID_MISMATCH, message));
        }
        Ok(id)
    }

    /// The id for a new version, if it is compatible.
    fn checked_id(&self, subject: &str) -> Result<i32, Error> {
        let messages = self.check(subject, None)?;
        if !messages.is_empty() {
            let message = format!(
                "Schema being registered is incompatible with an earlier schema for subject \
                 \"{subject}\", details: {}",
                messages.join("; ")
            );
            return Err(Error::new(Error::INCOMPATIBLE, message));
        }
        if let Some((_, deleted)) = self.find(subject, true)? {
            return Ok(deleted.id);
        }
        for id in self.fingerprint.ids() {
            if !self.index.entries.contains_key(&id) || self.is_same_as(id)? {
                return Ok(id);
            }
        }
        Err(Error::new(Error::TOO_LARGE, "All ids are in use."))
    }
}

fn not_permitted(subject: &str, reason: &str) -> Error {
    Error::new(Error::NOT_PERMITTED, format!("Subject {subject} {reason}"))
}
