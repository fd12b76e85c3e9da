//! The site's loss list.

use maud::html;
use storage_policy::losses::Report;

use super::{Context, REFRESH_SECONDS, empty, table};
use crate::display::shortened;
use crate::units;

/// Rows on the page. `sluice losses` prints all.
const ROWS_MAX: usize = 200;

const TITLES: [&str; 7] = [
    "Partition",
    "Offsets",
    "#Records",
    "Reader",
    "Cause",
    "Timestamps",
    "Recorded",
];

/// The page, with the latest loss first.
#[must_use]
pub fn render(context: &Context, report: &Report) -> String {
    let time = |time_ms| super::local_time(time_ms, units::SECONDS_TIME);
    let rows = html! {
        @for row in report.losses.iter().rev().take(ROWS_MAX) {
            tr {
                td { (shortened(&row.partition_text())) }
                td { (row.offsets_text().unwrap_or_default()) }
                td.number { (row.records_text()) }
                td { (shortened(&row.recipient().to_string())) }
                td { (row.cause.name()) }
                td {
                    @let timestamps = row.first_timestamp_ms.zip(row.last_timestamp_ms);
                    @if let Some((first, last)) = timestamps {
                        (time(first)) " to " (time(last))
                    }
                }
                td { (time(row.last_recorded_ms)) }
            }
        }
    };
    let content = html! {
        h1 { "Losses" }
        div #losses data-live {
            @if report.losses.is_empty() {
                (empty("No losses", &html! { "Records that miss a destination are listed here." }))
            } @else {
                (table(&TITLES, &rows))
                @if report.losses.len() > ROWS_MAX {
                    p.note { code { "sluice losses" } " also lists the older entries." }
                }
            }
        }
    };
    context.page("Losses", "Losses", REFRESH_SECONDS, &content)
}
