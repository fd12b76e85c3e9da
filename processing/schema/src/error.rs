//! Errors with the codes of Confluent's API.

use serde::{Deserialize, Serialize};

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The first three digits are the HTTP status.
    pub error_code: u32,
    /// What is wrong, and where.
    pub message: String,
}

/// A message quotes the user's text, which is cut after this many characters.
const MESSAGE_CHARACTERS_MAX: usize = 2_000;

impl Error {
    /// The request is malformed.
    pub const BAD_REQUEST: u32 = 400;
    /// The user lacks a permission.
    pub const FORBIDDEN: u32 = 40301;
    /// No such route.
    pub const NOT_FOUND: u32 = 404;
    pub(crate) const SUBJECT_NOT_FOUND: u32 = 40401;
    pub(crate) const VERSION_NOT_FOUND: u32 = 40402;
    /// No such id, or the subject does not have the schema.
    pub const SCHEMA_NOT_FOUND: u32 = 40403;
    pub(crate) const SUBJECT_SOFT_DELETED: u32 = 40404;
    pub(crate) const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
    pub(crate) const VERSION_SOFT_DELETED: u32 = 40406;
    pub(crate) const VERSION_NOT_SOFT_DELETED: u32 = 40407;
    pub(crate) const NO_SUBJECT_LEVEL: u32 = 40408;
    pub(crate) const NO_SUBJECT_MODE: u32 = 40409;
    pub(crate) const METHOD_NOT_ALLOWED: u32 = 405;
    pub(crate) const INCOMPATIBLE: u32 = 409;
    /// The schema cannot be parsed.
    pub const INVALID_SCHEMA: u32 = 42201;
    pub(crate) const INVALID_VERSION: u32 = 42202;
    pub(crate) const INVALID_LEVEL: u32 = 42203;
    pub(crate) const INVALID_MODE: u32 = 42204;
    pub(crate) const NOT_PERMITTED: u32 = 42205;
    pub(crate) const REFERENCED: u32 = 42206;
    /// The id names another schema.
    pub const ID_MISMATCH: u32 = 42207;
    pub(crate) const INVALID_SUBJECT: u32 = 42208;
    /// A limit was reached.
    pub const TOO_LARGE: u32 = 42209;
    /// The topic cannot be read or written.
    pub const STORE_FAILED: u32 = 50001;
    /// The outcome is unknown.
    pub const TIMEOUT: u32 = 50002;
    /// The leader did not respond; the outcome is unknown.
    pub const FORWARDING_FAILED: u32 = 50003;
    /// The topic has no leader.
    pub const NO_LEADER: u32 = 50004;

    /// An error with one of the codes above.
    #[must_use]
    pub fn new(error_code: u32, message: impl AsRef<str>) -> Self {
        let characters = message.as_ref().chars();
        Self {
            error_code,
            message: characters.take(MESSAGE_CHARACTERS_MAX).collect(),
        }
    }

    /// The HTTP status.
    #[must_use]
    pub fn status(&self) -> u16 {
        let status = match self.error_code {
            code @ ..1_000 => code,
            code => code.div_euclid(100),
        };
        u16::try_from(status).unwrap_or(500)
    }

    pub(crate) fn no_subject(subject: &str) -> Self {
        let message = format!("Subject '{subject}' not found.");
        Self::new(Self::SUBJECT_NOT_FOUND, message)
    }

    pub(crate) fn invalid_schema(reason: impl AsRef<str>) -> Self {
        let message = format!("Invalid schema: {}", reason.as_ref());
        Self::new(Self::INVALID_SCHEMA, message)
    }
}
