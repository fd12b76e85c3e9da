//! The tree of MQTT topics, and the clients that have left.

use maud::{Markup, html};

use super::{Context, REFRESH_SECONDS, badge, empty, table};
use crate::display::shortened;
use crate::limits::ROWS_MAX;
use crate::mqtt_tree::{Line, OfflineClients, Report, age_text};
use crate::query::link;
use crate::units;

const PATH: &str = "/ui/mqtt/topics";

/// Levels that are indented.
const DEPTH_MAX: usize = 6;

const TIME: &str = "%Y-%m-%d %H:%M:%S";

/// The heading of the MQTT pages, of which `current` is one.
pub(super) fn heading(current: &str) -> Markup {
    html! {
        div.heading {
            h1 { "MQTT" }
            nav.tabs aria-label="MQTT" {
                @for (path, name) in [("/ui/mqtt", "Clients"), (PATH, "Topic tree")] {
                    a href=(path) aria-current=[(path == current).then_some("page")] { (name) }
                }
            }
        }
    }
}

/// The page, with the topics or with why there are none to show.
#[must_use]
pub fn render(context: &Context, report: Result<&Report, &str>) -> String {
    let query = &context.query;
    let order = query.text("order");
    let content = html! {
        (heading(PATH))
        div.heading {
            form.fields role="search" {
                input type="hidden" name="order" value=(order);
                input type="search" name="filter" value=(query.text("filter"))
                    aria-label="MQTT topic filter" placeholder="plant/+/temperature";
                button { "Filter" }
            }
            nav.tabs aria-label="Order" {
                @for (value, name) in [("", "By name"), ("quiet", "Quiet first")] {
                    a href=(query.link(PATH, &[("order", value), ("after", "")]))
                        aria-current=[(value == order).then_some("page")] { (name) }
                }
            }
        }
        div #tree data-live {
            @match report {
                Err(reason) => p.banner.warning { (shortened(reason)) },
                Ok(report) => (topics(context, report, order.is_empty())),
            }
        }
        div #departed data-live { @if let Ok(report) = report { (offline(&report.offline)) } }
    };
    context.page("MQTT", "MQTT topics", REFRESH_SECONDS, &content)
}

fn topics(context: &Context, report: &Report, is_tree: bool) -> Markup {
    let last = report
        .topics
        .last()
        .filter(|_| is_tree && report.topics_left_out > 0);
    html! {
        @for notice in report.notices() { p.banner.warning { (notice) } }
        @if report.topics.is_empty() {
            (empty("No topics", &html! {
                "None has had a message, or none that you may read matches the filter."
            }))
        } @else {
            (table(&["Topic", "Last value", "Age", "#Rate", "Client", "History"], &html! {
                @for one in report.lines(is_tree) { (line(&one)) }
            }))
        }
        @if report.topics_left_out > 0 {
            p.note {
                (report.topics_left_out) " more; " code { "sluice mqtt topics" } " lists all."
            }
        }
        (context.pager(PATH, last.map(|row| row.topic.as_str())))
    }
}

fn line(line: &Line<'_>) -> Markup {
    let indent = html! { @for _ in 0..line.depth.min(DEPTH_MAX) { span.indent {} } };
    let Some(row) = line.row else {
        let branch = link(PATH, &[("filter", &format!("{}#", line.name))]);
        return html! {
            tr {
                td.name { (indent) a href=(branch) { (shortened(line.name)) } }
                @for _ in 0..5 { td {} }
            }
        };
    };
    html! {
        tr {
            td.name { (indent) (shortened(line.name)) }
            td.name { pre { (shortened(&row.value_text())) } }
            td title=(units::time(row.time_ms, TIME)) {
                (age_text(row.age_ms)) @if row.quiet { " " (badge("quiet")) }
            }
            td.number { (row.rate_text().unwrap_or_default()) }
            td.name {
                (shortened(row.client_id.as_deref().unwrap_or_default()))
                @if let Some(reason) = &row.client_left { small { "offline: " (reason) } }
            }
            td {
                @if let Some(link) = &row.link {
                    a href=(link) { @if row.plot_field.is_some() { "Plot" } @else { "Records" } }
                }
            }
        }
    }
}

pub(super) fn offline(offline: &OfflineClients) -> Markup {
    let shown = OfflineClients {
        clients: offline.clients.iter().take(ROWS_MAX).cloned().collect(),
        left_out: offline.left_out + offline.clients.len().saturating_sub(ROWS_MAX),
        full_at_ms: offline.full_at_ms,
    };
    html! {
        @if !shown.clients.is_empty() {
            h2 { "Offline clients" }
            (table(&["Client id", "User", "Address", "Left", "Offline for", "Reason"], &html! {
                @for client in &shown.clients {
                    tr {
                        td.name { (shortened(&client.client_id)) }
                        td { (shortened(client.user.as_deref().unwrap_or_default())) }
                        td { (client.address) }
                        td.time { (units::time(client.left_at_ms, TIME)) }
                        td { (age_text(client.age_ms)) }
                        td.name { (client.reason) }
                    }
                }
            }))
        }
        @for notice in shown.notices() { p.note { (notice) } }
    }
}
