//! The page of one site: each gateway with its findings and figures.

use fleet_status::Gateway;
use kafka_lite::order::StableSort;
use maud::{Html, html};

use super::{Listing, OVERVIEW_PATH, page, verdict};
use crate::display::{shortened, visible};
use crate::fleet_site::{figures, headline, last_report, old_note, title};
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
            @if let Some((now_ms, all)) = listing.read {
                @let own = all.iter().filter(|gateway| gateway.site == name);
                (gateways(name, own.map(|gateway| &**gateway).collect(), now_ms))
            }
        }
    };
    page(&format!("{name} · Fleet"), false, listing, &content)
}

fn gateways(name: &str, mut gateways: Vec<&Gateway>, now_ms: i64) -> Html {
    gateways.stable_sort_by_key(|gateway| gateway.state(now_ms));
    let search = link(OVERVIEW_PATH, &[("filter", name)]);
    let Some(worst) = gateways.first() else {
        let hint = html! {
            "The centre has no status record of “" (shortened(name)) "”. "
            a href=(search) { "Search for it" }
        };
        return html! { div.heading { h1 { "Site" } } (empty("No such site", &hint)) };
    };
    let banner = html! { h1 { (visible(&headline(name, &gateways, now_ms))) } };
    html! {
        (verdict(worst.state(now_ms), &banner))
        @for gateway in gateways.iter().take(ROWS_MAX) { (section(gateway, now_ms)) }
        @if gateways.len() > ROWS_MAX {
            p.note { a href=(search) { (gateways.len() - ROWS_MAX) " more gateways" } }
        }
    }
}

fn section(gateway: &Gateway, now_ms: i64) -> Html {
    let silence = gateway.silence(now_ms);
    html! {
        section.gateway {
            div.heading {
                h2 { (visible(&title(gateway))) " " (badge(gateway.state(now_ms).name())) }
                span.note { (last_report(gateway, now_ms)) }
            }
            @if let Some(silence) = &silence {
                (findings_with(std::slice::from_ref(silence), remote_prose))
                p.banner.plain { (old_note(gateway, now_ms)) }
            }
            div.old[silence.is_some()] {
                @if !gateway.findings.is_empty() {
                    (findings_with(&gateway.advised_findings(), remote_prose))
                }
                @for note in gateway.notes() { p.note { (remote_prose(&note)) } }
                dl.figures.cards {
                    @for shown in figures(gateway, now_ms) {
                        (figure(shown.label, &visible(&shown.value), &visible(&shown.remark)))
                    }
                }
            }
        }
    }
}
