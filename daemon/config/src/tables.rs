//! Tables of which a configuration file may hold several: `[[mirror]]`, `[[mqtt.bridge]]`.
//!
//! What it is        from TOML to one value per table; an array of single values is one key with
//!                   several.
//! What it is not    the keys of a table and their checks: those stand with the table.
//! Invariants        1. an error names the key, the file and the line.

use std::ops::Range;

use kafka_lite::order::StableSort;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::hint::{self, Hint};
use super::key_types::{Change, KeyOf};
use super::load::{Setting, flatten, line_of};
use super::{ConfigError, Position, place};

/// A kind of table.
pub(super) trait Table: Default + 'static {
    /// Its full name.
    const TABLE: &'static str;
    /// One of them, in a sentence.
    const NOUN: &'static str;
    /// Its keys, in groups.
    const KEYS: &'static [&'static [KeyOf<Self>]];
    /// Names that other programs use, each with our key for the same purpose and unit.
    const FOREIGN_KEYS: &'static [(&'static str, &'static str)];
    /// How a running broker gets a change.
    const CHANGE: Change;
    /// How many there may be.
    const COUNT_MAX: usize;

    /// Takes one key with its values (one, or those of an array). The error says what is expected;
    /// `None` for an unknown key.
    fn apply(&mut self, key: &str, values: &[String]) -> Result<(), Option<String>> {
        if let Some(result) = Self::keys().find_map(|one| one.take(self, key, values)) {
            return result.map_err(Some);
        }
        let is_secret = key.ends_with("password") || key.ends_with("secret");
        let file =
            Self::keys().find(|one| is_secret && one.name.strip_suffix(".file") == Some(key));
        Err(file.map(|file| format!("put the password in a file and set {}", file.name)))
    }

    /// All its keys.
    fn keys() -> impl Iterator<Item = &'static KeyOf<Self>> {
        Self::KEYS.iter().copied().flatten()
    }

    /// What is missing, once all keys are taken: the key and what is expected of it.
    fn check(&self) -> Result<(), String>;

    /// By which it differs from the others.
    fn name(&self) -> &str;

    /// The key that an unknown one may stand for.
    fn suggest(name: &str, value: Option<&str>) -> Option<Hint> {
        let names = Self::keys()
            .filter(|key| !key.is_family())
            .map(|key| key.name);
        hint::suggest(name, value, names, Self::FOREIGN_KEYS)
    }

    /// Whether the value of a key, such as `mirror[hq].site`, must not be shown.
    fn is_secret(_key: &str) -> bool {
        false
    }
}

/// Where a text with tables comes from.
pub(super) enum Origin<'a> {
    /// The file of this name.
    File(&'a str),
    /// The key at this place, which stands for the text.
    Key(&'a str),
}

/// A text with its origin.
pub(super) struct Source<'a> {
    pub(super) origin: Origin<'a>,
    pub(super) text: &'a str,
}

impl Source<'_> {
    /// Adds the tables of one kind.
    pub(super) fn add_tables<T: Table>(
        &self,
        root: &DeTable<'_>,
        all: &mut Vec<T>,
        settings: &mut Vec<Setting>,
    ) -> Result<(), ConfigError> {
        let Some(found) = find(root, T::TABLE) else {
            return Ok(());
        };
        let name = T::TABLE;
        let refused = || {
            let place = self.place(&found.span());
            let advice = format!("write [[{name}]], with double brackets");
            Position::key(name).at(&place).error(advice)
        };
        let DeValue::Array(tables) = found.get_ref() else {
            return Err(refused());
        };
        for table in tables.iter() {
            let DeValue::Table(keys) = table.get_ref() else {
                return Err(refused());
            };
            let one: T = self.read(keys, &table.span())?;
            let place = self.place(&table.span());
            if all.iter().any(|other| other.name() == one.name()) {
                let position = Position::key(format!("{name}.name")).at(&place);
                return Err(position.error(format!("duplicate name {}", one.name())));
            }
            if all.len() >= T::COUNT_MAX {
                let reason = format!("at most {} are allowed", T::COUNT_MAX);
                return Err(Position::key(name).at(&place).error(reason));
            }
            let mut found = Vec::new();
            flatten(&format!("{name}[{}]", one.name()), keys, &mut found);
            found.stable_sort_by_key(|(_, _, span)| span.start);
            settings.extend(found.into_iter().map(|(key, values, span)| {
                let value = match T::is_secret(&key) {
                    true => "(hidden)".to_owned(),
                    false => values.unwrap_or_default().join(", "),
                };
                Setting::new(key, &value, &self.place(&span))
            }));
            all.push(one);
        }
        Ok(())
    }

    fn read<T: Table>(&self, keys: &DeTable<'_>, span: &Range<usize>) -> Result<T, ConfigError> {
        let mut one = T::default();
        let mut found = Vec::new();
        flatten("", keys, &mut found);
        for (key, values, span) in found {
            let place = self.place(&span);
            let applied = match &values {
                Some(values) => one.apply(&key, values),
                None => Err(Some(
                    "expected a quoted value or an array of them".to_owned(),
                )),
            };
            let first = values.as_deref().and_then(<[String]>::first);
            applied.map_err(|reason| match reason {
                Some(reason) => Position::key(format!("{}.{key}", T::TABLE))
                    .at(&place)
                    .error(reason),
                None => unknown::<T>(&key, first.map(String::as_str), &place),
            })?;
        }
        one.check().map_err(|reason| {
            let place = self.place(span);
            Position::key(T::TABLE)
                .at(&place)
                .error_with_message(format!("{reason} in {place}"))
        })?;
        Ok(one)
    }

    pub(super) fn place(&self, span: &Range<usize>) -> String {
        match self.origin {
            Origin::File(name) => place::file_line(name, line_of(self.text, span)),
            Origin::Key(place) => place.to_owned(),
        }
    }
}

/// The value with this full name.
pub(super) fn find<'a, 'de>(
    root: &'a DeTable<'de>,
    name: &str,
) -> Option<&'a Spanned<DeValue<'de>>> {
    let mut parts = name.split('.');
    let mut found = root.get(parts.next()?)?;
    for part in parts {
        let DeValue::Table(inner) = found.get_ref() else {
            return None;
        };
        found = inner.get(part)?;
    }
    Some(found)
}

fn unknown<T: Table>(name: &str, value: Option<&str>, place: &str) -> ConfigError {
    let table = T::TABLE;
    // `mirror.topics` inside `[[mirror]]` repeats the table's name.
    let advice = name
        .strip_prefix(table)
        .and_then(|rest| rest.strip_prefix('.'));
    let advice = advice.map(|short| format!("inside [[{table}]] write `{short}`"));
    let advice = advice
        .or_else(|| {
            let current = crate::former_keys::current_name(name);
            current.map(|current| format!("in a mirror, its name is now `{current}`"))
        })
        .or_else(|| hint::for_misplaced_key(name))
        .or_else(|| {
            T::suggest(name, value).map(|hint| hint.ask(&format!("`{table}.{}`", hint.key)))
        });
    let advice =
        advice.unwrap_or_else(|| format!("`sluice start --help` lists all keys of a {}", T::NOUN));
    Position::unknown_key(format!("{table}.{name}"))
        .at(place)
        .error(advice)
}
