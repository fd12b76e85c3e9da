//! The members of a JSON value under their paths, such as `motor.rpm` or `values.0`.
//!
//! `serde_json` checks the text and finds the end of each member. Its `Value` would reorder the
//! members and round the numbers.

use serde::de::IgnoredAny;

use super::MEMBERS_MAX;
use super::cell::{Cell, NOT_FINITE};

/// What lies deeper stays JSON.
const DEPTH_MAX: usize = 8;

/// Bytes of a path. A value with a longer one is not taken apart.
const PATH_BYTES_MAX: usize = 256;

/// Bytes of a value in which `NaN` is accepted, because that costs a copy for each nested one.
const MASKED_BYTES_MAX: usize = 4096;

/// Empty unless the value is a JSON object or array within the bounds.
pub(super) fn of(value: &[u8]) -> Vec<(String, Cell<'_>)> {
    let mut members = Vec::new();
    let text = std::str::from_utf8(value).unwrap_or_default();
    // Firmware in C often sends the terminator of its string.
    let text = text
        .trim_start_matches('\u{feff}')
        .trim_end_matches('\0')
        .trim_ascii();
    let is_json = split_first(text).is_some_and(|(_, rest)| rest.is_empty());
    match is_json && collect(text, "", 0, &mut members).is_some() {
        true => members,
        false => Vec::new(),
    }
}

/// A short text with a padded zero for each `NaN` and its like, so that the parser finds its end.
fn masked(text: &str) -> Option<String> {
    let mask = |part: &str| {
        let bare = part.trim_ascii_start();
        match NOT_FINITE.iter().find(|word| bare.starts_with(**word)) {
            Some(word) => part.replacen(word, &format!("{:1$}", "0", word.len()), 1),
            None => part.to_owned(),
        }
    };
    (text.len() <= MASKED_BYTES_MAX)
        .then(|| text.split_inclusive([':', ',', '[']).map(mask).collect())
}

/// The first JSON value of a text, and what follows the separator after it.
fn split_first(text: &str) -> Option<(&str, &str)> {
    let end_in = |json: &str| {
        let mut values = serde_json::Deserializer::from_str(json).into_iter::<IgnoredAny>();
        values.next()?.ok().map(|_| values.byte_offset())
    };
    let start = text.trim_ascii_start();
    let end = match NOT_FINITE.iter().find(|word| start.starts_with(**word)) {
        Some(word) => text.len() - start.len() + word.len(),
        None if start.starts_with(['{', '[']) => end_in(text).or_else(|| end_in(&masked(text)?))?,
        None => end_in(text)?,
    };
    let (first, rest) = text.split_at_checked(end)?;
    let rest = rest.trim_ascii_start();
    Some((
        first.trim_ascii_start(),
        rest.strip_prefix([',', ':']).unwrap_or(rest),
    ))
}

/// The names and texts in valid JSON; `None` for a scalar, and if there are none or too many.
fn children(json: &str) -> Option<Vec<(String, &str)>> {
    let (mut rest, mut found) = (json.strip_prefix(['{', '['])?, Vec::new());
    while let Some((mut child, after)) = split_first(rest) {
        rest = after;
        let mut name = found.len().to_string();
        if json.starts_with('{') {
            name = serde_json::from_str(child).ok()?;
            (child, rest) = split_first(rest)?;
        }
        if found.len() == MEMBERS_MAX {
            return None;
        }
        found.push((name, child));
    }
    Some(found).filter(|found| !found.is_empty())
}

/// Elements such as Sparkplug's metrics change their positions, so their `name` makes the column.
fn own_name(element: &str) -> Option<String> {
    let members = children(element)?;
    serde_json::from_str(members.iter().find(|(name, _)| name == "name")?.1).ok()
}

fn collect<'a>(
    json: &'a str,
    path: &str,
    depth: usize,
    members: &mut Vec<(String, Cell<'a>)>,
) -> Option<()> {
    if path.len() > PATH_BYTES_MAX || members.len() == MEMBERS_MAX {
        return None;
    }
    let Some(children) = children(json).filter(|_| depth < DEPTH_MAX) else {
        return (depth > 0).then(|| members.push((path.to_owned(), Cell::of_json(json))));
    };
    for (name, child) in children {
        let name = json
            .starts_with('[')
            .then(|| own_name(child))
            .flatten()
            .unwrap_or(name);
        let path = if depth == 0 {
            name
        } else {
            format!("{path}.{name}")
        };
        collect(child, &path, depth + 1, members)?;
    }
    Some(())
}
