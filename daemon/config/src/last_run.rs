//! Loads the configuration for a start. A damaged file is replaced by the text that the node last
//! ran with, because without the file a login or a redaction could be missing.
//!
//! Invariants        1. files that load are replaced only if no edit explains their change, or if
//!                      they are empty and a login or a transform would be lost.
//!                   2. an edit with a mistake is refused: it may have been meant to remove a user
//!                      or to add a redaction, which the earlier text would undo.

use std::fs::File;
use std::io::{self, Read};
use std::iter::once;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use daemon_runtime::data_directory::{
    SETTINGS_STAMP, SettingsEntries, is_unreadable, read_own_settings, read_settings,
};

use crate::environment::key_of;
use crate::former_keys::contents_with_current_names;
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

/// A configuration file, as it was read.
#[derive(Clone)]
struct Content {
    file: PathBuf,
    /// Its inode and modification time. An edit changes them, and a failing card does not.
    stamp: Option<Vec<u8>>,
    bytes: Result<Vec<u8>, ConfigError>,
}

impl Content {
    fn read(file: PathBuf) -> Self {
        let stamp = file.metadata().ok().map(|found| {
            format!("{} {} {}", found.ino(), found.mtime(), found.mtime_nsec()).into_bytes()
        });
        let bytes = load::read_bytes(&file);
        Self { file, stamp, bytes }
    }
}

/// Which of the changed files are replaced.
#[derive(Clone, Copy)]
enum Replace {
    /// Those whose change no edit explains.
    Certain,
    /// Also those that are empty.
    Empty,
    /// All that may be damaged.
    Probable,
}

/// Loads the configuration, with the stored texts of damaged files.
///
/// # Errors
/// As [`load::load`], for the files as they are.
pub fn load(flags: &Flags, variables: &[(String, String)]) -> Result<Loaded, ConfigError> {
    let files = load::files(flags.file.as_deref())?.into_iter();
    let contents: Vec<Content> = files.map(Content::read).collect();
    let found = load_contents(flags, variables, &contents);
    let named = match &found {
        Ok(found) => vec![found.config.data_dir.clone()],
        Err(_) => possible_directories(flags, variables, &contents),
    };
    let read = |directory: &Path| {
        let is_configured = matches!(&found, Ok(found) if found.config.data_dir == directory);
        if is_configured || directory.is_absolute() {
            read_settings(directory)
        } else {
            // A guess below the working directory, which may be anybody's.
            read_own_settings(directory)
        }
    };
    let stored: Vec<_> = (named.into_iter().chain(usual_directories()))
        .filter_map(|directory| Some((read(&directory)?, identity_of(&directory)?)))
        .collect();
    let load_with = |replace: Replace| {
        stored.iter().find_map(|(entries, directory)| {
            let (restored, damaged) = restore(&contents, entries, replace)?;
            let loaded = load_contents(flags, variables, &restored).ok()?;
            (identity_of(&loaded.config.data_dir)? == *directory)
                .then_some(Loaded { damaged, ..loaded })
        })
    };
    match load_with(Replace::Certain).map_or(found, Ok) {
        Ok(loaded) => Ok(load_with(Replace::Empty)
            .filter(|earlier| lacks_protection(&loaded.config, &earlier.config))
            .unwrap_or(loaded)),
        Err(error) => load_with(Replace::Probable).ok_or(error),
    }
}

/// Whether `config` lacks the password file or a transform of `earlier`, or has a listener that was
/// off.
fn lacks_protection(config: &Config, earlier: &Config) -> bool {
    earlier.mqtt_password_file.is_some() && config.mqtt_password_file.is_none()
        || earlier.kafka_listen.is_none() && config.kafka_listen.is_some()
        || earlier.mqtt_listen.is_none() && config.mqtt_listen.is_some()
        || (earlier.transforms.iter()).any(|table| !config.transforms.contains(table))
}

fn load_contents(
    flags: &Flags,
    variables: &[(String, String)],
    contents: &[Content],
) -> Result<Loaded, ConfigError> {
    let files = (contents.iter()).map(|content| (content.bytes.clone(), content.file.clone()));
    let (config, settings) = load::load_contents(flags, files, variables.to_vec())?;
    let mut texts = SettingsEntries::new();
    for Content { file, stamp, bytes } in contents {
        // A pipe has nothing to do with the one of the next start.
        if !file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            texts.insert(entry_name(file), bytes.clone()?);
            texts.extend(stamp.clone().map(|stamp| (stamp_name(file), stamp)));
        }
    }
    Ok(Loaded {
        config,
        settings,
        texts,
        damaged: Vec::new(),
    })
}

fn stamp_name(file: &Path) -> String {
    format!("{SETTINGS_STAMP}{}", file.display())
}

fn entry_name(file: &Path) -> String {
    format!("config {}", file.display())
}

fn identity_of(directory: &Path) -> Option<(u64, u64)> {
    let metadata = directory.metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Where the data directory may be. Its key may be what is damaged, so every quoted text counts.
fn possible_directories(
    flags: &Flags,
    variables: &[(String, String)],
    contents: &[Content],
) -> Vec<PathBuf> {
    let of_flags = (flags.values.iter()).filter(|(key, _)| *key == DATA_DIRECTORY_KEY);
    let of_variables = variables
        .iter()
        .filter(|(name, _)| key_of(name).is_some_and(|key| key.name == DATA_DIRECTORY_KEY));
    let mut texts: Vec<String> = of_flags.map(|(_, text)| text.clone()).collect();
    texts.extend(of_variables.map(|(_, text)| text.clone()));
    for bytes in (contents.iter()).filter_map(|content| content.bytes.as_ref().ok()) {
        let text = text_file::decode_lossy(bytes);
        texts.extend(text.split(['"', '\'', '\n']).map(str::to_owned));
    }
    let paths = texts.iter().map(String::as_str).map(value::path);
    paths.filter_map(Result::ok).collect()
}

/// The default data directory, and the working directory, which is that of the package's service.
fn usual_directories() -> impl Iterator<Item = PathBuf> {
    let default = keys::find(DATA_DIRECTORY_KEY).map(|key| key.default);
    let paths = default.into_iter().chain(once(".")).map(value::path);
    paths.filter_map(Result::ok)
}

/// The contents with the stored texts of the damaged files, and those files; `None` without any.
fn restore(
    contents: &[Content],
    stored: &SettingsEntries,
    replace: Replace,
) -> Option<(Vec<Content>, Vec<PathBuf>)> {
    let (mut restored, mut damaged) = (contents.to_vec(), Vec::new());
    for Content { file, stamp, bytes } in &mut restored {
        let Some(text) = stored.get(&entry_name(file)) else {
            continue;
        };
        let stored_stamp = stored.get(&stamp_name(file));
        let is_unedited = stamp.is_some() && stamp.as_ref() == stored_stamp;
        let is_damaged = match &*bytes {
            Ok(found) => {
                // An image with fixed times may bring a shorter file with the same stamp.
                let is_certain = is_unedited && found.len() == text.len() || is_torn(text, found);
                is_damage(text, found)
                    && match replace {
                        Replace::Certain => is_certain,
                        Replace::Empty => is_certain || found.is_empty(),
                        Replace::Probable => true,
                    }
            }
            Err(_) => has_read_error(file),
        };
        if is_damaged {
            *bytes = Ok(contents_with_current_names(text));
            *stamp = stored_stamp.cloned();
            damaged.push(file.clone());
        }
    }
    (!damaged.is_empty()).then_some((restored, damaged))
}

/// Whether `found` has lost whole lines of `stored` in a way that may leave a valid file: it ends
/// within an earlier line, or a line break or a comment sign has come or gone in place.
fn is_torn(stored: &[u8], found: &[u8]) -> bool {
    if stored.len() == found.len() {
        let mut differences = stored.iter().zip(found).filter(|(old, new)| old != new);
        return differences.any(|(old, new)| b"\n#".contains(old) || b"\n#".contains(new));
    }
    let [stored, found] = [stored, found].map(text_file::decode_lossy);
    // It may end within a character.
    let found = found.trim_end_matches(text_file::INVALID);
    let rest = stored.strip_prefix(found).unwrap_or_default();
    let is_within_line = !found.is_empty() && !found.ends_with('\n');
    is_within_line && !rest.starts_with(['\r', '\n']) && rest.trim_end().contains('\n')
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
    if stored.len() != found.len() {
        // An editor that saves UTF-32 or UTF-16 writes up to three zeros in a row.
        return found.windows(4).any(|bytes| bytes == [0; 4]);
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
    use super::{is_damage, is_torn};

    #[test]
    fn lost_lines_are_told_from_deleted_ones() {
        let stored = b"# logins\ncount = 20\nlast = 30\n";
        for (found, expected) in [
            (&b"# log"[..], true),
            (b"# logins\ncount = 2", true),
            (b"# logins*count = 20\nlast = 30\n", true),
            (b"# logins\n#ount = 20\nlast = 30\n", true),
            (b"", false),
            (b"# logins\ncount = 20", false),
            (b"# logins\ncount = 20\n", false),
            (b"# logins\ncount = 20\nlast = 3", false),
            (b"# logins\ncount = 30\nlast = 30\n", false),
        ] {
            assert_eq!(is_torn(stored, found), expected, "{found:?}");
        }
    }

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
            (b"m\0\0\0=\0\0\0", false),
            (&[0; 16], true),
            (&[0; 40], true),
        ] {
            assert_eq!(is_damage(stored, found), expected, "{found:?}");
        }
    }
}
