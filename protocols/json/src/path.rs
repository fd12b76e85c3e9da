//! One field of a payload, as the text for a key or a header.

use crate::limits::FIELD_BYTES_MAX;
use crate::members::{Step, checked_path, step};
use crate::reader::{Parsed, Reader, text_of};

/// A path from the top of a document, such as `device.id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path(String);

impl Path {
    /// Reads a path as the transforms write it.
    pub fn parse(written: &str) -> Result<Self, String> {
        checked_path(written).map(|path| Self(path.to_owned()))
    }

    /// The names, separated by dots.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The first string, number or boolean at this path. A number keeps its spelling. `None` if the
    /// payload is not JSON, or if the text is missing, empty or too long.
    pub fn text<'a>(&self, payload: &'a [u8], scratch: &'a mut Vec<u8>) -> Option<&'a str> {
        let mut found = None;
        Reader::new(payload)
            .documents(|reader| find(reader, self.0.as_bytes(), &mut found))
            .ok()?;
        let value = found.filter(|value| value.len() <= FIELD_BYTES_MAX)?;
        let text = str::from_utf8(text_of(value, scratch)).ok()?;
        (!text.is_empty()).then_some(text)
    }
}

/// Consumes a value. `path` is what remains to be matched inside it.
fn find<'a>(reader: &mut Reader<'a>, path: &[u8], found: &mut Option<&'a [u8]>) -> Parsed {
    match reader.peek() {
        Some(b'{') => {
            reader.members(
                |reader, name| match step(path, name.decoded(&mut Vec::new())) {
                    Step::Found if found.is_none() => {
                        let range = reader.span(Reader::skip)?;
                        let value = reader.slice(range);
                        *found = (!matches!(value, [b'{' | b'[', ..] | b"null")).then_some(value);
                        Ok(())
                    }
                    Step::Inside(rest) => find(reader, rest, found),
                    Step::Found | Step::Elsewhere => reader.skip(),
                },
            )
        }
        Some(b'[') => reader.elements(|reader| find(reader, path, found)),
        _ => reader.scalar(),
    }
}

#[cfg(test)]
mod tests {
    use super::Path;

    #[test]
    fn only_a_scalar_at_the_path_gives_a_text() {
        let long = format!(r#"{{"a":{{"b":"{}"}}}}"#, "x".repeat(2000));
        for (payload, expected) in [
            (r#"{"b":1,"a":{"c":2,"b":"m-17"}}"#, Some("m-17")),
            (
                r#"{"a":{"b":90071992547409931.0}}"#,
                Some("90071992547409931.0"),
            ),
            (r#"{"\u0061":{"b":"\u00e4\/"}}"#, Some("ä/")),
            ("\u{feff}{\"a.b\": true}\r\n\0", Some("true")),
            (r#"[{"a":[{"b":null},{"b":1},{"b":2}]}]"#, Some("1")),
            (r#"{"x":{"a":{"b":1}}}"#, None),
            (r#"{"a":{"b":{"ssn":1}}}"#, None),
            (r#"{"a":{"b":""}}"#, None),
            (r#"{"a":{"b":12"#, None),
            (&long, None),
            ("offline", None),
            ("", None),
        ] {
            for written in ["a.b", "$.a.b", "a.b?"] {
                let path = Path::parse(written).unwrap();
                assert_eq!(
                    path.text(payload.as_bytes(), &mut Vec::new()),
                    expected,
                    "{payload}"
                );
            }
        }
    }
}
