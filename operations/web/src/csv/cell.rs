//! One cell, written so that no spreadsheet takes it for a formula.

use std::borrow::Cow;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use json_fields::reader::not_finite_length;

use crate::display::without_terminator;

/// What starts a formula. East Asian editions of Excel accept the full-width forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// A spreadsheet that expects another separator ignores our quotes, and starts a cell after these.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\r', '\n'];

#[derive(Clone, Debug)]
pub(super) enum Cell<'a> {
    Empty,
    Integer(i64),
    /// A number, a boolean or a time.
    Plain(Cow<'a, str>),
    Text(Cow<'a, str>),
}

impl<'a> Cell<'a> {
    pub(super) fn of_bytes(bytes: &'a [u8]) -> Self {
        let is_binary = |sign: char| sign.is_control() && !sign.is_ascii_whitespace();
        Self::Text(match std::str::from_utf8(without_terminator(bytes)) {
            Ok(text) if !text.contains(is_binary) => text.into(),
            Ok(_) | Err(_) => format!("base64:{}", BASE64.encode(bytes)).into(),
        })
    }

    /// A whole payload. Sensors write numbers that JSON does not allow, such as `+21.5` or `-05`.
    pub(super) fn of_value(bytes: &'a [u8]) -> Self {
        let text = std::str::from_utf8(without_terminator(bytes))
            .unwrap_or_default()
            .trim_ascii();
        // With digits alone, `+49301234` and `007` are rather names than readings.
        let is_name = text.len() > 1 && text.starts_with(['+', '0']) && !text.contains('.');
        match text.parse::<f64>().is_ok_and(f64::is_finite) && !is_name {
            true => Self::Plain(text.trim_start_matches('+').into()),
            false if text.starts_with('"') => serde_json::from_str::<String>(text)
                .map_or_else(|_| Self::of_bytes(bytes), |text| Self::Text(text.into())),
            false => Self::of_bytes(bytes),
        }
    }

    /// Valid JSON that is not taken apart.
    pub(super) fn of_json(json: &'a str) -> Self {
        match json.as_bytes().first() {
            None => Self::Empty,
            Some(_) if json == "null" => Self::Empty,
            Some(b'"') if !json.contains('\\') => Self::Text(json.trim_matches('"').into()),
            Some(b'"') => {
                Self::Text(serde_json::from_str(json).map_or(Cow::Borrowed(json), Cow::Owned))
            }
            Some(b'{' | b'[') => Self::Text(json.into()),
            Some(_) if not_finite_length(json.as_bytes()).is_some() => Self::Text(json.into()),
            Some(_) => Self::Plain(json.into()),
        }
    }

    pub(super) fn write(&self, out: &mut String) {
        let text = match self {
            Self::Empty => return,
            Self::Integer(number) => return write!(out, "{number}").unwrap_or_default(),
            Self::Plain(text) => return out.push_str(text),
            Self::Text(text) => text,
        };
        let is_word = text.starts_with(|sign: char| sign.is_ascii_alphabetic())
            && text.bytes().all(|byte| {
                byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'/' | b'-')
            });
        if is_word {
            return out.push_str(text);
        }
        let needs_only_quotes = text.starts_with(char::is_alphanumeric)
            && !text.contains(|sign| sign == '"' || OTHER_SEPARATORS.contains(&sign));
        if needs_only_quotes {
            return out.extend(["\"", text, "\""]);
        }
        let parts = Vec::from_iter(text.split_inclusive(OTHER_SEPARATORS));
        // Whatever the separator, a cell that starts in these has only numbers. A text such as
        // `+49301234` would lose its sign, though.
        let last_numbers = match parts.len() == 1 && !text.starts_with('-') {
            true => 0,
            false => parts
                .iter()
                .rev()
                .take_while(|part| is_number(part))
                .count(),
        };
        out.push('"');
        if text.starts_with(['\t', '\r', '\n']) {
            out.push('\'');
        }
        let is_ignored = |sign: char| {
            sign.is_whitespace() || sign.is_control() || matches!(sign, '"' | '\u{feff}')
        };
        let mut follows_semicolon = false;
        for (index, part) in parts.iter().enumerate() {
            let is_between_semicolons = follows_semicolon && part.ends_with(';');
            let is_safe =
                index + last_numbers >= parts.len() || is_between_semicolons && is_number(part);
            let has_sign = part
                .trim_start_matches(is_ignored)
                .starts_with(FORMULA_SIGNS);
            if has_sign && !is_safe {
                out.push('\'');
            }
            follows_semicolon = part.ends_with(';');
            out.push_str(&part.replace('"', "\"\""));
        }
        out.push('"');
    }
}

/// Whether a part of a text is empty or a number, with a decimal point or comma.
fn is_number(part: &str) -> bool {
    let number = part.trim_end_matches(OTHER_SEPARATORS).trim_matches(' ');
    number.is_empty() || number.replace(',', ".").parse().is_ok_and(f64::is_finite)
}
