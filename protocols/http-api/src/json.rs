//! Takes JSON apart without building a tree, so that values keep their spelling and cost no memory.

use json_fields::reader::{JsonError, Reader};
use serde::de::IgnoredAny;

use crate::Refusal;

/// The longest word or escape, which may begin before the end of a text that is cut off.
const TOKEN_BYTES_MAX: usize = "-Infinity".len();

/// Where a text stops being JSON, and why.
#[derive(Debug)]
pub(crate) struct SyntaxError {
    pub(crate) cause: String,
    /// From 1, like the column.
    pub(crate) line: usize,
    pub(crate) column: usize,
    /// More text might make it valid.
    pub(crate) may_be_cut_off: bool,
}

impl SyntaxError {
    fn at(text: &[u8], index: usize) -> Self {
        let (before, rest) = text.split_at(index.min(text.len()));
        let lines = || before.split(|byte| *byte == b'\n');
        Self {
            cause: match rest.first() {
                Some(byte) => format!("unexpected `{}`", byte.escape_ascii()),
                None => "unexpected end".to_owned(),
            },
            line: lines().count(),
            column: lines().next_back().map_or(0, <[u8]>::len) + 1,
            may_be_cut_off: rest.len() < TOKEN_BYTES_MAX,
        }
    }
}

/// Whether a response may contain the text as it is. Unlike [`check`], it refuses `NaN`.
pub(crate) fn is_strict(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Checks that the text is one JSON value. Its nesting takes no stack.
pub(crate) fn check(text: &str) -> Result<(), SyntaxError> {
    let bytes = text.as_bytes();
    let (value, rest) = bytes.split_at(value_length(bytes)?);
    match whitespace_length(rest) {
        length if length == rest.len() => Ok(()),
        length => Err(SyntaxError {
            cause: "trailing characters".to_owned(),
            ..SyntaxError::at(bytes, value.len() + length)
        }),
    }
}

/// The length of the JSON value at the start of `text`. Its strings are not checked for UTF-8.
pub(crate) fn value_length(text: &[u8]) -> Result<usize, SyntaxError> {
    let range = Reader::new(text)
        .span(Reader::skip_unlimited)
        .map_err(|error| match error {
            JsonError::Invalid(index) => SyntaxError::at(text, index),
            JsonError::TooDeep => SyntaxError::at(text, 0),
        })?;
    // `12-34` is not two numbers.
    let is_bare = !matches!(text.get(range.start), Some(b'{' | b'[' | b'"'));
    let continues = |byte: &u8| !b" \t\r\n\"[]{},:".contains(byte);
    match is_bare && text.get(range.end).is_some_and(continues) {
        true => Err(SyntaxError::at(text, range.end)),
        false => Ok(range.end),
    }
}

/// The length of the whitespace at the start of `text`.
pub(crate) fn whitespace_length(text: &[u8]) -> usize {
    let is_whitespace = |byte: &&u8| matches!(**byte, b' ' | b'\t' | b'\r' | b'\n');
    text.iter().take_while(is_whitespace).count()
}

/// A JSON string with this text.
#[expect(clippy::expect_used, reason = "it cannot fail")]
pub(crate) fn string(text: &str) -> String {
    serde_json::to_string(text).expect("every text is a JSON string")
}

/// The text of a value that [`check`] has passed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Json<'a>(pub(crate) &'a str);

impl<'a> Json<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Refusal> {
        check(text).map_err(
            |SyntaxError {
                 cause,
                 line,
                 column,
                 ..
             }| {
                Refusal::malformed(format!(
                    "invalid JSON: {cause} at line {line} column {column}"
                ))
            },
        )?;
        Ok(Self(text.trim_ascii()))
    }

    pub(crate) fn is_null(self) -> bool {
        self.0 == "null"
    }

    /// The content of a string. `what` names the value in the error, here and below.
    pub(crate) fn text(self, what: &str) -> Result<String, Refusal> {
        serde_json::from_str(self.0).map_err(|_| expected(what, "a string"))
    }

    pub(crate) fn elements(self, what: &str) -> Result<impl Iterator<Item = Self>, Refusal> {
        let inner = self.0.strip_prefix('[');
        inner.map(values).ok_or_else(|| expected(what, "an array"))
    }

    /// The members of an object with these names; null counts as absent. Any other member is
    /// refused, since it would have no effect.
    pub(crate) fn members<const N: usize>(
        self,
        what: &str,
        names: [&str; N],
    ) -> Result<[Option<Self>; N], Refusal> {
        let inner = self.0.strip_prefix('{');
        let mut values = values(inner.ok_or_else(|| expected(what, "an object"))?);
        let mut found = [None; N];
        while let Some((name, value)) = values.next().zip(values.next()) {
            let name = name.text("a name")?;
            let index = names.iter().position(|known| *known == name);
            let fault = match index.and_then(|index| found.get_mut(index)) {
                _ if value.is_null() => continue,
                Some(slot @ None) => {
                    *slot = Some(value);
                    continue;
                }
                Some(Some(_)) => "repeats the",
                None => "has the unsupported",
            };
            let (name, names) = (crate::refusal::quoted(&name), names.join(", "));
            let message = format!("{what} {fault} member {name}; it takes: {names}");
            return Err(Refusal::malformed(message));
        }
        Ok(found)
    }
}

/// The values, and for an object the names, up to the closing bracket.
fn values(mut rest: &str) -> impl Iterator<Item = Json<'_>> {
    std::iter::from_fn(move || {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', ':']);
        if rest.starts_with([']', '}']) {
            return None;
        }
        let value;
        (value, rest) = rest.split_at_checked(value_length(rest.as_bytes()).ok()?)?;
        Some(Json(value))
    })
}

fn expected(what: &str, kind: &str) -> Refusal {
    Refusal::malformed(format!("{what} must be {kind}"))
}
