//! The table of flows on the overview.

use health::flows::Row;
use maud::{Html, html};

use super::{Context, badge, table};
use crate::display::visible;
use crate::units::count;

const TITLES: [&str; 7] = [
    "Kind", "Flow", "#Passed", "Last", "#Waiting", "#Missed", "State",
];

pub(super) fn section(context: &Context, flows: &[Row]) -> Html {
    let rows = html! {
        @for flow in flows {
            tr {
                td { (flow.kind) }
                td { (visible(&flow.name)) }
                td.number { (count(flow.passed)) }
                td { (flow.last_passed_text()) }
                td.number { (flow.waiting.map_or_else(|| "–".to_owned(), count)) }
                td.number { (count(flow.missed)) }
                td {
                    (badge(&flow.state))
                    @if let Some(detail) = &flow.detail { " " (context.prose(detail)) }
                }
            }
        }
    };
    html! {
        @if !flows.is_empty() {
            div.heading {
                h2 #flows { "Flows" }
                span.note { "counted since each node's start" }
            }
            (table(&TITLES, &rows))
        }
    }
}
