//! One gateway in the table of the overview. A search looks at the same texts that the row shows.

use fleet_status::findings::shorten;
use fleet_status::{Gateway, NewestOrder, Observation, OrderState, Searched, State, time_text};
use health::wear::life_text;
use maud::{Html, html};

use super::site_link;
use crate::display::{shortened, visible};
use crate::limits::{FLEET_PROBLEM_BYTES_MAX, FLEET_VERSION_BYTES_MAX};
use crate::pages::badge;
use crate::units;
use crate::verdict::remote_prose;

/// The texts of a row; `None` for what the gateway has not sent.
pub(super) struct Row<'a> {
    gateway: &'a Gateway,
    now_ms: i64,
    state: State,
    title: String,
    silence: Option<String>,
    problem: Option<String>,
    backlog: Option<String>,
    backlog_age: Option<String>,
    disk: Option<String>,
    card_life: Option<String>,
    version: String,
    settings: Option<String>,
    order: Option<NewestOrder>,
}

impl<'a> Row<'a> {
    pub(super) fn new(gateway: &'a Gateway, observation: &Observation) -> Self {
        let state = gateway.state(observation);
        let lag_seconds = gateway.lag_seconds.filter(|seconds| *seconds > 0);
        Self {
            gateway,
            now_ms: observation.now_ms(),
            state,
            title: crate::fleet_site::title(gateway),
            silence: (state == State::Silent)
                .then(|| format!("silent since {}", time_text(gateway.seen_ms))),
            problem: (gateway.problem()).map(|text| shorten(text, FLEET_PROBLEM_BYTES_MAX)),
            backlog: gateway.lag_records.map(units::count),
            backlog_age: lag_seconds
                .map(|seconds| format!("oldest {}", units::duration(seconds as f64))),
            disk: gateway.disk_percent().map(|used| format!("{used}%")),
            card_life: gateway.flash_life_seconds().map(life_text),
            version: shorten(&gateway.version, FLEET_VERSION_BYTES_MAX),
            settings: gateway.settings().map(|settings| settings.to_string()),
            order: gateway.newest_order(observation),
        }
    }

    /// All that it shows but the age of its report, which changes with every second.
    pub(super) fn searched(&self) -> Searched<'_> {
        let (site, state) = (self.gateway.site.as_str(), self.state.name());
        let mut texts = vec![site, &self.title, state, &self.version];
        texts.extend(self.problem.as_deref());
        texts.extend(self.order.as_ref().map(|order| order.state.name()));
        let figures = [
            &self.silence,
            &self.backlog,
            &self.backlog_age,
            &self.disk,
            &self.card_life,
            &self.settings,
        ];
        Searched {
            texts,
            figures: figures.into_iter().flatten().map(String::as_str).collect(),
            modules: &self.gateway.modules,
        }
    }

    pub(super) fn html(&self) -> Html {
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "–".to_owned());
        let site = &self.gateway.site;
        html! {
            tr.old[self.is_old()] {
                td.name {
                    a href=(site_link(site)) { (shortened(site)) }
                    small { (shortened(&self.title)) }
                }
                td {
                    (badge(self.state.name()))
                    small { (units::age(self.now_ms, self.gateway.seen_ms)) }
                }
                td.name.problem { (self.problem_cell()) }
                td.number {
                    (or_dash(&self.backlog))
                    @if let Some(age) = &self.backlog_age { small { (age) } }
                }
                td.number { (or_dash(&self.disk)) }
                td { (or_dash(&self.card_life)) }
                td { (visible(&self.version)) }
                td.name {
                    (or_dash(&self.settings))
                    @if let Some(order) = &self.order { (order_note(order)) }
                }
            }
        }
    }

    /// Whether its last record may no longer be true.
    const fn is_old(&self) -> bool {
        matches!(self.state, State::Silent | State::Unknown)
    }

    fn problem_cell(&self) -> Html {
        let listed_count = self.gateway.findings.len().saturating_sub(1) as u64;
        let other_count = listed_count.saturating_add(self.gateway.omitted_findings);
        html! {
            @if self.is_old() {
                (self.silence.as_deref().unwrap_or_default())
                @if let Some(worst) = &self.problem {
                    small {
                        @if self.silence.is_some() { "before that: " } @else { "last known: " }
                        (remote_prose(worst))
                    }
                }
            } @else if let Some(worst) = &self.problem {
                (remote_prose(worst))
                @if other_count > 0 {
                    small {
                        a href=(site_link(&self.gateway.site)) {
                            (health::text::count(other_count, "more problem"))
                        }
                    }
                }
            }
        }
    }
}

fn order_note(order: &NewestOrder) -> Html {
    html! {
        @if order.state == OrderState::InForce {
            small { (order.state.name()) }
        } @else {
            small title=(visible(&order.reason)) { "newest: " (badge(order.state.name())) }
        }
    }
}
