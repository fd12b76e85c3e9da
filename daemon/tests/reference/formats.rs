//! The tables of format versions and of the small files in a data directory.

use std::collections::BTreeSet;

use runtime::data_directory::features::{Compatibility, FEATURES, requirements};
use runtime::data_directory::{OwnPages, STATE_FILES};

use crate::{header, keep_current, root, row};

fn code_spans(names: &[&str]) -> String {
    Vec::from_iter(names.iter().map(|name| format!("`{name}`"))).join(", ")
}

#[test]
fn the_table_of_format_versions_is_current() {
    let titles = [
        "Version",
        "Change",
        "Kind",
        "What a rollback to 0.1 loses",
        "Fixture",
    ];
    let mut lines = header(&titles).to_vec();
    for feature in FEATURES {
        let kind = match feature.compatibility {
            Compatibility::Ignorable => "Ignorable".to_owned(),
            Compatibility::Unreadable => "Unreadable".to_owned(),
            Compatibility::Required(requirement) => format!("Required: `{}`", requirement.name),
        };
        let fixtures = code_spans(feature.fixtures);
        lines.push(row(&[
            feature.version,
            feature.change,
            &kind,
            feature.rollback,
            &fixtures,
        ]));
    }
    keep_current("docs/formats/data-directory.md", "versions", &lines);
}

#[test]
fn the_fixtures_of_features_exist() {
    for fixture in FEATURES.iter().flat_map(|feature| feature.fixtures) {
        let path = root().join("tests/release").join(fixture);
        assert!(path.exists(), "{fixture}");
    }
}

#[test]
fn required_names_are_unique_and_fit_the_marker() {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    let mut names = BTreeSet::new();
    for name in requirements().map(|requirement| requirement.name) {
        assert!(!name.is_empty() && name.bytes().all(is_allowed), "{name}");
        assert!(names.insert(name), "{name}");
    }
}

#[test]
fn the_table_of_small_files_is_current() {
    let mut lines = header(&["File", "Second copy", "Reserves flash pages"]).to_vec();
    for file in STATE_FILES {
        let own_pages = match file.own_pages {
            OwnPages::Never => "No",
            OwnPages::WhenWritten => "When written",
            OwnPages::Always => "When written, and at a start",
        };
        let copy = code_spans(file.copy.as_slice());
        lines.push(row(&[&code_spans(&[file.name]), &copy, own_pages]));
    }
    keep_current("docs/formats/second-copies.md", "files", &lines);
}
