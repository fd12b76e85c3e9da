//! The pages of `sluice fleet status --serve`: the overview of a fleet, and each site.
//!
//! They are read-only. Any gateway may have written any of their texts.

mod columns;
mod overview;
mod row;
mod selection;
mod site;

use std::sync::Arc;

use fleet_status::{Gateway, Invocation, Observation, State};
use maud::{DOCTYPE, Html, html};

pub use self::overview::overview;
pub use self::site::site;
use super::{REFRESH_SECONDS, head};
use crate::display::shortened;
use crate::query::link;
use crate::units;

/// The path of [`overview()`].
pub const OVERVIEW_PATH: &str = "/";

/// The path of [`site()`].
pub const SITE_PATH: &str = "/site";

/// What is known of the fleet.
#[derive(Clone, Copy, Debug)]
pub struct Listing<'a> {
    /// The gateways as of the last successful read of the centre, by site and node.
    pub gateways: &'a [Arc<Gateway>],
    /// When the centre was read.
    pub observation: &'a Observation,
    /// Why the last read has failed.
    pub fault: Option<&'a str>,
    /// The flags of the page's server, which the advised commands get.
    pub invocation: &'a Invocation,
}

fn page(title: &str, is_overview: bool, listing: &Listing<'_>, content: &Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            (head(&shortened(title)))
            body data-refresh=(REFRESH_SECONDS) data-server="The fleet's server" {
                a.skip href="#main" { "Skip to the content" }
                header.short {
                    a.brand href=(OVERVIEW_PATH) {
                        img src="/ui/icon.svg" alt="" width="24" height="24";
                        b { "Sluice" }
                    }
                    nav aria-label="Sections" {
                        a href=(OVERVIEW_PATH) aria-current=[is_overview.then_some("page")] {
                            "Fleet"
                        }
                    }
                    button #live type="button" title="Pause or resume updates" hidden { "Live" }
                }
                p #offline .banner.failed role="alert" hidden {}
                main #main {
                    div #fault data-live { (fault(listing)) }
                    (content)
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

fn fault(listing: &Listing<'_>) -> Html {
    let read_ms = listing.observation.read_ms();
    html! {
        @if read_ms.is_none() && listing.fault.is_none() {
            p.banner.plain { "Reading the centre…" }
        } @else if !listing.observation.is_current() {
            p.banner.failed {
                "Cannot read the centre: "
                (shortened(listing.fault.unwrap_or("it has not responded yet"))) "."
                @if let Some(read_ms) = read_ms {
                    " This is the list of " (units::time(read_ms, units::SECONDS_TIME)) "."
                }
            }
        }
    }
}

/// The banner at the top of a page, in the colour of the worst state.
fn verdict(worst: State, content: &Html) -> Html {
    let colour = match worst {
        State::Silent | State::Error => "failed",
        State::Warning => "warning",
        State::Unknown => "plain",
        State::Ok => "ok",
    };
    html! { div class={ "verdict " (colour) } { (content) } }
}

fn site_link(site: &str) -> String {
    link(SITE_PATH, &[("name", site)])
}
