//! The JSON members that a built-in is configured with, and finding them in a value.
//!
//! A path is compared as text, so `who.email` also finds a member that has a dot in its name.
//! Arrays do not count in a path: it leads through each of their elements.

use std::ops::Range;

use crate::limits::MEMBERS_MAX;
use crate::reader::{Parsed, Reader, Text};

/// Begins a path that counts only from the top of a document, as in JSONPath.
pub(crate) const TOP_PREFIX: &str = "$.";

/// Ends a member that need not occur.
pub(crate) const RARE_SUFFIX: char = '?';

/// The fault of a path in the notation of another tool.
pub(crate) const NOT_A_MEMBER: &str = "is not a member";

/// A set of members, a bit for each.
type Mask = u64;

/// The paths that lead through the value being read, and how many of their bytes are matched.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    paths: Mask,
    matched_bytes: usize,
    /// The members that have this value.
    found: Mask,
}

impl Position {
    /// Whether a wanted member can be inside the value.
    #[must_use]
    #[inline]
    pub fn is_on_path(self) -> bool {
        self.paths != 0
    }

    /// The index of the first wanted member that has this value.
    #[must_use]
    #[inline]
    pub fn member_index(self) -> Option<usize> {
        (self.found != 0).then(|| self.found.trailing_zeros() as usize)
    }
}

/// Members by path, and which of them have occurred.
#[derive(Debug)]
pub struct Members {
    paths: Vec<String>,
    /// Those that are also names at any depth.
    anywhere: Mask,
    seen: Mask,
    /// Those that need not occur.
    rare: Mask,
    /// Those that have occurred since [`Members::take_presence`].
    present: Mask,
    /// A name whose escapes are resolved.
    scratch: Vec<u8>,
}

impl Members {
    /// Members that count from the top of a document only.
    pub fn at_paths<'a>(list: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        Self::at_any_depth(list).map(|members| Self {
            anywhere: 0,
            ..members
        })
    }

    /// Members that have one of these as their path or, unless it begins with `$.`, as their name.
    pub fn at_any_depth<'a>(list: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let (mut paths, mut anywhere, mut seen) = (Vec::new(), 0, 0);
        for written in list.into_iter().map(str::trim) {
            if paths.len() == MEMBERS_MAX {
                return Err(format!("at most {MEMBERS_MAX} members can be named"));
            }
            seen |= Mask::from(written.ends_with(RARE_SUFFIX)) << paths.len();
            anywhere |= Mask::from(!written.starts_with(TOP_PREFIX)) << paths.len();
            paths.push(checked_path(written)?.to_owned());
        }
        Ok(Self {
            paths,
            anywhere,
            seen,
            rare: seen,
            present: 0,
            scratch: Vec::new(),
        })
    }

    /// The paths of the members that no value has had.
    pub fn unseen(&self) -> impl Iterator<Item = &str> {
        let paths = self.paths.iter().enumerate();
        let unseen = paths.filter(|(index, _)| self.seen & (1 << index) == 0);
        unseen.map(|(_, path)| path.as_str())
    }

    /// The path of each member.
    pub fn paths(&self) -> &[String] {
        &self.paths
    }

    /// For each member, whether it has occurred since the last call; `None` for a rare one.
    pub fn take_presence(&mut self) -> impl Iterator<Item = Option<bool>> + use<> {
        let (present, rare) = (std::mem::take(&mut self.present), self.rare);
        let bits = (0..self.paths.len()).map(|index| 1 << index);
        bits.map(move |bit: Mask| (rare & bit == 0).then_some(present & bit != 0))
    }

    /// Counts all as seen: the value is itself what was looked for.
    pub fn mark_all_seen(&mut self) {
        self.seen = Mask::MAX;
        self.present = Mask::MAX;
    }

    /// Counts the member with this index as seen: the value is itself that member.
    pub fn mark_seen(&mut self, index: usize) {
        self.seen |= 1 << index;
        self.present |= 1 << index;
    }

    /// Frees the memory that a long name has taken.
    pub fn release_scratch(&mut self) {
        self.scratch = Vec::new();
    }

    /// The position of a document.
    #[must_use]
    #[inline]
    pub const fn top() -> Position {
        Position {
            paths: Mask::MAX,
            matched_bytes: 0,
            found: 0,
        }
    }

    /// Steps into a member: whether it is wanted, and the position of its value.
    #[inline]
    pub fn enter(&mut self, outer: Position, name: Text<'_>) -> (bool, Position) {
        let name = name.decoded(&mut self.scratch);
        let (mut found, mut paths) = (0, 0);
        for (index, path) in self.paths.iter().enumerate() {
            let (bit, path): (Mask, _) = (1 << index, path.as_bytes());
            if self.anywhere & bit != 0 && path == name {
                found |= bit;
            } else if outer.paths & bit != 0 {
                let rest = path.get(outer.matched_bytes..).unwrap_or_default();
                match step(rest, name) {
                    Step::Found => found |= bit,
                    Step::Inside => paths |= bit,
                    Step::Elsewhere => {}
                }
            }
        }
        self.seen |= found;
        self.present |= found;
        let inner = Position {
            paths,
            matched_bytes: outer.matched_bytes + name.len() + 1,
            found,
        };
        (found != 0, inner)
    }

    /// Consumes a value and reports where the values of the wanted members in it are, in order.
    /// One inside another is not reported.
    pub fn find(
        &mut self,
        reader: &mut Reader<'_>,
        position: Position,
        report: &mut dyn FnMut(Range<usize>),
    ) -> Parsed {
        match reader.peek() {
            Some(b'{') => reader.members(|reader, name| match self.enter(position, name) {
                (true, inner) => self.whole(reader, inner).map(&mut *report),
                (false, inner) => self.find(reader, inner, report),
            }),
            Some(b'[') => reader.elements(|reader| self.find(reader, position, report)),
            _ => reader.scalar(),
        }
    }

    /// Consumes the value of a wanted member and returns where it is. Others in it count as seen.
    pub fn whole(&mut self, reader: &mut Reader<'_>, inner: Position) -> Parsed<Range<usize>> {
        reader.span(|reader| self.find(reader, inner, &mut drop))
    }

    /// Reads a whole value and calls `each` with the value of every wanted member.
    pub fn for_each<'a>(&mut self, value: &'a [u8], mut each: impl FnMut(&'a [u8])) -> Parsed {
        let mut report = |range: Range<usize>| each(value.get(range).unwrap_or_default());
        Reader::new(value).documents(|reader| self.find(reader, Self::top(), &mut report))
    }
}

/// Where a path leads, relative to a member.
pub(crate) enum Step {
    Found,
    Inside,
    Elsewhere,
}

#[inline]
pub(crate) fn step(path: &[u8], name: &[u8]) -> Step {
    match path.split_at_checked(name.len()) {
        Some((segment, [])) if segment == name => Step::Found,
        Some((segment, [b'.', ..])) if segment == name => Step::Inside,
        _ => Step::Elsewhere,
    }
}

/// The path without its prefix and suffix. Refuses the notations of other tools: taken as a name,
/// they would match nothing.
fn checked_path(written: &str) -> Result<&str, String> {
    let written = written.strip_suffix(RARE_SUFFIX).unwrap_or(written);
    let path = written.strip_prefix(TOP_PREFIX).unwrap_or(written);
    let is_foreign = written.starts_with('/') || path.contains(['"', '\'', ';', ',']);
    match path
        .split('.')
        .find_map(fault_of_name)
        .or_else(|| is_foreign.then_some(NOT_A_MEMBER))
    {
        None => Ok(path),
        Some(reason) => Err(format!(
            "`{written}` {reason}; write a member like `ssn` or `who.email`"
        )),
    }
}

/// Why a name without quotes is not taken as it is written.
pub(crate) fn fault_of_name(name: &str) -> Option<&'static str> {
    let is_index = |rest: &str| rest.starts_with(|sign| matches!(sign, ']' | '0'..='9'));
    if name.is_empty() {
        Some("has an empty name")
    } else if name.contains('*') || name.split('[').skip(1).any(is_index) {
        Some("has a wildcard or an index, but a path leads through arrays by itself")
    } else {
        None
    }
}
