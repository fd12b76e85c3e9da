//! The earlier logins and secrets of a site, which a gateway that was switched off may still need.

use std::fs;
use std::path::Path;

use fleet::bundle::{Bundle, LOGIN_FILES, SETTINGS};

use super::init::{read_if_present, stored_in};
use crate::command::tls;

const FOLDER: &str = "previous";

fn login_of(files: &Bundle) -> Bundle {
    files.select(|name| name != SETTINGS && LOGIN_FILES.contains(&name))
}

/// Keeps the login of the `last` bundles, which had this serial, if the `next` ones have another.
pub(super) fn keep(
    directory: &Path,
    serial: u64,
    last: &Bundle,
    next: &Bundle,
) -> Result<(), String> {
    if login_of(last) == login_of(next) {
        return Ok(());
    }
    for (name, text) in login_of(last).0 {
        keep_text(directory, serial, name, &text)?;
    }
    Ok(())
}

/// Keeps a file of the directory, if it exists.
pub(super) fn keep_file(directory: &Path, serial: u64, name: &str) -> Result<(), String> {
    match read_if_present(&stored_in(directory, name))? {
        Some(text) => keep_text(directory, serial, name, &text),
        None => Ok(()),
    }
}

fn keep_text(directory: &Path, serial: u64, name: &str, text: &str) -> Result<(), String> {
    let file = stored_in(&directory.join(FOLDER).join(serial.to_string()), name);
    // After an interrupted run, the first copy is the one that the gateways have.
    if file.exists() {
        return Ok(());
    }
    tls::write(&file, text, 0o600)
}

/// All logins that were kept.
pub(super) fn read_all(directory: &Path) -> Result<Vec<Bundle>, String> {
    let mut logins = Vec::new();
    let entries = fs::read_dir(directory.join(FOLDER)).into_iter().flatten();
    for folder in entries.flatten().filter(|entry| entry.path().is_dir()) {
        let mut login = Bundle::default();
        for name in LOGIN_FILES {
            if let Some(text) = read_if_present(&stored_in(&folder.path(), name))? {
                login.0.insert(name, text);
            }
        }
        logins.push(login);
    }
    Ok(logins)
}
