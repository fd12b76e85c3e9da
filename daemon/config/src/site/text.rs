//! The site settings as they were written: keys, values and their places.

use health::text::printable;
use kafka_lite::order::StableSort;
use toml::de::{DeTable, DeValue};

use super::hidden::Reference;
use crate::error::noun_of;
use crate::keys::{self, Change};
use crate::load::{Setting, single_value};
use crate::tables::{Source, find};
use crate::value::{HIDDEN, is_address_key, without_secrets};
use crate::{ConfigError, Position};

pub(crate) const MIRROR: &str = "mirror";
pub(crate) const BRIDGE: &str = "mqtt.bridge";
pub(crate) const TRANSFORM: &str = "transform";
const TABLES: [&str; 3] = [MIRROR, BRIDGE, TRANSFORM];
const MQTT_HEADER: &str = "\n[mqtt]\n";

/// The site settings as they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteText {
    /// Those of [`keys::of_site`] that are set, with one value for each line.
    pub(super) rules: Vec<Entry>,
    pub(super) sections: Vec<Section>,
}

/// One table, such as a `[[mirror]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Section {
    pub(super) table: &'static str,
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) values: Vec<String>,
    is_array: bool,
    pub(super) place: String,
    /// For a value that is hidden, or is about to be.
    pub(super) reference: Option<Reference>,
}

/// Whether the key of a [`Setting`] belongs to the site settings.
pub fn is_site_key(key: &str) -> bool {
    keys::change_of(key) == Some(Change::Site)
}

impl SiteText {
    /// Whether any table has this key.
    pub fn has_table_key(&self, key: &str) -> bool {
        self.sections.iter().any(|table| table.entry(key).is_some())
    }

    /// Adds the tables of a file, which have been checked.
    pub(crate) fn add_tables(&mut self, source: &Source<'_>, root: &DeTable<'_>) {
        for table in TABLES {
            let Some(DeValue::Array(all)) = find(root, table).map(toml::Spanned::get_ref) else {
                continue;
            };
            for keys in all.iter().filter_map(|one| one.get_ref().as_table()) {
                let mut found = Vec::new();
                collect(source, "", keys, &mut found);
                // A key that is written twice, with and without quotes, has its last value.
                found.reverse();
                found.stable_sort_by(|(_, one), (_, other)| one.key.cmp(&other.key));
                found.dedup_by(|(_, one), (_, other)| one.key == other.key);
                found.stable_sort_by_key(|(position, _)| *position);
                let entries = found.into_iter().map(|(_, entry)| entry).collect();
                self.sections.push(Section { table, entries });
            }
        }
        self.sections.stable_sort_by_key(|one| one.table);
    }

    pub(crate) fn add_rules(&mut self, key: &str, value: &str, place: &str) {
        self.rules.push(Entry {
            key: key.to_owned(),
            values: value.split('\n').map(str::to_owned).collect(),
            is_array: keys::find(key).is_some_and(|key| key.is_list()),
            place: place.to_owned(),
            reference: None,
        });
    }

    pub(super) fn set_origin(&mut self, origin: &str) {
        let of_tables = self.sections.iter_mut().flat_map(|one| &mut one.entries);
        for entry in of_tables.chain(&mut self.rules) {
            origin.clone_into(&mut entry.place);
        }
    }

    /// Sets `sha256` of a transform, right after its `file`.
    pub fn set_module_hash(&mut self, transform: &str, hash: &str) {
        let sections = self.sections.iter_mut();
        for section in
            sections.filter(|table| table.table == TRANSFORM && table.name() == transform)
        {
            let entries = &mut section.entries;
            entries.retain(|entry| entry.key != "sha256");
            let position = entries.iter().position(|entry| entry.key == "file");
            let entry = Entry {
                key: "sha256".to_owned(),
                values: vec![hash.to_owned()],
                is_array: false,
                place: String::new(),
                reference: None,
            };
            entries.insert(position.map_or(0, |position| position + 1), entry);
        }
    }

    /// Adds a key that the table of a mirror lacks.
    pub(super) fn add_mirror_key(&mut self, mirror: &str, key: &str, value: &str) {
        let sections = self.sections.iter_mut();
        for section in sections.filter(|table| table.table == MIRROR && table.name() == mirror) {
            section.entries.push(Entry {
                key: key.to_owned(),
                values: vec![value.to_owned()],
                is_array: false,
                place: String::new(),
                reference: None,
            });
        }
    }

    /// Whether an export would shorten an address.
    pub fn has_secret_address(&self) -> bool {
        let mut entries = self.sections.iter().flat_map(|section| &section.entries);
        entries.any(|entry| !entry.is_variable() && entry.without_secrets() != *entry)
    }

    pub(super) fn section(&self, table: &str, name: &str) -> Option<&Section> {
        let mut all = self.sections.iter();
        all.find(|one| one.table == table && one.name() == name)
    }

    /// As TOML, for the catalog.
    pub fn to_stored(&self) -> String {
        self.render(|_, entry| entry.value_text())
    }

    /// A CRC-32C of the export, which is 0 without any setting.
    pub fn checksum(&self) -> [u8; 4] {
        crc32c::crc32c(self.to_exported().as_bytes()).to_be_bytes()
    }

    /// As TOML, without the values of modules' variables and the secrets in addresses.
    pub fn to_exported(&self) -> String {
        self.render(Section::shown)
    }

    /// The export as a file to edit: it has the table `[mqtt]` even if that is empty.
    pub fn to_editable(&self) -> String {
        let header = if self.rules.is_empty() {
            MQTT_HEADER
        } else {
            ""
        };
        format!("{header}{}", self.to_exported())
    }

    fn render(&self, value: impl Fn(&Section, &Entry) -> String) -> String {
        let mut lines = Vec::new();
        if !self.rules.is_empty() {
            lines.push(MQTT_HEADER.to_owned());
        }
        for entry in self.rules.iter().filter(|one| one.rules().next().is_some()) {
            let key = entry.key.trim_start_matches("mqtt.");
            if !entry.is_array {
                lines.push(format!("{key} = {}\n", entry.value_text()));
                continue;
            }
            lines.push(format!("{key} = [\n"));
            let rules = entry.rules();
            lines.extend(rules.map(|rule| format!("  {},\n", quoted(rule))));
            lines.push("]\n".to_owned());
        }
        for section in &self.sections {
            lines.push(format!("\n[[{}]]\n", section.table));
            lines.extend(section.entries.iter().map(|entry| {
                let key = section.key_text(&entry.key);
                match entry.reference {
                    Some(comment) => format!("{key} = {} {comment}\n", value(section, entry)),
                    None => format!("{key} = {}\n", value(section, entry)),
                }
            }));
        }
        lines.concat()
    }

    /// The rows of `sluice config show`.
    pub fn settings(&self) -> Vec<Setting> {
        let keys = keys::of_site();
        let mut rows =
            Vec::from_iter(keys.map(
                |key| match self.rules.iter().find(|one| one.key == key.name) {
                    Some(entry) => Setting::new(key.name, &entry.values.join("\n"), &entry.place),
                    None => Setting::new(key.name, key.default, "default"),
                },
            ));
        for section in &self.sections {
            rows.extend(section.entries.iter().map(|entry| {
                let key = format!("{}[{}].{}", section.table, section.name(), entry.key);
                match entry.is_variable() {
                    true => Setting::new(key, HIDDEN, &entry.place),
                    false => Setting::new(key, &entry.values.join(", "), &entry.place),
                }
            }));
        }
        rows
    }

    /// Adds a file and line to an error about a table.
    pub fn locate(&self, error: ConfigError) -> ConfigError {
        let place = self.place_of(error.position());
        error.followed_by(place)
    }

    /// Where the key of a table is written, or else the table's name.
    pub(crate) fn place_of(&self, position: &Position) -> Option<&str> {
        let (table, name, key) = position.as_table()?;
        let section = self.section(table, name)?;
        let entry = key.and_then(|key| section.entry(key));
        Some(&entry.or_else(|| section.entry("name"))?.place)
    }
}

impl Section {
    pub(super) fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.iter().find(|one| one.key == key)
    }

    pub(super) fn values(&self, key: &str) -> &[String] {
        self.entry(key).map_or(&[], |entry| &entry.values)
    }

    pub(super) fn name(&self) -> &str {
        let name = self.values("name").first();
        name.map_or("", |name| crate::value::clean(name))
    }

    pub(super) fn noun(&self) -> &'static str {
        noun_of(self.table)
    }

    /// A value as TOML, unless it may be a secret. Built-in transforms take none.
    pub(super) fn shown(&self, entry: &Entry) -> String {
        match entry.is_variable() && self.entry("builtin").is_none() {
            true => quoted(HIDDEN),
            false => entry.without_secrets().value_text(),
        }
    }

    /// Whether an export shows less than the value.
    pub(super) fn hides(&self, entry: &Entry) -> bool {
        self.shown(entry) != entry.value_text()
    }

    /// TOML allows `forward.prefix` beside `forward` only in quotes.
    fn key_text(&self, key: &str) -> String {
        let is_bare = key.split('.').all(|part| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
            !part.is_empty() && part.bytes().all(is_plain)
        });
        let mut rests = (self.entries.iter()).filter_map(|other| key.strip_prefix(&other.key));
        match is_bare && !rests.any(|rest| rest.starts_with('.')) {
            true => key.to_owned(),
            false => quoted(key),
        }
    }
}

impl Entry {
    pub(super) fn rules(&self) -> impl Iterator<Item = &str> {
        let lines = self.values.iter().map(|line| line.trim());
        lines.filter(|line| !line.is_empty())
    }

    pub(super) fn is_variable(&self) -> bool {
        self.key.starts_with("var.")
    }

    pub(super) fn without_secrets(&self) -> Self {
        let mut entry = self.clone();
        for value in entry
            .values
            .iter_mut()
            .filter(|_| is_address_key(&self.key))
        {
            *value = without_secrets(value);
        }
        entry
    }

    fn value_text(&self) -> String {
        let is_bare = |text: &str| {
            let number = text.parse::<i64>();
            matches!(text, "true" | "false") || number.is_ok_and(|one| one.to_string() == text)
        };
        match (self.values.as_slice(), self.is_array) {
            ([value], false) if is_bare(value) => value.clone(),
            ([value], false) => quoted(value),
            (values, _) => {
                let values = Vec::from_iter(values.iter().map(|value| quoted(value)));
                format!("[{}]", values.join(", "))
            }
        }
    }
}

/// A basic string of TOML. It is always one line, so it also serves as a key.
pub(crate) fn quoted(text: &str) -> String {
    let is_visible = |one: char| !one.is_control() && printable(&one.to_string()).starts_with(one);
    let escape = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        _ if is_visible(character) => character.to_string(),
        _ => format!("\\U{:08X}", u32::from(character)),
    };
    format!("\"{}\"", String::from_iter(text.chars().map(escape)))
}

/// Adds the keys of a table, each with its position in the file.
fn collect(source: &Source<'_>, prefix: &str, table: &DeTable<'_>, all: &mut Vec<(usize, Entry)>) {
    for (name, value) in table {
        let key = format!("{prefix}{}", name.get_ref());
        if let DeValue::Table(inner) = value.get_ref() {
            collect(source, &format!("{key}."), inner, all);
            continue;
        }
        let items = value.get_ref().as_array();
        let mut entry = Entry {
            key,
            values: match items {
                Some(items) => items.iter().filter_map(single_value).collect(),
                None => Vec::from_iter(single_value(value)),
            },
            is_array: items.is_some(),
            place: source.place(&name.span()),
            reference: None,
        };
        if entry.is_hidden() {
            let rest = source.text.get(value.span().end..).unwrap_or_default();
            entry.reference = rest.lines().next().and_then(Reference::parse);
        }
        all.push((name.span().start, entry));
    }
}
