//! What the examples share: finding and replacing members of a JSON document.
//!
//! Scanning the bytes is several times faster in an interpreter than building a tree with
//! `serde_json`, and leaves the rest of the document as it is. It does not validate the document.

use std::error::Error;
use std::ops::Range;

/// An error makes the broker retry the record, and then reject it.
pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The value of the first member at or after `from`, at any depth, whose name is wanted.
pub fn find(
    json: &[u8],
    mut from: usize,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Option<Range<usize>>> {
    while let Some(distance) = json[from..].iter().position(|byte| *byte == b'"') {
        let start = from + distance;
        let (end, has_escape) = end_of_string(json, start)?;
        from = skip_spaces(json, end);
        if json.get(from) != Some(&b':') {
            continue;
        }
        let name = &json[start + 1..end - 1];
        if (has_escape && is_wanted(&unescape(name))) || is_wanted(name) {
            let value = skip_spaces(json, from + 1);
            return Ok(Some(value..end_of_value(json, value)?));
        }
    }
    Ok(None)
}

/// The document with `null` as the value of every member that has one of these names.
pub fn redact(json: &[u8], names: &[String]) -> Result<Vec<u8>> {
    if !matches!(json.get(skip_spaces(json, 0)), Some(b'{' | b'[')) {
        return Err("the value is not a JSON object or array".into());
    }
    let is_wanted = |name: &[u8]| names.iter().any(|one| one.as_bytes() == name);
    let (mut redacted, mut from) = (Vec::with_capacity(json.len()), 0);
    while let Some(value) = find(json, from, is_wanted)? {
        redacted.extend_from_slice(&json[from..value.start]);
        redacted.extend_from_slice(b"null");
        from = value.end;
    }
    redacted.extend_from_slice(&json[from..]);
    Ok(redacted)
}

/// The number in the first member of this name, and where it stands.
pub fn number(json: &[u8], name: &str) -> Result<Option<(f64, Range<usize>)>> {
    let Some(value) = find(json, 0, |found| found == name.as_bytes())? else {
        return Ok(None);
    };
    match str::from_utf8(&json[value.clone()])?.parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(Some((number, value))),
        _ => Err(format!("`{name}` is not a number").into()),
    }
}

/// The value of `--var NAME=VALUE`, or a default. A panic at the start fails the deployment.
pub fn variable<T: std::str::FromStr>(name: &str, default: &str) -> T {
    let text = std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let parsed = text.parse();
    parsed.unwrap_or_else(|_| panic!("invalid value `{text}` for the variable {name}"))
}

fn skip_spaces(json: &[u8], mut index: usize) -> usize {
    while json.get(index).is_some_and(u8::is_ascii_whitespace) {
        index += 1;
    }
    index
}

/// The index after the closing quote, and whether the string has an escape.
fn end_of_string(json: &[u8], quote: usize) -> Result<(usize, bool)> {
    let (mut index, mut has_escape) = (quote + 1, false);
    while let Some(&byte) = json.get(index) {
        match byte {
            b'"' => return Ok((index + 1, has_escape)),
            b'\\' => (index, has_escape) = (index + 2, true),
            _ => index += 1,
        }
    }
    Err("a JSON string is not closed".into())
}

fn end_of_value(json: &[u8], mut index: usize) -> Result<usize> {
    let mut depth = 0_u32;
    while let Some(&byte) = json.get(index) {
        match byte {
            b',' | b'}' | b']' | b' ' | b'\t' | b'\r' | b'\n' if depth == 0 => return Ok(index),
            b'"' => index = end_of_string(json, index)?.0 - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        index += 1;
    }
    Err("the JSON document is cut off".into())
}

/// Resolves `\uXXXX`, which Python writes for every letter outside ASCII.
fn unescape(name: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(name);
    let mut parts = text.split("\\u");
    let mut units: Vec<u16> = parts.next().unwrap_or("").encode_utf16().collect();
    for part in parts {
        let (digits, rest) = part.split_at_checked(4).unwrap_or(("", part));
        units.extend(u16::from_str_radix(digits, 16));
        units.extend(rest.encode_utf16());
    }
    String::from_utf16_lossy(&units).into_bytes()
}
