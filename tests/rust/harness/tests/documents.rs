//! Checks on the manual: its links resolve, and the tests and paths that it names exist.
//!
//! `daemon/tests/reference` keeps the generated tables in step with the code.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Pages whose tables have a last column "Tests", with how many such rows each has at least.
const PAGES_THAT_NAME_TESTS: [(&str, usize); 2] = [
    ("docs/internals/conformance.md", 48),
    ("docs/internals/testing.md", 19),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(3)
        .expect("this crate is tests/rust/harness")
        .to_path_buf()
}

/// Files with this suffix that git tracks or would add, relative to the root.
fn files(suffix: &str) -> Vec<String> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .expect("git runs");
    assert!(output.status.success(), "git ls-files succeeds");
    let text = String::from_utf8(output.stdout).expect("paths are UTF-8");
    let is_wanted = |path: &&str| path.ends_with(suffix) && root().join(path).is_file();
    text.lines().filter(is_wanted).map(str::to_owned).collect()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).expect(path)
}

fn check(rule: &str, faults: &[String]) {
    assert!(faults.is_empty(), "{rule}:\n  {}", faults.join("\n  "));
}

/// A page without its fenced code blocks.
fn prose(page: &str) -> String {
    read(page).split("```").step_by(2).collect()
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The relative links of a page, each as a path from the root and an anchor, which may be empty.
fn links(page: &str) -> Vec<(String, String)> {
    let text: String = prose(page).split('`').step_by(2).collect();
    text.split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(|target| !target.contains("://"))
        .map(|target| {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            (resolve(page, path), anchor.to_owned())
        })
        .collect()
}

fn resolve(page: &str, relative: &str) -> String {
    if relative.is_empty() {
        return page.to_owned();
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The anchors of a page's headings, as GitHub forms them.
fn anchors(page: &str) -> Vec<String> {
    prose(page)
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let title = line.trim_start_matches('#').trim().replace(' ', "-");
            let is_kept = |sign: &char| sign.is_alphanumeric() || ['-', '_'].contains(sign);
            title.to_lowercase().chars().filter(is_kept).collect()
        })
        .collect()
}

fn link_fault(source: &str, path: &str, anchor: &str) -> Option<String> {
    if !root().join(path).exists() {
        Some(format!("{source}: {path} does not exist"))
    } else if !anchor.is_empty() && !anchors(path).iter().any(|one| one == anchor) {
        Some(format!("{source}: {path} has no heading #{anchor}"))
    } else {
        None
    }
}

#[test]
fn relative_links_lead_to_a_file_and_heading() {
    let mut faults = Vec::new();
    for page in files(".md") {
        for (path, anchor) in links(&page) {
            faults.extend(link_fault(&page, &path, &anchor));
        }
    }
    check("broken links", &faults);
}

/// The pages that a text names by their path from the root, each with its anchor.
fn named_pages(text: &str) -> Vec<(&str, &str)> {
    let is_in_path = |sign: char| sign.is_ascii_alphanumeric() || "/-_.#".contains(sign);
    text.split(|sign| !is_in_path(sign))
        .map(|word| word.trim_start_matches("../").trim_end_matches('.'))
        .map(|word| word.split_once('#').unwrap_or((word, "")))
        .filter(|(path, _)| path.starts_with("docs/"))
        .filter(|(path, _)| Path::new(path).extension().is_some_and(|one| one == "md"))
        .collect()
}

#[test]
fn pages_named_in_messages_comments_and_scripts_exist() {
    let mut faults = Vec::new();
    for file in files("") {
        // Archives and pictures are not text.
        let text = fs::read_to_string(root().join(&file)).unwrap_or_default();
        for line in text.lines().filter(|line| line.contains("docs/")) {
            for (path, anchor) in named_pages(line) {
                faults.extend(link_fault(&file, path, anchor));
            }
        }
    }
    check("broken references to the manual", &faults);
}

#[test]
fn documents_are_linked_and_the_paths_they_name_exist() {
    let mut unlinked: BTreeSet<String> = files(".md").into_iter().collect();
    unlinked.retain(|page| page.starts_with("docs/") || !page.contains('/'));
    let mut pending = vec!["README.md".to_owned()];
    while let Some(page) = pending.pop() {
        if unlinked.remove(&page) {
            pending.extend(links(&page).into_iter().map(|(path, _)| path));
            pending.extend(code_spans(&prose(&page)).map(str::to_owned));
        }
    }
    let mut faults: Vec<String> = unlinked
        .iter()
        .map(|page| format!("{page}: link it from README.md or from a linked page"))
        .collect();
    for page in ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"] {
        for span in code_spans(&prose(page)) {
            let looks_like_path = span.contains('/')
                && !span.contains([' ', '*', '<', '{', '$', ':', '…', '\n'])
                && !span.starts_with(['/', '.', '-', '~']);
            let first = span.split('/').next().unwrap_or_default();
            if looks_like_path && root().join(first).exists() && !root().join(span).exists() {
                faults.push(format!("{page} names `{span}`, which does not exist"));
            }
        }
    }
    check("documents", &faults);
}

/// The last cell of every row in the tables whose last column is "Tests".
fn test_cells(text: &str) -> Vec<&str> {
    let mut cells = Vec::new();
    for block in text.split("\n\n") {
        let mut last_cells = block
            .lines()
            .filter(|line| line.starts_with("| "))
            .filter_map(|row| row.trim_end_matches([' ', '|']).rsplit("| ").next());
        let header = last_cells.next().unwrap_or_default();
        if header.eq_ignore_ascii_case("tests") {
            cells.extend(last_cells);
        }
    }
    cells
}

#[test]
fn tests_that_documents_name_exist_and_every_behaviour_of_kafka_has_one() {
    let mut functions = BTreeSet::new();
    for (suffix, keyword) in [(".rs", "fn "), (".py", "def ")] {
        for path in files(suffix) {
            let text = read(&path);
            let names = text
                .lines()
                .filter_map(|line| line.trim().strip_prefix(keyword)?.split('(').next());
            functions.extend(names.map(str::to_owned));
        }
    }
    let mut faults = Vec::new();
    for (page, rows_min) in PAGES_THAT_NAME_TESTS {
        let text = read(page);
        let cells = test_cells(&text);
        if cells.len() < rows_min {
            faults.push(format!("{page}: {} rows, not {rows_min}", cells.len()));
        }
        for cell in cells {
            if code_spans(cell).count() == 0 {
                faults.push(format!("{page}: a row names no test: {cell}"));
            }
            let missing = code_spans(cell).filter(|name| !functions.contains(*name));
            faults.extend(missing.map(|name| format!("{page}: `{name}` is not a test")));
        }
    }
    check("tests that documents name", &faults);
}
