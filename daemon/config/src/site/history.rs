//! The applied site settings in the catalog, and those to which a rollback returns.
//!
//! The layout is in docs/formats/site-settings.md.

use kafka_lite::catalog::{CatalogSnapshot, SITE_SPACE};

/// The key of the checksums of the settings that the nodes' own files had at the last change.
pub const FILES_KEY: &str = "files";

const HEAD_KEY: &str = "head";
const FORMAT: u8 = 1;

/// The settings that are kept, including those in force.
const KEPT_MAX: usize = 8;

/// In the place of a text's revision: each node uses its own files.
const FILES: u64 = 0;

/// A change of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Puts a text in force.
    Apply(String),
    /// Puts the nodes' files in force.
    UseFiles,
    /// Undoes the last of those steps.
    Undo,
    /// Confirms the settings in force.
    Keep,
}

/// Which settings are in force, and which were before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The number of steps so far.
    pub revision: u64,
    /// The revisions that stored the texts, newest first. Never empty.
    stack: Vec<u64>,
}

impl History {
    /// That of a catalog.
    ///
    /// # Errors
    /// A newer release has written it.
    pub fn of(catalog: &CatalogSnapshot) -> Result<Self, String> {
        let history = Self::decode(catalog.entry(SITE_SPACE, HEAD_KEY));
        history.ok_or_else(|| "the applied settings have the format of a newer release".to_owned())
    }

    pub(super) fn decode(head: Option<&[u8]>) -> Option<Self> {
        let Some(head) = head else {
            let (revision, stack) = (0, vec![FILES]);
            return Some(Self { revision, stack });
        };
        let numbers = head.strip_prefix(&[FORMAT])?.chunks(size_of::<u64>());
        let mut numbers = numbers.map(|bytes| bytes.try_into().ok().map(u64::from_be_bytes));
        let (revision, stack) = (numbers.next()??, numbers.collect::<Option<Vec<_>>>()?);
        (!stack.is_empty()).then_some(Self { revision, stack })
    }

    /// The revision that stored the text in force; `None` while the nodes use their files.
    pub fn applied(&self) -> Option<u64> {
        self.stack.first().copied().filter(|one| *one != FILES)
    }

    /// That revision with its text.
    ///
    /// # Errors
    /// The catalog lacks the text.
    pub fn text<'a>(&self, catalog: &'a CatalogSnapshot) -> Result<Option<(u64, &'a str)>, String> {
        let Some(revision) = self.applied() else {
            return Ok(None);
        };
        let bytes = catalog.entry(SITE_SPACE, &revision.to_string());
        match bytes.and_then(|bytes| std::str::from_utf8(bytes).ok()) {
            Some(text) => Ok(Some((revision, text))),
            None => Err(format!("the settings of revision {revision} are missing")),
        }
    }

    /// Each revision that the catalog has a text for, with that text.
    pub fn texts<'a>(&self, catalog: &'a CatalogSnapshot) -> Vec<(u64, &'a str)> {
        let text = |revision: &u64| {
            let bytes = catalog.entry(SITE_SPACE, &revision.to_string())?;
            Some((*revision, std::str::from_utf8(bytes).ok()?))
        };
        self.stack.iter().filter_map(text).collect()
    }

    /// The history after a step.
    ///
    /// # Errors
    /// There is nothing to undo.
    pub fn after(&self, step: &Step) -> Result<Self, String> {
        let (revision, mut stack) = (self.revision + 1, self.stack.clone());
        match step {
            Step::Apply(_) => stack.insert(0, revision),
            Step::Keep => {}
            Step::UseFiles => stack.insert(0, FILES),
            Step::Undo if stack.len() > 1 => drop(stack.drain(..1)),
            Step::Undo if self.applied().is_none() => {
                return Err("there is nothing to roll back: the nodes use their files".to_owned());
            }
            Step::Undo => {
                return Err(format!(
                    "only the last {KEPT_MAX} settings are kept; apply a file, or return to the \
                     nodes' own files with --to-files"
                ));
            }
        }
        stack.truncate(KEPT_MAX);
        Ok(Self { revision, stack })
    }

    /// The keys and values that a step sets or deletes, to be committed together.
    ///
    /// # Errors
    /// As [`Self::after`].
    pub fn entries(&self, step: &Step) -> Result<Vec<EntryChange>, String> {
        let next = self.after(step)?;
        let unused = (self.stack.iter()).filter(|one| **one != FILES && !next.stack.contains(one));
        let mut entries = Vec::from_iter(unused.map(|revision| (revision.to_string(), None)));
        if let Step::Apply(text) = step {
            entries.push((next.revision.to_string(), Some(text.clone().into_bytes())));
        }
        let numbers = [next.revision].into_iter().chain(next.stack);
        let head = [FORMAT]
            .into_iter()
            .chain(numbers.flat_map(u64::to_be_bytes));
        entries.push((HEAD_KEY.to_owned(), Some(head.collect())));
        Ok(entries)
    }
}

/// The key of an entry, and its new value.
pub type EntryChange = (String, Option<Vec<u8>>);
