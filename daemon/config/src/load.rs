//! From files, environment and flags to one checked configuration.
//!
//! What it is        later sources win: defaults, the file, `conf.d` files beside it in the order
//!                   of their names, environment, flags.
//! What it is not    complaints about variables that are not known: `environment`.
//! Invariants        1. an unknown key or flag is an error.
//!                   2. an error names the key and where it stands.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use kafka_lite::order::StableSort;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::bundle::overlay;
use super::check::check_together;
use super::downlink::settle_directions;
use super::environment::key_of;
use super::keys::{self, Key, find};
use super::listener::{ListenerConfig, check_listeners};
use super::mirror::MirrorConfig;
use super::mqtt_bridge::{BridgeConfig, check_bridges};
use super::new_mirror::{self, Centre, LISTEN_BESIDE_CENTRE};
use super::site::{SiteText, TEXT_BYTES_MAX};
use super::tables::{self, Origin, Source, Table as _};
use super::toml_text::valid_toml;
use super::transform::{TransformConfig, check_declared};
use super::{Config, ConfigError, cluster, hint, test_timeouts, text_file};

/// The file that is read when it exists and none is named.
pub const DEFAULT_FILE: &str = "/etc/sluice/sluice.toml";

/// Largest configuration file in bytes; a larger one is refused.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Values as text, each with the place where it stands.
#[derive(Debug, Default)]
struct Values {
    by_key: BTreeMap<&'static str, (String, String)>,
    files: Vec<PathBuf>,
    mirrors: Vec<MirrorConfig>,
    bridges: Vec<BridgeConfig>,
    listeners: Vec<ListenerConfig>,
    transforms: Vec<TransformConfig>,
    /// The keys of those tables.
    table_settings: Vec<Setting>,
    site_text: SiteText,
}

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
        if let Some(text) = overlay::text_of(file) {
            *bytes = text.into_bytes();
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
            values.add(key, value.clone(), format!("flag --{}", key.flag()));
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
        ..values.into_config()?
    };
    Ok((config, settings))
}

/// Loads one file alone, over the defaults, to check it.
///
/// # Errors
/// As [`load`].
pub fn check_file(file: &Path) -> Result<Config, ConfigError> {
    let mut values = Values::default();
    values.add_file(file)?;
    values.expand_mirror_to()?;
    values.into_config()
}

/// Loads these files with these contents, in this order, to check them before they are written.
///
/// # Errors
/// As [`load`].
pub fn check_contents(files: &[(PathBuf, Vec<u8>)]) -> Result<Config, ConfigError> {
    let mut values = Values::default();
    for (file, bytes) in files {
        values.add_text(file, &text_of(file, bytes)?)?;
    }
    values.expand_mirror_to()?;
    values.into_config()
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

/// Reads a file of site settings as valid TOML.
///
/// # Errors
/// One line that names the file, and the line if there is one.
pub fn read_site(name: &str, source: impl io::Read) -> Result<String, String> {
    let bytes = text_file::read_bytes(source, TEXT_BYTES_MAX as u64);
    let bytes = bytes.map_err(|reason| format!("{name}: {reason}"))?;
    text_of(Path::new(name), &bytes).map_err(|error| error.0)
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
        return Err(format!(
            "{key} in file {name} line {}: not a site setting; set it in each node's configuration",
            line_of(&text, span)
        ));
    }
    let (mut values, mut config) = (Values::default(), Config::default());
    let added = values.add_text(Path::new(name), &text);
    let rules = keys::of_site();
    let applied = added.and_then(|()| values.apply_keys(rules, &mut config));
    applied.map_err(|error| error.0)?;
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
    let cannot = |error: io::Error| ConfigError(format!("{}: {error}", directory.display()));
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
    there.map_err(|error| ConfigError(format!("{}: {error}", path.display())))
}

/// The text of a file as valid TOML.
pub(super) fn read(file: &Path) -> Result<String, ConfigError> {
    text_of(file, &read_bytes(file)?)
}

pub(crate) fn read_bytes(file: &Path) -> Result<Vec<u8>, ConfigError> {
    let bytes = text_file::open(file).and_then(|file| text_file::read_bytes(file, FILE_BYTES_MAX));
    bytes.map_err(|reason| ConfigError(format!("{}: {reason}", file.display())))
}

fn text_of(file: &Path, bytes: &[u8]) -> Result<String, ConfigError> {
    let name = file.display();
    valid_toml(bytes)
        .map_err(|(line, cause)| ConfigError(format!("file {name} line {line}: {cause}")))
}

impl Values {
    fn add(&mut self, key: &'static Key, value: String, place: String) {
        self.by_key.insert(key.name, (value, place));
    }

    fn add_file(&mut self, file: &Path) -> Result<(), ConfigError> {
        self.add_text(file, &read(file)?)
    }

    fn add_text(&mut self, file: &Path, text: &str) -> Result<(), ConfigError> {
        let name = file.display();
        let table =
            DeTable::parse(text).map_err(|error| ConfigError(format!("{name}: {error}")))?;
        self.files.push(file.to_owned());
        let source = Source {
            origin: Origin::File(&name.to_string()),
            text,
        };
        // With that key, `mirror` is a plain table in TOML.
        if tables::find(table.get_ref(), new_mirror::KEY).is_none() {
            source.add_tables(table.get_ref(), &mut self.mirrors, &mut self.table_settings)?;
        }
        source.add_tables(table.get_ref(), &mut self.bridges, &mut self.table_settings)?;
        source.add_tables(
            table.get_ref(),
            &mut self.transforms,
            &mut self.table_settings,
        )?;
        source.add_tables(
            table.get_ref(),
            &mut self.listeners,
            &mut self.table_settings,
        )?;
        self.site_text.add_tables(&source, table.get_ref());
        let mut found = Vec::new();
        flatten("", table.get_ref(), &mut found);
        found.retain(|(key, _, _)| {
            ![
                MirrorConfig::TABLE,
                BridgeConfig::TABLE,
                TransformConfig::TABLE,
                ListenerConfig::TABLE,
            ]
            .contains(&key.as_str())
        });
        self.add_keys(&name.to_string(), text, found)
    }

    /// The keys of a file. For TOML a name with dots and one in a table are two keys; here they may
    /// be one that stands twice.
    fn add_keys(
        &mut self,
        file: &str,
        text: &str,
        mut found: Vec<Found>,
    ) -> Result<(), ConfigError> {
        found.stable_sort_by_key(|(_, _, span)| span.start);
        let mut seen = BTreeMap::new();
        for (name, value, span) in found {
            let line = line_of(text, &span);
            let place = format!("file {file} line {line}");
            let key = find(&name).ok_or_else(|| unknown(&name, value.as_deref(), &place))?;
            if let Some(first) = seen.insert(key.name, line) {
                return Err(ConfigError(format!(
                    "{name} in {place}: duplicate key, first set in line {first}"
                )));
            }
            // An export has an empty list once its last rule is deleted.
            if key.is_of_site() && value.as_ref().is_some_and(Vec::is_empty) {
                self.by_key.remove(key.name);
                continue;
            }
            let value =
                value.filter(|items| items.len() == 1 || key.is_list() && !items.is_empty());
            let value = value.ok_or_else(|| {
                ConfigError(format!("{name} in {place}: expected a single value"))
            })?;
            let value = value.join("\n");
            self.add(key, value, place);
        }
        Ok(())
    }

    fn add_environment(&mut self, environment: impl Iterator<Item = (String, String)>) {
        for (variable, value) in environment {
            let Some(key) = key_of(&variable) else {
                continue;
            };
            self.add(key, value, format!("variable {variable}"));
        }
    }

    /// Adds the table that `mirror.to` stands for, after all sources have been read.
    fn expand_mirror_to(&mut self) -> Result<(), ConfigError> {
        let Some((value, place)) = self.by_key.get(new_mirror::KEY).cloned() else {
            return Ok(());
        };
        let refused = |reason| ConfigError(format!("{} in {place}: {reason}", new_mirror::KEY));
        let Some(centre) = Centre::parse(&value).map_err(refused)? else {
            return Ok(());
        };
        let name = new_mirror::NAME;
        if self.mirrors.iter().any(|mirror| mirror.name == name) {
            let reason =
                format!("there already is a mirror {name}; change its `bootstrap` instead");
            return Err(refused(self.site_text.locate(reason)));
        }
        let text = centre.mirror_table(None);
        let table = DeTable::parse(&text).map_err(|error| refused(error.to_string()))?;
        let source = Source {
            origin: Origin::Key(&place),
            text: &text,
        };
        source.add_tables(table.get_ref(), &mut self.mirrors, &mut self.table_settings)?;
        self.site_text.add_tables(&source, table.get_ref());
        if centre.has_default_listener() && !self.by_key.contains_key("cluster.seeds") {
            let listen = (LISTEN_BESIDE_CENTRE.to_owned(), place);
            self.by_key.entry("kafka.listen").or_insert(listen);
        }
        Ok(())
    }

    fn apply_keys(
        &self,
        keys: impl Iterator<Item = &'static Key>,
        config: &mut Config,
    ) -> Result<(), ConfigError> {
        config.site_text.clone_from(&self.site_text);
        for key in keys {
            let given = self.by_key.get(key.name);
            let (value, place) = given.map_or((key.default, "its default"), |(value, place)| {
                (value.as_str(), place.as_str())
            });
            key.apply(config, value)
                .map_err(|reason| ConfigError(format!("{} in {place}: {reason}", key.name)))?;
            if value != key.default && crate::ineffective::is_checked(key.name) {
                config.written_values.push((key.name, value.to_owned()));
            }
            if given.is_some() && key.is_of_site() {
                config.site_text.add_rules(key.name, value, place);
            }
        }
        Ok(())
    }

    fn into_config(self) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        self.apply_keys(keys::all(), &mut config)?;
        let locate = |error| ConfigError(self.site_text.locate(error));
        config.files = self.files;
        config.mqtt_bridges = self.bridges;
        config.listeners = self.listeners;
        let is_set = |key: &str| self.by_key.contains_key(key);
        let settled = cluster::settle(&mut config, is_set);
        let checked = settled
            .and_then(|()| check_together(&config))
            .and_then(|()| config.tier.check(&self.mirrors))
            .and_then(|()| match config.is_witness {
                true => Ok(()),
                false => config.fleet.settle(&self.mirrors),
            });
        checked.map_err(|fault| {
            let given = self.by_key.get(fault.key);
            let place = given.map_or("its default", |(_, place)| place.as_str());
            ConfigError(format!("{} in {place}: {}", fault.key, fault.reason))
        })?;
        config.mirrors = self.mirrors;
        if config.tier.is_configured() {
            let name = kafka_lite::topic_config::TIER_SYSTEM_CONFIG.to_owned();
            config.broker_configs.insert(name, "true".to_owned());
        }
        settle_directions(&mut config.mirrors).map_err(locate)?;
        check_bridges(&config).map_err(locate)?;
        config.transforms = self.transforms;
        check_declared(&config).map_err(locate)?;
        (config.reveal_variables(&Config::default())).map_err(ConfigError)?;
        check_listeners(&config).map_err(ConfigError)?;
        if config.is_witness {
            cluster::reduce_to_witness(&mut config);
        }
        Ok(config)
    }
}

fn unknown(name: &str, values: Option<&[String]>, place: &str) -> ConfigError {
    let value = values.and_then(<[String]>::first).map(String::as_str);
    let mut endings = name
        .match_indices('.')
        .filter_map(|(dot, _)| name.get(dot + 1..));
    let table = match name.split('.').find(|word| *word != "mqtt") {
        Some("mirrors" | "Mirror") => Some(MirrorConfig::TABLE),
        Some("bridge" | "bridges") => Some(BridgeConfig::TABLE),
        Some("transforms") => Some(TransformConfig::TABLE),
        _ => None,
    };
    let advice = table.map(|table| format!("did you mean [[{table}]]?"));
    let advice = advice.or_else(|| endings.find_map(hint::for_misplaced_key));
    let advice = advice.or_else(|| hint::for_foreign_key(name, value));
    let advice = advice
        .as_deref()
        .unwrap_or("`sluice start --help` lists all keys");
    ConfigError(format!("unknown key `{name}` in {place}; {advice}"))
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

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use crate::test_directory::TestDirectory;

    use super::{Flags, check_file, default_files, load};
    use crate::Config;

    fn check(text: &str, expected: &str) {
        let directory = TestDirectory::new("config");
        let file = directory.path().join("sluice.toml");
        std::fs::write(&file, text).unwrap();
        let error = check_file(&file).unwrap_err().to_string();
        let shown = file.display().to_string();
        assert_eq!(error.replace(&shown, "F"), expected);
    }

    fn loaded(flags: &[(&'static str, &str)], environment: &[(&str, &str)], file: &str) -> Config {
        let directory = TestDirectory::new("config");
        let path = directory.path().join("sluice.toml");
        std::fs::write(&path, file).unwrap();
        let flags = Flags {
            file: Some(path),
            values: flags
                .iter()
                .map(|(name, value)| (*name, (*value).to_owned()))
                .collect(),
        };
        let environment = environment
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        load(&flags, environment).unwrap()
    }

    #[test]
    fn errors_name_the_key_the_file_and_the_line() {
        check(
            "[kafka]\nlisen = \"x\"\n",
            "unknown key `kafka.lisen` in file F line 2; did you mean `kafka.listen`?",
        );
        check(
            "\n\nshards = \"many\"\n",
            "shards in file F line 3: expected a number from 1 to 250, got `many`",
        );
        check(
            "kafka.listen = [1, 2]\n",
            "kafka.listen in file F line 1: expected a single value",
        );
        check(
            "\"kafka.listen\" = \"a:1\"\n[kafka]\nlisten = \"b:1\"\n",
            "kafka.listen in file F line 3: duplicate key, first set in line 1",
        );
        check(
            "zzz = 1\n",
            "unknown key `zzz` in file F line 1; `sluice start --help` lists all keys",
        );
        let directory = TestDirectory::new("config");
        let file = directory.path().join("missing.toml");
        assert!(
            check_file(&file)
                .unwrap_err()
                .0
                .contains("missing.toml: No such file")
        );
    }

    #[test]
    fn files_that_cannot_be_looked_at_or_have_no_end_are_an_error() {
        let directory = TestDirectory::new("config");
        let main = directory.path().join("sluice.toml");
        assert_eq!(default_files(&main).unwrap(), Vec::<PathBuf>::new());
        std::fs::create_dir(directory.path().join("conf.d")).unwrap();
        let part = directory.path().join("conf.d/more.toml");
        for file in [&main, &part] {
            std::fs::write(file, "").unwrap();
        }
        assert_eq!(default_files(&main).unwrap(), [main.clone(), part]);
        let endless = check_file(std::path::Path::new("/dev/zero"));
        let error = endless.unwrap_err().to_string();
        assert!(error.contains("larger than 1 MiB"), "{error}");
        // Below a file nothing can be looked up, whoever asks.
        let below = main.join("sluice.toml");
        let error = default_files(&below).unwrap_err().to_string();
        assert!(error.contains("Not a directory"), "{error}");
    }

    #[test]
    fn mirrors_are_read_and_their_errors_name_key_file_and_line() {
        let config = loaded(
            &[],
            &[],
            "[[mirror]]\nname = \"hq\"\nbootstrap = [\"a:1\", \"b\"]\ntopics = \"s.*\"\n\
             linger.ms = 5\n[[mirror]]\nname = \"two\"\nbootstrap = \"c:2\"\n",
        );
        let names: Vec<&str> = config.mirrors.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(names, ["hq", "two"]);
        assert_eq!(config.mirrors[0].bootstrap.len(), 2);
        assert_eq!(config.mirrors[0].topics, ["s.*"]);
        check(
            "[[mirror]]\nname = \"hq\"\nbootstrap = \"a:1\"\nlinger.ms = \"x\"\n",
            "mirror.linger.ms in file F line 4: expected a duration such as 30s, 1h30m or 7d, \
             or a number of milliseconds, got `x`",
        );
        check(
            "[[mirror]]\nname = \"hq\"\nbotstrap = \"a:1\"\n",
            "unknown key `mirror.botstrap` in file F line 3; did you mean `mirror.bootstrap`?",
        );
        check(
            "[[mirror]]\nname = \"hq\"\nproducer.retries = \"3\"\n",
            "unknown key `mirror.producer.retries` in file F line 3; docs/reference/keys.md \
             lists all keys of a mirror",
        );
        check(
            "[[mirror]]\nname = \"hq\"\n",
            "mirror.bootstrap of mirror hq is missing in file F line 1",
        );
        check(
            "[mirror]\nname = \"hq\"\n",
            "mirror in file F line 1: write [[mirror]], with double brackets",
        );
    }

    #[test]
    fn bridges_are_read_and_their_errors_name_key_file_and_line() {
        let good = "[[mqtt.bridge]]\nname = \"plant\"\naddress = \"mqtt://b:1884\"\n";
        let second = "[[mqtt.bridge]]\nname = \"two\"\naddress = \"mqtt://c\"\nfilters = \"a\"\n";
        let filters = "filters = [\"plant/#\", \"x/+ qos=0\"]\n";
        let config = loaded(
            &[],
            &[],
            &format!("[mqtt]\nlisten = \"off\"\n{good}{filters}{second}"),
        );
        assert_eq!(config.mqtt_listen, None);
        let names: Vec<&str> = config
            .mqtt_bridges
            .iter()
            .map(|one| one.name.as_str())
            .collect();
        assert_eq!(names, ["plant", "two"]);
        assert_eq!(config.mqtt_bridges[0].filters.len(), 2);
        check(
            good,
            "mqtt.bridge.filters of bridge plant is missing in file F line 1",
        );
        check(
            &format!("{good}filters = \"a/#/b\"\n"),
            "mqtt.bridge.filters in file F line 4: expected a topic filter, got `a/#/b`",
        );
        check(
            &format!("{good}filter = \"a\"\n"),
            "unknown key `mqtt.bridge.filter` in file F line 4; did you mean `mqtt.bridge.filters`?",
        );
        check(
            &format!("{good}{filters}{good}{filters}"),
            "mqtt.bridge.name in file F line 5: duplicate name plant",
        );
        check(
            &format!(
                "{good}{filters}{}",
                second.replace("mqtt://c", "mqtt://localhost")
            ),
            "mqtt.bridge.address of bridge two: localhost:1883 is this gateway's own mqtt.listen; \
             name the other broker (file F line 7)",
        );
        check(
            "[mqtt.bridge]\nname = \"plant\"\n",
            "mqtt.bridge in file F line 1: write [[mqtt.bridge]], with double brackets",
        );
        let many: String = (0..9)
            .map(|number| second.replace("two", &format!("b{number}")))
            .collect();
        check(
            &many,
            "mqtt.bridge in file F line 33: at most 8 are allowed",
        );
    }

    #[test]
    fn a_line_that_is_not_toml_is_named() {
        let directory = TestDirectory::new("config");
        let file = directory.path().join("sluice.toml");
        std::fs::write(&file, "shards = 1\nmemory == 2\n").unwrap();
        let error = check_file(&file).unwrap_err().to_string();
        assert!(error.contains("line 2: "), "{error}");
    }

    #[test]
    fn values_that_do_not_fit_together_name_the_one_that_gives_way() {
        check(
            "group.min.session.timeout.ms = 10\ngroup.max.session.timeout.ms = 9\n",
            "group.min.session.timeout.ms in file F line 1: 10 is more than \
             group.max.session.timeout.ms (9)",
        );
        check(
            "socket.request.max.bytes = 65536\n",
            "message.max.bytes in its default: 1048588 is more than \
             socket.request.max.bytes (65536)",
        );
        check(
            "num.partitions = 10001\n",
            "num.partitions in file F line 1: 10001 is more than the partitions of a topic (10000)",
        );
        check(
            "kafka.listen = \"10.0.0.1:7\"\nadmin.listen = \"10.0.0.1:7\"\n",
            "admin.listen in file F line 2: 10.0.0.1:7 is already used by kafka.listen",
        );
        check(
            "memory = \"130M\"\nshards = 5\n",
            "shards in file F line 2: 130 MB of memory is enough for 4 shard(s), not 5",
        );
        check(
            "memory = \"130M\"\nsocket.request.max.bytes = 64000000\n",
            "socket.request.max.bytes in file F line 2: 130 MB of memory on 1 shard(s) allows \
             requests of up to 51.3 MB (51368512 bytes), not 64 MB",
        );
    }

    #[test]
    fn an_mqtt_listener_that_others_reach_needs_passwords_or_the_operators_word() {
        check(
            "mqtt.listen = \"10.0.0.7:1883\"\n",
            "mqtt.listen in file F line 1: clients of other machines could connect to \
             10.0.0.7:1883 without a password; set mqtt.password.file, or \
             mqtt.anonymous = true",
        );
        check(
            "mqtt.listen = \"off\"\nmqtt.websocket.listen = \"0.0.0.0:8083\"\n",
            "mqtt.websocket.listen in file F line 2: clients of other machines could connect to \
             0.0.0.0:8083 without a password; set mqtt.password.file, or \
             mqtt.anonymous = true",
        );
        check(
            "mqtt.anonymous = false\n",
            "mqtt.anonymous in file F line 1: no client could connect without mqtt.password.file",
        );
        for (fine, is_anonymous) in [
            ("mqtt.listen = \"[::1]:1883\"", true),
            ("mqtt.listen = \"localhost:1883\"", true),
            (
                "mqtt.listen = \"0.0.0.0:1883\"\nmqtt.anonymous = true",
                true,
            ),
            (
                "mqtt.listen = \"0.0.0.0:1883\"\nmqtt.password.file = \"p\"",
                false,
            ),
            ("mqtt.password.file = \"p\"\nmqtt.anonymous = true", true),
        ] {
            let config = loaded(&[], &[], fine);
            assert_eq!(config.allows_anonymous_mqtt(), is_anonymous, "{fine}");
        }
    }

    #[test]
    fn flags_win_over_the_environment_and_that_over_files() {
        let file = "shards = 2\nnode.id = 5\nmemory = \"130M\"\n";
        let environment = [
            ("SLUICE_SHARDS", "3"),
            ("SLUICE_NODE_ID", "6"),
            ("HOME", "/"),
        ];
        let config = loaded(&[("shards", "4")], &environment, file);
        assert_eq!(config.shards, Some(4));
        assert_eq!(config.node_id, 6);
        assert_eq!(config.memory_bytes, Some(130_000_000));
        assert_eq!(config.data_dir, PathBuf::from("./sluice-data"));
    }

    #[test]
    fn a_key_in_the_wrong_place_or_of_kafka_points_to_the_right_one() {
        let mirror = "[[mirror]]\nname = \"hq\"\nbootstrap = \"a:1\"\n";
        let misplaced = "`memory` is a broker key: move it above the first [table], or it belongs \
                         to that table";
        check(
            &format!("{mirror}memory = 1\n"),
            &format!("unknown key `mirror.memory` in file F line 4; {misplaced}"),
        );
        check(
            "[kafka]\nmemory = 1\n",
            &format!("unknown key `kafka.memory` in file F line 2; {misplaced}"),
        );
        check(
            &format!("{mirror}bootstrap_servers = \"a:1\"\n"),
            "unknown key `mirror.bootstrap_servers` in file F line 4; did you mean `mirror.bootstrap`?",
        );
        check(
            &format!("{mirror}topics = [[\"a\"]]\n"),
            "mirror.topics in file F line 4: expected a quoted value or an array of them",
        );
    }

    #[test]
    fn arrays_aliases_and_keys_that_extend_others_are_read() {
        let rules = loaded(&[("mqtt.rules", "a/+ -> a; b/# -> b")], &[], "").mqtt_rules;
        let file =
            "memory = \"130M\"\nmemory.lock = true\nmqtt.rules = [\"a/+ -> a\", \"b/# -> b\"]";
        for file in [file, &file.replace("memory.lock", "lock.memory")] {
            let config = loaded(&[], &[], file);
            assert!(config.memory_lock && config.memory_bytes == Some(130_000_000));
            assert_eq!(config.mqtt_rules, rules);
        }
    }

    #[test]
    fn quoted_names_and_sections_are_the_same() {
        let config = loaded(
            &[],
            &[],
            "\"max.connections\" = 9\n[max.connections]\nper.ip = 3\n",
        );
        assert_eq!(config.max_connections, Some(9));
        assert_eq!(config.max_connections_per_ip, 3);
    }
}
