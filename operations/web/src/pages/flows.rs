//! The table of flows on the overview.

use health::flows::Row;
use maud::{Html, html};

use super::{badge, table};
use crate::display::visible;
use crate::units::count;
use crate::verdict::prose;

const TITLES: [&str; 7] = [
    "Kind", "Flow", "#Passed", "Last", "#Waiting", "#Missed", "State",
];

pub(super) fn section(flows: &[Row]) -> Html {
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
                    @if let Some(detail) = &flow.detail { " " (prose(detail)) }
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
