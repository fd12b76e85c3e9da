//! Deletions, settings, and the schemas that are kept without a version.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::definition::{Bundle, Definition, Level, Mode};
use crate::error::Error;
use crate::index::{CENTRE_SUBJECT_PREFIX, Context, Entry, Index, Outcome, Version};
use crate::limits::{DELETED_KEPT_MS, SCHEMA_BYTES_MAX};
use crate::query::no_setting;
use crate::record::{Kept, Record};
use crate::route::{Change, Query, Selector};

/// What a change adds to the index at most, apart from its strings.
const OVERHEAD_BYTES: usize = 1024;

#[derive(Deserialize)]
struct Setting {
    compatibility: Option<String>,
    mode: Option<String>,
    alias: Option<String>,
}

pub(crate) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let parsed = serde_json::from_slice(body);
    parsed.map_err(|error| Error::new(Error::BAD_REQUEST, format!("Invalid request body: {error}")))
}

/// A level or mode by its name, in any case.
fn named<T: DeserializeOwned>(name: Option<String>) -> Option<T> {
    serde_json::from_value(Value::String(name?.to_ascii_uppercase())).ok()
}

impl Index {
    pub(crate) fn change(
        &self,
        change: &Change,
        (query, body): (&Query, &[u8]),
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        let is_permanent = query.has("permanent");
        match change {
            Change::DeleteSubject(subject) => self.delete_subject(subject, is_permanent, context),
            Change::DeleteVersion(subject, selector) => {
                self.delete_version(subject, *selector, is_permanent, context)
            }
            Change::SetLevel(subject) => self.set_level(subject.as_deref(), body, context),
            Change::SetMode(subject) => self.set_mode(subject.as_deref(), (query, body), context),
            Change::DeleteLevel(subject) => {
                self.check_writable(subject.as_deref())?;
                if let Some(name) = subject
                    .as_ref()
                    .filter(|_| !self.levels.contains_key(subject))
                {
                    return Err(no_setting(name, Error::SUBJECT_NOT_FOUND));
                }
                let former = json!({"compatibilityLevel": self.level(subject.as_deref())});
                Ok(Outcome::new(
                    vec![Record::Level(subject.clone(), None)],
                    &former,
                ))
            }
            Change::DeleteMode(subject) => {
                if let Some(name) = subject
                    .as_ref()
                    .filter(|_| !self.modes.contains_key(subject))
                {
                    return Err(Error::no_subject(name));
                }
                let former = json!({"mode": self.mode(subject.as_deref())});
                Ok(Outcome::new(
                    vec![Record::Mode(subject.clone(), None)],
                    &former,
                ))
            }
        }
    }

    pub(crate) fn check_writable(&self, subject: Option<&str>) -> Result<(), Error> {
        if matches!(self.mode(subject), Mode::ReadWrite | Mode::Import) {
            return Ok(());
        }
        let what =
            subject.map_or_else(|| "The registry".to_owned(), |one| format!("Subject {one}"));
        Err(Error::new(
            Error::NOT_PERMITTED,
            format!("{what} is in read-only mode"),
        ))
    }

    /// The records that free `bytes` in the index, by forgetting schemas deleted long ago.
    pub(crate) fn free(&self, bytes: usize, context: Context<'_>) -> Result<Vec<Record>, Error> {
        let mut missing = (self.bytes() + bytes + OVERHEAD_BYTES).saturating_sub(context.bytes_max);
        if missing == 0 {
            return Ok(Vec::new());
        }
        let deleted = self.entries.iter().filter_map(|(id, entry)| {
            let at_ms = entry.kept.as_ref()?.deleted_at_ms?;
            let is_old = context.now_ms.saturating_sub(at_ms) > DELETED_KEPT_MS;
            (is_old || !context.keeps_deleted).then(|| (at_ms, *id, entry.definition.bytes()))
        });
        let mut deleted: Vec<(i64, i32, usize)> = deleted.collect();
        deleted.sort_unstable();
        let mut records = Vec::new();
        for (_, id, bytes) in deleted {
            records.push(Record::Kept(id, None));
            missing = missing.saturating_sub(bytes);
            if missing == 0 {
                return Ok(records);
            }
        }
        let message = format!(
            "The registry is full: its schemas may take {} bytes. Delete versions permanently, or \
             give the broker more memory.",
            context.bytes_max
        );
        Err(Error::new(Error::TOO_LARGE, message))
    }

    fn set_level(
        &self,
        subject: Option<&str>,
        body: &[u8],
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        self.check_writable(subject)?;
        let setting: Setting = parse_body(body)?;
        if setting.alias.is_some_and(|alias| !alias.is_empty()) {
            return Err(Error::new(
                Error::NOT_PERMITTED,
                "Aliases are not supported.",
            ));
        }
        let level: Level = named(setting.compatibility).ok_or_else(|| {
            let message = "Invalid compatibility level. Valid values are none, backward, forward, \
                           full, backward_transitive, forward_transitive and full_transitive";
            Error::new(Error::INVALID_LEVEL, message)
        })?;
        let mut records = self.free_for_setting(subject, context)?;
        records.push(Record::Level(subject.map(str::to_owned), Some(level)));
        Ok(Outcome::new(records, &json!({"compatibility": level})))
    }

    fn set_mode(
        &self,
        subject: Option<&str>,
        (query, body): (&Query, &[u8]),
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        let mode: Mode = named(parse_body::<Setting>(body)?.mode).ok_or_else(|| {
            let message = "Invalid mode. Valid values are READWRITE, READONLY and IMPORT.";
            Error::new(Error::INVALID_MODE, message)
        })?;
        let in_scope = |name: &&String| subject.is_none_or(|subject| subject == *name);
        let mut subjects = self.subjects.keys().filter(in_scope);
        let begins_import = mode == Mode::Import && self.mode(subject) != Mode::Import;
        if begins_import && !query.has("force") && subjects.any(|one| self.latest_id(one).is_some())
        {
            let message = "Cannot import since found existing subjects; pass force=true";
            return Err(Error::new(Error::NOT_PERMITTED, message));
        }
        let mut records = self.free_for_setting(subject, context)?;
        records.push(Record::Mode(subject.map(str::to_owned), Some(mode)));
        Ok(Outcome::new(records, &json!({"mode": mode})))
    }

    /// A full index can still change the settings of what it holds.
    fn free_for_setting(
        &self,
        subject: Option<&str>,
        context: Context<'_>,
    ) -> Result<Vec<Record>, Error> {
        match subject.filter(|subject| !self.subjects.contains_key(*subject)) {
            Some(subject) => self.free(subject.len(), context),
            None => Ok(Vec::new()),
        }
    }

    fn delete_subject(
        &self,
        subject: &str,
        is_permanent: bool,
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        self.check_writable(Some(subject))?;
        let (last, _) = self.select(subject, Selector::Latest, true)?;
        let versions = self.versions(subject, is_permanent);
        let has_live = self.latest_id(subject).is_some();
        if is_permanent && has_live {
            let message = format!(
                "Subject '{subject}' was not deleted first before being permanently deleted"
            );
            return Err(Error::new(Error::SUBJECT_NOT_SOFT_DELETED, message));
        }
        if !is_permanent && !has_live {
            let message = format!(
                "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently"
            );
            return Err(Error::new(Error::SUBJECT_SOFT_DELETED, message));
        }
        self.check_unreferenced(subject, &versions, is_permanent)?;
        let mut records = Vec::new();
        if is_permanent {
            records = self.erase(subject, &versions, context)?;
        }
        records.push(Record::DeleteSubject(
            subject.to_owned(),
            (!is_permanent).then_some(last),
        ));
        let scope = Some(subject.to_owned());
        records.extend(
            self.levels
                .get(&scope)
                .map(|_| Record::Level(scope.clone(), None)),
        );
        records.extend(
            self.modes
                .get(&scope)
                .map(|_| Record::Mode(scope.clone(), None)),
        );
        let numbers: Vec<i32> = versions.iter().map(|(number, _)| *number).collect();
        Ok(Outcome::new(records, &json!(numbers)))
    }

    fn delete_version(
        &self,
        subject: &str,
        selector: Selector,
        is_permanent: bool,
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        self.check_writable(Some(subject))?;
        let with_deleted = is_permanent || selector != Selector::Latest;
        let (number, version) = self.select(subject, selector, with_deleted)?;
        if version.is_deleted != is_permanent {
            let (code, problem) = if is_permanent {
                (
                    Error::VERSION_NOT_SOFT_DELETED,
                    "was not deleted first before being permanently deleted",
                )
            } else {
                (
                    Error::VERSION_SOFT_DELETED,
                    "was soft deleted. Set permanent=true to delete permanently",
                )
            };
            return Err(Error::new(
                code,
                format!("Subject '{subject}' Version {number} {problem}"),
            ));
        }
        self.check_unreferenced(subject, &[(number, version)], is_permanent)?;
        let records = if is_permanent {
            self.erase(subject, &[(number, version)], context)?
        } else {
            let definition = (*self.entry(version.id)?.definition).clone();
            let value = Some((version.id, definition, true));
            vec![Record::Version(subject.to_owned(), number, value)]
        };
        Ok(Outcome::new(records, &json!(number)))
    }

    /// A soft-deleted version is still served by its id, so its references must stay as well.
    fn check_unreferenced(
        &self,
        subject: &str,
        versions: &[(i32, Version)],
        is_permanent: bool,
    ) -> Result<(), Error> {
        for (number, _) in versions {
            let is_other = |id: &i32| versions.iter().all(|(_, version)| version.id != *id);
            if let Some(id) = self
                .referrers(subject, *number, is_permanent)
                .find(is_other)
            {
                let message =
                    format!("Schema {id} refers to version {number} of subject '{subject}'.");
                return Err(Error::new(Error::REFERENCED, message));
            }
        }
        Ok(())
    }

    /// Tombstones, after records that keep the schemas which lose their last version.
    fn erase(
        &self,
        subject: &str,
        versions: &[(i32, Version)],
        context: Context<'_>,
    ) -> Result<Vec<Record>, Error> {
        let is_erased = |(name, number): &(String, i32)| {
            name == subject && versions.binary_search_by_key(number, |one| one.0).is_ok()
        };
        let mut records = Vec::new();
        for (number, Version { id, .. }) in versions.iter().rev() {
            if context.keeps_deleted
                && self.entry(*id)?.versions.iter().all(is_erased)
                && let Ok(bundle) = self.bundle(*id)
            {
                let kept = Kept {
                    deleted_at_ms: Some(context.now_ms),
                    former_subject: Some(subject.to_owned()),
                    ..kept(&bundle.definition, &bundle)
                };
                records.push(Record::Kept(*id, Some(kept)));
            }
            records.push(Record::Version(subject.to_owned(), *number, None));
        }
        Ok(records)
    }

    /// The records that store a schema of the centre under the centre's ids, for the readers of
    /// `subject`. There are none if it is stored already.
    ///
    /// # Errors
    /// The index is full, or one of the ids names another schema here.
    pub fn keep_remote(
        &self,
        subject: &str,
        (id, bundle): (i32, &Bundle),
        context: Context<'_>,
    ) -> Result<Vec<Record>, Error> {
        if bundle.bytes() > SCHEMA_BYTES_MAX {
            let message =
                format!("The centre's schema {id} has more than {SCHEMA_BYTES_MAX} bytes.");
            return Err(Error::new(Error::TOO_LARGE, message));
        }
        let dependencies = bundle.dependencies.iter();
        let schemas = dependencies.map(|one| (one.id, &one.definition));
        let (mut added, mut bytes) = (Vec::new(), 0);
        for (id, definition) in schemas.chain([(id, &bundle.definition)]) {
            let mut new = kept(definition, bundle);
            let known = self.entries.get(&id);
            if let Some(local) = known.filter(|entry| !entry.is_of_centre()) {
                let is_root = *definition == bundle.definition;
                if local.definition.text == definition.text
                    || (is_root && context.parser.is_same(&self.bundle(id)?, bundle)?)
                {
                    continue;
                }
                return Err(id_is_taken(id));
            }
            let is_other = |entry: &Entry| {
                entry.definition.text != definition.text
                    || (entry.kept.as_ref())
                        .is_some_and(|kept| kept.reference_ids != new.reference_ids)
            };
            if known.is_some_and(is_other) {
                return Err(id_is_taken(id));
            }
            new.subjects.extend(
                known
                    .into_iter()
                    .flat_map(|one| one.subjects().map(str::to_owned)),
            );
            if new.subjects.iter().any(|one| one == subject) {
                continue;
            }
            new.subjects.push(subject.to_owned());
            for (reference, id) in new.definition.references.iter_mut().zip(&new.reference_ids) {
                if !self.is_local(*id) {
                    (reference.subject, reference.version) =
                        (format!("{CENTRE_SUBJECT_PREFIX}{id}"), 1);
                }
            }
            bytes += subject.len() + known.map_or_else(|| new.definition.bytes(), |_| 0);
            added.push(Record::Kept(id, Some(new)));
        }
        if added.is_empty() {
            return Ok(added);
        }
        Ok([self.free(bytes, context)?, added].concat())
    }
}

fn id_is_taken(id: i32) -> Error {
    let message = format!("The centre's schema id {id} names another schema here.");
    Error::new(Error::ID_MISMATCH, message)
}

fn kept(definition: &Definition, bundle: &Bundle) -> Kept {
    let references = definition.references.iter();
    Kept {
        definition: definition.clone(),
        reference_ids: references
            .map(|one| bundle.id_of(one).unwrap_or(-1))
            .collect(),
        subjects: Vec::new(),
        former_subject: None,
        deleted_at_ms: None,
    }
}
