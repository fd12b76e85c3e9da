//! The table of the overview: its columns, their order, and the cells of a gateway.

use std::cmp::{Ordering, Reverse};

use fleet_status::findings::shorten;
use fleet_status::{Gateway, State, time_text};
use health::wear::life_text;
use kafka_lite::order::StableSort;
use maud::{Html, html};

use super::{OVERVIEW_PATH, site_link};
use crate::display::{shortened, visible};
use crate::limits::{FLEET_PROBLEM_BYTES_MAX, FLEET_VERSION_BYTES_MAX};
use crate::natural_order::compare;
use crate::pages::{badge, table_with_headings};
use crate::query::Query;
use crate::units;
use crate::verdict::remote_prose;

/// A column. Its first click puts those gateways first that an operator is looking for.
struct Column {
    /// Starts with `#` for numbers.
    title: &'static str,
    /// Its value of the parameter `sort`.
    name: &'static str,
    /// Whether that first order goes from large values to small ones.
    is_descending: bool,
    /// That order, at a time.
    compare: fn(&Gateway, &Gateway, i64) -> Ordering,
}

const HEALTH: Column = Column {
    title: "Health",
    name: "health",
    is_descending: false,
    compare: |left, right, now_ms| left.urgency(now_ms).cmp(&right.urgency(now_ms)),
};

static COLUMNS: [Column; 8] = [
    Column {
        title: "Site",
        name: "site",
        is_descending: false,
        compare: |left, right, _| compare(&left.site, &right.site),
    },
    HEALTH,
    Column {
        title: "Problem",
        name: "problem",
        is_descending: false,
        compare: |left, right, now_ms| {
            let name = |gateway| Gateway::problem_names(gateway, now_ms).first().copied();
            known_first(name(left)).cmp(&known_first(name(right)))
        },
    },
    Column {
        title: "#Backlog",
        name: "backlog",
        is_descending: true,
        compare: |left, right, _| right.lag_records.cmp(&left.lag_records),
    },
    Column {
        title: "#Disk",
        name: "disk",
        is_descending: true,
        compare: |left, right, _| right.disk_percent().cmp(&left.disk_percent()),
    },
    Column {
        title: "Card life",
        name: "card",
        is_descending: false,
        compare: |left, right, _| {
            known_first(left.flash_life_seconds()).cmp(&known_first(right.flash_life_seconds()))
        },
    },
    Column {
        title: "Version",
        name: "version",
        is_descending: false,
        compare: |left, right, _| compare(&left.version, &right.version),
    },
    Column {
        title: "Settings",
        name: "settings",
        is_descending: true,
        compare: |left, right, _| right.settings().cmp(&left.settings()),
    },
];

/// A sort key that puts `None` last.
fn known_first<T>(value: Option<T>) -> Reverse<Option<Reverse<T>>> {
    Reverse(value.map(Reverse))
}

/// The order that the parameters `sort` and `reverse` ask for; by default the worst first.
pub(super) struct Sorting {
    column: &'static Column,
    is_reversed: bool,
}

impl Sorting {
    pub(super) fn of(query: &Query) -> Self {
        let mut columns = COLUMNS.iter();
        Self {
            column: columns
                .find(|column| column.name == query.text("sort"))
                .unwrap_or(&HEALTH),
            is_reversed: query.get("reverse").is_some(),
        }
    }

    /// Equal gateways keep their order.
    pub(super) fn sort(&self, gateways: &mut [&Gateway], now_ms: i64) {
        gateways.stable_sort_by(|left, right| match self.is_reversed {
            true => (self.column.compare)(right, left, now_ms),
            false => (self.column.compare)(left, right, now_ms),
        });
    }

    /// The table of these gateways, whose headings are links that sort it.
    pub(super) fn table(&self, query: &Query, gateways: &[&Gateway], now_ms: i64) -> Html {
        let titles = COLUMNS.each_ref().map(|column| column.title);
        let headings = html! { @for column in &COLUMNS { (self.heading(query, column)) } };
        let rows = html! { @for gateway in gateways { (row(gateway, now_ms)) } };
        html! { div.gateways { (table_with_headings(&titles, &headings, &rows)) } }
    }

    fn heading(&self, query: &Query, column: &Column) -> Html {
        let is_current = column.name == self.column.name;
        let direction = match column.is_descending == self.is_reversed {
            true => "ascending",
            false => "descending",
        };
        let reverse = if is_current && !self.is_reversed {
            "true"
        } else {
            ""
        };
        let changes = [("sort", column.name), ("reverse", reverse), ("after", "")];
        html! {
            th.number[column.title.starts_with('#')] scope="col"
                aria-sort=[is_current.then_some(direction)] {
                a href=(query.link(OVERVIEW_PATH, &changes)) {
                    (column.title.trim_start_matches('#'))
                }
            }
        }
    }
}

fn row(gateway: &Gateway, now_ms: i64) -> Html {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let state = gateway.state(now_ms);
    html! {
        tr.old[state == State::Silent] {
            td.name {
                a href=(site_link(&gateway.site)) { (shortened(&gateway.site)) }
                small { (shortened(&crate::fleet_site::title(gateway))) }
            }
            td { (badge(state.name())) small { (units::age(now_ms, gateway.seen_ms)) } }
            td.name.problem { (problem(gateway, state)) }
            td.number {
                (or_dash(gateway.lag_records.map(units::count)))
                @if let Some(seconds) = gateway.lag_seconds.filter(|seconds| *seconds > 0) {
                    small { "oldest " (units::duration(seconds as f64)) }
                }
            }
            td.number { (or_dash(gateway.disk_percent().map(|used| format!("{used}%")))) }
            td { (or_dash(gateway.flash_life_seconds().map(life_text))) }
            td { (visible(&shorten(&gateway.version, FLEET_VERSION_BYTES_MAX))) }
            td.name { (or_dash(gateway.settings().map(|settings| settings.to_string()))) }
        }
    }
}

fn problem(gateway: &Gateway, state: State) -> Html {
    let worst = gateway
        .problem()
        .map(|text| shorten(text, FLEET_PROBLEM_BYTES_MAX));
    let listed_count = gateway.findings.len().saturating_sub(1) as u64;
    let other_count = listed_count.saturating_add(gateway.omitted_findings);
    html! {
        @if state == State::Silent {
            "silent since " (time_text(gateway.seen_ms))
            @if let Some(worst) = &worst { small { "before that: " (remote_prose(worst)) } }
        } @else if let Some(worst) = &worst {
            (remote_prose(worst))
            @if other_count > 0 {
                small {
                    a href=(site_link(&gateway.site)) { (health::text::count(other_count, "more problem")) }
                }
            }
        }
    }
}
