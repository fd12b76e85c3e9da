//! The pages of `sluice fleet status --serve`: the overview of a fleet, and each site.
//!
//! They are read-only. Any gateway may have written any of their texts.

mod columns;
mod overview;
mod selection;
mod site;

use std::sync::Arc;

use fleet_status::{Gateway, State};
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
    /// The time of the last successful read of the centre, and its gateways by site and node. They
    /// are judged at that time, so that an outage of the centre makes none of them silent.
    pub read: Option<(i64, &'a [Arc<Gateway>])>,
    /// Why the centre cannot be read now.
    pub fault: Option<&'a str>,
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
    html! {
        @if let Some(fault) = listing.fault {
            p.banner.failed {
                "Cannot read the centre: " (shortened(fault)) "."
                @if let Some((read_at_ms, _)) = listing.read {
                    " This is the list of " (units::time(read_at_ms, units::SECONDS_TIME)) "."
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
        State::Ok => "ok",
    };
    html! { div class={ "verdict " (colour) } { (content) } }
}

fn site_link(site: &str) -> String {
    link(SITE_PATH, &[("name", site)])
}
