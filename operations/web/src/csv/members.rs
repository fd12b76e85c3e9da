//! The members of a JSON value under their paths, such as `motor.rpm` or `values.0`.
//!
//! They keep their order, and numbers keep their spelling.

use json_fields::reader::Reader;

use super::MEMBERS_MAX;
use super::cell::Cell;

/// What lies deeper stays JSON.
const DEPTH_MAX: usize = 8;

/// Bytes of a path. A value with a longer one is not taken apart.
const PATH_BYTES_MAX: usize = 256;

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

/// The first JSON value of a text, and what follows the separator after it.
fn split_first(text: &str) -> Option<(&str, &str)> {
    let range = Reader::new(text.as_bytes())
        .span(Reader::skip_unlimited)
        .ok()?;
    let (first, rest) = text.split_at_checked(range.end)?;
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
