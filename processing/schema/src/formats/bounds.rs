//! Checks that come before a parser, and the budget of a recursive walk.

use std::borrow::Cow;
use std::cell::Cell;

use serde_json::Value;

use crate::definition::Format;
use crate::json_text::{characters, json_elements};
use crate::limits::{ELEMENTS_MAX, JSON_NESTING_MAX, RECURSION_MAX, STEPS_MAX};

/// JSON text without the white space between its tokens.
pub(super) fn minified(text: &str) -> String {
    let kept = characters(text).filter(|(one, in_string)| *in_string || !one.is_ascii_whitespace());
    kept.map(|(character, _)| character).collect()
}

/// JSON text with spaces in place of its comments, which Java's Avro library allows. Errors still
/// have their lines and columns.
pub(super) fn without_comments(text: &str) -> String {
    let (mut kept, mut rest) = (String::with_capacity(text.len()), text);
    let (mut in_string, mut is_escaped) = (false, false);
    while let Some(character) = rest.chars().next() {
        let comment_length = match rest.split_at_checked(2) {
            Some(("//", _)) if !in_string => rest.find(['\n', '\r']).or(Some(rest.len())),
            Some(("/*", after)) if !in_string => match after.find("*/") {
                Some(end) => Some(end + 4),
                // The parser reports it.
                None => break,
            },
            Some(_) | None => None,
        };
        let (taken, after) = rest.split_at(comment_length.unwrap_or_else(|| character.len_utf8()));
        rest = after;
        if comment_length.is_some() {
            kept.extend(taken.chars().map(|one| if one == '\n' { one } else { ' ' }));
        } else {
            in_string ^= character == '"' && !is_escaped;
            is_escaped = in_string && character == '\\' && !is_escaped;
            kept.push(character);
        }
    }
    kept + rest
}

pub(super) fn check_elements(elements: usize) -> Result<(), String> {
    if elements > ELEMENTS_MAX {
        return Err(format!("it has more than {ELEMENTS_MAX} elements"));
    }
    Ok(())
}

fn parse_json(text: &str) -> Result<Value, String> {
    let parsed = serde_json::from_str(text.trim_start_matches('\u{feff}'));
    parsed.map_err(|error| format!("it is not JSON: {error}"))
}

/// The documents of a bundle in a JSON format: its dependencies, and last the schema itself.
pub(super) fn parse_documents(bundle: &crate::Bundle) -> Result<Vec<Value>, String> {
    let dependencies = bundle.dependencies.iter().map(|one| &one.definition);
    let texts: Vec<Cow<'_, str>> = dependencies
        .chain([&bundle.definition])
        .map(|one| match one.format {
            Format::Avro => Cow::Owned(without_comments(&one.text)),
            Format::Json | Format::Protobuf => Cow::Borrowed(one.text.as_str()),
        })
        .collect();
    let texts = texts.iter().map(|text| &**text);
    check_elements(
        texts
            .clone()
            .map(|text| json_elements(text, JSON_NESTING_MAX))
            .sum::<Result<_, _>>()?,
    )?;
    texts.map(parse_json).collect()
}

/// Steps and depth that a walk may still use. Once it has run out, every step fails.
#[derive(Default)]
pub(super) struct Budget {
    steps: Cell<usize>,
    depth: Cell<usize>,
}

impl Budget {
    pub(super) fn spend(&self, steps: usize) -> Result<(), String> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > STEPS_MAX {
            return Err(format!(
                "it takes more than {STEPS_MAX} steps or {RECURSION_MAX} levels"
            ));
        }
        Ok(())
    }

    /// Takes a step one level down.
    pub(super) fn descend<T>(&self, walk: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        let depth = self.depth.get();
        self.spend(if depth < RECURSION_MAX { 1 } else { usize::MAX })?;
        self.depth.set(depth + 1);
        let result = walk();
        self.depth.set(depth);
        result
    }
}

/// The steps for handling a text.
pub(super) const fn steps_for(text: &str) -> usize {
    1 + (text.len() >> 8)
}

/// Reads a base-128 number from the front of `bytes`.
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Reads a signed number as Avro writes it.
pub(super) fn zigzag(bytes: &mut &[u8]) -> Option<i64> {
    let number = varint(bytes)?;
    Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
}
