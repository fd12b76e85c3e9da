//! The members of a JSON value under their paths, such as `motor.rpm` or `values.0`.
//!
//! They keep their order, and numbers keep their spelling. One pass validates a value and finds its
//! members; only an object in an array is read ahead, for its name.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;

use json_fields::reader::{Parsed, Reader, Text};

use super::MEMBERS_MAX;

/// What lies deeper stays JSON.
const DEPTH_MAX: usize = 8;

/// Bytes of a path. A value with a longer one is not taken apart.
const PATH_BYTES_MAX: usize = 256;

/// The buffers for the members of one value, which the next value reuses.
#[derive(Debug, Default)]
pub(super) struct Members {
    members: Vec<Member>,
    /// The paths of all members, one after the other.
    paths: String,
    /// The path of the value that is being read.
    path: String,
    /// A path was too long, or there were too many members.
    exceeds_limits: bool,
}

#[derive(Debug)]
struct Member {
    /// In [`Members::paths`].
    path: Range<usize>,
    /// In the record's text.
    json: Range<usize>,
}

impl Members {
    /// The path and JSON of each member. Empty unless the value is a JSON object or array within
    /// the bounds.
    pub(super) fn read<'m, 'a: 'm>(
        &'m mut self,
        value: &'a [u8],
    ) -> impl ExactSizeIterator<Item = (&'m str, &'a str)> + Clone {
        // Firmware in C often sends the terminator of its string.
        let text = str::from_utf8(value)
            .unwrap_or_default()
            .trim_start_matches('\u{feff}')
            .trim_end_matches('\0')
            .trim_ascii();
        self.members.clear();
        self.paths.clear();
        self.path.clear();
        self.exceeds_limits = false;
        let range = Reader::new(text.as_bytes()).span(|reader| self.read_value(reader, 0));
        let rest = range.ok().and_then(|range| text.get(range.end..));
        let is_json = matches!(rest.map(str::trim_ascii_start), Some("" | "," | ":"));
        if !is_json || self.exceeds_limits {
            self.members.clear();
        }
        self.path.clear();
        self.path.shrink_to(2 * PATH_BYTES_MAX);
        let paths = &self.paths;
        self.members.iter().map(move |member| {
            let path = paths.get(member.path.clone()).unwrap_or_default();
            (path, text.get(member.json.clone()).unwrap_or_default())
        })
    }

    /// Consumes a value, and adds its members or else the value itself.
    fn read_value(&mut self, reader: &mut Reader<'_>, depth: usize) -> Parsed {
        let (member_count, path_start) = (self.members.len(), self.paths.len());
        self.exceeds_limits |= self.path.len() > PATH_BYTES_MAX || member_count == MEMBERS_MAX;
        if self.exceeds_limits {
            return reader.skip_unlimited();
        }
        let mut is_split = false;
        let json = reader.span(|reader| {
            is_split = self.read_children(reader, depth)?;
            Ok(())
        })?;
        if is_split {
            return Ok(());
        }
        self.members.truncate(member_count);
        self.paths.truncate(path_start);
        self.exceeds_limits = false;
        if depth > 0 {
            self.paths.push_str(&self.path);
            let path = path_start..self.paths.len();
            self.members.push(Member { path, json });
        }
        Ok(())
    }

    /// Consumes a value. Returns false for a scalar, and if it has no children or too many.
    fn read_children(&mut self, reader: &mut Reader<'_>, depth: usize) -> Parsed<bool> {
        let Some(bracket @ (b'{' | b'[')) = reader.peek().filter(|_| depth < DEPTH_MAX) else {
            return reader.skip_unlimited().map(|()| false);
        };
        let path_bytes = self.path.len();
        if depth > 0 {
            self.path.push('.');
        }
        let prefix_bytes = self.path.len();
        let (mut child_count, mut has_valid_names) = (0, true);
        let mut read_child = |reader: &mut Reader<'_>, name: Option<Cow<'_, str>>| {
            self.path.truncate(prefix_bytes);
            match name {
                Some(name) => self.path.push_str(&name),
                None => _ = write!(self.path, "{child_count}"),
            }
            child_count += 1;
            self.read_value(reader, depth + 1)
        };
        match bracket {
            b'{' => reader.members(|reader, name| {
                let name = unescaped(name);
                has_valid_names &= name.is_some();
                read_child(reader, name)
            }),
            _ => reader.elements(|reader| {
                let name = own_name(reader.clone());
                read_child(reader, name)
            }),
        }?;
        self.path.truncate(path_bytes);
        Ok(has_valid_names && (1..=MEMBERS_MAX).contains(&child_count))
    }
}

/// `None` for a string with an unpaired surrogate.
fn unescaped(text: Text<'_>) -> Option<Cow<'_, str>> {
    let raw = str::from_utf8(text.raw).ok()?;
    match text.raw.contains(&b'\\') {
        true => serde_json::from_str(&format!("\"{raw}\""))
            .ok()
            .map(Cow::Owned),
        false => Some(raw.into()),
    }
}

/// Elements such as Sparkplug's metrics change their positions, so their `name` makes the column.
fn own_name(mut element: Reader<'_>) -> Option<Cow<'_, str>> {
    if element.peek() != Some(b'{') {
        return None;
    }
    let (mut own_name, mut member_count) = (None, 0);
    let outcome = element.members(|reader, name| {
        member_count += 1;
        let Some(name) = unescaped(name).filter(|_| member_count <= MEMBERS_MAX) else {
            return reader.invalid();
        };
        let json = reader.span(Reader::skip_unlimited)?;
        if name == "name" {
            own_name.get_or_insert(json);
        }
        Ok(())
    });
    let json = element.slice(outcome.ok().and(own_name)?);
    unescaped(Reader::new(json).string().ok()?)
}
