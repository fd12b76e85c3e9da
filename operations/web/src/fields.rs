//! Which numbers of a payload are offered for a plot.

use kafka_lite::order::StableSort;

use crate::display::{plain_number, without_terminator};
use crate::limits::{SUGGESTED_ELEMENTS_MAX, SUGGESTED_FIELDS_MAX};
use crate::natural_order;
use crate::search::{Excerpt, WHOLE_VALUE};

/// How the outputs of the built-in transform `summary` begin.
const SUMMARY_START: &[u8] = br#"{"interval_ms":"#;

/// The figures of a summary that are offered. Each of its fields has seven.
const SUGGESTED_FIGURES: [&[u8]; 3] = [b".mean", b".min", b".max"];

/// Names whose numbers are rarely readings.
const BOOKKEEPING_NAMES: [&str; 5] = ["id", "seq", "time", "timestamp", "ts"];

/// The paths of the numbers in some payloads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields {
    found: Vec<Field>,
    /// Whether the bounds have left a path out.
    pub(crate) has_more: bool,
}

#[derive(Clone, Debug)]
struct Field {
    path: String,
    is_in_array: bool,
    is_quoted: bool,
}

impl Fields {
    /// Adds nothing for a value that is neither a number nor JSON, or the beginning of JSON.
    pub(crate) fn add(&mut self, value: &Excerpt) {
        let (bytes, known) = (value.bytes.as_slice(), (self.found.len(), self.has_more));
        if !value.is_partial() && plain_number(bytes).is_some() {
            return self.insert(b"", false, false);
        }
        let has_mean = |window: &[u8]| window == b"\"mean\":";
        let is_summary = bytes.starts_with(SUMMARY_START) && bytes.windows(7).any(has_mean);
        let mut visit = |number: json_fields::Number<'_>| {
            let mut figures = SUGGESTED_FIGURES.iter();
            if !is_summary || figures.any(|figure| number.path.ends_with(figure)) {
                self.insert(number.path, number.is_in_array, number.is_quoted);
            }
        };
        let parsed = json_fields::for_each_number(without_terminator(bytes), &mut visit);
        let is_json = match value.is_partial() {
            true => matches!(bytes.trim_ascii_start(), [b'{' | b'[', ..]),
            false => parsed.is_ok(),
        };
        if !is_json {
            self.found.truncate(known.0);
            self.has_more = known.1;
        }
    }

    /// Arrays have a bound of their own, so that a long one displaces no named field.
    fn insert(&mut self, path: &[u8], is_in_array: bool, is_quoted: bool) {
        let path = match path {
            [] => WHOLE_VALUE.into(),
            path => String::from_utf8_lossy(path),
        };
        if self.found.iter().any(|field| field.path == path) {
            return;
        }
        let count_max = match is_in_array {
            true => SUGGESTED_ELEMENTS_MAX,
            false => SUGGESTED_FIELDS_MAX,
        };
        let is_alike = |field: &&Field| field.is_in_array == is_in_array;
        if self.found.iter().filter(is_alike).count() == count_max {
            self.has_more = true;
            return;
        }
        self.found.push(Field {
            path: path.into_owned(),
            is_in_array,
            is_quoted,
        });
    }

    /// The named fields, and then the elements of arrays, each in natural order.
    pub(crate) fn paths(&self) -> Vec<&str> {
        let mut sorted = Vec::from_iter(&self.found);
        sorted.stable_sort_by(|left, right| {
            let by_kind = left.is_in_array.cmp(&right.is_in_array);
            by_kind.then_with(|| natural_order::compare(&left.path, &right.path))
        });
        Vec::from_iter(sorted.into_iter().map(|field| field.path.as_str()))
    }
}

/// The path of the number in a value that is most likely a reading.
pub(crate) fn first_reading(value: &[u8]) -> Option<String> {
    let mut fields = Fields::default();
    fields.add(&Excerpt::of(value, value.len()));
    let rank = |field: &Field| {
        let is_bookkeeping = BOOKKEEPING_NAMES.contains(&field.path.as_str());
        let is_other = field.path != "value";
        (is_bookkeeping, is_other, field.is_in_array, field.is_quoted)
    };
    let best = fields.found.into_iter().min_by(|left, right| {
        let by_rank = rank(left).cmp(&rank(right));
        by_rank.then_with(|| natural_order::compare(&left.path, &right.path))
    });
    best.map(|field| field.path)
}

#[cfg(test)]
mod tests {
    use super::{Excerpt, Fields, SUGGESTED_ELEMENTS_MAX, first_reading};

    fn fields(value: &str, bytes_max: usize) -> Fields {
        let mut fields = Fields::default();
        fields.add(&Excerpt::of(value.as_bytes(), bytes_max));
        fields
    }

    #[test]
    fn the_likeliest_reading_is_chosen() {
        for (value, expected) in [
            ("+21.5", Some(".")),
            (r#""21.5""#, Some(".")),
            (r#"{"id":7,"temp":"23"}"#, Some("temp")),
            (r#"{"device":"0042","temp":23}"#, Some("temp")),
            (r#"{"battery":3,"value":"23"}"#, Some("value")),
            (r#"{"raw":[1],"temp":23}"#, Some("temp")),
            ("[23, 3]", Some("0")),
            (r#"{"state":"on"}"#, None),
            (r#"{"temp":23,oops"#, None),
        ] {
            let found = first_reading(value.as_bytes());
            assert_eq!(found.as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn a_long_array_displaces_no_named_field() {
        let value = format!(r#"{{"a":{:?},"f10":1,"f2":1}}"#, [0; 500]);
        let found = fields(&value, usize::MAX);
        let paths = found.paths();
        assert_eq!(paths[..4], ["f2", "f10", "a.0", "a.1"]);
        assert_eq!(paths.len(), 2 + SUGGESTED_ELEMENTS_MAX);
        assert!(found.has_more);
    }

    #[test]
    fn the_beginning_of_json_has_fields_and_that_of_a_number_has_none() {
        assert_eq!(fields(r#"{"a":1,"b":"text"}"#, 13).paths(), ["a"]);
        assert!(fields("12345 bar", 3).paths().is_empty());
    }
}
