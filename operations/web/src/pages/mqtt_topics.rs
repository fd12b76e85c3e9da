//! The tree of MQTT topics, and the clients that have left.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;
use maud::{Html, html};

use super::clients::{client_link, offline};
use super::{Context, REFRESH_SECONDS, badge, empty, table};
use crate::display::shortened;
use crate::mqtt_tree::fold::{Folds, Kind, Line};
use crate::mqtt_tree::{Report, TopicRow, age_text};
use crate::units::count;

pub(super) const PATH: &str = "/ui/mqtt/topics";

/// Levels that the style sheet indents.
const DEPTH_MAX: usize = 8;

const TITLES: [&str; 6] = ["Topic", "Last value", "Age", "#Rate", "Client", "History"];

/// The heading of the MQTT pages, of which `current` is one.
pub(super) fn heading(context: &Context, current: &str) -> Html {
    let tabs = [(PATH, "Topic tree"), ("/ui/mqtt", "Clients")];
    let is_offered = |path: &str| path == current || path != PATH || !context.is_open;
    html! {
        div.heading {
            h1 { "MQTT" }
            nav.tabs aria-label="MQTT" {
                @for (path, name) in tabs.into_iter().filter(|(path, _)| is_offered(path)) {
                    a href=(path) aria-current=[(path == current).then_some("page")] { (name) }
                }
            }
        }
    }
}

/// The page, with the lines of the tree and their topics, or with why there are none to show.
#[must_use]
pub fn render(context: &Context, tree: Result<&(Vec<Line>, Report), &str>) -> String {
    let query = &context.query;
    let order = query.text("order");
    let content = html! {
        (heading(context, PATH))
        div.heading {
            form.fields role="search" autocomplete="off" {
                input type="hidden" name="order" value=(order);
                input type="search" name="filter" value=(query.text("filter"))
                    aria-label="Part of a name, or an MQTT topic filter" placeholder="pump, or plant/+/level";
                button { "Search" }
            }
            nav.tabs aria-label="Order" {
                @for (value, name) in [("", "By name"), ("quiet", "Quiet first")] {
                    a href=(query.link(PATH, &[("order", value), ("after", "")]))
                        aria-current=[(value == order).then_some("page")] { (name) }
                }
            }
        }
        @if let Some(branch) = query.get("branch") {
            p.pager {
                span { "Topics below " b { (shortened(branch)) } }
                a href=(query.link(PATH, &[("branch", ""), ("after", ""), ("order", "")])) { "Whole tree" }
            }
        }
        div #tree .tree data-live {
            @match tree {
                Err(reason) => p.banner.warning { (shortened(reason)) },
                Ok((lines, report)) => (topics(context, lines, report)),
            }
        }
        div #departed data-live { @if let Ok((_, report)) = tree { (offline(&report.offline)) } }
    };
    context.page("MQTT", "MQTT topics", REFRESH_SECONDS, &content)
}

fn topics(context: &Context, lines: &[Line], report: &Report) -> Html {
    let by_name = report.topics.iter().map(|row| (row.topic.as_str(), row));
    let rows: BTreeMap<&str, &TopicRow> = by_name.collect_by_insert();
    html! {
        @for notice in report.notices() { p.banner.warning { (notice) } }
        @if !lines.is_empty() {
            (table(&TITLES, &html! { @for line in lines { (tree_line(context, line, &rows)) } }))
        } @else if !report.topics.is_empty() {
            (table(&TITLES, &html! {
                @for row in &report.topics {
                    tr { td.name { (shortened(&row.topic)) } (cells(context, row)) }
                }
            }))
        } @else {
            (empty("No topics", &html! {
                "None has had a message, or none that you may read matches the search."
            }))
        }
        @if report.topics_left_out > 0 {
            p.note {
                (count(report.topics_left_out as u64)) " more; "
                code { "sluice mqtt topics --quiet-first" } " lists all."
            }
        }
    }
}

fn tree_line(context: &Context, line: &Line, rows: &BTreeMap<&str, &TopicRow>) -> Html {
    let query = &context.query;
    let level = html! {
        @if line.level().is_empty() { i { "(empty)" } } @else { (shortened(line.level())) }
    };
    let only_branch = |after: &str, order: &str| {
        let branch = line.path.as_str();
        query.link(
            PATH,
            &[("branch", branch), ("after", after), ("order", order)],
        )
    };
    let topics = |number: &usize| match number {
        1 => "1 topic".to_owned(),
        _ => format!("{} topics", count(*number as u64)),
    };
    let blanks = |number: usize| html! { @for _ in 0..number { td {} } };
    let content = match &line.kind {
        Kind::Topic { .. } => html! {
            td.name { span title=(shortened(&line.path)) { (level) } }
            // The table of topics may have dropped it meanwhile.
            @if let Some(row) = rows.get(line.path.as_str()) {
                (cells(context, row))
            } @else {
                (blanks(5))
            }
        },
        Kind::Branch {
            is_open,
            topic_count,
            quiet_count,
            age_ms,
        } => html! {
            td.name {
                a.fold href=(query.link(PATH, &Folds::of(query).toggled(&line.path, *is_open)))
                    title=(shortened(&line.path)) aria-expanded=(is_open.to_string()) { (level) }
            }
            td {
                span.note { (topics(topic_count)) }
                @if *quiet_count > 0 {
                    " " a.badge.warning href=(only_branch("", "quiet")) { (count(*quiet_count as u64)) " quiet" }
                }
            }
            td.note { (age_text(*age_ms)) }
            (blanks(3))
        },
        Kind::More { topic_count, after } => html! {
            td.name { a href=(only_branch(after.as_str(), "")) { "Next page" } }
            td.note { (topics(topic_count)) " more" }
            (blanks(4))
        },
    };
    html! { tr data-depth=(line.depth.min(DEPTH_MAX)) { (content) } }
}

/// The cells of a topic after its name.
fn cells(context: &Context, row: &TopicRow) -> Html {
    html! {
        td.name { pre { (shortened(&row.value_text())) } }
        td { (age_text(row.age_ms)) @if row.quiet { " " (badge("quiet")) } }
        td.number { (row.rate_text().unwrap_or_default()) }
        td.name {
            (client_link(row.client_id.as_deref().unwrap_or_default()))
            @if let Some(reason) = &row.client_left { small { "offline: " (reason) } }
        }
        td {
            @if let Some(link) = row.link.as_ref()
                .filter(|_| context.may_browse(&row.kafka_topic))
            {
                a href=(link) { @if row.plot_field.is_some() { "Plot" } @else { "Records" } }
            }
        }
    }
}
