//! `redact` and `keep`: the built-ins that rewrite a JSON value.
//!
//! Invariants        1. a value is written only after all of it was read as JSON, or if it holds
//!                   no object and `NOT_JSON` lets it pass.

use std::ops::Range;

use json_fields::members::{Members, Position};
use json_fields::reader::{JsonError, Parsed, Reader, may_hold_object};

use super::variables::{Policy, Variables};
use super::{Decision, Refusal};

/// What both are configured with.
#[derive(Debug)]
pub(super) struct Rewrite {
    pub(super) members: Members,
    not_json: Policy,
}

impl Rewrite {
    pub(super) fn for_redact(variables: Variables<'_>) -> Result<Self, String> {
        Self::new(variables, |list| Members::at_any_depth(list.split(',')))
    }

    pub(super) fn for_keep(variables: Variables<'_>) -> Result<Self, String> {
        Self::new(variables, |list| Members::at_paths(list.split(',')))
    }

    fn new(
        variables: Variables<'_>,
        members: fn(&str) -> Result<Members, String>,
    ) -> Result<Self, String> {
        Ok(Self {
            members: variables.required("FIELDS", "ssn,who.email", members)?,
            not_json: variables.optional("NOT_JSON", "reject", Policy::parse)?,
        })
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
        match self.not_json {
            Policy::Drop => Decision::Drop,
            _ if may_hold_object(value, error) => Decision::Reject(Refusal::Malformed(error)),
            policy @ (Policy::Pass | Policy::Reject) => policy.decide(Refusal::NotJson),
        }
    }
}
