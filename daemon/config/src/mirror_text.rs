//! Changes single keys of a `[[mirror]]` table in its text. Comments and all other keys stay.

use std::ops::Range;

use toml::de::{DeTable, DeValue};

use crate::site::edits::is_login_key;
use crate::toml_text::valid_toml;

/// A file, and one of its mirrors.
pub struct MirrorText {
    text: String,
    index: usize,
}

/// Where a key and its value are.
struct Entry {
    key: Range<usize>,
    value: Range<usize>,
    string: Option<String>,
}

impl MirrorText {
    /// Selects the mirror of this name, or else the only one.
    ///
    /// # Errors
    /// The text is not TOML, or has no such mirror.
    pub fn new(text: &str, name: &str) -> Result<Self, String> {
        let text = valid_toml(text.as_bytes())
            .map_err(|(line, reason)| format!("line {line}: {reason}"))?;
        let mut this = Self { text, index: 0 };
        while let Some(found) = this.get("name") {
            if found == name {
                return Ok(this);
            }
            this.index += 1;
        }
        match std::mem::take(&mut this.index) {
            1 => Ok(this),
            count => Err(format!("it has {count} named mirrors, and none is {name}")),
        }
    }

    /// The value of a key, if it is a string.
    pub fn get(&self, key: &str) -> Option<String> {
        self.entry(key)?.string
    }

    /// Sets a key to a value in TOML's syntax.
    pub fn set(&mut self, key: &str, value: &str) {
        if let Some(entry) = self.entry(key) {
            return self.text.replace_range(entry.value, value);
        }
        if !self.text.ends_with('\n') {
            self.text.push('\n');
        }
        let (end, before) = (self.text.len(), self.text.clone());
        let after_name = self.entry("name").map_or(end, |name| self.lines(&name).end);
        // The end may belong to another table, and `[mirror.sasl]` forbids a bare `sasl.username`.
        for (offset, quote) in [(end, ""), (after_name, ""), (after_name, "\"")] {
            self.text.clone_from(&before);
            self.text
                .insert_str(offset, &format!("{quote}{key}{quote} = {value}\n"));
            if self.entry(key).is_some() {
                return;
            }
        }
    }

    /// Removes a key that begins its line.
    pub fn remove(&mut self, key: &str) {
        let Some(entry) = self.entry(key) else {
            return;
        };
        let lines = self.lines(&entry);
        let before = self.text.get(lines.start..entry.key.start);
        if before.is_some_and(|text| !text.contains('=')) {
            self.text.replace_range(lines, "");
        }
    }

    /// Selects only the mirror of this name.
    pub(crate) fn named(text: &str, name: &str) -> Option<Self> {
        let found = Self::new(text, name).ok()?;
        (found.get("name")? == name).then_some(found)
    }

    /// Takes the address, proxy, TLS and login of another mirror.
    pub(crate) fn take_login(&mut self, source: &Self) {
        for key in self.login_keys().into_iter().chain(source.login_keys()) {
            let entry = source.entry(&key);
            match entry.and_then(|entry| source.text.get(entry.value)) {
                Some(value) => self.set(&key, value),
                None => self.remove(&key),
            }
        }
    }

    fn login_keys(&self) -> Vec<String> {
        let keys = self.with_table(|table| Some(dotted_keys(table)));
        let mut keys = keys.unwrap_or_default();
        keys.retain(|key| is_login_key(key));
        keys
    }

    /// The whole file.
    pub fn into_text(self) -> String {
        self.text
    }

    fn lines(&self, entry: &Entry) -> Range<usize> {
        let starts = self.text.match_indices('\n').map(|(offset, _)| offset + 1);
        let start = starts.clone().rfind(|offset| *offset <= entry.key.start);
        let end = starts.filter(|offset| *offset > entry.value.end).min();
        start.unwrap_or(0)..end.unwrap_or(self.text.len())
    }

    fn entry(&self, key: &str) -> Option<Entry> {
        self.with_table(|table| find(table, key))
    }

    fn with_table<T>(&self, read: impl FnOnce(&DeValue<'_>) -> Option<T>) -> Option<T> {
        let root = DeTable::parse(&self.text).ok()?;
        let mirrors = root.get_ref().get("mirror")?.get_ref().as_array()?;
        read(mirrors.get(self.index)?.get_ref())
    }
}

/// The value of a key outside the mirrors, in TOML's syntax.
pub(crate) fn written_value(text: &str, key: &str) -> Option<String> {
    let text = valid_toml(text.as_bytes()).ok()?;
    let root = DeValue::Table(DeTable::parse(&text).ok()?.into_inner());
    text.get(find(&root, key)?.value).map(str::to_owned)
}

/// The full names of all values in a table.
fn dotted_keys(table: &DeValue<'_>) -> Vec<String> {
    let mut keys = Vec::new();
    for (key, value) in table.as_table().into_iter().flatten() {
        let name = key.get_ref();
        if value.get_ref().as_table().is_none() {
            keys.push(name.to_string());
        }
        for inner in dotted_keys(value.get_ref()) {
            keys.push(format!("{name}.{inner}"));
        }
    }
    keys
}

/// Finds a dotted key, however its parts are split between tables and quoted keys.
fn find(table: &DeValue<'_>, wanted: &str) -> Option<Entry> {
    table.as_table()?.iter().find_map(|(key, value)| {
        match wanted.strip_prefix(&**key.get_ref())? {
            "" => Some(Entry {
                key: key.span(),
                value: value.span(),
                string: value.get_ref().as_str().map(str::to_owned),
            }),
            rest => find(value.get_ref(), rest.strip_prefix('.')?),
        }
    })
}
