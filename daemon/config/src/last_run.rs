//! Loads the configuration for a start. A damaged file is replaced by the text that the node last
//! ran with, because without the file a login or a redaction could be missing.
//!
//! Invariants        1. files that load are never replaced.
//!                   2. an edit with a mistake is refused: it may have been meant to remove a user
//!                      or to add a redaction, which the earlier text would undo.

use std::fs::File;
use std::io::{self, Read};
use std::iter::once;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use runtime::data_directory::{SettingsEntries, is_unreadable, read_settings};

use crate::environment::key_of;
use crate::load::{self, Flags, Setting};
use crate::{Config, ConfigError, keys, text_file, value};

const DATA_DIRECTORY_KEY: &str = "data.dir";

/// Bytes of a file that are read to find out why it is unreadable.
const PROBE_BYTES_MAX: u64 = 1 << 20;

/// The configuration of a start.
#[derive(Debug)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// Every value with its origin.
    pub settings: Vec<Setting>,
    /// The texts that were used, as entries of `sluice.settings`.
    pub texts: SettingsEntries,
    /// The files whose earlier texts were used.
    pub damaged: Vec<PathBuf>,
}

type Contents = Vec<(Result<Vec<u8>, ConfigError>, PathBuf)>;

/// Loads the configuration, with the stored texts of damaged files.
///
/// # Errors
/// As [`load::load`], for the files as they are.
pub fn load(flags: &Flags, variables: &[(String, String)]) -> Result<Loaded, ConfigError> {
    let files = load::files(flags.file.as_deref())?.into_iter();
    let contents: Contents = files.map(|file| (load::read_bytes(&file), file)).collect();
    load_contents(flags, variables, &contents).or_else(|error| {
        let load_with = |directory: PathBuf| {
            let stored = read_settings(&directory)?;
            let (restored, damaged) = restore(&contents, &stored);
            let loaded = load_contents(flags, variables, &restored).ok()?;
            (identity_of(&loaded.config.data_dir)? == identity_of(&directory)?)
                .then_some(Loaded { damaged, ..loaded })
        };
        let directories = possible_directories(flags, variables, &contents);
        directories.into_iter().find_map(load_with).ok_or(error)
    })
}

fn load_contents(
    flags: &Flags,
    variables: &[(String, String)],
    contents: &Contents,
) -> Result<Loaded, ConfigError> {
    let (config, settings) =
        load::load_contents(flags, contents.iter().cloned(), variables.to_vec())?;
    let mut texts = SettingsEntries::new();
    for (bytes, file) in contents {
        // A pipe has nothing to do with the one of the next start.
        if !file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            texts.insert(entry_name(file), bytes.clone()?);
        }
    }
    Ok(Loaded {
        config,
        settings,
        texts,
        damaged: Vec::new(),
    })
}

fn entry_name(file: &Path) -> String {
    format!("config {}", file.display())
}

fn identity_of(directory: &Path) -> Option<(u64, u64)> {
    let metadata = directory.metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Where the data directory may be. Its key may be what is damaged, so every quoted text counts.
/// The package's service works in its data directory.
fn possible_directories(
    flags: &Flags,
    variables: &[(String, String)],
    contents: &Contents,
) -> Vec<PathBuf> {
    let of_flags = (flags.values.iter()).filter(|(key, _)| *key == DATA_DIRECTORY_KEY);
    let of_variables = variables
        .iter()
        .filter(|(name, _)| key_of(name).is_some_and(|key| key.name == DATA_DIRECTORY_KEY));
    let mut texts: Vec<String> = of_flags.map(|(_, text)| text.clone()).collect();
    texts.extend(of_variables.map(|(_, text)| text.clone()));
    for bytes in contents.iter().filter_map(|(bytes, _)| bytes.as_ref().ok()) {
        let text = text_file::decode_lossy(bytes);
        texts.extend(text.split(['"', '\'', '\n']).map(str::to_owned));
    }
    let default = keys::find(DATA_DIRECTORY_KEY).map(|key| key.default);
    let texts = texts.iter().map(String::as_str).chain(default);
    let paths = texts.chain(once(".")).map(value::path);
    paths.filter_map(Result::ok).collect()
}

/// The contents with the stored texts of the damaged files, and those files.
fn restore(contents: &Contents, stored: &SettingsEntries) -> (Contents, Vec<PathBuf>) {
    let (mut restored, mut damaged) = (contents.clone(), Vec::new());
    for (found, file) in &mut restored {
        let Some(text) = stored.get(&entry_name(file)) else {
            continue;
        };
        let is_damaged = match found {
            Ok(bytes) => is_damage(text, bytes),
            Err(_) => has_read_error(file),
        };
        if is_damaged {
            *found = Ok(text.clone());
            damaged.push(file.clone());
        }
    }
    (restored, damaged)
}

/// Whether the device or the file system has lost the file.
fn has_read_error(file: &Path) -> bool {
    let read = File::open(file)
        .and_then(|opened| io::copy(&mut opened.take(PROBE_BYTES_MAX), &mut io::sink()));
    read.is_err_and(|error| is_unreadable(&error))
}

/// Whether `found` differs from `stored` in a way that no editor causes: it is cut short, has one
/// flipped bit, or has bytes that are no text in the place of others.
fn is_damage(stored: &[u8], found: &[u8]) -> bool {
    if stored.starts_with(found) {
        return found.len() < stored.len();
    }
    let is_zeroed = |bytes: &[u8]| text_file::decode_lossy(bytes).contains('\0');
    if stored.len() != found.len() {
        return is_zeroed(found);
    }
    let differences = || stored.iter().zip(found).filter(|(old, new)| old != new);
    let flipped_bits: u32 = differences()
        .map(|(old, new)| (old ^ new).count_ones())
        .sum();
    let is_garbled = differences()
        .any(|(_, new)| new.is_ascii_control() && !new.is_ascii_whitespace())
        || str::from_utf8(stored).is_ok() && str::from_utf8(found).is_err();
    flipped_bits == 1 || is_garbled
}

#[cfg(test)]
mod tests {
    use super::is_damage;

    #[test]
    fn damage_is_told_from_an_edit() {
        let stored = b"memory = \"130M\"\n";
        for (found, expected) in [
            (&b"memory = \"130M\"\n"[..], false),
            (b"memroy = \"130M\"\n", false),
            (b"memory = 130M\n", false),
            (b"memory = \"130M\"\n[[mirror]\n", false),
            (b"memory < \"130M\"\n", true),
            (b"memory = \"13", true),
            (b"mem\xff\xff\xff\xff\xff\xff\"130M\"\n", true),
            (&[0; 16], true),
            (&[0; 40], true),
        ] {
            assert_eq!(is_damage(stored, found), expected, "{found:?}");
        }
    }
}
