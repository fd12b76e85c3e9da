//! The page of one site: each gateway with its findings and figures.

use fleet_status::{Gateway, State};
use kafka_lite::order::StableSort;
use maud::{Html, html};

use super::{Listing, OVERVIEW_PATH, page, verdict};
use crate::display::{shortened, visible};
use crate::fleet_site::{figures, headline, last_report, old_note, order_line, title};
use crate::limits::ROWS_MAX;
use crate::pages::{Context, badge, empty, figure, findings_with};
use crate::query::link;
use crate::verdict::remote_prose;

/// The page for the parameter `name`.
#[must_use]
pub fn site(context: &Context, listing: &Listing<'_>) -> String {
    let name = context.query.text("name");
    let content = html! {
        div #site data-live {
            @if listing.observation.read_ms().is_some() {
                @let own = listing.gateways.iter().filter(|gateway| gateway.site == name);
                (gateways(name, own.map(|gateway| &**gateway).collect(), listing))
            }
        }
    };
    page(&format!("{name} · Fleet"), false, listing, &content)
}

fn gateways(name: &str, mut gateways: Vec<&Gateway>, listing: &Listing<'_>) -> Html {
    let observation = listing.observation;
    gateways.stable_sort_by_key(|gateway| gateway.state(observation));
    let search = link(OVERVIEW_PATH, &[("filter", name)]);
    let Some(worst) = gateways.first() else {
        let hint = html! {
            "The centre has no status record of “" (shortened(name)) "”. "
            a href=(search) { "Search for it" }
        };
        return html! { div.heading { h1 { "Site" } } (empty("No such site", &hint)) };
    };
    let banner = html! {
        h1 { (visible(&headline(name, &gateways, observation))) }
        @if let Some(line) = order_line(&gateways, observation, listing.invocation) {
            p { (remote_prose(&line)) }
        }
    };
    let state = match observation.is_current() {
        true => worst.state(observation),
        false => State::Unknown,
    };
    html! {
        (verdict(state, &banner))
        @for gateway in gateways.iter().take(ROWS_MAX) { (section(gateway, listing)) }
        @if gateways.len() > ROWS_MAX {
            p.note { a href=(search) { (gateways.len() - ROWS_MAX) " more gateways" } }
        }
    }
}

fn section(gateway: &Gateway, listing: &Listing<'_>) -> Html {
    let (observation, invocation) = (listing.observation, listing.invocation);
    let (state, now_ms) = (gateway.state(observation), observation.now_ms());
    let is_old = matches!(state, State::Silent | State::Unknown);
    html! {
        section.gateway {
            div.heading {
                h2 { (visible(&title(gateway))) " " (badge(state.name())) }
                span.note { (last_report(gateway, now_ms)) }
            }
            @if let Some(silence) = gateway.silence(observation, invocation) {
                (findings_with(&[silence], remote_prose))
            }
            @if is_old { p.banner.plain { (old_note(gateway, now_ms)) } }
            div.old[is_old] {
                @if !gateway.findings.is_empty() {
                    (findings_with(&gateway.advised_findings(invocation), remote_prose))
                }
                @for note in gateway.notes(invocation) { p.note { (remote_prose(&note)) } }
                dl.figures.cards {
                    @for shown in figures(gateway, now_ms) {
                        (figure(shown.label, &visible(&shown.value), &visible(&shown.remark)))
                    }
                }
            }
        }
    }
}
