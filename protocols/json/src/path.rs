//! The fields of a payload from which a record gets its key, headers and time.

use crate::limits::FIELD_BYTES_MAX;
use crate::members::{Step, checked_path, step};
use crate::reader::{Parsed, Reader, text_of};

/// A set of paths, a bit for each.
type Mask = u64;

const PATHS_PER_PASS: usize = Mask::BITS as usize;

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
}

/// Sets each of the empty `values` to the first string, number or boolean at the path with the same
/// index. All stay empty if the payload is not JSON. It reads the payload once for 64 paths.
pub fn find_fields<'a>(paths: &[Path], payload: &'a [u8], values: &mut [Option<&'a [u8]>]) {
    let value_groups = values.chunks_mut(PATHS_PER_PASS);
    for (paths, values) in paths.chunks(PATHS_PER_PASS).zip(value_groups) {
        let mut search = Search { paths, values };
        let parsed = Reader::new(payload).documents(|reader| search.find(reader, Mask::MAX, 0));
        if parsed.is_err() {
            values.fill(None);
        }
    }
}

/// The text of a value that [`find_fields`] has found. A number keeps its spelling. `None` if it is
/// empty or too long.
pub fn field_text<'a>(value: &'a [u8], scratch: &'a mut Vec<u8>) -> Option<&'a str> {
    if value.len() > FIELD_BYTES_MAX {
        return None;
    }
    let text = str::from_utf8(text_of(value, scratch)).ok()?;
    (!text.is_empty()).then_some(text)
}

/// One pass over a payload.
struct Search<'s, 'a> {
    paths: &'s [Path],
    values: &'s mut [Option<&'a [u8]>],
}

impl<'a> Search<'_, 'a> {
    /// Consumes a value. The first `matched_bytes` of the `open` paths lead to it.
    fn find(&mut self, reader: &mut Reader<'a>, open: Mask, matched_bytes: usize) -> Parsed {
        match reader.peek() {
            Some(b'{') => {
                let mut scratch = Vec::new();
                reader.members(|reader, name| {
                    self.find_in_member(reader, name.decoded(&mut scratch), open, matched_bytes)
                })
            }
            Some(b'[') => reader.elements(|reader| self.find(reader, open, matched_bytes)),
            _ => reader.scalar(),
        }
    }

    /// Consumes the value of the member `name`.
    fn find_in_member(
        &mut self,
        reader: &mut Reader<'a>,
        name: &[u8],
        open: Mask,
        matched_bytes: usize,
    ) -> Parsed {
        let mut ending: Mask = 0;
        let mut continuing: Mask = 0;
        for (index, path) in self.paths.iter().enumerate() {
            let rest = path.0.as_bytes().get(matched_bytes..).unwrap_or_default();
            match step(rest, name) {
                Step::Found => ending |= open & (1 << index),
                Step::Inside => continuing |= open & (1 << index),
                Step::Elsewhere => {}
            }
        }
        if ending == 0 || matches!(reader.peek(), Some(b'{' | b'[')) {
            return match continuing {
                0 => reader.skip(),
                _ => self.find(reader, continuing, matched_bytes + name.len() + 1),
            };
        }
        let range = reader.span(Reader::scalar)?;
        let value = reader.slice(range);
        for (index, found) in self.values.iter_mut().enumerate() {
            if ending & (1 << index) != 0 && value != b"null" {
                found.get_or_insert(value);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Path, field_text, find_fields};

    fn found(written: &[String], payload: &str) -> Vec<Option<String>> {
        let paths = Vec::from_iter(written.iter().map(|path| Path::parse(path).unwrap()));
        let mut values = vec![None; paths.len()];
        find_fields(&paths, payload.as_bytes(), &mut values);
        let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
        values.into_iter().map(|value| value.map(text)).collect()
    }

    #[test]
    fn paths_that_share_a_pass_do_not_affect_each_other() {
        let paths = ["a", "a.b", "x.b", "c", "a.b"].map(str::to_owned);
        let expected = [Some("3"), Some("1"), None, Some("true"), Some("1")];
        assert_eq!(
            found(&paths, r#"{"a":{"b":1,"c":2},"a":3,"c":true}"#),
            expected.map(|value| value.map(str::to_owned))
        );
        assert_eq!(found(&paths, r#"{"a":3,"c":"#), vec![None; 5]);
    }

    #[test]
    fn more_paths_than_one_pass_takes_are_all_found() {
        let paths = Vec::from_iter((0..150).map(|number| format!("f{number}")));
        let members = Vec::from_iter((0..150).map(|number| format!(r#""f{number}":{number}"#)));
        let expected = Vec::from_iter((0..150).map(|number| Some(number.to_string())));
        assert_eq!(
            found(&paths, &format!("{{{}}}", members.join(","))),
            expected
        );
    }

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
                let mut values = [None];
                find_fields(
                    &[Path::parse(written).unwrap()],
                    payload.as_bytes(),
                    &mut values,
                );
                let mut scratch = Vec::new();
                let text = values[0].and_then(|value| field_text(value, &mut scratch));
                assert_eq!(text, expected, "{payload}");
            }
        }
    }
}
