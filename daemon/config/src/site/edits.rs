//! Edits of a node's files after an apply, and how they join the applied settings.
//!
//! Each node stores a *base* for a revision: a fingerprint of what its files said when that
//! revision was applied. A part of the settings that has changed in the files since then takes
//! effect, unless the apply has changed it too. The result depends only on the catalog and the
//! files, so a restart and a reload agree.
//!
//! Invariants        1. the address, TLS and login keys of an uplink all come from one side.
//!                   2. a table or a list of rules never ends because the files lack it: a
//!                      replaced gateway may lack the files of its predecessor.
//! Layout            docs/formats/site-settings.md

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::catalog::{CatalogSnapshot, SITE_SPACE};
use kafka_lite::order::{CollectByInsert, StableSort};

use super::changes::is_connection_key;
use super::history::{EntryChange, FILES_KEY, History};
use super::text::{Entry, MIRROR, Section, SiteText, TRANSFORM};
use crate::bundle::overlay;
use crate::former_keys::former_name;

/// The space of the catalog that holds the bases, under `REVISION/NODE`.
pub const SPACE: &str = "site-bases";

/// The group that every table has. It holds all keys of a transform.
const TABLE_GROUP: &str = "name";

const CONNECTION_GROUP: &str = "address and login";
const REGISTRY_GROUP: &str = "registry";

/// The order of the transforms, which decides their chains.
const ORDER: Part<'static> = Part::of_site("the order of the transforms");

/// Keys that are taken from one side together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Part<'a> {
    /// Empty for a list of rules.
    table: &'a str,
    name: &'a str,
    group: &'a str,
}

/// The checksum of the values of each part, by the part's id.
#[derive(Clone, Debug)]
struct Fingerprint(BTreeMap<u32, u32>);

/// What the files of a node said when a revision was applied.
#[derive(Debug)]
pub struct Base {
    /// The node's own, or else those of the other nodes. Without any, no edit takes effect.
    fingerprints: Vec<Fingerprint>,
    /// The node's files are still those of that time, and it has yet to store their fingerprint.
    is_unstored: bool,
    /// The files are empty, or the last apply or rollback has seen them as they are.
    are_files_accepted: bool,
}

/// Applied settings with the edits of the files.
#[derive(Debug)]
pub struct Merged {
    /// The result.
    pub text: SiteText,
    /// The edits that have no effect, such as `topics of mirror hq`.
    pub ignored: Vec<String>,
}

impl<'a> Part<'a> {
    const fn of_site(group: &'a str) -> Self {
        let (table, name) = ("", "");
        Self { table, name, group }
    }

    fn of(section: &'a Section, entry: &'a Entry) -> Self {
        let group = match entry.key.as_str() {
            _ if section.table == TRANSFORM => TABLE_GROUP,
            key if is_connection_key(key) && key.starts_with("schemas.") => REGISTRY_GROUP,
            key if is_connection_key(key) => CONNECTION_GROUP,
            key => key,
        };
        let (table, name) = (section.table, section.name());
        Self { table, name, group }
    }

    /// The part that exists exactly if the table or the list of rules of this one does.
    fn owner(self) -> Self {
        let group = TABLE_GROUP;
        match self.table.is_empty() {
            true => self,
            false => Self { group, ..self },
        }
    }

    fn id(self) -> u32 {
        checksum([self.table, self.name, self.group].into_iter())
    }

    fn describe(self) -> String {
        let Self { table, name, group } = self;
        match group {
            _ if table.is_empty() => group.to_owned(),
            TABLE_GROUP => format!("{table} {name}"),
            _ => format!("{group} of {table} {name}"),
        }
    }
}

fn checksum<'a>(texts: impl Iterator<Item = &'a str>) -> u32 {
    let bytes = texts.flat_map(|text| [text.as_bytes(), &[0]]);
    bytes.fold(0, crc32c::crc32c_append)
}

/// The part of each key with the checksum of its values, in the order of the text.
fn keys(text: &SiteText) -> impl Iterator<Item = (Part<'_>, u32)> {
    let rules = text.rules.iter().filter(|list| list.rules().count() > 0);
    let rules = rules.map(|list| (Part::of_site(&list.key), checksum(list.rules())));
    rules.chain(text.sections.iter().flat_map(|section| {
        section.entries.iter().map(move |entry| {
            let texts = std::iter::once(&entry.key).chain(&entry.values);
            let texts = texts.map(String::as_str);
            (Part::of(section, entry), checksum(texts))
        })
    }))
}

fn transform_names(text: &SiteText) -> impl Iterator<Item = &str> {
    let transforms = text.sections.iter().filter(|one| one.table == TRANSFORM);
    transforms.map(Section::name)
}

impl Fingerprint {
    fn of(text: &SiteText) -> Self {
        let mut parts = BTreeMap::new();
        parts.insert(ORDER.id(), checksum(transform_names(text)));
        for (part, values) in keys(text) {
            let sum: &mut u32 = parts.entry(part.id()).or_default();
            *sum = sum.wrapping_add(values);
        }
        Self(parts)
    }

    /// Takes the parts that differ from `text` only in the former names of keys for those of
    /// `text`. So renaming a key in a file is no edit.
    fn adopt_current_names(&mut self, text: &SiteText) {
        let mut former = text.clone();
        let sections = former.sections.iter_mut();
        for entry in sections.flat_map(|section| &mut section.entries) {
            if let Some(name) = former_name(&entry.key) {
                name.clone_into(&mut entry.key);
            }
        }
        let former = Self::of(&former);
        for (id, current) in Self::of(text).0 {
            if self.0.get(&id) == former.0.get(&id) {
                self.0.insert(id, current);
            }
        }
    }

    fn get(&self, part: Part<'_>) -> Option<u32> {
        self.0.get(&part.id()).copied()
    }

    fn has_owner(&self, part: Part<'_>) -> bool {
        self.get(part.owner()).is_some()
    }

    fn encode(&self) -> impl Iterator<Item = u8> {
        let numbers = self.0.iter().flat_map(|(id, values)| [*id, *values]);
        numbers.flat_map(u32::to_be_bytes)
    }

    fn decode(bytes: &[u8]) -> Self {
        let pairs = bytes.as_chunks::<4>().0.as_chunks::<2>().0.iter();
        let pairs =
            pairs.map(|[id, values]| (u32::from_be_bytes(*id), u32::from_be_bytes(*values)));
        Self(pairs.collect_by_insert())
    }
}

impl Base {
    /// The base of `node` for a revision. `own` is what its files say now.
    pub fn of(catalog: &CatalogSnapshot, revision: u64, node: u32, own: &SiteText) -> Self {
        let seen = catalog.entry(SITE_SPACE, FILES_KEY).unwrap_or_default();
        let is_seen = |checksum: &[u8; 4]| seen.as_chunks::<4>().0.contains(checksum);
        let own_entry = catalog.entry(SPACE, &format!("{revision}/{node}"));
        let stored = catalog.entries(SPACE);
        let stored = stored.filter(|(key, _)| revision_of(key) == Some(revision));
        let stored = own_entry.map_or_else(
            || Vec::from_iter(stored.map(|(_, value)| value)),
            |value| vec![value],
        );
        let stored = stored
            .into_iter()
            .filter_map(<[u8]>::split_first_chunk::<4>);
        let (stored, checksum) = (Vec::from_iter(stored), own.checksum());
        // A rollback has seen the files too, but they may have changed since the revision.
        let is_unstored =
            own_entry.is_none() && is_seen(&checksum) && stored.iter().all(|(sum, _)| is_seen(sum));
        let decoded = stored.iter().map(|(_, bytes)| Fingerprint::decode(bytes));
        Self {
            fingerprints: match is_unstored {
                true => vec![Fingerprint::of(own)],
                false => decoded.collect(),
            },
            is_unstored,
            are_files_accepted: checksum == [0; 4] || is_seen(&checksum),
        }
    }

    /// Adds the edits of the files, which say `own` now, to the applied settings. The address and
    /// login of `fleet_mirror` are never reported as ignored, because they always fetch the orders.
    pub fn merge(&self, applied: &SiteText, own: &SiteText, fleet_mirror: Option<&str>) -> Merged {
        let (of_applied, of_files) = (Fingerprint::of(applied), Fingerprint::of(own));
        let mut fingerprints = self.fingerprints.clone();
        for base in &mut fingerprints {
            base.adopt_current_names(applied);
            base.adopt_current_names(own);
        }
        let bases = || fingerprints.iter();
        let is_edited = |part: Part<'_>| bases().all(|base| base.get(part) != of_files.get(part));
        let is_left_by_apply = |part: Part<'_>| {
            let state = |side: &Fingerprint| (side.get(part), side.has_owner(part));
            bases().any(|base| state(base) == state(&of_applied))
        };
        let (mut text, mut ignored) = (applied.clone(), BTreeSet::new());
        use_current_login(&mut text, own, fleet_mirror);
        for (part, _) in keys(own).chain(keys(applied)) {
            if of_files.get(part) == of_applied.get(part) || !is_edited(part) {
                continue;
            }
            if !of_files.has_owner(part) {
                ignored.insert(format!("the removal of {}", part.owner().describe()));
            } else if is_left_by_apply(part) {
                take(part, own, &mut text);
            } else if (part.table, Some(part.name), part.group)
                != (MIRROR, fleet_mirror, CONNECTION_GROUP)
            {
                ignored.insert(part.describe());
            }
        }
        text.sections.stable_sort_by_key(|section| section.table);
        if is_edited(ORDER) && !has_same_order(own, &text) {
            ignored.insert(ORDER.describe());
        }
        let ignored = ignored.into_iter().filter(|_| !self.are_files_accepted);
        let ignored = ignored.collect();
        Merged { text, ignored }
    }
}

/// Whether a key of a mirror belongs to its address, proxy, TLS or login.
pub(crate) fn is_login_key(key: &str) -> bool {
    let first_word = key.split('.').next().unwrap_or_default();
    ["bootstrap", "security", "sasl", "ssl", "proxy"].contains(&first_word)
}

const fn login_of(mirror: &str) -> Part<'_> {
    Part {
        table: MIRROR,
        name: mirror,
        group: CONNECTION_GROUP,
    }
}

/// A checksum of the address, proxy, TLS and login keys of a mirror.
pub fn login_fingerprint(text: &SiteText, mirror: &str) -> Option<u32> {
    Fingerprint::of(text).get(login_of(mirror))
}

/// Gives `fleet_mirror` the address and login of `own`, if both texts have theirs from bundles of
/// this site. So settings that were written before a renewal do not undo it. Returns whether
/// `text` has changed.
pub fn use_current_login(text: &mut SiteText, own: &SiteText, fleet_mirror: Option<&str>) -> bool {
    let Some(mirror) = fleet_mirror else {
        return false;
    };
    let logins = overlay::logins();
    let of_bundle = |text| login_fingerprint(text, mirror).filter(|login| logins.contains(login));
    let both = of_bundle(text).zip(of_bundle(own));
    let is_outdated = both.is_some_and(|(written, current)| written != current);
    if is_outdated {
        *text = text.with_connection_of(own, mirror);
    }
    is_outdated
}

impl SiteText {
    /// These settings with the address and login that `other` has for a mirror, if both have it.
    /// Mirrors that share its address and login here go on sharing them.
    #[must_use]
    pub fn with_connection_of(&self, other: &Self, mirror: &str) -> Self {
        let mut text = self.clone();
        let Some(source) = other.section(MIRROR, mirror) else {
            return text;
        };
        let before = Fingerprint::of(self);
        let shared = before.get(login_of(mirror));
        for target in &mut text.sections {
            if target.table == MIRROR && before.get(login_of(target.name())) == shared {
                copy_part(login_of(mirror), source, target);
            }
        }
        text
    }

    /// Whether both have the same keys and values, wherever those were written.
    pub fn has_same_values(&self, other: &Self) -> bool {
        Fingerprint::of(self).0 == Fingerprint::of(other).0
    }
}

/// Whether `in_force` already has all edits that lead from `old` to `new`.
pub(crate) fn are_in_force(old: &SiteText, new: &SiteText, in_force: &SiteText) -> bool {
    let [before, after, now] = [old, new, in_force].map(Fingerprint::of);
    let mut parts = keys(old).chain(keys(new)).map(|(part, _)| part);
    parts.all(|part| [before.get(part), now.get(part)].contains(&after.get(part)))
        && (has_same_order(new, old) || has_same_order(new, in_force))
}

/// Replaces a part of `text` by that of `own`.
fn take(part: Part<'_>, own: &SiteText, text: &mut SiteText) {
    let Some(source) = own.section(part.table, part.name) else {
        text.rules.retain(|list| list.key != part.group);
        let lists = own.rules.iter().filter(|list| list.key == part.group);
        text.rules.extend(lists.cloned());
        return;
    };
    let is_same =
        |section: &&mut Section| section.table == part.table && section.name() == part.name;
    let Some(target) = text.sections.iter_mut().find(is_same) else {
        text.sections.push(source.clone());
        return;
    };
    copy_part(part, source, target);
}

/// Gives `target` the keys that `source` has in one of its parts.
fn copy_part(part: Part<'_>, source: &Section, target: &mut Section) {
    let is_in_part = |entry: &Entry| Part::of(source, entry) == part;
    (target.entries).retain(|entry| !is_in_part(entry) || source.entry(&entry.key).is_some());
    for entry in source.entries.iter().filter(|entry| is_in_part(entry)) {
        match target.entries.iter_mut().find(|old| old.key == entry.key) {
            Some(old) => old.clone_from(entry),
            None => target.entries.push(entry.clone()),
        }
    }
}

/// Whether the transforms that both have are in the same order.
fn has_same_order(first: &SiteText, second: &SiteText) -> bool {
    let is_in = |text: &SiteText, name: &str| text.section(TRANSFORM, name).is_some();
    let of_first = transform_names(first).filter(|name| is_in(second, name));
    of_first.eq(transform_names(second).filter(|name| is_in(first, name)))
}

fn revision_of(key: &str) -> Option<u64> {
    key.split_once('/')?.0.parse().ok()
}

/// The entries that store the base of `node` for the settings in force, and delete those of
/// forgotten revisions. There are none if it is stored, or if the files have changed too early.
pub fn base_entries(catalog: &CatalogSnapshot, node: u32, own: &SiteText) -> Vec<EntryChange> {
    let applied = History::of(catalog)
        .ok()
        .and_then(|history| history.applied());
    let Some(revision) =
        applied.filter(|applied| Base::of(catalog, *applied, node, own).is_unstored)
    else {
        return Vec::new();
    };
    let is_kept = |revision: u64| catalog.entry(SITE_SPACE, &revision.to_string()).is_some();
    let stored = catalog.entries(SPACE).map(|(key, _)| key);
    let forgotten = stored.filter(|key| !revision_of(key).is_some_and(is_kept));
    let mut entries = Vec::from_iter(forgotten.map(|key| (key.to_owned(), None)));
    let mut value = own.checksum().to_vec();
    value.extend(Fingerprint::of(own).encode());
    entries.push((format!("{revision}/{node}"), Some(value)));
    entries
}

#[cfg(test)]
mod tests {
    use kafka_lite::catalog::{Catalog, Command, SITE_SPACE};

    use super::{Base, SPACE, base_entries};
    use crate::load::parse_site;
    use crate::site::SiteText;
    use crate::site::history::{EntryChange, FILES_KEY, History, Step};

    const FILES: &str = r#"[[mirror]]
name = "hq"
bootstrap = "a:1"
topics = ["a"]
security.protocol = "SASL_SSL"
sasl.mechanism = "PLAIN"
sasl.username = "old"
sasl.password.file = "/password"
"#;

    fn parse(text: &str) -> SiteText {
        parse_site("F", text.as_bytes()).unwrap().site_text
    }

    fn store(catalog: &mut Catalog, space: &str, entries: Vec<EntryChange>) {
        for (key, value) in entries {
            let space = space.to_owned();
            catalog.apply(&Command::SetEntry { space, key, value });
        }
    }

    /// Takes a step while the files of node 1 say `files`.
    fn commit(catalog: &mut Catalog, step: &Step, files: &str) {
        let mut entries = History::of(catalog.view()).unwrap().entries(step).unwrap();
        entries.push((FILES_KEY.to_owned(), Some(parse(files).checksum().to_vec())));
        store(catalog, SITE_SPACE, entries);
        let entries = base_entries(catalog.view(), 1, &parse(files));
        store(catalog, SPACE, entries);
    }

    fn in_force(catalog: &Catalog, node: u32, files: &str) -> (String, String) {
        let history = History::of(catalog.view()).unwrap();
        let (revision, text) = history.text(catalog.view()).unwrap().unwrap();
        let base = Base::of(catalog.view(), revision, node, &parse(files));
        let merged = base.merge(&parse(text), &parse(files), None);
        (merged.text.to_stored(), merged.ignored.join("; "))
    }

    #[test]
    fn an_edit_takes_effect_unless_the_apply_has_changed_the_same_part() {
        let topics = |text: &str, name: &str| text.replace("[\"a\"]", &format!("[\"{name}\"]"));
        let login = |text: &str| text.replace("old", "new");
        let (other, moved) = (topics(FILES, "b"), FILES.replace("/password", "/other"));
        let (rules, none) = ("mqtt.rules = \"a/# -> a\"\n", String::new());
        let second = format!("{FILES}[[mirror]]\nname = \"lab\"\nbootstrap = \"l:1\"\n");
        let (without, with_rules) = (FILES.replace("topics", "#"), format!("{rules}{other}"));
        let registry = format!("{FILES}schemas.url = \"https://registry:1\"\n");
        for (applied, files, expected, ignored) in [
            (&registry, login(FILES), login(&registry), ""),
            (&other, login(FILES), login(&other), ""),
            (&other, format!("{rules}{FILES}"), with_rules, ""),
            (&other, second.clone(), topics(&second, "b"), ""),
            (
                &moved,
                without.clone(),
                without.replace("/password", "/other"),
                "",
            ),
            (&other, none.clone(), other.clone(), ""),
            (
                &other,
                login(&topics(FILES, "c")),
                login(&other),
                "topics of mirror hq",
            ),
            (
                &moved,
                login(FILES),
                moved.clone(),
                "address and login of mirror hq",
            ),
            (
                &none,
                login(FILES),
                none.clone(),
                "address and login of mirror hq",
            ),
            (
                &other,
                rules.to_owned(),
                format!("{rules}{other}"),
                "the removal of mirror hq",
            ),
        ] {
            let mut catalog = Catalog::new();
            commit(&mut catalog, &Step::Apply(applied.clone()), FILES);
            // Node 2 has joined later, and has no base of its own.
            for node in [1, 2] {
                let expected = (parse(&expected).to_stored(), ignored.to_owned());
                assert_eq!(in_force(&catalog, node, &files), expected, "{files}");
            }
        }
    }

    #[test]
    fn a_rollback_keeps_a_later_login_and_old_bases_are_deleted() {
        let (mut catalog, renewed) = (Catalog::new(), FILES.replace("old", "new"));
        commit(&mut catalog, &Step::Apply(FILES.to_owned()), FILES);
        commit(&mut catalog, &Step::Apply(String::new()), &renewed);
        commit(&mut catalog, &Step::Undo, &renewed);
        for node in [1, 2] {
            assert!(in_force(&catalog, node, &renewed).0.contains("new"));
            assert_eq!(base_entries(catalog.view(), node, &parse(&renewed)), []);
        }
        for _ in 0..20 {
            commit(&mut catalog, &Step::Apply(String::new()), FILES);
        }
        assert_eq!(catalog.view().entries(SPACE).count(), 8);
    }
}
