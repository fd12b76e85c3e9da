//! The fields of a payload from which a record gets its key, headers and time.

use crate::limits::FIELD_BYTES_MAX;
use crate::members::{NOT_A_MEMBER, RARE_SUFFIX, Step, TOP_PREFIX, fault_of_name, step};
use crate::reader::{Parsed, Reader, text_of};

/// A set of paths, a bit for each.
type Mask = u64;

const PATHS_PER_PASS: usize = Mask::BITS as usize;

/// A path from the top of a document, such as `device.id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path(String);

impl Path {
    /// Reads names that are separated by dots. A name in double quotes is a JSON string, and may
    /// have any character. Without quotes, the notations of other tools are refused.
    pub fn parse(written: &str) -> Result<Self, String> {
        let refuse = |reason: &str| {
            format!(
                "`{written}` {reason}; write a member like `ssn` or `who.email`, and an unusual \
                 name in double quotes"
            )
        };
        if written.starts_with('/') || written.trim() != written {
            return Err(refuse(NOT_A_MEMBER));
        }
        let path = written.strip_suffix(RARE_SUFFIX).unwrap_or(written);
        let mut rest = path.strip_prefix(TOP_PREFIX).unwrap_or(path);
        let mut names = Vec::new();
        loop {
            let (name, after) = split_name(rest).map_err(refuse)?;
            names.push(name);
            if after.is_empty() {
                return Ok(Self(names.join(".")));
            }
            rest = after
                .strip_prefix('.')
                .ok_or_else(|| refuse(NOT_A_MEMBER))?;
        }
    }

    /// The names, separated by dots.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The first name of a path and what follows it, or its fault.
fn split_name(path: &str) -> Result<(String, &str), &'static str> {
    if path.starts_with('"') {
        let string = Reader::new(path.as_bytes()).string();
        let text = string.map_err(|_| "has an invalid JSON string")?;
        let name = String::from_utf8_lossy(text.decoded(&mut Vec::new())).into_owned();
        return Ok((name, path.get(text.raw.len() + 2..).unwrap_or_default()));
    }
    let (name, rest) = path.split_at(path.find('.').unwrap_or(path.len()));
    match fault_of_name(name) {
        Some(fault) => Err(fault),
        None if name.contains(['"', '\'']) => Err(NOT_A_MEMBER),
        None => Ok((name.to_owned(), rest)),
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
