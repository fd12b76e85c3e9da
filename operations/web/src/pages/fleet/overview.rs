//! The overview: how many sites have which problem, version and settings, and the list of gateways.

use std::sync::Arc;

use fleet_status::{Gateway, Observation, OrderState, State};
use maud::{Html, html};

use super::columns::Sorting;
use super::selection::{Facet, Selection, site_count};
use super::{Listing, OVERVIEW_PATH, page, verdict};
use crate::display::shortened;
use crate::limits::{FLEET_GROUPS_MAX, ROWS_MAX};
use crate::pages::{Context, badge, empty};
use crate::query::Query;
use crate::units;

/// The facets that have a list of their own, with its title and its text while it is empty.
const GROUPED: [(Facet, &str, &str); 4] = [
    (Facet::Problem, "Problems", "No problems"),
    (Facet::Version, "Versions", "No gateways"),
    (Facet::Settings, "Settings", "None reported"),
    (Facet::Order, "Newest order", "None sent"),
];

/// The page for the parameters `filter`, `sort`, `reverse`, `after`, `groups` and those of the
/// facets.
#[must_use]
pub fn overview(context: &Context, listing: &Listing<'_>) -> String {
    let query = &context.query;
    let (observation, all) = (listing.observation, listing.gateways);
    let selection = Selection::new(query, all, observation);
    let kept = Facet::ALL
        .map(Facet::parameter)
        .into_iter()
        .chain(["sort", "reverse"]);
    let has_unknown = (all.iter()).any(|gateway| gateway.state(observation) == State::Unknown);
    let content = html! {
        div #summary data-live {
            @if !all.is_empty() {
                @if observation.is_current() { (banner(all, observation)) }
                div.groups {
                    @for (facet, title, if_empty) in GROUPED {
                        section aria-label=(title) {
                            h2 { span { (title) } span { "sites" } }
                            @let is_unknown = facet == Facet::Problem && has_unknown;
                            (groups(query, &selection, facet, if is_unknown { "None known" } else { if_empty }))
                        }
                    }
                }
            }
        }
        div.heading {
            h2 { "Gateways" }
            form.fields role="search" autocomplete="off" {
                @for name in kept {
                    @if let Some(value) = query.get(name) {
                        input type="hidden" name=(name) value=(value);
                    }
                }
                input type="search" name="filter" value=(query.text("filter"))
                    aria-label="Search" placeholder="Site, problem, module";
                button { "Search" }
            }
        }
        div #gateways data-live {
            @if !all.is_empty() {
                (states(query, &selection, observation))
                (gateways(context, &selection, observation))
            } @else {
                @let title = if observation.read_ms().is_some() { "No gateways" } else { "No gateways are known yet" };
                (empty(title, &html! {
                    "To add one, run " code { "sluice site init SITE --nodes HOST --centre HOST:PORT" }
                    ", and install its bundle with " code { "sudo sluice site join SITE/HOST.tar" }
                    ". On a gateway that already has a mirror, add "
                    code { "status.interval = \"5m\"" } " to that mirror."
                }))
            }
        }
    };
    page("Fleet", true, listing, &content)
}

fn number(count: usize) -> String {
    units::count(count as u64)
}

fn sites(count: usize) -> String {
    format!(
        "{} {}",
        number(count),
        if count == 1 { "site" } else { "sites" }
    )
}

/// The verdict on the whole fleet, whatever is selected.
fn banner(all: &[Arc<Gateway>], observation: &Observation) -> Html {
    let count = |is_counted: &dyn Fn(&Gateway) -> bool| {
        let gateways = all.iter().map(|gateway| &**gateway);
        site_count(&Vec::from_iter(
            gateways.filter(|gateway| is_counted(gateway)),
        ))
    };
    let total = sites(count(&|_| true));
    let unwell = count(&|gateway| gateway.state(observation) < State::Unknown);
    let unknown = count(&|gateway| gateway.state(observation) == State::Unknown);
    let worst = all.iter().map(|gateway| gateway.state(observation)).min();
    let content = html! {
        @if unwell > 0 {
            h1 { "Needs attention: " (number(unwell)) " of " (total) "." }
        } @else if unknown > 0 {
            h1 { "Unknown: " (number(unknown)) " of " (total) "." }
        } @else {
            h1 { "All is well at " (total) "." }
        }
        @if unknown > 0 {
            p { "No report has come from " (sites(unknown)) " since the centre could not be read." }
        }
        @for state in [OrderState::Refused, OrderState::Waiting, OrderState::Unknown] {
            @let in_state = count(&|gateway| gateway.order_state(observation) == Some(state));
            @if in_state > 0 {
                p { "The newest order is " (state.name()) " at " (sites(in_state)) "." }
            }
        }
    };
    verdict(worst.unwrap_or(State::Ok), &content)
}

/// A link for each value of a facet. That of the chosen value removes the choice.
fn groups(query: &Query, selection: &Selection<'_>, facet: Facet, if_empty: &str) -> Html {
    let parameter = facet.parameter();
    let groups = selection.groups(facet);
    let total = site_count(&selection.gateways(Some(facet)));
    let is_expanded = query.text("groups") == parameter;
    let shown_max = if is_expanded {
        ROWS_MAX
    } else {
        FLEET_GROUPS_MAX
    };
    let hidden_count = groups.len().saturating_sub(shown_max);
    html! {
        ul {
            @for group in groups.iter().take(shown_max) {
                @let is_chosen = group.value == query.text(parameter);
                @let value = if is_chosen { "" } else { &*group.value };
                li {
                    a href=(query.link(OVERVIEW_PATH, &[(parameter, value), ("after", "")]))
                        aria-current=[is_chosen.then_some("true")] {
                        span { (shortened(&group.value)) } " "
                        @if facet == Facet::Problem {
                            (badge(if group.has_failure { "failed" } else { "warning" }))
                        } @else {
                            progress value=(group.site_count) max=(total) aria-hidden="true" {}
                        }
                        " "
                        b { (number(group.site_count)) }
                    }
                }
            }
        }
        @if groups.is_empty() {
            p.note { (if_empty) }
        } @else if hidden_count > 0 && is_expanded {
            p.note { (number(hidden_count)) " more, which a search can find" }
        } @else if hidden_count > 0 {
            p.note {
                a href=(query.link(OVERVIEW_PATH, &[("groups", parameter)])) {
                    (number(hidden_count)) " more"
                }
            }
        }
    }
}

/// A link for each state, and one that removes each other choice.
fn states(query: &Query, selection: &Selection<'_>, observation: &Observation) -> Html {
    let gateways = selection.gateways(Some(Facet::State));
    let choose = |name, value| query.link(OVERVIEW_PATH, &[(name, value), ("after", "")]);
    let current = |value| (value == query.text("state")).then_some("page");
    html! {
        nav.chips aria-label="States" {
            a href=(choose("state", "")) aria-current=[current("")] { (number(gateways.len())) " in all" }
            @for state in State::ALL {
                @let in_state = gateways.iter()
                    .filter(|gateway| gateway.state(observation) == state);
                @let count = in_state.count();
                @if state != State::Unknown || count > 0 || current(state.name()).is_some() {
                    a href=(choose("state", state.name())) aria-current=[current(state.name())] {
                        (number(count)) " " (state.name())
                    }
                }
            }
            @for (facet, ..) in GROUPED {
                @if let Some(value) = query.get(facet.parameter()) {
                    a href=(choose(facet.parameter(), "")) aria-current="true" {
                        (facet.parameter()) ": " (shortened(value)) " ×"
                    }
                }
            }
        }
    }
}

fn gateways(context: &Context, selection: &Selection<'_>, observation: &Observation) -> Html {
    let query = &context.query;
    let mut gateways = selection.gateways(None);
    let site_count = site_count(&gateways);
    let sorting = Sorting::of(query);
    sorting.sort(&mut gateways, observation);
    let (skipped, refusal) = match query.number::<usize>("after") {
        // The list may have shrunk while a later page was open.
        Ok(after) => (
            after.filter(|after| *after < gateways.len()).unwrap_or(0),
            None,
        ),
        Err(reason) => (0, Some(reason)),
    };
    let end = gateways.len().min(skipped + ROWS_MAX);
    let next = (end < gateways.len()).then(|| end.to_string());
    html! {
        @if let Some(reason) = refusal { p.banner.warning { (shortened(&reason)) } }
        @if gateways.is_empty() {
            (empty("No match", &html! {
                "No gateway matches this search and these choices. "
                a href=(OVERVIEW_PATH) { "Show all" }
            }))
        } @else {
            p.note {
                "Gateways " (number(skipped + 1)) " to " (number(end))
                " of " (number(gateways.len())) ", at " (sites(site_count))
            }
            (sorting.table(query, gateways.get(skipped..end).unwrap_or_default(), observation))
        }
        (context.pager(OVERVIEW_PATH, next.as_deref()))
    }
}
