//! `redact` and `keep`: the built-ins that rewrite a JSON value.
//!
//! Invariants        1. a value is written only after all of it was read as JSON, or if
//!                   [`Unreadable`] lets it pass.

use std::ops::Range;

use json_fields::members::{Members, Position};
use json_fields::reader::{JsonError, Parsed, Reader, may_hold_object};

use super::variables::{Policy, Variables};
use super::{Decision, Refusal};
use crate::limits::PASSED_WORD_BYTES_MAX;

/// What decides about a value that is not JSON.
#[derive(Clone, Copy, Debug)]
enum Unreadable {
    /// `NOT_JSON`, unless the value may hold an object.
    Policy(Policy),
    /// Only a single word passes, such as `OPEN`.
    PassWord,
    /// It passes unless it contains the name of a member.
    PassWithoutNames,
}

/// What both are configured with.
#[derive(Debug)]
pub(super) struct Rewrite {
    pub(super) members: Members,
    not_json: Unreadable,
}

impl Rewrite {
    /// A redaction of all topics meets text and binary values that were never meant for it.
    pub(super) fn for_redact(
        variables: Variables<'_>,
        reads_all_topics: bool,
    ) -> Result<Self, String> {
        let default = match reads_all_topics {
            true => Unreadable::PassWithoutNames,
            false => Unreadable::PassWord,
        };
        let members = |list: &str| Members::at_any_depth(list.split(','));
        Self::new(variables, members, default)
    }

    pub(super) fn for_keep(variables: Variables<'_>) -> Result<Self, String> {
        let members = |list: &str| Members::at_paths(list.split(','));
        Self::new(variables, members, Unreadable::Policy(Policy::Reject))
    }

    fn new(
        variables: Variables<'_>,
        members: fn(&str) -> Result<Members, String>,
        default: Unreadable,
    ) -> Result<Self, String> {
        let members = variables.required("FIELDS", "ssn,who.email", members)?;
        let not_json = match variables.contains("NOT_JSON") {
            true => Unreadable::Policy(variables.optional("NOT_JSON", "", Policy::parse)?),
            false => default,
        };
        Ok(Self { members, not_json })
    }

    /// Writes the value to `out` with `null` for the value of each member, and the rest as it is.
    pub(super) fn redact(&mut self, value: &[u8], out: &mut Vec<u8>) -> Decision {
        let mut copied = 0;
        let mut replace = |range: Range<usize>| {
            out.extend_from_slice(value.get(copied..range.start).unwrap_or_default());
            out.extend_from_slice(b"null");
            copied = range.end;
        };
        let read = Reader::new(value).documents(|reader| match reader.peek() {
            // A document that was serialised twice is one string.
            Some(b'"') if reader.string()?.raw.contains(&b'{') => reader.invalid(),
            Some(b'"') => Ok(()),
            _ => self.members.find(reader, Members::top(), &mut replace),
        });
        match read {
            Err(error) => self.decide_unreadable(value, error),
            Ok(()) if copied == 0 => Decision::Pass,
            Ok(()) => {
                out.extend_from_slice(value.get(copied..).unwrap_or_default());
                Decision::Replace
            }
        }
    }

    /// Writes only the members to `out`, with a line for each document.
    pub(super) fn keep(&mut self, value: &[u8], out: &mut Vec<u8>) -> Decision {
        let read = Reader::new(value).documents(|reader| match reader.peek() {
            Some(b'{' | b'[') => {
                if !out.is_empty() {
                    out.push(b'\n');
                }
                self.copy_kept(reader, Members::top(), out).map(drop)
            }
            // Text can hold anything.
            Some(b'"') => reader.scalar().and_then(|()| reader.invalid()),
            _ => reader.scalar(),
        });
        match read {
            Err(error) => self.decide_unreadable(value, error),
            Ok(()) if out.is_empty() => Decision::Pass,
            Ok(()) => Decision::Replace,
        }
    }

    /// Consumes a value on a path. Writes an object or array with what is kept of it, and nothing
    /// for a scalar. Returns whether it holds a kept member.
    fn copy_kept(
        &mut self,
        reader: &mut Reader<'_>,
        position: Position,
        out: &mut Vec<u8>,
    ) -> Parsed<bool> {
        let mut has_kept = false;
        let closing = match reader.peek() {
            Some(b'{') => {
                out.push(b'{');
                reader.members(|reader, name| {
                    let step = self.members.enter(position, name);
                    has_kept |= self.copy_member(reader, name.raw, step, out)?;
                    Ok(())
                })?;
                b'}'
            }
            Some(b'[') => {
                out.push(b'[');
                reader.elements(|reader| {
                    let start = out.len();
                    has_kept |= self.copy_kept(reader, position, out)?;
                    out.extend((out.len() > start).then_some(b','));
                    Ok(())
                })?;
                b']'
            }
            _ => return reader.scalar().map(|()| false),
        };
        out.pop_if(|last| *last == b',');
        out.push(closing);
        Ok(has_kept)
    }

    /// Consumes the value of a member, and writes the member and a comma if any of it is kept.
    fn copy_member(
        &mut self,
        reader: &mut Reader<'_>,
        name: &[u8],
        (is_wanted, inner): (bool, Position),
        out: &mut Vec<u8>,
    ) -> Parsed<bool> {
        if !is_wanted && !inner.is_on_path() {
            return reader.skip().map(|()| false);
        }
        let start = out.len();
        out.push(b'"');
        out.extend_from_slice(name);
        out.extend_from_slice(b"\":");
        if is_wanted {
            let range = self.members.whole(reader, inner)?;
            out.extend_from_slice(reader.slice(range));
        } else if !self.copy_kept(reader, inner, out)? {
            out.truncate(start);
            return Ok(false);
        }
        out.push(b',');
        Ok(true)
    }

    fn decide_unreadable(&self, value: &[u8], error: JsonError) -> Decision {
        let policy = match self.not_json {
            Unreadable::Policy(policy) => policy,
            _ if is_word(value) => return Decision::Pass,
            Unreadable::PassWithoutNames if !self.has_name(value) => return Decision::Pass,
            Unreadable::PassWord | Unreadable::PassWithoutNames => Policy::Reject,
        };
        match policy {
            Policy::Drop => Decision::Drop,
            _ if may_hold_object(value, error) => Decision::Reject(Refusal::Malformed(error)),
            Policy::Pass | Policy::Reject => policy.decide(Refusal::NotJson),
        }
    }

    /// Whether a value contains the last name of a path.
    fn has_name(&self, value: &[u8]) -> bool {
        let mut paths = self.members.paths().iter();
        paths.any(|path| contains_text(value, path.rsplit('.').next().unwrap_or(path)))
    }
}

fn is_word(value: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.+-".contains(byte);
    value.len() <= PASSED_WORD_BYTES_MAX && value.iter().all(is_allowed)
}

/// Searches in UTF-8, and in UTF-16 for ASCII text, which has a zero between its characters.
fn contains_text(value: &[u8], text: &str) -> bool {
    let text = text.as_bytes();
    let is_wide = |window: &[u8]| {
        window.iter().step_by(2).eq(text) && window.iter().skip(1).step_by(2).all(|byte| *byte == 0)
    };
    // Names are never empty.
    let mut narrow = value.windows(text.len());
    narrow.any(|window| window.first() == text.first() && window == text)
        || value.windows(2 * text.len() - 1).any(is_wide)
}
