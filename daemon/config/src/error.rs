//! The error of a configuration, and its position.
//!
//! Invariant         a message may quote a value, which may be a misplaced password. A position
//!                   never does, so only the position may leave the machine.

use std::fmt::{self, Display};
use std::path::Path;

use crate::redactor::REDACTED;
use crate::site::{BRIDGE, MIRROR, TRANSFORM};

/// A configuration that cannot be used: one line for the operator of this machine.
///
/// Other machines get only [`Self::position`] or [`Self::redacted`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    position: Position,
    message: String,
}

/// What a [`ConfigError`] is about, and where that is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    subject: Subject,
    /// The file and line, the variable or the flag.
    place: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Subject {
    /// Whatever is written at this place.
    Text(String),
    /// A file or directory whose contents could not be read.
    Unreadable(String),
    Key(String),
    UnknownKey(String),
    /// One table, such as a `[[mirror]]`, or one of its keys.
    Table {
        table: &'static str,
        name: String,
        key: Option<String>,
    },
}

impl ConfigError {
    /// An error in the file that `key` names. `file` is its path as it may be shown.
    pub(crate) fn in_file(key: &str, file: impl Display, reason: impl Display) -> Self {
        Position::key(key).error_with_message(format!("{key} {file}: {reason}"))
    }

    /// Where the error is.
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Discards the message.
    pub fn into_position(self) -> Position {
        self.position
    }

    /// The line for another machine.
    pub fn redacted(&self) -> String {
        match self.position.subject {
            // Nothing was read that the message could quote.
            Subject::Unreadable(_) => self.message.clone(),
            Subject::Text(_) | Subject::Key(_) | Subject::UnknownKey(_) | Subject::Table { .. } => {
                format!("{} {REDACTED}", self.position)
            }
        }
    }

    /// Turns an error about a key, such as `password.file`, into one about that key of a table.
    pub(crate) fn in_table(self, table: &'static str, name: &str) -> Self {
        let mut position = Position::table(table, name);
        if let Subject::Key(key) = &self.position.subject {
            position = position.with_key(key);
        }
        position.error_with_message(format!("{table}.{self} ({} {name})", noun_of(table)))
    }

    /// Ends the message with a place, if there is one.
    pub(crate) fn followed_by(mut self, place: Option<&str>) -> Self {
        if let Some(place) = place {
            self.message = format!("{} ({place})", self.message);
            self.position.place.get_or_insert_with(|| place.to_owned());
        }
        self
    }
}

impl From<ConfigError> for String {
    fn from(error: ConfigError) -> Self {
        error.message
    }
}

impl Position {
    /// A key, by its full name.
    pub fn key(key: impl Into<String>) -> Self {
        Self::of(Subject::Key(key.into()))
    }

    /// A declared transform.
    pub fn transform(name: &str) -> Self {
        Self::table(TRANSFORM, name)
    }

    pub(crate) fn mirror(name: &str) -> Self {
        Self::table(MIRROR, name)
    }

    pub(crate) fn bridge(name: &str) -> Self {
        Self::table(BRIDGE, name)
    }

    pub(crate) fn table(table: &'static str, name: &str) -> Self {
        let (name, key) = (name.to_owned(), None);
        Self::of(Subject::Table { table, name, key })
    }

    pub(crate) fn unknown_key(key: impl Into<String>) -> Self {
        Self::of(Subject::UnknownKey(key.into()))
    }

    /// A place that is not one key, such as a line that is not TOML.
    pub fn text(place: impl Into<String>) -> Self {
        Self::of(Subject::Text(place.into()))
    }

    pub(crate) fn unreadable(path: &Path) -> Self {
        Self::of(Subject::Unreadable(path.display().to_string()))
    }

    const fn of(subject: Subject) -> Self {
        let place = None;
        Self { subject, place }
    }

    /// Narrows a table to one of its keys.
    pub(crate) fn with_key(mut self, name: &str) -> Self {
        if let Subject::Table { key, .. } = &mut self.subject {
            *key = Some(name.to_owned());
        }
        self
    }

    /// Adds the file and line, the variable or the flag.
    pub(crate) fn at(mut self, place: &str) -> Self {
        self.place = Some(place.to_owned());
        self
    }

    /// For a table: its kind, its name, and the key if there is one.
    pub(crate) fn as_table(&self) -> Option<(&'static str, &str, Option<&str>)> {
        let Subject::Table { table, name, key } = &self.subject else {
            return None;
        };
        Some((*table, name.as_str(), key.as_deref()))
    }

    /// The error whose message is this position and the reason.
    pub fn error(self, reason: impl Display) -> ConfigError {
        let message = match matches!(self.subject, Subject::UnknownKey(_)) {
            true => format!("{self}; {reason}"),
            false => format!("{self}: {reason}"),
        };
        self.error_with_message(message)
    }

    /// The error whose message names the position in its own words.
    pub fn error_with_message(self, message: impl Into<String>) -> ConfigError {
        ConfigError {
            position: self,
            message: message.into(),
        }
    }
}

impl Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Subject::Text(name) | Subject::Unreadable(name) | Subject::Key(name) => {
                formatter.write_str(name)?;
            }
            Subject::UnknownKey(key) => write!(formatter, "unknown key `{key}`")?,
            Subject::Table { table, name, key } => {
                if let Some(key) = key {
                    write!(formatter, "{table}.{key} of ")?;
                }
                write!(formatter, "{} {name}", noun_of(table))?;
            }
        }
        match &self.place {
            Some(place) => write!(formatter, " in {place}"),
            None => Ok(()),
        }
    }
}

/// One table of this kind, in a sentence.
pub(crate) fn noun_of(table: &str) -> &str {
    table.trim_start_matches("mqtt.")
}

#[cfg(test)]
mod tests {
    use super::{ConfigError, Position};
    use crate::load::check_contents;
    use crate::redactor::Redactor;

    const MIRROR: &str = "[[mirror]]\nname = 'hq'\nbootstrap = 'a:1'\n";

    fn refusal(file: &str, text: &str) -> ConfigError {
        check_contents(&[(file.into(), text.into())]).unwrap_err()
    }

    #[test]
    fn no_wording_brings_a_message_to_another_machine() {
        let place = "file F line 3";
        let positions = [
            Position::key("memory").at(place),
            Position::unknown_key("memroy").at(place),
            Position::text(place),
            Position::mirror("hq").with_key("topics").at(place),
        ];
        let messages = [
            "SECRET",
            "SECRET is wrong in file F line 3",
            "SECRET: memory; see line 3",
            "memory in file F line 3\nSECRET",
        ];
        for position in positions {
            assert!(position.to_string().ends_with(place), "{position}");
            for message in messages {
                let error = position.clone().error_with_message(message);
                assert_eq!(error.to_string(), message);
                assert_eq!(error.position(), &position);
                assert_eq!(error.redacted(), format!("{position} [redacted]"));
            }
        }
    }

    #[test]
    fn another_machine_learns_the_key_and_the_line_but_no_value() {
        let bridge = "[[mqtt.bridge]]\nname = 'b'\naddress = 'mqtt://secret'\nfilters = 'a'\n\
                      client.id = 'secret'\n";
        let rows = [
            ("shards = 'secret'".to_owned(), "shards in file F line 1"),
            ("\nsecret secret".to_owned(), "file F line 2"),
            (
                "zzz = 'secret'".to_owned(),
                "unknown key `zzz` in file F line 1",
            ),
            (
                format!("{MIRROR}batch.bytes = 'secret'"),
                "mirror.batch.bytes in file F line 4",
            ),
            (
                format!("{MIRROR}proxy.username = 'secret'"),
                "mirror in file F line 1",
            ),
            (
                format!("{bridge}{}", bridge.replace("'b'", "'c'")),
                "mqtt.bridge.client.id of bridge c in file F line 10",
            ),
        ];
        for (text, position) in rows {
            let error = refusal("F", &text);
            assert_eq!(error.position().to_string(), position, "{error}");
            assert_eq!(error.redacted(), format!("{position} [redacted]"));
            assert!(error.to_string().contains("file F line "), "{error}");
        }
    }

    #[test]
    fn the_name_of_a_file_does_not_move_the_position() {
        for file in ["assembly line east.toml", "a: b; c.toml"] {
            let error = refusal(file, "shards = 'secret'");
            let position = format!("shards in file {file} line 1");
            assert!(error.to_string().contains("secret"), "{error}");
            assert_eq!(error.position().to_string(), position);
            let journal = Redactor::default().log(&format!("sluice: {error}"));
            assert_eq!(journal, format!("sluice: {position} [redacted]\n"));
        }
    }

    #[test]
    fn the_line_of_a_table_comes_from_the_position_and_not_from_the_message() {
        let text = format!("{MIRROR}{}", MIRROR.replace("hq", "other"));
        let site_text = check_contents(&[("F".into(), text.into())])
            .unwrap()
            .site_text;
        let message = "mirror.bootstrap of mirror hq";
        for (position, ending) in [
            (Position::mirror("other"), " (file F line 5)"),
            (
                Position::mirror("other").with_key("bootstrap"),
                " (file F line 6)",
            ),
            (
                Position::mirror("other").with_key("topics"),
                " (file F line 5)",
            ),
            (Position::bridge("hq"), ""),
            (Position::key("memory"), ""),
        ] {
            let located = site_text.locate(position.error_with_message(message));
            assert_eq!(located.to_string(), format!("{message}{ending}"));
        }
    }
}
