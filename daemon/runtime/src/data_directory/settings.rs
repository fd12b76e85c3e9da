//! `sluice.settings`: the configuration that the node last ran with, as named entries.
//!
//! Layout            docs/formats/data-directory.md

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::geteuid;

use super::replace_file;
use super::set_aside::ignore_missing;
use crate::io::blocking::sync_directory;

pub(super) const SETTINGS: &str = "sluice.settings";

/// The start of the name of an entry that does no harm when it is outdated.
pub const SETTINGS_STAMP: &str = "stamp ";

const MAGIC: &[u8] = b"SLSETT01";

/// Bytes that are read; a longer file counts as corrupt.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Values by their names.
pub type SettingsEntries = BTreeMap<String, Vec<u8>>;

/// The entries; `None` if the file is missing, corrupt, unreadable or another user's. Root also
/// accepts a file of the directory's owner, for whom it writes that file.
pub fn read_settings(root: &Path) -> Option<SettingsEntries> {
    read_entries(root, SETTINGS)
}

/// As [`read_settings`], for any file of this layout.
pub(super) fn read_entries(root: &Path, name: &str) -> Option<SettingsEntries> {
    let own = read_if_owned_by(root, name, geteuid().as_raw());
    if own.is_some() || !geteuid().is_root() {
        return own;
    }
    read_if_owned_by(root, name, fs::metadata(root).ok()?.uid())
}

/// As [`read_settings`], for a directory that anybody may have prepared: its owner is not trusted,
/// because the entries may become the configuration.
pub fn read_own_settings(root: &Path) -> Option<SettingsEntries> {
    read_if_owned_by(root, SETTINGS, geteuid().as_raw())
}

fn read_if_owned_by(root: &Path, name: &str, user: u32) -> Option<SettingsEntries> {
    let (path, mut bytes) = (root.join(name), Vec::new());
    let metadata = fs::metadata(&path).ok()?;
    if !metadata.is_file() || metadata.uid() != user {
        return None;
    }
    let file = File::open(path).ok()?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    decode(&bytes)
}

/// Replaces the file atomically, unless it has these entries already. Blocks.
///
/// # Errors
/// The system's error. The previous file is then removed, so that it is never used again. If only
/// its stamps are outdated, it stays, and there is no error.
pub fn write_settings(root: &Path, entries: &SettingsEntries) -> io::Result<()> {
    let previous = read_settings(root);
    if previous.as_ref() == Some(entries) {
        return Ok(());
    }
    let previous = previous.unwrap_or_default();
    replace_file(root, SETTINGS, encode(entries)).or_else(|error| {
        if without_stamps(&previous).eq(without_stamps(entries)) {
            return Ok(());
        }
        ignore_missing(fs::remove_file(root.join(SETTINGS)))?;
        sync_directory(root).and(Err(error))
    })
}

fn without_stamps(entries: &SettingsEntries) -> impl Iterator<Item = (&String, &Vec<u8>)> {
    (entries.iter()).filter(|(name, _)| !name.starts_with(SETTINGS_STAMP))
}

pub(super) fn encode(entries: &SettingsEntries) -> Vec<u8> {
    let mut body = Vec::new();
    for (name, value) in entries {
        for field in [name.as_bytes(), value.as_slice()] {
            let length = u32::try_from(field.len()).unwrap_or(u32::MAX);
            body.extend_from_slice(&length.to_le_bytes());
            body.extend_from_slice(field);
        }
    }
    let checksum = crc32c::crc32c(&body).to_le_bytes();
    [MAGIC, checksum.as_slice(), body.as_slice()].concat()
}

fn decode(bytes: &[u8]) -> Option<SettingsEntries> {
    let (checksum, mut body) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(body) {
        return None;
    }
    let mut entries = SettingsEntries::new();
    while !body.is_empty() {
        let (name, rest) = split_field(body)?;
        let (value, rest) = split_field(rest)?;
        entries.insert(str::from_utf8(name).ok()?.to_owned(), value.to_vec());
        body = rest;
    }
    Some(entries)
}

fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
}
