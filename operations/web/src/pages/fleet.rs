//! The page of `sluice fleet status --serve`: all gateways of a fleet, the worst first.
//!
//! It is read-only. Any gateway may have written any of its texts.

use maud::{DOCTYPE, Markup, html};

use super::{Context, REFRESH_SECONDS, empty, table};
use crate::display::shortened;
use crate::limits::ROWS_MAX;
use crate::units;

const PATH: &str = "/";

/// Each state with its colour, the worst first.
const STATES: [(&str, &str); 4] = [
    ("silent", "failed"),
    ("error", "failed"),
    ("warning", "warning"),
    ("ok", "ok"),
];

const TITLES: [&str; 8] = [
    "Site",
    "Machine",
    "Health",
    "Problem",
    "#Backlog",
    "Version",
    "Card life",
    "Settings",
];

/// One gateway. What its release does not report is `None`.
#[derive(Clone, Debug)]
pub struct Row {
    /// The name of its site.
    pub site: String,
    /// Its node id.
    pub node: u32,
    /// The name of its machine.
    pub host: Option<String>,
    /// `silent`, `error`, `warning` or `ok`.
    pub state: &'static str,
    /// Its worst finding.
    pub problem: Option<String>,
    /// When the centre got its last record.
    pub seen_ms: i64,
    /// The records that the centre does not have yet.
    pub lag_records: Option<u64>,
    /// The age of the oldest of them.
    pub lag_seconds: Option<u64>,
    /// Its release.
    pub version: String,
    /// The estimated life of its card.
    pub flash_life_seconds: Option<u64>,
    /// The site settings in force.
    pub settings: Option<String>,
}

/// What is known of the fleet.
#[derive(Clone, Copy, Debug)]
pub struct Listing<'a> {
    /// The time of the last successful read of the centre, and its rows, the worst first.
    pub read: Option<(i64, &'a [Row])>,
    /// Why the centre cannot be read now.
    pub fault: Option<&'a str>,
}

impl Row {
    /// Whether each of these lower-case words occurs in one of its texts.
    fn has_words(&self, words: &[&str]) -> bool {
        let optional = [&self.host, &self.problem, &self.settings];
        let texts = [self.site.as_str(), self.state, self.version.as_str()].into_iter();
        let texts = texts.chain(optional.into_iter().flatten().map(String::as_str));
        words.is_empty() || {
            let text = Vec::from_iter(texts).join(" ").to_lowercase();
            words.iter().all(|word| text.contains(word))
        }
    }
}

/// The page for the parameters `filter`, `state` and `after`.
#[must_use]
pub fn render(context: &Context, listing: &Listing<'_>) -> String {
    let query = &context.query;
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { "Fleet · Sluice" }
                link rel="icon" href="/ui/icon.svg";
                link rel="stylesheet" href="/ui/style.css";
                script type="module" src="/ui/live.js" {}
            }
            body data-refresh=(REFRESH_SECONDS) data-server="The fleet's server" {
                p #offline .banner.failed role="alert" hidden {}
                main #main {
                    div.heading {
                        h1 { "Fleet" }
                        button #live type="button" title="Pause or resume updates" hidden { "Live" }
                    }
                    form.fields role="search" {
                        input type="hidden" name="state" value=(query.text("state"));
                        input type="search" name="filter" value=(query.text("filter"))
                            aria-label="Search" placeholder="Site, machine, problem";
                        button { "Search" }
                    }
                    div #gateways data-live {
                        (fault(listing))
                        @if let Some((_, rows)) = listing.read { (gateways(context, rows)) }
                    }
                }
                p #result role="status" {}
                footer {
                    "Sluice " (env!("CARGO_PKG_VERSION")) " · times are UTC · "
                    a href="/metrics" { "metrics" }
                }
            }
        }
    };
    page.into_string()
}

fn fault(listing: &Listing<'_>) -> Markup {
    html! {
        @if let Some(fault) = listing.fault {
            p.banner.failed {
                "Cannot read the centre: " (shortened(fault)) "."
                @if let Some((read_at_ms, _)) = listing.read {
                    " This is the list of " (units::time(read_at_ms, "%Y-%m-%d %H:%M:%S")) "."
                }
            }
        }
    }
}

fn gateways(context: &Context, all: &[Row]) -> Markup {
    let query = &context.query;
    let (filter, state) = (query.text("filter").to_lowercase(), query.text("state"));
    let words = Vec::from_iter(filter.split_whitespace());
    let found = Vec::from_iter(all.iter().filter(|row| row.has_words(&words)));
    let in_state = |state: &str| {
        let is_wanted = |row: &&Row| state.is_empty() || row.state == state;
        Vec::from_iter(found.iter().copied().filter(is_wanted))
    };
    let rows = in_state(state);
    let (skipped, refusal) = match query.number::<usize>("after") {
        // The list may have shrunk while a later page was open.
        Ok(after) => (after.filter(|after| *after < rows.len()).unwrap_or(0), None),
        Err(reason) => (0, Some(reason)),
    };
    let end = rows.len().min(skipped + ROWS_MAX);
    let next = (end < rows.len()).then(|| end.to_string());
    let number = |count: usize| units::count(count as u64);
    html! {
        @if let Some(reason) = refusal { p.banner.warning { (shortened(&reason)) } }
        nav.chips aria-label="States" {
            @for value in std::iter::once("").chain(STATES.map(|(name, _)| name)) {
                a href=(query.link(PATH, &[("state", value), ("after", "")]))
                    aria-current=[(value == state).then_some("page")] {
                    (number(in_state(value).len())) " "
                    @if value.is_empty() { "in all" } @else { (value) }
                }
            }
        }
        @if all.is_empty() {
            (empty("No gateways", &html! {
                "A gateway appears once its mirror has status.interval."
            }))
        } @else if rows.is_empty() {
            (empty("No match", &html! { "No gateway in this state has all of these words." }))
        } @else {
            p.note {
                "Gateways " (number(skipped + 1)) " to " (number(end)) " of " (number(rows.len()))
            }
            (table(&TITLES, &html! {
                @for row in rows.iter().take(end).skip(skipped) { (line(row, context.now_ms)) }
            }))
        }
        (context.pager(PATH, next.as_deref()))
    }
}

fn line(row: &Row, now_ms: i64) -> Markup {
    let text = |text: Option<&str>| text.map_or_else(|| "–".to_owned(), shortened);
    let colour = STATES.iter().find(|(name, _)| *name == row.state);
    let colour = colour.map_or("plain", |(_, colour)| *colour);
    let life = row.flash_life_seconds.map(health::wear::life_text);
    html! {
        tr {
            td.name { (shortened(&row.site)) }
            td.name { (text(row.host.as_deref())) small { "node " (row.node) } }
            td {
                span class={ "badge " (colour) } { (row.state) }
                small { (units::age(now_ms, row.seen_ms)) }
            }
            td.name { (shortened(row.problem.as_deref().unwrap_or_default())) }
            td.number {
                (text(row.lag_records.map(units::count).as_deref()))
                @if let Some(seconds) = row.lag_seconds.filter(|seconds| *seconds > 0) {
                    small { "oldest " (units::duration(seconds as f64)) }
                }
            }
            td { (shortened(&row.version)) }
            td { (text(life.as_deref())) }
            td.name { (text(row.settings.as_deref())) }
        }
    }
}
