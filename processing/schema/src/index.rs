//! The state of the registry: a replay of its topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::definition::{Bundle, Definition, Dependency, Fingerprint, Level, Mode, Reference};
use crate::error::Error;
use crate::limits::{EARLIER_VERSIONS_MAX, NESTING_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use crate::parser::Parser;
use crate::record::{Kept, Record};
use crate::route::{Action, Route, Selector};
use crate::upload::Provenance;

/// Schemas of the centre refer to each other as version 1 of this prefix and their id, because the
/// centre's subjects may have other versions here.
pub const CENTRE_SUBJECT_PREFIX: &str = "_centre.";

/// Memory of an entry of the index, apart from its strings.
const ENTRY_BYTES: usize = 256;

/// What a request needs apart from the index.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Whether the user may read a subject.
    pub may_read: &'a dyn Fn(&str) -> bool,
    /// Used only if [`Route::parses`], and by [`Index::keep_remote`].
    pub parser: &'a dyn Parser,
    /// The wall clock.
    pub now_ms: i64,
    /// The most memory that the index may take.
    pub bytes_max: usize,
    /// Whether a mirror translates ids, and so may need a permanently deleted schema.
    pub keeps_deleted: bool,
}

/// The result of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// To be committed in one batch and applied before the response is sent.
    pub records: Vec<Record>,
    /// The body of the response.
    pub body: String,
}

impl Outcome {
    pub(crate) fn new(records: Vec<Record>, body: &serde_json::Value) -> Self {
        let body = body.to_string();
        Self { records, body }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) id: i32,
    pub(crate) is_deleted: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) definition: Arc<Definition>,
    /// Computed when it is first compared, so that a load parses nothing.
    pub(crate) fingerprint: OnceLock<Fingerprint>,
    /// The subjects and versions that have this id.
    pub(crate) versions: BTreeSet<(String, i32)>,
    /// Its `definition` is empty.
    pub(crate) kept: Option<Kept>,
}

impl Entry {
    fn bytes(&self) -> usize {
        let subjects = self
            .kept
            .iter()
            .flat_map(|kept| kept.subjects.iter().chain(&kept.former_subject));
        ENTRY_BYTES + self.definition.bytes() + subjects.map(String::len).sum::<usize>()
    }

    /// Whether it came from the centre and has no version here.
    pub(crate) fn is_of_centre(&self) -> bool {
        let is_fetched = |kept: &Kept| kept.deleted_at_ms.is_none();
        self.versions.is_empty() && self.kept.as_ref().is_some_and(is_fetched)
    }

    /// Its subjects: those of its versions, or those in which a schema of the centre was seen.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &str> {
        let kept = self.kept.iter().flat_map(|kept| &kept.subjects);
        let own = self.versions.iter().map(|(subject, _)| subject);
        own.chain(kept).map(String::as_str)
    }
}

/// Subjects, schemas and settings.
#[derive(Clone, Debug, Default)]
pub struct Index {
    /// No subject is empty.
    pub(crate) subjects: BTreeMap<String, BTreeMap<i32, Version>>,
    /// Each has a version or is kept.
    pub(crate) entries: BTreeMap<i32, Entry>,
    pub(crate) levels: BTreeMap<Option<String>, Level>,
    pub(crate) modes: BTreeMap<Option<String>, Mode>,
    version_count: usize,
    bytes: usize,
}

impl Index {
    /// About the memory that it takes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The versions of all subjects, soft-deleted ones included.
    #[must_use]
    pub const fn version_count(&self) -> usize {
        self.version_count
    }

    /// Handles a request. If [`Route::parses`], it may take seconds.
    ///
    /// # Errors
    /// The body of the response.
    pub fn handle(
        &self,
        route: &Route,
        body: &[u8],
        context: Context<'_>,
    ) -> Result<Outcome, Error> {
        let query = &route.query;
        match &route.action {
            Action::Read(read) => {
                let body = self.read(read, query, context)?;
                let records = Vec::new();
                Ok(Outcome { records, body })
            }
            Action::Submit(subject, submit) => {
                self.submit(subject, *submit, (query, body), context)
            }
            Action::Change(change) => self.change(change, (query, body), context),
        }
    }

    /// Applies a committed record.
    pub fn apply(&mut self, record: Record) {
        match record {
            Record::Version(subject, version, value) => self.set_version(subject, version, value),
            Record::Level(subject, level) => set(&mut self.levels, &mut self.bytes, subject, level),
            Record::Mode(subject, mode) => set(&mut self.modes, &mut self.bytes, subject, mode),
            Record::DeleteSubject(subject, Some(last)) => {
                let versions = self.subjects.get_mut(&subject).into_iter();
                for (_, version) in versions.flat_map(|all| all.range_mut(..=last)) {
                    version.is_deleted = true;
                }
            }
            Record::DeleteSubject(_, None) => {}
            Record::Kept(id, mut kept) => {
                let definition = kept.as_mut().map(|one| std::mem::take(&mut one.definition));
                self.update(id, definition, |entry| entry.kept = kept);
            }
        }
    }

    fn set_version(
        &mut self,
        subject: String,
        version: i32,
        value: Option<(i32, Definition, bool)>,
    ) {
        let bytes = 2 * (ENTRY_BYTES + subject.len());
        let key = (subject.clone(), version);
        let mut versions = self.subjects.remove(&subject).unwrap_or_default();
        if let Some(former) = versions.remove(&version) {
            (self.version_count, self.bytes) = (self.version_count - 1, self.bytes - bytes);
            self.update(former.id, None, |entry| {
                entry.versions.remove(&key);
            });
        }
        if let Some((id, definition, is_deleted)) = value {
            (self.version_count, self.bytes) = (self.version_count + 1, self.bytes + bytes);
            versions.insert(version, Version { id, is_deleted });
            self.update(id, Some(definition), |entry| {
                entry.versions.insert(key);
            });
        }
        if !versions.is_empty() {
            self.subjects.insert(subject, versions);
        }
    }

    /// Changes an entry, which is created from `definition` if need be and removed once unused.
    fn update(&mut self, id: i32, definition: Option<Definition>, change: impl FnOnce(&mut Entry)) {
        let former = self.entries.remove(&id);
        self.bytes -= former.as_ref().map_or(0, Entry::bytes);
        let mut entry = former.unwrap_or_else(|| Entry {
            definition: Arc::default(),
            fingerprint: OnceLock::new(),
            versions: BTreeSet::new(),
            kept: None,
        });
        if let Some(definition) = definition.filter(|_| entry.versions.is_empty()) {
            (entry.definition, entry.fingerprint) = (Arc::new(definition), OnceLock::new());
        }
        change(&mut entry);
        if !entry.versions.is_empty() || entry.kept.is_some() {
            self.bytes += entry.bytes();
            self.entries.insert(id, entry);
        }
    }

    /// The versions of a subject in rising order, soft-deleted ones only if asked for.
    pub(crate) fn versions(&self, subject: &str, with_deleted: bool) -> Vec<(i32, Version)> {
        let all = self.subjects.get(subject).into_iter().flatten();
        let wanted = all.filter(|(_, one)| with_deleted || !one.is_deleted);
        wanted.map(|(number, one)| (*number, *one)).collect()
    }

    pub(crate) fn select(
        &self,
        subject: &str,
        selector: Selector,
        with_deleted: bool,
    ) -> Result<(i32, Version), Error> {
        let versions = self.versions(subject, with_deleted);
        let latest = *versions.last().ok_or_else(|| Error::no_subject(subject))?;
        let Selector::Number(wanted) = selector else {
            return Ok(latest);
        };
        let found = versions.into_iter().find(|(number, _)| *number == wanted);
        let message = format!("Version {wanted} not found.");
        found.ok_or_else(|| Error::new(Error::VERSION_NOT_FOUND, message))
    }

    pub(crate) fn entry(&self, id: i32) -> Result<&Entry, Error> {
        let missing = || Error::new(Error::SCHEMA_NOT_FOUND, format!("Schema {id} not found"));
        self.entries.get(&id).ok_or_else(missing)
    }

    pub(crate) fn level(&self, subject: Option<&str>) -> Level {
        let level = self.levels.get(&subject.map(str::to_owned));
        (level.or_else(|| self.levels.get(&None)).copied()).unwrap_or_default()
    }

    pub(crate) fn mode(&self, subject: Option<&str>) -> Mode {
        let global = self.modes.get(&None).copied().unwrap_or_default();
        let own = self.modes.get(&subject.map(str::to_owned));
        let own = own.filter(|_| global != Mode::ReadOnlyOverride);
        own.copied().unwrap_or(global)
    }

    /// The id of the latest version of a subject.
    #[must_use]
    pub fn latest_id(&self, subject: &str) -> Option<i32> {
        let (_, version) = self.select(subject, Selector::Latest, false).ok()?;
        Some(version.id)
    }

    /// The ids of a subject's versions that are not deleted.
    #[must_use]
    pub fn ids(&self, subject: &str) -> Vec<i32> {
        let versions = self.versions(subject, false).into_iter();
        versions.map(|(_, version)| version.id).collect()
    }

    /// Whether the id was issued or imported here, and is not one of the centre's.
    #[must_use]
    pub fn is_local(&self, id: i32) -> bool {
        self.entries.get(&id).is_some_and(|one| !one.is_of_centre())
    }

    /// All such ids.
    #[must_use]
    pub fn local_ids(&self) -> BTreeSet<i32> {
        self.entries
            .keys()
            .copied()
            .filter(|id| self.is_local(*id))
            .collect()
    }

    /// The ids of all schemas, also of those that were fetched from a centre.
    #[must_use]
    pub fn all_ids(&self) -> BTreeSet<i32> {
        self.entries.keys().copied().collect()
    }

    /// The subjects that have an id.
    #[must_use]
    pub fn subjects_of(&self, id: i32) -> Vec<String> {
        let subjects = self.entries.get(&id).into_iter().flat_map(Entry::subjects);
        subjects.map(str::to_owned).collect()
    }

    /// What a mirror needs to register an id elsewhere as it was registered here. Soft-deleted
    /// versions count, because their records may still wait.
    #[must_use]
    pub fn provenance(&self, id: i32) -> Provenance {
        let Some(entry) = self.entries.get(&id) else {
            return Provenance::default();
        };
        let mut earlier = BTreeMap::new();
        for (subject, number) in &entry.versions {
            let before = self
                .subjects
                .get(subject)
                .into_iter()
                .flat_map(|all| all.range(..*number));
            let ids = before
                .rev()
                .map(|(_, version)| version.id)
                .filter(|other| *other != id);
            earlier.insert(subject.clone(), ids.take(EARLIER_VERSIONS_MAX).collect());
        }
        if let Some(former) = entry
            .kept
            .as_ref()
            .and_then(|kept| kept.former_subject.clone())
        {
            earlier.entry(former).or_default();
        }
        Provenance {
            descriptor: entry.definition.descriptor.clone(),
            earlier,
        }
    }

    /// The schema of an id with all that it needs, also if it is deleted or from the centre.
    ///
    /// # Errors
    /// [`Error::SCHEMA_NOT_FOUND`], or a reference cannot be resolved.
    pub fn bundle(&self, id: i32) -> Result<Bundle, Error> {
        let entry = self.entry(id)?;
        self.resolve(Arc::clone(&entry.definition), kept_ids(entry))
    }

    /// Resolves the references of a definition. `ids` takes precedence over their versions.
    pub(crate) fn resolve(
        &self,
        definition: Arc<Definition>,
        ids: &[i32],
    ) -> Result<Bundle, Error> {
        let mut bundle = Bundle {
            definition: Arc::clone(&definition),
            dependencies: Vec::new(),
        };
        self.add_dependencies(&definition, ids, 0, &mut bundle)?;
        if bundle.bytes() > SCHEMA_BYTES_MAX {
            let message = format!(
                "The schema has {} bytes with its references; the limit is {SCHEMA_BYTES_MAX}.",
                bundle.bytes()
            );
            return Err(Error::new(Error::TOO_LARGE, message));
        }
        Ok(bundle)
    }

    fn add_dependencies(
        &self,
        definition: &Definition,
        ids: &[i32],
        depth: usize,
        bundle: &mut Bundle,
    ) -> Result<(), Error> {
        for (position, reference) in definition.references.iter().enumerate() {
            if bundle.id_of(reference).is_some() {
                continue;
            }
            if depth >= NESTING_MAX || bundle.dependencies.len().max(position) >= REFERENCES_MAX {
                return Err(Error::invalid_schema(format!(
                    "it has more than {REFERENCES_MAX} references, or {NESTING_MAX} levels of them"
                )));
            }
            let id = (ids.get(position).copied()).map_or_else(|| self.id_of(reference), Ok)?;
            let entry = self.entry(id)?;
            self.add_dependencies(&entry.definition, kept_ids(entry), depth + 1, bundle)?;
            bundle.dependencies.push(Dependency {
                reference: reference.clone(),
                id,
                definition: Arc::clone(&entry.definition),
            });
        }
        Ok(())
    }

    fn id_of(&self, reference: &Reference) -> Result<i32, Error> {
        let Reference {
            subject, version, ..
        } = reference;
        let found = self.subjects.get(subject).and_then(|all| all.get(version));
        found.map(|one| one.id).ok_or_else(|| {
            Error::invalid_schema(format!(
                "the reference \"{}\" names version {version} of subject \"{subject}\", which does \
                 not exist",
                reference.name
            ))
        })
    }
}

fn kept_ids(entry: &Entry) -> &[i32] {
    let kept = entry.kept.as_ref().filter(|_| entry.versions.is_empty());
    kept.map_or(&[], |kept| &kept.reference_ids)
}

fn set<T>(
    settings: &mut BTreeMap<Option<String>, T>,
    total_bytes: &mut usize,
    subject: Option<String>,
    value: Option<T>,
) {
    let bytes = ENTRY_BYTES + subject.as_ref().map_or(0, String::len);
    if settings.remove(&subject).is_some() {
        *total_bytes -= bytes;
    }
    if let Some(value) = value {
        settings.insert(subject, value);
        *total_bytes += bytes;
    }
}
