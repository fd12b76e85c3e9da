//! Removes secrets from text that leaves the machine, such as the log.

use std::iter::once;
use std::path::PathBuf;

use crate::Config;
use crate::place::up_to_line_number;
use crate::security::read_password;

pub(crate) const REDACTED: &str = "[redacted]";

/// Knows the passwords of the uplinks.
#[derive(Default)]
pub struct Redactor {
    /// What it removes. None is empty.
    pub passwords: Vec<String>,
}

impl Redactor {
    /// `None` if a password file exists and cannot be read.
    pub fn of(config: &Config) -> Option<Self> {
        Self::of_files(password_files(config))
    }

    /// For the broker itself, which cannot have sent a password that it cannot read.
    pub fn of_readable(config: &Config) -> Self {
        let known = password_files(config).filter_map(|file| Self::of_files(once(file)));
        let passwords = known.flat_map(|redactor| redactor.passwords).collect();
        Self { passwords }
    }

    /// As [`Self::of`], for the passwords in these files.
    pub fn of_files<'a>(files: impl Iterator<Item = &'a PathBuf>) -> Option<Self> {
        let mut passwords = Vec::new();
        for file in files {
            match (read_password(file), file.try_exists()) {
                (Ok(password), _) => passwords.push(password),
                // The value may be the password itself, typed where its file belongs.
                (Err(_), Ok(false)) => passwords.push(file.display().to_string()),
                (Err(_), _) => return None,
            }
        }
        passwords.retain(|password| !password.is_empty());
        Some(Self { passwords })
    }

    /// A remote broker may echo a password in an error message.
    pub fn text(&self, text: &str) -> String {
        let replace = |text: String, password: &String| text.replace(password, REDACTED);
        self.passwords.iter().fold(text.to_owned(), replace)
    }

    /// For the journal, which has only text. It also cuts each entry after a line number, where a
    /// configuration error may quote a value.
    pub fn log(&self, log: &str) -> String {
        let cut = |entry: &str| match up_to_line_number(entry) {
            Some(start) => format!("{start} {REDACTED}\n"),
            None => format!("{entry}\n"),
        };
        self.text(log).lines().map(cut).collect()
    }
}

fn password_files(config: &Config) -> impl Iterator<Item = &PathBuf> {
    let mirrors = (config.mirrors.iter()).flat_map(|mirror| mirror.password_files());
    let bridges = (config.mqtt_bridges.iter()).flat_map(|bridge| {
        bridge
            .password_file
            .iter()
            .chain(&bridge.proxy.password_file)
    });
    mirrors.chain(bridges)
}
