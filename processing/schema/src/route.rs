//! From a method, path and query to an action, and the permission that it needs.

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::SUBJECT_BYTES_MAX;

/// A version in a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Selector {
    Latest,
    Number(i32),
}

/// What is wanted of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    Whole,
    Text,
    Subjects,
    Versions,
    ReferencedBy,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Read {
    Root,
    Types,
    Subjects,
    Schemas,
    Versions(String),
    Version(String, Selector, Part),
    Id(i32, Part),
    Level(Option<String>),
    Mode(Option<String>),
}

/// What is done with a schema in the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Submit {
    Lookup,
    Register,
    /// Against one version, or as a registration would.
    Check(Option<Selector>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    DeleteSubject(String),
    DeleteVersion(String, Selector),
    SetLevel(Option<String>),
    DeleteLevel(Option<String>),
    SetMode(Option<String>),
    DeleteMode(Option<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    Read(Read),
    Submit(String, Submit),
    Change(Change),
}

/// The parameters after the question mark.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Query {
    /// The names of the parameters that are `true`.
    flags: Vec<String>,
    pub(crate) subject_prefix: String,
    pub(crate) is_serialized: bool,
    pub(crate) offset: usize,
    pub(crate) limit: Option<usize>,
}

impl Query {
    fn parse(text: &str) -> Result<Self, Error> {
        let mut query = Self::default();
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            let number = || {
                let message = format!("The parameter {name} must be a number, not '{value}'.");
                let number = value.parse::<i64>();
                let number = number.map_err(|_| Error::new(Error::BAD_REQUEST, message))?;
                Ok::<_, Error>(usize::try_from(number).ok())
            };
            match &*name {
                // Clients name all contexts, or the default one, in front of a prefix.
                "subjectPrefix" => {
                    let prefix = value.trim_start_matches(":*:").trim_start_matches(":.:");
                    prefix.clone_into(&mut query.subject_prefix);
                }
                "format" => query.is_serialized = value == "serialized",
                "offset" => query.offset = number()?.unwrap_or(0),
                "limit" => query.limit = number()?,
                _ if value.eq_ignore_ascii_case("true") => query.flags.push(name.into_owned()),
                _ => {}
            }
        }
        Ok(query)
    }

    pub(crate) fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|one| one == flag)
    }
}

/// What a user must be allowed, on a subject or else on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// To read versions.
    Read,
    /// To register.
    Write,
    /// To delete.
    Delete,
    /// To read the level or mode.
    DescribeConfigs,
    /// To change them.
    AlterConfigs,
}

/// A request without its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub(crate) action: Action,
    pub(crate) query: Query,
}

impl Route {
    /// Parses a request line. `path` and `query` are percent-encoded.
    ///
    /// # Errors
    /// There is no such route, or a part of the path is invalid.
    pub fn parse(method: &str, path: &str, query: &str) -> Result<Self, Error> {
        let segments = path.split('/').filter(|segment| !segment.is_empty());
        let segments: Vec<&str> = segments.take(8).collect();
        let Some(action) = action(method, &segments)? else {
            let has_route = |method: &&str| !matches!(action(method, &segments), Ok(None));
            return Err(if ["GET", "POST"].iter().any(has_route) {
                Error::new(Error::METHOD_NOT_ALLOWED, "HTTP 405 Method Not Allowed")
            } else {
                Error::new(Error::NOT_FOUND, "HTTP 404 Not Found")
            });
        };
        let query = Query::parse(query)?;
        Ok(Self { action, query })
    }

    /// Whether handling it may run a parser.
    #[must_use]
    pub const fn parses(&self) -> bool {
        matches!(self.action, Action::Submit(..)) || self.query.is_serialized
    }

    /// For a registration, the lookup of the same schema.
    #[must_use]
    pub fn as_lookup(&self) -> Option<Self> {
        let Action::Submit(subject, Submit::Register) = &self.action else {
            return None;
        };
        Some(Self {
            action: Action::Submit(subject.clone(), Submit::Lookup),
            query: Query::default(),
        })
    }

    /// Whether it may yield records.
    #[must_use]
    pub const fn writes(&self) -> bool {
        matches!(
            self.action,
            Action::Submit(_, Submit::Register) | Action::Change(_)
        )
    }

    /// The permission and its subject. Without one, the response shows only readable subjects.
    #[must_use]
    pub fn permission(&self) -> Option<(Permission, Option<&str>)> {
        Some(match &self.action {
            Action::Read(Read::Version(subject, ..))
                if subject.starts_with(crate::index::CENTRE_SUBJECT_PREFIX) =>
            {
                return None;
            }
            Action::Read(
                Read::Root | Read::Types | Read::Subjects | Read::Schemas | Read::Id(..),
            ) => {
                return None;
            }
            Action::Read(Read::Versions(subject) | Read::Version(subject, ..))
            | Action::Submit(subject, Submit::Lookup | Submit::Check(_)) => {
                (Permission::Read, Some(subject))
            }
            Action::Submit(subject, Submit::Register) => (Permission::Write, Some(subject)),
            Action::Read(Read::Level(subject) | Read::Mode(subject)) => {
                (Permission::DescribeConfigs, subject.as_deref())
            }
            Action::Change(Change::DeleteSubject(subject) | Change::DeleteVersion(subject, _)) => {
                (Permission::Delete, Some(subject))
            }
            Action::Change(
                Change::SetLevel(subject)
                | Change::DeleteLevel(subject)
                | Change::SetMode(subject)
                | Change::DeleteMode(subject),
            ) => (Permission::AlterConfigs, subject.as_deref()),
        })
    }
}

fn action(method: &str, segments: &[&str]) -> Result<Option<Action>, Error> {
    let submit = |name: &str, submit| Ok(Some(Action::Submit(subject(name)?, submit)));
    let scope = |name: &[&str]| name.first().map(|name| subject(name)).transpose();
    let change = match (method, segments) {
        ("GET", _) => return Ok(read(segments)?.map(Action::Read)),
        ("POST", ["subjects", name]) => return submit(name, Submit::Lookup),
        ("POST", ["subjects", name, "versions"]) => return submit(name, Submit::Register),
        ("POST", ["compatibility", "subjects", name, "versions", version @ ..]) => {
            return match version {
                [] => submit(name, Submit::Check(None)),
                [version] => submit(name, Submit::Check(Some(selector(version)?))),
                _ => Ok(None),
            };
        }
        ("DELETE", ["subjects", name]) => Change::DeleteSubject(subject(name)?),
        ("DELETE", ["subjects", name, "versions", version]) => {
            Change::DeleteVersion(subject(name)?, selector(version)?)
        }
        (_, [_, _, _, ..]) => return Ok(None),
        ("PUT", ["config", name @ ..]) => Change::SetLevel(scope(name)?),
        ("DELETE", ["config", name @ ..]) => Change::DeleteLevel(scope(name)?),
        ("PUT", ["mode", name @ ..]) => Change::SetMode(scope(name)?),
        ("DELETE", ["mode", name @ ..]) => Change::DeleteMode(scope(name)?),
        _ => return Ok(None),
    };
    Ok(Some(Action::Change(change)))
}

fn read(segments: &[&str]) -> Result<Option<Read>, Error> {
    Ok(Some(match segments {
        [] => Read::Root,
        ["schemas"] => Read::Schemas,
        ["schemas", "types"] => Read::Types,
        ["schemas", "ids", id, part @ ..] => {
            let part = match part {
                [] => Part::Whole,
                ["schema"] => Part::Text,
                ["subjects"] => Part::Subjects,
                ["versions"] => Part::Versions,
                _ => return Ok(None),
            };
            return Ok(id.parse().ok().map(|id| Read::Id(id, part)));
        }
        ["subjects"] => Read::Subjects,
        ["subjects", name, "versions"] => Read::Versions(subject(name)?),
        ["subjects", name, "versions", version, part @ ..] => {
            let part = match part {
                [] => Part::Whole,
                ["schema"] => Part::Text,
                ["referencedby" | "referencedBy"] => Part::ReferencedBy,
                _ => return Ok(None),
            };
            Read::Version(subject(name)?, selector(version)?, part)
        }
        ["config"] => Read::Level(None),
        ["config", name] => Read::Level(Some(subject(name)?)),
        ["mode"] => Read::Mode(None),
        ["mode", name] => Read::Mode(Some(subject(name)?)),
        _ => return Ok(None),
    }))
}

/// Replaces each `%XX`; `None` if one is malformed or the result is not UTF-8.
pub(crate) fn percent_decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// A subject as a segment of a path.
#[must_use]
pub fn percent_encoded(subject: &str) -> String {
    let encoded: String = form_urlencoded::byte_serialize(subject.as_bytes()).collect();
    encoded.replace('+', "%20")
}

fn subject(segment: &str) -> Result<String, Error> {
    let invalid = |reason: &str| {
        let message = format!("The subject '{segment}' is invalid: {reason}.");
        Error::new(Error::INVALID_SUBJECT, message)
    };
    let name =
        percent_decoded(segment).ok_or_else(|| invalid("it is not percent-encoded UTF-8"))?;
    let name = name.strip_prefix(":.:").unwrap_or(&name);
    if name.is_empty() || name.len() > SUBJECT_BYTES_MAX {
        return Err(invalid(&format!(
            "it must have 1 to {SUBJECT_BYTES_MAX} bytes"
        )));
    }
    if name.chars().any(char::is_control) {
        return Err(invalid("it has a control character"));
    }
    if name.starts_with(":.") {
        return Err(invalid("contexts are not supported"));
    }
    Ok(name.to_owned())
}

fn selector(segment: &str) -> Result<Selector, Error> {
    match segment.parse() {
        Ok(number @ 1..) => Ok(Selector::Number(number)),
        _ if segment == "-1" || segment.eq_ignore_ascii_case("latest") => Ok(Selector::Latest),
        _ => Err(Error::new(
            Error::INVALID_VERSION,
            format!("The version '{segment}' is invalid: use a number from 1, -1 or \"latest\"."),
        )),
    }
}
