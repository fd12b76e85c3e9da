//! From files, environment and flags to one checked configuration.
//!
//! What it is        later sources win: defaults, the file, `conf.d` files beside it in the order
//!                   of their names, environment, flags.
//! What it is not    complaints about variables that are not known: `environment`.
//! Invariants        1. an unknown key or flag is an error.
//!                   2. an error names the key and where it stands.

#[cfg(test)]
mod tests;
mod values;

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use daemon_runtime::data_directory::keeps_local_ports;
use kafka_lite::order::StableSort;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use self::values::Values;
use super::bundle::overlay;
use super::keys::{self, Key, find};
use super::listener::ListenerConfig;
use super::site::TEXT_BYTES_MAX;
use super::tables::Table as _;
use super::toml_text::valid_toml;
use super::{Config, ConfigError, Position, place, test_timeouts, text_file};

/// The file that is read when it exists and none is named.
pub const DEFAULT_FILE: &str = "/etc/sluice/sluice.toml";

/// Largest configuration file in bytes; a larger one is refused.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// One key with its origin. No value is a secret: those are named by their file, or hidden.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The key; in a table it includes the table's name, as in `mirror[hq].bootstrap`.
    pub key: String,
    /// The value as it was written.
    pub value: String,
    /// `default`, or the file and line, the variable or the flag.
    pub origin: String,
    /// What a running broker made of the value, where that differs: of `auto`, for example.
    pub effective: Option<String>,
}

impl From<&Setting> for admin_api::process::Setting {
    fn from(setting: &Setting) -> Self {
        Self {
            key: setting.key.clone(),
            value: setting.shown_value(),
            origin: setting.origin.clone(),
            effective: setting.effective.clone(),
        }
    }
}

impl Setting {
    /// The value, unless it may be a secret that was typed in place of its file's path.
    pub fn shown_value(&self) -> String {
        let endings = [
            "password.file",
            "secret.file",
            "token.file",
            "credentials.file",
            "key.location",
        ];
        let is_given = self.origin != "default" && !matches!(&*self.value, "none" | "off");
        if is_given
            && endings.iter().any(|one| self.key.ends_with(one))
            && let Ok(file) = crate::value::path(&self.value)
            && !file.exists()
        {
            return crate::security::secret_path(&file);
        }
        self.value.clone()
    }

    pub(crate) fn new(key: impl std::fmt::Display, value: &str, origin: &str) -> Self {
        let key = key.to_string();
        let value = match crate::value::is_address_key(&key) {
            true => crate::value::without_secrets(value),
            false => value.to_owned(),
        };
        Self {
            key,
            value,
            origin: origin.to_owned(),
            effective: None,
        }
    }
}

/// What the command line says.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// `--config`; then no default file is read.
    pub file: Option<PathBuf>,
    /// Key names and values.
    pub values: Vec<(&'static str, String)>,
}

/// Loads the configuration of a broker.
///
/// # Errors
/// One line that names the key and the file, variable or flag.
pub fn load(
    flags: &Flags,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    load_with_settings(flags, environment).map(|(config, _)| config)
}

/// As [`load`], and lists every value with its origin.
///
/// # Errors
/// As [`load`].
pub fn load_with_settings(
    flags: &Flags,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(Config, Vec<Setting>), ConfigError> {
    let files = files(flags.file.as_deref())?.into_iter();
    let contents = files.map(|file| (read_bytes(&file), file));
    load_contents(flags, contents, environment.collect())
}

/// As [`load_with_settings`], with the contents of the files or the errors of reading them.
pub(crate) fn load_contents(
    flags: &Flags,
    contents: impl Iterator<Item = (Result<Vec<u8>, ConfigError>, PathBuf)>,
    variables: Vec<(String, String)>,
) -> Result<(Config, Vec<Setting>), ConfigError> {
    let files = contents.map(|(bytes, file)| Ok((file, bytes?)));
    let mut files = files.collect::<Result<Vec<_>, ConfigError>>()?;
    // The files say where the data directory is, which has their renewed texts.
    let installed = parse_contents(flags, &files, &variables)?;
    overlay::restore(&installed.0);
    if !overlay::is_active() {
        return Ok(installed);
    }
    for (file, bytes) in &mut files {
        if let Some(renewed) = text_file::renewed(file) {
            *bytes = crate::former_keys::contents_with_current_names(&renewed);
        }
    }
    parse_contents(flags, &files, &variables)
}

/// As [`load_contents`], without any renewal.
pub(crate) fn parse_contents(
    flags: &Flags,
    files: &[(PathBuf, Vec<u8>)],
    variables: &[(String, String)],
) -> Result<(Config, Vec<Setting>), ConfigError> {
    let mut values = Values::default();
    for (file, bytes) in files {
        values.add_text(file, &text_of(file, bytes)?)?;
    }
    let test_timeout_divisor = test_timeouts::divisor(variables)?;
    values.add_environment(variables.iter().cloned());
    for (name, value) in &flags.values {
        if let Some(key) = find(name) {
            values.add(key, value.clone(), place::flag(key.flag()));
        }
    }
    values.expand_mirror_to()?;
    let setting = |key: &Key| match values.by_key.get(key.name) {
        Some((value, place)) => Setting::new(key.name, value, place),
        None => Setting::new(key.name, key.default, "default"),
    };
    let mut settings: Vec<Setting> = keys::all().map(setting).collect();
    settings.append(&mut values.table_settings);
    let config = Config {
        test_timeout_divisor,
        ..values.into_config(|directory| keeps_local_ports(directory).unwrap_or(false))?
    };
    for setting in &mut settings {
        if config.local_ports.closed.contains(&setting.key.as_str()) {
            setting.effective = Some("off".to_owned());
        }
    }
    Ok((config, settings))
}

/// Loads one file alone, over the defaults and for an empty data directory, to check it.
///
/// # Errors
/// As [`load`].
pub fn check_file(file: &Path) -> Result<Config, ConfigError> {
    let mut values = Values::default();
    values.add_file(file)?;
    values.expand_mirror_to()?;
    values.into_config(|_| false)
}

/// Loads these files with these contents, in this order and for an empty data directory, to check
/// them before they are written.
///
/// # Errors
/// As [`load`].
pub fn check_contents(files: &[(PathBuf, Vec<u8>)]) -> Result<Config, ConfigError> {
    let mut values = Values::default();
    for (file, bytes) in files {
        values.add_text(file, &text_of(file, bytes)?)?;
    }
    values.expand_mirror_to()?;
    values.into_config(|_| false)
}

/// The keys of the files `some` that have another value with `all` files, each with the place of
/// that value. Files with an error give none.
pub fn overridden_keys(
    some: &[(PathBuf, Vec<u8>)],
    all: &[(PathBuf, Vec<u8>)],
) -> Vec<(&'static str, String)> {
    let read = |files: &[(PathBuf, Vec<u8>)]| {
        let mut values = Values::default();
        for (file, bytes) in files {
            values.add_text(file, &text_of(file, bytes).ok()?).ok()?;
        }
        Some(values.by_key)
    };
    let [wanted, in_force] = [some, all].map(|files| read(files).unwrap_or_default());
    let overridden = in_force
        .into_iter()
        .filter_map(|(key, (value, place))| (wanted.get(key)?.0 != value).then_some((key, place)));
    overridden.collect()
}

/// A line for each value of these files that a later file or a variable replaces with another.
///
/// # Errors
/// As [`load`].
pub fn overridden_values(
    files: &[PathBuf],
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Vec<String>, ConfigError> {
    let mut values = Values::default();
    for file in files {
        values.add_file(file)?;
    }
    values.add_environment(environment);
    Ok(values.overridden_values())
}

/// Reads a file of site settings as valid TOML.
///
/// # Errors
/// One line that names the file, and the line if there is one.
pub fn read_site(name: &str, source: impl io::Read) -> Result<String, String> {
    let bytes = text_file::read_bytes(source, TEXT_BYTES_MAX as u64);
    let bytes = bytes.map_err(|reason| format!("{name}: {reason}"))?;
    text_of(Path::new(name), &bytes).map_err(String::from)
}

/// Parses a file that holds only site settings. The other fields of the result are empty; see
/// [`Config::resolve_site`].
///
/// # Errors
/// One line that names the key, the file and the line.
pub fn parse_site(name: &str, bytes: &[u8]) -> Result<Config, String> {
    let (text, mut found) = (read_site(name, bytes)?, Vec::new());
    if let Ok(table) = DeTable::parse(&text) {
        flatten("", table.get_ref(), &mut found);
    }
    let of_node = found.iter().filter(|(key, ..)| {
        key == ListenerConfig::TABLE || find(key).is_some_and(|key| !key.is_of_site())
    });
    if let Some((key, _, span)) = of_node.min_by_key(|(_, _, span)| span.start) {
        let place = place::file_line(name, line_of(&text, span));
        return Err(format!(
            "{key} in {place}: not a site setting; set it in each node's configuration"
        ));
    }
    let (mut values, mut config) = (Values::default(), Config::default());
    let added = values.add_text(Path::new(name), &text);
    let rules = keys::of_site();
    added.and_then(|()| values.apply_keys(rules, &mut config))?;
    Ok(Config {
        mirrors: values.mirrors,
        mqtt_bridges: values.bridges,
        transforms: values.transforms,
        ..config
    })
}

/// The files to read, in order.
pub(crate) fn files(named: Option<&Path>) -> Result<Vec<PathBuf>, ConfigError> {
    match named {
        Some(file) => Ok(vec![file.to_owned()]),
        None => default_files(Path::new(DEFAULT_FILE)),
    }
}

/// `main` if it is there, then those of `conf.d` beside it. What is there and cannot be looked at
/// is an error: the broker would run with other values than the operator wrote.
///
/// # Errors
/// One line that names the file or the directory.
pub fn default_files(main: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    let mut files = Vec::new();
    if is_there(main)? {
        files.push(main.to_owned());
    }
    let directory = main.with_file_name("conf.d");
    if !is_there(&directory)? {
        return Ok(files);
    }
    let cannot = |error: io::Error| Position::unreadable(&directory).error(error);
    let mut parts = Vec::new();
    for entry in fs::read_dir(&directory).map_err(cannot)? {
        let path = entry.map_err(cannot)?.path();
        // The attributes that macOS copies along with a file, and the lock of Emacs.
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        let is_companion = name.starts_with(b"._") || name.starts_with(b".#");
        if !is_companion && path.extension().is_some_and(|one| one == "toml") {
            parts.push(path);
        }
    }
    parts.stable_sort();
    files.append(&mut parts);
    Ok(files)
}

fn is_there(path: &Path) -> Result<bool, ConfigError> {
    let there = path.try_exists();
    there.map_err(|error| Position::unreadable(path).error(error))
}

/// The text of a file as valid TOML.
pub(super) fn read(file: &Path) -> Result<String, ConfigError> {
    text_of(file, &read_bytes(file)?)
}

pub(crate) fn read_bytes(file: &Path) -> Result<Vec<u8>, ConfigError> {
    let bytes = text_file::open(file).and_then(|file| text_file::read_bytes(file, FILE_BYTES_MAX));
    bytes.map_err(|reason| Position::unreadable(file).error(reason))
}

fn text_of(file: &Path, bytes: &[u8]) -> Result<String, ConfigError> {
    let name = file.display();
    valid_toml(bytes)
        .map_err(|(line, cause)| Position::text(place::file_line(name, line)).error(cause))
}

/// Full name, values (`None` for what is neither a value nor an array of values), and position.
pub(super) type Found = (String, Option<Vec<String>>, Range<usize>);

/// All values of a table with their full names.
pub(super) fn flatten(prefix: &str, table: &DeTable<'_>, found: &mut Vec<Found>) {
    for (key, value) in table {
        let name = if prefix.is_empty() {
            key.get_ref().to_string()
        } else {
            format!("{prefix}.{}", key.get_ref())
        };
        if let DeValue::Table(inner) = value.get_ref() {
            flatten(&name, inner, found);
        } else if let DeValue::Array(items) = value.get_ref() {
            found.push((name, items.iter().map(single_value).collect(), key.span()));
        } else {
            found.push((name, single_value(value).map(|one| vec![one]), key.span()));
        }
    }
}

pub(super) fn single_value(value: &Spanned<DeValue<'_>>) -> Option<String> {
    match value.get_ref() {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => {
            let value = i128::from_str_radix(number.as_str(), number.radix());
            Some(value.map_or_else(|_| number.to_string(), |value| value.to_string()))
        }
        DeValue::Float(number) => Some(number.to_string()),
        DeValue::Boolean(truth) => Some(truth.to_string()),
        DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    }
}

pub(super) fn line_of(text: &str, span: &Range<usize>) -> usize {
    let before = text.as_bytes().get(..span.start).unwrap_or_default();
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}
