//! The reference tables of the manual, generated from the code.
//!
//! Each table lies between two marker comments in its page. A test fails when the page differs;
//! with `UPDATE_DOCS=1` it rewrites the table instead.

#![expect(
    clippy::expect_used,
    reason = "a test that cannot read the checkout fails"
)]

mod advice;
mod commands;
mod formats;
mod keys;
mod metrics;
mod verdict;

use std::fs;
use std::path::{Path, PathBuf};

use daemon_runtime::limits::FLASH_PAGE_BYTES;
use health::wear::{CYCLES, Card, life_text};
use kafka_lite::api::ApiKey;

const COMMAND: &str = "UPDATE_DOCS=1 cargo test -p sluice --test reference";

/// Headings of the metrics page with their name prefixes. The longest matching prefix wins.
const METRIC_SECTIONS: [(&str, &[&str]); 8] = [
    ("Broker", &["sluice_"]),
    ("Memory", &["sluice_memory_", "sluice_resident_"]),
    (
        "Disk and storage",
        &["sluice_disk_", "sluice_journal_", "sluice_storage_"],
    ),
    ("MQTT", &["sluice_mqtt_"]),
    ("HTTP", &["sluice_http_"]),
    ("Mirror", &["sluice_mirror_"]),
    ("Fleet", &["sluice_fleet_"]),
    ("Downlink", &["sluice_mirror_downlink_"]),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).expect(path)
}

/// The files below a directory that have this suffix, relative to the root.
fn files(directory: &str, suffix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(directory)).expect(directory) {
        let name = entry.expect(directory).file_name();
        let path = format!("{directory}/{}", name.to_string_lossy());
        if root().join(&path).is_dir() {
            found.extend(files(&path, suffix));
        } else if path.ends_with(suffix) {
            found.push(path);
        }
    }
    found
}

fn keep_current(page: &str, name: &str, lines: &[String]) {
    let begin = format!("<!-- begin generated: {name} -->\n");
    let end = format!("<!-- end generated: {name} -->\n");
    let text = read(page);
    let (before, rest) = text.split_once(&begin).expect(&begin);
    let (found, after) = rest.split_once(&end).expect(&end);
    let wanted = format!("\n{}\n\n", lines.join("\n").trim());
    if found == wanted {
        return;
    }
    let difference = wanted
        .lines()
        .zip(found.lines())
        .find(|(left, right)| left != right);
    assert!(
        std::env::var_os("UPDATE_DOCS").is_some(),
        "{page} is out of date; run `{COMMAND}`\nfirst difference (code, page): {difference:?}"
    );
    // The other tests read this page meanwhile, so replace it atomically.
    let temporary = root().join(format!("{page}.new"));
    fs::write(&temporary, format!("{before}{begin}{wanted}{end}{after}")).expect(page);
    fs::rename(temporary, root().join(page)).expect(page);
}

fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |", cells.join(" | "))
}

fn header(titles: &[&str]) -> [String; 2] {
    [row(titles), format!("|{}", "---|".repeat(titles.len()))]
}

#[test]
fn the_table_of_kafka_apis_is_current() {
    let mut lines = header(&["Key", "API", "Versions"]).to_vec();
    for key in ApiKey::ALL {
        let api = key.table();
        let range = if api.first_accepted == api.last {
            api.last.to_string()
        } else {
            format!("{}–{}", api.first_accepted, api.last)
        };
        let versions = if api.first_advertised == api.first_accepted {
            range
        } else {
            format!("{range} (advertised from {})", api.first_advertised)
        };
        lines.push(row(&[&key.code().to_string(), key.name(), &versions]));
    }
    keep_current(
        "docs/features/kafka-clients/compatibility.md",
        "apis",
        &lines,
    );
}

#[test]
fn the_table_of_cards_is_current() {
    let mut lines = header(&[
        "Load",
        "Flushes/s",
        "Programmed a day",
        "8 GB",
        "16 GB",
        "32 GB",
        "64 GB",
        "128 GB",
    ])
    .to_vec();
    for (load, bytes_per_second, flushes) in [
        ("1 reading of 200 B a second", 200_u64, 1),
        ("100 readings a second", 20_000, 12),
        ("1,000 readings a second", 200_000, 12),
        ("1 MB a second", 1_000_000, 12),
        ("100 readings a second, each flushed alone", 20_000, 100),
    ] {
        let journal = bytes_per_second.next_multiple_of(flushes * FLASH_PAGE_BYTES);
        let per_day = (journal + bytes_per_second) * 86_400;
        let mut cells = vec![
            load.to_owned(),
            flushes.to_string(),
            health::text::size(per_day),
        ];
        cells.extend([8, 16, 32, 64, 128].map(|gigabytes: u64| {
            let card = Card {
                capacity_bytes: gigabytes * 1_000_000_000,
                cycles: CYCLES,
                ..Card::default()
            };
            life_text(card.life_seconds(per_day))
        }));
        lines.push(row(&Vec::from_iter(cells.iter().map(String::as_str))));
    }
    keep_current("docs/features/hardware/flash-wear.md", "cards", &lines);
}

fn section_of(metric: &str) -> Option<&'static str> {
    METRIC_SECTIONS
        .iter()
        .flat_map(|(title, prefixes)| prefixes.iter().map(move |prefix| (*title, *prefix)))
        .filter(|(_, prefix)| metric.starts_with(prefix))
        .max_by_key(|(_, prefix)| prefix.len())
        .map(|(title, _)| title)
}

#[test]
fn the_list_of_metrics_is_current() {
    let all = metrics::declared();
    let mut lines = Vec::new();
    for (title, _) in METRIC_SECTIONS {
        lines.push(format!("\n## {title}\n"));
        lines.extend(header(&["Metric", "Type", "Meaning"]));
        for (name, metric) in &all {
            if section_of(name) == Some(title) {
                let kind = metric.kind.to_lowercase();
                lines.push(row(&[&format!("`{name}`"), &kind, &metric.help]));
            }
        }
    }
    keep_current("docs/reference/metrics.md", "metrics", &lines);
}

#[test]
fn metrics_that_the_manual_names_exist() {
    let known = metrics::declared();
    let mut unknown = Vec::new();
    for page in files("docs", ".md") {
        let text = read(&page);
        // Skip generated text: it is checked above and may be about to be replaced.
        let written = text.split("<!-- begin generated: metrics").next();
        let spans = written.unwrap_or_default().split('`').skip(1).step_by(2);
        for name in spans.filter_map(|span| span.split('{').next()) {
            let matches = |metric: &String| match name.strip_suffix('*') {
                Some(prefix) => metric.starts_with(prefix),
                None => name
                    .strip_prefix(metric.as_str())
                    .is_some_and(|rest| ["", "_count", "_sum", "_bucket"].contains(&rest)),
            };
            if metrics::is_name(name.trim_end_matches('*')) && !known.keys().any(matches) {
                unknown.push(format!("{page}: {name}"));
            }
        }
    }
    assert!(unknown.is_empty(), "not metrics: {unknown:#?}");
}

#[test]
fn the_page_of_limits_has_every_label() {
    let page = read("docs/reference/limits.md");
    let mut missing = verdict::limit_labels();
    missing.retain(|label| !page.contains(&format!("`{label}`")));
    assert!(missing.is_empty(), "add to limits.md: {missing:#?}");
}
