//! The keys of a mirror that had another name up to release 0.8.0.
//!
//! A file with a former name is refused. Texts that the owner cannot edit get the current names
//! before they are parsed: applied settings, orders, renewals and the texts of the last run.

use std::cmp::Reverse;
use std::ops::Range;

use kafka_lite::order::StableSort;
use toml::de::{DeTable, DeValue};

use crate::load::flatten;
use crate::toml_text::valid_toml;

/// Each former name with the current one, which has `ssl.` before `ca`.
const NAMES: [(&str, &str); 2] = [
    (
        "sasl.oauthbearer.ca.location",
        "sasl.oauthbearer.ssl.ca.location",
    ),
    ("schemas.ca.location", "schemas.ssl.ca.location"),
];

/// A part of a text, and what takes its place.
type Edit = (Range<usize>, String);

/// The current name of a mirror's key, if this is its former one.
pub(crate) fn current_name(key: &str) -> Option<&'static str> {
    let found = NAMES.into_iter().find(|(former, _)| *former == key);
    found.map(|(_, current)| current)
}

/// The former name of a mirror's key, if it had one.
pub(crate) fn former_name(key: &str) -> Option<&'static str> {
    let found = NAMES.into_iter().find(|(_, current)| *current == key);
    found.map(|(former, _)| former)
}

/// The text with the current names, on the same lines. One without a former name is unchanged.
#[must_use]
pub fn with_current_names(text: &str) -> String {
    renamed(text.as_bytes()).unwrap_or_else(|| text.to_owned())
}

/// As [`with_current_names`], for the contents of a file.
pub(crate) fn contents_with_current_names(bytes: &[u8]) -> Vec<u8> {
    renamed(bytes).map_or_else(|| bytes.to_vec(), String::into_bytes)
}

/// `None` if there is no former name, or no valid TOML.
fn renamed(bytes: &[u8]) -> Option<String> {
    let mut text = valid_toml(bytes).ok()?;
    let mut edits = edits_of(&text).filter(|edits| !edits.is_empty())?;
    edits.stable_sort_by_key(|(range, _)| Reverse(range.start));
    for (range, replacement) in edits {
        text.replace_range(range, &replacement);
    }
    Some(text)
}

fn edits_of(text: &str) -> Option<Vec<Edit>> {
    let root = DeTable::parse(text).ok()?;
    let mirrors = root.get_ref().get("mirror")?.get_ref().as_array()?;
    let mut edits = Vec::new();
    for mirror in mirrors.iter().filter_map(|item| item.get_ref().as_table()) {
        let mut keys = Vec::new();
        flatten("", mirror, &mut keys);
        for (key, _, span) in &keys {
            let Some(current) = current_name(key) else {
                continue;
            };
            if keys.iter().any(|(other, ..)| other == current) {
                // The current name has overridden the former one, whose line becomes a comment.
                let line_start = text.get(..span.start)?.rfind('\n').map_or(0, |end| end + 1);
                edits.push((line_start..line_start, "# ".to_owned()));
            } else {
                edits.extend(insert_ssl(mirror, key));
            }
        }
    }
    Some(edits)
}

/// Edits the segment of a dotted key that has the word `ca`. In quotes, the result cannot collide
/// with a table `ssl`.
fn insert_ssl(table: &DeTable<'_>, key: &str) -> Option<Edit> {
    table.iter().find_map(|(segment, value)| {
        let name: &str = segment.get_ref();
        let rest = key.strip_prefix(name)?;
        if name.split('.').any(|word| word == "ca") {
            let quoted = format!("\"{}\"", name.replacen("ca", "ssl.ca", 1));
            return Some((segment.span(), quoted));
        }
        let DeValue::Table(inner) = value.get_ref() else {
            return None;
        };
        insert_ssl(inner, rest.strip_prefix('.')?)
    })
}

#[cfg(test)]
mod tests {
    use super::with_current_names;
    use crate::load::parse_site;

    const MIRROR: &str = "[[mirror]]\nname = \"hq\"\nbootstrap = \"hq:9092\"\n";
    const URL: &str = "schemas.url = \"https://hq\"\n";

    #[test]
    fn every_spelling_of_a_former_name_gets_the_current_one() {
        for keys in [
            format!("{URL}schemas.ca.location = \"/ca\""),
            format!("{URL}\"schemas.ca.location\" = \"/ca\""),
            format!("{URL}[mirror.schemas.ca]\nlocation = \"/ca\""),
            format!("{URL}schemas.ca.location = \"/old\"\nschemas.ssl.ca.location = \"/ca\""),
            "[mirror.schemas]\nurl = \"https://hq\"\nca.location = \"/ca\"".to_owned(),
            "schemas = { url = \"https://hq\", ca.location = \"/ca\" }".to_owned(),
        ] {
            let text = format!("{MIRROR}{keys}\n");
            let error = parse_site("F", text.as_bytes()).unwrap_err();
            assert!(error.ends_with("`schemas.ssl.ca.location`"), "{error}");
            let settings = parse_site("F", with_current_names(&text).as_bytes()).unwrap();
            let stored = settings.site_text.to_stored();
            assert!(
                stored.contains("\nschemas.ssl.ca.location = \"/ca\"\n"),
                "{stored}"
            );
            assert_eq!(stored.matches("location").count(), 1, "{stored}");
        }
    }

    #[test]
    fn values_and_other_tables_are_unchanged() {
        let text = format!(
            "{MIRROR}topics = [\"schemas.ca.location\"]\nssl.ca.location = \"/ca\"\n\
             [[transform]]\nvar.schemas.ca.location = 1\n"
        );
        assert_eq!(with_current_names(&text), text);
    }
}
