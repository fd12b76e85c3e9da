//! The tables of format versions and of the small files in a data directory.

use std::collections::BTreeSet;

use daemon_runtime::data_directory::features::{EARLIER_FEATURES, LATER_FEATURES};
use daemon_runtime::data_directory::{OwnPages, STATE_FILES};

use crate::{header, keep_current, root, row};

fn code_spans(names: &[&str]) -> String {
    Vec::from_iter(names.iter().map(|name| format!("`{name}`"))).join(", ")
}

#[test]
fn the_table_of_format_versions_has_existing_fixtures_and_every_required_name() {
    let page = std::fs::read_to_string(root().join("docs/formats/data-directory.md")).unwrap();
    let (_, rest) = page.split_once("\n| Version | Change |").unwrap();
    let (table, _) = rest.split_once("\n\n").unwrap();
    for line in table.lines().skip(2) {
        let fixtures = line.rsplit('|').nth(1).unwrap();
        for fixture in fixtures.split('`').skip(1).step_by(2) {
            let path = root().join("tests/release").join(fixture);
            assert!(path.exists(), "{fixture}");
        }
    }
    for name in EARLIER_FEATURES.iter().chain(LATER_FEATURES) {
        let kind = format!("| Required: `{name}` |");
        assert!(table.contains(&kind), "{kind}");
    }
}

#[test]
fn required_names_are_unique_and_fit_the_marker() {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    let mut names = BTreeSet::new();
    for name in EARLIER_FEATURES.iter().chain(LATER_FEATURES) {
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
