//! Takes JSON apart without building a tree, so that values keep their spelling and cost no memory.

use serde::de::IgnoredAny;

use crate::Refusal;

/// Checks that the text is one JSON value. Its nesting takes no stack.
pub(crate) fn check(text: &str) -> Result<(), serde_json::Error> {
    serde_json::from_str::<IgnoredAny>(text).map(drop)
}

/// The length of the JSON value at the start of `text`. Its strings are not checked for UTF-8.
pub(crate) fn value_length(text: &[u8]) -> Result<usize, serde_json::Error> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    // Without a value, parsing the blank text gives the error for that.
    let value = values.next();
    value.unwrap_or_else(|| serde_json::from_slice(text))?;
    Ok(values.byte_offset())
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
        check(text).map_err(|error| Refusal::malformed(format!("invalid JSON: {error}")))?;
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
        let mut stream = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        stream.next()?.ok()?;
        let value;
        (value, rest) = rest.split_at_checked(stream.byte_offset())?;
        Some(Json(value))
    })
}

fn expected(what: &str, kind: &str) -> Refusal {
    Refusal::malformed(format!("{what} must be {kind}"))
}
