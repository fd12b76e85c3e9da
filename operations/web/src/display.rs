//! The bytes of a record as JSON, text or hex. The result is plain text; the templates escape it.

use json_fields::reader::Reader;

use crate::limits::TEXT_CHARACTERS_MAX;
use crate::search::Excerpt;

/// Deeper JSON is not indented further, so that its size stays in proportion.
const INDENT_LEVELS_MAX: usize = 8;

/// `format` is `json`, `text` or `hex`; anything else chooses between text and hex.
pub(crate) fn show(excerpt: &Excerpt, format: &str) -> String {
    let bytes = excerpt.bytes.as_slice();
    match (format, as_text(excerpt)) {
        ("json", Some(text)) if Reader::new(text.as_bytes()).documents(Reader::skip).is_ok() => {
            visible(&indent(text))
        }
        ("text", _) => visible(&String::from_utf8_lossy(bytes)),
        ("hex", _) | (_, None) => hex(bytes),
        (_, Some(text)) => visible(text),
    }
}

/// A value without the NUL that firmware in C often sends after a string, or the NULs that fill its
/// buffer. What may be a small little-endian integer stays whole: 53 must not be read as `5`.
pub(crate) fn without_terminator(value: &[u8]) -> &[u8] {
    let nul_count = value.iter().rev().take_while(|byte| **byte == 0).count();
    let text = value.split_at(value.len() - nul_count).0;
    match (text.len(), value.len()) {
        (0, _) | (1..=2, 2 | 4 | 8) => value,
        _ => text,
    }
}

/// A value that is only a number. Sensors write some that JSON does not allow, such as `+21.5`.
pub(crate) fn plain_number(value: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(without_terminator(value)).ok()?;
    text.trim_ascii()
        .parse()
        .ok()
        .filter(|number: &f64| number.is_finite())
}

/// The text, unless it is binary. An excerpt may end inside a character.
pub(crate) fn as_text(excerpt: &Excerpt) -> Option<&str> {
    let text = match std::str::from_utf8(without_terminator(&excerpt.bytes)) {
        Ok(text) => text,
        Err(error) if excerpt.is_partial() && error.error_len().is_none() => {
            excerpt.bytes.utf8_chunks().next()?.valid()
        }
        Err(_) => return None,
    };
    let is_binary = |sign: char| sign.is_control() && !sign.is_ascii_whitespace();
    (!text.contains(is_binary)).then_some(text)
}

/// A name or message that a client chose, cut to a length that a table can show.
pub(crate) fn shortened(text: &str) -> String {
    let mut signs = text.chars();
    let start: String = signs.by_ref().take(TEXT_CHARACTERS_MAX).collect();
    visible(&start) + signs.next().map_or("", |_| "…")
}

/// Escapes the characters that are invisible or reverse the direction of the text around them.
pub(crate) fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for sign in text.chars() {
        let is_directional = matches!(sign, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match is_directional || sign.is_control() && !matches!(sign, '\n' | '\t') {
            true => shown.extend(sign.escape_default()),
            false => shown.push(sign),
        }
    }
    shown
}

fn hex(bytes: &[u8]) -> String {
    let line = |row: &[u8]| Vec::from_iter(row.iter().map(|byte| format!("{byte:02x}"))).join(" ");
    Vec::from_iter(bytes.chunks(16).map(line)).join("\n")
}

/// Indents valid JSON. Parsing and printing it would reorder fields and round numbers.
fn indent(json: &str) -> String {
    let mut text = String::new();
    let (mut depth, mut is_in_string, mut is_escaped) = (0_usize, false, false);
    let new_line = |text: &mut String, depth: usize| {
        text.push('\n');
        text.push_str(&"  ".repeat(depth.min(INDENT_LEVELS_MAX)));
    };
    for sign in json.chars() {
        match sign {
            _ if is_in_string => {
                is_in_string = is_escaped || sign != '"';
                is_escaped = !is_escaped && sign == '\\';
                text.push(sign);
            }
            '{' | '[' | ',' => {
                depth += usize::from(sign != ',');
                text.push(sign);
                new_line(&mut text, depth);
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                text.truncate(text.trim_end().len());
                if !text.ends_with(['{', '[']) {
                    new_line(&mut text, depth);
                }
                text.push(sign);
            }
            ':' => text.push_str(": "),
            _ if sign.is_ascii_whitespace() => {}
            _ => {
                is_in_string = sign == '"';
                text.push(sign);
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{Excerpt, show};

    #[test]
    fn json_keeps_its_order_numbers_and_strings() {
        let json = br#"{"z": 12345678901234567890123, "a":["x\", {", {}]}"#;
        let expected =
            "{\n  \"z\": 12345678901234567890123,\n  \"a\": [\n    \"x\\\", {\",\n    {}\n  ]\n}";
        assert_eq!(show(&Excerpt::of(json, 100), "json"), expected);
        assert_eq!(show(&Excerpt::of(json, 5), "json"), "{\"z\":");
    }

    #[test]
    fn a_terminated_string_is_text_and_an_integer_is_not() {
        for (value, expected) in [
            ("21.5\0", "21.5"),
            ("5\0", "35 00"),
            ("ON\0\0\0\0", "ON"),
            ("OPEN\0\0\0", "OPEN"),
            ("5\0\0\0", "35 00 00 00"),
            ("\0", "00"),
            ("\x01\0", "01 00"),
        ] {
            assert_eq!(show(&Excerpt::of(value.as_bytes(), 9), ""), expected);
        }
    }

    #[test]
    fn binary_is_hex_and_a_cut_character_is_not_binary() {
        assert_eq!(show(&Excerpt::of(b"\x00\xff", 9), ""), "00 ff");
        assert_eq!(show(&Excerpt::of("aü".as_bytes(), 2), ""), "a");
        assert_eq!(
            show(&Excerpt::of("\u{202e}\x1b".as_bytes(), 9), "text"),
            "\\u{202e}\\u{1b}"
        );
    }
}
