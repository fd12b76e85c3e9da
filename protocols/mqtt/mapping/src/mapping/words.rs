//! Splits the text of rules, in which a `{json:…}` may contain the separators.

const PATH_START: &str = "{json:";

/// The length of the `{json:…}` at the start of a text. A brace in quotes belongs to a name.
///
/// `None` if the line ends or another placeholder begins first, so that a missing brace cannot
/// take in the next option or rule.
pub(super) fn path_placeholder_length(text: &str) -> Option<usize> {
    let mut bytes = text.strip_prefix(PATH_START)?.bytes().enumerate();
    let mut is_quoted = false;
    loop {
        match bytes.next()? {
            (_, b'\n') => return None,
            (_, b'"') => is_quoted = !is_quoted,
            (_, b'\\') if is_quoted => _ = bytes.next(),
            (_, b'{') if !is_quoted => return None,
            (index, b'}') if !is_quoted => return Some(PATH_START.len() + index + 1),
            _ => {}
        }
    }
}

/// The lines, or the parts between semicolons.
pub(super) fn lines(text: &str) -> Vec<&str> {
    split(text, |character| matches!(character, '\n' | ';'))
}

/// The parts between white space.
pub(super) fn words(text: &str) -> Vec<&str> {
    split(text, char::is_whitespace)
}

/// The parts that are not empty.
fn split(text: &str, is_separator: fn(char) -> bool) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut placeholder_end = 0;
    for (index, character) in text.char_indices() {
        if index < placeholder_end {
            continue;
        }
        if is_separator(character) {
            parts.extend(text.get(start..index));
            start = index + character.len_utf8();
        } else if let Some(length) = text.get(index..).and_then(path_placeholder_length) {
            placeholder_end = index + length;
        }
    }
    parts.extend(text.get(start..));
    parts.retain(|part| !part.is_empty());
    parts
}
