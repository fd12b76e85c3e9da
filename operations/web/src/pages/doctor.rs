//! The results of `sluice doctor`.

use health::Finding;
use maud::html;

use super::{Context, empty, findings, local_time};
use crate::guard::OPEN_LISTENER;
use crate::units::SECONDS_TIME;
use crate::verdict::without_doctor;

fn for_this_page(finding: &Finding) -> Finding {
    let advice = finding.advice.as_deref().map(without_doctor);
    Finding {
        advice: advice.filter(|advice| !advice.is_empty()),
        ..finding.clone()
    }
}

/// The page. `last` has the time and the findings of the last run.
#[must_use]
pub fn render(context: &Context, last: Option<(i64, &[Finding])>, is_running: bool) -> String {
    let content = html! {
        div #doctor data-live {
            div.heading {
                h1 { "Doctor" }
                div.actions {
                    @if is_running {
                        a href="/ui/doctor" { "checking…" }
                    } @else if let Some((time_ms, _)) = last {
                        span.note { "checked at " (local_time(time_ms, SECONDS_TIME)) }
                        (context.action("Check again", "doctor", &[]))
                    }
                }
            }
            @if let Some((_, all)) = last {
                (findings(context, &Vec::from_iter(all.iter().map(for_this_page))))
            } @else if context.is_open && !is_running {
                p.banner.warning { (OPEN_LISTENER) }
            } @else {
                (empty("Checking", &html! { "The machine, the configuration and the remote clusters." }))
            }
        }
    };
    context.page("Doctor", "Doctor", u32::from(is_running), &content)
}
