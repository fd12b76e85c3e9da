//! The results of `sluice doctor`.

use health::Finding;
use maud::html;

use super::{Context, empty, findings};
use crate::guard::OPEN_LISTENER;
use crate::units::duration;
use crate::verdict::without_doctor;

fn for_this_page(finding: &Finding) -> Finding {
    let advice = finding.advice.as_deref().map(without_doctor);
    Finding {
        advice: advice.filter(|advice| !advice.is_empty()),
        ..finding.clone()
    }
}

/// The page. `last` has the age in seconds and the findings of the last run.
#[must_use]
pub fn render(context: &Context, last: Option<(f64, &[Finding])>, is_running: bool) -> String {
    let content = html! {
        div #doctor data-live {
            div.heading {
                h1 { "Doctor" }
                div.actions {
                    @if is_running {
                        a href="/ui/doctor" { "checking…" }
                    } @else if let Some((seconds, _)) = last {
                        span.note { "checked " (duration(seconds)) " ago" }
                        (context.action("Check again", "doctor", &[]))
                    }
                }
            }
            @if let Some((_, all)) = last {
                (findings(&Vec::from_iter(all.iter().map(for_this_page))))
            } @else if context.is_open {
                p.banner.warning { (OPEN_LISTENER) }
            } @else {
                (empty("Checking", &html! { "The machine, the configuration and the remote clusters." }))
            }
        }
    };
    context.page("Doctor", "Doctor", u32::from(is_running), &content)
}
